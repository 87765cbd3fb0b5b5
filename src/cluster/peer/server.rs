//! The server side: accepts and authenticates connections, and dispatches their calls and streams
//! to a handler.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::io::AsyncRead;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use roost_core::limits::{
    PEER_CONNECTIONS_MAX, PEER_IN_FLIGHT_MAX, PEER_PAYLOAD_BYTES_MAX, PEER_QUEUE_BYTES_MAX,
};
use roost_net::log_throttle::LogThrottle;
use roost_net::panics::for_one_client;
use roost_net::threads::boxed;
use roost_net::tls::Duplex;

use crate::fair_limit::{ClientNetwork, FairLimit};

use super::frame::FrameReader;
use super::handshake::{Established, Hello, NodeIdentity, accept_handshake, is_misdirected};
use super::message::{CallKind, Message, ONE_WAY_ID, PeerError};
use super::net::Acceptor;
use super::outbox::{Outbox, outbox};
use super::progress::read_with_reports;
use super::rejection::CallRejection;
use super::stream::{self, StreamReceiver, StreamSender};

/// The delay after a failed accept, which usually means that the process has run out of file
/// descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Handles incoming calls and streams.
///
/// The returned futures are only cancelled when the server shuts down, not when the connection is
/// lost or the caller times out.
pub trait Handler: Send + Sync + 'static {
    /// Decides whether to admit a caller. Runs as the last check of the handshake, and again before
    /// each call. Fails with a one-line reason, which the handshake sends to the caller.
    fn admit(&self, _caller: &Hello) -> Result<(), String> {
        Ok(())
    }

    /// Called when a caller has completed its handshake.
    fn connected(&self, _caller: &Hello) {}

    /// Called about once per second while a large call keeps arriving.
    fn receiving(&self) {}

    /// Handles a call. An error message is sent to the caller.
    ///
    /// The calls on a connection start in order, and at most `PEER_IN_FLIGHT_MAX` of them run
    /// concurrently. `payload` is a slice of the read buffer, so copy it before storing it for
    /// long.
    fn call(
        &self,
        caller: &Hello,
        kind: CallKind,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, String>>;

    /// Handles a stream that a peer has opened. The stream closes when both halves are dropped.
    fn stream(
        &self,
        caller: &Hello,
        kind: CallKind,
        sender: StreamSender,
        receiver: StreamReceiver,
    ) -> BoxFuture<'static, ()>;
}

struct Server {
    identity: NodeIdentity,
    handler: Arc<dyn Handler>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
    started: Instant,
    /// Members keep calling a lost node at the address of its replacement.
    misdirected: LogThrottle,
}

/// Serves peers until `shutdown` is cancelled, then waits for all connections and handlers to
/// finish.
pub async fn serve(
    mut acceptor: Box<dyn Acceptor>,
    identity: NodeIdentity,
    handler: Arc<dyn Handler>,
    shutdown: CancellationToken,
) {
    let tasks = TaskTracker::new();
    let server = Arc::new(Server {
        identity,
        handler,
        tasks: tasks.clone(),
        shutdown,
        started: Instant::now(),
        misdirected: LogThrottle::default(),
    });
    let connection_limit = FairLimit::new(PEER_CONNECTIONS_MAX);

    while let Some(accepted) = server.shutdown.run_until_cancelled(acceptor.accept()).await {
        // Limit connections per client network, so that one unauthenticated client cannot lock out
        // all nodes.
        let network = accepted
            .as_ref()
            .map_or_else(|_| ClientNetwork::parse_lossy(""), |(_, remote)| client_network(remote));
        match (accepted, connection_limit.take(network, 1)) {
            (Ok((io, remote)), Some(permit)) => {
                let server = server.clone();
                tasks.spawn(boxed(async move {
                    let connection = server.serve_connection(io, &remote);
                    server.shutdown.run_until_cancelled(connection).await;
                    drop(permit);
                }));
            }
            (Ok((_, remote)), None) => {
                tracing::warn!(
                    remote,
                    limit = PEER_CONNECTIONS_MAX,
                    "rejected a connection from another node: too many connections"
                );
            }
            (Err(error), _) => {
                tracing::warn!(%error, "cannot accept a connection from another node");
                server.shutdown.run_until_cancelled(tokio::time::sleep(ACCEPT_BACKOFF)).await;
            }
        }
    }

    // Close the listener first, so that new callers fail instead of waiting in its backlog.
    drop(acceptor);
    tasks.close();
    tasks.wait().await;
}

