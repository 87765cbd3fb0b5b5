//! Resource types, and the encoding of listeners and clusters.
//!
//! A gRPC application requests a listener, then the cluster in its route, and then that cluster's
//! endpoints. Only the endpoints carry information: a listener and a cluster exist for every name,
//! and never change.

use prost::Message;

use super::messages::{
    AggregatedConfigSource, Any, ApiListener, ConfigSource, EdsClusterConfig,
    HttpConnectionManager, HttpFilter, RESOURCE_TAG, RESOURCES_TAG, Resource, Route, RouteAction,
    RouteConfiguration, RouteMatch, VirtualHost, XdsCluster, XdsListener,
};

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
const EDS: i32 = 3;
/// `V3` in `envoy.config.core.v3.ApiVersion`
const V3: i32 = 2;
/// The protobuf wire type of strings and messages.
const LENGTH_DELIMITED: usize = 2;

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
        ResourceKind::Listener => listener(service).encode_to_vec(),
        _ => cluster(service).encode_to_vec(),
    };
    any(kind.type_url(), value).encode_to_vec()
}

/// Encodes the prefix that makes a resource of `bytes` bytes an element of a response's
/// `resources`. Such elements can be concatenated in any order.
///
/// Clients share the encoded resources. Encoding a whole response with prost would copy them for
/// each client.
pub(super) fn resource_prefix(
    variant: Variant,
    name: &str,
    version: &str,
    bytes: usize,
) -> Vec<u8> {
    if variant == Variant::StateOfTheWorld {
        return field_header(RESOURCES_TAG, bytes);
    }

    // A delta response wraps each resource in a message with its version and name.
    let wrapper = Resource { version: version.to_owned(), name: name.to_owned(), resource: None };
    let fields = wrapper.encode_to_vec();
    let inner_header = field_header(RESOURCE_TAG, bytes);
    let outer_header = field_header(RESOURCES_TAG, fields.len() + inner_header.len() + bytes);
    [outer_header, fields, inner_header].concat()
}

/// Encodes the key and length of a length-delimited field.
fn field_header(tag: usize, bytes: usize) -> Vec<u8> {
    let mut header = Vec::new();
    for varint in [tag << 3 | LENGTH_DELIMITED, bytes] {
        prost::encode_length_delimiter(varint, &mut header).expect("a vector has room");
    }
    header
}

/// Wraps an encoded `message` in a `google.protobuf.Any`.
pub(super) fn any(type_url: &str, message: Vec<u8>) -> Any {
    Any { type_url: type_url.to_owned(), value: message }
}

/// Builds a listener that routes all calls to the cluster of `service`.
fn listener(service: &str) -> XdsListener {
    let route = Route {
        r#match: RouteMatch { prefix: String::new() },
        route: RouteAction { cluster: service.to_owned() },
    };
    let virtual_host = VirtualHost { domains: vec!["*".to_owned()], routes: vec![route] };
    let router = HttpFilter { name: "router".to_owned(), typed_config: any(ROUTER, Vec::new()) };
    let manager = HttpConnectionManager {
        route_config: RouteConfiguration { virtual_hosts: vec![virtual_host] },
        http_filters: vec![router],
    };

    let api_listener = any(HTTP_CONNECTION_MANAGER, manager.encode_to_vec());
    XdsListener { name: service.to_owned(), api_listener: ApiListener { api_listener } }
}

/// Builds a cluster whose endpoints are delivered over the same ADS stream.
fn cluster(service: &str) -> XdsCluster {
    let eds_config = ConfigSource { ads: AggregatedConfigSource {}, resource_api_version: V3 };
    XdsCluster {
        name: service.to_owned(),
        r#type: EDS,
        eds_cluster_config: EdsClusterConfig { eds_config },
    }
}
