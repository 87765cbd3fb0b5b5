//! Tests of automatic membership: one for each kind of failure, and random combinations of them.

mod group;
mod random_faults;
mod safety;

use roost::node::{UNASSIGNED_ID, VoterPolicy};
use roost::types::{NodeId, Op};

use crate::copies::TAKEOVER_DELAY_MS;
use crate::ops::submit_ok;
use crate::sample;
use group::{Machine, MachineGroup, POLICY};

/// Long enough for the leader to do anything that the policy allows.
const LONG_MS: u64 = POLICY.remove_after_ms + 4_000;

fn voters(group: &MachineGroup) -> Vec<NodeId> {
    group.roles().map(|(voters, _)| voters.into_iter().collect()).unwrap_or_default()
}

fn is_changing(group: &MachineGroup) -> bool {
    group.leader().is_some() && group.roles().is_none()
}

fn is_empty(group: &MachineGroup, machine: Machine) -> bool {
    group.node(machine).is_some_and(|node| node.id() == UNASSIGNED_ID && node.read_stale().is_err())
}

#[test]
fn every_disk_can_be_replaced_in_turn() {
    let mut group = MachineGroup::form(1, 3, POLICY);
    for machine in 1..=3 {
        group.wipe(machine);
        group.settle(3);
    }
    assert_eq!(voters(&group), [4, 5, 6]);
}

#[test]
fn the_next_leader_finishes_a_replacement_that_was_interrupted_at_any_step() {
    // The steps are the admission, the demotion, the promotion and the removal.
    for steps in sample(1..=4) {
        let mut group = MachineGroup::form(steps, 3, POLICY);
        let (leader, _) = group.leader().unwrap();
        group.wipe(leader % 3 + 1);
        for _ in 0..steps {
            group.until("the previous step is complete", |group| !is_changing(group));
            let before = group.roles();
            group.until("the next step begins", |group| group.roles() != before);
        }

        group.stop(leader..=leader);
        group.pass(1_000);
        group.start(leader..=leader);
        group.settle(3);
    }
}

#[test]
fn a_voter_whose_disk_hangs_is_replaced() {
    for (seed, is_leader) in sample([(7, true), (8, false)]) {
        let mut group = MachineGroup::form(seed, 3, POLICY);
        group.start(4..=4);
        group.settle(3);

        let (leader, _) = group.leader().unwrap();
        let hung = if is_leader { leader } else { leader % 3 + 1 };
        group.world.hang_disk(hung, 3_600_000);

        // A disk that hangs only counts once a write is waiting for it.
        group.world.spawn_on(leader, |node| submit_ok(node, Op::NOOP));
        group.until("the spare has taken its vote", |group| {
            voters(group).len() == 3 && !voters(group).contains(&hung)
        });
    }
}

#[test]
fn no_voter_is_replaced_while_all_disks_stall() {
    let mut group = MachineGroup::form(7, 3, POLICY);
    group.start(4..=4);
    group.settle(3);
    let before = voters(&group);

    for id in group.world.ids() {
        group.world.stall_disk(id, LONG_MS);
    }
    group.world.spawn_on(group.leader().unwrap().0, |node| submit_ok(node, Op::NOOP));
    group.pass_until(LONG_MS + 3_000, |group| voters(group) != before);
    assert_eq!(voters(&group), before);
}

#[test]
fn a_voter_that_keeps_crashing_is_replaced() {
    let mut group = MachineGroup::form(9, 3, VoterPolicy { remove_after_ms: u64::MAX, ..POLICY });
    group.start(4..=4);
    group.settle(3);

    // It is never down for long enough to count as lost.
    let crashing = group.leader().unwrap().0 % 3 + 1;
    for _ in 0..6 {
        group.world.crash(crashing, 0, false);
        group.start(crashing..=crashing);
        group.pass(POLICY.demote_after_ms * 3 / 5);
    }
    assert!(voters(&group).len() == 3 && !voters(&group).contains(&crashing));
}

