//! Keeps the Dubbo ports that roost hides out of the other registry.
//!
//! roost lists an application's Dubbo ports until it knows of the application's other instances,
//! which may only reach it through the mirror.

use std::collections::BTreeSet;

use crate::mirror::registry::{InstanceKey, Plan, RegistryContents};

/// The Dubbo ports that roost lists, or whose copies still exist.
#[derive(Default)]
pub(super) struct DubboPorts(BTreeSet<InstanceKey>);

impl DubboPorts {
    /// Adjusts the `plan` for copying from `roost` to the `external` registry. `is_kept_out`
    /// returns whether roost has been sent one of that registry's instances, and still does not
    /// list it.
    pub(super) fn adjust(
        &mut self,
        plan: &mut Plan,
        roost: &RegistryContents,
        external: &RegistryContents,
        is_kept_out: impl Fn(&InstanceKey) -> bool,
    ) {
        // A new copy waits until roost has one of the other instances, and still lists the port.
        let originals = external.instances.iter().filter(|(name, instance)| {
            instance.copy.is_some() && !external.dubbo_ports.contains(*name)
        });
        let (arrived, missing): (Vec<_>, Vec<_>) =
            originals.map(|(name, _)| name).partition(|name| roost.instances.contains_key(*name));
        let coming = missing.into_iter().filter(|name| !is_kept_out(name));
        let awaited = &services_of(coming) - &services_of(arrived);
        plan.register.retain(|(name, _)| {
            let is_new = roost.dubbo_ports.contains(name) && !external.instances.contains_key(name);
            !is_new || !awaited.contains(name.0.as_str())
        });

        // Ports that have given way to other instances are not a mass removal to wait out.
        let others = roost.instances.keys().filter(|name| !roost.dubbo_ports.contains(*name));
        let mixed = services_of(others);
        let is_hidden =
            |name: &InstanceKey| self.0.contains(name) && mixed.contains(name.0.as_str());
        plan.remove.extend(plan.hold.extract_if(.., |name| is_hidden(name)));

        // Eureka's cache can list a removed copy in several more comparisons.
        self.0.retain(|name| external.instances.contains_key(name));
        self.0.extend(roost.dubbo_ports.iter().cloned());
    }
}

fn services_of<'a>(names: impl IntoIterator<Item = &'a InstanceKey>) -> BTreeSet<&'a str> {
    names.into_iter().map(|(service, _)| service.as_str()).collect()
}
