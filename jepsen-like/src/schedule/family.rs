//! Groups faults into families by what they require.

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::str::FromStr;

use super::{Fault, Schedule};

/// A group of faults that have the same requirements of the machine and the target. Its text form
/// is the name in lowercase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// Cut, delayed or lossy links.
    Network,
    /// Links with low bandwidth.
    Slow,
    /// Duplicated or reordered packets, and a wrong MTU.
    Packet,
    /// Killed or paused processes, and blocked logs.
    Process,
    /// Wall clock jumps.
    Clock,
    /// Clocks that run too fast or too slow, including the monotonic clock.
    Rate,
    /// Failing, slow or hung syncs.
    Fsync,
    /// Full disks.
    Full,
    /// Power cuts.
    Power,
    /// Truncated, corrupted or lost stores.
    Damage,
    /// Membership changes and leadership transfers.
    Member,
    /// A second process that is started from a copy of a node's data.
    Copy,
}

impl Family {
    /// Every family.
    pub const ALL: [Family; 12] = [
        Family::Network,
        Family::Slow,
        Family::Packet,
        Family::Process,
        Family::Clock,
        Family::Rate,
        Family::Fsync,
        Family::Full,
        Family::Power,
        Family::Damage,
        Family::Member,
        Family::Copy,
    ];

    /// Returns the default families, which work on any machine.
    pub fn defaults() -> BTreeSet<Family> {
        [Family::Network, Family::Process].into()
    }

    /// Returns the family's name in the text form.
    pub fn name(self) -> &'static str {
        match self {
            Family::Network => "network",
            Family::Slow => "slow",
            Family::Packet => "packet",
            Family::Process => "process",
            Family::Clock => "clock",
            Family::Rate => "rate",
            Family::Fsync => "fsync",
            Family::Full => "full",
            Family::Power => "power",
            Family::Damage => "damage",
            Family::Member => "member",
            Family::Copy => "copy",
        }
    }
}

impl Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Family {
    type Err = String;

    fn from_str(word: &str) -> Result<Family, String> {
        let named = Family::ALL.into_iter().find(|family| family.name() == word);
        named.ok_or_else(|| {
            let names = Family::ALL.map(Family::name).join(", ");
            format!("unknown fault family {word:?}: expected one or more of {names}")
        })
    }
}

impl Fault {
    /// Returns the family that this fault belongs to.
    pub fn family(&self) -> Family {
        match self {
            Fault::Kill(_)
            | Fault::KillAll
            | Fault::Pause(_)
            | Fault::StderrBlock(_)
            | Fault::CrashProviders(_)
            | Fault::HangProviders(_) => Family::Process,
            Fault::Partition(_)
            | Fault::OneWay { .. }
            | Fault::Block { .. }
            | Fault::Bridge(_)
            | Fault::Ring
            | Fault::Delay { .. }
            | Fault::Loss { .. } => Family::Network,
            Fault::Slow { .. } => Family::Slow,
            Fault::Duplicate { .. } | Fault::Reorder { .. } | Fault::Mtu { .. } => Family::Packet,
            Fault::Clock { .. } => Family::Clock,
            Fault::Rate { .. } => Family::Rate,
            Fault::FsyncFail(_) | Fault::FsyncSlow { .. } | Fault::FsyncHang(_) => Family::Fsync,
            Fault::DiskFull(_) => Family::Full,
            Fault::PowerCut(_) | Fault::PowerCutAll => Family::Power,
            Fault::Wipe(_) | Fault::Tear { .. } | Fault::Flip { .. } => Family::Damage,
            Fault::Leave(_) | Fault::Transfer(_) => Family::Member,
            Fault::Copy(_) => Family::Copy,
        }
    }
}

impl Schedule {
    /// Returns a copy of the schedule without the faults of `families`.
    pub fn without(&self, families: &[Family]) -> Schedule {
        let mut schedule = self.clone();
        schedule.families.retain(|family| !families.contains(family));
        schedule.steps.retain(|step| !families.contains(&step.fault.family()));
        schedule
    }

    /// Returns whether any step crashes or hangs providers.
    pub fn stops_providers(&self) -> bool {
        self.steps.iter().any(|step| !step.fault.provider_sites().is_empty())
    }

    /// Returns the families that the schedule's steps actually use.
    pub fn used_families(&self) -> BTreeSet<Family> {
        self.steps.iter().map(|step| step.fault.family()).collect()
    }
}
