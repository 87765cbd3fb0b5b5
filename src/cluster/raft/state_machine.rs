//! Adapts the tree to openraft: applies committed entries in log order and reports them to the
//! [`ApplySink`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::entry::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};

use roost_core::batch::{self, BatchError};
use roost_core::tree::{Guard, Tree};
use roost_core::types::{NodeId, Op, Outcome, Txn, TxnTime, Zxid};

use super::runtime::let_ready_tasks_run;
use super::slow_batch::is_slow;
use super::snapshot::{SnapshotData, Snapshots};
use super::typ::{LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::blocking;

/// Receives every change to the replicated state, synchronously and in log order. Implementations
/// must not block.
pub trait ApplySink: Send + Sync + 'static {
    /// Called before the entry at `index` is applied to `tree`, if it has transactions.
    fn will_apply(&self, _index: u64, _tree: &Tree, _txns: &[Txn]) {}

    /// Returns how long it will probably take to apply the entry that `will_apply` has announced.
    fn expected_duration(&self) -> Duration {
        Duration::ZERO
    }

    /// Called before the first entry of a term is applied, with the term of the entry before it.
    fn term_began(&self, _previous_term: u64) {}

    /// Called before a membership entry or a snapshot is applied, with its members.
    fn will_have_members(&self, _members: &[NodeId]) {}

    /// Called after the entry at `index`, which is `bytes` long, was applied. `txns` are its
    /// transactions with their outcomes, and `tree` is the resulting state.
    fn applied(&self, index: u64, bytes: u64, tree: &Tree, txns: Vec<(Txn, Outcome)>);

    /// Called before this node writes a snapshot of the state at `zxid`. The snapshot replaces the
    /// log up to there only after the returned future has completed.
    fn will_snapshot(&self, _zxid: Zxid) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// Called after a snapshot that covers the log up to `index` has replaced the state.
    fn restored(&self, index: Option<u64>, tree: &Tree);
}

