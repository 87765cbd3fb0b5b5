//! Framing. A frame is the body's length and its CRC-32, each a little-endian `u32`, followed by
//! the body.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout};

use roost_core::limits::PEER_SILENCE_MS_MAX;

pub(super) const FRAME_HEADER_BYTES: usize = 8;
/// The most memory that is reserved for bytes that have not arrived yet.
const READ_BYTES: usize = 64 << 10;

/// The first two bytes of a TLS alert (type 21, major version 3), read as the low half of a length.
const TLS_ALERT: usize = 0x0315;

/// Builds the error for an oversized frame. The "length" may really be the first bytes of an HTTP
/// or TLS response, which gets a more helpful message.
fn too_long(bytes: usize, limit: usize) -> io::Error {
    let reason = if bytes == u32::from_le_bytes(*b"HTTP") as usize {
        "that address is an HTTP server: specify the node's peer address (peer.listen), not \
             its client address"
            .to_owned()
    } else if bytes & 0xFFFF == TLS_ALERT {
        "the port uses TLS: specify the node's peer address (peer.listen), and set the same \
             peer.tls on all nodes"
            .to_owned()
    } else {
        format!("a frame has {bytes} bytes, but the limit is {limit}")
    };
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Builds the header of a frame whose body is the concatenation of `parts`.
pub(super) fn frame_header(parts: [&[u8]; 2]) -> [u8; FRAME_HEADER_BYTES] {
    let mut checksum = crc32fast::Hasher::new();
    for part in parts {
        checksum.update(part);
    }

    // The cast cannot overflow: payloads are far smaller than 4 GiB.
    let length = (parts[0].len() + parts[1].len()) as u32;
    let mut header = [0; FRAME_HEADER_BYTES];
    header[..4].copy_from_slice(&length.to_le_bytes());
    header[4..].copy_from_slice(&checksum.finalize().to_le_bytes());
    header
}

/// Reads frames and returns their bodies as slices of its buffer. Cancel safe. A closed connection
/// is reported as `UnexpectedEof`.
pub(super) struct FrameReader<R> {
    io: R,
    buffer: BytesMut,
    limit: usize,
    /// When to verify the length of the current frame, if it is still incomplete by then.
    verify_length_at: Option<Instant>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Creates a reader that accepts bodies of at most `limit` bytes.
    pub(super) fn new(io: R, limit: usize) -> FrameReader<R> {
        FrameReader { io, buffer: BytesMut::new(), limit, verify_length_at: None }
    }

    pub(super) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    pub(super) async fn next(&mut self) -> io::Result<Bytes> {
        loop {
            if let Some(body) = self.next_buffered()? {
                return Ok(body);
            }
            self.fill().await?;
        }
    }

    /// Returns the next body if it is already fully buffered.
    pub(super) fn next_buffered(&mut self) -> io::Result<Option<Bytes>> {
        // Check the length before the header is complete, because a response in another protocol
        // may be shorter than a header.
        if let Some(length) = self.length().filter(|length| *length > self.limit) {
            return Err(too_long(length, self.limit));
        }

        let Some((length, checksum)) = self.header() else { return Ok(None) };
        if self.buffer.len() < FRAME_HEADER_BYTES + length {
            return self.verify_length(checksum).map(|()| None);
        }

        self.verify_length_at = None;
        let body = self.buffer.split_to(FRAME_HEADER_BYTES + length).freeze();
        let body = body.slice(FRAME_HEADER_BYTES..);
        if crc32fast::hash(&body) != checksum {
            let reason = "a frame does not match its checksum";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(Some(body))
    }

    /// Fails if an incomplete frame has really ended already, because its length was damaged.
    ///
    /// The checksum does not cover the length. Later frames, including pings, would count as the
    /// rest of this one, and could keep the connection open for days without delivering anything.
    /// The search is slow, so it only runs for a frame that takes longer than a silence may last.
    fn verify_length(&mut self, checksum: u32) -> io::Result<()> {
        let now = Instant::now();
        let interval = Duration::from_millis(PEER_SILENCE_MS_MAX);
        if now < *self.verify_length_at.get_or_insert(now + interval) {
            return Ok(());
        }
        self.verify_length_at = Some(now + interval);

        let mut prefix = crc32fast::Hasher::new();
        for byte in self.buffer[FRAME_HEADER_BYTES..].chunks(1) {
            prefix.update(byte);
            if prefix.clone().finalize() == checksum {
                let reason = "the length of a frame is damaged";
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
        }
        Ok(())
    }

    /// Returns whether a part of the next frame has arrived.
    pub(super) fn has_partial_frame(&self) -> bool {
        !self.buffer.is_empty()
    }

    fn length(&self) -> Option<usize> {
        self.buffer.first_chunk::<4>().map(|length| u32::from_le_bytes(*length) as usize)
    }

    fn header(&self) -> Option<(usize, u32)> {
        let checksum = self.buffer.get(4..)?.first_chunk::<4>()?;
        Some((self.length()?, u32::from_le_bytes(*checksum)))
    }

    /// Reads more bytes into the buffer. The buffer only grows in proportion to the bytes received,
    /// so a header alone cannot force a large allocation.
    pub(super) async fn fill(&mut self) -> io::Result<()> {
        let chunk = READ_BYTES.min(self.limit + FRAME_HEADER_BYTES);
        let buffered = self.buffer.len();
        let missing = match self.header() {
            Some((length, _)) => (FRAME_HEADER_BYTES + length).saturating_sub(buffered),
            None => FRAME_HEADER_BYTES,
        };
        self.buffer.reserve(missing.clamp(chunk / 4, buffered.max(chunk)));

        let idle_timeout = Duration::from_millis(PEER_SILENCE_MS_MAX);
        let (kind, reason) = match timeout(idle_timeout, self.io.read_buf(&mut self.buffer)).await {
            Ok(Ok(0)) => {
                (io::ErrorKind::UnexpectedEof, "the remote side closed the connection".to_owned())
            }
            Ok(read) => return read.map(drop),
            Err(_) => {
                let reason = format!("nothing was received for {PEER_SILENCE_MS_MAX} ms");
                (io::ErrorKind::TimedOut, reason)
            }
        };
        Err(io::Error::new(kind, reason))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;

    fn frame(body: &[u8]) -> Vec<u8> {
        [&frame_header([body, &[]]), body].concat()
    }

    /// Reads the first frame from a connection on which ten of the `bytes` arrive per second.
    async fn read_slowly(bytes: Vec<u8>) -> io::Result<Bytes> {
        let (mut writer, reader) = duplex(64);
        tokio::spawn(async move {
            for piece in bytes.chunks(10) {
                writer.write_all(piece).await?;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            io::Result::Ok(())
        });
        FrameReader::new(reader, 1 << 20).next().await
    }

    #[tokio::test(start_paused = true)]
    async fn a_damaged_length_is_noticed_although_more_frames_keep_arriving() {
        let mut bytes = frame(b"ping").repeat(10);
        bytes[2] ^= 1;

        let error = read_slowly(bytes).await.unwrap_err();
        assert_eq!(error.to_string(), "the length of a frame is damaged");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_frame_arrives_even_if_it_contains_other_frames() {
        let body = frame(b"ping").repeat(50);
        assert_eq!(read_slowly(frame(&body)).await.unwrap(), body);
    }
}
