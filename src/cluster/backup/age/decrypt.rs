use std::io::{BufReader, ErrorKind, Read};

use age::stream::StreamReader;

use super::MAGIC;
use super::encrypt::RECIPIENTS_MAX;
use super::error::DecryptError;
use super::keys::Identity;
use super::pipe::BytePipe;

/// The maximum size of a header. Each recipient takes about 100 bytes.
const HEADER_BYTES_MAX: usize = 1 << 20;
/// The maximum number of lines in a header. Each recipient takes two. The `age` crate parses the
/// header again after every line, so a much longer one would take hours.
const HEADER_LINES_MAX: usize = 4 * RECIPIENTS_MAX;

/// Decrypts a file incrementally. All returned plaintext is authenticated, but only
/// [`Decryptor::decrypt_last`] can detect truncation.
pub struct Decryptor {
    identities: Vec<Identity>,
    /// The start of the file, until the header is complete.
    head: Vec<u8>,
    input: BytePipe,
    /// `None` until the header is complete.
    reader: Option<StreamReader<BufReader<BytePipe>>>,
    /// The number of plaintext bytes so far.
    offset: u64,
}

impl Decryptor {
    /// Creates a decryptor that tries each of `identities`.
    pub fn new(identities: Vec<Identity>) -> Decryptor {
        Decryptor {
            identities,
            head: Vec::new(),
            input: BytePipe::default(),
            reader: None,
            offset: 0,
        }
    }

    /// Feeds the next bytes of the file and returns the plaintext that is ready. Fails if the file
    /// is damaged or none of the identities matches.
    pub fn decrypt(&mut self, file: &[u8]) -> Result<Vec<u8>, DecryptError> {
        if self.reader.is_some() {
            self.input.push(file);
        } else {
            self.head.extend_from_slice(file);
            self.read_header()?;
        }
        let Some(reader) = &mut self.reader else { return Ok(Vec::new()) };

        let mut content = Vec::new();
        let result = reader.read_to_end(&mut content);
        self.offset += content.len() as u64;

        if result.is_err_and(|err| err.kind() != ErrorKind::WouldBlock) {
            return Err(DecryptError::DamagedChunk(self.offset));
        }
        Ok(content)
    }

    /// Decrypts the last chunk. Fails if the file is truncated or damaged.
    pub fn decrypt_last(self) -> Result<Vec<u8>, DecryptError> {
        let mut reader = self.reader.ok_or(DecryptError::Truncated)?;
        self.input.close();

        let mut content = Vec::new();
        match reader.read_to_end(&mut content) {
            Ok(_) => Ok(content),
            Err(err) if err.kind() == ErrorKind::UnexpectedEof => Err(DecryptError::Truncated),
            Err(_) => Err(DecryptError::DamagedEnd),
        }
    }

    /// Parses the header from its start, and creates the reader if the header is complete.
    fn read_header(&mut self) -> Result<(), DecryptError> {
        check_version(&self.head)?;
        check_header_size(&self.head)?;

        self.input = BytePipe::default();
        self.input.push(&self.head);
        let header = match age::Decryptor::new_buffered(BufReader::new(self.input.clone())) {
            Ok(header) => header,
            Err(age::DecryptError::Io(_)) => return Ok(()),
            Err(_) => return Err(DecryptError::DamagedHeader),
        };

        if header.is_scrypt() {
            return Err(DecryptError::Passphrase);
        }
        if header.has_recipient_stanza_tag("X25519") != Some(true) {
            return Err(DecryptError::UnsupportedKeyType);
        }
        if self.identities.is_empty() {
            return Err(DecryptError::MissingIdentity);
        }

        self.reader = match header.decrypt(self.identities.iter().map(Identity::as_age)) {
            Ok(reader) => Some(reader),
            Err(age::DecryptError::NoMatchingKeys) => return Err(DecryptError::WrongIdentity),
            Err(_) => return Err(DecryptError::DamagedHeader),
        };
        self.head = Vec::new();
        Ok(())
    }
}

/// Fails if `head` starts a file of another format or version. The `age` crate reports these in the
/// same way as a damaged header.
fn check_version(head: &[u8]) -> Result<(), DecryptError> {
    if MAGIC.starts_with(head) {
        return Ok(());
    }

    let rest = head.strip_prefix(MAGIC).ok_or(DecryptError::NotEncrypted)?;
    let Some(end) = rest.iter().position(|byte| *byte == b'\n') else { return Ok(()) };
    let version = &rest[..end];
    if version != b"v1" && version.iter().all(u8::is_ascii_graphic) {
        return Err(DecryptError::UnknownVersion(String::from_utf8_lossy(version).into_owned()));
    }
    Ok(())
}

fn check_header_size(head: &[u8]) -> Result<(), DecryptError> {
    let mut bytes = 0;
    for (index, line) in head.split_inclusive(|byte| *byte == b'\n').enumerate() {
        bytes += line.len();
        if bytes > HEADER_BYTES_MAX || index >= HEADER_LINES_MAX {
            return Err(DecryptError::DamagedHeader);
        }
        if line.starts_with(b"---") {
            break;
        }
    }
    Ok(())
}
