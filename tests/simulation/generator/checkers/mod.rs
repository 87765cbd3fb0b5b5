//! The checkers that judge every generated run. tests/README.md maps the guarantees to them.

mod sessions;
mod writes;

use std::collections::BTreeMap;

use roost::tree::Tree;
use roost::types::NodeId;

use crate::check::Checker;
use crate::faults::Conditions;
use crate::timeline::seconds;
use sessions::Sessions;
use writes::Writes;
pub(super) use writes::{Outcome, Write};

/// How long a request may take while there is no fault at all.
const CALM_RESPONSE_US: u64 = 2_000_000;
/// How long a request may take while a majority is connected, however slow its disks are.
const RESPONSE_US: u64 = 30_000_000;

/// A subscriber's copy of some znodes: their data and version, by path.
pub(super) type Mirror = BTreeMap<String, (Vec<u8>, i32)>;

#[derive(Default)]
pub(super) struct Checkers {
    pub(super) conditions: Conditions,
    /// Checks order, linearizability and watches, and collects the violations of all checkers.
    pub(super) history: Checker,
    pub(super) writes: Writes,
    pub(super) sessions: Sessions,
    pub(super) subscribers: BTreeMap<String, Mirror>,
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
    pub(super) fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    pub(super) fn step(&mut self, now_us: u64, latest: &Tree) {
        self.sessions.check(now_us, latest, &self.conditions, &mut self.history);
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

    pub(super) fn outdated_subscriber(&self, latest: &Tree) -> Option<String> {
        let current = latest.subtree("/k").map(|(path, znode)| {
            (path.to_string(), (znode.bytes().unwrap_or_default().to_vec(), znode.stat().version))
        });
        let current: Mirror = current.collect();

        let (name, mirror) = self.subscribers.iter().find(|(_, mirror)| **mirror != current)?;
        Some(format!("{name} has {mirror:?} instead of {current:?}"))
    }

    /// Checks the whole history, once the cluster has come to rest.
    pub(super) fn finish(&mut self, latest: &Tree) {
        self.history.finish(latest);
        for violation in self.writes.check(&self.history, &self.conditions) {
            self.history.violation(violation);
        }
    }
}
