//! Checks that a cluster works whenever its working links connect a majority, by trying every way
//! in which the links can break.
//!
//! By default, each test runs one topology. With `ROOST_FULL=1`, three voters get every topology
//! with a stale log, and five voters get a fixed sample. Adding `ROOST_SIM_TOPOLOGIES=all` runs all
//! topologies, with and without a stale log. A failure prints the seed with which `ROOST_SIM_SEED`
//! repeats that one topology.

mod hangs;
mod scenarios;
mod topology;
mod trial;

use std::collections::BTreeMap;

use roost::types::NodeId;
use roost_net::testing::sample_or_full;

use topology::{LinkFault, Topology};
use trial::{RECOVERY_MS, Trial};

/// How long links stay broken. This leaves time for a node to notice that it is isolated, and for a
/// session to expire under a new leader.
const FAULT_MS: u64 = 5_500;
/// The sample consists of one in this many topologies of five voters.
const SAMPLE_STEP: usize = 17;

/// Runs the cluster after its links have broken as in `topology`, and returns the violations.
fn check_progress(trial: &mut Trial, topology: &Topology) -> Vec<String> {
    trial.pass(RECOVERY_MS);
    let settled_terms = trial.terms();
    trial.pass(FAULT_MS - RECOVERY_MS);

    let mut violations = Vec::new();
    for (role, id) in trial.nodes.iter().enumerate() {
        let is_in_majority = topology.is_in_majority(role);
        let gap_ms = trial.write_gap_ms(role);
        if is_in_majority && gap_ms > RECOVERY_MS {
            violations.push(format!("role {role} completed no write for {gap_ms} ms"));
        }
        if trial.world.is_ready(*id) != is_in_majority {
            violations.push(format!("the readiness of role {role} is not {is_in_majority}"));
        }
    }

    violations.extend(check_reported_links(trial, topology));
    if trial.terms() != settled_terms {
        violations.push(format!("the terms went from {settled_terms:?} to {:?}", trial.terms()));
    }
    let lost = trial.lost_sessions();
    if !lost.is_empty() {
        violations.push(format!("live sessions have expired: {lost:?}"));
    }
    violations
}

/// Checks that each node reports exactly its broken links, and has a detour wherever there is one.
fn check_reported_links(trial: &mut Trial, topology: &Topology) -> Vec<String> {
    let mut violations = Vec::new();
    for from in 0..topology.voters {
        let connected = topology.connected_with(from);
        let broken = (0..topology.voters).filter(|to| !topology.can_connect(from, *to));
        let expected: BTreeMap<NodeId, bool> =
            broken.map(|to| (trial.nodes[to], connected.contains(&to))).collect();

        let links = trial.broken_links(from);
        let reported: BTreeMap<NodeId, bool> =
            links.iter().map(|link| (link.to, link.relays.is_some())).collect();
        if reported != expected {
            violations.push(format!("role {from} reports {links:?} instead of {expected:?}"));
        }
    }
    violations
}

/// Runs each of `topologies` in a new cluster, and panics with all violations.
fn check_all(topologies: Vec<Topology>) {
    let first_seed = crate::env_number("ROOST_SIM_FROM").unwrap_or(1);
    let mut failures = Vec::new();
    let mut slowest = (0, 0);

    // The sample is the topology in the middle, because the first ones have few broken links.
    let count = topologies.len();
    let sampled_seed = first_seed + count as u64 / 2;
    let only_seed =
        crate::env_number("ROOST_SIM_SEED").or(sample_or_full(Some(sampled_seed), None));

    for (seed, topology) in (first_seed..).zip(&topologies) {
        if only_seed.is_some_and(|only| only != seed) {
            continue;
        }

        let mut trial = Trial::start(seed, topology.voters);
        trial.break_links(topology);
        let violations = check_progress(&mut trial, topology);
        if !violations.is_empty() {
            failures.push(format!("seed {seed}: {topology:?}: {}", violations.join("; ")));
        }

        let connected = (0..topology.voters).filter(|role| topology.is_in_majority(*role));
        slowest = connected.map(|role| (trial.write_gap_ms(role), seed)).fold(slowest, Ord::max);
    }

    let (gap_ms, seed) = slowest;
    println!("{count} topologies; seed {seed} had the longest gap between writes, {gap_ms} ms");
    assert!(failures.is_empty(), "{} of {count} failed:\n{}", failures.len(), failures.join("\n"));
}

pub(crate) fn runs_all() -> bool {
    std::env::var("ROOST_SIM_TOPOLOGIES").is_ok_and(|value| value == "all")
}

fn check_three_voters(fault: LinkFault) {
    let mut topologies = Topology::enumerate(3, fault);
    topologies.retain(|topology| topology.has_stale_log || runs_all());
    check_all(topologies);
}

#[test]
fn three_voters_survive_packets_that_are_dropped_in_one_or_both_directions() {
    check_three_voters(LinkFault::DropsPackets);
}

#[test]
fn three_voters_survive_refused_connections() {
    check_three_voters(LinkFault::RefusesConnections);
}

#[test]
fn three_voters_survive_dropped_connections() {
    check_three_voters(LinkFault::DropsConnections);
}

#[test]
fn five_voters_survive_cut_links() {
    let step = if runs_all() { 1 } else { SAMPLE_STEP };
    check_all(Topology::enumerate(5, LinkFault::Cut).into_iter().step_by(step).collect());
}
