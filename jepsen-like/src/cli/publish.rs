//! Runs a comparison over several scenarios and seeds, and writes the files that publish it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::StreamExt;
use tokio::sync::Mutex;

use super::options::{check_support, select_schedules};
use super::planned::{Attempts, PlannedRun, complete_all};
use super::{
    RunArgs, SITES_FILE, current_exe, load_results, print_failures, print_result, profile_flag,
    select_systems, to_json, write_file,
};
use crate::report::{self, COMPARED_WORKLOADS, Comparison, Results, SystemInfo, has_late_timers};
use crate::run::RunResult;
use crate::schedule::{Scenario, Schedule};
use crate::sites::SitesResult;
use crate::target::System;
use crate::workload::Workload;

/// The default fault families of `compare --publish`.
const DEFAULT_PUBLISH_FAMILIES: &str = "network,process,clock";

/// The metadata file in the directory of a published comparison.
pub(super) const COMPARISON_FILE: &str = "comparison.json";
/// The metrics of all runs of a published comparison.
const RESULTS_FILE: &str = "results.jsonl";

/// Runs the workloads in each scenario with `seeds` consecutive seeds, and writes the
/// comparison page. Up to `jobs` runs overlap. If `is_resumed`, finished runs are not made again,
/// except that `repeats_late` gives those with late timers new attempts.
pub(super) async fn publish(
    args: &RunArgs,
    seeds: u64,
    jobs: u8,
    is_resumed: bool,
    repeats_late: bool,
) -> Result<bool, String> {
    let workloads =
        if args.workload.is_empty() { &[Workload::Registry] } else { &args.workload[..] };
    let systems = select_compared_systems(args, workloads)?;
    let schedules = select_schedules(args, seeds, DEFAULT_PUBLISH_FAMILIES)?;
    for system in &systems {
        check_support(args, &schedules, system.as_ref())?;
    }

    let mut about = Comparison {
        command: command_line(args)?,
        workloads: workloads.to_vec(),
        systems: systems.iter().map(|system| describe_system(system.as_ref())).collect(),
        has_schedule_file: args.schedule.is_some(),
        ..Comparison::default()
    };

    let starting = Arc::new(Mutex::new(()));
    let mut planned = Vec::new();
    let scenarios = schedules.len() / seeds as usize;
    for (number, schedule) in schedules.iter().enumerate() {
        let dir = runs_dir(&args.out, schedule);
        std::fs::create_dir_all(&dir).map_err(|err| format!("{}: {err}", dir.display()))?;
        write_schedule(&dir, schedule, is_resumed)?;

        for &workload in workloads {
            for index in starting_order(number, scenarios, systems.len()) {
                let (system, info) = (&systems[index], &about.systems[index]);
                let run = PlannedRun {
                    workload,
                    system: Arc::clone(system),
                    schedule: schedule.clone(),
                    timeout_ms: args.targets.timeout,
                    net: args.net,
                    dir: dir.clone(),
                    starting: Arc::clone(&starting),
                };
                let mut attempts = run.earlier_attempts(&info.version, is_resumed);
                if repeats_late {
                    attempts.reopen_if_late();
                }
                planned.push((run, attempts));
            }
        }
    }

    // The runs end in any order, but the results are in the order of the plan.
    let labels: Vec<String> = planned.iter().map(|(run, _)| run.label()).collect();
    let mut outcomes = complete_all(planned, jobs, has_late_timers);
    let mut ended: BTreeMap<usize, Attempts> = BTreeMap::new();
    let runs_per_schedule = systems.len() * workloads.len();

    let mut all_results = Vec::new();
    let mut all_jobs = BTreeSet::new();
    for (number, schedule) in schedules.iter().enumerate() {
        let mut results = Vec::new();
        for index in number * runs_per_schedule..(number + 1) * runs_per_schedule {
            while !ended.contains_key(&index) {
                let (index, attempts) = outcomes.next().await.ok_or("a run is missing")??;
                if let Some(result) = &attempts.result {
                    println!("{}:", labels[index]);
                    print_result(result);
                }
                ended.insert(index, attempts);
            }

            let attempts = ended.remove(&index).unwrap_or_default();
            all_jobs.insert(attempts.jobs.unwrap_or(jobs));
            results.extend(attempts.result);
            about.repeated.extend(attempts.repeated);
            about.failed.extend(attempts.failures);
        }

        // The reports show the systems in the same order for every schedule.
        results.sort_by_key(|run| {
            let workload = workloads.iter().position(|workload| *workload == run.workload);
            (workload, about.systems.iter().position(|system| system.name == run.target))
        });

        write_file(&runs_dir(&args.out, schedule).join("summary.json"), &to_json(&results)?)?;
        all_results.extend(results);
        about.schedules.push(schedule.to_string());
        about.machine = describe_machine(&all_jobs);

        // Update the page after every schedule, so that an interrupted comparison still has one.
        write_file(&args.out.join(COMPARISON_FILE), &to_json(&about)?)?;
        write_pages(&args.out, about.clone(), &all_results)?;
    }

    for failure in &about.failed {
        println!("did not finish: {failure}");
    }
    print_failures(&all_results);
    Ok(is_success(&about, &all_results))
}

