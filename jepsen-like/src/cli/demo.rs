//! The short comparisons for a first look. In `demo`, roost in strict mode and both AP models go
//! through three outages. `timeline` draws a single partition.

use std::path::Path;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::join_all;
use tokio::sync::Mutex;

use super::planned::{Attempts, PlannedRun, complete_all};
use super::{
    TargetArgs, current_exe, find_roost, print_lookups, select_systems, to_json, write_file,
    write_report,
};
use crate::ap::Form;
use crate::fault::Net;
use crate::report::{self, LookupReport, Tradeoff, has_late_timers};
use crate::run::RunResult;
use crate::schedule::Schedule;
use crate::target::{AccessMode, ApRegistry, Eureka, Roost, System};
use crate::workload::Workload;

/// The faults of `broken-link`, `quorum-loss` and `zone-cut`, for four session timeouts each.
const SCHEDULE: &str = "\
schedule seed 1 nodes 3 duration 70s
at 7s for 12s partition leader | follower
at 25s for 12s kill leader follower
at 43s for 12s partition leader c-leader | rest
";
/// The same faults with the kill at the end. JVMs that were still starting would otherwise turn the
/// next fault into a worse one for Eureka alone.
const EUREKA_SCHEDULE: &str = "\
schedule seed 1 nodes 3 duration 70s
at 7s for 12s partition leader | follower
at 25s for 12s partition leader c-leader | rest
at 43s for 12s kill leader follower
";
/// One partition, with the deployments and crashes of `zone-cut`.
const TIMELINE_SCHEDULE: &str = "\
schedule seed 1 nodes 3 duration 39s scenario zone-cut
at 7s for 22s partition leader c-leader | rest
";
const TIMELINE_TARGETS: [&str; 2] = ["roost-strict", "ap-careful"];
const TIMEOUT_MS: u64 = 3_000;

const INTRODUCTION: &str = "\
Comparing roost in strict mode (CP) with two models of an AP registry:
  ap-described  replicates over a durable message bus, which gives every change a version
  ap-careful    has a timestamp for each instance, and repairs differences between nodes

Each registry has three nodes in three zones, and goes through three outages of 12 s:
  1. The link between two nodes breaks.
  2. Two nodes are down.
  3. One zone is cut off.
";
const EUREKA_INTRODUCTION: &str = "\
Round 1 also has eureka-tuned: real Eureka servers without self-preservation or a stale cache,
and Netflix's client. A killed server refuses lookups until its JVM has started again,
so outages 2 and 3 swap places.
";

const ROUNDS: [(Workload, &str); 2] = [
    (Workload::Registry, "providers come and go, and consumers call them"),
    (
        Workload::Coordination,
        "shards choose primaries, and an operator takes instances out of service",
    ),
];

/// Runs the comparison, prints its table and its conclusion, and writes the report to `out`.
/// Returns whether all guarantees held.
///
/// Fails if a run did not finish, but only after reporting the runs that did.
pub(super) async fn demo(
    roost: Option<&Path>,
    with_eureka: bool,
    out: &Path,
) -> Result<bool, String> {
    let schedule_text = if with_eureka { EUREKA_SCHEDULE } else { SCHEDULE };
    let schedule: Schedule = schedule_text.parse()?;
    let mut systems = Vec::from(systems(roost)?);
    if with_eureka {
        Eureka::check_usable(TIMEOUT_MS)?;
        systems.push(Arc::new(Eureka { is_tuned: true, timeout_ms: TIMEOUT_MS }));
    }

    std::fs::create_dir_all(out).map_err(|err| format!("{}: {err}", out.display()))?;
    write_file(&out.join("schedule.txt"), schedule_text)?;
    println!("{INTRODUCTION}");
    if with_eureka {
        println!("{EUREKA_INTRODUCTION}");
    }

    let targets: Vec<String> = systems.iter().map(|system| system.name()).collect();
    let seconds = schedule.duration_ms / 1_000;
    compare(&targets, seconds, out, |workload| run_round(&systems, &schedule, workload, out)).await
}

