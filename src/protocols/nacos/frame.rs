//! The framing of gRPC messages. Each message carries the name of a class in the Java client, and
//! that class's fields as JSON.

use std::collections::BTreeMap;

use axum::body::Bytes;
use prost::Message;

use roost_cluster::fair_limit::{ClientNetwork, FairLimit, Permit};

use super::fields::Parameters;
use crate::http_server::estimate_memory;
use crate::http_server::grpc::Parts;

/// The maximum size of a message's headers. It is also the size above which parsed fields count
/// against the memory limit while the request runs. Heartbeats and most registrations are smaller.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// `Payload` in `nacos_grpc_service.proto`.
#[derive(Clone, PartialEq, Message)]
struct Payload {
    #[prost(message, optional, tag = "2")]
    metadata: Option<Metadata>,
    #[prost(message, optional, tag = "3")]
    body: Option<Any>,
}

#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(string, tag = "3")]
    kind: String,
    #[prost(btree_map = "string, string", tag = "7")]
    headers: BTreeMap<String, String>,
}

/// `google.protobuf.Any`. Nacos puts JSON in its value.
#[derive(Clone, PartialEq, Message)]
struct Any {
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// Why a message was rejected.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum MessageError {
    Malformed(String),
    /// The memory limit for messages is currently exhausted.
    NoCapacity,
}

/// A decoded message from a client.
pub(super) struct ClientMessage {
    /// The name of the message's Java class.
    pub(super) kind: String,
    /// The headers that the client sends with each request, such as its token.
    pub(super) headers: BTreeMap<String, String>,
    pub(super) fields: Parameters,
    /// Accounts for the memory of `fields`, if they are large.
    _permit: Option<Permit>,
}

impl ClientMessage {
    /// Decodes `message`. Fails if it is malformed, or if it exceeds what is left of `budget`, the
    /// memory limit that all clients share.
    pub(super) fn decode(
        message: Bytes,
        network: ClientNetwork,
        budget: &FairLimit,
    ) -> Result<ClientMessage, MessageError> {
        let malformed = MessageError::Malformed;
        let length = message.len();
        let Payload { metadata, body } = Payload::decode(message)
            .map_err(|err| malformed(format!("the message is not a valid Payload: {err}")))?;
        let (Metadata { kind, headers }, json) =
            (metadata.unwrap_or_default(), body.unwrap_or_default().value);
        if length - json.len() > SMALL_BYTES_MAX {
            return Err(malformed(format!("the headers exceed {SMALL_BYTES_MAX} bytes")));
        }

        // Reserve the memory before parsing.
        let bytes = estimate_memory(&json);
        let is_small = bytes <= SMALL_BYTES_MAX;

        // A message that can never fit is rejected as malformed, rather than for lack of capacity.
        if !is_small && bytes > budget.share_max() {
            let reason = format!(
                "the {kind} needs {bytes} bytes of memory: the limit is {}",
                budget.share_max()
            );
            return Err(malformed(reason));
        }
        let permit = if is_small {
            None
        } else {
            Some(budget.take(network, bytes).ok_or(MessageError::NoCapacity)?)
        };

        let fields = if json.is_empty() {
            Parameters::new()
        } else {
            serde_json::from_slice(&json)
                .map_err(|err| malformed(format!("the {kind} is not a JSON object: {err}")))?
        };
        Ok(ClientMessage { kind, headers, fields, _permit: permit })
    }
}

/// Encodes a message of the class `kind` for a client. `json` holds its fields.
pub(super) fn encode_message(kind: &str, json: impl Into<Parts>) -> Parts {
    let Parts(mut parts) = json.into();
    let metadata = Metadata { kind: kind.to_owned(), ..Metadata::default() };
    let mut head = Payload { metadata: Some(metadata), body: None }.encode_to_vec();

    // Put the JSON last, so that messages can share its buffers. Only its framing is written by
    // hand: the tag and length of `body`, then the tag and length of `value`.
    let length = parts.iter().map(Bytes::len).sum();
    let lengths = [1 + prost::length_delimiter_len(length) + length, length];
    for (field, length) in [0x1a, 0x12].into_iter().zip(lengths) {
        head.push(field);
        prost::encode_length_delimiter(length, &mut head).expect("a vector has room");
    }

    parts.insert(0, head.into());
    Parts(parts)
}

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_protobuf_encoding() {
        // As protoc encodes it: metadata=2{type=3, headers=7{1, 2}, clientIp=8}, body=3{value=2}.
        let bytes =
            b"\x12\x10\x1a\x01T\x3a\x06\x0a\x01k\x12\x01v\x42\x03::1\x1a\x09\x12\x07{\"a\":1}";
        let read = |bytes: Bytes| {
            ClientMessage::decode(bytes, ClientNetwork::parse_lossy(""), &FairLimit::new(0))
        };
        let message = read(Bytes::from_static(bytes)).unwrap();
        assert_eq!(
            (&*message.kind, &*message.headers["k"], &message.fields["a"]),
            ("T", "v", &1.into())
        );

        let parts = Parts(vec![r#"{"a""#.into(), ":1}".into()]);
        let decoded = read(encode_message("T", parts).0.concat().into()).unwrap();
        assert_eq!((decoded.kind, decoded.fields), (message.kind, message.fields));

        let headers = BTreeMap::from([("k".to_owned(), "v".repeat(SMALL_BYTES_MAX))]);
        let long =
            Payload { metadata: Some(Metadata { headers, ..Metadata::default() }), body: None };
        // The parsed objects would never fit in the memory limit.
        let large = encode_message("T", format!("{{\"a\":[{}0]}}", "{},".repeat(100))).0.concat();
        for bad in [&b"\xff"[..], b"\x1a\x03\x12\x01{", &long.encode_to_vec(), &large] {
            let err = read(Bytes::copy_from_slice(bad)).map(|message| message.kind).unwrap_err();
            assert!(matches!(err, MessageError::Malformed(_)), "{err:?}");
        }
    }
}
