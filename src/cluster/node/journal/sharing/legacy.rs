//! Exchanges deletions and edits with versions up to 0.8.0, which share no other histories. Changes
//! can thus still be undone after a rolling upgrade.

use std::sync::Arc;

use roost_core::types::Feature;

use super::HistoryFetch;
use crate::node::Node;
use crate::node::journal::TxnPosition;
use crate::node::journal::coverage::TxnSpan;
use crate::node::journal::deletions::TxnDeletions;
use crate::node::journal::deletions::legacy::{LegacyDeletions, LegacyDetails};
use crate::node::journal::edits::TxnEdits;
use crate::node::journal::pages::{self, History, HistoryPage};
use crate::node::journal::purge::PastValues;
use crate::node::journal::ring::{RecordPage, Ring};
use crate::peer::{CallKind, PeerError};

/// The maximum size of a response in bytes, unless a single transaction's record is larger.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// A list of records, newest first, and the position from which it is complete.
type LegacyPage<T> = (Vec<T>, Option<TxnPosition>);

/// Returns the newest records before the zxid `before`.
fn page_before<T>(ring: &Ring<T>, before: u64) -> LegacyPage<Arc<T>> {
    // The caller takes the page to reach up to `before`, so it must not end at a gap.
    let Some(since) = ring.coverage.complete_since() else { return (Vec::new(), None) };
    match ring.page(TxnSpan { since, until: before }, RESPONSE_BYTES_MAX) {
        Some(page) => {
            let records = page.records.into_iter().rev().map(|(.., record)| record);
            (records.collect(), Some(page.span.since))
        }
        None => (Vec::new(), Some(since)),
    }
}

pub(crate) fn serve_edits(node: &Node, before: u64) -> LegacyPage<Arc<TxnEdits>> {
    page_before(&node.inner.applier.journal.records.lock().edits, before)
}

pub(crate) fn serve_deletions(node: &Node, before: u64) -> LegacyPage<LegacyDeletions> {
    serve_detailed_deletions(node, before).0
}

/// Like [`serve_deletions`], with the details of each transaction in the same order.
pub(crate) fn serve_detailed_deletions(
    node: &Node,
    before: u64,
) -> (LegacyPage<LegacyDeletions>, Vec<LegacyDetails>) {
    let (records, since) =
        page_before(&node.inner.applier.journal.records.lock().deletions, before);
    let (records, details) = records.iter().map(|record| record.to_legacy()).unzip();
    ((records, since), details)
}

/// Fetches the deletions and edits that a member of an earlier version has.
pub(super) async fn fetch(fetch: &mut HistoryFetch<'_>) -> Result<(), PeerError> {
    fetch_history(fetch, History::Deletions).await?;
    if fetch.node.local().has(Feature::SharedEdits) {
        fetch_history(fetch, History::Edits).await?;
    }
    Ok(())
}

async fn fetch_history(fetch: &mut HistoryFetch<'_>, history: History) -> Result<(), PeerError> {
    // The member's pages can run across a gap of its own. An empty page shows where that ends.
    let (_, Some(complete_since)) = query_page(fetch, history, 0, TxnPosition::FIRST).await? else {
        return Ok(());
    };

    let mut before = u64::MAX;
    while let Some(gap) = pages::newest_gap(&fetch.node.inner.applier, history, before)
        && complete_since.zxid < gap.end
    {
        let (page, _) = query_page(fetch, history, gap.end, complete_since).await?;
        before = page.extent().0.since.zxid;
        if before >= gap.end {
            break;
        }
        fetch.merge(page);
    }
    Ok(())
}

/// Returns the newest page from `oldest` on and before the zxid `until`, and the position from
/// which the member says that it is complete.
async fn query_page(
    fetch: &HistoryFetch<'_>,
    history: History,
    until: u64,
    oldest: TxnPosition,
) -> Result<(HistoryPage, Option<TxnPosition>), PeerError> {
    let span = |since: Option<TxnPosition>| TxnSpan {
        since: since.unwrap_or(TxnPosition { zxid: until, at_ms: 0 }).max(oldest),
        until,
    };

    if history == History::Edits {
        let (records, since): LegacyPage<TxnEdits> = fetch.query(CallKind::Edits, &until).await?;
        return Ok((HistoryPage::Edits(to_page(records, span(since))), since));
    }

    let ((records, since), details): (LegacyPage<LegacyDeletions>, Vec<LegacyDetails>) =
        if fetch.node.local().has(Feature::RestoredCounters) {
            fetch.query(CallKind::DetailedDeletions, &until).await?
        } else {
            (fetch.query(CallKind::Deletions, &until).await?, Vec::new())
        };

    let details = details.into_iter().chain(std::iter::repeat_with(LegacyDetails::default));
    let records = records.into_iter().zip(details).map(TxnDeletions::from_legacy).collect();
    Ok((HistoryPage::Deletions(to_page(records, span(since))), since))
}

fn to_page<T: PastValues>(newest_first: Vec<T>, span: TxnSpan) -> RecordPage<Arc<T>> {
    let records = newest_first
        .into_iter()
        .map(|record| (record.position(), record.bytes(), Arc::new(record)));
    let records = records.filter(|(at, ..)| span.zxids().contains(&at.zxid));
    RecordPage::collect(span, None, records, usize::MAX)
}