/// Runs the targets through one partition, and draws their lookups in `file`. Returns whether all
/// guarantees held.
pub(super) async fn timeline(
    file: &Path,
    mut targets: TargetArgs,
    out: &Path,
) -> Result<bool, String> {
    if targets.target.is_empty() {
        targets.target = TIMELINE_TARGETS.map(String::from).into();
    }
    let systems = select_systems(&targets)?;
    let schedule: Schedule = TIMELINE_SCHEDULE.parse()?;
    for dir in [out].into_iter().chain(file.parent()) {
        std::fs::create_dir_all(dir).map_err(|err| format!("{}: {err}", dir.display()))?;
    }
    write_file(&out.join("schedule.txt"), TIMELINE_SCHEDULE)?;
    println!("{schedule}");

    let mut planned = Vec::new();
    for system in systems {
        let run = PlannedRun {
            system,
            schedule: schedule.clone(),
            workload: Workload::Registry,
            timeout_ms: targets.timeout,
            net: Net::Proxies,
            dir: out.to_owned(),
            starting: Arc::default(),
        };
        planned.push((run, Attempts::default()));
    }

    // The runs do not overlap, so that no cluster slows another one down.
    let mut outcomes = complete_all(planned, 1, has_late_timers);
    let mut results = Vec::new();
    while let Some(outcome) = outcomes.next().await {
        let (_, attempts) = outcome?;
        results.push(attempts.result.ok_or_else(|| attempts.failures.join("; "))?);
    }

    print_lookups(&results);
    for sentence in report::warnings(&results) {
        println!("{}\n", wrap(&sentence));
    }

    write_file(&out.join("summary.json"), &to_json(&results)?)?;
    write_report(out, &results)?;

    // On an overloaded machine, the timeouts of healthy nodes would look like refusals.
    if results.iter().any(|run| has_late_timers(run) || run.is_inconclusive()) {
        return Err(format!(
            "{} was not written: repeat the run on an idle machine",
            file.display()
        ));
    }
    write_file(file, &LookupReport::new(&results).ok_or("there were no lookups")?.to_svg())?;
    println!("timeline: {}", file.display());
    Ok(results.iter().all(RunResult::is_success))
}

/// Runs all rounds, and reports the runs that finished. `run` runs one round, and returns an
/// outcome for each of the `targets`, in the same order. The last ones may be left out.
async fn compare<F: Future<Output = Vec<Result<RunResult, String>>>>(
    targets: &[String],
    round_seconds: u64,
    out: &Path,
    mut run: impl FnMut(Workload) -> F,
) -> Result<bool, String> {
    // The conclusion is about the target of the first result. Grouping the results by target keeps
    // roost in that place, even if its first run fails.
    let mut by_target: Vec<Vec<RunResult>> = vec![Vec::new(); targets.len()];
    let mut unfinished = Vec::new();

    // The rounds do not overlap, because six unoptimized clusters can overload two cores.
    for (number, (workload, description)) in (1..).zip(ROUNDS) {
        println!("Round {number} ({round_seconds} s): {description} …");
        for (index, outcome) in run(workload).await.into_iter().enumerate() {
            match outcome {
                Ok(result) => by_target[index].push(result),
                Err(reason) => {
                    println!("  {} did not finish: {reason}", targets[index]);
                    unfinished.push(format!("{} in round {number}", targets[index]));
                }
            }
        }

        // Save after every round, so that an interrupted comparison still has a report.
        let results = by_target.concat();
        write_file(&out.join("summary.json"), &to_json(&results)?)?;
        write_report(out, &results)?;
    }

    let results = by_target.concat();
    if !results.is_empty() {
        print_lookups(&results);
        let tradeoff = Tradeoff::new(&results);
        println!("\n{}", tradeoff.to_text());
        for sentence in [tradeoff.conclusions(), report::warnings(&results)].concat() {
            println!("{}\n", wrap(&sentence));
        }
    }

    if !unfinished.is_empty() {
        return Err(format!(
            "the report lacks runs that did not finish: {}",
            unfinished.join(", ")
        ));
    }
    Ok(results.iter().all(RunResult::is_success))
}

