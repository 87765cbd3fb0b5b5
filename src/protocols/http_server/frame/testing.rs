//! Property checks for decoding the gRPC messages of a client, for arbitrary input. The fuzz target
//! `grpc` includes this file.

use bytes::{Bytes, BytesMut};

use roost_core::limits::GRPC_MESSAGE_BYTES_MAX;

use super::{Parts, take_message};

/// Decodes a stream that arrives in chunks, and checks that encoding the messages again reproduces
/// it. The first byte of `stream` is the chunk size.
pub(crate) fn check(stream: &[u8]) {
    let Some((chunk_size, stream)) = stream.split_first() else { return };

    let mut buffer = BytesMut::new();
    let mut messages = Vec::new();
    for chunk in stream.chunks(usize::from(*chunk_size).max(1)) {
        buffer.extend_from_slice(chunk);
        loop {
            match take_message(&mut buffer, GRPC_MESSAGE_BYTES_MAX) {
                Ok(Some(message)) if message.is_compressed => return,
                Ok(Some(message)) => messages.push(message.bytes),
                Ok(None) => break,
                Err(_) => return,
            }
        }
    }

    let reencoded = messages.into_iter().flat_map(|message| Parts::from(message).into_chunks());
    let reencoded: Vec<Bytes> = reencoded.chain([buffer.freeze()]).collect();
    assert_eq!(reencoded.concat(), stream, "what was read differs from what was sent");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_long_message_does_not_share_its_allocation_with_the_buffer() {
        let long = Parts::from(Bytes::from(vec![7; 100_000])).into_chunks().concat();
        for rest in [&b""[..], b"rest"] {
            let mut buffer = BytesMut::from(&[&long[..], rest].concat()[..]);
            let message = take_message(&mut buffer, 100_000).unwrap().unwrap().bytes;
            assert_eq!((message.len(), &buffer[..]), (100_000, rest));
            assert!(message.is_unique());
        }
    }

    proptest! {
        #[test]
        fn messages_are_decoded_for_any_chunk_size(
            messages in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..50), 0..5),
            chunk_size in any::<u8>(),
            rest in prop::collection::vec(any::<u8>(), 0..9),
        ) {
            let framed = messages.into_iter().flat_map(|m| Parts::from(Bytes::from(m)).into_chunks());
            let stream: Vec<Bytes> = framed.chain([rest.into()]).collect();
            check(&[&[chunk_size][..], &stream.concat()].concat());
        }
    }
}
