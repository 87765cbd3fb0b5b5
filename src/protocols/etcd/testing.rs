//! Invariants that must hold for any transaction request. The `etcd` fuzz target includes this file
//! and the files that it uses.

use prost::Message;

use super::messages::{EtcdMessage, TxnRequest};
use super::{gateway, size};

fn read(json: &[u8]) -> Result<TxnRequest, String> {
    let messages = gateway::from_json(TxnRequest::fields(), json)?;
    Ok(TxnRequest::decode(&*messages[0]).expect("the test encoded this message"))
}

/// Checks that `request`, whether it is protobuf or JSON, survives a round trip through both
/// encodings.
pub(super) fn check(request: &[u8]) {
    let encoded = Some(request).filter(|request| size::is_within_limits(request));
    let decoded = encoded.and_then(|request| TxnRequest::decode(request).ok());
    for txn in decoded.into_iter().chain(read(request)) {
        let encoded = txn.encode_to_vec();
        assert_eq!(TxnRequest::decode(&*encoded), Ok(txn.clone()));
        let json = gateway::to_json(TxnRequest::fields(), &encoded);
        assert_eq!(read(json.as_bytes()), Ok(txn));
    }
}

#[test]
fn transaction_round_trips_through_protobuf_and_json() {
    let txn = br#"{
        "compare": [{"key": "YQ==", "target": "MOD", "result": "GREATER", "mod_revision": "-7"}],
        "success": [{"requestPut": {"key": "YQ", "value": "Yg", "lease": 9}}, {"request_txn": {"failure": [{}]}}],
        "failure": [{"request_range": {"key": "YQ==", "sort_order": 9, "keysOnly": true}}]
    }"#;
    let encoded = read(txn).unwrap().encode_to_vec();

    check(txn);
    for length in 0..=encoded.len() {
        check(&encoded[..length]);
    }
}
