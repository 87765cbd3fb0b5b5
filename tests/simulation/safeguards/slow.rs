//! Slow is not broken: clusters whose disks or links work, but take their time.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::Rng;
use roost::node::Node;
use roost::types::{CreateMode, Error, NodeId, Op};

use super::clients::{self, Failures};
use super::{Fault, Situation, links_of, pass, run, start_cluster};
use crate::ops::{create_op, submit_ok};
use crate::sample;
use crate::world::World;

/// Runs the cluster until `condition` holds, and panics if that takes more than `limit_ms`.
fn within(world: &mut World, limit_ms: u64, what: &str, condition: impl Fn(&World) -> bool) {
    let deadline_us = world.now_us + limit_ms * 1_000;
    while !condition(world) {
        assert!(world.now_us < deadline_us, "{limit_ms} ms have passed, and still not: {what}");
        pass(world, 50);
    }
}

fn set_cut(world: &World, a: NodeId, b: NodeId, is_cut: bool) {
    world.links.set_cut(a, b, is_cut);
    world.links.set_cut(b, a, is_cut);
}

fn has_detour(world: &mut World, from: NodeId, to: NodeId) -> bool {
    let links = world.run_on(from, |node| async move { node.cluster().broken_links() });
    links.iter().any(|link| link.to == to && link.relays.is_some())
}

fn term(world: &World, id: NodeId) -> u64 {
    world.node(id).unwrap().leadership().term
}

#[test]
fn no_request_fails_because_all_syncs_are_slow() {
    for (seed, sync_ms) in sample([(1, 400), (2, 1_000)]) {
        let failures = run(seed, Fault::SlowSyncs(sync_ms), Situation::enumerate()[0]);
        assert!(failures.is_empty(), "{sync_ms} ms: {failures:?}");
    }
}

#[test]
fn the_last_node_to_recover_from_a_common_stall_does_not_withdraw() {
    let (mut world, nodes @ [leader, ..]) = start_cluster(1);
    let failures = Failures::default();
    for id in nodes {
        clients::start(&mut world, id, true, &failures);
    }
    let old_term = term(&world, leader);

    for id in nodes {
        world.stall_disk(id, if id == leader { 6_600 } else { 6_000 });
    }
    pass(&mut world, 9_000);
    assert_eq!((failures.counts(), term(&world, leader)), (BTreeMap::new(), old_term));
}

#[test]
fn a_leader_is_elected_although_a_vote_takes_long_to_sync() {
    let syncs_ms = [(400, 400), (1_000, 1_000), (2_000, 2_000), (0, 1_000), (1_000, 0)];
    for (seed, (first_ms, second_ms)) in sample((1..).zip(syncs_ms)) {
        let (mut world, [leader, first, second]) = start_cluster(seed);
        world.slow_down_disk(first, first_ms);
        world.slow_down_disk(second, second_ms);
        pass(&mut world, 1_000);
        let old_term = term(&world, leader);

        // An election takes five syncs in a row, and may have to be repeated once.
        world.crash(leader, 0, seed % 2 == 0);
        let limit_ms = 2_000 + 10 * first_ms.max(second_ms);
        within(&mut world, limit_ms, "both nodes are ready under a new leader", |world| {
            [first, second].iter().all(|id| term(world, *id) > old_term && world.is_ready(*id))
        });

        let new_term = term(&world, first);
        world.run_on(second, |node| submit_ok(node, Op::NOOP));
        pass(&mut world, 5_000);
        assert_eq!(term(&world, first), new_term, "seed {seed}");
    }
}

