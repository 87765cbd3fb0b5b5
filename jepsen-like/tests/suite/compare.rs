//! Runs the suite like a user would, against the AP registry, which needs no other binary.

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use roost_jepsen::clock::Clock;
use roost_jepsen::schedule::Schedule;
use serde_json::Value;

const PROGRAM: &str = env!("CARGO_BIN_EXE_roost-jepsen");

/// Partitions the nodes while providers come and go, so that two nodes publish concurrently.
const SCHEDULE: &str = "\
schedule seed 3 nodes 3 duration 14s
at 2s for 7s partition n1 c1 | n2 c2 n3 c3
at 4s for 1s kill n3
at 6s for 1s pause n2
";

/// Runs the suite, and returns its exit status and its combined output.
fn run(out: &Path, arguments: &[&str]) -> (i32, String) {
    let mut command = Command::new(PROGRAM);
    command.args(arguments).arg("--out").arg(out);
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    (output.status.code().unwrap(), text.into_owned())
}

/// Writes a schedule of 50 s with these `steps` to `dir`, and returns the option that selects it.
fn schedule_option(dir: &Path, steps: &str) -> String {
    let file = dir.join("schedule");
    fs::write(&file, format!("schedule seed 3 nodes 3 duration 50s\n{steps}\n")).unwrap();
    format!("--schedule={}", file.display())
}

fn results(out: &Path) -> Vec<Value> {
    serde_json::from_str(&fs::read_to_string(out.join("summary.json")).unwrap()).unwrap()
}

#[test]
#[ignore = "slow: runs two registries through a schedule of faults in real time"]
fn both_forms_of_the_ap_registry_run_and_are_compared_in_one_report() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("schedule");
    fs::write(&file, SCHEDULE).unwrap();

    let targets = "--target=ap-described,ap-careful";
    let schedule = format!("--schedule={}", file.display());
    let (code, output) = run(dir.path(), &["compare", targets, &schedule]);
    assert_eq!(code, 0, "{output}");

    let results = results(dir.path());
    assert_eq!(results.len(), 2, "register workloads do not apply to an AP registry");
    for result in &results {
        let measures = &result["measures"];
        assert!(measures["calls"].as_u64().unwrap() > 100, "{output}");
        assert_eq!(result["bands"].as_array().unwrap().len(), 3, "{output}");
        // Every node, and every site, keeps making subscribe requests.
        for strips in ["subscribes", "site_subscribes"] {
            for number in ["1", "2", "3"] {
                let strip = measures[strips][number].as_array().unwrap();
                let active_seconds =
                    strip.iter().filter(|second| second[1].as_u64().unwrap() > 0).count();
                assert!(active_seconds * 2 > strip.len(), "{strips} {number}: {strip:?}");
            }
        }
        // Each side keeps responding, without the providers of the other side.
        assert!(measures["lookups"]["periodic"]["silently_stale"].as_u64() > Some(0), "{output}");
        // The partition had an effect: at least one request got no response.
        assert!(result["requests"][2].as_u64().unwrap() > 0, "{output}");
    }

    assert_eq!(results[1]["target"], "ap-careful");
    let lost = results[1]["measures"]["lost"].as_array().unwrap();
    assert!(lost.is_empty(), "the careful form lost {lost:?}: {output}");
    let report = fs::read_to_string(dir.path().join("report.html")).unwrap();
    assert!(report.contains("ap-described") && report.contains("partition n1 c1 | n2 c2 n3 c3"));

    // The recorded files are enough to regenerate the report.
    let rerun = Command::new(PROGRAM).arg("report").arg(dir.path()).output().unwrap();
    assert!(rerun.status.success(), "{rerun:?}");
    assert_eq!(fs::read_to_string(dir.path().join("report.html")).unwrap(), report);
}

#[test]
#[ignore = "slow: runs a registry through a zone cut in real time"]
fn the_coordination_workload_of_a_published_comparison_has_its_own_table() {
    let dir = tempfile::tempdir().unwrap();
    let arguments = [
        "compare",
        "--publish",
        "--workload=coordination",
        "--scenario=zone-cut",
        "--seeds=1",
        "--duration=8s",
        "--target=ap-careful",
    ];
    // Such a short run may be inconclusive, which does not matter here.
    let (code, output) = run(dir.path(), &arguments);
    assert_ne!(code, 2, "{output}");

    let history = dir.path().join("zone-cut-seed-1/ap-careful-coordination.jsonl");
    let history: Value = serde_json::from_str(&fs::read_to_string(history).unwrap()).unwrap();
    assert_eq!(history["changes"].as_array().unwrap().len(), 30, "{history}");
    assert_eq!(history["final_lists"].as_object().unwrap().len(), 3, "{history}");

    let tables = fs::read_to_string(dir.path().join("results.md")).unwrap();
    assert!(tables.contains("| `coordination` workload | ap-careful |"), "{tables}");
    assert!(!tables.contains("Calls fail"), "{tables}");
}

