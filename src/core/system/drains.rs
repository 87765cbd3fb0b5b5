//! Records of instances that are shutting down.

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use crate::types::{Owner, PathError, SessionId, ZnodePath, Zxid, is_below_keys};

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

/// The field of a registration that identifies one run of its provider. It stays the same when the
/// process opens another session, and changes when the process restarts.
pub const RUN_ID_FIELD: &str = "roost_run_id";

/// The field that marks a registration that a heartbeat has created. A restart of its provider may
/// look like just another heartbeat, so its drain ends at the deadline.
pub const BY_HEARTBEAT_FIELD: &str = "roost_by_heartbeat";

/// The field that marks a Nacos provider that needs no heartbeat to become healthy. Any other one
/// can mean a restart by registering as unhealthy, including one that an earlier version has
/// registered. The record of an overdue drain has the field too.
pub const STARTS_HEALTHY_FIELD: &str = "roost_starts_healthy";

/// The field that marks any other Nacos provider that has registered as unhealthy during a drain.
pub const WARMS_UP_AGAIN_FIELD: &str = "roost_warms_up_again";

/// Returns the run ID in the `data` of a registration.
pub fn read_run_id(data: &[u8]) -> Option<String> {
    let json: serde_json::Value = serde_json::from_slice(data).ok()?;
    json[RUN_ID_FIELD].as_str().map(str::to_owned)
}

/// The additional fields in the drain record of an instance that has a run ID.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct DrainedRun {
    /// The run that is drained, in whichever session it registers.
    pub run_id: String,
    /// Whether the provider has drained itself because it is about to exit. The record then need
    /// not outlive the deadline.
    pub is_exiting: bool,
}

impl DrainedRun {
    /// Reads the fields from the `data` of a drain record.
    pub fn read(data: &[u8]) -> Option<DrainedRun> {
        serde_json::from_slice(data).ok()
    }

    /// Encodes the record of `drain` with these fields.
    pub fn to_data(&self, drain: &Drain) -> Vec<u8> {
        let mut json = serde_json::json!(drain);
        json["run_id"] = self.run_id.as_str().into();
        json["is_exiting"] = self.is_exiting.into();
        json[LASTING_FIELD] = drain.is_overdue.into();
        json.to_string().into_bytes()
    }
}

/// The field of a drain record that holds a [`DrainedClient`].
const CLIENT_FIELD: &str = "client";

/// What a drain record knows about a ZooKeeper client, to tell its reconnects from its restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainedClient {
    /// The session's connection when the drain started, or when its deadline passed.
    pub connection: Owner,
    /// The fingerprint of a deleted registration that the client may restore without a restart.
    pub removed: Option<u64>,
    /// Whether the client itself has deleted its registration during the drain.
    #[serde(default)]
    pub has_deregistered: bool,
}

impl DrainedClient {
    /// Reads the client from the `data` of a drain record.
    pub fn read(data: &[u8]) -> Option<DrainedClient> {
        let json: serde_json::Value = serde_json::from_slice(data).ok()?;
        DrainedClient::deserialize(&json[CLIENT_FIELD]).ok()
    }

    /// Returns the `data` of a drain record with this client in it.
    pub fn add_to(self, data: &[u8]) -> Vec<u8> {
        let mut fields: serde_json::Map<_, _> = serde_json::from_slice(data).unwrap_or_default();
        fields.insert(CLIENT_FIELD.to_owned(), serde_json::json!(self));
        serde_json::Value::Object(fields).to_string().into_bytes()
    }
}

/// The field that marks the record of a drain whose target an operator has confirmed.
const CONFIRMED_FIELD: &str = "is_confirmed";
/// The field that marks the record of an overdue drain that lasts as long as its session.
const LASTING_FIELD: &str = "is_lasting";

/// Returns whether `field` is true in the record `data`.
fn has_flag(data: &[u8], field: &str) -> bool {
    serde_json::from_slice::<serde_json::Value>(data).is_ok_and(|json| json[field] == true)
}

impl Drain {
    /// Like [`Drain::to_data`], for a target that only counts as an instance because the operator
    /// has named it.
    pub fn to_confirmed_data(&self) -> Vec<u8> {
        self.to_data_with_flag(CONFIRMED_FIELD)
    }

    /// Returns whether `data` comes from [`Drain::to_confirmed_data`].
    ///
    /// Version 0.5 drained every znode with a matching address, including locks. Its records
    /// therefore do not prove that the operator meant the target.
    pub fn is_confirmed(data: &[u8]) -> bool {
        has_flag(data, CONFIRMED_FIELD)
    }

    /// Like [`Drain::to_data`], for an overdue drain whose session belongs to a single run of a
    /// process. Such a drain lasts until the session ends, even while nothing is registered.
    pub fn to_lasting_data(&self) -> Vec<u8> {
        self.to_data_with_flag(LASTING_FIELD)
    }

    /// Returns whether `data` comes from [`Drain::to_lasting_data`].
    pub fn is_lasting(data: &[u8]) -> bool {
        has_flag(data, LASTING_FIELD)
    }

    fn to_data_with_flag(&self, field: &str) -> Vec<u8> {
        let mut json = serde_json::json!(self);
        json[field] = true.into();
        json.to_string().into_bytes()
    }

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
        super::record_path(DRAINS, target)
    }

    /// Returns the path of the registration that the drain at `record` targets, or `None` if
    /// `record` is not a drain record.
    pub fn target_path(record: &ZnodePath) -> Option<ZnodePath> {
        let name = record.as_str().strip_prefix(DRAINS)?.strip_prefix('/')?;
        ZnodePath::parse(&percent_decode_str(name).decode_utf8().ok()?).ok()
    }
}
