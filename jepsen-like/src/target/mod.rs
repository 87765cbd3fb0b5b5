//! The systems under test, run as clusters of real processes.
//!
//! A [`System`] describes how to start a node of some registry and how to bootstrap its cluster. A
//! [`Cluster`] runs the nodes on this machine, with proxies from `net` in front of each node, both
//! for its peers and for the clients of each site. Processes are killed and paused by pid, and die
//! when the cluster is dropped or the suite dies.
//!
//! This module deliberately knows nothing about schedules or about how guarantees are checked.

mod ap;
mod etcd;
mod eureka;
mod files;
mod group;
mod place;
mod process;
mod rnacos;
mod roost;
mod zookeeper;

pub use ap::ApRegistry;
pub use etcd::Etcd;
pub use eureka::Eureka;
pub(crate) use files::NodeFiles;
pub(crate) use group::ProcessGroup;
pub use place::{NodeEnv, Placement};
pub use process::Process;
pub use rnacos::Rnacos;
pub use roost::{AccessMode, Roost};
pub use zookeeper::ZooKeeper;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::sleep;

use crate::ap::Broker;
use crate::client::TargetClient;
use crate::clock::Clock;
use crate::net::{Links, Ports, Proxy, Source};
use crate::workload::Workload;

/// How long a cluster may take to start serving. A debug build on a busy machine is slow.
const STARTUP_MS_MAX: u64 = 60_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of ports reserved for each node.
const PORTS_PER_NODE: u8 = 4;
/// The port indices of a node's copy, which come after those of nine nodes.
const COPY_PORTS: [u8; 3] = [36, 37, 38];
/// The proxies identify a copy by its original's number plus this offset, so no fault affects its
/// links.
const COPY_NODE_OFFSET: u8 = 100;

/// A registry that the suite can test.
pub trait System: Send + Sync {
    /// Returns the system's name in reports.
    fn name(&self) -> String;

    /// Returns whether peers use the same port as clients.
    fn has_one_port(&self) -> bool {
        false
    }

    /// Returns whether nodes reach each other by host name, as listed in [`Placement::named`].
    fn is_reached_by_name(&self) -> bool {
        false
    }

    /// Returns whether the HTTP API listens on a different port than the workload's clients use.
    fn has_api_apart(&self) -> bool {
        false
    }

    /// Returns whether the nodes serve ZooKeeper and etcd clients in addition to HTTP clients.
    fn has_all_protocols(&self) -> bool {
        false
    }

    /// Returns whether the nodes replicate over a message bus, which the suite must provide.
    fn has_bus(&self) -> bool {
        false
    }

    /// Returns whether providers and consumers use Netflix's Eureka client, instead of
    /// [`client`](System::client).
    fn has_eureka_clients(&self) -> bool {
        false
    }

    /// Returns the `roost` binary that an operator uses to manage the system.
    fn operator_program(&self) -> Option<PathBuf> {
        None
    }

    /// Returns a differently configured system to run instead, if the workload needs one.
    fn configure_for(&self, _: Workload) -> Option<Arc<dyn System>> {
        None
    }

    /// Returns the system's version.
    fn version(&self) -> String;

    /// Describes how the system's configuration differs from its defaults.
    fn settings(&self) -> String;