#[test]
fn the_target_of_a_transfer_stays_the_leader_on_slow_disks() {
    for seed in sample(1..=2) {
        let (mut world, nodes @ [leader, target, _]) = start_cluster(seed);
        for id in nodes {
            world.slow_down_disk(id, 1_800);
            clients::start(&mut world, id, true, &Failures::default());
        }
        pass(&mut world, seed * 700);
        let old_term = term(&world, leader);

        world.spawn_on(leader, |node| async move { node.cluster().transfer(target).await });
        pass(&mut world, 20_000);
        assert_eq!((world.leader(), term(&world, target)), (Some(target), old_term + 1));
        assert!(nodes.iter().all(|id| world.is_ready(*id)), "seed {seed}");
    }
}

#[test]
fn a_leader_resumes_as_soon_as_its_links_do() {
    let (mut world, nodes @ [leader, ..]) = start_cluster(1);
    let set_all = |world: &World, is_cut| {
        links_of(world, &nodes).iter().for_each(|(a, b)| world.links.set_cut(*a, *b, is_cut));
    };

    set_all(&world, true);
    pass(&mut world, 1_500);
    set_all(&world, false);

    let reply = world.spawn_on(leader, |node| submit_ok(node, Op::NOOP));
    within(&mut world, 400, "a write has succeeded", |_| reply.lock().is_some());
}

#[test]
fn a_detour_works_although_opening_a_connection_takes_long() {
    let (mut world, nodes @ [leader, follower, _]) = start_cluster(1);
    for (from, to) in links_of(&world, &nodes) {
        world.links.set_slow(from, to, 75_000);
    }
    world.links.set_connect_time(Duration::from_millis(300));
    pass(&mut world, 10_000);

    set_cut(&world, leader, follower, true);
    pass(&mut world, 10_000);
    assert!(has_detour(&mut world, follower, leader) && world.is_ready(follower));
}

/// Stops a follower, and stores 1 MB that it can only get from a snapshot.
fn start_with_lagging_follower() -> (World, [NodeId; 3]) {
    let (mut world, nodes @ [leader, lagging, _]) = start_cluster(1);
    world.crash(lagging, 0, false);

    for number in 0..50 {
        // Random bytes, because snapshots are compressed.
        let data: Vec<u8> = (0..20_000).map(|_| world.random.random()).collect();
        let create = create_op(&format!("/large-{number}"), &data, CreateMode::Persistent);
        world.run_on(leader, |node| submit_ok(node, create));
    }
    for _ in 0..50 {
        world.run_on(leader, |node| submit_ok(node, Op::NOOP));
    }

    let has_purged = |node: Node| node.cluster().local_status().purged.is_some();
    within(&mut world, 150_000, "the log is compacted", |it| has_purged(it.node(leader).unwrap()));
    (world, nodes)
}

/// Starts the lagging node. The leader could otherwise find it through `relay` first.
fn start_direct_transfer(world: &mut World, lagging: NodeId, relay: NodeId) {
    set_cut(world, relay, lagging, true);
    world.boot(lagging);
    pass(world, 2_000);
    set_cut(world, relay, lagging, false);
}

fn has_caught_up(world: &World, id: NodeId) -> bool {
    world.node(id).is_some_and(|node| node.local().get("/large-49").is_some())
}

#[test]
fn a_snapshot_arrives_although_it_delays_the_probes() {
    let (mut world, [leader, lagging, other]) = start_with_lagging_follower();

    // The transfer takes 25 s, and keeps a queue of 1.5 s in front of all other packets.
    for from in [leader, other] {
        world.links.set_bandwidth(from, lagging, 40_000);
    }
    world.boot(lagging);
    pass(&mut world, 10_000);

    // By now, every node has learned why its probes are late.
    for _ in 0..10 {
        assert!(
            !has_detour(&mut world, leader, lagging) && !has_detour(&mut world, lagging, leader)
        );
        pass(&mut world, 1_000);
    }
    within(&mut world, 15_000, "the node has caught up", |world| has_caught_up(world, lagging));
}

