//! Checks that no live session ends, and that no dead one outlasts its bound.

use std::collections::BTreeMap;

use roost::tree::Tree;
use roost::types::{Feature, NodeId, SessionId};

use crate::check::Checker;
use crate::faults::Conditions;
use crate::timeline::seconds;
use crate::world::World;

/// How much of a gap between two commits counts towards the bound of guarantee 15.
const GAP_US_MAX: u64 = 1_000_000;
/// What that bound allows in addition to two timeouts.
const MARGIN_US: u64 = 3_000_000;
/// What it allows in addition to one timeout in a healthy cluster, including the grace of a lease.
const CALM_MARGIN_US: u64 = 2_000_000;

enum State {
    /// The client keeps sending heartbeats. A diligent one moves on quickly if a node fails.
    Live { is_diligent: bool },
    /// The client has died. `uptime_us` is the cluster's uptime at that moment.
    Dead { since_us: u64, uptime_us: u64 },
    /// The bound has passed, so the expiry must be one of the writes that the leader has `queued`.
    Overdue { since_us: u64, queued: Option<QueuedWrites> },
}

/// The writes that a leader has submitted itself, and has not applied yet.
#[derive(Clone, Copy)]
struct QueuedWrites {
    leader: NodeId,
    term: u64,
    /// The incarnation and the sequence number of the last write.
    last: (u64, u64),
}

impl QueuedWrites {
    fn of_leader(world: &World) -> Option<QueuedWrites> {
        let node = world.node(world.leader()?)?;
        let (incarnation, applied_seq) = node.local().origin_last(node.id())?;
        let last = (incarnation, applied_seq + node.monitoring().writes_waiting() as u64);
        Some(QueuedWrites { leader: node.id(), term: node.leadership().term, last })
    }

    /// Returns whether some of the writes are not in `latest`, and can still be committed.
    fn is_waiting(self, world: &World, latest: &Tree) -> bool {
        let leader = world.leader().and_then(|id| world.node(id));
        let is_leading = leader.is_some_and(|node| node.leadership().term == self.term);
        is_leading && latest.origin_last(self.leader) < Some(self.last)
    }
}

struct Session {
    /// A zxid at which the session existed.
    opened: u64,
    timeout_us: u64,
    state: State,
}

#[derive(Default)]
pub(crate) struct Sessions {
    sessions: BTreeMap<SessionId, Session>,
    /// The latest zxid, and when it was committed.
    last_commit: (u64, u64),
    /// The time up to that commit, as guarantee 15 counts it.
    uptime_us: u64,
    /// The last commit at a feature level at which each new leader still adds time.
    unbounded_until_us: u64,
}

impl Sessions {
    pub(crate) fn record_live(&mut self, id: SessionId, opened: u64, ms: u64, is_diligent: bool) {
        let state = State::Live { is_diligent };
        self.sessions.insert(id, Session { opened, timeout_us: ms * 1_000, state });
    }

    /// Records that a client has died, and that none of its heartbeats is still on its way.
    pub(crate) fn record_death(&mut self, id: SessionId, now_us: u64) {
        let uptime_us = self.uptime_at(now_us);
        if let Some(session) = self.sessions.get_mut(&id) {
            session.state = State::Dead { since_us: now_us, uptime_us };
        }
    }

    /// Expects only that the session is gone by the end of the run.
    pub(crate) fn abandon(&mut self, id: SessionId) {
        self.sessions.remove(&id);
    }

    pub(crate) fn abandon_all(&mut self) {
        self.sessions.retain(|_, session| !matches!(session.state, State::Live { .. }));
    }

    fn uptime_at(&self, now_us: u64) -> u64 {
        self.uptime_us + GAP_US_MAX.min(now_us - self.last_commit.1)
    }

    pub(super) fn check(
        &mut self,
        world: &World,
        latest: &Tree,
        conditions: &Conditions,
        history: &mut Checker,
    ) {
        let (now_us, zxid) = (world.now_us, latest.zxid().0);
        if zxid == self.last_commit.0 {
            return;
        }
        self.uptime_us = self.uptime_at(now_us);
        self.last_commit = (zxid, now_us);
        if !latest.has(Feature::SessionLimits) {
            self.unbounded_until_us = now_us;
        }

        self.sessions.retain(|id, Session { opened, timeout_us, state }| {
            let exists = zxid < *opened || latest.session(*id).is_some();
            let bound_us = 2 * *timeout_us + MARGIN_US;
            let describe = || format!("session {id}, whose timeout is {}", seconds(*timeout_us));

            match *state {
                State::Live { is_diligent } if !exists => {
                    let since_us = now_us.saturating_sub(bound_us);
                    let could_renew = is_diligent && conditions.has_majority(since_us);
                    if could_renew || conditions.is_calm(since_us) {
                        history.violation(format!("a live client has lost {}", describe()));
                    }
                }
                State::Dead { since_us, uptime_us } if exists => {
                    let is_calm = conditions.is_calm(since_us);
                    let is_overdue = if is_calm {
                        now_us - since_us > *timeout_us + CALM_MARGIN_US
                    } else {
                        self.unbounded_until_us < since_us && self.uptime_us > uptime_us + bound_us
                    };
                    if is_overdue && conditions.majority_remembers(since_us) {
                        let queued = QueuedWrites::of_leader(world).filter(|_| !is_calm);
                        *state = State::Overdue { since_us, queued };
                    }
                }
                _ => {}
            }

            if let State::Overdue { since_us, queued } = *state
                && exists
                && !queued.is_some_and(|queued| queued.is_waiting(world, latest))
            {
                let (session, since) = (describe(), seconds(since_us));
                history.violation(format!("a client dead since {since} keeps {session}"));
            }
            exists
        });
    }
}
