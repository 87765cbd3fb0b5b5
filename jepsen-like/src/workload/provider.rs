//! A provider: a TCP listener that sends its id to each caller, and a session at the registry.

use std::collections::BTreeMap;
use std::time::Duration;

use roost::client::model::Registration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::plan::Plan;
use super::registry::{Log, Routes, SERVICE};
use super::{Clients, World};
use crate::client::{Reply, RequestError, Session, classify_reply};
use crate::history::kv::Rejection;
use crate::history::registry::{Event, RequestKind, StopReason};
use crate::net::{AdvertisedPort, Proxy};

/// How long a departing provider keeps serving after it has deregistered, for consumers that have
/// not noticed yet.
const DRAIN_PERIOD: Duration = Duration::from_millis(500);
/// The delay before retrying a failed registry request.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a departing provider keeps trying to deregister.
const DEREGISTER_MS_MAX: u64 = 3_000;

/// How a provider's listener treats connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Serving,
    Hung,
    Closed,
}

/// Runs a provider according to `plan`.
pub(super) async fn run(world: World, log: Log, routes: Routes, plan: Plan) -> Result<(), String> {
    world.clock.sleep_until_ms(plan.from_ms).await;

    // Nodes probe the advertised port, while calls reach the listener through proxies.
    let failed = |err: std::io::Error| format!("cannot open a port for a provider: {err}");
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.map_err(failed)?;
    let addr = listener.local_addr().map_err(failed)?;
    let advertised = AdvertisedPort::bind().await.map_err(failed)?;
    let port = advertised.number();
    for site in 1..=world.nodes {
        let proxy = Proxy::between_sites(&world.links, site, plan.site, addr).await;
        routes.add(site, (port, plan.site), (proxy.map_err(failed)?, addr));
    }

    let (is_running, is_running_rx) = watch::channel(true);
    let advertising =
        tokio::spawn(advertised.run(world.links.clone(), plan.site, world.nodes, is_running_rx));
    let (mode, mode_rx) = watch::channel(Mode::Serving);
    let server = tokio::spawn(serve(listener, plan.id.clone(), mode_rx));
    log.record(Event::Up { provider: plan.id.clone() });

    let metadata = BTreeMap::from([("site".to_owned(), plan.site.to_string())]);
    let registration = Registration {
        id: Some(plan.id.clone()),
        host: "127.0.0.1".into(),
        port,
        metadata,
        ..Registration::default()
    };
    let clients = world.clients(plan.site)?;
    let world = &world;
    let site = plan.site;
    let mut member = Registrant {
        world,
        log: &log,
        site,
        registration,
        clients,
        session: None,
        has_pinged: false,
    };

    let end_ms = plan.end.map_or(world.end_ms, |(at_ms, _)| at_ms);
    member.stay_registered(&plan, end_ms).await?;

    if let Some((_, end)) = plan.end {
        if end == StopReason::Left {
            log.record(Event::Draining { provider: plan.id.clone() });
            match &world.fleet {
                Some(fleet) => fleet.leave(&plan.id).await?,
                None => member.deregister().await,
            }
            sleep(DRAIN_PERIOD).await;
        } else if let Some(fleet) = &world.fleet {
            fleet.halt(&plan.id).await?;
        }

        log.record(Event::Down { provider: plan.id.clone(), end });
        mode.send_replace(if end == StopReason::Hung { Mode::Hung } else { Mode::Closed });
        if end != StopReason::Hung {
            is_running.send_replace(false);
            // When a process exits, the OS closes its connections.
            drop(member);
        }
        world.clock.sleep_until_ms(world.end_ms).await;
    } else {
        member.confirm_session().await;
    }

    mode.send_replace(Mode::Closed);
    drop(is_running);
    server.await.map_err(|err| err.to_string())?;
    advertising.await.map_err(|err| err.to_string())?.map_err(failed)
}

async fn serve(listener: TcpListener, id: String, mut mode_rx: watch::Receiver<Mode>) {
    let mut hung_connections = JoinSet::new();
    loop {
        let mode = *mode_rx.borrow_and_update();
        if mode == Mode::Closed {
            return;
        }

        tokio::select! {
            _ = mode_rx.changed() => {}
            Some(_) = hung_connections.join_next() => {}
            accepted = listener.accept() => {
                let Ok((mut stream, _)) = accepted else { continue };
                match mode {
                    Mode::Serving => {
                        // The caller may already have disconnected.
                        let _ = stream.write_all(id.as_bytes()).await;
                    }
                    // Keep the connection open, so that the caller has to time out.
                    Mode::Hung | Mode::Closed => {
                        hung_connections.spawn(async move { stream.read_u8().await });
                    }
                }
            }
        }
    }
}

