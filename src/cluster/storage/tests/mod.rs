//! Shared helpers for the storage tests.

mod legacy;
mod log;
mod model;
mod snapshot;
mod wal;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::{Disk, Log, LogEntry, LogFiles, MemoryDisk, Write};

/// Builds an entry whose bytes depend on its index and on `flavour`, which tells different
/// histories apart.
fn entry(index: u64, flavour: u8, len: usize) -> LogEntry {
    let key = index ^ u64::from(flavour);
    let filler = [key as u8; 53];

    // Each block starts with its position. Computing every single byte would take most of the
    // tests' time in an unoptimized build.
    let mut bytes = Vec::new();
    while bytes.len() < len {
        bytes.extend_from_slice(&(key ^ ((bytes.len() as u64) << 8)).to_le_bytes());
        bytes.extend_from_slice(&filler);
    }
    bytes.truncate(len);
    LogEntry { index, bytes: bytes.into() }
}

fn append(range: Range<u64>, flavour: u8, len: usize) -> Write {
    Write::Append(range.map(|index| entry(index, flavour, len)).collect())
}

fn purge(upto: u64) -> Write {
    Write::Purge { upto, marker: Bytes::from(format!("purged {upto}")) }
}

/// Opens a log that caches no entries once they are on disk.
fn open_uncached(disk: &MemoryDisk) -> Log {
    Log::open_with_cache(Arc::new(disk.clone()), 0).unwrap().0
}

/// Returns whether `err` reports damage, as opposed to a plain I/O error.
fn is_damaged(err: &io::Error) -> bool {
    err.to_string().contains(" is damaged at ")
}

fn open_error(disk: &MemoryDisk) -> io::Error {
    Log::open(Arc::new(disk.clone())).err().expect("the store should be refused")
}

fn read_all(log: &Log) -> Vec<LogEntry> {
    log.reader().read(0..u64::MAX, usize::MAX).unwrap()
}

fn open_files(dir: &std::path::Path) -> Arc<LogFiles> {
    Arc::new(LogFiles::open(dir).unwrap())
}

type Hook = Box<dyn FnOnce() + Send>;

/// A disk that can fail commits, block them, or run a hook just before a read.
#[derive(Default)]
struct FaultyDisk {
    disk: MemoryDisk,
    fails: AtomicBool,
    /// Whether removing files and writing the mark fail.
    fails_housekeeping: AtomicBool,
    held: Mutex<bool>,
    released: Condvar,
    /// How many reads to let pass before running the hook, and the hook.
    before_read: Mutex<Option<(usize, Hook)>>,
}

impl FaultyDisk {
    fn hold(&self, held: bool) {
        *self.held.lock() = held;
        self.released.notify_all();
    }

    fn fail(&self, fails: bool) {
        self.fails.store(fails, Ordering::SeqCst);
    }

    fn fail_housekeeping(&self, refuses: bool) {
        self.fails_housekeeping.store(refuses, Ordering::SeqCst);
    }

    fn check_housekeeping(&self) -> io::Result<()> {
        if self.fails_housekeeping.load(Ordering::SeqCst) {
            Err(io::ErrorKind::PermissionDenied.into())
        } else {
            Ok(())
        }
    }

    fn check_commit(&self) -> io::Result<()> {
        self.released.wait_while(&mut self.held.lock(), |held| *held);
        if self.fails.load(Ordering::SeqCst) {
            Err(io::Error::other("the disk is full"))
        } else {
            Ok(())
        }
    }
}

impl Disk for FaultyDisk {
    fn name(&self) -> &str {
        "stubborn"
    }

    fn file_bytes(&self) -> u64 {
        self.disk.file_bytes()
    }

    fn files(&self) -> io::Result<Vec<u64>> {
        self.disk.files()
    }

    fn create(&self, file: u64, content: &[u8]) -> io::Result<()> {
        self.check_commit()?;
        self.disk.create(file, content)
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.check_commit()?;
        self.disk.write(at, bytes)
    }

    fn read(&self, file: u64, part: Range<u64>) -> io::Result<Bytes> {
        let mut before_read = self.before_read.lock();
        match before_read.take() {
            Some((0, hook)) => {
                drop(before_read);
                hook();
            }
            later => *before_read = later.map(|(reads, hook)| (reads - 1, hook)),
        }
        self.disk.read(file, part)
    }

    fn remove(&self, file: u64) -> io::Result<()> {
        self.check_housekeeping()?;
        self.disk.remove(file)
    }

    fn mark(&self, mark: &[u8]) -> io::Result<()> {
        self.check_housekeeping()?;
        self.disk.mark(mark)
    }

    fn marked(&self) -> io::Result<Bytes> {
        self.disk.marked()
    }

    fn missing(&self) -> Option<String> {
        self.disk.missing()
    }
}
