//! The deadlines of all sessions, on this node's monotonic clock.

use roost_core::session::{ExpiryQueue, HeartbeatSource, RemainingTime};
use roost_core::types::{NodeId, SessionId, Zxid};

use crate::node::time::MonotonicTime;

/// An [`ExpiryQueue`] that only accepts monotonic time.
///
/// The queue is public and takes integers, so it would accept a reading of any clock. Each method
/// here calls the queue's method of the same name, which documents it.
pub(crate) struct SessionDeadlines(ExpiryQueue);

impl SessionDeadlines {
    pub(crate) fn new(queue: ExpiryQueue) -> SessionDeadlines {
        SessionDeadlines(queue)
    }

    pub(crate) fn insert_from(
        &mut self,
        source: HeartbeatSource,
        session: SessionId,
        timeout_ms: u32,
        now: MonotonicTime,
    ) {
        self.0.insert_from(source, session, timeout_ms, now.as_monotonic_ms());
    }

    pub(crate) fn touch(
        &mut self,
        session: SessionId,
        timeout_ms: u32,
        now: MonotonicTime,
    ) -> bool {
        self.0.touch(session, timeout_ms, now.as_monotonic_ms())
    }

    pub(crate) fn touch_from(
        &mut self,
        source: HeartbeatSource,
        session: SessionId,
        timeout_ms: u32,
        now: MonotonicTime,
    ) -> bool {
        self.0.touch_from(source, session, timeout_ms, now.as_monotonic_ms())
    }

    pub(crate) fn has_heartbeat_since(&self, session: SessionId, since: MonotonicTime) -> bool {
        self.0.has_heartbeat_since(session, since.as_monotonic_ms())
    }

    pub(crate) fn scan_late(&mut self, now: MonotonicTime, max: usize) -> Vec<SessionId> {
        self.0.scan_late(now.as_monotonic_ms(), max)
    }

    pub(crate) fn shorten_to_timeout(&mut self, session: SessionId, now: MonotonicTime) {
        self.0.shorten_to_timeout(session, now.as_monotonic_ms());
    }

    pub(crate) fn set_gone(&mut self, session: SessionId, now: MonotonicTime) {
        self.0.set_gone(session, now.as_monotonic_ms());
    }

    pub(crate) fn start_grace_period(
        &mut self,
        session: SessionId,
        grace_ms: u32,
        now: MonotonicTime,
    ) -> bool {
        self.0.start_grace_period(session, grace_ms, now.as_monotonic_ms())
    }

    pub(crate) fn recently_disconnected(&mut self, now: MonotonicTime) -> Vec<SessionId> {
        self.0.recently_disconnected(now.as_monotonic_ms())
    }

    pub(crate) fn disconnect(
        &mut self,
        session: SessionId,
        neighbours: Vec<(SessionId, Zxid)>,
        now: MonotonicTime,
        zxid: Zxid,
    ) {
        self.0.disconnect(session, neighbours, now.as_monotonic_ms(), zxid);
    }

    pub(crate) fn postpone(&mut self, session: SessionId, until: MonotonicTime) -> bool {
        self.0.postpone(session, until.as_monotonic_ms())
    }

    pub(crate) fn extend_once(&mut self, session: SessionId, ms: u32, now: MonotonicTime) -> bool {
        self.0.extend_once(session, ms, now.as_monotonic_ms())
    }

    pub(crate) fn make_due(&mut self, session: SessionId, now: MonotonicTime) -> bool {
        self.0.make_due(session, now.as_monotonic_ms())
    }

    pub(crate) fn end_hold(&mut self, session: SessionId, now: MonotonicTime) -> bool {
        self.0.end_hold(session, now.as_monotonic_ms())
    }

    pub(crate) fn expired(&mut self, now: MonotonicTime, max: usize) -> Vec<SessionId> {
        self.0.expired(now.as_monotonic_ms(), max)
    }

    pub(crate) fn remaining_ms(&self, session: SessionId, now: MonotonicTime) -> Option<u64> {
        self.0.remaining_ms(session, now.as_monotonic_ms())
    }

    pub(crate) fn restart_all(&mut self, now: MonotonicTime, term: u64) {
        self.0.restart_all(now.as_monotonic_ms(), term);
    }

    pub(crate) fn resume(&mut self, now: MonotonicTime, paused_ms: u64) {
        self.0.resume(now.as_monotonic_ms(), paused_ms);
    }

    pub(crate) fn discount(&mut self, now: MonotonicTime, ms: u64) {
        self.0.discount(now.as_monotonic_ms(), ms);
    }

    pub(crate) fn longest_wait_ms(&self, since: MonotonicTime) -> u64 {
        self.0.longest_wait_ms(since.as_monotonic_ms())
    }

    pub(crate) fn discount_pause(&mut self, node: NodeId, now: MonotonicTime, ms: u64) {
        self.0.discount_pause(node, now.as_monotonic_ms(), ms);
    }

    pub(crate) fn last_valid(&self) -> Option<(u64, MonotonicTime)> {
        let (term, until_ms) = self.0.last_valid()?;
        Some((term, MonotonicTime::from_monotonic_ms(until_ms)))
    }

    pub(crate) fn count(&self) -> usize {
        self.0.count()
    }

    /// Yields readings of the monotonic clock as integers, because the public API returns them.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = (u64, SessionId)> {
        self.0.deadlines()
    }

    pub(crate) fn is_postponed(&self, session: SessionId) -> bool {
        self.0.is_postponed(session)
    }

    pub(crate) fn is_closing(&self, session: SessionId) -> bool {
        self.0.is_closing(session)
    }

    pub(crate) fn is_disconnected(&self, session: SessionId) -> bool {
        self.0.is_disconnected(session)
    }

    #[cfg(test)]
    pub(crate) fn has_lost_connection(&self, session: SessionId) -> bool {
        self.0.has_lost_connection(session)
    }

    pub(crate) fn probe_result(&self, session: SessionId) -> Option<bool> {
        self.0.probe_result(session)
    }

    pub(crate) fn set_probe_result(&mut self, session: SessionId, answers: bool) {
        self.0.set_probe_result(session, answers);
    }

    pub(crate) fn take_returned(&mut self) -> Vec<SessionId> {
        self.0.take_returned()
    }

    pub(crate) fn remaining_times(&self, max: usize) -> Vec<RemainingTime> {
        self.0.remaining_times(max)
    }

    pub(crate) fn overdue(&self, max: usize) -> Vec<RemainingTime> {
        self.0.overdue(max)
    }

    pub(crate) fn inherit(&mut self, session: SessionId, remaining_ms: u32, zxid: Zxid) {
        self.0.inherit(session, remaining_ms, zxid);
    }

    pub(crate) fn inherit_limit(
        &mut self,
        session: SessionId,
        remaining_ms: u32,
        zxid: Zxid,
        now: MonotonicTime,
    ) {
        self.0.inherit_limit(session, remaining_ms, zxid, now.as_monotonic_ms());
    }

    pub(crate) fn record_quorum(&mut self, now: MonotonicTime, age_ms: u64) {
        self.0.record_quorum(now.as_monotonic_ms(), age_ms);
    }

    pub(crate) fn remove(&mut self, session: SessionId) -> bool {
        self.0.remove(session)
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}
