//! Decides who may read past values.
//!
//! Nodes keep past values outside the tree, in their journals and in their rings of recent changes.
//! Every read of such a value goes through [`Tree::may_read_past`]. What that decision needs is
//! replicated, so it also holds for records that a node rebuilds from its log or fetches from
//! another node:
//!
//! | table | name of an entry | revision of an entry |
//! |---|---|---|
//! | `Purges` | the start of a path | the latest purge of such paths |
//! | `DeletedAcls` | a path and an access control list | when a znode with that list was deleted |
//!
//! Once either table has evicted an entry, nothing up to that entry's revision is readable.
//!
//! Only the record of [lifted policies](super::lifted) is not replicated.

use super::lifted::hides_path;
use crate::access::Right;
use crate::codec;
use crate::identity::permits;
use crate::policy::{Kind, Reach, may_subscribe};
use crate::tree::apply::{OpClient, check_permitted};
use crate::tree::consul::read::DETAILS;
use crate::tree::etcd::watch_history::HistoryKind::{DeletedAcls, Purges};
use crate::tree::{Tree, Znode};
use crate::types::{
    Acl, AclId, Code, Data, Event, EventKind, Feature, Perms, Reply, ZnodePath, Zxid, key_label,
};

/// A value that a transaction wrote, replaced or deleted.
#[derive(Clone, Copy, Debug)]
pub struct PastValue<'a> {
    /// The znode that held the value.
    pub path: &'a ZnodePath,
    /// The znode's access control list at the time of the transaction.
    pub acl: &'a [Acl],
    /// The transaction.
    pub zxid: Zxid,
}

/// What to do with an event that a client asks for after it has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replay {
    /// The client gets the event.
    Deliver,
    /// The client may not read the znode, and so does not miss the event.
    Skip,
    /// The client may read the znode, but not this part of its history. Skipping the event would
    /// leave the client out of date, so it must start again from the current state.
    Unavailable,
}

/// Returns how the names of the entries for `path` in `DeletedAcls` start. No path contains a null
/// byte.
fn deleted_acl_prefix(path: &str) -> Vec<u8> {
    [path.as_bytes(), &[0]].concat()
}

/// Returns whether the znode at `path` is a key, as opposed to a folder of keys or any other znode.
fn is_key(path: &str) -> bool {
    let label = key_label(path).unwrap_or_default();
    label.split_once(':').is_some_and(|(_, key)| !key.is_empty() && !key.ends_with('/'))
}

/// Returns the path whose `history` policy applies to `path`. Attributes follow their key's policy,
/// or an undo would pair them with another value.
fn policy_subject(path: &ZnodePath) -> &str {
    let key = path.parent_str().filter(|parent| path.name() == DETAILS && is_key(parent));
    key.unwrap_or(path.as_str())
}

impl Tree {
    /// Returns whether a client may read a past value. Takes O(depth · log n).
    ///
    /// The value must not have been purged. The client's grants and the subscription policies must
    /// allow the read, and so must the znode's access control list at the time, its current one,
    /// and those of its ancestors.
    pub fn may_read_past(&self, value: PastValue<'_>, authority: &[AclId]) -> bool {
        // A key that is a registration now may have held anything, so a name does not cover it.
        self.permits_past(value, authority, &|path| self.access().may(authority, path, Right::Read))
    }

    /// Like [`Tree::may_read_past`], for a deleted value that consists of `data`. Those who manage
    /// a policy may read its former versions too.
    pub fn may_read_deleted(
        &self,
        value: PastValue<'_>,
        data: Option<&[u8]>,
        authority: &[AclId],
    ) -> bool {
        self.may_read_past(value, authority)
            || (self.manages_past_policy(authority, value, data)
                && self.permits_past(value, authority, &|_| true))
    }

    fn permits_past(
        &self,
        value: PastValue<'_>,
        authority: &[AclId],
        is_granted: &dyn Fn(&str) -> bool,
    ) -> bool {
        let PastValue { path, acl, zxid } = value;
        let list = path.parent_str().filter(|parent| self.layouts().list_at(parent).is_some());

        permits(acl, authority, Perms::READ)
            && self.has_history(path, zxid)
            && self.acls_permit_since(path, zxid, authority)
            && is_granted(path.as_str())
            && may_subscribe(self.policies(), path.as_str(), Reach::Znode, authority)
            && list.is_none_or(|list| {
                // Any folder of etcd keys counts as a list, but a grant can cover a single key.
                (is_granted(list) || path.key().is_some())
                    && self.admits_child(list, path.as_str(), authority)
            })
    }

