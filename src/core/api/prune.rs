use serde::{Deserialize, Serialize};

/// A request to remove empty services and namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Prune {
    /// The reason to record in the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Report what would be removed, without removing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// The result of removing empty services and namespaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Pruned {
    /// The paths of the removed services and namespaces.
    pub removed: Vec<String>,
    /// Whether this was a dry run, which removed nothing.
    pub dry_run: bool,
    /// The zxid of the responding node's state.
    pub zxid: u64,
}
