//! Stores a node's histories in sled, as a sequence of opaque chunks.
//!
//! sled reclaims space badly, and keeps deleted values in its files. Nothing is therefore ever
//! deleted from a database. Chunks are appended until the caller replaces the whole database with
//! a new *generation*, which gets its number only once it is complete.
//!
//! sled holds on to the memory of everything that passes through it, so the database is closed
//! after every few megabytes. It stays open between small appends, because opening it overwrites
//! the unused part of a segment.
//!
//! Unlike the log and the snapshots, this store is never authoritative. The caller responds to any
//! error by replacing or clearing it.

mod truncated;

use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, Bytes};

use roost_core::limits::{HISTORY_PAGE_BYTES_MAX, STORE_VALUE_BYTES_MAX};
use roost_net::panics;

use super::sled_store::{
    SERIES, SledStore, is_missing, list_numbered, remove_directory, split_trailer, sync_directory,
    sync_parent,
};
use super::snapshot::Values;

/// The directory of a generation while it is being written.
const UNFINISHED: &str = "new";
/// The size of a value's header: a CRC-32 of the rest, the index of the fragment in its chunk, and
/// the chunk's number of fragments.
const HEADER_BYTES: usize = 3 * 4;
const FRAGMENT_BYTES_MAX: usize = STORE_VALUE_BYTES_MAX - HEADER_BYTES;
/// How much is read of a chunk that exceeds [`HISTORY_PAGE_BYTES_MAX`].
const TRUNCATED_BYTES: usize = 4 << 20;
/// The database is closed after this many bytes have been read or written.
const CACHED_BYTES_MAX: usize = 4 << 20;
/// A chunk counts as at least this large, because each one enlarges the index that sled writes.
const CHUNK_COST_BYTES_MIN: u64 = 64 << 10;

/// The generation that chunks are appended to.
#[derive(Default)]
struct Generation {
    number: u64,
    next_value: u64,
    /// See [`HistoryStore::cost_bytes`].
    cost_bytes: u64,
    /// The database if it is open, and the bytes that were written since it was opened.
    open: Option<(SledStore, usize)>,
}

/// The store in one directory. All methods block.
pub(crate) struct HistoryStore {
    dir: PathBuf,
    /// `None` unless a generation has been read or written without an error.
    current: Option<Generation>,
}

impl HistoryStore {
    /// Returns the store in `dir`, without touching the disk.
    pub(crate) fn new(dir: PathBuf) -> HistoryStore {
        HistoryStore { dir, current: None }
    }

    /// Returns roughly how large the store is, or `None` if nothing can be appended to it.
    pub(crate) fn cost_bytes(&self) -> Option<u64> {
        self.current.as_ref().map(|generation| generation.cost_bytes)
    }

    /// Passes the chunks to `visit`, newest first, until that breaks. Skips a chunk that a crash
    /// has cut short.
    ///
    /// Version 0.9.0 wrote chunks of any size. If one exceeds [`HISTORY_PAGE_BYTES_MAX`], `visit`
    /// gets only its start.
    pub(crate) fn read(
        &mut self,
        mut visit: impl FnMut(Vec<u8>) -> ControlFlow<()>,
    ) -> io::Result<()> {
        self.close();
        if !self.dir.exists() {
            return Ok(());
        }

        let newest = list_numbered(&self.dir)?.pop();
        self.remove_all_except(newest)?;
        let Some(number) = newest else { return Ok(()) };

        let dir = self.generation_dir(number);
        let generation = contain(|| read_generation(&dir, &mut visit))?;
        self.current = generation.map(|generation| Generation { number, ..generation });
        Ok(())
    }

