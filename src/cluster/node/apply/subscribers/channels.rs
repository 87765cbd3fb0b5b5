//! The responses and watch notifications that are queued for each channel.
//!
//! All of this is protected by the lock under which the applier publishes a new root. A connection
//! that polls under that lock sees a root together with every notification and response up to it.
//! Nothing needs reordering afterwards, and a watch that is set during a poll neither misses a
//! change nor fires for one that the client has already seen.
//!
//! Notifications can be delayed so that they are delivered in batches, and a connection is not
//! woken for delayed ones. If it polls anyway, it takes them only when it is about to send
//! something that could reveal the new state, because a notification must never arrive after that.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use tokio::sync::Notify;

use roost_core::access::{Access, Right};
use roost_core::identity::permits;
use roost_core::limits::{NOTICES_KEPT_MIN, NOTICES_PER_LINE_MAX, NOTICES_TOTAL_MAX};
use roost_core::registry::has_sequence_number;
use roost_core::tree::{ClientEvent, Tree};
use roost_core::types::{
    AclId, Error, Event, EventType, NodeId, Op, Owner, Perms, Reply, SessionId, ZnodePath, Zxid,
};
use roost_core::watch::{
    AclSource, Bounds, Delay, DelayQueue, Moment, Recipients, Timing, WatchMode, WatchNotification,
    WatcherId, Watches, turn_of,
};

use super::withheld::Withheld;
use crate::node::TxnResult;

/// Why a connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The session was closed or has expired, and its ephemeral znodes have been deleted.
    Closed,
    /// The session has moved to another connection.
    Moved,
    /// The client fell behind, and its notification queue overflowed.
    Overrun,
    /// This node installed a snapshot, so it cannot tell which watches should have fired.
    Skipped,
    /// This node has no leader, but other nodes may have one.
    Leaderless,
    /// The client now has permission for watches that were rejected earlier, and must set them
    /// again.
    Readmitted,
}

#[derive(Default)]
struct ChannelState {
    session: SessionId,
    /// Determines the channel's wave when a policy spreads events over time.
    turn: u64,
    owner: Option<Owner>,
    authority: Arc<[AclId]>,
    /// Write results, in submission order. `None` means that the outcome is unknown.
    responses: VecDeque<Option<TxnResult>>,
    notices: VecDeque<WatchNotification>,
    delay: Delay,
    /// Notifications and watches that are withheld because the client lacks permission.
    withheld: Option<Box<Withheld>>,
    close_reason: Option<CloseReason>,
    /// Whether the connection has been woken and has not polled since.
    is_woken: bool,
    waker: Arc<Notify>,
}

/// What a connection receives when it polls its channel. The buffers are reused between polls.
#[derive(Debug, Default)]
pub struct Inbox {
    /// The results of its writes, in submission order. `None` means that the outcome is unknown.
    pub answers: VecDeque<Option<TxnResult>>,
    /// The watches that fired, in zxid order.
    pub notices: VecDeque<WatchNotification>,
    /// If set, the connection must close after it has sent everything else.
    pub ended: Option<CloseReason>,
}

/// The watches that an event fires.
#[derive(Clone, Copy)]
enum FireScope {
    /// All watches that these connections have on the znode and its ancestors.
    Znode(Recipients),
    /// The watches that these connections have on the ancestors of the znode.
    ListOf(Recipients),
}

/// All channels of a node, and their watches. Other modules can only
/// [queue a response](ChannelTable::push_response).
pub(crate) struct ChannelTable {
    pub(super) watches: Watches,
    channels: BTreeMap<WatcherId, ChannelState>,
    by_session: HashMap<SessionId, WatcherId>,
    /// The number of queued notifications across all channels.
    notice_count: usize,
    delays: DelayQueue<WatcherId>,
    /// The connections to wake once the lock is released, so that each receives everything from one
    /// entry together.
    pending_wakeups: Vec<Arc<Notify>>,
}

impl ChannelTable {
    pub(crate) fn new(bounds: Bounds) -> ChannelTable {
        ChannelTable {
            watches: Watches::new(bounds),
            channels: BTreeMap::new(),
            by_session: HashMap::new(),
            notice_count: 0,
            delays: DelayQueue::default(),
            pending_wakeups: Vec::new(),
        }
    }

