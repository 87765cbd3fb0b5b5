//! Decides which grants a client needs for the lists of a service.
//!
//! Failover can add a list in a layout that no local instance uses. That must not take the service
//! away from its consumers, so their grants for the service also cover such a list.

use roost_core::access::Right;
use roost_core::policy::{self, Reach};
use roost_core::registry::native_directory;
use roost_core::sites;
use roost_core::tree::{Tree, permits};
use roost_core::types::{AclId, Perms, ZnodePath};

use super::selection::Selection;

/// The permissions of one client for one service.
#[derive(Clone, Copy)]
pub(super) struct ServiceGrants<'a> {
    pub(super) tree: &'a Tree,
    pub(super) authority: &'a [AclId],
    pub(super) selection: &'a Selection,
}

impl ServiceGrants<'_> {
    /// Returns whether the client has `right` on `list`, or does not need it.
    pub(super) fn allow(self, list: &ZnodePath, right: Right) -> bool {
        self.tree.may(self.authority, list.as_str(), right)
            || (self.cover_failover(right) && !self.has_local_entries(list))
    }

    /// Returns whether the client's grants and the access control list of `list` let it read that
    /// list.
    pub(super) fn allow_reading(self, list: &ZnodePath) -> bool {
        let znode = self.tree.get(list.as_str());
        znode.is_some_and(|znode| permits(znode.acl(), self.authority, Perms::READ))
            && self.allow(list, Right::Read)
    }

    /// Returns whether the client may read the instance list `list`, and policies allow it to
    /// subscribe. A denial is not recorded in the audit log.
    pub(super) fn allow_subscribing(self, list: &ZnodePath) -> bool {
        let policies = self.tree.policies();
        self.allow(list, Right::Read)
            && policy::may_subscribe(policies, list.as_str(), Reach::Entries, self.authority)
    }

    /// Returns whether the client has `right` on the failover instances of the service, because it
    /// has that right on all instances in the native layout or in another list of the service.
    pub(super) fn cover_failover(self, right: Right) -> bool {
        let ServiceGrants { tree, authority, selection } = self;
        let Selection { namespace, service, .. } = selection;

        // The copies of a site need a grant on their own namespace. The site keeps its name after
        // an unlink, as it keeps the lists that failover has created.
        if namespace.contains('@') || sites::own_name(tree).is_none() {
            return false;
        }

        let is_instance_list = |list: &&ZnodePath| {
            tree.layouts().list_at(list.as_str()).is_some_and(|list| list.category.is_instances())
        };
        let native = native_directory(namespace, service, "providers").ok();
        let existing = tree.services().lists(namespace, service).iter().filter(is_instance_list);

        // No znode is named `*`, so only a pattern that covers all children matches.
        native.iter().chain(existing).any(|list| {
            tree.may(authority, list.as_str(), right)
                && tree.may(authority, &format!("{list}/*"), right)
        })
    }

    /// Takes O(failover instances in the list).
    fn has_local_entries(self, path: &ZnodePath) -> bool {
        let tree = self.tree;
        let Some(list) = tree.layouts().list_at(path.as_str()) else { return true };

        let mut children = tree.get(path.as_str()).into_iter().flat_map(|znode| znode.children());
        children.any(|child| {
            let local = tree.get(child.as_str()).filter(|znode| znode.site().is_none());
            local.is_some_and(|znode| tree.is_entry(list.layout, child.name(), znode))
        })
    }
}
