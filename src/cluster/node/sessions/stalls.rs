//! Tells the leader when this node could not hear its clients, so that their sessions do not expire
//! because of it.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use roost_core::types::{Feature, NodeId};

use super::liveness::send_to_leader;
use crate::node::Node;
use crate::peer::CallKind;

/// If clients are kept waiting for this many milliseconds, live sessions may appear silent.
pub(in crate::node) const STALL_MS_MIN: u64 = 500;

/// The longest stall of each kind that has not been reported yet, in milliseconds.
#[derive(Default)]
pub(crate) struct Stalls {
    overloaded_ms: AtomicU64,
    paused_ms: AtomicU64,
}

impl Stalls {
    /// Records that clients were kept waiting for `ms`. They may come from any other node, as they
    /// do in a reconnect storm, so this excuses all sessions.
    pub(crate) fn record_overload(&self, ms: u64) {
        if ms >= STALL_MS_MIN {
            self.overloaded_ms.fetch_max(ms, Relaxed);
        }
    }

    /// Records that the process was paused for `ms`. This only excuses its own clients.
    pub(crate) fn record_pause(&self, ms: u64) {
        if ms >= STALL_MS_MIN {
            self.paused_ms.fetch_max(ms, Relaxed);
        }
    }
}

/// Reports the recorded stalls to `leader`.
pub(super) async fn report(node: &Node, leader: NodeId) {
    let stalls = &node.inner.sessions.stalls;
    let paused_ms = stalls.paused_ms.swap(0, Relaxed);
    let mut overloaded_ms = stalls.overloaded_ms.swap(0, Relaxed);

    // Older versions only know the report that excuses all sessions, regardless of their limits.
    let handle_own_pause = |node: &Node, paused_ms| handle_pause(node, node.id(), paused_ms);
    if paused_ms > 0
        && !send_to_leader(node, Some(leader), CallKind::Paused, handle_own_pause, &paused_ms).await
        && !node.local().has(Feature::SessionLimits)
    {
        overloaded_ms = overloaded_ms.max(paused_ms);
    }

    if overloaded_ms > 0 {
        send_to_leader(node, Some(leader), CallKind::Deaf, handle_overload, &overloaded_ms).await;
    }
}

/// Handles a report, on the leader, that a node kept its clients waiting for `ms`.
pub(crate) fn handle_overload(node: &Node, ms: u64) {
    node.inner.applier.expiry.lock().discount(node.monotonic_time(), ms);
}

/// Handles a report, on the leader, that the process of `paused` did not run for `ms`.
pub(crate) fn handle_pause(node: &Node, paused: NodeId, ms: u64) {
    node.inner.applier.expiry.lock().discount_pause(paused, node.monotonic_time(), ms);
}
