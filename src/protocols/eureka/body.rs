//! Compresses and decompresses lists piece by piece. The text of a full list is larger than the
//! state that it describes, so a small node may not have the memory for all of it.

use std::io::{self, Cursor, Read, Write};

use axum::body::{Body, Bytes};
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;

use roost_cluster::node::ReadMemory;
use roost_core::limits::SMALL_READ_BYTES_MAX;

use crate::http_server::EncodedBody;
use crate::services::ServiceError;

/// How much text is compressed or decompressed at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// Collects the text of a response.
#[derive(Default)]
pub(super) struct BodyWriter {
    /// The text that has not been compressed.
    pub(super) text: String,
    uses_gzip: bool,
    /// The estimated size of the finished body.
    capacity: usize,
    /// Created with the first full chunk, because most responses are shorter.
    encoder: Option<GzEncoder<Vec<u8>>>,
    /// The length of the text that has been passed to `encoder`.
    encoded_len: usize,
}

impl BodyWriter {
    /// Creates a writer for a body of about `capacity` bytes, after any compression.
    pub(super) fn new(capacity: usize, uses_gzip: bool) -> BodyWriter {
        let text = String::with_capacity(if uses_gzip { 0 } else { capacity });
        BodyWriter { text, uses_gzip, capacity, ..BodyWriter::default() }
    }

    /// Returns the length of all the text so far.
    pub(super) fn text_len(&self) -> usize {
        self.encoded_len + self.text.len()
    }

    /// Compresses the collected text, if it fills a chunk and the body uses gzip.
    pub(super) fn compress_chunk(&mut self) {
        if !self.uses_gzip || self.text.len() < CHUNK_BYTES {
            return;
        }

        let new_encoder = || GzEncoder::new(Vec::with_capacity(self.capacity), Compression::fast());
        let encoder = self.encoder.get_or_insert_with(new_encoder);
        encoder.write_all(self.text.as_bytes()).expect("it is written to memory");
        self.encoded_len += self.text.len();
        self.text.clear();
    }

    pub(super) fn finish(self) -> EncodedBody {
        let Some(mut encoder) = self.encoder else {
            return EncodedBody::new(self.text, self.uses_gzip);
        };

        let written = encoder.write_all(self.text.as_bytes()).and_then(|()| encoder.finish());
        EncodedBody::from_gzip(written.expect("it is written to memory"))
    }
}

/// Returns a body that decompresses `gzip` as the client reads it. Fails if `memory` has no room
/// for another such body.
pub(super) fn decompressing_body(gzip: Bytes, memory: &ReadMemory) -> Result<Body, ServiceError> {
    // A slow client keeps `gzip` alive after the cache has dropped it. The allowance for the
    // decoder makes this a large read, so that the memory limits the number of such clients.
    let charge = memory.reserve(gzip.len() + SMALL_READ_BYTES_MAX);
    let charge = charge.ok_or_else(ServiceError::out_of_memory)?;

    let decoder = GzDecoder::new(Cursor::new(gzip));
    let chunks = futures::stream::try_unfold((decoder, charge), |(mut decoder, charge)| async {
        // A fast client must not keep this thread from its other connections.
        tokio::task::yield_now().await;

        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let length = decoder.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
        io::Result::Ok((length > 0).then_some((chunk, (decoder, charge))))
    });
    Ok(Body::from_stream(chunks))
}
