//! Checks whether the network between the members is fast enough for their Raft timing, and
//! whether the leader is well placed in it.

use std::collections::BTreeMap;

use super::{Cluster, Facts, Finding, Urgency, about_nodes};
use crate::limits::PEER_CONNECT_MS_MAX;
use crate::types::NodeId;

/// A leader is badly placed if it takes this many times as long to reach a quorum as another voter.
const SLOW_LEADER_FACTOR: u64 = 3;
/// It must also lose this many milliseconds per write.
const SLOW_LEADER_EXCESS_MS: u64 = 50;

fn setting_ms(settings: &BTreeMap<String, String>, key: &str) -> Option<u64> {
    settings.get(key)?.parse().ok()
}

/// Returns the longest round trip at which a node with `settings` works reliably, in ms. Returns
/// `None` if they lack the Raft timing.
pub fn round_trip_ms_max(settings: &BTreeMap<String, String>) -> Option<u64> {
    let heartbeat_ms = setting_ms(settings, "raft.heartbeat_ms")?;
    let response_ms = setting_ms(settings, "raft.election_ms_min")?;
    let lease_ms = setting_ms(settings, "raft.election_ms_max")?;

    // A vote or a heartbeat must be answered in time. Also, the leader's lease counts from the
    // start of one heartbeat, and must last until the next one has been answered.
    let limit_ms = response_ms.min(lease_ms.saturating_sub(heartbeat_ms) / 2);

    // Leave a margin for jitter.
    Some(limit_ms - limit_ms / 10)
}

/// Reports the members that are too far from the node that runs the checkup.
pub(super) fn check_round_trips(cluster: &Cluster<'_>) -> Option<Finding> {
    let (from, facts) =
        cluster.reported_facts().find(|(_, facts)| !facts.round_trips_ms.is_empty())?;
    let limit_ms = round_trip_ms_max(&facts.settings)?;
    let mut slow = facts.round_trips_ms.clone();
    slow.retain(|_, round_trip_ms| *round_trip_ms > limit_ms);

    let slowest_ms = slow.values().max()?;
    let configured_ms = setting_ms(&facts.settings, "raft.election_ms_min")?;
    let election_ms = configured_ms.max((slowest_ms * 3 / 2).next_multiple_of(100));
    let remedy = if *slowest_ms >= PEER_CONNECT_MS_MAX {
        format!(
            "shorten the round trip before you restart any node, because no setting lets nodes \
             connect at {PEER_CONNECT_MS_MAX} ms or more: docs/operations/OPERATIONS.md#slow-networks"
        )
    } else {
        format!(
            "set raft.election_ms_min = {election_ms} and raft.election_ms_max = {} on every node \
             and restart the nodes, or move them closer together: docs/operations/OPERATIONS.md#slow-networks",
            2 * election_ms
        )
    };

    let urgency = if cluster.obstacle.is_some() { Urgency::Critical } else { Urgency::Warning };
    let summary = format!(
        "the Raft timing allows a round trip of {limit_ms} ms between nodes, but from node {from} \
         it takes longer"
    );
    let nodes = slow.iter().map(|(node, took_ms)| (*node, format!("{took_ms} ms to node {node}")));
    about_nodes(urgency, "slow_network", &summary, nodes, &remedy)
}

/// Suggests a transfer if writes would be several times faster under another leader.
pub(super) fn check_leader_position(cluster: &Cluster<'_>) -> Option<Finding> {
    let voters = cluster.members.iter().filter(|member| member.is_voter);
    let voters: Vec<NodeId> = voters.map(|member| member.node).collect();

    // The round trip within which a node reaches enough other voters to commit a write.
    let quorum_ms = |facts: &Facts| {
        let round_trips_ms = voters.iter().filter_map(|id| facts.link_round_trips_ms.get(id));
        let mut round_trips_ms: Vec<u64> = round_trips_ms.copied().collect();
        round_trips_ms.sort_unstable();
        round_trips_ms.get((voters.len() / 2).checked_sub(1)?).copied()
    };

    let is_leader = |facts: &Facts| facts.gauges.get("roost_raft_is_leader") > Some(&0.0);
    let (leader, facts) = cluster.reported_facts().find(|(_, facts)| is_leader(facts))?;
    let leader_ms = quorum_ms(facts)?;

    let candidates =
        cluster.reported_facts().filter(|(id, facts)| voters.contains(id) && facts.stuck.is_none());
    let (best_ms, best) =
        candidates.filter_map(|(id, facts)| Some((quorum_ms(facts)?, id))).min()?;
    if leader_ms < (SLOW_LEADER_FACTOR * best_ms).max(best_ms + SLOW_LEADER_EXCESS_MS) {
        return None;
    }

    let message = format!(
        "the leader, node {leader}, needs {leader_ms} ms to reach a quorum, but node {best} would \
         need {best_ms} ms"
    );
    let remedy =
        format!("run `roost transfer --to {best}`, and check the network of node {leader}");
    Some(Finding::new(Urgency::Notice, "slow_leader", message, &remedy).of_nodes(vec![leader]))
}
