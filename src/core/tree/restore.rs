//! Turns the state of a backup into the first state of a new cluster.
//!
//! The old cluster went on after the backup, and its clients have seen what it did. So a client could take a zxid of the new cluster
//! for one that it knows, or keep a session although the new cluster has lost what the client did in it. Two rules prevent this:
//!
//! - *Zxids and session ids continue at the time of the restore in µs since 1970.* No cluster does a million transactions per second
//!   for long, so a cluster never reaches the numbers of one that is restored later, however often the same backup is restored.
//! - *Sessions wait for their clients.* Until its client returns, a session has an owner that stands for the last transaction in the
//!   backup ([`Session::awaited_since`]). Interfaces let a client go on only if it has seen nothing later.

use super::secrets::NO_PASSWORD;
use super::sessions::SESSIONS_OPENED_MAX;
use super::{Session, Tree, digest};
use crate::limits::{EPHEMERALS_SEEN_MAX, REAPED_BYTES_MAX};
use crate::traffic::BACKUP;
use crate::types::{Data, NodeId, Owner, Password, SessionId, ZnodePath, Zxid};

/// How far the numbers continue above those of the backup if the clock says less.
const NUMBERS_SKIPPED: u64 = 1 << 40;
/// How long a session waits for its client at least, ms. Clients that have found no server for hours try again after a minute.
const AWAITED_MS: u32 = 120_000;
/// The owner of a session that waits for its client. No node has this id.
pub(super) const AWAITING: NodeId = 0;

impl Session {
    /// Returns the last transaction that the client of a restored session may have seen to go on with it; `None` if the session was
    /// not restored, or its client has returned.
    pub fn awaited_since(&self) -> Option<Zxid> {
        self.owner.filter(|owner| owner.node == AWAITING).map(|owner| Zxid(owner.generation))
    }
}

impl Tree {
    /// Returns the state with which a new cluster begins, at this time in µs since 1970. Sessions without a password get a new one.
    pub fn restored(mut self, now_us: u64, mut new_password: impl FnMut() -> Password) -> Tree {
        let before = self.zxid;
        let next = |last: u64| now_us.max(last.saturating_add(NUMBERS_SKIPPED));
        self.zxid = Zxid(next(self.zxid.0));
        self.sessions_opened = next(self.sessions_opened).min(SESSIONS_OPENED_MAX);
        for (node, last) in std::mem::take(&mut self.origins) {
            self.rolling -= digest::of_origin(node, last);
        }
        // No client can know the changes that the old cluster made after the backup.
        self.forget_deleted_keys();
        self.reset_watch_history();
        // This cluster has no backup yet. The record is of an earlier one of the old cluster.
        self.unlink_all(self.subtree(BACKUP).map(|(path, _)| path.clone()).collect());
        let ids: Vec<SessionId> = self.sessions.keys().copied().collect();
        for id in ids {
            self.update_session(id, |session| {
                // One whose client did not return to an earlier restored cluster still waits for what that client knows.
                let since = session.awaited_since().unwrap_or(before);
                session.owner = Some(Owner { node: AWAITING, generation: since.0 });
                session.timeout_ms = session.timeout_ms.max(AWAITED_MS);
                if session.password == NO_PASSWORD {
                    session.password = new_password();
                }
            });
        }
        self
    }

    /// Returns the ephemeral znodes of a session that must be gone before its client learns that it has ended, each with the
    /// transaction that created it. Providers may stay: when their client registers them again, it replaces them, so that no list lacks
    /// them for a moment. `None` if the whole session can end, because it has no providers, or very many or long znodes.
    pub fn without_providers(&self, id: SessionId) -> Option<Vec<(ZnodePath, Zxid)>> {
        let session = self.sessions.get(&id)?;
        if session.num_ephemerals() > EPHEMERALS_SEEN_MAX {
            return None;
        }
        let mut has_providers = false;
        let mut others = Vec::new();
        for path in session.ephemerals() {
            match self.get(path.as_str()) {
                Some(znode) if self.is_provider(path, znode) => has_providers = true,
                Some(znode) => others.push((path.clone(), znode.czxid)),
                None => {}
            }
        }
        let bytes: usize = others.iter().map(|(path, _)| path.as_str().len()).sum();
        (has_providers && bytes <= REAPED_BYTES_MAX).then_some(others)
    }

