use std::ops::Bound;
use std::sync::Arc;

#[cfg(any(test, feature = "testing"))]
use super::looked_up;
use super::{BUILT_IN, Session, Tree, Znode};
use crate::access::Right;
use crate::identity::{mask_acl, permits};
use crate::limits::PARENT_PATH_BYTES_MAX;
use crate::policy::{Reach, may_subscribe};
use crate::registry::health_record_target;
use crate::system::Effect;
use crate::types::{
    Acl, AclId, Code, Failure, Feature, FeatureLevel, NodeId, Perms, Reply, SessionId, TxnTime,
    ZnodePath, Zxid,
};

impl Tree {
    /// Returns the znode at `path`, or `None` if it does not exist or the path is invalid.
    pub fn get(&self, path: &str) -> Option<&Arc<Znode>> {
        self.store.get(path)
    }

    /// Returns the znode at `path` if the client may read it. Follows ZooKeeper's
    /// `FinalRequestProcessor`.
    ///
    /// Fails with `NoNode` if the znode does not exist, and with `NoAuth` if the client lacks the
    /// READ permission or the right to read.
    pub fn readable(&self, path: &str, authority: &[AclId]) -> Result<&Arc<Znode>, Code> {
        if !self.may(authority, path, Right::Read) {
            return Err(Code::NoAuth);
        }

        let znode = self.get(path).ok_or(Code::NoNode)?;
        if !permits(&znode.acl, authority, Perms::READ) || self.hides_record(path, authority) {
            return Err(Code::NoAuth);
        }
        Ok(znode)
    }

    /// Returns whether a client can discover `path` by walking down from the root, which requires
    /// that it may list every ancestor. Takes O(depth).
    pub fn is_discoverable(&self, path: &ZnodePath, authority: &[AclId]) -> bool {
        let mut ancestors =
            path.self_and_ancestors().skip(1).filter_map(|ancestor| self.get(ancestor));
        ancestors.all(|znode| permits(&znode.acl, authority, Perms::READ))
            && self.may(authority, path.as_str(), Right::Read)
            && !self.hides_record(path.as_str(), authority)
    }

    /// Returns whether the subscription policies allow a client to see the znode at `path`. Reads
    /// check this too, because a client could otherwise poll a znode that it may not subscribe to.
    pub fn discloses(&self, path: &ZnodePath, authority: &[AclId]) -> bool {
        // The names of system znodes contain the paths of instances.
        if path.as_str().starts_with("/roost/")
            && let Some(target) =
                health_record_target(path.as_str()).or_else(|| Effect::target_path(path))
            && !self.discloses(&target, authority)
        {
            return false;
        }

        let list = path.parent_str().filter(|parent| self.services().list(parent).is_some());
        may_subscribe(self.policies(), path.as_str(), Reach::Znode, authority)
            && list.is_none_or(|list| self.admits_child(list, path.as_str(), authority))
    }

    /// Returns true if no earlier znode can have existed at `path`, because none of its ancestors
    /// has ever lost a child.
    pub fn is_first_at(&self, path: &ZnodePath) -> bool {
        path.self_and_ancestors().skip(1).all(|ancestor| {
            let Some(znode) = self.get(ancestor) else { return false };

            // A parent does not count its built-in children as created.
            let built_in = BUILT_IN.iter().filter(|child| {
                **child != "/"
                    && child.rsplit_once('/').map(|(parent, _)| parent)
                        == Some(ancestor.trim_end_matches('/'))
            });
            usize::try_from(znode.created())
                .is_ok_and(|created| created + built_in.count() == znode.num_children())
        })
    }

