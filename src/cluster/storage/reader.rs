//! Reads log entries from the cache or from disk.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::entries::{Entries, EntryPosition, Located};
use super::error;
use super::files::Disk;
use super::log::{LogEntry, Write};
use super::wal::StorageStats;

/// The state shared between a log's writer and its readers.
pub(super) struct LogState {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) entries: Mutex<Entries>,
    /// The latest durable vote.
    pub(super) vote: Mutex<Option<Bytes>>,
    pub(super) stats: Mutex<StorageStats>,
}

impl LogState {
    /// Makes `writes` visible to readers. They must reach the disk in the same order.
    pub(super) fn submit(&self, writes: &[Write]) {
        let mut entries = self.entries.lock();
        for write in writes {
            entries.submit(write);
        }
    }
}

/// Measures parts of a log. Unlike a reader, it does not keep the log's files open.
#[derive(Clone)]
pub(crate) struct LogOffsets(Weak<LogState>);

impl LogOffsets {
    /// Returns the total size of the entries up to and including `index`, counted from an arbitrary
    /// origin. An index outside the log counts as its nearest end. Never reads from disk.
    pub(crate) fn after(&self, index: u64) -> u64 {
        self.0.upgrade().map_or(0, |log| log.entries.lock().offset_after(index))
    }
}

/// A reader of the log. Clones read the same log.
#[derive(Clone)]
pub struct LogReader {
    pub(super) shared: Arc<LogState>,
}

impl LogReader {
    /// Returns a consistent view of the entries in `range`: as many as fit into `bytes_max`, but at
    /// least one if there is any.
    ///
    /// Blocks if older entries have to be read from disk (see [`LogReader::is_cached`]). Fails with
    /// `InvalidData` if they are damaged, or on an I/O error.
    pub fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        loop {
            let (span, epoch) = {
                let entries = self.shared.entries.lock();
                (entries.span(), entries.epoch())
            };
            let range = range.start.max(span.start)..range.end.min(span.end);
            let result = self.read_at_epoch(range, bytes_max, epoch);

            // Retry if a truncation or purge intervened. In that case, even an error may only mean
            // that a file was removed.
            if self.shared.entries.lock().epoch() == epoch {
                return result;
            }
        }
    }

    /// Reads `range`, which must be within the log. The result is only valid if the log is still at
    /// `epoch` afterwards.
    fn read_at_epoch(
        &self,
        range: Range<u64>,
        bytes_max: usize,
        epoch: u64,
    ) -> io::Result<Vec<LogEntry>> {
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut next = range.start;
        while next < range.end {
            let located = {
                let entries = self.shared.entries.lock();
                if entries.epoch() != epoch {
                    break;
                }

                // Always return the first entry, even if it exceeds `bytes_max`.
                entries.locate(next..range.end, found.is_empty().into(), bytes_max - bytes)
            };
            let batch = match located {
                Located::Recent(entries) => entries,
                Located::Stored(positions) => self.read_from_disk(next, &positions)?,
            };
            if batch.is_empty() {
                break;
            }
            assert_eq!(batch[0].index, next, "entries must be returned without gaps");

            next += batch.len() as u64;
            bytes += batch.iter().map(|entry| entry.bytes.len()).sum::<usize>();
            found.extend(batch);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(found)
    }

    /// Reads the entries at `positions` with a single read and verifies their checksums. `first` is
    /// the index of the first entry.
    fn read_from_disk(&self, first: u64, positions: &[EntryPosition]) -> io::Result<Vec<LogEntry>> {
        let (Some(start), Some(end)) = (positions.first(), positions.last()) else {
            return Ok(Vec::new());
        };

        let disk = &self.shared.disk;
        let part = disk.read(start.file, start.offset..end.end());
        let part = part.map_err(|err| error::with_store_name(disk.name(), err))?;

        let mut entries = Vec::with_capacity(positions.len());
        for (position, index) in positions.iter().zip(first..) {
            let offset = (position.offset - start.offset) as usize;
            let bytes = offset..offset + position.length as usize;
            if part.get(bytes.clone()).map(crc32fast::hash) != Some(position.crc) {
                let what = format!("log entry {index}");
                return Err(error::damaged(disk.name(), what, "wrong checksum"));
            }
            entries.push(LogEntry { index, bytes: part.slice(bytes) });
        }
        Ok(entries)
    }

    /// Returns whether a read starting at `index` is served from memory.
    pub fn is_cached(&self, index: u64) -> bool {
        self.shared.entries.lock().is_cached(index)
    }

    /// Returns the first and last index in the log, or `None` if it is empty.
    pub fn bounds(&self) -> Option<(u64, u64)> {
        let span = self.shared.entries.lock().span();
        if span.is_empty() { None } else { Some((span.start, span.end - 1)) }
    }

    /// Returns the last entry. Blocks like [`LogReader::read`].
    pub fn last(&self) -> io::Result<Option<LogEntry>> {
        loop {
            let Some((_, last)) = self.bounds() else { return Ok(None) };
            // The result is empty if the log was truncated or purged in the meantime.
            if let Some(entry) = self.read(last..last + 1, 0)?.pop() {
                return Ok(Some(entry));
            }
        }
    }

    pub(crate) fn offsets(&self) -> LogOffsets {
        LogOffsets(Arc::downgrade(&self.shared))
    }

    /// Returns the latest durable vote.
    pub fn vote(&self) -> Option<Bytes> {
        self.shared.vote.lock().clone()
    }
}
