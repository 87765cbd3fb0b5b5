//! An in-memory cluster with fault injection. The test's runtime decides how the nodes run:
//!
//! - With `flavor = "multi_thread"`, each node has its own threads, which exposes races. Time is
//!   real, so such a test must not rely on any short timeout, including the nodes' own timeouts for
//!   queries to their peers.
//! - With `start_paused = true`, all nodes share the test's thread. Time only passes while every
//!   task is waiting, so the speed of the machine has no effect, and a sleep takes no real time.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost::clock::Clock;
use roost::limits::CONTAINER_EMPTY_MS;
use roost::node::testing::{CommitTime, MemoryStorage};
use roost::node::{Node, NodeOptions};
use roost::peer::{Acceptor, MemoryLinks, MemoryNet, Net, Secret};
use roost::probe::Prober;
use roost::raft;
use roost::storage::{MemoryDisk, MemoryDisks};
use roost::tls::Duplex;
use roost::types::{FEATURE_LEVEL_MAX, Member, NodeId};
use roost::watch::Bounds;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

/// How long to wait for a condition. Only a failing test waits this long.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The granularity of session expiry in these clusters.
pub(crate) const TICK: Duration = Duration::from_millis(50);

/// The longest session timeout. A session with this timeout outlasts a test without heartbeats.
pub(crate) const LONG_SESSION_MS: u32 = 600_000;

/// The shortest and the longest session timeout that a client can negotiate.
pub(crate) const SESSION_TIMEOUTS_MS: (u32, u32) = (500, LONG_SESSION_MS);

/// How long a commit takes on the paused clock.
const COMMIT_TIME: Duration = Duration::from_millis(1);

/// Returns whether the test runs on the paused clock, which needs a single-threaded runtime.
pub(crate) fn is_clock_paused() -> bool {
    Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread
}

/// The paused clock jumps to the next timer whenever all tasks are waiting, even if they wait for a
/// socket. A timer that is always close limits how much time a message on a socket can take.
pub(crate) async fn keep_clock_steps_small() {
    loop {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Returns the product's Raft timing on the paused clock, and longer timeouts on the real one.
///
/// The long lease keeps a busy machine from causing elections. It does not delay a failover,
/// because followers replace a leader as soon as it refuses their connections.
fn raft_options() -> raft::Options {
    let options = raft::Options { log_entries_kept: 50_000, ..raft::Options::default() };
    if is_clock_paused() {
        options
    } else {
        raft::Options { election_ms_min: 3_000, election_ms_max: 15_000, ..options }
    }
}

/// Wraps a node's network, for example to inject faults.
pub(crate) type Wrap = fn(Arc<dyn Net>) -> Arc<dyn Net>;

/// A network without detours, so that a test decides exactly what each node hears. The simulation
/// tests the detours.
struct DirectNet(MemoryNet);

type Opening<T> = Pin<Box<dyn Future<Output = io::Result<Box<T>>> + Send>>;

impl Net for DirectNet {
    fn connect(&self, addr: &str) -> Opening<dyn Duplex> {
        self.0.connect(addr)
    }

    fn secure_tunnel(&self, _: &str, _: Box<dyn Duplex>) -> Opening<dyn Duplex> {
        Box::pin(std::future::ready(Err(io::ErrorKind::Unsupported.into())))
    }

    fn listen(&self, addr: &str) -> Opening<dyn Acceptor> {
        self.0.listen(addr)
    }
}

/// Returns the prober for a node.
pub(crate) type ProberFactory = Arc<dyn Fn(NodeId) -> Arc<dyn Prober> + Send + Sync>;

/// The settings that differ between tests.
#[derive(Clone)]
pub(crate) struct Setup {
    /// The prefix of the node addresses, so that several clusters can share one network.
    pub(crate) name: &'static str,
    pub(crate) secret: &'static [u8],
    pub(crate) raft: raft::Options,
    pub(crate) snapshot_log_bytes: u64,
    pub(crate) watch_bounds: Bounds,
    pub(crate) seed: u64,
    /// Wraps the network that each node uses.
    pub(crate) wrap: Option<Wrap>,
    pub(crate) prober: Option<ProberFactory>,
    /// Disables health tracking, for tests that write the health records themselves.
    pub(crate) ignores_health: bool,
    /// The minimum interval between two notifications to a client, regardless of load.
    pub(crate) window_ms: Option<u64>,
    /// The state of a node without a snapshot.
    pub(crate) tree: roost::tree::Tree,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            name: "node",
            secret: b"the secret of these tests",
            raft: raft_options(),
            snapshot_log_bytes: 1 << 30,
            watch_bounds: Bounds::default(),
            seed: 1,
            tree: Default::default(),
            wrap: None,
            prober: None,
            ignores_health: false,
            window_ms: None,
        }
    }
}

