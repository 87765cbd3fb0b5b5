//! Per-minute counts of the instances that came and went in each service, for the last week. They
//! outlive the individual history entries, of which a single hour can produce very many.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use serde::{Deserialize, Serialize};

use roost_core::limits::TOTALS_KEPT_MAX;
use roost_core::types::ZnodePath;

use super::TxnPosition;
use super::coverage::{Coverage, TxnSpan};
use super::history::{Happened, HistoryEntry};
use super::ring::RecordPage;
use crate::node::NodeMonitoring;

const RETENTION_MS: u64 = 7 * 86_400_000;
const MINUTE_MS: u64 = 60_000;
/// The maximum number of entries that are copied per acquisition of the journal's lock.
const CHUNK_ENTRIES_MAX: usize = 1_000;

/// What happened to the instances of one list within one minute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MinuteTotals {
    /// The number of instances per kind of change, in the order of [`Happened::ALL`].
    counts: [u32; Happened::ALL.len()],
    /// The number of instances in the list after the last change.
    pub left: u32,
}

impl MinuteTotals {
    /// Yields each kind of change that occurred, with the number of affected instances.
    pub fn counts(&self) -> impl Iterator<Item = (Happened, u64)> {
        let counts = Happened::ALL.into_iter().zip(self.counts.map(u64::from));
        counts.filter(|(_, count)| *count > 0)
    }
}

/// Totals keyed by the start of the minute (in milliseconds since the Unix epoch) and the path of
/// the list.
pub type TotalsByMinute = BTreeMap<(u64, ZnodePath), MinuteTotals>;

/// One entry of [`TotalsByMinute`].
pub(super) type TotalsRow = ((u64, ZnodePath), MinuteTotals);

#[derive(Default)]
pub(super) struct Totals {
    /// Each entry has the zxid of its last change, which decides the page that it belongs to.
    by_minute: BTreeMap<(u64, ZnodePath), (u64, MinuteTotals)>,
    pub(super) coverage: Coverage,
}

impl Totals {
    pub(super) fn add(&mut self, happening: &HistoryEntry) {
        let HistoryEntry { zxid, at_ms, list, what, count, left, .. } = happening;
        let key = (at_ms - at_ms % MINUTE_MS, list.clone());
        let (last_zxid, totals) = self.by_minute.entry(key).or_default();
        let total = &mut totals.counts[*what as usize];
        *total = total.saturating_add(u32::try_from(*count).unwrap_or(u32::MAX));
        totals.left = u32::try_from(*left).unwrap_or(u32::MAX);
        *last_zxid = *zxid;

        self.evict();
    }

    /// Evicts the oldest minutes until the size and age limits are met.
    fn evict(&mut self) {
        let newest_ms = self.by_minute.last_key_value().map_or(0, |((minute_ms, _), _)| *minute_ms);
        loop {
            let is_full = self.by_minute.len() > TOTALS_KEPT_MAX;
            let Some(first) = self.by_minute.first_entry() else { return };
            if !is_full && first.key().0.saturating_add(RETENTION_MS) >= newest_ms {
                return;
            }
            let ((minute_ms, _), (zxid, _)) = first.remove_entry();
            self.coverage.raise_floor(TxnPosition { zxid, at_ms: minute_ms + MINUTE_MS });
        }
    }

    /// Returns the time from which the totals are complete, in milliseconds since the Unix epoch.
    fn since_ms(&self) -> u64 {
        self.coverage.complete_since().map_or(0, |since| since.at_ms)
    }

    /// Returns the newest page within `span`.
    pub(super) fn page(&self, span: TxnSpan, bytes_max: usize) -> Option<RecordPage<TotalsRow>> {
        let span = self.coverage.newest_covered(span)?;
        let rows = self.by_minute.iter().filter(|(_, (zxid, _))| span.zxids().contains(zxid));
        let mut rows: Vec<_> = rows.collect();
        rows.sort_by_key(|(_, (zxid, _))| *zxid);

        let newest_first = rows.into_iter().rev().map(|(key, &(zxid, totals))| {
            (TxnPosition { zxid, at_ms: key.0 }, 0, (key.clone(), totals))
        });
        Some(RecordPage::collect(span, self.coverage.floor(), newest_first, bytes_max))
    }

