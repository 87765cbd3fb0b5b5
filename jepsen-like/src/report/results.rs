//! The results file of a comparison, which is small enough to keep in the repository. It has
//! everything that the table and the chart show, but no histories.
//!
//! The format is JSON Lines: a header, and then one line for each run. Results files can be
//! concatenated, which adds targets, scenarios or workloads to a comparison without repeating it.
//! A run replaces an earlier one of the same target, workload, scenario and seed.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::comparison::{Comparison, SystemInfo};
use super::metrics::METRICS;
use super::prose::has_late_timers;
use crate::judge::{CHANGES_LAST, LISTS_ADVANCE, LOST, NEVER_HIDDEN, NEVER_KEPT, ONE_PRIMARY};
use crate::run::RunResult;
use crate::schedule::Scenario;
use crate::workload::Workload;

/// The safety verdicts that the tables always show, with the workload that checks them.
const PROMISES: [(&str, Workload); 6] = [
    (LOST, Workload::Registry),
    (NEVER_KEPT, Workload::Registry),
    (NEVER_HIDDEN, Workload::Registry),
    (ONE_PRIMARY, Workload::Coordination),
    (CHANGES_LAST, Workload::Coordination),
    (LISTS_ADVANCE, Workload::Coordination),
];

/// The results of a comparison.
#[derive(Clone, Debug, PartialEq)]
pub struct Results {
    pub(super) batches: Vec<Batch>,
}

/// The results of one command.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Batch {
    pub(super) header: Header,
    pub(super) runs: Vec<RunValues>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) command: String,
    pub(super) machine: String,
    pub(super) systems: Vec<SystemInfo>,
    /// The verdicts that each system does not guarantee.
    unpromised: BTreeMap<String, BTreeSet<String>>,
    /// The runs that failed, with the reasons.
    pub(super) failed: Vec<String>,
    /// The names of the metrics, in the order of each run's values.
    metrics: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct RunValues {
    pub(super) scenario: Scenario,
    #[serde(default = "registry_workload")]
    pub(super) workload: Workload,
    pub(super) target: String,
    pub(super) seed: u64,
    /// The session timeout. Older results lack this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    timeout_ms: Option<u64>,
    pub(super) is_inconclusive: bool,
    /// Whether the run was repeated because its timers were late. Such a run does not count.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_repeated: bool,
    /// Whether the timers were later than the suite tolerates. Older results lack this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_late: bool,
    /// How late the clients' timers fired (p99).
    pub(super) lag_ms: f64,
    /// The names of the violated verdicts.
    violated: Vec<String>,
    pub(super) values: Vec<Option<f64>>,
}

fn registry_workload() -> Workload {
    Workload::Registry
}

impl RunValues {
    fn new(run: &RunResult) -> RunValues {
        let round = |value: f64| (value * 100.0).round() / 100.0;
        let violated = run.verdicts.iter().filter(|(_, verdict)| verdict.is_violated());
        RunValues {
            scenario: run.frame.scenario,
            workload: run.workload,
            target: run.target.clone(),
            seed: run.seed,
            timeout_ms: Some(run.frame.timeout_us / 1_000),
            is_inconclusive: run.is_inconclusive(),
            is_repeated: false,
            is_late: has_late_timers(run),
            lag_ms: run.lag_ms().round(),
            violated: violated.map(|(name, _)| name.clone()).collect(),
            values: METRICS.iter().map(|metric| metric.of(run).map(round)).collect(),
        }
    }
}

fn metric_names() -> Vec<String> {
    METRICS.iter().map(|metric| metric.name.to_owned()).collect()
}

