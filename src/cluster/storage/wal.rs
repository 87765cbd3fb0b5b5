//! The write-ahead log's queue and writer thread. The writer groups all waiting jobs into one
//! commit.
//!
//! [`WalWriter::step`] reports a job as done only after its commit has been synced. On the way to
//! the disk, [`Log`] encodes the commit as one frame, and `LogFiles::write` in `files.rs` writes
//! the frame and calls `fdatasync`.

use std::collections::VecDeque;
use std::io;
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use roost_core::limits::{WAL_COMMIT_BYTES_MAX, WAL_QUEUE_BYTES_MAX, WAL_QUEUE_JOBS_MAX};

use super::log::{Log, LogRecord, Write};
use super::reader::{LogReader, LogState};
use crate::blocking;
use crate::watchdog::{PendingWork, WorkTracker};

/// Each commit has a weight of one over this number in the moving average of commit durations.
const MOVING_AVERAGE_WINDOW: u64 = 32;

/// How often an idle writer calls [`WalWriter::maintain`].
pub const TEND_INTERVAL: Duration = Duration::from_millis(500);

/// How long a writer may be idle before it checks that the disk still responds, in microseconds.
const PROBE_INTERVAL_US: u64 = 10_000_000;
/// The same time after [`WalHandle::request_probe`].
const REQUESTED_PROBE_INTERVAL_US: u64 = 1_000_000;
/// Writes queue up behind a probe, so a slow disk must have been idle for this many times as long
/// as a sync takes before it gets one on request.
const REQUESTED_PROBE_SYNCS: u64 = 10;

/// A callback that runs once, when the writes are durable or have failed. It runs on the writer, so
/// it must not block or submit writes.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Returns the monotonic time in microseconds.
pub type Clock = Box<dyn Fn() -> u64 + Send>;

/// Statistics on the log's writer since the log was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StorageStats {
    /// The number of commits, each of which synced the disk.
    pub commits: u64,
    /// The number of entries appended.
    pub entries: u64,
    /// The total size of those entries, in bytes.
    pub entry_bytes: u64,
    /// The total size of all commits, in bytes.
    pub written_bytes: u64,
    /// The total duration of all commits, in microseconds.
    pub commit_micros_sum: u64,
    /// The moving average of the commit duration, in microseconds.
    pub commit_micros_recent: u64,
}

impl StorageStats {
    pub(super) fn record_commit(&mut self, writes: &[Write], written_bytes: u64) {
        self.commits += 1;
        self.written_bytes += written_bytes;
        for write in writes {
            if let Write::Append(entries) = write {
                self.entries += entries.len() as u64;
                self.entry_bytes +=
                    entries.iter().map(|entry| entry.bytes.len() as u64).sum::<u64>();
            }
        }
    }

    pub(super) fn record_duration(&mut self, micros: u64) {
        self.commit_micros_recent = match self.commit_micros_sum {
            0 => micros,
            _ => {
                (self.commit_micros_recent * (MOVING_AVERAGE_WINDOW - 1) + micros)
                    / MOVING_AVERAGE_WINDOW
            }
        };
        self.commit_micros_sum += micros;
    }
}

/// A handle for submitting writes to the log's writer. Clones share one queue, and the writer exits
/// when the last clone is dropped.
#[derive(Clone)]
pub struct WalHandle {
    inner: Arc<HandleInner>,
}

/// Executes the queued jobs. [`spawn_writer`] runs it on a dedicated thread, while simulations
/// drive it directly.
pub struct WalWriter {
    wal: Arc<Wal>,
    log: Log,
    clock: Clock,
    /// The jobs in the commit that is in progress.
    current: Vec<Job>,
    /// When the writer last synced the disk, in microseconds.
    synced_us: u64,
}

/// A probe of the disk that is in progress.
pub(crate) struct DiskProbe {
    started_us: u64,
    _work: PendingWork,
}

