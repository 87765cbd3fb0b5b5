//! An index of one list's instances by address, so that a change only affects its own addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::instance::Instance;

/// The instances that a list shows, by `host:port`.
#[derive(Clone, Debug, Default)]
pub(super) struct AddressIndex {
    /// The registrations of each address, ordered by path. There is usually just one.
    by_addr: BTreeMap<String, Vec<Arc<Instance>>>,
    /// The number of registrations that accept traffic.
    accepting: usize,
    /// The addresses that have changed since `take_changed`, or `None` before its first call.
    changed: Option<BTreeSet<String>>,
}

impl AddressIndex {
    pub(super) fn insert(&mut self, instance: Arc<Instance>) {
        let addr = self.record_change(&instance);
        self.accepting += usize::from(instance.wants_traffic());

        let registrations = self.by_addr.entry(addr).or_default();
        let index = registrations.partition_point(|other| other.path < instance.path);
        registrations.insert(index, instance);
    }

    /// Removes an instance that was inserted before.
    pub(super) fn remove(&mut self, instance: &Instance) {
        let addr = self.record_change(instance);
        self.accepting -= usize::from(instance.wants_traffic());

        let Some(registrations) = self.by_addr.get_mut(&addr) else { return };
        registrations.retain(|other| other.path != instance.path);
        if registrations.is_empty() {
            self.by_addr.remove(&addr);
        }
    }

    /// Marks the address of `instance` as changed, and returns that address.
    fn record_change(&mut self, instance: &Instance) -> String {
        let addr = instance.addr();
        if let Some(changed) = &mut self.changed {
            changed.insert(addr.clone());
        }
        addr
    }

    /// Returns the addresses that have changed since the last call, or `None` if the index is new.
    pub(super) fn take_changed(&mut self) -> Option<BTreeSet<String>> {
        self.changed.replace(BTreeSet::new())
    }

    pub(super) fn addrs(&self) -> impl Iterator<Item = &String> {
        self.by_addr.keys()
    }

    pub(super) fn registrations(&self, addr: &str) -> &[Arc<Instance>] {
        self.by_addr.get(addr).map_or(&[], Vec::as_slice)
    }

    /// Returns whether any instance accepts traffic.
    pub(super) fn has_traffic(&self) -> bool {
        self.accepting > 0
    }
}
