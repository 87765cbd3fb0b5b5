//! The queue of session deadlines.

mod limit;
mod restart;
mod stalls;
#[cfg(test)]
mod tests;
mod waits;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use crate::limits::DISCONNECTS_SEEN_MAX;
use crate::types::{NodeId, SessionId, Zxid};
use limit::{Uptime, reserve_ms};
use restart::LastRun;
use waits::{Delayed, Waits};

pub use limit::COUNTED_OUTAGE_MS;
pub use restart::{OUTAGE_ALLOWANCE_MS, RemainingTime};

/// A heartbeat counts as late after `LATE_NUMERATOR / LATE_DENOMINATOR` of the session's timeout.
const LATE_NUMERATOR: u64 = 5;
const LATE_DENOMINATOR: u64 = 8;

/// The longest time that a heartbeat report can take to reach the leader.
const REPORT_DELAY_MS_MAX: u64 = 2_000;

/// Providers of one service that disconnect within this interval are assumed to share a cause.
const DISCONNECT_WINDOW_MS: u64 = 10_000;

/// Where a session's latest heartbeat came from. Opening or resuming a session counts as one.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeartbeatSource {
    /// The node that the client contacted.
    pub node: NodeId,
    /// The term in which it was reported, or 0 if it came through the log.
    pub term: u64,
    /// The tree's zxid at that time.
    pub zxid: Zxid,
}

/// Records that a client has closed its connection.
#[derive(Clone, Copy, Debug)]
struct Disconnect {
    /// The tree's zxid at the time of the disconnect.
    zxid: Zxid,

    /// Whether no other provider of the same services disconnected at about the same time.
    is_isolated: bool,
}

/// A session's deadline, and what the leader knows about its client.
#[derive(Clone, Copy, Debug, Default)]
struct Deadline {
    timeout_ms: u32,
    /// The time of the last heartbeat, or the time at which this node became leader, excluding the
    /// leader's pauses.
    heard_ms: u64,
    /// Whether there has been a heartbeat since all deadlines were last restarted.
    is_heard: bool,
    source: HeartbeatSource,
    /// Stalls before this time either preceded the last heartbeat, or have been accounted for.
    excused_until_ms: u64,
    /// When the session expires or, if it is closing, when `expired` returns it again. Excludes
    /// the delay for heartbeats that may be waiting.
    due_ms: u64,
    /// The uptime beyond which no stall moves the deadline.
    limit_ms: u64,
    /// Whether `expired` has returned the session since its last heartbeat.
    is_closing: bool,
    /// Whether the session was closing when its deadline was restarted in the same term, and has
    /// sent no heartbeat since. Its `Expire` may still be in flight.
    is_ending: bool,
    /// Whether removal protection holds the session. Cleared by a heartbeat.
    is_postponed: bool,
    /// Whether [`ExpiryQueue::extend_once`] has moved the deadline. Cleared by a heartbeat.
    is_extended: bool,
    /// Set if the client has closed its connection. Cleared by a heartbeat.
    disconnect: Option<Disconnect>,
    /// The earliest allowed deadline, which the last restart of all deadlines has granted.
    floor_ms: u64,
    /// When the current timeout started, with a heartbeat or a restart of all deadlines.
    renewed_ms: u64,
    /// When the session's provider was found to be gone. Cleared by a later heartbeat.
    gone_ms: Option<u64>,
    /// Whether the provider's port accepts connections, if a policy had it probed since the last
    /// heartbeat.
    probe_result: Option<bool>,
}

impl Deadline {
    /// Returns whether an `Expire` may have been proposed for the session.
    fn is_expiring(&self) -> bool {
        self.is_closing || self.is_ending
    }

    /// Moves the deadline to `deadline_ms`, unless it is already later. The retry time of a closing
    /// session is not a real deadline, so it is always replaced.
    fn renewed(self, timeout_ms: u32, deadline_ms: u64) -> Deadline {
        let due_ms = if self.is_closing { deadline_ms } else { deadline_ms.max(self.due_ms) };
        Deadline { timeout_ms, due_ms, is_closing: false, is_ending: false, ..self }
    }

