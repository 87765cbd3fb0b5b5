//! Keeps the log from taking the disk space that the next snapshot needs.
//!
//! Only a snapshot lets a node shorten its log, so a node without space for one cannot recover on
//! its own. Once the log has used half of its space, the node compacts it early. If writes outrun
//! that, the node appends no more entries until the compaction has finished: a leader holds back
//! its next batch, and a follower makes the leader retry.

use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;

use roost_core::limits::{HISTORY_ROOM_BYTES, LOG_FILE_BYTES, LOG_ROOM_BYTES};

use crate::blocking;
use crate::node::Node;
use crate::node::start::{LOG_STORE, SNAPSHOT_STORE};
use crate::storage::DiskUsage;

/// How often a disk with plenty of space is measured.
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// How often any other disk is measured.
const FAST_INTERVAL: Duration = Duration::from_millis(100);
/// The log cannot use half of this many bytes within [`SLOW_INTERVAL`].
const PLENTY_BYTES: u64 = 2 << 30;

/// How often a leader that is holding back a batch checks for space.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Messages up to this size are never held back. They include heartbeats, and the first entry of a
/// new leader.
const SMALL_APPEND_BYTES_MAX: usize = 256;
/// After this long without space, one append is let through. Only committed entries can be
/// compacted, and committing them may take further ones.
const PAUSE_MS_MAX: u64 = 2_000;
/// Like [`PAUSE_MS_MAX`], while a snapshot is being written or sent, which will free up space.
const SNAPSHOT_PAUSE_MS_MAX: u64 = 10_000;

/// One measurement of the disk, and what follows from it.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskCondition {
    pub(super) usage: DiskUsage,
    /// The expected size of the next snapshot, without sled's overhead.
    pub(super) snapshot_bytes: u64,
    pub(super) has_snapshot_failed: bool,
}

impl DiskCondition {
    /// Returns how much the log can grow without endangering the next snapshot.
    fn room_bytes(&self) -> u64 {
        let with_overhead = self.snapshot_bytes + self.snapshot_bytes / 4;
        let unwritten = with_overhead.saturating_sub(self.usage.next_snapshot_bytes);
        self.usage.free_bytes.saturating_sub(unwritten + LOG_ROOM_BYTES + LOG_FILE_BYTES)
    }

    /// Returns whether compacting could free up space. The newest file always stays.
    fn has_old_log_files(&self) -> bool {
        self.usage.log_files > 1
    }

    pub(super) fn needs_compaction(&self) -> bool {
        self.has_old_log_files() && self.usage.log_files * LOG_FILE_BYTES > self.room_bytes()
    }

    /// Returns the size of the snapshots that are being written or sent, besides the current one.
    fn transient_bytes(&self) -> u64 {
        self.usage.next_snapshot_bytes + self.usage.old_snapshot_bytes
    }

    /// Returns whether a snapshot has failed, and will not fit after those are gone either.
    fn is_stuck(&self) -> bool {
        let attainable = self.usage.free_bytes + self.transient_bytes();
        self.has_snapshot_failed && attainable < self.snapshot_bytes / 8 * 9 + LOG_ROOM_BYTES
    }

    /// Returns whether the disk is so full that waiting for a compaction does not help.
    pub(super) fn is_full(&self) -> bool {
        self.is_stuck() || self.usage.free_bytes < LOG_FILE_BYTES
    }

    /// Returns how many bytes may be appended until the next measurement.
    pub(super) fn allowance_bytes(&self) -> u64 {
        // Each byte in the log can also add a byte to the snapshot.
        let allowance = self.room_bytes() / 2;
        let can_compact = self.has_old_log_files() && !self.is_stuck();
        if can_compact || self.usage.next_snapshot_bytes > 0 {
            // A snapshot that is being written frees up space whether it succeeds or fails.
            allowance
        } else {
            // There is nothing to wait for, and deletions must get through.
            allowance.max(LOG_FILE_BYTES / 32)
        }
    }
}

/// The latest condition of the disk, if it is known.
#[derive(Default)]
pub(crate) struct DiskMonitor(Mutex<Option<DiskBudget>>);

