//! The leader's task that watches the members, and makes the changes that `plan` decides on.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;

use roost_core::types::{Error, Feature, MemberStatus, NodeId};

use super::discovery::{NodeDescription, describe, fetch_description};
use super::history::MemberHistory;
use super::plan::{MemberCondition, ObservedMember, RoleChange, VoterPolicy, next_change};
use crate::node::Node;
use crate::node::journal::member_lines::MemberAction;
use crate::node::membership::members;
use crate::node::writing::propose::confirmed_term;
use crate::raft::MembershipChange;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the node stops.
pub(super) async fn run(node: Node, policy: VoterPolicy) {
    let mut history = BTreeMap::new();
    let mut last_term = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;

        // Silence counts only while this node has a quorum. Otherwise the fault may be its own.
        let term = confirmed_term(&node);
        if std::mem::replace(&mut last_term, term) != term {
            history.clear();
        }
        if term.is_none() || !node.local().has(Feature::AutomaticMembership) {
            continue;
        }

        // Take all steps at once. A poll can take seconds, and half a replacement leaves no margin.
        let mut members = observe(&node, &policy, &mut history).await;
        if let Some((RoleChange::Demote(id), _)) = next_change(&policy, node.id(), &members)
            && confirm_spares(&node, id, &mut members).await.is_err()
        {
            continue;
        }

        while confirmed_term(&node) == term
            && let Some((change, reason)) = next_change(&policy, node.id(), &members)
        {
            if let Err(error) = execute(&node, change, reason).await {
                tracing::warn!(?change, %error, "cannot change the membership");
                break;
            }
            change.apply(&mut members);
        }
    }
}

/// Checks that the ready learners can store an entry, before the voter `demoted` makes way for one
/// of them. An idle disk can hang unnoticed for a while. Those that cannot no longer count as
/// ready.
async fn confirm_spares(
    node: &Node,
    demoted: NodeId,
    members: &mut [ObservedMember],
) -> Result<(), Error> {
    let is_spare =
        |it: &&mut ObservedMember| !it.is_voter && it.condition == MemberCondition::Ready;
    let mut spares: Vec<_> = members.iter_mut().filter(is_spare).collect();
    if spares.is_empty() {
        return Ok(());
    }

    members::mark_id_used(node, demoted).await?;
    let limit = Duration::from_millis(node.timing().stuck_ms);
    let ids = spares.iter().map(|spare| spare.id).collect();
    let behind = node.consensus().wait_for_replication(ids, limit).await?;

    for spare in spares.iter_mut().filter(|spare| behind.contains(&spare.id)) {
        spare.condition = MemberCondition::Responding;
    }
    Ok(())
}

/// Polls all members, and updates `history`.
async fn observe(
    node: &Node,
    policy: &VoterPolicy,
    history: &mut BTreeMap<NodeId, MemberHistory>,
) -> Vec<ObservedMember> {
    let members = node.cluster().local_status().members;
    let responses = join_all(members.iter().map(|status| poll(node, status.member.node))).await;
    let polled = || members.iter().zip(&responses);
    let responding: Vec<&MemberStatus> =
        polled().filter(|(_, response)| response.is_some()).map(|(status, _)| status).collect();

    let now = node.monotonic_time();
    let mut previous = std::mem::take(history);
    let observed = polled().map(|(status, response)| {
        let id = status.member.node;
        let condition = condition_of(node, status, response.as_ref(), &responding);
        let start = response.as_ref().map(|response| response.start);
        let mut known = previous.remove(&id).unwrap_or_default();
        let (condition, unchanged_ms) = known.record(condition, start, now, policy.demote_after_ms);
        history.insert(id, known);

        ObservedMember {
            id,
            is_voter: status.voter,
            zone: response.as_ref().map(|response| response.zone.clone()).unwrap_or_default(),
            condition,
            unchanged_ms,
        }
    });
    observed.collect()
}

/// Returns the description of the member `id`, unless it cannot take part in consensus.
async fn poll(node: &Node, id: NodeId) -> Option<NodeDescription> {
    if id == node.id() {
        // A leader that is stuck or shutting down gives way instead.
        return Some(NodeDescription { is_stuck: false, is_leaving: false, ..describe(node) });
    }

    let peer = node.inner.peers.peer(id).ok()?;
    let found = fetch_description(node, &peer).await.ok()?;
    node.inner.cluster.membership.check_start(id, Some(found.start)).ok()?;
    (found.is_participating && found.cluster == node.cluster_id()).then_some(found)
}

fn condition_of(
    node: &Node,
    status: &MemberStatus,
    response: Option<&NodeDescription>,
    responding: &[&MemberStatus],
) -> MemberCondition {
    let member = &status.member;
    let Some(response) = response else {
        let has_successor = responding.iter().any(|other| {
            other.member.node > member.node && other.member.peer_addr == member.peer_addr
        });
        return if has_successor { MemberCondition::Superseded } else { MemberCondition::Silent };
    };
    if response.is_stuck {
        return MemberCondition::Stuck;
    }
    if response.is_leaving {
        return MemberCondition::Leaving;
    }

    // A voter that knew no start of another voter would accept a copy of it. See `claim`.
    let knows_voters = responding.iter().filter(|other| other.voter).all(|voter| {
        voter.member.node == member.node || response.known_starts.contains(&voter.member.node)
    });
    // A learner with manual membership is one because an operator wants it to be.
    let is_eligible = knows_voters && response.advertised.is_some();
    let may_vote = status.voter || (is_eligible && !response.is_too_small_for(node));

    if may_vote && response.leader_addr.is_some() && !response.is_degraded {
        MemberCondition::Ready
    } else {
        MemberCondition::Responding
    }
}

async fn execute(node: &Node, change: RoleChange, reason: &'static str) -> Result<(), Error> {
    let consensus = node.consensus();
    let (action, ids) = match change {
        RoleChange::Promote(id) => (MemberAction::Promote, vec![id]),
        RoleChange::PromotePair(first, second) => (MemberAction::Promote, vec![first, second]),
        RoleChange::Demote(id) => (MemberAction::Demote, vec![id]),
        RoleChange::Remove(id) => (MemberAction::Remove, vec![id]),
    };
    let affected: Vec<_> = ids.iter().filter_map(|id| consensus.member(*id)).collect();

    match change {
        RoleChange::Promote(id) => consensus.change(&MembershipChange::Promote(id)).await?,
        RoleChange::PromotePair(..) => consensus.promote_together(&ids).await?,
        RoleChange::Demote(id) => consensus.change(&MembershipChange::Demote(id)).await?,
        RoleChange::Remove(id) => members::remove(node, id).await?,
    }

    for member in &affected {
        node.cluster().record_automatic_change(action, member, reason);
    }
    Ok(())
}
