//! Decides whether the deadlines can be trusted, and therefore whether sessions may expire.

/// What the leader knows at one tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The monotonic clock in milliseconds. The same value must be passed to the queue.
    pub now_ms: u64,
    /// The current term if this node is the leader, or else `None`.
    pub leading_term: Option<u64>,
    /// The time since a quorum last acknowledged this leader, or `None` if that has not happened in
    /// this term.
    pub quorum_ack_age_ms: Option<u64>,
}

/// What the leader should do at one tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Do nothing, because this node is not the leader or has no quorum.
    Wait,
    /// Restart the timeouts of all sessions before expiring any, because heartbeats may have been
    /// missed.
    Restart,
    /// The process was paused for the given number of milliseconds. Discount that time before
    /// expiring any session.
    Resume(u64),
    /// Expire the sessions whose deadlines have passed.
    Expire,
}

/// How long a quorum may take to acknowledge the leader after a pause. If it takes longer, the
/// leader may also have been partitioned.
const WAKING_MS_MAX: u64 = 1_000;

/// The term in which the deadlines were last restarted, and the time at which they were last used.
#[derive(Clone, Copy, Debug)]
struct ValidDeadlines {
    term: u64,
    last_used_ms: u64,
}

/// Decides at each tick whether the deadlines are valid. See rules 3 to 5 in the [module
/// documentation](super).
#[derive(Debug)]
pub struct ExpiryGate {
    gap_ms_max: u64,
    quorum_ack_age_ms_max: u64,
    last_tick_ms: Option<u64>,
    /// Set while the deadlines are valid.
    last_valid: Option<ValidDeadlines>,
    /// When a pause of the process was detected. Cleared once a quorum has acknowledged the leader.
    woken_ms: Option<u64>,
}

impl ExpiryGate {
    /// Creates a gate.
    ///
    /// A gap of more than `gap_ms_max` between two ticks counts as a pause of the process. It must
    /// be longer than the tick, and shorter than most session timeouts, because shorter pauses go
    /// unnoticed. An acknowledgement older than `quorum_ack_age_ms_max` counts as a loss of quorum.
    pub fn new(gap_ms_max: u64, quorum_ack_age_ms_max: u64) -> ExpiryGate {
        ExpiryGate {
            gap_ms_max,
            quorum_ack_age_ms_max,
            last_tick_ms: None,
            last_valid: None,
            woken_ms: None,
        }
    }

    /// Decides what to do at this tick. A restart is deferred until there is a quorum, so that
    /// sessions get their full timeout from that moment.
    pub fn tick(&mut self, observation: Observation) -> Decision {
        let now_ms = observation.now_ms;

        // The deadlines become invalid if the term changes or the clock goes backwards.
        let elapsed_ms =
            self.last_tick_ms.replace(now_ms).and_then(|last| now_ms.checked_sub(last));
        let mut valid = self
            .last_valid
            .filter(|valid| Some(valid.term) == observation.leading_term && elapsed_ms.is_some());

        // They survive a pause if a quorum acknowledges the leader soon afterwards. If that takes
        // too long, it may have been more than a pause.
        let is_paused = elapsed_ms.is_some_and(|gap_ms| gap_ms > self.gap_ms_max);
        if is_paused && valid.is_some() {
            self.woken_ms = Some(now_ms);
        }
        if self.woken_ms.is_some_and(|woken_ms| now_ms.saturating_sub(woken_ms) > WAKING_MS_MAX) {
            valid = None;
        }
        if valid.is_none() {
            self.woken_ms = None;
        }

        // Losing the quorum invalidates the deadlines, except while waking up from a pause.
        let has_quorum =
            observation.quorum_ack_age_ms.is_some_and(|age| age <= self.quorum_ack_age_ms_max);
        let Some(term) = observation.leading_term.filter(|_| has_quorum) else {
            self.last_valid = if self.woken_ms.is_some() { valid } else { None };
            return Decision::Wait;
        };

        self.last_valid = Some(ValidDeadlines { term, last_used_ms: now_ms });
        match (valid, self.woken_ms.take()) {
            (None, _) => Decision::Restart,
            (Some(valid), Some(_)) => Decision::Resume(now_ms - valid.last_used_ms),
            (Some(_), None) => Decision::Expire,
        }
    }
}

/// Tracks how long a node has been healthy, meaning that it was not paused and knew a leader.
///
/// A client that closes its connection to an unhealthy node has probably just switched to another
/// node, so the disconnect does not mean that the client has exited.
#[derive(Debug)]
pub struct NodeStability {
    gap_ms_max: u64,

    /// The time of the last observation.
    last_ms: Option<u64>,

    /// The start of the current healthy period.
    since_ms: Option<u64>,
}

impl NodeStability {
    /// Creates a tracker that treats a gap of more than `gap_ms_max` between observations as a
    /// pause of the process.
    pub fn new(gap_ms_max: u64) -> NodeStability {
        NodeStability { gap_ms_max, last_ms: None, since_ms: None }
    }

    /// Records that the process is running at `now_ms`, and whether it knows a leader.
    pub fn observe(&mut self, now_ms: u64, has_leader: bool) {
        let is_on_time = self.is_on_time(now_ms);
        self.last_ms = Some(now_ms);
        self.since_ms = match self.since_ms {
            _ if !has_leader => None,
            Some(since_ms) if is_on_time => Some(since_ms),
            _ => Some(now_ms),
        };
    }

