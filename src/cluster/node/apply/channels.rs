//! All channels of a node, as apply sees them: the answers and watch notices that wait for each connection.
//!
//! The lock under which apply publishes a new root protects all of this. A connection that looks under that lock sees a root,
//! and all notices and answers up to it. So nothing has to be put in order afterwards, and a watch that is set during a look
//! misses nothing and does not fire for a change that was already seen.
//!
//! Notices can be delayed, so that a connection gets many at once. It is not woken for delayed notices. If it looks anyway, it
//! takes them only if it is about to send something that could show the new state, because a notice must never arrive after
//! that.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use tokio::sync::Notify;

use super::withheld::Withheld;
use crate::access::{Access, Right};
use crate::identity::permits;
use crate::limits::{NOTICES_KEPT_MIN, NOTICES_PER_LINE_MAX, NOTICES_TOTAL_MAX};
use crate::node::TxnResult;
use crate::tree::{ClientEvent, Tree};
use crate::types::{
    AclId, Error, Event, EventType, NodeId, Op, Owner, Perms, Reply, SessionId, ZnodePath, Zxid,
};
use crate::watch::{
    Bounds, Delay, DelayQueue, Moment, Notice, Recipients, Timing, WatchMode, WatcherId, Watches,
    Whose, turn_of,
};

/// Why a connection has to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// Its session was closed or has expired, and its ephemerals are gone.
    Closed,
    /// Its session belongs to another connection.
    Moved,
    /// It did not take its notices, and there were too many.
    Overrun,
    /// This node has installed a snapshot, so it does not know which watches have fired.
    Skipped,
    /// This node has no leader, but the others may have one.
    Leaderless,
    /// Its client now has the permission for watches that were refused.
    Readmitted,
}

#[derive(Default)]
pub(crate) struct ChannelState {
    session: SessionId,
    /// Selects its wave if a policy spreads events over time.
    turn: u64,
    owner: Option<Owner>,
    authority: Arc<[AclId]>,
    /// In the order of the writes; `None` if the outcome is unknown.
    answers: VecDeque<Option<TxnResult>>,
    notices: VecDeque<Notice>,
    delay: Delay,
    /// What its client may not see at present.
    withheld: Option<Box<Withheld>>,
    ended: Option<CloseReason>,
    /// It was woken and has not looked since.
    is_rung: bool,
    bell: Arc<Notify>,
}

/// The result of a look. It is reused for the next one.
#[derive(Debug, Default)]
pub struct Inbox {
    /// The answers to its writes, in order; `None` if the outcome is unknown.
    pub answers: VecDeque<Option<TxnResult>>,
    /// The watches that fired, by zxid.
    pub notices: VecDeque<Notice>,
    /// Why the connection has to be closed, after it has sent everything else.
    pub ended: Option<CloseReason>,
}

/// The watches that an event fires.
#[derive(Clone, Copy)]
enum FireScope {
    /// All watches that these connections have on the znode and its ancestors.
    Znode(Recipients),
    /// The watches that this connection has on the ancestors of the znode.
    ListOf(WatcherId),
}

pub(crate) struct ChannelTable {
    pub(crate) watches: Watches,
    channels: BTreeMap<WatcherId, ChannelState>,
    by_session: HashMap<SessionId, WatcherId>,
    /// The sum over all channels.
    notices: usize,
    delays: DelayQueue<WatcherId>,
    /// Woken after the lock is released, so that a connection gets everything of an entry at once.
    ringing: Vec<Arc<Notify>>,
}

impl ChannelTable {
    pub(crate) fn new(bounds: Bounds) -> ChannelTable {
        ChannelTable {
            watches: Watches::new(bounds),
            channels: BTreeMap::new(),
            by_session: HashMap::new(),
            notices: 0,
            delays: DelayQueue::default(),
            ringing: Vec::new(),
        }
    }

    pub(crate) fn open(
        &mut self,
        owner: Owner,
        authority: Arc<[AclId]>,
        bell: Arc<Notify>,
    ) -> Result<WatcherId, Error> {
        let busy = Error::Busy { what: "the table of connections", retry_after_ms: 1_000 };
        let id = self.watches.enter().ok_or(busy)?;
        let channel = ChannelState { owner: Some(owner), authority, bell, ..Default::default() };
        self.channels.insert(id, channel);
        Ok(id)
    }