/// Returns the client network of a `host:port` address.
fn client_network(remote: &str) -> ClientNetwork {
    ClientNetwork::parse_lossy(
        remote.rsplit_once(':').map_or(remote, |(host, _)| host.trim_matches(['[', ']'])),
    )
}

impl Server {
    async fn serve_connection(&self, io: Box<dyn Duplex>, remote: &str) {
        // The caller is untrusted until the handshake completes, so treat it like any other client.
        let handshake = accept_handshake(io, &self.identity, |hello| self.handler.admit(hello));
        let (hello, opened) = match for_one_client(handshake).await {
            Ok((hello, opened)) => (Hello { remote: remote.to_owned(), ..hello }, opened),
            Err(error) => {
                let now_ms = self.started.elapsed().as_millis() as u64;
                if !is_misdirected(&error) || self.misdirected.record(now_ms).is_some() {
                    tracing::warn!(remote, %error, "rejected a connection to the peer port");
                }
                return;
            }
        };

        tracing::debug!(remote, node = hello.from, stream = ?hello.stream, "another node connected");
        self.handler.connected(&hello);

        match hello.stream {
            None => {
                let error = self.serve_calls(opened, &hello).await;
                tracing::debug!(remote, node = hello.from, %error, "the connection from another node was closed");
            }
            Some(kind) => {
                let (sender, receiver) =
                    stream::start(kind, opened, &self.tasks, self.shutdown.clone());
                self.handler.stream(&hello, kind, sender, receiver).await;
            }
        }
    }

    /// Serves calls until the connection is lost, and returns the reason.
    async fn serve_calls(&self, opened: Established, caller: &Hello) -> PeerError {
        let Established { mut reader, mut writer, .. } = opened;
        let (outbox, mut queue) = outbox(PEER_QUEUE_BYTES_MAX);
        let write = async { Ok(writer.drain(&mut queue).await?) };
        match tokio::try_join!(self.dispatch_calls(&mut reader, caller, outbox), write) {
            Err(error) => error,
            Ok(_) => PeerError::closed(),
        }
    }

    /// Reads calls and spawns a task for each, which queues its response in `outbox`.
    async fn dispatch_calls<R: AsyncRead + Unpin>(
        &self,
        reader: &mut FrameReader<R>,
        caller: &Hello,
        outbox: Outbox,
    ) -> Result<(), PeerError> {
        let slots = Arc::new(Semaphore::new(PEER_IN_FLIGHT_MAX));
        loop {
            let body = read_with_reports(reader, &outbox, || self.handler.receiving()).await?;
            let (kind, id, payload) = match Message::decode(body) {
                Some(Message::Call { kind, id, payload }) => (kind, id, payload),
                Some(Message::Ping) => continue,
                _ => return Err(PeerError::unexpected_message()),
            };
            let slot = slots.clone().acquire_owned().await.expect("nobody closes it");

            // A node without a cluster admits everyone, so check again on every call. Once the node
            // has joined a cluster, it rejects callers from another cluster, and callers that had
            // no cluster when they connected. Those have to reconnect.
            self.handler.admit(caller).map_err(PeerError::Refused)?;

            let work =
                CallKind::from_number(kind).map(|kind| self.handler.call(caller, kind, payload));
            let outbox = (id != ONE_WAY_ID).then(|| outbox.clone());
            let shutdown = self.shutdown.clone();
            self.tasks.spawn(async move {
                let respond = async {
                    let result = match work {
                        Some(work) => work.await,
                        None => Err(CallRejection::UnknownKind(kind).into()),
                    };
                    // If the connection was lost, the response is discarded.
                    if let Some(outbox) = &outbox {
                        outbox.push(response_message(id, result)).await;
                    }
                };
                shutdown.run_until_cancelled(respond).await;
                drop(slot);
            });
        }
    }
}

fn response_message(id: u64, result: Result<Bytes, String>) -> Message {
    match result {
        Ok(payload) if payload.len() > PEER_PAYLOAD_BYTES_MAX => {
            let reason = format!("the response is too large ({} bytes)", payload.len());
            Message::Failure { id, reason }
        }
        Ok(payload) => Message::Response { id, payload },
        Err(reason) => Message::Failure { id, reason },
    }
}
