//! The record of the last backup.

use serde::{Deserialize, Serialize};

/// The znode that records the last backup of the cluster.
pub const BACKUP: &str = "/roost/backup";

/// The last complete backup of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// When the backup was recorded, in ms since the Unix epoch, according to the node that
    /// recorded it.
    pub at_ms: u64,
    /// The last transaction in the backup.
    pub zxid: u64,
    /// Whether secrets were omitted, in which case users and sessions cannot be restored from the
    /// backup.
    #[serde(default)]
    pub plain: bool,
}
