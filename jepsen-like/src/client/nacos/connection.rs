//! A single connection to a Nacos server. The server identifies a client by its connection and
//! removes the client's instances when it closes, so this type never reconnects.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Bytes;
use axum::http::{Method, Request, header};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::message::Message;
use crate::client::{Reply, RequestError};

/// The maximum number of pushes that are queued for the subscription. Further ones are dropped.
const PUSHES_MAX: usize = 256;
/// The error code for a connection that the server does not know.
const UNREGISTERED: i64 = 301;

/// A connection that has completed the Nacos handshake. Dropping it closes the connection.
pub(super) struct Connection {
    addr: String,
    requests: SendRequest<Bytes>,
    stream: std::sync::Mutex<SendStream<Bytes>>,
    is_closed: AtomicBool,
    driver: AbortOnDrop,
    _reader: AbortOnDrop,
    request_timeout: Duration,
}

/// A task that is aborted when this handle is dropped.
struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Connection {
    /// Connects to `addr`. The returned receiver yields the server's pushes until the connection
    /// closes.
    pub(super) async fn open(
        addr: &str,
        request_timeout: Duration,
    ) -> Reply<(Connection, mpsc::Receiver<Message>)> {
        let opened = timeout(request_timeout, Self::handshake(addr, request_timeout)).await;
        opened.map_err(|_| RequestError::Failed(format!("timed out connecting to {addr}")))?
    }

    async fn handshake(
        addr: &str,
        request_timeout: Duration,
    ) -> Reply<(Connection, mpsc::Receiver<Message>)> {
        // Nothing is registered yet, so every error is a definite failure.
        let failed = |err: h2::Error| RequestError::Failed(format!("{addr}: {err}"));
        let socket = TcpStream::connect(addr).await;
        let socket = socket.map_err(|err| RequestError::Failed(format!("{addr}: {err}")))?;
        let _ = socket.set_nodelay(true);
        let (requests, connection) = h2::client::handshake(socket).await.map_err(failed)?;
        let driver = AbortOnDrop(tokio::spawn(async move {
            // Connection errors surface in the requests, which fail from then on.
            let _ = connection.await;
        }));

        call_unary(addr, &requests, &Message::new("ServerCheckRequest", json!({})), false).await?;

        // Open the bidirectional stream, which identifies the client and carries the server's
        // pushes.
        let request = grpc_request(addr, "BiRequestStream/requestBiStream")?;
        let mut requests = requests.ready().await.map_err(failed)?;
        let (response, mut stream) = requests.send_request(request, false).map_err(failed)?;
        let setup = json!({ "clientVersion": "roost-jepsen", "tenant": "", "labels": {} });
        let setup = Message::new("ConnectionSetupRequest", setup).encode();
        stream.send_data(setup.into(), false).map_err(failed)?;
        let pushes = response.await.map_err(failed)?.into_body();

        let (sender, receiver) = mpsc::channel(PUSHES_MAX);
        let connection = Connection {
            addr: addr.to_owned(),
            requests,
            stream: std::sync::Mutex::new(stream),
            is_closed: AtomicBool::new(false),
            driver,
            _reader: AbortOnDrop(tokio::spawn(read_pushes(pushes, sender))),
            request_timeout,
        };
        Ok((connection, receiver))
    }

    /// Returns whether the connection is still usable, as far as the client knows.
    pub(super) fn is_open(&self) -> bool {
        !self.is_closed.load(Ordering::Relaxed) && !self.driver.0.is_finished()
    }

    /// Closes the connection.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.driver.0.abort();
    }

    /// Sends a request and returns the body of the response. Closes the connection after a timeout
    /// or any other error except a denial.
    ///
    /// Fails with [`RequestError::Expired`] if the server no longer knows the connection.
    pub(super) async fn call(&self, kind: &str, body: Value, is_write: bool) -> Reply<Value> {
        let message = Message::new(kind, body);
        let request = call_unary(&self.addr, &self.requests, &message, is_write);
        let timed_out = || RequestError::no_response(is_write, format!("{}: silence", self.addr));
        let reply =
            timeout(self.request_timeout, request).await.unwrap_or_else(|_| Err(timed_out()));

        if reply.as_ref().is_err_and(|err| !matches!(err, RequestError::Denied(_))) {
            self.close();
        }
        reply
    }

    /// Acknowledges a push from the server.
    pub(super) fn acknowledge(&self, push: &Message) {
        let kind = push.kind.replace("Request", "Response");
        let body = json!({ "resultCode": 200, "requestId": push.body["requestId"] });
        let mut stream = self.stream.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        // If the connection is closed, the next request will report it.
        let _ = stream.send_data(Message::new(&kind, body).encode().into(), false);
    }
}

fn grpc_request(addr: &str, path: &str) -> Reply<Request<()>> {
    let request = Request::builder().method(Method::POST).uri(format!("http://{addr}/{path}"));
    let request = request.header(header::CONTENT_TYPE, "application/grpc").header("te", "trailers");
    request.body(()).map_err(|err| RequestError::Failed(err.to_string()))
}

/// Makes a unary gRPC call and returns the body of the response.
async fn call_unary(
    addr: &str,
    requests: &SendRequest<Bytes>,
    message: &Message,
    is_write: bool,
) -> Reply<Value> {
    let no_response =
        |reason: String| RequestError::no_response(is_write, format!("{addr}: {reason}"));
    let request = grpc_request(addr, "Request/request")?;
    let unsent = |err: h2::Error| RequestError::Failed(format!("{addr}: {err}"));
    let mut requests = requests.clone().ready().await.map_err(unsent)?;
    let (response, mut stream) = requests.send_request(request, false).map_err(unsent)?;
    let sent = stream.send_data(message.encode().into(), true);
    sent.map_err(|err| no_response(err.to_string()))?;

    let mut body = response.await.map_err(|err| no_response(err.to_string()))?.into_body();
    let mut buffer = Vec::new();
    loop {
        if let Some(response) = Message::take(&mut buffer).map_err(&no_response)? {
            return parse_response(response, is_write);
        }
        if !receive(&mut body, &mut buffer).await {
            return Err(no_response("no response".into()));
        }
    }
}

/// Returns the body of a successful response, or the error that the response reports.
fn parse_response(response: Message, is_write: bool) -> Reply<Value> {
    let number = |name: &str| response.body[name].as_i64().unwrap_or(0);
    match (number("resultCode"), number("errorCode")) {
        (200, _) => Ok(response.body),
        (_, UNREGISTERED) => Err(RequestError::Expired),
        _ => Err(RequestError::no_response(
            is_write,
            format!("{}: {}", response.kind, response.body),
        )),
    }
}

/// Appends the next chunk of `body` to `buffer`. Returns `false` at the end of the stream.
pub(super) async fn receive(body: &mut RecvStream, buffer: &mut Vec<u8>) -> bool {
    let Some(Ok(chunk)) = body.data().await else { return false };
    buffer.extend_from_slice(&chunk);
    body.flow_control().release_capacity(chunk.len()).is_ok()
}

/// Forwards the server's pushes to `sender` until the connection closes.
async fn read_pushes(mut body: RecvStream, sender: mpsc::Sender<Message>) {
    let mut buffer = Vec::new();
    while receive(&mut body, &mut buffer).await {
        while let Ok(Some(push)) = Message::take(&mut buffer) {
            // Only subscriptions keep the receiver, so a failed send is expected.
            let _ = sender.try_send(push);
        }
    }
}
