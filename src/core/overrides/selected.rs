//! Finds the instances that overrides select, in order of precedence.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::index::InstanceIndex;
use crate::limits::OVERRIDDEN_SEEN_MAX;
use crate::policy::{Kind, Mode, Overrides, Policy, PolicySpec, Target, policy_path};
use crate::registry::{Claim, is_etcd_path};
use crate::tree::{Tree, Znode};
use crate::types::{Feature, ZnodePath};

/// An instance, and one override that selects it.
pub(super) struct Selected<'a> {
    pub(super) path: &'a ZnodePath,
    pub(super) znode: &'a Znode,
    pub(super) claimed: Arc<Claim>,
    pub(super) overrides: &'a Overrides,
    /// The override's name, and the zxid at which it was set.
    pub(super) by: (&'a str, u64),
}

/// Returns the ID or `host:port` of the only instance that `target` selects, if it names one.
fn single_instance(target: &Target) -> Option<String> {
    match target {
        Target::Instance(id) => Some(id.clone()),
        Target::Address(host, Some(port)) => Some(format!("{host}:{port}")),
        _ => None,
    }
}

/// Returns the registrations under the pattern of `policy` that may have the ID or `host:port`
/// `instance`.
fn find_single(
    tree: &Tree,
    policy: &Policy,
    instance: &str,
    index: &mut InstanceIndex,
) -> Vec<ZnodePath> {
    let mut found = Vec::new();
    for root in tree.pattern_roots([&policy.pattern]) {
        found.extend(index.find(tree, root, instance));
        if is_etcd_path(root) {
            found.extend(index.find(tree, root, &format!("={instance}")));
        }
    }

    found.sort();
    found.dedup();
    found
}

/// Returns the instances that the overrides in `mode` select, in increasing order of precedence.
///
/// An override of a single instance costs one lookup in `index`. The znodes under the patterns of
/// the other overrides are each read once.
pub(super) fn select_instances<'a>(
    tree: &'a Tree,
    mode: Mode,
    index: &mut InstanceIndex,
) -> Vec<Selected<'a>> {
    let all = sorted_overrides(tree, mode);
    let mut found = Vec::new();

    // Adds the znode at `path` for each override in `ranks` that selects it.
    let mut select = |path: &'a ZnodePath, znode: &'a Znode, ranks: &[usize]| {
        let Some(claimed) = overridable_claim(tree, path, znode) else { return };
        let is_confirmed = tree.is_instance(path, znode);

        for &rank in ranks {
            let (name, policy, overrides) = all[rank];
            if policy.pattern.matches_in(tree.layouts(), path.as_str())
                && overrides.selects(&policy.pattern, path.as_str(), &claimed, is_confirmed)
            {
                let claimed = claimed.clone();
                let by = (name, set_at(tree, name));
                found.push((rank, Selected { path, znode, claimed, overrides, by }));
            }
        }
    };

    // Look up the single instances, and set the other overrides aside.
    let mut broad_ranks = BTreeMap::new();
    let mut broad_policies = tree.policies().clone();
    for (rank, (name, policy, overrides)) in all.iter().enumerate() {
        let Some(instance) = single_instance(&overrides.target) else {
            broad_ranks.insert(*name, rank);
            continue;
        };

        broad_policies.remove(Kind::Overrides, name);
        for path in find_single(tree, policy, &instance, index) {
            if let Some((path, znode)) = tree.subtree(path.as_str()).next() {
                select(path, znode, &[rank]);
            }
        }
    }

    let tops = tree.pattern_roots(broad_ranks.values().map(|rank| &all[*rank].1.pattern));
    for (path, znode) in
        tops.into_iter().flat_map(|top| tree.subtree(top)).take(OVERRIDDEN_SEEN_MAX)
    {
        let matching = broad_policies.matching(Kind::Overrides, path.as_str());
        let ranks: Vec<usize> =
            matching.filter_map(|(name, _)| broad_ranks.get(&**name).copied()).collect();
        if !ranks.is_empty() {
            select(path, znode, &ranks);
        }
    }

    // The sort is stable, so the instances of each override stay ordered by path.
    found.sort_by_key(|(rank, _)| *rank);
    found.into_iter().map(|(_, selection)| selection).collect()
}