/// A set of nodes, running or stopped, and the network between them.
pub(crate) struct Cluster {
    pub(crate) links: MemoryLinks,
    pub(crate) clock: Clock,
    setup: Setup,
    slots: Mutex<BTreeMap<NodeId, NodeSlot>>,
    isolated: Mutex<BTreeSet<NodeId>>,
}

/// A node's disks, which survive a crash, and the node itself while it is running.
struct NodeSlot {
    disk: MemoryDisk,
    snapshots: MemoryDisks,
    starts: u64,
    running: Option<Running>,
}

impl NodeSlot {
    fn new() -> NodeSlot {
        NodeSlot {
            disk: MemoryDisk::new(),
            snapshots: MemoryDisks::new(),
            starts: 0,
            running: None,
        }
    }
}

struct Running {
    node: Node,
    runtime: NodeRuntime,
}

/// A node's own runtime, or `None` on the paused clock. Dropping it kills the tasks that it runs.
struct NodeRuntime(Option<Runtime>);

impl NodeRuntime {
    fn new() -> NodeRuntime {
        // Many threads expose races that a single one would hide.
        let threads = std::env::var("ROOST_THREADS").map_or(16, |text| text.parse().unwrap());
        let build = || Builder::new_multi_thread().worker_threads(threads).enable_all().build();
        NodeRuntime((!is_clock_paused()).then(|| build().unwrap()))
    }

    fn handle(&self) -> Handle {
        self.0.as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone())
    }
}

impl Drop for NodeRuntime {
    /// Does not wait for the threads, so that a test that has panicked cannot hang.
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Returns the system clock, or on the paused clock one whose wall time starts at `wall_ms`.
fn new_clock(wall_ms: u64) -> Clock {
    if is_clock_paused() { Clock::simulated(wall_ms) } else { Clock::system() }
}

/// Stops a node without telling its peers, and waits until it no longer writes to its disks.
async fn halt(node: &Node) {
    node.stop().await;
    if is_clock_paused() {
        // Here the log writer is a task, which `stop` cannot join. It has at most the commit in
        // progress and one more to finish.
        tokio::time::sleep(5 * COMMIT_TIME).await;
    }
}

impl Cluster {
    /// Creates a cluster with no nodes.
    pub(crate) fn empty(links: MemoryLinks, setup: Setup) -> Cluster {
        println!("seed {}", setup.seed);
        let clock = new_clock(1_700_000_000_000);
        Cluster { links, clock, setup, slots: Mutex::default(), isolated: Mutex::default() }
    }

    /// Starts nodes 1 to `count` as the voters of a new cluster, and waits until they have a
    /// leader.
    pub(crate) async fn start(count: NodeId, setup: Setup) -> Arc<Cluster> {
        let cluster = Arc::new(Cluster::empty(MemoryLinks::default(), setup));
        for id in 1..=count {
            cluster.boot(id).await;
        }
        cluster.init(1..=count).await.expect("a fresh cluster can be initialised");
        let leader = cluster.leader().await;

        // The leader raises the feature level by itself. Wait for that write, so that it does not
        // disturb what a test counts.
        let leader = cluster.node(leader);
        let is_raised =
            async || (leader.local().feature_level() == FEATURE_LEVEL_MAX).then_some(());
        eventually("the feature level is active", is_raised).await;
        cluster
    }

    /// Bootstraps a cluster of the nodes `ids`, through the first of them.
    pub(crate) async fn init(
        &self,
        ids: impl IntoIterator<Item = NodeId>,
    ) -> Result<u128, roost::types::Error> {
        let members: Vec<Member> = ids.into_iter().map(|id| self.member(id)).collect();
        let first = members[0].node;
        self.on(first, move |node| async move { node.cluster().init(members).await }).await
    }

    /// Runs `work` on a node's runtime. On the real clock, any tasks it spawns die with the node.
    pub(crate) async fn on<F: Future<Output: Send> + Send + 'static>(
        &self,
        id: NodeId,
        work: impl FnOnce(Node) -> F,
    ) -> F::Output {
        let task = {
            let places = self.slots.lock();
            let running = places[&id].running.as_ref().expect("the node is running");
            running.runtime.handle().spawn(work(running.node.clone()))
        };
        task.await.expect("the node stays up in the meantime")
    }

    /// Returns a node's addresses.
    pub(crate) fn member(&self, id: NodeId) -> Member {
        let http_addr = format!("{}-{id}:2", self.setup.name);
        Member { node: id, peer_addr: self.addr(id), http_addr, zk_addr: None }
    }

    /// Returns the peer address of a node, which is also its label in `links`.
    pub(crate) fn addr(&self, id: NodeId) -> String {
        format!("{}-{id}:1", self.setup.name)
    }

    /// Starts a node from the current contents of its disk.
    pub(crate) async fn boot(&self, id: NodeId) -> Node {
        self.boot_with(id, &self.setup).await
    }

