//! Keeps the last hour of selected metrics in memory.

use std::time::Duration;

use roost_core::limits::SAMPLES_KEPT_MAX;

use crate::blocking;
use crate::node::{Node, NodeMonitoring};

/// The interval between samples, in milliseconds.
pub const SAMPLE_INTERVAL_MS: u64 = 10_000;
/// The names of the metrics that are sampled.
pub const SAMPLED: [&str; 12] = [
    "roost_zxid",
    "roost_znodes",
    "roost_ephemerals",
    "roost_sessions",
    "roost_suspect_sessions",
    "roost_unhealthy_instances",
    "roost_writes_waiting",
    "roost_log_commit_recent_seconds",
    "roost_stalled_seconds",
    "roost_disk_free_bytes",
    "process_open_fds",
    "process_resident_memory_bytes",
];

/// The values of [`SAMPLED`] at one point in time.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// When the sample was taken, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The values, in the order of [`SAMPLED`]. A metric that is unavailable on this system is
    /// `None`.
    pub values: [Option<f64>; SAMPLED.len()],
}

impl NodeMonitoring<'_> {
    /// Returns the samples of the last hour, oldest first.
    pub fn samples(self) -> Vec<Sample> {
        self.node.inner.monitoring.samples.lock().iter().cloned().collect()
    }

    fn take_sample(self) {
        let gauges = self.gauges();
        let value = |name| gauges.iter().find(|gauge| gauge.0 == name).map(|gauge| gauge.1);
        let sample = Sample { at_ms: self.node.wall_ms(), values: SAMPLED.map(value) };

        let mut samples = self.node.inner.monitoring.samples.lock();
        samples.push_back(sample);
        let surplus = samples.len().saturating_sub(SAMPLES_KEPT_MAX);
        samples.drain(..surplus);
    }
}

pub(crate) async fn run(node: Node) {
    let interval = Duration::from_millis(SAMPLE_INTERVAL_MS);
    loop {
        let sampled = node.clone();
        // Sample on a blocking thread, because querying the free space hangs if the disk does.
        let sampling = blocking::run(move || sampled.monitoring().take_sample());
        drop(sampling.await);
        tokio::time::sleep(interval).await;
    }
}
