//! Tests how many threads a node uses to serve its clients.

use std::process::Command;

use crate::harness::{Cluster, Node, Ports, Process, ROOST, client_threads, roost_with};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_starts_the_requested_number_of_client_threads() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let node = Node::new(1, dir.path(), &ports);
    let config = node.write_config(&node.config());

    let mut command = Command::new(ROOST);
    command.args(["serve", "--config", &config]).env("ROOST_THREADS", "5");
    let mut process = Process::spawn(command, &node.dir.join("log"));

    process.wait_for_output("client_threads=5").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_nodes_of_these_tests_have_many_client_threads() {
    let mut cluster = Cluster::start(1).await;
    let expected = format!("client_threads={}", client_threads());
    cluster.nodes[0].process().wait_for_output(&expected).await;
}

#[tokio::test]
async fn zero_client_threads_are_a_usage_error() {
    let args = ["serve", "--config", "node.toml"];
    let output = roost_with("", &[("ROOST_THREADS", "0")], &args).await;
    assert!(output.code == 2 && output.err.contains("--threads"), "{output:?}");
}

#[tokio::test]
#[cfg(target_os = "linux")]
#[ignore = "needs root and prlimit, to run a node as a user who has no other processes"]
async fn a_node_that_cannot_start_its_threads_says_so() {
    use std::os::unix::fs::chown;
    use std::os::unix::process::CommandExt;

    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let node = Node::new(1, dir.path(), &ports);
    let config = node.write_config(&node.config());

    // The user may not be allowed to enter the directory of the original binary.
    let user = 40_000 + u32::from(node.http) / 2;
    let binary = dir.path().join("roost");
    assert!(Command::new("cp").arg(ROOST).arg(&binary).status().unwrap().success());
    for path in [dir.path(), node.dir.as_path()] {
        chown(path, Some(user), None).unwrap();
    }

    // These limits hit the client threads, the log, the consensus thread, the storage and the
    // audit log.
    for limit in 1..=13 {
        let mut command = Command::new("prlimit");
        command.uid(user).arg(format!("--nproc={limit}")).arg(&binary);
        command.args(["serve", "--config", &config, "--threads=2"]);
        let mut process = Process::spawn(command, &node.dir.join(format!("log-{limit}")));

        assert_eq!(process.wait_for_exit().await.code(), Some(1), "{limit}");
        assert!(process.output().contains("limit on threads"), "{limit}");
    }
}
