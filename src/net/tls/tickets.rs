//! TLS session tickets. A resumed handshake needs no certificate and no signature.
//!
//! All nodes of a cluster accept each other's tickets, so clients can also resume on another node
//! or after a node restarts. To allow this, the nodes derive the same keys from the cluster secret,
//! with a new key for each [`PERIOD_S`]. This only applies to TLS 1.3, where a key that leaks later
//! cannot decrypt recorded traffic. A TLS 1.2 session can only be resumed with the same process.
//!
//! A client that presents a certificate gets no ticket, because resuming would skip its
//! verification. For the same reason, a ticket is only valid on nodes that trust the same client
//! CAs: on other nodes, the client may have a certificate to present. The CA of the node's own
//! certificate must match too, because the client may not trust another one.
//!
//! The content of a session is private to rustls, so this module encrypts it without looking
//! inside. rustls resumes a session only under the same host name. A client that connects to each
//! node under a different name therefore needs a full handshake when it changes nodes, whereas a
//! client that connects by IP address does not.

use std::cell::Cell;
use std::num::NonZeroU32;
use std::sync::Arc;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{Context, SHA256, digest};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::ring::Ticketer;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ProducesTickets};
use rustls::{CipherSuite, DigitallySignedStruct, DistinguishedName, SignatureScheme};

use roost_core::types::opaque;

use super::TlsError;
use super::certificate::authority_key_id;
use crate::clock::Clock;

/// How long one key is used to encrypt tickets, in seconds. Its tickets are still accepted during
/// the next period.
const PERIOD_S: u64 = 6 * 3_600;
/// The PBKDF2 iteration count. It makes it expensive to brute-force the cluster secret from a
/// ticket, which any anonymous client can get. It adds about 10 ms to startup.
const PBKDF2_ITERATIONS: NonZeroU32 = NonZeroU32::new(20_000).expect("it is not 0");
/// The values of the byte after the `TrustFingerprint` in a ticket, which says who can decrypt the
/// rest.
const SCOPE_PROCESS: u8 = 0;
/// Version 0.5 uses 1, for tickets with a different content.
const SCOPE_CLUSTER: u8 = 2;
const PERIOD_BYTES: usize = 4;
/// The size of a `TrustFingerprint`.
const TRUST_BYTES: usize = 8;
/// The cipher suites that only exist in TLS 1.3.
const TLS_1_3_SUITES: [CipherSuite; 3] = [
    CipherSuite::TLS13_AES_128_GCM_SHA256,
    CipherSuite::TLS13_AES_256_GCM_SHA384,
    CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
];

tokio::task_local! {
    /// Whether the client of the handshake that this task runs has presented a certificate. rustls
    /// tells the certificate verifier, but not the ticketer.
    static HAS_CERTIFICATE: Cell<bool>;
}

/// Runs the server side of a handshake. Tickets are issued only inside this function.
pub(super) async fn with_tickets<T>(handshake: impl Future<Output = T>) -> T {
    HAS_CERTIFICATE.scope(Cell::new(false), handshake).await
}

/// A fingerprint of the CA that issued a node's certificate and of the client CAs that the node
/// trusts. Every ticket starts with it.
pub(super) type TrustFingerprint = [u8; TRUST_BYTES];