/// Runs `workload` on all `systems` at the same time, and returns the outcome for each of them.
/// Those that do not support it must come last.
async fn run_round(
    systems: &[Arc<dyn System>],
    schedule: &Schedule,
    workload: Workload,
    out: &Path,
) -> Vec<Result<RunResult, String>> {
    let starting = Arc::new(Mutex::new(()));
    let tasks = systems.iter().take_while(|system| system.runs(workload)).map(|system| {
        let run = PlannedRun {
            system: Arc::clone(system),
            schedule: schedule.clone(),
            workload,
            timeout_ms: TIMEOUT_MS,
            net: Net::Proxies,
            dir: out.to_owned(),
            starting: Arc::clone(&starting),
        };
        tokio::spawn(async move {
            let name = run.system.name();
            let testbed = start_with_retry(&name, || run.start()).await?;
            run.run_on(testbed).await
        })
    });

    let outcomes = join_all(tasks).await.into_iter();
    outcomes.map(|task| task.unwrap_or_else(|err| Err(format!("a task failed: {err}")))).collect()
}

/// Calls `start`, and once more if it fails, because a cluster can miss its startup timeout on a
/// busy machine. The run itself is never retried, so a retry cannot hide a violation.
async fn start_with_retry<T, F: Future<Output = Result<T, String>>>(
    target: &str,
    mut start: impl FnMut() -> F,
) -> Result<T, String> {
    match start().await {
        Ok(started) => return Ok(started),
        Err(reason) => println!("  {target} did not start, retrying once: {reason}"),
    }
    start().await
}

fn systems(roost: Option<&Path>) -> Result<[Arc<dyn System>; 3], String> {
    let roost = Roost {
        program: find_roost(roost)?,
        access: AccessMode::Http,
        is_strict: true,
        is_automatic: false,
        workload: Workload::Registry,
    };
    let described = ApRegistry { program: current_exe()?, form: Form::Described };
    let careful = ApRegistry { program: current_exe()?, form: Form::Careful };
    Ok([Arc::new(roost), Arc::new(described), Arc::new(careful)])
}

/// Breaks `text` into lines that are about as wide as the table.
fn wrap(text: &str) -> String {
    const COLUMNS_MAX: usize = 96;

    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < COLUMNS_MAX => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::path::Path;

    use super::{compare, start_with_retry};
    use crate::report::tests::result;
    use crate::run::RunResult;
    use crate::workload::Workload;

    fn finished(target: &str, workload: Workload) -> Result<RunResult, String> {
        Ok(RunResult { workload, ..result(target, 10, &[]) })
    }

    /// Returns the target of each run in the summary.
    fn saved_targets(out: &Path) -> Vec<String> {
        let text = std::fs::read_to_string(out.join("summary.json")).unwrap();
        let results: Vec<RunResult> = serde_json::from_str(&text).unwrap();
        results.into_iter().map(|run| run.target).collect()
    }

    #[tokio::test]
    async fn a_failed_start_is_retried_once() {
        for (failures, expected) in [(0, Ok(1)), (1, Ok(2)), (2, Err("attempt 2".to_owned()))] {
            let mut attempt = 0;
            let start = || {
                attempt += 1;
                let has_failed = attempt <= failures;
                ready(if has_failed { Err(format!("attempt {attempt}")) } else { Ok(attempt) })
            };
            assert_eq!(start_with_retry("cp", start).await, expected);
        }
    }

    #[tokio::test]
    async fn finished_runs_are_reported_when_another_run_fails() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path();
        let run = |workload: Workload| {
            if workload == Workload::Registry {
                return ready(vec![Err("timed out".to_owned()), finished("ap", workload)]);
            }

            assert_eq!(saved_targets(out), ["ap"], "the first round is saved before the second");
            assert!(out.join("report.html").is_file());
            ready(vec![finished("cp", workload), finished("ap", workload)])
        };

        let reason = compare(&["cp".into(), "ap".into()], 1, out, run).await.unwrap_err();
        assert!(reason.ends_with("did not finish: cp in round 1"), "{reason}");
        assert_eq!(saved_targets(out), ["cp", "ap", "ap"]);
    }

    #[tokio::test]
    async fn an_earlier_report_is_replaced_even_if_no_run_finishes() {
        let dir = tempfile::tempdir().unwrap();
        let report = dir.path().join("report.html");
        std::fs::write(&report, "an earlier report").unwrap();

        let run = |_: Workload| ready(vec![Err("timed out".to_owned())]);
        let reason = compare(&["cp".into()], 1, dir.path(), run).await.unwrap_err();
        assert!(reason.ends_with("cp in round 1, cp in round 2"), "{reason}");
        assert!(std::fs::read_to_string(report).unwrap().contains("no runs to compare"));
    }
}
