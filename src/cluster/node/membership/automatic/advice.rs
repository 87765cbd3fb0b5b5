//! Adapts the findings of `roost doctor` to automatic membership, and adds those about the nodes at
//! the join addresses.

use std::collections::BTreeMap;

use futures::FutureExt;

use roost_core::api::{Finding, Urgency};

use super::discovery::{NodeDescription, survey};
use crate::node::{Node, NodeCluster};

impl NodeCluster<'_> {
    /// Replaces the advice for nodes with fixed ids, and reports what is wrong with the nodes at
    /// the join addresses. Does nothing if membership is manual.
    pub(crate) async fn adapt_findings(self, findings: &mut Vec<Finding>) {
        if !self.is_automatic() {
            return;
        }
        for finding in findings.iter_mut() {
            if let Some(remedy) = remedy_for(finding) {
                finding.remedy = remedy.to_owned();
            }
        }

        let Some(own) = self.node.cluster_id() else { return };
        let nodes = survey(self.node).boxed().await.nodes;
        let (fellows, strangers): (Vec<_>, Vec<_>) =
            nodes.iter().partition(|other| other.cluster == Some(own));

        let with_data = strangers.into_iter().filter(|other| other.last_log.is_some());
        findings.extend(with_data.map(other_cluster_finding));
        findings.extend(fellows.iter().find_map(|other| second_leader_finding(self.node, other)));
        findings.extend(fellows.iter().filter_map(|other| small_learner_finding(self.node, other)));
        findings.extend(fellows.iter().filter_map(|other| other_history_finding(other)));
        findings.extend(zone_finding(self.node, &fellows));
        findings.sort_by_key(|finding| finding.urgency);
    }
}

/// Reports `other` if it follows a leader that is not a member here, although the cluster id is the
/// same.
fn second_leader_finding(node: &Node, other: &NodeDescription) -> Option<Finding> {
    let own_leader = node.leadership().leader.filter(|_| node.check_ready().is_ok())?;
    let (leader, leader_addr) = other.leader.zip(other.leader_addr.as_ref())?;
    if node.consensus().member(leader).is_some_and(|member| member.peer_addr == *leader_addr) {
        return None;
    }

    let message = format!(
        "two clusters with the same id accept writes: one is led by node {own_leader}, and the \
         other by node {leader} at {leader_addr}"
    );
    let remedy = "one of them was started from old copies of the disks. Stop its nodes, and empty \
        their data directories: docs/operations/MEMBERSHIP.md#two-clusters-with-one-id";
    Some(Finding::new(Urgency::Critical, "two_leaders", message, remedy))
}

fn other_history_finding(other: &NodeDescription) -> Option<Finding> {
    let message = format!(
        "the node at {} has committed writes that the nodes which removed it do not have",
        other.peer_addr()
    );
    let remedy = "do not empty its data directory. Those nodes were started from old copies of \
        their disks: docs/operations/MEMBERSHIP.md#two-clusters-with-one-id";

    let is_waiting = other.disputes_removal && other.leader_addr.is_none();
    is_waiting.then(|| Finding::new(Urgency::Critical, "other_history", message, remedy))
}

fn small_learner_finding(node: &Node, other: &NodeDescription) -> Option<Finding> {
    let is_learner = |id: &u64| {
        node.consensus().member(*id).is_some() && !node.consensus().voters().contains(id)
    };
    let id = other.id().filter(|id| is_learner(id) && other.is_too_small_for(node))?;

    let message = format!(
        "node {id} cannot become a voter, because it can only hold a state of {} MiB",
        other.state_bytes_max? >> 20
    );
    let remedy =
        "give it as much disk space and memory as the other nodes: docs/operations/CAPACITY.md";
    Some(Finding::new(Urgency::Warning, "small_node", message, remedy).of_nodes(vec![id]))
}

/// Reports a zone without which the voters have no quorum, if the members are in several zones.
fn zone_finding(node: &Node, fellows: &[&NodeDescription]) -> Option<Finding> {
    let voters = node.consensus().voters();
    let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
    for other in fellows.iter().filter(|other| !other.zone.is_empty()) {
        let is_voter = other.id().is_some_and(|id| voters.contains(&id));
        *votes.entry(&other.zone).or_default() += usize::from(is_voter);
    }

    let (zone, count) = votes.iter().find(|(_, count)| 2 * **count >= voters.len())?;
    let message = format!(
        "zone {zone:?} has {count} of the {} voters: if it fails, the cluster will lose its quorum",
        voters.len()
    );
    let remedy = "run nodes in three zones, and keep membership.voters_min low enough for the \
        leader to spread the votes: docs/operations/MEMBERSHIP.md#zones";

    // With two zones, one of them has to have the majority.
    let urgency = if votes.len() > 2 { Urgency::Warning } else { Urgency::Notice };
    (votes.len() > 1).then(|| Finding::new(urgency, "zone_majority", message, remedy))
}

fn remedy_for(finding: &Finding) -> Option<&'static str> {
    Some(match finding.code.as_str() {
        "node_down" | "node_failed" => {
            "check the node's log. If its machine or disk is lost, start a node with an empty data \
             directory. While there is a quorum, the leader replaces and removes lost members: \
             docs/operations/MEMBERSHIP.md#what-the-leader-does"
        }
        "no_writes" if finding.remedy.contains("restore the cluster") => {
            "start the nodes that are down, or repair the network between them. If a majority of \
             the disks are lost, see docs/operations/MEMBERSHIP.md#recover-from-a-lost-quorum"
        }
        "voters" => {
            "run three or five nodes: docs/operations/MEMBERSHIP.md#change-the-number-of-nodes"
        }
        "copy" => "delete the copy. A node with an empty data directory joins on its own",
        _ => return None,
    })
}

fn other_cluster_finding(other: &NodeDescription) -> Finding {
    let (urgency, effect) = match other.leader_addr {
        Some(_) => (Urgency::Critical, "accepts writes"),
        None => (Urgency::Warning, "has no leader but may serve stale reads"),
    };
    let message = format!(
        "membership.join leads to the node at {}, which belongs to another cluster, {:032x}, that \
         {effect}",
        other.peer_addr(),
        other.cluster.unwrap_or_default()
    );
    let remedy = "decide which cluster to keep, and restart the nodes of the other one with empty \
        data directories or new volumes";
    Finding::new(urgency, "other_cluster", message, remedy)
}
