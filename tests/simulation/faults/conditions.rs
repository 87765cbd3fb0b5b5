//! What the faults so far excuse. The checkers of progress ask this, and never the nodes.

use std::collections::BTreeMap;

use roost::types::NodeId;

use super::Kind;
use crate::world::World;

/// How long the cluster may take to adapt to a fault, or to recover from one.
const SETTLING_US: u64 = 10_000_000;
/// How long a node may take to get the leader's list of overdue sessions after a cut has ended. The
/// leader sends it every 0.5 s.
const HEARING_US: u64 = 600_000;

/// The times until which the faults excuse something, in µs.
#[derive(Default)]
pub(crate) struct Conditions {
    /// Requests may be slow.
    slow_until_us: u64,
    /// Requests may fail at any node.
    unsettled_until_us: u64,
    /// Requests may fail at these nodes.
    impaired_until_us: BTreeMap<NodeId, u64>,
    /// When each node last lost what it had only in memory.
    forgot_us: BTreeMap<NodeId, u64>,
    /// When each node was last cut off from all others.
    cut_off_us: BTreeMap<NodeId, u64>,
    nodes: Vec<NodeId>,
    /// The start and the end of each period in which some node was not reading its sockets.
    pauses: Vec<(u64, u64)>,
}

/// Returns whether a fault may only slow requests down.
fn is_mild(kind: Kind) -> bool {
    matches!(kind, Kind::Latency | Kind::SlowDisk | Kind::ClockJump | Kind::Backlog)
}

impl Conditions {
    /// Records that a fault starts or ends.
    pub(super) fn record_change(&mut self, now_us: u64, kind: Kind) {
        if !is_mild(kind) {
            self.unsettled_until_us = now_us + SETTLING_US;
        }
    }

    /// Records that a fault of `node` is active during this step.
    pub(super) fn record_active(&mut self, world: &World, kind: Kind, node: NodeId) {
        let now_us = world.now_us;
        self.nodes = world.ids();
        if kind != Kind::ClockJump {
            self.slow_until_us = now_us + SETTLING_US;
        }

        // These faults cause repeated failures, or affect every node.
        let is_global =
            matches!(kind, Kind::PacketLoss | Kind::Damage | Kind::FullDisk | Kind::Replacement);
        for id in self.nodes.iter().filter(|id| is_global || **id == node && !is_mild(kind)) {
            self.impaired_until_us.insert(*id, now_us + SETTLING_US);
            if matches!(kind, Kind::Crash | Kind::PowerFailure | Kind::Replacement) {
                self.forgot_us.insert(*id, now_us);
            }
        }

        // Nobody can count the time in which the leader's clock has stood still.
        if kind == Kind::Suspension {
            self.forgot_us.extend(self.nodes.iter().map(|id| (*id, now_us)));
        }

        if matches!(kind, Kind::Isolation | Kind::OutgoingCut | Kind::IncomingCut) {
            self.record_cut_off(world, node);
        }

        if matches!(kind, Kind::Pause | Kind::Suspension) {
            match self.pauses.last_mut() {
                Some((_, end_us)) if now_us - *end_us < 100_000 => *end_us = now_us,
                _ => self.pauses.push((now_us, now_us)),
            }
        }
    }

    /// Records that `node` is cut off. If it is the leader, its successor may have to rely on a
    /// node that has only just returned. Guarantee 15 then lets the count of a silent session start
    /// over.
    fn record_cut_off(&mut self, world: &World, node: NodeId) {
        let now_us = world.now_us;
        let is_recent = |at_us: &u64| now_us - at_us < HEARING_US;
        let is_new = !self.cut_off_us.insert(node, now_us).as_ref().is_some_and(is_recent);

        let unavailable = self.cut_off_us.values().filter(|at_us| is_recent(at_us)).count();
        let lacks_majority = unavailable > 1 && 2 * unavailable >= self.nodes.len();
        if is_new && lacks_majority && world.leader() == Some(node) {
            self.forgot_us.extend(self.nodes.iter().map(|id| (*id, now_us)));
        }
    }

    /// Returns whether no fault has had any effect since `since_us`.
    pub(crate) fn is_calm(&self, since_us: u64) -> bool {
        self.slow_until_us <= since_us
    }

    /// Returns whether the same majority has been running and connected since `since_us`.
    pub(crate) fn has_majority(&self, since_us: u64) -> bool {
        self.is_majority_before(&self.impaired_until_us, since_us)
    }

    /// Returns whether `node` has to serve a request that was sent at `since_us`.
    pub(crate) fn must_serve(&self, node: NodeId, since_us: u64) -> bool {
        let is_sound = self.impaired_until_us.get(&node).is_none_or(|until| *until <= since_us);
        is_sound && self.unsettled_until_us <= since_us && self.has_majority(since_us)
    }

    /// Returns whether a majority has kept its memory since `since_us`.
    pub(crate) fn majority_remembers(&self, since_us: u64) -> bool {
        self.is_majority_before(&self.forgot_us, since_us)
    }

    fn is_majority_before(&self, times: &BTreeMap<NodeId, u64>, since_us: u64) -> bool {
        let later = self.nodes.iter().filter(|id| times.get(id) > Some(&since_us)).count();
        later == 0 || 2 * later < self.nodes.len()
    }

    /// Returns the end of the first period of `length_us` after `from_us` without a paused node.
    pub(crate) fn end_of_unpaused(&self, from_us: u64, length_us: u64) -> u64 {
        self.pauses.iter().fold(from_us + length_us, |until_us, (start_us, end_us)| {
            if *start_us < until_us { until_us.max(end_us + length_us) } else { until_us }
        })
    }
}
