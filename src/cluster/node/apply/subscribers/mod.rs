//! All clients that this node notifies of changes: *streams*, which subscribe to paths or services,
//! and *channels*, the connections of protocols that respond in request order.
//!
//! One lock protects them all. It is held while a new root is published, changes are delivered and
//! responses are sent, so whoever holds it sees either all of those steps or none.
//!
//! The methods of [`Subscribers`] are grouped by their callers:
//!
//! | file | task |
//! |---|---|
//! | this one | publishes an entry or a snapshot, and releases delayed notifications |
//! | `streams` | adds and removes streams, and takes their deliveries |
//! | `connections` | opens, polls and closes channels |
//! | `retained` | reads and extends the recent changes |
//! | `audience` | says who subscribes to what, and who has been notified of a drain |
//!
//! The other files work under the lock:
//!
//! | file | task |
//! |---|---|
//! | `notify` | fans out each transaction, and finds the services that it affects |
//! | `channels`, `withheld` | the responses and notifications that are queued for each channel |
//! | `failing` | finds the entries of the Curator view that change because of other providers |
//! | `spread` | delays events as policies require |
//! | `drains` | tracks which clients must be notified of each drain |
//! | `receipts` | the streams whose clients confirm when a change is in effect |

pub(crate) mod audience;
pub(crate) mod channels;
pub(crate) mod connections;
pub(crate) mod drains;
mod failing;
mod notify;
pub(crate) mod receipts;
mod retained;
pub(crate) mod spread;
pub(crate) mod streams;
mod withheld;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::Notify;

use roost_core::tree::Tree;
use roost_core::types::{Op, Reply, ZnodePath, Zxid};
use roost_core::watch::{Bounds, ClockOffset, Hub, Pacer, Rate};
use roost_net::clock::Clock;

use super::outbox::Outbox;
use crate::node::time::MonotonicTime;
use channels::{ChannelTable, CloseReason};
use drains::Drains;
use receipts::Receipts;

pub(crate) use notify::{AppliedTxn, annotate_with_services};

/// A log entry that opens or closes this many sessions is part of a mass deployment. No port has a
/// backlog when one begins, because providers stop over their established connections.
const MASS_TURNOVER_SESSIONS: usize = 32;

/// The owner of the node's streams and channels, and of their lock.
pub(crate) struct Subscribers {
    /// Lock order: this lock before the write window and the outbox.
    state: Mutex<SubscriberState>,
    /// The applier's root. While `state` is locked, it matches what has been delivered.
    root: Arc<ArcSwap<Tree>>,
    clock: Clock,
    /// Notified when a delayed delivery becomes due earlier than all the others.
    due_sooner: Notify,
}

/// All clients that are notified of changes, and the state that paces the deliveries.
struct SubscriberState {
    /// Stream subscribers.
    hub: Hub,
    /// Connections of protocols that respond in request order.
    channels: ChannelTable,
    drains: Drains,
    receipts: Receipts,
    /// Determines the interval between deliveries.
    pacer: Pacer,
    /// Whether clients are coming and going: the current log entry opens or closes a session, or
    /// the node is in a storm.
    has_turnover: bool,

    /// The recent rate of events.
    events: Rate,
    /// The offset between the node's clock and the cluster clock, which schedules the waves.
    clock_offset: ClockOffset,
    /// Paths that have had urgent changes since the delayed notifications were last checked.
    urgent: HashSet<ZnodePath>,
    /// Whether Curator consumers see the providers in roost's native layout when no policy says
    /// otherwise.
    curator_by_default: bool,
}

/// What subscribers have to know about an applied log entry.
pub(crate) struct AppliedEntry<'a> {
    /// The state after the entry.
    pub(crate) tree: &'a Tree,
    /// The transactions that have events.
    pub(crate) changes: Vec<AppliedTxn>,
    /// The ops that may have opened, moved or closed a session, with their replies.
    pub(crate) session_changes: &'a [(Op, Reply)],
    pub(crate) now: MonotonicTime,
    /// Whether the entry has set the tree's cluster clock.
    pub(crate) has_time: bool,
    /// Whether the node is in a storm of new connections.
    pub(crate) is_storm: bool,
}

