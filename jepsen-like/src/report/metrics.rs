//! The metrics by which registries are compared.
//!
//! Those of the registry workload are defined by what the processes did, and never by what a
//! registry acknowledged or promised. A registry's own promises are judged separately, as verdicts.
//! The lookups are the exception: they show whether reads reflect what was acknowledged.
//! Those of the coordination workload are the figures that `judge` has computed.

use crate::check::lookups::{Freshness, LookupCounts, Lookups};
use crate::check::registry::{Distribution, Measures, ResponseCounts};
use crate::judge::figures;
use crate::run::RunResult;
use crate::workload::Workload;

/// One aspect of the impact on callers, by which systems are compared.
pub(super) struct Metric {
    /// The metric's name, phrased as the start of a sentence.
    pub(super) name: &'static str,
    pub(super) unit: &'static str,
    pub(super) is_higher_better: bool,
    /// The heading of the metric's column in a chart of the registry workload or of lookups.
    pub(super) heading: Option<&'static str>,
    /// How the metric appears where availability is set beside consistency.
    summary: Option<Summary>,
    source: Source,
}

/// The short names of a metric that sums up availability or consistency.
#[derive(Clone, Copy)]
pub(super) struct Summary {
    pub(super) aspect: Aspect,
    /// The heading of the metric's column in the chart, on one or two lines.
    pub(super) heading: &'static str,
    /// What the metric counts, as in "had more failed calls".
    pub(super) noun: &'static str,
}

/// The two sides of the choice between CP and AP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aspect {
    Availability,
    Consistency,
}

enum Source {
    /// The measures of the registry workload.
    Measures(Value),
    /// The lookups of the registry workload, which older runs lack.
    Lookups(fn(&Lookups) -> Option<f64>),
    /// The figure of the coordination workload that has this name.
    Figure(&'static str),
}

type Value = fn(&RunResult, &Measures) -> Option<f64>;

impl Metric {
    const fn in_chart(self, heading: &'static str) -> Metric {
        Metric { heading: Some(heading), ..self }
    }

    const fn sums_up(self, aspect: Aspect, heading: &'static str, noun: &'static str) -> Metric {
        Metric { summary: Some(Summary { aspect, heading, noun }), ..self }
    }

    pub(super) fn is_about_lookups(&self) -> bool {
        matches!(self.source, Source::Lookups(_))
    }

    /// Returns the workload that measures this metric.
    pub(super) fn workload(&self) -> Workload {
        match self.source {
            Source::Measures(_) | Source::Lookups(_) => Workload::Registry,
            Source::Figure(_) => Workload::Coordination,
        }
    }

