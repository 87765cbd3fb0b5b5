//! Detects certificates that load correctly but that clients or other nodes would reject.

use std::slice;

use rustls::CertificateError::{BadSignature, UnknownIssuer};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{Error, RootCertStore};

use super::certificate::{authority_key_id, validity};
use super::reason::{self, CA_AS_LEAF};
use super::trust::system_roots;

/// A certificate chain, together with the CAs that the node itself trusts.
#[derive(Clone, Copy)]
pub(super) struct ChainWithRoots<'a> {
    pub(super) chain: &'a [CertificateDer<'static>],
    pub(super) roots: Option<&'a RootCertStore>,
}

/// Returns why `certificate` is not valid at `now_s`, in seconds since the Unix epoch, or `None` if
/// it is.
pub(super) fn validity_problem(certificate: &[u8], now_s: i64) -> Option<&'static str> {
    let (from, until) = validity(certificate)?;
    if now_s >= until {
        Some("has expired")
    } else if now_s < from {
        Some("is not valid yet: check that the clocks are synchronized")
    } else {
        None
    }
}

pub(super) fn has_name(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let Ok(name) = ServerName::try_from(host.to_owned()) else { return false };
    ParsedCertificate::try_from(certificate)
        .is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok())
}

/// Verifies `chain` as a client that trusts `roots` would. Returns `None` if the certificate cannot
/// be parsed.
fn verify(chain: &[CertificateDer<'_>], roots: &RootCertStore) -> Option<Result<(), Error>> {
    let (certificate, intermediates) = chain.split_first()?;
    let parsed = ParsedCertificate::try_from(certificate).ok()?;
    let algorithms = default_provider().signature_verification_algorithms;
    let now = UnixTime::now();
    Some(verify_server_cert_signed_by_trust_anchor(
        &parsed,
        roots,
        intermediates,
        now,
        algorithms.all,
    ))
}

/// Returns whether `chain` was issued by one of `roots`, ignoring any other problems.
pub(super) fn is_trusted(chain: &[CertificateDer<'_>], roots: &RootCertStore) -> bool {
    verify(chain, roots).is_some_and(|verified| {
        !matches!(verified, Err(Error::InvalidCertificate(UnknownIssuer | BadSignature)))
    })
}

/// Returns whether `certificate` is a CA certificate, which roost's clients and nodes reject as a
/// server certificate.
pub(super) fn is_ca_certificate(certificate: &CertificateDer<'_>) -> bool {
    let verified = verify(slice::from_ref(certificate), &RootCertStore::empty());
    matches!(verified, Some(Err(Error::InvalidCertificate(err))) if reason::is_ca_used_as_leaf(&err))
}

/// Returns the key identifier of the CA at the end of `chain`, in hex. Empty if the chain does not
/// include it.
pub(super) fn root_key_id(chain: &[CertificateDer<'static>]) -> String {
    let key = chain.last().and_then(|last| authority_key_id(last)).unwrap_or_default();
    key.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns why a node should keep its `current` certificate, if clients or other nodes accept that
/// one but would reject `new`.
///
/// `hosts` are the names by which they reach this node. `is_confirmed` means that an operator has
/// confirmed that all clients trust the new CA. Without that, `tls.ca` is the only evidence.
pub(super) fn replacement_problem(
    current: ChainWithRoots<'_>,
    new: ChainWithRoots<'_>,
    hosts: &[String],
    now_s: i64,
    is_confirmed: bool,
) -> Option<String> {
    let (Some(old), Some(leaf)) = (current.chain.first(), new.chain.first()) else { return None };
    if validity_problem(old, now_s).is_some() {
        // The current certificate is not valid either, so the new one cannot be worse.
        return None;
    }

    if let Some(problem) = validity_problem(leaf, now_s) {
        return Some(format!("the new certificate {problem}"));
    }
    if is_ca_certificate(leaf) && !is_ca_certificate(old) {
        return Some(format!("the new certificate {CA_AS_LEAF}"));
    }
    if let Some(host) = hosts.iter().find(|host| has_name(old, host) && !has_name(leaf, host)) {
        return Some(format!(
            "the new certificate is not valid for {host}, which clients and other nodes use \
                 to reach this node: issue a certificate that includes this name"
        ));
    }

    // If the current `tls.ca` trusts the current certificate, both it and the new `tls.ca` must
    // trust the new one.
    match current.roots.filter(|roots| is_trusted(current.chain, roots)) {
        Some(roots) if !is_trusted(new.chain, roots) => Some(
            "the new certificate was issued by a CA that is not in tls.ca yet: first append \
                 that CA to tls.ca on all nodes and to the CA files of all clients"
                .to_owned(),
        ),
        Some(_) if new.roots.is_some_and(|roots| !is_trusted(new.chain, roots)) => Some(
            "the new tls.ca does not contain the CA that issued this node's certificate: \
                 append new CAs first, and remove the old one last"
                .to_owned(),
        ),
        Some(_) => None,
        None if is_confirmed => None,
        // `tls.ca` is no evidence here, so only accept the same CA as before, or one that the
        // system trusts.
        None => {
            let is_other_ca = root_key_id(current.chain) != root_key_id(new.chain)
                && !system_roots().is_ok_and(|roots| is_trusted(new.chain, &roots));
            is_other_ca.then(|| {
                "the new certificate was issued by a different CA than the current one: if \
                     all clients already trust that CA, run `systemctl reload roost`, or send \
                     SIGHUP to the node"
                    .to_owned()
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject;

    use super::*;
    use crate::clock::Clock;
    use crate::tls::{Authority, Subject};

    const DAY_S: u64 = 86_400;

    struct Root(Authority, RootCertStore);

    impl Root {
        fn new(now_s: u64) -> Root {
            let root = Authority::generate(10, now_s).unwrap();
            let mut roots = RootCertStore::empty();
            roots
                .add(CertificateDer::from_pem_slice(root.certificate.as_bytes()).unwrap())
                .unwrap();
            Root(Authority::from_pem(&root.certificate, &root.key).unwrap(), roots)
        }

        fn issue(&self, names: &[&str], at_s: u64) -> Vec<CertificateDer<'static>> {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let issued = self.0.issue_certificate(Subject::Node(&names), 1, at_s).unwrap();
            vec![CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap()]
        }
    }

    #[test]
    fn accepted_certificate_is_not_replaced_by_one_that_would_be_rejected() {
        let now_s = Clock::system().wall_ms() / 1_000;
        let own = Root::new(now_s);
        let other = Root::new(now_s);
        let hosts = ["roost-1".to_owned(), "10.0.0.1".to_owned()];
        let current = own.issue(&["roost-1"], now_s);
        let problem_with = |roots: Option<&RootCertStore>, new: &[CertificateDer<'static>]| {
            let [current, new] = [&current[..], new].map(|chain| ChainWithRoots { chain, roots });
            replacement_problem(current, new, &hosts, now_s as i64, false)
        };

        for roots in [None, Some(&own.1)] {
            assert_eq!(problem_with(roots, &own.issue(&["roost-1", "more"], now_s)), None);
            for (new, expected) in [
                (own.issue(&["roost-1"], now_s - 3 * DAY_S), "has expired"),
                (own.issue(&["roost-1"], now_s + 3 * DAY_S), "not valid yet"),
                (own.issue(&["roost-2"], now_s), "is not valid for roost-1"),
                (other.issue(&["roost-1"], now_s), "was issued by a"),
            ] {
                let text = problem_with(roots, &new)
                    .unwrap_or_else(|| panic!("{expected}: unexpectedly accepted"));
                assert!(text.contains(expected), "{text}");
            }
        }

        let root = Authority::generate(1, now_s).unwrap();
        let root = CertificateDer::from_pem_slice(root.certificate.as_bytes()).unwrap();
        assert!(is_ca_certificate(&root) && !is_ca_certificate(&current[0]));
        assert!(problem_with(None, &[root]).unwrap().contains("CA:TRUE"));

        let [expired, new] = [own.issue(&["roost-1"], now_s - 3 * DAY_S), own.issue(&["b"], now_s)];
        let [expired, new] =
            [&expired[..], &new].map(|chain| ChainWithRoots { chain, roots: None });
        assert_eq!(
            replacement_problem(expired, new, &hosts, now_s as i64, false),
            None,
            "it is better"
        );

        let mut both = own.1.clone();
        both.extend(other.1.roots.iter().cloned());
        let new = other.issue(&["roost-1"], now_s);
        assert_eq!(problem_with(Some(&both), &new), None, "the CA is rotated in stages");
    }
}
