//! Tracks which registrations of a service share an address, because a change to one of them can
//! hide or reveal the others.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::registry::Protocol;
use roost_core::types::ZnodePath;

use super::dubbo_filter::{DubboFilter, Standing};
use super::instances::{Address, Registered};
use super::labels::LabelBudget;
use super::view::ServiceView;

/// The registrations of a service, indexed by address.
#[derive(Default)]
pub(crate) struct RegisteredAddresses {
    /// The address of each registration.
    pub(super) by_path: BTreeMap<ZnodePath, Address>,
    /// The registrations at each address. Clients see only some of them.
    by_address: BTreeMap<Address, BTreeSet<ZnodePath>>,
    /// The clients' protocol. Without one, `dubbo_filter` stays empty.
    protocol: Option<Protocol>,
    dubbo_filter: DubboFilter,
}

impl RegisteredAddresses {
    pub(super) fn for_clients_of(protocol: Option<Protocol>) -> RegisteredAddresses {
        RegisteredAddresses { protocol, ..RegisteredAddresses::default() }
    }

    /// Reloads the registrations at `paths`.
    ///
    /// Returns every registration that may look different as a result, including those that share
    /// an address with a changed one. Each is paired with what clients see of it, which is `None`
    /// if it is gone or hidden. `choose` cannot rely on the labels.
    pub(crate) fn reload<'a, 'v>(
        &mut self,
        view: &'v ServiceView<'a>,
        paths: BTreeSet<ZnodePath>,
        choose: fn(Vec<Registered<'a>>) -> Vec<Registered<'a>>,
    ) -> impl Iterator<Item = (ZnodePath, Option<Registered<'a>>)> + use<'a, 'v> {
        let mut results = Vec::new();
        let mut changed = BTreeSet::new();
        // Registrations are large, so box them rather than pay for the spare room in collections.
        let mut loaded: BTreeMap<ZnodePath, Box<Registered<'a>>> = BTreeMap::new();
        let mut budget = LabelBudget::default();

        // Update the address of each dirty registration.
        for path in paths {
            if let Some(address) = self.by_path.remove(&path) {
                self.by_address.entry(address.clone()).or_default().remove(&path);
                changed.insert(address);
            }
            let Some(entry) = view.trimmed_at(path.as_str(), &mut budget) else {
                results.push((path, None));
                continue;
            };

            let address = entry.address();
            self.by_path.insert(path.clone(), address.clone());
            self.by_address.entry(address.clone()).or_default().insert(path.clone());
            changed.insert(address);
            loaded.insert(path, Box::new(entry));
        }

        // A change at one address can hide or reveal the Dubbo ports at all others.
        if let Some(protocol) = self.protocol {
            let hidden_before = self.dubbo_filter.hidden_ports();
            for address in &changed {
                let group = &self.by_address[address];
                for path in group {
                    if !loaded.contains_key(path)
                        && let Some(entry) = view.trimmed_at(path.as_str(), &mut budget)
                    {
                        loaded.insert(path.clone(), Box::new(entry));
                    }
                }

                let entries = group.iter().filter_map(|path| loaded.get(path));
                let ports = entries.map(|entry| (entry.dubbo_port, Standing::of(entry, protocol)));
                self.dubbo_filter.set(address, ports);
            }
            changed.extend(self.dubbo_filter.affected_since(hidden_before).cloned());
        }

        // Decide again which registrations are visible at each affected address.
        for address in changed {
            let group = &self.by_address[&address];
            let registered = group.iter().filter_map(|path| {
                let entry = loaded.remove(path).map(|entry| *entry);
                entry.or_else(|| view.trimmed_at(path.as_str(), &mut budget))
            });
            let chosen = choose(registered.collect());
            if !self.dubbo_filter.hides(&address) {
                loaded
                    .extend(chosen.into_iter().map(|entry| (entry.path.clone(), Box::new(entry))));
            }

            results.extend(group.iter().map(|path| (path.clone(), loaded.remove(path))));
            if group.is_empty() {
                self.by_address.remove(&address);
            }
        }

        results.into_iter().map(|(path, entry)| (path, entry.map(|entry| view.with_labels(*entry))))
    }
}
