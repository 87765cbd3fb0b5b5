//! Stream subscriptions: delivers every change in order, or a snapshot if the subscriber has fallen
//! too far behind.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use roost_core::identity::client_address;
use roost_core::limits::{
    FILTER_BYTES, FILTERS_MAX, MESSAGES_PER_DELIVERY_MAX, SUBSCRIPTION_BYTES, SUBSCRIPTIONS_MAX,
    WATCHED_BYTES_MAX,
};
use roost_core::tree::{Replay, Tree};
use roost_core::types::{AclId, Error, Event, Feature, SessionId, ZnodePath, Zxid};
use roost_core::watch::{Message, Selection, Start, SubscriberId, UnreadChanges, Watched};
use roost_net::process::{count_budget, memory_budget};

use crate::fair_limit::{ClientNetwork, FairLimit, Permit};
use crate::node::apply::applier::Applier;
use crate::node::apply::subscribers::receipts::UnsentChanges;
use crate::node::apply::subscribers::spread::watched_paths;
use crate::node::{Consistency, Node};

/// How long a client should wait before retrying if its address has too many subscriptions, in
/// milliseconds.
const RETRY_AFTER_MS: u64 = 1_000;
/// The minimum time that a resumed subscription gets to verify that its zxid exists.
const VERIFY_TIMEOUT_MIN: Duration = Duration::from_secs(1);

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
    /// [change of permissions](Subscription::with_permission_changes).
    Idle {
        /// The subscriber has everything up to this zxid.
        upto: Zxid,
    },
}

/// A subscription to changes, which is cancelled on drop.
pub struct Subscription {
    node: Node,
    waker: Arc<Notify>,
    /// Whether there is nothing to take until the subscription is woken.
    drained: bool,
    /// The zxid to resume from, as long as it is unknown whether the cluster has reached it.
    unverified_zxid: Option<Zxid>,
    /// Whether the node has caught up with the cluster since the client obtained its zxid.
    has_caught_up: bool,
    /// Whether the first delivery must be a snapshot.
    needs_snapshot: bool,
    /// Whether the subscriber wants every retained change, even if a snapshot would be smaller.
    wants_every_change: bool,
    /// The last change of permissions that has been reported, if the subscriber wants such reports.
    reported_permissions: Option<Zxid>,
    /// The reason to report with the next snapshot. Initially `None` for a new subscription, and
    /// `TooOld` for a resumed one.
    reset: Option<ResetReason>,
    /// The node's zxid when the subscription was created. Changes up to it are replayed history.
    joined: Zxid,
    /// What the subscriber has taken but not sent, if it [reports that](Self::with_send_reports).
    unsent: Option<Arc<UnsentChanges>>,
    /// See [`Subscription::take_unread`].
    unread: Vec<UnreadChanges>,
    list: WatchList,
    /// The client's slot in the node's subscription budget.
    _permit: Option<Permit>,
}

/// The set of things that a subscription watches. Clones refer to the same set, so it can be
/// changed while another task waits for deliveries.
#[derive(Clone)]
pub struct WatchList {
    applier: Arc<Applier>,
    id: SubscriberId,
    usage: Arc<Mutex<FilterUsage>>,
}

/// How much of the node's filter budget a subscription uses.
struct FilterUsage {
    slots: usize,
    /// The reservation for `slots`, once the subscription has been attributed to a client.
    permit: Option<Permit>,
}

/// The node's limits on subscriptions and watched paths, which all clients share.
pub(crate) struct SubscriptionBudget {
    pub(crate) subscriptions: FairLimit,
    pub(crate) filters: FairLimit,
    /// The memory for the paths of ZooKeeper watches, in bytes.
    pub(super) watched: FairLimit,
    /// Counts the ZooKeeper watches of each address, without limiting them.
    pub(super) watch_counts: FairLimit,
}

impl SubscriptionBudget {
    /// Returns the number of subscriptions and ZooKeeper watches of the clients in `network`.
    pub(crate) fn watches_of(&self, network: ClientNetwork) -> usize {
        self.subscriptions.held_by(network) + self.watch_counts.held_by(network)
    }
}

impl Default for SubscriptionBudget {
    fn default() -> SubscriptionBudget {
        SubscriptionBudget {
            subscriptions: FairLimit::new(count_budget(SUBSCRIPTIONS_MAX, SUBSCRIPTION_BYTES)),
            filters: FairLimit::new(memory_budget(FILTERS_MAX * FILTER_BYTES) / FILTER_BYTES),
            watched: FairLimit::new(memory_budget(WATCHED_BYTES_MAX)),
            watch_counts: FairLimit::new(usize::MAX),
        }
    }
}

