//! The register, multi and monotonic workloads, in which clients at every site read and write a few
//! znodes.
//!
//! There are three kinds of keys. *Registers* are created up front, and then read, set and
//! conditionally set. *Transient* keys are repeatedly created and deleted. The *group* keys are
//! always set together, in one transaction. Values are unique in a run. Some reads are stale, and
//! the witness checker verifies that they are merely old rather than wrong.
//!
//! Each site has three clients. Two of them pass along their last zxid and switch nodes, so their
//! view must never go backwards. The third stays with its site's node even if that stops
//! responding, and in the register workload only reads linearizably. This catches a deposed leader
//! that still serves reads. The [`Mix`] determines how often each operation is used.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Clients, World, join_clients, setup_error};
use crate::client::{RequestError, TargetClient};
use crate::history::kv::{KvCall, KvOp, KvResponse, Rejection, Seen};
use crate::history::{Outcome, Recorder};

const ROOT: &str = "/register";
const REGISTERS: u64 = 4;
const TRANSIENT_KEYS: u64 = 2;
const GROUP_KEYS: u64 = 3;
/// The number of clients per site. The first two are monotonic, and the third stays with its node.
const CLIENTS: u32 = 3;
const PAUSE_MS_MAX: u64 = 60;

/// The mix of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mix {
    /// All operations.
    All,
    /// Transactions, and reads of all the keys that they write.
    Multi,
    /// Stale reads and writes of registers, switching nodes almost every time.
    Monotonic,
}

/// The history of the workload, and the processes whose view must be monotonic.
#[derive(Clone, Debug)]
pub struct Recorded {
    /// All requests.
    pub history: Vec<KvOp>,
    /// The processes that send their last zxid with each request.
    pub monotonic: BTreeSet<u32>,
}

/// Runs the workload until the run ends.
pub async fn run(world: &World, mix: Mix) -> Result<Recorded, String> {
    let recorder: Recorder<KvCall, KvResponse> = Recorder::new(world.clock);
    let values = Arc::new(AtomicU64::new(1));
    set_up(world, &recorder, &values).await?;

    let mut clients: JoinSet<Result<(), String>> = JoinSet::new();
    let mut monotonic = BTreeSet::new();
    for number in 0..CLIENTS * u32::from(world.nodes) {
        // Clients are assigned to the sites round-robin, so this selects the first two of each
        // site.
        let is_monotonic = number / u32::from(world.nodes) < 2;
        if is_monotonic {
            monotonic.insert(number + 1);
        }
        let client = KvClient {
            world: world.clone(),
            recorder: recorder.clone(),
            values: Arc::clone(&values),
            process: number + 1,
            clients: world.clients(world.site(number))?,
            zxid: 0,
            is_monotonic,
            mix,
        };
        clients.spawn(client.run());
    }

    join_clients(clients).await?;
    Ok(Recorded { history: recorder.history(), monotonic })
}

fn key(kind: &str, number: u64) -> String {
    format!("{ROOT}/{kind}{number}")
}

fn group_keys() -> Vec<String> {
    (0..GROUP_KEYS).map(|number| key("g", number)).collect()
}

/// Creates the keys that are never deleted. No fault is active yet, so a limited number of retries
/// is enough.
async fn set_up(
    world: &World,
    recorder: &Recorder<KvCall, KvResponse>,
    values: &AtomicU64,
) -> Result<(), String> {
    let mut clients = world.set_up(ROOT).await?;

    let value = || values.fetch_add(1, Ordering::Relaxed);
    let keys = (0..REGISTERS).map(|number| key("r", number)).chain(group_keys());
    let creates = keys.map(|key| KvCall::Create { key, value: value() });
    let mut calls: Vec<KvCall> = creates.collect();

    // Give the group a common value, so that every later read of it finds a single value.
    let group_value = value();
    let writes = group_keys().into_iter().map(|key| (key, group_value)).collect();
    calls.push(KvCall::SetAll { writes });

    for call in calls {
        let attempt = |client: Arc<dyn TargetClient>| {
            let call = call.clone();
            async move {
                let pending = recorder.begin(0, client.node(), call.clone());
                let reply = client.kv(&call, 0).await;
                recorder.end(pending, to_outcome(&call, reply.clone()));
                match reply {
                    // An earlier attempt that got no response has already created the key.
                    Err(RequestError::Refused(_)) => Ok(()),
                    reply => reply.map(drop),
                }
            }
        };
        clients.retry(attempt).await.map_err(setup_error)?;
    }
    Ok(())
}

