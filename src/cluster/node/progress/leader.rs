//! The leader's task that collects the voters' reports, and gives way if `succession` says so.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::join_all;

use roost_core::types::NodeId;

use super::reports::{ProgressReport, fetch_report, local_report};
use super::succession::{Cause, Resignation, Voters};
use crate::node::Node;
use crate::raft::Leadership;

/// How often the leader checks whether it is stuck.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How often it collects reports while it is not, in milliseconds.
const POLL_INTERVAL_MS: u64 = 1_000;
/// Each check has a weight of one over this number in the average delay of the node's tasks.
const DELAY_AVERAGE_WINDOW: u64 = 16;

/// Runs until the node stops.
pub(super) async fn run(node: Node) {
    let mut leadership = node.consensus().leadership();
    loop {
        let Leadership { leader, term } = *leadership.borrow_and_update();
        let leading = async {
            if leader == Some(node.id()) {
                let (resignation, successor) = wait_until_unfit(&node).await;
                give_way(&node, term, resignation, successor).await;
            }
            std::future::pending().await
        };

        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            () = leading => {}
        }
    }
}

/// Waits until this leader should give way, and returns why and to whom.
async fn wait_until_unfit(node: &Node) -> (Resignation, NodeId) {
    let watchdog = &node.inner.watchdog;
    let mut positions = BTreeMap::new();
    let mut polled_ms = node.now_ms();
    let mut delay_us = 0;
    let mut slow_ms: u64 = 0;

    loop {
        let due_us = node.now_micros() + CHECK_INTERVAL.as_micros() as u64;
        tokio::time::sleep(CHECK_INTERVAL).await;
        let late_us = node.now_micros().saturating_sub(due_us);
        delay_us = (delay_us * (DELAY_AVERAGE_WINDOW - 1) + late_us) / DELAY_AVERAGE_WINDOW;

        if node.stuck().is_none() && node.now_ms() < polled_ms + POLL_INTERVAL_MS {
            continue;
        }
        polled_ms = node.now_ms();
        let voters = poll_voters(node, None).await;

        // A large entry on a slow link is not committed for a long time, but it is moving.
        for (voter, report) in voters.reports.iter().filter(|(voter, _)| **voter != node.id()) {
            if positions.insert(*voter, report.position).is_some_and(|old| old != report.position) {
                node.inner.progress.follower_steps.fetch_add(1, Relaxed);
            }
        }

        // With packet loss, some polls look fine. They only take back what the others have added.
        slow_ms = if voters.is_leader_slow(delay_us / 1_000) {
            slow_ms + POLL_INTERVAL_MS
        } else {
            slow_ms.saturating_sub(POLL_INTERVAL_MS)
        };

        let stuck_ms = node.stuck().map_or(0, |stuck| stuck.for_ms);
        let backoff = node.inner.progress.backoff.lock();
        let due = |cause, ms| backoff.due(cause, ms, watchdog.stuck_ms(), node.now_ms());
        let resignation = due(Cause::Stuck, stuck_ms).or_else(|| due(Cause::Slow, slow_ms));
        if let Some(decision) = resignation.zip(voters.successor()) {
            return decision;
        }
    }
}

/// Collects the reports of all voters, and tells them about `resignation`.
async fn poll_voters(node: &Node, resignation: Option<Resignation>) -> Voters {
    let voters = node.consensus().voters();
    let others = voters.iter().filter(|voter| **voter != node.id());
    let polls = others.map(async |id| Some((*id, fetch_report(node, *id, resignation).await?)));

    let mut reports: BTreeMap<NodeId, ProgressReport> =
        join_all(polls).await.into_iter().flatten().collect();
    reports.insert(node.id(), local_report(node));
    Voters { leader: node.id(), quorum: voters.len() / 2 + 1, reports }
}

async fn give_way(node: &Node, term: u64, resignation: Resignation, successor: NodeId) {
    let condition = match node.stuck() {
        Some(stuck) => stuck.to_string(),
        None => "several times slower than another voter would be: check its network".to_owned(),
    };
    tracing::warn!(successor, "giving up the leadership, because this node is {condition}");

    node.inner.progress.backoff.lock().record(resignation, node.now_ms());
    tokio::join!(
        biased;
        poll_voters(node, Some(resignation)),
        node.consensus().resign(term, successor)
    );
}
