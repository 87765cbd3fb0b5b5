//! Lets a voter that shuts down hand its vote to a learner.
//!
//! An auto-scaling group starts a new node, waits until it is ready, and stops an old one for good.
//! It may stop the next one long before the leader would count the first as lost.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use roost_core::types::NodeId;

use super::discovery::fetch_description;
use crate::node::NodeCluster;

/// How long a node delays its shutdown for the leader to replace it.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a node that is shutting down keeps a leadership that it has been given.
const LEADING_TIME: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl NodeCluster<'_> {
    /// Tells the leader that this node is shutting down, and waits until a learner has taken its
    /// vote. Returns right away if no learner is running, or if membership is manual.
    pub async fn hand_over_vote(self) {
        self.automatic().is_leaving.store(true, Relaxed);
        let consensus = self.node.consensus();
        let voters = consensus.voters();
        let id = self.node.id();
        let can_be_replaced = self.is_automatic() && voters.contains(&id) && !self.is_isolated();
        if !can_be_replaced || !self.has_working_learner().await {
            return;
        }

        let is_replaced = || {
            let now = consensus.voters();
            !now.contains(&id) && now.len() >= voters.len() && self.local_status().change.is_none()
        };

        tracing::info!("handing this node's vote to a learner before it stops");
        let replacing = async {
            while !is_replaced() {
                // A leader cannot demote itself. It may have taken over from another node that is
                // shutting down, so it first gets the time to replace that one.
                if self.node.is_leading() {
                    sleep(LEADING_TIME).await;
                    consensus.hand_over().await;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(REPLACEMENT_TIMEOUT, replacing).await.is_err() {
            tracing::warn!("no learner has taken this node's vote in time");
        }
    }

    /// A learner is not ready for a moment while the leadership moves, so this asks for less.
    async fn has_working_learner(self) -> bool {
        let is_working = async |id: NodeId| {
            let Ok(peer) = self.node.inner.peers.peer(id) else { return false };
            fetch_description(self.node, &peer).await.is_ok_and(|found| {
                found.is_participating
                    && found.advertised.is_some()
                    && !found.is_leaving
                    && !found.is_stuck
                    && !found.is_degraded
            })
        };

        let learners = self.local_status().members.into_iter().filter(|status| !status.voter);
        let polls: FuturesUnordered<_> =
            learners.map(|status| is_working(status.member.node)).collect();
        let searching = polls.any(std::future::ready);
        timeout(self.node.consensus().lease(), searching).await.unwrap_or(false)
    }
}
