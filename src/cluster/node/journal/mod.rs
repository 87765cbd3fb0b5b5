//! The journal: what was applied lately, by whom and why. The audit, the history of services, the instances that are missing, and the
//! deletions that can be undone are four questions to it.
//!
//! | file | task |
//! |---|---|
//! | `change` | examines a transaction while it is applied |
//! | `audit`, `audit_file` | who changed what, and which requests were denied |
//! | `history`, `totals` | the changes of services within the last hour, and their numbers within the last week |
//! | `departures` | the instances that are no longer registered |
//! | `deletions` | what clients have deleted within the last hours, so that it can be restored |
//! | `missed_writes` | writes to missing znodes, which show that a deleted lock was released |
//!
//! Applying an entry must not wait, and most transactions concern none of the questions. Of the others, the journal keeps only what the
//! answers need. Each kind of record has its own limits, so that many of one kind push out nothing of another.

pub(super) mod audit;
pub(super) mod audit_file;
pub(super) mod change;
pub(super) mod deletions;
pub(super) mod departures;
pub(super) mod history;
pub(super) mod missed_writes;
pub(super) mod totals;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::limits::{
    AUDIT_BYTES_MAX, AUDIT_DELETIONS_PER_S_MAX, AUDIT_LINES_MAX, AUDIT_PROGRAMS_PER_S_MAX,
    DELETED_BYTES_MAX, DEPARTURES_BYTES_MAX, DEPARTURES_KEPT_MAX, HISTORY_KEPT_MAX,
    MISSED_WRITES_BYTES_MAX,
};
use crate::peer::NodeIdentity;
use crate::tree::Tree;
use crate::types::Zxid;
use audit::{AuditLine, LINE_KINDS, LineKind, Second};
use audit_file::Writer;
use change::AppliedChange;
use deletions::TxnDeletions;
use departures::Departure;
use history::Happening;
use missed_writes::MissedWrite;
use totals::Totals;

/// The place of a transaction: its zxid, and its time by the leader's clock, ms since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Moment {
    zxid: u64,
    at_ms: u64,
}

impl Moment {
    fn after(self) -> Moment {
        Moment { zxid: self.zxid.saturating_add(1), at_ms: self.at_ms.saturating_add(1) }
    }
}

/// The latest records of one kind, the oldest first, limited in number, size and age.
struct Ring<T> {
    all: VecDeque<(Moment, usize, Arc<T>)>,
    bytes: usize,
    /// The maximum number of records, of their bytes, and their maximum age, ms.
    max: (usize, usize, u64),
    /// From when on no record is missing.
    since: Option<Moment>,
    /// The latest one that was removed.
    forgotten: Option<Arc<T>>,
}

impl<T> Ring<T> {
    fn new(count: usize, bytes: usize, age_ms: u64) -> Ring<T> {
        let max = (count, bytes, age_ms);
        Ring { all: VecDeque::new(), bytes: 0, max, since: None, forgotten: None }
    }

    fn push(&mut self, at: Moment, bytes: usize, record: Arc<T>) {
        self.insert(self.all.len(), (at, bytes, record));
        self.forget(at.at_ms);
    }

    fn insert(&mut self, index: usize, record: (Moment, usize, Arc<T>)) {
        self.bytes += record.1;
        self.all.insert(index, record);
    }

    /// Removes what is too old or does not fit.
    fn forget(&mut self, now_ms: u64) {
        let (count_max, bytes_max, age_ms_max) = self.max;
        while let Some((at, bytes)) = self.all.front().map(|(at, bytes, _)| (*at, *bytes))
            && (self.all.len() > count_max
                || self.bytes > bytes_max
                || at.at_ms.saturating_add(age_ms_max) < now_ms)
        {
            self.bytes -= bytes;
            // After a snapshot was installed, older records say nothing about completeness.
            if self.since.is_none_or(|since| since.zxid <= at.zxid) {
                self.since = Some(at.after());
            }
            self.forgotten = self.all.pop_front().map(|(.., record)| record);
        }
    }

    fn latest_first(&self) -> impl Iterator<Item = &Arc<T>> {
        self.all.iter().rev().map(|(.., record)| record)
    }
}

struct Records {
    /// Separate, so that nothing pushes out the changes of policies and users: not the registry's own notes after the loss of many
    /// instances, nor their removal, nor a client that repeats a denied request.
    lines: [Ring<AuditLine>; LINE_KINDS],
    /// The number of lines since the start.
    seq: u64,
    denials: Second,
    losses: Second,
    programs: Second,
    history: Ring<Happening>,
    totals: Totals,
    departures: Ring<Departure>,
    deletions: Ring<TxnDeletions>,
    missed_writes: Ring<MissedWrite>,
}

