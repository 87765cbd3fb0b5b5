//! Tells a starting node about a membership that is newer than its own.
//!
//! A node has to be confirmed by the voters before it may receive the log (see `participation`). If
//! they have changed while it was down, the ones that it remembers may be gone, or too few.

use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use roost_core::codec;
use roost_core::limits::PEER_PAYLOAD_BYTES_MAX;
use roost_core::types::Member;

use crate::node::Node;
use crate::peer::{CallKind, Peer};

const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(1);

/// A membership. This is a message between nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct MemberList {
    /// The log index of the membership.
    pub(super) index: Option<u64>,
    /// Each member, and whether it votes.
    pub(super) members: Vec<(Member, bool)>,
}

/// The newest membership that other nodes have told this one about.
#[derive(Default)]
pub(crate) struct NewerMembers(Mutex<MemberList>);

fn in_own_log(node: &Node) -> MemberList {
    let (index, _) = node.consensus().own_membership();
    let members = node.cluster().local_status().members.into_iter();
    MemberList { index, members: members.map(|status| (status.member, status.voter)).collect() }
}

/// Returns the newest membership that this node knows, whether or not its log has it.
pub(super) fn newest(node: &Node) -> MemberList {
    let own = in_own_log(node);
    let told = node.inner.cluster.newer_members.0.lock();
    if told.index > own.index { told.clone() } else { own }
}

/// Takes note of another node's membership, and returns the one in this node's log.
pub(crate) fn serve(node: &Node, theirs: MemberList) -> MemberList {
    // A node that was removed learns that from the objections to its claim.
    let is_member = theirs.members.iter().any(|(member, _)| member.node == node.id());
    let own = in_own_log(node);

    // A node that is still joining has nothing to claim.
    let mut told = node.inner.cluster.newer_members.0.lock();
    if is_member && own.index.is_some() && theirs.index > told.index {
        *told = theirs;
    }
    own
}

/// Exchanges memberships with the member behind `peer`. An older version ignores this.
pub(super) async fn exchange(node: &Node, peer: &Peer) {
    let request = codec::encode(&in_own_log(node)).into();
    if let Ok(response) = peer.call(CallKind::MemberList, request, EXCHANGE_TIMEOUT).await
        && let Ok(theirs) = codec::decode(&response, PEER_PAYLOAD_BYTES_MAX)
    {
        serve(node, theirs);
    }
}