    /// Durably appends `chunks`.
    pub(crate) fn append(
        &mut self,
        chunks: impl Iterator<Item = io::Result<Vec<u8>>>,
    ) -> io::Result<()> {
        let generation = self.current.take().ok_or(io::ErrorKind::NotFound)?;
        let dir = self.generation_dir(generation.number);

        self.current = Some(contain(|| {
            // If the files have disappeared, the chunks would go nowhere or into an empty database.
            let open_file = generation.open.as_ref().map(|(store, _)| &store.file);
            if is_missing(&dir.join("db"), open_file) {
                return Err(io::ErrorKind::NotFound.into());
            }
            write_chunks(&dir, generation, chunks)
        })?);
        Ok(())
    }

    /// Durably replaces the contents with `chunks`, and deletes the files of the old contents.
    pub(crate) fn replace(
        &mut self,
        chunks: impl Iterator<Item = io::Result<Vec<u8>>>,
    ) -> io::Result<()> {
        self.close();
        if !self.dir.is_dir() {
            self.clear()?;
        }
        fs::create_dir_all(&self.dir)?;
        sync_parent(&self.dir)?;

        let number = list_numbered(&self.dir)?.pop().map_or(1, |newest| newest.saturating_add(1));
        let unfinished = self.dir.join(UNFINISHED);
        remove_directory(&unfinished)?;
        let generation = contain(|| {
            let empty = Generation { number, ..Generation::default() };
            Ok(Generation { open: None, ..write_chunks(&unfinished, empty, chunks)? })
        })?;

        fs::rename(unfinished, self.generation_dir(number))?;
        sync_directory(&self.dir)?;
        self.remove_all_except(Some(number))?;
        self.current = Some(generation);
        Ok(())
    }

    /// Deletes all files.
    pub(crate) fn clear(&mut self) -> io::Result<()> {
        self.close();
        if self.dir.is_file() { fs::remove_file(&self.dir) } else { remove_directory(&self.dir) }
    }

    /// Closes the database. Nothing can be appended until it has been read or replaced.
    pub(crate) fn close(&mut self) {
        let current = self.current.take();
        panics::contain(|| drop(current));
    }

    fn generation_dir(&self, number: u64) -> PathBuf {
        self.dir.join(number.to_string())
    }

    fn remove_all_except(&self, kept: Option<u64>) -> io::Result<()> {
        remove_directory(&self.dir.join(UNFINISHED))?;
        for number in list_numbered(&self.dir)? {
            if Some(number) != kept {
                remove_directory(&self.generation_dir(number))?;
            }
        }
        Ok(())
    }
}

/// Runs `work`, and converts a panic to an error. sled panics when a file is not as it expects.
fn contain<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    panics::contain(work).unwrap_or_else(|| Err(damaged()))
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the files are damaged")
}

fn write_chunks(
    dir: &Path,
    mut generation: Generation,
    chunks: impl Iterator<Item = io::Result<Vec<u8>>>,
) -> io::Result<Generation> {
    for chunk in chunks {
        let compressed = lz4_flex::block::compress_prepend_size(&chunk?);
        let (store, cached_bytes) = match generation.open.take() {
            Some(open) => open,
            None => (SledStore::open(dir).map_err(without_advice)?, 0),
        };

        let count = compressed.len().div_ceil(FRAGMENT_BYTES_MAX) as u32;
        for (index, bytes) in (0..).zip(compressed.chunks(FRAGMENT_BYTES_MAX)) {
            store.put(generation.next_value, encode_fragment(index, count, bytes))?;
            generation.next_value += 1;
        }
        generation.cost_bytes += CHUNK_COST_BYTES_MIN.max(compressed.len() as u64);

        let cached_bytes = cached_bytes + compressed.len();
        if cached_bytes < CACHED_BYTES_MAX {
            generation.open = Some((store, cached_bytes));
        } else {
            store.sync()?;
        }
    }

    if let Some((store, _)) = &generation.open {
        store.sync()?;
    }
    Ok(generation)
}

