//! Monitors the node's own health: fatal errors, process stalls, and missing data files.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;

use roost_net::overload::LastMinute;
use roost_net::process;

use crate::blocking;
use crate::node::monitoring::gauges::flag;
use crate::node::sessions::stalls::STALL_MS_MIN as PAUSE_MS_MIN;
use crate::node::{Gauge, Node, NodeMonitoring};

/// The name under which log filters know this module.
const LOG_TARGET: &str = "roost_cluster::node::monitoring::vitals";

/// How often the node checks that its files still exist.
const FILES_INTERVAL: Duration = Duration::from_secs(1);
/// How often the node checks whether it is ready.
const READINESS_INTERVAL: Duration = Duration::from_secs(1);
/// How often the node checks for stalls.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A check that is at least this many milliseconds late counts as a stall.
const STALL_MS_MIN: u64 = 50;
/// A stall of at least this many milliseconds is logged as a warning.
const STALL_WARNING_MS: u64 = 1_000;
/// How often a heartbeat passes through the queue of the client threads: to be accepted, for its
/// handshake, to be read, and for the response without which its client sends no further one.
const QUEUE_PASSES: u64 = 4;

#[derive(Default)]
pub(crate) struct Vitals {
    /// A description of the loss, set once the node's files have disappeared.
    lost_data: OnceLock<String>,
    stalls: Mutex<LastMinute>,
    /// When the threads that serve clients last ran a task, in milliseconds. 0 if that is not
    /// measured.
    client_tick_ms: AtomicU64,
    /// When the next check for stalls is due, in milliseconds.
    next_check_ms: AtomicU64,
    /// When the last pause of the process ended, in milliseconds.
    resumed_ms: AtomicU64,
    /// When the node was last ready, or else when it started, in milliseconds.
    ready_ms: AtomicU64,
}

impl Vitals {
    /// Fails if the node's files have disappeared, in which case it must reject consensus messages.
    pub(crate) fn check_data(&self) -> Result<(), String> {
        match self.lost_data.get() {
            Some(reason) => Err(reason.clone()),
            None => Ok(()),
        }
    }

    /// Returns how long ago the node was last found to be ready, in milliseconds.
    pub(crate) fn unready_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.ready_ms.load(Relaxed))
    }

    /// Returns how long this process has been running without a pause, in milliseconds.
    pub(super) fn running_ms(&self, now_ms: u64) -> u64 {
        // Right after a pause, the caller may run before the check that detects it.
        if now_ms >= self.next_check_ms.load(Relaxed) + PAUSE_MS_MIN {
            return 0;
        }
        now_ms.saturating_sub(self.resumed_ms.load(Relaxed))
    }

    /// Returns how long the threads that serve clients have been unresponsive, in milliseconds.
    fn client_stall_ms(&self, now_ms: u64) -> u64 {
        match self.client_tick_ms.load(Relaxed) {
            0 => 0,
            time_ms => now_ms.saturating_sub(time_ms),
        }
    }
}

impl Node {
    /// Returns why the node cannot continue, if it cannot: its files have disappeared, consensus
    /// has stopped, it has been excluded from the cluster, its log is unusable, or an essential
    /// task has exited.
    pub fn fatal(&self) -> Option<String> {
        let task_exited = |name| format!("{name} has exited");
        let lost_data = self.inner.health.vitals.check_data().err();
        let consensus = || self.inner.consensus.fatal_error();
        let excluded = || self.inner.cluster.participation.exclusion_reason();
        // Consensus only notices failures of its own writes, and a leader without a quorum may not
        // have any.
        let broken =
            || self.inner.wal.failure().map(|reason| format!("its log is unusable: {reason}"));

        lost_data
            .or_else(consensus)
            .or_else(excluded)
            .or_else(broken)
            .or_else(|| self.inner.failed_task.get().map(task_exited))
    }
}

/// Detects stalls of the process, and reports them so that they do not count against sessions.
pub(crate) async fn watch_process(node: Node) {
    let interval_ms = STALL_CHECK_INTERVAL.as_millis() as u64;
    let vitals = &node.inner.health.vitals;
    let mut last_ms = node.now_ms();

    loop {
        vitals.next_check_ms.store(last_ms + interval_ms, Relaxed);
        tokio::time::sleep(STALL_CHECK_INTERVAL).await;
        let now_ms = node.now_ms();
        let late_ms = now_ms.saturating_sub(last_ms + interval_ms);
        if late_ms >= STALL_MS_MIN {
            vitals.stalls.lock().record(now_ms, late_ms);
        }
        if late_ms >= PAUSE_MS_MIN {
            vitals.resumed_ms.store(now_ms, Relaxed);
        }

        // The threads that serve clients were paused together with this one.
        let client_wait_ms = vitals.client_stall_ms(now_ms).saturating_sub(interval_ms + late_ms);
        node.inner.sessions.stalls.record_pause(late_ms);
        node.inner.sessions.stalls.record_thread_wait(now_ms, heartbeat_wait_ms(client_wait_ms));
        node.sessions().record_wait(client_wait_ms);
        if late_ms >= STALL_WARNING_MS {
            tracing::warn!(
                target: LOG_TARGET,
                late_ms,
                "this process stalled: it was suspended or starved of CPU time"
            );
        }
        last_ms = now_ms;
    }
}

