//! Deprecated methods of the types in [`crate::raft`].

use std::collections::BTreeMap;
use std::sync::Arc;

use roost_core::tree::Tree;
use roost_core::types::{Member, NodeId};

use crate::raft::{Consensus, Leadership, Snapshots};

impl Consensus {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `current_leadership`")]
    pub fn present_leadership(&self) -> Leadership {
        self.current_leadership()
    }

    #[cfg(any(test, feature = "testing"))]
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `wait_until_established_leader`")]
    pub async fn led_with_all(&self) {
        self.wait_until_established_leader().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `fatal_error`")]
    pub fn fatal(&self) -> Option<String> {
        self.fatal_error()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `set_may_campaign`")]
    pub fn let_stand(&self, allowed: bool) {
        self.set_may_campaign(allowed)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `membership_of`")]
    pub fn belongs(&self, node: NodeId) -> (Option<u64>, bool) {
        self.membership_of(node)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `durable_indexes`")]
    pub fn on_disk(&self) -> Vec<(NodeId, u64)> {
        self.durable_indexes()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `bootstrap_from`")]
    pub async fn begin_with(
        &self,
        snapshots: &Arc<Snapshots>,
        tree: Tree,
        members: BTreeMap<NodeId, Member>,
    ) -> Result<(), String> {
        self.bootstrap_from(snapshots, tree, members).await
    }
}

impl Snapshots {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `missing_file`")]
    pub fn missing(&self) -> Option<String> {
        self.missing_file()
    }
}
