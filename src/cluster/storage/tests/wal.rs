use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

use bytes::Bytes;
use parking_lot::Mutex;

use roost_core::limits::{WAL_COMMIT_BYTES_MAX, WAL_QUEUE_BYTES_MAX};

use super::super::{Clock, Disk, Log, LogRecord, MemoryDisk, Write, spawn_writer, wal};
use super::{FaultyDisk, append, entry, open_files, read_all};

/// An entry size at which each entry needs its own disk read.
const LARGE: usize = 40_000;

/// A clock that advances by 150 µs on every call.
fn clock() -> Clock {
    let now = AtomicU64::new(0);
    Box::new(move || now.fetch_add(150, Ordering::Relaxed))
}

fn open(disk: impl Disk + 'static) -> Log {
    Log::open_with_cache(Arc::new(disk), 0).unwrap().0
}

fn ignore() -> super::super::Done {
    Box::new(|_| {})
}

#[test]
fn appended_entries_are_readable_before_they_are_durable() {
    let disk = Arc::new(FaultyDisk::default());
    let (log, _) = Log::open_with_cache(disk.clone(), 0).unwrap();
    let handle = spawn_writer(log, clock()).unwrap();

    disk.hold(true);
    let (sender, receiver) = mpsc::channel();
    handle.submit(
        vec![append(0..3, 1, 9)],
        Box::new(move |result| sender.send(result.is_ok()).unwrap()),
    );
    assert_eq!(handle.reader().read(0..9, usize::MAX).unwrap().len(), 3);
    assert_eq!(receiver.try_recv(), Err(mpsc::TryRecvError::Empty));

    disk.hold(false);
    assert!(receiver.recv().unwrap());
    handle.close();
}

#[test]
fn waiting_jobs_share_one_commit_and_complete_in_order() {
    let (handle, mut writer) = wal(open(MemoryDisk::new()), clock(), Box::new(|| {}));
    let order = Arc::new(Mutex::new(Vec::new()));
    for index in 0..10 {
        let order = order.clone();
        handle.submit(
            vec![append(index..index + 1, 1, 100)],
            Box::new(move |_| order.lock().push(index)),
        );
    }

    assert!(writer.step());
    assert!(!writer.step());
    assert_eq!(*order.lock(), (0..10).collect::<Vec<_>>());

    let stats = handle.stats();
    assert_eq!((stats.commits, stats.entries, stats.entry_bytes), (1, 10, 1000));
    assert_eq!((stats.commit_micros_recent, stats.commit_micros_sum), (150, 150));
    assert!(stats.written_bytes > 1000);
}

#[test]
fn the_commit_index_needs_no_extra_commit_and_never_precedes_its_entries() {
    let disk = MemoryDisk::new();
    let (handle, mut writer) = wal(open(disk.clone()), clock(), Box::new(|| {}));
    let committed =
        || Log::open(Arc::new(disk.clone())).unwrap().1.records.remove(&LogRecord::Committed);

    for index in 0..3u8 {
        handle.submit(vec![append(index.into()..u64::from(index) + 1, 1, 9)], ignore());
        handle.note_committed(Bytes::from(vec![index]));
    }
    assert_eq!(committed(), None);
    assert!(writer.step() && !writer.step());
    assert_eq!((committed(), handle.stats().commits), (Some(Bytes::from(vec![2])), 1));

    // When the writer is idle, the commit index goes into the mark.
    handle.note_committed(Bytes::from(vec![9]));
    writer.maintain();
    assert_eq!((committed(), handle.stats().commits), (Some(Bytes::from(vec![9])), 1));

    handle.note_committed(Bytes::from(vec![3]));
    handle.submit(vec![append(3..4, 1, 9)], ignore());
    assert!(writer.step());
    disk.crash(0);
    assert_eq!(committed(), Some(Bytes::from(vec![3])));
}

#[test]
fn a_commit_takes_a_bounded_share_of_the_queue_and_a_large_job_alone() {
    let (handle, mut writer) = wal(open(MemoryDisk::new()), clock(), Box::new(|| {}));
    for index in 0..10 {
        let len = if index == 5 { WAL_COMMIT_BYTES_MAX * 2 } else { WAL_COMMIT_BYTES_MAX / 4 };
        handle.submit(vec![append(index..index + 1, 1, len)], ignore());
    }

    let mut ends = Vec::new();
    while writer.step() {
        ends.push(handle.stats().entries);
    }
    assert_eq!(ends, [3, 5, 6, 9, 10]);
}

