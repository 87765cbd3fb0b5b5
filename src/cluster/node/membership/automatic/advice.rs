//! Adapts the findings of `roost doctor` to automatic membership.

use futures::FutureExt;

use roost_core::api::{Finding, Urgency};

use super::discovery::{NodeDescription, survey};
use crate::node::NodeCluster;

impl NodeCluster<'_> {
    /// Replaces the advice for nodes with fixed ids, and reports the nodes of other clusters at the
    /// join addresses. Does nothing if membership is manual.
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
        for other in survey(self.node).boxed().await.nodes {
            if other.last_log.is_some() && other.cluster != Some(own) {
                let index = findings.partition_point(|known| known.urgency == Urgency::Critical);
                findings.insert(index, other_cluster_finding(&other));
            }
        }
    }
}

fn remedy_for(finding: &Finding) -> Option<&'static str> {
    Some(match finding.code.as_str() {
        "node_down" | "node_failed" => {
            "check the node's log. If its machine or disk is lost, start a node with an empty data \
             directory. While there is a quorum, the leader replaces and removes lost members: \
             docs/MEMBERSHIP_REFERENCE.md#what-the-leader-does"
        }
        "no_writes" if finding.remedy.contains("restore the cluster") => {
            "start the nodes that are down, or repair the network between them. If a majority of \
             the disks are lost, see docs/MEMBERSHIP.md#recover-from-a-lost-quorum"
        }
        "voters" => "run three or five nodes: docs/MEMBERSHIP.md#change-the-number-of-nodes",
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
