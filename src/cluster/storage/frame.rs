//! The on-disk format of the log files.
//!
//! ```text
//! file     "roost-l" format:u8 salt:u32 frame*
//! frame    crc:u32 length:u32 commit:u64 record*
//! record   kind:u8 number:u64 length:u32 bytes
//! ```
//!
//! Integers are little-endian. Each frame holds one commit. `commit` is its sequence number, and a
//! file is named after the commit number of its first frame.
//!
//! `crc` covers the rest of the frame and is seeded with the random `salt`, so a client cannot
//! craft data that looks like a frame. A frame that fits into a page never crosses a page boundary,
//! so a small commit writes a single page. The gap is filled with zeros.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};

use super::entries::EntryPosition;
use super::log::{LogEntry, LogRecord, Write};

/// The version of the format described above. Versions 3 and 4 were stored in sled: see
/// [`legacy`](super::legacy).
pub(super) const FORMAT: u32 = 5;

const MAGIC: &[u8] = b"roost-l";
const HEADER_BYTES: usize = 4 + 4 + 8;
const PAGE_BYTES: usize = 4096;

/// The writes of a commit, and the positions of its entries.
pub(super) type Frame = (Vec<Write>, Vec<EntryPosition>);

/// Returns the header that a log file starts with.
pub(super) fn encode_file_header(salt: u32) -> Vec<u8> {
    [MAGIC, &[FORMAT as u8], &salt.to_le_bytes()].concat()
}

/// Parses a file header into its format version and salt. Returns `None` if `file` is not a log
/// file.
pub(super) fn parse_file_header(file: &[u8]) -> Option<(u32, u32)> {
    let mut rest = file.strip_prefix(MAGIC)?;
    Some((rest.try_get_u8().ok()?.into(), rest.try_get_u32_le().ok()?))
}

/// Encodes the frame for a commit. Also returns the positions of its entries, as if the frame were
/// at the start of file 0.
pub(super) fn encode<'a>(
    salt: u32,
    commit: u64,
    writes: impl IntoIterator<Item = &'a Write, IntoIter: Clone>,
) -> (Vec<u8>, Vec<EntryPosition>) {
    let writes = writes.into_iter();
    let size = HEADER_BYTES + writes.clone().map(Write::cost).sum::<usize>();
    let mut frame = Vec::with_capacity(size);
    let mut positions = Vec::new();

    // Leave space for the checksum and the length, which are filled in at the end.
    frame.put_bytes(0, 8);
    frame.put_u64_le(commit);

    let mut put = |kind: u8, number: u64, bytes: &[u8]| {
        frame.put_u8(kind);
        frame.put_u64_le(number);
        frame.put_u32_le(u32::try_from(bytes.len()).expect("an entry is far below 4 GiB"));
        if kind == 0 {
            positions.push(EntryPosition::new(0, frame.len() as u64, bytes));
        }
        frame.extend_from_slice(bytes);
    };

    // The record kinds are 0 for an entry, 1 for a truncation, 2 for a purge, and otherwise the
    // discriminant of a `LogRecord`.
    for write in writes {
        match write {
            Write::Append(entries) => {
                for entry in entries {
                    put(0, entry.index, &entry.bytes);
                }
            }

            // Store the first index to remove, so that 0 can mean "keep nothing".
            Write::TruncateAfter(keep) => put(1, keep.map_or(0, |keep| keep + 1), &[]),
            Write::Purge { upto, marker } => put(2, *upto, marker),
            Write::Put(record, bytes) => put(*record as u8, 0, bytes),
        }
    }

    let length = u32::try_from(frame.len() - HEADER_BYTES).expect("a commit is far below 4 GiB");
    frame[4..8].copy_from_slice(&length.to_le_bytes());
    let crc = checksum(salt, &frame[4..]);
    frame[..4].copy_from_slice(&crc.to_le_bytes());
    (frame, positions)
}

/// Decodes the `records` of a frame that ends at offset `end` of `file`.
fn decode(mut records: Bytes, file: u64, end: usize) -> Option<Frame> {
    let mut writes = Vec::new();
    let mut positions = Vec::new();
    while !records.is_empty() {
        let kind = records.try_get_u8().ok()?;
        let number = records.try_get_u64_le().ok()?;
        let length = records.try_get_u32_le().ok()? as usize;
        if length > records.len() {
            return None;
        }

        let offset = end - records.len();
        let bytes = records.split_to(length);

        // Kind 0 is an entry. Consecutive entries are merged into one append.
        if kind == 0 {
            positions.push(EntryPosition::new(file, offset as u64, &bytes));
            let entry = LogEntry { index: number, bytes };
            match writes.last_mut() {
                Some(Write::Append(entries)) => entries.push(entry),
                _ => writes.push(Write::Append(vec![entry])),
            }
            continue;
        }

        // Copy the bytes. Records are long-lived, and a slice would keep the whole file in memory.
        let bytes = Bytes::copy_from_slice(&bytes);
        writes.push(match kind {
            // `number` is the first index to remove, so 0 keeps nothing.
            1 => Write::TruncateAfter(number.checked_sub(1)),
            2 => Write::Purge { upto: number, marker: bytes },
            _ => {
                Write::Put(LogRecord::ALL.into_iter().find(|record| *record as u8 == kind)?, bytes)
            }
        });
    }
    Some((writes, positions))
}

