//! The kinds of faults, and what each does to the world.

use std::fmt;

use roost::types::NodeId;

use crate::world::World;

/// The bandwidth of a narrow link for each unit of the fault's strength.
pub(crate) const NARROW_BYTES_PER_S_STEP: u64 = 10_000;

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident: $name:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Kind {
            $($(#[$doc])* $kind,)*
        }

        impl Kind {
            pub(crate) const ALL: &[Kind] = &[$(Kind::$kind,)*];

            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Kind::$kind => $name,)*
                }
            }
        }
    };
}

kinds! {
    Crash: "crash",
    /// Unlike after a crash, the node's connections to its peers hang until it restarts.
    PowerFailure: "power failure",
    Pause: "pause",
    /// A pause during which the node's clock stands still.
    Suspension: "suspension",
    Isolation: "isolation",
    OutgoingCut: "cut of outgoing links",
    IncomingCut: "cut of incoming links",
    LinkCut: "cut of one link",
    Reset: "reset of connections",
    Latency: "latency",
    PacketLoss: "packet loss",
    Damage: "damaged bytes",
    SlowDisk: "slow disk",
    StalledDisk: "stalled disk",
    FullDisk: "full disk",
    FailingDisk: "failing disk",
    ClockJump: "jump of the wall clock",
    /// A second process starts from a copy of the node's disk.
    Copy: "copy",
    Transfer: "leadership transfer",
    Replacement: "replacement",
    /// The node keeps reporting that its new connections wait for half a second.
    Backlog: "backlog",
    /// The links towards the node have little bandwidth.
    NarrowLink: "narrow link",
}

impl Kind {
    /// Returns whether the fault needs no repair.
    pub(super) fn is_momentary(self) -> bool {
        use Kind::{ClockJump, FailingDisk, Replacement, Reset, Transfer};
        matches!(self, Reset | FailingDisk | ClockJump | Transfer | Replacement)
    }

    pub(super) fn stops_process(self) -> bool {
        matches!(self, Kind::Crash | Kind::PowerFailure | Kind::Pause | Kind::Suspension)
    }
}

/// One fault of one node.
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    pub(crate) node: NodeId,
    /// The other end, if the fault concerns a single link.
    pub(crate) peer: NodeId,
    /// From 1 to 100. It scales delays, and selects the variants of other faults.
    pub(crate) strength: u64,
}

impl Fault {
    /// Returns whether the two faults cannot be active at the same time.
    pub(super) fn conflicts_with(&self, other: &Fault) -> bool {
        let both_stop = self.kind.stops_process() && other.kind.stops_process();
        let both_copy = self.kind == Kind::Copy && other.kind == Kind::Copy;
        both_copy || self.node == other.node && (self.kind == other.kind || both_stop)
    }

    pub(super) fn begin(&self, world: &mut World, length_ms: u64) {
        let Fault { kind, node, peer, strength } = *self;
        match kind {
            Kind::Crash => world.crash(node, strength as usize % 4, false),
            Kind::PowerFailure => world.crash(node, strength as usize % 4, true),
            Kind::Pause | Kind::Suspension => world.pause(node),
            Kind::Isolation | Kind::OutgoingCut | Kind::IncomingCut | Kind::LinkCut => {
                for (from, to) in self.links(world) {
                    world.links.set_cut(from, to, true);
                    if strength.is_multiple_of(2) {
                        world.links.reset(from, to);
                    }
                }
            }
            Kind::Reset => world.ids().into_iter().for_each(|id| world.links.reset(node, id)),
            Kind::Latency => world.links.set_slow(node, peer, strength * 1_000),
            Kind::NarrowLink => {
                for from in world.ids() {
                    world.links.set_bandwidth(from, node, strength * NARROW_BYTES_PER_S_STEP);
                }
            }
            Kind::PacketLoss => world.links.set_loss(3 + (100 - strength as u32) / 4),
            Kind::Damage => world.links.set_damaging(node, true),
            Kind::SlowDisk => world.slow_down_disk(node, strength * 9),
            Kind::StalledDisk => world.stall_disk(node, length_ms),
            Kind::FullDisk => world.set_free_space(node, Some((100 - strength) << 18)),
            Kind::FailingDisk => world.fail_disk(node),
            Kind::ClockJump => world.jump_wall(node, (strength as i64 - 50) * 72_000),
            Kind::Copy => world.boot_copy(node),
            Kind::Transfer if world.node(node).is_some() => {
                world.spawn_on(node, |node| async move { node.cluster().hand_over().await });
            }
            Kind::Transfer | Kind::Replacement | Kind::Backlog => {}
        }
    }

    /// Does what the fault has to repeat in every step.
    pub(super) fn sustain(&self, world: &mut World) {
        if self.kind == Kind::Backlog && world.node(self.node).is_some() {
            world.spawn_on(self.node, |node| async move { node.sessions().record_backlog(500) });
        }
    }

    pub(super) fn end(&self, world: &mut World) {
        let Fault { kind, node, peer, .. } = *self;
        match kind {
            Kind::Crash | Kind::PowerFailure => world.boot(node),
            Kind::Pause | Kind::Suspension => world.resume(node, kind == Kind::Pause),
            Kind::Latency => world.links.set_slow(node, peer, 0),
            Kind::NarrowLink => world.links.restore_bandwidth(node),
            Kind::PacketLoss => world.links.set_loss(0),
            Kind::Damage => world.links.set_damaging(node, false),
            Kind::SlowDisk => world.slow_down_disk(node, 0),
            Kind::FullDisk => world.set_free_space(node, None),
            Kind::Copy => world.end_copy(node),
            _ => {
                for (from, to) in self.links(world) {
                    world.links.set_cut(from, to, false);
                }
            }
        }
    }

    /// Returns the links that the fault cuts.
    fn links(&self, world: &World) -> Vec<(NodeId, NodeId)> {
        let outgoing = world.ids().into_iter().map(|other| (self.node, other));
        let incoming = world.ids().into_iter().map(|other| (other, self.node));

        let mut links = match self.kind {
            Kind::Isolation => outgoing.chain(incoming).collect(),
            Kind::OutgoingCut => outgoing.collect(),
            Kind::IncomingCut => incoming.collect(),
            Kind::LinkCut => vec![(self.node, self.peer), (self.peer, self.node)],
            _ => Vec::new(),
        };
        links.retain(|(from, to)| from != to);
        links
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} at node {}", self.kind.name(), self.node)?;
        if matches!(self.kind, Kind::LinkCut | Kind::Latency) {
            write!(formatter, " towards node {}", self.peer)?;
        }
        write!(formatter, ", strength {}", self.strength)
    }
}
