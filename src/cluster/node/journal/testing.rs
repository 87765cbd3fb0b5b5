//! Lets tests measure the journal's memory, and leave gaps in it.

use super::TxnPosition;
use super::ring::Ring;
use crate::node::NodeMonitoring;

impl NodeMonitoring<'_> {
    /// Leaves a gap in the departures, as if this node had skipped the last transaction.
    pub fn skip_departures(self) {
        let until = TxnPosition::from_tree(&self.node.local()).next();
        let mut records = self.node.inner.applier.journal.records.lock();
        records.departures.coverage.open_gap(until.zxid - 1, until);
    }

    /// Returns the name, the number of records and the accounted bytes of each part of the journal
    /// that evicts records by age.
    pub fn journal_sizes(self) -> Vec<(&'static str, usize, usize)> {
        let totals = self.totals(0).0.len();

        let records = self.node.inner.applier.journal.records.lock();
        vec![
            ("totals", totals, 0),
            records.history.size("history"),
            records.departures.size("departures"),
            records.deletions.size("deletions"),
            records.missed_writes.size("missed writes"),
            records.edits.size("edits"),
            records.bulk_edits.size("bulk edits"),
        ]
    }
}

impl<T> Ring<T> {
    fn size(&self, name: &'static str) -> (&'static str, usize, usize) {
        (name, self.entries.len(), self.bytes)
    }
}
