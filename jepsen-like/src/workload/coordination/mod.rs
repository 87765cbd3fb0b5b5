//! The coordination workload: applications that rely on the registry to give them one answer.
//!
//! - Each shard of a service has a replica at every site, and one of them should be its primary
//!   (`primary`). The replicas take a `lock` if the registry has locks, and otherwise go by
//!   `seniority`.
//! - An `operator` takes instances out of service, while consumers keep a list of them (`pool`).
//!
//! CP and AP registries offer different operations, so each kind gets the best [`Recipe`] that its
//! operations allow. Both are judged by the same rules.

mod lock;
mod operator;
mod pool;
mod primary;
mod seniority;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::registry::consumer_count;
use super::{ATTEMPT_INTERVAL, Clients, World, join_clients};
use crate::check::coordination::find_lost;
use crate::client::{Reply, TargetClient, classify_reply};
use crate::history::coordination::Recorded;
use pool::Pool;

/// The number of shards.
const SHARDS: u8 = 3;
/// How many times to read the nodes' lists at the end, while they lack an acknowledged change.
const SETTLE_ATTEMPTS: u32 = 20;
const SETTLE_INTERVAL: Duration = Duration::from_millis(250);

/// A client for one node.
type Node = Arc<dyn TargetClient>;

/// How the clients use the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Recipe {
    /// With locks, persistent znodes and a zxid that all nodes share.
    Consistent,
    /// With nothing but sessions, registrations and versioned lists.
    Available,
}

/// What all clients share. Clones record the same history.
#[derive(Clone)]
struct Context {
    world: World,
    recipe: Recipe,
    recorded: Arc<Mutex<Recorded>>,
}

impl Context {
    fn record<T>(&self, change: impl FnOnce(&mut Recorded) -> T) -> T {
        change(&mut self.recorded.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sends `request` to the current node of `clients`, and records its outcome. Switches nodes if
    /// the current one does not respond.
    async fn ask<T, F>(&self, clients: &mut Clients, request: impl FnOnce(Node) -> F) -> Reply<T>
    where
        F: Future<Output = Reply<T>>,
    {
        let start_us = self.world.clock.now_us();
        let reply = request(clients.client()).await;
        self.record(|recorded| recorded.requests.push((start_us, classify_reply(&reply))));
        clients.fail_over_if_needed(&reply);
        reply
    }
}

/// A run of the workload, whose initial state is in the registry.
pub struct Coordination {
    context: Context,
    pool: Pool,
}

impl Coordination {
    /// Writes the initial state. This must end before the first fault starts.
    pub async fn set_up(world: &World) -> Result<Coordination, String> {
        let recipe =
            if world.system.needs_majority() { Recipe::Consistent } else { Recipe::Available };
        if recipe == Recipe::Consistent {
            world.set_up(lock::ROOT).await?;
        }
        let pool = Pool::set_up(world, recipe).await?;

        let unguarded_terms = (recipe == Recipe::Available).then(Vec::new);
        let recorded = Recorded { shards: SHARDS, unguarded_terms, ..Recorded::default() };
        let recorded = Arc::new(Mutex::new(recorded));
        Ok(Coordination { context: Context { world: world.clone(), recipe, recorded }, pool })
    }

    /// Runs the clients until the run ends.
    pub async fn run(&self) -> Result<(), String> {
        let Coordination { context, pool } = self;
        let world = &context.world;
        let mut tasks: JoinSet<Result<(), String>> = JoinSet::new();

        for site in 1..=world.nodes {
            for shard in 0..SHARDS {
                tasks.spawn(primary::run_replica(context.clone(), shard, site));
            }
            tasks.spawn(operator::run(context.clone(), pool.clone(), site));
        }
        for consumer in 0..consumer_count(world.nodes) {
            tasks.spawn(pool::consume(context.clone(), pool.clone(), consumer));
        }

        join_clients(tasks).await.map(drop)
    }

    /// Reads the final list of each node once the faults have ended, and returns the history.
    /// `observers` has a client for each node that bypasses the proxies.
    pub async fn finish(self, observers: &[Arc<dyn TargetClient>]) -> Recorded {
        let mut recorded = self.context.record(std::mem::take);

        // A change that is merely late must not count as lost, so give the nodes time to converge.
        for _ in 0..SETTLE_ATTEMPTS {
            for observer in observers {
                match self.pool.read(observer.as_ref(), false).await {
                    Ok(list) => drop(recorded.final_lists.insert(observer.node(), list.weights())),
                    Err(_) => sleep(ATTEMPT_INTERVAL).await,
                }
            }
            if recorded.final_lists.len() == observers.len() && find_lost(&recorded).is_empty() {
                break;
            }
            sleep(SETTLE_INTERVAL).await;
        }
        recorded
    }
}
