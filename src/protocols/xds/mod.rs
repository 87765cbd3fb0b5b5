//! An xDS management server, through which Envoy and gRPC applications discover services without a
//! roost library. See `docs/compatibility/XDS.md` for the manual.
//!
//! A client subscribes to resources by name, and is sent each one again when it changes. A
//! service's endpoints (its `ClusterLoadAssignment`) are named after the service.
//!
//! | file | purpose |
//! |---|---|
//! | `messages` | protobuf messages |
//! | `resources` | resource types; listeners and clusters, which have the same form for every service |
//! | `constants` | pre-encoded sets of listeners or clusters |
//! | `endpoints` | conversion of a service's instances to endpoints |
//! | `changes` | the set of clusters and the logs of changed services, shared between clients |
//! | `subscribed` | a client's subscriptions, and the resources that it has yet to receive |
//! | `stream` | gRPC streams |
//! | `stale` | which clients get a state that no quorum confirms |
//! | `poll` | REST polling |
//! | `bootstrap` | the bootstrap file that points a gRPC application to roost |
//! | `interface` | configuration section and startup |
//!
//! **Rules:**
//!
//! - Clients apply every response immediately. A node therefore sends a service's first assignment
//!   only after it has applied everything that was committed before the subscription. Without a
//!   leader it sends nothing, and clients keep what they have. With `discovery.serve_stale`, it
//!   sends its last committed state instead, unless the client may have a newer one.
//! - A client waits 15 seconds for a resource that does not exist, so every name has a listener and
//!   a cluster. If no instance is registered, the assignment is empty: calls fail fast, and succeed
//!   as soon as an instance appears.
//! - Clients delete a listener or cluster that is missing from a response, so a response contains
//!   all subscribed resources of these types.
//! - Clients reject (NACK) a whole assignment if one endpoint is invalid, so `endpoints` omits
//!   whatever they would reject.
//! - A service's assignment is encoded once for all clients with the same visibility. After a
//!   change, the work per client is proportional to the change, regardless of how many services it
//!   subscribes to. Only the protocol itself can demand more: in the state-of-the-world variant, a
//!   response contains all clusters, and every request repeats all names.

mod bootstrap;
mod changes;
mod constants;
mod endpoints;
mod interface;
pub mod limits;
mod messages;
mod poll;
mod resources;
mod stale;
mod stream;
mod subscribed;
#[cfg(test)]
mod testing;
#[cfg(test)]
pub(crate) mod tests;

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::Extensions;
use axum::middleware::{Next, from_fn};
use axum::routing::post;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use roost_cluster::fair_limit::FairLimit;
use roost_cluster::node::{Consistency, Gauge, Node};
use roost_core::access::Right;
use roost_core::identity::{Network, Peer, client_address, guest};
use roost_core::limits::HTTP2_REQUESTS_MAX;
use roost_core::types::{AclId, Code, Error, Zxid, truncate_message};
use roost_net::log_throttle::LogThrottle;
use roost_net::process::memory_budget;
use roost_net::tls::Listener;

use crate::http_server::grpc::{self, Status};
use crate::http_server::{self, Http2, ListGate, ServerSpec};
use crate::services::{Caller, Catalogue, ServiceError};
use changes::XdsProjection;
use endpoints::{AssignmentCache, EncodedAssignment, empty_assignment};
use limits::{XDS_BODIES_BYTES_MAX, XDS_CONNECTIONS_MAX, XDS_NAMES_BYTES_MAX, XDS_STREAMS_MAX};
use resources::{ClusterStyle, ResourceKind};

pub use bootstrap::{ChannelCredentials, bootstrap};
pub use interface::{ABOUT, Section};

/// How long a client is kept waiting by a node that has no leader or is lagging. After 15 seconds,
/// the client would conclude that the services do not exist.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(8);

/// The xDS server of one node. Clones share the same state.
#[derive(Clone)]
pub struct XdsServer(Arc<Inner>);

struct Inner {
    node: Node,

    /// The networks from which clients may connect without a certificate.
    networks: Vec<Network>,
    stop: CancellationToken,
    gate: ListGate,
    catalogue: Catalogue<XdsProjection>,
    connections: FairLimit,
    streams: FairLimit,
    /// Limits the memory used by subscriptions, in bytes.
    names: FairLimit,
    /// Limits the memory used by the bodies of REST requests, in bytes.
    bodies: FairLimit,
    sent_responses: AtomicU64,
    nacks: AtomicU64,
    rejected_clients: AtomicU64,
    omitted_log: LogThrottle,
    rejected_client_log: LogThrottle,
    nack_log: LogThrottle,
}

impl XdsServer {
    /// Creates a server for `node` that admits clients in `networks`, and clients with a
    /// certificate. Its streams close when `stop` is cancelled.
    pub fn new(node: Node, networks: Vec<Network>, stop: CancellationToken) -> XdsServer {
        XdsServer::with_stale_lists(node, networks, stop, false)
    }

