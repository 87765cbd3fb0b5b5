//! The copy of a named node that each of its instances carries.
//!
//! With the node's address and checks in the instance itself, the other protocols and linked sites
//! need to know nothing about nodes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use roost_core::registry::{CONSUL_NODE_KEY, CatalogNode, CheckedService, HealthCheck};
use roost_core::types::hash;

use super::catalog_definition::put_check;

/// What an instance that was registered through the catalog stores about its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeCopy {
    /// The node, without its checks.
    pub(super) node: CatalogNode,
    /// The IDs of those among the instance's checks that belong to the node.
    pub(super) check_ids: Vec<String>,
    /// Whether the instance was registered without an address, and so follows that of the node.
    pub(super) uses_node_address: bool,
}

impl NodeCopy {
    pub(super) fn from_metadata(metadata: &BTreeMap<String, String>) -> Option<NodeCopy> {
        serde_json::from_str(metadata.get(CONSUL_NODE_KEY)?).ok()
    }

    /// Reads the copy from the data of a registration.
    pub(super) fn from_registered_json(data: &Value) -> Option<NodeCopy> {
        serde_json::from_str(data["metadata"][CONSUL_NODE_KEY].as_str()?).ok()
    }

    /// Returns the value for the metadata key [`CONSUL_NODE_KEY`].
    pub(super) fn encode(&self) -> String {
        serde_json::to_string(self).expect("strings always encode")
    }

    /// Returns a hash of this copy and of the node's checks in `service`. It differs from
    /// [`NodeCopy::fingerprint_for`] a node if [`NodeCopy::update`] has something to change.
    pub(super) fn fingerprint(&self, service: &CheckedService) -> u64 {
        let checks = service.checks.get(..self.check_ids.len()).unwrap_or_default();
        hash_copy(&self.node, &self.check_ids, checks)
    }

    /// Returns the fingerprint of the copies that are up to date with `node`.
    pub(super) fn fingerprint_for(node: &CatalogNode) -> u64 {
        let check_ids: Vec<String> = node.checks.iter().map(|check| check.id.clone()).collect();
        hash_copy(&CatalogNode { checks: Vec::new(), ..node.clone() }, &check_ids, &node.checks)
    }

    /// Brings this copy, and the node's checks in `service`, up to date with `node`.
    pub(super) fn update(
        &mut self,
        node: &CatalogNode,
        service: &mut CheckedService,
    ) -> Result<(), String> {
        service.checks.retain(|check| !self.check_ids.contains(&check.id));

        // As in Consul, the node's checks come first.
        let own_checks = std::mem::replace(&mut service.checks, node.checks.clone());
        for check in &own_checks {
            put_check(&mut service.checks, check)?;
        }

        self.check_ids = node.checks.iter().map(|check| check.id.clone()).collect();
        self.node = CatalogNode { checks: Vec::new(), ..node.clone() };
        Ok(())
    }
}

fn hash_copy(node: &CatalogNode, check_ids: &[String], checks: &[HealthCheck]) -> u64 {
    hash(&(node, check_ids, checks))
}
