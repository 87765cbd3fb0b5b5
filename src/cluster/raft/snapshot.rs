//! Writes, stores and installs snapshots of the tree. `transfer` sends them between nodes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::Membership;

use roost_core::codec;
use roost_core::tree::{Loader, SnapshotWriter, Tree};
use roost_core::types::{Feature, FeatureLevel, Member, NodeId, Requirement, Zxid};
use roost_net::clock::Clock;

use super::consensus::Consensus;
use super::log_store::{run_blocking_io, write_durably};
use super::typ::{LogId, Snapshot, SnapshotMeta, StoredMembership, Vote};
use super::wire;
use crate::blocking;
use crate::storage::{
    GenerationWriter, LogRecord, SnapshotPointer, SnapshotStore, StoredSnapshot, WalHandle, Write,
};
use crate::watchdog::WorkTracker;

/// The term and index of a cluster's initial state. The first leader is elected in the next term.
const INITIAL_LOG_ID: (u64, u64) = (1, 1);
/// A placeholder for the leader before the first election. No node has this id, so the voters are
/// free to elect any node.
pub(super) const NO_NODE: NodeId = 0;
/// The delay after each chunk when a node snapshots its own state. With 64 KiB chunks, this limits
/// the rate to 64 MiB/s.
const SNAPSHOT_CHUNK_DELAY: Duration = Duration::from_millis(1);

/// A snapshot's last log id and membership.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Meta {
    pub(super) last_log_id: Option<LogId>,
    pub(super) membership: StoredMembership,
}

impl Meta {
    pub(super) fn from_openraft(meta: &SnapshotMeta) -> Meta {
        Meta { last_log_id: meta.last_log_id, membership: meta.last_membership.clone() }
    }

    pub(super) fn decode(pointer: &SnapshotPointer) -> io::Result<Meta> {
        wire::decode(&pointer.meta).map_err(|reason| {
            invalid_data(format!("cannot decode the snapshot's record: {reason}"))
        })
    }

    pub(super) fn into_openraft(self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last_log_id, last_membership: self.membership }
    }
}

/// A complete snapshot on disk, with its tree if that is in memory.
#[derive(Clone)]
pub struct SnapshotData {
    owner: Arc<Snapshots>,
    /// `None` for the empty state before the first snapshot.
    pub(super) stored: Option<StoredSnapshot>,
    tree: Option<Tree>,
}

impl SnapshotData {
    /// Returns whether the cluster has `feature`, so that every member supports it.
    pub(super) fn has_feature(&self, feature: Feature) -> bool {
        self.owner.required_level.load(Ordering::Relaxed) >= feature.level()
    }
}

/// Statistics on the snapshots that this node has taken since it started.
#[derive(Clone, Debug, Default)]
pub struct SnapshotStats {
    /// Whether a snapshot is being written right now.
    pub is_building: bool,
    /// The number of snapshots taken.
    pub count: u64,
    /// Their total duration, in microseconds.
    pub us: u64,
    /// The zxid of the latest snapshot, and its completion time in milliseconds since the Unix
    /// epoch.
    pub last: Option<(Zxid, u64)>,
    /// Why the last attempt failed, if it did. The log keeps growing until an attempt succeeds.
    pub failure: Option<String>,
}

/// Manages the node's snapshots. A pointer in the log identifies the current one.
///
/// A node can be writing its own snapshot while it receives a newer one. The current snapshot is
/// only ever replaced by a newer one, because the log may already have been purged up to it.
pub struct Snapshots {
    store: SnapshotStore,
    wal: WalHandle,
    next_generation: AtomicU64,
    current: parking_lot::Mutex<Option<StoredSnapshot>>,
    /// Held while replacing the current snapshot and while deleting unused ones.
    publishing: tokio::sync::Mutex<()>,
    clock: Clock,
    /// The feature level that a binary must support to open the store.
    required_level: AtomicU32,
    stats: parking_lot::Mutex<SnapshotStats>,
    /// The snapshots that are arriving from the leader. Each chunk counts as progress.
    receiving: Arc<WorkTracker>,
    /// The writes to the store.
    writing: Arc<WorkTracker>,
    /// Holds the snapshots that the log may or may not point to, so that they are not deleted. A
    /// write that fails can still reach the disk. It also stops the node, which bounds this list.
    unconfirmed: parking_lot::Mutex<Vec<StoredSnapshot>>,
}

