//! Access to the recent changes that the node retains, for clients that poll for deltas or read
//! past revisions.

use std::collections::HashSet;
use std::sync::Arc;

use roost_core::tree::Replay;
use roost_core::types::{AclId, Code, Event, EventKind, KeyTxn, KeyTxnReply, ZnodePath, Zxid};
use roost_core::watch::{Change, ServiceName};

use crate::node::NodeWatching;
use crate::node::apply::applier::Progress;
use crate::ordered_watch;

/// A recently changed znode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecentChange {
    /// The transaction that changed the znode.
    pub zxid: Zxid,
    /// The path of the znode.
    pub path: ZnodePath,
    /// Whether the znode was deleted because its session expired.
    pub is_silent: bool,
}

impl NodeWatching<'_> {
    /// Returns the events after `since` that satisfy `is_wanted`, oldest first. Returns `None` if
    /// the node no longer retains all changes since then, or if there are too many for one
    /// response.
    pub fn events_since(
        self,
        since: Zxid,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Option<Vec<RecentChange>> {
        self.selected_events(None, since, is_wanted)
    }

    /// Like [`Self::events_since`], but examines only the transactions that may affect `services`.
    pub fn service_events_since(
        self,
        services: &[ServiceName],
        since: Zxid,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Option<Vec<RecentChange>> {
        self.selected_events(Some(services), since, is_wanted)
    }

    /// Returns the transactions after `after` and up to `upto` that may affect `services`, oldest
    /// first. Returns `None` if the node no longer retains all of them.
    pub fn service_changes(
        self,
        services: &[ServiceName],
        after: Zxid,
        upto: Zxid,
    ) -> Option<Vec<Arc<Change>>> {
        let mut changes = self.node.inner.applier.subscribers.service_changes(services, after)?;
        changes.retain(|change| change.zxid() <= upto);
        Some(changes)
    }

    fn selected_events(
        self,
        services: Option<&[ServiceName]>,
        since: Zxid,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Option<Vec<RecentChange>> {
        let changes = self.node.inner.applier.subscribers.changes_for_delta(services, since)?;

        let mut events = Vec::new();
        for change in &changes {
            let wanted = change.events().iter().filter(|event| is_wanted(event));
            events.extend(wanted.map(|event| RecentChange {
                zxid: change.zxid(),
                path: event.path.clone(),
                is_silent: event.is_silent,
            }));
        }
        Some(events)
    }

    /// Returns the retained transactions after `after` and up to `upto`, oldest first, together
    /// with the zxid after which they are complete. That is `after` unless some were evicted.
    pub fn retained_changes(self, after: Zxid, upto: Zxid) -> (Zxid, Vec<Arc<Change>>) {
        self.node.inner.applier.subscribers.changes_between(after, upto)
    }

    /// Evaluates a read-only etcd transaction as of the zxid `at`, which this node must have
    /// applied. Returns `None` if the node no longer retains all changes since then, or if one
    /// of the values is [unavailable](Replay::Unavailable). Cost: O(changes since then).
    pub fn past_keys(
        self,
        at: Zxid,
        txn: &KeyTxn,
        authority: &[AclId],
    ) -> Option<Result<KeyTxnReply, Code>> {
        let (tree, changes) = self.node.inner.applier.subscribers.root_with_changes(at)?;

        // A key's first later event holds the value that it had at `at`.
        let mut seen = HashSet::new();
        for change in &changes {
            for event in change.events() {
                let is_read = event.path.key().is_some_and(|key| txn.reads(&key));
                if !is_read || !seen.insert(&event.path) || event.kind == EventKind::Created {
                    continue;
                }

                match tree.replay((change.zxid(), event), true, authority) {
                    Replay::Deliver => {}
                    Replay::Skip => return Some(Err(Code::NoAuth)),
                    Replay::Unavailable => return None,
                }
            }
        }

        let undone = changes.iter().rev().flat_map(|change| change.events().iter().rev());
        Some(tree.read_past_keys(txn, authority, undone))
    }

    /// Returns a stream of this node's zxids, starting with the current one.
    pub fn zxids(self) -> ZxidStream {
        ZxidStream { progress: self.node.inner.applier.progress(), last: Zxid(0) }
    }
}

/// A stream of the zxids that this node has applied, starting with the current one. A slow reader
/// skips some.
pub struct ZxidStream {
    progress: ordered_watch::Receiver<Progress>,
    last: Zxid,
}

impl ZxidStream {
    /// Waits for a zxid greater than the last one returned. Returns `None` if the node has stopped.
    /// This method is cancel safe.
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