    /// Opens a channel that is woken through `waker`. Fails with `Busy` if the table is full.
    pub(super) fn open(
        &mut self,
        owner: Owner,
        authority: Arc<[AclId]>,
        waker: Arc<Notify>,
    ) -> Result<WatcherId, Error> {
        let busy = Error::Busy { what: "the connection table", retry_after_ms: 1_000 };
        let id = self.watches.register().ok_or(busy)?;
        debug_assert!(
            !self.channels.contains_key(&id),
            "the id of an open channel is never reused"
        );

        let channel = ChannelState { owner: Some(owner), authority, waker, ..Default::default() };
        self.channels.insert(id, channel);
        Ok(id)
    }

    /// Removes a channel. The caller removes its watches separately.
    pub(super) fn close(&mut self, id: WatcherId) {
        let Some(mut channel) = self.channels.remove(&id) else { return };
        self.delays.release(id, &mut channel.delay);
        self.notice_count -= channel.notices.len();
        debug_assert!(
            !self.channels.is_empty() || self.notice_count == 0,
            "every counted notification belongs to an open channel"
        );

        if self.by_session.get(&channel.session) == Some(&id) {
            self.by_session.remove(&channel.session);
        }
    }

    /// Binds `session` to a channel. The channel is closed immediately if the session no longer
    /// exists or has moved.
    pub(super) fn bind(&mut self, id: WatcherId, session: SessionId, tree: &Tree) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        channel.session = session;
        channel.turn = turn_of(&session.0.to_le_bytes());

        let owner = tree.session(session).map(|record| record.owner());
        let is_owner = owner == Some(channel.owner);
        let previous = self.by_session.insert(session, id);
        if let Some(previous) = previous.filter(|previous| *previous != id) {
            self.disconnect(previous, CloseReason::Moved);
        }

