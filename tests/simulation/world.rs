//! Simulated nodes and their clocks. All nodes share one thread, and each has its own runtime with
//! a paused clock that only the world advances. One step of the world steps every node that is not
//! paused, in an order determined by the seed.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use roost::blocking;
use roost::clock::Clock;
use roost::limits::CONTAINER_EMPTY_MS;
use roost::node::testing::{CommitTime, MemoryStorage};
use roost::node::{AutomaticMembership, Node, NodeOptions, UNASSIGNED_ID, VoterPolicy};
use roost::peer::Secret;
use roost::probe::{ProbeOutcome, ProbeTarget, Probed, Prober};
use roost::raft;
use roost::storage::{Disk, MemoryDisk, MemoryDisks};
use roost::types::{ClusterMode, Member, NodeId};
use roost::watch::Bounds;
use tokio::runtime::{Builder, Runtime};
use tokio::time::Instant;

use crate::net::Links;
use crate::timeline;

/// The simulated duration of one step.
pub(crate) const STEP_US: u64 = 1_000;
/// The default interval at which the leader checks for expired sessions.
pub(crate) const TICK_MS: u64 = 50;
/// The wall time at which the simulation starts.
pub(crate) const WALL_MS: u64 = 1_700_000_000_000;

/// The offset added to a node's id to get the network address of its clone.
const COPY_ADDRESS_OFFSET: NodeId = 100;

/// The network addresses at which nodes with automatic membership look for each other.
pub(crate) const JOIN_ADDRESSES: RangeInclusive<NodeId> = 1..=6;

/// A cell that receives the output of a task on a node.
pub(crate) type Slot<T> = Arc<Mutex<Option<T>>>;

/// A node's disks: its log and its snapshots.
type Disks = (MemoryDisk, MemoryDisks);

/// The settings that differ between simulations.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) nodes: NodeId,
    pub(crate) mode: ClusterMode,
    /// Turns on automatic membership. The world's ids are then only network addresses.
    pub(crate) automatic: Option<VoterPolicy>,
    pub(crate) raft: raft::Options,
    pub(crate) tick_ms: u64,
    pub(crate) snapshot_log_bytes: u64,
    pub(crate) watch_bounds: Bounds,
    /// The range of a commit's duration, in µs. Occasionally, a commit takes ten times as long.
    pub(crate) commit_us: (u64, u64),
    /// The maximum duration of other blocking work, such as a snapshot, in µs. Occasionally, it
    /// takes up to 1,000 times as long, and on a [sluggish](World::make_sluggish) node always 2,500
    /// times as long.
    pub(crate) work_us: u64,
    /// Whether the nodes can serve the sockets of clients, which makes each step slower.
    pub(crate) has_sockets: bool,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            nodes: 3,
            mode: ClusterMode::Protective,
            automatic: None,
            raft: raft::Options {
                heartbeat_ms: 50,
                election_ms_min: 200,
                election_ms_max: 400,
                log_entries_kept: 20,
                restore_leader: false,
            },
            tick_ms: TICK_MS,
            snapshot_log_bytes: 24 << 10,
            watch_bounds: Bounds::default(),
            commit_us: (500, 3_000),
            work_us: 2_000,
            has_sockets: false,
        }
    }
}

/// A node's disks, which survive a crash, and the node itself while it is running.
struct NodeSlot {
    disk: MemoryDisk,
    snapshots: MemoryDisks,
    starts: u64,
    disk_faults: Arc<DiskFaults>,
    running: Option<Running>,
}

/// What delays the syncs of a node's log.
#[derive(Default)]
struct DiskFaults {
    /// How long the next sync hangs, in milliseconds.
    hang_ms: AtomicU64,
    /// How much longer every sync takes, in milliseconds.
    slow_ms: AtomicU64,
    /// The world time before which no sync completes.
    stalled_until_us: AtomicU64,
}

impl DiskFaults {
    /// Returns the extra duration of a sync that starts at `now_us`, in µs.
    fn next_delay_us(&self, now_us: u64) -> u64 {
        let stall_us = self.stalled_until_us.load(Relaxed).saturating_sub(now_us);
        stall_us + (self.hang_ms.swap(0, Relaxed) + self.slow_ms.load(Relaxed)) * 1_000
    }
}

