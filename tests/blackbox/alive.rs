//! Tests that killed providers disappear from every API long before their sessions time out, while
//! live ones stay.
//!
//! Each provider is a separate process: this test binary, started again to run [`run_provider`].

use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use reqwest::StatusCode;
use roost::client::model::Registration;
use roost::jute::{ConnectRequest, Create, PathWatch, ReadOp, Request, Response, WriteOp};
use roost::sdk::{
    Registrar, RegistrarOptions, Registry, ServiceProvider, Subscription, SubscriptionOptions,
};
use roost::zk_client::{Connection, SharedConnection};
use roost_net::testing::sample_or_full;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use crate::harness::{Cluster, EXPIRING_SESSION_MS, Node, Ports, Process, create_log, eventually};

/// The environment variable that configures a provider process: its protocol, its port, its timeout
/// in seconds, and the listeners' addresses.
const PROVIDER_ENV: &str = "ROOST_TEST_PROVIDER";
/// The test that acts as a provider process if that variable is set. The test binary is reused
/// because it already speaks all the protocols.
const PROVIDER_TEST: &str =
    "alive::killed_programs_leave_all_lists_whatever_they_registered_with_and_return_at_once";
const REGISTER_TIMEOUT: Duration = Duration::from_secs(60);
/// A session timeout that is longer than anything in these tests may take.
const LONG_TIMEOUT_S: u64 = 300;
/// The parent znode of the service's providers.
const LIST: &str = "/services/web/providers";

/// Runs as a provider process until it is killed.
async fn run_provider(task: &str) {
    let [protocol, port, timeout_s, http, zk, eureka, consul] =
        &task.split(' ').collect::<Vec<_>>()[..]
    else {
        panic!("{task}")
    };
    let port = port.parse::<u16>().unwrap();
    let timeout_s = timeout_s.parse::<u64>().unwrap();
    let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();

    let client = reqwest::Client::new();
    let mut registrar = None;
    let mut connection = None;
    match *protocol {
        "sdk" => {
            let host = "127.0.0.1".to_owned();
            let registration = Registration { host, port, ..Registration::default() };
            let service = ServiceProvider { name: "web".to_owned(), registration };
            let registry = Registry::new("registry", &[(*http).to_owned()]).unwrap();
            let ttl = Duration::from_secs(timeout_s);
            let options = RegistrarOptions { ttl, ..RegistrarOptions::default() };
            let started = registrar.insert(Registrar::start(&[registry], vec![service], &options));
            started.registered(REGISTER_TIMEOUT).await.unwrap();
        }
        "zookeeper" => {
            let hello = ConnectRequest::new(i32::try_from(timeout_s * 1_000).unwrap());
            let opened = Connection::connect(*zk, &hello).await.unwrap();
            let shared = connection.insert(SharedConnection::new(opened, true));
            let data = json!({ "host": "127.0.0.1", "port": port }).to_string();
            let folders =
                ["/services", "/services/web", LIST].map(|path| Create::open(path, b"", 0));
            let instance_znode =
                Create::open(&format!("{LIST}/127.0.0.1:{port}"), data.as_bytes(), 1);
            let create = |create| Request::Write(WriteOp::Create(create));
            let mut requests: Vec<_> = folders.map(create).into();
            requests.push(create(instance_znode));
            let responses = shared.ask_all(requests).await.unwrap();
            responses.last().unwrap().1.as_ref().unwrap();
        }
        "eureka" => {
            let instance = json!({ "instance": {
                "instanceId": format!("web:{port}"), "app": "WEB", "ipAddr": "127.0.0.1", "hostName": "h1", "status": "UP",
                "port": { "$": port, "@enabled": "true" }, "vipAddress": "web",
                "dataCenterInfo": { "@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn" },
                "leaseInfo": { "renewalIntervalInSecs": timeout_s / 3, "durationInSecs": timeout_s },
            }});
            let url = format!("http://{eureka}/eureka/apps/WEB");
            let registering = client.post(url).json(&instance).send();
            assert_eq!(registering.await.unwrap().status(), StatusCode::NO_CONTENT);
        }
        "consul" => {
            let service = json!({
                "Name": "web", "ID": format!("web-{port}"), "Address": "127.0.0.1", "Port": port,
                "Check": { "TTL": format!("{timeout_s}s"), "Status": "passing" },
            });
            let url = format!("http://{consul}/v1/agent/service/register");
            let registering = client.put(url).json(&service).send();
            assert_eq!(registering.await.unwrap().status(), StatusCode::OK);
        }
        other => panic!("{other}"),
    }

    println!("registered");
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        // A liveness probe connects without sending anything, while a real call sends one byte.
        match stream.read(&mut [0; 1]).await {
            Ok(1) => drop(stream.write_all(b"!").await),
            _ => println!("asked"),
        }
    }
}

