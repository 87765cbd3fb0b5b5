//! Shares deletions and edits between nodes.
//!
//! These records are kept in memory, so a restarted node has lost those from before its snapshot.
//! It fetches them from the other members. Changes can thus be undone for equally long on every
//! node, even after a rolling upgrade.

use std::sync::Arc;
use std::time::Duration;

use roost_core::types::ZnodePath;

use super::{Ring, TxnPosition, deletions, edits};
use crate::node::Node;

pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a response in bytes, unless a single transaction's record is larger.
pub(super) const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// How often a starting node checks whether it has caught up with the cluster.
const READINESS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A record of one transaction that nodes exchange.
pub(super) trait SharedRecord: Clone {
    fn position(&self) -> TxnPosition;

    /// Returns the estimated memory that the record uses.
    fn bytes(&self) -> usize;

    /// Iterates over the znodes whose values the record holds.
    fn paths(&self) -> impl Iterator<Item = &ZnodePath>;

    /// Returns whether the record has nothing left that is worth keeping.
    fn is_empty(&self) -> bool {
        self.paths().next().is_none()
    }

    /// Removes the values of the znodes that `is_kept` rejects.
    fn retain(&mut self, is_kept: impl Fn(&ZnodePath) -> bool);
}

/// A list of records, newest first, and the position from which it is complete.
pub(crate) type RecordPage<T> = (Vec<Arc<T>>, Option<TxnPosition>);

impl<T: SharedRecord> Ring<T> {
    /// Returns a page of the records before `zxid`. The page holds at most `bytes_max`, but always
    /// at least one transaction.
    pub(super) fn page_before(&self, zxid: u64, bytes_max: usize) -> RecordPage<T> {
        let mut page = Vec::new();
        let mut bytes = 0;
        for record in self.latest_first().filter(|record| record.position().zxid < zxid) {
            bytes += record.bytes();
            let last = page.last().map(|newer: &Arc<T>| newer.position());
            if bytes > bytes_max && last.is_some() {
                return (page, last);
            }
            page.push(record.clone());
        }
        (page, self.complete_since)
    }

    /// Merges older records from another node, which are complete from `since` on. Returns whether
    /// it is worth requesting more: there may be older ones, and the ring has capacity for them.
    pub(super) fn merge_older(
        &mut self,
        records: Vec<Arc<T>>,
        since: TxnPosition,
        now_ms: u64,
    ) -> bool {
        if self.complete_since.is_none_or(|own| own.zxid <= since.zxid) {
            return false;
        }

        for record in records {
            let position = record.position();
            if let Err(index) =
                self.entries.binary_search_by_key(&position.zxid, |(at, ..)| at.zxid)
            {
                self.insert(index, (position, record.bytes(), record));
            }
        }

        self.complete_since = Some(since);
        self.evict(now_ms);
        self.complete_since == Some(since)
    }
}

/// Waits until this node is ready, and then fetches older records from each of the other members in
/// turn.
pub(crate) async fn fetch_missed(node: Node) {
    while node.check_ready().is_err() {
        tokio::time::sleep(READINESS_POLL_INTERVAL).await;
    }

    for status in node.consensus().status().members {
        let other = status.member.node;
        if other != node.id() {
            while deletions::fetch_page(&node, other).await == Some(true) {}
            while edits::fetch_page(&node, other).await == Some(true) {}

            // The other node may not have applied a purge yet.
            node.inner.applier.journal.records.lock().drop_forgotten(&node.local());
        }
    }
}
