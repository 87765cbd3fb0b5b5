//! A consumer, which caches the provider list and calls the providers on it. It keeps the list
//! current with a subscription and by polling.
//!
//! It behaves as a well-written consumer should. It keeps its list while no node responds, does not
//! replace a list of several providers with an empty one, switches nodes when its node is
//! unresponsive, and retries a failed call with another provider.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::World;
use super::registry::{Log, SERVICE};
use crate::client::{Address, News, Providers, Subscription, TargetClient, address, answered};
use crate::history::registry::{Answered, Asked, Event};
use crate::schedule::End;

/// How often each consumer calls a provider.
const CALL_EVERY: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_millis(300);
/// The maximum number of attempts per call, each with a different provider.
const ATTEMPTS: usize = 3;
/// The maximum number of concurrent calls per consumer. Further calls wait.
const CALLS_MAX: usize = 32;
/// How often a consumer polls the list, even while it is subscribed.
const PULL_EVERY: Duration = Duration::from_secs(1);
/// How many consecutive polls must fail before the consumer switches nodes.
const FAILURES_MAX: u32 = 2;
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A consumer's cached list, and the node that it comes from.
#[derive(Debug, Default)]
struct Held {
    list: BTreeMap<String, Address>,
    /// The index of the current node in `Consumer::clients`.
    at: usize,
    /// The highest version that the current node has sent.
    zxid: u64,
}

struct Consumer {
    world: World,
    log: Log,
    number: u32,
    site: u8,
    clients: Vec<Arc<dyn TargetClient>>,
    held: Mutex<Held>,
}

/// Runs a consumer until the workload ends.
pub(super) async fn live(world: World, log: Log, number: u32, site: u8) -> Result<(), String> {
    let clients = world.clients(site)?.all().to_vec();
    let end_ms = world.end_ms;
    let clock = world.clock;
    let cache = Mutex::default();
    let consumer = Arc::new(Consumer { world, log, number, site, clients, held: cache });

    tokio::select! {
        () = consumer.subscribe() => {}
        () = consumer.pull() => {}
        () = Arc::clone(&consumer).call() => {}
        () = clock.sleep_until_ms(end_ms) => {}
    }
    Ok(())
}

impl Consumer {
    fn held(&self) -> std::sync::MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a `change` that the node at `index` sent at version `zxid`, unless that node is no
    /// longer current or has sent a newer version. A subscription's snapshot always applies,
    /// because a node's versions may start over after a restart.
    fn learn(
        &self,
        index: usize,
        zxid: u64,
        is_snapshot: bool,
        change: impl FnOnce(&mut BTreeMap<String, Address>),
    ) {
        let mut cache = self.held();
        if index != cache.at || (zxid < cache.zxid && !is_snapshot) {
            return;
        }
        cache.zxid = zxid;

        let mut list = cache.list.clone();
        change(&mut list);
        if list == cache.list || (list.is_empty() && cache.list.len() > 1) {
            return;
        }

        cache.list = list;
        let providers = cache.list.keys().cloned().collect();
        self.log.note(Event::Held { consumer: self.number, providers });
    }

    /// Switches away from the node at `index`, unless another task already has.
    fn leave(&self, index: usize) {
        let mut cache = self.held();
        if cache.at == index {
            cache.at = (index + 1) % self.clients.len();
            cache.zxid = 0;
        }
    }

    async fn subscribe(&self) {
        loop {
            let index = self.held().at;
            let client = &self.clients[index];
            let start_us = self.world.clock.now_us();
            let mut subscription = client.subscribe(SERVICE);
            let first = timeout(SUBSCRIBE_TIMEOUT, subscription.next()).await;
            let result = first.as_ref().map_or(Answered::Failed, answered);
            self.log.asked((self.site, client.node()), Asked::Subscribe, "", start_us, result);

            if let Ok(Ok(update)) = first {
                self.tell(index, update);
                self.follow(index, subscription).await;
            } else {
                self.leave(index);
                sleep(CALL_EVERY).await;
            }
        }
    }