/// Reads the values from last to first. Returns `None` if `visit` breaks, or if there are none.
fn read_generation(
    dir: &Path,
    visit: &mut dyn FnMut(Vec<u8>) -> ControlFlow<()>,
) -> io::Result<Option<Generation>> {
    let mut store = SledStore::open(dir).map_err(without_advice)?;
    let mut trees = store.db.tree_names();
    trees.retain(|name| name.first() == Some(&SERIES));
    trees.sort();

    let mut generation: Option<Generation> = None;
    let mut assembler = ChunkAssembler::default();
    let mut cached_bytes = 0;
    let mut wanted_before = u64::MAX;
    for tree in trees.iter().rev() {
        // A tree is named after the key of its first value.
        if value_number(tree)? >= wanted_before {
            continue;
        }
        if cached_bytes >= CACHED_BYTES_MAX {
            drop(store);
            store = SledStore::open(dir).map_err(without_advice)?;
            cached_bytes = 0;
        }

        let values: Vec<_> = store.guard(|| store.db.open_tree(tree)?.iter().collect())?;
        for (key, value) in values.into_iter().rev() {
            let number = value_number(&key)?;
            let generation = generation
                .get_or_insert(Generation { next_value: number + 1, ..Default::default() });
            cached_bytes += value.len();

            let fragment = StoredFragment::decode(Bytes::from_owner(value))?;
            if let Some(excess) = fragment.index.checked_sub(fragment.wanted_count()) {
                wanted_before = number.saturating_sub(excess as u64);
                continue;
            }

            let is_truncated = fragment.wanted_count() < fragment.count;
            let Some(compressed) = assembler.add(fragment) else { continue };
            generation.cost_bytes += CHUNK_COST_BYTES_MIN.max(compressed.len() as u64);
            let chunk = decompress(&compressed, is_truncated)?;
            drop(compressed);
            if visit(chunk).is_break() {
                return Ok(None);
            }
        }
    }
    Ok(generation)
}

fn value_number(key: &[u8]) -> io::Result<u64> {
    Ok(u64::from_be_bytes(*key.last_chunk().ok_or_else(damaged)?))
}

fn decompress(compressed: &[u8], is_truncated: bool) -> io::Result<Vec<u8>> {
    let (size, block) = lz4_flex::block::uncompressed_size(compressed).map_err(|_| damaged())?;
    if is_truncated || size > HISTORY_PAGE_BYTES_MAX {
        return Ok(truncated::decompress_start(block, TRUNCATED_BYTES));
    }
    lz4_flex::block::decompress(block, size).map_err(|_| damaged())
}

/// Removes the advice to replace the node, which applies only to the log and the snapshots.
fn without_advice(err: io::Error) -> io::Error {
    if err.kind() == io::ErrorKind::InvalidData { damaged() } else { err }
}

fn encode_fragment(index: u32, count: u32, bytes: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(HEADER_BYTES + bytes.len());
    value.put_u32_le(0);
    value.put_u32_le(index);
    value.put_u32_le(count);
    value.extend_from_slice(bytes);

    let crc = crc32fast::hash(&value[4..]).to_le_bytes();
    value[..4].copy_from_slice(&crc);
    value
}

/// The part of a compressed chunk that one value holds.
struct StoredFragment {
    index: usize,
    /// The number of fragments in the chunk.
    count: usize,
    bytes: Bytes,
}

impl StoredFragment {
    fn decode(stored: Bytes) -> io::Result<StoredFragment> {
        let (mut bytes, _) = split_trailer(stored).ok_or_else(damaged)?;
        if bytes.len() < HEADER_BYTES || bytes.get_u32_le() != crc32fast::hash(&bytes) {
            return Err(damaged());
        }

        let index = bytes.get_u32_le() as usize;
        let count = bytes.get_u32_le() as usize;
        Ok(StoredFragment { index, count, bytes })
    }

    /// Returns how many fragments of the chunk are read.
    fn wanted_count(&self) -> usize {
        if self.count > HISTORY_PAGE_BYTES_MAX / FRAGMENT_BYTES_MAX {
            TRUNCATED_BYTES / FRAGMENT_BYTES_MAX
        } else {
            self.count
        }
    }
}

