//! System records that control traffic to instances, such as blocks, drains and the effects of
//! overrides.
//!
//! The records are znodes under `/roost/`, so they are replicated. The tree calls the functions in
//! this module while it applies transactions, so they must be pure and must not use floating-point
//! numbers.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::policy::Pattern;
pub use crate::policy::pointer_to;
use crate::registry::HealthRecord;
use crate::types::{PathError, SessionId, ZnodePath, Zxid, escape_name, is_below_keys};

/// Implements JSON encoding and decoding for each of the given record types.
macro_rules! notes {
    ($($note:ty),+) => {
        $(impl $note {
            /// Decodes a record from the data of its znode. Returns `None` if the data is invalid.
            pub fn read(data: &[u8]) -> Option<$note> {
                serde_json::from_slice(data).ok()
            }

            /// Encodes the record as the data of its znode.
            pub fn to_data(&self) -> Vec<u8> {
                serde_json::to_vec(self).expect("JSON, texts and numbers always encode")
            }
        })+
    };
}

notes!(Drain, Effect, HealthRecord, IncidentRecord, LastBackup, Loss, Remark, Suspect);

/// Returns whether `path` belongs to a record that the registry creates automatically. Losing a
/// rack can produce thousands of them.
pub fn is_automatic_record(path: &str) -> bool {
    [EFFECTS, INCIDENTS, LOSSES, SUSPECTS].iter().any(|folder| path.starts_with(folder))
}

/// The parent znode of all tombstones.
pub const TOMBSTONES: &str = "/roost/tombstones";

/// Blocks registrations for as long as its znode exists.
///
/// All matching criteria are encoded in the name of the znode, so the tree can look up a tombstone
/// without parsing any data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tombstone {
    /// Blocks the znode at this path.
    Path(ZnodePath),
    /// Blocks registrations of an address, and registrations made by clients connecting from that
    /// address.
    Address {
        /// The address in canonical form.
        host: String,
        /// If set, only registrations of this port are blocked, regardless of the client's own
        /// address.
        port: Option<u16>,
        /// The paths to which the block applies.
        scope: Pattern,
    },
}

impl Tombstone {
    /// Returns the path of the tombstone's znode. Fails if the path would be too long.
    pub fn path(&self) -> Result<ZnodePath, PathError> {
        let path = match self {
            Tombstone::Path(path) => {
                format!("{TOMBSTONES}/path={}", escape_name(path.as_str()))
            }
            Tombstone::Address { host, port, scope } => {
                let prefix = address_prefix(host, *port);
                format!("{prefix}{}", escape_name(scope.as_str()))
            }
        };
        ZnodePath::parse(&path)
    }
}

/// Returns the path prefix shared by all tombstones for an address. The encoded scope follows the
/// prefix.
pub fn address_prefix(host: &str, port: Option<u16>) -> String {
    let host = escape_name(host);
    match port {
        Some(port) => format!("{TOMBSTONES}/ip={host}:{port}@"),
        None => format!("{TOMBSTONES}/ip={host}@"),
    }
}

/// Parses the scope of an address tombstone from `rest`, the part of its path after the prefix.
/// Returns `None` if the scope is invalid.
pub fn parse_scope(rest: &str) -> Option<Pattern> {
    Pattern::parse(&percent_decode_str(rest).decode_utf8().ok()?).ok()
}

/// Returns the pattern that the tombstone at `path` blocks, as encoded in its name. Returns `None`
/// if `path` is not a tombstone.
pub fn tombstone_scope(path: &str) -> Option<Pattern> {
    let name = path.strip_prefix(TOMBSTONES)?.strip_prefix('/')?;
    let scope =
        name.strip_prefix("path=").or_else(|| Some(name.strip_prefix("ip=")?.split_once('@')?.1));
    parse_scope(scope?)
}

/// The parent znode of drain records, each named after the path of a registration.
///
/// A drain record is a TTL znode. When it expires, the registration is removed.
pub const DRAINS: &str = "/roost/drains";

/// Marks an instance as shutting down. While the record exists, the instance is listed as draining
/// and has no weight.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// The zxid at which the drained registration was created.
    pub czxid: u64,
    /// The session that owns the registration. Empty if there is none, or if version 0.1 wrote the
    /// record. The drain carries over if this session registers the same Dubbo provider under
    /// another URL.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub session: String,
    /// Who started the drain. For display only.
    pub set_by: String,
    /// Why the drain was started. For display only.
    pub reason: String,
    /// When the registration will be removed, in ms since the Unix epoch. For display only: the
    /// record's TTL determines the actual deadline.
    pub expires_at_ms: u64,
    /// Whether the deadline has passed and the registration has been removed. The record is then
    /// kept to catch clients that re-register as soon as they notice the removal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_overdue: bool,
}

