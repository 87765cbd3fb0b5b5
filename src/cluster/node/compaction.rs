//! Decides when a node takes a snapshot, which lets it compact its log.
//!
//! A starting node loads its latest snapshot and replays the rest of the log. The size of that rest
//! determines the disk usage, and the number of changes in it determines the start time. Both are
//! kept proportional to the state, so that snapshots remain a constant fraction of the cost of
//! writes. A node that is short of disk space compacts sooner, and keeps only those entries for
//! followers that it can afford.
//!
//! A quiet node would take days to reach those thresholds. It therefore also takes a snapshot a
//! minute after the last one if the tree has changed, so that sled holds a recent tree. The
//! interval grows with the state, so that these snapshots stay within a budget of bytes per second.
//!
//! A node takes no snapshot when it stops. That would delay the shutdown, and it would not help
//! after a crash.

use std::sync::atomic::Ordering;
use std::time::Duration;

use roost_core::tree::Tree;
use roost_core::types::NodeId;

use super::{Inner, Node};

/// The delay before a failed snapshot is retried, in milliseconds. Retrying is cheap while the disk
/// is full.
const RETRY_MS: u64 = 10_000;
/// Like [`RETRY_MS`], while writes are waiting for the snapshot.
const URGENT_RETRY_MS: u64 = 1_000;
/// The number of changes that triggers a snapshot of a small state. Replaying them takes a fraction
/// of a second.
const CHANGES_MIN: u64 = 10_000;
/// An operator who configures a larger log wants fewer snapshots, so one change is allowed for each
/// this many bytes of it.
const LOG_BYTES_PER_CHANGE: u64 = 8 << 10;
/// The minimum interval between snapshots that the number of changes triggers, in milliseconds. A
/// burst of writes would otherwise cause several per second.
const INTERVAL_MS_MIN: u64 = 5_000;
/// Replaying one change takes about as long as loading this many records from a snapshot.
const RECORDS_PER_CHANGE: u64 = 8;
/// A node that takes snapshots early, to shorten its next start, writes at most this many records
/// per millisecond on average. That costs a few percent of a core.
const EARLY_RECORDS_PER_MS_MAX: u64 = 20;
/// The time after the last snapshot at which any change to the tree triggers the next one, in
/// milliseconds.
const PERIODIC_INTERVAL_MS: u64 = 60_000;
/// Those snapshots write at most this many bytes per millisecond on average, which is under 1 GB a
/// day.
const PERIODIC_BYTES_PER_MS_MAX: u64 = 10;
/// The approximate size of a compressed record without its data, in bytes.
const RECORD_BYTES: u64 = 50;

/// An amount of log, or the size of a state in the same units.
#[derive(Clone, Copy, Debug, Default)]
struct LogAmount {
    bytes: u64,
    changes: u64,
}

impl LogAmount {
    /// Returns the least amount of log that could have built `tree`.
    fn of_state(tree: &Tree) -> LogAmount {
        let records = tree.znode_count() + tree.session_count();
        LogAmount { bytes: tree.data_bytes(), changes: records as u64 }
    }
}

/// Tracks how much of the log a node has applied since its last snapshot.
struct SnapshotSchedule {
    node: NodeId,
    log_bytes_min: u64,
    /// The log that had been applied when the last snapshot started.
    covered: LogAmount,
    last_attempt_ms: u64,
    /// The number of records in the last snapshot that this process started.
    last_records: u64,
}

impl SnapshotSchedule {
    fn new(node: NodeId, log_bytes_min: u64) -> SnapshotSchedule {
        let covered = LogAmount::default();
        SnapshotSchedule { node, log_bytes_min, covered, last_attempt_ms: 0, last_records: 0 }
    }

    /// Returns whether a snapshot is due. `applied` counts from the start of the process, and
    /// includes the log that was replayed then.
    fn is_due(&self, applied: LogAmount, state: LogAmount, now_ms: u64) -> bool {
        // Vary the thresholds by node id, so that the nodes do not all snapshot simultaneously.
        let stagger = |threshold: u64| threshold.saturating_add(threshold / 8 * (self.node % 4));
        let bytes_max = stagger(self.log_bytes_min.max(state.bytes));
        let changes_min = CHANGES_MIN.max(self.log_bytes_min / LOG_BYTES_PER_CHANGE);

        // A growing state always has more records than the log has changes. So if the last snapshot
        // was long enough ago, take one as soon as replaying would take longer than loading.
        let elapsed_ms = now_ms - self.last_attempt_ms;
        let may_be_early = elapsed_ms >= stagger(self.last_records / EARLY_RECORDS_PER_MS_MAX);
        let changes = if may_be_early { state.changes / RECORDS_PER_CHANGE } else { state.changes };
        let changes_max = stagger(changes_min.max(changes));

        let is_large = applied.bytes - self.covered.bytes >= bytes_max;
        let is_long = applied.changes - self.covered.changes >= changes_max;

        let budget_ms = (state.bytes + state.changes * RECORD_BYTES) / PERIODIC_BYTES_PER_MS_MAX;
        let is_old = applied.changes > self.covered.changes
            && elapsed_ms >= stagger(PERIODIC_INTERVAL_MS.max(budget_ms));

        is_large || is_old || (is_long && elapsed_ms >= INTERVAL_MS_MIN)
    }

