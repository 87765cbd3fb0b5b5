//! Tests clusters on slow networks, mostly with the default timing and a round trip of 300 ms.

use std::time::Duration;

use roost::node::{Consistency, Node};
use roost::raft;
use roost::types::{CreateMode, NodeId, Op, Reply, SessionId, Zxid};

use crate::ops::{create_op, submit_ok};
use crate::sample;
use crate::world::{Setup, World};

const ROUND_TRIP_MS: u64 = 300;
const SESSION_TIMEOUT_MS: u32 = 3_000;

/// Starts a cluster and slows down all of its links. Returns the world, the leader and a follower.
fn start_distant(seed: u64) -> (World, NodeId, NodeId) {
    let setup = Setup { raft: raft::Options::default(), work_us: 0, ..Setup::default() };
    let mut world = World::start(seed, setup);
    world.pass(1_000);

    for from in world.ids() {
        for to in world.ids().into_iter().filter(|to| *to != from) {
            world.links.set_slow(from, to, ROUND_TRIP_MS * 1_000 / 2);
        }
    }
    // Let everything expire that was acknowledged on the fast network.
    world.pass(2_000);

    let leader = world.leader().expect("there is a leader");
    (world, leader, leader % 3 + 1)
}

/// Writes through `writer`, and checks that a linearizable read on `reader` sees the write.
fn write_and_read(world: &mut World, path: &'static str, writer: NodeId, reader: NodeId) {
    world.run_on(writer, |node| submit_ok(node, create_op(path, b"", CreateMode::Persistent)));
    let read = |node: Node| async move { node.read(Consistency::Linearizable, Zxid(0)).await };
    let view = world.run_on(reader, read).expect("the read succeeds");
    assert!(view.tree.get(path).is_some(), "node {reader} misses {path}");
}

fn open_session(world: &mut World, node: NodeId) -> SessionId {
    let open = Op::OpenSession { timeout_ms: SESSION_TIMEOUT_MS, password: [0; 16], owner: None };
    match world.run_on(node, |node| submit_ok(node, open)) {
        Reply::Session { session, .. } => session,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_distant_leader_keeps_its_quorum() {
    let (mut world, leader, follower) = start_distant(1);
    let leadership = world.node(leader).unwrap().leadership();

    write_and_read(&mut world, "/a", leader, follower);
    write_and_read(&mut world, "/b", follower, leader);
    for id in world.ids() {
        let status = world.run_on(id, |node| async move { node.cluster().status().await });
        assert_eq!(status.unwrap().obstacle, None, "node {id}");
        assert_eq!(world.node(id).unwrap().leadership(), leadership, "node {id}");
    }
}

#[test]
fn only_the_silent_session_expires() {
    let (mut world, leader, follower) = start_distant(2);
    let silent = open_session(&mut world, follower);
    world.node(follower).unwrap().sessions().touch(silent);
    let renewed = open_session(&mut world, follower);

    world.run_on(follower, |node| async move {
        for _ in 0..5 {
            assert!(node.sessions().renew(renewed).await.unwrap());
            // This sleeps in simulated time.
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    });

    let tree = world.node(leader).unwrap().local();
    assert!(tree.session(silent).is_none() && tree.session(renewed).is_some());
}

#[test]
fn a_distant_leader_is_replaced_and_rejoins() {
    for seed in sample(1..4) {
        let (mut world, leader, follower) = start_distant(seed);

        world.crash(leader, 0, false);
        let crashed_us = world.now_us;
        world.run_on(follower, |node| async move {
            // A node without a leader may reject writes, but reads can be retried.
            while node.read(Consistency::Linearizable, Zxid(0)).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        let took_ms = (world.now_us - crashed_us) / 1_000;
        assert!(took_ms < 10_000, "seed {seed}: {took_ms} ms");

        world.boot(leader);
        world.until("the old leader has rejoined", |world| {
            world.node(leader).is_some_and(|node| node.check_ready().is_ok())
        });
        write_and_read(&mut world, "/a", follower, leader);
    }
}

#[test]
fn heartbeats_count_while_the_leader_waits_for_a_stalled_quorum() {
    // The stall is longer than the session timeout, but shorter than the leader's lease.
    let raft =
        raft::Options { election_ms_min: 4_000, election_ms_max: 8_000, ..Default::default() };
    let mut world = World::start(4, Setup { raft, work_us: 0, ..Setup::default() });
    world.until("there is a leader", |world| world.leader().is_some());
    let leader = world.leader().unwrap();
    let session = open_session(&mut world, leader);

    for (is_cut, heartbeats) in [(false, 2), (true, 10), (false, 4)] {
        for follower in world.ids().into_iter().filter(|id| *id != leader) {
            world.links.set_cut(leader, follower, is_cut);
            world.links.set_cut(follower, leader, is_cut);
        }
        for _ in 0..heartbeats {
            world.node(leader).unwrap().sessions().touch(session);
            world.pass(500);
        }
    }

    // This write follows any expiry that the leader proposed during the stall.
    write_and_read(&mut world, "/after", leader, leader);
    assert!(world.node(leader).unwrap().local().session(session).is_some());
}
