//! Clients use up the sessions or the connections. Others and the administrator must not notice.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use futures::future::join_all;
use reqwest::Client;
use roost::jute::ConnectRequest;
use roost::zk_client::Connection;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use crate::capacity::fill;
use crate::harness::{Cluster, Shell};
use crate::protocols::TestNode;

/// The address of the well-behaved client. The administrator is on the same host as the other one.
pub(crate) const BYSTANDER_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
/// The number of requests that the leaking client has in flight.
const CONCURRENCY: usize = 32;
/// More rounds of that many requests than any limit in these tests allows.
const ROUNDS_MAX: usize = 10_000;
const SESSION_TIMEOUT_MS: i32 = 600_000;

/// Calls `acquire` concurrently until it fails, and returns everything that it has acquired.
pub(crate) async fn exhaust<T>(acquire: impl AsyncFn() -> Option<T>) -> Vec<T> {
    let mut acquired = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let before = acquired.len();
        acquired.extend(join_all((0..CONCURRENCY).map(|_| acquire())).await.into_iter().flatten());
        if acquired.len() == before {
            return acquired;
        }
    }
    panic!("the node granted {} requests without reaching a limit", acquired.len());
}

pub(crate) fn http_client(address: IpAddr) -> Client {
    Client::builder().no_proxy().local_address(address).build().unwrap()
}

async fn connect_from(address: IpAddr, port: u16) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();

    // A bound port cannot be shared between destinations. Once half of all ports are taken, Linux
    // searches for so long that the node closes a leak's first connections as idle.
    if address != Ipv4Addr::LOCALHOST {
        socket.bind(SocketAddr::new(address, 0)).unwrap();
    }
    socket.connect((Ipv4Addr::LOCALHOST, port).into()).await.unwrap()
}

/// Opens a ZooKeeper session from `address`. Returns `None` if the node closes the connection.
pub(crate) async fn open_session(address: IpAddr, port: u16) -> Option<Connection> {
    let stream = connect_from(address, port).await;
    Connection::open(Box::new(stream), &ConnectRequest::new(SESSION_TIMEOUT_MS)).await.ok()
}

/// Opens a connection to the HTTP API from `address`. Returns `None` unless it serves a client.
pub(crate) async fn keep_connection(address: IpAddr, port: u16) -> Option<TcpStream> {
    let mut stream = connect_from(address, port).await;
    stream.write_all(b"GET /v1/znodes/zookeeper HTTP/1.1\r\nhost: localhost\r\n\r\n").await.ok()?;

    let mut status = [0; 12];
    stream.read_exact(&mut status).await.ok()?;
    (status == *b"HTTP/1.1 200").then_some(stream)
}

#[tokio::test]
#[ignore = "slow: opens several hundred connections"]
async fn a_node_at_its_connection_limit_serves_probes_operators_and_heartbeats() {
    // This much memory allows 256 connections.
    let cluster = Cluster::start_with(1..=1, |node, _| {
        node.node_keys = "limits_memory_bytes = \"16MiB\"\n".to_owned();
    })
    .await;
    let node = &cluster.nodes[0];
    let opening = http_client(BYSTANDER_IP).post(node.url("/v1/sessions"));
    let opened = opening.json(&json!({ "timeout_ms": 60_000 })).send().await.unwrap();
    let session: Value = opened.json().await.unwrap();

    let mut connections = Vec::new();
    for host in 1..=24 {
        let address = IpAddr::from([127, 0, 0, host]);
        while let Some(connection) = keep_connection(address, node.http).await {
            connections.push(connection);
        }
    }
    assert!((250..=256).contains(&connections.len()), "{} connections", connections.len());

    let http = http_client(BYSTANDER_IP);
    for (path, status) in
        [("/healthz", 200), ("/readyz", 200), ("/metrics", 200), ("/v1/services", 429)]
    {
        assert_eq!(http.get(node.url(path)).send().await.unwrap().status(), status, "{path}");
    }

    let url = node.url(&format!("/v1/sessions/{}", session["session"].as_str().unwrap()));
    let renewal = http.put(url).header("roost-session", session["token"].as_str().unwrap());
    assert_eq!(renewal.send().await.unwrap().status(), 200);

    let shell = Shell { endpoints: node.endpoint() };
    for command in ["status", "top", "access block 127.0.0.3"] {
        assert_eq!(shell.run(command).await.code, 0, "{command}");
    }
}

struct Credentials {
    name: String,
    password: String,
}

/// A full node that requires authentication.
struct SecuredNode {
    node: TestNode,
    admin_file: String,
    /// A user who may only read.
    reader: Credentials,
    /// A user who may register.
    provider: Credentials,
}

