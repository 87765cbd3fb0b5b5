//! The audit file, which holds one JSON object per line and is rotated by size.
//!
//! A dedicated thread writes it from a bounded queue, so neither the applier nor any client waits
//! for the disk. If the process is killed, the queued lines are lost, but their transactions are
//! still in the Raft log. After a restart, the node replays the log from its snapshot and writes
//! the lines that the file lacks. The lines that a node skips with a snapshot are written when it
//! has fetched them, and so can follow later ones.
//!
//! In a large fleet, registrations fill the file within weeks. A second file therefore repeats all
//! lines that are not routine. It is rotated separately, and so reaches back much further.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use parking_lot::Mutex;

use roost_core::limits::AUDIT_QUEUE_MAX;
use roost_core::types::ClusterId;

use super::audit::{AuditLine, RESTORE};
use super::recent_lines::KindedLine;

/// How many bytes at the end of a file are searched for its last transaction.
const TAIL_BYTES: u64 = 256 << 10;

/// The settings of the audit file.
#[derive(Clone, Debug)]
pub struct AuditFile {
    /// The path of the current file. Rotated files have a numeric suffix, with `.1` being the
    /// newest.
    pub path: PathBuf,
    /// The size in bytes at which the file is rotated.
    pub bytes_max: u64,
    /// The number of rotated files to keep.
    pub kept: u32,
}

impl AuditFile {
    /// Returns the existing files, newest first, followed by those that hold only changes.
    pub fn existing(&self) -> Vec<PathBuf> {
        let of_path = |path: PathBuf| {
            let older: Vec<_> = (1..=self.kept).map(|number| rotated_path(&path, number)).collect();
            std::iter::once(path).chain(older).take_while(|file| file.exists())
        };
        of_path(self.path.clone()).chain(of_path(self.for_changes().path)).collect()
    }

    /// Returns the settings of the file without routine lines. For `audit.log`, that file is
    /// `audit-changes.log`.
    fn for_changes(&self) -> AuditFile {
        let mut name = self.path.file_stem().unwrap_or_default().to_owned();
        name.push("-changes");
        if let Some(extension) = self.path.extension() {
            name.push(".");
            name.push(extension);
        }
        AuditFile { path: self.path.with_file_name(name), ..self.clone() }
    }
}

struct OpenAuditFile {
    queue: SyncSender<Vec<KindedLine>>,
    thread: JoinHandle<()>,
}

/// The handle to the thread that writes the audit file.
pub(crate) struct Writer {
    open: Mutex<Option<OpenAuditFile>>,

    /// The number of lines lost to write errors.
    unwritten: Arc<AtomicU64>,
}

impl Writer {
    pub(crate) fn start(file: AuditFile) -> Result<Writer, String> {
        let describe_error = |err: io::Error| format!("audit.path: {}: {err}", file.path.display());
        let unwritten = Arc::new(AtomicU64::new(0));
        let all = FileWriter::open(file.clone(), unwritten.clone()).map_err(describe_error)?;
        let changes = open_changes_file(&file);

        let (queue, lines) = sync_channel(AUDIT_QUEUE_MAX);
        let writing = std::thread::Builder::new()
            .name("audit".into())
            .spawn(move || write_lines(&lines, all, changes))
            .map_err(describe_error)?;
        Ok(Writer { open: Mutex::new(Some(OpenAuditFile { queue, thread: writing })), unwritten })
    }

    /// Queues lines as one item. Returns `false` if the queue is full or closed.
    pub(super) fn push(&self, lines: Vec<KindedLine>) -> bool {
        self.open.lock().as_ref().is_some_and(|open| open.queue.try_send(lines).is_ok())
    }

    pub(super) fn unwritten(&self) -> u64 {
        self.unwritten.load(Ordering::Relaxed)
    }

    /// Closes the queue, and blocks until the thread has written the remaining lines.
    pub(crate) fn close(&self) {
        let open = self.open.lock().take();
        if let Some(OpenAuditFile { queue, thread: writing }) = open {
            drop(queue);
            // An error means that the thread panicked, which has already been printed.
            let _ = writing.join();
        }
    }
}

/// Opens the file for the lines that are not routine. The node runs without it if it has access to
/// only the configured file, or if that is a device such as `/dev/null`.
fn open_changes_file(file: &AuditFile) -> Option<FileWriter> {
    if !file.path.is_file() {
        return None;
    }

    // Its lines are copies, so one that cannot be written does not count as lost.
    let changes = file.for_changes();
    let opened = FileWriter::open(changes.clone(), Arc::default());
    if let Err(why) = &opened {
        tracing::warn!(path = %changes.path.display(), %why, "cannot keep a separate audit log of changes: check the directory's permissions");
    }
    opened.ok()
}

/// Writes lines until the queue closes, flushing whenever it is empty.
fn write_lines(
    lines: &Receiver<Vec<KindedLine>>,
    mut all: FileWriter,
    mut changes: Option<FileWriter>,
) {
    loop {
        let next = lines.try_recv();
        if next.is_err() {
            for file in std::iter::once(&mut all).chain(&mut changes) {
                file.flush(Ok(()));
            }
        }

        let Ok(next) = next.or_else(|_| lines.recv()) else { return };
        for (kind, line) in next {
            all.append(&line);
            if let Some(changes) = changes.as_mut().filter(|_| !kind.is_routine()) {
                changes.append(&line);
            }
        }
    }
}

