//! Tells operators which members are catching up, and whether writes have to wait for them.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use roost_core::types::{CatchUp, MemberStatus, NodeId};

use super::members::{LeaderRequest, PEER_REQUEST_TIMEOUT};
use crate::node::{Node, NodeCluster};
use crate::peer::CallKind;
use crate::raft::ReplicationReport;

/// A member that has been catching up for less than this many milliseconds would not delay a write
/// noticeably. Most members need no longer after a restart.
const NOTICEABLE_MS: u64 = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Node {
    /// Returns the members that have responded recently and keep up with the commits, including
    /// this node. Returns `None` unless this node is the leader.
    pub fn synced_members(&self) -> Option<BTreeSet<NodeId>> {
        Some(self.consensus().replication_report()?.synced)
    }
}

impl NodeCluster<'_> {
    /// Returns the members that are catching up. Only the leader knows them.
    pub fn catching_up(self) -> Vec<CatchUp> {
        self.node.consensus().replication_report().unwrap_or_default().catching_up
    }

    /// Waits briefly until `nodes` have stored all that was committed when the leader described the
    /// `members`. Returns those that have not, and so could not acknowledge a write now.
    ///
    /// The number of missing entries cannot tell that, because an entry can be of any size.
    pub async fn find_lagging(
        self,
        members: &[MemberStatus],
        mut nodes: BTreeSet<NodeId>,
    ) -> BTreeSet<NodeId> {
        let voters = members.iter().filter(|status| status.voter);
        let mut matched: Vec<Option<u64>> = voters.map(|status| status.matched).collect();
        matched.sort_unstable();
        let committed = matched.get(matched.len().saturating_sub(1) / 2).copied().flatten();

        let mut remove_current = |members: &[MemberStatus]| {
            for status in members.iter().filter(|status| status.matched >= committed) {
                nodes.remove(&status.member.node);
            }
            nodes.is_empty()
        };
        let waiting = async {
            let mut is_done = remove_current(members);
            while !is_done {
                sleep(POLL_INTERVAL).await;
                let latest =
                    self.request_from_leader(&LeaderRequest::Members, PEER_REQUEST_TIMEOUT);
                is_done = latest.await.is_ok_and(|members| remove_current(&members));
            }
        };

        let _ = timeout(Duration::from_millis(self.node.timing().stale_ms), waiting).await;
        nodes
    }

    /// Asks the leader about the members. The report is empty if it does not respond, or runs a
    /// version before 0.14.0.
    pub(super) async fn fetch_replication_report(self) -> ReplicationReport {
        let fetching = async {
            let leader = self.node.leadership().leader?;
            if leader == self.node.id() {
                return self.node.consensus().replication_report();
            }

            let peers = &self.node.inner.peers;
            let call =
                peers.call(leader, CallKind::Replication, Bytes::new(), PEER_REQUEST_TIMEOUT);
            serde_json::from_slice(&call.await.ok()?).ok()
        };
        fetching.await.unwrap_or_default()
    }
}

/// Handles another node's request for the leader's report.
pub(crate) fn serve(node: &Node) -> Result<Bytes, String> {
    let report = node.consensus().replication_report().unwrap_or_default();
    serde_json::to_vec(&report).map(Bytes::from).map_err(|err| err.to_string())
}

/// Describes the transfers that writes have to wait for, if a quorum of the `voters` responds, but
/// needs a member that is still receiving data.
///
/// `is_stalled` says whether commits are overdue. If they are not, the cluster may just be idle.
pub(super) fn describe_wait(
    report: &ReplicationReport,
    voters: &BTreeSet<NodeId>,
    is_stalled: bool,
) -> Option<String> {
    let is_voter = |member: &&CatchUp| voters.contains(&member.node);
    let is_noticeable = |member: &&CatchUp| is_stalled || member.duration_ms >= NOTICEABLE_MS;
    let mut awaited: Vec<&CatchUp> =
        report.catching_up.iter().filter(is_voter).filter(is_noticeable).collect();

    let quorum = voters.len() / 2 + 1;
    let synced = report.synced.intersection(voters).count();
    if synced + awaited.len() < quorum {
        return None;
    }

    // Even a synced member takes long to receive a large entry over a narrow link.
    let receiving = report.receiving.iter().filter(|_| is_stalled).filter(is_voter);
    let receiving: Vec<&CatchUp> = receiving.collect();
    if synced - receiving.len() >= quorum {
        return None;
    }

    awaited.extend(receiving);
    Some(CatchUp::describe_wait(&awaited))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(synced: &[NodeId], behind: &[NodeId], receiving: &[NodeId]) -> ReplicationReport {
        let describe = |node: &NodeId| {
            let mut member = CatchUp::new(*node, Some(3 << 20));
            member.duration_ms = NOTICEABLE_MS;
            member
        };
        ReplicationReport {
            synced: synced.iter().copied().collect(),
            catching_up: behind.iter().map(describe).collect(),
            receiving: receiving.iter().map(describe).collect(),
        }
    }

    #[test]
    fn writes_wait_for_a_transfer_only_if_it_completes_the_quorum() {
        let voters = BTreeSet::from([1, 2, 3]);
        assert_eq!(
            describe_wait(&report(&[1], &[3], &[]), &voters, false).unwrap(),
            "writes are waiting for a transfer: node 3 is catching up, with 3.0 MiB to go"
        );

        for (report, is_stalled, expected) in [
            (report(&[1, 2], &[3], &[]), true, false),
            (report(&[1], &[4], &[]), true, false),
            (report(&[1, 2, 3], &[], &[2, 3]), true, true),
            (report(&[1, 2, 3], &[], &[2, 3]), false, false),
            (report(&[1, 2, 3], &[], &[2]), true, false),
            (ReplicationReport::default(), true, false),
        ] {
            let wait = describe_wait(&report, &voters, is_stalled);
            assert_eq!(wait.is_some(), expected, "{report:?}, {is_stalled}");
        }
    }
}
