//! etcd: programs keep their keys, leases and watches here without a change. docs/ETCD.md is the manual.
//!
//! Each key is a znode below `/etcd`, a revision is a zxid, and a lease is a session.
//!
//! | file | task |
//! |---|---|
//! | `messages` | the messages of the protocol |
//! | `gateway` | the same messages as JSON |
//! | `error` | refusals, with the texts that clients compare |
//! | `calls` | how a client calls a method, with gRPC or JSON |
//! | `kv` `size` | keys: ranges, changes and transactions |
//! | `conditional` | transactions whose comparisons select a branch without writes |
//! | `lease` | leases |
//! | `watch` `events` `catch_up` | watches |
//! | `services` `service_watch` | the services of all protocols as keys |
//! | `candidates` | locks and elections |
//! | `cluster` | members, status and maintenance |
//! | `health` | health checks |
//! | `login` `tokens` | authentication, and tokens that stay valid while they are used |
//! | `prefix` | prefixes without a trailing slash, for users who may read only one directory |
//! | `interface` | the section of the configuration, and how `server` opens the interface |
//!
//! **Rules:**
//!
//! - Clients repeat a write by themselves only if the refusal says that nothing was done. So a write whose outcome is unknown has another text.
//! - A watch survives only the code `Unavailable`. After any other one, a program in Go hears of no change any more.
//! - Clients believe an empty answer. So a node without a state, or with one older than the client has seen, does not answer.

mod calls;
mod candidates;
mod catch_up;
mod cluster;
mod conditional;
mod error;
mod events;
mod gateway;
mod health;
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

use crate::fair_limit::FairLimit;
use crate::http_server::grpc::{self, Code, Status};
use crate::http_server::{self, Http2, Served};
use crate::node::{Gauge, Node};
use crate::process::memory_part;
use crate::services::Catalogue;
use crate::tls::Listener;
use crate::types::Zxid;
use calls::{Methods, written};
use limits::{
    ETCD_BODIES_BYTES_MAX, ETCD_CALLS_MAX, ETCD_CALLS_PER_CONNECTION_MAX, ETCD_CONNECTIONS_MAX,
};
use messages::ResponseHeader;
use services::ServiceKeys;
use tokens::ActiveTokens;
use watch::WatchStream;

pub use interface::{ABOUT, Section};

/// Clients refuse servers that are older than themselves by more than one minor version.
const VERSION: &str = "3.6.0";

/// The interface of one node. A clone is the same one.
#[derive(Clone)]
pub struct EtcdServer(Arc<Inner>);

struct Inner {
    node: Node,
    /// The port of this interface.
    port: u16,
    stop: CancellationToken,
    connections: FairLimit,
    calls: FairLimit,
    /// Answered requests, and requests that have failed because of this node.
    answered: [AtomicU64; 2],
    /// The room that is left for requests with JSON, in bytes.
    bodies: FairLimit,
    services: Catalogue<ServiceKeys>,
    tokens: ActiveTokens,
}

impl EtcdServer {
    /// Returns the interface of a node on this port. Its streams end when `stop` is cancelled.
    pub fn new(node: Node, port: u16, stop: CancellationToken) -> EtcdServer {
        EtcdServer(Arc::new(Inner {
            services: Catalogue::new(node.clone()),
            node,
            port,
            stop,
            connections: FairLimit::new(ETCD_CONNECTIONS_MAX),
            calls: FairLimit::new(ETCD_CALLS_MAX),
            answered: Default::default(),
            tokens: ActiveTokens::default(),
            bodies: FairLimit::new(memory_part(ETCD_BODIES_BYTES_MAX)),
        }))
    }

    /// Returns its metrics.
    pub fn gauges(&self) -> Vec<Gauge> {
        let [requests, failed] = &self.0.answered;
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
        vec![
            ("roost_etcd_requests", count(requests)),
            ("roost_etcd_requests_failed", count(failed)),
            ("roost_etcd_calls", self.0.calls.taken() as f64),
            ("roost_etcd_connections", self.0.connections.taken() as f64),
            ("roost_etcd_connections_max", ETCD_CONNECTIONS_MAX as f64),
        ]
    }

    /// Counts the answer to a request.
    fn count<T>(&self, answer: &Result<T, Status>) {
        let [requests, failed] = &self.0.answered;
        requests.fetch_add(1, Ordering::Relaxed);
        if answer.as_ref().is_err_and(|status| status.code == Code::Unavailable) {
            failed.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the head of an answer that has everything up to this zxid. No client gets a zero.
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

/// Returns the revision that a zxid is for clients.
fn revision(zxid: Zxid) -> i64 {
    i64::try_from(zxid.0).unwrap_or(i64::MAX)
}

/// Serves etcd's clients on this socket until the interface's `stop`. Returns when all connections are closed. Error: the address of the socket
/// cannot be read.
pub async fn serve(listener: Listener, server: EtcdServer) -> io::Result<()> {
    let why = "this port requires TLS: use https://";
    let served = Served {
        name: ABOUT.title,
        router: router(&server),
        without_tls: Some(
            Router::new()
                .fallback(async move || grpc::unary(Err(Status::new(Code::Unavailable, why)))),
        ),
        connections: server.0.connections.clone(),
        http2: Some(Http2 { requests_max: ETCD_CALLS_PER_CONNECTION_MAX, is_in_handshake: true }),
        refuse: http_server::refused,
    };
    let (node, stop) = (server.0.node.clone(), server.0.stop.clone());
    tokio::select! {
        biased;
        result = http_server::serve(listener, node, served, stop) => result,
        never = server.0.tokens.run(&server.0.node) => match never {},
    }
}

fn router(server: &EtcdServer) -> Router {
    let version =
        || written(StatusCode::OK, &json!({ "etcdserver": VERSION, "etcdcluster": VERSION }));
    let router =
        Router::new().route("/version", get(async move || version())).fallback(cluster::unknown);
    let methods = Methods { server: server.clone(), router };
    let methods = [kv::add, lease::add, candidates::add, cluster::add, health::add, login::add]
        .into_iter()
        .fold(methods, |methods, add: fn(Methods) -> Methods| add(methods));
    let methods = methods.conversation::<WatchStream>("/etcdserverpb.Watch/Watch", "/v3/watch");
    // Without a state, axum would put the service of a method together again for each request.
    methods.router.with_state(())
}
