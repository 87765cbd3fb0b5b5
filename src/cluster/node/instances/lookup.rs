//! The node's index of instances by address and ID, which requests and the override planner share.

use std::time::Duration;

use roost_core::overrides::InstanceIndex;
use roost_core::tree::Tree;
use roost_core::types::ZnodePath;

use crate::blocking;
use crate::node::{Node, NodeInstances};

/// The interval between background updates. Lookups do not wait for it, because they update the
/// index themselves.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

impl NodeInstances<'_> {
    /// Returns the registrations at or below `root` in `tree` that may have the ID or `host:port`
    /// `name`. The caller must check each of them. Only the first lookup reads the whole subtree.
    pub fn candidates(self, tree: &Tree, root: &str, name: &str) -> Vec<ZnodePath> {
        self.with_index(|index| index.find(tree, root, name))
    }

    /// Runs `work` on a clone of the index, and keeps the result. A slow planning run therefore
    /// does not block requests. If two run at once, only the work of one of them is kept.
    pub(super) fn with_index<T>(self, work: impl FnOnce(&mut InstanceIndex) -> T) -> T {
        let shared = &self.node.inner.instances.index;
        let mut index = shared.lock().clone();
        let result = work(&mut index);

        // An empty index would only keep its version of the tree in memory.
        *shared.lock() = if index.is_empty() { InstanceIndex::default() } else { index };
        result
    }
}

/// Keeps the index up to date while it is in use, so that it holds no old version of the tree.
pub(super) async fn run(node: Node) {
    loop {
        tokio::time::sleep(REFRESH_INTERVAL).await;
        if node.inner.instances.index.lock().is_empty() {
            continue;
        }

        let node = node.clone();
        let refresh = blocking::run(move || {
            node.instances().with_index(|index| {
                index.advance(&node.local());
                index.forget_idle();
            });
        });
        if refresh.await.is_err() {
            return;
        }
    }
}
