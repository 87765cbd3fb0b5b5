//! Session heartbeats: each node reports to the leader which sessions it has heard from.
//!
//! None of this goes through the log. Only the `Expire` of a timed-out session does. A lost report
//! is harmless, because its heartbeats are repeated until a leader has confirmed them.
//!
//! A *touch* is reported without the client waiting for it. If it is not urgent it is batched with
//! others, because a report of many sessions costs little more than a report of one.
//!
//! A *renewal* gets a response once the leader has recorded it, so the client knows that its
//! session will live for another timeout, counted from its request. This requires a quorum to
//! confirm the leader *after* it has recorded the report, so that any later leader starts its
//! timeouts after that moment. A deposed leader therefore cannot respond, and the report is kept
//! for the real one.
//!
//! A slow report is normally repeated. A *large* one, of [`MANY_SESSIONS`] or more, is not, because
//! its size is the likely reason that it is slow. Each attempt would be larger than the last, until
//! the leader finished none in time. The node waits instead, and has the leader delay expiry.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, MissedTickBehavior};

use roost_core::codec;
use roost_core::limits::{
    LOST_CONNECTIONS_MAX, PEER_PAYLOAD_BYTES_MAX, RENEWALS_MAX, TOUCHES_PER_REPORT_MAX,
};
use roost_core::session::{HeartbeatSource, NodeStability};
use roost_core::types::{Error, Feature, NodeId, Owner, SessionId};

use super::confirmation::ConfirmedReport;
use super::{MANY_SESSIONS, overdue, stalls};
use crate::node::Node;
use crate::node::instances::health::liveness_checks::LivenessCheck;
use crate::node::time::MonotonicTime;
use crate::ordered_watch;
use crate::peer::CallKind;
use crate::watchdog::Stage;

/// The timeout for a report that the leader handles without its quorum, and the interval at which
/// heartbeats are repeated while a quorum has not confirmed them.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout for a large report. It is only a safeguard, because the call also ends with its
/// connection and with the leadership.
const LARGE_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a routine renewal may wait so that it can share a report with others.
const RENEWAL_DELAY_MAX: Duration = Duration::from_millis(100);

/// The leader lets its other tasks run after this many heartbeats. On a busy machine, a large
/// report would otherwise hold up Raft for long enough to cause an election.
const HEARTBEATS_PER_TURN: usize = 512;

/// How many closed connections per second are reported without waiting for the next report.
const URGENT_DISCONNECTS_PER_S_MAX: u64 = 32;

/// A gap of this many milliseconds means that the process was stalled, and clients may have left
/// because of that.
const STALL_MS: u64 = 1_000;

/// The heartbeats that have not been reported yet.
#[derive(Default)]
struct PendingHeartbeats {
    /// The number of the report that was taken before these heartbeats.
    previous_report: u64,
    touched: BTreeSet<SessionId>,
    /// When the touches must be reported at the latest, or `None` if there are none.
    due: Option<MonotonicTime>,
    renewals: Vec<(SessionId, oneshot::Sender<bool>)>,
}

impl PendingHeartbeats {
    fn is_empty(&self) -> bool {
        self.touched.is_empty() && self.renewals.is_empty()
    }
}

/// An attempt to report the pending heartbeats.
#[derive(Clone, Copy)]
struct Attempt {
    started_at: MonotonicTime,
    has_failed: bool,
}

/// Stands in for the owner of a session that is not tied to a connection.
pub(super) const NO_OWNER: Owner = Owner { node: 0, generation: 0 };

/// A session whose client closed its connection, its owner at that time, and the grace period in
/// milliseconds, counted from when the leader receives the report.
pub(crate) type Disconnect = (SessionId, Owner, u32);

/// Everything that this node has yet to report to the leader.
pub(crate) struct Reports {
    pending: Mutex<PendingHeartbeats>,
    /// Held while a report is in flight.
    in_flight: tokio::sync::Mutex<Attempt>,
    pub(super) confirmed: ordered_watch::Sender<ConfirmedReport>,

    /// Wakes the reporting task before its interval has elapsed.
    urgent: Notify,
    disconnects: Mutex<Vec<Disconnect>>,
    /// The client address and session of each connection that has closed.
    closed_connections: Mutex<BTreeSet<(IpAddr, SessionId)>>,
    /// The latest second in which a connection closed, and how many did.
    disconnect_second: AtomicU64,
    disconnects_this_second: AtomicU64,
    steadiness: Mutex<NodeStability>,
    /// Whether regular reports are so frequent that a renewal can wait for the next one.
    is_frequent: AtomicBool,
}

