//! Tests strict mode as a new user meets it: right after `roost dev --strict` or
//! `roost init --strict`.

use std::io::ErrorKind;
use std::net::TcpListener;

use futures::future::join_all;
use nix::sys::signal::Signal;
use roost::client::Client;
use roost::client::model::Registration;
use roost::jute::{ConnectRequest, Create, ReadOp, Request, Response, WriteOp};
use roost::sdk::{Registry, Subscription, SubscriptionOptions};
use roost::types::{Code, FEATURE_LEVEL_MAX};
use roost::zk_client::Connection;
use serde_json::{Value, json};

use crate::harness::{Cluster, Ports, Process, create_log, eventually, in_silent_session};
use crate::zookeeper::EPHEMERAL;

/// The offset of the ZooKeeper port from the base port of `roost dev`.
const ZK_PORT_INDEX: u16 = 10;
/// The first of the ports that a single node of `roost dev` leaves to the providers.
const PROVIDER_PORT_INDEX: u16 = 75;
const PROVIDER: &str = "/services/pay/providers/a";

/// A ZooKeeper session whose timeout is longer than the test.
struct Session(Connection);

impl Session {
    async fn open(ports: &Ports) -> Session {
        let address = ("127.0.0.1", ports.get(ZK_PORT_INDEX));
        Session(Connection::connect(address, &ConnectRequest::new(300_000)).await.unwrap())
    }

    /// Returns the error code if the write fails.
    async fn write(&mut self, op: WriteOp) -> Result<(), i32> {
        self.0.ask(&Request::Write(op)).await.unwrap().1.map(drop)
    }

    async fn create(&mut self, path: &str, data: &str, flags: i32) -> Result<(), i32> {
        self.write(WriteOp::Create(Create::open(path, data.as_bytes(), flags))).await
    }

    async fn children(&mut self, path: &str) -> Vec<String> {
        match self.0.ask(&Request::Read(ReadOp::children(path))).await.unwrap().1 {
            Ok(Response::Names(names)) => names,
            other => panic!("{path}: {other:?}"),
        }
    }
}

/// Registers an instance of `web` in a session of 2 s that nobody renews.
async fn register_silent(client: &Client, port: u16) {
    let registration = Registration { host: "127.0.0.1".into(), port, ..Registration::default() };
    in_silent_session(client, 2_000, async |owner| owner.register("web", &registration).await)
        .await;
}

#[tokio::test]
async fn in_strict_mode_only_timeouts_and_requests_change_what_clients_see() {
    let ports = Ports::reserve();
    let dir = tempfile::tempdir().unwrap();
    let (base, data_dir) = (ports.get(0).to_string(), dir.path().join("dev").display().to_string());
    let args = ["--json", "dev", "--strict", "--nodes=1", "--base-port", &base, "--dir", &data_dir];
    let mut dev = Process::roost(&args, "", &create_log(dir.path(), "dev.log"));
    dev.wait_for_output("\"ready_ms\":").await;
    let client = Client::new(vec![format!("127.0.0.1:{base}")]).unwrap();

    let port = ports.get(PROVIDER_PORT_INDEX);
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let data = json!({ "host": "127.0.0.1", "port": port }).to_string();
    let mut owner = Session::open(&ports).await;
    for folder in ["/services", "/services/pay", "/services/pay/providers"] {
        owner.create(folder, "", 0).await.unwrap();
    }
    owner.create(PROVIDER, &data, EPHEMERAL).await.unwrap();

    let registry = Registry::new("a", &[format!("127.0.0.1:{base}")]).unwrap();
    let options = SubscriptionOptions::default();
    let consumer = Subscription::start(&[registry], &["web".to_owned()], options).await.unwrap();
    let known_instances = || consumer.providers("web").map_or(0, |list| list.instances.len());

    for index in 1..=10 {
        register_silent(&client, ports.get(PROVIDER_PORT_INDEX + index)).await;
    }

    eventually("the SDK lists a provider", async || (known_instances() > 0).then_some(())).await;

    // The first provider closes its port, to which roost has never connected. In protective mode,
    // the end of another connection from its host would now prompt a probe.
    listener.set_nonblocking(true).unwrap();
    assert_eq!(listener.accept().map(drop).map_err(|err| err.kind()), Err(ErrorKind::WouldBlock));
    drop(listener);
    drop(Session::open(&ports).await);

    // Removal protection would keep eight of the ten for longer than this waits.
    eventually("all silent providers have expired", async || {
        client.service("web").await.unwrap().providers.is_empty().then_some(())
    })
    .await;

    // In protective mode, the SDK would keep the last instances for ten minutes.
    eventually("the SDK lists no provider", async || (known_instances() == 0).then_some(())).await;

    // Meanwhile, the closed port has changed nothing.
    let mut other = Session::open(&ports).await;
    assert_eq!(other.children("/services/pay/providers").await, ["a"]);
    assert_eq!(other.create(PROVIDER, &data, EPHEMERAL).await, Err(Code::NodeExists.number()));
    assert_eq!(client.service("pay").await.unwrap().providers.len(), 1);

    // A recursive deletion finds the znodes that were created, and nothing else.
    assert_eq!(other.children("/services/pay").await, ["providers"]);
    for path in [PROVIDER, "/services/pay/providers", "/services/pay"] {
        assert_eq!(other.write(WriteOp::delete(path)).await, Ok(()), "{path}");
    }
    assert_eq!(other.children("/services").await, ["web"]);

    dev.signal(Signal::SIGTERM);
    dev.wait_for_exit().await;
}

/// Waits until the node at `endpoint` first reports that it is ready, and returns its feature level
/// and its mode at that point.
async fn first_ready_state(endpoint: String) -> (Value, Value) {
    let client = Client::new(vec![endpoint.clone()]).unwrap().impatient();
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    eventually("the node is ready", async || client.ready().await.ok()).await;

    // Read the node's own state, because a linearizable read would let the node catch up first.
    let response = http.get(format!("http://{endpoint}/v1/cluster?known=true")).send().await;
    let cluster: Value = response.unwrap().json().await.unwrap();
    (cluster["feature_level"].clone(), cluster["mode"].clone())
}

#[tokio::test]
async fn no_node_of_a_new_cluster_is_ready_before_it_has_its_level_and_its_mode() {
    for (flags, mode) in [(&["--strict"][..], "strict"), (&[], "protective")] {
        let mut cluster = Cluster::configure(1..=3, |_, _| {});
        let watching = join_all(cluster.endpoints_from(0).into_iter().map(first_ready_state));

        let (states, ()) = tokio::join!(watching, cluster.bootstrap_with(flags));
        assert_eq!(states, vec![(json!(FEATURE_LEVEL_MAX), json!(mode)); 3]);
    }
}
