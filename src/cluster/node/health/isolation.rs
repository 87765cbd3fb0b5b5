//! Sends clients away while this node is *isolated*, meaning that its [`Health`] has been
//! `Withdrawn` for several checks in a row. The node then closes its client connections, and
//! rejects requests that could only time out.
//!
//! A node without a leader cannot tell whether it is partitioned or the whole cluster has lost its
//! quorum. Either way, its clients need to know that they may have lost their locks, and reads that
//! need no leader still work.

use std::time::Duration;

use roost_core::types::NodeId;

use crate::node::apply::subscribers::channels::CloseReason;
use crate::node::{Node, NodeCluster};
use crate::watchdog::{Health, Withdrawal};

/// The name under which log filters know this module.
const LOG_TARGET: &str = "roost_cluster::node::membership::isolation";

/// How many consecutive checks must find no leader. After a process pause, the first few checks run
/// before the leader's next message arrives.
const CONSECUTIVE_CHECKS: u32 = 3;

/// A node sends new ZooKeeper clients elsewhere once it has had no leader for this many
/// milliseconds, and for at least twice the leader's lease. A normal election takes less time.
const HANDSHAKE_LEADERLESS_MS_MIN: u64 = 2_000;

/// How long an isolated node rejects read-only clients, in milliseconds. They send a request at
/// least every 30 s, and move to their next server after an error.
const REJECT_READERS_MS: u64 = 60_000;
/// The minimum time for which an isolated node serves a new client, in milliseconds, since the
/// other nodes may have no leader either. The actual time is randomized up to twice this, so that
/// the clients do not all leave at once.
const NEW_CLIENT_GRACE_MS: u64 = 10_000;