impl Default for Reports {
    fn default() -> Reports {
        Reports {
            pending: Mutex::default(),
            in_flight: Attempt { started_at: MonotonicTime::ZERO, has_failed: false }.into(),
            confirmed: ordered_watch::channel(ConfirmedReport::default()).0,
            urgent: Notify::new(),
            disconnects: Mutex::default(),
            closed_connections: Mutex::default(),
            disconnect_second: AtomicU64::new(0),
            disconnects_this_second: AtomicU64::new(0),
            steadiness: Mutex::new(NodeStability::new(STALL_MS)),
            is_frequent: AtomicBool::new(false),
        }
    }
}

impl Reports {
    /// Records a heartbeat for `session` that must be reported by `due`. Returns the number of
    /// the report that will carry it.
    pub(crate) fn touch(&self, session: SessionId, due: MonotonicTime) -> u64 {
        let mut pending = self.pending.lock();
        pending.touched.insert(session);
        pending.due = Some(pending.due.map_or(due, |earlier| earlier.min(due)));
        pending.previous_report + 1
    }

    /// Starts a report right away if it `is_urgent`, or if the next regular one is far off.
    pub(super) fn request_report(&self, is_urgent: bool) {
        if is_urgent || !self.is_frequent.load(Relaxed) {
            self.urgent.notify_one();
        }
    }

    /// Returns whether there are heartbeats that the leader has not confirmed yet.
    pub(crate) fn is_awaiting_leader(&self) -> bool {
        let pending = self.pending.lock();
        !pending.is_empty() || pending.previous_report > self.confirmed.borrow().number
    }

    /// Takes all pending heartbeats if any of them is due or `is_urgent` is set, and otherwise
    /// none.
    fn take(&self, now: MonotonicTime, is_urgent: bool) -> PendingHeartbeats {
        let mut pending = self.pending.lock();
        let is_due = !pending.renewals.is_empty() || pending.due.is_some_and(|due| due <= now);
        if (is_due || is_urgent) && !pending.is_empty() {
            let previous_report = pending.previous_report + 1;
            std::mem::replace(
                &mut pending,
                PendingHeartbeats { previous_report, ..Default::default() },
            )
        } else {
            PendingHeartbeats::default()
        }
    }

    /// Returns `unconfirmed` and the sessions whose heartbeats are waiting for the next report, or
    /// `None` if either would make a large report.
    fn sessions_to_repeat(&self, unconfirmed: &[SessionId]) -> Option<Vec<SessionId>> {
        let pending = self.pending.lock();
        if unconfirmed.len().max(pending.touched.len() + pending.renewals.len()) >= MANY_SESSIONS {
            return None;
        }

        let renewed = pending.renewals.iter().map(|(session, _)| session);
        let sessions = pending.touched.iter().chain(renewed).chain(unconfirmed).copied();
        Some(BTreeSet::from_iter(sessions).into_iter().collect())
    }

    /// Records that a client closed its connection. Beyond the limit this is dropped, and the
    /// session keeps its full timeout.
    pub(crate) fn record_disconnect(&self, disconnect: Disconnect, now: MonotonicTime) {
        let mut disconnects = self.disconnects.lock();
        if disconnects.len() < LOST_CONNECTIONS_MAX {
            disconnects.push(disconnect);
            self.schedule_disconnect_report(now);
        }
    }

    /// Records that a connection from `host` has closed. Beyond the limit this is dropped.
    pub(crate) fn record_closed_connection(
        &self,
        host: IpAddr,
        session: SessionId,
        now: MonotonicTime,
    ) {
        let mut closed = self.closed_connections.lock();
        if closed.len() < LOST_CONNECTIONS_MAX && closed.insert((host.to_canonical(), session)) {
            self.schedule_disconnect_report(now);
        }
    }

    /// Starts a report right away, unless many connections are closing. They then share the regular
    /// reports, which leaves the CPU to the clients that are reconnecting.
    fn schedule_disconnect_report(&self, now: MonotonicTime) {
        let second = now.as_monotonic_ms() / 1_000;
        if self.disconnect_second.swap(second, Relaxed) != second {
            self.disconnects_this_second.store(0, Relaxed);
        }

        let earlier = self.disconnects_this_second.fetch_add(1, Relaxed);
        if earlier < URGENT_DISCONNECTS_PER_S_MAX || !self.is_frequent.load(Relaxed) {
            self.urgent.notify_one();
        }
    }

