//! The Raft log and its associated records, stored on one disk.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use roost_core::limits::LOG_CACHE_BYTES_MAX;

use super::entries::EntryPosition;
use super::error;
use super::files::Disk;
use super::frame;
use super::reader::{LogReader, LogState};
use super::recovery::{LogContent, recover};
use super::snapshot::SnapshotPointer;

/// A Raft log entry, in the caller's encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The entry's index in the log.
    pub index: u64,
    /// The encoded entry.
    pub bytes: Bytes,
}

/// A change to the log or its records. Writes that are submitted together become durable
/// atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Appends entries, whose indexes must directly follow the last one in the log.
    Append(Vec<LogEntry>),
    /// Removes the entries after this index, or all entries for `None`.
    TruncateAfter(Option<u64>),
    /// Removes the entries up to an index, which may be past the end of the log. Does nothing if an
    /// earlier purge went further.
    Purge {
        /// The last index to remove.
        upto: u64,
        /// The caller's data about that entry, which outlives the purge.
        marker: Bytes,
    },
    /// Replaces a record.
    Put(LogRecord, Bytes),
}

/// A single-valued record that is stored alongside the entries. The discriminants are part of the
/// on-disk format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogRecord {
    /// The Raft vote.
    Vote = 3,
    /// The commit index. [`WalHandle::note_committed`](super::WalHandle::note_committed) is a
    /// cheaper way to update it.
    Committed = 4,
    /// The [pointer](SnapshotPointer) to the current snapshot.
    Snapshot = 5,
    /// The node's identity.
    Identity = 6,
    /// What a binary must support in order to write to the store.
    Requirement = 7,
}

impl LogRecord {
    pub(super) const ALL: [Self; 5] =
        [Self::Vote, Self::Committed, Self::Snapshot, Self::Identity, Self::Requirement];
}

impl Write {
    /// Returns the approximate size in bytes, in the queue and on disk.
    pub(super) fn cost(&self) -> usize {
        const RECORD_BYTES: usize = 32;
        let bytes = match self {
            Write::Append(entries) => {
                entries.iter().map(|entry| RECORD_BYTES + entry.bytes.len()).sum()
            }
            Write::TruncateAfter(_) => 0,
            Write::Purge { marker: bytes, .. } | Write::Put(_, bytes) => bytes.len(),
        };
        RECORD_BYTES + bytes
    }
}

/// The records that a store held when it was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The last [`Write::Put`] of each record. The commit index may be out of date.
    pub records: BTreeMap<LogRecord, Bytes>,
    /// The index and marker of the last [`Write::Purge`].
    pub purged: Option<(u64, Bytes)>,
    /// The first and last index in the log, if it has entries.
    pub bounds: Option<(u64, u64)>,
}

impl Recovered {
    /// Returns the pointer to the current snapshot, if there is one.
    pub fn snapshot(&self) -> io::Result<Option<SnapshotPointer>> {
        self.records.get(&LogRecord::Snapshot).cloned().map(SnapshotPointer::decode).transpose()
    }

    pub(super) fn apply(&mut self, write: &Write) {
        match write {
            Write::Purge { upto, marker } => {
                if self.purged.as_ref().is_none_or(|(purged, _)| purged < upto) {
                    self.purged = Some((*upto, marker.clone()));
                }
            }
            Write::Put(record, bytes) => {
                self.records.insert(*record, bytes.clone());
            }
            Write::Append(_) | Write::TruncateAfter(_) => {}
        }
    }

    /// Returns the writes that recreate these records.
    fn to_writes(&self) -> Vec<Write> {
        let purge = self.purged.clone().map(|(upto, marker)| Write::Purge { upto, marker });
        let records = self.records.clone().into_iter();
        purge.into_iter().chain(records.map(|(record, bytes)| Write::Put(record, bytes))).collect()
    }
}

/// The synchronous writer of the Raft log and its records. Every write is durable when the call
/// returns. [`wal`](super::wal()) adds a queue in front.
pub struct Log {
    pub(super) shared: Arc<LogState>,
    /// The records that are on disk. Every new file starts with a copy, so that older files can be
    /// removed.
    records: Recovered,
    /// The number of the last commit.
    commits: u64,
    extent: Extent,
    tail: Option<Tail>,
    /// The error that made the log unwritable.
    failed: Option<(io::ErrorKind, String)>,

    /// The mark as it was last written.
    mark: Vec<u8>,
    /// Whether the last [`Log::maintain`] failed. Used to log the warning only once.
    maintenance_failed: bool,
}

/// The entries in one file of the log.
#[derive(Clone, Copy)]
struct FileExtent {
    file: u64,
    /// The index after the highest entry that the file holds.
    end: u64,
}

