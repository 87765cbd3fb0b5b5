use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use imbl::OrdMap;
use parking_lot::Mutex;

use roost_cluster::node::{Node, on_behalf};
use roost_core::api::{Cause, LabelShare, ServiceInstances};
use roost_core::limits::{GLANCE_READERS_MAX, STANDINGS_KNOWN_MAX};
use roost_core::tree::Tree;
use roost_core::types::{AclId, ZnodePath, Zxid};

use super::condition::{Fleet, InstanceProblem, ServiceCondition};
use super::tally::InstanceTally;
use crate::services::discovery::delta::RecentChanges;
use crate::services::discovery::{Selection, ServiceView, view};

/// The number of registrations from which a service's tally is kept and updated. A smaller service
/// is quick to read again, and its tally is not worth the memory.
const TALLIED_REGISTRATIONS_MIN: usize = 64;
/// How long a tally is updated before it is counted from scratch, in ms. That picks up changes that
/// cause no event, such as a new ACL on a registration.
const RECOUNT_INTERVAL_MS: u64 = 600_000;

/// A summary of a service's instances. Each instance is counted once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServiceOverview {
    pub(crate) instances: ServiceInstances,
    /// The number of entries that cannot be parsed, and that consumers therefore do not get.
    pub(super) unparsable: u64,
    /// The number of entries that the client may not read.
    pub(super) unreadable: u64,
    /// The number of out-of-service instances that reported that status themselves.
    pub(crate) failed: u64,
    /// The number of instances that are in service, but have a check that reports a warning.
    pub(crate) warning: u64,
    /// The instances that are failing a check without a health record that says so, and since when,
    /// in ms since the Unix epoch.
    pub(super) failed_checks: OrdMap<ZnodePath, u64>,
    /// The number of instances on each host. Successive overviews share most of this map.
    pub(crate) hosts: OrdMap<String, u64>,
    /// The number of instances without a problem.
    pub(super) healthy: u64,

    /// The number of those healthy instances for each label and value.
    pub(super) labels: BTreeMap<(&'static str, String), u64>,
    /// The number of instances that have a port and want traffic, whatever their health.
    pub(super) callable: u64,
    /// Whether any instance is starting, and so will receive traffic soon.
    pub(crate) is_starting: bool,
    /// Whether any instance receives traffic or is starting. Health does not matter here, because
    /// consumers fall back to unhealthy instances if there are no others.
    pub(crate) is_served: bool,
    /// Whether all of the service's traffic goes to failover instances from other sites.
    pub(crate) is_failover_only: bool,
    /// When a registration last changed, in ms since the Unix epoch.
    pub(crate) changed_ms: u64,
}

impl ServiceOverview {
    /// Returns the number of instances whose registrations could be parsed.
    pub(super) fn total(&self) -> u64 {
        let ServiceInstances { up, suspect, unhealthy, moving, out, .. } = self.instances;
        up + suspect + unhealthy + moving + out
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
/// services are read again, and of large services only the changed registrations.
pub(crate) struct OverviewCache {
    node: Node,
    by_rights: Mutex<HashMap<ViewerRights, Arc<Mutex<OverviewsByService>>>>,
    /// Held during [`OverviewCache::count_callable`]. Concurrent calls would find the tally in use,
    /// and count from scratch.
    counting: Mutex<()>,
}

impl OverviewCache {
    pub(crate) fn new(node: Node) -> OverviewCache {
        OverviewCache { node, by_rights: Mutex::default(), counting: Mutex::default() }
    }

    /// Returns how many instances of a large service want traffic, in O(changes since the last
    /// call). Returns `None` for a small service, which has no tally.
    pub(crate) fn count_callable(&self, tree: &Tree, namespace: &str, name: &str) -> Option<u64> {
        let authority = [on_behalf()];
        let reader = OverviewReader::new(self, tree, &authority);
        if !reader.is_large(namespace, name) {
            return None;
        }

        let _counting = self.counting.lock();
        Some(reader.get(namespace, name)?.callable)
    }
}

/// The patterns that a client may read (`None` for everything), and its identities as far as ACLs
/// are concerned.
type ViewerRights = (Option<BTreeSet<String>>, BTreeSet<AclId>);
/// A namespace and a service name.
type QualifiedName = (Arc<str>, Arc<str>);

#[derive(Default)]
struct OverviewsByService {
    overviews: HashMap<QualifiedName, CachedOverview>,
    /// The tallies behind the overviews of large services.
    tallies: HashMap<QualifiedName, CachedTally>,
}

#[derive(Clone)]
struct CachedOverview {
    /// The revision and checksum of the service's lists when the overview was computed.
    state: (Zxid, u64),
    overview: Arc<ServiceOverview>,
}

struct CachedTally {
    tally: InstanceTally,
    /// The state that the tally reflects.
    zxid: Zxid,
    /// When all instances were last counted, by the cluster clock.
    counted_ms: u64,
}

/// Provides the overviews of services for one client and one state of the tree.
pub(super) struct OverviewReader<'a> {
    node: Node,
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

        let mut entries = overviews.by_rights.lock();
        if entries.len() >= GLANCE_READERS_MAX && !entries.contains_key(&rights) {
            entries.clear();
        }
        let cache = entries.entry(rights).or_default().clone();
        drop(entries);

        let reader = OverviewReader { node: overviews.node.clone(), tree, authority, cache };
        let mut cache = reader.cache.lock();
        if cache.overviews.len() >= STANDINGS_KNOWN_MAX {
            cache.overviews.clear();
        }
        cache.tallies.retain(|(namespace, name), _| reader.is_large(namespace, name));
        drop(cache);
        reader
    }

