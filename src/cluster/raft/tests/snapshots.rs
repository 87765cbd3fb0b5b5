//! Tests of snapshot transfer between nodes, including failures along the way.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use roost_core::tree::{SnapshotWriter, Tree};
use roost_net::clock::Clock;
use roost_net::testing::PollDeadline;

use super::{Store, create_entry, log_id, vote};
use crate::peer::{
    CallKind, Handler, Hello, MemoryLinks, Net, NodeIdentity, Peer, Secret, StreamReceiver,
    StreamSender, serve,
};
use crate::raft::snapshot::{Meta, load};
use crate::raft::typ::{Snapshot, SnapshotMeta, StoredMembership};
use crate::raft::wire;
use crate::raft::{Consensus, Dial, Options, Snapshots, receive_snapshot};
use crate::storage::{LogFiles, MemoryDisk, MemoryDisks, SnapshotStore};

const ENTRIES: u64 = 40;

/// Applies enough entries for a snapshot of several chunks.
async fn fill(store: &mut Store) {
    store.apply((0..ENTRIES).map(|index| create_entry(index, 10_000)).collect()).await;
}

async fn build(store: &mut Store) -> Snapshot {
    store.machine.get_snapshot_builder().await.build_snapshot().await.unwrap()
}

#[tokio::test]
async fn a_snapshot_that_cannot_be_published_is_reported_as_failed() {
    let mut store = Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new());
    store.apply(vec![create_entry(0, 1)]).await;
    store.wal.fail("the disk has gone".to_owned());

    assert!(store.machine.get_snapshot_builder().await.build_snapshot().await.is_err());
    let stats = store.snapshots.stats();
    assert!(!stats.is_building && stats.failure.is_some(), "{stats:?}");
}

#[tokio::test]
async fn an_installed_snapshot_has_the_same_state_even_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        let disk = LogFiles::open(&dir.path().join("raft")).unwrap();
        let open_snapshots =
            |generation| SnapshotStore::open(&dir.path().join("snap"), generation).unwrap();
        Store::open(Arc::new(disk), open_snapshots)
    };

    let mut source = Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new());
    fill(&mut source).await;
    let digest = source.sink.tree.lock().digest();
    let built = build(&mut source).await;
    assert_eq!(built.meta.last_log_id, Some(log_id(1, ENTRIES - 1)));

    let mut target = open();
    target.apply(vec![create_entry(0, 1)]).await;
    target.machine.install_snapshot(&built.meta, built.snapshot).await.unwrap();
    assert_eq!(target.sink.tree.lock().digest(), digest);
    assert_eq!(target.machine.applied_state().await.unwrap().0, built.meta.last_log_id);

    // The target's earlier state is gone, and later entries apply on top of the snapshot.
    source.apply(vec![create_entry(ENTRIES, 1)]).await;
    target.apply(vec![create_entry(ENTRIES, 1)]).await;
    assert_eq!(target.sink.tree.lock().digest(), source.sink.tree.lock().digest());

    target.wal.close();
    drop(target);
    let mut reopened = open();
    let current = reopened.machine.get_current_snapshot().await.unwrap().expect("it was stored");
    assert_eq!(current.meta, built.meta);
    reopened.machine.install_snapshot(&current.meta, current.snapshot).await.unwrap();
    assert_eq!(reopened.sink.tree.lock().digest(), digest);
}

#[tokio::test]
async fn a_snapshot_excludes_entries_applied_after_it_started() {
    let mut store = Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new());
    fill(&mut store).await;
    let digest = store.sink.tree.lock().digest();

    let mut builder = store.machine.get_snapshot_builder().await;
    store.apply(vec![create_entry(ENTRIES, 1)]).await;
    let built = builder.build_snapshot().await.unwrap();
    assert_eq!(built.meta.last_log_id, Some(log_id(1, ENTRIES - 1)));

    store.machine.install_snapshot(&built.meta, built.snapshot).await.unwrap();
    assert_eq!(store.sink.tree.lock().digest(), digest);
}

/// A handler that receives snapshots and reports the result of each.
struct SnapshotReceiver {
    snapshots: Arc<Snapshots>,
    consensus: Consensus,
    outcomes: mpsc::UnboundedSender<Result<(), String>>,
}

impl Handler for SnapshotReceiver {
    fn call(&self, _: &Hello, _: CallKind, _: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        std::future::ready(Err("only snapshots".to_owned())).boxed()
    }

    fn stream(
        &self,
        _: &Hello,
        _: CallKind,
        sender: StreamSender,
        receiver: StreamReceiver,
    ) -> BoxFuture<'static, ()> {
        let snapshots = self.snapshots.clone();
        let consensus = self.consensus.clone();
        let outcomes = self.outcomes.clone();
        async move {
            // The test may have finished already.
            drop(outcomes.send(receive_snapshot(&snapshots, &consensus, sender, receiver).await));
        }
        .boxed()
    }
}

/// Node 2, which receives snapshots, and node 1's connection to it.
struct TestBed {
    links: MemoryLinks,
    disks: MemoryDisks,
    snapshots: Arc<Snapshots>,
    sink: Arc<super::RecordingSink>,
    outcomes: mpsc::UnboundedReceiver<Result<(), String>>,
    peer: Peer,
    stop: CancellationToken,
}

