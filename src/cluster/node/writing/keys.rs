//! Idempotency keys.
//!
//! A client may repeat a request with the same key, but must not use that key for a different
//! request, because the stored response would confirm a write that never happened. The HTTP API
//! therefore appends a fingerprint of the request to the key, and the cluster stores the result
//! under both.

use sha2::{Digest, Sha256};

use roost_core::limits::IDEMPOTENCY_KEY_BYTES_MAX;
use roost_core::tree::{FINGERPRINT_SEPARATOR, Tree, split_response_suffix};
use roost_core::types::{Error, Feature, SessionId, Txn, Zxid};

use crate::node::{Node, TxnResult};

/// The length of a fingerprint. It may be followed by an attempt number.
const FINGERPRINT_BYTES: usize = 16;

impl Node {
    /// Rewrites the request's idempotency key into the form under which the cluster stores the
    /// result. Fails if the key was already used for a different request.
    pub(crate) fn normalize_idempotency_key(&self, request: &mut Txn) -> Result<(), Error> {
        let Some(key) = request.idempotency_key.as_deref() else { return Ok(()) };
        let (key, response) = split_response_suffix(key);
        let Some((key, rest)) = key.split_once(FINGERPRINT_SEPARATOR) else { return Ok(()) };
        let (fingerprint, attempt) = rest.split_at_checked(FINGERPRINT_BYTES).unwrap_or((rest, ""));
        let key = format!("{key}{attempt}");

        // Use the bare key until fingerprints are active, and for results that were stored before
        // that.
        let tree = self.local();
        let session = request.session;
        if !tree.has(Feature::KeysWithPrints) || tree.stored_result(session, &key).is_some() {
            request.idempotency_key = Some(key + response);
            return Ok(());
        }

        let prefix = stored_prefix(&key, fingerprint);
        let stored_key = format!("{prefix}{fingerprint}");

        if tree.stored_result(session, &stored_key).is_none()
            && tree.has_stored_result(session, &prefix)
        {
            let reason =
                "this Idempotency-Key was used for another request: use a new key for each request";
            return Err(Error::Invalid { why: reason.to_owned(), multi_index: None });
        }
        request.idempotency_key = Some(stored_key + response);
        Ok(())
    }

    /// Returns the result that this node has for the idempotency key of `request`.
    pub fn stored_result(&self, mut request: Txn) -> Option<TxnResult> {
        self.normalize_idempotency_key(&mut request).ok()?;
        let tree = self.local();
        let (zxid, result) = tree.stored_result(request.session, &request.idempotency_key?)?;
        Some(TxnResult { zxid, result: result.clone() })
    }

    /// Returns the zxid of the first transaction of the request with the idempotency key `key`, if
    /// `tree` has its result.
    pub fn zxid_of_request(&self, tree: &Tree, session: SessionId, key: &str) -> Option<Zxid> {
        let stored_key = match key.split_once(FINGERPRINT_SEPARATOR) {
            Some((key, fingerprint)) => stored_prefix(key, fingerprint) + fingerprint,
            None => key.to_owned(),
        };
        tree.stored_result(session, &stored_key).map(|(zxid, _)| zxid)
    }
}

/// Returns the part of a stored key that precedes `fingerprint`.
fn stored_prefix(key: &str, fingerprint: &str) -> String {
    let bytes = key.len() + FINGERPRINT_SEPARATOR.len_utf8() + fingerprint.len();
    if bytes > IDEMPOTENCY_KEY_BYTES_MAX {
        format!("{:x}{FINGERPRINT_SEPARATOR}", Sha256::digest(key))
    } else {
        format!("{key}{FINGERPRINT_SEPARATOR}")
    }
}

#[cfg(test)]
mod tests {
    use roost_core::types::SessionId;

    use super::*;
    use crate::node::testing::create;

    #[tokio::test]
    async fn key_of_any_length_is_bound_to_one_request() {
        let node = Node::in_memory().await;
        assert!(node.cluster().wait_for_feature(Feature::KeysWithPrints).await);
        let submit = async |key: String, path: &str| {
            let request = Txn::new(SessionId::NONE, Vec::new(), create(path, ""));
            let request = Txn { idempotency_key: Some(key), ..request };
            node.submit(request).await.map(|response| response.result.map_err(|err| err.code))
        };

        for (index, key) in
            ["k".to_owned(), "k".repeat(IDEMPOTENCY_KEY_BYTES_MAX)].iter().enumerate()
        {
            let first_path = format!("/{index}");
            let other_path = format!("/{index}-other");
            let key_with = |fingerprint: &str| format!("{key}{FINGERPRINT_SEPARATOR}{fingerprint}");
            let first = submit(key_with("0123456789abcdef"), &first_path).await.unwrap();
            assert!(first.is_ok(), "{first:?}");
            assert_eq!(submit(key_with("0123456789abcdef"), &first_path).await.unwrap(), first);

            let err = submit(key_with("fedcba9876543210"), &other_path).await.unwrap_err();
            assert!(err.to_string().contains("another request"), "{err}");
            assert!(node.local().get(&other_path).is_none());
        }

        // Results from before the feature was active have no fingerprint.
        let first = submit("old".to_owned(), "/old").await.unwrap();
        assert_eq!(
            submit(format!("old{FINGERPRINT_SEPARATOR}0123456789abcdef"), "/old").await.unwrap(),
            first
        );
        node.stop().await;
    }
}
