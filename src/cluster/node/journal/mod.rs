//! The journal: what was applied recently, by whom and why. It backs the audit log, the service
//! history, the list of missing instances, and the changes that can be undone.
//!
//! | file | task |
//! |---|---|
//! | `change` | examines a transaction while it is applied |
//! | `audit`, `audit_file` | who changed what, and which requests were denied |
//! | `edit_lines`, `budget` | the audit lines for changed values, and their limits |
//! | `member_lines` | the audit lines for changes to the cluster's members |
//! | `history`, `totals` | the changes to services in the last hour, and their counts for the last week |
//! | `departures` | instances that are no longer registered |
//! | `deletions` | what clients have deleted in the last few hours, so that it can be restored |
//! | `edits` | the recent versions of values, with their authors |
//! | `purge` | drops the deletions and edits that were purged, or that a policy forbids keeping |
//! | `sharing` | fetches deletions and edits from other nodes after a restart |
//! | `missed_writes` | writes to missing znodes, which show that a deleted lock was released |
//!
//! Applying an entry must not block, and most transactions are of no interest to the journal. Of
//! the rest, it keeps only what its queries need. Each kind of record has its own limits, so that a
//! flood of one kind cannot evict another.

pub(super) mod audit;
pub(super) mod audit_file;
mod budget;
pub(super) mod change;
pub(super) mod deletions;
pub(super) mod departures;
mod edit_lines;
pub(super) mod edits;
pub(super) mod history;
pub(super) mod member_lines;
pub(super) mod missed_writes;
mod purge;
pub(super) mod sharing;
#[cfg(any(test, feature = "testing"))]
mod testing;
pub(super) mod totals;

use std::cell::LazyCell;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use roost_core::limits::{
    AUDIT_BYTES_MAX, AUDIT_DELETIONS_PER_S_MAX, AUDIT_EDITS_BURST_MAX, AUDIT_LINES_MAX,
    AUDIT_PROVIDER_ACTIONS_PER_S_MAX, BULK_EDITS_BYTES_MAX, DELETED_BYTES_MAX,
    DEPARTURES_BYTES_MAX, DEPARTURES_KEPT_MAX, EDITS_BYTES_MAX, EDITS_TXNS_MAX, HISTORY_KEPT_MAX,
    MISSED_WRITES_BYTES_MAX,
};
use roost_core::tree::Tree;
use roost_core::types::{Op, Zxid};

use crate::peer::NodeIdentity;
use audit::{AuditLine, LINE_KINDS, LineKind, RateLimiter};
use audit_file::Writer;
use budget::Budgets;
use change::AppliedChange;
use deletions::TxnDeletions;
use departures::Departure;
use edits::TxnEdits;
use history::HistoryEntry;
use missed_writes::MissedWrite;
use totals::Totals;

/// The position of a transaction: its zxid, and the leader's wall-clock time in milliseconds since
/// the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TxnPosition {
    zxid: u64,
    at_ms: u64,
}

impl TxnPosition {
    fn next(self) -> TxnPosition {
        TxnPosition { zxid: self.zxid.saturating_add(1), at_ms: self.at_ms.saturating_add(1) }
    }
}

/// The most recent records of one kind, oldest first, bounded by count, size and age.
struct Ring<T> {
    /// Each record with its position and its size in bytes.
    entries: VecDeque<(TxnPosition, usize, Arc<T>)>,
    bytes: usize,
    count_max: usize,
    bytes_max: usize,
    age_ms_max: u64,
    /// The position from which the ring is complete.
    complete_since: Option<TxnPosition>,
    /// The most recently evicted record.
    last_evicted: Option<Arc<T>>,
}

impl<T> Ring<T> {
    fn new(count_max: usize, bytes_max: usize, age_ms_max: u64) -> Ring<T> {
        Ring {
            entries: VecDeque::new(),
            bytes: 0,
            count_max,
            bytes_max,
            age_ms_max,
            complete_since: None,
            last_evicted: None,
        }
    }

    fn push(&mut self, at: TxnPosition, bytes: usize, record: Arc<T>) {
        self.insert(self.entries.len(), (at, bytes, record));
        self.evict(at.at_ms);
    }

    fn insert(&mut self, index: usize, record: (TxnPosition, usize, Arc<T>)) {
        self.bytes += record.1;
        self.entries.insert(index, record);
    }

