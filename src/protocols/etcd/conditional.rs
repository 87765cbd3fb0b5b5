//! Serves a conditional transaction as a read if its comparisons select a branch without writes.
//!
//! Every transaction in the log gets a zxid, even if it changes nothing. In etcd such a transaction
//! leaves the revision alone, and recipes such as the barrier rely on that.

use roost_cluster::node::Consistency;
use roost_core::types::{KeyRequest, KeyTxn, KeyTxnReply, SessionId, Zxid};

use super::calls::EtcdClient;
use super::error::node_error_status;
use crate::http_server::grpc::Status;

impl EtcdClient {
    /// Executes a transaction that contains writes. Returns the result and its revision.
    pub(super) async fn execute(&self, txn: KeyTxn) -> Result<(KeyTxnReply, Zxid), Status> {
        if let Some((read, expected)) = self.predict_read(&txn) {
            // The client needs the permissions for both branches, whichever is taken.
            let access = self.node().access();
            access
                .permit_keys(SessionId::NONE, &self.authority, &txn)
                .map_err(node_error_status)?;

            // The prediction may have used stale state, so the read evaluates the comparisons
            // again.
            let (result, zxid) = self.read(&read, Consistency::Linearizable, Zxid(0)).await?;
            if result.succeeded == expected {
                return Ok((result, zxid));
            }
        }
        self.write(txn).await
    }

    /// Evaluates the comparisons on the local state. If they select a branch without writes,
    /// returns the transaction with only that branch, and whether it is the `success` branch.
    fn predict_read(&self, txn: &KeyTxn) -> Option<(KeyTxn, bool)> {
        // Range comparisons are too expensive to evaluate twice.
        let compares_ranges = txn.conditions.iter().any(|compare| !compare.range.end.is_empty());
        let can_only_read = is_read_only(&txn.then) || is_read_only(&txn.otherwise);
        if txn.conditions.is_empty() || compares_ranges || !can_only_read || txn.check().is_err() {
            return None;
        }

        let conditions = txn.conditions.clone();
        let mut read = KeyTxn { conditions, then: Vec::new(), otherwise: Vec::new() };
        let succeeded = self.node().local().read_keys(&read, &self.authority).ok()?.succeeded;
        if succeeded {
            if !is_read_only(&txn.then) {
                return None;
            }
            read.then.clone_from(&txn.then);
        } else {
            if !is_read_only(&txn.otherwise) {
                return None;
            }
            read.otherwise.clone_from(&txn.otherwise);
        }
        Some((read, succeeded))
    }
}

fn is_read_only(requests: &[KeyRequest]) -> bool {
    requests.iter().all(|request| match request {
        KeyRequest::Range(_) => true,
        KeyRequest::Txn(nested) => nested.is_read(),
        KeyRequest::Put { .. } | KeyRequest::Delete { .. } => false,
    })
}
