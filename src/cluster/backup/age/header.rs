use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use ring::aead::{Aad, Nonce};
use ring::hmac as mac;

use super::error::{DecryptError, EncryptError};
use super::keys::{Identity, Recipient};
use super::payload::{TAG_BYTES, cipher, derive};
use super::{BACKUP_MAGIC, MAGIC};

pub(super) type FileKey = [u8; 16];

/// The maximum size of a header when reading. Each recipient takes about 100 bytes.
const HEADER_BYTES_MAX: usize = 1 << 20;
/// The maximum number of recipients per file, which bounds the size of the header.
pub(super) const RECIPIENTS_MAX: usize = 1_000;
/// The start of the header's last line. The header MAC covers it.
const END: &str = "---";
/// The length of every line in a stanza's body except the last.
const COLUMNS: usize = 64;
/// The HKDF label of the key that wraps the file key for a recipient.
const WRAP: &str = "age-encryption.org/v1/X25519";

/// Builds a header that wraps `file_key` for each of `recipients`. Fails if there are too many
/// recipients, or if one of the keys is a low-order point and would protect nothing.
pub(super) fn write(recipients: &[Recipient], file_key: &FileKey) -> Result<Vec<u8>, EncryptError> {
    if recipients.len() > RECIPIENTS_MAX {
        return Err(EncryptError::TooManyRecipients(recipients.len()));
    }

    let mut header = BACKUP_MAGIC.to_vec();
    for recipient in recipients {
        let ephemeral = Identity::random();
        let share = ephemeral.recipient();
        let secret = ephemeral
            .shared_secret(recipient.0)
            .ok_or(EncryptError::UnusableRecipient(*recipient))?;

        let mut body = file_key.to_vec();
        wrap_key(&secret, share, *recipient)
            .seal_in_place_append_tag(zero_nonce(), Aad::empty(), &mut body)
            .expect("a key is short");

        let share = BASE64.encode(share.0);
        let body = BASE64.encode(body);
        header.extend(format!("-> X25519 {share}\n{body}\n").bytes());
    }

    header.extend(END.bytes());
    let tag = mac::sign(&mac_key(file_key), &header);
    header.extend(format!(" {}\n", BASE64.encode(tag)).bytes());
    Ok(header)
}

/// Derives the key that wraps the file key from an X25519 shared `secret` and both public keys.
fn wrap_key(secret: &[u8], share: Recipient, recipient: Recipient) -> ring::aead::LessSafeKey {
    cipher(&derive(secret, &[share.0, recipient.0].concat(), WRAP))
}

/// Returns the all-zero nonce, which is safe because each wrapping key is used only once.
fn zero_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

fn mac_key(file_key: &FileKey) -> mac::Key {
    mac::Key::new(mac::HMAC_SHA256, &derive(file_key, &[], "header"))
}

/// A parsed header whose MAC has not been verified yet.
pub(super) struct Header {
    stanzas: Vec<Stanza>,
    /// The bytes that the MAC covers.
    covered: Vec<u8>,
    mac: Vec<u8>,
}

/// A header entry that holds the wrapped file key for one recipient.
struct Stanza {
    kind: String,
    arguments: Vec<String>,
    body: Vec<u8>,
}

impl Header {
    /// Parses the header at the start of `file`, and returns it with its length. Returns `None` if
    /// more bytes are needed.
    pub(super) fn read(file: &[u8]) -> Result<Option<(Header, usize)>, DecryptError> {
        let known = file.len().min(MAGIC.len());
        if file[..known] != MAGIC[..known] {
            return Err(DecryptError::NotEncrypted);
        }

        let mut lines = Lines { file, offset: 0 };
        let Some(version) = lines.next()? else { return Ok(None) };
        let version = &version[MAGIC.len()..];
        if version != "v1" {
            return Err(DecryptError::UnknownVersion(version.to_owned()));
        }

        let mut stanzas = Vec::new();
        loop {
            let line_start = lines.offset;
            let Some(line) = lines.next()? else { return Ok(None) };

            if let Some(checksum) = line.strip_prefix(END) {
                let checksum = checksum.strip_prefix(' ').ok_or(DecryptError::DamagedHeader)?;
                let checksum = BASE64.decode(checksum).map_err(|_| DecryptError::DamagedHeader)?;
                let covered = file[..line_start + END.len()].to_vec();
                return Ok(Some((Header { stanzas, covered, mac: checksum }, lines.offset)));
            }

            // A stanza is `-> KIND ARGUMENTS...` followed by a base64 body, which ends with the
            // first short line.
            let words = line.strip_prefix("-> ").ok_or(DecryptError::DamagedHeader)?;
            let mut words = words.split(' ').map(str::to_owned);
            let kind = words.next().unwrap_or_default();
            let mut body = String::new();
            loop {
                let Some(line) = lines.next()? else { return Ok(None) };
                body += line;
                if line.len() < COLUMNS {
                    break;
                }
            }

            let body = BASE64.decode(body).map_err(|_| DecryptError::DamagedHeader)?;
            stanzas.push(Stanza { kind, arguments: words.collect(), body });
        }
    }

