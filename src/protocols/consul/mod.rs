//! Consul's HTTP API: service discovery and registration, keys, sessions and locks.
//!
//! This module only translates; the rules live in `crate::services` and in the tree. Consul clients
//! expect an agent on every host. roost identifies the host by the request's source address
//! instead, so two hosts can use the same service and check IDs.
//!
//! | file | purpose |
//! |---|---|
//! | `request`, `query_options` | caller identity and query parameters |
//! | `filter`, `duration` | `?filter=` expressions and Go durations |
//! | `wait` | blocking queries for services |
//! | `visible_instances` | aggregates over all instances |
//! | `read` | health, catalog and status endpoints |
//! | `agent` | agent endpoints, which show what the client's own host has registered |
//! | `write`, `definition`, `registrations` | service and check registration, and lookup by ID |
//! | `catalog`, `catalog_definition` | registration on named nodes |
//! | `nodes`, `node_copy` | nodes without instances, and what an instance stores about its node |
//! | `host_names` | the second address and the name of a registering host |
//! | `members` | the cluster's own nodes, as the service `consul` |
//! | `kv`, `session`, `txn` | keys, sessions and transactions |
//! | `store` | what those three share: consistency, blocking queries and status codes |
//! | `session_checks` | the node and the checks to which a session is tied |
//! | `events` | the empty list of events |
//! | `migration` | the endpoint with which `roost mirror` continues Consul's indexes |
//! | `model`, `response` | instance JSON, response headers and errors |
//! | `interface` | configuration section and startup |
//!
//! Consul-specific fields are stored in the instance's metadata
//! ([`CheckedService`](roost_core::registry::CheckedService)). The leader runs the health checks
//! (`src/cluster/node/instances/health/checks.rs`). See `docs/compatibility/CONSUL.md` for the
//! manual.

mod agent;
mod catalog;
mod catalog_definition;
mod definition;
mod duration;
mod events;
mod filter;
mod host_names;
mod interface;
mod kv;
pub mod limits;
mod members;
mod migration;
mod model;
mod node_copy;
mod nodes;
mod query_options;
mod read;
mod registrations;
mod request;
mod response;
mod session;
mod session_checks;
mod store;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod txn;
mod visible_instances;
mod wait;
mod write;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::CACHE_CONTROL;
use axum::http::{HeaderValue, Method, StatusCode, Uri};
use axum::middleware::{Next, from_fn_with_state, map_request};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, put};
use futures::FutureExt;
use percent_encoding::percent_decode_str;
use tokio_util::sync::CancellationToken;

use roost_cluster::fair_limit::FairLimit;
use roost_cluster::node::{Gauge, Node};
use roost_core::registry::CheckStatus;
use roost_core::sites::{DEFAULT_DATACENTER, Datacenters};
use roost_net::process::memory_budget;
use roost_net::tls::Listener;

use crate::http_server::{self, BusyStatus, ResponseCache, ServerSpec, erased};
use crate::services::Catalogue;
use limits::{
    CONSUL_BODIES_BYTES_MAX, CONSUL_CONNECTIONS_MAX, CONSUL_REPORTS_MAX, CONSUL_WRITES_MAX,
};
use response::{ConsulError, IndexedBody};

pub use interface::{ABOUT, Section};

/// The default datacenter name.
pub const DATACENTER: &str = DEFAULT_DATACENTER;

/// State shared by all Consul requests.
pub struct ConsulServer {
    node: Node,
    datacenters: Datacenters,
    stop: CancellationToken,
    connections: FairLimit,
    /// Limits concurrent write requests.
    writes: FairLimit,
    /// Limits concurrent TTL check updates and session renewals. This is separate from `writes`
    /// because registrations can block while there is no leader.
    check_updates: FairLimit,
    /// Limits the memory used by request bodies, in bytes.
    bodies: FairLimit,
    response_hashes: wait::ResponseHashes,
    response_cache: ResponseCache<IndexedBody>,
    catalogue: Catalogue<visible_instances::VisibleInstances>,
    registrations: Catalogue<registrations::Registrations>,
    requests: AtomicUsize,
    failed_requests: AtomicUsize,
    /// Each blocking query holds a clone, so the reference count tracks how many are waiting.
    blocking_queries: Arc<()>,
}

