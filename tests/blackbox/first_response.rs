//! What each protocol responds on a node without a quorum, in both of the cluster's modes.
//! `docs/guides/GUARANTEES.md` has the same table.

use std::net::TcpListener;

use futures::future::join_all;
use reqwest::{RequestBuilder, Response};
use roost::jute::ConnectRequest;
use roost::zk_client::Connection;
use serde_json::json;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::etcd::encode;
use crate::harness::{Cluster, Shell, WAIT_TIMEOUT, eventually};

/// The protocols of node 1, which listen on consecutive ports.
const PROTOCOLS: [&str; 7] = ["zk", "etcd", "consul", "eureka", "nacos", "dns", "xds"];
const FIRST_PORT_INDEX: u16 = 10;

/// An A query for `web.service.consul`.
const DNS_QUERY: &[u8] = b"\0\x07\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x06consul\0\0\x01\0\x01";
const DNS_SERVFAIL: u8 = 2;
/// The record that announces EDNS, and the option with the extended error "Stale Answer".
const DNS_OPT_RECORD: &[u8] = b"\0\0\x29\x04\xd0\0\0\0\0\0\0";
const DNS_STALE_ANSWER: &[u8] = b"\0\x0f\0\x02\0\x03";

/// A client's first request. Except for those of ZooKeeper and the agent, it reads the service
/// `web`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Read {
    ZooKeeperSession,
    EtcdSerializableRange,
    EtcdWatch,
    EtcdWatchWithLeader,
    EtcdWatchFromTheFuture,
    Consul,
    ConsulBlocking,
    ConsulStale,
    ConsulStaleFromTheFuture,
    ConsulAgent,
    Eureka,
    EurekaDelta,
    Nacos,
    Dns,
    Xds,
}

use Read::*;

const READS: [Read; 15] = [
    ZooKeeperSession,
    EtcdSerializableRange,
    EtcdWatch,
    EtcdWatchWithLeader,
    EtcdWatchFromTheFuture,
    Consul,
    ConsulBlocking,
    ConsulStale,
    ConsulStaleFromTheFuture,
    ConsulAgent,
    Eureka,
    EurekaDelta,
    Nacos,
    Dns,
    Xds,
];

/// The reads that the original servers serve without a quorum, once they have had one.
const STALE_ON_REQUEST: [Read; 4] = [EtcdSerializableRange, EtcdWatch, ConsulStale, ConsulAgent];

struct Fixture {
    cluster: Cluster,
    /// The port of the only instance of `web`.
    provider: TcpListener,
    /// The session that has registered the instance.
    token: String,
}

impl Fixture {
    async fn start(mode: &str) -> Fixture {
        Fixture::with_config(mode, "").await
    }

    /// Starts a cluster whose nodes have the additional sections in `config`.
    async fn with_config(mode: &str, config: &str) -> Fixture {
        let cluster = Cluster::start_with(1..=3, |node, ports| {
            node.more += config;
            if node.id == 1 {
                for (protocol, index) in PROTOCOLS.into_iter().zip(FIRST_PORT_INDEX..) {
                    let port = ports.get(index);
                    node.more += &format!("[{protocol}]\nlisten = \"127.0.0.1:{port}\"\n");
                }
            }
        })
        .await;

        let shell = Shell { endpoints: cluster.endpoints() };
        if mode == "strict" {
            shell.ok("mode strict --reason r --yes").await;
        }
        let provider = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = provider.local_addr().unwrap();
        let token = shell.ok("session open --timeout-ms 600000").await.trim().to_owned();
        shell.ok(&format!("service register web --id 1 --addr {address} --session {token}")).await;
        cluster.wait_for_agreement().await;

        let fixture = Fixture { cluster, provider, token };
        fixture.wait_until_only(&READS).await;
        fixture
    }

