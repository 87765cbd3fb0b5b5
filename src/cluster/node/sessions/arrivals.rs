//! Paces new sessions, connections and drains, which keeps a reconnect storm or a mass deployment
//! from overloading the node.
//!
//! If clients wait, or if many TLS handshakes are in progress, the node is in a *storm*. It then
//! batches the writes that open and close sessions or start drains, paces its streams earlier, and
//! tells waiting clients that it is busy. A storm itself never moves a session's deadline.
//!
//! Only the waits that are reported here do that, so every queue that can hold a heartbeat must
//! report its wait. While clients give up and retry, `stalls` joins their waits into one. Code that
//! drops a possible heartbeat because its client has left must therefore report that too.

use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::sleep;

use roost_core::identity::client_address;
use roost_core::limits::{BACKLOG_MAX, SESSIONS_OPENING_MAX};
use roost_core::types::{Error, Op, Txn};
use roost_net::overload::{Acceptor, Gate, Load, NewestFirst, ReadQueue, Turn};
use roost_net::threads::PoolSizes;

use crate::node::{Gauge, NodeSessions};

/// How long a client should wait before retrying if its address has too many sessions, in
/// milliseconds.
const RETRY_AFTER_MS: u64 = 1_000;
/// How long a storm lasts after its last sign, in milliseconds.
const STORM_MS: u64 = 500;
/// During a storm, requests for sessions are submitted together at this interval, in milliseconds.
/// A storm begins when clients have to wait this long anyway.
const STORM_BATCH_MS: u64 = 100;

