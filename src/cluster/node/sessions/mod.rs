//! The lifecycle of sessions, from admitting a new client to deleting its ephemeral znodes.
//!
//! | file | task |
//! |---|---|
//! | `arrivals` | limits how many clients may open a session concurrently |
//! | `liveness` | reports session heartbeats to the leader |
//! | `confirmation` | tells a connection when it may send to a lock holder, and when to close |
//! | `stalls` | reports the time in which this node could not hear its clients |
//! | `rounds` | tells a client that renews sessions in turn from a proxy with a pool |
//! | `disconnect` | reports closed connections |
//! | `expiry` | expires timed-out sessions on the leader |
//! | `overdue` | carries the remaining time of sessions over to the next leader |
//! | `protection` | keeps providers listed when a service would lose too many at once |

pub(crate) mod arrivals;
pub(crate) mod confirmation;
pub(crate) mod disconnect;
pub(crate) mod expiry;
pub(crate) mod liveness;
pub(crate) mod overdue;
pub(crate) mod protection;
pub(crate) mod rounds;
pub(crate) mod stalls;

use std::time::Duration;

use roost_core::identity::superuser;
use roost_core::limits::SESSIONS_OPENING_MAX;
use roost_core::types::{AclId, Code, Error, Op, Password, SessionId, Txn, Zxid};
use roost_net::clock::Clock;
use roost_net::overload::{Gate, ReadQueue};

use crate::node::time::MonotonicTime;
use crate::node::{Consistency, NodeCluster, NodeSessions, REQUEST_TIMEOUT};

/// From this many sessions on, sending one report per renewal would use a noticeable share of the
/// CPU.
const MANY_SESSIONS: usize = 1_000;

pub(super) struct SessionsState {
    pub(super) reports: liveness::Reports,
    pub(super) stalls: stalls::Stalls,
    rounds: rounds::Rounds,
    overdue: overdue::OverdueState,
    /// The minimum and maximum session timeout.
    timeouts_ms: (u32, u32),
    /// The queue of ZooKeeper clients that are waiting for a session.
    zk_gate: Gate,
    /// A separate queue for HTTP clients, so that neither kind delays the other.
    request_gate: Gate,
    read_queue: ReadQueue,
}

impl SessionsState {
    pub(super) fn new(clock: &Clock, timeouts_ms: (u32, u32)) -> SessionsState {
        let new_gate = || Gate::paced("a session", clock.clone(), SESSIONS_OPENING_MAX);
        SessionsState {
            zk_gate: new_gate(),
            request_gate: new_gate(),
            read_queue: ReadQueue::default(),
            reports: liveness::Reports::default(),
            stalls: stalls::Stalls::default(),
            rounds: rounds::Rounds::default(),
            overdue: overdue::OverdueState::default(),
            timeouts_ms,
        }
    }
}