#[test]
fn a_comparison_over_several_seeds_is_one_page_that_can_be_regenerated() {
    let dir = tempfile::tempdir().unwrap();
    let arguments = [
        "compare",
        "--publish",
        "--seeds=2",
        "--jobs=2",
        "--seed=3",
        "--duration=6s",
        "--target=ap-careful",
    ];
    // Such a short run may be inconclusive, which does not matter here.
    let (code, output) = run(dir.path(), &arguments);
    assert_ne!(code, 2, "{output}");

    let page = dir.path().join("comparison.html");
    let written = fs::read_to_string(&page).unwrap();
    for part in
        ["ap-careful", "schedule seed 3 ", "schedule seed 4 ", "--publish --seeds=2", "2 at a time"]
    {
        assert!(written.contains(part), "{part} is missing: {written}");
    }

    fs::remove_file(&page).unwrap();
    let rerun = Command::new(PROGRAM).arg("report").arg(dir.path()).output().unwrap();
    assert_eq!(fs::read_to_string(&page).unwrap(), written, "{rerun:?}");

    // A comparison that resumes makes none of the finished runs again, and reports how they ran.
    let arguments = arguments.map(|it| if it == "--jobs=2" { "--jobs=3" } else { it });
    let (code, output) = run(dir.path(), &[&arguments[..], &["--resume"]].concat());
    assert!(code != 2 && !output.contains("starting"), "{output}");
    let results = fs::read_to_string(dir.path().join("results.jsonl")).unwrap();
    assert!(results.contains(r#""seed":3"#) && results.contains(r#""seed":4"#), "{results}");
    assert!(results.contains("cores, 2 at a time"), "{results}");

    // A copy of the results file is enough to regenerate the tables and the chart.
    let copy = dir.path().join("copy.jsonl");
    fs::copy(dir.path().join("results.jsonl"), &copy).unwrap();
    let rendered = Command::new(PROGRAM).arg("render").arg(&copy).output().unwrap();
    assert!(rendered.status.success(), "{rendered:?}");
    for extension in ["md", "svg"] {
        let read = |name| fs::read_to_string(dir.path().join(name).with_extension(extension));
        assert_eq!(read("copy").unwrap(), read("results").unwrap());
        assert!(read("copy").unwrap().contains("ap-careful"));
    }
}

#[test]
fn a_schedule_file_stops_providers_and_is_compared_across_the_given_seeds() {
    let dir = tempfile::tempdir().unwrap();
    let steps = "at 1s for 1s crash-providers c1\n\
                 at 1s for 1s hang-providers c2\n\
                 at 2s for 2s delay n3 1500ms";
    let schedule = schedule_option(dir.path(), steps);
    let options = ["--seed=8", "--seeds=2", "--jobs=2", "--duration=4s", "--target=ap-careful"];
    let (code, output) = run(dir.path(), &[&["compare", schedule.as_str()][..], &options].concat());
    assert_ne!(code, 2, "{output}");
    assert_eq!(output.matches("faults acted: Ok").count(), 2, "{output}");

    for seed in [8, 9] {
        let out = dir.path().join(format!("seed-{seed}"));
        let result = &results(&out)[0];
        assert_eq!(result["seed"], seed);
        assert_eq!(result["frame"]["end_us"], 4_000_000);

        // No provider stops on its own in such a short run.
        let history = fs::read_to_string(out.join("ap-careful-registry.jsonl")).unwrap();
        let count = |end| history.matches(&format!(r#""end":"{end}""#)).count();
        assert_eq!(["crashed", "hung"].map(count), [3, 3]);
    }

    let tables = fs::read_to_string(dir.path().join("results.md")).unwrap();
    assert!(tables.contains("## custom"), "{tables}");
}

#[test]
fn a_fault_ends_with_the_run_and_one_on_a_dead_node_is_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let schedule = schedule_option(dir.path(), "at 0s for 40s kill n2\nat 1s for 500ms pause n2");
    let targets = "--target=ap-careful,ap-careful";
    let (_, output) = run(dir.path(), &["run", &schedule, "--duration=2s", targets]);

    assert!(output.contains("at 0s for 2s kill n2"), "{output}");
    assert!(output.contains("SKIPPED: `pause n2`"), "{output}");
    assert_eq!(results(dir.path()).len(), 1, "{output}");
}

#[test]
fn a_server_that_exits_at_the_start_is_named_as_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let (code, output) = run(dir.path(), &["run", "--target=roost", "--roost=/bin/false"]);
    assert_eq!(code, 2, "{output}");
    assert!(output.contains("exited while the cluster started: exit status: 1"), "{output}");
}

/// Returns the pids of the running children of `parent`.
fn children(parent: u32) -> Vec<u32> {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let is_child = |pid: &u32| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // The state and the parent pid follow the name, which may contain anything.
        let mut words = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(1);
        words.next().and_then(|word| word.parse().ok()) == Some(parent)
    };
    pids.filter(is_child).collect()
}

/// Returns the state of a process, such as `T` if it is paused, or `None` if it has exited.
fn state(pid: u32) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit(") ").next()?.chars().next().filter(|state| *state != 'Z')
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let clock = Clock::start();
    while !condition() {
        assert!(clock.now_ms() < 60_000, "timed out waiting until {what}");
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
}

#[test]
fn a_run_that_is_terminated_or_killed_leaves_no_process_behind() {
    for (signal, code) in [(Signal::SIGTERM, Some(2)), (Signal::SIGKILL, None)] {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(PROGRAM);
        command.args(["run", "--target=ap-careful", "--out"]).arg(dir.path());
        command.arg(schedule_option(dir.path(), "at 0s for 50s pause n1"));
        command.env("TMPDIR", dir.path());
        let mut run = command.stdout(std::process::Stdio::null()).spawn().unwrap();

        let is_paused = |pid: &u32| state(*pid) == Some('T');
        wait_until("a node is paused", || children(run.id()).iter().any(is_paused));
        let processes = children(run.id());

        kill(Pid::from_raw(run.id().cast_signed()), signal).unwrap();
        assert_eq!(run.wait().unwrap().code(), code);
        wait_until("all have exited", || processes.iter().all(|pid| state(*pid).is_none()));
    }
}

#[test]
fn the_logs_of_the_nodes_are_kept_after_a_violation() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("schedule");
    fs::write(&file, "schedule seed 1 nodes 3 duration 4s\nat 0s for 4s pause n1\n").unwrap();
    let mut command = Command::new(PROGRAM);
    command.args(["run", "--target=ap-careful", "--out"]).arg(dir.path());
    command.arg("--schedule").arg(file);
    let run = command.stdout(std::process::Stdio::piped()).spawn().unwrap();

    // A node that exits although no fault has killed it is a violation.
    wait_until("a node is killed", || {
        let paused = children(run.id()).into_iter().find(|pid| state(*pid) == Some('T'));
        paused.is_some_and(|pid| kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL).is_ok())
    });

    let output = run.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("FAILED: ap-careful (registry) with seed 1"), "{text}");

    for node in ["n1", "n2", "n3"] {
        assert!(dir.path().join("ap-careful-registry-nodes").join(node).join("log").is_file());
    }
}

