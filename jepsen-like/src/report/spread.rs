//! Aggregates the impact on callers over several seeds, and ranks the systems by it.

use super::comparison::SystemInfo;
use super::metrics::{METRICS, Metric, metrics_of};
use super::prose::{LAG_MS_MAX, as_strs, english_list, overload_warning};
use super::results::{Results, RunValues};
use crate::check::registry::Distribution;
use crate::schedule::Scenario;
use crate::workload::Workload;

/// The minimum number of runs per system for drawing a conclusion.
const RUNS_MIN: usize = 3;
/// The margin by which one system must beat another, in the unit of the metric. Lists are sampled
/// every 0.25 s, so a smaller difference can be an artifact.
const MARGIN_MIN: f64 = 0.25;

/// Where a system stands on one metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rank {
    /// It beats some other system, and none beats it.
    Best,
    /// Some other system beats it, and it beats none.
    Worst,
}

fn quoted(metric: &Metric) -> String {
    format!("“{}”", metric.name)
}

/// Joins `texts` into an English list.
fn join_list(texts: &[String]) -> String {
    english_list(&as_strs(texts))
}

fn run_label(RunValues { target, seed, scenario, workload, .. }: &RunValues) -> String {
    match workload {
        Workload::Registry => format!("{target} with seed {seed} ({scenario})"),
        other => format!("{target} with seed {seed} ({scenario}, {})", other.name()),
    }
}

/// Returns sentences about the runs that do not count, and about an overloaded machine.
pub(super) fn caveats(results: &Results) -> Vec<String> {
    let inconclusive = results.runs().filter(|run| run.is_inconclusive);
    let inconclusive: Vec<String> = inconclusive.map(run_label).collect();

    let mut sentences = Vec::new();
    if !inconclusive.is_empty() {
        let runs = results.runs().count();
        let count = inconclusive.len();
        let predicate =
            if count == 1 { "is inconclusive and is" } else { "are inconclusive and are" };
        let which = join_list(&inconclusive);
        sentences.push(format!("{count} of {runs} runs {predicate} excluded: {which}."));
    }

    let repeated: Vec<String> = results.repeated_runs().map(run_label).collect();
    if !repeated.is_empty() {
        sentences.push(format!(
            "Attempts whose timers fired more than {LAG_MS_MAX} ms late (p99) were repeated. They \
             are marked in the results file, and do not count: {}.",
            join_list(&repeated)
        ));
    }

    let failed = results.headers().flat_map(|header| &header.failed);
    sentences.extend(failed.map(|reason| format!("A run failed: {reason}.")));
    sentences.extend(overload_warning(results.runs().map(|run| run.lag_ms)));
    sentences
}

/// The values from all seeds of one scenario and workload, by metric and system.
pub(super) struct Spreads<'a> {
    /// The systems that ran the workload in the scenario.
    pub(super) systems: Vec<&'a SystemInfo>,
    workload: Workload,
    results: &'a Results,
    values: Vec<Vec<Distribution>>,
}

