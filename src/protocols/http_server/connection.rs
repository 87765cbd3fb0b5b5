//! Sets up one accepted connection, and serves it with HTTP/1.1 or HTTP/2.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
#[cfg(target_os = "linux")]
use socket2::SockRef;
use tokio::net::TcpStream;

use roost_cluster::fair_limit::ClientNetwork;
use roost_cluster::node::ConnectionUsers;
use roost_core::identity::Peer;
use roost_core::limits::{HTTP_IDLE_MS_MAX, HTTP_UNSENT_BYTES_MAX, TLS_HANDSHAKES_MAX};
use roost_net::overload::has_left;
use roost_net::process::ConnectionClass;
use roost_net::tls::{Greeting, Stream};

use super::busy_notice::BusyNotices;
use super::http2::{self, Connection, RewindSocket, detect_http2};
use super::presence::Presence;
use super::priority::{ConnectionPriority, is_overloaded};
use super::request::ConnectionContext;
use super::serve::PortState;
use super::socket::Socket;
use super::unread::ReadTracker;
use super::wake::PollOnWake;

/// How long a request may take to arrive on a reserved connection.
const OPERATOR_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A client does not give up on a TLS handshake sooner than this, in µs. An earlier failure has
/// another cause, such as a wrong certificate.
const ABANDONED_HANDSHAKE_US_MIN: u64 = 500_000;

/// Serves a connection until either side closes it. If the client has closed it, the result is the
/// sessions that were using it.
type Serving = BoxFuture<'static, Option<Presence>>;
type ClientSocket = RewindSocket<Stream<Socket>>;

/// Performs a connection's handshakes, and returns the future that serves it.
pub(super) async fn open_connection(
    stream: TcpStream,
    peer: SocketAddr,
    class: ConnectionClass,
    id: u64,
    users: Arc<ConnectionUsers>,
    port: Arc<PortState>,
) -> Option<Serving> {
    let shutdown = &port.shutdown;
    configure_socket(&stream, peer);

    // Perform the TLS handshake, if any.
    let detecting = port.tls.detect_tls(&stream, peer, idle_timeout(class));
    let greeting = shutdown.run_until_cancelled(detecting).await?.ok()?;
    // Only a busy node spends a system call on this.
    let has_left =
        matches!(greeting, Greeting::Secure) && is_overloaded(&port.node) && has_left(&stream);
    let (socket, handle) = Socket::new(stream);
    let socket = match greeting {
        Greeting::Secure => {
            shutdown.run_until_cancelled(secure(&port, socket, peer, has_left)).await??
        }
        Greeting::Plain | Greeting::Refused => Stream::Plain(socket),
    };

    // Canonicalize the address, so that IPv4 rules also apply to IPv4 clients of an IPv6 socket.
    let address = Arc::from(peer.ip().to_canonical().to_string());
    let identity = Peer { address, subjects: Arc::from(socket.subjects()) };

    // Detect the HTTP version.
    let detecting = detect_http2(socket, port.spec.http2.is_some());
    let detecting = tokio::time::timeout(idle_timeout(class), detecting);
    let (socket, is_http2) = shutdown.run_until_cancelled(detecting).await?.ok()?.ok()?;
    if is_http2 && class == ConnectionClass::Operator {
        // Operators use HTTP/1.1. A gRPC client only moves to another node if it cannot connect.
        return None;
    }

    let http2 = is_http2.then(|| {
        let (go_away, handshake) = Default::default();
        (Connection { id, messages: port.messages.clone(), go_away, handshake }, Arc::default())
    });
    let context = Arc::new(ConnectionContext {
        ip: peer.ip(),
        identity,
        class,
        greeting,
        socket: handle,
        presence: Presence::default(),
        users,
        reader: ReadTracker::new(&port.unread, ClientNetwork::from_ip(peer.ip()), is_http2),
        priority: ConnectionPriority::default(),
        notices: BusyNotices::default(),
        http2,
        port,
    });

    if is_http2 {
        serve_http2(socket, peer, context)
    } else {
        Some(serve_http1(socket, peer, context))
    }
}

fn idle_timeout(class: ConnectionClass) -> Duration {
    match class {
        ConnectionClass::Operator => OPERATOR_READ_TIMEOUT,
        _ => Duration::from_millis(HTTP_IDLE_MS_MAX),
    }
}

fn configure_socket(stream: &TcpStream, peer: SocketAddr) {
    // Responses are written in one go, so waiting to fill a packet would only add latency.
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, %peer, "cannot set TCP_NODELAY");
    }

    // Otherwise the kernel would buffer megabytes for a client that is not reading, and its
    // messages would count as sent.
    #[cfg(target_os = "linux")]
    if let Err(error) = SockRef::from(stream).set_tcp_notsent_lowat(HTTP_UNSENT_BYTES_MAX as u32) {
        tracing::debug!(%error, %peer, "cannot set TCP_NOTSENT_LOWAT");
    }
}

