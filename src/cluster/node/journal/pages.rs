//! Reads and merges the pages of any history. The store and the other members use the same pages.
//!
//! A page never carries a value that was purged, or that a `history` policy forbids keeping.

use std::ops::{Deref, Range};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use roost_core::tree::Tree;
use roost_core::types::{Event, Zxid, table};
use roost_core::watch::Change;

use super::coverage::{Coverage, TxnSpan};
use super::deletions::TxnDeletions;
use super::departures::Departure;
use super::edits::TxnEdits;
use super::history::HistoryEntry;
use super::missed_writes::MissedWrite;
use super::recent_lines::{KindedLine, StoredLine};
use super::ring::RecordPage;
use super::totals::TotalsRow;
use super::{Records, TxnPosition, purge};
use crate::node::apply::applier::Applier;
use crate::node::apply::subscribers::annotate_with_services;

/// The version of the encoding of [`HistoryPage`], which includes all types in it.
pub(super) const PAGE_FORMAT: u32 = 1;

table! {
    /// The histories of a node, in the order in which they are fetched: the most important first.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub(super) enum History {
        Departures = "departures",
        MissedWrites = "missed writes",
        Deletions = "deletions",
        Edits = "edits",
        Services = "service history",
        Totals = "totals",
        Audit = "audit lines",
        BulkEdits = "bulk edits",
        Changes = "changes",
    }

    pub(super) fn name(self) -> &'static str;
}

/// A page of one history.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum HistoryPage {
    Departures(RecordPage<Arc<Departure>>),
    MissedWrites(RecordPage<Arc<MissedWrite>>),
    Deletions(RecordPage<Arc<TxnDeletions>>),
    Edits(RecordPage<Arc<TxnEdits>>),
    BulkEdits(RecordPage<Arc<TxnEdits>>),
    /// The events that watches resume from, and the zxid after which permissions did not change.
    Changes(RecordPage<TxnEvents>, Zxid),
    Services(RecordPage<Arc<HistoryEntry>>),
    Totals(RecordPage<TotalsRow>),
    Audit(RecordPage<StoredLine>),
}

/// The events of one transaction, which are encoded as a plain list.
///
/// A page shares them with the watch hub. Copying the hub's events before every snapshot would cost
/// a busy node about as much as encoding and compressing them.
#[derive(Debug)]
pub(super) enum TxnEvents {
    Shared(Arc<Change>),
    Decoded(Vec<Event>),
}

impl TxnEvents {
    pub(super) fn into_vec(self) -> Vec<Event> {
        match self {
            TxnEvents::Shared(change) => change.events().to_vec(),
            TxnEvents::Decoded(events) => events,
        }
    }
}

impl Deref for TxnEvents {
    type Target = [Event];

    fn deref(&self) -> &[Event] {
        match self {
            TxnEvents::Shared(change) => change.events(),
            TxnEvents::Decoded(events) => events,
        }
    }
}

impl Serialize for TxnEvents {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

impl<'de> Deserialize<'de> for TxnEvents {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<TxnEvents, D::Error> {
        Vec::deserialize(deserializer).map(TxnEvents::Decoded)
    }
}

impl HistoryPage {
    /// Returns the transactions that the page covers, and its estimated size in bytes.
    pub(super) fn extent(&self) -> (TxnSpan, usize) {
        match self {
            HistoryPage::Departures(page) => (page.span, page.bytes()),
            HistoryPage::MissedWrites(page) => (page.span, page.bytes()),
            HistoryPage::Deletions(page) => (page.span, page.bytes()),
            HistoryPage::Edits(page) | HistoryPage::BulkEdits(page) => (page.span, page.bytes()),
            HistoryPage::Changes(page, _) => (page.span, page.bytes()),
            HistoryPage::Services(page) => (page.span, page.bytes()),
            HistoryPage::Totals(page) => (page.span, page.bytes()),
            HistoryPage::Audit(page) => (page.span, page.bytes()),
        }
    }

