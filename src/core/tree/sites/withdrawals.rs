//! Records which local instances an evacuation has taken out of service.
//!
//! A whole list is *withdrawn*, so that instances that register later never receive traffic. Those
//! that consumers still need are *exempt*.

use crate::system::{WITHDRAWN, exemptions_path, withdrawal_path, withdrawn_list};
use crate::tree::{Lifetime, Tree};
use crate::types::{Feature, ZnodePath};

/// Counts the records of withdrawn lists, so that a transaction need not look up their folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::tree) struct Withdrawals {
    count: usize,
}

impl Withdrawals {
    /// Counts the records in `tree`, after a snapshot was loaded.
    pub(in crate::tree) fn from_tree(tree: &Tree) -> Withdrawals {
        Withdrawals { count: tree.get(WITHDRAWN).map_or(0, |folder| folder.num_children()) }
    }

    /// Counts the znode at `path`, which was created (1) or deleted (-1), if it is such a record.
    pub(in crate::tree) fn count_record(&mut self, path: &ZnodePath, delta: isize) {
        if path.as_str().starts_with(WITHDRAWN) && path.parent_str() == Some(WITHDRAWN) {
            self.count = self.count.saturating_add_signed(delta);
        }
    }
}

impl Tree {
    /// Returns whether an evacuation has taken any local instances out of service.
    pub fn has_withdrawals(&self) -> bool {
        self.has(Feature::Sites) && self.withdrawals.count > 0
    }

    /// Iterates over the lists whose local instances an evacuation has taken out of service.
    pub fn withdrawn_lists(&self) -> impl Iterator<Item = ZnodePath> {
        let records = self.store.znodes().get(WITHDRAWN).filter(|_| self.has(Feature::Sites));
        records.into_iter().flat_map(|records| records.children()).filter_map(withdrawn_list)
    }

    /// Returns whether an evacuation has taken the local instances of `list` out of service.
    pub fn is_withdrawn(&self, list: &str) -> bool {
        self.has_withdrawals()
            && withdrawal_path(list).is_ok_and(|record| self.get(record.as_str()).is_some())
    }

    /// Returns whether an evacuation has taken the local instance at `path` out of service.
    pub fn is_instance_withdrawn(&self, path: &ZnodePath) -> bool {
        self.is_withdrawn(path.parent_str().unwrap_or_default())
            && self.exemption_path(path).is_none_or(|record| self.get(record.as_str()).is_none())
    }

    /// Iterates over the instances that stay in service while `list` is withdrawn.
    pub fn exempt_instances(&self, list: &ZnodePath) -> impl Iterator<Item = ZnodePath> {
        let folder = exemptions_path(list.as_str()).ok().filter(|_| self.has(Feature::SiteHealth));
        let folder = folder.and_then(|folder| self.get(folder.as_str()));
        let records = folder.into_iter().flat_map(|folder| folder.children());
        records.filter_map(move |record| list.child(record.name()).ok())
    }

    /// Takes the local instances of `list` out of service, or puts them back. Takes O(instances in
    /// the list).
    pub(in crate::tree) fn set_withdrawn(&mut self, list: &ZnodePath, is_withdrawn: bool) {
        let Ok(record) = withdrawal_path(list.as_str()) else { return };
        match self.get(record.as_str()) {
            None if is_withdrawn => {
                self.put_record(&record, b"{}", Lifetime::Persistent);
            }
            Some(znode) if !is_withdrawn && znode.num_children() == 0 => {
                self.unlink(&record);
                let exempt: Vec<ZnodePath> = self.exempt_instances(list).collect();
                for path in &exempt {
                    self.set_exempt(path, false);
                }
            }
            _ => return,
        }

        let children = self.get(list.as_str()).into_iter().flat_map(|list| list.children());
        let children: Vec<ZnodePath> = children.cloned().collect();
        for path in &children {
            self.apply_overrides(path);
        }
    }

    /// Decides whether the instance at `path` stays in service while its list is withdrawn.
    pub(in crate::tree) fn set_exempt(&mut self, path: &ZnodePath, is_exempt: bool) {
        let Some(record) = self.exemption_path(path) else { return };

        if is_exempt {
            self.put_record(&record, b"{}", Lifetime::Persistent);
        } else {
            self.remove_record(&record);
            if let Some(folder) = record.parent() {
                self.remove_record(&folder);
            }
        }

        self.apply_overrides(path);
    }

    fn exemption_path(&self, instance: &ZnodePath) -> Option<ZnodePath> {
        let list = instance.parent_str().filter(|_| self.has(Feature::SiteHealth))?;
        exemptions_path(list).ok()?.child(instance.name()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::{put, via_snapshot};
    use crate::types::SessionId;

    #[test]
    fn the_count_follows_the_children_of_the_folder() {
        let mut tree = Tree::new();
        for index in 0..4 {
            put(&mut tree, SessionId::NONE, &format!("{WITHDRAWN}/{index}/nested"), "");
        }

        assert_eq!(tree.withdrawals, Withdrawals { count: 4 });
        assert_eq!(via_snapshot(&tree).withdrawals, tree.withdrawals);

        tree.unlink_all(tree.paths_below("/roost"));
        assert_eq!(tree.withdrawals, Withdrawals::default());
    }
}
