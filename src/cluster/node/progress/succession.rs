//! Decides whether a leader that is stuck or slow should give way, and to whom.
//!
//! A change of leader only helps if the fault lies with the leader. Three rules keep the leadership
//! from moving in circles when it does not:
//!
//! - The other voters must form a healthy majority without the leader.
//! - Delays that the leader's own load explains do not count, because the load would follow it.
//! - Each leader that gives way soon after its predecessor doubles the wait for the next one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use roost_core::types::NodeId;

use super::reports::ProgressReport;

/// A leader is slow if its writes take this many times as long as those of another voter would.
const SLOW_FACTOR: u64 = 3;
/// It must also lose this many milliseconds per write.
const SLOW_EXCESS_MS_MIN: u64 = 50;
/// How often a round trip waits for the leader's threads, with a wide margin.
const SCHEDULING_DELAYS_PER_ROUND_TRIP: u64 = 10;

/// How long a leader must be slow before it gives way, in milliseconds.
const SLOW_PATIENCE_MS: u64 = 10_000;
/// The most times that a wait is doubled. Writes may have stopped while a leader is stuck.
const SLOW_DOUBLINGS_MAX: u32 = 6;
const STUCK_DOUBLINGS_MAX: u32 = 2;
/// A resignation continues a streak if it follows within two waits plus this many milliseconds.
const STREAK_MARGIN_MS: u64 = 10_000;

/// Why a leader gives way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Cause {
    Stuck,
    Slow,
}

/// A leader's announcement that it gives way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Resignation {
    pub(super) cause: Cause,
    /// How many leaders in a row have given way for this cause, including this one.
    pub(super) streak: u32,
}

/// For each cause, the time and the streak of the last resignation in the cluster.
#[derive(Default)]
pub(super) struct ResignationBackoff([(u64, u32); 2]);

impl ResignationBackoff {
    pub(super) fn record(&mut self, Resignation { cause, streak }: Resignation, now_ms: u64) {
        self.0[cause as usize] = (now_ms, streak);
    }

    /// Returns the resignation that is due if `cause` has lasted for `lasted_ms`. A stage counts as
    /// stuck after `stuck_ms`.
    pub(super) fn due(
        &self,
        cause: Cause,
        lasted_ms: u64,
        stuck_ms: u64,
        now_ms: u64,
    ) -> Option<Resignation> {
        // A stuck leader holds up the whole cluster, so the second one in a row does not wait.
        let patience_ms = |streak: u32| match cause {
            Cause::Stuck => stuck_ms << streak.saturating_sub(1).min(STUCK_DOUBLINGS_MAX),
            Cause::Slow => SLOW_PATIENCE_MS << streak.min(SLOW_DOUBLINGS_MAX),
        };

        let (last_ms, streak) = self.0[cause as usize];
        let is_recent = now_ms - last_ms <= 2 * patience_ms(streak) + STREAK_MARGIN_MS;
        let streak = if is_recent { streak } else { 0 };
        (lasted_ms >= patience_ms(streak))
            .then_some(Resignation { cause, streak: streak.saturating_add(1) })
    }
}

/// What the leader knows about the voters.
pub(super) struct Voters {
    pub(super) leader: NodeId,
    pub(super) quorum: usize,
    /// The reports of the voters that have responded, including the leader's own.
    pub(super) reports: BTreeMap<NodeId, ProgressReport>,
}

impl Voters {
    /// Returns the fastest voter that could lead without any help from the current leader.
    pub(super) fn successor(&self) -> Option<NodeId> {
        let is_healthy = |voter: &NodeId| {
            *voter != self.leader && self.reports.get(voter).is_some_and(|report| report.is_healthy)
        };
        let has_majority = |voter: &NodeId| {
            let reached = self.reports[voter].round_trips_ms.keys();
            1 + reached.filter(|other| is_healthy(other)).count() >= self.quorum
        };

        let candidates = self.reports.keys().copied().filter(is_healthy).filter(has_majority);
        candidates.min_by_key(|voter| self.write_ms(*voter).unwrap_or(u64::MAX))
    }

