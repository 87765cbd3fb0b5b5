//! A node's persistent storage: the Raft log, a few records, snapshots and histories. This is the
//! only module that uses sled.
//!
//! ```text
//! WalHandle::submit ─▶ queue ─▶ WalWriter::step ─▶ Log ─▶ one frame ─▶ Disk::write ─▶ callbacks, in order
//!        └─ updates Entries immediately ◀── LogReader::read (memory, then disk)
//! SnapshotStore::begin ─▶ GenerationWriter ─▶ sled      pointer ─▶ Log, by the caller
//! ```
//!
//! Entries, votes and snapshot metadata are opaque bytes to this module.
//!
//! **The log** is a sequence of append-only files (see `frame`). Each commit is one frame, which
//! takes one write and one fdatasync. Entries, votes and all other records share a single order,
//! because an entry that reaches the disk without an earlier vote can cause committed writes to be
//! lost. Each file starts with a copy of all records and the position of the end of the log. A
//! purge can therefore delete whole files, and the loss of any other file is detected.
//!
//! **sled** stores snapshots of the tree, and the node's histories (see `history`). It is not used
//! for the log, where it writes several times as much data and adds its own threads. Versions 0.1
//! and 0.2 did keep the log in sled, and `legacy` migrates it.
//!
//! Rules:
//!
//! - A callback that receives `Ok` means that the writes survive a power failure.
//! - Writes form one ordered stream. After any crash, the disk holds a prefix of that stream that
//!   ends at a job boundary.
//! - After a failed commit, nothing more is acknowledged, because the page cache may hold data that
//!   is not on disk. This remains true if the process restarts on the same machine, so the first
//!   commit after startup rewrites the last file. A node makes that commit before it does anything
//!   else. If the disk has no space for a copy, the file is read back from the device instead.
//! - A crash can only tear the last commit, because each commit waits for the previous one. If a
//!   later commit exists, or if the mark file counts more commits, the log is damaged. The mark is
//!   written after each commit but not synced, so it may lag behind the log but is never ahead of
//!   it.
//! - Log indexes have no gaps. A gap from a caller is a bug and fails an assertion. A gap on disk
//!   is damage.
//! - An entry can be read from memory as soon as `submit` returns, even before it is durable. It is
//!   only evicted from memory once it is on disk.
//!
//! sled 0.34.7 can lose acknowledged writes in a power failure, or fail to open the store
//! afterwards. Four workarounds prevent that:
//!
//! 1. Its `flush` does not sync, so every flush is followed by an fdatasync of sled's file.
//! 2. It writes large values to separate files that it never syncs, so no value may exceed
//!    [`STORE_VALUE_BYTES_MAX`](roost_core::limits::STORE_VALUE_BYTES_MAX).
//! 3. `flush_async` can deadlock, so it is never called.
//! 4. It mistakes a partially written index for a valid one, so such files are deleted before sled
//!    opens the store.
//!
//! This module never repairs anything. If the log or a snapshot is damaged, the node stops. It must
//! then rejoin with an empty disk and a new id, because a node that guesses what it has
//! acknowledged can undo committed writes.

mod entries;
mod error;
mod files;
mod frame;
mod history;
mod legacy;
mod log;
mod platform;
mod reader;
mod recovery;
mod reserve;
mod sled_snapshot;
mod sled_store;
mod snapshot;
mod testing;
mod usage;
mod wal;

#[cfg(test)]
mod tests;

pub use files::{Disk, LogFiles};
pub(crate) use history::HistoryStore;
pub use legacy::inspect_log;
pub use log::{Log, LogEntry, LogRecord, Recovered, Write};
pub(crate) use reader::LogOffsets;
pub use reader::LogReader;
pub use snapshot::{
    GenerationWriter, SnapshotPointer, SnapshotReader, SnapshotStore, StoredSnapshot,
};
// Versions 0.1 to 0.3 exported these, so they do not require the `testing` feature.
#[doc(hidden)]
pub use testing::{MemoryDisk, MemoryDisks};
pub(crate) use usage::DiskUsage;
pub use wal::{Clock, Done, StorageStats, TEND_INTERVAL, WalHandle, WalWriter, spawn_writer, wal};
