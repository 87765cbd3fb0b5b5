//! Tests a node whose standard error blocks, as it does behind a stalled log collector.

use std::process::Stdio;

use nix::sys::signal::Signal;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::harness::{Cluster, ROOST, Shell, WAIT_TIMEOUT, eventually, send};

/// Restarts a cluster's only node with a pipe that nobody reads, and writes until the node has
/// dropped log lines.
async fn fill_standard_error(cluster: &mut Cluster) -> Child {
    let node = &mut cluster.nodes[0];
    node.stop().await;
    let config = node.write_config(&node.config());

    let mut command = Command::new(ROOST);
    command.args(["serve", "--config", &config]).env("RUST_LOG", "debug");
    let child = command.stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();

    let shell = Shell { endpoints: node.endpoint() };
    eventually("the node is ready", async || node.client().impatient().ready().await.ok()).await;
    eventually("the node drops log lines", async || {
        shell.ok("create --sequential /write- data").await;
        let metrics = reqwest::get(node.url("/metrics")).await.unwrap().text().await.unwrap();
        assert!(metrics.contains("\nroost_stderr_dropped "), "{metrics}");
        (!metrics.contains("\nroost_stderr_dropped 0.0")).then_some(())
    })
    .await;

    shell.ok("create /while-blocked data").await;
    child
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_keeps_working_and_can_stop_while_standard_error_blocks() {
    let mut cluster = Cluster::start(1).await;
    let mut child = fill_standard_error(&mut cluster).await;

    send(child.id().unwrap(), Signal::SIGTERM);
    let status = timeout(WAIT_TIMEOUT, child.wait()).await.expect("the node exits");
    assert!(status.unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_says_how_many_lines_are_missing() {
    let mut cluster = Cluster::start(1).await;
    let mut child = fill_standard_error(&mut cluster).await;

    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let reading = async {
        while !lines.next_line().await.unwrap().unwrap().starts_with("roost: dropped ") {}
    };
    timeout(WAIT_TIMEOUT, reading).await.expect("the log mentions the dropped lines");
}
