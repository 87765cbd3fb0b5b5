//! The bodies of answers, compressed for clients that can read that.

use std::io::Write;

use axum::body::Bytes;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;

/// Shorter texts are not compressed.
const PACKED_BYTES_MIN: usize = 1_024;

/// The body of an answer. Many clients can share it.
#[derive(Clone, Debug)]
pub(crate) struct Packed {
    body: Bytes,
    is_packed: bool,
}

impl Packed {
    /// Returns a text as a body, compressed if the client takes gzip.
    pub(crate) fn new(text: String, takes_gzip: bool) -> Packed {
        let is_packed = takes_gzip && text.len() >= PACKED_BYTES_MIN;
        let body = if is_packed { gzip(text.as_bytes()) } else { text.into() };
        Packed { body, is_packed }
    }

    /// Returns its size in bytes.
    pub(crate) fn len(&self) -> usize {
        self.body.len()
    }

    /// Returns an answer with this body.
    pub(crate) fn answer(&self, content_type: &'static str) -> Response {
        let kind = [(header::CONTENT_TYPE, HeaderValue::from_static(content_type))];
        let mut response = (kind, self.body.clone()).into_response();
        if self.is_packed {
            let packed = HeaderValue::from_static("gzip");
            response.headers_mut().insert(header::CONTENT_ENCODING, packed);
        }
        response
    }
}

pub(super) fn gzip(text: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let written = encoder.write_all(text).and_then(|()| encoder.finish());
    written.expect("it is written to memory").into()
}

/// Returns whether a client takes answers that are compressed with gzip.
pub(crate) fn takes_gzip(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(header::ACCEPT_ENCODING).iter();
    let codings = accepted.filter_map(|value| value.to_str().ok()).flat_map(|it| it.split(','));
    codings.map(|coding| coding.split_once(';').unwrap_or((coding, ""))).any(|(name, quality)| {
        let quality = quality.trim().strip_prefix("q=").map(str::parse::<f32>);
        name.trim().eq_ignore_ascii_case("gzip") && quality != Some(Ok(0.0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_takes_gzip_unless_it_gives_it_no_weight() {
        for (accepted, expected) in [
            ("gzip", true),
            ("deflate, GZIP ;q=0.5", true),
            ("gzip; q=0.000", false),
            ("br, identity", false),
        ] {
            let accepted = [(header::ACCEPT_ENCODING, HeaderValue::from_static(accepted))];
            let headers = HeaderMap::from_iter(accepted.clone());
            assert_eq!(takes_gzip(&headers), expected, "{accepted:?}");
        }
    }
}
