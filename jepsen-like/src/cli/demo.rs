//! The short comparison for a first look: roost in strict mode and both AP models go through three
//! outages.

use std::path::Path;
use std::sync::Arc;

use futures::future::try_join_all;
use tokio::sync::Mutex;

use super::publish::PlannedRun;
use super::{current_exe, find_roost, to_json, write_file, write_report};
use crate::ap::Form;
use crate::fault::Net;
use crate::report::{self, Tradeoff};
use crate::run::RunResult;
use crate::schedule::Schedule;
use crate::target::{AccessMode, ApRegistry, Roost, System};
use crate::workload::Workload;

/// The faults of `broken-link`, `quorum-loss` and `zone-cut`, for four session timeouts each.
const SCHEDULE: &str = "\
schedule seed 1 nodes 3 duration 70s
at 7s for 12s partition leader | follower
at 25s for 12s kill leader follower
at 43s for 12s partition leader c-leader | rest
";
const TIMEOUT_MS: u64 = 3_000;

const INTRODUCTION: &str = "\
Comparing roost in strict mode (CP) with two models of an AP registry:
  ap-described  replicates over a message bus, with one version number for all changes
  ap-careful    has a timestamp for each instance, and repairs differences between nodes

Each registry has three nodes in three zones, and goes through three outages of 12 s:
  1. The link between two nodes breaks.
  2. Two nodes are down.
  3. One zone is cut off.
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
pub(super) async fn demo(roost: Option<&Path>, out: &Path) -> Result<bool, String> {
    let schedule: Schedule = SCHEDULE.parse()?;
    let systems = systems(roost)?;
    std::fs::create_dir_all(out).map_err(|err| format!("{}: {err}", out.display()))?;
    write_file(&out.join("schedule.txt"), SCHEDULE)?;
    println!("{INTRODUCTION}");

    // The rounds do not overlap, because six unoptimized clusters can overload two cores.
    let mut results = Vec::new();
    for (number, (workload, description)) in (1..).zip(ROUNDS) {
        let seconds = schedule.duration_ms / 1_000;
        println!("Round {number} ({seconds} s): {description} …");
        results.extend(run_round(&systems, &schedule, workload, out).await?);
    }

    let tradeoff = Tradeoff::new(&results);
    println!("\n{}", tradeoff.to_text());
    for sentence in [tradeoff.conclusions(), report::warnings(&results)].concat() {
        println!("{}\n", wrap(&sentence));
    }

    write_file(&out.join("summary.json"), &to_json(&results)?)?;
    write_report(out, &results)?;
    Ok(results.iter().all(RunResult::is_success))
}

/// Runs `workload` on all `systems` at the same time.
async fn run_round(
    systems: &[Arc<dyn System>],
    schedule: &Schedule,
    workload: Workload,
    out: &Path,
) -> Result<Vec<RunResult>, String> {
    let starting = Arc::new(Mutex::new(()));
    let tasks = systems.iter().map(|system| {
        let run = PlannedRun {
            system: Arc::clone(system),
            schedule: schedule.clone(),
            workload,
            timeout_ms: TIMEOUT_MS,
            net: Net::Proxies,
            dir: out.to_owned(),
            starting: Arc::clone(&starting),
        };
        tokio::spawn(async move { run.attempt().await })
    });

    let outcomes = try_join_all(tasks).await.map_err(|err| format!("a task failed: {err}"))?;
    outcomes.into_iter().collect()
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
