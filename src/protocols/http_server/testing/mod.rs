//! Test helpers that send requests directly to an API's router, without a socket.

pub(crate) mod audited;
pub(crate) mod cost;
pub(crate) mod joining;
pub(crate) mod permissions;

use std::convert::Infallible;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, Request};
use axum::response::Response;
use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use prost::Message;
use serde_json::Value;

use roost_cluster::fair_limit::FairLimit;
use roost_core::identity::Peer;

use super::Connection;
use super::grpc::{Messages, Parts};

/// The maximum size of a gRPC response message.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// How long to wait for a gRPC response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a request as a client at the address `from`. `request_line` is the method and the URI,
/// such as `GET /v1/cluster`.
pub(crate) async fn send(
    router: &Router,
    from: &str,
    request_line: &str,
    headers: &[(&str, &str)],
    body: impl Into<Body>,
) -> Response {
    let (method, uri) = request_line.split_once(' ').unwrap();
    let mut request = Request::builder().method(method).uri(uri);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }

    let mut request = request.body(body.into()).unwrap();
    request.extensions_mut().insert(Peer { address: from.into(), subjects: [].into() });
    TowerToHyperService::new(router.clone()).call(request).await.unwrap()
}

impl Connection {
    /// Creates a connection that is not backed by a socket.
    pub(crate) fn detached(id: u64) -> Connection {
        let (leaving, introduction) = Default::default();
        Connection { id, messages: FairLimit::new(0), go_away: leaving, handshake: introduction }
    }
}

/// A response whose body has been read completely.
pub(crate) struct TestResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl TestResponse {
    /// Reads the whole body of `response`.
    pub(crate) async fn read(response: Response) -> TestResponse {
        let (parts, body) = response.into_parts();
        let body = to_bytes(body, usize::MAX).await.unwrap().to_vec();
        TestResponse { status: parts.status.as_u16(), headers: parts.headers, body }
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|err| panic!("{err}: {:?}", self.body.escape_ascii().to_string()))
    }
}

/// A bidirectional streaming gRPC call.
pub(crate) struct Call {
    requests: mpsc::UnboundedSender<Vec<u8>>,
    responses: Messages,
}

impl Call {
    /// Starts a call of `method`, such as `/grpc.health.v1.Health/Check`, as a client at the
    /// address `from`.
    pub(crate) async fn new(router: &Router, from: &str, method: &str) -> Call {
        let (requests, sent) = mpsc::unbounded::<Vec<u8>>();
        let body = Body::from_stream(sent.map(Ok::<_, Infallible>));

        let request_line = format!("POST {method}");
        let content_type = (CONTENT_TYPE.as_str(), "application/grpc");
        let response = send(router, from, &request_line, &[content_type], body).await;

        // `Messages` decodes only requests, so wrap the response body in one.
        let response =
            Request::builder().header(CONTENT_TYPE, content_type.1).body(response.into_body());
        Call {
            requests,
            responses: Messages::from_request(response.unwrap()).with_max_size(RESPONSE_BYTES_MAX),
        }
    }

    pub(crate) fn send(&self, message: &impl Message) {
        let message = Parts::from(Bytes::from(message.encode_to_vec()));
        self.requests.unbounded_send(message.into_chunks().concat()).unwrap();
    }

    /// Returns the next response, or `None` when the call has ended.
    pub(crate) async fn next<A: Message + Default>(&mut self) -> Option<A> {
        self.next_bytes().await.map(|message| A::decode(message).unwrap())
    }

    /// Like [`Call::next`], without decoding the response.
    pub(crate) async fn next_bytes(&mut self) -> Option<Bytes> {
        let message = tokio::time::timeout(RESPONSE_TIMEOUT, self.responses.next()).await.unwrap();
        message.unwrap()
    }
}
