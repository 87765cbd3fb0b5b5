use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::super::sled_store::lock;
use super::super::{Disk, Log, LogFiles, LogRecord, MemoryDisk, SnapshotPointer, Write};
use super::{
    FaultyDisk, append, entry, is_damaged, open_error, open_files, open_uncached, purge, read_all,
};

fn indexes(log: &Log) -> Vec<u64> {
    read_all(log).iter().map(|entry| entry.index).collect()
}

#[test]
fn an_empty_disk_becomes_an_empty_log() {
    let (log, recovered) = Log::open(Arc::new(MemoryDisk::new())).unwrap();
    assert_eq!(recovered, Default::default());
    assert_eq!(log.reader().bounds(), None);
    assert_eq!(log.reader().last().unwrap(), None);
    assert_eq!(read_all(&log), []);
}

#[test]
fn appended_entries_are_read_back_from_memory_and_from_the_disk() {
    let disk = MemoryDisk::new();
    let (mut log, _) = Log::open(Arc::new(disk.clone())).unwrap();
    log.write_now(vec![append(0..7, 1, 100), append(7..9, 1, 0)]).unwrap();

    let expected: Vec<_> =
        (0..9).map(|index| entry(index, 1, if index < 7 { 100 } else { 0 })).collect();
    assert_eq!(read_all(&log), expected);
    assert_eq!(read_all(&open_uncached(&disk)), expected);
    assert_eq!(log.reader().read(3..5, usize::MAX).unwrap(), expected[3..5]);
}

#[test]
fn a_read_stops_at_its_byte_bound_but_returns_at_least_one_entry() {
    let disk = MemoryDisk::new();
    open_uncached(&disk).write_now(vec![append(0..50, 1, 10_000)]).unwrap();

    for log in [open_uncached(&disk), Log::open(Arc::new(disk.clone())).unwrap().0] {
        let count = |from, bytes_max| log.reader().read(from..50, bytes_max).unwrap().len();
        assert_eq!(count(0, 0), 1);
        assert_eq!(count(0, 9_999), 1);
        assert_eq!(count(0, 29_999), 2);
        assert_eq!(count(0, 30_000), 3);
        assert_eq!(count(2, 120_000), 12);
        assert_eq!(count(45, usize::MAX), 5);
    }
}

#[test]
fn truncation_can_split_a_commit_and_the_log_continues_from_there() {
    for keep in 0..12 {
        let disk = MemoryDisk::new();
        let mut log = open_uncached(&disk);
        log.write_now(vec![append(0..5, 1, 9)]).unwrap();
        log.write_now(vec![append(5..6, 1, 200_000), append(6..12, 1, 9)]).unwrap();

        log.write_now(vec![Write::TruncateAfter(Some(keep))]).unwrap();
        let mut expected: Vec<_> =
            (0..=keep).map(|index| entry(index, 1, if index == 5 { 200_000 } else { 9 })).collect();
        assert_eq!(read_all(&log), expected);
        assert_eq!(read_all(&open_uncached(&disk)), expected);

        log.write_now(vec![append(keep + 1..keep + 4, 2, 9)]).unwrap();
        expected.extend((keep + 1..keep + 4).map(|index| entry(index, 2, 9)));
        assert_eq!(read_all(&open_uncached(&disk)), expected);
    }
}

#[test]
fn truncation_and_append_in_one_write_leave_only_the_new_entries() {
    let disk = MemoryDisk::new();
    let mut log = open_uncached(&disk);
    log.write_now(vec![append(0..4, 1, 9)]).unwrap();

    let writes = vec![
        append(4..9, 1, 9),
        Write::TruncateAfter(Some(5)),
        append(6..8, 2, 9),
        Write::TruncateAfter(Some(2)),
        append(3..5, 3, 9),
    ];
    log.write_now(writes).unwrap();

    let expected = [entry(0, 1, 9), entry(1, 1, 9), entry(2, 1, 9), entry(3, 3, 9), entry(4, 3, 9)];
    assert_eq!(read_all(&log), expected);
    assert_eq!(read_all(&open_uncached(&disk)), expected);
}

#[test]
fn truncation_after_none_empties_the_log() {
    let disk = MemoryDisk::new();
    let mut log = open_uncached(&disk);
    log.write_now(vec![append(0..9, 1, 9), Write::TruncateAfter(None)]).unwrap();
    assert!(indexes(&log).is_empty());
    log.write_now(vec![append(0..2, 2, 9)]).unwrap();
    assert_eq!(indexes(&open_uncached(&disk)), [0, 1]);
}

