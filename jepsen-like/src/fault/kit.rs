//! Detects which fault families this machine supports.

use std::collections::{BTreeMap, BTreeSet};

use super::{Net, clock, trace, volume};
use crate::schedule::{Family, Fault, Schedule, Step};
use crate::target::{Placement, System};

/// The fault families that this machine can and cannot inject.
#[derive(Clone, Debug)]
pub struct Kit {
    unsupported: BTreeMap<Family, String>,
}

impl Kit {
    /// Tests which of `families` work on this machine with the network `net`. Testing file systems
    /// takes about a second.
    pub fn detect(families: &BTreeSet<Family>, net: Net) -> Kit {
        let mut lacking = BTreeMap::new();
        let mut file_systems = None;

        for family in families {
            let reason = match family {
                Family::Network
                | Family::Slow
                | Family::Process
                | Family::Damage
                | Family::Member
                | Family::Copy => None,
                Family::Packet => match net {
                    Net::Switch => None,
                    Net::Proxies | Net::Namespaces => Some("this requires --net switch".into()),
                },
                Family::Clock | Family::Rate => match clock::find_libfaketime() {
                    Some(_) => None,
                    None => Some("libfaketime is not installed".into()),
                },
                Family::Fsync => trace::unsupported_reason(&std::env::temp_dir()),
                // Both families need the same slow test, so run it only once.
                Family::Full | Family::Power => {
                    file_systems.get_or_insert_with(volume::unsupported_reason).clone()
                }
            };
            if let Some(reason) = reason {
                lacking.insert(*family, reason);
            }
        }

        Kit { unsupported: lacking }
    }

    /// Returns the unsupported families, each with the reason.
    pub fn unsupported(&self) -> &BTreeMap<Family, String> {
        &self.unsupported
    }

    /// Checks that `schedule` can run against `system` on this machine. `place` is the location of
    /// any of its nodes.
    pub fn check(
        &self,
        schedule: &Schedule,
        system: &dyn System,
        place: &Placement,
    ) -> Result<(), String> {
        let needed = schedule.used_families();
        if let Some((family, reason)) =
            self.unsupported.iter().find(|(family, _)| needed.contains(family))
        {
            return Err(format!("cannot inject {family} faults: {reason}"));
        }

        // Jumps must leave the monotonic clock alone, while drift must affect it. libfaketime is
        // configured for one or the other for the whole run.
        if needed.contains(&Family::Clock) && needed.contains(&Family::Rate) {
            return Err("a run cannot combine clock jumps with clock drift".into());
        }

        Kit::check_system(schedule, system, place)
    }

    /// Checks that `system` supports the faults of `schedule`, on any machine.
    pub(crate) fn check_system(
        schedule: &Schedule,
        system: &dyn System,
        place: &Placement,
    ) -> Result<(), String> {
        for Step { fault, .. } in &schedule.steps {
            // A node that has lost its data usually has to rejoin as a new member, which requires
            // membership changes.
            let is_possible = match fault {
                Fault::Wipe(_) => system.survives_wipe() || system.has_members(),
                Fault::Tear { .. } | Fault::Flip { .. } => {
                    system.store_file(place).is_some() && system.has_members()
                }
                Fault::Leave(_) | Fault::Transfer(_) | Fault::Copy(_) => system.has_members(),
                _ => true,
            };
            if !is_possible {
                return Err(format!("the suite does not support `{fault}` for {}", system.name()));
            }
        }

        Ok(())
    }
}
