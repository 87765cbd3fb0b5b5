//! Checks that an old request never undoes a newer one, under faults that outlast every timeout.
//!
//! `writers` has the clients and the invariants, which hold for every kind of fault and for random
//! sequences of them. `decisions` covers the leader's own writes. The stored results, the log and
//! the history of watches are so small that they overflow within a second or two. `queue` covers
//! writes that wait on the leader because its disk is slow.

mod decisions;
mod queue;
mod writers;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use roost::node::Request;
use roost::raft;
use roost::types::{ClusterMode, CreateMode, NodeId, Op, Reply, SessionId};
use roost::watch::Bounds;
use roost_core::tree::limit_stored_results;

use crate::clients::{create_op, submit_ok};
use crate::world::{Setup, World};
use crate::{choose_seeds, sample};
use writers::Writers;

/// These tests simulate minutes, so they take longer steps than the others.
const STEP_MS: u64 = 10;

#[derive(Clone, Copy, Debug)]
enum Outage {
    CutFollower,
    CutLeader,
    /// The leader's heartbeats arrive, but nothing gets back.
    MuteFollower,
    /// The follower accepts writes that it cannot forward, and is then paused.
    FreezeFollower,
    FreezeLeader,
    /// The leader loses its quorum, but is not replaced.
    FreezeBothFollowers,
    /// The leader stays in office, and its queue fills up.
    StallAllDisks,
}

impl Outage {
    const ALL: [Outage; 7] = [
        Outage::CutFollower,
        Outage::CutLeader,
        Outage::MuteFollower,
        Outage::FreezeFollower,
        Outage::FreezeLeader,
        Outage::FreezeBothFollowers,
        Outage::StallAllDisks,
    ];

    /// Applies the fault for `ms` while the `writers` run, and then repairs it.
    fn inflict(self, world: &mut World, writers: &mut Writers, ms: u64) {
        let (leader, followers) = roles(world);
        match self {
            Outage::CutFollower => cut_off(world, followers[0]),
            Outage::CutLeader => cut_off(world, leader),
            Outage::MuteFollower => {
                world.links.set_cut(followers[0], leader, true);
                world.links.set_cut(followers[0], followers[1], true);
            }
            Outage::FreezeFollower => {
                cut_off(world, followers[0]);
                writers.run(world, 1_000);
                world.pause(followers[0]);
            }
            Outage::FreezeLeader => world.pause(leader),
            Outage::FreezeBothFollowers => followers.iter().for_each(|id| world.pause(*id)),
            Outage::StallAllDisks => world.ids().iter().for_each(|id| world.stall_disk(*id, ms)),
        }

        writers.run(world, ms);
        repair(world);
    }
}

fn start(seed: u64) -> World {
    limit_stored_results(8);
    let setup = Setup {
        mode: ClusterMode::Strict,
        raft: raft::Options { log_entries_kept: 20, ..raft::Options::default() },
        watch_bounds: Bounds { ring_txns_max: 8, ..Bounds::default() },
        work_us: 0,
        ..Setup::default()
    };

    let mut world = World::start(seed, setup);
    world.until("all nodes are ready", |world| world.ids().iter().all(|id| world.is_ready(*id)));
    world
}

/// Returns the leader and its followers.
fn roles(world: &mut World) -> (NodeId, Vec<NodeId>) {
    world.until("there is a leader", |world| world.leader().is_some());
    let leader = world.leader().unwrap();
    (leader, world.ids().into_iter().filter(|id| *id != leader).collect())
}

fn cut_off(world: &World, victim: NodeId) {
    for other in world.ids().into_iter().filter(|id| *id != victim) {
        world.links.set_cut(victim, other, true);
        world.links.set_cut(other, victim, true);
    }
}

fn repair(world: &mut World) {
    for id in world.ids() {
        world.resume(id, true);
        for other in world.ids() {
            world.links.set_cut(id, other, false);
        }
    }
}

fn pass(world: &mut World, ms: u64) {
    for _ in 0..ms / STEP_MS {
        world.step_by(STEP_MS * 1_000);
    }
}

