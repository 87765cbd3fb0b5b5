use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use roost_core::limits::SERVICES_PER_REQUEST_MAX;
use roost_net::threads::boxed;

use super::cache::DiskCache;
use super::follow;
use super::instance::Instance;
use super::keeper::is_permanent;
use super::list::{Origin, ServiceList};
use super::lookup::{LookupError, NotReady};
use super::merge::MergeRule;
use super::merged_list::MergedList;
use super::receipts::Receipts;
use super::registry::Registry;
use super::stale_start;
use super::warnings::WarningHandler;
use crate::client::Error;

/// Whether starting a subscription waits for the instance lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// Wait at startup until all lists are known, for at most `wait`.
    Eager {
        /// How long to wait.
        wait: Duration,
        /// Whether startup fails if a list is still unknown after `wait`, even from the disk
        /// cache.
        fail_fast: bool,
    },
    /// Do not wait. The lists are fetched in the background.
    Lazy,
}

/// Settings for a subscription.
#[derive(Clone, Debug)]
pub struct SubscriptionOptions {
    /// A directory in which to cache the latest lists, so that the application can start while the
    /// registry is down. `None` disables the cache.
    pub cache_dir: Option<PathBuf>,
    /// Whether startup waits for the lists.
    pub discovery: Discovery,
    /// How to merge the lists of several registries.
    pub merge: MergeRule,
    /// How long to keep listing instances after all of them have disappeared at once. Zero removes
    /// them immediately.
    pub guard: Duration,
    /// How often the lists are verified against the registry. Up to 40% of jitter is subtracted.
    pub compare: Duration,
}

impl Default for SubscriptionOptions {
    /// No cache, lazy discovery, union merging, a guard of 10 min, and a comparison every 50 s.
    fn default() -> SubscriptionOptions {
        SubscriptionOptions {
            cache_dir: None,
            discovery: Discovery::Lazy,
            merge: MergeRule::default(),
            guard: Duration::from_secs(600),
            compare: Duration::from_secs(50),
        }
    }
}

/// The current providers of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Providers {
    /// The instances, sorted by id. Includes those that accept no traffic.
    pub instances: Vec<Arc<Instance>>,
    /// Whether no registry currently confirms the list, because it came from the disk cache, the
    /// connection is down, or the node has lost its quorum.
    pub is_stale: bool,
    /// Whether the instances have all disappeared at once, and are only kept by the guard.
    pub is_guarded: bool,
    /// A counter that increases with every change.
    pub revision: u64,
}

impl Providers {
    /// Returns the instances that accept traffic, excluding `unhealthy` ones unless all of them
    /// are. For applications that do their own load balancing instead of using a
    /// [`ServicePool`](super::ServicePool).
    pub fn callable(&self) -> Vec<Arc<Instance>> {
        let candidates = || self.instances.iter().filter(|instance| instance.wants_traffic());
        let healthy: Vec<_> =
            candidates().filter(|instance| instance.is_healthy()).cloned().collect();
        if healthy.is_empty() { candidates().cloned().collect() } else { healthy }
    }
}

/// Keeps the instance lists of a set of services up to date in the background, from one or more
/// registries. It stops when its last clone is dropped.
#[derive(Clone, Debug)]
#[must_use = "the lists are only kept up to date while the subscription exists"]
pub struct Subscription {
    shared: Arc<SubscriptionState>,
    /// The tasks of each registry. They are aborted when the last clone is dropped.
    _tasks: Arc<JoinSet<()>>,
}

/// The state shared between a subscription's handles and its tasks.
#[derive(Debug)]
pub(super) struct SubscriptionState {
    pub(super) options: SubscriptionOptions,
    pub(super) cache: Option<DiskCache>,
    registries: Vec<Registry>,
    created_at: Instant,
    lists: Mutex<SubscribedLists>,
    /// The names of the subscribed services, sorted.
    pub(super) wanted: watch::Sender<Vec<String>>,
    /// A counter that is incremented on every change.
    changes: watch::Sender<u64>,
    /// Set if the application sends receipts to the first registry.
    receipts: OnceLock<Receipts>,
}

