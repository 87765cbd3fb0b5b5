//! Tests of write ordering: when entries become readable, what a crash can leave of the vote, the
//! log and the commit index, and how much one read returns.

use std::sync::Arc;

use futures::{FutureExt, StreamExt};
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;
use proptest::prelude::*;

use roost_core::limits::{APPEND_BYTES_MAX, WAL_COMMIT_BYTES_MAX};

use super::{Store, append, entry, log_id, vote};
use crate::raft::log_store::MESSAGE_BYTES_MAX;
use crate::storage::{Log, MemoryDisk, MemoryDisks, SnapshotStore, WalWriter, wal};

/// Returns a store whose writer only runs when the test steps it.
fn manual_store(disk: &MemoryDisk) -> (Store, WalWriter) {
    let (log, recovered) = Log::open(Arc::new(disk.clone())).unwrap();
    let (handle, writer) = wal(log, Box::new(|| 0), Box::new(|| ()));
    let open_snapshots = |current| SnapshotStore::in_memory(MemoryDisks::new(), current).unwrap();
    (Store::from_wal(handle, recovered, open_snapshots), writer)
}

/// Returns what a node would recover from `disk` right now: the term of its vote, its last log
/// index and its commit index.
async fn recover(disk: &MemoryDisk) -> (u64, Option<u64>, Option<u64>) {
    let (mut store, _writer) = manual_store(disk);
    let vote = store.log.read_vote().await.unwrap();
    let last = store.log.get_log_state().await.unwrap().last_log_id;
    let committed = store.log.read_committed().await.unwrap();
    (
        vote.map_or(0, |vote| vote.leader_id.term),
        last.map(|id| id.index),
        committed.map(|id| id.index),
    )
}

#[tokio::test]
async fn an_entry_is_readable_before_it_is_durable_and_acknowledged_only_then() {
    let disk = MemoryDisk::new();
    let (mut store, mut writer) = manual_store(&disk);
    let mut reader = store.log.get_log_reader().await;

    let mut durable = append(&mut store.log, vec![entry(1, 0, 10), entry(1, 1, 10)]).await;
    let read = reader.try_get_log_entries(0..9).await.unwrap();
    assert_eq!(read, [entry(1, 0, 10), entry(1, 1, 10)]);
    assert!((&mut durable).now_or_never().is_none(), "nothing has been written yet");
    assert_eq!(recover(&disk).await.1, None);

    assert!(writer.step());
    durable.now_or_never().expect("it is acknowledged").unwrap().unwrap();
    assert_eq!(recover(&disk).await.1, Some(1));
}

#[tokio::test]
async fn a_vote_is_ordered_after_earlier_entries_and_only_readable_once_durable() {
    let disk = MemoryDisk::new();
    let (mut store, mut writer) = manual_store(&disk);

    // This entry is too large to share a commit with the vote.
    let _durable = append(&mut store.log, vec![entry(1, 0, WAL_COMMIT_BYTES_MAX)]).await;
    let mut reader = store.log.get_log_reader().await;
    let new_vote = vote(2);
    let mut saving = Box::pin(store.log.save_vote(&new_vote));
    assert!((&mut saving).now_or_never().is_none());
    assert_eq!(reader.read_vote().await.unwrap(), None);

    assert!(writer.step());
    assert_eq!(recover(&disk).await, (0, Some(0), None), "only the entry is recovered");
    assert!((&mut saving).now_or_never().is_none(), "a vote is not granted until it is durable");

    assert!(writer.step());
    saving.now_or_never().expect("it is saved").unwrap();
    assert_eq!(reader.read_vote().await.unwrap(), Some(vote(2)));
    assert_eq!(recover(&disk).await, (2, Some(0), None));
}

#[derive(Clone, Debug)]
enum Step {
    Append(usize),
    Vote,
    Commit,
    Truncate,
    Write,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => (1..4usize).prop_map(Step::Append),
        1 => Just(Step::Vote),
        2 => Just(Step::Commit),
        1 => Just(Step::Truncate),
        3 => Just(Step::Write),
    ];
    proptest::collection::vec(step, 1..40)
}

