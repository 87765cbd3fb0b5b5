//! Messages as JSON, as etcd's gateway has them: keys and values are base64, 64-bit numbers are texts, and values of enums are names. What is zero or empty is left out.
//! Requests may also have numbers as they are, and names such as `rangeEnd` instead of `range_end`.
//!
//! It translates encoded messages, so nothing else here has to know of JSON.

use std::slice;

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use serde_json::{Map, Value};

use crate::limits::JSON_OBJECTS_MAX;

/// Some clients leave the padding out.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// A field of a message.
pub(super) struct MessageField {
    pub(super) number: u32,
    /// As it is written in Rust.
    pub(super) name: &'static str,
    pub(super) kind: FieldKind,
    pub(super) is_list: bool,
}

pub(super) enum FieldKind {
    Bool,
    Int,
    Uint,
    Text,
    Bytes,
    /// The number of one of these names.
    Choice(&'static [&'static str]),
    /// A message with these fields.
    Message(Fields),
}

/// Returns the fields of a message. It is a function because messages can contain each other.
pub(super) type Fields = fn() -> &'static [MessageField];

/// Encodes the JSON objects in a body as messages with these fields. A body can contain several, one
/// after the other. An empty body is one empty message. Fails with a description of the mistake.
pub(super) fn read(fields: &[MessageField], body: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let mut messages = Vec::new();
    let mut object_count = 0;
    for value in serde_json::Deserializer::from_slice(body).into_iter::<Value>() {
        let value = value.map_err(|err| err.to_string())?;
        object_count += objects(&value);
        if object_count > JSON_OBJECTS_MAX {
            return Err(format!("the body has more than {JSON_OBJECTS_MAX} objects"));
        }
        messages.push(encode(fields, value.as_object().ok_or("the body is not a JSON object")?)?);
    }

    if messages.is_empty() {
        messages.push(Vec::new());
    }
    Ok(messages)
}

/// Returns the number of objects and lists in a value. As messages, they can take a hundred times as much memory as in the text.
fn objects(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(objects).sum::<usize>(),
        Value::Object(fields) => 1 + fields.values().map(objects).sum::<usize>(),
        _ => 0,
    }
}

