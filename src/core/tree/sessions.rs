//! Opens, resumes, expires and closes sessions.

use core::net::IpAddr;

use subtle::ConstantTimeEq;

use super::snapshot::restore::AWAITING;
use super::{Session, Tree};
use crate::identity::{ClientNetwork, client_address};
use crate::limits::is_within_share;
use crate::types::{
    Code, Failure, Feature, NodeId, Owner, Password, Reply, SESSION_NODE_SHIFT, SessionId, Silence,
    Txn,
};
/// Clusters that are created 1 ms apart start their session counters this far apart. No cluster
/// opens sessions that fast, so it never reaches the ids of a cluster that was created later.
const SESSION_NUMBERS_PER_MS: u64 = 256;
/// The upper bound for the first session number, regardless of the clock. It leaves room for the
/// counter to grow, and stays clear of restored clusters, which continue from the time in
/// microseconds since the Unix epoch.
const FIRST_SESSION_NUMBER_MAX: u64 = 1 << 50;

impl Tree {
    /// Checks that a transaction may act for session `id`. The session must be alive and must not
    /// be owned by a connection other than `owner`.
    pub(super) fn check_session(&self, id: SessionId, owner: Option<Owner>) -> Result<(), Code> {
        if id.is_none() {
            return Ok(());
        }

        let session = self.store.sessions().get(&id).ok_or(Code::SessionExpired)?;
        if session.owner.is_some() && session.owner != owner {
            return Err(Code::SessionMoved);
        }
        Ok(())
    }

    /// Opens a session with a new id, whose high byte identifies `node`.
    pub(super) fn open_session(
        &mut self,
        node: NodeId,
        timeout_ms: u32,
        password: Password,
        owner: Option<Owner>,
    ) -> Result<Reply, Code> {
        let session =
            SessionId(high_byte(node) << SESSION_NODE_SHIFT | self.store.next_session_number()?);
        debug_assert!(!session.is_lease(), "{session} must not look like a lease");

        self.store.add_session(session, timeout_ms, password, owner);
        Ok(Reply::Session { session, timeout_ms })
    }

    /// Advances the session counter to a range that other clusters do not use.
    ///
    /// A lease has no password, so a client that outlives its cluster could otherwise renew or
    /// revoke another client's lease.
    pub(super) fn seed_session_numbers(&mut self) {
        let seed = self.wall_ms().wrapping_mul(SESSION_NUMBERS_PER_MS) % FIRST_SESSION_NUMBER_MAX;
        self.store.raise_session_counter(seed);
    }

    /// Returns the node that the client of `session` last used, as far as the tree knows. This is
    /// the node of the owning connection, or else the node that opened the session.
    pub fn node_of(&self, session: SessionId) -> Option<NodeId> {
        if let Some(owner) = self.session(session).and_then(Session::owner) {
            return Some(owner.node).filter(|node| *node != AWAITING);
        }

        let byte = session.0 >> SESSION_NODE_SHIFT;
        // These two values are ambiguous, because several nodes share them. See `high_byte`.
        (!session.is_lease() && ![0x7f, 0xfe].contains(&byte)).then_some(byte)
    }

    /// Moves a session to `owner`. A wrong password fails with
    /// `SessionExpired`, like an unknown session.
    pub(super) fn attach_session(
        &mut self,
        session: SessionId,
        password: &Password,
        owner: Option<Owner>,
        timeout_ms: u32,
    ) -> Result<Reply, Code> {
        let existing = self.store.sessions().get(&session).ok_or(Code::SessionExpired)?;

        // Compare in constant time, so that the timing does not reveal the first wrong byte.
        if !bool::from(existing.password.ct_eq(password)) {
            return Err(Code::SessionExpired);
        }

        self.store.update_session(session, |session| {
            session.owner = owner;
            session.timeout_ms = timeout_ms;
        });
        self.after_attach(session);
        Ok(Reply::Session { session, timeout_ms })
    }

    /// Records the client's address when it opens or resumes a session, or when it writes to a
    /// session whose address is still unknown.
    pub(super) fn record_source(&mut self, txn: &Txn, result: &Result<Reply, Failure>) {
        if !self.has(Feature::DeadPrograms) {
            return;
        }

        let first_reply = match result {
            Ok(Reply::Multi(replies)) => replies.first(),
            Ok(reply) => Some(reply),
            Err(_) => None,
        };
        let session = match first_reply {
            Some(Reply::Session { session, .. }) => *session,
            _ if self.session(txn.session).is_some_and(|state| state.source.is_none()) => {
                txn.session
            }
            _ => return,
        };

        if let Ok(source) = client_address(&txn.authority).parse::<IpAddr>()
            && self.session(session).is_some_and(|state| state.source != Some(source))
        {
            self.store.update_session(session, |session| session.source = Some(source));
        }
    }

    /// Returns the number of sessions that were opened or last resumed from `network`.
    pub fn sessions_from(&self, network: ClientNetwork) -> usize {
        self.store.sessions_from(network)
    }

    /// Returns whether the clients at `address` have used up their share of the sessions, although
    /// the overall limit has not been reached.
    pub fn is_session_share_used_up(&self, address: &str) -> bool {
        let used = self.sessions_from(ClientNetwork::parse_lossy(address));
        let sessions_max = self.store.sessions_max();
        let free = sessions_max.saturating_sub(self.session_count());
        free > 0 && !is_within_share(used + 1, free, sessions_max)
    }