impl Results {
    /// Reduces the `runs` of a comparison to their metrics and verdicts.
    pub fn new(about: &Comparison, runs: &[RunResult]) -> Results {
        let unpromised = runs.iter().map(|run| (run.target.clone(), run.unpromised.clone()));
        let header = Header {
            command: about.command.clone(),
            machine: about.machine.clone(),
            systems: about.systems.clone(),
            unpromised: unpromised.collect(),
            failed: about.failed.clone(),
            metrics: metric_names(),
        };

        let repeated = about.repeated.iter();
        let repeated = repeated.map(|run| RunValues { is_repeated: true, ..RunValues::new(run) });
        let mut runs: Vec<_> = runs.iter().map(RunValues::new).chain(repeated).collect();
        if about.has_schedule_file {
            for run in &mut runs {
                run.scenario = Scenario::Custom;
            }
        }
        Results { batches: vec![Batch { header, runs }] }
    }

    /// Returns the contents of the results file.
    pub fn to_lines(&self) -> serde_json::Result<String> {
        let mut text = String::new();
        for Batch { header, runs } in &self.batches {
            text += &(serde_json::to_string(header)? + "\n");
            for run in runs {
                text += &(serde_json::to_string(run)? + "\n");
            }
        }
        Ok(text)
    }

    /// Returns the runs, except those that were repeated.
    pub(super) fn runs(&self) -> impl Iterator<Item = &RunValues> + Clone {
        self.batches.iter().flat_map(|batch| &batch.runs).filter(|run| !run.is_repeated)
    }

    pub(super) fn repeated_runs(&self) -> impl Iterator<Item = &RunValues> {
        self.batches.iter().flat_map(|batch| &batch.runs).filter(|run| run.is_repeated)
    }

    pub(super) fn headers(&self) -> impl Iterator<Item = &Header> {
        self.batches.iter().map(|batch| &batch.header)
    }

    /// Returns each system as its first batch describes it. CP systems come first.
    pub(super) fn systems(&self) -> Vec<&SystemInfo> {
        let mut seen = BTreeSet::new();
        let systems = self.headers().flat_map(|header| &header.systems);
        let mut systems: Vec<_> = systems.filter(|system| seen.insert(&system.name)).collect();
        systems.sort_by_key(|system| !system.needs_majority);
        systems
    }

    /// Returns whether any run has measured lookups. Older runs have not.
    pub(super) fn has_lookups(&self) -> bool {
        let mut values = self.runs().flat_map(|run| run.values.iter().zip(&METRICS));
        values.any(|(value, metric)| value.is_some() && metric.is_about_lookups())
    }

    pub(super) fn scenarios(&self) -> BTreeSet<Scenario> {
        self.runs().map(|run| run.scenario).collect()
    }

    /// Returns the workloads that ran in `scenario`.
    pub(super) fn workloads(&self, scenario: Scenario) -> BTreeSet<Workload> {
        self.runs().filter(|run| run.scenario == scenario).map(|run| run.workload).collect()
    }

    /// Returns the safety verdicts of the workloads that ran, and any other that a run violated.
    pub(super) fn promises(&self) -> BTreeSet<&str> {
        let has_run = |workload| self.runs().any(|run| run.workload == workload);
        let checked = PROMISES.into_iter().filter(|(_, workload)| has_run(*workload));
        let violated = self.runs().flat_map(|run| &run.violated).map(String::as_str);
        violated.chain(checked.map(|(name, _)| name)).collect()
    }

    /// Describes how many runs of `target` violated `promise`, out of those that checked it.
    pub(super) fn format_violations(&self, promise: &str, target: &str) -> String {
        let only = PROMISES.into_iter().find(|(name, _)| *name == promise);
        let checks = |run: &RunValues| only.is_none_or(|(_, workload)| run.workload == workload);
        let runs: Vec<_> = self.runs().filter(|run| run.target == target && checks(run)).collect();
        if runs.is_empty() {
            return "—".to_owned();
        }

        let violated = runs.iter().filter(|run| run.violated.iter().any(|name| name == promise));
        let mut unpromised = self.headers().filter_map(|header| header.unpromised.get(target));
        let is_unpromised = unpromised.any(|names| names.contains(promise));
        let remark = if is_unpromised { " (not guaranteed)" } else { "" };
        format!("{} of {}{remark}", violated.count(), runs.len())
    }
}

