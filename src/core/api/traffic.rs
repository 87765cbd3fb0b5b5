use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{EmptiedService, HarmedService};

/// A request to deregister instances. Specify exactly one of `providers`, `instance`, `session`,
/// `ip` and `selector`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = Deregister))]
pub struct Deregistration {
    /// Instances registered by the request's own session. They are removed atomically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub providers: Option<Vec<ProviderName>>,
    /// The path of a registration, or an instance ID to match in every service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// A session ID. Removes all of the session's registrations and closes the session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// An IP address, optionally with a port. Selects all registrations at that address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<String>,
    /// Selects all registrations whose metadata contains these key-value pairs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<BTreeMap<String, String>>,
    /// Restricts the selection to instances of these services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<Vec<String>>,
    /// Restricts the selection to registrations whose path matches this pattern. `*` matches one
    /// path segment, and a trailing `**` matches any number of segments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
    /// How long to block the removed instances from registering again, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub block_ms: Option<u64>,
    /// The reason to record in the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Report what would be removed, without removing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// Identifies an instance by service and ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct ProviderName {
    /// The service name.
    pub service: String,
    /// The instance ID.
    pub id: String,
    /// The service's namespace. Omit it for the default namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

/// The registrations that were removed or, in a dry run, would be removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Deregistered {
    /// The paths of the registrations.
    pub removed: Vec<String>,
    /// The znodes that block the removed instances from registering again.
    pub tombstones: Vec<String>,
    /// Whether the session was closed. If registrations were removed but the session is still open,
    /// it has more registrations than one request can remove. Repeat the request in that case.
    pub session_closed: bool,
    /// Whether this was a dry run, which changes nothing.
    pub dry_run: bool,
    /// The services that would lose their last instance. Only reported in a dry run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub emptied: Vec<EmptiedService>,
    /// The services that would lose live instances. Only reported in a dry run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub harmed: Vec<HarmedService>,
    /// The zxid of the removal or, in a dry run, of the state that was read.
    pub zxid: u64,
}

/// The progress of a drain, and the reasons why consumers may still call the instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct DrainReport {
    /// How many consumers have been notified.
    #[serde(flatten)]
    pub progress: super::Drained,
    /// Present while a framework's consumers may still call the instance because of a known delay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay: Option<DrainDelay>,
    /// The consumers that keep calling the instance, because a drain cannot reach them. They do not
    /// count as notified.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<UnreachableConsumer>,
    /// Further reasons why the instance may still get calls, which waiting cannot rule out. For
    /// example, some consumers poll, and never confirm a drain.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub caveats: Vec<String>,
}

/// The time that a framework's consumers need to act on a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct DrainDelay {
    /// What the drain is waiting for.
    pub cause: String,
    /// How much longer to keep the instance running, in ms. This may end after the deadline.
    pub remaining_ms: u64,
}

/// A consumer that a drain cannot reach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct UnreachableConsumer {
    /// The consumer's application or session.
    pub consumer: String,
    /// Why the consumer cannot be reached, and which setting would help.
    pub message: String,
}

/// A request to drain several instances. Specify exactly one of `instances`, `ip` and `selector`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct DrainMany {
    /// The paths of the registrations to drain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instances: Option<Vec<String>>,
    /// An IP address, optionally with a port. Selects all registrations at that address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<String>,
    /// Selects all registrations whose metadata contains these key-value pairs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<BTreeMap<String, String>>,
    /// Restricts `ip` or `selector` to instances of these services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<Vec<String>>,
    /// Restricts `ip` or `selector` to registrations whose path matches this pattern.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
    /// When to remove the instances, in ms from now. Default: 30000.
    #[serde(default = "super::services::deadline_default")]
    pub deadline_ms: u64,
    /// The reason for the drain, shown to operators.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Report what would be drained, without draining anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// The instances that are now draining or, in a dry run, would be drained.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct DrainedMany {
    /// The paths of the instances' registrations.
    pub instances: Vec<String>,
    /// The selected instances that cannot be drained.
    pub refused: Vec<NotDrained>,
    /// The services that are left without any instance that receives traffic.
    pub unserved: Vec<String>,
    /// Whether this was a dry run, which changes nothing.
    pub dry_run: bool,
    /// The zxid at which the last drain started or, in a dry run, of the state that was read.
    pub zxid: u64,
}

/// An instance that cannot be drained.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct NotDrained {
    /// The path of the instance's registration, or of its folder if the caller may not read it.
    pub path: String,
    /// The reason that the instance cannot be drained.
    pub message: String,
}