impl NodeSessions<'_> {
    /// Raises the limits on concurrent new sessions, logins and long work, which initially suit two
    /// cores. Call this once, before serving clients.
    pub fn scale_admission(self, pools: PoolSizes) {
        let state = &self.node.inner.sessions;
        for gate in [&state.zk_gate, &state.request_gate] {
            gate.allow_up_to(SESSIONS_OPENING_MAX * pools.admission_factor);
        }
        self.node.inner.fairness.turns.scale(pools.client_threads);
        self.node.access().allow_more_hashes(pools.password_hashes.saturating_sub(1));
    }

    /// Waits until this node has capacity to open or resume the session of a ZooKeeper client.
    pub async fn turn(self) -> Turn {
        let gate = &self.node.inner.sessions.zk_gate;
        let turn = gate.turn().await;
        gate.gather().await;
        turn
    }

    /// If `request` opens a session, waits until this node has capacity for it. Fails with `Busy`
    /// if the wait would be too long, or if the client's address has too many sessions.
    pub(crate) async fn turn_for(self, request: &Txn) -> Result<Option<Turn>, Error> {
        if matches!(request.op, Op::CloseSession { .. }) {
            self.wait_for_storm_batch().await;
        }
        if !request.op.opens_session() {
            return Ok(None);
        }
        if self.node.local().is_session_share_used_up(client_address(&request.authority)) {
            let what = "the per-address session allowance";
            return Err(Error::Busy { what, retry_after_ms: RETRY_AFTER_MS });
        }

        self.wait_for_storm_batch().await;
        let turn = self.node.inner.sessions.request_gate.turn_with_timeout().await;
        turn.map(Some).map_err(|retry_after_ms| Error::Busy {
            what: "the queue of new sessions",
            retry_after_ms,
        })
    }

    /// In a storm, waits for other clients that open or close a session, or start a drain.
    ///
    /// Connections are accepted a few at a time, which spaces out their requests. Each would get a
    /// log entry of its own, at several times the cost of the request itself.
    pub(crate) async fn wait_for_storm_batch(self) {
        if self.is_in_storm() {
            let wait_ms = self.node.monotonic_time().ms_until_next_multiple(STORM_BATCH_MS);
            sleep(Duration::from_millis(wait_ms)).await;
        }
    }

    /// Creates an acceptor for `listener`.
    pub fn acceptor(self, listener: TcpListener) -> Acceptor {
        Acceptor::new(self.node.inner.applier.clock.clone(), listener, Vec::new(), BACKLOG_MAX)
    }

    /// Creates an acceptor for a listener whose clients all wait for their [`Self::turn`],
    /// optionally after passing the gate `first`.
    pub fn acceptor_for_sessions(self, listener: TcpListener, first: Option<Gate>) -> Acceptor {
        let gates = first.into_iter().chain([self.node.inner.sessions.zk_gate.clone()]).collect();
        Acceptor::new(self.node.inner.applier.clock.clone(), listener, gates, BACKLOG_MAX)
    }

    /// Creates an acceptor for an HTTP or gRPC listener. If there is a `gate`, clients wait at it
    /// before their first request.
    pub fn http_acceptor(self, listener: TcpListener, gate: Option<Gate>) -> NewestFirst {
        NewestFirst::new(self.node.inner.applier.clock.clone(), listener, gate, BACKLOG_MAX)
    }

    /// Returns the queue in which the reads of all HTTP ports wait while the CPU is saturated.
    pub fn read_queue(&self) -> &ReadQueue {
        &self.node.inner.sessions.read_queue
    }

    /// Reports that a connection has been waiting for `behind_ms`, and may carry a heartbeat.
    /// Sessions then expire that much later.
    pub fn record_backlog(self, behind_ms: u64) {
        self.node.inner.sessions.stalls.record_queued(self.node.now_ms(), behind_ms);
        self.record_wait(behind_ms);
    }

    /// Reports that a heartbeat may have waited for `wait_ms`. This does not start a storm.
    pub fn delay_expiry(self, wait_ms: u64) {
        self.node.inner.sessions.stalls.record_overload(wait_ms);
    }

    /// Reports that a client has given up before this node read what may have been a heartbeat. If
    /// the node is short of CPU time, sessions then last for as long as that keeps happening.
    pub fn record_abandoned_heartbeat(self) {
        self.node.inner.sessions.stalls.record_abandoned(self.node.now_ms());
    }

    /// Reports that a client has been waiting for `wait_ms`. This extends no session.
    pub fn record_wait(self, wait_ms: u64) {
        if wait_ms >= STORM_BATCH_MS {
            self.record_storm();
        }
    }

    /// Reports that many clients are about to open or close a session, or to start a drain. For a
    /// moment, the node then batches their work. Unlike a backlog, this extends no session.
    pub fn record_storm(self) {
        self.node.inner.applier.storm_until.advance_to(self.node.monotonic_time() + STORM_MS);
    }

    /// Returns whether clients are connecting faster than this node can serve them. Saving CPU time
    /// then matters more than the latency of a single request.
    pub fn is_in_storm(self) -> bool {
        self.node.monotonic_time() < self.node.inner.applier.storm_until.load()
    }

    pub(crate) fn arrival_gauges(self) -> [Gauge; 6] {
        let loads = [&self.node.inner.sessions.zk_gate, &self.node.inner.sessions.request_gate]
            .map(Gate::load);
        let sum = |count: fn(&Load) -> u64| loads.iter().map(count).sum::<u64>() as f64;
        let busy = loads.iter().map(|load| load.busy_percent).max().unwrap_or(0);

        [
            ("roost_arrivals_waiting", sum(|load| load.waiting as u64)),
            ("roost_arrivals_served", sum(|load| load.running as u64)),
            ("roost_arrivals", sum(|load| load.served)),
            ("roost_arrivals_lost", sum(|load| load.lost)),
            ("roost_arrivals_busy_percent", busy as f64),
            super::stalls::delay_gauge(self.node),
        ]
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use roost_core::identity::address_identity;
    use roost_core::types::SessionId;

    use super::*;
    use crate::node::Node;
    use crate::node::testing::create;

    #[tokio::test]
    async fn overloaded_node_rejects_new_sessions_but_serves_other_requests() {
        let node = Node::in_memory().await;
        let submit = |op: Op| node.submit(Txn::new(SessionId::NONE, Vec::new(), op));
        let open = || Op::OpenSession { timeout_ms: 5_000, password: [0; 16], owner: None };

        let mut turns = Vec::new();
        for _ in 0..SESSIONS_OPENING_MAX {
            turns.push(node.inner.sessions.request_gate.turn().await);
        }

        assert!(submit(create("/a", "")).await.unwrap().result.is_ok());

        // Pause the clock, so that the timeout elapses instantly.
        tokio::time::pause();
        let rejected = submit(open()).await;
        tokio::time::resume();
        assert!(matches!(rejected, Err(Error::Busy { .. })), "{rejected:?}");
        assert_eq!(node.local().session_count(), 0);

        drop(turns);
        assert!(submit(open()).await.unwrap().result.is_ok());
        node.stop().await;
    }

    #[tokio::test]
    async fn a_node_with_more_threads_opens_more_sessions_at_once() {
        let node = Node::in_memory().await;
        node.sessions().scale_admission(PoolSizes::for_client_threads(8));
        tokio::time::pause();

        // The limit rises with each turn that finishes quickly.
        let gate = &node.inner.sessions.zk_gate;
        for _ in 0..8 * SESSIONS_OPENING_MAX {
            drop(gate.turn().await);
        }
        let turns: Vec<_> = std::iter::from_fn(|| gate.turn().now_or_never()).collect();
        assert_eq!(turns.len(), 4 * SESSIONS_OPENING_MAX);

        tokio::time::resume();
        node.stop().await;
    }

    #[tokio::test]
    async fn new_sessions_wait_for_each_other_only_during_a_storm() {
        let node = Node::in_memory().await;
        let op = Op::OpenSession { timeout_ms: 5_000, password: [0; 16], owner: None };
        let request = Txn::new(SessionId::NONE, Vec::new(), op);
        let has_to_wait = || node.sessions().turn_for(&request).now_or_never().is_none();
        tokio::time::pause();

        node.sessions().record_backlog(STORM_BATCH_MS - 1);
        assert!(!has_to_wait());

        node.sessions().record_backlog(STORM_BATCH_MS);
        assert!(has_to_wait());
        assert!(node.sessions().turn_for(&request).await.unwrap().is_some());

        sleep(Duration::from_millis(STORM_MS)).await;
        assert!(!has_to_wait());

        tokio::time::resume();
        node.stop().await;
    }

    #[tokio::test]
    async fn address_cannot_exceed_its_share_of_sessions() {
        let node = Node::with_session_limit(4).await;
        let open = async |address: [u8; 4]| {
            let op = Op::OpenSession { timeout_ms: 60_000, password: [0; 16], owner: None };
            let authority = vec![address_identity(address.into())];
            node.submit(Txn::new(SessionId::NONE, authority, op)).await
        };

        for _ in 0..3 {
            assert!(open([10, 0, 0, 1]).await.unwrap().result.is_ok());
        }
        assert!(matches!(open([10, 0, 0, 1]).await, Err(Error::Busy { .. })));
        assert!(open([10, 0, 0, 2]).await.unwrap().result.is_ok());
        node.stop().await;
    }
}
