//! Decodes user-supplied text. Windows tools often start a file with a byte order mark (BOM).

use std::borrow::Cow;
use std::fmt::Display;
use std::io;
use std::path::Path;

/// Looks like a space, but no parser treats it as one. It comes with text that is copied from web
/// pages and chats.
pub const NO_BREAK_SPACE: char = '\u{a0}';

/// Explains a syntax error that [`NO_BREAK_SPACE`] has caused.
pub const NO_BREAK_SPACE_HINT: &str =
    "found a no-break space (U+00A0): replace it with a regular space";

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

/// What a message says in place of a file name that may be a secret.
const HIDDEN_NAME: &str = "(name not shown, because it may be the secret itself instead of a path)";
/// The extensions by which the name of a missing file is told from a password.
const FILE_EXTENSIONS: [&str; 12] =
    ["age", "auth", "conf", "crt", "json", "key", "login", "pem", "token", "txt", "yaml", "yml"];

/// Returns how a message should refer to `path`, which is meant to hold a secret. People often set
/// such a setting to the secret itself, so only what clearly is a path is shown. Otherwise, the
/// message gets `description`, such as "the password file".
pub fn secret_file_name(path: &Path, description: &str) -> String {
    let name = path.to_string_lossy();

    // Logins, PEM text and Base64 contain these. The path of a Windows drive has a colon too.
    let rest = if path.is_absolute() { name.replacen(":\\", "", 1) } else { name.to_string() };
    let resembles_secret = rest.contains([':', '\n', '+', '=']) || rest.contains("-----");

    let resembles_path = ["/", "./", "../", "~/"].iter().any(|prefix| name.starts_with(prefix))
        || path.parent().is_some_and(Path::is_dir)
        || FILE_EXTENSIONS.iter().any(|known| path.extension().is_some_and(|own| own == *known));

    if path.exists() || resembles_path && !resembles_secret {
        name.into_owned()
    } else {
        format!("{description} {HIDDEN_NAME}")
    }
}

/// Formats a syntax error in `text`, and adds a hint if it points at a no-break space. `line` and
/// `column` start at 1, and the column counts bytes.
pub fn syntax_error(err: &dyn Display, text: &[u8], line: usize, column: usize) -> String {
    let line = text.split(|byte| *byte == b'\n').nth(line.saturating_sub(1)).unwrap_or_default();
    let rest = line.get(column.saturating_sub(1)..).unwrap_or_default();
    if rest.starts_with("\u{a0}".as_bytes()) {
        format!("{err}; {NO_BREAK_SPACE_HINT}")
    } else {
        err.to_string()
    }
}

/// Describes the whitespace at the end of `password`, if there is any. Callers report it instead of
/// trimming it, because it may really be part of the password.
pub fn password_whitespace_hint(password: &str) -> Option<String> {
    let trailing = &password[password.trim_end().len()..];
    let kind = match trailing {
        "" => return None,
        _ if trailing.contains('\n') => "a blank line",
        _ if trailing.contains(NO_BREAK_SPACE) => "a no-break space (U+00A0)",
        _ => "whitespace",
    };
    Some(format!(
        "the password ends with {kind}, which counts as part of it: remove it if it is unintended"
    ))
}

#[cfg(test)]
mod tests {
    use super::{decode, password_whitespace_hint, secret_file_name};

    #[test]
    fn only_what_clearly_is_a_path_is_shown() {
        for path in ["/run/secrets/roost", "./login", "web.key", "certs/web.pem"] {
            assert_eq!(secret_file_name(path.as_ref(), "the file"), path);
        }

        for secret in [
            "hunter2",
            "bob:hunter2.key",
            "roost_1.hunter2",
            "/hunter2+Zg==",
            "-----BEGIN PRIVATE KEY-----\nhunter2/a\n-----END PRIVATE KEY-----",
        ] {
            let shown = secret_file_name(secret.as_ref(), "the file");
            assert!(shown.starts_with("the file ") && !shown.contains("hunter2"), "{shown}");
        }
    }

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

    #[test]
    fn whitespace_at_the_end_of_a_password_is_named() {
        for (password, kind) in [
            ("secret ", "with whitespace"),
            ("secret\t", "with whitespace"),
            ("secret\r\n  ", "with a blank line"),
            ("secret\u{a0}", "with a no-break space"),
        ] {
            let hint = password_whitespace_hint(password).unwrap();
            assert!(hint.contains(kind) && !hint.contains("secret"), "{hint}");
        }

        for password in ["", "two words"] {
            assert_eq!(password_whitespace_hint(password), None);
        }
    }
}
