//! Tests `roost bench deploy`.

use std::process::Stdio;

use futures::future::join_all;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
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