/// The part that all handles share. Dropping it closes the queue.
struct HandleInner {
    wal: Arc<Wal>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

struct Wal {
    queue: Mutex<Queue>,
    /// Signalled when jobs leave the queue.
    not_full: Condvar,
    wake: Box<dyn Fn() + Send + Sync>,
    shared: Arc<LogState>,
    /// Why all further commits fail: the error of the first failed commit, or the reason given to
    /// [`WalHandle::fail`].
    broken: OnceLock<String>,
    /// The queued jobs.
    work: Arc<WorkTracker>,
    /// The writer's own work on the disk, for which no client is waiting.
    probes: Arc<WorkTracker>,
    is_probe_requested: AtomicBool,
    /// How long the last commit or probe took, in microseconds.
    last_sync_us: AtomicU64,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    bytes: usize,
    /// The commit index, if it has changed since the last job was queued.
    committed: Option<Bytes>,
    closed: bool,
}

struct Job {
    writes: Vec<Write>,
    cost: usize,
    done: Done,
    _work: PendingWork,
}

/// Puts a queue in front of `log`. `wake` is called for each new job and when the queue closes, and
/// must not block.
pub fn wal(log: Log, clock: Clock, wake: Box<dyn Fn() + Send + Sync>) -> (WalHandle, WalWriter) {
    let wal = Arc::new(Wal {
        queue: Mutex::default(),
        not_full: Condvar::new(),
        wake,
        shared: log.shared.clone(),
        broken: OnceLock::new(),
        work: Arc::default(),
        probes: Arc::default(),
        is_probe_requested: AtomicBool::new(false),
        last_sync_us: AtomicU64::new(0),
    });
    let inner = HandleInner { wal: wal.clone(), thread: Mutex::new(None) };
    let writer = WalWriter { wal, log, synced_us: clock(), clock, current: Vec::new() };
    (WalHandle { inner: Arc::new(inner) }, writer)
}

/// Spawns the writer thread for `log`. It exits on [`WalHandle::close`], or when the last handle is
/// dropped.
pub fn spawn_writer(log: Log, clock: Clock) -> io::Result<WalHandle> {
    // The writer needs the thread's handle to wake it, so it is created afterwards and sent over.
    let (sender, receiver) = mpsc::channel::<WalWriter>();
    let thread = thread::Builder::new().name("wal".into()).spawn(move || {
        let Ok(mut writer) = receiver.recv() else { return };
        loop {
            // Check this before stepping. No job is added after the close, so an empty queue then
            // means that all work is done.
            let closed = writer.is_closed();
            if writer.step() {
                continue;
            }

            let file_count = writer.log.file_count();
            writer.maintain();
            if closed {
                return;
            }

            if let Some(probe) = writer.begin_probe() {
                writer.finish_probe(probe);
            }

            // Keep removing obsolete files, because writes may be waiting for their space.
            if writer.log.file_count() == file_count {
                thread::park_timeout(TEND_INTERVAL);
            }
        }
    })?;

    let writer_thread = thread.thread().clone();
    let (handle, writer) = wal(log, clock, Box::new(move || writer_thread.unpark()));
    *handle.inner.thread.lock() = Some(thread);
    sender.send(writer).map_err(|_| closed_error())?;
    Ok(handle)
}

impl WalHandle {
    /// Queues `writes`, which become durable atomically, and calls `done` afterwards. Readers see
    /// their effect immediately.
    ///
    /// Blocks while the queue is full ([`WAL_QUEUE_JOBS_MAX`], [`WAL_QUEUE_BYTES_MAX`]). Panics if
    /// appended entries do not directly follow the log.
    pub fn submit(&self, mut writes: Vec<Write>, done: Done) {
        let cost = writes.iter().map(Write::cost).sum();
        let wal = &self.inner.wal;
        let mut queue = wal.queue.lock();
        let is_full = |queue: &mut Queue| !queue.closed && !queue.has_capacity(cost);
        if is_full(&mut queue) {
            // If the disk hangs, the node's other tasks must still be able to say so.
            blocking::in_place(|| wal.not_full.wait_while(&mut queue, is_full));
        }
        if queue.closed {
            drop(queue);
            return done(Err(closed_error()));
        }

        writes.extend(queue.committed.take().map(|bytes| Write::Put(LogRecord::Committed, bytes)));
        // Do this under the queue's lock, so that readers and the disk see the same order.
        wal.shared.submit(&writes);
        queue.bytes += cost;
        queue.jobs.push_back(Job { writes, cost, done, _work: wal.work.begin() });

        drop(queue);
        (wal.wake)();
    }

