//! Decides on the next change of the membership.
//!
//! Every step changes one member, and depends only on the current members and their health. A new
//! leader therefore continues where the previous one stopped. A lost voter is replaced in two
//! steps, a promotion and a demotion, which need no joint configuration.

use roost_core::types::NodeId;

/// How many voters a cluster should have, and how long the leader waits before it changes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterPolicy {
    /// No voter is demoted if fewer than this many would remain.
    pub voters_min: usize,
    /// Members beyond this number stay learners.
    pub voters_max: usize,
    /// How long a voter may be silent before it counts as lost, in milliseconds.
    pub demote_after_ms: u64,
    /// How long a learner must be up to date before it is added to the voters, in milliseconds.
    pub promote_after_ms: u64,
    /// How long a learner may be silent before it is removed, in milliseconds.
    pub remove_after_ms: u64,
}

/// How a member responds to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberCondition {
    /// It is up to date, and could be a voter.
    Ready,
    /// It responds, but must not be promoted.
    Responding,
    Silent,
    /// It responds, but makes no progress.
    Stuck,
    /// It has failed for a moment, and not for the first time.
    Unstable,
    /// It is silent, and a newer member responds at its address.
    Superseded,
}

/// What the leader knows about a member.
#[derive(Clone, Debug)]
pub(super) struct ObservedMember {
    pub(super) id: NodeId,
    pub(super) is_voter: bool,
    pub(super) zone: String,
    pub(super) condition: MemberCondition,
    /// How long the member has been in this condition, in milliseconds. Failures that follow each
    /// other closely count as one.
    pub(super) unchanged_ms: u64,
}

impl ObservedMember {
    fn is_ready(&self) -> bool {
        self.condition == MemberCondition::Ready
    }

