//! Drops the past values that nobody may read any more, after a purge or under a `history` policy.
//!
//! Reads do not depend on this, because each of them asks the tree. It frees the memory, and keeps
//! the values from being stored or passed on to other nodes.

use std::sync::Arc;

use roost_core::policy::{self, Kind};
use roost_core::tree::Tree;
use roost_core::types::{Event, Op, ZnodePath, Zxid};

use super::change::AppliedChange;
use super::departures::Departure;
use super::pages::TxnEvents;
use super::ring::{RecordPage, Ring, SizedRecord};
use super::{Records, TxnPosition};

/// A record of one transaction that holds past values.
pub(super) trait PastValues: Clone {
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
pub(super) fn without_forgotten<T: PastValues>(mut record: T, tree: &Tree) -> Option<T> {
    let zxid = Zxid(record.position().zxid);
    record.retain(|path| tree.has_history(path, zxid));
    (!record.is_empty()).then_some(record)
}

fn has_forgotten<T: PastValues>(record: &T, tree: &Tree) -> bool {
    let zxid = Zxid(record.position().zxid);
    record.paths().any(|path| !tree.has_history(path, zxid))
}

/// Like [`without_forgotten`], but copies the record only if it has to change.
fn shared_without_forgotten<T: PastValues>(
    (at, bytes, record): SizedRecord<Arc<T>>,
    tree: &Tree,
) -> Option<SizedRecord<Arc<T>>> {
    if !has_forgotten(&*record, tree) {
        return Some((at, bytes, record));
    }
    let record = without_forgotten(Arc::unwrap_or_clone(record), tree)?;
    Some((at, record.bytes(), Arc::new(record)))
}

/// Removes the values that `tree` has no history for. Returns whether there were any.
pub(super) fn drop_from_page<T: PastValues>(page: &mut RecordPage<Arc<T>>, tree: &Tree) -> bool {
    if !page.records.iter().any(|(.., record)| has_forgotten(&**record, tree)) {
        return false;
    }

    let records = std::mem::take(&mut page.records).into_iter();
    page.records = records.filter_map(|record| shared_without_forgotten(record, tree)).collect();
    true
}

/// Like [`drop_from_page`], for the data of registrations.
pub(super) fn drop_from_departures(
    records: &mut [SizedRecord<Arc<Departure>>],
    tree: &Tree,
) -> bool {
    let mut has_dropped = false;
    for (at, _, departure) in records {
        if departure.data.is_some() && !tree.has_history(&departure.path, Zxid(at.zxid)) {
            Arc::make_mut(departure).data = None;
            has_dropped = true;
        }
    }
    has_dropped
}

/// Like [`drop_from_page`], for events. A watch must not get an event without its value, so the
/// page loses everything up to the last such event.
pub(super) fn drop_from_changes(page: &mut RecordPage<TxnEvents>, tree: &Tree) -> bool {
    let is_forgotten = |(at, _, events): &SizedRecord<TxnEvents>| {
        events.iter().any(|event| !tree.has_history(&event.path, Zxid(at.zxid)))
    };
    let Some(last) = page.records.iter().rposition(is_forgotten) else { return false };

    page.span.since = page.records[last].0.next();
    page.records.drain(..=last);
    true
}

impl<T: PastValues> Ring<T> {
    fn drop_forgotten(&mut self, tree: &Tree) {
        let entries = std::mem::take(&mut self.entries).into_iter();
        self.entries =
            entries.filter_map(|record| shared_without_forgotten(record, tree)).collect();
        self.bytes = self.entries.iter().map(|(_, bytes, _)| bytes).sum();
    }
}

impl Records {
    /// Drops the values that `tree` has no history for. Cost: O(records).
    pub(super) fn drop_forgotten(&mut self, tree: &Tree) {
        self.edits.drop_forgotten(tree);
        self.bulk_edits.drop_forgotten(tree);
        self.deletions.drop_forgotten(tree);
        drop_from_departures(self.departures.entries.make_contiguous(), tree);
    }
}
