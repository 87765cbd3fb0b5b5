//! Sessions, from the client that wants one to the end of its ephemeral znodes.
//!
//! | file | task |
//! |---|---|
//! | `arrivals` | how many clients may open a session at a time |
//! | `liveness` | reports to the leader which sessions this node has heard from |
//! | `disconnect` | reports closed connections |
//! | `expiry` | lets the leader end the sessions that have timed out |
//! | `protection` | keeps providers listed when a service would lose too many at once |
//! | `shares` | what the clients of all interfaces share |

pub(crate) mod arrivals;
pub(crate) mod disconnect;
pub(crate) mod expiry;
pub(crate) mod liveness;
pub(crate) mod protection;
pub(crate) mod shares;

use std::time::Duration;

use crate::clock::Clock;
use crate::identity::superuser;
use crate::limits::SESSIONS_OPENING_MAX;
use crate::node::{Consistency, NodeSessions, REQUEST_PATIENCE, Request};
use crate::overload::Gate;
use crate::types::{AclId, Code, Error, Op, Password, SessionId, Zxid};

/// With this many sessions, one report per renewal would take a noticeable share of the CPU.
const MANY_SESSIONS: usize = 1_000;

pub(super) struct SessionsState {
    pub(super) reports: liveness::Reports,
    /// Shortest and longest session timeout.
    timeouts_ms: (u32, u32),
    /// The queue of clients of ZooKeeper's protocol that want a session.
    zk_gate: Gate,
    /// The same for clients of HTTP, so that no kind delays the other.
    request_gate: Gate,
    shares: shares::ClientShares,
}

impl SessionsState {
    pub(super) fn new(clock: &Clock, timeouts_ms: (u32, u32)) -> SessionsState {
        let [zk_gate, request_gate] =
            [(); 2].map(|()| Gate::paced("a session", clock.clone(), SESSIONS_OPENING_MAX));
        let (reports, shares) = Default::default();
        SessionsState { reports, timeouts_ms, zk_gate, request_gate, shares }
    }
}

impl NodeSessions<'_> {
    pub(super) fn start(self, tick: Duration) {
        let reporting = liveness::report(self.node.clone(), tick / 2);
        self.node.spawn_essential("the task that reports live sessions", reporting);
    }

    /// Returns a secret for a new session.
    pub fn new_password(self) -> Password {
        self.node.random_bytes()
    }

    /// Returns the session timeout for a client that requests this one, ms.
    pub fn negotiate_timeout_ms(self, wish: u32) -> u32 {
        wish.clamp(self.node.inner.sessions.timeouts_ms.0, self.node.inner.sessions.timeouts_ms.1)
    }

    /// Notes a sign of life of a session. The leader gets it within half a tick.
    pub fn touch(self, session: SessionId) {
        self.node.inner.sessions.reports.touch(session, 0);
    }

    /// Like [`Self::touch`], for clients that renew their sessions several times per timeout: the leader gets it together with many
    /// others, within a sixteenth of the timeout and a second.
    pub fn touch_soon(self, session: SessionId, authority: &[AclId]) {
        self.node.access().note_client(session, authority);
        let timeout_ms = self.node.local().session(session).map_or(0, |record| record.timeout_ms());
        let due_ms = self.node.inner.applier.clock.now_ms() + u64::from(timeout_ms / 16).min(1_000);
        self.node.inner.sessions.reports.touch(session, due_ms);
    }

    /// Reports all signs of life now, because the node is going to stop. Its clients have been told that their sessions go on.
    pub async fn report_last(self) {
        liveness::report_heard(self.node, self.node.leadership().leader, true).await;
    }

    /// Renews a session. True if the leader has noted it: then the session has its full timeout from this call on. False if the
    /// session has ended and this node's state no longer has its ephemeral znodes.
    pub async fn renew(self, session: SessionId) -> Result<bool, Error> {
        self.renew_with(session, true).await
    }

    /// Like [`Self::renew`], for a periodic heartbeat whose response the client does not need
    /// immediately. In a cluster with many sessions, it waits briefly and shares a report with
    /// others, because each report costs a round of consensus messages.
    pub async fn renew_routinely(self, session: SessionId) -> Result<bool, Error> {
        self.renew_with(session, self.node.local().session_count() < MANY_SESSIONS).await
    }

    async fn renew_with(self, session: SessionId, is_urgent: bool) -> Result<bool, Error> {
        if self.node.cluster().is_isolated() {
            return Err(Error::NoLeader);
        }
        let renewing = async {
            loop {
                if self.node.inner.sessions.reports.renew(session, is_urgent).await? {
                    return Ok(true);
                }
                // The leader may not have applied a new session yet.
                let view = self.node.read(Consistency::Linearizable, Zxid(0)).await?;
                if view.tree.session(session).is_none() {
                    return Ok(false);
                }
            }
        };
        match tokio::time::timeout(REQUEST_PATIENCE, renewing).await {
            Ok(outcome) => outcome,
            Err(_) => Err(Error::NoLeader),
        }
    }

    /// Ends a session from a backup if its client has seen later transactions, or does not report what it has seen: part of that
    /// may be missing here. Returns whether the client has to open another session. Then its ephemeral znodes are deleted, except
    /// its providers, which are replaced when it registers again. Call it after the client has proved that the session is its
    /// own.
    pub async fn end_unless_current(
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
        let request = Request::new(SessionId::NONE, vec![superuser()], op);
        // If it has moved, its client has meanwhile returned through another connection.
        let answer = self.node.submit(request).await?;
        Ok(!matches!(answer.result, Err(failure) if failure.code == Code::SessionMoved))
    }

    /// Continues a session from a backup with this timeout, but no other session. Error: this node cannot keep a session alive now.
    pub async fn resume(self, session: SessionId, timeout_ms: u32) -> Result<(), Error> {
        self.node.admit_writes()?;
        let root = self.node.local();
        let Some(record) = root.session(session) else { return Ok(()) };
        if record.awaited_since().is_none() {
            return Ok(());
        }
        let (password, owner) = (*record.password(), None);
        let op = Op::AttachSession { session, password, owner, timeout_ms };
        let request = Request::new(SessionId::NONE, Vec::new(), op);
        // If the session has ended meanwhile, its client will notice.
        self.node.submit(request).await.map(drop)
    }
}