struct Running {
    runtime: Runtime,
    started: Slot<Result<Node, String>>,
    clock: Clock,
    /// The node's clock reading at the world time `booted_us`. A pause that stops the clock moves
    /// `booted_us` forward.
    origin: Instant,
    booted_us: u64,
    paused: bool,
}

/// The outcome of probing each provider's port. Probes of other addresses time out.
#[derive(Clone, Default)]
pub(crate) struct Ports(Arc<Mutex<BTreeMap<SocketAddr, ProbeOutcome>>>);

impl Ports {
    pub(crate) fn set(&self, addr: SocketAddr, outcome: ProbeOutcome) {
        self.0.lock().insert(addr, outcome);
    }
}

impl Prober for Ports {
    fn allows(&self, _: IpAddr) -> bool {
        true
    }

    fn probe(&self, target: ProbeTarget) -> BoxFuture<'static, Probed> {
        let outcome = self.0.lock().get(&target.at).copied();
        let probing = async move {
            match outcome {
                Some(_) => tokio::time::sleep(Duration::from_millis(1)).await,
                None => tokio::time::sleep(target.within).await,
            }
            (outcome.unwrap_or(ProbeOutcome::Silent), String::new())
        };
        probing.boxed()
    }
}

/// All simulated nodes, the network between them, and the current time.
pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) now_us: u64,
    pub(crate) random: StdRng,
    pub(crate) links: Links,
    pub(crate) ports: Ports,
    setup: Setup,
    scheduling: Arc<Scheduling>,
    slots: BTreeMap<NodeId, NodeSlot>,
    /// Processes that run from a copy of a node's disks, by node id.
    copies: BTreeMap<NodeId, NodeSlot>,

    /// The number of copies started so far.
    copies_started: u64,
}

/// The node ids that determine how long blocking work takes.
struct Scheduling {
    /// The node that is currently being stepped.
    current: AtomicU64,
    /// The node whose blocking work is slow, or `NodeId::MAX` for none.
    sluggish: AtomicU64,
}

impl Default for Scheduling {
    fn default() -> Scheduling {
        Scheduling { current: AtomicU64::new(0), sluggish: AtomicU64::new(NodeId::MAX) }
    }
}

impl World {
    /// Starts the nodes, which belong to no cluster yet.
    pub(crate) fn without_cluster(seed: u64, setup: Setup) -> World {
        let mut random = StdRng::seed_from_u64(seed ^ 0x776f_726b);
        let work_us = setup.work_us;
        let turns = Arc::new(Scheduling::default());
        let shared_turns = turns.clone();
        blocking::simulate(Box::new(move || {
            if shared_turns.current.load(Relaxed) == shared_turns.sluggish.load(Relaxed) {
                return Duration::from_micros(work_us * 2_500);
            }
            let is_slow = random.random_range(0..20) == 0;
            let longest_us = work_us * if is_slow { 1_000 } else { 1 };
            Duration::from_micros(random.random_range(0..=longest_us))
        }));

        let mut world = World {
            seed,
            now_us: 0,
            random: StdRng::seed_from_u64(seed),
            links: Links::new(seed),
            ports: Ports::default(),
            setup,
            scheduling: turns,
            slots: BTreeMap::new(),
            copies: BTreeMap::new(),
            copies_started: 0,
        };

        let ids = 1..=world.setup.nodes;
        for id in ids.clone() {
            world.boot(id);
        }
        world.until("every node has started", |world| {
            ids.clone().all(|id| world.node(id).is_some())
        });
        world
    }

    /// Starts the nodes as one cluster, and steps the world until it has a leader.
    pub(crate) fn start(seed: u64, setup: Setup) -> World {
        let mut world = World::without_cluster(seed, setup);
        let members: Vec<Member> = world.ids().into_iter().map(World::member).collect();
        let mode = world.setup.mode;
        let result = world
            .run_on(1, |node| async move { node.cluster().init_with_mode(members, mode).await });
        result.expect("a fresh cluster can be initialised");
        world.until("there is a leader", |world| world.leader().is_some());
        world
    }

