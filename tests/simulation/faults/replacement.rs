//! An operator who replaces a member, and repeats each command until it has taken effect.

use roost::types::NodeId;

use crate::timeline;
use crate::world::World;

const RETRY_US: u64 = 1_000_000;

pub(super) struct Replacement {
    pub(super) old: NodeId,
    pub(super) new: NodeId,
    next_us: u64,
    /// The term and the last index of a leader's log in which the old node is no member.
    removed_by: Option<(u64, Option<u64>)>,
}

impl Replacement {
    pub(super) fn start(world: &mut World, old: NodeId) -> Replacement {
        let new = world.ids().into_iter().max().expect("there are nodes") + 1;
        world.boot(new);
        Replacement { old, new, next_us: world.now_us + RETRY_US, removed_by: None }
    }

    /// Sends the next command if it is due. Returns whether the old node can be switched off.
    pub(super) fn advance(&mut self, world: &World) -> bool {
        let Replacement { old, new, .. } = *self;
        if world.failure_reason(old).is_some_and(|reason| reason.contains("removed")) {
            return true;
        }
        if world.now_us < self.next_us {
            return false;
        }

        self.next_us = world.now_us + RETRY_US;
        let Some(leader) = world.leader().filter(|id| !world.is_paused(*id)) else { return false };
        let status = world.inspect(leader, |node| node.cluster().local_status());
        let status = status.expect("the leader is running");
        let is_voter = |id| {
            status.members.iter().find(|status| status.member.node == id).map(|status| status.voter)
        };

        if is_voter(old).is_none() {
            self.removed_by.take_if(|(term, _)| *term != status.term);
            let (_, index) = self.removed_by.get_or_insert((status.term, status.last_log));
            return status.committed >= *index;
        }

        let is_new_voter = is_voter(new);
        world.spawn_on(leader, |node| async move {
            let (command, result) = match is_new_voter {
                None => ("add", node.cluster().add_learner(World::member(new)).await),
                Some(false) => ("promote", node.cluster().promote(new).await),
                Some(true) => ("remove", node.cluster().remove(old).await),
            };
            timeline::note(format!("operator: {command} at node {leader}: {result:?}"));
        });
        false
    }
}