    /// Unwraps the file key and verifies the header's MAC. Fails if none of `identities` matches or
    /// the header is damaged.
    pub(super) fn open(&self, identities: &[Identity]) -> Result<FileKey, DecryptError> {
        let mut keys = Vec::new();
        for stanza in self.stanzas.iter().filter(|stanza| stanza.kind == "X25519") {
            keys.push(stanza.parse_x25519()?);
        }

        // Stanzas do not name their recipient, so try every identity on each of them.
        let mut candidates =
            keys.iter().flat_map(|key| identities.iter().map(move |identity| (key, identity)));
        let opened = candidates.find_map(|((share, body), identity)| {
            let secret = identity.shared_secret(share.0)?;
            let mut body = *body;
            let key = wrap_key(&secret, *share, identity.recipient());
            let file_key = key.open_in_place(zero_nonce(), Aad::empty(), &mut body).ok()?;
            file_key.first_chunk().copied()
        });
        let file_key = opened.ok_or_else(|| self.explain_failure(identities.is_empty()))?;

        mac::verify(&mac_key(&file_key), &self.covered, &self.mac)
            .map_err(|_| DecryptError::DamagedHeader)?;
        Ok(file_key)
    }

    /// Explains why the file key could not be unwrapped. `is_keyless` means that the user supplied
    /// no identities.
    fn explain_failure(&self, is_keyless: bool) -> DecryptError {
        let has = |kind: &str| self.stanzas.iter().any(|stanza| stanza.kind == kind);
        if has("X25519") && is_keyless {
            DecryptError::MissingIdentity
        } else if has("X25519") {
            DecryptError::WrongIdentity
        } else if has("scrypt") {
            DecryptError::Passphrase
        } else {
            DecryptError::UnsupportedKeyType
        }
    }
}

impl Stanza {
    /// Returns the ephemeral public key and the wrapped file key of an X25519 stanza.
    fn parse_x25519(&self) -> Result<(Recipient, [u8; 16 + TAG_BYTES]), DecryptError> {
        let [share] = &self.arguments[..] else { return Err(DecryptError::DamagedHeader) };
        let share = BASE64.decode(share).ok().and_then(|share| share.try_into().ok());
        let body = self.body[..].try_into().ok();
        share.map(Recipient).zip(body).ok_or(DecryptError::DamagedHeader)
    }
}

struct Lines<'a> {
    file: &'a [u8],
    offset: usize,
}

impl<'a> Lines<'a> {
    /// Returns the next line, or `None` if it is not complete yet. Fails if the line is not
    /// printable ASCII or the header is too long.
    fn next(&mut self) -> Result<Option<&'a str>, DecryptError> {
        let rest = &self.file[self.offset..self.file.len().min(HEADER_BYTES_MAX)];
        let Some(length) = rest.iter().position(|byte| *byte == b'\n') else {
            let is_too_long = self.file.len() >= HEADER_BYTES_MAX;
            return if is_too_long { Err(DecryptError::DamagedHeader) } else { Ok(None) };
        };
        self.offset += length + 1;

        let line = str::from_utf8(&rest[..length]).ok();
        let line = line.filter(|line| line.bytes().all(|byte| (b' '..=b'~').contains(&byte)));
        line.map(Some).ok_or(DecryptError::DamagedHeader)
    }
}