#[test]
fn after_a_failed_commit_nothing_is_acknowledged() {
    let disk = Arc::new(FaultyDisk::default());
    let (log, _) = Log::open(disk.clone()).unwrap();
    let handle = spawn_writer(log, clock()).unwrap();
    handle.write(vec![append(0..1, 1, 9)]).unwrap();

    disk.fail(true);
    let err = handle.write(vec![append(1..2, 1, 9)]).unwrap_err();
    assert_eq!(err.to_string(), "stubborn: the disk is full");
    assert_eq!(handle.failure(), Some(err.to_string()));

    disk.fail(false);
    for write in [
        append(2..3, 1, 9),
        Write::Put(LogRecord::Committed, Bytes::new()),
        Write::Put(LogRecord::Vote, Bytes::new()),
    ] {
        let err = handle.write(vec![write]).unwrap_err();
        assert!(err.to_string().contains("failed earlier"), "{err}");
    }

    handle.close();
    assert_eq!(read_all(&open(disk.disk.clone())), [entry(0, 1, 9)]);
}

#[test]
fn an_explicitly_failed_log_acknowledges_nothing_more() {
    let disk = Arc::new(FaultyDisk::default());
    let (log, _) = Log::open(disk.clone()).unwrap();
    let handle = spawn_writer(log, clock()).unwrap();
    handle.write(vec![append(0..1, 1, 9)]).unwrap();

    // Even the commit that is in progress must fail.
    disk.hold(true);
    let (sender, receiver) = mpsc::channel();
    handle.submit(vec![append(1..2, 1, 9)], Box::new(move |result| sender.send(result).unwrap()));
    handle.fail("the disk has gone".into());
    disk.hold(false);

    assert_eq!(receiver.recv().unwrap().unwrap_err().to_string(), "the disk has gone");
    assert!(handle.write(vec![append(2..3, 1, 9)]).is_err());
    handle.close();
}

#[test]
fn a_full_queue_makes_the_caller_wait_until_there_is_capacity() {
    let disk = Arc::new(FaultyDisk::default());
    let (log, _) = Log::open_with_cache(disk.clone(), 0).unwrap();
    let handle = spawn_writer(log, clock()).unwrap();
    disk.hold(true);

    let large = WAL_QUEUE_BYTES_MAX / 4 - 1000;
    let completed = Arc::new(AtomicU64::new(0));
    let (sender, submitted) = mpsc::channel();
    let jobs: Vec<_> = (0..8).map(|index| append(index..index + 1, 1, large)).collect();

    std::thread::scope(|scope| {
        scope.spawn(|| {
            for (job, index) in jobs.into_iter().zip(0..) {
                let count = completed.clone();
                let done = Box::new(move |_| {
                    count.fetch_add(1, Ordering::SeqCst);
                });
                handle.submit(vec![job], done);
                sender.send((index, completed.load(Ordering::SeqCst))).unwrap();
            }
            drop(sender);
        });

        // The writer has one job, and four fill the queue. The next one only fits once the writer
        // takes its second job.
        let mut waited = 0;
        for _ in 0..8 {
            let (index, completed) = submitted.recv().unwrap();
            assert!(completed + 5 > index, "{index} was accepted with only {completed} completed");
            waited += u64::from(index > 4);
            disk.hold(index < 4);
        }
        assert_eq!(waited, 3);
    });

    handle.close();
    assert_eq!(completed.load(Ordering::SeqCst), 8);
}

#[test]
fn close_finishes_queued_jobs_and_rejects_new_ones() {
    let disk = MemoryDisk::new();
    let handle = spawn_writer(open(disk.clone()), clock()).unwrap();
    for index in 0..100 {
        handle.submit(vec![append(index..index + 1, 1, 9)], ignore());
    }

    handle.close();
    assert_eq!(
        handle.write(vec![append(100..101, 1, 9)]).unwrap_err().kind(),
        io::ErrorKind::BrokenPipe
    );
    drop(handle);
    assert_eq!(read_all(&open(disk)).len(), 100);
}

