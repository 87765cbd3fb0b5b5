//! Generates the report's conclusions from the measurements, and says so when no conclusion can be
//! drawn.

use super::COMPARED_WORKLOADS;
use super::metrics::{success_percent, wrongly_listed_seconds};
use super::table::availability_percent;
use crate::check::Verdict;
use crate::check::registry::Measures;
use crate::judge;
use crate::run::RunResult;
use crate::workload::Workload;

/// Systems whose call failure rates differ by at most this fraction are considered equal.
const EQUAL_TOLERANCE: f64 = 0.1;

/// If the clients' own timers lag by more than this (p99), the timings reflect the machine rather
/// than the registries.
pub(super) const LAG_MS_MAX: f64 = 50.0;

/// Returns the conclusions from `results` as sentences, most important first.
pub(super) fn conclusions(results: &[RunResult]) -> Vec<String> {
    // Only conclusive runs are compared.
    let conclusive = results.iter().filter(|result| !result.is_inconclusive());
    let compared: Vec<(&RunResult, &Measures)> =
        conclusive.filter_map(|result| Some((result, result.measures.as_ref()?))).collect();

    let mut sentences = describe_doubts(results);
    sentences.extend(describe_failed_calls(&compared));
    sentences.extend(describe_lost(&compared));
    sentences.extend(results.iter().filter_map(|run| describe_failed_checks(run, &[judge::LOST])));
    sentences.extend(describe_availability(&compared));
    sentences.extend(describe_partition_sides(&compared));
    sentences.extend(describe_wrong_lists(&compared));
    sentences.extend(describe_stale_reads(&compared));
    sentences.extend(describe_convergence(&compared));
    sentences.extend(describe_notification(&compared));
    sentences.extend(describe_stronger_guarantees(results));

    if results.is_empty() {
        sentences.push("There were no runs to compare.".into());
    }
    sentences
}

/// Returns sentences about the runs that are left out, about an overloaded machine, and about the
/// guarantees that did not hold in the registry and coordination workloads.
pub fn warnings(results: &[RunResult]) -> Vec<String> {
    let mut sentences = describe_doubts(results);
    sentences.extend(results.iter().filter_map(|run| describe_failed_checks(run, &[])));
    sentences
}

/// Says which runs are left out and why, and whether the machine was overloaded.
fn describe_doubts(results: &[RunResult]) -> Vec<String> {
    let mut sentences = Vec::new();
    let empty = results.iter().filter(|run| run.lacks_activity()).map(run_label);
    let empty: Vec<String> = empty.collect();
    if !empty.is_empty() {
        sentences.push(format!(
            "Too little happened in the runs of {} to conclude anything about them.",
            english_list(&as_strs(&empty))
        ));
    }

    let ineffective =
        results.iter().filter(|run| run.is_inconclusive() && !run.lacks_activity()).map(run_label);
    let ineffective: Vec<String> = ineffective.collect();
    if !ineffective.is_empty() {
        sentences.push(format!(
            "In the runs of {}, a fault had no observable effect, so no conclusions are \
                 drawn from them.",
            english_list(&as_strs(&ineffective))
        ));
    }

    sentences.extend(overload_warning(results.iter().map(RunResult::lag_ms)));
    sentences
}

/// Returns whether the machine was too busy for `result` to count. A run whose clients were
/// slowed down measures correspondingly longer times, so it tolerates more lag.
pub(crate) fn has_late_timers(result: &RunResult) -> bool {
    result.lag_ms() > LAG_MS_MAX * f64::from(result.slowdown())
}

/// Returns a warning if the clients' timers lagged by more than [`LAG_MS_MAX`] (p99), which means
/// that the machine was overloaded.
pub(super) fn overload_warning(lags_ms: impl Iterator<Item = f64>) -> Option<String> {
    let worst = lags_ms.fold(0.0, f64::max);
    (worst > LAG_MS_MAX).then(|| {
        format!(
            "The machine was too busy to compare timings and failed calls: client timers \
                 fired up to {worst:.0} ms late (p99). That can also make a registry miss a \
                 deadline. The other verdicts are still valid."
        )
    })
}