    /// Closes a session that has timed out, unless another part of the tree holds it. See
    /// [`Op::Expire`](crate::types::Op::Expire).
    pub(super) fn expire_session(
        &mut self,
        id: SessionId,
        unless_moved_from: Option<Owner>,
        reason: Silence,
    ) -> Result<Reply, Code> {
        let session = self.store.sessions().get(&id).ok_or(Code::SessionExpired)?;
        if session.owner != unless_moved_from {
            return Err(Code::SessionMoved);
        }

        if let Some(for_ms) = self.before_expiry(id, reason)? {
            return Ok(Reply::Held { for_ms });
        }

        let first_event = self.store.events().len();
        let reply = self.close_session(id, None)?;
        if !matches!(reason, Silence::Refused | Silence::Confirmed) {
            self.store.mark_events_silent(first_event);
        }

        Ok(reply)
    }

    /// Closes a session and deletes its ephemeral znodes, all under one zxid. The znodes are
    /// deleted in path order, or in key order for a lease.
    pub(super) fn close_session(
        &mut self,
        id: SessionId,
        unless_moved_from: Option<Option<Owner>>,
    ) -> Result<Reply, Code> {
        let session = self.store.sessions().get(&id).ok_or(Code::SessionExpired)?;
        if unless_moved_from.is_some_and(|expected| expected != session.owner) {
            return Err(Code::SessionMoved);
        }

        self.before_session_end(id);

        let paths = self.ephemerals_to_delete(id);
        for path in &paths {
            self.unlink(path);
        }

        self.store.remove_session(id);
        self.after_session_end(id);
        Ok(Reply::Removed { znodes: paths.len() as u32 })
    }
}

/// Returns the high byte of the session ids that `node` opens. The values 0, 0x80 and 0xff are
/// reserved, so those nodes share the byte of a neighbor, and so do nodes whose ids exceed a byte.
fn high_byte(node: NodeId) -> u64 {
    match u8::try_from(node).unwrap_or(u8::MAX) {
        0 => 1,
        0x80 => 0x7f,
        0xff => 0xfe,
        byte => u64::from(byte),
    }
}

#[cfg(test)]
mod tests {
    use super::high_byte;
    use crate::tree::Tree;
    use crate::tree::testing::via_snapshot;
    use crate::types::{
        Code, Feature, FeatureLevel, Op, Owner, Reply, Requirement, SessionId, Txn, TxnTime,
    };

    #[test]
    fn the_number_of_open_sessions_is_limited() {
        let mut tree = Tree::with_session_limit(2);
        let mut open = || tree.open_session(1, 1_000, [0; 16], None);
        let Ok(Reply::Session { session, .. }) = open() else {
            panic!("expected capacity for another session")
        };
        assert!(open().is_ok());
        assert_eq!(open(), Err(Code::QuotaExceeded));

        tree.close_session(session, None).unwrap();
        assert!(tree.open_session(1, 1_000, [0; 16], None).is_ok(), "one session was closed");
    }

    #[test]
    fn node_of_is_the_owner_or_else_the_opening_node() {
        let mut tree = Tree::new();
        let session = |reply: Result<Reply, Code>| match reply {
            Ok(Reply::Session { session, .. }) => session,
            rejected => panic!("{rejected:?}"),
        };

        for node in 1..=600 {
            let opened = session(tree.open_session(node, 1_000, [0; 16], None));
            assert!(tree.node_of(opened).is_none_or(|found| found == node), "{node}");
        }

        let moved = session(tree.open_session(3, 1_000, [0; 16], None));
        assert_eq!(tree.node_of(moved), Some(3));
        let owner = Some(Owner { node: 2, generation: 1 });
        tree.attach_session(moved, &[0; 16], owner, 1_000).unwrap();
        assert_eq!(tree.node_of(moved), Some(2));

        let lease = session(tree.grant(SessionId::NONE, 1_000, [0; 16]));
        assert_eq!(tree.node_of(lease), None, "any node could have granted the lease");
    }

    /// Returns the first lease and the first session of a cluster that is created at `wall_ms`.
    fn first_ids(wall_ms: u64, level: FeatureLevel) -> [SessionId; 2] {
        let mut tree = Tree::new();
        let raise = Op::RaiseLevel { to: Requirement::for_level(level).unwrap(), term: 1 };
        let time = TxnTime { wall_ms, cluster_ms: 0 };
        tree.apply(time, &Txn::new(SessionId::NONE, Vec::new(), raise));

        let lease = tree.grant(SessionId::NONE, 1_000, [0; 16]);
        let session = tree.open_session(1, 1_000, [0; 16], None);
        assert_eq!(via_snapshot(&tree).digest(), tree.digest());
        [lease, session].map(|reply| match reply {
            Ok(Reply::Session { session, .. }) => session,
            rejected => panic!("{rejected:?}"),
        })
    }

    #[test]
    fn a_rebuilt_cluster_does_not_reuse_ids() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let level = Feature::UniqueSessionIds.level();

        let before = first_ids(NOW_MS, level);
        let after = first_ids(NOW_MS + 1_000, level);
        assert!(before.iter().zip(after).all(|(old, new)| new.0 > old.0 + 100_000));

        for wall_ms in [0, NOW_MS, u64::MAX] {
            let [lease, session] = first_ids(wall_ms, level);
            assert!(lease.is_lease() && !session.is_lease());
            assert!(format!("{:x}", lease.lease_number()).starts_with('a'));
        }

        // Nodes of the previous version count from 1.
        assert_eq!(first_ids(NOW_MS, level - 1), first_ids(0, level - 1));
    }

    #[test]
    fn no_node_hands_out_a_reserved_high_byte() {
        for node in 0..=1000 {
            assert!(!matches!(high_byte(node), 0 | 0x80 | 0xff));
            assert!(high_byte(node) <= 0xff);
        }
    }
}
