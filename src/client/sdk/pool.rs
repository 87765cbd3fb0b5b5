use std::fmt;
use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use roost_core::limits::PROBES_AT_ONCE_MAX;
use roost_net::threads::{boxed, spawn};

use super::accrual::AccrualOptions;
use super::balancer::Balancer;
use super::instance::Instance;
use super::lookup::LookupError;
use super::merged_list::ListUpdate;
use super::subscription::{Providers, Subscription};
use crate::client::{Error, Probe};

/// The default timeout for one attempt (see [`ServicePool::with_timeout`]), and for the first
/// instance list to arrive.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// The default number of instances that a request tries (see [`ServicePool::with_attempts`]).
const ATTEMPTS_DEFAULT: usize = 3;
/// The shortest time between two warnings of a pool about ejected instances.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Settings for how a pool detects failing instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolOptions {
    /// When an instance is ejected, and how often it is then probed.
    pub accrual: AccrualOptions,
    /// The timeout for a probe, which is a TCP connect.
    pub probe_timeout: Duration,
}

impl Default for PoolOptions {
    /// Ejects an instance after 3 failures, and probes it every 5 s with a timeout of 1 s.
    fn default() -> PoolOptions {
        PoolOptions { accrual: AccrualOptions::default(), probe_timeout: Duration::from_secs(1) }
    }
}

#[derive(Clone, Debug)]
enum ListSource {
    Registry(Subscription),
    /// A static list that never changes.
    Fixed(Arc<Providers>),
}

/// Load-balances calls across the instances of one service. It picks instances by weight, ejects
/// those whose calls fail, and probes ejected instances until they recover. Clones share the same
/// state.
#[derive(Clone, Debug)]
#[must_use = "the list of instances is only kept up to date while the pool exists: keep it between calls"]
pub struct ServicePool {
    inner: Arc<Inner>,
    attempts: usize,
    timeout: Duration,
}

#[derive(Debug)]
struct Inner {
    service: String,
    /// If set, only instances in this group are used.
    group: Option<String>,
    source: ListSource,
    options: PoolOptions,
    created_at: Instant,
    state: Mutex<PoolState>,
    warned_at: Mutex<Option<Instant>>,
    /// Wakes the probe task when an instance is ejected or the pool is dropped.
    wake_prober: Arc<Notify>,
}

#[derive(Debug)]
struct PoolState {
    /// The revision of the instance list that `balancer` was last updated with.
    revision: u64,
    balancer: Balancer,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.wake_prober.notify_one();
    }
}

/// An instance picked for a call. Report the outcome with [`succeeded`](Picked::succeeded) or
/// [`failed`](Picked::failed).
#[derive(Clone, Debug)]
pub struct Picked {
    /// The instance to call.
    pub instance: Arc<Instance>,
    inner: Arc<Inner>,
}

impl Picked {
    /// Returns the instance's `host:port`.
    pub fn addr(&self) -> String {
        self.instance.addr()
    }

    /// Reports that the call succeeded.
    pub fn succeeded(&self) {
        self.inner.report(&self.instance, true);
    }

    /// Reports that the call failed because the instance was unreachable or did not respond.
    pub fn failed(&self) {
        self.inner.report(&self.instance, false);
    }
}

/// An error returned by [`request`](ServicePool::request).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RequestError<E> {
    /// There is no instance to call.
    NoInstance(LookupError),
    /// All attempts failed, and the last one returned an error.
    Failed {
        /// The `host:port` of the last instance tried.
        addr: String,
        /// The error from the last attempt.
        error: E,
    },
    /// All attempts failed, and the last one timed out.
    TimedOut {
        /// The `host:port` of the last instance tried.
        addr: String,
        /// The timeout that the attempt exceeded.
        after: Duration,
    },
}

impl<E: fmt::Display> fmt::Display for RequestError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RequestError::NoInstance(reason) => reason.fmt(f),
            RequestError::Failed { addr, error } => {
                write!(f, "all attempts failed, the last one at {addr}: {error}")
            }
            RequestError::TimedOut { addr, after } => {
                let ms = after.as_millis();
                write!(f, "all attempts failed: {addr} did not respond within {ms} ms")
            }
        }
    }
}

impl<E: fmt::Debug + fmt::Display> std::error::Error for RequestError<E> {}

/// An error returned by [`call`](ServicePool::call).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError<E> {
    /// There is no instance to call.
    Nobody(LookupError),
    /// All attempts failed. Contains the error from the last one.
    Failed(E),
}

