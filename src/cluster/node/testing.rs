//! Test helpers: in-memory nodes, requests that race with the next write, and tree fixtures.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use roost_core::identity::{SuperDigest, superuser};
use roost_core::limits::{CONTAINER_EMPTY_MS, SESSIONS_MAX};
use roost_core::tree::Tree;
use roost_core::types::{
    CreateMode, Data, FeatureLevel, Member, NodeId, Op, Outcome, Reply, SessionId, Txn, TxnTime,
    ZnodePath,
};
use roost_core::watch::Bounds;
use roost_net::clock::Clock;
use roost_net::probe::Prober;

use super::apply::outbox::Waiter;
use super::{Node, NodeOptions, Storage};
use crate::peer::{MemoryLinks, Net, Secret};
use crate::raft;
use crate::storage::{
    self, Disk, Log, MemoryDisk, MemoryDisks, SnapshotStore, WalHandle, spawn_writer,
};

pub use crate::raft::testing::{STATE_OBSERVER, StateObserver};
pub use crate::timing::testing::set_safeguards;

thread_local! {
    /// The feature level beyond which the leaders on this thread do not raise their cluster, as if
    /// a member still ran an older version.
    pub static FEATURE_LEVEL_LIMIT: Cell<FeatureLevel> = const { Cell::new(FeatureLevel::MAX) };
}

impl Node {
    /// Starts node 1 in memory, without a cluster.
    pub async fn lone() -> Node {
        Node::lone_at(&MemoryLinks::default(), 1).await
    }

    /// Starts a node in memory without a cluster. Its peers reach it at `"<id>:1"` on `links`. The
    /// password of `super` is `test`.
    pub async fn lone_at(links: &MemoryLinks, id: NodeId) -> Node {
        Node::lone_with(links, id, Tree::new(), None, MemoryStorage::default()).await
    }

    async fn lone_with(
        links: &MemoryLinks,
        id: NodeId,
        tree: Tree,
        prober: Option<Arc<dyn Prober>>,
        storage: MemoryStorage,
    ) -> Node {
        let addr = format!("{id}:1");
        let net = links.at(&addr);
        let acceptor = net.listen(&addr).await.unwrap();

        let options = NodeOptions {
            node: id,
            secret: Secret::new(b"a secret of tests"),
            net: Arc::new(net),
            acceptor,
            storage: Arc::new(storage),
            clock: Clock::simulated(1_700_000_000_000),
            seed: id,
            raft: raft::Options {
                heartbeat_ms: 50,
                election_ms_min: 200,
                election_ms_max: 400,
                ..raft::Options::default()
            },
            tick: Duration::from_millis(100),
            check_interval: Duration::from_millis(100),
            container_empty_ms: CONTAINER_EMPTY_MS,
            timeouts_ms: (1_000, 600_000),
            super_digest: "super:D/InIHSb7yEEbrWz8b9l71RjZJU=".parse::<SuperDigest>().ok(),
            founder: None,
            snapshot_log_bytes: 64 << 20,
            watch_bounds: Bounds::default(),
            // Without a prober, the health checker would revert the health records that tests
            // write.
            ignores_health: prober.is_none(),
            prober,
            servers: None,
            audit: None,
            surroundings: Default::default(),
            window_ms: None,
            tree,
        };
        Node::start(options).await.unwrap()
    }

    /// Starts a single-node cluster in memory, and waits until the node is the leader.
    pub async fn in_memory() -> Node {
        Node::with_session_limit(SESSIONS_MAX).await
    }

    /// Like [`Node::in_memory`], with a different session limit.
    pub async fn with_session_limit(sessions_max: usize) -> Node {
        Node::with_tree(Tree::with_session_limit(sessions_max)).await
    }

    /// Like [`Node::in_memory`], with `tree` as the initial state.
    pub async fn with_tree(tree: Tree) -> Node {
        Node::with_prober(tree, None).await
    }

    /// Like [`Node::in_memory`], with an initial state and a prober.
    pub async fn with_prober(tree: Tree, prober: Option<Arc<dyn Prober>>) -> Node {
        Node::with_storage(tree, prober, MemoryStorage::default()).await
    }

    /// Like [`Node::with_prober`], with a simulated disk whose commits take `commit_time`. The node
    /// uses no other thread, so a test can run it entirely on a paused clock.
    pub async fn with_commit_time(
        tree: Tree,
        prober: Option<Arc<dyn Prober>>,
        commit_time: CommitTime,
    ) -> Node {
        let storage = MemoryStorage { commit_time: Some(commit_time), ..MemoryStorage::default() };
        Node::with_storage(tree, prober, storage).await
    }

    async fn with_storage(
        tree: Tree,
        prober: Option<Arc<dyn Prober>>,
        storage: MemoryStorage,
    ) -> Node {
        // Enable all features up front, or the leader would raise the level in an extra
        // transaction.
        let tree = tree.with_all_features();
        let zxid = tree.zxid();
        let node = Node::lone_with(&MemoryLinks::default(), 1, tree, prober, storage).await;

        // As after a restart, the node does not know the changes that led to this state.
        node.inner.applier.subscribers.forget_changes(zxid);

        let member =
            Member { node: 1, peer_addr: "1:1".into(), http_addr: "1:2".into(), zk_addr: None };
        node.cluster().init(vec![member]).await.unwrap();
        node.consensus().wait_until_established_leader().await;
        node
    }

    /// Queues `op` to be submitted just before the next write, so that it wins the race against
    /// that write. Ops queued this way keep their order.
    pub fn submit_before_next_write(&self, session: SessionId, op: Op) {
        self.inner.rivals.lock().push(Txn::new(session, Vec::new(), op));
    }

