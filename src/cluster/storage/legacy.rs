//! Migrates the log of versions 0.1 and 0.2, which was stored in sled, to the current format.
//!
//! ```text
//! tree, key                             value | note | length of note:u32
//! default   ""                          commits:u64, and neither note nor length
//! default   00 name                     crc32(name 00 record) | record, and neither note nor length
//! 01 …      01 index:u64be 0000         (index:u64 length:u32 crc:u32 entry)*
//! 01 …      01 index:u64be part:u16be   index:u64 length:u32 crc:u32, and a part (from 1) of a large entry
//! note                                  nothing, or crc32(rest) | commits:u64 | (length:u8 key, 00 or 01 length:u32 record)*
//! ```
//!
//! Integers are little-endian unless marked `be`. The trees that hold entries are ordered by name.
//! A *note* is a trailer on a value. The note on the newest value holds changes to records, which
//! apply if its commit count is higher than the one in the default tree. A file named `mark` holds
//! the number of acknowledged commits.

use std::fs;
use std::io;
use std::mem;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;

use roost_core::limits::WAL_COMMIT_BYTES_MAX;

use super::error;
use super::files::{Disk, LOG, LogFiles};
use super::frame::FORMAT;
use super::log::{Log, LogEntry, LogRecord, Write};
use super::sled_store::{
    SledStore, remove_directory, remove_indexes, split_trailer, sync_directory,
};

const COMMITS: &[u8] = b"";
const FORMAT_KEY: &[u8] = b"\0format";
/// The format of version 0.1.
const FORMAT_MIN: u32 = 3;

/// The directory of the new log while it is being written.
const UNFINISHED: &str = "log.new";
/// The directory of an almost empty sled store, which replaces the old one.
const SMALL: &str = "small";

/// Creates a log in the current format for a store that has none, and copies the old log into it if
/// there is one.
///
/// The migration is crash-safe: every startup resumes at the first step that is not complete.
pub(super) fn migrate(dir: &Path) -> io::Result<()> {
    let old = LegacyStore::open(dir)?;
    let unfinished = dir.join(UNFINISHED);
    let small = dir.join(SMALL);

    // Write the complete new log, then bump the old store's format so that earlier versions reject
    // it.
    if old.format != Some(FORMAT) {
        remove_directory(&unfinished)?;
        fs::create_dir(&unfinished)?;
        // Clean up on failure. If the disk is full, the earlier version may need the space to keep
        // running.
        old.copy_to(Arc::new(LogFiles::in_subdir(dir, UNFINISHED)))
            .inspect_err(|_| drop(remove_directory(&unfinished)))?;
        sync_directory(dir)?;
        refuse_old_versions(&old.store)?;
    }

    // Reclaim the space of the old log by swapping in an almost empty store.
    let has_entries = !old.series.is_empty();
    drop(old);
    remove_directory(&small)?;
    if has_entries {
        refuse_old_versions(&SledStore::open(&small)?)?;
        // Remove the indexes first, because sled cannot open a file with another file's index.
        remove_indexes(dir, "")?;
        sync_directory(dir)?;
        fs::rename(small.join("db"), dir.join("db"))?;
        sync_directory(dir)?;
        remove_directory(&small)?;
    }

    // Renaming the new log completes the migration.
    fs::rename(unfinished, dir.join(LOG))?;
    sync_directory(dir)
}

/// Opens the log of a stopped node without migrating it. A log from an earlier version is copied
/// into memory.
pub fn inspect_log(dir: &Path) -> io::Result<Arc<dyn Disk>> {
    let open = || -> io::Result<Arc<dyn Disk>> {
        if dir.join(LOG).try_exists()? {
            return Ok(Arc::new(LogFiles::open(dir)?));
        }

        let old = LegacyStore::open(dir)?;
        if old.format == Some(FORMAT) {
            // The migration was interrupted just before the new log was renamed.
            return Ok(Arc::new(LogFiles::in_subdir(dir, UNFINISHED)));
        }

        let copy = Arc::new(InMemoryLog::default());
        old.copy_to(copy.clone())?;
        Ok(copy)
    };
    open().map_err(|err| error::with_store_name(dir.display(), err))
}

/// An in-memory copy of a log. Every commit starts a new file.
#[derive(Default)]
struct InMemoryLog(Mutex<Vec<(u64, Bytes)>>);

impl Disk for InMemoryLog {
    fn name(&self) -> &str {
        "the copy of the log"
    }

    fn file_bytes(&self) -> u64 {
        0
    }

    fn files(&self) -> io::Result<Vec<u64>> {
        Ok(self.0.lock().iter().map(|(file, _)| *file).collect())
    }

    fn create(&self, file: u64, content: &[u8]) -> io::Result<()> {
        self.remove(file)?;
        self.0.lock().push((file, Bytes::copy_from_slice(content)));
        Ok(())
    }

