//! Workloads: the clients of a run. Their actions are generated from the run's seed, and their
//! observations are recorded as a history.
//!
//! Each client belongs to a *site*, which is located with the node of the same number. It tries
//! that node first, and moves on to the next one after a failure. Each request is sent once, with a
//! one-second timeout. A write without a response is recorded as unknown, and the workload decides
//! explicitly whether to retry.
//!
//! The `registry` and `coordination` workloads compare CP and AP registries. The others need
//! stronger guarantees.
//!
//! - `registry`: providers join, leave, crash and hang, while consumers cache the list and call
//!   them.
//! - `coordination`: shards choose their primaries, and an operator takes instances out of service.
//! - `register`: reads, writes and conditional writes of a few znodes, mixed with transactions and
//!   stale reads.
//! - `multi`: only transactions over three znodes, and snapshot reads of all three.
//! - `monotonic`: clients switch nodes on almost every request, and pass along their last zxid.
//! - `set`: all clients add sequential znodes under one parent, which is listed at the end.
//! - `lock`: locks built on ephemeral znodes, which holders renew, release or abandon.
//! - `session`: sessions are renewed, moved, closed or abandoned, while other clients check their
//!   znodes.
//! - `watch`: writers update a few znodes, and subscribers at every site must see exactly those
//!   writes.
//! - `mixed`: locks, instances, watches and an operator together, over three protocols.
//! - `progress`: one client per node keeps writing through only that node.
//!
//! All workloads use a [`TargetClient`], so they run over any protocol that supports the operations
//! they need. They deliberately make no judgements: that is up to `check`.

pub mod coordination;
pub mod lock;
pub mod mixed;
pub mod progress;
pub mod register;
pub mod registry;
pub mod session;
pub mod set;
pub mod watch;

mod avoidance;
mod consumer;
mod fleet;
mod lookup;
mod observer;
mod plan;
mod provider;

pub(crate) use fleet::EurekaFleet;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::{Reply, RequestError, TargetClient};
use crate::clock::Clock;
use crate::net::Links;
use crate::schedule::Step;
use crate::target::{Cluster, Placement, System};

/// How long a client waits for a response.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How many times to attempt a request that the workload needs but does not test, such as its
/// setup.
const ATTEMPTS: u32 = 60;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(200);

/// What the clients of a run do.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum,
)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub enum Workload {
    /// Service providers and consumers.
    Registry,
    /// Linearizable registers.
    Register,
    /// Atomic transactions.
    Multi,
    /// Monotonic reads across nodes.
    Monotonic,
    /// Sequential znodes.
    Set,
    /// Distributed locks.
    Lock,
    /// Session expiry.
    Session,
    /// Watches.
    Watch,
    /// Locks, instances, watches and an operator together.
    Mixed,
    /// Writes through every node of a connected majority.
    Progress,
    /// Primaries that are chosen through the registry, and an operator's changes.
    Coordination,
}

impl Workload {
    /// Returns the workload's name, as used in file names and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Workload::Registry => "registry",
            Workload::Register => "register",
            Workload::Multi => "multi",
            Workload::Monotonic => "monotonic",
            Workload::Set => "set",
            Workload::Lock => "lock",
            Workload::Session => "session",
            Workload::Watch => "watch",
            Workload::Mixed => "mixed",
            Workload::Progress => "progress",
            Workload::Coordination => "coordination",
        }
    }
}

/// The context that every client of a run shares.
#[derive(Clone)]
pub struct World {
    /// The run's clock.
    pub clock: Clock,
    /// The run's seed.
    pub seed: u64,
    /// The network state, for the links that lead to providers.
    pub links: Links,
    /// The number of nodes, which is also the number of sites.
    pub nodes: u8,
    /// When the workload ends.
    pub end_ms: u64,
    /// The session timeout.
    pub timeout_ms: u64,
    /// The steps of the schedule, some of which may stop providers.
    steps: Arc<[Step]>,
    /// The system under test.
    pub(crate) system: Arc<dyn System>,
    places: Vec<Placement>,
    addrs: BTreeMap<(u8, u8), String>,
    /// Netflix's clients, if the system has Eureka's API.
    fleet: Option<Arc<EurekaFleet>>,
}

