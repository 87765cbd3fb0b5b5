//! Nodes that keep exchanging heartbeats, but make no progress or are slow.

use roost::identity::superuser;
use roost::node::{Node, Request, Stage};
use roost::types::{CreateMode, NodeId, SessionId};

use super::topology::Role;
use super::trial::Trial;
use crate::ops::{create_op, submit_ok};
use crate::sample;
use crate::world::World;

/// The guarantee: how long a stuck leader may keep its role.
const GIVE_WAY_MS: u64 = 5_000;
/// How long a node may take to notice that it is stuck.
const DETECTION_MS: u64 = 4_000;
const FOREVER_MS: u64 = 3_600_000;

fn stuck_stage(world: &World, id: NodeId) -> Option<Stage> {
    Some(world.node(id)?.stuck()?.stage)
}

fn is_stale(trial: &mut Trial, role: Role) -> bool {
    trial.world.run_on(trial.nodes[role], |node| async move { node.watching().is_stale() })
}

fn obstacle(trial: &mut Trial, role: Role) -> Option<String> {
    let status = |node: Node| async move { node.cluster().status().await.unwrap().obstacle };
    trial.world.run_on(trial.nodes[role], status)
}

/// Returns the codes of the findings of `roost doctor` at the node in `role`.
fn findings(trial: &mut Trial, role: Role) -> Vec<String> {
    let checkup = |node: Node| async move { node.monitoring().checkup(vec![superuser()]).await };
    let checkup = trial.world.run_on(trial.nodes[role], checkup).unwrap();
    checkup.findings.into_iter().map(|finding| finding.code).collect()
}

/// Checks that the leadership stays where it is, and that the nodes in `roles` serve their clients.
fn assert_settled(trial: &mut Trial, roles: &[Role]) {
    let leader = trial.world.leader();
    let term = trial.terms().into_iter().max();
    trial.restart_gaps();
    trial.pass(15_000);

    assert_eq!((trial.world.leader(), trial.terms().into_iter().max()), (leader, term));
    for role in roles {
        assert!(trial.write_gap_ms(*role) < 1_000, "role {role}: {}", trial.write_gap_ms(*role));
        assert!(trial.world.is_ready(trial.nodes[*role]), "role {role}");
    }
    assert_eq!(trial.lost_sessions(), []);
}

fn drop_large_packets_at(world: &World, id: NodeId, (outgoing, incoming): (bool, bool)) {
    for other in world.ids().into_iter().filter(|other| *other != id) {
        if outgoing {
            world.links.drop_large_packets(id, other);
        }
        if incoming {
            world.links.drop_large_packets(other, id);
        }
    }
}

/// Sets the round trip between the node `id` and all others.
fn set_distance(world: &World, id: NodeId, round_trip_ms: u64) {
    for other in world.ids().into_iter().filter(|other| *other != id) {
        world.links.set_slow(id, other, round_trip_ms * 500);
        world.links.set_slow(other, id, round_trip_ms * 500);
    }
}

#[test]
fn a_node_whose_disk_hangs_says_so_and_does_not_lead() {
    for (seed, (voters, role)) in sample((1..).zip([(3, 0), (3, 1), (5, 0), (5, 1)])) {
        let mut trial = Trial::start(seed, voters);
        let hung = trial.nodes[role];
        trial.world.hang_disk(hung, FOREVER_MS);

        trial.pass(DETECTION_MS);
        assert_eq!(stuck_stage(&trial.world, hung), Some(Stage::Syncing), "seed {seed}");
        assert!(!trial.world.is_ready(hung) && is_stale(&mut trial, role), "seed {seed}");

        trial.pass(GIVE_WAY_MS - DETECTION_MS);
        assert!(trial.world.leader().is_some_and(|leader| leader != hung), "seed {seed}");
        let others: Vec<Role> = (0..voters).filter(|other| *other != role).collect();
        assert_settled(&mut trial, &others);
    }
}

#[test]
fn a_stuck_follower_does_not_blame_the_cluster() {
    let mut trial = Trial::start(10, 3);
    trial.world.hang_disk(trial.nodes[1], FOREVER_MS);
    trial.pass(DETECTION_MS);

    // The console recognizes these words.
    assert!(obstacle(&mut trial, 1).unwrap().contains(" is stuck "));
    for role in [0, 1] {
        let findings = findings(&mut trial, role);
        let has = |code: &str| findings.iter().any(|found| found == code);
        assert!(has("node_stuck") && !has("no_writes"), "role {role}: {findings:?}");
    }
}

#[test]
fn nodes_keep_serving_and_report_the_cause_while_the_disks_of_a_quorum_hang() {
    let mut trial = Trial::start(9, 3);
    for role in [1, 2] {
        trial.world.hang_disk(trial.nodes[role], FOREVER_MS);
    }

    trial.pass(2 * DETECTION_MS);
    for role in 0..3 {
        assert!(trial.world.is_ready(trial.nodes[role]), "role {role}");
        assert!(obstacle(&mut trial, role).is_some_and(|it| it.contains("stuck")), "role {role}");
    }
    assert_eq!(trial.lost_sessions(), []);
}

