//! Locks, instances and operators together, against roost with its default settings.
//!
//! Registry features such as removal protection, drains and undo must never weaken a lock, a lease
//! or a watch. This workload tries to provoke that, through three protocols simultaneously.
//!
//! | module | role |
//! |---|---|
//! | `contender` | sessions that hold an instance and a lock whose value looks like an instance |
//! | `nemesis` | drains, overrides, deregisters, undoes and restores around these sessions |
//! | `observer` | reads the locks' directories, and measures when the cluster has a quorum |
//! | `steering` | rounds in which an operator and one instance take turns |
//! | `recovery` | rounds in which a directory is deleted and recovered |
//! | `watchers` | writers and watchers in all protocols, and watchers of the contenders' service |
//! | `instance` | registers instances as several frameworks do |
//! | `operator` | runs the `roost` command |
//! | `endpoints` | the addresses of each protocol |
//!
//! On a slow machine, the clients continue after the end of the schedule until every lock has
//! changed hands, and every command and every kind of round has succeeded.

mod contender;
mod endpoints;
mod instance;
mod nemesis;
mod observer;
mod operator;
mod recovery;
mod steering;
mod watchers;

pub use endpoints::Endpoints;
pub use nemesis::Command;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::Serialize;
use tokio::task::JoinSet;

use super::watch::{Recorded as Watched, Replay};
use super::{World, join_clients, setup_error};
use crate::check::lock_state::{Claim, Probe, Sighting};
use crate::check::recovery::Recovery;
use crate::check::steering::Round;
use crate::history::Request;
use contender::{LOCKS, SERVICE};
use endpoints::Protocol;

/// How long clients may continue after the end of the schedule.
const OVERTIME_MS_MAX: u64 = 90_000;

/// The history of a run.
#[derive(Debug, Default, Serialize)]
pub struct Recorded {
    /// All attempts to take a lock.
    pub claims: Vec<Claim>,
    /// The reads of the locks' directories, in order.
    pub sightings: Vec<Sighting>,
    /// The quorum probes, in order.
    pub probes: Vec<Probe>,
    /// The commands that the nemesis ran.
    pub commands: Vec<Command>,
    /// The rounds with drains, overrides and deregistrations.
    pub rounds: Vec<Round>,
    /// The completed rounds with `undo` and `restore`.
    pub recoveries: Vec<Recovery>,
    /// The writes and the watches of plain keys.
    pub watched: Option<Watched>,
    /// The watches of the contenders' service, by prefix.
    pub service_watches: BTreeMap<String, Replay>,
    /// What the run should have covered but did not.
    pub uncovered: Vec<String>,
    /// The requests of the contenders.
    #[serde(skip)]
    pub requests: Vec<Request>,
}

/// The state that all clients of this workload share.
#[derive(Clone)]
struct Context {
    world: World,
    endpoints: Arc<Endpoints>,
    recorded: Arc<Mutex<Recorded>>,
    /// Set once every nemesis action has succeeded. The contenders must keep running until then.
    is_nemesis_covered: Arc<AtomicBool>,
}

impl Context {
    fn recorded(&self) -> MutexGuard<'_, Recorded> {
        self.recorded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_us(&self) -> u64 {
        self.world.clock.now_us()
    }

    /// Returns whether a client should stop, given whether it has done its minimum of work.
    fn should_stop(&self, has_done_enough: bool) -> bool {
        let overtime_ms = if has_done_enough { 0 } else { OVERTIME_MS_MAX };
        self.world.clock.now_ms() >= self.world.end_ms + overtime_ms
    }
}

/// Runs the workload until the run ends.
pub async fn run(world: &World, endpoints: Endpoints) -> Result<Recorded, String> {
    let context = Context {
        world: world.clone(),
        endpoints: Arc::new(endpoints),
        recorded: Arc::default(),
        is_nemesis_covered: Arc::default(),
    };
    create_directories(&context).await?;

    let mut tasks = JoinSet::new();
    tasks.spawn(run_locks(context.clone()));
    tasks.spawn(nemesis::run(context.clone()));
    tasks.spawn(recovery::run(context.clone()));
    tasks.spawn(watchers::watch_keys(context.clone()));
    for lane in 0..steering::LANES {
        tasks.spawn(steering::run(context.clone(), lane));
    }
    join_clients(tasks).await?;

    let recorded = std::mem::take(&mut *context.recorded());
    Ok(recorded)
}

async fn create_directories(context: &Context) -> Result<(), String> {
    let mut directories = vec![format!("/services/{SERVICE}"), watchers::ZNODE_ROOT.to_owned()];
    for lock in LOCKS.iter().filter(|lock| !lock.is_etcd()) {
        directories.push(lock.directory.to_owned());
    }

    let mut clients = context.endpoints.clients(Protocol::Http, 1)?;
    for directory in &directories {
        let created = clients.retry(|client| async move { client.ensure(directory).await });
        created.await.map_err(setup_error)?;
    }
    Ok(())
}

/// Runs the contenders, and watches their locks and instances until the locks are free.
async fn run_locks(context: Context) -> Result<(), String> {
    let service_watchers = watchers::ServiceWatchers::start(&context)?;
    let observer = observer::Observer::start(&context)?;

    let _hung_clients = contender::run_all(&context).await?;

    observer.wait_until_locks_are_free().await;
    service_watchers.finish(&context).await;
    Ok(())
}
