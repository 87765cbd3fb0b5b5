//! Explains TLS failures in plain language, from both the client's and the server's point of view.

use std::error::Error as StdError;
use std::io;
use std::path::Path;

use rustls::{AlertDescription, CertificateError, Error};

/// The explanation for a CA certificate that is used as a server certificate.
pub(super) const CA_AS_LEAF: &str = "is a CA certificate (CA:TRUE), which `openssl req -x509` creates by default: use `roost \
     cert`, or add `-addext basicConstraints=critical,CA:FALSE`";

/// The explanation for a version 1 certificate. It is a macro so that it can be part of a literal.
macro_rules! version_1 {
    () => {
        "is an X.509 version 1 certificate, which `openssl x509 -req` creates if there are no \
         extensions: reissue it with `-extfile` and a file that contains \
         `basicConstraints=CA:FALSE`, or with `roost cert`"
    };
}

/// The explanation for a key that roost cannot use.
macro_rules! unsupported_key {
    () => {
        "is of an unsupported type, such as P-521: reissue the certificate with a P-256, P-384, \
         Ed25519 or RSA key of at least 2048 bits"
    };
}

/// What a client is advised to do if it does not trust the server's certificate authority.
pub const CA_ADVICE: &str = "specify the CA file with --ca or ROOST_CA";

/// Finds the rustls error in a chain of errors.
fn tls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref::<Error>() {
            return Some(found);
        }

        // `io::Error::source` skips the wrapped error and returns that error's source, so unwrap it
        // explicitly.
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        next = match inner {
            Some(inner) => Some(inner as &(dyn StdError + 'static)),
            None => error.source(),
        };
    }
    None
}

/// Explains why a client could not connect to a server. Returns `None` if the cause was not TLS.
pub fn for_client(error: &(dyn StdError + 'static)) -> Option<String> {
    use AlertDescription as Alert;
    let text = match tls_error(error)? {
        Error::InvalidCertificate(err) => return Some(explain_server_certificate(err)),
        Error::InvalidMessage(_) => "the port does not speak TLS: use http://",
        Error::PeerIncompatible(_) | Error::AlertReceived(Alert::ProtocolVersion) => {
            "the server does not support TLS 1.2 or 1.3"
        }
        Error::AlertReceived(Alert::CertificateRequired) => {
            "the server requires a client certificate"
        }
        Error::AlertReceived(Alert::UnknownCA) => {
            "the server does not trust the CA that issued the client certificate"
        }
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the client certificate has expired or is not valid yet"
        }
        Error::AlertReceived(Alert::BadCertificate | Alert::CertificateUnknown) => {
            "the server rejected the client certificate"
        }
        other => return Some(format!("TLS failed: {other}")),
    };
    Some(text.to_owned())
}

/// Returns whether the other side responded with something that is not TLS.
#[cfg(feature = "server")]
pub(super) fn is_plaintext(error: &io::Error) -> bool {
    matches!(tls_error(error), Some(Error::InvalidMessage(_)))
}

/// Returns whether a certificate was rejected for being a CA certificate. rustls has no variant for
/// this error.
pub(super) fn is_ca_used_as_leaf(err: &CertificateError) -> bool {
    matches!(err, CertificateError::Other(_)) && format!("{err:?}").contains("CaUsedAsEndEntity")
}

/// Returns whether a certificate was rejected for its version. rustls has no variant for that.
pub(super) fn is_version_1(err: &CertificateError) -> bool {
    matches!(err, CertificateError::Other(_))
        && format!("{err:?}").contains("UnsupportedCertVersion")
}

/// Explains why rustls has rejected the files `key` and `certificate` as a pair.
pub(super) fn for_key_pair(key: &Path, certificate: &Path, cause: &Error) -> String {
    let (key, certificate) = (key.display(), certificate.display());
    match cause {
        Error::InvalidCertificate(err) if is_version_1(err) => {
            format!("{certificate} {}", version_1!())
        }
        Error::General(_) => format!("the key in {key} is damaged, or {}", unsupported_key!()),
        _ => format!("{key} does not match the certificate in {certificate}: {cause}"),
    }
}

