//! The leader's knowledge of how far each member is, and the purging of the log that follows from
//! it.
//!
//! openraft would purge a fixed number of entries behind each snapshot, whoever still waits for
//! them, but never while it is sending them, however long that takes. So its own policy is turned
//! off, and [`Consensus::compact_log`] applies the rule in [`retention`](super::retention). It ends
//! the log stream of a member that has been abandoned, which makes openraft purge, and then send
//! that member a snapshot.
//!
//! | file | task |
//! |---|---|
//! | `member` | the progress of one member, and when it may get a snapshot |
//! | `tracker` | the progress of all members, as the connections and openraft report it |

mod member;
#[cfg(test)]
mod tests;
mod tracker;

use std::collections::{BTreeMap, BTreeSet};

use openraft::async_runtime::watch::WatchReceiver;
use serde::{Deserialize, Serialize};

use roost_core::types::{CatchUp, Error, NodeId};

use super::consensus::Consensus;
use super::retention::Retention;
use super::typ::LogId;
pub(super) use tracker::{ProgressTracker, TransferGuard};

/// What a leader knows about the members that respond to it. It is sent as JSON, so later versions
/// can add fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReplicationReport {
    /// The members that keep up with the commits, including the leader.
    pub(crate) synced: BTreeSet<NodeId>,
    /// The members that do not.
    pub(crate) catching_up: Vec<CatchUp>,
    /// The synced members that have yet to receive much of the latest entries.
    pub(crate) receiving: Vec<CatchUp>,
}

/// A node's log at one moment.
struct LogView<'a> {
    committed: u64,
    applied: u64,
    purged: Option<u64>,
    /// `None` before the first snapshot.
    retention: Option<Retention>,
    /// See [`Options::log_entries_kept`](super::Options::log_entries_kept).
    entries_kept: u64,
    /// Returns the total size of the entries up to an index. Only differences are meaningful.
    offset: &'a dyn Fn(u64) -> u64,
    /// The last index that each of the other members has acknowledged. `None` unless this node is
    /// the leader.
    matched: Option<BTreeMap<NodeId, Option<u64>>>,
}

impl LogView<'_> {
    /// Returns the size of the entries after `start`, up to and including `end`.
    fn bytes_between(&self, start: u64, end: u64) -> u64 {
        (self.offset)(end).saturating_sub((self.offset)(start))
    }

    fn bytes_after(&self, index: u64) -> u64 {
        self.bytes_between(index, u64::MAX)
    }
}

/// What a node should do about its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CompactionPlan {
    purge_index: Option<u64>,
    /// Whether a member would catch up much sooner from a new snapshot.
    needs_snapshot: bool,
}

impl Consensus {
    /// Calls `read` with the current state of the log.
    fn with_log_view<T>(&self, read: impl FnOnce(&LogView<'_>) -> T) -> T {
        let index = |id: &Option<LogId>| id.map(|id| id.index);
        let offset = |index| self.log_offsets.after(index);
        let snapshot_bytes = self.snapshots.upgrade().map_or(0, |it| it.current_bytes());
        let disk_room_bytes = self.progress.disk_room_bytes();
        let entries_kept = self.log_entries_kept;

        let view = {
            let metrics = self.raft.data_metrics();
            let metrics = metrics.borrow_watched();
            let matched = metrics.replication.as_ref().map(|replication| {
                let others = replication.iter().filter(|(node, _)| *node != self.raft.node_id());
                others.map(|(node, id)| (*node, index(id))).collect()
            });
            let retention = index(&metrics.snapshot).map(|snapshot_index| Retention {
                snapshot_index,
                snapshot_bytes,
                entries_kept,
                disk_room_bytes,
            });

            LogView {
                committed: index(&metrics.local_committed).unwrap_or(0),
                applied: index(&metrics.last_applied).unwrap_or(0),
                purged: index(&metrics.purged),
                retention,
                entries_kept,
                offset: &offset,
                matched,
            }
        };
        read(&view)
    }

    /// Purges the entries that a snapshot covers and no member needs. Returns whether only a new
    /// snapshot can make the log any shorter.
    async fn compact_log(&self) -> Result<bool, Error> {
        let (plan, purged, is_exhausted) = self.with_log_view(|log| {
            let snapshot_index = log.retention.map(|retention| retention.snapshot_index);
            let is_exhausted = log.purged >= snapshot_index && Some(log.applied) > snapshot_index;
            (self.progress.plan(log), log.purged, is_exhausted)
        });

        if plan.needs_snapshot {
            self.snapshot().await?;
        }
        if let Some(index) = plan.purge_index.filter(|_| plan.purge_index > purged) {
            self.raft.trigger().purge_log(index).await.map_err(|_| Error::Stopping)?;
        }
        Ok(is_exhausted)
    }

    /// Tells Raft how much the log can still grow while the disk is short of space, and purges
    /// accordingly. `None` ends the shortage. Returns whether only a new snapshot can relieve it.
    pub(crate) async fn set_disk_shortage(&self, room_bytes: Option<u64>) -> Result<bool, Error> {
        self.progress.set_disk_room_bytes(room_bytes);
        if room_bytes.is_none() {
            return Ok(false);
        }
        self.compact_log().await
    }

    /// Returns what this node knows about the other members, if it is the leader.
    pub(crate) fn replication_report(&self) -> Option<ReplicationReport> {
        let mut report = self.with_log_view(|log| self.progress.report(log))?;
        report.synced.insert(*self.raft.node_id());
        Some(report)
    }
}

/// Keeps compacting the log. Returns when Raft stops.
pub(super) async fn run(consensus: Consensus) {
    let compacting = async {
        while consensus.compact_log().await.is_ok() {
            tokio::time::sleep(consensus.timing.check).await;
        }
    };

    // The sender of the leadership is dropped when Raft stops.
    let mut leadership = consensus.leadership();
    tokio::select! {
        biased;
        _ = leadership.wait_for(|_| false) => {}
        () = compacting => {}
    }
}
