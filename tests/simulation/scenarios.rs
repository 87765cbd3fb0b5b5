//! Scripted scenarios that random faults would only hit by luck.

use std::collections::BTreeMap;

use roost::node::{Consistency, Request};
use roost::probe::ProbeOutcome;
use roost::tree::Health;
use roost::types::{CreateMode, NodeId, Op, Reply, SessionId, ZnodePath, Zxid};
use roost_net::testing::PollDeadline;

use crate::ops::{create_op, set_data_op, submit_ok};
use crate::world::{Setup, World};

/// Starts a cluster and lets it settle.
fn start_settled(seed: u64) -> World {
    let mut world = World::start(seed, Setup::default());
    world.pass(1_000);
    world
}

/// Returns the leader and two followers.
fn leader_and_followers(world: &World) -> (NodeId, NodeId, NodeId) {
    let leader = world.leader().expect("there is a leader");
    let others: Vec<NodeId> = world.ids().into_iter().filter(|id| *id != leader).collect();
    (leader, others[0], others[1])
}

/// Cuts or restores all links between `node` and the other nodes.
fn set_isolated(world: &World, node: NodeId, is_cut: bool) {
    for other in world.ids().into_iter().filter(|other| *other != node) {
        world.links.set_cut(node, other, is_cut);
        world.links.set_cut(other, node, is_cut);
    }
}

fn open_session(world: &mut World, through: NodeId, timeout_ms: u32) -> SessionId {
    let reply = world.run_on(through, |node| async move {
        let password = node.sessions().new_password();
        submit_ok(node, Op::OpenSession { timeout_ms, password, owner: None }).await
    });
    match reply {
        Reply::Session { session, .. } => session,
        other => panic!("{other:?}"),
    }
}

/// Sends a heartbeat for `session` and returns whether the session is still alive.
fn renew(world: &mut World, through: NodeId, session: SessionId) -> bool {
    let renewed = world.run_on(through, |node| async move { node.sessions().renew(session).await });
    renewed.expect("there is a leader")
}

#[test]
fn a_session_renewed_by_the_new_leader_outlives_its_expiry_by_the_old_leader() {
    let mut world = start_settled(24);
    let (old, through, _) = leader_and_followers(&world);
    let session = open_session(&mut world, through, 1_000);
    assert!(renew(&mut world, through, session));

    // The leader's machine is suspended shortly before it would expire the session.
    world.pass(850);
    world.pause(old);
    world.until("another node is the leader", |world| {
        world.leader().is_some_and(|leader| leader != old)
    });
    assert!(renew(&mut world, through, session));

    // The old leader resumes, believes that no time has passed, and receives no messages.
    set_isolated(&world, old, true);
    world.resume(old, false);
    world.pass(300);
    assert!(renew(&mut world, through, session));

    set_isolated(&world, old, false);
    for _ in 0..8 {
        world.pass(250);
        assert!(renew(&mut world, through, session), "the session was renewed throughout");
    }
}

#[test]
fn a_node_that_voted_before_a_power_failure_does_not_vote_again_in_that_term() {
    let mut world = start_settled(3);
    let (old, _, _) = leader_and_followers(&world);
    let term = world.node(old).expect("the node is running").leadership().term;
    let mut leaders = BTreeMap::from([(term, old)]);

    world.crash(old, 0, true);
    world.until("another node is the leader", |world| world.leader().is_some());
    let new = world.leader().expect("there is a leader");
    let voter = world.ids().into_iter().find(|id| *id != new && *id != old);
    let voter = voter.expect("there are three voters");

    // Isolate the new leader before any node learns that it has won. Then restart its voter
    // together with the old leader.
    set_isolated(&world, new, true);
    world.crash(voter, 0, true);
    world.boot(voter);
    world.boot(old);

    for _ in 0..4_000 {
        world.step();
        for node in world.ids().into_iter().filter_map(|id| world.node(id)) {
            let leadership = node.leadership();
            if leadership.leader == Some(node.id()) {
                let first = *leaders.entry(leadership.term).or_insert(node.id());
                assert_eq!(first, node.id(), "two leaders in term {}", leadership.term);
            }
        }
    }

    assert!(leaders.len() >= 3, "the other two have elected a leader: {leaders:?}");
}

#[test]
fn a_node_that_returns_from_a_partition_does_not_unseat_a_healthy_leader() {
    let mut world = start_settled(4);
    let (leader, isolated, _) = leader_and_followers(&world);
    let term = world.node(leader).expect("the node is running").leadership().term;

    set_isolated(&world, isolated, true);
    world.pass(5_000);
    set_isolated(&world, isolated, false);
    world.pass(3_000);

    for node in world.ids().into_iter().filter_map(|id| world.node(id)) {
        let leadership = node.leadership();
        assert_eq!((leadership.leader, leadership.term), (Some(leader), term));
    }
}

