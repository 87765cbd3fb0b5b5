//! The REST API of Netflix Eureka, as used by Spring Cloud. See `docs/compatibility/EUREKA.md` for
//! the manual.
//!
//! This module only translates requests into calls to `crate::services`, which has the registry's
//! rules. An instance is stored in roost's native layout with its own session, whose timeout comes
//! from the lease duration.
//!
//! | file | purpose |
//! |---|---|
//! | `request` | URL routing |
//! | `format` | JSON and XML |
//! | `instance` | conversion between Eureka's instances and the registry's |
//! | `writes` | registrations, heartbeats and updates |
//! | `applications`, `recent_changes` | the applications, and the recent changes for deltas |
//! | `interface` | configuration section and startup |
//! | `lists`, `page`, `body` | responses to reads |
//!
//! **Rules:**
//!
//! - Clients hold no session token, and may send each request to a different node. The session is
//!   therefore looked up by the path of the registration. Only instances that were registered
//!   through Eureka can be renewed or changed here.
//! - A client re-registers when a heartbeat returns 404, so a node returns 404 only after it has
//!   applied the instance's removal, or if the client has changed the instance. A node that cannot
//!   tell returns 503, and the client tries the next one.
//! - Clients reject a whole list if one field has an unexpected type, so `instance` validates every
//!   field.
//! - Java clients parse the response to a heartbeat or query as an instance or list, whatever its
//!   status. If the body is plain text, they ignore the status and never re-register after a 404.
//!   These errors therefore have no body, and carry their reason in a header.

mod applications;
mod body;
mod format;
mod instance;
mod interface;
pub mod limits;
mod lists;
mod members;
mod page;
mod past_deletions;
mod recent_changes;
mod request;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod writes;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tokio_util::sync::CancellationToken;

use roost_cluster::fair_limit::FairLimit;
use roost_cluster::node::{Gauge, Node};
use roost_core::types::{Code, Error};
use roost_net::process::memory_budget;
use roost_net::tls::Listener;

use crate::http_server::{
    self, ListGate, ResponseCache, ServerSpec, authorization, check_client, client_network,
    parameters, with_limits,
};
use crate::services::error::ErrorCause::{Failed, Rejected};
use crate::services::{Caller, Catalogue, ServiceError};
use applications::Applications;
use format::Format;
use limits::{EUREKA_BODIES_BYTES_MAX, EUREKA_CONNECTIONS_MAX, EUREKA_REQUESTS_MAX};
use lists::EurekaPage;
use request::{EurekaOperation, RouteError, route_request};
use writes::Heartbeat;

pub use interface::{ABOUT, Section};

/// The request timeout. Clients wait for 5 to 10 seconds before they try the next node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// The `WWW-Authenticate` challenge for basic authentication (RFC 7617).
const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"roost\", charset=\"UTF-8\"");
/// The header that carries the reason for an error without a body.
const REASON: HeaderName = HeaderName::from_static("roost-reason");

/// The Eureka server of one node.
pub struct EurekaServer {
    node: Node,
    gate: ListGate,
    catalogue: Catalogue<Applications>,
    response_cache: ResponseCache<EurekaPage>,
    connections: FairLimit,
    requests: FairLimit,
    /// Limits the memory used by registration bodies, in bytes.
    bodies: FairLimit,
    reads: AtomicU64,
    registrations: AtomicU64,
    heartbeats: AtomicU64,
    /// The number of heartbeats that were rejected with 404, after which the client re-registers.
    unknown_heartbeats: AtomicU64,
    failures: AtomicU64,
}

fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl EurekaServer {
    /// Creates a server for `node`.
    pub fn new(node: Node) -> Arc<EurekaServer> {
        EurekaServer::with_stale_lists(node, false)
    }

    /// Like [`new`](EurekaServer::new), with the value of `discovery.serve_stale`.
    fn with_stale_lists(node: Node, serves_stale: bool) -> Arc<EurekaServer> {
        Arc::new(EurekaServer {
            gate: ListGate::new(node.clone(), serves_stale),
            catalogue: Catalogue::new(node.clone()),
            response_cache: ResponseCache::new(node.sessions().read_memory()),
            node,
            connections: http_server::connection_limit(EUREKA_CONNECTIONS_MAX),
            requests: FairLimit::new(EUREKA_REQUESTS_MAX),
            bodies: FairLimit::new(memory_budget(EUREKA_BODIES_BYTES_MAX)),
            reads: AtomicU64::default(),
            registrations: AtomicU64::default(),
            heartbeats: AtomicU64::default(),
            unknown_heartbeats: AtomicU64::default(),
            failures: AtomicU64::default(),
        })
    }

    /// Returns the current metrics.
    pub fn gauges(&self) -> Vec<Gauge> {
        let value = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
        vec![
            ("roost_eureka_connections", self.connections.taken() as f64),
            ("roost_eureka_connections_max", self.connections.max() as f64),
            ("roost_eureka_requests_under_way", self.requests.taken() as f64),
            ("roost_eureka_reads", value(&self.reads)),
            ("roost_eureka_registrations", value(&self.registrations)),
            ("roost_eureka_heartbeats", value(&self.heartbeats)),
            ("roost_eureka_heartbeats_unknown", value(&self.unknown_heartbeats)),
            ("roost_eureka_failures", value(&self.failures)),
        ]
    }

    fn router(self: &Arc<Self>) -> Router {
        Router::new().fallback(handle).with_state(self.clone())
    }
}

