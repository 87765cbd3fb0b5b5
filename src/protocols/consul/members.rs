//! The service `consul`, under which clients look up the registry's own nodes.

use std::sync::Arc;

use roost_core::registry::{CheckStatus, WEIGHT_DEFAULT};
use roost_core::types::parse_address;

use super::model::{CatalogEntry, Check, ConsulInstance, ConsulWeights};
use super::request::ConsulRequest;

const SERVICE: &str = "consul";

/// Returns whether `request` is for the service of this cluster's members.
pub(super) fn is_requested(request: &ConsulRequest) -> bool {
    request.namespace.is_empty() && request.path_param.eq_ignore_ascii_case(SERVICE)
}

/// Returns an entry for each member, with its HTTP address. Its peer address may be on a network
/// that clients cannot reach.
pub(super) async fn entries(request: &ConsulRequest) -> Vec<Arc<CatalogEntry>> {
    let node = &request.server.node;
    let unresponsive = node.cluster().unresponsive_members().await;

    let members = node.cluster().local_status().members.into_iter().map(|status| status.member);
    let entries = members.filter_map(|member| {
        let (address, port) = parse_address(&member.http_addr)?;
        let instance = ConsulInstance {
            service: SERVICE.to_owned(),
            id: SERVICE.to_owned(),
            node: format!("roost-{}", member.node),
            address,
            port: port?,
            weight: WEIGHT_DEFAULT,
            weights: ConsulWeights { passing: 1, warning: 1 },
            ..ConsulInstance::default()
        };

        let checks = vec![member_check(!unresponsive.contains(&member.node))];
        let indexes = CatalogEntry { create_index: 1, modify_index: 1, ..CatalogEntry::default() };
        Some(Arc::new(CatalogEntry { instance, checks, ..indexes }))
    });
    entries.collect()
}

fn member_check(responds: bool) -> Check {
    let (status, output) = if responds {
        (CheckStatus::Passing, "the node responds to the leader")
    } else {
        (CheckStatus::Critical, "the node does not respond to the leader")
    };

    Check {
        id: "serfHealth".to_owned(),
        name: "Serf Health Status".to_owned(),
        status,
        output: output.to_owned(),
        is_node_check: true,
        ..Check::default()
    }
}