#[test]
fn a_wall_clock_jump_expires_neither_a_session_nor_a_ttl() {
    let mut world = start_settled(5);
    let (leader, through, _) = leader_and_followers(&world);
    let session = open_session(&mut world, through, 2_000);
    let ttl = create_op("/ttl", b"", CreateMode::Ttl(5_000));
    world.run_on(through, |node| submit_ok(node, ttl));

    for hours in [1, -2, 3] {
        world.jump_wall(leader, hours * 3_600_000);
        world.pass(700);
        assert!(renew(&mut world, through, session), "the session was renewed throughout");
        let tree = world.node(leader).expect("the node is running").local();
        assert!(tree.get("/ttl").is_some(), "its TTL has not expired");
    }

    world.pass(6_000);
    let tree = world.node(leader).expect("the node is running").local();
    assert!(tree.get("/ttl").is_none() && tree.session(session).is_none(), "both have now expired");
}

#[test]
fn a_ttl_expires_on_time_when_the_leader_of_an_idle_cluster_changes() {
    let mut world = start_settled(7);
    let (old, through, _) = leader_and_followers(&world);
    let ttl = create_op("/ttl", b"", CreateMode::Ttl(20_000));
    world.run_on(through, |node| submit_ok(node, ttl));

    world.pass(14_000);
    world.crash(old, 0, true);
    world.until("another node is the leader", |world| world.leader().is_some());
    world.pass(4_000);

    let is_present = |world: &World| {
        world.node(through).expect("the node is running").local().get("/ttl").is_some()
    };
    assert!(is_present(&world), "its TTL has not expired");

    // Expiry may be delayed by the time that the old leader had not yet committed, and by the time
    // without a leader.
    world.pass(8_000);
    assert!(!is_present(&world), "its TTL has now expired");
}

#[test]
fn a_deposed_leader_whose_clock_stood_still_does_not_serve_stale_reads() {
    let mut world = start_settled(6);
    let (old, through, _) = leader_and_followers(&world);
    world.run_on(through, |node| submit_ok(node, create_op("/x", b"old", CreateMode::Persistent)));
    world.pass(200);

    world.pause(old);
    world.until("another node is the leader", |world| {
        world.leader().is_some_and(|leader| leader != old)
    });
    world.run_on(through, |node| submit_ok(node, set_data_op("/x", b"new", None)));

    set_isolated(&world, old, true);
    world.resume(old, false);
    let read = world.spawn_on(old, |node| async move {
        node.read(Consistency::Linearizable, Zxid(0)).await.map(|view| view.tree)
    });
    world.pass(150);
    set_isolated(&world, old, false);

    world.until("the read completes", |_| read.lock().is_some());
    let tree = read.lock().take().expect("it is there").expect("there is a leader");
    let data = tree.get("/x").and_then(|znode| znode.data().map(|data| data.to_vec()));
    assert_eq!(data.as_deref(), Some(&b"new"[..]));
}

#[test]
fn sessions_survive_the_loss_of_three_in_ten_heartbeats() {
    let mut world = start_settled(7);
    let (_, through, _) = leader_and_followers(&world);
    let sessions: Vec<SessionId> =
        (0..10).map(|_| open_session(&mut world, through, 3_000)).collect();

    // Send three heartbeats per timeout, each slightly early to allow for latency. At least one of
    // any three in a row arrives.
    for beat in 0..60 {
        world.pass(900);
        for (index, session) in sessions.iter().enumerate() {
            let is_lost = matches!((beat + index) % 10, 0 | 1 | 5);
            assert!(is_lost || renew(&mut world, through, *session), "{session} at beat {beat}");
        }
    }

    // Losing three in a row expires the sessions.
    world.pass(4_000);
    let tree = world.node(through).expect("the node is running").local();
    assert_eq!(tree.session_count(), 0);
}

#[test]
fn a_node_that_receives_a_snapshot_while_it_writes_its_own_can_restart() {
    // Take snapshots very often, and keep no log entries that they cover.
    let mut setup = Setup { snapshot_log_bytes: 4 << 10, ..Setup::default() };
    setup.raft.log_entries_kept = 0;
    let mut world = World::start(8, setup);
    let (leader, through, slow) = leader_and_followers(&world);

    let write = |world: &mut World| {
        world.run_on(through, |node| submit_ok(node, set_data_op("/x", &[7; 500], None)));
    };
    let is_writing = |world: &World| {
        let gauges = world.node(slow).expect("the node is running").monitoring().gauges();
        gauges.iter().any(|(name, value)| *name == "roost_snapshot_building" && *value == 1.0)
    };
    let zxid = |world: &World, id| world.node(id).expect("the node is running").local().zxid();

    world.run_on(through, |node| submit_ok(node, create_op("/x", b"", CreateMode::Persistent)));

    // Make the slow node start a snapshot that takes a long time to write.
    world.make_sluggish(Some(slow));
    let deadline = PollDeadline::start();
    while !is_writing(&world) {
        deadline.check();
        write(&mut world);
    }

    // It first looks for unused snapshots, which takes it 5 s, and then as long again to write.
    world.pass(5_100);
    world.make_sluggish(None);

    // Let it fall so far behind that the leader has to send it a snapshot.
    set_isolated(&world, slow, true);
    world.links.reset(leader, slow);
    for _ in 0..100 {
        write(&mut world);
    }
    world.pass(1_000);
    set_isolated(&world, slow, false);
    world.until("the slow node has caught up", |world| zxid(world, slow) == zxid(world, through));
    assert!(is_writing(&world), "the write finished too early");

    let status = world.node(slow).expect("the node is running").cluster().local_status();
    assert!(status.snapshot.is_some(), "the node has caught up without a snapshot");

    // The node crashes before its next snapshot can repair any damage.
    world.until("its own snapshot is finished", |world| !is_writing(world));
    world.crash(slow, 0, true);
    world.boot(slow);
    world.until("the slow node has started", |world| world.node(slow).is_some());
    world.until("the slow node has caught up", |world| zxid(world, slow) == zxid(world, through));
}

