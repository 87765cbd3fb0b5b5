//! Looks for the leader through the join addresses.
//!
//! An empty node asks the leader for an id. A member without a leader asks whether it has been
//! removed, because all the members that it remembers may have been replaced.

use std::collections::BTreeSet;
use std::time::Duration;

use roost_core::types::{ClusterId, Member, NodeId};

use super::discovery::{JoinSurvey, NodeDescription, survey};
use super::removal::was_removed;
use super::{DiscoveryCall, RestartCause};
use crate::node::Node;

/// The interval between the attempts of an empty node.
const JOIN_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between a member's checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long the leader may take to verify this node's addresses and commit a change.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a node must have had no leader before it stops keeping empty nodes out of another
/// cluster, in milliseconds. This is longer than an election takes.
const ABANDONED_AFTER_MS: u64 = 10_000;

/// Runs until the node stops. `own` has this node's id and its advertised addresses.
pub(super) async fn run(node: Node, own: Member) {
    loop {
        let is_member = node.cluster_id().is_some();
        tokio::time::sleep(if is_member { CHECK_INTERVAL } else { JOIN_INTERVAL }).await;
        if node.cluster().pending_restart().is_some() {
            continue;
        }

        let outcome = match node.cluster_id() {
            None => join(&node, &own).await,
            Some(cluster) => check_membership(&node, cluster, &own).await,
        };
        // The calls of a node that is restarting fail for that reason alone.
        if node.cluster().pending_restart().is_none() {
            report_obstacle(&node, outcome.err());
        }
    }
}

/// Stores `obstacle` for `roost status`, and logs it if it is new.
fn report_obstacle(node: &Node, obstacle: Option<String>) {
    let mut last = node.cluster().automatic().obstacle.lock();
    if let Some(reason) = obstacle.as_ref().filter(|_| *last != obstacle) {
        tracing::warn!("{reason}");
    }
    *last = obstacle;
}

async fn join(node: &Node, own: &Member) -> Result<(), String> {
    let found = survey(node).await;
    let leader_addr = leader_to_join(&found)?;

    let leader = node.inner.peers.dial_as_stranger(leader_addr);
    let admitted = DiscoveryCall::Admit(own.clone()).send(&leader, LEADER_TIMEOUT).await;
    let (cluster, id): (ClusterId, NodeId) = admitted.map_err(|reason| {
        format!("the leader at {leader_addr} has not admitted this node: {reason}")
    })?;

    node.inner.cluster.membership.assign_id(id, Some(cluster)).await?;
    tracing::info!(node = id, cluster = %format!("{cluster:032x}"), "this node has joined the cluster");
    node.cluster().request_restart(RestartCause::IdAssigned);
    Ok(())
}

/// Returns the address of the leader that an empty node should ask, or why it has to wait.
fn leader_to_join(found: &JoinSurvey) -> Result<&str, String> {
    let mut with_data: Vec<&NodeDescription> =
        found.nodes.iter().filter(|other| other.last_log.is_some()).collect();

    // A disk from before a restore or a recovery must not keep the new cluster from healing.
    if with_data.iter().any(|other| other.leader_addr.is_some()) {
        with_data.retain(|other| {
            other.leader_addr.is_some() || other.leaderless_ms < ABANDONED_AFTER_MS
        });
    }

    let Some(first) = with_data.first() else {
        return Err(format!(
            "this node is empty and has found no cluster to join{}. To create one, run `roost \
             init --wait`, or `roost restore --wait` with a backup",
            describe_silent(found)
        ));
    };

    if let Some(other) = with_data.iter().find(|other| other.cluster != first.cluster) {
        return Err(format!(
            "membership.join leads to two clusters, so this node joins neither: {} belongs to \
             {:032x}, and {} to {:032x}. Stop the nodes of the wrong one, or empty their data \
             directories",
            first.peer_addr(),
            first.cluster.unwrap_or_default(),
            other.peer_addr(),
            other.cluster.unwrap_or_default()
        ));
    }

    // Joining the wrong one of two histories would make it the stronger one.
    let mut leaders = with_data.iter().filter_map(|other| other.leader_addr.as_deref());
    if let Some(first) = leaders.next()
        && let Some(second) = leaders.find(|addr| *addr != first)
    {
        return Err(format!(
            "the nodes at membership.join disagree on whether the leader is at {first} or at \
             {second}. If that lasts, see docs/operations/MEMBERSHIP.md#two-clusters-with-one-id"
        ));
    }

    with_data.iter().copied().find_map(|other| other.leader_addr.as_deref()).ok_or_else(|| {
        format!(
            "this node is empty and cannot join, because the cluster has no leader. The node at \
             {} still has data. If a majority of the voters' disks are lost for good, run `roost \
             recover` there (docs/operations/MEMBERSHIP.md)",
            first.peer_addr()
        )
    })
}

fn describe_silent(found: &JoinSurvey) -> String {
    found.silent.first().map(|silent| format!(" (no response from {silent})")).unwrap_or_default()
}