#[test]
fn a_snapshot_arrives_over_a_link_that_flaps() {
    let (mut world, [leader, lagging, other]) = start_with_lagging_follower();
    for from in [leader, other] {
        world.links.set_bandwidth(from, lagging, 100_000);
    }
    world.boot(lagging);

    for _ in 0..4 {
        pass(&mut world, 4_500);
        set_cut(&world, leader, lagging, true);
        pass(&mut world, 2_000);
        set_cut(&world, leader, lagging, false);
    }
    assert!(has_caught_up(&world, lagging));
}

#[test]
fn a_snapshot_takes_a_relay_once_an_outage_has_broken_it() {
    for is_one_way in [true, false] {
        let (mut world, [leader, lagging, other]) = start_with_lagging_follower();
        for from in [leader, other] {
            world.links.set_bandwidth(from, lagging, 100_000);
        }
        start_direct_transfer(&mut world, lagging, other);

        // A transfer takes 10 s, so it must start before the second outage to finish in time.
        for _ in 0..3 {
            pass(&mut world, 3_000);
            world.links.set_cut(leader, lagging, true);
            world.links.set_cut(lagging, leader, !is_one_way);
            world.links.break_transfers(leader, lagging, true);
            pass(&mut world, 3_500);
            set_cut(&world, leader, lagging, false);
        }
        within(&mut world, 2_000, "the node has caught up", |world| has_caught_up(world, lagging));
    }
}

/// Like [`start_with_lagging_follower`]. A transfer takes 10 s, but 50 s through the third node.
fn start_with_narrow_relay() -> (World, [NodeId; 3]) {
    let (world, nodes @ [leader, lagging, other]) = start_with_lagging_follower();
    world.links.set_bandwidth(leader, lagging, 100_000);
    world.links.set_bandwidth(other, lagging, 20_000);
    (world, nodes)
}

#[test]
fn a_snapshot_keeps_its_link_after_a_reset() {
    let (mut world, [leader, lagging, other]) = start_with_narrow_relay();
    start_direct_transfer(&mut world, lagging, other);

    pass(&mut world, 4_500);
    world.links.break_transfers(leader, lagging, false);
    within(&mut world, 15_000, "the node has caught up", |world| has_caught_up(world, lagging));
}

#[test]
fn a_snapshot_keeps_its_link_through_outages_that_it_survives() {
    let (mut world, [leader, lagging, other]) = start_with_narrow_relay();
    start_direct_transfer(&mut world, lagging, other);

    for _ in 0..2 {
        pass(&mut world, 2_000);
        set_cut(&world, leader, lagging, true);
        pass(&mut world, 3_500);
        set_cut(&world, leader, lagging, false);
    }
    within(&mut world, 15_000, "the node has caught up", |world| has_caught_up(world, lagging));
}

#[test]
fn a_snapshot_keeps_its_link_after_a_reset_that_follows_an_unrelated_outage() {
    let (mut world, [leader, lagging, other]) = start_with_narrow_relay();
    start_direct_transfer(&mut world, lagging, other);

    pass(&mut world, 1_000);
    set_cut(&world, leader, lagging, true);
    pass(&mut world, 3_500);
    set_cut(&world, leader, lagging, false);

    pass(&mut world, 5_500);
    assert!(!has_caught_up(&world, lagging));
    world.links.break_transfers(leader, lagging, false);
    within(&mut world, 15_000, "the node has caught up", |world| has_caught_up(world, lagging));
}

#[test]
fn a_snapshot_takes_a_callback_once_a_firewall_has_broken_it() {
    let (mut world, [leader, lagging, other]) = start_with_narrow_relay();
    start_direct_transfer(&mut world, lagging, other);

    pass(&mut world, 3_000);
    world.links.set_blocked(leader, lagging, true);
    world.links.break_connections(leader, lagging, true);
    world.links.break_transfers(leader, lagging, true);
    within(&mut world, 25_000, "the node has caught up", |world| has_caught_up(world, lagging));
}

