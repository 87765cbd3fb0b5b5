use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::znodes::encoded;
use super::{AclRule, Encoding, Mode, full_name};

/// A service that would lose its last instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct EmptiedService {
    /// The namespace of the service; empty for the default namespace.
    pub namespace: String,
    /// The name of the service.
    pub service: String,
    /// How many instances it has now, in all layouts.
    pub instances: u64,
}

/// A service that would lose living instances.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct HarmedService {
    /// The namespace of the service; empty for the default namespace.
    pub namespace: String,
    /// The name of the service.
    pub service: String,
    /// How many instances with traffic it would lose.
    pub instances: u64,
    /// The ids of the first of them.
    pub ids: Vec<String>,
    /// How many others get traffic.
    pub left: u64,
}

impl fmt::Display for HarmedService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HarmedService { namespace, service, instances, ids, left } = self;
        write!(f, "{} loses {}", full_name(namespace, service), ids.join(", "))?;
        match instances.saturating_sub(ids.len() as u64) {
            0 => {}
            more => write!(f, " and {more} more")?,
        }
        match left {
            0 => f.write_str(", and has no other instance with traffic"),
            left => write!(f, ", and keeps {left}"),
        }
    }
}

/// What a deletion, or the removal of a member, would take from services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Emptied {
    /// The services that would have no instance.
    pub services: Vec<EmptiedService>,
    /// The services that would lose living instances.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub harmed: Vec<HarmedService>,
    /// The state that was read.
    pub zxid: u64,
}

/// A znode that was deleted, with everything below it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Deletion {
    /// The transaction that ended it, which identifies it.
    pub deletion: u64,
    /// The time, in ms since 1970.
    pub at_ms: u64,
    /// The deepest path that contains all deleted znodes.
    pub path: String,
    /// How many znodes were deleted.
    pub znodes: u64,
    /// How many of them were instances.
    pub instances: u64,
    /// How many of them do not exist now.
    pub missing: u64,
    /// Whether the node has forgotten a part of it, which only a backup can restore.
    pub partial: bool,
    /// Who has deleted them.
    pub by: String,
    /// The reason that was given.
    pub reason: Option<String>,
}

/// What clients have deleted within the last hours.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Deletions {
    /// The deletions, the latest first.
    pub deletions: Vec<Deletion>,
    /// Since when this node knows all deletions, in ms since 1970.
    pub since_ms: u64,
    /// The state of the node that answered.
    pub zxid: u64,
}

/// What to restore: exactly one of `deletion` and `znodes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Undo {
    /// A deletion of `GET /v1/deletions`, or the transaction of a change in `GET /v1/history`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletion: Option<u64>,
    /// Znodes as they were, for example in a backup; at most 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub znodes: Option<Vec<FormerZnode>>,
    /// With `znodes`: the number of the next sequential child, by the path of its parent; at most
    /// 2000. A higher counter is never lowered.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub counters: BTreeMap<String, u32>,
    /// The reason, for the audit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Only show what would be restored.
    #[serde(default)]
    pub dry_run: bool,
}

/// A znode as it was before it was deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct FormerZnode {
    /// Its path.
    pub path: String,
    /// Its data. Without them, the znode gets null data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
    /// How `data` is written. Default: `utf8`.
    #[serde(default)]
    pub encoding: Encoding,
    /// Its access control list. Default: everything is allowed to everyone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acl: Vec<AclRule>,
    /// How long it exists. Default: `persistent`.
    #[serde(default)]
    pub mode: Mode,
    /// With the mode `ttl`: its time to live, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// With the mode `ephemeral`: the id of the session that it belonged to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
}

impl FormerZnode {
    /// Returns the same znode with these data.
    pub fn with_data(self, bytes: &[u8]) -> FormerZnode {
        let (data, encoding) = encoded(bytes);
        FormerZnode { data: Some(data.into_owned()), encoding, ..self }
    }
}

/// What was restored, or would be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Undone {
    /// The paths of the znodes. Znodes that exist again are left alone.
    pub restored: Vec<String>,
    /// Everything that was skipped or could not be restored, with the reason.
    pub refused: Vec<NotRestored>,
    /// Znodes that already existed, and whose sequence counter was raised to its former value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub counters: Vec<String>,
    /// Whether this was a dry run, which changes nothing.
    pub dry_run: bool,
    /// The last transaction; for a dry run, the state that was read.
    pub zxid: u64,
}

/// A znode that cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct NotRestored {
    /// Its path.
    pub path: String,
    /// The reason.
    pub message: String,
    /// True if data is still missing because of an error. False if the znode was skipped on
    /// purpose, as a released lock is.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
}
