//! Tests that only one process acts as a node when somebody starts a copy of its disks.

use roost::types::{CreateMode, NodeId};

use crate::ops::{create_op, submit_ok};
use crate::sample;
use crate::world::{Setup, World};

/// How long a process at a new address waits before it replaces an unreachable node, in ms.
pub(crate) const TAKEOVER_DELAY_MS: u64 = 60_000;

/// Starts a cluster and lets it settle. Returns the world, the leader and the two followers.
fn start_settled(seed: u64) -> (World, NodeId, NodeId, NodeId) {
    let mut world = World::start(seed, Setup::default());
    world.pass(2_000);
    let leader = world.leader().expect("there is a leader");
    let others: Vec<NodeId> = world.ids().into_iter().filter(|id| *id != leader).collect();
    (world, leader, others[0], others[1])
}

fn write(world: &mut World, through: NodeId, path: &'static str) {
    world
        .run_on(through, move |node| submit_ok(node, create_op(path, b"", CreateMode::Persistent)));
}

/// Waits until the copy of the node `id` has stopped or failed to start, and returns the reason.
fn wait_for_copy_failure(world: &mut World, id: NodeId) -> String {
    let failure = |world: &World| match world.copies().remove(&id)? {
        Ok(copy) => copy.fatal(),
        Err(reason) => Some(reason),
    };
    world.until("the copy is refused", |world| failure(world).is_some());
    failure(world).expect("the copy is refused")
}

/// Waits until the node `id` has stopped or failed to start, and returns the reason.
fn wait_for_node_failure(world: &mut World, id: NodeId) -> String {
    world.until("the node is refused", |world| world.failure_reason(id).is_some());
    world.failure_reason(id).expect("the node is refused")
}

#[test]
fn a_copy_of_a_running_node_stops_and_the_cluster_survives_a_leader_crash() {
    for seed in sample(1..6) {
        let (mut world, leader, copied, through) = start_settled(seed);
        world.boot_copy(copied);
        world.crash(leader, 0, false);

        let reason = wait_for_copy_failure(&mut world, copied);
        assert!(
            reason.contains(&format!("node {copied} is already running at {copied}:1")),
            "{reason}"
        );

        write(&mut world, through, "/after");
        assert_eq!(world.failure_reason(copied), None, "the original keeps running");
    }
}

#[test]
fn a_copy_does_not_replace_a_node_that_is_briefly_unavailable() {
    for (seed, is_cut) in sample([(1, true), (2, false), (3, true), (4, false)]) {
        let (mut world, leader, copied, other) = start_settled(seed);
        let set_cut = |world: &World, is_cut| {
            for peer in [leader, other] {
                world.links.set_cut(copied, peer, is_cut);
                world.links.set_cut(peer, copied, is_cut);
            }
        };

        if is_cut {
            set_cut(&world, true)
        } else {
            world.crash(copied, 0, false)
        }
        world.boot_copy(copied);
        write(&mut world, leader, "/meanwhile");
        world.pass(20_000);

        if is_cut {
            set_cut(&world, false)
        } else {
            world.boot(copied)
        }
        let reason = wait_for_copy_failure(&mut world, copied);
        assert!(reason.contains("copy"), "{reason}");

        write(&mut world, leader, "/after");
        world.until("the node has the written data", |world| {
            world.node(copied).is_some_and(|node| node.local().get("/after").is_some())
        });
    }
}

#[test]
#[ignore = "slow: simulates the whole delay of a takeover"]
fn a_node_that_was_replaced_by_its_copy_does_not_return() {
    let (mut world, leader, copied, _) = start_settled(5);
    world.crash(copied, 3, true);
    world.boot_copy(copied);

    // The original address stays unreachable, so the copy takes over.
    world.pass(TAKEOVER_DELAY_MS + 3_000);
    let copy = world
        .copies()
        .remove(&copied)
        .expect("the copy participates")
        .expect("the copy participates");
    assert_eq!(copy.fatal(), None);

    world.boot(copied);
    let reason = wait_for_node_failure(&mut world, copied);
    assert!(reason.contains("with another copy of this data directory"), "{reason}");
    assert_eq!(copy.fatal(), None, "the copy has replaced the node");

    // The original is still rejected after the copy is gone for good.
    world.crash(copied, 0, false);
    world.end_copy(copied);
    world.boot(copied);
    let again = wait_for_node_failure(&mut world, copied);
    assert_eq!(again, reason);
    write(&mut world, leader, "/after");
}

#[test]
fn a_copy_at_the_same_address_is_the_node_and_the_original_does_not_return() {
    let (mut world, leader, copied, _) = start_settled(6);

    world.crash(copied, 3, false);
    let original = world.disk_of(copied);
    world.boot(copied);
    world.until("the copy participates", |world| {
        world.node(copied).is_some_and(|node| node.check_ready().is_ok())
    });

    // The original disks lack no write, so only the record of the node's starts distinguishes them
    // from the copy.
    world.crash(copied, 3, false);
    world.replace_disk(copied, original);
    for _ in 0..3 {
        world.boot(copied);
        let reason = wait_for_node_failure(&mut world, copied);
        assert!(reason.contains("another copy") || reason.contains("an old copy"), "{reason}");
        world.crash(copied, 3, false);
    }

    write(&mut world, leader, "/after");
}

#[test]
fn an_old_copy_of_a_running_node_is_told_that_the_node_already_runs() {
    let (mut world, leader, copied, _) = start_settled(7);
    let old = world.disk_of(copied);

    // The node restarts and acknowledges more writes.
    world.crash(copied, 3, false);
    world.boot(copied);
    write(&mut world, leader, "/forgotten");
    world.pass(2_000);

    world.boot_copy_with(copied, old);
    let reason = wait_for_copy_failure(&mut world, copied);
    assert!(
        reason.contains("is already running at") && !reason.contains("roost leave"),
        "{reason}"
    );
    assert_eq!(world.failure_reason(copied), None, "the node keeps running");
}
