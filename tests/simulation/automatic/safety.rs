//! Automatic membership never costs the quorum or data, whatever else fails meanwhile.

use std::collections::BTreeSet;

use roost::node::{Node, VoterPolicy};
use roost::types::{CreateMode, NodeId, Op};

use super::group::{Machine, MachineGroup, POLICY};
use super::voters;
use crate::ops::{create_op, submit_ok};
use crate::sample;
use crate::world::{Setup, World};

/// Returns the voters in the leader's log, whether or not that change is committed.
fn latest_voters(group: &MachineGroup) -> Option<BTreeSet<NodeId>> {
    let members = group.leader()?.1.cluster().local_status().members;
    Some(members.iter().filter(|status| status.voter).map(|status| status.member.node).collect())
}

/// A situation in which the leader changes the voters.
struct Scenario {
    name: &'static str,
    first_machines: Machine,
    /// The machines that are stopped or started to cause the changes.
    lost: &'static [Machine],
    added: &'static [Machine],
    /// How often the voters change.
    steps: u64,
}

#[rustfmt::skip]
const SCENARIOS: [Scenario; 5] = [
    Scenario { name: "replace 1 of 3", first_machines: 3, lost: &[3], added: &[4], steps: 2 },
    Scenario { name: "replace 1 of 5", first_machines: 5, lost: &[5], added: &[6], steps: 2 },
    Scenario { name: "grow from 1", first_machines: 1, lost: &[], added: &[2, 3], steps: 1 },
    Scenario { name: "grow from 3", first_machines: 3, lost: &[], added: &[4, 5], steps: 2 },
    Scenario { name: "shrink from 5", first_machines: 5, lost: &[4, 5], added: &[], steps: 2 },
];

#[test]
#[ignore = "slow: fails every machine at every step of every change"]
fn no_change_loses_a_quorum_that_would_have_survived_without_it() {
    for Scenario { name, first_machines, lost, added, steps } in SCENARIOS {
        let running: Vec<Machine> = (1..=first_machines)
            .chain(added.iter().copied())
            .filter(|it| !lost.contains(it))
            .collect();

        // Only a failure that the first voters would have survived is of interest.
        let is_survivable = |victim: &&Machine| {
            let left = running.iter().filter(|it| **it <= first_machines && it != victim);
            left.count() as Machine > first_machines / 2
        };

        for victim in running.iter().filter(is_survivable) {
            for (step, is_committed) in (1..=steps).flat_map(|step| [(step, false), (step, true)]) {
                let mut group = MachineGroup::form(*victim + 10 * step, first_machines, POLICY);
                lost.iter().for_each(|machine| group.stop(*machine..=*machine));
                added.iter().for_each(|machine| group.start(*machine..=*machine));

                // Two steps can follow each other between two checks, so count the changed votes.
                let first: BTreeSet<NodeId> = (1..=first_machines).collect();
                group.until("the step begins", |group| {
                    let changed =
                        |now: BTreeSet<_>| now.symmetric_difference(&first).count() as u64;
                    latest_voters(group).is_some_and(|now| changed(now) >= step)
                        && (!is_committed || group.roles().is_some())
                });

                group.stop(*victim..=*victim);
                group.expect_write(&format!("{name} survives machine {victim} at step {step}"));
            }
        }
    }
}

#[test]
fn an_auto_scaling_group_can_replace_every_node_in_quick_succession() {
    let policy = VoterPolicy {
        demote_after_ms: 60_000,
        promote_after_ms: 60_000,
        remove_after_ms: 60_000,
        ..POLICY
    };
    let mut group = MachineGroup::form(1, 3, policy);

    for (old, new) in [(1, 4), (2, 5), (3, 6)] {
        group.start(new..=new);
        group.until("the new node is ready", |group| group.world.is_ready(new));
        group.shut_down(&[old]);
        group.expect_write("the quorum is intact");
    }
    assert_eq!(voters(&group), [4, 5, 6]);
}

#[test]
fn a_voter_does_not_hand_its_vote_to_a_learner_whose_disk_has_just_begun_to_hang() {
    let policy = VoterPolicy { demote_after_ms: 60_000, remove_after_ms: 60_000, ..POLICY };
    let mut group = MachineGroup::form(5, 3, policy);
    group.start(4..=4);
    group.settle(3);

    let follower = group.leader().unwrap().0 % 3 + 1;
    group.world.stall_disk(4, 3_600_000);
    group.shut_down(&[follower]);
    assert_eq!(voters(&group), [1, 2, 3]);
}

#[test]
fn the_leader_and_its_successor_both_hand_over_their_votes() {
    let policy =
        VoterPolicy { demote_after_ms: 60_000, remove_after_ms: 60_000, voters_max: 3, ..POLICY };
    let mut group = MachineGroup::form(5, 3, policy);
    group.start(4..=5);
    group.settle(3);

    // Of two equally good successors, the leader picks the one with the higher id.
    let (leader, _) = group.leader().unwrap();
    let others: Vec<Machine> = (1..=3).filter(|machine| *machine != leader).collect();
    group.shut_down(&[leader, others[1]]);
    assert_eq!(voters(&group), [others[0], 4, 5]);
}