    /// Returns how long this node has been continuously healthy, in milliseconds.
    pub(in crate::node) fn steady_ms(&self, now: MonotonicTime) -> u64 {
        self.steadiness.lock().steady_ms(now.as_monotonic_ms())
    }

    pub(crate) fn renewals_waiting(&self) -> usize {
        self.pending.lock().renewals.len()
    }

    /// Requeues heartbeats that could not be delivered. Returns whether any client is waiting for a
    /// renewal.
    fn requeue(
        &self,
        touched: BTreeSet<SessionId>,
        renewals: Vec<(SessionId, oneshot::Sender<bool>)>,
    ) -> bool {
        let mut pending = self.pending.lock();
        pending.touched.extend(touched);
        // A renewal is still a heartbeat if its client has stopped waiting for the response.
        pending.touched.extend(renewals.iter().map(|(session, _)| *session));
        pending.due = Some(MonotonicTime::ZERO);

        pending.renewals.extend(renewals.into_iter().filter(|(_, waiter)| !waiter.is_closed()));
        !pending.renewals.is_empty()
    }

    /// Reports a heartbeat for `session`, and returns whether the leader knows the session.
    ///
    /// Unless the renewal `is_urgent`, it may wait for the next regular report. Waits indefinitely
    /// while there is no leader, so the caller must apply a timeout.
    pub(crate) async fn renew(&self, session: SessionId, is_urgent: bool) -> Result<bool, Error> {
        let (waiter, is_known) = oneshot::channel();
        {
            let mut pending = self.pending.lock();
            if pending.renewals.len() >= RENEWALS_MAX {
                return Err(Error::Busy {
                    what: "the node's heartbeat queue",
                    retry_after_ms: 100,
                });
            }
            pending.renewals.push((session, waiter));
        }

        self.request_report(is_urgent);
        is_known.await.map_err(|_| Error::Stopping)
    }
}

/// Resets the timeout of each of `sessions` on the leader. Returns those that were not renewed.
fn apply_heartbeats(node: &Node, from: NodeId, sessions: &[SessionId]) -> Vec<SessionId> {
    let applier = &node.inner.applier;
    let now = node.monotonic_time();
    let root = applier.root();
    let source = HeartbeatSource { node: from, term: node.leadership().term, zxid: root.zxid() };

    let on_late = || node.inner.sessions.rounds.record_late_heartbeat(from, now);
    applier.deadlines.record_heartbeats(&root, source, sessions, now, on_late)
}

/// Passes `sessions` to `select` a few at a time, and returns all that it has selected.
async fn select_in_turns(
    sessions: &[SessionId],
    select: impl Fn(&[SessionId]) -> Vec<SessionId>,
) -> Vec<SessionId> {
    let mut selected = Vec::new();
    for (turn, chunk) in sessions.chunks(HEARTBEATS_PER_TURN).enumerate() {
        if turn > 0 {
            tokio::task::yield_now().await;
        }
        selected.extend(select(chunk));
    }
    selected
}

/// Sends reports every `interval`, and immediately when an urgent one is queued. Only one report is
/// in flight at a time, so renewals that arrive in the meantime share the next one.
pub(crate) async fn run(node: Node, interval: Duration) {
    let consensus = node.consensus();
    let reports = &node.inner.sessions.reports;
    reports.is_frequent.store(interval <= RENEWAL_DELAY_MAX, Relaxed);

    loop {
        drop(tokio::time::timeout(interval, reports.urgent.notified()).await);
        let leader = consensus.current_leadership().leader;

        // With pre-vote, a node keeps remembering a leader that it no longer hears from.
        let silence_ms_max = STALL_MS.max(node.cluster().lease_ms());
        let hears_leader = consensus.age_ms().is_some_and(|age_ms| age_ms <= silence_ms_max)
            && node.cluster().leaderless_ms() <= silence_ms_max;
        let is_steady = leader.is_some() && hears_leader;
        reports.steadiness.lock().observe(node.monotonic_time().as_monotonic_ms(), is_steady);

        if let Some(leader) = leader {
            stalls::report(&node, leader).await;
        }

        // Send both reports concurrently, because an unresponsive leader would delay each of them.
        let reachable_leader = leader.filter(|_| hears_leader);
        tokio::join!(
            report_closed_connections(&node, reachable_leader),
            report_heartbeats(&node, leader, false)
        );
    }
}

