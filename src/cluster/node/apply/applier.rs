//! Carries out the node-local effects of applied log entries.
//!
//! For each entry, the applier publishes the new state, notifies subscribers and responds to
//! clients, synchronously and in that order. A client that has received a response can therefore
//! read the result of its write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;

use roost_core::access::Blocks;
use roost_core::session::ExpiryQueue;
use roost_core::tree::Tree;
use roost_core::types::{Error, NodeId, Op, Outcome, Reply, Txn, Zxid};
use roost_core::watch::{Bounds, Pacer};
use roost_net::clock::{Clock, cpu_lap_micros};

use super::deadlines::SessionDeadlines;
use super::outbox::Outbox;
use super::replay::Replay;
use super::subscribers::channels::ChannelTable;
use super::subscribers::{AppliedEntry, Subscribers, spread};
use crate::node::TxnResult;
use crate::node::capacity::space::StateLimit;
use crate::node::fairness::write_window::WriteWindow;
use crate::node::journal::Journal;
use crate::node::journal::change::AppliedChange;
use crate::node::monitoring::digests::RecentDigests;
use crate::node::time::{AtomicMonotonicTime, MonotonicTime};
use crate::ordered_watch;
use crate::raft::ApplySink;
use crate::watchdog::WorkTracker;

/// The count, duration and size of one kind of operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationStats {
    /// The number of operations.
    pub count: u64,
    /// Their total duration, in microseconds.
    pub us: u64,
    /// The last, smallest and largest size, in bytes. `None` if no size has been recorded.
    pub bytes: Option<(u64, u64, u64)>,
}

impl OperationStats {
    pub(crate) fn record_size(&mut self, bytes: u64) {
        let (_, min, max) = self.bytes.unwrap_or((bytes, bytes, bytes));
        self.bytes = Some((bytes, min.min(bytes), max.max(bytes)));
    }

    pub(crate) fn record_duration(&mut self, us: u64) {
        self.count += 1;
        self.us += us;
    }
}

/// Counters since the node started.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) elections: Mutex<OperationStats>,
    /// Entries that this node proposed as the leader and that have been applied.
    pub(crate) proposals: Mutex<OperationStats>,
    /// The total size of the applied log entries, which determines when the next snapshot is due.
    pub(crate) log_bytes: AtomicU64,
    /// The number of changes in those entries. A transaction counts once for each znode that it
    /// changes, and at least once.
    pub(crate) log_changes: AtomicU64,
    /// Expired sessions, indexed by the reason for the expiry.
    pub(crate) expired: [AtomicU64; 5],
    /// Sessions that this node expired as the leader.
    pub(crate) expired_as_leader: AtomicU64,
    /// How often this node, as the leader, has reset every session to its full timeout.
    pub(crate) restarts: AtomicU64,

    /// Requests that an enforced policy denied.
    pub(crate) denied: AtomicU64,

    /// Requests that a policy in `observe` mode would have denied.
    pub(crate) observed: AtomicU64,
}

impl Counters {
    /// Counts `op` if it has expired a session. `is_own` says whether this node proposed it.
    fn record_expiry(&self, op: &Op, reply: &Reply, is_own: bool) {
        let (Op::Expire { why, .. }, Reply::Removed { .. }) = (op, reply) else { return };

        if is_own {
            self.expired_as_leader.fetch_add(1, Ordering::Relaxed);
        }
        self.expired[*why as usize].fetch_add(1, Ordering::Relaxed);
    }
}

/// How far this node has applied the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) index: Option<u64>,
    pub(crate) zxid: Zxid,
}