    /// Describes what a consumer does to keep its list from going back.
    fn consumer_rule(&self) -> &'static str {
        if self.has_eureka_clients() {
            return "Netflix's client, which adopts every list.";
        }
        "Ignores a list with a lower zxid or revision, from any node."
    }

    /// Returns whether a write needs a quorum.
    fn needs_majority(&self) -> bool {
        true
    }

    /// Returns whether the suite can fake the nodes' clocks without slowing them down. If not, a
    /// published comparison omits clock faults for this system.
    fn heeds_clocks(&self) -> bool {
        true
    }

    /// Returns whether the system supports `workload`.
    fn runs(&self, workload: Workload) -> bool {
        workload != Workload::Mixed
    }

    /// Returns the names of the verdicts that the system does not guarantee. See
    /// [`judge`](crate::judge).
    fn unpromised(&self) -> &'static [&'static str] {
        &[]
    }

    /// Returns whether a stale lookup fails the run. Otherwise, such lookups are only counted.
    fn forbids_stale_lookups(&self) -> bool {
        false
    }

    /// Creates a client for `node`, which is reachable at `addr`.
    fn client(&self, node: u8, addr: &str) -> Result<Arc<dyn TargetClient>, String>;

    /// Returns whether a node with a wiped disk rejoins just by being restarted.
    fn survives_wipe(&self) -> bool {
        false
    }

    /// Returns the command that runs a node. The node's directory already exists.
    fn command(&self, place: &Placement) -> Result<Command, String>;

    /// Bootstraps a cluster from nodes that have just started for the first time.
    fn begin<'a>(&'a self, places: &'a [Placement]) -> BoxFuture<'a, Result<(), String>>;

    /// Waits for any timers that must fire before a new cluster works normally. Unlike during
    /// [`begin`](System::begin), other clusters may start in the meantime.
    fn settle<'a>(&'a self, _: &'a [Placement]) -> BoxFuture<'a, Result<(), String>> {
        async { Ok(()) }.boxed()
    }

    /// Returns the node's term if it reports being the leader. Returns `None` otherwise, and for
    /// leaderless systems.
    fn leads<'a>(&'a self, _: &'a Placement) -> BoxFuture<'a, Option<u64>> {
        async { None }.boxed()
    }

    /// Returns whether the nodes report their readiness and their role through roost's HTTP API.
    fn has_readiness(&self) -> bool {
        false
    }

    /// Returns the zxid and state digest of each node that responds, or `None` if the system has no
    /// digests.
    fn digests<'a>(&'a self, _: &'a [Placement]) -> BoxFuture<'a, Option<Vec<(u64, String)>>> {
        async { None }.boxed()
    }

    /// Returns the directory that holds the node's durable state, inside the node's own directory.
    fn data_dir(&self, place: &Placement) -> PathBuf {
        place.dir.join("data")
    }

    /// Returns the file that a node appends its writes to, if the system must detect damage to it.
    fn store_file(&self, _place: &Placement) -> Option<PathBuf> {
        None
    }

    /// Returns whether the nodes can listen on any [`Placement::host`], as network namespaces
    /// require.
    fn can_live_elsewhere(&self) -> bool {
        false
    }

    /// Returns whether members can be added and removed at runtime through roost's HTTP API.
    fn has_members(&self) -> bool {
        false
    }

    /// Returns whether a node with an empty disk replaces its former self without any command.
    fn replaces_members(&self) -> bool {
        false
    }

    /// Returns the member id that the node has now.
    fn member_id(&self, place: &Placement) -> u64 {
        place.id
    }
}

/// A running cluster.
pub struct Cluster {
    system: Arc<dyn System>,
    places: Vec<Placement>,
    processes: BTreeMap<u8, Process>,
    pids: Arc<Mutex<BTreeMap<u8, u32>>>,
    surroundings: BTreeMap<u8, NodeEnv>,
    links: Links,
    /// The proxies that nodes use to reach each other.
    _peer_proxies: Vec<Proxy>,
    /// The client proxies, by site and node.
    clients: BTreeMap<(u8, u8), Proxy>,
    /// The proxies for ZooKeeper and etcd clients, by site and node, if the nodes serve all
    /// protocols.
    zk_and_etcd: BTreeMap<(u8, u8), [Proxy; 2]>,
    /// The message bus, whose replicas are killed and paused with the nodes.
    bus: Option<Broker>,
    ports: Ports,
    /// The process that runs on a copy of a node's data, with the node number that the proxies know
    /// it by.
    copy: Option<(u8, Process)>,
}