    fn port(&self, protocol: &str) -> u16 {
        let position = PROTOCOLS.iter().position(|name| *name == protocol).unwrap();
        self.cluster.ports.get(FIRST_PORT_INDEX + position as u16)
    }

    /// Builds a GET request, or a POST request if there is a `body`.
    fn request(&self, protocol: &str, path: &str, body: Option<String>) -> RequestBuilder {
        let http = reqwest::Client::builder().no_proxy().timeout(WAIT_TIMEOUT).build().unwrap();
        let url = format!("http://127.0.0.1:{}{path}", self.port(protocol));
        match body {
            Some(body) => http.post(url).header("content-type", "application/json").body(body),
            None => http.get(url),
        }
    }

    /// Returns those of `reads` that node 1 serves, sending all at the same time.
    async fn served(&self, reads: &[Read]) -> Vec<Read> {
        let results = join_all(reads.iter().map(|read| self.is_served(*read))).await;
        reads
            .iter()
            .zip(results)
            .filter(|(_, is_served)| *is_served)
            .map(|(read, _)| *read)
            .collect()
    }

    async fn wait_until_only(&self, expected: &[Read]) {
        eventually(&format!("only {expected:?} are served"), async || {
            let served = self.served(&READS).await;
            println!("served: {served:?}");
            (served == expected).then_some(())
        })
        .await;
    }

    /// Returns whether `read` succeeds. Panics if the client would take a failure for an empty
    /// list.
    async fn is_served(&self, read: Read) -> bool {
        let port = self.provider.local_addr().unwrap().port().to_string();
        let get = |protocol, path: &str| self.request(protocol, path, None);
        let consul = |query: &str| get("consul", &format!("/v1/health/service/web?{query}"));
        let [key, end] = ["roost/web/", "roost/web0"].map(encode);
        let watch = |start: u64| {
            let create = json!({ "key": key, "range_end": end, "start_revision": start });
            self.request("etcd", "/v3/watch", Some(json!({ "create_request": create }).to_string()))
        };

        let (request, expected) = match read {
            ZooKeeperSession => {
                let address = ("127.0.0.1", self.port("zk"));
                return Connection::connect(address, &ConnectRequest::new(60_000)).await.is_ok();
            }
            Dns => return self.resolves().await,
            EtcdWatch => return is_created(watch(0)).await,
            EtcdWatchWithLeader => {
                return is_created(watch(0).header("grpc-metadata-hasleader", "true")).await;
            }
            EtcdWatchFromTheFuture => return is_created(watch(1_000_000)).await,
            EtcdSerializableRange => {
                let body = json!({ "key": key, "range_end": end, "serializable": true });
                (self.request("etcd", "/v3/kv/range", Some(body.to_string())), "kvs")
            }
            Consul => (consul(""), &*port),
            ConsulBlocking => (consul("index=1"), &*port),
            ConsulStale => (consul("stale"), &*port),
            ConsulStaleFromTheFuture => (consul("stale&index=1000000"), &*port),
            ConsulAgent => (get("consul", "/v1/agent/checks"), "{"),
            Eureka => (get("eureka", "/eureka/apps"), &*port),
            EurekaDelta => (get("eureka", "/eureka/apps/delta"), "UP_1_"),
            Nacos => (get("nacos", "/nacos/v1/ns/instance/list?serviceName=web"), &*port),
            Xds => {
                let body = json!({ "resource_names": ["web"] }).to_string();
                (self.request("xds", "/v3/discovery:endpoints", Some(body)), &*port)
            }
        };

        let Some(response) = send(request).await else { return false };
        let body = response.text().await.unwrap();
        assert!(body.contains(expected), "{read:?}: {body}");
        true
    }

