//! Runs openraft's storage test suite, both in memory and on disk.

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use super::Store;
use crate::raft::{LogStore, StateMachine, TypeConfig};
use crate::storage::{LogFiles, MemoryDisk, MemoryDisks, SnapshotStore};

struct InMemory;

impl StoreBuilder<TypeConfig, LogStore, StateMachine> for InMemory {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<TypeConfig>> {
        let store = Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new());
        Ok(((), store.log, store.machine))
    }
}

struct OnDisk;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let disk = LogFiles::open(&dir.path().join("raft")).unwrap();
        let open_snapshots =
            |current| SnapshotStore::open(&dir.path().join("snap"), current).unwrap();
        let store = Store::open(Arc::new(disk), open_snapshots);
        Ok((dir, store.log, store.machine))
    }
}

#[tokio::test]
async fn the_openraft_suite_passes_in_memory() {
    Suite::test_all(InMemory).await.unwrap();
}

#[tokio::test]
async fn the_openraft_suite_passes_on_disk() {
    Suite::test_all(OnDisk).await.unwrap();
}
