//! The JSON encoding of etcd's gRPC gateway.
//!
//! Keys and values are base64, 64-bit integers are strings, enum values are names, and zero or
//! empty fields are omitted. Requests may also use plain numbers, and camel case names such as
//! `rangeEnd` for `range_end`.
//!
//! This module transcodes between JSON and encoded protobuf, so the handlers never deal with JSON.

use std::ops::Range;
use std::slice;

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use serde_json::{Map, Value};

use roost_core::limits::JSON_OBJECTS_MAX;

/// Accepts input with or without padding, because some clients omit it.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The revisions that Lua prints with an exponent, because they have more than 14 digits.
const ROUNDED_REVISIONS: Range<f64> = 1e14..1e17;
const ROUNDED_REVISION_ADVICE: &str = ". The client has rounded the revision: revisions have 16 \
    digits after a restore, and Lua prints only 14. Send all digits as a string, or restore the \
    original backup with `roost restore --bump-zxid`";

/// Describes a field of a protobuf message.
pub(super) struct MessageField {
    pub(super) number: u32,
    /// The Rust identifier, which may start with `r#`.
    pub(super) name: &'static str,
    pub(super) kind: FieldKind,
    pub(super) is_repeated: bool,
}

pub(super) enum FieldKind {
    Bool,
    Int,
    Uint,
    String,
    Bytes,
    /// An enum, with its value names in numeric order.
    Enum(&'static [&'static str]),
    /// A nested message.
    Message(Schema),
}

/// Returns the fields of a message. This is a function because messages can be recursive.
pub(super) type Schema = fn() -> &'static [MessageField];

/// Converts each JSON object in `body` to a protobuf message with the schema `fields`. A body may
/// contain several concatenated objects, and an empty body yields one empty message. Fails with a
/// description of the invalid input.
pub(super) fn from_json(fields: &[MessageField], body: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let mut messages = Vec::new();
    let mut object_count = 0;
    for value in serde_json::Deserializer::from_slice(body).into_iter::<Value>() {
        let value = value.map_err(|err| err.to_string())?;
        object_count += count_objects(&value);
        if object_count > JSON_OBJECTS_MAX {
            return Err(format!("the request body contains more than {JSON_OBJECTS_MAX} objects"));
        }
        messages.push(encode_message(
            fields,
            value.as_object().ok_or("the body is not a JSON object")?,
        )?);
    }

    if messages.is_empty() {
        messages.push(Vec::new());
    }
    Ok(messages)
}

/// Counts the objects and arrays in `value`. They are limited because, as decoded messages, they
/// can take a hundred times the memory of their text.
fn count_objects(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(count_objects).sum::<usize>(),
        Value::Object(fields) => 1 + fields.values().map(count_objects).sum::<usize>(),
        _ => 0,
    }
}

/// Encodes a JSON object as a protobuf message. Unknown fields are ignored.
fn encode_message(fields: &[MessageField], object: &Map<String, Value>) -> Result<Vec<u8>, String> {
    let mut message = Vec::new();
    for (name, value) in object {
        let has_name =
            |field: &&MessageField| normalize_name(field.name()).eq(normalize_name(name));
        let Some(field) = fields.iter().find(has_name) else { continue };

        let values: &[Value] = match value {
            Value::Null => &[],
            Value::Array(values) if field.is_repeated => values,
            _ if field.is_repeated => {
                return Err(format!("{} is {value}: expected a list", field.name()));
            }
            value => slice::from_ref(value),
        };
        for value in values {
            message.extend(field.encode(value)?);
        }
    }
    Ok(message)
}

/// Lowercases `name` and drops its underscores, so that all spellings compare equal.
fn normalize_name(name: &str) -> impl Iterator<Item = u8> {
    name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
}