/// Reports heartbeats, followed by the sessions whose clients have disconnected. With `is_last`,
/// heartbeats that are not due yet are included.
pub(super) async fn report_heartbeats(node: &Node, leader: Option<NodeId>, is_last: bool) {
    let reports = &node.inner.sessions.reports;
    let mut attempt = reports.in_flight.lock().await;
    let now = node.monotonic_time();
    let previous = std::mem::replace(&mut *attempt, Attempt { started_at: now, has_failed: false });

    let disconnects = std::mem::take(&mut *reports.disconnects.lock());
    let is_urgent = is_last || !disconnects.is_empty();
    let PendingHeartbeats { previous_report, touched, renewals, .. } = reports.take(now, is_urgent);

    let mut sessions = touched.clone();
    sessions.extend(renewals.iter().map(|(session, _)| *session));
    let sessions: Vec<SessionId> = sessions.into_iter().collect();
    if !sessions.is_empty() {
        let response = tokio::select! {
            biased;
            response = send_heartbeats(node, &sessions) => response,
            never = keep_alive(node, &sessions, previous) => match never {},
        };
        let Some(unknown) = response else {
            attempt.has_failed = true;
            let has_waiters = reports.requeue(touched, renewals);
            if has_waiters {
                tokio::time::sleep(Duration::from_millis(10)).await;
                reports.urgent.notify_one();
            }
            return;
        };

        for (session, waiter) in renewals {
            // The client may have stopped waiting.
            let _ = waiter.send(unknown.binary_search(&session).is_err());
        }

        // The leader may not have applied a new session yet, or may still decide to hold one that
        // it was closing. Repeat such a heartbeat, because its connection is waiting for the
        // outcome.
        let root = node.local();
        let repeated = unknown.iter().filter(|session| touched.contains(session));
        for session in repeated.filter(|session| root.session(**session).is_some()) {
            reports.touch(*session, MonotonicTime::ZERO);
        }

        reports.confirmed.set(ConfirmedReport { number: previous_report + 1, rejected: unknown });
        node.inner.watchdog.work(Stage::Reporting).record_progress();
    }

    if !disconnects.is_empty() {
        // This must follow the heartbeats, which would reset the grace period. If it fails, the
        // sessions keep their full timeout.
        send_to_leader(node, leader, CallKind::Lost, handle_disconnects, &disconnects).await;
    }
}

/// Keeps sessions alive while the report of the `unconfirmed` ones is in flight. Their heartbeats
/// may already have waited for the `previous` attempt.
///
/// A report can wait for a stalled quorum for as long as the leader's lease. The leader keeps
/// expiring sessions during that time, so it must keep hearing from the live ones.
async fn keep_alive(node: &Node, unconfirmed: &[SessionId], previous: Attempt) -> Infallible {
    let mut repeats = tokio::time::interval_at(Instant::now() + REPORT_TIMEOUT, REPORT_TIMEOUT);
    repeats.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        repeats.tick().await;

        if let Some(sessions) = node.inner.sessions.reports.sessions_to_repeat(unconfirmed) {
            // The leader records heartbeats before it asks its quorum, so a timeout loses nothing.
            let _ = tokio::time::timeout(REPORT_TIMEOUT, send_heartbeats(node, &sessions)).await;
            continue;
        }

        node.sessions().delay_expiry(node.monotonic_time().ms_since(previous.started_at));
        let Some(leader) = node.leadership().leader else { continue };
        let is_delivered = stalls::report(node, leader).await;

        // That message followed the report on its connection, so the leader is working on the
        // report. Were this node to count as stuck, it would start another reconnect storm. It is
        // stuck, however, if reports keep failing although it is not busy.
        if is_delivered && (!previous.has_failed || node.sessions().is_in_storm()) {
            node.inner.watchdog.work(Stage::Reporting).record_progress();
        }
    }
}

/// Sends `report` to the leader, or passes it to `handle_locally` if this node is the leader.
/// Returns whether it was delivered. Leaders that run older versions do not understand every kind
/// of report.
pub(super) async fn send_to_leader<T: Serialize + Clone + Sync>(
    node: &Node,
    leader: Option<NodeId>,
    kind: CallKind,
    handle_locally: fn(&Node, T),
    report: &T,
) -> bool {
    let Some(leader) = leader else { return false };
    if leader == node.id() {
        handle_locally(node, report.clone());
        return true;
    }

    let result = node.inner.peers.query::<()>(leader, kind, report, REPORT_TIMEOUT).await;
    if let Err(why) = &result {
        tracing::debug!(%why, ?kind, "the leader did not accept a heartbeat report");
    }
    result.is_ok()
}