impl ConsulServer {
    /// Creates a server for `node` that presents itself as `datacenter`. Blocking queries return
    /// when `stop` is cancelled.
    pub fn new(node: Node, datacenter: String, stop: CancellationToken) -> Arc<ConsulServer> {
        let datacenters = Datacenters { configured: datacenter, is_exact: false };
        ConsulServer::with_datacenters(node, datacenters, stop)
    }

    fn with_datacenters(
        node: Node,
        datacenters: Datacenters,
        stop: CancellationToken,
    ) -> Arc<ConsulServer> {
        Arc::new(ConsulServer {
            catalogue: Catalogue::new(node.clone()),
            registrations: Catalogue::new(node.clone()),
            response_cache: ResponseCache::new(node.sessions().read_memory()),
            node,
            datacenters,
            stop,
            connections: http_server::connection_limit(CONSUL_CONNECTIONS_MAX),
            writes: FairLimit::new(CONSUL_WRITES_MAX),
            check_updates: FairLimit::new(CONSUL_REPORTS_MAX),
            bodies: FairLimit::new(memory_budget(CONSUL_BODIES_BYTES_MAX)),
            response_hashes: wait::ResponseHashes::default(),
            requests: AtomicUsize::new(0),
            failed_requests: AtomicUsize::new(0),
            blocking_queries: Arc::new(()),
        })
    }

    /// Returns the current metrics.
    pub fn gauges(&self) -> Vec<Gauge> {
        let count = |counter: &AtomicUsize| counter.load(Ordering::Relaxed) as f64;
        vec![
            ("roost_consul_connections", self.connections.taken() as f64),
            ("roost_consul_connections_max", self.connections.max() as f64),
            ("roost_consul_requests", count(&self.requests)),
            ("roost_consul_requests_failed", count(&self.failed_requests)),
            (
                "roost_consul_queries_waiting",
                (Arc::strong_count(&self.blocking_queries) - 1) as f64,
            ),
        ]
    }
}

/// Serves Consul clients on `listener` until `shutdown` is cancelled, which also finishes blocking
/// queries. Returns once all connections are closed.
///
/// Fails if the listener's local address cannot be read.
pub async fn serve(
    listener: Listener,
    server: Arc<ConsulServer>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let node = server.node.clone();
    let connections = server.connections.clone();

    let warm_server = server.clone();
    // Warm the catalog so that the first client does not wait for all instances to be read. Unless
    // there are per-service access rules, all clients share this view.
    tokio::spawn(async move { drop(warm_server.catalogue.all(&[], "").await) }.boxed());

    let name = ABOUT.title;
    let router = router(server);
    let without_tls = None;
    let http2 = None;
    let refuse = |err| ConsulError::from(err).into_response();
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
    http_server::serve(listener, node, served, shutdown).await
}

