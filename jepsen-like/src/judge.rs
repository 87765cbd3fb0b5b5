//! Evaluates a run by passing each workload's history to its checkers.
//!
//! Every verdict has a name, which appears in the report and in
//! [`System::unpromised`](crate::target::System::unpromised). The suite also checks and reports
//! properties that a target does not guarantee, but violating those does not fail the run.

mod coordination;

pub use coordination::{CHANGES_LAST, LISTS_ADVANCE, ONE_PRIMARY, coordination, figures};

use std::collections::BTreeMap;

use crate::check::registry::measure;
use crate::check::session::{SessionHistory, check_liveness, ghost_us};
use crate::check::watch::{Notification, WatchedWrite};
use crate::check::{
    ActivityRequirement, Verdict, check_activity, listing, lock, lock_state, lookups, monotonic,
    multi, progress, recovery, session, set, steering, stuck, watch, wgl, witness,
};
use crate::fault::NemesisReport;
use crate::history::kv::{KvCall, KvOp, KvResponse};
use crate::history::registry::{Event, RequestOutcome, TimedEvent};
use crate::history::{Op, Outcome, Request};
use crate::run::RunResult;
use crate::workload::{
    lock as locks, mixed, progress as writers, register, session as sessions, set as sets,
    watch as watches,
};

/// A run with fewer responses per second than this is inconclusive.
const ANSWERED_PER_SECOND_MIN: usize = 3;
/// How long a silent session's znode may outlive its timeout after the last fault. This allows for
/// an election on a busy machine, plus the interval at which the leader scans for expired sessions.
pub(crate) const GRACE_US: u64 = 5_000_000;

/// Guards against a run that passes only because too little happened.
pub const ENOUGH: &str = "enough happened";
/// Guards against faults that had no effect.
pub const FAULTS_EFFECTIVE: &str = "faults acted";
/// Verdict name for the third rule in `check::listing`.
pub const LOST: &str = "no acknowledged registration is lost";
/// Verdict name for [`listing::check_never_kept`].
pub const NEVER_KEPT: &str = "no instance is kept past its timeout";
/// Verdict name for [`listing::check_never_hidden`].
pub const NEVER_HIDDEN: &str = "no instance is hidden before its timeout";
/// Verdict name for [`lookups::check_fresh`].
pub const NEVER_STALE: &str = "no lookup is stale";
/// Verdict name for `check::witness`.
pub const WITNESS: &str = "one history in zxid order (witness)";
/// Verdict name for `check::wgl`.
pub const LINEARIZABLE: &str = "each key is linearizable (search)";
/// Verdict name for [`cross_check`](crate::porcupine::cross_check).
pub const PORCUPINE_AGREES: &str = "Porcupine agrees with the search";
/// Verdict name for `check::multi`.
pub const ATOMIC: &str = "transactions are whole";
/// Verdict name for `check::monotonic`.
pub const MONOTONIC: &str = "no client's view goes back";
/// Verdict name for `check::set`.
pub const SET: &str = "sequential names are unique and none is lost";
/// Verdict name for `check::lock`.
pub const LOCK: &str = "never two holders that may believe it";
/// Verdict name for [`lock::check_warned`].
pub const LOCK_WARNED: &str = "a holder is warned before its lock is given away";
/// Verdict name for the safety check in `check::session`.
pub const NEVER_EARLY: &str = "no session ends early, or after its end was said";
/// Verdict name for the liveness check in `check::session`.
pub const IN_TIME: &str = "silent sessions are gone in time";
/// Verdict name for the stream check in `check::watch`.
pub const STREAM: &str = "subscribers are told all, once, in order";
/// Verdict name for the convergence check in `check::watch`.
pub const CONVERGED: &str = "each replay is the tree in the end";
/// Verdict name for [`lock_state::check_intact`].
pub const LOCK_INTACT: &str = "a lock exists while its holder may rely on it";
/// Verdict name for [`lock_state::check_released`].
pub const LOCK_RELEASED: &str = "a released lock never comes back";
/// Verdict name for [`lock_state::check_liveness`].
pub const LOCK_LIVENESS: &str = "a silent client's lock is free on time";
/// Verdict name for `check::steering`.
pub const STEERING: &str = "drains, overrides and deregistrations hold";
/// Verdict name for `check::recovery`.
pub const RECOVERY: &str = "undo and restore bring back data, and only data";
/// Verdict name for [`watch::check_resumable`].
pub const SERVICE_WATCH: &str = "etcd watches of a service resume and catch up";
/// Verdict name for the check that a run of the mixed workload skipped none of its cases.
pub const COVERED: &str = "every lock, command and round was covered";
/// Verdict name for `check::progress`.
pub const PROGRESS: &str = "a connected majority accepts writes";
/// Verdict name for [`stuck::check_readiness`].
pub const STUCK_UNREADY: &str = "a stuck node is not ready";
/// Verdict name for [`stuck::check_leaders`].
pub const STABLE_LEADER: &str = "the leader does not flap";
/// Verdict name for [`stuck::check_sessions`].
pub const SESSIONS_KEPT: &str = "no live session is lost";

