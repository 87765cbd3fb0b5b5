//! Assembles a node from its parts and starts its tasks.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use roost_core::codec;
use roost_core::identity::SuperDigest;
use roost_core::limits::LOG_ROOM_BYTES;
use roost_core::session::ExpiryQueue;
use roost_core::tree::Tree;
use roost_core::types::{NodeId, Requirement};
use roost_core::watch::{Bounds, Pacer};
use roost_net::clock::Clock;
use roost_net::probe::{NodeFinder, Prober};
use roost_net::process;

use super::access::AccessState;
use super::access::founder::Founder;
use super::apply::applier::Applier;
use super::barrier::Barrier;
use super::capacity::{self, CapacityState};
use super::fairness::FairnessState;
use super::health::HealthState;
use super::instances::InstancesState;
use super::journal::audit_file::{AuditFile, Writer};
use super::journal::{Journal, persistence, sharing};
use super::membership::ClusterState;
use super::membership::identity::Identity;
use super::membership::own::Membership;
use super::membership::participation::{ACKNOWLEDGED_FILE, Acknowledged, ParticipationState};
use super::monitoring::MonitoringState;
use super::monitoring::checkup::ProcessInfo;
use super::peers::Peers;
use super::serve::PeerDispatcher;
use super::sessions::SessionsState;
use super::time::MonotonicTime;
use super::writing::batcher;
use super::writing::forward;
use super::{Inner, Node, barrier, compaction, health, housekeeping};
use crate::blocking;
use crate::peer::{self, Acceptor, Net, Router};
use crate::raft::{self, Consensus, Dial, LogStore, Snapshots, StateMachine};
use crate::storage::{
    self, Disk, Log, LogFiles, LogRecord, SnapshotStore, WalHandle, Write, spawn_writer,
};
use crate::watchdog::{Trackers, Watchdog};

/// The folder of the log in the data directory.
pub(super) const LOG_STORE: &str = "raft";
/// The folder of the snapshots in the data directory.
pub(super) const SNAPSHOT_STORE: &str = "snap";
/// The folder of the histories in the data directory.
const HISTORY_STORE: &str = "history";

/// The maximum size of the metadata records that this module decodes from the log store.
const RECORD_BYTES_MAX: usize = 1024;
/// How long opening the storage may take before the node says so. It has no watchdog yet.
const SLOW_OPENING: Duration = Duration::from_secs(10);
/// Mixed into the seed so that the start mark differs from the node's other random numbers.
const MARK_SALT: u64 = 0x6d61_726b;

/// Where a node keeps its log and snapshots: a directory, or memory in tests.
pub trait Storage: Send + Sync {
    /// Returns the data directory, or `None` for in-memory storage.
    fn directory(&self) -> Option<&Path> {
        None
    }

    /// Opens the log files.
    fn open_log(&self) -> io::Result<Arc<dyn Disk>>;

    /// Opens the snapshot store. See [`SnapshotStore::open`].
    fn open_snapshots(&self, current: Option<u64>) -> io::Result<SnapshotStore>;

    /// Starts the writer that takes ownership of `log`.
    fn start_writer(&self, log: Log, clock: storage::Clock) -> io::Result<WalHandle> {
        spawn_writer(log, clock)
    }
}

impl Storage for PathBuf {
    fn directory(&self) -> Option<&Path> {
        Some(self)
    }

    fn open_log(&self) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(LogFiles::open(&self.join(LOG_STORE))?.with_reserve()))
    }

    fn open_snapshots(&self, current: Option<u64>) -> io::Result<SnapshotStore> {
        SnapshotStore::open(&self.join(SNAPSHOT_STORE), current)
    }
}

