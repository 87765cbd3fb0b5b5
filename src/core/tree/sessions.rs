use core::net::IpAddr;

use super::Tree;
use super::path_set::PathSet;
use super::restore::AWAITING;
use crate::identity::{ClientNetwork, address_of};
use crate::limits::ADDRESS_SHARE;
use crate::types::{
    Code, Failure, Feature, NodeId, Owner, Password, Reply, SESSION_COUNTER_BITS, SESSION_NODE_AT,
    SessionId, Txn, ZnodePath,
};

/// Part of the leases that the tree chooses. So their hexadecimal form has a letter, and candidates of an election, whose keys end with it, look
/// different from instances of go-zero, whose keys end with the decimal form.
const CHOSEN_LEASE: u64 = 0xa << SESSION_COUNTER_BITS;
/// The greatest value of the counter.
pub(super) const SESSIONS_OPENED_MAX: u64 = (1 << SESSION_COUNTER_BITS) - 1;

/// Clusters that are created 1 ms apart start their session counters this far apart. No cluster
/// opens sessions that fast, so it never reaches the ids of a cluster that was created later.
const SESSION_NUMBERS_PER_MS: u64 = 256;
/// The first session number stays below this, whatever the clock says. That leaves room to count,
/// and keeps clear of restored clusters, which continue at the time in µs since 1970.
const FIRST_SESSION_NUMBER_MAX: u64 = 1 << 50;

/// The replicated part of a live session. The time of its last sign of life is not replicated.
#[derive(Clone, Debug)]
pub struct Session {
    pub(super) timeout_ms: u32,
    pub(super) password: Password,
    pub(super) owner: Option<Owner>,
    /// The address from which it was opened, or from which its client came back last. Unknown before [`Feature::DeadPrograms`].
    pub(super) source: Option<IpAddr>,
    pub(super) ephemerals: PathSet,
}

impl Session {
    /// Returns the negotiated timeout.
    pub fn timeout_ms(&self) -> u32 {
        self.timeout_ms
    }

    /// Returns the secret that proves the ownership of the session.
    pub fn password(&self) -> &Password {
        &self.password
    }

    /// Returns the connection that may write for the session. `None` if all may.
    pub fn owner(&self) -> Option<Owner> {
        self.owner
    }

    /// Returns the address of its client. `None` if it is unknown.
    pub fn source(&self) -> Option<IpAddr> {
        self.source
    }

    /// Yields the paths of its ephemeral znodes, in path order.
    pub fn ephemerals(&self) -> impl Iterator<Item = &ZnodePath> {
        self.ephemerals.iter()
    }

    /// Returns the number of its ephemeral znodes.
    pub fn num_ephemerals(&self) -> usize {
        self.ephemerals.len()
    }
}

impl Tree {
    /// Checks that a transaction may act for its session: the session is alive, and belongs to no other connection.
    pub(super) fn check_session(&self, id: SessionId, owner: Option<Owner>) -> Result<(), Code> {
        if id.is_none() {
            return Ok(());
        }
        let session = self.sessions.get(&id).ok_or(Code::SessionExpired)?;
        Code::SessionMoved.unless(session.owner.is_none() || session.owner == owner)
    }

    pub(super) fn open_session(
        &mut self,
        node: NodeId,
        timeout_ms: u32,
        password: Password,
        owner: Option<Owner>,
    ) -> Result<Reply, Code> {
        let session = SessionId(high_byte(node) << SESSION_NODE_AT | self.next_session()?);
        Ok(self.add_session(session, timeout_ms, password, owner))
    }

    /// See [`Op::Grant`](crate::types::Op::Grant).
    pub(super) fn grant(
        &mut self,
        mut lease: SessionId,
        timeout_ms: u32,
        password: Password,
    ) -> Result<Reply, Code> {
        Code::BadArguments.unless(lease.is_none() || lease.is_lease())?;
        Code::NodeExists.unless(!self.sessions.contains_key(&lease))?;
        let number = self.next_session()?;
        if lease.is_none() {
            lease = SessionId(CHOSEN_LEASE | number);
            // Clients may have chosen the next numbers.
            while self.sessions.contains_key(&lease) {
                lease = SessionId(CHOSEN_LEASE | self.next_session()?);
            }
        }
        Ok(self.add_session(lease, timeout_ms, password, None))
    }