impl Drain {
    /// Returns whether the drain applies to the znode at `path`, which was created at `czxid` and
    /// belongs to `owner`.
    ///
    /// A drain targets a single registration. A restarted instance has a different session or
    /// lease, so it is not affected, even though an etcd put reuses its predecessor's znode.
    pub fn applies_to(&self, path: &ZnodePath, czxid: Zxid, owner: Option<SessionId>) -> bool {
        let is_same_znode = czxid.0 == self.czxid;
        let is_key = is_below_keys(path.as_str());

        match self.session.parse::<SessionId>() {
            Ok(session) => owner == Some(session) && (is_same_znode || is_key || self.is_overdue),
            Err(_) => is_same_znode && (owner.is_none() || !is_key),
        }
    }

    /// Returns the name under which the drain appears among overrides. It cannot collide with a
    /// policy name.
    pub fn name(&self) -> String {
        format!("drain/{}", self.czxid)
    }

    /// Returns the path of the drain record for the registration at `target`. Fails if the path
    /// would be too long.
    pub fn record_path(target: &ZnodePath) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(&format!("{DRAINS}/{}", escape_name(target.as_str())))
    }

    /// Returns the path of the registration that the drain at `record` targets, or `None` if
    /// `record` is not a drain record.
    pub fn target_path(record: &ZnodePath) -> Option<ZnodePath> {
        let name = record.as_str().strip_prefix(DRAINS)?.strip_prefix('/')?;
        ZnodePath::parse(&percent_decode_str(name).decode_utf8().ok()?).ok()
    }
}

/// The parent znode of the records that track the effects of overrides, each named after the path
/// of the affected znode.
pub const EFFECTS: &str = "/roost/effects";

/// The effect that overrides have had on a znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Effect {
    /// An override created the znode.
    Made {
        /// The name of the override.
        policy: String,
        /// The zxid at which the override was last set. Setting it again counts as a new override.
        set_at: u64,
    },
    /// Overrides changed values in the znode's data.
    Patched(Patched),
}

/// The values that overrides have changed in an instance's data, keyed by JSON pointer (RFC 6901).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patched {
    /// The overridden values, as consumers currently see them.
    pub shown: BTreeMap<String, Value>,
    /// The values that the instance registered, or null where it had none.
    pub before: BTreeMap<String, Value>,
    /// The name of the override that determines each value.
    #[serde(default)]
    pub by: BTreeMap<String, String>,
}

impl Patched {
    /// Restores the instance's original values in `json`.
    ///
    /// A value that differs from the overridden one has been written in the meantime and is left
    /// unchanged.
    pub fn restore(&self, json: &mut Value) {
        for (pointer, original) in &self.before {
            if json.pointer(pointer) == self.shown.get(pointer) {
                set_at_pointer(json, pointer, original.clone());
            }
        }
    }
}

/// Sets the value at a JSON pointer, creating missing parent objects. A null `value` removes the
/// field.
pub fn set_at_pointer(json: &mut Value, pointer: &str, value: Value) {
    let Some((parent, key)) = pointer.rsplit_once('/') else { return };

    let mut current = json;
    for element in parent.split('/').skip(1) {
        let Value::Object(fields) = current else { return };
        current = fields.entry(element).or_insert_with(|| Value::Object(Map::new()));
    }
    let Value::Object(fields) = current else { return };

    let key = key.replace("~1", "/").replace("~0", "~");
    if value.is_null() {
        fields.remove(&key);
    } else {
        fields.insert(key, value);
    }
}

impl Effect {
    /// Returns the path of the effect record for the znode at `target`. Fails if the path would be
    /// too long.
    pub fn record_path(target: &ZnodePath) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(&format!("{EFFECTS}/{}", escape_name(target.as_str())))
    }

    /// Returns the path of the znode that the effect at `record` describes.
    pub fn target_path(record: &ZnodePath) -> Option<ZnodePath> {
        ZnodePath::parse(&percent_decode_str(record.name()).decode_utf8().ok()?).ok()
    }
}

/// The parent znode of the records for held sessions, each named after its session.
pub const SUSPECTS: &str = "/roost/suspects";
/// The parent znode of the records that count expired providers, grouped by the path of each
/// service's provider list.
pub const LOSSES: &str = "/roost/losses";