    /// Returns how long the node has been healthy, or 0 if an observation is overdue.
    pub fn steady_ms(&self, now_ms: u64) -> u64 {
        match self.since_ms {
            Some(since_ms) if self.is_on_time(now_ms) => now_ms.saturating_sub(since_ms),
            _ => 0,
        }
    }

    /// Returns whether `now_ms` is within `gap_ms_max` after the last observation.
    fn is_on_time(&self, now_ms: u64) -> bool {
        let gap_ms = self.last_ms.and_then(|last_ms| now_ms.checked_sub(last_ms));
        gap_ms.is_some_and(|gap_ms| gap_ms <= self.gap_ms_max)
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Expire, Restart, Resume, Wait};
    use super::*;

    /// Returns the decisions of a gate for a series of ticks, each given as (time, term, age of the
    /// last acknowledgement).
    fn decisions(ticks: &[(u64, Option<u64>, Option<u64>)]) -> Vec<Decision> {
        let mut gate = ExpiryGate::new(250, 300);
        let observe = |&(now_ms, leading_term, quorum_ack_age_ms)| Observation {
            now_ms,
            leading_term,
            quorum_ack_age_ms,
        };
        ticks.iter().map(|tick| gate.tick(observe(tick))).collect()
    }

    #[test]
    fn only_the_leader_expires() {
        let ticks = [(0, None, None), (100, None, Some(0)), (200, None, None)];
        assert_eq!(decisions(&ticks), [Wait, Wait, Wait]);
    }

    #[test]
    fn full_timeout_after_a_leader_change() {
        let follower = (0, None, None);
        let leads = |now_ms, term| (now_ms, Some(term), Some(10));
        let ticks = [follower, leads(100, 3), leads(200, 3), leads(300, 5), leads(400, 5)];
        assert_eq!(decisions(&ticks), [Wait, Restart, Expire, Restart, Expire]);
    }

    #[test]
    fn full_timeout_after_leading_again_in_the_same_term() {
        let leads = |now_ms| (now_ms, Some(3), Some(10));
        let ticks = [leads(0), leads(100), (200, None, None), leads(300), leads(400)];
        assert_eq!(decisions(&ticks), [Restart, Expire, Wait, Restart, Expire]);
    }

    #[test]
    fn a_pause_of_the_leader_does_not_count() {
        let leads = |now_ms| (now_ms, Some(3), Some(10));
        let ticks = [leads(0), leads(250), leads(501), leads(600), leads(599), leads(700)];
        assert_eq!(decisions(&ticks), [Restart, Expire, Resume(251), Expire, Restart, Expire]);
    }

    #[test]
    fn full_timeout_after_quorum_loss_counted_from_its_return() {
        let acked = |now_ms, age_ms| (now_ms, Some(3), age_ms);
        let ticks = [
            acked(0, None),
            acked(100, Some(0)),
            acked(200, Some(300)),
            acked(300, Some(301)),
            acked(400, Some(401)),
            acked(500, Some(5)),
            acked(600, Some(5)),
        ];
        assert_eq!(decisions(&ticks), [Wait, Restart, Expire, Wait, Wait, Restart, Expire]);
    }

    #[test]
    fn a_pause_without_a_quorum_is_not_forgotten() {
        let ticks = [
            (0, Some(3), Some(0)),
            (900, Some(3), Some(900)),
            (1_000, Some(3), Some(0)),
            (1_100, Some(3), Some(0)),
        ];
        assert_eq!(decisions(&ticks), [Restart, Wait, Resume(1_000), Expire]);

        // The leader was also partitioned. The quorum returns at the tick that detects this, or
        // later.
        for back_ms in [2_000, 2_200] {
            let cut_off = (1_000..back_ms).step_by(200).map(|now_ms| (now_ms, Some(3), Some(900)));
            let back = (back_ms, Some(3), Some(0));
            let ticks: Vec<_> = ticks[..2].iter().copied().chain(cut_off).chain([back]).collect();
            assert_eq!(decisions(&ticks).last(), Some(&Restart), "{back_ms}");
        }
    }

    #[test]
    fn full_timeout_if_the_clock_goes_backwards_right_after_a_pause() {
        let ticks = [(0, Some(3), Some(0)), (900, Some(3), Some(900)), (800, Some(3), Some(0))];
        assert_eq!(decisions(&ticks), [Restart, Wait, Restart]);
    }

    #[test]
    fn a_pause_or_the_loss_of_the_leader_resets_the_healthy_period() {
        let mut steadiness = NodeStability::new(100);
        assert_eq!(steadiness.steady_ms(0), 0);
        for now_ms in (0..=1_000).step_by(100) {
            steadiness.observe(now_ms, true);
        }

        assert_eq!((steadiness.steady_ms(1_000), steadiness.steady_ms(1_100)), (1_000, 1_100));
        assert_eq!(steadiness.steady_ms(1_101), 0, "it is currently stalled");
        assert_eq!(steadiness.steady_ms(999), 0, "a clock that goes backwards is not steady");

        steadiness.observe(1_101, true);
        assert_eq!(steadiness.steady_ms(1_150), 49, "it stalled");
        steadiness.observe(1_200, false);
        assert_eq!(steadiness.steady_ms(1_200), 0);
        steadiness.observe(1_300, true);
        assert_eq!(steadiness.steady_ms(1_350), 50);
    }
}