impl RunResult {
    fn add_verdict(&mut self, name: &str, verdict: Verdict) {
        self.verdicts.insert(name.into(), verdict);
    }

    /// Records a verdict and its figure, in multiples of `unit`, unless the rule did not apply.
    fn add_measured(&mut self, name: &str, figure: &str, unit: u64, measured: stuck::Measured) {
        if let Some(worst) = measured.worst {
            self.add_verdict(name, measured.verdict);
            self.figures.insert(figure.into(), (worst / unit) as f64);
        }
    }

    fn duration_secs(&self) -> usize {
        (self.frame.end_us / 1_000_000) as usize
    }

    /// Returns the start and the end of each fault, in µs. Stopped providers excuse nothing that a
    /// registry does, so those faults are left out.
    fn fault_periods(&self) -> Vec<(u64, u64)> {
        let bands = self.bands.iter().filter(|band| band.affects_registry());
        bands.map(|band| (band.from_ms * 1_000, band.until_ms * 1_000)).collect()
    }

    /// Counts `requests` by outcome and records whether there was enough activity for a conclusive
    /// run. `has_other_activity` is the workload's own additional condition.
    fn check_activity(&mut self, requests: &[Request], has_other_activity: bool) {
        self.judge_activity(requests, has_other_activity);
        self.count_requests(requests);
    }

    /// Like `check_activity`, for a workload that measures unanswered requests. If those made a run
    /// inconclusive, a comparison would omit the worst runs of the least available targets.
    fn check_activity_despite_timeouts(&mut self, requests: &[Request], has_other_activity: bool) {
        let as_failed = |request: &Request| match request.result {
            RequestOutcome::Unknown => Request { result: RequestOutcome::Failed, ..*request },
            _ => *request,
        };
        self.judge_activity(
            &requests.iter().map(as_failed).collect::<Vec<_>>(),
            has_other_activity,
        );
        self.count_requests(requests);
    }

    fn judge_activity(&mut self, requests: &[Request], has_other_activity: bool) {
        // Clients that were slowed down are judged as if the run had been that much shorter.
        let factor = self.slowdown();
        let scale = |us: u64| us / u64::from(factor);
        let scaled = requests.iter().map(|it| Request { start_us: scale(it.start_us), ..*it });
        let requests: Vec<Request> = scaled.collect();
        let bands = self.fault_periods().into_iter();
        let bands = bands.map(|(from_us, until_us)| (scale(from_us), scale(until_us))).collect();

        let answered_min = self.duration_secs() * ANSWERED_PER_SECOND_MIN / factor as usize;
        let other_activity = if has_other_activity {
            Verdict::Ok
        } else {
            Verdict::Unknown("too little happened for a verdict".into())
        };
        self.add_verdict(
            ENOUGH,
            check_activity(&requests, &ActivityRequirement { answered_min, bands })
                .and(other_activity),
        );
    }

    fn count_requests(&mut self, requests: &[Request]) {
        for request in requests {
            match request.result {
                RequestOutcome::Ok | RequestOutcome::Refused => self.requests.0 += 1,
                RequestOutcome::Failed => self.requests.1 += 1,
                RequestOutcome::Unknown => self.requests.2 += 1,
            }
        }
    }
}

fn requests<C, R>(history: &[Op<C, R>]) -> Vec<Request> {
    history.iter().map(Op::request).collect()
}

