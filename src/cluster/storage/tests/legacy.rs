//! Tests the migration of stores written by versions 0.1 and 0.2.

use std::fs;
use std::path::Path;

use bytes::Bytes;

use super::super::sled_store::SledStore;
use super::super::{Log, LogEntry, LogFiles, LogRecord, Recovered, inspect_log};
use super::{entry, is_damaged, open_files, read_all};

/// The most bytes of an entry that those versions stored in one value.
const PART_BYTES: usize = (48 << 10) - 16;

/// The name of a record and its new content.
type Change<'a> = (&'a str, &'a [u8]);

fn seal(name: &str, record: &[u8]) -> Vec<u8> {
    let crc = crc32fast::hash(&[name.as_bytes(), b"\0", record].concat());
    [&crc.to_le_bytes()[..], record].concat()
}

fn header(entry: &LogEntry, part: u16, bytes: &[u8]) -> Vec<u8> {
    let head = [&entry.index.to_le_bytes()[..], &(entry.bytes.len() as u32).to_le_bytes()].concat();
    let crc = crc32fast::hash(&[&head[..], &part.to_le_bytes(), bytes].concat());
    [&head[..], &crc.to_le_bytes(), bytes].concat()
}

/// Appends a trailer to `value`: a note with a commit count and record changes, or an empty one.
fn attach(value: &[u8], note: Option<(u64, &[Change])>) -> Vec<u8> {
    let mut trailer = Vec::new();
    if let Some((commits, changes)) = note {
        trailer.extend(commits.to_le_bytes());
        for (name, record) in changes {
            let sealed = seal(name, record);
            trailer.extend([1 + name.len() as u8, 0]);
            trailer.extend(name.as_bytes());
            trailer.push(1);
            trailer.extend((sealed.len() as u32).to_le_bytes());
            trailer.extend(sealed);
        }
        trailer = [&crc32fast::hash(&trailer).to_le_bytes()[..], &trailer].concat();
    }

    [value, &trailer, &(trailer.len() as u32).to_le_bytes()].concat()
}

fn key(index: u64, part: u16) -> Vec<u8> {
    [&[1][..], &index.to_be_bytes(), &part.to_be_bytes()].concat()
}

/// Writes the store of a node that was killed, so that its newest vote is only in the note on the
/// newest value. Returns the entries that are not purged.
fn write_old(dir: &Path) -> Vec<LogEntry> {
    let entries: Vec<_> =
        (0..9).map(|index| entry(index, 3, if index == 5 { 120_000 } else { 90 })).collect();

    let store = SledStore::open(dir).unwrap();
    let put = |name: &str, record: &[u8]| {
        store.db.insert([&b"\0"[..], name.as_bytes()].concat(), seal(name, record)).unwrap();
    };
    store.db.insert(b"", &3u64.to_le_bytes()).unwrap();
    put("format", &4u32.to_le_bytes());
    put("node", b"node");
    put("needs", b"much");
    put("vote", b"old vote");
    put("purged", &[&1u64.to_le_bytes()[..], b"marker"].concat());

    let packed = |range: &[LogEntry]| -> Vec<u8> {
        range.iter().flat_map(|entry| header(entry, 0, &entry.bytes)).collect()
    };
    let tree = store.db.open_tree(key(0, 0)).unwrap();
    tree.insert(key(0, 0), attach(&packed(&entries[..5]), None)).unwrap();
    let tree = store.db.open_tree(key(5, 1)).unwrap();
    for (bytes, part) in entries[5].bytes.chunks(PART_BYTES).zip(1..) {
        tree.insert(key(5, part), attach(&header(&entries[5], part, bytes), None)).unwrap();
    }

    let changes = [("vote", &b"vote"[..]), ("committed", &b"committed"[..])];
    let last = attach(&packed(&entries[6..]), Some((7, &changes[..])));
    tree.insert(key(6, 0), last).unwrap();

    store.sync().unwrap();
    mark(dir, 7);
    entries[2..].to_vec()
}

fn mark(dir: &Path, commits: u64) {
    let commits = commits.to_le_bytes();
    fs::write(dir.join("mark"), [&commits[..], &crc32fast::hash(&commits).to_le_bytes()].concat())
        .unwrap();
}

fn expected() -> Recovered {
    let records = [
        (LogRecord::Identity, Bytes::from("node")),
        (LogRecord::Requirement, Bytes::from("much")),
        (LogRecord::Vote, Bytes::from("vote")),
        (LogRecord::Committed, Bytes::from("committed")),
    ];
    Recovered {
        records: records.into(),
        purged: Some((1, Bytes::from("marker"))),
        bounds: Some((2, 8)),
    }
}

#[track_caller]
fn assert_opens_intact(dir: &Path, entries: &[LogEntry]) {
    let (log, recovered) = Log::open(open_files(dir)).unwrap();
    assert_eq!(recovered, expected());
    assert_eq!(read_all(&log), entries);
}