struct KvClient {
    world: World,
    recorder: Recorder<KvCall, KvResponse>,
    values: Arc<AtomicU64>,
    process: u32,
    clients: Clients,
    /// The highest zxid that the client has seen.
    zxid: u64,
    is_monotonic: bool,
    mix: Mix,
}

impl KvClient {
    async fn run(mut self) -> Result<(), String> {
        let mut random = self.world.random(self.process);
        let switch_probability = if self.mix == Mix::Monotonic { 0.8 } else { 0.2 };

        while !self.world.is_over() {
            let call = self.next_call(&mut random);
            self.request(call).await;
            if self.is_monotonic && random.random_bool(switch_probability) {
                self.clients.switch_to(random.random_range(0..usize::from(self.world.nodes)));
            }
            sleep(Duration::from_millis(random.random_range(0..=PAUSE_MS_MAX))).await;
        }
        Ok(())
    }

    fn next_call(&self, random: &mut StdRng) -> KvCall {
        let value = || self.values.fetch_add(1, Ordering::Relaxed);
        let register = key("r", random.random_range(0..REGISTERS));
        let transient = key("f", random.random_range(0..TRANSIENT_KEYS));

        let choice = match self.mix {
            Mix::All if !self.is_monotonic => 0,
            Mix::All => random.random_range(0..20),
            Mix::Multi => random.random_range(16..20),
            Mix::Monotonic => random.random_range(3..9),
        };

        match choice {
            0..=3 => KvCall::Read { key: register },
            4..=6 => KvCall::ReadStale { key: register },
            7..=9 => KvCall::Set { key: register, value: value() },
            // `request` fills in `version` and `from` by reading the key first.
            10..=12 => KvCall::Cas { key: register, version: 0, from: 0, to: value() },
            13 => KvCall::Create { key: transient, value: value() },
            14 => KvCall::Delete { key: transient },
            // Unlike a single read, a list returns its zxid even if the key does not exist.
            15 => KvCall::ReadAll { keys: vec![transient] },
            16 | 17 => {
                let value = value();
                KvCall::SetAll {
                    writes: group_keys().into_iter().map(|key| (key, value)).collect(),
                }
            }
            _ => KvCall::ReadAll { keys: group_keys() },
        }
    }

    /// Executes `call`. A conditional write is preceded by a read that gets the current version.
    async fn request(&mut self, call: KvCall) {
        let KvCall::Cas { key, to, .. } = call else {
            self.send(call).await;
            return;
        };

        let seen = self.send(KvCall::Read { key: key.clone() }).await;
        if let Some(KvResponse::Read { seen: Some(seen), .. }) = seen {
            let Seen { version, value: from, .. } = seen;
            self.send(KvCall::Cas { key, version, from, to }).await;
        }
    }

    async fn send(&mut self, call: KvCall) -> Option<KvResponse> {
        let client = self.clients.client();
        let pending = self.recorder.begin(self.process, client.node(), call.clone());
        let seen_zxid = if self.is_monotonic { self.zxid } else { 0 };
        let reply = client.kv(&call, seen_zxid).await;
        let outcome = to_outcome(&call, reply);

        if self.is_monotonic && matches!(outcome, Outcome::Failed(_) | Outcome::Unknown(_)) {
            self.clients.switch_to_next();
        }

        let response = match &outcome {
            Outcome::Ok(response) => Some(response.clone()),
            _ => None,
        };
        if let Some(
            KvResponse::Read { zxid, .. }
            | KvResponse::ReadAll { zxid, .. }
            | KvResponse::Done { zxid, .. },
        ) = &response
        {
            self.zxid = self.zxid.max(*zxid);
        }

        self.recorder.end(pending, outcome);
        response
    }
}

/// Converts a reply to an outcome. A rejection counts as an observation of the state, except for a
/// stale read, where it is unknown which state was observed.
pub(super) fn to_outcome(
    call: &KvCall,
    reply: Result<KvResponse, RequestError>,
) -> Outcome<KvResponse> {
    match reply {
        Ok(response) => Outcome::Ok(response),
        Err(RequestError::Refused(refusal)) if !matches!(call, KvCall::ReadStale { .. }) => {
            observed(refusal)
        }
        Err(err) => err.to_outcome(),
    }
}

fn observed(refusal: Rejection) -> Outcome<KvResponse> {
    Outcome::Ok(KvResponse::Refused(refusal))
}
