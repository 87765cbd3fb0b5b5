//! Binary encoding with bincode: little-endian, with fixed-width integers and a size limit. No
//! other module uses bincode directly.
//!
//! The encoding is not self-describing, so code that stores or sends it must prefix a format
//! version.

use bincode::Options;
use serde::Serialize;
use serde::de::DeserializeOwned;

const ALWAYS_ENCODES: &str = "the crate's own types always encode";

/// Why bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input is longer than the caller allows.
    #[error("{bytes} bytes, the limit is {limit}")]
    TooLarge {
        /// The length of the input.
        bytes: usize,
        /// The maximum length.
        limit: usize,
    },

    /// The input is truncated, has trailing bytes, or is not a valid value of the expected type.
    #[error("{0}")]
    Malformed(String),
}

/// Allows `?` in functions whose error is only shown to a person or sent to a peer.
impl From<DecodeError> for String {
    fn from(err: DecodeError) -> String {
        err.to_string()
    }
}

fn options() -> impl Options {
    bincode::DefaultOptions::new().with_fixint_encoding()
}

/// Encodes `value`. This cannot fail for roost's types, which contain no sequences of unknown
/// length and no floats.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(encoded_len(value));

    // Avoid `Options::serialize`, which would compile the size computation twice for every type.
    value.serialize(&mut bincode::Serializer::new(&mut bytes, options())).expect(ALWAYS_ENCODES);
    bytes
}

/// Returns the length of what [`encode`] would return, without allocating.
pub fn encoded_len<T: Serialize>(value: &T) -> usize {
    options().serialized_size(value).expect(ALWAYS_ENCODES) as usize
}

/// Decodes the value at the start of `bytes`, and advances `bytes` past it. Returns `None` if the
/// value is truncated or invalid.
pub fn decode_next<T: DeserializeOwned + Serialize>(bytes: &mut &[u8]) -> Option<T> {
    let value = options().allow_trailing_bytes().deserialize(bytes).ok()?;
    *bytes = bytes.get(encoded_len(&value)..)?;
    Some(value)
}

/// Decodes a value that takes up all of `bytes`, allocating at most about `limit` bytes.
///
/// Fails if there are trailing bytes, a length exceeds `limit`, or the value is
/// invalid for its type, such as a malformed path.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, DecodeError> {
    if bytes.len() > limit {
        return Err(DecodeError::TooLarge { bytes: bytes.len(), limit });
    }

    options()
        .with_limit(limit as u64)
        .deserialize(bytes)
        .map_err(|err| DecodeError::Malformed(err.to_string()))
}
