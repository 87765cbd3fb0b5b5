//! Keeps the failover instances of all services up to date, by planning again for those that have
//! changed.
//!
//! The plan depends only on the tree and on a few timers. A new leader starts with a new planner,
//! which examines every service once and restarts the timers.

use std::collections::{BTreeMap, BTreeSet};

use super::dubbo::{DubboZnode, MissingDubboZnodes};
use super::export::is_shareable;
use super::failover::{self, ServiceId, ServiceMemory, failover_policy};
use super::health::staleness_changes;
use super::records::EVACUATIONS;
use super::topology::Topology;
use super::transactions::order_plan;
use crate::api::{EmptiedFilters, StayingService};
use crate::policy::{self, Kind};
use crate::registry::health_record_target;
use crate::system::{EFFECTS, Effect, LINKS, TOMBSTONES, copy_site, split_namespace};
use crate::tree::Tree;
use crate::types::{Feature, ImportChange, ZnodePath};

/// The number of copies after which a plan leaves the marking of further services to the next one,
/// so that a large site that falls silent does not delay failover.
const STALENESS_CHANGES_PER_PLAN: usize = 512;

/// A change, and the site in whose name it is made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteChange {
    /// The site that the znode is imported from, or this site for a withdrawal.
    pub site: String,
    /// The change.
    pub change: ImportChange,
}

/// Plans failover instances and the effects of evacuations.
#[derive(Default)]
pub struct FailoverPlanner {
    /// The state for which the last plan was made.
    planned: Option<Tree>,
    /// What is remembered about the services that other sites or an evacuation affect.
    services: BTreeMap<ServiceId, ServiceMemory>,
    /// The lists that have lost the instances of each evacuated site.
    vacated: BTreeMap<String, BTreeSet<ZnodePath>>,
    /// The services whose copies may still have to be marked as stale or as current.
    unmarked: BTreeSet<ServiceId>,
}

impl FailoverPlanner {
    /// Returns the changes that `tree` needs at `now_ms` on the cluster clock. They must be applied
    /// in order and before the next call, or else followed by [`FailoverPlanner::invalidate`].
    pub fn plan(&mut self, tree: &Tree, now_ms: u64) -> Vec<SiteChange> {
        let topology = Topology::read(tree, now_ms);
        let matters =
            |service: &ServiceId, entry: &ZnodePath| self.matters(tree, &topology, service, entry);
        let changed = self.planned.as_ref().and_then(|it| changed_services(it, tree, matters));
        let mut changes = Vec::new();

        let has_new_overrides = self.planned.as_ref().is_some_and(|it| overrides_differ(it, tree));
        let is_due = |memory: &ServiceMemory| {
            memory.due_ms.is_some_and(|due_ms| due_ms <= now_ms)
                || (has_new_overrides && memory.has_stopped_instances)
        };
        let is_complete = changed.is_none();
        let mut services = changed.unwrap_or_else(|| all_services(tree));
        let remembered = self.services.iter().filter(|(_, memory)| is_complete || is_due(memory));
        services.extend(remembered.map(|(service, _)| service.clone()));

        if is_complete || topology.remote.iter().any(|site| site.has_stale_copies) {
            self.unmarked.extend(services.iter().cloned());
        }

        let mut dubbo = MissingDubboZnodes::new(tree);
        for service in services {
            let mut memory = self.services.remove(&service).unwrap_or_default();
            let planned = failover::plan(tree, &topology, &service, &mut memory, &mut dubbo);
            changes.extend(planned);
            if memory != ServiceMemory::default() {
                self.services.insert(service, memory);
            }
        }

        // A list can be deleted while it is withdrawn.
        if is_complete {
            let deleted =
                tree.withdrawn_lists().filter(|it| tree.services().list(it.as_str()).is_none());
            changes.extend(deleted.map(|list| SiteChange {
                site: topology.own_name.clone(),
                change: ImportChange::Reinstate { list },
            }));
        }

        self.vacated.retain(|site, _| topology.is_remote_evacuated(site));
        for SiteChange { site, change } in &changes {
            if let ImportChange::Remove { path } = change
                && topology.is_remote_evacuated(site)
            {
                self.vacated.entry(site.clone()).or_default().extend(path.parent());
            }
        }

        order_plan(&mut changes);

        let limit = changes.len() + STALENESS_CHANGES_PER_PLAN;
        while tree.has(Feature::SiteHealth)
            && changes.len() < limit
            && let Some(service) = self.unmarked.pop_first()
        {
            changes.extend(staleness_changes(tree, &topology, &service));
        }

        self.planned = Some(tree.clone());
        changes
    }

