//! Puts znodes into a store as they were, without a transaction.

use std::sync::Arc;

use super::path_set::PathSet;
use super::znode::Znode;
use super::{Store, acl_table};
use crate::types::{KeyState, ZnodePath, ensure};

/// Links the znodes of a snapshot to their parents and sessions.
#[derive(Default)]
pub(in crate::tree) struct ZnodeLoader {
    /// The stack of znodes from the root to the last one read. More children may follow for each of
    /// them.
    open: Vec<OpenZnode>,
    /// The complete znodes. They enter the store's table together at the end, which is faster.
    closed: Vec<(ZnodePath, Arc<Znode>)>,
}

/// A znode whose children are being read.
struct OpenZnode {
    path: ZnodePath,
    znode: Znode,
    children: Vec<ZnodePath>,
}

impl ZnodeLoader {
    /// Adds a znode to the stack. Znodes must arrive in depth-first order, with siblings sorted by
    /// path.
    pub(in crate::tree) fn push(
        &mut self,
        store: &mut Store,
        path: ZnodePath,
        mut znode: Znode,
    ) -> Result<(), String> {
        if let Some(parent) = path.parent_str() {
            while self.open.last().is_some_and(|open| open.path.as_str() != parent) {
                self.close_znode(store);
            }
            let Some(open) = self.open.last_mut() else {
                return Err(format!("the znode {path} does not follow its parent"));
            };

            let is_persistent = open.znode.ephemeral_owner().is_none();
            ensure!(is_persistent, "the znode {path} has an ephemeral parent");
            let is_next = open.children.last().is_none_or(|last| *last < path);
            ensure!(is_next, "the znode {path} is out of order");
            open.children.push(path.clone());
        } else {
            let is_first = self.open.is_empty() && self.closed.is_empty();
            ensure!(is_first, "the root appears twice");
        }

        znode.acl = acl_table::intern(&mut store.acls, znode.acl.to_vec());
        self.open.push(OpenZnode { path, znode, children: Vec::new() });
        Ok(())
    }

    /// Sets the key state of the znode that was pushed last.
    pub(in crate::tree) fn set_key_state(&mut self, state: KeyState) -> Result<(), String> {
        let last = self.open.last_mut().ok_or("the state of a key does not follow a key")?;
        last.znode.key_state = Some(Arc::new(state));
        Ok(())
    }

    /// Adds all znodes to `store`.
    pub(in crate::tree) fn finish(mut self, store: &mut Store) {
        while self.close_znode(store) {}
        store.znodes.insert_all(self.closed);
    }

    /// Pops the deepest open znode, whose children are now complete. Returns false if the stack is
    /// empty.
    fn close_znode(&mut self, store: &mut Store) -> bool {
        let Some(OpenZnode { path, mut znode, children }) = self.open.pop() else { return false };

        if !children.is_empty() {
            znode.child_state_mut().children = PathSet::from_sorted(children);
        }

        // A snapshot does not record when a container became empty, so restart its grace period.
        if let Some(child_state) = &mut znode.child_state {
            child_state.last_removal_ms = store.time.cluster_ms;
        }

        store.account_for_znode(&path, &znode);
        self.closed.push((path, Arc::new(znode)));
        true
    }
}

impl Store {
    /// Makes lookups of `path` return `znode`, an earlier state of it. Nothing else is updated, so
    /// this is only for a clone that answers one read and is then dropped.
    pub(in crate::tree) fn show_past_znode(&mut self, path: ZnodePath, znode: Znode) {
        self.znodes.insert(path, Arc::new(znode));
    }
}
