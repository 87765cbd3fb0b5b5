use std::mem::discriminant;

use crate::limits::REAPED_BYTES_MAX;
use crate::tree::store::znode::DeletionTime;
use crate::tree::{Lifetime, Tree, Znode};
use crate::types::{CONSUL_KEYS, Feature, KEYS, Reply, ZnodePath};

/// What precedes the sequence number in the names of kazoo's write locks and read locks.
const KAZOO_LOCK_SUFFIXES: [&str; 2] = ["__lock__", "__rlock__"];

impl Tree {
    /// Returns the container and TTL znodes that a `Reap` should delete at `cluster_ms`, in path
    /// order.
    ///
    /// Picks the longest overdue znodes first, up to `limit` znodes and [`REAPED_BYTES_MAX`] bytes
    /// of paths. A container is due once it has been empty for `container_empty_ms`.
    pub fn reapable(
        &self,
        cluster_ms: u64,
        container_empty_ms: u64,
        limit: usize,
    ) -> Vec<ZnodePath> {
        let mut due: Vec<(u64, &ZnodePath)> = Vec::new();
        for queue in self.due_queues(container_empty_ms) {
            due.extend(queue.take_while(|(due_ms, _)| *due_ms <= cluster_ms).take(limit));
        }
        due.sort();

        let mut paths = Vec::new();
        let mut bytes = 0;
        for (_, path) in due.into_iter().take(limit) {
            bytes += path.as_str().len();
            if bytes > REAPED_BYTES_MAX {
                break;
            }
            paths.push(path.clone());
        }

        paths.sort();
        paths
    }

    /// Returns the cluster time at which the next container or TTL znode is due. Takes O(log n).
    pub fn next_due_ms(&self, container_empty_ms: u64) -> Option<u64> {
        let heads =
            self.due_queues(container_empty_ms).into_iter().filter_map(|mut queue| queue.next());
        heads.map(|(due_ms, _)| due_ms).min()
    }

    /// Returns two queues, one of empty containers and one of TTL znodes, each ordered by due time.
    fn due_queues(&self, container_empty_ms: u64) -> [impl Iterator<Item = (u64, &ZnodePath)>; 2] {
        [DeletionTime::Emptied(0), DeletionTime::At(0)].map(|first| {
            let entries = self.store.due().range((first, ZnodePath::root())..);
            entries
                .take_while(move |(due, _)| discriminant(due) == discriminant(&first))
                .map(move |(due, path)| (due.at_ms(container_empty_ms), path))
        })
    }

    /// Deletes those of `paths` that are due by the tree's clock. A znode that has gained a child,
    /// new data or a different lifetime since the proposal is kept.
    pub(in crate::tree) fn reap(&mut self, paths: &[ZnodePath]) -> Reply {
        for path in paths {
            if self.get(path.as_str()).is_some_and(|znode| self.is_due(znode)) {
                self.remove_unless_guarding(path);
            }
        }

        // An expired TTL znode is one that its client has stopped renewing, so report it like a
        // session timeout.
        self.store.mark_events_silent(0);
        Reply::Removed { znodes: self.store.events().len() as u32 }
    }

    /// Removes a znode that is due, and returns whether it is gone.
    ///
    /// A folder of keys with an access control list of its own becomes persistent instead. The next
    /// key would create the folder again without that list.
    pub(in crate::tree) fn remove_unless_guarding(&mut self, path: &ZnodePath) -> bool {
        let is_guarding = self.get(path.as_str()).is_some_and(|znode| {
            self.has(Feature::GuardedHistory)
                && znode.lifetime == Lifetime::Container
                && !znode.acl.is_empty()
                && path.self_and_ancestors().any(|root| root == KEYS || root == CONSUL_KEYS)
                && (znode.aversion != 0 || znode.acl[..] != self.default_acl(path)[..])
        });

        if is_guarding {
            self.store.set_lifetime(path, Lifetime::Persistent);
            return false;
        }
        self.unlink(path)
    }

    /// Makes the container at `path` persistent if its new sequential child, whose name starts with
    /// `prefix`, belongs to a kazoo lock.
    ///
    /// kazoo checks only once that a lock's folder exists, and fails from then on if the folder is
    /// removed. Had kazoo come first, it would have created a persistent folder itself.
    pub(in crate::tree) fn keep_container_for_kazoo(&mut self, path: &ZnodePath, prefix: &str) {
        if self.has(Feature::KazooLockFolders)
            && KAZOO_LOCK_SUFFIXES.iter().any(|suffix| prefix.ends_with(*suffix))
            && self.get(path.as_str()).is_some_and(|znode| znode.lifetime == Lifetime::Container)
        {
            self.store.set_lifetime(path, Lifetime::Persistent);
        }
    }

    /// Returns whether a `Reap` may delete `znode` by the tree's clock.
    ///
    /// How long a container has been empty is checked only by the leader, because a replica that
    /// loaded a snapshot does not know the exact time.
    pub(in crate::tree) fn is_due(&self, znode: &Znode) -> bool {
        match znode.due() {
            Some(DeletionTime::Emptied(_)) => true,
            Some(DeletionTime::At(due_ms)) => due_ms <= self.cluster_ms(),
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::{apply_op, create, open_test_session};
    use crate::types::{CreateMode, Op, SessionId};

    #[test]
    fn a_container_stays_once_kazoo_has_used_it_as_a_lock() {
        let current = Feature::KazooLockFolders.level();
        for (level, prefix, stays) in [
            (current, "/job/1f__lock__", true),
            (current, "/job/1f__rlock__", true),
            (current, "/job/_c_1f-lock-", false),
            (current - 1, "/job/1f__lock__", false),
        ] {
            let mut tree = Tree { level, ..Tree::new() };
            let session = open_test_session(&mut tree);
            apply_op(&mut tree, session, create("/job", "", CreateMode::Container)).unwrap();

            let acquire = create(prefix, "", CreateMode::EphemeralSequential);
            let Ok(Reply::Created { path, .. }) = apply_op(&mut tree, session, acquire) else {
                panic!("cannot create {prefix}");
            };
            apply_op(&mut tree, session, Op::Delete { path, version: None }).unwrap();

            assert_eq!(tree.reapable(u64::MAX, 0, 1).is_empty(), stays, "{prefix} at {level}");
            assert_eq!(tree.digest(), tree.recomputed_digest());
        }
    }

    #[test]
    fn a_batch_of_reapable_paths_fits_in_a_transaction() {
        let mut tree = Tree::new().with_all_features();
        for number in 0..30 {
            let path = format!("/{number}{}", "x".repeat(60_000));
            apply_op(&mut tree, SessionId::NONE, create(&path, "", CreateMode::Ttl(1))).unwrap();
        }

        let mut reaped = 0;
        loop {
            let paths = tree.reapable(1_000, 1_000, 100);
            if paths.is_empty() {
                break;
            }

            assert!(
                paths.iter().map(|path| path.as_str().len()).sum::<usize>() <= REAPED_BYTES_MAX
            );
            reaped += paths.len();

            let candidates = paths.into_iter().map(|path| {
                let created = tree.get(path.as_str()).unwrap().stat().czxid;
                (path, created)
            });
            let candidates = candidates.collect();
            apply_op(&mut tree, SessionId::NONE, Op::Deregister { candidates }).unwrap();
        }

        assert_eq!(reaped, 30);
    }
}
