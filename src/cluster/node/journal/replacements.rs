//! Decides which lost instances a service no longer lacks.
//!
//! A scheduler replaces a crashed instance at another address, so the instance itself never
//! returns. Each departure therefore leaves a gap in its service, and each registration fills one.
//! A replacement often registers before its predecessor has expired, so a registration that finds
//! no gap is kept as a *spare* for one session timeout.
//!
//! If two replacements in a row are soon lost themselves, the service is in a *crash loop*. All
//! losses of the loop then count, until a successor has run for twice as long as its predecessor. A
//! single short-lived replacement is no loop, because a rollback looks the same.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use roost_core::registry::health_record_path;
use roost_core::tree::Tree;
use roost_core::types::{ZnodePath, imported_from};

use super::departures::Departure;
use super::history::{Happened, HistoryEntry, RETENTION_MS};
use crate::node::NodeMonitoring;

/// Instances that register within this many milliseconds have started together, so that neither
/// replaces the other. An expiry may also be this late.
const TOLERANCE_MS: u64 = 2_000;
/// The time that it takes to notice the loss of an instance without a session, in milliseconds.
const SESSIONLESS_TIMEOUT_MS: u64 = 60_000;
/// A replacement that is lost within this many milliseconds is short-lived.
const CRASH_LOOP_MS: u64 = 300_000;
/// The number of entries in each list from which a service's session timeout is taken.
const TIMEOUT_SAMPLE_SIZE: usize = 16;

/// A change to the size of a service.
enum Step {
    /// An instance has registered. The history names only the first few of a transaction.
    Joined(Option<ZnodePath>),
    /// An instance has deregistered, or was removed.
    Left(ZnodePath),
    /// An instance has expired or died, and has not returned.
    Lost(ZnodePath),
    /// An instance has expired, and has registered again since.
    Interrupted(ZnodePath),
}

/// The steps of one service, each with its Unix time in milliseconds.
type Steps = Vec<(u64, Step)>;
/// The steps of each service that has lost an instance, by namespace and name.
type StepsByService = BTreeMap<(String, String), Steps>;

impl NodeMonitoring<'_> {
    /// Returns the expired and dead instances that their services no longer lack. Cost:
    /// O(departures within a day), plus O(changes within an hour) if any instance is lost.
    pub fn settled_losses(self, tree: &Tree) -> BTreeSet<ZnodePath> {
        let departures = self.node.inner.applier.journal.departures_after_gap();
        let mut services = find_losses(tree, &departures);
        if services.is_empty() {
            return BTreeSet::new();
        }
        add_routine_steps(&mut services, tree, &departures, &self.history().0);

        let now_ms = self.node.wall_ms();
        let history_from_ms = now_ms.saturating_sub(RETENTION_MS);
        let mut settled = BTreeSet::new();
        for ((namespace, name), mut steps) in services {
            steps.sort_by_key(|(at_ms, _)| *at_ms);
            let overlap_ms = session_timeout_ms(tree, &namespace, &name) + TOLERANCE_MS;

            // The history may have forgotten the replacement of an old loss. Such a loss only
            // counts if the service has ended with a loss.
            let old = steps.partition_point(|(at_ms, _)| *at_ms < history_from_ms + overlap_ms);
            if tree.has_instances(&namespace, &name)
                || !matches!(steps.last(), Some((_, Step::Lost(_))))
            {
                settled.extend(steps[..old].iter().filter_map(|(_, step)| step.lost().cloned()));
            }

            let forgotten = steps.partition_point(|(at_ms, _)| *at_ms < history_from_ms);
            settled.extend(find_replaced(&steps[forgotten..], overlap_ms, now_ms));
        }
        settled
    }
}

impl Step {
    fn lost(&self) -> Option<&ZnodePath> {
        if let Step::Lost(path) = self { Some(path) } else { None }
    }
}

/// Returns the namespace and the name of the service that `list` belongs to.
fn service_of(tree: &Tree, list: Option<&str>) -> Option<(String, String)> {
    let list = tree.layouts().list_at(list?)?;
    Some((list.namespace.to_owned(), list.service.to_string()))
}

/// Collects the expiries among `departures`, given newest first, and the dead instances that are
/// still registered.
fn find_losses(tree: &Tree, departures: &[Arc<Departure>]) -> StepsByService {
    let mut services = StepsByService::new();
    let mut add = |at_ms: u64, path: &ZnodePath, step: fn(ZnodePath) -> Step| {
        if let Some(service) = service_of(tree, path.parent_str()) {
            services.entry(service).or_default().push((at_ms, step(path.clone())));
        }
    };

    let mut seen = BTreeSet::new();
    for departure in departures {
        let path = &departure.path;
        let is_latest = seen.insert(path);
        if departure.what == Happened::Expired && departure.is_lost_instance(tree) {
            let is_missing = is_latest && tree.get(path.as_str()).is_none();
            add(departure.at_ms, path, if is_missing { Step::Lost } else { Step::Interrupted });
        }
    }

    for (path, _) in tree.gone() {
        if let Some(record) = health_record_path(&path).ok().and_then(|it| tree.get(it.as_str())) {
            add(record.stat().mtime_ms, &path, Step::Lost);
        }
    }

    services.retain(|_, steps| steps.iter().any(|(_, step)| step.lost().is_some()));
    services
}

