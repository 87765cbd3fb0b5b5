use std::collections::HashSet;
use std::io::Write;

use age::stream::StreamWriter;
use age_core::format::{FileKey, Stanza};

use super::error::EncryptError;
use super::keys::Recipient;
use super::pipe::BytePipe;

/// The maximum number of recipients per file, which bounds the size of the header.
pub(super) const RECIPIENTS_MAX: usize = 1_000;

/// Encrypts a file incrementally.
pub struct Encryptor {
    writer: StreamWriter<BytePipe>,
    output: BytePipe,
}

impl Encryptor {
    /// Starts a file that any of `recipients` can decrypt. Fails if there are too many recipients
    /// or one of their keys is unusable.
    pub fn for_recipients(recipients: &[Recipient]) -> Result<Encryptor, EncryptError> {
        if recipients.len() > RECIPIENTS_MAX {
            return Err(EncryptError::TooManyRecipients(recipients.len()));
        }

        let mut keys: Vec<Box<dyn age::Recipient>> = vec![Box::new(BackupMarker)];
        for recipient in recipients {
            let key = recipient.to_age().ok_or(EncryptError::UnusableRecipient(*recipient))?;
            keys.push(Box::new(key));
        }

        let output = BytePipe::default();
        let writer = age::Encryptor::with_recipients(keys.iter().map(Box::as_ref))
            .expect("X25519 keys can be combined")
            .wrap_output(output.clone())
            .expect("a pipe accepts every write");
        Ok(Encryptor { writer, output })
    }

    /// Feeds more plaintext and returns the encrypted bytes that are ready.
    pub fn push(&mut self, content: &[u8]) -> Vec<u8> {
        self.writer.write_all(content).expect("a pipe accepts every write");
        self.output.drain()
    }

    /// Encrypts the last chunk and returns the remaining bytes of the file.
    pub fn finish(self) -> Vec<u8> {
        self.writer.finish().expect("a pipe accepts every write").drain()
    }
}

/// Adds the empty stanza of [`BACKUP_MAGIC`](super::BACKUP_MAGIC) to the header.
struct BackupMarker;

impl age::Recipient for BackupMarker {
    fn wrap_file_key(
        &self,
        _: &FileKey,
    ) -> Result<(Vec<Stanza>, HashSet<String>), age::EncryptError> {
        let stanza = Stanza { tag: "roost/backup".to_owned(), args: Vec::new(), body: Vec::new() };
        Ok((vec![stanza], HashSet::new()))
    }
}
