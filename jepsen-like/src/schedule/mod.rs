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
//! A *party* is a node (`n1` to `n9`), the clients at a node's site (`c1` to `c9`), or a role. The
//! roles `leader`, `follower` and `last` are nodes, and `c-leader` and so on are their clients.
//! Roles are resolved when the fault starts. In a registry without a leader, node 1 has that role.
//! `rest` is every party that is in no other group.
//!
//! | fault | effect while it lasts |
//! |---|---|
//! | `kill a b` | kills the nodes with SIGKILL, and restarts them with their disks at the end |
//! | `kill-all` | kills all nodes simultaneously |
//! | `wipe a` | like `kill`, but restarts with an empty disk, as a new member if the system requires that |
//! | `pause a b` | SIGSTOP, and SIGCONT at the end, which simulates a long garbage collection pause |
//! | `partition a b \| c` | blocks all traffic between the groups; parties in no group are unaffected |
//! | `one-way a -> b` | blocks traffic from a to b, but not from b to a |
//! | `block a -> b` | blocks the connections that node a opens to node b, including open ones; those that b opens work |
//! | `bridge a` | all other nodes can reach only a |
//! | `ring` | each node can reach only its two neighbours by number |
//! | `delay a 50ms jitter 20ms` | delays all traffic from and to the parties, in each direction |
//! | `loss a 20%` | drops this share of the segments from and to the parties; they are retransmitted after 200 ms |
//! | `slow a 64kB/s` | limits the bandwidth of each link from and to the parties, in each direction; 1 kB is 1,000 bytes |
//! | `duplicate a b 10%` | duplicates this share of the packets between these and other nodes |
//! | `reorder a b 25% 20ms` | holds back this share of those packets, so that later ones overtake them |
//! | `mtu a 1200` | drops the packets of more than this many bytes between the node and other nodes |
//! | `clock a +3600s` | sets the wall clock ahead, or back with `-`; the monotonic clock is unaffected |
//! | `rate a 150%` | restarts the node with all its clocks running at this speed, and restarts it again at the end |
//! | `fsync-fail a` | fails the node's syncs with EIO |
//! | `fsync-slow a 50ms` | delays the node's syncs |
//! | `fsync-hang a` | holds up the node's syncs until the end |
//! | `stderr-block a b` | blocks every write to the nodes' standard error |
//! | `disk-full a` | fills the file system that holds the node's data |
//! | `power-cut a b` | discards all data that has not reached the disk, and restarts the nodes at the end |
//! | `power-cut-all` | cuts the power of all nodes simultaneously |
//! | `tear a 4096` | like `kill`, but removes this many bytes from the end of the store before the restart |
//! | `flip a 3` | like `kill`, but flips this many bits of the store, chosen by the seed, before the restart |
//! | `leave a` | removes the node from the cluster; at the end it rejoins as a new member with an empty disk |
//! | `transfer a` | transfers leadership to the node, once |
//! | `copy a` | starts a copy of the node's data on other ports, and kills it at the end |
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

pub(crate) use text::parse_ms;

pub use effect::{End, Link, Network, resolve_roles};
pub use family::Family;
pub use scenario::Scenario;

use std::collections::BTreeSet;

/// A plan of faults. The module documentation describes its text form, which round-trips through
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
#[allow(missing_docs, reason = "the table above explains them")]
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
