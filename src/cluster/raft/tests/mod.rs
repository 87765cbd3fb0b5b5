//! Tests of the adapters: openraft's own suite, and what that does not cover.

mod order;
mod replication;
mod snapshots;
mod start;
mod suite;
mod terms;
mod threads;
mod votes;

use std::sync::Arc;

use bytes::Bytes;
use futures::stream;
use openraft::entry::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::OneshotReceiverOf;
use parking_lot::Mutex;

use roost_core::batch;
use roost_core::tree::Tree;
use roost_core::types::{
    CreateMode, Data, NodeId, Op, Outcome, SessionId, Txn, TxnTime, ZnodePath,
};
use roost_net::clock::Clock;

use super::typ::{EncodedBatch, Entry, LogId, TypeConfig, Vote};
use super::{ApplySink, LogStore, Snapshots, StateMachine, wire};
use crate::storage::{
    Disk, Log, MemoryDisk, MemoryDisks, Recovered, SnapshotStore, WalHandle, spawn_writer,
};

/// A sink that remembers the latest state.
#[derive(Default)]
struct RecordingSink {
    tree: Mutex<Tree>,
}

impl ApplySink for RecordingSink {
    fn applied(&self, _: u64, _: u64, tree: &Tree, _: Vec<(Txn, Outcome)>) {
        *self.tree.lock() = tree.clone();
    }

    fn restored(&self, _: Option<u64>, tree: &Tree) {
        *self.tree.lock() = tree.clone();
    }
}

/// A node's opened storage.
struct Store {
    wal: WalHandle,
    log: LogStore,
    snapshots: Arc<Snapshots>,
    machine: StateMachine,
    sink: Arc<RecordingSink>,
}

impl Store {
    fn open(
        disk: Arc<dyn Disk>,
        open_snapshots: impl FnOnce(Option<u64>) -> SnapshotStore,
    ) -> Store {
        let (log, recovered) = Log::open(disk).unwrap();
        let wal = spawn_writer(log, Box::new(|| 0)).unwrap();
        Store::from_wal(wal, recovered, open_snapshots)
    }

    fn from_wal(
        wal: WalHandle,
        recovered: Recovered,
        open_snapshots: impl FnOnce(Option<u64>) -> SnapshotStore,
    ) -> Store {
        let log = LogStore::new(wal.clone(), &recovered).unwrap();
        let snapshot = recovered.snapshot().unwrap();
        let store = open_snapshots(snapshot.as_ref().map(|pointer| pointer.generation));
        let snapshots = Snapshots::open(store, wal.clone(), snapshot, Clock::system());
        let snapshots = snapshots.unwrap();

        let seen = Arc::new(RecordingSink::default());
        let machine = StateMachine::new(snapshots.clone(), seen.clone(), Tree::new());
        Store { wal, log, snapshots, machine, sink: seen }
    }

    fn in_memory(disk: &MemoryDisk, disks: &MemoryDisks) -> Store {
        let disks = disks.clone();
        let open_snapshots = |current| SnapshotStore::in_memory(disks, current).unwrap();
        Store::open(Arc::new(disk.clone()), open_snapshots)
    }

    async fn apply(&mut self, entries: Vec<Entry>) {
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        self.machine.apply(stream::iter(entries)).await.unwrap();
    }
}

pub(super) fn log_id(term: u64, index: u64) -> LogId {
    openraft::testing::log_id::<TypeConfig>(term, 1, index)
}

/// Returns an entry with a payload of `bytes` bytes.
pub(super) fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    let payload = EntryPayload::Normal(EncodedBatch(vec![index as u8; bytes].into()));
    openraft::Entry { log_id: log_id(term, index), payload }
}

/// Returns an entry that creates a znode with `data_bytes` bytes of data.
fn create_entry(index: u64, data_bytes: usize) -> Entry {
    let op = Op::Create {
        parent: ZnodePath::root(),
        name: format!("z{index:05}"),
        data: Some(Data::new(&incompressible(index, data_bytes))),
        acl: Vec::new(),
        mode: CreateMode::Persistent,
    };
    batch_entry(index, &[Txn::new(SessionId::NONE, Vec::new(), op)])
}

fn batch_entry(index: u64, txns: &[Txn]) -> Entry {
    let txns: Vec<_> = txns.iter().map(|txn| Bytes::from(batch::encode_txn(txn))).collect();
    let payload = EntryPayload::Normal(EncodedBatch(batch::encode(TxnTime::default(), &txns)));
    openraft::Entry { log_id: log_id(1, index), payload }
}

fn incompressible(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };
    (0..len).map(|_| next()).collect()
}

fn vote(term: u64) -> Vote {
    Vote::new(term, 1)
}

fn heartbeat(term: u64, leader: NodeId) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new_committed(term, leader),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    }
}

/// Encodes `rpc` as the message of a leader that no quorum has acknowledged yet.
fn encode_append(rpc: AppendEntriesRequest<TypeConfig>) -> Bytes {
    wire::encode(&(None::<u64>, rpc))
}

/// Appends `entries` without waiting. The returned receiver completes once they are durable.
async fn append(
    log: &mut LogStore,
    entries: Vec<Entry>,
) -> OneshotReceiverOf<TypeConfig, std::io::Result<()>> {
    let (done, durable) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(done)).await.unwrap();
    durable
}
