//! Checks each node's resource usage and performance.

use super::{Cluster, Facts, Finding, Urgency, about_nodes, format_nodes};
use crate::types::NodeId;

/// The utilization at which a resource is reported as a warning.
const UTILIZATION_WARNING: f64 = 0.8;

/// The utilization at which a resource is reported as critical.
const UTILIZATION_CRITICAL: f64 = 0.95;
/// The durable commit latency, in seconds, at which a disk is reported as slow. It delays every
/// write.
const SLOW_COMMIT_S: f64 = 0.025;
/// The percentage of the last minute that a process must have been stalled to be reported. Stalls
/// delay its clients.
const STALLED_PERCENT: u64 = 10;
/// The percentage of the last minute in which clients had to queue for a session, at which a node
/// is reported as overloaded.
const BUSY_PERCENT: f64 = 10.0;
/// The free disk space that a node should have, as a multiple of its data size. A new snapshot,
/// plus the log written while it is taken, needs as much space again as the data. With less
/// headroom than this, the node may have to stop.
const DISK_HEADROOM_FACTOR: f64 = 2.0;
/// A node compacts its log early on a small disk, so this share of the disk is enough for it.
const SMALL_DISK_LOG_SHARE: f64 = 0.1;

/// The configuration key for the log size that triggers a snapshot.
const SNAPSHOT_LOG_BYTES_KEY: &str = "raft.snapshot_log_bytes";

/// A limited resource whose utilization is derived from a node's metrics.
struct Resource {
    code: &'static str,
    name: &'static str,
    used: fn(&Facts) -> Option<f64>,

    /// The name of the gauge that reports the capacity.
    max: &'static str,
    remedy: &'static str,
}

const RESOURCES: [Resource; 9] = [
    Resource {
        code: "state_size",
        name: "space for znodes, keys and sessions",
        used: |facts| facts.gauge("roost_state_bytes"),
        max: "roost_state_max_bytes",
        remedy: "at 100 %, the cluster rejects new data: delete unused data, or raise the limit. \
             If a disk is full, free up space there first (docs/operations/CAPACITY.md)",
    },
    Resource {
        code: "disk",
        name: "disk space",
        used: |facts| {
            Some(facts.gauge("roost_disk_size_bytes")? - facts.gauge("roost_disk_free_bytes")?)
        },
        max: "roost_disk_size_bytes",
        remedy: "free up space on the data directory's disk, or stop the node and move the directory",
    },
    Resource {
        code: "memory",
        name: "memory",
        used: |facts| facts.gauge("process_resident_memory_bytes"),
        max: "roost_memory_max_bytes",
        remedy: "give the machine or container more memory, or delete unused znodes",
    },
    Resource {
        code: "descriptors",
        name: "file descriptors for clients",
        used: |facts| facts.gauge("process_open_fds"),
        max: "roost_client_fds_max",
        remedy: "raise the open file limit (LimitNOFILE in the systemd unit), or spread the clients \
             over more nodes",
    },
    Resource {
        code: "sessions",
        name: "sessions",
        used: |facts| facts.gauge("roost_sessions"),
        max: "roost_sessions_max",
        remedy: "look for applications that open sessions without closing them: `roost session ls`",
    },
    Resource {
        code: "subscriptions",
        name: "watch subscriptions",
        used: |facts| facts.gauge("roost_subscriptions"),
        max: "roost_subscriptions_max",
        remedy: "add a node and spread the clients across the cluster \
             (docs/operations/OPERATIONS.md#add-remove-and-move-nodes)",
    },
    Resource {
        code: "watched_paths",
        name: "watched paths",
        used: |facts| facts.gauge("roost_watched_paths"),
        max: "roost_watched_paths_max",
        remedy: "spread the clients over more nodes, or let them watch whole subtrees",
    },
    Resource {
        code: "writes_waiting",
        name: "write queue capacity",
        used: |facts| facts.gauge("roost_writes_waiting"),
        max: "roost_writes_waiting_max",
        remedy: "clients are writing faster than the cluster can commit: find the application \
             responsible, and check for slow disks",
    },
    Resource {
        code: "renewals_waiting",
        name: "heartbeat queue capacity",
        used: |facts| facts.gauge("roost_renewals_waiting"),
        max: "roost_renewals_waiting_max",
        remedy: "check for a slow network between this node and the leader",
    },
];

