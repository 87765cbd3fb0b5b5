//! Remembers when permissions changed, so that subscriptions can keep up with them.
//!
//! A change to an access control list has no event, and the event of a grant or a policy does not
//! reach the subscribers that it affects. Both change what a new request would return.
//!
//! This record is not replicated. It is in no snapshot or digest, and no transaction depends on it.
//! A tree that was loaded from a snapshot starts without one, which is safe because subscriptions
//! cannot resume from before the last change to permissions in that snapshot either.

use imbl::OrdMap;

use crate::identity::permits;
use crate::limits::ACL_CHANGES_MAX;
use crate::policy::{Kind, kind_path, policies_denying_subscribe};
use crate::tree::Tree;
use crate::types::{AclId, AclList, Perms, ZnodePath, Zxid, hash};

/// The recent changes to permissions.
#[derive(Clone, Debug, Default)]
pub(in crate::tree) struct PermissionChanges {
    /// The access control lists before and after each change, oldest first.
    acls: OrdMap<(Zxid, ZnodePath), [AclList; 2]>,
    /// The zxid of the newest change that was evicted from `acls`.
    evicted: Zxid,
    /// See [`Tree::last_rule_change`].
    last_rule_change: Zxid,
    /// See [`Tree::last_permission_change`].
    last_change: Zxid,
}

impl Tree {
    /// Returns the zxid of the last change to a user, a token, a grant, an admission policy or the
    /// mode.
    pub fn last_rule_change(&self) -> Zxid {
        self.permission_changes.last_rule_change
    }

    /// Like [`Tree::last_rule_change`], but includes changes to access control lists.
    pub fn last_permission_change(&self) -> Zxid {
        self.permission_changes.last_change
    }

    /// Returns whether a change to an access control list after `since` has hidden a znode from a
    /// client, or revealed one. Only paths that satisfy `is_wanted` count. Also returns true if the
    /// record does not reach back that far. Takes O(changes after `since`).
    pub fn has_readability_changed(
        &self,
        since: Zxid,
        authority: &[AclId],
        is_wanted: impl Fn(&ZnodePath) -> bool,
    ) -> bool {
        let PermissionChanges { acls, evicted, .. } = &self.permission_changes;
        if since < *evicted {
            return true;
        }

        let may_read = |acl: &AclList| permits(acl, authority, Perms::READ);
        acls.iter().rev().take_while(|((zxid, _), _)| *zxid > since).any(
            |((_, path), [before, after])| may_read(before) != may_read(after) && is_wanted(path),
        )
    }

    /// Returns a hash of the grants that a client has, and of the policies that deny it
    /// subscriptions. Rules for other clients do not affect it.
    pub fn rules_fingerprint(&self, authority: &[AclId]) -> u64 {
        let access = self.access();
        let grants = access.are_logins_required().then(|| {
            let grants = access.grants_for(authority);
            Vec::from_iter(grants.map(|(_, grant)| (grant.right.name(), grant.pattern.as_str())))
        });

        let policies = policies_denying_subscribe(self.policies(), authority).map(|name| {
            let policy = self.get(&format!("{}/{name}", kind_path(Kind::Admission)));
            policy.map(|znode| znode.mzxid)
        });
        hash(&(grants, Vec::from_iter(policies)))
    }

    /// Records that the current transaction has changed one of the rules that
    /// [`Tree::last_rule_change`] lists.
    pub(in crate::tree) fn record_rule_change(&mut self) {
        self.permission_changes.last_rule_change = self.zxid();
        self.permission_changes.last_change = self.zxid();
    }

    /// Records that the current transaction has replaced the access control list of `path`.
    pub(in crate::tree) fn record_acl_change(
        &mut self,
        path: &ZnodePath,
        before: AclList,
        after: AclList,
    ) {
        if before == after {
            return;
        }

        let zxid = self.zxid();
        let changes = &mut self.permission_changes;
        changes.last_change = zxid;
        changes.acls.insert((zxid, path.clone()), [before, after]);

        if changes.acls.len() > ACL_CHANGES_MAX
            && let Some(oldest) = changes.acls.keys().next().cloned()
        {
            changes.acls.remove(&oldest);
            changes.evicted = oldest.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::superuser;
    use crate::types::{Acl, Op, SessionId, Txn, TxnTime};

    /// Sets the access control list of the root, and returns the zxid before that change.
    fn set_root_acl(tree: &mut Tree, perms: Perms) -> Zxid {
        let before = tree.zxid();
        let path = ZnodePath::parse("/").unwrap();
        let op = Op::SetAcl { path, acl: vec![Acl::everyone(perms)], aversion: None };
        tree.apply(TxnTime::default(), &Txn::new(SessionId::NONE, vec![superuser()], op));
        before
    }

    #[test]
    fn only_changes_to_what_a_client_may_read_count_until_they_are_evicted() {
        let mut tree = Tree::new();
        let start = set_root_acl(&mut tree, Perms::READ);
        assert!(!tree.has_readability_changed(start, &[], |_| true));

        set_root_acl(&mut tree, Perms::WRITE);
        set_root_acl(&mut tree, Perms::ALL);
        assert_eq!(tree.last_permission_change(), tree.zxid());
        assert!(tree.has_readability_changed(start, &[], |_| true));
        assert!(!tree.has_readability_changed(start, &[], |_| false));
        assert!(!tree.has_readability_changed(start, &[superuser()], |_| true));
        assert!(!tree.has_readability_changed(tree.zxid(), &[], |_| true));

        for perms in [Perms::READ, Perms::ALL].into_iter().cycle().take(ACL_CHANGES_MAX) {
            set_root_acl(&mut tree, perms);
        }
        assert_eq!(tree.permission_changes.acls.len(), ACL_CHANGES_MAX);
        assert!(tree.has_readability_changed(start, &[superuser()], |_| false));
    }
}
