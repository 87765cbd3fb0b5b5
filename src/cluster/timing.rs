//! The durations of failure detection. All of them follow from the three Raft settings.
//!
//! The longer a node waits, the more drastic the step that it takes:
//!
//! ```text
//! heartbeat < link_overdue < lease < stale < stuck < leaderless < unhealthy
//!    0.1 s       0.4 s       0.8 s    2 s    2.5 s     3.2 s        120 s
//! ```
//!
//! Operators raise the lease on slow hardware, so each limit grows with it. Most also have a
//! minimum, because a short lease does not make disks or clients any faster.

use std::time::Duration;

/// The longest that ZooKeeper's Java client pauses before it connects to the next server.
const CLIENT_RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// The durations of failure detection on one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// The interval between the leader's heartbeats.
    pub(crate) heartbeat: Duration,
    /// The shortest pause between two elections, and the longest supported round trip.
    pub(crate) election: Duration,
    /// How long a leader may be silent before it is replaced.
    pub(crate) lease: Duration,
    /// How long a candidate waits for a vote, which has to be synced to the voter's disk.
    pub(crate) vote: Duration,
    /// How long a leader without a quorum keeps sending heartbeats after its lease has expired.
    pub(crate) quorum_retry: Duration,

    /// The interval between the probes of a link while any link is broken.
    pub(crate) link_probe: Duration,
    /// How much longer than its round trips a probe may take before its link is in doubt.
    pub(crate) link_overdue: Duration,
    /// How long a repaired link must work before a detour is given up, unless it has flapped.
    pub(crate) link_return: Duration,

    /// The interval at which a node checks its own health.
    pub(crate) check: Duration,
    /// The age at which the node's state is stale, in milliseconds. Replacing an unresponsive
    /// leader takes one lease, and a failed election up to another.
    pub(crate) stale_ms: u64,
    /// How long work may wait without any progress before it is stuck, in milliseconds. This leaves
    /// a stuck leader enough time to give way within five seconds.
    pub(crate) stuck_ms: u64,
    /// How long a node may be without a leader before it withdraws, in milliseconds.
    pub(crate) leaderless_ms: u64,
    /// How far a node that has a leader may lag behind before it is not ready, in milliseconds.
    pub(crate) lag_ms: u64,
    /// How long a node must be stuck before it should be restarted, in milliseconds.
    pub(crate) unhealthy_ms: u64,
}

impl Timing {
    /// Derives the durations from `raft.heartbeat_ms`, `raft.election_ms_min` and
    /// `raft.election_ms_max`.
    pub(crate) fn new(heartbeat_ms: u64, election_ms: u64, lease_ms: u64) -> Timing {
        let lease = Duration::from_millis(lease_ms);
        let stuck_ms = (3 * lease_ms).max(2_500);

        let timing = Timing {
            heartbeat: Duration::from_millis(heartbeat_ms),
            election: Duration::from_millis(election_ms),
            lease,
            vote: Duration::from_millis(2 * stuck_ms),
            quorum_retry: lease / 2,
            link_probe: lease / 4,
            link_overdue: lease / 2,
            link_return: Duration::from_secs(3),
            check: Duration::from_millis(200),
            stale_ms: (lease_ms * 5 / 2).max(2_000),
            stuck_ms,
            leaderless_ms: (4 * lease_ms).max(3_000),
            lag_ms: lease_ms.max(5_000),
            unhealthy_ms: (5 * lease_ms).max(120_000),
        };

        #[cfg(any(test, feature = "testing"))]
        let timing = testing::apply_switch(timing);
        timing
    }

    pub(crate) fn lease_ms(&self) -> u64 {
        self.lease.as_millis() as u64
    }

    /// Returns for how long after its last confirmed heartbeat a lock holder may be sent anything,
    /// in milliseconds.
    ///
    /// A ZooKeeper client trusts each message for two thirds of its timeout, which leaves one
    /// third. A little of that is kept back for the time that the message takes to arrive.
    pub(crate) fn session_trusted_ms(&self, timeout_ms: u64) -> u64 {
        timeout_ms / 3 - (self.heartbeat.as_millis() as u64).min(timeout_ms / 12)
    }

