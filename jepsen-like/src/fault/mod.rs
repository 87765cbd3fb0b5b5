//! The nemesis: injects the faults of a schedule into a cluster's processes, links, disks, clocks
//! and membership.
//!
//! ```text
//! Kit (what this machine supports) ─▶ Rig (setup before the nodes start) ─▶ Nemesis (the steps)
//! ```
//!
//! | family | injected with | requires |
//! |---|---|---|
//! | network, slow | the proxies in `net`; between nodes also namespaces with packet filters or a switch | nothing; or root and nft |
//! | packet | the switch in `net`, between nodes in namespaces | root |
//! | process | SIGKILL, SIGSTOP, SIGCONT; a full pipe as standard error | nothing |
//! | clock, rate | libfaketime, preloaded into every node, and one time file per node | libfaketime |
//! | fsync | strace, which attaches to the node and fails its syncs with EIO, delays them or holds them up | strace, and permission to trace |
//! | full, power | an ext4 image per node, which is filled, or shut down while the process is frozen | root, loop devices |
//! | damage | modifying the node's store while it is down | a target that exposes its store |
//! | copy | `cp` and a second process | a target that can tell a copy from the original |
//! | member | the `remove`, `learners`, `promote` and `transfer` API calls | a target that has these calls |
//!
//! Every fault needs *evidence* that it took effect: bytes were held back, strace intercepted a
//! sync, the node read its fake clock, or an unsynced file is gone after a power cut. A run is
//! inconclusive if there is no evidence for a fault that ran on its own, or for any fault at all.
//!
//! This module also decides how a node may react to its faults. It may exit if its disk is full or
//! fails, and it may reject a damaged store, in which case it rejoins as a new member with an empty
//! store. A node that exits for any other reason, or that does not come back, is a violation.
//!
//! A three-node cluster survives the loss of one disk, but not of two. So until a node that lost
//! its disk is a voter again, disk faults on other nodes are skipped, and are marked as such in the
//! report. A store is not damaged during a power cut either, because the data loss from the power
//! cut would mask the damage.
//!
//! The same schedule can run on three kinds of network between the nodes ([`Net`]). Proxies do not
//! need root, but never actually lose data. Namespaces drop real packets, which exercises TCP's
//! recovery. They are connected either by a bridge with kernel packet filters, which cannot add
//! latency or limit bandwidth, or by the suite's own seeded switch, which supports every link
//! fault. Clients always connect through proxies, because they all run in this process.
//!
//! The kernel's netem is deliberately not used, because many machines lack it.

mod actions;
mod clock;
mod evidence;
mod freeze;
mod kit;
mod member;
mod namespaces;
mod nemesis;
mod rig;
mod stderr;
mod store;
mod trace;
mod volume;

pub use kit::Kit;
pub use nemesis::{NemesisReport, run_nemesis};
pub use rig::{Net, Rig};

use serde::{Deserialize, Serialize};

use crate::schedule::Fault;

/// A fault that was injected, with its actual time span.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultSpan {
    /// When the fault started, relative to the start of the workload.
    pub from_ms: u64,
    /// When the fault ended, relative to the start of the workload.
    pub until_ms: u64,
    /// A description of the fault, with roles resolved to node numbers.
    pub fault: String,
}

impl FaultSpan {
    /// Returns whether the fault hit the nodes or the network, and not just providers.
    pub(crate) fn affects_registry(&self) -> bool {
        self.fault.parse::<Fault>().ok().is_none_or(|fault| fault.provider_sites().is_empty())
    }
}