impl<E: fmt::Display> fmt::Display for CallError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::Nobody(reason) => reason.fmt(f),
            CallError::Failed(reason) => {
                write!(f, "all attempts failed, the last one with: {reason}")
            }
        }
    }
}

impl<E: fmt::Debug + fmt::Display> std::error::Error for CallError<E> {}

impl ServicePool {
    /// Creates a pool for `service`, and adds the service to `subscription`. Must be called within
    /// a tokio runtime.
    pub fn new(subscription: &Subscription, service: &str, options: PoolOptions) -> ServicePool {
        subscription.want(service);
        ServicePool::from_source(service, None, ListSource::Registry(subscription.clone()), options)
    }

    /// Creates a pool of fixed addresses that needs no registry, for example to debug one instance.
    /// Must be called within a tokio runtime.
    ///
    /// Fails unless `targets` has the form `static://host:port[,host:port…]`.
    pub fn fixed(targets: &str, options: PoolOptions) -> Result<ServicePool, Error> {
        let instances = parse_fixed(targets)?;
        let providers = Providers { instances, revision: 1, ..Providers::default() };
        Ok(ServicePool::from_source(targets, None, ListSource::Fixed(Arc::new(providers)), options))
    }

    fn from_source(
        service: &str,
        group: Option<String>,
        source: ListSource,
        options: PoolOptions,
    ) -> ServicePool {
        let failed = Arc::new(Notify::new());
        let inner = Arc::new(Inner {
            service: service.to_owned(),
            group,
            source,
            options,
            created_at: Instant::now(),
            state: Mutex::new(PoolState { revision: 0, balancer: Balancer::new(options.accrual) }),
            warned_at: Mutex::default(),
            wake_prober: failed.clone(),
        });

        spawn(probe_ejected(Arc::downgrade(&inner), failed));
        ServicePool { inner, attempts: ATTEMPTS_DEFAULT, timeout: TIMEOUT_DEFAULT }
    }

    /// Returns a pool that only uses the instances in `group`. Must be called within a tokio
    /// runtime.
    pub fn in_group(&self, group: &str) -> ServicePool {
        let Inner { service, source, options, .. } = &*self.inner;
        let pool =
            ServicePool::from_source(service, Some(group.to_owned()), source.clone(), *options);
        ServicePool { attempts: self.attempts, timeout: self.timeout, ..pool }
    }

    /// Sets the timeout for each attempt of a [`request`](ServicePool::request). The default is 10
    /// s.
    pub fn with_timeout(self, timeout: Duration) -> ServicePool {
        ServicePool { timeout, ..self }
    }

    /// Sets how many instances a [`request`](ServicePool::request) tries. The default is 3. Use 1
    /// for calls that must not be retried.
    pub fn with_attempts(self, attempts: usize) -> ServicePool {
        ServicePool { attempts, ..self }
    }

    /// Picks the next instance by weighted round robin, without waiting. Fails if the instance list
    /// is unknown or empty, or if no instance accepts traffic.
    pub fn pick(&self) -> Result<Picked, LookupError> {
        self.pick_except(&[])
    }

    /// Like [`pick`](ServicePool::pick), but avoids the addresses in `tried` if there is an
    /// alternative.
    pub fn pick_except(&self, tried: &[String]) -> Result<Picked, LookupError> {
        self.choose(|balancer| balancer.pick_except(tried))
    }

    /// Like [`pick`](ServicePool::pick), but picks at random in proportion to weight. Use it when
    /// there are many consumers that call rarely, which would otherwise all start with the same
    /// instance.
    pub fn pick_random(&self) -> Result<Picked, LookupError> {
        self.choose(|balancer| balancer.pick_random(rand::random()))
    }

    fn choose(
        &self,
        choose: impl FnOnce(&mut Balancer) -> Option<Arc<Instance>>,
    ) -> Result<Picked, LookupError> {
        let inner = self.inner.clone();
        match inner.with_balancer(choose)? {
            Some(instance) => Ok(Picked { instance, inner }),
            None => Err(LookupError::NoneWanted { service: inner.service.clone() }),
        }
    }

