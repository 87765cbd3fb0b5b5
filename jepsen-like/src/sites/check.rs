//! The four verdicts on the link between two sites, as pure functions of their histories.
//!
//! Two verdicts have a deadline of 5 s. A slow machine must not break them, so a deadline has only
//! passed once the sites have also responded to [`ROUNDS_MIN`] writes and as many samples. On an
//! idle machine, that takes about 3 s.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::history::{Cut, INSTANCES, Replacement, Sample, SiteHistory, step_of};
use crate::check::{Verdict, format_time};

/// Verdict name for [`check_available`].
pub const AVAILABLE: &str = "both sites accept all writes while only the link is cut";
/// Verdict name for [`check_order`].
pub const ORDERED: &str = "every copy was in the exporter's history, and never goes back";
/// Verdict name for [`check_silence`].
pub const SILENCE: &str = "silence deletes no copy, and the age is never too small by over 5 s";
/// Verdict name for [`check_convergence`].
pub const CONVERGED: &str = "lists agree within 5 s after healing";

const DEADLINE_US: u64 = 5_000_000;
/// The number of writes and samples that show that both sites had time to work.
pub const ROUNDS_MIN: usize = 25;
/// A write that is retried for this long counts as refused. This leaves time for elections, which
/// an overloaded machine causes without any fault.
const WRITE_US_MAX: u64 = 30_000_000;

/// What the link's faults cost, over both directions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SitesMeasures {
    /// How long only the link was cut.
    pub cut_ms: u64,
    /// The number of writes that started meanwhile.
    pub writes: usize,
    /// How many of them succeeded at the first attempt.
    pub writes_at_once: usize,
    /// The longest time during that cut for which a removed instance stayed listed in the other
    /// site.
    pub ghost_ms: u64,
    /// The longest time from healing until the lists agreed. `None` if they never did.
    pub converged_ms: Option<u64>,
}

/// Returns the four verdicts by name, each over all `histories`.
pub fn verdicts(histories: &[SiteHistory]) -> BTreeMap<String, Verdict> {
    let over_all = |name: &str, check: fn(&SiteHistory) -> Verdict| {
        (name.to_owned(), histories.iter().map(check).fold(Verdict::Ok, Verdict::and))
    };
    BTreeMap::from([
        over_all(AVAILABLE, check_available),
        over_all(ORDERED, check_order),
        over_all(SILENCE, check_silence),
        over_all(CONVERGED, check_convergence),
    ])
}

/// Checks that the exporter kept accepting writes while only the link was cut, even after the
/// sites had noticed.
pub fn check_available(history: &SiteHistory) -> Verdict {
    let site = &history.exporter;
    let Some(cut) = lone_cut(history) else {
        return Verdict::Unknown("the link was never cut on its own".into());
    };

    let refused = history.writes.iter().filter_map(|write| {
        let end_us = write.acked_us.unwrap_or(u64::MAX).min(cut.until_us);
        let waited_us = end_us.saturating_sub(write.start_us.max(cut.from_us));
        let start = format_time(write.start_us);
        (waited_us > WRITE_US_MAX).then(|| format!("{site} did not accept the write of {start}"))
    });
    let verdict = Verdict::from_violations(refused.collect());

    let noticed_us = noticed_at(history, cut.from_us).unwrap_or(u64::MAX);
    if acked_between(history, noticed_us, cut.until_us) == 0 {
        return verdict.and(Verdict::Unknown(format!("{site} had no write while unreachable")));
    }
    verdict
}

/// Checks that each observed list is a state that the exporter has had, and is no older than the
/// list before it.
pub fn check_order(history: &SiteHistory) -> Verdict {
    let mut violations = Vec::new();
    let mut newest = [0; 2];
    for sample in &history.samples {
        let started = history.writes.partition_point(|write| write.start_us <= sample.end_us);
        for ((name, list), newest) in sample.lists().into_iter().zip(&mut newest) {
            let problem = match step_of(list).filter(|step| *step <= started as u64) {
                None => "which it has never had".to_owned(),
                Some(step) if step < *newest => format!("after they had reached step {newest}"),
                Some(step) => {
                    *newest = step;
                    continue;
                }
            };
            let seen = describe(history, sample, name);
            violations.push(format!("{seen} were {list:?}, {problem}"));
        }
    }

    if newest.contains(&0) && violations.is_empty() {
        return Verdict::Unknown(format!("no change of {} was observed", history.exporter));
    }
    Verdict::from_violations(violations)
}

/// Checks that an unreachable site keeps its instances, and that the copies are as recent as their
/// age claims.
pub fn check_silence(history: &SiteHistory) -> Verdict {
    let mut violations = Vec::new();
    for sample in &history.samples {
        for (name, list) in sample.lists() {
            if sample.is_unreachable && (list.len() as u64) < INSTANCES {
                let seen = describe(history, sample, name);
                violations.push(format!("{seen} shrank to {list:?} while it was unreachable"));
            }
        }

        // The age was read first, so the copies are at least as recent as it claims.
        let age_ms = sample.age_ms.unwrap_or(0);
        let confirmed_us = sample.start_us.saturating_sub(age_ms.saturating_mul(1_000));
        if let Some(outdated_us) = outdated_at(history, &sample.copies)
            && is_overdue(history, outdated_us, confirmed_us)
        {
            let seen = describe(history, sample, "copies");
            let since = format_time(outdated_us);
            violations
                .push(format!("{seen} had the age {age_ms} ms, but were stale since {since}"));
        }
    }

    if violations.is_empty() && !history.samples.iter().any(|sample| sample.is_unreachable) {
        return Verdict::Unknown(format!("{} was never shown as unreachable", history.exporter));
    }
    Verdict::from_violations(violations)
}

