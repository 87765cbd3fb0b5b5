//! Derives the limit on the state from what the voters report about their resources.
//!
//! The smallest memory and the smallest disk decide, because every voter has to hold the state.
//! Free disk space only counts for a quorum. Otherwise, another program that fills the disk of one
//! machine would stop the writes of a cluster that can do without that machine.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use roost_core::limits::{
    DISK_RESERVE_BYTES, LOG_FILE_BYTES, LOG_ROOM_BYTES, STATE_LIMIT_BYTES_MIN,
};
use roost_core::types::{Feature, NodeId};
use roost_net::process;

use super::space::{StateLimit, UNKNOWN_BASELINE};
use crate::node::Node;
use crate::peer::CallKind;
use crate::storage::DiskUsage;

/// How often a node asks the others for their reports, and how long it waits for them.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The memory for everything that does not depend on the size of the state: queues, buffers, and
/// the recent changes for watches, undo and the audit log.
const FIXED_MEMORY_BYTES: u64 = 320 << 20;
/// A node holds two states while it writes or receives a snapshot, and sled caches a third copy.
/// Each of them includes the reserves.
const MEMORY_PER_STATE_BYTE: u64 = 4;
/// A node with very little memory still gives the state one over this number of it.
const SMALL_MEMORY_DIVISOR: u64 = 16;

/// The disk space that even an empty state needs for its log.
const FIXED_DISK_BYTES: u64 = LOG_ROOM_BYTES + 2 * LOG_FILE_BYTES;
/// The stores hold two snapshots and the log between them.
const STORE_PER_STATE_BYTE: u64 = 4;
/// The disk also holds the audit log, and should not be nearly full.
const DISK_PER_STATE_BYTE: u64 = 5;

/// What determines a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum LimitSource {
    Configuration,
    Memory,
    DiskSize,
    FreeDiskSpace,
}

impl LimitSource {
    pub(super) fn describe(self) -> &'static str {
        match self {
            LimitSource::Configuration => "znodes.state_bytes_max",
            LimitSource::Memory => "the memory",
            LimitSource::DiskSize => "the disk size",
            LimitSource::FreeDiskSpace => "the free disk space",
        }
    }
}

/// How large a state one node can hold. This is a message between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CapacityReport {
    /// The limit if the node has its disk to itself.
    pub(super) bytes_max: u64,
    pub(super) source: LimitSource,
    /// The limit for the disk space that other files have left.
    pub(super) available_bytes: u64,
    /// Whether the node lacks the space to compact its log.
    pub(super) is_disk_full: bool,
}

impl CapacityReport {
    pub(super) fn new(
        configured: Option<u64>,
        memory_bytes: Option<u64>,
        disk: Option<DiskUsage>,
        is_disk_full: bool,
    ) -> CapacityReport {
        let by_memory = memory_bytes.map_or(u64::MAX, |bytes| {
            let share = bytes.saturating_sub(FIXED_MEMORY_BYTES) / MEMORY_PER_STATE_BYTE;
            share.max(bytes / SMALL_MEMORY_DIVISOR)
        });
        let by_disk = disk.map_or(u64::MAX, |disk| {
            disk.size_bytes.saturating_sub(FIXED_DISK_BYTES + DISK_RESERVE_BYTES)
                / DISK_PER_STATE_BYTE
        });
        let (bytes_max, source) = match configured {
            Some(bytes) => (bytes, LimitSource::Configuration),
            None => (by_memory, LimitSource::Memory).min((by_disk, LimitSource::DiskSize)),
        };

        let available_bytes = disk.map_or(u64::MAX, |disk| {
            let own = disk.log_files * LOG_FILE_BYTES
                + disk.snapshot_bytes
                + disk.next_snapshot_bytes
                + disk.old_snapshot_bytes;
            disk.free_bytes.saturating_add(own).saturating_sub(FIXED_DISK_BYTES)
                / STORE_PER_STATE_BYTE
        });
        CapacityReport { bytes_max, source, available_bytes, is_disk_full }
    }
}

/// The latest report of each voter.
#[derive(Default)]
pub(super) struct VoterReports(BTreeMap<NodeId, CapacityReport>);

