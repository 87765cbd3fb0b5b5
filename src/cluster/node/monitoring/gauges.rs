//! Collects the node's metrics for `/metrics`.

use std::sync::atomic::Ordering;

use roost_core::limits::{OUTBOX_TXNS_MAX, RENEWALS_MAX, SESSIONS_MAX};
use roost_core::types::{Silence, Zxid};
use roost_net::log_queue;

use crate::node::apply::applier::{Applier, OperationStats};
use crate::node::apply::subscribers::audience::SubscriberMetrics;
use crate::node::apply::subscribers::spread;
use crate::node::{Gauge, Inner, NodeMonitoring};
use crate::storage::StorageStats;

/// A node's statistics since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeStats {
    /// Leader changes, and the time without a leader before each one.
    pub elections: OperationStats,
    /// Entries that the node proposed as the leader, timed until they were applied locally.
    pub proposals: OperationStats,
    /// Durable commits to the log.
    pub log_commits: OperationStats,
    /// Snapshots that the node has taken.
    pub snapshots: OperationStats,
    /// The zxid of the latest snapshot, and when it was completed, in milliseconds since the Unix
    /// epoch.
    pub last_snapshot: Option<(Zxid, u64)>,
    /// The number of sessions that the node expired as the leader.
    pub expired: u64,
    /// The number of linearizable reads that are waiting for a read index.
    pub reads_waiting: usize,
    /// How long the node has been the leader, in milliseconds, or `None` if it is not the leader.
    pub leading_ms: Option<u64>,
}

impl NodeStats {
    /// Returns the last, smallest and largest size of the proposed entries in bytes, with -1 for
    /// each if there has been none. Returns `None` unless the node is the leader.
    pub fn leading_proposal_bytes(&self) -> Option<(i64, i64, i64)> {
        self.leading_ms?;
        match self.proposals.bytes {
            Some((last, min, max)) => Some((last as i64, min as i64, max as i64)),
            None => Some((-1, -1, -1)),
        }
    }
}

