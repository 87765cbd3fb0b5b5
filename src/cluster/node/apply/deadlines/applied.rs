//! Keeps the deadlines in sync with the tree's sessions, as entries and snapshots are applied.

use roost_core::registry::{Health, HealthRecord, health_record_target, is_health_path};
use roost_core::session::HeartbeatSource;
use roost_core::system::{SUSPECTS, Suspect};
use roost_core::tree::Tree;
use roost_core::types::{CONSUL_SESSIONS, Event, EventKind, NodeId, Op, Reply, SessionId};

use super::SessionDeadlines;
use crate::node::time::{ClusterTime, MonotonicTime};

impl SessionDeadlines {
    /// Handles an `op` from the node `origin` that has opened, resumed, held or closed a session.
    pub(crate) fn on_session_change(
        &self,
        tree: &Tree,
        origin: NodeId,
        op: &Op,
        reply: &Reply,
        now: MonotonicTime,
    ) {
        let mut queue = self.queue.lock();
        match (op, reply) {
            // A retried request gets the stored response, even if the session has been closed
            // since.
            (_, Reply::Session { session, .. }) if tree.session(*session).is_none() => {}
            (
                Op::OpenSession { .. }
                | Op::AttachSession { .. }
                | Op::Grant { .. }
                | Op::OpenConsulSession { .. }
                | Op::OpenTiedConsulSession { .. },
                Reply::Session { session, timeout_ms },
            ) => {
                let source = HeartbeatSource { node: origin, term: 0, zxid: tree.zxid() };
                queue.insert_from(source, *session, *timeout_ms, now.as_monotonic_ms());

                // A client that resumes its own session may still rely on the old deadline. One
                // that changes the TTL of its instance expects the new one immediately.
                if matches!(op, Op::AttachSession { owner: None, .. })
                    && tree.is_managed_session(*session)
                {
                    queue.shorten_to_timeout(*session, now.as_monotonic_ms());
                }
            }
            (
                Op::CloseSession { session, .. } | Op::Expire { session, .. },
                Reply::Removed { .. },
            ) => {
                queue.remove(*session);
            }
            (Op::Expire { session, .. }, Reply::Held { for_ms }) => {
                queue.postpone(*session, (now + *for_ms).as_monotonic_ms());
            }
            _ => {}
        }
    }

    /// Handles the `events` in which a system znode shows that a session is no longer suspect, that
    /// its provider is dead, or that a failed check has ended it. Other events take no lock.
    pub(crate) fn on_events(&self, tree: &Tree, events: &[Event], now: MonotonicTime) {
        for event in events {
            let path = event.path.as_str();
            if event.kind == EventKind::Deleted {
                if event.path.parent_str() == Some(SUSPECTS)
                    && let Some(session) = Suspect::session_from_path(&event.path)
                {
                    self.queue.lock().end_hold(session, now.as_monotonic_ms());
                } else if event.path.parent_str() == Some(CONSUL_SESSIONS)
                    && tree.session(event.stat.ephemeral_owner).is_none()
                {
                    self.forget(event.stat.ephemeral_owner);
                }
            } else if is_health_path(path)
                && let Some(finding) = event.data.as_deref().and_then(HealthRecord::read)
                && finding.health() == Health::Gone
            {
                let owner = health_record_target(path)
                    .and_then(|instance| tree.get(instance.as_str())?.ephemeral_owner());
                if let Some(session) = owner {
                    self.record_provider_gone(session, now);
                }
            }
        }
    }

    /// Rebuilds the deadlines from a snapshot. Every session gets at least its full timeout.
    pub(crate) fn on_snapshot(&self, tree: &Tree, now: MonotonicTime) {
        let mut queue = self.queue.lock();
        queue.clear();

        let source = HeartbeatSource { zxid: tree.zxid(), ..HeartbeatSource::default() };
        for (session, record) in tree.sessions() {
            queue.insert_from(source, session, record.timeout_ms(), now.as_monotonic_ms());
        }

        // A session that removal protection holds stays until the hold ends.
        for (_, session) in tree.suspects_after("") {
            let until_ms = tree.suspect(session).map(|suspect| suspect.hold_until_cluster_ms);
            let until = ClusterTime::from_cluster_ms(until_ms.unwrap_or(0));
            let hold_ms = until.ms_since(ClusterTime::last_applied(tree));
            let timeout_ms =
                tree.session(session).map_or(0, |record| u64::from(record.timeout_ms()));
            queue.postpone(session, (now + hold_ms.max(timeout_ms)).as_monotonic_ms());
        }

        for (path, _) in tree.gone() {
            if let Some(session) = tree.get(path.as_str()).and_then(|znode| znode.ephemeral_owner())
            {
                queue.set_gone(session, now.as_monotonic_ms());
            }
        }
    }

    /// Forgets a session that the tree no longer has.
    pub(crate) fn forget(&self, session: SessionId) {
        self.queue.lock().remove(session);
    }
}