impl VoterReports {
    /// Updates `limit` from the `responses` of all voters. A voter that did not respond still
    /// counts with its memory and disk size, because it has to catch up when it returns.
    pub(super) fn update(
        &mut self,
        responses: &[(NodeId, Option<CapacityReport>)],
        limit: &mut StateLimit,
    ) {
        let mut current: Vec<(NodeId, CapacityReport)> =
            responses.iter().filter_map(|(node, report)| Some((*node, (*report)?))).collect();
        self.0.retain(|known, _| responses.iter().any(|(node, _)| node == known));
        self.0.extend(current.iter().copied());

        // Find the weakest member of the quorum that has the most space.
        current.sort_by_key(|(_, report)| (report.is_disk_full, Reverse(report.available_bytes)));
        current.truncate(responses.len() / 2 + 1);
        let Some((weakest, report)) = current.pop() else { return };

        let by_free_space = (report.available_bytes, LimitSource::FreeDiskSpace, weakest);
        let by_size = self.0.iter().map(|(node, report)| (report.bytes_max, report.source, *node));
        let (bytes_max, source, node) = by_size.fold(by_free_space, Ord::min);

        let bytes_max = bytes_max.max(STATE_LIMIT_BYTES_MIN);
        if bytes_max < limit.bytes_max - limit.bytes_max / 10 {
            // The reserves shrink with the limit, and may now be smaller than what is in them.
            limit.baseline_bytes = UNKNOWN_BASELINE;
        }

        let full_disk = report.is_disk_full.then_some(weakest);
        *limit = StateLimit { bytes_max, source, node, full_disk, ..*limit };
    }
}

/// Handles another node's request for this node's report.
pub(crate) fn serve(node: &Node, (): ()) -> Option<CapacityReport> {
    *node.inner.capacity.report.lock()
}

/// Measures this node's resources again, because a container or a volume can be resized.
fn refresh_own_report(node: &Node) -> CapacityReport {
    let capacity = &node.inner.capacity;
    let memory_bytes = process::memory_bytes_max();
    if let Some(usable_bytes) = memory_bytes.map(process::usable_memory_bytes) {
        node.sessions().read_memory().resize(usable_bytes, node.local().state_bytes());
    }

    let disk = capacity.disk.condition();
    let report = CapacityReport::new(
        capacity.configured_bytes_max,
        memory_bytes,
        disk.map(|disk| disk.usage),
        disk.is_some_and(|disk| disk.is_full()),
    );
    *capacity.report.lock() = Some(report);
    report
}

/// Keeps this node's limit up to date.
pub(super) async fn run(node: Node) {
    let mut reports = VoterReports::default();
    let mut has_caught_up = false;
    let mut was_full = false;

    // Until the others have responded, this node's own resources decide.
    let mut responses = vec![(node.id(), Some(refresh_own_report(&node)))];
    loop {
        let members = node.consensus().status().members;
        let limit = {
            let mut limit = node.inner.applier.state_limit.lock();
            reports.update(&responses, &mut limit);
            limit.members = members.len().max(1) as u64;
            if has_caught_up {
                limit.baseline_bytes = limit.baseline_at(node.local().state_bytes());
            }
            *limit
        };

        if was_full != node.is_full() {
            was_full = !was_full;
            log_change(was_full, &limit);
        }

        tokio::time::sleep(REPORT_INTERVAL).await;
        has_caught_up |= node.check_ready().is_ok();
        let own = refresh_own_report(&node);
        let members = node.consensus().status().members;
        responses = vec![(node.id(), Some(own))];
        if node.local().has(Feature::CapacityReports) {
            let query =
                node.query_members(CallKind::Capacity, &(), REPORT_INTERVAL, Some(Some(own)));
            let is_voter =
                |id: NodeId| members.iter().any(|status| status.voter && status.member.node == id);
            let all = query.await;
            let of_voters = all.into_iter().filter(|(id, _)| is_voter(*id));
            responses = of_voters.map(|(id, report)| (id, report.flatten())).collect();
        }
    }
}

fn log_change(is_full: bool, limit: &StateLimit) {
    if is_full {
        tracing::warn!(
            state_bytes_max = limit.bytes_max,
            set_by = limit.source.describe(),
            of_node = limit.node,
            node_with_full_disk = limit.full_disk,
            "the cluster is full and rejects new data: see docs/operations/CAPACITY.md"
        );
    } else {
        tracing::info!("the cluster has space for new data again");
    }
}
