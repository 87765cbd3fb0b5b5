//! Low-level edits to znodes and sessions. Only this file changes the links between them and
//! updates the derived state.

use std::sync::Arc;

use super::acl_table;
use super::digest;
use super::znode::DeletionTime;
use crate::tree::digest::hash_origin;
use crate::tree::{Lifetime, Tree, Znode};
use crate::types::{
    Acl, Data, Event, EventKind, KeyState, KeyTransition, Origin, SessionId, Stat, ZnodePath,
};

/// A znode before and after [`Tree::update_data`].
pub(in crate::tree) struct UpdatedZnode {
    /// The path as the tree stores it.
    pub(in crate::tree) path: ZnodePath,
    pub(in crate::tree) before: Arc<Znode>,
    pub(in crate::tree) after: Arc<Znode>,
}

impl Tree {
    /// Creates a znode under an existing parent, emits its event and returns its stat.
    pub(in crate::tree) fn create_znode(
        &mut self,
        path: &ZnodePath,
        data: Option<Data>,
        rules: Vec<Acl>,
        lifetime: Lifetime,
    ) -> Stat {
        self.create_znode_with_state(path, data, rules, lifetime, None)
    }

    /// Like [`Tree::create_znode`], for an etcd key that may start in a non-default state.
    pub(in crate::tree) fn create_znode_with_state(
        &mut self,
        path: &ZnodePath,
        data: Option<Data>,
        rules: Vec<Acl>,
        lifetime: Lifetime,
        key_state: Option<KeyState>,
    ) -> Stat {
        let znode = Znode {
            key_state: key_state.map(Arc::new),
            data,
            acl: acl_table::intern(&mut self.acls, rules),
            czxid: self.zxid,
            mzxid: self.zxid,
            ctime_ms: self.time.wall_ms,
            mtime_ms: self.time.wall_ms,
            lifetime,
            ..Znode::default()
        };

        let stat = znode.stat();
        self.events.push(self.build_event(EventKind::Created, path, &znode));
        self.link(path, znode, true);
        stat
    }

    /// Inserts a znode and links it to its parent, which must exist, and to its session. If
    /// `counted` is true, the parent's count of created children is incremented.
    pub(in crate::tree) fn link(&mut self, path: &ZnodePath, znode: Znode, counted: bool) {
        debug_assert!(!self.nodes.contains_key(path.as_str()), "the path is free");

        let zxid = znode.czxid;
        if let Some(parent) = path.parent_str() {
            self.update(parent, |parent| {
                let child_state = parent.child_state_mut();
                child_state.children.insert(path.clone());
                child_state.pzxid = zxid;
                child_state.created = child_state.created.wrapping_add(i32::from(counted));
            });
        }

        self.account_for_znode(path, &znode);
        let znode = Arc::new(znode);
        self.nodes.insert(path.clone(), Arc::clone(&znode));
        self.update_derived_state(path, None, Some(&znode));
    }

    /// Adds a new znode to the digest, the totals, the indexes and its session. The caller
    /// inserts it into the table.
    pub(in crate::tree) fn account_for_znode(&mut self, path: &ZnodePath, znode: &Znode) {
        self.rolling_hash += digest::hash_znode(path, znode);
        self.data_bytes += (path.as_str().len() + znode.data_len()) as u64;
        self.update_ownership(path, None, znode.ephemeral_owner());
        self.update_large_index(path, false, znode.is_large());
        if let Some(count) = self.record_counts.counter_for(path) {
            *count += 1;
        }
        if let Some(due) = znode.due() {
            self.due.insert((due, path.clone()));
        }
    }

    /// Removes a childless znode and emits its event. Returns false if the znode does not exist.
    pub(in crate::tree) fn unlink(&mut self, path: &ZnodePath) -> bool {
        let Some(znode) = self.nodes.remove(path.as_str()) else { return false };
        debug_assert_eq!(znode.num_children(), 0, "only leaves are removed");

        self.rolling_hash -= digest::hash_znode(path, &znode);
        self.data_bytes -= (path.as_str().len() + znode.data_len()) as u64;
        self.update_ownership(path, znode.ephemeral_owner(), None);
        self.update_large_index(path, znode.is_large(), false);
        if let Some(count) = self.record_counts.counter_for(path) {
            *count -= 1;
        }
        if let Some(due) = znode.due() {
            let removed = self.due.remove(&(due, path.clone()));
            debug_assert!(removed.is_some(), "the due index must contain {path}");
        }
        acl_table::release(&mut self.acls, &znode.acl);

        let zxid = self.zxid;
        let now_ms = self.time.cluster_ms;
        if let Some(parent) = path.parent_str() {
            self.update(parent, |parent| {
                let child_state = parent.child_state_mut();
                child_state.children.remove(path.as_str());
                child_state.pzxid = zxid;
                child_state.last_removal_ms = now_ms;
                parent.record_folder_use(&znode, now_ms);
            });
        }

        self.update_derived_state(path, Some(&znode), None);
        self.record_deleted_acl(path, &znode);
        self.record_deleted_lock(path, &znode);
        self.events.push(self.build_event(EventKind::Deleted, path, &znode));
        true
    }

