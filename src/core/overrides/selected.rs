//! Finds the instances that overrides select, in order of precedence.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::limits::OVERRIDDEN_SEEN_MAX;
use crate::policy::{
    Kind, Mode, Overrides, Policies, Policy, PolicySpec, Target, covering_roots, policy_path,
};
use crate::registry::Claim;
use crate::tree::{Tree, Znode};
use crate::types::ZnodePath;

/// An instance, and one override that selects it.
pub(super) struct Selected<'a> {
    pub(super) path: &'a ZnodePath,
    pub(super) znode: &'a Znode,
    pub(super) claimed: Arc<Claim>,
    pub(super) overrides: &'a Overrides,
    /// The override's name, and the zxid at which it was set.
    pub(super) by: (&'a str, u64),
}

/// The overrides in one mode, indexed for matching against instances.
struct Candidates<'a> {
    /// All of them, in increasing order of precedence. The maps hold indexes into this list.
    all: Vec<(&'a str, &'a Policy, &'a Overrides)>,
    /// The overrides that target a single instance, keyed by its name or address. There can be as
    /// many of them as there are instances, so each instance looks up only its own.
    single: HashMap<Cow<'a, str>, Vec<usize>>,
    /// The remaining overrides, by name.
    others: HashMap<&'a str, usize>,

    /// The policies without the single-instance overrides, for matching by pattern.
    index: Policies,
}

impl<'a> Candidates<'a> {
    fn new(tree: &'a Tree, mode: Mode) -> Candidates<'a> {
        let all = sorted_overrides(tree, mode);
        let mut index = tree.policies().clone();
        let (mut single, mut others) = (HashMap::<_, Vec<usize>>::new(), HashMap::new());

        for (rank, (name, _, overrides)) in all.iter().enumerate() {
            let instance = match &overrides.target {
                Target::Instance(id) => Cow::from(id),
                Target::Address(host, Some(port)) => format!("{host}:{port}").into(),
                _ => {
                    others.insert(*name, rank);
                    continue;
                }
            };
            single.entry(instance).or_default().push(rank);
            index.remove(Kind::Overrides, name);
        }
        Candidates { all, single, others, index }
    }

    /// Returns whether any override might select the znode at `path`.
    fn may_match(&self, path: &str) -> bool {
        !self.single.is_empty() || self.index.matching(Kind::Overrides, path).next().is_some()
    }

    /// Returns the indexes of the overrides that might select the instance at `path`.
    fn matching(&self, path: &str, claimed: &Claim) -> BTreeSet<usize> {
        let name = path.rsplit('/').next().unwrap_or(path);
        let address =
            |(host, port): &(String, Option<u16>)| Some(format!("{host}:{}", (*port)?).into());
        let names = claimed.addresses.iter().filter_map(address).chain([Cow::from(name)]);

        let single = names.filter_map(|name| self.single.get(&*name)).flatten().copied();
        let others = self.index.matching(Kind::Overrides, path);
        single.chain(others.filter_map(|(name, _)| self.others.get(&**name).copied())).collect()
    }
}

/// Returns the instances that the overrides in `mode` select, in increasing order of precedence.
/// Each znode is read only once.
pub(super) fn select_instances(tree: &Tree, mode: Mode) -> Vec<Selected<'_>> {
    let candidates = Candidates::new(tree, mode);
    let tops = covering_roots(candidates.all.iter().map(|(_, policy, _)| &policy.pattern));
    let znodes = tops.into_iter().flat_map(|top| tree.subtree(top)).take(OVERRIDDEN_SEEN_MAX);

    let mut found = Vec::new();
    for (path, znode) in znodes {
        if !candidates.may_match(path.as_str()) {
            continue;
        }
        let Some(claimed) = overridable_claim(tree, path, znode) else { continue };

        // A znode that is not confirmed to be an instance is only selected by patterns that do not
        // start with a wildcard.
        let is_confirmed = tree.is_instance(path, znode);

        for rank in candidates.matching(path.as_str(), &claimed) {
            let (name, policy, overrides) = candidates.all[rank];
            if policy.pattern.matches(path.as_str())
                && (is_confirmed || policy.pattern.has_literal_prefix())
                && overrides.target.selects(path.as_str(), &claimed)
            {
                let claimed = claimed.clone();
                let by = (name, set_at(tree, name));
                found.push((rank, Selected { path, znode, claimed, overrides, by }));
            }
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
    tree.named_claim(path, znode).map(Arc::new)
}

/// Returns the overrides in `mode`, in increasing order of precedence.
pub(super) fn sorted_overrides(tree: &Tree, mode: Mode) -> Vec<(&str, &Policy, &Overrides)> {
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

        let candidates = Candidates::new(&tree, Mode::Enforce);
        let list = tree.get("/services/web/providers").unwrap();
        let compared = list.children().map(|path| {
            let claimed = overridable_claim(&tree, path, tree.get(path.as_str()).unwrap()).unwrap();
            candidates.matching(path.as_str(), &claimed).len()
        });
        assert_eq!(compared.sum::<usize>(), INSTANCES);

        let selected = select_instances(&tree, Mode::Enforce);
        assert_eq!(selected.len(), INSTANCES);
        assert!(selected.iter().all(|selection| selection.path.name() == selection.by.0));
    }
}
