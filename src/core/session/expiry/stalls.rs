//! Extends deadlines by the time in which a node could not hear its clients. See rules 4 and 6 in
//! the [module documentation](crate::session).

use super::{ExpiryQueue, REPORT_DELAY_MS_MAX, round_up};
use crate::types::NodeId;

/// A shorter interval is discounted from all sessions alike. Sessions that sent a heartbeat during
/// it gain too little to be worth a pass over the queue.
const EXACT_DISCOUNT_MS_MIN: u64 = 250;

/// Returns how long expiry is suspended after the leader was paused for `paused_ms`. Reports queue
/// up during a short pause, and have to be repeated after a long one.
pub(in crate::session) fn suspension_after_pause(paused_ms: u64) -> u64 {
    REPORT_DELAY_MS_MAX.min(4 * paused_ms)
}

/// Returns the part of a stall of `ms` that does not count. The remainder does, so that sessions
/// expire even if the nodes are permanently overloaded.
fn excused_ms(tick_ms: u64, ms: u64) -> u64 {
    round_up(tick_ms, ms * 9 / 10)
}

impl ExpiryQueue {
    /// Discounts most of the `ms` milliseconds before `now_ms` from the timeouts of all sessions,
    /// as far as that time follows their last heartbeat. Takes O(sessions · log sessions) for a
    /// long interval.
    ///
    /// An interval that several nodes report is discounted only once.
    pub fn discount(&mut self, now_ms: u64, ms: u64) {
        let from_ms = now_ms.saturating_sub(ms).max(self.unheard_until_ms);
        let stall_ms = now_ms.saturating_sub(from_ms);
        let before_ms = self.total_discount();
        let is_continued = self.continues_overload(now_ms, ms);
        self.unheard_ms += stall_ms;
        self.unheard_until_ms = self.unheard_until_ms.max(now_ms);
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

    /// Like [`ExpiryQueue::discount`], for a pause of the process of `node`. It only affects the
    /// sessions whose heartbeats may be waiting there. Takes O(sessions · log sessions).
    pub fn discount_pause(&mut self, node: NodeId, now_ms: u64, ms: u64) {
        if self.continues_overload(now_ms, ms) {
            return self.discount(now_ms, ms);
        }
        let from_ms = now_ms.saturating_sub(ms).max(self.unheard_until_ms);

        // Until a session's first heartbeat, a new leader does not know which node its client uses.
        let sessions = self.sessions.values_mut();
        for entry in sessions.filter(|entry| entry.source.node == node || !entry.is_heard) {
            let stall_ms = now_ms.saturating_sub(from_ms.max(entry.excused_until_ms));
            let extension_ms = excused_ms(self.tick_ms, stall_ms);
            entry.due_ms = entry.due_ms.saturating_add(extension_ms);
            entry.heard_ms += extension_ms;
            entry.discounted_ms = entry.discounted_ms.saturating_sub(extension_ms);
            entry.excused_until_ms = entry.excused_until_ms.max(now_ms);
        }
        self.rebuild_index();
    }

    /// Returns whether a stall of `ms` overlaps with an overload that has only just been reported.
    ///
    /// Such a stall is discounted from all sessions alike. The reports of an overloaded cluster
    /// arrive late, and a pass over the queue for each of them would add to the overload.
    fn continues_overload(&self, now_ms: u64, ms: u64) -> bool {
        let since_report_ms = now_ms.saturating_sub(self.overloaded_until_ms);
        self.overloaded_until_ms > 0 && since_report_ms < ms.min(REPORT_DELAY_MS_MAX)
    }

    /// Resumes after the leader's own process was paused for `paused_ms`.
    ///
    /// Further pauses do not extend the wait for reports, so an unresponsive session expires even
    /// if the leader is paused repeatedly.
    pub fn resume(&mut self, now_ms: u64, paused_ms: u64) {
        self.discount(now_ms, paused_ms);
        self.record_run(now_ms);

        // If the pause interrupted an earlier wait, finish that one instead of starting over.
        let remaining_ms = self.suspended_until_ms.saturating_sub(now_ms.saturating_sub(paused_ms));
        let wait_ms =
            if remaining_ms > 0 { remaining_ms } else { suspension_after_pause(paused_ms) };
        self.suspended_until_ms = now_ms + wait_ms;
    }

    /// Returns the total discounted time, as a multiple of the tick. Only the sum is rounded,
    /// because nodes report every few milliseconds.
    pub(super) fn total_discount(&self) -> u64 {
        excused_ms(self.tick_ms, self.unheard_ms)
    }
}