#[derive(Debug, Default)]
struct SubscribedLists {
    /// For each service, its list at each registry and the merged result.
    services: BTreeMap<String, (Vec<ServiceList>, MergedList)>,

    /// The state of the connection to each registry.
    streams: Vec<StreamState>,
}

#[derive(Clone, Debug, Default)]
struct StreamState {
    is_up: bool,
    /// The error from the last attempt, while the stream is down.
    error: Option<Error>,
}

impl Subscription {
    /// Returns where the first registry sends its warnings.
    pub(super) fn warnings(&self) -> WarningHandler {
        let first = self.shared.registries.first();
        first.map(|registry| registry.warnings.clone()).unwrap_or_default()
    }

    /// Subscribes to `services` at `registries`, which are given in order of priority. Must be
    /// called within a tokio runtime.
    ///
    /// With eager discovery and `fail_fast`, fails if some lists are still unknown after the wait.
    pub async fn start(
        registries: &[Registry],
        services: &[String],
        options: SubscriptionOptions,
    ) -> Result<Subscription, NotReady> {
        let discovery = options.discovery;
        let subscription = Subscription::open(registries, services, options);
        if let Discovery::Eager { wait, fail_fast } = discovery {
            let ready = subscription.ready(wait).await;
            if fail_fast {
                ready?;
            }
        }
        Ok(subscription)
    }

    /// Like [`start`](Subscription::start), but never waits for the lists.
    pub(super) fn open(
        registries: &[Registry],
        services: &[String],
        options: SubscriptionOptions,
    ) -> Subscription {
        // Ignore an unusable cache, which must not prevent startup.
        let cache = options.cache_dir.as_deref().and_then(|dir| DiskCache::open(dir).ok());
        let links = vec![StreamState::default(); registries.len()];
        let shared = Arc::new(SubscriptionState {
            options,
            cache,
            registries: registries.to_vec(),
            created_at: Instant::now(),
            lists: Mutex::new(SubscribedLists { streams: links, ..SubscribedLists::default() }),
            wanted: watch::channel(Vec::new()).0,
            changes: watch::channel(0).0,
            receipts: OnceLock::new(),
        });

        shared.add_services(services);
        let mut tasks = JoinSet::new();
        for (index, registry) in registries.iter().enumerate() {
            tasks.spawn(boxed(follow::run_subscriber(shared.clone(), index, registry.clone())));
            if registry.allows_stale() {
                tasks.spawn(boxed(stale_start::run(shared.clone(), index, registry.clone())));
            }
        }
        Subscription { shared, _tasks: Arc::new(tasks) }
    }

    /// Waits until every service's list is known, either from a registry or, during an outage, from
    /// a node without a quorum or the disk cache. Fails with the services that are still unknown
    /// after `within`.
    pub async fn ready(&self, within: Duration) -> Result<(), NotReady> {
        self.wait_until(within, || self.shared.is_settled()).await;

        let wanted = self.shared.wanted.borrow().clone();
        let missing = wanted.iter().filter_map(|service| match self.providers(service) {
            Err(error @ LookupError::NoKnownProviders { .. }) => Some(error),
            _ => None,
        });
        let missing: Vec<LookupError> = missing.collect();
        if missing.is_empty() { Ok(()) } else { Err(NotReady(missing)) }
    }

    /// Adds `service` to the subscription. A subscription holds up to 1024 services, and the lists
    /// of any further ones remain unknown.
    pub fn want(&self, service: &str) {
        self.shared.add_services(&[service.to_owned()]);
    }

    /// Returns the providers of `service` without waiting, and adds the service to the subscription
    /// if necessary. Fails if the list is unknown or empty.
    pub fn providers(&self, service: &str) -> Result<Arc<Providers>, LookupError> {
        self.read_list(service, MergedList::providers)
    }

