//! Closed connections. They tell the leader that a provider has probably died, and with a `disconnect` policy they leave the
//! session only a grace period.

use std::net::IpAddr;

use super::liveness::NO_OWNER;
use crate::limits::EPHEMERALS_SEEN_MAX;
use crate::node::NodeSessions;
use crate::policy::{Kind, Mode, Terms};
use crate::tree::Tree;
use crate::types::{Owner, SessionId, ZnodePath};

impl NodeSessions<'_> {
    /// Notes that a connection from this address has ended, and to which session it belonged, if to one. The leader asks whether the
    /// programs there are still alive.
    pub fn connection_ended(self, host: IpAddr, session: SessionId) {
        self.node.inner.sessions.reports.gone(host, session);
    }

    /// Notes that the client has closed a connection. If its session provides a service and is silent for its timeout, the client
    /// is dead. If the session belongs to the connection (it has this `owner`), and a `disconnect` policy applies to one of its znodes,
    /// it ends after the policy's grace period. Ignored unless this node was healthy for that timeout, because clients also leave a
    /// node with problems. Source: nothing in ZooKeeper does this.
    pub fn client_left(self, session: SessionId, owner: Option<Owner>) {
        let root = self.node.local();
        let record = root.session(session).filter(|record| record.owner() == owner);
        let Some(timeout_ms) = record.map(|record| record.timeout_ms()) else { return };
        let shortest = |mode| owner.and_then(|_| shortest(&root, session, mode));
        let (enforced, observed) = (shortest(Mode::Enforce), shortest(Mode::Observe));
        let is_provider = root.provided_by(session).next().is_some();
        if enforced.is_none() && observed.is_none() && !is_provider {
            return;
        }
        let now_ms = self.node.inner.applier.clock.now_ms();
        let steady_ms = self.node.inner.sessions.reports.steady_ms(now_ms);
        if steady_ms < u64::from(timeout_ms) {
            tracing::debug!(%session, steady_ms, "a client closed its connection, but this node was not healthy: the session keeps its full timeout");
            return;
        }
        if let Some((grace_ms, policy, path)) = observed {
            let why =
                format!("the session would expire {grace_ms} ms after its connection was closed");
            let did = ("disconnect", path.as_str());
            self.node.access().note_observed(session, did, policy, why);
        }
        let grace_ms = enforced.map(|(grace_ms, ..)| grace_ms);
        if grace_ms.is_some() || is_provider {
            let grace_ms = grace_ms.unwrap_or(timeout_ms);
            let lost = (session, owner.unwrap_or(NO_OWNER), grace_ms);
            self.node.inner.sessions.reports.lose(lost);
        }
    }
}

/// Returns the shortest grace period, ms, of a policy for a znode of the session. `None` without a policy. Cost: O(its ephemeral
/// znodes), bounded.
pub fn grace_ms(tree: &Tree, session: SessionId) -> Option<u32> {
    shortest(tree, session, Mode::Enforce).map(|(grace_ms, ..)| grace_ms)
}

/// Returns the shortest grace period, ms, of policies in this mode for the session, with the policy and the znode.
fn shortest(tree: &Tree, session: SessionId, mode: Mode) -> Option<(u32, &str, &ZnodePath)> {
    let policies = tree.policies();
    if policies.has_none(Kind::Disconnect) {
        return None;
    }
    let of_path = |path| {
        let (name, policy) = policies.prevailing(Kind::Disconnect, ZnodePath::as_str(path))?;
        match policy.terms {
            Terms::Disconnect { grace_ms } if policy.mode == mode => {
                Some((grace_ms, &**name, path))
            }
            _ => None,
        }
    };

    // The holder of a lock relies on its full timeout. A policy for its instances must not release
    // the lock early, so the lock needs a policy too.
    if !tree.coordination_data(session).all(|path| of_path(path).is_some()) {
        return None;
    }

    let graces = tree.ephemerals(session).take(EPHEMERALS_SEEN_MAX).filter_map(of_path);
    graces.min_by_key(|(grace_ms, ..)| *grace_ms)
}