    pub(crate) fn member(id: NodeId) -> Member {
        Member {
            node: id,
            peer_addr: format!("{id}:1"),
            http_addr: format!("{id}:2"),
            zk_addr: None,
        }
    }

    /// Returns the ids of all nodes, running or not.
    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.slots.keys().copied().collect()
    }

    /// Starts a node from the current contents of its disks. It needs a few steps to join in.
    pub(crate) fn boot(&mut self, id: NodeId) {
        let place = self.slots.entry(id).or_insert_with(|| NodeSlot {
            disk: MemoryDisk::new(),
            snapshots: MemoryDisks::new(),
            starts: 0,
            disk_faults: Arc::default(),
            running: None,
        });
        assert!(place.running.is_none(), "node {id} is already running");
        place.starts += 1;

        self.links.reset_hanging_connections(id);
        let running = self.spawn_process(id, id, &self.slots[&id]);
        self.slots.get_mut(&id).expect("the node exists").running = Some(running);
    }

    /// Starts a second process at another address, from a copy of a node's current disks.
    pub(crate) fn boot_copy(&mut self, id: NodeId) {
        self.boot_copy_with(id, self.disk_of(id));
    }

    /// Starts a second process at another address, from an earlier copy of a node's disks.
    pub(crate) fn boot_copy_with(&mut self, id: NodeId, (disk, snapshots): Disks) {
        self.end_copy(id);
        self.copies_started += 1;
        let mut copy = NodeSlot {
            disk,
            snapshots,
            starts: self.copies_started,
            disk_faults: Arc::default(),
            running: None,
        };
        copy.running = Some(self.spawn_process(id, id + COPY_ADDRESS_OFFSET, &copy));
        self.copies.insert(id, copy);
    }

    /// Keeps the copy of a node from reaching the node itself.
    pub(crate) fn cut_copy_from_original(&self, id: NodeId) {
        self.links.set_cut(id + COPY_ADDRESS_OFFSET, id, true);
    }

    /// Kills the copy of a node, if there is one.
    pub(crate) fn end_copy(&mut self, id: NodeId) {
        if self.copies.contains_key(&id) {
            self.links.disconnect_node(id + COPY_ADDRESS_OFFSET, false);
            self.copies.remove(&id);
        }
    }

    /// Returns the startup result of each copy that has finished starting, by node id.
    pub(crate) fn copies(&self) -> BTreeMap<NodeId, Result<Node, String>> {
        let started = |(id, copy): (&NodeId, &NodeSlot)| Some((*id, copy.started()?));
        self.copies.iter().filter_map(started).collect()
    }

    /// Returns a copy of a node's disks.
    pub(crate) fn disk_of(&self, id: NodeId) -> Disks {
        let place = &self.slots[&id];
        (place.disk.copied(), place.snapshots.copied())
    }

    /// Returns the size of a node's log files.
    pub(crate) fn log_bytes(&self, id: NodeId) -> u64 {
        let disk = &self.slots[&id].disk;
        let files = disk.files().expect("the files are in memory");
        let size = |file| disk.read(file, 0..u64::MAX).expect("the file exists").len() as u64;
        files.into_iter().map(size).sum()
    }

    /// Replaces the disks of a stopped node.
    pub(crate) fn replace_disk(&mut self, id: NodeId, (disk, snapshots): Disks) {
        let place = self.slots.get_mut(&id).expect("the node exists");
        assert!(place.running.is_none(), "node {id} is running");
        (place.disk, place.snapshots) = (disk, snapshots);
    }

    /// Returns why a node failed to start or has stopped, if it did.
    pub(crate) fn failure_reason(&self, id: NodeId) -> Option<String> {
        match self.slots[&id].started()? {
            Ok(node) => node.fatal(),
            Err(reason) => Some(reason),
        }
    }

    /// Starts a process for the node `id` at the network address `address`.
    fn spawn_process(&self, id: NodeId, address: NodeId, place: &NodeSlot) -> Running {
        let seed = self.seed << 16 | address << 12 | place.starts;
        let mut builder = Builder::new_current_thread();
        if self.setup.has_sockets {
            builder.enable_io();
        }
        let runtime = builder.enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime can be built");
        let (clock, origin) = {
            let _inside = runtime.enter();
            (Clock::simulated(WALL_MS + self.now_us / 1_000), Instant::now())
        };

        let started: Slot<Result<Node, String>> = Slot::default();
        let starting = start(StartParams {
            id,
            address,
            seed,
            setup: self.setup.clone(),
            links: self.links.clone(),
            ports: self.ports.clone(),
            clock: clock.clone(),
            disk: place.disk.clone(),
            snapshots: place.snapshots.clone(),
            disk_faults: place.disk_faults.clone(),
        });

        let result_slot = started.clone();
        runtime.spawn(async move {
            let outcome = starting.await;
            *result_slot.lock() = Some(outcome);
        });

        let booted_us = self.now_us;
        Running { runtime, started, clock, origin, booted_us, paused: false }
    }

    /// Returns whether a node is running, even if it is still starting.
    pub(crate) fn is_up(&self, id: NodeId) -> bool {
        self.slots[&id].running.is_some()
    }

    /// Returns how often a node has been started. Requests to an earlier incarnation never get a
    /// response.
    pub(crate) fn starts(&self, id: NodeId) -> u64 {
        self.slots[&id].starts
    }

    /// Returns the startup result of a node, or `None` if it is down or still starting.
    pub(crate) fn start_result(&self, id: NodeId) -> Option<Result<Node, String>> {
        self.slots[&id].started()
    }

    /// Returns whether a node is ready to serve clients.
    pub(crate) fn is_ready(&self, id: NodeId) -> bool {
        self.inspect(id, |node| node.check_ready().is_ok()) == Some(true)
    }

    /// Calls `read` with a node that has started. Outside its runtime, it would see the real clock.
    pub(crate) fn inspect<T>(&self, id: NodeId, read: impl FnOnce(&Node) -> T) -> Option<T> {
        let _inside = self.slots[&id].running.as_ref()?.runtime.enter();
        Some(read(&self.start_result(id)?.ok()?))
    }

    /// Returns a node if it is running and has finished starting.
    pub(crate) fn node(&self, id: NodeId) -> Option<Node> {
        let started = self.start_result(id)?;
        Some(started.unwrap_or_else(|reason| panic!("node {id} failed to start: {reason}")))
    }

    /// Kills a node. `kept` is how many of its unsynced writes survive (see [`MemoryDisk::crash`]).
    /// If `power` is set, this is a power failure, and the node's connections hang until it
    /// restarts. Otherwise, they are closed.
    pub(crate) fn crash(&mut self, id: NodeId, kept: usize, power: bool) {
        self.links.disconnect_node(id, power);
        let place = self.slots.get_mut(&id).expect("the node exists");
        drop(place.running.take());
        place.disk.crash(kept);
        place.snapshots.crash(kept);
    }

    /// Kills a node, and discards its disks.
    pub(crate) fn retire(&mut self, id: NodeId) {
        self.end_copy(id);
        self.crash(id, 0, false);
        self.slots.remove(&id);
    }

    /// Stops stepping a node.
    pub(crate) fn pause(&mut self, id: NodeId) {
        if let Some(running) = &mut self.slots.get_mut(&id).expect("the node exists").running {
            running.paused = true;
        }
    }

    /// Resumes a paused node. If `clock_advanced` is set, its clock kept running during the pause.
    /// Otherwise it stood still, as on a suspended machine.
    pub(crate) fn resume(&mut self, id: NodeId, clock_advanced: bool) {
        let now_us = self.now_us;
        let Some(running) = &mut self.slots.get_mut(&id).expect("the node exists").running else {
            return;
        };
        if !std::mem::replace(&mut running.paused, false) {
            return;
        }

        let behind = running.behind(now_us);
        if clock_advanced {
            running.runtime.block_on(tokio::time::advance(behind))
        } else {
            running.booted_us += behind.as_micros() as u64
        }
    }

    /// Makes all blocking work that the node `id` starts from now on slow. `None` restores normal
    /// speed.
    pub(crate) fn make_sluggish(&self, id: Option<NodeId>) {
        self.scheduling.sluggish.store(id.unwrap_or(NodeId::MAX), Relaxed);
    }

    /// Makes a node's next commit hang for `ms`.
    pub(crate) fn hang_disk(&self, id: NodeId, ms: u64) {
        self.slots[&id].disk_faults.hang_ms.store(ms, Relaxed);
    }

    /// Makes each of a node's commits take `ms` longer.
    pub(crate) fn slow_down_disk(&self, id: NodeId, ms: u64) {
        self.slots[&id].disk_faults.slow_ms.store(ms, Relaxed);
    }

    /// Keeps a node's commits from completing for the next `ms`.
    pub(crate) fn stall_disk(&self, id: NodeId, ms: u64) {
        self.slots[&id].disk_faults.stalled_until_us.store(self.now_us + ms * 1_000, Relaxed);
    }

    /// Makes the next write to a node's log fail.
    pub(crate) fn fail_disk(&self, id: NodeId) {
        self.slots[&id].disk.fail_once();
    }

    /// Sets the free space that a node's disk reports. `None` means unlimited.
    pub(crate) fn set_free_space(&self, id: NodeId, bytes: Option<u64>) {
        self.slots[&id].snapshots.set_free_bytes(bytes);
    }

    /// Returns whether a node is paused.
    pub(crate) fn is_paused(&self, id: NodeId) -> bool {
        self.slots[&id].running.as_ref().is_some_and(|running| running.paused)
    }

    /// Shifts a node's wall clock by `ms`.
    pub(crate) fn jump_wall(&self, id: NodeId, ms: i64) {
        if let Some(running) = &self.slots[&id].running {
            running.clock.jump_wall(ms);
        }
    }

    /// Advances the whole world by one step.
    pub(crate) fn step(&mut self) {
        self.step_by(STEP_US);
    }

    /// Advances the whole world by `us` in a single step. Long steps run faster, but delay each
    /// message until the next one.
    pub(crate) fn step_by(&mut self, us: u64) {
        self.now_us += us;
        self.links.advance(self.now_us);

        let mut order: Vec<(&NodeId, &NodeSlot)> = self.slots.iter().chain(&self.copies).collect();
        order.shuffle(&mut self.random);
        for (id, place) in order {
            if let Some(running) = &place.running
                && !running.paused
            {
                self.scheduling.current.store(*id, Relaxed);
                let until = running.origin + Duration::from_micros(self.now_us - running.booted_us);
                timeline::set_position(self.now_us, Some(*id));
                running.runtime.block_on(async {
                    if self.setup.has_sockets {
                        // Poll the sockets before the clock jumps to the end of the step.
                        tokio::task::yield_now().await;
                    }
                    // This sleeps in simulated time.
                    tokio::time::sleep_until(until).await;
                });
            }
        }
        timeline::set_position(self.now_us, None);
    }

    /// Steps until `condition` holds. After a minute of simulated time, panics with the description
    /// `what`.
    pub(crate) fn until(&mut self, what: &str, condition: impl Fn(&World) -> bool) {
        let deadline_us = self.now_us + 60_000_000;
        while !condition(self) {
            assert!(self.now_us < deadline_us, "timed out after a minute waiting until {what}");
            self.step();
        }
    }

    /// Advances the world by `ms`.
    pub(crate) fn pass(&mut self, ms: u64) {
        for _ in 0..ms * 1_000 / STEP_US {
            self.step();
        }
    }

    /// Spawns `work` on a node. Its output appears in the returned slot, unless the node dies
    /// first.
    pub(crate) fn spawn_on<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        id: NodeId,
        work: impl FnOnce(Node) -> F,
    ) -> Slot<T> {
        let node = self.node(id).expect("the node is running");
        let slot = Slot::default();
        let result_slot: Slot<T> = slot.clone();
        let work = work(node);

        let running = self.slots[&id].running.as_ref().expect("the node is running");
        running.runtime.spawn(async move {
            let outcome = work.await;
            *result_slot.lock() = Some(outcome);
        });
        slot
    }

    /// Runs `work` on a node, stepping the world until it completes, and returns its output.
    pub(crate) fn run_on<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &mut self,
        id: NodeId,
        work: impl FnOnce(Node) -> F,
    ) -> T {
        let slot = self.spawn_on(id, work);
        self.until("the node has completed the request", |_| slot.lock().is_some());
        slot.lock().take().expect("the result is available")
    }

    /// Returns the node that considers itself the leader of the highest term among the running
    /// nodes.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let nodes: Vec<Node> = self.ids().into_iter().filter_map(|id| self.node(id)).collect();
        let term = nodes.iter().map(|node| node.leadership().term).max()?;
        let is_leader = |node: &&Node| {
            let leadership = node.leadership();
            leadership.term == term && leadership.leader == Some(node.id())
        };
        nodes.iter().find(is_leader).map(Node::id)
    }
}

