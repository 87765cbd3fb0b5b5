use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::fair_limit::{ClientNetwork, FairLimit, Permit};
use crate::identity::address_of;
use crate::limits::{
    FILTER_BYTES, FILTERS_MAX, MESSAGES_PER_DELIVERY_MAX, SUBSCRIPTIONS_MAX, WATCHED_BYTES_MAX,
};
use crate::node::apply::applier::Applier;
use crate::node::apply::spread::paths_of;
use crate::node::{Consistency, Node};
use crate::process::memory_part;
use crate::tree::Tree;
use crate::types::{AclId, Error, ZnodePath, Zxid};
use crate::watch::{Message, Start, SubscriberId, Watched};

/// When a client should retry if its address has too many subscriptions, ms.
const RETRY_AFTER_MS: u64 = 1_000;
/// The minimum time in which a new subscription finds out whether its zxid exists.
const AHEAD_PATIENCE: Duration = Duration::from_secs(1);

/// Why a subscriber gets a snapshot although it had a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetReason {
    /// Changes after its zxid are no longer stored.
    TooOld,
    /// The cluster has not reached its zxid: it is invented, or from another cluster.
    NotReached,
    /// It was too slow, this node installed a snapshot, or a policy spreads the changes and the state is smaller than they are.
    Skipped,
}

/// The next delivery to a subscriber.
pub enum Delivery {
    /// A state to start from: at the beginning, and after skipped changes.
    Snapshot {
        /// The state. Changes after its zxid follow.
        tree: Arc<Tree>,
        /// Why changes were skipped, if they were.
        reset: Option<ResetReason>,
    },
    /// Changes, in order.
    Messages {
        /// The changes.
        messages: Vec<Message>,
        /// After these, the subscriber has everything up to this zxid.
        upto: Zxid,
        /// The state at exactly this zxid, if there is nothing more to take.
        tree: Option<Arc<Tree>>,
    },
    /// Nothing happened within the time.
    Idle {
        /// The subscriber has everything up to this zxid.
        upto: Zxid,
    },
}

/// A subscription. It ends when it is dropped.
pub struct Subscription {
    node: Node,
    woken: Arc<Notify>,
    /// Has nothing to take until it is woken.
    drained: bool,
    /// The zxid to resume from, while it is unknown whether the cluster has reached it.
    ahead: Option<Zxid>,
    /// It has to begin with a snapshot.
    takes_snapshot: bool,
    /// Whether it gets each change that this node still has, even if the state is smaller.
    takes_each: bool,
    /// The reason for the next reset. For a new subscription it is the beginning, for a resumed one that it is too late.
    reset: Option<ResetReason>,
    list: WatchList,
    /// What its client takes of the node's subscriptions.
    _place: Option<Permit>,
}

/// What a subscription watches. A clone is the same list, also while another task waits for changes.
#[derive(Clone)]
pub struct WatchList {
    applier: Arc<Applier>,
    id: SubscriberId,
    /// The places of what it watches, and what the client takes of those of the node.
    share: Arc<Mutex<(usize, Option<Permit>)>>,
}

/// The subscriptions and the watched paths of a node, which its clients share.
pub(crate) struct SubscriptionBudget {
    subscriptions: FairLimit,
    filters: FairLimit,
    /// For the paths of ZooKeeper watches, in bytes.
    pub(super) watched: FairLimit,
}

impl Default for SubscriptionBudget {
    fn default() -> SubscriptionBudget {
        SubscriptionBudget {
            subscriptions: FairLimit::new(SUBSCRIPTIONS_MAX),
            filters: FairLimit::new(memory_part(FILTERS_MAX * FILTER_BYTES) / FILTER_BYTES),
            watched: FairLimit::new(memory_part(WATCHED_BYTES_MAX)),
        }
    }
}

impl Node {
    /// Subscribes to paths, beginning with a snapshot or after a zxid that the client has. `turn`
    /// ([`turn_of`](crate::watch::turn_of)) selects its wave if a policy spreads the changes. Errors: `Busy` and `Refused` at the
    /// limits of the hub, `NotInitialized` and `NoLeader` if this node has no state yet.
    pub fn subscribe(
        &self,
        watched: Vec<impl Into<Watched>>,
        since: Option<Zxid>,
        turn: u64,
    ) -> Result<Subscription, Error> {
        self.enter(watched, &[], |_| since, turn, false)
    }

