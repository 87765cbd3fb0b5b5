//! For how long a node keeps trying to get a write into the log.
//!
//! A client that has given up goes on to write newer values through other nodes, and so does the
//! successor of a leader. If the old write arrived after those, it would undo them. The outbox
//! therefore sends a no-op in place of a write that is no longer valid.

use std::sync::{Arc, OnceLock};

use roost_core::limits::ABANDONED_WRITE_MS_MAX;
use roost_core::tree::{Guard, Tree};
use roost_core::types::{Op, Txn};

use crate::node::REQUEST_TIMEOUT;
use crate::node::time::MonotonicTime;

/// Set when a channel closes, to the time of its last write.
pub(crate) type ChannelEnd = Arc<OnceLock<MonotonicTime>>;

/// The condition under which a write may still be sent to the leader.
pub(crate) enum Validity {
    /// The write cannot undo anything, however late it is.
    Always,
    /// The leader has decided on the write in this term.
    InTerm(u64),
    /// A caller has been waiting for the result since this time.
    WhileAwaited(MonotonicTime),
    /// The write belongs to a channel. All of the channel's writes become invalid at the same
    /// moment, so that none is applied after an earlier one was left out.
    WhileOpen(ChannelEnd),
}

impl Validity {
    /// Returns the validity of `request`, which is `default` for most writes. Removes its
    /// [`Guard::Term`], if it has one.
    pub(crate) fn take_from(request: &mut Txn, tree: &Tree, default: Validity) -> Validity {
        for (index, entry) in request.authority.iter().enumerate() {
            if let Some(Guard::Term(term)) = Guard::from_entry(entry) {
                request.authority.remove(index);
                return Validity::InTerm(term);
            }
        }

        let is_harmless = match &request.op {
            // A client never returns to a session that it has closed. It can, however, grant a
            // lease with the same id again, or register again in a session that roost keeps for it.
            Op::CloseSession { session, .. } => {
                !session.is_lease() && !tree.is_managed_session(*session)
            }
            // A no-op can carry a line of the audit log.
            op => *op == Op::NOOP && request.idempotency_key.is_none(),
        };
        if is_harmless { Validity::Always } else { default }
    }

    /// Returns whether the write may be sent to the leader of `term`. `is_awaited` says whether its
    /// caller still waits for the result.
    pub(crate) fn holds(&self, now: MonotonicTime, term: u64, is_awaited: bool) -> bool {
        // A client may send a write and leave without waiting for the response.
        let is_recent = |since: &MonotonicTime| now.ms_since(*since) < ABANDONED_WRITE_MS_MAX;

        match self {
            Validity::Always => true,
            Validity::InTerm(own_term) => term <= *own_term,
            Validity::WhileAwaited(since) => {
                // After a pause of the process, the caller may not have seen its timeout yet.
                let has_timed_out = u128::from(now.ms_since(*since)) >= REQUEST_TIMEOUT.as_millis();
                is_recent(since) || (is_awaited && !has_timed_out)
            }
            Validity::WhileOpen(end) => end.get().is_none_or(is_recent),
        }
    }
}