    /// Returns why the member counts as lost, if it may be silent for up to `limit_ms`.
    fn loss(&self, limit_ms: u64) -> Option<&'static str> {
        match self.condition {
            MemberCondition::Superseded => Some("a new node has taken over its address"),
            _ if self.unchanged_ms < limit_ms => None,
            MemberCondition::Silent => Some("it does not respond"),
            MemberCondition::Stuck => Some("it is stuck"),
            MemberCondition::Unstable => Some("it keeps failing"),
            MemberCondition::Ready | MemberCondition::Responding => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoleChange {
    Promote,
    Demote,
    Remove,
}

/// A change, the member that it affects, and the reason for the audit log.
pub(super) type PlannedRoleChange = (RoleChange, NodeId, &'static str);

/// Returns the change that `leader` should make next, if any.
pub(super) fn next_change(
    policy: &VoterPolicy,
    leader: NodeId,
    members: &[ObservedMember],
) -> Option<PlannedRoleChange> {
    let (voters, learners): (Vec<&ObservedMember>, Vec<&ObservedMember>) =
        members.iter().partition(|member| member.is_voter);
    let voters_in_zone = |member: &ObservedMember| {
        voters.iter().filter(|voter| voter.is_ready() && voter.zone == member.zone).count()
    };

    let mut candidates = learners.clone();
    candidates.retain(|learner| learner.is_ready());
    candidates.sort_by_key(|learner| voters_in_zone(learner));

    // A lost voter comes first, and its replacement does not have to wait.
    let lost =
        voters.iter().find_map(|voter| Some((voter.id, voter.loss(policy.demote_after_ms)?)));
    match (lost, candidates.first()) {
        (Some((id, reason)), _) if voters.len() > policy.voters_min => {
            return Some((RoleChange::Demote, id, reason));
        }
        (Some(_), Some(learner)) => {
            return Some((RoleChange::Promote, learner.id, "it replaces a lost voter"));
        }
        _ => {}
    }

    if voters.len() > policy.voters_max {
        let followers = voters.iter().filter(|voter| voter.id != leader);
        let surplus = followers.max_by_key(|voter| (!voter.is_ready(), voters_in_zone(voter)))?;
        return Some((RoleChange::Demote, surplus.id, "the cluster has too many voters"));
    }

    // An even number of voters tolerates no more failures than one voter fewer, so grow in pairs.
    candidates.retain(|learner| learner.unchanged_ms >= policy.promote_after_ms);
    let needed = 1 + voters.len() % 2;
    if voters.len() + needed <= policy.voters_max && candidates.len() >= needed {
        return Some((RoleChange::Promote, candidates[0].id, "the cluster can use more voters"));
    }

    // This creates a surplus, which the next step takes from the most crowded zone.
    if let Some(learner) = candidates.first()
        && voters.len() == policy.voters_max
        && voters.iter().all(|voter| voter.is_ready())
        && voters.iter().any(|voter| voters_in_zone(voter) > voters_in_zone(learner) + 1)
    {
        return Some((RoleChange::Promote, learner.id, "its zone has too few voters"));
    }

    learners.iter().find_map(|learner| {
        Some((RoleChange::Remove, learner.id, learner.loss(policy.remove_after_ms)?))
    })
}

#[cfg(test)]
mod tests {
    use super::MemberCondition::{Ready, Responding, Silent, Superseded};
    use super::RoleChange::{Demote, Promote, Remove};
    use super::*;

    const POLICY: VoterPolicy = VoterPolicy {
        voters_min: 3,
        voters_max: 5,
        demote_after_ms: 30,
        promote_after_ms: 10,
        remove_after_ms: 600,
    };
    const UP: (MemberCondition, u64) = (Ready, 10);
    const LOST: (MemberCondition, u64) = (Silent, 30);

    /// Numbers the members from 1. The first `voters` of them vote.
    fn cluster(voters: NodeId, members: &[(MemberCondition, u64)]) -> Vec<ObservedMember> {
        let numbered = (1..).zip(members.iter().copied());
        let members = numbered.map(|(id, (condition, unchanged_ms))| ObservedMember {
            id,
            is_voter: id <= voters,
            zone: String::new(),
            condition,
            unchanged_ms,
        });
        members.collect()
    }

    /// Returns the changes that node 1 makes until nothing is left to do.
    fn changes(policy: VoterPolicy, mut members: Vec<ObservedMember>) -> Vec<(RoleChange, NodeId)> {
        let mut made = Vec::new();
        while let Some((change, id, _)) = next_change(&policy, 1, &members) {
            let index = members.iter().position(|member| member.id == id).unwrap();
            match change {
                Promote | Demote => members[index].is_voter = change == Promote,
                Remove => assert!(!members.remove(index).is_voter),
            }

            made.push((change, id));
            assert!(made.len() < 20, "the plan does not end: {made:?}");
        }
        made
    }

    #[test]
    fn a_lost_voter_keeps_its_vote_until_it_has_a_replacement() {
        assert_eq!(changes(POLICY, cluster(3, &[UP, UP, (Silent, 9_999)])), []);
        assert_eq!(changes(POLICY, cluster(3, &[UP, UP, LOST, (Responding, 99)])), []);
        assert_eq!(changes(POLICY, cluster(3, &[UP, UP, (Silent, 29), UP])), []);
        assert_eq!(changes(POLICY, cluster(3, &[UP, UP, LOST, UP])), [(Promote, 4), (Demote, 3)]);

        let wiped = cluster(3, &[UP, UP, (Superseded, 0), (Ready, 0)]);
        assert_eq!(changes(POLICY, wiped), [(Promote, 4), (Demote, 3), (Remove, 3)]);
    }

    #[test]
    fn voters_grow_in_pairs_up_to_the_maximum() {
        assert_eq!(changes(POLICY, cluster(1, &[UP; 2])), []);
        assert_eq!(changes(POLICY, cluster(3, &[UP, UP, UP, UP, (Ready, 9)])), []);
        assert_eq!(changes(POLICY, cluster(3, &[UP; 7])), [(Promote, 4), (Promote, 5)]);
        assert_eq!(changes(POLICY, cluster(7, &[UP; 7])), [(Demote, 7), (Demote, 6)]);
    }

    #[test]
    fn silent_voters_are_demoted_long_before_they_are_removed() {
        let shrunk = cluster(5, &[UP, UP, UP, LOST, (Silent, 600)]);
        assert_eq!(changes(POLICY, shrunk), [(Demote, 4), (Demote, 5), (Remove, 5)]);
    }

    #[test]
    fn voters_are_spread_over_the_zones() {
        let in_zones = |zones: &str, mut members: Vec<ObservedMember>| {
            for (member, zone) in members.iter_mut().zip(zones.chars()) {
                member.zone = zone.to_string();
            }
            changes(VoterPolicy { voters_max: 3, ..POLICY }, members)
        };

        let with_spares = cluster(3, &[UP, UP, LOST, UP, UP]);
        assert_eq!(in_zones("abcac", with_spares), [(Promote, 5), (Demote, 3)]);
        assert_eq!(in_zones("aabc", cluster(3, &[UP; 4])), [(Promote, 4), (Demote, 2)]);
        assert_eq!(in_zones("aabb", cluster(3, &[UP; 4])), []);
    }
}
