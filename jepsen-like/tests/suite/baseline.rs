//! Checks that the targets pass their workloads without faults, where no guarantee is excused.

use std::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_roost-jepsen");

/// Runs `roost-jepsen baseline`, and checks that it makes this many `runs`, which all pass.
fn assert_passes(arguments: &[&str], runs: usize) {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(PROGRAM);
    let output = command.arg("baseline").args(arguments).arg("--out").arg(dir.path()).output();
    let output = output.unwrap();

    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    assert_eq!(text.lines().filter(|line| line.starts_with("passed: ")).count(), runs, "{text}");
}

#[test]
fn the_ap_models_pass_all_their_workloads_without_faults() {
    assert_passes(&["--target=ap-described,ap-careful", "--duration=8s", "--jobs=4"], 4);
}

#[test]
#[ignore = "slow: runs clusters of roost, ZooKeeper and etcd in real time"]
fn the_real_servers_pass_the_compared_workloads_without_faults() {
    let targets = "--target=roost,roost-zk-strict,zookeeper,etcd";
    assert_passes(&[targets, "--workload=registry,coordination", "--duration=10s", "--jobs=2"], 8);
}
