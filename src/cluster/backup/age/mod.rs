//! File encryption in the [age format](https://age-encryption.org/v1), compatible with the `age`
//! command-line tool.
//!
//! roost has its own implementation of the format because the `age` crate would add 68
//! dependencies. The cryptographic primitives come from `ring` and `curve25519-dalek`.
//!
//! Each file has a random *file key*. The header holds one copy of that key per *recipient*,
//! encrypted with the recipient's public key. An *identity* is the matching secret key, and
//! decrypts the file. The content follows in 64 KiB chunks, each encrypted and authenticated with a
//! key derived from the file key. The last chunk is flagged, so that truncation is detected.
//!
//! | file | content |
//! |---|---|
//! | `keys`, `bech32` | recipients and identities, and their string encoding |
//! | `error` | the reasons why encryption or decryption fails |
//! | `header` | writes and reads the header |
//! | `payload` | encrypts and decrypts files, incrementally |
//!
//! Only X25519 keys are supported, which is what `age-keygen` creates by default. This module does
//! no I/O.

mod bech32;
mod error;
mod header;
mod keys;
mod payload;

pub use error::{DecryptError, EncryptError};
pub use keys::{Identity, Recipient};
pub use payload::{Decryptor, Encryptor};

/// The first bytes of every age file. The format version follows.
pub const MAGIC: &[u8] = b"age-encryption.org/";
/// The first bytes of a backup that roost encrypted. The second line is a stanza that other tools
/// ignore. It lets roost tell a backup from other age files without having a key.
pub const BACKUP_MAGIC: &[u8] = b"age-encryption.org/v1\n-> roost/backup\n\n";
/// The first bytes of an ASCII-armored age file.
pub const ARMOR: &[u8] = b"-----BEGIN AGE ENCRYPTED FILE-----";

#[cfg(test)]
mod tests;
