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
//! rustls only resumes a session under the same host name, and does not expose whether the client
//! had a certificate. This module therefore parses the rustls session encoding, which is why
//! `Cargo.toml` pins the rustls version.

use std::num::NonZeroU32;
use std::sync::Arc;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{Context, SHA256, digest};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::crypto::ring::Ticketer;
use rustls::pki_types::CertificateDer;
use rustls::server::ProducesTickets;

use super::certificate::authority_key;
use crate::clock::Clock;
use crate::types::opaque;

/// How long one key is used to encrypt tickets, in seconds. Its tickets are still accepted during
/// the next period.
const PERIOD_S: u64 = 6 * 3_600;
/// The PBKDF2 iteration count. It makes it expensive to brute-force the cluster secret from a
/// ticket, which any anonymous client can get. It adds about 10 ms to startup.
const STRETCHES: NonZeroU32 = NonZeroU32::new(20_000).expect("it is not 0");
/// The values of the byte after the `TrustFingerprint` in a ticket, which says who can decrypt the
/// rest.
const OF_PROCESS: u8 = 0;
const OF_CLUSTER: u8 = 1;
const PERIOD_BYTES: usize = 4;
/// The size of a `TrustFingerprint`.
const TRUST_BYTES: usize = 8;
/// The encoding of TLS 1.3 in a rustls session.
const TLS_1_3: [u8; 2] = [3, 4];

/// A fingerprint of the CA that issued a node's certificate and of the client CAs that the node
/// trusts. Every ticket starts with it.
pub(super) type Trust = [u8; TRUST_BYTES];

