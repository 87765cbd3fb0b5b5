//! Checks that a safeguard never makes things worse than doing nothing.
//!
//! Each fault hits all nodes at once, or one node while another is down, so no healthy majority can
//! take over. Whatever then succeeds without the safeguards must also succeed with them.
//!
//! By default, each fault runs in one situation, and with `ROOST_FULL=1` in a sample of them.
//! Adding `ROOST_SIM_TOPOLOGIES=all` runs all of them.

mod clients;
mod connections;
mod slow;

use std::collections::BTreeMap;

use roost::node::testing::set_safeguards;
use roost::raft;
use roost::types::{ClusterMode, NodeId};

use crate::sample;
use crate::world::{Setup, World};
use clients::Failures;

/// The length of a step, and therefore the latency of a fast link.
const STEP_MS: u64 = 5;
/// The sample consists of one in this many situations.
const SAMPLE_STEP: usize = 5;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Every sync takes this many milliseconds, and one of them takes 4.5 s.
    SlowSyncs(u64),
    /// No sync completes for this many milliseconds.
    DiskStall(u64),
    WrongMtu,
    /// No packet arrives for 2 s.
    LinkPause,
    /// The process does not run for 2 s.
    ProcessPause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victims {
    All,
    /// The leader, while a follower is down.
    Leader,
    /// A follower, while the other one is down.
    Follower,
}

#[derive(Clone, Copy, Debug)]
struct Situation {
    victims: Victims,
    has_writers: bool,
    /// Whether the links have a round trip of 100 ms, and carry 2 Mbit/s.
    is_network_slow: bool,
}

impl Situation {
    fn enumerate() -> Vec<Situation> {
        let mut situations = Vec::new();
        for victims in [Victims::All, Victims::Leader, Victims::Follower] {
            for is_network_slow in [false, true] {
                for has_writers in [true, false] {
                    situations.push(Situation { victims, has_writers, is_network_slow });
                }
            }
        }
        situations
    }
}

/// Starts three nodes with the default timing. Returns their ids, beginning with the leader's.
fn start_cluster(seed: u64) -> (World, [NodeId; 3]) {
    let raft = raft::Options { log_entries_kept: 20, ..raft::Options::default() };
    let setup = Setup { mode: ClusterMode::Strict, raft, work_us: 0, ..Setup::default() };
    let mut world = World::start(seed, setup);
    world.until("all nodes are ready", |world| world.ids().iter().all(|id| world.is_ready(*id)));

    let leader = world.leader().expect("there is a leader");
    (world, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

fn pass(world: &mut World, ms: u64) {
    for _ in 0..ms / STEP_MS {
        world.step_by(STEP_MS * 1_000);
    }
}

/// Returns both directions of each link of `nodes`.
fn links_of(world: &World, nodes: &[NodeId]) -> Vec<(NodeId, NodeId)> {
    let ids = world.ids();
    let pairs = ids.iter().flat_map(|from| ids.iter().map(|to| (*from, *to)));
    pairs.filter(|(from, to)| from != to && (nodes.contains(from) || nodes.contains(to))).collect()
}

/// Lets `fault` hit `victims`, and runs the cluster until its effects are over.
fn inject(world: &mut World, fault: Fault, victims: &[NodeId]) {
    let links = links_of(world, victims);
    match fault {
        Fault::SlowSyncs(ms) => {
            victims.iter().for_each(|id| world.slow_down_disk(*id, ms));
            pass(world, 2_000);
            victims.iter().for_each(|id| world.hang_disk(*id, 4_500 - ms));
            pass(world, 12_000);
        }
        Fault::DiskStall(ms) => {
            victims.iter().for_each(|id| world.stall_disk(*id, ms));
            pass(world, ms);
        }
        Fault::WrongMtu => {
            links.iter().for_each(|(from, to)| world.links.drop_large_packets(*from, *to));
            pass(world, 8_000);
        }
        Fault::LinkPause => {
            links.iter().for_each(|(from, to)| world.links.set_cut(*from, *to, true));
            pass(world, 2_000);
            links.iter().for_each(|(from, to)| world.links.set_cut(*from, *to, false));
        }
        Fault::ProcessPause => {
            victims.iter().for_each(|id| world.pause(*id));
            pass(world, 2_000);
            victims.iter().for_each(|id| world.resume(*id, true));
        }
    }
    pass(world, 4_000);
}

/// Returns what went wrong for the clients.
fn run(seed: u64, fault: Fault, situation: Situation) -> BTreeMap<&'static str, u64> {
    let (mut world, nodes) = start_cluster(seed);
    if situation.is_network_slow {
        for (from, to) in links_of(&world, &nodes) {
            world.links.set_slow(from, to, 50_000);
            world.links.set_bandwidth(from, to, 250_000);
        }
    }

    let (running, victims) = match situation.victims {
        Victims::All => (&nodes[..], &nodes[..]),
        Victims::Leader => (&nodes[..2], &nodes[..1]),
        Victims::Follower => (&nodes[..2], &nodes[1..2]),
    };
    if situation.victims != Victims::All {
        world.crash(nodes[2], 0, false);
    }

    let failures = Failures::default();
    for id in running {
        clients::start(&mut world, *id, situation.has_writers, &failures);
    }
    pass(&mut world, 1_000);

    inject(&mut world, fault, victims);
    failures.counts()
}

/// Runs `fault` in each of `situations`, and panics if the safeguards have added a kind of failure.
fn assert_no_harm_in(fault: Fault, situations: impl Iterator<Item = Situation>) {
    let mut violations = Vec::new();
    for (seed, situation) in sample((1..).zip(situations)) {
        let mut failures = run(seed, fault, situation);
        if failures.is_empty() {
            continue;
        }

        set_safeguards(false);
        let unavoidable = run(seed, fault, situation);
        set_safeguards(true);

        failures.retain(|kind, _| !unavoidable.contains_key(kind));
        if !failures.is_empty() {
            violations.push(format!("{fault:?}, {situation:?}: {failures:?}"));
        }
    }
    assert!(violations.is_empty(), "only the safeguards caused:\n{}", violations.join("\n"));
}

fn assert_no_harm(fault: Fault) {
    let step = if crate::partitions::runs_all() { 1 } else { SAMPLE_STEP };
    assert_no_harm_in(fault, Situation::enumerate().into_iter().step_by(step));
}

#[test]
fn safeguards_do_no_harm_on_slow_disks() {
    assert_no_harm(Fault::SlowSyncs(400));
    assert_no_harm(Fault::SlowSyncs(1_000));
}

#[test]
fn safeguards_do_no_harm_when_disks_stall() {
    assert_no_harm(Fault::DiskStall(15_000));
}

#[test]
#[ignore = "slow: simulates two minutes, with and without the safeguards"]
fn safeguards_do_no_harm_when_shared_storage_stalls_for_minutes() {
    assert_no_harm_in(Fault::DiskStall(125_000), Situation::enumerate().into_iter().take(1));
}

#[test]
fn safeguards_do_no_harm_when_the_mtu_is_wrong() {
    assert_no_harm(Fault::WrongMtu);
}

#[test]
fn safeguards_do_no_harm_when_links_pause() {
    assert_no_harm(Fault::LinkPause);
}

#[test]
fn safeguards_do_no_harm_when_processes_pause() {
    assert_no_harm(Fault::ProcessPause);
}
