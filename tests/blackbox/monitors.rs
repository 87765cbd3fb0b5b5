//! What the monitors of other registries read while a member is down, and without a quorum. The
//! expected values are those of ZooKeeper, Consul, etcd and Nacos in the same state.

use reqwest::StatusCode;
use roost::types::Member;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::harness::{Cluster, Node, Ports, eventually};

const PROTOCOLS: [&str; 4] = ["zk", "consul", "etcd", "nacos"];

/// The statuses of a member in Consul's gossip protocol.
const ALIVE: u64 = 1;
const FAILED: u64 = 4;

fn port(ports: &Ports, id: u64, protocol: &str) -> u16 {
    let index = PROTOCOLS.iter().position(|known| *known == protocol).unwrap();
    ports.get(10 * id as u16 + index as u16)
}

fn enable_protocols(node: &mut Node, ports: &Ports) {
    for protocol in PROTOCOLS {
        let port = port(ports, node.id, protocol);
        node.more += &format!("[{protocol}]\nlisten = \"127.0.0.1:{port}\"\n");
    }
}

/// Reads from the ports of one node.
struct Monitor<'a> {
    node: &'a Node,
    ports: &'a Ports,
}

impl Monitor<'_> {
    fn new(cluster: &Cluster, index: usize) -> Monitor<'_> {
        Monitor { node: &cluster.nodes[index], ports: &cluster.ports }
    }

    async fn get(&self, protocol: &str, path: &str) -> reqwest::Response {
        let port = match protocol {
            "http" => self.node.http,
            _ => port(self.ports, self.node.id, protocol),
        };
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        http.get(format!("http://127.0.0.1:{port}{path}")).send().await.unwrap()
    }

    async fn json(&self, protocol: &str, path: &str) -> Value {
        self.get(protocol, path).await.error_for_status().unwrap().json().await.unwrap()
    }

    async fn command(&self, name: &str) -> Value {
        self.json("http", &format!("/commands/{name}")).await
    }

    async fn word(&self, word: &str) -> String {
        let address = ("127.0.0.1", port(self.ports, self.node.id, "zk"));
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(word.as_bytes()).await.unwrap();

        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    async fn metric(&self, name: &str) -> Option<f64> {
        find_value(&self.get("http", "/metrics").await.text().await.unwrap(), name)
    }

    /// Returns one of ZooKeeper's metrics from `mntr`, `/commands/monitor` and `/metrics`.
    async fn zookeeper_metric(&self, name: &str) -> [Option<f64>; 3] {
        [
            find_value(&self.word("mntr").await, &format!("zk_{name}")),
            self.command("monitor").await[name].as_f64(),
            self.metric(name).await,
        ]
    }

    /// Waits until Consul's member list shows exactly the nodes that are not running as failed.
    async fn wait_for_consul_members(&self, cluster: &Cluster) {
        let status = |node: &Node| if node.process.is_some() { ALIVE } else { FAILED };
        let expected: Vec<u64> = cluster.nodes.iter().map(status).collect();

        eventually("the statuses of Consul's members", async || {
            let members = self.json("consul", "/v1/agent/members").await;
            let statuses = members.as_array()?.iter().filter_map(|it| it["Status"].as_u64());
            (statuses.collect::<Vec<_>>() == expected).then_some(())
        })
        .await;
    }
}

fn find_value(text: &str, name: &str) -> Option<f64> {
    let mut lines = text.lines().filter_map(|line| line.split_once([' ', '\t']));
    lines.find(|(key, _)| *key == name)?.1.parse().ok()
}

