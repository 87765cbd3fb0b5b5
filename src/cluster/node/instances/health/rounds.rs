//! The schedule of continuous probes: when each instance or check is due, and how many consecutive
//! results contradict the recorded one. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::time::Duration;

use roost_core::limits::{INSTANCES_PROBED_AT_ONCE_MAX, is_within_share};
use roost_core::policy::ContinuousProbe;
use roost_core::registry::{CheckResult, PERSISTENT, PORT_HAS_CLOSED};
use roost_core::types::{ZnodePath, Zxid, hash};
use roost_net::probe::ProbeTarget;

use super::check_host::CheckHost;
use crate::node::time::MonotonicTime;

/// What is probed: an instance, or one of its checks, identified by id.
pub(super) type Subject = (ZnodePath, Option<String>);

/// The result of a probe. For a whole instance, the failure message is empty.
pub(super) type Outcome = CheckResult;

/// How long before a result that differs only in its message is recorded, in milliseconds. This
/// keeps alternating messages from causing many writes.
const MESSAGE_UPDATE_MS: u64 = 60_000;

/// The maximum number of probes in flight that may outlast their interval although the previous
/// one has failed. Hung instances would otherwise occupy all probes for their whole timeouts.
const LONG_RETRIES_MAX: usize = INSTANCES_PROBED_AT_ONCE_MAX / 4;

/// How to probe one subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProbeConfig {
    pub(crate) czxid: Zxid,
    /// The addresses to probe. One successful target is enough.
    pub(crate) targets: Vec<ProbeTarget>,
    pub(crate) rounds: ContinuousProbe,
    /// Set for a Consul check. Its only target gets the addresses of this host.
    pub(crate) host: Option<CheckHost>,
}

/// The subject, number and outcome of a probe. The outcome is `None` if the probe was inconclusive.
pub(super) type ProbeResult = (Subject, u64, Option<Outcome>);

/// When each subject is probed next, and how many consecutive results contradict the recorded one.
#[derive(Default)]
pub(super) struct ProbeSchedule {
    subjects: HashMap<Subject, ProbeState>,
    /// The upcoming probes, ordered by time. Subjects with a probe in flight are not included.
    queue: BTreeSet<(MonotonicTime, Subject)>,
    probe_count: u64,
    /// The client of each probe in flight, by its number.
    running: BTreeMap<u64, ProbeClient>,
    /// The numbers of those that count against [`LONG_RETRIES_MAX`].
    long_retries: BTreeSet<u64>,
    /// The checks that are due, but whose client has used up its share of the probes.
    deferred: BTreeMap<ProbeClient, BTreeSet<(MonotonicTime, Subject)>>,

    /// Whether this node only runs port checks, each until it passes, and records no result.
    is_follower: bool,
    /// The port checks that are known to have passed, each with the czxid of its registration.
    open_ports: HashMap<Subject, Zxid>,
}

/// For a Consul check, the address that has registered it, if that is known. `None` for the probes
/// of policies, which only operators set.
type ProbeClient = Option<Option<IpAddr>>;

struct ProbeState {
    config: ProbeConfig,
    /// When the next probe is scheduled, or when the one in flight was.
    due: MonotonicTime,

    /// The number of the probe in flight.
    in_flight: Option<u64>,
    /// Whether the last conclusive probe has failed.
    has_failed: bool,
    /// The number of consecutive equal results that contradict the recorded one.
    streak: u64,
    /// Whether those results were successes.
    streak_is_success: bool,
    /// When a result was last returned for recording.
    reported_at: MonotonicTime,

    /// The time between the first two probes, if it is not the interval.
    first_pause_ms: Option<u64>,
}

/// Returns whether `subject` is the check of a persistent Nacos instance's port.
fn is_port_check((path, check): &Subject) -> bool {
    check.is_some() && path.name().ends_with(PERSISTENT)
}

impl ProbeSchedule {
    /// Empties the schedule after a leader change. The node remembers which ports it has found
    /// open, so that as the leader it can tell which instances died together with the old one.
    pub(crate) fn restart(&mut self, is_leader: bool) {
        let open_ports = std::mem::take(&mut self.open_ports);
        *self = ProbeSchedule { is_follower: !is_leader, open_ports, ..ProbeSchedule::default() };
    }

