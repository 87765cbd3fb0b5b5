//! The registry workload: providers come and go, and consumers call them.
//!
//! A provider registers, sends heartbeats, and may leave gracefully, crash or hang (`plan`). Calls
//! and a registry's liveness probes are subject to the same network faults as all other traffic.
//!
//! Each node also has a prober, which registers and reads only at that node, and an observer, which
//! reads the node's list and bypasses all network faults. So do the lookups (`lookup`).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;
use tokio::task::JoinSet;

use super::plan::plan_providers;
use super::{World, consumer, join_clients, lookup, observer, provider};
use crate::check::registry::RunInfo;
use crate::client::{Address, TargetClient};
use crate::history::registry::{Event, RequestKind, RequestOutcome, TimedEvent};
use crate::net::{Links, Proxy};
use crate::schedule::End;

/// The name of the service that the providers offer.
pub(super) const SERVICE: &str = "web";
/// The number of consumers per site.
const CONSUMERS: u32 = 2;

/// Returns the total number of consumers in a cluster of `nodes` nodes.
pub fn consumer_count(nodes: u8) -> u32 {
    u32::from(nodes) * CONSUMERS
}

/// Returns by what factor calls, lookups and probes are spaced out. A long session timeout needs a
/// run of many minutes, which then costs about as much CPU time as a short one.
pub(crate) fn slowdown(timeout_ms: u64) -> u32 {
    match timeout_ms {
        0..15_000 => 1,
        15_000..60_000 => 5,
        _ => 10,
    }
}

/// Records the workload's events. Clones share the same history.
#[derive(Clone)]
pub(super) struct Log {
    world: World,
    events: Arc<Mutex<Vec<TimedEvent>>>,
    /// Signals that a provider's registration or removal has been acknowledged.
    changes: watch::Sender<()>,
}

impl Log {
    pub(super) fn record(&self, what: Event) {
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        // Read the clock under the lock, so that the events are ordered by time.
        events.push(TimedEvent { at_us: self.world.clock.now_us(), what });
    }

    /// Records the outcome of a request from `site` to `node`.
    pub(super) fn record_request(
        &self,
        (site, node): (u8, u8),
        what: RequestKind,
        provider: &str,
        start_us: u64,
        result: RequestOutcome,
    ) {
        let is_change =
            !provider.is_empty() && matches!(what, RequestKind::Register | RequestKind::Deregister);
        let provider = provider.to_owned();
        self.record(Event::Asked { node, site, what, provider, start_us, result });

        if is_change && result == RequestOutcome::Ok {
            self.changes.send_replace(());
        }
    }

    pub(super) fn watch_changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }
}

/// The routes by which consumers call providers. Clones share the same routes.
#[derive(Clone, Default)]
pub(super) struct Routes(Arc<Mutex<BTreeMap<(u8, Address), Route>>>);

/// The proxy between a site and a provider, and the address of the provider's listener.
type Route = (Proxy, SocketAddr);

impl Routes {
    /// Makes calls from `site` to the registered `address` take `route`.
    pub(super) fn add(&self, site: u8, address: Address, route: Route) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert((site, address), route);
    }

    /// Returns where a consumer at `site` connects in order to call `address`.
    pub(super) fn find(&self, links: &Links, site: u8, address: Address) -> Option<SocketAddr> {
        // Calls take most of the suite's CPU time, so they skip the proxy of a healthy link.
        let (from, to) = (End::Site(site), End::Site(address.1));
        let is_healthy = links.is_healthy(from, to);

        let routes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (proxy, listener) = routes.get(&(site, address))?;
        Some(if is_healthy { *listener } else { proxy.addr() })
    }
}

/// Runs the workload until the run ends, and returns its history. `observers` has a client for each
/// node that bypasses all network faults.
pub async fn run(
    world: &World,
    frame: RunInfo,
    observers: Vec<Arc<dyn TargetClient>>,
) -> Result<Vec<TimedEvent>, String> {
    let log = Log { world: world.clone(), events: Arc::default(), changes: watch::Sender::new(()) };
    let routes = Routes::default();
    let mut tasks: JoinSet<Result<(), String>> = JoinSet::new();

    let mut probes = &observer::PROBES[..];
    if let Some(fleet) = world.fleet.clone() {
        // Eureka has no subscriptions, and a stream of registrations without heartbeats would
        // disturb its self-preservation.
        probes = &[RequestKind::List];

        fleet.set_clock(world).await?;
        let (world, log) = (world.clone(), log.clone());
        tasks.spawn(async move { fleet.relay(&world, &log).await });
    }

    for plan in plan_providers(world, frame.scenario) {
        tasks.spawn(provider::run(world.clone(), log.clone(), routes.clone(), plan));
    }
    for number in 0..frame.consumers {
        let site = frame.site_of(number);
        tasks.spawn(consumer::run(world.clone(), log.clone(), routes.clone(), number, site));
    }
    for client in observers {
        for &what in probes {
            tasks.spawn(observer::probe(world.clone(), log.clone(), client.node(), what));
        }
        tasks.spawn(observer::observe(world.clone(), log.clone(), client));
    }
    for place in &world.places {
        tasks.spawn(lookup::run(world.clone(), log.clone(), place.clone()));
    }

    join_clients(tasks).await?;
    let events = log.events.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(events.clone())
}
