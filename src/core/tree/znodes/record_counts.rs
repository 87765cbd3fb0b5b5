//! Counts the system records whose presence every transaction has to check. Looking up their
//! folders instead would cost more than finding the znode that is being written.

use crate::registry::HEALTH;
use crate::system::{DRAINS, EFFECTS, WITHDRAWN};
use crate::tree::Tree;
use crate::types::ZnodePath;

/// The number of children of each folder of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::tree) struct RecordCounts {
    pub(in crate::tree) drains: usize,
    pub(in crate::tree) effects: usize,
    pub(in crate::tree) health: usize,
    pub(in crate::tree) withdrawals: usize,
}

impl RecordCounts {
    /// Returns the counter that includes the znode at `path`, if there is one.
    pub(in crate::tree) fn counter_for(&mut self, path: &ZnodePath) -> Option<&mut usize> {
        if !path.as_str().starts_with("/roost/") {
            return None;
        }

        match path.parent_str()? {
            DRAINS => Some(&mut self.drains),
            EFFECTS => Some(&mut self.effects),
            HEALTH => Some(&mut self.health),
            WITHDRAWN => Some(&mut self.withdrawals),
            _ => None,
        }
    }
}

impl Tree {
    /// Counts the records after a snapshot was loaded.
    pub(in crate::tree) fn recount_records(&mut self) {
        let count = |folder| self.get(folder).map_or(0, |folder| folder.num_children());
        self.record_counts = RecordCounts {
            drains: count(DRAINS),
            effects: count(EFFECTS),
            health: count(HEALTH),
            withdrawals: count(WITHDRAWN),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::{path, via_snapshot};
    use crate::tree::{Lifetime, Tree};

    #[test]
    fn counts_follow_the_children_of_each_folder() {
        let mut tree = Tree::new();
        for (folder, count) in [(DRAINS, 1), (EFFECTS, 2), (HEALTH, 3), (WITHDRAWN, 4)] {
            for index in 0..count {
                let grandchild = path(&format!("{folder}/{index}/nested"));
                let ancestors: Vec<&str> = grandchild.self_and_ancestors().collect();
                for ancestor in ancestors.into_iter().rev() {
                    if tree.get(ancestor).is_none() {
                        tree.create_znode(&path(ancestor), None, Vec::new(), Lifetime::Persistent);
                    }
                }
            }
        }

        let expected = RecordCounts { drains: 1, effects: 2, health: 3, withdrawals: 4 };
        assert_eq!(tree.record_counts, expected);
        assert_eq!(via_snapshot(&tree).record_counts, expected);

        tree.unlink_all(tree.paths_below("/roost"));
        assert_eq!(tree.record_counts, RecordCounts::default());
    }
}
