//! Measures how a registry of any kind behaves under the registry workload.
//!
//! These are measurements, not verdicts. An AP registry is expected to serve stale lists, and a CP
//! registry to reject requests. The report shows both.
//!
//! Definitions:
//!
//! - A provider is *serving* from its `Up` event to its `Down` event.
//! - A provider is *missing* if it serves, the consumer can reach it, and the consumer's list lacks
//!   it. A provider that is shutting down is never missing.
//! - A provider is *wrongly listed* if it is listed, but does not serve (a *ghost*) or the consumer
//!   cannot reach it.
//!
//! These depend only on the processes and the faults (`truth`). What a registry has promised is a
//! separate question, which `listing` answers.
//!
//! | measure | definition |
//! |---|---|
//! | failed calls | calls whose first attempt failed, and calls whose retries failed too, which is what users notice |
//! | ghosts, missing | the count per consumer over time, and its integral in provider-seconds |
//! | stale reads | lists that lacked a registered provider that belonged in them or contained a deregistered one, and how stale they were |
//! | availability | the share of requests with a response, per second, by node, by site and by kind (writes, reads, subscriptions) |
//! | with and without a quorum | the share of probes that succeeded, among those that started and ended on one side of an outage |
//! | convergence | the time from the end of the last fault until every consumer's list is correct and stays correct |
//! | notification | the time from the acknowledgement of a change until a consumer has it |
//! | detection | the time from a crash until a consumer no longer lists the provider |
//! | callers | see `callers` |
//! | lookups | see `lookups` |
//!
//! Runs in O(events · providers). A run has thousands of events and tens of providers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::callers::{self, CallerImpact};
use super::conditions::Side;
use super::listing::find_lost;
use super::lookups::{self, Lookups};
use super::truth::{Entry, Truth};
use super::views::{self, ConsumerView};
use crate::fault::FaultSpan;
use crate::history::registry::{Event, RequestKind, RequestOutcome, StopReason, TimedEvent};
use crate::schedule::Scenario;

/// The sampling interval of the curves.
pub const CURVE_STEP_US: u64 = 250_000;

/// The timing and size of a run, which are needed to interpret its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunInfo {
    /// When the workload started.
    pub start_us: u64,
    /// Until when the clients were starting. No provider counts as missing before then, because
    /// that would measure how long the servers take to warm up.
    #[serde(default)]
    pub warm_us: u64,
    /// When the last fault ended.
    pub healed_us: u64,
    /// When the workload ended.
    pub end_us: u64,
    /// The session timeout.
    pub timeout_us: u64,
    /// The number of consumers. They are numbered from 0.
    pub consumers: u32,
    /// The number of nodes. They are numbered from 1.
    pub nodes: u8,
    /// The scenario, which determines where the consumers are.
    #[serde(default)]
    pub scenario: Scenario,
}

impl RunInfo {
    /// Returns the site of `consumer`.
    pub fn site_of(&self, consumer: u32) -> u8 {
        self.scenario.consumer_site().unwrap_or((consumer % u32::from(self.nodes)) as u8 + 1)
    }
}

/// A set of samples, for computing quantiles.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Distribution {
    /// The samples, in ascending order.
    pub values: Vec<f64>,
}

impl Distribution {
    /// Creates a distribution from unsorted samples.
    pub fn new(mut values: Vec<f64>) -> Distribution {
        values.sort_by(f64::total_cmp);
        Distribution { values }
    }

    /// Returns the quantile at `fraction` (0 to 1), or `None` if there are no samples.
    pub fn quantile(&self, fraction: f64) -> Option<f64> {
        let last = self.values.len().checked_sub(1)?;
        let index = (fraction * last as f64).round() as usize;
        self.values.get(index.min(last)).copied()
    }

    /// Returns the median. For an even number of samples, this is the mean of the middle two.
    pub fn median(&self) -> Option<f64> {
        let last = self.values.len().checked_sub(1)?;
        Some(f64::midpoint(self.values[last / 2], self.values[last.div_ceil(2)]))
    }
}

