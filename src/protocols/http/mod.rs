//! The HTTP interface: JSON. docs/HTTP.md is its contract.
//!
//! A request becomes a checked [`Op`](crate::types::Op) or a read of an immutable tree, and the result becomes JSON. The
//! tree has all rules of the registry, and the [`Node`] does all waiting. This module only translates.
//!
//! `http_server` accepts the connection. `front` counts and limits the requests of a route, and finds out who sends them. `extract` reads
//! path, query, headers, session and body for the handlers, which are in the file for their topic. If anything fails, the answer is an
//! `error::ServiceError`. Clients therefore always get the documented JSON.
//!
//! **Rules:**
//!
//! - A route cannot exist without its entry in the OpenAPI document, nor the reverse: both come from one declaration.
//! - Invalid input is refused with a reason and never causes a panic. Every size has a limit in `limits`.
//! - If a client may not read a znode, it learns only the name from the parent's list. Reads, snapshots and changes all
//!   check the access control list.
//! - One idempotency key gives one answer, even if a request needs several transactions.
//! - Large answers are written piece by piece while the client reads them.
//!
//! This module has no state except counters, and knows nothing about consensus, storage or peers.

mod access;
mod answer;
#[cfg(test)]
mod api_tests;
mod audit;
mod backup;
mod cluster;
mod console;
mod dto;
mod error;
mod events;
mod extract;
mod fields;
mod front;
mod history;
#[cfg(test)]
mod hostile_tests;
mod incidents;
mod login_expiry;
mod long_reads;
mod manual;
mod metrics;
mod multi;
mod openapi;
mod operation;
mod origin;
mod override_trial;
mod overrides;
mod overview;
mod policies;
mod policy_trial;
mod protection;
mod read;
mod remark;
mod report;
mod routes;
mod search;
mod service_override;
mod services;
mod sessions;
mod stream;
mod syntax;
#[cfg(test)]
mod tests;
mod undo;
mod watch;
mod znodes;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use axum::body::Bytes;
use axum::response::{IntoResponse, Response};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::fair_limit::FairLimit;
use crate::http_server::{self, Http2, ResponseCache, Served};
use crate::interface::{Commands, Gauges};
use crate::limits::{
    BACKUPS_AT_ONCE_MAX, HTTP_BODIES_BYTES_MAX, HTTP_CONNECTIONS_MAX, HTTP_REQUESTS_MAX,
    HTTP2_REQUESTS_MAX,
};
use crate::manual::Manual;
use crate::node::{Gauge, Node};
use crate::process::memory_part;
use crate::services::operate::fleet::OverviewCache;
use crate::tls::Listener;
use error::ServiceError;
use extract::{
    Accept, Asked, At, Caller, IfMatch, IfNoneMatch, Json, LastEventId, RawData, RemoveParams,
    Sent, Url,
};
use long_reads::long_read;
use metrics::Meters;
use read::{PageParams, Read, ReadParams, in_range};

pub use dto::acl_out;
pub use error::codes as error_codes;
pub use origin::WebOrigin;
pub use report::Messenger;
pub use routes::{document, router};

/// What the rest of the program contributes to this interface, which does not know the others.
#[derive(Default)]
pub struct HttpExtras {
    /// The metrics of the other interfaces.
    pub gauges: Vec<Gauges>,
    /// The commands of ZooKeeper's AdminServer, if the node serves ZooKeeper clients.
    pub commands: Option<Box<dyn Commands>>,
    /// The origins of web pages that may change the cluster, besides those of this machine and of the members.
    pub origins: Vec<WebOrigin>,
    /// The names of the other registries whose clients this node serves, each with the address on which it listens.
    pub addresses: Vec<(&'static str, SocketAddr)>,
    /// The manual that this interface serves.
    pub manual: Option<Manual>,
}

/// Serves the HTTP interface on this socket until `shutdown`, which also ends its streams and polls. Returns when all connections are
/// closed. Error: the address of the socket cannot be read.
pub async fn serve(
    listener: impl Into<Listener>,
    node: Node,
    extras: Arc<HttpExtras>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    HttpServer::new(node, extras, shutdown).serve(listener).await
}

type HttpResult = Result<Response, ServiceError>;

/// The HTTP interface of a node, which all handlers share. Cloning it is cheap.
#[derive(Clone)]
pub struct HttpServer(Arc<Inner>);

struct Inner {
    node: Node,
    meters: Meters,
    stop: CancellationToken,
    extras: Arc<HttpExtras>,
    /// The text of the OpenAPI document. It is set when the routes are declared.
    document: OnceLock<Bytes>,
    /// The rest of [`HTTP_BODIES_BYTES_MAX`].
    bodies: FairLimit,
    connections: FairLimit,
    /// The rest of [`BACKUPS_AT_ONCE_MAX`].
    backups: Arc<Semaphore>,
    glances: OverviewCache,
    /// The lists that streams send.
    lists: ResponseCache<Bytes>,
}

impl HttpServer {
    /// Returns the interface of this node. `stop` ends it, with its streams and polls.
    pub fn new(node: Node, extras: Arc<HttpExtras>, stop: CancellationToken) -> HttpServer {
        HttpServer(Arc::new(Inner {
            node,
            meters: Meters::default(),
            stop,
            extras,
            document: OnceLock::new(),
            bodies: FairLimit::new(memory_part(HTTP_BODIES_BYTES_MAX)),
            connections: FairLimit::new(HTTP_CONNECTIONS_MAX),
            backups: Arc::new(Semaphore::new(BACKUPS_AT_ONCE_MAX)),
            glances: OverviewCache::default(),
            lists: ResponseCache::default(),
        }))
    }

    /// Does what the function [`serve`] does.
    pub async fn serve(self, listener: impl Into<Listener>) -> io::Result<()> {
        let (node, shutdown) = (self.node().clone(), self.stop().clone());
        let (pages, connections) =
            (manual::routes(self.0.extras.clone()), self.0.connections.clone());
        let router = router(self).merge(pages);
        let http2 = Some(Http2 { requests_max: HTTP2_REQUESTS_MAX, is_in_handshake: false });
        let refuse = IntoResponse::into_response;
        let (name, without_tls) = ("HTTP", None);
        let served = Served { name, router, without_tls, connections, http2, refuse };
        http_server::serve(listener.into(), node, served, shutdown).await
    }

    /// Returns the metrics of this interface and of what the rest of the program contributes, without those of the node.
    pub fn gauges(&self) -> Vec<Gauge> {
        let mut gauges = vec![
            ("roost_http_connections", self.0.connections.taken() as f64),
            ("roost_http_connections_max", HTTP_CONNECTIONS_MAX as f64),
            ("roost_http_requests_under_way_max", HTTP_REQUESTS_MAX as f64),
        ];
        gauges.extend(self.0.extras.gauges.iter().flat_map(|gauges| gauges()));
        gauges
    }

    fn node(&self) -> &Node {
        &self.0.node
    }

    /// Returns the load of the node, in thousandths of its capacity.
    fn pressure(&self) -> u32 {
        let requests = self.0.meters.requests().taken().saturating_mul(1_000) / HTTP_REQUESTS_MAX;
        self.node().monitoring().pressure().max(u32::try_from(requests).unwrap_or(u32::MAX))
    }

    fn stop(&self) -> &CancellationToken {
        &self.0.stop
    }
}
