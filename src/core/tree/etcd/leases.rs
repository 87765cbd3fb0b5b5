//! Leases: sessions that no connection owns, and whose ids a client may choose.

use crate::tree::Tree;
use crate::types::{Code, Password, Reply, SESSION_COUNTER_BITS, SessionId};

/// A marker in the lease ids that the tree assigns, which ensures that their hex form contains a
/// letter.
///
/// Election keys end with the lease id in hex, and go-zero instance keys end with it in decimal.
/// The letter tells the two apart.
const ASSIGNED_LEASE_MARKER: u64 = 0xa << SESSION_COUNTER_BITS;

impl Tree {
    /// See [`Op::Grant`](crate::types::Op::Grant).
    pub(in crate::tree) fn grant(
        &mut self,
        mut lease: SessionId,
        timeout_ms: u32,
        password: Password,
    ) -> Result<Reply, Code> {
        if !lease.is_none() && !lease.is_lease() {
            return Err(Code::BadArguments);
        }
        if self.store.sessions().contains_key(&lease) {
            return Err(Code::NodeExists);
        }

        let number = self.store.next_session_number()?;
        if lease.is_none() {
            lease = SessionId(ASSIGNED_LEASE_MARKER | number);
            // Skip ids that clients have already chosen for their own leases.
            while self.store.sessions().contains_key(&lease) {
                lease = SessionId(ASSIGNED_LEASE_MARKER | self.store.next_session_number()?);
            }
        }

        debug_assert!(lease.is_lease(), "{lease} must not look like the session of a node");
        self.store.add_session(lease, timeout_ms, password, None);
        Ok(Reply::Session { session: lease, timeout_ms })
    }
}
