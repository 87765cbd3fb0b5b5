//! The results file of a comparison, which is small enough to keep in the repository. It has
//! everything that the table and the chart show, but no histories.
//!
//! The format is JSON Lines: a header, and then one line for each run.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::comparison::{Comparison, SystemInfo};
use super::metrics::METRICS;
use crate::judge::{LOST, NEVER_HIDDEN, NEVER_KEPT};
use crate::run::RunResult;
use crate::schedule::Scenario;

/// The results of a comparison.
#[derive(Clone, Debug, PartialEq)]
pub struct Results {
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
    pub(super) target: String,
    pub(super) seed: u64,
    pub(super) is_inconclusive: bool,
    /// How late the clients' timers fired (p99).
    pub(super) lag_ms: f64,
    /// The names of the violated verdicts.
    violated: Vec<String>,
    pub(super) values: Vec<Option<f64>>,
}

impl RunValues {
    fn new(run: &RunResult) -> RunValues {
        let round = |value: f64| (value * 100.0).round() / 100.0;
        let violated = run.verdicts.iter().filter(|(_, verdict)| verdict.is_violated());
        RunValues {
            scenario: run.frame.scenario,
            target: run.target.clone(),
            seed: run.seed,
            is_inconclusive: run.is_inconclusive(),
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
        Results { header, runs: runs.iter().map(RunValues::new).collect() }
    }

    /// Returns the contents of the results file.
    pub fn to_lines(&self) -> serde_json::Result<String> {
        let mut text = serde_json::to_string(&self.header)? + "\n";
        for run in &self.runs {
            text += &serde_json::to_string(run)?;
            text += "\n";
        }
        Ok(text)
    }

    pub(super) fn scenarios(&self) -> BTreeSet<Scenario> {
        self.runs.iter().map(|run| run.scenario).collect()
    }

    /// Returns the safety verdicts of the registry workload, and any other that a run violated.
    pub(super) fn promises(&self) -> BTreeSet<&str> {
        let violated = self.runs.iter().flat_map(|run| &run.violated).map(String::as_str);
        violated.chain([LOST, NEVER_KEPT, NEVER_HIDDEN]).collect()
    }

    /// Describes how many runs of `target` violated `promise`.
    pub(super) fn format_violations(&self, promise: &str, target: &str) -> String {
        let runs = self.runs.iter().filter(|run| run.target == target);
        let violated = runs.clone().filter(|run| run.violated.iter().any(|name| name == promise));

        let unpromised = self.header.unpromised.get(target);
        let is_unpromised = unpromised.is_some_and(|names| names.contains(promise));
        let remark = if is_unpromised { " (not guaranteed)" } else { "" };
        format!("{} of {}{remark}", violated.count(), runs.count())
    }
}

impl FromStr for Results {
    type Err = String;

    fn from_str(text: &str) -> Result<Results, String> {
        let mut lines = text.lines();
        let header: Header = serde_json::from_str(lines.next().unwrap_or_default())
            .map_err(|err| format!("line 1: {err}"))?;
        if header.metrics != metric_names() {
            return Err("the results have different metrics than this version of the suite".into());
        }

        let mut runs = Vec::new();
        for (number, line) in (2..).zip(lines) {
            let run: RunValues =
                serde_json::from_str(line).map_err(|err| format!("line {number}: {err}"))?;
            if run.values.len() != METRICS.len() {
                return Err(format!("line {number}: expected {} values", METRICS.len()));
            }
            runs.push(run);
        }
        Ok(Results { header, runs })
    }
}

#[cfg(test)]
mod tests {
    use super::super::metrics::METRICS;
    use super::super::tests::{result, system};
    use super::super::{Comparison, chart, markdown};
    use super::{LOST, Results, Scenario};
    use crate::check::Verdict;

    /// Returns results in which `cp` has fewer failed calls in one scenario, and more in another.
    fn results() -> Results {
        let mut runs = Vec::new();
        for (scenario, target, failed) in [
            (Scenario::ZoneCut, "cp", [10, 20, 60]),
            (Scenario::ZoneCut, "ap", [100, 200, 300]),
            (Scenario::QuorumLoss, "cp", [500, 500, 500]),
            (Scenario::QuorumLoss, "ap", [0, 0, 0]),
        ] {
            for failed_first in failed {
                let mut run = result(target, failed_first, &[]);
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
    fn the_table_has_every_metric_of_each_scenario_with_its_spread() {
        let table = markdown(&results());
        for row in [
            "| Calls fail on the first attempt, % | **2.0 (1.0 to 6.0)** | *20.0 (10.0 to 30.0)* |",
            "| Calls fail on the first attempt, % | *50.0* | **0.0** |",
            "| no acknowledged registration is lost | 0 of 6 | 1 of 6 (not guaranteed) |",
        ] {
            assert!(table.contains(row), "{row} is missing: {table}");
        }

        for metric in &METRICS {
            let row = format!("| {}, {} |", metric.name, metric.unit);
            assert_eq!(table.matches(&row).count(), 2, "{row}");
        }
    }

    #[test]
    fn a_tiny_difference_decides_nothing() {
        let mut results = results();
        for run in &mut results.runs {
            run.values[0] = Some(if run.target == "cp" { 0.01 } else { 0.02 });
        }
        assert!(markdown(&results).contains("| Calls fail after two retries, % | 0.0 | 0.0 |"));
    }

    #[test]
    fn the_published_tables_and_chart_match_their_results() {
        let read = |extension: &str| {
            let path = format!("{}/../docs/FAULTS.{extension}", env!("CARGO_MANIFEST_DIR"));
            std::fs::read_to_string(path).unwrap()
        };

        let results: Results = read("jsonl").parse().unwrap();
        let is_current = markdown(&results) == read("md") && chart(&results) == read("svg");
        assert!(is_current, "run `roost-jepsen render docs/FAULTS.jsonl`");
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