/// A batch that this version of roost cannot decode. The message is the rest of a sentence that
/// starts with "log entry N is".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("written by a newer version of roost: upgrade this node ({0})")]
pub struct UnreadableBatch(#[from] pub BatchError);

/// Decodes a batch into its time and its transactions, exactly as they were written.
///
/// Fails if this version of roost cannot decode them. The node must then stop, because a replica
/// that skips transactions diverges from the others.
pub fn read_batch(encoded: &Bytes) -> Result<(TxnTime, Vec<Txn>), UnreadableBatch> {
    let (time, txns) = batch::decode(encoded)?;
    let txns: Result<Vec<Txn>, _> = txns.iter().map(|txn| batch::decode_txn(txn)).collect();
    Ok((time, txns.map_err(BatchError::Txn)?))
}

/// Applies a transaction from a log entry of term `entry_term`. First rewrites `txn.op` in place if
/// the op is stale or has legacy semantics.
pub fn apply_txn(tree: &mut Tree, entry_term: u64, time: TxnTime, txn: &mut Txn) -> Outcome {
    if !is_in_force(&txn.op, entry_term) {
        txn.op = Op::NOOP;
    }

    if let Op::ExpireSession { session, unless_moved_from, .. } = txn.op {
        // Only versions without removal protection wrote this op, so protection must not apply to
        // it.
        txn.op = Op::CloseSession { session, unless_moved_from: Some(unless_moved_from) };
    }

    let outcome = tree.apply(time, txn);

    // The histories would take the guards for identities of a client.
    txn.authority.retain(|entry| Guard::from_entry(entry).is_none());
    outcome
}

/// Returns whether `op` takes effect in an entry of term `entry_term`. A decision that a leader
/// made is only valid in that leader's term.
///
/// This covers the ops that name their term. A node keeps all of its other decisions out of the
/// entries of later terms in the first place (`node::apply::validity`).
pub fn is_in_force(op: &Op, entry_term: u64) -> bool {
    match *op {
        Op::ExpireSession { term, .. }
        | Op::Expire { term: Some(term), .. }
        | Op::SetHealth { term, .. }
        | Op::SetDead { term, .. }
        | Op::Import { term, .. }
        | Op::RaiseLevel { term, .. } => term == entry_term,
        _ => true,
    }
}

/// The tree as an openraft state machine. After a restart, openraft loads the latest snapshot and
/// replays the rest of the log.
pub struct StateMachine {
    tree: Tree,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    snapshots: Arc<Snapshots>,
    sink: Arc<dyn ApplySink>,
}

impl StateMachine {
    /// Creates a state machine with `tree` as its initial state. openraft brings it up to date at
    /// startup.
    pub fn new(snapshots: Arc<Snapshots>, sink: Arc<dyn ApplySink>, tree: Tree) -> StateMachine {
        StateMachine {
            tree,
            last_applied: None,
            membership: StoredMembership::default(),
            snapshots,
            sink,
        }
    }

    pub(super) fn snapshots(&self) -> &Arc<Snapshots> {
        &self.snapshots
    }

    /// Applies a batch. An error stops this node, and is returned before the batch has changed
    /// anything.
    fn apply_batch(&mut self, id: LogId, encoded: &Bytes) -> io::Result<()> {
        let index = id.index;
        let term = id.committed_leader_id().term;
        let (time, txns) = read_batch(encoded)
            .map_err(|reason| io::Error::other(format!("log entry {index} is {reason}")))?;

        self.sink.will_apply(index, &self.tree, &txns);

        let is_slow = is_slow(&self.tree, &txns, self.sink.as_ref());
        let apply_all = || {
            let apply = |mut txn| {
                let outcome = apply_txn(&mut self.tree, term, time, &mut txn);
                #[cfg(any(test, feature = "testing"))]
                super::testing::STATE_OBSERVER.with_borrow(|observer| {
                    observer.iter().for_each(|observe| observe(&self.tree, &outcome));
                });
                (txn, outcome)
            };
            let txns = txns.into_iter().map(apply).collect();
            self.sink.applied(index, encoded.len() as u64, &self.tree, txns);
        };

        if is_slow {
            blocking::in_place(apply_all);
        } else {
            apply_all();
        }
        Ok(())
    }

    fn announce_members(&self) {
        let members: Vec<NodeId> = self.membership.nodes().map(|(node, _)| *node).collect();
        self.sink.will_have_members(&members);
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;

            // Only the leader has responders. openraft has just woken the tasks that send the
            // commit index, but tokio runs the task that was woken last, this one, first. A client
            // could then take its reply to a follower that has not heard of the commit.
            if responder.is_some() {
                let_ready_tasks_run().await;
            }

            let index = entry.log_id.index;
            let last_term = self.last_applied.map_or(0, |id| id.committed_leader_id().term);
            if last_term != entry.log_id.committed_leader_id().term {
                self.sink.term_began(last_term);
            }

            match entry.payload {
                EntryPayload::Normal(encoded) => {
                    self.apply_batch(entry.log_id, &encoded.0)?;
                    self.snapshots.require_level(self.tree.feature_level()).await?;
                }
                EntryPayload::Blank => self.sink.applied(index, 0, &self.tree, Vec::new()),
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership);
                    self.announce_members();
                    self.sink.applied(index, 0, &self.tree, Vec::new());
                }
            }

            self.last_applied = Some(entry.log_id);
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            tree: self.tree.clone(),
            meta: SnapshotMeta {
                last_log_id: self.last_applied,
                last_membership: self.membership.clone(),
            },
            snapshots: self.snapshots.clone(),
            sink: self.sink.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        data: SnapshotData,
    ) -> io::Result<()> {
        let old = std::mem::replace(&mut self.tree, self.snapshots.adopt(meta, data).await?);
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();

        let index = meta.last_log_id.map(|id| id.index);
        self.announce_members();
        blocking::in_place(|| self.sink.restored(index, &self.tree));

        // Dropping a large tree is slow, so do it on another thread.
        drop(blocking::run(move || drop(old)));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.snapshots.current()
    }
}

/// Writes a point-in-time snapshot while the state machine keeps applying entries.
pub struct Builder {
    tree: Tree,
    meta: SnapshotMeta,
    snapshots: Arc<Snapshots>,
    sink: Arc<dyn ApplySink>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let tree = std::mem::take(&mut self.tree);
        let may_publish = self.sink.will_snapshot(tree.zxid());
        self.snapshots.build(tree, self.meta.clone(), may_publish).await
    }
}