    /// Evicts the oldest records until the ring is within all of its limits.
    fn evict(&mut self, now_ms: u64) {
        while let Some((at, bytes)) = self.entries.front().map(|(at, bytes, _)| (*at, *bytes))
            && (self.entries.len() > self.count_max
                || self.bytes > self.bytes_max
                || at.at_ms.saturating_add(self.age_ms_max) < now_ms)
        {
            self.bytes -= bytes;
            // Evicting a record from before a snapshot install must not move the start of the
            // complete range backwards.
            if self.complete_since.is_none_or(|since| since.zxid <= at.zxid) {
                self.complete_since = Some(at.next());
            }
            self.last_evicted = self.entries.pop_front().map(|(.., record)| record);
        }
    }

    fn latest_first(&self) -> impl Iterator<Item = &Arc<T>> {
        self.entries.iter().rev().map(|(.., record)| record)
    }
}

struct Records {
    /// One ring per kind of audit line, so that changes to policies and users are never evicted by
    /// the registry's own records after a mass failure, by their removal, or by a client that keeps
    /// repeating a denied request.
    lines: [Ring<AuditLine>; LINE_KINDS],
    /// The number of audit lines since the node started.
    seq: u64,

    /// Per-second rate limits for the noisy kinds of audit lines.
    denials: RateLimiter,
    losses: RateLimiter,
    provider_actions: RateLimiter,
    budgets: Budgets,

    history: Ring<HistoryEntry>,
    totals: Totals,
    departures: Ring<Departure>,
    deletions: Ring<TxnDeletions>,
    missed_writes: Ring<MissedWrite>,
    edits: Ring<TxnEdits>,
    /// The edits of high-volume writers, and of very large transactions.
    bulk_edits: Ring<TxnEdits>,
}

pub(crate) struct Journal {
    /// The ids of the node and, once it has one, its cluster.
    identity: NodeIdentity,
    file: Option<Writer>,
    /// The number of audit lines that never reached the file.
    dropped: AtomicU64,
    /// The latest second in which the rate limit for provider lines was reached. No more such lines
    /// need to be built during that second.
    full_second: AtomicU64,

    /// Marks the rings as complete from the first applied transaction on.
    first_txn: Once,
    records: Mutex<Records>,
}

impl Journal {
    #[cfg(test)]
    fn in_memory() -> Journal {
        let secret = crate::peer::Secret::new(b"a secret of tests");
        Journal::new(NodeIdentity::new(1, 7, secret), None)
    }

    pub(crate) fn new(identity: NodeIdentity, file: Option<Writer>) -> Journal {
        let records = Records {
            lines: [(); LINE_KINDS].map(|()| Ring::new(AUDIT_LINES_MAX, AUDIT_BYTES_MAX, u64::MAX)),
            seq: 0,
            denials: RateLimiter::default(),
            losses: RateLimiter::default(),
            provider_actions: RateLimiter::default(),
            budgets: Budgets::default(),
            history: Ring::new(HISTORY_KEPT_MAX, usize::MAX, history::RETENTION_MS),
            totals: Totals::default(),
            departures: Ring::new(
                DEPARTURES_KEPT_MAX,
                DEPARTURES_BYTES_MAX,
                departures::RETENTION_IF_EMPTY_MS,
            ),
            deletions: Ring::new(usize::MAX, DELETED_BYTES_MAX, deletions::RETENTION_MS),
            missed_writes: Ring::new(usize::MAX, MISSED_WRITES_BYTES_MAX, deletions::RETENTION_MS),
            edits: Ring::new(EDITS_TXNS_MAX, EDITS_BYTES_MAX, edits::RETENTION_MS),
            bulk_edits: Ring::new(EDITS_TXNS_MAX, BULK_EDITS_BYTES_MAX, edits::RETENTION_MS),
        };

        let dropped = AtomicU64::new(0);
        let full_second = AtomicU64::new(u64::MAX);
        Journal {
            identity,
            file,
            dropped,
            full_second,
            first_txn: Once::new(),
            records: Mutex::new(records),
        }
    }