#[test]
fn dropping_the_last_handle_closes_the_writer() {
    let (handle, writer) = wal(open(MemoryDisk::new()), clock(), Box::new(|| {}));
    let other = handle.clone();
    drop(handle);
    assert!(!writer.is_closed());
    drop(other);
    assert!(writer.is_closed());
}

#[test]
fn dropping_the_writer_fails_its_pending_jobs() {
    let (handle, writer) = wal(open(MemoryDisk::new()), clock(), Box::new(|| {}));
    let (sender, receiver) = mpsc::channel();
    handle.submit(
        vec![append(0..1, 1, 9)],
        Box::new(move |result| sender.send(result.is_err()).unwrap()),
    );
    drop(writer);
    assert!(receiver.recv().unwrap());
}

#[test]
fn a_read_that_races_with_a_truncation_does_not_mix_histories() {
    for reads in 0..4 {
        let disk = Arc::new(FaultyDisk::default());
        let (mut log, _) = Log::open_with_cache(disk.clone(), 0).unwrap();
        for index in 0..6 {
            log.write_now(vec![append(index..index + 1, 1, LARGE)]).unwrap();
        }

        let reader = log.reader();
        let truncate = move || {
            log.write_now(vec![Write::TruncateAfter(Some(0))]).unwrap();
            log.write_now(vec![append(1..6, 2, 9)]).unwrap();
        };
        *disk.before_read.lock() = Some((reads, Box::new(truncate)));

        let mut expected = vec![entry(0, 1, LARGE)];
        expected.extend((1..4).map(|index| entry(index, 2, 9)));
        assert_eq!(
            reader.read(0..4, usize::MAX).unwrap(),
            expected,
            "truncated before read {reads}"
        );
    }
}

#[test]
fn a_read_that_races_with_a_purge_returns_the_remaining_entries() {
    let disk = Arc::new(FaultyDisk::default());
    let (mut log, _) = Log::open_with_cache(disk.clone(), 0).unwrap();
    for index in 0..6 {
        log.write_now(vec![append(index..index + 1, 1, LARGE)]).unwrap();
    }

    let reader = log.reader();
    let purge = move || log.write_now(vec![super::purge(3)]).unwrap();
    *disk.before_read.lock() = Some((2, Box::new(purge)));
    assert_eq!(reader.read(0..9, usize::MAX).unwrap(), [entry(4, 1, LARGE), entry(5, 1, LARGE)]);
}

#[test]
fn readers_see_one_history_while_the_log_is_truncated_and_extended() {
    let dir = tempfile::tempdir().unwrap();
    let log = Log::open_with_cache(open_files(dir.path()), 0).unwrap().0;
    let handle = spawn_writer(log, clock()).unwrap();
    handle.write(vec![append(0..20, 0, 9_000)]).unwrap();

    let rounds = 200u64;
    std::thread::scope(|scope| {
        let readers: Vec<_> = (0..2)
            .map(|_| {
                let reader = handle.reader();
                scope.spawn(move || {
                    let mut flavour = 0;
                    while flavour < (rounds % 251) as u8 {
                        let found = reader.read(0..u64::MAX, usize::MAX).unwrap();
                        // All entries from index 10 on must come from the same round, and rounds
                        // never go backwards.
                        let Some(tail) = found.get(10..) else { panic!("{} entries", found.len()) };
                        let Some(first) = tail.first() else { continue };
                        let seen = first.bytes[0] ^ first.index as u8;
                        assert!(seen >= flavour, "{seen} after {flavour}");
                        flavour = seen;
                        for found in tail {
                            assert_eq!(*found, entry(found.index, flavour, 9_000));
                        }
                    }
                })
            })
            .collect();

        for round in 1..=rounds {
            handle.submit(vec![Write::TruncateAfter(Some(9))], ignore());
            handle.submit(vec![append(10..15 + round % 5, round as u8, 9_000)], ignore());
        }
        handle.write(vec![]).unwrap();
        for reader in readers {
            reader.join().unwrap();
        }
    });
    handle.close();
}
