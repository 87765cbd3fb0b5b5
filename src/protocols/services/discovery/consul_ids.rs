//! Chooses which of the Consul instances at one address Consul and DNS clients see.
//!
//! Consul identifies an instance by its ID, so one address can have several: a TCP and a UDP
//! listener, or the targets of an exporter. But an application that gets a new ID whenever it
//! starts also leaves several behind. An instance is therefore hidden only if there is evidence
//! that a newer one has replaced it.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use roost_core::registry::{CheckedService, Health, Protocol, is_protocol_specific_key};
use roost_core::types::hash;

use super::instances::Registered;

/// How the ID of a copy that `roost mirror` has registered begins.
const COPY_PREFIX: &str = "roost-mirror-";

/// What the instances that are newer than the current one have registered, as hashes.
#[derive(Default)]
struct Successors {
    ids: BTreeSet<u64>,
    tags: BTreeSet<u64>,
    definitions: BTreeSet<u64>,
}

impl Successors {
    /// Returns whether one of the successors has replaced `entry`, and adds `entry` to them.
    fn replace(&mut self, entry: &Registered<'_>, checked: &CheckedService) -> bool {
        let is_copy =
            checked.id.starts_with(COPY_PREFIX) && checked.id.ends_with(&entry.instance.addr());
        let is_outdated_copy = is_copy && !self.ids.is_empty();
        let has_same_id = !self.ids.insert(hash(&checked.id));
        let has_same_tags = !self.tags.insert(hash(&checked.tags));

        // A stopped process misses its TTL. Its probes keep passing, because of its successor.
        let is_leftover = if checked.has_ttl() {
            has_same_tags && entry.health.0 == Health::Unhealthy
        } else {
            definition(entry, checked).is_some_and(|it| !self.definitions.insert(it))
        };
        has_same_id || is_outdated_copy || is_leftover
    }
}

/// Returns a hash of what an instance keeps when it restarts, or `None` if it has no probes.
fn definition(entry: &Registered<'_>, checked: &CheckedService) -> Option<u64> {
    let probes: Vec<&String> = checked.checks.iter().filter_map(|it| it.probe.as_ref()).collect();
    if probes.is_empty() {
        return None;
    }

    // An application that asks for the removal of its dead instances expects to leave some behind.
    // Its metadata can differ at every start, whereas that of an exporter's target identifies it.
    if checked.checks.iter().any(|check| check.deregister_after_ms.is_some()) {
        return Some(hash(&(&checked.tags, probes)));
    }

    // Read the metadata again, because `entry` may have been trimmed.
    let data = entry.tree.registered(entry.path)?;
    let metadata = data["metadata"].as_object()?.iter();
    let metadata = metadata.filter(|(key, _)| !is_protocol_specific_key(key));
    let metadata: Vec<_> = metadata.map(|(key, value)| (key, value.as_str())).collect();
    Some(hash(&(&checked.tags, metadata, probes)))
}

impl<'a> Registered<'a> {
    /// Like [`Registered::select_visible`], but keeps Consul instances with different IDs apart,
    /// and includes those that have no port.
    pub(crate) fn select_by_consul_id(
        mut registered: Vec<Registered<'a>>,
        protocol: Option<Protocol>,
    ) -> Vec<Registered<'a>> {
        let is_consul = |entry: &Registered<'_>| entry.protocol() == Protocol::Consul;
        let is_alive = |entry: &Registered<'_>| entry.health.0 != Health::Gone;
        let is_preferred = protocol == Some(Protocol::Consul)
            && registered.iter().any(|entry| is_consul(entry) && is_alive(entry));
        if !is_preferred && !registered.iter().all(is_consul) {
            return Registered::select_visible(registered, protocol);
        }

        registered.retain(is_consul);
        if registered.len() == 1 || registered.iter().any(|entry| entry.instance.port == 0) {
            return registered;
        }
        if registered.iter().any(is_alive) {
            registered.retain(is_alive);
        }

        registered.sort_by_key(|entry| Reverse(entry.stat.czxid));
        let mut successors = Successors::default();
        registered.retain(|entry| {
            entry.checked.as_ref().is_none_or(|checked| !successors.replace(entry, checked))
        });
        registered
    }
}
