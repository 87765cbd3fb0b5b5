//! Runs a leader through random histories, and checks the expiry queue against a model of each
//! session.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::expiry::suspension_after_pause;
use super::{Decision, ExpiryGate, ExpiryQueue, OUTAGE_ALLOWANCE_MS, Observation};
use crate::types::SessionId;

const TICK_MS: u64 = 100;
const GAP_MS: u64 = 250;
const ACK_AGE_MS: u64 = 300;
const RETRY_MS: u64 = 700;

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

/// The model of a session: when its timeout started, how long it must live, and when the queue last
/// returned it.
struct SessionModel {
    timeout_ms: u64,
    /// The total discounted time at the moment when `full_until_ms` was set. Time that is
    /// discounted later extends the deadline.
    skipped_ms: u64,
    /// Whether it has sent a heartbeat since the deadlines were restarted.
    is_heard: bool,
    /// When it was opened, or sent its last heartbeat.
    heard_ms: u64,

    /// The session must not expire before this time.
    full_until_ms: u64,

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

    /// The total duration of all pauses.
    unheard_ms: u64,

    /// The discounted part of `unheard_ms`, as a multiple of the tick.
    skipped_ms: u64,

    /// No session may expire before this time, because of the last pause.
    waits_until_ms: u64,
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
            unheard_ms: 0,
            skipped_ms: 0,
            waits_until_ms: 0,
            is_disturbed: true,
        }
    }

    fn heartbeat(&mut self, session: SessionId, timeout_ms: Option<u32>) {
        let now_ms = self.now_ms;
        let Some(truth) = self.truth.get_mut(&session) else { return };

        (truth.is_heard, truth.skipped_ms) = (true, self.skipped_ms);
        truth.heard_ms = now_ms;
        truth.timeout_ms = timeout_ms.map_or(truth.timeout_ms, u64::from);
        truth.full_until_ms = truth.full_until_ms.max(now_ms + truth.timeout_ms);
        (truth.returned_ms, truth.ending_in) = (None, None);

        self.queue.touch(session, truth.timeout_ms as u32, now_ms);
    }

    fn run(&mut self, step: &Step) {
        match *step {
            Step::Open(session, timeout_ms) => {
                let session = SessionId(session);
                if self.truth.contains_key(&session) {
                    return self.heartbeat(session, Some(timeout_ms));
                }

                let full_until_ms = self.now_ms + u64::from(timeout_ms);
                let truth = SessionModel {
                    timeout_ms: timeout_ms.into(),
                    skipped_ms: self.skipped_ms,
                    is_heard: true,
                    heard_ms: self.now_ms,
                    full_until_ms,
                    returned_ms: None,
                    ending_in: None,
                };

                self.truth.insert(session, truth);
                self.queue.insert(session, timeout_ms, self.now_ms);
            }
            Step::Heartbeat(session) => self.heartbeat(SessionId(session), None),
            Step::Disconnect(session, grace_ms) => {
                let session = SessionId(session);
                let truth = self.truth.get_mut(&session).filter(|truth| truth.ending_in.is_none());
                if let Some(truth) = truth {
                    let later_ms = self.skipped_ms - truth.skipped_ms;
                    let left_until_ms =
                        (self.now_ms + u64::from(grace_ms)).saturating_sub(later_ms);
                    truth.full_until_ms = truth.full_until_ms.min(left_until_ms);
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
            self.acked_ms = Some(self.now_ms);
        }

        let quorum_ack_age_ms = self.acked_ms.map(|acked_ms| self.now_ms - acked_ms);
        let leads = quorum_ack_age_ms.is_some_and(|age_ms| age_ms <= ACK_AGE_MS) && self.is_leader;
        let leading_term = self.is_leader.then_some(self.term);
        let observation = Observation { now_ms: self.now_ms, leading_term, quorum_ack_age_ms };

        match self.gate.tick(observation) {
            Decision::Wait => {
                assert!(!leads, "held at {} for no reason", self.now_ms);
                self.is_disturbed = true;
            }
            Decision::Restart => {
                assert!(leads && self.is_disturbed, "restarted unnecessarily at {}", self.now_ms);
                self.is_disturbed = false;

                let is_new_term = std::mem::replace(&mut self.good_in_term, self.term) != self.term;
                let counted_until_ms = std::mem::replace(&mut self.good_ms, self.now_ms);

                self.queue.restart_all(self.now_ms, self.term);
                for (session, truth) in &mut self.truth {
                    // Deadlines are rounded up to the tick.
                    let deadline_ms = truth.full_until_ms.next_multiple_of(TICK_MS);
                    let deadline_ms = deadline_ms + self.skipped_ms - truth.skipped_ms;
                    let left_ms = deadline_ms.saturating_sub(counted_until_ms);
                    let left_ms = if truth.ending_in.is_some() { 0 } else { left_ms };

                    let is_late = 8 * left_ms < 3 * truth.timeout_ms;
                    let is_overdue = !std::mem::take(&mut truth.is_heard) || is_late;
                    let rest_ms = if is_overdue && !is_new_term {
                        truth.timeout_ms.min(left_ms + u64::from(OUTAGE_ALLOWANCE_MS))
                    } else {
                        truth.timeout_ms
                    };
                    let full_until_ms = self.now_ms + rest_ms;
                    truth.full_until_ms = truth.full_until_ms.max(full_until_ms);
                    truth.skipped_ms = self.skipped_ms;
                    truth.returned_ms = None;
                    truth.ending_in = truth.ending_in.filter(|term| *term == self.term);
                    assert_eq!(self.queue.is_closing(*session), truth.ending_in.is_some());
                }
            }
            Decision::Resume(paused_ms) => {
                assert!(leads && self.is_disturbed && self.good_in_term == self.term);
                assert_eq!(paused_ms, self.now_ms - self.good_ms);
                self.is_disturbed = false;

                let rest_ms = self.waits_until_ms.saturating_sub(self.good_ms);
                let wait_ms = if rest_ms > 0 { rest_ms } else { suspension_after_pause(paused_ms) };
                self.waits_until_ms = self.now_ms + wait_ms;
                self.good_ms = self.now_ms;

                self.unheard_ms += paused_ms;
                let skipped_ms = (self.unheard_ms * 9 / 10).next_multiple_of(TICK_MS);
                let granted_ms = skipped_ms - std::mem::replace(&mut self.skipped_ms, skipped_ms);

                // A heartbeat can arrive while the leader waits for its quorum after the pause.
                // That session only gains the time since then.
                for truth in self.truth.values_mut() {
                    let since_ms = self.now_ms - truth.heard_ms;
                    if since_ms < paused_ms {
                        let deserved_ms = (since_ms * 9 / 10).next_multiple_of(TICK_MS);
                        truth.skipped_ms += granted_ms.saturating_sub(deserved_ms);
                    }
                }
                self.queue.resume(self.now_ms, paused_ms);
            }
            Decision::Expire => {
                assert!(leads && !self.is_disturbed, "unexpectedly expired at {}", self.now_ms);
                self.good_ms = self.now_ms;
                self.expire();
            }
        }
    }

    /// Expires the due sessions, and checks that none is early and none is more than a tick late.
    fn expire(&mut self) {
        for session in self.queue.expired(self.now_ms, usize::MAX) {
            let truth = self.truth.get_mut(&session).expect("only known sessions expire");
            let full_until_ms = truth.full_until_ms + self.skipped_ms - truth.skipped_ms;
            assert!(self.now_ms >= full_until_ms, "{session} expired early at {}", self.now_ms);
            truth.ending_in = Some(self.term);
            if let Some(named_ms) = truth.returned_ms.replace(self.now_ms) {
                assert!(self.now_ms >= named_ms + RETRY_MS, "{session} was reported too often");
            }
        }

        for (session, truth) in &self.truth {
            let full_until_ms = truth.full_until_ms + self.skipped_ms - truth.skipped_ms;
            let full_until_ms = full_until_ms.max(self.waits_until_ms);
            let is_late = truth.returned_ms.is_none() && self.now_ms >= full_until_ms + TICK_MS;
            assert!(!is_late, "{session} is more than a tick late at {}", self.now_ms);
        }

        let is_waiting = self.now_ms < self.waits_until_ms;
        assert!(self.queue.next_deadline().is_none_or(|due_ms| is_waiting || due_ms > self.now_ms));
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
    fn no_history_expires_a_session_early_or_more_than_a_tick_late(
        steps in prop::collection::vec(step(), 1..200)
    ) {
        let mut world = World::new();
for step in &steps {
    world.run(step);
}
    }
}
