//! Classifies every lookup as current, marked as stale, silently stale or refused, and measures how
//! long the nodes take to agree after a fault.
//!
//! A lookup is *stale* if it lacks a registration or a removal that any node had acknowledged
//! before the lookup began. Every doubt favours the registry: a registration counts only while its
//! provider serves and its session is known to be valid, and an expiry is not a removal, because
//! nobody has acknowledged it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Verdict;
use super::life::Lifecycle;
use super::registry::{Distribution, RunInfo};
use super::truth::Truth;
use crate::fault::FaultSpan;
use crate::history::registry::{Event, RawList, TimedEvent};

/// The interval between two rounds of lookups.
pub const ROUND_MS: u64 = 250;

/// What a lookup returned, ordered from the least to the most misleading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Freshness {
    /// A list with every acknowledged change.
    Current,
    /// An error, or nothing within the timeout.
    Refused,
    /// A stale list with a warning.
    MarkedStale,
    /// A stale list that looks like a current one.
    SilentlyStale,
}

/// The number of lookups with each result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookupCounts(BTreeMap<Freshness, u64>);

impl LookupCounts {
    /// Returns the number of lookups with this result.
    pub fn get(&self, freshness: Freshness) -> u64 {
        self.0.get(&freshness).copied().unwrap_or(0)
    }

    /// Returns the number of all lookups.
    pub fn total(&self) -> u64 {
        self.0.values().sum()
    }
}

/// The lookups of a run. Those at a node that a fault had killed or paused are left out, because no
/// design could serve them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Lookups {
    /// The lookups of all rounds after the warm-up.
    pub periodic: LookupCounts,
    /// The lookups after the warm-up that began as soon as a change was acknowledged.
    pub after_change: LookupCounts,
    /// The result of each round, by node. `None` means that the node was down.
    pub by_node: BTreeMap<u8, Vec<Option<Freshness>>>,
    /// For each outage, the time from its end until all nodes returned the same list. If they never
    /// did, this is the time until the next fault or the end of the run.
    pub agreement_ms: Distribution,
}

struct Lookup<'a> {
    start_us: u64,
    end_us: u64,
    list: Option<&'a RawList>,
}

/// Classifies the lookups among `events`. Returns `None` if there are none.
pub(super) fn measure(
    events: &[TimedEvent],
    truth: &Truth<'_>,
    bands: &[FaultSpan],
) -> Option<Lookups> {
    let mut lookups = Lookups::default();
    let mut rounds: BTreeMap<u64, Vec<Lookup<'_>>> = BTreeMap::new();

    for event in events {
        let Event::LookedUp { node, round, start_us, ref list } = event.what else { continue };
        let lookup = Lookup { start_us, end_us: event.at_us, list: list.as_ref() };
        let is_running = truth.conditions.runs_throughout(node, start_us, event.at_us);
        let freshness = classify(&lookup, truth);

        if is_running && start_us >= truth.frame.warm_us {
            let counts =
                if round.is_some() { &mut lookups.periodic } else { &mut lookups.after_change };
            *counts.0.entry(freshness).or_default() += 1;
        }

        if let Some(round) = round {
            // A long run skips rounds, which keep the result of the previous lookup.
            let result = is_running.then_some(freshness);
            let row = lookups.by_node.entry(node).or_default();
            row.resize(row.len().max(round as usize + 1), row.last().copied().flatten());
            row[round as usize] = result;
            rounds.entry(round).or_default().push(lookup);
        }
    }

    lookups.agreement_ms = measure_agreement(&rounds, bands, &truth.frame);
    (!rounds.is_empty()).then_some(lookups)
}

/// Checks that every lookup was either current or refused.
pub fn check_fresh(lookups: &Lookups) -> Verdict {
    let count = |freshness| lookups.periodic.get(freshness) + lookups.after_change.get(freshness);
    match count(Freshness::MarkedStale) + count(Freshness::SilentlyStale) {
        0 if count(Freshness::Current) == 0 => Verdict::Unknown("no lookup succeeded".into()),
        0 => Verdict::Ok,
        stale => Verdict::from_violations(vec![format!("{stale} of the lookups were stale")]),
    }
}

fn classify(lookup: &Lookup<'_>, truth: &Truth<'_>) -> Freshness {
    let Some(list) = lookup.list else { return Freshness::Refused };

    // A registration with an unknown outcome may take effect at any time. It can bring a removed
    // provider back, or move a listed one to a session that then expires.
    let mut certain = truth.lives.iter().filter(|(_, life)| !life.has_stray_registration);
    let is_stale = certain.any(|(id, life)| {
        if list.providers.contains(id) {
            life.left_us.is_some_and(|left_us| left_us <= lookup.start_us)
        } else {
            is_registered(life, lookup, &truth.frame)
        }
    });

    match (is_stale, list.is_marked) {
        (false, _) => Freshness::Current,
        (true, true) => Freshness::MarkedStale,
        (true, false) => Freshness::SilentlyStale,
    }
}

/// Returns whether a registration was acknowledged before `lookup`, and was in force throughout it.
fn is_registered(life: &Lifecycle, lookup: &Lookup<'_>, frame: &RunInfo) -> bool {
    let Lookup { start_us, end_us, .. } = *lookup;

    // All providers close their ports when the run ends.
    if end_us > frame.end_us || !life.is_serving(end_us) || life.may_have_removed_itself(end_us) {
        return false;
    }

    // ZooKeeper's pings prove nothing, but its sessions never come back. A later renewal of the
    // same session therefore shows that it was valid all along.
    let next_session_us = life.acknowledgements_us.iter().find(|at_us| **at_us > start_us);
    let is_later_proof =
        |at_us: u64| !life.pings.is_empty() && next_session_us.is_none_or(|next| at_us < *next);

    life.renewals.iter().any(|&(sent_us, acknowledged_us)| {
        end_us < sent_us + frame.timeout_us
            && (acknowledged_us <= start_us || is_later_proof(acknowledged_us))
    })
}

fn measure_agreement(
    rounds: &BTreeMap<u64, Vec<Lookup<'_>>>,
    bands: &[FaultSpan],
    frame: &RunInfo,
) -> Distribution {
    // A fault that was skipped has no duration.
    let faults = bands.iter().filter(|it| it.affects_registry() && it.from_ms < it.until_ms);
    let mut times_ms = Vec::new();

    for healed_ms in faults.clone().map(|fault| fault.until_ms) {
        let remaining = faults.clone().filter(|fault| fault.until_ms > healed_ms);
        let calm_until_ms = remaining.map(|it| it.from_ms).fold(frame.end_us / 1_000, u64::min);
        if calm_until_ms < healed_ms + ROUND_MS {
            continue;
        }

        let mut later = rounds.range(healed_ms.div_ceil(ROUND_MS)..);
        let agreed_us = later.find_map(|(_, round)| agreed_at_us(round, frame.nodes));
        let agreed_ms = agreed_us.map_or(calm_until_ms, |at_us| calm_until_ms.min(at_us / 1_000));
        times_ms.push(agreed_ms.saturating_sub(healed_ms) as f64);
    }
    Distribution::new(times_ms)
}

/// Returns when the last response of `round` arrived, if all `nodes` returned the same providers.
fn agreed_at_us(round: &[Lookup<'_>], nodes: u8) -> Option<u64> {
    let first = &round.first()?.list?.providers;
    let same = round.iter().filter(|it| it.list.is_some_and(|list| list.providers == *first));
    if same.count() < usize::from(nodes) {
        return None;
    }
    round.iter().map(|lookup| lookup.end_us).max()
}

#[cfg(test)]
pub(crate) mod tests;
