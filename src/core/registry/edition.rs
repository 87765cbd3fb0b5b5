use serde_json::Value;

/// How registrations are read.
///
/// The tree uses what it reads to count providers and to enforce blocks, so all nodes must read
/// alike. It therefore uses the edition of the cluster's feature level. Everything else uses the
/// present edition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edition {
    /// That of version 0.1.0.
    First,
    /// That of versions 0.2 to 0.5. It also accepts ports that are strings, and data that Java has
    /// serialized. It reads Dubbo's rules as Dubbo does.
    Second,
    /// The present one. It knows more formats of etcd keys, can index into JSON arrays, and does
    /// not read the znode of a lock as an instance.
    Present,
}

/// What Java writes before the text of a serialized string: magic number, version, and the type of a short string.
const JAVA_STRING: [u8; 5] = [0xAC, 0xED, 0, 5, 0x74];
/// The same for a string of 64 KiB or more.
const JAVA_LONG_STRING: [u8; 5] = [0xAC, 0xED, 0, 5, 0x7C];

impl Edition {
    /// Returns the text in data that are a string as Java serializes it, and all other data unchanged.
    pub(super) fn content(self, data: Option<&[u8]>) -> Option<&[u8]> {
        let data = data?;
        let text = || {
            if let Some(rest) = data.strip_prefix(&JAVA_STRING) {
                let (length, text) = rest.split_first_chunk::<2>()?;
                return (usize::from(u16::from_be_bytes(*length)) == text.len()).then_some(text);
            }
            let (length, text) = data.strip_prefix(&JAVA_LONG_STRING)?.split_first_chunk::<8>()?;
            (u64::from_be_bytes(*length) == text.len() as u64).then_some(text)
        };
        match self {
            Edition::First => Some(data),
            Edition::Second | Edition::Present => Some(text().unwrap_or(data)),
        }
    }

    /// Returns a whole number from JSON. Later editions also accept `"80"` and `80.0`, as Java's JSON readers do.
    pub(super) fn whole(self, value: &Value) -> Option<u64> {
        let digits = match value {
            Value::Number(number) if number.is_u64() => return number.as_u64(),
            _ if self == Edition::First => return None,
            Value::Number(number) => number.to_string(),
            Value::String(text) => text.trim().to_owned(),
            _ => return None,
        };
        let (whole, decimals) = digits.split_once('.').unwrap_or((&digits, ""));
        let is_whole = whole.bytes().all(|byte| byte.is_ascii_digit());
        (is_whole && decimals.bytes().all(|byte| byte == b'0')).then(|| whole.parse().ok())?
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_string_that_java_has_serialized_is_its_text() {
        let text = b"motan://10.0.0.8:8002/s";
        let short = [&JAVA_STRING[..], &(text.len() as u16).to_be_bytes(), text].concat();
        let long = [&JAVA_LONG_STRING[..], &(text.len() as u64).to_be_bytes(), text].concat();
        for data in [&text[..], &short, &long] {
            assert_eq!(Edition::Present.content(Some(data)), Some(&text[..]));
            assert_eq!(Edition::First.content(Some(data)), Some(data));
        }
        // Other objects and incomplete strings are unchanged.
        for data in [&short[..short.len() - 1], &JAVA_STRING[..], b"\xAC\xED\x00\x05sr", b""] {
            assert_eq!(Edition::Present.content(Some(data)), Some(data));
        }
        assert_eq!(Edition::Present.content(None), None);
    }

    #[test]
    fn a_whole_number_may_be_text_or_end_in_zero_decimals() {
        for value in [json!(80), json!("80"), json!(" 80 "), json!(80.0), json!("80.00")] {
            assert_eq!(Edition::Present.whole(&value), Some(80), "{value}");
            let is_number = value.is_u64();
            assert_eq!(Edition::First.whole(&value), is_number.then_some(80), "{value}");
        }
        for value in [
            json!(80.5),
            json!(-80),
            json!("-80"),
            json!("80a"),
            json!(""),
            json!(null),
            json!(".0"),
        ] {
            assert_eq!(Edition::Present.whole(&value), None, "{value}");
        }
    }
}
