//! Tests how soon the clients of a follower can see a write that the leader has acknowledged.

use roost::types::{CreateMode, NodeId};

use crate::ops::{create_op, submit_ok};
use crate::sample;
use crate::world::{Setup, World};

/// The time in which a message crosses a simulated link, and its receiver handles it.
const DELIVERY_MS: u64 = 3;

/// Starts a cluster that takes no snapshots. Returns the world, the leader and both followers.
fn start_cluster(seed: u64) -> (World, [NodeId; 3]) {
    let setup = Setup { snapshot_log_bytes: 1 << 30, work_us: 0, ..Setup::default() };
    let mut world = World::start(seed, setup);
    world.until("all nodes are ready", |world| world.ids().iter().all(|id| world.is_ready(*id)));
    world.pass(500);

    let leader = world.leader().expect("there is a leader");
    (world, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

fn has_znode(world: &World, id: NodeId, path: &str) -> bool {
    world.node(id).unwrap().local().get(path).is_some()
}

#[test]
fn the_clients_of_a_follower_do_not_wait_for_its_disk() {
    for (seed, sync_ms) in sample([(1, 1_000), (2, 50)]) {
        let (mut world, [leader, slow, _]) = start_cluster(seed);
        world.slow_down_disk(slow, sync_ms);

        for number in 0..300 {
            let path = format!("/{number}");
            let create = create_op(&path, b"", CreateMode::Persistent);
            world.run_on(leader, |node| submit_ok(node, create));

            world.pass(DELIVERY_MS);
            assert!(has_znode(&world, slow, &path), "syncs of {sync_ms} ms have delayed {path}");
        }
    }
}

#[test]
fn the_commit_leaves_the_leader_before_the_reply() {
    for seed in sample(1..=6) {
        let (mut world, [leader, followers @ ..]) = start_cluster(seed);

        // Keep the two acknowledgements apart. Unlike real sockets, the simulated network wakes a
        // connection from outside the runtime, and such a task waits behind all others.
        world.stall_disk(followers[seed as usize % 2], 1_000);

        let links = world.links.clone();
        world.run_on(leader, |node| async move {
            submit_ok(node, create_op("/a", b"", CreateMode::Persistent)).await;

            // This holds back whatever the leader has not sent yet.
            for follower in followers {
                links.set_slow(leader, follower, 60_000_000);
            }
        });

        world.pass(DELIVERY_MS);
        assert!(followers.iter().all(|id| has_znode(&world, *id, "/a")), "seed {seed}");
    }
}

#[test]
fn a_follower_learns_of_a_commit_whose_message_was_lost() {
    let (mut world, [leader, follower, other]) = start_cluster(1);

    // The commit has to wait for the follower, so the leader has no entry to send again.
    world.stall_disk(other, 1_000);
    let links = world.links.clone();
    world.run_on(leader, |node| async move {
        submit_ok(node, create_op("/a", b"", CreateMode::Persistent)).await;
        links.break_connections(leader, follower, false);
    });
    assert!(!has_znode(&world, follower, "/a"));

    world.pass(300);
    assert!(has_znode(&world, follower, "/a"));
}
