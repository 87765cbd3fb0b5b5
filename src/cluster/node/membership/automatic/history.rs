//! Turns the leader's polls of one member into how long it has been working or failing.

use super::plan::MemberCondition;
use crate::node::time::MonotonicTime;

/// A member that has failed this many times in close succession is not promoted. A new node fails
/// once or twice by design, when it restarts under its new id.
const UNSTABLE_FAILURES: u32 = 3;

#[derive(Default)]
pub(super) struct MemberHistory {
    /// The last condition, and when the leader first saw it.
    last: Option<(MemberCondition, MonotonicTime)>,
    /// The mark of the process that responded last.
    start: Option<u64>,
    failures: Option<Failures>,
}

/// Failures that follow each other closely.
#[derive(Clone, Copy)]
struct Failures {
    first_at: MonotonicTime,
    last_at: MonotonicTime,
    count: u32,
}

/// A shutdown counts once the node has stopped, so that it can still hand over its vote.
fn is_failure(condition: MemberCondition) -> bool {
    !condition.is_working() && condition != MemberCondition::Leaving
}

impl MemberHistory {
    /// Records a poll, to which the process `start` has responded, if any. Returns the condition
    /// that the plan should assume, and for how many milliseconds it has held.
    ///
    /// A member has only recovered once it has not failed for `recovery_ms`. One that crashes every
    /// few seconds therefore counts as failing all along.
    pub(super) fn record(
        &mut self,
        polled: MemberCondition,
        start: Option<u64>,
        now: MonotonicTime,
        recovery_ms: u64,
    ) -> (MemberCondition, u64) {
        let was_failing = self.last.is_some_and(|(condition, _)| is_failure(condition));
        self.failures
            .take_if(|failures| !was_failing && now.ms_since(failures.last_at) >= recovery_ms);

        // A quick restart can fall between two polls.
        let has_restarted =
            start.zip(self.start).is_some_and(|(current, before)| current != before);
        let has_missed_failure = has_restarted && !was_failing && !is_failure(polled);
        self.start = start.or(self.start);

        let mut condition = if has_missed_failure { MemberCondition::Unstable } else { polled };
        if is_failure(condition) {
            let none = Failures { first_at: now, last_at: now, count: 0 };
            let failures = self.failures.get_or_insert(none);
            failures.last_at = now;
            failures.count += u32::from(!was_failing);
        }

        let is_unstable = self.failures.is_some_and(|failures| failures.count >= UNSTABLE_FAILURES);
        match condition {
            MemberCondition::Ready if is_unstable => condition = MemberCondition::Responding,
            MemberCondition::Silent if is_unstable => condition = MemberCondition::Unstable,
            _ => {}
        }

        let unchanged = self.last.filter(|(last, _)| *last == condition);
        let since = unchanged.map_or(now, |(_, since)| since);
        self.last = Some((condition, since));

        let failures = self.failures.filter(|_| is_failure(condition));
        (condition, now.ms_since(failures.map_or(since, |failures| failures.first_at)))
    }
}

#[cfg(test)]
mod tests {
    use super::MemberCondition::{Ready, Responding, Silent, Stuck, Unstable};
    use super::*;
    use crate::node::testing::monotonic;

    /// Plays one poll per millisecond: a digit is the process that responds, `.` is silence, and
    /// `s` is a stuck process. Returns the verdict after the last one.
    fn play(polls: &str) -> (MemberCondition, u64) {
        let mut history = MemberHistory::default();
        let verdicts = (0..).zip(polls.chars()).map(|(now_ms, poll)| {
            let (condition, start) = match poll {
                '.' => (Silent, None),
                's' => (Stuck, None),
                digit => (Ready, digit.to_digit(10).map(u64::from)),
            };
            history.record(condition, start, monotonic(now_ms), 5)
        });
        verdicts.fold((Ready, 0), |_, verdict| verdict)
    }

    #[test]
    fn failures_in_close_succession_count_as_one() {
        assert_eq!(play("1..ss"), (Stuck, 3));
        assert_eq!(play("1.22.33.44."), (Unstable, 9));
        assert_eq!(play("1223344"), (Responding, 0), "restarts between two polls count too");
        assert_eq!(play("12233445"), (Unstable, 6));
    }

    #[test]
    fn a_single_restart_is_forgotten() {
        assert_eq!(play("1....22"), (Ready, 1));
        assert_eq!(play("1....22222."), (Silent, 0));
        assert_eq!(play("1.2.3.444444"), (Ready, 1));
    }
}