    /// Returns whether writes would be several times faster under the [successor](Self::successor).
    /// `scheduling_delay_ms` is how long a task typically waits for the leader's threads.
    pub(super) fn is_leader_slow(&self, scheduling_delay_ms: u64) -> bool {
        let successor_ms = self.successor().and_then(|successor| self.write_ms(successor));
        let Some((own_ms, successor_ms)) = self.write_ms(self.leader).zip(successor_ms) else {
            return false;
        };

        let own_ms = own_ms.saturating_sub(SCHEDULING_DELAYS_PER_ROUND_TRIP * scheduling_delay_ms);
        own_ms >= SLOW_FACTOR * successor_ms && own_ms >= successor_ms + SLOW_EXCESS_MS_MIN
    }

    /// Estimates how long it would take `leader` to have an entry on the disks of a quorum.
    fn write_ms(&self, leader: NodeId) -> Option<u64> {
        let round_trips_ms = &self.reports.get(&leader)?.round_trips_ms;
        let acknowledged_ms = |(voter, report): (&NodeId, &ProgressReport)| {
            let round_trip_ms = if *voter == leader { 0 } else { (*round_trips_ms.get(voter)?)? };
            Some(round_trip_ms + report.commit_ms)
        };

        let mut times_ms: Vec<u64> = self.reports.iter().filter_map(acknowledged_ms).collect();
        times_ms.sort_unstable();
        times_ms.get(self.quorum - 1).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `count` healthy voters under node 1. `round_trip_ms` gets the lower id first.
    fn voters(count: NodeId, round_trip_ms: impl Fn(NodeId, NodeId) -> Option<u64>) -> Voters {
        let report = |from: NodeId| {
            let others = (1..=count).filter(|to| *to != from);
            let links = others
                .filter_map(|to| Some((to, Some(round_trip_ms(from.min(to), from.max(to))?))));
            let round_trips_ms = links.collect();
            (from, ProgressReport { is_healthy: true, position: 0, commit_ms: 5, round_trips_ms })
        };
        let reports = (1..=count).map(report).collect();
        Voters { leader: 1, quorum: count as usize / 2 + 1, reports }
    }

    #[test]
    fn a_successor_needs_a_healthy_majority_without_the_leader() {
        let mut three = voters(3, |_, _| Some(1));
        assert_eq!(three.successor(), Some(2));
        three.reports.get_mut(&3).unwrap().is_healthy = false;
        assert_eq!(three.successor(), None);

        let only_through_leader = voters(3, |from, _| (from == 1).then_some(1));
        assert_eq!(only_through_leader.successor(), None);

        let mut five = voters(5, |_, _| Some(1));
        five.reports.remove(&2);
        assert_eq!(five.successor(), Some(3));
        five.reports.remove(&3);
        assert_eq!(five.successor(), None);
    }

    #[test]
    fn a_leader_is_slow_only_if_another_voter_would_be_much_faster() {
        let distant = |ms| voters(3, move |from, _| Some(if from == 1 { ms } else { 1 }));
        assert!(distant(300).is_leader_slow(0));
        assert!(!distant(30).is_leader_slow(0), "the difference is too small to matter");
        assert!(!distant(300).is_leader_slow(30), "the leader is merely busy");

        assert!(!voters(3, |_, _| Some(300)).is_leader_slow(0), "all links are slow");
        let one_distant_follower = voters(3, |_, to| Some(if to == 3 { 300 } else { 1 }));
        assert!(!one_distant_follower.is_leader_slow(0));
    }

    #[test]
    fn leaders_that_keep_giving_way_wait_longer_each_time() {
        for (cause, expected_ms) in [
            (Cause::Stuck, [2_500, 2_500, 5_000, 10_000, 10_000]),
            (Cause::Slow, [10_000, 20_000, 40_000, 80_000, 160_000]),
        ] {
            let mut backoff = ResignationBackoff::default();
            let mut now_ms = 0;
            let wait = |backoff: &ResignationBackoff, since_ms: u64| {
                let due = |ms| Some((ms, backoff.due(cause, ms, 2_500, since_ms + ms)?));
                (0..).step_by(500).find_map(due).unwrap()
            };

            let waits_ms = expected_ms.map(|_| {
                let (waited_ms, resignation) = wait(&backoff, now_ms);
                now_ms += waited_ms;
                backoff.record(resignation, now_ms);
                waited_ms
            });
            assert_eq!(waits_ms, expected_ms);
            assert_eq!(wait(&backoff, now_ms + 3_600_000).0, expected_ms[0], "after a calm hour");
        }
    }
}
