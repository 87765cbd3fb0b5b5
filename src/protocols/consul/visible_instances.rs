//! Aggregates and indexes over all instances, in Consul's model.
//!
//! They keep the cost of a query across all services proportional to its response, and make a
//! blocking query cheap while nothing relevant changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use roost_core::registry::{CheckStatus, Protocol};
use roost_core::types::{ZnodePath, Zxid, hash};

use super::model::CatalogEntry;
use crate::services::{Projection, Registered, ServiceIndex};

/// An instance's service name and path.
type Key = (Arc<str>, ZnodePath);

/// The memory that an instance takes in the indexes if it is alone on its host, in bytes.
const INDEXED_BYTES: usize = 600;
/// The memory that each of its tags takes there if no other instance has it, in bytes.
const INDEXED_TAG_BYTES: usize = 100;

/// The indexes for one group of clients that can see the same instances.
#[derive(Default)]
pub(super) struct VisibleInstances {
    /// The number of instances per service and tag. The tag `None` counts all instances of the
    /// service.
    tags: BTreeMap<(Arc<str>, Option<String>), u64>,

    /// The instances by Consul node name.
    hosts: BTreeMap<String, Host>,
    /// The instances by each of their `agent_addresses`.
    by_agent_address: BTreeMap<String, BTreeMap<Key, Arc<CatalogEntry>>>,
    /// Instances with at least one check that is not passing.
    not_passing: BTreeMap<Key, Arc<CatalogEntry>>,
    pub(super) digests: Digests,
}

/// The instances on one Consul node.
#[derive(Default)]
struct Host {
    entries: BTreeMap<Key, Arc<CatalogEntry>>,
    digests: Digests,
}

/// Order-independent hashes over a set of instances. A blocking query compares them to tell whether
/// its response may have changed.
#[derive(Clone, Copy, Default)]
pub(super) struct Digests {
    /// Covers the registration data, but not the checks.
    pub(super) registrations: u64,
    /// Covers everything, including the checks.
    pub(super) checks: u64,
}

impl Projection for VisibleInstances {
    type Instance = CatalogEntry;
    type Answer = ();

    const PROTOCOL: Option<Protocol> = Some(Protocol::Consul);

    fn instance(service: &str, registered: &Registered<'_>) -> CatalogEntry {
        CatalogEntry::new(service, registered)
    }

    fn heap_bytes(entry: &CatalogEntry) -> usize {
        entry.heap_bytes() + INDEXED_BYTES + entry.instance.tags.len() * INDEXED_TAG_BYTES
    }

    fn chosen(registered: Vec<Registered<'_>>) -> Vec<Registered<'_>> {
        Registered::select_by_consul_id(registered, Self::PROTOCOL)
    }

    fn note_instance(&mut self, _: Zxid, key: &Key, entry: Arc<CatalogEntry>, is_present: bool) {
        // Adds or subtracts the entry's contribution. A wrapping sum does not depend on the order
        // of the changes.
        let adjust = |sum: &mut u64, number: u64| {
            *sum = if is_present { sum.wrapping_add(number) } else { sum.wrapping_sub(number) };
        };
        let registration_hash = hash(&(&entry.instance, entry.create_index));
        let entry_hash = hash(&*entry);
        let host = self.hosts.entry(entry.instance.node.clone()).or_default();
        for digests in [&mut self.digests, &mut host.digests] {
            adjust(&mut digests.registrations, registration_hash);
            adjust(&mut digests.checks, entry_hash);
        }

        // The extra `None` tag counts all instances of the service, including those without tags.
        for tag in entry.instance.tags.iter().cloned().map(Some).chain([None]) {
            let tag = (key.0.clone(), tag);
            let count = self.tags.entry(tag.clone()).or_default();
            adjust(count, 1);
            if *count == 0 {
                self.tags.remove(&tag);
            }
        }

        host.entries.remove(key);
        if is_present {
            host.entries.insert(key.clone(), entry.clone());
        }
        if host.entries.is_empty() {
            self.hosts.remove(&entry.instance.node);
        }

        for address in &entry.instance.agent_addresses {
            let entries = self.by_agent_address.entry(address.clone()).or_default();
            entries.remove(key);
            if is_present {
                entries.insert(key.clone(), entry.clone());
            }
            if entries.is_empty() {
                self.by_agent_address.remove(address);
            }
        }

        self.not_passing.remove(key);
        if is_present && entry.status() != CheckStatus::Passing {
            self.not_passing.insert(key.clone(), entry);
        }
    }
}

impl VisibleInstances {
    /// Returns the digests of the instances on `host`.
    pub(super) fn host_digests(&self, host: &str) -> Digests {
        self.hosts.get(host).map(|host| host.digests).unwrap_or_default()
    }

    /// Returns every service that has instances, with the union of their tags.
    pub(super) fn tags(&self) -> BTreeMap<String, Vec<String>> {
        let mut services = BTreeMap::<String, Vec<String>>::new();
        for (service, tag) in self.tags.keys() {
            services.entry(service.to_string()).or_default().extend(tag.clone());
        }
        services
    }

    pub(super) fn not_passing(&self) -> Vec<Arc<CatalogEntry>> {
        self.not_passing.values().cloned().collect()
    }

    /// Returns one instance per host, from among those that `is_wanted` accepts.
    pub(super) fn one_per_host(
        &self,
        is_wanted: impl Fn(&CatalogEntry) -> bool,
    ) -> Vec<Arc<CatalogEntry>> {
        self.hosts
            .values()
            .filter_map(|host| host.entries.values().find(|it| is_wanted(it)).cloned())
            .collect()
    }

    pub(super) fn on_host(&self, host: &str) -> Vec<Arc<CatalogEntry>> {
        self.hosts.get(host).into_iter().flat_map(|host| host.entries.values().cloned()).collect()
    }

    /// Returns the instances of the host that sends its requests from `address`.
    pub(super) fn on_agent(&self, address: &str) -> Vec<Arc<CatalogEntry>> {
        let mut entries = self.on_host(address);
        let others = self.by_agent_address.get(address).into_iter().flat_map(BTreeMap::values);
        entries.extend(others.cloned());
        entries
    }
}

/// Returns all visible instances, ordered by service name.
pub(super) fn all(index: &ServiceIndex<VisibleInstances>) -> Vec<Arc<CatalogEntry>> {
    let services = index.projection.tags.keys().filter(|(_, tag)| tag.is_none());
    services.flat_map(|(name, _)| index.instances(name)).cloned().collect()
}