/// Returns the addresses and labels of a znode that an override or a drain may change.
pub(super) fn overridable_claim(
    tree: &Tree,
    path: &ZnodePath,
    znode: &Znode,
) -> Option<Arc<Claim>> {
    let mut claim = tree.named_claim(path, znode)?;

    // The tree matches selectors against the labels that an instance has registered, and ignores
    // those that overrides have set.
    if tree.has(Feature::OverridesInWrites)
        && tree.patched(path).shown.keys().any(|pointer| pointer.contains("/metadata/"))
    {
        let own = tree.restorable_data(path);
        claim.labels = tree.layouts().read_claim(path.as_str(), own.as_deref()).labels;
    }
    Some(Arc::new(claim))
}

/// Returns the overrides in `mode`, in increasing order of precedence.
fn sorted_overrides(tree: &Tree, mode: Mode) -> Vec<(&str, &Policy, &Overrides)> {
    let overrides = tree.policies().iter().filter_map(|(_, (name, policy))| match &policy.terms {
        PolicySpec::Overrides(overrides) if policy.mode == mode => {
            Some((&**name, policy, overrides))
        }
        _ => None,
    });
    let mut overrides: Vec<_> = overrides.collect();
    overrides.sort_by_key(|(name, policy, overrides)| overrides.precedence(name, &policy.pattern));
    overrides
}

/// Returns the zxid at which the override `name` was last set.
pub(super) fn set_at(tree: &Tree, name: &str) -> u64 {
    tree.get(&policy_path(Kind::Overrides, name)).map_or(0, |znode| znode.stat().mzxid.0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tree::looked_up;
    use crate::tree::testing::{put, with_session};
    use crate::types::SessionId;

    #[test]
    fn single_instance_override_is_matched_against_only_that_instance() {
        const INSTANCES: usize = 1_000;
        let (mut tree, session) = with_session();
        for n in 1..=INSTANCES {
            let data = json!({"host": "10.0.0.7", "port": n}).to_string();
            put(&mut tree, session, &format!("/services/web/providers/{n}"), &data);
            let pattern = "/services/web/**";
            let instance = format!("10.0.0.7:{n}");
            let policy = json!({"set_by": "a", "reason": "b", "pattern": pattern, "instance": instance, "weight": n});
            put(
                &mut tree,
                SessionId::NONE,
                &policy_path(Kind::Overrides, &n.to_string()),
                &policy.to_string(),
            );
        }

        let mut index = InstanceIndex::default();
        let (selected, lookups) =
            looked_up::during(|| select_instances(&tree, Mode::Enforce, &mut index));
        assert!(lookups < 10 * INSTANCES as u64, "{lookups} lookups");
        assert_eq!(selected.len(), INSTANCES);
        assert!(selected.iter().all(|selection| selection.path.name() == selection.by.0));
    }

    #[test]
    fn selecting_one_instance_costs_the_same_in_a_larger_service() {
        let lookups_among = |instances: usize| {
            let (mut tree, session) = with_session();
            for n in 1..=instances {
                let data = json!({"host": "10.0.0.7", "port": n}).to_string();
                put(&mut tree, session, &format!("/services/web/providers/{n}"), &data);
            }

            // The first override builds the index, and the second one uses it.
            let mut index = InstanceIndex::default();
            let [_, lookups] = [1, 2].map(|n: usize| {
                let instance = format!("10.0.0.7:{n}");
                let policy = json!({"set_by": "a", "reason": "b", "pattern": "/services/web/**", "instance": instance, "weight": 0});
                let path = policy_path(Kind::Overrides, &n.to_string());
                put(&mut tree, SessionId::NONE, &path, &policy.to_string());

                let (selected, lookups) =
                    looked_up::during(|| select_instances(&tree, Mode::Enforce, &mut index));
                assert_eq!(selected.len(), n);
                lookups
            });
            lookups
        };

        assert_eq!(lookups_among(500), lookups_among(5));
    }
}