struct DiskBudget {
    condition: DiskCondition,
    /// What is left of the condition's allowance.
    allowance_bytes: u64,
    /// When the last allowance was granted.
    granted_ms: u64,
}

impl DiskMonitor {
    pub(super) fn condition(&self) -> Option<DiskCondition> {
        self.0.lock().as_ref().map(|budget| budget.condition)
    }

    pub(super) fn record(&self, condition: Option<DiskCondition>, now_ms: u64) {
        let mut budget = self.0.lock();
        let last_granted_ms = budget.as_ref().map_or(now_ms, |budget| budget.granted_ms);
        let is_underway = condition.is_some_and(|condition| condition.transient_bytes() > 0);
        let pause_ms_max = if is_underway { SNAPSHOT_PAUSE_MS_MAX } else { PAUSE_MS_MAX };
        let is_overdue = now_ms - last_granted_ms >= pause_ms_max;

        // An allowance of one byte lets a single append through. It stays until that has happened,
        // because a leader does not retry right away.
        let is_unused = budget.as_ref().is_some_and(|budget| budget.allowance_bytes == 1);
        *budget = condition.map(|condition| {
            let allowance_bytes =
                condition.allowance_bytes().max(u64::from(is_overdue || is_unused));
            let granted_ms = if allowance_bytes > 0 { now_ms } else { last_granted_ms };
            DiskBudget { condition, allowance_bytes, granted_ms }
        });
    }

    /// Returns how much the log can still grow, if that is so little that it should be compacted as
    /// far as possible.
    pub(crate) fn shortage(&self) -> Option<u64> {
        Some(self.condition().filter(DiskCondition::needs_compaction)?.room_bytes())
    }

    /// Returns whether the histories can be stored without taking space from the log or the next
    /// snapshot.
    pub(crate) fn has_room_for_histories(&self) -> bool {
        self.condition().is_none_or(|condition| {
            condition.room_bytes()
                >= condition.usage.log_files * LOG_FILE_BYTES + HISTORY_ROOM_BYTES
        })
    }

    /// Returns whether appends are waiting for a compaction.
    pub(crate) fn is_pausing(&self) -> bool {
        self.condition().is_some_and(|condition| condition.allowance_bytes() == 0)
    }

    /// Returns whether `bytes` may be appended to the log now, and if so, accounts for them.
    pub(crate) fn try_append(&self, bytes: usize) -> bool {
        if bytes <= SMALL_APPEND_BYTES_MAX {
            return true;
        }

        let mut budget = self.0.lock();
        let Some(DiskBudget { allowance_bytes, .. }) = budget.as_mut() else { return true };
        let has_room = *allowance_bytes > 0;
        *allowance_bytes = allowance_bytes.saturating_sub(bytes as u64);
        has_room
    }

    /// Waits until `bytes` may be appended to the log.
    pub(crate) async fn wait_to_append(&self, bytes: usize) {
        while !self.try_append(bytes) {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Measures the disk, and grants the log a new allowance.
pub(super) async fn measure(node: &Node, data_dir: &Path) {
    let log_store = data_dir.join(LOG_STORE);
    let snapshot_store = data_dir.join(SNAPSHOT_STORE);
    let current = node.inner.snapshots.current_generation();
    let usage =
        blocking::run(move || DiskUsage::measure(&log_store, &snapshot_store, current)).await;

    let condition = usage.ok().flatten().map(|usage| DiskCondition {
        usage,
        snapshot_bytes: node.local().snapshot_bytes(),
        has_snapshot_failed: node.inner.snapshots.stats().failure.is_some(),
    });
    node.inner.capacity.disk.record(condition, node.now_ms());
}

/// Keeps measuring the disk.
pub(super) async fn run(node: Node, data_dir: PathBuf) {
    loop {
        let condition = node.inner.capacity.disk.condition();
        let has_plenty = condition.is_none_or(|condition| condition.room_bytes() >= PLENTY_BYTES);
        tokio::time::sleep(if has_plenty { SLOW_INTERVAL } else { FAST_INTERVAL }).await;
        measure(&node, &data_dir).await;
    }
}
