//! File encryption in the [age format](https://age-encryption.org/v1), compatible with the `age`
//! command-line tool.
//!
//! The `age` crate implements the format. This module passes it a file in pieces, and turns its
//! errors into advice.
//!
//! Each file has a random *file key*. The header holds one copy of that key per *recipient*,
//! encrypted with the recipient's public key. An *identity* is the matching secret key, and
//! decrypts the file. The content follows in 64 KiB chunks, each encrypted and authenticated with a
//! key derived from the file key. The last chunk is flagged, so that truncation is detected.
//!
//! | file | content |
//! |---|---|
//! | `keys` | recipients and identities, and their string encoding |
//! | `error` | the reasons why encryption or decryption fails |
//! | `encrypt`, `decrypt` | encrypt and decrypt files, incrementally |
//! | `pipe` | the buffer that the `age` crate reads from or writes to |
//!
//! Only X25519 keys are supported, which is what `age-keygen` creates by default. This module does
//! no I/O.

mod decrypt;
mod encrypt;
mod error;
mod keys;
mod pipe;

pub use decrypt::Decryptor;
pub use encrypt::Encryptor;
pub use error::{DecryptError, EncryptError};
pub use keys::{Identity, Recipient};

/// The first bytes of every age file. The format version follows.
pub const MAGIC: &[u8] = b"age-encryption.org/";
/// The first bytes of a backup that roost encrypted. The second line is a stanza that other tools
/// ignore. It lets roost tell a backup from other age files without having a key.
pub const BACKUP_MAGIC: &[u8] = b"age-encryption.org/v1\n-> roost/backup\n\n";
/// The first bytes of an ASCII-armored age file.
pub const ARMOR: &[u8] = b"-----BEGIN AGE ENCRYPTED FILE-----";

#[cfg(test)]
mod tests;
