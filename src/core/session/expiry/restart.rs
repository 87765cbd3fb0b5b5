//! Restarts the deadlines after a leader change or a loss of quorum, without keeping dead sessions
//! alive. See rules 3 and 5 in the [module documentation](crate::session).

use super::{Deadline, ExpiryQueue, LATE_DENOMINATOR, LATE_NUMERATOR, round_up};
use crate::types::{SessionId, Zxid};

/// The time that an overdue session gains from a failure of the leader or the quorum, in
/// milliseconds. A leader keeps counting for a moment after it has been cut off, and a client needs
/// a moment to come back.
pub const OUTAGE_ALLOWANCE_MS: u32 = 1_000;

/// A session, and how long it has left without another heartbeat, in milliseconds.
pub type RemainingTime = (SessionId, u32);

impl Deadline {
    /// Returns whether the session's heartbeat is late with `remaining_ms` left, or it has sent
    /// none since the deadlines were restarted.
    fn is_overdue(&self, remaining_ms: u32) -> bool {
        let silent_ms = u64::from(self.timeout_ms - remaining_ms);
        !self.is_heard || silent_ms * LATE_DENOMINATOR > u64::from(self.timeout_ms) * LATE_NUMERATOR
    }
}

impl ExpiryQueue {
    /// Restarts the timeouts of all sessions for `term`. Takes O(sessions · log sessions).
    ///
    /// If the term is unchanged, overdue sessions continue where they were, and closing sessions
    /// remain closing, because their expiry may already have been proposed. In a new term they do
    /// not, because earlier proposals have no effect. A held session stays held, and its deadline
    /// does not move earlier.
    pub fn restart_all(&mut self, now_ms: u64, term: u64) {
        let is_same_term = self.term.replace(term) == Some(term);
        let last_run = self.last_run;

        // All timeouts restart now, so reports about earlier time must not be discounted.
        self.unheard_until_ms = self.unheard_until_ms.max(now_ms);

        // Part of the pause may already have been discounted.
        self.paused_ms = self.counted_time(now_ms).saturating_sub(last_run.running_ms);
        self.record_run(now_ms);
        let LastRun { counted_ms, running_ms, .. } = self.last_run;
        let left_out_ms = self.total_discount();

        for entry in self.sessions.values_mut() {
            let remaining_ms = last_run.remaining_ms(entry).filter(|_| is_same_term);
            let granted_ms = match remaining_ms.filter(|ms| entry.is_overdue(*ms)) {
                Some(ms) => ms.saturating_add(OUTAGE_ALLOWANCE_MS).min(entry.timeout_ms),
                None => entry.timeout_ms,
            };
            let deadline_ms = round_up(self.tick_ms, counted_ms.saturating_add(granted_ms.into()));

            // A new leader does not know about earlier heartbeats, and a heartbeat may also have
            // been recorded during the pause.
            let heard_ms = if is_same_term { entry.heard_ms.min(running_ms) } else { running_ms };
            *entry = Deadline {
                heard_ms,
                is_heard: false,
                is_ending: entry.is_expiring() && is_same_term,
                is_extended: entry.is_extended && is_same_term,
                disconnect: None,
                probe_result: None,
                floor_ms: deadline_ms.saturating_add(left_out_ms),
                ..entry.rebased(left_out_ms).renewed(entry.timeout_ms, deadline_ms)
            };
        }
        self.rebuild_index();
    }

    /// Returns the term in which the deadlines were last restarted, and the time at which sessions
    /// were last able to expire.
    pub fn last_valid(&self) -> Option<(u64, u64)> {
        Some((self.term?, self.last_run.now_ms))
    }

    /// Returns what the `max` most urgent sessions had left when sessions were last able to expire.
    /// Takes O(sessions).
    pub fn remaining_times(&self, max: usize) -> Vec<RemainingTime> {
        self.most_urgent(max, |_, _| true)
    }

    /// Like [`ExpiryQueue::remaining_times`], for the sessions whose heartbeat is late, and those
    /// that have sent none since the deadlines were restarted.
    pub fn overdue(&self, max: usize) -> Vec<RemainingTime> {
        self.most_urgent(max, Deadline::is_overdue)
    }

    fn most_urgent(&self, max: usize, filter: fn(&Deadline, u32) -> bool) -> Vec<RemainingTime> {
        let select = |(session, entry): (&SessionId, &Deadline)| {
            let remaining_ms = self.last_run.remaining_ms(entry)?;
            filter(entry, remaining_ms).then_some((*session, remaining_ms))
        };

        let mut sessions: Vec<RemainingTime> = self.sessions.iter().filter_map(select).collect();
        if sessions.len() > max {
            sessions.select_nth_unstable_by_key(max, |(_, remaining_ms)| *remaining_ms);
            sessions.truncate(max);
        }
        sessions
    }

    /// Cuts the full timeout that `session` got from this term's restart down to `remaining_ms`,
    /// which an earlier leader worked out in the state at `zxid`. Call this at most once per term.
    ///
    /// Does nothing if the session has been renewed since.
    pub fn inherit(&mut self, session: SessionId, remaining_ms: u32, zxid: Zxid) {
        let term = self.term;
        let tick_ms = self.tick_ms;

        self.update(session, |entry| {
            let is_renewed =
                entry.is_heard || Some(entry.source.term) >= term || entry.source.zxid > zxid;
            if is_renewed || entry.is_postponed || entry.is_expiring() {
                return false;
            }

            let elapsed_ms = u64::from(entry.timeout_ms.saturating_sub(remaining_ms));
            entry.due_ms = entry.due_ms.saturating_sub(elapsed_ms - elapsed_ms % tick_ms);
            true
        });
    }

    /// Records that sessions are able to expire at `now_ms`.
    pub(super) fn record_run(&mut self, now_ms: u64) {
        let counted_ms = self.counted_time(now_ms);
        self.last_run = LastRun { now_ms, counted_ms, running_ms: self.running_time(now_ms) };
    }
}

/// When sessions were last able to expire, on each of the queue's time scales.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastRun {
    now_ms: u64,
    counted_ms: u64,
    running_ms: u64,
}

impl LastRun {
    /// Returns how much of its timeout a session had left at that time, or `None` if it is held.
    fn remaining_ms(self, entry: &Deadline) -> Option<u32> {
        if entry.is_postponed {
            return None;
        }
        if entry.is_expiring() {
            return Some(0);
        }

        // A grace period does not outlast an outage, which may be what keeps its client away.
        let timeout_ms = u64::from(entry.timeout_ms);
        let by_heartbeat_ms = (entry.heard_ms + timeout_ms).saturating_sub(self.running_ms);
        let by_deadline_ms = entry.due_ms.saturating_sub(self.counted_ms);
        let remaining_ms = if entry.disconnect.is_some() {
            by_deadline_ms.max(by_heartbeat_ms)
        } else {
            by_deadline_ms
        };
        Some(remaining_ms.min(timeout_ms) as u32)
    }
}