/// Serves Eureka clients on `listener` until `shutdown` is cancelled. Returns once all connections
/// are closed.
///
/// Fails if the listener's local address cannot be read.
pub async fn serve(
    listener: impl Into<Listener>,
    server: Arc<EurekaServer>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let router = server.router();
    let connections = server.connections.clone();
    let without_tls = Router::new().fallback(async || {
        text_response(StatusCode::BAD_REQUEST, "this port requires TLS: use https://".to_owned())
    });

    let name = ABOUT.title;
    let without_tls = Some(without_tls);
    let http2 = None;
    let refuse = |err| error_response(err, true);
    let served = ServerSpec {
        name,
        router,
        without_tls,
        connections,
        is_heartbeat: Some(is_heartbeat),
        http2,
        reject: refuse,
        adapt_rejection: None,
        node_header: None,
    };
    http_server::serve(listener.into(), server.node.clone(), served, shutdown).await
}

fn is_heartbeat(method: &Method, path: &str) -> bool {
    matches!(route_request(method.as_str(), path), Ok(EurekaOperation::Renew(..)))
}

fn text_response(status: StatusCode, text: String) -> Response {
    (status, [(header::CONTENT_TYPE, "text/plain; charset=utf-8")], text).into_response()
}

async fn handle(State(server): State<Arc<EurekaServer>>, request: Request) -> Response {
    let operation = match route_request(request.method().as_str(), request.uri().path()) {
        Ok(operation) => operation,
        Err(RouteError::Path) => {
            let message = "unknown URL: the Eureka API is under /eureka/apps";
            return text_response(StatusCode::NOT_FOUND, message.to_owned());
        }
        Err(RouteError::Method) => {
            let message = "method not allowed for this URL";
            return text_response(StatusCode::METHOD_NOT_ALLOWED, message.to_owned());
        }
    };

    let omit_error_body =
        matches!(operation, EurekaOperation::Read(_) | EurekaOperation::Renew(..));
    let network = client_network(request.extensions());
    let format = accepted_format(request.headers());
    let permit = match operation {
        EurekaOperation::Renew(..) => server.requests.take_beyond_share(network),
        _ => server.requests.take(network, 1),
    };
    let result = with_limits(permit, REQUEST_TIMEOUT, server.execute(operation, request)).await;
    let mut response = result.unwrap_or_else(|err| error_response(err, omit_error_body));
    if response.status().is_server_error() {
        increment(&server.failures);
    }

    // Netflix's server sends a content type even for an empty body, and a Python client fails
    // without one.
    let content_type = HeaderValue::from_static(format.content_type());
    response.headers_mut().entry(header::CONTENT_TYPE).or_insert(content_type);
    response
}

/// Builds the response for a failed request. With `omit_body`, the reason goes into a header
/// instead. Clients try their next server after any status that they do not expect.
fn error_response(err: ServiceError, omit_body: bool) -> Response {
    let reason = err.details();
    let status = match &reason.cause {
        Rejected(Code::AuthFailed) => StatusCode::UNAUTHORIZED,
        Rejected(Code::NoAuth) => StatusCode::FORBIDDEN,
        Rejected(Code::NoNode) => StatusCode::NOT_FOUND,
        Rejected(Code::NodeExists) | Failed(Error::Refused(_)) => StatusCode::CONFLICT,
        Rejected(Code::SessionExpired | Code::SessionMoved) => StatusCode::SERVICE_UNAVAILABLE,
        // An immediate retry would exceed the quota too, but capacity frees up as sessions end.
        Rejected(Code::QuotaExceeded) if reason.retry_after_ms.is_some() => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        Rejected(_) => StatusCode::BAD_REQUEST,
        Failed(Error::TooLarge { .. }) => StatusCode::PAYLOAD_TOO_LARGE,
        Failed(_) => StatusCode::SERVICE_UNAVAILABLE,
    };

    let message = err.into_message();
    let mut response = match HeaderValue::from_str(&message) {
        _ if !omit_body => text_response(status, message),
        Ok(message) => (status, [(REASON, message)]).into_response(),
        Err(_) => status.into_response(),
    };

    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, CHALLENGE);
    }
    response
}

fn accepted_format(headers: &HeaderMap) -> Format {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    Format::from_accept(accept.unwrap_or_default())
}

impl EurekaServer {
    /// Authenticates the caller and executes `operation`.
    async fn execute(
        &self,
        operation: EurekaOperation,
        request: Request,
    ) -> Result<Response, ServiceError> {
        let (parts, body) = request.into_parts();
        check_client(&parts)?;
        let credentials = authorization(&parts.headers)?;
        let peer = parts.extensions.get();
        let caller = Caller::authenticate_strictly(&self.node, peer, credentials).await?;

        // Box the futures of registrations and updates, so that the far more frequent reads and
        // heartbeats use little memory.
        match operation {
            EurekaOperation::Read(query) => {
                return lists::read(self, &caller, &query, &parts.headers).await;
            }
            EurekaOperation::Renew(app, id) => {
                increment(&self.heartbeats);
                let heartbeat = Heartbeat::from_query(parts.uri.query().unwrap_or_default());
                let result = writes::renew(&self.node, &caller, (&app, &id), heartbeat).await;
                if result.as_ref().is_err_and(|err| err.has_code(Code::NoNode)) {
                    increment(&self.unknown_heartbeats);
                }
                result?;
            }
            EurekaOperation::Register(app) => {
                let request = Request::from_parts(parts, body);
                Box::pin(writes::register(self, &caller, &app, request)).await?;
                return Ok(StatusCode::NO_CONTENT.into_response());
            }
            operation => {
                let params = parameters(&parts.uri);
                Box::pin(writes::modify(&self.node, &caller, &operation, params)).await?;
            }
        }
        Ok(StatusCode::OK.into_response())
    }
}