/// Everything that a node needs to start.
pub struct NodeOptions {
    /// The node's id, or [`UNASSIGNED_ID`](super::UNASSIGNED_ID) for the one in its storage.
    pub node: NodeId,
    /// The shared secret of the cluster.
    pub secret: peer::Secret,
    /// Opens connections to other nodes.
    pub net: Arc<dyn Net>,
    /// Accepts connections from other nodes.
    pub acceptor: Box<dyn Acceptor>,
    /// Where the log and snapshots are stored.
    pub storage: Arc<dyn Storage>,
    /// The source of monotonic and wall-clock time.
    pub clock: Clock,
    /// The seed for all randomness except handshake nonces.
    pub seed: u64,
    /// Raft timing parameters.
    pub raft: raft::Options,
    /// The housekeeping interval. A session expires at most one tick late.
    pub tick: Duration,
    /// The interval between checks for due container and TTL znodes, rounded up to a multiple of
    /// `tick`.
    pub check_interval: Duration,
    /// How long a container znode survives after its last child is deleted, in milliseconds.
    pub container_empty_ms: u64,
    /// The minimum and maximum session timeout, in milliseconds.
    pub timeouts_ms: (u32, u32),
    /// The credentials that authenticate a client as `super`, if any.
    pub super_digest: Option<SuperDigest>,
    /// The administrator to create when a new cluster is initialized, if any.
    pub founder: Option<Founder>,
    /// The size of the log that triggers a snapshot, in bytes. Many small changes do so sooner.
    pub snapshot_log_bytes: u64,
    /// Limits for subscriptions and watches.
    pub watch_bounds: Bounds,
    /// Probes instances when a policy requires it. `None` disables probing.
    pub prober: Option<Arc<dyn Prober>>,
    /// Verifies the addresses of new members. With `None`, they are accepted unverified.
    pub servers: Option<Arc<dyn NodeFinder>>,
    /// The audit log file. With `None`, the audit log is kept only in memory.
    pub audit: Option<AuditFile>,
    /// Information about the process that hosts the node.
    pub surroundings: ProcessInfo,
    /// For tests: a fixed interval between deliveries to a subscriber, in milliseconds. With
    /// `None`, the interval adapts to the load.
    pub window_ms: Option<u64>,
    /// The initial state. Tests use it to change limits or to preload data.
    pub tree: Tree,
    /// Disables this node's health tracking, for tests that write the health records themselves.
    pub ignores_health: bool,
}

/// The reason why a node failed to start or to keep running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartError {
    /// A message for the operator.
    pub why: String,
    /// Whether every restart will fail in the same way until the configuration changes.
    pub is_final: bool,
}

impl StartError {
    /// Creates an error that a restart cannot fix.
    pub fn permanent(why: String) -> StartError {
        StartError { why, is_final: true }
    }
}

impl From<String> for StartError {
    fn from(why: String) -> StartError {
        StartError { why, is_final: false }
    }
}

impl From<io::Error> for StartError {
    fn from(err: io::Error) -> StartError {
        StartError::from(err.to_string())
    }
}

