//! Snapshot storage. Each snapshot, or *generation*, has its own store.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::iter;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;

use roost_core::limits::{LOG_ROOM_BYTES, STORE_VALUE_BYTES_MAX};
use roost_net::process;

use super::error;
use super::sled_snapshot::SledSnapshot;
use super::sled_store::{
    SERIES, SledStore, guard, list_numbered, remove_directory, split_trailer, sync_parent,
};

/// An iterator over a snapshot's numbered values, in order.
pub(super) type ValueIter = Box<dyn Iterator<Item = io::Result<(u64, Bytes)>> + Send>;

/// The numbered values of one snapshot, stored in sled or in memory.
pub(super) trait Values: Send + Sync {
    /// Adds a value. It may not be durable until `sync`.
    fn put(&self, number: u64, value: Vec<u8>) -> io::Result<()>;

    /// Waits until all values are durable.
    fn sync(&self) -> io::Result<()>;

    /// Iterates over the values in ascending order of their numbers.
    fn read(&self) -> io::Result<ValueIter>;

    /// Returns the path of a file that has disappeared, if any.
    fn missing(&self) -> Option<String> {
        None
    }
}

/// The storage for a node's snapshots: a directory in production, memory in tests.
pub(super) trait SnapshotDisk: Send + Sync {
    fn name(&self) -> String;

    /// Returns the free space in bytes, or `None` if it is unknown.
    fn free_bytes(&self) -> Option<u64>;

    /// Returns the existing generations, in ascending order.
    fn generations(&self) -> io::Result<Vec<u64>>;

    /// Opens a generation, creating it if necessary.
    fn open(&self, generation: u64) -> io::Result<Arc<dyn Values>>;

    fn remove(&self, generation: u64) -> io::Result<()>;
}

impl SnapshotDisk for PathBuf {
    fn name(&self) -> String {
        self.display().to_string()
    }

    fn free_bytes(&self) -> Option<u64> {
        process::disk_bytes(self).map(|(free, _)| free)
    }

    fn generations(&self) -> io::Result<Vec<u64>> {
        list_numbered(self).map_err(|err| error::with_store_name(self.display(), err))
    }

    fn open(&self, generation: u64) -> io::Result<Arc<dyn Values>> {
        Ok(Arc::new(SledSnapshot::open(&self.join(generation.to_string()))?))
    }

    fn remove(&self, generation: u64) -> io::Result<()> {
        let dir = self.join(generation.to_string());
        remove_directory(&dir).map_err(|err| error::with_store_name(dir.display(), err))
    }
}

/// The number of values per sled tree. Inserting a tenth would make sled rewrite all of them.
const VALUES_PER_TREE: u64 = 9;

/// The size of a value's header: a CRC-32 of the rest, and a flag for the last fragment of a chunk.
/// The compressed bytes follow.
const HEADER_BYTES: usize = 4 + 1;
const FRAGMENT_BYTES_MAX: usize = STORE_VALUE_BYTES_MAX - HEADER_BYTES;

impl Values for SledStore {
    fn put(&self, number: u64, mut value: Vec<u8>) -> io::Result<()> {
        let tree = key(number - number % VALUES_PER_TREE);
        // Append the length of an empty trailer. See `split_trailer`.
        value.extend([0; 4]);
        self.guard(|| self.db.open_tree(tree)?.insert(key(number), value)).map(drop)
    }

    fn sync(&self) -> io::Result<()> {
        SledStore::sync(self)
    }

    fn read(&self) -> io::Result<ValueIter> {
        let mut stored = self.series()?.into_iter().flat_map(|tree| tree.iter());
        let name = self.name.clone();

        Ok(Box::new(iter::from_fn(move || {
            let next = guard(&name, || stored.next().transpose()).transpose()?;
            Some(next.and_then(|(key, value)| {
                let number = key.last_chunk().map(|number| u64::from_be_bytes(*number));
                let value = split_trailer(Bytes::from_owner(value)).map(|(value, _)| value);
                number.zip(value).ok_or_else(|| error::damaged(&name, "a value", "cut short"))
            }))
        })))
    }
}

