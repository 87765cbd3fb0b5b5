//! Fills the gaps in this node's histories from the other members.
//!
//! A node has gaps after it has installed a snapshot, or if it has started without a usable store.
//! It asks each member in turn, and retries until no gap is left or every member has given what it
//! has. A node without gaps sends nothing.

pub(crate) mod legacy;
pub(crate) mod progress;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use roost_core::codec;
use roost_core::limits::{HISTORY_PAGE_BYTES_MAX, PEER_PAYLOAD_BYTES_MAX};
use roost_core::types::{Member, NodeId, Zxid};

use super::TxnPosition;
use super::coverage::TxnSpan;
use super::pages::{self, History, HistoryPage, PAGE_FORMAT};
use super::recent_lines::KindedLine;
use super::ring::RecordPage;
use crate::blocking;
use crate::node::Node;
use crate::peer::{CallKind, Peer, PeerError, StreamReceiver, StreamSender};

/// The estimated size of a page, in bytes. It is small, so that a page does not occupy a slow link
/// for long.
const PAGE_BYTES: usize = 256 << 10;
/// How long a page may take. A single transaction can make it several megabytes large.
const QUERY_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause before the first retry. It doubles up to [`RETRY_PAUSE_MAX`].
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(250);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How often a node with gaps checks whether it has caught up with the cluster.
const READINESS_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Serialize, Deserialize)]
struct PageRequest {
    format: u32,
    history: History,
    zxids: Range<u64>,
}

/// Responds to a [`PageRequest`] with the newest page that this node has in the range, if any.
///
/// If the page does not fit into a frame, the response is a page that covers no transactions. The
/// caller then repeats its request on a [stream](serve_stream). Version 0.9.0 ignores such a page.
pub(crate) async fn serve(node: Node, payload: &[u8]) -> Result<Bytes, String> {
    encode_page(&node, payload, PEER_PAYLOAD_BYTES_MAX).await
}

/// Like [`serve`], but sends the response in parts.
pub(crate) async fn serve_stream(
    node: Node,
    sender: StreamSender,
    mut receiver: StreamReceiver,
) -> Result<(), String> {
    let Some(Ok(request)) = receiver.next().await else { return Ok(()) };
    let response = encode_page(&node, &request, HISTORY_PAGE_BYTES_MAX).await?;

    for part in response.chunks(PAGE_BYTES) {
        sender.send(response.slice_ref(part)).await.map_err(|err| err.to_string())?;
    }

    // End the response, and keep the connection until the caller has read it.
    drop(sender);
    receiver.next().await;
    Ok(())
}

async fn encode_page(node: &Node, request: &[u8], bytes_max: usize) -> Result<Bytes, String> {
    let PageRequest { format, history, zxids } = codec::decode(request, PEER_PAYLOAD_BYTES_MAX)?;
    let applier = node.inner.applier.clone();
    if applier.journal.is_loading() || applier.root().zxid().next().0 < zxids.end {
        return Err("this node is still catching up".to_owned());
    }

    let reading = blocking::run(move || {
        let span_from = |zxid| TxnSpan { since: TxnPosition { zxid, at_ms: 0 }, until: zxids.end };
        let mut page = pages::read(&applier, history, span_from(zxids.start), PAGE_BYTES);

        // Asking again would not help in either case, so the caller must not get an error.
        if format != PAGE_FORMAT {
            page = None;
        } else if codec::encoded_len(&page) > bytes_max {
            let empty = RecordPage { span: span_from(zxids.end), floor: None, records: Vec::new() };
            page = Some(HistoryPage::Deletions(empty));
        }
        codec::encode(&page)
    });
    Ok(reading.await.map_err(|err| err.to_string())?.into())
}

/// Fills the gaps that this node starts with, and those that snapshots leave later. Never returns.
pub(crate) async fn fill_gaps(node: Node) {
    let fetch_progress = &node.inner.applier.journal.fetch_progress;
    let mut changes = fetch_progress.subscribe();
    let mut exhausted = BTreeSet::new();
    let mut pause = RETRY_PAUSE_MIN;

    loop {
        let opened = changes.borrow().opened;
        let is_done = ask_members(&node, &mut exhausted).await;
        fetch_progress.send_if_modified(|progress| {
            progress.attempted = opened;
            true
        });

        let next_gap = changes.wait_for(|progress| progress.opened > opened);
        if is_done {
            // This cannot fail, because the node owns the sender.
            drop(next_gap.await);
        } else if timeout(pause, next_gap).await.is_err() {
            pause = RETRY_PAUSE_MAX.min(pause * 2);
            continue;
        }

        exhausted.clear();
        pause = RETRY_PAUSE_MIN;
    }
}

/// Yields the histories that have a gap.
fn incomplete_histories(node: &Node) -> impl Iterator<Item = History> {
    let histories = History::ALL.into_iter();
    histories.filter(|history| pages::newest_gap(&node.inner.applier, *history, u64::MAX).is_some())
}

fn has_gaps(node: &Node) -> bool {
    incomplete_histories(node).next().is_some()
}

fn log_fetch(node: &Node, from: NodeId) {
    // A page of changes does not say whether the earlier ones are missing or were evicted.
    let incomplete = incomplete_histories(node).filter(|history| *history != History::Changes);
    let incomplete: Vec<&str> = incomplete.map(History::name).collect();

    if incomplete.is_empty() {
        tracing::info!(from, "fetched histories from another member");
    } else {
        tracing::info!(
            from,
            ?incomplete,
            "another member has provided only a part of the histories"
        );
    }
}

