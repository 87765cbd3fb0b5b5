//! Which instances and checks the leader probes continuously, because policies or clients of Consul name them.

use std::collections::BTreeMap;

use super::checks;
use super::programs::{Reach, add_addresses, probed_claim};
use super::rounds::{Asking, Subject};
use crate::limits::FINDINGS_DROPPED_AT_ONCE_MAX;
use crate::policy::{Kind, Mode, Policy, Probing, Rounds, Terms, tops};
use crate::probe::Prober;
use crate::tree::Tree;
use crate::types::{ZnodePath, Zxid};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ProbeSelection {
    /// The instances and checks to probe from now on.
    pub(super) wanted: BTreeMap<Subject, Asking>,
    /// Whether these are all instances that policies select.
    pub(super) is_whole: bool,
    /// Instances that are recorded as unhealthy but no longer probed, each with the zxid of its registration.
    pub(super) dropped: Vec<(ZnodePath, Zxid)>,
}

impl ProbeSelection {
    /// Searches at most `sought_max` znodes for at most `probed_max` instances and checks. Finds none without a prober. Cost: O(znodes
    /// below the patterns of such policies).
    pub(super) fn of(
        tree: &Tree,
        reach: Option<&Reach>,
        (sought_max, probed_max): (usize, usize),
    ) -> ProbeSelection {
        let mut wanted = BTreeMap::new();
        // Checks come first, because a new instance gets no traffic until they have succeeded.
        let found = reach
            .map(|reach| checks::probed(tree, reach).chain(instances(tree, reach.prober.as_ref())));
        let mut found = found.into_iter().flatten();
        let mut is_whole = true;
        for found in found.by_ref().take(sought_max) {
            let Some((subject, asking)) = found else { continue };
            if wanted.len() >= probed_max {
                is_whole = false;
                break;
            }
            wanted.insert(subject, asking);
        }
        is_whole &= found.next().is_none();
        let is_probed = |path: &ZnodePath| {
            let next = wanted.range((path.clone(), None::<String>)..).next();
            next.is_some_and(|((next, _), _)| next == path)
        };
        let is_dropped = |path: &ZnodePath| !is_probed(path) && !checks::reports(tree, path);
        let dropped = tree.unhealthy().filter(|(path, _)| is_dropped(path));
        let dropped = dropped.take(FINDINGS_DROPPED_AT_ONCE_MAX).collect();
        ProbeSelection { wanted, is_whole, dropped }
    }
}

/// Yields for each znode below the patterns of such policies how to probe it, or `None` if it is not a selected instance. Lazy.
fn instances<'a>(
    tree: &'a Tree,
    prober: &'a dyn Prober,
) -> impl Iterator<Item = Option<(Subject, Asking)>> + 'a {
    // Only the prevailing policy of a list applies. It can be another one than the one with this pattern, and it can disable probes.
    let mut last: Option<(&str, Option<(&Probing, Rounds)>)> = None;
    let mut governing = move |list: &'a str| match last {
        Some((known, found)) if known == list => found,
        _ => last.insert((list, prevailing(tree, list))).1,
    };
    places(tree).into_iter().flat_map(|top| tree.descendants(top)).map(move |(path, znode)| {
        let (probing, rounds) = governing(path.parent_str()?)?;
        let claimed = probed_claim(tree, path, znode)?;
        let mut targets = Vec::new();
        add_addresses(&mut targets, &claimed, probing, prober);
        let czxid = znode.stat().czxid;
        let asking = Asking { czxid, targets, rounds };
        let is_probed = !asking.targets.is_empty() && !checks::has_checks(tree, path);
        is_probed.then(|| ((path.clone(), None), asking))
    })
}

/// Returns the paths below which policies select instances for continuous probes.
pub(super) fn places(tree: &Tree) -> Vec<&str> {
    let asks = |policy: &Policy| {
        policy.mode == Mode::Enforce
            && matches!(&policy.terms, Terms::Probe(Probing { rounds: Some(_), .. }))
    };
    let policies = tree.policies().iter().map(|(_, (_, policy))| policy);
    tops(policies.filter(|policy| asks(policy)).map(|policy| &policy.pattern))
}

fn prevailing<'a>(tree: &'a Tree, list: &'a str) -> Option<(&'a Probing, Rounds)> {
    match tree.policies().enforced(Kind::Probe, list)? {
        Terms::Probe(probing) => Some((probing, probing.rounds?)),
        _ => None,
    }
}
