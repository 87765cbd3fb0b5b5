//! The node's local clock, and the cluster clock that the leader advances.
//!
//! Every batch carries the cluster time. The leader advances it from the last applied value at the
//! rate of its own monotonic clock, so it never goes backwards and is unaffected by wall-clock
//! jumps. The cluster clock determines when TTL znodes and empty containers are deleted.

use roost_core::types::TxnTime;

use super::Node;

/// A pair of readings of the cluster clock and the local monotonic clock, from which the cluster
/// time is extrapolated during `term`.
#[derive(Default)]
pub(super) struct Anchor {
    term: u64,
    cluster_ms: u64,
    now_ms: u64,
}

impl Node {
    /// Returns the wall-clock time in milliseconds since the Unix epoch. For display only.
    pub fn wall_ms(&self) -> u64 {
        self.inner.applier.clock.wall_ms()
    }

    /// Returns the current cluster time, in milliseconds.
    pub fn cluster_ms(&self) -> u64 {
        self.batch_time().cluster_ms
    }

    /// Returns the timestamp for a batch proposed now.
    pub(super) fn batch_time(&self) -> TxnTime {
        let now_ms = self.now_ms();
        let applied_ms = self.local().cluster_ms();
        let term = self.leadership().term;
        let cluster_ms = self.inner.anchor.lock().advance(term, applied_ms, now_ms);
        TxnTime { wall_ms: self.wall_ms(), cluster_ms }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.inner.applier.clock.now_ms()
    }

    /// Returns the monotonic time in microseconds, for measuring durations.
    pub fn now_micros(&self) -> u64 {
        self.inner.applier.clock.now_micros()
    }
}

#[cfg(any(test, feature = "testing"))]
impl Node {
    /// Moves the cluster clock and the simulated wall clock forward by `ms`. The monotonic clock is
    /// unaffected, so no session expires.
    pub fn skip_cluster_time(&self, ms: u64) {
        // Anchor the clock in the current term first, because that would undo the jump.
        self.batch_time();
        self.inner.anchor.lock().cluster_ms += ms;
        self.inner.applier.clock.jump_wall(ms.cast_signed());
    }
}

impl Anchor {
    /// Returns the cluster time at the local time `now_ms`.
    ///
    /// The anchor is reset in a new term, and whenever `applied_ms` is ahead of it. The latter
    /// happens early in a term, while entries from previous terms are still being applied.
    fn advance(&mut self, term: u64, applied_ms: u64, now_ms: u64) -> u64 {
        let cluster_ms = self.cluster_ms + now_ms.saturating_sub(self.now_ms);
        if self.term == term && cluster_ms >= applied_ms {
            return cluster_ms;
        }
        *self = Anchor { term, cluster_ms: applied_ms, now_ms };
        applied_ms
    }
}

#[cfg(test)]
mod tests {
    use super::Anchor;

    #[test]
    fn clock_resumes_from_applied_time_even_if_applied_late() {
        let mut anchor = Anchor::default();
        assert_eq!(anchor.advance(1, 5_000, 70), 5_000);
        assert_eq!(anchor.advance(1, 5_000, 90), 5_020);
        assert_eq!(
            anchor.advance(3, 5_010, 100),
            5_010,
            "another leader has written its clock in the meantime"
        );
        assert_eq!(anchor.advance(3, 9_000, 110), 9_000, "its last entry had not been applied yet");
        assert_eq!(anchor.advance(3, 9_000, 150), 9_040);
    }
}