/// Builds the router. Names and IDs are matched with wildcards because they can contain slashes,
/// which most clients do not escape.
fn router(server: Arc<ConsulServer>) -> Router {
    let set_status = |status| put(move |request| write::set_check_status(request, status));

    let routes = Router::new()
        .route("/v1/status/leader", get(erased!(read::leader)))
        .route("/v1/status/peers", get(erased!(read::peers)))
        .route("/v1/catalog/datacenters", get(erased!(read::datacenters)))
        .route("/v1/catalog/services", get(erased!(read::services)))
        .route(
            "/v1/catalog/service/{*name}",
            get(erased!(|request| read::service(request, read::render_catalog))),
        )
        .route("/v1/catalog/register", put(erased!(catalog::register)))
        .route("/v1/catalog/deregister", put(erased!(catalog::deregister)))
        .route("/v1/catalog/nodes", get(erased!(read::nodes)))
        .route("/v1/catalog/node/{*node}", get(erased!(read::node)))
        .route(
            "/v1/health/service/{*name}",
            get(erased!(|request| read::service(request, read::render_health))),
        )
        .route(
            "/v1/health/checks/{*name}",
            get(erased!(|request| read::service(request, read::render_checks))),
        )
        .route("/v1/health/state/{state}", get(erased!(read::health_state)))
        .route("/v1/health/node/{*node}", get(erased!(read::health_node)))
        .route("/v1/agent/self", get(erased!(agent::agent_self)))
        .route("/v1/agent/host", get(erased!(agent::host)))
        .route("/v1/agent/version", get(erased!(agent::version)))
        .route("/v1/agent/members", get(erased!(agent::members)))
        .route("/v1/agent/services", get(erased!(agent::services)))
        .route("/v1/agent/service/{*id}", get(erased!(agent::service)))
        .route("/v1/agent/checks", get(erased!(agent::checks)))
        .route("/v1/agent/health/service/id/{*id}", get(erased!(agent::health_by_id)))
        .route("/v1/agent/health/service/name/{*name}", get(erased!(agent::health_by_name)))
        .route("/v1/agent/service/register", put(erased!(write::register)))
        .route("/v1/agent/service/deregister/{*id}", put(erased!(write::deregister)))
        .route("/v1/agent/service/maintenance/{*id}", put(erased!(write::maintenance)))
        .route("/v1/agent/check/register", put(erased!(write::register_check)))
        .route("/v1/agent/check/deregister/{*id}", put(erased!(write::deregister_check)))
        .route("/v1/agent/check/pass/{*id}", set_status(CheckStatus::Passing))
        .route("/v1/agent/check/warn/{*id}", set_status(CheckStatus::Warning))
        .route("/v1/agent/check/fail/{*id}", set_status(CheckStatus::Critical))
        .route("/v1/agent/check/update/{*id}", put(erased!(write::update_check)))
        .route("/v1/kv/", get(erased!(kv::get)).put(erased!(kv::put)))
        .route("/v1/kv/", delete(erased!(kv::delete)))
        .route("/v1/kv/{*key}", get(erased!(kv::get)))
        .route("/v1/kv/{*key}", put(erased!(kv::put)))
        .route("/v1/kv/{*key}", delete(erased!(kv::delete)))
        .route("/v1/event/list", get(erased!(events::list)))
        .route("/v1/txn", put(erased!(txn::run)))
        .route("/v1/roost/index/{index}", put(erased!(migration::raise_index)))
        .route("/v1/session/create", put(erased!(session::create)))
        .route("/v1/session/renew/{*id}", put(erased!(session::renew)))
        .route("/v1/session/destroy/{*id}", put(erased!(session::destroy)))
        .route("/v1/session/info/{*id}", get(erased!(session::info)))
        .route("/v1/session/list", get(erased!(session::list)))
        .route("/v1/session/node/{*node}", get(erased!(session::list)))
        .method_not_allowed_fallback(async || {
            ConsulError::new(StatusCode::METHOD_NOT_ALLOWED, "method not allowed")
        })
        .fallback(async |uri: Uri| unsupported_endpoint(uri.path()))
        .layer(from_fn_with_state(server.clone(), limit_and_count))
        .with_state(server);

    // A layer runs after routing, so the path must be cleaned by an outer router.
    Router::new().fallback_service(routes).layer(map_request(clean_path))
}

/// Serves a request under the path that Consul would redirect it to: repeated slashes count as one,
/// and `/v1/kv` is `/v1/kv/`.
///
/// Rejects a recursive deletion whose prefix would change. A script that deletes `config/$NAME/`
/// with an empty variable does not mean all of `config/`, and Consul deletes nothing for it either.
/// A single key can be deleted under any path at which it can be written.
async fn clean_path(mut request: Request) -> Result<Request, ConsulError> {
    let path = request.uri().path();

    // The IDs of services and checks can contain URLs.
    let has_extra_slashes = path.contains("//") && !path.starts_with("/v1/agent/");
    if !has_extra_slashes && path != "/v1/kv" {
        return Ok(request);
    }

    let mut chars: Vec<char> = path.chars().collect();
    chars.dedup_by(|next, previous| *next == '/' && *previous == '/');
    let mut target = String::from_iter(chars);
    if target == "/v1/kv" {
        target.push('/');
    }

    if request.method() == Method::DELETE
        && is_recursive(request.uri())
        && let Some(key) = target.strip_prefix("/v1/kv/")
        && path.split_once("/kv/").is_none_or(|(_, sent)| sent != key)
    {
        return Err(ConsulError::bad_request(
            "Invalid key: the path has an empty segment or lacks the slash after /v1/kv, so \
             nothing was deleted",
        ));
    }

    if let Some(query) = request.uri().query() {
        target = format!("{target}?{query}");
    }

    if let Ok(uri) = target.parse() {
        *request.uri_mut() = uri;
    }
    Ok(request)
}

