//! The steps towards a new cluster, which only an operator can ask for.

use roost_core::limits::AUTOMATIC_MEMBERS_MAX;
use roost_core::tree::Tree;
use roost_core::types::{ClusterId, Error, NodeId, ensure};

use super::discovery::{describe, survey};
use super::{DiscoveryCall, RestartCause};
use crate::node::membership::members::{PEER_REQUEST_TIMEOUT, id_suffix_after};
use crate::node::{Node, NodeCluster};

/// Why a node must not recover its cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The node at this peer address is a leader.
    #[error("there is a leader at {0}, so no recovery is needed")]
    HasLeader(String),

    /// This node has nothing to recover from.
    #[error("this node has no data: run the command on one that does")]
    NoData,

    /// The node at this peer address should recover the cluster instead.
    #[error("the node at {0} has data that is at least as recent: run the command there")]
    BetterSurvivor(String),
}

impl NodeCluster<'_> {
    /// Gives the ids 1, 2, 3 and so on to the empty nodes with `disks`. Once they have restarted,
    /// they can be initialized like nodes with fixed ids. Repeating the call is harmless.
    pub async fn assign_first_ids(self, disks: &[String]) -> Result<(), Error> {
        if disks.len() > AUTOMATIC_MEMBERS_MAX {
            let reason = format!("a cluster can have at most {AUTOMATIC_MEMBERS_MAX} members");
            return Err(Error::Refused(reason));
        }

        let found = survey(self.node).await.nodes;
        let has_data = found.iter().any(|other| other.last_log.is_some());
        let mut assignments = Vec::new();
        for (id, disk) in (1..).zip(disks) {
            if has_data {
                return Err(Error::Refused("a cluster exists already".to_owned()));
            }
            let Some(founder) = found.iter().find(|other| other.disk == *disk) else {
                return Err(Error::Refused(format!("no node with the disk {disk:?} responds")));
            };
            assignments.push((founder, DiscoveryCall::Assign { disk: disk.clone(), id }));
        }

        // This node comes last, because it restarts as soon as it has its id.
        let own_disk = describe(self.node).disk;
        assignments.sort_by_key(|(founder, _)| founder.disk == own_disk);
        for (founder, call) in assignments {
            let addr = founder.peer_addr();
            let peer = self.node.inner.peers.dial_as_stranger(addr);
            let assigned = call.send::<()>(&peer, PEER_REQUEST_TIMEOUT).await;
            assigned.map_err(|reason| Error::Refused(format!("the node at {addr}: {reason}")))?;
        }
        Ok(())
    }

    /// Checks that no node at the join addresses has a leader.
    pub async fn check_quorum_is_lost(self) -> Result<(), RecoveryError> {
        let found = survey(self.node).await.nodes;
        match found.into_iter().find_map(|other| other.leader_addr) {
            Some(addr) => Err(RecoveryError::HasLeader(addr)),
            None => Ok(()),
        }
    }

    /// Checks that this node has data, and that no other node of its cluster should recover
    /// instead.
    pub async fn check_is_best_survivor(self) -> Result<(), RecoveryError> {
        let own = describe(self.node);
        if own.last_log.is_none() {
            return Err(RecoveryError::NoData);
        }

        let found = survey(self.node).await.nodes;
        let fellows = found.iter().filter(|other| other.cluster == own.cluster);
        match fellows.max_by_key(|other| other.survivor_rank()) {
            Some(best) if best.survivor_rank() > own.survivor_rank() => {
                Err(RecoveryError::BetterSurvivor(best.peer_addr().to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Makes this empty node the only voter of a new cluster, whose state is `tree` from the
    /// cluster `before`. The new cluster has another id, so it never mixes with the old nodes.
    pub async fn recover(self, tree: Tree, before: Option<ClusterId>) -> Result<ClusterId, Error> {
        self.recover_with_bump(tree, before, None).await
    }

    /// Like [`Self::recover`], with a [chosen jump](Tree::restored_with_bump) of the zxid.
    pub async fn recover_with_bump(
        self,
        tree: Tree,
        before: Option<ClusterId>,
        bump_zxid: Option<u64>,
    ) -> Result<ClusterId, Error> {
        let Some(own) = describe(self.node).advertised else {
            return Err(Error::Refused("membership.join is not set".to_owned()));
        };

        let cluster_id = self.random_cluster_id(id_suffix_after(before));
        self.node.inner.cluster.membership.adopt(cluster_id).await.map_err(Error::Refused)?;
        self.install_restored_state(tree, vec![own], bump_zxid).await?;
        Ok(cluster_id)
    }
}

/// Stores `id` as the id of this node, which must have `disk` and belong to no cluster.
pub(super) async fn accept_id(node: &Node, disk: &str, id: NodeId) -> Result<(), String> {
    ensure!(node.cluster().is_automatic(), "membership.join is not set");
    ensure!(describe(node).disk == disk, "another node responds there: check membership.advertise");

    if node.id() != id {
        node.inner.cluster.membership.assign_id(id, None).await?;
        node.cluster().request_restart(RestartCause::IdAssigned);
    }
    Ok(())
}
