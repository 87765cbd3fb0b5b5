use std::io;

use bytes::Bytes;

use roost_core::limits::LOG_ROOM_BYTES;

use super::super::snapshot::SnapshotDisk;
use super::super::{MemoryDisks, SnapshotPointer, SnapshotStore, StoredSnapshot};
use super::is_damaged;

/// Returns chunks of awkward sizes, some compressible and some not.
fn sample_chunks(seed: u64) -> Vec<Vec<u8>> {
    let noise = |len: usize| {
        let mut state = seed | 1;
        let next = move || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state as u8
        };
        std::iter::repeat_with(next).take(len).collect::<Vec<u8>>()
    };

    vec![
        vec![],
        noise(1),
        noise(49_000),
        noise(48 << 10),
        vec![7; 1 << 20],
        noise(1 << 20),
        noise(10),
    ]
}

fn write_and_hold(store: &SnapshotStore, generation: u64) -> StoredSnapshot {
    let mut writer = store.begin(generation, 0).unwrap();
    for chunk in sample_chunks(generation) {
        writer.push(&chunk).unwrap();
    }
    writer.finish(Bytes::from("meta")).unwrap()
}

fn write(store: &SnapshotStore, generation: u64) -> SnapshotPointer {
    write_and_hold(store, generation).pointer
}

fn read(store: &SnapshotStore, pointer: &SnapshotPointer) -> io::Result<Vec<Vec<u8>>> {
    let mut reader = store.pin(pointer.clone())?.read()?;
    std::iter::from_fn(|| reader.next_chunk().transpose()).collect()
}

/// Runs `test` both in memory and on disk. Its argument reopens the store, given the current
/// generation.
fn on_both(test: impl Fn(&dyn Fn(Option<u64>) -> SnapshotStore)) {
    let disks = MemoryDisks::new();
    test(&|current| SnapshotStore::in_memory(disks.clone(), current).unwrap());
    let dir = tempfile::tempdir().unwrap();
    test(&|current| SnapshotStore::open(&dir.path().join("snap"), current).unwrap());
}

#[test]
fn a_snapshot_is_read_back_in_chunks_even_after_a_reopen() {
    on_both(|reopen| {
        let store = reopen(None);
        let pointer = write(&store, 3);
        assert_eq!((pointer.generation, pointer.meta.as_ref()), (3, b"meta".as_ref()));
        assert_eq!(read(&store, &pointer).unwrap(), sample_chunks(3));
        drop(store);
        assert_eq!(read(&reopen(Some(3)), &pointer).unwrap(), sample_chunks(3));
    });
}

#[test]
fn an_empty_snapshot_has_no_chunks() {
    on_both(|reopen| {
        let store = reopen(None);
        let pointer = store.begin(1, 0).unwrap().finish(Bytes::new()).unwrap().pointer;
        assert_eq!(read(&store, &pointer).unwrap(), Vec::<Vec<u8>>::new());
    });
}

#[test]
fn later_generations_are_removed_on_open_and_earlier_ones_on_cleanup() {
    on_both(|reopen| {
        let store = reopen(None);
        let pointers: Vec<_> = (1..=3).map(|generation| write(&store, generation)).collect();
        drop(store);

        let store = reopen(Some(2));
        assert_eq!(read(&store, &pointers[0]).unwrap(), sample_chunks(1));
        assert!(read(&store, &pointers[2]).is_err_and(|err| is_damaged(&err)));

        let current = store.pin(pointers[1].clone()).unwrap();
        store.remove_unused().unwrap();
        assert!(read(&store, &pointers[0]).is_err_and(|err| is_damaged(&err)));
        assert_eq!(read(&store, &current.pointer).unwrap(), sample_chunks(2));
        assert!(store.pin(pointers[2].clone()).is_err_and(|err| is_damaged(&err)));
    });
}

#[test]
fn an_unfinished_snapshot_leaves_nothing() {
    on_both(|reopen| {
        let store = reopen(None);
        let mut writer = store.begin(1, 0).unwrap();
        writer.push(&[1; 100]).unwrap();
        drop(writer);

        let pointer = SnapshotPointer { generation: 1, chunks: 1, ..Default::default() };
        assert!(read(&store, &pointer).is_err_and(|err| is_damaged(&err)));

        let pointer = write(&store, 1);
        assert_eq!(read(&store, &pointer).unwrap(), sample_chunks(1));
    });
}

