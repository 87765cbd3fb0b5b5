//! The session workload. Each owner opens a session, creates an ephemeral znode in it, renews it at
//! various nodes, and finally closes or abandons it. Meanwhile, a reader at another site reads the
//! znode linearizably until it disappears.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Clients, World, join_clients};
use crate::check::session::{Observation, SessionEvent, SessionHistory};
use crate::client::{Reply, RequestError, Session, classify_reply};
use crate::history::Request;
use crate::history::kv::{KvCall, KvResponse, Rejection};

const ROOT: &str = "/session";
/// The number of session owners per site.
const CLIENTS: u32 = 2;
/// How often a reader checks the znode.
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// The fraction of sessions that are closed. The others are abandoned.
const CLOSE_FRACTION: f64 = 0.3;
/// The fraction of renewals after which the owner switches nodes.
const SWITCH_FRACTION: f64 = 0.3;

/// The history of the session workload.
#[derive(Clone, Debug, Default)]
pub struct Recorded {
    /// The history of each session that had a znode.
    pub lives: Vec<SessionHistory>,
    /// All requests.
    pub requests: Vec<Request>,
}

/// Runs the workload until the run ends.
pub async fn run(world: &World) -> Result<Recorded, String> {
    world.set_up(ROOT).await?;

    let recorded: Arc<Mutex<Recorded>> = Arc::default();
    let mut owners: JoinSet<Result<(), String>> = JoinSet::new();
    for number in 0..CLIENTS * u32::from(world.nodes) {
        let process = number + 1;
        let world = world.clone();
        let recorded = Arc::clone(&recorded);
        let random = world.random(process);
        owners.spawn(Owner { world, random, process, recorded }.run());
    }

    join_clients(owners).await?;
    let recorded = recorded.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(recorded.clone())
}

struct Owner {
    world: World,
    random: StdRng,
    process: u32,
    recorded: Arc<Mutex<Recorded>>,
}

/// Records the events of one session. Shared by its owner and its reader.
#[derive(Clone)]
struct SessionLog {
    world: World,
    events: Arc<Mutex<Vec<SessionEvent>>>,
    recorded: Arc<Mutex<Recorded>>,
}

impl SessionLog {
    fn record(&self, start_us: u64, said: Observation) {
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        // Read the clock under the lock, so that the events are ordered by their end time.
        events.push(SessionEvent { start_us, end_us: self.world.clock.now_us(), said });
    }

    /// Counts a request that was sent at `start_us`, and passes its reply through.
    fn count<T>(&self, start_us: u64, reply: Reply<T>) -> Reply<T> {
        let request = Request { start_us, result: classify_reply(&reply) };
        self.recorded.lock().unwrap_or_else(PoisonError::into_inner).requests.push(request);
        reply
    }
}

impl Owner {
    async fn run(mut self) -> Result<(), String> {
        let site = self.world.site(self.process);
        for generation in 0.. {
            if self.world.is_over() {
                break;
            }
            let clients = self.world.clients(site)?;
            self.run_session(clients, &format!("{ROOT}/p{}-{generation}", self.process)).await?;
        }
        Ok(())
    }

    /// Runs one session from start to end, with its znode at `path`.
    async fn run_session(&mut self, mut clients: Clients, path: &str) -> Result<(), String> {
        let recorded = Arc::clone(&self.recorded);
        let log = SessionLog { world: self.world.clone(), events: Arc::default(), recorded };

        let start_us = self.world.clock.now_us();
        let Ok(session) = log.count(start_us, clients.client().open(self.world.timeout_ms).await)
        else {
            sleep(POLL_INTERVAL).await;
            return Ok(());
        };
        log.record(start_us, Observation::Alive);

        let start_us = self.world.clock.now_us();
        if log.count(start_us, clients.client().hold(&session, path).await).is_err() {
            // The znode may exist, but its creation time is unknown, so the session cannot be
            // checked.
            return Ok(());
        }

        let site = self.world.site(self.process + 1);
        let reader =
            tokio::spawn(poll_znode(log.clone(), self.world.clients(site)?, path.to_owned()));
        self.keep_alive(&mut clients, &session, &log).await;
        drop(clients);
        reader.await.map_err(|err| format!("an observer failed: {err}"))?;

        let events = log.events.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let timeout_us = session.timeout_ms * 1_000;
        let life = SessionHistory { session: session.id, timeout_us, events };
        self.recorded.lock().unwrap_or_else(PoisonError::into_inner).lives.push(life);
        Ok(())
    }

    /// Renews a session for a random time, then either closes or abandons it.
    async fn keep_alive(&mut self, clients: &mut Clients, session: &Session, log: &SessionLog) {
        let for_ms = self.random.random_range(1..=3 * session.timeout_ms);
        let until_ms = (self.world.clock.now_ms() + for_ms).min(self.world.end_ms);
        let renew_interval_ms = session.timeout_ms / 4;

        while self.world.clock.now_ms() < until_ms {
            let start_us = self.world.clock.now_us();
            let client = clients.client();
            // After a timeout, the owner switches nodes, although the request may still take
            // effect.
            let reply = timeout(super::REQUEST_TIMEOUT * 2, client.renew(session)).await;
            let timed_out = || Err(RequestError::Unknown("silence".into()));
            let reply = log.count(start_us, reply.unwrap_or_else(|_| timed_out()));
            match &reply {
                Ok(true) => log.record(start_us, Observation::Alive),
                Err(RequestError::Expired) => return log.record(start_us, Observation::Expired),
                _ => log.record(start_us, Observation::PerhapsRenewed),
            }

            clients.fail_over_if_needed(&reply);
            if self.random.random_bool(SWITCH_FRACTION) {
                clients.switch_to_next();
            }
            let now_ms = self.world.clock.now_ms();
            self.world.clock.sleep_until_ms(until_ms.min(now_ms + renew_interval_ms)).await;
        }

        if self.random.random_bool(CLOSE_FRACTION) {
            let start_us = self.world.clock.now_us();
            // Whatever the outcome, the owner no longer relies on the session.
            let _ = log.count(start_us, clients.client().close(session).await);
            log.record(start_us, Observation::Closed);
        }
    }
}

/// Reads a session's znode repeatedly, until it is gone or the run is over.
async fn poll_znode(log: SessionLog, mut clients: Clients, path: String) {
    let call = KvCall::Read { key: path };
    while !log.world.is_over() {
        let start_us = log.world.clock.now_us();
        let reply = log.count(start_us, clients.client().kv(&call, 0).await);
        clients.fail_over_if_needed(&reply);

        match reply {
            Ok(KvResponse::Read { seen: Some(_), .. }) => {
                log.record(start_us, Observation::ZnodeThere)
            }
            Ok(KvResponse::Read { seen: None, .. })
            | Err(RequestError::Refused(Rejection::NoNode)) => {
                return log.record(start_us, Observation::ZnodeGone);
            }
            _ => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}
