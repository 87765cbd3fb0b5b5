//! Counts a service's instances across all of its layouts, for reports. No replicated rule depends
//! on these counts.

use std::collections::BTreeSet;

use crate::registry::{
    DUBBO_APPLICATION, EntryError, Health, Instance, List, mapping_path, parse_mapping,
};
use crate::tree::Tree;
use crate::types::ZnodePath;

/// The number of entries in each list that decide whether a service has a private format.
const FORMAT_SAMPLE_SIZE: usize = 16;

impl Tree {
    /// Returns whether the consumers of a service get any instance. Takes O(unparsable and dead
    /// entries).
    pub fn has_instances(&self, namespace: &str, service: &str) -> bool {
        self.listed_instances(namespace, service).next().is_some()
    }

    /// Returns how many addresses the consumers of a service get. Parses all of its entries.
    pub fn count_instances(&self, namespace: &str, service: &str) -> u64 {
        let instances = self.listed_instances(namespace, service);
        BTreeSet::from_iter(instances.map(|instance| (instance.host, instance.port))).len() as u64
    }

    /// Returns whether a service has lost an instance, now that the entry at `path` is gone.
    ///
    /// An entry that cannot be parsed counts as an instance in a private format, unless the service
    /// has entries that can be parsed.
    pub fn is_lost_instance(&self, path: &ZnodePath, data: Option<&[u8]>) -> bool {
        let Some((list, _)) = self.layouts().entry_at(path) else { return false };

        match self.parse_entry(&list, path, data) {
            Ok(_) => true,
            Err(EntryError::Contender | EntryError::Misnamed) => false,
            Err(_) => !self.occupied_lists(list.namespace, &list.service).into_iter().any(|list| {
                self.entries_in(list).take(FORMAT_SAMPLE_SIZE).any(|entry| entry.is_ok())
            }),
        }
    }

    /// Returns whether `data` at `path` may be an instance in a format that roost cannot parse.
    pub fn is_private_entry(&self, path: &ZnodePath, data: Option<&[u8]>) -> bool {
        let Some((list, _)) = self.layouts().entry_at(path) else { return false };

        self.parse_entry(&list, path, data)
            .is_err_and(|err| !matches!(err, EntryError::Contender | EntryError::Misnamed))
    }

    /// Returns how many [private entries](Tree::is_private_entry) of `list` belong to a session.
    /// The others are more likely settings than instances.
    pub fn count_private_entries(&self, list: &str) -> u64 {
        let children = self.get(list).into_iter().flat_map(|znode| znode.children());
        let private = children.filter(|path| {
            self.get(path.as_str()).is_some_and(|znode| {
                znode.ephemeral_owner().is_some() && self.is_private_entry(path, znode.bytes())
            })
        });
        private.count() as u64
    }

    /// Iterates over the live registrations of a service, including those of the Dubbo applications
    /// that provide it.
    fn listed_instances(&self, namespace: &str, service: &str) -> impl Iterator<Item = Instance> {
        let mapping = mapping_path(namespace, service).ok();
        let mapping = mapping.and_then(|path| self.get(path.as_str())?.bytes());
        let of_applications = parse_mapping(mapping.unwrap_or_default())
            .into_iter()
            .flat_map(move |application| self.occupied_lists(namespace, &application))
            .flat_map(move |list| self.instances_in(list))
            .filter(|instance| instance.layout == DUBBO_APPLICATION);

        let lists = self.occupied_lists(namespace, service).into_iter();
        lists.flat_map(move |list| self.instances_in(list)).chain(of_applications)
    }

    /// Returns the instance lists of a service that have live entries.
    fn occupied_lists(&self, namespace: &str, service: &str) -> Vec<&ZnodePath> {
        let lists = self.services().lists(namespace, service).iter().filter(|path| {
            self.services().list(path.as_str()).is_some_and(|state| state.entries > 0)
                && self
                    .layouts()
                    .list_at(path.as_str())
                    .is_some_and(|it| it.category.is_instances())
        });
        lists.collect()
    }

    fn instances_in(&self, list: &ZnodePath) -> impl Iterator<Item = Instance> {
        self.entries_in(list).flatten()
    }

    /// Parses the live entries of `list`.
    fn entries_in(&self, list: &ZnodePath) -> impl Iterator<Item = Result<Instance, EntryError>> {
        let children = self.get(list.as_str()).into_iter().flat_map(|znode| znode.children());
        children.filter_map(move |path| {
            let (list, _) = self.layouts().entry_at(path)?;
            let znode = self.get(path.as_str())?;
            if !self.is_entry(list.layout, path.name(), znode)
                || self.health(path, znode.czxid).0 == Health::Gone
            {
                return None;
            }
            Some(self.parse_entry(&list, path, znode.bytes()))
        })
    }

    /// Parses an instance, including a Consul instance that has no port.
    fn parse_entry(
        &self,
        list: &List<'_>,
        path: &ZnodePath,
        data: Option<&[u8]>,
    ) -> Result<Instance, EntryError> {
        let parsed = self.layouts().parse_instance(list, path.name(), data);
        parsed.or_else(|err| Instance::parse_without_port(data).ok_or(err))
    }
}
