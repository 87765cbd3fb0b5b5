use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Reset, describes_instance};
use crate::registry;

/// A service to watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchedService {
    /// The service name.
    pub name: String,
    /// Resume with the changes after this zxid, instead of starting with the full list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
}

/// An event in a service watch stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceEvent {
    /// The full instance list of a service. It replaces the client's copy.
    Snapshot(ServiceDelta),
    /// An incremental update to a service.
    Delta(ServiceDelta),
    /// Some changes were skipped. Snapshots of the services follow.
    Reset(Reset),
    /// The client is no longer allowed to read a service.
    Refused(ServiceRefusal),
    /// The client has received all changes up to `zxid`.
    Progress {
        /// The zxid that the stream has reached.
        zxid: u64,
    },
}

/// Changes to the registrations of a service, in any layout. Each registration is reported as
/// stored in its znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceDelta {
    /// The service name.
    pub service: String,
    /// The zxid that the client's copy reflects after applying the delta.
    pub to: u64,
    /// New or changed registrations.
    pub upsert: Vec<Instance>,
    /// New or changed registrations that could not be parsed.
    #[serde(default)]
    pub unparsable: Vec<Opaque>,
    /// The paths of the removed registrations.
    pub remove: Vec<String>,
    /// The paths in `remove` whose instances stopped sending heartbeats. The other instances
    /// deregistered. `None` if the node does not report the difference.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent: Option<Vec<String>>,
    /// The checksum of the client's list after applying the delta, as 16 hex digits. Absent if the
    /// node does not know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign: Option<String>,
}

describes_instance! {
/// A service instance as consumers see it. It corresponds to one registration, in any layout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// The instance ID, unique within the service.
    pub id: String,
    /// The host name or IP address.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The instance's share of traffic relative to the other instances. A weight of 0 means no
    /// traffic.
    pub weight: u32,
    /// `up`, `starting`, `draining` or `out_of_service`.
    pub status: String,
    /// `unhealthy` or `suspect` if the registry has detected a problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<String>,
    /// Arbitrary key-value data for consumers.
    #[serde(default)]
    pub metadata: BTreeMap<String, String>,
    /// The path of the instance's znode, which identifies it uniquely.
    pub path: String,
    /// The layout of the registration, such as `roost`, `dubbo` or `spring`.
    pub layout: String,
    /// The zxid that created the registration. A different value indicates a different process,
    /// even if the ID and address are the same.
    pub incarnation: u64,
    /// The zxid of the most recent change.
    pub modified: u64,
    /// The site that the instance runs in. Absent for an instance of this site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}
}

impl Instance {
    /// Creates a static instance that does not come from a registry. It has the layout `static`,
    /// and its address also serves as its ID and path.
    pub fn fixed(host: &str, port: u16) -> Instance {
        let mut instance = Instance {
            host: host.to_owned(),
            port,
            weight: registry::WEIGHT_DEFAULT,
            status: registry::STATUS_DEFAULT.to_owned(),
            layout: "static".to_owned(),
            ..Instance::default()
        };

        instance.id = instance.addr();
        instance.path = instance.addr();
        instance
    }

    /// Returns `host:port`, with brackets around an IPv6 address.
    pub fn addr(&self) -> String {
        registry::addr(&self.host, self.port)
    }

    /// Returns whether the instance has announced that it accepts no new requests.
    pub fn has_announced_leave(&self) -> bool {
        matches!(self.status.as_str(), "draining" | "out_of_service")
    }

    /// Returns whether the instance should receive traffic: it has a positive weight and is neither
    /// starting nor shutting down.
    pub fn wants_traffic(&self) -> bool {
        self.weight > 0 && !self.has_announced_leave() && self.status != "starting"
    }

    /// Returns `false` if the instance is failing a health probe or check.
    ///
    /// A `suspect` instance counts as healthy, because it has only missed heartbeats. When many
    /// instances miss heartbeats together, most of them are usually still working, and avoiding
    /// them would overload the rest.
    pub fn is_healthy(&self) -> bool {
        self.health.as_deref() != Some("unhealthy")
    }
}

/// A registration that could not be parsed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = UnparsableBase))]
pub struct Opaque {
    /// The instance ID.
    pub id: String,
    /// The reason that parsing failed.
    pub reason: String,
    /// The path of the registration's znode.
    pub path: String,
    /// The zxid that created the registration.
    pub incarnation: u64,
    /// The zxid of the most recent change.
    pub modified: u64,
}

/// See [`ServiceEvent::Refused`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRefusal {
    /// The service name.
    pub service: String,
    /// The error code that explains the rejection.
    pub code: String,
}