    /// Like [`Deadline::renewed`], but for a heartbeat, which also ends a hold and discards its
    /// deadline.
    fn after_heartbeat(self, timeout_ms: u32, deadline_ms: u64) -> Deadline {
        // Mark a held session as closing, so that `renewed` replaces the deadline of the hold.
        let is_waiting = self.is_closing || self.is_postponed;
        let entry = Deadline {
            is_closing: is_waiting,
            is_postponed: false,
            is_extended: false,
            disconnect: None,
            probe_result: None,
            ..self
        };
        entry.renewed(timeout_ms, deadline_ms)
    }
}

/// Rounds `time_ms` up to a multiple of `tick_ms`. Saturates at `u64::MAX`, which is about 580
/// million years away and means "never".
fn round_up(tick_ms: u64, time_ms: u64) -> u64 {
    time_ms.checked_next_multiple_of(tick_ms).unwrap_or(u64::MAX)
}

/// The deadlines of all sessions, rounded up to multiples of a tick. Modelled on ZooKeeper's
/// `ExpiryQueue`.
///
/// Only the leader uses the queue. All times are in milliseconds of the leader's monotonic clock.
#[derive(Debug, Default)]
pub struct ExpiryQueue {
    tick_ms: u64,
    retry_after_ms: u64,
    /// The term in which all deadlines were last restarted.
    term: Option<u64>,
    sessions: BTreeMap<SessionId, Deadline>,
    /// The same sessions, ordered by `due_ms`. Use [`ExpiryQueue::update`] to keep the two in sync.
    by_time: BTreeSet<(u64, SessionId)>,
    waits: Waits,
    delayed: Option<Delayed>,

    /// The total time during which this leader was paused or had no quorum.
    paused_ms: u64,
    last_run: LastRun,
    uptime: Uptime,
    /// Sessions that sent a heartbeat after their provider was marked as gone.
    returned: Vec<SessionId>,
    /// The last session that [`ExpiryQueue::scan_late`] examined.
    scan_cursor: SessionId,
    /// The times and sessions of recent disconnects, oldest first.
    recent_disconnects: VecDeque<(u64, SessionId)>,
}

impl ExpiryQueue {
    /// Creates an empty queue whose deadlines are multiples of `tick_ms`, which is raised to at
    /// least 1.
    ///
    /// A session that [`ExpiryQueue::expired`] has returned is returned again after
    /// `retry_after_ms` if it has not been removed.
    pub fn new(tick_ms: u64, retry_after_ms: u64) -> ExpiryQueue {
        ExpiryQueue { tick_ms: tick_ms.max(1), retry_after_ms, ..ExpiryQueue::default() }
    }

    /// Returns the number of sessions.
    pub fn count(&self) -> usize {
        self.sessions.len()
    }

    /// Iterates over the deadlines and their sessions, earliest first.
    pub fn deadlines(&self) -> impl Iterator<Item = (u64, SessionId)> {
        let delayed = self.sessions.iter().map(|(id, entry)| (self.delayed_due_ms(entry), *id));
        BTreeSet::from_iter(delayed).into_iter()
    }

    /// Subtracts this leader's pauses from `time_ms`.
    fn running_time(&self, time_ms: u64) -> u64 {
        time_ms.saturating_sub(self.paused_ms)
    }

    /// Adds a session with its full timeout. Takes O(log sessions).
    ///
    /// If the session is already known, it has moved to a new owner, which counts as a heartbeat.
    pub fn insert(&mut self, session: SessionId, timeout_ms: u32, now_ms: u64) {
        self.insert_from(HeartbeatSource::default(), session, timeout_ms, now_ms);
    }