fn explain_server_certificate(err: &CertificateError) -> String {
    match err {
        _ if is_ca_used_as_leaf(err) => format!("the server's certificate {CA_AS_LEAF}"),
        _ if is_version_1(err) => concat!("the server's certificate ", version_1!()).to_owned(),
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names: Vec<&str> = presented.iter().map(|name| unwrap_name(name)).collect();
            let expected = expected.to_str();
            format!(
                "the server's certificate is not valid for {expected}, only for {}: use one of these names, or create a certificate for {expected}",
                names.join(", ")
            )
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the server's certificate has expired".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the server's certificate is not valid yet: check that the clocks of both \
                 machines are synchronized"
                .to_owned()
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!("the server's certificate is signed by an unknown authority: {CA_ADVICE}")
        }
        other => format!("the server's certificate is not valid: {other}"),
    }
}

/// Extracts the name from `DnsName("roost-1")` or `IpAddress(10.0.0.1)`.
fn unwrap_name(name: &str) -> &str {
    let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(name).trim_matches('"')
}

/// The reasons for a handshake that the client never finished. Load balancers do this to check
/// whether a port is open.
#[cfg(feature = "server")]
const DISCONNECT_REASONS: [&str; 2] = [
    "the client did not complete the handshake in time",
    "the client disconnected during the handshake",
];

/// Returns whether `reason` only means that the client went away.
#[cfg(feature = "server")]
pub(super) fn is_disconnect(reason: &str) -> bool {
    DISCONNECT_REASONS.contains(&reason)
}

/// Explains, from the server's side, why the server rejected the client or the client rejected the
/// server.
#[cfg(feature = "server")]
pub(super) fn for_server(error: &io::Error) -> &'static str {
    use AlertDescription as Alert;
    use rustls::PeerIncompatible as Incompatible;
    use rustls::PeerMisbehaved as Misbehaved;

    if error.kind() == io::ErrorKind::TimedOut {
        return DISCONNECT_REASONS[0];
    }
    let Some(error) = tls_error(error) else { return DISCONNECT_REASONS[1] };

    match error {
        Error::AlertReceived(Alert::UnknownCA) => {
            "the client does not trust the CA that issued this node's certificate"
        }
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the client reports that this node's certificate has expired or is not valid yet"
        }
        Error::AlertReceived(Alert::BadCertificate | Alert::CertificateUnknown) => {
            "the client rejected this node's certificate, most likely because it is not \
                 valid for the name that the client uses, or is a CA certificate (CA:TRUE)"
        }
        Error::AlertReceived(_) => "the client aborted the handshake",
        Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => "the client's certificate has expired",
        Error::InvalidCertificate(
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
        ) => "the client's certificate is not valid yet",
        Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "the client's certificate was issued by a CA that is not in tls.ca",
        Error::InvalidCertificate(err) if is_ca_used_as_leaf(err) => {
            "the client's certificate is a CA certificate (CA:TRUE), which `openssl req \
                 -x509` creates by default, and is not itself in tls.ca"
        }
        Error::InvalidCertificate(err) if is_version_1(err) => {
            concat!("the client's certificate ", version_1!())
        }
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        )
        | Error::PeerMisbehaved(Misbehaved::SignedHandshakeWithUnadvertisedSigScheme) => {
            concat!(
                "the client's certificate is signed with SHA-1, or the key of the client or its CA ",
                unsupported_key!()
            )
        }
        Error::InvalidCertificate(_) => {
            "the client's certificate is not valid for client authentication"
        }
        Error::NoCertificatesPresented => {
            "the client sent no certificate, but tls.client_certificate_required is set"
        }
        Error::PeerIncompatible(
            Incompatible::Tls12NotOffered
            | Incompatible::Tls12NotOfferedOrEnabled
            | Incompatible::SupportedVersionsExtensionRequired,
        ) => "the client does not support TLS 1.2 or 1.3",
        Error::PeerIncompatible(_) => "the client and this node have no cipher in common",
        _ => "the client violated the protocol",
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::ServerName;

    use super::*;

    #[test]
    fn name_mismatch_lists_the_valid_names() {
        let mismatch = CertificateError::NotValidForNameContext {
            expected: ServerName::try_from("roost-9").unwrap(),
            presented: vec!["DnsName(\"roost-1\")".to_owned(), "IpAddress(10.0.0.1)".to_owned()],
        };
        // Wrap the error as the HTTP client does.
        let error = io::Error::other(io::Error::new(
            io::ErrorKind::InvalidData,
            Error::InvalidCertificate(mismatch),
        ));

        let text = for_client(&error).unwrap();
        assert!(text.contains("not valid for roost-9, only for roost-1, 10.0.0.1:"), "{text}");
        assert_eq!(for_client(&io::Error::other("x")), None);
    }
}