#[test]
fn voters_follow_the_number_of_machines() {
    let mut group = MachineGroup::form(2, 3, POLICY);
    group.start(4..=5);
    group.settle(5);

    // After a short absence, the nodes keep their ids.
    group.stop(4..=5);
    group.until("two voters are demoted", |group| voters(group) == [1, 2, 3]);
    group.start(4..=5);
    group.settle(5);
    assert_eq!(voters(&group), [1, 2, 3, 4, 5]);

    group.stop(4..=5);
    group.settle(3);
    group.start(4..=5);
    group.settle(5);
    assert_eq!(voters(&group), [1, 2, 3, 6, 7]);

    // Without a quorum, nothing changes.
    group.stop(2..=5);
    group.pass(LONG_MS);
    group.start(2..=5);
    group.settle(5);
    assert_eq!(voters(&group), [1, 2, 3, 6, 7]);
}

#[test]
#[ignore = "slow: replaces every member"]
fn a_node_that_was_cut_off_rejoins_although_all_members_have_been_replaced() {
    let mut group = MachineGroup::form(3, 3, POLICY);
    group.partition(&[3]);
    group.start(4..=4);
    group.until("the node is replaced", |group| voters(group) == [1, 2, 4]);
    group.wipe(1);
    group.until("the first disk is replaced", |group| voters(group) == [2, 4, 5]);
    group.wipe(2);
    group.pass(LONG_MS);
    assert_eq!(group.id_of(3), Some(3), "silence alone must not make a node give up its data");

    group.partition(&[]);
    group.settle(3);
    assert_eq!(group.id_of(3), Some(7));
}

#[test]
fn empty_nodes_that_cannot_reach_the_cluster_do_not_create_another() {
    let mut group = MachineGroup::form(4, 3, POLICY);
    group.partition(&[4, 5, 6]);
    group.start(4..=6);
    group.pass(LONG_MS);
    assert!((4..=6).all(|machine| is_empty(&group, machine)));

    group.partition(&[]);
    group.settle(5);
}

#[test]
fn nobody_is_admitted_after_a_majority_of_the_disks_are_lost() {
    let mut group = MachineGroup::form(5, 3, POLICY);
    let (survivor, node) = group.leader().unwrap();
    let lost = [survivor % 3 + 1, (survivor + 1) % 3 + 1];
    for machine in lost {
        group.wipe(machine);
    }

    group.pass(LONG_MS);
    assert!(lost.iter().all(|machine| is_empty(&group, *machine)));
    assert!(node.read_stale().is_ok() && !group.world.is_ready(survivor));
}

#[test]
#[ignore = "slow: simulates the whole delay of a takeover"]
fn a_node_that_was_demoted_while_it_moved_takes_part_again() {
    let policy = VoterPolicy { remove_after_ms: u64::MAX, ..POLICY };
    let mut group = MachineGroup::form(6, 5, policy);
    group.stop(5..=5);
    group.until("the node is demoted", |group| voters(group) == [1, 2, 3, 4]);

    group.move_disk(5, 6);
    group.pass(TAKEOVER_DELAY_MS - 1_000);
    group.settle(5);
    assert_eq!(group.id_of(6), Some(5));
}

#[test]
#[ignore = "slow: simulates the whole delay of a takeover"]
fn a_copy_does_not_take_over_from_a_demoted_node_that_still_responds() {
    let policy = VoterPolicy { remove_after_ms: u64::MAX, ..POLICY };
    let mut group = MachineGroup::form(6, 5, policy);
    group.partition(&[5]);
    group.until("the node is demoted", |group| voters(group) == [1, 2, 3, 4]);

    // The copy lacks nothing that the node has acknowledged, and reaches everybody but the node.
    group.world.cut_copy_from_original(5);
    group.world.boot_copy(5);
    group.world.pass(TAKEOVER_DELAY_MS / 2);
    let copy = group.world.copies().remove(&5).unwrap().unwrap();
    assert!(copy.fatal().is_none() && !copy.cluster().is_participating());

    group.partition(&[]);
    group.settle(5);
    group.until("the copy is rejected", |_| copy.fatal().is_some());
    assert_eq!(copy.cluster().pending_restart(), None, "a copy must not join as a new node");
}