    /// Like [`ExpiryQueue::insert`], for a request whose source is known.
    pub fn insert_from(
        &mut self,
        source: HeartbeatSource,
        session: SessionId,
        timeout_ms: u32,
        now_ms: u64,
    ) {
        if let Entry::Vacant(vacant) = self.sessions.entry(session) {
            self.by_time.insert((vacant.insert(Deadline::default()).due_ms, session));
        }
        self.touch_from(source, session, timeout_ms, now_ms);

        debug_assert_eq!(
            self.sessions.len(),
            self.by_time.len(),
            "each session must have one deadline"
        );
    }

    /// Rebuilds `by_time` after a change to many deadlines.
    fn rebuild_index(&mut self) {
        let by_time = self.sessions.iter().map(|(session, entry)| (entry.due_ms, *session));
        self.by_time = by_time.collect();
        self.delayed = None;
    }

    /// Applies `change` to a session and updates its position in `by_time`. Returns the result of
    /// `change`, or false if the session is unknown.
    fn update(&mut self, session: SessionId, change: impl FnOnce(&mut Deadline) -> bool) -> bool {
        let Some(entry) = self.sessions.get_mut(&session) else { return false };
        let old_due_ms = entry.due_ms;
        let result = change(entry);
        self.delayed.take_if(|delayed| entry.due_ms < delayed.due_before_ms);

        if entry.due_ms != old_due_ms {
            let was_indexed = self.by_time.remove(&(old_due_ms, session));
            debug_assert!(was_indexed, "{session} must be indexed under its deadline");
            self.by_time.insert((entry.due_ms, session));
        }
        result
    }

    /// Records a heartbeat and restarts the session's timeout, which is `timeout_ms` from now on.
    /// Returns whether the session is known. Takes O(log sessions).
    ///
    /// The deadline never moves earlier, even if the new timeout is shorter.
    pub fn touch(&mut self, session: SessionId, timeout_ms: u32, now_ms: u64) -> bool {
        self.touch_from(HeartbeatSource::default(), session, timeout_ms, now_ms)
    }

    /// Like [`ExpiryQueue::touch`], for a heartbeat whose source is known.
    pub fn touch_from(
        &mut self,
        source: HeartbeatSource,
        session: SessionId,
        timeout_ms: u32,
        now_ms: u64,
    ) -> bool {
        let deadline_ms = self.deadline(timeout_ms, now_ms);
        let heard_ms = self.running_time(now_ms);
        let limit_ms = self.limit(timeout_ms, now_ms);

        let mut is_back = false;
        let is_known = self.update(session, |entry| {
            // A report that arrives right after the provider was marked as gone may be older than
            // that.
            let is_newer = |gone_ms: &mut u64| now_ms >= *gone_ms + REPORT_DELAY_MS_MAX;
            is_back = entry.gone_ms.take_if(is_newer).is_some();

            let renewed = entry.after_heartbeat(timeout_ms, deadline_ms);
            let excused_until_ms = now_ms;
            *entry = Deadline {
                heard_ms,
                is_heard: true,
                source,
                renewed_ms: now_ms,
                excused_until_ms,
                limit_ms,
                ..renewed
            };
            debug_assert!(entry.due_ms >= deadline_ms, "a heartbeat must grant the full timeout");
            true
        });

        if is_back {
            self.returned.push(session);
        }
        is_known
    }

    /// Gives up any time beyond the session's current timeout, which an earlier, longer timeout had
    /// earned.
    pub fn shorten_to_timeout(&mut self, session: SessionId, now_ms: u64) {
        let Some(entry) = self.sessions.get(&session) else { return };
        let deadline_ms = self.deadline(entry.timeout_ms, now_ms);

        self.update(session, |entry| {
            entry.due_ms = entry.due_ms.min(deadline_ms);
            entry.floor_ms = entry.floor_ms.min(deadline_ms);
            true
        });
    }

    /// Records that the provider of `session` is gone.
    pub fn set_gone(&mut self, session: SessionId, now_ms: u64) {
        if let Some(entry) = self.sessions.get_mut(&session) {
            entry.gone_ms = Some(now_ms);
        }
    }

