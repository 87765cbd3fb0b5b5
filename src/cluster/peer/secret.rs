use std::collections::BTreeSet;
use std::sync::Arc;

use hmac::{Hmac, Mac};
use sha2::Sha256;
use subtle::ConstantTimeEq;

use roost_core::types::opaque;

/// The placeholder secrets in the example configurations, which are public knowledge.
const SECRETS_PUBLISHED: [&str; 1] = ["replace me by a random text"];
/// A secret with at most this many distinct bytes is weak. A random secret of the minimum length
/// has more, even if it is hex-encoded.
const WEAK_DISTINCT_BYTES_MAX: usize = 4;

/// The secret shared by the nodes of a cluster. It is never logged or sent.
///
/// A node authenticates with its own secret, but accepts callers that know either that secret or an
/// optional second one. This allows the secret to be rotated one node at a time.
#[derive(Clone)]
pub struct Secret {
    own: Key,
    other: Option<Key>,
}

#[derive(Clone)]
pub(super) struct Key(Arc<[u8]>);

impl Secret {
    /// Creates a secret from `bytes`, of which at least 16 should be random. A shorter secret can
    /// be brute-forced from a recorded handshake. An empty secret provides no authentication.
    pub fn new(bytes: &[u8]) -> Secret {
        Secret { own: Key(Arc::from(bytes)), other: None }
    }

    /// Additionally accepts callers that know the secret `other`.
    pub fn accepting(self, other: &[u8]) -> Secret {
        Secret { other: Some(Key(Arc::from(other))), ..self }
    }

    /// If either secret is guessable, returns a sentence that explains why. The sentence starts
    /// with the secret's key in the `[cluster]` section.
    pub fn weakness(&self) -> Option<String> {
        let named = [("secret", Some(&self.own)), ("other_secret", self.other.as_ref())];
        named.into_iter().find_map(|(name, key)| {
            let reason = key?.weakness()?;
            Some(format!("{name} {reason}"))
        })
    }

    /// Derives a token for `purpose` that cannot be computed without the secret. Returns `None` if
    /// this node's own secret is guessable.
    pub fn derive_token(&self, purpose: &str) -> Option<String> {
        self.own.weakness().is_none().then(|| self.own.derive_token(purpose))
    }

    /// Returns whether `code` is the token for `purpose` under either accepted secret. The
    /// comparison takes constant time.
    ///
    /// Anyone can compute the tokens of a guessable secret, so those are rejected. That does not
    /// affect the tokens of the other secret, which clients rely on during a rotation.
    pub fn verify_token(&self, purpose: &str, code: &str) -> bool {
        let keys = [Some(&self.own), self.other.as_ref()].into_iter().flatten();
        let keys = keys.filter(|key| key.weakness().is_none());
        let is_match =
            |key: &Key| bool::from(key.derive_token(purpose).as_bytes().ct_eq(code.as_bytes()));
        keys.fold(false, |found, key| found | is_match(key))
    }

    /// Returns the key that this node authenticates with when it calls other nodes.
    pub(super) fn own(&self) -> &Key {
        &self.own
    }

    /// Returns the accepted key for which `proof` is a valid MAC of `parts`.
    pub(super) fn verify_proof(&self, parts: &[&[u8]], proof: &[u8]) -> Option<&Key> {
        let mut accepted = [Some(&self.own), self.other.as_ref()].into_iter().flatten();
        accepted.find(|key| key.mac(parts).verify_slice(proof).is_ok())
    }
}

impl Key {
    fn weakness(&self) -> Option<&'static str> {
        let text = self.0.trim_ascii();
        if SECRETS_PUBLISHED.iter().any(|known| text.eq_ignore_ascii_case(known.as_bytes())) {
            return Some("is the published example");
        }

        let distinct: BTreeSet<&u8> = self.0.iter().collect();
        (distinct.len() <= WEAK_DISTINCT_BYTES_MAX).then_some("has too few distinct characters")
    }

    fn derive_token(&self, purpose: &str) -> String {
        format!("{:x}", self.mac(&[b"roost code\0", purpose.as_bytes()]).finalize().into_bytes())
    }

    pub(super) fn mac(&self, parts: &[&[u8]]) -> Hmac<Sha256> {
        let mut mac = Hmac::new_from_slice(&self.0).expect("HMAC takes keys of every length");
        for part in parts {
            mac.update(part);
        }
        mac
    }
}

opaque!(Secret);

#[cfg(test)]
mod tests {
    use super::Secret;

    #[test]
    fn a_guessable_secret_invalidates_only_its_own_tokens() {
        let strong = b"an old random text".as_slice();
        let weak = b"bbbbbbbbbbbbbbbbbbbb".as_slice();
        let code = Secret::new(strong).derive_token("x").unwrap();
        let guessed = Secret::new(weak).own().derive_token("x");

        for secret in [Secret::new(strong).accepting(weak), Secret::new(weak).accepting(strong)] {
            assert!(secret.verify_token("x", &code) && !secret.verify_token("x", &guessed));
        }
        assert_eq!(Secret::new(strong).accepting(weak).derive_token("x"), Some(code));
    }

    #[test]
    fn a_token_stays_valid_during_a_secret_rotation() {
        let old = b"an old random text".as_slice();
        let new = b"a new random text!".as_slice();
        let code = Secret::new(old).derive_token("x").unwrap();

        for (secret, is_accepted) in [
            (Secret::new(old), true),
            (Secret::new(new).accepting(old), true),
            (Secret::new(new), false),
        ] {
            assert_eq!(secret.verify_token("x", &code), is_accepted);
            assert!(!secret.verify_token("y", &code) && !secret.verify_token("x", ""));
        }

        let published = Secret::new(b"replace me by a random text");
        assert_eq!(published.derive_token("x"), None, "anyone could compute the token");
    }
}
