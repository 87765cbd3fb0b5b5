//! Finds out whether the other voters could do without this node, and makes a leader that is stuck
//! give way if they could.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use roost_core::types::NodeId;

use super::reports::{Voters, poll_voters};
use crate::node::Node;
use crate::watchdog::{Stage, StuckStage};

/// The name under which log filters know this module.
const LOG_TARGET: &str = "roost_cluster::node::progress::replacement";

/// Runs until the node stops. A node whose work is getting done sends nothing.
pub(super) async fn run(node: Node) {
    let watchdog = &node.inner.watchdog;
    let timing = node.timing();
    let mut positions = BTreeMap::new();
    let mut healthy_since = None;

    loop {
        let _poll = watchdog.polls().begin();
        tokio::time::sleep(timing.check).await;

        // Start early, so that the answer is there by the time that the work counts as stuck.
        let waiting_ms = longest_wait_ms(&node);
        if waiting_ms < timing.stuck_ms / 2 {
            healthy_since = None;
            watchdog.set_replaceable(false);
            continue;
        }

        let polled_at = node.monotonic_time();
        let voters = poll_voters(&node).await;
        record_follower_progress(&node, &voters, &mut positions);

        // The others have to stay healthy for a lease. When a common cause ends, they can recover a
        // moment before this node does.
        let successor = voters.successor(waiting_ms);
        healthy_since = successor.and(healthy_since.or(Some(polled_at)));
        let is_settled = |since| node.monotonic_time() >= since + timing.lease_ms();
        let successor = successor.filter(|_| healthy_since.is_some_and(is_settled));

        watchdog.set_replaceable(successor.is_some());
        if let Some((stuck, successor)) = reason_to_give_way(&node).zip(successor) {
            give_way(&node, stuck, successor).await;
        }
    }
}

/// Returns the longest wait that could make this node withdraw or give way, in milliseconds.
fn longest_wait_ms(node: &Node) -> u64 {
    let watchdog = &node.inner.watchdog;
    let links_ms = if node.is_leading() { watchdog.wait_ms(Stage::Replicating) } else { 0 };
    Stage::ALL.into_iter().map(|stage| watchdog.work_wait_ms(stage)).fold(links_ms, u64::max)
}

/// Counts it as progress of the leader if a follower has received something since the last poll. A
/// large entry on a slow link is not committed for a long time, but it is moving.
fn record_follower_progress(node: &Node, voters: &Voters, positions: &mut BTreeMap<NodeId, u64>) {
    let previous = std::mem::replace(positions, voters.positions());
    let has_moved = |(voter, now): (&NodeId, &u64)| previous.get(voter).is_some_and(|it| it != now);
    if positions.iter().any(has_moved) {
        node.inner.health.follower_steps.fetch_add(1, Relaxed);
    }
}

/// Returns why this node should not remain the leader, if it is the leader.
///
/// Besides stuck work, failing probes of its links count. Large writes may be stuck on their way to
/// the leader, which cannot see them. Giving way is then merely a change of route, and the node
/// keeps its clients.
fn reason_to_give_way(node: &Node) -> Option<StuckStage> {
    if !node.is_leading() || node.consensus().has_resigned() {
        return None;
    }
    let stuck_links = || node.stuck().filter(|stuck| stuck.stage == Stage::Replicating);
    node.withdrawn_stage().or_else(stuck_links)
}

async fn give_way(node: &Node, stuck: StuckStage, successor: NodeId) {
    tracing::warn!(
        target: LOG_TARGET,
        successor,
        "giving up the leadership, because this node is {stuck}"
    );
    *node.inner.health.gave_way_at.lock() = Some(node.monotonic_time());
    node.consensus().resign(node.leadership().term, successor).await;
}
