//! A consumer, which caches the provider list and calls the providers on it. It keeps the list
//! current with a subscription and by polling.
//!
//! It behaves as a well-written consumer should. It keeps its list while no node responds, does not
//! replace a list of several providers with an empty one, switches nodes when its node is
//! unresponsive, and retries a failed call with another provider.
//!
//! With Eureka's API, Netflix's client maintains the list instead, by its own rules.
//!
//! It makes each call twice: once without any memory of earlier calls, and once avoiding the
//! providers that have failed. Both see the same lists, so their results can be compared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::seq::SliceRandom;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::World;
use super::avoidance::Avoidance;
use super::fleet::EurekaFleet;
use super::registry::{Log, Routes, SERVICE, consumer_count, slowdown};
use crate::client::{
    Address, Providers, Subscription, TargetClient, Update, classify_reply, parse_address,
};
use crate::history::registry::{Event, RequestKind, RequestOutcome};

/// How often each consumer calls a provider.
const CALL_INTERVAL: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_millis(300);
/// The maximum number of attempts per call, each with a different provider.
const ATTEMPTS: usize = 3;
/// The maximum number of concurrent calls per consumer. Further calls wait.
const CALLS_MAX: usize = 32;
/// How often a consumer polls the list, even while it is subscribed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many consecutive polls must fail before the consumer switches nodes.
const FAILURES_MAX: u32 = 2;
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A consumer's cached list, and the node that it comes from.
#[derive(Debug, Default)]
struct Cache {
    list: BTreeMap<String, Address>,
    /// The index of the current node in `Consumer::clients`.
    current: usize,
    /// The highest version that the current node has sent.
    zxid: u64,
}

struct Consumer {
    world: World,
    log: Log,
    routes: Routes,
    number: u32,
    site: u8,
    clients: Vec<Arc<dyn TargetClient>>,
    cache: Mutex<Cache>,
    avoidance: Mutex<Avoidance>,
}

/// Runs a consumer until the workload ends.
pub(super) async fn run(
    world: World,
    log: Log,
    routes: Routes,
    number: u32,
    site: u8,
) -> Result<(), String> {
    let clients = world.clients(site)?.all().to_vec();
    let end_ms = world.end_ms;
    let clock = world.clock;
    let cache = Mutex::default();
    let avoidance = Mutex::default();
    let consumer =
        Arc::new(Consumer { world, log, routes, number, site, clients, cache, avoidance });

    tokio::select! {
        result = consumer.maintain_list() => result?,
        () = Arc::clone(&consumer).call_loop() => {}
        () = clock.sleep_until_ms(end_ms) => {}
    }
    Ok(())
}

impl Consumer {
    fn cache(&self) -> std::sync::MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn avoidance(&self) -> std::sync::MutexGuard<'_, Avoidance> {
        self.avoidance.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a `change` that the node at `index` sent at version `zxid`, unless that node is no
    /// longer current or has sent a newer version. A subscription's snapshot always applies,
    /// because a node's versions may start over after a restart.
    fn update_list(
        &self,
        index: usize,
        zxid: u64,
        is_snapshot: bool,
        change: impl FnOnce(&mut BTreeMap<String, Address>),
    ) {
        let mut cache = self.cache();
        if index != cache.current || (zxid < cache.zxid && !is_snapshot) {
            return;
        }
        cache.zxid = zxid;

        let mut list = cache.list.clone();
        change(&mut list);
        if !list.is_empty() || cache.list.len() <= 1 {
            self.adopt(&mut cache, list);
        }
    }

    fn adopt(&self, cache: &mut Cache, list: BTreeMap<String, Address>) {
        if list == cache.list {
            return;
        }

        cache.list = list;
        let providers = cache.list.keys().cloned().collect();
        self.log.record(Event::Held { consumer: self.number, providers });
    }

