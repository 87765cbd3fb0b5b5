//! The progress of all members, as the connections and openraft report it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use roost_core::types::NodeId;
use roost_net::clock::Clock;

use super::member::{MemberProgress, SnapshotTransfer};
use super::{CompactionPlan, LogView, ReplicationReport};
use crate::ordered_watch;

/// The shortest interval between two samples of the commit index, in milliseconds, which bounds
/// their number.
const COMMIT_INTERVAL_MS_MIN: u64 = 100;
/// A synced member that lacks this many bytes is reported as receiving them. Less would not explain
/// a wait.
const RECEIVING_BYTES_MIN: u64 = 64 << 10;

/// Tracks the other members while this node is the leader.
pub(in crate::raft) struct ProgressTracker {
    clock: Clock,
    /// How far behind a synced member may be, in milliseconds.
    stale_ms: u64,
    state: Mutex<TrackerState>,
    /// The members to which nothing more of the current attempt may be sent. Only changed while
    /// `state` is locked.
    interrupted: ordered_watch::Sender<BTreeSet<NodeId>>,
}

#[derive(Default)]
struct TrackerState {
    members: BTreeMap<NodeId, MemberProgress>,
    /// The commit index over the last `stale_ms`, oldest first.
    commits: VecDeque<CommitSample>,
    /// How much the log can still grow, if the disk is short of space.
    disk_room_bytes: Option<u64>,
    /// The highest index that openraft has been asked to purge. It never takes that back.
    scheduled_purge: Option<u64>,
    last_transfer_id: u64,
}

#[derive(Clone, Copy)]
struct CommitSample {
    at_ms: u64,
    index: u64,
    offset: u64,
}

impl TrackerState {
    /// Returns how many bytes per second have recently been committed.
    fn write_bytes_per_s(&self) -> u64 {
        let Some((first, last)) = self.commits.front().zip(self.commits.back()) else { return 0 };
        last.offset.saturating_sub(first.offset) * 1_000 / (last.at_ms - first.at_ms).max(1)
    }

    /// Records the commit index, and returns the one of `stale_ms` ago.
    fn record_commit(&mut self, log: &LogView<'_>, stale_ms: u64, now_ms: u64) -> u64 {
        let commits = &mut self.commits;
        if commits.back().is_none_or(|last| now_ms >= last.at_ms + COMMIT_INTERVAL_MS_MIN) {
            let offset = (log.offset)(log.committed);
            commits.push_back(CommitSample { at_ms: now_ms, index: log.committed, offset });
        }

        while commits.get(1).is_some_and(|second| now_ms - second.at_ms >= stale_ms) {
            commits.pop_front();
        }
        commits[0].index
    }

    /// Brings the members up to date with `log`.
    fn observe(&mut self, log: &LogView<'_>, stale_ms: u64, now_ms: u64) {
        // openraft can start a transfer before its metrics show the member, or the new leader.
        let is_member = |node| log.matched.as_ref().is_some_and(|it| it.contains_key(&node));
        self.members.retain(|node, member| is_member(*node) || member.transfer.is_some());
        let Some(matched) = &log.matched else {
            self.commits.clear();
            return;
        };

        let due_index = self.record_commit(log, stale_ms, now_ms);
        for (node, matched) in matched {
            let member = self.members.entry(*node).or_default();
            member.record_matched(*matched, log, now_ms);
            member.classify(*node, due_index, stale_ms, now_ms);
            member.sample(*node, log, now_ms);
        }
    }
}

impl ProgressTracker {
    pub(in crate::raft) fn new(clock: Clock, stale_ms: u64) -> ProgressTracker {
        let interrupted = ordered_watch::channel(BTreeSet::new()).0;
        ProgressTracker { clock, stale_ms, state: Mutex::default(), interrupted }
    }

    pub(super) fn disk_room_bytes(&self) -> Option<u64> {
        self.state.lock().disk_room_bytes
    }

    pub(super) fn set_disk_room_bytes(&self, room_bytes: Option<u64>) {
        self.state.lock().disk_room_bytes = room_bytes;
    }

    /// Records the outcome of a heartbeat to `node`.
    pub(in crate::raft) fn record_heartbeat(&self, node: NodeId, has_succeeded: bool) {
        let mut state = self.state.lock();
        state.members.entry(node).or_default().record_heartbeat(has_succeeded, self.clock.now_ms());
    }

    /// Returns whether `node` has to wait for its next snapshot.
    pub(in crate::raft) fn is_paused(&self, node: NodeId) -> bool {
        let state = self.state.lock();
        let member = state.members.get(&node);
        member.is_some_and(|it| it.is_paused(state.write_bytes_per_s(), self.clock.now_ms()))
    }

