//! Drills every membership and leadership command under load.
//!
//! The commands are run with valid, invalid, dead, unreachable and repeated arguments: while all
//! nodes are running, while one is down or unresponsive, after an interrupted change, and without a
//! quorum. Meanwhile, clients write through HTTP and the ZooKeeper protocol. After each command,
//! their writes must continue unless too many nodes are down, and the next valid command must
//! succeed.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::signal::Signal;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use roost::client::Client;
use roost::client::model::Create;
use roost::jute::{ConnectRequest, Request, WriteOp};
use roost::zk_client::Connection;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::harness::{
    Cluster, Node, Ports, Process, Shell, create_log, eventually, from_env, seed,
};

/// The number of slots for nodes. Each slot has its own ports, which the next node in that slot
/// reuses.
const SLOTS: u64 = 5;
/// The offset of a node's ZooKeeper port from its HTTP port.
const ZK_PORT_OFFSET: u16 = 50;
/// The number of writes through each protocol that must succeed after each command.
const WRITES_PER_CHECK: u64 = 3;
/// How long a client waits for a write before it tries another node.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The nodes' `raft.election_ms_max`. A command gives up on a node after three times as long. No
/// command is repeated, so this must exceed any stall of a busy machine.
const LEASE_MS: u64 = 2_000;

/// Counts the acknowledged writes of each protocol.
#[derive(Default)]
struct Load {
    http: AtomicU64,
    zk: AtomicU64,
    stop: AtomicBool,
}

impl Load {
    fn acked(&self) -> (u64, u64) {
        (self.http.load(Ordering::Relaxed), self.zk.load(Ordering::Relaxed))
    }

    /// Waits until further writes have succeeded through both protocols.
    async fn wait_for_progress(&self, after: &str) {
        let (http, zk) = self.acked();
        eventually(&format!("writes through both interfaces after {after:?}"), async || {
            let now = self.acked();
            (now.0 >= http + WRITES_PER_CHECK && now.1 >= zk + WRITES_PER_CHECK).then_some(())
        })
        .await;
    }