/// Holds the published state, and everything that has to change together with it.
pub(crate) struct Applier {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) clock: Clock,
    pub(crate) journal: Journal,
    /// Shared with the subscribers, which read it under their lock.
    root: Arc<ArcSwap<Tree>>,
    pub(crate) digests: RecentDigests,
    pub(crate) replay: Replay,
    pub(crate) subscribers: Subscribers,
    pub(crate) outbox: Outbox,
    pub(crate) write_window: Mutex<WriteWindow>,
    /// A copy of [`WriteWindow::ns_per_cost`], which every write reads.
    pub(crate) apply_ns_per_cost: AtomicU64,
    /// Notified when the published state has new permissions.
    pub(crate) permissions_changed: Notify,
    /// The blocks in the published state, for the connections that have to close on a new one.
    pub(crate) blocks: ordered_watch::Sender<Blocks>,
    /// Numbers the channels that this node opens.
    pub(crate) connections: AtomicU64,
    /// Until when the node counts as being in a storm of new connections.
    pub(crate) storm_until: AtomicMonotonicTime,

    pub(crate) deadlines: SessionDeadlines,
    progress: ordered_watch::Sender<Progress>,
    pub(crate) counters: Counters,
    pub(crate) state_limit: Mutex<StateLimit>,
    /// The entry that is being applied, for the watchdog.
    pub(crate) work: Arc<WorkTracker>,
    previous_term: AtomicU64,
    /// Whether the latest membership to be applied includes this node.
    is_member: AtomicBool,
    /// Whether a state with such a membership has been published.
    has_joined: AtomicBool,
}

impl Applier {
    pub(crate) fn new(
        node: NodeId,
        incarnation: u64,
        clock: Clock,
        journal: Journal,
        bounds: Bounds,
        pacer: Pacer,
        expiry: ExpiryQueue,
    ) -> Arc<Applier> {
        let root = Arc::new(ArcSwap::from_pointee(Tree::new()));
        Arc::new(Applier {
            node,
            incarnation,
            clock: clock.clone(),
            journal,
            root: root.clone(),
            digests: RecentDigests::default(),
            replay: Replay::default(),
            subscribers: Subscribers::new(root, clock.clone(), bounds, pacer),
            permissions_changed: Notify::new(),
            blocks: ordered_watch::channel(Blocks::default()).0,
            connections: AtomicU64::new(1),
            storm_until: AtomicMonotonicTime::default(),
            outbox: Outbox::new(),
            write_window: Mutex::default(),
            apply_ns_per_cost: AtomicU64::new(0),
            deadlines: SessionDeadlines::new(expiry, clock),
            progress: ordered_watch::channel(Progress::default()).0,
            counters: Counters::default(),
            state_limit: Mutex::new(StateLimit::NONE),
            work: Arc::default(),
            previous_term: AtomicU64::new(0),
            is_member: AtomicBool::new(false),
            has_joined: AtomicBool::new(false),
        })
    }

    pub(crate) fn root(&self) -> Arc<Tree> {
        self.root.load_full()
    }

    /// Calls `read` on the root. That is cheaper than [`Applier::root`], whose reference count all
    /// threads share, but `read` must be brief.
    pub(crate) fn with_root<T>(&self, read: impl FnOnce(&Tree) -> T) -> T {
        read(&self.root.load())
    }

    pub(crate) fn progress(&self) -> ordered_watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Returns the term of the last entry before the first one of the latest applied term.
    pub(crate) fn previous_term(&self) -> u64 {
        self.previous_term.load(Ordering::Relaxed)
    }