impl Snapshots {
    /// Opens the snapshots of a freshly opened store, and deletes all but the current one.
    ///
    /// `current` is the pointer from the log, which must already have made its first commit. Fails
    /// if the current snapshot is missing, or on an I/O error.
    pub fn open(
        store: SnapshotStore,
        wal: WalHandle,
        current: Option<SnapshotPointer>,
        clock: Clock,
    ) -> io::Result<Arc<Snapshots>> {
        let next = current.as_ref().map_or(1, |pointer| pointer.generation + 1);
        let current = current.map(|pointer| store.pin(pointer)).transpose()?;
        store.remove_unused()?;

        Ok(Arc::new(Snapshots {
            store,
            wal,
            next_generation: AtomicU64::new(next),
            current: parking_lot::Mutex::new(current),
            publishing: tokio::sync::Mutex::default(),
            clock,
            required_level: AtomicU32::new(0),
            stats: Default::default(),
            receiving: Arc::default(),
            writing: Arc::default(),
            unconfirmed: Default::default(),
        }))
    }

    /// Returns statistics on this node's own snapshots.
    pub fn stats(&self) -> SnapshotStats {
        self.stats.lock().clone()
    }

    /// Returns the path of a file of the current snapshot that has disappeared, if any.
    pub fn missing_file(&self) -> Option<String> {
        let current = self.current.lock().clone();
        current.and_then(|current| current.missing())
    }

    pub(crate) fn receiving(&self) -> &Arc<WorkTracker> {
        &self.receiving
    }

    pub(crate) fn writing(&self) -> Arc<WorkTracker> {
        self.writing.clone()
    }

    pub(crate) fn current_generation(&self) -> Option<u64> {
        self.current.lock().as_ref().map(|current| current.pointer.generation)
    }

    /// Returns how many bytes it takes to send the current snapshot.
    pub(super) fn current_bytes(&self) -> u64 {
        self.current.lock().as_ref().map_or(0, StoredSnapshot::bytes)
    }

    /// Starts a new generation with an expected size of `bytes`.
    fn begin(&self, bytes: u64) -> io::Result<GenerationWriter> {
        let generation = self.next_generation.fetch_add(1, Ordering::Relaxed);
        let _work = self.writing.begin();
        self.store.begin(generation, bytes)
    }

    /// Writes `tree` as a new generation, at most one chunk per [`SNAPSHOT_CHUNK_DELAY`]. Blocks
    /// for seconds on a large tree.
    pub(super) fn write(&self, tree: Tree, meta: &Meta) -> io::Result<StoredSnapshot> {
        let mut writer = self.begin(tree.data_bytes())?;
        let _work = self.writing.begin();
        let mut chunks = SnapshotWriter::new(tree);
        while let Some(chunk) = chunks.next_chunk() {
            writer.push(&chunk)?;
            self.writing.record_progress();
            // Leave disk bandwidth and CPU time for the log and for clients.
            std::thread::sleep(SNAPSHOT_CHUNK_DELAY);
        }
        writer.finish(wire::encode(meta))
    }

    /// Durably records that the state needs feature `level`, so that binaries that do not know it
    /// refuse to open the store.
    pub(super) async fn require_level(&self, level: FeatureLevel) -> io::Result<()> {
        if level <= self.required_level.load(Ordering::Relaxed) {
            return Ok(());
        }

        if let Some(requirement) = Requirement::for_level(level) {
            write_durably(
                &self.wal,
                Write::Put(LogRecord::Requirement, codec::encode(&requirement).into()),
            )
            .await?;
        }
        self.required_level.store(level, Ordering::Relaxed);
        Ok(())
    }

