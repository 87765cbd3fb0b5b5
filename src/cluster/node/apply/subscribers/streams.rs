//! Adds and removes streams, and takes their deliveries. This is the part of a
//! [`Subscription`](crate::node::Subscription) that needs the lock.

use std::collections::HashSet;
use std::sync::Arc;

use roost_core::limits::MESSAGES_PER_DELIVERY_MAX;
use roost_core::tree::Tree;
use roost_core::types::{Error, SessionId, ZnodePath, Zxid};
use roost_core::watch::{Message, Start, SubscriberId, UnreadChanges, Wake, Watched};

use super::Subscribers;
use super::receipts::UnsentChanges;
use super::spread::watched_paths;

/// Why a subscriber receives a snapshot although it had a position in the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetReason {
    /// The changes after its zxid are no longer retained.
    TooOld,
    /// The cluster has not reached its zxid, which is either made up or from another cluster.
    NotReached,
    /// The subscriber was too slow, this node installed a snapshot, a policy is spreading changes
    /// that are larger than the state, or the subscriber's permissions have changed.
    Skipped,
}

/// The next delivery to a subscriber.
pub enum Delivery {
    /// A state to start from. Sent initially, and after changes were skipped.
    Snapshot {
        /// The state. The changes after its zxid follow.
        tree: Arc<Tree>,
        /// Why changes were skipped, if they were.
        reset: Option<ResetReason>,
    },
    /// Changes, in order.
    Messages {
        /// The changes.
        messages: Vec<Message>,
        /// After these messages, the subscriber has everything up to this zxid.
        upto: Zxid,
        /// The state at exactly `upto`, if no further changes are pending.
        tree: Option<Arc<Tree>>,
    },
    /// Nothing happened before the timeout, or before a
    /// [change of permissions](crate::node::Subscription::with_permission_changes).
    Idle {
        /// The subscriber has everything up to this zxid.
        upto: Zxid,
    },
}

/// What decides a stream's next delivery, apart from its messages. Its subscription keeps this, and
/// can change it without the lock.
pub(crate) struct StreamState {
    pub(crate) id: SubscriberId,
    /// Whether there is nothing to take until the subscription is woken.
    pub(crate) drained: bool,
    /// Whether the first delivery must be a snapshot.
    pub(crate) needs_snapshot: bool,
    /// Whether the subscriber wants every retained change, even if a snapshot would be smaller.
    pub(crate) wants_every_change: bool,
    /// The last change of permissions that has been reported, if the subscriber wants such reports.
    pub(crate) reported_permissions: Option<Zxid>,
    /// The reason to report with the next snapshot. Initially `None` for a new subscription, and
    /// `TooOld` for a resumed one.
    pub(crate) reset: Option<ResetReason>,
    /// What the subscriber has taken but not sent, if it
    /// [reports that](Subscribers::expect_send_reports).
    pub(crate) unsent: Option<Arc<UnsentChanges>>,
    /// The changes in the services' logs that belong to the last delivery.
    pub(crate) unread: Vec<UnreadChanges>,
}

/// A stream that has just been added.
pub(crate) struct NewStream {
    pub(crate) id: SubscriberId,
    /// The zxid after which it starts, if any.
    pub(crate) since: Option<Zxid>,
    pub(crate) start: Start,
    /// The node's zxid at that moment.
    pub(crate) joined: Zxid,
    /// How much of the node's filter budget it uses.
    pub(crate) slots: usize,
    /// Whether the changes that it has missed wait for its wave.
    pub(crate) is_deferred: bool,
}

