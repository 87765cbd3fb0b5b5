//! Random combinations of faults, from which the cluster has to heal by itself.

use std::collections::BTreeSet;
use std::ops::Range;

use rand::Rng;
use roost::node::{Node, UNASSIGNED_ID, VoterPolicy};
use roost::types::NodeId;

use super::group::{Machine, MachineGroup, POLICY};
use super::{is_changing, voters};
use crate::choose_seeds;

const FAULTS_PER_RUN: usize = 12;

#[test]
fn the_cluster_heals_after_random_faults_without_losing_a_write() {
    // These runs take longer, so use only the first sixth of the seeds.
    let Range { start, end } = choose_seeds();
    for seed in start..start + (end - start).div_ceil(6) {
        run(seed);
    }
}

#[test]
#[ignore = "slow: runs a whole series of faults"]
fn random_faults_spare_the_disks_of_the_last_two_voters() {
    run(815_300_012);
}

fn run(seed: u64) {
    let voters_max = if seed.is_multiple_of(2) { 3 } else { 5 };
    let mut group = MachineGroup::form(seed, 3, VoterPolicy { voters_max, ..POLICY });
    group.start(4..=5);

    let mut guard = QuorumGuard::default();
    for _ in 0..FAULTS_PER_RUN {
        inject_fault(&mut group, &mut guard);

        // Half of the faults strike in the middle of a membership change, if there is one.
        let pause_ms = group.world.random.random_range(200..6_000);
        let interrupts = group.world.random.random_bool(0.5);
        group.pass_until(pause_ms, |group| interrupts && is_changing(group));

        assert!(group.roles().is_none_or(|(voters, _)| voters.len() >= 2), "seed {seed}");
        let mut copies = group.world.copies().into_values().flatten();
        assert!(!copies.any(|copy| copy.cluster().is_participating()), "seed {seed}");
    }

    heal(&mut group);
    let writes = group.settle(voters_max);
    println!("seed {seed}: {writes} acknowledged writes, voters {:?}", voters(&group));
}

/// Decides when the loss of a disk could cost the quorum for good. Only an operator can repair
/// that.
#[derive(Default)]
struct QuorumGuard {
    /// The node whose disk was lost last.
    lost_id: Option<NodeId>,
    /// The machines whose latest membership needs both of two voters. A stopped machine stays in
    /// this set, because its membership can still take effect when it returns.
    needing_two_voters: BTreeSet<Machine>,
}

impl QuorumGuard {
    fn observe(&mut self, group: &MachineGroup) {
        for machine in group.world.ids() {
            let Some(node) = group.node(machine) else { continue };
            if needs_two_voters(&node) {
                self.needing_two_voters.insert(machine);
            } else {
                self.needing_two_voters.remove(&machine);
            }
        }
    }

    fn may_lose_a_disk(&self, group: &MachineGroup) -> bool {
        let is_replaced = |id| group.roles().is_some_and(|(_, members)| !members.contains(&id));
        self.lost_id.is_none_or(is_replaced) && self.needing_two_voters.is_empty()
    }
}

/// Returns whether a quorum needs both of two voters, as it does while one of three is replaced.
fn needs_two_voters(node: &Node) -> bool {
    let status = node.cluster().local_status();
    let voters = status.members.iter().filter(|member| member.voter).count();

    // During a change, the status lists the old voters as well as the new ones.
    let are_changing = status.change.is_some_and(|text| text.contains("voters are changing"));
    voters == 2 || (voters == 3 && are_changing)
}

fn inject_fault(group: &mut MachineGroup, guard: &mut QuorumGuard) {
    let [any, other]: [Machine; 2] = [(); 2].map(|()| group.world.random.random_range(1..=5));
    let leader = group.leader().map_or(any, |(machine, _)| machine);
    let machine = if group.world.random.random_bool(0.3) { leader } else { any };
    let node = group.node(machine);

    guard.observe(group);
    match (group.world.random.random_range(0..11), node) {
        (0..=3, Some(node)) if guard.may_lose_a_disk(group) => {
            guard.lost_id = Some(node.id()).filter(|id| *id != UNASSIGNED_ID);
            group.wipe(machine);
        }
        (4 | 5, Some(_)) => group.stop(machine..=machine),
        (6 | 7, _) => group.partition(&[machine, other]),
        (8, _) if group.world.is_ready(machine) => group.world.boot_copy(machine),
        _ => heal(group),
    }
}

fn heal(group: &mut MachineGroup) {
    group.partition(&[]);
    for machine in group.world.ids() {
        group.world.end_copy(machine);
        if !group.world.is_up(machine) {
            group.world.boot(machine);
        }
    }
}