    /// Returns whether the access control lists of `path` and its ancestors let a client read them.
    /// That includes the znodes that were deleted at or after `zxid`, so that a deletion never
    /// reveals what a list has hidden. For a record of an instance, the lists of that instance
    /// count too.
    pub fn acls_permit_since(&self, path: &ZnodePath, zxid: Zxid, authority: &[AclId]) -> bool {
        let subject = self.subject_of(path.as_str(), authority);
        let mut paths = subject.iter().chain([path]).flat_map(ZnodePath::self_and_ancestors);

        paths.all(|path| {
            self.get(path).is_none_or(|znode| permits(&znode.acl, authority, Perms::READ))
                && self.deleted_acls_permit(path, zxid, authority)
        })
    }

    fn deleted_acls_permit(&self, path: &str, since: Zxid, authority: &[AclId]) -> bool {
        if self.watch_history.is_empty(DeletedAcls) {
            return true;
        }

        let prefix = deleted_acl_prefix(path);
        let first = std::ops::Bound::Included(&prefix[..]);
        for (name, deleted) in self.watch_history.entries_from(DeletedAcls, first) {
            let Some(encoded) = name.strip_prefix(&prefix[..]) else { break };
            if *deleted < since {
                continue;
            }

            let acl = codec::decode::<Vec<Acl>>(encoded, encoded.len());
            if !acl.is_ok_and(|acl| permits(&acl, authority, Perms::READ)) {
                return false;
            }
        }
        true
    }

    /// Returns whether the `history` policies allow keeping the past values of `path`.
    pub fn keeps_history(&self, path: &ZnodePath) -> bool {
        self.policies().has_none(Kind::History)
            || !hides_path(self.policies(), policy_subject(path))
    }

    /// Returns whether anyone at all may read what the transaction `zxid` did to `path`.
    pub fn has_history(&self, path: &ZnodePath, zxid: Zxid) -> bool {
        let history = &self.watch_history;
        let mut forgotten = history.start(DeletedAcls);
        if !history.is_empty(Purges) {
            let name = format!("{path}/");
            forgotten = forgotten.max(history.newest_prefix(Purges, name.as_bytes()));
        }

        forgotten < Some(zxid)
            && self.keeps_history(path)
            && !self.lifted_policies.hides(zxid, || policy_subject(path))
    }

    /// Returns whether there is a purge or a `history` policy, for any path.
    pub fn restricts_history(&self) -> bool {
        !self.watch_history.is_empty(Purges) || !self.policies().has_none(Kind::History)
    }

    /// Decides whether a client gets an `event` of the earlier transaction `zxid`. `with_previous`
    /// is whether it would also get the value that the event replaced or deleted.
    pub fn replay(
        &self,
        (zxid, event): (Zxid, &Event),
        with_previous: bool,
        authority: &[AclId],
    ) -> Replay {
        if !permits(&event.acl, authority, Perms::READ) {
            return Replay::Skip;
        }
        if event.kind == EventKind::Deleted && !with_previous {
            return Replay::Deliver;
        }

        let current = self.get(event.path.as_str());
        if current.is_some_and(|znode| !permits(&znode.acl, authority, Perms::READ)) {
            return Replay::Skip;
        }

        // A value that is still current reveals no more than a plain read.
        let is_current = (event.kind == EventKind::Created || !with_previous)
            && current.is_some_and(|znode| znode.mzxid == zxid && znode.data == event.data);
        let value = PastValue { path: &event.path, acl: &event.acl, zxid };
        if is_current || self.may_read_past(value, authority) {
            Replay::Deliver
        } else {
            Replay::Unavailable
        }
    }

    /// See [`Op::PurgeHistory`](crate::types::Op::PurgeHistory).
    pub(in crate::tree) fn purge_history(
        &mut self,
        client: OpClient<'_>,
        root: &ZnodePath,
        prefixes: &[String],
    ) -> Result<Reply, Code> {
        // A `history` policy can do the same, so a purge needs the same permission.
        self.check_may_set_policies(client)?;
        let nearest = root.self_and_ancestors().find_map(|path| self.get(path));
        check_permitted(nearest.ok_or(Code::NoNode)?, client, Perms::WRITE)?;

        for prefix in prefixes {
            self.watch_history.record(Purges, Data::new(prefix.as_bytes()), self.zxid());
        }
        Ok(Reply::Checked)
    }

    /// Remembers the access control list of a deleted znode, if past values depend on it.
    pub(in crate::tree) fn record_deleted_acl(&mut self, path: &ZnodePath, znode: &Znode) {
        if !self.has(Feature::GuardedHistory) || permits(&znode.acl, &[], Perms::READ) {
            return;
        }

        // The records of a znode's own values carry its list, unless that has changed since. The
        // records of its children do not, but the parent may guard them with the same list.
        let parent = path.parent_str().and_then(|parent| self.get(parent));
        let guards_children =
            znode.created() != 0 && parent.is_none_or(|parent| parent.acl != znode.acl);
        if znode.aversion != 0 || guards_children {
            let name = [deleted_acl_prefix(path.as_str()), codec::encode(&znode.acl.to_vec())];
            self.watch_history.record(DeletedAcls, Data::new(&name.concat()), self.zxid());
        }
    }
}

#[cfg(test)]
mod tests;