impl<'a> Spreads<'a> {
    pub(super) fn new(results: &'a Results, scenario: Scenario, workload: Workload) -> Spreads<'a> {
        let runs =
            results.runs().filter(|run| run.scenario == scenario && run.workload == workload);
        let mut systems = results.systems();
        systems.retain(|system| runs.clone().any(|run| run.target == system.name));

        let distribution = |metric: usize, system: &SystemInfo| {
            let runs = runs.clone().filter(|run| run.target == system.name && !run.is_inconclusive);
            Distribution::new(runs.filter_map(|run| run.values[metric]).collect())
        };

        let values = (0..METRICS.len())
            .map(|metric| systems.iter().map(|system| distribution(metric, system)).collect())
            .collect();
        Spreads { systems, workload, results, values }
    }

    /// Returns the workload's metrics, with the indexes that the other methods take. Those that no
    /// run in any scenario has measured are left out.
    pub(super) fn metrics(&self) -> impl Iterator<Item = (usize, &'static Metric)> {
        metrics_of(self.workload)
            .filter(|(index, _)| self.results.runs().any(|run| run.values[*index].is_some()))
    }

    pub(super) fn get(&self, metric: usize, system: usize) -> &Distribution {
        &self.values[metric][system]
    }

    /// Formats the median and the range of a system's values.
    pub(super) fn format_cell(&self, metric: usize, system: usize) -> String {
        let values = self.get(metric, system);
        let quantile = |fraction| values.quantile(fraction).unwrap_or(0.0);
        let [low, high] = [0.0, 1.0].map(|fraction| format!("{:.1}", quantile(fraction)));
        match values.median() {
            None => "—".to_owned(),
            Some(median) if low == high => format!("{median:.1}"),
            Some(median) => format!("{median:.1} ({low} to {high})"),
        }
    }

    /// Returns whether each of `systems` has enough runs to draw a conclusion.
    fn has_enough_runs(&self, metric: usize, systems: &[usize]) -> bool {
        systems.iter().all(|system| self.get(metric, *system).values.len() >= RUNS_MIN)
    }

    /// Returns whether the worst run of `system` is better than the best run of `other`.
    fn is_better(&self, metric: usize, system: usize, other: usize) -> bool {
        let range = |system| {
            let values = self.get(metric, system);
            Some((values.quantile(0.0)?, values.quantile(1.0)?))
        };
        let (Some((low, high)), Some((other_low, other_high))) = (range(system), range(other))
        else {
            return false;
        };
        if !self.has_enough_runs(metric, &[system, other]) {
            return false;
        }

        let is_higher_better = METRICS[metric].is_higher_better;
        let margin = if is_higher_better { low - other_high } else { other_low - high };
        margin > MARGIN_MIN
    }

    /// Returns the rank of `system`, or `None` if it is neither among the best nor among the worst.
    pub(super) fn rank(&self, metric: usize, system: usize) -> Option<Rank> {
        let others = || (0..self.systems.len()).filter(|other| *other != system);
        let beats = others().any(|other| self.is_better(metric, system, other));
        let is_beaten = others().any(|other| self.is_better(metric, other, system));
        match (beats, is_beaten) {
            (true, false) => Some(Rank::Best),
            (false, true) => Some(Rank::Worst),
            _ => None,
        }
    }

    /// Describes each system that has `rank`, with its values.
    fn describe_rank(&self, metric: usize, rank: Rank) -> Vec<String> {
        (0..self.systems.len())
            .filter(|system| self.rank(metric, *system) == Some(rank))
            .map(|system| self.describe_system(metric, system))
            .collect()
    }

    /// Formats the name of `system` with its median and range.
    fn describe_system(&self, metric: usize, system: usize) -> String {
        // The first word of the unit is enough in a sentence.
        let unit = METRICS[metric].unit.split(' ').next().unwrap_or_default();

        let values = self.get(metric, system);
        let low = values.quantile(0.0).unwrap_or(0.0);
        let high = values.quantile(1.0).unwrap_or(0.0);
        let median = values.median().unwrap_or(0.0);

        let median = format!("{median:.1} {unit}");
        let range =
            if low < high { format!(", from {low:.1} to {high:.1}") } else { String::new() };
        format!("{} ({}{range})", self.systems[system].name, median.trim_end())
    }

    /// Returns the conclusions from the runs, as sentences.
    pub(super) fn conclusions(&self) -> Vec<String> {
        let mut sentences = self.compare_kinds();

        let mut equal = Vec::new();
        let mut undecided = Vec::new();
        for (index, metric) in self.metrics() {
            let known =
                (0..self.systems.len()).filter(|system| self.has_enough_runs(index, &[*system]));
            let [best, worst] =
                [Rank::Best, Rank::Worst].map(|rank| self.describe_rank(index, rank));

            // A system is only ranked best if it clearly beats another one. If none does, either
            // the systems are tied or fewer than two of them have enough runs.
            if !best.is_empty() {
                let best = join_list(&best);
                let worst = join_list(&worst);
                sentences.push(format!("{}: best with {best}, worst with {worst}.", metric.name));
            } else if known.count() > 1 {
                equal.push(quoted(metric));
            } else {
                undecided.push(quoted(metric));
            }
        }

        if undecided.len() == self.metrics().count() {
            return vec![format!("Too few runs: a comparison needs {RUNS_MIN} seeds.")];
        }

        for (prefix, metrics) in [
            (
                "The systems differ by no more than the variation between seeds on these metrics",
                equal,
            ),
            ("There are too few runs to compare these metrics", undecided),
        ] {
            if !metrics.is_empty() {
                sentences.push(format!("{prefix}: {}.", join_list(&metrics)));
            }
        }
        sentences
    }

    /// Returns sentences about the metrics on which every AP registry beat every CP registry, and
    /// vice versa.
    fn compare_kinds(&self) -> Vec<String> {
        let systems_with = |needs_majority: bool| -> Vec<usize> {
            (0..self.systems.len())
                .filter(|index| self.systems[*index].needs_majority == needs_majority)
                .collect()
        };
        let cp = systems_with(true);
        let ap = systems_with(false);

        let known: Vec<usize> = (0..METRICS.len())
            .filter(|metric| {
                self.has_enough_runs(*metric, &cp) && self.has_enough_runs(*metric, &ap)
            })
            .collect();
        if cp.is_empty() || ap.is_empty() || known.is_empty() {
            return Vec::new();
        }

        let mut sentences = Vec::new();
        for (winners, losers, kind, other) in [(&ap, &cp, "AP", "CP"), (&cp, &ap, "CP", "AP")] {
            let won: Vec<String> = known
                .iter()
                .filter(|metric| self.all_beat(**metric, winners, losers))
                .map(|metric| quoted(&METRICS[*metric]))
                .collect();
            if won.is_empty() {
                sentences.push(format!(
                    "There was no metric on which every {kind} registry was better than \
                         every {other} registry."
                ));
            } else {
                sentences.push(format!(
                    "Every {kind} registry was better than every {other} registry on these \
                         metrics: {}.",
                    join_list(&won)
                ));
            }
        }
        sentences
    }

    /// Returns whether each of `winners` is better than each of `losers`.
    fn all_beat(&self, metric: usize, winners: &[usize], losers: &[usize]) -> bool {
        winners
            .iter()
            .all(|winner| losers.iter().all(|loser| self.is_better(metric, *winner, *loser)))
    }
}