/// Records the injected faults, whether they had an observable effect, and whether the nodes
/// recovered from them.
pub fn faults(nemesis: NemesisReport, result: &mut RunResult) {
    let NemesisReport { bands, violations: breaches, ineffective: unseen, effective: seen } =
        nemesis;
    let effective = match (unseen.is_empty(), bands.len()) {
        (false, _) => {
            Verdict::Unknown(format!("no effect was observed for: {}", unseen.join(", ")))
        }
        (true, 1..) if seen == 0 => {
            Verdict::Unknown(format!("none of {} had an observable effect", bands.len()))
        }
        _ => Verdict::Ok,
    };

    // Recovery starts when the last fault actually ended, which may be later than scheduled.
    let healed_ms = bands.iter().map(|band| band.until_ms).max().unwrap_or(0);
    result.frame.healed_us = healed_ms * 1_000;
    result.bands = bands;

    result.add_verdict("nodes come through their faults", Verdict::from_violations(breaches));
    result.add_verdict(FAULTS_EFFECTIVE, effective);
}

/// Evaluates a run of the registry workload.
pub fn registry(events: &[TimedEvent], result: &mut RunResult) {
    let requests: Vec<Request> = events
        .iter()
        .filter_map(|event| match event.what {
            Event::Asked { start_us, result, .. } => Some(Request { start_us, result }),
            _ => None,
        })
        .collect();
    let measures = measure(events, &result.frame, &result.bands);

    result.check_activity_despite_timeouts(&requests, measures.calls > 0);

    let lost = measures.lost.iter();
    let lost = lost
        .map(|id| format!("{id} kept sending heartbeats but is missing from a list at the end"));
    result.add_verdict(LOST, Verdict::from_violations(lost.collect()));
    result.measures = Some(measures);

    let frame = result.frame;
    let faults = result.fault_periods();
    result.add_verdict(NEVER_KEPT, listing::check_never_kept(events, &frame, &faults, GRACE_US));
    result.add_verdict(NEVER_HIDDEN, listing::check_never_hidden(events, &frame, &faults));
}

/// Adds a verdict on the lookups that [`registry`] has classified.
pub fn fresh_lookups(result: &mut RunResult) {
    let classified = result.measures.as_ref().and_then(|measures| measures.lookups.as_ref());
    let verdict = lookups::check_fresh(classified.unwrap_or(&lookups::Lookups::default()));
    result.add_verdict(NEVER_STALE, verdict);
}

/// Evaluates a run of the register, multi or monotonic workload.
pub fn register(recorded: &register::Recorded, result: &mut RunResult) {
    let register::Recorded { history, monotonic: processes } = recorded;
    result.check_activity(&requests(history), true);
    result.add_verdict(WITNESS, witness::check(history));
    result.add_verdict(LINEARIZABLE, wgl::check(history));
    result.add_verdict(ATOMIC, multi::check(history));
    result.add_verdict(MONOTONIC, monotonic::check(history, processes));
}

/// Evaluates a run of the set workload.
pub fn set(recorded: &sets::Recorded, result: &mut RunResult) {
    let sets::Recorded { adds, removes, found } = recorded;
    result.check_activity(&[requests(adds), requests(removes)].concat(), true);

    let verdict = match found {
        Some(found) => set::check(adds, removes, found),
        None => Verdict::Unknown("the final state could not be read".into()),
    };
    result.add_verdict(SET, verdict);

    let count = found.as_ref().map_or(0, BTreeMap::len);
    result.figures.insert("elements at the end".into(), count as f64);
}

/// Evaluates a run of the lock workload.
pub fn lock(recorded: &locks::Recorded, result: &mut RunResult) {
    // Fewer than one acquisition every two seconds is too little contention to prove anything.
    let contended = recorded.held.iter().filter(|held| !held.is_kept()).count();
    result.check_activity(&recorded.requests, contended * 2 >= result.duration_secs());

    let mut by_lock: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for held in &recorded.held {
        by_lock.entry(&held.lock).or_default().push((held.holding.clone(), held.belief));
    }

    let mut exclusive = Verdict::Ok;
    let mut warned = Verdict::Ok;
    for holders in by_lock.values() {
        let holdings: Vec<_> = holders.iter().map(|(holding, _)| holding.clone()).collect();
        exclusive = exclusive.and(lock::check(&holdings));
        warned = warned.and(lock::check_warned(holders));
    }
    result.add_verdict(LOCK, exclusive);
    result.add_verdict(LOCK_WARNED, warned);
    if result.frame.timeout_us < lock::WARNED_TIMEOUT_US_MIN {
        result.unpromised.insert(LOCK_WARNED.into());
    }

    // A holder that had a belief, but never released its lock, was told that its session expired.
    let is_lost =
        |held: &&locks::LockRecord| held.belief.is_some() && held.holding.release_sent_us.is_none();
    let lost = recorded.held.iter().filter(is_lost).count();
    result.figures.insert("times that a live holder lost its lock".into(), lost as f64);
    result.figures.insert("times that a lock was held".into(), recorded.held.len() as f64);
}

