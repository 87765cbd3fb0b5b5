//! What the voters tell a node whose work is waiting, and whether they could do without it.
//!
//! The messages are small, and share the connection of the heartbeats. A node whose larger messages
//! are lost therefore still gets its answer.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use roost_core::types::NodeId;

use super::stages::receiving_position;
use crate::node::Node;
use crate::peer::CallKind;
use crate::watchdog::Stage;

/// A voter only counts as healthy if the asking node has waited this many times as long as the
/// voter does. An election takes five syncs, so it then costs at most half of the time already
/// lost.
const HEALTHY_FACTOR: u64 = 10;
/// A node that has given way counts as unhealthy for this many times the limit for stuck work. If
/// the load was the cause, the leadership would otherwise move in circles.
const RECOVERY_FACTOR: u64 = 4;

/// The request, which is an empty JSON object because version 0.8.0 expects one.
const REQUEST: Bytes = Bytes::from_static(b"{}");

/// A member's response. It is sent as JSON, so later versions can add fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct ProgressReport {
    /// Whether the member may be elected, and none of its local stages is close to being stuck.
    is_healthy: bool,
    /// Changes whenever the member receives a part of the log or of a snapshot.
    position: u64,
    /// How long its last sync took, or its local stages have been waiting, in milliseconds.
    #[serde(rename = "commit_ms")]
    delay_ms: u64,
    /// The members that its probes reach, with the round trip in milliseconds if that is known.
    round_trips_ms: BTreeMap<NodeId, Option<u64>>,
}

/// Handles another node's request for this node's report.
pub(crate) fn serve(node: &Node) -> Result<Bytes, String> {
    // This node may be idle on the same stalled storage. The next report then shows that.
    node.inner.wal.request_probe();

    let stuck_ms = node.timing().stuck_ms;
    let local_stages = Stage::ALL.into_iter().filter(|stage| stage.is_local());
    let waiting_ms = local_stages.map(|stage| node.inner.watchdog.wait_ms(stage)).fold(0, u64::max);

    let gave_way_at = *node.inner.health.gave_way_at.lock();
    let has_recovered =
        gave_way_at.is_none_or(|at| node.monotonic_time() >= at + RECOVERY_FACTOR * stuck_ms);
    let may_lead = has_recovered && node.cluster().is_participating() && node.fatal().is_none();

    let report = ProgressReport {
        is_healthy: may_lead && waiting_ms < stuck_ms / 2,
        position: receiving_position(node),
        delay_ms: waiting_ms.max(node.inner.wal.last_sync_ms()),
        round_trips_ms: node.inner.peers.router.round_trips_ms(),
    };
    serde_json::to_vec(&report).map(Bytes::from).map_err(|err| err.to_string())
}

/// What a node knows about the other voters.
pub(super) struct Voters {
    quorum: usize,
    /// The reports of those that have responded. Versions before 0.8.0 never do.
    reports: BTreeMap<NodeId, ProgressReport>,
}

/// Collects the reports of the other voters.
pub(super) async fn poll_voters(node: &Node) -> Voters {
    let consensus = node.consensus();
    let fetch = async |voter: &NodeId| {
        let response = consensus.call_beside_heartbeats(*voter, CallKind::Progress, REQUEST).await;
        Some((*voter, serde_json::from_slice(&response.ok()?).ok()?))
    };

    let voters = consensus.voters();
    let responses = join_all(voters.iter().filter(|voter| **voter != node.id()).map(fetch)).await;
    Voters { quorum: voters.len() / 2 + 1, reports: responses.into_iter().flatten().collect() }
}

impl Voters {
    /// Returns each voter's [`ProgressReport::position`].
    pub(super) fn positions(&self) -> BTreeMap<NodeId, u64> {
        self.reports.iter().map(|(voter, report)| (*voter, report.position)).collect()
    }

    /// Returns a voter that could lead a healthy majority without any help from the asking node,
    /// whose own work has waited for `waiting_ms`.
    pub(super) fn successor(&self, waiting_ms: u64) -> Option<NodeId> {
        let is_healthy = |voter: &NodeId| {
            let report = self.reports.get(voter);
            report.is_some_and(|it| it.is_healthy && it.delay_ms <= waiting_ms / HEALTHY_FACTOR)
        };
        let has_majority = |voter: &NodeId| {
            let reached = self.reports[voter].round_trips_ms.keys();
            1 + reached.filter(|other| is_healthy(other)).count() >= self.quorum
        };

        self.reports.keys().copied().filter(is_healthy).find(has_majority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what node 1 learns from the others of `count` healthy voters.
    fn voters(count: NodeId, is_linked: impl Fn(NodeId, NodeId) -> bool) -> Voters {
        let report = |from: NodeId| {
            let reached = (1..=count).filter(|to| *to != from && is_linked(from, *to));
            let round_trips_ms = reached.map(|to| (to, Some(1))).collect();
            (from, ProgressReport { is_healthy: true, position: 0, delay_ms: 5, round_trips_ms })
        };
        Voters { quorum: count as usize / 2 + 1, reports: (2..=count).map(report).collect() }
    }

    #[test]
    fn a_successor_needs_a_healthy_majority_without_the_asking_node() {
        let mut three = voters(3, |_, _| true);
        assert_eq!(three.successor(2_500), Some(2));
        three.reports.get_mut(&3).unwrap().is_healthy = false;
        assert_eq!(three.successor(2_500), None);

        let only_through_this_node = voters(3, |_, to| to == 1);
        assert_eq!(only_through_this_node.successor(2_500), None);

        let mut five = voters(5, |_, _| true);
        five.reports.remove(&2);
        assert_eq!(five.successor(2_500), Some(3));
        five.reports.remove(&3);
        assert_eq!(five.successor(2_500), None);
    }

    #[test]
    fn slow_voters_only_replace_a_node_that_is_much_slower() {
        let mut slow = voters(3, |_, _| true);
        slow.reports.values_mut().for_each(|report| report.delay_ms = 1_000);

        assert_eq!(slow.successor(4_500), None);
        assert_eq!(slow.successor(10_000), Some(2));
    }
}
