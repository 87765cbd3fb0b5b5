use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use indicatif::HumanBytes;
use tempfile::NamedTempFile;

use roost_cluster::backup::age::{self, Encryptor, Recipient};
use roost_cluster::backup::{self, Head};

use super::is_stdio;
use crate::cli::output::{CliError, local, parent_dir};

/// The destination of a backup: stdout, or a temporary file next to the final one.
pub(super) struct BackupOutput {
    path: PathBuf,
    /// `None` for stdout. The file is removed unless the backup is finished.
    file: Option<NamedTempFile>,
    encryptor: Option<Encryptor>,
    bytes: u64,
}

/// A complete, stored backup.
pub(super) struct Saved {
    /// `None` for stdout.
    pub(super) path: Option<PathBuf>,
    pub(super) size: HumanBytes,
    pub(super) is_encrypted: bool,
    pub(super) head: Head,
}

impl BackupOutput {
    /// Creates the temporary file, which only its owner can read. If there are `recipients`, the
    /// backup is encrypted to them.
    ///
    /// Fails if the file cannot be created, or if `file` exists and is not a backup.
    pub(super) fn create(file: &Path, recipients: &[Recipient]) -> Result<BackupOutput, CliError> {
        let encryptor = match recipients {
            [] => None,
            recipients => Some(
                Encryptor::for_recipients(recipients)
                    .map_err(|err| CliError::Usage(err.to_string()))?,
            ),
        };
        if is_stdio(file) {
            return Ok(BackupOutput { path: file.to_owned(), file: None, encryptor, bytes: 0 });
        }

        // If `file` is a symbolic link, replace its target.
        let path = file.canonicalize().unwrap_or_else(|_| file.to_owned());
        check_replaceable(&path)?;
        let dir = parent_dir(&path);
        let temporary = tempfile::Builder::new()
            .prefix(".roost-backup-")
            .tempfile_in(dir)
            .map_err(|err| local(format!("cannot create a file in {}: {err}", dir.display())))?;
        Ok(BackupOutput { path, file: Some(temporary), encryptor, bytes: 0 })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        let bytes = match &mut self.encryptor {
            Some(encryptor) => Cow::Owned(encryptor.push(bytes)),
            None => Cow::Borrowed(bytes),
        };
        self.write_raw(&bytes)
    }

    fn write_raw(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        self.bytes += bytes.len() as u64;
        let written = match &mut self.file {
            // Write to the inner file, so that errors do not mention the temporary name.
            Some(file) => file.as_file_mut().write_all(bytes),
            None => io::stdout().lock().write_all(bytes),
        };
        written.map_err(|err| self.write_error(&err))
    }

    fn write_error(&self, err: &io::Error) -> CliError {
        match self.file {
            Some(_) => local(format!(
                "cannot write {}: {err}; the incomplete backup was removed",
                self.path.display()
            )),
            None => local(format!("cannot write the backup to stdout: {err}")),
        }
    }

    /// Makes the file durable and renames it into place.
    pub(super) fn finish(mut self, head: Head) -> Result<Saved, CliError> {
        let is_encrypted = self.encryptor.is_some();
        if let Some(encryptor) = self.encryptor.take() {
            self.write_raw(&encryptor.finish())?;
        }

        let size = HumanBytes(self.bytes);
        let Some(file) = self.file.take() else {
            io::stdout().lock().flush().map_err(|err| self.write_error(&err))?;
            return Ok(Saved { path: None, size, is_encrypted, head });
        };

        let stored = file.as_file().sync_all().and_then(|()| {
            file.persist(&self.path).map_err(|err| err.error)?;
            File::open(parent_dir(&self.path))?.sync_all()
        });
        stored.map_err(|err| local(format!("cannot write {}: {err}", self.path.display())))?;
        Ok(Saved { path: Some(self.path), size, is_encrypted, head })
    }
}

/// Checks that a backup may be written to `path`: it must be absent, an empty file, or another
/// backup.
fn check_replaceable(path: &Path) -> Result<(), CliError> {
    let Ok(metadata) = fs::metadata(path) else { return Ok(()) };
    let mut prefix = Vec::new();
    let mut read = || {
        let file = File::open(path)?;
        file.take(age::BACKUP_MAGIC.len() as u64).read_to_end(&mut prefix)
    };

    // Only open regular files. Opening a pipe would block until it has a writer.
    let is_read = metadata.is_file() && read().is_ok();
    let is_backup = prefix.starts_with(&backup::MAGIC) || prefix == age::BACKUP_MAGIC;
    if is_read && (prefix.is_empty() || is_backup) {
        return Ok(());
    }

    let problem = if prefix.starts_with(age::MAGIC) {
        "was encrypted by another tool, so it may not be a backup"
    } else {
        "is not a backup"
    };
    let name = path.display();
    Err(local(format!("refusing to overwrite {name}: the file {problem}; choose another name")))
}