#[test]
fn purged_entries_are_not_readable_even_if_their_commit_stays() {
    let disk = MemoryDisk::new();
    let mut log = open_uncached(&disk);
    log.write_now(vec![append(0..5, 1, 9)]).unwrap();
    log.write_now(vec![append(5..10, 1, 9)]).unwrap();
    log.write_now(vec![purge(6)]).unwrap();
    assert_eq!(indexes(&log), [7, 8, 9]);

    let (log, recovered) = Log::open(Arc::new(disk.clone())).unwrap();
    assert_eq!(indexes(&log), [7, 8, 9]);
    assert_eq!(recovered.bounds, Some((7, 9)));
    assert_eq!(recovered.purged, Some((6, Bytes::from("purged 6"))));
}

#[test]
fn a_purge_past_the_end_restarts_the_log_after_it() {
    let disk = MemoryDisk::new();
    let mut log = open_uncached(&disk);
    log.write_now(vec![append(0..5, 1, 9), purge(100), purge(50)]).unwrap();
    assert_eq!(log.reader().bounds(), None);

    let mut log = open_uncached(&disk);
    log.write_now(vec![append(101..103, 1, 9)]).unwrap();
    assert_eq!(indexes(&open_uncached(&disk)), [101, 102]);
}

#[test]
fn a_truncation_below_a_purge_empties_the_log() {
    let disk = MemoryDisk::new();
    let mut log = open_uncached(&disk);
    log.write_now(vec![append(0..10, 1, 9), purge(5), Write::TruncateAfter(Some(3))]).unwrap();
    log.write_now(vec![append(6..8, 2, 9)]).unwrap();
    assert_eq!(read_all(&open_uncached(&disk)), [entry(6, 2, 9), entry(7, 2, 9)]);
}

#[test]
#[should_panic(expected = "appended entries follow the last one")]
fn a_gap_in_appended_entries_panics() {
    let mut log = open_uncached(&MemoryDisk::new());
    log.write_now(vec![append(0..2, 1, 9), append(3..4, 1, 9)]).unwrap();
}

#[test]
fn every_record_is_recovered() {
    let dir = tempfile::tempdir().unwrap();
    let pointer = SnapshotPointer { generation: 3, chunks: 9, crc: 77, meta: Bytes::from("meta") };
    {
        let (mut log, _) = Log::open(open_files(&dir.path().join("raft"))).unwrap();
        log.write_now(vec![
            Write::Put(LogRecord::Identity, Bytes::from("node")),
            Write::Put(LogRecord::Vote, Bytes::from("vote 1")),
            append(0..10, 1, 100),
            Write::Put(LogRecord::Committed, Bytes::from("committed")),
            Write::Put(LogRecord::Snapshot, pointer.encode()),
            purge(4),
        ])
        .unwrap();
        log.write_now(vec![Write::Put(LogRecord::Vote, Bytes::from("vote 2"))]).unwrap();
        assert_eq!(log.reader().vote(), Some(Bytes::from("vote 2")));
    }

    let (log, recovered) = Log::open(open_files(&dir.path().join("raft"))).unwrap();
    assert_eq!(recovered.records[&LogRecord::Identity], Bytes::from("node"));
    assert_eq!(recovered.records[&LogRecord::Vote], Bytes::from("vote 2"));
    assert_eq!(recovered.records[&LogRecord::Committed], Bytes::from("committed"));
    assert_eq!(recovered.purged, Some((4, Bytes::from("purged 4"))));
    assert_eq!(recovered.bounds, Some((5, 9)));
    assert_eq!(recovered.snapshot().unwrap(), Some(pointer));
    assert_eq!(log.reader().vote(), Some(Bytes::from("vote 2")));
    assert_eq!(log.reader().last().unwrap(), Some(entry(9, 1, 100)));
}

#[test]
fn old_entries_are_evicted_and_stay_readable() {
    let disk = Arc::new(MemoryDisk::new());
    let (mut log, _) = Log::open_with_cache(disk, 10_000).unwrap();
    for index in 0..100 {
        log.write_now(vec![append(index..index + 1, 1, 1000)]).unwrap();
    }

    assert_eq!(log.shared.entries.lock().recent_len(), 9);
    assert!(
        log.reader().is_cached(99) && log.reader().is_cached(91) && !log.reader().is_cached(90)
    );
    assert_eq!(indexes(&log), (0..100).collect::<Vec<_>>());
}

