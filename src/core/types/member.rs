use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Digest, FeatureLevel, NodeId, Zxid};

/// The permanent id of a cluster, chosen at random when the cluster is bootstrapped. The text form
/// is 32 hex digits.
pub type ClusterId = u128;

/// A node and its addresses.
// This type is stored in the Raft membership and in backups, so its fields must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = NewMember))]
pub struct Member {
    /// The node's id, from 1 to 255 unless the leader has assigned it. An id cannot be reused, even
    /// after its node has been removed.
    pub node: u64,
    /// The `host:port` that other nodes connect to.
    pub peer_addr: String,
    /// The `host:port` that HTTP clients connect to.
    pub http_addr: String,
    /// The `host:port` that ZooKeeper clients connect to, if the node has a ZooKeeper listener.
    pub zk_addr: Option<String>,
}

/// A member as the leader sees it. Nodes of different versions exchange this type, so its fields
/// must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The member's id and addresses.
    pub member: Member,
    /// Whether the member votes. A learner only receives the log.
    pub voter: bool,
    /// The last log index known to be on the member's disk, or `None` if not known yet.
    pub matched: Option<u64>,
    /// The number of log entries by which the member trails the leader.
    pub lag: Option<u64>,
}

/// The version and clock information that a member has reported to the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberInfo {
    /// The member's roost version.
    pub version: String,
    /// The highest feature level that the member supports.
    pub feature_level: FeatureLevel,
    /// Approximately how far the member's wall clock is ahead of the leader's, in milliseconds.
    pub clock_ahead_ms: i64,
}

/// A node's direct link to a member that it cannot reach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct BrokenLink {
    /// The ID of the member.
    pub to: u64,
    /// Why connecting to the member fails.
    pub reason: String,
    /// The members that relay the node's connections, in order. Empty if the node uses connections
    /// that the member opens instead. Null if there is no detour.
    pub relays: Option<Vec<u64>>,
}

impl BrokenLink {
    /// The beginning of the reason if the member responds, but too late.
    pub const SLOW: &str = "the link is slow";

    /// Creates the description of a broken link.
    pub fn new(to: NodeId, reason: String, relays: Option<Vec<NodeId>>) -> BrokenLink {
        BrokenLink { to, reason, relays }
    }
}

/// A node's view of the cluster. The members' `matched` and `lag` come from the leader, if it was
/// reachable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterStatus {
    /// The cluster id, or `None` until this node belongs to a cluster.
    pub cluster_id: Option<ClusterId>,
    /// This node's id.
    pub node: NodeId,
    /// The current leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// This node's Raft term.
    pub term: u64,
    /// `leader`, `follower`, `candidate`, `learner` or `stopped`.
    pub state: &'static str,
    /// The members, ordered by id.
    pub members: Vec<MemberStatus>,
    /// What each member has reported to the leader. Members that run version 0.1 report nothing.
    pub programs: BTreeMap<NodeId, MemberInfo>,
    /// A human-readable description of the membership change in progress, if any.
    pub change: Option<String>,
    /// A human-readable reason why writes through this node fail, or `None` if they are accepted.
    pub obstacle: Option<String>,
    /// The last index in this node's log.
    pub last_log: Option<u64>,
    /// The last index that this node knows to be committed.
    pub committed: Option<u64>,
    /// The last index that this node has applied.
    pub applied: Option<u64>,
    /// The last index covered by this node's newest snapshot.
    pub snapshot: Option<u64>,
    /// The last index purged from this node's log.
    pub purged: Option<u64>,
    /// The active feature level in this node's state.
    pub feature_level: FeatureLevel,
    /// The last transaction that this node has applied.
    pub zxid: Zxid,
    /// The digest of this node's state at `zxid`.
    pub digest: Digest,
}