/// Evaluates a run of the session workload.
pub fn session(recorded: &sessions::Recorded, result: &mut RunResult) {
    let lives: &[SessionHistory] = &recorded.lives;
    result.check_activity(&recorded.requests, lives.len() * 4 >= result.duration_secs());
    result.add_verdict(NEVER_EARLY, session::check(lives));
    result.add_verdict(IN_TIME, check_liveness(lives, result.frame.healed_us, GRACE_US));

    result.figures.insert("sessions".into(), lives.len() as f64);
    let ghosts_s = ghost_us(lives, GRACE_US) as f64 / 1e6;
    result.figures.insert("seconds of ghosts, outages included".into(), ghosts_s);
}

/// Evaluates a run of the watch workload.
pub fn watch(recorded: &watches::Recorded, result: &mut RunResult) {
    result.check_activity(&requests(&recorded.writes), true);
    judge_streams(recorded, result);
}

/// Evaluates a run of the progress workload.
pub fn progress(recorded: &writers::Recorded, result: &mut RunResult) {
    let writes = &recorded.writes;
    let gaps = progress::find_gaps(writes, &result.bands, result.frame.nodes);
    let verdict = progress::check(&gaps, GRACE_US);

    // If the cluster has stopped, the lack of responses is the finding, and no reason to doubt it.
    result.check_activity_despite_timeouts(&requests(writes), true);
    if verdict.is_violated() {
        result.add_verdict(ENOUGH, Verdict::Ok);
    }
    result.add_verdict(PROGRESS, verdict);

    let longest_us = gaps.iter().map(progress::Gap::duration_us).max().unwrap_or(0);
    result
        .figures
        .insert("longest pause of a connected node, in ms".into(), (longest_us / 1_000) as f64);

    judge_impairments(recorded, result);
}

/// Evaluates how the cluster treated its stuck and slow nodes, if it had any.
fn judge_impairments(recorded: &writers::Recorded, result: &mut RunResult) {
    let writers::Recorded { samples, lost_sessions, .. } = recorded;
    let impairments = stuck::find_impairments(&result.bands, result.frame.nodes);
    // Only roost makes these guarantees, and only its nodes are sampled.
    if impairments.is_empty() || samples.is_empty() {
        return;
    }

    // A stuck node gets as long to say so as the other nodes get to resume writes.
    let readiness = stuck::check_readiness(&impairments, samples, progress::RESUME_US + GRACE_US);
    let figure = "longest time that a stuck node was ready, in ms";
    result.add_measured(STUCK_UNREADY, figure, 1_000, readiness);

    let leaders = stuck::check_leaders(&impairments, samples);
    result.add_measured(STABLE_LEADER, "most leader changes during one fault", 1, leaders);

    let sessions = stuck::check_sessions(&impairments, &result.bands, lost_sessions);
    result.add_verdict(SESSIONS_KEPT, sessions);
    if result.frame.timeout_us < stuck::SESSION_TIMEOUT_US_MIN {
        result.unpromised.insert(SESSIONS_KEPT.into());
    }
}