/// Adds the registrations and the deliberate departures of `services`. Locks, settings and the
/// instances of other sites replace nothing, and are left out.
fn add_routine_steps(
    services: &mut StepsByService,
    tree: &Tree,
    departures: &[Arc<Departure>],
    history: &[Arc<HistoryEntry>],
) {
    let mut foreign = BTreeSet::new();
    for departure in departures {
        let service = service_of(tree, departure.path.parent_str());
        let Some(steps) = service.and_then(|it| services.get_mut(&it)) else { continue };

        if imported_from(&departure.acl).is_some() || !departure.is_lost_instance(tree) {
            foreign.insert(&departure.path);
        } else if departure.what != Happened::Expired {
            steps.push((departure.at_ms, Step::Left(departure.path.clone())));
        }
    }

    let is_instance = |path: &ZnodePath| match tree.get(path.as_str()) {
        Some(znode) if znode.site().is_some() => false,
        Some(znode) => {
            tree.is_lost_instance(path, znode.bytes())
                && (znode.ephemeral_owner().is_some()
                    || !tree.is_private_entry(path, znode.bytes()))
        }
        None => !foreign.contains(path),
    };
    for entry in history.iter().filter(|entry| entry.what == Happened::Registered) {
        let service = service_of(tree, Some(entry.list.as_str()));
        let Some(steps) = service.and_then(|it| services.get_mut(&it)) else { continue };

        let named = entry.ids.iter().filter_map(|id| entry.list.child(id).ok());
        let mut joined: Vec<_> = named.filter(is_instance).map(Some).collect();
        if joined.len() == entry.ids.len() {
            joined.resize(entry.count as usize, None);
        }
        steps.extend(joined.into_iter().map(|path| (entry.at_ms, Step::Joined(path))));
    }
}

/// Returns the session timeout of a service's remaining instances. That of a lost one is not known.
fn session_timeout_ms(tree: &Tree, namespace: &str, name: &str) -> u64 {
    let lists = tree.services().lists(namespace, name).iter();
    let timeouts = lists
        .filter(|it| {
            tree.layouts().list_at(it.as_str()).is_some_and(|it| it.category.is_instances())
        })
        .filter_map(|list| tree.get(list.as_str()))
        .flat_map(|list| list.children().take(TIMEOUT_SAMPLE_SIZE))
        .filter_map(|path| tree.session(tree.get(path.as_str())?.ephemeral_owner()?))
        .map(|session| u64::from(session.timeout_ms()));

    // A lease can last longer than the history does.
    timeouts.max().unwrap_or(SESSIONLESS_TIMEOUT_MS).min(RETENTION_MS / 10)
}

/// The place of a lost instance in its service.
#[derive(Default)]
struct Gap<'a> {
    /// That instance, and its predecessors in a crash loop.
    lost: Vec<&'a ZnodePath>,
    /// Whether that instance was a short-lived replacement.
    is_short_lived: bool,
    /// How long a successor has to run before it counts as their replacement.
    probation_ms: u64,
}

/// The time of a registration, and its path if the history has it.
type Arrival<'a> = (u64, Option<&'a ZnodePath>);

/// The gaps that have been filled.
#[derive(Default)]
struct Successors<'a> {
    /// Each gap, with the time at which its successor registered.
    filled: Vec<(u64, Gap<'a>)>,
    /// The index in `filled` for each successor.
    by_path: BTreeMap<&'a ZnodePath, usize>,
}

impl<'a> Successors<'a> {
    fn fill(&mut self, gap: Gap<'a>, (joined_ms, path): Arrival<'a>) {
        if let Some(path) = path.filter(|_| !gap.lost.is_empty()) {
            self.by_path.insert(path, self.filled.len());
        }
        self.filled.push((joined_ms, gap));
    }

