//! Finds the nodes behind the join addresses, whichever cluster they belong to.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};

use roost_core::api::{DiscoveredNode, DiscoveredNodes};
use roost_core::types::{ClusterId, Member, NodeId};

use super::DiscoveryCall;
use super::newcomers::highest_id;
use crate::node::{Node, NodeCluster};
use crate::peer::Peer;

/// The minimum time that a node has to describe itself, including the handshake.
const DESCRIBE_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// What a node says about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeDescription {
    /// The node's id and addresses, or `None` if its membership is manual.
    pub(super) advertised: Option<Member>,
    pub(super) zone: String,
    /// Identifies the data directory of a new node.
    pub(super) disk: String,
    /// The mark of the process.
    pub(super) start: u64,
    pub(super) cluster: Option<ClusterId>,
    /// The last log index on the node's disk, or `None` if it has no data.
    pub(super) last_log: Option<u64>,
    pub(super) last_log_term: Option<u64>,
    /// The last log index that the node knows to be committed.
    pub(super) committed: Option<u64>,
    /// The log index of its latest membership, and of the latest one that it knows to be committed.
    pub(super) membership: Option<u64>,
    pub(super) committed_membership: Option<u64>,
    /// The highest id of any current or former member.
    pub(super) highest_id: Option<NodeId>,
    /// How large a state the node can hold, in bytes, if there is a limit.
    pub(super) state_bytes_max: Option<u64>,
    /// How long the node has been without a leader, in milliseconds.
    pub(super) leaderless_ms: u64,
    pub(super) is_participating: bool,
    /// Whether the node has withdrawn, because it has stopped making progress.
    pub(super) is_stuck: bool,
    /// Whether anything is stuck, even if the node keeps serving. It must not be relied on then.
    pub(super) is_degraded: bool,
    /// Whether the node is shutting down.
    pub(super) is_leaving: bool,
    /// Whether the node keeps its data, although a node with another history has removed it.
    pub(super) disputes_removal: bool,
    /// The leader's id, if the node has caught up with a leader.
    pub(super) leader: Option<NodeId>,
    /// The leader's peer address, if the node has caught up with a leader.
    pub(super) leader_addr: Option<String>,
    /// The members of which the node has stored a start.
    pub(super) known_starts: BTreeSet<NodeId>,
}

impl NodeDescription {
    /// Orders the survivors of a cluster as an election would, by the term of their last entry
    /// before its index. The lowest id breaks a tie, so that only one of them ranks highest.
    pub(super) fn survivor_rank(&self) -> (Option<u64>, Option<u64>, Reverse<NodeId>) {
        (self.last_log_term, self.last_log, Reverse(self.id().unwrap_or(NodeId::MAX)))
    }

    pub(super) fn id(&self) -> Option<NodeId> {
        self.advertised.as_ref().map(|member| member.node)
    }

    /// Returns whether the node, as a voter, would lower the limit on the state of `node`'s cluster
    /// to less than a quarter above its current size.
    pub(super) fn is_too_small_for(&self, node: &Node) -> bool {
        let state_bytes = node.local().state_bytes();
        let needed =
            (state_bytes + state_bytes / 4).min(node.state_bytes_max().unwrap_or(u64::MAX));
        self.state_bytes_max.is_some_and(|bytes_max| bytes_max < needed)
    }

    pub(super) fn peer_addr(&self) -> &str {
        self.advertised.as_ref().map_or("an unknown address", |member| member.peer_addr.as_str())
    }
}

