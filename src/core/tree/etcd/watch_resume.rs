//! Queries for resuming etcd watches: what has changed since a revision, and whether those changes
//! are fully known. They are based on the list of deleted keys and on `watch_history`.

use std::ops::Bound;

use super::watch_history::HistoryKind::{ForgottenDeletions, RemovedInstances, ReplacedValues};
use super::watch_history::{
    APPLICATION_MARK, directory_of, forgotten_directory_name, forgotten_service_name, removal_name,
};
use crate::tree::Tree;
use crate::types::{
    AclId, Data, KeyChange, KeyQuery, KeyRange, KeyReply, KeyRequest, KeyTxn, KeyValue, ZnodePath,
    Zxid,
};

/// The instances and applications that have left a service since a revision. Some of them may have
/// returned since.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ServiceRemovals {
    /// The paths of the removed instances.
    pub instances: Vec<ZnodePath>,
    /// The Dubbo applications that stopped offering the service.
    pub applications: Vec<String>,
}

impl Tree {
    /// Returns whether all deletions of keys in `range` after the revision `after` are still known.
    pub fn knows_key_deletions(&self, range: &KeyRange, after: Zxid) -> bool {
        if self.deleted_keys_start().is_some_and(|start| start <= after) {
            return true;
        }
        if !self.knows_history_after(after) {
            return false;
        }

        // A single key that has existed since before `after` cannot have been deleted.
        if range.end.is_empty() {
            let path = ZnodePath::from_key(&range.key).ok();
            let znode = path.and_then(|path| self.get(path.as_str()));
            if znode.is_some_and(|znode| znode.czxid <= after) {
                return true;
            }
        }
        self.newest_forgotten_deletion(range).is_none_or(|zxid| zxid <= after)
    }

    /// Returns the revision of the newest deletion that was evicted from the list of deleted keys,
    /// among the directories that overlap `range`.
    fn newest_forgotten_deletion(&self, range: &KeyRange) -> Option<Zxid> {
        let history = &self.watch_history;
        let mut directory = directory_of(&range.key);
        let mut newest = history.get(ForgottenDeletions, &forgotten_directory_name(directory));

        // A range reaches the keys of a parent directory if it extends beyond the child.
        while let Some(child) = directory.strip_suffix(b"/") {
            directory = directory_of(child);
            let first_after_child = [child, b"0"].concat();
            if range.contains(&first_after_child) {
                let name = forgotten_directory_name(directory);
                newest = newest.max(history.get(ForgottenDeletions, &name));
            }
        }

        // Also check all directories that start within the range.
        let prefix = forgotten_directory_name(b"");
        let first = forgotten_directory_name(&range.key);
        for (name, zxid) in history.entries_from(ForgottenDeletions, Bound::Included(&first)) {
            if !name.strip_prefix(&prefix[..]).is_some_and(|directory| range.contains(directory)) {
                break;
            }
            newest = newest.max(Some(*zxid));
        }
        newest
    }

    /// Returns whether this cluster's history reaches back to the revision `after` at all. For
    /// example, it does not reach back beyond the restore of a backup.
    pub fn knows_history_after(&self, after: Zxid) -> bool {
        let start = self.watch_history.start(ForgottenDeletions);
        start.or_else(|| self.deleted_keys_start()).is_some_and(|start| start <= after)
    }

    /// Like [`Tree::key_changes`], but still works if deletions in other directories have
    /// overflowed the list of deleted keys.
    pub fn missed_key_changes(
        &self,
        range: &KeyRange,
        after: Zxid,
        authority: &[AclId],
    ) -> Option<Vec<KeyChange>> {
        if !self.knows_key_deletions(range, after) {
            return None;
        }
        let start = self.deleted_keys_start()?;
        if start <= after {
            return self.key_changes(range, after, authority);
        }

        // The list may still hold some deletions from its oldest transaction, which `key_changes`
        // omits.
        let deletions = self.key_deletions_between(range, after, start, authority);
        let mut changes: Vec<KeyChange> = deletions.collect();

        // A filter by creation revision also finds hidden keys, which count as deleted.
        let modified = (i64::try_from(after.next().0).ok()?, i64::try_from(start.0).ok()?);
        let query = KeyQuery { modified, ..KeyQuery::new(range.clone()) };
        let visible = self.read_range(query.clone(), authority)?;
        for written in self.read_range(KeyQuery { created: (1, 0), ..query }, authority)? {
            let found = visible.binary_search_by(|candidate| candidate.key.cmp(&written.key));
            let now = found.ok().map(|index| visible[index].clone());
            changes.push(KeyChange { zxid: written.modified, key: written.key, now });
        }
        changes.sort_by_key(|change| change.zxid);

        changes.extend(self.key_changes(range, start, authority)?);
        Some(changes)
    }

