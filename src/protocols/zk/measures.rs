//! Metrics under ZooKeeper's names, for Prometheus and `mntr`.
//!
//! Metrics that have no counterpart in roost are omitted, so that an alert on one reports "no data"
//! rather than "healthy". `docs/reference/ZOOKEEPER_REFERENCE.md` lists them.

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use roost_cluster::node::{Gauge, OperationStats};
use roost_core::limits::WATCHES_MAX;
use roost_core::types::AclId;
use roost_net::process;

use super::meters::{Latency, LatencySummary, MessageSizes, PacketCounts};
use super::report::{VERSION, format_mean, mode};
use super::{ConnectionsByOrigin, ZkServer};

/// A summary metric: the sum of many samples, and their count and bounds if known.
struct MetricSummary {
    /// The Prometheus name, which ends in `_sum`, and the sum.
    sum: Gauge,
    /// The Prometheus name and the number of samples, or `None` if only the sum is known.
    count: Option<(&'static str, u64)>,
    /// The smallest and the largest sample, if they are known.
    bounds: Option<(u64, u64)>,
}

impl MetricSummary {
    fn gauges_for_prometheus(&self) -> impl Iterator<Item = Gauge> {
        [self.sum].into_iter().chain(self.count.map(|(name, count)| (name, count as f64)))
    }