/// Joins the fragments of chunks, which arrive in reverse order.
#[derive(Default)]
struct ChunkAssembler {
    fragments: Vec<Bytes>,
}

impl ChunkAssembler {
    /// Adds a fragment. Returns its chunk if all wanted fragments have now arrived.
    fn add(&mut self, fragment: StoredFragment) -> Option<Vec<u8>> {
        let count = fragment.wanted_count();
        self.fragments.push(fragment.bytes);
        if fragment.index > 0 {
            return None;
        }

        let mut fragments = std::mem::take(&mut self.fragments);
        if fragments.len() != count {
            return None;
        }
        fragments.reverse();
        Some(fragments.concat())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngCore, SeedableRng};

    use super::*;

    fn random_chunk(bytes: usize) -> Vec<u8> {
        let mut chunk = vec![0; bytes];
        StdRng::seed_from_u64(bytes as u64).fill_bytes(&mut chunk);
        chunk
    }

    fn read_all(store: &mut HistoryStore) -> io::Result<Vec<Vec<u8>>> {
        let mut chunks = Vec::new();
        store.read(|chunk| {
            chunks.push(chunk);
            ControlFlow::Continue(())
        })?;
        Ok(chunks)
    }

    #[test]
    fn chunks_are_read_newest_first_and_a_torn_one_is_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let [small, large, last] = [10, 600_000, 50_000].map(random_chunk);
        let mut store = HistoryStore::new(dir.path().join("history"));
        store.replace([Ok(small.clone())].into_iter()).unwrap();
        store.append([Ok(large.clone())].into_iter()).unwrap();

        // A crash has left only the first of two fragments.
        let Generation { next_value, open, .. } = store.current.take().unwrap();
        let (sled, _) = open.unwrap();
        sled.put(next_value, encode_fragment(0, 2, b"torn")).unwrap();
        sled.sync().unwrap();
        drop(sled);

        let mut store = HistoryStore::new(dir.path().join("history"));
        assert!(read_all(&mut store).unwrap() == [large.clone(), small.clone()]);
        store.append([Ok(last.clone())].into_iter()).unwrap();
        assert!(read_all(&mut store).unwrap() == [last, large, small]);
    }

    #[test]
    fn only_the_start_of_a_chunk_with_too_many_fragments_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = HistoryStore::new(dir.path().to_owned());
        store.replace([Ok(vec![1])].into_iter()).unwrap();
        store.append([Ok(vec![2])].into_iter()).unwrap();

        // Tiny fragments keep the test quick.
        let large = random_chunk(200_000);
        let compressed = lz4_flex::block::compress_prepend_size(&large);
        let fragments = compressed.chunks(100);
        let count = fragments.len() as u32;
        let generation = store.current.as_mut().unwrap();
        for (index, bytes) in (0..).zip(fragments) {
            let (sled, _) = generation.open.as_ref().unwrap();
            sled.put(generation.next_value, encode_fragment(index, count, bytes)).unwrap();
            generation.next_value += 1;
        }
        store.append([Ok(vec![3])].into_iter()).unwrap();

        let mut chunks = read_all(&mut store).unwrap();
        let start = chunks.remove(1);
        assert!(large.starts_with(&start) && (1..10_000).contains(&start.len()));
        assert_eq!(chunks, [[3], [2], [1]]);
    }

    #[test]
    fn an_interrupted_replacement_keeps_the_old_contents() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = HistoryStore::new(dir.path().to_owned());
        store.replace([Ok(vec![1])].into_iter()).unwrap();

        let interrupted = [Ok(vec![2]), Err(io::ErrorKind::Interrupted.into())];
        store.replace(interrupted.into_iter()).unwrap_err();
        assert_eq!(read_all(&mut store).unwrap(), [[1]]);

        store.replace([Ok(vec![3])].into_iter()).unwrap();
        assert_eq!(read_all(&mut store).unwrap(), [[3]]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