/// Tells the leader which hosts' connections have closed, so that it probes the providers there.
async fn report_closed_connections(node: &Node, leader: Option<NodeId>) {
    let applier = &node.inner.applier;
    let reports = &node.inner.sessions.reports;
    let closed = std::mem::take(&mut *reports.closed_connections.lock());
    if closed.is_empty() || !applier.root().has(Feature::DeadPrograms) {
        return;
    }

    if !send_to_leader(node, leader, CallKind::Gone, handle_closed_connections, &closed).await {
        // Requeue the report, for the next leader or a later attempt.
        let mut pending = reports.closed_connections.lock();
        let capacity = LOST_CONNECTIONS_MAX.saturating_sub(pending.len());
        pending.extend(closed.into_iter().take(capacity));
    }
}

/// Handles a report of closed connections on the leader, by requesting liveness checks.
pub(crate) fn handle_closed_connections(node: &Node, closed: BTreeSet<(IpAddr, SessionId)>) {
    let checks = closed.into_iter().flat_map(|(host, session)| {
        let session = (!session.is_none()).then_some(LivenessCheck::Session(session));
        std::iter::once(LivenessCheck::Host(host)).chain(session)
    });
    node.inner.instances.liveness_checks.request(checks);
}

/// Sends heartbeats to the leader. Returns the sessions that it does not know, sorted, or `None` if
/// it does not respond.
async fn send_heartbeats(node: &Node, sessions: &[SessionId]) -> Option<Vec<SessionId>> {
    let leader = node.leadership().leader?;
    if leader == node.id() {
        return apply_and_confirm(node, leader, sessions).await.ok();
    }

    let mut timeout = node.confirmed_call_timeout();
    if sessions.len() >= MANY_SESSIONS {
        timeout = timeout.max(LARGE_REPORT_TIMEOUT);
    }

    let mut unknown = Vec::new();
    for chunk in sessions.chunks(TOUCHES_PER_REPORT_MAX) {
        let report = codec::encode(&chunk).into();
        let response = node.call_confirmed_leader(leader, CallKind::Touch, report, timeout).await?;
        let sessions: Vec<SessionId> = codec::decode(&response, PEER_PAYLOAD_BYTES_MAX).ok()?;
        unknown.extend(sessions);
    }
    Some(unknown)
}

/// Handles a report of client disconnects on the leader. A session that still belongs to the closed
/// connection is cut down to its grace period.
pub(crate) fn handle_disconnects(node: &Node, disconnects: Vec<Disconnect>) {
    let applier = &node.inner.applier;
    let now = node.monotonic_time();
    let root = applier.root();

    for (session, owner, grace_ms) in disconnects {
        let owner = Some(owner).filter(|owner| *owner != NO_OWNER);
        let is_same_owner = root.session(session).is_some_and(|record| record.owner() == owner);
        if is_same_owner && applier.deadlines.record_disconnect(&root, session, grace_ms, now) {
            tracing::debug!(%session, grace_ms, "the client closed its connection: its session will expire unless it reconnects");
        }
    }
}

/// Handles heartbeats from the node `from` on the leader, and responds with the unknown sessions.
pub(crate) async fn serve_report(
    node: &Node,
    from: NodeId,
    payload: &[u8],
) -> Result<Bytes, String> {
    let sessions: Vec<SessionId> = codec::decode(payload, PEER_PAYLOAD_BYTES_MAX)?;
    let unknown = apply_and_confirm(node, from, &sessions).await?;
    Ok(codec::encode(&unknown).into())
}

