//! Counts the system records whose presence every transaction has to check. Looking up their
//! folders instead would cost more than finding the znode that is being written.

use crate::registry::HEALTH;
use crate::system::{DRAINS, EFFECTS};
use crate::tree::Tree;
use crate::types::ZnodePath;

/// The number of children of each folder of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RecordCounts {
    pub(super) drains: usize,
    pub(super) effects: usize,
    pub(super) health: usize,
}

impl RecordCounts {
    /// Counts the records in `tree`.
    pub(super) fn from_tree(tree: &Tree) -> RecordCounts {
        let count = |folder| tree.get(folder).map_or(0, |folder| folder.num_children());
        RecordCounts { drains: count(DRAINS), effects: count(EFFECTS), health: count(HEALTH) }
    }

    /// Returns the counter that includes the znode at `path`, if there is one.
    pub(super) fn counter_for(&mut self, path: &ZnodePath) -> Option<&mut usize> {
        if !path.as_str().starts_with("/roost/") {
            return None;
        }

        match path.parent_str()? {
            DRAINS => Some(&mut self.drains),
            EFFECTS => Some(&mut self.effects),
            HEALTH => Some(&mut self.health),
            _ => None,
        }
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
        for (folder, count) in [(DRAINS, 1), (EFFECTS, 2), (HEALTH, 3)] {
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

        let expected = RecordCounts { drains: 1, effects: 2, health: 3 };
        assert_eq!(tree.registry.record_counts, expected);
        assert_eq!(via_snapshot(&tree).registry.record_counts, expected);

        tree.unlink_all(tree.paths_below("/roost"));
        assert_eq!(tree.registry.record_counts, RecordCounts::default());
    }
}
