//! Reads certificates and keys from PEM files, tolerating the damage done by concatenating, pasting
//! and indenting them.
//!
//! An unreadable certificate is an error. Skipping it would silently leave a chain or a CA bundle
//! incomplete.

use std::borrow::Cow;
use std::path::Path;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::TlsError;
use crate::text;

/// Reads a file and strips any byte order mark.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes = std::fs::read(path)
        .map_err(|cause| TlsError::Unreadable { path: path.to_owned(), cause })?;
    Ok(text::strip_bom(&bytes).map_or_else(|| bytes.clone(), Cow::into_owned))
}

/// Normalizes PEM text so that every BEGIN and END marker is on its own line. Concatenating a file
/// that lacks a final newline puts two markers on one line, and the parser would ignore the second.
fn normalize_pem(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text).replace("\\n", "\n");
    let mut out = String::with_capacity(text.len() + 64);
    let mut rest = text.as_str();

    while let Some(start) =
        ["-----BEGIN ", "-----END "].iter().filter_map(|prefix| rest.find(prefix)).min()
    {
        let (before, marker) = rest.split_at(start);
        let end = marker[5..].find("-----").map_or(marker.len(), |end| end + 10);
        // Older tools use this label for an ordinary certificate.
        let line = marker[..end].replace("X509 CERTIFICATE", "CERTIFICATE");
        out.extend([before, "\n", &line, "\n"]);
        rest = &marker[end..];
    }
    out + rest
}

/// Parses all certificates in `text`. `path` is only used in error messages.
pub(super) fn parse_certificates(
    path: &Path,
    text: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = normalize_pem(text);
    let sections = CertificateDer::pem_slice_iter(text.as_bytes());
    let found: Vec<CertificateDer<'static>> = sections.map_while(Result::ok).collect();

    if text.contains("BEGIN TRUSTED CERTIFICATE-") {
        return Err(TlsError::OpenSslFormat(path.to_owned()));
    }
    match (found.len(), text.matches("BEGIN CERTIFICATE-").count()) {
        (0, 0) => Err(TlsError::NoCertificate(path.to_owned())),
        (read, total) if read < total => {
            Err(TlsError::MalformedCertificate { path: path.to_owned(), read, total })
        }
        _ => Ok(found),
    }
}

pub(super) fn parse_key(path: &Path, text: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(normalize_pem(text).as_bytes()).map_err(|_| {
        if text.windows(9).any(|word| word == b"ENCRYPTED") {
            TlsError::EncryptedKey(path.to_owned())
        } else {
            TlsError::NoKey(path.to_owned())
        }
    })
}

pub(super) fn parse_roots(path: &Path, text: &[u8]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in parse_certificates(path, text)? {
        roots
            .add(certificate)
            .map_err(|cause| TlsError::InvalidCa { path: path.to_owned(), cause })?;
    }
    Ok(roots)
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;
    use crate::tls::{Authority, Issued};

    fn issued() -> Issued {
        Authority::generate(10, 1_800_000_000).unwrap()
    }

    #[test]
    fn all_certificates_are_read_however_they_were_concatenated() {
        let a = issued();
        let b = issued();
        let first = a.certificate.trim_end();
        let second = b.certificate.trim_end();
        let expected =
            parse_certificates("x".as_ref(), format!("{first}\n{second}").as_bytes()).unwrap();
        assert_eq!(expected.len(), 2);

        for text in [
            format!("{first}{second}"),
            format!("{first} {second}\r\n"),
            format!("Bag Attributes\n  name: é\n{first}{second}{}", b.key),
            format!("{first}\n{second}").replace('\n', "\n    "),
            format!("{first}\n{second}").replace('\n', "\r\n"),
            format!("{first}\n{second}").replace('\n', "\\n"),
            format!("{first}\n{second}").replace('\n', " "),
            format!("{first}{second}").replace("CERTIFICATE", "X509 CERTIFICATE"),
        ] {
            let found = parse_certificates("x".as_ref(), text.as_bytes());
            assert_eq!(found.unwrap(), expected, "{text}");
        }

        let joined = format!("{first}{}", b.key);
        assert!(parse_key("x".as_ref(), joined.as_bytes()).is_ok(), "{joined}");
    }

    #[test]
    fn unreadable_certificate_is_an_error_that_names_the_file() {
        let pem = issued().certificate;
        for (text, expected) in [
            (String::new(), "no certificate"),
            (pem.replace("-----END CERTIFICATE-----", "") + &pem, "of 2"),
            (pem.clone() + &pem.replace("-----BEGIN", "----BEGIN"), "only 1 of 2"),
            (pem.clone() + &pem.replace("CERTIFICATE", "TRUSTED CERTIFICATE"), "openssl x509"),
        ] {
            let err =
                parse_certificates("x.pem".as_ref(), text.as_bytes()).unwrap_err().to_string();
            assert!(err.contains(expected) && err.contains("x.pem"), "{err}");
        }
    }
}
