//! Everything that can postpone an expiry. The rows follow the table under guarantee 15 in
//! `docs/guides/GUARANTEES.md`, and the methods follow the rows. Add a new cause to both tables.
//!
//! | | cause | where |
//! |---|---|---|
//! | 1 | Too many sessions expire at once. | [`take_expired`](SessionDeadlines::take_expired) |
//! | 2 | Writes wait in the leader's queue. | An `Expire` waits in the [batcher](crate::node::writing::batcher) like any other write. |
//! | 3 | The leader changes, or loses its quorum. | [`restart_all`](SessionDeadlines::restart_all). [`inherit`](SessionDeadlines::inherit) takes back what it can. |
//! | | A node is paused. | [`excuse_own_pause`](SessionDeadlines::excuse_own_pause), [`excuse_pause_of`](SessionDeadlines::excuse_pause_of) |
//! | | A node installs a snapshot. | [`on_snapshot`](SessionDeadlines::on_snapshot) grants full timeouts. |
//! | 4 | A client resumes its session with a shorter timeout. | [`on_session_change`](SessionDeadlines::on_session_change) keeps the old deadline. |
//! | 5 | An etcd lease holds a lock. | [`extend_for_lock`](SessionDeadlines::extend_for_lock) |
//! | 6 | The session belongs to a Eureka instance. | [`touch_soon`](crate::node::NodeSessions::touch_soon) reports its heartbeats up to a second later. |
//! | 7 | An overloaded node keeps heartbeats waiting. | [`excuse_overload`](SessionDeadlines::excuse_overload) |
//! | 8 | Removal protection applies. | [`wait_for_probe`](SessionDeadlines::wait_for_probe). Then the tree decides, and [`on_session_change`](SessionDeadlines::on_session_change) starts the hold. It lasts until [`release_hold`](SessionDeadlines::release_hold). If the suspect record is deleted instead, [`on_events`](SessionDeadlines::on_events) grants a full timeout. |
//! | 9 | An instance outlasts its timeout. | [`keep_until`](SessionDeadlines::keep_until), [`renew_without_heartbeat`](SessionDeadlines::renew_without_heartbeat) |
//! | 10 | The cluster was restored from a backup. | The restored tree has longer timeouts (`RESTORED_TIMEOUT_MIN_MS`). |

use std::collections::BTreeMap;

use roost_core::limits::{CLOSES_PER_TICK_MAX, HANDED_OVER_SESSIONS_MAX, OVERDUE_SESSIONS_MAX};
use roost_core::session::RemainingTime;
use roost_core::tree::Tree;
use roost_core::types::{NodeId, SessionId, Zxid};

use super::SessionDeadlines;
use crate::node::time::MonotonicTime;

/// The least time that a session has after a transfer, in milliseconds. Heartbeats that arrived
/// during the transfer still have to be reported.
const HANDED_OVER_MS_MIN: u32 = 500;
/// How long the locks of an etcd lease outlast its TTL, in milliseconds. etcd's Go client counts
/// the TTL from the response to its keep-alive, and compares it with the clock only once per
/// second.
const ETCD_LOCK_GRACE_MS: u32 = 1_250;
/// How long a session's expiry is postponed to await a probe that a policy requires, in
/// milliseconds.
const PROBE_WAIT_MS: u64 = 1_000;

/// Row 1: mass expiry.
impl SessionDeadlines {
    /// Returns the sessions that have timed out, up to the limit for one tick. They count as
    /// closing from now on, and are returned again until their expiry has been applied.
    pub(crate) fn take_expired(&self, now: MonotonicTime) -> Vec<SessionId> {
        self.queue.lock().expired(now.as_monotonic_ms(), CLOSES_PER_TICK_MAX)
    }
}

/// Row 3: leader changes, outages and pauses. [`overdue`](crate::node::sessions::overdue) carries
/// the remaining times from one leader to the next.
impl SessionDeadlines {
    /// Gives every session its full timeout, because this node has become the leader of `term` or
    /// has regained its quorum.
    pub(crate) fn restart_all(&self, now: MonotonicTime, term: u64) {
        self.queue.lock().restart_all(now.as_monotonic_ms(), term);
    }

    /// Records that a quorum acknowledged this leader `age_ms` ago. That advances the uptime, which
    /// limits how far outages and pauses can move a deadline.
    pub(crate) fn record_quorum(&self, now: MonotonicTime, age_ms: u64) {
        self.queue.lock().record_quorum(now.as_monotonic_ms(), age_ms);
    }

    /// Returns the term in which the deadlines were last restarted, and the time at which sessions
    /// were last able to expire.
    pub(crate) fn last_valid(&self) -> Option<(u64, MonotonicTime)> {
        let (term, until_ms) = self.queue.lock().last_valid()?;
        Some((term, MonotonicTime::from_monotonic_ms(until_ms)))
    }

