//! Fault injection. Faults start at random times, last for a random duration and may overlap.

use rand::Rng;
use rand::SeedableRng;
use rand::rngs::StdRng;
use roost::types::NodeId;

use crate::check::Checker;
use crate::world::World;

/// The action that ends a fault.
#[derive(Clone, Copy, Debug, Hash)]
enum Repair {
    /// Restarts a crashed node.
    Boot(NodeId),
    /// Resumes a paused node. The flag says whether its clock advanced during the pause.
    Resume(NodeId, bool),

    /// Restores a link that was cut, from the first node to the second.
    Reconnect(NodeId, NodeId),

    /// Removes the extra delay from the first node to the second.
    RemoveDelay(NodeId, NodeId),

    /// Kills the copy of a node.
    KillCopy(NodeId),

    /// Stops the packet loss.
    StopLoss,
}

/// Injects the faults of one run.
pub(crate) struct Faults {
    random: StdRng,

    /// When the next fault starts.
    next_us: u64,

    /// The repairs of the active faults, each with the time at which it is due.
    repairs: Vec<(u64, Repair)>,
    /// The number of faults injected so far.
    pub(crate) injected: u64,
}

impl Faults {
    pub(crate) fn new(seed: u64, from_us: u64) -> Faults {
        let random = StdRng::seed_from_u64(seed ^ 0x6661_756c);
        Faults { random, next_us: from_us, repairs: Vec::new(), injected: 0 }
    }

    /// Repairs the faults that are due, and injects a new one at random intervals.
    pub(crate) fn step(&mut self, world: &mut World, checker: &mut Checker) {
        let now_us = world.now_us;
        while let Some(index) = self.repairs.iter().position(|(due_us, _)| *due_us <= now_us) {
            let repair = self.repairs.swap_remove(index).1;
            checker.record((now_us, repair));
            apply_repair(world, repair);
        }

        if now_us >= self.next_us {
            self.inject(world, checker);
            self.injected += 1;
            self.next_us = now_us + self.random.random_range(50_000..1_200_000);
        }
    }

    /// Repairs all active faults.
    pub(crate) fn repair_all(&mut self, world: &mut World) {
        for (_, repair) in self.repairs.drain(..) {
            apply_repair(world, repair);
        }
    }

    /// Schedules `repair` after a random delay in the range `ms`.
    fn schedule_repair(&mut self, now_us: u64, ms: std::ops::Range<u64>, repair: Repair) {
        let delay_us = 1_000 * self.random.random_range(ms);
        self.repairs.push((now_us + delay_us, repair));
    }

    /// Injects a random fault.
    fn inject(&mut self, world: &mut World, checker: &mut Checker) {
        let ids = world.ids();
        let now_us = world.now_us;

        // Faults on the leader are the most revealing, so prefer it as the victim.
        let victim = match world.leader() {
            Some(leader) if self.random.random_range(0..2) == 0 => leader,
            _ => ids[self.random.random_range(0..ids.len())],
        };
        let kind = self.random.random_range(0..108);
        checker.record(("fault", now_us, victim, kind));

        match kind {
            0..28 => self.crash(world, victim),
            28..33 => {
                for id in &ids {
                    self.crash(world, *id);
                }
            }
            33..48 => {
                if world.is_up(victim) && !world.is_paused(victim) {
                    world.pause(victim);
                    let clock_advances = self.random.random_range(0..2) == 0;
                    self.schedule_repair(now_us, 50..2_500, Repair::Resume(victim, clock_advances));
                }
            }
            48..76 => self.cut(world, victim, kind),
            76..84 => {
                let other = ids[self.random.random_range(0..ids.len())];
                let delay_us = self.random.random_range(5_000..120_000);
                world.links.set_slow(victim, other, delay_us);
                self.schedule_repair(now_us, 200..3_000, Repair::RemoveDelay(victim, other));
            }
            84..90 => {
                world.links.set_loss(self.random.random_range(3..30));
                self.schedule_repair(now_us, 200..3_000, Repair::StopLoss);
            }
            90..95 => {
                for other in &ids {
                    world.links.reset(victim, *other);
                }
            }
            95..100 => world.jump_wall(victim, self.random.random_range(-3_600_000..3_600_000)),
            _ => {
                world.boot_copy(victim);
                self.schedule_repair(now_us, 500..8_000, Repair::KillCopy(victim));
                // The copy is most likely to take over if the original is unreachable.
                match kind % 4 {
                    0 => self.crash(world, victim),
                    1 => self.cut(world, victim, 48),
                    _ => {}
                }
            }
        }
    }

    fn crash(&mut self, world: &mut World, victim: NodeId) {
        if !world.is_up(victim) {
            return;
        }

        let kept = self.random.random_range(0..4);
        let is_power_failure = self.random.random_range(0..2) == 0;
        world.crash(victim, kept, is_power_failure);
        // After a power failure, peers notice their broken connections only when the node restarts.
        self.schedule_repair(world.now_us, 50..3_000, Repair::Boot(victim));
    }

    /// Partitions `victim`. Depending on `kind`, cuts both directions, only the outgoing or the
    /// incoming one, or only the links to one other node.
    fn cut(&mut self, world: &mut World, victim: NodeId, kind: u32) {
        let others: Vec<NodeId> = world.ids().into_iter().filter(|id| *id != victim).collect();
        let single_peer = others[self.random.random_range(0..others.len())];
        let resets_connections = self.random.random_range(0..2) == 0;
        let duration_ms = self.random.random_range(100..4_000);

        for other in others {
            let (outgoing, incoming) = match kind {
                48..60 => (true, true),
                60..65 => (true, false),
                65..70 => (false, true),
                _ => (other == single_peer, other == single_peer),
            };

            let links = [(victim, other, outgoing), (other, victim, incoming)];
            for (from, to, is_cut) in links {
                if !is_cut {
                    continue;
                }

                world.links.set_cut(from, to, true);
                self.repairs
                    .push((world.now_us + duration_ms * 1_000, Repair::Reconnect(from, to)));
                if resets_connections {
                    world.links.reset(from, to);
                }
            }
        }
    }
}

fn apply_repair(world: &mut World, repair: Repair) {
    match repair {
        Repair::Boot(id) if !world.is_up(id) => world.boot(id),
        Repair::Boot(_) => {}
        Repair::Resume(id, clock_advanced) => world.resume(id, clock_advanced),
        Repair::Reconnect(from, to) => world.links.set_cut(from, to, false),
        Repair::KillCopy(id) => world.end_copy(id),
        Repair::RemoveDelay(from, to) => world.links.set_slow(from, to, 0),
        Repair::StopLoss => world.links.set_loss(0),
    }
}
