//! Checkers: pure functions from a history to a [`Verdict`].
//!
//! Consistency is checked in two ways. `witness` trusts the zxid in every response, sorts all
//! writes by it, and requires every read, version and real-time ordering to agree with that order.
//! It is strict, covers the whole tree and runs in O(n log n). A server that lies consistently
//! about its zxids could fool it, so `wgl` independently checks that each key is linearizable,
//! using only values and times. Each remaining checker covers one guarantee:
//!
//! | module | guarantee |
//! |---|---|
//! | `wgl` | each key is a linearizable register, regardless of the order that the server reports |
//! | `witness` | all keys form a single history in zxid order, consistent with real time |
//! | `monotonic` | a client's view never goes backwards, and it reads its own writes |
//! | `set` | sequential znodes are unique and ordered, and no acknowledged one is lost |
//! | `lock` | two holders never rely on a lock at the same time, a holder is warned before it loses the lock, and fencing tokens increase |
//! | `lock_state` | a lock exists while it is held, is freed on time, and never comes back |
//! | `steering` | drains, overrides and deregistrations decide which instances get traffic |
//! | `recovery` | undo and restore bring back all data and sequence counters, but no released lock |
//! | `session` | a session never expires early, and is gone once it is reported as expired |
//! | `watch` | a subscriber sees the history in order, without gaps or duplicates |
//! | `multi` | every read sees all writes of a transaction or none |
//! | `listing` | an instance is listed for as long as its session lasts, and no longer |
//! | `coordination` | a shard has one primary at a time, acknowledged changes last, and lists only move forward |
//! | `progress` | every node of a connected majority accepts writes |
//! | `stuck` | a stuck node says so and gives way, and no stuck or slow node causes flapping or costs a session |
//!
//! `registry`, `callers` and `views` give no verdicts. They measure the impact on consumers.
//! Neither does `lookups`, which counts the reads that miss an acknowledged change.
//!
//! All checkers follow the same rules. An operation with an unknown outcome may or may not have
//! taken effect, whichever favours the server. A checker that exhausts its budget returns
//! [`Verdict::Unknown`], never `Ok`. Budgets count steps rather than time, so a history gets the
//! same verdict on every machine. A history with too little activity is also
//! [`Verdict::Unknown`]: see [`check_activity`].

pub mod callers;
mod conditions;
pub mod coordination;
mod life;
pub mod listing;
pub mod lock;
pub mod lock_state;
pub mod lookups;
pub mod monotonic;
pub mod multi;
pub mod progress;
pub mod recovery;
pub mod registry;
pub mod session;
pub mod set;
pub mod steering;
pub mod stuck;
mod truth;
pub mod views;
pub mod watch;
pub mod wgl;
pub mod witness;

use serde::{Deserialize, Serialize};

use crate::history::Request;
use crate::history::registry::RequestOutcome;

/// The maximum number of violations in a verdict. The first ones are the most useful.
const VIOLATIONS_MAX: usize = 20;
/// With fewer requests per second during faults, a run says nothing about those faults.
const REQUESTS_PER_FAULT_SECOND_MIN: u64 = 1;

/// The result of checking a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The guarantee held.
    Ok,
    /// The guarantee was violated. Each string describes one violation.
    Violated(Vec<String>),
    /// The check was inconclusive, for the given reason.
    Unknown(String),
}

impl Verdict {
    /// Returns `Ok` if `violations` is empty, or else `Violated` with the first few of them.
    pub fn from_violations(mut violations: Vec<String>) -> Verdict {
        if violations.is_empty() {
            return Verdict::Ok;
        }

        let more = violations.len().saturating_sub(VIOLATIONS_MAX);
        violations.truncate(VIOLATIONS_MAX);
        if more > 0 {
            violations.push(format!("and {more} more"));
        }
        Verdict::Violated(violations)
    }

    /// Combines two verdicts into the worse one: `Violated` outranks `Unknown`, which outranks
    /// `Ok`.
    pub fn and(self, other: Verdict) -> Verdict {
        match (self, other) {
            (Verdict::Violated(mut a), Verdict::Violated(b)) => {
                a.extend(b);
                Verdict::from_violations(a)
            }
            (violated @ Verdict::Violated(_), _) | (_, violated @ Verdict::Violated(_)) => violated,
            (verdict @ Verdict::Unknown(_), _) | (Verdict::Ok, verdict) => verdict,
        }
    }

    /// Returns whether the guarantee held.
    pub fn is_ok(&self) -> bool {
        *self == Verdict::Ok
    }

    /// Returns whether the guarantee was violated.
    pub fn is_violated(&self) -> bool {
        matches!(self, Verdict::Violated(_))
    }
}

/// The minimum activity that a run needs for its verdicts to be meaningful.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ActivityRequirement {
    /// The minimum number of requests that got a response.
    pub answered_min: usize,
    /// The start and end of each fault, in µs.
    pub bands: Vec<(u64, u64)>,
}

