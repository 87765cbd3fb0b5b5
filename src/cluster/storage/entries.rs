//! The in-memory index of the log: the disk position of each entry, and a cache of the newest
//! entries.

use std::collections::VecDeque;
use std::ops::Range;

use super::log::{LogEntry, Write};

/// The memory that a cached entry takes in addition to its bytes.
const ENTRY_OVERHEAD_BYTES: usize = 64;
/// Entries that are at most this many bytes apart are fetched with a single read.
const GAP_BYTES_MAX: u64 = 64 << 10;

/// The location and checksum of an entry on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryPosition {
    pub(super) file: u64,
    /// The offset of the entry's bytes in the file.
    pub(super) offset: u64,
    pub(super) length: u32,
    pub(super) crc: u32,
}

impl EntryPosition {
    pub(super) fn new(file: u64, offset: u64, entry: &[u8]) -> EntryPosition {
        let length = u32::try_from(entry.len()).expect("an entry is far below 4 GiB");
        EntryPosition { file, offset, length, crc: crc32fast::hash(entry) }
    }

    pub(super) fn end(&self) -> u64 {
        self.offset + u64::from(self.length)
    }
}

/// The entries of the log, in index order and without gaps. Appends and truncations change the end,
/// and purges change the start.
///
/// This reflects what the caller has submitted, which can be ahead of the disk. Every entry is in
/// `stored`, in `recent`, or in both.
#[derive(Default)]
pub(super) struct Entries {
    /// The index of the oldest entry, or of the next entry if the log is empty.
    first: u64,
    /// The highest index ever purged. If there is none, an empty log may start at any index.
    purged: Option<u64>,
    /// The positions of the entries that are on disk, starting at `first`.
    stored: VecDeque<EntryPosition>,
    /// The newest entries, up to the end of the log.
    recent: VecDeque<CachedEntry>,
    recent_bytes: usize,
    /// The cache size above which entries that are on disk are evicted from `recent`.
    pub(super) recent_bytes_max: usize,
    /// For each entry from `first` on, the total size of all that were added before it.
    offsets: VecDeque<u64>,
    /// The same for the next entry.
    end_offset: u64,
    /// The number of entries ever appended.
    appended: u64,

    /// How many of those have reached the disk, which they do in the same order.
    written: u64,
    /// Incremented by every truncation and purge, so that readers can detect one and retry.
    epoch: u64,
}

struct CachedEntry {
    entry: LogEntry,
    /// The value of `appended` for this entry. Unlike its index, this is not reused after a
    /// truncation.
    sequence: u64,
}

/// The result of looking up a range of entries.
pub(super) enum Located {
    /// The entries themselves, from the cache.
    Recent(Vec<LogEntry>),
    /// Positions on disk, close together in one file.
    Stored(Vec<EntryPosition>),
}

impl Entries {
    /// Applies a submitted write to the index. Panics if the write would leave a gap, which is a
    /// bug in the caller.
    pub(super) fn submit(&mut self, write: &Write) {
        match write {
            Write::Append(entries) => {
                for entry in entries {
                    self.append(entry);
                }
            }
            Write::TruncateAfter(keep) => self.truncate(*keep),
            Write::Purge { upto, .. } => {
                let is_first_purge = self.purged.is_none() && !self.span().is_empty();
                assert!(
                    !is_first_purge || self.first <= upto + 1,
                    "a purge leaves no hole behind it"
                );
                self.purge(*upto);
            }
            _ => {}
        }
    }

    /// Records the positions of the next entries that have reached the disk. Entries that were
    /// truncated or purged since they were submitted are skipped.
    pub(super) fn mark_written(&mut self, positions: &[EntryPosition]) {
        for position in positions {
            self.written += 1;
            let next = self.first + self.stored.len() as u64;
            if self.recent_at(next).is_some_and(|recent| recent.sequence == self.written) {
                self.stored.push_back(*position);
            }
        }
        assert!(self.written <= self.appended, "only submitted entries can reach the disk");

        // Shrink the cache, but keep every entry that is not on disk yet.
        while self.recent_bytes > self.recent_bytes_max
            && self.recent.front().is_some_and(|recent| recent.sequence <= self.written)
        {
            self.evict_oldest();
        }
        assert!(
            self.recent_first() <= self.first + self.stored.len() as u64,
            "every entry must be on disk or in the cache"
        );
    }

    /// Adds an entry that recovery found on disk. Returns `false` if it does not follow the
    /// previous entry, which means that entries are missing.
    pub(super) fn restore(&mut self, index: u64, position: EntryPosition) -> bool {
        self.set_start_if_new(index);
        self.stored.push_back(position);
        self.push_offset(position.length.into());
        index + 1 == self.span().end
    }

    /// Restarts the log at `index`, because the files before it are missing.
    pub(super) fn restart_at(&mut self, index: u64) {
        self.stored.clear();
        self.offsets.clear();
        self.first = index.max(self.purged_end());
    }