    /// Merges the rows of `page`, except for those with changes after `applied_zxid`, which this
    /// node would count again.
    pub(super) fn merge(&mut self, page: RecordPage<TotalsRow>, applied_zxid: u64) {
        self.coverage.fill(page.span, page.floor);
        for (at, _, row) in page.records {
            if at.zxid <= applied_zxid {
                self.merge_row(at.zxid, row);
            }
        }
        self.evict();
    }

    /// Counts `entries` again, which must be in order. That completes the minute in which a gap
    /// ended, if its counts from before and after that point were in different places.
    pub(super) fn recount<'a>(&mut self, entries: impl Iterator<Item = &'a HistoryEntry>) {
        let mut recounted = Totals::default();
        for entry in entries {
            recounted.add(entry);
        }

        for (key, (zxid, totals)) in recounted.by_minute {
            self.merge_row(zxid, (key, totals));
        }
        self.evict();
    }

    /// Merges two counts of the same minute. Either may be partial, so the higher one is better.
    fn merge_row(&mut self, zxid: u64, (key, other): TotalsRow) {
        let (last_zxid, totals) = self.by_minute.entry(key).or_default();
        for (count, other) in totals.counts.iter_mut().zip(other.counts) {
            *count = other.max(*count);
        }
        if zxid > *last_zxid {
            *last_zxid = zxid;
            totals.left = other.left;
        }
    }
}

impl NodeMonitoring<'_> {
    /// Returns the totals since `from_ms`, and the time from which they are complete. Times are in
    /// milliseconds since the Unix epoch.
    pub fn totals(self, from_ms: u64) -> (TotalsByMinute, u64) {
        let mut copied = TotalsByMinute::new();
        let mut after = Included((from_ms - from_ms % MINUTE_MS, ZnodePath::root()));

        loop {
            // Copy in chunks, because no log entry can be applied while the lock is held.
            let records = self.node.inner.applier.journal.records.lock();
            let chunk = records.totals.by_minute.range((after, Unbounded)).take(CHUNK_ENTRIES_MAX);
            let previous_len = copied.len();
            copied.extend(chunk.map(|(key, (_, totals))| (key.clone(), *totals)));

            match copied.last_key_value() {
                Some((last, _)) if copied.len() - previous_len == CHUNK_ENTRIES_MAX => {
                    after = Excluded(last.clone());
                }
                _ => return (copied, records.totals.since_ms()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::path;

    #[test]
    fn totals_are_kept_for_a_week_and_track_their_completeness() {
        let happening = |at_ms, what, count, left| HistoryEntry {
            zxid: 1,
            at_ms,
            list: path("/services/web/providers"),
            what,
            count,
            ids: Vec::new(),
            left,
            by: None,
            reason: None,
        };
        let mut totals = Totals::default();
        totals.coverage.raise_floor(TxnPosition { zxid: 1, at_ms: 5 });

        totals.add(&happening(MINUTE_MS, Happened::Expired, 2, 3));
        totals.add(&happening(MINUTE_MS + 7, Happened::Expired, 3, 0));
        totals.add(&happening(RETENTION_MS + MINUTE_MS, Happened::Registered, 5, 5));

        let all: Vec<_> = totals
            .by_minute
            .iter()
            .map(|((at_ms, _), (_, minute))| {
                (*at_ms, minute.counts().collect::<Vec<_>>(), minute.left)
            })
            .collect();
        let lost = (Happened::Expired, 5);
        let back = (Happened::Registered, 5);
        let minutes = [(MINUTE_MS, vec![lost], 0), (RETENTION_MS + MINUTE_MS, vec![back], 5)];
        assert_eq!((all, totals.since_ms()), (minutes.to_vec(), 5));

        totals.add(&happening(RETENTION_MS + 3 * MINUTE_MS, Happened::Registered, 1, 6));
        assert_eq!((totals.by_minute.len(), totals.since_ms()), (2, 2 * MINUTE_MS));
    }
}
