//! Tells the watchdog about the stages that depend on other nodes, and the router about the
//! transfers among them.
//!
//! The stages only have work while the node is in contact with a leader that has a quorum. A node
//! without one is [isolated](crate::node::NodeCluster::is_isolated), not stuck.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use crate::node::Node;
use crate::watchdog::{Stage, WorkTracker};

/// A transfer that has not moved for this many milliseconds no longer fills the node's link. A
/// large call shows its progress about once per second.
const TRANSFER_SILENCE_MS: u64 = 3_000;

/// Samples the stages until the node stops.
pub(super) async fn run(node: Node) {
    let watchdog = &node.inner.watchdog;
    let mut replicating = SampledWork::new(watchdog.work(Stage::Replicating));
    let mut link_probes = SampledWork::new(watchdog.link_probes());
    let mut transfers = TransferWatch::default();

    loop {
        tokio::time::sleep(node.timing().check).await;
        let has_leader = node.leadership().leader.is_some()
            && node.cluster().leaderless_ms() <= node.timing().lease_ms();

        // A transfer that is moving can delay the probes.
        transfers.update_router(&node);
        let are_probes_failing = are_probes_failing(&node);
        link_probes.record(has_leader && are_probes_failing, transfer_position(&node));

        // Small entries still arrive over a link that loses large packets. They say nothing about
        // the writes that this node is trying to send to the leader.
        let own_writes = node.inner.applier.outbox.seqs();
        if node.is_leading() {
            replicating.record(has_leader && is_behind(&node), commit_position(&node));
        } else if are_probes_failing && !own_writes.is_empty() {
            replicating.record(has_leader, own_writes.start + transfer_position(&node));
        } else {
            replicating.record(has_leader && is_behind(&node), receiving_position(&node));
        }

        let is_reporting = has_leader && node.inner.sessions.reports.is_awaiting_leader();
        watchdog.work(Stage::Reporting).set_pending(is_reporting);
    }
}

/// Finds out whether a long transfer to this node may be filling its link.
#[derive(Default)]
struct TransferWatch {
    large_calls: Movement,
    entries: Movement,
    is_busy: bool,
}

impl TransferWatch {
    fn update_router(&mut self, node: &Node) {
        let now_ms = node.now_ms();
        let large_call_steps = node.inner.health.transfer_steps.load(Relaxed);
        let is_call_arriving = self.large_calls.is_recent(large_call_steps, now_ms);

        // Entries keep arriving at every follower, but only at one that lags do they queue up.
        let is_lagging = !node.is_leading()
            && node.consensus().awaits_replication()
            && node.consensus().age_ms().is_none_or(|age_ms| age_ms > node.timing().lease_ms());
        if !is_lagging {
            self.entries = Movement::default();
        }
        let are_entries_arriving =
            self.entries.is_recent(node.consensus().last_log_index().unwrap_or(0), now_ms);

        let is_busy = node.inner.snapshots.receiving().is_pending()
            || is_call_arriving
            || are_entries_arriving;
        if std::mem::replace(&mut self.is_busy, is_busy) != is_busy {
            node.inner.peers.router.set_busy(is_busy);
        }
    }
}

/// A number that changes while something arrives.
#[derive(Default)]
struct Movement {
    position: Option<u64>,
    changed_ms: Option<u64>,
}

impl Movement {
    /// Records `position`, and returns whether it has changed recently.
    fn is_recent(&mut self, position: u64, now_ms: u64) -> bool {
        if self.position.replace(position).is_some_and(|previous| previous != position) {
            self.changed_ms = Some(now_ms);
        }
        self.changed_ms.is_some_and(|changed_ms| now_ms - changed_ms <= TRANSFER_SILENCE_MS)
    }
}

/// Work whose progress shows in a number that changes.
struct SampledWork<'a> {
    tracker: &'a WorkTracker,
    position: Option<u64>,
}

impl SampledWork<'_> {
    fn new(tracker: &WorkTracker) -> SampledWork<'_> {
        SampledWork { tracker, position: None }
    }

    fn record(&mut self, is_pending: bool, position: u64) {
        if self.position.replace(position) != Some(position) {
            self.tracker.record_progress();
        }
        self.tracker.set_pending(is_pending);
    }
}

/// Returns a number that changes whenever a part of a large message or of a snapshot arrives.
fn transfer_position(node: &Node) -> u64 {
    let snapshot_chunks = node.inner.snapshots.receiving().completed();
    snapshot_chunks + node.inner.health.transfer_steps.load(Relaxed)
}

/// Like [`transfer_position`], and also for every log entry.
pub(super) fn receiving_position(node: &Node) -> u64 {
    transfer_position(node) + node.consensus().last_log_index().unwrap_or(0)
}

/// Returns a number that changes whenever the leader gets closer to a commit. Its own appends do
/// not count, because it can append without end.
fn commit_position(node: &Node) -> u64 {
    let follower_steps = node.inner.health.follower_steps.load(Relaxed);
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
