//! Asks the members how far drains have got, with one call for all drains that are asking now.
//!
//! In a deployment, thousands of drains wait for their consumers at once. No drain waits for
//! company, though: a batch leaves as soon as the tasks that are ready have run, so a single drain
//! is not delayed.

use std::time::Duration;

use futures::future::join;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use roost_core::limits::DRAIN_QUERIES_BYTES_MAX;
use roost_core::types::Feature;

use super::drain::{ActiveDrain, DrainProgress};
use crate::node::apply::subscribers::drains::LocalDrainProgress;
use crate::node::watching::unconnected::{LocalUnconnected, ReconnectTimes};
use crate::node::{Node, NodeInstances, UnconnectedConsumers};
use crate::peer::CallKind;

const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// What all members know about the consumers of one drain.
type Consumers = (DrainProgress, UnconnectedConsumers);
/// What one member knows about them.
type LocalConsumers = (Option<LocalDrainProgress>, LocalUnconnected);

/// A member's response to one call.
#[derive(Serialize, Deserialize)]
pub(crate) struct MemberReport {
    /// One entry for each drain in the call.
    drains: Vec<LocalConsumers>,
    /// The nodes that have just been removed. The caller may have joined only after that.
    removed: ReconnectTimes,
}

/// The drains that the next call will ask about.
#[derive(Default)]
pub(crate) struct DrainQueries {
    drains: Vec<ActiveDrain>,
    /// Who waits for the result of each drain.
    waiters: Vec<oneshot::Sender<Consumers>>,
    bytes: usize,
}

impl NodeInstances<'_> {
    /// Returns both the [progress](Self::drain_progress) of a drain, and the
    /// [unconnected consumers](crate::node::NodeWatching::unconnected) of its instance. Concurrent
    /// callers share one call per member, which starts after each of them has asked.
    pub async fn drain_consumers(
        self,
        draining: &ActiveDrain,
    ) -> (DrainProgress, UnconnectedConsumers) {
        let node = self.node;
        if !node.local().has(Feature::SharedDrainQueries) {
            let unconnected = node.watching().unconnected(list_of(draining));
            return Box::pin(join(self.drain_progress(draining), unconnected)).await;
        }

        let result = node.inner.stop.run_until_cancelled(enqueue(node, draining)).await;
        result.and_then(Result::ok).unwrap_or_else(|| {
            let progress = DrainProgress { unknown: vec![node.id()], ..DrainProgress::default() };
            (progress, UnconnectedConsumers::default())
        })
    }

    /// Returns whether this node has consumers that have not been notified of a drain. It is then
    /// too early to ask the other members.
    pub fn has_lagging_consumers(self, draining: &ActiveDrain) -> bool {
        self.local_drain_progress(draining).is_some_and(|progress| progress.lagging > 0)
    }

    /// Returns what this node knows about the consumers of each of `drains`.
    pub(crate) fn local_drain_consumers(self, drains: &[ActiveDrain]) -> MemberReport {
        let describe = |draining| {
            let unconnected = self.node.watching().local_unconnected(list_of(draining));
            (self.local_drain_progress(draining), unconnected)
        };
        let drains = drains.iter().map(describe).collect();
        MemberReport { drains, removed: self.node.watching().removed_members() }
    }
}

fn list_of(draining: &ActiveDrain) -> &str {
    draining.path.parent_str().unwrap_or_default()
}

/// Adds a drain to the next batch, and sees to it that the batch is sent.
fn enqueue(node: &Node, draining: &ActiveDrain) -> oneshot::Receiver<Consumers> {
    let (waiter, result) = oneshot::channel();

    let mut batch = node.inner.drain_queries.lock();
    batch.drains.push(draining.clone());
    batch.waiters.push(waiter);
    batch.bytes += size_of::<ActiveDrain>() + draining.path.as_str().len();
    let is_first = batch.drains.len() == 1;
    let full = (batch.bytes >= DRAIN_QUERIES_BYTES_MAX).then(|| std::mem::take(&mut *batch));
    drop(batch);

    if let Some(full) = full {
        node.spawn(send(node.clone(), full));
    } else if is_first {
        node.spawn(send_next_batch(node.clone()));
    }
    result
}

async fn send_next_batch(node: Node) {
    // The drains of one log entry are woken together, and get to join the batch first.
    tokio::task::yield_now().await;

    let batch = std::mem::take(&mut *node.inner.drain_queries.lock());
    if !batch.drains.is_empty() {
        send(node, batch).await;
    }
}

async fn send(node: Node, DrainQueries { drains, waiters, .. }: DrainQueries) {
    let local = Some(node.instances().local_drain_consumers(&drains));
    let reports = node.query_members(CallKind::DrainConsumers, &drains, QUERY_TIMEOUT, local).await;

    let mut of_removed_members = UnconnectedConsumers::default();
    of_removed_members.add_removed(&node.watching().removed_members());
    for report in reports.iter().filter_map(|(_, report)| report.as_ref()) {
        of_removed_members.add_removed(&report.removed);
    }

    let mut members = Vec::from_iter(
        reports.into_iter().map(|(id, report)| (id, report.into_iter().flat_map(|it| it.drains))),
    );
    for waiter in waiters {
        let mut consumers = (DrainProgress::default(), of_removed_members.clone());
        for (id, responses) in &mut members {
            let (progress, unconnected) = responses.next().unzip();
            consumers.0.add(*id, progress.flatten());
            consumers.1.add(*id, unconnected);
        }

        // The request may have been cancelled.
        let _ = waiter.send(consumers);
    }
}
