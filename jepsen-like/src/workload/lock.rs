//! The lock workload. Contenders at every site open a session and try to create a lock's ephemeral
//! znode until they succeed. The holder keeps the lock for a while, renewing its session at any
//! node that responds, and then either releases it or dies.
//!
//! How long a holder may rely on its lock depends on the protocol. A renewal that guarantees a full
//! timeout extends the lease, but a ZooKeeper ping does not. See
//! [`TargetClient::renew`](crate::client::TargetClient::renew).

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Clients, World, join_clients};
use crate::check::lock::Acquisition;
use crate::client::{Reply, RequestError, Session, classify_reply};
use crate::history::Request;
use crate::history::kv::Rejection;

const ROOT: &str = "/lock";
const LOCKS: u32 = 2;
/// The number of contenders per site.
const CLIENTS: u32 = 3;
/// How long a contender waits before it retries.
const RETRY_MS: std::ops::RangeInclusive<u64> = 20..=150;
const HOLD_MS: std::ops::RangeInclusive<u64> = 50..=1_000;
/// The fraction of holders that keep the lock for one to two session timeouts.
const LONG_HOLD_FRACTION: f64 = 0.15;
/// The fraction of holders that never release the lock.
const ABANDON_FRACTION: f64 = 0.08;

/// An acquisition of one of the locks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LockRecord {
    /// The path of the lock.
    pub lock: String,
    /// Who held the lock, and when.
    pub holding: Acquisition,
}

/// The history of the lock workload.
#[derive(Clone, Debug, Default)]
pub struct Recorded {
    /// All acquisitions.
    pub held: Vec<LockRecord>,
    /// All requests.
    pub requests: Vec<Request>,
}

/// Runs the workload until the run ends.
pub async fn run(world: &World) -> Result<Recorded, String> {
    world.set_up(ROOT).await?;

    let recorded: Arc<Mutex<Recorded>> = Arc::default();
    let mut clients: JoinSet<Result<(), String>> = JoinSet::new();
    for number in 0..CLIENTS * u32::from(world.nodes) {
        let process = number + 1;
        let contender = Contender {
            world: world.clone(),
            random: world.random(process),
            clients: world.clients(world.site(process))?,
            recorded: Arc::clone(&recorded),
            process,
            lock: format!("{ROOT}/l{}", number % LOCKS),
        };
        clients.spawn(contender.run());
    }

    join_clients(clients).await?;
    let recorded = recorded.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(recorded.clone())
}

struct Contender {
    world: World,
    random: StdRng,
    clients: Clients,
    recorded: Arc<Mutex<Recorded>>,
    process: u32,
    lock: String,
}

impl Contender {
    /// Records a request that was sent at `start_us`, and switches nodes if the current one did not
    /// respond.
    fn record<T>(&mut self, start_us: u64, reply: Reply<T>) -> Reply<T> {
        let request = Request { start_us, result: classify_reply(&reply) };
        self.recorded.lock().unwrap_or_else(PoisonError::into_inner).requests.push(request);
        self.clients.fail_over_if_needed(&reply);
        reply
    }

    async fn back_off(&mut self) {
        sleep(Duration::from_millis(self.random.random_range(RETRY_MS))).await;
    }

    async fn run(mut self) -> Result<(), String> {
        while !self.world.is_over() {
            let sent_us = self.world.clock.now_us();
            let opened = self.clients.client().open(self.world.timeout_ms).await;
            let Ok(session) = self.record(sent_us, opened) else {
                self.back_off().await;
                continue;
            };

            let Some(holding) = self.acquire(&session, sent_us).await else { continue };
            if self.random.random_bool(ABANDON_FRACTION) {
                self.record_acquisition(holding);
            } else {
                let holding = self.hold(&session, holding).await;
                self.record_acquisition(holding);
            }
        }
        Ok(())
    }

    fn record_acquisition(&self, holding: Acquisition) {
        let mut recorded = self.recorded.lock().unwrap_or_else(PoisonError::into_inner);
        recorded.held.push(LockRecord { lock: self.lock.clone(), holding });
    }

    /// Retries until the lock is acquired. Gives up if it is unknown whether the session got the
    /// lock, and leaves that session to expire.
    async fn acquire(&mut self, session: &Session, opened_us: u64) -> Option<Acquisition> {
        let timeout_us = session.timeout_ms * 1_000;

        // `renewed_us` is when the last request that guaranteed a full timeout was sent.
        // `last_renewal_us` is when the last renewal was attempted, whatever its result.
        let mut renewed_us = opened_us;
        let mut last_renewal_us = opened_us;

        while !self.world.is_over() {
            let asked_us = self.world.clock.now_us();
            let reply = self.clients.client().hold(session, &self.lock).await;
            match self.record(asked_us, reply) {
                Ok(czxid) => {
                    return Some(Acquisition {
                        process: self.process,
                        czxid,
                        asked_us,
                        granted_us: self.world.clock.now_us(),
                        renewed_us,
                        timeout_us,
                        release_sent_us: None,
                        released_zxid: None,
                    });
                }

                // Another client holds the lock, or the request definitely had no effect, so it is
                // safe to retry.
                Err(RequestError::Refused(Rejection::NodeExists) | RequestError::Failed(_)) => {}
                Err(_) => return None,
            }

            self.back_off().await;

            // Keep the session alive while waiting for the lock.
            if self.world.clock.now_us() > last_renewal_us + timeout_us / 4 {
                last_renewal_us = self.world.clock.now_us();
                let reply = self.clients.client().renew(session).await;
                match self.record(last_renewal_us, reply) {
                    Ok(true) => renewed_us = last_renewal_us,
                    Err(RequestError::Expired) => return None,
                    _ => {}
                }
            }
        }
        None
    }

    /// Holds the lock for a random time while renewing the session, then releases it and closes the
    /// session.
    async fn hold(&mut self, session: &Session, mut holding: Acquisition) -> Acquisition {
        // Some holds outlast the session timeout, so that they depend on renewals.
        let for_ms = if self.random.random_bool(LONG_HOLD_FRACTION) {
            self.random.random_range(session.timeout_ms..=2 * session.timeout_ms)
        } else {
            self.random.random_range(HOLD_MS)
        };
        let until_ms = self.world.clock.now_ms() + for_ms;

        let renew_interval_ms = session.timeout_ms / 5;
        loop {
            let now_ms = self.world.clock.now_ms();
            self.world.clock.sleep_until_ms(until_ms.min(now_ms + renew_interval_ms)).await;
            if self.world.clock.now_ms() >= until_ms {
                break;
            }

            let sent_us = self.world.clock.now_us();
            let reply = self.clients.client().renew(session).await;
            match self.record(sent_us, reply) {
                // Only `true` guarantees the session a full timeout, counted from when the renewal
                // was sent.
                Ok(true) => holding.renewed_us = sent_us,
                Err(RequestError::Expired) => return holding,
                _ => {}
            }
        }

        let sent_us = self.world.clock.now_us();
        holding.release_sent_us = Some(sent_us);
        let reply = self.clients.client().release(session, &self.lock).await;
        holding.released_zxid = self.record(sent_us, reply).ok();

        let sent_us = self.world.clock.now_us();
        let closed = self.clients.client().close(session).await;
        // If closing fails, the session expires on its own.
        let _ = self.record(sent_us, closed);
        holding
    }
}
