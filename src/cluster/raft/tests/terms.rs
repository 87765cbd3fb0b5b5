//! Tests that a leader's decision is only applied in the term in which it was made.
//!
//! A current node never sends such a decision to a later leader, so no test of a whole cluster
//! depends on this rule. The logs of earlier releases do, and so do their nodes during an upgrade.

use roost_core::types::{Op, SessionId, Silence, Txn, TxnTime};

use crate::node::testing::with_session;
use crate::raft::apply_txn;

const LEADERS_TERM: u64 = 3;

/// Returns whether a session outlives its `expiry` in a log entry of `entry_term`.
fn survives(expiry: fn(SessionId) -> Op, entry_term: u64) -> bool {
    let (mut tree, session) = with_session();
    let mut txn = Txn::new(SessionId::NONE, Vec::new(), expiry(session));

    apply_txn(&mut tree, entry_term, TxnTime::default(), &mut txn);
    tree.session(session).is_some()
}

#[test]
fn an_expiry_has_no_effect_in_a_later_term() {
    let expiries: [fn(SessionId) -> Op; 2] = [
        |session| Op::ExpireSession { session, unless_moved_from: None, term: LEADERS_TERM },
        |session| Op::Expire {
            session,
            unless_moved_from: None,
            why: Silence::Silent,
            term: Some(LEADERS_TERM),
        },
    ];

    for expiry in expiries {
        assert!(!survives(expiry, LEADERS_TERM));
        assert!(survives(expiry, LEADERS_TERM + 1));
    }
}
