use std::fs::{self, File};
use std::io::{self, Cursor, ErrorKind, Read};
use std::path::Path;

use roost_cluster::backup::age::{ARMOR, Decryptor, MAGIC};
use roost_cluster::backup::{Head, Restorer};
use roost_core::tree::Tree;

use super::keys::IdentityArgs;
use super::{is_stdio, progress_bar};
use crate::cli::output::{CliError, local};

/// How many bytes to read from the file at a time.
const READ_CHUNK_BYTES: usize = 1 << 20;

/// Reads a backup file sequentially, and decrypts it if necessary.
struct BackupSource {
    file: Box<dyn Read>,
    /// `None` if the file is not encrypted, or once its end has been reached.
    decryptor: Option<Decryptor>,
    buffer: Vec<u8>,
    /// The size of the file, or 0 if it is unknown.
    size: u64,
    bytes_read: u64,
}

impl BackupSource {
    /// Opens a file, or stdin for `-`. Fails with a message that says why it cannot be read.
    fn open(path: &Path, identity: &IdentityArgs) -> Result<BackupSource, String> {
        let mut file: Box<dyn Read> = if is_stdio(path) {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(path).map_err(unreadable)?)
        };
        let size = fs::metadata(path).map_or(0, |metadata| metadata.len());

        // Detect encryption from the first bytes.
        let mut prefix = Vec::new();
        file.by_ref().take(ARMOR.len() as u64).read_to_end(&mut prefix).map_err(unreadable)?;
        if prefix == ARMOR {
            return Err(
                "the file is encrypted and ASCII-armored: decrypt it with `age -d -i KEY_FILE \
                 FILE` and pipe the output to this command, with - as the file name"
                    .to_owned(),
            );
        }
        let decryptor =
            if prefix.starts_with(MAGIC) { Some(Decryptor::new(identity.read()?)) } else { None };

        let file = Box::new(Cursor::new(prefix).chain(file));
        Ok(BackupSource { file, decryptor, buffer: vec![0; READ_CHUNK_BYTES], size, bytes_read: 0 })
    }

    /// Returns the next bytes of the backup, or `None` at the end.
    fn next(&mut self) -> Result<Option<Vec<u8>>, String> {
        loop {
            let count = match self.file.read(&mut self.buffer) {
                Ok(count) => count,
                Err(err) if err.kind() == ErrorKind::Interrupted => continue,
                Err(err) => return Err(unreadable(err)),
            };
            self.bytes_read += count as u64;

            let read = &self.buffer[..count];
            let bytes = match (self.decryptor.take(), count) {
                (None, 0) => return Ok(None),
                (None, _) => read.to_vec(),
                // At the end of the file, flush the decryptor. It is not put back, so the next read
                // returns `None`.
                (Some(decryptor), 0) => decryptor.decrypt_last().map_err(|err| err.to_string())?,
                (Some(mut decryptor), _) => {
                    let bytes = decryptor.decrypt(read).map_err(|err| err.to_string())?;
                    self.decryptor = Some(decryptor);
                    bytes
                }
            };

            // The decryptor returns nothing until it has a complete chunk.
            if !bytes.is_empty() {
                return Ok(Some(bytes));
            }
        }
    }
}

fn unreadable(err: io::Error) -> String {
    format!("cannot read the file: {err}")
}

/// Calls `visit` with each chunk of a backup until it returns `false`, and shows a progress bar.
pub(in crate::cli) fn for_each_chunk(
    path: &Path,
    identity: &IdentityArgs,
    mut visit: impl FnMut(Vec<u8>) -> Result<bool, String>,
) -> Result<(), String> {
    let bar = progress_bar("bytes");
    let mut read_all = || -> Result<(), String> {
        let mut source = BackupSource::open(path, identity)?;
        bar.set_length(source.size);
        while let Some(chunk) = source.next()?
            && visit(chunk)?
        {
            bar.set_position(source.bytes_read);
        }
        Ok(())
    };

    let result = read_all();
    bar.finish_and_clear();
    result
}

/// Reads a whole backup into memory.
pub(in crate::cli) fn load(path: &Path, identity: &IdentityArgs) -> Result<(Head, Tree), CliError> {
    let mut restorer = Restorer::default();
    let read = for_each_chunk(path, identity, |chunk| {
        restorer.feed(&chunk).map_err(|err| err.to_string())?;
        Ok(true)
    });
    let loaded = read.and_then(|()| restorer.into_state().map_err(|err| err.to_string()));
    loaded.map_err(|reason| local(format!("{}: {reason}", path.display())))
}
