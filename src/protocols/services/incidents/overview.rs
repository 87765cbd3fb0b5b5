use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;

use roost_core::api::{Cause, LabelShare, ServiceInstances};
use roost_core::limits::{GLANCE_READERS_MAX, STANDINGS_KNOWN_MAX};
use roost_core::registry::{Health, STATUS_DEFAULT, StatusSource};
use roost_core::tree::Tree;
use roost_core::types::{AclId, Zxid};

use super::condition::{Fleet, InstanceProblem, ServiceCondition};
use super::grouping::LABELS;
use crate::services::discovery::{Selection, ServiceView};

const VERSION: &str = "version";
const OUT: &str = "out_of_service";
const STARTING: &str = "starting";

/// A summary of a service's instances. Each instance is counted once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServiceOverview {
    pub(crate) instances: ServiceInstances,
    /// The number of out-of-service instances that reported that status themselves.
    pub(crate) failed: u64,
    pub(crate) hosts: BTreeSet<String>,
    /// The number of instances without a problem.
    pub(super) healthy: u64,

    /// The number of those healthy instances for each label and value.
    pub(super) labels: BTreeMap<(&'static str, String), u64>,
    /// Whether any instance is starting, and so will receive traffic soon.
    pub(crate) is_starting: bool,
    /// Whether any instance receives traffic or is starting. Health does not matter here, because
    /// consumers fall back to unhealthy instances if there are no others.
    pub(crate) is_served: bool,
    /// When a registration last changed, in ms since the Unix epoch.
    pub(crate) changed_ms: u64,
}

impl ServiceOverview {
    /// Returns the number of instances whose registrations could be parsed.
    pub(super) fn total(&self) -> u64 {
        let ServiceInstances { up, suspect, unhealthy, moving, out, .. } = self.instances;
        up + suspect + unhealthy + moving + out
    }

    /// Summarizes the instances of `service`. Runs in O(instances).
    fn new(service: &ServiceView<'_>) -> ServiceOverview {
        let mut overview = ServiceOverview::default();
        for (main, _) in service.instances().all {
            // An instance that an operator has taken out of service has not failed.
            let is_failed = main.instance.status == OUT
                && main.health.0 == Health::Healthy
                && main.status_by != StatusSource::Operator;
            let instance = main.instance;
            let health = main.health.0;
            let wants_traffic = instance.wants_traffic();
            let is_out = [STATUS_DEFAULT, OUT].contains(&&*instance.status);
            overview.failed += u64::from(is_failed);

            let counter = match health {
                // The view omits dead instances, so `Gone` does not occur here.
                Health::Unhealthy | Health::Gone => &mut overview.instances.unhealthy,
                Health::Suspect => &mut overview.instances.suspect,
                Health::Healthy if wants_traffic => &mut overview.instances.up,
                Health::Healthy if is_out => &mut overview.instances.out,
                Health::Healthy => &mut overview.instances.moving,
            };
            *counter += 1;

            overview.is_starting |= instance.status == STARTING;
            overview.is_served |= wants_traffic || instance.status == STARTING;
            overview.changed_ms = overview.changed_ms.max(main.stat.mtime_ms);
            overview.hosts.insert(instance.host.clone());

            if health == Health::Healthy {
                overview.healthy += 1;
                for label in LABELS {
                    if let Some(value) = instance.metadata.get(label) {
                        *overview.labels.entry((label, value.clone())).or_default() += 1;
                    }
                }
            }

            let version = instance.metadata.get(VERSION).or(instance.release.as_ref());
            if let Some(version) = version.filter(|version| !version.is_empty()) {
                let share = overview.instances.versions.entry(version.clone()).or_default();
                share.instances += 1;
                if wants_traffic && health != Health::Unhealthy {
                    share.weight += u64::from(instance.weight);
                }
            }
        }

        overview
    }
}