impl Node {
    /// Starts a node. Resolves once the node has loaded its state and is participating in its
    /// cluster.
    ///
    /// The future is boxed because every crate that awaits an async function compiles it again, and
    /// this one includes consensus and all of the node's tasks.
    pub fn start(options: NodeOptions) -> BoxFuture<'static, Result<Node, StartError>> {
        Box::pin(Node::start_inner(options))
    }

    async fn start_inner(options: NodeOptions) -> Result<Node, StartError> {
        let clock = options.clock;
        let tick = options.tick;
        let raft = options.raft;
        let started_ms = clock.now_ms();
        let mark = StdRng::seed_from_u64(options.seed ^ MARK_SALT).next_u64();

        // Recover the stored state, and record this start on disk.
        let storage = options.storage.clone();
        let OpenedStorage { wal, snapshots, log, identity, acknowledged } =
            open_storage(storage, options.node, mark, clock.clone()).await?;
        let id = identity.node;
        let current_start = identity.starts.current();
        let restarted_ms = (identity.cluster_id != 0).then_some(started_ms);

        let peer_identity = peer::NodeIdentity::new(id, identity.cluster_id, options.secret);
        let peer_identity = peer_identity.with_start(current_start.mark);
        let stop = CancellationToken::new();
        let timing = raft.timing();
        let net = options.net;
        let (router, acceptor) =
            Router::new(net.clone(), options.acceptor, peer_identity.clone(), timing, stop.clone());
        let peers = Arc::new(Peers::new(net, peer_identity.clone(), stop.clone(), router));

        let audit_writer = options.audit.map(Writer::start).transpose()?;
        let history_dir = options.storage.directory().map(|dir| dir.join(HISTORY_STORE));
        let applier = Applier::new(
            id,
            current_start.incarnation,
            clock.clone(),
            Journal::new(peer_identity.clone(), audit_writer).with_store(history_dir),
            options.watch_bounds,
            Pacer::new(options.window_ms),
            // If a session close is lost in a leader change, it is proposed again after a second.
            ExpiryQueue::new(tick.as_millis() as u64, 1_000),
        );

        // Start consensus, which replays the log into the state machine.
        applier.replay.set_last_index(log.committed_index());
        let membership =
            Membership::new(identity, peer_identity.clone(), wal.clone(), clock.clone());
        let state_machine = StateMachine::new(snapshots.clone(), applier.clone(), options.tree);
        let dial = consensus_dialer(&peers, &membership);
        // Do not campaign until the other members have confirmed this node.
        let starting = Consensus::start_passive(id, &raft, clock.clone(), log, state_machine, dial);
        // Box the future, which is large and would otherwise be copied on the stack again.
        let starting = raft::seeded(options.seed, Box::pin(starting));
        let consensus = starting.await.map_err(|err| err.to_string())?;
        drop(peers.consensus.set(consensus.clone()));

        let (barrier, readers) = Barrier::new();
        let participation = ParticipationState::new(acknowledged, MonotonicTime::now(&clock));
        let start_ms = clock.now_ms().saturating_sub(started_ms);
        let directory = options.storage.directory();
        let tick_ms = tick.as_millis() as u64;
        let trackers = Trackers {
            log: wal.work(),
            disk_probes: wal.probes(),
            snapshots: snapshots.writing(),
            applying: applier.work.clone(),
        };
        let watchdog = Watchdog::new(trackers, timing, tick_ms);

        let node = Node {
            inner: Arc::new(Inner {
                applier,
                consensus,
                peers,
                barrier,
                capacity: CapacityState::new(directory, options.surroundings.state_bytes_max),
                fairness: FairnessState::new(),
                watchdog: Arc::new(watchdog),
                health: HealthState::new(clock.now_ms(), restarted_ms.is_some()),
                anchor: Mutex::default(),
                leader_reading: Mutex::default(),
                proposals: Mutex::default(),
                lanes: Default::default(),
                wal,
                snapshots,
                random: Mutex::new(StdRng::seed_from_u64(options.seed)),
                stop: stop.clone(),
                tasks: TaskTracker::new(),
                failed_task: OnceLock::new(),
                access: AccessState::new(options.super_digest, options.founder, restarted_ms),
                cluster: ClusterState::new(membership, participation, options.servers),
                instances: InstancesState { prober: options.prober, ..Default::default() },
                sessions: SessionsState::new(&clock, options.timeouts_ms),
                watching: Default::default(),
                polls: Mutex::default(),
                removed_members: Mutex::default(),
                drain_queries: Mutex::default(),
                monitoring: MonitoringState::new(options.surroundings, start_ms),
                #[cfg(any(test, feature = "testing"))]
                rivals: Mutex::default(),
            }),
        };

        // Start the background tasks.
        capacity::start(&node).await;
        node.spawn(persistence::run(node.clone()));
        let dispatch = Arc::new(PeerDispatcher { node: node.clone() });
        let serving = peer::serve(acceptor, peer_identity, dispatch, stop);
        // The server is not cancelled from outside: it exits once all connections and their
        // requests have finished.
        node.inner.tasks.spawn(node.wrap_essential("the peer server", serving));
        node.spawn_essential("the batcher", batcher::run(node.clone()));
        node.spawn_essential("the linearizable read task", barrier::run(node.clone(), readers));
        let forwarding = forward::run(node.clone());
        node.spawn_essential("the write forwarding task", forwarding);
        let check_interval = options.check_interval;
        let empty_ms = options.container_empty_ms;
        let housekeeping = housekeeping::run(node.clone(), tick, check_interval, empty_ms);
        node.spawn_essential("the session expiry task", housekeeping);
        let snapshots = compaction::run(node.clone(), options.snapshot_log_bytes, tick);
        node.spawn_essential("the snapshot task", snapshots);

        node.instances().start(options.ignores_health);
        node.sessions().start(tick);
        node.watching().start();
        node.monitoring().start();
        if let Err(err) = health::start(&node) {
            node.stop().await;
            return Err(format!("cannot start the thread for the watchdog: {err}").into());
        }

        // The node participates only after the other members have confirmed its membership.
        if let Err(reason) = node.cluster().start(tick).await {
            node.stop().await;
            return Err(StartError::permanent(reason));
        }
        node.spawn(sharing::fill_gaps(node.clone()));
        Ok(node)
    }
}

