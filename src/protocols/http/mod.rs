//! roost's native JSON API over HTTP. `docs/guides/HTTP.md` is its contract.
//!
//! Each request becomes either a validated [`Op`](roost_core::types::Op) or a read of an immutable
//! tree, and the result is encoded as JSON. This module only translates: the registry's rules live
//! in the tree, and the [`Node`] does all the waiting.
//!
//! `http_server` accepts connections. `routes` lists the handlers, which are grouped by topic.
//! Every failure becomes an `error::ServiceError`, so clients always receive the documented JSON
//! error body.
//!
//! | folder | topic |
//! |---|---|
//! | `request` | limits, authenticates and parses every request |
//! | `znodes` | znodes, transactions, keys, locks and sessions |
//! | `watch` | streams of changes, and long polls |
//! | `services` | registration and discovery |
//! | `policies` | policies, overrides and the mode |
//! | `incidents` | the health of all services |
//! | `changes` | the audit log, past values and undo |
//! | `cluster` | members, users, backups and monitoring |
//! | `sites` | linked sites |
//! | `console` | the web console |
//!
//! **Rules:**
//!
//! - Every route has an entry in the OpenAPI document and vice versa, because both are generated
//!   from the same declaration.
//! - Invalid input is rejected with a reason and never causes a panic. Every size is bounded by a
//!   constant in `limits`.
//! - A client that may not read a znode learns only its name, from the parent's list of children.
//!   Reads, snapshots and change events all check the ACL.
//! - An idempotency key always yields the same response, even if the request takes several
//!   transactions, or none. `retries` explains what a handler has to do for that.
//! - Large responses are encoded in chunks, as the client reads them.
//!
//! This module keeps no state other than counters and caches, and knows nothing about consensus,
//! storage or peers.

mod answer;
mod changes;
mod cluster;
mod console;
mod dto;
mod error;
mod incidents;
mod long_reads;
mod manual;
mod metrics;
mod openapi;
mod policies;
mod request;
mod retries;
mod routes;
mod services;
mod sites;
#[cfg(test)]
mod tests;
mod watch;
mod znodes;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use axum::body::Bytes;
use axum::response::{IntoResponse, Response};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use roost_cluster::fair_limit::FairLimit;
use roost_cluster::node::{Gauge, Node};
use roost_core::limits::{
    BACKUPS_AT_ONCE_MAX, HTTP_BODIES_BYTES_MAX, HTTP_CONNECTIONS_MAX, HTTP_REQUESTS_MAX,
    HTTP2_REQUESTS_MAX,
};
use roost_net::process::memory_budget;
use roost_net::tls::Listener;

use crate::http_server::{self, Http2, ResponseCache, ServerSpec};
use crate::interface::{Commands, Gauges};
use crate::manual::Manual;
use crate::services::incidents::{IncidentTask, OverviewCache};
use error::ServiceError;
use long_reads::long_read;
use metrics::Meters;
use request::extract::{
    Accept, BodyRequest, Caller, IfMatch, IfNoneMatch, Json, LastEventId, PathParam, QueryRequest,
    RawData, RemoveParams, ZnodeParam,
};
use request::read::{PageParams, ReadParams, ReadRequest, in_range};

pub use crate::services::incidents::{DeliveryError, WebhookSender};
pub use dto::acl_out;
pub use error::codes as error_codes;
pub use request::origin::WebOrigin;
pub use routes::{document, router};
pub use sites::SiteTls;
pub use sites::trial::{DialError, SiteDialer};