    /// Starts a node with a different `setup` than the cluster's.
    pub(crate) async fn boot_with(&self, id: NodeId, setup: &Setup) -> Node {
        self.try_boot(id, setup).await.expect("the node starts")
    }

    /// Starts a node that is expected to refuse to start, and returns the reason.
    pub(crate) async fn boot_expecting_failure(&self, id: NodeId) -> String {
        self.try_boot(id, &self.setup).await.map(|_| ()).expect_err("it starts")
    }

    async fn try_boot(&self, id: NodeId, setup: &Setup) -> Result<Node, String> {
        let addr = self.addr(id);
        let (storage, starts) = {
            let mut slots = self.slots.lock();
            let slot = slots.entry(id).or_insert_with(NodeSlot::new);
            assert!(slot.running.is_none(), "node {id} is already running");
            slot.starts += 1;
            let disk = slot.disk.clone();
            let snapshots = slot.snapshots.clone();
            let commit_time = is_clock_paused().then(|| Arc::new(|| COMMIT_TIME) as CommitTime);
            (Arc::new(MemoryStorage { disk, snapshots, commit_time }), slot.starts)
        };

        let net = self.links.at(&addr);
        let acceptor =
            eventually("the address of a node is free", async || net.listen(&addr).await.ok());
        let net: Arc<dyn Net> = Arc::new(DirectNet(net.clone()));

        let options = NodeOptions {
            node: id,
            secret: Secret::new(setup.secret),
            net: setup.wrap.map_or(net.clone(), |wrap| wrap(net)),
            acceptor: acceptor.await,
            storage,
            clock: new_clock(self.clock.wall_ms()),
            seed: setup.seed << 16 | id << 8 | starts,
            raft: setup.raft.clone(),
            tick: TICK,
            check_interval: Duration::from_millis(100),
            container_empty_ms: CONTAINER_EMPTY_MS,
            timeouts_ms: SESSION_TIMEOUTS_MS,
            super_digest: None,
            founder: None,
            snapshot_log_bytes: setup.snapshot_log_bytes,
            watch_bounds: setup.watch_bounds,
            prober: setup.prober.as_ref().map(|prober_for| prober_for(id)),
            servers: None,
            audit: None,
            surroundings: Default::default(),
            tree: setup.tree.clone(),
            ignores_health: setup.ignores_health,
            window_ms: setup.window_ms,
        };

        let runtime = NodeRuntime::new();
        let started = runtime.handle().spawn(Node::start(options)).await.unwrap();
        let node = started.map_err(|error| error.why)?;

        let running = Running { node: node.clone(), runtime };
        self.slots.lock().get_mut(&id).unwrap().running = Some(running);
        Ok(node)
    }

    /// Returns a running node.
    pub(crate) fn node(&self, id: NodeId) -> Node {
        self.running(id).unwrap_or_else(|| panic!("node {id} is not running"))
    }

    /// Returns the node `id` if it is running.
    pub(crate) fn running(&self, id: NodeId) -> Option<Node> {
        Some(self.slots.lock().get(&id)?.running.as_ref()?.node.clone())
    }

    /// Returns the running nodes that are not isolated, ordered by id.
    pub(crate) fn reachable(&self) -> Vec<Node> {
        let isolated = self.isolated.lock();
        let places = self.slots.lock();
        let running = places.iter().filter(|(id, _)| !isolated.contains(id));
        running.filter_map(|(_, place)| Some(place.running.as_ref()?.node.clone())).collect()
    }

    /// Stops a node gracefully, as an operator would.
    pub(crate) async fn stop(&self, id: NodeId) {
        let running = self.take(id);
        running.node.cluster().hand_over().await;
        running.node.sessions().flush_heartbeats().await;
        halt(&running.node).await;
    }

    /// Kills a node and simulates a power failure of its disks. See [`MemoryDisk::crash`].
    pub(crate) async fn crash(&self, id: NodeId, kept: usize) {
        let Running { node, runtime } = self.take(id);
        drop(runtime);
        // This leaves the log writer thread, or on the paused clock all tasks. They must not write
        // to the disk after the node restarts.
        halt(&node).await;

        let places = self.slots.lock();
        places[&id].disk.crash(kept);
        places[&id].snapshots.crash(kept);
    }

    /// Erases the disks of a stopped node.
    pub(crate) fn wipe(&self, id: NodeId) {
        let mut places = self.slots.lock();
        assert!(places[&id].running.is_none(), "node {id} is running");
        places.insert(id, NodeSlot::new());
    }

    /// Returns a copy of the disk of a node that has not taken a snapshot.
    pub(crate) fn copy_disk(&self, id: NodeId) -> MemoryDisk {
        let places = self.slots.lock();
        let place = &places[&id];
        assert!(place.snapshots.generations().is_empty(), "node {id}");
        place.disk.copied()
    }