impl ActivityRequirement {
    /// Returns the total time during which at least one fault was active.
    fn faulty_us(&self) -> u64 {
        let mut bands = self.bands.clone();
        bands.sort_unstable();

        let mut sum = 0;
        let mut reached = 0;
        for (from, until) in bands {
            sum += until.saturating_sub(from.max(reached));
            reached = reached.max(until);
        }
        sum
    }
}

/// Guards against a run that passes only because too little happened. Applies to every workload.
///
/// Returns `Unknown` if too few requests got a response, if fewer than one request per second
/// started during faults, or if at least a fifth of all outcomes are unknown, in which case almost
/// any history would pass.
pub fn check_activity(requests: &[Request], requirement: &ActivityRequirement) -> Verdict {
    let count = |predicate: &dyn Fn(&Request) -> bool| {
        requests.iter().filter(|request| predicate(request)).count()
    };
    let answered =
        count(&|request| matches!(request.result, RequestOutcome::Ok | RequestOutcome::Refused));
    if answered < requirement.answered_min {
        return Verdict::Unknown(format!(
            "only {answered} requests got a response: too few for a verdict"
        ));
    }

    let is_in =
        |&(from, until): &(u64, u64), request: &Request| (from..until).contains(&request.start_us);
    let during = count(&|request| requirement.bands.iter().any(|band| is_in(band, request)));
    let faulty_s = requirement.faulty_us() / 1_000_000;
    if (during as u64) < faulty_s * REQUESTS_PER_FAULT_SECOND_MIN {
        return Verdict::Unknown(format!(
            "only {during} requests started during the {faulty_s} s of faults: too few for a \
                 verdict"
        ));
    }

    let unknown = count(&|request| request.result == RequestOutcome::Unknown);
    if unknown * 5 >= requests.len().max(1) {
        let total = requests.len();
        return Verdict::Unknown(format!(
            "{unknown} of {total} requests have an unknown outcome: too many for a verdict"
        ));
    }

    Verdict::Ok
}

/// Formats a time in microseconds for a violation message.
pub(crate) fn format_time(us: u64) -> String {
    match us {
        u64::MAX => "the end".into(),
        _ => format!("{}.{:03} s", us / 1_000_000, us / 1_000 % 1_000),
    }
}

#[cfg(test)]
mod tests {
    use super::{ActivityRequirement, Verdict, check_activity};
    use crate::history::Request;
    use crate::history::registry::RequestOutcome;

    fn requests(outcomes: &[(u64, RequestOutcome)]) -> Vec<Request> {
        outcomes
            .iter()
            .map(|&(second, result)| Request { start_us: second * 1_000_000, result })
            .collect()
    }

    #[test]
    fn a_run_with_too_little_activity_is_inconclusive() {
        let demand = ActivityRequirement { answered_min: 2, bands: Vec::new() };
        let is_inconclusive = |outcomes: &[(u64, RequestOutcome)]| {
            matches!(check_activity(&requests(outcomes), &demand), Verdict::Unknown(_))
        };
        let ok = RequestOutcome::Ok;
        let failed = RequestOutcome::Failed;
        let unknown = RequestOutcome::Unknown;

        assert!(!is_inconclusive(&[(0, ok), (0, RequestOutcome::Refused)]));
        assert!(is_inconclusive(&[(0, ok), (0, failed), (0, unknown)]));
        assert!(is_inconclusive(&[(0, ok), (0, ok), (0, ok), (0, ok), (0, unknown)]));
        assert!(!is_inconclusive(&[(0, ok), (0, ok), (0, ok), (0, ok), (0, failed), (0, unknown)]));
    }

    #[test]
    fn a_run_with_too_few_requests_during_faults_is_inconclusive() {
        let second = |from: u64, until: u64| (from * 1_000_000, until * 1_000_000);
        // Two overlapping faults and a separate one: five seconds in total.
        let bands = vec![second(3, 5), second(2, 4), second(8, 10)];
        let demand = ActivityRequirement { answered_min: 1, bands };
        let verdict_for = |seconds: &[u64]| {
            let all: Vec<_> = seconds.iter().map(|second| (*second, RequestOutcome::Ok)).collect();
            check_activity(&requests(&all), &demand)
        };

        assert!(verdict_for(&[2, 3, 4, 8, 9]).is_ok());
        assert!(matches!(verdict_for(&[2, 3, 4, 9]), Verdict::Unknown(_)));
        assert!(matches!(verdict_for(&[0, 1, 5, 6, 7, 10, 11, 3]), Verdict::Unknown(_)));
    }

    #[test]
    fn the_worst_verdict_wins() {
        let violated = || Verdict::from_violations(vec!["x".into()]);
        let unknown = || Verdict::Unknown("y".into());
        assert_eq!(violated().and(unknown()), violated());
        assert_eq!(Verdict::Ok.and(unknown()), unknown());
        assert_eq!(unknown().and(Verdict::Ok), unknown());
        assert_eq!(Verdict::Ok.and(Verdict::Ok), Verdict::Ok);
    }
}
