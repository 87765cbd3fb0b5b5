use super::{DecodeError, Jute, Reader, Writer};
use crate::types::{Acl, AclId, Perms};

impl Jute for Acl {
    fn read(reader: &mut Reader<'_>) -> Result<Acl, DecodeError> {
        // ZooKeeper also accepts unknown bits, which grant nothing, so mask them out.
        let perms: u32 = reader.read()?;
        Ok(Acl { perms: Perms(perms & Perms::ALL.0), id: reader.read()? })
    }

    fn write(&self, writer: &mut Writer<'_>) {
        self.perms.0.write(writer);
        self.id.write(writer);
    }
}

/// The scheme and the id may be invalid UTF-8 (see `decode_lossy`). Null is read as an empty
/// string.
impl Jute for AclId {
    fn read(reader: &mut Reader<'_>) -> Result<AclId, DecodeError> {
        let mut read_string = || Ok(decode_lossy(reader.bytes()?.unwrap_or_default()));
        Ok(AclId { scheme: read_string()?, id: read_string()? })
    }

    fn write(&self, writer: &mut Writer<'_>) {
        self.scheme.write(writer);
        self.id.write(writer);
    }
}

/// Decodes `bytes` as a string, tolerating invalid UTF-8.
///
/// Java encodes a character above U+FFFF as two surrogates of three bytes each. This function joins
/// such pairs, so that names from Java clients equal the same names from other clients. Any other
/// invalid sequence becomes U+FFFD.
fn decode_lossy(bytes: &[u8]) -> String {
    if let Ok(text) = std::str::from_utf8(bytes) {
        return text.to_owned();
    }

    let mut utf8 = Vec::with_capacity(bytes.len());
    let mut rest = bytes;
    while let Some((&first, tail)) = rest.split_first() {
        match surrogate_pair(rest) {
            Some(joined) => {
                utf8.extend_from_slice(joined.encode_utf8(&mut [0; 4]).as_bytes());
                rest = &rest[6..];
            }
            None => {
                utf8.push(first);
                rest = tail;
            }
        }
    }

    String::from_utf8_lossy(&utf8).into_owned()
}

/// If `bytes` starts with an encoded surrogate pair, returns the character that it represents.
fn surrogate_pair(bytes: &[u8]) -> Option<char> {
    match *bytes.first_chunk::<6>()? {
        [0xed, a @ 0xa0..=0xaf, b @ 0x80..=0xbf, 0xed, c @ 0xb0..=0xbf, d @ 0x80..=0xbf] => {
            let [a, b, c, d] = [a & 0x0f, b & 0x3f, c & 0x0f, d & 0x3f].map(u32::from);
            char::from_u32(0x10000 + (a << 16 | b << 10 | c << 6 | d))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::decode_lossy;

    #[test]
    fn java_surrogate_pairs_are_joined() {
        // U+1F600 in UTF-16 is D83D DE00.
        assert_eq!(decode_lossy(b"a\xed\xa0\xbd\xed\xb8\x80b"), "a\u{1f600}b");
        assert_eq!(decode_lossy("a\u{1f600}b".as_bytes()), "a\u{1f600}b");
        assert_eq!(decode_lossy(b"\xed\xaf\xbf\xed\xbf\xbf"), "\u{10ffff}");
    }

    #[test]
    fn invalid_utf8_is_replaced() {
        assert!(decode_lossy(b"x\xff\xed\xa0\xbd").starts_with("x\u{fffd}"));
    }
}
