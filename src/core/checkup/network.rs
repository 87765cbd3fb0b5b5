//! Checks whether the network between the members is fast enough for their Raft timing.

use std::collections::BTreeMap;

use super::{Cluster, Finding, Urgency, about_nodes};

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
    let remedy = format!(
        "set raft.election_ms_min = {election_ms} and raft.election_ms_max = {} on every node and \
         restart the nodes, or move them closer together: docs/OPERATIONS.md#slow-networks",
        2 * election_ms
    );

    let urgency = if cluster.obstacle.is_some() { Urgency::Critical } else { Urgency::Warning };
    let summary = format!(
        "the Raft timing allows a round trip of {limit_ms} ms between nodes, but from node {from} \
         it takes longer"
    );
    let nodes = slow.iter().map(|(node, took_ms)| (*node, format!("{took_ms} ms to node {node}")));
    about_nodes(urgency, "slow_network", &summary, nodes, &remedy)
}
