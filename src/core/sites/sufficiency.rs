//! Lets the planner skip most changes to a service that needs no other site.
//!
//! A large service changes often, and its outlook takes O(instances). As long as a few local
//! instances serve every subset, only changes to those few, or a new kind of copy, can matter.

use std::collections::{BTreeMap, BTreeSet};

use super::outlook::ServiceOutlook;
use super::records::original_path;
use super::subsets::{AttributeReader, Attributes};
use crate::policy::FailoverPolicy;
use crate::registry::{Category, Health};
use crate::tree::Tree;
use crate::types::ZnodePath;

/// The evidence that the local instances of a service are enough.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sufficiency {
    pub(super) policy: FailoverPolicy,
    /// Healthy local instances that together serve every subset.
    witnesses: BTreeSet<ZnodePath>,
    /// The attributes of those subsets.
    served: BTreeSet<Attributes>,
}

impl Sufficiency {
    /// Returns the evidence, or `None` if any subset is short of healthy local instances.
    pub(super) fn find(outlook: &ServiceOutlook<'_>) -> Option<Sufficiency> {
        // An excluded copy can become usable when any local instance leaves.
        let policy = outlook.policy.clone().filter(|_| !outlook.has_excluded_copies)?;
        let mut witnesses = BTreeSet::new();

        for subset in &outlook.subsets {
            let needed = if subset.is_filtered() { 1 } else { policy.min };
            let members = subset.members.iter().map(|index| &outlook.candidates[*index]);
            let mut healthy = members.filter(|it| it.site.is_none() && it.is_healthy());

            let mut by_address = BTreeMap::new();
            while by_address.len() < needed {
                let instance = healthy.next()?;
                by_address.insert(&instance.address, &instance.path);
            }
            witnesses.extend(by_address.into_values().cloned());
        }

        let served = outlook.subsets.iter().map(|subset| subset.attributes.clone()).collect();
        Some(Sufficiency { policy, witnesses, served })
    }

    /// Returns whether the evidence still holds after a change to the service's entry at `path`.
    pub(super) fn survives(&self, tree: &Tree, path: &ZnodePath) -> bool {
        let Some((list, _)) = tree.layouts().entry_at(path) else { return false };
        if !list.category.is_instances() {
            return list.category == Category::Consumer;
        }

        let Some(original) = original_path(path.as_str()) else {
            return !self.witnesses.contains(path);
        };

        // A removed copy adds no subset, and neither does a folder such as `providers`.
        let copy = tree.get(path.as_str()).filter(|znode| znode.num_children() == 0);
        let Some(copy) = copy else { return true };

        let mut reader = AttributeReader::new(tree, Some(&self.policy));
        tree.effective_instance(&list, path, copy.bytes(), Health::Healthy).is_ok_and(|shown| {
            let (attributes, _) = reader.read(&list, &original, &shown);
            self.served.contains(&attributes)
        })
    }
}
