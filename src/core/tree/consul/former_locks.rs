//! Remembers which Consul keys have been locks, so that undo and restore leave them alone.
//!
//! A key's lock index shows that it has been acquired, but disappears together with the key. The
//! history table `DeletedLocks` therefore has the path of each such key, with its latest deletion.

use super::read::{DETAILS, KeyDetails};
use crate::tree::etcd::watch_history::HistoryKind::DeletedLocks;
use crate::tree::{Tree, Znode};
use crate::types::{Data, Feature, ZnodePath, Zxid};

impl Tree {
    /// Returns whether a Consul key at `path` that a session had acquired was deleted at or after
    /// `since`.
    pub fn was_lock_since(&self, path: &ZnodePath, since: Zxid) -> bool {
        self.watch_history.get(DeletedLocks, path.as_str().as_bytes()) >= Some(since)
    }

    /// Records the deletion of `znode`, if it holds the lock index of an acquired key.
    pub(in crate::tree) fn record_deleted_lock(&mut self, path: &ZnodePath, znode: &Znode) {
        if path.name() != DETAILS || !self.has(Feature::GuardedHistory) {
            return;
        }
        let Some(key) = path.parent().filter(|key| key.consul_key().is_some()) else { return };

        let details = serde_json::from_slice::<KeyDetails>(znode.bytes().unwrap_or_default());
        if details.is_ok_and(|details| details.lock_index > 0) {
            self.watch_history.record(
                DeletedLocks,
                Data::new(key.as_str().as_bytes()),
                self.zxid(),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::{apply, path, via_snapshot};
    use crate::types::{Op, SessionId};

    #[test]
    fn a_deleted_lock_is_remembered_across_a_restart() {
        let key = path("/consul/kv/pg/=leader");
        let details = key.child(DETAILS).unwrap();

        for (mut tree, lock_index, is_remembered) in [
            (Tree::new().with_all_features(), 1, true),
            (Tree::new().with_all_features(), 0, false),
            (Tree::new(), 1, false),
        ] {
            let json = format!(r#"{{"flags":7,"lock_index":{lock_index}}}"#);
            let mut ops = tree.put_ops(&details, Data::new(json.as_bytes()));
            ops.push(Op::Delete { path: details.clone(), version: None });
            apply(&mut tree, SessionId::NONE, Op::Multi(ops));
            assert_eq!(tree.digest(), tree.recomputed_digest());

            let tree = via_snapshot(&tree);
            assert_eq!(tree.was_lock_since(&key, tree.zxid()), is_remembered);
            assert!(!tree.was_lock_since(&key, Zxid(tree.zxid().0 + 1)));
        }
    }
}
