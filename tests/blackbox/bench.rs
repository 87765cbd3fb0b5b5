//! Tests `roost bench deploy`.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

use crate::harness::{Cluster, ROOST, Shell};

/// Three services, the last of which is smaller.
const SIZES: &str = "--providers 10 --service-size 4 --consumers 6 --subscriptions 2";

/// Starts a node in strict mode, and returns it with a shell for its listener of `protocol`.
async fn start_node(protocol: &str) -> (Cluster, Shell) {
    let mut cluster = Cluster::configure(1..=1, |_, _| {});
    let mut endpoints = cluster.endpoints();
    if !protocol.starts_with("http") {
        let section = if protocol == "etcd" { protocol } else { "zk" };
        endpoints = format!("127.0.0.1:{}", cluster.ports.get(20));
        cluster.nodes[0].more += &format!("[{section}]\nlisten = \"{endpoints}\"\n");
    }

    cluster.bootstrap_with(&["--strict"]).await;
    (cluster, Shell { endpoints })
}

/// Returns the sorted IDs of the instances of the last service.
async fn listed_ids(cluster: &Cluster) -> Vec<String> {
    let providers = match cluster.client_from(0).service("bench-deploy-2").await {
        Err(error) if error.is("no_node") => Vec::new(),
        service => service.unwrap().providers,
    };

    // The znode of an etcd key starts with an equals sign.
    providers.iter().map(|provider| provider.id.trim_start_matches('=').to_owned()).collect()
}

