use std::cell::RefCell;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::http::header::{CONNECTION, DATE, RETRY_AFTER};
use axum::http::{HeaderName, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use chrono::DateTime;
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
#[cfg(target_os = "linux")]
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use roost_cluster::fair_limit::{ClientNetwork, FairLimit};
use roost_cluster::node::{BLOCKED_DELAY, ClientMeter, ConnectionUsers, Node, RequestMeter, Work};
use roost_core::identity::Peer;
use roost_core::limits::{
    BODY_BYTES_MAX, CONNECTION_BYTES, GRPC_MESSAGES_BYTES_MAX, HTTP_DRAIN_MS_MAX, HTTP_IDLE_MS_MAX,
    HTTP_UNSENT_BYTES_MAX, HTTP2_REQUEST_BYTES, HTTP2_REQUESTS_TOTAL_MAX, RESERVED_CONNECTIONS_MAX,
    TLS_HANDSHAKES_MAX,
};
use roost_core::types::Code;
use roost_net::log_throttle::LogThrottle;
use roost_net::overload::has_left;
use roost_net::panics::for_one_client;
use roost_net::process::{
    ConnectionClass, count_budget, descriptors_max, memory_budget, memory_bytes_max,
    usable_memory_bytes,
};
use roost_net::tls::{Greeting, Listener, Port, Stream};

use super::abandoned::cancel_if_abandoned;
use super::blocked::{blocked_response, is_blockable};
use super::browser;
use super::busy_notice::{BusyNotices, wants_notices};
use super::final_request::{finish_if_cancelled, is_final_request};
use super::grpc::{self, Status};
use super::http2::{self, Connection, Http2, detect_http2};
use super::presence::Presence;
use super::priority::{ConnectionPriority, SESSION, classify, is_overloaded, needs_turn};
use super::read_ahead::BodyReaders;
use super::socket::Socket;
use super::turns::admit;
use super::unread::{NoCapacity, ReadTracker, UnreadResponses};
use super::unread_heartbeat::UnreadHeartbeat;
use super::wake::PollOnWake;
use crate::services::ServiceError;

/// How long a request may take to arrive on a reserved connection.
const OPERATOR_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A client does not give up on a TLS handshake sooner than this, in µs. An earlier failure has
/// another cause, such as a wrong certificate.
const ABANDONED_HANDSHAKE_US_MIN: u64 = 500_000;
/// The memory that a connection counts as if `ulimit -d` limits the node, in bytes. That limit also
/// covers the untouched parts of its buffers, of which a waiting request has the most.
const CONNECTION_ADDRESS_BYTES: usize = 40 << 10;
/// The retry delay in ms if there is no capacity for a request or its response.
const RETRY_AFTER_MS: u64 = 1_000;

/// Describes what a protocol serves on its port.
pub(crate) struct ServerSpec {
    /// The name of the protocol, for log messages.
    pub(crate) name: &'static str,
    pub(crate) router: Router,
    /// The router for plaintext clients on a port that requires TLS. If it is `None`, they are
    /// rejected with `reject`.
    pub(crate) without_tls: Option<Router>,
    /// Limits the number of connections.
    pub(crate) connections: FairLimit,
    /// Returns whether a request with this method and path only keeps a session alive. The limits
    /// on connections and requests do not refuse those. `None` if the protocol has no sessions.
    pub(crate) is_heartbeat: Option<fn(&Method, &str) -> bool>,

    /// The HTTP/2 settings, or `None` to serve only HTTP/1.1.
    pub(crate) http2: Option<Http2>,
    /// Formats the error for a request that is rejected before it reaches the router. gRPC calls
    /// that are rejected for lack of capacity get a gRPC status instead.
    pub(crate) reject: fn(ServiceError) -> Response,
    /// The header in which every response names this node, even if no route has handled it.
    /// Clients take an error without that header for the response of a load balancer.
    pub(crate) node_header: Option<HeaderName>,
}

/// Returns the limit on a port's connections: `max`, or fewer if the node has little memory.
pub(crate) fn connection_limit(max: usize) -> FairLimit {
    let limits_addresses = memory_bytes_max().is_some_and(|max| usable_memory_bytes(max) < max);
    let bytes = if limits_addresses { CONNECTION_ADDRESS_BYTES } else { CONNECTION_BYTES };
    FairLimit::new(count_budget(max, bytes))
}

/// Builds a plain-text error response, for clients that only look at the status code.
pub(crate) fn plain_text_error(err: ServiceError) -> Response {
    let status = if err.is_temporary() {
        StatusCode::SERVICE_UNAVAILABLE
    } else if err.has_code(Code::NoAuth) {
        StatusCode::FORBIDDEN
    } else {
        StatusCode::BAD_REQUEST
    };
    let retry_after = err.is_temporary().then_some([(RETRY_AFTER, "1")]);
    (status, retry_after, err.into_message() + "\n").into_response()
}

/// The state shared by all connections to one port.
pub(crate) struct PortState {
    port: Port,
    spec: ServerSpec,
    /// The host names that browsers may use without TLS.
    hosts: Arc<[String]>,
    /// The memory budget for incoming gRPC messages, in bytes.
    messages: FairLimit,
    /// Limits the number of in-flight requests that no connection limit bounds: those of HTTP/2,
    /// and those that can outlive their connection.
    requests: FairLimit,
    unread: Arc<UnreadResponses>,
    /// Each TLS handshake in progress holds a token.
    handshakes: TaskTracker,
    node: Node,
    shutdown: CancellationToken,
    /// Closes the connections that have not finished in time after the shutdown.
    force_close: CancellationToken,
}

/// Serves HTTP on `listener`, and HTTPS if its port has TLS, until `shutdown` is cancelled. Returns
/// once all connections are closed.
///
/// On shutdown, no new connections are accepted, and the protocol must end its own streams and long
/// polls. Other requests get [`HTTP_DRAIN_MS_MAX`] to finish before their connections are closed.
///
/// Fails if the listener's local address cannot be read.
#[inline(never)]
pub(crate) fn serve(
    listener: Listener,
    node: Node,
    served: ServerSpec,
    shutdown: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    // A future is compiled in the crate that boxes or spawns it. Without this function, the `roost`
    // crate would get its own copy of the whole HTTP stack, and optimize it for size.
    accept_connections(listener, node, served, shutdown).boxed()
}

async fn accept_connections(
    listener: Listener,
    node: Node,
    served: ServerSpec,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let Listener { socket: listener, port, hosts } = listener;
    let name = served.name;
    let connection_limit = served.connections.clone();
    let reserve = FairLimit::new(RESERVED_CONNECTIONS_MAX);
    let address = listener.local_addr()?;
    tracing::info!(%address, "serving {name}");

    let connection_limit_log = LogThrottle::default();
    let descriptor_limit_log = LogThrottle::default();
    let connections = TaskTracker::new();

    let acceptor = node.sessions().http_acceptor(listener, port.gate());
    let is_heartbeat = served.is_heartbeat;
    let mut acceptor =
        acceptor.by_priority(move |start| classify(start, is_heartbeat)).with_permits();

    let shared = PortState::new(port, hosts, node.clone(), served, shutdown.clone());

    let log_rejection = |throttle: &LogThrottle, limit: u64, reason: &str| {
        if let Some(clients) = throttle.record(node.now_micros() / 1_000) {
            tracing::warn!(clients, limit, "rejecting {name} clients: {reason}");
        }
    };

    // When descriptors run short, a connection may be admitted for an operator only. It cannot
    // serve ordinary clients, so that is logged as a rejection too.
    let admit_socket = |stream: &TcpStream, peer: SocketAddr| {
        let admitted = node.sessions().admit(peer.ip(), stream);
        if !matches!(admitted, Some((ConnectionClass::Client, _))) {
            let reason = "too few file descriptors are left for their address: raise the hard \
                          limit on open files";
            log_rejection(&descriptor_limit_log, descriptors_max().unwrap_or(0), reason);
        }
        admitted
    };

    for id in 0.. {
        let (stream, peer, (holder, descriptor)) = tokio::select! {
            accepted = acceptor.next_admitted(name, admit_socket) => accepted,
            () = shutdown.cancelled() => break,
        };
        node.sessions().record_backlog(acceptor.behind_ms());
        node.sessions().record_wait(acceptor.longest_wait_ms());

        // Beyond the limit, only the request shows whether a connection may use the reserve. If
        // that is full too, drop the connection, which closes it.
        let network = ClientNetwork::from_ip(peer.ip());
        let (holder, permit) = match connection_limit.take(network, 1) {
            Some(permit) => (holder, permit),
            None => {
                let reason =
                    "the connection limit for this node or for their address has been reached";
                log_rejection(&connection_limit_log, connection_limit.max() as u64, reason);

                let Some(permit) = reserve.take(network, 1) else { continue };
                (ConnectionClass::Operator, permit)
            }
        };

        let connection = shared.serve_connection(stream, peer, holder, id, (permit, descriptor));
        let span = tracing::debug_span!("connection", protocol = name, %peer);
        connections.spawn(for_one_client(connection.instrument(span)));
    }

    // Stop accepting, and give the open connections time to finish.
    drop(acceptor);
    connections.close();
    let drain = Duration::from_millis(HTTP_DRAIN_MS_MAX);
    if tokio::time::timeout(drain, connections.wait()).await.is_err() {
        tracing::warn!(
            connections = connections.len(),
            "closing {name} connections whose requests did not finish in time"
        );
        shared.force_close.cancel();
        connections.wait().await;
    }
    Ok(())
}

/// An extension of a response. If the node has no memory left for that response, the error that
/// replaces it has this status instead of the protocol's usual one.
#[derive(Clone, Copy)]
pub(crate) struct BusyStatus(pub(crate) StatusCode);

impl PortState {
    pub(crate) fn new(
        port: Port,
        hosts: Arc<[String]>,
        node: Node,
        spec: ServerSpec,
        shutdown: CancellationToken,
    ) -> Arc<PortState> {
        Arc::new(PortState {
            port: match spec.http2 {
                Some(Http2 { offers_alpn: true, .. }) => port.with_http2(),
                _ => port,
            },
            spec,
            hosts,
            messages: FairLimit::new(memory_budget(GRPC_MESSAGES_BYTES_MAX)),
            requests: FairLimit::new(count_budget(HTTP2_REQUESTS_TOTAL_MAX, HTTP2_REQUEST_BYTES)),
            unread: UnreadResponses::with_read_memory(
                node.sessions().unread_responses(),
                node.sessions().read_memory(),
            ),
            handshakes: TaskTracker::new(),
            node,
            shutdown,
            force_close: CancellationToken::new(),
        })
    }

    /// Returns the task that serves an accepted connection, and holds its `permits` until it ends.
    pub(crate) fn serve_connection<P>(
        self: &Arc<PortState>,
        stream: TcpStream,
        peer: SocketAddr,
        holder: ConnectionClass,
        id: u64,
        permits: P,
    ) -> impl Future<Output = ()> + use<P> {
        let node = self.node.clone();
        let force_close = self.force_close.clone();
        let users = Arc::<ConnectionUsers>::default();
        let blocked = node.access().wait_for_block(peer.ip(), users.clone());

        // Box the future, so that its memory is freed as soon as the connection is open.
        let opening = Box::pin(open_connection(stream, peer, holder, id, users, self.clone()));
        async move {
            let mut meter = ClientMeter::new(node.clone(), ClientNetwork::from_ip(peer.ip()));
            let serving = async move {
                let serving = meter.run(opening).await?;
                meter.run(serving).await
            };

            // All connections share the token, and each poll would take its lock.
            let closing = pin!(async {
                tokio::select! {
                    biased;
                    () = force_close.cancelled() => {}
                    () = blocked => {}
                }
            });
            let presence = tokio::select! {
                biased;
                () = PollOnWake::new(closing) => None,
                presence = serving => presence,
            };
            if let Some(presence) = presence {
                presence.report_disconnect(&node, peer.ip());
            }

            drop(permits);
        }
    }

    /// Performs a client's TLS handshake.
    ///
    /// Handshakes space clients out, even if the acceptor has no backlog. If many are in progress,
    /// the node is therefore in a storm, or else each new session would get its own log entry.
    ///
    /// `has_left` says that the client closed the connection before the handshake could start.
    async fn secure(
        &self,
        socket: Socket,
        peer: SocketAddr,
        has_left: bool,
    ) -> Option<Stream<Socket>> {
        let _token = self.handshakes.token();
        let started_us = self.node.now_micros();

        let Some(stream) = self.port.secure(socket, peer).await else {
            // TLS hides the request of a client that has given up, so it may have been a heartbeat.
            let was_slow = self.node.now_micros() >= started_us + ABANDONED_HANDSHAKE_US_MIN;
            if self.spec.is_heartbeat.is_some() && (has_left || was_slow) {
                self.node.sessions().record_abandoned_heartbeat();
            }
            return None;
        };

        if self.handshakes.len() > TLS_HANDSHAKES_MAX {
            self.node.sessions().record_storm();
        }
        Some(stream)
    }

    /// Builds the rejection of a request when there is no capacity for it or its response.
    fn busy_response(&self, is_grpc: bool) -> Response {
        let reason = "this node is out of memory for requests and unread responses: retry, or use \
                      another node";
        if is_grpc {
            grpc::unary(Err(Status::out_of_memory()))
        } else {
            (self.spec.reject)(ServiceError::busy(reason, RETRY_AFTER_MS))
        }
    }
}

/// Performs a connection's handshakes, and returns a future that serves it until either side closes
/// it. If the client closed it, that future returns the sessions that were using it.
async fn open_connection(
    stream: TcpStream,
    peer: SocketAddr,
    holder: ConnectionClass,
    id: u64,
    users: Arc<ConnectionUsers>,
    shared: Arc<PortState>,
) -> Option<BoxFuture<'static, Option<Presence>>> {
    let PortState { port, spec: served, shutdown, .. } = &*shared;

    // Responses are written in one go, so waiting to fill a packet would only add latency.
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, %peer, "cannot set TCP_NODELAY");
    }
    // Otherwise the kernel would buffer megabytes for a client that is not reading, and its
    // messages would count as sent.
    #[cfg(target_os = "linux")]
    if let Err(error) = SockRef::from(&stream).set_tcp_notsent_lowat(HTTP_UNSENT_BYTES_MAX as u32) {
        tracing::debug!(%error, %peer, "cannot set TCP_NOTSENT_LOWAT");
    }

    // Perform the TLS handshake, if any, and detect the HTTP version.
    let idle_timeout = match holder {
        ConnectionClass::Operator => OPERATOR_READ_TIMEOUT,
        _ => Duration::from_millis(HTTP_IDLE_MS_MAX),
    };
    let accepting = shutdown.run_until_cancelled(port.detect_tls(&stream, peer, idle_timeout));
    let greeting = accepting.await?.ok()?;
    let presence = Presence::default();
    // Only a busy node spends a system call on this.
    let has_left =
        matches!(greeting, Greeting::Secure) && is_overloaded(&shared.node) && has_left(&stream);
    let (socket, wire) = Socket::new(stream);
    let socket = match greeting {
        Greeting::Secure => {
            shutdown.run_until_cancelled(shared.secure(socket, peer, has_left)).await??
        }
        Greeting::Plain | Greeting::Refused => Stream::Plain(socket),
    };

    let subjects = Arc::from(socket.subjects());
    let detecting =
        tokio::time::timeout(idle_timeout, detect_http2(socket, served.http2.is_some()));
    let (socket, is_http2) = shutdown.run_until_cancelled(detecting).await?.ok()?.ok()?;
    if is_http2 && holder == ConnectionClass::Operator {
        // Operators use HTTP/1.1. A gRPC client only moves to another node if it cannot connect.
        return None;
    }
    let http2 = is_http2.then(|| {
        let (go_away, handshake) = Default::default();
        Connection { id, messages: shared.messages.clone(), go_away, handshake }
    });

    // Canonicalize the address, so that IPv4 rules also apply to IPv4 clients of an IPv6 socket.
    let address = Arc::from(peer.ip().to_canonical().to_string());
    let identity = Peer { address, subjects };
    let request_presence = presence.clone();
    let go_away = http2.as_ref().map(|connection| connection.go_away.clone());

    let router = match (greeting, &served.without_tls) {
        (Greeting::Refused, Some(router)) => router,
        _ => &served.router,
    };
    let router = TowerToHyperService::new(router.clone());

    let state = shared.clone();
    let reader = ReadTracker::new(&shared.unread, ClientNetwork::from_ip(peer.ip()), is_http2);
    let service_reader = reader.clone();
    let bodies = is_http2.then(Arc::<BodyReaders>::default);
    let call_bodies = bodies.clone();
    let priority = ConnectionPriority::default();
    let notices = BusyNotices::default();
    let request_notices = notices.clone();

    let service = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        let PortState { node, hosts, spec: served, .. } = &*state;
        if request.method() == Method::GET {
            node.monitoring()
                .record_request(&identity.address, || format!("GET {}", request.uri().path()));
        }

        let is_heartbeat =
            served.is_heartbeat.is_some_and(|check| check(request.method(), request.uri().path()));
        let may_renew = is_heartbeat || request.headers().contains_key(SESSION);
        let heartbeat = may_renew.then(|| UnreadHeartbeat::new(node));

        let extensions = request.extensions_mut();
        extensions.insert(identity.clone());
        extensions.insert(request_presence.clone());
        extensions.insert(wire.clone());
        if let Some(connection) = &http2 {
            extensions.insert(connection.clone());
        }
        if holder == ConnectionClass::Operator && !is_heartbeat {
            extensions.insert(holder);
        }

        // Reject plaintext requests on a TLS port, and possible DNS rebinding.
        let is_known = |name: &str| hosts.iter().any(|host| host == name) || is_member(node, name);
        let rejection = match greeting {
            Greeting::Secure => None,
            Greeting::Refused if served.without_tls.is_none() => {
                let why = "this port requires TLS: use https://";
                Some((served.reject)(ServiceError::bad_request(why)))
            }
            _ => browser::reject_rebinding(request.headers(), is_known),
        };

        let span = tracing::debug_span!(
        "request",
        method = %request.method(),
        route = route_prefix(request.uri().path()),
        );

        let (method, uri) = (request.method().clone(), request.uri().clone());
        // The length is the client's claim, so it must not be able to overflow the totals.
        let request_bytes = request.body().size_hint().lower().min(BODY_BYTES_MAX as u64);

        let is_queued = priority.may_queue(&request) && is_overloaded(node);
        let is_read = needs_turn(&request);
        let is_grpc = grpc::has_grpc_content_type(request.headers());
        let request = request.map(|body| match &call_bodies {
            Some(bodies) if is_grpc => {
                bodies.start(body, state.messages.empty_permit(ClientNetwork::from_ip(peer.ip())))
            }
            _ => Body::new(body),
        });

        let slot = if is_http2 {
            service_reader.acquire_request_permit(&state.requests, is_heartbeat)
        } else {
            Ok(None)
        };
        let is_blocked =
            node.access().is_address_blocked(peer.ip()) && is_blockable(&method, uri.path());
        let mut delayed = None;
        let handling = match (rejection, slot) {
            (Some(rejection), _) => Err(rejection),
            (None, Err(NoCapacity)) => Err(state.busy_response(is_grpc)),
            (None, Ok(slot)) if is_blocked => {
                delayed = Some(slot);
                Err(blocked_response(served.reject, is_grpc))
            }
            (None, Ok(slot)) => {
                let sends_notices = wants_notices(&request);

                // Box the future, because it is moved several times before it runs.
                let mut handler = router.call(request).boxed();
                if is_final_request(&method, uri.path())
                    && let Some(permit) = state.requests.take(ClientNetwork::from_ip(peer.ip()), 1)
                {
                    handler = finish_if_cancelled(handler, permit);
                } else if !is_http2 && !is_heartbeat && !method.is_safe() {
                    // A heartbeat is exempt, because a final request can be waiting behind it.
                    handler = cancel_if_abandoned(handler, wire.clone(), served.reject).boxed();
                }
                if sends_notices {
                    handler = request_notices.clone().send_during(handler, node.clone()).boxed();
                }
                Ok((handler, slot))
            }
        };

        let state = state.clone();
        let wire = wire.clone();
        let reader = service_reader.clone();
        let users = users.clone();
        async move {
            if let Some(heartbeat) = heartbeat {
                heartbeat.start();
            }
            if let Some(_slot) = delayed {
                Box::pin(tokio::time::sleep(BLOCKED_DELAY)).await;
            }
            if is_queued {
                // Box the future, so that requests that do not wait stay small.
                Box::pin(state.node.sessions().read_queue().wait_for_turn()).await;
            }

            let mut response = match handling {
                Ok((handling, slot)) => {
                    let network = ClientNetwork::from_ip(peer.ip());
                    if is_read {
                        admit(&state.node, network, Work::Short).await;
                    }

                    let describe = || format!("{method} {}", public_path(uri.path()));
                    let mut meter = RequestMeter::new(&state.node, network, users, describe);
                    let response = meter.run(handling).await?;
                    meter.add_bytes(request_bytes + response.body().size_hint().lower());

                    // Only the handler knows the user, so it has rejected a blocked one itself.
                    let is_user_blocked = |name| state.node.access().is_user_blocked(name);
                    if meter.user().is_some_and(is_user_blocked)
                        && is_blockable(&method, uri.path())
                    {
                        Box::pin(tokio::time::sleep(BLOCKED_DELAY)).await;
                    }

                    let busy_status = response.extensions().get::<BusyStatus>().copied();
                    reader.track(response, slot).unwrap_or_else(|NoCapacity| {
                        let mut busy = state.busy_response(is_grpc);
                        if let Some(BusyStatus(status)) = busy_status {
                            *busy.status_mut() = status;
                        }
                        busy
                    })
                }
                Err(rejection) => rejection,
            };

            if let Some(name) = &state.spec.node_header {
                response.headers_mut().entry(name).or_insert_with(|| state.node.id().into());
            }
            wire.prepare_response(&response);

            // gRPC clients need none of these headers. Each distinct value would stay in the
            // connection's header table, which the dates alone would grow by several kilobytes.
            if !(is_http2 && is_grpc) {
                browser::add_security_headers(&mut response);
            }
            if is_http2 && !is_grpc {
                response
                    .headers_mut()
                    .entry(DATE)
                    .or_insert_with(|| http_date(state.node.wall_ms()));
            }

            if !is_http2 && state.node.cluster().is_isolated() {
                // Behind a load balancer or a name with several addresses, the client's next
                // connection may reach another node.
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }

            tracing::debug!(status = response.status().as_u16(), "sending the response");
            Ok::<_, Infallible>(response)
        }
        .instrument(span)
    });

    let shutdown = shutdown.clone();
    if let Some(go_away) = go_away
        && let Some(Http2 { requests_max, .. }) = served.http2
        && let Some(bodies) = bodies
    {
        let node = shared.node.clone();
        let should_close = async move {
            tokio::select! {
                () = go_away.cancelled() => {}
                () = node.cluster().wait_for_failover() => {}
                () = shutdown.cancelled() => {}
            }
        };
        let serving = http2::serve(
            socket,
            service,
            idle_timeout,
            requests_max,
            reader,
            bodies,
            should_close.boxed(),
        );
        let serving =
            serving.map(move |result| was_closed_by_client(&result?, peer).then_some(presence));
        return Some(serving.boxed());
    }

    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new());
    http.header_read_timeout(idle_timeout);
    // Few connections are reserved, so close them after one request.
    http.keep_alive(holder != ConnectionClass::Operator);
    // Do not enable `pipeline_flush`. With it, hyper buffers an entire response body even if the
    // client is not reading.
    http.max_buf_size(HTTP_UNSENT_BYTES_MAX);

    let socket = TokioIo::new(notices.attach(socket));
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
    Some(serving.boxed())
}

