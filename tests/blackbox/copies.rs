//! Tests what happens when a node's data directory is copied, for example by cloning its virtual
//! machine, and a second process starts from the copy.

use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use roost::client::model::Create;
use serde_json::Value;

use crate::harness::{Cluster, Node, ROOST, eventually, roost};
use crate::released::program;
use crate::upgrade::{run, start_cluster_with};

/// Copies a directory recursively.
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to.parent().unwrap()).unwrap();
    let copied = Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(copied.success());
}

/// Copies the data directory of a running node like a disk snapshot would. The node is paused, so
/// nothing is written meanwhile.
async fn copy_running(node: &mut Node, to: &Path) {
    node.process().signal(Signal::SIGSTOP);
    let tasks = format!("/proc/{}/task", node.process().pid());
    eventually("all threads have stopped", async || {
        let mut tasks = std::fs::read_dir(&tasks).unwrap();
        let has_stopped = |stat: String| stat.rsplit(") ").next()?.starts_with('T').then_some(());
        let all_stopped = tasks.all(|task| {
            let stat = std::fs::read_to_string(task.unwrap().path().join("stat"));
            stat.ok().and_then(has_stopped).is_some()
        });
        all_stopped.then_some(())
    })
    .await;

    copy(&node.data_dir(), to);
    node.process().signal(Signal::SIGCONT);
}

/// Prepares a process in the directory `name` that has the id of the node at `index`, but its own
/// ports.
fn plan_copy(cluster: &Cluster, index: usize, name: &str) -> Node {
    let original = &cluster.nodes[index];
    let mut copy = Node::new(original.id, cluster.dir.path(), &cluster.ports);
    copy.dir = cluster.dir.path().join(name);
    copy.http = cluster.ports.get(16);
    copy.peer = cluster.ports.get(17);
    copy
}

/// Waits until a process exits with an error, and returns its last line of output.
async fn wait_for_failure(node: &mut Node) -> String {
    let status = node.process().wait_for_exit().await;
    let output = node.process().output();
    assert_eq!(status.code(), Some(1), "{output}");

    let last = output.lines().last().unwrap_or_default().to_owned();
    assert!(last.starts_with("roost: "), "{output}");
    node.process = None;
    last
}

async fn write(cluster: &Cluster, path: &str) {
    let client = cluster.client_from(0);
    let create = Create { path: path.to_owned(), ..Create::default() };
    eventually("a write", async || client.create(&create).await.ok()).await;
}

/// Returns the sum of `metric` over all running nodes.
async fn sum_metric(cluster: &Cluster, metric: &str) -> f64 {
    let mut sum = 0.0;
    for node in cluster.nodes.iter().filter(|node| node.process.is_some()) {
        let text = reqwest::get(node.url("/metrics")).await.unwrap().text().await.unwrap();
        let mut values =
            text.lines().filter_map(|line| line.strip_prefix(metric)?.split(' ').next_back());
        sum += values.next().unwrap_or_else(|| panic!("no {metric}")).parse::<f64>().unwrap();
    }
    sum
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_running_node_exits_and_the_cluster_survives_its_leader() {
    let mut cluster = Cluster::start(3).await;
    write(&cluster, "/before").await;
    let leader = cluster.leader().await;
    let copied = (leader + 1) % 3;
    let id = cluster.nodes[copied].id;
    let peer = cluster.nodes[copied].peer;

    let mut old = plan_copy(&cluster, copied, "old");
    copy_running(&mut cluster.nodes[copied], &old.data_dir()).await;
    write(&cluster, "/later").await;
    let mut clone = plan_copy(&cluster, copied, "clone");
    copy_running(&mut cluster.nodes[copied], &clone.data_dir()).await;

    clone.spawn();
    cluster.nodes[leader].kill9();
    let already_runs = format!("node {id} is already running at 127.0.0.1:{peer}");
    let reason = wait_for_failure(&mut clone).await;
    assert!(reason.contains(&already_runs), "{reason}");
    write(&cluster, "/after").await;

    // A later start fails the same way, without contacting any other node.
    clone.spawn();
    let reason = wait_for_failure(&mut clone).await;
    assert!(reason.contains(&already_runs), "{reason}");

    // An older copy must not advise the operator to remove the node.
    old.spawn();
    let reason = wait_for_failure(&mut old).await;
    assert!(reason.contains(&already_runs) && !reason.contains("roost leave"), "{reason}");

    cluster.nodes[leader].spawn();
    cluster.wait_until_all_ready().await;
    cluster.wait_for_agreement().await;
    assert!(sum_metric(&cluster, "roost_copies_refused").await >= 2.0);

    let result = roost(&cluster.endpoints(), &["--json", "doctor"]).await;
    let checkup: Value = serde_json::from_str(&result.out).unwrap_or_else(|_| panic!("{result:?}"));
    let findings = checkup["findings"].as_array().unwrap();
    let copies: Vec<_> = findings.iter().filter(|finding| finding["code"] == "copy").collect();
    assert_eq!((copies.len(), &copies[0]["nodes"]), (1, &serde_json::json!([id])), "{findings:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_replaced_by_its_copy_does_not_return() {
    let mut cluster = Cluster::start(3).await;
    write(&cluster, "/before").await;
    let original = cluster.nodes[1].data_dir();
    let moved = cluster.dir.path().join("moved");
    cluster.nodes[1].stop().await;
    copy(&original, &moved);

    // Run one of the two directories at the node's addresses. Then try to bring back the other.
    cluster.nodes[1].spawn();
    cluster.nodes[1].wait_until_ready().await;
    cluster.nodes[1].stop().await;
    std::fs::remove_dir_all(&original).unwrap();
    std::fs::rename(&moved, &original).unwrap();

    for _ in 0..2 {
        cluster.nodes[1].spawn();
        let reason = wait_for_failure(&mut cluster.nodes[1]).await;
        assert!(reason.contains("copy") && reason.contains("127.0.0.1"), "{reason}");
    }
    write(&cluster, "/after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn a_copy_finds_its_original_beside_an_older_release_that_does_not_track_starts() {
    let released = program("4e27f13");
    let mut cluster = start_cluster_with(&released).await;
    write(&cluster, "/before").await;
    cluster.nodes[0].stop().await;
    run(&mut cluster, 0, Path::new(ROOST));
    cluster.nodes[0].wait_until_ready().await;

    // Copy the upgraded node, and then a node that runs the released version.
    for index in 0..2 {
        let mut clone = plan_copy(&cluster, index, &format!("clone-{index}"));
        copy_running(&mut cluster.nodes[index], &clone.data_dir()).await;
        clone.spawn();
        let reason = wait_for_failure(&mut clone).await;
        let peer = cluster.nodes[index].peer;
        assert!(reason.contains(&format!("is already running at 127.0.0.1:{peer}")), "{reason}");
    }
    write(&cluster, "/after").await;
}