impl MessageField {
    fn name(&self) -> &'static str {
        self.name.trim_start_matches("r#")
    }

    /// Encodes `value` as this field. Fails if it has the wrong type.
    fn encode(&self, value: &Value) -> Result<Vec<u8>, String> {
        let text = value.as_str();
        let key_and_varint = |wire_type: WireType, varint: u64| {
            let mut bytes = Vec::new();
            encode_key(self.number, wire_type, &mut bytes);
            encode_varint(varint, &mut bytes);
            bytes
        };
        let varint = |n: u64| key_and_varint(WireType::Varint, n);
        let delimited = |payload: Vec<u8>| {
            [key_and_varint(WireType::LengthDelimited, payload.len() as u64), payload].concat()
        };

        let (encoded, expected): (_, &[&str]) = match self.kind {
            FieldKind::Bool => {
                (value.as_bool().map(|flag| varint(flag.into())), &["true or false"])
            }
            FieldKind::Int => {
                // The JSON mapping of protobuf allows integers to be written as strings.
                let parsed: Option<i64> = value.as_i64().or_else(|| text?.parse().ok());
                (parsed.map(|value| varint(value as u64)), &["an integer"])
            }
            FieldKind::Uint => {
                let parsed = value.as_u64().or_else(|| text?.parse().ok());
                (parsed.map(varint), &["an integer"])
            }
            FieldKind::String => (text.map(|text| delimited(text.into())), &["a string"]),
            FieldKind::Bytes => {
                (text.and_then(|text| BASE64.decode(text).ok()).map(delimited), &["base64"])
            }
            FieldKind::Enum(names) => {
                // An enum value is given by its number or by its name, whose position in `names` is
                // its number.
                let position = || names.iter().position(|name| value == name);
                let choice = value.as_i64().or_else(|| i64::try_from(position()?).ok());
                let choice = choice.and_then(|choice| i32::try_from(choice).ok());
                (choice.map(|choice| varint(choice as u64)), names)
            }
            FieldKind::Message(fields) => {
                let message = value.as_object().map(|object| encode_message(fields(), object));
                (message.transpose()?.map(delimited), &["an object"])
            }
        };

        encoded.ok_or_else(|| {
            let advice = if self.is_rounded_revision(value) { ROUNDED_REVISION_ADVICE } else { "" };
            format!("{} is {value}: expected {}{advice}", self.name(), expected.join(", "))
        })
    }

    /// Returns whether `value`, which is not a valid integer, is a revision that was printed as a
    /// floating-point number. Accepting it would make a watch skip or repeat events.
    fn is_rounded_revision(&self, value: &Value) -> bool {
        let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
        self.name().ends_with("revision") && number.is_some_and(|n| ROUNDED_REVISIONS.contains(&n))
    }
}

/// Converts a protobuf message that this node encoded to JSON. Packed repeated fields are not
/// supported, because no response has any.
pub(super) fn to_json(fields: &[MessageField], message: &[u8]) -> String {
    let mut json = String::new();
    write_message(fields, message, &mut json);
    json
}

