//! The watch workload. A writer at each site creates, sets and deletes a few znodes. Subscribers at
//! every site receive the changes, and resume from their last position as they move between nodes.
//! At the end, replaying each subscriber's stream must yield the final tree.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::register::to_outcome;
use super::{Clients, World, join_clients};
use crate::check::watch::{Notification, replay};
use crate::client::{ChildList, Update, parse_value};
use crate::history::Recorder;
use crate::history::kv::{KvCall, KvOp, KvResponse};

const ROOT: &str = "/watch";
const KEYS: u64 = 5;
const WRITE_PAUSE_MS_MAX: u64 = 40;
/// The number of subscribers per site.
const SUBSCRIBERS: u32 = 2;
/// How long a subscriber stays with one node.
const STAY_MS: std::ops::RangeInclusive<u64> = 1_500..=8_000;
/// How long a subscriber waits after an error before it tries the next node.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How many times to check whether the subscribers have converged after the last write.
const CONVERGE_ATTEMPTS: u32 = 75;
const CONVERGE_INTERVAL: Duration = Duration::from_millis(200);

/// The history of the watch workload.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Recorded {
    /// The write operations.
    pub writes: Vec<KvOp>,
    /// The events of each subscriber.
    pub streams: Vec<Vec<Notification>>,
    /// The final state, or `None` if no node responded.
    pub tree: Option<BTreeMap<String, u64>>,
}

type Stream = Arc<Mutex<Vec<Notification>>>;

/// What the subscribers received, and the state that it must add up to.
#[derive(Clone, Debug, Serialize)]
pub struct Replay {
    /// The events of each subscriber.
    pub streams: Vec<Vec<Notification>>,
    /// The final state, or `None` if no node responded.
    pub tree: Option<BTreeMap<String, u64>>,
}

/// A writer or a subscriber, and how its protocol names the watched entries.
#[derive(Clone)]
pub(super) struct Participant {
    pub(super) clients: Clients,
    /// The parent of the entries.
    pub(super) root: String,
    /// The prefix of each entry's name. The znodes of etcd keys start with `=`.
    pub(super) name_prefix: &'static str,
}

/// Runs the workload until the run ends.
pub async fn run(world: &World) -> Result<Recorded, String> {
    world.set_up(ROOT).await?;

    let nodes = u32::from(world.nodes);
    let writers = create_participants(world, 1..nodes + 1)?;
    let subscribers = create_participants(world, 0..SUBSCRIBERS * nodes)?;
    run_with(world, writers, subscribers, WRITE_PAUSE_MS_MAX).await
}

fn create_participants(world: &World, numbers: Range<u32>) -> Result<Vec<Participant>, String> {
    let mut participants = Vec::new();
    for number in numbers {
        let clients = world.clients(world.site(number))?;
        participants.push(Participant { clients, root: ROOT.to_owned(), name_prefix: "" });
    }
    Ok(participants)
}

/// Runs the workload with the given writers and subscribers. The parent of the entries must exist.
pub(super) async fn run_with(
    world: &World,
    writers: Vec<Participant>,
    subscribers: Vec<Participant>,
    pause_ms_max: u64,
) -> Result<Recorded, String> {
    let reader = writers.first().ok_or("the workload has no writer")?.clone();
    let subscribers = Subscribers::start(world, subscribers);

    let recorder: Recorder<KvCall, KvResponse> = Recorder::new(world.clock);
    let values = Arc::new(AtomicU64::new(1));
    let mut tasks = JoinSet::new();
    for (process, writer) in (1..).zip(writers) {
        let recorder = recorder.clone();
        let values = Arc::clone(&values);
        tasks.spawn(write(world.clone(), process, writer, pause_ms_max, recorder, values));
    }
    join_clients(tasks).await?;

    let Replay { streams, tree } = subscribers.finish(reader).await;
    Ok(Recorded { writes: recorder.history(), streams, tree })
}

/// Running subscribers, and what they have received so far.
pub(super) struct Subscribers {
    streams: Vec<Stream>,
    /// The tasks stop when this is dropped.
    _tasks: JoinSet<()>,
}

impl Subscribers {
    pub(super) fn start(world: &World, participants: Vec<Participant>) -> Subscribers {
        let mut streams = Vec::new();
        let mut tasks = JoinSet::new();
        for (number, participant) in (1_000..).zip(participants) {
            let stream = Stream::default();
            streams.push(Arc::clone(&stream));
            tasks.spawn(subscribe(world.clone(), participant, world.random(number), stream));
        }
        Subscribers { streams, _tasks: tasks }
    }