#[test]
fn invalid_arguments_fail_with_a_one_line_error() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("schedule");
    fs::write(&file, "schedule seed 3 nodes 3 duration 9s\nat 1s for 1s explode n1\n").unwrap();
    let schedule = format!("--schedule={}", file.display());
    let other_dir = tempfile::tempdir().unwrap();
    let steps = "at 9s for 1s delay n3 50ms\nat 9s for 1s crash-providers c1";
    let valid = schedule_option(other_dir.path(), steps);

    for (arguments, expected) in [
        (vec!["run", valid.as_str(), "--nodes=2"], "there is no n3"),
        (vec!["run", valid.as_str(), "--duration=5s"], "the run ends after 5s"),
        (vec!["run", valid.as_str(), "--faults=clock"], "--faults applies only"),
        (vec!["run", valid.as_str(), "--workload=lock"], "only the registry workload"),
        (vec!["run", valid.as_str(), "--net=namespaces"], "requires --net proxies"),
        (vec!["run", "--scenario=zone-cut", "--faults=clock"], "--faults applies only"),
        (vec!["run", "--target=ap-careful", "--faults=member"], "does not support"),
        (vec!["baseline", "--duration=0s"], "at least 1s"),
        (vec!["sites", "--duration=0s"], "at least 1s"),
        (vec!["run", "--scenario=all"], "several scenarios"),
        (vec!["compare", "--jobs=2"], "require --publish"),
        (vec!["compare", "--target=ap-careful", "--workload=lock"], "none of the targets"),
        (vec!["run", "--target=zebra"], "unknown target \"zebra\""),
        (vec!["run", "--target=ap-careful", schedule.as_str()], "line 2: \"explode n1\""),
        (vec!["run", "--target=ap-careful", "--nodes=0"], "--nodes"),
        (vec!["run", "--target=ap-careful", "--scenario=flood"], "unknown scenario \"flood\""),
        (vec!["run", "--target=ap-careful", "--scenario=zone-cut", "--nodes=5"], "needs 3 nodes"),
        (vec!["compare", "--publish", "--workload=lock"], "only registry and coordination"),
        (vec!["baseline", "--target=ap-careful", "--workload=lock"], "none of the targets"),
        (vec!["demo", "--roost=/nowhere/roost"], "does not exist"),
        (vec!["run", "--target=roost", "--roost=/nowhere/roost"], "does not exist"),
        (vec!["run", "--target=rnacos", "--rnacos=/nowhere/rnacos"], "does not exist"),
    ] {
        let (code, output) = run(dir.path(), &arguments);
        assert_eq!(code, 2, "{output}");
        assert!(
            output.lines().count() == 1 && output.contains(expected),
            "{arguments:?}: {output}"
        );
    }
}

#[test]
fn the_printed_schedule_is_deterministic_and_parses() {
    let print = || Command::new(PROGRAM).args(["schedule", "--seed=7"]).output().unwrap().stdout;
    let text = String::from_utf8(print()).unwrap();
    assert_eq!(text.as_bytes(), print());
    assert!(text.starts_with("schedule seed 7 nodes 3 duration 60s\n") && text.lines().count() > 5);
    assert_eq!(text.parse::<Schedule>().unwrap().to_string(), text);
}
