//! The messages of gRPC on the wire. Each is behind a byte that says whether it is compressed, and its length.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Longer parts of messages are not copied.
const COPIED_BYTES_MAX: usize = 4 << 10;
/// Before each message.
const HEAD_BYTES: usize = 5;

/// Why the messages of a client cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameError {
    /// The message has so many bytes, and may have fewer.
    TooLong { length: usize, max: usize },
}

/// A message as a client has sent it.
pub(crate) struct WireMessage {
    pub(crate) bytes: Bytes,
    pub(crate) is_compressed: bool,
}

/// Takes the first message if all of it has arrived. It may have `max` bytes.
pub(crate) fn take_message(
    arrived: &mut BytesMut,
    max: usize,
) -> Result<Option<WireMessage>, FrameError> {
    let Some((mut head, rest)) = arrived.split_at_checked(HEAD_BYTES) else {
        return Ok(None);
    };
    let (is_compressed, length) = (head.get_u8() != 0, head.get_u32() as usize);
    if length > max {
        return Err(FrameError::TooLong { length, max });
    }
    if rest.len() < length {
        return Ok(None);
    }
    arrived.advance(HEAD_BYTES);
    let bytes = arrived.split_to(length).freeze();
    // The rest of the buffer would keep all of its memory for as long as the call lasts. Copying
    // only a rest that is shorter than the message keeps the cost of a burst linear.
    if arrived.is_empty() || length > COPIED_BYTES_MAX && arrived.len() <= length {
        *arrived = BytesMut::from(&arrived[..]);
    }
    Ok(Some(WireMessage { bytes, is_compressed }))
}

/// A message in parts, which other messages can share.
pub(crate) struct Parts(pub(crate) Vec<Bytes>);

impl From<String> for Parts {
    fn from(message: String) -> Parts {
        Parts(vec![message.into()])
    }
}

impl From<Bytes> for Parts {
    fn from(message: Bytes) -> Parts {
        Parts(vec![message])
    }
}

impl Parts {
    /// Returns the message with its head, in pieces. Only short parts are copied.
    pub(crate) fn framed(self) -> Vec<Bytes> {
        let length: usize = self.0.iter().map(Bytes::len).sum();
        let (mut pieces, mut short) = (Vec::new(), BytesMut::new());
        short.put_u8(0);
        short.put_u32(u32::try_from(length).expect("messages of this program are short"));
        for part in self.0 {
            if part.len() <= COPIED_BYTES_MAX {
                short.extend_from_slice(&part);
            } else {
                pieces.extend([short.split().freeze(), part]);
            }
        }
        pieces.push(short.freeze());
        pieces.retain(|piece| !piece.is_empty());
        pieces
    }
}

#[cfg(test)]
#[path = "frame_test.rs"]
mod frame_test;