    /// Records the commit index without forcing a commit. It is written with the next job, or to
    /// the mark when the writer is idle. A crash can lose it.
    pub fn note_committed(&self, committed: Bytes) {
        self.inner.wal.queue.lock().committed = Some(committed);
    }

    /// Makes all further jobs fail with `reason`.
    pub fn fail(&self, reason: String) {
        // Keep the first reason if there is one already.
        let _ = self.inner.wal.broken.set(reason);
    }

    /// Returns why the log no longer accepts writes, if it has failed.
    pub fn failure(&self) -> Option<String> {
        self.inner.wal.broken.get().cloned()
    }

    /// Returns the path of a log file that has disappeared, if any.
    pub fn missing_file(&self) -> Option<String> {
        self.inner.wal.shared.disk.missing()
    }

    /// Returns the tracker of the queued jobs.
    pub(crate) fn work(&self) -> Arc<WorkTracker> {
        self.inner.wal.work.clone()
    }

    /// Returns the tracker of the probes of an idle disk.
    pub(crate) fn probes(&self) -> Arc<WorkTracker> {
        self.inner.wal.probes.clone()
    }

    /// Has the writer probe the disk now, unless it has just synced.
    pub(crate) fn request_probe(&self) {
        self.inner.wal.is_probe_requested.store(true, Relaxed);
        (self.inner.wal.wake)();
    }

    /// Returns how long the last sync took, in milliseconds.
    pub(crate) fn last_sync_ms(&self) -> u64 {
        self.inner.wal.last_sync_us.load(Relaxed) / 1_000
    }

    /// Returns a reader for the log.
    pub fn reader(&self) -> LogReader {
        LogReader { shared: self.inner.wal.shared.clone() }
    }

    /// Returns the writer's statistics.
    pub fn stats(&self) -> StorageStats {
        *self.inner.wal.shared.stats.lock()
    }

    /// Stops accepting jobs, and waits until the writer thread, if there is one, has finished the
    /// queued jobs. Must not be called from a callback.
    pub fn close(&self) {
        self.inner.wal.close();
        if let Some(thread) = self.inner.thread.lock().take() {
            // If the writer panicked, it has already failed its jobs.
            drop(thread.join());
        }
    }
}

impl Drop for HandleInner {
    /// Does not join the writer thread, because this may be running on it.
    fn drop(&mut self) {
        self.wal.close();
    }
}

impl Wal {
    fn check(&self) -> io::Result<()> {
        self.broken.get().map_or(Ok(()), |reason| Err(io::Error::other(reason.clone())))
    }

    fn close(&self) {
        self.queue.lock().closed = true;
        self.not_full.notify_all();
        (self.wake)();
    }
}

impl Queue {
    /// An empty queue accepts a job of any size.
    fn has_capacity(&self, cost: usize) -> bool {
        self.jobs.is_empty()
            || (self.jobs.len() < WAL_QUEUE_JOBS_MAX && self.bytes + cost <= WAL_QUEUE_BYTES_MAX)
    }