impl NodeMonitoring<'_> {
    /// Returns this node's statistics since it started.
    pub fn stats(self) -> NodeStats {
        let counters = &self.node.inner.applier.counters;
        let log = self.node.inner.wal.stats();
        let snapshots = self.node.inner.snapshots.stats();
        let is_leader = self.node.is_leading();

        NodeStats {
            elections: *counters.elections.lock(),
            proposals: *counters.proposals.lock(),
            log_commits: OperationStats {
                count: log.commits,
                us: log.commit_micros_sum,
                bytes: None,
            },
            last_snapshot: snapshots.last,
            snapshots: OperationStats { count: snapshots.count, us: snapshots.us, bytes: None },
            expired: counters.expired_as_leader.load(Ordering::Relaxed),
            reads_waiting: self.node.inner.barrier.queue_len(),
            leading_ms: is_leader.then(|| self.node.inner.cluster.membership.unchanged_ms()),
        }
    }

    /// Returns the number of writes from this node's clients that have not been applied yet.
    pub fn writes_waiting(self) -> usize {
        self.node.inner.applier.outbox.len()
    }

    /// Returns how full the fuller of the write queue and the renewal queue is, in thousandths.
    pub fn pressure(self) -> u32 {
        let per_mille = |waiting: usize, max: usize| (waiting.min(max) * 1_000 / max) as u32;
        let writes = per_mille(self.writes_waiting(), OUTBOX_TXNS_MAX);
        writes.max(per_mille(self.node.inner.sessions.reports.renewals_waiting(), RENEWALS_MAX))
    }

    /// Returns the current values of the node's metrics.
    pub fn gauges(self) -> Vec<Gauge> {
        let Inner { applier, consensus, snapshots, wal, .. } = &*self.node.inner;
        let Inner { access, cluster, sessions, monitoring, .. } = &*self.node.inner;
        let tree = applier.root();
        let status = consensus.status();
        let leader = self.node.cluster().reachable_leader();
        let now_ms = applier.clock.now_ms();

        let SubscriberMetrics {
            streams: watches,
            channels,
            notices,
            delayed_channels,
            window_ms,
            events_per_s,
        } = applier.subscribers.metrics(now_ms);

        let audit_lines = applier.journal.line_counts();
        let exceeded = tree.quotas().filter(|(_, quota)| quota.is_exceeded());
        let age_s = consensus.age_ms().map_or(f64::NAN, |age_ms| age_ms as f64 / 1e3);
        let backup_s = tree.last_backup().map_or(0.0, |last| last.at_ms as f64 / 1e3);
        let denied = &applier.counters.denied;
        let observed = &applier.counters.observed;
        let sessions_tracked = applier.deadlines.count();
        let snapshots = snapshots.stats();
        let copies_refused: u64 =
            cluster.copies.lock().values().map(|rejection| rejection.times).sum();

        let mut gauges = vec![
            ("roost_zxid", tree.zxid().0 as f64),
            ("roost_znodes", tree.znode_count() as f64),
            ("roost_ephemerals", tree.ephemeral_count() as f64),
            ("roost_sessions", tree.session_count() as f64),
            ("roost_suspect_sessions", tree.suspect_count() as f64),
            ("roost_unhealthy_instances", tree.unhealthy().count() as f64),
            ("roost_data_bytes", tree.data_bytes() as f64),
            ("roost_quotas", tree.quotas().count() as f64),
            ("roost_quotas_exceeded", exceeded.count() as f64),
            ("roost_node_id", self.node.id() as f64),
            ("roost_members", status.members.len() as f64),
            ("roost_voters", status.members.iter().filter(|member| member.voter).count() as f64),
            ("roost_copies_refused", copies_refused as f64),
            ("roost_raft_term", status.term as f64),
            ("roost_raft_is_leader", flag(leader == Some(self.node.id()))),
            ("roost_raft_has_leader", flag(leader.is_some())),
            ("roost_state_age_seconds", age_s),
            ("roost_raft_last_log_index", status.last_log.unwrap_or(0) as f64),
            ("roost_raft_committed_index", status.committed.unwrap_or(0) as f64),
            ("roost_raft_applied_index", status.applied.unwrap_or(0) as f64),
            ("roost_raft_snapshot_index", status.snapshot.unwrap_or(0) as f64),
            ("roost_snapshot_building", flag(snapshots.is_building)),
            ("roost_snapshot_failed", flag(snapshots.failure.is_some())),
            ("roost_start_seconds", monitoring.start_ms as f64 / 1e3),
            ("roost_writes_waiting", self.writes_waiting() as f64),
            ("roost_session_restarts", applier.counters.restarts.load(Ordering::Relaxed) as f64),
            ("roost_sessions_tracked", sessions_tracked as f64),
            ("roost_renewals_waiting", sessions.reports.renewals_waiting() as f64),
            ("roost_subscriptions", watches.subscriptions as f64),
            ("roost_watched_paths", watches.filters as f64),
            ("roost_lines", channels as f64),
            ("roost_line_notices", notices as f64),
            ("roost_notify_window_seconds", window_ms as f64 / 1e3),
            ("roost_notify_deferred", (delayed_channels + watches.held) as f64),
            ("roost_notify_active", spread::count_active(tree.policies(), events_per_s) as f64),
            ("roost_watch_changes", watches.published as f64),
            ("roost_watch_messages", watches.delivered as f64),
            ("roost_watch_overflows", watches.overflows as f64),
            ("roost_audit_lines", audit_lines.total as f64),
            ("roost_audit_dropped", audit_lines.dropped as f64),
            ("roost_stderr_dropped", log_queue::dropped_lines() as f64),
            ("roost_policy_denied", denied.load(Ordering::Relaxed) as f64),
            ("roost_policy_observed", observed.load(Ordering::Relaxed) as f64),
            ("roost_backup_last_seconds", backup_s),
            ("roost_access_blocks", tree.access().blocks().iter().count() as f64),
            ("roost_access_open", flag(!tree.access().are_logins_required())),
            ("roost_logins_failed", access.logins.failed() as f64),
            ("roost_watch_ring_bytes", watches.ring_bytes as f64),
            ("roost_sessions_max", SESSIONS_MAX as f64),
            ("roost_writes_waiting_max", OUTBOX_TXNS_MAX as f64),
            ("roost_renewals_waiting_max", RENEWALS_MAX as f64),
            ("roost_subscriptions_max", self.node.inner.watching.subscriptions.max() as f64),
            ("roost_watched_paths_max", self.node.inner.watching.filters.max() as f64),
        ];

        gauges.extend(expiry_gauges(applier));
        gauges.extend(self.vital_gauges());
        gauges.extend(self.node.capacity_gauges());
        gauges.extend(self.node.sessions().arrival_gauges());
        gauges.extend(self.node.sessions().memory_gauges());
        gauges.extend(storage_gauges(&wal.stats()));
        gauges
    }
}

/// Converts a boolean to 0 or 1, following the Prometheus convention.
pub(crate) fn flag(is_true: bool) -> f64 {
    f64::from(u8::from(is_true))
}

/// Returns the number of sessions that have expired since this node started, by reason.
fn expiry_gauges(applier: &Applier) -> [Gauge; 3] {
    let count = |reason: Silence| applier.counters.expired[reason as usize].load(Ordering::Relaxed);
    // A session that was held before it expired counts as silent too.
    let silent = count(Silence::Silent) + count(Silence::Answers) + count(Silence::Disconnected);
    [
        ("roost_sessions_expired_silent", silent as f64),
        ("roost_sessions_expired_refused", count(Silence::Refused) as f64),
        ("roost_sessions_expired_confirmed", count(Silence::Confirmed) as f64),
    ]
}

fn storage_gauges(stats: &StorageStats) -> [Gauge; 6] {
    [
        ("roost_log_commits", stats.commits as f64),
        ("roost_log_entries", stats.entries as f64),
        ("roost_log_entry_bytes", stats.entry_bytes as f64),
        ("roost_log_written_bytes", stats.written_bytes as f64),
        ("roost_log_commit_seconds", stats.commit_micros_sum as f64 / 1e6),
        ("roost_log_commit_recent_seconds", stats.commit_micros_recent as f64 / 1e6),
    ]
}