/// Waits until the leader reports these numbers of followers and observers, all of them in sync.
async fn wait_for_synced(cluster: &Cluster, followers: u32, observers: u32) {
    let expected = [
        ("learners", followers + observers),
        ("synced_followers", followers),
        ("synced_observers", observers),
    ];

    eventually(&format!("the leader reports {expected:?}"), async || {
        let leader = Monitor::new(cluster, cluster.leader().await);
        for (name, count) in expected {
            if leader.zookeeper_metric(name).await != [Some(f64::from(count)); 3] {
                return None;
            }
        }
        (leader.command("observers").await["synced_observers"] == observers).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_member_is_neither_synced_nor_alive_until_it_returns() {
    let mut cluster = Cluster::start_with(1..=3, enable_protocols).await;
    let mut learner = Node::new(4, cluster.dir.path(), &cluster.ports);
    enable_protocols(&mut learner, &cluster.ports);
    learner.spawn();
    learner.wait_until_up().await;

    let peer_addr = format!("127.0.0.1:{}", learner.peer);
    let member = Member { node: 4, peer_addr, http_addr: learner.endpoint(), zk_addr: None };
    cluster.client_from(0).add_learner(&member).await.unwrap();
    cluster.nodes.push(learner);
    wait_for_synced(&cluster, 2, 1).await;

    // Nothing is written, so the dead members do not fall behind.
    let leader = cluster.leader().await;
    let [dead, follower] = [1, 2].map(|offset| (leader + offset) % 3);
    cluster.nodes[dead].kill9();
    cluster.nodes[3].kill9();

    wait_for_synced(&cluster, 1, 0).await;
    for index in [leader, follower] {
        Monitor::new(&cluster, index).wait_for_consul_members(&cluster).await;
    }

    cluster.nodes[dead].spawn();
    cluster.nodes[dead].wait_until_ready().await;
    wait_for_synced(&cluster, 2, 0).await;
    Monitor::new(&cluster, follower).wait_for_consul_members(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_is_alive_but_not_healthy() {
    lose_quorum(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_without_a_quorum_is_alive_but_not_healthy() {
    lose_quorum(1).await;
}

/// Kills all nodes except the one that comes `offset` places after the leader, and checks what that
/// node reports.
async fn lose_quorum(offset: usize) {
    let mut cluster = Cluster::start_with(1..=3, enable_protocols).await;
    let survivor = (cluster.leader().await + offset) % 3;
    for other in [1, 2] {
        cluster.nodes[(survivor + other) % 3].kill9();
    }

    let monitor = Monitor::new(&cluster, survivor);
    monitor.wait_for_consul_members(&cluster).await;
    eventually("the node sends its clients away", async || {
        let readiness = monitor.get("nacos", "/nacos/v1/console/health/readiness").await;
        (readiness.status() == StatusCode::SERVICE_UNAVAILABLE).then_some(())
    })
    .await;

    for name in ["roost_raft_has_leader", "roost_raft_is_leader"] {
        assert_eq!(monitor.metric(name).await, Some(0.0), "{name}");
    }
    for name in ["learners", "synced_followers", "leader_uptime"] {
        assert_eq!(monitor.zookeeper_metric(name).await, [None; 3], "{name}");
    }

    let error = "This ZooKeeper instance is not currently serving requests";
    for name in ["is_read_only", "leader", "monitor", "observers", "ruok", "server_stats", "stats"]
    {
        assert_eq!(monitor.command(name).await, json!({ "command": name, "error": error }));
    }
    assert_eq!(monitor.command("zabstate").await["is_leader"], false);
    assert_eq!(monitor.command("configuration").await["server_id"], monitor.node.id);

    let stats = monitor.json("consul", "/v1/agent/self").await["Stats"].take();
    assert_eq!(stats["consul"]["leader"], "false");
    assert_eq!(stats["raft"]["state"], "Candidate");
    assert_eq!(monitor.json("consul", "/v1/status/leader").await, "");
    assert_eq!(monitor.get("etcd", "/health").await.status(), StatusCode::SERVICE_UNAVAILABLE);

    // If a liveness probe failed, an orchestrator would restart the nodes during the outage.
    assert_eq!(monitor.word("ruok").await, "imok");
    for (protocol, path) in [
        ("http", "/healthz"),
        ("http", "/commands/ruok"),
        ("consul", "/v1/status/leader"),
        ("etcd", "/livez"),
        ("etcd", "/health?serializable=true"),
        ("nacos", "/nacos/v1/console/health/liveness"),
        ("nacos", "/nacos/v3/admin/core/state/liveness"),
    ] {
        assert_eq!(monitor.get(protocol, path).await.status(), StatusCode::OK, "{path}");
    }
}