/// Asks the members that are not `exhausted` yet, and adds those that have nothing more to give.
/// Returns `false` if that has to be repeated.
async fn ask_members(node: &Node, exhausted: &mut BTreeSet<NodeId>) -> bool {
    let applier = &node.inner.applier;
    while has_gaps(node) && (applier.journal.is_loading() || node.check_ready().is_err()) {
        sleep(READINESS_POLL_INTERVAL).await;
    }

    // Start with the leader, which is known to be reachable and up to date.
    let leader = node.leadership().leader;
    let members = node.consensus().status().members.into_iter().map(|status| status.member);
    let mut members: Vec<Member> = members.filter(|member| member.node != node.id()).collect();
    members.sort_by_key(|member| Some(member.node) != leader);

    let mut is_done = true;
    for member in members {
        if exhausted.contains(&member.node) || !has_gaps(node) {
            continue;
        }

        // Use a connection of its own, so that pages do not delay heartbeats and reads.
        let peer = node.inner.peers.router.peer(member.node, &member.peer_addr, None);
        let mut fetch = HistoryFetch { node, peer, has_merged: false, lines: Vec::new() };
        let outcome = fetch.run().await;
        if outcome.is_ok() && fetch.has_merged {
            log_fetch(node, member.node);
        }
        match outcome {
            Ok(()) => {
                exhausted.insert(member.node);
            }
            Err(_) => is_done = false,
        }
        fetch.finish();
    }
    is_done || !has_gaps(node)
}

/// Fetches what one member has for this node's gaps.
struct HistoryFetch<'a> {
    node: &'a Node,
    peer: Peer,
    /// Whether a gap has become smaller.
    has_merged: bool,
    /// The audit lines that were added, page by page. The member's own limits bound them.
    lines: Vec<Vec<KindedLine>>,
}

impl HistoryFetch<'_> {
    async fn run(&mut self) -> Result<(), PeerError> {
        for history in History::ALL {
            match self.fetch_history(history).await {
                Ok(()) => {}
                Err(err) if err.is_unknown_kind() => return legacy::fetch(self).await,
                Err(err) => {
                    tracing::debug!(history = history.name(), %err, "cannot fetch a history");
                    return Err(err);
                }
            }
        }
        Ok(())
    }

    async fn fetch_history(&mut self, history: History) -> Result<(), PeerError> {
        let mut before = u64::MAX;
        while let Some(zxids) = pages::newest_gap(&self.node.inner.applier, history, before) {
            let request = PageRequest { format: PAGE_FORMAT, history, zxids: zxids.clone() };
            let mut page: Option<HistoryPage> = self.query(CallKind::History, &request).await?;
            if page.as_ref().is_some_and(|page| page.extent().0.zxids().is_empty()) {
                page = self.query_stream(&request).await?;
            }

            before = zxids.start;
            if let Some(page) = page.filter(|page| zxids.contains(&page.extent().0.since.zxid)) {
                before = page.extent().0.since.zxid;
                self.merge(page);
            }
        }
        Ok(())
    }

    /// Calls the member, and then pauses for as long as that took, to leave half of a slow link to
    /// the log.
    async fn query<A: DeserializeOwned>(
        &self,
        kind: CallKind,
        request: &(impl Serialize + Sync),
    ) -> Result<A, PeerError> {
        let started = Instant::now();
        let response = self.peer.call(kind, codec::encode(request).into(), QUERY_TIMEOUT).await?;
        sleep(started.elapsed()).await;

        codec::decode(&response, PEER_PAYLOAD_BYTES_MAX)
            .map_err(|err| PeerError::Failed(err.to_string()))
    }

    /// Fetches a page that does not fit into a frame.
    async fn query_stream(&self, request: &PageRequest) -> Result<Option<HistoryPage>, PeerError> {
        let (sender, mut receiver) = self.peer.open_stream(CallKind::History).await?;
        sender.send(codec::encode(request).into()).await?;

        let stalled = |_| PeerError::Failed("the page has stopped arriving".to_owned());
        let mut response = Vec::new();
        while let Some(part) = timeout(QUERY_TIMEOUT, receiver.next()).await.map_err(stalled)? {
            response.extend_from_slice(&part?);
            if response.len() > HISTORY_PAGE_BYTES_MAX {
                return Err(PeerError::TooLarge(response.len()));
            }
        }

        blocking::in_place(|| codec::decode(&response, HISTORY_PAGE_BYTES_MAX))
            .map_err(|err| PeerError::Failed(err.to_string()))
    }

    fn merge(&mut self, mut page: HistoryPage) {
        let applier = &self.node.inner.applier;
        let lines = blocking::in_place(|| {
            page.drop_forgotten(&applier.root());
            pages::merge(applier, page)
        });
        self.lines.push(lines);
        self.has_merged = true;
    }

    /// Passes what was fetched on to the audit file and to the store.
    fn finish(self) {
        if !self.has_merged {
            return;
        }

        let applier = &self.node.inner.applier;
        blocking::in_place(|| pages::finish_merging(applier));
        applier.journal.write_to_file(self.lines.into_iter().rev().flatten().collect());
        applier.journal.rewrite_store(Zxid(0));
    }
}