    /// Records whether the port of the session's provider accepts connections. The result is valid
    /// until the next heartbeat.
    pub fn set_probe_result(&mut self, session: SessionId, answers: bool) {
        if let Some(entry) = self.sessions.get_mut(&session) {
            entry.probe_result = Some(answers);
        }
    }

    /// Returns whether the port of the session's provider accepts connections, or `None` if it has
    /// not been probed since the last heartbeat.
    pub fn probe_result(&self, session: SessionId) -> Option<bool> {
        self.sessions.get(&session)?.probe_result
    }

    /// Takes the sessions that have sent a heartbeat after their provider was marked as gone. A
    /// heartbeat that arrives immediately afterwards is ignored, because it may have been sent
    /// earlier.
    pub fn take_returned(&mut self) -> Vec<SessionId> {
        std::mem::take(&mut self.returned)
    }

    /// Returns whether `session` has sent a heartbeat after `since_ms`.
    pub fn has_heartbeat_since(&self, session: SessionId, since_ms: u64) -> bool {
        let since_ms = self.running_time(since_ms);
        self.sessions.get(&session).is_some_and(|entry| entry.heard_ms > since_ms)
    }

    /// Examines the next `max` sessions in round-robin order, and returns those whose heartbeat is
    /// late. Clients send at least two heartbeats per timeout. Takes O(`max`).
    pub fn scan_late(&mut self, now_ms: u64, max: usize) -> Vec<SessionId> {
        let now_ms = self.running_time(now_ms);
        let after_cursor = (Bound::Excluded(self.scan_cursor), Bound::Unbounded);

        // The cursor wraps around to the start if fewer than `max` sessions remain.
        let mut late = Vec::new();
        let mut cursor = SessionId::NONE;
        for (index, (session, entry)) in self.sessions.range(after_cursor).take(max).enumerate() {
            let delay_ms = self.delay_ms(entry, entry.renewed_ms);
            let silent_ms = now_ms.saturating_sub(entry.heard_ms + delay_ms);
            if silent_ms * LATE_DENOMINATOR > u64::from(entry.timeout_ms) * LATE_NUMERATOR {
                late.push(*session);
            }
            if index + 1 == max {
                cursor = *session;
            }
        }

        self.scan_cursor = cursor;
        late
    }

    /// Limits the session's remaining time to `grace_ms`, because its client has closed the
    /// connection. Returns whether the session is known and not closing.
    pub fn start_grace_period(&mut self, session: SessionId, grace_ms: u32, now_ms: u64) -> bool {
        let grace_end_ms = self.deadline(grace_ms, now_ms);
        self.update(session, |entry| {
            if entry.is_expiring() {
                return false;
            }
            entry.due_ms = entry.due_ms.min(grace_end_ms);
            true
        })
    }

    /// Holds `session` until `until_ms` or its next heartbeat. Returns whether the session is
    /// known.
    pub fn postpone(&mut self, session: SessionId, until_ms: u64) -> bool {
        let due_ms = self.round_up(until_ms);
        let now = self.last_run.moment;
        let held_until_ms = now.uptime_ms.saturating_add(due_ms.saturating_sub(now.now_ms));

        self.update(session, |entry| {
            *entry = Deadline {
                due_ms,
                limit_ms: held_until_ms.saturating_add(reserve_ms(entry.timeout_ms)),
                excused_until_ms: entry.excused_until_ms.max(now.now_ms),
                is_closing: false,
                is_ending: false,
                is_postponed: true,
                ..*entry
            };
            true
        })
    }