    /// Returns whether the lists of Eureka, Nacos, xDS and DNS are marked as stale.
    async fn stale_marks(&self) -> Vec<bool> {
        let body = json!({ "resource_names": ["web"] }).to_string();
        let mut marks = Vec::new();
        for request in [
            self.request("eureka", "/eureka/apps", None),
            self.request("nacos", "/nacos/v1/ns/instance/list?serviceName=web", None),
            self.request("xds", "/v3/discovery:endpoints", Some(body)),
        ] {
            let response = send(request).await.expect("the node serves this list");
            let headers = response.headers();
            marks.push(headers.contains_key("roost-stale") && headers.contains_key("roost-age-ms"));
        }

        let mut query = [DNS_QUERY, DNS_OPT_RECORD].concat();
        // The last byte of the header counts the additional records.
        query[11] = 1;
        marks.push(self.query_dns(&query).await.ends_with(DNS_STALE_ANSWER));
        marks
    }

    async fn query_dns(&self, query: &[u8]) -> Vec<u8> {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.send_to(query, ("127.0.0.1", self.port("dns"))).await.unwrap();
        let mut buffer = [0; 512];
        let length = timeout(WAIT_TIMEOUT, socket.recv(&mut buffer)).await.unwrap().unwrap();
        buffer[..length].to_vec()
    }

    /// Returns whether DNS has the instance's address. The only other valid response is SERVFAIL.
    async fn resolves(&self) -> bool {
        let response = self.query_dns(DNS_QUERY).await;
        let has_failed = response[3] & 0x0f == DNS_SERVFAIL;
        assert!(has_failed || response.ends_with(&[127, 0, 0, 1]), "{response:?}");
        !has_failed
    }

    /// Stops node 1, deregisters the instance, stops the other nodes, and starts node 1 alone.
    async fn restart_alone_with_an_old_state(&mut self) {
        self.cluster.nodes[0].stop().await;
        let shell = Shell { endpoints: self.cluster.endpoints_from(1)[..2].join(",") };
        shell.ok(&format!("service deregister web 1 --session {}", self.token)).await;

        self.kill_the_others();
        self.cluster.nodes[0].spawn();
        self.cluster.nodes[0].wait_until_up().await;
    }

    fn kill_the_others(&mut self) {
        self.cluster.nodes[1].kill9();
        self.cluster.nodes[2].kill9();
    }
}

/// Returns a successful response, or `None` if the status tells the client to try another node.
async fn send(request: RequestBuilder) -> Option<Response> {
    let response = request.send().await.unwrap();
    let status = response.status();
    assert!(matches!(status.as_u16(), 200 | 503), "{}: {status}", response.url());
    status.is_success().then_some(response)
}

