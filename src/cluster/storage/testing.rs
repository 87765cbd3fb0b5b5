//! In-memory disks that can simulate crashes.

use std::collections::BTreeMap;
use std::io;
use std::mem;
use std::ops::Range;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use parking_lot::Mutex;

use super::files::Disk;
use super::log::Write;
use super::snapshot::{SnapshotDisk, SnapshotStore, ValueIter, Values};
use super::wal::WalHandle;

/// The number of bytes that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// The file number under which the mark is stored.
const MARK: u64 = 0;
/// A small file size, so that tests create many files.
const FILE_BYTES: u64 = 16 << 10;

/// An in-memory [`Disk`] that loses unsynced data when it crashes. Clones refer to the same disk.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<Files>>,
}

#[derive(Default)]
struct Files {
    files: BTreeMap<u64, File>,
    /// The most recently created file.
    newest: u64,
    /// Whether the next write fails.
    fails: bool,
}

#[derive(Default)]
struct File {
    /// The content that readers see, like the page cache.
    cached: Vec<u8>,
    /// The durable content, if it differs from `cached`.
    synced: Option<Vec<u8>>,
}

impl File {
    /// Writes `bytes` at `offset`. The write is only durable if `syncs` is set.
    fn write(&mut self, offset: usize, bytes: &[u8], syncs: bool) {
        if !syncs {
            self.synced.get_or_insert_with(|| self.cached.clone());
        }

        for copy in self.synced.iter_mut().filter(|_| syncs).chain([&mut self.cached]) {
            copy.resize(copy.len().max(offset + bytes.len()), 0);
            copy[offset..offset + bytes.len()].copy_from_slice(bytes);
        }
    }

    /// Loses the unsynced sectors, except those that `kept` selects. See [`MemoryDisk::crash`].
    fn crash(&mut self, kept: usize) {
        let Some(mut synced) = self.synced.take() else { return };
        synced.resize(self.cached.len(), 0);

        let sectors = synced.chunks_mut(SECTOR_BYTES).zip(self.cached.chunks(SECTOR_BYTES));
        for (index, (synced, cached)) in sectors.enumerate() {
            if (kept >> (index % 2)) & 1 == 1 {
                synced.copy_from_slice(cached);
            }
        }
        self.cached = synced;
    }
}

impl MemoryDisk {
    /// Creates an empty disk.
    pub fn new() -> MemoryDisk {
        MemoryDisk::default()
    }

    /// Simulates a power cut. `kept`, modulo 4, selects which unsynced sectors survive: none (0),
    /// every other one (1 or 2), or all (3).
    pub fn crash(&self, kept: usize) {
        for file in self.state.lock().files.values_mut() {
            file.crash(kept);
        }
    }

    /// Returns an independent disk with a copy of the files, as readers see them.
    pub fn copied(&self) -> MemoryDisk {
        let state = self.state.lock();
        let copy = |(number, file): (&u64, &File)| {
            (*number, File { cached: file.cached.clone(), synced: None })
        };
        let files = state.files.iter().map(copy).collect();
        let copy = Files { files, newest: state.newest, fails: false };
        MemoryDisk { state: Arc::new(Mutex::new(copy)) }
    }

    /// Makes the next write fail like it does on Linux: readers see the data, but later syncs
    /// succeed without persisting it.
    pub fn fail_once(&self) {
        self.state.lock().fails = true;
    }
}

fn write_error() -> io::Error {
    io::Error::other("the disk refuses a write")
}

impl Disk for MemoryDisk {
    fn name(&self) -> &str {
        "memory"
    }

    fn file_bytes(&self) -> u64 {
        FILE_BYTES
    }

    fn files(&self) -> io::Result<Vec<u64>> {
        Ok(self.state.lock().files.keys().copied().filter(|file| *file != MARK).collect())
    }

    fn create(&self, file: u64, content: &[u8]) -> io::Result<()> {
        let state = &mut *self.state.lock();
        if mem::take(&mut state.fails) {
            return Err(write_error());
        }
        state.newest = file;
        state.files.insert(file, File { cached: content.to_vec(), synced: None });
        Ok(())
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let state = &mut *self.state.lock();
        let file = state.files.get_mut(&state.newest).expect("a file was created");
        let fails = mem::take(&mut state.fails);
        file.write(at as usize, bytes, !fails);
        if fails { Err(write_error()) } else { Ok(()) }
    }