/// Identifies a complete snapshot. The snapshot only takes effect once the caller has stored this
/// pointer as [`LogRecord::Snapshot`](super::LogRecord::Snapshot).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotPointer {
    /// The snapshot's generation number.
    pub generation: u64,
    /// The number of stored values.
    pub chunks: u64,
    /// The checksum of all stored values.
    pub crc: u32,
    /// The caller's metadata for the snapshot, at most about 48 KiB.
    pub meta: Bytes,
}

/// Returns the key of value `number`. A tree is named after the key of its first value.
fn key(number: u64) -> Vec<u8> {
    let mut key = vec![SERIES];
    key.put_u64(number);
    key
}

impl SnapshotPointer {
    /// Encodes the pointer as a log record.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(20 + self.meta.len());
        bytes.put_u64_le(self.generation);
        bytes.put_u64_le(self.chunks);
        bytes.put_u32_le(self.crc);
        bytes.extend_from_slice(&self.meta);
        bytes.into()
    }

    pub(super) fn decode(mut bytes: Bytes) -> io::Result<SnapshotPointer> {
        Ok(SnapshotPointer {
            generation: bytes.try_get_u64_le()?,
            chunks: bytes.try_get_u64_le()?,
            crc: bytes.try_get_u32_le()?,
            meta: bytes,
        })
    }
}

/// A node's stored snapshots. Later snapshots have higher generation numbers. Clones refer to the
/// same store.
#[derive(Clone)]
pub struct SnapshotStore {
    disk: Arc<dyn SnapshotDisk>,
    /// The open generations, which are shared because sled can only open a directory once.
    open: Arc<Mutex<HashMap<u64, Arc<dyn Values>>>>,
}

impl SnapshotStore {
    /// Opens the store in `dir`, or durably creates it. `current` is the generation that the log
    /// points to.
    ///
    /// Generations after `current` are incomplete and are removed. Earlier ones are kept until
    /// [`SnapshotStore::remove_unused`], because the pointer may not be durable yet and a power
    /// failure would then restore the previous one.
    pub fn open(dir: &Path, current: Option<u64>) -> io::Result<SnapshotStore> {
        let created = fs::create_dir_all(dir).and_then(|()| sync_parent(dir));
        created.map_err(|err| error::with_store_name(dir.display(), err))?;
        SnapshotStore::new(Arc::new(dir.to_path_buf()), current)
    }

    /// Opens the store of a stopped node for reading. Removes nothing.
    pub fn inspect(dir: &Path) -> SnapshotStore {
        SnapshotStore { disk: Arc::new(dir.to_path_buf()), open: Arc::default() }
    }

    pub(super) fn new(
        disk: Arc<dyn SnapshotDisk>,
        current: Option<u64>,
    ) -> io::Result<SnapshotStore> {
        let store = SnapshotStore { disk, open: Arc::default() };
        store.remove_all(|generation| Some(generation) > current)?;
        Ok(store)
    }

    /// Starts writing `generation`, with an expected size of `bytes`. Replaces any leftover of the
    /// same generation.
    ///
    /// Fails with `AlreadyExists` if the generation is in use, with `StorageFull` if it would leave
    /// too little for the log (see [`LOG_ROOM_BYTES`]), or on an I/O error.
    pub fn begin(&self, generation: u64, bytes: u64) -> io::Result<GenerationWriter> {
        self.remove(generation)?;

        // On a nearly full disk, a small snapshot is the only way to get rid of a long log.
        let log_room_bytes = LOG_ROOM_BYTES.min(self.disk.free_bytes().unwrap_or(u64::MAX) / 2);
        self.check_free_space(bytes.saturating_add(log_room_bytes))?;
        Ok(GenerationWriter {
            store: self.clone(),
            log_room_bytes,
            generation,
            values: Some(self.values(generation)?),
            chunks: 0,
            bytes: 0,
            crc: crc32fast::Hasher::new(),
        })
    }

    /// Opens the snapshot that `pointer` identifies, which keeps it from being removed. Fails with
    /// `InvalidData` if it is missing, or on an I/O error.
    pub fn pin(&self, pointer: SnapshotPointer) -> io::Result<StoredSnapshot> {
        let store = self.disk.name();
        let generation = pointer.generation;
        if !self.disk.generations()?.contains(&generation) {
            return Err(error::damaged(store, format!("snapshot {generation}"), "missing"));
        }
        Ok(StoredSnapshot {
            pointer,
            store,
            values: self.values(generation)?,
            bytes: Arc::default(),
        })
    }