    /// Switches away from the node at `index`, unless another task already has.
    fn fail_over(&self, index: usize) {
        let mut cache = self.cache();
        if cache.current == index {
            cache.current = (index + 1) % self.clients.len();
            cache.zxid = 0;
        }
    }

    async fn maintain_list(&self) -> Result<(), String> {
        if let Some(fleet) = &self.world.fleet {
            return self.follow(fleet).await;
        }

        tokio::join!(self.subscribe_loop(), self.poll_loop());
        Ok(())
    }

    /// Adopts each list of this consumer's client in `fleet`.
    async fn follow(&self, fleet: &EurekaFleet) -> Result<(), String> {
        // The clients poll three times per timeout. Spread them evenly over that interval, or the
        // results would depend on how a change happens to fall between two polls.
        let spacing_ms = self.world.timeout_ms / 3 / u64::from(consumer_count(self.world.nodes));
        self.world.clock.sleep_until_ms(spacing_ms * u64::from(self.number)).await;

        let mut lists = fleet.consume(&self.world, self.number, self.site).await?;
        while lists.changed().await.is_ok() {
            let list = lists.borrow_and_update().clone();
            self.adopt(&mut self.cache(), list);
        }
        Ok(())
    }

    async fn subscribe_loop(&self) {
        loop {
            let index = self.cache().current;
            let client = &self.clients[index];
            let start_us = self.world.clock.now_us();
            let mut subscription = client.subscribe(SERVICE);
            let first = timeout(SUBSCRIBE_TIMEOUT, subscription.next()).await;
            let result = first.as_ref().map_or(RequestOutcome::Failed, classify_reply);
            self.log.record_request(
                (self.site, client.node()),
                RequestKind::Subscribe,
                "",
                start_us,
                result,
            );

            if let Ok(Ok(update)) = first {
                self.apply_update(index, update);
                self.consume(index, subscription).await;
            } else {
                self.fail_over(index);
                sleep(CALL_INTERVAL).await;
            }
        }
    }

    /// Applies the updates of `subscription` until it fails or the consumer switches nodes.
    async fn consume(&self, index: usize, mut subscription: Subscription) {
        loop {
            match timeout(POLL_INTERVAL, subscription.next()).await {
                Ok(Ok(update)) => self.apply_update(index, update),
                Ok(Err(_)) => return self.fail_over(index),
                Err(_) if self.cache().current != index => return,
                Err(_) => {}
            }
        }
    }

    fn apply_update(&self, index: usize, update: Update) {
        match update {
            Update::Snapshot(state) => {
                let providers = Providers::from(state);
                self.update_list(index, providers.zxid, true, |list| *list = providers.list);
            }
            Update::Change { zxid, changes } => self.update_list(index, zxid, false, |list| {
                for (id, data) in changes {
                    match data {
                        None => {
                            list.remove(&id);
                        }
                        Some(data) => {
                            list.extend(parse_address(&data).map(|address| (id, address)))
                        }
                    }
                }
            }),
            Update::Reset | Update::Progress(_) | Update::CatchUp(_) => {}
        }
    }

    async fn poll_loop(&self) {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut failures = 0;

        loop {
            ticks.tick().await;
            let index = self.cache().current;
            let client = &self.clients[index];
            let start_us = self.world.clock.now_us();
            let reply = client.providers(SERVICE).await;
            self.log.record_request(
                (self.site, client.node()),
                RequestKind::List,
                "",
                start_us,
                classify_reply(&reply),
            );

            let Ok(response) = reply else {
                failures += 1;
                if failures >= FAILURES_MAX {
                    failures = 0;
                    self.fail_over(index);
                }
                continue;
            };
            failures = 0;

            let providers: BTreeSet<String> = response.list.keys().cloned().collect();
            let consumer = Some(self.number);
            let node = client.node();
            let zxid = response.zxid;
            self.log.record(Event::Listed { node, consumer, start_us, providers, zxid });
            self.update_list(index, zxid, false, |list| *list = response.list);
        }
    }