    /// Runs `call` against one instance after another until it succeeds. By default, it tries up to
    /// three instances for at most 10 s each. The first request also waits up to that timeout for
    /// the instance list.
    ///
    /// An error from `call` counts against the instance, so return `Ok` if the instance responded
    /// but rejected the request. For calls that must not be retried, see
    /// [`with_attempts`](ServicePool::with_attempts).
    pub async fn request<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        call: impl FnMut(Picked) -> F,
    ) -> Result<T, RequestError<E>> {
        // Wait until the instance list is known or the registry has denied access to it.
        if let ListSource::Registry(subscription) = &self.inner.source {
            subscription.wait_for_list(&self.inner.service, self.timeout).await;
        }
        self.try_each(call).await
    }

    pub(crate) async fn try_each<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        mut call: impl FnMut(Picked) -> F,
    ) -> Result<T, RequestError<E>> {
        let mut tried = Vec::new();
        loop {
            let picked = self.pick_except(&tried).map_err(RequestError::NoInstance)?;
            let addr = picked.addr();
            tried.push(addr.clone());

            let error = match timeout(self.timeout, call(picked.clone())).await {
                Ok(Ok(response)) => {
                    picked.succeeded();
                    return Ok(response);
                }
                Ok(Err(error)) => RequestError::Failed { addr, error },
                Err(_) => RequestError::TimedOut { addr, after: self.timeout },
            };

            picked.failed();
            if tried.len() >= self.attempts {
                return Err(error);
            }
        }
    }

    /// Waits until the instances that accept traffic differ from `known`, and returns them. Start
    /// with an empty list, and then pass the previous result. This method is cancel safe.
    ///
    /// The result is selected as by [`Providers::callable`]. It includes ejected instances.
    pub async fn changed(&self, known: &[Arc<Instance>]) -> Vec<Arc<Instance>> {
        let mut changes = match &self.inner.source {
            ListSource::Registry(subscription) => Some(subscription.changes()),
            ListSource::Fixed(_) => None,
        };

        loop {
            let current = self.inner.callable();
            if current != known {
                return current;
            }
            match &mut changes {
                Some(changes) => changes.changed().await.expect("the pool holds the sender"),
                None => std::future::pending().await,
            }
        }
    }

    /// Returns the addresses that are ejected because calls to them failed.
    pub fn unavailable(&self) -> Vec<String> {
        self.inner.state.lock().balancer.unavailable()
    }
}

impl Inner {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.created_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the instances of this pool's group that accept traffic.
    fn callable(&self) -> Vec<Arc<Instance>> {
        let providers = match &self.source {
            ListSource::Registry(subscription) => subscription.providers(&self.service),
            ListSource::Fixed(providers) => Ok(providers.clone()),
        };

        let mut providers = Arc::unwrap_or_clone(providers.unwrap_or_default());
        providers.instances.retain(|instance| self.group.is_none() || instance.group == self.group);
        providers.callable()
    }

    /// Updates the balancer with the latest instance list, then calls `f` with it.
    fn with_balancer<T>(&self, f: impl FnOnce(&mut Balancer) -> T) -> Result<T, LookupError> {
        let mut state = self.state.lock();
        let known = state.revision;
        let update = match &self.source {
            ListSource::Registry(subscription) => {
                subscription.read_list(&self.service, |list| list.update_since(known))
            }
            ListSource::Fixed(providers) if providers.revision == known => Ok(None),
            ListSource::Fixed(providers) => {
                Ok(Some((providers.revision, ListUpdate::Complete(providers.instances.clone()))))
            }
        };

        match update {
            Ok(Some((revision, update))) => {
                state.revision = revision;
                self.apply(update, &mut state.balancer);
            }
            Ok(None) => {}
            Err(error) => {
                // Revision 0 is the empty list, so the next update brings every instance.
                state.revision = 0;
                state.balancer.update(&[]);
                return Err(error);
            }
        }
        Ok(f(&mut state.balancer))
    }

    /// Applies the part of `update` that concerns this pool's group.
    fn apply(&self, update: ListUpdate, balancer: &mut Balancer) {
        let is_in_group =
            |instance: &Arc<Instance>| self.group.is_none() || instance.group == self.group;
        match update {
            ListUpdate::Complete(mut instances) => {
                instances.retain(is_in_group);
                balancer.update(&instances);
            }
            ListUpdate::Changes(changes) => {
                let changes = changes.into_iter();
                balancer
                    .change(changes.map(|(addr, instance)| (addr, instance.filter(is_in_group))));
            }
        }
    }

    fn report(&self, called: &Instance, is_ok: bool) {
        let now_ms = self.now_ms();
        if self.state.lock().balancer.report(called, is_ok, now_ms) && !is_ok {
            self.wake_prober.notify_one();
            self.warn_of_ejection(&called.addr());
        }
    }

