//! Drops the past values that nobody may read any more, after a purge or under a `history` policy.
//!
//! Reads do not depend on this, because each of them asks the tree. It frees the memory, and keeps
//! the values from being passed on to other nodes.

use std::sync::Arc;

use roost_core::policy::{self, Kind};
use roost_core::tree::Tree;
use roost_core::types::{Event, Op, Zxid};

use super::change::AppliedChange;
use super::sharing::SharedRecord;
use super::{Records, Ring};

/// Returns whether a transaction can make earlier records unreadable.
pub(super) fn forgets_history(change: &AppliedChange<'_>) -> bool {
    let is_history_policy =
        |event: &Event| matches!(policy::parse_path(event.path.as_str()), Some((Kind::History, _)));

    match change.txn.op {
        Op::PurgeHistory { .. } => change.applied.result.is_ok(),
        _ => change.applied.events.iter().any(is_history_policy),
    }
}

/// Removes the values that `tree` has no history for. Returns `None` if nothing is left.
pub(super) fn without_forgotten<T: SharedRecord>(mut record: T, tree: &Tree) -> Option<T> {
    let zxid = Zxid(record.position().zxid);
    record.retain(|path| tree.has_history(path, zxid));
    (!record.is_empty()).then_some(record)
}

/// Like [`without_forgotten`], but copies the record only if it has to change.
fn shared_without_forgotten<T: SharedRecord>(record: Arc<T>, tree: &Tree) -> Option<Arc<T>> {
    let zxid = Zxid(record.position().zxid);
    if record.paths().all(|path| tree.has_history(path, zxid)) {
        return Some(record);
    }
    without_forgotten(Arc::unwrap_or_clone(record), tree).map(Arc::new)
}

impl<T: SharedRecord> Ring<T> {
    fn drop_forgotten(&mut self, tree: &Tree) {
        self.bytes = 0;
        for (at, _, record) in std::mem::take(&mut self.entries) {
            if let Some(record) = shared_without_forgotten(record, tree) {
                self.insert(self.entries.len(), (at, record.bytes(), record));
            }
        }

        let last_evicted = self.last_evicted.take();
        self.last_evicted = last_evicted.and_then(|record| shared_without_forgotten(record, tree));
    }
}

impl Records {
    /// Drops the edits and deletions that `tree` has no history for. Cost: O(records).
    pub(super) fn drop_forgotten(&mut self, tree: &Tree) {
        self.edits.drop_forgotten(tree);
        self.bulk_edits.drop_forgotten(tree);
        self.deletions.drop_forgotten(tree);
    }
}
