//! Handles closed client connections. They tell the leader that a provider has probably died, and
//! under a `disconnect` policy they cut the session's timeout to a grace period.

use std::net::IpAddr;

use roost_core::limits::EPHEMERALS_SEEN_MAX;
use roost_core::policy::{Kind, Mode, NamedPolicy, PolicySpec};
use roost_core::registry::EntryRole;
use roost_core::tree::Tree;
use roost_core::types::{Owner, SessionId, ZnodePath};

use super::liveness::NO_OWNER;
use crate::node::NodeSessions;

impl NodeSessions<'_> {
    /// Records that a connection from `host` has closed, with the `session` that it carried, if
    /// any. The leader then probes the providers on that host.
    pub fn on_connection_closed(self, host: IpAddr, session: SessionId) {
        let now = self.node.monotonic_time();
        self.node.inner.sessions.reports.record_closed_connection(host, session, now);
    }

    /// Records that the client itself closed its connection. ZooKeeper has no equivalent of this.
    ///
    /// If the session provides a service and then stays silent for its timeout, the provider counts
    /// as dead. If the session belongs to the connection (`owner`) and a `disconnect` policy covers
    /// one of its znodes, it expires after the policy's grace period.
    ///
    /// This is ignored unless the node has been healthy for a full session timeout, because clients
    /// also leave a node that has problems.
    pub fn on_client_disconnect(self, session: SessionId, owner: Option<Owner>) {
        let root = self.node.local();

        // Ignore the disconnect if the session has moved to another connection.
        let record = root.session(session).filter(|record| record.owner() == owner);
        let Some(timeout_ms) = record.map(|record| record.timeout_ms()) else { return };

        let shortest = |mode| owner.and_then(|_| shortest_grace(&root, session, mode));
        let enforced = shortest(Mode::Enforce);
        let observed = shortest(Mode::Observe);
        let is_provider = root.provided_by(session).next().is_some();
        if enforced.is_none() && observed.is_none() && !is_provider {
            return;
        }

        let now = self.node.monotonic_time();
        let steady_ms = self.node.inner.sessions.reports.steady_ms(now);
        if steady_ms < u64::from(timeout_ms) {
            tracing::debug!(%session, steady_ms, "a client closed its connection, but this node was not healthy: the session keeps its full timeout");
            return;
        }

        if let Some((grace_ms, policy, path)) = observed {
            let reason =
                format!("the session would expire {grace_ms} ms after its connection was closed");
            let action = ("disconnect", path.as_str());
            self.node.access().record_observed_denial(session, action, policy, reason);
        }

        let grace_ms = enforced.map(|(grace_ms, ..)| grace_ms);
        if grace_ms.is_some() || is_provider {
            let grace_ms = grace_ms.unwrap_or(timeout_ms);
            let lost = (session, owner.unwrap_or(NO_OWNER), grace_ms);
            self.node.inner.sessions.reports.record_disconnect(lost, now);
        }
    }
}

/// Returns the shortest grace period that an enforced `disconnect` policy gives `session`, in
/// milliseconds, or `None` if no policy applies. Cost: O(the session's ephemeral znodes), with an
/// upper bound.
pub fn grace_ms(tree: &Tree, session: SessionId) -> Option<u32> {
    shortest_grace(tree, session, Mode::Enforce).map(|(grace_ms, ..)| grace_ms)
}

/// Returns the `disconnect` policy for the znode at `path`. The name of a service does not cover
/// the locks in its folders.
fn disconnect_policy<'a>(tree: &'a Tree, path: &ZnodePath) -> Option<NamedPolicy<'a>> {
    let found = tree.policies().effective_in_service(Kind::Disconnect, path.as_str())?;
    if found.1.pattern.services().is_none() {
        return Some(found);
    }

    match tree.role(&tree.get(path.as_str())?.entry(path)) {
        EntryRole::Instance | EntryRole::Consumer => Some(found),
        _ => tree.policies().effective(Kind::Disconnect, path.as_str()),
    }
}

/// Returns the shortest grace period that a policy in `mode` gives `session`, along with the
/// policy's name and the znode that it matched.
fn shortest_grace(tree: &Tree, session: SessionId, mode: Mode) -> Option<(u32, &str, &ZnodePath)> {
    let policies = tree.policies();
    if policies.has_none(Kind::Disconnect) {
        return None;
    }

    let grace_for = |path| {
        let (name, policy) = disconnect_policy(tree, path)?;
        match policy.terms {
            PolicySpec::Disconnect { grace_ms } if policy.mode == mode => {
                Some((grace_ms, &**name, path))
            }
            _ => None,
        }
    };

    // The holder of a lock relies on its full timeout. A policy for its instances must not release
    // the lock early, so the lock needs a policy too.
    if !tree.coordination_data(session).all(|path| grace_for(path).is_some()) {
        return None;
    }

    let graces = tree.ephemerals(session).take(EPHEMERALS_SEEN_MAX).filter_map(grace_for);
    graces.min_by_key(|(grace_ms, ..)| *grace_ms)
}
