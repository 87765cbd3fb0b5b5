//! Clients that fill the state, the disks or the memory of a cluster.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::Command;

use futures::future::join_all;
use nix::sched::{CloneFlags, unshare};
use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};
use roost::client::Client;
use roost::client::model::Create;
use roost::types::Code;
use serde_json::json;

use crate::etcd::encode;
use crate::harness::{Cluster, Shell, eventually, seed};
use crate::protocols::TestNode;

const LARGE_VALUE_BYTES: usize = 1_000_000;
/// More large values than any cluster in these tests can hold.
const VALUES_MAX: usize = 500;

/// Returns a value that a snapshot cannot compress.
fn random_value(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    StdRng::seed_from_u64(seed()).fill_bytes(&mut value);
    value
}

/// Creates znodes of `bytes` under `/junk` until the cluster is full, and returns the error.
pub(crate) async fn fill(client: &Client, bytes: usize) -> String {
    fill_folder(client, "/junk", bytes).await
}

async fn fill_folder(client: &Client, folder: &str, bytes: usize) -> String {
    let value = random_value(bytes);
    for number in 0..VALUES_MAX {
        let path = format!("{folder}/{bytes}-{number}");
        let create = Create { path, data: value.clone(), ..Create::default() };
        if let Err(error) = client.create(&create).await {
            assert!(error.is("quota_exceeded"), "{error}");
            return error.to_string();
        }
    }
    panic!("the cluster accepted {VALUES_MAX} values of {bytes} bytes");
}

/// Overwrites the first large value with `megabytes` in total, through all nodes at once.
async fn overwrite(cluster: &Cluster, megabytes: usize) {
    let path = format!("/junk/{LARGE_VALUE_BYTES}-0");
    let value = random_value(LARGE_VALUE_BYTES);
    let writers = (0..cluster.nodes.len()).map(async |index| {
        let client = cluster.client_from(index);
        for _ in 0..megabytes / cluster.nodes.len() {
            // Writes wait while the nodes compact their logs.
            let set = async || client.set(&path, value.clone(), None).await.ok();
            eventually("the value is overwritten", set).await;
        }
    });
    join_all(writers).await;
}

/// A small file system that only the current thread and its child processes see.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(dir: PathBuf) -> SmallDisk {
        fs::create_dir_all(&dir).unwrap();
        unshare(CloneFlags::CLONE_NEWNS).expect("this test needs root");
        assert!(Command::new("mount").args(["--make-rprivate", "/"]).status().unwrap().success());

        let options = ["-t", "tmpfs", "-o", "size=96m", "tmpfs"];
        assert!(Command::new("mount").args(options).arg(&dir).status().unwrap().success());
        SmallDisk(dir)
    }

    /// Takes all free space, as another program might.
    fn exhaust(&self) {
        let mut file = File::create(self.0.join("filler")).unwrap();
        let err = io::copy(&mut io::repeat(1), &mut file).unwrap_err();
        assert_eq!(err.kind(), io::ErrorKind::StorageFull);
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test]
async fn a_full_cluster_rejects_data_in_each_protocol_and_accepts_registrations() {
    let node = TestNode::start_with("[znodes]\nstate_bytes_max = \"1MiB\"\n").await;
    node.shell.ok("create /junk x").await;
    for bytes in [100_000, 5_000, 0] {
        fill(&node.cluster.client_from(0), bytes).await;
    }

    let value = "x".repeat(100);
    let create = format!("create /color {value}");
    node.shell.fails(1, &create, &["the cluster is full", "znodes.state_bytes_max"]).await;
    let mut zookeeper = node.connect().await;
    assert_eq!(zookeeper.create_error("/color", &value).await, Code::QuotaExceeded.number());

    let publish = format!("POST /nacos/v1/cs/configs?dataId=color&group=g&content={value}");
    for (status, body) in
        [node.consul("PUT /v1/kv/color", &value).await, node.nacos(&publish).await]
    {
        assert!(status == 400 && body.contains("the cluster is full"), "{status}: {body}");
    }

    let (_, body) = node.etcd.send("kv/put", &json!({ "key": encode(&value) })).await;
    assert!(body.contains("etcdserver: mvcc: database space exceeded"), "{body}");
    let alarms = node.etcd.call("maintenance/alarm", json!({})).await;
    assert_eq!(alarms["alarms"][0]["alarm"], "NOSPACE");

    let service = r#"{"Name": "web", "Address": "127.0.0.1", "Port": 80}"#;
    let service = service.replace("80", &node.cluster.nodes[0].http.to_string());
    assert_eq!(node.consul("PUT /v1/agent/service/register", &service).await.0, 200);
    let doctor = node.shell.run("--json doctor").await;
    assert!(doctor.out.contains("state_size"), "{doctor:?}");
    assert!(node.shell.ok("status").await.contains("\nFULL: "));

    assert!(zookeeper.delete("/junk/100000-0").await && zookeeper.delete("/junk/100000-1").await);
    assert!(!node.shell.ok("status").await.contains("FULL"));
    node.shell.ok(&create).await;
    assert!(node.etcd.call("maintenance/alarm", json!({})).await["alarms"].is_null());
}

