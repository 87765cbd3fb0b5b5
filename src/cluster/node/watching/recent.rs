use std::sync::Arc;

use crate::limits::DELTA_CHANGES_MAX;
use crate::node::NodeWatching;
use crate::node::apply::applier::Progress;
use crate::ordered_watch;
use crate::types::{AclId, Code, Event, KeyTxn, KeysDone, ZnodePath, Zxid};
use crate::watch::Change;

/// A recently changed znode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recent {
    /// The transaction.
    pub zxid: Zxid,
    /// The znode.
    pub path: ZnodePath,
    /// Whether it was deleted because its session expired.
    pub is_silent: bool,
}

impl NodeWatching<'_> {
    /// Returns the znodes with matching events after this zxid, oldest first. `None` if the node no longer has all of them, or
    /// they are too many for one answer.
    pub fn events_since(
        self,
        since: Zxid,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Option<Vec<Recent>> {
        let changes: Vec<Arc<Change>> = {
            let subscribers = self.node.inner.applier.subscribers.lock();
            let changes = subscribers.hub.ring().since(since)?;
            changes.take(DELTA_CHANGES_MAX + 1).cloned().collect()
        };
        if changes.len() > DELTA_CHANGES_MAX {
            return None;
        }
        let mut found = Vec::new();
        for change in &changes {
            let wanted = change.events().iter().filter(|event| is_wanted(event));
            found.extend(wanted.map(|event| Recent {
                zxid: change.zxid(),
                path: event.path.clone(),
                is_silent: event.is_silent,
            }));
        }
        Some(found)
    }

    /// Returns the retained transactions after one zxid and up to another, oldest first, together
    /// with the zxid after which they are complete. That is `after` unless some were evicted.
    pub fn retained_changes(self, after: Zxid, upto: Zxid) -> (Zxid, Vec<Arc<Change>>) {
        let subscribers = self.node.inner.applier.subscribers.lock();
        let ring = subscribers.hub.ring();
        let start = after.max(ring.floor());

        let changes = ring.since(start).into_iter().flatten();
        let changes = changes.take_while(|change| change.zxid() <= upto).cloned().collect();
        (start.min(upto), changes)
    }

    /// Returns what a transaction that only reads keys would have found after this zxid, which this node has applied. `None` if the node no longer
    /// has all changes since then. Cost: O(changes since then).
    pub fn past_keys(
        self,
        at: Zxid,
        txn: &KeyTxn,
        authority: &[AclId],
    ) -> Option<Result<KeysDone, Code>> {
        let applier = &self.node.inner.applier;
        let (tree, changes) = {
            // The root is published under this lock, too.
            let subscribers = applier.subscribers.lock();
            let changes: Vec<Arc<Change>> = subscribers.hub.ring().since(at)?.cloned().collect();
            (applier.root(), changes)
        };
        let undone = changes.iter().rev().flat_map(|change| change.events().iter().rev());
        Some(tree.read_past_keys(txn, authority, undone))
    }

    /// Returns the zxids of this node from now on.
    pub fn zxids(self) -> Zxids {
        Zxids { progress: self.node.inner.applier.progress(), last: Zxid(0) }
    }
}

/// The zxids of this node, beginning with the current one. A slow reader misses some.
pub struct Zxids {
    progress: ordered_watch::Receiver<Progress>,
    last: Zxid,
}

impl Zxids {
    /// Waits for a greater zxid than the last one. `None` if the node has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<Zxid> {
        loop {
            let zxid = self.progress.borrow_and_update().zxid;
            if zxid > self.last {
                self.last = zxid;
                return Some(zxid);
            }
            self.progress.changed().await.ok()?;
        }
    }
}
