//! Replays the log at startup, and tells damage apart from a final commit that a crash has torn.

use std::io;
use std::mem;

use super::entries::Entries;
use super::error;
use super::files::Disk;
use super::frame::{self, FORMAT, Frame, Frames};
use super::log::{Extent, Recovered, Tail, Write};

/// The state that recovery rebuilds from the log's files.
#[derive(Default)]
pub(super) struct LogContent {
    /// The records. Their `bounds` are not filled in.
    pub(super) records: Recovered,
    pub(super) entries: Entries,
    pub(super) extent: Extent,
    pub(super) commits: u64,
    pub(super) tail: Option<Tail>,
}

impl LogContent {
    /// Replays one commit. Returns `false` if an entry does not follow the previous one, which
    /// means that entries are missing.
    ///
    /// The first commit in each file records where the log ended. If `follows_gap` is set, the
    /// preceding file is missing and the log restarts at that position.
    fn apply(&mut self, (writes, positions): Frame, mut follows_gap: bool) -> bool {
        let mut positions = positions.into_iter();
        for write in &writes {
            match write {
                Write::Append(entries) => {
                    let mut entries = entries.iter().zip(&mut positions);
                    if !entries.all(|(entry, position)| self.entries.restore(entry.index, position))
                    {
                        return false;
                    }
                }
                Write::TruncateAfter(keep) if follows_gap => {
                    follows_gap = false;
                    self.extent.end = keep.map_or(0, |keep| keep + 1);
                    self.entries.restart_at(self.extent.end);
                }
                Write::TruncateAfter(keep) => self.entries.truncate(*keep),
                Write::Purge { upto, .. } => self.entries.purge(*upto),
                _ => {}
            }

            self.extent.record(write);
            self.records.apply(write);
        }
        true
    }
}

/// Reads and verifies the whole log. A torn final commit is dropped. Fails if anything else is
/// missing or damaged, or if the format is too new.
pub(super) fn recover(disk: &dyn Disk) -> io::Result<LogContent> {
    let damaged = |what: String, reason: &str| error::damaged(disk.name(), what, reason);
    let mut content = LogContent::default();
    let mut is_contiguous = true;

    for file in disk.files()? {
        let name = || format!("file {file} of the log");
        let bytes = disk.read(file, 0..u64::MAX)?;
        let salt = match frame::parse_file_header(&bytes) {
            Some((FORMAT, salt)) => salt,
            Some((format, _)) if format > FORMAT => {
                return Err(error::newer_format(disk.name(), format, FORMAT));
            }
            _ => return Err(damaged(name(), "invalid header")),
        };

        // A crash can resurrect some of the removed files, so a gap is not necessarily damage. The
        // check after the loop decides.
        let mut follows_gap = file != content.commits + 1;
        is_contiguous &= !follows_gap;
        content.extent.begin_file(file);

        let mut frames = Frames::new(bytes.clone(), file, salt);
        while let Some(frame) = frames.next() {
            if !content.apply(frame, mem::take(&mut follows_gap)) {
                let what = format!("commit {} of the log", frames.next_commit() - 1);
                return Err(damaged(what, "a gap"));
            }
        }

        // A file is created atomically with its first commit, so it cannot be empty.
        if frames.next_commit() == file || frames.has_later_frame() {
            let what = format!("commit {} of the log", frames.next_commit());
            return Err(damaged(what, "wrong checksum"));
        }

        content.commits = frames.next_commit() - 1;
        let end = frames.end();
        let inherited = Some(bytes.slice(..end as usize));
        content.tail = Some(Tail { file, salt, end, inherited });
    }

    // Missing files may only have held purged entries.
    let first = content.entries.span().start;
    let needed = content.records.purged.as_ref().map_or(0, |(upto, _)| upto + 1);
    if !is_contiguous && first > needed {
        return Err(damaged(format!("log entry {first}"), "the entries before it are missing"));
    }

    // The mark detects commits that were lost from the end of the log.
    if let Some((marked_commits, writes)) = frame::decode_mark(disk.marked()?) {
        if marked_commits > content.commits {
            let reason =
                format!("the log ends there, but {marked_commits} commits were acknowledged");
            return Err(damaged(format!("commit {} of the log", content.commits), &reason));
        }
        if marked_commits == content.commits {
            for write in &writes {
                content.records.apply(write);
            }
        }
    }
    Ok(content)
}
