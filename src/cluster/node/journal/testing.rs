//! Lets tests measure the journal's memory.

use super::Ring;
use crate::node::NodeMonitoring;

impl NodeMonitoring<'_> {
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