/// Settings and data that the rest of the server supplies to the HTTP API, which does not depend on
/// the other protocols.
#[derive(Default)]
pub struct HttpExtras {
    /// Collectors for the metrics of the other protocols.
    pub gauges: Vec<Gauges>,
    /// The ZooKeeper AdminServer commands, if the node serves ZooKeeper clients.
    pub commands: Option<Box<dyn Commands>>,
    /// Web origins that may modify the cluster, in addition to the local machine and the cluster's
    /// members.
    pub origins: Vec<WebOrigin>,
    /// The name and listen address of each other registry protocol that this node serves.
    pub addresses: Vec<(&'static str, SocketAddr)>,
    /// The built-in manual, if it should be served.
    pub manual: Option<Manual>,
    /// What an invitation tells other sites about TLS.
    pub site_tls: SiteTls,
    /// Reaches other sites. Without it, links are stored without a trial.
    pub site_dialer: Option<Box<dyn SiteDialer>>,
}

/// Serves the HTTP API on `listener` until `shutdown` is cancelled, which also terminates open
/// streams and long polls. Returns once all connections are closed.
///
/// Fails if the listener's local address cannot be read.
pub async fn serve(
    listener: impl Into<Listener>,
    node: Node,
    extras: Arc<HttpExtras>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    HttpServer::new(node, extras, shutdown).serve(listener).await
}

type HttpResult = Result<Response, ServiceError>;

/// The state of a node's HTTP API, shared by all handlers. Cheap to clone.
#[derive(Clone)]
pub struct HttpServer(Arc<Inner>);

struct Inner {
    node: Node,
    meters: Meters,
    stop: CancellationToken,
    extras: Arc<HttpExtras>,
    /// The serialized OpenAPI document. Set when the router is built.
    document: OnceLock<Bytes>,
    /// The value of `Roost-Node`.
    node_header: axum::http::HeaderValue,
    /// The value of `Roost-Cluster`. A node that has joined a cluster stays in it.
    cluster_header: OnceLock<axum::http::HeaderValue>,
    /// The memory budget for request bodies, derived from [`HTTP_BODIES_BYTES_MAX`].
    bodies: FairLimit,
    connections: FairLimit,
    /// One permit per concurrent backup, up to [`BACKUPS_AT_ONCE_MAX`].
    backups: Arc<Semaphore>,
    overviews: Arc<OverviewCache>,
    restart_verdict: tokio::sync::Mutex<cluster::RestartVerdict>,
    /// Encoded instance lists, shared by the reads that send them.
    lists: ResponseCache<Bytes>,
    /// The first lists and the latest deltas of the streams of changes.
    service_events: Arc<ResponseCache<services::stream_events::EncodedEvent>>,
    /// The encoded changes from which those deltas are cut.
    change_logs: ResponseCache<services::change_log::ChangeLog>,
    /// The latest events of the streams of complete lists.
    list_events: Arc<ResponseCache<services::list_stream::ListEvent>>,
}

impl HttpServer {
    /// Creates the HTTP API for `node`. Cancelling `stop` shuts it down, including open streams and
    /// long polls.
    pub fn new(node: Node, extras: Arc<HttpExtras>, stop: CancellationToken) -> HttpServer {
        let overviews = Arc::new(OverviewCache::new(node.clone()));
        HttpServer(Arc::new(Inner {
            lists: ResponseCache::new(node.sessions().read_memory()),
            service_events: Arc::new(ResponseCache::new(node.sessions().read_memory())),
            change_logs: ResponseCache::new(node.sessions().read_memory()),
            list_events: Arc::new(ResponseCache::new(node.sessions().read_memory())),
            node_header: node.id().into(),
            node,
            meters: Meters::default(),
            stop,
            extras,
            document: OnceLock::new(),
            cluster_header: OnceLock::new(),
            bodies: FairLimit::new(memory_budget(HTTP_BODIES_BYTES_MAX)),
            connections: http_server::connection_limit(HTTP_CONNECTIONS_MAX),
            backups: Arc::new(Semaphore::new(BACKUPS_AT_ONCE_MAX)),
            overviews,
            restart_verdict: Default::default(),
        }))
    }

    /// Serves the API on `listener`. See the free function [`serve`].
    pub async fn serve(self, listener: impl Into<Listener>) -> io::Result<()> {
        let node = self.node().clone();
        let shutdown = self.stop().clone();
        http_server::serve(listener.into(), node, self.into_spec(), shutdown).await
    }

    pub(crate) fn into_spec(self) -> ServerSpec {
        let manual_routes = manual::routes(self.0.extras.clone());
        let connections = self.0.connections.clone();

        ServerSpec {
            name: "HTTP",
            router: router(self.clone()).merge(manual_routes),
            without_tls: None,
            connections,
            http2: Some(Http2 { requests_max: HTTP2_REQUESTS_MAX, offers_alpn: false }),
            is_heartbeat: Some(|method, path| method == "PUT" && path.starts_with("/v1/sessions/")),
            reject: IntoResponse::into_response,
            adapt_rejection: Some(Arc::new(move |request, rejection| {
                request::front::adapt_rejection(&self, request, rejection)
            })),
            node_header: Some(answer::NODE),
        }
    }

    /// Returns the gauges of the HTTP API and of the other protocols. The node's own metrics are
    /// not included.
    pub fn gauges(&self) -> Vec<Gauge> {
        let mut gauges = vec![
            ("roost_http_connections", self.0.connections.taken() as f64),
            ("roost_http_connections_max", self.0.connections.max() as f64),
            ("roost_http_requests_under_way_max", HTTP_REQUESTS_MAX as f64),
        ];
        gauges.extend(self.0.extras.gauges.iter().flat_map(|gauges| gauges()));
        gauges
    }

    /// Records and reports incidents whenever this node is the leader. Never returns.
    pub async fn run_incident_reporter(self, send: WebhookSender) {
        self.incident_task().run(Some(send)).await;
    }

    /// Like [`Self::run_incident_reporter`], for a node without a webhook.
    pub async fn run_incident_recorder(self) {
        self.incident_task().run(None).await;
    }

    fn incident_task(&self) -> IncidentTask {
        IncidentTask {
            node: self.node().clone(),
            overviews: self.0.overviews.clone(),
            origin: self.0.extras.origins.first().map(WebOrigin::to_string),
        }
    }

    fn node(&self) -> &Node {
        &self.0.node
    }

    /// Returns the node's load in thousandths of its capacity.
    fn pressure(&self) -> u32 {
        let requests = self.0.meters.requests().taken().saturating_mul(1_000) / HTTP_REQUESTS_MAX;
        self.node().monitoring().pressure().max(u32::try_from(requests).unwrap_or(u32::MAX))
    }

    fn stop(&self) -> &CancellationToken {
        &self.0.stop
    }
}
