/// The attribute types that have a keyword in RFC 2253. All others are written as numeric OIDs.
const KEYWORDS: [&str; 9] = ["CN", "L", "ST", "O", "OU", "C", "STREET", "DC", "UID"];

/// A certificate subject that is not in the format that ZooKeeper uses.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{attribute:?} is not a valid subject attribute: expected a certificate subject, such \
         as CN=ann,O=Example: `roost whoami --cert FILE --key FILE` prints it"
)]
pub struct InvalidSubject {
    /// The first attribute that is invalid.
    pub attribute: String,
}

/// Checks that `text` is a certificate subject in the format that ZooKeeper uses.
pub fn check_subject(text: &str) -> Result<(), InvalidSubject> {
    for attribute in split_attributes(text) {
        let is_oid =
            |key: &str| key.contains('.') && key.split('.').all(|part| part.parse::<u64>().is_ok());
        let is_known = match attribute.split_once('=') {
            Some((key, value)) => KEYWORDS.contains(&key) || is_oid(key) && value.starts_with('#'),
            None => false,
        };

        if !is_known {
            return Err(InvalidSubject { attribute: attribute.to_owned() });
        }
    }
    Ok(())
}

/// Splits a subject at each unescaped comma or plus sign.
fn split_attributes(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut is_escaped = false;
    for (index, c) in text.char_indices() {
        if !is_escaped && [',', '+'].contains(&c) {
            parts.push(&text[start..index]);
            start = index + 1;
        }
        is_escaped = c == '\\' && !is_escaped;
    }

    parts.push(&text[start..]);
    parts
}

#[cfg(test)]
mod tests {
    use super::check_subject;

    #[test]
    fn malformed_subjects_are_rejected() {
        for text in ["CN=ann", "CN=ann,O=Example", r"CN=a\,b+UID=7,C=DE", "2.5.4.5=#130131,CN=a=b"]
        {
            assert_eq!(check_subject(text), Ok(()), "{text}");
        }

        for text in ["ann", "", "cn=ann", "CN=ann, O=Example", "CN=ann,emailAddress=a@b", "1.2=x"] {
            assert!(
                check_subject(text).unwrap_err().to_string().contains("such as CN=ann"),
                "{text}"
            );
        }
    }
}
