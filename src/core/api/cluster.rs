use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use crate::types::Member;
use crate::types::{BrokenLink, CatchUp, ClusterMode};

/// A request to change a member's addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct NewAddresses {
    /// The member's node ID.
    pub node: u64,
    /// The `host:port` that other nodes connect to. Unchanged if omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_addr: Option<String>,
    /// The `host:port` that HTTP clients connect to. Unchanged if omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http_addr: Option<String>,
    /// The `host:port` that ZooKeeper clients connect to. Unchanged if omitted. An empty string
    /// removes the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zk_addr: Option<String>,
}

/// A node with automatic membership, which need not belong to a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct DiscoveredNode {
    /// The node's addresses and its ID, which is 0 until it has been given one.
    pub member: Member,
    /// A random token that identifies the data directory of an empty node.
    pub disk: String,
    /// The ID of the node's cluster, or null if it has none.
    pub cluster_id: Option<String>,
    /// The last index in the node's log, or null if the node has no data.
    pub last_log: Option<u64>,
}

/// What a node has found at the addresses in `membership.join`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct DiscoveredNodes {
    /// The nodes, including the responding one. Empty if its membership is manual.
    pub nodes: Vec<DiscoveredNode>,
    /// Each address that did not respond, with the reason.
    pub silent: Vec<String>,
    /// The last transaction that the responding node has applied.
    pub zxid: u64,
}

/// A cluster member, as seen by the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = Member))]
pub struct MemberStatus {
    /// The member's ID and addresses.
    #[serde(flatten)]
    pub member: Member,
    /// `voter` or `learner`.
    pub role: String,
    /// The highest log index known to be replicated on the member.
    pub matched: Option<u64>,
    /// The number of log entries by which the member lags behind the leader.
    pub lag: Option<u64>,
    /// The roost version that the member runs. This field, `feature_level` and `clock_ahead_ms` are
    /// null if the member is unreachable or runs version 0.1.
    pub version: Option<String>,
    /// The highest feature level that the member supports.
    pub feature_level: Option<u32>,
    /// Approximately how far the member's wall clock is ahead of the leader's, in ms.
    pub clock_ahead_ms: Option<i64>,
}

/// The state of the cluster, as seen by the responding node and its leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Cluster {
    /// The cluster ID, as 32 hex digits. Null until the cluster is initialised.
    pub cluster_id: Option<String>,
    /// The ID of the responding node.
    pub node: u64,
    /// The leader's node ID. Null if the responding node does not know of a leader.
    pub leader: Option<u64>,
    /// The Raft term.
    pub term: u64,
    /// The Raft role of the responding node, such as `leader`, `follower`, `candidate` or
    /// `learner`.
    pub state: String,
    /// The cluster members.
    #[serde(default)]
    pub members: Vec<MemberStatus>,
    /// The active feature level, which is the highest level that every member supports.
    #[serde(default)]
    pub feature_level: u32,
    /// The cluster's mode, according to the responding node's state. Null until the cluster is
    /// initialised, and not reported by versions before 0.7.0.
    #[serde(default)]
    pub mode: Option<ClusterMode>,
    /// The responding node's value of `discovery.serve_stale`. Not reported by versions before
    /// 0.14.0.
    #[serde(default)]
    pub serve_stale: Option<bool>,
    /// Whether writes through this node succeed. Not reported by version 0.1.
    pub accepts_writes: Option<bool>,
    /// The reason that writes fail. Null if they succeed.
    pub obstacle: Option<String>,
    /// Whether clients must authenticate. If false, anyone who can reach a node may do everything.
    /// Not reported by version 0.1.
    pub logins_required: Option<bool>,
    /// The membership change in progress. Null if there is none.
    pub change: Option<String>,
    /// The index of the last entry in the node's log.
    pub last_log: Option<u64>,
    /// The highest log index that the node knows to be committed.
    pub committed: Option<u64>,
    /// The highest log index that the node has applied.
    pub applied: Option<u64>,
    /// The last log index included in the node's latest snapshot.
    pub snapshot: Option<u64>,
    /// The highest log index that the node has purged.
    pub purged: Option<u64>,
    /// The zxid of the node's state.
    pub zxid: u64,
    /// A hash of the state, as 16 hex digits. Nodes at the same zxid have the same digest.
    pub digest: String,
}