/// The range of entries that is on disk. This can lag behind what readers see.
#[derive(Default)]
pub(super) struct Extent {
    /// The index after the last entry.
    pub(super) end: u64,
    /// The files, oldest first.
    files: VecDeque<FileExtent>,
}

impl Extent {
    pub(super) fn begin_file(&mut self, file: u64) {
        self.files.push_back(FileExtent { file, end: 0 });
    }

    /// Accounts for a write that has reached the disk.
    pub(super) fn record(&mut self, write: &Write) {
        match write {
            Write::Append(entries) => {
                self.end = entries.last().map_or(self.end, |last| last.index + 1);
                if let Some(FileExtent { end, .. }) = self.files.back_mut() {
                    *end = self.end.max(*end);
                }
            }
            Write::TruncateAfter(keep) => self.end = self.end.min(keep.map_or(0, |keep| keep + 1)),
            _ => {}
        }
    }

    /// Returns the oldest file if all of its entries are at or below `purged`. Never returns the
    /// newest file.
    fn removable_file(&self, purged: u64) -> Option<u64> {
        let FileExtent { file, end } = *self.files.front()?;
        (self.files.len() > 1 && end <= purged + 1).then_some(file)
    }
}

/// The write position in the newest file.
pub(super) struct Tail {
    pub(super) file: u64,
    pub(super) salt: u32,
    pub(super) end: u64,
    /// The file's content as recovery found it, until the first commit rewrites the file.
    ///
    /// After a failed sync, this content may exist only in the page cache. Writing the last commit
    /// again in place would not make it durable.
    pub(super) inherited: Option<Bytes>,
}

impl Log {
    /// Opens and verifies the log on `disk`, without writing anything. An empty disk yields an
    /// empty log.
    pub fn open(disk: Arc<dyn Disk>) -> io::Result<(Log, Recovered)> {
        Log::open_with_cache(disk, LOG_CACHE_BYTES_MAX)
    }

    /// Like [`Log::open`], but caches at most `cache_bytes_max` bytes of entries.
    pub fn open_with_cache(
        disk: Arc<dyn Disk>,
        cache_bytes_max: usize,
    ) -> io::Result<(Log, Recovered)> {
        let content =
            recover(disk.as_ref()).map_err(|err| error::with_store_name(disk.name(), err))?;
        let LogContent { records, mut entries, extent, commits, tail } = content;
        entries.recent_bytes_max = cache_bytes_max;

        let entries = Mutex::new(entries);
        let vote = Mutex::new(records.records.get(&LogRecord::Vote).cloned());
        let shared = Arc::new(LogState { disk, entries, vote, stats: Mutex::default() });

        let bounds = LogReader { shared: shared.clone() }.bounds();
        let recovered = Recovered { bounds, ..records.clone() };
        let log = Log {
            shared,
            records,
            commits,
            extent,
            tail,
            failed: None,
            mark: Vec::new(),
            maintenance_failed: false,
        };
        Ok((log, recovered))
    }

    /// Returns a reader for this log.
    pub fn reader(&self) -> LogReader {
        LogReader { shared: self.shared.clone() }
    }

    /// Writes `writes` as one commit and waits until it is durable. After an error, all later calls
    /// fail.
    ///
    /// Panics if appended entries do not directly follow the log.
    pub fn write_now(&mut self, writes: Vec<Write>) -> io::Result<()> {
        self.shared.submit(&writes);
        self.persist(&writes)?;
        self.maintain(None);
        Ok(())
    }

    /// Makes the next submitted writes durable. After an error, nothing more is written.
    pub(super) fn persist(&mut self, writes: &[Write]) -> io::Result<()> {
        if let Some((kind, reason)) = &self.failed {
            return Err(io::Error::new(*kind, reason.clone()));
        }

        let (bytes, positions) = self.append(writes).map_err(|err| {
            let err = io::Error::new(err.kind(), format!("{}: {err}", self.shared.disk.name()));
            self.failed = Some((err.kind(), format!("the log failed earlier: {err}")));
            err
        })?;
        debug_assert_eq!(
            positions.len(),
            writes
                .iter()
                .map(|write| match write {
                    Write::Append(entries) => entries.len(),
                    _ => 0,
                })
                .sum::<usize>(),
            "every appended entry must have one position on disk"
        );

        // Only now that the commit is durable, update the in-memory state.
        for write in writes {
            self.records.apply(write);
            self.extent.record(write);
        }
        self.shared.entries.lock().mark_written(&positions);
        *self.shared.vote.lock() = self.records.records.get(&LogRecord::Vote).cloned();
        self.shared.stats.lock().record_commit(writes, bytes as u64);
        Ok(())
    }

