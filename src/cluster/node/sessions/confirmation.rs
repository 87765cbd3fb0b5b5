//! Tracks whether the leader has confirmed the heartbeats of a ZooKeeper connection. Two rules
//! depend on that:
//!
//! - *A lock holder must not trust its session for longer than the leader does.* A client treats
//!   anything that it receives as proof that its session will last for another two thirds of the
//!   timeout. The leader only promises a full timeout from the last heartbeat that it has
//!   confirmed. So once that heartbeat is almost a third of a timeout old, the node stays silent
//!   until a later one has been confirmed. Sessions without coordination data never wait.
//! - *A client must move while it can still keep its session.* If its heartbeat is overdue because
//!   the node has lost its leader, the connection is closed, but no earlier than necessary.

use std::time::Duration;

use roost_core::types::SessionId;

use super::MANY_SESSIONS;
use crate::node::time::MonotonicTime;
use crate::node::{Node, NodeSessions};

/// How often a session that only pings is checked for coordination data, in milliseconds. The check
/// parses each of its znodes, and a client only acquires a lock through a request.
const LOCK_CHECK_INTERVAL_MS: u64 = 60_000;
/// A client with a shorter timeout cannot wait for the next regular report, in milliseconds.
const PATIENT_TIMEOUT_MS_MIN: u64 = 3_000;

/// The latest report that the leader has confirmed. It includes the heartbeats of all earlier ones.
#[derive(Default)]
pub(super) struct ConfirmedReport {
    pub(super) number: u64,
    /// The sessions that the leader did not renew, sorted. The next report repeats them.
    pub(super) rejected: Vec<SessionId>,
}

#[derive(Clone, Copy)]
struct Heartbeat {
    /// The number of the report that carries it.
    report: u64,
    received_at: MonotonicTime,
}

/// The heartbeats of a session that is tied to a connection.
pub struct ConnectionHeartbeats {
    node: Node,
    session: SessionId,
    timeout_ms: u64,
    /// When the latest heartbeat that the leader has confirmed was received.
    confirmed_at: MonotonicTime,
    /// The first and the last heartbeat since then, if there has been one.
    unconfirmed: Option<(Heartbeat, Heartbeat)>,
    /// Until when the session is assumed to hold no coordination data, unless it makes a request.
    harmless_until: MonotonicTime,
}

impl NodeSessions<'_> {
    /// Starts to track the heartbeats of `session`. `requested_us` is a [time](Node::now_micros)
    /// before the transaction that opened or resumed the session was submitted.
    pub fn track_heartbeats(
        self,
        session: SessionId,
        timeout_ms: u32,
        requested_us: u64,
    ) -> ConnectionHeartbeats {
        ConnectionHeartbeats {
            node: self.node.clone(),
            session,
            timeout_ms: timeout_ms.into(),
            confirmed_at: MonotonicTime::from_monotonic_ms(requested_us / 1_000),
            unconfirmed: None,
            harmless_until: MonotonicTime::ZERO,
        }
    }
}

impl ConnectionHeartbeats {
    /// Records a heartbeat. It is reported to the leader within half a tick.
    pub fn touch(&mut self) {
        let received_at = self.node.monotonic_time();
        self.update(received_at);

        let report = self.node.inner.sessions.reports.touch(self.session, MonotonicTime::ZERO);
        let last = Heartbeat { report, received_at };
        self.unconfirmed = Some((self.unconfirmed.map_or(last, |(first, _)| first), last));
    }

    /// Records that a request has been answered, which may have changed what the session holds.
    pub fn record_reply(&mut self) {
        self.harmless_until = MonotonicTime::ZERO;
    }

    /// Returns whether a heartbeat is on its way to the leader.
    pub fn is_confirming(&self) -> bool {
        self.unconfirmed.is_some()
    }

    /// Returns whether the connection may send anything to its client now.
    pub fn may_send(&mut self) -> bool {
        let now = self.node.monotonic_time();
        self.update(now);
        now <= self.confirmed_at + self.trusted_ms() || !self.may_hold_lock(now)
    }

    fn may_hold_lock(&mut self, now: MonotonicTime) -> bool {
        if now < self.harmless_until {
            return false;
        }

        let holds_lock = self.node.local().coordination_data(self.session).next().is_some();
        if !holds_lock {
            self.harmless_until = now + LOCK_CHECK_INTERVAL_MS;
        }
        holds_lock
    }

    /// Returns how long it is at least until the client has to move to another node, or zero if it
    /// has to now.
    ///
    /// The heartbeat must be overdue for lack of a leader. If this node had one until recently, the
    /// cluster is merely busy: the heartbeat has arrived, and moving would add to the load.
    pub fn time_until_overdue(&mut self) -> Duration {
        let now = self.node.monotonic_time();
        self.update(now);

        let timing = self.node.timing();
        let overdue_at = self.confirmed_at + timing.session_overdue_ms(self.timeout_ms);
        if now < overdue_at {
            return Duration::from_millis(overdue_at.ms_since(now));
        }

        // A client that has sent no heartbeat has nothing to gain from another node.
        let leaderless_ms = self.unconfirmed.map_or(0, |_| self.node.cluster().leaderless_ms());
        Duration::from_millis(
            timing.session_leaderless_ms(self.timeout_ms).saturating_sub(leaderless_ms),
        )
    }

    /// Waits until [`may_send`](Self::may_send) is worth calling again, which is never until the
    /// client has sent a heartbeat. This method is cancel safe.
    ///
    /// If the client is only waiting for a routine reply to its heartbeat, a large cluster lets it
    /// share the next regular report, because each report costs a round of consensus messages.
    pub async fn wait_for_confirmation(&self, is_routine: bool) {
        let Some((first, _)) = self.unconfirmed else { return std::future::pending().await };
        let reports = &self.node.inner.sessions.reports;

        let is_large = self.node.local().session_count() >= MANY_SESSIONS;
        let can_wait = is_routine && is_large && self.timeout_ms >= PATIENT_TIMEOUT_MS_MIN;
        reports.request_report(!can_wait);

        let mut confirmed = reports.confirmed.subscribe();
        let waiting = confirmed.wait_for(|confirmed| confirmed.number >= first.report);
        waiting.await.expect("the node holds the sender");
    }

    fn trusted_ms(&self) -> u64 {
        self.node.timing().session_trusted_ms(self.timeout_ms)
    }

    /// Takes note of the reports that have been confirmed.
    fn update(&mut self, now: MonotonicTime) {
        // All connections share the lock below, so avoid it for as long as there is time.
        let Some((first, last)) = self.unconfirmed else { return };
        if now < self.confirmed_at + self.trusted_ms() / 2 {
            return;
        }

        let confirmed = self.node.inner.sessions.reports.confirmed.borrow();
        if confirmed.rejected.binary_search(&self.session).is_ok() {
            let repeat = |heartbeat| Heartbeat { report: confirmed.number + 1, ..heartbeat };
            self.unconfirmed = Some((repeat(first), repeat(last)));
        } else if last.report <= confirmed.number {
            self.confirmed_at = last.received_at;
            self.unconfirmed = None;
        } else if first.report <= confirmed.number {
            self.confirmed_at = first.received_at;
            self.unconfirmed = Some((last, last));
        }
    }
}