    /// Removes all entries after `keep`, or all entries if `keep` is `None`.
    pub(super) fn truncate(&mut self, keep: Option<u64>) {
        let end = keep.map_or(0, |keep| keep + 1).max(self.purged_end());
        // `end` is only below `first` when recovery replays a truncation that reaches into missing
        // files.
        self.first = self.first.min(end);
        let count = (end - self.first) as usize;
        self.stored.truncate(count);
        self.end_offset = self.offsets.get(count).copied().unwrap_or(self.end_offset);
        self.offsets.truncate(count);

        while self.recent.back().is_some_and(|recent| recent.entry.index >= end) {
            self.recent_bytes -= self.recent.pop_back().map_or(0, |removed| cost(&removed.entry));
        }
        debug_assert_eq!(
            self.recent.is_empty(),
            self.recent_bytes == 0,
            "the cache size must match the cached entries"
        );

        self.epoch += 1;
    }

    /// Removes all entries up to and including `upto`.
    pub(super) fn purge(&mut self, upto: u64) {
        if self.purged.is_some_and(|purged| upto <= purged) {
            return;
        }

        self.purged = Some(upto);
        let count = (upto + 1).saturating_sub(self.first);
        self.stored.drain(..count.min(self.stored.len() as u64) as usize);
        self.offsets.drain(..count.min(self.offsets.len() as u64) as usize);
        // Release the capacity that a large log needed.
        self.stored.shrink_to(2 * self.stored.len());
        self.offsets.shrink_to(2 * self.offsets.len());

        while self.recent.front().is_some_and(|recent| recent.entry.index <= upto) {
            self.evict_oldest();
        }

        self.first = self.first.max(upto + 1);
        self.epoch += 1;
    }

    /// Returns the range of indexes in the log.
    pub(super) fn span(&self) -> Range<u64> {
        let stored_end = self.first + self.stored.len() as u64;
        self.first..self.recent.back().map_or(stored_end, |recent| recent.entry.index + 1)
    }

    /// See [`LogOffsets::after`](super::LogOffsets::after).
    pub(super) fn offset_after(&self, index: u64) -> u64 {
        let next = index.saturating_add(1).saturating_sub(self.first);
        let offset = usize::try_from(next).ok().and_then(|next| self.offsets.get(next));
        offset.copied().unwrap_or(self.end_offset)
    }

    fn push_offset(&mut self, entry_bytes: u64) {
        self.offsets.push_back(self.end_offset);
        self.end_offset += entry_bytes;
    }

    pub(super) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns whether `index` can be looked up without reading from disk.
    pub(super) fn is_cached(&self, index: u64) -> bool {
        !(self.first..self.recent_first()).contains(&index)
    }

    /// Locates the first entries of `range`, which must be within the log. Returns as many as fit
    /// into `bytes_max` and can be fetched with one read, but at least `min`, which is 0 or 1.
    pub(super) fn locate(&self, range: Range<u64>, min: usize, bytes_max: usize) -> Located {
        debug_assert!(
            self.first <= range.start && range.end <= self.span().end,
            "the range must be within the log"
        );

        let mut count = 0;
        let mut bytes = 0;
        let mut fits = |length: usize| {
            count += 1;
            bytes += length;
            count <= min || bytes <= bytes_max
        };

        let wanted = (range.end - range.start) as usize;

        // If the range starts within the cache, all of it is cached.
        if let Some(skipped) = range.start.checked_sub(self.recent_first()) {
            let entries = self.recent.range(skipped as usize..).take(wanted);
            let entries = entries.map(|recent| &recent.entry);
            return Located::Recent(
                entries.take_while(|entry| fits(entry.bytes.len())).cloned().collect(),
            );
        }

        let positions = self.stored.range((range.start - self.first) as usize..).take(wanted);
        let mut last: Option<EntryPosition> = None;

        // A single read only covers entries that are close together in the same file.
        let is_near = |position: &&EntryPosition| {
            let last = last.replace(**position);
            last.is_none_or(|last| {
                last.file == position.file && position.offset - last.end() <= GAP_BYTES_MAX
            })
        };
        let positions =
            positions.take_while(is_near).take_while(|position| fits(position.length as usize));
        Located::Stored(positions.copied().collect())
    }

    fn append(&mut self, entry: &LogEntry) {
        self.set_start_if_new(entry.index);
        assert_eq!(entry.index, self.span().end, "appended entries follow the last one");

        self.appended += 1;
        self.push_offset(entry.bytes.len() as u64);
        self.recent_bytes += cost(entry);
        self.recent.push_back(CachedEntry { entry: entry.clone(), sequence: self.appended });
    }

    /// If the log is brand new, makes it start at `index`.
    fn set_start_if_new(&mut self, index: u64) {
        if self.purged.is_none() && self.span().is_empty() {
            self.first = index;
        }
    }

    fn purged_end(&self) -> u64 {
        self.purged.map_or(0, |purged| purged + 1)
    }

    /// Returns the index of the oldest cached entry, or of the next entry if the cache is empty.
    fn recent_first(&self) -> u64 {
        self.recent.front().map_or(self.span().end, |recent| recent.entry.index)
    }

    fn recent_at(&self, index: u64) -> Option<&CachedEntry> {
        self.recent.get(index.checked_sub(self.recent_first())? as usize)
    }

    fn evict_oldest(&mut self) {
        self.recent_bytes -= self.recent.pop_front().map_or(0, |evicted| cost(&evicted.entry));
    }

    #[cfg(test)]
    pub(super) fn recent_len(&self) -> usize {
        self.recent.len()
    }
}

fn cost(entry: &LogEntry) -> usize {
    entry.bytes.len() + ENTRY_OVERHEAD_BYTES
}
