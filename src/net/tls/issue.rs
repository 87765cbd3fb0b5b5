//! Issues certificates for users who have no CA of their own.

use std::net::IpAddr;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject};

use roost_core::types::opaque;

use super::subject::subjects;
use super::validity;

const DAY_S: u64 = 86_400;
/// How far certificates are backdated, to allow for clock skew.
const BACKDATED_S: u64 = 3_600;
/// The maximum length of a common name (RFC 5280, appendix A).
const COMMON_NAME_CHARS_MAX: usize = 64;

/// Why a certificate could not be issued.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The CA's private key is malformed.
    #[error("cannot parse the key: {0}")]
    InvalidKey(rcgen::Error),

    /// The CA's certificate is not in PEM format.
    #[error("cannot parse the certificate: {0}")]
    InvalidPem(pem::Error),

    /// The CA's certificate is not an X.509 certificate.
    #[error("cannot parse the certificate")]
    InvalidCertificate,

    /// The CA's certificate was not created for its key.
    #[error("the certificate does not match the key, or they were not created by `roost cert`")]
    KeyMismatch,

    /// The CA's validity period has ended.
    #[error("the CA has expired: create a new one")]
    AuthorityExpired,

    /// A name for the certificate is neither a host name nor an IP address.
    #[error("expected a host name or an IP address, without a scheme or port")]
    InvalidName,

    /// A key could not be generated, or the certificate could not be signed.
    #[error(transparent)]
    Generation(#[from] rcgen::Error),
}

/// A newly issued certificate and its private key.
pub struct Issued {
    /// The certificate, in PEM format.
    pub certificate: String,
    /// The private key, in PEM format.
    pub key: String,
    /// When the certificate expires, in seconds since the Unix epoch.
    pub expires_s: u64,
}

opaque!(Issued);

/// The party that a certificate is issued to.
#[derive(Clone, Copy, Debug)]
pub enum Subject<'a> {
    /// A node with these host names and IP addresses. It uses the same certificate when it connects
    /// to other nodes.
    Node(&'a [String]),
    /// A client with this name.
    Client(&'a str),
}

/// A certificate authority (CA) that issues node and client certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    expires_s: u64,
}

opaque!(Authority);

impl Authority {
    /// Creates a self-signed CA that is valid for `days`. `now_s` is the current time in seconds
    /// since the Unix epoch.
    pub fn generate(days: u32, now_s: u64) -> Result<Issued, IssueError> {
        let key = new_key()?;
        let mut params = ca_params(&key);
        let expires_s = now_s + u64::from(days) * DAY_S;
        set_validity(&mut params, now_s, expires_s);
        let certificate = params.self_signed(&key)?.pem();
        Ok(Issued { certificate, key: key.serialize_pem(), expires_s })
    }

    /// Loads a CA that was made by [`Authority::generate`]. Fails if the certificate or key is
    /// invalid, or they do not match.
    pub fn from_pem(certificate: &str, key: &str) -> Result<Authority, IssueError> {
        let key = KeyPair::from_pem(key).map_err(IssueError::InvalidKey)?;
        let params = ca_params(&key);
        let certificate = CertificateDer::from_pem_slice(certificate.as_bytes())
            .map_err(IssueError::InvalidPem)?;
        let (_, expires_s) = validity(&certificate).ok_or(IssueError::InvalidCertificate)?;

        // The CA's name is derived from its key, so a matching name shows that the certificate
        // belongs to the key.
        if !subjects(&certificate).contains(&format!("CN={}", authority_name(&key))) {
            return Err(IssueError::KeyMismatch);
        }

        let expires_s = u64::try_from(expires_s).unwrap_or(0);
        Ok(Authority { issuer: Issuer::new(params, key), expires_s })
    }

    /// Issues a certificate that is valid for `days`, but never for longer than the CA. Fails if
    /// the CA has expired.
    pub fn issue_certificate(
        &self,
        subject: Subject<'_>,
        days: u32,
        now_s: u64,
    ) -> Result<Issued, IssueError> {
        if self.expires_s <= now_s {
            return Err(IssueError::AuthorityExpired);
        }

        let key = new_key()?;
        let (names, name, purposes) = match subject {
            Subject::Node(names) => {
                let both =
                    vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
                (names, names.first().map_or("", String::as_str), both)
            }
            Subject::Client(name) => (&[][..], name, vec![ExtendedKeyUsagePurpose::ClientAuth]),
        };

        let mut params = CertificateParams::new(names)?;
        params.distinguished_name =
            common_name(&name.chars().take(COMMON_NAME_CHARS_MAX).collect::<String>());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = purposes;
        params.use_authority_key_identifier_extension = true;
        let expires_s = (now_s + u64::from(days) * DAY_S).min(self.expires_s);
        set_validity(&mut params, now_s, expires_s);

        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem(), expires_s })
    }
}

/// Generates a P-256 key, which every client supports and which has the cheapest handshakes.
fn new_key() -> Result<KeyPair, IssueError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(IssueError::Generation)
}