impl NodeSessions<'_> {
    pub(super) fn start(self, tick: Duration) {
        let reporting = liveness::run(self.node.clone(), tick / 2);
        self.node.spawn_essential("the heartbeat reporting task", reporting);
        self.node.spawn_essential("the overdue session task", overdue::run(self.node.clone()));
    }

    /// Generates the password for a new session.
    pub fn new_password(self) -> Password {
        self.node.random_bytes()
    }

    /// Returns the session timeout for a client that asks for `requested_ms`.
    pub fn negotiate_timeout_ms(self, requested_ms: u32) -> u32 {
        let (min_ms, max_ms) = self.node.inner.sessions.timeouts_ms;
        requested_ms.clamp(min_ms, max_ms)
    }

    /// Records a heartbeat for `session`. It is reported to the leader within half a tick.
    pub fn touch(self, session: SessionId) {
        self.node.inner.sessions.reports.touch(session, MonotonicTime::ZERO);
    }

    /// Like [`Self::touch`], for clients that send several heartbeats per timeout. The heartbeat is
    /// batched with others, and reported within a sixteenth of the timeout or one second, whichever
    /// is shorter.
    pub fn touch_soon(self, session: SessionId, authority: &[AclId]) {
        self.node.access().record_client(session, authority);
        let timeout_ms = self.node.local().session(session).map_or(0, |record| record.timeout_ms());
        let due = self.node.monotonic_time() + u64::from(timeout_ms / 16).min(1_000);
        self.node.inner.sessions.reports.touch(session, due);
    }

    /// Reports all pending heartbeats immediately. Call this before the node stops, because its
    /// clients have been told that their sessions were renewed.
    pub async fn flush_heartbeats(self) {
        liveness::report_heartbeats(self.node, self.node.leadership().leader, true).await;
    }

    /// Renews `session`.
    ///
    /// Returns `true` once the leader has recorded the renewal, which guarantees the full timeout
    /// counted from this call. Returns `false` if the session has ended, in which case its
    /// ephemeral znodes are already gone from this node's state. Fails with `NoLeader` if the
    /// client should try another node.
    pub async fn renew(self, session: SessionId) -> Result<bool, Error> {
        self.renew_with(session, true).await
    }

    /// Like [`Self::renew`], for a periodic heartbeat whose response the client does not need
    /// immediately. In a cluster with many sessions, it waits briefly and shares a report with
    /// others, because each report costs a round of consensus messages.
    pub async fn renew_routinely(self, session: SessionId) -> Result<bool, Error> {
        let is_small = self.node.local().session_count() < MANY_SESSIONS;
        self.renew_with(session, is_small).await
    }

    async fn renew_with(self, session: SessionId, is_urgent: bool) -> Result<bool, Error> {
        if self.node.cluster().is_isolated() {
            // The client is alive, and may miss the next moment in which there is a leader.
            if self.node.local().session(session).is_some() {
                self.touch(session);
            }
            return Err(Error::NoLeader);
        }

        let renewing = async {
            loop {
                if self.node.inner.sessions.reports.renew(session, is_urgent).await? {
                    return Ok(true);
                }
                // The leader may simply not have applied a new session yet, so check against a
                // linearizable read. Boxing this rare step keeps the future of a renewal small.
                let view = Box::pin(self.node.read(Consistency::Linearizable, Zxid(0))).await?;
                if view.tree.session(session).is_none() {
                    return Ok(false);
                }
            }
        };

        // Fail while the client still has time to renew the session on another node. Most renewals
        // are done before this is checked, so box the future to keep theirs small.
        let failing_over = async {
            tokio::time::sleep(NodeCluster::FAILOVER_CONFIRMATION).await;
            let _ =
                Box::pin(tokio::time::timeout(REQUEST_TIMEOUT, self.wait_for_failover(session)))
                    .await;
        };

        tokio::select! {
            biased;
            outcome = renewing => outcome,
            () = failing_over => Err(Error::NoLeader),
        }
    }

    /// Waits until the client of `session` should send its heartbeats to another node.
    async fn wait_for_failover(self, session: SessionId) {
        let cluster = self.node.cluster();
        let timeout_ms = self.node.local().session(session).map_or(u32::MAX, |it| it.timeout_ms());
        tokio::select! {
            biased;
            () = cluster.wait_until_isolated() => {}
            () = cluster.wait_for_session_failover(timeout_ms) => {}
        }
    }

    /// Closes a session that was restored from a backup, if its client has `seen` later
    /// transactions than the backup or does not say what it has seen. Some of what the client knows
    /// may be missing here.
    ///
    /// Returns whether the client must open a new session. If so, the session's ephemeral znodes
    /// are deleted, except for its providers, which are replaced when the client registers again.
    /// Call this only after the client has proved that it owns the session.
    pub async fn close_unless_current(
        self,
        session: SessionId,
        seen: Option<Zxid>,
    ) -> Result<bool, Error> {
        let root = self.node.local();
        let Some(record) = root.session(session) else { return Ok(false) };
        let Some(since) = record.awaited_since() else { return Ok(false) };
        if seen.is_some_and(|seen| seen <= since) {
            return Ok(false);
        }

        let op = match root.without_providers(session) {
            Some(candidates) if candidates.is_empty() => return Ok(true),
            Some(candidates) => Op::Deregister { candidates },
            None => Op::CloseSession { session, unless_moved_from: Some(record.owner()) },
        };
        let request = Txn::new(SessionId::NONE, vec![superuser()], op);
        // `SessionMoved` means that the client has returned through another connection in the
        // meantime. The future is boxed, because every heartbeat would have to carry it.
        let response = Box::pin(self.node.submit(request)).await?;
        Ok(!matches!(response.result, Err(failure) if failure.code == Code::SessionMoved))
    }

    /// Resumes a session that was restored from a backup, with the given timeout. Does nothing for
    /// any other session. Fails if this node cannot keep sessions alive at the moment.
    pub async fn resume(self, session: SessionId, timeout_ms: u32) -> Result<(), Error> {
        self.node.admit_writes()?;

        let root = self.node.local();
        let Some(record) = root.session(session) else { return Ok(()) };
        if record.awaited_since().is_none() {
            return Ok(());
        }

        let password = *record.password();
        let owner = None;
        let op = Op::AttachSession { session, password, owner, timeout_ms };
        let request = Txn::new(SessionId::NONE, Vec::new(), op);
        // If the session has ended in the meantime, its client will find out by itself.
        self.node.submit(request).await.map(drop)
    }
}
