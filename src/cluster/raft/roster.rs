//! Pure logic that validates a membership change and computes the resulting membership.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::types::{Member, NodeId, ensure, map_of};

use super::typ::StoredMembership;

/// A membership change. Retrying one is harmless.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a non-voting member.
    AddLearner(Member),
    /// Promotes a learner to a voter.
    Promote(NodeId),
    /// Removes a member.
    Remove(NodeId),
    /// Turns a voter other than the leader into a learner.
    Demote(NodeId),
}

/// The members of the cluster, and which of them vote.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Roster {
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) members: BTreeMap<NodeId, Member>,
}

impl Roster {
    pub(super) fn from_stored(stored: &StoredMembership) -> Roster {
        let members = stored.nodes().map(|(node, member)| (*node, member.clone()));
        Roster { voters: stored.voter_ids().collect(), members: map_of(members) }
    }

    /// Returns the membership after `change`, or `None` if it changes nothing. Fails with the
    /// reason if the change is invalid.
    pub(super) fn with_change(&self, change: &MembershipChange) -> Result<Option<Roster>, String> {
        let mut next = self.clone();
        match change {
            MembershipChange::AddLearner(member) => match self.members.get(&member.node) {
                Some(existing) if existing == member => return Ok(None),
                Some(existing) => {
                    return Err(format!(
                        "node {} is already a member, with the addresses {} and {}",
                        member.node, existing.peer_addr, existing.http_addr
                    ));
                }
                None => {
                    next.members.insert(member.node, member.clone());
                }
            },
            MembershipChange::Promote(node) if !self.members.contains_key(node) => {
                return Err(format!("node {node} is not a member: add it as a learner first"));
            }
            MembershipChange::Promote(node) => {
                if !next.voters.insert(*node) {
                    return Ok(None);
                }
            }
            MembershipChange::Demote(node) => {
                if !next.voters.remove(node) {
                    return Ok(None);
                }
                let has_voter = !next.voters.is_empty();
                ensure!(has_voter, "node {node} is the only voter: it cannot be demoted");
            }
            MembershipChange::Remove(node) => {
                let is_member = next.members.remove(node).is_some();
                ensure!(is_member, "node {node} is not a member of this cluster");
                next.voters.remove(node);
                let has_voter = !next.voters.is_empty();
                ensure!(has_voter, "node {node} is the only voter: it cannot be removed");
            }
        }

        debug_assert!(
            self.voters.symmetric_difference(&next.voters).count() <= 1,
            "a change must add or remove at most one voter, so that the quorums overlap"
        );
        Ok(Some(next))
    }

    /// Returns the `unresponsive` voters if the remaining voters do not form a quorum.
    fn blocking_voters(&self, unresponsive: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
        let down: BTreeSet<NodeId> = self.voters.intersection(unresponsive).copied().collect();
        (down.len() * 2 >= self.voters.len()).then_some(down)
    }
}

/// Explains why the membership cannot go from `current` to `next` while the `unresponsive` nodes
/// are down. Returns `None` if both have a quorum.
pub(super) fn quorum_error(
    current: &Roster,
    next: &Roster,
    unresponsive: &BTreeSet<NodeId>,
) -> Option<String> {
    if let Some(down) = current.blocking_voters(unresponsive) {
        return Some(format!(
            "cannot change the membership because the cluster has no quorum: {}",
            describe_unresponsive(&down)
        ));
    }

    let down = next.blocking_voters(unresponsive)?;
    Some(format!(
        "this change would leave the cluster without a quorum: {}, and the voters would be \
             {}. First restart node {}, or remove it: roost leave --node {2}",
        describe_unresponsive(&down),
        format_ids(&next.voters),
        down.iter().next().expect("somebody is down")
    ))
}

fn format_ids(nodes: &BTreeSet<NodeId>) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn describe_unresponsive(nodes: &BTreeSet<NodeId>) -> String {
    match nodes.len() {
        1 => format!("node {} is not responding", format_ids(nodes)),
        _ => format!("nodes {} are not responding", format_ids(nodes)),
    }
}