    /// Like [`new`](XdsServer::new), with the value of `discovery.serve_stale`.
    fn with_stale_lists(
        node: Node,
        networks: Vec<Network>,
        stop: CancellationToken,
        serves_stale: bool,
    ) -> XdsServer {
        XdsServer(Arc::new(Inner {
            gate: ListGate::new(node.clone(), serves_stale),
            catalogue: Catalogue::new(node.clone()),
            node,
            networks,
            stop,
            connections: http_server::connection_limit(XDS_CONNECTIONS_MAX),
            streams: FairLimit::new(XDS_STREAMS_MAX),
            names: FairLimit::new(memory_budget(XDS_NAMES_BYTES_MAX)),
            bodies: FairLimit::new(XDS_BODIES_BYTES_MAX),
            sent_responses: AtomicU64::default(),
            nacks: AtomicU64::default(),
            rejected_clients: AtomicU64::default(),
            omitted_log: LogThrottle::default(),
            rejected_client_log: LogThrottle::default(),
            nack_log: LogThrottle::default(),
        }))
    }

    /// Returns the current metrics.
    pub fn gauges(&self) -> Vec<Gauge> {
        let Inner {
            connections,
            streams,
            sent_responses: sent,
            nacks: refused_lists,
            rejected_clients: refused_clients,
            ..
        } = &*self.0;
        let value = |counter: &AtomicU64| counter.load(Relaxed) as f64;
        vec![
            ("roost_xds_connections", connections.taken() as f64),
            ("roost_xds_connections_max", connections.max() as f64),
            ("roost_xds_streams", streams.taken() as f64),
            ("roost_xds_lists", value(sent)),
            ("roost_xds_lists_refused", value(refused_lists)),
            ("roost_xds_refused", value(refused_clients)),
        ]
    }

    fn node(&self) -> &Node {
        &self.0.node
    }

    /// Returns the settings of the clusters. A client that may get stale lists has to find out by
    /// itself which instances it can reach.
    fn cluster_style(&self) -> ClusterStyle {
        if self.0.gate.serves_stale() { ClusterStyle::Ejecting } else { ClusterStyle::Plain }
    }

    /// Completes when clients should move to another node.
    async fn closing(&self) {
        if !self.0.gate.closes_streams() {
            http_server::wait_for_failover(self.node(), &self.0.stop).await;
        }
    }

    /// Returns a client's identities. Fails if the client is outside the allowed networks and has
    /// no certificate.
    fn authenticate(&self, extensions: &Extensions) -> Result<Vec<AclId>, ServiceError> {
        let Inner {
            node,
            networks,
            rejected_clients: refused_clients,
            rejected_client_log: refusing,
            ..
        } = &*self.0;
        let peer = extensions.get::<Peer>();
        let mut authority: Vec<AclId> = peer.into_iter().flat_map(Peer::identities).collect();

        let ip = peer_ip(peer);
        if networks.iter().any(|network| network.contains(ip)) {
            // The client may read any service that the subscription rules allow for its address.
            authority.push(guest());
        } else if peer.is_none_or(|peer| peer.subjects.is_empty()) {
            refused_clients.fetch_add(1, Relaxed);
            if let Some(requests) = refusing.record(node.now_micros() / 1_000) {
                // Record the rejection for `roost doctor`.
                let reason = "it sends xDS requests without a certificate, but its network is not \
                              in xds.networks";
                node.access().record_login_rejection(&ip.to_string(), reason);
                tracing::warn!(%ip, requests, "rejecting xDS clients that are outside xds.networks and have no certificate");
            }
            let reason = format!("{ip} is not in xds.networks, and the client has no certificate");
            return Err(ServiceError::with_message(Code::NoAuth, reason));
        }

        Ok(authority)
    }

    /// Waits until this node has applied everything committed so far, which the client may have
    /// seen on another node. Fails if that takes too long or there is no leader.
    async fn catch_up(&self) -> Result<(), ServiceError> {
        let read = async {
            if self.0.gate.serves_stale() {
                // This fails as soon as the node knows that it has no quorum, so that the client
                // can come back for the stale state.
                return self.node().watching().catch_up().await;
            }
            self.node().read(Consistency::Linearizable, Zxid(0)).await.map(drop)
        };
        match timeout(CATCH_UP_TIMEOUT, read).await {
            Ok(result) => Ok(result?),
            Err(_) => Err(Error::NoLeader.into()),
        }
    }

    /// Returns a service's current assignment, and the zxid of its latest change. If the client may
    /// not read the service, the assignment drops all calls with the reason.
    async fn load_assignment(
        &self,
        authority: &[AclId],
        service: &str,
        with_metadata: bool,
    ) -> Result<(EncodedAssignment, Zxid), ServiceError> {
        let result = self.0.catalogue.service(authority, "", service).await;
        if let Ok(Some(entry)) = &result {
            let build = |instances: &[_]| AssignmentCache::new(service, instances);
            let report = |omitted: &[_]| self.log_omitted(service, omitted);
            let assignment = entry.response(build).await.get(with_metadata, report).await;
            return Ok((assignment, entry.revision));
        }

        // Check the permission even if the service does not exist. Every denial goes to the audit
        // log.
        let caller = Caller::new(authority.to_vec());
        let admitted = caller.authorize_service(self.node(), ("", service), Right::Follow);
        let denial = match result.err().or(admitted.err()) {
            Some(err) if err.is_temporary() => return Err(err),
            err => err.map(ServiceError::into_message),
        };
        let reason = match denial {
            Some(denial) => Some(denial),
            None => self.explain_port(authority, service).await,
        };
        Ok((EncodedAssignment::new(&empty_assignment(service, reason)), Zxid(0)))
    }