/// Steps through a rolling deployment with drains, and restarts the node before the verification.
async fn deploy_and_restart(protocol: &str) {
    let (mut cluster, shell) = start_node(protocol).await;
    let line = format!(
        "--json bench deploy --protocol {protocol} {SIZES} --batch-percent 50 --drain --step"
    );
    let mut command = Command::new(ROOST);
    command.args(line.split(' ')).env("ROOST_ENDPOINTS", &shell.endpoints).kill_on_drop(true);
    let mut bench = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut input = bench.stdin.take().unwrap();
    let mut reports = BufReader::new(bench.stdout.take().unwrap()).lines();

    let mut expect_phase = async |phase: &str| {
        let report: Value =
            serde_json::from_str(&reports.next_line().await.unwrap().unwrap()).unwrap();
        let fields = ["phase", "is_complete", "live_providers", "current_consumers"];
        let found = fields.map(|field| &report[field]);
        assert_eq!(json!(found), json!([phase, true, 10, 6]), "{protocol}: {report}");
        report
    };

    expect_phase("start").await;
    assert_eq!(listed_ids(&cluster).await, ["instance-16", "instance-18"], "{protocol}");

    input.write_all(b"\n").await.unwrap();
    let report = expect_phase("deploy").await;
    assert!(report["current_ms"].is_u64() && report["latencies"]["drain"].is_object(), "{report}");
    assert_eq!(listed_ids(&cluster).await, ["instance-17", "instance-19"], "{protocol}");

    cluster.nodes[0].kill9();
    input.write_all(b"\n").await.unwrap();
    cluster.nodes[0].spawn();
    let report = expect_phase("verify").await;
    assert!(report["errors"]["subscription/connection_lost"].as_u64() >= Some(6), "{report}");

    assert!(bench.wait().await.unwrap().success(), "{protocol}");
    assert!(listed_ids(&cluster).await.is_empty(), "{protocol}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deployment_replaces_every_provider_and_survives_a_restart_in_each_protocol() {
    join_all(["http", "http-0.9", "zookeeper", "curator", "etcd"].map(deploy_and_restart)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deployment_fails_if_the_consumers_list_an_unexpected_instance() {
    let (_cluster, shell) = start_node("http").await;
    let data = r#"'{"host":"192.0.2.1","port":80}'"#;
    shell.ok(&format!("create -p /services/bench-deploy-0/providers/other {data}")).await;

    let result = shell.run("bench deploy --providers 2 --consumers 2 --limit 2s").await;
    assert_eq!(result.code, 1, "{result:?}");
    assert!(result.out.starts_with("start: only 0 consumers current"), "{result:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_deployments_register_each_service_as_its_own_user() {
    let (_cluster, shell) = start_node("http").await;
    let admin = shell.ok("access user admin").await;
    shell.ok("access grant administer '/**' --to user:admin").await;

    let mut logins = String::new();
    for name in ["bench-deploy-0", "bench-deploy-1"] {
        logins += shell.ok(&format!("access user {name}")).await.trim();
        logins.push('\n');
        shell.ok(&format!("access grant register service:{name} --to user:{name}")).await;
        shell.ok(&format!("access grant follow 'service:*' --to user:{name}")).await;
    }
    shell.ok(&format!("--auth {} access require --force", admin.trim())).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, logins).unwrap();

    let sizes = "--providers 4 --service-size 2 --consumers 2 --deployments 3";
    let line = format!("--json bench deploy {sizes} --logins {}", file.path().display());
    let result = shell.run(&line).await;
    assert_eq!(result.code, 0, "{result:?}");

    let phase = |line: &str| serde_json::from_str::<Value>(line).unwrap()["phase"].take();
    let phases: Vec<Value> = result.out.lines().map(phase).collect();
    assert_eq!(phases, ["start", "deploy", "deploy", "deploy", "verify"]);
}

/// What ends a session while its deregistration is on the way.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Duplicate,
    Expiry,
}

/// Sends `request` on a connection of its own, and returns whether it has succeeded.
async fn succeeds(node: &str, request: &str) -> io::Result<bool> {
    let mut connection = TcpStream::connect(node).await?;
    connection.write_all(request.as_bytes()).await?;

    let mut status = String::new();
    BufReader::new(connection).read_line(&mut status).await?;
    Ok(status.contains(" 200 "))
}

/// Relays a connection to `node`, but holds back a deregistration until its session has ended.
async fn relay(client: TcpStream, node: String, ending: Ending) -> io::Result<()> {
    let (mut requests, mut to_client) = client.into_split();
    let (mut responses, mut to_node) = TcpStream::connect(&node).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_client).await });

    let mut buffer = [0; 4096];
    while let length @ 1.. = requests.read(&mut buffer).await? {
        let request = String::from_utf8_lossy(&buffer[..length]);
        let target = request.strip_prefix("DELETE ").and_then(|rest| rest.split(' ').next());
        if let Some(session) = target.filter(|path| path.starts_with("/v1/sessions/")) {
            let first = match ending {
                Ending::Duplicate => request.to_string(),
                Ending::Expiry => format!("GET {session} HTTP/1.1\r\nhost: {node}\r\n\r\n"),
            };
            while succeeds(&node, &first).await? {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        to_node.write_all(&buffer[..length]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deregistration_counts_an_expired_session_but_not_a_duplicate() {
    let (_cluster, shell) = start_node("http").await;
    let node = shell.endpoints.trim_start_matches("http://");

    for (ending, timeout_ms, expected) in
        [(Ending::Expiry, 2_000, json!(1)), (Ending::Duplicate, 15_000, Value::Null)]
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relayed = Shell { endpoints: listener.local_addr().unwrap().to_string() };
        let node = node.to_owned();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, node.clone(), ending));
            }
        });

        let sizes = "--providers 1 --consumers 1";
        let line = format!("--json bench deploy {sizes} --timeout-ms {timeout_ms}");
        let result = relayed.run(&line).await;
        assert_eq!(result.code, 0, "{result:?}");

        let report: Value = serde_json::from_str(result.out.lines().nth(1).unwrap()).unwrap();
        let expired = &report["errors"]["deregistration/session_expired"];
        assert_eq!(*expired, expected, "{ending:?}: {result:?}");
    }
}
