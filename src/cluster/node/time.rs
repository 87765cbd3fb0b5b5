//! The node's local clock, and the cluster clock that the leader advances.
//!
//! Every batch carries the cluster time. The leader advances it from the last applied value at the
//! rate of its own monotonic clock, so it never goes backwards and is unaffected by wall-clock
//! jumps. The cluster clock determines when TTL znodes and empty containers are deleted.
//!
//! The two clocks run at the same rate, but their readings are unrelated. Code that decides when
//! something expires therefore holds a point in time as a [`MonotonicTime`] or a [`ClusterTime`].
//! Durations are plain milliseconds, and are valid on both clocks. The pure layers, the formats and
//! the public API take integers, so each conversion names the clock that it expects.

use std::ops::Add;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use roost_core::identity::superuser;
use roost_core::tree::Tree;
use roost_core::types::{Error, Op, SessionId, Txn, TxnTime};
use roost_net::clock::Clock;

use super::Node;
use super::writing::propose::leading_term;

/// How long a follower extrapolates from one reading of the leader's clock, in milliseconds. This
/// bounds the error if the two machines' clocks drift apart.
const LEADER_READING_MS_MAX: u64 = 60_000;

/// A point in time on this process's monotonic clock. It means nothing to another node or after a
/// restart, so it cannot be serialized.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MonotonicTime(u64);

impl MonotonicTime {
    /// The origin of the clock, and the default. A deadline at this time is always due.
    pub(crate) const ZERO: MonotonicTime = MonotonicTime(0);

    /// Reads the monotonic time from the node's `clock`.
    pub(crate) fn now(clock: &Clock) -> MonotonicTime {
        MonotonicTime(clock.now_ms())
    }

    /// Converts a reading of [`Clock::now_ms`].
    pub(crate) fn from_monotonic_ms(ms: u64) -> MonotonicTime {
        MonotonicTime(ms)
    }

    /// Returns this time as a reading of [`Clock::now_ms`].
    pub(crate) fn as_monotonic_ms(self) -> u64 {
        self.0
    }

    /// Returns the milliseconds from `earlier` to this time, or 0 if `earlier` is later.
    pub(crate) fn ms_since(self, earlier: MonotonicTime) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the milliseconds until the clock next reaches a multiple of `interval_ms`.
    pub(crate) fn ms_until_next_multiple(self, interval_ms: u64) -> u64 {
        interval_ms - self.0 % interval_ms
    }
}

/// Adds a duration in milliseconds. The sum saturates, because a policy can set a very long one.
impl Add<u64> for MonotonicTime {
    type Output = MonotonicTime;

    fn add(self, duration_ms: u64) -> MonotonicTime {
        MonotonicTime(self.0.saturating_add(duration_ms))
    }
}

/// A [`MonotonicTime`] that threads share without a lock. It does not order other memory accesses.
#[derive(Default)]
pub(crate) struct AtomicMonotonicTime(AtomicU64);

impl AtomicMonotonicTime {
    pub(crate) fn load(&self) -> MonotonicTime {
        MonotonicTime(self.0.load(Relaxed))
    }

    /// Stores `time`, unless the stored time is later.
    pub(crate) fn advance_to(&self, time: MonotonicTime) {
        self.0.fetch_max(time.0, Relaxed);
    }
}

/// A point in time on the cluster clock, which is the clock of the deadlines in the tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClusterTime(u64);

impl ClusterTime {
    /// Returns the time of the last batch that was applied to `tree`. In an idle cluster, that can
    /// be long before [`Node::cluster_time`].
    pub(crate) fn last_applied(tree: &Tree) -> ClusterTime {
        ClusterTime(tree.cluster_ms())
    }

    /// Converts a time that the tree stores.
    pub(crate) fn from_cluster_ms(ms: u64) -> ClusterTime {
        ClusterTime(ms)
    }

    /// Returns this time as the tree stores it.
    pub(crate) fn as_cluster_ms(self) -> u64 {
        self.0
    }

    /// Returns the milliseconds from `earlier` to this time, or 0 if `earlier` is later.
    pub(crate) fn ms_since(self, earlier: ClusterTime) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Adds a duration in milliseconds. The sum saturates.
impl Add<u64> for ClusterTime {
    type Output = ClusterTime;

    fn add(self, duration_ms: u64) -> ClusterTime {
        ClusterTime(self.0.saturating_add(duration_ms))
    }
}

/// A pair of readings of the cluster clock and the local monotonic clock, from which the cluster
/// time is extrapolated during `term`.
#[derive(Clone, Copy, Default)]
pub(super) struct Anchor {
    term: u64,
    cluster: ClusterTime,
    monotonic: MonotonicTime,
}

impl Node {
    /// Returns the wall-clock time in milliseconds since the Unix epoch. For display only.
    pub fn wall_ms(&self) -> u64 {
        self.inner.applier.clock.wall_ms()
    }

    /// Returns the current cluster time, in milliseconds. On a follower, it can be as old as the
    /// last write.
    pub fn cluster_ms(&self) -> u64 {
        self.cluster_time().as_cluster_ms()
    }

