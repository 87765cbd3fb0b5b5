//! Decodes user-supplied text. Windows tools often start a file with a byte order mark (BOM).

use std::borrow::Cow;
use std::io;
use std::path::Path;

/// Strips the byte order mark, if any, and converts UTF-16 to UTF-8. Returns `None` if the mark
/// indicates UTF-16 but the text is not valid UTF-16.
pub fn strip_bom(bytes: &[u8]) -> Option<Cow<'_, [u8]>> {
    let decode_unit: fn([u8; 2]) -> u16 = match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => return Some(Cow::Borrowed(rest)),
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return Some(Cow::Borrowed(bytes)),
    };

    let units = bytes[2..].chunks_exact(2).map(|pair| decode_unit([pair[0], pair[1]]));
    let text: Result<String, _> = char::decode_utf16(units).collect();
    text.ok().map(|text| Cow::Owned(text.into_bytes()))
}

/// Decodes file contents or user input. Fails if `bytes` is neither UTF-8 nor UTF-16 with a byte
/// order mark.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = strip_bom(bytes).and_then(|text| String::from_utf8(text.into_owned()).ok());
    text.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it is neither UTF-8 nor UTF-16"))
}

/// Reads and decodes a text file.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

// Deprecated names from version 0.5 and earlier.

#[doc(hidden)]
pub use self::strip_bom as without_mark;

#[cfg(test)]
mod tests {
    use super::decode;

    #[test]
    fn decodes_text_with_and_without_bom() {
        let utf16 = |unit: fn(u16) -> [u8; 2]| {
            "\u{feff}ann:größe".encode_utf16().flat_map(unit).collect::<Vec<u8>>()
        };
        let little = utf16(u16::to_le_bytes);
        let big = utf16(u16::to_be_bytes);

        for bytes in ["ann:größe".as_bytes(), "\u{feff}ann:größe".as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).unwrap(), "ann:größe");
        }

        for invalid in [&b"gr\xf6\xdfe"[..], b"\xff\xfe\x00\xd8"] {
            assert!(decode(invalid).is_err(), "{invalid:?}");
        }
    }
}
