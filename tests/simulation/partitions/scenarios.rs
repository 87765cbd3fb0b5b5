//! Broken links that change over time, or that meet another failure.

use roost::node::Node;
use roost::raft::Options;
use roost::types::{CreateMode, NodeId};

use super::check_progress;
use super::topology::{LinkFault, Role, Topology};
use super::trial::{RECOVERY_MS, Trial};
use crate::ops::{create_op, set_data_op, submit_ok};
use crate::sample;
use crate::world::{Setup, World};

fn topology(voters: usize, fault: LinkFault, broken: &[(Role, Role)]) -> Topology {
    Topology { voters, fault, broken: broken.iter().copied().collect(), has_stale_log: false }
}

/// Starts a cluster, and runs it until it has coped with `topology`.
fn start_broken(seed: u64, topology: &Topology) -> Trial {
    let mut trial = Trial::start(seed, topology.voters);
    trial.break_links(topology);
    trial.pass(RECOVERY_MS);
    trial.restart_gaps();
    trial
}

/// Runs the cluster for a while, and checks that it has served its clients on the nodes in `roles`.
fn assert_serves(trial: &mut Trial, roles: &[Role]) {
    trial.pass(2 * RECOVERY_MS);
    for role in roles {
        let gap_ms = trial.write_gap_ms(*role);
        assert!(gap_ms <= RECOVERY_MS, "role {role} completed no write for {gap_ms} ms");
    }
    assert_eq!(trial.lost_sessions(), []);
}

fn relays(trial: &mut Trial, from: Role, to: Role) -> Option<Vec<NodeId>> {
    let to = trial.nodes[to];
    trial.broken_links(from).into_iter().find(|link| link.to == to)?.relays
}

#[test]
fn nodes_return_to_a_repaired_link_without_an_election() {
    use LinkFault::{Cut, DropsConnections, RefusesConnections};

    for (seed, fault) in sample((1..).zip([Cut, RefusesConnections, DropsConnections])) {
        let broken = topology(3, fault, &[(0, 1)]);
        let mut trial = start_broken(seed, &broken);
        assert!(relays(&mut trial, 0, 1).is_some(), "{fault:?}");
        let terms = trial.terms();

        broken.apply(&trial.world.links, &trial.nodes, false);
        assert_serves(&mut trial, &[0, 1, 2]);

        // If the former relay were still in use, its loss would interrupt the other two.
        trial.world.crash(trial.nodes[2], 0, true);
        trial.restart_gaps();
        trial.pass(RECOVERY_MS);
        assert!(trial.write_gap_ms(1) < 400, "{fault:?}: {} ms", trial.write_gap_ms(1));
        assert_eq!(trial.terms()[..2], terms[..2], "{fault:?}");
    }
}

#[test]
fn another_member_takes_over_from_a_relay_that_fails() {
    for (seed, is_power_failure) in sample([(1, false), (2, true)]) {
        let mut trial = start_broken(seed, &topology(5, LinkFault::Cut, &[(0, 1)]));
        let relay = relays(&mut trial, 1, 0).expect("there is a detour")[0];

        trial.world.crash(relay, 0, is_power_failure);
        assert_serves(&mut trial, &[0, 1]);
        assert!(relays(&mut trial, 1, 0).is_some_and(|relays| !relays.contains(&relay)));
    }
}

#[test]
fn the_cluster_follows_links_that_break_and_heal_in_turn() {
    let topologies = Topology::enumerate(3, LinkFault::DropsConnections);
    let connected = topologies.iter().filter(|it| it.connected_with(0).len() == 3);
    let mut trial = Trial::start(1, 3);

    for topology in sample(connected.filter(|it| !it.has_stale_log).step_by(4)) {
        trial.break_links(topology);
        trial.pass(RECOVERY_MS);
        assert_eq!(check_progress(&mut trial, topology), [""; 0], "{topology:?}");
        topology.apply(&trial.world.links, &trial.nodes, false);
    }
}

#[test]
fn a_firewall_that_spares_open_connections_is_found_and_survives_a_leader_change() {
    for (seed, should_wait) in sample([(1, false), (2, true)]) {
        let mut trial = Trial::start(seed, 3);
        let [leader, first, second] = trial.nodes[..] else { panic!("there are three nodes") };
        trial.world.links.set_blocked(first, second, true);

        if should_wait {
            trial.pass(12_000);
            assert!(relays(&mut trial, 1, 2).is_some(), "the link is checked although it is idle");
        }
        trial.world.crash(leader, 0, false);
        assert_serves(&mut trial, &[1, 2]);
    }
}