fn checksum(salt: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(salt);
    hasher.update(bytes);
    hasher.finalize()
}

/// Returns the offset for a frame of `length` bytes, given that the previous frame ends at
/// `previous_end`. Skips to the next page if that avoids crossing a page boundary.
pub(super) fn frame_offset(previous_end: u64, length: usize) -> u64 {
    let page_remaining = PAGE_BYTES - previous_end as usize % PAGE_BYTES;
    if length > page_remaining && length <= PAGE_BYTES {
        previous_end + page_remaining as u64
    } else {
        previous_end
    }
}

/// An iterator over the frames of one file. It stops at the first missing or invalid frame.
pub(super) struct Frames {
    bytes: Bytes,
    /// The offset at which the last returned frame ends.
    end: usize,
    file: u64,
    salt: u32,

    /// The commit number that the next frame must have.
    next: u64,
}

impl Frames {
    pub(super) fn new(bytes: Bytes, file: u64, salt: u32) -> Frames {
        Frames { end: encode_file_header(salt).len(), bytes, file, salt, next: file }
    }

    pub(super) fn end(&self) -> u64 {
        self.end as u64
    }

    pub(super) fn next_commit(&self) -> u64 {
        self.next
    }

    /// Returns whether a valid frame for the next commit, or a later one, appears anywhere in the
    /// rest of the file. Once iteration has stopped, that means damage rather than a torn write.
    pub(super) fn has_later_frame(&self) -> bool {
        let later = self.next..self.next + self.bytes.len() as u64;
        // Most pages are all zeros, which is much faster to check than searching them for frames.
        (self.end..self.bytes.len()).step_by(PAGE_BYTES).any(|page| {
            let end = self.bytes.len().min(page + PAGE_BYTES);
            self.bytes[page..end] != [0; PAGE_BYTES][..end - page]
                && (page..end)
                    .any(|offset| records_at(&self.bytes, offset, self.salt, &later).is_some())
        })
    }
}

/// Returns the byte range of the records of the frame at `offset`, if that frame is valid and its
/// commit number is in `commits`.
fn records_at(
    file: &Bytes,
    offset: usize,
    salt: u32,
    commits: &Range<u64>,
) -> Option<Range<usize>> {
    let mut header = file.get(offset..offset + HEADER_BYTES)?;
    let crc = header.get_u32_le();
    let length = header.get_u32_le() as usize;
    let commit = header.get_u64_le();
    if !commits.contains(&commit) {
        return None;
    }

    let records = offset + HEADER_BYTES..offset + HEADER_BYTES + length;
    let is_valid = checksum(salt, file.get(offset + 4..records.end)?) == crc;
    is_valid.then_some(records)
}

impl Iterator for Frames {
    type Item = Frame;

    fn next(&mut self) -> Option<Frame> {
        let commits = self.next..self.next + 1;

        // The frame either follows directly or starts on the next page.
        let offsets = [self.end, self.end.next_multiple_of(PAGE_BYTES)];
        let records = offsets
            .into_iter()
            .find_map(|offset| records_at(&self.bytes, offset, self.salt, &commits))?;
        let frame = decode(self.bytes.slice(records.clone()), self.file, records.end)?;

        (self.end, self.next) = (records.end, self.next + 1);
        Some(frame)
    }
}

/// Encodes a mark, which holds the number of commits on disk and the last log id known to be
/// committed by Raft.
pub(super) fn encode_mark(commits: u64, committed: Option<Bytes>) -> Vec<u8> {
    encode(0, commits, &committed.map(|bytes| Write::Put(LogRecord::Committed, bytes))).0
}

/// Decodes a mark written by [`encode_mark`]. Returns `None` if it is missing or incomplete.
pub(super) fn decode_mark(mark: Bytes) -> Option<(u64, Vec<Write>)> {
    let commit = mark.get(8..HEADER_BYTES)?.try_into().map(u64::from_le_bytes).ok()?;
    // A damaged mark can hold any number, so avoid overflow.
    let records = records_at(&mark, 0, 0, &(commit..commit.saturating_add(1)))?;
    Some((commit, decode(mark.slice(records.clone()), 0, records.end)?.0))
}