fn target_name(result: &RunResult) -> &str {
    &result.target
}

/// Returns the run's target, followed by its workload unless that is the registry workload.
fn run_label(result: &RunResult) -> String {
    match result.workload {
        Workload::Registry => result.target.clone(),
        other => format!("{} ({})", result.target, other.name()),
    }
}

pub(super) fn as_strs(texts: &[String]) -> Vec<&str> {
    texts.iter().map(String::as_str).collect()
}

/// Joins `names` into an English list, such as "a, b and c".
pub(super) fn english_list(names: &[&str]) -> String {
    match names {
        [] => "none".into(),
        [only] => (*only).into(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

fn percent(part: u64, total: u64) -> f64 {
    part as f64 * 100.0 / total.max(1) as f64
}

fn describe_failed_calls(compared: &[(&RunResult, &Measures)]) -> Option<String> {
    let rate = |measures: &Measures| percent(measures.failed_first, measures.calls);
    let (best, least) = compared.iter().min_by(|a, b| rate(a.1).total_cmp(&rate(b.1)))?;
    let (worst, most) = compared.iter().max_by(|a, b| rate(a.1).total_cmp(&rate(b.1)))?;

    let rates: Vec<String> = compared
        .iter()
        .map(|(result, measured)| {
            let after_retries = percent(measured.failed_all, measured.calls);
            format!(
                "{} {:.1} % ({after_retries:.2} % after retries)",
                result.target,
                rate(measured)
            )
        })
        .collect();
    let rates = english_list(&rates.iter().map(String::as_str).collect::<Vec<_>>());

    let lead = if rate(most) - rate(least) <= EQUAL_TOLERANCE * rate(most) {
        "The impact on users was about the same for all systems".to_owned()
    } else {
        format!("Users were affected least with {} and most with {}", best.target, worst.target)
    };
    Some(format!("{lead}. The share of calls that failed on the first attempt was: {rates}."))
}

fn describe_lost(compared: &[(&RunResult, &Measures)]) -> Vec<String> {
    let (lost, kept): (Vec<_>, Vec<_>) =
        compared.iter().partition(|(_, measures)| !measures.lost.is_empty());

    let mut sentences = Vec::new();
    for (result, measures) in &lost {
        let ids: Vec<&str> = measures.lost.iter().map(String::as_str).collect();
        sentences.push(format!(
            "{} lost acknowledged registrations: at the end, {} of the providers that were \
                 healthy and sending heartbeats were missing from a consumer's list ({}).",
            result.target,
            measures.lost.len(),
            english_list(&ids)
        ));
    }

    if !kept.is_empty() {
        let names: Vec<&str> = kept.iter().map(|(result, _)| target_name(result)).collect();
        sentences
            .push(format!("No acknowledged registration was lost by {}.", english_list(&names)));
    }
    sentences
}

/// Reports the verdicts of a registry or coordination run that did not pass, such as a node that
/// exited or diverged, except for those that are `already_reported`.
fn describe_failed_checks(result: &RunResult, already_reported: &[&str]) -> Option<String> {
    if !COMPARED_WORKLOADS.contains(&result.workload) {
        return None;
    }

    let mut broken = Vec::new();
    let mut unknown = Vec::new();
    for (name, verdict) in &result.verdicts {
        let is_reported_elsewhere = already_reported.contains(&name.as_str())
            || [judge::ENOUGH, judge::FAULTS_EFFECTIVE].contains(&name.as_str());
        if is_reported_elsewhere || result.unpromised.contains(name) {
            continue;
        }
        match verdict {
            Verdict::Ok => {}
            Verdict::Violated(_) => broken.push(name.as_str()),
            Verdict::Unknown(_) => unknown.push(name.as_str()),
        }
    }

    let target = &result.target;
    match (&broken[..], &unknown[..]) {
        ([], []) => None,
        ([], unknown) => {
            Some(format!("These checks were inconclusive for {target}: {}.", english_list(unknown)))
        }
        (broken, _) => Some(format!(
            "{target} FAILED these checks in the {} run: {}.",
            result.workload.name(),
            english_list(broken)
        )),
    }
}

fn describe_availability(compared: &[(&RunResult, &Measures)]) -> Option<String> {
    let shares: Vec<(&str, f64, f64)> = compared
        .iter()
        .filter_map(|(result, measures)| {
            Some((
                target_name(result),
                availability_percent(&measures.writes)?,
                availability_percent(&measures.lists)?,
            ))
        })
        .collect();

    let phrases: Vec<String> = shares
        .iter()
        .map(|(name, writes, lists)| {
            format!("{name} {writes:.1} % of writes and {lists:.1} % of lists")
        })
        .collect();

    let best = shares.iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
    let phrases = english_list(&phrases.iter().map(String::as_str).collect::<Vec<_>>());
    Some(format!(
        "Requests answered under these faults: {phrases}. {} answered the most writes.",
        best.0
    ))
}

fn describe_wrong_lists(compared: &[(&RunResult, &Measures)]) -> Option<String> {
    let wrong_seconds =
        |measures: &Measures| wrongly_listed_seconds(measures) + measures.missing_provider_seconds;
    let (best, _) =
        compared.iter().min_by(|a, b| wrong_seconds(a.1).total_cmp(&wrong_seconds(b.1)))?;

    let phrases: Vec<String> = compared
        .iter()
        .map(|(result, measures)| {
            format!(
                "{} {:.1} s of wrongly listed and {:.1} s of missing providers",
                result.target,
                wrongly_listed_seconds(measures),
                measures.missing_provider_seconds
            )
        })
        .collect();

    let phrases = english_list(&phrases.iter().map(String::as_str).collect::<Vec<_>>());
    Some(format!(
        "List errors per consumer: {phrases}. The lists were most accurate with {}.",
        best.target
    ))
}

/// Describes each run with `describe` and joins the results into an English list. Returns `None` if
/// there are none.
fn describe_each(
    compared: &[(&RunResult, &Measures)],
    describe: impl Fn(&RunResult, &Measures) -> Option<String>,
) -> Option<String> {
    let phrases: Vec<String> =
        compared.iter().filter_map(|(run, measures)| describe(run, measures)).collect();
    let phrase_refs: Vec<&str> = phrases.iter().map(String::as_str).collect();
    (!phrase_refs.is_empty()).then(|| english_list(&phrase_refs))
}

fn describe_partition_sides(compared: &[(&RunResult, &Measures)]) -> Option<String> {
    let share = |counts| success_percent(counts).map(|share| format!("{share:.0} %"));
    let phrases = describe_each(compared, |result, measures| {
        Some(format!(
            "{} {} of writes and {} of lists versus {} and {}",
            result.target,
            share(measures.without_quorum.writes)?,
            share(measures.without_quorum.lists)?,
            share(measures.with_quorum.writes)?,
            share(measures.with_quorum.lists)?
        ))
    });

    let phrases = phrases?;
    Some(format!(
        "Successful requests during faults, at nodes without a quorum versus nodes with one: \
             {phrases}."
    ))
}

fn describe_stale_reads(compared: &[(&RunResult, &Measures)]) -> Option<String> {
    let phrases = describe_each(compared, |result, measures| {
        let count = measures.staleness_ms.values.len() as u64;
        let reads = measures.reads;
        let share = percent(count, reads);
        let target = &result.target;
        (reads > 0).then(|| match measures.staleness_ms.quantile(0.99) {
            Some(age) => format!("{target} {share:.1} %, up to {:.1} s (p99)", age / 1e3),
            None => format!("{target} none"),
        })
    });

    Some(format!("Share and age of stale lists: {}.", phrases?))
}

fn describe_convergence(compared: &[(&RunResult, &Measures)]) -> Option<String> {
    let phrases = describe_each(compared, |result, measures| {
        let target = &result.target;
        Some(match measures.converged_ms {
            Some(ms) => format!("{target} after {:.1} s", ms / 1e3),
            None => format!("{target} not before the run ended"),
        })
    });
    Some(format!("After the last fault, all consumers had the correct list: {}.", phrases?))
}

fn describe_notification(compared: &[(&RunResult, &Measures)]) -> Option<String> {
    let phrases = describe_each(compared, |result, measures| {
        let p50 = measures.notification_ms.quantile(0.5)?;
        let p99 = measures.notification_ms.quantile(0.99)?;
        let never = match measures.never_notified {
            0 => String::new(),
            count => format!(", with {count} never delivered"),
        };
        Some(format!("{} after {p50:.0} ms (p50) and {p99:.0} ms (p99){never}", result.target))
    });

    Some(format!(
        "Time from an acknowledged registration until a consumer saw the provider: {}.",
        phrases?
    ))
}

/// Describes the guarantee that `workload` tests.
fn guarantee(workload: Workload) -> &'static str {
    match workload {
        Workload::Registry => "its list",
        Workload::Coordination => "that a shard has one primary, and that changes last",
        Workload::Register => "that znode reads and writes are linearizable",
        Workload::Multi => "that transactions are atomic",
        Workload::Monotonic => "that reads are monotonic",
        Workload::Set => "that sequential names are unique and none is lost",
        Workload::Lock => "that a lock is never granted while another holder may rely on it",
        Workload::Session => "that sessions expire neither early nor late",
        Workload::Watch => "that subscribers receive every change exactly once and in order",
        Workload::Mixed => "that registry features do not weaken locks, leases or watches",
        Workload::Progress => "that every node of a connected majority accepts writes",
    }
}

/// Summarizes each run of a workload that has verdicts, but no metrics.
fn describe_stronger_guarantees(results: &[RunResult]) -> Vec<String> {
    let judged = results.iter().filter(|result| !COMPARED_WORKLOADS.contains(&result.workload));
    judged.map(describe_verdicts).collect()
}

fn describe_verdicts(result: &RunResult) -> String {
    let target = &result.target;
    let promise = guarantee(result.workload);

    let is_promised = |name: &String| !result.unpromised.contains(name);
    let count = |predicate: &dyn Fn(&String, &Verdict) -> bool| {
        result.verdicts.iter().filter(|(name, verdict)| predicate(name, verdict)).count()
    };
    let broken = count(&|name, verdict| verdict.is_violated() && is_promised(name));
    let unpromised = count(&|name, verdict| verdict.is_violated() && !is_promised(name));
    let is_undecided = |verdict: &Verdict| matches!(verdict, Verdict::Unknown(_));
    let undecided = count(&|name, verdict| is_undecided(verdict) && is_promised(name));

    let (answered, _, unknown) = result.requests;
    let workload = result.workload.name();
    match (broken, undecided) {
        (0, 0) if unpromised > 0 => format!(
            "{target} does not guarantee {promise}, and {unpromised} of the checkers found \
                 violations under the {workload} workload. The guarantees that it does make \
                 held."
        ),
        (0, 0) if !result.unpromised.is_empty() && result.workload == Workload::Register => {
            format!(
                "{target} does not guarantee {promise}, but no violation was found in this \
                     run ({answered} answered, {unknown} with an unknown outcome)."
            )
        }
        (0, 0) => format!(
            "{target} guarantees {promise}, and the guarantee held ({answered} answered, \
                 {unknown} with an unknown outcome)."
        ),
        (0, undecided) => format!(
            "For {target}, {undecided} of the checks were inconclusive under the {workload} \
                 workload."
        ),
        (broken, _) => format!(
            "{target} VIOLATED {broken} of its stronger guarantees under the {workload} workload."
        ),
    }
}
