//! The leader's queue serves the writes of all nodes in order of arrival, however long it is.

use std::sync::Arc;

use parking_lot::Mutex;
use roost::types::{CreateMode, Data, Op, ZnodePath};

use super::{pass, reconnect, request, roles, start};
use crate::ops::{create_op, submit_ok};
use crate::world::World;

/// Only one write of this size fits into a log entry.
const LARGE_VALUE: &[u8] = &[7; 100_000];

fn start_with_slow_disks() -> World {
    let mut world = start(1);
    world.run_on(1, |node| submit_ok(node, create_op("/value", b"", CreateMode::Persistent)));
    for id in world.ids() {
        world.slow_down_disk(id, 800);
    }
    world
}

fn set(value: &[u8]) -> Op {
    let path = ZnodePath::parse("/value").unwrap();
    Op::SetData { path, data: Some(Data::new(value)), version: None }
}

#[test]
fn slow_disks_starve_the_clients_of_no_node() {
    let mut world = start_with_slow_disks();
    let completed = Arc::new(Mutex::new([0; 3]));
    for client in 0..15 {
        let completed = completed.clone();
        world.spawn_on(client as u64 % 3 + 1, |node| async move {
            while node.submit(request(set(LARGE_VALUE))).await.is_ok() {
                completed.lock()[client % 3] += 1;
            }
        });
    }
    pass(&mut world, 60_000);

    let completed = *completed.lock();
    let most = *completed.iter().max().unwrap();
    assert!(most >= 20 && completed.iter().all(|count| count * 5 >= most * 4), "{completed:?}");
}

#[test]
fn an_abandoned_write_in_a_long_queue_does_not_undo_a_newer_one() {
    let mut world = start_with_slow_disks();
    let (leader, followers) = roles(&mut world);

    // Each of these writes travels on its own, and its client leaves immediately.
    for number in 0..420 {
        let write = request(set(if number < 20 { LARGE_VALUE } else { b"old" }));
        world.spawn_on(followers[0], |node| async move {
            assert!(futures::poll!(Box::pin(node.submit(write))).is_pending());
        });
        pass(&mut world, 10);
    }
    pass(&mut world, 100);

    world.run_on(leader, |node| submit_ok(node, set(b"new")));
    reconnect(&mut world, followers[0]);
    world.run_on(leader, |node| submit_ok(node, Op::NOOP));
    let tree = world.node(leader).unwrap().local();
    assert!(tree.get("/value").unwrap().bytes() == Some(b"new"), "the new value was overwritten");
}
