use std::fmt;

use curve25519_dalek::constants::X25519_BASEPOINT;
use curve25519_dalek::montgomery::MontgomeryPoint;
use ring::rand::{SecureRandom, SystemRandom};

use roost_core::types::opaque;

use super::bech32;

/// The Bech32 prefix of a recipient.
const RECIPIENT: &str = "age";
/// The Bech32 prefix of an identity, in lowercase.
const IDENTITY: &str = "age-secret-key-";

/// A public key that files can be encrypted to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recipient(pub(super) [u8; 32]);

/// A secret key, which decrypts the files that were encrypted to its [`Recipient`].
#[derive(Clone, PartialEq, Eq)]
pub struct Identity([u8; 32]);

impl Recipient {
    /// Parses an `age1…` string. Returns `None` if it is malformed or its checksum is wrong.
    pub fn parse(text: &str) -> Option<Recipient> {
        bech32::decode(RECIPIENT, text).map(Recipient)
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&bech32::encode(RECIPIENT, &self.0))
    }
}

impl Identity {
    /// Generates a new random identity.
    pub fn random() -> Identity {
        Identity(random())
    }

    /// Parses an `AGE-SECRET-KEY-1…` string. Returns `None` if it is malformed or its checksum is
    /// wrong.
    pub fn parse(text: &str) -> Option<Identity> {
        if text.bytes().any(|byte| byte.is_ascii_lowercase()) {
            return None;
        }
        bech32::decode(IDENTITY, &text.to_ascii_lowercase()).map(Identity)
    }

    /// Encodes the identity as an `AGE-SECRET-KEY-1…` string, which must be kept secret.
    pub fn to_secret_text(&self) -> String {
        bech32::encode(IDENTITY, &self.0).to_ascii_uppercase()
    }

    /// Returns the matching public key.
    pub fn recipient(&self) -> Recipient {
        Recipient(X25519_BASEPOINT.mul_clamped(self.0).to_bytes())
    }

    /// Computes the X25519 shared secret with the public key `other`. Returns `None` if `other` is
    /// a low-order point, which yields the same secret for every identity.
    pub(super) fn shared_secret(&self, other: [u8; 32]) -> Option<[u8; 32]> {
        let secret = MontgomeryPoint(other).mul_clamped(self.0).to_bytes();
        (secret != [0; 32]).then_some(secret)
    }
}

opaque!(Identity);

pub(super) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("Linux always has random numbers");
    bytes
}
