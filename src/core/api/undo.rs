use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::znodes::encode_data;
use super::{AclRule, Encoding, Mode, full_name};

/// A service that would lose its last instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct EmptiedService {
    /// The service's namespace. Empty for the default namespace.
    pub namespace: String,
    /// The service name.
    pub service: String,
    /// The service's current number of instances, across all layouts.
    pub instances: u64,
}

/// A service that would lose live instances.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct HarmedService {
    /// The service's namespace. Empty for the default namespace.
    pub namespace: String,
    /// The service name.
    pub service: String,
    /// The number of instances that receive traffic and would be removed.
    pub instances: u64,
    /// The IDs of the first few of those instances. Empty if the client may not read them.
    pub ids: Vec<String>,
    /// The number of remaining instances that receive traffic.
    pub left: u64,
}

impl fmt::Display for HarmedService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HarmedService { namespace, service, instances, ids, left } = self;
        write!(f, "{} would lose {}", full_name(namespace, service), ids.join(", "))?;

        let unlisted = instances.saturating_sub(ids.len() as u64);
        if ids.is_empty() {
            write!(f, "{unlisted} of its instances")?;
        } else if unlisted > 0 {
            write!(f, " and {unlisted} more")?;
        }

        match left {
            0 => f.write_str(", leaving no instance to receive traffic"),
            left => write!(f, ", leaving {left}"),
        }
    }
}

/// How services would be affected by a deletion or by the removal of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Emptied {
    /// The services that would be left without instances.
    pub services: Vec<EmptiedService>,
    /// The services that would lose live instances.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub harmed: Vec<HarmedService>,
    /// The zxid of the state that was read.
    pub zxid: u64,
}

/// The deletion of a znode and its descendants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Deletion {
    /// The zxid that completed the deletion. It serves as the deletion's ID.
    pub deletion: u64,
    /// When the deletion happened, in ms since the Unix epoch.
    pub at_ms: u64,
    /// The closest common ancestor of the deleted znodes.
    pub path: String,
    /// The number of deleted znodes.
    pub znodes: u64,
    /// The number of deleted znodes that were instances.
    pub instances: u64,
    /// The number of deleted znodes that have not been recreated.
    pub missing: u64,
    /// Whether the node no longer retains part of the deletion. That part can only be restored from
    /// a backup.
    pub partial: bool,
    /// Who deleted the znodes.
    pub by: String,
    /// The reason given for the deletion.
    pub reason: Option<String>,
}

/// The deletions that clients have made in the last few hours.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Deletions {
    /// The deletions, most recent first.
    pub deletions: Vec<Deletion>,
    /// The time since which this node has a complete record of deletions, in ms since the Unix
    /// epoch.
    pub since_ms: u64,
    /// The zxid of the responding node's state.
    pub zxid: u64,
}

/// A request to restore znodes. Specify exactly one of `deletion` and `znodes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Undo {
    /// A deletion ID from `GET /v1/deletions`, or the zxid of a change from `GET /v1/edits` or
    /// `GET /v1/history`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletion: Option<u64>,
    /// Up to 50,000 znodes to restore, for example from a backup. A node before version 0.7.0
    /// accepts 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub znodes: Option<Vec<FormerZnode>>,
    /// The next sequence number for sequential children, keyed by parent path. Used with `znodes`,
    /// and limited to twice as many entries. A counter that is already higher is never lowered.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub counters: BTreeMap<String, u32>,
    /// The reason to record in the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Report what would be restored, without restoring anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// The state of a znode before it was deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct FormerZnode {
    /// The znode's path.
    pub path: String,
    /// The znode's data. If omitted, the znode has null data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
    /// The encoding of `data`. Default: `utf8`.
    #[serde(default)]
    pub encoding: Encoding,
    /// The znode's ACL. By default, everyone has all permissions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acl: Vec<AclRule>,
    /// The znode's lifetime. Default: `persistent`.
    #[serde(default)]
    pub mode: Mode,
    /// The time to live in ms, for the mode `ttl`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The ID of the session that owned the znode, for the mode `ephemeral`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
}

impl FormerZnode {
    /// Sets the znode's data, choosing a suitable encoding.
    pub fn with_data(self, bytes: &[u8]) -> FormerZnode {
        let (data, encoding) = encode_data(bytes);
        FormerZnode { data: Some(data.into_owned()), encoding, ..self }
    }
}

/// The znodes that were restored or, in a dry run, would be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Undone {
    /// The paths of the restored znodes. Znodes that have been recreated since the deletion are not
    /// touched.
    pub restored: Vec<String>,
    /// The znodes that were skipped or could not be restored, each with the reason.
    pub refused: Vec<NotRestored>,
    /// Existing znodes whose sequence counter was raised to its former value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub counters: Vec<String>,
    /// Whether this was a dry run, which changes nothing.
    pub dry_run: bool,
    /// The zxid of the last write or, in a dry run, of the state that was read.
    pub zxid: u64,
}

/// A znode that cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct NotRestored {
    /// The znode's path.
    pub path: String,
    /// The reason that the znode was not restored.
    pub message: String,
    /// True if data is still missing because of an error. False if the znode was skipped on
    /// purpose, for example because it is a released lock.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
}
