//! Tests of the HTTP API from a client's point of view, against an in-memory, single-node cluster.

mod access;
mod api;
mod audited;
mod backup;
mod browsers;
mod caching;
mod checks;
mod consumer_limits;
mod cost;
mod create_only;
mod document;
mod drain;
mod drained_runs;
mod event_ids;
mod expiry;
mod frameworks;
mod guards;
mod health;
mod hostile;
mod incidents;
mod increments;
mod joining;
mod keys;
mod large_services;
mod layouts;
mod list_stream;
mod live;
mod locks;
mod metadata;
mod namespaces;
mod node;
mod notified;
mod one_change;
mod overview;
mod permissions;
mod policies;
mod private_instances;
mod private_lists;
mod protection;
mod prune;
mod refusals;
pub(super) mod requests;
mod retries;
mod rules;
mod scale;
mod scripts;
mod services;
mod sessions;
mod soak;
mod staleness;
mod stream_headers;
mod subscriber_model;
mod subscribing;
mod traffic;
mod watch;
mod znodes;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use futures::StreamExt;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use roost_cluster::node::Node;
use roost_core::types::{Op, SessionId};
use roost_net::testing::PollDeadline;

use super::{HttpServer, router};
use crate::http_server::testing::{TestResponse, send};

/// An HTTP API and the node behind it.
struct TestApi {
    node: Node,
    server: HttpServer,
    stop: CancellationToken,
    router: Router,
}

impl TestResponse {
    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    /// Returns the status and the error code of an error response.
    fn error(&self) -> (u16, String) {
        (self.status, self.json()["code"].as_str().unwrap_or_default().to_owned())
    }
}

impl TestApi {
    async fn new() -> TestApi {
        TestApi::with_node(Node::in_memory().await)
    }

    fn with_node(node: Node) -> TestApi {
        let stop = CancellationToken::new();
        let server = HttpServer::new(node.clone(), Arc::default(), stop.clone());
        TestApi { router: router(server.clone()), node, server, stop }
    }

    /// Sends a request from 127.0.0.1. `request_line` is the method and URL, such as
    /// `GET /v1/cluster`.
    async fn send_streaming(
        &self,
        request_line: &str,
        headers: &[(&str, &str)],
        body: impl Into<Body>,
    ) -> axum::response::Response {
        send(&self.router, "127.0.0.1", request_line, headers, body).await
    }

    async fn send(
        &self,
        request_line: &str,
        headers: &[(&str, &str)],
        body: impl Into<Body>,
    ) -> TestResponse {
        TestResponse::read(self.send_streaming(request_line, headers, body).await).await
    }

    async fn get(&self, uri: &str) -> TestResponse {
        self.send(&format!("GET {uri}"), &[], "").await
    }

    async fn post(&self, uri: &str, body: impl Into<Body>) -> TestResponse {
        self.send(&format!("POST {uri}"), &[], body).await
    }

    /// Opens a session, and returns its ID and token.
    async fn open_session(&self) -> (String, String) {
        self.open_session_with(r#"{"timeout_ms":5000}"#).await
    }

    /// Like `open_session`, for a test that keeps the node busy for long, and sends no heartbeats.
    async fn open_long_session(&self) -> (String, String) {
        self.open_session_with(r#"{"timeout_ms":600000}"#).await
    }

    async fn open_session_with(&self, body: &'static str) -> (String, String) {
        let response = self.post("/v1/sessions", body).await;
        assert_eq!(response.status, 201);
        let text = |name: &str| response.json()[name].as_str().unwrap().to_owned();
        (text("session"), text("token"))
    }

    /// Registers a provider of a service.
    async fn register(&self, token: &str, service: &str, provider: Value) -> TestResponse {
        let uri = format!("POST /v1/services/{service}/providers");
        self.send(&uri, &[("roost-session", token)], provider.to_string()).await
    }
}

/// Reads the next event from a stream, and returns its name, ID and data. Skips comments and the
/// `retry` field.
async fn next_event(
    stream: &mut axum::body::BodyDataStream,
    buffer: &mut String,
) -> (String, Option<u64>, Value) {
    let deadline = PollDeadline::start();
    loop {
        deadline.check();
        if let Some((text, rest)) = buffer.split_once("\n\n") {
            let field = |name: &str| {
                text.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned)
            };
            let kind = field("event: ");
            let id = field("id: ");
            let data = field("data: ");
            *buffer = rest.to_owned();
            if let (Some(kind), Some(data)) = (kind, data) {
                let id = id.map(|id| id.parse().unwrap());
                return (kind, id, serde_json::from_str(&data).unwrap());
            }
            continue;
        }

        let chunk = stream.next().await.expect("the stream continues").unwrap();
        buffer.push_str(std::str::from_utf8(&chunk).unwrap());
    }
}

/// Waits until every transaction that the node has submitted so far is applied. A no-op is enough,
/// because one node's transactions are applied in order.
async fn flush_writes(node: &Node) {
    node.submit_ok(SessionId::NONE, Op::NOOP).await;
}

/// Advances the clock one second at a time until `condition` holds. Panics after a minute of
/// simulated time.
async fn advance_until(node: &Node, what: &str, condition: impl Fn() -> bool) {
    for _ in 0..60 {
        flush_writes(node).await;
        if condition() {
            return;
        }
        advance_time(Duration::from_secs(1)).await;
    }
    panic!("timed out after a minute waiting until {what}");
}

/// Advances the clock without really waiting. No disk write may be in flight, because the paused
/// clock does not wait for it.
async fn advance_time(time: Duration) {
    tokio::time::pause();
    // This returns immediately while the clock is paused.
    tokio::time::sleep(time).await;
    tokio::time::resume();
}