#[test]
fn a_small_commit_writes_one_page() {
    let disk = MemoryDisk::new();
    let mut log = open_uncached(&disk);
    let pages = || {
        let mut file = disk.read(1, 0..u64::MAX).unwrap_or_default().to_vec();
        file.resize(8 * 4096, 0);
        file.chunks(4096).map(<[u8]>::to_vec).collect::<Vec<_>>()
    };

    for index in 0..100 {
        let before = pages();
        log.write_now(vec![append(index..index + 1, 1, 250)]).unwrap();
        let changed = pages().iter().zip(&before).filter(|(after, before)| after != before).count();
        assert!(changed <= 1, "commit {index}");
    }

    assert_eq!(indexes(&open_uncached(&disk)), indexes(&log));
}

#[test]
fn a_purge_removes_whole_files_and_the_rest_is_self_contained() {
    let disk = MemoryDisk::new();
    let mut log = open_uncached(&disk);
    log.write_now(vec![Write::Put(LogRecord::Vote, Bytes::from("vote"))]).unwrap();
    for index in 0..100 {
        log.write_now(vec![append(index..index + 1, 1, 1_000)]).unwrap();
    }
    let files = disk.files().unwrap();
    assert!(files.len() > 5 && files[0] == 1, "{files:?}");

    log.write_now(vec![purge(90)]).unwrap();
    for _ in 0..files.len() {
        log.maintain(None);
    }
    let remaining = disk.files().unwrap();
    assert!(remaining.len() < 4 && remaining[0] > files[3], "{remaining:?}");

    let (log, recovered) = Log::open(Arc::new(disk.clone())).unwrap();
    assert_eq!(indexes(&log), (91..100).collect::<Vec<_>>());
    assert_eq!(recovered.records[&LogRecord::Vote], Bytes::from("vote"));

    // A crash can resurrect any subset of the removed files.
    let second_disk = MemoryDisk::new();
    let mut log = open_uncached(&second_disk);
    log.write_now(vec![Write::Put(LogRecord::Vote, Bytes::from("vote"))]).unwrap();
    for index in 0..100 {
        log.write_now(vec![append(index..index + 1, 1, 1_000)]).unwrap();
    }

    second_disk.remove(files[1]).unwrap();
    let missing = open_error(&second_disk).to_string();
    assert!(missing.contains("the entries before it are missing"), "{missing}");

    log.write_now(vec![purge(90)]).unwrap();
    let (log, recovered) = Log::open(Arc::new(second_disk)).unwrap();
    assert_eq!(indexes(&log), (91..100).collect::<Vec<_>>());
    assert_eq!(recovered.records[&LogRecord::Vote], Bytes::from("vote"));
}

#[test]
fn a_missing_file_is_detected_even_if_no_entry_follows_it() {
    let disk = MemoryDisk::new();
    let mut log = open_uncached(&disk);
    log.write_now(vec![append(0..5, 1, 9), purge(1)]).unwrap();
    let large = vec![7u8; disk.file_bytes() as usize];
    log.write_now(vec![Write::Put(LogRecord::Identity, large.into())]).unwrap();
    assert_eq!(disk.files().unwrap(), [1, 2]);

    disk.remove(1).unwrap();
    let missing = open_error(&disk).to_string();
    assert!(missing.contains("the entries before it are missing"), "{missing}");
}

#[test]
fn no_file_is_removed_for_a_purge_that_may_not_be_durable() {
    let disk = MemoryDisk::new();
    let mut log = open_uncached(&disk);
    for index in 0..50 {
        log.write_now(vec![append(index..index + 1, 1, 1_000)]).unwrap();
    }

    disk.fail_once();
    log.write_now(vec![purge(40)]).unwrap_err();

    // The next process on the same machine sees the purge in the page cache.
    let mut log = open_uncached(&disk);
    assert_eq!(indexes(&log), (41..50).collect::<Vec<_>>());
    log.maintain(None);
    disk.crash(0);
    assert_eq!(indexes(&open_uncached(&disk)), (0..50).collect::<Vec<_>>());
}