fn authority_name(key: &KeyPair) -> String {
    let id = CertificateParams::default().key_identifier(key);
    let id: String = id.iter().take(4).map(|byte| format!("{byte:02x}")).collect();
    format!("roost authority {id}")
}

pub(super) fn ca_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&authority_name(key));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished_name = DistinguishedName::new();
    distinguished_name.push(DnType::CommonName, name);
    distinguished_name
}

fn set_validity(params: &mut CertificateParams, now_s: u64, expires_s: u64) {
    let to_datetime = |seconds| date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    params.not_before = to_datetime(now_s.saturating_sub(BACKDATED_S));
    params.not_after = to_datetime(expires_s);
}

/// Normalizes a host name or IP address to the form used in certificates. Fails if `text` is
/// neither.
pub fn check_name(text: &str) -> Result<String, IssueError> {
    let bare = text.trim().trim_end_matches('.');
    let address = bare.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(bare);
    if let Ok(address) = address.parse::<IpAddr>() {
        return Ok(address.to_string());
    }

    let host = bare.strip_prefix("*.").unwrap_or(bare);
    let is_label = |label: &str| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        (1..=63).contains(&label.len()) && label.chars().all(is_allowed)
    };
    if bare.len() > 253 || !host.split('.').all(is_label) {
        return Err(IssueError::InvalidName);
    }
    Ok(bare.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use rustls::RootCertStore;
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier;
    use rustls::crypto::ring::default_provider;
    use rustls::pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject};
    use rustls::server::WebPkiClientVerifier;

    use super::{Authority, DAY_S, Issued, Subject, check_name};
    use crate::tls::validity;

    const NOW_S: u64 = 1_797_761_015;

    fn der(issued: &Issued) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap()
    }

    fn at(seconds: u64) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(seconds))
    }

    #[test]
    fn certificate_is_valid_only_for_its_names_and_period() {
        let root = Authority::generate(10, NOW_S).unwrap();
        let authority = Authority::from_pem(&root.certificate, &root.key).unwrap();
        let names = ["roost-1".to_owned(), "10.0.0.1".to_owned(), "::1".to_owned()];
        let node = authority.issue_certificate(Subject::Node(&names), 5, NOW_S).unwrap();

        let mut roots = RootCertStore::empty();
        roots.add(der(&root)).unwrap();
        let roots = Arc::new(roots);
        let provider = Arc::new(default_provider());
        let servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone());
        let servers = servers.build().unwrap();
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider).build().unwrap();

        let serves = |name: &str, issued: &Issued, time_s| {
            let name = ServerName::try_from(name.to_owned()).unwrap();
            servers.verify_server_cert(&der(issued), &[], &name, &[], at(time_s)).is_ok()
        };
        let calls =
            |issued: &Issued| clients.verify_client_cert(&der(issued), &[], at(NOW_S)).is_ok();

        assert!(names.iter().all(|name| serves(name, &node, NOW_S)));
        assert!(!serves("roost-2", &node, NOW_S) && !serves("10.0.0.2", &node, NOW_S));
        assert!(!serves("roost-1", &node, NOW_S + 5 * DAY_S + 1), "the certificate has expired");
        assert!(!serves("roost-1", &node, NOW_S - 2 * 3_600), "the certificate is not valid yet");
        let ann = authority.issue_certificate(Subject::Client("ann"), 5, NOW_S).unwrap();
        assert!(calls(&node) && calls(&ann) && !serves("ann", &ann, NOW_S));

        let expires = i64::try_from(NOW_S + 5 * DAY_S).unwrap();
        assert_eq!(validity(&der(&node)), Some((NOW_S as i64 - 3_600, expires)));

        // A certificate never outlives its CA.
        let long = authority.issue_certificate(Subject::Client("ann"), 100, NOW_S).unwrap();
        assert_eq!(long.expires_s, root.expires_s);
        assert!(authority.issue_certificate(Subject::Client("ann"), 1, root.expires_s).is_err());
    }

    #[test]
    fn an_authority_needs_its_own_certificate() {
        let [first, other] = [(); 2].map(|()| Authority::generate(10, NOW_S).unwrap());
        let err = Authority::from_pem(&first.certificate, &other.key).unwrap_err().to_string();
        assert!(err.contains("does not match the key"), "{err}");
        assert!(Authority::from_pem(&first.key, &first.key).is_err());
        assert!(Authority::from_pem(&first.certificate, &first.certificate).is_err());
        assert!(!format!("{first:?}").contains("PRIVATE"), "the key must not reach a log");
    }

    #[test]
    fn names_are_normalized_and_validated() {
        for (text, name) in [
            ("Roost-1.example.com.", "roost-1.example.com"),
            ("*.example.com", "*.example.com"),
            ("[::1]", "::1"),
            ("10.0.0.1", "10.0.0.1"),
        ] {
            assert_eq!(check_name(text).unwrap(), name);
        }
        for text in ["", "a:8081", "https://a", "a b", "a..b", "*", "ä", "a/b"] {
            assert!(check_name(text).is_err(), "{text}");
        }
    }
}
