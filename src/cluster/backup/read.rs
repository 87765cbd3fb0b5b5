use roost_core::limits::{BACKUP_PART_BYTES_MAX, SNAPSHOT_CHUNK_BYTES_MAX};
use roost_core::tree::{Loader, SnapshotError, Tree};

use super::{DATA, END, FORMAT, HEAD, Head, MAGIC, age};

/// The size of a part's prefix, which holds its kind and length.
const PREFIX_BYTES: usize = 5;
/// The size of the checksum that follows a part's content.
const CHECKSUM_BYTES: usize = 4;

/// Why a backup could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The file has no bytes.
    #[error("the file is empty")]
    Empty,

    /// The file does not start with the magic bytes.
    #[error("the file is not a roost backup")]
    NotABackup,

    /// The file has to be decrypted first.
    #[error(
        "the backup is encrypted: restore it with `roost restore --identity KEY_FILE`, or \
         decrypt it with `age -d -i KEY_FILE`"
    )]
    Encrypted,

    /// The backup was written in this format, by a newer version of roost.
    #[error(
        "the backup has format {0}, but this binary only reads formats up to {FORMAT}: run a \
         later version of roost"
    )]
    UnknownFormat(u8),

    /// The part at this offset is invalid or has the wrong checksum.
    #[error("the backup is damaged after byte {0}")]
    Damaged(u64),

    /// The file ends after this many bytes, before the last part.
    #[error("the backup is incomplete: it is truncated after {0} bytes")]
    Truncated(u64),

    /// The last part ends at this offset, but the file does not.
    #[error("unexpected data follows the end of the backup at byte {0}")]
    TrailingData(u64),

    /// The state does not have the digest that the metadata records.
    #[error("the backup is damaged: its state does not match its header")]
    DigestMismatch,

    /// The snapshot in the backup is invalid.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

/// One part of a backup.
#[derive(Debug, PartialEq, Eq)]
pub enum Part {
    /// The backup's metadata.
    Head(Head),
    /// The next chunk of the snapshot.
    Data {
        /// The number of znodes so far, including those in this chunk.
        znodes: u64,
        /// The decompressed snapshot bytes.
        bytes: Vec<u8>,
    },
}

/// An incremental parser that splits a backup into parts and verifies their checksums.
#[derive(Default)]
pub struct Reader {
    buffer: Vec<u8>,
    /// The file offset at which `buffer` starts.
    offset: u64,
    checksum: crc32fast::Hasher,
    /// The kind of the previous part, or 0 before the first.
    last_kind: u8,
}

impl Reader {
    /// Feeds the next `bytes` of the file and returns the parts that they complete. The reader must
    /// not be used after an error.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<Vec<Part>, BackupError> {
        self.buffer.extend_from_slice(bytes);
        let mut parts = Vec::new();
        let mut start = 0;

        if self.offset == 0 {
            if !self.check_magic()? {
                return Ok(parts);
            }
            start = MAGIC.len() + 1;
        }

        while self.last_kind != END {
            let Some(prefix) = self.buffer[start..].first_chunk::<PREFIX_BYTES>() else { break };
            let [kind, length @ ..] = *prefix;
            let length = u32::from_le_bytes(length) as usize;
            if length > BACKUP_PART_BYTES_MAX {
                return Err(self.damaged_error());
            }

            let end = start + PREFIX_BYTES + length;
            let Some(checksum) = self.buffer.get(end..end + CHECKSUM_BYTES) else { break };

            // The checksum of the first part also covers the magic bytes and the format version.
            let checksum_start = if self.offset == 0 { 0 } else { start };
            self.checksum.update(&self.buffer[checksum_start..end]);
            if self.checksum.clone().finalize().to_le_bytes() != checksum {
                return Err(self.damaged_error());
            }

            // The checksum is cumulative: it covers all earlier parts, including their checksums.
            self.checksum.update(checksum);

            let part = self.decode_part(kind, &self.buffer[start + PREFIX_BYTES..end])?;
            parts.extend(part);
            self.last_kind = kind;
            self.buffer.drain(..end + CHECKSUM_BYTES);
            self.offset += (end + CHECKSUM_BYTES) as u64;
            start = 0;
        }

