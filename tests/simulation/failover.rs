//! Tests how quickly a leader is replaced when it shuts down, crashes or becomes unresponsive, and
//! that a healthy leader keeps leading.

use roost::types::{CreateMode, NodeId};

use crate::ops::{create_op, submit_ok};
use crate::sample;
use crate::world::{Setup, World};

/// Tests run with several seeds, because a single election can succeed by luck.
const SEEDS: std::ops::Range<u64> = 1..6;

/// Starts a cluster and lets it settle. Returns the world and the leader.
fn start_settled(seed: u64, setup: Setup) -> (World, NodeId) {
    let mut world = World::start(seed, setup);
    world.pass(1_000);
    let leader = world.leader().expect("there is a leader");
    (world, leader)
}

/// Steps the world until a node other than `old` leads, and returns the elapsed time in ms.
fn wait_for_new_leader(world: &mut World, old: NodeId) -> u64 {
    let since_us = world.now_us;
    world.until("another node is the leader", |world| {
        world.leader().is_some_and(|leader| leader != old)
    });
    (world.now_us - since_us) / 1_000
}

/// Returns the highest term among the running nodes.
fn max_term(world: &World) -> u64 {
    let nodes = world.ids().into_iter().filter_map(|id| world.node(id));
    nodes.map(|node| node.leadership().term).max().expect("a node is running")
}

#[test]
fn a_leader_that_died_is_replaced_before_its_lease_is_over() {
    for (seed, nodes) in sample(SEEDS.flat_map(|seed| [(seed, 3), (seed, 5)])) {
        let setup = Setup { nodes, ..Setup::default() };
        let lease_ms = setup.raft.election_ms_max;
        let (mut world, leader) = start_settled(seed, setup);

        world.crash(leader, 0, false);
        let took_ms = wait_for_new_leader(&mut world, leader);
        assert!(took_ms < lease_ms, "seed {seed}, {nodes} nodes: {took_ms} ms");
    }
}

#[test]
fn a_leader_that_was_restarted_immediately_is_replaced_before_its_lease_is_over() {
    for seed in sample(SEEDS) {
        // A starting node accepts connections but does not respond until it has read its disk. A
        // slow start would therefore look like an unresponsive leader, which is replaced only after
        // its lease. Setting `work_us` to 0 avoids that.
        let (mut world, leader) = start_settled(seed, Setup { work_us: 0, ..Setup::default() });
        let before = max_term(&world);

        world.crash(leader, 0, false);
        world.boot(leader);
        let since_us = world.now_us;
        world.until("there is a leader again", |world| {
            world.leader().is_some() && max_term(world) > before
        });

        let took_ms = (world.now_us - since_us) / 1_000;
        assert!(took_ms < Setup::default().raft.election_ms_max, "seed {seed}: {took_ms} ms");
    }
}

#[test]
fn an_unresponsive_leader_is_replaced_after_its_lease_but_before_an_election_timeout() {
    for seed in sample(SEEDS) {
        let setup = Setup::default();
        let lease_ms = setup.raft.election_ms_max;
        let timeout_ms = setup.raft.election_ms_min;
        let (mut world, leader) = start_settled(seed, setup);

        world.pause(leader);
        let took_ms = wait_for_new_leader(&mut world, leader);

        // The leader sent its last heartbeat up to two intervals before the pause.
        let range = lease_ms - 100..lease_ms + timeout_ms;
        assert!(range.contains(&took_ms), "seed {seed}: {took_ms} ms");
    }
}

#[test]
fn a_leader_hands_over_before_it_stops() {
    for seed in sample(SEEDS) {
        let (mut world, leader) = start_settled(seed, Setup::default());
        let before = max_term(&world);

        world.run_on(leader, |node| async move { node.cluster().hand_over().await });
        assert!(
            world.leader().is_some_and(|current| current != leader),
            "seed {seed}: another node is the leader"
        );
        assert_eq!(max_term(&world), before + 1, "seed {seed}: after one election");

        world.run_on(leader, |node| submit_ok(node, create_op("/x", b"", CreateMode::Persistent)));
    }
}

#[test]
fn a_leader_that_nobody_can_replace_stops_without_waiting() {
    let hand_over = |world: &mut World, leader| {
        let since_us = world.now_us;
        world.run_on(
            leader,
            |node: roost::node::Node| async move { node.cluster().hand_over().await },
        );
        (world.now_us - since_us) / 1_000
    };

    let (mut world, only) = start_settled(1, Setup { nodes: 1, ..Setup::default() });
    assert!(hand_over(&mut world, only) < 5);

    // The wait is also short if the leader does not yet know that its followers have crashed.
    let (mut world, leader) = start_settled(2, Setup::default());
    let others: Vec<NodeId> = world.ids().into_iter().filter(|id| *id != leader).collect();
    for other in others {
        world.crash(other, 0, false);
    }
    assert!(hand_over(&mut world, leader) <= Setup::default().raft.election_ms_min + 5);
}

#[test]
fn a_leader_that_refuses_connections_but_sends_heartbeats_keeps_leading() {
    let (mut world, leader) = start_settled(3, Setup::default());
    let before = max_term(&world);
    for other in world.ids().into_iter().filter(|other| *other != leader) {
        world.links.set_refused(other, leader, true);
    }

    world.pass(5_000);
    assert_eq!((world.leader(), max_term(&world)), (Some(leader), before));
}

#[test]
fn a_leader_that_refuses_connections_and_is_late_costs_one_election_at_most() {
    for seed in sample(SEEDS) {
        let (mut world, leader) = start_settled(seed, Setup::default());
        let before = max_term(&world);
        for other in world.ids().into_iter().filter(|other| *other != leader) {
            world.links.set_refused(other, leader, true);
        }

        // Make the leader miss a heartbeat now and then.
        for _ in 0..8 {
            world.pause(leader);
            world.pass(110);
            world.resume(leader, true);
            world.pass(400);
        }

        let terms = max_term(&world) - before;
        assert!(terms <= 1, "seed {seed}: {terms} elections");
        assert!(world.leader().is_some(), "seed {seed}: there is a leader");
    }
}
