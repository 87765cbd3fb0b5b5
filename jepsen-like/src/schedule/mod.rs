//! Fault schedules: which faults happen, and when. A schedule has a text form, and is either
//! generated from a seed or written by hand.
//!
//! ```text
//! schedule seed 7 nodes 3 duration 60s
//! at 6s for 10s partition leader c-leader | rest
//! at 20.5s for 3s kill n2
//! at 26s for 4s one-way n1 -> n3
//! ```
//!
//! The section "Write a schedule" of EXTENDING.md defines the language and every fault.
//!
//! Faults may overlap. A node runs unless some fault keeps it down, and a link is open unless some
//! fault cuts it. There is no healing step, because each fault ends on its own.
//!
//! Faults are grouped into [families](Family) by what they require of the machine and the target. A
//! schedule is generated from a set of families: `network` and `process`, unless its first line
//! ends with `from` and a list. [`Schedule::generate`] is a pure function, so the same seed and
//! families always give the same schedule, for every system that is compared.
//!
//! The first line can instead end with `scenario` and the name of a [`Scenario`].
//!
//! This module deliberately does not know how faults are injected or where they are supported. That
//! is up to `fault`.

mod effect;
mod family;
mod generate;
mod scenario;
mod text;
mod validate;

pub(crate) use text::parse_ms;

pub use effect::{End, Link, Network, resolve_roles};
pub use family::Family;
pub use scenario::Scenario;

use std::collections::BTreeSet;

/// A plan of faults. EXTENDING.md describes its text form, which round-trips through
/// [`std::fmt::Display`] and [`std::str::FromStr`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The seed that the schedule was generated from. Workloads use it too.
    pub seed: u64,
    /// The number of nodes, from 1 to 9.
    pub nodes: u8,
    /// The duration of the run.
    pub duration_ms: u64,
    /// The families that the faults were drawn from.
    pub families: BTreeSet<Family>,
    /// What happens to the providers and consumers of the registry workload.
    pub scenario: Scenario,
    /// The faults, ordered by start time.
    pub steps: Vec<Step>,
}

/// One fault with its timing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// When the fault starts, relative to the start of the workload.
    pub at_ms: u64,
    /// How long the fault lasts.
    pub for_ms: u64,
    /// The fault to inject.
    pub fault: Fault,
}

impl Step {
    /// Returns when the fault ends.
    pub fn until_ms(&self) -> u64 {
        self.at_ms.saturating_add(self.for_ms)
    }
}

/// A fault that the nemesis can inject.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "EXTENDING.md explains them")]
pub enum Fault {
    Kill(Vec<NodeRef>),
    KillAll,
    Wipe(NodeRef),
    Pause(Vec<NodeRef>),
    Partition(Vec<Group>),
    OneWay { from: Party, to: Party },
    Block { from: NodeRef, to: NodeRef },
    Bridge(NodeRef),
    Ring,
    Delay { parties: Vec<Party>, ms: u64, jitter_ms: u64 },
    Loss { parties: Vec<Party>, percent: u8 },
    Slow { parties: Vec<Party>, kb_per_second: u32 },
    Duplicate { nodes: Vec<NodeRef>, percent: u8 },
    Reorder { nodes: Vec<NodeRef>, percent: u8, ms: u64 },
    Mtu { node: NodeRef, bytes: u32 },
    Clock { node: NodeRef, ms: i64 },
    Rate { node: NodeRef, percent: u16 },
    FsyncFail(NodeRef),
    FsyncSlow { node: NodeRef, ms: u64 },
    FsyncHang(NodeRef),
    StderrBlock(Vec<NodeRef>),
    DiskFull(NodeRef),
    PowerCut(Vec<NodeRef>),
    PowerCutAll,
    Tear { node: NodeRef, bytes: u32 },
    Flip { node: NodeRef, bits: u8 },
    Leave(NodeRef),
    Transfer(NodeRef),
    Copy(NodeRef),
    CrashProviders(Vec<u8>),
    HangProviders(Vec<u8>),
}

/// Refers to a node by number or by role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeRef {
    /// The node with this number, starting at 1.
    Number(u8),
    /// The node that is the leader when the fault starts.
    Leader,
    /// The node after the leader.
    Follower,
    /// The node before the leader. With three nodes, this is the other follower.
    Last,
}

/// A node, or the clients at its site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Party {
    /// The node itself.
    Node(NodeRef),
    /// The clients at the node's site.
    Clients(NodeRef),
}

/// One side of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Group {
    /// The listed parties.
    Of(Vec<Party>),
    /// Every party that is in no other group.
    Rest,
}
