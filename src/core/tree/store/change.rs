//! The tree's way into the store. Each method here makes one edit, and then reports it to the other
//! parts of the tree. None of them checks permissions.

use std::sync::Arc;

use super::edit::UpdatedZnode;
use crate::tree::{Lifetime, Tree};
use crate::types::{Acl, Code, Data, KeyState, Reply, Stat, ZnodePath};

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

    /// Like [`Tree::create_znode`], for a key that may start in a non-default state.
    pub(in crate::tree) fn create_znode_with_state(
        &mut self,
        path: &ZnodePath,
        data: Option<Data>,
        rules: Vec<Acl>,
        lifetime: Lifetime,
        key_state: Option<KeyState>,
    ) -> Stat {
        let znode = self.store.create(path, data, rules, lifetime, key_state);
        self.after_create(path, &znode);
        znode.stat()
    }

    /// Creates a znode of the initial state, without an event.
    pub(in crate::tree) fn create_built_in(&mut self, path: &ZnodePath, rules: Vec<Acl>) {
        let znode = self.store.create_built_in(path, rules);
        self.after_create(path, &znode);
    }

    /// Removes a childless znode and emits its event. Returns false if the znode does not exist.
    pub(in crate::tree) fn unlink(&mut self, path: &ZnodePath) -> bool {
        let Some(znode) = self.store.delete(path) else { return false };
        self.after_delete(path, &znode);
        true
    }

    /// Removes znodes without emitting events. `paths` must be sorted and must include all of their
    /// children.
    pub(in crate::tree) fn unlink_all(&mut self, paths: Vec<ZnodePath>) {
        // Iterate in reverse to remove children before their parents.
        for path in paths.iter().rev() {
            self.unlink(path);
        }
        self.store.events.clear();
    }

    /// Sets the data of an existing znode, and its lifetime if `lifetime` is given, and emits its
    /// event.
    pub(in crate::tree) fn replace_data(
        &mut self,
        path: &ZnodePath,
        data: Option<Data>,
        lifetime: Option<Lifetime>,
    ) -> Result<Reply, Code> {
        let UpdatedZnode { path, before, after } =
            self.store.set_data(path, data, lifetime).ok_or(Code::NoNode)?;
        self.after_change(&path, Some(&before), Some(&after));

        if self.needs_former_data(&path) {
            self.store.add_former_to_event(&path, &before);
        }
        Ok(Reply::DataSet { stat: after.stat() })
    }

    /// Sets the data of a znode, if it exists, without a new version or an event.
    pub(in crate::tree) fn overwrite_data(&mut self, path: &str, data: Data) {
        let updated = self.store.rewrite(path, |znode| znode.data = Some(data));
        self.report_update(updated);
    }

    /// Sets the key state of a znode that this transaction has written, and amends the event of
    /// that write. Returns false if the znode does not exist.
    pub(in crate::tree) fn replace_key_state(&mut self, path: &ZnodePath, state: KeyState) -> bool {
        let updated =
            self.store.rewrite(path.as_str(), |znode| znode.key_state = Some(Arc::new(state)));
        if updated.is_none() {
            return false;
        }

        self.store.add_key_state_to_event(path, state);
        self.report_update(updated);
        true
    }

    /// Gives a znode, if it exists, a new access control list and lifetime, without a new version
    /// or an event.
    pub(in crate::tree) fn reassign(
        &mut self,
        path: &ZnodePath,
        rules: Vec<Acl>,
        lifetime: Lifetime,
    ) {
        let updated = self.store.reassign(path, rules, lifetime);
        self.report_update(updated);
    }

    /// Sets the access control list of a znode, if it exists.
    pub(in crate::tree) fn replace_acl(&mut self, path: &ZnodePath, rules: Vec<Acl>) {
        if let Some([before, after]) = self.store.set_acl(path, rules) {
            self.after_acl_change(path, before, after);
        }
    }

    fn report_update(&mut self, updated: Option<UpdatedZnode>) {
        if let Some(UpdatedZnode { path, before, after }) = updated {
            self.after_change(&path, Some(&before), Some(&after));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::tree::{Lifetime, Tree};
    use crate::types::{Acl, AclId, Perms, ZnodePath};

    #[test]
    fn equal_acls_are_shared_and_freed_with_their_last_znode() {
        let mut tree = Tree::new();
        let lists_before = tree.store.acls.lists.len();
        let id = AclId::new("x509", "CN=a");
        let rules = vec![Acl { perms: Perms::READ, id }];
        let paths = ["/a", "/b"].map(|path| ZnodePath::parse(path).unwrap());

        for path in &paths {
            tree.create_znode(path, None, rules.clone(), Lifetime::Persistent);
        }

        let lists = ["/a", "/b"].map(|path| tree.get(path).unwrap().acl());
        assert!(Arc::ptr_eq(lists[0], lists[1]));
        assert_eq!(tree.store.acls.lists.get(rules.as_slice()), Some(&2));

        for path in &paths {
            assert!(tree.unlink(path));
        }
        assert_eq!(tree.store.acls.lists.len(), lists_before);
    }
}
