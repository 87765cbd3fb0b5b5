use core::net::SocketAddr;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Endpoint, InstanceCheck, describes_instance};

/// Returns the display name of a service, prefixed with its namespace unless that is empty.
pub fn full_name(namespace: &str, service: &str) -> String {
    if namespace.is_empty() { service.to_owned() } else { format!("{namespace}/{service}") }
}

/// An entry in the list of services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = ServiceSummaryBase))]
pub struct ServiceSummary {
    /// The service name.
    pub name: String,
    /// The number of registered instances, excluding those that the caller may not list.
    pub providers: u64,
    /// The number of registered consumers, excluding those that the caller may not list.
    pub consumers: u64,
}

/// A page of services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Services {
    /// The services, sorted by name.
    pub services: Vec<ServiceSummary>,
    /// The value to pass as `after` to fetch the next page. Absent if there are no more pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The zxid at which the last page was read.
    pub zxid: u64,
}

describes_instance! {
/// An instance to register.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Registration {
    /// The service name. Optional if the URL or the method call specifies it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The service's namespace. Optional if the URL or the client specifies it, or for the default
    /// namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The instance ID, unique within the service. Default: `host:port`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The host name or IP address at which consumers reach the instance, without a port.
    pub host: String,
    /// The port, from 1 to 65535.
    pub port: u16,
    /// The instance's share of traffic relative to the other instances. A weight of 0 means no
    /// traffic. Default: 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
    /// Arbitrary key-value data for consumers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// `up` (default), `starting`, `draining` or `out_of_service`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
    /// The token of the session that registered this instance before a restart. The new
    /// registration replaces the old one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takes_over: Option<String>,
    /// Fields that this version does not recognize. A node accepts them only while another member
    /// runs a newer version, and stores them for that member. Clients never set this field.
    #[doc(hidden)]
    #[serde(default, skip_serializing)]
    #[cfg_attr(feature = "server", schema(ignore))]
    pub more: Map<String, Value>,
}
}

impl Registration {
    /// Creates a registration for the given address. The other fields start with their defaults.
    pub fn new(host: impl Into<String>, port: u16) -> Registration {
        Registration { host: host.into(), port, ..Registration::default() }
    }
}

impl From<SocketAddr> for Registration {
    fn from(addr: SocketAddr) -> Registration {
        Registration::new(addr.ip().to_string(), addr.port())
    }
}

/// The result of registering an instance or a consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Registered {
    /// The service name.
    pub name: String,
    /// The ID of the instance or consumer.
    pub id: String,
    /// The path of the registration's znode.
    pub path: String,
    /// The zxid that created the registration. A different value indicates a different
    /// registration, even if the ID and address are the same.
    #[serde(default)]
    pub incarnation: u64,
    /// The zxid of this write.
    pub zxid: u64,
}

/// The versions of several services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Versions {
    /// The version of each service, keyed by name. Services that do not exist are omitted.
    pub versions: BTreeMap<String, ServiceVersion>,
    /// The services that the caller may not watch, each with the reason.
    #[serde(default)]
    pub refused: BTreeMap<String, String>,
    /// The zxid of the state that was read.
    pub zxid: u64,
}

/// The version of a service's instance list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct ServiceVersion {
    /// The zxid of the most recent change.
    pub revision: u64,
    /// The checksum of the list, as 16 hex digits. Identical lists have the same checksum.
    pub sign: String,
}

/// A request to drain an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Drain {
    /// When to remove the instance, in ms from now. Default: 30000.
    #[serde(default = "deadline_default")]
    pub deadline_ms: u64,
    /// When to respond: `all_subscribers` (default) waits until all subscribers have been notified
    /// and their framework's known delay is over, and `none` responds immediately.
    #[serde(default = "wait_default")]
    pub wait: String,
    /// How long to wait for subscribers, in ms. Default: until the deadline. Maximum: 60000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
    /// The reason for the drain, shown to operators.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

pub(super) fn deadline_default() -> u64 {
    30_000
}

fn wait_default() -> String {
    "all_subscribers".to_owned()
}