/// Performs a client's TLS handshake.
///
/// Handshakes space clients out, even if the acceptor has no backlog. If many are in progress, the
/// node is therefore in a storm, or else each new session would get its own log entry.
///
/// `has_left` says that the client closed the connection before the handshake could start.
async fn secure(
    port: &PortState,
    socket: Socket,
    peer: SocketAddr,
    has_left: bool,
) -> Option<Stream<Socket>> {
    let node = &port.node;
    let _token = port.handshakes.token();
    let started_us = node.now_micros();

    let Some(stream) = port.tls.secure(socket, peer).await else {
        // TLS hides the request of a client that has given up, so it may have been a heartbeat.
        let was_slow = node.now_micros() >= started_us + ABANDONED_HANDSHAKE_US_MIN;
        if port.spec.is_heartbeat.is_some() && (has_left || was_slow) {
            node.sessions().record_abandoned_heartbeat();
        }
        return None;
    };

    if port.handshakes.len() > TLS_HANDSHAKES_MAX {
        node.sessions().record_storm();
    }
    Some(stream)
}

fn serve_http1(socket: ClientSocket, peer: SocketAddr, context: Arc<ConnectionContext>) -> Serving {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new());
    http.header_read_timeout(idle_timeout(context.class));
    // Few connections are reserved, so close them after one request.
    http.keep_alive(context.class != ConnectionClass::Operator);
    // Do not enable `pipeline_flush`. With it, hyper buffers an entire response body even if the
    // client is not reading.
    http.max_buf_size(HTTP_UNSENT_BYTES_MAX);

    let (shutdown, presence) = (context.port.shutdown.clone(), context.presence.clone());
    let socket = TokioIo::new(context.notices.clone().attach(socket));
    let service = service_fn(move |request| context.clone().serve_request(request));
    let mut connection = Box::pin(http.serve_connection(socket, service));

    let serving = async move {
        let stopping = pin!(shutdown.cancelled());
        let result = tokio::select! {
            result = connection.as_mut() => result,
            () = PollOnWake::new(stopping) => {
                connection.as_mut().graceful_shutdown();
                drop(connection.await);
                return None;
            }
        };
        was_closed_by_client(&result, peer).then_some(presence)
    };
    serving.boxed()
}

/// Returns `None` if the connection or its port does not use HTTP/2.
fn serve_http2(
    socket: ClientSocket,
    peer: SocketAddr,
    context: Arc<ConnectionContext>,
) -> Option<Serving> {
    let (Connection { go_away, .. }, bodies) = context.http2.clone()?;
    let requests_max = context.port.spec.http2.as_ref()?.requests_max;

    let port = context.port.clone();
    let should_close = async move {
        tokio::select! {
            () = go_away.cancelled() => {}
            () = port.node.cluster().wait_for_failover() => {}
            () = port.shutdown.cancelled() => {}
        }
    };

    let (reader, presence) = (context.reader.clone(), context.presence.clone());
    let timeout = idle_timeout(context.class);
    let service = service_fn(move |request| context.clone().serve_request(request));
    let serving =
        http2::serve(socket, service, timeout, requests_max, reader, bodies, should_close.boxed());
    Some(serving.map(move |it| was_closed_by_client(&it?, peer).then_some(presence)).boxed())
}

/// Returns whether a connection ended because the client closed it.
fn was_closed_by_client(result: &hyper::Result<()>, peer: SocketAddr) -> bool {
    let Err(error) = result else { return true };
    tracing::debug!(%error, %peer, "HTTP connection closed");
    // After a timeout, it was this node that closed the connection. If the host is unreachable, the
    // client may still be running.
    !error.is_timeout() && !is_unreachable(error)
}

/// Returns whether a connection failed because the network could not reach the client.
fn is_unreachable(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.filter_map(|error| error.downcast_ref::<io::Error>()).any(|error| {
        matches!(
            error.kind(),
            io::ErrorKind::TimedOut
                | io::ErrorKind::HostUnreachable
                | io::ErrorKind::NetworkUnreachable
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_means_unreachable_and_a_reset_does_not() {
        for (kind, expected) in
            [(io::ErrorKind::TimedOut, true), (io::ErrorKind::ConnectionReset, false)]
        {
            let error = axum::Error::new(io::Error::from(kind));
            assert_eq!(is_unreachable(&error), expected, "{kind}");
        }
    }
}
