//! This node's links to the other members, and its round trip to the leader.
//!
//! Heartbeats only show that the leader can reach this node. Writes, linearizable reads and session
//! heartbeats travel on connections that this node opens, so it checks those itself.

use std::collections::BTreeSet;
use std::pin::pin;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use roost_core::types::{BrokenLink, Error, NodeId};

use crate::node::membership::members::PEER_REQUEST_TIMEOUT;
use crate::node::time::{AtomicMonotonicTime, MonotonicTime};
use crate::node::{Node, NodeCluster};
use crate::peer::CallKind;

/// Tracks whether this node's requests get through to the leader.
#[derive(Default)]
pub(crate) struct RoundTrips {
    /// When a leader last responded to a ping.
    completed_at: AtomicMonotonicTime,
    /// Since when this node has been trying to open the stream for its writes, if it is.
    connecting_since: Mutex<Option<MonotonicTime>>,
}

impl RoundTrips {
    /// Returns how long it has been since this node's requests were known to reach a leader.
    pub(super) fn age_ms(&self, now: MonotonicTime) -> u64 {
        let completed_at = self.completed_at.load();
        let since =
            self.connecting_since.lock().map_or(completed_at, |since| since.min(completed_at));
        now.ms_since(since)
    }

    /// Records an attempt to open the stream for writes.
    pub(crate) fn record_connecting(&self, now: MonotonicTime) {
        self.connecting_since.lock().get_or_insert(now);
    }

    /// Records that the stream for writes is open.
    pub(crate) fn record_connected(&self) {
        *self.connecting_since.lock() = None;
    }
}

impl NodeCluster<'_> {
    /// Returns this node's links to the members that it cannot reach directly. That includes the
    /// members that are down.
    pub fn broken_links(self) -> Vec<BrokenLink> {
        self.node.inner.peers.router.broken_links()
    }

    /// Returns the members that this node can reach neither directly nor over a detour. Unlike
    /// [`unresponsive_members`](NodeCluster::unresponsive_members), this needs no leader.
    pub fn unreachable_members(self) -> BTreeSet<NodeId> {
        // A single late probe does not yet make a link broken.
        let reached = self.node.inner.peers.router.round_trips_ms();
        let broken = self.broken_links().into_iter().map(|link| link.to);
        broken.filter(|member| !reached.contains_key(member)).collect()
    }
}

/// Fails if this node, as the leader, would lose its quorum without the connections that `member`
/// relays. A leader that is being removed leaves this check to its successor.
pub(crate) fn check_not_needed_as_relay(node: &Node, member: NodeId) -> Result<(), Error> {
    if member == node.id() {
        return Ok(());
    }

    let router = &node.inner.peers.router;
    let mut voters = node.consensus().voters();
    voters.remove(&member);
    let reachable_now = &router.reachable_without(None) & &voters;
    let reachable_afterwards = &router.reachable_without(Some(member)) & &voters;

    match reachable_now.difference(&reachable_afterwards).next() {
        Some(relayed) if reachable_afterwards.len() <= voters.len() / 2 => {
            Err(Error::Refused(format!(
                "removing node {member} would lose the quorum, because the leader, node {}, \
                 reaches node {relayed} only through node {member}: first repair the link that \
                 `roost doctor` reports",
                node.id()
            )))
        }
        _ => Ok(()),
    }
}

/// Keeps the router informed about the members.
pub(super) async fn track_members(node: Node) {
    let router = &node.inner.peers.router;
    loop {
        let mut others = node.consensus().peer_addresses();
        others.remove(&node.id());
        router.set_members(&others, node.cluster().is_participating());

        sleep(node.timing().link_probe).await;
    }
}

/// Pings each successive leader, unless it is this node.
pub(super) async fn ping_leaders(node: Node) {
    let mut leadership = node.consensus().leadership();
    loop {
        let leader = leadership.borrow_and_update().leader;
        let pinging = async {
            match leader.filter(|leader| *leader != node.id()) {
                Some(leader) => ping(&node, leader).await,
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            () = pinging => {}
        }
    }
}

/// Pings `leader` on the connection that also carries this node's reads and session heartbeats.
/// Never returns.
async fn ping(node: &Node, leader: NodeId) {
    let peers = &node.inner.peers;
    let late = node.timing().link_probe;
    let limit = PEER_REQUEST_TIMEOUT.max(node.consensus().lease() * 2);

    loop {
        // The age of the last ping is compared with session timeouts, which can be shorter than a
        // long lease.
        let next_ping = Instant::now() + late.min(node.timing().check);
        let mut response = pin!(peers.call(leader, CallKind::Ping, Bytes::new(), limit));
        let response = match timeout(late, &mut response).await {
            Ok(response) => response,
            Err(_) => {
                peers.router.check_links();
                response.await
            }
        };

        // An older version does not know the call, but its rejection completes the round trip too.
        if response.err().is_none_or(|err| err.is_unknown_kind()) {
            node.inner.health.round_trips.completed_at.advance_to(node.monotonic_time());
        } else {
            peers.router.check_links();
        }
        sleep_until(next_ping).await;
    }
}