impl FromStr for Results {
    type Err = String;

    fn from_str(text: &str) -> Result<Results, String> {
        let mut batches: Vec<Batch> = Vec::new();
        // The number of values in each run of the current batch.
        let mut values = 0;

        for (number, line) in (1..).zip(text.lines()) {
            let with_line = |err: serde_json::Error| format!("line {number}: {err}");
            let object: serde_json::Value = serde_json::from_str(line).map_err(with_line)?;

            if let Some(batch) = batches.last_mut().filter(|_| object.get("metrics").is_none()) {
                let mut run: RunValues = serde_json::from_value(object).map_err(with_line)?;
                if run.values.len() != values {
                    return Err(format!("line {number}: expected {values} values"));
                }
                run.values.resize(METRICS.len(), None);
                batch.runs.push(run);
            } else {
                // An older file lacks the metrics that have been appended since.
                let header: Header = serde_json::from_value(object).map_err(with_line)?;
                if !metric_names().starts_with(&header.metrics) {
                    return Err(
                        "the results have different metrics than this version of the suite".into(),
                    );
                }
                values = header.metrics.len();
                let header = Header { metrics: metric_names(), ..header };
                batches.push(Batch { header, runs: Vec::new() });
            }
        }

        if batches.is_empty() {
            return Err("the file is empty".into());
        }

        let results = Results { batches: without_replaced_runs(batches) };
        check_timeouts(&results)?;
        Ok(results)
    }
}

/// Keeps only the last run of each target, workload, scenario and seed. A batch whose runs have all
/// been replaced is dropped with them.
fn without_replaced_runs(mut batches: Vec<Batch>) -> Vec<Batch> {
    let mut seen = BTreeSet::new();

    batches.reverse();
    batches.retain_mut(|Batch { runs, .. }| {
        let was_empty = runs.is_empty();
        runs.reverse();
        runs.retain(|run| {
            seen.insert((run.target.clone(), run.workload, run.scenario, run.seed, run.is_repeated))
        });
        runs.reverse();
        was_empty || !runs.is_empty()
    });
    batches.reverse();
    batches
}