/// Applies heartbeats, and then has a quorum confirm that this node was the leader when it did.
/// Returns the sessions that were not renewed.
async fn apply_and_confirm(
    node: &Node,
    from: NodeId,
    sessions: &[SessionId],
) -> Result<Vec<SessionId>, String> {
    let leadership = node.leadership();
    let unknown = select_in_turns(sessions, |chunk| apply_heartbeats(node, from, chunk)).await;

    let confirming = async {
        let (index, is_withdrawn) =
            tokio::join!(biased; node.consensus().read_index(), overdue::withdraw(node, sessions));
        node.inner.applier.wait_until_applied(index?).await?;

        // Heartbeats that were recorded in an earlier term do not stop this one from inheriting.
        if is_withdrawn && node.leadership() == leadership { Ok(()) } else { Err(Error::NoLeader) }
    };
    let timeout = REPORT_TIMEOUT.max(node.consensus().lease());
    match tokio::time::timeout(timeout, confirming).await {
        Ok(confirmed) => confirmed.map_err(|err| err.to_string())?,
        Err(_) => return Err("this node cannot confirm its leadership with a quorum".into()),
    }

    // A previous leader may have expired some of the sessions in entries that were not applied yet
    // when the heartbeats were.
    let root = node.local();
    let is_gone = |session: &SessionId| {
        unknown.binary_search(session).is_ok() || root.session(*session).is_none()
    };
    Ok(select_in_turns(sessions, |chunk| chunk.iter().copied().filter(is_gone).collect()).await)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::node::testing::monotonic;

    #[test]
    fn an_undelivered_renewal_counts_although_its_client_has_timed_out() {
        let reports = Reports::default();
        let (waiter, _) = oneshot::channel();
        reports.requeue(BTreeSet::new(), vec![(SessionId(1), waiter)]);

        assert_eq!(reports.take(monotonic(0), false).touched, BTreeSet::from([SessionId(1)]));
    }

    #[test]
    fn a_routine_renewal_waits_for_the_next_report_if_that_comes_soon() {
        for (is_frequent, is_urgent, starts_report) in
            [(true, false, false), (true, true, true), (false, false, true)]
        {
            let reports = Reports { is_frequent: is_frequent.into(), ..Reports::default() };
            assert!(reports.renew(SessionId(1), is_urgent).now_or_never().is_none());

            assert_eq!(reports.urgent.notified().now_or_never().is_some(), starts_report);
            assert_eq!(reports.take(monotonic(0), false).renewals.len(), 1);
        }
    }

    #[test]
    fn a_mass_disconnect_shares_the_regular_reports() {
        let reports = Reports { is_frequent: true.into(), ..Reports::default() };
        let starts_report = |session, now_ms| {
            reports.record_closed_connection(
                [10, 0, 0, 1].into(),
                SessionId(session),
                monotonic(now_ms),
            );
            reports.urgent.notified().now_or_never().is_some()
        };

        let urgent = (1..=100).filter(|session| starts_report(*session, 5_000)).count();
        assert_eq!(urgent as u64, URGENT_DISCONNECTS_PER_S_MAX);
        assert_eq!(reports.closed_connections.lock().len(), 100);
        assert!(starts_report(101, 6_000));
    }

    #[test]
    fn heartbeats_are_reported_together_when_the_first_is_due() {
        let reports = Reports::default();
        let taken = |now_ms, is_urgent| reports.take(monotonic(now_ms), is_urgent).touched.len();

        reports.touch(SessionId(1), monotonic(1_000));
        reports.touch(SessionId(2), monotonic(2_000));
        assert_eq!((taken(999, false), taken(1_000, false), taken(2_000, false)), (0, 2, 0));

        reports.touch(SessionId(1), monotonic(5_000));
        reports.touch(SessionId(2), monotonic(0));
        assert_eq!(taken(3_000, false), 2);

        reports.touch(SessionId(1), monotonic(5_000));
        assert_eq!(taken(3_000, true), 1);

        // Heartbeats that could not be delivered are due again immediately.
        reports.requeue(BTreeSet::from([SessionId(3)]), Vec::new());
        assert_eq!(taken(3_000, false), 1);
    }

    #[tokio::test]
    async fn a_large_report_delays_expiry_instead_of_being_repeated() {
        let node = Node::in_memory().await;
        let reporting = node.inner.watchdog.work(Stage::Reporting);
        tokio::time::pause();

        for (count, has_failed, delay_s, is_progress) in [
            (MANY_SESSIONS - 1, false, 0, false),
            (MANY_SESSIONS, false, 3, true),
            (MANY_SESSIONS, true, 3, false),
        ] {
            let sessions = Vec::from_iter((1..=count as u64).map(SessionId));
            let since = node.monotonic_time();
            let completed = reporting.completed();
            let waiting = keep_alive(&node, &sessions, Attempt { started_at: since, has_failed });
            let Err(_) = tokio::time::timeout(Duration::from_millis(3_200), waiting).await;

            let delay_ms = node.inner.applier.deadlines.longest_wait_ms(since);
            assert_eq!(delay_ms / 1_000, delay_s);
            assert_eq!(reporting.completed() > completed, is_progress);
        }

        tokio::time::resume();
        node.stop().await;
    }
}
