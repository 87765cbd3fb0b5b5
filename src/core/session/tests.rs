//! Runs a leader through random histories, and checks both bounds of each session's lifetime.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::{COUNTED_OUTAGE_MS, Decision, ExpiryGate, ExpiryQueue, Observation};
use crate::types::SessionId;

const TICK_MS: u64 = 100;
const GAP_MS: u64 = 250;
const ACK_AGE_MS: u64 = 300;
const RETRY_MS: u64 = 700;
/// What stalls can add to the short timeouts of these tests.
const RESERVE_MS: u64 = 3_000;

/// An event in the life of a leader.
#[derive(Clone, Debug)]
enum Step {
    /// A session is opened with the given timeout.
    Open(u64, u32),
    /// A heartbeat is reported for a session.
    Heartbeat(u64),
    /// A session's connection closes, which leaves it the given grace period.
    Disconnect(u64, u32),
    /// A session's `CloseSession` is applied, if it has been proposed.
    Close(u64),
    /// Time passes, but not enough to count as a pause.
    Tick(u64),
    /// The process stalls for longer than the gate allows.
    Pause(u64),
    /// A new term begins with the same leader.
    NewTerm,
    /// The node loses its leadership for one tick.
    Resign,
    /// The quorum is lost or restored.
    Quorum(bool),
}

fn step() -> impl Strategy<Value = Step> {
    let session = 1..6u64;
    prop_oneof![
        3 => (session.clone(), 100..2_000u32).prop_map(|(s, t)| Step::Open(s, t)),
        6 => session.clone().prop_map(Step::Heartbeat),
        1 => (session.clone(), 1..1_000u32).prop_map(|(s, grace)| Step::Disconnect(s, grace)),
        2 => session.prop_map(Step::Close),
        16 => (1..GAP_MS + 1).prop_map(Step::Tick),
        1 => (GAP_MS + 1..3_000).prop_map(Step::Pause),
        1 => Just(Step::NewTerm),
        1 => Just(Step::Resign),
        1 => any::<bool>().prop_map(Step::Quorum),
    ]
}

/// The model of a session.
#[derive(Default)]
struct SessionModel {
    timeout_ms: u64,
    /// The session must not expire before this time.
    promised_until_ms: u64,
    /// The session must have expired at this uptime.
    limit_ms: u64,
    /// Whether the session has lived through a stall, which allows it to outlast the promise.
    is_excused: bool,

    /// When the queue last returned the session, if it has done so since the deadlines were
    /// restarted.
    returned_ms: Option<u64>,
    /// The term in which the expiry was proposed, for as long as that proposal can still take
    /// effect.
    ending_in: Option<u64>,
}

/// A simulated leader, together with the model of its sessions.
struct World {
    queue: ExpiryQueue,
    gate: ExpiryGate,
    now_ms: u64,
    term: u64,
    is_leader: bool,
    acked_ms: Option<u64>,
    has_quorum: bool,
    truth: BTreeMap<SessionId, SessionModel>,
    /// When expiry was last allowed or restarted.
    good_ms: u64,

    /// The term of the last restart.
    good_in_term: u64,

    /// The uptime at the last acknowledgement.
    uptime_ms: u64,
    /// Whether something has invalidated the deadlines since expiry was last allowed or restarted.
    is_disturbed: bool,
}

impl World {
    fn new() -> World {
        World {
            queue: ExpiryQueue::new(TICK_MS, RETRY_MS),
            gate: ExpiryGate::new(GAP_MS, ACK_AGE_MS),
            now_ms: 0,
            term: 1,
            is_leader: true,
            acked_ms: None,
            has_quorum: true,
            truth: BTreeMap::new(),
            good_ms: 0,
            good_in_term: 0,
            uptime_ms: 0,
            is_disturbed: true,
        }
    }

    fn uptime_ms(&self) -> u64 {
        self.uptime_ms + COUNTED_OUTAGE_MS.min(self.now_ms - self.acked_ms.unwrap_or(0))
    }

    fn heartbeat(&mut self, session: SessionId, timeout_ms: Option<u32>) {
        let now_ms = self.now_ms;
        let uptime_ms = self.uptime_ms();
        let Some(truth) = self.truth.get_mut(&session) else { return };

        truth.timeout_ms = timeout_ms.map_or(truth.timeout_ms, u64::from);
        truth.promised_until_ms = truth.promised_until_ms.max(now_ms + truth.timeout_ms);
        truth.limit_ms = truth.limit_ms.max(uptime_ms + truth.timeout_ms + RESERVE_MS);
        (truth.returned_ms, truth.ending_in) = (None, None);

        self.queue.insert(session, truth.timeout_ms as u32, now_ms);
    }