/// Evaluates a run of the mixed workload.
pub fn mixed(recorded: &mixed::Recorded, result: &mut RunResult) {
    let mut all_requests = recorded.requests.clone();
    if let Some(watched) = &recorded.watched {
        all_requests.extend(requests(&watched.writes));
        judge_streams(watched, result);
    }
    result.check_activity(&all_requests, recorded.watched.is_some());

    // The run is inconclusive if it did not exercise everything that it should have.
    let mut covered = Verdict::Ok;
    if !recorded.uncovered.is_empty() {
        covered = Verdict::Unknown(recorded.uncovered.join("; "));
    }
    result.add_verdict(COVERED, covered);

    judge_locks(recorded, result);
    result.add_verdict(STEERING, steering::check(&recorded.rounds));
    result.add_verdict(RECOVERY, recovery::check(&recorded.recoveries));

    let service_watches = recorded.service_watches.values().map(judge_service_watch);
    result.add_verdict(SERVICE_WATCH, service_watches.fold(Verdict::Ok, Verdict::and));

    let commands = recorded.commands.iter().filter(|command| command.error.is_none()).count();
    let rounds = recorded.rounds.iter().filter(|round| round.abandoned.is_none()).count();
    result.figures.insert("successful commands of the nemesis".into(), commands as f64);
    result.figures.insert("completed rounds with an instance".into(), rounds as f64);
    result.figures.insert("completed recoveries".into(), recorded.recoveries.len() as f64);
}

fn judge_locks(recorded: &mixed::Recorded, result: &mut RunResult) {
    let mixed::Recorded { claims, sightings, probes, .. } = recorded;

    let mut by_lock: BTreeMap<&str, Vec<lock::Acquisition>> = BTreeMap::new();
    for claim in claims {
        by_lock.entry(&claim.lock).or_default().extend(claim.holding.clone());
    }
    let verdicts = by_lock.values().map(|holdings| lock::check(holdings));
    result.add_verdict(LOCK, verdicts.fold(Verdict::Ok, Verdict::and));
    result.add_verdict(LOCK_INTACT, lock_state::check_intact(claims, sightings));
    result.add_verdict(LOCK_RELEASED, lock_state::check_released(claims, sightings));

    let outages = lock_state::find_outages(probes);
    let faults = result.fault_periods();
    let liveness = lock_state::check_liveness(claims, sightings, &outages, &faults, GRACE_US);
    result.add_verdict(LOCK_LIVENESS, liveness);

    let grants: usize = by_lock.values().map(Vec::len).sum();
    result.figures.insert("times that a lock was held".into(), grants as f64);
}

fn judge_service_watch(replay: &watches::Replay) -> Verdict {
    let resumable = replay.streams.iter().map(|stream| watch::check_resumable(stream));
    resumable.fold(judge_convergence(&replay.streams, replay.tree.as_ref()), Verdict::and)
}

/// Checks that replaying each stream yields the final `tree`, if it could be read.
fn judge_convergence(
    streams: &[Vec<Notification>],
    tree: Option<&BTreeMap<String, u64>>,
) -> Verdict {
    match tree {
        Some(tree) => watch::check_converged(streams, tree),
        None => Verdict::Unknown("the final state could not be read".into()),
    }
}

fn judge_streams(recorded: &watches::Recorded, result: &mut RunResult) {
    let watches::Recorded { writes, streams, tree } = recorded;
    let written: Vec<WatchedWrite> = writes.iter().filter_map(possible_write).collect();
    result.add_verdict(STREAM, watch::check(&written, streams));
    result.add_verdict(CONVERGED, judge_convergence(streams, tree.as_ref()));

    let mut changes = 0.0;
    let mut snapshots = 0.0;
    for notification in streams.iter().flatten() {
        match notification {
            Notification::Change { .. } => changes += 1.0,
            Notification::Snapshot { .. } => snapshots += 1.0,
            Notification::Reset | Notification::Progress { .. } | Notification::CatchUp { .. } => {}
        }
    }
    result.figures.insert("changes told".into(), changes);
    result.figures.insert("snapshots told".into(), snapshots);
}

/// Returns the write that `op` performed or may have performed, or `None` if it certainly wrote
/// nothing.
fn possible_write(op: &KvOp) -> Option<WatchedWrite> {
    let (key, value) = match &op.call {
        KvCall::Create { key, value } | KvCall::Set { key, value } => (key, Some(*value)),
        KvCall::Delete { key } => (key, None),
        _ => return None,
    };
    let zxid = match &op.outcome {
        Outcome::Ok(KvResponse::Done { zxid, .. }) => Some(*zxid),
        Outcome::Unknown(_) => None,
        _ => return None,
    };

    let path = watches::common_name(key.rsplit('/').next().unwrap_or_default());
    Some(WatchedWrite { path, value, zxid })
}

