//! Clients that only measure: probers, which test each node's availability, and the observer, which
//! reads each node's actual list.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use roost::client::model::Registration;
use tokio::net::TcpListener;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::registry::{Log, SERVICE, slowdown};
use super::{REQUEST_TIMEOUT, World};
use crate::client::{Reply, RequestError, TargetClient, classify_reply};
use crate::history::registry::{Event, RequestKind};

/// A probe that times out takes as long as this, so failures and successes are sampled equally
/// often.
const PROBE_INTERVAL: Duration = REQUEST_TIMEOUT;
const OBSERVE_INTERVAL: Duration = Duration::from_millis(500);

/// The kinds of request that probers test.
pub(super) const PROBES: [RequestKind; 3] =
    [RequestKind::Register, RequestKind::List, RequestKind::Subscribe];

/// Periodically tests one kind of request at `node`, from its own site and without failing over.
pub(super) async fn probe(
    world: World,
    log: Log,
    node: u8,
    what: RequestKind,
) -> Result<(), String> {
    let client = world.clients(node)?.client();
    // A registry may connect to the address that the prober registers.
    let listener = TcpListener::bind(("127.0.0.1", 0)).await;
    let listener = listener.map_err(|err| format!("cannot open a port for a prober: {err}"))?;
    let port = listener.local_addr().map_err(|err| err.to_string())?.port();
    let prober = Prober { world, log, client, port };

    let mut ticks = interval(PROBE_INTERVAL * slowdown(prober.world.timeout_ms));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !prober.world.is_over() {
        ticks.tick().await;
        match what {
            RequestKind::List => prober.list().await,
            RequestKind::Subscribe => prober.subscribe().await,
            _ => prober.register().await,
        }
    }
    Ok(())
}

struct Prober {
    world: World,
    log: Log,
    client: Arc<dyn TargetClient>,
    port: u16,
}

impl Prober {
    /// Sends one request, and records its outcome.
    async fn ask<T>(&self, what: RequestKind, request: impl Future<Output = Reply<T>>) -> Reply<T> {
        let node = self.client.node();
        let start_us = self.world.clock.now_us();
        let reply = request.await;
        self.log.record_request((node, node), what, "", start_us, classify_reply(&reply));
        reply
    }

    fn record(&self, what: RequestKind, start_us: u64, succeeded: bool) {
        self.log.record(Event::Probed { node: self.client.node(), what, start_us, succeeded });
    }

    /// Registers a new instance in a new session, which changes the state of every registry.
    async fn register(&self) {
        let start_us = self.world.clock.now_us();
        let opening = self.client.open(self.world.timeout_ms);
        let Ok(session) = self.ask(RequestKind::Open, opening).await else {
            return self.record(RequestKind::Register, start_us, false);
        };

        let registration = Registration {
            id: Some(format!("probe-{}-{start_us}", self.client.node())),
            host: "127.0.0.1".into(),
            port: self.port,
            ..Registration::default()
        };
        let registering = self.client.register(&session, "probe", &registration);
        let registered = self.ask(RequestKind::Register, registering).await;
        self.record(RequestKind::Register, start_us, registered.is_ok());

        // If this fails, the session expires.
        let _ = self.client.close(&session).await;
    }

    async fn list(&self) {
        let start_us = self.world.clock.now_us();
        let listed = self.ask(RequestKind::List, self.client.providers(SERVICE)).await;
        self.record(RequestKind::List, start_us, listed.is_ok());
    }

    /// Opens a subscription, and waits for its first update.
    async fn subscribe(&self) {
        let start_us = self.world.clock.now_us();
        let mut subscription = self.client.subscribe(SERVICE);
        let first = async {
            let first = timeout(REQUEST_TIMEOUT, subscription.next()).await;
            first.unwrap_or_else(|_| Err(RequestError::Failed("no update arrived".into())))
        };
        let first = self.ask(RequestKind::Subscribe, first).await;
        self.record(RequestKind::Subscribe, start_us, first.is_ok());
    }
}

/// Periodically reads one node's list, bypassing all network faults.
pub(super) async fn observe(
    world: World,
    log: Log,
    client: Arc<dyn TargetClient>,
) -> Result<(), String> {
    let mut ticks = interval(OBSERVE_INTERVAL * slowdown(world.timeout_ms));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    while !world.is_over() {
        ticks.tick().await;
        let start_us = world.clock.now_us();
        let Ok(response) = client.providers(SERVICE).await else { continue };
        let providers: BTreeSet<String> = response.list.into_keys().collect();
        let node = client.node();
        let zxid = response.zxid;
        log.record(Event::Listed { node, consumer: None, start_us, providers, zxid });
    }
    Ok(())
}
