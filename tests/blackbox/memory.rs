//! Takes each resource to its limit, on a node that the kernel kills if it uses more than 512 MiB.
//! The node must reject the client, keep serving another one, and start again with its state.

use std::cell::Cell;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use reqwest::{Client, Response, StatusCode};
use roost::client::model::{Mode, MultiOp, Payload};
use roost::jute::{PathWatch, Request};
use roost::zk_client::Message;
use serde_json::{Map, Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::capacity::fill;
use crate::etcd::encode;
use crate::harness::{Cluster, eventually};
use crate::reserves::{BYSTANDER_IP, exhaust, http_client, keep_connection, open_session};

const MEMORY_BYTES: u64 = 512 << 20;
/// The listeners other than HTTP. Their ports follow the node's own two.
const LISTENERS: [&str; 7] = ["zk", "etcd", "consul", "eureka", "nacos", "xds", "dns"];
/// The address of the client that misbehaves.
const CULPRIT_IP: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// A memory cgroup without swap, which is removed on drop.
struct MemoryGroup(PathBuf);

impl MemoryGroup {
    fn create() -> MemoryGroup {
        let name = format!("roost-test-{:x}", rand::random::<u64>());
        let own_groups = fs::read_to_string("/proc/self/cgroup").unwrap();
        let own_v1_group = own_groups.lines().find_map(|line| line.split_once(":memory:"));

        // With cgroup v2, a group that contains processes cannot limit the memory of its children.
        let (parent, limit, no_swap) = match own_v1_group {
            Some((_, own)) => (
                format!("/sys/fs/cgroup/memory{own}"),
                "memory.limit_in_bytes",
                "memory.swappiness",
            ),
            None => ("/sys/fs/cgroup".to_owned(), "memory.max", "memory.swap.max"),
        };

        let dir = Path::new(&parent).join(name);
        fs::create_dir(&dir).expect("this test needs root, and a writable cgroup file system");
        let group = MemoryGroup(dir);
        fs::write(group.0.join(limit), MEMORY_BYTES.to_string()).unwrap();
        if group.0.join(no_swap).exists() {
            fs::write(group.0.join(no_swap), "0").unwrap();
        }
        group
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

struct SmallNode {
    cluster: Cluster,
    /// Declared last, because a group can only be removed after its process has exited.
    _group: MemoryGroup,
}

fn create(path: String, data: &Value) -> MultiOp {
    let payload = Payload(Some(data.to_string().into_bytes()));
    MultiOp::Create { path, payload, mode: Mode::Persistent, sequential: false, ttl_ms: None }
}

impl SmallNode {
    /// Starts a node with the service `small`, which has one instance, and the empty service `big`.
    async fn start() -> SmallNode {
        roost::process::raise_descriptors_max().unwrap();
        let group = MemoryGroup::create();
        let cluster = Cluster::start_with(1..=1, |node, ports| {
            for (name, index) in LISTENERS.iter().zip(2..) {
                node.more += &format!("[{name}]\nlisten = \"127.0.0.1:{}\"\n", ports.get(index));
            }
            node.cgroup = Some(group.0.clone());
        })
        .await;

        let folders = ["", "/small", "/small/providers", "/big", "/big/providers"];
        let mut ops = folders.map(|path| create(format!("/services{path}"), &json!({}))).to_vec();
        let instance = json!({ "host": "127.0.0.1", "port": cluster.nodes[0].http });
        ops.push(create("/services/small/providers/1".to_owned(), &instance));
        ops.push(create("/junk".to_owned(), &json!({})));
        cluster.client_from(0).multi(&ops).await.unwrap();
        SmallNode { cluster, _group: group }
    }

    /// Like `start`, with a state that has reached its limit.
    async fn start_full() -> SmallNode {
        let node = SmallNode::start().await;
        let error = fill(&node.cluster.client_from(0), 1_000_000).await;
        assert!(error.contains("48 MiB, which is set by the memory"), "{error}");
        node
    }

    fn port(&self, listener: &str) -> u16 {
        match LISTENERS.iter().zip(2..).find(|(name, _)| **name == listener) {
            Some((_, index)) => self.cluster.ports.get(index),
            None => self.cluster.nodes[0].http,
        }
    }

    /// Sends a GET request, or a POST request if there is a `body`.
    async fn send(&self, http: &Client, listener: &str, path: &str, body: &Value) -> Response {
        let url = format!("http://127.0.0.1:{}{path}", self.port(listener));
        let request = if body.is_null() { http.get(url) } else { http.post(url).json(body) };
        let response = request.header("accept", "application/json").send().await;
        response.unwrap_or_else(|err| panic!("{listener} {path}: {err:?}"))
    }

    async fn metric(&self, name: &str) -> f64 {
        let url = self.cluster.nodes[0].url("/metrics");
        let page = http_client(BYSTANDER_IP).get(url).send().await.unwrap().text().await.unwrap();
        let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("{name} is not in {page}")).parse().unwrap()
    }

    /// Checks that a client at another address can open a session, register and look up a service.
    async fn assert_serves_others(&self) {
        assert!(open_session(BYSTANDER_IP, self.port("zk")).await.is_some());

        let http = http_client(BYSTANDER_IP);
        let url = format!("http://127.0.0.1:{}/v1/agent/service/register", self.port("consul"));
        let id = rand::random::<u32>().to_string();
        let service = json!({ "Name": "other", "ID": id, "Port": self.port("http") });
        let registered = http.put(url).json(&service).send().await.unwrap();
        assert_eq!(registered.status(), 200, "{:?}", registered.text().await);

        for (listener, path) in
            [("http", "/v1/services/small"), ("consul", "/v1/health/service/small")]
        {
            let response = self.send(&http, listener, path, &Value::Null).await;
            assert!(response.text().await.unwrap().contains("127.0.0.1"), "{path}");
        }
    }

    /// Kills the node, and checks that it starts again with all of its znodes.
    async fn assert_restarts(&mut self) {
        let znodes = self.metric("roost_znodes").await;
        let node = &mut self.cluster.nodes[0];
        node.kill9();
        node.spawn();
        node.wait_until_ready().await;

        assert!(self.metric("roost_znodes").await >= znodes);
        self.assert_serves_others().await;
    }
}

#[tokio::test]
#[ignore = "needs root, to create a memory cgroup"]
async fn a_state_full_of_labels_can_be_read_in_every_protocol() {
    const BATCH: usize = 250;
    let mut node = SmallNode::start().await;
    let client = node.cluster.client_from(0);
    let labels: Map<String, Value> =
        (0..60).map(|number| (format!("label-{number}"), json!(format!("v{number}")))).collect();

    let mut count = 0;
    loop {
        let ops = (count..count + BATCH).map(|number| {
            let host = format!("127.1.{}.{}", number / 250, number % 250 + 1);
            let instance = json!({ "host": host, "port": node.port("http"), "metadata": labels });
            create(format!("/services/big/providers/{number}"), &instance)
        });
        match client.multi(&ops.collect::<Vec<_>>()).await {
            Ok(_) => count += BATCH,
            Err(error) if error.is("quota_exceeded") => break,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(count > 30_000, "{count} instances");

    let http = http_client(CULPRIT_IP);
    let range = json!({ "key": encode("roost/big/"), "range_end": encode("roost/big0") });
    for (listener, path, body) in [
        ("consul", "/v1/health/service/big", Value::Null),
        ("http", "/v1/services/big", Value::Null),
        ("eureka", "/eureka/apps", Value::Null),
        ("nacos", "/nacos/v1/ns/instance/list?serviceName=big", Value::Null),
        ("etcd", "/v3/kv/range", range),
        ("xds", "/v3/discovery:endpoints", json!({ "resource_names": ["big"] })),
    ] {
        // A copy cannot be evicted while the node is updating it, so a retry may be necessary.
        let response = eventually(path, async || {
            let response = node.send(&http, listener, path, &body).await;
            (response.status() == StatusCode::OK).then_some(response)
        });
        let bytes = response.await.bytes().await.unwrap().len();
        assert!(bytes > 100 * count, "{path}: {bytes} bytes");
    }

    node.assert_serves_others().await;
    node.assert_restarts().await;
}

#[tokio::test]
#[ignore = "needs root, to create a memory cgroup"]
async fn the_results_of_concurrent_ranges_do_not_pile_up() {
    const READERS: usize = 300;
    let node = SmallNode::start().await;
    let http = http_client(CULPRIT_IP);

    // A result has its own copy of each key, so all results together would exceed the memory.
    for batch in 0..16 {
        let set = |number| json!({ "KV": { "Verb": "set", "Key": format!("jobs/{batch}/{number:02000}") } });
        let url = format!("http://127.0.0.1:{}/v1/txn", node.port("consul"));
        let request = http.put(url).json(&(0..64).map(set).collect::<Vec<_>>());
        assert_eq!(request.send().await.unwrap().status(), 200);
    }

    let read = async || {
        let response = node.send(&http, "consul", "/v1/kv/jobs?recurse", &Value::Null).await;
        let status = response.status();
        response.bytes().await.unwrap();
        status
    };
    let statuses = join_all((0..READERS).map(|_| read())).await;
    assert!(statuses.contains(&StatusCode::OK), "{statuses:?}");
    node.assert_serves_others().await;
}

#[tokio::test]
#[ignore = "needs root, to create a memory cgroup"]
async fn leaked_etcd_watch_streams_are_rejected() {
    const CONNECTIONS: usize = 4;
    let node = SmallNode::start_full().await;
    let connect = || Client::builder().no_proxy().http2_prior_knowledge().build().unwrap();
    let clients = [(); CONNECTIONS].map(|()| connect());
    let url = format!("http://127.0.0.1:{}/etcdserverpb.Watch/Watch", node.port("etcd"));

    let opened = Cell::new(0);
    let streams = exhaust(async || {
        // A gRPC message with a `WatchRequest` whose `create_request` has the key `k`.
        let create: &[u8] = &[0, 0, 0, 0, 5, 0x0a, 3, 0x0a, 1, b'k'];
        let messages = futures::stream::iter([Ok::<_, std::io::Error>(create)]);
        let body = reqwest::Body::wrap_stream(messages.chain(futures::stream::pending()));

        let client = &clients[opened.replace(opened.get() + 1) % CONNECTIONS];
        let request = client.post(&url).header("content-type", "application/grpc").body(body);
        let mut response = request.send().await.ok()?;
        response.chunk().await.ok()??;
        Some(response)
    })
    .await;

    assert!((10_000..16_384).contains(&streams.len()), "{} streams", streams.len());
    node.assert_serves_others().await;
}

#[tokio::test]
#[ignore = "needs root, to create a memory cgroup"]
async fn leaked_leases_are_rejected() {
    let mut node = SmallNode::start_full().await;
    let http = http_client(CULPRIT_IP);

    // Sessions and tokens are the same kind of record as leases.
    let leases = exhaust(async || {
        let response = node.send(&http, "etcd", "/v3/lease/grant", &json!({ "TTL": 600 })).await;
        response.text().await.unwrap().contains("\"ID\"").then_some(())
    })
    .await;

    assert!(leases.len() > 15_000, "{} leases", leases.len());
    node.assert_serves_others().await;
    node.assert_restarts().await;
}

#[tokio::test]
#[ignore = "needs root, to create a memory cgroup"]
async fn leaked_zookeeper_watches_are_rejected() {
    const BATCH: usize = 1_000;
    let node = SmallNode::start_full().await;
    let mut connection = open_session(CULPRIT_IP, node.port("zk")).await.unwrap();

    let mut watches = 0;
    let mut is_rejected = false;
    while !is_rejected {
        for number in watches..watches + BATCH {
            let path = format!("/{number:0200}");
            connection.push(&Request::Exists(PathWatch { path, watch: true }));
        }
        for _ in 0..BATCH {
            let Message::Reply { result, .. } = connection.next().await.unwrap() else { continue };
            is_rejected |= result == Err(roost::jute::errors::SYSTEM_ERROR);
        }
        watches += BATCH;
    }

    assert!(watches > 50_000, "{watches} watches");
    node.assert_serves_others().await;
}

#[tokio::test]
#[ignore = "needs root, to create a memory cgroup"]
async fn leaked_connections_are_rejected() {
    let node = SmallNode::start_full().await;

    let sessions = exhaust(async || open_session(CULPRIT_IP, node.port("zk")).await).await;
    assert_eq!(node.metric("roost_zk_connections_max").await, 16_384.0);
    assert!((1_000..=12_288).contains(&sessions.len()), "{} connections", sessions.len());
    node.assert_serves_others().await;
    drop(sessions);

    let connect = async || keep_connection(CULPRIT_IP, node.port("http")).await;
    eventually("the node has noticed the closed connections", &connect).await;
    let connections = exhaust(connect).await;
    assert!((1_000..=6_144).contains(&connections.len()), "{} connections", connections.len());
    node.assert_serves_others().await;
}

#[tokio::test]
#[ignore = "needs root, to create a memory cgroup"]
async fn a_flood_of_medium_reads_in_any_protocol_spares_the_memory_and_heartbeats() {
    flood_each_protocol(&[480], &[300]).await;
}

#[tokio::test]
#[ignore = "needs root, to create a memory cgroup"]
async fn no_size_and_no_number_of_reads_exhausts_the_memory_or_stops_heartbeats() {
    // Reads of more than 500 instances run on threads of their own.
    flood_each_protocol(&[5, 480, 520, 4_000], &[1, 30, 1_000]).await;
}

/// A way to read the instances of the service `big`.
#[derive(Debug)]
enum Read {
    /// A request over HTTP/1.1, with its listener, path and body.
    Http(&'static str, &'static str, Value),
    EtcdGrpc,
    ZooKeeper,
    /// An SRV query over TCP, whose response can be much larger than a datagram.
    Dns,
}

impl Read {
    fn client(&self) -> Client {
        // Binding each of so many sockets to an address would block this thread for seconds.
        let builder = Client::builder().no_proxy();
        match self {
            Read::EtcdGrpc => builder.http2_prior_knowledge().build().unwrap(),
            _ => builder.build().unwrap(),
        }
    }

    /// Sends `count` concurrent requests, and waits for their responses.
    async fn send(&self, node: &SmallNode, http: &Client, count: usize) {
        match self {
            Read::Http(listener, path, body) => {
                let read = async || drop(node.send(http, listener, path, body).await.bytes().await);
                join_all((0..count).map(|_| read())).await;
            }

            Read::EtcdGrpc => {
                // A gRPC message with a `RangeRequest`, which has a `key` and a `range_end`.
                const RANGE: &[u8] = b"\0\0\0\0\x18\x0a\x0aroost/big/\x12\x0aroost/big0";
                let url = format!("http://127.0.0.1:{}/etcdserverpb.KV/Range", node.port("etcd"));
                let read = async || {
                    let request = http.post(&url).header("content-type", "application/grpc");
                    request.body(RANGE).send().await.ok()?.bytes().await.ok()
                };
                let responses = join_all((0..count).map(|_| read())).await;
                assert!(responses.iter().flatten().any(|body| body.len() > 200));
            }

            Read::ZooKeeper => {
                let mut connection = open_session(CULPRIT_IP, node.port("zk")).await.unwrap();
                for _ in 0..count {
                    let path = "/services/big/providers".to_owned();
                    connection.push(&Request::GetChildren2(PathWatch { path, watch: false }));
                }
                for _ in 0..count {
                    connection.next().await.unwrap();
                }
            }

            Read::Dns => {
                // The query's length, its header, and a question for `big.service.consul`.
                const QUERY: &[u8] = b"\0\x24\0\x01\0\0\0\x01\0\0\0\0\0\0\
                    \x03big\x07service\x06consul\0\0\x21\0\x01";
                let mut stream = TcpStream::connect((CULPRIT_IP, node.port("dns"))).await.unwrap();
                stream.write_all(&QUERY.repeat(count)).await.unwrap();
                for _ in 0..count {
                    let mut response = vec![0; stream.read_u16().await.unwrap().into()];
                    stream.read_exact(&mut response).await.unwrap();
                    assert_ne!(response[6..8], [0, 0], "the response has no records");
                }
            }
        }
    }
}

/// Reads a service of each of the ascending `sizes` in every protocol, with each of the `counts` of
/// concurrent requests. Another client's session must survive all of that, and so must the node.
async fn flood_each_protocol(sizes: &[usize], counts: &[usize]) {
    /// How long each flood lasts, as a number of the other client's heartbeats.
    const HEARTBEATS: usize = 10;
    let node = SmallNode::start().await;
    let client = node.cluster.client_from(0);

    let bystander = http_client(BYSTANDER_IP);
    let request = json!({ "timeout_ms": 5_000 });
    let opened = node.send(&bystander, "http", "/v1/sessions", &request).await;
    let session: Value = opened.json().await.unwrap();
    let url = node.cluster.nodes[0]
        .url(&format!("/v1/sessions/{}", session["session"].as_str().unwrap()));
    let renew = async || {
        let request =
            bystander.put(&url).header("roost-session", session["token"].as_str().unwrap());
        request.send().await.unwrap().status()
    };

    let range = json!({ "key": encode("roost/big/"), "range_end": encode("roost/big0") });
    let reads = [
        Read::Http("http", "/v1/services/big", Value::Null),
        Read::Http("http", "/v1/children/services/big/providers", Value::Null),
        Read::Http("consul", "/v1/health/service/big", Value::Null),
        Read::Http("eureka", "/eureka/apps/BIG", Value::Null),
        Read::Http("nacos", "/nacos/v1/ns/instance/list?serviceName=big", Value::Null),
        Read::Http("etcd", "/v3/kv/range", range),
        Read::Http("xds", "/v3/discovery:endpoints", json!({ "resource_names": ["big"] })),
        Read::EtcdGrpc,
        Read::ZooKeeper,
        Read::Dns,
    ];

    let mut registered = 0;
    for &instances in sizes {
        for batch in (registered..instances).collect::<Vec<usize>>().chunks(250) {
            let ops = batch.iter().map(|number| {
                let host = format!("127.1.{}.{}", number / 250, number % 250 + 1);
                let metadata = json!({ "filler": "x".repeat(1_000) });
                let instance =
                    json!({ "host": host, "port": node.port("http"), "metadata": metadata });
                create(format!("/services/big/providers/{number}"), &instance)
            });
            client.multi(&ops.collect::<Vec<_>>()).await.unwrap();
            assert_eq!(renew().await, 200);
        }
        registered = instances;

        for (request, count) in reads.iter().flat_map(|read| counts.iter().map(move |n| (read, *n)))
        {
            let http = request.client();
            let flooding = async {
                loop {
                    request.send(&node, &http, count).await;
                }
            };
            let renewing = async {
                let mut interval = tokio::time::interval(Duration::from_millis(20));
                for _ in 0..HEARTBEATS {
                    interval.tick().await;
                    assert_eq!(renew().await, 200, "{count} × {request:?}, {instances} instances");
                }
            };
            tokio::select! {
                () = flooding => {}
                () = renewing => {}
            }
        }
    }
    node.assert_serves_others().await;
}
