//! Turns the state in a backup into the initial state of a new cluster.
//!
//! The old cluster kept running after the backup, and its clients saw those later changes. A client
//! could therefore mistake a zxid of the new cluster for one that it already knows, or keep using a
//! session whose writes the new cluster has lost. Two rules prevent this:
//!
//! - *Zxids and session ids continue from the time of the restore, in microseconds since the Unix
//!   epoch.* No cluster sustains a million transactions per second, so it never reaches the numbers
//!   of a cluster that is restored later, no matter how often the same backup is restored.
//!   An operator who knows how far the old cluster got can choose a smaller jump for the zxid.
//! - *Sessions wait for their clients.* Until its client returns, a session has a placeholder owner
//!   that records the last zxid in the backup ([`Session::awaited_since`]). Protocols let a client
//!   resume the session only if it has seen no later zxid.

use super::secrets::NO_PASSWORD;
use crate::limits::{EPHEMERALS_SEEN_MAX, REAPED_BYTES_MAX, ZXID_BUMP_MAX};
use crate::system::BACKUP;
use crate::tree::origins::Origins;
use crate::tree::store::session::SESSIONS_OPENED_MAX;
use crate::tree::{Session, Tree};
use crate::types::{Data, NodeId, Owner, Password, SessionId, ZnodePath, Zxid};

/// The minimum gap between the backup's counters and the restored ones, in case the clock is
/// behind.
const MIN_COUNTER_GAP: u64 = 1 << 40;
/// The minimum timeout of a restored session that is worth waiting for. Clients that have been
/// unable to reach a server for hours retry about once a minute.
const RESTORED_TIMEOUT_MIN_MS: u32 = 120_000;
/// The node id in the placeholder owner of a restored session. No real node has this id.
pub(in crate::tree) const AWAITING: NodeId = 0;

impl Session {
    /// For a restored session, returns the highest zxid that its client may have seen and still
    /// resume the session. Returns `None` if the session was not restored or its client has
    /// returned.
    pub fn awaited_since(&self) -> Option<Zxid> {
        self.owner.filter(|owner| owner.node == AWAITING).map(|owner| Zxid(owner.generation))
    }
}

impl Tree {
    /// Returns the initial state of a cluster that is restored at `now_us`, in microseconds since
    /// the Unix epoch. Sessions without a password get one from `new_password`.
    pub fn restored(self, now_us: u64, new_password: impl FnMut() -> Password) -> Tree {
        self.restored_with_bump(now_us, None, new_password)
    }

    /// Like [`Tree::restored`], but adds `bump_zxid` to the zxid if it is given. The bump is at
    /// least 1, and at most [`ZXID_BUMP_MAX`].
    pub fn restored_with_bump(
        mut self,
        now_us: u64,
        bump_zxid: Option<u64>,
        mut new_password: impl FnMut() -> Password,
    ) -> Tree {
        let backup_zxid = self.zxid();
        let next = |last: u64| now_us.max(last.saturating_add(MIN_COUNTER_GAP));
        self.store.raise_zxid(Zxid(match bump_zxid {
            Some(bump) => backup_zxid.0.saturating_add(bump.clamp(1, ZXID_BUMP_MAX)),
            None => next(backup_zxid.0),
        }));
        let sessions_opened = next(self.store.sessions_opened()).min(SESSIONS_OPENED_MAX);
        self.store.raise_session_counter(sessions_opened);

        self.origins = Origins::default();

        // Clients may have seen changes made after the backup, so no watch can resume.
        self.reset_deleted_keys();
        self.reset_watch_history();

        // The new cluster has no backup yet. The record refers to an earlier backup of the old
        // cluster.
        self.unlink_all(self.subtree(BACKUP).map(|(path, _)| path.clone()).collect());

        let ids: Vec<SessionId> = self.store.sessions().keys().copied().collect();
        for id in ids {
            let timeout_ms = self.restored_timeout_ms(id);
            self.store.update_session(id, |session| {
                // If the client never returned after an earlier restore, keep the zxid from that
                // restore.
                let since = session.awaited_since().unwrap_or(backup_zxid);
                session.owner = Some(Owner { node: AWAITING, generation: since.0 });
                session.timeout_ms = timeout_ms;
                if session.password == NO_PASSWORD {
                    session.password = new_password();
                }
            });
        }

        self
    }

