//! Deprecated methods of the types in [`crate::session`].

use crate::session::{ExpiryQueue, NodeStability};
use crate::types::SessionId;

impl ExpiryQueue {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `discount`")]
    pub fn leave_out(&mut self, now_ms: u64, ms: u64) {
        self.discount(now_ms, ms)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `set_probe_result`")]
    pub fn set_answers(&mut self, session: SessionId, answers: bool) {
        self.set_probe_result(session, answers)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `probe_result`")]
    pub fn answers(&self, session: SessionId) -> Option<bool> {
        self.probe_result(session)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `has_heartbeat_since`")]
    pub fn is_heard_since(&self, session: SessionId, since_ms: u64) -> bool {
        self.has_heartbeat_since(session, since_ms)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `scan_late`")]
    pub fn late(&mut self, now_ms: u64, max: usize) -> Vec<SessionId> {
        self.scan_late(now_ms, max)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `start_grace_period`")]
    pub fn hasten(&mut self, session: SessionId, grace_ms: u32, now_ms: u64) -> bool {
        self.start_grace_period(session, grace_ms, now_ms)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `end_hold`")]
    pub fn restore(&mut self, session: SessionId, now_ms: u64) -> bool {
        self.end_hold(session, now_ms)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `recently_disconnected`")]
    pub fn lately_disconnected(&mut self, now_ms: u64) -> Vec<SessionId> {
        self.recently_disconnected(now_ms)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `remaining_ms`")]
    pub fn left_ms(&self, session: SessionId, now_ms: u64) -> Option<u64> {
        self.remaining_ms(session, now_ms)
    }
}

impl NodeStability {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `observe`")]
    pub fn note(&mut self, now_ms: u64, has_leader: bool) {
        self.observe(now_ms, has_leader)
    }
}
