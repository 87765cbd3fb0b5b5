use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use crate::limits::DISCONNECTS_SEEN_MAX;
use crate::types::{SessionId, Zxid};

/// A session that has been unresponsive for this many timeouts gets only a quarter of a timeout
/// when the deadlines restart. Otherwise, a leader that pauses often would never expire it.
const SILENT_TIMEOUTS_MAX: u64 = 3;

/// A heartbeat counts as late after `LATE_NUMERATOR / LATE_DENOMINATOR` of the session's timeout.
const LATE_NUMERATOR: u64 = 5;
const LATE_DENOMINATOR: u64 = 8;

/// The longest time that a heartbeat report can take to reach the leader.
const REPORT_DELAY_MS_MAX: u64 = 2_000;

/// Providers of one service that disconnect within this interval are assumed to share a cause.
const DISCONNECT_WINDOW_MS: u64 = 10_000;

/// Returns how long expiry is suspended after the leader was paused for `paused_ms`. Reports queue
/// up during a short pause, and have to be repeated after a long one.
pub(super) fn suspension_after_pause(paused_ms: u64) -> u64 {
    REPORT_DELAY_MS_MAX.min(4 * paused_ms)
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
    /// When the session expires or, if it is closing, when `expired` returns it again. Excludes
    /// discounted time.
    due_ms: u64,
    /// Whether `expired` has returned the session since its last heartbeat.
    is_closing: bool,
    /// Whether the session was closing when its deadline was restarted in the same term, and has
    /// sent no heartbeat since. Its `Expire` may still be in flight.
    is_ending: bool,
    /// Whether removal protection holds the session. Cleared by a heartbeat.
    is_postponed: bool,
    /// Set if the client has closed its connection. Cleared by a heartbeat.
    disconnect: Option<Disconnect>,
    /// The earliest allowed deadline, which is a full timeout after all deadlines were last
    /// restarted.
    floor_ms: u64,
    /// The total discounted time at the moment when `due_ms` was set.
    discounted_ms: u64,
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

    /// Rebases the deadline on the new total of discounted time, so that time discounted since the
    /// deadline was set does not extend it.
    fn rebased(self, discounted_ms: u64) -> Deadline {
        let added_ms = discounted_ms.saturating_sub(self.discounted_ms);
        Deadline { due_ms: self.due_ms.saturating_sub(added_ms), discounted_ms, ..self }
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
    /// The total time during which some node could not hear all of its clients.
    unheard_ms: u64,

    /// The time up to which `unheard_ms` has been accounted for.
    unheard_until_ms: u64,
    /// The total time during which this leader was paused or had no quorum.
    paused_ms: u64,
    /// The running time at which sessions were last able to expire. See
    /// [`ExpiryQueue::running_time`].
    last_run_ms: u64,
    /// No session expires before this time.
    suspended_until_ms: u64,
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
        let left_out_ms = self.total_discount();
        self.by_time
            .iter()
            .map(move |(due_ms, session)| (due_ms.saturating_add(left_out_ms), *session))
    }

    /// Discounts most of the `ms` milliseconds before `now_ms` from the timeouts of all sessions.
    /// See rule 6 in the [module documentation](super).
    ///
    /// The remainder still counts, so that sessions expire even if the nodes are permanently
    /// overloaded. An interval that several nodes report is discounted only once.
    pub fn discount(&mut self, now_ms: u64, ms: u64) {
        let from_ms = now_ms.saturating_sub(ms).max(self.unheard_until_ms);
        self.unheard_ms += now_ms.saturating_sub(from_ms);
        self.unheard_until_ms = self.unheard_until_ms.max(now_ms);
    }

    /// Resumes after the process was paused for `paused_ms`. See rule 4 in the [module
    /// documentation](super).
    ///
    /// Further pauses do not extend the wait for reports, so an unresponsive session expires even
    /// if the leader is paused repeatedly.
    pub fn resume(&mut self, now_ms: u64, paused_ms: u64) {
        self.discount(now_ms, paused_ms);
        self.last_run_ms = self.running_time(now_ms);

        // If the pause interrupted an earlier wait, finish that one instead of starting over.
        let remaining_ms = self.suspended_until_ms.saturating_sub(now_ms.saturating_sub(paused_ms));
        let wait_ms =
            if remaining_ms > 0 { remaining_ms } else { suspension_after_pause(paused_ms) };
        self.suspended_until_ms = now_ms + wait_ms;
    }

    /// Returns the total discounted time, as a multiple of the tick. Only the sum is rounded,
    /// because nodes report every few milliseconds.
    fn total_discount(&self) -> u64 {
        self.round_up(self.unheard_ms * 9 / 10)
    }

    /// Subtracts the discounted time from `time_ms`.
    fn counted_time(&self, time_ms: u64) -> u64 {
        time_ms.saturating_sub(self.total_discount())
    }

    /// Subtracts the discounted time and this leader's pauses from `time_ms`.
    fn running_time(&self, time_ms: u64) -> u64 {
        self.counted_time(time_ms).saturating_sub(self.paused_ms)
    }

    /// Adds a session with its full timeout. Takes O(log sessions).
    ///
    /// If the session is already known, it has moved to a new owner, which counts as a heartbeat.
    pub fn insert(&mut self, session: SessionId, timeout_ms: u32, now_ms: u64) {
        if self.touch(session, timeout_ms, now_ms) {
            return;
        }

        let due_ms = self.deadline(timeout_ms, now_ms);
        let entry = Deadline {
            timeout_ms,
            heard_ms: self.running_time(now_ms),
            due_ms,
            discounted_ms: self.total_discount(),
            ..Deadline::default()
        };
        self.sessions.insert(session, entry);
        self.by_time.insert((due_ms, session));
        debug_assert_eq!(
            self.sessions.len(),
            self.by_time.len(),
            "each session must have one deadline"
        );
    }

    /// Applies `change` to a session and updates its position in `by_time`. Returns the result of
    /// `change`, or false if the session is unknown.
    fn update(&mut self, session: SessionId, change: impl FnOnce(&mut Deadline) -> bool) -> bool {
        let Some(entry) = self.sessions.get_mut(&session) else { return false };
        let old_due_ms = entry.due_ms;
        let result = change(entry);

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
        let deadline_ms = self.deadline(timeout_ms, now_ms);
        let left_out_ms = self.total_discount();
        let heard_ms = self.running_time(now_ms);

        let mut is_back = false;
        let is_known = self.update(session, |entry| {
            // A report that arrives right after the provider was marked as gone may be older than
            // that.
            let is_newer = |gone_ms: &mut u64| now_ms >= *gone_ms + REPORT_DELAY_MS_MAX;
            is_back = entry.gone_ms.take_if(is_newer).is_some();

            let renewed = entry.rebased(left_out_ms).after_heartbeat(timeout_ms, deadline_ms);
            *entry = Deadline { heard_ms, ..renewed };
            debug_assert!(entry.due_ms >= deadline_ms, "a heartbeat must grant the full timeout");
            true
        });

        if is_back {
            self.returned.push(session);
        }
        is_known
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
            let silent_ms = now_ms.saturating_sub(entry.heard_ms);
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
        let due_ms = self.round_up(self.counted_time(until_ms));
        let left_out_ms = self.total_discount();
        self.update(session, |entry| {
            *entry = Deadline {
                due_ms,
                discounted_ms: left_out_ms,
                is_closing: false,
                is_ending: false,
                is_postponed: true,
                ..*entry
            };
            true
        })
    }

    /// Makes a held session due now, but no earlier than a full timeout after the last restart of
    /// all deadlines, which a previous leader may have promised. Returns false if the session is
    /// not held or is already closing.
    pub fn make_due(&mut self, session: SessionId, now_ms: u64) -> bool {
        let now_ms = self.round_up(self.counted_time(now_ms));
        let left_out_ms = self.total_discount();
        self.update(session, |entry| {
            let is_held = entry.is_postponed && !entry.is_expiring();
            if is_held {
                entry.due_ms = now_ms.max(entry.floor_ms.saturating_sub(left_out_ms));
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
        let left_out_ms = self.total_discount();
        let heard_ms = self.running_time(now_ms);
        self.update(session, |entry| {
            // Ending a hold is not a heartbeat, so a provider that is marked as gone stays gone.
            let renewed = held.rebased(left_out_ms).after_heartbeat(held.timeout_ms, deadline_ms);
            *entry = Deadline { heard_ms, is_ending: held.is_expiring(), ..renewed };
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
        self.last_run_ms = self.running_time(now_ms);
        if now_ms < self.suspended_until_ms {
            return Vec::new();
        }

        let now_ms = self.counted_time(now_ms);
        let due = self.by_time.iter().take_while(|(due_ms, _)| *due_ms <= now_ms);
        let expired: Vec<SessionId> = due.take(max).map(|(_, session)| *session).collect();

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
        let due_ms = self.sessions.get(&session)?.due_ms.saturating_add(self.total_discount());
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

    /// Restarts the timeouts of all sessions for `term`. See rules 3 and 5 in the [module
    /// documentation](super). Takes O(sessions · log sessions).
    ///
    /// If the term is unchanged, closing sessions remain closing, because their expiry may already
    /// have been proposed. In a new term they do not, because earlier proposals have no effect. A
    /// held session stays held, and its deadline does not move earlier.
    pub fn restart_all(&mut self, now_ms: u64, term: u64) {
        let is_same_term = self.term.replace(term) == Some(term);

        // All timeouts restart now, so reports about earlier time must not be discounted.
        self.unheard_until_ms = self.unheard_until_ms.max(now_ms);

        // Part of the pause may already have been discounted.
        self.paused_ms = self.counted_time(now_ms).saturating_sub(self.last_run_ms);
        let running_ms = self.running_time(now_ms);
        let now_ms = self.counted_time(now_ms);
        let left_out_ms = self.total_discount();

        for entry in self.sessions.values_mut() {
            // A new leader does not know about earlier heartbeats, and a heartbeat may also have
            // been recorded during the pause.
            entry.heard_ms = if is_same_term { entry.heard_ms.min(running_ms) } else { running_ms };
            let silent_ms = running_ms - entry.heard_ms;
            let is_long_silent = silent_ms >= SILENT_TIMEOUTS_MAX * u64::from(entry.timeout_ms);
            let granted_ms = if is_long_silent { entry.timeout_ms / 4 } else { entry.timeout_ms };
            let deadline_ms = round_up(self.tick_ms, now_ms.saturating_add(u64::from(granted_ms)));

            let is_ending = entry.is_expiring() && is_same_term;
            let renewed = entry.rebased(left_out_ms).renewed(entry.timeout_ms, deadline_ms);
            *entry = Deadline { is_ending, disconnect: None, probe_result: None, ..renewed };
            entry.floor_ms = deadline_ms.saturating_add(left_out_ms);
        }

        let by_time = self.sessions.iter().map(|(session, entry)| (entry.due_ms, *session));
        self.by_time = by_time.collect();
    }

    /// Returns the deadline for a timeout that starts at `now_ms`, excluding discounted time.
    fn deadline(&self, timeout_ms: u32, now_ms: u64) -> u64 {
        self.round_up(self.counted_time(now_ms).saturating_add(u64::from(timeout_ms)))
    }

    fn round_up(&self, time_ms: u64) -> u64 {
        round_up(self.tick_ms, time_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S1: SessionId = SessionId(1);
    const S2: SessionId = SessionId(2);
    const S3: SessionId = SessionId(3);

    impl ExpiryQueue {
        /// Returns when the next session is due. [`ExpiryQueue::expired`] returns nothing before
        /// that.
        pub(in crate::session) fn next_deadline(&self) -> Option<u64> {
            self.deadlines().next().map(|(due_ms, _)| due_ms)
        }
    }

    /// Returns the first time in `times` at which a session expires.
    fn first_expiry(queue: &mut ExpiryQueue, times: std::ops::Range<u64>) -> Option<u64> {
        times.into_iter().find(|now_ms| !queue.expired(*now_ms, 1).is_empty())
    }

    #[test]
    fn never_early_and_late_by_at_most_one_tick() {
        for heard_ms in 0..250 {
            let mut queue = ExpiryQueue::new(100, 1_000);
            queue.insert(S1, 1_030, heard_ms);
            let expired_ms = first_expiry(&mut queue, 0..3_000).unwrap();
            let due_ms = heard_ms + 1_030;
            assert!(
                (due_ms..due_ms + 100).contains(&expired_ms),
                "last heartbeat at {heard_ms}, expired at {expired_ms}"
            );
        }
    }

    #[test]
    fn time_during_which_clients_could_not_be_heard_is_discounted() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.insert(S1, 1_000, 0);

        // Two nodes report overlapping intervals in which they could not hear their clients.
        queue.discount(600, 500);
        queue.discount(800, 500);
        assert_eq!(queue.next_deadline(), Some(1_700));

        queue.insert(S2, 1_000, 850);
        assert_eq!(first_expiry(&mut queue, 0..3_000), Some(1_700));
        assert!(queue.remove(S1));
        assert_eq!(
            first_expiry(&mut queue, 1_700..3_000),
            Some(1_900),
            "the session expires, but not early"
        );
    }

    #[test]
    fn a_session_expires_after_ten_timeouts_under_permanent_overload() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.insert(S1, 1_000, 0);
        let ended_ms = (1..20_000).find(|now_ms| {
            queue.discount(*now_ms, *now_ms);
            !queue.expired(*now_ms, 1).is_empty()
        });
        assert_eq!(ended_ms, Some(10_000));
    }

    #[test]
    fn a_heartbeat_after_a_long_pause_grants_only_the_normal_timeout() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.insert(S1, 10_000, 60_000);
        queue.discount(60_000, 60_000);
        queue.touch(S1, 10_000, 61_000);
        assert_eq!(queue.next_deadline(), Some(71_000));
        assert_eq!(first_expiry(&mut queue, 61_000..90_000), Some(71_000));

        // A late report about the time before a restart does not affect the restarted deadlines.
        queue.restart_all(200_000, 1);
        queue.discount(200_000, 100_000);
        assert_eq!(queue.next_deadline(), Some(210_000));
    }

    #[test]
    fn a_touch_gives_the_full_timeout_again() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.insert(S1, 1_000, 0);
        assert!(queue.touch(S1, 1_000, 999));
        assert_eq!(queue.next_deadline(), Some(2_000));
        assert_eq!(first_expiry(&mut queue, 0..3_000), Some(2_000));
        assert!(!queue.touch(S2, 1_000, 0), "an unknown session stays unknown");
        assert_eq!(queue.count(), 1);
    }

    #[test]
    fn a_deadline_never_becomes_earlier() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.insert(S1, 9_000, 0);
        queue.touch(S1, 1_000, 500);
        queue.insert(S1, 1_000, 600);
        queue.restart_all(700, 1);
        assert_eq!(queue.next_deadline(), Some(9_000));

        queue.restart_all(8_950, 1);
        assert_eq!(queue.next_deadline(), Some(10_000), "the new timeout applies from then on");
    }

    #[test]
    fn a_grace_period_applies_until_the_next_heartbeat() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.insert(S1, 9_000, 0);
        queue.insert(S2, 500, 0);
        assert!(
            queue.start_grace_period(S1, 1_000, 50)
                && queue.start_grace_period(S2, 1_000, 50)
                && !queue.start_grace_period(S3, 1, 0)
        );

        assert_eq!(queue.expired(600, 9), [S2], "a grace period never extends a timeout");
        assert!(!queue.start_grace_period(S2, 1, 600), "the session is being closed");
        assert_eq!(first_expiry(&mut queue, 600..3_000), Some(1_100));
        assert!(queue.remove(S1) && queue.remove(S2));

        queue.insert(S3, 5_000, 0);
        queue.start_grace_period(S3, 1_000, 2_000);
        queue.touch(S3, 5_000, 2_500);
        assert_eq!(first_expiry(&mut queue, 7_400..9_000), Some(7_500), "heartbeats have resumed");
    }

    #[test]
    fn sessions_expire_in_deadline_order_up_to_the_limit() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.insert(S3, 1_000, 0);
        queue.insert(S2, 1_000, 200);
        queue.insert(S1, 1_000, 190);
        assert_eq!(queue.expired(1_199, 9), [S3]);

        queue.insert(SessionId(4), 1_000, 0);
        assert_eq!(queue.expired(1_200, 2), [SessionId(4), S1]);
        assert_eq!(queue.expired(1_200, 2), [S2]);
        assert_eq!(queue.expired(1_200, 2), []);
    }

    #[test]
    fn a_closing_session_is_returned_again_after_the_retry_delay() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.insert(S1, 5_000, 0);
        assert_eq!(queue.expired(5_000, 9), [S1]);
        assert_eq!(first_expiry(&mut queue, 5_000..9_000), Some(6_000));
        assert!(queue.remove(S1) && !queue.remove(S1));
        assert_eq!((queue.next_deadline(), queue.count()), (None, 0));
    }

    #[test]
    fn a_heartbeat_gives_a_closing_session_its_normal_timeout() {
        let mut queue = ExpiryQueue::new(100, 60_000);
        queue.insert(S1, 1_000, 0);
        assert_eq!(queue.expired(1_000, 9), [S1]);
        queue.touch(S1, 1_000, 1_050);
        assert_eq!(queue.next_deadline(), Some(2_100), "not the minute until the next attempt");
    }

    #[test]
    fn a_held_session_is_due_after_the_hold_unless_heartbeats_resume() {
        let mut queue = ExpiryQueue::new(100, 60_000);
        queue.insert(S1, 1_000, 0);
        queue.insert(S2, 1_000, 0);
        assert!(!queue.is_postponed(S1) && !queue.make_due(S1, 0) && !queue.postpone(S3, 9_000));

        assert_eq!(queue.expired(1_000, 9), [S1, S2]);
        assert!(queue.postpone(S1, 9_000) && queue.postpone(S2, 9_000));
        assert!(queue.is_postponed(S1) && !queue.is_closing(S1));

        assert!(queue.touch(S1, 1_000, 2_000));
        assert!(
            !queue.is_postponed(S1) && !queue.make_due(S1, 2_000),
            "the session is treated like any other again"
        );

        // A new leader does not treat the restart as a heartbeat.
        queue.restart_all(2_500, 1);
        assert!(queue.is_postponed(S2));
        assert_eq!((queue.expired(3_500, 9), queue.expired(8_999, 9)), (vec![S1], vec![]));
        assert_eq!(queue.expired(9_000, 9), [S2]);

        assert!(queue.postpone(S2, 20_000) && queue.make_due(S2, 9_050));
        assert_eq!((queue.expired(9_099, 9), queue.expired(9_100, 9)), (vec![], vec![S2]));
    }

    #[test]
    fn polling_terminates_even_without_a_retry_delay() {
        let mut queue = ExpiryQueue::new(100, 0);
        queue.insert(S1, 1_000, 0);
        assert_eq!(queue.expired(1_000, 9), [S1]);
        assert_eq!(queue.expired(1_000, 9), []);
    }

    #[test]
    fn after_a_restart_every_session_has_its_full_timeout() {
        let mut queue = ExpiryQueue::new(100, 60_000);
        queue.insert(S1, 1_000, 0);
        queue.insert(S2, 4_000, 0);
        assert_eq!(queue.expired(1_000, 9), [S1]);

        queue.restart_all(3_950, 1);
        assert_eq!(queue.next_deadline(), Some(5_000));
        assert_eq!((queue.expired(4_999, 9), queue.expired(5_000, 9)), (vec![], vec![S1]));
        assert_eq!((queue.expired(7_999, 9), queue.expired(8_000, 9)), (vec![], vec![S2]));
    }

    #[test]
    fn an_unresponsive_session_expires_despite_repeated_restarts() {
        for is_reported in [false, true] {
            let mut queue = ExpiryQueue::new(100, 1_000);
            queue.insert(S1, 4_000, 0);
            queue.restart_all(0, 1);

            // The leader runs for 3.5 s between pauses of 2 s, which its own node may report first.
            for pause in 0..4 {
                let since_ms = 3_500 + pause * 5_500;
                assert_eq!(queue.expired(since_ms, 9), [], "pause {pause}");
                if is_reported {
                    queue.discount(since_ms + 2_000, 2_000);
                }
                queue.restart_all(since_ms + 2_000, 1);
            }
            assert_eq!(first_expiry(&mut queue, 22_000..30_000), Some(23_000), "a quarter is left");

            // After a heartbeat, the session gets its full timeout again, however long the pause.
            queue.touch(S1, 4_000, 23_000);
            queue.restart_all(90_000, 1);
            assert_eq!(first_expiry(&mut queue, 90_000..99_000), Some(94_000));
        }
    }

    #[test]
    fn a_leader_that_pauses_once_per_timeout_still_expires_sessions() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.restart_all(0, 1);
        queue.insert(S1, 4_000, 0);

        // The leader runs for 3 s between pauses of 1 s.
        let mut ended_ms = None;
        for pause in 0..4 {
            let since_ms = pause * 4_000;
            ended_ms = ended_ms.or(first_expiry(&mut queue, since_ms..since_ms + 3_000));
            queue.resume(since_ms + 4_000, 1_000);
        }
        assert_eq!(ended_ms, Some(6_000), "4 s without pauses, and 2 s for late reports");

        assert!(queue.remove(S1));
        queue.insert(S2, 4_000, 16_000);
        assert_eq!(first_expiry(&mut queue, 16_000..30_000), Some(20_000));
    }

    #[test]
    fn a_closing_session_stays_closing_until_the_next_term() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.insert(S1, 1_000, 0);
        queue.insert(S2, 9_000, 0);
        queue.restart_all(0, 1);
        assert_eq!(queue.expired(1_000, 9), [S1]);

        queue.restart_all(1_500, 1);
        assert!(queue.is_closing(S1) && !queue.is_closing(S2));
        assert_eq!((queue.expired(2_499, 9), queue.expired(2_500, 9)), (vec![], vec![S1]));

        queue.restart_all(2_600, 2);
        assert!(!queue.is_closing(S1), "proposals from another term do not count");
    }

    #[test]
    fn releasing_a_hold_respects_the_full_timeout_since_the_restart() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.insert(S1, 1_000, 0);
        queue.postpone(S1, 60_000);
        queue.restart_all(5_000, 1);
        assert!(queue.make_due(S1, 5_100));
        assert_eq!(first_expiry(&mut queue, 5_100..9_000), Some(6_000));

        // If the same leader holds and releases the session again, it is due immediately.
        queue.postpone(S1, 60_000);
        assert!(queue.make_due(S1, 7_000));
        assert_eq!(queue.expired(7_000, 9), [S1]);
    }

    #[test]
    fn ending_a_hold_restores_the_normal_timeout() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.insert(S1, 1_000, 0);
        assert!(!queue.end_hold(S1, 500), "the session is not held");

        queue.postpone(S1, 60_000);
        assert!(queue.end_hold(S1, 2_000) && !queue.is_postponed(S1) && !queue.end_hold(S2, 0));
        assert_eq!(queue.next_deadline(), Some(3_000));

        // The hold runs out and the expiry is proposed. The deletion of the suspect record may be
        // applied after that.
        queue.postpone(S1, 5_000);
        assert_eq!(queue.expired(5_000, 9), [S1]);
        assert!(queue.end_hold(S1, 5_100) && queue.is_closing(S1) && !queue.is_postponed(S1));
    }

    #[test]
    fn disconnects_within_seconds_of_each_other_are_not_isolated() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        let sessions = [S1, S2, S3];
        for session in sessions {
            queue.insert(session, 60_000, 0);
        }

        // All sessions provide the same service.
        let lose = |queue: &mut ExpiryQueue, session, registered, (now_ms, zxid)| {
            let recent = queue.recently_disconnected(now_ms);
            let neighbours = recent.into_iter().map(|other| (other, Zxid(registered)));
            queue.disconnect(session, neighbours, now_ms, Zxid(zxid));
            sessions.map(|session| queue.is_disconnected(session))
        };
        assert_eq!(lose(&mut queue, S1, 10, (1_000, 50)), [true, false, false]);
        assert_eq!(
            lose(&mut queue, S2, 10, (1_001 + DISCONNECT_WINDOW_MS, 51)),
            [true, true, false]
        );

        // S3 registered only after S2 had disconnected.
        assert_eq!(
            lose(&mut queue, S3, 60, (1_002 + DISCONNECT_WINDOW_MS, 61)),
            [true, true, true]
        );

        queue.touch(S1, 60_000, 12_000);
        assert_eq!(lose(&mut queue, S1, 10, (12_000, 62)), [false, false, false]);
    }

    #[test]
    fn no_disconnect_is_isolated_during_a_mass_disconnect() {
        let mut queue = ExpiryQueue::new(100, 1_000);
        for id in 1..=DISCONNECTS_SEEN_MAX as u64 + 1 {
            queue.insert(SessionId(id), 60_000, 0);
            assert!(queue.recently_disconnected(5).len() < DISCONNECTS_SEEN_MAX);
            queue.disconnect(SessionId(id), [], 5, Zxid(1));
            assert_eq!(queue.is_disconnected(SessionId(id)), id <= DISCONNECTS_SEEN_MAX as u64);
        }

        queue.recently_disconnected(6 + DISCONNECT_WINDOW_MS);
        queue.disconnect(S1, [], 6 + DISCONNECT_WINDOW_MS, Zxid(1));
        assert!(queue.is_disconnected(S1));
    }

    #[test]
    fn times_at_the_end_of_the_range_do_not_overflow() {
        let mut queue = ExpiryQueue::new(100, u64::MAX);
        queue.insert(S1, u32::MAX, u64::MAX - 1);
        assert_eq!(queue.next_deadline(), Some(u64::MAX));
        assert_eq!(queue.expired(u64::MAX - 1, 9), []);
    }
}
