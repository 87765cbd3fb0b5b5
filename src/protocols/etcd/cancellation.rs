//! Deletes the key of a `Lock` or `Campaign` call that ends before it has won. Its client would
//! otherwise get the lock without knowing it, and keep it for as long as its lease lives.

use futures::FutureExt;

use roost_cluster::node::{Node, TxnResult};
use roost_core::tree::Guard;
use roost_core::types::{
    AclId, Data, Error, Feature, KeyTxn, KeyTxnReply, Op, Reply, SessionId, Txn, ZnodePath, Zxid,
};

use super::calls::EtcdClient;
use super::candidates::{compare_create_revision, delete_op};
use super::error::{EtcdError, node_error_status};
use super::kv::{invalid_txn_status, rejected_txn_status};
use super::revision;
use crate::http_server::grpc::Status;
use crate::services::{Caller, write};

/// The key of a candidate, with what it takes to delete it after the call has ended.
#[derive(Clone)]
pub(super) struct CandidateKey {
    node: Node,
    authority: Vec<AclId>,
    key: Data,
}

impl CandidateKey {
    pub(super) fn new(client: &EtcdClient, key: Data) -> CandidateKey {
        CandidateKey { node: client.node().clone(), authority: client.authority.clone(), key }
    }

    /// Executes `txn`, which creates the key if its conditions hold. If the call ends without the
    /// result, a key that it has created is deleted again.
    pub(super) async fn create(self, txn: KeyTxn) -> Result<(KeyTxnReply, Zxid), Status> {
        txn.check().map_err(invalid_txn_status)?;

        // Only the stored result tells whether this call has created the key, or a retry of it.
        let node = self.node.clone();
        let request = Txn {
            idempotency_key: Some(format!("candidate-{:016x}", node.random())),
            ..Txn::new(SessionId::NONE, self.authority.clone(), Op::Keys(txn))
        };

        let mut pending = PendingCreation(Some((self, request.clone())));
        let outcome = node.submit(request).await;
        if !matches!(outcome, Err(Error::OutcomeUnknown)) {
            pending.0.take();
        }

        let TxnResult { zxid, result } = outcome.map_err(node_error_status)?;
        match result.map_err(|failure| rejected_txn_status(failure.code))? {
            Reply::Keys(reply) => Ok((reply, zxid)),
            _ => Err(EtcdError::TimedOut.into()),
        }
    }

    /// Deletes the key that was `created` at that zxid, unless another call has returned to it
    /// since this one `claimed` it. That call may be a retry on another node, and may have won.
    pub(super) async fn delete(self, created: Zxid, claimed: Zxid) {
        let CandidateKey { node, mut authority, key } = self;
        let Ok(path) = ZnodePath::from_key(&key) else { return };
        let txn = KeyTxn {
            conditions: vec![compare_create_revision(key.clone(), revision(created))],
            then: vec![delete_op(key)],
            otherwise: Vec::new(),
        };

        let is_guarded = node.local().has(Feature::ClaimedKeys);
        if is_guarded {
            authority.push(Guard::Unclaimed { znode: path.as_str(), since: claimed }.entry());
        }

        let delete = || write::submit(&node, Caller::new(authority.clone()), Op::Keys(txn.clone()));
        let outcome = if is_guarded {
            write::retry_cleanup(delete).await
        } else {
            write::abandon_if_slow(delete()).await
        };
        if let Err(error) = outcome {
            tracing::debug!(?error, "the key of a cancelled candidate was not deleted");
        }
    }
}

/// A request that may still create a key. The node's queue of writes bounds their number.
struct PendingCreation(Option<(CandidateKey, Txn)>);

impl Drop for PendingCreation {
    fn drop(&mut self) {
        let Some((key, request)) = self.0.take() else { return };

        // The deletion can be arbitrarily late, which is only safe with a guard.
        if !key.node.local().has(Feature::ClaimedKeys) {
            return;
        }

        let task = async move {
            key.node.wait_for_pending_writes().await;
            if let Some(TxnResult { zxid, result: Ok(Reply::Keys(reply)) }) =
                key.node.stored_result(request)
                && reply.succeeded
            {
                key.delete(zxid, zxid).await;
            }
        };
        tokio::spawn(task.boxed());
    }
}