impl Subscribers {
    /// Adds a stream that watches `watched`, and starts after the zxid that `since` picks for the
    /// current root. If a policy spreads the changes to it or to `lists`, `turn` selects its wave.
    pub(crate) fn subscribe(
        &self,
        watched: Vec<Watched>,
        lists: &[&ZnodePath],
        since: impl FnOnce(&Tree) -> Option<Zxid>,
        turn: u64,
        wake: Wake,
    ) -> Result<NewStream, Error> {
        let now_ms = self.clock.now_ms();
        let mut state = self.state.lock();
        // While this lock is held, the root matches what the hub has published.
        let since = since(&self.root());

        // Changes that the subscriber has missed may be spread. A request without a position is
        // served immediately.
        let paths = watched_paths(&watched).chain(lists.iter().copied());
        let wait = since.and_then(|_| state.shortest_wait(&self.root(), paths, turn, now_ms));
        let slots = watched.iter().map(Watched::slots).sum();
        let (id, start) = state.hub.subscribe(watched, since, turn, wake)?;
        let is_deferred = wait.is_some_and(|wait| state.hub.defer(id, wait, now_ms));
        let joined = state.hub.ring().last();
        drop(state);

        if is_deferred {
            self.due_sooner.notify_one();
        }
        Ok(NewStream { id, since, start, joined, slots, is_deferred })
    }

    /// Removes a stream. It still counts towards the drains that it was notified of.
    pub(crate) fn unsubscribe(&self, id: SubscriberId) {
        let mut state = self.state.lock();
        state.receipts.remove(id);
        if let Some((joined, upto)) = state.hub.unsubscribe(id) {
            state.drains.on_unsubscribe(id, joined, upto);
        }
    }

    /// Makes a stream watch `more`. Returns how many slots of the filter budget that has taken.
    pub(crate) fn watch(&self, id: SubscriberId, more: Vec<Watched>) -> Result<usize, Error> {
        self.state.lock().hub.watch(id, more)
    }

    /// Makes a stream stop watching `less`. Returns how many slots that has freed.
    pub(crate) fn unwatch(&self, id: SubscriberId, less: &[Watched]) -> usize {
        let mut state = self.state.lock();
        let removed = less.iter().filter(|watched| state.hub.unwatch(id, watched));
        removed.map(Watched::slots).sum()
    }

    pub(crate) fn set_stream_address(&self, id: SubscriberId, address: &str) {
        self.state.lock().hub.set_address(id, address);
    }

    pub(crate) fn set_stream_session(&self, id: SubscriberId, session: SessionId) {
        self.state.lock().hub.set_session(id, session);
    }

    /// Makes a stream a [reader](super::Hub::read_logs) of its services' logs.
    pub(crate) fn use_service_logs(&self, id: SubscriberId) {
        self.state.lock().hub.read_logs(id);
    }

    /// Makes the deliveries of `stream` count towards a drain only once it has sent them.
    pub(crate) fn expect_send_reports(&self, stream: &mut StreamState) {
        let unsent = self.state.lock().receipts.track_unsent(stream.id);
        stream.unsent = Some(unsent);
    }

    /// Makes a stream count as notified only once its client has sent a receipt with `receipt_id`.
    /// That includes the drains in `lists` that have started after `since`.
    pub(crate) fn expect_receipts(
        &self,
        id: SubscriberId,
        receipt_id: u64,
        lists: &HashSet<&str>,
        since: Zxid,
    ) {
        let mut state = self.state.lock();
        state.receipts.expect(id, receipt_id, since);
        state.drains.await_late_receipt(receipt_id, since, lists);
    }

    /// Records a receipt for the changes up to `zxid`. Returns whether its stream is on this node.
    pub(crate) fn record_receipt(&self, receipt_id: u64, zxid: Zxid) -> bool {
        let mut state = self.state.lock();
        state.drains.on_receipt(receipt_id, zxid);
        state.receipts.record(receipt_id, zxid)
    }

    /// Wakes all streams, so that each can check whether its permissions have changed.
    pub(crate) fn interrupt_streams(&self) {
        self.state.lock().hub.interrupt_all();
    }

    /// Returns the zxid up to which a stream has everything, or `None` if it has ended.
    pub(crate) fn position(&self, id: SubscriberId) -> Option<Zxid> {
        self.state.lock().hub.upto(id)
    }

    /// Returns whether permissions have changed since `stream` last reported that. Takes no lock.
    pub(crate) fn has_unreported_permissions(&self, stream: &StreamState) -> bool {
        let last_change = || self.root().last_permission_change();
        stream.reported_permissions.is_some_and(|reported| reported != last_change())
    }

