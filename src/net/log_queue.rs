//! Writes the log to standard error on a thread of its own.
//!
//! Standard error can block for any length of time, for example behind a stalled log collector or
//! on a frozen disk. A thread that logged directly would then stop replicating or expiring
//! sessions. Lines therefore wait in a bounded queue, and are dropped and counted when it is full.

use std::io::{self, Write};
use std::sync::mpsc;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use roost_core::limits::{STDERR_FLUSH_MS_MAX, STDERR_QUEUE_BYTES_MAX};

const FLUSH_TIMEOUT: Duration = Duration::from_millis(STDERR_FLUSH_MS_MAX);

/// The queue for standard error, once it has been started.
static STDERR: OnceLock<Arc<LogQueue>> = OnceLock::new();

#[derive(Default)]
struct LogQueue {
    backlog: Mutex<Backlog>,
    changed: Condvar,
}

#[derive(Default)]
struct Backlog {
    text: Vec<u8>,
    /// Whether the thread is busy with text that it has taken out.
    is_writing: bool,
    /// Whether new lines are discarded.
    is_closed: bool,
    dropped: u64,
    /// How many of the dropped lines the log has mentioned.
    reported: u64,
}

impl LogQueue {
    fn start(output: impl Write + Send + 'static) -> io::Result<Arc<LogQueue>> {
        let queue = Arc::new(LogQueue::default());
        let shared = queue.clone();
        thread::Builder::new().name("stderr".to_owned()).spawn(move || shared.run(output))?;
        Ok(queue)
    }

    fn push(&self, line: &[u8]) {
        let mut backlog = self.backlog.lock();
        if backlog.is_closed {
            return;
        }
        if backlog.text.len() >= STDERR_QUEUE_BYTES_MAX {
            backlog.dropped += 1;
            return;
        }

        backlog.text.extend_from_slice(line);
        self.changed.notify_all();
    }

    fn run(&self, mut output: impl Write) {
        loop {
            let text = self.wait_for_text();
            // There is nowhere to report an error.
            let _ = output.write_all(&text);

            self.backlog.lock().is_writing = false;
            self.changed.notify_all();
        }
    }

    /// Takes all queued lines, followed by a note if later ones were dropped.
    fn wait_for_text(&self) -> Vec<u8> {
        let mut backlog = self.backlog.lock();
        self.changed.wait_while(&mut backlog, |backlog| backlog.text.is_empty());
        backlog.is_writing = true;

        let mut text = std::mem::take(&mut backlog.text);
        let missing = backlog.dropped - backlog.reported;
        if missing > 0 {
            backlog.reported = backlog.dropped;
            let note =
                format!("roost: dropped {missing} log lines because standard error blocked\n");
            text.extend_from_slice(note.as_bytes());
        }
        text
    }

    /// Waits until all lines have been written, and returns whether that happened in time.
    fn flush(&self, timeout: Duration) -> bool {
        let is_busy = |backlog: &mut Backlog| backlog.is_writing || !backlog.text.is_empty();
        !self.changed.wait_while_for(&mut self.backlog.lock(), is_busy, timeout).timed_out()
    }
}

/// Starts the thread that writes to standard error, unless it is running already.
pub fn start() -> io::Result<()> {
    if STDERR.get().is_none() {
        let _ = STDERR.set(LogQueue::start(io::stderr())?);
    }
    Ok(())
}

/// A writer that queues each `write` as one line. Until [`start`] has been called, it writes to
/// standard error directly.
#[derive(Clone, Copy, Debug)]
pub struct QueuedStderr;

impl Write for QueuedStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(queue) = STDERR.get() else { return io::stderr().write(line) };
        queue.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the number of lines that have been dropped since the process started.
pub fn dropped_lines() -> u64 {
    STDERR.get().map_or(0, |queue| queue.backlog.lock().dropped)
}

/// Discards all further lines. Tasks keep running until the process exits, and their lines would
/// otherwise follow the reason for the exit.
pub fn close() {
    if let Some(queue) = STDERR.get() {
        queue.backlog.lock().is_closed = true;
    }
}

/// Writes the queued lines before the process exits, and then calls `print_last_lines`. Gives up if
/// standard error blocks, so that the process still exits and can be restarted.
pub fn finish(print_last_lines: impl FnOnce() + Send + 'static) {
    let Some(queue) = STDERR.get() else { return print_last_lines() };
    if !queue.flush(FLUSH_TIMEOUT) {
        return;
    }

    // The thread gets its work only once it exists, so that the work is not lost otherwise.
    let (work, assigned) = mpsc::sync_channel::<Box<dyn FnOnce() + Send>>(1);
    let (done, finished) = mpsc::sync_channel::<()>(0);
    let printing = thread::Builder::new().spawn(move || {
        if let Ok(print) = assigned.recv() {
            print();
        }
        drop(done);
    });

    // A lack of threads may be the very reason for the exit.
    if printing.is_err() {
        return print_last_lines();
    }
    let _ = work.send(Box::new(print_last_lines));
    let _ = finished.recv_timeout(FLUSH_TIMEOUT);
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn lines_are_dropped_and_counted_while_the_output_blocks() {
        let (reader, writer) = io::pipe().unwrap();
        let queue = LogQueue::start(writer).unwrap();

        // This is more than the queue, the thread and the pipe can hold together.
        let count = 4 * STDERR_QUEUE_BYTES_MAX / 1_000;
        for number in 0..count {
            queue.push(format!("{number:999}\n").as_bytes());
        }
        assert!(!queue.flush(Duration::ZERO));
        let dropped = queue.backlog.lock().dropped as usize;
        assert!(dropped > 0);

        // Every line either arrives whole and in order, or is counted in a note.
        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        let mut next = 0;
        while next < count {
            let line = lines.next().unwrap();
            if let Some(note) = line.strip_prefix("roost: dropped ") {
                next += note.split(' ').next().unwrap().parse::<usize>().unwrap();
            } else {
                assert_eq!(line, format!("{next:999}"));
                next += 1;
            }
        }
        assert!(next == count && queue.flush(Duration::from_secs(60)));
    }
}
