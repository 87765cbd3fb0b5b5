// The `age` crate now recommends post-quantum keys, but earlier releases of roost cannot read them.
#![allow(deprecated)]

use std::fmt;

use age::secrecy::ExposeSecret;
use age::x25519;
use bech32::{Bech32, Hrp};
use curve25519_dalek::montgomery::MontgomeryPoint;

use roost_core::types::opaque;

/// A public key that files can be encrypted to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recipient([u8; 32]);

/// A secret key, which decrypts the files that were encrypted to its [`Recipient`].
#[derive(Clone)]
pub struct Identity(x25519::Identity);

impl Recipient {
    /// Parses an `age1…` string. Returns `None` if it is malformed or its checksum is wrong.
    pub fn parse(text: &str) -> Option<Recipient> {
        text.parse::<x25519::Recipient>().ok()?;
        let (_, bytes) = bech32::decode(text).ok()?;
        bytes.try_into().ok().map(Recipient)
    }

    /// Converts the key. Returns `None` for a low-order point, which yields the same shared secret
    /// for every identity, and would make the `age` crate panic.
    pub(super) fn to_age(self) -> Option<impl age::Recipient> {
        if MontgomeryPoint(self.0).mul_clamped([1; 32]).to_bytes() == [0; 32] {
            return None;
        }
        self.to_string().parse::<x25519::Recipient>().ok()
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = Hrp::parse_unchecked("age");
        bech32::encode_to_fmt::<Bech32, _>(f, prefix, &self.0).map_err(|_| fmt::Error)
    }
}

impl Identity {
    /// Generates a new random identity.
    pub fn random() -> Identity {
        Identity(x25519::Identity::generate())
    }

    /// Parses an `AGE-SECRET-KEY-1…` string. Returns `None` if it is malformed or its checksum is
    /// wrong.
    pub fn parse(text: &str) -> Option<Identity> {
        text.parse().ok().map(Identity)
    }

    /// Encodes the identity as an `AGE-SECRET-KEY-1…` string, which must be kept secret.
    pub fn to_secret_text(&self) -> String {
        self.0.to_string().expose_secret().to_owned()
    }

    /// Returns the matching public key.
    pub fn recipient(&self) -> Recipient {
        Recipient::parse(&self.0.to_public().to_string()).expect("age prints valid keys")
    }

    pub(super) fn as_age(&self) -> &dyn age::Identity {
        &self.0
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Identity) -> bool {
        self.0.to_public() == other.0.to_public()
    }
}

impl Eq for Identity {}

opaque!(Identity);