impl Fleet<'_> {
    /// Breaks down a service's instances by the value of `label`. Instances without the label are
    /// counted under the empty string. Runs in O(problems of all services).
    pub(crate) fn by_label(
        &self,
        service: &ServiceCondition<'_>,
        label: &str,
    ) -> BTreeMap<String, LabelShare> {
        let mut shares: BTreeMap<String, LabelShare> = BTreeMap::new();
        if let Some(overview) = &service.overview {
            let mut unlabelled = overview.healthy;
            for ((_, value), count) in
                overview.labels.iter().filter(|((name, _), _)| *name == label)
            {
                shares.entry(value.clone()).or_default().healthy = *count;
                unlabelled -= count;
            }
            if unlabelled > 0 {
                shares.entry(String::new()).or_default().healthy = unlabelled;
            }
        }

        let is_relevant = |candidate: &&InstanceProblem| {
            std::ptr::eq(&self.services[candidate.service], service)
                && matches!(candidate.cause, Cause::Died | Cause::Silent | Cause::Unhealthy)
        };
        for problem in self.problems.iter().filter(is_relevant) {
            let value = self.claim(problem).and_then(|claim| claim.labels.get(label).cloned());
            shares.entry(value.unwrap_or_default()).or_default().troubled += 1;
        }

        shares
    }
}

/// Caches service overviews separately for each set of read permissions, so that only changed
/// services are read again.
#[derive(Default)]
pub(crate) struct OverviewCache(Mutex<HashMap<ViewerRights, Arc<Mutex<OverviewsByService>>>>);

/// The patterns that a client may read (`None` for everything), and its identities as far as ACLs
/// are concerned.
type ViewerRights = (Option<BTreeSet<String>>, BTreeSet<AclId>);
/// The cached overviews, keyed by namespace and service name.
type OverviewsByService = HashMap<(Arc<str>, Arc<str>), CachedOverview>;

#[derive(Clone)]
struct CachedOverview {
    /// The revision and checksum of the service's lists when the overview was computed.
    state: (Zxid, u64),
    overview: Arc<ServiceOverview>,
}

/// Provides the overviews of services for one client and one state of the tree.
pub(super) struct OverviewReader<'a> {
    tree: &'a Tree,
    authority: &'a [AclId],
    cache: Arc<Mutex<OverviewsByService>>,
}

impl<'a> OverviewReader<'a> {
    pub(super) fn new(
        overviews: &OverviewCache,
        tree: &'a Tree,
        authority: &'a [AclId],
    ) -> OverviewReader<'a> {
        let readable = tree.access().readable_patterns(authority, |_| true);
        let readable = readable.map(|entries| entries.into_iter().map(str::to_owned).collect());
        let rights: ViewerRights = (readable, tree.read_identities(authority));

        let mut entries = overviews.0.lock();
        if entries.len() >= GLANCE_READERS_MAX && !entries.contains_key(&rights) {
            entries.clear();
        }
        let cache = entries.entry(rights).or_default().clone();
        drop(entries);

        let is_full = cache.lock().len() >= STANDINGS_KNOWN_MAX;
        if is_full {
            cache.lock().clear();
        }
        OverviewReader { tree, authority, cache }
    }

    /// Returns the overview of a service, or `None` if the client may not read all of it.
    pub(super) fn get(&self, namespace: &str, name: &str) -> Option<Arc<ServiceOverview>> {
        let selection = Selection::new(namespace, name);
        let service = ServiceView::new(self.tree, self.authority, selection).ok()?;
        let state = service.revision_and_checksum(true);

        let key = (Arc::from(namespace), Arc::from(name));
        let cached = self.cache.lock().get(&key).cloned();
        if let Some(cached) = cached.filter(|cached| cached.state == state) {
            return Some(cached.overview);
        }

        let overview = Arc::new(ServiceOverview::new(&service));
        self.cache.lock().insert(key, CachedOverview { state, overview: overview.clone() });
        Some(overview)
    }
}
