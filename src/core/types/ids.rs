use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The permanent id of a cluster member. A node that loses its disk rejoins with a new id.
pub type NodeId = u64;

/// The position of a transaction in the total order. This is not the Raft log index.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Zxid(pub u64);

impl Zxid {
    /// Returns the zxid that follows this one.
    pub fn next(self) -> Zxid {
        Zxid(self.0 + 1)
    }
}

impl fmt::Display for Zxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Identifies a session or an etcd lease. 0 means "no session".
///
/// A session id consists of one byte for the node that opened the session, four zero bits and a
/// replicated counter. The high byte is never 0x80 or 0xff, because ZooKeeper reserves those values
/// in `ephemeralOwner`. All other ids are etcd leases, for which clients can choose any positive
/// number.
///
/// The text form is `0x` followed by 16 hex digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId(pub u64);

/// The width of the counter in a session id. After a restore, the counter continues from the number
/// of microseconds since the Unix epoch, which still fits.
pub(crate) const SESSION_COUNTER_BITS: u32 = 52;
/// The bit position of the node id within a session id.
pub(crate) const SESSION_NODE_SHIFT: u32 = 56;
/// The bits to flip in a client-chosen lease number that would otherwise look like the id of a
/// regular session.
const LEASE_REMAP_MASK: u64 = 0xff << SESSION_NODE_SHIFT | 1 << SESSION_COUNTER_BITS;

impl SessionId {
    /// The absence of a session.
    pub const NONE: SessionId = SessionId(0);

    /// Returns whether this is [`SessionId::NONE`].
    pub fn is_none(self) -> bool {
        self.0 == 0
    }

    /// Returns whether this is the id of a lease.
    pub fn is_lease(self) -> bool {
        let is_node_session =
            self.0 >> SESSION_NODE_SHIFT != 0 && self.0 >> SESSION_COUNTER_BITS & 0xf == 0;
        !self.is_none() && !is_node_session
    }

    /// Converts an etcd lease number to a session id. A negative number maps to an id that never
    /// exists.
    pub fn from_lease(number: i64) -> SessionId {
        match u64::try_from(number) {
            Ok(id) if id == 0 || SessionId(id).is_lease() => SessionId(id),
            Ok(id) => SessionId(id ^ LEASE_REMAP_MASK),
            // No session has this id, because the counter starts at 1.
            Err(_) => SessionId(1 << SESSION_NODE_SHIFT),
        }
    }

    /// Returns the lease number that etcd clients see for this id.
    pub fn lease_number(self) -> i64 {
        let is_remapped = self.is_lease() && i64::try_from(self.0).is_err();
        let number = if is_remapped { self.0 ^ LEASE_REMAP_MASK } else { self.0 };
        number as i64
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0x{:016x}", self.0)
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for SessionId {
    type Err = String;

    /// Parses `0x` and up to 16 hex digits.
    fn from_str(text: &str) -> Result<SessionId, String> {
        text.strip_prefix("0x")
            .and_then(|hex| u64::from_str_radix(hex, 16).ok())
            .map(SessionId)
            .ok_or_else(|| format!("{text:?} is not a session id: expected 0x and hex digits"))
    }
}

/// The node through which a transaction entered the cluster, and the transaction's position in that
/// node's sequence. The tree applies each node's transactions in order and exactly once.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Origin {
    /// The node that received the client's request.
    pub node: NodeId,
    /// A durable counter that increases every time the node starts.
    pub incarnation: u64,
    /// The sequence number of the transaction within the incarnation, starting at 1.
    pub seq: u64,
}

/// The connection that may write on behalf of a session. Writes over an earlier connection are
/// rejected with [`SessionMoved`](super::Code::SessionMoved).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Owner {
    /// The node that holds the connection.
    pub node: NodeId,
    /// Distinguishes the node's connections, across all of its incarnations.
    pub generation: u64,
}

/// An order-independent hash of the whole replicated state at one zxid. It is equal on all nodes
/// that have applied the same log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Digest(pub u64);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_numbers_round_trip_and_never_collide_with_sessions() {
        let numbers = [1, 77, 1 << 52, 1 << 56, 7_587_870_094_321_234_567, i64::MAX];
        let edge_cases =
            (56..63).flat_map(|bit| [(1 << bit) - 1, (1 << bit) + 1, (1 << bit) + (9 << 52)]);
        for number in numbers.into_iter().chain(edge_cases) {
            let lease = SessionId::from_lease(number);
            assert!(lease.is_lease() && lease.lease_number() == number, "{number:#x}: {lease}");
            assert_ne!(lease.0 >> SESSION_NODE_SHIFT, 0xff, "ZooKeeper clients would see a TTL");
        }
        assert!(SessionId::from_lease(0).is_none());

        for node in 1..=255 {
            let session = SessionId(node << SESSION_NODE_SHIFT | 1_790_000_000_000_000);
            assert!(!session.is_lease(), "{session}");
        }

        for number in [-1, i64::MIN, i64::MIN + 1] {
            assert!(!SessionId::from_lease(number).is_lease(), "{number}");
        }
    }
}