fn write_message(fields: &[MessageField], mut message: &[u8], json: &mut String) {
    const WELL_FORMED: &str = "this node has encoded it";

    let mut comma = "";
    let mut open_array = None;
    json.push('{');
    while !message.is_empty() {
        let (tag, _) = decode_key(&mut message).expect(WELL_FORMED);
        let field = fields.iter().find(|field| field.number == tag).expect(WELL_FORMED);

        // Consecutive values of a repeated field form one array.
        if open_array == Some(tag) {
            json.push(',');
        } else {
            let close = if open_array.is_some() { "]" } else { "" };
            let open = if field.is_repeated { "[" } else { "" };
            *json += &format!("{close}{comma}\"{}\":{open}", field.name());
            open_array = field.is_repeated.then_some(tag);
        }
        comma = ",";

        // The varint is the value itself, or the length of a delimited field.
        let number = decode_varint(&mut message).expect(WELL_FORMED);
        let mut take_payload = || {
            let (payload, rest) = message.split_at(number as usize);
            message = rest;
            payload
        };

        match field.kind {
            FieldKind::Bool => *json += if number > 0 { "true" } else { "false" },
            FieldKind::Int => *json += &format!("\"{}\"", number as i64),
            FieldKind::Uint => *json += &format!("\"{number}\""),
            FieldKind::String => {
                *json += &Value::from(String::from_utf8_lossy(take_payload())).to_string()
            }
            FieldKind::Bytes => *json += &format!("\"{}\"", BASE64.encode(take_payload())),
            FieldKind::Enum(names) => match names.get(number as usize) {
                Some(name) => *json += &format!("\"{name}\""),
                None => *json += &(number as i32).to_string(),
            },
            FieldKind::Message(fields) => write_message(fields(), take_payload(), json),
        }
    }

    *json += if open_array.is_some() { "]}" } else { "}" };
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;

    use super::super::messages::{EtcdMessage, Event, RangeRequest, TxnRequest, WatchResponse};
    use super::*;

    fn read<T: EtcdMessage>(body: &[u8]) -> Result<T, String> {
        super::from_json(T::fields(), body).map(|messages| T::decode(&*messages[0]).unwrap())
    }

    #[test]
    fn requests_accept_both_spellings() {
        let expected = RangeRequest {
            key: Bytes::from_static(b"a"),
            range_end: Bytes::from_static(b"b"),
            limit: 3,
            sort_order: 2,
            sort_target: 2,
            ..RangeRequest::default()
        };
        for request in [
            json!({"key": "YQ==", "range_end": "Yg==", "limit": "3", "sort_order": "DESCEND", "sort_target": "CREATE"}),
            json!({"key": "YQ", "rangeEnd": "Yg", "limit": 3, "sortOrder": 2, "sortTarget": 2, "other": 1}),
        ] {
            assert_eq!(read(request.to_string().as_bytes()), Ok(expected.clone()), "{request}");
        }
        assert_eq!(read(b" "), Ok(RangeRequest::default()));

        for malformed in
            ["{", "[]", r#"{"key": "?"}"#, r#"{"limit": "x"}"#, r#"{"sort_order": "UP"}"#]
        {
            assert!(read::<RangeRequest>(malformed.as_bytes()).is_err(), "{malformed}");
        }

        let not_a_list = read::<TxnRequest>(br#"{"success": {}}"#);
        assert_eq!(not_a_list, Err("success is {}: expected a list".to_owned()));
        let too_many = json!({"success": vec![json!({}); JSON_OBJECTS_MAX]}).to_string();
        assert!(read::<TxnRequest>(too_many.as_bytes()).unwrap_err().contains("objects"));

        let put = json!({"success": [{"requestPut": {"key": "YQ=="}}]});
        let txn: TxnRequest = read(put.to_string().as_bytes()).unwrap();
        assert_eq!(txn.success[0].request_put.as_ref().unwrap().key, "a");
    }

    #[test]
    fn the_error_for_a_rounded_revision_names_its_cause() {
        for (request, is_rounded) in [
            (r#"{"revision": 1.7987080001235e+15}"#, true),
            (r#"{"revision": "1.7987080001235e+15"}"#, true),
            (r#"{"revision": 1.5}"#, false),
            (r#"{"limit": 1.7987080001235e+15}"#, false),
        ] {
            let err = read::<RangeRequest>(request.as_bytes()).unwrap_err();
            assert_eq!(err.contains("--bump-zxid"), is_rounded, "{err}");
        }
    }

    #[test]
    fn responses_omit_zero_values() {
        let event = Event { r#type: 1, ..Event::default() };
        let cancel_reason = "\"a\"".to_owned();
        let events = vec![event, Event::default()];
        let watch = WatchResponse { events, watch_id: -7, cancel_reason, ..Default::default() };

        let json = super::to_json(WatchResponse::fields(), &prost::Message::encode_to_vec(&watch));
        let expected =
            r#"{"watch_id":"-7","cancel_reason":"\"a\"","events":[{"type":"DELETE"},{}]}"#;
        assert_eq!(json, expected);
    }
}