    /// Replaces the set of subjects with `wanted`. The first probe of a new subject is offset
    /// within its interval by a hash of its name, so that the subjects are not all probed together.
    pub(crate) fn replace_all(
        &mut self,
        mut wanted: BTreeMap<Subject, ProbeConfig>,
        now: MonotonicTime,
    ) {
        self.open_ports
            .retain(|subject, czxid| wanted.get(subject).is_some_and(|new| new.czxid == *czxid));
        if self.is_follower {
            wanted.retain(|subject, _| {
                is_port_check(subject) && !self.open_ports.contains_key(subject)
            });
        }

        let queue = &mut self.queue;
        queue.extend(std::mem::take(&mut self.deferred).into_values().flatten());
        self.subjects.retain(|subject, state| {
            let is_unchanged = wanted.get(subject) == Some(&state.config);
            if !is_unchanged {
                queue.remove(&(state.due, subject.clone()));
            }
            is_unchanged
        });

        for (subject, config) in wanted {
            if !self.subjects.contains_key(&subject) {
                // A closed port only counts once it has been seen open, so look at it right away,
                // and offset the second probe instead.
                let offset_ms = hash(&subject) % config.rounds.interval_ms;
                let first_pause_ms = is_port_check(&subject).then_some(offset_ms);
                let due = if first_pause_ms.is_some() { now } else { now + offset_ms };

                self.queue.insert((due, subject.clone()));
                let state = ProbeState {
                    config,
                    due,
                    in_flight: None,
                    has_failed: false,
                    streak: 0,
                    streak_is_success: false,
                    reported_at: MonotonicTime::ZERO,
                    first_pause_ms,
                };
                self.subjects.insert(subject, state);
            }
        }
    }

    pub(crate) fn next_due(&self) -> Option<MonotonicTime> {
        self.queue.first().map(|(due, _)| *due)
    }

    /// Starts the next probe that is due, and returns its subject, number and configuration.
    pub(crate) fn start_due(&mut self, now: MonotonicTime) -> Option<(Subject, u64, ProbeConfig)> {
        while self.next_due()? <= now {
            let (due, subject) = self.queue.pop_first()?;
            let client = self.subjects.get(&subject)?.config.host.as_ref().map(|host| host.client);
            if client.is_some() && !self.has_share(client) {
                self.deferred.entry(client).or_default().insert((due, subject));
                continue;
            }

            self.probe_count += 1;
            self.running.insert(self.probe_count, client);
            let state = self.subjects.get_mut(&subject)?;
            state.in_flight = Some(self.probe_count);

            let mut config = state.config.clone();
            if state.has_failed && client.is_some() {
                self.limit_retry(&mut config);
            }
            return Some((subject, self.probe_count, config));
        }
        None
    }

    /// Cuts the timeout of the latest probe to its interval if there are too many long retries.
    fn limit_retry(&mut self, config: &mut ProbeConfig) {
        let interval = Duration::from_millis(config.rounds.interval_ms);
        for target in config.targets.iter_mut().filter(|target| target.within > interval) {
            if self.long_retries.len() < LONG_RETRIES_MAX {
                self.long_retries.insert(self.probe_count);
            } else {
                target.within = interval;
            }
        }
    }

    /// Returns whether `client` may have another probe in flight. It may always have one, so that
    /// it has a result that moves up its deferred checks.
    fn has_share(&self, client: ProbeClient) -> bool {
        let held = self.running.values().filter(|other| **other == client).count();
        let free = INSTANCES_PROBED_AT_ONCE_MAX.saturating_sub(self.running.len() + 1);
        held == 0 || is_within_share(held + 1, free, INSTANCES_PROBED_AT_ONCE_MAX)
    }