    /// Removes znodes without emitting events. `paths` must be sorted and must include all of their
    /// children.
    pub(in crate::tree) fn unlink_all(&mut self, paths: Vec<ZnodePath>) {
        // Iterate in reverse to remove children before their parents.
        for path in paths.iter().rev() {
            self.unlink(path);
        }
        self.events.clear();
    }

    /// Updates all derived state after a znode was created, changed or deleted. This is cheap for
    /// most znodes.
    fn update_derived_state(
        &mut self,
        path: &ZnodePath,
        before: Option<&Znode>,
        after: Option<&Znode>,
    ) {
        if let Some(znode) = before {
            self.count_provider(path, znode, -1);
        }
        if let Some(znode) = after {
            self.count_provider(path, znode, 1);
        }

        self.update_quota_usage(path, self.quota_usage(before), self.quota_usage(after));

        self.on_quota_change(path);
        self.on_policy_change(path);
        self.on_access_change(path);
        self.record_indirect_change(path);
        self.update_service_index(path, before, after);
        self.update_consul_index(path, before, after);
        self.keys.candidates.update(path, before, after);

        if let Some(before) = before {
            self.record_replacement(path, before, after);
        }
        if before.is_some() != after.is_some() {
            // Recording a deletion may evict the oldest deleted keys. Note them beforehand, so that
            // the watch history can record which ones were lost.
            let oldest = if after.is_none() { self.oldest_deleted_keys(path) } else { Vec::new() };
            self.update_key_index(path, after.is_some());
            self.record_forgotten_keys(oldest);
        }

        self.on_health_record_change(path, before, after);
    }

    /// Applies `change` to a znode's metadata. `change` must not modify the data or the ephemeral
    /// owner.
    pub(in crate::tree) fn update(&mut self, path: &str, change: impl FnOnce(&mut Znode)) {
        let Some((path, slot)) = self.nodes.get_key_value_mut(path) else { return };
        let due_before = slot.due();
        let was_large = slot.is_large();
        let owner = slot.ephemeral_owner();
        let data_len = slot.data_len();

        self.rolling_hash -= digest::hash_metadata(path, slot);
        change(Arc::make_mut(slot));
        self.rolling_hash += digest::hash_metadata(path, slot);
        debug_assert_eq!(slot.ephemeral_owner(), owner, "a metadata update must keep the owner");
        debug_assert_eq!(slot.data_len(), data_len, "a metadata update must keep the data");

        let due_after = slot.due();
        let is_large = slot.is_large();
        let path = path.clone();
        self.update_due_index(&path, due_before, due_after);
        self.update_large_index(&path, was_large, is_large);
    }

    /// Replaces a znode's data and applies `change` to its other fields. Returns `None` if the
    /// znode does not exist.
    pub(in crate::tree) fn update_data(
        &mut self,
        path: &str,
        data: Option<Data>,
        change: impl FnOnce(&mut Znode),
    ) -> Option<UpdatedZnode> {
        let (path, slot) = self.nodes.get_key_value_mut(path)?;
        let path = path.clone();
        let before = Arc::clone(slot);

        let znode = Arc::make_mut(slot);
        znode.data = data;
        change(znode);
        let after = Arc::clone(slot);
        debug_assert_eq!(before.czxid, after.czxid, "a data update must keep the creation zxid");

        self.rolling_hash += digest::hash_delta(&path, &before, &after);
        self.update_due_index(&path, before.due(), after.due());
        self.update_large_index(&path, before.is_large(), after.is_large());
        self.update_ownership(&path, before.ephemeral_owner(), after.ephemeral_owner());
        self.data_bytes += after.data_len() as u64;
        self.data_bytes -= before.data_len() as u64;
        self.update_derived_state(&path, Some(&before), Some(&after));
        Some(UpdatedZnode { path, before, after })
    }