impl Node {
    /// Subscribes to `watched`, starting after the zxid `since`, or with a snapshot if that is
    /// `None`. `turn` (see [`turn_of`](roost_core::watch::turn_of)) selects the subscriber's wave
    /// if a policy spreads the changes.
    ///
    /// Fails with `Busy` or `Refused` at the hub's limits, and with `NotInitialized` or `NoLeader`
    /// if this node has no state yet.
    pub fn subscribe(
        &self,
        watched: Vec<impl Into<Watched>>,
        since: Option<Zxid>,
        turn: u64,
    ) -> Result<Subscription, Error> {
        self.subscribe_with(watched, &[], |_| since, turn, false)
    }

    /// Like [`Node::subscribe`] for the services that have `lists`, but always starts with a
    /// snapshot. The client uses only the parts that changed after `seen`.
    pub fn subscribe_by_snapshot(
        &self,
        watched: Vec<Watched>,
        lists: &[&ZnodePath],
        seen: Option<Zxid>,
        turn: u64,
    ) -> Result<Subscription, Error> {
        self.subscribe_with(watched, lists, |_| seen, turn, true)
    }

    /// Like [`Node::subscribe`], but only for future changes. The caller reads the current state
    /// after subscribing.
    pub fn subscribe_from_now(
        &self,
        watched: Vec<Watched>,
        turn: u64,
    ) -> Result<Subscription, Error> {
        self.subscribe_with(watched, &[], |root| Some(root.zxid()), turn, false)
    }

    fn subscribe_with(
        &self,
        watched: Vec<impl Into<Watched>>,
        lists: &[&ZnodePath],
        since: impl FnOnce(&Tree) -> Option<Zxid>,
        turn: u64,
        needs_snapshot: bool,
    ) -> Result<Subscription, Error> {
        self.check_state()?;

        let watched: Vec<Watched> = watched.into_iter().map(Into::into).collect();
        let waker = Arc::new(Notify::new());
        let wake = {
            let waker = waker.clone();
            Box::new(move || waker.notify_one())
        };

        let applier = &self.inner.applier;
        let now_ms = applier.clock.now_ms();
        let mut subscribers = applier.subscribers.lock();
        // While this lock is held, the root matches what the hub has published.
        let since = since(&applier.root());

        // Changes that the subscriber has missed may be spread. A request without a position is
        // served immediately.
        let paths = watched_paths(&watched).chain(lists.iter().copied());
        let wait =
            since.and_then(|_| subscribers.shortest_wait(&applier.root(), paths, turn, now_ms));
        let filters = watched.iter().map(Watched::slots).sum();
        let (id, start) = subscribers.hub.subscribe(watched, since, turn, wake)?;
        let is_deferred = wait.is_some_and(|wait| subscribers.hub.defer(id, wait, now_ms));
        let joined = subscribers.hub.ring().last();
        drop(subscribers);

        if is_deferred {
            applier.due_sooner.notify_one();
        }

        let since = since.filter(|_| !needs_snapshot);
        let ahead = since.filter(|_| start == Start::Ahead);
        let list = WatchList {
            applier: applier.clone(),
            id,
            usage: Arc::new(Mutex::new(FilterUsage { slots: filters, permit: None })),
        };
        Ok(Subscription {
            node: self.clone(),
            waker,
            drained: ahead.is_some() || is_deferred,
            unverified_zxid: ahead,
            has_caught_up: false,
            needs_snapshot,
            wants_every_change: false,
            reported_permissions: None,
            reset: since.map(|_| ResetReason::TooOld),
            joined,
            unsent: None,
            unread: Vec::new(),
            list,
            _permit: None,
        })
    }
}

impl Subscription {
    /// Attributes the subscription to the client with `authority`, recording its address for
    /// operators. Fails if the clients at that address have used up their share of subscriptions.
    pub fn with_client(mut self, authority: &[AclId]) -> Result<Subscription, Error> {
        let address = client_address(authority);
        let network = ClientNetwork::parse_lossy(address);
        let budget = &self.node.inner.watching;

        {
            let mut usage = self.list.usage.lock();
            let permits = budget
                .subscriptions
                .take(network, 1)
                .zip(budget.filters.take(network, usage.slots));
            let (subscription_permit, filter_permit) = permits.ok_or_else(share_exhausted)?;
            self._permit = Some(subscription_permit);
            usage.permit = Some(filter_permit);
        }

        self.list.applier.subscribers.lock().hub.set_address(self.list.id, address);
        Ok(self)
    }

