use super::encrypt::RECIPIENTS_MAX;
use super::keys::Recipient;

/// Why a file could not be encrypted.
#[derive(Debug, thiserror::Error)]
pub enum EncryptError {
    /// There are this many recipients, which is too many.
    #[error("too many recipients ({0}): the limit is {RECIPIENTS_MAX}")]
    TooManyRecipients(usize),

    /// This key is a low-order point, so it would protect nothing.
    #[error("{0} cannot be used, because it has no secret key")]
    UnusableRecipient(Recipient),
}

/// Why a file could not be decrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    /// The file does not start with the magic bytes.
    #[error("the file is not encrypted with age")]
    NotEncrypted,

    /// The file uses this version of the age format.
    #[error(
        "the file is encrypted with age format {0:?}, but roost only reads v1: decrypt it with \
         `age -d`, and pipe the output to this command with - in place of the file"
    )]
    UnknownVersion(String),

    /// The header is malformed or has the wrong MAC.
    #[error("the encrypted file has a damaged header: copy it again, or use another backup")]
    DamagedHeader,

    /// No identities were supplied.
    #[error(
        "the file is encrypted: specify the key file with --identity KEY_FILE or the \
         ROOST_BACKUP_IDENTITY environment variable"
    )]
    MissingIdentity,

    /// None of the identities is a recipient of the file.
    #[error("the file is encrypted for other keys: specify the key file of one of its recipients")]
    WrongIdentity,

    /// The file is encrypted with a passphrase instead of a key.
    #[error(
        "the file is encrypted with a passphrase: decrypt it with `age -d FILE`, and pipe the \
         output to this command with - in place of the file"
    )]
    Passphrase,

    /// None of the recipients is an X25519 key.
    #[error(
        "the file is encrypted for keys of a type that only age supports: decrypt it with `age \
         -d -i KEY_FILE FILE`, and pipe the output to this command with - in place of the file"
    )]
    UnsupportedKeyType,

    /// The chunk at this offset of the plaintext failed authentication.
    #[error(
        "the encrypted file is damaged after byte {0} of its content: copy it again, or use \
         another backup"
    )]
    DamagedChunk(u64),

    /// The file ends before its last chunk.
    #[error("the encrypted file is incomplete: copy it again, or use another backup")]
    Truncated,

    /// The last chunk failed authentication, which also happens if it is cut short.
    #[error(
        "the encrypted file is incomplete, or damaged at its end: copy it again, or use another \
         backup"
    )]
    DamagedEnd,
}