    /// Like [`Node::subscribe`] for services with these lists, but always begins with a snapshot. The client uses only what it has not
    /// `seen`.
    pub fn subscribe_by_snapshot(
        &self,
        watched: Vec<Watched>,
        lists: &[&ZnodePath],
        seen: Option<Zxid>,
        turn: u64,
    ) -> Result<Subscription, Error> {
        self.enter(watched, lists, |_| seen, turn, true)
    }

    /// Like [`Node::subscribe`], for changes from now on: the client reads the present state after this.
    pub fn subscribe_to_later(
        &self,
        watched: Vec<Watched>,
        turn: u64,
    ) -> Result<Subscription, Error> {
        self.enter(watched, &[], |present| Some(present.zxid()), turn, false)
    }

    fn enter(
        &self,
        watched: Vec<impl Into<Watched>>,
        lists: &[&ZnodePath],
        since: impl FnOnce(&Tree) -> Option<Zxid>,
        turn: u64,
        takes_snapshot: bool,
    ) -> Result<Subscription, Error> {
        self.check_state()?;
        let watched: Vec<Watched> = watched.into_iter().map(Into::into).collect();
        let woken = Arc::new(Notify::new());
        let wake = {
            let woken = woken.clone();
            Box::new(move || woken.notify_one())
        };
        let applier = &self.inner.applier;
        let now_ms = applier.clock.now_ms();
        let mut subscribers = applier.subscribers.lock();
        // Under this lock, the root is the published state.
        let since = since(&applier.root());
        // Missed changes can be spread. A request without a position is answered at once.
        let paths = paths_of(&watched).chain(lists.iter().copied());
        let wait = since.and_then(|_| subscribers.wait(&applier.root(), paths, turn, now_ms));
        let filters = watched.iter().map(Watched::places).sum();
        let (id, start) = subscribers.hub.subscribe(watched, since, turn, wake)?;
        let is_held = wait.is_some_and(|wait| subscribers.hub.defer(id, wait, now_ms));
        drop(subscribers);
        if is_held {
            applier.due_sooner.notify_one();
        }
        let since = since.filter(|_| !takes_snapshot);
        let ahead = since.filter(|_| start == Start::Ahead);
        let list = WatchList {
            applier: applier.clone(),
            id,
            share: Arc::new(Mutex::new((filters, None))),
        };
        Ok(Subscription {
            node: self.clone(),
            woken,
            drained: ahead.is_some() || is_held,
            ahead,
            takes_snapshot,
            takes_each: false,
            reset: since.map(|_| ResetReason::TooOld),
            list,
            _place: None,
        })
    }
}

impl Subscription {
    /// Notes the address of the client, for operators. Error: the clients at this address have their share of all subscriptions.
    pub fn of(mut self, authority: &[AclId]) -> Result<Subscription, Error> {
        let address = address_of(authority);
        let (site, room) = (ClientNetwork::named(address), &self.node.inner.watching);
        {
            let mut share = self.list.share.lock();
            let places = room.subscriptions.take(site, 1).zip(room.filters.take(site, share.0));
            let (place, filters) = places.ok_or_else(share_taken)?;
            (self._place, share.1) = (Some(place), Some(filters));
        }
        self.list.applier.subscribers.lock().hub.note_address(self.list.id, address);
        Ok(self)
    }