#[test]
fn a_torn_commit_is_dropped_and_the_log_continues() {
    for (kept, survives) in [(0, false), (1, false), (2, false), (3, true)] {
        let disk = MemoryDisk::new();
        let mut log = open_uncached(&disk);
        log.write_now(vec![append(0..3, 1, 400)]).unwrap();
        disk.fail_once();
        log.write_now(vec![append(3..5, 1, 2_000)]).unwrap_err();
        disk.crash(kept);

        let mut log = open_uncached(&disk);
        let end = if survives { 5 } else { 3 };
        assert_eq!(indexes(&log), (0..end).collect::<Vec<_>>(), "{kept}");

        log.write_now(vec![append(end..end + 2, 2, 900)]).unwrap();
        disk.crash(0);
        assert_eq!(indexes(&open_uncached(&disk)), (0..end + 2).collect::<Vec<_>>(), "{kept}");
    }
}

#[test]
fn data_from_a_failed_sync_is_made_durable_before_the_next_acknowledgement() {
    let disk = MemoryDisk::new();
    let mut log = open_uncached(&disk);
    log.write_now(vec![append(0..3, 1, 400)]).unwrap();
    disk.fail_once();
    log.write_now(vec![append(3..5, 1, 400)]).unwrap_err();

    // The next process on the same machine reads data that is not on disk.
    let mut log = open_uncached(&disk);
    assert_eq!(indexes(&log), [0, 1, 2, 3, 4]);

    // Linux may drop those pages at any time, because it considers them written.
    disk.crash(0);
    log.write_now(vec![append(5..6, 1, 400)]).unwrap();
    disk.crash(0);
    assert_eq!(indexes(&open_uncached(&disk)), [0, 1, 2, 3, 4, 5]);
}

/// Writes a log in `dir`. Returns the path of its only file, and the number of bytes used in it.
fn write_sample_log(dir: &std::path::Path) -> (std::path::PathBuf, usize) {
    let (mut log, _) = Log::open(open_files(dir)).unwrap();
    log.write_now(vec![Write::Put(LogRecord::Vote, Bytes::from("vote"))]).unwrap();
    for index in 0..40 {
        log.write_now(vec![append(index..index + 1, 1, 2_000)]).unwrap();
    }

    let file = dir.join("log/1");
    let used = std::fs::read(&file).unwrap().iter().rposition(|&byte| byte != 0).unwrap();
    (file, used + 1)
}

#[test]
fn damage_anywhere_in_a_log_is_found_when_it_is_opened() {
    let dir = tempfile::tempdir().unwrap();
    let (file, used) = write_sample_log(dir.path());
    let intact = std::fs::read(&file).unwrap();

    let assert_rejected = |damaged: &[u8], what: &str| {
        std::fs::write(&file, damaged).unwrap();
        let err = Log::open(open_files(dir.path())).err();
        let err = err.unwrap_or_else(|| panic!("{what} was not detected"));
        assert!(is_damaged(&err), "{what}: {err}");
        let message = err.to_string();
        assert!(message.contains(dir.path().to_str().unwrap()) && message.contains("new node id"));
    };

    for part in (0..12).map(|part| part * (used - 1) / 11) {
        // Skip the zero padding between pages, which no checksum covers.
        let offset = part + intact[part..].iter().position(|&byte| byte != 0).unwrap();
        let mut damaged = intact.clone();
        damaged[offset] ^= 0x40;
        assert_rejected(&damaged, &format!("byte {offset}"));
        assert_rejected(&intact[..part], &format!("an end at {part}"));
        let mut zeros = intact.clone();
        zeros[part..].fill(0);
        assert_rejected(&zeros, &format!("zeros from {part}"));
    }

    std::fs::write(&file, &intact).unwrap();
    assert_eq!(read_all(&Log::open(open_files(dir.path())).unwrap().0).len(), 40);
    std::fs::remove_file(&file).unwrap();
    assert!(Log::open(open_files(dir.path())).is_err());
}

#[test]
fn a_missing_or_invalid_mark_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    write_sample_log(dir.path());
    let mark = dir.path().join("log/mark");
    for bytes in [&b""[..], &[0; 16], &[255; 16], b"garbage that is longer than a mark"] {
        std::fs::write(&mark, bytes).unwrap();
        assert_eq!(Log::open(open_files(dir.path())).unwrap().1.bounds, Some((0, 39)));
    }

    std::fs::remove_file(&mark).unwrap();
    assert_eq!(Log::open(open_files(dir.path())).unwrap().1.bounds, Some((0, 39)));
}

