//! Predicts whether a batch would hold up the state machine's thread for too long.

use std::time::Duration;

use roost_core::tree::Tree;
use roost_core::types::{KeyRequest, Op, Txn};

use super::ApplySink;

/// If a batch deletes more ephemeral znodes than this, the thread's other tasks, such as
/// heartbeats, move to another thread while it is applied.
const INLINE_DELETIONS_MAX: usize = 1_000;
/// The same happens if a batch is expected to take longer than this. On a node that is short of
/// CPU time, an ordinary batch can take as long as an election timeout.
const INLINE_DURATION_MAX: Duration = Duration::from_millis(20);

/// Returns whether applying `txns` to `tree` may take long.
pub(super) fn is_slow(tree: &Tree, txns: &[Txn], sink: &dyn ApplySink) -> bool {
    count_closing_ephemerals(tree, txns) > INLINE_DELETIONS_MAX
        || txns.iter().any(deletes_ranges)
        || sink.expected_duration() > INLINE_DURATION_MAX
}

/// Counts the ephemeral znodes of the sessions that `txns` close or expire.
fn count_closing_ephemerals(tree: &Tree, txns: &[Txn]) -> usize {
    let ended = |txn: &Txn| match txn.op {
        Op::CloseSession { session, .. }
        | Op::ExpireSession { session, .. }
        | Op::Expire { session, .. } => tree.session(session),
        _ => None,
    };
    txns.iter().filter_map(ended).map(|session| session.num_ephemerals()).sum()
}

/// Returns whether `txn` is an etcd range delete or works on a prefix of Consul's keys. Both can
/// take a long time.
fn deletes_ranges(txn: &Txn) -> bool {
    if let Op::ConsulKeys(operations) = &txn.op {
        return operations.iter().any(|operation| operation.verb.takes_prefix());
    }

    let is_range = |request: &KeyRequest| matches!(request, KeyRequest::Delete { range, .. } if !range.end.is_empty());
    matches!(&txn.op, Op::Keys(keys) if keys.has_request(is_range))
}
