//! The etcd v3 API: unmodified etcd clients can use keys, leases and watches. See
//! `docs/compatibility/ETCD.md` for the manual.
//!
//! Each key is a znode under `/etcd`, a revision is a zxid, and a lease is a session.
//!
//! | file | purpose |
//! |---|---|
//! | `messages` | protobuf messages |
//! | `gateway` | their JSON encoding, as in etcd's gRPC gateway |
//! | `error` | errors, with the exact messages that clients compare |
//! | `calls` | method dispatch for gRPC and JSON |
//! | `kv` `size` | the KV service: ranges, writes and transactions |
//! | `conditional` | transactions whose comparisons select a branch without writes |
//! | `lease` `in_order` | the Lease service |
//! | `watch` `events` `catch_up` | the Watch service |
//! | `services` `service_watch` | the services of all protocols, exposed as keys |
//! | `candidates` | the Lock and Election services |
//! | `cancellation` | deletes the key of a candidate whose call has ended early |
//! | `cluster` | members, status and maintenance |
//! | `health` | health checks |
//! | `login` `tokens` | authentication, and tokens that stay valid while they are in use |
//! | `prefix` | prefixes without a trailing slash, for users who may read only one directory |
//! | `interface` | configuration section and startup |
//!
//! **Rules:**
//!
//! - Clients retry a write automatically only if the error says that nothing was applied. A write
//!   with an unknown outcome must therefore fail with a different message.
//! - A watch survives only the status code `Unavailable`. After any other code, the Go client stops
//!   delivering events for good.
//! - Clients trust an empty response. A node therefore does not respond if it has no state, or an
//!   older state than the client has seen.

mod calls;
mod cancellation;
mod candidates;
mod catch_up;
mod cluster;
mod conditional;
mod error;
mod events;
mod gateway;
mod health;
mod in_order;
mod interface;
mod kv;
mod lease;
pub mod limits;
mod login;
mod messages;
mod prefix;
mod service_watch;
mod services;
mod size;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod tokens;
mod watch;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use roost_cluster::fair_limit::FairLimit;
use roost_cluster::node::{Gauge, Node};
use roost_core::types::Zxid;
use roost_net::process::memory_budget;
use roost_net::tls::Listener;

use crate::http_server::grpc::{self, Code, Status};
use crate::http_server::{self, Http2, ServerSpec};
use crate::services::Catalogue;
use calls::{MethodRouter, json_value_response};
use limits::{
    ETCD_BODIES_BYTES_MAX, ETCD_CALLS_MAX, ETCD_CALLS_PER_CONNECTION_MAX, ETCD_CONNECTIONS_MAX,
};
use messages::ResponseHeader;
use services::ServiceKeys;
use tokens::ActiveTokens;
use watch::WatchStream;

pub use interface::{ABOUT, Section};

/// The etcd version to report. Clients reject servers that are more than one minor version older
/// than they are.
const VERSION: &str = "3.6.0";

/// The etcd server of one node. Clones share the same state.
#[derive(Clone)]
pub struct EtcdServer(Arc<Inner>);

struct Inner {
    node: Node,
    /// The port that the etcd API listens on.
    port: u16,
    stop: CancellationToken,
    connections: FairLimit,

    /// Limits the number of concurrent calls.
    calls: FairLimit,
    /// The number of requests served, and the number that failed with `Unavailable`.
    request_counts: [AtomicU64; 2],
    /// Limits the memory used by JSON request bodies, in bytes.
    bodies: FairLimit,
    services: Catalogue<ServiceKeys>,
    tokens: ActiveTokens,
}

impl EtcdServer {
    /// Creates a server for `node` that listens on `port`. Its streams close when `stop` is
    /// cancelled.
    pub fn new(node: Node, port: u16, stop: CancellationToken) -> EtcdServer {
        EtcdServer(Arc::new(Inner {
            services: Catalogue::new(node.clone()),
            node,
            port,
            stop,
            connections: http_server::connection_limit(ETCD_CONNECTIONS_MAX),
            calls: FairLimit::new(ETCD_CALLS_MAX),
            request_counts: Default::default(),
            tokens: ActiveTokens::default(),
            bodies: FairLimit::new(memory_budget(ETCD_BODIES_BYTES_MAX)),
        }))
    }

    /// Returns the current metrics.
    pub fn gauges(&self) -> Vec<Gauge> {
        let [requests, failed] = &self.0.request_counts;
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
        vec![
            ("roost_etcd_requests", count(requests)),
            ("roost_etcd_requests_failed", count(failed)),
            ("roost_etcd_calls", self.0.calls.taken() as f64),
            ("roost_etcd_connections", self.0.connections.taken() as f64),
            ("roost_etcd_connections_max", self.0.connections.max() as f64),
        ]
    }

    /// Updates the request counters with the result of a call.
    fn record_result<T>(&self, result: &Result<T, Status>) {
        let [requests, failed] = &self.0.request_counts;
        requests.fetch_add(1, Ordering::Relaxed);
        if result.as_ref().is_err_and(|status| status.code == Code::Unavailable) {
            failed.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Builds the header of a response that reflects all changes up to `zxid`. No field is ever
    /// zero.
    fn header(&self, zxid: Zxid) -> Option<ResponseHeader> {
        let node = &self.0.node;
        Some(ResponseHeader {
            cluster_id: node.cluster_id().map_or(1, |id| id as u64 | 1),
            member_id: node.id(),
            revision: revision(zxid).max(1),
            raft_term: node.leadership().term.max(1),
        })
    }
}

/// Converts a zxid to an etcd revision.
fn revision(zxid: Zxid) -> i64 {
    i64::try_from(zxid.0).unwrap_or(i64::MAX)
}

/// Serves etcd clients on `listener` until the server's `stop` token is cancelled. Returns once all
/// connections are closed.
///
/// Fails if the listener's local address cannot be read.
pub async fn serve(listener: Listener, server: EtcdServer) -> io::Result<()> {
    let tls_required = "this port requires TLS: use https://";
    let served = ServerSpec {
        name: ABOUT.title,
        router: router(&server),
        without_tls: Some(Router::new().fallback(async move || {
            grpc::unary(Err(Status::new(Code::Unavailable, tls_required)))
        })),
        connections: server.0.connections.clone(),
        http2: Some(Http2 { requests_max: ETCD_CALLS_PER_CONNECTION_MAX, offers_alpn: true }),
        is_heartbeat: Some(|_, path| {
            path.ends_with("/LeaseKeepAlive") || path.ends_with("/lease/keepalive")
        }),
        reject: http_server::plain_text_error,
        adapt_rejection: None,
        node_header: None,
    };

    let node = server.0.node.clone();
    let stop = server.0.stop.clone();
    tokio::select! {
        biased;
        result = http_server::serve(listener, node, served, stop) => result,
        never = server.0.tokens.run(&server.0.node) => match never {},
    }
}

fn router(server: &EtcdServer) -> Router {
    let version = || {
        json_value_response(
            StatusCode::OK,
            &json!({ "etcdserver": VERSION, "etcdcluster": VERSION }),
        )
    };
    let router =
        Router::new().route("/version", get(async move || version())).fallback(cluster::fallback);

    let mut methods = MethodRouter { server: server.clone(), router };
    methods = kv::add(methods);
    methods = lease::add(methods);
    methods = candidates::add(methods);
    methods = cluster::add(methods);
    methods = health::add(methods);
    methods = login::add(methods);
    let methods = methods.streaming::<WatchStream>("/etcdserverpb.Watch/Watch", "/v3/watch");

    // Unless a state is set, axum rebuilds a method's service for every request.
    methods.router.with_state(())
}