    /// Like [`providers`](Subscription::providers), but returns only what `read` takes from the
    /// list, which saves copying it after every change.
    pub(super) fn read_list<T>(
        &self,
        service: &str,
        read: impl Fn(&MergedList) -> T,
    ) -> Result<T, LookupError> {
        if let Some(result) = self.shared.lookup(service, &read) {
            return result;
        }

        self.want(service);
        let unknown = LookupError::NoKnownProviders { service: service.to_owned(), why: None };
        self.shared.lookup(service, read).unwrap_or(Err(unknown))
    }

    /// Returns whether no registry currently confirms the list of `service`. Unlike
    /// [`Providers::is_stale`], this also covers a list that is empty or unknown.
    pub fn is_stale(&self, service: &str) -> bool {
        let lists = self.shared.lists.lock();
        lists.services.get(service).is_none_or(|(_, merged)| merged.is_stale())
    }

    /// Returns the age of the list of `service`, if the subscription has started from a node
    /// without a quorum and has had no other list yet. An unknown age is longer than any real one.
    /// Only `roost render` uses it.
    #[doc(hidden)]
    pub fn stale_start_age(&self, service: &str) -> Option<Duration> {
        let lists = self.shared.lists.lock();
        let (by_registry, _) = lists.services.get(service)?;
        by_registry.first()?.stale_age_ms(self.shared.now_ms()).map(Duration::from_millis)
    }

    /// Returns the reason why the list of `service` is not being updated, if every registry denies
    /// access to it.
    pub fn denial(&self, service: &str) -> Option<Error> {
        let lists = self.shared.lists.lock();
        let (by_registry, _) = lists.services.get(service)?;
        if by_registry.iter().any(|list| list.refusal().is_none()) {
            return None;
        }
        by_registry.first()?.refusal().cloned()
    }

    /// Returns how many instances of `service` are missing from its list because their own access
    /// control lists deny reading them.
    pub fn hidden_count(&self, service: &str) -> usize {
        let lists = self.shared.lists.lock();
        let by_registry = lists.services.get(service).into_iter().flat_map(|(all, _)| all);
        by_registry.map(ServiceList::hidden_count).sum()
    }

    /// Returns the reason why the lists are not being updated, if every registry is failing.
    pub fn failure(&self) -> Option<Error> {
        let lists = self.shared.lists.lock();
        if lists.streams.iter().any(|stream| stream.error.is_none()) {
            return None;
        }
        lists.streams.first()?.error.clone()
    }

    /// Like [`providers`](Subscription::providers), but waits up to `within` for the list to become
    /// known.
    pub async fn discover(
        &self,
        service: &str,
        within: Duration,
    ) -> Result<Arc<Providers>, LookupError> {
        let is_known =
            || !matches!(self.providers(service), Err(LookupError::NoKnownProviders { .. }));
        self.wait_until(within, is_known).await;
        self.providers(service)
    }

    /// Waits up to `within` until the list of `service` is known or has been permanently denied.
    pub(super) async fn wait_for_list(&self, service: &str, within: Duration) {
        let is_decided = || match self.read_list(service, |_| ()) {
            Err(LookupError::NoKnownProviders { why, .. }) => {
                why.is_some_and(|why| is_permanent(&why))
            }
            _ => true,
        };
        self.wait_until(within, is_decided).await;
    }

    /// Waits up to `within` for `condition` to hold. No lock is held while it runs, so it may
    /// modify the subscription.
    async fn wait_until(&self, within: Duration, condition: impl Fn() -> bool) {
        // Callers check the outcome themselves.
        let _ = timeout(within, self.shared.wait_until(condition)).await;
    }

    /// Returns a receiver for a counter that changes whenever any list changes. A slow reader only
    /// sees the latest value.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.shared.changes.subscribe()
    }

    /// Makes drains at the first registry wait until the application has confirmed them through the
    /// result. Call this before the first service is added. Only `roost render` uses it.
    #[doc(hidden)]
    pub fn receipts(&self) -> Receipts {
        self.shared.receipts.get_or_init(Receipts::new).clone()
    }
}

