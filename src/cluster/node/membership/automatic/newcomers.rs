//! The leader's answers to nodes that want to join, or that have been away.

use roost_core::limits::{ASSIGNED_NODE_ID_MAX, AUTOMATIC_MEMBERS_MAX};
use roost_core::types::{ClusterId, Error, Feature, Member, NodeId};

use crate::node::Node;
use crate::node::journal::member_lines::MemberAction;
use crate::node::membership::addresses;
use crate::node::membership::level;
use crate::node::writing::propose::leading_term;
use crate::peer::Hello;
use crate::raft::MembershipChange;

/// Adds the caller as a learner with an unused id. Returns the cluster's id and the new member's.
///
/// Each id is sent in only one response, so two disks never get the same one. If that response is
/// lost, the caller gets another id, and the first one is removed like any other lost learner.
pub(super) async fn admit(
    node: &Node,
    caller: &Hello,
    newcomer: Member,
) -> Result<(ClusterId, NodeId), Error> {
    let term = leading_term(node).ok_or(Error::NoLeader)?;
    let cluster = node.cluster_id().ok_or(Error::NoLeader)?;
    node.cluster().require(Feature::AutomaticMembership).await?;
    check_is_caller(node, caller, &newcomer).await?;
    addresses::check_new(node, &newcomer).await.map_err(Error::Refused)?;

    // The guard also keeps other nodes from joining until this one has its id.
    let level_guard = level::admit(node, &newcomer).await?;
    let member = Member { node: next_id(node)?, ..newcomer };
    node.consensus().commit_change(&MembershipChange::AddLearner(member.clone())).await?;
    drop(level_guard);

    // If there was another leader in between, it may have given out the same id.
    if leading_term(node) != Some(term) {
        return Err(Error::NoLeader);
    }

    node.cluster().record_automatic_change(MemberAction::Join, &member, "it asked to join");
    Ok((cluster, member.node))
}

/// Checks that the process at the peer address of `member` is the caller.
async fn check_is_caller(node: &Node, caller: &Hello, member: &Member) -> Result<(), Error> {
    let addr = &member.peer_addr;
    let problem = match node.inner.peers.dial(member.node, addr).probe_start().await {
        Ok(start) if start == caller.start => return Ok(()),
        Ok(_) => "another node responds there".to_owned(),
        Err(err) => err.to_string(),
    };
    Err(Error::Refused(format!(
        "cannot reach the node at {addr} ({problem}): check membership.advertise"
    )))
}

/// Returns the highest id of any current or former member.
pub(super) fn highest_id(node: &Node) -> NodeId {
    // An id is marked in the tree before its member is removed, so read the members first.
    let ids = node.consensus().peer_addresses().into_keys();
    ids.fold(node.local().highest_origin(), NodeId::max)
}

/// Returns an id that has never been used.
fn next_id(node: &Node) -> Result<NodeId, Error> {
    let members = node.cluster().local_status().members;
    let highest = highest_id(node);

    if members.len() >= AUTOMATIC_MEMBERS_MAX {
        return Err(Error::Refused(format!(
            "the cluster already has {AUTOMATIC_MEMBERS_MAX} members, which is the limit"
        )));
    }
    if highest >= ASSIGNED_NODE_ID_MAX {
        return Err(Error::Refused("the cluster has used up all node ids".to_owned()));
    }
    Ok(highest + 1)
}

/// Returns whether `id` is a member, once a quorum has confirmed that this node leads `cluster`.
pub(super) async fn is_member(node: &Node, cluster: ClusterId, id: NodeId) -> Result<bool, Error> {
    if node.cluster_id() != Some(cluster) {
        return Err(Error::Refused("the leader belongs to another cluster".to_owned()));
    }

    let index = node.consensus().read_index().await?;
    node.inner.applier.wait_until_applied(index).await?;
    let (_, is_member) = node.consensus().membership_of(id);
    Ok(is_member)
}

/// Stores the addresses that the caller, which is `member`, now advertises.
pub(super) async fn update_addresses(
    node: &Node,
    caller: &Hello,
    cluster: ClusterId,
    member: Member,
) -> Result<(), Error> {
    let is_current = node.consensus().member(member.node).as_ref() == Some(&member);
    if is_current || !is_member(node, cluster, member.node).await? {
        return Ok(());
    }

    let membership = &node.inner.cluster.membership;
    membership.check_start(member.node, caller.start).map_err(Error::Refused)?;
    check_is_caller(node, caller, &member).await?;
    addresses::check_new(node, &member).await.map_err(Error::Refused)?;
    node.consensus().set_addresses(member.clone()).await?;

    let reason = "it advertises new addresses";
    node.cluster().record_automatic_change(MemberAction::SetAddresses, &member, reason);
    Ok(())
}