impl Facts {
    pub(super) fn gauge(&self, name: &str) -> Option<f64> {
        self.gauges.get(name).copied()
    }
}

pub(super) fn examine(cluster: &Cluster<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for resource in &RESOURCES {
        findings.extend(check_utilization(cluster, resource));
    }
    findings.extend(check_disk_headroom(cluster));
    findings.extend(check_snapshots(cluster));
    findings.extend(check_history_store(cluster));
    findings.extend(check_webhook(cluster));
    findings.extend(check_stalls(cluster));
    findings.extend(check_overload(cluster));
    findings.extend(check_disk_latency(cluster));
    findings
}

/// Reports the nodes on which `resource` is nearly exhausted.
fn check_utilization(cluster: &Cluster<'_>, resource: &Resource) -> Option<Finding> {
    let Resource { code, name, used, max, remedy } = resource;
    let utilization = |(node, facts): (NodeId, &Facts)| {
        let max = facts.gauge(max).filter(|max| *max > 0.0)?;
        Some((node, used(facts)? / max)).filter(|(_, ratio)| *ratio >= UTILIZATION_WARNING)
    };
    let near_limit: Vec<(NodeId, f64)> = cluster.reported_facts().filter_map(utilization).collect();

    let highest = near_limit.iter().map(|(_, ratio)| *ratio).reduce(f64::max)?;
    let urgency =
        if highest >= UTILIZATION_CRITICAL { Urgency::Critical } else { Urgency::Warning };

    let nodes = near_limit.into_iter().map(|(node, ratio)| {
        let percent = ratio * 100.0;
        (node, format!("{percent:.0} % on node {node}"))
    });
    about_nodes(urgency, code, &format!("{name} in use"), nodes, remedy)
}

/// Reports disks that lack the free space for the next snapshot, regardless of their utilization.
fn check_disk_headroom(cluster: &Cluster<'_>) -> Option<Finding> {
    let remedy =
        "free up space on the data directory's disk, or stop the node and move the directory";
    let nodes = cluster
        .reported_facts()
        .filter_map(|(node, facts)| Some((node, describe_disk_shortage(node, facts)?)));
    about_nodes(Urgency::Warning, "disk_room", "low disk space for snapshots", nodes, remedy)
}

/// Compares a node's free disk space with what it may need. Returns `None` if there is enough, or
/// if the node did not report the numbers.
fn describe_disk_shortage(node: NodeId, facts: &Facts) -> Option<String> {
    let log_bytes: f64 = facts.settings.get(SNAPSHOT_LOG_BYTES_KEY)?.parse().ok()?;
    let disk_bytes = facts.gauge("roost_disk_size_bytes").unwrap_or(f64::INFINITY);
    let log_bytes = log_bytes.min(disk_bytes * SMALL_DISK_LOG_SHARE);
    let needed = DISK_HEADROOM_FACTOR * (facts.gauge("roost_data_bytes")? + log_bytes);
    let free = facts.gauge("roost_disk_free_bytes")?;

    let mib = |bytes: f64| (bytes / f64::from(1 << 20)).round();
    let left = mib(free);
    let may_need = mib(needed);
    (free < needed).then(|| format!("node {node} has {left} MiB left and may need {may_need} MiB"))
}

/// Reports nodes whose log keeps growing because they cannot write a snapshot.
fn check_snapshots(cluster: &Cluster<'_>) -> Vec<Finding> {
    let findings = cluster.reported_facts().filter_map(|(node, facts)| {
        let reason = facts.snapshot_failure.as_ref()?;
        let message = format!("node {node} cannot write a snapshot, so its log keeps growing: {reason}");
        let remedy = "fix the reported cause in the data directory. The node retries automatically, but \
             will stop if its log fills the disk";
        Some(Finding::new(Urgency::Critical, "snapshot", message, remedy).of_nodes(vec![node]))
    });
    findings.collect()
}