#[test]
fn an_old_store_is_migrated_and_then_locks_out_old_versions() {
    let dir = tempfile::tempdir().unwrap();
    let entries = write_old(dir.path());

    assert_opens_intact(dir.path(), &entries);
    assert_opens_intact(dir.path(), &entries);
    for leftover in ["log.new", "small"] {
        assert!(!dir.path().join(leftover).exists(), "{leftover}");
    }

    // Old versions read this record first. Only a note with a higher commit count could override
    // it.
    let store = SledStore::open(dir.path()).unwrap();
    assert_eq!(store.db.get(b"\0format").unwrap().unwrap(), seal("format", &5u32.to_le_bytes()));
    assert_eq!(store.db.get(b"").unwrap().unwrap(), [255u8; 8]);
    assert!(store.series().unwrap().is_empty());
    drop(store);

    // A log that has disappeared must not be mistaken for a new store.
    fs::remove_dir_all(dir.path().join("log")).unwrap();
    for err in [LogFiles::open(dir.path()).err(), inspect_log(dir.path()).err()] {
        let err = err.unwrap();
        assert!(is_damaged(&err), "{err}");
    }
}

#[test]
fn a_power_cut_during_the_migration_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let entries = write_old(dir.path());

    // The power fails before the old store is stamped with the new format.
    fs::create_dir(dir.path().join("log.new")).unwrap();
    fs::write(dir.path().join("log.new/1"), "half").unwrap();
    assert_opens_intact(dir.path(), &entries);

    // The power fails before the new log is renamed, after the old log was removed.
    fs::rename(dir.path().join("log"), dir.path().join("log.new")).unwrap();
    assert_opens_intact(dir.path(), &entries);

    // The same, but with the old log still in place.
    let other = tempfile::tempdir().unwrap();
    write_old(other.path());
    fs::rename(dir.path().join("log"), other.path().join("log.new")).unwrap();
    let store = SledStore::open(other.path()).unwrap();
    store.db.insert(b"", &u64::MAX.to_le_bytes()).unwrap();
    store.db.insert(b"\0format", seal("format", &5u32.to_le_bytes())).unwrap();
    store.sync().unwrap();
    drop(store);
    assert_eq!(Log::open(inspect_log(other.path()).unwrap()).unwrap().1, expected());
    assert_opens_intact(other.path(), &entries);
}

#[test]
fn inspecting_an_old_store_does_not_migrate_it() {
    let dir = tempfile::tempdir().unwrap();
    let entries = write_old(dir.path());
    for _ in 0..2 {
        let (log, recovered) = Log::open(inspect_log(dir.path()).unwrap()).unwrap();
        assert_eq!(recovered, expected());
        assert_eq!(read_all(&log), entries);
    }

    assert!(!dir.path().join("log").exists());
    let store = SledStore::open(dir.path()).unwrap();
    assert_eq!(store.db.get(b"\0format").unwrap().unwrap(), seal("format", &4u32.to_le_bytes()));
}

#[test]
fn an_old_store_that_has_lost_data_is_rejected() {
    type Corruption = fn(&Path, &SledStore);
    let cases: [(&str, Corruption); 6] = [
        ("a commit", |dir, _| mark(dir, 8)),
        ("entries", |_, store| assert!(store.db.drop_tree(key(0, 0)).unwrap())),
        ("a part of an entry", |_, store| {
            drop(store.db.open_tree(key(5, 1)).unwrap().remove(key(5, 2)).unwrap());
        }),
        ("a bit of a record", |_, store| drop(store.db.insert(b"\0node", b"12345678").unwrap())),
        ("its format", |_, store| drop(store.db.remove(b"\0format").unwrap())),
        ("its sense", |_, store| drop(store.db.insert(b"\0else", seal("else", b"")).unwrap())),
    ];

    for (what, corrupt) in cases {
        let dir = tempfile::tempdir().unwrap();
        write_old(dir.path());
        let store = SledStore::open(dir.path()).unwrap();
        corrupt(dir.path(), &store);
        store.sync().unwrap();
        drop(store);

        // Open twice, to check that the first rejection changed nothing.
        for _ in 0..2 {
            let err =
                LogFiles::open(dir.path()).err().unwrap_or_else(|| panic!("{what} is missing"));
            assert!(is_damaged(&err), "{what}: {err}");
            // On a full disk, a leftover would also stop the earlier version from running.
            assert!(!dir.path().join("log.new").exists(), "{what}: a partial new log remains");
        }
    }
}

#[test]
fn a_store_that_is_not_sled_says_what_to_do() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("conf"), [7u8; 64]).unwrap();
    fs::write(dir.path().join("db"), [7u8; 4096]).unwrap();

    let err = LogFiles::open(dir.path()).err().unwrap().to_string();
    assert!(
        err.contains("join under a new node id") && err.contains(dir.path().to_str().unwrap()),
        "{err}"
    );
}

#[test]
fn an_unfinished_sled_index_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let entries = write_old(dir.path());

    // Use sled's naming scheme, with one index that is newer than any other.
    for (name, bytes) in
        [("snap.00000000FFFFFFFF.generating", &b""[..]), ("snap.1.generating", b"half")]
    {
        fs::write(dir.path().join(name), bytes).unwrap();
    }
    assert_opens_intact(dir.path(), &entries);
}
