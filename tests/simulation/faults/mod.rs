//! Fault injection. Faults start at random times, last for a random duration and may overlap.

mod conditions;
mod kinds;
mod replacement;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use roost::types::NodeId;

use crate::timeline::{self, seconds};
use crate::world::World;
pub(crate) use conditions::Conditions;
pub(crate) use kinds::{Fault, Kind, NARROW_BYTES_PER_S_STEP};
use replacement::Replacement;

/// The nodes that a fault hits.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    Leader,
    AnyNode,
    Followers,
    AllNodes,
}

/// Which faults occur in a run, and in what rhythm.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    pub(crate) kinds: Vec<Kind>,
    pub(crate) targets: Vec<Target>,
    pub(crate) length_ms: RangeInclusive<u64>,
    pub(crate) gap_ms: RangeInclusive<u64>,
    /// Whether the gap begins with the previous fault, instead of after it.
    pub(crate) overlaps: bool,
    /// How strong a fault is, from 1 to 100.
    pub(crate) strength: RangeInclusive<u64>,
}

/// Injects the faults of one run.
pub(crate) struct Faults {
    schedule: Schedule,
    random: StdRng,
    /// When the next fault starts.
    next_us: u64,
    /// The active faults, each with the time at which it ends.
    active: Vec<(u64, Fault)>,
    /// The nodes whose next write to the log will fail.
    failing_disks: BTreeSet<NodeId>,
    replacement: Option<Replacement>,
    /// How often each kind of fault has been injected.
    pub(crate) counts: BTreeMap<&'static str, u64>,
}

impl Faults {
    pub(crate) fn new(seed: u64, schedule: Schedule, from_us: u64) -> Faults {
        Faults {
            schedule,
            random: StdRng::seed_from_u64(seed ^ 0x6661_756c),
            next_us: from_us,
            active: Vec::new(),
            failing_disks: BTreeSet::new(),
            replacement: None,
            counts: BTreeMap::new(),
        }
    }

    /// Starts and ends the faults that are due. Call this first after each step of the world.
    pub(crate) fn step(&mut self, world: &mut World, conditions: &mut Conditions) {
        let now_us = world.now_us;
        self.restart_failed_nodes(world, conditions);
        self.continue_replacement(world, conditions);

        for (_, fault) in self.active.extract_if(.., |(end_us, _)| *end_us <= now_us) {
            timeline::note(format!("ENDS: {fault}"));
            conditions.record_change(now_us, fault.kind);
            fault.end(world);
        }
        if now_us >= self.next_us {
            self.inject(world, conditions);
        }

        for (_, fault) in &self.active {
            fault.sustain(world);
            conditions.record_active(world, fault.kind, fault.node);
        }
    }

    /// Ends all faults with the next step, and starts no more. A replacement still completes.
    pub(crate) fn stop(&mut self) {
        self.next_us = u64::MAX;
        for (end_us, fault) in &mut self.active {
            // A sync that is hanging cannot be cut short.
            if fault.kind != Kind::StalledDisk {
                *end_us = 0;
            }
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        !self.active.is_empty()
    }

    pub(crate) fn is_replacing(&self) -> bool {
        self.replacement.is_some()
    }

    fn inject(&mut self, world: &mut World, conditions: &mut Conditions) {
        let kind = *self.schedule.kinds.choose(&mut self.random).expect("there are kinds");
        let length_us = 1_000 * self.random.random_range(self.schedule.length_ms.clone());
        let gap_us = 1_000 * self.random.random_range(self.schedule.gap_ms.clone());
        self.next_us = world.now_us + gap_us + if self.schedule.overlaps { 0 } else { length_us };

        let strength = self.random.random_range(self.schedule.strength.clone());
        for node in self.choose_victims(world, kind) {
            let peer = *world.ids().choose(&mut self.random).expect("there are nodes");
            let fault = Fault { kind, node, peer, strength };
            let is_repeated = self.active.iter().any(|(_, active)| active.conflicts_with(&fault));
            if is_repeated || kind == Kind::Replacement && self.is_replacing() {
                continue;
            }

            let length_us = if kind.is_momentary() { 0 } else { length_us };
            self.begin(world, conditions, fault, length_us);
        }
    }

    fn choose_victims(&mut self, world: &World, kind: Kind) -> Vec<NodeId> {
        let ids = world.ids();
        let any = *ids.choose(&mut self.random).expect("there are nodes");
        let leader = world.leader().unwrap_or(any);

        match self.schedule.targets.choose(&mut self.random).expect("there are targets") {
            Target::Leader => vec![leader],
            // A copy of a whole cluster is a second cluster.
            _ if kind == Kind::Copy => vec![any],
            Target::AnyNode => vec![any],
            Target::Followers => ids.into_iter().filter(|id| *id != leader).collect(),
            Target::AllNodes => ids,
        }
    }

    /// Starts a fault that lasts for `us`, whatever the schedule says.
    pub(crate) fn begin(
        &mut self,
        world: &mut World,
        conditions: &mut Conditions,
        fault: Fault,
        us: u64,
    ) {
        timeline::note(format!("FAULT: {fault}, for {}", seconds(us)));
        *self.counts.entry(fault.kind.name()).or_default() += 1;
        conditions.record_change(world.now_us, fault.kind);
        conditions.record_active(world, fault.kind, fault.node);

        fault.begin(world, us / 1_000);
        if fault.kind == Kind::FailingDisk {
            self.failing_disks.insert(fault.node);
        } else if fault.kind == Kind::Replacement {
            self.replacement = Some(Replacement::start(world, fault.node));
        }
        if !fault.kind.is_momentary() {
            self.active.push((world.now_us + us, fault));
        }
    }

    /// Restarts each node that has stopped because its disk failed, as its supervisor would.
    fn restart_failed_nodes(&mut self, world: &mut World, conditions: &mut Conditions) {
        for node in self.failing_disks.clone() {
            if world.failure_reason(node).is_some() {
                self.failing_disks.remove(&node);
                let strength = self.random.random_range(1..=100);
                let crash = Fault { kind: Kind::Crash, node, peer: node, strength };
                self.begin(world, conditions, crash, 1_000_000);
            }
        }
    }

    fn continue_replacement(&mut self, world: &mut World, conditions: &mut Conditions) {
        let Some(replacement) = &mut self.replacement else { return };
        let Replacement { old, new, .. } = *replacement;
        for node in [old, new] {
            conditions.record_active(world, Kind::Replacement, node);
        }
        if !replacement.advance(world) {
            return;
        }

        timeline::note(format!("node {new} has replaced node {old}"));
        for (_, fault) in self.active.extract_if(.., |(_, fault)| fault.node == old) {
            fault.end(world);
        }
        world.retire(old);
        self.failing_disks.remove(&old);
        self.replacement = None;
    }
}