    /// Removes a channel, but not its watches.
    pub(crate) fn close(&mut self, id: WatcherId) {
        let Some(mut channel) = self.channels.remove(&id) else { return };
        self.delays.release(id, &mut channel.delay);
        self.notices -= channel.notices.len();
        if self.by_session.get(&channel.session) == Some(&id) {
            self.by_session.remove(&channel.session);
        }
    }

    /// Connects a session to a channel. The channel ends at once if the session has ended or moved.
    pub(crate) fn bind(&mut self, id: WatcherId, session: SessionId, tree: &Tree) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        channel.session = session;
        channel.turn = turn_of(&session.0.to_le_bytes());
        let owner = tree.session(session).map(|known| known.owner());
        let is_its_own = owner == Some(channel.owner);
        let before = self.by_session.insert(session, id);
        if let Some(before) = before.filter(|before| *before != id) {
            self.end(before, CloseReason::Moved);
        }
        if !is_its_own {
            self.end(id, if owner.is_none() { CloseReason::Closed } else { CloseReason::Moved });
        }
    }

    pub(crate) fn set_authority(&mut self, id: WatcherId, authority: Arc<[AclId]>) {
        if let Some(channel) = self.channels.get_mut(&id) {
            channel.authority = authority;
        }
    }

    pub(crate) fn look(&mut self, id: WatcherId, inbox: &mut Inbox) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        channel.is_rung = false;
        inbox.ended = channel.ended;
        inbox.answers.append(&mut channel.answers);
    }

    /// Moves the notices of a channel into its inbox. Delayed notices stay unless `shows` is set. Returns whether the inbox has
    /// all of them.
    pub(crate) fn take(
        &mut self,
        id: WatcherId,
        shows: bool,
        at: impl FnOnce() -> Moment,
        inbox: &mut Inbox,
    ) -> bool {
        let Some(channel) = self.channels.get_mut(&id) else { return true };
        if channel.delay.is_on() && !shows && channel.ended.is_none() {
            return false;
        }
        if !channel.notices.is_empty() {
            self.delays.delivered(id, &mut channel.delay, at());
            self.notices -= channel.notices.len();
            inbox.notices.append(&mut channel.notices);
        }
        true
    }

    pub(crate) fn answer(&mut self, id: WatcherId, answer: Option<TxnResult>) {
        if let Some(channel) = self.channels.get_mut(&id) {
            channel.answers.push_back(answer);
            ring(channel, &mut self.ringing);
        }
    }

    /// Fires the watches of one applied transaction if their clients may read the change, and wakes the channels or delays them.
    /// `shown` says where clients see an event. Returns the number of notices.
    pub(crate) fn fire(
        &mut self,
        zxid: Zxid,
        events: &[Event],
        timing: &Timing<'_>,
        access: &Access,
        shown: impl Fn(&Event) -> ClientEvent<'_>,
    ) -> usize {
        if self.watches.is_empty() {
            return 0;
        }
        let mut count = 0;
        let ChannelTable { watches, channels, by_session, notices, delays, ringing } = self;
        let mut fire = |index: usize,
                        event: &Event,
                        hidden_from: Option<&str>,
                        scope: FireScope| {
            let tell = |id: WatcherId, kind: EventType, path: &ZnodePath, whose: Whose| {
                let Some(channel) = channels.get_mut(&id).filter(|channel| channel.ended.is_none())
                else {
                    return;
                };
                let acl = match whose {
                    Whose::Own => &event.acl,
                    Whose::Parents => &event.parent_acl,
                };
                if !permits(acl, &channel.authority, Perms::READ) {
                    return;
                }
                if !access.may(&channel.authority, path.as_str(), Right::Follow) {
                    channel.withheld.get_or_insert_default().note(path, Some(kind));
                    return;
                }
                count += 1;
                let is_let_go = !channel.notices.is_empty() && !channel.delay.is_on();
                let has_room = leave(channel, notices, Notice { zxid, kind, path: path.clone() });
                let due_ms = match has_room {
                    true => timing.due_ms(&channel.delay, channel.turn, index),
                    false => timing.at.now_ms,
                };
                if is_let_go || !delays.delay(id, &mut channel.delay, due_ms, timing.at.now_ms) {
                    ring(channel, ringing);
                }
            };

            match scope {
                FireScope::Znode(recipients) => {
                    watches.fire_for(recipients, event, hidden_from, tell)
                }
                FireScope::ListOf(owner) => {
                    watches.fire_listed_for(Recipients::Only(owner), event, hidden_from, tell)
                }
            }
        };

        let owner_of = |event: &Event| by_session.get(&event.stat.ephemeral_owner).copied();
        for (index, event) in events.iter().enumerate() {
            let ClientEvent { hidden_from, also, listed, is_owner_only } = shown(event);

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

            // An instance was hidden or shown. Its owner can read it all the time, and sees only the
            // change of the list.
            let Some(listed) = listed else { continue };
            let ClientEvent { hidden_from, also, .. } = shown(&listed);
            let owner = owner_of(&listed);
            let others = FireScope::Znode(owner.map_or(Recipients::All, Recipients::Except));

            for scope in [Some(others), owner.map(FireScope::ListOf)].into_iter().flatten() {
                fire(index, &listed, hidden_from, scope);
                for event in &also {
                    fire(index, event, None, scope);
                }
            }
        }
        count
    }

    /// Notes that a client may not watch a path. With a kind, it may have missed a change of this kind.
    pub(crate) fn withhold(&mut self, id: WatcherId, path: &ZnodePath, kind: Option<EventType>) {
        if let Some(channel) = self.channels.get_mut(&id) {
            channel.withheld.get_or_insert_default().note(path, kind);
        }
    }

    /// Delivers the withheld changes that clients may see now, after a transaction has changed the permissions. Cost: O(channels +
    /// withheld changes).
    pub(crate) fn readmit_all(&mut self, zxid: Zxid, access: &Access) {
        let all: Vec<WatcherId> = self.channels.keys().copied().collect();
        for id in all {
            if self.readmit(id, zxid, access) {
                self.end(id, CloseReason::Readmitted);
            }
        }
    }

    /// Delivers the withheld changes that a client may see now. Returns whether it has to set watches again that were refused.
    pub(crate) fn readmit(&mut self, id: WatcherId, zxid: Zxid, access: &Access) -> bool {
        let Some(channel) = self.channels.get_mut(&id) else { return false };
        let Some(withheld) = &mut channel.withheld else { return false };
        let (notices, has_to_return) =
            withheld.take(|path| access.may(&channel.authority, path, Right::Follow));
        if withheld.is_empty() {
            channel.withheld = None;
        }
        for (path, kind) in notices {
            leave(channel, &mut self.notices, Notice { zxid, kind, path });
            ring(channel, &mut self.ringing);
        }
        has_to_return
    }

    pub(crate) fn release_until(&mut self, until_ms: u64) {
        for id in self.delays.due(until_ms) {
            let Some(channel) = self.channels.get_mut(&id) else { continue };
            self.delays.release(id, &mut channel.delay);
            ring(channel, &mut self.ringing);
        }
    }

    /// Wakes the delayed channels that have a notice of one of these paths. Cost: O(delayed notices), unless there are no paths.
    pub(crate) fn release_waiting(&mut self, paths: &HashSet<ZnodePath>) {
        if paths.is_empty() {
            return;
        }
        for id in self.delays.due(u64::MAX) {
            let Some(channel) = self.channels.get_mut(&id) else { continue };
            if channel.notices.iter().any(|notice| paths.contains(&notice.path)) {
                self.delays.release(id, &mut channel.delay);
                ring(channel, &mut self.ringing);
            }
        }
    }

    /// Returns when [`ChannelTable::release_until`] has a channel to wake; `None` if no channel is delayed.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.delays.next_ms()
    }

    /// Returns the channels to which the latest transaction left a notice of a path that `is_meant`, or which have not taken an
    /// earlier one of a path that it `has_touched`. Cost: O(channels + notices that wait).
    pub(crate) fn noticed(
        &self,
        zxid: Zxid,
        is_meant: impl Fn(&ZnodePath) -> bool,
        has_touched: impl Fn(&ZnodePath) -> bool,
    ) -> HashSet<WatcherId> {
        let left = |channel: &ChannelState| {
            channel.notices.iter().any(|notice| match notice.zxid == zxid {
                true => is_meant(&notice.path),
                false => has_touched(&notice.path),
            })
        };
        self.channels.iter().filter(|(_, channel)| left(channel)).map(|(id, _)| *id).collect()
    }

    /// Returns whether a channel has taken its notices up to a transaction; `None` when it is closed or has to be.
    pub(crate) fn has_taken(&self, id: WatcherId, zxid: Zxid) -> Option<bool> {
        let channel = self.channels.get(&id).filter(|channel| channel.ended.is_none())?;
        Some(channel.notices.front().is_none_or(|notice| notice.zxid > zxid))
    }

    /// Returns the sessions whose channels would be notified of a change ([`Watches::following`]), each with its oldest waiting notice.
    pub(crate) fn following(&self, path: &str, what: WatchMode) -> Vec<(SessionId, Option<Zxid>)> {
        let watchers = self.watches.following(path, what);
        let channels = watchers.into_iter().filter_map(|id| self.channels.get(&id));
        let live = channels.filter(|channel| channel.ended.is_none());
        live.map(|channel| (channel.session, channel.notices.front().map(|notice| notice.zxid)))
            .collect()
    }

    /// Follows the sessions: ends the channel of one that was closed or has moved to another connection.
    pub(crate) fn follow(&mut self, op: &Op, reply: &Reply) {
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
            None => self.end(id, CloseReason::Closed),
            Some(owner) if self.channels.get(&id).is_some_and(|it| it.owner != owner) => {
                self.end(id, CloseReason::Moved);
            }
            Some(_) => {}
        }
    }

    pub(crate) fn end_all(&mut self, why: CloseReason) {
        let all: Vec<WatcherId> = self.channels.keys().copied().collect();
        for id in all {
            self.end(id, why);
        }
    }

    pub(crate) fn end(&mut self, id: WatcherId, why: CloseReason) {
        if let Some(channel) = self.channels.get_mut(&id) {
            channel.ended.get_or_insert(why);
            self.delays.release(id, &mut channel.delay);
            ring(channel, &mut self.ringing);
        }
    }

    pub(crate) fn take_ringing(&mut self) -> Vec<Arc<Notify>> {
        std::mem::take(&mut self.ringing)
    }

    pub(crate) fn sessions(&self) -> impl Iterator<Item = (WatcherId, SessionId)> {
        let bound = self.channels.iter().filter(|(_, channel)| !channel.session.is_none());
        bound.map(|(id, channel)| (*id, channel.session))
    }

    pub(crate) fn clients(&self) -> impl Iterator<Item = (SessionId, Arc<[AclId]>)> {
        let bound = self.channels.values().filter(|channel| !channel.session.is_none());
        bound.map(|channel| (channel.session, channel.authority.clone()))
    }

    /// Returns the number of channels, of notices that wait in them, and of channels that are held back.
    pub(crate) fn counts(&self) -> (usize, usize, usize) {
        (self.channels.len(), self.notices, self.delays.count())
    }
}

