//! Decides whether a long round of renewals on one connection has kept heartbeats waiting.
//!
//! A node cannot tell a client that renews many sessions in turn from a proxy that passes the
//! heartbeats of many punctual clients over one pooled connection. The leader can, because it sees
//! every heartbeat of a session: only those of the first client arrive late.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use roost_core::types::NodeId;

use super::liveness::REPORT_TIMEOUT;
use crate::node::time::MonotonicTime;
use crate::node::{Node, NodeSessions};
use crate::peer::CallKind;

#[derive(Default)]
pub(crate) struct Rounds {
    /// The longest round that has not been reported yet, in milliseconds.
    longest_ms: AtomicU64,
    /// On the leader, when each member last reported a late heartbeat.
    late_heartbeats: Mutex<BTreeMap<NodeId, MonotonicTime>>,
}

impl Rounds {
    /// Records, on the leader, that `from` has reported a heartbeat half a timeout or more after
    /// the previous one of its session.
    pub(super) fn record_late_heartbeat(&self, from: NodeId, now: MonotonicTime) {
        self.late_heartbeats.lock().insert(from, now);
    }
}

impl NodeSessions<'_> {
    /// Reports that a connection has been renewing one session after another for `round_ms`. If
    /// heartbeats from this node have been late in that time, sessions expire that much later.
    pub fn record_renewal_round(self, round_ms: u64) {
        self.node.inner.sessions.rounds.longest_ms.fetch_max(round_ms, Relaxed);
    }
}

/// Returns how long the recorded rounds have kept a heartbeat waiting, and forgets them.
pub(super) async fn take_wait_ms(node: &Node, leader: NodeId) -> u64 {
    let round_ms = node.inner.sessions.rounds.longest_ms.swap(0, Relaxed);
    if round_ms == 0 {
        return 0;
    }

    let was_late = if leader == node.id() {
        has_late_heartbeats(node, leader, round_ms)
    } else {
        // If the leader does not respond, or runs an older version, expiring late is the safe side.
        let peers = &node.inner.peers;
        let query = peers.query(leader, CallKind::LateHeartbeats, &round_ms, REPORT_TIMEOUT);
        query.await.unwrap_or(true)
    };
    if was_late { round_ms } else { 0 }
}

/// Returns, on the leader, whether `from` has reported a late heartbeat in the last `ms`.
pub(crate) fn has_late_heartbeats(node: &Node, from: NodeId, ms: u64) -> bool {
    let late_at = node.inner.sessions.rounds.late_heartbeats.lock().get(&from).copied();
    late_at.is_some_and(|late_at| node.monotonic_time().ms_since(late_at) <= ms)
}