    /// Returns the gap that the loss of `path` leaves. In a crash loop, that is the one that it had
    /// filled.
    fn lose(&mut self, path: &'a ZnodePath, at_ms: u64) -> Gap<'a> {
        let mut gap = Gap::default();
        if let Some(index) = self.by_path.remove(path) {
            let (joined_ms, inherited) = &mut self.filled[index];
            let lifetime_ms = at_ms - *joined_ms;
            gap.is_short_lived = lifetime_ms < CRASH_LOOP_MS;
            if gap.is_short_lived && inherited.is_short_lived {
                gap.lost = std::mem::take(&mut inherited.lost);
                gap.probation_ms = 2 * lifetime_ms + TOLERANCE_MS;
            }
        }

        gap.lost.push(path);
        gap
    }

    fn into_replaced(mut self, now_ms: u64) -> Vec<ZnodePath> {
        self.filled
            .retain(|(joined_ms, gap)| now_ms.saturating_sub(*joined_ms) >= gap.probation_ms);
        self.filled.into_iter().flat_map(|(_, gap)| gap.lost).cloned().collect()
    }
}

/// Returns the lost instances in `steps` that have been replaced by `now_ms`. A successor may
/// register up to `overlap_ms` before its predecessor is gone.
fn find_replaced(steps: &[(u64, Step)], overlap_ms: u64, now_ms: u64) -> Vec<ZnodePath> {
    let mut successors = Successors::default();
    let mut joined_ms: BTreeMap<Option<&ZnodePath>, u64> = BTreeMap::new();
    let mut spares: VecDeque<Arrival<'_>> = VecDeque::new();
    let mut deliberate_gaps: VecDeque<u64> = VecDeque::new();
    let mut losses: VecDeque<Gap<'_>> = VecDeque::new();

    for (at_ms, step) in steps {
        // A deliberate gap that stays open means that the service was scaled down.
        let recent_ms = at_ms.saturating_sub(overlap_ms);
        if losses.is_empty() {
            deliberate_gaps.drain(..deliberate_gaps.partition_point(|ms| *ms < recent_ms));
        }

        let path = match step {
            Step::Left(path) | Step::Lost(path) | Step::Interrupted(path) => path,
            Step::Joined(path) => {
                joined_ms.insert(path.as_ref(), *at_ms);

                // Restarting the remaining instances does not make up for a loss.
                if deliberate_gaps.pop_front().is_none() {
                    let arrival = (*at_ms, path.as_ref());
                    match losses.pop_front() {
                        Some(gap) => successors.fill(gap, arrival),
                        None => spares.push_back(arrival),
                    }
                }
                continue;
            }
        };

        let own_ms = joined_ms.get(&Some(path)).or(joined_ms.get(&None));
        let earliest_ms = own_ms.map_or(0, |ms| ms + TOLERANCE_MS).max(recent_ms);
        let spare = spares.remove(spares.partition_point(|(ms, _)| *ms < earliest_ms));
        let gap = step.lost().map(|path| successors.lose(path, *at_ms)).unwrap_or_default();
        match (step, spare) {
            (_, Some(spare)) => successors.fill(gap, spare),
            (Step::Lost(_), None) => losses.push_back(gap),
            // An instance that returns fills its own gap first.
            (Step::Interrupted(_), None) => losses.push_front(gap),
            (_, None) => deliberate_gaps.push_back(*at_ms),
        }
    }
    successors.into_replaced(now_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::path;

    /// Parses a step such as `60+d`: the second, what happened, and the instance.
    fn step(text: &str) -> (u64, Step) {
        let (second, rest) = text.split_at(text.len() - 2);
        let instance = path(&format!("/{}", &rest[1..]));
        let step = match &rest[..1] {
            "+" => Step::Joined(Some(instance)),
            "-" => Step::Left(instance),
            "!" => Step::Lost(instance),
            _ => Step::Interrupted(instance),
        };
        (second.parse::<u64>().unwrap() * 1_000, step)
    }

    #[test]
    fn a_loss_is_replaced_once_the_service_is_back_at_its_size() {
        for (case, steps, expected) in [
            ("a late replacement", "60!a 900+d", "a"),
            ("a replacement before the expiry", "52+d 60!a", "a"),
            ("instances that started together", "9!a", ""),
            ("earlier growth", "30+d 60!a", ""),
            ("an earlier scale-down", "20-c 52+d 60!a", "a"),
            ("a later scale-down", "60!a 70+d 80-d", "a"),
            ("one replacement for two", "60!a 60!b 70+d", "a"),
            ("a slow restart of the others", "60!a 70-b 99+d 100-c 130+e", ""),
            ("a deployment just before", "52+d 53-b 54-c 55+e 60!a", ""),
            ("another instance returns", "60!a 61?b 70+b", ""),
            ("a crash loop", "52+d 56+e 60!a 64!d 68!e", "a"),
            ("a crash loop that has just restarted", "960!a 965+d 975!d 980+e 988!e 995+f", "a"),
            ("a crash loop that has ended", "52+d 56+e 60!a 60+f 64!d 68!e", "ade"),
            ("a rollback", "900+d 908!a 985+e 993!d", "ad"),
            ("a rollback that is incomplete", "900+d 908!a 993!d", "a"),
            ("two rollbacks", "52+d 60!a 92+e 100!d 900+f 908!e 985+g 993!f", "adef"),
            ("two unrelated losses", "60!a 70+d 990!d 995+e", "ad"),
        ] {
            let steps: Steps = format!("0+a 0+b 1+c {steps}").split(' ').map(step).collect();
            let replaced = find_replaced(&steps, 10_000, 1_000_000);
            assert_eq!(
                replaced.iter().map(ZnodePath::name).collect::<String>(),
                expected,
                "{case}"
            );
        }
    }
}
