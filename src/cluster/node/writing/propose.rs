//! Writes that the leader initiates itself, such as session expiries.

use roost_core::identity::superuser;
use roost_core::types::{AclId, Op, SessionId, Txn};

use crate::node::Node;
use crate::node::apply::outbox::Waiter;
use crate::raft::Leadership;

/// Returns the current term if this node is the leader and has applied all entries from earlier
/// terms. Until then, it does not know all sessions.
pub(crate) fn leading_term(node: &Node) -> Option<u64> {
    let Leadership { term, leader } = node.leadership();
    let is_leading = leader == Some(node.id()) && node.consensus().applied_term() == Some(term);
    is_leading.then_some(term)
}

/// Like [`leading_term`], but also requires that a quorum has acknowledged this leader within the
/// lease.
pub(crate) fn confirmed_term(node: &Node) -> Option<u64> {
    let age_ms = node.consensus().quorum_ack_age_ms()?;
    leading_term(node).filter(|_| age_ms <= node.cluster().lease_ms())
}

/// Proposes `op` without waiting for the result. If it is lost or rejected, a later tick proposes
/// it again.
pub(crate) fn propose(node: &Node, op: Op) {
    propose_as(node, Vec::new(), op);
}

/// Like [`propose`], but bypasses ACLs.
pub(crate) fn propose_as_super(node: &Node, op: Op) {
    propose_as(node, vec![superuser()], op);
}

fn propose_as(node: &Node, authority: Vec<AclId>, op: Op) {
    let mut request = Txn::new(SessionId::NONE, authority, op);
    let (ignored, _) = tokio::sync::oneshot::channel();
    if let Err(err) = node.enqueue(&mut request, Waiter::Once(ignored)) {
        tracing::debug!(%err, "postponing an internal write to a later tick");
    }
}
