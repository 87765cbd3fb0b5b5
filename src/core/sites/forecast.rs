//! Tells drains and previews what a change would do to the lists of linked sites' consumers.

use std::collections::BTreeSet;

use super::export::{Exporter, is_shareable};
use super::failover::{ServiceId, failover_instances};
use super::outlook::ServiceOutlook;
use super::planner::all_services;
use super::subsets::{Attributes, describe_missing};
use super::topology::Topology;
use crate::tree::Tree;
use crate::types::ZnodePath;

/// Compares the lists before and after a change, once failover has reacted to it.
pub struct FailoverForecast<'a> {
    before: &'a Tree,
    after: &'a Tree,
    topology: Topology,
}

/// What the consumers of a service get after a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemainingInstances {
    /// The number of addresses that receive traffic. Those in other sites count only if they are
    /// known to work.
    pub count: u64,
    /// A part of the service that is left without such an address, such as `group PROD`.
    pub unserved: Option<String>,
}

/// Instances that another site would no longer import, and that it is not known to have a
/// replacement for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostExport {
    /// The importing site.
    pub site: String,
    /// The service's namespace.
    pub namespace: String,
    /// The service name.
    pub service: String,
    /// The paths of the instances in this site.
    pub instances: Vec<ZnodePath>,
    /// The number of healthy instances that the importing site is known to keep.
    pub left: u64,
}

impl<'a> FailoverForecast<'a> {
    /// Prepares the forecast for the change from `before` to `after`. Returns `None` if this site
    /// has no links.
    pub fn new(before: &'a Tree, after: &'a Tree) -> Option<FailoverForecast<'a>> {
        let topology = Topology::read(after, after.time().cluster_ms);
        (!topology.remote.is_empty()).then_some(FailoverForecast { before, after, topology })
    }

    /// Returns what remains of a service if the instances at the `leaving` paths receive no more
    /// traffic. Returns `None` if the service cannot fail over, or lists none of those instances.
    pub fn remaining(
        &self,
        namespace: &str,
        name: &str,
        leaving: &BTreeSet<&ZnodePath>,
    ) -> Option<RemainingInstances> {
        let service = (namespace.to_owned(), name.to_owned());
        let before = self.outlook(self.before, &service);
        if !is_shareable(namespace) || !before.serving().any(|it| leaving.contains(&it.path)) {
            return None;
        }

        let after = ServiceOutlook::new(self.after, &self.topology, &service, leaving);
        let working = || after.serving().filter(|it| it.site.is_none() || it.is_healthy());
        let count = working().map(|it| &it.address).collect::<BTreeSet<_>>().len() as u64;
        let offered: BTreeSet<&Attributes> = working().map(|it| &it.attributes).collect();

        let is_leaving = |index: &usize| leaving.contains(&before.candidates[*index].path);
        let unserved = before
            .subsets
            .iter()
            .filter(|subset| !subset.is_filtered() && subset.members.iter().any(is_leaving))
            .find_map(|subset| describe_missing(&subset.attributes, offered.iter().copied()));
        Some(RemainingInstances { count, unserved })
    }

    /// Returns the failover instances that services need now, but would not list afterwards. Takes
    /// O(instances).
    pub fn lost_failover_instances(&self) -> Vec<ZnodePath> {
        let mut lost = Vec::new();

        for service in all_services(self.before) {
            if failover_instances(self.before, &service).is_empty() {
                continue;
            }

            let [before, after] = [self.before, self.after].map(|tree| {
                let outlook = self.outlook(tree, &service);
                let remote = outlook.serving().filter(|it| it.site.is_some());
                remote.map(|it| it.path.clone()).collect::<BTreeSet<_>>()
            });
            lost.extend(before.difference(&after).cloned());
        }

        lost
    }

    /// Returns what other sites would lose. This site knows neither their consumers nor their
    /// policies, so it assumes that they use every instance for which they export no replacement.
    pub fn lost_exports(&self) -> Vec<LostExport> {
        let mut lost = Vec::new();
        for service in all_services(self.before) {
            let outlook = self.outlook(self.before, &service);
            let sites = self.topology.remote.iter();
            lost.extend(sites.filter_map(|site| self.lost_export(&service, &outlook, &site.name)));
        }
        lost
    }

    fn lost_export(
        &self,
        service: &ServiceId,
        outlook: &ServiceOutlook<'_>,
        site: &str,
    ) -> Option<LostExport> {
        let [before, after] = [self.before, self.after].map(|tree| Exporter::for_link(tree, site));
        let mut kept = Vec::new();
        let mut dropped = Vec::new();

        for instance in outlook.candidates.iter().filter(|it| it.is_healthy()) {
            match instance.site {
                Some(own) if own.name == site && own.is_available() => kept.push(instance),
                None if after.is_local_instance(&instance.path) => kept.push(instance),
                None if before.is_local_instance(&instance.path) => dropped.push(instance),
                _ => {}
            }
        }

        let offered: BTreeSet<&Attributes> = kept.iter().map(|it| &it.attributes).collect();
        dropped.retain(|it| !offered.iter().any(|offered| it.attributes.is_subset(offered)));

        (!dropped.is_empty()).then(|| LostExport {
            site: site.to_owned(),
            namespace: service.0.clone(),
            service: service.1.clone(),
            instances: dropped.iter().map(|it| it.path.clone()).collect(),
            left: kept.len() as u64,
        })
    }

    fn outlook(&self, tree: &Tree, service: &ServiceId) -> ServiceOutlook<'_> {
        ServiceOutlook::new(tree, &self.topology, service, &BTreeSet::new())
    }
}
