//! Stream subscriptions: delivers every change in order, or a snapshot if the subscriber has fallen
//! too far behind.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use roost_core::identity::{client_address, permits};
use roost_core::limits::{
    FILTER_BYTES, FILTERS_MAX, SUBSCRIPTION_BYTES, SUBSCRIPTIONS_MAX, WATCHED_BYTES_MAX,
};
use roost_core::tree::{Replay, Tree};
use roost_core::types::{AclId, Error, Event, Feature, Perms, SessionId, ZnodePath, Zxid};
use roost_core::watch::{Message, Selection, Start, SubscriberId, UnreadChanges, Watched};
use roost_net::process::{count_budget, memory_budget};

use crate::fair_limit::{ClientNetwork, FairLimit, Permit};
use crate::node::apply::applier::Applier;
use crate::node::apply::subscribers::streams::{Delivery, NewStream, ResetReason, StreamState};
use crate::node::{Consistency, Node};

/// How long a client should wait before retrying if its address has too many subscriptions, in
/// milliseconds.
const RETRY_AFTER_MS: u64 = 1_000;
/// The minimum time that a resumed subscription gets to verify that its zxid exists.
const VERIFY_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// A subscription to changes, which is cancelled on drop.
pub struct Subscription {
    node: Node,
    waker: Arc<Notify>,
    stream: StreamState,
    /// The zxid to resume from, as long as it is unknown whether the cluster has reached it.
    unverified_zxid: Option<Zxid>,
    /// Whether the node has caught up with the cluster since the client obtained its zxid.
    has_caught_up: bool,
    /// The node's zxid when the subscription was created. Changes up to it are replayed history.
    joined: Zxid,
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
        let NewStream { id, since, start, joined, slots, is_deferred } =
            applier.subscribers.subscribe(watched, lists, since, turn, wake)?;

