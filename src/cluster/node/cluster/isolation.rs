//! Finds out whether this node is isolated: it has had no leader for longer than any election takes. The other nodes may have one, so
//! this node closes the connections of its clients, and refuses requests that would only wait.
//!
//! A node cannot tell whether it is cut off or the whole cluster lacks a majority. In both cases its clients must know that they may have
//! lost their locks, and in both cases reads without a leader still work.

use std::time::Duration;

use crate::node::apply::channels::CloseReason;
use crate::node::{Node, NodeCluster};
use crate::types::NodeId;

/// The minimum time without a leader after which a node counts as isolated, ms.
const PATIENCE_MS: u64 = 3_000;
/// The same as a number of election timeouts. Elections are almost always shorter.
const ELECTIONS: u64 = 4;
const INTERVAL: Duration = Duration::from_millis(200);
/// The number of checks in a row that must find no leader. After a pause of the process, the first ones run before the leader's next
/// message arrives.
const CHECKS: u32 = 3;

/// How long an isolated node refuses clients that only read, ms. They send a request at least every 30 s, and then try their next server.
const FAREWELL_MS: u64 = 60_000;
/// The minimum time that an isolated node serves a new client, ms, because the other nodes may have no leader either. The maximum is
/// twice as long, so that the clients do not all leave at the same time.
const STAY_MS: u64 = 10_000;

impl NodeCluster<'_> {
    /// Returns whether this node has been without a leader for so long that its clients should use another one.
    pub fn is_isolated(self) -> bool {
        // A leader may have appeared since the last check.
        *self.node.inner.cluster.is_isolated.borrow() && self.leaderless_ms() > self.patience_ms()
    }

    fn patience_ms(self) -> u64 {
        PATIENCE_MS.max(ELECTIONS * self.lease_ms())
    }

    /// Returns the leader, unless this node has lost contact with it.
    pub fn present_leader(self) -> Option<NodeId> {
        self.node.leadership().leader.filter(|_| !self.is_isolated())
    }

    /// Returns how long a leader may be silent before it is replaced, ms. A shorter silence is normal between heartbeats.
    pub fn lease_ms(self) -> u64 {
        self.node.consensus().lease().as_millis() as u64
    }

    /// Returns whether clients that only read should get an error, so that they try their next server. After a while they are served
    /// again, because no other server seems to be better.
    pub fn refuses_readers(self) -> bool {
        self.is_isolated() && self.leaderless_ms() < self.patience_ms() + FAREWELL_MS
    }

    /// Returns as soon as this node [is isolated](NodeCluster::is_isolated).
    pub async fn isolated(self) {
        let mut isolation = self.node.inner.cluster.is_isolated.subscribe();
        while isolation.wait_for(|is_isolated| *is_isolated).await.is_ok() {
            if self.is_isolated() || isolation.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns when a client that waits should try another node.
    pub async fn better_elsewhere(self) {
        if self.is_isolated() {
            let stay_ms = STAY_MS + self.node.random() % STAY_MS;
            tokio::time::sleep(Duration::from_millis(stay_ms)).await;
        }
        self.isolated().await;
    }
}

/// Checks again and again, and closes the connections of an isolated node.
pub(crate) async fn run(node: Node) {
    let (known, patience_ms) = (&node.inner.cluster.is_isolated, node.cluster().patience_ms());
    let mut checks = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let is_leaderless =
            node.cluster_id().is_some() && node.cluster().leaderless_ms() > patience_ms;
        checks = if is_leaderless { checks + 1 } else { 0 };
        let is_isolated = checks >= CHECKS;
        let is_new =
            known.send_if_modified(|before| std::mem::replace(before, is_isolated) != is_isolated);
        if is_new {
            match is_isolated {
                true => tracing::warn!(
                    "this node has no leader: its clients are sent to other nodes. Look for the cause with `roost status`"
                ),
                false => tracing::info!("this node has a leader again"),
            }
        }
        if is_isolated {
            let applier = &node.inner.applier;
            applier.inform(|subscribers| subscribers.channels.end_all(CloseReason::Leaderless));
        }
    }
}
