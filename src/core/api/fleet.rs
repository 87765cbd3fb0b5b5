use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The overall health of a service.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Condition {
    /// No instance is known to be serving: all have expired or were removed by operators, all are
    /// unresponsive or failing their probes, or none receives traffic.
    Down,
    /// Some instances are unresponsive, are failing their probes, have a check that reports a
    /// warning, or expired within the last hour and have not come back.
    Degraded,
    /// The service has no known problems.
    Ok,
    /// The service has no instances, and has lost none. It may have entries that cannot be parsed.
    #[default]
    Empty,
}

/// The cause of a problem with instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Cause {
    /// The processes exited without deregistering.
    Died,
    /// The instances stopped sending heartbeats. Their sessions have expired or are held by removal
    /// protection.
    Silent,
    /// The instances are failing their health probes or checks.
    Unhealthy,
    /// Someone removed the instances, or they deregistered while clients were still subscribed to
    /// the service.
    Removed,
    /// The instances are registered but receive no traffic.
    Unserved,
    /// The instances deregistered themselves, and no client depends on them.
    Left,
}

/// Who overrode or drained an instance, and why.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct EffectReason {
    /// The name of the override. Null for a drain.
    pub policy: Option<String>,
    /// Who made the change.
    pub set_by: Option<String>,
    /// The reason given for the change.
    pub reason: Option<String>,
    /// When the override expires or the drained instance is removed, in ms since the Unix epoch.
    /// Null for an override that never expires.
    pub ends_at_ms: Option<u64>,
}

/// An action that an operator can take in response to an incident.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct IncidentAction {
    /// A short label for the action.
    pub label: String,
    /// One sentence that explains when to take the action.
    pub about: String,
    /// The command that performs the action. Replace the reason in it with your own.
    pub command: String,
    /// The equivalent HTTP requests, to be sent in order. Add your `reason` to `json` if it is
    /// present, otherwise to `params`.
    pub requests: Vec<ActionRequest>,
    /// The permission that the action requires.
    pub right: String,
    /// The paths or patterns on which the permission is required.
    pub at: Vec<String>,
}

/// An HTTP request that performs an action.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct ActionRequest {
    /// The HTTP method.
    pub method: String,
    /// The URL path.
    pub path: String,
    /// The query parameters, for a request without a body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub params: Option<BTreeMap<String, String>>,
    /// The JSON request body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub json: Option<Value>,
}

/// Instance counts for a service. Each instance is counted once, even if it is registered in
/// several layouts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct ServiceInstances {
    /// Instances that receive traffic and have no known problem.
    pub up: u64,
    /// Unresponsive instances that are held by removal protection.
    pub suspect: u64,
    /// Instances that are failing their health probes or checks.
    pub unhealthy: u64,
    /// Instances that are starting or draining.
    pub moving: u64,
    /// Instances that are out of service or have a weight of 0.
    pub out: u64,
    /// Counts by version, taken from the `version` metadata key or else from the version in the
    /// registration.
    pub versions: BTreeMap<String, VersionShare>,
}

/// Counts for the instances of a service that share a label value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct LabelShare {
    /// Registered instances that have no known problem.
    pub healthy: u64,
    /// Instances that have expired, are unresponsive, or are failing their probes.
    pub troubled: u64,
}

/// Counts for the instances that run one version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct VersionShare {
    /// The number of instances.
    pub instances: u64,
    /// The total weight of the instances that receive traffic.
    pub weight: u64,
}