/// Repairs all faults, and waits until `id` has nothing left to send.
fn reconnect(world: &mut World, id: NodeId) {
    repair(world);
    world.run_on(id, |node| async move { node.wait_for_pending_writes().await });
}

fn open_session(world: &mut World, id: NodeId) -> SessionId {
    let open = Op::OpenSession { timeout_ms: 600_000, password: [0; 16], owner: None };
    match world.run_on(id, |node| submit_ok(node, open)) {
        Reply::Session { session, .. } => session,
        other => panic!("{other:?}"),
    }
}

fn request(op: Op) -> Request {
    Request::new(SessionId::NONE, Vec::new(), op)
}

#[test]
fn no_kind_of_outage_makes_a_write_land_late_or_twice() {
    // One outage ends before a node's own timeout for a request, and the other after it.
    for ms in sample([15_000, 40_000]) {
        for outage in Outage::ALL {
            println!("{outage:?} for {ms} ms");
            let mut world = start(ms);
            let mut writers = Writers::start(&mut world);

            writers.run(&mut world, 2_000);
            outage.inflict(&mut world, &mut writers, ms);
            writers.finish(&mut world);
        }
    }
}

#[test]
#[ignore = "slow: simulates several minutes for each seed"]
fn no_sequence_of_long_outages_makes_a_write_land_late_or_twice() {
    for seed in choose_seeds().step_by(6) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = start(seed);
        let mut writers = Writers::start(&mut world);

        for range in [1_000..12_000, 60_000..150_000, 1_000..35_000] {
            let outage = *Outage::ALL.choose(&mut random).unwrap();
            let ms = random.random_range(range);
            println!("seed {seed}: {outage:?} for {ms} ms");

            writers.run(&mut world, random.random_range(500..5_000));
            outage.inflict(&mut world, &mut writers, ms);
        }
        writers.finish(&mut world);
    }
}

#[test]
fn a_write_completes_if_its_client_waits_or_the_cluster_is_healthy() {
    let mut world = start(1);
    let follower = roles(&mut world).1[0];
    let create = |path| request(create_op(path, b"", CreateMode::Persistent));

    let impatient = create("/impatient");
    world.run_on(follower, |node| async move {
        assert!(futures::poll!(Box::pin(node.submit(impatient))).is_pending());
        node.wait_for_pending_writes().await;
    });
    assert!(world.node(follower).unwrap().local().get("/impatient").is_some());

    cut_off(&world, follower);
    let patient = create("/patient");
    let response = world.spawn_on(follower, |node| async move { node.submit(patient).await });
    pass(&mut world, 20_000);
    reconnect(&mut world, follower);

    let result = response.lock().take().unwrap().unwrap().result;
    assert!(matches!(result, Ok(Reply::Created { .. })), "{result:?}");
}

#[test]
fn a_session_is_closed_late_but_not_taken_over_and_a_lease_is_not_revoked() {
    let mut world = start(2);
    let follower = roles(&mut world).1[0];
    let closed = open_session(&mut world, follower);
    let moved = open_session(&mut world, follower);
    let grant = Op::Grant { lease: SessionId::NONE, timeout_ms: 600_000, password: [0; 16] };
    let granted = world.run_on(follower, |node| submit_ok(node, grant));
    let Reply::Session { session: lease, .. } = granted else { panic!("{granted:?}") };

    cut_off(&world, follower);
    world.run_on(follower, |node| async move {
        let mut channel = node.open_channel(Vec::new()).unwrap();
        let owner = Some(channel.owner());
        let ops = [
            Op::AttachSession { session: moved, password: [0; 16], owner, timeout_ms: 600_000 },
            Op::CloseSession { session: closed, unless_moved_from: None },
            Op::CloseSession { session: lease, unless_moved_from: None },
        ];
        for op in ops {
            channel.submit(Box::new(op)).unwrap();
        }
    });
    pass(&mut world, 12_000);
    reconnect(&mut world, follower);

    let tree = world.node(follower).unwrap().local();
    assert!(tree.session(closed).is_none());
    assert!(tree.session(lease).is_some());
    assert_eq!(tree.session(moved).unwrap().owner(), None);
}
