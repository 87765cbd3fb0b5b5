//! When a node holds back its replies to a ZooKeeper client, and when it closes the connection.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost::node::{Node, Request};
use roost::types::{CreateMode, NodeId};

use super::clients::{SESSION_TIMEOUT_MS, open_session};
use super::{links_of, pass, start_cluster};
use crate::ops::create_op;
use crate::sample;
use crate::world::World;

const TIMEOUT_MS: u64 = SESSION_TIMEOUT_MS as u64;
/// How long a client trusts its session after it has received anything.
const READ_TIMEOUT_MS: u64 = TIMEOUT_MS * 2 / 3;
const PING_INTERVAL_MS: u64 = TIMEOUT_MS / 3;
const POLL_MS: u64 = 10;

/// What has happened to a connection, with times in milliseconds since it was opened.
#[derive(Clone, Copy, Debug, Default)]
struct Connection {
    /// Whether the client's pings no longer reach the node.
    is_stalled: bool,
    last_ping_ms: u64,
    /// The last time at which the node could have sent a reply or a watch event.
    last_send_ms: u64,
    was_held: bool,
    closed_ms: Option<u64>,
}

/// Opens a session at the node `id`, and keeps pinging it.
fn connect(world: &mut World, id: NodeId, holds_lock: bool) -> Arc<Mutex<Connection>> {
    let session = open_session(world, id);
    if holds_lock {
        let create = create_op("/lock-", b"", CreateMode::EphemeralSequential);
        let request = Request::new(session, Vec::new(), create);
        let response = world.run_on(id, |node| async move { node.submit(request).await });
        response.unwrap().result.unwrap();
    }

    let shared = Arc::new(Mutex::new(Connection::default()));
    let connection = shared.clone();
    world.spawn_on(id, |node: Node| async move {
        let mut heartbeats =
            node.sessions().track_heartbeats(session, SESSION_TIMEOUT_MS, node.now_micros());
        let mut polls = tokio::time::interval(Duration::from_millis(POLL_MS));

        for now_ms in (0..).step_by(POLL_MS as usize) {
            polls.tick().await;
            let mut connection = connection.lock();
            if now_ms % PING_INTERVAL_MS == 0 && !connection.is_stalled {
                heartbeats.touch();
                connection.last_ping_ms = now_ms;
            }

            if heartbeats.may_send() {
                connection.last_send_ms = now_ms;
            } else {
                connection.was_held = true;
            }
            if heartbeats.time_until_overdue().is_zero() {
                connection.closed_ms = Some(now_ms);
                return;
            }
        }
    });
    shared
}

fn set_cut(world: &World, nodes: &[NodeId], is_cut: bool) {
    links_of(world, nodes).iter().for_each(|(from, to)| world.links.set_cut(*from, *to, is_cut));
}

#[test]
fn a_pause_of_all_links_closes_no_connection_and_delays_only_lock_holders() {
    let (mut world, nodes) = start_cluster(1);

    // The pause begins at a different point between the pings of each client.
    let mut connections = Vec::new();
    for number in 0..21 {
        let holds_lock = number % 2 == 0;
        connections.push((holds_lock, connect(&mut world, nodes[number % 3], holds_lock)));
        pass(&mut world, 90);
    }

    set_cut(&world, &nodes, true);
    pass(&mut world, 2_000);
    set_cut(&world, &nodes, false);
    pass(&mut world, TIMEOUT_MS);

    for (holds_lock, connection) in connections {
        let connection = *connection.lock();
        assert_eq!((connection.closed_ms, connection.was_held), (None, holds_lock));
    }
}

#[test]
fn a_node_that_is_cut_off_lets_its_clients_go_late_but_in_time() {
    for holds_lock in sample([false, true]) {
        let (mut world, [_, follower, _]) = start_cluster(1);
        let connection = connect(&mut world, follower, holds_lock);
        pass(&mut world, PING_INTERVAL_MS + 500);
        let confirmed_ms = connection.lock().last_ping_ms;

        set_cut(&world, &[follower], true);
        pass(&mut world, TIMEOUT_MS);

        let connection = *connection.lock();
        let expiry_ms = confirmed_ms + TIMEOUT_MS;
        let time_left_ms = expiry_ms - connection.closed_ms.expect("the connection is closed");
        assert!((1_250..=1_550).contains(&time_left_ms), "{connection:?}");
        assert_eq!(connection.last_send_ms + READ_TIMEOUT_MS < expiry_ms, holds_lock);
    }
}

#[test]
fn watch_events_do_not_keep_a_lock_holder_connected_whose_pings_are_lost() {
    let (mut world, [_, follower, _]) = start_cluster(1);
    let connection = connect(&mut world, follower, true);
    pass(&mut world, PING_INTERVAL_MS + 500);

    connection.lock().is_stalled = true;
    pass(&mut world, TIMEOUT_MS - 600);

    let connection = *connection.lock();
    let expiry_ms = connection.last_ping_ms + TIMEOUT_MS;
    assert!(connection.last_send_ms + READ_TIMEOUT_MS < expiry_ms, "{connection:?}");
}
