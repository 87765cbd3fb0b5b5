//! Finds out whether the cluster itself keeps an incident's applications out.
//!
//! Only facts about the incident's own sessions and addresses count. In a large fleet, some other
//! client is always being rejected.

use std::collections::BTreeSet;
use std::net::IpAddr;

use roost_cluster::node::Node;
use roost_core::access::BlockTarget;
use roost_core::api::Cause;
use roost_core::checkup::RejectedClient;
use roost_core::tree::Tree;
use roost_core::types::NodeId;

use super::grouping::Incident;

/// How long before an incident a rejection can have caused it, in ms. A client may give up at its
/// first rejection, and is only missed after its timeout.
const REJECTION_LEAD_MS: u64 = 120_000;

/// Why applications that are still running cannot register or send heartbeats.
pub(crate) enum Obstacle {
    /// An operator has blocked one of their addresses.
    BlockedAddress(BlockTarget),
    /// An operator has blocked the user of one of their sessions.
    BlockedUser,
    /// Most of them were connected to nodes that do not respond, such as this one.
    LostNode(NodeId),
    /// A client at one of their addresses was rejected.
    Rejected,
}

/// What the members know beyond the replicated state.
pub(crate) struct Evidence {
    /// The members that do not respond to the leader.
    pub(crate) unresponsive: Vec<NodeId>,
    pub(crate) rejected: Vec<RejectedClient>,
}

impl Evidence {
    pub(crate) async fn collect(node: &Node) -> Evidence {
        let unresponsive = node.cluster().unresponsive_members().await;
        if node.local().suspect_count() == 0 && node.monitoring().lost_providers().is_empty() {
            return Evidence { unresponsive, rejected: Vec::new() };
        }

        let mut rejected = node.monitoring().rejected_clients(&unresponsive).await;
        rejected.retain(|client| client.contested_path().is_none());
        Evidence { unresponsive, rejected }
    }

    /// Returns what keeps the applications of `incident` out, if anything is known to.
    pub(crate) fn obstacle(
        &self,
        node: &Node,
        tree: &Tree,
        incident: &Incident,
    ) -> Option<Obstacle> {
        if !matches!(incident.cause, Cause::Silent | Cause::Removed) {
            return None;
        }

        let hosts = incident.hosts.iter().filter_map(|(host, _)| host.parse().ok());
        let sources = incident.sessions.iter().filter_map(|id| tree.session(*id)?.source());
        let addresses: BTreeSet<IpAddr> = hosts.chain(sources).collect();

        let mut targets = tree.access().blocks().iter().map(|block| &block.target);
        if let Some(target) = targets.find(|target| addresses.iter().any(|ip| target.contains(*ip)))
        {
            return Some(Obstacle::BlockedAddress(target.clone()));
        }
        if incident.cause == Cause::Removed {
            return None;
        }

        if incident.sessions.iter().any(|session| node.access().is_session_blocked(*session)) {
            return Some(Obstacle::BlockedUser);
        }
        if let Some(lost) = self.lost_node(tree, incident) {
            return Some(Obstacle::LostNode(lost));
        }

        let is_related = |client: &RejectedClient| {
            client.last_ms.saturating_add(REJECTION_LEAD_MS) >= incident.from_ms
                && client
                    .address
                    .parse()
                    .is_ok_and(|ip: IpAddr| addresses.contains(&ip.to_canonical()))
        };
        self.rejected.iter().any(is_related).then_some(Obstacle::Rejected)
    }

    fn lost_node(&self, tree: &Tree, incident: &Incident) -> Option<NodeId> {
        let nodes = incident.sessions.iter().filter_map(|session| tree.node_of(*session));
        let lost: Vec<NodeId> = nodes.filter(|node| self.unresponsive.contains(node)).collect();
        lost.first().copied().filter(|_| 2 * lost.len() > incident.sessions.len())
    }
}
