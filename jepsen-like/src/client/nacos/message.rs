//! The wire format of Nacos messages: a class name and a JSON body, wrapped in protobuf, in a gRPC
//! frame.
//!
//! ```text
//! Payload { 2: Metadata { 3: type }, 3: Any { 2: value } }
//! ```

use serde_json::Value;

/// The size of a gRPC frame header: a compression flag and the message length.
const HEADER_LEN: usize = 5;
/// Protobuf wire types.
const VARINT: u64 = 0;
const BYTES: u64 = 2;

/// A Nacos request, response or push.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Message {
    /// The name of the message's Java class.
    pub(super) kind: String,
    /// The JSON body.
    pub(super) body: Value,
}

impl Message {
    pub(super) fn new(kind: &str, body: Value) -> Message {
        Message { kind: kind.to_owned(), body }
    }

    /// Encodes the message as a gRPC frame.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut metadata = Vec::new();
        let mut any = Vec::new();
        let mut payload = Vec::new();
        append(&mut metadata, 3, self.kind.as_bytes());
        append(&mut any, 2, self.body.to_string().as_bytes());
        append(&mut payload, 2, &metadata);
        append(&mut payload, 3, &any);

        let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        [&[0], &length.to_be_bytes()[..], &payload].concat()
    }

    /// Removes and decodes the first message in `buffer`. Returns `None` if the message is
    /// incomplete, and fails if it is compressed or malformed.
    pub(super) fn take(buffer: &mut Vec<u8>) -> Result<Option<Message>, String> {
        let Some([flag, length @ ..]) = buffer.first_chunk::<HEADER_LEN>().copied() else {
            return Ok(None);
        };
        let end = HEADER_LEN + u32::from_be_bytes(length) as usize;
        if buffer.len() < end {
            return Ok(None);
        }

        let message = if flag == 0 { decode(&buffer[HEADER_LEN..end]) } else { None };
        buffer.drain(..end);
        message.map(Some).ok_or_else(|| "cannot decode a message".to_owned())
    }
}

/// Appends a length-delimited protobuf field: the key and the length as varints, then `bytes`.
fn append(buffer: &mut Vec<u8>, number: u64, bytes: &[u8]) {
    for mut value in [number << 3 | BYTES, bytes.len() as u64] {
        while value >= 0x80 {
            buffer.push(value as u8 | 0x80);
            value >>= 7;
        }
        buffer.push(value as u8);
    }
    buffer.extend(bytes);
}

fn decode(payload: &[u8]) -> Option<Message> {
    let kind = String::from_utf8(find_field(find_field(payload, 2)?, 3)?.to_vec()).ok()?;
    let body = serde_json::from_slice(find_field(find_field(payload, 3)?, 2)?).ok()?;
    Some(Message { kind, body })
}

/// Returns the last length-delimited field with the number `wanted`.
fn find_field(mut message: &[u8], wanted: u64) -> Option<&[u8]> {
    let mut found = None;
    while !message.is_empty() {
        let key = read_varint(&mut message)?;
        let value = read_varint(&mut message)?;
        match key & 7 {
            VARINT => {}
            BYTES => {
                let (bytes, rest) = message.split_at_checked(usize::try_from(value).ok()?)?;
                message = rest;
                if key >> 3 == wanted {
                    found = Some(bytes);
                }
            }
            _ => return None,
        }
    }
    found
}

fn read_varint(input: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = input.split_first()?;
        *input = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Message;

    #[test]
    fn a_message_has_the_wire_format_of_nacos() {
        let bytes = Message::new("A", json!(7)).encode();
        let payload = [0x12, 3, 0x1a, 1, b'A', 0x1a, 3, 0x12, 1, b'7'];
        assert_eq!(bytes, [&[0, 0, 0, 0, 10][..], &payload].concat());
    }

    #[test]
    fn messages_are_decoded_across_chunk_boundaries() {
        let long = Message::new("Long", json!({ "text": "x".repeat(70_000) }));
        let sent = [long.encode(), Message::new("B", json!({})).encode()].concat();

        let mut buffer = Vec::new();
        let mut read = Vec::new();
        for chunk in sent.chunks(999) {
            buffer.extend(chunk);
            while let Some(message) = Message::take(&mut buffer).unwrap() {
                read.push(message);
            }
        }

        assert_eq!(read, [long, Message::new("B", json!({}))]);
        assert!(buffer.is_empty());
    }

    #[test]
    fn unknown_fields_are_skipped_and_malformed_messages_are_errors() {
        // Includes fields that servers may add: a number, headers and the client's address.
        let metadata = [0x08, 0x96, 1, 0x3a, 0, 0x1a, 1, b'A', 0x42, 1, b'x'];
        let payload = [&[0x12, 11][..], &metadata, &[0x1a, 4, 0x12, 2, b'{', b'}']].concat();
        let frame = |payload: &[u8]| [&[0, 0, 0, 0, payload.len() as u8], payload].concat();
        assert_eq!(Message::take(&mut frame(&payload)), Ok(Some(Message::new("A", json!({})))));

        for wrong in [&[0x12, 200][..], &[0xff; 12], &[]] {
            assert!(Message::take(&mut frame(wrong)).is_err(), "{wrong:?}");
        }
    }
}