    /// Moves the session counter to a value that other clusters do not use. A lease has no password,
    /// so a client that outlives its cluster would otherwise renew or revoke somebody else's lease.
    pub(super) fn seed_session_numbers(&mut self) {
        let seed =
            self.time.wall_ms.wrapping_mul(SESSION_NUMBERS_PER_MS) % FIRST_SESSION_NUMBER_MAX;
        self.sessions_opened = self.sessions_opened.max(seed);
    }

    /// Returns the number of a new session. Error: there are too many.
    fn next_session(&mut self) -> Result<u64, Code> {
        let has_room = self.sessions.len() < self.sessions_max;
        Code::QuotaExceeded.unless(has_room && self.sessions_opened < SESSIONS_OPENED_MAX)?;
        self.sessions_opened += 1;
        Ok(self.sessions_opened)
    }

    fn add_session(
        &mut self,
        session: SessionId,
        timeout_ms: u32,
        password: Password,
        owner: Option<Owner>,
    ) -> Reply {
        let ephemerals = PathSet::default();
        let record = Session { timeout_ms, password, owner, source: None, ephemerals };
        self.put_session(session, record);
        Reply::Session { session, timeout_ms }
    }

    /// Returns the node at which the client of a session was last, as far as the tree knows: the node of its connection, or else the one that
    /// has opened the session. `None` if that is unknown.
    pub fn node_of(&self, session: SessionId) -> Option<NodeId> {
        if let Some(owner) = self.session(session).and_then(Session::owner) {
            return Some(owner.node).filter(|node| *node != AWAITING);
        }
        let byte = session.0 >> SESSION_NODE_AT;
        // Two nodes use each of these.
        (!session.is_lease() && ![0x7f, 0xfe].contains(&byte)).then_some(byte)
    }

    pub(super) fn attach_session(
        &mut self,
        session: SessionId,
        password: &Password,
        owner: Option<Owner>,
        timeout_ms: u32,
    ) -> Result<Reply, Code> {
        let known = self.sessions.get(&session).ok_or(Code::SessionExpired)?;
        // Compares all bytes, so that the time does not reveal the first difference.
        let difference = known.password.iter().zip(password).fold(0, |sum, (a, b)| sum | (a ^ b));
        Code::SessionExpired.unless(difference == 0)?;
        self.update_session(session, |session| {
            session.owner = owner;
            session.timeout_ms = timeout_ms;
        });
        self.forget_suspect(session);
        self.revive(session);
        Ok(Reply::Session { session, timeout_ms })
    }

    /// Notes the address of the client that has opened a session or attached to it, or that writes for one with an unknown address.
    pub(super) fn note_source(&mut self, txn: &Txn, result: &Result<Reply, Failure>) {
        if !self.has(Feature::DeadPrograms) {
            return;
        }
        let first = match result {
            Ok(Reply::Multi(replies)) => replies.first(),
            Ok(reply) => Some(reply),
            Err(_) => None,
        };
        let session = match first {
            Some(Reply::Session { session, .. }) => *session,
            _ if self.session(txn.session).is_some_and(|it| it.source.is_none()) => txn.session,
            _ => return,
        };
        if let Ok(source) = address_of(&txn.authority).parse::<IpAddr>()
            && self.session(session).is_some_and(|it| it.source != Some(source))
        {
            self.update_session(session, |session| session.source = Some(source));
        }
    }

    /// Updates the numbers of sessions when one comes from another address.
    pub(super) fn follow_source(&mut self, before: Option<IpAddr>, after: Option<IpAddr>) {
        if before == after {
            return;
        }
        if let Some(site) = before.map(ClientNetwork::of) {
            let left = self.sessions_by_site.remove(&site).map_or(0, |count| count - 1);
            if left > 0 {
                self.sessions_by_site.insert(site, left);
            }
        }
        if let Some(site) = after.map(ClientNetwork::of) {
            *self.sessions_by_site.entry(site).or_default() += 1;
        }
    }

    /// Returns whether the clients at an address have as many sessions as one address can have, while others are free.
    pub fn has_share_of_sessions(&self, address: &str) -> bool {
        let own = self.sessions_by_site.get(&ClientNetwork::named(address)).map_or(0, |own| *own);
        let free = self.sessions_max.saturating_sub(self.sessions.len());
        free > 0 && own >= free.saturating_mul(ADDRESS_SHARE)
    }