    /// Removes the jobs for the next commit: as many as fit, but at least one if there is any.
    fn take_batch(&mut self) -> Vec<Job> {
        let mut bytes = 0;
        let fits = |job: &&Job| {
            bytes += job.cost;
            bytes <= WAL_COMMIT_BYTES_MAX
        };
        let count = self.jobs.iter().take_while(fits).count().max(1).min(self.jobs.len());

        let jobs: Vec<Job> = self.jobs.drain(..count).collect();
        self.bytes -= jobs.iter().map(|job| job.cost).sum::<usize>();
        debug_assert!(
            !self.jobs.is_empty() || self.bytes == 0,
            "an empty queue must hold no bytes"
        );
        jobs
    }
}

impl WalWriter {
    /// Commits the waiting jobs, up to [`WAL_COMMIT_BYTES_MAX`], and runs their callbacks in order.
    /// Returns whether there were any jobs. Blocks on the disk.
    pub fn step(&mut self) -> bool {
        assert!(self.current.is_empty(), "the previous commit must have run all its callbacks");
        self.current = self.wal.queue.lock().take_batch();
        if self.current.is_empty() {
            return false;
        }
        self.wal.not_full.notify_all();

        let writes = self.current.iter_mut().flat_map(|job| mem::take(&mut job.writes));
        let writes: Vec<Write> = writes.collect();
        let started = (self.clock)();

        // `persist` returns once the disk has synced the writes. Fail the jobs even then if the log
        // has been marked as broken.
        let result = self.log.persist(&writes).and_then(|()| self.wal.check());
        match &result {
            Ok(()) => {
                let elapsed = self.record_sync(started);
                self.wal.shared.stats.lock().record_duration(elapsed);
            }

            // Keep the first reason if there is one already.
            Err(err) => drop(self.wal.broken.set(err.to_string())),
        }

        for job in self.current.drain(..) {
            (job.done)(match &result {
                Ok(()) => Ok(()),
                Err(err) => Err(io::Error::new(err.kind(), err.to_string())),
            });
        }
        self.maintain();
        true
    }

    /// Performs housekeeping. See [`Log::maintain`].
    pub fn maintain(&mut self) {
        let committed = {
            let queue = self.wal.queue.lock();
            // While jobs are queued, the commit index may refer to entries that are not on disk
            // yet.
            queue.committed.clone().filter(|_| queue.jobs.is_empty())
        };
        let _work = self.wal.probes.begin();
        self.log.maintain(committed);
    }

    /// Starts a probe if nothing has synced the disk for a while, so that a quiet node notices when
    /// it hangs. A simulation lets time pass before it finishes the probe.
    pub(crate) fn begin_probe(&mut self) -> Option<DiskProbe> {
        let is_requested = self.wal.is_probe_requested.swap(false, Relaxed);
        let interval_us = if is_requested {
            let syncs_us = REQUESTED_PROBE_SYNCS * self.wal.last_sync_us.load(Relaxed);
            syncs_us.clamp(REQUESTED_PROBE_INTERVAL_US, PROBE_INTERVAL_US)
        } else {
            PROBE_INTERVAL_US
        };

        let now_us = (self.clock)();
        let is_due = now_us.saturating_sub(self.synced_us) >= interval_us;
        is_due.then(|| DiskProbe { started_us: now_us, _work: self.wal.probes.begin() })
    }

    /// Syncs the disk for `probe`.
    pub(crate) fn finish_probe(&mut self, probe: DiskProbe) {
        self.log.probe_disk();
        self.record_sync(probe.started_us);
    }

    /// Records a sync that has just finished, and returns its duration in microseconds.
    pub(crate) fn record_sync(&mut self, started_us: u64) -> u64 {
        self.synced_us = (self.clock)();
        let elapsed_us = self.synced_us.saturating_sub(started_us);
        self.wal.last_sync_us.store(elapsed_us, Relaxed);
        elapsed_us
    }

    /// Returns whether any job is queued.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn has_jobs(&self) -> bool {
        !self.wal.queue.lock().jobs.is_empty()
    }

    /// Returns the time on the writer's clock, in microseconds.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn now_us(&self) -> u64 {
        (self.clock)()
    }

    /// Returns whether the queue is closed to new jobs. Some jobs may still be queued.
    pub fn is_closed(&self) -> bool {
        self.wal.queue.lock().closed
    }
}

impl Drop for WalWriter {
    /// Fails all pending jobs, even if the writer panicked.
    fn drop(&mut self) {
        self.wal.close();
        let waiting = mem::take(&mut self.wal.queue.lock().jobs);
        for job in self.current.drain(..).chain(waiting) {
            (job.done)(Err(closed_error()));
        }
    }
}

fn closed_error() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed")
}