    /// Returns the same subscription, which gets each change as long as this node has them all. A policy can otherwise send the state instead.
    pub fn of_each_change(mut self) -> Subscription {
        self.takes_each = true;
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

    /// Returns the list of what it watches.
    pub fn list(&self) -> WatchList {
        self.list.clone()
    }

    /// Waits for the next delivery, at most `wait`. `None` if the node is stopping. Cancel safe.
    pub async fn next(&mut self, wait: Duration) -> Option<Delivery> {
        if let Some(since) = self.ahead {
            let asked = self.node.read(Consistency::Linearizable, Zxid(0));
            match tokio::time::timeout(wait.max(AHEAD_PATIENCE), asked).await {
                Ok(Ok(_)) => self.ahead = None,
                // There is no answer at present. The next call asks again.
                Err(_) => return Some(Delivery::Idle { upto: since }),
                Ok(Err(_)) => {
                    self.node.inner.stop.run_until_cancelled(tokio::time::sleep(wait)).await?;
                    return Some(Delivery::Idle { upto: since });
                }
            }
            if let Some(snapshot) = self.begin_again_unless_reached(since) {
                return snapshot;
            }
        }
        let mut patience = std::pin::pin!(tokio::time::sleep(wait));
        loop {
            if self.drained {
                tokio::select! {
                    biased;
                    () = self.node.inner.stop.cancelled() => return None,
                    () = self.woken.notified() => {}
                    () = patience.as_mut() => {
                        let upto = self.list.applier.subscribers.lock().hub.upto(self.list.id)?;
                        return Some(Delivery::Idle { upto });
                    }
                }
            }
            if let Some(delivery) = self.take()? {
                return Some(delivery);
            }
            // There can be many steps through the ring without a change for this subscriber.
            tokio::task::yield_now().await;
        }
    }

    /// Takes the next delivery: `Some(None)` if there is none, `None` if the subscription has ended.
    fn take(&mut self) -> Option<Option<Delivery>> {
        let now_ms = self.list.applier.clock.now_ms();
        let mut subscribers = self.list.applier.subscribers.lock();
        if std::mem::take(&mut self.takes_snapshot) {
            subscribers.hub.skip(self.list.id);
        } else if !self.takes_each
            && subscribers.is_state_less(&self.list.applier.root(), self.list.id, now_ms)
        {
            subscribers.hub.skip(self.list.id);
            self.reset = Some(ResetReason::Skipped);
        }
        let hub = &mut subscribers.hub;
        let taken = hub.take(self.list.id, MESSAGES_PER_DELIVERY_MAX)?;
        if taken.lost {
            // Under the hub's lock, the root is exactly the published state.
            let tree = self.list.applier.root();
            hub.restart(self.list.id, tree.zxid())?;
            // Nothing is waiting, and the next change may have to wait for its wave.
            self.drained = hub.ring().last() == tree.zxid();
            let reset = self.reset.replace(ResetReason::Skipped);
            return Some(Some(Delivery::Snapshot { tree, reset }));
        }
        self.reset = Some(ResetReason::Skipped);
        self.drained = !taken.more;
        Some(match taken.messages.is_empty() {
            false => {
                // Under the hub's lock, the root is the published state. A subscriber that has seen more on another node, or has
                // more to take, is at another state.
                let tree = Some(self.list.applier.root());
                let tree = tree.filter(|tree| self.drained && tree.zxid() == taken.upto);
                Some(Delivery::Messages { messages: taken.messages, upto: taken.upto, tree })
            }
            true => None,
        })
    }

    /// A zxid that a client has seen was committed, and this node has just confirmed that it has all committed entries. So if the
    /// zxid is greater, it does not exist. Waiting for it would silently skip all changes up to it.
    fn begin_again_unless_reached(&mut self, since: Zxid) -> Option<Option<Delivery>> {
        let mut subscribers = self.list.applier.subscribers.lock();
        let hub = &mut subscribers.hub;
        let tree = self.list.applier.root();
        if tree.zxid() >= since {
            return None;
        }
        self.drained = false;
        self.reset = Some(ResetReason::Skipped);
        let begun = hub.restart(self.list.id, tree.zxid());
        Some(begun.map(|_| Delivery::Snapshot { tree, reset: Some(ResetReason::NotReached) }))
    }
}

impl WatchList {
    /// Watches more from now on. Errors: `Busy` and `Refused` at the limits of the hub, or of the clients at this address.
    pub fn add(&self, more: Vec<Watched>) -> Result<(), Error> {
        let wanted: usize = more.iter().map(Watched::places).sum();
        let mut share = self.share.lock();
        if share.1.as_mut().is_some_and(|filters| !filters.grow(wanted)) {
            return Err(share_taken());
        }
        let added = self.applier.subscribers.lock().hub.watch(self.id, more);
        let new = *added.as_ref().unwrap_or(&0);
        share.0 += new;
        share.1.iter_mut().for_each(|filters| filters.shrink(wanted - new));
        added.map(drop)
    }

    /// Watches less from now on.
    pub fn remove(&self, less: &[Watched]) {
        let mut share = self.share.lock();
        let removed: usize = {
            let mut subscribers = self.applier.subscribers.lock();
            let removed = less.iter().filter(|one| subscribers.hub.unwatch(self.id, one));
            removed.map(Watched::places).sum()
        };
        share.0 -= removed;
        share.1.iter_mut().for_each(|filters| filters.shrink(removed));
    }
}

fn share_taken() -> Error {
    let what = "the share of one address of the subscriptions";
    Error::Busy { what, retry_after_ms: RETRY_AFTER_MS }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.list.applier.subscribers.lock().unsubscribe(self.list.id);
    }
}
