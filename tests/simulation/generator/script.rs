//! Faults that the clients know about in advance.
//!
//! Some bugs need a client to be at the right node at the right time, which random faults hardly
//! ever arrange. A scripted run has every scene once, in a random order, instead of such faults.

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use roost::types::NodeId;

use super::plan::one_of;
use crate::faults::{Fault, Kind};
use crate::world::World;

/// How long the clients get to take their places before a scene, once the cluster has recovered.
pub(super) const LEAD_MS: u64 = 1_500;
const RECOVERY_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Act {
    /// A node loses its quorum, while its clients stay with it.
    CutOff,
    /// All nodes lose power while their disks are slow.
    Blackout,
    /// All wall clocks jump forward by an hour.
    ClockJump,
    /// Each leader is paused in turn, while a dead client's session has to end.
    Stutter,
    /// A follower can reach the leader only through other nodes.
    BrokenLink,
}

impl Act {
    const ALL: [Act; 5] =
        [Act::CutOff, Act::Blackout, Act::ClockJump, Act::Stutter, Act::BrokenLink];

    /// A cut outlasts the ten seconds that a late write may take, and that a fault is excused for.
    pub(super) fn length_ms(self) -> u64 {
        match self {
            Act::CutOff | Act::BrokenLink => 12_500,
            Act::Blackout => 2_000,
            Act::ClockJump => 0,
            Act::Stutter => 12_000,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Scene {
    pub(super) act: Act,
    /// When its first fault begins, after the start of the clients.
    pub(super) start_ms: u64,
    /// The node that is cut off, or whose link breaks.
    pub(super) node: NodeId,
    cut: Kind,
    /// An even strength also resets the connections of a link that is cut.
    strength: u64,
}

/// How long the disks are slow before a blackout.
pub(super) const SLOW_DISK_MS: u64 = 1_000;
const STUTTER_INTERVAL_MS: u64 = 1_500;

/// Returns the scenes of a run, the first of which is prepared at `from_ms`.
pub(super) fn choose_scenes(random: &mut StdRng, from_ms: u64, nodes: NodeId) -> Vec<Scene> {
    let mut acts = Act::ALL;
    acts.shuffle(random);

    let mut next_ms = from_ms;
    let scenes = acts.map(|act| {
        let start_ms = next_ms + LEAD_MS;
        next_ms = start_ms + act.length_ms() + RECOVERY_MS;
        let cut = one_of(random, &[Kind::Isolation, Kind::OutgoingCut]);
        let (node, strength) = (random.random_range(1..=nodes), random.random_range(1..=2));
        Scene { act, start_ms, node, cut, strength }
    });
    scenes.into()
}

/// Returns the length of all scenes together.
pub(super) fn length_ms() -> u64 {
    Act::ALL.iter().map(|act| LEAD_MS + act.length_ms() + RECOVERY_MS).sum()
}

impl Scene {
    /// Returns the faults that begin at `now_ms`, each with its length in ms.
    pub(super) fn faults(&self, now_ms: u64, world: &World) -> Vec<(Fault, u64)> {
        let Scene { act, node, cut, strength, .. } = *self;
        let Some(elapsed_ms) = now_ms.checked_sub(self.start_ms) else { return Vec::new() };
        let everywhere = |kind, strength, length_ms| {
            let faults =
                world.ids().into_iter().map(|node| Fault { kind, node, peer: node, strength });
            faults.map(|fault| (fault, length_ms)).collect()
        };
        let at_leader = |kind, length_ms| {
            let faults = world.leader().map(|leader| {
                let peer =
                    if leader == node { node % world.ids().len() as NodeId + 1 } else { node };
                (Fault { kind, node: leader, peer, strength }, length_ms)
            });
            Vec::from_iter(faults)
        };

        match (act, elapsed_ms) {
            (Act::CutOff, 0) => {
                vec![(Fault { kind: cut, node, peer: node, strength }, act.length_ms())]
            }
            (Act::Blackout, 0) => everywhere(Kind::SlowDisk, 30, SLOW_DISK_MS),
            // With this strength, no write survives that has not been synced.
            (Act::Blackout, SLOW_DISK_MS) => everywhere(Kind::PowerFailure, 4, 100),
            (Act::ClockJump, 0) => everywhere(Kind::ClockJump, 100, 0),
            (Act::Stutter, ms) if ms < act.length_ms() && ms % STUTTER_INTERVAL_MS == 0 => {
                at_leader(Kind::Pause, 1_000)
            }
            (Act::BrokenLink, 0) => at_leader(Kind::LinkCut, act.length_ms()),
            _ => Vec::new(),
        }
    }
}