    fn record_attempt(&mut self, applied: LogAmount, state: LogAmount, now_ms: u64) {
        self.last_records = state.changes;
        self.covered = applied;
        self.last_attempt_ms = now_ms;
    }
}

/// Checks every `interval` whether a snapshot is due, and starts it. Returns when Raft has stopped.
pub(super) async fn run(node: Node, log_bytes_min: u64, interval: Duration) {
    let Inner { applier, capacity, consensus, snapshots, .. } = &*node.inner;
    let mut schedule = SnapshotSchedule::new(node.id(), log_bytes_min);

    loop {
        tokio::time::sleep(interval).await;

        // Raft ignores a request for a snapshot while it is writing one.
        let stats = snapshots.stats();
        if stats.is_building {
            continue;
        }

        let applied = LogAmount {
            bytes: applier.counters.log_bytes.load(Ordering::Relaxed),
            changes: applier.counters.log_changes.load(Ordering::Relaxed),
        };
        let state = LogAmount::of_state(&applier.root());
        let now_ms = applier.clock.now_ms();
        let retry_ms = if capacity.disk.is_pausing() { URGENT_RETRY_MS } else { RETRY_MS };
        let is_retry = stats.failure.is_some() && now_ms - schedule.last_attempt_ms >= retry_ms;

        // To free up disk space, first drop the entries that the last snapshot already covers.
        let Ok(needs_snapshot) = consensus.set_disk_shortage(capacity.disk.shortage()).await else {
            return;
        };
        let is_urgent = needs_snapshot && stats.failure.is_none();

        if schedule.is_due(applied, state, now_ms) || is_retry || is_urgent {
            schedule.record_attempt(applied, state, now_ms);
            if consensus.snapshot().await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_core::types::{Op, SessionId};

    use super::*;
    use crate::node::testing::{create, path};

    /// Writes `per_second` small changes for `seconds` to a state of `records`. Returns the number
    /// of snapshots, and the most changes that a restart would have replayed.
    fn simulate(records: u64, per_second: u64, seconds: u64) -> (u64, u64) {
        let state = LogAmount { bytes: records * 100, changes: records };
        let mut schedule = SnapshotSchedule::new(4, 64 << 20);
        let (mut snapshots, mut longest_replay) = (0, 0);

        for second in 1..=seconds {
            let changes = second * per_second;
            let applied = LogAmount { bytes: changes * 100, changes };
            longest_replay = longest_replay.max(changes - schedule.covered.changes);
            if schedule.is_due(applied, state, second * 1_000) {
                schedule.record_attempt(applied, state, second * 1_000);
                snapshots += 1;
            }
        }
        (snapshots, longest_replay)
    }

    #[test]
    fn the_replay_after_a_restart_follows_the_size_of_the_state() {
        assert_eq!(simulate(100, 1_000, 600), (60, CHANGES_MIN));
        assert_eq!(simulate(200_000, 1_000, 600), (24, 25_000));
    }

    #[test]
    fn a_quiet_node_takes_a_snapshot_a_minute_after_the_last_if_the_tree_has_changed() {
        const HOUR_S: u64 = 3_600;

        assert_eq!(simulate(100, 1, HOUR_S), (60, 60));
        assert_eq!(simulate(100, 0, HOUR_S), (0, 0));
    }

    #[test]
    fn periodic_snapshots_write_less_than_a_gigabyte_a_day() {
        const DAY_S: u64 = 86_400;

        let large_values = LogAmount { bytes: 40_000_000, changes: 40 };
        let empty_znodes = LogAmount { bytes: 0, changes: 800_000 };
        for state in [large_values, empty_znodes] {
            let mut schedule = SnapshotSchedule::new(4, 64 << 20);
            let mut snapshots = 0;
            for second in 1..=DAY_S {
                let applied = LogAmount { bytes: second * 10, changes: second / 10 };
                if schedule.is_due(applied, state, second * 1_000) {
                    schedule.record_attempt(applied, state, second * 1_000);
                    snapshots += 1;
                }
            }
            assert_eq!(snapshots, 21, "each one writes about 40 MB");
        }
    }

    #[test]
    fn a_growing_state_gets_snapshots_too() {
        let mut schedule = SnapshotSchedule::new(4, 64 << 20);
        for second in 1..=1_000 {
            let created = LogAmount { bytes: second * 100_000, changes: second * 1_000 };
            if schedule.is_due(created, created, second * 1_000) {
                schedule.record_attempt(created, created, second * 1_000);
            }
        }
        assert!(schedule.covered.changes >= 875_000, "{:?}", schedule.covered);
    }

    #[tokio::test]
    async fn many_small_changes_trigger_a_snapshot() {
        let node = Node::in_memory().await;
        node.submit_ok(SessionId::NONE, create("/a", "")).await;

        let write = Op::SetData { path: path("/a"), data: None, version: None };
        for _ in 0..24 {
            node.submit_ok(SessionId::NONE, Op::Multi(vec![write.clone(); 500])).await;
        }

        let snapshot = async {
            while node.inner.snapshots.stats().count == 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), snapshot).await.expect("a snapshot is taken");
        node.stop().await;
    }

    #[test]
    fn a_burst_of_writes_causes_few_snapshots() {
        assert_eq!(simulate(100, 50_000, 60).0, 60_000 / INTERVAL_MS_MIN);
        assert_eq!(simulate(1_000_000, 20_000, 500).0, 10);
    }
}