        if !is_owner {
            self.disconnect(
                id,
                if owner.is_none() { CloseReason::Closed } else { CloseReason::Moved },
            );
        }
    }

    pub(super) fn set_authority(&mut self, id: WatcherId, authority: Arc<[AclId]>) {
        if let Some(channel) = self.channels.get_mut(&id) {
            channel.authority = authority;
        }
    }

    /// Moves the channel's responses and close reason into `inbox`, and allows the channel to be
    /// woken again.
    pub(super) fn poll(&mut self, id: WatcherId, inbox: &mut Inbox) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        channel.is_woken = false;
        inbox.ended = channel.close_reason;
        inbox.answers.append(&mut channel.responses);
    }

    /// Moves the channel's notifications into `inbox`. Delayed ones stay queued unless
    /// `reveals_state` is set or the channel is closing. Returns whether `inbox` received all of
    /// them.
    pub(super) fn take_notices(
        &mut self,
        id: WatcherId,
        reveals_state: bool,
        now: impl FnOnce() -> Moment,
        inbox: &mut Inbox,
    ) -> bool {
        let Some(channel) = self.channels.get_mut(&id) else { return true };
        if channel.delay.is_active() && !reveals_state && channel.close_reason.is_none() {
            return false;
        }

        if !channel.notices.is_empty() {
            self.delays.delivered(id, &mut channel.delay, now());
            self.notice_count -= channel.notices.len();
            inbox.notices.append(&mut channel.notices);
        }
        true
    }

    /// Queues the result of a write, or `None` for an unknown outcome, and wakes the channel.
    pub(crate) fn push_response(&mut self, id: WatcherId, result: Option<TxnResult>) {
        if let Some(channel) = self.channels.get_mut(&id) {
            channel.responses.push_back(result);
            schedule_wakeup(channel, &mut self.pending_wakeups);
        }
    }

    /// Fires the watches for one applied transaction, and wakes or delays the affected channels.
    /// Clients are only notified of changes that they may read. `client_event` maps an event to the
    /// way that clients see it. Returns the number of notifications queued.
    pub(super) fn fire(
        &mut self,
        zxid: Zxid,
        events: &[Event],
        timing: &Timing<'_>,
        tree: &Tree,
        client_event: impl Fn(&Event) -> ClientEvent<'_>,
    ) -> usize {
        if self.watches.is_empty() {
            return 0;
        }

        let mut count = 0;
        let ChannelTable {
            watches,
            channels,
            by_session,
            notice_count: notices,
            delays,
            pending_wakeups: ringing,
        } = self;
        let mut fire = |index: usize,
                        event: &Event,
                        hidden_from: Option<&str>,
                        scope: FireScope| {
            let deliver = |id: WatcherId, kind: EventType, path: &ZnodePath, whose: AclSource| {
                let Some(channel) =
                    channels.get_mut(&id).filter(|channel| channel.close_reason.is_none())
                else {
                    return;
                };

                let acl = match whose {
                    AclSource::Own => &event.acl,
                    AclSource::Parents => &event.parent_acl,
                };
                if !permits(acl, &channel.authority, Perms::READ) {
                    return;
                }

                // The notification of a parent does not name the key.
                if *path == event.path && tree.hides_key_event(event, &channel.authority) {
                    return;
                }

                // Keep the notification, in case the client regains the permission.
                if !tree.access().may(&channel.authority, path.as_str(), Right::Follow) {
                    channel.withheld.get_or_insert_default().record(path, Some(kind));
                    return;
                }

                count += 1;

                // Do not delay a queue that has already been released, or one that is filling up.
                let is_released = !channel.notices.is_empty() && !channel.delay.is_active();
                let has_capacity = push_notice(
                    channel,
                    notices,
                    WatchNotification { zxid, kind, path: path.clone() },
                );
                let due_ms = if has_capacity {
                    timing.due_ms(&channel.delay, channel.turn, index)
                } else {
                    timing.at.now_ms
                };
                if is_released || !delays.delay(id, &mut channel.delay, due_ms, timing.at.now_ms) {
                    schedule_wakeup(channel, ringing);
                }
            };

            match scope {
                FireScope::Znode(recipients) => {
                    watches.fire_for(recipients, event, hidden_from, deliver)
                }
                FireScope::ListOf(recipients) => {
                    watches.fire_listed_for(recipients, event, hidden_from, deliver)
                }
            }
        };

        let owner_of = |event: &Event| by_session.get(&event.stat.ephemeral_owner).copied();
        for (index, event) in events.iter().enumerate() {
            let ClientEvent { hidden_from, also, listed, is_owner_only } = client_event(event);

            // Only its owner can see a hidden instance.
            let recipients = if is_owner_only {
                owner_of(event).map(Recipients::Only)
            } else {
                Some(Recipients::All)
            };
            if let Some(recipients) = recipients {
                fire(index, event, hidden_from, FireScope::Znode(recipients));
                for event in &also {
                    fire(index, event, None, FireScope::Znode(recipients));
                }
            }

            // An instance was hidden or revealed. Its owner can read it either way, and so sees
            // only the change to the list.
            let Some(listed) = listed else { continue };
            let ClientEvent { hidden_from, also, .. } = client_event(&listed);
            let owner = owner_of(&listed);
            let others = owner.map_or(Recipients::All, Recipients::Except);

            // The candidates in an election watch their predecessor, and take its deletion as their
            // turn. So the watches on a sequential znode only fire when it is really deleted.
            let others = if has_sequence_number(listed.path.name()) {
                FireScope::ListOf(others)
            } else {
                FireScope::Znode(others)
            };
            let own = owner.map(|owner| FireScope::ListOf(Recipients::Only(owner)));

            for scope in [Some(others), own].into_iter().flatten() {
                fire(index, &listed, hidden_from, scope);
                for event in &also {
                    fire(index, event, None, scope);
                }
            }
        }
        count
    }

    /// Records that a client may not watch `path`. If `kind` is given, the client may have missed a
    /// change of that kind.
    pub(super) fn withhold(&mut self, id: WatcherId, path: &ZnodePath, kind: Option<EventType>) {
        if let Some(channel) = self.channels.get_mut(&id) {
            channel.withheld.get_or_insert_default().record(path, kind);
        }
    }

    /// Delivers the withheld notifications that clients may see now that a transaction has changed
    /// the permissions. Cost: O(channels + withheld notifications).
    pub(super) fn readmit_all(&mut self, zxid: Zxid, access: &Access) {
        let ids: Vec<WatcherId> = self.channels.keys().copied().collect();
        for id in ids {
            if self.readmit(id, zxid, access) {
                self.disconnect(id, CloseReason::Readmitted);
            }
        }
    }

    /// Delivers the withheld notifications that one client may see now. Returns whether the client
    /// must set its rejected watches again.
    pub(super) fn readmit(&mut self, id: WatcherId, zxid: Zxid, access: &Access) -> bool {
        let Some(channel) = self.channels.get_mut(&id) else { return false };
        let Some(withheld) = &mut channel.withheld else { return false };
        let (notices, must_reconnect) =
            withheld.take(|path| access.may(&channel.authority, path, Right::Follow));
        if withheld.is_empty() {
            channel.withheld = None;
        }

        for (path, kind) in notices {
            push_notice(channel, &mut self.notice_count, WatchNotification { zxid, kind, path });
            schedule_wakeup(channel, &mut self.pending_wakeups);
        }
        must_reconnect
    }

    /// Wakes the channels whose delay ends at or before `until_ms`.
    pub(super) fn release_until(&mut self, until_ms: u64) {
        for id in self.delays.due(until_ms) {
            let Some(channel) = self.channels.get_mut(&id) else { continue };
            self.delays.release(id, &mut channel.delay);
            schedule_wakeup(channel, &mut self.pending_wakeups);
        }
    }

    /// Wakes the delayed channels that have a notification for one of `paths`. Cost: O(delayed
    /// notifications), or O(1) if `paths` is empty.
    pub(super) fn release_for_paths(&mut self, paths: &HashSet<ZnodePath>) {
        if paths.is_empty() {
            return;
        }

        for id in self.delays.due(u64::MAX) {
            let Some(channel) = self.channels.get_mut(&id) else { continue };
            if channel.notices.iter().any(|notice| paths.contains(&notice.path)) {
                self.delays.release(id, &mut channel.delay);
                schedule_wakeup(channel, &mut self.pending_wakeups);
            }
        }
    }

    /// Returns when [`ChannelTable::release_until`] next has a channel to wake, or `None` if no
    /// channel is delayed.
    pub(super) fn next_due_ms(&self) -> Option<u64> {
        self.delays.next_ms()
    }

    /// Returns the channels that have a relevant notification queued: either one from the
    /// transaction `zxid` whose path satisfies `matches_new`, or an earlier one whose path
    /// satisfies `matches_earlier`. Cost: O(channels + queued notifications).
    pub(super) fn channels_with_notices(
        &self,
        zxid: Zxid,
        matches_new: impl Fn(&ZnodePath) -> bool,
        matches_earlier: impl Fn(&ZnodePath) -> bool,
    ) -> HashSet<WatcherId> {
        let has_match = |channel: &ChannelState| {
            channel.notices.iter().any(|notice| {
                if notice.zxid == zxid {
                    matches_new(&notice.path)
                } else {
                    matches_earlier(&notice.path)
                }
            })
        };
        self.channels.iter().filter(|(_, channel)| has_match(channel)).map(|(id, _)| *id).collect()
    }

    /// Returns whether a channel has taken all of its notifications up to `zxid`, or `None` if it
    /// is closed or closing.
    pub(super) fn has_taken(&self, id: WatcherId, zxid: Zxid) -> Option<bool> {
        let channel = self.channels.get(&id).filter(|channel| channel.close_reason.is_none())?;
        Some(channel.notices.front().is_none_or(|notice| notice.zxid > zxid))
    }

    /// Returns the sessions that would be notified of a change (see [`Watches::following`]), each
    /// with the zxid of its oldest queued notification.
    pub(super) fn watching_sessions(
        &self,
        path: &str,
        mode: WatchMode,
    ) -> Vec<(SessionId, Option<Zxid>)> {
        let watchers = self.watches.watchers_of(path, mode);
        let channels = watchers.into_iter().filter_map(|id| self.channels.get(&id));
        let live = channels.filter(|channel| channel.close_reason.is_none());
        live.map(|channel| (channel.session, channel.notices.front().map(|notice| notice.zxid)))
            .collect()
    }

    /// Closes the channel of a session that `op` has closed or moved to another connection.
    pub(super) fn on_session_change(&mut self, op: &Op, reply: &Reply) {
        let (session, owner) = match (op, reply) {
            (Op::AttachSession { session, owner, .. }, Reply::Session { .. }) => {
                (*session, Some(*owner))
            }
            (
                Op::CloseSession { session, .. } | Op::Expire { session, .. },
                Reply::Removed { .. },
            ) => (*session, None),
            _ => return,
        };

        let Some(id) = self.by_session.get(&session).copied() else { return };
        match owner {
            None => self.disconnect(id, CloseReason::Closed),
            Some(owner) if self.channels.get(&id).is_some_and(|channel| channel.owner != owner) => {
                self.disconnect(id, CloseReason::Moved);
            }
            Some(_) => {}
        }
    }

    pub(super) fn disconnect_all(&mut self, reason: CloseReason) {
        let ids: Vec<WatcherId> = self.channels.keys().copied().collect();
        for id in ids {
            self.disconnect(id, reason);
        }
    }

    /// Tells a channel's connection to close. If it was told before, the first reason is kept.
    pub(super) fn disconnect(&mut self, id: WatcherId, reason: CloseReason) {
        if let Some(channel) = self.channels.get_mut(&id) {
            channel.close_reason.get_or_insert(reason);
            self.delays.release(id, &mut channel.delay);
            schedule_wakeup(channel, &mut self.pending_wakeups);
        }
    }

    /// Returns the connections that the caller must wake after releasing the lock.
    pub(super) fn take_wakeups(&mut self) -> Vec<Arc<Notify>> {
        std::mem::take(&mut self.pending_wakeups)
    }

    pub(super) fn sessions(&self) -> impl Iterator<Item = (WatcherId, SessionId)> {
        let bound = self.channels.iter().filter(|(_, channel)| !channel.session.is_none());
        bound.map(|(id, channel)| (*id, channel.session))
    }

    pub(super) fn clients(&self) -> impl Iterator<Item = (SessionId, Arc<[AclId]>)> {
        let bound = self.channels.values().filter(|channel| !channel.session.is_none());
        bound.map(|channel| (channel.session, channel.authority.clone()))
    }

    /// Returns the number of channels, of queued notifications, and of delayed channels.
    pub(super) fn counts(&self) -> (usize, usize, usize) {
        (self.channels.len(), self.notice_count, self.delays.count())
    }
}