#[test]
fn a_node_keeps_writes_that_old_snapshots_of_its_own_peers_lack() {
    for is_removed_first in sample([true, false]) {
        let mut group = MachineGroup::form(7, 3, POLICY);
        let snapshots = [1, 2].map(|machine| (machine, group.world.disk_of(machine)));
        let create = create_op("/last-copy", b"", CreateMode::Persistent);
        group.world.run_on(3, |node| submit_ok(node, create));
        group.pass(1_000);

        let world = &mut group.world;
        (1..=3).for_each(|machine| world.crash(machine, 3, false));
        for (machine, disks) in snapshots {
            world.replace_disk(machine, disks);
            world.boot(machine);
        }
        world.until("the snapshots have a leader", |world| world.is_ready(1) && world.is_ready(2));
        if is_removed_first {
            world.run_on(1, |node| async move { node.cluster().remove(3).await }).unwrap();
        }

        world.boot(3);
        world.pass(6_000);
        let node = world.node(3).unwrap();
        assert_eq!((node.cluster().pending_restart(), node.fatal()), (None, None));
        assert!(node.local().get("/last-copy").is_some(), "{is_removed_first}");
        assert!(!world.is_ready(3), "{is_removed_first}");
    }
}

#[test]
#[ignore = "slow: replaces every member"]
fn old_snapshots_of_two_disks_do_not_make_the_real_nodes_give_up_their_data() {
    let policy = VoterPolicy { voters_max: 3, ..POLICY };
    let mut group = MachineGroup::form(2, 3, policy);
    let snapshots = [1, 2].map(|machine| (machine, group.world.disk_of(machine)));
    for (old, new) in [(1, 4), (2, 5), (3, 6)] {
        group.start(new..=new);
        group.stop(old..=old);
        group.settle(3);
    }

    // From here on there are two histories, which the group's own checks do not allow for.
    let world = &mut group.world;
    let expected = world.node(4).unwrap().local().znode_count();
    for (machine, disks) in snapshots {
        world.replace_disk(machine, disks);
        world.boot(machine);
    }
    world.until("the snapshots have a leader", |world| world.is_ready(1) && world.is_ready(2));

    let checkup = |node: Node| async move { node.monitoring().checkup(Vec::new()).await };
    for machine in [1, 4] {
        let findings = world.run_on(machine, checkup).unwrap().findings;
        assert!(findings.iter().any(|finding| finding.code == "two_leaders"), "{findings:?}");
    }

    // A node that returns alone finds no other leader than the wrong one.
    (4..=6).for_each(|machine| world.crash(machine, 0, false));
    for machine in 4..=6 {
        world.boot(machine);
        world.pass(8_000);
        assert_eq!(world.node(machine).unwrap().cluster().pending_restart(), None);
    }
    assert!(world.is_ready(4) && world.node(4).unwrap().local().znode_count() >= expected);
}

#[test]
fn a_voter_that_has_missed_a_change_of_the_members_still_completes_a_quorum() {
    let mut world = World::start(3, Setup::default());
    world.until("node 3 is ready", |world| world.is_ready(3));
    world.crash(3, 0, false);

    for id in [4, 5] {
        world.boot(id);
        world.until("there is a leader", |world| {
            world.leader().is_some_and(|id| world.is_ready(id))
        });
        world.until("the new node has started", |world| world.node(id).is_some());
        let joining = world.run_on(world.leader().unwrap(), |node| async move {
            node.cluster().add_learner(World::member(id)).await?;
            node.cluster().promote(id).await
        });
        joining.unwrap();
    }
    world.until("the new voters are ready", |world| world.is_ready(4) && world.is_ready(5));

    world.crash(1, 0, true);
    world.crash(2, 0, true);
    world.boot(3);
    world.until("the three voters have elected a leader", |world| world.is_ready(3));
    world.run_on(3, |node| submit_ok(node, Op::NOOP));
}

#[test]
fn a_new_node_serves_no_state_from_before_it_joined() {
    let mut world = World::start(4, Setup { snapshot_log_bytes: u64::MAX, ..Setup::default() });
    for number in 0..12 {
        let create = create_op(&format!("/{number}"), &[0; 900_000], CreateMode::Persistent);
        world.run_on(1, |node| submit_ok(node, create));
    }

    world.boot(4);
    world.until("the new node has started", |world| world.node(4).is_some());
    world.spawn_on(1, |node| async move { node.cluster().add_learner(World::member(4)).await });

    let node = world.node(4).unwrap();
    world.until("it has applied a part of the log", |_| node.local().get("/0").is_some());
    assert!(node.local().get("/11").is_none() && node.read_stale().is_err());

    world.until("it serves reads", |_| node.read_stale().is_ok());
    assert!(node.local().get("/11").is_some());
}
