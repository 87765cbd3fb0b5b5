//! The schedule of continuous probes: when each instance or check is due, and how many consecutive
//! results contradict the recorded one. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use roost_core::policy::Rounds;
use roost_core::registry::CheckResult;
use roost_core::types::{ZnodePath, Zxid, hash};
use roost_net::probe::ProbeTarget;

/// What is probed: an instance, or one of its checks, identified by id.
pub(super) type Subject = (ZnodePath, Option<String>);

/// The result of a probe. For a whole instance, the failure message is empty.
pub(super) type Outcome = CheckResult;

/// How long before a result that differs only in its message is recorded, in milliseconds. This
/// keeps alternating messages from causing many writes.
const REASON_MS: u64 = 60_000;

/// How to probe one subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Asking {
    pub(crate) czxid: Zxid,
    /// The addresses to probe. One successful target is enough.
    pub(crate) targets: Vec<ProbeTarget>,
    pub(crate) rounds: Rounds,
}

/// The subject, number and outcome of a probe. The outcome is `None` if the probe was inconclusive.
pub(super) type Heard = (Subject, u64, Option<Outcome>);

/// When each subject is probed next, and how many consecutive results contradict the recorded one.
/// Times are in milliseconds on any one clock.
#[derive(Default)]
pub(super) struct ProbeSchedule {
    asked: HashMap<Subject, ProbeState>,
    /// The upcoming probes, ordered by time. Subjects with a probe in flight are not included.
    agenda: BTreeSet<(u64, Subject)>,
    questions: u64,
}

struct ProbeState {
    asking: Asking,
    /// When the next probe is scheduled, or when the one in flight was.
    at_ms: u64,

    /// The number of the probe in flight.
    question: Option<u64>,
    /// The number of consecutive equal results that contradict the recorded one.
    streak: u64,
    /// Whether those results were successes.
    streak_is_success: bool,
    /// When a result was last returned for recording.
    reported_ms: u64,
}

