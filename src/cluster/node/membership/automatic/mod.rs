//! Automatic membership: nodes that find their cluster, and a leader that replaces lost voters.
//!
//! | file | task |
//! |---|---|
//! | `discovery` | asks the nodes behind the join addresses what they are |
//! | `joining` | asks the leader for an id, or whether this node has been removed |
//! | `removal` | checks that a leader has really removed this node |
//! | `newcomers` | answers those requests on the leader |
//! | `history` | works out how long a member has been working or failing |
//! | `plan` | decides on the next change of the voters, as a pure function |
//! | `upkeep` | watches the members from the leader, and carries out the plan |
//! | `departure` | hands over the vote of a node that shuts down |
//! | `founding` | numbers the first nodes, and recovers a cluster, on an operator's command |
//! | `advice` | adapts the findings of `roost doctor` |
//!
//! An empty node runs with the id [`UNASSIGNED_ID`]. A running node cannot change its id, so it
//! stores the one that it is given, and asks its host for a [restart](RestartCause).
//!
//! No node decides that a cluster is new, or that a quorum is lost for good. From the inside, both
//! look the same as a partition.

mod advice;
mod departure;
mod discovery;
mod founding;
mod history;
mod joining;
mod newcomers;
mod plan;
pub(super) mod removal;
mod upkeep;

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use roost_core::types::{ClusterId, Member, NodeId};

use super::claim;
use crate::node::{Node, NodeCluster, StartError};
use crate::peer::{CallKind, Hello, Peer, PeerError};

pub use founding::RecoveryError;
pub use plan::VoterPolicy;

/// The id of a node that has not been given one. A node that is started with it takes the id that
/// is in its data directory.
pub const UNASSIGNED_ID: NodeId = 0;

/// How the response to a [`DiscoveryCall`] of a later version begins.
const UNKNOWN_REQUEST: &str = "unknown request";

/// The settings for automatic membership.
#[derive(Clone, Debug)]
pub struct AutomaticMembership {
    /// The peer addresses at which other nodes are found. A name stands for all of its addresses.
    pub join: Vec<String>,
    /// The addresses of this node. The id is ignored.
    pub advertised: Member,
    /// The failure domain of this node, or an empty string.
    pub zone: String,
    /// The policy that this node follows while it is the leader.
    pub policy: VoterPolicy,
}

/// Why a node with automatic membership has to be restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartCause {
    /// The node has stored a new id.
    IdAssigned,
    /// The cluster has committed the node's removal. It can join again with empty storage.
    Removed,
}

#[derive(Default)]
pub(super) struct AutomaticState {
    settings: OnceLock<AutomaticMembership>,
    restart: OnceLock<RestartCause>,
    /// Why the latest attempt to join or to find the leader failed.
    obstacle: Mutex<Option<String>>,
    /// Whether the node is shutting down.
    is_leaving: AtomicBool,
    /// Whether the node has been told that it was removed, by a node whose history is not its own.
    disputes_removal: AtomicBool,
}

/// The payload of [`CallKind::Discovery`]. Requests and responses are JSON, because nodes exchange
/// them before they know each other's versions.
#[derive(Debug, Serialize, Deserialize)]
enum DiscoveryCall {
    /// Asks any node for its `NodeDescription`.
    Describe,
    /// Gives an id to the empty node with this disk.
    Assign { disk: String, id: NodeId },
    /// Asks the leader to add the caller as a learner. Returns the cluster's id and the caller's.
    Admit(Member),
    /// Asks the leader whether this node is still a member.
    IsMember(ClusterId, NodeId),
    /// Asks the leader to update the caller's addresses.
    Move(ClusterId, Member),
    /// Asks for the checksum of the log entry with this index.
    EntryChecksum(u64),
}

impl DiscoveryCall {
    async fn send<T: DeserializeOwned>(&self, peer: &Peer, timeout: Duration) -> Result<T, String> {
        match peer.call(CallKind::Discovery, to_json(self), timeout).await {
            Ok(response) => serde_json::from_slice(&response)
                .map_err(|err| format!("cannot decode the response: {err}")),
            Err(PeerError::Failed(reason)) => Err(reason),
            Err(err) => Err(err.to_string()),
        }
    }
}

fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("the messages are plain JSON").into()
}

/// Handles a [`DiscoveryCall`]. The caller knows the cluster's secret, but need not be a member.
pub(crate) async fn serve(node: Node, caller: Hello, payload: Bytes) -> Result<Bytes, String> {
    let call =
        serde_json::from_slice(&payload).map_err(|err| format!("{UNKNOWN_REQUEST}: {err}"))?;
    match call {
        DiscoveryCall::Describe => Ok(to_json(&discovery::describe(&node))),
        DiscoveryCall::Assign { disk, id } => {
            founding::accept_id(&node, &disk, id).await.map(|()| to_json(&()))
        }
        DiscoveryCall::Admit(member) => {
            let admitted = newcomers::admit(&node, &caller, member).await;
            admitted.map(|ids| to_json(&ids)).map_err(|err| err.to_string())
        }
        DiscoveryCall::IsMember(cluster, id) => {
            let answer = newcomers::is_member(&node, cluster, id).await;
            answer.map(|is_member| to_json(&is_member)).map_err(|err| err.to_string())
        }
        DiscoveryCall::EntryChecksum(index) => {
            removal::entry_checksum(&node, index).await.map(|checksum| to_json(&checksum))
        }
        DiscoveryCall::Move(cluster, member) => {
            let moved = newcomers::update_addresses(&node, &caller, cluster, member).await;
            moved.map(|()| to_json(&())).map_err(|err| err.to_string())
        }
    }
}

impl<'a> NodeCluster<'a> {
    /// Turns on automatic membership. The host must then watch [`Self::pending_restart`]. Further
    /// calls have no effect.
    pub fn enable_automatic_membership(self, mut settings: AutomaticMembership) {
        let node = self.node;
        settings.advertised.node = node.id();
        if self.automatic().settings.set(settings.clone()).is_ok() {
            node.spawn_essential(
                "the voter upkeep task",
                upkeep::run(node.clone(), settings.policy),
            );
            node.spawn_essential("the join task", joining::run(node.clone(), settings.advertised));
        }
    }

    /// Returns whether this node has automatic membership.
    pub fn is_automatic(self) -> bool {
        self.automatic().settings.get().is_some()
    }

    /// Returns why this node has to be restarted, if it does.
    pub fn pending_restart(self) -> Option<RestartCause> {
        let exclusion = self.node.inner.cluster.participation.exclusion_reason();
        if self.is_automatic() && exclusion.is_some_and(|reason| claim::is_removal(&reason)) {
            return Some(RestartCause::Removed);
        }
        self.automatic().restart.get().copied()
    }

    /// Returns why this node's latest attempt to join or to find the leader failed.
    pub(super) fn join_obstacle(self) -> Option<String> {
        self.automatic().obstacle.lock().clone()
    }

    fn request_restart(self, cause: RestartCause) {
        self.automatic().restart.get_or_init(|| cause);
    }

    fn automatic(self) -> &'a AutomaticState {
        &self.node.inner.cluster.automatic
    }
}

impl StartError {
    /// Returns whether the node did not start because the cluster has committed its removal.
    pub fn is_removal(&self) -> bool {
        claim::is_removal(&self.why)
    }
}
