//! Tests that a node gives the same responses after it has restarted, replaced another node, or
//! caught up from a snapshot.

use std::collections::BTreeMap;
use std::fs;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::etcd::{Etcd, NO_LEASE, encode};
use crate::harness::{Cluster, Node, Ports, Shell, WAIT_TIMEOUT, eventually};
use crate::zookeeper::ZooKeeper;

const LISTENERS: [&str; 5] = ["zk", "etcd", "consul", "eureka", "nacos"];

/// A sample request for every route of the HTTP API.
const CALLS: &str = include_str!("../../src/protocols/http/calls.txt");
/// The reads of past states, beyond those in [`CALLS`].
const PAST_READS: [&str; 7] = [
    "/v1/audit",
    "/v1/history",
    "/v1/departures",
    "/v1/deletions",
    "/v1/edits?path=/a&recursive=true&values=true",
    "/v1/edits?path=/etcd&recursive=true",
    "/v1/poll?watch=subtree:/services&since=POSITION",
];

/// The reads of the other protocols that run over HTTP, except for etcd's, which have a body.
const PROTOCOL_READS: [(&str, &str); 7] = [
    ("consul", "/v1/kv/?recurse"),
    ("consul", "/v1/catalog/services"),
    ("consul", "/v1/health/service/db"),
    ("consul", "/v1/session/list"),
    ("nacos", "/nacos/v1/cs/configs?dataId=port&group=g"),
    ("nacos", "/nacos/v1/ns/service/list?pageNo=1&pageSize=10"),
    ("eureka", "/eureka/apps/WEB"),
];

/// The requests that are not compared, by a part of their URL.
const SKIPPED: [(&str, &str); 14] = [
    ("/v1/cluster", "describes the members, and their processes"),
    ("/v1/digest", "describes the members"),
    ("/metrics", "describes the process"),
    ("/commands/", "describes the process"),
    ("/readyz", "names the node"),
    ("/openapi.json", "is large, and has no state"),
    ("/v1/access/clients", "lists the node's own connections"),
    ("/subscribe", "is a stream, or lists connections"),
    ("/watch", "is a stream, or lists connections"),
    ("watch=true", "waits for a change"),
    ("since=99999", "waits for a change"),
    ("/v1/poll", "resumes from before the cluster's first permissions"),
    ("/v1/audit?after", "depends on the node's own numbers"),
    ("/v1/sessions", "has deadlines, which a new leader resets"),
];

/// The fields that may differ.
const VARYING: [(&str, &str); 5] = [
    ("seq", "each node numbers its audit lines"),
    ("next", "is such a number"),
    ("to", "is the state's zxid"),
    ("upto", "is the state's zxid"),
    ("header", "names the etcd member and its term"),
];

/// The responses of one node, by request.
type Responses = BTreeMap<String, Value>;

fn port_index(node: &Node, protocol: &str) -> u16 {
    let listener = LISTENERS.iter().position(|name| *name == protocol).unwrap();
    30 + 10 * listener as u16 + node.id as u16
}

fn configure(node: &mut Node, ports: &Ports) {
    node.more += "[raft]\nsnapshot_log_bytes = 1048576\nlog_entries_kept = 1\n";
    for protocol in LISTENERS {
        let port = ports.get(port_index(node, protocol));
        node.more += &format!("[{protocol}]\nlisten = \"127.0.0.1:{port}\"\n");
    }
}

fn remove_varying(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| VARYING.iter().all(|(varying, _)| name != varying));
            fields.values_mut().for_each(remove_varying);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_varying),
        _ => {}
    }
}

struct Scenario {
    cluster: Cluster,
    http: reqwest::Client,
    /// A zxid from before the first snapshot.
    position: u64,
}

impl Scenario {
    async fn start() -> Scenario {
        // In strict mode, the leader writes nothing on its own while responses are compared.
        let mut cluster = Cluster::configure(1..=3, configure);
        cluster.bootstrap_with(&["--strict"]).await;

        let http = reqwest::Client::builder().no_proxy().pool_max_idle_per_host(0).build().unwrap();
        let mut scenario = Scenario { cluster, http, position: 0 };

        scenario.etcd(0).put("app/port", "first", NO_LEASE).await;
        let stored = scenario.etcd(0).call("kv/range", json!({ "key": encode("app/port") })).await;
        scenario.position = stored["header"]["revision"].as_str().unwrap().parse().unwrap();
        scenario
    }

    fn port(&self, index: usize, protocol: &str) -> u16 {
        let node = &self.cluster.nodes[index];
        if protocol == "http" {
            node.http
        } else {
            self.cluster.ports.get(port_index(node, protocol))
        }
    }

    fn etcd(&self, index: usize) -> Etcd {
        Etcd { port: self.port(index, "etcd") }
    }