    /// Handles the result of a probe, and returns the outcome to record if it has changed. Results
    /// of any probe but the latest are ignored.
    ///
    /// `recorded` looks up the currently recorded outcome for the subject and registration.
    pub(crate) fn on_result(
        &mut self,
        (subject, number, outcome): ProbeResult,
        recorded: impl Fn(&Subject, Zxid) -> Option<Outcome>,
        now: MonotonicTime,
    ) -> Option<(Subject, Zxid, Outcome)> {
        self.long_retries.remove(&number);

        // Two checks move up, so that their client also gets the probes that others have freed.
        if let Some(deferred) =
            self.running.remove(&number).and_then(|client| self.deferred.get_mut(&client))
        {
            self.queue.extend(std::iter::from_fn(|| deferred.pop_first()).take(2));
        }

        let state =
            self.subjects.get_mut(&subject).filter(|state| state.in_flight == Some(number))?;
        let ContinuousProbe { interval_ms, rise, fall } = state.config.rounds;
        state.in_flight = None;
        state.due = (state.due + state.first_pause_ms.take().unwrap_or(interval_ms)).max(now);
        self.queue.insert((state.due, subject.clone()));

        // An inconclusive probe neither extends nor ends the streak.
        let mut outcome = outcome?;
        state.has_failed = outcome.is_err();
        if self.is_follower {
            if outcome.is_ok() {
                self.queue.remove(&(state.due, subject.clone()));
                self.open_ports.insert(subject, state.config.czxid);
            }
            return None;
        }
        let previous = recorded(&subject, state.config.czxid);

        // As with liveness probes, a refusal shows a death only to a node that has connected
        // before. A new leader keeps the finding of its predecessor.
        let was_open = outcome.is_ok()
            || matches!(&previous, Some(Err(message)) if message.ends_with(PORT_HAS_CLOSED));
        if was_open && is_port_check(&subject) {
            self.open_ports.insert(subject.clone(), state.config.czxid);
        }
        if let Err(message) = &mut outcome
            && self.open_ports.contains_key(&subject)
            && message.contains("Connection refused")
        {
            message.push_str(PORT_HAS_CLOSED);
        }

        // An outcome that differs only in its message counts as recorded until `MESSAGE_UPDATE_MS`
        // after the last report.
        let is_recorded = match (previous, &outcome) {
            (Some(Err(previous)), Err(message)) | (Some(Ok(Some(previous))), Ok(Some(message))) => {
                previous == *message || now < state.reported_at + MESSAGE_UPDATE_MS
            }
            (previous, outcome) => previous.as_ref() == Some(outcome),
        };

        let is_success = outcome.is_ok();

        // The streak counts consecutive successes, or consecutive failures, that differ from the
        // recorded outcome.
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
        state.reported_at = now;
        Some((subject, state.config.czxid, outcome))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::{monotonic, path};

    fn config(czxid: u64) -> ProbeConfig {
        let rounds = ContinuousProbe { interval_ms: 1_000, rise: 2, fall: 3 };
        ProbeConfig { czxid: Zxid(czxid), targets: Vec::new(), rounds, host: None }
    }

    fn instance(name: &str) -> Subject {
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
        let due: Vec<_> = std::iter::from_fn(|| schedule.start_due(monotonic(now_ms))).collect();
        let results =
            due.into_iter().map(|(subject, number, _)| (subject, number, works.map(outcome)));
        let recorded = |_: &Subject, _| Some(outcome(is_recorded_healthy));
        results
            .filter_map(|result| schedule.on_result(result, recorded, monotonic(now_ms)))
            .collect()
    }

    #[test]
    fn health_changes_only_after_a_full_streak() {
        let mut schedule = ProbeSchedule::default();
        schedule.replace_all(BTreeMap::from([(instance("/a"), config(7))]), monotonic(0));
        let down = vec![(instance("/a"), Zxid(7), outcome(false))];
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
        probe(Some(true), false, &[(instance("/a"), Zxid(7), outcome(true))]);
        probe(Some(true), true, &[]);
    }

    #[test]
    fn a_check_that_cannot_be_run_keeps_its_result() {
        let mut schedule = ProbeSchedule::default();
        let host = Some(CheckHost { host: "::1".to_owned(), client: None });
        let rounds = ContinuousProbe { interval_ms: 1_000, rise: 1, fall: 1 };
        let config = ProbeConfig { host, rounds, ..config(7) };
        schedule.replace_all(BTreeMap::from([(instance("/a"), config)]), monotonic(0));

        let works = [None, None, Some(true), None, None, None];
        let failures = (1..)
            .zip(works)
            .map(|(second, works)| round(&mut schedule, second * 1_000, works, true).len());
        assert_eq!(failures.collect::<Vec<_>>(), [0; 6]);
    }

    #[test]
    fn the_checks_of_one_client_leave_probes_for_others_and_all_get_their_turn() {
        let check = |name: String, client: &str| {
            let host = Some(CheckHost { host: "::1".to_owned(), client: client.parse().ok() });
            (instance(&name), ProbeConfig { host, ..config(7) })
        };
        let hanging = (0..300).map(|number| check(format!("/a/{number}"), "10.0.0.1"));
        let mut schedule = ProbeSchedule::default();
        let wanted = hanging.chain([check("/b".to_owned(), "10.0.0.2")]).collect();
        schedule.replace_all(wanted, monotonic(0));

        let mut started: Vec<_> =
            std::iter::from_fn(|| schedule.start_due(monotonic(999))).collect();
        assert!(started.len() < INSTANCES_PROBED_AT_ONCE_MAX);
        assert!(started.iter().any(|(subject, ..)| *subject == instance("/b")));

        while let Some((subject, number, _)) = started.pop() {
            schedule.on_result((subject, number, None), |_, _| None, monotonic(999));
            started.extend(std::iter::from_fn(|| schedule.start_due(monotonic(999))));
        }
        assert_eq!(schedule.probe_count, 301);
    }

    #[test]
    fn only_some_failing_checks_outlast_their_interval() {
        let target = ProbeTarget {
            at: "10.0.0.1:80".parse().unwrap(),
            probe: "tcp://10.0.0.1:80".parse().unwrap(),
            http: None,
            tls: None,
            within: Duration::from_secs(10),
        };
        let host = Some(CheckHost { host: "10.0.0.1".to_owned(), client: None });
        let check = ProbeConfig { host, targets: vec![target], ..config(7) };
        let wanted = (0..100).map(|number| (instance(&format!("/a/{number}")), check.clone()));
        let mut schedule = ProbeSchedule::default();
        schedule.replace_all(wanted.collect(), monotonic(0));

        // Each round shows the effect of the previous one's results.
        let rounds =
            [(100, false), (LONG_RETRIES_MAX, false), (LONG_RETRIES_MAX, true), (100, true)];
        for (second, (expected, works)) in (1..).zip(rounds) {
            let now = monotonic(second * 1_000);
            let started: Vec<_> = std::iter::from_fn(|| schedule.start_due(now)).collect();
            let long = started.iter().filter(|(.., config)| config.targets == check.targets);
            assert_eq!((started.len(), long.count()), (100, expected));

            for (subject, number, _) in started {
                schedule.on_result((subject, number, Some(outcome(works))), |_, _| None, now);
            }
        }
    }

    #[test]
    fn first_result_is_recorded_immediately_and_a_new_message_later() {
        let mut schedule = ProbeSchedule::default();
        let check = (path("/a"), Some("tcp".to_owned()));
        let rounds = ContinuousProbe { interval_ms: 1_000, rise: 1, fall: 1 };
        schedule.replace_all(
            BTreeMap::from([(check, ProbeConfig { rounds, ..config(7) })]),
            monotonic(0),
        );
        let mut probe = |now_ms, before: Option<&str>, message: &str| {
            let (subject, number, _) = schedule.start_due(monotonic(now_ms)).unwrap();
            let recorded = |_: &Subject, _| before.map(|before| Err(before.to_owned()));
            schedule
                .on_result(
                    (subject, number, Some(Err(message.to_owned()))),
                    recorded,
                    monotonic(now_ms),
                )
                .is_some()
        };

        assert!(probe(1_000, None, "refused"));
        assert!(!probe(2_000, Some("refused"), "refused"));
        assert!(!probe(3_000, Some("refused"), "500"));
        assert!(probe(1_000 + MESSAGE_UPDATE_MS, Some("refused"), "500"));
    }

    #[test]
    fn a_new_leader_trusts_a_refusal_only_from_a_port_that_it_has_found_open() {
        let refused = "Connection refused";
        let closed = format!("{refused}{PORT_HAS_CLOSED}");
        let check = (path(&format!("/a{PERSISTENT}")), Some("tcp".to_owned()));
        let rounds = ContinuousProbe { interval_ms: 1_000, rise: 1, fall: 1 };
        let wanted = |czxid| {
            let port = ProbeConfig { rounds, ..config(czxid) };
            BTreeMap::from([(check.clone(), port), (instance("/b"), config(1))])
        };

        // In the last case, the instance has been registered anew.
        for (is_open, czxid, expected) in
            [(true, 7, closed.as_str()), (false, 7, refused), (true, 8, refused)]
        {
            let mut schedule = ProbeSchedule::default();
            schedule.restart(false);
            schedule.replace_all(wanted(7), monotonic(0));
            assert!(round(&mut schedule, 0, Some(is_open), true).is_empty());
            assert_eq!(schedule.queue.len(), usize::from(!is_open));

            schedule.restart(true);
            schedule.replace_all(wanted(czxid), monotonic(0));
            let (subject, number, _) = schedule.start_due(monotonic(0)).unwrap();
            let result = (subject, number, Some(Err(refused.to_owned())));
            let recorded = schedule.on_result(result, |_, _| Some(Ok(None)), monotonic(0));
            assert_eq!(recorded.unwrap().2, Err(expected.to_owned()));
        }
    }

    #[test]
    fn probes_are_spread_evenly_over_the_interval() {
        let mut schedule = ProbeSchedule::default();
        let all = |count| (0..count).map(|n| (instance(&format!("/s/i{n}")), config(1))).collect();
        schedule.replace_all(all(1_000), monotonic(5_000));

        let mut counts = Vec::new();
        for now_ms in (5_000..7_000).step_by(100) {
            let due: Vec<_> =
                std::iter::from_fn(|| schedule.start_due(monotonic(now_ms + 99))).collect();
            counts.push(due.len());
            for (subject, number, _) in due {
                schedule.on_result(
                    (subject, number, Some(Ok(None))),
                    |_, _| Some(Ok(None)),
                    monotonic(now_ms + 99),
                );
            }
        }
        assert!(counts.iter().all(|count| (50..200).contains(count)), "{counts:?}");
        assert_eq!(counts.iter().sum::<usize>(), 2_000);

        // Subjects that are still wanted keep their times.
        let before = schedule.queue.clone();
        schedule.replace_all(all(1_000), monotonic(7_000));
        assert_eq!(schedule.queue, before);
        schedule.replace_all(all(10), monotonic(7_000));
        assert_eq!((schedule.queue.len(), schedule.subjects.len()), (10, 10));
    }

    #[test]
    fn result_for_an_earlier_registration_is_ignored() {
        let mut schedule = ProbeSchedule::default();
        let wanted = |czxid| BTreeMap::from([(instance("/a"), config(czxid))]);
        schedule.replace_all(wanted(7), monotonic(0));
        assert!(round(&mut schedule, 1_000, Some(false), true).is_empty());
        assert!(round(&mut schedule, 2_000, Some(false), true).is_empty());

        let (subject, number, _) = schedule.start_due(monotonic(3_000)).unwrap();
        assert_eq!(
            (schedule.next_due(), schedule.start_due(monotonic(9_000))),
            (None, None),
            "only one probe runs at a time"
        );

        // The instance registers again during the third probe.
        schedule.replace_all(wanted(8), monotonic(3_000));
        let late = (subject, number, Some(outcome(false)));
        assert_eq!(schedule.on_result(late, |_, _| Some(Ok(None)), monotonic(3_000)), None);

        for now_ms in [4_000, 5_000] {
            assert!(round(&mut schedule, now_ms, Some(false), true).is_empty());
        }
        let recorded = round(&mut schedule, 6_000, Some(false), true);
        assert_eq!(recorded, [(instance("/a"), Zxid(8), outcome(false))]);
    }
}