    /// Replaces the disk of a stopped node with `copy`.
    pub(crate) fn restore(&self, id: NodeId, copy: MemoryDisk) {
        // Keep the start count, so that the next start gets a new seed and therefore a new mark.
        let starts = self.slots.lock()[&id].starts;
        self.wipe(id);
        let place = NodeSlot { disk: copy, starts, ..NodeSlot::new() };
        self.slots.lock().insert(id, place);
    }

    fn take(&self, id: NodeId) -> Running {
        let mut places = self.slots.lock();
        let place = places.get_mut(&id).expect("the node exists");
        place.running.take().unwrap_or_else(|| panic!("node {id} is not running"))
    }

    /// Cuts a node off from all others.
    pub(crate) fn isolate(&self, id: NodeId) {
        self.isolated.lock().insert(id);
        self.link_all(id, false);
    }

    /// Cuts the nodes `ids` off from all others, but not from each other.
    pub(crate) fn isolate_together(&self, ids: &[NodeId]) {
        for id in ids {
            self.isolate(*id);
        }

        for one in ids {
            for other in ids.iter().filter(|other| *other != one) {
                self.links.set_link(&self.addr(*one), &self.addr(*other), true);
            }
        }
    }

    /// Cuts only the links towards a node. It receives no log entries, but its writes still reach
    /// the leader.
    pub(crate) fn deafen(&self, id: NodeId) {
        for other in self.others(id) {
            self.links.set_link(&self.addr(other), &self.addr(id), false);
        }
    }

    /// Undoes [`Cluster::isolate`] and [`Cluster::deafen`].
    pub(crate) fn rejoin(&self, id: NodeId) {
        self.isolated.lock().remove(&id);
        self.link_all(id, true);
    }

    fn link_all(&self, id: NodeId, up: bool) {
        for other in self.others(id) {
            self.links.set_link(&self.addr(id), &self.addr(other), up);
            self.links.set_link(&self.addr(other), &self.addr(id), up);
        }
    }

    /// Adds `delay` to the link between two nodes, in each direction.
    pub(crate) fn delay(&self, one: NodeId, other: NodeId, delay: Duration) {
        self.links.set_delay(&self.addr(one), &self.addr(other), delay);
        self.links.set_delay(&self.addr(other), &self.addr(one), delay);
    }

    /// Returns the ids of all other nodes, running or not.
    pub(crate) fn others(&self, id: NodeId) -> Vec<NodeId> {
        self.slots.lock().keys().copied().filter(|other| *other != id).collect()
    }

    /// Waits until a reachable node considers itself the leader of the highest term, and returns
    /// its id.
    pub(crate) async fn leader(&self) -> NodeId {
        until("there is a leader", || {
            let nodes = self.reachable();
            let term = nodes.iter().map(|node| node.leadership().term).max()?;
            let is_leader = |node: &&Node| {
                let leadership = node.leadership();
                leadership.term == term && leadership.leader == Some(node.id())
            };
            nodes.iter().find(is_leader).map(Node::id)
        })
        .await
    }

    /// Waits until the reachable nodes have applied the same transactions, and returns that state.
    /// Asserts that their digests match each other and the recomputed digests.
    pub(crate) async fn settled(&self) -> Arc<roost::tree::Tree> {
        let trees = until("the nodes have applied the same entries", || {
            let trees: Vec<_> = self.reachable().iter().map(Node::local).collect();
            let last = trees.iter().map(|tree| tree.zxid()).max()?;
            trees.iter().all(|tree| tree.zxid() == last).then_some(trees)
        })
        .await;

        for tree in &trees {
            assert_eq!(tree.digest(), trees[0].digest(), "digests at zxid {}", tree.zxid());
            assert_eq!(tree.digest(), tree.recomputed_digest(), "at zxid {}", tree.zxid());
        }
        trees[0].clone()
    }
}

/// Polls `condition` until it returns a value. After [`PATIENCE`], panics with the description
/// `what`.
pub(crate) async fn until<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            if let Some(found) = condition() {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    match tokio::time::timeout(PATIENCE, polling).await {
        Ok(found) => found,
        Err(_) => panic!("timed out after {PATIENCE:?} waiting until {what}"),
    }
}

/// Like [`until`], but for an async condition.
pub(crate) async fn eventually<T>(what: &str, mut condition: impl AsyncFnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            if let Some(found) = condition().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    in_time(what, polling).await
}

/// Awaits `work`. After [`PATIENCE`], panics with the description `what`.
pub(crate) async fn in_time<T>(what: &str, work: impl Future<Output = T>) -> T {
    match tokio::time::timeout(PATIENCE, work).await {
        Ok(output) => output,
        Err(_) => panic!("timed out after {PATIENCE:?}: {what}"),
    }
}