/// Formats a time, in milliseconds since the Unix epoch, for the `Date` header.
fn http_date(wall_ms: u64) -> HeaderValue {
    thread_local! {
        /// The second that this thread formatted last, and the result.
        static LATEST: RefCell<Option<(u64, HeaderValue)>> = const { RefCell::new(None) };
    }

    let second = wall_ms / 1_000;
    let format = || {
        let time = DateTime::from_timestamp(second as i64, 0).unwrap_or_default();
        let date = time.format("%a, %d %b %Y %H:%M:%S GMT").to_string();
        HeaderValue::try_from(date).expect("a date consists of printable ASCII characters")
    };

    LATEST.with_borrow_mut(|latest| {
        latest.take_if(|(formatted, _)| *formatted != second);
        latest.get_or_insert_with(|| (second, format())).1.clone()
    })
}

/// Returns the first two segments of a request path, such as `/v1/sessions`. The rest must not be
/// logged, because it can contain a session token.
fn route_prefix(path: &str) -> &str {
    match path.match_indices('/').nth(2) {
        Some((end, _)) => &path[..end],
        None => path,
    }
}

/// Returns a request path without the token or ID of a session, which would let its reader end that
/// session.
fn public_path(path: &str) -> &str {
    if path.starts_with("/v1/session") { route_prefix(path) } else { path }
}