/// An unresponsive session that is being held because a service would otherwise lose too many
/// providers simultaneously. Times are in ms on the cluster clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspect {
    /// When the hold started.
    pub since_cluster_ms: u64,
    /// The latest time at which the session expires.
    pub hold_until_cluster_ms: u64,
    /// The provider list paths of the services that would lose too many providers.
    pub services: Vec<String>,
    /// The removal policy of the first service in `services`.
    pub policy: String,
    /// Whether the session is held because its address responds to probes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub answers: bool,
}

impl Suspect {
    /// Returns the path of the record for `session`.
    pub fn record_path(session: SessionId) -> ZnodePath {
        ZnodePath::parse(&format!("{SUSPECTS}/{session}")).expect("hex digits are a name")
    }

    /// Returns the session that the suspect at `record` describes, or `None` if `record` is not a
    /// suspect record.
    pub fn session_from_path(record: &ZnodePath) -> Option<SessionId> {
        let session = record.name().parse().ok()?;
        // Each session has exactly one record, named after the canonical form of its ID.
        (Suspect::record_path(session) == *record).then_some(session)
    }

    /// Returns a human-readable reason for holding a session. `answers` is whether its address
    /// responds to probes.
    pub fn reason(answers: bool) -> &'static str {
        if answers {
            "it stopped sending heartbeats, but its port still responds"
        } else {
            "too many instances of the service stopped sending heartbeats at once"
        }
    }
}

/// Counts the providers of a service that expired within one second of the cluster clock. The
/// record is deleted once it falls out of the removal policy's window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The number of expired providers.
    pub lost: u64,
}

impl Loss {
    /// Returns the parent znode of the loss records for `service`. Fails if the path would be too
    /// long.
    pub fn parent_path(service: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(&format!("{LOSSES}/{}", escape_name(service)))
    }

    /// Returns the path of the record that counts the losses of `service` during the second that
    /// contains `at_ms`.
    pub fn record_path(service: &str, at_ms: u64) -> Result<ZnodePath, PathError> {
        Loss::parent_path(service)?.child(&(at_ms / 1000).to_string())
    }

    /// Returns the path of the provider list whose loss records are stored under `parent`.
    pub fn service_from_path(parent: &ZnodePath) -> Option<ZnodePath> {
        ZnodePath::parse(&percent_decode_str(parent.name()).decode_utf8().ok()?).ok()
    }
}

/// The parent znode of incident acknowledgements, each named after the incident's ID.
const ACKNOWLEDGED: &str = "/roost/acknowledged";
/// The parent znode of incident records, each named after the incident's ID.
pub const INCIDENTS: &str = "/roost/incidents";
/// The parent znode of the records that mark services as retired.
pub const RETIRED: &str = "/roost/retired";

/// An operator's comment on an incident or a service. Only the registry writes these records, on
/// behalf of users with the `steer` permission for the service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remark {
    /// The path of one of the affected instances.
    pub at: String,
    /// Who made the remark.
    pub set_by: String,
    /// The message for other operators.
    pub reason: String,
}

impl Remark {
    /// Returns the path of the acknowledgement for incident `id`. Fails if `id` is not a valid
    /// znode name.
    pub fn incident_path(id: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(ACKNOWLEDGED)?.child(id)
    }

    /// Returns the path of the record that retires a service. Fails if the path would be too long.
    pub fn service_path(namespace: &str, name: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(&format!("{RETIRED}/{}", escape_name(&format!("{namespace}/{name}"))))
    }
}

/// The state that the leader persists for an incident.
///
/// An incident ID, such as `1766500000000-5f1c2a3b`, consists of the time of the first problem (in
/// ms since the Unix epoch) and the incident's kind, which identifies its cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentRecord {
    /// When the most recent problem started, in ms since the Unix epoch.
    pub to_ms: u64,
    /// The notification that was sent when the incident started.
    pub told: Option<String>,
    /// Whether a notification has reported that services are down.
    #[serde(default)]
    pub is_critical: bool,
}

impl IncidentRecord {
    /// Returns the path of the record for incident `id`. Fails if `id` is not a valid znode name.
    pub fn path(id: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(INCIDENTS)?.child(id)
    }

    /// Returns the start time of incident `id`, in ms since the Unix epoch.
    pub fn start_ms(id: &str) -> u64 {
        id.split('-').next().and_then(|ms| ms.parse().ok()).unwrap_or(0)
    }