/// Returns whether the first message of an etcd watch stream confirms the watch.
async fn is_created(request: RequestBuilder) -> bool {
    let Some(mut response) = send(request).await else { return false };
    let first = response.chunk().await.unwrap().unwrap();
    let first = String::from_utf8_lossy(&first);

    let is_created = first.contains(r#""created":true"#);
    assert!(is_created || first.contains(r#""error""#), "{first}");
    is_created
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for each protocol to give up on a quorum"]
async fn a_node_restarted_alone_in_strict_mode_serves_no_list() {
    let mut fixture = Fixture::start("strict").await;
    fixture.restart_alone_with_an_old_state().await;
    assert_eq!(fixture.served(&READS).await, [ConsulAgent]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_restarted_alone_in_protective_mode_serves_its_list_only_over_dns() {
    let mut fixture = Fixture::start("protective").await;
    fixture.restart_alone_with_an_old_state().await;
    assert_eq!(fixture.served(&READS).await, [ConsulAgent, Dns]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_off_node_in_strict_mode_serves_a_stale_list_only_on_request() {
    let mut fixture = Fixture::start("strict").await;
    fixture.kill_the_others();

    // These fail even before the node has noticed that it is cut off.
    let confirmed = [Consul, ConsulBlocking, Eureka, EurekaDelta, Nacos, Xds];
    assert_eq!(fixture.served(&confirmed).await, []);
    fixture.wait_until_only(&STALE_ON_REQUEST).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for each protocol to give up on a quorum"]
async fn a_cut_off_node_in_protective_mode_also_keeps_serving_dns() {
    let mut fixture = Fixture::start("protective").await;
    fixture.kill_the_others();

    assert_eq!(fixture.served(&[Consul, ConsulBlocking, Xds]).await, []);
    fixture.wait_until_only(&[&STALE_ON_REQUEST[..], &[Dns]].concat()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for each protocol to give up on a quorum"]
async fn serve_stale_keeps_discovery_working_on_a_cut_off_node_until_it_restarts() {
    let mut fixture = Fixture::with_config("strict", "[discovery]\nserve_stale = true\n").await;
    let status = Shell { endpoints: fixture.cluster.endpoints() }.ok("status").await;
    assert!(status.contains(", strict mode with serve_stale\n"), "{status}");
    assert_eq!(fixture.stale_marks().await, [false; 4]);
    fixture.kill_the_others();

    // Clients that can safely try another node are sent there first.
    assert_eq!(fixture.served(&[Eureka, EurekaDelta, Nacos, Xds, Dns]).await, [Eureka, Dns]);
    fixture.wait_until_only(&[&STALE_ON_REQUEST[..], &[Eureka, Nacos, Dns, Xds]].concat()).await;
    assert_eq!(fixture.stale_marks().await, [true; 4]);

    let config = fixture.request("nacos", "/nacos/v1/cs/configs?dataId=a&group=G", None);
    assert!(send(config).await.is_none(), "configuration still needs a quorum");
    let body = json!({ "resource_names": ["web"], "version_info": "newer" }).to_string();
    let poll = fixture.request("xds", "/v3/discovery:endpoints", Some(body));
    assert!(send(poll).await.is_none(), "this client may have a newer list");

    fixture.cluster.nodes[0].kill9();
    fixture.cluster.nodes[0].spawn();
    fixture.cluster.nodes[0].wait_until_up().await;
    assert_eq!(fixture.served(&READS).await, [ConsulAgent]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until the node has noticed that it has no quorum"]
async fn render_starts_from_the_list_of_a_cut_off_node_unless_that_is_forbidden() {
    let mut fixture = Fixture::start("strict").await;
    let shell = Shell { endpoints: fixture.cluster.endpoints() };
    fixture.kill_the_others();

    let dir = tempfile::tempdir().unwrap();
    let template = dir.path().join("template");
    let text = "{% for name in services() %}{{ service(name)[0].addr }}{% endfor %}";
    std::fs::write(&template, text).unwrap();
    let render = format!("render {} -o /dev/stdout --once", template.display());

    let address = fixture.provider.local_addr().unwrap().to_string();
    for option in ["--timeout 60s", "--stale"] {
        let output = shell.run(&format!("{render} {option}")).await;
        assert_eq!((output.code, output.out.trim()), (0, &*address), "{output:?}");
        assert!(output.err.contains("may be stale"), "{output:?}");
    }

    // An earlier run may have written this file from a list that node 1 has missed.
    let file = dir.path().join("file");
    std::fs::write(&template, "{{ service('web')[0].addr }}").unwrap();
    std::fs::write(&file, "newer").unwrap();
    let replace = format!("render {} -o {} --once", template.display(), file.display());
    assert_eq!(shell.run(&format!("{replace} --timeout 4s")).await.code, 3);
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "newer");

    let opened = std::fs::File::options().write(true).open(&file).unwrap();
    opened.set_modified(std::time::UNIX_EPOCH).unwrap();
    assert_eq!(shell.run(&format!("{replace} --timeout 60s")).await.code, 0);
    assert_eq!(std::fs::read_to_string(&file).unwrap(), address);

    assert_eq!(shell.run(&format!("{render} --no-stale --timeout 3s")).await.code, 3);
    assert_eq!(shell.run("watch /services --no-stale --timeout 3s").await.code, 3);
}