    /// Gives a session that [`ExpiryQueue::expired`] has just returned for the first time another
    /// `ms`, if its client may have sent heartbeats and it has not reached its limit. Returns
    /// whether it did.
    pub fn extend_once(&mut self, session: SessionId, ms: u32, now_ms: u64) -> bool {
        let due_ms = self.deadline(ms, now_ms);
        let now = self.moment(now_ms);
        self.update(session, |entry| {
            if now.grant(entry, due_ms) <= now_ms {
                return false;
            }

            // Before a restart, another leader may have received heartbeats.
            let was_only_opened = entry.is_heard && entry.source.term == 0;
            if entry.is_extended || entry.is_ending || entry.is_postponed || was_only_opened {
                return false;
            }

            *entry = Deadline { due_ms, is_closing: false, is_extended: true, ..*entry };
            entry.excused_until_ms = now_ms;
            true
        })
    }

    /// Makes a held session due now, but no earlier than a full timeout after the last restart of
    /// all deadlines, which a previous leader may have promised. Returns false if the session is
    /// not held or is already closing.
    pub fn make_due(&mut self, session: SessionId, now_ms: u64) -> bool {
        let uptime_ms = self.uptime_ms(now_ms);
        let now_ms = self.round_up(now_ms);
        self.update(session, |entry| {
            let is_held = entry.is_postponed && !entry.is_expiring();
            if is_held {
                entry.due_ms = now_ms.max(entry.floor_ms);
                entry.excused_until_ms = now_ms;
                entry.limit_ms = entry.limit_ms.min(uptime_ms + reserve_ms(entry.timeout_ms));
            }
            is_held
        })
    }

    /// Ends the hold on `session` and gives it a full timeout from now. A closing session remains
    /// closing. Returns whether the session was held.
    pub fn end_hold(&mut self, session: SessionId, now_ms: u64) -> bool {
        let held = self.sessions.get(&session).copied().filter(|entry| entry.is_postponed);
        let Some(held) = held else { return false };

        let deadline_ms = self.deadline(held.timeout_ms, now_ms);
        let heard_ms = self.running_time(now_ms);
        let limit_ms = self.limit(held.timeout_ms, now_ms);
        self.update(session, |entry| {
            // Ending a hold is not a heartbeat, so a provider that is marked as gone stays gone.
            let renewed = held.after_heartbeat(held.timeout_ms, deadline_ms);
            *entry = Deadline {
                heard_ms,
                renewed_ms: now_ms,
                excused_until_ms: now_ms,
                limit_ms,
                is_ending: held.is_expiring(),
                ..renewed
            };
            true
        })
    }

    /// Returns whether `session` is held and has sent no heartbeat since.
    pub fn is_postponed(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(|entry| entry.is_postponed)
    }

    /// Returns the sessions that disconnected recently enough to share a cause with a disconnect at
    /// `now_ms`. Returns nothing if there are too many to track.
    pub fn recently_disconnected(&mut self, now_ms: u64) -> Vec<SessionId> {
        let is_old =
            |(at_ms, _): &(u64, SessionId)| at_ms.saturating_add(DISCONNECT_WINDOW_MS) < now_ms;
        while self.recent_disconnects.front().is_some_and(is_old) {
            self.recent_disconnects.pop_front();
        }

        if self.recent_disconnects.len() >= DISCONNECTS_SEEN_MAX {
            return Vec::new();
        }
        self.recent_disconnects.iter().map(|(_, session)| *session).collect()
    }