impl World {
    /// Creates the context for a run against `cluster`.
    pub fn new(cluster: &Cluster, clock: Clock, seed: u64, end_ms: u64, timeout_ms: u64) -> World {
        let nodes = cluster.nodes();
        let pairs = (1..=nodes).flat_map(|site| (1..=nodes).map(move |node| (site, node)));
        let addrs =
            pairs.map(|(site, node)| ((site, node), cluster.client_addr(site, node))).collect();
        let links = cluster.links().clone();
        let system = Arc::clone(cluster.system());
        let places = cluster.places().to_vec();
        World {
            clock,
            seed,
            links,
            nodes,
            end_ms,
            timeout_ms,
            steps: Arc::default(),
            system,
            places,
            addrs,
            fleet: None,
        }
    }

    /// Makes the providers crash and hang as `steps` say.
    pub(crate) fn with_steps(self, steps: &[Step]) -> World {
        World { steps: steps.into(), ..self }
    }

    /// Makes the providers and consumers use the clients of `fleet`, if there is one.
    pub(crate) fn with_fleet(self, fleet: Option<EurekaFleet>) -> World {
        World { fleet: fleet.map(Arc::new), ..self }
    }

    /// Creates connections from `site` to all nodes, starting with the site's own node.
    pub(crate) fn clients(&self, site: u8) -> Result<Clients, String> {
        let order = (0..self.nodes).map(|offset| (site - 1 + offset) % self.nodes + 1);
        let clients = order.map(|node| self.system.client(node, &self.addrs[&(site, node)]));
        Ok(Clients { all: clients.collect::<Result<_, _>>()?, current: 0 })
    }

    /// Creates the workload's `root` znode. Returns clients whose current node is known to respond.
    pub(crate) async fn set_up(&self, root: &'static str) -> Result<Clients, String> {
        let mut clients = self.clients(1)?;
        let ensured = clients.retry(|client| async move { client.ensure(root).await }).await;
        ensured.map_err(setup_error)?;
        Ok(clients)
    }

    /// Returns whether the workload is over.
    pub(crate) fn is_over(&self) -> bool {
        self.clock.now_ms() >= self.end_ms
    }

    /// Returns the random number generator for the client `process`.
    pub(crate) fn random(&self, process: u32) -> StdRng {
        StdRng::seed_from_u64(self.seed ^ (u64::from(process) << 16))
    }

    /// Returns the site of the client `process`.
    pub(crate) fn site(&self, process: u32) -> u8 {
        (process % u32::from(self.nodes)) as u8 + 1
    }
}

/// One client's connections to all nodes, one of which is current.
#[derive(Clone)]
pub(crate) struct Clients {
    all: Vec<Arc<dyn TargetClient>>,
    current: usize,
}

impl Clients {
    /// Returns the client for the current node.
    pub(crate) fn client(&self) -> Arc<dyn TargetClient> {
        Arc::clone(&self.all[self.current])
    }

    /// Returns the clients for all nodes, starting with the site's own node.
    pub(crate) fn all(&self) -> &[Arc<dyn TargetClient>] {
        &self.all
    }

    /// Switches to the next node.
    pub(crate) fn switch_to_next(&mut self) {
        self.current = (self.current + 1) % self.all.len();
    }

    /// Switches to the node at `index`, modulo the number of nodes.
    pub(crate) fn switch_to(&mut self, index: usize) {
        self.current = index % self.all.len();
    }

    /// Switches to the next node if `reply` shows that the current one did not respond.
    pub(crate) fn fail_over_if_needed<T>(&mut self, reply: &Reply<T>) {
        if reply.as_ref().is_err_and(|err| !err.is_response()) {
            self.switch_to_next();
        }
    }

    /// Retries `request` on successive nodes until it succeeds. Returns the last error after
    /// `ATTEMPTS` attempts.
    pub(crate) async fn retry<T, F>(
        &mut self,
        request: impl Fn(Arc<dyn TargetClient>) -> F,
    ) -> Reply<T>
    where
        F: Future<Output = Reply<T>>,
    {
        let mut last_err = RequestError::Failed("no request was sent".into());
        for _ in 0..ATTEMPTS {
            match request(self.client()).await {
                Ok(response) => return Ok(response),
                Err(err) => last_err = err,
            }
            self.switch_to_next();
            sleep(ATTEMPT_INTERVAL).await;
        }
        Err(last_err)
    }
}

/// Formats the error for a workload whose setup failed.
fn setup_error(err: RequestError) -> String {
    format!("setup failed: {err}")
}

/// Waits for all client tasks of a workload. Fails if any of them fails.
pub(crate) async fn join_clients<T: 'static>(
    mut clients: JoinSet<Result<T, String>>,
) -> Result<Vec<T>, String> {
    let mut results = Vec::new();
    while let Some(joined) = clients.join_next().await {
        results.push(joined.map_err(|err| format!("a client failed: {err}"))??);
    }
    Ok(results)
}
