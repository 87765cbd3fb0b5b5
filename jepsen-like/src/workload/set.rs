//! The set workload. Clients at every site add sequential znodes under one parent, and delete some
//! of their own. After the run, the children are listed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::Rng;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{World, join_clients};
use crate::check::set::{AddOp, Added, RemoveOp};
use crate::client::{RequestError, parse_value};
use crate::history::kv::KvCall;
use crate::history::{Outcome, Recorder};

const ROOT: &str = "/set";
/// The number of clients per site.
const CLIENTS: u32 = 2;
const PAUSE_MS_MAX: u64 = 100;
/// The fraction of added elements that are deleted again.
const DELETE_FRACTION: f64 = 0.15;

/// The history of the set workload.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Recorded {
    /// The add operations.
    pub adds: Vec<AddOp>,
    /// The remove operations.
    pub removes: Vec<RemoveOp>,
    /// The final names and values, or `None` if they could not be read.
    pub found: Option<BTreeMap<String, u64>>,
}

/// Runs the workload until the run ends.
pub async fn run(world: &World) -> Result<Recorded, String> {
    let adds: Recorder<u64, Added> = Recorder::new(world.clock);
    let removes: Recorder<String, ()> = Recorder::new(world.clock);
    let values = Arc::new(AtomicU64::new(1));
    let mut clients = world.set_up(ROOT).await?;

    let mut tasks: JoinSet<Result<(), String>> = JoinSet::new();
    for number in 0..CLIENTS * u32::from(world.nodes) {
        let world = world.clone();
        let adds = adds.clone();
        let removes = removes.clone();
        tasks.spawn(run_client(world, number + 1, adds, removes, Arc::clone(&values)));
    }
    join_clients(tasks).await?;

    let found = clients.retry(|client| async move { client.children(ROOT, false).await }).await;
    let found = found.ok().map(|state| {
        let values = state.children.into_iter().map(|(name, data)| (name, parse_value(&data)));
        values.collect()
    });
    Ok(Recorded { adds: adds.history(), removes: removes.history(), found })
}

async fn run_client(
    world: World,
    process: u32,
    adds: Recorder<u64, Added>,
    removes: Recorder<String, ()>,
    values: Arc<AtomicU64>,
) -> Result<(), String> {
    let mut random = world.random(process);
    let mut clients = world.clients(world.site(process))?;

    while !world.is_over() {
        let client = clients.client();
        let value = values.fetch_add(1, Ordering::Relaxed);
        let pending = adds.begin(process, client.node(), value);
        let reply = client.add(ROOT, value).await;
        clients.fail_over_if_needed(&reply);
        let added = reply.as_ref().ok().map(|added| added.name.clone());
        adds.end(pending, reply.map_or_else(|err| err.to_outcome(), Outcome::Ok));

        // Delete a fraction of the elements that were added successfully.
        if let Some(name) = added.filter(|_| random.random_bool(DELETE_FRACTION)) {
            let client = clients.client();
            let call = KvCall::Delete { key: format!("{ROOT}/{name}") };
            let pending = removes.begin(process, client.node(), name);
            let reply = client.kv(&call, 0).await;
            clients.fail_over_if_needed(&reply);
            let outcome = |err: RequestError| err.to_outcome();
            removes.end(pending, reply.map_or_else(outcome, |_| Outcome::Ok(())));
        }

        sleep(Duration::from_millis(random.random_range(0..=PAUSE_MS_MAX))).await;
    }
    Ok(())
}