impl NodeSlot {
    /// Returns the startup result, or `None` if the node is down or still starting.
    fn started(&self) -> Option<Result<Node, String>> {
        self.running.as_ref()?.started.lock().clone()
    }
}

impl Running {
    /// Returns how far the node's clock lags behind the world's.
    fn behind(&self, now_us: u64) -> Duration {
        let own = self.runtime.block_on(async { Instant::now() }) - self.origin;
        Duration::from_micros(now_us - self.booted_us).saturating_sub(own)
    }
}

/// Everything that is needed to start one node.
struct StartParams {
    id: NodeId,
    /// The node's network address.
    address: NodeId,
    seed: u64,
    setup: Setup,
    links: Links,
    ports: Ports,
    clock: Clock,
    disk: MemoryDisk,
    snapshots: MemoryDisks,
    disk_faults: Arc<DiskFaults>,
}

async fn start(params: StartParams) -> Result<Node, String> {
    let net = params.links.for_node(params.address);
    let acceptor = net.listen("").await.map_err(|err| err.to_string())?;

    let random = Mutex::new(StdRng::seed_from_u64(params.seed ^ 0x6469_736b));
    let (min_us, max_us) = params.setup.commit_us;
    let commit_time: CommitTime = Arc::new(move || {
        let mut random = random.lock();
        let is_slow = random.random_range(0..50) == 0;
        let us = random.random_range(min_us..=max_us) * if is_slow { 10 } else { 1 };
        Duration::from_micros(us + params.disk_faults.next_delay_us(params.links.now_us()))
    });

    let options = NodeOptions {
        node: if params.setup.automatic.is_some() { UNASSIGNED_ID } else { params.id },
        secret: Secret::new(b"the secret of these tests"),
        net,
        acceptor,
        storage: Arc::new(MemoryStorage {
            disk: params.disk,
            snapshots: params.snapshots,
            commit_time: Some(commit_time),
        }),
        clock: params.clock,
        seed: params.seed,
        raft: params.setup.raft,
        tick: Duration::from_millis(params.setup.tick_ms),
        check_interval: Duration::from_millis(100),
        container_empty_ms: CONTAINER_EMPTY_MS,
        timeouts_ms: (200, 60_000),
        super_digest: None,
        founder: None,
        snapshot_log_bytes: params.setup.snapshot_log_bytes,
        watch_bounds: params.setup.watch_bounds,
        prober: Some(Arc::new(params.ports)),
        servers: None,
        audit: None,
        surroundings: Default::default(),
        tree: Default::default(),
        ignores_health: false,
        window_ms: None,
    };
    let node = Node::start(options).await.map_err(|error| error.why)?;

    if let Some(policy) = params.setup.automatic {
        node.cluster().enable_automatic_membership(AutomaticMembership {
            join: JOIN_ADDRESSES.map(|address| World::member(address).peer_addr).collect(),
            advertised: World::member(params.address),
            zone: String::new(),
            policy,
        });
    }
    Ok(node)
}
