//! What the leader knows about the client of a session, apart from its deadline: whether it has
//! closed its connection, and whether its provider responds to probes.

use std::collections::HashMap;

use roost_core::limits::EPHEMERALS_SEEN_MAX;
use roost_core::session::ExpiryQueue;
use roost_core::tree::Tree;
use roost_core::types::{Feature, SessionId, Silence, ZnodePath, Zxid};

use super::SessionDeadlines;
use crate::node::time::MonotonicTime;

/// The number of ticks over which all sessions are scanned for late heartbeats.
const LATE_SCAN_TICKS: usize = 5;
/// The minimum number of sessions to scan per tick.
const LATE_SCAN_SESSIONS_MIN: usize = 1_000;

/// The sessions whose providers the leader should check.
pub(crate) struct SessionsToCheck {
    /// Their heartbeats are late.
    pub(crate) late: Vec<SessionId>,
    /// They have sent a heartbeat after their provider was marked as gone.
    pub(crate) returned: Vec<SessionId>,
}

impl SessionDeadlines {
    /// Cuts `session` down to a grace period, because its client has closed the connection. Also
    /// records whether other providers of the same services disconnected at the same time. Returns
    /// `false` if the session is unknown or closing.
    pub(crate) fn record_disconnect(
        &self,
        tree: &Tree,
        session: SessionId,
        grace_ms: u32,
        now: MonotonicTime,
    ) -> bool {
        let now_ms = now.as_monotonic_ms();
        if !self.queue.lock().start_grace_period(session, grace_ms, now_ms) {
            return false;
        }

        // Finding the neighbours can take long, so it happens without the lock.
        let recent = self.queue.lock().recently_disconnected(now_ms);
        let neighbours = neighbours(tree, session, &recent);
        self.queue.lock().disconnect(session, neighbours, now_ms, tree.zxid());
        true
    }

    #[cfg(test)]
    pub(crate) fn has_lost_connection(&self, session: SessionId) -> bool {
        self.queue.lock().has_lost_connection(session)
    }

    /// Returns the sessions to check in this tick. Looks for late heartbeats only if the cluster
    /// `has_providers`.
    pub(crate) fn take_sessions_to_check(
        &self,
        has_providers: bool,
        now: MonotonicTime,
    ) -> SessionsToCheck {
        let now_ms = now.as_monotonic_ms();
        let mut queue = self.queue.lock();
        let scan_count = (queue.count() / LATE_SCAN_TICKS).max(LATE_SCAN_SESSIONS_MIN);
        let late = if has_providers { queue.scan_late(now_ms, scan_count) } else { Vec::new() };
        SessionsToCheck { late, returned: queue.take_returned() }
    }

    /// Records that the provider of `session` is gone, so that a later heartbeat counts as its
    /// return.
    pub(crate) fn record_provider_gone(&self, session: SessionId, now: MonotonicTime) {
        self.queue.lock().set_gone(session, now.as_monotonic_ms());
    }

    /// Records whether any provider of `session` responds to probes. The result is valid until the
    /// next heartbeat.
    pub(crate) fn record_probe_result(&self, session: SessionId, responds: bool) {
        self.queue.lock().set_probe_result(session, responds);
    }

    /// Returns whether `session` has a probe result, or is held and so has had the time to get one.
    pub(crate) fn is_probed_or_held(&self, session: SessionId) -> bool {
        let queue = self.queue.lock();
        queue.is_postponed(session) || queue.probe_result(session).is_some()
    }

    pub(crate) fn has_heartbeat_since(&self, session: SessionId, since: MonotonicTime) -> bool {
        self.queue.lock().has_heartbeat_since(session, since.as_monotonic_ms())
    }

    /// Returns whether `session` has timed out, and has sent no heartbeat since.
    pub(crate) fn is_silent(&self, session: SessionId) -> bool {
        is_silent(&self.queue.lock(), session)
    }

    /// Returns those of `sessions` that are [silent](Self::is_silent).
    pub(crate) fn select_silent(&self, sessions: &[SessionId]) -> Vec<SessionId> {
        let queue = self.queue.lock();
        sessions.iter().copied().filter(|session| is_silent(&queue, *session)).collect()
    }

    /// Classifies a silent session by the strongest evidence that the leader has.
    pub(crate) fn classify_silence(&self, tree: &Tree, session: SessionId) -> Silence {
        if tree.is_dead(session) {
            return Silence::Refused;
        }

        let queue = self.queue.lock();
        if queue.probe_result(session) == Some(true) {
            Silence::Answers
        } else if tree.has(Feature::DisconnectsAreDeaths) && queue.is_disconnected(session) {
            Silence::Disconnected
        } else {
            Silence::Silent
        }
    }
}

fn is_silent(queue: &ExpiryQueue, session: SessionId) -> bool {
    queue.is_postponed(session) || queue.is_closing(session)
}

/// Returns those of `others` that provide one of the same services as `session`, each with the zxid
/// of `session`'s registration in that service.
///
/// Cost: O(ephemeral znodes · log services). This matters because hundreds of providers with
/// hundreds of services each can disconnect at once.
fn neighbours(tree: &Tree, session: SessionId, others: &[SessionId]) -> Vec<(SessionId, Zxid)> {
    let provided: HashMap<ZnodePath, Zxid> = tree.provided_by(session).collect();
    let mut neighbours = Vec::new();
    for other in others.iter().filter(|other| **other != session && !provided.is_empty()) {
        let ephemerals = tree.ephemerals(*other).take(EPHEMERALS_SEEN_MAX);
        let shared = ephemerals.filter_map(|path| provided.get(path.parent_str()?));
        neighbours.extend(shared.map(|registered| (*other, *registered)));
    }
    neighbours
}
