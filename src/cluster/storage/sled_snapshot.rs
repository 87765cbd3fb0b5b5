//! Keeps a snapshot's sled store open only while it is written or read.
//!
//! sled evicts a page only after many further accesses to the same shard of its cache. An open
//! store therefore holds on to most of a snapshot, whatever the size of its cache.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::error;
use super::sled_store::{SledStore, is_missing};
use super::snapshot::{ValueIter, Values};

/// One generation on disk.
pub(super) struct SledSnapshot {
    dir: PathBuf,
    /// The path of sled's data file, and a handle that shows whether it has been replaced.
    data_file: (PathBuf, File),
    /// Keeps the store open until it has been written, or is read for the first time.
    initial: Mutex<Option<Arc<SledStore>>>,
    /// The store while it is open. Readers share it, because sled can only open it once.
    shared: Mutex<Weak<SledStore>>,
}

impl SledSnapshot {
    /// Opens the generation in `dir`, or durably creates it. Blocks.
    pub(super) fn open(dir: &Path) -> io::Result<SledSnapshot> {
        let store = Arc::new(SledStore::open(dir)?);
        Ok(SledSnapshot {
            dir: dir.to_path_buf(),
            data_file: (store.path.clone(), store.file.try_clone()?),
            shared: Mutex::new(Arc::downgrade(&store)),
            initial: Mutex::new(Some(store)),
        })
    }

    fn store(&self) -> io::Result<Arc<SledStore>> {
        let mut shared = self.shared.lock();
        if let Some(store) = shared.upgrade() {
            return Ok(store);
        }

        // Opening it would create an empty store.
        if let Some(file) = self.missing() {
            return Err(error::damaged(self.dir.display(), file, "missing"));
        }

        let store = Arc::new(SledStore::open(&self.dir)?);
        *shared = Arc::downgrade(&store);
        Ok(store)
    }
}

impl Values for SledSnapshot {
    fn put(&self, number: u64, value: Vec<u8>) -> io::Result<()> {
        self.store()?.put(number, value)
    }

    fn sync(&self) -> io::Result<()> {
        self.store()?.sync()?;
        *self.initial.lock() = None;
        Ok(())
    }

    fn read(&self) -> io::Result<ValueIter> {
        let store = self.store()?;
        *self.initial.lock() = None;
        Ok(Box::new(OpenValues { values: store.read()?, _store: store }))
    }

    fn missing(&self) -> Option<String> {
        let (path, file) = &self.data_file;
        is_missing(path, Some(file)).then(|| path.display().to_string())
    }
}

/// An iterator that keeps its store open.
struct OpenValues {
    values: ValueIter,
    _store: Arc<SledStore>,
}

impl Iterator for OpenValues {
    type Item = <ValueIter as Iterator>::Item;

    fn next(&mut self) -> Option<Self::Item> {
        self.values.next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_is_only_open_while_it_is_written_or_read() {
        let dir = tempfile::tempdir().unwrap();
        let snapshot = SledSnapshot::open(dir.path()).unwrap();
        let is_open = || snapshot.shared.lock().strong_count() > 0;

        snapshot.put(0, b"value".to_vec()).unwrap();
        snapshot.sync().unwrap();
        assert!(!is_open());

        for mut reader in [snapshot.read().unwrap(), snapshot.read().unwrap()] {
            assert!(is_open());
            assert_eq!(reader.next().unwrap().unwrap().1, "value");
        }
        assert!(!is_open());
    }
}