/// The requests of one second: how many got a response, and the total.
pub type ResponseCounts = (u32, u32);

/// Per-second response counts for each node or site, keyed by its number.
pub type Availability = BTreeMap<u8, Vec<ResponseCounts>>;

/// How many probes of each kind succeeded, and their total.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeCounts {
    /// Attempts to register a new instance.
    pub writes: ResponseCounts,
    /// Attempts to read the list.
    pub lists: ResponseCounts,
    /// Attempts to subscribe.
    pub subscribes: ResponseCounts,
}

/// The measurements of one run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Measures {
    /// The number of calls that consumers made.
    pub calls: u64,
    /// The number of calls whose first attempt failed.
    pub failed_first: u64,
    /// The number of calls that failed on every attempt.
    pub failed_all: u64,
    /// `calls`, `failed_first` and `failed_all` for each second of the run.
    pub calls_by_second: Vec<(u32, u32, u32)>,
    /// The mean number of ghosts per consumer, sampled every [`CURVE_STEP_US`].
    pub ghosts: Vec<f64>,
    /// The mean number of missing providers per consumer, sampled like `ghosts`.
    pub missing: Vec<f64>,
    /// The integral of `ghosts` over time.
    pub ghost_provider_seconds: f64,
    /// The integral of `missing` over time.
    pub missing_provider_seconds: f64,
    /// Like `ghost_provider_seconds`, for listed providers that serve but cannot be reached.
    #[serde(default)]
    pub unreachable_provider_seconds: f64,
    /// The number of successful list requests by consumers.
    pub reads: u64,
    /// The staleness of each stale read.
    pub staleness_ms: Distribution,
    /// Providers that the registry promised to list, but that some consumer lacks at the end.
    pub lost: Vec<String>,
    /// Ghosts that some consumer still lists at the end.
    pub ghosts_at_end: Vec<String>,
    /// The availability of writes, by node.
    pub writes: Availability,
    /// The availability of list requests, by node.
    pub lists: Availability,
    /// The availability of subscribe requests, by node.
    pub subscribes: Availability,
    /// The availability of writes, by client site, whichever nodes the clients used.
    #[serde(default)]
    pub site_writes: Availability,
    /// The availability of list requests, by client site.
    #[serde(default)]
    pub site_lists: Availability,
    /// The availability of subscribe requests, by client site.
    #[serde(default)]
    pub site_subscribes: Availability,
    /// The probes of nodes that had a quorum while links were cut or other nodes were down.
    #[serde(default)]
    pub with_quorum: ProbeCounts,
    /// The probes of nodes that had no quorum.
    #[serde(default)]
    pub without_quorum: ProbeCounts,
    /// The time from the end of the last fault until all consumers had correct lists, or `None` if
    /// they did not converge during the run.
    pub converged_ms: Option<f64>,
    /// The time from the acknowledgement of a change until a consumer had it.
    pub notification_ms: Distribution,
    /// The number of changes that a consumer never saw, although they were in effect until the end.
    pub never_notified: u64,
    /// The time from a crash until a consumer dropped the provider.
    pub detection_ms: Distribution,
    /// The impact on callers.
    #[serde(default)]
    pub callers: CallerImpact,
    /// What a consumer on each side of the faults saw.
    #[serde(default)]
    pub views: Vec<ConsumerView>,
    /// How current the nodes' own responses were. `None` for an older history without lookups.
    #[serde(default)]
    pub lookups: Option<Lookups>,
}

/// Computes all measurements from the history of a run and the faults that were injected.
pub fn measure(events: &[TimedEvent], frame: &RunInfo, bands: &[FaultSpan]) -> Measures {
    let truth = Truth::new(events, frame, bands);

    let mut measures = Measures::default();
    measure_calls(events, frame, &mut measures);
    measure_lists(&truth, &mut measures);
    measure_stale_reads(events, &truth, &mut measures);
    measure_availability(events, frame, &mut measures);
    measure_probes(events, &truth, &mut measures);
    measure_delays(&truth, &mut measures);
    measures.lost = find_lost(events, &truth);
    measures.callers = callers::measure(events, &truth);
    measures.views = views::on_each_side(events, &truth);
    measures.lookups = lookups::measure(events, &truth, bands);

    measures
}