    /// Records the client's session, which decides whether it sees a textbook provider's drain.
    pub fn with_session(self, session: SessionId) -> Subscription {
        if !session.is_none() {
            self.list.applier.subscribers.lock().hub.set_session(self.list.id, session);
        }
        self
    }

    /// Makes the subscription receive every change, as long as this node retains them. Otherwise a
    /// policy may substitute a snapshot.
    pub fn with_every_change(mut self) -> Subscription {
        self.wants_every_change = true;
        self
    }

    /// Makes [`Subscription::next`] return `Idle` early when anyone's permissions have changed, so
    /// that the subscriber can check its own.
    pub fn with_permission_changes(mut self) -> Subscription {
        self.reported_permissions = Some(self.node.local().last_permission_change());
        self
    }

    /// Makes a delivery count towards a drain only after [`Subscription::report_sent`]. This is for
    /// subscribers that may have to wait between taking a change and sending it.
    pub fn with_send_reports(mut self) -> Subscription {
        let unsent = self.list.applier.subscribers.lock().receipts.track_unsent(self.list.id);
        self.unsent = Some(unsent);
        self
    }

    /// Makes the subscription a [reader](roost_core::watch::Hub::read_logs) of its services' logs.
    /// A delivery of messages may then have none, and the subscriber must call
    /// [`Subscription::take_unread`] after each.
    pub fn with_service_logs(self) -> Subscription {
        self.list.applier.subscribers.lock().hub.read_logs(self.list.id);
        self
    }

    /// Returns the changes in the services' logs that belong to the last delivery.
    pub fn take_unread(&mut self) -> Vec<UnreadChanges> {
        std::mem::take(&mut self.unread)
    }

    /// Reports that the client has been sent all deliveries so far. Has no effect between a
    /// [reset](Subscription::reset) and the snapshot that replaces those deliveries.
    pub fn report_sent(&self) {
        if let Some(unsent) = self.unsent.as_ref().filter(|_| !self.needs_snapshot) {
            unsent.clear();
        }
    }

    /// Discards the pending changes, and makes the next delivery a snapshot with `reason`.
    pub fn reset(&mut self, reason: ResetReason) {
        self.needs_snapshot = true;
        self.drained = false;
        self.reset = Some(reason);
    }

    /// Declares that this node had reached the subscriber's zxid, or had
    /// [caught up](crate::node::NodeWatching::catch_up), before the subscription was created. A
    /// zxid that is still ahead then causes a reset without another read, which could fail.
    pub fn after_catch_up(mut self) -> Subscription {
        self.has_caught_up = true;
        self
    }

    /// Continues with the changes after `zxid`, for a subscriber that prefers them to the snapshot
    /// that it has just received. Returns false if this node no longer retains all of them. In that
    /// case, the next delivery is another snapshot.
    pub fn rewind(&mut self, zxid: Zxid) -> bool {
        self.drained = false;
        let start = self.list.applier.subscribers.lock().hub.restart(self.list.id, zxid);
        start.is_some_and(|start| start != Start::Reset)
    }

    /// Makes the subscriber count as notified of a change only once it has sent a
    /// [receipt](crate::node::NodeWatching::record_receipt) with `id`. Has no effect while a member
    /// could not accept that receipt.
    ///
    /// The client has seen the instances in `lists` up to `since`, so the drains that have started
    /// after that wait for it too.
    pub fn expect_receipts(&self, id: u64, lists: &[&ZnodePath], since: Zxid) {
        if !self.node.local().has(Feature::Receipts) {
            return;
        }

        let lists = lists.iter().map(|list| list.as_str()).collect();
        let mut subscribers = self.list.applier.subscribers.lock();
        subscribers.receipts.expect(self.list.id, id, since);
        subscribers.drains.await_late_receipt(id, since, &lists);
    }

    /// Returns a handle to the set of things that the subscription watches.
    pub fn list(&self) -> WatchList {
        self.list.clone()
    }

