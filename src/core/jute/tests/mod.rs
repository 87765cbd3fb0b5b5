//! Tests of the codec: golden bytes from ZooKeeper's own classes, random round trips, and malformed
//! input.

mod golden;
mod hostile;
mod random;

use super::{DecodeError, Jute, Reader, Writer};

/// Returns the encoding of `value`.
fn encoded(value: &impl Jute) -> Vec<u8> {
    bytes(|writer| value.write(writer))
}

/// Returns the bytes that `write` produces.
fn bytes(write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut Writer::new(&mut out));
    out
}

/// Decodes a value, and asserts that it uses all of `bytes`.
fn decoded<T: Jute>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut reader = Reader::new(bytes);
    let value = reader.read()?;
    assert!(reader.rest().is_empty(), "{} bytes were left", reader.rest().len());
    Ok(value)
}