#[test]
fn a_node_whose_log_fails_while_it_installs_a_snapshot_can_restart() {
    let mut setup = Setup { snapshot_log_bytes: 4 << 10, work_us: 0, ..Setup::default() };
    setup.raft.log_entries_kept = 0;
    let mut world = World::start(8, setup);
    let (leader, _, behind) = leader_and_followers(&world);
    world.run_on(behind, |node| submit_ok(node, create_op("/x", b"", CreateMode::Persistent)));

    set_isolated(&world, behind, true);
    world.links.reset(leader, behind);
    for _ in 0..30 {
        world.run_on(leader, |node| submit_ok(node, set_data_op("/x", &[7; 500], None)));
    }
    world.pass(3_000);
    set_isolated(&world, behind, false);

    // The node's next write will be the pointer to the leader's snapshot.
    world.until("a snapshot arrives", |world| !world.disk_of(behind).1.generations().is_empty());
    world.fail_disk(behind);
    world.until("the node has stopped", |world| world.failure_reason(behind).is_some());
    world.pass(100);

    // The write has reached the disk, although it was reported as failed.
    world.crash(behind, 3, false);
    world.boot(behind);
    world
        .until("the node is ready", |world| world.node(behind).is_some() && world.is_ready(behind));
}

/// Registers an instance at `address`, owned by `session`, and returns its path.
fn register(world: &mut World, through: NodeId, session: SessionId, address: &str) -> String {
    let (host, port) = address.split_once(':').expect("an address has a port");
    let data = format!(r#"{{"host":"{host}","port":{port}}}"#);
    let path = format!("/services/web/providers/{address}");
    let op = create_op(&path, data.as_bytes(), CreateMode::Ephemeral);

    let response = world.run_on(through, move |node| async move {
        node.submit(Request::new(session, Vec::new(), op)).await
    });
    response.expect("the request is accepted").result.expect("the request is accepted");
    path
}

#[test]
fn only_the_provider_whose_port_refuses_connections_is_dead_before_its_session_expires() {
    let mut world = start_settled(8);
    let (old, through, _) = leader_and_followers(&world);
    for folder in ["/services", "/services/web", "/services/web/providers"] {
        world.run_on(through, |node| {
            submit_ok(node, create_op(folder, b"", CreateMode::Persistent))
        });
    }

    let addresses = ["10.0.0.7:80", "10.0.0.8:80", "10.0.0.9:80"];
    let ports = world.ports.clone();
    let set =
        |address: &str, outcome| ports.set(address.parse().expect("the address is valid"), outcome);
    let providers = addresses.map(|address| {
        set(address, ProbeOutcome::Answers);
        let session = open_session(&mut world, through, 9_000);
        (session, register(&mut world, through, session, address))
    });

    let is_dead = |world: &World, path: &str| {
        let tree = world.node(through).expect("the node is running").local();
        let czxid = tree.get(path).expect("its session is still alive").stat().czxid;
        tree.health(&ZnodePath::parse(path).expect("the path is valid"), czxid).0 == Health::Gone
    };
    let dead = &providers[0];
    let unresponsive = &providers[1];
    let alive = &providers[2];
    world.pass(2_000);

    // The first provider crashes. The second one stops sending heartbeats, but its port still
    // accepts connections.
    set(addresses[0], ProbeOutcome::Refuses);
    for _ in 0..3 {
        world.pass(2_000);
        assert!(renew(&mut world, through, alive.0));
    }
    assert!(
        is_dead(&world, &dead.1) && !is_dead(&world, &unresponsive.1) && !is_dead(&world, &alive.1)
    );

    // The next leader still knows that the first provider is dead, and notices when it comes back.
    world.crash(old, 0, true);
    world.until("another node is the leader", |world| {
        world.leader().is_some_and(|leader| leader != old)
    });
    assert!(is_dead(&world, &dead.1));
    set(addresses[0], ProbeOutcome::Answers);
    assert!(renew(&mut world, through, dead.0));
    world.until("the instance is listed again", |world| !is_dead(world, &dead.1));
}