    /// Returns the overview of a service, or `None` if the client may not read all of it.
    pub(super) fn get(&self, namespace: &str, name: &str) -> Option<Arc<ServiceOverview>> {
        let selection = Selection::new(namespace, name);
        let service = ServiceView::new(self.tree, self.authority, selection).ok()?;
        let state = service.revision_and_checksum(true);
        let key: QualifiedName = (Arc::from(namespace), Arc::from(name));

        let mut cache = self.cache.lock();
        let cached = cache.overviews.get(&key).cloned();
        if let Some(cached) = cached.filter(|cached| cached.state == state) {
            // Move the tally along, so that its next update needs only recent history.
            if let Some(tally) = cache.tallies.get_mut(&key) {
                tally.zxid = tally.zxid.max(self.tree.zxid());
            }
            return Some(cached.overview);
        }

        // Take the tally out of the cache, so that other readers do not wait for the update.
        let tally = cache.tallies.remove(&key);
        drop(cache);
        let tally = tally.and_then(|tally| self.update(&service, tally));
        let tally = tally.unwrap_or_else(|| CachedTally {
            tally: InstanceTally::new(&service),
            zxid: self.tree.zxid(),
            counted_ms: self.tree.cluster_ms(),
        });
        let overview = Arc::new(tally.tally.overview().clone());

        // A tally must always belong to the overview that is cached with it.
        let is_large = self.is_large(namespace, name);
        let mut cache = self.cache.lock();
        cache.overviews.insert(key.clone(), CachedOverview { state, overview: overview.clone() });
        if is_large {
            cache.tallies.insert(key, tally);
        } else {
            cache.tallies.remove(&key);
        }
        Some(overview)
    }

    fn is_large(&self, namespace: &str, name: &str) -> bool {
        let selection = Selection::new(namespace, name);
        let registrations = view::counts(self.tree, self.authority, &selection).instances;
        registrations >= TALLIED_REGISTRATIONS_MIN
    }

    /// Brings a tally to the reader's state. Returns `None` if it must be counted from scratch.
    fn update(&self, service: &ServiceView<'_>, mut cached: CachedTally) -> Option<CachedTally> {
        if self.tree.cluster_ms().saturating_sub(cached.counted_ms) >= RECOUNT_INTERVAL_MS {
            return None;
        }

        // A concurrent reader may have moved the tally past this reader's state. Reading the same
        // registrations again then moves it back.
        let since = cached.zxid.min(self.tree.zxid());
        let ServiceView { authority, selection, .. } = service;
        let past = RecentChanges::of_service(&self.node, self.tree, authority, selection, since)?;
        cached.tally.update(service, past.paths().into_iter().cloned().collect());
        cached.zxid = self.tree.zxid();
        Some(cached)
    }
}