    /// Returns whether problems of `kind` that started between `start_ms` and `to_ms` belong to
    /// incident `id`. A gap longer than `backoff_ms` starts a new incident.
    pub fn has(&self, id: &str, kind: &str, (from_ms, to_ms): (u64, u64), pause_ms: u64) -> bool {
        id.ends_with(kind)
            && IncidentRecord::start_ms(id) <= to_ms
            && from_ms <= self.to_ms.saturating_add(pause_ms)
    }
}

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

// Deprecated names from version 0.5 and earlier.

#[doc(hidden)]
pub use self::IncidentRecord as IncidentNote;
#[doc(hidden)]
pub use self::is_automatic_record as is_note;
#[doc(hidden)]
pub use self::parse_scope as scope_of;
#[doc(hidden)]
pub use self::set_at_pointer as put_at;
impl Drain {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_path`")]
    pub fn note_of(target: &ZnodePath) -> Result<ZnodePath, PathError> {
        Self::record_path(target)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `target_path`")]
    pub fn target_of(record: &ZnodePath) -> Option<ZnodePath> {
        Self::target_path(record)
    }
}

impl Effect {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_path`")]
    pub fn note_of(target: &ZnodePath) -> Result<ZnodePath, PathError> {
        Self::record_path(target)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `target_path`")]
    pub fn target_of(record: &ZnodePath) -> Option<ZnodePath> {
        Self::target_path(record)
    }
}

impl Suspect {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_path`")]
    pub fn note_of(session: SessionId) -> ZnodePath {
        Self::record_path(session)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `session_from_path`")]
    pub fn session_of(record: &ZnodePath) -> Option<SessionId> {
        Self::session_from_path(record)
    }
}

impl Loss {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `parent_path`")]
    pub fn notes_of(service: &str) -> Result<ZnodePath, PathError> {
        Self::parent_path(service)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_path`")]
    pub fn note_of(service: &str, at_ms: u64) -> Result<ZnodePath, PathError> {
        Self::record_path(service, at_ms)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `service_from_path`")]
    pub fn service_of(parent: &ZnodePath) -> Option<ZnodePath> {
        Self::service_from_path(parent)
    }
}

impl Remark {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `incident_path`")]
    pub fn on_incident(id: &str) -> Result<ZnodePath, PathError> {
        Self::incident_path(id)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `service_path`")]
    pub fn on_service(namespace: &str, name: &str) -> Result<ZnodePath, PathError> {
        Self::service_path(namespace, name)
    }
}

impl IncidentRecord {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `start_ms`")]
    pub fn from_ms(id: &str) -> u64 {
        Self::start_ms(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstone_name_encodes_all_matching_criteria() {
        let by_path = Tombstone::Path(ZnodePath::parse("/dubbo/a/providers/x%3A").unwrap());
        let path = by_path.path().unwrap();
        assert_eq!(path.as_str(), "/roost/tombstones/path=%2Fdubbo%2Fa%2Fproviders%2Fx%253A");
        let blocked = tombstone_scope(path.as_str()).unwrap();
        assert_eq!(blocked.as_str(), "/dubbo/a/providers/x%3A");

        let scope = Pattern::parse("/dubbo/**").unwrap();
        let by_address =
            Tombstone::Address { host: "::1".to_owned(), port: Some(80), scope: scope.clone() };
        let path = by_address.path().unwrap();
        let rest = path.as_str().strip_prefix(&address_prefix("::1", Some(80))).unwrap();
        assert_eq!(parse_scope(rest), Some(scope.clone()));
        assert_eq!(tombstone_scope(path.as_str()), Some(scope));
        assert_eq!(parse_scope("nonsense"), None);
    }

    #[test]
    fn record_paths_and_data_round_trip() {
        let session = SessionId(0x0100_0000_0000_0007);
        let record = Suspect::record_path(session);
        assert_eq!(record.as_str(), "/roost/suspects/0x0100000000000007");
        assert_eq!(Suspect::session_from_path(&record), Some(session));
        for other in ["/roost/suspects/0x7", "/roost/suspects/x", "/a/0x0100000000000007"] {
            assert_eq!(
                Suspect::session_from_path(&ZnodePath::parse(other).unwrap()),
                None,
                "{other}"
            );
        }

        let parent = Loss::parent_path("/services/a%2f/providers").unwrap();
        assert_eq!(Loss::service_from_path(&parent).unwrap().as_str(), "/services/a%2f/providers");

        assert_eq!(Loss::read(&Loss { lost: 3 }.to_data()), Some(Loss { lost: 3 }));
        assert!(Loss::read(b"3").is_none() && Suspect::read(b"{}").is_none());
    }
}