/// Computes the fingerprint from the node's certificate `chain` and the contents of its client CA
/// file.
pub(super) fn trust_fingerprint(
    chain: &[CertificateDer<'_>],
    ca: Option<&[u8]>,
) -> TrustFingerprint {
    // If a certificate has no authority key identifier, use the certificate itself.
    let authority =
        chain.last().map(|last| authority_key_id(last).unwrap_or_else(|| last.to_vec()));
    let mut hasher = Context::new(&SHA256);
    for part in [authority.as_deref(), ca] {
        hasher.update(digest(&SHA256, part.unwrap_or_default()).as_ref());
    }

    let mut trust = [0; TRUST_BYTES];
    trust.copy_from_slice(&hasher.finish().as_ref()[..TRUST_BYTES]);
    trust
}

/// The keys with which a node encrypts and decrypts tickets.
pub(super) struct Tickets {
    cluster_key: Prk,
    process_ticketer: Arc<dyn ProducesTickets>,
    clock: Clock,
}

impl Tickets {
    /// Derives ticket keys that are shared by all nodes that know `secret`. Without a secret,
    /// tickets are only valid for this process.
    pub(super) fn new(secret: Option<&str>, clock: Clock) -> Result<Arc<Tickets>, TlsError> {
        let mut key = [0; 32];
        match secret.map(str::as_bytes) {
            Some(secret) => {
                pbkdf2::derive(PBKDF2_HMAC_SHA256, PBKDF2_ITERATIONS, b"roost", secret, &mut key);
            }
            None => {
                let filled = SystemRandom::new().fill(&mut key);
                filled.map_err(|_| TlsError::Random)?;
            }
        }

        let of_cluster = Salt::new(HKDF_SHA256, b"roost").extract(&key);
        let of_process = Ticketer::new()?;
        Ok(Arc::new(Tickets { cluster_key: of_cluster, process_ticketer: of_process, clock }))
    }

    /// Returns the ticketer for the connection that sent `hello`.
    pub(super) fn for_client(
        self: &Arc<Tickets>,
        hello: &ClientHello<'_>,
        trust: TrustFingerprint,
    ) -> Arc<dyn ProducesTickets> {
        // rustls prefers TLS 1.3, and clients offer its cipher suites only if they support it.
        let is_tls_1_3 = hello.cipher_suites().iter().any(|suite| TLS_1_3_SUITES.contains(suite));

        Arc::new(ConnectionTicketer { tickets: self.clone(), is_tls_1_3, trust })
    }

    fn period(&self) -> u32 {
        (self.clock.wall_ms() / 1_000 / PERIOD_S) as u32
    }

    fn key(&self, period: &[u8]) -> Option<LessSafeKey> {
        let info = [&b"tickets"[..], period];
        let key = self.cluster_key.expand(&info, &CHACHA20_POLY1305).ok()?;
        Some(LessSafeKey::new(UnboundKey::from(key)))
    }
}

/// Issues and accepts the tickets of one connection.
struct ConnectionTicketer {
    tickets: Arc<Tickets>,
    is_tls_1_3: bool,
    trust: TrustFingerprint,
}

opaque!(ConnectionTicketer);

impl ProducesTickets for ConnectionTicketer {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        PERIOD_S as u32
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        // Outside `with_tickets`, it is unknown whether the client has a certificate.
        if HAS_CERTIFICATE.try_with(Cell::get).unwrap_or(true) {
            return None;
        }

        if !self.is_tls_1_3 {
            let ticket = self.tickets.process_ticketer.encrypt(session)?;
            return Some([&self.trust[..], &[SCOPE_PROCESS], &ticket].concat());
        }

        let period = self.tickets.period().to_be_bytes();
        let key = self.tickets.key(&period)?;
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).ok()?;

        let mut sealed = session.to_vec();
        key.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::empty(),
            &mut sealed,
        )
        .ok()?;

        Some([&self.trust[..], &[SCOPE_CLUSTER], &period, &nonce, &sealed].concat())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let (scope, rest) = ticket.strip_prefix(&self.trust)?.split_first()?;
        if *scope != SCOPE_CLUSTER {
            return self.tickets.process_ticketer.decrypt(rest);
        }

        // Accept the next period as well as the previous one, because the nodes' clocks differ.
        let (period, rest) = rest.split_first_chunk::<PERIOD_BYTES>()?;
        if self.tickets.period().abs_diff(u32::from_be_bytes(*period)) > 1 {
            return None;
        }

        let (nonce, sealed) = rest.split_first_chunk::<NONCE_LEN>()?;
        let mut sealed = sealed.to_vec();
        let key = self.tickets.key(period)?;
        let session =
            key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut sealed);

        session.ok().map(|session| session.to_vec())
    }
}

/// Wraps a verifier of client certificates, so that a client with a certificate gets no ticket.
#[derive(Debug)]
pub(super) struct RecordingVerifier(pub(super) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for RecordingVerifier {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        // This fails only outside `with_tickets`, where no ticket is issued anyway.
        let _ = HAS_CERTIFICATE.try_with(|has_certificate| has_certificate.set(true));

        self.0.verify_client_cert(end_entity, intermediates, now)
    }

    fn offer_client_auth(&self) -> bool {
        self.0.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a ticketer of a new process of the same cluster.
    fn ticketer(is_tls_1_3: bool) -> ConnectionTicketer {
        let tickets = Tickets::new(Some("secret"), Clock::system()).unwrap();
        ConnectionTicketer { tickets, is_tls_1_3, trust: TrustFingerprint::default() }
    }

    #[tokio::test]
    async fn only_tls_1_3_tickets_are_valid_on_other_nodes() {
        for is_tls_1_3 in [true, false] {
            let issuer = ticketer(is_tls_1_3);
            let ticket = with_tickets(async { issuer.encrypt(b"session") }).await.unwrap();

            assert_eq!(issuer.decrypt(&ticket).unwrap(), b"session");
            assert_eq!(ticketer(is_tls_1_3).decrypt(&ticket).is_some(), is_tls_1_3);
        }
    }

    #[test]
    fn no_ticket_is_issued_outside_a_handshake() {
        assert_eq!(ticketer(true).encrypt(b"session"), None);
    }
}
