//! Tracks which live connections have registered each instance.
//!
//! Several processes can register the same address, for example when a provider is started twice by
//! mistake. The instance is then removed only when its last owner leaves.
//!
//! None of this is replicated, so a crash leaves nothing behind.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use roost_core::types::{Feature, ZnodePath};

use crate::node::NodeInstances;
use crate::peer::CallKind;

/// How long to wait for other nodes to respond. Clients time out after 3 s.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that has been silent for longer than this is presumed dead, in milliseconds. Its
/// client may have moved to another node while this one was stalled. Idle clients are pinged after
/// 10 s.
const SILENCE_MS_MAX: u64 = 15_000;

/// How long a node needs after a pause to read the messages that clients sent before they left, in
/// milliseconds.
const BACKLOG_MS: u64 = 1_000;

/// A connection that was opened at most this long before a pause ended still has its client, in
/// milliseconds. No client fails over that quickly.
const NEW_CONNECTION_MS: u64 = 5_000;

/// A connection that can register instances.
#[derive(Debug)]
pub struct OwningConnection {
    opened_ms: u64,
    heard_ms: AtomicU64,
}

impl OwningConnection {
    /// Creates a connection that was opened at `now_ms`.
    pub fn new(now_ms: u64) -> Arc<OwningConnection> {
        Arc::new(OwningConnection { opened_ms: now_ms, heard_ms: AtomicU64::new(now_ms) })
    }

    /// Records that a message has arrived from the client.
    pub fn touch(&self, now_ms: u64) {
        self.heard_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Returns when the last message arrived from the client, in milliseconds.
    pub fn heard_ms(&self) -> u64 {
        self.heard_ms.load(Ordering::Relaxed)
    }

    /// Returns whether the client is probably still connected. `steady_since_ms` is the last time
    /// that this node was paused or had no leader.
    fn is_alive(&self, now_ms: u64, steady_since_ms: u64) -> bool {
        let heard_ms = self.heard_ms();
        let outlived_pause = self.opened_ms + NEW_CONNECTION_MS >= steady_since_ms
            || heard_ms >= steady_since_ms + BACKLOG_MS;
        heard_ms + SILENCE_MS_MAX >= now_ms && outlived_pause
    }
}

/// For each instance, the connections of this node that have registered it.
#[derive(Default)]
pub struct Owners(Mutex<BTreeMap<ZnodePath, Vec<Arc<OwningConnection>>>>);

impl Owners {
    /// Records that `owner` has registered the instances in `added` and deregistered those in
    /// `removed`.
    pub fn update<'a>(
        &self,
        owner: &Arc<OwningConnection>,
        added: impl Iterator<Item = &'a ZnodePath>,
        removed: impl Iterator<Item = &'a ZnodePath>,
    ) {
        let mut by_path = self.0.lock();
        for path in added {
            by_path.entry(path.clone()).or_default().push(owner.clone());
        }

        for path in removed {
            if let Some(owners) = by_path.get_mut(path) {
                owners.retain(|other| !Arc::ptr_eq(other, owner));
                if owners.is_empty() {
                    by_path.remove(path);
                }
            }
        }
    }

    /// Returns whether a live connection has registered the instance at `path`.
    fn has_live_owner(&self, path: &ZnodePath, now_ms: u64, steady_since_ms: u64) -> bool {
        let by_path = self.0.lock();
        let mut owners = by_path.get(path).into_iter().flatten();
        owners.any(|owner| owner.is_alive(now_ms, steady_since_ms))
    }
}

impl NodeInstances<'_> {
    /// Returns the table of instances that this node's connections have registered.
    pub fn owners(self) -> Arc<Owners> {
        self.node.inner.instances.owners.clone()
    }

    /// Returns those of `paths` that a live connection of this node has registered.
    pub(crate) fn locally_owned(self, paths: Vec<ZnodePath>) -> Vec<ZnodePath> {
        let now = self.node.monotonic_time();
        let steady_ms = self.node.inner.sessions.reports.steady_ms(now);
        let now_ms = now.as_monotonic_ms();
        let owners = &self.node.inner.instances.owners;
        paths
            .into_iter()
            .filter(|path| owners.has_live_owner(path, now_ms, now_ms - steady_ms))
            .collect()
    }

    /// Returns those of `paths` that a live connection of any node has registered. A node that does
    /// not respond is assumed to have none.
    pub async fn owned(self, paths: Vec<ZnodePath>) -> Vec<ZnodePath> {
        let local = self.locally_owned(paths.clone());
        if !self.node.local().has(Feature::OwnersOfInstances) || local.len() == paths.len() {
            return local;
        }

        let responses =
            self.node.query_members(CallKind::Owned, &paths, QUERY_TIMEOUT, Some(local)).await;
        responses.into_iter().filter_map(|(_, owned)| owned).flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_connection_does_not_keep_an_instance() {
        let owners = Owners::default();
        let path = ZnodePath::parse("/services/web/a").unwrap();
        let silent = OwningConnection::new(1_000);
        let alive = OwningConnection::new(9_000);
        for owner in [&silent, &alive] {
            owners.update(owner, [&path].into_iter(), std::iter::empty());
        }
        assert!(owners.has_live_owner(&path, 20_000, 0));

        owners.update(&alive, std::iter::empty(), [&path].into_iter());
        assert!(
            owners.has_live_owner(&path, 15_000, 0) && !owners.has_live_owner(&path, 20_000, 0)
        );

        // Right after a pause, the node reads old messages, which prove nothing.
        silent.touch(30_010);
        assert!(!owners.has_live_owner(&path, 30_020, 30_000));
        silent.touch(35_000);
        assert!(owners.has_live_owner(&path, 35_010, 30_000));
    }
}