    /// Returns how long the session `id` waits for its client after a restore.
    fn restored_timeout_ms(&self, id: SessionId) -> u32 {
        let session = &self.store.sessions()[&id];

        // Only a ZooKeeper client says which zxid it has seen, so no other can get its locks back.
        // Those only have to last for as long as the old cluster has promised.
        let is_resumable = session.owner.is_some() && session.password != NO_PASSWORD;
        let was_restored = session.awaited_since().is_some();
        if was_restored || !is_resumable && self.holds_coordination_data(id) {
            return session.timeout_ms;
        }
        session.timeout_ms.max(RESTORED_TIMEOUT_MIN_MS)
    }

    /// Returns the ephemeral znodes of a session that must be deleted before its client learns that
    /// the session has ended, each with its creation zxid.
    ///
    /// Providers are left out if the client can replace them when it registers again, so that they
    /// are never missing from a list. Returns `None` if the whole session should be closed instead,
    /// because it has no such providers, too many znodes, or paths that are too long.
    pub fn without_providers(&self, id: SessionId) -> Option<Vec<(ZnodePath, Zxid)>> {
        let session = self.store.sessions().get(&id)?;
        if session.num_ephemerals() > EPHEMERALS_SEEN_MAX {
            return None;
        }

        let mut has_providers = false;
        let mut others = Vec::new();
        for path in session.ephemerals() {
            match self.get(path.as_str()) {
                Some(znode) if self.is_provider(path, znode) && self.yields_to_successor(path) => {
                    has_providers = true;
                }
                Some(znode) => others.push((path.clone(), znode.czxid)),
                None => {}
            }
        }

        let bytes: usize = others.iter().map(|(path, _)| path.as_str().len()).sum();
        (has_providers && bytes <= REAPED_BYTES_MAX).then_some(others)
    }

    /// Returns the data to save for restoring a znode later. For an instance, this is its own
    /// values, because an override or a drain may have ended by then.
    pub fn restorable_data(&self, path: &ZnodePath) -> Option<Data> {
        let is_rewritten = path.key().is_none() && !self.patched(path).shown.is_empty();
        if is_rewritten && let Some(own) = self.registered_for_editing(path) {
            return Some(own.to_data());
        }

        self.get(path.as_str())?.data().cloned()
    }