#[tokio::test]
async fn a_check_can_fail_after_registrations_have_used_up_their_reserve() {
    let node = TestNode::start_with("[znodes]\nstate_bytes_max = \"1MiB\"\n").await;
    let port = node.cluster.nodes[0].http;
    let check = json!({ "TTL": "600s", "Status": "passing" });
    let service = json!({ "Name": "web", "Address": "127.0.0.1", "Port": port, "Check": check });
    assert_eq!(node.consul("PUT /v1/agent/service/register", &service.to_string()).await.0, 200);
    for bytes in [60_000, 5_000, 0] {
        fill_folder(&node.cluster.client_from(0), "/services", bytes).await;
    }

    let fail = format!("PUT /v1/agent/check/fail/service:web?note={}", "x".repeat(2_000));
    assert_eq!(node.consul(&fail, "").await.0, 200);
    assert_eq!(node.consul("GET /v1/health/service/web?passing", "").await.1.trim(), "[]");
}

#[tokio::test]
async fn a_state_over_the_limit_opens_whole_and_accepts_sessions() {
    let mut node = TestNode::start_with("[znodes]\nstate_bytes_max = \"8MiB\"\n").await;
    node.shell.ok("create /junk x").await;
    fill(&node.cluster.client_from(0), LARGE_VALUE_BYTES).await;
    let children = node.shell.ok("ls /junk").await;

    let only = &mut node.cluster.nodes[0];
    only.kill9();
    only.more = only.more.replace("8MiB", "1MiB");
    only.spawn();
    only.wait_until_ready().await;

    assert_eq!(node.shell.ok("ls /junk").await, children);
    node.shell.fails(1, "create /color blue", &["the limit of 1 MiB"]).await;
    node.connect().await.create("/services", false).await;
}

#[tokio::test]
async fn the_voter_with_the_least_memory_limits_the_clients_of_all_nodes() {
    let cluster = Cluster::start_with(1..=2, |node, _| {
        node.memory = (node.id == 2).then_some(512 << 20);
    })
    .await;
    Shell { endpoints: cluster.endpoints() }.ok("create /junk x").await;

    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    eventually("node 1 knows the limit of node 2", async || {
        let metrics = http.get(cluster.nodes[0].url("/metrics")).send().await.ok()?;
        metrics.text().await.ok()?.contains("roost_state_max_bytes 50331648").then_some(())
    })
    .await;

    let error = fill(&cluster.nodes[0].client(), LARGE_VALUE_BYTES).await;
    assert!(error.contains("48 MiB, which is set by the memory of node 2"), "{error}");
    cluster.wait_for_agreement().await;
}

#[tokio::test]
#[ignore = "needs root, to mount small file systems"]
async fn small_disks_survive_their_clients_and_nodes_start_on_full_ones() {
    let mut cluster = Cluster::configure(1..=3, |_, _| {});
    let disks: Vec<_> =
        cluster.nodes.iter().map(|node| SmallDisk::mount(node.data_dir())).collect();
    cluster.bootstrap().await;
    let shell = Shell { endpoints: cluster.endpoints() };
    shell.ok("create /junk x").await;

    let error = fill(&cluster.client_from(0), LARGE_VALUE_BYTES).await;
    assert!(error.contains("disk"), "{error}");
    overwrite(&cluster, 120).await;
    cluster.wait_for_agreement().await;

    for (node, disk) in cluster.nodes.iter_mut().zip(&disks) {
        node.kill9();
        disk.exhaust();
        node.spawn();
    }
    cluster.wait_until_all_ready().await;
    assert_eq!(shell.run("rm -r /junk").await.code, 0);
    cluster.wait_for_agreement().await;
}

#[tokio::test]
#[ignore = "needs root, to mount small file systems"]
async fn a_node_without_a_reserve_starts_on_a_full_disk() {
    let mut cluster = Cluster::configure(1..=1, |_, _| {});
    let disk = SmallDisk::mount(cluster.nodes[0].data_dir());
    cluster.bootstrap().await;
    let shell = Shell { endpoints: cluster.endpoints() };
    shell.ok("create /junk x").await;
    fill(&cluster.client_from(0), LARGE_VALUE_BYTES).await;

    // Earlier versions kept no reserve.
    let node = &mut cluster.nodes[0];
    node.kill9();
    fs::remove_file(node.data_dir().join("raft/reserve")).unwrap();
    disk.exhaust();
    node.spawn();
    node.wait_until_ready().await;
    assert_eq!(shell.run("rm -r /junk").await.code, 0);

    node.kill9();
    node.spawn();
    node.wait_until_ready().await;
    shell.fails(4, "get /junk", &["/junk"]).await;
}