impl Subscribers {
    pub(crate) fn new(
        root: Arc<ArcSwap<Tree>>,
        clock: Clock,
        bounds: Bounds,
        pacer: Pacer,
    ) -> Subscribers {
        let state = SubscriberState {
            hub: Hub::new(Zxid(0), bounds),
            channels: ChannelTable::new(bounds),
            drains: Drains::default(),
            receipts: Receipts::default(),
            pacer,
            has_turnover: false,
            events: Rate::default(),
            clock_offset: ClockOffset::default(),
            urgent: HashSet::new(),
            curator_by_default: false,
        };
        Subscribers { state: Mutex::new(state), root, clock, due_sooner: Notify::new() }
    }

    fn root(&self) -> Arc<Tree> {
        self.root.load_full()
    }

    /// Runs `f` under the lock. After releasing the lock, wakes the connections that `f` queued
    /// something for.
    fn update_and_wake<R>(&self, f: impl FnOnce(&mut SubscriberState) -> R) -> R {
        let (result, wakeups) = {
            let mut state = self.state.lock();
            (f(&mut state), state.channels.take_wakeups())
        };

        for waker in &wakeups {
            waker.notify_one();
        }
        result
    }

    /// Publishes, notifies and responds under one lock and in this order, so that a client with a
    /// response can read its write and has received all earlier notifications.
    ///
    /// `swap_root` publishes the entry's tree and returns the previous root. `respond` delivers the
    /// results of this node's own transactions.
    pub(crate) fn publish(
        &self,
        entry: AppliedEntry<'_>,
        swap_root: impl FnOnce() -> Arc<Tree>,
        respond: impl FnOnce(&mut ChannelTable),
    ) {
        let AppliedEntry { tree, changes, session_changes, now, has_time, is_storm } = entry;
        let now_ms = now.as_monotonic_ms();

        self.update_and_wake(|state| {
            if has_time {
                state.clock_offset.observe(now_ms, tree.cluster_ms());
            }
            state.has_turnover = is_storm || !session_changes.is_empty();

            let before = swap_root();
            let previous_due_ms = state.next_due_ms();
            state.notify_entry(now_ms, &before, tree, changes);

            // Wake the task that delivers delayed notifications if the next one is now due earlier.
            if let Some(due_ms) = state.next_due_ms()
                && previous_due_ms.is_none_or(|previous_ms| due_ms < previous_ms)
            {
                self.due_sooner.notify_one();
            }
            drop(before);

            if is_storm || session_changes.len() >= MASS_TURNOVER_SESSIONS {
                state.pacer.expect_lasting_load();
            }

            for (op, reply) in session_changes {
                state.channels.on_session_change(op, reply);
            }

            respond(&mut state.channels);
        });
    }

    /// Like [`Subscribers::publish`], for a snapshot at `zxid`. The changes that it skipped are
    /// unknown, so every subscriber starts over.
    pub(crate) fn publish_snapshot(
        &self,
        zxid: Zxid,
        store_root: impl FnOnce(),
        respond: impl FnOnce(&mut ChannelTable),
    ) {
        self.update_and_wake(|state| {
            store_root();

            state.hub.reset_all(zxid);
            state.channels.disconnect_all(CloseReason::Skipped);
            // A drain may have ended and started again in the meantime.
            state.drains = Drains::default();

            respond(&mut state.channels);
        });
    }

    /// Tells the clients of all writes in `outbox` that the outcome is unknown.
    pub(crate) fn abandon_writes(&self, outbox: &Outbox) {
        self.update_and_wake(|state| outbox.clear(&mut state.channels));
    }

    /// Wakes clients with delayed notifications as soon as their delay has elapsed. Never returns.
    pub(crate) async fn release_delayed(&self) {
        loop {
            let now_ms = self.clock.now_ms();
            let next_due_ms = self.update_and_wake(|state| {
                state.release_until(now_ms, now_ms);
                state.next_due_ms()
            });

            let wait = next_due_ms.map_or(Duration::MAX, |due_ms| {
                Duration::from_millis(due_ms.saturating_sub(now_ms))
            });
            drop(tokio::time::timeout(wait, self.due_sooner.notified()).await);
        }
    }

    /// Sets whether Curator consumers see the providers in roost's native layout when no policy
    /// says otherwise.
    pub(crate) fn set_curator_default(&self, by_default: bool) {
        self.state.lock().curator_by_default = by_default;
    }
}
