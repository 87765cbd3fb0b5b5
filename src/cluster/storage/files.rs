//! The abstraction over the log's files: a directory in production, memory in tests.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use nix::fcntl::Flock;
use parking_lot::Mutex;

use roost_core::limits::LOG_FILE_BYTES;
use roost_net::process;

use super::error;
use super::legacy;
use super::platform;
use super::reserve;
use super::sled_store::{is_missing, list_numbered, lock, sync_directory};

/// The log's subdirectory in the store.
pub(super) const LOG: &str = "log";
/// The mark file in the log directory. The log files themselves are named by number.
const MARK: &str = "mark";
/// The temporary name of a log file that is being created.
const UNFINISHED: &str = "new";
/// The lock file in the store's directory. Version 0.2 locks the same file, and also keeps its mark
/// in it.
const LOCK_FILE: &str = "mark";
/// The file in the store's directory that holds disk space for emergencies.
const RESERVE_FILE: &str = "reserve";

/// How many bytes of zeros are written ahead of a commit.
///
/// The first write to a block also changes metadata, on ext4 and XFS even if the block is
/// preallocated, and the sync then needs two disk flushes. Writing ahead lets one commit pay that
/// cost for the following ones.
const ZEROS_AHEAD_BYTES: u64 = 256 << 10;

/// The numbered files of one log, plus the mark, which counts the commits.
///
/// There is a single writer. Readers may concurrently read what it has already written.
pub trait Disk: Send + Sync {
    /// Returns the log's name for messages, which is usually its directory.
    fn name(&self) -> &str;

    /// Returns the file size at which the log rolls over to a new file.
    fn file_bytes(&self) -> u64;

    /// Returns the numbers of all files, in ascending order.
    fn files(&self) -> io::Result<Vec<u64>>;

    /// Atomically creates or replaces `file` with `content`. The file is durable when this returns.
    fn create(&self, file: u64, content: &[u8]) -> io::Result<()>;

    /// Like `create`, for the newest file after a restart, which already starts with `content`.
    fn resume(&self, file: u64, content: &[u8]) -> io::Result<()> {
        self.create(file, content)
    }

    /// Writes `bytes` at offset `at` of the most recently created file, and syncs. A crash can
    /// leave any part of the write on disk.
    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()>;

    /// Reads the byte range `part` of `file`. The result is shorter if the file ends earlier.
    fn read(&self, file: u64, part: Range<u64>) -> io::Result<Bytes>;

    /// Removes `file`. The removal is not synced, so a crash can undo it.
    fn remove(&self, file: u64) -> io::Result<()>;

    /// Overwrites the mark without syncing, so a crash can restore an earlier mark. A file must
    /// have been created first.
    fn mark(&self, mark: &[u8]) -> io::Result<()>;

    /// Syncs the mark. An idle log does this to find out whether the disk still responds.
    fn sync_mark(&self) -> io::Result<()> {
        Ok(())
    }

    /// Reads the mark, which may be followed by leftover bytes. Empty if there is no mark.
    fn marked(&self) -> io::Result<Bytes>;

    /// Returns the path of a file that has disappeared, if any. Writes to such a file can still
    /// succeed.
    fn missing(&self) -> Option<String> {
        None
    }
}

/// A [`Disk`] backed by a directory. Files are preallocated, so that almost no commit has to change
/// file metadata.
pub struct LogFiles {
    name: String,
    dir: PathBuf,
    /// The files that are expected to exist.
    known: Mutex<BTreeSet<u64>>,
    open: Mutex<Option<OpenLogFiles>>,
    /// The path of the reserve, if this log keeps one.
    reserve: Option<PathBuf>,
    /// Held for as long as the store is open.
    _lock: Option<Flock<File>>,
}

struct OpenLogFiles {
    /// The number and handle of the most recently created file.
    newest: (u64, Arc<File>),
    /// The offset up to which every byte of that file has been written at least once.
    written: u64,
    mark: Arc<File>,
}

impl LogFiles {
    /// Opens the log in the directory `store`, or durably creates it. Blocks.
    ///
    /// A log from an earlier version is migrated, after which that version can no longer open the
    /// store.
    pub fn open(store: &Path) -> io::Result<LogFiles> {
        let open = || -> io::Result<LogFiles> {
            fs::create_dir_all(store)?;

            // Lock a file, because on NFS other machines do not see a lock on a directory.
            let mut options = File::options();
            let options = options.read(true).write(true).create(true).truncate(false);
            let locked = lock(options.open(store.join(LOCK_FILE))?, store.display())?;

            if !store.join(LOG).try_exists()? {
                legacy::migrate(store)?;
            }
            Ok(LogFiles { _lock: Some(locked), ..LogFiles::in_subdir(store, LOG) })
        };
        open().map_err(|err| error::with_store_name(store.display(), err))
    }

    /// Makes the log keep a reserve of disk space, which it releases when the disk is full.
    pub(crate) fn with_reserve(self) -> LogFiles {
        LogFiles { reserve: Some(self.dir.with_file_name(RESERVE_FILE)), ..self }
    }

    /// Returns the log in the existing subdirectory `subdir` of `store`, without locking it.
    pub(super) fn in_subdir(store: &Path, subdir: &str) -> LogFiles {
        let name = store.display().to_string();
        let dir = store.join(subdir);
        LogFiles {
            name,
            dir,
            known: Mutex::default(),
            open: Mutex::new(None),
            reserve: None,
            _lock: None,
        }
    }

    fn path(&self, file: u64) -> PathBuf {
        self.dir.join(file.to_string())
    }

    fn mark_file(&self) -> Arc<File> {
        self.open.lock().as_ref().expect("a file was created").mark.clone()
    }