    /// Returns the metric's value in `run`, or `None` if the run had no occasion to measure it.
    pub(super) fn of(&self, run: &RunResult) -> Option<f64> {
        match self.source {
            // An empty sum is a negative zero, which would be printed with its sign.
            Source::Measures(value) => value(run, run.measures.as_ref()?).map(f64::abs),
            Source::Lookups(value) => value(run.measures.as_ref()?.lookups.as_ref()?),
            Source::Figure(name) => run.figures.get(name).copied(),
        }
    }
}

const fn cost(name: &'static str, unit: &'static str, value: Value) -> Metric {
    let source = Source::Measures(value);
    Metric { name, unit, is_higher_better: false, heading: None, summary: None, source }
}

const fn success_rate(name: &'static str, value: Value) -> Metric {
    Metric { is_higher_better: true, ..cost(name, "%", value) }
}

const fn lookups(
    name: &'static str,
    unit: &'static str,
    value: fn(&Lookups) -> Option<f64>,
) -> Metric {
    let source = Source::Lookups(value);
    Metric { name, unit, is_higher_better: false, heading: None, summary: None, source }
}

const fn figure(name: &'static str, unit: &'static str, figure: &'static str) -> Metric {
    let source = Source::Figure(figure);
    Metric { name, unit, is_higher_better: false, heading: None, summary: None, source }
}

/// Returns the metrics that `workload` measures, with their indexes in [`METRICS`].
pub(super) fn metrics_of(workload: Workload) -> impl Iterator<Item = (usize, &'static Metric)> {
    METRICS.iter().enumerate().filter(move |(_, metric)| metric.workload() == workload)
}

/// Returns the metrics that sum up availability and consistency, with their indexes in [`METRICS`].
pub(super) fn summary_metrics() -> impl Iterator<Item = (usize, &'static Metric, Summary)> {
    METRICS.iter().enumerate().filter_map(|(index, metric)| Some((index, metric, metric.summary?)))
}

fn seconds(ms: Option<f64>) -> Option<f64> {
    ms.map(|ms| ms / 1e3)
}

fn longest_seconds(times: &Distribution) -> Option<f64> {
    seconds(times.quantile(1.0))
}

fn percent(part: u64, total: u64) -> Option<f64> {
    (total > 0).then(|| part as f64 * 100.0 / total as f64)
}

fn share(counts: &LookupCounts, freshness: Freshness) -> Option<f64> {
    percent(counts.get(freshness), counts.total())
}

pub(super) fn success_percent((successes, total): ResponseCounts) -> Option<f64> {
    percent(successes.into(), total.into())
}

pub(super) fn wrongly_listed_seconds(measures: &Measures) -> f64 {
    measures.ghost_provider_seconds + measures.unreachable_provider_seconds
}

/// Returns how long the lists took to become correct, or the rest of the run if they never did.
fn recovery_seconds(run: &RunResult, measures: &Measures) -> Option<f64> {
    let rest_ms = run.frame.end_us.saturating_sub(run.frame.healed_us) as f64 / 1e3;
    seconds((!run.bands.is_empty()).then(|| measures.converged_ms.unwrap_or(rest_ms)))
}

/// The name of the metric that only AP registries have.
pub(super) const UNGUARDED: &str = "A shard has two primaries without the majority rule";

/// The metrics that are compared, in page order.
pub(super) static METRICS: [Metric; 35] = [
    cost("Calls fail after two retries", "%", |_, it| percent(it.failed_all, it.calls))
        .in_chart("Failed after retries")
        .sums_up(Aspect::Availability, "Failed\ncalls", "failed calls"),
    cost("Calls fail on the first attempt", "%", |_, it| percent(it.failed_first, it.calls))
        .in_chart("Failed first attempts"),
    cost("Live providers are missing", "s per consumer", |_, it| Some(it.missing_provider_seconds))
        .in_chart("Live but missing"),
    cost("Providers are wrongly listed", "s per consumer", |_, it| {
        Some(wrongly_listed_seconds(it))
    })
    .in_chart("Wrongly listed")
    .sums_up(Aspect::Availability, "Wrongly\nlisted", "wrongly listed providers"),
    cost("Dead providers are listed", "s per consumer", |_, it| Some(it.ghost_provider_seconds)),
    cost("The longest time that a live provider is missing", "s", |_, it| {
        longest_seconds(&it.callers.missing_ms).or(Some(0.0))
    }),
    cost("A crashed provider stays listed", "s", |_, it| seconds(it.callers.crashed_ms.median())),
    cost("A hung provider stays listed", "s", |_, it| seconds(it.callers.hung_ms.median())),
    cost("The longest time that a dead provider stays listed", "s", |_, it| {
        let times = [&it.callers.crashed_ms, &it.callers.hung_ms];
        times.into_iter().filter_map(longest_seconds).reduce(f64::max)
    }),
    cost("Two consumers have different lists", "% of the time", |_, it| {
        Some(it.callers.different_percent)
    }),
    cost("Two consumers disagree for", "s (p99)", |_, it| {
        seconds(it.callers.different_ms.quantile(0.99)).or(Some(0.0))
    }),
    cost("Lists stay wrong after the last fault", "s", recovery_seconds),
    cost("Live providers are missing at the end", "providers per consumer", |_, it| {
        it.missing.last().copied()
    }),
    cost("Dead providers are listed at the end", "providers per consumer", |_, it| {
        it.ghosts.last().copied()
    }),
    success_rate("A node without a quorum accepts registrations", |_, it| {
        success_percent(it.without_quorum.writes)
    })
    .in_chart("Writes without a quorum"),
    success_rate("A node without a quorum serves lists", |_, it| {
        success_percent(it.without_quorum.lists)
    }),
    success_rate("A node without a quorum accepts subscriptions", |_, it| {
        success_percent(it.without_quorum.subscribes)
    }),
    success_rate("A node with a quorum accepts registrations during faults", |_, it| {
        success_percent(it.with_quorum.writes)
    }),
    success_rate("A node with a quorum serves lists during faults", |_, it| {
        success_percent(it.with_quorum.lists)
    }),
    success_rate("A node with a quorum accepts subscriptions during faults", |_, it| {
        success_percent(it.with_quorum.subscribes)
    }),
    figure("A shard has no primary", "s per shard", figures::NO_PRIMARY).sums_up(
        Aspect::Availability,
        "No\nprimary",
        "time without a primary",
    ),
    figure("The operator's changes fail", "%", figures::FAILED).sums_up(
        Aspect::Availability,
        "Failed\nchanges",
        "failed changes",
    ),
    figure("A shard has two primaries", "s per shard", figures::TWO_PRIMARIES).sums_up(
        Aspect::Consistency,
        "Two\nprimaries",
        "time with two primaries",
    ),
    figure(UNGUARDED, "s per shard", figures::UNGUARDED).sums_up(
        Aspect::Consistency,
        "Same, with no\nmajority rule",
        "time with two unguarded primaries",
    ),
    figure("Acknowledged changes are lost or undone", "%", figures::LOST).sums_up(
        Aspect::Consistency,
        "Lost\nchanges",
        "lost changes",
    ),
    figure("A consumer's list goes back to an older state", "times", figures::REGRESSIONS).sums_up(
        Aspect::Consistency,
        "Lists that\ngo back",
        "lists that went back",
    ),
    cost("Calls fail although failing providers are avoided", "%", |_, it| {
        percent(it.callers.avoiding_failed, it.callers.avoiding_calls)
    }),
    Metric {
        is_higher_better: true,
        ..lookups("Lookups are current", "%", |it| share(&it.periodic, Freshness::Current))
    }
    .in_chart("Current"),
    lookups("Lookups are marked as stale", "%", |it| share(&it.periodic, Freshness::MarkedStale))
        .in_chart("Marked\nas stale"),
    lookups("Lookups are silently stale", "%", |it| share(&it.periodic, Freshness::SilentlyStale))
        .in_chart("Silently\nstale")
        .sums_up(Aspect::Consistency, "Silently\nstale", "silently stale lookups"),
    lookups("Lookups are refused", "%", |it| share(&it.periodic, Freshness::Refused))
        .in_chart("Refused")
        .sums_up(Aspect::Availability, "Refused", "refused lookups"),
    lookups("Lookups just after a change are silently stale", "%", |it| {
        share(&it.after_change, Freshness::SilentlyStale)
    })
    .in_chart("Silently stale just\nafter a change"),
    lookups("The longest time until the nodes agree after a fault", "s", |it| {
        longest_seconds(&it.agreement_ms)
    })
    .in_chart("Time to agree\nafter a fault"),
    cost("A new provider is not yet listed", "s", |_, it| seconds(it.callers.new_ms.median())),
    cost("A provider that has shut down stays listed", "s", |_, it| {
        seconds(it.callers.left_ms.median())
    }),
];

#[cfg(test)]
mod tests;
