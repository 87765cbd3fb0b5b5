//! Wraps sled with the workarounds described in the [storage module](crate::storage).

use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use bytes::{Buf, Bytes};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use roost_core::limits::STORE_VALUE_BYTES_MAX;

use super::error;

/// sled's segment size, which is fixed when a store is created. A leaf holds up to 17 values, and
/// must stay below a quarter of a segment or sled writes it to a blob file.
const SEGMENT_BYTES: usize = 4 << 20;
const LEAF_VALUES_MAX: usize = 17;
const _: () = assert!((LEAF_VALUES_MAX + 1) * (STORE_VALUE_BYTES_MAX + 1024) < SEGMENT_BYTES / 4);

/// The size of sled's cache, in bytes.
const CACHE_BYTES: u64 = 8 << 20;

/// How often to try locking. A process that has just exited, or a store that this process has just
/// dropped, may hold the lock a little longer.
const LOCK_ATTEMPTS: u32 = 50;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The prefix of sled's index files.
const INDEX_PREFIX: &str = "snap.";
/// The suffix of index files that sled has not finished writing.
const UNFINISHED_SUFFIX: &str = ".generating";

/// The first byte of the names of the trees that hold numbered values, and of the keys in those
/// trees.
pub(super) const SERIES: u8 = 1;

/// A sled database in its own directory.
pub(super) struct SledStore {
    pub(super) name: String,
    pub(super) db: sled::Db,
    /// A second handle to sled's only data file, because sled does not sync it. A sync applies to
    /// the inode, so any handle works.
    pub(super) file: File,
    pub(super) path: PathBuf,
}

impl SledStore {
    /// Opens the store in `dir`, or durably creates both. Blocks for about a second per GB.
    pub(super) fn open(dir: &Path) -> io::Result<SledStore> {
        let open = || -> io::Result<SledStore> {
            fs::create_dir_all(dir)?;
            let path = dir.join("db");

            // Wait for any previous user to release the data file.
            if let Ok(data) = File::open(&path) {
                drop(lock(data, dir.display())?);
            }
            remove_indexes(dir, UNFINISHED_SUFFIX)?;
            let db = open_unlocked(dir)?;

            // sled never syncs blob files, so there must not be any.
            if fs::read_dir(dir.join("blobs")).is_ok_and(|mut files| files.next().is_some()) {
                return Err(error::damaged(dir.display(), "blobs/", "it must be empty"));
            }

            // Sync an existing store too, because its creation may have been interrupted.
            File::open(dir.join("conf"))?.sync_all()?;
            let file = File::options().read(true).write(true).open(&path)?;
            file.sync_all()?;
            sync_directory(dir)?;
            sync_parent(dir)?;
            Ok(SledStore { db, file, name: dir.display().to_string(), path })
        };
        open().map_err(|err| error::with_store_name(dir.display(), err))
    }

    /// Waits until everything written so far is durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.guard(|| self.db.flush())?;
        self.file.sync_data()
    }

    /// Returns the trees that hold numbered values, in order.
    pub(super) fn series(&self) -> io::Result<Vec<sled::Tree>> {
        let mut names = self.db.tree_names();
        names.retain(|name| name.first() == Some(&SERIES));
        names.sort();
        self.guard(|| names.iter().map(|name| self.db.open_tree(name)).collect())
    }

    /// Calls into sled and converts its panics to errors. sled panics when a file is not as it
    /// expects.
    pub(super) fn guard<T>(&self, call: impl FnOnce() -> sled::Result<T>) -> io::Result<T> {
        guard(&self.name, call)
    }
}

pub(super) fn guard<T>(store: &str, call: impl FnOnce() -> sled::Result<T>) -> io::Result<T> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(sled::Error::Io(err))) => Err(error::with_store_name(store, err)),
        Ok(Err(err)) => Err(io::Error::other(format!("{store}: {err}"))),
        Err(_) => Err(io::Error::other(format!("{store}: the store panicked"))),
    }
}

/// Splits a stored value into the value itself and the trailer (the *note*) that versions 0.1 and
/// 0.2 appended. The last four bytes are the trailer's length. Returns `None` if `stored` is
/// malformed.
pub(super) fn split_trailer(mut stored: Bytes) -> Option<(Bytes, Bytes)> {
    let mut length = stored.split_off(stored.len().checked_sub(4)?);
    let trailer = stored.split_off(stored.len().checked_sub(length.get_u32_le() as usize)?);
    Some((stored, trailer))
}

/// Takes an exclusive lock on `file`, retrying for about a second.
pub(super) fn lock(mut file: File, store: impl Display) -> io::Result<Flock<File>> {
    for _ in 0..LOCK_ATTEMPTS {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(locked) => return Ok(locked),
            Err((unlocked, Errno::EWOULDBLOCK)) => file = unlocked,
            Err((_, errno)) => return Err(errno.into()),
        }
        thread::sleep(LOCK_RETRY_DELAY);
    }
    Err(error::locked(store))
}

/// Returns whether `path` no longer exists, or refers to a different file than `open`. Returns
/// `false` if that cannot be determined.
pub(super) fn is_missing(path: &Path, open: Option<&File>) -> bool {
    match (fs::metadata(path), open.map(File::metadata)) {
        (Ok(found), Some(Ok(open))) => (found.dev(), found.ino()) != (open.dev(), open.ino()),
        (Ok(_), _) => false,
        (Err(err), _) => matches!(
            err.kind(),
            io::ErrorKind::NotFound
                | io::ErrorKind::NotADirectory
                | io::ErrorKind::StaleNetworkFileHandle
        ),
    }
}

/// Makes the entries of `dir` durable.
pub(super) fn sync_directory(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Makes the entry for `dir` in its parent directory durable.
pub(super) fn sync_parent(dir: &Path) -> io::Result<()> {
    dir.canonicalize()?.parent().map_or(Ok(()), sync_directory)
}

/// Returns the numeric file names in `dir`, in ascending order.
pub(super) fn list_numbered(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        numbers.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Removes `dir` and its contents, if it exists.
pub(super) fn remove_directory(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(err) if err.kind() != io::ErrorKind::NotFound => Err(err),
        _ => Ok(()),
    }
}

/// Removes sled's index files that end in `suffix`. sled then falls back to the previous index or
/// builds a new one.
pub(super) fn remove_indexes(dir: &Path, suffix: &str) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with(INDEX_PREFIX) && name.ends_with(suffix) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn open_unlocked(dir: &Path) -> io::Result<sled::Db> {
    let config = sled::Config::new()
        .path(dir)
        .segment_size(SEGMENT_BYTES)
        .cache_capacity(CACHE_BYTES)
        // Values are never modified, so there is nothing for the background flusher to clean up.
        .flush_every_ms(None);

    match catch_unwind(AssertUnwindSafe(|| config.open())) {
        Ok(Ok(db)) => Ok(db),
        Ok(Err(sled::Error::Io(err))) => Err(err),
        Ok(Err(err)) => Err(error::cannot_open(dir.display(), err)),
        Err(panic) => {
            let message = panic.downcast_ref::<String>().map(String::as_str);
            let message = message.or(panic.downcast_ref::<&str>().copied());
            Err(error::cannot_open(dir.display(), message.unwrap_or("sled panicked")))
        }
    }
}
