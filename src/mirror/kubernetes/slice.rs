//! Translates an EndpointSlice into the instances that roost should list.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;
use serde_json::{Map, json};

use roost_core::registry::{Instance, MIRROR_CLUSTER, native_directory};

use crate::mirror::registry::{MARK, mark_of};

/// Selects the slices of the Services that have opted in. A slice inherits its Service's labels,
/// but not its annotations.
pub(super) const SELECTOR: &str = "roost/mirror=true";
/// The label that sets the name of the service in roost.
const SERVICE_LABEL: &str = "roost/service";
/// The label that sets the namespace in roost.
const NAMESPACE_LABEL: &str = "roost/namespace";
/// The label that selects a port, by its name or by its number on the pod.
const PORT_LABEL: &str = "roost/port";
/// The label that names the Service to which a slice belongs.
const OWNER_LABEL: &str = "kubernetes.io/service-name";

/// The family of the addresses to copy. A dual-stack Service has slices of both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddressFamily {
    Ipv4,
    Ipv6,
}

impl fmt::Display for AddressFamily {
    /// Formats the family as the `addressType` of a slice.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            AddressFamily::Ipv4 => "IPv4",
            AddressFamily::Ipv6 => "IPv6",
        })
    }
}

/// The fields of a `discovery.k8s.io/v1` EndpointSlice that the mirror uses. The API server writes
/// an empty list as null.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct EndpointSlice {
    pub(super) metadata: ObjectMeta,
    address_type: String,
    endpoints: Option<Vec<SliceEndpoint>>,
    ports: Option<Vec<SlicePort>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ObjectMeta {
    namespace: String,
    name: String,
    labels: BTreeMap<String, String>,
    pub(super) resource_version: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct SliceEndpoint {
    addresses: Vec<String>,
    conditions: EndpointConditions,
    target_ref: Option<ObjectReference>,
    node_name: Option<String>,
    zone: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
struct EndpointConditions {
    ready: Option<bool>,
    serving: Option<bool>,
    terminating: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ObjectReference {
    kind: String,
    name: String,
    uid: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SlicePort {
    name: String,
    port: Option<u16>,
}

/// The status of a copy. If slices disagree about an endpoint, the greatest status wins, because a
/// pod normally passes through them in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EndpointStatus {
    Starting,
    Up,
    Draining,
}

impl EndpointStatus {
    fn from_conditions(conditions: &EndpointConditions) -> EndpointStatus {
        // `publishNotReadyAddresses` forces `ready`. It only counts in handwritten slices, which
        // often have no `serving`. The API defines a missing condition as true.
        let is_serving = conditions.serving.or(conditions.ready).unwrap_or(true);

        if conditions.terminating == Some(true) {
            EndpointStatus::Draining
        } else if is_serving {
            EndpointStatus::Up
        } else {
            EndpointStatus::Starting
        }
    }

    fn name(self) -> &'static str {
        match self {
            EndpointStatus::Starting => "starting",
            EndpointStatus::Up => "up",
            EndpointStatus::Draining => "draining",
        }
    }
}

/// The copy that one port of an endpoint should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EndpointCopy {
    pub(super) status: EndpointStatus,
    /// A hash of the instance. Copies are compared by it, because an override changes their data.
    pub(super) mark: String,
    pub(super) data: Vec<u8>,
    /// False if the Service has several ports and selects none. Existing copies are then still
    /// updated, so that adding a port does not empty the service.
    pub(super) may_create: bool,
}

/// What one slice contributes to roost.
#[derive(Clone, Debug, Default)]
pub(super) struct SliceCopies {
    /// The Kubernetes Service, as `namespace/name`.
    pub(super) service: String,
    /// Whether the slice has the address family that the mirror copies.
    pub(super) has_family: bool,
    /// The copies, by path.
    pub(super) copies: BTreeMap<String, EndpointCopy>,
    /// Why some endpoints are not copied.
    pub(super) problem: Option<String>,
}

impl EndpointSlice {
    /// Returns `namespace/name`, which is unique in a cluster.
    pub(super) fn key(&self) -> String {
        format!("{}/{}", self.metadata.namespace, self.metadata.name)
    }

    /// Returns the copies of this slice's endpoints, marked as belonging to `cluster`.
    pub(super) fn translate(&self, cluster: &str, family: AddressFamily) -> SliceCopies {
        let owner = self.label(OWNER_LABEL).unwrap_or(&self.metadata.name);
        let mut translated = SliceCopies {
            service: format!("{}/{owner}", self.metadata.namespace),
            has_family: self.address_type == family.to_string(),
            ..SliceCopies::default()
        };

        // The placeholder slice of a Service without pods has no ports either.
        let endpoints = self.endpoints.as_deref().unwrap_or_default();
        if !translated.has_family || endpoints.is_empty() {
            return translated;
        }

        let service = self.label(SERVICE_LABEL).unwrap_or(owner);
        let namespace = self.label(NAMESPACE_LABEL).unwrap_or_default();
        let list = match native_directory(namespace, service, "providers") {
            Ok(list) => list,
            Err(err) => return SliceCopies { problem: Some(err.to_string()), ..translated },
        };

        let ports = self.selected_ports();
        translated.problem = self.port_problem(&ports);
        for endpoint in endpoints {
            for port in &ports {
                let Some((id, instance)) = self.to_instance(endpoint, *port, cluster) else {
                    continue;
                };
                let status = EndpointStatus::from_conditions(&endpoint.conditions);
                let copy = to_copy(instance, status, ports.len() == 1);

                match list.child(&id) {
                    Ok(path) => {
                        translated.copies.insert(path.to_string(), copy);
                    }
                    Err(err) => translated.problem = Some(err.to_string()),
                }
            }
        }
        translated
    }

    fn label(&self, name: &str) -> Option<&str> {
        self.metadata.labels.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the distinct numbers of the ports that match the label, or of all ports without one.
    fn selected_ports(&self) -> Vec<u16> {
        let wanted = self.label(PORT_LABEL);

        let mut numbers = Vec::new();
        for port in self.ports.iter().flatten() {
            let Some(number) = port.port else { continue };
            if wanted.is_none_or(|wanted| wanted == port.name || wanted.parse() == Ok(number)) {
                numbers.push(number);
            }
        }

        // TCP and UDP can share a number.
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    /// Explains why `selected` is not exactly one port.
    fn port_problem(&self, selected: &[u16]) -> Option<String> {
        if selected.len() == 1 {
            return None;
        }

        let mut choices = Vec::new();
        for SlicePort { name, port } in self.ports.iter().flatten() {
            let Some(number) = port else { continue };
            choices.push(match name.as_str() {
                "" => number.to_string(),
                name => format!("{name} ({number})"),
            });
        }
        choices.sort();
        let choices = choices.join(", ");

        Some(match self.label(PORT_LABEL) {
            _ if choices.is_empty() => "its endpoints have no port".to_owned(),
            Some(wanted) => format!("{PORT_LABEL} is {wanted}, but the pods' ports are {choices}"),
            None => format!("it has several ports: set the label {PORT_LABEL} to one of {choices}"),
        })
    }

    /// Returns the id and the instance for an endpoint, or `None` if it has no address.
    fn to_instance(
        &self,
        endpoint: &SliceEndpoint,
        port: u16,
        cluster: &str,
    ) -> Option<(String, Instance)> {
        // Kubernetes gives no meaning to further addresses.
        let host = endpoint.addresses.first()?;
        let mut instance = Instance::new("roost", host, port).ok()?;

        let pod = endpoint.target_ref.as_ref().filter(|target| target.kind == "Pod");
        for (key, value) in [
            (MIRROR_CLUSTER, Some(cluster)),
            ("kubernetes-namespace", Some(self.metadata.namespace.as_str())),
            ("pod", pod.map(|pod| pod.name.as_str())),
            ("node", endpoint.node_name.as_deref()),
            ("zone", endpoint.zone.as_deref()),
        ] {
            if let Some(value) = value.filter(|value| !value.is_empty()) {
                instance.metadata.insert(key.to_owned(), value.to_owned());
            }
        }

        let uid = pod.map(|pod| &pod.uid).filter(|uid| !uid.is_empty());
        Some((format!("{}-{port}", uid.unwrap_or(host)), instance))
    }
}

fn to_copy(mut instance: Instance, status: EndpointStatus, may_create: bool) -> EndpointCopy {
    status.name().clone_into(&mut instance.status);
    let mark = mark_of("kubernetes", &json!(instance));
    instance.metadata.insert(MARK.to_owned(), mark.clone());

    EndpointCopy { status, mark, data: instance.to_data(Map::new()), may_create }
}