    /// Records that the client of `session` closed its connection at `now_ms`, when the tree was at
    /// `zxid`. The record is valid until the next heartbeat.
    ///
    /// `neighbours` lists the sessions from [`ExpiryQueue::recently_disconnected`] that provide one
    /// of the same services, each with the zxid at which `session` registered for that service. If
    /// one of them has not reconnected, the cause probably lies between the providers and the
    /// registry, and neither disconnect counts as isolated.
    ///
    /// A provider that registered only after a neighbour's disconnect cannot share its cause. So if
    /// a provider keeps crashing and returning under new addresses, each of its disconnects is
    /// isolated.
    pub fn disconnect(
        &mut self,
        session: SessionId,
        neighbours: impl IntoIterator<Item = (SessionId, Zxid)>,
        now_ms: u64,
        zxid: Zxid,
    ) {
        // If the list is full, so many clients have just disconnected that this one cannot be
        // isolated.
        let mut is_isolated = self.recent_disconnects.len() < DISCONNECTS_SEEN_MAX;
        for (neighbour, registered) in neighbours {
            if let Some(entry) = self.sessions.get_mut(&neighbour)
                && let Some(earlier) = &mut entry.disconnect
                && earlier.zxid >= registered
            {
                earlier.is_isolated = false;
                is_isolated = false;
            }
        }

        if let Some(entry) = self.sessions.get_mut(&session) {
            entry.disconnect = Some(Disconnect { zxid, is_isolated });
            self.recent_disconnects.push_back((now_ms, session));
        }
        if self.recent_disconnects.len() > DISCONNECTS_SEEN_MAX {
            self.recent_disconnects.pop_front();
        }
        debug_assert!(
            self.recent_disconnects.len() <= DISCONNECTS_SEEN_MAX,
            "the list of disconnects must stay bounded"
        );
    }

    /// Returns whether the client has closed its connection in an isolated disconnect, and has sent
    /// no heartbeat since.
    pub fn is_disconnected(&self, session: SessionId) -> bool {
        let disconnect = self.sessions.get(&session).and_then(|entry| entry.disconnect);
        disconnect.is_some_and(|disconnect| disconnect.is_isolated)
    }

    /// Returns whether the client has closed its connection, whether or not the disconnect was
    /// isolated.
    #[cfg(any(test, feature = "testing"))]
    pub fn has_lost_connection(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(|entry| entry.disconnect.is_some())
    }

    /// Removes a session that has been closed. Returns whether it was known. Takes O(log sessions).
    pub fn remove(&mut self, session: SessionId) -> bool {
        let Some(entry) = self.sessions.remove(&session) else { return false };
        self.by_time.remove(&(entry.due_ms, session))
    }

    /// Returns up to `max` sessions whose deadline is at or before `now_ms`, earliest first.
    /// Modelled on ZooKeeper's `ExpiryQueue.poll`. Takes O(expired · log sessions).
    ///
    /// The sessions stay in the queue, marked as closing, until they are removed or touched. They
    /// are not returned again for `retry_after_ms`.
    pub fn expired(&mut self, now_ms: u64, max: usize) -> Vec<SessionId> {
        self.record_run(now_ms);

        let expired = self.due_despite_delays(now_ms, max);

        // Retry at least one tick later. Otherwise, a caller that loops until nothing is returned
        // would never finish.
        let retry_ms = self.round_up(now_ms.saturating_add(self.retry_after_ms.max(1)));
        for session in &expired {
            self.update(*session, |entry| {
                entry.due_ms = retry_ms;
                entry.is_closing = true;
                true
            });
        }

        expired
    }

    /// Returns the number of milliseconds until the session's deadline, or `None` if the session is
    /// unknown.
    pub fn remaining_ms(&self, session: SessionId, now_ms: u64) -> Option<u64> {
        let due_ms = self.delayed_due_ms(self.sessions.get(&session)?);
        Some(due_ms.saturating_sub(now_ms))
    }

    /// Returns whether [`ExpiryQueue::expired`] has returned `session` and it has not been touched
    /// since. While that is the case, no response may claim that the session is alive.
    pub fn is_closing(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(Deadline::is_expiring)
    }

    /// Removes all sessions.
    pub fn clear(&mut self) {
        self.by_time.clear();
        self.sessions.clear();
    }

    /// Returns the deadline for a timeout that starts at `now_ms`.
    fn deadline(&self, timeout_ms: u32, now_ms: u64) -> u64 {
        self.round_up(now_ms.saturating_add(u64::from(timeout_ms)))
    }

    fn round_up(&self, time_ms: u64) -> u64 {
        round_up(self.tick_ms, time_ms)
    }
}