#[cfg(test)]
mod tests {
    use super::{ENOUGH, LOCK, LOCK_WARNED, faults, lock};
    use crate::check::Verdict;
    use crate::check::lock::{Acquisition, Belief, Library};
    use crate::fault::NemesisReport;
    use crate::history::Request;
    use crate::history::registry::RequestOutcome;
    use crate::report::tests::result;
    use crate::workload::lock::{LockRecord, Recorded};

    fn held(lock: &str, czxid: u64, granted_us: u64) -> LockRecord {
        let holding = Acquisition {
            process: czxid as u32,
            czxid,
            asked_us: granted_us,
            granted_us,
            renewed_us: granted_us,
            timeout_us: 1_000,
            release_sent_us: None,
            released_zxid: None,
            granted_zxid: None,
        };
        LockRecord { lock: lock.to_owned(), holding, belief: None }
    }

    fn nemesis_report(bands: &[(u64, u64)], seen: usize) -> NemesisReport {
        let band = |&(from_ms, until_ms): &(u64, u64)| crate::run::FaultSpan {
            from_ms,
            until_ms,
            fault: "kill n1".into(),
        };
        NemesisReport {
            bands: bands.iter().map(band).collect(),
            effective: seen,
            ..NemesisReport::default()
        }
    }

    #[test]
    fn ineffective_faults_are_inconclusive_and_healing_starts_when_the_last_fault_ends() {
        let mut run = result("roost", 0, &[]);
        faults(nemesis_report(&[(3_000, 4_200), (1_000, 6_300)], 1), &mut run);
        assert!(run.verdicts["faults acted"].is_ok());
        assert_eq!(run.frame.healed_us, 6_300_000);

        faults(nemesis_report(&[(3_000, 4_200)], 0), &mut run);
        assert!(matches!(run.verdicts["faults acted"], Verdict::Unknown(_)));

        faults(nemesis_report(&[], 0), &mut run);
        assert!(run.verdicts["faults acted"].is_ok(), "no faults were requested");
    }

    #[test]
    fn a_cluster_that_stops_is_a_violation_and_not_inconclusive() {
        let mut run = result("roost", 0, &[]);
        run.bands.clear();
        let writes = crate::check::progress::tests::writes(3, &[1, 2, 3], 2..31);

        super::progress(&super::writers::Recorded { writes, ..Default::default() }, &mut run);
        assert!(run.verdicts[super::PROGRESS].is_violated());
        assert!(!run.is_inconclusive() && !run.is_success());
    }

    #[test]
    fn a_holder_must_be_warned_at_timeouts_of_three_seconds_or_more() {
        let belief = Belief { library: Library::ZooKeeper, heard_us: 900, warned_us: None };
        let pinged = LockRecord { belief: Some(belief), ..held("a", 1, 0) };
        let recorded = Recorded { held: vec![pinged, held("a", 2, 1_200)], requests: Vec::new() };

        for (timeout_us, is_promised) in [(2_000_000, false), (3_000_000, true)] {
            let mut run = result("roost-zk", 0, &[]);
            run.frame.timeout_us = timeout_us;
            lock(&recorded, &mut run);

            assert!(run.verdicts[LOCK].is_ok() && run.verdicts[LOCK_WARNED].is_violated());
            assert_eq!(!run.unpromised.contains(LOCK_WARNED), is_promised);
        }
    }

    #[test]
    fn locks_are_checked_separately_and_few_acquisitions_are_inconclusive() {
        let mut run = result("roost", 0, &[]);
        let request =
            |index: u64| Request { start_us: index * 100_000, result: RequestOutcome::Ok };
        let requests = (0..100).map(request).collect();
        let mut recorded = Recorded { held: vec![held("a", 1, 0), held("b", 2, 0)], requests };

        lock(&recorded, &mut run);
        assert!(run.verdicts[LOCK].is_ok(), "two locks may have two holders");
        assert!(matches!(run.verdicts[ENOUGH], Verdict::Unknown(_)) && !run.is_success());

        recorded.held.push(held("a", 3, 500));
        lock(&recorded, &mut run);
        assert!(
            run.verdicts[LOCK].is_violated(),
            "the first holder may still believe that it holds the lock"
        );
    }
}
