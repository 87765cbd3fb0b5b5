//! Formats the subject of a certificate as an identity for ACLs.

use std::borrow::Cow;
use std::fmt::Write;

use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::{Encode, Tag, Tagged};

use super::certificate::parse;

/// The ASN.1 types that the JDK decodes as strings.
const STRING_TAGS: [Tag; 6] = [
    Tag::Utf8String,
    Tag::PrintableString,
    Tag::Ia5String,
    Tag::TeletexString,
    Tag::GeneralString,
    Tag::BmpString,
];
/// How many of these types, counting from the first, roost 0.2.0 decoded as strings.
const LEGACY_STRING_TAGS: usize = 3;

/// The attributes that have a short name in RFC 2253.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.6", "C"),
    ("2.5.4.9", "STREET"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];

/// The format in which a subject is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SubjectFormat {
    /// The JDK's format, which ZooKeeper uses. See `sun.security.x509.AVA.toRFC2253String`.
    Jdk,
    /// The format of older roost versions, which escaped fewer characters.
    Legacy,
}

/// Returns the certificate's subject as ZooKeeper writes it in ACLs, such as `CN=ann,O=Example`
/// (RFC 2253, last element first).
///
/// If older versions of roost formatted it differently, that form is returned second, so that
/// existing ACLs and grants still match. Returns nothing if `certificate` is not a DER certificate
/// or has an empty subject.
pub(super) fn subjects(certificate: &[u8]) -> Vec<String> {
    let mut names: Vec<String> = [SubjectFormat::Jdk, SubjectFormat::Legacy]
        .into_iter()
        .filter_map(|form| format_subject(certificate, form))
        .collect();
    names.dedup();
    names
}

fn format_subject(certificate: &[u8], form: SubjectFormat) -> Option<String> {
    let certificate = parse(certificate)?;
    let elements = certificate.tbs_certificate().subject().iter_rdn().map(|element| {
        let attributes: Vec<String> =
            element.iter().map(|attribute| format_attribute(attribute, form)).collect();
        attributes.join("+")
    });
    let mut elements: Vec<String> = elements.collect();
    elements.reverse();
    (!elements.is_empty()).then(|| elements.join(","))
}

/// Formats one attribute, such as `CN=ann`.
fn format_attribute(attribute: &AttributeTypeAndValue, form: SubjectFormat) -> String {
    let id = attribute.oid.to_string();
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == id).map(|(_, keyword)| *keyword);

    // Decode the value as text only if the format treats its type as a string.
    let string_tags = if form == SubjectFormat::Jdk {
        &STRING_TAGS[..]
    } else {
        &STRING_TAGS[..LEGACY_STRING_TAGS]
    };
    let bytes = attribute.value.value();
    let readable = if !string_tags.contains(&attribute.value.tag()) {
        None
    } else if form == SubjectFormat::Jdk {
        Some(String::from_utf8_lossy(bytes))
    } else {
        std::str::from_utf8(bytes).ok().map(Cow::Borrowed)
    };
    if let (Some(keyword), Some(text)) = (keyword, readable) {
        return format!("{keyword}={}", escape(&text, form));
    }

    // Anything else is written as hex-encoded DER.
    let value = attribute.value.to_der().unwrap_or_default();
    value.iter().fold(format!("{}=#", keyword.unwrap_or(&id)), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn escape(text: &str, form: SubjectFormat) -> String {
    let count = text.chars().count();
    let is_blank = |c: char| c == ' ' || c == '\r';

    // The JDK escapes all leading and trailing blanks, whereas the legacy format only escapes a
    // space in the first or last position.
    let content_start = text.chars().take_while(|c| is_blank(*c)).count();
    let content_end = count - text.chars().rev().take_while(|c| is_blank(*c)).count();

    let mut out = String::new();
    for (index, c) in text.chars().enumerate() {
        let is_special = ",+\"\\<>;".contains(c)
            || match form {
                SubjectFormat::Jdk => {
                    "=#".contains(c) || index < content_start || index >= content_end
                }
                SubjectFormat::Legacy => {
                    (c == ' ' && (index == 0 || index + 1 == count)) || (c == '#' && index == 0)
                }
            };
        if is_special {
            out.push('\\');
        }
        match (c, form) {
            ('\0', SubjectFormat::Jdk) => out.push_str("\\00"),
            _ => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::{SubjectFormat, escape, subjects};

    #[test]
    fn subject_is_escaped_like_the_jdk_and_keeps_its_legacy_form() {
        let authority = crate::tls::Authority::generate(10, 1_797_761_015).unwrap();
        let authority =
            crate::tls::Authority::from_pem(&authority.certificate, &authority.key).unwrap();
        for (name, expected) in [("ann", &["CN=ann"][..]), ("svc#1", &["CN=svc\\#1", "CN=svc#1"])] {
            let client = crate::tls::Subject::Client(name);
            let issued = authority.issue_certificate(client, 1, 1_797_761_015).unwrap();
            let der =
                crate::tls::files::parse_certificates("x".as_ref(), issued.certificate.as_bytes());
            assert_eq!(subjects(&der.unwrap()[0]), expected);
        }

        for (name, jdk, legacy) in [
            ("  #a, b=\"c\" ", "\\ \\ \\#a\\, b\\=\\\"c\\\"\\ ", "\\  #a\\, b=\\\"c\\\"\\ "),
            ("#1", "\\#1", "\\#1"),
            ("a\0b", "a\\00b", "a\0b"),
            ("größe", "größe", "größe"),
        ] {
            assert_eq!(escape(name, SubjectFormat::Jdk), jdk);
            assert_eq!(escape(name, SubjectFormat::Legacy), legacy);
        }
    }

    #[test]
    fn elements_are_reversed_and_unknown_attributes_use_oids() {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        let mail = rcgen::DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]);
        for (kind, text) in [(rcgen::DnType::OrganizationName, "Example"), (mail, "a@b")] {
            params.distinguished_name.push(kind, text);
        }

        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        assert_eq!(subjects(certificate.der()), ["1.2.840.113549.1.9.1=#0c03614062,O=Example"]);
        assert!(subjects(b"\x30\x02\x30\x00").is_empty());
    }
}