/// Returns the dialer that consensus uses to reach other members. It accepts only the process that
/// this node knows to be the member.
fn consensus_dialer(peers: &Arc<Peers>, membership: &Arc<Membership>) -> Dial {
    let router = peers.router.clone();
    let membership = membership.clone();
    Arc::new(move |node, addr| {
        let membership = membership.clone();
        router.peer(node, addr, Some(Arc::new(move |start| membership.check_start(node, start))))
    })
}

/// Everything that `open_storage` opens or recovers.
struct OpenedStorage {
    wal: WalHandle,
    snapshots: Arc<Snapshots>,
    log: LogStore,
    identity: Identity,
    acknowledged: Acknowledged,
}

/// Opens the storage, and durably records this start, identified by `mark`, before anything else is
/// written.
async fn open_storage(
    storage: Arc<dyn Storage>,
    node: NodeId,
    mark: u64,
    clock: Clock,
) -> Result<OpenedStorage, StartError> {
    let opening = blocking::run(move || {
        let (mut log, mut recovered) = Log::open(storage.open_log()?)?;
        if let Some(needed) = recovered.records.get(&LogRecord::Requirement) {
            // Decoding fails if the data needs a newer release, and the error names that release.
            codec::decode::<Requirement>(needed, RECORD_BYTES_MAX)
                .map_err(|reason| format!("the data directory of node {node}: {reason}"))?;
        }

        let identity = recovered.records.get(&LogRecord::Identity).map(|identity| &identity[..]);
        let identity = Identity::next(node, mark, identity).map_err(StartError::permanent)?;

        // Open the snapshot store before the first commit. The commit copies a log file, and
        // unfinished snapshots may be filling the disk.
        let snapshot = recovered.snapshot()?;
        let store = storage.open_snapshots(snapshot.as_ref().map(|pointer| pointer.generation))?;
        log.write_now(vec![Write::Put(LogRecord::Identity, identity.encode().into())])?;

        // sled needs a few megabytes even to open a snapshot.
        let disk = storage.directory().and_then(process::disk_bytes);
        if disk.is_some_and(|(free_bytes, _)| free_bytes < LOG_ROOM_BYTES) {
            raft::purge_covered_entries(&mut log, &mut recovered)?;
        }

        let file = storage.directory().map(|dir| dir.join(ACKNOWLEDGED_FILE));
        let acknowledged = Acknowledged::open(file);
        let log_clock = clock.clone();
        let wal = storage.start_writer(log, Box::new(move || log_clock.now_micros()))?;
        let log = LogStore::new(wal.clone(), &recovered)?;
        let snapshots = Snapshots::open(store, wal.clone(), snapshot, clock)?;
        Ok(OpenedStorage { wal, snapshots, log, identity, acknowledged })
    });

    let mut opening = pin!(opening);
    let opened = match timeout(SLOW_OPENING, &mut opening).await {
        Ok(opened) => opened,
        Err(_) => {
            tracing::warn!(
                "still opening the data directory: if this lasts, check whether its disk hangs"
            );
            opening.await
        }
    };
    opened.map_err(|err| format!("cannot open the store: {err}"))?
}
