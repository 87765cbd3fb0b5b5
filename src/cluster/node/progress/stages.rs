//! Tells the watchdog about the stages that depend on other nodes.
//!
//! They only have work while the node is in contact with a leader that has a quorum. A node without
//! one is [isolated](crate::node::NodeCluster::is_isolated), not stuck.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::node::Node;
use crate::watchdog::Stage;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// Samples the stages until the node stops.
pub(super) async fn run(node: Node) {
    let replicating = node.inner.watchdog.work(Stage::Replicating);
    let reporting = node.inner.watchdog.work(Stage::Reporting);
    let mut last_position = None;

    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let has_leader = node.leadership().leader.is_some()
            && node.cluster().leaderless_ms() <= node.cluster().lease_ms();

        // Small entries still get through a link that loses the probes, so they prove nothing then.
        let are_probes_failing = are_probes_failing(&node);
        let position = if are_probes_failing {
            transfer_position(&node)
        } else if node.is_leading() {
            commit_position(&node)
        } else {
            receiving_position(&node)
        };
        if last_position.replace(position) != Some(position) {
            replicating.record_progress();
        }

        replicating.set_pending(has_leader && (are_probes_failing || is_behind(&node)));
        reporting.set_pending(has_leader && node.inner.sessions.reports.is_awaiting_leader());
    }
}

/// Returns a number that changes whenever a part of a large message or of a snapshot arrives.
fn transfer_position(node: &Node) -> u64 {
    let snapshot_chunks = node.inner.snapshots.receiving().completed();
    snapshot_chunks + node.inner.progress.transfer_steps.load(Relaxed)
}

/// Like [`transfer_position`], and also for every log entry.
pub(super) fn receiving_position(node: &Node) -> u64 {
    transfer_position(node) + node.consensus().last_log_index().unwrap_or(0)
}

/// Returns a number that changes whenever the leader gets closer to a commit. Its own appends do
/// not count, because it can append without end.
fn commit_position(node: &Node) -> u64 {
    let follower_steps = node.inner.progress.follower_steps.load(Relaxed);
    follower_steps + node.consensus().committed_index().unwrap_or(0)
}

/// Returns whether entries are waiting to be replicated.
fn is_behind(node: &Node) -> bool {
    // Installing a snapshot takes as long as the state is large, and shows no progress meanwhile.
    node.consensus().awaits_replication() && !node.inner.snapshots.receiving().is_pending()
}

/// Returns whether the probes of the links show that entries would not get through. In a quiet
/// cluster, nothing else does.
fn are_probes_failing(node: &Node) -> bool {
    let mut reached: BTreeSet<_> = node.inner.peers.router.round_trips_ms().into_keys().collect();
    if node.leadership().leader.is_some_and(|leader| reached.contains(&leader)) {
        return false;
    }

    // A follower that reaches a quorum leaves the fault to the leader.
    reached.insert(node.id());
    let voters = node.consensus().voters();
    voters.intersection(&reached).count() <= voters.len() / 2
}