    /// Returns why calls to the unknown service `name` fail, if it is the name of another service
    /// followed by a port. Any other name with a colon may be a service that has yet to register.
    async fn explain_port(&self, authority: &[AclId], name: &str) -> Option<String> {
        let (service, port) = name.rsplit_once(':')?;
        let port: u16 = port.parse().ok()?;
        let exists = matches!(self.0.catalogue.service(authority, "", service).await, Ok(Some(_)));
        exists.then(|| {
            format!(
                "there is no service {name}: remove the port {port} and use xds:///{service}, \
                 because each instance registers its own port"
            )
        })
    }

    /// Counts and logs a client's rejection (NACK) of a response.
    fn record_nack(&self, authority: &[AclId], kind: ResourceKind, reason: &str) {
        let Inner { node, nacks: refused_lists, nack_log: unreadable, .. } = &*self.0;
        refused_lists.fetch_add(1, Relaxed);
        if let Some(lists) = unreadable.record(node.now_micros() / 1_000) {
            let client = client_address(authority);
            let reason = truncate_message(reason).into_owned();
            tracing::warn!(
                client,
                ?kind,
                lists,
                why = reason,
                "an xDS client rejected an update and is keeping the previous version"
            );
        }
    }

    /// Logs the instances that were omitted from an assignment, at a limited rate.
    fn log_omitted(&self, service: &str, left_out: &[(String, &str)]) {
        let now_ms = self.node().now_micros() / 1_000;
        if let Some((first, reason)) = left_out.first()
            && self.0.omitted_log.record(now_ms).is_some()
        {
            let count = left_out.len();
            tracing::warn!(
                service,
                count,
                first,
                why = reason,
                "omitting instances from xDS responses"
            );
        }
    }
}

/// Serves xDS clients like [`http_server::serve`]. Clients in the `plain` networks may connect
/// without TLS even if the port requires it.
pub async fn serve(
    listener: impl Into<Listener>,
    server: XdsServer,
    plain: Vec<Network>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let node = server.node().clone();
    let connections = server.0.connections.clone();
    let http2 = Some(Http2 { requests_max: HTTP2_REQUESTS_MAX, offers_alpn: true });
    let router = router(server);
    let without_tls = Some(restrict_to_networks(plain, router.clone()));

    let name = ABOUT.title;
    let refuse = http_server::plain_text_error;
    let served = ServerSpec {
        name,
        router,
        without_tls,
        connections,
        is_heartbeat: None,
        http2,
        reject: refuse,
        adapt_rejection: None,
        node_header: None,
    };
    http_server::serve(listener.into(), node, served, shutdown).await
}

/// Wraps `router` for plaintext connections to a port that requires TLS, so that it admits only
/// clients in `networks`.
fn restrict_to_networks(networks: Vec<Network>, router: Router) -> Router {
    let admit = move |request: Request, next: Next| {
        let ip = peer_ip(request.extensions().get());
        let is_admitted = networks.iter().any(|network| network.contains(ip));
        async move {
            if is_admitted {
                return next.run(request).await;
            }
            let message = "this port requires TLS: use https://, or channel credentials of type tls. To \
                 allow a client without TLS, an operator can add its network to \
                 xds.plain_networks";
            grpc::unary(Err(Status::new(grpc::Code::Unavailable, message)))
        }
    };
    router.layer(from_fn(admit))
}

/// Returns a client's IP address, or localhost if it is unknown.
fn peer_ip(peer: Option<&Peer>) -> IpAddr {
    let ip = peer.and_then(|peer| peer.address.parse().ok());
    ip.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

fn router(server: XdsServer) -> Router {
    let aggregated = "/envoy.service.discovery.v3.AggregatedDiscoveryService";
    let endpoints = "/envoy.service.endpoint.v3.EndpointDiscoveryService";
    Router::new()
        .route(
            &format!("{aggregated}/StreamAggregatedResources"),
            post(stream::handle_state_of_the_world),
        )
        .route(&format!("{aggregated}/DeltaAggregatedResources"), post(stream::handle_incremental))
        .route(&format!("{endpoints}/StreamEndpoints"), post(stream::handle_state_of_the_world))
        .route(&format!("{endpoints}/DeltaEndpoints"), post(stream::handle_incremental))
        .route("/v3/discovery:endpoints", post(poll::handle_poll))
        .fallback(grpc::unknown)
        .with_state(server)
}