    fn read(&self, file: u64, part: Range<u64>) -> io::Result<Bytes> {
        let state = self.state.lock();
        let content = &state.files.get(&file).ok_or(io::ErrorKind::NotFound)?.cached;
        let end = content.len().min(part.end as usize);
        Ok(Bytes::copy_from_slice(&content[end.min(part.start as usize)..end]))
    }

    fn remove(&self, file: u64) -> io::Result<()> {
        self.state.lock().files.remove(&file);
        Ok(())
    }

    fn mark(&self, mark: &[u8]) -> io::Result<()> {
        self.state.lock().files.entry(MARK).or_default().write(0, mark, false);
        Ok(())
    }

    fn marked(&self) -> io::Result<Bytes> {
        self.read(MARK, 0..u64::MAX).or(Ok(Bytes::new()))
    }
}

impl WalHandle {
    /// Submits `writes` and blocks until they are durable or have failed.
    pub fn write(&self, writes: Vec<Write>) -> io::Result<()> {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.submit(writes, Box::new(move |result| drop(sender.send(result))));
        receiver.recv().expect("each job completes or fails")
    }
}

/// In-memory storage for a [`SnapshotStore`](super::SnapshotStore), in place of a directory. Clones
/// share their content, so snapshots outlive a node that a simulation crashes.
#[derive(Clone, Default)]
pub struct MemoryDisks {
    generations: Arc<Mutex<BTreeMap<u64, MemoryValues>>>,
    free_bytes: Arc<Mutex<Option<u64>>>,
}

/// The values of one snapshot. Clones share their content.
#[derive(Clone, Default)]
struct MemoryValues {
    values: Arc<Mutex<BTreeMap<u64, Bytes>>>,
    /// The number of values that survive a crash.
    synced: Arc<Mutex<usize>>,
}

impl MemoryDisks {
    /// Creates empty snapshot storage.
    pub fn new() -> MemoryDisks {
        MemoryDisks::default()
    }

    /// Sets the free space that is reported from now on. `None` means unlimited.
    pub fn set_free_bytes(&self, free: Option<u64>) {
        *self.free_bytes.lock() = free;
    }

    /// Simulates a power cut. The first `kept` unsynced values of each snapshot survive.
    pub fn crash(&self, kept: usize) {
        for generation in self.generations.lock().values() {
            let left = *generation.synced.lock() + kept;
            generation.values.lock().retain(|number, _| *number < left as u64);
        }
    }

    /// Returns an independent copy of the current snapshots.
    pub fn copied(&self) -> MemoryDisks {
        let generations = self.generations.lock();
        let copy = |(generation, values): (&u64, &MemoryValues)| {
            let (values, synced) = (values.values.lock().clone(), *values.synced.lock());
            let values = Arc::new(Mutex::new(values));
            let synced = Arc::new(Mutex::new(synced));
            (*generation, MemoryValues { values, synced })
        };
        let copies = Arc::new(Mutex::new(generations.iter().map(copy).collect()));
        MemoryDisks { generations: copies, free_bytes: Arc::default() }
    }

    /// Returns the existing generations, in ascending order.
    pub fn generations(&self) -> Vec<u64> {
        self.generations.lock().keys().copied().collect()
    }
}

impl SnapshotStore {
    /// Like [`SnapshotStore::open`], but in memory.
    pub fn in_memory(disks: MemoryDisks, current: Option<u64>) -> io::Result<SnapshotStore> {
        SnapshotStore::new(Arc::new(disks), current)
    }
}

impl SnapshotDisk for MemoryDisks {
    fn name(&self) -> String {
        "snapshots in memory".to_string()
    }

    fn free_bytes(&self) -> Option<u64> {
        *self.free_bytes.lock()
    }

    fn generations(&self) -> io::Result<Vec<u64>> {
        Ok(self.generations())
    }

    fn open(&self, generation: u64) -> io::Result<Arc<dyn Values>> {
        Ok(Arc::new(self.generations.lock().entry(generation).or_default().clone()))
    }

    fn remove(&self, generation: u64) -> io::Result<()> {
        self.generations.lock().remove(&generation);
        Ok(())
    }
}

impl Values for MemoryValues {
    fn put(&self, number: u64, value: Vec<u8>) -> io::Result<()> {
        self.values.lock().insert(number, value.into());
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        *self.synced.lock() = self.values.lock().len();
        Ok(())
    }

    fn read(&self) -> io::Result<ValueIter> {
        Ok(Box::new(self.values.lock().clone().into_iter().map(Ok)))
    }
}