/// Schedules a wakeup for `channel`, unless one is already pending.
fn schedule_wakeup(channel: &mut ChannelState, wakeups: &mut Vec<Arc<Notify>>) {
    if !channel.is_woken {
        channel.is_woken = true;
        wakeups.push(channel.waker.clone());
    }
}

/// Queues a notification, and updates the total in `notice_count`.
///
/// If the queue is full, the channel is closed instead, and the client catches up when it
/// reconnects. Returns whether the queue is at most half full, in which case delivery may be
/// delayed.
fn push_notice(
    channel: &mut ChannelState,
    notice_count: &mut usize,
    notice: WatchNotification,
) -> bool {
    debug_assert!(
        channel.notices.len() <= *notice_count,
        "the total includes the notifications of every channel"
    );

    let limit =
        if *notice_count < NOTICES_TOTAL_MAX { NOTICES_PER_LINE_MAX } else { NOTICES_KEPT_MIN };
    if channel.notices.len() >= limit {
        *notice_count -= channel.notices.len();
        channel.notices = VecDeque::new();
        channel.close_reason.get_or_insert(CloseReason::Overrun);
        return false;
    }

    *notice_count += 1;
    channel.notices.push_back(notice);
    channel.notices.len() * 2 <= limit
}

/// Returns the session owner that identifies one connection of one incarnation of a node.
pub(crate) fn owner(node: NodeId, incarnation: u64, connection: u64) -> Owner {
    // This leaves 2^40 connections per incarnation, which would take centuries to use up.
    Owner { node, generation: incarnation << 40 | connection }
}

#[cfg(test)]
mod tests;
