//! Binary encoding with bincode: little-endian, with fixed-width integers and a size limit. No
//! other module uses bincode directly.
//!
//! The encoding is not self-describing, so code that stores or sends it must prefix a format
//! version.

use bincode::Options;
use serde::Serialize;
use serde::de::DeserializeOwned;

fn options() -> impl Options {
    bincode::DefaultOptions::new().with_fixint_encoding()
}

/// Encodes `value`. This cannot fail for roost's types, which contain no sequences of unknown
/// length and no floats.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let message = "the crate's own types always encode";
    let length = options().serialized_size(value).expect(message);
    let mut bytes = Vec::with_capacity(length as usize);

    // Avoid `Options::serialize`, which would compile the size computation twice for every type.
    value.serialize(&mut bincode::Serializer::new(&mut bytes, options())).expect(message);
    bytes
}

/// Decodes a value that takes up all of `bytes`, allocating at most about `limit` bytes.
///
/// Fails with the reason if there are trailing bytes, a length exceeds `limit`, or the value is
/// invalid for its type, such as a malformed path.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, String> {
    if bytes.len() > limit {
        return Err(format!("{} bytes, the limit is {limit}", bytes.len()));
    }
    options().with_limit(limit as u64).deserialize(bytes).map_err(|err| err.to_string())
}