    /// Takes the next delivery. Returns `Some(None)` if there is none, and `None` if the
    /// subscription has ended.
    pub(crate) fn take_delivery(&self, stream: &mut StreamState) -> Option<Option<Delivery>> {
        let now_ms = self.clock.now_ms();
        let mut state = self.state.lock();

        // A wake-up for new permissions must not release messages that are waiting for their wave.
        if stream.drained && state.hub.is_waiting(stream.id) {
            if !self.has_unreported_permissions(stream) {
                return Some(None);
            }
            stream.reported_permissions = Some(self.root().last_permission_change());
            return Some(Some(Delivery::Idle { upto: state.hub.upto(stream.id)? }));
        }

        if std::mem::take(&mut stream.needs_snapshot) {
            state.hub.skip(stream.id);
        } else if !stream.wants_every_change
            && state.is_snapshot_cheaper(&self.root(), stream.id, now_ms)
        {
            state.hub.skip(stream.id);
            stream.reset = Some(ResetReason::Skipped);
        }

        let hub = &mut state.hub;
        let position = hub.subscriber(stream.id)?.upto;
        stream.unread = hub.take_unread(stream.id);
        let taken = hub.take(stream.id, MESSAGES_PER_DELIVERY_MAX)?;
        let has_changes = !taken.messages.is_empty() || !stream.unread.is_empty();
        if let Some(unsent) = &stream.unsent
            && (taken.lost || has_changes)
        {
            unsent.add_after(position);
        }

        if taken.lost {
            // While the hub's lock is held, the root is exactly the published state.
            let tree = self.root();
            hub.restart(stream.id, tree.zxid())?;
            // Nothing is pending, and the next change may have to wait for its wave.
            stream.drained = hub.ring().last() == tree.zxid();
            let reset = stream.reset.replace(ResetReason::Skipped);
            return Some(Some(Delivery::Snapshot { tree, reset }));
        }

        stream.reset = Some(ResetReason::Skipped);
        stream.drained = !taken.more;
        if !has_changes {
            return Some(None);
        }

        // The root is the published state. It does not match a subscriber that has more to take, or
        // that has seen more on another node.
        let root = self.root();
        let tree = if stream.drained && root.zxid() == taken.upto { Some(root) } else { None };
        Some(Some(Delivery::Messages { messages: taken.messages, upto: taken.upto, tree }))
    }

    /// Restarts `stream` if the zxid `since` does not exist, and returns its snapshot, or
    /// `Some(None)` if the subscription has ended. Returns `None` if the zxid exists.
    ///
    /// Any zxid that a client has seen was committed, and this node has just confirmed that it has
    /// all committed entries. A greater zxid is therefore bogus, and waiting for it would silently
    /// skip all changes up to it.
    pub(crate) fn restart_unless_reached(
        &self,
        stream: &mut StreamState,
        since: Zxid,
    ) -> Option<Option<Delivery>> {
        let mut state = self.state.lock();
        let hub = &mut state.hub;
        let tree = self.root();
        if tree.zxid() >= since {
            return None;
        }

        stream.drained = false;
        stream.reset = Some(ResetReason::Skipped);
        let restarted = hub.restart(stream.id, tree.zxid());
        Some(restarted.map(|_| Delivery::Snapshot { tree, reset: Some(ResetReason::NotReached) }))
    }

    /// Makes `stream` continue after the current root, and returns that root.
    pub(crate) fn restart_from_root(&self, stream: &mut StreamState) -> Arc<Tree> {
        let mut state = self.state.lock();
        let tree = self.root();
        state.hub.restart(stream.id, tree.zxid());
        stream.drained = false;
        tree
    }

    /// Makes `stream` continue after `zxid`. Returns whether all changes since then are retained.
    pub(crate) fn rewind(&self, stream: &mut StreamState, zxid: Zxid) -> bool {
        stream.drained = false;
        let start = self.state.lock().hub.restart(stream.id, zxid);
        start.is_some_and(|start| start != Start::Reset)
    }
}