/// Checks that after each cut, both lists soon contain every write from before the link healed.
pub fn check_convergence(history: &SiteHistory) -> Verdict {
    let check_cut = |cut: &Cut| {
        let healed = format_time(cut.until_us);
        let late = history.samples.iter().find(|sample| {
            is_overdue(history, cut.until_us, sample.start_us)
                && !includes_writes(history, sample, cut.until_us)
        });

        match late {
            Some(sample) => {
                let seen = describe(history, sample, "lists");
                Verdict::Violated(vec![format!("{seen} lacked writes from before {healed}")])
            }
            None if has_caught_up(history, cut.until_us) => Verdict::Ok,
            None => Verdict::Unknown(format!("too few requests got a response after {healed}")),
        }
    };
    history.cuts.iter().map(check_cut).fold(Verdict::Ok, Verdict::and)
}

/// Measures the availability during the cut, its price, and the time to converge.
pub fn measure(histories: &[SiteHistory]) -> SitesMeasures {
    let mut measures = SitesMeasures { converged_ms: Some(0), ..SitesMeasures::default() };
    for history in histories {
        for cut in &history.cuts {
            let took_ms = caught_up_at(history, cut.until_us).map(|us| (us - cut.until_us) / 1_000);
            measures.converged_ms = measures.converged_ms.zip(took_ms).map(|(a, b)| a.max(b));
        }

        let Some(cut) = lone_cut(history) else { continue };
        measures.cut_ms = (cut.until_us - cut.from_us) / 1_000;
        for write in history.writes.iter().filter(|write| cut.contains(write.start_us)) {
            measures.writes += 1;
            measures.writes_at_once += usize::from(write.failures == 0 && write.acked_us.is_some());
        }

        for sample in history.samples.iter().filter(|sample| cut.contains(sample.start_us)) {
            let removed_us = outdated_at(history, &sample.listed).unwrap_or(u64::MAX);
            let ghost_ms = sample.start_us.saturating_sub(removed_us) / 1_000;
            measures.ghost_ms = measures.ghost_ms.max(ghost_ms);
        }
    }
    measures
}

/// Returns whether the importer has shown every write that was acknowledged before `at_us`.
pub(super) fn has_caught_up(history: &SiteHistory, at_us: u64) -> bool {
    caught_up_at(history, at_us).is_some()
}

/// Returns whether the cut that started at `from_us` has lasted long enough to break the verdicts,
/// which is one deadline after the importer has noticed it.
pub(super) fn is_long_cut(history: &SiteHistory, from_us: u64) -> bool {
    let latest_us = history.samples.last().map_or(0, |sample| sample.start_us);
    noticed_at(history, from_us).is_some_and(|at_us| is_overdue(history, at_us, latest_us))
}

fn lone_cut(history: &SiteHistory) -> Option<&Cut> {
    history.cuts.iter().find(|cut| cut.is_alone)
}

/// Returns when the exporter was first shown as unreachable after `from_us`.
fn noticed_at(history: &SiteHistory, from_us: u64) -> Option<u64> {
    let mut later = history.samples.iter().filter(|sample| sample.start_us >= from_us);
    later.find(|sample| sample.is_unreachable).map(|sample| sample.end_us)
}

/// Returns when the importer first showed every write that was acknowledged before `at_us`.
fn caught_up_at(history: &SiteHistory, at_us: u64) -> Option<u64> {
    let mut later = history.samples.iter().filter(|sample| sample.start_us >= at_us);
    later.find(|sample| includes_writes(history, sample, at_us)).map(|sample| sample.end_us)
}

/// Returns whether both lists of `sample` include every write that was acknowledged before `at_us`.
fn includes_writes(history: &SiteHistory, sample: &Sample, at_us: u64) -> bool {
    sample.lists().into_iter().all(|(_, list)| {
        step_of(list).is_some() && outdated_at(history, list).is_none_or(|us| us >= at_us)
    })
}

/// Returns when the exporter acknowledged the write that made `list` outdated.
fn outdated_at(history: &SiteHistory, list: &[u64]) -> Option<u64> {
    history.writes.get(usize::try_from(step_of(list)?).ok()?)?.acked_us
}

/// Returns whether a deadline that started at `from_us` has passed at `at_us`.
fn is_overdue(history: &SiteHistory, from_us: u64, at_us: u64) -> bool {
    let is_between = |sample: &&Sample| sample.start_us >= from_us && sample.end_us <= at_us;
    at_us.saturating_sub(from_us) > DEADLINE_US
        && acked_between(history, from_us, at_us) >= ROUNDS_MIN
        && history.samples.iter().filter(is_between).count() >= ROUNDS_MIN
}

/// Counts the writes that both started and were acknowledged between the two times.
fn acked_between(history: &SiteHistory, from_us: u64, until_us: u64) -> usize {
    let is_between = |write: &&Replacement| {
        write.start_us >= from_us && write.acked_us.is_some_and(|us| us <= until_us)
    };
    history.writes.iter().filter(is_between).count()
}

/// Starts a message about the list called `name` in `sample`.
fn describe(history: &SiteHistory, sample: &Sample, name: &str) -> String {
    format!("at {}, the {name} of {}", format_time(sample.start_us), history.exporter)
}

#[cfg(test)]
mod tests;