#[test]
fn a_node_serves_again_once_its_disk_responds() {
    let mut trial = Trial::start(5, 3);
    trial.world.hang_disk(trial.nodes[0], 8_000);
    trial.pass(11_000);
    assert_settled(&mut trial, &[0, 1, 2]);
}

#[test]
#[ignore = "slow: simulates a disk that hangs for minutes"]
fn the_health_check_fails_only_for_a_lasting_fault_that_the_others_can_make_up_for() {
    let mut trial = Trial::start(6, 3);
    let [hung, alone, crashed] = trial.nodes[..] else { unreachable!() };
    trial.world.hang_disk(hung, FOREVER_MS);
    let is_healthy = |world: &World, id| world.node(id).unwrap().check_health().is_ok();

    trial.pass(100_000);
    assert!(is_healthy(&trial.world, hung));
    trial.pass(25_000);
    assert!(!is_healthy(&trial.world, hung));

    trial.world.crash(crashed, 0, true);
    trial.pass(DETECTION_MS);
    assert!(is_healthy(&trial.world, hung), "its disk is needed for a quorum");
    assert!(is_healthy(&trial.world, alone), "it merely has no quorum");
}

#[test]
fn a_leader_whose_large_packets_are_lost_gives_way() {
    let directions = [(true, true), (true, false), (false, true)];
    let cases = [true, false].into_iter().flat_map(|is_busy| directions.map(|it| (is_busy, it)));

    for (seed, (has_large_write, directions)) in sample((1..).zip(cases)) {
        let mut trial = Trial::start(seed, 3);
        let leader = trial.nodes[0];
        drop_large_packets_at(&trial.world, leader, directions);
        let large = create_op("/large", &[0; 5_000], CreateMode::Persistent);
        let reply = has_large_write
            .then(|| trial.world.spawn_on(trial.nodes[1], |node| submit_ok(node, large)));

        // Without a large write, small ones succeed, and only the probes show the fault.
        trial.pass(GIVE_WAY_MS);
        assert!(trial.world.leader().is_some_and(|now| now != leader), "seed {seed}");
        assert!(reply.is_none_or(|reply| reply.lock().is_some()), "seed {seed}");

        assert_settled(&mut trial, &[1, 2]);
        let (_, drops_incoming) = directions;
        let lacks_entry = has_large_write && drops_incoming;
        assert_eq!(trial.world.is_ready(leader), !lacks_entry, "seed {seed}");
    }
}

#[test]
fn a_follower_whose_large_packets_are_lost_says_so_and_withdraws_once_that_matters() {
    // The large write is stuck on its way either to the follower, or from it.
    for (seed, writer) in sample([(7, 0), (8, 1)]) {
        let mut trial = Trial::start(seed, 3);
        let terms = trial.terms();
        let follower = trial.nodes[1];
        drop_large_packets_at(&trial.world, follower, (true, true));

        trial.pass(GIVE_WAY_MS);
        assert_eq!(stuck_stage(&trial.world, follower), Some(Stage::Replicating));
        assert_settled(&mut trial, &[0, 1, 2]);

        let large = Request::new(
            SessionId::NONE,
            Vec::new(),
            create_op("/large", &[0; 5_000], CreateMode::Persistent),
        );
        trial.world.spawn_on(trial.nodes[writer], |node| async move { node.submit(large).await });
        trial.pass(DETECTION_MS);
        assert!(!trial.world.is_ready(follower), "seed {seed}");
        assert_settled(&mut trial, &[0, 2]);
        assert_eq!(trial.terms(), terms);
    }
}

#[test]
fn a_leader_stays_if_the_others_could_do_no_better() {
    let everywhere: [fn(&mut World, NodeId); 2] = [
        |world, id| drop_large_packets_at(world, id, (true, true)),
        |world, id| set_distance(world, id, 200),
    ];

    for (seed, fault) in sample((1..).zip(everywhere)) {
        let mut trial = Trial::start(seed, 3);
        let terms = trial.terms();
        for id in trial.world.ids() {
            fault(&mut trial.world, id);
        }

        trial.pass(30_000);
        assert_eq!(trial.terms(), terms, "seed {seed}");
    }
}

#[test]
fn a_pause_of_all_processes_makes_no_node_stuck() {
    let mut trial = Trial::start(8, 3);
    for id in trial.world.ids() {
        trial.world.pause(id);
    }
    trial.world.step_by(10_000_000);
    for id in trial.world.ids() {
        trial.world.resume(id, true);
    }

    for _ in 0..100 {
        trial.pass(30);
        assert!(trial.nodes.iter().all(|id| stuck_stage(&trial.world, *id).is_none()));
    }
}

#[test]
fn a_distant_leader_stays_and_the_doctor_suggests_a_transfer() {
    for (seed, voters) in sample((1..).zip([3, 5])) {
        let mut trial = Trial::start(seed, voters);
        let terms = trial.terms();
        set_distance(&trial.world, trial.nodes[0], 300);

        trial.pass(20_000);
        assert_eq!(trial.terms(), terms, "seed {seed}");
        assert_eq!(obstacle(&mut trial, 1), None, "slow writes are still writes");
        assert!(findings(&mut trial, 1).iter().any(|code| code == "slow_leader"), "seed {seed}");
    }
}