    /// Housekeeping: updates the mark with the commit count and the Raft commit index `committed`,
    /// and removes one obsolete file. Does not sync. Anything that fails is retried by the next
    /// call.
    pub(super) fn maintain(&mut self, committed: Option<Bytes>) {
        // Until the first commit, the recovered content may exist only in the page cache. That
        // includes the purge that would justify removing a file.
        if self.failed.is_some() || self.tail.as_ref().is_none_or(|tail| tail.inherited.is_some()) {
            return;
        }

        let result = self.write_mark(committed).and_then(|()| self.trim());
        if let Err(err) = &result
            && !self.maintenance_failed
        {
            let log = self.shared.disk.name();
            tracing::warn!(log, %err, "cannot remove old log files or write the log's commit mark: check the data directory");
        }
        self.maintenance_failed = result.is_err();
    }

    /// Rewrites the mark and syncs it, which takes the same way to the device as a commit, but does
    /// not grow the log. Only a disk that hangs matters here. The next commit reports any error.
    pub(super) fn probe_disk(&mut self) {
        if self.failed.is_none() && !self.mark.is_empty() {
            let disk = &self.shared.disk;
            let _ = disk.mark(&self.mark).and_then(|()| disk.sync_mark());
        }
    }

    /// Durably removes the entries up to `upto`, and deletes their files right away.
    pub(crate) fn purge_now(&mut self, upto: u64, marker: Bytes) -> io::Result<()> {
        self.write_now(vec![Write::Purge { upto, marker }])?;
        (0..self.file_count()).try_for_each(|_| self.trim())
    }

    /// Returns the number of files that the log consists of.
    pub(super) fn file_count(&self) -> usize {
        self.extent.files.len()
    }

    fn write_mark(&mut self, committed: Option<Bytes>) -> io::Result<()> {
        assert!(
            self.failed.is_none()
                && self.tail.as_ref().is_some_and(|tail| tail.inherited.is_none()),
            "the mark must only count commits that are known to be durable"
        );

        let mark = frame::encode_mark(self.commits, committed);
        if mark != self.mark {
            self.shared.disk.mark(&mark)?;
            self.mark = mark;
        }
        Ok(())
    }

    /// Writes one commit and syncs it. Returns its size and the positions of its entries.
    fn append(&mut self, writes: &[Write]) -> io::Result<(usize, Vec<EntryPosition>)> {
        let disk = self.shared.disk.as_ref();
        let commit = self.commits + 1;

        // The first commit after startup rewrites the last file, so that its content is durable.
        if let Some(tail) = &mut self.tail
            && let Some(content) = &tail.inherited
        {
            disk.resume(tail.file, content)?;
            tail.inherited = None;
        }

        // Append to the current file if the frame fits.
        if let Some(tail) = &mut self.tail {
            let (frame, positions) = frame::encode(tail.salt, commit, writes);
            let offset = frame::frame_offset(tail.end, frame.len());
            assert!(offset >= tail.end, "a commit must not overwrite an earlier one");

            let end = offset + frame.len() as u64;
            if end <= disk.file_bytes() {
                disk.write(offset, &frame)?;
                self.commits = commit;
                tail.end = end;
                return Ok((frame.len(), relocate(positions, tail.file, offset)));
            }
        }

        // Otherwise start a new file. Its first frame repeats all records.
        assert!(
            self.tail.as_ref().is_none_or(|tail| tail.file < commit),
            "a new file must not replace the current one"
        );
        let salt = rand::random();
        let mut content = frame::encode_file_header(salt);
        let offset = content.len() as u64;
        let mut head = self.records.to_writes();
        // This truncation removes nothing. It records where the log ends, so that recovery can
        // detect the loss of an earlier file.
        head.push(Write::TruncateAfter(self.extent.end.checked_sub(1)));
        let (frame, positions) = frame::encode(salt, commit, head.iter().chain(writes));
        content.extend_from_slice(&frame);
        disk.create(commit, &content)?;

        let end = content.len() as u64;
        self.commits = commit;
        self.extent.begin_file(commit);
        self.tail = Some(Tail { file: commit, salt, end, inherited: None });
        Ok((frame.len(), relocate(positions, commit, offset)))
    }

    /// Removes the oldest file if all of its entries are purged. Only removes one file per call, so
    /// that writes are not delayed for long.
    fn trim(&mut self) -> io::Result<()> {
        let purged = self.records.purged.as_ref();
        let Some(file) = purged.and_then(|(upto, _)| self.extent.removable_file(*upto)) else {
            return Ok(());
        };

        if let Err(err) = self.shared.disk.remove(file)
            && err.kind() != io::ErrorKind::NotFound
        {
            return Err(err);
        }
        self.extent.files.pop_front();
        Ok(())
    }
}

/// Converts `positions` within a frame to positions in `file`, where the frame starts at
/// `frame_offset`.
fn relocate(positions: Vec<EntryPosition>, file: u64, frame_offset: u64) -> Vec<EntryPosition> {
    positions
        .into_iter()
        .map(|position| EntryPosition { file, offset: frame_offset + position.offset, ..position })
        .collect()
}