    fn free_bytes(&self) -> u64 {
        process::disk_bytes(&self.dir).map_or(u64::MAX, |(free, _)| free)
    }

    /// Makes the name of `file` durable, and directs further writes to `new`, which is its handle.
    fn set_newest(&self, file: u64, new: File, written: u64) -> io::Result<()> {
        sync_directory(&self.dir)?;

        let mut options = File::options();
        let mark = options.write(true).create(true).truncate(false).open(self.dir.join(MARK))?;
        let mark = Arc::new(mark);
        *self.open.lock() = Some(OpenLogFiles { newest: (file, Arc::new(new)), written, mark });
        self.known.lock().insert(file);
        Ok(())
    }

    /// Frees the preallocated space at the end of `file`, which still reads as zeros afterwards.
    fn free_unused_end(&self, file: u64) -> io::Result<()> {
        let content = self.read(file, 0..u64::MAX)?;
        let zeros = content.iter().rev().take_while(|byte| **byte == 0).count();

        let file = File::options().write(true).open(self.path(file))?;
        platform::free_end(&file, (content.len() - zeros) as u64)?;
        file.sync_all()
    }

    /// Continues `file` without copying it, after checking that `content` is really on the device.
    fn resume_in_place(&self, file: u64, content: &[u8]) -> io::Result<()> {
        // Give back what the failed copy has taken, if it got that far.
        let _ = File::create(self.dir.join(UNFINISHED)).and_then(|copy| copy.sync_all());
        for older in list_numbered(&self.dir)?.into_iter().filter(|older| *older < file) {
            // Not every file system supports this.
            let _ = self.free_unused_end(older);
        }

        // Cut off a torn commit, which also frees the preallocated space.
        let existing = File::options().write(true).open(self.path(file))?;
        existing.set_len(content.len() as u64)?;
        existing.sync_all()?;

        platform::evict_from_page_cache(&existing)?;
        if self.read(file, 0..u64::MAX)? != content {
            return Err(io::Error::other(
                "the last commit did not reach the disk: restart the node",
            ));
        }

        // There is no space to write zeros ahead of the commits.
        self.set_newest(file, existing, self.file_bytes())
    }
}

impl Disk for LogFiles {
    fn name(&self) -> &str {
        &self.name
    }

    fn file_bytes(&self) -> u64 {
        LOG_FILE_BYTES
    }

    fn files(&self) -> io::Result<Vec<u64>> {
        let files = list_numbered(&self.dir)?;
        *self.known.lock() = files.iter().copied().collect();
        Ok(files)
    }

    fn create(&self, file: u64, content: &[u8]) -> io::Result<()> {
        if let Some(path) = &self.reserve {
            reserve::adjust(path, self.free_bytes());
        }

        let unfinished = self.dir.join(UNFINISHED);
        let mut new = File::create(&unfinished)?;
        // Preallocation is best effort: without it, the file grows with each commit. On a nearly
        // full disk, it would take the space that opening or writing a snapshot needs.
        if self.free_bytes() >= self.file_bytes() * 3 / 2 {
            let _ = platform::allocate(&new, self.file_bytes());
        }
        new.write_all(content)?;
        new.sync_all()?;
        fs::rename(unfinished, self.path(file))?;
        self.set_newest(file, new, content.len() as u64)
    }

    fn resume(&self, file: u64, content: &[u8]) -> io::Result<()> {
        match self.create(file, content) {
            Err(err) if err.kind() == io::ErrorKind::StorageFull => {
                self.resume_in_place(file, content)
            }
            outcome => outcome,
        }
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        let (newest, zeros) = {
            let mut open = self.open.lock();
            let open = open.as_mut().expect("a file was created");
            let is_unwritten = end > open.written;
            if is_unwritten {
                open.written = (end + ZEROS_AHEAD_BYTES).min(self.file_bytes()).max(end);
            }
            (open.newest.1.clone(), if is_unwritten { open.written - end } else { 0 })
        };

        newest.write_all_at(bytes, offset)?;
        // Best effort: without the zeros, the next commits are merely slower.
        let _ = newest.write_all_at(&vec![0; zeros as usize], end);
        newest.sync_data()
    }

    fn read(&self, file: u64, part: Range<u64>) -> io::Result<Bytes> {
        let file = File::open(self.path(file))?;
        let end = part.end.min(file.metadata()?.len());
        let mut bytes = vec![0; end.saturating_sub(part.start) as usize];
        file.read_exact_at(&mut bytes, part.start)?;
        Ok(bytes.into())
    }

    fn remove(&self, file: u64) -> io::Result<()> {
        self.known.lock().remove(&file);
        fs::remove_file(self.path(file))
    }

    fn mark(&self, mark: &[u8]) -> io::Result<()> {
        self.mark_file().write_all_at(mark, 0)
    }

    fn sync_mark(&self) -> io::Result<()> {
        self.mark_file().sync_data()
    }

    fn marked(&self) -> io::Result<Bytes> {
        match fs::read(self.dir.join(MARK)) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(Bytes::new()),
            read => read.map(Bytes::from),
        }
    }

    fn missing(&self) -> Option<String> {
        // Take this lock first, so that no file is removed during the check.
        let known = self.known.lock();
        let newest = self.open.lock().as_ref().map(|open| open.newest.clone());
        let missing = newest.filter(|(file, open)| is_missing(&self.path(*file), Some(open)));
        let older = || known.iter().copied().find(|file| is_missing(&self.path(*file), None));
        let missing = missing.map(|(file, _)| file).or_else(older)?;
        Some(self.path(missing).display().to_string())
    }
}
