//! Properties of the messages of a client, whatever it sends. The fuzz target `grpc` includes this file.

use bytes::{Bytes, BytesMut};

use super::{Parts, take_message};
use crate::limits::GRPC_MESSAGE_BYTES_MAX;

/// Checks the messages of a stream that arrives in pieces. The first byte is the length of a piece.
pub(crate) fn check(stream: &[u8]) {
    let Some((length, stream)) = stream.split_first() else { return };
    let (mut arrived, mut messages) = (BytesMut::new(), Vec::new());
    for piece in stream.chunks(usize::from(*length).max(1)) {
        arrived.extend_from_slice(piece);
        loop {
            match take_message(&mut arrived, GRPC_MESSAGE_BYTES_MAX) {
                Ok(Some(message)) if message.is_compressed => return,
                Ok(Some(message)) => messages.push(message.bytes),
                Ok(None) => break,
                Err(_) => return,
            }
        }
    }
    let read = messages.into_iter().flat_map(|message| Parts::from(message).framed());
    let read: Vec<Bytes> = read.chain([arrived.freeze()]).collect();
    assert_eq!(read.concat(), stream, "what was read differs from what was sent");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_long_message_leaves_its_memory_to_nobody() {
        let long = Parts::from(Bytes::from(vec![7; 100_000])).framed().concat();
        for rest in [&b""[..], b"rest"] {
            let mut arrived = BytesMut::from(&[&long[..], rest].concat()[..]);
            let message = take_message(&mut arrived, 100_000).unwrap().unwrap().bytes;
            assert_eq!((message.len(), &arrived[..]), (100_000, rest));
            assert!(message.is_unique());
        }
    }

    proptest! {
        #[test]
        fn messages_are_read_however_they_arrive(
            messages in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..50), 0..5),
            length in any::<u8>(),
            rest in prop::collection::vec(any::<u8>(), 0..9),
        ) {
            let framed = messages.into_iter().flat_map(|it| Parts::from(Bytes::from(it)).framed());
            let stream: Vec<Bytes> = framed.chain([rest.into()]).collect();
            check(&[&[length][..], &stream.concat()].concat());
        }
    }
}
