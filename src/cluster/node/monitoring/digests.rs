//! Compares this node's state with those of the other members.
//!
//! Under continuous writes, two nodes are hardly ever at the same zxid. Each node therefore keeps
//! the digests of its recent states, and looks up the one that another member has reported.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;

use roost_core::checkup::{CheckedMember, FactsResponse};
use roost_core::tree::Tree;
use roost_core::types::{Digest, NodeId, Zxid};

use crate::node::Node;

/// The number of log entries whose digests are kept. A member that lags further is not compared.
const RECENT_DIGESTS_MAX: usize = 16_384;
/// How long this node waits to reach the state of a member that is ahead of it.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// The digests of the states after the latest log entries, oldest first.
#[derive(Default)]
pub(crate) struct RecentDigests(Mutex<VecDeque<(Zxid, Digest)>>);

impl RecentDigests {
    pub(crate) fn record(&self, tree: &Tree) {
        let mut digests = self.0.lock();
        if digests.len() == RECENT_DIGESTS_MAX {
            digests.pop_front();
        }
        digests.push_back((tree.zxid(), tree.digest()));
    }

    fn get(&self, zxid: Zxid) -> Option<Digest> {
        let digests = self.0.lock();
        let index = digests.binary_search_by_key(&zxid, |(zxid, _)| *zxid).ok()?;
        Some(digests[index].1)
    }
}

/// Returns whether each of the other `members` has the same state as this node. Those that cannot
/// be compared are left out.
pub(super) async fn compare(node: &Node, members: &[CheckedMember]) -> BTreeMap<NodeId, bool> {
    let others = members.iter().filter(|member| member.node != node.id());
    let states: Vec<_> = others
        .filter_map(|member| match &member.answer {
            FactsResponse::Facts(facts, _) => Some(&facts.status.as_ref()?.state),
            FactsResponse::Older | FactsResponse::Nothing(_) => None,
        })
        .collect();

    let applier = &node.inner.applier;
    let newest = Zxid(states.iter().map(|state| state.zxid).max().unwrap_or(0));
    let mut progress = applier.progress();
    let catching_up = progress.wait_for(|progress| progress.zxid >= newest);
    let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, catching_up).await;

    // The current state may come from a snapshot instead of a log entry.
    let root = node.local();
    let digest_at =
        |zxid| if zxid == root.zxid() { Some(root.digest()) } else { applier.digests.get(zxid) };
    let verdicts = states.iter().filter_map(|state| {
        Some((state.node, digest_at(Zxid(state.zxid))?.to_string() == state.digest))
    });
    verdicts.collect()
}