impl NodeCluster<'_> {
    /// How long to wait before acting on a session's failover. After a pause of this process, the
    /// leader's messages are still on their way.
    pub const FAILOVER_CONFIRMATION: Duration = Duration::from_millis(100);

    /// Returns how long this node has been without a leader, in milliseconds. The value is close to
    /// 0 while there is one.
    ///
    /// A leader only counts while it has a quorum, and this node can complete a round trip with it.
    pub fn leaderless_ms(self) -> u64 {
        let unchanged_ms = self.node.inner.cluster.membership.unchanged_ms();
        let Some(leader) = self.node.leadership().leader else { return unchanged_ms };

        // With pre-vote, a node keeps remembering a leader that it no longer hears from, so check
        // the age of the last heartbeat.
        let mut age_ms = self.node.consensus().leader_age_ms().unwrap_or(u64::MAX);
        if leader != self.node.id() {
            age_ms =
                age_ms.max(self.node.inner.health.round_trips.age_ms(self.node.monotonic_time()));
        }

        // Right after a leader change, the last heartbeat and the last round trip may be old.
        unchanged_ms.min(age_ms)
    }

    /// Returns how long this node has been of no use to its clients, because it has no leader or
    /// has withdrawn, in milliseconds.
    fn unavailable_ms(self) -> u64 {
        self.leaderless_ms().max(self.node.withdrawn_stage().map_or(0, |stuck| stuck.for_ms))
    }

    /// Returns whether a leader with a quorum reaches this node, but not the other way around.
    pub(crate) fn only_hears_leader(self) -> bool {
        let heard_ms = self.node.consensus().leader_age_ms();
        heard_ms.is_some_and(|heard_ms| heard_ms <= self.lease_ms())
            && self.leaderless_ms() > self.lease_ms()
    }

    /// Returns how much longer this node may be without a leader before the client of a session
    /// with `timeout_ms` has to move to another node.
    ///
    /// This is for heartbeats that are waiting for a response.
    ///
    /// Clients send a heartbeat after a third of their timeout. If this node holds on to them for
    /// another quarter, they have five twelfths left to find a node that works.
    pub fn time_until_session_failover(self, timeout_ms: u32) -> Duration {
        let limit_ms = self.session_failover_ms(timeout_ms);
        Duration::from_millis(limit_ms.saturating_sub(self.unavailable_ms()))
    }

    fn session_failover_ms(self, timeout_ms: u32) -> u64 {
        let timeout_ms = u64::from(timeout_ms);
        (timeout_ms / 4).max(self.lease_ms()).min(timeout_ms)
    }

    /// Waits until a client that is opening or resuming a session with `timeout_ms` has to try
    /// another node. That is once this node has had no leader for longer than an election takes, or
    /// for too long to keep the session alive.
    ///
    /// A pause of this process does not count. Handshakes wait in its sockets, and would all be
    /// rejected just before the leader is heard again. Each rejection doubles a client's backoff.
    pub async fn wait_for_handshake_failover(self, timeout_ms: u32) {
        let election_ms = HANDSHAKE_LEADERLESS_MS_MIN.max(2 * self.lease_ms());
        let limit_ms = election_ms.min(self.session_failover_ms(timeout_ms));

        loop {
            let running_ms = self.node.inner.health.vitals.running_ms(self.node.now_ms());
            match limit_ms.saturating_sub(self.unavailable_ms().min(running_ms)) {
                0 => return,
                remaining_ms => tokio::time::sleep(Duration::from_millis(remaining_ms)).await,
            }
        }
    }

    /// Waits until the client of a session with `timeout_ms` has to move to another node.
    pub async fn wait_for_session_failover(self, timeout_ms: u32) {
        loop {
            let remaining = self.time_until_session_failover(timeout_ms);
            tokio::time::sleep(remaining.max(Self::FAILOVER_CONFIRMATION)).await;
            if remaining.is_zero() && self.time_until_session_failover(timeout_ms).is_zero() {
                return;
            }
        }
    }

    /// Returns whether this node has withdrawn, so that its clients should move to another node.
    pub fn is_isolated(self) -> bool {
        // The node may have recovered since the last check.
        *self.node.inner.health.is_isolated.borrow()
            && matches!(self.node.health(), Health::Withdrawn(_))
    }

    /// Returns the leader, unless this node has lost contact with it.
    pub fn reachable_leader(self) -> Option<NodeId> {
        self.node.leadership().leader.filter(|_| !self.is_isolated())
    }

    /// Returns how long a leader may be silent before it is replaced, in milliseconds. Shorter
    /// silences are normal between heartbeats.
    pub fn lease_ms(self) -> u64 {
        self.node.timing().lease_ms()
    }

    /// Returns whether read-only clients should get an error that makes them try their next server.
    /// After a while they are served again, since no other server appears to be better.
    pub fn rejects_readers(self) -> bool {
        self.is_isolated()
            && self.unavailable_ms() < self.node.timing().leaderless_ms + REJECT_READERS_MS
    }

    /// Waits until this node [is isolated](NodeCluster::is_isolated).
    pub async fn wait_until_isolated(self) {
        let mut isolation = self.node.inner.health.is_isolated.subscribe();
        while isolation.wait_for(|is_isolated| *is_isolated).await.is_ok() {
            if self.is_isolated() || isolation.changed().await.is_err() {
                return;
            }
        }
    }

    /// Resolves when a waiting client should move to another node. If this node is already
    /// isolated, the client first gets a grace period.
    pub async fn wait_for_failover(self) {
        if self.is_isolated() {
            let grace_ms = NEW_CLIENT_GRACE_MS + self.node.random() % NEW_CLIENT_GRACE_MS;
            tokio::time::sleep(Duration::from_millis(grace_ms)).await;
        }
        self.wait_until_isolated().await;
    }
}

/// Periodically checks whether the node is isolated, and closes its client connections while it is.
pub(crate) async fn run(node: Node) {
    let sender = &node.inner.health.is_isolated;
    let mut checks = 0;

    loop {
        tokio::time::sleep(node.timing().check).await;
        let withdrawal = match node.health() {
            Health::Withdrawn(cause) if node.cluster_id().is_some() => Some(cause),
            _ => None,
        };
        checks = if withdrawal.is_some() { checks + 1 } else { 0 };
        let is_isolated = checks >= CONSECUTIVE_CHECKS;

        let has_changed = sender
            .send_if_modified(|previous| std::mem::replace(previous, is_isolated) != is_isolated);
        if has_changed {
            log_change(withdrawal);
        }

        if is_isolated {
            node.inner.applier.subscribers.disconnect_channels(CloseReason::Leaderless);
        }
    }
}

fn log_change(withdrawal: Option<Withdrawal>) {
    match withdrawal {
        Some(Withdrawal::Stuck(_)) => tracing::warn!(
            target: LOG_TARGET,
            "this node is stuck: sending its clients to other nodes"
        ),
        Some(Withdrawal::NoLeader(_)) => tracing::warn!(
            target: LOG_TARGET,
            "this node has no leader: sending its clients to other nodes. Run `roost status` to \
             find the cause"
        ),
        None => tracing::info!(target: LOG_TARGET, "this node has a leader again"),
    }
}