    /// Returns whether this node has applied the entry that added it to the cluster. Any earlier
    /// state may be one that the cluster had long ago.
    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined.load(Ordering::Acquire)
    }

    /// Records that the state after `index` has been published, and wakes the waiting reads and the
    /// connections of newly blocked clients.
    fn set_progress(&self, index: Option<u64>, zxid: Zxid) {
        if self.is_member.load(Ordering::Relaxed) {
            self.has_joined.store(true, Ordering::Release);
        }
        self.progress.set(Progress { index, zxid });

        self.with_root(|root| {
            let blocks = root.access().blocks();
            if *self.blocks.borrow() != *blocks {
                self.blocks.set(blocks.clone());
            }
        });
    }

    /// Waits until this node has applied the log up to `index`.
    pub(crate) async fn wait_until_applied(&self, index: u64) -> Result<(), Error> {
        let result = self.progress().wait_for(|progress| progress.index >= Some(index)).await;
        result.map_err(|_| Error::Stopping)
    }

    /// Publishes `tree` as the root after the entry at `index`, and returns the previous root.
    fn swap_root(&self, index: u64, tree: &Tree) -> Arc<Tree> {
        debug_assert!(
            self.root.load().zxid() <= tree.zxid(),
            "applying an entry never moves the published state backwards"
        );
        self.digests.record(tree);
        let before = if self.replay.skips_root_after(index) {
            self.root()
        } else {
            self.root.swap(Arc::new(tree.clone()))
        };

        if before.last_permission_change() != tree.last_permission_change() {
            self.permissions_changed.notify_one();
        }
        before
    }

    /// Delivers the `results` of this node's own transactions, each with its sequence number, and
    /// rewinds the outbox if the tree reported `gaps`.
    fn respond(&self, channels: &mut ChannelTable, results: Vec<(u64, TxnResult)>, gaps: Vec<u64>) {
        if results.is_empty() && gaps.is_empty() {
            return;
        }
        debug_assert!(
            results.iter().all(|(_, result)| result.zxid <= self.root.load().zxid()),
            "a transaction is published before its response is sent"
        );

        let window = {
            let (mut window, now_us) = (self.write_window.lock(), self.clock.now_micros());
            if let Some((seq, _)) = results.last() {
                window.on_applied(*seq, results.len(), now_us);
            }
            window.size(now_us / 1_000)
        };
        self.outbox.on_applied(results, gaps, window, channels);
    }

    /// Completes this node's own transactions that the snapshot `tree` already contains.
    fn respond_from_snapshot(&self, channels: &mut ChannelTable, tree: &Tree) {
        if let Some((incarnation, seq)) = tree.origin_last(self.node)
            && incarnation == self.incarnation
        {
            let stored_result = |session, key: &str| {
                let (zxid, result) = tree.stored_result(session, key)?;
                Some(TxnResult { zxid, result: result.clone() })
            };
            self.outbox.on_snapshot(seq, stored_result, channels);
        }
    }
}

/// Returns the op and reply that may affect a session: the first pair of a multi, or else the
/// transaction itself.
fn session_part<'a>(op: &'a Op, reply: &'a Reply) -> (&'a Op, &'a Reply) {
    match (op, reply) {
        (Op::Multi(ops), Reply::Multi(replies)) => {
            ops.first().zip(replies.first()).unwrap_or((op, reply))
        }
        _ => (op, reply),
    }
}

impl ApplySink for Applier {
    fn term_began(&self, previous_term: u64) {
        self.previous_term.store(previous_term, Ordering::Relaxed);
    }

    fn will_have_members(&self, members: &[NodeId]) {
        self.is_member.store(members.contains(&self.node), Ordering::Relaxed);
    }

    fn expected_duration(&self) -> Duration {
        self.write_window.lock().expected_duration()
    }

    fn will_apply(&self, index: u64, tree: &Tree, txns: &[Txn]) {
        self.work.set_pending(true);
        // The lap ends when the entry has been applied.
        cpu_lap_micros();
        self.write_window.lock().begin_entry(txns, self.clock.now_micros());
        if self.replay.needs_root_before(index, txns) {
            self.root.store(Arc::new(tree.clone()));
        }
    }