    fn write(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::FileTooLarge.into())
    }

    fn read(&self, file: u64, part: Range<u64>) -> io::Result<Bytes> {
        let files = self.0.lock();
        let found =
            files.iter().find(|(number, _)| *number == file).ok_or(io::ErrorKind::NotFound)?;
        Ok(found.1.slice(part.start as usize..found.1.len().min(part.end as usize)))
    }

    fn remove(&self, file: u64) -> io::Result<()> {
        self.0.lock().retain(|(number, _)| *number != file);
        Ok(())
    }

    fn mark(&self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn marked(&self) -> io::Result<Bytes> {
        Ok(Bytes::new())
    }
}

/// Stamps a sled store with the current format version, so that earlier versions of roost reject
/// it.
fn refuse_old_versions(store: &SledStore) -> io::Result<()> {
    let format = FORMAT.to_le_bytes();
    let mut batch = sled::Batch::default();
    batch.insert(FORMAT_KEY, [checksum(&FORMAT_KEY[1..], &format), format].concat());
    // With the highest commit count, no note can override the format.
    batch.insert(COMMITS, &u64::MAX.to_le_bytes());
    store.guard(|| store.db.apply_batch(batch))?;
    store.sync()
}

fn checksum(name: &[u8], record: &[u8]) -> [u8; 4] {
    crc32fast::hash(&[name, b"\0", record].concat()).to_le_bytes()
}

/// Named records. There are only a handful, so a list is enough.
type Records = Vec<(Vec<u8>, Bytes)>;

fn take_record(records: &mut Records, name: &[u8]) -> Option<Bytes> {
    let index = records.iter().position(|(key, _)| key == name)?;
    Some(records.remove(index).1)
}

/// A store in the format of versions 0.1 and 0.2.
struct LegacyStore {
    store: SledStore,
    /// `None` if the store is new.
    format: Option<u32>,
    records: Records,

    /// The trees that hold log entries, oldest first.
    series: Vec<sled::Tree>,
}

impl LegacyStore {
    fn open(dir: &Path) -> io::Result<LegacyStore> {
        let store = SledStore::open(dir)?;
        let damaged = |what: &str, reason: &str| error::damaged(&store.name, what, reason);
        let series = store.series()?;

        let stored = store.guard(|| store.db.iter().collect::<sled::Result<Vec<_>>>())?;
        let stored = stored.into_iter();
        let mut stored: Records =
            stored.map(|(key, value)| (key.to_vec(), Bytes::from_owner(value))).collect();
        let number = |bytes: &[u8]| bytes.try_into().map_or(0, u64::from_le_bytes);
        let mut commits = take_record(&mut stored, COMMITS).map_or(0, |commits| number(&commits));

        // Apply the record changes in the newest value's note, if it is more recent than the
        // default tree.
        let newest = || series.iter().rev().find_map(|tree| tree.last().transpose()).transpose();
        if let Some((_, value)) = store.guard(newest)?
            && let Some((_, note)) = split_trailer(Bytes::from_owner(value))
            && let Some((note_commits, changes)) =
                parse_note(note).filter(|(note_commits, _)| *note_commits > commits)
        {
            commits = note_commits;
            for (name, value) in changes {
                take_record(&mut stored, &name);
                stored.push((name, value));
            }
        }

        // Check that no acknowledged commit is missing.
        let mark = fs::read(dir.join("mark")).unwrap_or_default();
        if let Some((marked, crc)) = mark.get(..12).and_then(|mark| mark.split_last_chunk())
            && crc32fast::hash(marked).to_le_bytes() == *crc
            && number(marked) > commits
        {
            let reason = format!("the store ends there, but {} were acknowledged", number(marked));
            return Err(damaged(&format!("commit {commits}"), &reason));
        }

        // Verify and strip the checksums of the records.
        let mut records = Records::new();
        for (key, value) in stored {
            let name = key.get(1..).unwrap_or_default();
            let record = value.get(4..).unwrap_or_default();
            if value.get(..4) != Some(&checksum(name, record)[..]) {
                let name = String::from_utf8_lossy(name);
                return Err(damaged(&format!("record `{name}`"), "wrong checksum"));
            }
            records.push((name.to_vec(), value.slice(4..)));
        }

        let format = take_record(&mut records, &FORMAT_KEY[1..]);
        let format = match format.map(|format| format.as_ref().try_into().map(u32::from_le_bytes)) {
            None if records.is_empty() && series.is_empty() => None,
            // The store was already migrated, so the new log must exist.
            Some(Ok(FORMAT)) if !dir.join(UNFINISHED).try_exists()? => {
                return Err(damaged("log/", "missing"));
            }
            Some(Ok(format @ FORMAT_MIN..=FORMAT)) => Some(format),
            Some(Ok(found)) if found > FORMAT => {
                return Err(error::newer_format(&store.name, found, FORMAT));
            }
            _ => return Err(damaged("record `format`", "unknown record format")),
        };
        Ok(LegacyStore { format, records, series, store })
    }

