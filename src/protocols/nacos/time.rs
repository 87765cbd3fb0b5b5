//! The timestamp of a state (`lastRefTime`), by which clients tell whether a list is newer than
//! theirs.
//!
//! The cluster clock never goes backwards, even when the leader changes. But it stops while the
//! cluster is down, and clients that come from another server hold lists with wall-clock
//! timestamps. The registry therefore stores an offset between the two clocks, which only grows.

use roost_cluster::node::Node;
use roost_core::identity::superuser;
use roost_core::tree::Tree;
use roost_core::types::{Data, ZnodePath};

use crate::services::{self, Caller};

/// The system znode that holds the offset, in milliseconds.
const OFFSET_PATH: &str = "/roost/nacos";
/// How far the timestamp may lag behind the wall clock before the offset is raised.
const LAG_MS_MAX: u64 = 1_000;

/// Returns the timestamp of a state, in milliseconds since the Unix epoch. It is the same on all
/// nodes, and never less than that of an earlier state.
pub(super) fn timestamp_ms(tree: &Tree) -> u64 {
    tree.cluster_ms() + stored_offset_ms(tree).unwrap_or_else(|| actual_offset_ms(tree))
}

fn stored_offset_ms(tree: &Tree) -> Option<u64> {
    serde_json::from_slice(tree.get(OFFSET_PATH)?.data()?).ok()
}

fn actual_offset_ms(tree: &Tree) -> u64 {
    tree.wall_ms().saturating_sub(tree.cluster_ms())
}

/// Raises the stored offset if the timestamp lags behind the wall clock.
pub(super) async fn catch_up(node: &Node) {
    let tree = node.local();
    let is_lagging =
        stored_offset_ms(&tree).is_none_or(|offset| offset + LAG_MS_MAX < actual_offset_ms(&tree));
    // Before the first transaction, the tree has no time.
    if !is_lagging || tree.wall_ms() == 0 || node.check_ready().is_err() {
        return;
    }

    let caller = Caller::new(vec![superuser()]);
    let plan = |tree: &Tree| {
        let offset = stored_offset_ms(tree).unwrap_or_default().max(actual_offset_ms(tree));
        let path = ZnodePath::parse(OFFSET_PATH)?;
        Ok(tree.put_ops(&path, Data::new(offset.to_string().as_bytes())))
    };
    if let Err(err) = services::change(node, &caller, plan).await {
        tracing::debug!(why = err.into_message(), "cannot update the timestamp for Nacos clients");
    }
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing::put;
    use roost_core::types::{Op, SessionId, Txn, Zxid};

    use super::*;

    #[test]
    fn timestamp_uses_the_stored_offset_instead_of_the_wall_clock() {
        let mut tree = Tree::new();
        put(&mut tree, SessionId::NONE, "/a", "");
        assert_eq!(timestamp_ms(&tree), tree.wall_ms().max(tree.cluster_ms()));
        put(&mut tree, SessionId::NONE, OFFSET_PATH, "5000");
        assert_eq!(timestamp_ms(&tree), tree.cluster_ms() + 5_000);
    }

    #[tokio::test]
    async fn the_offset_is_set_once() {
        let node = Node::in_memory().await;
        catch_up(&node).await;
        assert_eq!(node.local().zxid(), Zxid(0), "there is no time yet");

        let first = Txn::new(SessionId::NONE, Vec::new(), Op::NOOP);
        node.submit(first).await.unwrap();
        catch_up(&node).await;
        let tree = node.local();
        assert!(stored_offset_ms(&tree).is_some());

        catch_up(&node).await;
        assert_eq!(node.local().zxid(), tree.zxid());
        node.stop().await;
    }
}