    /// Returns the access control list of the znode at `path`, and the znode itself. Password
    /// hashes are masked unless the client has the ADMIN permission. An empty list allows
    /// everything.
    ///
    /// Fails with `NoNode` if the znode does not exist, and with `NoAuth` if the client has neither
    /// READ nor ADMIN.
    pub fn visible_acl(
        &self,
        path: &str,
        authority: &[AclId],
    ) -> Result<(Vec<Acl>, &Arc<Znode>), Code> {
        if !self.may(authority, path, Right::Read) {
            return Err(Code::NoAuth);
        }

        let znode = self.get(path).ok_or(Code::NoNode)?;
        let read_or_admin = Perms(Perms::READ.0 | Perms::ADMIN.0);
        if !permits(&znode.acl, authority, read_or_admin) {
            return Err(Code::NoAuth);
        }
        Ok((mask_acl(&znode.acl, authority), znode))
    }

    /// Returns the session `id`, or `None` if it does not exist or has ended.
    pub fn session(&self, id: SessionId) -> Option<&Session> {
        self.store.sessions().get(&id).map(Arc::as_ref)
    }

    /// Iterates over the live sessions in order of id.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionId, &Session)> {
        self.store.sessions().iter().map(|(id, session)| (*id, session.as_ref()))
    }

    /// Iterates over the live sessions after `id`, in order of id. Finding the first one takes
    /// O(log n).
    pub fn sessions_after(&self, id: SessionId) -> impl Iterator<Item = (SessionId, &Session)> {
        let later = self.store.sessions().range((Bound::Excluded(id), Bound::Unbounded));
        later.map(|(id, session)| (*id, session.as_ref()))
    }

    /// Iterates over the ephemeral znodes of a session in path order. Yields nothing if the session
    /// does not exist.
    pub fn ephemerals(&self, id: SessionId) -> impl Iterator<Item = &ZnodePath> {
        self.session(id).into_iter().flat_map(Session::ephemerals)
    }

    /// Iterates over the znodes under `path` in depth-first order, with parents before children and
    /// siblings ordered by name. The iterator is lazy, and each step takes O(depth · log n).
    pub fn descendants(&self, path: &str) -> impl Iterator<Item = (&ZnodePath, &Arc<Znode>)> {
        let root = self.store.znodes().get_key_value(path).map(|(root, _)| root);
        root.into_iter().flat_map(move |root| self.descendants_after(root.as_str(), root))
    }

    /// Like [`Tree::descendants`], but resumes after `after`, which must be under `path` and need
    /// not exist.
    pub fn descendants_after<'a>(
        &'a self,
        path: &str,
        mut after: &'a ZnodePath,
    ) -> impl Iterator<Item = (&'a ZnodePath, &'a Arc<Znode>)> {
        let root = self.store.znodes().get_key_value(path).map(|(root, _)| root);
        std::iter::from_fn(move || {
            #[cfg(any(test, feature = "testing"))]
            looked_up::count();
            after = self.next_in_preorder(root?, after)?;
            self.store.znodes().get_key_value(after.as_str())
        })
    }

    /// Collects the paths of all znodes under `path`, with parents before children.
    pub(super) fn paths_below(&self, path: &str) -> Vec<ZnodePath> {
        self.descendants(path).map(|(path, _)| path.clone()).collect()
    }

    /// Like [`Tree::descendants`], but starts with the znode at `path` itself.
    pub fn subtree(&self, path: &str) -> impl Iterator<Item = (&ZnodePath, &Arc<Znode>)> {
        self.store.znodes().get_key_value(path).into_iter().chain(self.descendants(path))
    }

    /// Returns the path that follows `after` in a depth-first walk of the subtree at `root`.
    /// `after` need not exist.
    pub(super) fn next_in_preorder(
        &self,
        root: &ZnodePath,
        after: &ZnodePath,
    ) -> Option<&ZnodePath> {
        let first_child =
            self.store.znodes().get(after.as_str()).and_then(|znode| znode.children().next());
        if first_child.is_some() {
            return first_child;
        }

        // There are no children, so climb until an ancestor has a next sibling.
        let mut current = after.as_str();
        for parent in after.self_and_ancestors().skip(1) {
            if current == root.as_str() {
                return None;
            }
            let parent_znode = self.store.znodes().get(parent);
            if let Some(sibling) =
                parent_znode.and_then(|znode| znode.children_after(current).next())
            {
                return Some(sibling);
            }
            current = parent;
        }

        None
    }

    /// Iterates over the paths of the znodes that were created, changed or deleted since `earlier`.
    /// The order is unspecified, and a path may appear twice.
    ///
    /// Returns `None` if this state was not derived from `earlier` by applying transactions, for
    /// example after a snapshot was installed. Takes O(changes · log n).
    pub fn changed_since<'a>(
        &'a self,
        earlier: &'a Tree,
    ) -> Option<impl Iterator<Item = &'a ZnodePath>> {
        self.store.znodes().changed_since(earlier.store.znodes())
    }

    /// Returns the zxid of the latest transaction.
    pub fn zxid(&self) -> Zxid {
        self.store.zxid()
    }

    /// Returns the feature level, which determines the replicated rules.
    pub fn feature_level(&self) -> FeatureLevel {
        self.level
    }

    /// Returns whether a feature is active because every member supports it.
    pub fn has(&self, feature: Feature) -> bool {
        self.level >= feature.level()
    }

    /// Returns the time of the latest transaction.
    pub fn time(&self) -> TxnTime {
        self.store.time()
    }

    /// Returns whether the length of `path` is allowed at the active feature level.
    pub(super) fn is_path_length_allowed(&self, path: &ZnodePath) -> bool {
        path.as_str().len() <= PARENT_PATH_BYTES_MAX || self.has(Feature::LongNames)
    }

    /// Returns the cluster clock at the latest transaction, in milliseconds.
    pub fn cluster_ms(&self) -> u64 {
        self.store.time().cluster_ms
    }

    /// Returns the leader's wall clock at the latest transaction, in milliseconds since the Unix
    /// epoch.
    pub fn wall_ms(&self) -> u64 {
        self.store.time().wall_ms
    }

    /// Returns the number of znodes, including the built-in ones.
    pub fn znode_count(&self) -> usize {
        self.store.znodes().len()
    }

    /// Returns the number of ephemeral znodes.
    pub fn ephemeral_count(&self) -> u64 {
        self.store.ephemeral_count()
    }

    /// Returns the number of live sessions.
    pub fn session_count(&self) -> usize {
        self.store.sessions().len()
    }

    /// Returns the total size of all paths and data, like ZooKeeper's
    /// `DataTree.approximateDataSize`.
    pub fn data_bytes(&self) -> u64 {
        self.store.data_bytes()
    }

    /// Counts the znodes under `path` that a client with `authority` can discover. Takes time
    /// linear in the result.
    pub fn count_discoverable(&self, path: &str, authority: &[AclId]) -> usize {
        let mut count = 0;
        let mut stack = vec![path];
        while let Some(znode) = stack.pop().and_then(|next| self.readable(next, authority).ok()) {
            count += znode.num_children();
            stack.extend(znode.children().map(ZnodePath::as_str).filter(|child| {
                self.readable(child, authority).is_ok_and(|child| child.num_children() > 0)
            }));
        }
        count
    }

    /// Returns the zxid and result of the transaction that first used the idempotency key `key` in
    /// `session`, unless they have been evicted.
    pub fn stored_result(
        &self,
        session: SessionId,
        key: &str,
    ) -> Option<(Zxid, &Result<Reply, Failure>)> {
        self.results.get(session, key)
    }

    /// Returns whether `session` has a stored result for a key that starts with `prefix`.
    pub fn has_stored_result(&self, session: SessionId, prefix: &str) -> bool {
        self.results.get_by_prefix(session, prefix).is_some()
    }

    /// Returns the incarnation and the last accepted sequence number of `node`.
    pub fn origin_last(&self, node: NodeId) -> Option<(u64, u64)> {
        let last = self.origins.get(node)?;
        Some((last.incarnation, last.seq))
    }

    /// Returns the highest id of a node that has submitted a transaction, or 0 if none has.
    pub fn highest_origin(&self) -> NodeId {
        self.origins.as_slice().last().map_or(0, |origin| origin.node)
    }
}