#[test]
fn a_snapshot_keeps_its_link_after_its_receiver_has_paused() {
    for pause_ms in sample([5_000, 3_000, 8_000]) {
        let (mut world, [_, lagging, other]) = start_with_narrow_relay();
        start_direct_transfer(&mut world, lagging, other);

        pass(&mut world, 4_500);
        world.pause(lagging);
        pass(&mut world, pause_ms);
        world.resume(lagging, true);
        within(&mut world, 25_000, "the node has caught up", |it| has_caught_up(it, lagging));
    }
}

#[test]
fn a_snapshot_keeps_its_link_after_its_receiver_has_lost_power() {
    for away_ms in sample([4_000, 2_500, 5_200]) {
        let (mut world, [_, lagging, other]) = start_with_narrow_relay();
        start_direct_transfer(&mut world, lagging, other);

        pass(&mut world, 4_500);
        world.crash(lagging, 0, true);
        pass(&mut world, away_ms);
        world.boot(lagging);
        within(&mut world, 25_000, "the node has caught up", |it| has_caught_up(it, lagging));
    }
}

#[test]
fn a_snapshot_stays_on_its_relay_when_a_slower_direct_link_returns() {
    let (mut world, [leader, lagging, other]) = start_with_lagging_follower();
    world.links.set_bandwidth(leader, lagging, 20_000);
    world.links.set_bandwidth(other, lagging, 100_000);
    set_cut(&world, leader, lagging, true);
    world.boot(lagging);

    // The node has to be confirmed through the relay before it accepts a snapshot.
    pass(&mut world, 8_000);
    assert!(has_detour(&mut world, leader, lagging));

    set_cut(&world, leader, lagging, false);
    within(&mut world, 12_000, "the node has caught up", |world| has_caught_up(world, lagging));
}

#[test]
fn a_link_that_keeps_flapping_stops_interrupting_writes() {
    let (mut world, [leader, follower, _]) = start_cluster(1);
    let flap = |world: &mut World| {
        set_cut(world, leader, follower, true);
        let reply = world.spawn_on(follower, |node| submit_ok(node, Op::NOOP));
        pass(world, 200);
        let was_prompt = reply.lock().is_some();

        pass(world, 2_000);
        set_cut(world, leader, follower, false);
        pass(world, 5_000);
        was_prompt
    };

    let prompt: Vec<bool> = (0..4).map(|_| flap(&mut world)).collect();
    assert_eq!(prompt, [false, false, true, true]);
}

#[test]
fn the_only_relay_cannot_be_removed() {
    for relay_leads in sample([false, true]) {
        let (mut world, [leader, first, second]) = start_cluster(1);
        let (relay, a, b) =
            if relay_leads { (leader, first, second) } else { (first, leader, second) };
        set_cut(&world, a, b, true);
        pass(&mut world, 3_000);

        let remove = move |node: Node| async move { node.cluster().remove(relay).await };
        let refusal = world.run_on(a, remove);
        let names_the_cause = |why: &str| why.contains(&format!("only through node {relay}"));
        assert!(
            matches!(&refusal, Err(Error::Refused(why)) if names_the_cause(why)),
            "{refusal:?}"
        );

        set_cut(&world, a, b, false);
        pass(&mut world, 6_000);
        assert_eq!(world.run_on(a, remove), Ok(()));
    }
}

#[test]
fn no_member_is_removed_if_the_quorum_would_need_an_idle_disk_that_hangs() {
    let (mut world, [leader, hung, healthy]) = start_cluster(1);
    world.run_on(healthy, |node| submit_ok(node, Op::NOOP));
    pass(&mut world, 100);
    world.stall_disk(hung, 3_600_000);

    let refusal = world.run_on(leader, |node| async move { node.cluster().remove(healthy).await });
    assert!(matches!(refusal, Err(Error::Refused(_))), "{refusal:?}");
    world.run_on(leader, |node| submit_ok(node, Op::NOOP));
}