    /// Records that a snapshot of `bytes`, which covers the log up to `index`, is being sent to
    /// `node`. The log after it is kept from now on.
    pub(in crate::raft) fn begin_transfer(
        self: &Arc<Self>,
        node: NodeId,
        index: u64,
        bytes: u64,
    ) -> TransferGuard {
        let mut state = self.state.lock();
        state.last_transfer_id += 1;
        let id = state.last_transfer_id;

        let transfer = SnapshotTransfer { id, index, bytes, sent_bytes: 0 };
        state.members.entry(node).or_default().begin_transfer(transfer, self.clock.now_ms());
        self.interrupted.send_if_modified(|interrupted| interrupted.remove(&node));
        TransferGuard { tracker: self.clone(), node, id, is_installed: false }
    }

    /// Waits until nothing more of the current attempt may be sent to `node`.
    pub(in crate::raft) async fn wait_for_interruption(&self, node: NodeId) {
        let mut interrupted = self.interrupted.subscribe();
        interrupted.wait_for(|nodes| nodes.contains(&node)).await.expect("`self` holds the sender");
    }

    /// Decides what to do about the log, and interrupts the members that are in the way.
    pub(super) fn plan(&self, log: &LogView<'_>) -> CompactionPlan {
        let state = &mut *self.state.lock();
        let now_ms = self.clock.now_ms();
        state.observe(log, self.stale_ms, now_ms);

        let mut plan = CompactionPlan::default();
        for member in state.members.values_mut() {
            plan.needs_snapshot |= member.requests_snapshot(log, now_ms);
        }
        let Some(retention) = &log.retention else { return plan };

        plan.purge_index = retention.purge_index();
        let mut released = Vec::new();
        for (node, member) in &mut state.members {
            match member.retained_index(*node, retention, log, now_ms) {
                Some(index) => plan.purge_index = plan.purge_index.min(Some(index)),
                None => released.push(*node),
            }
        }
        state.scheduled_purge = state.scheduled_purge.max(plan.purge_index);

        // The stream to a silent member is left to its timeouts unless the disk is short of space,
        // because that member may only be paused.
        let is_short = retention.disk_room_bytes.is_some();
        let is_in_the_way = |node: &NodeId| {
            let member = &state.members[node];
            if member.transfer.is_some() {
                return member.is_abandoned && is_short;
            }
            let position = member.position();
            let holds_purge =
                position.is_some() && (log.purged..state.scheduled_purge).contains(&position);
            holds_purge && (member.is_abandoned || is_short)
        };
        let interrupted: BTreeSet<NodeId> = released.into_iter().filter(is_in_the_way).collect();
        self.interrupted.send_if_modified(|previous| {
            std::mem::replace(previous, interrupted.clone()) != interrupted
        });
        plan
    }

    /// Describes the other members. Returns `None` unless this node is the leader.
    pub(super) fn report(&self, log: &LogView<'_>) -> Option<ReplicationReport> {
        log.matched.as_ref()?;
        let mut state = self.state.lock();
        let now_ms = self.clock.now_ms();
        state.observe(log, self.stale_ms, now_ms);

        let mut report = ReplicationReport::default();
        for (node, member) in &state.members {
            let progress = member.describe(*node, log, now_ms);
            if member.is_catching_up(self.stale_ms, now_ms) {
                report.catching_up.push(progress);
            } else if member.is_synced() {
                report.synced.insert(*node);
                if progress.remaining_bytes >= Some(RECEIVING_BYTES_MIN) {
                    report.receiving.push(progress);
                }
            }
        }
        Some(report)
    }
}

/// A snapshot that is being sent. Dropping the guard ends the transfer.
pub(in crate::raft) struct TransferGuard {
    tracker: Arc<ProgressTracker>,
    node: NodeId,
    id: u64,
    is_installed: bool,
}

impl TransferGuard {
    /// Calls `update` with the member and the time, unless another transfer has replaced this one.
    fn with_member<T>(&self, update: impl FnOnce(&mut MemberProgress, u64) -> T) -> Option<T> {
        let mut state = self.tracker.state.lock();
        let member = state.members.get_mut(&self.node)?;
        member.transfer.filter(|transfer| transfer.id == self.id)?;
        Some(update(member, self.tracker.clock.now_ms()))
    }

    /// Returns whether the leader has stopped keeping the entries that follow the snapshot.
    pub(in crate::raft) fn is_abandoned(&self) -> bool {
        self.with_member(|member, _| member.is_abandoned) == Some(true)
    }

    pub(in crate::raft) fn record_sent(&self, bytes: usize) {
        self.with_member(|member, now_ms| member.record_sent(bytes as u64, now_ms));
    }

    /// Ends the transfer, which has succeeded.
    pub(in crate::raft) fn finish(mut self) {
        self.is_installed = true;
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        self.with_member(|member, now_ms| member.end_transfer(self.is_installed, now_ms));
    }
}