#[test]
fn without_a_mark_damage_is_detected_by_later_commits() {
    let dir = tempfile::tempdir().unwrap();
    let (file, used) = write_sample_log(dir.path());
    std::fs::remove_file(dir.path().join("log/mark")).unwrap();

    let mut bytes = std::fs::read(&file).unwrap();
    bytes[used / 2..used / 2 + 5_000].fill(0);
    std::fs::write(&file, &bytes).unwrap();
    assert!(Log::open(open_files(dir.path())).is_err(), "there are commits after the gap");

    bytes[used / 2..].fill(0);
    std::fs::write(&file, &bytes).unwrap();
    assert!(
        Log::open(open_files(dir.path())).is_ok(),
        "this is indistinguishable from a power failure"
    );
}

#[test]
fn damage_found_by_a_reader_is_an_error_that_names_the_store() {
    let disk = MemoryDisk::new();
    let mut log = open_uncached(&disk);
    log.write_now(vec![append(0..3, 1, 50)]).unwrap();
    disk.write(100, b"what").unwrap();

    let err = log.reader().read(0..3, usize::MAX).unwrap_err();
    assert_eq!(err.kind(), std::io::ErrorKind::InvalidData);
    assert!(err.to_string().contains("memory is damaged at log entry 0"), "{err}");
}

#[test]
fn a_newer_format_is_rejected_with_an_explanation() {
    let disk = MemoryDisk::new();
    open_uncached(&disk).write_now(vec![append(0..1, 1, 9)]).unwrap();
    disk.write(7, &[6]).unwrap();
    let err = open_error(&disk);
    assert!(err.to_string().ends_with(
        "has format 6, but this version only reads formats up to 5: run the newer version"
    ));

    disk.write(0, b"something else").unwrap();
    assert!(is_damaged(&open_error(&disk)));
}

#[test]
fn a_directory_in_use_is_rejected_with_a_one_line_error() {
    let dir = tempfile::tempdir().unwrap();
    let _first = open_files(dir.path());
    let err = LogFiles::open(dir.path()).err().unwrap();
    assert_eq!(err.kind(), io::ErrorKind::ResourceBusy);
    assert_eq!(err.to_string().lines().count(), 1);

    // Version 0.2 locks the same file, so it is locked out too.
    let mark = std::fs::File::open(dir.path().join("mark")).unwrap();
    assert_eq!(lock(mark, "the store").unwrap_err().kind(), io::ErrorKind::ResourceBusy);
}

#[test]
fn failed_housekeeping_does_not_stop_the_log() {
    let disk = Arc::new(FaultyDisk::default());
    let (mut log, _) = Log::open_with_cache(disk.clone(), 0).unwrap();
    for index in 0..50 {
        log.write_now(vec![append(index..index + 1, 1, 1_000)]).unwrap();
    }
    let files = disk.files().unwrap().len();

    disk.fail_housekeeping(true);
    log.write_now(vec![purge(48)]).unwrap();
    log.write_now(vec![append(50..51, 1, 1_000)]).unwrap();
    assert_eq!(disk.files().unwrap().len(), files);

    disk.fail_housekeeping(false);
    for _ in 0..files {
        log.maintain(None);
    }
    assert!(disk.files().unwrap().len() < 3);
    assert_eq!(indexes(&log), [49, 50]);
}

#[test]
fn missing_files_are_reported_and_an_unreadable_directory_is_not_treated_as_empty() {
    let dir = tempfile::tempdir().unwrap();
    let disk = open_files(dir.path());
    let (mut log, _) = Log::open(disk.clone()).unwrap();
    log.write_now(vec![append(0..1, 1, 9)]).unwrap();
    assert_eq!(disk.missing(), None);

    let file = dir.path().join("log/1");
    let aside = dir.path().join("log/aside");
    std::fs::rename(&file, &aside).unwrap();
    assert_eq!(disk.missing().unwrap(), file.display().to_string());

    // A copy is not the file that the log is writing to.
    std::fs::copy(&aside, &file).unwrap();
    assert!(disk.missing().is_some());
    std::fs::rename(&aside, &file).unwrap();
    assert_eq!(disk.missing(), None);
    drop((log, disk));

    // A symlink to itself exists, but cannot be read.
    let log = dir.path().join("log");
    std::fs::rename(&log, dir.path().join("elsewhere")).unwrap();
    std::os::unix::fs::symlink("log", &log).unwrap();
    let err = LogFiles::open(dir.path()).err().unwrap();
    assert!(!is_damaged(&err), "{err}");
}