    /// Returns how long after its last confirmed heartbeat a ZooKeeper client has to move to
    /// another node in order to keep its session, in milliseconds.
    pub(crate) fn session_overdue_ms(&self, timeout_ms: u64) -> u64 {
        let moving = CLIENT_RECONNECT_PAUSE + self.election + self.heartbeat;
        timeout_ms - (moving.as_millis() as u64).min(timeout_ms * 5 / 12)
    }

    /// Returns how long a node has at least been without a leader if that is why a ZooKeeper
    /// client's heartbeat is overdue, in milliseconds. The client pings after a third of its
    /// timeout.
    pub(crate) fn session_leaderless_ms(&self, timeout_ms: u64) -> u64 {
        let reported_ms = timeout_ms / 3 + self.heartbeat.as_millis() as u64;
        let waiting_ms = self.session_overdue_ms(timeout_ms).saturating_sub(reported_ms);
        waiting_ms.max(self.lease_ms()).min(timeout_ms)
    }
}

#[cfg(any(test, feature = "testing"))]
pub(crate) mod testing {
    use std::cell::Cell;
    use std::time::Duration;

    use super::Timing;

    thread_local! {
        static HAS_SAFEGUARDS: Cell<bool> = const { Cell::new(true) };
    }

    /// Sets whether the nodes that this thread starts from now on have their safeguards.
    ///
    /// Without them, no node counts as stuck, no leader gives way, and no late probe causes a
    /// detour. A simulation can then check that the safeguards never make things worse.
    pub fn set_safeguards(are_enabled: bool) {
        HAS_SAFEGUARDS.set(are_enabled);
    }

    pub(super) fn apply_switch(timing: Timing) -> Timing {
        if HAS_SAFEGUARDS.get() {
            return timing;
        }

        let never = Duration::from_secs(86_400);
        let stuck_ms = never.as_millis() as u64;
        Timing { quorum_retry: never, link_overdue: never, stuck_ms, ..timing }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timings() -> impl Iterator<Item = Timing> {
        let leases_ms = [100, 400, 800, 1_400, 8_000, 60_000];
        leases_ms.into_iter().map(|lease_ms| Timing::new(lease_ms / 8, lease_ms / 2, lease_ms))
    }

    #[test]
    fn each_step_comes_before_the_next_more_drastic_one() {
        for timing in timings() {
            let steps_ms = [
                timing.heartbeat.as_millis() as u64,
                timing.link_overdue.as_millis() as u64,
                timing.lease_ms(),
                timing.stale_ms,
                timing.stuck_ms,
                timing.leaderless_ms,
                timing.unhealthy_ms,
            ];
            assert!(steps_ms.is_sorted_by(|a, b| a < b), "{timing:?}");
        }
    }

    #[test]
    fn a_broken_link_is_noticed_before_the_lease_expires() {
        for timing in timings() {
            assert!(timing.link_probe + timing.link_overdue < timing.lease, "{timing:?}");
        }
    }

    #[test]
    fn a_vote_can_be_synced_by_any_disk_that_is_not_stuck() {
        for timing in timings() {
            let syncing = Duration::from_millis(timing.stuck_ms);
            assert!(timing.vote > syncing + timing.election, "{timing:?}");
        }
    }

    #[test]
    fn a_short_loss_of_the_leader_never_closes_a_connection_with_a_usual_timeout() {
        let timing = Timing::new(100, 400, 800);
        assert_eq!(timing.session_leaderless_ms(3_000), timing.lease_ms());
        assert!(timing.session_leaderless_ms(6_000) > timing.stale_ms);
        assert!(timing.session_leaderless_ms(10_000) > timing.leaderless_ms);
    }

    #[test]
    fn a_client_is_warned_and_can_move_before_its_session_expires() {
        for timing in timings() {
            for timeout_ms in [200, 1_000, 3_000, 6_000, 40_000, 600_000] {
                let read_timeout_ms = timeout_ms * 2 / 3;
                assert!(timing.session_trusted_ms(timeout_ms) + read_timeout_ms < timeout_ms);

                let overdue_ms = timing.session_overdue_ms(timeout_ms);
                assert!(timeout_ms / 2 < overdue_ms && overdue_ms < timeout_ms);
            }
        }
    }
}