/// An open audit file, which only the writer thread uses.
struct FileWriter {
    file: AuditFile,
    writer: BufWriter<File>,
    bytes: u64,
    last_txn: LastTxn,
    /// The number of lines written since the last flush.
    buffered: u64,
    is_failing: bool,
    unwritten: Arc<AtomicU64>,
}

/// The last transaction that the file contained when it was opened. Used to skip lines while the
/// log is replayed.
#[derive(Clone, Copy, Default)]
struct LastTxn {
    /// The transaction's cluster, or 0 if there is none. Zxids from different clusters are not
    /// comparable.
    cluster: ClusterId,
    zxid: u64,

    /// How many of the transaction's lines the file contains.
    lines: usize,
}

impl FileWriter {
    fn open(file: AuditFile, unwritten: Arc<AtomicU64>) -> io::Result<FileWriter> {
        let mut writer =
            OpenOptions::new().create(true).read(true).append(true).open(&file.path)?;
        let mut bytes = writer.metadata()?.len();
        let tail = read_tail(&mut writer)?;
        if !tail.is_empty() && !tail.ends_with(b"\n") {
            // Terminate a line that a power failure cut short.
            writer.write_all(b"\n")?;
            bytes += 1;
        }

        let last_txn = match LastTxn::from_tail(&tail) {
            Some(last_txn) => last_txn,
            // The file was rotated just before the restart, so look in the previous one.
            None => File::open(rotated_path(&file.path, 1))
                .and_then(|mut previous| self::read_tail(&mut previous))
                .ok()
                .and_then(|tail| LastTxn::from_tail(&tail))
                .unwrap_or_default(),
        };

        let writer = BufWriter::new(writer);
        Ok(FileWriter { file, writer, bytes, last_txn, buffered: 0, is_failing: false, unwritten })
    }

    fn append(&mut self, line: &AuditLine) {
        self.buffered += 1;
        if let Err(err) = self.write(line) {
            self.flush(Err(err));
        }
    }

    /// Flushes the buffer to the operating system. If that or `write_result` failed, counts the
    /// buffered lines as lost.
    fn flush(&mut self, write_result: io::Result<()>) {
        let buffered = std::mem::take(&mut self.buffered);
        let written = write_result.and_then(|()| self.writer.flush());
        let was_failing = std::mem::replace(&mut self.is_failing, written.is_err());

        if let Err(why) = written {
            self.unwritten.fetch_add(buffered, Ordering::Relaxed);
            if !was_failing {
                tracing::error!(path = %self.file.path.display(), %why, "cannot write the audit log: check the disk space and permissions");
            }
        }
    }

    fn write(&mut self, line: &AuditLine) -> io::Result<()> {
        if self.last_txn.should_skip(line) {
            return Ok(());
        }

        let mut json = serde_json::to_vec(line)?;
        json.push(b'\n');
        if self.bytes > 0 && self.bytes + json.len() as u64 > self.file.bytes_max {
            self.rotate()?;
        }

        self.bytes += json.len() as u64;
        self.writer.write_all(&json)
    }

    /// Shifts the rotated files up by one, and starts a new file.
    fn rotate(&mut self) -> io::Result<()> {
        self.writer.flush()?;

        let path = self.file.path.clone();
        for number in (1..=self.file.kept).rev() {
            let previous = if number == 1 { path.clone() } else { rotated_path(&path, number - 1) };
            if previous.exists() {
                std::fs::rename(previous, rotated_path(&path, number))?;
            }
        }

        let previous = self.writer.get_ref().metadata()?;
        let next = File::create(&path)?;
        // Preserve the group, which may have been granted read access to the audit log.
        if fchown(&next, None, Some(previous.gid())).is_ok() {
            next.set_permissions(previous.permissions())?;
        }

        self.writer = BufWriter::new(next);
        self.bytes = 0;
        Ok(())
    }
}

fn rotated_path(path: &Path, number: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number}"));
    PathBuf::from(name)
}

fn read_tail(file: &mut File) -> io::Result<Vec<u8>> {
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail)?;
    Ok(tail)
}

impl LastTxn {
    /// Finds the last transaction in `tail`, the end of an audit file.
    fn from_tail(tail: &[u8]) -> Option<LastTxn> {
        let lines = tail.split(|byte| *byte == b'\n');
        let parsed =
            lines.filter_map(|line| serde_json::from_slice::<serde_json::Value>(line).ok());
        let txn_lines = parsed.filter(|line| line["rule"].is_null() && line["op"] != RESTORE);
        let positions = txn_lines.filter_map(|line| {
            let cluster = ClusterId::from_str_radix(line["cluster"].as_str()?, 16).ok()?;
            Some((cluster, line["zxid"].as_u64()?))
        });

        positions.fold(None, |previous, (cluster, zxid)| match previous {
            Some(last) if (last.cluster, last.zxid) == (cluster, zxid) => {
                Some(LastTxn { lines: last.lines + 1, ..last })
            }
            // This line was fetched late.
            Some(last) if last.cluster == cluster && last.zxid > zxid => Some(last),
            _ => Some(LastTxn { cluster, zxid, lines: 1 }),
        })
    }

    /// Returns whether the file already contains `line`. This relies on the log being replayed in
    /// the same order after a restart.
    fn should_skip(&mut self, line: &AuditLine) -> bool {
        if line.rule.is_some() || line.cluster != self.cluster || line.zxid > self.zxid {
            return false;
        }
        if line.zxid < self.zxid || line.op == RESTORE {
            return true;
        }

        // The file may hold only some of its last transaction's lines.
        let is_written = self.lines > 0;
        self.lines = self.lines.saturating_sub(1);
        is_written
    }
}