/// Returns the indexes of the systems, in the order in which they start under the schedule with
/// this `number`. The order rotates with each scenario and each seed, because the first runs of a
/// group and the last ones can have a quieter machine.
fn starting_order(number: usize, scenarios: usize, systems: usize) -> impl Iterator<Item = usize> {
    let first = number / scenarios + number % scenarios;
    (first..first + systems).map(move |index| index % systems)
}

/// Saves `schedule` in `dir`. A resumed comparison must not change it, because the earlier results
/// in `dir` would no longer match.
fn write_schedule(dir: &Path, schedule: &Schedule, is_resumed: bool) -> Result<(), String> {
    let path = dir.join("schedule.txt");
    let text = schedule.to_string();
    if is_resumed && std::fs::read_to_string(&path).is_ok_and(|earlier| earlier != text) {
        return Err(format!(
            "--resume: {} has a different schedule; use the earlier --duration, --faults and \
             --nodes, or another --out",
            path.display()
        ));
    }
    write_file(&path, &text)
}

/// Returns the targets of the comparison. Each of them runs all of its workloads.
fn select_compared_systems(
    args: &RunArgs,
    workloads: &[Workload],
) -> Result<Vec<Arc<dyn System>>, String> {
    if !workloads.iter().all(|workload| COMPARED_WORKLOADS.contains(workload)) {
        return Err("--workload: a published comparison runs only registry and coordination".into());
    }

    let mut systems = Vec::new();
    for system in select_systems(&args.targets)? {
        let Some(workload) = workloads.iter().find(|workload| !system.runs(**workload)) else {
            systems.push(system);
            continue;
        };

        let reason = format!("{} lacks features that {} requires", system.name(), workload.name());
        if !args.targets.target.is_empty() {
            return Err(reason);
        }
        println!("skipping a target: {reason}");
    }
    Ok(systems)
}

/// Returns the directory of a comparison in `out` that has the runs under `schedule`.
fn runs_dir(out: &Path, schedule: &Schedule) -> PathBuf {
    match schedule.scenario {
        Scenario::Random => out.join(format!("seed-{}", schedule.seed)),
        named => out.join(format!("{named}-seed-{}", schedule.seed)),
    }
}

/// Writes the comparison page from the files in `dir`. Returns whether every run completed and all
/// guarantees held.
pub(super) fn write_comparison(dir: &Path) -> Result<bool, String> {
    let path = dir.join(COMPARISON_FILE);
    let with_path = |reason: String| format!("{}: {reason}", path.display());
    let text = std::fs::read_to_string(&path).map_err(|err| with_path(err.to_string()))?;
    let about: Comparison =
        serde_json::from_str(&text).map_err(|err| with_path(err.to_string()))?;

    let mut results = Vec::new();
    for schedule in &about.schedules {
        let schedule: Schedule = schedule.parse().map_err(with_path)?;
        results.extend(load_results(&runs_dir(dir, &schedule))?);
    }

    write_pages(dir, about.clone(), &results)?;
    Ok(is_success(&about, &results))
}