    /// Moves an ephemeral znode from the session `before` to the session `after`.
    fn update_ownership(
        &mut self,
        path: &ZnodePath,
        before: Option<SessionId>,
        after: Option<SessionId>,
    ) {
        if before == after {
            return;
        }

        if let Some(owner) = before {
            self.ephemerals -= 1;
            self.update_session(owner, |session| session.ephemerals.remove(path.as_str()));
        }
        if let Some(owner) = after {
            self.ephemerals += 1;
            self.update_session(owner, |session| session.ephemerals.insert(path.clone()));
        }
    }

    /// Updates the due index after a znode's deletion time may have changed.
    fn update_due_index(
        &mut self,
        path: &ZnodePath,
        before: Option<DeletionTime>,
        after: Option<DeletionTime>,
    ) {
        if before == after {
            return;
        }

        if let Some(due) = before {
            self.due.remove(&(due, path.clone()));
        }
        if let Some(due) = after {
            self.due.insert((due, path.clone()));
        }
    }

    /// Applies `change` to a session, keeping the digest and the per-network counts up to date.
    /// Does nothing if the session does not exist.
    pub(in crate::tree) fn update_session(
        &mut self,
        id: SessionId,
        change: impl FnOnce(&mut crate::tree::Session),
    ) {
        let Some(slot) = self.sessions.get_mut(&id) else { return };
        let before = slot.source;

        self.rolling_hash -= digest::hash_session(id, slot);
        change(Arc::make_mut(slot));
        self.rolling_hash += digest::hash_session(id, slot);

        let after = slot.source;
        self.update_source_counts(before, after);
    }

    /// Inserts a new session.
    pub(in crate::tree) fn put_session(&mut self, id: SessionId, session: crate::tree::Session) {
        self.rolling_hash += digest::hash_session(id, &session);
        self.update_source_counts(None, session.source);
        self.sessions.insert(id, Arc::new(session));
    }

    /// Removes a session, whose ephemeral znodes must already be deleted.
    pub(in crate::tree) fn remove_session(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.remove(&id) {
            debug_assert_eq!(session.ephemerals.len(), 0, "ephemerals go before their session");
            self.rolling_hash -= digest::hash_session(id, &session);
            self.update_source_counts(session.source, None);
        }
    }

    /// Records the origin of the latest transaction from a node.
    pub(in crate::tree) fn set_origin(&mut self, origin: Origin) {
        match self.origins.binary_search_by_key(&origin.node, |known| known.node) {
            Ok(index) => {
                debug_assert!(
                    origin > self.origins[index],
                    "an origin's position must only advance"
                );
                self.rolling_hash -= hash_origin(self.origins[index]);
                self.origins[index] = origin;
            }
            Err(index) => self.origins.insert(index, origin),
        }
        self.rolling_hash += hash_origin(origin);
    }

    /// Builds the event for a change to `znode`, whose parent must exist.
    pub(in crate::tree) fn build_event(
        &self,
        kind: EventKind,
        path: &ZnodePath,
        znode: &Znode,
    ) -> Event {
        let parent = path.parent_str().and_then(|parent| self.get(parent));
        Event {
            kind,
            path: path.clone(),
            data: znode.data.clone(),
            stat: znode.stat(),
            acl: Arc::clone(&znode.acl),
            parent_acl: Arc::clone(parent.map_or(&znode.acl, |parent| &parent.acl)),
            is_silent: false,
            former: None,
            key_states: znode
                .key_state
                .as_deref()
                .map(|state| Box::new(KeyTransition { before: *state, after: *state })),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::tree::store::acl_table;
    use crate::tree::{Tree, Znode};
    use crate::types::{Acl, AclId, Perms, ZnodePath};

    #[test]
    fn equal_acls_are_shared_and_freed_with_their_last_znode() {
        let mut tree = Tree::new();
        let lists_before = tree.acls.lists.len();
        let id = AclId::new("x509", "CN=a");
        let rules = vec![Acl { perms: Perms::READ, id }];
        let paths = ["/a", "/b"].map(|path| ZnodePath::parse(path).unwrap());

        for path in &paths {
            let acl = acl_table::intern(&mut tree.acls, rules.clone());
            tree.link(path, Znode { acl, ..Znode::default() }, true);
        }

        let lists = ["/a", "/b"].map(|path| tree.get(path).unwrap().acl());
        assert!(Arc::ptr_eq(lists[0], lists[1]));
        assert_eq!(tree.acls.lists.get(rules.as_slice()), Some(&2));

        for path in &paths {
            assert!(tree.unlink(path));
        }
        assert_eq!(tree.acls.lists.len(), lists_before);
    }
}
