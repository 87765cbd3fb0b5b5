//! Decides whether a node without a leader has really been removed, and may give up its data.
//!
//! A leader with the right cluster id is not enough. Old snapshots of two disks can elect one,
//! which knows nothing of the nodes that have joined since. The node therefore checks that the
//! leader's history continues its own.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use roost_core::types::{ClusterId, NodeId};

use super::discovery::{JoinSurvey, NodeDescription, describe};
use super::{DiscoveryCall, to_json};
use crate::blocking;
use crate::node::Node;
use crate::peer::{CallKind, Peer};

const LEADER_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns whether the leader at `leader_addr` has removed this node. Fails with the reason if that
/// leader cannot be asked, or cannot be believed.
pub(super) async fn was_removed(
    node: &Node,
    cluster: ClusterId,
    leader_addr: &str,
    found: &JoinSurvey,
) -> Result<bool, String> {
    let leader = node.inner.peers.dial_as_stranger(leader_addr);
    let query_failed = |reason| format!("cannot query the leader at {leader_addr}: {reason}");
    let answer = DiscoveryCall::IsMember(cluster, node.id()).send(&leader, LEADER_TIMEOUT).await;
    if answer.map_err(query_failed)? {
        return Ok(false);
    }

    match find_history_conflict(node, &leader, &found.nodes).await.map_err(query_failed)? {
        None => Ok(true),
        Some(doubt) => Err(format!("the leader at {leader_addr} {}", describe_doubt(doubt))),
    }
}

/// Returns whether to believe the member behind `peer`, which says that this node has been removed.
pub(in crate::node::membership) async fn believe_removal(node: &Node, peer: &Peer) -> bool {
    let was_disputed = node.cluster().automatic().disputes_removal.load(Relaxed);
    match find_history_conflict(node, peer, &[]).await {
        Ok(None) => true,
        Ok(Some(doubt)) => {
            if !was_disputed {
                tracing::error!("another member {}", describe_doubt(doubt));
            }
            false
        }
        Err(_) => false,
    }
}

fn describe_doubt(doubt: &str) -> String {
    format!(
        "does not have this node as a member, but {doubt}. This node keeps its data, because the \
         other one may run on an old copy of a disk: see docs/operations/MEMBERSHIP.md#two-clusters-with-one-id"
    )
}

/// Returns why the history of the node behind `peer` does not continue this node's, if it does not.
/// `others` are the nodes that respond at the join addresses.
async fn find_history_conflict(
    node: &Node,
    peer: &Peer,
    others: &[NodeDescription],
) -> Result<Option<&'static str>, String> {
    // A node that has committed its own removal needs no further proof.
    let (_, is_member) = node.consensus().membership_of(node.id());
    if !is_member {
        return Ok(None);
    }

    let describing =
        peer.call(CallKind::Discovery, to_json(&DiscoveryCall::Describe), LEADER_TIMEOUT);
    let described: NodeDescription = match describing.await {
        Ok(response) => serde_json::from_slice(&response).map_err(|err| err.to_string())?,
        // Versions before 0.7.0 cannot describe themselves.
        Err(err) if err.is_unknown_kind() => return Ok(None),
        Err(err) => return Err(err.to_string()),
    };

    let voters: Vec<NodeId> = node.consensus().voters().into_iter().collect();
    let doubt = match find_doubt(&describe(node), &voters, &described, others) {
        None => compare_logs(node, peer).await?,
        doubt => doubt,
    };
    node.cluster().automatic().disputes_removal.store(doubt.is_some(), Relaxed);
    Ok(doubt)
}

/// Returns why `leader` cannot have removed the node `own`, whose membership has `voters`. `others`
/// are all the nodes that respond.
fn find_doubt(
    own: &NodeDescription,
    voters: &[NodeId],
    leader: &NodeDescription,
    others: &[NodeDescription],
) -> Option<&'static str> {
    // Version 0.7.0 reports neither its ids nor its membership.
    if leader.highest_id.is_some() && leader.highest_id < own.id() {
        return Some("it has never given out this node's id");
    }

    let has_older_membership =
        leader.membership.is_some() && leader.membership < own.committed_membership;
    if has_older_membership
        || leader.last_log < own.committed
        || leader.last_log_term < own.last_log_term
    {
        return Some("its log is older than this node's");
    }

    // The first change after this node's membership needs a quorum of its voters.
    let is_unchanged = |other: &&NodeDescription| {
        other.cluster == own.cluster
            && other.membership == own.membership
            && other.id().is_some_and(|id| voters.contains(&id))
    };
    let unchanged = others.iter().filter(is_unchanged).count();
    let is_committed = own.membership == own.committed_membership;
    (is_committed && unchanged > voters.len() / 2).then_some("a majority of this node's voters do")
}

/// Compares this node's last committed entry with the leader's, as long as both still have it.
/// Entries carry a timestamp, so two histories do not have the same one by chance.
async fn compare_logs(node: &Node, leader: &Peer) -> Result<Option<&'static str>, String> {
    let Some(index) = node.consensus().committed_index() else { return Ok(None) };
    let Some(own) = entry_checksum(node, index).await? else { return Ok(None) };

    let theirs = match DiscoveryCall::EntryChecksum(index).send(leader, LEADER_TIMEOUT).await {
        Err(reason) if reason.starts_with(super::UNKNOWN_REQUEST) => None,
        response => response?,
    };
    let differs = theirs.is_some_and(|theirs: u32| theirs != own);
    Ok(differs.then_some("its log differs from this node's"))
}

/// Returns the checksum of the log entry at `index`, or `None` if the log does not have it.
pub(super) async fn entry_checksum(node: &Node, index: u64) -> Result<Option<u32>, String> {
    let reader = node.inner.wal.reader();
    let reading = blocking::run(move || reader.read(index..index.saturating_add(1), usize::MAX));
    let entries = reading.await.map_err(|err| err.to_string())?.map_err(|err| err.to_string())?;
    Ok(entries.first().map(|entry| crc32fast::hash(&entry.bytes)))
}

#[cfg(test)]
mod tests {
    use roost_core::types::Member;

    use super::*;

    fn node(id: NodeId, membership: u64, last_log: u64) -> NodeDescription {
        NodeDescription {
            advertised: Some(Member { node: id, ..Member::default() }),
            highest_id: Some(id),
            membership: Some(membership),
            committed_membership: Some(membership),
            last_log: Some(last_log),
            committed: Some(last_log),
            last_log_term: Some(2),
            ..NodeDescription::default()
        }
    }

    #[test]
    fn only_a_leader_whose_history_may_continue_the_nodes_own_is_believed() {
        let own = node(4, 10, 50);
        let doubt = |leader, others: &[_]| find_doubt(&own, &[4, 5, 6], &leader, others).is_some();
        assert!(!doubt(node(7, 60, 70), &[own.clone(), node(5, 60, 70)]));

        assert!(doubt(node(3, 60, 70), &[]), "it does not know the id");
        assert!(doubt(node(7, 5, 70), &[]), "its membership is older");
        assert!(doubt(node(7, 20, 40), &[]), "it lacks committed entries");
        assert!(doubt(NodeDescription { last_log_term: Some(1), ..node(7, 60, 70) }, &[]));
        assert!(doubt(node(7, 60, 70), &[own.clone(), node(5, 10, 50)]));
    }
}