    fn applied(&self, index: u64, bytes: u64, tree: &Tree, txns: Vec<(Txn, Outcome)>) {
        let change_counts = txns.iter().map(|(_, outcome)| match outcome {
            Outcome::Applied(applied) => applied.events.len().max(1) as u64,
            _ => 1,
        });
        self.counters.log_changes.fetch_add(change_counts.sum(), Ordering::Relaxed);
        self.counters.log_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.state_limit.lock().record_applied(&self.root.load(), tree, &txns);

        let now = MonotonicTime::now(&self.clock);
        // An entry without transactions carries no timestamp.
        let has_time = !txns.is_empty();

        // Collect the effects first, so that the subscriber lock is taken only once per entry.
        let mut changes = Vec::new();
        let mut results = Vec::new();
        let mut gaps = Vec::new();
        let mut session_changes = Vec::new();
        for (txn, outcome) in txns {
            let is_own = txn.origin.node == self.node && txn.origin.incarnation == self.incarnation;
            let urgency = spread::urgency(&txn.op);

            match outcome {
                Outcome::Applied(applied) => {
                    debug_assert!(
                        applied.zxid <= tree.zxid(),
                        "the tree contains every transaction of the entry"
                    );
                    self.journal.record(&AppliedChange::new(tree, &txn, &applied), || self.root());

                    if let Ok(reply) = &applied.result {
                        let (op, reply) = session_part(&txn.op, reply);
                        // Few transactions affect sessions. Avoid taking the lock of the deadlines
                        // for the others.
                        if matches!(
                            reply,
                            Reply::Session { .. } | Reply::Removed { .. } | Reply::Held { .. }
                        ) {
                            self.deadlines.on_session_change(tree, txn.origin.node, op, reply, now);
                            self.counters.record_expiry(op, reply, is_own);
                            session_changes.push((op.clone(), reply.clone()));
                        }
                    }

                    if !applied.events.is_empty() {
                        self.deadlines.on_events(tree, &applied.events, now);
                        changes.push((applied.zxid, applied.events, urgency));
                    }

                    if is_own {
                        tracing::debug!(
                            seq = txn.origin.seq,
                            index,
                            zxid = applied.zxid.0,
                            ok = applied.result.is_ok(),
                            "applied a write from this node"
                        );
                        results.push((
                            txn.origin.seq,
                            TxnResult { zxid: applied.zxid, result: applied.result },
                        ));
                    }
                }
                Outcome::Gap { .. } if is_own => gaps.push(txn.origin.seq),
                Outcome::Gap { .. } | Outcome::Duplicate => {}
            }
        }

        let is_storm = now < self.storm_until.load();
        let session_changes = &session_changes;
        self.subscribers.publish(
            AppliedEntry { tree, changes, session_changes, now, has_time, is_storm },
            || self.swap_root(index, tree),
            |channels| self.respond(channels, results, gaps),
        );

        // Wake waiting reads last, when the root that they will load is already published.
        self.set_progress(Some(index), tree.zxid());
        {
            let mut window = self.write_window.lock();
            window.end_entry(bytes, cpu_lap_micros(), self.clock.now_micros());
            self.apply_ns_per_cost.store(window.ns_per_cost(), Ordering::Relaxed);
        }
        self.work.record_progress();
        self.work.set_pending(false);
    }

    fn will_snapshot(&self, zxid: Zxid) -> BoxFuture<'static, ()> {
        self.journal.save(zxid)
    }

    fn restored(&self, index: Option<u64>, tree: &Tree) {
        self.journal.on_snapshot(self.root().zxid(), tree);

        self.subscribers.publish_snapshot(
            tree.zxid(),
            || self.root.store(Arc::new(tree.clone())),
            |channels| self.respond_from_snapshot(channels, tree),
        );

        self.deadlines.on_snapshot(tree, MonotonicTime::now(&self.clock));
        self.set_progress(index, tree.zxid());
    }
}

#[cfg(test)]
mod tests {
    use super::OperationStats;

    #[test]
    fn records_last_min_and_max_size() {
        let mut stats = OperationStats::default();
        for (bytes, expected) in [(5, (5, 5, 5)), (9, (9, 5, 9)), (7, (7, 5, 9)), (1, (1, 1, 9))] {
            stats.record_size(bytes);
            assert_eq!(stats.bytes, Some(expected));
        }

        stats.record_duration(3);
        stats.record_duration(4);
        assert_eq!((stats.count, stats.us), (2, 7));
    }
}