    fn shell(&self, index: usize) -> Shell {
        Shell { endpoints: self.cluster.nodes[index].endpoint() }
    }

    /// Sends a request such as `GET /v1/audit`, and returns the status and the body.
    async fn send(&self, index: usize, protocol: &str, line: &str, body: String) -> (u16, Value) {
        let (method, path) = line.split_once(' ').unwrap();
        let url = format!("http://127.0.0.1:{}{path}", self.port(index, protocol));
        let mut request = self.http.request(method.parse().unwrap(), url);
        if !body.is_empty() {
            request = request.header("content-type", "application/json").body(body);
        }

        let response = request.header("accept", "application/json").send().await.unwrap();
        let status = response.status().as_u16();
        let text = response.text().await.unwrap();
        (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
    }

    async fn write(&self, protocol: &str, line: &str, body: &str) {
        let (status, response) = self.send(0, protocol, line, body.to_owned()).await;
        assert!(status < 300, "{line}: {status} {response}");
    }

    /// Writes, overwrites and deletes through every protocol, using the first node.
    async fn write_through_all_protocols(&self, value: &str) {
        let shell = self.shell(0);
        shell.ok(&format!("create -p /a/b {value}")).await;
        shell.ok("rm -r /a").await;

        let mut zookeeper = ZooKeeper::connect(vec![self.port(0, "zk")], 60_000).await;
        zookeeper.create_with("/zk", value, 0).await;
        assert!(zookeeper.delete("/zk").await);

        self.etcd(0).put("app/port", value, NO_LEASE).await;
        self.write("consul", "PUT /v1/kv/app/port", value).await;
        self.write("consul", "DELETE /v1/kv/app/port", "").await;
        let publish = format!("POST /nacos/v1/cs/configs?dataId=port&group=g&content={value}");
        self.write("nacos", &publish, "").await;

        let instance = json!({ "instance": {
            "instanceId": value, "app": "WEB", "ipAddr": "127.0.0.1", "hostName": "h1",
            "status": "UP", "port": { "$": 9, "@enabled": "true" }, "vipAddress": "web",
            "dataCenterInfo": { "name": "MyOwn" },
        } });
        self.write("eureka", "POST /eureka/apps/WEB", &instance.to_string()).await;
        self.write("eureka", &format!("DELETE /eureka/apps/WEB/{value}"), "").await;
    }

    /// Removes the only instance of a service, which is an incident.
    async fn lose_a_service(&self) {
        let shell = self.shell(0);
        let token = shell.ok("session open --timeout-ms 120000").await;
        let register = "service register db --addr 127.0.0.1:9 --session";
        shell.ok(&format!("{register} {}", token.trim())).await;
        shell.ok("rm --force /services/db/providers/127.0.0.1:9").await;
    }

    /// Deletes 18 MB in one transaction.
    async fn delete_large_prefix(&self) {
        let value = "x".repeat(500_000);
        for n in 0..36 {
            self.write("consul", &format!("PUT /v1/kv/large/{n}"), &value).await;
        }
        self.write("consul", "DELETE /v1/kv/large/?recurse", "").await;
    }

    /// Writes until the first `count` nodes have dropped everything so far from their logs.
    async fn take_snapshots(&self, count: usize) {
        let status = async |index| {
            self.send(index, "http", "GET /v1/cluster?known=true", String::new()).await.1
        };
        let applied = status(0).await["applied"].as_u64().unwrap();

        let filler = json!({ "data": "x".repeat(500_000) }).to_string();
        self.write("http", "POST /v1/znodes/filler", "").await;
        for _ in 0..4 {
            self.write("http", "PUT /v1/znodes/filler", &filler).await;
        }
        self.write("http", "DELETE /v1/znodes/filler", "").await;

        for index in 0..count {
            let is_purged =
                async || (status(index).await["purged"].as_u64()? > applied).then_some(());
            eventually("the log is compacted", is_purged).await;
        }
    }

    async fn responses(&self, index: usize) -> Responses {
        let calls = CALLS.lines().filter_map(|line| line.strip_prefix("get "));
        let calls = calls.filter(|url| SKIPPED.iter().all(|(part, _)| !url.contains(part)));
        let position = self.position.to_string();
        let mut requests: Vec<(&str, String, String)> = calls
            .chain(PAST_READS)
            .map(|url| ("http", url))
            .chain(PROTOCOL_READS)
            .map(|(protocol, url)| (protocol, format!("GET {url}"), String::new()))
            .collect();

        let past_key = json!({ "key": encode("app/port"), "revision": position });
        requests.push(("etcd", "POST /v3/kv/range".to_owned(), past_key.to_string()));

        let mut responses = Responses::new();
        for (protocol, line, body) in requests {
            let request = line.replace("POSITION", &position);
            let (status, mut response) = eventually("the node has a leader", async || {
                let response = self.send(index, protocol, &request, body.clone()).await;
                Some(response).filter(|(status, _)| *status != 503)
            })
            .await;
            remove_varying(&mut response);

            // The state's own zxid also advances with elections and with the leader's writes.
            if let Some(fields) = response.as_object_mut() {
                fields.remove("zxid");
            }
            // Only the node that has created the cluster logs that.
            if let Some(Value::Array(lines)) = response.get_mut("lines") {
                lines.retain(|line| line["op"] != "init");
            }
            responses.insert(line, json!([status, response]));
        }

        // A deleted instance no longer has its lease and its times.
        let (_, delta) = self.send(index, "eureka", "GET /eureka/apps/delta", String::new()).await;
        let instances = delta["applications"]["application"].as_array().into_iter().flatten();
        let instances = instances.flat_map(|app| app["instance"].as_array().into_iter().flatten());
        let changes = instances.map(|entry| json!([entry["instanceId"], entry["actionType"]]));
        responses.insert("the Eureka delta".to_owned(), changes.collect());

        let mut zookeeper = ZooKeeper::connect(vec![self.port(index, "zk")], 60_000).await;
        for path in ["/etcd", "/consul", "/services/db/providers"] {
            let children = zookeeper.describe_children(path).await;
            responses.insert(format!("ZooKeeper's children of {path}"), json!(children));
        }
        responses
    }

    /// Waits until the node at `index` gives the `expected` responses.
    async fn expect(&mut self, index: usize, expected: &Responses, after: &str) {
        self.cluster.nodes[index].wait_until_ready().await;

        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let mut actual = self.responses(index).await;
            actual.retain(|request, response| expected[request] != *response);
            if actual.is_empty() {
                return;
            }

            let describe = |(request, response): (&String, &Value)| {
                format!("{request}\nexpected {}\nactual   {response}\n", expected[request])
            };
            let differences: Vec<String> = actual.iter().map(describe).collect();
            assert!(Instant::now() < deadline, "after {after}:\n{}", differences.join("\n"));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarts_change_no_response() {
    let mut scenario = Scenario::start().await;
    scenario.write_through_all_protocols("one").await;
    scenario.lose_a_service().await;
    scenario.take_snapshots(3).await;
    scenario.write_through_all_protocols("two").await;

    let expected = scenario.responses(0).await;
    assert_eq!(expected["POST /v3/kv/range"][1]["kvs"][0]["value"], encode("first"));
    assert_eq!(expected["GET /v1/incidents"][1]["incidents"][0]["cause"], "removed");
    assert_eq!(expected["GET /v1/poll?watch=subtree:/services&since=POSITION"][0], 200);
    let delta = expected["the Eureka delta"].as_array().unwrap();
    assert!(delta.contains(&json!(["one", "DELETED"])), "{delta:?}");

    for index in 0..3 {
        scenario.cluster.nodes[index].stop().await;
        scenario.cluster.nodes[index].spawn();
        scenario.expect(index, &expected, "a rolling restart").await;
    }

    // No node can fetch anything from another one's memory.
    for node in &mut scenario.cluster.nodes {
        node.kill9();
    }
    for node in &mut scenario.cluster.nodes {
        node.spawn();
    }
    for index in 0..3 {
        scenario.expect(index, &expected, "a full restart").await;
    }

    let node = &mut scenario.cluster.nodes[1];
    node.kill9();
    for generation in fs::read_dir(node.data_dir().join("history")).unwrap() {
        fs::write(generation.unwrap().path().join("db"), [0x5a; 8_192]).unwrap();
    }
    node.spawn();
    scenario.expect(1, &expected, "damage to the store").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_gets_a_snapshot_responds_like_the_others() {
    let mut scenario = Scenario::start().await;
    scenario.write_through_all_protocols("one").await;
    scenario.cluster.wait_for_agreement().await;

    scenario.cluster.nodes[2].kill9();
    scenario.cluster.nodes[0].wait_until_ready().await;
    scenario.write_through_all_protocols("two").await;
    scenario.lose_a_service().await;
    scenario.take_snapshots(2).await;

    let expected = scenario.responses(0).await;
    scenario.cluster.nodes[2].spawn();
    scenario.expect(2, &expected, "a catch-up").await;

    // Both deletions of the same znode are known, so the later one is undone.
    scenario.shell(2).ok("undo /a").await;
    assert_eq!(scenario.shell(2).ok("get /a/b").await.trim(), "two");

    let audit_file = scenario.cluster.nodes[2].data_dir().join("audit.log");
    let has_missed_line = async || {
        fs::read_to_string(&audit_file).unwrap().contains("/services/db/providers/").then_some(())
    };
    eventually("the audit file has the missed lines", has_missed_line).await;

    let mut node = Node::new(4, scenario.cluster.dir.path(), &scenario.cluster.ports);
    configure(&mut node, &scenario.cluster.ports);
    node.spawn();
    node.wait_until_up().await;
    let join = format!("join --node 4 --peer 127.0.0.1:{} --http {}", node.peer, node.endpoint());
    scenario.shell(0).ok(&join).await;
    scenario.cluster.nodes.push(node);

    scenario.cluster.wait_for_agreement().await;
    let expected = scenario.responses(0).await;
    scenario.expect(3, &expected, "joining").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_that_exceeds_a_frame_reaches_a_node_that_catches_up() {
    let mut scenario = Scenario::start().await;
    scenario.cluster.nodes[2].stop().await;
    scenario.cluster.nodes[0].wait_until_ready().await;
    scenario.write_through_all_protocols("one").await;
    scenario.delete_large_prefix().await;
    scenario.take_snapshots(2).await;

    let deletions = async |scenario: &Scenario, index| {
        scenario.send(index, "http", "GET /v1/deletions", String::new()).await.1["deletions"].take()
    };
    let expected = deletions(&scenario, 0).await;
    assert!(expected.to_string().contains("large"), "{expected}");

    scenario.cluster.nodes[2].spawn();
    scenario.cluster.nodes[2].wait_until_ready().await;
    let has_all = async || (deletions(&scenario, 2).await == expected).then_some(());
    eventually("the node has all deletions", has_all).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_requests_after_a_restart_wait_for_the_histories() {
    let mut cluster = Cluster::configure(1..=1, configure);
    cluster.bootstrap().await;
    let http = reqwest::Client::builder().no_proxy().pool_max_idle_per_host(0).build().unwrap();
    let mut scenario = Scenario { cluster, http, position: 0 };

    // The large deletion makes loading slow.
    scenario.delete_large_prefix().await;
    let etcd = scenario.etcd(0);
    let key = encode("port");
    let stored = etcd.call("kv/put", json!({ "key": key, "value": encode("first") })).await;
    let position = stored["header"]["revision"].as_str().unwrap();
    etcd.put("port", "second", NO_LEASE).await;
    scenario.take_snapshots(1).await;

    scenario.cluster.nodes[0].kill9();
    scenario.cluster.nodes[0].spawn();
    scenario.cluster.nodes[0].wait_until_ready().await;

    let watch = async {
        let request = json!({ "create_request": { "key": key, "start_revision": position } });
        let url = format!("http://127.0.0.1:{}/v3/watch", etcd.port);
        let mut stream = scenario.http.post(url).body(request.to_string()).send().await.unwrap();
        let mut received = String::new();
        while !received.contains(&encode("second")) && !received.contains("canceled") {
            received += &String::from_utf8_lossy(&stream.chunk().await.unwrap().unwrap());
        }
        received
    };
    let poll = format!("GET /v1/poll?watch=subtree:/etcd&since={position}");
    let (watched, range, (_, polled), (_, audit)) = tokio::join!(
        tokio::time::timeout(WAIT_TIMEOUT, watch),
        etcd.call("kv/range", json!({ "key": key, "revision": position })),
        scenario.send(0, "http", &poll, String::new()),
        scenario.send(0, "http", "GET /v1/audit", String::new()),
    );

    assert!(watched.as_ref().unwrap().contains(&encode("first")), "{watched:?}");
    assert_eq!(range["kvs"][0]["value"], encode("first"));
    assert_eq!(polled["changes"][0]["changes"][0]["kind"], "changed", "{polled}");
    assert!(audit.to_string().contains("large"), "{audit}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes enough history for the fetch to take a while"]
async fn the_only_node_can_be_replaced_without_a_pause() {
    let mut cluster = Cluster::configure(1..=1, configure);
    cluster.bootstrap().await;
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let mut scenario = Scenario { cluster, http, position: 0 };
    let old = scenario.shell(0);
    old.ok("create /a kept").await;
    old.ok("rm /a").await;
    for _ in 0..4 {
        scenario.take_snapshots(1).await;
    }

    let mut node = Node::new(2, scenario.cluster.dir.path(), &scenario.cluster.ports);
    configure(&mut node, &scenario.cluster.ports);
    node.spawn();
    node.wait_until_up().await;
    old.ok(&format!("join --node 2 --peer 127.0.0.1:{} --http {}", node.peer, node.endpoint()))
        .await;
    old.ok("leave --node 1 --force").await;
    scenario.cluster.nodes[0].kill9();
    scenario.cluster.nodes.push(node);

    scenario.cluster.nodes[1].wait_until_ready().await;
    let new = scenario.shell(1);
    new.ok("undo /a").await;
    assert_eq!(new.ok("get /a").await.trim(), "kept");
}
