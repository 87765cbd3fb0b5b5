//! Delivers the [receipts](crate::node::apply::subscribers::receipts) of subscribers to the nodes
//! that wait for them.

use std::time::Duration;

use roost_core::system::DRAINS;
use roost_core::types::{Feature, Zxid};

use crate::node::NodeWatching;
use crate::peer::CallKind;

const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

impl NodeWatching<'_> {
    /// Records that the client with the receipt ID `id` has put all changes up to `zxid` into
    /// effect. Its stream may be on any node. Costs at most one call per member.
    pub async fn record_receipt(self, id: u64, zxid: Zxid) {
        let is_local = self.record_local_receipt(id, zxid);

        // If the stream has moved here during a drain, its previous node is still waiting.
        let tree = self.node.local();
        let may_be_draining =
            tree.zxid() < zxid || tree.get(DRAINS).is_some_and(|it| it.num_children() > 0);
        let is_needed_elsewhere = tree.has(Feature::Receipts) && (!is_local || may_be_draining);
        drop(tree);

        if is_needed_elsewhere {
            // A node that misses the receipt keeps waiting, which is safe.
            let request = (id, zxid);
            self.node.query_members::<bool>(CallKind::Receipt, &request, QUERY_TIMEOUT, None).await;
        }
    }

    /// Records a receipt on this node. Returns whether the client's stream is here.
    pub(crate) fn record_local_receipt(self, id: u64, zxid: Zxid) -> bool {
        self.node.inner.applier.subscribers.record_receipt(id, zxid)
    }
}