    /// Waits until every subscriber has caught up with the state that `reader` sees, or until the
    /// attempts run out.
    pub(super) async fn finish(self, mut reader: Participant) -> Replay {
        let mut tree = None;
        let mut streams = Vec::new();

        for _ in 0..CONVERGE_ATTEMPTS {
            match reader.clients.client().children(&reader.root, false).await {
                Ok(state) => tree = Some(to_values(state)),
                Err(_) => reader.clients.switch_to_next(),
            }

            streams = self.streams.iter().map(clone_stream).collect();
            if tree.is_some() && streams.iter().all(|stream| replay(stream) == tree) {
                break;
            }
            sleep(CONVERGE_INTERVAL).await;
        }
        Replay { streams, tree }
    }
}

/// Normalizes the name of an entry, so that it is the same in every protocol.
pub(crate) fn common_name(name: &str) -> String {
    name.trim_start_matches('=').to_owned()
}

fn to_values(state: ChildList) -> BTreeMap<String, u64> {
    state.children.iter().map(|(name, data)| (common_name(name), parse_value(data))).collect()
}

fn clone_stream(stream: &Stream) -> Vec<Notification> {
    stream.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

async fn write(
    world: World,
    process: u32,
    writer: Participant,
    pause_ms_max: u64,
    recorder: Recorder<KvCall, KvResponse>,
    values: Arc<AtomicU64>,
) -> Result<(), String> {
    let mut random = world.random(process);
    let Participant { mut clients, root, name_prefix } = writer;

    while !world.is_over() {
        let key = format!("{root}/{name_prefix}w{}", random.random_range(0..KEYS));
        let value = values.fetch_add(1, Ordering::Relaxed);
        let call = match random.random_range(0..10) {
            0..=2 => KvCall::Create { key, value },
            3..=7 => KvCall::Set { key, value },
            _ => KvCall::Delete { key },
        };

        let client = clients.client();
        let pending = recorder.begin(process, client.node(), call.clone());
        let reply = client.kv(&call, 0).await;
        clients.fail_over_if_needed(&reply);
        recorder.end(pending, to_outcome(&call, reply));
        sleep(Duration::from_millis(random.random_range(0..=pause_ms_max))).await;
    }
    Ok(())
}

/// Subscribes at each node in turn and records all updates in `stream`. Never returns.
async fn subscribe(world: World, subscriber: Participant, mut random: StdRng, stream: Stream) {
    let Participant { mut clients, root, .. } = subscriber;
    let mut since: Option<u64> = None;
    loop {
        let until_ms = world.clock.now_ms() + random.random_range(STAY_MS);
        let mut subscription = clients.client().watch(&root, since);

        // Once the writers have finished, stay with the current node.
        while world.clock.now_ms() < until_ms || world.is_over() {
            let remaining =
                Duration::from_millis(until_ms.saturating_sub(world.clock.now_ms()).max(50));
            let update = match timeout(remaining, subscription.next()).await {
                Ok(Ok(update)) => update,
                Ok(Err(_)) => break,
                Err(_) => continue,
            };
            since = resume_point(since, &update);
            stream.lock().unwrap_or_else(PoisonError::into_inner).push(to_notification(update));
        }

        clients.switch_to_next();
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the zxid to resume from after receiving `update`.
fn resume_point(since: Option<u64>, update: &Update) -> Option<u64> {
    match update {
        Update::Snapshot(state) => Some(state.zxid),
        Update::Change { zxid, .. } | Update::Progress(zxid) => Some(*zxid),
        Update::CatchUp(_) => since,
        Update::Reset => None,
    }
}

fn to_notification(update: Update) -> Notification {
    match update {
        Update::Snapshot(state) => {
            Notification::Snapshot { zxid: state.zxid, values: to_values(state) }
        }
        Update::Change { zxid, changes } => {
            let changes = changes.into_iter();
            let changes =
                changes.map(|(name, data)| (common_name(&name), data.as_deref().map(parse_value)));
            Notification::Change { zxid, changes: changes.collect() }
        }
        Update::Reset => Notification::Reset,
        Update::Progress(zxid) => Notification::Progress { zxid },
        Update::CatchUp(zxid) => Notification::CatchUp { zxid },
    }
}