    /// Returns whether a change to one `entry` of `service` can change the plan.
    fn matters(
        &self,
        tree: &Tree,
        topology: &Topology,
        service: &ServiceId,
        entry: &ZnodePath,
    ) -> bool {
        let sufficiency = self.services.get(service).and_then(|it| it.sufficiency.as_ref());
        let Some(sufficiency) = sufficiency else { return true };

        let site = copy_site(entry.as_str());
        let is_stale =
            topology.remote.iter().any(|it| it.has_stale_copies && site == Some(&*it.name));

        // The entry may be in a new list, to which another policy applies.
        is_stale
            || !sufficiency.survives(tree, entry)
            || failover_policy(tree, topology, service).as_ref() != Some(&sufficiency.policy)
    }

    /// Makes the next plan examine every service, because the last one may not have been applied.
    pub fn invalidate(&mut self) {
        self.planned = None;
    }

    /// Returns the lists from which the evacuation of the linked `site` has removed instances.
    pub fn vacated_lists(&self, site: &str) -> Vec<ZnodePath> {
        self.vacated.get(site).into_iter().flatten().cloned().collect()
    }

    /// Returns the services that still send traffic to the evacuated `site`.
    pub fn staying(&self, site: &str) -> Vec<StayingService> {
        let staying = self.services.iter().filter_map(|((namespace, name), memory)| {
            let reason = memory.staying.get(site)?.clone();
            Some(StayingService { namespace: namespace.clone(), service: name.clone(), reason })
        });
        staying.collect()
    }

    /// Returns the tags and clusters that have no instances while `site` is evacuated.
    pub fn emptied(&self, site: &str) -> Vec<EmptiedFilters> {
        let emptied = self.services.iter().filter_map(|((namespace, name), memory)| {
            let filters = memory.emptied.get(site)?.clone();
            Some(EmptiedFilters { namespace: namespace.clone(), service: name.clone(), filters })
        });
        emptied.collect()
    }
}

/// Returns the local service that `name` in `namespace` belongs to, which differs for a copy.
fn local_service(namespace: &str, name: &str) -> Option<ServiceId> {
    let namespace = namespace.rsplit_once('@').map_or(namespace, |(local, _)| local);
    is_shareable(namespace).then(|| (namespace.to_owned(), name.to_owned()))
}

pub(super) fn all_services(tree: &Tree) -> BTreeSet<ServiceId> {
    let services = tree.services().all_after(None);
    services.filter_map(|(namespace, name, _)| local_service(namespace, name)).collect()
}

/// Returns whether an override was set or removed between the two states.
fn overrides_differ(before: &Tree, tree: &Tree) -> bool {
    let mut changed = tree.changed_since(before).into_iter().flatten();
    changed.any(|path| matches!(policy::parse_path(path.as_str()), Some((Kind::Overrides, _))))
}

/// Returns the services that have changed since `before`, or `None` if any service may be affected.
/// `matters` decides whether a change to one entry of a service counts.
fn changed_services(
    before: &Tree,
    tree: &Tree,
    matters: impl Fn(&ServiceId, &ZnodePath) -> bool,
) -> Option<BTreeSet<ServiceId>> {
    if before.feature_level() != tree.feature_level() {
        return None;
    }

    let mut services = BTreeSet::new();
    for path in tree.changed_since(before)? {
        let parent = path.parent_str().unwrap_or_default();
        let policy = policy::parse_path(path.as_str());
        if [LINKS, EVACUATIONS, TOMBSTONES].contains(&parent)
            || matches!(policy, Some((Kind::Failover | Kind::Admission | Kind::Layout, _)))
        {
            return None;
        }

        if let Some(dubbo) = DubboZnode::at(path.as_str()) {
            let (namespace, _) = split_namespace(path.as_str());
            for znode in [before, tree].into_iter().filter_map(|it| it.get(path.as_str())) {
                let applications = dubbo.applications(znode.bytes());
                services.extend(applications.iter().filter_map(|it| local_service(namespace, it)));
            }
        }

        // The readers of a folder decide whether it can take protected instances.
        let versions = before.get(path.as_str()).zip(tree.get(path.as_str()));
        if versions.is_some_and(|(old, new)| old.acl() != new.acl()) {
            return None;
        }

        // A change to a health or effect record is a change to its instance.
        let target = match parent {
            EFFECTS => Effect::target_path(path),
            _ => health_record_target(path.as_str()),
        };
        let entry = target.as_ref().unwrap_or(path);
        if let Some((list, _)) = tree.layouts().entry_at(entry)
            && let Some(service) = local_service(list.namespace, &list.service)
            && !services.contains(&service)
            && matters(&service, entry)
        {
            services.insert(service);
        }
    }

    Some(services)
}