    /// Copies all records and entries into a new log on `disk`.
    fn copy_to(&self, disk: Arc<dyn Disk>) -> io::Result<()> {
        let name = &self.store.name;
        let mut log = Log::open_with_cache(disk, 0)?.0;

        let mut writes = Vec::new();

        // The index that the next entry must have, once a purge or an earlier entry has determined
        // it.
        let mut next = None;
        for (record, value) in &self.records {
            let record = match record.as_slice() {
                b"node" => LogRecord::Identity,
                b"needs" => LogRecord::Requirement,
                b"vote" => LogRecord::Vote,
                b"committed" => LogRecord::Committed,
                b"snap" => LogRecord::Snapshot,
                // The value is the last purged index, followed by the marker.
                b"purged" if value.len() >= 8 => {
                    let upto = value.clone().get_u64_le();
                    let marker = value.slice(8..);
                    next = Some(upto + 1);
                    writes.push(Write::Purge { upto, marker });
                    continue;
                }
                _ => {
                    let record = String::from_utf8_lossy(record);
                    let what = format!("record `{record}`");
                    return Err(error::damaged(name, what, "unknown record format"));
                }
            };
            writes.push(Write::Put(record, value.clone()));
        }
        if !writes.is_empty() {
            log.write_now(writes)?;
        }

        // Copy the entries in batches of about one commit.
        let mut entries = Vec::new();
        let mut bytes = 0;
        self.for_each_entry(next.unwrap_or(0), |entry| {
            if let Some(next) = next.filter(|next| *next != entry.index) {
                return Err(error::damaged(name, format!("log entry {next}"), "missing"));
            }

            next = Some(entry.index + 1);
            bytes += entry.bytes.len();
            entries.push(entry);
            if bytes < WAL_COMMIT_BYTES_MAX {
                return Ok(());
            }
            bytes = 0;
            log.write_now(vec![Write::Append(mem::take(&mut entries))])
        })?;

        if entries.is_empty() { Ok(()) } else { log.write_now(vec![Write::Append(entries)]) }
    }

    /// Calls `visit` for each entry from index `first` on, in order. Earlier entries were purged
    /// and may be incomplete.
    fn for_each_entry(
        &self,
        first: u64,
        mut visit: impl FnMut(LogEntry) -> io::Result<()>,
    ) -> io::Result<()> {
        let damaged = |what: String| error::damaged(&self.store.name, what, "wrong checksum");

        // The bytes of the large entry that is being reassembled, and the number of its parts so
        // far.
        let mut large = Vec::new();
        let mut parts = 0;
        for mut pairs in self.series.iter().map(sled::Tree::iter) {
            let mut next = || self.store.guard(|| pairs.next().transpose());
            while let Some((key, value)) = next()? {
                let damaged = || damaged(format!("log entry {:02x?}", &key[..]));
                let part = key.last_chunk().filter(|_| key.len() == 11).ok_or_else(damaged)?;
                let part = u16::from_be_bytes(*part);
                let (mut value, _) = split_trailer(Bytes::from_owner(value)).ok_or_else(damaged)?;

                while !value.is_empty() {
                    let (index, length, bytes) =
                        split_entry(&mut value, part).ok_or_else(damaged)?;
                    if index < first {
                        continue;
                    }
                    if part == 0 {
                        visit(LogEntry { index, bytes })?;
                        continue;
                    }

                    large.extend_from_slice(&bytes);
                    parts += 1;
                    if parts != part {
                        return Err(damaged());
                    }
                    if large.len() == length {
                        parts = 0;
                        visit(LogEntry { index, bytes: mem::take(&mut large).into() })?;
                    }
                }
            }
        }

        if large.is_empty() { Ok(()) } else { Err(damaged("the last log entry".into())) }
    }
}

/// Splits an entry, or one part of it, off the front of `value`. Returns its index, its total
/// length and the bytes, or `None` if it is damaged.
fn split_entry(value: &mut Bytes, part: u16) -> Option<(u64, usize, Bytes)> {
    let header = value.get(..12)?.to_vec();
    let index = value.get_u64_le();
    let length = value.get_u32_le();
    let crc = value.try_get_u32_le().ok()?;

    let part_length = if part == 0 { length as usize } else { value.len() };
    let bytes = split_checked(value, part_length)?;

    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&header);
    hasher.update(&part.to_le_bytes());
    hasher.update(&bytes);
    (hasher.finalize() == crc).then_some((index, length as usize, bytes))
}

/// Splits `length` bytes off the front of `bytes`. Returns `None` if there are too few.
fn split_checked(bytes: &mut Bytes, length: usize) -> Option<Bytes> {
    if length > bytes.len() {
        return None;
    }
    Some(bytes.split_to(length))
}

/// Parses a note into its commit count and its record changes. Returns `None` if the note is empty
/// or invalid.
fn parse_note(mut note: Bytes) -> Option<(u64, Records)> {
    if note.try_get_u32_le().ok()? != crc32fast::hash(&note) {
        return None;
    }

    let commits = note.try_get_u64_le().ok()?;
    let mut changes = Records::new();
    while !note.is_empty() {
        let length = usize::from(note.get_u8());
        let key = split_checked(&mut note, length)?.to_vec();

        // A zero would mean that the record was removed, which no version ever did.
        if note.try_get_u8().ok()? != 1 {
            return None;
        }

        let length = note.try_get_u32_le().ok()? as usize;
        changes.push((key, split_checked(&mut note, length)?));
    }
    Some((commits, changes))
}