    fn run(&mut self, step: &Step) {
        match *step {
            Step::Open(session, timeout_ms) => {
                self.truth.entry(SessionId(session)).or_default();
                self.heartbeat(SessionId(session), Some(timeout_ms));
            }
            Step::Heartbeat(session) => self.heartbeat(SessionId(session), None),
            Step::Disconnect(session, grace_ms) => {
                let session = SessionId(session);
                let truth = self.truth.get_mut(&session).filter(|truth| truth.ending_in.is_none());
                if let Some(truth) = truth {
                    let grace_end_ms = self.now_ms + u64::from(grace_ms);
                    truth.promised_until_ms = truth.promised_until_ms.min(grace_end_ms);
                    assert!(self.queue.start_grace_period(session, grace_ms, self.now_ms));
                }
            }
            Step::Close(session) => {
                let session = SessionId(session);
                if self.truth.get(&session).is_some_and(|truth| truth.ending_in.is_some()) {
                    self.truth.remove(&session);
                    assert!(self.queue.remove(session));
                }
            }
            Step::Tick(elapsed_ms) => self.tick(elapsed_ms),
            Step::Pause(elapsed_ms) => {
                self.is_disturbed = true;
                self.tick(elapsed_ms);
            }
            Step::NewTerm => (self.term, self.is_disturbed) = (self.term + 1, true),
            Step::Resign => {
                self.is_leader = false;
                self.tick(TICK_MS);
                self.is_leader = true;
                self.is_disturbed = true;
            }
            Step::Quorum(has_quorum) => self.has_quorum = has_quorum,
        }
    }

    fn tick(&mut self, elapsed_ms: u64) {
        self.now_ms += elapsed_ms;
        if self.has_quorum {
            self.uptime_ms = self.uptime_ms();
            self.acked_ms = Some(self.now_ms);
            self.queue.record_quorum(self.now_ms, 0);
        }

        let quorum_ack_age_ms = self.acked_ms.map(|acked_ms| self.now_ms - acked_ms);
        let leads = quorum_ack_age_ms.is_some_and(|age_ms| age_ms <= ACK_AGE_MS) && self.is_leader;
        let leading_term = self.is_leader.then_some(self.term);
        let observation = Observation { now_ms: self.now_ms, leading_term, quorum_ack_age_ms };

        match self.gate.tick(observation) {
            Decision::Wait => {
                assert!(!leads, "held at {} for no reason", self.now_ms);
                self.is_disturbed = true;
                return;
            }
            Decision::Restart => {
                assert!(leads && self.is_disturbed, "restarted unnecessarily at {}", self.now_ms);
                self.restart();
            }
            Decision::Resume(paused_ms) => {
                assert!(leads && self.is_disturbed && self.good_in_term == self.term);
                assert_eq!(paused_ms, self.now_ms - self.good_ms);
                self.queue.resume(self.now_ms, paused_ms);
            }
            Decision::Expire => {
                assert!(leads && !self.is_disturbed, "unexpectedly expired at {}", self.now_ms);
            }
        }

        for truth in self.truth.values_mut() {
            truth.is_excused |= self.is_disturbed;
        }
        self.is_disturbed = false;
        self.good_ms = self.now_ms;
        self.expire();
    }

    fn restart(&mut self) {
        let is_new_term = std::mem::replace(&mut self.good_in_term, self.term) != self.term;
        let uptime_ms = self.uptime_ms();
        self.queue.restart_all(self.now_ms, self.term);

        for (session, truth) in &mut self.truth {
            if is_new_term {
                truth.promised_until_ms =
                    truth.promised_until_ms.max(self.now_ms + truth.timeout_ms);
                truth.limit_ms = truth.limit_ms.max(uptime_ms + truth.timeout_ms + RESERVE_MS);
                truth.ending_in = None;
            }
            truth.returned_ms = None;
            assert_eq!(self.queue.is_closing(*session), truth.ending_in.is_some());
        }
    }

    /// Expires the due sessions, and checks that none is early or late.
    fn expire(&mut self) {
        for session in self.queue.expired(self.now_ms, usize::MAX) {
            let truth = self.truth.get_mut(&session).expect("only known sessions expire");
            assert!(self.now_ms >= truth.promised_until_ms, "{session} expired early");
            truth.ending_in = Some(self.term);
            if let Some(named_ms) = truth.returned_ms.replace(self.now_ms) {
                assert!(self.now_ms >= named_ms + RETRY_MS, "{session} was reported too often");
            }
        }

        for (session, truth) in self.truth.iter().filter(|(_, truth)| truth.ending_in.is_none()) {
            let is_on_time = self.now_ms < truth.promised_until_ms + TICK_MS;
            assert!(is_on_time || truth.is_excused, "{session} is late at {}", self.now_ms);
            assert!(self.uptime_ms() < truth.limit_ms, "{session} has outlived its limit");
        }

        assert!(self.queue.next_deadline().is_none_or(|due_ms| due_ms > self.now_ms));
        assert_eq!(self.queue.count(), self.truth.len());
    }
}

#[test]
fn a_heartbeat_after_a_pause_does_not_earn_the_whole_pause() {
    let mut world = World::new();
    let wake_up = [Step::Tick(1), Step::Quorum(false), Step::Pause(900)];
    let resume = [Step::Open(1, 2_500), Step::Quorum(true), Step::Tick(50)];
    for step in wake_up.iter().chain(&resume).chain(&vec![Step::Tick(100); 28]) {
        world.run(step);
    }

    assert!(world.queue.is_closing(SessionId(1)));
}

proptest! {
    #[test]
    fn no_history_expires_a_session_early_or_late(
        steps in prop::collection::vec(step(), 1..200)
    ) {
        let mut world = World::new();
        for step in &steps {
            world.run(step);
        }
    }
}
