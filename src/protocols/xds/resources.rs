//! Resource types, and the hand-written protobuf encoding of listeners and clusters.
//!
//! A gRPC application requests a listener, then the cluster in its route, and then that cluster's
//! endpoints. Only the endpoints carry information: a listener and a cluster exist for every name,
//! and never change.

/// A resource type that clients can subscribe to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum ResourceKind {
    Listener,
    Cluster,
    Endpoints,
}

const HTTP_CONNECTION_MANAGER: &str = "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager";
const ROUTER: &str = "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router";
/// `EDS` in `envoy.config.cluster.v3.Cluster.DiscoveryType`
const EDS: u8 = 3;
/// `V3` in `envoy.config.core.v3.ApiVersion`
const V3: u8 = 2;

impl ResourceKind {
    const ALL: [ResourceKind; 3] =
        [ResourceKind::Listener, ResourceKind::Cluster, ResourceKind::Endpoints];

    /// Parses a type URL. An empty one means endpoints, because EDS clients may omit it. Returns
    /// `None` for an unsupported type.
    pub(super) fn from_type_url(type_url: &str) -> Option<ResourceKind> {
        let is_match = |kind: &ResourceKind| kind.type_url() == type_url || type_url.is_empty();
        ResourceKind::ALL.into_iter().rfind(is_match)
    }

    pub(super) fn type_url(self) -> &'static str {
        match self {
            ResourceKind::Listener => "type.googleapis.com/envoy.config.listener.v3.Listener",
            ResourceKind::Cluster => "type.googleapis.com/envoy.config.cluster.v3.Cluster",
            ResourceKind::Endpoints => {
                "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
            }
        }
    }
}

/// The variant of the xDS protocol that a stream uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Variant {
    /// State of the world: each request names all subscriptions, and each response contains all
    /// listeners or clusters.
    StateOfTheWorld,
    /// Delta: requests and responses contain only the differences.
    Incremental,
}

/// Encodes a service's listener, which routes its calls to its cluster, or that cluster, as a
/// `google.protobuf.Any`.
pub(super) fn encode_resource(kind: ResourceKind, service: &str) -> Vec<u8> {
    let value = match kind {
        ResourceKind::Listener => listener(service),
        _ => cluster(service),
    };
    encode_any(kind.type_url(), value)
}

/// Encodes the prefix that makes a resource of `bytes` bytes an element of a response's
/// `resources`. Such elements can be concatenated in any order.
pub(super) fn resource_prefix(
    variant: Variant,
    name: &str,
    version: &str,
    bytes: usize,
) -> Vec<u8> {
    let resource = field_header(2, bytes);
    if variant == Variant::StateOfTheWorld {
        return resource;
    }

    // A delta response wraps each resource in a `Resource` message with its version and name.
    let wrapped = [field(1, version), field(3, name), resource].concat();
    [field_header(2, wrapped.len() + bytes), wrapped].concat()
}

/// Encodes the tag and length of a length-delimited field.
fn field_header(number: usize, bytes: usize) -> Vec<u8> {
    let mut header = Vec::new();
    // Wire type 2 is length-delimited.
    for varint in [number << 3 | 2, bytes] {
        prost::encode_length_delimiter(varint, &mut header).expect("a vector has room");
    }
    header
}

/// Encodes a string or message field. A message is just the concatenation of its fields.
pub(super) fn field(number: usize, value: impl AsRef<[u8]>) -> Vec<u8> {
    let value = value.as_ref();
    [&field_header(number, value.len()), value].concat()
}

/// Encodes an enum field whose number and value each fit in one byte.
fn enum_field(number: u8, value: u8) -> Vec<u8> {
    vec![number << 3, value]
}

/// Wraps an encoded `message` in a `google.protobuf.Any`.
pub(super) fn encode_any(type_url: &str, message: impl AsRef<[u8]>) -> Vec<u8> {
    [field(1, type_url), field(2, message)].concat()
}

/// Encodes an `envoy.config.listener.v3.Listener`.
fn listener(service: &str) -> Vec<u8> {
    // Clients reject a route without a prefix match.
    let prefix = field(1, "");
    let action = field(1, service);
    let route = [field(1, prefix), field(2, action)].concat();
    let virtual_host = [field(2, "*"), field(3, route)].concat();
    let filter = [field(1, "router"), field(4, encode_any(ROUTER, ""))].concat();
    let manager = [field(4, field(2, virtual_host)), field(5, filter)].concat();
    [field(1, service), field(19, field(1, encode_any(HTTP_CONNECTION_MANAGER, manager)))].concat()
}

/// Encodes an `envoy.config.cluster.v3.Cluster` whose endpoints are delivered over the same ADS
/// stream.
fn cluster(service: &str) -> Vec<u8> {
    let source = [field(3, ""), enum_field(6, V3)].concat();
    [field(1, service), enum_field(2, EDS), field(3, field(1, source))].concat()
}
