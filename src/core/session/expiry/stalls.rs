//! Extends deadlines by the time in which a node could not hear its clients. See rules 4 and 6 in
//! the [module documentation](crate::session).

use super::{Deadline, ExpiryQueue, REPORT_DELAY_MS_MAX, round_up};
use crate::types::NodeId;

/// A shorter interval is discounted from all sessions alike. Sessions that sent a heartbeat during
/// it gain too little to be worth a pass over the queue.
const EXACT_DISCOUNT_MS_MIN: u64 = 250;

/// How many times slower timeouts run during an overload. They do not stop, so that sessions expire
/// even if the nodes are permanently overloaded.
pub(super) const OVERLOAD_SLOWDOWN: u64 = 10;

/// Returns the part of an overload of `ms` that does not count.
fn excused_ms(tick_ms: u64, ms: u64) -> u64 {
    round_up(tick_ms, ms * (OVERLOAD_SLOWDOWN - 1) / OVERLOAD_SLOWDOWN)
}

impl ExpiryQueue {
    /// Discounts most of the `ms` milliseconds before `now_ms` from the timeouts of all sessions,
    /// as far as that time follows their last heartbeat. Takes O(sessions · log sessions) for a
    /// long interval.
    ///
    /// An interval that several nodes report is discounted only once.
    pub fn discount(&mut self, now_ms: u64, ms: u64) {
        let from_ms = now_ms.saturating_sub(ms).max(self.unheard_until_ms);
        let before_ms = self.total_discount();
        let is_continued = self.continues_overload(now_ms, ms);
        let stall_ms = self.discount_alike(now_ms, ms);
        self.overloaded_until_ms = now_ms;
        if stall_ms < EXACT_DISCOUNT_MS_MIN || is_continued {
            return;
        }

        // That has moved all deadlines. Take back what a session got for the time before its last
        // heartbeat.
        let granted_ms = self.total_discount() - before_ms;
        for entry in self.sessions.values_mut().filter(|entry| entry.excused_until_ms > from_ms) {
            let deserved_ms =
                excused_ms(self.tick_ms, now_ms.saturating_sub(entry.excused_until_ms));
            let excess_ms = granted_ms.saturating_sub(deserved_ms);
            entry.due_ms = entry.due_ms.saturating_sub(excess_ms);
            entry.heard_ms = entry.heard_ms.saturating_sub(excess_ms);
            entry.discounted_ms += excess_ms;
        }
        self.rebuild_index();
    }

    /// Discounts the part of the `ms` before `now_ms` that has not been accounted for, regardless
    /// of heartbeats, and returns its length.
    fn discount_alike(&mut self, now_ms: u64, ms: u64) -> u64 {
        let stall_ms = ms.min(now_ms.saturating_sub(self.unheard_until_ms));
        self.unheard_ms += stall_ms;
        self.unheard_until_ms = self.unheard_until_ms.max(now_ms);
        stall_ms
    }

    /// Makes up for a pause of the process of `node` during the `ms` before `now_ms`. This only
    /// affects the sessions whose heartbeats may be waiting there, and only up to their limits.
    /// Takes O(sessions · log sessions).
    pub fn discount_pause(&mut self, node: NodeId, now_ms: u64, ms: u64) {
        // Until a session's first heartbeat, a new leader does not know which node its client uses.
        self.excuse_pause(now_ms, ms, |entry| entry.source.node == node || !entry.is_heard);
    }

    fn excuse_pause(&mut self, now_ms: u64, ms: u64, is_affected: impl Fn(&Deadline) -> bool) {
        if self.continues_overload(now_ms, ms) {
            self.discount_alike(now_ms, ms);
            return;
        }

        let now = self.moment(now_ms);
        let from_ms = now_ms.saturating_sub(ms).max(self.unheard_until_ms);
        for entry in self.sessions.values_mut().filter(|entry| is_affected(entry)) {
            let stall_ms = now_ms.saturating_sub(from_ms.max(entry.excused_until_ms));
            let granted_ms = now.grant(entry, entry.due_ms.saturating_add(stall_ms));
            entry.due_ms = entry.due_ms.max(granted_ms);
            entry.heard_ms += stall_ms;
            entry.excused_until_ms = entry.excused_until_ms.max(now_ms);
        }
        self.rebuild_index();
    }

    /// Returns whether an overload was reported so shortly before `time_ms` that it may still last.
    pub(super) fn is_overloaded(&self, time_ms: u64) -> bool {
        self.continues_overload(time_ms, u64::MAX)
    }

    /// Returns whether a stall of `ms` overlaps with an overload that has only just been reported.
    ///
    /// Such a stall is discounted from all sessions alike. The reports of an overloaded cluster
    /// arrive late, and a pass over the queue for each of them would add to the overload.
    fn continues_overload(&self, now_ms: u64, ms: u64) -> bool {
        let since_report_ms = now_ms.saturating_sub(self.overloaded_until_ms);
        self.overloaded_until_ms > 0 && since_report_ms < ms.min(REPORT_DELAY_MS_MAX)
    }

    /// Like [`ExpiryQueue::discount_pause`], for the leader's own process and for all sessions.
    pub fn resume(&mut self, now_ms: u64, paused_ms: u64) {
        self.excuse_pause(now_ms, paused_ms, |_| true);
        self.unheard_until_ms = self.unheard_until_ms.max(now_ms);
        self.record_run(now_ms);

        // Reports queue up during a short pause, and have to be repeated after a long one.
        let now = self.moment(now_ms);
        let reported_ms = now.counted_ms + REPORT_DELAY_MS_MAX.min(4 * paused_ms);
        let due_sooner = self.by_time.iter().take_while(|(due_ms, _)| *due_ms < reported_ms);
        let due_sooner: Vec<_> = due_sooner.map(|(_, session)| *session).collect();
        for session in due_sooner {
            self.update(session, |entry| {
                entry.due_ms = entry.due_ms.max(now.grant(entry, reported_ms));
                true
            });
        }
    }

    /// Returns the total discounted time, as a multiple of the tick. Only the sum is rounded,
    /// because nodes report every few milliseconds.
    pub(super) fn total_discount(&self) -> u64 {
        excused_ms(self.tick_ms, self.unheard_ms)
    }
}
