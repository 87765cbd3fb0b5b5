//! Registers in a new session before
//! [`Feature::SessionInMulti`](roost_core::types::Feature::SessionInMulti), when that takes two
//! transactions.

use roost_cluster::node::Node;
use roost_core::types::{Op, Reply, SessionId, Txn};

use super::{NewRegistration, RegistrationResult, register_all};
use crate::services::{Caller, ServiceError, write};

/// Submits `opening`, makes the new session the caller's, and registers `entries` in it.
pub(super) async fn open_and_register(
    node: &Node,
    caller: &mut Caller,
    entries: &[NewRegistration],
    opening: Op,
) -> Result<RegistrationResult, ServiceError> {
    // `for_next_request` drops the idempotency key. Keep it, so that a retry gets the same session.
    let idempotency_key = caller.idempotency_key.clone();
    let opener = Caller { idempotency_key, ..caller.for_next_request() };
    caller.session = match write::submit(node, opener, opening).await? {
        (Reply::Session { session, .. }, _) => session,
        (_, zxid) => return Err(write::idempotency_key_mismatch(zxid)),
    };

    let registered = register_all(node, caller, entries, None).await;

    // The session is not rolled back with a failed registration.
    if registered.is_err() {
        discard_session(node, caller).await;
        caller.session = SessionId::NONE;
    }
    registered
}

/// Closes a session that was opened for a rejected registration. If that fails, the session expires
/// on its own.
async fn discard_session(node: &Node, caller: &Caller) {
    let op = Op::CloseSession { session: caller.session, unless_moved_from: None };
    let request = Txn { idempotency_key: None, ..caller.request(0, op) };
    if let Err(error) = node.submit(request).await {
        tracing::debug!(%error, "cannot close the session of a rejected registration");
    }
}