fn ring(channel: &mut ChannelState, ringing: &mut Vec<Arc<Notify>>) {
    if !channel.is_rung {
        channel.is_rung = true;
        ringing.push(channel.bell.clone());
    }
}

/// Adds a notice to a channel. If there are too many, the channel ends instead, and its client learns what it has missed when it
/// connects again. Returns whether there is room for the same number again, so that they can be delayed.
fn leave(channel: &mut ChannelState, notices: &mut usize, notice: Notice) -> bool {
    let limit = if *notices < NOTICES_TOTAL_MAX { NOTICES_PER_LINE_MAX } else { NOTICES_KEPT_MIN };
    if channel.notices.len() >= limit {
        *notices -= channel.notices.len();
        channel.notices = VecDeque::new();
        channel.ended.get_or_insert(CloseReason::Overrun);
        return false;
    }
    *notices += 1;
    channel.notices.push_back(notice);
    channel.notices.len() * 2 <= limit
}

pub(crate) fn owner(node: NodeId, incarnation: u64, connection: u64) -> Owner {
    // An incarnation has room for 2^40 connections, which take centuries.
    Owner { node, generation: incarnation << 40 | connection }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_connections_of_a_node_have_one_owner_not_even_over_its_starts() {
        let owners = [(1, 1), (1, 2), (2, 1), (2, 2)].map(|(start, at)| owner(3, start, at));
        for (at, one) in owners.iter().enumerate() {
            assert!(owners[at + 1..].iter().all(|other| other != one), "{one:?}");
        }
    }
}

#[cfg(test)]
#[path = "channels_test.rs"]
mod channels_test;