    /// Durably makes `snapshot` the current snapshot if it is newer. Returns whether it was.
    async fn publish(self: &Arc<Self>, snapshot: StoredSnapshot) -> io::Result<bool> {
        let publishing = self.publishing.lock().await;
        let current = self.current.lock().as_ref().map(|current| Meta::decode(&current.pointer));
        let last_log_id = Meta::decode(&snapshot.pointer)?.last_log_id;
        let is_newer = current.transpose()?.is_none_or(|current| last_log_id > current.last_log_id);

        if is_newer {
            self.unconfirmed.lock().push(snapshot.clone());
            write_durably(&self.wal, Write::Put(LogRecord::Snapshot, snapshot.pointer.encode()))
                .await?;
            *self.current.lock() = Some(snapshot);
            self.unconfirmed.lock().clear();
        } else {
            drop(snapshot);
        }
        drop(publishing);

        self.remove_unused().await?;
        Ok(is_newer)
    }

    /// Deletes the snapshots that are neither current nor in use.
    pub(super) async fn remove_unused(self: &Arc<Self>) -> io::Result<()> {
        let _publishing = self.publishing.lock().await;
        let snapshots = self.clone();
        run_blocking_io(move || snapshots.store.remove_unused()).await
    }

    pub(super) fn current(self: &Arc<Self>) -> io::Result<Option<Snapshot>> {
        let Some(stored) = self.current.lock().clone() else { return Ok(None) };
        let meta = Meta::decode(&stored.pointer)?.into_openraft();
        Ok(Some(Snapshot { meta, snapshot: self.data(Some(stored), None) }))
    }

    pub(super) fn data(
        self: &Arc<Self>,
        stored: Option<StoredSnapshot>,
        tree: Option<Tree>,
    ) -> SnapshotData {
        SnapshotData { owner: self.clone(), stored, tree }
    }

    /// Writes a snapshot of `tree` and publishes it once `may_publish` has completed. Returns the
    /// current snapshot, which is a different one if the write failed or a newer snapshot arrived
    /// in the meantime.
    ///
    /// A failed write is not fatal, because the log still has every entry. This only fails if
    /// publishing does, for example because the log has failed.
    pub(super) async fn build(
        self: &Arc<Self>,
        tree: Tree,
        meta: SnapshotMeta,
        may_publish: impl Future<Output = ()>,
    ) -> io::Result<Snapshot> {
        self.stats.lock().is_building = true;
        let start_us = self.clock.now_micros();
        let zxid = tree.zxid();
        let snapshots = self.clone();
        let meta = Meta::from_openraft(&meta);

        // The outer error is fatal. The inner one is a failed write.
        let attempt = async {
            // A replaced snapshot is still on disk if it was being sent to a follower at the time.
            if let Err(err) = self.remove_unused().await {
                return Ok(Err(err));
            }

            let written = blocking::run(move || snapshots.write(tree, &meta));
            match written.await.map_err(io::Error::other)? {
                Ok(stored) => {
                    may_publish.await;
                    self.publish(stored).await.map(Ok)
                }
                Err(err) => Ok(Err(err)),
            }
        };
        let outcome: io::Result<io::Result<bool>> = attempt.await;

        {
            let mut stats = self.stats.lock();
            stats.is_building = false;
            stats.failure = None;
            match &outcome {
                Ok(Ok(true)) => {
                    stats.count += 1;
                    stats.us += self.clock.now_micros() - start_us;
                    stats.last = Some((zxid, self.clock.wall_ms()));
                }
                Ok(Ok(false)) => {}
                Ok(Err(err)) | Err(err) => stats.failure = Some(err.to_string()),
            }
        }

        if let Err(err) = outcome? {
            tracing::warn!(%err, "cannot write a snapshot, so this node cannot compact its log: free up space on \
                 the data directory's disk");
        }

        let empty_snapshot =
            || Snapshot { meta: SnapshotMeta::default(), snapshot: self.data(None, None) };
        Ok(self.current()?.unwrap_or_else(empty_snapshot))
    }

    /// Publishes a received snapshot and returns its tree.
    pub(super) async fn adopt(
        self: &Arc<Self>,
        meta: &SnapshotMeta,
        data: SnapshotData,
    ) -> io::Result<Tree> {
        let snapshots = self.clone();
        let meta = Meta::from_openraft(meta);
        let is_local = Arc::ptr_eq(self, &data.owner);

        let adopted = run_blocking_io(move || {
            let tree = match (data.tree, &data.stored) {
                (Some(tree), _) => tree,
                (None, Some(stored)) => load(stored)?,
                (None, None) => Tree::new(),
            };

            // A snapshot from a different store has to be copied into this one.
            let stored = match data.stored.filter(|_| is_local) {
                Some(stored) => stored,
                None => snapshots.write(tree.clone(), &meta)?,
            };
            Ok((tree, stored))
        });
        let (tree, stored) = adopted.await?;

        // Record the level before publishing, so that a binary that does not support it never opens
        // this snapshot.
        self.require_level(tree.feature_level()).await?;
        self.publish(stored).await?;
        Ok(tree)
    }
}