pub(crate) struct Journal {
    /// The node, and its cluster once it has one.
    identity: NodeIdentity,
    file: Option<Writer>,
    /// Audit lines that are missing in the file.
    dropped: AtomicU64,
    /// The latest second with as many lines about programs as it may have. Then nobody need make more of them.
    full_second: AtomicU64,
    begun: Once,
    kept: Mutex<Records>,
}

impl Journal {
    #[cfg(test)]
    fn in_memory() -> Journal {
        let secret = crate::peer::Secret::new(b"a secret of tests");
        Journal::new(NodeIdentity::new(1, 7, secret), None)
    }

    pub(crate) fn new(identity: NodeIdentity, file: Option<Writer>) -> Journal {
        let kept = Records {
            lines: [(); LINE_KINDS].map(|()| Ring::new(AUDIT_LINES_MAX, AUDIT_BYTES_MAX, u64::MAX)),
            seq: 0,
            denials: Second::default(),
            losses: Second::default(),
            programs: Second::default(),
            history: Ring::new(HISTORY_KEPT_MAX, usize::MAX, history::KEPT_MS),
            totals: Totals::default(),
            departures: Ring::new(
                DEPARTURES_KEPT_MAX,
                DEPARTURES_BYTES_MAX,
                departures::LATELY_IF_EMPTY_MS,
            ),
            deletions: Ring::new(usize::MAX, DELETED_BYTES_MAX, deletions::KEPT_MS),
            missed_writes: Ring::new(usize::MAX, MISSED_WRITES_BYTES_MAX, deletions::KEPT_MS),
        };
        let (dropped, full_second) = (AtomicU64::new(0), AtomicU64::new(u64::MAX));
        Journal { identity, file, dropped, full_second, begun: Once::new(), kept: Mutex::new(kept) }
    }

    /// Notes what a transaction did. `before` returns an earlier state, which contains the znodes that it has deleted. Cost: O(events),
    /// without a lock if nobody will ask for it.
    pub(crate) fn note(&self, change: &AppliedChange<'_>, before: impl FnOnce() -> Arc<Tree>) {
        let at = change.at();
        self.begun.call_once(|| self.begin(at));
        for write in MissedWrite::from_change(change) {
            self.kept.lock().missed_writes.push(at, write.bytes(), Arc::new(write));
        }

        let is_full = self.full_second.load(Ordering::Relaxed) == at.at_ms / 1_000;
        let lines = audit::lines(change, !is_full);
        let (happenings, departures) = history::changes(change);
        let deletions = deletions::lost(change, before);
        if lines.is_empty() && happenings.is_empty() && deletions.is_none() {
            return;
        }
        let mut kept = self.kept.lock();
        for (kind, line) in lines {
            self.add_line(&mut kept, kind, line);
        }
        for happening in happenings {
            kept.totals.add(&happening);
            kept.history.push(at, 0, Arc::new(happening));
        }
        for departure in departures {
            kept.departures.push(at, departure.bytes(), Arc::new(departure));
        }
        if let Some(deletions) = deletions {
            kept.deletions.push(at, deletions.bytes, Arc::new(deletions));
        }
    }

    fn begin(&self, at: Moment) {
        let mut kept = self.kept.lock();
        kept.totals.since_ms = kept.history.since.get_or_insert(at).at_ms;
        kept.deletions.since.get_or_insert(at);
        kept.missed_writes.since.get_or_insert(at);
    }

    /// Notes that this node has installed a whole state, and does not know the transactions before.
    pub(crate) fn restored(&self, zxid: Zxid, at_ms: u64) {
        let line = self.own_line(zxid, at_ms, audit::RESTORE, "/");
        let mut kept = self.kept.lock();
        self.add_line(&mut kept, LineKind::Done, line);
        kept.history.since = Some(Moment { zxid: zxid.0, at_ms }.after());
        kept.deletions.since = kept.history.since;
        kept.missed_writes.since = kept.history.since;
        kept.totals.since_ms = at_ms;
    }

    fn add_line(&self, kept: &mut Records, kind: LineKind, mut line: AuditLine) {
        let has_room = match kind {
            LineKind::Loss => kept.losses.takes(line.at_ms, AUDIT_DELETIONS_PER_S_MAX),
            LineKind::Program => kept.programs.takes(line.at_ms, AUDIT_PROGRAMS_PER_S_MAX),
            _ => true,
        };
        if !has_room {
            if kind == LineKind::Program {
                self.full_second.store(line.at_ms / 1_000, Ordering::Relaxed);
            }
            return;
        }
        kept.seq += 1;
        (line.seq, line.cluster) = (kept.seq, self.identity.cluster());
        let (at, line) = (Moment { zxid: line.zxid, at_ms: line.at_ms }, Arc::new(line));
        kept.lines[kind as usize].push(at, line.bytes(), line.clone());
        if self.file.as_ref().is_some_and(|file| !file.push(line)) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns when all audit lines are in the file. Later ones are not written. Blocks.
    pub(crate) fn close(&self) {
        if let Some(file) = &self.file {
            file.close();
        }
    }
}
