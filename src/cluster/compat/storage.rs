//! Deprecated methods of the types in [`crate::storage`].

use std::io;
use std::path::Path;

use crate::storage::{
    SnapshotPointer, SnapshotReader, SnapshotStore, StoredSnapshot, WalHandle, WalWriter,
};

impl SnapshotStore {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `inspect`")]
    pub fn look(dir: &Path) -> SnapshotStore {
        Self::inspect(dir)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `pin`")]
    pub fn keep(&self, pointer: SnapshotPointer) -> io::Result<StoredSnapshot> {
        self.pin(pointer)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `remove_unused`")]
    pub fn tidy(&self) -> io::Result<()> {
        self.remove_unused()
    }
}

impl SnapshotReader {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `next_chunk`")]
    pub fn next_piece(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.next_chunk()
    }
}

impl WalHandle {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `failure`")]
    pub fn broken(&self) -> Option<String> {
        self.failure()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `missing_file`")]
    pub fn missing(&self) -> Option<String> {
        self.missing_file()
    }
}

impl WalWriter {
    #[doc(hidden)]
    #[deprecated(since = "0.8.0", note = "renamed to `maintain`")]
    pub fn tend(&mut self) {
        self.maintain();
    }
}