    /// Removes the values that `tree` has no history for. Returns whether there were any.
    pub(super) fn drop_forgotten(&mut self, tree: &Tree) -> bool {
        match self {
            HistoryPage::Departures(page) => purge::drop_from_departures(&mut page.records, tree),
            HistoryPage::Deletions(page) => purge::drop_from_page(page, tree),
            HistoryPage::Edits(page) | HistoryPage::BulkEdits(page) => {
                purge::drop_from_page(page, tree)
            }
            HistoryPage::Changes(page, _) => purge::drop_from_changes(page, tree),
            HistoryPage::MissedWrites(_)
            | HistoryPage::Services(_)
            | HistoryPage::Totals(_)
            | HistoryPage::Audit(_) => false,
        }
    }
}

impl Records {
    /// Returns the coverage of `history`, or `None` for the changes, which the watch hub keeps.
    pub(super) fn coverage(&mut self, history: History) -> Option<&mut Coverage> {
        Some(match history {
            History::Departures => &mut self.departures.coverage,
            History::MissedWrites => &mut self.missed_writes.coverage,
            History::Deletions => &mut self.deletions.coverage,
            History::Edits => &mut self.edits.coverage,
            History::BulkEdits => &mut self.bulk_edits.coverage,
            History::Changes => return None,
            History::Services => &mut self.history.coverage,
            History::Totals => &mut self.totals.coverage,
            History::Audit => &mut self.lines.coverage,
        })
    }
}

/// Returns the newest transactions before the zxid `before` that `history` lacks and can take.
pub(super) fn newest_gap(applier: &Applier, history: History, before: u64) -> Option<Range<u64>> {
    if let Some(coverage) = applier.journal.records.lock().coverage(history) {
        return coverage.newest_gap(before);
    }

    // The hub can only be extended without a gap.
    let gap = 1..applier.subscribers.missing_upto()?.0 + 1;
    (!gap.is_empty() && gap.end <= before).then_some(gap)
}

/// Returns the newest page of `history` within `span`, which this node must have applied. Returns
/// `None` if it has nothing to offer there.
pub(super) fn read(
    applier: &Applier,
    history: History,
    span: TxnSpan,
    bytes_max: usize,
) -> Option<HistoryPage> {
    let records = || applier.journal.records.lock();
    let mut page = match history {
        History::Departures => HistoryPage::Departures(records().departures.page(span, bytes_max)?),
        History::MissedWrites => {
            HistoryPage::MissedWrites(records().missed_writes.page(span, bytes_max)?)
        }
        History::Deletions => HistoryPage::Deletions(records().deletions.page(span, bytes_max)?),
        History::Edits => HistoryPage::Edits(records().edits.page(span, bytes_max)?),
        History::BulkEdits => HistoryPage::BulkEdits(records().bulk_edits.page(span, bytes_max)?),
        History::Changes => read_changes(applier, span, bytes_max)?,
        History::Services => HistoryPage::Services(records().history.page(span, bytes_max)?),
        History::Totals => HistoryPage::Totals(records().totals.page(span, bytes_max)?),
        History::Audit => {
            let page = records().lines.page(span, bytes_max)?;
            HistoryPage::Audit(page.map(StoredLine::new))
        }
    };

    page.drop_forgotten(&applier.root());
    let (span, _) = page.extent();
    (!span.zxids().is_empty()).then_some(page)
}

fn read_changes(applier: &Applier, mut span: TxnSpan, bytes_max: usize) -> Option<HistoryPage> {
    // The hub does not know the time of a change.
    let position = |zxid: Zxid| TxnPosition { zxid: zxid.0, at_ms: 0 };

    let zxids = span.since.zxid..span.until;
    let (page, permission_change) = applier.subscribers.history_page(zxids, |first, changes| {
        span.since = position(first);
        let newest_first = changes.map(|change| {
            (position(change.zxid()), change.bytes(), TxnEvents::Shared(change.clone()))
        });
        RecordPage::collect(span, None, newest_first, bytes_max)
    })?;

    Some(HistoryPage::Changes(page, permission_change))
}

/// Adds what this node lacks of `page`. Returns the audit lines that it has added. Call
/// [`finish_merging`] after the last page.
pub(super) fn merge(applier: &Applier, page: HistoryPage) -> Vec<KindedLine> {
    let records = || applier.journal.records.lock();
    let root = applier.root();
    match page {
        HistoryPage::Departures(page) => records().departures.merge(page),
        HistoryPage::MissedWrites(page) => records().missed_writes.merge(page),
        HistoryPage::Deletions(page) => records().deletions.merge(page),
        HistoryPage::Edits(page) => records().edits.merge(page),
        HistoryPage::BulkEdits(page) => records().bulk_edits.merge(page),
        HistoryPage::Changes(page, permission_change) => {
            let RecordPage { span, records, .. } = page;
            let span =
                (Zxid(span.since.zxid.saturating_sub(1)), Zxid(span.until.saturating_sub(1)));
            let changes = records.into_iter().map(|(at, _, events)| {
                annotate_with_services(root.layouts(), Zxid(at.zxid), events.into_vec())
            });
            let changes = changes.collect();
            applier.subscribers.add_older_changes(span, changes, permission_change);
        }
        HistoryPage::Services(page) => records().history.merge(page),
        HistoryPage::Totals(page) => records().totals.merge(page, root.zxid().0),
        HistoryPage::Audit(page) => {
            let page = page.map(StoredLine::into_line);
            return records().lines.merge(page);
        }
    }
    Vec::new()
}

/// Brings the histories in line with each other and with the tree after pages have been merged.
pub(super) fn finish_merging(applier: &Applier) {
    let mut records = applier.journal.records.lock();
    let Records { totals, history, .. } = &mut *records;
    totals.recount(history.entries.iter().map(|(.., entry)| &**entry));

    // The source of a page may not have applied a purge yet.
    records.drop_forgotten(&applier.root());
}