impl Consensus {
    /// Bootstraps a cluster of the voters `members` with `tree` as its initial state. Returns once
    /// the state is durable on this node, which must be one of the voters and must not be in a
    /// cluster yet. Retrying with the same state is harmless.
    ///
    /// The state becomes a snapshot that includes the membership. The other voters are empty, so
    /// they vote for this node. It then sends them the snapshot, as it would to any follower that
    /// is behind the start of the log.
    pub async fn bootstrap_from(
        &self,
        snapshots: &Arc<Snapshots>,
        tree: Tree,
        members: BTreeMap<NodeId, Member>,
    ) -> Result<(), String> {
        if members.is_empty() {
            return Err("a cluster needs at least one voter".to_owned());
        }

        let log_id = Some(LogId::new_term_index(INITIAL_LOG_ID.0, INITIAL_LOG_ID.1));
        let voters = members.keys().copied().collect();
        let membership = Membership::new(vec![voters], members).map_err(|err| err.to_string())?;
        let last_membership = StoredMembership::new(log_id, membership);
        let meta = SnapshotMeta { last_log_id: log_id, last_membership };

        // Write the snapshot here rather than inside Raft, where an I/O error would be fatal.
        let owner = snapshots.clone();
        let written = tree.clone();
        let header = Meta::from_openraft(&meta);
        let stored = run_blocking_io(move || owner.write(written, &header)).await;

        let data = snapshots.data(Some(stored.map_err(|err| err.to_string())?), Some(tree));
        self.install(Vote::new_committed(INITIAL_LOG_ID.0, NO_NODE), meta, data).await.map(drop)
    }
}

/// Loads a stored snapshot. Blocks for seconds on a large one.
pub(super) fn load(stored: &StoredSnapshot) -> io::Result<Tree> {
    let mut reader = stored.read()?;
    let mut loader = Loader::default();
    while let Some(chunk) = reader.next_chunk()? {
        loader.feed(&chunk).map_err(invalid_data)?;
    }
    loader.into_tree().map_err(invalid_data)
}

fn invalid_data(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

/// A snapshot that is arriving from the leader. It is stored and decoded chunk by chunk. Dropping
/// it deletes its files, which blocks.
pub(super) struct IncomingSnapshot {
    snapshots: Arc<Snapshots>,
    writer: GenerationWriter,
    loader: Loader,
}

impl IncomingSnapshot {
    pub(super) async fn begin(snapshots: &Arc<Snapshots>) -> io::Result<IncomingSnapshot> {
        let snapshots = snapshots.clone();
        run_blocking_io(move || {
            // The chunks are compressed, so the size of the stream would overstate the space.
            let writer = snapshots.begin(0)?;
            Ok(IncomingSnapshot { snapshots, writer, loader: Loader::default() })
        })
        .await
    }

    pub(super) async fn push(mut self, chunk: Bytes) -> io::Result<IncomingSnapshot> {
        let writing = self.snapshots.writing.begin();
        run_blocking_io(move || {
            self.writer.push(&chunk)?;
            drop(writing);
            self.loader.feed(&chunk).map_err(invalid_data)?;
            Ok(self)
        })
        .await
    }

    /// Makes the snapshot durable, and returns it for Raft to install.
    pub(super) async fn finish(self, meta: &Meta) -> io::Result<SnapshotData> {
        let IncomingSnapshot { snapshots, writer, loader } = self;
        let encoded = wire::encode(meta);
        run_blocking_io(move || {
            let tree = loader.into_tree().map_err(invalid_data)?;
            let _work = snapshots.writing.begin();
            Ok(snapshots.data(Some(writer.finish(encoded)?), Some(tree)))
        })
        .await
    }
}
