//! Response bodies that are compressed for clients that accept gzip.

use std::io::Write;

use axum::body::Bytes;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;

/// Bodies shorter than this are not compressed.
const COMPRESSED_BYTES_MIN: usize = 1_024;

/// A response body, possibly compressed. Cheap to clone, so that many clients can share it.
#[derive(Clone, Debug)]
pub(crate) struct EncodedBody {
    body: Bytes,
    is_compressed: bool,
}

impl EncodedBody {
    /// Creates a body from `text`, compressing it if the client accepts gzip and it is long enough.
    pub(crate) fn new(mut text: String, accepts_gzip: bool) -> EncodedBody {
        let is_packed = accepts_gzip && text.len() >= COMPRESSED_BYTES_MIN;
        let body = if is_packed {
            gzip(text.as_bytes())
        } else {
            // Only the length is counted, so do not keep the spare capacity.
            text.shrink_to_fit();
            text.into()
        };
        EncodedBody { body, is_compressed: is_packed }
    }

    /// Creates a body from bytes that are already compressed.
    pub(crate) fn from_gzip(gzip: Vec<u8>) -> EncodedBody {
        EncodedBody { body: gzip.into_boxed_slice().into(), is_compressed: true }
    }

    /// Returns the bytes of the body, if it is compressed.
    pub(crate) fn into_gzip(self) -> Option<Bytes> {
        self.is_compressed.then_some(self.body)
    }

    /// Returns the encoded size in bytes.
    pub(crate) fn len(&self) -> usize {
        self.body.len()
    }

    /// Builds a response with this body.
    pub(crate) fn to_response(&self, content_type: &'static str) -> Response {
        let headers = [(header::CONTENT_TYPE, HeaderValue::from_static(content_type))];
        let mut response = (headers, self.body.clone()).into_response();
        if self.is_compressed {
            let encoding = HeaderValue::from_static("gzip");
            response.headers_mut().insert(header::CONTENT_ENCODING, encoding);

            // A cache must not pass this body to a client that cannot decompress it.
            let vary = HeaderValue::from_static("accept-encoding");
            response.headers_mut().insert(header::VARY, vary);
        }
        response
    }
}

pub(super) fn gzip(text: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let written = encoder.write_all(text).and_then(|()| encoder.finish());
    // Only the length is counted, so do not keep the spare capacity.
    written.expect("it is written to memory").into_boxed_slice().into()
}

/// Returns whether the request's `Accept-Encoding` allows gzip.
pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::ACCEPT_ENCODING).iter();
    let mut codings =
        values.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(','));
    codings.any(|coding| {
        let (name, quality) = coding.split_once(';').unwrap_or((coding, ""));
        let quality = quality.trim().strip_prefix("q=").map(str::parse::<f32>);
        name.trim().eq_ignore_ascii_case("gzip") && quality != Some(Ok(0.0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_is_accepted_unless_its_quality_is_zero() {
        for (accepted, expected) in [
            ("gzip", true),
            ("deflate, GZIP ;q=0.5", true),
            ("gzip; q=0.000", false),
            ("br, identity", false),
        ] {
            let accepted = [(header::ACCEPT_ENCODING, HeaderValue::from_static(accepted))];
            let headers = HeaderMap::from_iter(accepted.clone());
            assert_eq!(accepts_gzip(&headers), expected, "{accepted:?}");
        }
    }
}