#[test]
fn a_restarted_node_catches_up_from_a_snapshot_through_a_relay() {
    let broken = topology(3, LinkFault::Cut, &[(0, 1)]);
    let mut trial = start_broken(1, &broken);
    let [leader, restarted, _] = trial.nodes[..] else { panic!("there are three nodes") };
    trial.world.crash(restarted, 0, false);

    // These writes trigger snapshots, after which the leader drops the first of them from its log.
    let create = create_op("/large", b"", CreateMode::Persistent);
    trial.world.run_on(leader, |node| submit_ok(node, create));
    for byte in 0..30 {
        let write = set_data_op("/large", &[byte; 100_000], None);
        trial.world.run_on(leader, |node| submit_ok(node, write));
        trial.pass(10);
    }
    trial.pass(2_000);
    trial.world.boot(restarted);
    trial.pass(2 * RECOVERY_MS);

    let node: Node = trial.world.node(restarted).expect("the node has started");
    assert!(trial.world.is_ready(restarted) && node.local().get("/large").is_some());
    assert!(node.cluster().local_status().purged.is_some());
    assert_eq!(trial.world.leader(), Some(leader));
}

#[test]
fn a_link_that_drops_large_packets_gets_a_detour() {
    for (seed, (from, to)) in sample([(1, (0, 1)), (2, (1, 0))]) {
        let mut trial = Trial::start(seed, 3);
        trial.world.links.drop_large_packets(trial.nodes[from], trial.nodes[to]);

        let large = create_op("/large", &[0; 5_000], CreateMode::Persistent);
        let reply = trial.world.spawn_on(trial.nodes[1], |node| submit_ok(node, large));
        assert_serves(&mut trial, &[0, 1, 2]);
        assert!(reply.lock().is_some());
        assert_eq!(relays(&mut trial, 1, 0), Some(vec![trial.nodes[2]]));
    }
}

#[test]
fn a_long_lease_does_not_make_a_healthy_node_give_up_short_sessions() {
    let raft = Options { election_ms_min: 4_000, election_ms_max: 8_000, ..Options::default() };
    let mut world = World::start(1, Setup { raft, work_us: 0, ..Setup::default() });
    let follower = world.leader().unwrap() % 3 + 1;

    for _ in 0..30 {
        world.pass(100);
        let remaining =
            |node: Node| async move { node.cluster().time_until_session_failover(1_000) };
        assert!(!world.run_on(follower, remaining).is_zero());
    }
}

#[test]
fn a_paused_node_causes_no_detour() {
    let mut trial = Trial::start(1, 3);
    trial.world.pause(trial.nodes[1]);
    trial.world.pass(2_000);
    trial.world.resume(trial.nodes[1], true);

    for _ in 0..50 {
        trial.world.pass(10);
        assert_eq!((relays(&mut trial, 0, 1), relays(&mut trial, 2, 1)), (None, None));
    }
}

#[test]
fn a_leader_keeps_leading_after_the_whole_cluster_has_stalled() {
    let mut trial = Trial::start(1, 3);
    let terms = trial.terms();
    for id in trial.nodes.clone() {
        trial.world.pause(id);
    }
    trial.world.pass(1_100);
    for id in trial.nodes.clone() {
        trial.world.resume(id, true);
    }

    assert_serves(&mut trial, &[0, 1, 2]);
    assert_eq!(trial.terms(), terms);
}

#[test]
fn a_node_that_hears_the_leader_but_cannot_reach_it_sends_its_clients_away() {
    let mut trial = Trial::start(1, 3);
    let [leader, follower, other] = trial.nodes[..] else { panic!("there are three nodes") };

    // Only the connections that the leader has already opened keep working, so there is no detour.
    let links = &trial.world.links;
    for neighbor in [leader, other] {
        links.set_blocked(neighbor, follower, true);
        links.set_blocked(follower, neighbor, true);
        links.break_connections(follower, neighbor, true);
    }
    assert_serves(&mut trial, &[0, 2]);
    assert!(!trial.world.is_ready(follower));

    let status = trial.world.run_on(follower, |node| async move { node.cluster().status().await });
    let obstacle = status.unwrap().obstacle.unwrap();
    assert!(obstacle.contains("hears from the leader"), "{obstacle}");
}