/// Returns how long a heartbeat may wait if each task of the client threads waits for `task_ms`.
fn heartbeat_wait_ms(task_ms: u64) -> u64 {
    // Any machine delays a task briefly now and then, which says nothing about its other passes.
    if task_ms < PAUSE_MS_MIN { task_ms } else { QUEUE_PASSES * task_ms }
}

/// Keeps track of when the node was last ready.
pub(crate) async fn watch_readiness(node: Node) {
    let ready_ms = &node.inner.health.vitals.ready_ms;
    ready_ms.store(node.now_ms(), Relaxed);

    loop {
        tokio::time::sleep(READINESS_INTERVAL).await;
        // A node that is still waiting to join a cluster is not at fault.
        if node.cluster_id().is_none() || node.check_ready().is_ok() {
            ready_ms.store(node.now_ms(), Relaxed);
        }
    }
}

/// Detects that the node's files have disappeared, for example because they were deleted or their
/// volume was unmounted.
///
/// The process still has the files open, so writes keep succeeding but would be lost when it exits.
/// The node therefore stops participating. It does not exit, because a restart would begin with no
/// data, and operators could no longer ask it for the reason.
pub(crate) async fn watch_files(node: Node) {
    loop {
        tokio::time::sleep(FILES_INTERVAL).await;
        let checked = node.clone();
        let check = blocking::run(move || checked.monitoring().missing_file());
        let Ok(Some(file)) = check.await else { continue };

        let reason = format!("its data has disappeared: {file} is missing");
        tracing::error!(
            target: LOG_TARGET,
            file,
            "this node's data has disappeared, so the node has stopped acknowledging writes. \
                 Remount the data volume. If the data is lost, replace the node: \
                 docs/operations/OPERATIONS.md#replace-a-dead-machine"
        );

        // This is reached only once, so the cell is still empty.
        let _ = node.inner.health.vitals.lost_data.set(reason.clone());
        node.inner.wal.fail(reason);
        node.consensus().shutdown().await;
        return std::future::pending().await;
    }
}

impl NodeMonitoring<'_> {
    /// Returns the name of a missing file of the log or of the current snapshot, if there is one.
    pub fn missing_file(self) -> Option<String> {
        self.node.inner.wal.missing_file().or_else(|| self.node.inner.snapshots.missing_file())
    }

    /// Records that the threads that serve clients are responsive. If they are separate from the
    /// node's threads, they must call this at least every 100 ms. Time during which clients cannot
    /// be heard does not count against their sessions.
    pub fn record_client_tick(self) {
        let now_ms = self.node.now_ms();
        self.node.inner.health.vitals.client_tick_ms.store(now_ms, Relaxed);
    }

    /// Returns the percentage of the last minute during which this process was stalled. Stalls may
    /// be the sole cause of its other problems.
    pub fn stalled_percent(self) -> u64 {
        self.node.inner.health.vitals.stalls.lock().percent(self.node.now_ms())
    }

    /// Returns the resource usage and limits of this process.
    pub(crate) fn vital_gauges(self) -> Vec<Gauge> {
        let vitals = &self.node.inner.health.vitals;
        let stalled_ms = vitals.stalls.lock().total_ms();
        let disk = self.node.disk_bytes();
        let resources = [
            ("process_open_fds", process::descriptors()),
            ("process_max_fds", process::descriptors_max()),
            ("roost_client_fds_max", process::descriptors_for(process::ConnectionClass::Client)),
            ("process_resident_memory_bytes", process::resident_bytes()),
            ("roost_memory_max_bytes", process::memory_bytes_max()),
            ("roost_disk_free_bytes", disk.map(|(free, _)| free)),
            ("roost_disk_size_bytes", disk.map(|(_, size)| size)),
        ];

        let lost_data = ("roost_data_missing", flag(vitals.check_data().is_err()));
        let stalled = ("roost_stalled_seconds", stalled_ms as f64 / 1e3);
        resources
            .into_iter()
            .filter_map(|(name, value)| Some((name, value? as f64)))
            .chain([lost_data, stalled])
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::storage::{LogRecord, Write};

    #[tokio::test]
    async fn failed_write_outside_of_consensus_is_fatal() {
        let node = Node::lone().await;
        assert_eq!(node.fatal(), None);

        node.inner.wal.fail("the disk has gone".to_owned());
        node.inner.wal.write(vec![Write::Put(LogRecord::Identity, Bytes::new())]).unwrap_err();
        assert_eq!(node.fatal().unwrap(), "its log is unusable: the disk has gone");
        node.stop().await;
    }
}