/// Returns whether the query has the parameter `recurse`.
fn is_recursive(uri: &Uri) -> bool {
    let pairs = uri.query().unwrap_or_default().split('&');
    let mut names = pairs.filter_map(|pair| pair.split('=').next());
    names.any(|name| percent_decode_str(name).decode_utf8_lossy() == "recurse")
}

/// Returns the error for an unsupported endpoint.
///
/// Uses Consul's own error for a disabled feature if there is one, and 501 otherwise. Clients would
/// take 404 to mean "no such key", 403 an invalid token, and 500 a reason to retry.
fn unsupported_endpoint(path: &str) -> ConsulError {
    let mut parts = path.strip_prefix("/v1/").unwrap_or_default().split('/');
    let segments = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let unsupported = StatusCode::NOT_IMPLEMENTED;

    let (status, message) = match segments {
        ("connect", _) | ("agent" | "catalog" | "health", "connect") => {
            let message = "Connect must be enabled in order to use this endpoint";
            (StatusCode::INTERNAL_SERVER_ERROR, message)
        }
        ("acl", _) => (StatusCode::UNAUTHORIZED, "ACL support disabled"),
        ("query", _) => (
            unsupported,
            "roost does not support prepared queries, but its DNS serves SERVICE.query.consul",
        ),
        ("event", _) => (unsupported, "roost does not support Consul events"),
        ("agent", "maintenance") => (
            unsupported,
            "roost does not support node maintenance mode: use service maintenance mode instead",
        ),
        _ => (StatusCode::NOT_FOUND, "Invalid URL path: not a recognized HTTP API endpoint"),
    };

    ConsulError::new(status, message)
}

/// Returns whether a request reports the status of a check, or renews a session.
fn is_heartbeat(method: &Method, path: &str) -> bool {
    let is_renewal = path.starts_with("/v1/session/renew/");
    let check_action = path.strip_prefix("/v1/agent/check/");
    let is_check_update = check_action
        .is_some_and(|action| !action.starts_with("register") && !action.starts_with("deregister"));
    method == Method::PUT && (is_check_update || is_renewal)
}

/// Middleware that limits concurrent writes and counts requests.
async fn limit_and_count(
    State(server): State<Arc<ConsulServer>>,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path();
    let is_for_store = store::is_store_path(path);

    // Status reports for checks and renewals of sessions have their own limit, so that other writes
    // cannot crowd them out.
    let limit = match *request.method() {
        Method::PUT if is_heartbeat(&Method::PUT, path) => Some(&server.check_updates),
        Method::PUT | Method::DELETE => Some(&server.writes),
        _ => None,
    };

    let network = http_server::client_network(request.extensions());
    let mut response = match limit.map(|limit| limit.take(network, 1)) {
        Some(None) => ConsulError::busy().into_response(),
        // The binding holds the permit until the handler returns.
        _permit => next.run(request).await,
    };
    if is_for_store {
        *response.status_mut() = store::store_status(response.status());
        response.extensions_mut().insert(BusyStatus(StatusCode::INTERNAL_SERVER_ERROR));

        // Keys can hold secrets, and a session's ID is enough to end it.
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }

    server.requests.fetch_add(1, Ordering::Relaxed);
    if response.status().is_server_error() {
        server.failed_requests.fetch_add(1, Ordering::Relaxed);
    }
    response
}
