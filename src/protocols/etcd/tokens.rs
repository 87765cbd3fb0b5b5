//! Auth tokens that stay valid for as long as they are used, as in etcd.
//!
//! Some clients authenticate only once, and others on every run. So a token has a short TTL, which
//! the nodes extend while they see requests with it or have a stream open for it. A token is a
//! replicated TTL znode, and rewriting it restarts the TTL. Extensions are rare and batched, so
//! requests never wait for one.
//!
//! Only tokens from `Authenticate` are extended, and only while the password that obtained them is
//! valid. A token that an administrator has created expires when the administrator said it would.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::timeout;

use roost_cluster::node::{Node, PasswordUse, on_behalf};
use roost_core::access::TOKENS;
use roost_core::tree::{Lifetime, Tree};
use roost_core::types::{Code, Data, Failure, Op, Reply, SessionId, Txn, ZnodePath};

use super::limits::ETCD_TOKENS_PER_WRITE_MAX;
use crate::services::{Caller, ServiceError};

/// How long a token is valid after it was issued or extended.
const TOKEN_TTL_MS: u64 = 10 * 60_000;
/// A token that was used is extended once it has less than this time left. Together with
/// [`SWEEP_INTERVAL`], this keeps it valid for at least five minutes after its last use, as etcd
/// guarantees.
const EXTEND_BELOW_MS: u64 = 6 * 60_000;
/// A token with less time left is extended immediately when it is used.
const URGENT_BELOW_MS: u64 = 60_000;
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// The field of a token's record that marks it as extendable.
const PASSWORD_FINGERPRINT: &str = "password_fingerprint";

/// Issues a token to a client that has just authenticated with `name` and `password`. Returns
/// `None` if the client needs no token.
pub(super) async fn issue(
    node: &Node,
    caller: &Caller,
    name: &str,
    password: &str,
) -> Result<Option<String>, ServiceError> {
    let fingerprint = node.access().password_fingerprint(name, password).await?;
    let record = json!({ PASSWORD_FINGERPRINT: fingerprint });
    caller.new_token_with(node, TOKEN_TTL_MS / 1_000, record).await
}

/// Marks a token as in use until it is dropped.
pub(super) struct TokenUse {
    _count: Arc<Option<PasswordUse>>,
}

/// The valid tokens that this node's clients have used since the last sweep.
#[derive(Default)]
pub(super) struct ActiveTokens {
    /// The tokens by id. Each call that is still in progress holds a clone of the value.
    by_id: Mutex<BTreeMap<String, Arc<Option<PasswordUse>>>>,
    urgent: Notify,
}

impl ActiveTokens {
    /// Records that a call from `peer` uses `token`. Returns `None` if the token is not valid.
    pub(super) fn record_use(&self, node: &Node, peer: &str, token: &str) -> Option<TokenUse> {
        let id = node.access().id_of_token(token)?;

        let mut by_id = self.by_id.lock();
        if let Some(count) = by_id.get(id) {
            return Some(TokenUse { _count: count.clone() });
        }
        let count = Arc::new(track_password(node, peer, id));
        by_id.insert(id.to_owned(), count.clone());
        drop(by_id);

        if extend_op(node, &node.local(), id, node.cluster_ms() + URGENT_BELOW_MS).is_some() {
            self.urgent.notify_one();
        }
        Some(TokenUse { _count: count })
    }

    /// Keeps the tokens that are in use valid.
    pub(super) async fn run(&self, node: &Node) -> Infallible {
        loop {
            let _ = timeout(SWEEP_INTERVAL, self.urgent.notified()).await;
            self.sweep(node).await;
        }
    }

    /// Extends the tokens that are due, and forgets those that are neither due nor in use.
    pub(super) async fn sweep(&self, node: &Node) {
        // Read the cluster clock even without tokens: on a follower, that keeps it running.
        let horizon_ms = node.cluster_ms() + EXTEND_BELOW_MS;
        let tree = node.local();

        let mut extensions = Vec::new();
        self.by_id.lock().retain(|id, count| {
            let Some(op) = extend_op(node, &tree, id, horizon_ms) else {
                return Arc::strong_count(count) > 1;
            };

            // Keep the token, so that the next sweep retries if this write fails.
            extensions.push(op);
            true
        });

        for batch in extensions.chunks(ETCD_TOKENS_PER_WRITE_MAX) {
            let op = Op::Multi(batch.to_vec());
            let request = Txn::new(SessionId::NONE, vec![on_behalf()], op);
            match node.submit(request).await {
                // A token was deleted meanwhile, which fails its whole batch. Retry without it.
                Ok(response) if is_missing_token(&response.result) => self.urgent.notify_one(),
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "cannot renew etcd auth tokens"),
            }
        }
    }
}

/// Counts the client as using the password behind the token `id`, which expires along with it.
fn track_password(node: &Node, peer: &str, id: &str) -> Option<PasswordUse> {
    let tree = node.local();
    let record: Value =
        serde_json::from_slice(tree.get(&format!("{TOKENS}/{id}"))?.data()?).ok()?;
    let fingerprint = record.get(PASSWORD_FINGERPRINT)?.as_str()?.to_owned();
    Some(node.access().track_fingerprint(peer, &tree.access().token(id)?.user, fingerprint))
}

fn is_missing_token(result: &Result<Reply, Failure>) -> bool {
    result.as_ref().is_err_and(|failure| failure.code == Code::NoNode)
}

/// Returns the op that extends a token, if it may be extended and would expire before
/// `horizon_ms` on the cluster clock.
fn extend_op(node: &Node, tree: &Tree, id: &str, horizon_ms: u64) -> Option<Op> {
    let path = ZnodePath::parse(&format!("{TOKENS}/{id}")).ok()?;
    let znode = tree.get(path.as_str())?;
    let Lifetime::Ttl { ttl_ms, renewed_ms } = znode.lifetime() else { return None };
    if renewed_ms.saturating_add(ttl_ms) >= horizon_ms {
        return None;
    }

    let mut record: Value = serde_json::from_slice(znode.data()?).ok()?;
    let user = &tree.access().token(id)?.user;
    if !node.access().is_password_valid(user, record.get(PASSWORD_FINGERPRINT)?.as_str()?) {
        return None;
    }

    record["expires_at_ms"] = json!(node.wall_ms().saturating_add(ttl_ms));
    let data = Some(Data::new(record.to_string().as_bytes()));
    Some(Op::SetData { path, data, version: None })
}
