//! The ways in which clients subscribe to changes. They all go through
//! [`Subscribers`](super::apply::subscribers::Subscribers), which delivers the changes.
//!
//! | file | task |
//! |---|---|
//! | `channel` | a connection of a protocol that responds in request order, such as ZooKeeper's |
//! | `receipts` | delivers the receipts of clients that need time to put a change into effect |
//! | `recent` | the latest changes, for clients that poll for deltas |
//! | `subscription` | delivers changes to one subscriber, or a snapshot if it has fallen too far behind |
//! | `consumers` | lists the subscribers of a znode across all nodes |
//! | `unconnected` | the consumers that have no subscription, because they poll or are reconnecting |

pub(super) mod channel;
pub(super) mod consumers;
mod receipts;
pub(super) mod recent;
pub(super) mod subscription;
pub(super) mod unconnected;

use std::time::Duration;

use roost_core::limits::RING_OVERSIZED_MS_MAX;

use super::{Node, NodeWatching};
use crate::blocking;

/// The minimum time between two announcements of new permissions. Each wakes every subscription, so
/// a script that changes many access control lists must not cause one per change.
const PERMISSION_ANNOUNCEMENT_PAUSE: Duration = Duration::from_secs(1);

impl NodeWatching<'_> {
    pub(super) fn start(self) {
        self.node
            .spawn_essential("the delayed notification task", release_delayed(self.node.clone()));
        self.node
            .spawn_essential("the permission change task", announce_permissions(self.node.clone()));
        self.node.spawn(evict_oversized(self.node.clone()));
    }
}

/// Frees a change that exceeds the ring's limit, in case no later change evicts it.
async fn evict_oversized(node: Node) {
    loop {
        tokio::time::sleep(Duration::from_millis(RING_OVERSIZED_MS_MAX / 2)).await;

        let evicted = node.inner.applier.subscribers.evict_oversized();
        if let Some(change) = evicted {
            blocking::in_place(|| drop(change));
        }
    }
}

/// Wakes all subscriptions after permissions have changed, so that each can check whether it is
/// affected.
async fn announce_permissions(node: Node) {
    let applier = &node.inner.applier;
    loop {
        applier.permissions_changed.notified().await;
        applier.subscribers.interrupt_streams();
        tokio::time::sleep(PERMISSION_ANNOUNCEMENT_PAUSE).await;
    }
}

async fn release_delayed(node: Node) {
    node.inner.applier.subscribers.release_delayed().await;
}
