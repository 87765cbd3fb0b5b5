//! Opens, polls and closes channels. This is the part of a [`Channel`](crate::node::Channel) that
//! needs the lock.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use roost_core::limits::WATCHES_REMOVED_AT_ONCE;
use roost_core::tree::Tree;
use roost_core::types::{AclId, Error, EventType, Owner, SessionId, ZnodePath};
use roost_core::watch::{WatchMode, WatcherId, Watches, WatchesFull};

use super::channels::{CloseReason, Inbox};
use super::{SubscriberState, Subscribers};
use crate::fair_limit::Permit;

/// A channel's part of the node's budgets for watches. Each poll brings it up to date.
pub(crate) struct WatchPermits {
    /// The memory reserved for the paths that the channel watches.
    memory: Mutex<Permit>,
    count: Mutex<Permit>,
}

impl WatchPermits {
    pub(crate) fn new(memory: Permit, count: Permit) -> WatchPermits {
        WatchPermits { memory: Mutex::new(memory), count: Mutex::new(count) }
    }
}

/// Access to a channel's watches while it is being polled.
pub struct ChannelWatches<'a> {
    watches: &'a mut Watches,
    id: WatcherId,
    /// The channel's part of the memory for watches.
    memory: &'a mut Permit,
}

impl ChannelWatches<'_> {
    /// Sets a watch. Fails if the node or the client's address has reached its limit.
    pub fn add(&mut self, path: &ZnodePath, mode: WatchMode) -> Result<(), WatchesFull> {
        // One poll can set thousands of watches. If they were charged only afterwards, each leaking
        // client would take that many from the reserve of the others.
        self.memory.set(self.watches.path_bytes(self.id));
        if !self.memory.has_capacity() && !self.has(path.as_str(), mode) {
            return Err(WatchesFull);
        }
        self.watches.add(self.id, path, mode)
    }

    /// Removes a watch. Returns whether it existed.
    pub fn remove(&mut self, path: &str, mode: WatchMode) -> bool {
        self.watches.remove(self.id, path, mode)
    }

    /// Returns whether the watch is set.
    pub fn has(&self, path: &str, mode: WatchMode) -> bool {
        self.watches.has(self.id, path, mode)
    }
}

impl Subscribers {
    /// Opens a channel that is woken through `waker`. Fails with `Busy` if there are too many.
    pub(crate) fn open_channel(
        &self,
        owner: Owner,
        authority: Arc<[AclId]>,
        waker: Arc<Notify>,
    ) -> Result<WatcherId, Error> {
        self.state.lock().channels.open(owner, authority, waker)
    }

    /// Binds `session` to a channel, which is told to close if the session has ended or moved.
    pub(crate) fn bind_channel(&self, id: WatcherId, session: SessionId) {
        self.update_and_wake(|state| state.channels.bind(id, session, &self.root()));
    }

    /// Replaces the identities of a channel's client, and delivers the withheld notifications that
    /// it may see now.
    pub(crate) fn set_channel_authority(&self, id: WatcherId, authority: Arc<[AclId]>) {
        self.update_and_wake(|state| {
            let root = self.root();
            state.channels.set_authority(id, authority);
            // No reconnect is needed: the client itself retries the requests that were rejected
            // before it authenticated.
            state.channels.readmit(id, root.zxid(), root.access());
        });
    }

    /// Records that a channel was denied a watch on `path`, along with the event that it may have
    /// `missed`. Returns `false` instead if the watch `is_permitted` in the current root.
    pub(crate) fn withhold_watch(
        &self,
        id: WatcherId,
        path: &str,
        missed: Option<EventType>,
        is_permitted: impl FnOnce(&Tree) -> bool,
    ) -> bool {
        let mut state = self.state.lock();
        // Check again under the lock. If the permission was granted in the meantime, nothing would
        // ever revisit the withheld watch.
        if is_permitted(&self.root()) {
            return false;
        }

        if let Ok(path) = ZnodePath::parse(path) {
            state.channels.withhold(id, &path, missed);
        }
        true
    }

    /// Collects a channel's responses and notifications into `inbox`, consistently with one root.
    /// See [`Channel::poll`](crate::node::Channel::poll).
    pub(crate) fn poll_channel<R>(
        &self,
        id: WatcherId,
        permits: &WatchPermits,
        inbox: &mut Inbox,
        wants_notices: bool,
        f: impl FnOnce(&Arc<Tree>, &Inbox, ChannelWatches<'_>) -> (R, bool),
    ) -> (R, bool) {
        let mut state = self.state.lock();
        let root = self.root();
        let SubscriberState { channels, clock_offset, .. } = &mut *state;
        channels.poll(id, inbox);

        let mut memory = permits.memory.lock();
        let watches = ChannelWatches { watches: &mut channels.watches, id, memory: &mut memory };
        let (result, reveals_state) = f(&root, inbox, watches);
        memory.set(channels.watches.path_bytes(id));
        permits.count.lock().set(channels.watches.len_of(id));

        let now = || clock_offset.moment(self.clock.now_ms());
        let has_all = wants_notices && channels.take_notices(id, reveals_state, now, inbox);
        (result, has_all)
    }

    /// Tells the connections of all channels to close.
    pub(crate) fn disconnect_channels(&self, reason: CloseReason) {
        self.update_and_wake(|state| state.channels.disconnect_all(reason));
    }

    /// Tells one channel's connection to close, as applying an entry can.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn disconnect_channel(&self, id: WatcherId, reason: CloseReason) {
        self.state.lock().channels.disconnect(id, reason);
    }

    /// Removes a channel and its watches.
    pub(crate) fn close_channel(&self, id: WatcherId) {
        self.state.lock().channels.close(id);

        // Remove the watches in batches, so that the lock is not held for a million of them at
        // once.
        while !self.state.lock().channels.watches.unregister(id, WATCHES_REMOVED_AT_ONCE) {}
    }
}