    /// Ends a session and deletes its ephemeral znodes in path order, all with one zxid. The keys of a lease are in their own order.
    pub(super) fn close_session(
        &mut self,
        id: SessionId,
        unless_moved_from: Option<Option<Owner>>,
    ) -> Result<Reply, Code> {
        let session = self.sessions.get(&id).ok_or(Code::SessionExpired)?;
        Code::SessionMoved.unless(unless_moved_from.is_none_or(|seen| seen == session.owner))?;
        let mut doomed: Vec<ZnodePath> = session.ephemerals().cloned().collect();
        if id.is_lease() {
            doomed.sort_by_cached_key(ZnodePath::key);
        }
        for path in &doomed {
            self.unlink(path);
        }
        self.remove_session(id);
        self.forget_suspect(id);
        Ok(Reply::Removed { znodes: doomed.len() as u32 })
    }
}

/// Returns the high byte of the session ids of a node. 0, 0x80 and 0xff are reserved: these nodes use the byte of a neighbour.
fn high_byte(node: NodeId) -> u64 {
    match node as u8 {
        0 => 1,
        0x80 => 0x7f,
        0xff => 0xfe,
        byte => u64::from(byte),
    }
}

#[cfg(test)]
mod tests {
    use super::high_byte;
    use crate::identity::of_address;
    use crate::tree::Tree;
    use crate::tree::testing::loaded;
    use crate::types::{
        Code, Feature, FeatureLevel, Op, Owner, Reply, Requirement, SessionId, Txn, TxnTime,
    };

    #[test]
    fn so_many_sessions_are_open_at_once_and_no_more() {
        let mut tree = Tree::with_room_for(2);
        let mut open = || tree.open_session(1, 1_000, [0; 16], None);
        let Ok(Reply::Session { session, .. }) = open() else { panic!("there is room") };
        assert!(open().is_ok());
        assert_eq!(open(), Err(Code::QuotaExceeded));
        tree.close_session(session, None).unwrap();
        assert!(tree.open_session(1, 1_000, [0; 16], None).is_ok(), "one has gone");
    }

    #[test]
    fn one_address_gets_three_quarters_of_all_sessions() {
        let mut tree = Tree::with_room_for(8).with_all_features();
        while !tree.has_share_of_sessions("10.0.0.1") {
            let authority = vec![of_address([10, 0, 0, 1].into())];
            let op = Op::OpenSession { timeout_ms: 1_000, password: [0; 16], owner: None };
            tree.apply(TxnTime::default(), &Txn::new(SessionId::NONE, authority, op));
        }
        assert_eq!(tree.session_count(), 6);
        assert!(!tree.has_share_of_sessions("10.0.0.2"));
        assert_eq!(loaded(&tree).sessions_by_site, tree.sessions_by_site);
        let sessions: Vec<SessionId> = tree.sessions().map(|(id, _)| id).collect();
        for session in sessions {
            tree.close_session(session, None).unwrap();
            assert!(!tree.has_share_of_sessions("10.0.0.1"), "one has gone");
        }
        assert!(tree.sessions_by_site.is_empty());
    }

    #[test]
    fn a_client_was_last_where_it_is_connected_or_has_opened_its_session() {
        let mut tree = Tree::new();
        let session = |reply: Result<Reply, Code>| match reply {
            Ok(Reply::Session { session, .. }) => session,
            refused => panic!("{refused:?}"),
        };
        for node in 1..=255 {
            let opened = session(tree.open_session(node, 1_000, [0; 16], None));
            assert!(tree.node_of(opened).is_none_or(|found| found == node), "{node}");
        }
        let moved = session(tree.open_session(3, 1_000, [0; 16], None));
        assert_eq!(tree.node_of(moved), Some(3));
        let owner = Some(Owner { node: 2, generation: 1 });
        tree.attach_session(moved, &[0; 16], owner, 1_000).unwrap();
        assert_eq!(tree.node_of(moved), Some(2));
        let lease = session(tree.grant(SessionId::NONE, 1_000, [0; 16]));
        assert_eq!(tree.node_of(lease), None, "any node can have granted it");
    }

    /// Returns the first lease and the first session of a cluster that is created at `wall_ms`.
    fn first_ids(wall_ms: u64, level: FeatureLevel) -> [SessionId; 2] {
        let mut tree = Tree::new();
        let raise = Op::RaiseLevel { to: Requirement::of(level).unwrap(), term: 1 };
        let time = TxnTime { wall_ms, cluster_ms: 0 };
        tree.apply(time, &Txn::new(SessionId::NONE, Vec::new(), raise));

        let lease = tree.grant(SessionId::NONE, 1_000, [0; 16]);
        let session = tree.open_session(1, 1_000, [0; 16], None);
        assert_eq!(loaded(&tree).digest(), tree.digest());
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