impl TestBed {
    async fn new() -> TestBed {
        let links = MemoryLinks::default();
        let disks = MemoryDisks::new();
        let stop = CancellationToken::new();
        let identity = |node| NodeIdentity::new(node, 7, Secret::new(b"a secret of tests"));
        let store = Store::in_memory(&MemoryDisk::new(), &disks);
        let Store { log, snapshots, machine, sink: seen, .. } = store;

        let net = links.at("2:1");
        let token = stop.clone();
        let dial: Dial = Arc::new(move |node, addr| {
            Peer::new(Arc::new(net.clone()), identity(2), node, addr, None, &token)
        });
        let options = Options::default();
        let clock = Clock::system();
        let starting = Consensus::start(2, &options, clock, log, machine, dial);
        let consensus = starting.await.unwrap();

        let (sender, outcomes) = mpsc::unbounded_channel();
        let handler =
            SnapshotReceiver { snapshots: snapshots.clone(), consensus, outcomes: sender };
        let acceptor = links.at("2:1").listen("2:1").await.unwrap();
        let serving = serve(acceptor, identity(2), Arc::new(handler), stop.clone());
        tokio::spawn(serving);

        let peer = Peer::new(Arc::new(links.at("1:1")), identity(1), 2, "2:1", None, &stop);
        TestBed { links, disks, snapshots, sink: seen, outcomes, peer, stop }
    }

    /// Sends a snapshot like a leader would, after letting `corrupt` modify the stream's items.
    async fn send(
        &self,
        vote_term: u64,
        meta: &SnapshotMeta,
        corrupt: impl FnOnce(&mut Vec<Bytes>),
    ) {
        let mut items = vec![header(vote_term, meta)];
        let mut writer = SnapshotWriter::new(sample().await.0);
        while let Some(chunk) = writer.next_chunk() {
            items.push(chunk.into());
        }
        assert!(items.len() > 4, "{} pieces", items.len());
        items.push(Bytes::new());
        corrupt(&mut items);

        let (sender, mut receiver) = self.peer.open_stream(CallKind::Snapshot).await.unwrap();
        for item in items {
            // The receiver may have rejected the snapshot already.
            if sender.send(item).await.is_err() {
                break;
            }
        }
        drop(sender);
        while let Some(Ok(_)) = receiver.next().await {}
    }

    async fn outcome(&mut self) -> Result<(), String> {
        self.outcomes.recv().await.unwrap()
    }
}

impl Drop for TestBed {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn header(vote_term: u64, meta: &SnapshotMeta) -> Bytes {
    let mut vote = vote(vote_term);
    vote.committed = true;
    wire::encode(&(vote, Meta::from_openraft(meta)))
}

/// Loads the current snapshot from a freshly opened `store`.
fn read_back(store: &SnapshotStore, snapshots: &Arc<Snapshots>) -> Tree {
    let current = snapshots.current().unwrap().unwrap().snapshot.stored.unwrap();
    load(&store.pin(current.pointer).unwrap()).unwrap()
}

/// Returns a sample state and its snapshot metadata.
async fn sample() -> (Tree, SnapshotMeta) {
    let mut source = Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new());
    fill(&mut source).await;
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(1, ENTRIES - 1)),
        last_membership: StoredMembership::default(),
    };
    let tree = source.sink.tree.lock().clone();
    (tree, meta)
}

#[tokio::test]
async fn a_received_snapshot_is_installed_and_stored() {
    let mut bed = TestBed::new().await;
    let (tree, meta) = sample().await;
    bed.send(1, &meta, |_| ()).await;
    assert_eq!(bed.outcome().await, Ok(()));
    assert_eq!(bed.sink.tree.lock().digest(), tree.digest());
    assert_eq!(bed.snapshots.current().unwrap().unwrap().meta, meta);

    let reopened = SnapshotStore::in_memory(bed.disks.clone(), Some(1)).unwrap();
    assert_eq!(read_back(&reopened, &bed.snapshots).digest(), tree.digest());
}

#[tokio::test]
async fn a_damaged_or_partial_snapshot_is_rejected_and_leaves_nothing_behind() {
    type Corruption = fn(&mut Vec<Bytes>);
    let flip = |bytes: &Bytes| {
        let mut bytes = bytes.to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        Bytes::from(bytes)
    };
    let cases: [(&str, Corruption); 7] = [
        ("no header", |items| items.clear()),
        ("a header that is none", |items| items[0] = Bytes::from_static(b"what?")),
        ("a header alone", |items| items.truncate(1)),
        ("an end that is missing", |items| drop(items.pop())),
        ("the last piece missing", |items| drop(items.remove(items.len() - 2))),
        ("a piece missing", |items| drop(items.remove(2))),
        ("a piece twice", |items| items.insert(2, items[2].clone())),
    ];

    let mut bed = TestBed::new().await;
    let (_, meta) = sample().await;
    for (what, corrupt) in cases {
        bed.send(1, &meta, corrupt).await;
        assert!(bed.outcome().await.is_err(), "{what}");
        assert!(bed.disks.generations().is_empty(), "{what}");
    }

    bed.send(1, &meta, |items| items[2] = flip(&items[2])).await;
    assert!(bed.outcome().await.is_err(), "a flipped bit");
    assert!(bed.disks.generations().is_empty());
    assert!(bed.snapshots.current().unwrap().is_none());
    assert_eq!(bed.sink.tree.lock().digest(), Tree::new().digest());

    bed.send(1, &meta, |_| ()).await;
    assert_eq!(bed.outcome().await, Ok(()), "a valid one is still accepted after all of these");
}

