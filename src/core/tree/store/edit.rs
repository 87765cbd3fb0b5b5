//! Creates, changes and deletes znodes, and keeps the links, the hash and the indexes up to date.

use std::sync::Arc;

use super::znode::{DeletionTime, Lifetime, Znode, next_version};
use super::{Store, acl_table, digest};
use crate::types::{Acl, Data, EventKind, KeyState, SessionId, ZnodePath};

/// A znode before and after a change.
pub(super) struct UpdatedZnode {
    /// The path as the store holds it.
    pub(super) path: ZnodePath,
    pub(super) before: Arc<Znode>,
    pub(super) after: Arc<Znode>,
}

impl Store {
    /// Creates a znode under an existing parent, and emits its event.
    pub(super) fn create(
        &mut self,
        path: &ZnodePath,
        data: Option<Data>,
        rules: Vec<Acl>,
        lifetime: Lifetime,
        key_state: Option<KeyState>,
    ) -> Arc<Znode> {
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

        self.events.push(self.build_event(EventKind::Created, path, &znode));
        self.link(path, znode, true)
    }

    /// Creates a znode of the initial state. It has no event, and its parent does not count it.
    pub(super) fn create_built_in(&mut self, path: &ZnodePath, rules: Vec<Acl>) -> Arc<Znode> {
        let acl = acl_table::intern(&mut self.acls, rules);
        let data = Some(Data::new(&[]));
        self.link(path, Znode { data, acl, ..Znode::default() }, false)
    }

    /// Inserts a znode and links it to its parent, which must exist, and to its session. If
    /// `counted` is true, the parent's count of created children is incremented.
    fn link(&mut self, path: &ZnodePath, znode: Znode, counted: bool) -> Arc<Znode> {
        debug_assert!(!self.znodes.contains_key(path.as_str()), "the path is free");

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
        self.znodes.insert(path.clone(), Arc::clone(&znode));
        znode
    }

    /// Adds a new znode to the digest, the totals, the indexes and its session. The caller
    /// inserts it into the table.
    pub(super) fn account_for_znode(&mut self, path: &ZnodePath, znode: &Znode) {
        self.rolling_hash += digest::hash_znode(path, znode);
        self.data_bytes += (path.as_str().len() + znode.data_len()) as u64;
        self.update_ownership(path, None, znode.ephemeral_owner());
        self.update_large_index(path, false, znode.is_large());
        if let Some(due) = znode.due() {
            self.due.insert((due, path.clone()));
        }
    }

    /// Removes a childless znode and emits its event. Returns `None` if the znode does not exist.
    pub(super) fn delete(&mut self, path: &ZnodePath) -> Option<Arc<Znode>> {
        let znode = self.znodes.remove(path.as_str())?;
        debug_assert_eq!(znode.num_children(), 0, "only leaves are removed");

        self.rolling_hash -= digest::hash_znode(path, &znode);
        self.data_bytes -= (path.as_str().len() + znode.data_len()) as u64;
        self.update_ownership(path, znode.ephemeral_owner(), None);
        self.update_large_index(path, znode.is_large(), false);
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

        self.events.push(self.build_event(EventKind::Deleted, path, &znode));
        Some(znode)
    }

    /// Sets a znode's data, and its lifetime if `lifetime` is given, and emits its event. Returns
    /// `None` if the znode does not exist.
    pub(super) fn set_data(
        &mut self,
        path: &ZnodePath,
        data: Option<Data>,
        lifetime: Option<Lifetime>,
    ) -> Option<UpdatedZnode> {
        let zxid = self.zxid;
        let time = self.time;
        let updated = self.rewrite(path.as_str(), |znode| {
            znode.data = data;
            znode.lifetime = lifetime.unwrap_or(znode.lifetime);
            znode.version = next_version(znode.version);
            znode.mzxid = zxid;
            znode.mtime_ms = time.wall_ms;
            if let Lifetime::Ttl { renewed_ms, .. } = &mut znode.lifetime {
                *renewed_ms = time.cluster_ms;
            }
        })?;

        self.events.push(self.build_event(EventKind::DataChanged, &updated.path, &updated.after));
        Some(updated)
    }

    /// Gives a znode a new access control list and lifetime, without a new version or an event.
    /// Returns `None` if the znode does not exist.
    pub(super) fn reassign(
        &mut self,
        path: &ZnodePath,
        rules: Vec<Acl>,
        lifetime: Lifetime,
    ) -> Option<UpdatedZnode> {
        let [_, acl] = self.exchange_acl(path, rules)?;
        self.rewrite(path.as_str(), |znode| {
            znode.acl = acl;
            znode.lifetime = lifetime;
        })
    }

    /// Applies `change` to a znode, and emits no event. Unlike with [`Store::update`], it may
    /// modify the data and the ephemeral owner. Returns `None` if the znode does not exist.
    pub(super) fn rewrite(
        &mut self,
        path: &str,
        change: impl FnOnce(&mut Znode),
    ) -> Option<UpdatedZnode> {
        let (path, slot) = self.znodes.get_key_value_mut(path)?;
        let path = path.clone();
        let before = Arc::clone(slot);

        change(Arc::make_mut(slot));
        let after = Arc::clone(slot);
        debug_assert_eq!(before.czxid, after.czxid, "a data update must keep the creation zxid");

        self.rolling_hash += digest::hash_delta(&path, &before, &after);
        self.update_due_index(&path, before.due(), after.due());
        self.update_large_index(&path, before.is_large(), after.is_large());
        self.update_ownership(&path, before.ephemeral_owner(), after.ephemeral_owner());
        self.data_bytes += after.data_len() as u64;
        self.data_bytes -= before.data_len() as u64;
        Some(UpdatedZnode { path, before, after })
    }

    /// Applies `change` to a znode's metadata. `change` must not modify the data or the ephemeral
    /// owner.
    pub(super) fn update(&mut self, path: &str, change: impl FnOnce(&mut Znode)) {
        let Some((path, slot)) = self.znodes.get_key_value_mut(path) else { return };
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

    /// Updates the index of large znodes after the znode at `path` was created, changed or deleted.
    fn update_large_index(&mut self, path: &ZnodePath, was_large: bool, is_large: bool) {
        if is_large && !was_large {
            self.large.insert(path.clone());
        } else if was_large && !is_large {
            self.large.remove(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::tree::Tree;
    use crate::tree::testing::{apply, put};
    use crate::types::{Op, SessionId, ZnodePath};

    #[test]
    fn versions_skip_minus_one_when_they_wrap() {
        let mut tree = Tree::new();
        put(&mut tree, SessionId::NONE, "/a", "");
        let mut next = |version| {
            tree.store.update("/a", |znode| (znode.version, znode.aversion) = (version, version));
            let path = ZnodePath::parse("/a").unwrap();
            apply(
                &mut tree,
                SessionId::NONE,
                Op::SetData { path: path.clone(), data: None, version: Some(version) },
            );
            apply(
                &mut tree,
                SessionId::NONE,
                Op::SetAcl { path, acl: Vec::new(), aversion: Some(version) },
            );
            let stat = tree.get("/a").unwrap().stat();
            assert_eq!(stat.version, stat.aversion);
            stat.version
        };

        assert_eq!((next(i32::MAX), next(-2), next(-3)), (i32::MIN, 0, -2));
    }
}
