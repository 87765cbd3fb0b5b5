//! Cluster membership: which nodes belong to the cluster, and whether this node is one of them.
//!
//! | file | task |
//! |---|---|
//! | `members` | creates a cluster (optionally from a backup), adds and removes members, and describes them to clients |
//! | `own` | this node's stored membership, the known starts of the other members, and the time of the last leader change |
//! | `change` | has the leader carry out a membership change that any node accepted |
//! | `catch_up` | tells operators which members are catching up, and whether writes wait for them |
//! | `audited` | records in the audit log which client requested a change |
//! | `automatic` | lets nodes join, and replaces lost voters, if the operator has turned that on |
//! | `addresses` | verifies the addresses of members |
//! | `identity` | the stored record of this node's cluster and of its starts |
//! | `participation` | asks the other members whether this node is still a member and still has everything that it acknowledged |
//! | `newer_members` | tells a starting node whom to ask, if the members have changed while it was down |
//! | `claim` | distinguishes a node's real process from one that runs on a copy of its data directory |
//! | `level` | raises the feature level once all members support it |
//! | `mode` | gives a new cluster its mode, and changes it |

pub(crate) mod addresses;
pub(crate) mod audited;
pub(crate) mod automatic;
pub(crate) mod catch_up;
pub(crate) mod change;
pub(crate) mod claim;
pub(crate) mod identity;
pub(crate) mod level;
pub(crate) mod members;
mod mode;
pub(crate) mod newer_members;
pub(crate) mod own;
pub(crate) mod participation;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use roost_core::checkup::RejectedClient;
use roost_core::limits::CLUSTER_CHANGES_MAX;
use roost_core::types::NodeId;
use roost_net::probe::NodeFinder;

use super::NodeCluster;

pub(super) struct ClusterState {
    pub(super) membership: Arc<own::Membership>,
    pub(super) participation: participation::ParticipationState,
    /// For each node, the last rejected process that ran on a copy of its data directory, with the
    /// number of such rejections since this node started.
    pub(super) copies: Mutex<BTreeMap<NodeId, RejectedClient>>,
    automatic: automatic::AutomaticState,
    newer_members: newer_members::NewerMembers,
    versions: level::MemberVersions,
    /// Held while this node initializes a cluster from a backup. `true` once that has been
    /// attempted.
    restoring: tokio::sync::Mutex<bool>,
    /// Verifies the addresses of new members.
    servers: Option<Arc<dyn NodeFinder>>,

    /// Limits the number of concurrent membership changes.
    changes: Arc<Semaphore>,
}

impl ClusterState {
    pub(super) fn new(
        membership: Arc<own::Membership>,
        participation: participation::ParticipationState,
        servers: Option<Arc<dyn NodeFinder>>,
    ) -> ClusterState {
        ClusterState {
            membership,
            participation,
            copies: Default::default(),
            automatic: Default::default(),
            newer_members: Default::default(),
            versions: Default::default(),
            restoring: Default::default(),
            servers,
            changes: Arc::new(Semaphore::new(CLUSTER_CHANGES_MAX)),
        }
    }
}

impl NodeCluster<'_> {
    /// Starts the membership tasks. Returns once the other members have confirmed this node's
    /// membership, or could not be reached. Fails with the reason if this node must not
    /// participate.
    pub(super) async fn start(self, tick: Duration) -> Result<(), String> {
        let node = self.node;
        let finishing = node.consensus().clone().finish_changes();
        node.spawn_essential("the membership change task", finishing);

        let membership = node.inner.cluster.membership.clone();
        node.spawn_essential("the leader tracking task", membership.track_leadership(node.clone()));

        let raising = level::run(node.clone(), tick / 2);
        node.spawn_essential("the feature level task", raising);

        participation::start(node).await?;
        let participating = participation::run(node.clone());
        node.spawn_essential("the membership check task", participating);
        Ok(())
    }
}