    /// Submits `op` in `session` and returns its reply. Panics if it fails.
    pub async fn submit_ok(&self, session: SessionId, op: Op) -> Reply {
        self.submit(Txn::new(session, Vec::new(), op)).await.unwrap().result.unwrap()
    }

    /// Advances the clock by `ms` without really waiting.
    ///
    /// Each step first flushes pending writes, because the paused clock does not wait for the disk.
    pub async fn advance_time(&self, ms: u64) {
        for _ in 0..ms / 500 {
            self.submit_ok(SessionId::NONE, Op::NOOP).await;
            tokio::time::pause();
            // This completes immediately while the clock is paused.
            tokio::time::sleep(Duration::from_millis(500)).await;
            tokio::time::resume();
        }
    }

    pub(super) fn enqueue_racing_writes(&self) {
        for mut request in std::mem::take(&mut *self.inner.rivals.lock()) {
            self.enqueue(&mut request, Waiter::Nobody, self.leadership().term).unwrap();
        }
    }
}

/// A function that returns how long the next commit takes.
pub type CommitTime = Arc<dyn Fn() -> Duration + Send + Sync>;

/// In-memory storage for a node's log and snapshots, for tests that crash nodes without using
/// processes.
#[derive(Default)]
pub struct MemoryStorage {
    /// The disk that holds the log.
    pub disk: MemoryDisk,
    /// The disks that hold the snapshots.
    pub snapshots: MemoryDisks,
    /// For simulations. If set, the log writer runs as a task instead of a thread, and each commit
    /// takes this long in tokio's time.
    pub commit_time: Option<CommitTime>,
}

impl Storage for MemoryStorage {
    fn open_log(&self) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(self.disk.clone()))
    }

    fn open_snapshots(&self, current: Option<u64>) -> io::Result<SnapshotStore> {
        SnapshotStore::in_memory(self.snapshots.clone(), current)
    }

    fn start_writer(&self, log: Log, clock: storage::Clock) -> io::Result<WalHandle> {
        match &self.commit_time {
            Some(commit_time) => Ok(simulate_writer(log, clock, commit_time.clone())),
            None => spawn_writer(log, clock),
        }
    }
}

/// Spawns a task that writes the log, delaying each commit. It exits when the last handle to the
/// log is dropped.
fn simulate_writer(log: Log, clock: storage::Clock, commit_time: CommitTime) -> WalHandle {
    let wakeup = Arc::new(Notify::new());
    let notifier = wakeup.clone();
    let (handle, mut writer) = storage::wal(log, clock, Box::new(move || notifier.notify_one()));

    tokio::spawn(async move {
        loop {
            let _ = tokio::time::timeout(storage::TEND_INTERVAL, wakeup.notified()).await;
            let closed = writer.is_closed();

            if writer.has_jobs() {
                let started_us = writer.now_us();
                // Simulate the latency of the disk.
                tokio::time::sleep(commit_time()).await;
                while writer.step() {}
                writer.record_sync(started_us);
            } else if let Some(probe) = writer.begin_probe() {
                // Simulate the latency of the disk.
                tokio::time::sleep(commit_time()).await;
                writer.finish_probe(probe);
            }

            writer.maintain();
            if closed {
                return;
            }
        }
    });
    handle
}

/// Applies `op` to `tree`, bypassing ACLs. Panics if it fails.
pub fn apply(tree: &mut Tree, session: SessionId, op: Op) -> Reply {
    let txn = Txn::new(session, vec![superuser()], op);
    match tree.apply(TxnTime::default(), &txn) {
        Outcome::Applied(applied) => {
            applied.result.unwrap_or_else(|err| panic!("{err:?}: {:?}", txn.op))
        }
        other => panic!("{other:?}"),
    }
}

/// Parses a path. Panics if it is invalid.
pub fn path(text: &str) -> ZnodePath {
    ZnodePath::parse(text).unwrap()
}

/// Returns the op that creates a persistent znode.
pub fn create(path: &str, data: &str) -> Op {
    let path = ZnodePath::parse(path).unwrap();
    Op::Create {
        parent: path.parent().unwrap(),
        name: path.name().to_owned(),
        data: Some(Data::new(data.as_bytes())),
        acl: Vec::new(),
        mode: CreateMode::Persistent,
    }
}

/// Creates a znode along with its missing parents. The znode is ephemeral unless `session` is
/// `SessionId::NONE`.
pub fn put(tree: &mut Tree, session: SessionId, at: &str, data: &str) {
    let mode = if session.is_none() { CreateMode::Persistent } else { CreateMode::Ephemeral };
    for op in tree.create_ops(&path(at), Some(Data::new(data.as_bytes())), mode) {
        apply(tree, session, op);
    }
}

/// Opens a session in `tree`.
pub fn open(tree: &mut Tree) -> SessionId {
    let open = Op::OpenSession { timeout_ms: 1_000, password: [0; 16], owner: None };
    let Reply::Session { session, .. } = apply(tree, SessionId::NONE, open) else { panic!() };
    session
}

/// Returns a new tree with one open session.
pub fn with_session() -> (Tree, SessionId) {
    let mut tree = Tree::new();
    let session = open(&mut tree);
    (tree, session)
}

/// Returns the time `ms` after the origin of the monotonic clock.
#[cfg(test)]
pub(crate) fn monotonic(ms: u64) -> super::time::MonotonicTime {
    super::time::MonotonicTime::from_monotonic_ms(ms)
}
