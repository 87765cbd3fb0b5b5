//! The named nodes of Consul's catalog, which clients register for external services.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::checks::HealthCheck;
use crate::types::{PathError, ZnodePath, escape_name};

/// The parent znode of the records of all named nodes.
pub const CONSUL_NODES: &str = "/consul/nodes";

/// The metadata key under which an instance has a copy of its named node.
pub const CONSUL_NODE_KEY: &str = "consul.node";

/// A node in Consul's catalog. Its record stores it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct CatalogNode {
    /// The name, in the spelling with which it was first registered.
    pub name: String,
    /// The ID that the client chose, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The host name or IP address, which is the default for the node's instances.
    pub address: String,
    /// Additional addresses, keyed by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tagged_addresses: BTreeMap<String, String>,
    /// The node's metadata.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub meta: BTreeMap<String, String>,
    /// The checks that apply to all of the node's instances.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<HealthCheck>,
}

impl CatalogNode {
    /// Returns the path of the record of the node `name`. Node names are case-insensitive.
    pub fn record_path(name: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(CONSUL_NODES)?.child(&escape_name(&name.to_lowercase()).to_string())
    }
}