        let since = since.filter(|_| !needs_snapshot);
        let ahead = since.filter(|_| start == Start::Ahead);
        let list = WatchList {
            applier: applier.clone(),
            id,
            usage: Arc::new(Mutex::new(FilterUsage { slots, permit: None })),
        };
        let stream = StreamState {
            id,
            drained: ahead.is_some() || is_deferred,
            needs_snapshot,
            wants_every_change: false,
            reported_permissions: None,
            reset: since.map(|_| ResetReason::TooOld),
            unsent: None,
            unread: Vec::new(),
        };
        Ok(Subscription {
            node: self.clone(),
            waker,
            stream,
            unverified_zxid: ahead,
            has_caught_up: false,
            joined,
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

        self.list.applier.subscribers.set_stream_address(self.list.id, address);
        Ok(self)
    }

    /// Records the client's session, which decides whether it sees a textbook provider's drain.
    pub fn with_session(self, session: SessionId) -> Subscription {
        if !session.is_none() {
            self.list.applier.subscribers.set_stream_session(self.list.id, session);
        }
        self
    }

    /// Makes the subscription receive every change, as long as this node retains them. Otherwise a
    /// policy may substitute a snapshot.
    pub fn with_every_change(mut self) -> Subscription {
        self.stream.wants_every_change = true;
        self
    }

    /// Makes [`Subscription::next`] return `Idle` early when anyone's permissions have changed, so
    /// that the subscriber can check its own.
    pub fn with_permission_changes(mut self) -> Subscription {
        self.stream.reported_permissions = Some(self.node.local().last_permission_change());
        self
    }

    /// Makes a delivery count towards a drain only after [`Subscription::report_sent`]. This is for
    /// subscribers that may have to wait between taking a change and sending it.
    pub fn with_send_reports(mut self) -> Subscription {
        self.list.applier.subscribers.expect_send_reports(&mut self.stream);
        self
    }

    /// Makes the subscription a [reader](roost_core::watch::Hub::read_logs) of its services' logs.
    /// A delivery of messages may then have none, and the subscriber must call
    /// [`Subscription::take_unread`] after each.
    pub fn with_service_logs(self) -> Subscription {
        self.list.applier.subscribers.use_service_logs(self.list.id);
        self
    }

    /// Returns the changes in the services' logs that belong to the last delivery.
    pub fn take_unread(&mut self) -> Vec<UnreadChanges> {
        std::mem::take(&mut self.stream.unread)
    }

    /// Reports that the client has been sent all deliveries so far. Has no effect between a
    /// [reset](Subscription::reset) and the snapshot that replaces those deliveries.
    pub fn report_sent(&self) {
        if let Some(unsent) = self.stream.unsent.as_ref().filter(|_| !self.stream.needs_snapshot) {
            unsent.clear();
        }
    }

    /// Discards the pending changes, and makes the next delivery a snapshot with `reason`.
    pub fn reset(&mut self, reason: ResetReason) {
        self.stream.needs_snapshot = true;
        self.stream.drained = false;
        self.stream.reset = Some(reason);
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
        self.list.applier.subscribers.rewind(&mut self.stream, zxid)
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
        self.list.applier.subscribers.expect_receipts(self.list.id, id, &lists, since);
    }

    /// Returns a handle to the set of things that the subscription watches.
    pub fn list(&self) -> WatchList {
        self.list.clone()
    }

    /// Waits up to `wait` until there may be a delivery, but does not take it. Also returns if the
    /// node is stopping. This method is cancel safe.
    pub async fn wait_until_ready(&mut self, wait: Duration) {
        if self.stream.drained && self.unverified_zxid.is_none() {
            tokio::select! {
                biased;
                () = self.waker.notified() => self.stream.drained = false,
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
            if let Some(snapshot) =
                self.list.applier.subscribers.restart_unless_reached(&mut self.stream, since)
            {
                return snapshot;
            }
        }

        let mut timeout = std::pin::pin!(tokio::time::sleep(wait));
        loop {
            if self.stream.drained
                && !self.list.applier.subscribers.has_unreported_permissions(&self.stream)
            {
                tokio::select! {
                    biased;
                    () = self.node.inner.stop.cancelled() => return None,
                    () = self.waker.notified() => {}
                    () = timeout.as_mut() => {
                        let upto = self.list.applier.subscribers.position(self.list.id)?;
                        return Some(Delivery::Idle { upto });
                    }
                }
            }

            if let Some(delivery) = self.list.applier.subscribers.take_delivery(&mut self.stream)? {
                return Some(delivery);
            }
            // Yield, because it can take many steps through the ring to find a change for this
            // subscriber.
            tokio::task::yield_now().await;
        }
    }

    /// Removes the replayed events that a client may not see from `delivery`. If it would miss one
    /// that it needs, returns a snapshot instead. Every caller that sends the values of events must
    /// use this or [`Subscription::screen_replayed`], which also explains `is_removal`.
    pub fn screen_delivery(
        &mut self,
        delivery: Delivery,
        authority: &[AclId],
        is_removal: impl Fn(&Tree, &Event) -> bool,
    ) -> Delivery {
        let Delivery::Messages { messages, upto, tree } = delivery else { return delivery };
        if let Ok(messages) = self.screen_replayed(messages, authority, false, |_| true, is_removal)
        {
            return Delivery::Messages { messages, upto, tree };
        }

        let tree = self.list.applier.subscribers.restart_from_root(&mut self.stream);
        Delivery::Snapshot { tree, reset: Some(ResetReason::TooOld) }
    }

    /// Removes the replayed events that a client may not see, or that `is_wanted` rejects.
    /// `with_previous` is whether the client also gets the values that events replace.
    ///
    /// `is_removal` tells whether the client would get an event as a deletion, as it may for a
    /// drain. Such an event is not skipped just because a private znode has taken the path since.
    /// The client would keep the old one, whose real deletion then means nothing to it.
    ///
    /// Changes that happen during the subscription are returned as they are, in O(1). Their own
    /// access control lists are the current ones at that moment, and the caller checks those.
    ///
    /// Fails with the zxid of the last event that is [unavailable](Replay::Unavailable).
    pub fn screen_replayed(
        &self,
        mut messages: Vec<Message>,
        authority: &[AclId],
        with_previous: bool,
        is_wanted: impl Fn(&Event) -> bool,
        is_removal: impl Fn(&Tree, &Event) -> bool,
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
                let mut replay = tree.replay((zxid, event), with_previous, authority);
                if replay == Replay::Skip
                    && permits(&event.acl, authority, Perms::READ)
                    && is_removal(&tree, event)
                {
                    // A deletion by itself reveals no value.
                    replay = if with_previous { Replay::Unavailable } else { Replay::Deliver };
                }

                match replay {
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
        let result = self.applier.subscribers.watch(self.id, more);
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
        let removed = self.applier.subscribers.unwatch(self.id, less);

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
        self.list.applier.subscribers.unsubscribe(self.list.id);
    }
}