struct ProviderProcess {
    process: Process,
    port: u16,
}

/// The listener addresses of the single node: HTTP, ZooKeeper, Eureka, Consul and DNS.
struct Listeners([String; 5]);

impl Listeners {
    /// Starts a provider process, and returns once it has registered and the registry has probed
    /// its port.
    async fn start(
        &self,
        cluster: &Cluster,
        protocol: &str,
        port: u16,
        timeout_s: u64,
    ) -> ProviderProcess {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", PROVIDER_TEST, "--nocapture"]);
        let Listeners([http, zk, eureka, consul, _]) = self;
        command.env(
            PROVIDER_ENV,
            format!("{protocol} {port} {timeout_s} {http} {zk} {eureka} {consul}"),
        );

        let log = create_log(cluster.dir.path(), &format!("{protocol}-{port}"));
        let mut process = Process::spawn(command, &log);
        process.wait_for_output("registered").await;
        process.wait_for_output("asked").await;
        ProviderProcess { process, port }
    }

    /// Returns how many instances each API lists: HTTP, ZooKeeper, Eureka, Consul and DNS.
    async fn instance_counts(&self) -> Option<[usize; 5]> {
        let Listeners([http, zk, eureka, consul, dns]) = self;
        let get = async |url: String| {
            let request = reqwest::Client::new().get(url).header("accept", "application/json");
            let response = request.send().await.ok()?;
            let is_success = response.status().is_success();
            is_success.then_some(response.json::<Value>().await.ok()?)
        };
        let count = |list: &Value| list.as_array().map_or(0, Vec::len);

        let native = get(format!("http://{http}/v1/services/web")).await?;
        let apps = get(format!("http://{eureka}/eureka/apps")).await?;
        let app = &apps["applications"]["application"][0]["instance"];
        let passing = get(format!("http://{consul}/v1/health/service/web?passing=true")).await?;

        Some([
            count(&native["providers"]),
            zk_count(zk).await?,
            count(app),
            count(&passing),
            dns_count(dns).await?,
        ])
    }

    /// Waits until every API lists exactly `instances` instances.
    async fn wait_for_instances(&self, instances: usize) {
        let mut last = None;
        eventually(&format!("{instances} instances in all lists"), async || {
            let seen = self.instance_counts().await;
            if last != Some(seen) {
                println!("{seen:?}");
                last = Some(seen);
            }
            (seen? == [instances; 5]).then_some(())
        })
        .await;
    }
}

/// Returns the number of providers that a ZooKeeper consumer sees.
async fn zk_count(zk: &str) -> Option<usize> {
    let mut connection = Connection::connect(zk, &ConnectRequest::new(60_000)).await.ok()?;
    let list = ReadOp::GetChildren(PathWatch { path: LIST.to_owned(), watch: false });
    match connection.ask(&Request::Read(list)).await.ok()?.1.ok()? {
        Response::Names(names) => Some(names.len()),
        other => panic!("{other:?}"),
    }
}

/// Returns the number of records in the DNS response for the service.
async fn dns_count(dns: &str) -> Option<usize> {
    let socket = UdpSocket::bind("127.0.0.1:0").await.ok()?;

    // A header with an id and one question, the name as length-prefixed labels, and then type SRV
    // and class IN.
    let mut query = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for name in ["web", "service", "consul"] {
        query.push(u8::try_from(name.len()).unwrap());
        query.extend(name.as_bytes());
    }
    query.extend([0, 0, 33, 0, 1]);

    socket.send_to(&query, dns).await.ok()?;
    let mut response = [0; 512];
    let received = tokio::time::timeout(Duration::from_secs(5), socket.recv(&mut response));
    received.await.ok()?.ok()?;
    Some(usize::from(u16::from_be_bytes([response[6], response[7]])))
}