    fn gauges_for_mntr(&self) -> impl Iterator<Item = (String, f64)> {
        let (name, sum) = self.sum;
        let name = name.trim_end_matches("_sum");
        let mean = |count: u64| if count == 0 { 0.0 } else { round_mean(sum / count as f64) };
        let counted = self.count.map(|(_, count)| [("avg", mean(count)), ("cnt", count as f64)]);
        let bounds = self.bounds.map(|(min, max)| [("min", min as f64), ("max", max as f64)]);
        let values = counted.into_iter().chain(bounds).flatten().chain([("sum", sum.round())]);
        values.map(move |(prefix, value)| (format!("{prefix}_{name}"), value))
    }
}

/// Rounds a mean to four decimal places, as ZooKeeper does.
fn round_mean(value: f64) -> f64 {
    (value * 1e4).round() / 1e4
}

fn summaries(server: &ZkServer) -> Vec<MetricSummary> {
    let metrics = &server.metrics;
    let measures = server.node.monitoring().stats();
    let latency = |sum, count, latency: &Mutex<Latency>| {
        let latency = *latency.lock();
        let LatencySummary { min, max, .. } = latency.summary_ms();
        let sum = (sum, latency.sum_us as f64 / 1e3);
        let count = Some((count, latency.count));
        MetricSummary { sum, count, bounds: Some((min, max)) }
    };
    let tasks = |sum, count, tasks: OperationStats| {
        let sum = (sum, tasks.us as f64 / 1e3);
        let count = Some((count, tasks.count));
        MetricSummary { sum, count, bounds: None }
    };
    let events =
        |sum, events: u64| MetricSummary { sum: (sum, events as f64), count: None, bounds: None };

    let [created, deleted, changed, children] = metrics.event_counts();
    vec![
        latency("readlatency_sum", "readlatency_count", &metrics.reads),
        latency("updatelatency_sum", "updatelatency_count", &metrics.updates),
        tasks("fsynctime_sum", "fsynctime_count", measures.log_commits),
        tasks("snapshottime_sum", "snapshottime_count", measures.snapshots),
        tasks("election_time_sum", "election_time_count", measures.elections),
        tasks("leader_unavailable_time_sum", "leader_unavailable_time_count", measures.elections),
        tasks("proposal_latency_sum", "proposal_latency_count", measures.proposals),
        events("node_created_watch_count_sum", created),
        events("node_deleted_watch_count_sum", deleted),
        events("node_changed_watch_count_sum", changed),
        events("node_children_watch_count_sum", children),
    ]
}

/// Returns all metrics under their Prometheus names.
pub(super) fn for_prometheus(server: &ZkServer) -> Vec<Gauge> {
    let mut metrics = gauges(server);
    for summary in summaries(server) {
        metrics.extend(summary.gauges_for_prometheus());
    }

    let per_address_max = server.connections_per_address_max();
    // ZooKeeper has no metrics for these limits.
    metrics.extend([
        ("roost_zk_connections_max", server.connections_max as f64),
        ("roost_zk_connections_per_address", server.metrics.max_per_address() as f64),
        ("roost_zk_connections_per_address_max", per_address_max as f64),
        ("roost_zk_watches_max", WATCHES_MAX as f64),
    ]);
    metrics
}

/// Returns all metrics under their `mntr` names, without the `zk_` prefix.
pub(super) fn for_mntr(server: &ZkServer) -> Vec<(String, f64)> {
    let mut metrics: Vec<(String, f64)> =
        gauges(server).into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    for summary in summaries(server) {
        metrics.extend(summary.gauges_for_mntr());
    }
    metrics
}

fn gauges(server: &ZkServer) -> Vec<Gauge> {
    let tree = server.node.local();
    let metrics = &server.metrics;
    let LatencySummary { min, avg, max } = metrics.latency.lock().summary_ms();
    let PacketCounts { received, sent } = metrics.packets();
    let (_, paths, watches) = server.node.watching().watch_counts();
    let ConnectionsByOrigin { local, remote } = server.connections_by_origin();

    // The sizes of the last, the smallest and the largest response. Their gauges are -1 until there
    // has been a response.
    let responses = *metrics.responses.lock();
    let response =
        |select: fn(MessageSizes<u64>) -> u64| responses.map_or(-1.0, |sizes| select(sizes) as f64);
    let count = |counter: &std::sync::atomic::AtomicU64| counter.load(Relaxed) as f64;

    let mut gauges = vec![
        ("avg_latency", round_mean(avg)),
        ("min_latency", min as f64),
        ("max_latency", max as f64),
        ("packets_received", received as f64),
        ("packets_sent", sent as f64),
        ("bytes_received_count", count(&metrics.received_bytes)),
        ("last_client_response_size", response(|sizes| sizes.last)),
        ("min_client_response_size", response(|sizes| sizes.min)),
        ("max_client_response_size", response(|sizes| sizes.max)),
        ("num_alive_connections", (local + remote) as f64),
        ("non_mtls_local_conn_count", local as f64),
        ("non_mtls_remote_conn_count", remote as f64),
        ("outstanding_tls_handshake", 0.0),
        ("outstanding_requests", server.node.monitoring().writes_waiting() as f64),
        ("znode_count", tree.znode_count() as f64),
        ("watch_count", watches as f64),
        ("watched_paths", paths as f64),
        ("ephemerals_count", tree.ephemeral_count() as f64),
        ("approximate_data_size", tree.data_bytes() as f64),
        ("global_sessions", tree.session_count() as f64),
        ("local_sessions", 0.0),
        ("connection_rejected", count(&metrics.rejected)),
        ("connection_drop_count", count(&metrics.dropped)),
        ("connection_drop_probability", 0.0),
        ("sessionless_connections_expired", count(&metrics.sessionless)),
        ("auth_failed_count", count(&metrics.auth_failed)),
        ("max_list_response_size", count(&metrics.longest_list)),
        ("uptime", server.uptime_ms() as f64),
        ("unrecoverable_error_count", f64::from(u8::from(server.node.fatal().is_some()))),
    ];

    gauges.extend(cluster_gauges(server));
    if let Some(open) = process::descriptors() {
        gauges.push(("open_file_descriptor_count", open as f64));
    }
    if let Some(max) = process::descriptors_max() {
        gauges.push(("max_file_descriptor_count", max as f64));
    }
    gauges
}

fn cluster_gauges(server: &ZkServer) -> Vec<Gauge> {
    let status = server.node.cluster().local_status();
    let measures = server.node.monitoring().stats();
    let voters = status.members.iter().filter(|member| member.voter).count();
    let mut gauges = vec![
        ("quorum_size", voters as f64),
        ("looking_count", measures.elections.count as f64),
        ("stale_sessions_expired", measures.expired as f64),
        ("proposal_count", measures.proposals.count as f64),
    ];

    // The remaining metrics exist only on the leader, and only while it has a quorum.
    let Some((last, min, max)) = measures.leading_proposal_bytes() else { return gauges };
    if server.node.cluster().is_isolated() {
        return gauges;
    }

    let synced = server.node.synced_members().unwrap_or_default();
    let unreachable = server.node.cluster().unreachable_members();
    let others = || status.members.iter().filter(|entry| entry.member.node != status.node);
    let connected = others().filter(|entry| !unreachable.contains(&entry.member.node)).count();
    let count_synced = |voter| {
        others().filter(|entry| entry.voter == voter && synced.contains(&entry.member.node)).count()
    };

    gauges.extend([
        ("learners", connected as f64),
        ("synced_followers", count_synced(true) as f64),
        ("synced_observers", count_synced(false) as f64),
        ("synced_non_voting_followers", 0.0),
        ("pending_syncs", measures.reads_waiting as f64),
        ("leader_uptime", measures.leading_ms.unwrap_or(0) as f64),
        ("last_proposal_size", last as f64),
        ("min_proposal_size", min as f64),
        ("max_proposal_size", max as f64),
    ]);
    gauges
}

/// Renders the output of `mntr`.
pub(super) fn mntr(server: &ZkServer, _: &[AclId]) -> String {
    let mode = mode(server);
    let mut text = format!("zk_version\t{VERSION}\nzk_server_state\t{mode}\n");

    let peer_state = match mode {
        "leader" => "leading - broadcast",
        "follower" => "following - broadcast",
        "observer" => "observing - broadcast",
        _ => "",
    };
    if !peer_state.is_empty() {
        let _ = writeln!(text, "zk_peer_state\t{peer_state}");
    }

    for (name, value) in for_mntr(server) {
        let value = if name.starts_with("avg_") { format_mean(value) } else { format!("{value}") };
        let _ = writeln!(text, "zk_{name}\t{value}");
    }
    text
}