/// Returns the number of one-second buckets in the run.
pub(super) fn bucket_count(frame: &RunInfo) -> usize {
    (frame.end_us.saturating_sub(frame.start_us) / 1_000_000) as usize + 1
}

/// Returns the one-second bucket that `at_us` falls into.
pub(super) fn bucket_index(at_us: u64, frame: &RunInfo) -> usize {
    let second = (at_us.saturating_sub(frame.start_us) / 1_000_000) as usize;
    second.min(bucket_count(frame) - 1)
}

fn measure_calls(events: &[TimedEvent], frame: &RunInfo, measures: &mut Measures) {
    measures.calls_by_second = vec![(0, 0, 0); bucket_count(frame)];
    for TimedEvent { what, .. } in events {
        let Event::Called { start_us, first, any, .. } = what else { continue };
        measures.calls += 1;
        measures.failed_first += u64::from(!first);
        measures.failed_all += u64::from(!any);

        let second = &mut measures.calls_by_second[bucket_index(*start_us, frame)];
        *second = (second.0 + 1, second.1 + u32::from(!first), second.2 + u32::from(!any));
    }
}

/// Measures how wrong the consumers' lists were, and when they were correct again.
fn measure_lists(truth: &Truth<'_>, measures: &mut Measures) {
    let frame = &truth.frame;
    let curve = |kind| -> Vec<f64> {
        let total =
            |at_us| (0..frame.consumers).map(|it| truth.count(it, kind, at_us)).sum::<u32>();
        let consumers = f64::from(frame.consumers.max(1));
        truth.moments().map(|at_us| f64::from(total(at_us)) / consumers).collect()
    };
    let curves = [Entry::Dead, Entry::Unreachable, Entry::Missing].map(curve);

    let is_wrong = |index: &usize| curves.iter().any(|curve| curve[*index] > 0.0);
    let samples = truth.moments().count();
    let correct_from = (0..samples).rfind(is_wrong).map_or(0, |index| index + 1);
    let correct_from_us = truth.moments().nth(correct_from);
    measures.converged_ms =
        correct_from_us.map(|at_us| at_us.saturating_sub(frame.healed_us) as f64 / 1e3);

    let integral = |curve: &[f64]| curve.iter().sum::<f64>() * CURVE_STEP_US as f64 / 1e6;
    let [ghosts, unreachable, missing] = curves;
    measures.ghost_provider_seconds = integral(&ghosts);
    measures.unreachable_provider_seconds = integral(&unreachable);
    measures.missing_provider_seconds = integral(&missing);
    measures.ghosts = ghosts;
    measures.missing = missing;

    let is_ghost_at_end = |id: &&String| {
        (0..frame.consumers).any(|consumer| truth.entry(consumer, id, frame.end_us) == Entry::Dead)
    };
    measures.ghosts_at_end = truth.lives.keys().filter(is_ghost_at_end).cloned().collect();
}

fn measure_stale_reads(events: &[TimedEvent], truth: &Truth<'_>, measures: &mut Measures) {
    let mut staleness = Vec::new();
    for TimedEvent { at_us, what } in events {
        let Event::Listed { consumer: Some(consumer), start_us, providers, .. } = what else {
            continue;
        };
        measures.reads += 1;

        // A read is stale if it lacks a provider that had registered before it began, or contains
        // one that had deregistered by then. The oldest such change counts.
        let missing = truth.lives.iter().filter(|(id, life)| {
            let belongs = |time_us| truth.belongs(*consumer, life, time_us);
            !providers.contains(*id) && belongs(*start_us) && belongs(*at_us)
        });
        let missing = missing.filter_map(|(_, life)| life.registered_us);
        let left = truth.lives.iter().filter(|(id, _)| providers.contains(*id));
        let left = left.filter_map(|(_, life)| life.left_us);
        if let Some(since_us) = missing.chain(left).min().filter(|since_us| since_us < start_us) {
            staleness.push((start_us - since_us) as f64 / 1e3);
        }
    }

    measures.staleness_ms = Distribution::new(staleness);
}