/// Describes the membership change in progress for operators, or returns `None` if there is none.
pub(super) fn describe_pending_change(
    effective: &StoredMembership,
    committed: &StoredMembership,
) -> Option<String> {
    let sets = effective.get_joint_config();
    if sets.len() <= 1 && effective.log_id() == committed.log_id() {
        return None;
    }

    let next = sets.last().map(format_ids).unwrap_or_default();
    let before = committed.get_joint_config().first().map(format_ids).unwrap_or_default();
    Some(if before == next || before.is_empty() {
        format!("the membership is changing; waiting for a quorum of voters {next} to confirm")
    } else {
        format!("the voters are changing from {before} to {next}; waiting for a quorum to confirm")
    })
}

#[cfg(test)]
mod tests {
    use roost_core::types::{Member, NodeId};

    use super::{MembershipChange, Roster, quorum_error};

    fn member(node: NodeId) -> Member {
        Member { node, peer_addr: format!("n{node}:1"), ..Member::default() }
    }

    fn roster(voters: &[NodeId], learners: &[NodeId]) -> Roster {
        let members = voters.iter().chain(learners).map(|node| (*node, member(*node)));
        Roster { voters: voters.iter().copied().collect(), members: members.collect() }
    }

    #[test]
    fn a_change_affects_one_member_or_is_rejected_with_a_reason() {
        let three = roster(&[1, 2, 3], &[4]);
        let after = |change| three.with_change(&change).unwrap();
        assert_eq!(
            after(MembershipChange::AddLearner(member(5))),
            Some(roster(&[1, 2, 3], &[4, 5]))
        );
        assert_eq!(after(MembershipChange::Promote(4)), Some(roster(&[1, 2, 3, 4], &[])));
        assert_eq!(after(MembershipChange::Remove(2)), Some(roster(&[1, 3], &[4])));
        assert_eq!(after(MembershipChange::Remove(4)), Some(roster(&[1, 2, 3], &[])));
        assert_eq!(after(MembershipChange::Demote(2)), Some(roster(&[1, 3], &[2, 4])));

        // Repeating a change is a no-op.
        assert_eq!(after(MembershipChange::AddLearner(member(4))), None);
        assert_eq!(after(MembershipChange::Promote(3)), None);

        let moved = Member { peer_addr: "elsewhere:1".into(), ..member(4) };
        for (change, expected) in [
            (MembershipChange::AddLearner(moved), "n4:1"),
            (MembershipChange::Promote(9), "add it as a learner first"),
            (MembershipChange::Remove(9), "not a member"),
        ] {
            let err = three.with_change(&change).unwrap_err();
            assert!(err.contains(expected), "{change:?}: {err}");
        }

        assert!(
            roster(&[1], &[2])
                .with_change(&MembershipChange::Remove(1))
                .unwrap_err()
                .contains("only voter")
        );
    }

    #[test]
    fn a_change_needs_a_quorum_before_and_after() {
        let rejection = |change, current: &Roster, unresponsive: &[NodeId]| {
            let next = current.with_change(&change).unwrap().unwrap();
            quorum_error(current, &next, &unresponsive.iter().copied().collect())
        };

        let three = roster(&[1, 2, 3], &[4]);
        assert_eq!(
            rejection(MembershipChange::Remove(3), &three, &[3]),
            None,
            "the dead node can be removed"
        );
        assert_eq!(rejection(MembershipChange::Promote(4), &three, &[3]), None);
        let removing_live_node = rejection(MembershipChange::Remove(2), &three, &[3]).unwrap();
        assert!(
            removing_live_node.contains("would be 1, 3")
                && removing_live_node.contains("leave --node 3"),
            "{removing_live_node}"
        );
        let without_majority = rejection(MembershipChange::Remove(3), &three, &[2, 3]).unwrap();
        assert!(without_majority.contains("nodes 2, 3 are not responding"), "{without_majority}");
        assert!(rejection(MembershipChange::AddLearner(member(5)), &three, &[2, 3]).is_some());

        let two = roster(&[1, 2], &[3]);
        assert_eq!(rejection(MembershipChange::Remove(2), &two, &[]), None);
        assert!(
            rejection(MembershipChange::Remove(2), &two, &[2]).is_some(),
            "node 1 alone is not a quorum"
        );
        assert!(
            rejection(MembershipChange::Promote(3), &two, &[3]).is_none(),
            "two of three nodes remain"
        );
        assert!(rejection(MembershipChange::Promote(2), &roster(&[1], &[2]), &[2]).is_some());
    }
}