    /// Returns the leader's current cluster time in milliseconds, even on a follower of an idle
    /// cluster. Use this for the start of a timeout, which an older time would cut short.
    ///
    /// A follower reads the leader's clock with an empty write, about once a minute at most. Fails
    /// if that write does.
    pub async fn leader_cluster_ms(&self) -> Result<u64, Error> {
        if leading_term(self).is_some() {
            return Ok(self.cluster_ms());
        }

        let term = self.leadership().term;
        let now = self.monotonic_time();
        let reading = *self.inner.leader_reading.lock();
        if let Some(reading) = reading
            && reading.term == term
            && now.ms_since(reading.monotonic) < LEADER_READING_MS_MAX
        {
            return Ok(reading.extrapolate(now).as_cluster_ms());
        }

        // Boxing this rare step keeps the futures of the callers small.
        Box::pin(self.submit(Txn::new(SessionId::NONE, vec![superuser()], Op::NOOP))).await?;
        let cluster = ClusterTime::last_applied(&self.local());
        let monotonic = self.monotonic_time();
        *self.inner.leader_reading.lock() = Some(Anchor { term, cluster, monotonic });
        Ok(cluster.as_cluster_ms())
    }

    /// Returns the current cluster time.
    pub(super) fn cluster_time(&self) -> ClusterTime {
        let now = self.monotonic_time();
        let applied = ClusterTime::last_applied(&self.local());
        let term = self.leadership().term;
        self.inner.anchor.lock().advance(term, applied, now)
    }

    /// Returns the timestamp for a batch proposed now.
    pub(super) fn batch_time(&self) -> TxnTime {
        let cluster_ms = self.cluster_ms();
        TxnTime { wall_ms: self.wall_ms(), cluster_ms }
    }

    /// Returns the current monotonic time.
    pub(super) fn monotonic_time(&self) -> MonotonicTime {
        MonotonicTime::now(&self.inner.applier.clock)
    }

    /// Returns the monotonic time in milliseconds. Prefer [`Node::monotonic_time`] in new code.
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
        self.cluster_time();
        self.inner.anchor.lock().cluster.0 += ms;
        self.inner.applier.clock.jump_wall(ms.cast_signed());
    }
}

impl Anchor {
    fn extrapolate(&self, now: MonotonicTime) -> ClusterTime {
        self.cluster + now.ms_since(self.monotonic)
    }

    /// Returns the cluster time at the local time `now`.
    ///
    /// The anchor is reset in a new term, and whenever `applied` is ahead of it. The latter
    /// happens early in a term, while entries from previous terms are still being applied.
    fn advance(&mut self, term: u64, applied: ClusterTime, now: MonotonicTime) -> ClusterTime {
        let extrapolated = self.extrapolate(now);
        if self.term == term && extrapolated >= applied {
            return extrapolated;
        }
        *self = Anchor { term, cluster: applied, monotonic: now };
        applied
    }
}

#[cfg(test)]
mod tests {
    use roost_core::types::Member;

    use super::*;
    use crate::peer::MemoryLinks;

    #[test]
    fn clock_resumes_from_applied_time_even_if_applied_late() {
        let mut anchor = Anchor::default();
        let mut advance = |term, applied_ms, now_ms| {
            anchor.advance(term, ClusterTime(applied_ms), MonotonicTime(now_ms)).as_cluster_ms()
        };

        assert_eq!(advance(1, 5_000, 70), 5_000);
        assert_eq!(advance(1, 5_000, 90), 5_020);
        assert_eq!(
            advance(3, 5_010, 100),
            5_010,
            "another leader has written its clock in the meantime"
        );
        assert_eq!(advance(3, 9_000, 110), 9_000, "its last entry had not been applied yet");
        assert_eq!(advance(3, 9_000, 150), 9_040);
    }

    #[test]
    fn arithmetic_saturates() {
        assert_eq!(MonotonicTime(5) + u64::MAX, MonotonicTime(u64::MAX));
        assert_eq!(MonotonicTime(5).ms_since(MonotonicTime(9)), 0);
        assert_eq!(ClusterTime(5) + u64::MAX, ClusterTime(u64::MAX));
        assert_eq!(ClusterTime(5).ms_since(ClusterTime(9)), 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn follower_of_an_idle_cluster_reads_the_leaders_clock() {
        const HOUR_MS: u64 = 3_600_000;
        let links = MemoryLinks::default();
        let nodes = [Node::lone_at(&links, 1).await, Node::lone_at(&links, 2).await];
        let members = [1, 2].map(|node| Member {
            node,
            peer_addr: format!("{node}:1"),
            http_addr: format!("{node}:2"),
            zk_addr: None,
        });
        nodes[0].cluster().init(members.to_vec()).await.unwrap();
        for node in &nodes {
            node.submit_ok(SessionId::NONE, Op::NOOP).await;
        }
        let leader = nodes.iter().find(|node| node.is_leading()).unwrap();
        let follower = nodes.iter().find(|node| !node.is_leading()).unwrap();

        leader.skip_cluster_time(HOUR_MS);
        assert!(leader.leader_cluster_ms().await.unwrap() >= HOUR_MS);
        assert!(follower.leader_cluster_ms().await.unwrap() >= HOUR_MS);

        // The follower reuses its reading instead of writing again, so it misses another jump.
        leader.skip_cluster_time(HOUR_MS);
        assert!((HOUR_MS..2 * HOUR_MS).contains(&follower.leader_cluster_ms().await.unwrap()));

        for node in &nodes {
            node.stop().await;
        }
    }
}