/// Encodes an object as a message with these fields.
fn encode(fields: &[MessageField], object: &Map<String, Value>) -> Result<Vec<u8>, String> {
    let mut message = Vec::new();
    for (name, value) in object {
        let is_it = |field: &&MessageField| bare(field.name()).eq(bare(name));
        let Some(field) = fields.iter().find(is_it) else { continue };
        let values: &[Value] = match value {
            Value::Null => &[],
            Value::Array(values) if field.is_list => values,
            _ if field.is_list => {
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

/// Yields a name without that in which its spellings differ.
fn bare(name: &str) -> impl Iterator<Item = u8> {
    name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
}

impl MessageField {
    fn name(&self) -> &'static str {
        self.name.trim_start_matches("r#")
    }

    /// Encodes a value of this field. Error: it cannot have this value.
    fn encode(&self, value: &Value) -> Result<Vec<u8>, String> {
        let text = value.as_str();
        let begin = |kind: WireType, number: u64| {
            let mut field = Vec::new();
            encode_key(self.number, kind, &mut field);
            encode_varint(number, &mut field);
            field
        };
        let number = |number: u64| begin(WireType::Varint, number);
        let part =
            |part: Vec<u8>| [begin(WireType::LengthDelimited, part.len() as u64), part].concat();
        let (encoded, expected): (_, &[&str]) = match self.kind {
            FieldKind::Bool => (value.as_bool().map(|is| number(is.into())), &["true or false"]),
            FieldKind::Int => {
                let parsed: Option<i64> = value.as_i64().or_else(|| text?.parse().ok());
                (parsed.map(|value| number(value as u64)), &["a whole number"])
            }
            FieldKind::Uint => {
                let parsed = value.as_u64().or_else(|| text?.parse().ok());
                (parsed.map(number), &["a whole number"])
            }
            FieldKind::Text => (text.map(|text| part(text.into())), &["a text"]),
            FieldKind::Bytes => {
                (text.and_then(|text| BASE64.decode(text).ok()).map(part), &["base64"])
            }
            FieldKind::Choice(names) => {
                let place = || names.iter().position(|name| value == name);
                let choice = value.as_i64().or_else(|| i64::try_from(place()?).ok());
                let choice = choice.and_then(|choice| i32::try_from(choice).ok());
                (choice.map(|choice| number(choice as u64)), names)
            }
            FieldKind::Message(fields) => {
                let message = value.as_object().map(|object| encode(fields(), object));
                (message.transpose()?.map(part), &["an object"])
            }
        };
        encoded
            .ok_or_else(|| format!("{} is {value}: expected {}", self.name(), expected.join(", ")))
    }
}

/// Returns a message that this node has encoded. None has a list of numbers, which would be packed.
pub(super) fn json(fields: &[MessageField], message: &[u8]) -> String {
    let mut json = String::new();
    write(fields, message, &mut json);
    json
}

fn write(fields: &[MessageField], mut message: &[u8], json: &mut String) {
    const OWN: &str = "this node has encoded it";
    let (mut comma, mut list) = ("", None);
    json.push('{');
    while !message.is_empty() {
        let (tag, _) = decode_key(&mut message).expect(OWN);
        let field = fields.iter().find(|field| field.number == tag).expect(OWN);
        if list == Some(tag) {
            json.push(',');
        } else {
            let end = if list.is_some() { "]" } else { "" };
            let begin = if field.is_list { "[" } else { "" };
            *json += &format!("{end}{comma}\"{}\":{begin}", field.name());
            list = field.is_list.then_some(tag);
        }
        comma = ",";
        // The value, or its length.
        let number = decode_varint(&mut message).expect(OWN);
        let mut part = || {
            let (part, rest) = message.split_at(number as usize);
            message = rest;
            part
        };
        match field.kind {
            FieldKind::Bool => *json += if number > 0 { "true" } else { "false" },
            FieldKind::Int => *json += &format!("\"{}\"", number as i64),
            FieldKind::Uint => *json += &format!("\"{number}\""),
            FieldKind::Text => *json += &Value::from(String::from_utf8_lossy(part())).to_string(),
            FieldKind::Bytes => *json += &format!("\"{}\"", BASE64.encode(part())),
            FieldKind::Choice(names) => match names.get(number as usize) {
                Some(name) => *json += &format!("\"{name}\""),
                None => *json += &(number as i32).to_string(),
            },
            FieldKind::Message(fields) => write(fields(), part(), json),
        }
    }
    *json += if list.is_some() { "]}" } else { "}" };
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;

    use super::super::messages::{EtcdMessage, Event, RangeRequest, TxnRequest, WatchResponse};
    use super::*;

    fn read<T: EtcdMessage>(body: &[u8]) -> Result<T, String> {
        super::read(T::fields(), body).map(|messages| T::decode(&*messages[0]).unwrap())
    }

    #[test]
    fn requests_have_either_spelling() {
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
        let single = read::<TxnRequest>(br#"{"success": {}}"#);
        assert_eq!(single, Err("success is {}: expected a list".to_owned()));
        let many = json!({"success": vec![json!({}); JSON_OBJECTS_MAX]}).to_string();
        assert!(read::<TxnRequest>(many.as_bytes()).unwrap_err().contains("objects"));
        let put = json!({"success": [{"requestPut": {"key": "YQ=="}}]});
        let txn: TxnRequest = read(put.to_string().as_bytes()).unwrap();
        assert_eq!(txn.success[0].request_put.as_ref().unwrap().key, "a");
    }

    #[test]
    fn answers_are_objects_without_zeros() {
        let event = Event { r#type: 1, ..Event::default() };
        let cancel_reason = "\"a\"".to_owned();
        let events = vec![event, Event::default()];
        let watch = WatchResponse { events, watch_id: -7, cancel_reason, ..Default::default() };
        let json = super::json(WatchResponse::fields(), &prost::Message::encode_to_vec(&watch));
        let expected =
            r#"{"watch_id":"-7","cancel_reason":"\"a\"","events":[{"type":"DELETE"},{}]}"#;
        assert_eq!(json, expected);
    }
}
