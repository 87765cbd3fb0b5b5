//! The checkers that judge every generated run. tests/README.md maps the guarantees to them.

mod drains;
mod mirrors;
mod model;
mod sessions;
mod states;
mod writes;

use std::collections::BTreeMap;

use roost::tree::Tree;
use roost::types::NodeId;

use super::moments::Moment;
use crate::check::Checker;
use crate::faults::Conditions;
use crate::timeline::seconds;
use crate::world::World;
use drains::Notified;
pub(super) use mirrors::Mirror;
pub(super) use model::{Filter, Item, Scope, UNPARSABLE, View, describe_instance, text};
use sessions::Sessions;
pub(super) use states::States;
use writes::Writes;
pub(super) use writes::{LOCK, Outcome, Write, lock_holder};

/// How long a request may take while there is no fault at all.
const CALM_RESPONSE_US: u64 = 2_000_000;
/// How long a request may take while a majority is connected, however slow its disks are.
const RESPONSE_US: u64 = 30_000_000;

#[derive(Default)]
pub(super) struct Checkers {
    pub(super) conditions: Conditions,
    /// Checks order, linearizability and watches, and collects the violations of all checkers.
    pub(super) history: Checker,
    pub(super) writes: Writes,
    pub(super) sessions: Sessions,
    pub(super) mirrors: Vec<Mirror>,
    pub(super) states: States,
    notified: Vec<Notified>,
    step_us: u64,
    pub(super) counts: BTreeMap<&'static str, u64>,
}

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Served,
    /// The node has returned a temporary error, or has closed the connection.
    Failed,
    /// The client has stopped waiting.
    TimedOut,
}

impl Checkers {
    pub(super) fn new(states: States, step_ms: u64) -> Checkers {
        Checkers { states, step_us: step_ms * 1_000, ..Checkers::default() }
    }

    pub(super) fn record(&mut self, moment: Moment) {
        self.count(moment.name());
    }

    pub(super) fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    pub(super) fn step(&mut self, world: &World, latest: &Tree) {
        self.sessions.check(world, latest, &self.conditions, &mut self.history);
        self.check_drains(world.now_us);
    }

    /// Checks that a node that belongs to a connected majority has served a request.
    pub(super) fn check_progress(
        &mut self,
        client: &str,
        node: NodeId,
        sent_us: u64,
        now_us: u64,
        ending: Ending,
    ) {
        if !self.conditions.must_serve(node, sent_us) {
            return;
        }

        self.count("request that had to be served");
        let limit_us =
            if self.conditions.is_calm(sent_us) { CALM_RESPONSE_US } else { RESPONSE_US };
        if ending == Ending::Failed || now_us - sent_us > limit_us {
            self.history.violation(format!(
                "no progress: the request of {client} at node {node} ended as {ending:?} after {}",
                seconds(now_us - sent_us)
            ));
        }
    }

    /// Checks the whole history, once the cluster has come to rest.
    pub(super) fn finish(&mut self, latest: &Tree) {
        self.history.finish(latest);
        for violation in self.writes.check(&self.history, &self.conditions, &self.states) {
            self.history.violation(violation);
        }
    }
}