    /// Starts a call every `CALL_INTERVAL`, choosing providers round robin.
    async fn call_loop(self: Arc<Self>) {
        let mut ticks = interval(CALL_INTERVAL * slowdown(self.world.timeout_ms));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let in_flight = Arc::new(Semaphore::new(CALLS_MAX));
        let mut turn = self.number as usize;

        loop {
            ticks.tick().await;
            let Ok(permit) = Arc::clone(&in_flight).acquire_owned().await else { return };
            let list: Vec<(String, Address)> =
                self.cache().list.iter().map(|(id, addr)| (id.clone(), *addr)).collect();
            if list.is_empty() && self.world.clock.now_ms() < self.world.end_ms / 10 {
                // The run has only just started, and no provider has registered yet.
                continue;
            }

            turn = turn.wrapping_add(1);
            let consumer = Arc::clone(&self);
            tokio::spawn(async move {
                tokio::join!(
                    consumer.call_with_retries(&list, turn),
                    consumer.call_with_avoidance(&list, turn),
                    consumer.probe_one(&list),
                );
                drop(permit);
            });
        }
    }

    /// Calls the provider at position `turn` of `list`, retries with others, and records the
    /// result.
    async fn call_with_retries(&self, list: &[(String, Address)], turn: usize) {
        let start_us = self.world.clock.now_us();
        let called = list.get(turn % list.len().max(1));
        let provider = called.map(|(id, _)| id.clone()).unwrap_or_default();

        // Retries choose at random. Neighbours in the list are at different sites, so taking the
        // next one would get around a partition more often than real callers do.
        let mut others: Vec<_> = list.iter().filter(|(id, _)| *id != provider).collect();
        others.shuffle(&mut self.world.random(turn as u32));

        let mut first = false;
        let mut any = false;
        for (attempt, target) in called.into_iter().chain(others).take(ATTEMPTS).enumerate() {
            if self.attempt(target).await {
                first = attempt == 0;
                any = true;
                break;
            }
        }

        if !self.world.is_over() {
            self.log.record(Event::Called {
                consumer: self.number,
                start_us,
                first,
                any,
                provider,
            });
        }
    }

    /// Calls random providers of `list` until one responds, and records the result. Avoided
    /// providers come last.
    async fn call_with_avoidance(&self, list: &[(String, Address)], turn: usize) {
        let mut targets: Vec<_> = list.iter().collect();
        targets.shuffle(&mut self.world.random(turn as u32));
        targets.sort_by_cached_key(|(id, _)| self.avoidance().avoids(id));

        let mut any = false;
        for target in targets.into_iter().take(ATTEMPTS) {
            any = self.attempt_and_remember(target).await;
            if any {
                break;
            }
        }

        if !self.world.is_over() {
            self.log.record(Event::CalledWithAvoidance { any });
        }
    }

    /// Checks whether an avoided provider has recovered, if one is due.
    async fn probe_one(&self, list: &[(String, Address)]) {
        let now_ms = self.world.clock.now_ms();
        let due = list.iter().find(|(id, _)| self.avoidance().take_probe(id, now_ms));
        if let Some(target) = due {
            self.attempt_and_remember(target).await;
        }
    }

    async fn attempt_and_remember(&self, target: &(String, Address)) -> bool {
        let is_ok = self.attempt(target).await;
        self.avoidance().report(&target.0, is_ok, self.world.clock.now_ms());
        is_ok
    }

    /// Calls one provider, and returns whether it responded with the expected id. A call across a
    /// partition times out.
    async fn attempt(&self, (id, address): &(String, Address)) -> bool {
        let Some(route) = self.routes.find(&self.world.links, self.site, *address) else {
            return false;
        };

        let exchange = async {
            let mut stream = TcpStream::connect(route).await?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await?;
            Ok::<bool, std::io::Error>(response == *id)
        };
        matches!(timeout(CALL_TIMEOUT, exchange).await, Ok(Ok(true)))
    }
}