/// Starts a node that has all listeners and may probe providers on this machine.
async fn start_registry() -> (Cluster, Listeners) {
    const SECTIONS: [&str; 4] = ["zk", "eureka", "consul", "dns"];
    let with_all = |node: &mut Node, ports: &Ports| {
        let listen =
            |(section, port)| format!("[{section}]\nlisten = \"127.0.0.1:{}\"\n", ports.get(port));
        node.more = SECTIONS.into_iter().zip(2..).map(listen).collect::<String>()
            + "[probe]\nnetworks = [\"127.0.0.0/8\"]\n";
    };

    let cluster = Cluster::start_with(1..=1, with_all).await;
    let others = [2, 3, 4, 5].map(|port| format!("127.0.0.1:{}", cluster.ports.get(port)));
    let [zk, eureka, consul, dns] = others;
    let servers = Listeners([cluster.nodes[0].endpoint(), zk, eureka, consul, dns]);
    (cluster, servers)
}

/// Calls the provider at `port`, and returns whether it responds.
async fn call(port: u16) -> bool {
    let calling = async {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.write_all(b"?").await?;
        stream.read_u8().await
    };
    calling.await.is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_programs_leave_all_lists_whatever_they_registered_with_and_return_at_once() {
    if let Ok(task) = std::env::var(PROVIDER_ENV) {
        return run_provider(&task).await;
    }

    let (cluster, servers) = start_registry().await;
    for protocol in ["sdk", "zookeeper", "eureka", "consul"].into_iter().take(sample_or_full(1, 4))
    {
        println!("{protocol}");
        let mut providers = Vec::new();
        for port in [8, 9, 10] {
            providers.push(
                servers.start(&cluster, protocol, cluster.ports.get(port), LONG_TIMEOUT_S).await,
            );
        }
        servers.wait_for_instances(3).await;

        // Kill the providers one by one, until none is left.
        for remaining in (0..3).rev() {
            providers[remaining].process.kill9();
            servers.wait_for_instances(remaining).await;
            for running in &providers[..remaining] {
                assert!(call(running.port).await, "a live instance remains");
            }
        }

        // Restart them one by one, at the same addresses.
        for (index, running) in providers.iter_mut().enumerate() {
            *running = servers.start(&cluster, protocol, running.port, LONG_TIMEOUT_S).await;
            servers.wait_for_instances(index + 1).await;
        }

        let client = cluster.client_from(0);
        for provider in client.service("web").await.unwrap().providers {
            client.deregister("web", &provider.id, true).await.unwrap();
        }
        servers.wait_for_instances(0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_provider_expires_at_its_timeout_and_returns_when_it_resumes() {
    let (cluster, servers) = start_registry().await;
    let names = ["web".to_owned()];
    let registry = Registry::new("registry", &cluster.endpoints_from(0)).unwrap();
    let options = SubscriptionOptions::default();
    let stream = Subscription::start(&[registry], &names, options).await.unwrap();
    let instance_count =
        |stream: &Subscription| stream.providers("web").map_or(0, |found| found.instances.len());

    let steady = servers.start(&cluster, "sdk", cluster.ports.get(8), LONG_TIMEOUT_S).await;
    let timeout_s = EXPIRING_SESSION_MS / 1_000;
    let paused = servers.start(&cluster, "sdk", cluster.ports.get(9), timeout_s).await;
    eventually("the stream shows both instances", async || {
        (instance_count(&stream) == 2).then_some(())
    })
    .await;

    paused.process.signal(Signal::SIGSTOP);
    eventually("the stream shows one instance", async || {
        (instance_count(&stream) == 1).then_some(())
    })
    .await;

    paused.process.signal(Signal::SIGCONT);
    eventually("the stream shows both instances", async || {
        (instance_count(&stream) == 2).then_some(())
    })
    .await;
    assert!(call(steady.port).await && call(paused.port).await);
}