    /// Returns the remaining times of the most urgent sessions, if this node was the leader of
    /// `term` until at most `age_ms_max` ago.
    pub(crate) fn hand_over(&self, term: u64, age_ms_max: u64) -> Option<BTreeMap<SessionId, u32>> {
        let queue = self.queue.lock();
        let (valid_in, valid_until_ms) = queue.last_valid()?;

        let valid_until = MonotonicTime::from_monotonic_ms(valid_until_ms);
        let is_recent = MonotonicTime::now(&self.clock).ms_since(valid_until) <= age_ms_max;
        (valid_in == term && is_recent)
            .then(|| queue.remaining_times(HANDED_OVER_SESSIONS_MAX).into_iter().collect())
    }

    /// Returns the sessions that are closer to their limits than a new leader would assume, and the
    /// tick to which their remaining times refer.
    pub(crate) fn overdue(&self) -> (Vec<RemainingTime>, Option<MonotonicTime>) {
        let queue = self.queue.lock();
        let overdue = queue.overdue(OVERDUE_SESSIONS_MAX);
        let last_tick =
            queue.last_valid().map(|(_, at_ms)| MonotonicTime::from_monotonic_ms(at_ms));
        (overdue, last_tick)
    }

    /// Shortens the restarted deadlines to what earlier leaders knew: the remaining times that the
    /// previous one has `handed_over`, and the times until the sessions' `limits`. Each comes with
    /// the zxid of the state in which it was worked out.
    pub(crate) fn inherit(
        &self,
        handed_over: Option<(&BTreeMap<SessionId, u32>, Zxid)>,
        limits: impl Iterator<Item = (SessionId, u32, Zxid)>,
        now: MonotonicTime,
    ) {
        let mut queue = self.queue.lock();
        if let Some((remaining_times, zxid)) = handed_over {
            for (session, remaining_ms) in remaining_times {
                queue.inherit(*session, HANDED_OVER_MS_MIN.max(*remaining_ms), zxid);
            }
        }
        for (session, remaining_ms, zxid) in limits {
            queue.inherit_limit(session, remaining_ms, zxid, now.as_monotonic_ms());
        }
    }

    /// Makes up for a pause of the leader's own process, for all sessions.
    pub(crate) fn excuse_own_pause(&self, now: MonotonicTime, paused_ms: u64) {
        self.queue.lock().resume(now.as_monotonic_ms(), paused_ms);
    }

    /// Makes up for a pause of the process of `node`, for the sessions whose heartbeats may be
    /// waiting there.
    pub(crate) fn excuse_pause_of(&self, node: NodeId, paused_ms: u64) {
        let mut queue = self.queue.lock();
        queue.discount_pause(node, MonotonicTime::now(&self.clock).as_monotonic_ms(), paused_ms);
    }
}

/// Row 5: etcd's locks.
impl SessionDeadlines {
    /// Gives a session that has just timed out a grace period, if it is a lease with etcd keys and
    /// holds something other than instances. Returns whether it did, which is at most once per
    /// heartbeat.
    pub(crate) fn extend_for_lock(
        &self,
        tree: &Tree,
        session: SessionId,
        now: MonotonicTime,
    ) -> bool {
        let may_hold_etcd_lock = session.is_lease()
            && tree.must_end_on_time(session)
            && tree.ephemerals(session).any(|path| path.key().is_some());

        may_hold_etcd_lock
            && self.queue.lock().extend_once(session, ETCD_LOCK_GRACE_MS, now.as_monotonic_ms())
    }
}

/// Row 7: overload.
impl SessionDeadlines {
    /// Records that a heartbeat may have been waiting for `wait_ms`. Each session expires later by
    /// the longest such wait since its last heartbeat.
    pub(crate) fn excuse_overload(&self, wait_ms: u64) {
        let mut queue = self.queue.lock();
        queue.discount(MonotonicTime::now(&self.clock).as_monotonic_ms(), wait_ms);
    }

    /// Returns the longest wait that was excused after `since`, in milliseconds.
    pub(crate) fn longest_wait_ms(&self, since: MonotonicTime) -> u64 {
        self.queue.lock().longest_wait_ms(since.as_monotonic_ms())
    }
}

/// Row 8: removal protection.
impl SessionDeadlines {
    /// Holds a session that has timed out while its provider is being probed.
    pub(crate) fn wait_for_probe(&self, session: SessionId, now: MonotonicTime) {
        self.queue.lock().postpone(session, (now + PROBE_WAIT_MS).as_monotonic_ms());
    }

    /// Makes a held session due, because protection now lets it expire.
    pub(crate) fn release_hold(&self, session: SessionId, now: MonotonicTime) {
        self.queue.lock().make_due(session, now.as_monotonic_ms());
    }
}

/// Row 9: instances that outlast their timeout.
impl SessionDeadlines {
    /// Keeps a session whose instance is not to be removed yet, and examines it again at `until`.
    pub(crate) fn keep_until(&self, session: SessionId, until: MonotonicTime) {
        self.queue.lock().postpone(session, until.as_monotonic_ms());
    }

    /// Restarts the timeout of a session whose instance does not have to send heartbeats, or whose
    /// checks have recovered.
    pub(crate) fn renew_without_heartbeat(
        &self,
        session: SessionId,
        timeout_ms: u32,
        now: MonotonicTime,
    ) {
        self.queue.lock().touch(session, timeout_ms, now.as_monotonic_ms());
    }
}
