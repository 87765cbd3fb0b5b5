//! Checks that the other nodes have room for the clients of one that fails.

use super::{Cluster, Finding, Urgency, about_nodes};
use crate::types::NodeId;

/// What a client takes along when it moves to another node: its name, and the gauges for its use
/// and its limit.
const MOVING_RESOURCES: [(&str, &str, &str); 10] = [
    ("HTTP connections", "roost_http_connections", "roost_http_connections_max"),
    ("ZooKeeper connections", "num_alive_connections", "roost_zk_connections_max"),
    ("etcd connections", "roost_etcd_connections", "roost_etcd_connections_max"),
    ("Consul connections", "roost_consul_connections", "roost_consul_connections_max"),
    ("Eureka connections", "roost_eureka_connections", "roost_eureka_connections_max"),
    ("Nacos connections", "roost_nacos_connections", "roost_nacos_connections_max"),
    ("xDS connections", "roost_xds_connections", "roost_xds_connections_max"),
    ("subscriptions", "roost_subscriptions", "roost_subscriptions_max"),
    ("watched paths", "roost_watched_paths", "roost_watched_paths_max"),
    ("file descriptors", "process_open_fds", "roost_client_fds_max"),
];

pub(super) fn examine(cluster: &Cluster<'_>) -> Option<Finding> {
    let shortages = MOVING_RESOURCES.iter().filter_map(|(name, used, max)| {
        let nodes = cluster
            .reported_facts()
            .filter_map(|(node, facts)| Some((node, facts.gauge(used)?, facts.gauge(max)?)));
        let (node, needed, room) = worst_failure(&nodes.collect::<Vec<_>>())?;
        Some((node, format!("{needed:.0} {name}, with room for {room:.0} without node {node}")))
    });

    let what = "the other nodes could not take over the clients of one that fails";
    let remedy = "give the nodes more memory or file descriptors, add a node, or raise \
         node.limits_memory_bytes (docs/operations/CAPACITY.md#connections-and-subscriptions)";
    let mut finding = about_nodes(Urgency::Warning, "takeover", what, shortages, remedy)?;
    finding.nodes.sort_unstable();
    finding.nodes.dedup();
    Some(finding)
}

/// Takes each node with its use and its limit. If the cluster depends on its largest node, returns
/// that node, the total use, and the room on the others.
fn worst_failure(nodes: &[(NodeId, f64, f64)]) -> Option<(NodeId, f64, f64)> {
    let (largest, ..) =
        nodes.iter().max_by(|a, b| a.2.total_cmp(&b.2).then(a.1.total_cmp(&b.1)))?;
    let needed: f64 = nodes.iter().map(|(_, used, _)| used).sum();
    let others = nodes.iter().filter(|(node, ..)| node != largest);
    let room: f64 = others.map(|(.., max)| max).sum();

    (nodes.len() > 1 && needed > room).then_some((*largest, needed, room))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clients_must_fit_without_the_largest_node() {
        let equal = |used| [1, 2, 3].map(|node| (node, used, 1_600.0));
        assert_eq!(worst_failure(&equal(1_000.0)), None);
        assert_eq!(worst_failure(&equal(1_120.0)), Some((3, 3_360.0, 3_200.0)));

        let unequal = [(1, 4_000.0, 16_000.0), (2, 0.0, 1_600.0), (3, 0.0, 1_600.0)];
        assert_eq!(worst_failure(&unequal), Some((1, 4_000.0, 3_200.0)));
        assert_eq!(worst_failure(&unequal[..1]), None, "a single node has no others");
    }
}
