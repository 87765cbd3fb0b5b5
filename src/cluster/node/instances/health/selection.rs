//! Selects the instances and checks that the leader probes continuously, as requested by policies
//! or by Consul clients.

use std::collections::BTreeMap;

use roost_core::limits::FINDINGS_DROPPED_AT_ONCE_MAX;
use roost_core::policy::{ContinuousProbe, Kind, Mode, Policy, PolicySpec, ProbePolicy};
use roost_core::tree::Tree;
use roost_core::types::{ZnodePath, Zxid};
use roost_net::probe::Prober;

use super::checks;
use super::providers::{ProbeScope, add_policy_targets, probed_claim};
use super::rounds::{ProbeConfig, Subject};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ProbeSelection {
    /// The instances and checks to probe from now on.
    pub(super) wanted: BTreeMap<Subject, ProbeConfig>,
    /// Whether `wanted` covers everything that is selected, rather than being cut off by a limit.
    pub(super) is_complete: bool,
    /// Instances that are recorded as unhealthy but are no longer probed, each with its creation
    /// zxid.
    pub(super) dropped: Vec<(ZnodePath, Zxid)>,
}

impl ProbeSelection {
    /// Scans at most `sought_max` znodes and selects at most `probed_max` instances and checks.
    /// Without a `reach`, only Consul checks are selected, and they fail.
    /// Cost: O(znodes under the patterns of probe policies).
    pub(super) fn scan(
        tree: &Tree,
        reach: Option<&ProbeScope>,
        (sought_max, probed_max): (usize, usize),
    ) -> ProbeSelection {
        let mut wanted = BTreeMap::new();
        // Checks come first, because a new instance receives no traffic until they pass.
        let by_policy =
            reach.into_iter().flat_map(|reach| policy_probes(tree, reach.prober.as_ref()));
        let mut candidates = checks::check_probes(tree, reach).chain(by_policy);

        let mut is_complete = true;
        for candidate in candidates.by_ref().take(sought_max) {
            // A candidate that cannot be probed still counts towards `sought_max`.
            let Some((subject, config)) = candidate else { continue };
            if wanted.len() >= probed_max {
                is_complete = false;
                break;
            }
            wanted.insert(subject, config);
        }
        is_complete &= candidates.next().is_none();

        let is_probed = |path: &ZnodePath| {
            // `None` sorts before every check id, so this finds the instance itself or its first
            // check.
            let next = wanted.range((path.clone(), None::<String>)..).next();
            next.is_some_and(|((next, _), _)| next == path)
        };
        // The health of a failover instance comes from its own site.
        let is_local = |path: &str| tree.get(path).is_some_and(|znode| znode.site().is_none());
        let is_dropped = |path: &ZnodePath| {
            is_local(path.as_str()) && !is_probed(path) && !checks::has_ttl_check(tree, path)
        };
        let dropped = tree.unhealthy().filter(|(path, _)| is_dropped(path));
        let dropped = dropped.take(FINDINGS_DROPPED_AT_ONCE_MAX).collect();
        ProbeSelection { wanted, is_complete, dropped }
    }
}

/// Lazily yields one item per znode under the patterns of probe policies: its probe configuration,
/// or `None` if it is not a selected instance.
fn policy_probes<'a>(
    tree: &'a Tree,
    prober: &'a dyn Prober,
) -> impl Iterator<Item = Option<(Subject, ProbeConfig)>> + 'a {
    // Only a list's prevailing policy applies. That need not be the policy whose pattern led here,
    // and it may disable probes. Cache the lookup, since siblings are visited in sequence.
    let mut last: Option<(&str, Option<(&ProbePolicy, ContinuousProbe)>)> = None;
    let mut policy_of = move |list: &'a str| match last {
        Some((cached_list, policy)) if cached_list == list => policy,
        _ => last.insert((list, continuous_policy(tree, list))).1,
    };

    probed_roots(tree).into_iter().flat_map(|top| tree.descendants(top)).map(
        move |(path, znode)| {
            let (probing, rounds) = policy_of(path.parent_str()?)?;
            // A failover instance is probed by its own site.
            let claimed = probed_claim(tree, path, znode).filter(|_| znode.site().is_none())?;
            let mut targets = Vec::new();
            add_policy_targets(&mut targets, &claimed, probing, prober);

            let czxid = znode.stat().czxid;
            let config = ProbeConfig { czxid, targets, rounds, host: None };
            let is_probed = !config.targets.is_empty() && !checks::has_checks(tree, path);
            is_probed.then(|| ((path.clone(), None), config))
        },
    )
}

/// Returns the roots of the subtrees in which policies select instances for continuous probes.
pub(super) fn probed_roots(tree: &Tree) -> Vec<&str> {
    let is_continuous = |policy: &Policy| {
        policy.mode == Mode::Enforce
            && matches!(&policy.terms, PolicySpec::Probe(ProbePolicy { rounds: Some(_), .. }))
    };
    let policies = tree.policies().iter().map(|(_, (_, policy))| policy);
    tree.pattern_roots(
        policies.filter(|policy| is_continuous(policy)).map(|policy| &policy.pattern),
    )
}

/// Returns the probe policy that is enforced for `list`, if it requests continuous probes.
fn continuous_policy<'a>(
    tree: &'a Tree,
    list: &'a str,
) -> Option<(&'a ProbePolicy, ContinuousProbe)> {
    match tree.policies().enforced(Kind::Probe, list)? {
        PolicySpec::Probe(probing) => Some((probing, probing.rounds?)),
        _ => None,
    }
}