    /// Removes every generation that is not being written, read or [held](StoredSnapshot). Only
    /// call this while the current snapshot is held and its pointer is durable.
    pub fn remove_unused(&self) -> io::Result<()> {
        self.remove_all(|_| true)
    }

    /// Checks that the disk has `needed` bytes free.
    fn check_free_space(&self, needed: u64) -> io::Result<()> {
        let Some(free) = self.disk.free_bytes().filter(|free| *free < needed) else {
            return Ok(());
        };

        let (free, needed) = (free >> 20, needed.div_ceil(1 << 20));
        let name = self.disk.name();
        let message = format!("{name}: {free} MiB are free, but {needed} MiB are needed");
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }

    fn values(&self, generation: u64) -> io::Result<Arc<dyn Values>> {
        let mut open = self.open.lock();
        if let Some(values) = open.get(&generation) {
            return Ok(values.clone());
        }
        let values = self.disk.open(generation)?;
        open.insert(generation, values.clone());
        Ok(values)
    }

    /// Removes the generations that match `unwanted`, except those that are in use.
    fn remove_all(&self, unwanted: impl Fn(u64) -> bool) -> io::Result<()> {
        for generation in self.disk.generations()?.into_iter().filter(|&found| unwanted(found)) {
            match self.remove(generation) {
                Err(err) if err.kind() == io::ErrorKind::AlreadyExists => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// Removes a generation. Fails with `AlreadyExists` if it is in use.
    fn remove(&self, generation: u64) -> io::Result<()> {
        let mut open = self.open.lock();
        if open.get(&generation).is_some_and(|values| Arc::strong_count(values) > 1) {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                format!("{generation} is in use"),
            ));
        }

        open.remove(&generation);
        self.disk.remove(generation)
    }
}

/// A complete snapshot. It stays on disk for as long as this handle or a clone exists.
#[derive(Clone)]
pub struct StoredSnapshot {
    /// The pointer that identifies this snapshot.
    pub pointer: SnapshotPointer,
    store: String,
    values: Arc<dyn Values>,
    /// The size of all chunks. It is not stored, so writing or reading the snapshot sets it.
    bytes: Arc<OnceLock<u64>>,
}

impl StoredSnapshot {
    /// Returns the size of all chunks before compression, or 0 if this process has neither written
    /// nor read them yet. A node reads its snapshot when it starts.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.get().copied().unwrap_or(0)
    }

    /// Returns the path of a file that has disappeared, if any.
    pub fn missing(&self) -> Option<String> {
        self.values.missing()
    }

    /// Returns a reader for the snapshot's chunks. Blocks while it opens the store.
    pub fn read(&self) -> io::Result<SnapshotReader> {
        let values = self.values.read()?;
        let crc = crc32fast::Hasher::new();
        Ok(SnapshotReader { values, snapshot: self.clone(), next: 0, bytes: 0, crc })
    }
}

/// Writes one snapshot. If it is dropped before [`GenerationWriter::finish`], the partial snapshot
/// is deleted.
pub struct GenerationWriter {
    store: SnapshotStore,
    /// The disk space that must remain free.
    log_room_bytes: u64,
    generation: u64,
    /// `None` once finished.
    values: Option<Arc<dyn Values>>,
    chunks: u64,
    bytes: u64,
    crc: crc32fast::Hasher,
}

impl GenerationWriter {
    /// Appends a chunk, which the reader will return unchanged. Any size works, but chunks of 64
    /// KiB to 1 MiB compress well and use little memory. May block on the disk.
    ///
    /// Fails with `StorageFull` like [`SnapshotStore::begin`], or on an I/O error.
    pub fn push(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.store.check_free_space(chunk.len() as u64 + self.log_room_bytes)?;

        self.bytes += chunk.len() as u64;
        let compressed = lz4_flex::block::compress_prepend_size(chunk);
        let mut rest = compressed.as_slice();
        while !rest.is_empty() {
            let (fragment, after) = rest.split_at(rest.len().min(FRAGMENT_BYTES_MAX));
            rest = after;
            self.put(fragment, rest.is_empty())?;
        }
        Ok(())
    }