    fn read_range(&self, query: KeyQuery, authority: &[AclId]) -> Option<Vec<KeyValue>> {
        let reply =
            self.read_keys(&KeyTxn::from_request(KeyRequest::Range(query)), authority).ok()?;
        match reply.replies.into_iter().next()? {
            KeyReply::Range(page) => Some(page.keys),
            _ => None,
        }
    }

    /// Iterates over the known deletions in `range` with revisions greater than `after` and up to
    /// `upto`, oldest first. Takes O(deletions of any key in that interval).
    pub fn key_deletions_between<'a>(
        &'a self,
        range: &'a KeyRange,
        after: Zxid,
        upto: Zxid,
        authority: &'a [AclId],
    ) -> impl Iterator<Item = KeyChange> {
        self.keys
            .deleted(Bound::Included((after.next(), Data::new(&[]))))
            .take_while(move |(zxid, _)| *zxid <= upto)
            .filter(|(_, key)| range.contains(key))
            .filter(|(_, key)| {
                ZnodePath::from_key(key).is_ok_and(|path| self.is_discoverable(&path, authority))
            })
            .map(|(zxid, key)| KeyChange { zxid: *zxid, key: key.clone(), now: None })
    }

    /// Returns whether a value of `key` that was written after the revision `after` may have been
    /// overwritten or deleted since. Instance registrations do not count.
    pub fn may_have_lost_value(&self, key: &[u8], after: Zxid) -> bool {
        let history = &self.watch_history;
        if history.get(ReplacedValues, key).is_some_and(|written| written > after) {
            return true;
        }
        if history.start(ReplacedValues).is_some_and(|start| start <= after) {
            return false;
        }

        // The table does not reach back far enough, so decide by the kind of key.
        let Ok(path) = ZnodePath::from_key(key) else { return true };
        if let Some(znode) = self.get(path.as_str()) {
            return !self.is_discovery_record(&path, znode);
        }
        let Some((list, _)) = self.layouts().entry_at(&path) else { return true };
        history.get(RemovedInstances, &removal_name(&list.service, path.as_str())).is_none()
    }

    /// Returns whether all removals from `service` after the revision `after` are still known.
    pub fn knows_service_removals(&self, service: &str, after: Zxid) -> bool {
        self.watch_history.start(RemovedInstances).is_some_and(|start| start <= after)
            && !self.has_forgotten_service_removals(service, after)
    }

    /// Returns whether the record of a removal from `service` after the revision `after` may have
    /// been evicted. Unlike [`Tree::knows_service_removals`], this ignores the time before the
    /// cluster began to record removals.
    pub fn has_forgotten_service_removals(&self, service: &str, after: Zxid) -> bool {
        let name = forgotten_service_name(service.as_bytes());
        let forgotten = self.watch_history.get(ForgottenDeletions, &name);
        !self.knows_history_after(after) || forgotten.is_some_and(|zxid| zxid > after)
    }

    /// Returns the known removals from `service` in the default namespace after the revision
    /// `after`. Takes O(recorded removals of the service).
    pub fn service_removals(&self, service: &str, after: Zxid) -> ServiceRemovals {
        let prefix = removal_name(service, "");
        let entries = self.watch_history.entries_from(RemovedInstances, Bound::Included(&prefix));

        let mut removals = ServiceRemovals::default();
        for (name, zxid) in entries {
            let Some(member) = name.strip_prefix(&prefix[..]) else { break };
            if *zxid <= after {
                continue;
            }

            let member = String::from_utf8_lossy(member);
            match member.strip_prefix(APPLICATION_MARK) {
                Some(application) => removals.applications.push(application.to_owned()),
                None => removals.instances.extend(ZnodePath::parse(&member).ok()),
            }
        }
        removals
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{DELETED_KEYS_BYTES_MAX, WATCH_HISTORY_BYTES_MAX};
    use crate::tree::testing::{apply_op, via_snapshot};
    use crate::types::{Op, SessionId};

    const INSTANCE: &str = r#"{"host":"10.0.0.7","port":80}"#;
    /// A name length that fills a table quickly.
    const LONG: usize = 3_500;

    fn apply(tree: &mut Tree, op: Op) -> Zxid {
        apply_op(tree, SessionId::NONE, op).unwrap();
        tree.zxid()
    }

    fn put_key(tree: &mut Tree, key: &str, value: &str) -> Zxid {
        let put = KeyRequest::Put {
            key: Data::new(key.as_bytes()),
            value: Some(Data::new(value.as_bytes())),
            lease: Some(SessionId::NONE),
            wants_former: false,
        };
        apply(tree, Op::Keys(KeyTxn::from_request(put)))
    }

    fn delete_key(tree: &mut Tree, key: &str) -> Zxid {
        let delete = KeyRequest::Delete { range: range(key, ""), wants_former: false };
        apply(tree, Op::Keys(KeyTxn::from_request(delete)))
    }

    fn put_znode(tree: &mut Tree, path: &str, data: &str) -> Zxid {
        let ops = tree.put_ops(&ZnodePath::parse(path).unwrap(), Data::new(data.as_bytes()));
        apply(tree, Op::Multi(ops))
    }

    fn delete_znode(tree: &mut Tree, path: &str) -> Zxid {
        apply(tree, Op::Delete { path: ZnodePath::parse(path).unwrap(), version: None })
    }

    fn range(key: &str, end: &str) -> KeyRange {
        KeyRange { key: Data::new(key.as_bytes()), end: Data::new(end.as_bytes()) }
    }

    /// Returns the tree as a node would have it after a restart.
    fn restart(tree: &Tree) -> Tree {
        assert_eq!(tree.digest(), tree.recomputed_digest());
        let restarted = via_snapshot(tree);
        assert_eq!(restarted.digest(), tree.digest());
        restarted
    }

    #[test]
    fn a_value_is_lost_when_its_key_changes_twice() {
        let mut tree = Tree::new().with_all_features();
        let first = put_key(&mut tree, "a", "1");
        let second = put_key(&mut tree, "a", "2");
        assert!(!tree.may_have_lost_value(b"a", first));

        delete_key(&mut tree, "a");
        let tree = restart(&tree);
        assert!(tree.may_have_lost_value(b"a", first));
        assert!(!tree.may_have_lost_value(b"a", second));
    }

    #[test]
    #[ignore = "slow: deletes keys until the history of deletions overflows"]
    fn deletions_in_other_directories_do_not_invalidate_a_revision() {
        let mut tree = Tree::new().with_all_features();
        put_key(&mut tree, "busy/gone", "");
        let position = put_key(&mut tree, "idle/a/1", "");
        delete_key(&mut tree, "busy/gone");
        let early = put_key(&mut tree, "idle/a/2", "");
        for number in 0..=DELETED_KEYS_BYTES_MAX.max(WATCH_HISTORY_BYTES_MAX) / LONG {
            let key = format!("locks/{number:0LONG$}");
            put_key(&mut tree, &key, "");
            delete_key(&mut tree, &key);
        }
        let late = delete_key(&mut tree, "idle/a/1");

        let tree = restart(&tree);
        let idle = range("idle/a/", "idle/a0");
        assert_eq!(tree.key_changes(&idle, position, &[]), None, "the list has overflowed");
        let changes = tree.missed_key_changes(&idle, position, &[]).unwrap();
        let changes: Vec<_> =
            changes.iter().map(|change| (change.zxid, change.now.is_some())).collect();
        assert_eq!(changes, [(early, true), (late, false)]);

        for (key, end) in
            [("busy/", "busy0"), ("busy/gone", ""), ("b", "c"), ("busy/a/x", "busy/z"), ("a", "\0")]
        {
            assert!(!tree.knows_key_deletions(&range(key, end), position), "{key}..{end}");
        }
        assert!(tree.knows_key_deletions(&range("busy/a/", "busy/a0"), position));
        assert!(tree.may_have_lost_value(format!("locks/{:0LONG$}", 0).as_bytes(), position));
    }

    #[test]
    fn churn_in_one_service_does_not_invalidate_the_others() {
        let mut tree = Tree::new().with_all_features();
        let position = put_znode(&mut tree, "/services/idle/providers/a", INSTANCE);
        for number in 0..=WATCH_HISTORY_BYTES_MAX / LONG {
            let path = format!("/services/busy/providers/{number:0LONG$}");
            put_znode(&mut tree, &path, INSTANCE);
            delete_znode(&mut tree, &path);
        }
        delete_znode(&mut tree, "/services/idle/providers/a");

        let tree = restart(&tree);
        assert!(!tree.knows_service_removals("busy", position));
        assert!(tree.knows_service_removals("idle", position));
        let removed = tree.service_removals("idle", position).instances;
        assert_eq!(removed, [ZnodePath::parse("/services/idle/providers/a").unwrap()]);
    }

    #[test]
    fn a_restored_cluster_knows_no_earlier_removals() {
        let mut tree = Tree::new().with_all_features();
        let position = put_znode(&mut tree, "/services/shop/providers/a", INSTANCE);

        let tree = restart(&tree.restored(1 << 50, || [9; 16]));
        assert!(tree.has_forgotten_service_removals("shop", position));
        assert!(tree.knows_service_removals("shop", tree.zxid()));
    }
}
