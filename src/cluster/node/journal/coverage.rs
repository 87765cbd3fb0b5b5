//! Tracks the transactions for which a history has its records.
//!
//! A node that loads a snapshot has not seen the transactions before it, which leaves a *gap*. The
//! gap shrinks as pages arrive from the node's own store or from other members. Records that the
//! limits have evicted are not a gap, because no node has them any more.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use roost_core::limits::HISTORY_GAPS_MAX;

use super::TxnPosition;

/// The transactions from `since` on and before the zxid `until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TxnSpan {
    pub(super) since: TxnPosition,
    pub(super) until: u64,
}

impl TxnSpan {
    pub(super) fn zxids(self) -> Range<u64> {
        self.since.zxid..self.until
    }
}

/// The transactions from the zxid `since` on and before `until`, which a history lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct HistoryGap {
    since: u64,
    until: TxnPosition,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Coverage {
    /// Oldest first. They do not overlap.
    gaps: Vec<HistoryGap>,
    /// The position before which records have been evicted, or never existed.
    floor: Option<TxnPosition>,
}

impl Coverage {
    /// Returns the position from which the history is complete, or `None` before the first
    /// transaction.
    pub(super) fn complete_since(&self) -> Option<TxnPosition> {
        self.floor.max(self.gaps.last().map(|gap| gap.until))
    }

    pub(super) fn floor(&self) -> Option<TxnPosition> {
        self.floor
    }

    /// Returns whether the records of the transaction `zxid` are missing.
    pub(super) fn lacks(&self, zxid: u64) -> bool {
        self.gaps.iter().any(|gap| (gap.since..gap.until.zxid).contains(&zxid))
    }

    /// Returns the newest missing transactions before the zxid `before`.
    pub(super) fn newest_gap(&self, before: u64) -> Option<Range<u64>> {
        let gap = self.gaps.iter().rfind(|gap| gap.since < before)?;
        Some(gap.since..gap.until.zxid.min(before))
    }

    /// Returns the newest part of `span` that has no gap.
    pub(super) fn newest_covered(&self, mut span: TxnSpan) -> Option<TxnSpan> {
        for gap in self.gaps.iter().rev() {
            if gap.until.zxid < span.until {
                span.since = span.since.max(gap.until);
                break;
            }
            span.until = span.until.min(gap.since);
        }
        (span.since.zxid < span.until).then_some(span)
    }

    /// Records that the transactions from the zxid `since` on and before `until` were skipped.
    pub(super) fn open_gap(&mut self, since: u64, until: TxnPosition) {
        if since < until.zxid {
            self.gaps.push(HistoryGap { since, until });
        }
        if self.gaps.len() > HISTORY_GAPS_MAX {
            let oldest = self.gaps.remove(0);
            self.raise_floor(oldest.until);
        }
    }

    /// Records that the history now has the records of `span`. They came from a history with the
    /// same limits, which had evicted those before `floor`.
    pub(super) fn fill(&mut self, span: TxnSpan, floor: Option<TxnPosition>) {
        let mut filled_until = None;
        for gap in std::mem::take(&mut self.gaps) {
            if gap.until.zxid <= span.since.zxid || span.until <= gap.since {
                self.gaps.push(gap);
                continue;
            }

            filled_until = Some(gap.until);
            if gap.since < span.since.zxid {
                self.gaps.push(HistoryGap { until: span.since, ..gap });
            }
            if span.until < gap.until.zxid {
                self.gaps.push(HistoryGap { since: span.until, ..gap });
            }
        }

        // The other history may be ahead, and have evicted records that this one still has.
        if let Some(floor) = floor.min(filled_until) {
            self.raise_floor(floor);
        }
        if filled_until.is_some() && self.complete_since().is_none() {
            self.raise_floor(span.since);
        }
    }

    /// Records that the records before `floor` are gone.
    pub(super) fn raise_floor(&mut self, floor: TxnPosition) {
        self.floor = self.floor.max(Some(floor));

        // The transaction just before the floor may have lost only some of its records.
        let oldest_wanted = floor.zxid.saturating_sub(1);
        self.gaps.retain_mut(|gap| {
            gap.since = gap.since.max(oldest_wanted);
            gap.since < gap.until.zxid
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(zxid: u64) -> TxnPosition {
        TxnPosition { zxid, at_ms: zxid * 10 }
    }

    fn span(since: u64, until: u64) -> TxnSpan {
        TxnSpan { since: at(since), until }
    }

    #[test]
    fn a_history_is_complete_only_after_its_newest_gap() {
        let mut coverage = Coverage::default();
        coverage.open_gap(1, at(10));
        coverage.open_gap(20, at(30));

        coverage.fill(span(5, 25), None);
        assert_eq!(coverage.complete_since(), Some(at(30)));
        assert_eq!(coverage.newest_gap(u64::MAX), Some(25..30));
        assert_eq!(coverage.newest_covered(span(1, 40)), Some(span(30, 40)));
        assert_eq!(coverage.newest_covered(span(1, 30)), Some(span(5, 25)));
        assert_eq!(coverage.newest_covered(span(1, 5)), None);

        coverage.fill(span(25, 50), None);
        assert_eq!(coverage.complete_since(), Some(at(5)));
    }

    #[test]
    fn evicted_records_are_not_missing() {
        let mut coverage = Coverage::default();
        coverage.open_gap(1, at(10));

        coverage.fill(span(8, 50), Some(at(40)));
        assert_eq!(coverage.complete_since(), Some(at(10)));
        assert_eq!(coverage.newest_gap(u64::MAX), None);
    }
}