#[tokio::test]
async fn a_snapshot_whose_sender_is_cut_off_leaves_nothing_behind() {
    let mut bed = TestBed::new().await;
    let (tree, meta) = sample().await;

    let (sender, _receiver) = bed.peer.open_stream(CallKind::Snapshot).await.unwrap();
    sender.send(header(1, &meta)).await.unwrap();
    let mut writer = SnapshotWriter::new(tree);
    sender.send(writer.next_chunk().unwrap().into()).await.unwrap();
    let deadline = PollDeadline::start();
    while bed.disks.generations().is_empty() {
        deadline.check();
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    bed.links.set_link("1:1", "2:1", false);
    assert!(bed.outcome().await.is_err());
    assert!(bed.disks.generations().is_empty());
}

#[tokio::test]
async fn an_outdated_snapshot_leaves_nothing_behind() {
    let mut bed = TestBed::new().await;
    let (_, meta) = sample().await;
    bed.send(5, &meta, |_| ()).await;
    assert_eq!(bed.outcome().await, Ok(()));
    let kept = bed.disks.generations();

    // Send it from a leader of an earlier term, and then again in the current term.
    for term in [4, 5] {
        bed.send(term, &meta, |_| ()).await;
        assert_eq!(bed.outcome().await, Ok(()), "a response is sent");
        assert_eq!(bed.disks.generations(), kept, "term {term}");
    }

    assert_eq!(bed.snapshots.current().unwrap().unwrap().meta, meta);
    let reopened = SnapshotStore::in_memory(bed.disks.clone(), Some(kept[0])).unwrap();
    read_back(&reopened, &bed.snapshots);
}

#[tokio::test]
async fn a_local_snapshot_that_finishes_late_does_not_replace_a_newer_one() {
    let disk = MemoryDisk::new();
    let disks = MemoryDisks::new();
    let mut source = Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new());
    fill(&mut source).await;
    let newer = build(&mut source).await;

    let mut store = Store::in_memory(&disk, &disks);
    store.apply((0..3).map(|index| create_entry(index, 10)).collect()).await;
    let mut builder = store.machine.get_snapshot_builder().await;
    store.machine.install_snapshot(&newer.meta, newer.snapshot).await.unwrap();

    // The builder reports the current snapshot to Raft instead of its own.
    assert_eq!(builder.build_snapshot().await.unwrap().meta, newer.meta);
    assert_eq!(disks.generations().len(), 1);

    store.wal.close();
    drop((store, builder));
    let current = Store::in_memory(&disk, &disks).snapshots.current().unwrap().unwrap();
    assert_eq!(current.meta, newer.meta);
}

#[tokio::test]
async fn a_received_snapshot_survives_a_concurrent_local_one() {
    let (tree, meta) = sample().await;
    let disks = MemoryDisks::new();
    let mut store = Store::in_memory(&MemoryDisk::new(), &disks);
    store.apply((0..3).map(|index| create_entry(index, 10)).collect()).await;

    let stored = store.snapshots.write(tree.clone(), &Meta::from_openraft(&meta)).unwrap();
    let received = store.snapshots.data(Some(stored), Some(tree.clone()));
    build(&mut store).await;
    store.machine.install_snapshot(&meta, received).await.unwrap();

    let reopened = SnapshotStore::in_memory(disks, Some(2)).unwrap();
    assert_eq!(read_back(&reopened, &store.snapshots).digest(), tree.digest());
}

#[tokio::test]
async fn a_node_without_disk_space_keeps_its_previous_snapshot() {
    let disks = MemoryDisks::new();
    let mut store = Store::in_memory(&MemoryDisk::new(), &disks);
    fill(&mut store).await;

    disks.set_free_bytes(Some(1_000));
    assert_eq!(build(&mut store).await.meta, SnapshotMeta::default());
    assert!(store.snapshots.current().unwrap().is_none() && disks.generations().is_empty());

    disks.set_free_bytes(None);
    let first = build(&mut store).await;
    assert_eq!(
        (first.meta.last_log_id, store.snapshots.stats().failure),
        (Some(log_id(1, 39)), None)
    );

    store.apply(vec![create_entry(ENTRIES, 1)]).await;
    disks.set_free_bytes(Some(0));
    assert_eq!(build(&mut store).await.meta, first.meta);
    let failure = store.snapshots.stats().failure.unwrap();
    assert!(failure.contains("0 MiB are free, but"), "{failure}");
}
