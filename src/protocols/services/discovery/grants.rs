//! Decides which grants a client needs for the lists of a service.
//!
//! Failover can add a list in a layout that no local instance uses. That must not take the service
//! away from its consumers, so their grants for the service also cover such a list.
//! Neither must a folder without instances, which any client of another layout can leave behind.

use roost_core::access::Right;
use roost_core::policy::{self, Reach};
use roost_core::registry::{Category, LayoutKind, List, native_directory};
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
        self.tree.may_in_service(self.authority, list.as_str(), right)
            || (self.cover_failover(right) && !self.has_local_entries(list))
    }

    /// Returns whether the client's grants and the access control list of `list` let it read that
    /// list.
    pub(super) fn allow_reading(self, list: &ZnodePath) -> bool {
        self.acl_permits(list) && self.allow(list, Right::Read)
    }

    fn acl_permits(self, list: &ZnodePath) -> bool {
        let znode = self.tree.get(list.as_str());
        znode.is_some_and(|znode| permits(znode.acl(), self.authority, Perms::READ))
    }

    /// Returns whether the client has `right` on every entry that `list` can have.
    pub(super) fn cover_entries(self, list: &ZnodePath, right: Right) -> bool {
        // No znode is named `*`, so only a pattern that covers all children matches.
        self.tree.may(self.authority, &format!("{list}/*"), right)
            || self.tree.access().may_by_name(self.authority, list.as_str(), right)
    }

    /// Returns those of a service's `lists` that are closed to the client, but have no instances
    /// for it to miss. A client that has no `right` on the service at all can skip none.
    pub(super) fn skippable<'t>(
        self,
        lists: &[(&'t ZnodePath, List<'t>)],
        right: Right,
    ) -> Vec<&'t ZnodePath> {
        let mut closed: Vec<&ZnodePath> = Vec::new();
        let mut has_open_list = false;
        for (path, list) in lists {
            // The native lists come after their parent, whose restrictions they share.
            let is_open = self.acl_permits(path)
                && self.allow(path, right)
                && !closed.iter().any(|parent| parent.contains(path.as_str()));

            if is_open {
                // That parent exists even if no client uses it as a Curator list.
                has_open_list |= list.category.is_instances()
                    && (list.layout != LayoutKind::Curator || self.tree.holds_instances(path));
            } else if self.affects_instances(path, list) {
                return Vec::new();
            } else {
                closed.push(*path);
            }
        }

        // With a grant for the native folder, a client can wait for the service's first instance.
        let may_wait = || {
            let Selection { namespace, service, .. } = self.selection;
            let native = native_directory(namespace, service, "providers");
            closed.iter().all(|list| self.acl_permits(list))
                && native.is_ok_and(|list| self.tree.may(self.authority, list.as_str(), right))
        };
        if has_open_list || may_wait() { closed } else { Vec::new() }
    }

    /// Returns whether the instances of the service would be different without the list at `path`.
    fn affects_instances(self, path: &ZnodePath, list: &List<'_>) -> bool {
        let Some(znode) = self.tree.get(path.as_str()) else { return false };
        match list.category {
            Category::Provider | Category::Unavailable => self.tree.holds_instances(path),
            Category::Configurator => znode.num_children() > 0,
            Category::Mapping => znode.data_len() > 0,
            Category::Consumer | Category::Router => false,
        }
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

        native.iter().chain(existing).any(|list| {
            tree.may_in_service(authority, list.as_str(), right) && self.cover_entries(list, right)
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