/// Counts the probes on each side of an outage. A probe that overlaps with the start or the end of
/// the outage belongs to neither side.
fn measure_probes(events: &[TimedEvent], truth: &Truth<'_>, measures: &mut Measures) {
    for event in events {
        let Event::Probed { node, what, start_us, succeeded } = event.what else { continue };
        let counts = match truth.conditions.side_throughout(node, start_us, event.at_us) {
            Some(Side::WithQuorum) => &mut measures.with_quorum,
            Some(Side::WithoutQuorum) => &mut measures.without_quorum,
            None => continue,
        };

        let (successes, total) = match what {
            RequestKind::List => &mut counts.lists,
            RequestKind::Subscribe => &mut counts.subscribes,
            _ => &mut counts.writes,
        };
        *successes += u32::from(succeeded);
        *total += 1;
    }
}

fn measure_availability(events: &[TimedEvent], frame: &RunInfo, measures: &mut Measures) {
    let empty = vec![(0, 0); bucket_count(frame)];
    let Measures { writes, lists, subscribes, site_writes, site_lists, site_subscribes, .. } =
        measures;
    let kinds = [(writes, site_writes), (lists, site_lists), (subscribes, site_subscribes)];

    // Start every node and every site with empty buckets. There is one site per node.
    let [writes, lists, subscribes] = kinds.map(|(by_node, by_site)| {
        for number in 1..=frame.nodes {
            by_node.insert(number, empty.clone());
            by_site.insert(number, empty.clone());
        }
        (by_node, by_site)
    });

    for TimedEvent { what, .. } in events {
        let Event::Asked { node, site, what, start_us, result, .. } = what else { continue };
        let (by_node, by_site) = match what {
            RequestKind::List => (&mut *lists.0, &mut *lists.1),
            RequestKind::Subscribe => (&mut *subscribes.0, &mut *subscribes.1),
            what if what.is_write() => (&mut *writes.0, &mut *writes.1),
            _ => continue,
        };

        for buckets in [by_node.get_mut(node), by_site.get_mut(site)].into_iter().flatten() {
            let (answered, total) = &mut buckets[bucket_index(*start_us, frame)];
            *total += 1;
            *answered += u32::from(matches!(result, RequestOutcome::Ok | RequestOutcome::Refused));
        }
    }
}

/// Measures how long consumers take to see a registration and to detect a crash.
fn measure_delays(truth: &Truth<'_>, measures: &mut Measures) {
    let frame = &truth.frame;
    let mut notified = Vec::new();
    let mut detected = Vec::new();
    for (id, life) in &truth.lives {
        for consumer in 0..frame.consumers {
            let lists = truth.lists(consumer);

            if let Some(registered) = life.registered_us.filter(|at_us| *at_us < frame.end_us) {
                let seen_us =
                    lists.iter().find(|(_, list)| list.contains(id)).map(|(at_us, _)| *at_us);
                match seen_us {
                    // A consumer may see the provider before the registration is acknowledged,
                    // which counts as no delay.
                    Some(at_us) => notified.push(at_us.saturating_sub(registered) as f64 / 1e3),
                    None if truth.belongs(consumer, life, frame.end_us) => {
                        measures.never_notified += 1;
                    }
                    None => {}
                }
            }

            // A consumer can only detect a crash if it listed the provider at that time.
            if let Some((down, StopReason::Crashed)) = life.down
                && truth.is_listed(consumer, id, down)
            {
                let later = lists.iter().filter(|(at_us, _)| *at_us > down);
                let gone = later.clone().find(|(_, list)| !list.contains(id));
                if let Some((gone_us, _)) = gone {
                    detected.push((gone_us - down) as f64 / 1e3);
                }
            }
        }
    }

    measures.notification_ms = Distribution::new(notified);
    measures.detection_ms = Distribution::new(detected);
}

#[cfg(test)]
pub(crate) mod tests;
