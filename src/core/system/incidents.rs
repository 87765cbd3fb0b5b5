//! Records of incidents, and operators' remarks on incidents and services.

use serde::{Deserialize, Serialize};

use crate::types::{PathError, ZnodePath, escape_name};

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
    /// incident `id`. A gap longer than `pause_ms` starts a new incident.
    pub fn has(&self, id: &str, kind: &str, (from_ms, to_ms): (u64, u64), pause_ms: u64) -> bool {
        id.ends_with(kind)
            && IncidentRecord::start_ms(id) <= to_ms
            && from_ms <= self.to_ms.saturating_add(pause_ms)
    }
}