/// Returns whether a connection ended because the client closed it.
fn was_closed_by_client(result: &hyper::Result<()>, peer: SocketAddr) -> bool {
    let Err(error) = result else { return true };
    tracing::debug!(%error, %peer, "HTTP connection closed");
    // After a timeout, it was this node that closed the connection. If the host is unreachable, the
    // client may still be running.
    !error.is_timeout() && !is_unreachable(error)
}

/// Returns whether `name` is the host in a cluster member's HTTP address.
fn is_member(node: &Node, name: &str) -> bool {
    let members = node.cluster().local_status().members;
    members
        .iter()
        .any(|status| browser::strip_port(&status.member.http_addr).eq_ignore_ascii_case(name))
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
    use hyper_util::rt::TokioExecutor;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};
    use tokio::task::JoinHandle;

    use roost_core::types::{Op, Reply, SessionId, Txn};
    use roost_net::testing::{PollDeadline, ReservedPort};

    use super::*;
    use crate::http::serve;
    use crate::services::auth::Token;

    /// Reads until `text` has occurred `times` times, and returns everything that was read.
    async fn read_until(stream: &mut TcpStream, text: &str, times: usize) -> String {
        let mut seen = String::new();
        while seen.matches(text).count() < times {
            let mut bytes = [0; 4096];
            let count = stream.read(&mut bytes).await.unwrap();
            assert!(count > 0, "the connection closed after {seen}");
            seen.push_str(std::str::from_utf8(&bytes[..count]).unwrap());
        }
        seen
    }

    async fn send_raw(address: SocketAddr, requests: &str) -> TcpStream {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(requests.as_bytes()).await.unwrap();
        stream
    }

    /// Serves the HTTP API of `node` on a local port. Returns the address, the shutdown token and
    /// the server's task.
    async fn start_server(
        node: Node,
    ) -> (SocketAddr, CancellationToken, JoinHandle<io::Result<()>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        (address, stop.clone(), tokio::spawn(serve(listener, node, Arc::default(), stop)))
    }

    #[tokio::test]
    async fn the_connection_future_is_small() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let peer = stream.local_addr().unwrap();
        let shared = PortState {
            port: Port::default(),
            spec: ServerSpec {
                name: "test",
                router: Router::new(),
                without_tls: None,
                connections: FairLimit::new(1),
                http2: None,
                reject: plain_text_error,
                node_header: None,
                is_heartbeat: None,
            },
            hosts: Arc::default(),
            messages: FairLimit::new(0),
            requests: FairLimit::new(0),
            unread: UnreadResponses::new(FairLimit::new(0)),
            handshakes: TaskTracker::new(),
            node: Node::in_memory().await,
            shutdown: CancellationToken::new(),
            force_close: CancellationToken::new(),
        };

        let future = open_connection(
            stream,
            peer,
            ConnectionClass::Client,
            0,
            Arc::default(),
            Arc::new(shared),
        );
        assert!(size_of_val(&future) < 4_096, "{} bytes", size_of_val(&future));

        let serving = future.await.unwrap();
        assert!(size_of_val(&*serving) < 512, "{} bytes", size_of_val(&*serving));
    }

    #[tokio::test]
    async fn connections_are_kept_alive_until_shutdown() {
        let port = ReservedPort::reserve();
        let address = port.addr();
        let node = Node::in_memory().await;
        let stop = CancellationToken::new();
        let server = tokio::spawn(serve(port.listen().await, node, Arc::default(), stop.clone()));

        let twice = "GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n".repeat(2);
        let mut idle = send_raw(address, &twice).await;
        read_until(&mut idle, "HTTP/1.1 200 OK", 2).await;
        let watch = "GET /v1/watch?watch=subtree:/ HTTP/1.1\r\nhost: x\r\n\r\n";
        let mut streaming = send_raw(address, watch).await;
        read_until(&mut streaming, "event: snapshot", 1).await;

        stop.cancel();
        server.await.unwrap().unwrap();
        assert_eq!(idle.read(&mut [0]).await.unwrap(), 0);
        let mut rest = Vec::new();
        streaming.read_to_end(&mut rest).await.unwrap();
        assert!(rest.ends_with(b"0\r\n\r\n"), "the stream ends properly: {}", rest.escape_ascii());
        assert!(TcpStream::connect(address).await.is_err(), "the listener is closed");
    }

    #[tokio::test]
    async fn responses_from_outside_the_api_name_the_node_too() {
        let (address, stop, server) = start_server(Node::in_memory().await).await;
        let request = "GET /docs/nowhere HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
        let mut response = String::new();
        send_raw(address, request).await.read_to_string(&mut response).await.unwrap();
        assert!(response.contains("roost-node: "), "{response}");

        stop.cancel();
        server.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn http2_with_prior_knowledge_multiplexes_requests() {
        let (address, stop, server) = start_server(Node::in_memory().await).await;
        let socket = TokioIo::new(TcpStream::connect(address).await.unwrap());
        let opening = hyper::client::conn::http2::handshake(TokioExecutor::new(), socket);
        let (requests, connection) = opening.await.unwrap();
        tokio::spawn(connection);

        let get = |path: &str| {
            let request = hyper::Request::get(format!("http://{address}{path}"));
            requests.clone().send_request(request.body(Body::empty()).unwrap())
        };

        let watch = get("/v1/watch?watch=subtree:/").await.unwrap();
        let (health, _) = get("/healthz").await.unwrap().into_parts();
        assert_eq!(health.status, StatusCode::OK);
        assert!(health.headers.contains_key(DATE));
        assert_eq!(health.headers["x-content-type-options"], "nosniff");

        drop((watch, requests));
        stop.cancel();
        server.await.unwrap().unwrap();
    }

    /// Returns how many messages subscribers have consumed.
    fn messages_taken(node: &Node) -> f64 {
        let found = node
            .monitoring()
            .gauges()
            .into_iter()
            .find(|(name, _)| *name == "roost_watch_messages");
        found.expect("the gauge exists").1
    }

    #[tokio::test]
    async fn unread_events_stay_in_the_subscription() {
        const WRITES: usize = 64;
        let node = Node::in_memory().await;
        let (address, stop, server) = start_server(node.clone()).await;
        let create = "POST /v1/znodes/a HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n";
        let mut writer = send_raw(address, create).await;
        read_until(&mut writer, "HTTP/1.1 201", 1).await;

        // Subscribe with a tiny receive buffer, then stop reading.
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4_096).unwrap();
        let mut hung = socket.connect(address).await.unwrap();
        let watch = "GET /v1/watch?watch=data:/a HTTP/1.1\r\nhost: x\r\n\r\n";
        hung.write_all(watch.as_bytes()).await.unwrap();
        read_until(&mut hung, "event: snapshot", 1).await;

        let data = "x".repeat(60_000);
        let write =
            format!("PUT /v1/znodes/a HTTP/1.1\r\nhost: x\r\ncontent-length: 60000\r\n\r\n{data}");
        for _ in 0..WRITES {
            writer.write_all(write.as_bytes()).await.unwrap();
            read_until(&mut writer, "HTTP/1.1 200", 1).await;
        }

        let taken = messages_taken(&node);
        assert!(
            taken < WRITES as f64 / 2.0,
            "{taken} of {WRITES} were accepted although the client reads nothing"
        );

        stop.cancel();
        drop(hung);
        server.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn dns_rebinding_is_rejected() {
        let (address, stop, server) = start_server(Node::in_memory().await).await;
        for (headers, status) in [
            ("host: evil.example:8081\r\naccept-language: en", "403"),
            ("host: evil.example:8081\r\nuser-agent: curl/8", "200"),
            ("host: 10.0.0.7:8081\r\naccept-language: en", "200"),
        ] {
            let request =
                format!("GET /healthz HTTP/1.1\r\n{headers}\r\nconnection: close\r\n\r\n");
            let mut response = String::new();
            send_raw(address, &request).await.read_to_string(&mut response).await.unwrap();
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{headers}: {response}");
            assert!(response.contains("cross-origin-resource-policy: same-origin"), "{response}");
        }

        stop.cancel();
        server.await.unwrap().unwrap();
    }

    #[tokio::test]
    #[cfg(target_os = "linux")]
    async fn the_address_of_the_client_is_its_identity() {
        let (address, stop, server) = start_server(Node::in_memory().await).await;
        for (ip, status) in [("127.0.0.1", "200"), ("127.0.0.2", "403")] {
            let create = "POST /v1/znodes/a HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n";
            let body = format!(r#"{{"acl":[{{"perms":"rda","scheme":"ip","id":"{ip}"}}]}}"#);
            let length = body.len();
            let rule = format!(
                "PUT /v1/acl/a HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n{body}"
            );

            let read = "HEAD /v1/znodes/a HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
            let mut stream = send_raw(address, &format!("{create}{rule}{read}")).await;
            let mut responses = String::new();
            stream.read_to_string(&mut responses).await.unwrap();
            let last = responses.rsplit("HTTP/1.1 ").next().unwrap();
            assert!(last.starts_with(status), "{ip}: {responses}");
        }

        stop.cancel();
        server.await.unwrap().unwrap();
    }

    #[test]
    fn a_timeout_means_unreachable_and_a_reset_does_not() {
        for (kind, expected) in
            [(io::ErrorKind::TimedOut, true), (io::ErrorKind::ConnectionReset, false)]
        {
            let error = axum::Error::new(io::Error::from(kind));
            assert_eq!(is_unreachable(&error), expected, "{kind}");
        }
    }

    #[test]
    fn dates_have_the_format_of_rfc_9110() {
        assert_eq!(http_date(784_111_777_000), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(http_date(784_111_777_999), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(http_date(784_111_778_000), "Sun, 06 Nov 1994 08:49:38 GMT");

        // The clock can be set back.
        assert_eq!(http_date(784_111_776_000), "Sun, 06 Nov 1994 08:49:36 GMT");
    }

    #[tokio::test]
    async fn sessions_are_closed_although_their_clients_left_during_a_storm() {
        let node = Node::in_memory().await;
        let (address, stop, server) = start_server(node.clone()).await;

        let mut requests = Vec::new();
        for _ in 0..5 {
            let password = [7; 16];
            let open = Op::OpenSession { timeout_ms: 600_000, password, owner: None };
            let result = node.submit(Txn::new(SessionId::NONE, Vec::new(), open)).await.unwrap();
            let Ok(Reply::Session { session, .. }) = result.result else { panic!("no session") };
            let headers = format!("host: x\r\nroost-session: {}", Token { session, password });
            requests.push(format!("DELETE /v1/sessions/{session} HTTP/1.1\r\n{headers}\r\n\r\n"));
        }

        // These calls block the only thread, so all clients have left before the first is accepted.
        node.sessions().record_backlog(1_000);
        for request in requests {
            let mut client = std::net::TcpStream::connect(address).unwrap();
            io::Write::write_all(&mut client, request.as_bytes()).unwrap();
        }

        let deadline = PollDeadline::start();
        while node.local().session_count() > 0 {
            deadline.check();
            tokio::task::yield_now().await;
        }
        stop.cancel();
        server.await.unwrap().unwrap();
    }
}