/// The term of the vote, the number of entries in the log, and the number of committed entries.
type DurableState = (u64, u64, u64);

/// Runs `steps` and cuts the power. Checks that the recovered state is one that existed, and is no
/// older than the last acknowledged one.
async fn check_power_cut(steps: Vec<Step>, kept: usize) {
    let disk = MemoryDisk::new();
    let (mut store, mut writer) = manual_store(&disk);
    let mut states: Vec<DurableState> = vec![(0, 0, 0)];
    let mut acknowledged = 0;

    for step in steps {
        let (mut term, mut len, mut committed) = states[states.len() - 1];
        match step {
            Step::Append(count) => {
                let new = (len..len + count as u64).map(|index| entry(1, index, 100)).collect();
                drop(append(&mut store.log, new).await);
                len += count as u64;
            }
            Step::Vote => {
                term += 1;
                assert!(store.log.save_vote(&vote(term)).now_or_never().is_none());
            }
            Step::Commit if len > 0 => {
                committed = len;
                store.log.save_committed(Some(log_id(1, len - 1))).await.unwrap();
            }
            Step::Truncate if len > committed => {
                len = committed;
                let last = len.checked_sub(1).map(|index| log_id(1, index));
                assert!(store.log.truncate_after(last).now_or_never().is_none());
            }
            Step::Commit | Step::Truncate => continue,
            Step::Write => {
                writer.step();
                acknowledged = states.len() - 1;
                continue;
            }
        }
        states.push((term, len, committed));
    }

    drop((store, writer));
    disk.crash(kept);
    let (term, last, committed) = recover(&disk).await;
    let len = last.map_or(0, |index| index + 1);
    assert!(
        committed.is_none_or(|index| index < len),
        "committed {committed:?}, log ends at {last:?}"
    );

    let matches_recovered = |&(old_term, old_len, old_committed): &DurableState| {
        // The latest commit index may be lost, in which case an earlier one is recovered.
        (old_term, old_len) == (term, len) && committed.is_none_or(|index| index < old_committed)
    };
    assert!(
        states[acknowledged..].iter().any(matches_recovered),
        "found {:?} after {:?}",
        (term, len, committed),
        &states[acknowledged..]
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_power_cut_leaves_a_prefix_that_contains_every_committed_entry(
        steps in steps(),
        kept in 0..4usize,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(check_power_cut(steps, kept));
    }
}

#[tokio::test]
async fn a_replication_read_is_bounded_in_bytes_but_returns_at_least_one_entry() {
    let mut store = Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new());
    let mut entries: Vec<_> =
        (0..5).map(|index| entry(1, index, MESSAGE_BYTES_MAX / 2 - 100)).collect();
    entries.push(entry(1, 5, MESSAGE_BYTES_MAX + 1));
    append(&mut store.log, entries.clone()).await.await.unwrap().unwrap();

    assert_eq!(store.log.limited_get_log_entries(0, 6).await.unwrap(), entries[..2]);
    assert_eq!(store.log.limited_get_log_entries(4, 6).await.unwrap(), entries[4..5]);
    assert_eq!(store.log.limited_get_log_entries(5, 6).await.unwrap(), entries[5..]);
    assert_eq!(store.log.limited_get_log_entries(1, 2).await.unwrap(), entries[1..2]);
}

#[tokio::test]
async fn an_entry_stream_spans_many_reads_and_ends_with_the_log() {
    let mut store = Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new());
    let entries: Vec<_> = (0..7).map(|index| entry(1, index, APPEND_BYTES_MAX / 3)).collect();
    append(&mut store.log, entries.clone()).await.await.unwrap().unwrap();

    let all: Vec<_> = store.log.entries_stream(0..7).await.map(Result::unwrap).collect().await;
    assert_eq!(all, entries);
    let some: Vec<_> = store.log.entries_stream(2..=4).await.map(Result::unwrap).collect().await;
    assert_eq!(some, entries[2..5]);
    let beyond: Vec<_> = store.log.entries_stream(5..).await.map(Result::unwrap).collect().await;
    assert_eq!(beyond, entries[5..]);
}