    /// Records what a transaction did. `before` returns an earlier tree that still contains the
    /// znodes that the transaction deleted or overwrote.
    ///
    /// Cost: O(events). Takes no lock if there is nothing to record.
    pub(crate) fn record(&self, change: &AppliedChange<'_>, before: impl FnOnce() -> Arc<Tree>) {
        let at = change.position();
        self.first_txn.call_once(|| self.mark_complete_since(at));

        // What happens to another site's instances is recorded in that site.
        if matches!(change.txn.op, Op::Import { .. }) {
            return;
        }
        if purge::forgets_history(change) {
            self.records.lock().drop_forgotten(change.tree);
        }
        for write in MissedWrite::from_change(change) {
            self.records.lock().missed_writes.push(at, write.bytes(), Arc::new(write));
        }

        // Skip building provider lines if this second's limit has been reached already.
        let is_rate_limited = self.full_second.load(Ordering::Relaxed) == at.at_ms / 1_000;
        let lines = audit::audit_lines(change, !is_rate_limited);
        let (happenings, departures) = history::instance_changes(change);
        let mut edited = edits::edit_events(change);
        let planned_lines = edit_lines::plan_lines(change, &edited);

        // Values without history still get their audit lines.
        edited.retain(|event| change.tree.keeps_history(&event.path));

        let before = LazyCell::new(before);
        let deletions =
            deletions::restorable_deletions(change, || LazyCell::force(&before).clone());
        let deletions = deletions.and_then(|record| purge::without_forgotten(record, change.tree));
        let has_edits = !edited.is_empty() || !planned_lines.is_empty();
        if lines.is_empty() && happenings.is_empty() && deletions.is_none() && !has_edits {
            return;
        }

        let mut records = self.records.lock();
        for (kind, line) in lines {
            self.add_line(&mut records, kind, line);
        }

        let is_within_budget = self.add_planned_lines(&mut records, change, &planned_lines);
        if !edited.is_empty() {
            let is_bulk = !is_within_budget || edited.len() > AUDIT_EDITS_BURST_MAX;
            records.add_edits(change, &edited, &before, is_bulk);
        }

        for happening in happenings {
            records.totals.add(&happening);
            records.history.push(at, 0, Arc::new(happening));
        }
        for departure in departures {
            records.departures.push(at, departure.bytes(), Arc::new(departure));
        }
        if let Some(deletions) = deletions {
            records.deletions.push(at, deletions.bytes, Arc::new(deletions));
        }
    }

    fn mark_complete_since(&self, at: TxnPosition) {
        let mut records = self.records.lock();
        records.totals.since_ms = records.history.complete_since.get_or_insert(at).at_ms;
        records.deletions.complete_since.get_or_insert(at);
        records.missed_writes.complete_since.get_or_insert(at);
        records.edits.complete_since.get_or_insert(at);
    }

    /// Records that this node has installed a snapshot, and so has not seen the transactions that
    /// led up to it.
    pub(crate) fn on_snapshot(&self, zxid: Zxid, at_ms: u64) {
        let line = self.local_line(zxid, at_ms, audit::RESTORE, "/");
        let mut records = self.records.lock();
        self.add_line(&mut records, LineKind::Administration, line);

        records.history.complete_since = Some(TxnPosition { zxid: zxid.0, at_ms }.next());
        records.deletions.complete_since = records.history.complete_since;
        records.missed_writes.complete_since = records.history.complete_since;
        records.edits.complete_since = records.history.complete_since;
        records.totals.since_ms = at_ms;
    }

    /// Numbers an audit line and appends it to its ring and to the file, unless its kind is over
    /// the rate limit.
    fn add_line(&self, records: &mut Records, kind: LineKind, mut line: AuditLine) {
        let is_within_limit = match kind {
            LineKind::Deletion => records.losses.try_acquire(line.at_ms, AUDIT_DELETIONS_PER_S_MAX),
            LineKind::Provider => {
                records.provider_actions.try_acquire(line.at_ms, AUDIT_PROVIDER_ACTIONS_PER_S_MAX)
            }
            _ => true,
        };
        if !is_within_limit {
            if kind == LineKind::Provider {
                self.full_second.store(line.at_ms / 1_000, Ordering::Relaxed);
            }
            return;
        }

        records.seq += 1;
        line.seq = records.seq;
        line.cluster = self.identity.cluster();

        let at = TxnPosition { zxid: line.zxid, at_ms: line.at_ms };
        let line = Arc::new(line);
        records.lines[kind as usize].push(at, line.bytes(), line.clone());
        if let Some(file) = &self.file
            && !file.push(kind, line)
        {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Blocks until all queued audit lines are in the file. Later lines are not written.
    pub(crate) fn close(&self) {
        if let Some(file) = &self.file {
            file.close();
        }
    }
}
