//! Limits of the xDS server. The public ones are listed in the manual.

roost_core::limits! { LIMITS
    /// Maximum number of xDS client connections per node. Further connections are closed
    /// immediately.
    pub const XDS_CONNECTIONS_MAX: usize = 65_536;
    /// Maximum number of xDS streams per node. Further streams are closed with
    /// `RESOURCE_EXHAUSTED`.
    pub const XDS_STREAMS_MAX: usize = 65_536;
    /// Maximum number of clusters that an Envoy with a wildcard subscription (`cds_config`)
    /// receives. Further services get a cluster when others are removed.
    pub const XDS_CLUSTERS_MAX: usize = 100_000;
    /// Maximum number of resource names of one type, such as endpoints, on one xDS stream. Beyond
    /// that, the stream is closed with `RESOURCE_EXHAUSTED`.
    pub const XDS_NAMES_MAX: usize = 131_072;
    /// Total memory for the subscriptions of all xDS clients per node, in bytes. A name takes about
    /// 100 bytes for a client with many subscriptions, and about 1,000 otherwise. Streams that
    /// would exceed the limit are closed with `RESOURCE_EXHAUSTED`.
    pub const XDS_NAMES_BYTES_MAX: usize = 1 << 30;
    /// Maximum number of services in one xDS REST request. Larger requests are rejected with 400.
    pub const XDS_SERVICES_MAX: usize = 4_096;
    /// Maximum size of an xDS REST request, in bytes. Larger requests are rejected with 400.
    pub const XDS_BODY_BYTES_MAX: usize = 512 << 10;
}

/// Maximum size of the assignments in one response, in bytes, not counting the last one. The rest
/// go into the next response, because grpc-go rejects messages above 4 MiB.
pub(super) const XDS_RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Total memory for the bodies of xDS REST requests per node, in bytes. Requests that would exceed
/// it are rejected with 503.
pub(super) const XDS_BODIES_BYTES_MAX: usize = 16 << 20;
/// Maximum size of a message from an xDS client, in bytes. It is large because Envoy names all
/// clusters in one message. A larger one closes the stream.
pub(super) const XDS_MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Maximum total length of the cluster names that an Envoy receives, in bytes, so that its request
/// for their endpoints fits in one message. Further services get a cluster when others are removed.
pub(super) const XDS_CLUSTER_NAMES_BYTES_MAX: usize = 12 << 20;
/// Maximum number of services that a client subscribes to individually. A client with more uses the
/// shared change log instead.
pub(super) const XDS_FOLLOWED_ALONE_MAX: usize = 1_000;
/// Maximum length of the change log for clients with many subscriptions. A client that has missed
/// older changes is sent everything again.
pub(super) const XDS_CHANGES_MAX: usize = 16_384;