    /// Returns whether a session's client is unresponsive, meaning that the session is suspect or
    /// is waiting for its client after a restore.
    pub fn is_silent(&self, id: SessionId) -> bool {
        let session = self.store.sessions().get(&id);
        session.is_some_and(|session| session.awaited_since().is_some())
            || self.suspect(id).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::{PASSWORD, apply_op, create, open_test_session, via_snapshot};
    use crate::types::{Code, CreateMode, Failure, Op, Reply};

    const NOW_US: u64 = 1 << 50;

    fn attach(session: SessionId) -> Op {
        Op::AttachSession { session, password: PASSWORD, owner: None, timeout_ms: 1_000 }
    }

    #[test]
    fn counters_continue_above_those_of_any_earlier_cluster() {
        let mut old = Tree::new();
        let before = open_test_session(&mut old);

        let tree = old.clone().restored(NOW_US, || [9; 16]);
        assert_eq!(tree.zxid(), Zxid(NOW_US));
        assert_eq!(tree.digest(), tree.recomputed_digest());

        let mut tree = via_snapshot(&tree);
        let after = open_test_session(&mut tree);
        assert!(after.0 & SESSIONS_OPENED_MAX > NOW_US && after != before);

        // The counters also advance if the node's clock is wrong.
        let again = tree.clone().restored(0, || [9; 16]);
        assert!(again.zxid().0 >= tree.zxid().0 + MIN_COUNTER_GAP);
    }

    #[test]
    fn a_restored_session_remembers_the_backup_zxid_until_its_client_returns() {
        let mut tree = Tree::new();
        let first = open_test_session(&mut tree);
        let second = open_test_session(&mut tree);
        let saved = tree.zxid();

        let mut tree = tree.restored(NOW_US, || [9; 16]);
        let since = |tree: &Tree, id| tree.session(id).unwrap().awaited_since();
        assert_eq!((since(&tree, first), since(&tree, second)), (Some(saved), Some(saved)));
        assert_eq!(tree.session(first).unwrap().timeout_ms(), RESTORED_TIMEOUT_MIN_MS);

        assert!(apply_op(&mut tree, SessionId::NONE, attach(first)).is_ok());
        assert_eq!(since(&tree, first), None);
        assert_eq!(tree.session(first).unwrap().timeout_ms(), 1_000);

        // The second session's client never connected to this cluster, so it keeps the original
        // zxid.
        let saved_again = tree.zxid();
        let tree = tree.restored(2 * NOW_US, || [9; 16]);
        assert_eq!((since(&tree, first), since(&tree, second)), (Some(saved_again), Some(saved)));
    }

    #[test]
    fn a_restored_lock_keeps_its_own_timeout_unless_its_session_can_be_resumed() {
        let connection = Some(Owner { node: 1, generation: 1 });
        for (owner, password, expected_ms) in [
            (None, PASSWORD, 15_000),
            (connection, NO_PASSWORD, 15_000),
            (connection, PASSWORD, RESTORED_TIMEOUT_MIN_MS),
        ] {
            let mut tree = Tree::new().with_all_features();
            let id = open_test_session(&mut tree);
            apply_op(&mut tree, id, create("/lock", "", CreateMode::Ephemeral)).unwrap();
            tree.store.update_session(id, |session| {
                session.owner = owner;
                session.password = password;
                session.timeout_ms = 15_000;
            });

            // The restored cluster may itself be backed up and restored.
            for _ in 0..2 {
                tree = tree.restored(NOW_US, || [9; 16]);
                assert_eq!(tree.session(id).unwrap().timeout_ms(), expected_ms);
            }
        }
    }

    #[test]
    fn a_restored_registration_can_be_replaced_but_a_lock_cannot() {
        let mut tree = Tree::new().with_all_features();
        let old = open_test_session(&mut tree);
        for path in ["/services", "/services/web", "/services/web/providers"] {
            let op = create(path, "", CreateMode::Persistent);
            apply_op(&mut tree, SessionId::NONE, op).unwrap();
        }

        let provider = |port| {
            let data = format!(r#"{{"host":"10.0.0.5","port":{port}}}"#);
            create("/services/web/providers/a", &data, CreateMode::Ephemeral)
        };
        let lock = || create("/lock", "", CreateMode::Ephemeral);
        apply_op(&mut tree, old, provider(1)).unwrap();
        apply_op(&mut tree, old, lock()).unwrap();

        let mut tree = tree.restored(NOW_US, || [9; 16]);
        let new = open_test_session(&mut tree);
        let lock_of = |tree: &Tree| {
            let locks = tree.without_providers(old).unwrap().into_iter();
            locks.map(|(path, _)| path.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(lock_of(&tree), ["/lock"], "the lock is released before the client is notified");

        let code =
            |result: Result<Reply, Failure>| result.map(drop).map_err(|failure| failure.code);
        assert_eq!(
            code(apply_op(&mut tree, new, provider(2))),
            Err(Code::NodeExists),
            "another one"
        );
        assert_eq!(code(apply_op(&mut tree, new, provider(1))), Ok(()));
        assert_eq!(tree.without_providers(old), None, "the rest of the session can be closed");
        assert_eq!(code(apply_op(&mut tree, new, lock())), Err(Code::NodeExists));

        // Once the client has returned, its registrations can no longer be replaced.
        apply_op(&mut tree, SessionId::NONE, attach(new)).unwrap();
        let third = open_test_session(&mut tree);
        assert_eq!(code(apply_op(&mut tree, third, provider(1))), Err(Code::NodeExists));
    }
}