impl SubscriptionState {
    /// Returns the receipts for the registry `index`, if the application sends any.
    pub(super) fn receipts(&self, index: usize) -> Option<&Receipts> {
        self.receipts.get().filter(|_| index == 0)
    }

    /// Waits until `condition` holds, checking it after every change.
    pub(super) async fn wait_until(&self, condition: impl Fn() -> bool) {
        let mut changes = self.changes.subscribe();
        loop {
            changes.mark_unchanged();
            if condition() || changes.changed().await.is_err() {
                return;
            }
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        u64::try_from(self.created_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Adds `services` to the subscription, initializing their lists from the disk cache.
    fn add_services(&self, services: &[String]) {
        let mut lists = self.lists.lock();
        let mut is_new = false;
        for service in services {
            let is_full = lists.services.len() >= SERVICES_PER_REQUEST_MAX;
            if is_full || lists.services.contains_key(service) {
                continue;
            }

            is_new = true;
            let cached_lists = self
                .registries
                .iter()
                .map(|registry| self.load_cached(registry, service))
                .collect();
            lists.services.insert(service.clone(), (cached_lists, MergedList::default()));
            lists.refresh(service, self.options.merge);
        }

        if is_new {
            // Publish under the lock, so that a concurrent caller cannot overwrite a newer value.
            self.wanted.send_replace(lists.services.keys().cloned().collect());
            drop(lists);
            self.notify();
        }
    }

    /// Returns the list of `service` from the disk cache, or an unknown list if there is none.
    fn load_cached(&self, registry: &Registry, service: &str) -> ServiceList {
        let mut list = ServiceList::default();
        let cached = self.cache.as_ref().and_then(|cache| cache.load(registry.name(), service));
        if let Some(cached) = cached {
            list.restore(cached.zxid, cached.instances);
        }
        list
    }

    /// Calls `read` with the list of `service`. Returns `None` if the service is not part of the
    /// subscription.
    fn lookup<T>(
        &self,
        service: &str,
        read: impl Fn(&MergedList) -> T,
    ) -> Option<Result<T, LookupError>> {
        let lists = self.lists.lock();
        let (by_registry, merged) = lists.services.get(service)?;
        let service = service.to_owned();

        Some(if !merged.is_empty() {
            Ok(read(merged))
        } else if by_registry.iter().any(|list| list.origin() != Origin::Unknown) {
            Err(LookupError::Empty { service })
        } else {
            let refusal = by_registry.iter().find_map(|list| list.refusal().cloned());
            let why =
                refusal.or_else(|| lists.streams.iter().find_map(|stream| stream.error.clone()));
            Err(LookupError::NoKnownProviders { service, why })
        })
    }

    /// Returns whether there is no point in waiting longer for the first lists. That is the case
    /// when each service has a list from a registry, or has a cached list while every registry is
    /// failing or denying access.
    fn is_settled(&self) -> bool {
        let lists = self.lists.lock();
        let has_failed = |(list, stream): (&ServiceList, &StreamState)| {
            stream.error.is_some() || list.refusal().is_some()
        };
        lists.services.values().all(|(by_registry, _)| {
            let has_origin = |origin| by_registry.iter().any(|list| list.origin() == origin);
            let all_failed = || by_registry.iter().zip(&lists.streams).all(has_failed);
            has_origin(Origin::Registry) || (has_origin(Origin::Cache) && all_failed())
        })
    }

    /// Applies `change` to the list of `service` at the registry `index`. Both `change` and this
    /// method return whether the list changed.
    ///
    /// If `is_up` is set, the stream is marked as up under the same lock. Otherwise, a caller that
    /// is waiting for the list could see it as stale.
    pub(super) fn update(
        &self,
        index: usize,
        is_up: bool,
        service: &str,
        change: impl FnOnce(&mut ServiceList) -> bool,
    ) -> bool {
        let mut lists = self.lists.lock();
        let came_up = is_up && !lists.streams[index].is_up;
        if is_up {
            lists.streams[index] = StreamState { is_up, error: None };
        }

        let now_ms = self.now_ms();
        if came_up {
            for (by_registry, _) in lists.services.values_mut() {
                by_registry[index].resume(now_ms);
            }
        }

        let entry = lists.services.get_mut(service);
        let is_changed = entry.is_some_and(|(by_registry, _)| change(&mut by_registry[index]));

        // The state of a stream affects every service, not just this one.
        if came_up {
            lists.refresh_all(self.options.merge);
        } else if is_changed {
            lists.refresh(service, self.options.merge);
        }

        drop(lists);
        if came_up || is_changed {
            self.notify();
        }
        is_changed
    }

    pub(super) fn list(&self, index: usize, service: &str) -> Option<ServiceList> {
        self.lists.lock().services.get(service).map(|(all, _)| all[index].clone())
    }

    /// Returns the services for which the registry `index` has sent neither a list nor a refusal.
    pub(super) fn unanswered(&self, index: usize) -> Vec<String> {
        let lists = self.lists.lock();
        let is_open =
            |list: &ServiceList| list.origin() != Origin::Registry && list.refusal().is_none();
        let services = lists.services.iter().filter(|(_, (all, _))| is_open(&all[index]));
        services.map(|(service, _)| service.clone()).collect()
    }

    /// Returns the zxid of the list of `service` at the registry `index`, or 0 if there is none.
    pub(super) fn list_zxid(&self, index: usize, service: &str) -> u64 {
        self.lists.lock().services.get(service).map_or(0, |(all, _)| all[index].zxid())
    }

    /// Returns whether the latest attempt to reach the registry `index` has failed.
    pub(super) fn is_down(&self, index: usize) -> bool {
        self.lists.lock().streams[index].error.is_some()
    }

    /// Marks the stream of the registry `index` as down because of `error`.
    pub(super) fn mark_down(&self, index: usize, error: Error) {
        let mut lists = self.lists.lock();
        let down = StreamState { is_up: false, error: Some(error) };
        let previous = std::mem::replace(&mut lists.streams[index], down);

        // An interrupted list may keep expired instances for a while, which makes it a stale one.
        if self.registries[index].allows_stale() {
            for (by_registry, _) in lists.services.values_mut() {
                by_registry[index].interrupt();
            }
        }
        if previous.is_up {
            lists.refresh_all(self.options.merge);
        }

        let is_changed = previous.is_up || previous.error.is_none();
        drop(lists);
        if is_changed {
            self.notify();
        }
    }

    fn notify(&self) {
        self.changes.send_modify(|count| *count += 1);
    }
}

impl SubscribedLists {
    fn refresh_all(&mut self, rule: MergeRule) {
        let services: Vec<String> = self.services.keys().cloned().collect();
        for service in &services {
            self.refresh(service, rule);
        }
    }

    /// Brings the merged list of `service` up to date.
    fn refresh(&mut self, service: &str, rule: MergeRule) {
        if let Some((by_registry, merged)) = self.services.get_mut(service) {
            merged.refresh(by_registry, rule, |index| self.streams[index].is_up);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::instance::tests::instance;
    use super::{Instance, Providers};

    #[test]
    fn callable_instances_accept_traffic_and_are_healthy_unless_none_is() {
        let with_health = |id: &str, health: &str| Instance {
            health: Some(health.to_owned()),
            ..instance(id, 1)
        };
        let unhealthy = |id: &str| with_health(id, "unhealthy");
        let idle = Instance { weight: 0, ..instance("idle", 1) };
        let callable = |all: &[Instance]| -> Vec<String> {
            let instances = all.iter().cloned().map(Arc::new).collect();
            let providers = Providers { instances, ..Providers::default() };
            providers.callable().iter().map(|provider| provider.id.clone()).collect()
        };

        assert_eq!(callable(&[unhealthy("a"), instance("b", 1), idle.clone()]), ["b"]);
        assert_eq!(
            callable(&[unhealthy("a"), with_health("b", "suspect"), instance("c", 1)]),
            ["b", "c"]
        );
        assert_eq!(callable(&[unhealthy("a"), idle, unhealthy("c")]), ["a", "c"]);
    }
}
