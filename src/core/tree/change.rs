//! Edits of znodes. Only this file changes the links between them and their sessions, and updates what is derived from them.

use super::znode::DeletionTime;
use super::{Lifetime, Tree, Znode, digest, lists};
use crate::types::{
    Acl, Data, Event, EventKind, KeyState, KeyTransition, NodeId, SessionId, Stat, ZnodePath,
};
use std::sync::Arc;

impl Tree {
    /// Creates a znode below an existing parent, with its event. Returns its stat.
    pub(super) fn make(
        &mut self,
        path: &ZnodePath,
        data: Option<Data>,
        rules: Vec<Acl>,
        lifetime: Lifetime,
    ) -> Stat {
        self.make_with_state(path, data, rules, lifetime, None)
    }

    /// Like [`Tree::make`], for an etcd key that may start with another state than the default.
    pub(super) fn make_with_state(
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
            acl: lists::intern(&mut self.acls, rules),
            czxid: self.zxid,
            mzxid: self.zxid,
            ctime_ms: self.time.wall_ms,
            mtime_ms: self.time.wall_ms,
            lifetime,
            ..Znode::default()
        };
        let stat = znode.stat();
        self.events.push(self.event(EventKind::Created, path, &znode));
        self.link(path, znode, true);
        stat
    }

    /// Adds a znode to its existing parent and to its session. `counted`: whether the parent counts it as created.
    pub(super) fn link(&mut self, path: &ZnodePath, znode: Znode, counted: bool) {
        debug_assert!(!self.nodes.contains_key(path.as_str()), "the path is free");
        let zxid = znode.czxid;
        if let Some(parent) = path.parent_str() {
            self.update(parent, |parent| {
                let offspring = parent.offspring_mut();
                offspring.children.insert(path.clone());
                offspring.pzxid = zxid;
                offspring.created = offspring.created.wrapping_add(i32::from(counted));
            });
        }
        let znode = self.put(path.clone(), znode);
        self.follow(path, None, Some(&znode));
    }

    /// Adds a znode to the table, the sums and its session, without linking it to its parent. Returns it, shared with the table.
    pub(super) fn put(&mut self, path: ZnodePath, znode: Znode) -> Arc<Znode> {
        self.rolling += digest::of_znode(&path, &znode);
        self.data_bytes += (path.as_str().len() + znode.data_len()) as u64;
        self.follow_owner(&path, None, znode.ephemeral_owner());
        if let Some(due) = znode.due() {
            self.due.insert((due, path.clone()));
        }
        let znode = Arc::new(znode);
        self.nodes.insert(path, Arc::clone(&znode));
        znode
    }

    /// Removes a childless znode, with its event. Returns false if there is no such znode.
    pub(super) fn unlink(&mut self, path: &ZnodePath) -> bool {
        let Some(znode) = self.nodes.remove(path.as_str()) else { return false };
        debug_assert_eq!(znode.num_children(), 0, "only leaves are removed");
        self.rolling -= digest::of_znode(path, &znode);
        self.data_bytes -= (path.as_str().len() + znode.data_len()) as u64;
        self.follow_owner(path, znode.ephemeral_owner(), None);
        if let Some(due) = znode.due() {
            self.due.remove(&(due, path.clone()));
        }
        lists::release(&mut self.acls, &znode.acl);
        let (zxid, now_ms) = (self.zxid, self.time.cluster_ms);
        if let Some(parent) = path.parent_str() {
            self.update(parent, |parent| {
                let offspring = parent.offspring_mut();
                offspring.children.remove(path.as_str());
                offspring.pzxid = zxid;
                offspring.lost_ms = now_ms;
            });
        }
        self.follow(path, Some(&znode), None);
        self.events.push(self.event(EventKind::Deleted, path, &znode));
        true
    }

    /// Removes znodes without events. They are in the order of their paths, and none has other children.
    pub(super) fn unlink_all(&mut self, paths: Vec<ZnodePath>) {
        // Children go before their parents.
        for path in paths.iter().rev() {
            self.unlink(path);
        }
        self.events.clear();
    }

    /// Updates all that is derived from a znode after it was created, changed or deleted. Cost: little for most znodes.
    fn follow(&mut self, path: &ZnodePath, before: Option<&Znode>, after: Option<&Znode>) {
        for (znode, by) in [(before, -1), (after, 1)] {
            if let Some(znode) = znode {
                self.count_provider(path, znode, by);
            }
        }
        let usage = |znode: Option<&Znode>| znode.map_or((0, 0), |znode| (1, znode.data_len()));
        self.count_usage(path, usage(before), usage(after));
        self.follow_limits(path);
        self.follow_policy(path);
        self.follow_access(path);
        self.follow_services(path, before, after);
        if let Some(before) = before {
            self.record_replacement(path, before, after);
        }
        if before.is_some() != after.is_some() {
            let oldest = if after.is_none() { self.oldest_deleted_keys(path) } else { Vec::new() };
            self.follow_key(path, after.is_some());
            self.record_forgotten_keys(oldest);
        }
        self.follow_health(path, before, after);
    }

    /// Changes anything of a znode except its data and its ephemeral owner.
    pub(super) fn update(&mut self, path: &str, change: impl FnOnce(&mut Znode)) {
        let Some((path, slot)) = self.nodes.get_key_value_mut(path) else { return };
        self.rolling -= digest::of_meta(path, slot);
        let due_before = slot.due();
        change(Arc::make_mut(slot));
        let due_after = slot.due();
        self.rolling += digest::of_meta(path, slot);
        let path = path.clone();
        self.follow_due(&path, due_before, due_after);
    }

    /// Replaces the data of a znode. `change` sets the other fields. Returns its path, shared with the table, its former and its new value.
    pub(super) fn update_data(
        &mut self,
        path: &str,
        data: Option<Data>,
        change: impl FnOnce(&mut Znode),
    ) -> Option<(ZnodePath, Arc<Znode>, Arc<Znode>)> {
        let (path, slot) = self.nodes.get_key_value_mut(path)?;
        let (path, before) = (path.clone(), Arc::clone(slot));
        let znode = Arc::make_mut(slot);
        znode.data = data;
        change(znode);
        let after = Arc::clone(slot);
        self.rolling += digest::of_change(&path, &before, &after);
        self.follow_due(&path, before.due(), after.due());
        self.follow_owner(&path, before.ephemeral_owner(), after.ephemeral_owner());
        self.data_bytes += after.data_len() as u64;
        self.data_bytes -= before.data_len() as u64;
        self.follow(&path, Some(&before), Some(&after));
        Some((path, before, after))
    }

    /// Moves a znode from one session to another.
    fn follow_owner(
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

    /// Updates the index of due znodes.
    fn follow_due(
        &mut self,
        path: &ZnodePath,
        before: Option<DeletionTime>,
        after: Option<DeletionTime>,
    ) {
        if before != after {
            before.map(|due| self.due.remove(&(due, path.clone())));
            after.map(|due| self.due.insert((due, path.clone())));
        }
    }

    /// Changes an existing session.
    pub(super) fn update_session(
        &mut self,
        id: SessionId,
        change: impl FnOnce(&mut super::Session),
    ) {
        let Some(slot) = self.sessions.get_mut(&id) else { return };
        let before = slot.source;
        self.rolling -= digest::of_session(id, slot);
        change(Arc::make_mut(slot));
        self.rolling += digest::of_session(id, slot);
        let after = slot.source;
        self.follow_source(before, after);
    }

    /// Adds a session.
    pub(super) fn put_session(&mut self, id: SessionId, session: super::Session) {
        self.rolling += digest::of_session(id, &session);
        self.follow_source(None, session.source);
        self.sessions.insert(id, Arc::new(session));
    }

    /// Removes a session without ephemeral znodes.
    pub(super) fn remove_session(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.remove(&id) {
            debug_assert_eq!(session.ephemerals.len(), 0, "ephemerals go before their session");
            self.rolling -= digest::of_session(id, &session);
            self.follow_source(session.source, None);
        }
    }

    /// Stores the incarnation and the last sequence number of an origin.
    pub(super) fn set_origin(&mut self, node: NodeId, last: (u64, u64)) {
        match self.origins.binary_search_by_key(&node, |(known, _)| *known) {
            Ok(at) => {
                self.rolling -= digest::of_origin(node, self.origins[at].1);
                self.origins[at].1 = last;
            }
            Err(at) => self.origins.insert(at, (node, last)),
        }
        self.rolling += digest::of_origin(node, last);
    }

    /// Returns the event for a change of this znode. Its parent exists.
    pub(super) fn event(&self, kind: EventKind, path: &ZnodePath, znode: &Znode) -> Event {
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

    use super::super::{Tree, Znode, lists};
    use crate::types::{Acl, AclId, Perms, ZnodePath};

    #[test]
    fn equal_lists_are_one_list_which_goes_with_its_last_user() {
        let mut tree = Tree::new();
        let lists_before = tree.acls.lists.len();
        let id = AclId::new("x509", "CN=a");
        let rules = vec![Acl { perms: Perms::READ, id }];
        let paths = ["/a", "/b"].map(|path| ZnodePath::parse(path).unwrap());
        for path in &paths {
            let acl = lists::intern(&mut tree.acls, rules.clone());
            tree.link(path, Znode { acl, ..Znode::default() }, true);
        }
        let lists = ["/a", "/b"].map(|path| tree.get(path).unwrap().acl());
        assert!(Arc::ptr_eq(lists[0], lists[1]));
        assert_eq!(tree.acls.lists.get(rules.as_slice()), Some(&2));
        paths.iter().for_each(|path| assert!(tree.unlink(path)));
        assert_eq!(tree.acls.lists.len(), lists_before);
    }
}