/// Finds out whether this node has been removed, and reports its addresses if they have changed.
async fn check_membership(node: &Node, cluster: ClusterId, own: &Member) -> Result<(), String> {
    let has_moved = node.consensus().member(own.node).is_some_and(|stored| stored != *own);
    if node.check_ready().is_ok() && !has_moved {
        return Ok(());
    }

    let found = survey(node).await;
    let fellows = found.nodes.iter().filter(|other| other.cluster == Some(cluster));
    let leaders: BTreeSet<&str> =
        fellows.filter_map(|other| other.leader_addr.as_deref()).collect();

    // There is normally one leader. If there are more, one that still has this node is enough.
    let mut own_leader = None;
    let mut doubt = None;
    for leader_addr in &leaders {
        match was_removed(node, cluster, leader_addr, &found).await {
            Ok(true) => {}
            Ok(false) => own_leader = Some(*leader_addr),
            Err(reason) => doubt = Some(reason),
        }
    }

    let leader_addr = match (own_leader, doubt) {
        (Some(leader_addr), _) => leader_addr,
        (None, Some(reason)) => return Err(reason),
        (None, None) if leaders.is_empty() => {
            return Err(explain_missing_leader(node, &found, own));
        }
        (None, None) => {
            node.cluster().request_restart(RestartCause::Removed);
            return Ok(());
        }
    };

    // Until its claim succeeds, this process could be running on a copy of the data directory.
    if has_moved && node.cluster().is_participating() {
        let leader = node.inner.peers.dial_as_stranger(leader_addr);
        let moved = DiscoveryCall::Move(cluster, own.clone()).send(&leader, LEADER_TIMEOUT).await;
        return moved.map_err(|reason| format!("cannot update this node's addresses: {reason}"));
    }
    Ok(())
}

fn explain_missing_leader(node: &Node, found: &JoinSurvey, own: &Member) -> String {
    if let Some(other) = found.nodes.iter().find(|other| other.leader_addr.is_some()) {
        return format!(
            "the node at {} belongs to another cluster, which has a leader. If that cluster has \
             replaced this one, restart this node with an empty data directory or a new volume",
            other.peer_addr()
        );
    }

    let fellows = || found.nodes.iter().filter(|other| other.cluster == node.cluster_id());
    let best = fellows().max_by_key(|other| other.survivor_rank());
    let best = best.map_or(own.peer_addr.as_str(), NodeDescription::peer_addr);

    let moves = fellows().filter_map(|other| {
        let Member { node: id, peer_addr: new, .. } = other.advertised.as_ref()?;
        let old = node.consensus().member(*id)?.peer_addr;
        (old != *new).then(|| format!("node {id} from {old} to {new}"))
    });
    let moves: Vec<String> = moves.collect();
    if !moves.is_empty() {
        return format!(
            "members have moved ({}), and only a leader can change addresses. Give them their old \
             addresses back, or start all voters and run `roost recover` on the node at {best} \
             (docs/operations/MEMBERSHIP.md#change-addresses)",
            moves.join(", ")
        );
    }

    let empty = found.nodes.iter().filter(|other| other.cluster.is_none());
    let empty: Vec<&str> = empty.map(NodeDescription::peer_addr).collect();
    if empty.is_empty() {
        return format!("no node at membership.join knows a leader{}", describe_silent(found));
    }
    format!(
        "these empty nodes cannot join without a leader: {}. If a majority of the voters' disks \
         are lost for good, run `roost recover` on the node at {best} (docs/operations/MEMBERSHIP.md)",
        empty.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member_of(cluster: ClusterId, leader_addr: Option<&str>) -> NodeDescription {
        NodeDescription {
            cluster: Some(cluster),
            last_log: Some(9),
            leader_addr: leader_addr.map(str::to_owned),
            ..NodeDescription::default()
        }
    }

    #[test]
    fn an_empty_node_joins_only_a_single_cluster_that_has_a_leader() {
        let choose = |nodes| {
            let found = JoinSurvey { nodes, silent: Vec::new() };
            leader_to_join(&found).map(str::to_owned)
        };
        let empty = NodeDescription::default;

        let healthy = vec![empty(), member_of(7, None), member_of(7, Some("a:1"))];
        assert_eq!(choose(healthy).unwrap(), "a:1");

        let abandoned = NodeDescription { leaderless_ms: ABANDONED_AFTER_MS, ..member_of(8, None) };
        assert_eq!(choose(vec![abandoned, member_of(7, Some("a:1"))]).unwrap(), "a:1");

        for (nodes, expected) in [
            (vec![empty(), empty(), empty()], "roost init --wait"),
            (vec![empty(), member_of(7, None)], "roost recover"),
            (vec![member_of(7, Some("a:1")), member_of(8, None)], "two clusters"),
            (vec![member_of(7, Some("a:1")), member_of(7, Some("b:1"))], "disagree"),
        ] {
            let reason = choose(nodes).unwrap_err();
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
