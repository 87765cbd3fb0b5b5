//! Changes to a znode's metadata. They emit no event, and no other part of the tree has to learn of
//! them. Each does nothing if the znode does not exist.

use std::sync::Arc;

use super::znode::{Lifetime, next_version};
use super::{Store, acl_table};
use crate::types::{Acl, AclList, ZnodePath};

impl Store {
    /// Sets a znode's access control list, and increments its `aversion`. Returns the lists before
    /// and after the change.
    pub(super) fn set_acl(&mut self, path: &ZnodePath, rules: Vec<Acl>) -> Option<[AclList; 2]> {
        let [before, after] = self.exchange_acl(path, rules)?;
        self.update(path.as_str(), |znode| {
            znode.acl = Arc::clone(&after);
            znode.aversion = next_version(znode.aversion);
        });
        Some([before, after])
    }

    /// Sets a znode's access control list, and keeps its `aversion`.
    pub(in crate::tree) fn redact_acl(&mut self, path: &ZnodePath, rules: Vec<Acl>) {
        if let Some([_, after]) = self.exchange_acl(path, rules) {
            self.update(path.as_str(), |znode| znode.acl = after);
        }
    }

    /// Moves a znode's reference in the table of lists to `rules`, and returns the old and the new
    /// list. The caller must store the new one in the znode.
    pub(super) fn exchange_acl(
        &mut self,
        path: &ZnodePath,
        rules: Vec<Acl>,
    ) -> Option<[AclList; 2]> {
        let before = Arc::clone(&self.get(path.as_str())?.acl);
        let after = acl_table::intern(&mut self.acls, rules);
        acl_table::release(&mut self.acls, &before);
        Some([before, after])
    }

    /// Sets a znode's lifetime, which must not change its ephemeral owner.
    pub(in crate::tree) fn set_lifetime(&mut self, path: &ZnodePath, lifetime: Lifetime) {
        self.update(path.as_str(), |znode| znode.lifetime = lifetime);
    }

    /// Sets the version of a znode that the current transaction has written, and corrects the event
    /// of that write.
    pub(in crate::tree) fn set_version(&mut self, path: &ZnodePath, version: i32) {
        self.update(path.as_str(), |znode| znode.version = version);
        if let Some(event) = self.last_event_at(path) {
            event.stat.version = version;
        }
    }

    /// Sets the number of a znode's next sequential child.
    pub(in crate::tree) fn set_counter(&mut self, path: &ZnodePath, next: u32) {
        let now_ms = self.time.cluster_ms;
        self.update(path.as_str(), |znode| {
            let child_state = znode.child_state_mut();
            child_state.created = next.cast_signed();

            // An empty container now counts as used, so give it the full grace period to get
            // children.
            child_state.last_removal_ms = now_ms;
        });
    }

    /// Sets a znode's `pzxid` to the current zxid, as if its children had changed. If `is_creation`
    /// is true, that change also counts as a created child.
    pub(in crate::tree) fn touch_children(&mut self, path: &str, is_creation: bool) {
        let zxid = self.zxid;
        self.update(path, |znode| {
            let child_state = znode.child_state_mut();
            child_state.pzxid = zxid;
            child_state.created = child_state.created.wrapping_add(i32::from(is_creation));
        });
    }
}
