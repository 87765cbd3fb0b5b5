//! Looks up the values that a transaction overwrote.

use std::collections::{BTreeMap, BTreeSet};

use roost_cluster::node::{Edit, Node};
use roost_core::tree::{PastValue, Tree};
use roost_core::types::{AclId, EventKind, ZnodePath, Zxid};

use super::plan::item_path;
use crate::services::Caller;

/// Returns whether a client may see an edit and its values.
pub(crate) fn may_read_edit(tree: &Tree, authority: &[AclId], edit: &Edit) -> bool {
    let value = PastValue { path: &edit.path, acl: &edit.acl, zxid: Zxid(edit.zxid) };
    tree.may_read_past(value, authority)
}

/// What one transaction did to the value of one znode.
pub(super) struct ValueChange {
    /// The transaction's first edit of the znode, which has the previous value.
    pub(super) first: Edit,
    /// Its last edit of the znode, which has the new value.
    pub(super) last: Edit,
}

impl ValueChange {
    pub(super) fn path(&self) -> &ZnodePath {
        &self.first.path
    }

    pub(super) fn is_creation(&self) -> bool {
        self.first.kind == EventKind::Created
    }
}

/// The values that one transaction created or overwrote.
#[derive(Default)]
pub(crate) struct Overwrites {
    changes: BTreeMap<ZnodePath, ValueChange>,
    /// The znodes whose overwritten values the caller may not read.
    unreadable: BTreeSet<ZnodePath>,
}

impl Overwrites {
    /// Looks up the transaction `zxid`. Leaves out the items of which the caller may not read every
    /// part.
    pub(crate) fn find(node: &Node, caller: &Caller, zxid: u64) -> Overwrites {
        let is_wanted = |edit: &Edit| edit.zxid == zxid && edit.kind != EventKind::Deleted;
        let (newest_first, _) = node.monitoring().find_edits(is_wanted, usize::MAX);

        let tree = node.local();
        let mut changes: BTreeMap<ZnodePath, ValueChange> = BTreeMap::new();
        let mut hidden = BTreeSet::new();
        let mut unreadable = BTreeSet::new();
        for edit in newest_first {
            if !may_read_edit(&tree, &caller.authority, &edit) {
                hidden.insert(item_path(&edit.path));
                if edit.kind == EventKind::DataChanged {
                    unreadable.insert(edit.path.clone());
                }
            }
            let new = || ValueChange { first: edit.clone(), last: edit.clone() };
            let change = changes.entry(edit.path.clone()).or_insert_with(new);
            change.first = edit;
        }

        changes.retain(|path, _| !hidden.contains(&item_path(path)));
        Overwrites { changes, unreadable }
    }

    /// Returns whether the caller may read some of the values, but not all.
    pub(super) fn is_partly_hidden(&self) -> bool {
        !self.changes.is_empty() && !self.unreadable.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = &ValueChange> {
        self.changes.values()
    }

    pub(super) fn retain_under(&mut self, root: &ZnodePath) {
        self.changes.retain(|path, _| root.contains(path.as_str()));
        self.unreadable.retain(|path| root.contains(path.as_str()));
    }

    /// Returns whether the transaction only created znodes, so that there is nothing to revert.
    pub(super) fn are_all_new(&self) -> bool {
        self.changes().all(ValueChange::is_creation)
    }
}