impl ProbeSchedule {
    /// Replaces the set of subjects with `wanted`. The first probe of a new subject is offset
    /// within its interval by a hash of its name, so that the subjects are not all probed together.
    pub(crate) fn follow(&mut self, wanted: BTreeMap<Subject, Asking>, now_ms: u64) {
        let queue = &mut self.agenda;
        self.asked.retain(|subject, state| {
            let is_unchanged = wanted.get(subject) == Some(&state.asking);
            if !is_unchanged {
                queue.remove(&(state.at_ms, subject.clone()));
            }
            is_unchanged
        });

        for (subject, config) in wanted {
            if !self.asked.contains_key(&subject) {
                let at_ms = now_ms + hash(&subject) % config.rounds.interval_ms;
                self.agenda.insert((at_ms, subject.clone()));
                let state = ProbeState {
                    asking: config,
                    at_ms,
                    question: None,
                    streak: 0,
                    streak_is_success: false,
                    reported_ms: 0,
                };
                self.asked.insert(subject, state);
            }
        }
    }

    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.agenda.first().map(|(at_ms, _)| *at_ms)
    }

    /// Starts the next probe that is due, and returns its subject, number and configuration.
    pub(crate) fn due(&mut self, now_ms: u64) -> Option<(Subject, u64, Asking)> {
        if self.next_ms()? > now_ms {
            return None;
        }
        let (_, subject) = self.agenda.pop_first()?;
        let state = self.asked.get_mut(&subject)?;

        self.questions += 1;
        state.question = Some(self.questions);
        Some((subject, self.questions, state.asking.clone()))
    }

    /// Handles the result of a probe, and returns the outcome to record if it has changed. Results
    /// of any probe but the latest are ignored.
    ///
    /// `recorded` looks up the currently recorded outcome for the subject and registration.
    pub(crate) fn hear(
        &mut self,
        (subject, number, outcome): Heard,
        recorded: impl Fn(&Subject, Zxid) -> Option<Outcome>,
        now_ms: u64,
    ) -> Option<(Subject, Zxid, Outcome)> {
        let state = self.asked.get_mut(&subject).filter(|state| state.question == Some(number))?;
        let Rounds { interval_ms, rise, fall } = state.asking.rounds;
        state.question = None;
        state.at_ms = (state.at_ms + interval_ms).max(now_ms);
        self.agenda.insert((state.at_ms, subject.clone()));

        let outcome = outcome?;
        let is_recorded = match (recorded(&subject, state.asking.czxid), &outcome) {
            (Some(Err(previous)), Err(message)) | (Some(Ok(Some(previous))), Ok(Some(message))) => {
                previous == *message || now_ms < state.reported_ms.saturating_add(REASON_MS)
            }
            (previous, outcome) => previous.as_ref() == Some(outcome),
        };

        let is_success = outcome.is_ok();
        if is_recorded || state.streak_is_success != is_success {
            state.streak = 0;
            state.streak_is_success = is_success;
        }
        if is_recorded {
            return None;
        }

        state.streak += 1;
        let threshold = if is_success { rise } else { fall };
        if state.streak < threshold {
            return None;
        }

        // If the proposal is lost or rejected, another streak triggers a new one.
        state.streak = 0;
        state.reported_ms = now_ms;
        Some((subject, state.asking.czxid, outcome))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::path;

    fn asking(czxid: u64) -> Asking {
        let rounds = Rounds { interval_ms: 1_000, rise: 2, fall: 3 };
        Asking { czxid: Zxid(czxid), targets: Vec::new(), rounds }
    }

    fn whole(name: &str) -> Subject {
        (path(name), None)
    }

    /// Returns a successful or failed outcome for a whole instance.
    fn outcome(works: bool) -> Outcome {
        if works { Ok(None) } else { Err(String::new()) }
    }

    /// Runs all due probes with the same result, and returns the outcomes to record.
    fn round(
        schedule: &mut ProbeSchedule,
        now_ms: u64,
        works: Option<bool>,
        is_recorded_healthy: bool,
    ) -> Vec<(Subject, Zxid, Outcome)> {
        let due: Vec<_> = std::iter::from_fn(|| schedule.due(now_ms)).collect();
        let results =
            due.into_iter().map(|(subject, number, _)| (subject, number, works.map(outcome)));
        let recorded = |_: &Subject, _| Some(outcome(is_recorded_healthy));
        results.filter_map(|result| schedule.hear(result, recorded, now_ms)).collect()
    }

    #[test]
    fn health_changes_only_after_a_full_streak() {
        let mut schedule = ProbeSchedule::default();
        schedule.follow(BTreeMap::from([(whole("/a"), asking(7))]), 0);
        let down = vec![(whole("/a"), Zxid(7), outcome(false))];
        let mut now_ms = 0;
        let mut probe = |works, is_recorded_healthy, expected: &[(Subject, Zxid, Outcome)]| {
            now_ms += 1_000;
            assert_eq!(round(&mut schedule, now_ms, works, is_recorded_healthy), expected);
        };

        for works in [Some(true), Some(false), Some(false), Some(true), Some(false), Some(false)] {
            probe(works, true, &[]);
        }
        // An inconclusive result neither extends nor breaks the streak.
        probe(None, true, &[]);
        probe(Some(false), true, &down);

        // The change was not recorded, so another streak reports it again.
        probe(Some(false), true, &[]);
        probe(Some(false), true, &[]);
        probe(Some(false), true, &down);

        for works in [Some(false), Some(true), Some(false), Some(true)] {
            probe(works, false, &[]);
        }
        probe(Some(true), false, &[(whole("/a"), Zxid(7), outcome(true))]);
        probe(Some(true), true, &[]);
    }

    #[test]
    fn first_result_is_recorded_immediately_and_a_new_message_later() {
        let mut schedule = ProbeSchedule::default();
        let check = (path("/a"), Some("tcp".to_owned()));
        let rounds = Rounds { interval_ms: 1_000, rise: 1, fall: 1 };
        schedule.follow(BTreeMap::from([(check, Asking { rounds, ..asking(7) })]), 0);
        let mut probe = |now_ms, before: Option<&str>, message: &str| {
            let (subject, number, _) = schedule.due(now_ms).unwrap();
            let recorded = |_: &Subject, _| before.map(|before| Err(before.to_owned()));
            schedule
                .hear((subject, number, Some(Err(message.to_owned()))), recorded, now_ms)
                .is_some()
        };

        assert!(probe(1_000, None, "refused"));
        assert!(!probe(2_000, Some("refused"), "refused"));
        assert!(!probe(3_000, Some("refused"), "500"));
        assert!(probe(1_000 + REASON_MS, Some("refused"), "500"));
    }

    #[test]
    fn probes_are_spread_evenly_over_the_interval() {
        let mut schedule = ProbeSchedule::default();
        let all = |count| (0..count).map(|n| (whole(&format!("/s/i{n}")), asking(1))).collect();
        schedule.follow(all(1_000), 5_000);

        let mut counts = Vec::new();
        for now_ms in (5_000..7_000).step_by(100) {
            let due: Vec<_> = std::iter::from_fn(|| schedule.due(now_ms + 99)).collect();
            counts.push(due.len());
            for (subject, number, _) in due {
                schedule.hear(
                    (subject, number, Some(Ok(None))),
                    |_, _| Some(Ok(None)),
                    now_ms + 99,
                );
            }
        }
        assert!(counts.iter().all(|count| (50..200).contains(count)), "{counts:?}");
        assert_eq!(counts.iter().sum::<usize>(), 2_000);

        // Subjects that are still wanted keep their times.
        let before = schedule.agenda.clone();
        schedule.follow(all(1_000), 7_000);
        assert_eq!(schedule.agenda, before);
        schedule.follow(all(10), 7_000);
        assert_eq!((schedule.agenda.len(), schedule.asked.len()), (10, 10));
    }

    #[test]
    fn result_for_an_earlier_registration_is_ignored() {
        let mut schedule = ProbeSchedule::default();
        let wanted = |czxid| BTreeMap::from([(whole("/a"), asking(czxid))]);
        schedule.follow(wanted(7), 0);
        assert!(round(&mut schedule, 1_000, Some(false), true).is_empty());
        assert!(round(&mut schedule, 2_000, Some(false), true).is_empty());

        let (subject, number, _) = schedule.due(3_000).unwrap();
        assert_eq!(
            (schedule.next_ms(), schedule.due(9_000)),
            (None, None),
            "it is asked once at a time"
        );

        // The instance registers again during the third probe.
        schedule.follow(wanted(8), 3_000);
        let late = (subject, number, Some(outcome(false)));
        assert_eq!(schedule.hear(late, |_, _| Some(Ok(None)), 3_000), None);

        for now_ms in [4_000, 5_000] {
            assert!(round(&mut schedule, now_ms, Some(false), true).is_empty());
        }
        let recorded = round(&mut schedule, 6_000, Some(false), true);
        assert_eq!(recorded, [(whole("/a"), Zxid(8), outcome(false))]);
    }
}