impl SecuredNode {
    async fn start() -> SecuredNode {
        let node = TestNode::start_with("[znodes]\nstate_bytes_max = \"1MiB\"\n").await;
        let shell = &node.shell;
        let add_user = async |name: &str, grant: &str| {
            let line = shell.ok(&format!("access user {name}")).await;
            shell.ok(&format!("access grant {grant} --to user:{name}")).await;
            let (name, password) = line.trim().split_once(':').unwrap();
            Credentials { name: name.to_owned(), password: password.to_owned() }
        };
        let admin = add_user("admin", "administer '/**'").await;
        let reader = add_user("reader", "read '/**'").await;
        let provider = add_user("provider", "register '/**'").await;

        shell.ok("create /junk x").await;
        for bytes in [100_000, 5_000] {
            fill(&node.cluster.client_from(0), bytes).await;
        }

        let admin_file = node.cluster.dir.path().join("admin").display().to_string();
        fs::write(&admin_file, format!("{}:{}", admin.name, admin.password)).unwrap();
        let required = shell.run(&format!("--auth-file {admin_file} access require --force")).await;
        assert_eq!(required.code, 0, "{required:?}");
        SecuredNode { node, admin_file, reader, provider }
    }

    /// Calls etcd's `method`. Returns `None` if the cluster is out of space.
    async fn etcd(&self, http: &Client, method: &str, token: &str, body: Value) -> Option<Value> {
        let url = format!("http://127.0.0.1:{}/v3/{method}", self.node.etcd.port);
        let mut request = http.post(url).body(body.to_string());
        if !token.is_empty() {
            request = request.header("authorization", token);
        }

        let response = request.send().await.unwrap();
        let is_success = response.status().is_success();
        let body: Value = response.json().await.unwrap();

        // A client is asked to retry if its other pending writes may take up the remaining space.
        let rejections = ["database space exceeded", "there is no connection available"];
        let is_rejected = rejections.iter().any(|text| body.to_string().contains(text));
        assert!(is_success || is_rejected, "{body}");
        is_success.then_some(body)
    }

    async fn authenticate(&self, http: &Client, user: &Credentials) -> Option<String> {
        let body = json!({ "name": user.name, "password": user.password });
        let response = self.etcd(http, "auth/authenticate", "", body).await?;
        Some(response["token"].as_str().unwrap().to_owned())
    }

    async fn grant_lease(&self, http: &Client, token: &str) -> Option<Value> {
        self.etcd(http, "lease/grant", token, json!({ "TTL": 600 })).await
    }

    /// Checks that the `leaked` sessions have filled the reserve, and that everybody else can work.
    async fn assert_others_have_room(&self, leaked: usize) {
        assert!(leaked > 1_000, "the client was stopped after {leaked} sessions");

        let http = http_client(BYSTANDER_IP);
        assert!(open_session(BYSTANDER_IP, self.node.zookeeper_port()).await.is_some());
        let token = self.authenticate(&http, &self.provider).await.expect("a token");
        assert!(self.grant_lease(&http, &token).await.is_some());

        let url = format!("http://127.0.0.1:{}/v1/agent/service/register", self.node.consul_port());
        let port = self.node.cluster.nodes[0].http;
        let service = json!({ "Name": "web", "Address": "127.0.0.1", "Port": port });
        let request = http.put(url).basic_auth(&self.provider.name, Some(&self.provider.password));
        let response = request.body(service.to_string()).send().await.unwrap();
        assert_eq!(response.status(), 200, "{:?}", response.text().await);

        let as_admin = format!("--auth-file {}", self.admin_file);
        let policy = r#"removal web '{"pattern":"/services/web/providers","min_keep":2}'"#;
        let set =
            self.node.shell.run(&format!("{as_admin} policy set {policy} --reason test")).await;
        assert_eq!(set.code, 0, "{set:?}");
        assert!(self.node.shell.ok(&format!("{as_admin} status")).await.contains("\nFULL: "));
    }
}

#[tokio::test]
#[ignore = "slow: authenticates until the limit is reached"]
async fn a_reader_that_authenticates_in_a_loop_leaves_room_for_others() {
    let secured = SecuredNode::start().await;
    let http = http_client(Ipv4Addr::LOCALHOST.into());

    // Check the password once, so that the concurrent attempts are not throttled.
    secured.authenticate(&http, &secured.reader).await.unwrap();
    let tokens = exhaust(async || secured.authenticate(&http, &secured.reader).await).await;
    secured.assert_others_have_room(tokens.len()).await;
}

#[tokio::test]
#[ignore = "slow: grants leases until the limit is reached"]
async fn leaked_leases_leave_room_for_others() {
    let secured = SecuredNode::start().await;
    let http = http_client(Ipv4Addr::LOCALHOST.into());

    let token = secured.authenticate(&http, &secured.reader).await.unwrap();
    let leases = exhaust(async || secured.grant_lease(&http, &token).await).await;
    secured.assert_others_have_room(leases.len()).await;
}

#[tokio::test]
async fn anonymous_zookeeper_sessions_leave_room_for_others() {
    let secured = SecuredNode::start().await;
    let port = secured.node.zookeeper_port();

    let leak = async || open_session(Ipv4Addr::LOCALHOST.into(), port).await.map(drop);
    secured.assert_others_have_room(exhaust(leak).await.len()).await;
}