impl Cluster {
    /// Starts a fresh cluster of `nodes` nodes under `dir`, and returns once all of them are
    /// serving. Each node runs in its `surroundings`, and the proxies follow the state of `links`.
    pub async fn start(
        system: Arc<dyn System>,
        nodes: u8,
        dir: &Path,
        surroundings: BTreeMap<u8, NodeEnv>,
        links: Links,
    ) -> Result<Cluster, String> {
        let ports = Ports::reserve()?;
        let pids: Arc<Mutex<BTreeMap<u8, u32>>> = Arc::default();
        let failed = |err: std::io::Error| format!("cannot start a proxy: {err}");

        let mut peer_proxies = Vec::new();
        let mut clients = BTreeMap::new();
        let mut places = Vec::new();
        let mut named = Vec::new();
        let mut zk_and_etcd = BTreeMap::new();

        for node in 1..=nodes {
            let first_port = PORTS_PER_NODE * (node - 1);
            let [client, peer, election, spare] =
                [0, 1, 2, 3].map(|offset| ports.get(first_port + offset));
            let api = if system.has_api_apart() { spare } else { client };
            let namespace_host = surroundings.get(&node).and_then(|env| env.host);
            let host = namespace_host.unwrap_or(Ipv4Addr::LOCALHOST);
            let addr_of = |port: u16| SocketAddr::from((host, port));

            // Start the proxies through which peers reach this node. In namespaces, they connect
            // directly.
            if system.is_reached_by_name() {
                for from in (1..=nodes).filter(|from| *from != node) {
                    for port in [peer, election] {
                        let listen = format!("{}:{port}", proxy_host_of(from));
                        let source = Source::Node(from);
                        let proxy = Proxy::start_at(&listen, &links, source, node, addr_of(port));
                        peer_proxies.push(proxy.await.map_err(failed)?);
                    }
                }
                named.push((node, peer, election));
            }

            let port = if system.has_one_port() { client } else { peer };
            let mut peer_addr = addr_of(port).to_string();
            if namespace_host.is_none() {
                let source = Source::Nodes(Arc::clone(&pids));
                let proxy =
                    Proxy::start(&links, source, node, addr_of(port)).await.map_err(failed)?;
                peer_addr = proxy.addr().to_string();
                peer_proxies.push(proxy);
            }

            for site in 1..=nodes {
                let proxy = Proxy::start(&links, Source::Site(site), node, addr_of(client));
                clients.insert((site, node), proxy.await.map_err(failed)?);
            }

            let mut base = Placement::new(dir, node);
            if system.has_all_protocols() {
                // Such a system needs neither an election port nor a separate API port, so reuse
                // those.
                base.zk_and_etcd = Some([election, spare]);
                for site in 1..=nodes {
                    let zk =
                        Proxy::start(&links, Source::Site(site), node, addr_of(election)).await;
                    let etcd = Proxy::start(&links, Source::Site(site), node, addr_of(spare)).await;
                    zk_and_etcd.insert((site, node), [zk.map_err(failed)?, etcd.map_err(failed)?]);
                }
            }

            let place = Placement { host, client, http: api, peer, peer_addr, ..base };
            let failed = |err| format!("{}: {err}", place.dir.display());
            std::fs::create_dir_all(&place.dir).map_err(failed)?;
            places.push(place);
        }

        let mut bus = None;
        if system.has_bus() {
            let nodes = places.iter().map(|place| (place.node, place.addr())).collect();
            bus = Some(Broker::start(nodes, links.clone()).await?);
        }

        // Tell each node how to reach the others.
        let addrs: BTreeMap<u8, String> =
            places.iter().map(|place| (place.node, place.peer_addr.clone())).collect();
        for place in &mut places {
            place.others = addrs.clone();
            place.others.remove(&place.node);
            place.named.clone_from(&named);
            place.bus = bus.as_ref().map(|bus| bus.addr().to_string());
        }

        let mut cluster = Cluster {
            system,
            places,
            processes: BTreeMap::new(),
            pids,
            surroundings,
            links,
            _peer_proxies: peer_proxies,
            clients,
            zk_and_etcd,
            bus,
            ports,
            copy: None,
        };
        for node in 1..=nodes {
            cluster.start_node(node)?;
        }

        let (system, places) = (Arc::clone(&cluster.system), cluster.places.clone());
        tokio::select! {
            begun = system.begin(&places) => begun?,
            (node, reason) = cluster.first_exit() => {
                return Err(format!("node {node} exited while the cluster started: {reason}"));
            }
        }
        Ok(cluster)
    }