/// Reports nodes that keep their histories only in memory, because writing them has failed.
fn check_history_store(cluster: &Cluster<'_>) -> Option<Finding> {
    let failures = cluster.reported_facts().filter_map(|(node, facts)| {
        let reason = facts.history_failure.as_ref()?;
        Some((node, format!("node {node}: {reason}")))
    });

    let what = "the histories cannot be stored, so a restart of all nodes could lose them";
    let remedy = "make history/ in the data directory writable for the node, or delete it. The node \
         retries with its next snapshot: docs/reference/OPERATIONS_REFERENCE.md#histories";
    about_nodes(Urgency::Warning, "history_store", what, failures, remedy)
}

/// Reports that incident notifications do not reach their receiver.
fn check_webhook(cluster: &Cluster<'_>) -> Option<Finding> {
    let failures = cluster.reported_facts().filter_map(|(node, facts)| {
        let reason = facts.webhook_failure.as_ref()?;
        Some((node, format!("node {node}: {reason}")))
    });

    let what = "the last incident notification was not delivered to the webhook";
    let remedy = "check incidents.webhook, and that the node can reach it: \
         docs/operations/MONITORING.md#send-incidents-to-a-webhook";
    about_nodes(Urgency::Warning, "webhook", what, failures, remedy)
}

/// Reports nodes whose process was paused for much of the last minute.
fn check_stalls(cluster: &Cluster<'_>) -> Option<Finding> {
    let stalled = cluster.reported_facts().map(|(node, facts)| (node, facts.stalled_percent));
    let stalled = stalled.filter(|(_, percent)| *percent >= STALLED_PERCENT);
    let nodes =
        stalled.map(|(node, percent)| (node, format!("node {node} for {percent} % of the time")));

    let what = "processes stalled during the last minute";
    let remedy = "find out what pauses these processes, and give them dedicated CPU time";
    about_nodes(Urgency::Warning, "stalled", what, nodes, remedy)
}

/// Reports nodes on which connecting clients had to queue for a session.
fn check_overload(cluster: &Cluster<'_>) -> Option<Finding> {
    let busy = |(node, facts): (NodeId, &Facts)| {
        let percent = facts.gauge("roost_arrivals_busy_percent")?;
        (percent >= BUSY_PERCENT).then(|| (node, format!("{percent:.0} % on node {node}")))
    };

    let what = "clients are connecting faster than the nodes can accept them. Share of the last minute \
         during which clients had to wait for a session";
    let remedy = "after a restart, this resolves on its own. If it persists, look for clients in a \
         reconnect loop, or give the nodes more CPU time: \
         docs/PERFORMANCE.md#reconnect-storms";
    let nodes = cluster.reported_facts().filter_map(busy);
    about_nodes(Urgency::Warning, "overloaded", what, nodes, remedy)
}

/// Reports nodes with a high commit latency, and compares them with the other nodes.
fn check_disk_latency(cluster: &Cluster<'_>) -> Option<Finding> {
    let commit_latency = |(node, facts): (NodeId, &Facts)| {
        Some((node, facts.gauge("roost_log_commit_recent_seconds")?))
    };
    let (slow, fast): (Vec<_>, Vec<_>) = cluster
        .reported_facts()
        .filter_map(commit_latency)
        .partition(|(_, latency_s)| *latency_s >= SLOW_COMMIT_S);

    let longest_s = slow.iter().map(|(_, latency_s)| *latency_s).reduce(f64::max)?;
    let nodes: Vec<NodeId> = slow.iter().map(|(node, _)| *node).collect();

    let others = fast.iter().map(|(_, latency_s)| *latency_s).reduce(f64::max);
    let others = others.map_or(String::new(), |latency_s| {
        format!(", and at most {:.0} ms on the others", (latency_s * 1e3).ceil())
    });

    let message = format!(
        "slow disks: a durable commit takes up to {:.0} ms on {}{others}",
        longest_s * 1e3,
        format_nodes(&nodes)
    );
    let remedy =
        "use a local SSD for the data directory, and do not share it with other applications";
    Some(Finding::new(Urgency::Warning, "slow_disk", message, remedy).of_nodes(nodes))
}