        if self.last_kind == END && !self.buffer.is_empty() {
            return Err(BackupError::TrailingData(self.offset));
        }
        Ok(parts)
    }

    /// Checks that the file was complete.
    pub fn check_complete(&self) -> Result<(), BackupError> {
        if self.last_kind == END {
            return Ok(());
        }

        match self.offset + self.buffer.len() as u64 {
            0 => Err(BackupError::Empty),
            1..=7 => Err(BackupError::NotABackup),
            size => Err(BackupError::Truncated(size)),
        }
    }

    /// Validates the magic bytes and the format version. Returns `false` if more bytes are needed.
    fn check_magic(&self) -> Result<bool, BackupError> {
        let known = self.buffer.len().min(MAGIC.len());
        if self.buffer[..known] != MAGIC[..known] {
            let is_encrypted = self.buffer.starts_with(age::MAGIC);
            return Err(if is_encrypted {
                BackupError::Encrypted
            } else {
                BackupError::NotABackup
            });
        }

        match self.buffer.get(MAGIC.len()) {
            None => Ok(false),
            Some(&FORMAT) => Ok(true),
            Some(&format) => Err(BackupError::UnknownFormat(format)),
        }
    }

    /// Decodes a part and checks that it may follow the previous one. Returns `None` for the end
    /// marker.
    fn decode_part(&self, kind: u8, content: &[u8]) -> Result<Option<Part>, BackupError> {
        match (self.last_kind, kind) {
            (0, HEAD) => {
                let head = serde_json::from_slice(content);
                head.map(|head| Some(Part::Head(head))).map_err(|_| self.damaged_error())
            }
            (HEAD | DATA, DATA) => {
                let (znodes, compressed) =
                    content.split_first_chunk().ok_or_else(|| self.damaged_error())?;

                // Check the declared size before decompression allocates that much memory.
                let size = compressed.first_chunk().map_or(0, |size| u32::from_le_bytes(*size));
                if size as usize > SNAPSHOT_CHUNK_BYTES_MAX {
                    return Err(self.damaged_error());
                }

                let bytes = lz4_flex::block::decompress_size_prepended(compressed)
                    .map_err(|_| self.damaged_error())?;
                Ok(Some(Part::Data { znodes: u64::from_le_bytes(*znodes), bytes }))
            }
            (DATA, END) if content.is_empty() => Ok(None),
            _ => Err(self.damaged_error()),
        }
    }

    fn damaged_error(&self) -> BackupError {
        BackupError::Damaged(self.offset)
    }
}

/// Rebuilds the state from the bytes of a backup.
#[derive(Default)]
pub struct Restorer {
    reader: Reader,
    head: Option<Head>,
    loader: Loader,
}

impl Restorer {
    /// Feeds the next `bytes` of the file. Fails if [`Reader::feed`] does, or if the snapshot is
    /// invalid.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        for part in self.reader.feed(bytes)? {
            match part {
                Part::Head(head) => self.head = Some(head),
                Part::Data { bytes, .. } => self.loader.feed(&bytes)?,
            }
        }
        Ok(())
    }

    /// Returns the backup's metadata and state. Fails if the file is incomplete or the state does
    /// not match the recorded digest.
    pub fn into_state(self) -> Result<(Head, Tree), BackupError> {
        self.reader.check_complete()?;
        let head = self.head.ok_or(BackupError::NotABackup)?;
        let tree = self.loader.into_tree()?;

        if tree.digest().to_string() != head.digest {
            return Err(BackupError::DigestMismatch);
        }
        Ok((head, tree))
    }
}