/// The state of a node and the health of its process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = Digest))]
#[non_exhaustive]
pub struct NodeStatus {
    /// The node's replicated state.
    #[serde(flatten)]
    pub state: DigestAnswer,
    /// The percentage of the last minute during which the node's process was stalled. Not reported
    /// by version 0.1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled_percent: Option<u64>,
    /// The addresses on which the node serves other registries' protocols, keyed by registry name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub serves: BTreeMap<String, String>,
    /// The reason that the node is not ready to serve clients. Omitted if it is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_ready: Option<String>,
    /// Where the node has stopped making progress, even if it is still ready. Omitted if it has
    /// not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stuck: Option<String>,
    /// The members that the node cannot reach directly, including those that are down. Omitted if
    /// there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub broken_links: Vec<BrokenLink>,
    /// The members that are catching up. Only the leader reports them. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub catching_up: Vec<CatchUp>,
    /// Whether the cluster is out of space, so that the node rejects new data. Omitted if it is
    /// not.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_full: bool,
    /// The number of addresses, networks and users that are blocked.
    #[serde(default)]
    pub blocks: u64,
}

impl NodeStatus {
    /// Creates the status of a node that is ready to serve clients.
    pub fn new(state: DigestAnswer, stalled_percent: u64) -> NodeStatus {
        let stalled_percent = Some(stalled_percent);
        let serves = BTreeMap::new();
        NodeStatus {
            state,
            stalled_percent,
            serves,
            not_ready: None,
            stuck: None,
            broken_links: Vec::new(),
            catching_up: Vec::new(),
            is_full: false,
            blocks: 0,
        }
    }
}

/// The position and digest of a node's replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct DigestAnswer {
    /// The zxid of the state.
    pub zxid: u64,
    /// A hash of the state, as 16 hex digits. Nodes at the same zxid have the same digest.
    pub digest: String,
    /// The highest log index that the node has applied.
    pub applied: Option<u64>,
    /// The node ID.
    pub node: u64,
}

/// A request to record that a backup has completed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct RecordBackup {
    /// The last transaction in the backup, taken from the `Roost-Zxid` header of the backup
    /// response.
    pub zxid: u64,
    /// Whether secrets were omitted from the backup. Default: false.
    #[serde(default)]
    pub plain: bool,
}

/// How urgently a problem needs attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Urgency {
    /// Act now: clients are affected, or will be soon.
    Critical,
    /// Act within days.
    Warning,
    /// Act when convenient.
    Notice,
}

/// A problem with the cluster, and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Finding {
    /// How urgently the problem needs attention.
    pub urgency: Urgency,
    /// The kind of problem, such as `node_down`. Later versions may add more kinds.
    pub code: String,
    /// The affected nodes. Empty if the problem affects the whole cluster.
    #[serde(default)]
    pub nodes: Vec<u64>,
    /// The affected services, up to a maximum of 100.
    #[serde(default)]
    pub services: Vec<String>,
    /// A one-sentence description of the problem.
    pub message: String,
    /// How to fix the problem.
    pub remedy: String,
}

impl Finding {
    /// Creates a finding that affects the whole cluster.
    pub fn new(urgency: Urgency, code: &str, message: String, remedy: &str) -> Finding {
        let code = code.to_owned();
        let remedy = remedy.to_owned();
        Finding { urgency, code, nodes: Vec::new(), services: Vec::new(), message, remedy }
    }

    /// Sets the affected nodes.
    pub fn of_nodes(self, nodes: Vec<u64>) -> Finding {
        Finding { nodes, ..self }
    }

    /// Sets the affected services.
    pub fn of_services(self, services: Vec<String>) -> Finding {
        Finding { services, ..self }
    }
}

/// The problems that a node found when it checked the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Checkup {
    /// The node that ran the check by querying all other nodes.
    pub node: u64,
    /// The nodes that responded.
    pub answered: Vec<u64>,
    /// The problems found, most urgent first.
    pub findings: Vec<Finding>,
    /// The cluster's mode. Null until the cluster is initialised, and not reported by versions
    /// before 0.7.0.
    #[serde(default)]
    pub mode: Option<ClusterMode>,
    /// The zxid of the state that was checked.
    pub zxid: u64,
}
