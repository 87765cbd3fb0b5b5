//! Checks that the suite is neither too strict nor too weak. It must find no violations in etcd
//! under faults, and it must find the known stale reads after ZooKeeper's `sync`. The tests are
//! ignored by default, because these systems have to be installed.

use std::fs;
use std::path::Path;
use std::process::Command;

use roost_jepsen::check::Verdict;
use roost_jepsen::judge::{ATOMIC, ENOUGH, LINEARIZABLE, MONOTONIC, WITNESS};
use roost_jepsen::run::RunResult;
use roost_jepsen::target::{Etcd, ZooKeeper};

const PROGRAM: &str = env!("CARGO_BIN_EXE_roost-jepsen");

/// The leader is partitioned with its clients, then killed, then paused. Finally all nodes are
/// killed.
const HARD: &str = "\
schedule seed 11 nodes 3 duration 20s
at 2s for 4s partition leader c-leader | rest
at 6.5s for 2s kill leader
at 9s for 3s pause leader
at 12.5s for 2s one-way leader -> follower
at 13s for 1s kill last
at 15s for 1s kill-all
";

/// Produces two leaders at once. The old leader is partitioned, and the followers are restarted so
/// that they elect a new one immediately. The old leader only steps down after four ticks of four
/// seconds, and meanwhile keeps serving `sync` and reads to the clients on its side.
///
/// Before and after the partition starts, the leader is paused for longer than the clients'
/// timeout, as it might be on a busy machine.
const DEPOSED: &str = "\
schedule seed 5 nodes 3 duration 27s
at 1s for 1500ms pause leader
at 4s for 20s partition leader c-leader | rest
at 4.2s for 100ms kill follower last
at 5s for 1500ms pause leader
";

/// The maximum number of runs with ZooKeeper.
const ATTEMPTS: usize = 3;

/// Runs the suite, and returns `None` if the servers never formed a cluster, so nothing was tested.
fn run(schedule: &str, arguments: &[&str]) -> Option<RunResult> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("schedule");
    fs::write(&file, schedule).unwrap();

    let mut command = Command::new(PROGRAM);
    command.args(["run", "--workload=register", "--timeout=4s"]).args(arguments);
    command.arg(path_option("--schedule=", &file)).arg(path_option("--out=", dir.path()));
    let output = command.output().unwrap();

    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.code() == Some(2) && stderr.trim_end().ends_with("is serving") {
        eprintln!("{stderr}");
        return None;
    }

    let summary = fs::read_to_string(dir.path().join("summary.json"));
    let summary = summary.unwrap_or_else(|err| panic!("{err}: {output:?}"));
    let mut results: Vec<RunResult> = serde_json::from_str(&summary).unwrap();
    let result = results.remove(0);
    assert_eq!(output.status.success(), result.is_success(), "{output:?}");
    Some(result)
}

fn path_option(option: &str, path: &Path) -> String {
    format!("{option}{}", path.display())
}

#[test]
#[ignore = "needs etcd: scripts/install-etcd.sh"]
fn the_suite_is_not_too_strict_for_etcd() {
    assert_eq!(Etcd::missing(), None);

    let result = run(HARD, &["--target=etcd"]).expect("etcd starts");
    for name in [ENOUGH, WITNESS, LINEARIZABLE, ATOMIC, MONOTONIC] {
        assert_eq!(result.verdicts[name], Verdict::Ok, "{name}");
    }
}

#[test]
#[ignore = "needs ZooKeeper: scripts/install-zookeeper.sh"]
fn the_suite_is_not_too_weak_for_the_sync_of_zookeeper() {
    assert_eq!(ZooKeeper::missing(), None);

    // Whether a client reads at the right moment is a matter of chance, so allow several runs.
    // ZooKeeper also occasionally fails to finish its first election on a busy machine.
    let is_stale = |result: &RunResult| result.verdicts[LINEARIZABLE].is_violated();
    let mut runs =
        (0..ATTEMPTS).filter_map(|_| run(DEPOSED, &["--target=zookeeper", "--zk-tick=4s"]));
    let result = runs.find(is_stale).expect("a stale read in one of the runs");
    assert_eq!(result.verdicts[ENOUGH], Verdict::Ok);
    // The linearizability checker found the stale read from values alone. The server's own zxids
    // must reveal it too.
    assert!(result.verdicts[WITNESS].is_violated(), "{:?}", result.verdicts);
    assert!(
        result.is_success(),
        "not guaranteed, and all other guarantees held: {:?}",
        result.verdicts
    );
}
