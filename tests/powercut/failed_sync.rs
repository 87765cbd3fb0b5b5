//! Tests a disk that fails one write. Linux reports the error to the next sync, and from then on
//! considers the pages written.

use std::env;
use std::io::{self, BufRead as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use roost::storage::{Log, LogEntry, LogFiles, LogRecord, Write};

use crate::script::content;
use crate::volume::Volume;
use crate::{KillOnDrop, lines_of, parse_step};

const DIR: &str = "ROOST_TEST_FAILED_SYNC_DIR";
const ENTRY_BYTES: usize = 40_000;

#[test]
#[ignore = "needs root and loop devices: scripts/install-test-tools.sh"]
fn data_from_a_failed_sync_is_durable_once_the_store_is_reopened() {
    let mut volume = Volume::create_with_faults("ext4");

    // The writer is either killed before it can record anything, or exits cleanly.
    for is_killed in [true, false] {
        let mut writer = Writer::start(&volume.path());
        let acked = (0..20).map(|_| writer.append()).last().flatten().expect("the disk works");

        // Sync first, so that the failing write is the next commit's data and not the file system's
        // journal.
        volume.sync().unwrap();
        volume.fail_once();
        assert_eq!(writer.append(), None, "the disk refused a write");
        if !is_killed {
            writer.finish();
        }
        drop(writer);

        let mut next = Writer::start(&volume.path());
        let found = next.entries;
        assert!(found >= acked, "{found} entries, {acked} acknowledged");
        next.finish();

        // Remounting drops the page cache.
        volume.restart().unwrap();
        let recovered = Writer::start(&volume.path()).entries;
        assert_eq!(recovered, found, "killed: {is_killed}");
    }
}

/// A child process that has the store open, and appends an entry for each line on its stdin.
struct Writer {
    process: KillOnDrop,
    input: Option<ChildStdin>,
    lines: mpsc::Receiver<String>,
    /// The number of entries that it found at startup.
    entries: u64,
}

impl Writer {
    fn start(dir: &Path) -> Writer {
        let mut process = Command::new(env::current_exe().unwrap())
            .args(["--exact", "failed_sync::child_that_appends", "--nocapture"])
            .env(DIR, dir.join("store"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();

        let input = process.stdin.take();
        let lines = lines_of(&mut process);
        let mut writer = Writer { process: KillOnDrop(process), input, lines, entries: 0 };
        writer.entries = writer.read_reply("open ").expect("the store opens");
        writer
    }

    /// Appends an entry. Returns the new number of entries, or `None` if the write failed.
    fn append(&mut self) -> Option<u64> {
        writeln!(self.input.as_mut().unwrap()).unwrap();
        self.read_reply("ack ")
    }

    /// Waits for a line that starts with `prefix` and returns its number, or `None` if the child
    /// reports a failure.
    fn read_reply(&self, prefix: &str) -> Option<u64> {
        let mut lines = self.lines.iter();
        let line = lines.find(|line| line.starts_with(prefix) || line.starts_with("failed"));
        let line = line.expect("the process is still running");
        line.starts_with(prefix).then(|| parse_step(&line, prefix))
    }

    /// Closes the child's stdin and waits for it to exit.
    fn finish(&mut self) {
        self.input = None;
        assert!(self.process.0.wait().unwrap().success());
    }
}

/// The child process. Does nothing in a normal test run.
#[test]
fn child_that_appends() {
    let Ok(dir) = env::var(DIR) else { return };

    let disk = Arc::new(LogFiles::open(&PathBuf::from(dir)).unwrap());
    let (mut log, _) = Log::open_with_cache(disk, 0).unwrap();
    let found = log.reader().read(0..u64::MAX, usize::MAX).unwrap();
    let mut entries = found.len() as u64;

    // Like a node, make a commit before anything else. This makes the recovered data durable.
    log.write_now(vec![Write::Put(LogRecord::Identity, Bytes::from_static(b"node"))]).unwrap();
    assert!(found.iter().zip(0..).all(|(found, index)| *found == entry(index)));

    // Start with a newline, because the test harness has left a line open.
    println!("\nopen {entries}");
    for _ in io::stdin().lock().lines() {
        match log.write_now(vec![Write::Append(vec![entry(entries)])]) {
            Ok(_) => entries += 1,
            Err(err) => {
                println!("failed: {err}");
                continue;
            }
        }
        println!("ack {entries}");
    }
}

fn entry(index: u64) -> LogEntry {
    LogEntry { index, bytes: content(1, index, ENTRY_BYTES) }
}
