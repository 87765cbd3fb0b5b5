//! Which writes a node still sends after a long outage, and which it withdraws.
//!
//! `decisions` covers the leader's own writes. `queue` covers writes that wait on the leader
//! because its disk is slow. The generator checks the writes of clients under random faults.

mod decisions;
mod queue;

use roost::raft;
use roost::types::{ClusterMode, CreateMode, NodeId, Op, Reply, SessionId};

use crate::ops::{create_op, request, submit_ok};
use crate::world::{Setup, World};

/// These tests simulate minutes, so they take longer steps than the others.
const STEP_MS: u64 = 10;

fn start(seed: u64) -> World {
    let setup = Setup {
        mode: ClusterMode::Strict,
        raft: raft::Options { log_entries_kept: 20, ..raft::Options::default() },
        work_us: 0,
        has_sockets: true,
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

#[cfg(target_os = "linux")]
#[test]
fn pipelined_http_writes_are_withdrawn_once_their_client_has_left() {
    use futures::FutureExt;
    use tokio::io::AsyncWriteExt;

    use crate::sockets::{Listeners, Protocol};

    let mut world = start(4);
    let (leader, followers) = roles(&mut world);

    // These writes fill the log's pipeline, so that later ones wait in the leader's queue.
    world.ids().into_iter().for_each(|id| world.stall_disk(id, 20_000));
    for _ in 0..8 {
        world.spawn_on(leader, |node| submit_ok(node, Op::NOOP));
        pass(&mut world, 50);
    }

    let mut listeners = Listeners::default();
    let mut socket =
        listeners.connect(followers[0], Protocol::Http, ([10, 0, 0, 1], 1).into(), None);
    let creates = "POST /v1/znodes/late HTTP/1.1\r\nHost: roost\r\n\r\n".repeat(3);
    socket.write_all(creates.as_bytes()).now_or_never().unwrap().unwrap();
    listeners.accept(&world);
    pass(&mut world, 1_000);
    drop(socket);

    pass(&mut world, 25_000);
    assert!(world.node(leader).unwrap().local().get("/late").is_none());
}