    /// Returns the data that a znode should have if it is restored later. An instance returns with
    /// its own values, because an override or a drain may have ended by then.
    pub fn restorable_data(&self, path: &ZnodePath) -> Option<Data> {
        let is_rewritten = path.key().is_none() && !self.patched(path).shown.is_empty();
        if is_rewritten && let Some(own) = self.registered(path) {
            return Some(Data::new(own.to_string().as_bytes()));
        }

        self.get(path.as_str())?.data().cloned()
    }

    /// Returns whether nothing was heard from the client of a session: it is suspect, or waits for its client after a restore.
    pub fn is_silent(&self, id: SessionId) -> bool {
        let session = self.sessions.get(&id);
        session.is_some_and(|session| session.awaited_since().is_some())
            || self.suspect(id).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::{PASSWORD, create, done, loaded, opened};
    use crate::types::{Code, CreateMode, Failure, Op, Reply};

    const NOW_US: u64 = 1 << 50;

    fn attach(session: SessionId) -> Op {
        Op::AttachSession { session, password: PASSWORD, owner: None, timeout_ms: 1_000 }
    }

    #[test]
    fn numbers_continue_above_all_that_any_earlier_cluster_has_used() {
        let mut old = Tree::new();
        let before = opened(&mut old);
        let tree = old.clone().restored(NOW_US, || [9; 16]);
        assert_eq!(tree.zxid(), Zxid(NOW_US));
        assert_eq!(tree.digest(), tree.recomputed_digest());
        let mut tree = loaded(&tree);
        let after = opened(&mut tree);
        assert!(after.0 & SESSIONS_OPENED_MAX > NOW_US && after != before);
        // The clock of this node is wrong.
        let again = tree.clone().restored(0, || [9; 16]);
        assert!(again.zxid().0 >= tree.zxid().0 + NUMBERS_SKIPPED);
    }

    #[test]
    fn a_session_waits_for_its_client_and_remembers_what_that_may_know() {
        let mut tree = Tree::new();
        let (first, second) = (opened(&mut tree), opened(&mut tree));
        let saved = tree.zxid();
        let mut tree = tree.restored(NOW_US, || [9; 16]);
        let since = |tree: &Tree, id| tree.session(id).unwrap().awaited_since();
        assert_eq!((since(&tree, first), since(&tree, second)), (Some(saved), Some(saved)));
        assert_eq!(tree.session(first).unwrap().timeout_ms(), AWAITED_MS);
        assert!(done(&mut tree, SessionId::NONE, attach(first)).is_ok());
        assert_eq!(since(&tree, first), None);
        assert_eq!(tree.session(first).unwrap().timeout_ms(), 1_000);
        // The client of the second one has not been here, so it knows nothing of this cluster.
        let saved_again = tree.zxid();
        let tree = tree.restored(2 * NOW_US, || [9; 16]);
        assert_eq!((since(&tree, first), since(&tree, second)), (Some(saved_again), Some(saved)));
    }

    #[test]
    fn a_provider_replaces_its_registration_from_a_backup_but_nobody_takes_a_lock() {
        let mut tree = Tree::new().with_all_features();
        let old = opened(&mut tree);
        for path in ["/services", "/services/web", "/services/web/providers"] {
            let op = create(path, "", CreateMode::Persistent);
            done(&mut tree, SessionId::NONE, op).unwrap();
        }
        let provider = |port| {
            let data = format!(r#"{{"host":"10.0.0.5","port":{port}}}"#);
            create("/services/web/providers/a", &data, CreateMode::Ephemeral)
        };
        let lock = || create("/lock", "", CreateMode::Ephemeral);
        done(&mut tree, old, provider(1)).unwrap();
        done(&mut tree, old, lock()).unwrap();
        let mut tree = tree.restored(NOW_US, || [9; 16]);
        let new = opened(&mut tree);
        let lock_of = |tree: &Tree| {
            let locks = tree.without_providers(old).unwrap().into_iter();
            locks.map(|(path, _)| path.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(lock_of(&tree), ["/lock"], "it goes before the client learns of it");
        let code = |result: Result<Reply, Failure>| result.map(drop).map_err(|it| it.code);
        assert_eq!(code(done(&mut tree, new, provider(2))), Err(Code::NodeExists), "another one");
        assert_eq!(code(done(&mut tree, new, provider(1))), Ok(()));
        assert_eq!(tree.without_providers(old), None, "the rest of the session can end");
        assert_eq!(code(done(&mut tree, new, lock())), Err(Code::NodeExists));
        // When the client has returned, its registrations are its own again.
        done(&mut tree, SessionId::NONE, attach(new)).unwrap();
        let third = opened(&mut tree);
        assert_eq!(code(done(&mut tree, third, provider(1))), Err(Code::NodeExists));
    }
}
