use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

use super::error::{DecryptError, EncryptError};
use super::header::{self, Header};
use super::keys::{Identity, Recipient, random};

/// The plaintext size of every chunk except the last.
pub(super) const CHUNK_BYTES: usize = 64 << 10;
/// The size of the authentication tag that encryption appends to a chunk.
pub(super) const TAG_BYTES: usize = 16;
/// The size of the nonce between the header and the first chunk.
const NONCE_BYTES: usize = 16;

/// The size of a full chunk after encryption.
const SEALED_BYTES: usize = CHUNK_BYTES + TAG_BYTES;

/// Derives a key from `secret` with HKDF-SHA-256, using `purpose` as the label.
pub(super) fn derive(secret: &[u8], salt: &[u8], purpose: &str) -> [u8; 32] {
    let salt = Salt::new(HKDF_SHA256, salt);
    let mut key = [0; 32];
    salt.extract(secret)
        .expand(&[purpose.as_bytes()], HKDF_SHA256)
        .and_then(|output| output.fill(&mut key))
        .expect("the key is as long as the hash");
    key
}

pub(super) fn cipher(key: &[u8; 32]) -> LessSafeKey {
    let key = UnboundKey::new(&CHACHA20_POLY1305, key).expect("the key has the right length");
    LessSafeKey::new(key)
}

/// Encrypts or decrypts the chunks of one file in order.
struct ChunkCipher {
    key: LessSafeKey,

    /// The number of chunks processed so far, which is part of each nonce.
    count: u64,
}

impl ChunkCipher {
    fn new(file_key: &[u8; 16], nonce: &[u8; NONCE_BYTES]) -> ChunkCipher {
        ChunkCipher { key: cipher(&derive(file_key, nonce, "payload")), count: 0 }
    }

    /// Encrypts `content` as the next chunk and appends it to `out`.
    fn seal(&mut self, content: &[u8], is_last: bool, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(content);
        let nonce = self.nonce(is_last);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut out[start..]);
        out.extend_from_slice(tag.expect("a chunk is short").as_ref());
        self.count += 1;
    }

    /// Decrypts the next chunk in place and returns its plaintext. Returns `None` if authentication
    /// fails, for example because the chunk is out of order.
    fn open<'a>(&mut self, sealed: &'a mut [u8], is_last: bool) -> Option<&'a [u8]> {
        let nonce = self.nonce(is_last);
        let content = self.key.open_in_place(nonce, Aad::empty(), sealed).ok()?;
        self.count += 1;
        Some(content)
    }

    fn nonce(&self, is_last: bool) -> Nonce {
        let mut nonce = [0; 12];
        nonce[3..11].copy_from_slice(&self.count.to_be_bytes());
        nonce[11] = u8::from(is_last);
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Encrypts a file incrementally.
pub struct Encryptor {
    chunks: ChunkCipher,
    /// The header and nonce, until they are returned with the first output.
    head: Vec<u8>,
    /// Plaintext that has not been encrypted yet.
    buffer: Vec<u8>,
}

impl Encryptor {
    /// Starts a file that any of `recipients` can decrypt. Fails if there are too many recipients
    /// or one of their keys is unusable.
    pub fn for_recipients(recipients: &[Recipient]) -> Result<Encryptor, EncryptError> {
        let file_key = random();
        let nonce = random();
        let mut head = header::write(recipients, &file_key)?;
        head.extend(nonce);
        Ok(Encryptor { chunks: ChunkCipher::new(&file_key, &nonce), head, buffer: Vec::new() })
    }

    /// Feeds more plaintext and returns the encrypted bytes that are ready.
    pub fn push(&mut self, content: &[u8]) -> Vec<u8> {
        let mut file = std::mem::take(&mut self.head);
        self.buffer.extend_from_slice(content);

        let mut start = 0;
        // The last chunk may be full, so hold a full chunk back until more data follows.
        while self.buffer.len() - start > CHUNK_BYTES {
            let end = start + CHUNK_BYTES;
            self.chunks.seal(&self.buffer[start..end], false, &mut file);
            start = end;
        }

        self.buffer.drain(..start);
        file
    }

    /// Encrypts the last chunk and returns the remaining bytes of the file.
    pub fn finish(mut self) -> Vec<u8> {
        let mut file = std::mem::take(&mut self.head);
        self.chunks.seal(&self.buffer, true, &mut file);
        file
    }
}

/// Decrypts a file incrementally. All returned plaintext is authenticated, but only
/// [`Decryptor::decrypt_last`] can detect truncation.
pub struct Decryptor {
    identities: Vec<Identity>,
    /// `None` until the header is complete.
    chunks: Option<ChunkCipher>,
    buffer: Vec<u8>,
}

impl Decryptor {
    /// Creates a decryptor that tries each of `identities`.
    pub fn new(identities: Vec<Identity>) -> Decryptor {
        Decryptor { identities, chunks: None, buffer: Vec::new() }
    }

    /// Feeds the next bytes of the file and returns the plaintext that is ready. Fails if the file
    /// is damaged or none of the identities matches.
    pub fn decrypt(&mut self, file: &[u8]) -> Result<Vec<u8>, DecryptError> {
        self.buffer.extend_from_slice(file);
        let mut start = 0;

        // The file starts with the header and a nonce. Until both are complete, the header is
        // parsed again on every call.
        if self.chunks.is_none() {
            let Some((header, length)) = Header::read(&self.buffer)? else {
                return Ok(Vec::new());
            };
            let file_key = header.open(&self.identities)?;
            let Some(nonce) = self.buffer[length..].first_chunk::<NONCE_BYTES>() else {
                return Ok(Vec::new());
            };
            start = length + NONCE_BYTES;
            self.chunks = Some(ChunkCipher::new(&file_key, nonce));
        }

        let (Some(chunks), mut content) = (&mut self.chunks, Vec::new()) else {
            return Ok(Vec::new());
        };

        // The last chunk may be full, so hold a full chunk back until more data follows.
        while self.buffer.len() - start > SEALED_BYTES {
            let offset = chunks.count * CHUNK_BYTES as u64;
            let sealed = &mut self.buffer[start..start + SEALED_BYTES];
            let chunk = chunks.open(sealed, false).ok_or(DecryptError::DamagedChunk(offset))?;
            content.extend_from_slice(chunk);
            start += SEALED_BYTES;
        }

        self.buffer.drain(..start);
        Ok(content)
    }

    /// Decrypts the last chunk. Fails if the file is truncated or damaged.
    pub fn decrypt_last(mut self) -> Result<Vec<u8>, DecryptError> {
        let mut chunks = self.chunks.ok_or(DecryptError::Truncated)?;

        // The last chunk may only be empty if the whole plaintext is.
        if self.buffer.len() < TAG_BYTES || self.buffer.len() == TAG_BYTES && chunks.count > 0 {
            return Err(DecryptError::Truncated);
        }

        let mut copy = self.buffer.clone();
        if let Some(content) = chunks.open(&mut self.buffer, true) {
            return Ok(content.to_vec());
        }

        // If this is a valid non-final chunk, the file was truncated at a chunk boundary.
        match chunks.open(&mut copy, false) {
            Some(_) => Err(DecryptError::Truncated),
            None => Err(DecryptError::DamagedEnd),
        }
    }
}