/// Writes the comparison page, the results file, the tables and the chart.
fn write_pages(dir: &Path, mut about: Comparison, results: &[RunResult]) -> Result<(), String> {
    about.sites = load_sites_results(dir)?;
    let page = dir.join("comparison.html");
    write_file(&page, &report::comparison(&about, results))?;
    println!("comparison: {}", page.display());

    let file = dir.join(RESULTS_FILE);
    write_file(&file, &Results::new(&about, results).to_lines().map_err(|err| err.to_string())?)?;
    render(&file)
}

/// Returns whether every run completed and all guarantees held.
fn is_success(about: &Comparison, results: &[RunResult]) -> bool {
    let runs = about.systems.len() * about.workloads.len().max(1) * about.schedules.len();
    results.len() == runs && results.iter().all(RunResult::is_success)
}

/// Writes the tables and the chart next to the results `file`.
pub(super) fn render(file: &Path) -> Result<(), String> {
    let with_path = |reason: String| format!("{}: {reason}", file.display());
    let text = std::fs::read_to_string(file).map_err(|err| with_path(err.to_string()))?;
    let results: Results = text.parse().map_err(with_path)?;

    let [tables, chart] = ["md", "svg"].map(|extension| file.with_extension(extension));
    write_file(&tables, &report::markdown(&results))?;
    write_file(&chart, &report::chart(&results))?;
    println!("tables: {}\nchart: {}", tables.display(), chart.display());
    Ok(())
}

fn describe_system(system: &dyn System) -> SystemInfo {
    SystemInfo {
        name: system.name(),
        version: system.version(),
        settings: system.settings(),
        consumer: system.consumer_rule().into(),
        needs_majority: system.needs_majority(),
    }
}

/// Returns the command that reproduces this invocation in a clone of the repository.
fn command_line(args: &RunArgs) -> Result<String, String> {
    let suite = current_exe()?;
    let profile = profile_flag(&suite);
    let roost_profile = profile_flag(args.targets.roost.as_deref().unwrap_or(&suite));

    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments = arguments.join(" ");
    Ok(format!("cargo build{roost_profile} && cargo run{profile} -p roost-jepsen -- {arguments}"))
}

/// Describes the machine. `jobs` has several values if a comparison was resumed with another one.
fn describe_machine(jobs: &BTreeSet<u8>) -> String {
    let jobs = jobs.iter().map(u8::to_string).collect::<Vec<_>>().join(" or ");
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    format!("All runs used one machine with {cores} cores, {jobs} at a time.")
}

/// Returns the results of the runs with two sites in `dir`, if there were any.
fn load_sites_results(dir: &Path) -> Result<Vec<SitesResult>, String> {
    let path = dir.join(SITES_FILE);
    if !path.is_file() {
        return Ok(Vec::new());
    }

    let text =
        std::fs::read_to_string(&path).map_err(|err| format!("{}: {err}", path.display()))?;
    serde_json::from_str(&text).map_err(|err| format!("{}: {err}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::{Scenario, starting_order, write_schedule};

    #[test]
    fn another_system_starts_first_in_each_scenario_and_with_each_seed() {
        let order = |number| starting_order(number, 3, 3).collect::<Vec<_>>();
        let rotations = [[0, 1, 2], [1, 2, 0], [2, 0, 1]];

        assert_eq!([0, 1, 2].map(order), rotations, "the scenarios of the first seed");
        assert_eq!([0, 3, 6].map(order), rotations, "the seeds of the first scenario");
    }

    #[test]
    fn a_resumed_comparison_cannot_change_the_schedule_of_its_results() {
        let dir = tempfile::tempdir().unwrap();
        let [earlier, longer] = [15_000, 20_000].map(|ms| Scenario::NoFaults.schedule(1, ms));
        write_schedule(dir.path(), &earlier, true).unwrap();

        assert!(write_schedule(dir.path(), &longer, true).unwrap_err().starts_with("--resume"));
        assert_eq!(write_schedule(dir.path(), &earlier, true), Ok(()));
        assert_eq!(write_schedule(dir.path(), &longer, false), Ok(()));
    }
}