/// Describes this node.
pub(super) fn describe(node: &Node) -> NodeDescription {
    let state = &node.inner.cluster;
    let settings = state.automatic.settings.get();
    let status = node.cluster().local_status();
    let starts = state.membership.starts();

    let leader = status.leader.filter(|_| node.check_ready().is_ok());
    let leader = leader.and_then(|leader| node.consensus().member(leader));
    let ids = status.members.iter().map(|status| status.member.node);

    NodeDescription {
        advertised: settings.map(|settings| settings.advertised.clone()),
        zone: settings.map(|settings| settings.zone.clone()).unwrap_or_default(),
        disk: starts.disk_token(),
        start: starts.current().mark,
        cluster: node.cluster_id(),
        last_log: status.last_log.max(status.snapshot),
        last_log_term: node.consensus().last_log_term().max(node.consensus().applied_term()),
        committed: status.committed,
        membership: node.consensus().own_membership().0,
        committed_membership: node.consensus().membership_of(node.id()).0,
        highest_id: Some(highest_id(node)),
        state_bytes_max: node.own_state_bytes_max(),
        leaderless_ms: node.cluster().leaderless_ms(),
        is_participating: node.cluster().is_participating() && node.fatal().is_none(),
        is_stuck: node.withdrawn_stage().is_some(),
        is_degraded: node.stuck().is_some(),
        is_leaving: state.automatic.is_leaving.load(Relaxed),
        disputes_removal: state.automatic.disputes_removal.load(Relaxed),
        leader: leader.as_ref().map(|leader| leader.node),
        leader_addr: leader.map(|leader| leader.peer_addr),
        known_starts: ids.filter(|id| state.membership.latest_start(*id).is_some()).collect(),
    }
}

/// Asks the node behind `peer` to describe itself.
pub(super) async fn fetch_description(node: &Node, peer: &Peer) -> Result<NodeDescription, String> {
    let timeout = DESCRIBE_TIMEOUT_MIN.max(node.consensus().lease() * 3);
    DiscoveryCall::Describe.send(peer, timeout).await
}

/// What was found at the join addresses.
pub(super) struct JoinSurvey {
    /// The nodes that responded and this node, sorted by address.
    pub(super) nodes: Vec<NodeDescription>,
    /// Each address that did not respond, with the reason.
    pub(super) silent: Vec<String>,
}

/// Contacts every join address.
pub(super) async fn survey(node: &Node) -> JoinSurvey {
    let settings = node.cluster().automatic().settings.get();
    let join = settings.map(|settings| settings.join.clone()).unwrap_or_default();

    let peers = join_all(join.iter().map(|addr| node.inner.peers.dial_each_address(addr))).await;
    let peers: Vec<(String, Peer)> = peers.into_iter().flatten().collect();
    let responses = join_all(peers.iter().map(|(_, peer)| fetch_description(node, peer))).await;

    let mut found = JoinSurvey { nodes: vec![describe(node)], silent: Vec::new() };
    for ((label, _), response) in peers.iter().zip(responses) {
        match response {
            // A node can have several addresses.
            Ok(other) if found.nodes.iter().any(|known| known.start == other.start) => {}
            Ok(other) => found.nodes.push(other),
            Err(reason) => found.silent.push(format!("{label}: {reason}")),
        }
    }

    found.nodes.sort_by(|first, second| first.peer_addr().cmp(second.peer_addr()));
    found
}

impl NodeCluster<'_> {
    /// Lists the nodes with automatic membership that respond at the join addresses.
    pub async fn discover(self) -> DiscoveredNodes {
        let JoinSurvey { nodes, silent } = survey(self.node).await;
        let nodes = nodes.into_iter().filter_map(|found| {
            Some(DiscoveredNode {
                member: found.advertised?,
                disk: found.disk,
                cluster_id: found.cluster.map(|id| format!("{id:032x}")),
                last_log: found.last_log,
            })
        });
        DiscoveredNodes { nodes: nodes.collect(), silent, zxid: self.node.local().zxid().0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_term_outranks_a_longer_log_and_no_survivors_tie() {
        let rank = |node, term, index| {
            let survivor = NodeDescription {
                advertised: Some(Member { node, ..Member::default() }),
                last_log_term: Some(term),
                last_log: Some(index),
                ..NodeDescription::default()
            };
            survivor.survivor_rank()
        };

        assert!(rank(2, 2, 10) > rank(1, 1, 50));
        assert!(rank(2, 2, 11) > rank(1, 2, 10));
        assert!(rank(1, 2, 10) > rank(2, 2, 10));
    }
}
