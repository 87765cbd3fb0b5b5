//! Extends deadlines by the time in which a node was paused. See rule 4 in the
//! [module documentation](crate::session).

use super::{Deadline, ExpiryQueue, REPORT_DELAY_MS_MAX};
use crate::types::NodeId;

impl ExpiryQueue {
    /// Makes up for a pause of the process of `node` during the `ms` before `now_ms`. This only
    /// affects the sessions whose heartbeats may be waiting there, and only up to their limits.
    /// Takes O(sessions · log sessions).
    pub fn discount_pause(&mut self, node: NodeId, now_ms: u64, ms: u64) {
        // Until a session's first heartbeat, a new leader does not know which node its client uses.
        self.excuse_pause(now_ms, ms, |entry| entry.source.node == node || !entry.is_heard);
    }

    fn excuse_pause(&mut self, now_ms: u64, ms: u64, is_affected: impl Fn(&Deadline) -> bool) {
        let now = self.moment(now_ms);
        let from_ms = now_ms.saturating_sub(ms);
        for entry in self.sessions.values_mut().filter(|entry| is_affected(entry)) {
            let stall_ms = now_ms.saturating_sub(from_ms.max(entry.excused_until_ms));
            let granted_ms = now.grant(entry, entry.due_ms.saturating_add(stall_ms));
            entry.due_ms = entry.due_ms.max(granted_ms);
            entry.heard_ms += stall_ms;
            entry.excused_until_ms = entry.excused_until_ms.max(now_ms);
        }
        self.rebuild_index();
    }

    /// Like [`ExpiryQueue::discount_pause`], for the leader's own process and for all sessions.
    pub fn resume(&mut self, now_ms: u64, paused_ms: u64) {
        self.excuse_pause(now_ms, paused_ms, |_| true);
        self.record_run(now_ms);

        // Reports queue up during a short pause, and have to be repeated after a long one.
        let now = self.moment(now_ms);
        let reported_ms = now_ms + REPORT_DELAY_MS_MAX.min(4 * paused_ms);
        let due_sooner = self.by_time.iter().take_while(|(due_ms, _)| *due_ms < reported_ms);
        let due_sooner: Vec<_> = due_sooner.map(|(_, session)| *session).collect();
        for session in due_sooner {
            self.update(session, |entry| {
                entry.due_ms = entry.due_ms.max(now.grant(entry, reported_ms));
                true
            });
        }
    }
}
