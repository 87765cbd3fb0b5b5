//! Properties that every gRPC message from a client must have. The `nacos_message` fuzz target
//! includes this file.

use axum::body::Bytes;
use serde_json::Value;

use roost_cluster::fair_limit::{ClientNetwork, FairLimit};

use super::{ClientMessage, encode_message};

/// The memory budget for the fields of messages, in bytes.
const MEMORY_BYTES: usize = 32 << 20;

fn read(message: Bytes) -> Option<ClientMessage> {
    ClientMessage::decode(message, ClientNetwork::parse_lossy(""), &FairLimit::new(MEMORY_BYTES))
        .ok()
}

/// Checks that `message`, if it decodes at all, survives a round trip through the encoder.
pub(crate) fn check(message: &[u8]) {
    let Some(decoded) = read(Bytes::copy_from_slice(message)) else { return };
    let round_tripped =
        encode_message(&decoded.kind, Value::Object(decoded.fields.clone()).to_string());
    let round_tripped =
        read(round_tripped.0.concat().into()).expect("the test encoded this message");
    assert_eq!((round_tripped.kind, round_tripped.fields), (decoded.kind, decoded.fields));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_message_round_trips(
            kind in ".{0,9}", name in ".{0,9}", text in ".{0,9}", number in any::<i64>(),
            cut in any::<prop::sample::Index>(),
        ) {
            let json = serde_json::json!({ name: text, "a": [number, { "b": null }] });
            let message = encode_message(&kind, json.to_string()).0.concat();
            let decoded = read(message.clone().into()).expect("the test encoded this message");
            prop_assert_eq!((decoded.kind, Value::Object(decoded.fields)), (kind, json));
            check(&message);
            check(&message[..cut.index(message.len())]);
        }
    }
}
