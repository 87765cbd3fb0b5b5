//! Lets work that needs the histories wait until a node has loaded and fetched them.
//!
//! Some gaps can never be filled, so these waits end once every member has been asked, whatever
//! the outcome.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

use roost_core::types::{NodeId, Zxid};

use crate::node::{Node, NodeMonitoring, NodeWatching};
use crate::peer::CallKind;

/// How long a client's request waits for the node's own store, in case the disk has stalled.
const LOAD_WAIT: Duration = Duration::from_secs(30);
/// How long a client's request then waits for the other members, before it gets what the node has.
const REQUEST_WAIT: Duration = Duration::from_secs(3);
/// How long the removal of a member waits for another one to have the histories.
const REMOVAL_WAIT: Duration = Duration::from_secs(30);

/// How far a node has got with filling its gaps.
#[derive(Clone, Copy, Default)]
pub(in crate::node::journal) struct FetchProgress {
    /// The number of snapshots that have left a gap.
    pub(in crate::node::journal) opened: u64,
    /// The value of `opened` at the start of the last complete attempt to fill the gaps.
    pub(super) attempted: u64,
}

/// Waits until this node has tried to fill all of its gaps, for at most `limit`.
async fn wait_for_attempt(node: &Node, limit: Duration) {
    let mut progress = node.inner.applier.journal.fetch_progress.subscribe();
    let attempted = progress.wait_for(|progress| progress.attempted == progress.opened);
    if timeout(limit, attempted).await.is_err() {
        tracing::debug!("going ahead before the histories have been fetched");
    }
}

/// Responds to [`CallKind::HistoryFetched`].
pub(crate) async fn serve(node: Node) -> Result<Bytes, String> {
    wait_for_attempt(&node, REMOVAL_WAIT).await;
    Ok(Bytes::new())
}

/// Waits until a member other than `leaving` has fetched its histories. Without this, replacing the
/// only node of a cluster could remove the only copy.
pub(crate) async fn wait_before_removal(node: &Node, leaving: NodeId) {
    if leaving != node.id() {
        return wait_for_attempt(node, REMOVAL_WAIT).await;
    }

    let members = node.consensus().status().members.into_iter().map(|status| status.member.node);
    let mut calls: FuturesUnordered<_> = members
        .filter(|id| *id != leaving)
        .map(|id| node.inner.peers.call(id, CallKind::HistoryFetched, Bytes::new(), REMOVAL_WAIT))
        .collect();

    // A member of an earlier version fetches nothing, so there is nothing to wait for.
    while let Some(response) = calls.next().await {
        if response.err().is_none_or(|err| err.is_unknown_kind()) {
            return;
        }
    }
}

/// Waits for the node's own store and then for the other members, as long as `is_needed` holds.
async fn wait_while_needed(node: &Node, is_needed: impl Fn() -> bool) {
    let journal = &node.inner.applier.journal;
    let FetchProgress { opened, attempted } = *journal.fetch_progress.borrow();
    if (attempted == opened && !journal.is_loading()) || !is_needed() {
        return;
    }

    let waiting = async move {
        drop(timeout(LOAD_WAIT, journal.wait_until_loaded()).await);

        // A node that is not ready cannot fetch anything.
        if is_needed() && node.check_ready().is_ok() {
            wait_for_attempt(node, REQUEST_WAIT).await;
        }
    };

    // Box the future, because it is rarely needed and would be part of every subscription.
    Box::pin(node.inner.stop.run_until_cancelled(waiting)).await;
}

impl NodeMonitoring<'_> {
    /// Waits if this node is still loading or fetching its histories, as it does after a start.
    pub async fn wait_for_histories(self) {
        wait_while_needed(self.node, || true).await;
    }
}

impl NodeWatching<'_> {
    /// Waits if this node lacks the changes after `position`, but is still loading or fetching its
    /// histories. Call this before resuming from a client's position. This method is cancel safe.
    pub async fn wait_for_changes_after(self, position: Option<Zxid>) {
        let Some(position) = position else { return };
        let subscribers = &self.node.inner.applier.subscribers;
        let is_missing = || subscribers.missing_upto().is_some_and(|floor| position < floor);
        wait_while_needed(self.node, is_missing).await;
    }
}
