//! Sessions, and the store's methods for them.

use core::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;

use super::path_set::PathSet;
use super::{Store, digest};
use crate::identity::ClientNetwork;
use crate::types::{Code, Owner, Password, SESSION_COUNTER_BITS, SessionId, ZnodePath};

/// The maximum value of the session counter.
pub(in crate::tree) const SESSIONS_OPENED_MAX: u64 = (1 << SESSION_COUNTER_BITS) - 1;

/// The replicated part of a live session. The time of its last heartbeat is not replicated.
#[derive(Clone, Debug)]
pub struct Session {
    pub(in crate::tree) timeout_ms: u32,
    pub(in crate::tree) password: Password,
    pub(in crate::tree) owner: Option<Owner>,
    /// The address from which the session was opened or last resumed. Unknown before
    /// [`Feature::DeadPrograms`](crate::types::Feature::DeadPrograms).
    pub(in crate::tree) source: Option<IpAddr>,
    pub(super) ephemerals: PathSet,
}

impl Session {
    /// Returns the negotiated timeout.
    pub fn timeout_ms(&self) -> u32 {
        self.timeout_ms
    }

    /// Returns the secret with which a client proves that it owns the session.
    pub fn password(&self) -> &Password {
        &self.password
    }

    /// Returns the connection that may write on behalf of the session, or `None` if any connection
    /// may.
    pub fn owner(&self) -> Option<Owner> {
        self.owner
    }

    /// Returns the client's address, if it is known.
    pub fn source(&self) -> Option<IpAddr> {
        self.source
    }

    /// Iterates over the session's ephemeral znodes in path order.
    pub fn ephemerals(&self) -> impl Iterator<Item = &ZnodePath> {
        self.ephemerals.iter()
    }

    /// Returns the number of ephemeral znodes that the session owns.
    pub fn num_ephemerals(&self) -> usize {
        self.ephemerals.len()
    }
}

impl Store {
    /// Returns the live sessions by id.
    pub(in crate::tree) fn sessions(&self) -> &OrdMap<SessionId, Arc<Session>> {
        &self.sessions
    }

    /// Returns the number of sessions whose address is in `network`.
    pub(in crate::tree) fn sessions_from(&self, network: ClientNetwork) -> usize {
        self.sessions_by_network.get(&network).map_or(0, |count| *count)
    }

    /// Returns how many sessions can be open at once.
    pub(in crate::tree) fn sessions_max(&self) -> usize {
        self.sessions_max
    }

    /// Returns the session counter, which is the number of the most recent session.
    pub(in crate::tree) fn sessions_opened(&self) -> u64 {
        self.sessions_opened
    }

    /// Skips ahead to the session number `to`, unless the counter is already past it.
    pub(in crate::tree) fn raise_session_counter(&mut self, to: u64) {
        self.sessions_opened = self.sessions_opened.max(to);
    }

    /// Allocates the number for a new session. Fails with `QuotaExceeded` if there are too many
    /// sessions or the counter is exhausted.
    pub(in crate::tree) fn next_session_number(&mut self) -> Result<u64, Code> {
        if self.sessions.len() >= self.sessions_max || self.sessions_opened >= SESSIONS_OPENED_MAX {
            return Err(Code::QuotaExceeded);
        }

        self.sessions_opened += 1;
        Ok(self.sessions_opened)
    }

    /// Inserts a new session, which has no znodes and no known address.
    pub(in crate::tree) fn add_session(
        &mut self,
        id: SessionId,
        timeout_ms: u32,
        password: Password,
        owner: Option<Owner>,
    ) {
        debug_assert!(!self.sessions.contains_key(&id), "the id {id} must be unused");

        let ephemerals = PathSet::default();
        let session = Session { timeout_ms, password, owner, source: None, ephemerals };
        self.rolling_hash += digest::hash_session(id, &session);
        self.sessions.insert(id, Arc::new(session));
    }

    /// Applies `change` to a session, keeping the digest and the per-network counts up to date.
    /// Does nothing if the session does not exist.
    pub(in crate::tree) fn update_session(
        &mut self,
        id: SessionId,
        change: impl FnOnce(&mut Session),
    ) {
        let Some(slot) = self.sessions.get_mut(&id) else { return };
        let before = slot.source;

        self.rolling_hash -= digest::hash_session(id, slot);
        change(Arc::make_mut(slot));
        self.rolling_hash += digest::hash_session(id, slot);

        let after = slot.source;
        self.update_source_counts(before, after);
    }

    /// Removes a session, whose ephemeral znodes must already be deleted.
    pub(in crate::tree) fn remove_session(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.remove(&id) {
            debug_assert_eq!(session.ephemerals.len(), 0, "ephemerals go before their session");
            self.rolling_hash -= digest::hash_session(id, &session);
            self.update_source_counts(session.source, None);
        }
    }

    /// Updates the per-network session counts when a session's address changes from `before` to
    /// `after`.
    fn update_source_counts(&mut self, before: Option<IpAddr>, after: Option<IpAddr>) {
        if before == after {
            return;
        }

        if let Some(network) = before.map(ClientNetwork::from_ip) {
            let count = self.sessions_by_network.remove(&network);
            debug_assert!(count.is_some(), "a session with an address must have been counted");

            let remaining = count.map_or(0, |count| count - 1);
            if remaining > 0 {
                self.sessions_by_network.insert(network, remaining);
            }
        }

        if let Some(network) = after.map(ClientNetwork::from_ip) {
            *self.sessions_by_network.entry(network).or_default() += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::identity::address_identity;
    use crate::tree::Tree;
    use crate::tree::testing::via_snapshot;
    use crate::types::{Op, SessionId, Txn, TxnTime};

    #[test]
    fn one_address_gets_three_quarters_of_all_sessions() {
        let mut tree = Tree::with_session_limit(8).with_all_features();
        while !tree.is_session_share_used_up("10.0.0.1") {
            let authority = vec![address_identity([10, 0, 0, 1].into())];
            let op = Op::OpenSession { timeout_ms: 1_000, password: [0; 16], owner: None };
            tree.apply(TxnTime::default(), &Txn::new(SessionId::NONE, authority, op));
        }
        assert_eq!(tree.session_count(), 6);
        assert!(!tree.is_session_share_used_up("10.0.0.2"));
        assert_eq!(via_snapshot(&tree).store.sessions_by_network, tree.store.sessions_by_network);

        let sessions: Vec<SessionId> = tree.sessions().map(|(id, _)| id).collect();
        for session in sessions {
            tree.close_session(session, None).unwrap();
            assert!(!tree.is_session_share_used_up("10.0.0.1"), "one session was closed");
        }
        assert!(tree.store.sessions_by_network.is_empty());
    }
}