    /// Waits until a node exits on its own, and returns it with the reason.
    async fn first_exit(&mut self) -> (u8, String) {
        loop {
            if let Some(exit) = self.exited_nodes().into_iter().next() {
                return exit;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the state of the network.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Returns the number of nodes.
    pub fn nodes(&self) -> u8 {
        u8::try_from(self.places.len()).unwrap_or(u8::MAX)
    }

    /// Returns the placement of each node.
    pub fn places(&self) -> &[Placement] {
        &self.places
    }

    /// Returns the system under test.
    pub fn system(&self) -> &Arc<dyn System> {
        &self.system
    }

    /// Returns the address at which the clients of `site` reach `node`.
    ///
    /// # Panics
    ///
    /// Panics if the site or the node does not exist.
    pub fn client_addr(&self, site: u8, node: u8) -> String {
        self.clients[&(site, node)].addr().to_string()
    }

    /// Returns the addresses at which the ZooKeeper and etcd clients of `site` reach `node`, if it
    /// serves all protocols.
    pub fn zk_and_etcd(&self, site: u8, node: u8) -> Option<[String; 2]> {
        let proxies = self.zk_and_etcd.get(&(site, node))?;
        Some(proxies.each_ref().map(|proxy| proxy.addr().to_string()))
    }

    /// Returns a client for each node that bypasses the proxies, and therefore all network faults.
    pub fn observers(&self) -> Result<Vec<Arc<dyn TargetClient>>, String> {
        let addr = |place: &Placement| format!("{}:{}", place.host, place.client);
        let clients = self.places.iter().map(|place| self.system.client(place.node, &addr(place)));
        clients.collect()
    }

    /// Returns the current leader, or 1 if no node claims to be the leader.
    pub async fn leader(&self) -> u8 {
        let mut newest: Option<(u64, u8)> = None;
        for place in &self.places {
            // If two nodes claim to lead, the one with the higher term does.
            newest = newest.max(self.system.leads(place).await.map(|term| (term, place.node)));
        }
        newest.map_or(1, |(_, node)| node)
    }

    /// Returns the placement of `node`. Fails if there is no such node.
    pub fn place(&self, node: u8) -> Result<&Placement, String> {
        let place = self.places.iter().find(|place| place.node == node);
        place.ok_or_else(|| format!("there is no node {node}"))
    }

    /// Starts a stopped node with the current contents of its directory.
    pub fn start_node(&mut self, node: u8) -> Result<(), String> {
        let place = self.place(node)?;
        let command = self.system.command(place)?;
        let command = match self.surroundings.get(&node) {
            Some(surroundings) => surroundings.wrap(command),
            None => command,
        };

        let stderr = self.surroundings.get(&node).and_then(|env| env.stderr.as_deref());
        let process = Process::spawn(command, &place.log(), stderr)?;
        self.pids.lock().unwrap_or_else(PoisonError::into_inner).insert(node, process.pid());
        self.processes.insert(node, process);
        self.set_bus_running(node, true);
        Ok(())
    }

    fn set_bus_running(&self, node: u8, is_running: bool) {
        if let Some(bus) = &self.bus {
            bus.set_running(node, is_running);
        }
    }

    /// Starts a second process on other ports from a copy of a node's data, as if someone had
    /// cloned its virtual machine.
    pub fn start_copy(&mut self, node: u8) -> Result<(), String> {
        self.stop_copy();

        let original = self.place(node)?;
        let [client, peer, spare] = COPY_PORTS.map(|index| self.ports.get(index));
        let http = if self.system.has_api_apart() { spare } else { client };
        let dir = original.dir.with_file_name(format!("n{node}-copy"));
        let place = Placement { dir, client, http, peer, zk_and_etcd: None, ..original.clone() };

        let from = self.system.data_dir(original);
        let to = self.system.data_dir(&place);
        let failed = |err: std::io::Error| format!("{}: {err}", place.dir.display());
        if place.dir.exists() {
            std::fs::remove_dir_all(&place.dir).map_err(failed)?;
        }
        std::fs::create_dir_all(&place.dir).map_err(failed)?;
        // Ignore the exit status: `cp` fails if the node deletes a file meanwhile, but still copies
        // the rest.
        Command::new("cp").arg("-a").args([&from, &to]).output().map_err(failed)?;

        let command = self.system.command(&place)?;
        let command = match self.surroundings.get(&node) {
            Some(surroundings) => surroundings.wrap(command),
            None => command,
        };
        let process = Process::spawn(command, &place.log(), None)?;

        let number = COPY_NODE_OFFSET + node;
        self.pids.lock().unwrap_or_else(PoisonError::into_inner).insert(number, process.pid());
        self.copy = Some((number, process));
        Ok(())
    }

    /// Kills the copy, if one is running.
    pub fn stop_copy(&mut self) {
        if let Some((number, _process)) = self.copy.take() {
            self.pids.lock().unwrap_or_else(PoisonError::into_inner).remove(&number);
        }
    }

    /// Kills `node`, if it is running.
    pub fn kill(&mut self, node: u8) {
        self.processes.remove(&node);
        self.set_bus_running(node, false);
    }

    /// Returns the pid of a node that was started and not killed. The process may have exited on
    /// its own.
    pub fn pid(&self, node: u8) -> Option<u32> {
        self.processes.get(&node).map(Process::pid)
    }

    /// Deletes the data of a stopped node. The files directly in its directory, such as its log,
    /// are kept.
    pub fn wipe(&mut self, node: u8) -> Result<(), String> {
        let dir = self.place(node)?.dir.clone();
        let failed = |err: std::io::Error| format!("{}: {err}", dir.display());
        for entry in std::fs::read_dir(&dir).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            if !path.is_dir() {
                continue;
            }

            // Empty the directory instead of removing it, because it may be a mount point.
            for entry in std::fs::read_dir(&path).map_err(failed)? {
                let path = entry.map_err(failed)?.path();
                let removed = if path.is_dir() {
                    std::fs::remove_dir_all(path)
                } else {
                    std::fs::remove_file(path)
                };
                removed.map_err(failed)?;
            }

            // Sync the deletions, or a power cut shortly afterwards would bring the data back.
            std::fs::File::open(&path).and_then(|dir| dir.sync_all()).map_err(failed)?;
        }
        Ok(())
    }

    /// Wipes a stopped node and gives it an id that was never used before.
    pub fn reset_identity(&mut self, node: u8) -> Result<(), String> {
        self.wipe(node)?;
        let id = self.places.iter().map(|place| place.id).max().unwrap_or(0) + 1;
        let place = self.places.iter_mut().find(|place| place.node == node);
        place.ok_or_else(|| format!("there is no node {node}"))?.id = id;
        Ok(())
    }

    /// Pauses or resumes the process of `node`.
    pub fn pause(&self, node: u8, is_paused: bool) {
        if let Some(process) = self.processes.get(&node) {
            process.pause(is_paused);
            self.set_bus_running(node, !is_paused);
        }
    }

    /// Returns the nodes whose processes have exited on their own, each with the end of its output.
    pub fn exited_nodes(&mut self) -> Vec<(u8, String)> {
        let processes = self.processes.iter_mut();
        processes.filter_map(|(node, process)| Some((*node, process.exit_report()?))).collect()
    }
}

/// Runs a command and returns the first line of its output, or `unknown` if there is none.
fn first_line(program: impl AsRef<OsStr>, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    let line = text.unwrap_or_default().lines().next().unwrap_or_default().trim().to_owned();
    if line.is_empty() { "unknown".to_owned() } else { line }
}

/// Returns the path of `name` in Cargo's target directory, where the scripts install their tools.
pub(crate) fn installed_path(name: &str) -> PathBuf {
    let suite = std::env::current_exe().unwrap_or_default();
    suite.parent().unwrap_or(&suite).with_file_name(name)
}

/// Runs a command and returns the first version number that it prints, or `unknown`.
fn printed_version(program: &str, arguments: &[&str]) -> String {
    let line = first_line(program, arguments);
    let mut words = line.split_whitespace();
    let version = words.find(|word| word.starts_with(|first: char| first.is_ascii_digit()));
    version.unwrap_or("unknown").to_owned()
}

/// Returns the address of the proxies through which `node` reaches its peers by host name. On a
/// separate address, the proxies can use the same ports as the peers.
fn proxy_host_of(node: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1, node)
}

/// Polls `probe` until it returns `true`. Fails with a message about `what` after the startup
/// timeout.
async fn eventually<F: Future<Output = bool>>(
    what: &str,
    mut probe: impl FnMut() -> F,
) -> Result<(), String> {
    let clock = Clock::start();
    while !probe().await {
        if clock.now_ms() > STARTUP_MS_MAX {
            let seconds = STARTUP_MS_MAX / 1_000;
            return Err(format!("timed out after {seconds} s waiting until {what}"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits until a node that speaks roost's HTTP API is ready.
async fn wait_until_ready(place: &Placement) -> Result<(), String> {
    let client = place.observer()?;
    let probe = || {
        let client = client.clone();
        async move { client.ready().await.is_ok() }
    };
    eventually(&format!("node {} is ready", place.node), probe).await
}