    /// Makes the snapshot durable and returns it, with `meta` in its pointer. The caller must then
    /// store the pointer.
    pub fn finish(mut self, meta: Bytes) -> io::Result<StoredSnapshot> {
        self.values().sync()?;
        let values = self.values.take().expect("only finish takes the values");
        let generation = self.generation;
        let chunks = self.chunks;
        let crc = self.crc.clone().finalize();
        let pointer = SnapshotPointer { generation, chunks, crc, meta };
        let bytes = Arc::new(OnceLock::from(self.bytes));
        Ok(StoredSnapshot { pointer, store: self.store.disk.name(), values, bytes })
    }

    fn values(&self) -> &dyn Values {
        self.values.as_deref().expect("only finish takes the values, and the writer with them")
    }

    /// Stores one fragment of a compressed chunk. `is_last` marks the end of the chunk.
    fn put(&mut self, fragment: &[u8], is_last: bool) -> io::Result<()> {
        debug_assert!(
            fragment.len() <= FRAGMENT_BYTES_MAX,
            "sled would write a larger value to a blob file, which it never syncs"
        );

        let mut value = Vec::with_capacity(HEADER_BYTES + fragment.len());
        value.put_u32_le(0);
        value.put_u8(is_last.into());
        value.extend_from_slice(fragment);
        let crc = crc32fast::hash(&value[4..]).to_le_bytes();
        value[..4].copy_from_slice(&crc);

        self.crc.update(&value);
        self.values().put(self.chunks, value)?;
        self.chunks += 1;
        Ok(())
    }
}

impl Drop for GenerationWriter {
    fn drop(&mut self) {
        if let Some(values) = self.values.take() {
            drop(values);
            if let Err(err) = self.store.remove(self.generation) {
                tracing::warn!(generation = self.generation, %err, "cannot delete an unfinished snapshot: it will be deleted at the next start");
            }
        }
    }
}

/// Reads one snapshot sequentially.
pub struct SnapshotReader {
    values: ValueIter,
    snapshot: StoredSnapshot,
    next: u64,
    /// The size of the chunks that have been returned.
    bytes: u64,
    crc: crc32fast::Hasher,
}

impl SnapshotReader {
    /// Returns the next chunk, or `None` at the end. Blocks on the disk.
    ///
    /// Fails with `InvalidData` if the snapshot is damaged, or on an I/O error. The overall
    /// checksum is only verified at the end, so the snapshot is not known to be intact until this
    /// returns `None`.
    pub fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        let SnapshotPointer { chunks, crc, .. } = self.snapshot.pointer;
        debug_assert!(self.next <= chunks, "the reader must stop at the end of the snapshot");
        if self.next == chunks {
            if self.crc.clone().finalize() != crc {
                return Err(self.damaged("the checksum of the whole snapshot is wrong"));
            }
            self.snapshot.bytes.get_or_init(|| self.bytes);
            return Ok(None);
        }

        // Collect fragments up to the one that ends the chunk.
        let mut compressed = Vec::new();
        while self.next < chunks {
            let value = self.values.next().transpose()?.filter(|(number, _)| *number == self.next);
            let (_, value) = value.ok_or_else(|| self.damaged("missing"))?;

            // The header is a CRC-32 of the rest, followed by a flag that is 1 for the last
            // fragment of a chunk.
            if value.len() < HEADER_BYTES
                || crc32fast::hash(&value[4..]).to_le_bytes() != value[..4]
            {
                return Err(self.damaged("wrong checksum"));
            }

            self.crc.update(&value);
            compressed.extend_from_slice(&value[HEADER_BYTES..]);
            if value[4] == 1 {
                let chunk = lz4_flex::block::decompress_size_prepended(&compressed);
                let chunk = chunk.map_err(|err| self.damaged(&err.to_string()))?;
                self.next += 1;
                self.bytes += chunk.len() as u64;
                return Ok(Some(chunk));
            }
            self.next += 1;
        }
        Err(self.damaged("the last piece is incomplete"))
    }

    fn damaged(&self, reason: &str) -> io::Error {
        let what = format!("snapshot {} chunk {}", self.snapshot.pointer.generation, self.next);
        error::damaged(&self.snapshot.store, what, reason)
    }
}