/// Computes the fingerprint from the node's certificate `chain` and the contents of its client CA
/// file.
pub(super) fn trust(chain: &[CertificateDer<'_>], ca: Option<&[u8]>) -> Trust {
    // If a certificate has no authority key identifier, use the certificate itself.
    let authority = chain.last().map(|last| authority_key(last).unwrap_or_else(|| last.to_vec()));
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
    of_cluster: Prk,
    of_process: Arc<dyn ProducesTickets>,
    clock: Clock,
}

impl Tickets {
    /// Derives ticket keys that are shared by all nodes that know `secret`. Without a secret,
    /// tickets are only valid for this process.
    pub(super) fn new(secret: Option<&str>, clock: Clock) -> Result<Arc<Tickets>, String> {
        let mut key = [0; 32];
        match secret.map(str::as_bytes) {
            Some(secret) => {
                pbkdf2::derive(PBKDF2_HMAC_SHA256, STRETCHES, b"roost", secret, &mut key);
            }
            None => {
                let filled = SystemRandom::new().fill(&mut key);
                filled.map_err(|_| "the system has no random numbers".to_owned())?;
            }
        }

        let of_cluster = Salt::new(HKDF_SHA256, b"roost").extract(&key);
        let of_process = Ticketer::new().map_err(|err| err.to_string())?;
        Ok(Arc::new(Tickets { of_cluster, of_process, clock }))
    }

    /// Returns the ticketer for a connection to the host `name`. A session can be resumed under any
    /// of the cluster's names.
    pub(super) fn at(
        self: &Arc<Tickets>,
        name: Option<&str>,
        trust: Trust,
    ) -> Arc<dyn ProducesTickets> {
        let name = name.map(str::to_ascii_lowercase);
        Arc::new(TicketsAt { tickets: self.clone(), name, trust })
    }

    fn period(&self) -> u32 {
        (self.clock.wall_ms() / 1_000 / PERIOD_S) as u32
    }

    fn key(&self, period: &[u8]) -> Option<LessSafeKey> {
        let info = [&b"tickets"[..], period];
        let key = self.of_cluster.expand(&info, &CHACHA20_POLY1305).ok()?;
        Some(LessSafeKey::new(UnboundKey::from(key)))
    }
}

/// The ticketer for connections to one host name.
struct TicketsAt {
    tickets: Arc<Tickets>,
    name: Option<String>,
    trust: Trust,
}

opaque!(TicketsAt);

/// Strips the host name from an encoded rustls session, which starts with either 0, or 1 and the
/// name. The rest holds the version, the cipher suite, the secret, the extended master secret flag,
/// the client certificate flag, and more.
fn without_name(session: &[u8]) -> Option<&[u8]> {
    match session {
        [0, rest @ ..] => Some(rest),
        [1, length, rest @ ..] => rest.get(usize::from(*length)..),
        _ => None,
    }
}

/// Returns whether the client presented a certificate in `session`, whose host name has been
/// stripped.
fn has_certificate(session: &[u8]) -> Option<bool> {
    let secret_bytes = usize::from(*session.get(4)?);
    Some(*session.get(5 + secret_bytes + 1)? != 0)
}

impl ProducesTickets for TicketsAt {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        PERIOD_S as u32
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        let session = without_name(plain)?;
        if has_certificate(session)? {
            return None;
        }

        // TLS 1.2 tickets stay local to this process.
        if !session.starts_with(&TLS_1_3) {
            let ticket = self.tickets.of_process.encrypt(plain)?;
            return Some([&self.trust[..], &[OF_PROCESS], &ticket].concat());
        }

        let period = self.tickets.period().to_be_bytes();
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).ok()?;
        let mut sealed = session.to_vec();
        let key = self.tickets.key(&period)?;
        let unique_nonce = Nonce::assume_unique_for_key(nonce);
        key.seal_in_place_append_tag(unique_nonce, Aad::empty(), &mut sealed).ok()?;
        Some([&self.trust[..], &[OF_CLUSTER], &period, &nonce, &sealed].concat())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let (kind, rest) = ticket.strip_prefix(&self.trust)?.split_first()?;
        if *kind != OF_CLUSTER {
            return self.tickets.of_process.decrypt(rest);
        }

        let (period, rest) = rest.split_first_chunk::<PERIOD_BYTES>()?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_LEN>()?;
        // Allow one period in either direction, because the nodes' clocks differ.
        if self.tickets.period().abs_diff(u32::from_be_bytes(*period)) > 1 {
            return None;
        }

        let mut sealed = sealed.to_vec();
        let key = self.tickets.key(period)?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let session: &[u8] = key.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?;

        // Insert the current host name, so that rustls accepts the session.
        Some(match &self.name {
            None => [&[0][..], session].concat(),
            Some(name) => {
                let length = u8::try_from(name.len()).ok()?;
                [&[1, length][..], name.as_bytes(), session].concat()
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use rustls::internal::msgs::codec::Codec;
    use rustls::internal::msgs::persist::ServerSessionValue;

    use super::*;

    const NAME: [u8; 3] = [1, 1, b'a'];
    const CERTIFICATE: [u8; 9] = [1, 0, 0, 5, 0, 0, 2, 7, 7];

    fn session(name: &[u8], version: [u8; 2], certificate: &[u8]) -> Vec<u8> {
        let suite_secret_and_extension = [0x13, 1, 2, 9, 9, 0];
        let protocol_data_and_times = [0; 15];
        [name, &version, &suite_secret_and_extension, certificate, &protocol_data_and_times]
            .concat()
    }

    #[test]
    fn session_encoding_matches_rustls() {
        for (certificate, field) in
            [(&[0][..], "client_cert_chain: None"), (&CERTIFICATE, "client_cert_chain: Some")]
        {
            let session = session(&NAME, TLS_1_3, certificate);
            let read = ServerSessionValue::read_bytes(&session).unwrap();
            assert_eq!(read.get_encoding(), session);

            let text = format!("{read:?}");
            for field in ["sni: Some(DnsName(\"a\"))", "version: TLSv1_3", field] {
                assert!(text.contains(field), "{field}: {text}");
            }

            let rest = without_name(&session).unwrap();
            assert!(rest.starts_with(&TLS_1_3));
            assert_eq!(has_certificate(rest), Some(certificate != [0]));
        }
    }

    #[test]
    fn session_resumes_under_another_name_unless_the_client_had_a_certificate() {
        let tickets = Tickets::new(Some("secret"), Clock::system()).unwrap();
        let [original, other, unnamed] =
            [Some("a"), Some("B"), None].map(|name| tickets.at(name, Trust::default()));
        let ticket = original.encrypt(&session(&NAME, TLS_1_3, &[0])).unwrap();
        for (tickets, name) in [(&original, &NAME[..]), (&other, &[1, 1, b'b']), (&unnamed, &[0])] {
            assert_eq!(tickets.decrypt(&ticket), Some(session(name, TLS_1_3, &[0])));
        }

        assert_eq!(original.encrypt(&session(&NAME, TLS_1_3, &CERTIFICATE)), None);
    }
}