    /// Applies the updates of `subscription` until it fails or the consumer switches nodes.
    async fn follow(&self, index: usize, mut subscription: Subscription) {
        loop {
            match timeout(PULL_EVERY, subscription.next()).await {
                Ok(Ok(update)) => self.tell(index, update),
                Ok(Err(_)) => return self.leave(index),
                Err(_) if self.held().at != index => return,
                Err(_) => {}
            }
        }
    }

    fn tell(&self, index: usize, update: News) {
        match update {
            News::Snapshot(state) => {
                let providers = Providers::from(state);
                self.learn(index, providers.zxid, true, |list| *list = providers.list);
            }
            News::Change { zxid, changes } => self.learn(index, zxid, false, |list| {
                for (id, data) in changes {
                    match data {
                        None => {
                            list.remove(&id);
                        }
                        Some(data) => list.extend(address(&data).map(|address| (id, address))),
                    }
                }
            }),
            News::Reset | News::Progress(_) | News::CatchUp(_) => {}
        }
    }

    async fn pull(&self) {
        let mut ticks = interval(PULL_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut failures = 0;

        loop {
            ticks.tick().await;
            let index = self.held().at;
            let client = &self.clients[index];
            let start_us = self.world.clock.now_us();
            let reply = client.providers(SERVICE).await;
            self.log.asked((self.site, client.node()), Asked::List, "", start_us, answered(&reply));

            let Ok(response) = reply else {
                failures += 1;
                if failures >= FAILURES_MAX {
                    failures = 0;
                    self.leave(index);
                }
                continue;
            };
            failures = 0;

            let providers: BTreeSet<String> = response.list.keys().cloned().collect();
            let consumer = Some(self.number);
            let node = client.node();
            self.log.note(Event::Listed { node, consumer, start_us, providers });
            self.learn(index, response.zxid, false, |list| *list = response.list);
        }
    }

    /// Starts a call every `CALL_INTERVAL`, choosing providers round robin.
    async fn call(self: Arc<Self>) {
        let mut ticks = interval(CALL_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let in_flight = Arc::new(Semaphore::new(CALLS_MAX));
        let mut turn = self.number as usize;

        loop {
            ticks.tick().await;
            let Ok(permit) = Arc::clone(&in_flight).acquire_owned().await else { return };
            let list: Vec<(String, Address)> =
                self.held().list.iter().map(|(id, addr)| (id.clone(), *addr)).collect();
            if list.is_empty() && self.world.clock.now_ms() < self.world.end_ms / 10 {
                // The run has only just started, and no provider has registered yet.
                continue;
            }

            turn = turn.wrapping_add(1);
            let consumer = Arc::clone(&self);
            tokio::spawn(async move {
                consumer.call_with_retries(&list, turn).await;
                drop(permit);
            });
        }
    }

    /// Calls the provider at position `turn` of `list`, retries with the following ones, and
    /// records the result.
    async fn call_with_retries(&self, list: &[(String, Address)], turn: usize) {
        let start_us = self.world.clock.now_us();
        let called = list.get(turn % list.len().max(1));
        let provider = called.map(|(id, _)| id.clone()).unwrap_or_default();

        let mut first = false;
        let mut any = false;
        for attempt in 0..ATTEMPTS.min(list.len()) {
            if self.attempt(&list[(turn + attempt) % list.len()]).await {
                first = attempt == 0;
                any = true;
                break;
            }
        }

        if !self.world.is_over() {
            self.log.note(Event::Called { consumer: self.number, start_us, first, any, provider });
        }
    }

    /// Calls one provider, and returns whether it responded with the expected id. A call across a
    /// partition times out.
    async fn attempt(&self, (id, (port, site)): &(String, Address)) -> bool {
        let links = self.world.links.watch();
        if !links.borrow().is_open(End::Site(self.site), End::Site(*site)) {
            sleep(CALL_TIMEOUT).await;
            return false;
        }

        let exchange = async {
            let mut stream = TcpStream::connect(("127.0.0.1", *port)).await?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await?;
            Ok::<bool, std::io::Error>(response == *id)
        };
        matches!(timeout(CALL_TIMEOUT, exchange).await, Ok(Ok(true)))
    }
}