    fn warn_of_ejection(&self, addr: &str) {
        let ListSource::Registry(subscription) = &self.source else { return };
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return;
        }

        // An instance that is leaving has no more calls to lose.
        if !self.callable().iter().any(|instance| instance.addr() == addr) {
            return;
        }
        *warned_at = Some(Instant::now());
        drop(warned_at);

        let service = &self.service;
        let failures = self.options.accrual.failures.max(1);
        let line = format!("avoiding {addr} of {service} after {failures} failed calls in a row");
        subscription.warnings().warn(&line);
    }
}

/// Probes ejected instances until they recover. The task only holds a weak reference between
/// rounds, so it exits when the pool is dropped.
async fn probe_ejected(inner: Weak<Inner>, wake: Arc<Notify>) {
    loop {
        let next = {
            let Some(pool) = inner.upgrade() else { return };
            let now_ms = pool.now_ms();
            // This refreshes the list first, so instances that have been removed are not probed.
            let due = pool.with_balancer(|balancer| balancer.due(now_ms)).unwrap_or_default();
            probe_all(&pool, due).await;
            let next_ms = pool.state.lock().balancer.next_probe_ms();
            next_ms.map(|at_ms| pool.created_at + Duration::from_millis(at_ms))
        };

        match next {
            Some(deadline) => tokio::select! {
                () = wake.notified() => {}
                () = sleep_until(deadline) => {}
            },
            None => wake.notified().await,
        }
    }
}

async fn probe_all(pool: &Arc<Inner>, due: Vec<Arc<Instance>>) {
    let mut probes = JoinSet::new();
    for instance in due {
        if probes.len() >= PROBES_AT_ONCE_MAX {
            probes.join_next().await;
        }
        let pool = pool.clone();
        probes.spawn(boxed(async move {
            let probe = Probe::Tcp { addr: instance.addr() };
            if let Ok(Ok(())) = timeout(pool.options.probe_timeout, probe.run()).await {
                pool.report(&instance, true);
            }
        }));
    }

    while probes.join_next().await.is_some() {}
}

fn parse_fixed(targets: &str) -> Result<Vec<Arc<Instance>>, Error> {
    let invalid = || {
        Error::Invalid(format!(
            "{targets:?} does not have the form static://host:port[,host:port…]"
        ))
    };
    let list = targets.strip_prefix("static://").ok_or_else(invalid)?;
    let parse_target = |target: &str| {
        let (host, port) = target.rsplit_once(':').ok_or_else(invalid)?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let port = port.parse().map_err(|_| invalid())?;
        if host.is_empty() || port == 0 {
            return Err(invalid());
        }
        Ok(Arc::new(Instance::fixed(host, port)))
    };
    list.split(',').map(parse_target).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{Instance, ListSource, PoolOptions, Providers, ServicePool, parse_fixed};

    #[tokio::test]
    async fn group_pool_only_picks_instances_of_that_group() {
        let instance_in = |port, group: &str| {
            Arc::new(Instance { group: Some(group.to_owned()), ..Instance::fixed("a", port) })
        };
        let instances = vec![instance_in(1, "red"), instance_in(2, "blue")];
        let source = ListSource::Fixed(Arc::new(Providers {
            instances,
            revision: 1,
            ..Providers::default()
        }));
        let pool = ServicePool::from_source("web", None, source, PoolOptions::default());

        let picked = |pool: &ServicePool| [0; 4].map(|_| pool.pick().unwrap().instance.port);
        let mut all_ports = picked(&pool);
        all_ports.sort_unstable();
        assert_eq!((all_ports, picked(&pool.in_group("blue"))), ([1, 1, 2, 2], [2; 4]));
        assert!(pool.in_group("green").pick().is_err());
    }

    #[test]
    fn fixed_targets_are_hosts_and_ports() {
        let all = parse_fixed("static://10.0.0.1:80,[::1]:81,db:82").unwrap();
        let addrs: Vec<String> = all.iter().map(|instance| instance.addr()).collect();
        assert_eq!(addrs, ["10.0.0.1:80", "[::1]:81", "db:82"]);

        for bad in [
            "10.0.0.1:80",
            "static://",
            "static://a",
            "static://a:0",
            "static://:1",
            "static://a:1,",
        ] {
            assert!(parse_fixed(bad).is_err(), "{bad}");
        }
    }
}
