//! Tests of what roost relies on openraft for when messages are late or inconsistent.

use openraft::raft::AppendEntriesRequest;

use super::start::start;
use super::{Store, create_entry, encode_append, heartbeat, log_id};
use crate::storage::{MemoryDisk, MemoryDisks};

fn empty_store() -> Store {
    Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new())
}

#[tokio::test]
async fn a_commit_index_of_a_later_term_does_not_commit_the_entries_of_a_deposed_leader() {
    for (commit_term, expected) in [(1, Some(log_id(1, 0))), (2, None)] {
        let follower = start(empty_store()).await;
        let rpc = AppendEntriesRequest {
            entries: vec![create_entry(0, 1)],
            leader_commit: Some(log_id(commit_term, 0)),
            ..heartbeat(1, 2)
        };
        follower.serve_append(&encode_append(rpc)).await.unwrap();

        let committed = follower.raft.with_raft_state(|state| state.local_committed().copied());
        assert_eq!(committed.await.unwrap(), expected, "term {commit_term}");
        follower.shutdown().await;
    }
}