/// Fails if runs that share a median had different session timeouts.
fn check_timeouts(results: &Results) -> Result<(), String> {
    let mut timeouts_ms = BTreeMap::new();
    for RunValues { target, workload, scenario, timeout_ms, .. } in results.runs() {
        let Some(timeout_ms) = timeout_ms else { continue };
        let first_ms = *timeouts_ms.entry((target, workload, scenario)).or_insert(timeout_ms);
        if first_ms != timeout_ms {
            return Err(format!(
                "the runs of {target} in the scenario {scenario} have different session timeouts \
                 ({first_ms} ms and {timeout_ms} ms); keep them in separate files"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::metrics::{METRICS, metrics_of};
    use super::super::tests::{coordination_result, result, system};
    use super::super::{Comparison, chart, markdown};
    use super::{LOST, Results, Scenario, Workload};
    use crate::check::Verdict;
    use crate::check::lookups::tests::two_nodes;

    /// Returns results in which `cp` has fewer failed calls in one scenario, and more in another.
    fn results() -> Results {
        let mut runs = Vec::new();
        for (scenario, target, failed) in [
            (Scenario::ZoneCut, "cp", [10, 20, 60]),
            (Scenario::ZoneCut, "ap", [100, 200, 300]),
            (Scenario::QuorumLoss, "cp", [500, 500, 500]),
            (Scenario::QuorumLoss, "ap", [0, 0, 0]),
        ] {
            for (seed, failed_first) in (1..).zip(failed) {
                let mut run = result(target, failed_first, &[]);
                run.seed = seed;
                run.frame.scenario = scenario;
                runs.push(run);
            }
        }
        let last = runs.last_mut().unwrap();
        last.verdicts.insert(LOST.into(), Verdict::from_violations(vec!["p1".into()]));
        last.unpromised.insert(LOST.into());

        let systems = vec![system("cp", true), system("ap", false)];
        Results::new(&Comparison { systems, ..Comparison::default() }, &runs)
    }

    #[test]
    fn the_table_has_every_measured_metric_of_each_scenario_with_its_spread() {
        let table = markdown(&results());
        for row in [
            "| Calls fail on the first attempt, % | **2.0 (1.0 to 6.0)** | *20.0 (10.0 to 30.0)* |",
            "| Calls fail on the first attempt, % | *50.0* | **0.0** |",
            "| no acknowledged registration is lost | 0 of 6 | 1 of 6 (not guaranteed) |",
        ] {
            assert!(table.contains(row), "{row} is missing: {table}");
        }

        for (index, metric) in metrics_of(Workload::Registry) {
            let row = format!("| {}, {} |", metric.name, metric.unit);
            let is_measured = results().runs().any(|run| run.values[index].is_some());
            let expected = if is_measured { 2 } else { 0 };
            assert_eq!(table.matches(&row).count(), expected, "{row}");
        }
    }

    #[test]
    fn a_repeated_run_is_kept_and_marked_but_does_not_count() {
        let systems = vec![system("cp", true)];
        let repeated = vec![result("cp", 900, &[])];
        let about = Comparison { systems, repeated, ..Comparison::default() };
        let text = Results::new(&about, &[result("cp", 10, &[])]).to_lines().unwrap();
        assert_eq!(text.matches(r#""is_repeated":true"#).count(), 1, "{text}");

        let tables = markdown(&text.parse().unwrap());
        for part in [
            "| Calls fail on the first attempt, % | 1.0 |",
            "| no acknowledged registration is lost | 0 of 1 |",
            "do not count: cp with seed 7 (random).",
            "| cp | <none> | The rule of cp. |",
        ] {
            assert!(tables.contains(part), "{part} is missing: {tables}");
        }
    }

    #[test]
    fn a_run_replaces_an_earlier_one_with_the_same_seed() {
        let text = results().to_lines().unwrap();
        assert_eq!(text.repeat(3).parse(), Ok(results()));

        let later = text.replace(r#""timeout_ms":3000"#, r#""timeout_ms":4000"#);
        assert_eq!((text + &later).parse::<Results>().unwrap(), later.parse().unwrap());
    }

    #[test]
    fn runs_with_different_timeouts_do_not_share_a_median() {
        let mut results = results();
        results.batches[0].runs[1].timeout_ms = Some(4_000);

        let reason = results.to_lines().unwrap().parse::<Results>().unwrap_err();
        assert!(reason.contains("3000 ms and 4000 ms"), "{reason}");
    }

    #[test]
    fn a_tiny_difference_decides_nothing() {
        let mut results = results();
        for run in &mut results.batches[0].runs {
            run.values[0] = Some(if run.target == "cp" { 0.01 } else { 0.02 });
        }
        assert!(markdown(&results).contains("| Calls fail after two retries, % | 0.0 | 0.0 |"));
    }

    #[test]
    fn the_published_tables_and_chart_match_their_results() {
        let read = |extension: &str| {
            let path = format!("{}/../benchmarks/FAULTS.{extension}", env!("CARGO_MANIFEST_DIR"));
            std::fs::read_to_string(path).unwrap()
        };

        let results: Results = read("jsonl").parse().unwrap();
        let is_current = markdown(&results) == read("md") && chart(&results) == read("svg");
        assert!(is_current, "run `roost-jepsen render benchmarks/FAULTS.jsonl`");
    }

    #[test]
    fn a_later_comparison_adds_its_workload_to_the_tables_and_both_sides_to_the_chart() {
        let mut runs = [coordination_result("cp", 0.0), coordination_result("ap", 7.0)];
        for run in &mut runs {
            run.frame.scenario = Scenario::ZoneCut;
        }
        let mut systems = vec![system("cp", true), system("ap", false)];
        systems[0].version = "2.0".into();
        let later = Results::new(&Comparison { systems, ..Comparison::default() }, &runs);
        let text = results().to_lines().unwrap() + &later.to_lines().unwrap();
        let both: Results = text.parse().unwrap();

        let tables = markdown(&both);
        for part in [
            "| Calls fail on the first attempt, % | *50.0* | **0.0** |",
            "| A shard has two primaries, s per shard | 0.0 | 7.0 |",
            "| no acknowledged registration is lost | 0 of 6 |",
            "| no shard has two primaries | 0 of 1 |",
            "cp 2.0 and ap 1.0",
        ] {
            assert_eq!(tables.matches(part).count(), 1, "{part}: {tables}");
        }

        let chart = chart(&both);
        assert!(chart.contains(">calls<") && chart.contains("ap: 7.0"), "{chart}");
        assert!(!chart.contains("quorum-loss"), "only one side was measured there: {chart}");
    }

    #[test]
    fn a_file_without_the_newer_metrics_has_no_values_for_them() {
        let header = r#"{"command":"","machine":"","systems":[],"unpromised":{},"failed":[],
            "metrics":["Calls fail after two retries"]}"#;
        let run = r#"{"scenario":"random","target":"cp","seed":1,"is_inconclusive":false,
            "lag_ms":1.0,"violated":[],"values":[2.5]}"#;
        let text = [header, run].map(|line| line.replace('\n', "")).join("\n");

        let results: Results = text.parse().unwrap();
        let run = results.runs().next().unwrap();
        assert_eq!(run.workload, Workload::Registry);
        assert_eq!((run.values[0], run.values[METRICS.len() - 1]), (Some(2.5), None));
    }

    #[test]
    fn lookups_appear_only_for_the_runs_that_measured_them() {
        assert!(!chart(&results()).contains("Lookups"));

        // Like r-nacos, `ap` does not run the coordination workload.
        let mut ap = result("ap", 0, &[]);
        ap.measures.as_mut().unwrap().lookups = Some(two_nodes(&ap.bands, 0));
        let runs = [result("cp", 0, &[]), coordination_result("cp", 0.0), ap];
        let systems = vec![system("cp", true), system("ap", false)];
        let results = Results::new(&Comparison { systems, ..Comparison::default() }, &runs);

        assert!(markdown(&results).contains("| Lookups are refused, % | — | 7.5 |"));
        let chart = chart(&results);
        assert!(chart.contains("ap: 7.5") && chart.contains("ap: 6.0"), "{chart}");
    }

    #[test]
    fn zero_has_no_sign() {
        let mut run = result("cp", 0, &[]);
        run.measures.as_mut().unwrap().callers.different_percent = -0.0;

        let text = Results::new(&Comparison::default(), &[run]).to_lines().unwrap();
        assert!(!text.contains("-0.0"), "{text}");
    }

    #[test]
    fn the_chart_shows_each_scenario_with_medians_and_ranges() {
        let chart = chart(&results());
        for part in ["zone-cut", "quorum-loss", "cp: 2.0 (1.0 to 6.0)", "cp: 50.0"] {
            assert!(chart.contains(part), "{part} is missing: {chart}");
        }
        assert!(!chart.contains("NaN"), "{chart}");
    }

    #[test]
    fn results_round_trip_through_their_file_unless_the_metrics_have_changed() {
        let text = results().to_lines().unwrap();
        assert_eq!(text.parse(), Ok(results()));

        let renamed = text.replace(METRICS[0].name, "Something else");
        assert!(renamed.parse::<Results>().unwrap_err().contains("different metrics"));
        let longer = text.replace("\"values\":[", "\"values\":[1,");
        assert!(longer.parse::<Results>().unwrap_err().starts_with("line 2: "));
    }
}