#[test]
fn a_snapshot_in_use_is_neither_removed_nor_replaced() {
    on_both(|reopen| {
        let store = reopen(None);
        let pointer = write(&store, 1);
        let mut reader = store.pin(pointer.clone()).unwrap().read().unwrap();
        let mut writer = store.begin(2, 0).unwrap();

        store.remove_unused().unwrap();
        let err = store.begin(1, 0).err().unwrap();
        assert_eq!(err.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(reader.next_chunk().unwrap(), Some(vec![]));

        writer.push(&[1]).unwrap();
        let second = writer.finish(Bytes::new()).unwrap();

        drop(reader);
        store.remove_unused().unwrap();
        assert_eq!(read(&store, &second.pointer).unwrap(), [[1]]);
        assert!(read(&store, &pointer).is_err_and(|err| is_damaged(&err)));
    });
}

#[test]
fn a_finished_snapshot_stays_as_long_as_it_is_held() {
    on_both(|reopen| {
        let store = reopen(None);
        let (received, _) = (write_and_hold(&store, 1), write(&store, 2));
        let built = write_and_hold(&store, 3);
        store.remove_unused().unwrap();
        assert_eq!(read(&store, &received.pointer).unwrap(), sample_chunks(1));
        assert_eq!(read(&store, &built.pointer).unwrap(), sample_chunks(3));

        let pointer = received.pointer.clone();
        drop(received);
        store.remove_unused().unwrap();
        assert!(read(&store, &pointer).is_err());
        assert_eq!(read(&store, &built.pointer).unwrap(), sample_chunks(3));
    });
}

#[test]
fn a_pointer_that_does_not_match_the_content_is_detected() {
    on_both(|reopen| {
        let store = reopen(None);
        let pointer = write(&store, 1);
        let wrong = [
            SnapshotPointer { crc: pointer.crc ^ 1, ..pointer.clone() },
            SnapshotPointer { chunks: pointer.chunks - 1, ..pointer.clone() },
            SnapshotPointer { chunks: pointer.chunks + 1, ..pointer.clone() },
        ];
        for wrong in wrong {
            assert!(read(&store, &wrong).is_err_and(|err| is_damaged(&err)));
        }
    });
}

#[test]
fn a_flipped_bit_in_a_snapshot_is_found() {
    let disks = MemoryDisks::new();
    let store = SnapshotStore::in_memory(disks.clone(), None).unwrap();
    let pointer = write(&store, 1);
    let values = disks.open(1).unwrap();
    let (_, value) = values.read().unwrap().nth(2).unwrap().unwrap();

    for offset in [0, 4, 5, 30_000] {
        let mut bad = value.to_vec();
        bad[offset] ^= 1;
        values.put(2, bad).unwrap();
        let err = read(&store, &pointer).unwrap_err();
        assert!(err.to_string().contains("snapshot 1 chunk 2"), "{err}");
        values.put(2, value.to_vec()).unwrap();
    }

    read(&store, &pointer).unwrap();
}

#[test]
fn a_finished_snapshot_survives_a_crash() {
    let disks = MemoryDisks::new();
    let store = SnapshotStore::in_memory(disks.clone(), None).unwrap();
    let pointer = write(&store, 1);
    disks.crash(0);
    assert_eq!(read(&store, &pointer).unwrap(), sample_chunks(1));
}

#[test]
fn a_snapshot_leaves_space_for_the_log() {
    let disks = MemoryDisks::new();
    let store = SnapshotStore::in_memory(disks.clone(), None).unwrap();
    for (free, largest) in [(200, 100), (3 * LOG_ROOM_BYTES, 2 * LOG_ROOM_BYTES)] {
        disks.set_free_bytes(Some(free));
        assert!(store.begin(1, largest).is_ok());
        assert_eq!(store.begin(1, largest + 1).err().unwrap().kind(), io::ErrorKind::StorageFull);
    }

    let mut writer = store.begin(1, 100).unwrap();
    writer.push(&[1; 100]).unwrap();

    // Something else uses up the space in the meantime.
    disks.set_free_bytes(Some(LOG_ROOM_BYTES));
    assert_eq!(writer.push(&[1]).unwrap_err().kind(), io::ErrorKind::StorageFull);
    drop(writer);
    assert!(disks.generations().is_empty());
}
