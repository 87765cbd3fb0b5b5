//! Checks that the targets pass their workloads without any fault. One that does not has a flaw, or
//! is driven wrongly, and its results under faults would only measure that.

use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, ValueEnum};
use futures::StreamExt;

use super::options::{check_duration, select_workloads};
use super::planned::{Attempts, PlannedRun, complete_all};
use super::{TargetArgs, select_systems, to_json, write_file};
use crate::fault::Net;
use crate::report::has_late_timers;
use crate::run::RunResult;
use crate::schedule::{Scenario, parse_ms};
use crate::workload::Workload;

#[derive(Args)]
pub(super) struct BaselineArgs {
    #[command(flatten)]
    targets: TargetArgs,
    /// Comma-separated workloads. Each target runs those that it supports. Defaults to all.
    #[arg(long, value_enum, value_delimiter = ',')]
    workload: Vec<Workload>,
    /// The random seed for the workloads.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Duration of each run.
    #[arg(long, default_value = "15s", value_parser = parse_ms)]
    duration: u64,
    /// Number of runs that may overlap.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=32))]
    jobs: u8,
    /// Keep the runs that have already passed in the output directory.
    #[arg(long)]
    resume: bool,
    /// Output directory for the histories and the summary. Created if missing.
    #[arg(long, default_value = "target/baseline")]
    out: PathBuf,
}

/// Runs the workloads without faults, and returns whether all of them passed. Fails if a run could
/// not be completed.
pub(super) async fn baseline(args: &BaselineArgs) -> Result<bool, String> {
    let runs = plan(args)?;
    std::fs::create_dir_all(&args.out).map_err(|err| format!("{}: {err}", args.out.display()))?;

    let mut results = Vec::new();
    let mut unfinished = Vec::new();

    // In a run this short, a few long lock holds can leave too little activity for a verdict.
    let is_doubtful = |run: &RunResult| has_late_timers(run) || run.lacks_activity();
    let mut outcomes = complete_all(runs, args.jobs, is_doubtful);
    while let Some(outcome) = outcomes.next().await {
        let (_, mut attempts) = outcome?;
        let Some(result) = attempts.result else {
            unfinished.extend(attempts.failures.pop());
            continue;
        };

        let label = format!("{} ({})", result.target, result.workload.name());
        match &failed_checks(&result)[..] {
            [] => println!("passed: {label}"),
            failed => println!("FAILED: {label}: {}", failed.join("; ")),
        }
        results.push(result);
    }

    write_file(&args.out.join("summary.json"), &to_json(&results)?)?;
    if !unfinished.is_empty() {
        return Err(format!("some runs did not finish: {}", unfinished.join("; ")));
    }
    Ok(results.iter().all(has_passed))
}

fn plan(args: &BaselineArgs) -> Result<Vec<(PlannedRun, Attempts)>, String> {
    check_duration(args.duration)?;
    let systems = select_systems(&args.targets)?;
    let workloads =
        select_workloads(&args.workload, Workload::value_variants(), &systems, &args.targets)?;
    let starting = Arc::default();

    let mut runs = Vec::new();
    for system in systems {
        let version = system.version();
        for &workload in workloads.iter().filter(|workload| system.runs(**workload)) {
            let run = PlannedRun {
                system: Arc::clone(&system),
                schedule: Scenario::NoFaults.schedule(args.seed, args.duration),
                workload,
                timeout_ms: args.targets.timeout,
                net: Net::Proxies,
                dir: args.out.clone(),
                starting: Arc::clone(&starting),
            };
            let mut attempts = run.earlier_attempts(&version, args.resume);
            attempts.result = attempts.result.filter(has_passed);
            runs.push((run, attempts));
        }
    }

    Ok(runs)
}

/// Describes the verdicts that did not hold. Without faults, that includes those that the target
/// does not guarantee.
fn failed_checks(result: &RunResult) -> Vec<String> {
    let failed = result.verdicts.iter().filter(|(_, verdict)| !verdict.is_ok());
    failed.map(|(name, verdict)| format!("{name}: {verdict:?}")).collect()
}

fn has_passed(result: &RunResult) -> bool {
    failed_checks(result).is_empty()
}

#[cfg(test)]
mod tests {
    use super::has_passed;
    use crate::check::Verdict;
    use crate::judge::LOST;
    use crate::report::tests::result;

    #[test]
    fn no_guarantee_is_excused() {
        let mut run = result("ap", 0, &[]);
        run.unpromised.insert(LOST.into());
        assert!(has_passed(&run));

        run.verdicts.insert(LOST.into(), Verdict::from_violations(vec!["p1".into()]));
        assert!(run.is_success() && !has_passed(&run));
    }
}
