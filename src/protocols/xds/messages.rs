//! The xDS protobuf messages, reduced to the fields that clients need; they accept the absence of
//! the others. Listeners, clusters and the response envelopes are encoded by hand in `resources`.
//!
//! REST clients receive the same assignments as JSON, so those types support both encodings.

use std::collections::BTreeMap;

use prost::Message;
use prost::bytes::Bytes;
use serde::Serialize;

/// `envoy.service.discovery.v3.DiscoveryRequest`, the state-of-the-world request, in which the
/// client repeats all its subscriptions.
#[derive(Clone, PartialEq, Message)]
pub(super) struct DiscoveryRequest {
    #[prost(message, optional, tag = "2")]
    pub(super) node: Option<ClientNode>,
    /// These are strings, but are decoded as bytes to avoid copies, because a client repeats all
    /// names in every ACK.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(super) resource_names: Vec<Bytes>,
    #[prost(string, tag = "4")]
    pub(super) type_url: String,
    /// The nonce of the response that this request acknowledges. Empty in the first request of a
    /// stream.
    #[prost(string, tag = "5")]
    pub(super) response_nonce: String,
    /// Set if the client rejects (NACKs) that response.
    #[prost(message, optional, tag = "6")]
    pub(super) error_detail: Option<RpcStatus>,
}

/// `envoy.service.discovery.v3.DeltaDiscoveryRequest`, the request of the incremental variant.
#[derive(Clone, PartialEq, Message)]
pub(super) struct DeltaDiscoveryRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) node: Option<ClientNode>,
    #[prost(string, tag = "2")]
    pub(super) type_url: String,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(super) resource_names_subscribe: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub(super) resource_names_unsubscribe: Vec<Bytes>,
    /// The resources that the client has from an earlier stream, with their versions. Set only in
    /// the first request.
    #[prost(btree_map = "string, string", tag = "5")]
    pub(super) initial_resource_versions: BTreeMap<String, String>,
    #[prost(message, optional, tag = "7")]
    pub(super) error_detail: Option<RpcStatus>,
}

/// `envoy.config.core.v3.Node`
#[derive(Clone, PartialEq, Message)]
pub(super) struct ClientNode {
    /// The client's name, such as `envoy`.
    #[prost(string, tag = "6")]
    pub(super) user_agent_name: String,
}

/// `google.rpc.Status`
#[derive(Clone, PartialEq, Message)]
pub(super) struct RpcStatus {
    #[prost(string, tag = "2")]
    pub(super) message: String,
}

/// `google.protobuf.Any`
#[derive(Clone, PartialEq, Message)]
pub(super) struct Any {
    #[prost(string, tag = "1")]
    pub(super) type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) value: Vec<u8>,
}

/// `envoy.config.endpoint.v3.ClusterLoadAssignment`
#[derive(Clone, PartialEq, Message, Serialize)]
pub(super) struct ClusterLoadAssignment {
    #[prost(string, tag = "1")]
    pub(super) cluster_name: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) endpoints: Vec<LocalityLbEndpoints>,
    #[prost(message, optional, tag = "4")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) policy: Option<Policy>,
}

/// `envoy.config.endpoint.v3.ClusterLoadAssignment.Policy`
#[derive(Clone, PartialEq, Message, Serialize)]
pub(super) struct Policy {
    #[prost(message, repeated, tag = "2")]
    pub(super) drop_overloads: Vec<DropOverload>,
}

/// `envoy.config.endpoint.v3.ClusterLoadAssignment.Policy.DropOverload`
#[derive(Clone, PartialEq, Message, Serialize)]
pub(super) struct DropOverload {
    /// Clients report this to the application as the reason why its calls fail.
    #[prost(string, tag = "1")]
    pub(super) category: String,
    #[prost(message, optional, tag = "2")]
    pub(super) drop_percentage: Option<Percentage>,
}

/// `envoy.type.v3.FractionalPercent`
#[derive(Clone, PartialEq, Message, Serialize)]
pub(super) struct Percentage {
    #[prost(uint32, tag = "1")]
    pub(super) numerator: u32,
}

/// `envoy.config.endpoint.v3.LocalityLbEndpoints`
#[derive(Clone, PartialEq, Message, Serialize)]
pub(super) struct LocalityLbEndpoints {
    #[prost(message, optional, tag = "1")]
    pub(super) locality: Option<Locality>,
    #[prost(message, repeated, tag = "2")]
    pub(super) lb_endpoints: Vec<LbEndpoint>,
    #[prost(message, optional, tag = "3")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) load_balancing_weight: Option<u32>,
}

/// `envoy.config.core.v3.Locality`
#[derive(Clone, PartialEq, Message, Serialize)]
pub(super) struct Locality {
    #[prost(string, tag = "1")]
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) region: String,
    #[prost(string, tag = "2")]
    pub(super) zone: String,
    #[prost(string, tag = "3")]
    pub(super) sub_zone: String,
}

/// `envoy.config.endpoint.v3.LbEndpoint`
#[derive(Clone, PartialEq, Message, Serialize)]
pub(super) struct LbEndpoint {
    #[prost(message, optional, tag = "1")]
    pub(super) endpoint: Option<Endpoint>,
    /// `envoy.config.core.v3.HealthStatus`
    #[prost(int32, tag = "2")]
    pub(super) health_status: i32,
    #[prost(message, optional, tag = "3")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) metadata: Option<EndpointMetadata>,
    #[prost(message, optional, tag = "4")]
    pub(super) load_balancing_weight: Option<u32>,
}

/// `envoy.config.core.v3.Metadata`
#[derive(Clone, PartialEq, Message, Serialize)]
pub(super) struct EndpointMetadata {
    /// Keyed by the name of the filter that reads the metadata.
    #[prost(btree_map = "string, message", tag = "1")]
    pub(super) filter_metadata: BTreeMap<String, Struct>,
}

/// `google.protobuf.Struct`, which is a plain object in JSON.
#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(transparent)]
pub(super) struct Struct {
    #[prost(btree_map = "string, message", tag = "1")]
    pub(super) fields: BTreeMap<String, Value>,
}

/// `google.protobuf.Value`, limited to strings.
#[derive(Clone, PartialEq, Message, Serialize)]
#[serde(transparent)]
pub(super) struct Value {
    #[prost(string, optional, tag = "3")]
    pub(super) string_value: Option<String>,
}

/// `envoy.config.endpoint.v3.Endpoint`
#[derive(Clone, PartialEq, Message, Serialize)]
pub(super) struct Endpoint {
    #[prost(message, optional, tag = "1")]
    pub(super) address: Option<Address>,
}

/// `envoy.config.core.v3.Address`
#[derive(Clone, PartialEq, Message, Serialize)]
pub(super) struct Address {
    #[prost(message, optional, tag = "1")]
    pub(super) socket_address: Option<SocketAddress>,
}

/// `envoy.config.core.v3.SocketAddress`
#[derive(Clone, PartialEq, Message, Serialize)]
pub(super) struct SocketAddress {
    /// Must be an IP address. Clients reject the whole assignment if it is a host name.
    #[prost(string, tag = "2")]
    pub(super) address: String,
    #[prost(uint32, tag = "3")]
    pub(super) port_value: u32,
}
