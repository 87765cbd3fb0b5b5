//! Asynchronous work that the connection's state machine needs, but cannot do itself because it has
//! no I/O.

use std::time::Duration;

use futures::future::BoxFuture;

use roost_cluster::node::{Consistency, Node};
use roost_core::jute::Reconfig;
use roost_core::types::{AclId, Error, Zxid};

use super::connection::NOT_SERVING;
use super::conversation::Conversation;
use super::pending::ClaimedIdentity;
use super::reconfig;

/// The delay before a failed linearizable read is retried.
const RETRY: Duration = Duration::from_millis(10);

/// Work that must finish before the connection can continue. An error is the reason to close the
/// connection.
pub(super) type Errand = BoxFuture<'static, Result<ErrandResult, &'static str>>;

/// Applies the result of a background task to the connection's state.
pub(super) type ErrandResult = Box<dyn FnOnce(&mut Conversation) + Send>;

/// Verifies a password, or applies the throttling for credentials that have already been verified.
pub(super) fn log_in(node: Node, peer: String, identity: ClaimedIdentity) -> Errand {
    Box::pin(async move {
        let result = match identity {
            ClaimedIdentity::Password(name, password) => {
                node.access().log_in(&peer, &name, &password).await
            }
            ClaimedIdentity::Checked { name, proved } => {
                let is_valid = proved.is_some();
                node.access().slow_down(&peer, &name, is_valid).await.map(|()| is_valid)
            }
        };

        let is_valid = result.map_err(|err| match err {
            Error::Busy { .. } => "too many clients log in",
            _ => NOT_SERVING,
        })?;
        Ok(Box::new(move |state: &mut Conversation| state.logged_in(is_valid)) as ErrandResult)
    })
}

/// Completes `count` sync requests once this node has applied everything committed before them.
/// Keeps retrying, however long there is no leader.
pub(super) fn sync(node: Node, count: usize) -> Errand {
    Box::pin(async move {
        while let Err(error) = node.read(Consistency::Linearizable, Zxid(0)).await {
            if matches!(error, Error::Stopping | Error::NotInitialized) {
                return Err(NOT_SERVING);
            }
            tokio::time::sleep(RETRY).await;
        }
        Ok(Box::new(move |state: &mut Conversation| state.pass_syncs(count)) as ErrandResult)
    })
}

/// Executes a `reconfig` request.
pub(super) fn reconfigure(node: Node, authority: Vec<AclId>, request: Reconfig) -> Errand {
    Box::pin(async move {
        let result = reconfig::carry_out(node, authority, request).await;
        Ok(Box::new(move |state: &mut Conversation| state.reconfigured(result)) as ErrandResult)
    })
}