    /// Waits up to `wait` until there may be a delivery, but does not take it. Also returns if the
    /// node is stopping. This method is cancel safe.
    pub async fn wait_until_ready(&mut self, wait: Duration) {
        if self.drained && self.unverified_zxid.is_none() {
            tokio::select! {
                biased;
                () = self.waker.notified() => self.drained = false,
                () = self.node.inner.stop.cancelled() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Waits up to `wait` for the next delivery. Returns `None` if the node is stopping. This
    /// method is cancel safe.
    pub async fn next(&mut self, wait: Duration) -> Option<Delivery> {
        // A position ahead of this node is verified first, with a linearizable read.
        if let Some(since) = self.unverified_zxid {
            if !self.has_caught_up {
                // Box this rare step, because every waiting subscriber would have to carry it.
                let read = Box::pin(self.node.read(Consistency::Linearizable, Zxid(0)));
                match tokio::time::timeout(wait.max(VERIFY_TIMEOUT_MIN), read).await {
                    Ok(Ok(_)) => {}
                    // The read has not completed yet. The next call tries again.
                    Err(_) => return Some(Delivery::Idle { upto: since }),
                    Ok(Err(_)) => {
                        self.node.inner.stop.run_until_cancelled(tokio::time::sleep(wait)).await?;
                        return Some(Delivery::Idle { upto: since });
                    }
                }
            }

            self.unverified_zxid = None;
            if let Some(snapshot) = self.restart_unless_reached(since) {
                return snapshot;
            }
        }

        let mut timeout = std::pin::pin!(tokio::time::sleep(wait));
        loop {
            if self.drained && !self.has_unreported_permissions() {
                tokio::select! {
                    biased;
                    () = self.node.inner.stop.cancelled() => return None,
                    () = self.waker.notified() => {}
                    () = timeout.as_mut() => {
                        let upto = self.list.applier.subscribers.lock().hub.upto(self.list.id)?;
                        return Some(Delivery::Idle { upto });
                    }
                }
            }

            if let Some(delivery) = self.take_delivery()? {
                return Some(delivery);
            }
            // Yield, because it can take many steps through the ring to find a change for this
            // subscriber.
            tokio::task::yield_now().await;
        }
    }

    /// Removes the replayed events that a client may not see from `delivery`. If it would miss one
    /// that it needs, returns a snapshot instead. Every caller that sends the values of events must
    /// use this or [`Subscription::screen_messages`].
    pub fn screen(&mut self, delivery: Delivery, authority: &[AclId]) -> Delivery {
        let Delivery::Messages { messages, upto, tree } = delivery else { return delivery };
        if let Ok(messages) = self.screen_messages(messages, authority, false, |_| true) {
            return Delivery::Messages { messages, upto, tree };
        }

        let mut subscribers = self.list.applier.subscribers.lock();
        let tree = self.list.applier.root();
        subscribers.hub.restart(self.list.id, tree.zxid());
        self.drained = false;
        Delivery::Snapshot { tree, reset: Some(ResetReason::TooOld) }
    }

    /// Removes the replayed events that a client may not see, or that `is_wanted` rejects.
    /// `with_previous` is whether the client also gets the values that events replace.
    ///
    /// Changes that happen during the subscription are returned as they are, in O(1). Their own
    /// access control lists are the current ones at that moment, and the caller checks those.
    ///
    /// Fails with the zxid of the last event that is [unavailable](Replay::Unavailable).
    pub fn screen_messages(
        &self,
        mut messages: Vec<Message>,
        authority: &[AclId],
        with_previous: bool,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Result<Vec<Message>, Zxid> {
        if messages.first().is_none_or(|first| first.change.zxid() > self.joined) {
            return Ok(messages);
        }

        let tree = self.list.applier.root();
        let mut unavailable = None;
        messages.retain_mut(|message| {
            let zxid = message.change.zxid();
            if zxid > self.joined {
                return true;
            }

            let mut indexes = Vec::new();
            for (index, event) in message.events().filter(|(_, event)| is_wanted(event)) {
                match tree.replay((zxid, event), with_previous, authority) {
                    Replay::Deliver => indexes.push(index as u32),
                    Replay::Skip => {}
                    Replay::Unavailable => unavailable = Some(zxid),
                }
            }

            let has_events = !indexes.is_empty();
            message.which = Selection::Only(indexes.into());
            has_events
        });
        unavailable.map_or(Ok(messages), Err)
    }

    fn has_unreported_permissions(&self) -> bool {
        let last_change = || self.list.applier.root().last_permission_change();
        self.reported_permissions.is_some_and(|reported| reported != last_change())
    }

    /// Takes the next delivery. Returns `Some(None)` if there is none, and `None` if the
    /// subscription has ended.
    fn take_delivery(&mut self) -> Option<Option<Delivery>> {
        let now_ms = self.list.applier.clock.now_ms();
        let mut subscribers = self.list.applier.subscribers.lock();

        // A wake-up for new permissions must not release messages that are waiting for their wave.
        if self.drained && subscribers.hub.is_waiting(self.list.id) {
            if !self.has_unreported_permissions() {
                return Some(None);
            }
            self.reported_permissions = Some(self.list.applier.root().last_permission_change());
            return Some(Some(Delivery::Idle { upto: subscribers.hub.upto(self.list.id)? }));
        }

        if std::mem::take(&mut self.needs_snapshot) {
            subscribers.hub.skip(self.list.id);
        } else if !self.wants_every_change
            && subscribers.is_snapshot_cheaper(&self.list.applier.root(), self.list.id, now_ms)
        {
            subscribers.hub.skip(self.list.id);
            self.reset = Some(ResetReason::Skipped);
        }

        let hub = &mut subscribers.hub;
        let position = hub.subscriber(self.list.id)?.upto;
        self.unread = hub.take_unread(self.list.id);
        let taken = hub.take(self.list.id, MESSAGES_PER_DELIVERY_MAX)?;
        let has_changes = !taken.messages.is_empty() || !self.unread.is_empty();
        if let Some(unsent) = &self.unsent
            && (taken.lost || has_changes)
        {
            unsent.add_after(position);
        }

        if taken.lost {
            // While the hub's lock is held, the root is exactly the published state.
            let tree = self.list.applier.root();
            hub.restart(self.list.id, tree.zxid())?;
            // Nothing is pending, and the next change may have to wait for its wave.
            self.drained = hub.ring().last() == tree.zxid();
            let reset = self.reset.replace(ResetReason::Skipped);
            return Some(Some(Delivery::Snapshot { tree, reset }));
        }

        self.reset = Some(ResetReason::Skipped);
        self.drained = !taken.more;
        if !has_changes {
            return Some(None);
        }

        // The root is the published state. It does not match a subscriber that has more to take, or
        // that has seen more on another node.
        let root = self.list.applier.root();
        let tree = if self.drained && root.zxid() == taken.upto { Some(root) } else { None };
        Some(Some(Delivery::Messages { messages: taken.messages, upto: taken.upto, tree }))
    }

    /// Restarts the subscription with a snapshot if the zxid `since` does not exist, and returns
    /// what `next` should return. Returns `None` if the zxid exists.
    ///
    /// Any zxid that a client has seen was committed, and this node has just confirmed that it has
    /// all committed entries. A greater zxid is therefore bogus, and waiting for it would silently
    /// skip all changes up to it.
    fn restart_unless_reached(&mut self, since: Zxid) -> Option<Option<Delivery>> {
        let mut subscribers = self.list.applier.subscribers.lock();
        let hub = &mut subscribers.hub;
        let tree = self.list.applier.root();
        if tree.zxid() >= since {
            return None;
        }

        self.drained = false;
        self.reset = Some(ResetReason::Skipped);
        let restarted = hub.restart(self.list.id, tree.zxid());
        Some(restarted.map(|_| Delivery::Snapshot { tree, reset: Some(ResetReason::NotReached) }))
    }
}

impl WatchList {
    /// Starts watching `more`. Fails with `Busy` or `Refused` at the limits of the hub or of the
    /// client's address.
    pub fn add(&self, more: Vec<Watched>) -> Result<(), Error> {
        let wanted: usize = more.iter().map(Watched::slots).sum();
        let mut usage = self.usage.lock();
        if let Some(permit) = &mut usage.permit
            && !permit.grow(wanted)
        {
            return Err(share_exhausted());
        }

        // Release the part of the reservation that turns out not to be needed.
        let result = self.applier.subscribers.lock().hub.watch(self.id, more);
        let added = *result.as_ref().unwrap_or(&0);
        usage.slots += added;
        if let Some(permit) = &mut usage.permit {
            permit.shrink(wanted - added);
        }
        result.map(drop)
    }

    /// Stops watching `less`.
    pub fn remove(&self, less: &[Watched]) {
        let mut usage = self.usage.lock();
        let removed: usize = {
            let mut subscribers = self.applier.subscribers.lock();
            let removed = less.iter().filter(|watched| subscribers.hub.unwatch(self.id, watched));
            removed.map(Watched::slots).sum()
        };

        usage.slots -= removed;
        if let Some(permit) = &mut usage.permit {
            permit.shrink(removed);
        }
    }
}

fn share_exhausted() -> Error {
    let what = "the per-address subscription allowance";
    Error::Busy { what, retry_after_ms: RETRY_AFTER_MS }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.list.applier.subscribers.lock().unsubscribe(self.list.id);
    }
}
