//! The gRPC wire format. Each message is prefixed with a one-byte compression flag and its length
//! as a big-endian `u32`.
//!
//! roost has its own framing instead of using tonic, because the framing is small and accounts for
//! the memory of each message. The `grpc` module charges the bytes of a message to its client as
//! they arrive, and rejects the call when the node's budget is exhausted.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Message parts up to this size are copied when they are framed. Longer ones are passed on as they
/// are.
const COPIED_BYTES_MAX: usize = 4 << 10;
/// The size of the prefix before each message.
const PREFIX_BYTES: usize = 5;

/// An error in the framing of a client's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameError {
    /// The message is `length` bytes long, but the limit is `max`.
    TooLong { length: usize, max: usize },
}

/// A message as received from a client, still compressed if it was sent that way.
pub(crate) struct WireMessage {
    pub(crate) bytes: Bytes,
    pub(crate) is_compressed: bool,
}

/// Removes the first message from `buffer`, or returns `None` if it is incomplete. Fails if it is
/// longer than `max` bytes.
pub(crate) fn take_message(
    buffer: &mut BytesMut,
    max: usize,
) -> Result<Option<WireMessage>, FrameError> {
    let Some((mut prefix, rest)) = buffer.split_at_checked(PREFIX_BYTES) else {
        return Ok(None);
    };
    let is_compressed = prefix.get_u8() != 0;
    let length = prefix.get_u32() as usize;
    if length > max {
        return Err(FrameError::TooLong { length, max });
    }
    if rest.len() < length {
        return Ok(None);
    }

    buffer.advance(PREFIX_BYTES);
    if buffer.len() == length {
        return Ok(Some(WireMessage { bytes: std::mem::take(buffer).freeze(), is_compressed }));
    }
    let bytes = buffer.split_to(length).freeze();

    // The remainder shares the message's allocation, and would keep it alive for as long as the
    // call lasts. Copy the remainder out, but only if it is no longer than the message, which keeps
    // the cost of a burst linear.
    if length > COPIED_BYTES_MAX && buffer.len() <= length {
        *buffer = BytesMut::from(&buffer[..]);
    }
    Ok(Some(WireMessage { bytes, is_compressed }))
}

/// An outgoing message, made of parts that can be shared with other messages.
#[derive(Clone, Debug)]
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
    /// Returns the prefixed message as a list of chunks. Short parts are coalesced, and long parts
    /// are not copied.
    pub(crate) fn into_chunks(self) -> Vec<Bytes> {
        let length: usize = self.0.iter().map(Bytes::len).sum();
        let mut chunks = Vec::new();
        let copied = self.0.iter().map(Bytes::len).filter(|length| *length <= COPIED_BYTES_MAX);
        let mut buffer = BytesMut::with_capacity(PREFIX_BYTES + copied.sum::<usize>());
        buffer.put_u8(0);
        buffer.put_u32(u32::try_from(length).expect("messages of this program are short"));

        for part in self.0 {
            if part.len() <= COPIED_BYTES_MAX {
                buffer.extend_from_slice(&part);
            } else {
                chunks.extend([buffer.split().freeze(), part]);
            }
        }

        chunks.push(buffer.freeze());
        chunks.retain(|chunk| !chunk.is_empty());
        chunks
    }
}

#[cfg(test)]
mod testing;