/// The registry-facing side of a provider.
struct Registrant<'a> {
    world: &'a World,
    log: &'a Log,
    site: u8,
    registration: Registration,
    clients: Clients,
    /// The session in which the provider is currently registered.
    session: Option<Session>,
    /// Whether any heartbeat was a mere ping.
    has_pinged: bool,
}

impl Registrant<'_> {
    fn id(&self) -> &str {
        self.registration.id.as_deref().unwrap_or_default()
    }

    /// Records the outcome of a request, and switches nodes if the current one did not respond.
    fn record<T>(&mut self, kind: RequestKind, start_us: u64, reply: Reply<T>) -> Reply<T> {
        let node = self.clients.client().node();
        self.log.record_request(
            (self.site, node),
            kind,
            self.id(),
            start_us,
            classify_reply(&reply),
        );
        self.clients.fail_over_if_needed(&reply);
        reply
    }

    /// Has Netflix's client or the suite's own keep the provider registered until `end_ms`.
    async fn stay_registered(&mut self, plan: &Plan, end_ms: u64) -> Result<(), String> {
        let world = self.world;
        if let Some(fleet) = &world.fleet {
            fleet.provide(world, plan, self.registration.port).await?;
        }

        tokio::select! {
            () = self.keep_registered(), if world.fleet.is_none() => {}
            () = world.clock.sleep_until_ms(end_ms) => {}
        }
        Ok(())
    }

    /// Registers the provider and keeps renewing its session. Never returns.
    async fn keep_registered(&mut self) {
        let renew_interval = Duration::from_millis(self.world.timeout_ms / 3);
        loop {
            let succeeded = match self.session.clone() {
                Some(session) => self.renew(session).await,
                None => self.register().await,
            };
            sleep(if succeeded { renew_interval } else { RETRY_DELAY }).await;
        }
    }

    async fn renew(&mut self, session: Session) -> bool {
        let client = self.clients.client();
        let kind =
            if client.only_pings(&session).await { RequestKind::Ping } else { RequestKind::Renew };
        self.has_pinged |= kind == RequestKind::Ping;

        let start_us = self.world.clock.now_us();
        let reply = client.renew(&session).await;
        match self.record(kind, start_us, reply) {
            Ok(_) => true,
            Err(err) => {
                if err == RequestError::Expired {
                    self.session = None;
                }
                false
            }
        }
    }

    /// Attaches a session that has been kept alive by pings to another node. Unlike a ping, this
    /// proves that the session has not expired.
    async fn confirm_session(&mut self) {
        if !self.has_pinged {
            return;
        }

        self.clients.switch_to_next();
        for _ in 0..self.world.nodes {
            let Some(session) = self.session.clone() else { return };
            if self.renew(session).await {
                return;
            }
        }
    }

    async fn register(&mut self) -> bool {
        let start_us = self.world.clock.now_us();
        let opened = self.clients.client().open(self.world.timeout_ms).await;
        let Ok(session) = self.record(RequestKind::Open, start_us, opened) else { return false };

        let start_us = self.world.clock.now_us();
        let client = self.clients.client();
        let registered = client.register(&session, SERVICE, &self.registration).await;
        match self.record(RequestKind::Register, start_us, registered) {
            Ok(()) => {
                self.session = Some(session);
                true
            }
            Err(err) => {
                if err == RequestError::Refused(Rejection::NodeExists) {
                    // An earlier attempt with an unknown outcome holds the id, so free it. The next
                    // attempt will show whether that worked.
                    let start_us = self.world.clock.now_us();
                    let freed = client.deregister(None, SERVICE, self.id()).await;
                    let _ = self.record(RequestKind::Free, start_us, freed);
                }
                false
            }
        }
    }

    /// Deregisters the provider, retrying for a limited time.
    async fn deregister(&mut self) {
        let Some(session) = self.session.clone() else { return };
        let until_ms = self.world.clock.now_ms() + DEREGISTER_MS_MAX;
        while self.world.clock.now_ms() < until_ms {
            let start_us = self.world.clock.now_us();
            let client = self.clients.client();
            let reply = client.deregister(Some(&session), SERVICE, self.id()).await;
            match self.record(RequestKind::Deregister, start_us, reply) {
                // After these errors, there is nothing left to remove. The history still shows a
                // refusal, because the node has not acknowledged any change.
                Ok(()) | Err(RequestError::Refused(Rejection::NoNode) | RequestError::Expired) => {
                    return;
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }
}