/// The progress of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Drained {
    /// The path of the draining registration.
    pub path: String,
    /// The number of subscribers that have been notified, including ZooKeeper clients that watch
    /// the service.
    pub notified: u64,
    /// The number of connected subscribers that have not been notified yet.
    pub lagging: u64,
    /// Nodes whose subscribers could not be counted, because the node is unreachable, is lagging,
    /// has loaded a snapshot since the drain started, or is waiting for them to reconnect.
    #[serde(default)]
    pub unknown: Vec<u64>,
    /// A warning if the drain leaves the service without any instance that receives traffic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The zxid at which the drain started.
    pub zxid: u64,
}

describes_instance! {
/// A service instance, with full details of its registration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Provider {
    /// The instance ID.
    pub id: String,
    /// The host name or IP address.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The instance's share of traffic relative to the other instances. A weight of 0 means no
    /// traffic.
    pub weight: u32,
    /// Arbitrary key-value data for consumers.
    #[serde(default)]
    pub metadata: BTreeMap<String, String>,
    /// `up`, `starting`, `draining` or `out_of_service`. The instance reports its status, but an
    /// override, a drain or a critical check can change it.
    pub status: String,
    /// The health that the registry observes: `healthy`, `suspect` (heartbeats have stopped, but
    /// removal protection is holding the session) or `unhealthy` (a probe or check is failing).
    #[serde(default)]
    pub health: String,
    /// The health checks that were registered with the instance. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<InstanceCheck>,
    /// The session that owns the registration. Null if the znode is not ephemeral.
    pub session: Option<String>,
    /// The zxid that created the registration.
    pub czxid: u64,
    /// The data version of the znode.
    pub version: i32,
    /// The zxid that created the registration. A different value indicates a different
    /// registration, even if the ID and address are the same.
    #[serde(default)]
    pub incarnation: u64,
    /// The zxid of the most recent change to the instance's data, its health, the Dubbo rules that
    /// apply to it, or the policy that defines its layout.
    #[serde(default)]
    pub modified: u64,
    /// The path of the instance's znode.
    #[serde(default)]
    pub path: String,
    /// The layout of the registration: `roost`, `dubbo`, `curator`, `spring`, `dubbo_application`,
    /// `motan`, `kratos`, `serverset`, or the name of a `layout` policy.
    #[serde(default)]
    pub layout: String,
    /// The service version that the instance provides, if its framework supports versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// All of the instance's addresses, if it has more than one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<Endpoint>,
    /// The originally registered values of the fields that an override or a Dubbo rule has changed,
    /// keyed by JSON pointer.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub declared: BTreeMap<String, Value>,
    /// The same instance's registrations in other layouts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<Origin>,
    /// The site that the instance runs in. Absent for an instance of this site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}
}

/// One registration of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Origin {
    /// The layout of the registration.
    pub layout: String,
    /// The path of the registration's znode.
    pub path: String,
    /// The session that owns the registration. Null if the znode is not ephemeral.
    pub session: Option<String>,
    /// The zxid that created the registration.
    pub incarnation: u64,
}

/// A consumer of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = ConsumerBase))]
pub struct Consumer {
    /// The consumer ID.
    pub id: String,
    /// Arbitrary key-value data.
    #[serde(default)]
    pub metadata: BTreeMap<String, String>,
    /// The session that owns the registration. Null if the znode is not ephemeral.
    pub session: Option<String>,
}

/// A registration that could not be parsed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unparsable {
    /// The instance ID.
    pub id: String,
    /// The reason that parsing failed.
    pub reason: String,
}

/// An instance whose process is dead. It is hidden from consumers, and is removed when its session
/// expires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Gone {
    /// The instance ID.
    pub id: String,
    /// The path of the instance's znode.
    pub path: String,
    /// The session that owns the registration. Null if the znode is not ephemeral.
    pub session: Option<String>,
    /// How the registry detected that the process is dead.
    pub reason: String,
    /// The host name or IP address. Absent if the registration could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The port. Absent if the registration could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The health checks that were registered with the instance. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<InstanceCheck>,
}

/// A service with its instances and consumers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The service name.
    pub name: String,
    /// The instances, sorted by ID.
    pub providers: Vec<Provider>,
    /// The consumers, sorted by ID.
    #[serde(default)]
    pub consumers: Vec<Consumer>,
    /// The instances whose processes are dead.
    #[serde(default)]
    pub gone: Vec<Gone>,
    /// The registrations that could not be parsed.
    #[serde(default)]
    pub unparsable: Vec<Unparsable>,
    /// The zxid of the state that was read.
    pub zxid: u64,
}