    async fn write_over_http(self: Arc<Load>, client: Client) {
        let client = client.with_timeout(CALL_TIMEOUT);
        while !self.stop.load(Ordering::Relaxed) {
            if client.set("/drill/http", b"x".to_vec(), None).await.is_ok() {
                self.http.fetch_add(1, Ordering::Relaxed);
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn write_over_zk(self: Arc<Load>, servers: Vec<u16>) {
        for server in servers.iter().cycle() {
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            // This returns on the first failed write, after which the next node is tried.
            let _ = self.write_to(*server).await;
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn write_to(&self, server: u16) -> io::Result<()> {
        let hello = ConnectRequest::new(10_000);
        let mut client =
            timeout(CALL_TIMEOUT, Connection::connect(("127.0.0.1", server), &hello)).await??;

        let set = Request::Write(WriteOp::set("/drill/zk", b"x", -1));
        while !self.stop.load(Ordering::Relaxed) {
            let (_, result) = timeout(CALL_TIMEOUT, client.ask(&set)).await??;
            if result.is_err() {
                break;
            }
            self.zk.fetch_add(1, Ordering::Relaxed);
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }
}

/// A cluster under load, and an operator who runs commands.
struct Drill {
    /// The current members, in no particular order.
    cluster: Cluster,
    shell: Shell,
    load: Arc<Load>,
    writers: Vec<JoinHandle<()>>,
    /// The slots that no member occupies.
    free: Vec<u64>,
    next_id: u64,
}

/// Configures node `id` in `slot`, with a ZooKeeper listener. It reuses the ports of the slot's
/// previous node.
fn configure_node(id: u64, slot: u64, cluster: &Cluster) -> Node {
    let mut node = Node::new(slot, cluster.dir.path(), &cluster.ports);
    node.id = id;
    node.lease_ms = Some(LEASE_MS);
    node.dir = cluster.dir.path().join(format!("node-{id}"));
    node.more = format!("[zk]\nlisten = \"127.0.0.1:{}\"\n", zk_port(&node));
    node
}

/// Returns the node's ZooKeeper port.
fn zk_port(node: &Node) -> u16 {
    node.http + ZK_PORT_OFFSET
}

impl Drill {
    async fn start() -> Drill {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = Cluster { nodes: Vec::new(), dir, ports: Ports::reserve() };
        let nodes_by_slot: Vec<Node> =
            (1..=SLOTS).map(|slot| configure_node(slot, slot, &cluster)).collect();
        let endpoints: Vec<String> = nodes_by_slot.iter().map(Node::endpoint).collect();
        let servers = nodes_by_slot.iter().map(zk_port).collect();
        cluster.nodes.extend(nodes_by_slot.into_iter().take(3));
        cluster.bootstrap().await;

        let client = Client::new(endpoints.clone()).unwrap();
        for path in ["/drill/http", "/drill/zk"] {
            let create = Create { path: path.into(), parents: true, ..Create::default() };
            client.create(&create).await.unwrap();
        }

        let load = Arc::new(Load::default());
        let writers = vec![
            tokio::spawn(load.clone().write_over_http(client)),
            tokio::spawn(load.clone().write_over_zk(servers)),
        ];

        let shell = Shell { endpoints: endpoints.join(",") };
        let free = (4..=SLOTS).collect();
        Drill { cluster, shell, load, writers, free, next_id: SLOTS + 1 }
    }

    /// Runs a command that must succeed, and checks that writes continue.
    async fn ok(&self, line: &str) {
        let output = self.shell.run(line).await;
        assert!(output.code == 0 && output.err.is_empty(), "{line}: {output:?}");
        self.load.wait_for_progress(line).await;
    }

    /// Runs a command that must be rejected before it changes anything, with a message that
    /// contains all `texts`.
    async fn rejected(&self, line: &str, texts: &[&str]) {
        println!("{line}");
        self.shell.run(line).await.assert_one_line_error(1, texts);
        self.load.wait_for_progress(line).await;
    }

    /// Returns the indexes of the leader and of the two other members.
    async fn roles(&self) -> (usize, usize, usize) {
        let leader = self.cluster.leader().await;
        (leader, (leader + 1) % 3, (leader + 2) % 3)
    }

    fn id(&self, index: usize) -> u64 {
        self.cluster.nodes[index].id
    }

    /// Starts an empty node with a new ID.
    async fn start_new_node(&mut self) -> Node {
        let slot = self.free.pop().expect("there is a free slot");
        let mut node = configure_node(self.next_id, slot, &self.cluster);
        self.next_id += 1;
        node.spawn();
        node.wait_until_up().await;
        node
    }

    /// Removes a member as the manual describes, and stops it.
    async fn leave(&mut self, index: usize) {
        self.ok(&format!("leave --node {}", self.id(index))).await;
        self.retire(index).await;
    }

    /// Stops a removed node and frees its slot.
    async fn retire(&mut self, index: usize) {
        let mut node = self.cluster.nodes.remove(index);
        if node.process.is_some() {
            node.kill9();
        }

        let has_same_port =
            |slot: &u64| Node::new(*slot, &node.dir, &self.cluster.ports).http == node.http;
        self.free.extend((1..=SLOTS).find(has_same_port));
    }

    /// Replaces the member at `index` with a new node.
    async fn replace_member(&mut self, index: usize) {
        self.leave(index).await;
        let node = self.start_new_node().await;
        self.ok(&join_command(&node)).await;
        self.cluster.nodes.push(node);
    }

    async fn while_all_run(&mut self) {
        let (leader, next, _) = self.roles().await;
        let leader = self.id(leader);
        let next = self.id(next);

        // Commands that name an unknown or unreachable node are rejected.
        for verb in ["leave --node", "promote --node", "transfer --to"] {
            self.rejected(&format!("{verb} 200"), &["node 200"]).await;
        }
        let not_running = configure_node(201, self.free[0], &self.cluster);
        self.rejected(&join_command(&not_running), &["node 201"]).await;
        let moved = Node { id: next, ..not_running };
        self.rejected(&join_command(&moved), &["already a member"]).await;

        // Commands that change nothing succeed.
        self.ok(&format!("transfer --to {leader}")).await;
        self.ok(&format!("promote --node {leader}")).await;
        for _ in 0..2 {
            self.ok(&format!("transfer --to {next}")).await;
        }

        // Add a learner, promote it, and remove it again.
        let node = self.start_new_node().await;
        let id = node.id;
        let join = join_command(&node);
        self.ok(&format!("{join} --learner")).await;
        self.rejected(&format!("transfer --to {id}"), &["not a voter", "is still the leader"])
            .await;
        for _ in 0..2 {
            self.ok(&join).await;
        }
        self.cluster.nodes.push(node);
        self.leave(3).await;
        self.rejected(&format!("leave --node {id}"), &["not a member"]).await;

        // The leader can leave, too.
        let leader = self.cluster.leader().await;
        self.replace_member(leader).await;
    }

    /// One node is unreachable, because its process is either dead or stopped.
    async fn while_one_is_unreachable(&mut self, is_dead: bool) {
        let (leader, other, away) = self.roles().await;
        if is_dead {
            self.cluster.nodes[away].kill9()
        } else {
            self.cluster.nodes[away].process().signal(Signal::SIGSTOP)
        }

        // A stopped process accepts connections but never responds, so send the commands to the
        // other nodes.
        let reachable = [leader, other].map(|index| self.cluster.nodes[index].endpoint()).join(",");
        let all_endpoints = std::mem::replace(&mut self.shell.endpoints, reachable);

        let leader = self.id(leader);
        let other = self.id(other);
        let gone = self.id(away);
        let not_answering = format!("node {gone} is not responding");
        for node in [leader, other] {
            self.rejected(&format!("leave --node {node}"), &["without a quorum", &not_answering])
                .await;
        }
        self.rejected(&format!("transfer --to {gone}"), &[&not_answering, "is still the leader"])
            .await;

        eventually("the status shows a quorum", async || {
            let status = self.shell.run("status").await;
            (status.code == 0 && status.out.starts_with("accepts writes")).then_some(())
        })
        .await;
        self.ok(&format!("transfer --to {other}")).await;

        self.shell.endpoints = all_endpoints;
        if is_dead {
            self.replace_member(away).await;
        } else {
            self.cluster.nodes[away].process().signal(Signal::SIGCONT);
            self.cluster.nodes[away].wait_until_ready().await;
            self.ok(&format!("transfer --to {gone}")).await;
        }
    }

    /// Kills the command that requested a change, and then the leader.
    async fn after_an_interrupted_change(&mut self) {
        let node = self.start_new_node().await;
        let join = join_command(&node);
        let log = create_log(self.cluster.dir.path(), "join");
        let words: Vec<&str> = join.split(' ').collect();
        let mut command = Process::roost(&words, &self.shell.endpoints, &log);

        eventually("the new node is in the member list", async || {
            let status = self.shell.json("status").await;
            let mut members = status["cluster"]["members"].as_array()?.iter();
            members.any(|member| member["node"] == node.id).then_some(())
        })
        .await;

        command.kill9();
        let leader = self.cluster.leader().await;
        self.cluster.nodes[leader].kill9();
        self.load.wait_for_progress("the leader's death in a change").await;

        self.cluster.nodes[leader].spawn();
        self.cluster.nodes[leader].wait_until_ready().await;
        self.ok(&join).await;
        self.cluster.nodes.push(node);
        self.leave(0).await;
    }

    /// Two of three nodes are dead. No change is possible, and each command must report that
    /// promptly.
    async fn without_a_quorum(&mut self) {
        let (survivor, first, second) = self.roles().await;
        self.cluster.nodes[first].kill9();
        self.cluster.nodes[second].kill9();

        let survivor = self.cluster.nodes[survivor].endpoint();
        let alone = Shell { endpoints: survivor };
        eventually("the status shows it", async || {
            let output = alone.run("status").await;
            (output.code == 3 && output.out.starts_with("ACCEPTS NO WRITES")).then_some(())
        })
        .await;
        assert_eq!(alone.ok("--stale get /drill/http").await, "x\n");

        // A change whose command has timed out can still take effect if the quorum returns within
        // seconds, so none of these may remove a real member.
        let node = self.start_new_node().await;
        for line in [&*join_command(&node), "leave --node 200", "transfer --to 200", "get /"] {
            // A command that blocks for minutes, as a join without a timeout may, fails the test.
            let output = alone.run(&format!("--timeout 2s {line}")).await;
            assert!(output.code != 0 && output.err.lines().count() == 1, "{line}: {output:?}");
        }

        for index in [first, second] {
            self.cluster.nodes[index].spawn();
        }
        self.cluster.wait_until_all_ready().await;
        self.ok(&join_command(&node)).await;
        self.cluster.nodes.push(node);
        self.leave(3).await;
    }
}

fn join_command(node: &Node) -> String {
    let id = node.id;
    let peer = node.peer;
    let http = node.endpoint();
    let zk = zk_port(node);
    format!("join --node {id} --peer 127.0.0.1:{peer} --http {http} --zk 127.0.0.1:{zk}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs every membership command in five states of the cluster"]
async fn membership_commands_never_stop_writes_in_any_cluster_state() {
    let rounds = from_env("ROOST_DRILLS", 1);
    let mut random = StdRng::seed_from_u64(seed());
    let mut drill = Drill::start().await;

    for round in 0..rounds {
        let mut states = [0, 1, 2, 3, 4];
        states.shuffle(&mut random);
        println!("round {round}: {states:?}");
        for state in states {
            match state {
                0 => drill.while_all_run().await,
                1 => drill.while_one_is_unreachable(true).await,
                2 => drill.while_one_is_unreachable(false).await,
                3 => drill.after_an_interrupted_change().await,
                _ => drill.without_a_quorum().await,
            }
        }
    }

    drill.load.stop.store(true, Ordering::Relaxed);
    for writer in drill.writers {
        writer.await.unwrap();
    }
    drill.cluster.wait_for_agreement().await;
    println!("{:?} writes", drill.load.acked());
}
