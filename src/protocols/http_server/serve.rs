use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::header::{CONNECTION, RETRY_AFTER};
use axum::http::{Extensions, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
#[cfg(target_os = "linux")]
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::browser;
use super::grpc::{self, Status};
use super::http2::{self, Connection, Http2, examine};
use super::presence::Presence;
use super::read_ahead::BodyReaders;
use super::socket::Socket;
use super::unread::{AnswerReader, NoRoom, UnreadAnswers};
use crate::fair_limit::{ClientNetwork, FairLimit};
use crate::identity::Peer;
use crate::limits::{
    GRPC_MESSAGES_BYTES_MAX, HTTP_DRAIN_MS_MAX, HTTP_IDLE_MS_MAX, HTTP_UNSENT_BYTES_MAX,
    HTTP2_REQUESTS_TOTAL_MAX,
};
use crate::log_throttle::LogThrottle;
use crate::node::Node;
use crate::panics::for_one_client;
use crate::process::{Holder, descriptors_max, memory_part};
use crate::services::ServiceError;
use crate::tls::{Greeting, Listener, Port, Stream};
use crate::types::Code;

/// How long a request may take to arrive on a connection that is reserved for operators.
const OPERATOR_PATIENCE: Duration = Duration::from_secs(5);
/// When a client should retry if there is no room for its request or its answer, ms.
const RETRY_AFTER_MS: u64 = 1_000;

/// What an interface serves.
pub(crate) struct Served {
    /// The name of the protocol, for the log.
    pub(crate) name: &'static str,
    pub(crate) router: Router,
    /// Answers clients that do not use TLS although the port requires it. Without one, `refuse` does.
    pub(crate) without_tls: Option<Router>,
    /// Its connections.
    pub(crate) connections: FairLimit,
    pub(crate) http2: Option<Http2>,
    /// Answers a request that is refused before the router gets it. Calls of gRPC need none.
    pub(crate) refuse: fn(ServiceError) -> Response,
}

/// Answers a request that failed with a text, for clients that go by the status.
pub(crate) fn refused(failed: ServiceError) -> Response {
    let status = match failed.is_temporary() {
        true => StatusCode::SERVICE_UNAVAILABLE,
        false if failed.is(Code::NoAuth) => StatusCode::FORBIDDEN,
        false => StatusCode::BAD_REQUEST,
    };
    let retry_after = failed.is_temporary().then_some([(RETRY_AFTER, "1")]);
    (status, retry_after, failed.into_message() + "\n").into_response()
}

/// What all connections of a port share.
struct ServedPort {
    port: Port,
    served: Served,
    /// Names under which browsers may use it without TLS.
    hosts: Arc<[String]>,
    /// The room for messages of gRPC, in bytes.
    messages: FairLimit,
    /// The requests of all HTTP/2 connections.
    requests: FairLimit,
    unread: Arc<UnreadAnswers>,
    node: Node,
    shutdown: CancellationToken,
}

/// Serves HTTP on this socket, and HTTPS if its port has TLS, until `shutdown`. Then it accepts no more connections; the interface must
/// end its streams and polls. Other requests have [`HTTP_DRAIN_MS_MAX`] to finish before their connections are closed. Returns when all
/// connections are closed. Error: the address of the socket cannot be read.
pub(crate) async fn serve(
    listener: Listener,
    node: Node,
    served: Served,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let Listener { socket: listener, port, hosts } = listener;
    let (name, connection_limit) = (served.name, served.connections.clone());
    let address = listener.local_addr()?;
    tracing::info!(%address, "serving {name}");
    let (no_place, no_descriptor) = (LogThrottle::default(), LogThrottle::default());
    let cut = CancellationToken::new();
    let connections = TaskTracker::new();
    let mut acceptor = node.sessions().http_acceptor(listener, port.gate());
    let shared = Arc::new(ServedPort {
        port: match served.http2 {
            Some(Http2 { is_in_handshake: true, .. }) => port.with_http2(),
            _ => port,
        },
        served,
        hosts,
        messages: FairLimit::new(memory_part(GRPC_MESSAGES_BYTES_MAX)),
        requests: FairLimit::new(HTTP2_REQUESTS_TOTAL_MAX),
        unread: UnreadAnswers::new(node.sessions().unread_answers()),
        node: node.clone(),
        shutdown: shutdown.clone(),
    });
    for id in 0.. {
        let (stream, peer) = tokio::select! {
            accepted = acceptor.next(name) => accepted,
            () = shutdown.cancelled() => break,
        };
        node.sessions().note_backlog(acceptor.behind_ms());
        let refuse = |throttle: &LogThrottle, limit: u64, why: &str| {
            if let Some(clients) = throttle.note(node.now_micros() / 1_000) {
                tracing::warn!(clients, limit, "refusing {name} clients: {why}");
            }
        };
        // If there are too many connections, this one is dropped, which closes it.
        let Some(place) = connection_limit.take(ClientNetwork::of(peer.ip()), 1) else {
            let why = "this node, or their address, has the maximum number of connections";
            refuse(&no_place, connection_limit.max() as u64, why);
            continue;
        };
        let admitted = node.sessions().admit(peer.ip(), &stream);
        if !matches!(admitted, Some((Holder::Client, _))) {
            let why = "too few file descriptors are left for their address. Raise the hard limit of open files";
            refuse(&no_descriptor, descriptors_max().unwrap_or(0), why);
        }
        let Some((holder, descriptor)) = admitted else { continue };
        // Boxed: each future around it would have room for two of it.
        let served = Box::pin(connection(stream, peer, holder, id, shared.clone()));
        let node = node.clone();
        let connection = for_one_client(async move {
            if let Some(presence) = served.await {
                presence.end(&node, peer.ip());
            }
        });
        let cut = cut.clone();
        connections.spawn(async move {
            tokio::select! {
                () = connection => {}
                () = cut.cancelled() => {}
            }
            drop((place, descriptor));
        });
    }
    drop(acceptor);
    connections.close();
    let drain = Duration::from_millis(HTTP_DRAIN_MS_MAX);
    if tokio::time::timeout(drain, connections.wait()).await.is_err() {
        tracing::warn!(
            connections = connections.len(),
            "closing {name} connections whose requests did not finish in time"
        );
        cut.cancel();
        connections.wait().await;
    }
    Ok(())
}

impl ServedPort {
    /// Returns the refusal of a request because there is no room for it or its answer.
    fn busy(&self, is_call: bool) -> Response {
        let why = "this node has no room left for requests and unread answers: use another node, or retry";
        match is_call {
            true => grpc::unary(Err(Status::no_room())),
            false => (self.served.refuse)(ServiceError::busy(why, RETRY_AFTER_MS)),
        }
    }
}

/// Serves one connection until either side closes it. Returns what it was used for if the client has closed it.
async fn connection(
    stream: TcpStream,
    peer: SocketAddr,
    holder: Holder,
    id: u64,
    shared: Arc<ServedPort>,
) -> Option<Presence> {
    let ServedPort { port, served, shutdown, .. } = &*shared;
    // Answers are written at once: waiting to fill a packet would only add latency.
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, %peer, "cannot set TCP_NODELAY");
    }
    // Otherwise the kernel would buffer megabytes for a client that does not read, and its messages would count as sent.
    #[cfg(target_os = "linux")]
    if let Err(error) = SockRef::from(&stream).set_tcp_notsent_lowat(HTTP_UNSENT_BYTES_MAX as u32) {
        tracing::debug!(%error, %peer, "cannot set TCP_NOTSENT_LOWAT");
    }
    let patience = match holder {
        Holder::Operator => OPERATOR_PATIENCE,
        _ => Duration::from_millis(HTTP_IDLE_MS_MAX),
    };
    let begun = shutdown.run_until_cancelled(port.greet(&stream, peer, patience));
    let greeting = begun.await?.ok()?;
    let presence = Presence::default();
    let (socket, wire) = Socket::new(stream);
    let socket = match greeting {
        Greeting::Secure => shutdown.run_until_cancelled(port.secure(socket, peer)).await??,
        Greeting::Plain | Greeting::Refused => Stream::Plain(socket),
    };
    let subjects = Arc::from(socket.subjects());
    let examining = tokio::time::timeout(patience, examine(socket, served.http2.is_some()));
    let (socket, is_http2) = shutdown.run_until_cancelled(examining).await?.ok()?.ok()?;
    if is_http2 && holder == Holder::Operator {
        // Operators use HTTP/1.1.
        return None;
    }
    let http2 = is_http2.then(|| {
        let (leaving, introduction) = Default::default();
        Connection { id, messages: shared.messages.clone(), leaving, introduction }
    });
    // Rules for IPv4 addresses also apply to clients that are connected to an IPv6 socket.
    let address = Arc::from(peer.ip().to_canonical().to_string());
    let peer_id = Peer { address, subjects };
    // Copied to each request.
    let mut own = Extensions::new();
    own.insert(peer_id.clone());
    own.insert(presence.clone());
    own.insert(wire.clone());
    if let Some(connection) = &http2 {
        own.insert(connection.clone());
    }
    if holder == Holder::Operator {
        own.insert(holder);
    }
    let router = match (greeting, &served.without_tls) {
        (Greeting::Refused, Some(router)) => router,
        _ => &served.router,
    };
    let router = TowerToHyperService::new(router.clone());
    let of = shared.clone();
    let reader = AnswerReader::new(&shared.unread, ClientNetwork::of(peer.ip()), is_http2);
    let answered = reader.clone();
    let bodies = is_http2.then(Arc::<BodyReaders>::default);
    let call_bodies = bodies.clone();
    let service = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        let ServedPort { node, hosts, served, .. } = &*of;
        if request.method() == Method::GET {
            node.monitoring()
                .note_request(&peer_id.address, || format!("GET {}", request.uri().path()));
        }
        request.extensions_mut().extend(own.clone());
        let is_known = |name: &str| hosts.iter().any(|host| host == name) || is_member(node, name);
        let refused = match greeting {
            Greeting::Secure => None,
            Greeting::Refused if served.without_tls.is_none() => {
                let why = "this port requires TLS: use https://";
                Some((served.refuse)(ServiceError::bad_request(why)))
            }
            _ => browser::refusal(request.headers(), is_known),
        };
        let is_call = grpc::is_call(request.headers());
        let request = request.map(|body| match &call_bodies {
            Some(bodies) if is_call => {
                bodies.start(body, of.messages.none(ClientNetwork::of(peer.ip())))
            }
            _ => Body::new(body),
        });
        let place = if is_http2 { answered.place(&of.requests) } else { Ok(None) };
        let answering = match (refused, place) {
            (Some(refused), _) => Err(refused),
            (None, Err(NoRoom)) => Err(of.busy(is_call)),
            // Boxed: it is moved several times until it runs.
            (None, Ok(place)) => Ok((Box::pin(router.call(request)), place)),
        };
        let (of, wire, reader) = (of.clone(), wire.clone(), answered.clone());
        async move {
            let mut response = match answering {
                Ok((answering, place)) => {
                    let counted = reader.count(answering.await?, place);
                    counted.unwrap_or_else(|NoRoom| of.busy(is_call))
                }
                Err(refused) => refused,
            };
            wire.send(&response);
            browser::protect(&mut response);
            if !is_http2 && of.node.cluster().is_isolated() {
                // Behind a load balancer or a name with several addresses, the next connection leads to another node.
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response)
        }
    });
    if let Some(Connection { leaving, .. }) = http2
        && let Some(Http2 { requests_max, .. }) = served.http2
        && let Some(bodies) = bodies
    {
        let ending = async {
            tokio::select! {
                () = leaving.cancelled() => {}
                () = shared.node.cluster().better_elsewhere() => {}
                () = shutdown.cancelled() => {}
            }
        };
        let serving =
            http2::serve(socket, service, patience, requests_max, &reader, bodies, ending);
        let result = Box::pin(serving).await?;
        return has_left(&result, peer).then_some(presence);
    }
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new());
    http.header_read_timeout(patience);
    // Connections for operators are few, so they are closed after one request.
    http.keep_alive(holder != Holder::Operator);
    // Not `pipeline_flush`: with it, hyper reads a whole body even if the client does not read.
    http.max_buf_size(HTTP_UNSENT_BYTES_MAX);
    let connection = http.serve_connection(TokioIo::new(socket), service);
    tokio::pin!(connection);
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = shutdown.cancelled() => {
            connection.as_mut().graceful_shutdown();
            drop(connection.await);
            return None;
        }
    };
    has_left(&result, peer).then_some(presence)
}

/// Returns whether a connection has ended because its client closed it.
fn has_left(result: &hyper::Result<()>, peer: SocketAddr) -> bool {
    let Err(error) = result else { return true };
    tracing::debug!(%error, %peer, "HTTP connection ended");
    // If it was idle for too long, this node has closed it. If its host cannot be reached, the client may still run.
    !error.is_timeout() && !is_unreachable(error)
}

/// Returns whether a member of the cluster has this name.
fn is_member(node: &Node, name: &str) -> bool {
    let members = node.cluster().local_status().members;
    members.iter().any(|it| browser::host_in(&it.member.http_addr).eq_ignore_ascii_case(name))
}

/// Returns whether a connection ended because the network did not reach its client.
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

    use super::*;
    use crate::http::serve;

    /// Reads until the text has come so many times.
    async fn read_until(stream: &mut TcpStream, text: &str, times: usize) -> String {
        let mut seen = String::new();
        while seen.matches(text).count() < times {
            let mut bytes = [0; 4096];
            let count = stream.read(&mut bytes).await.unwrap();
            assert!(count > 0, "the connection ended after {seen}");
            seen.push_str(std::str::from_utf8(&bytes[..count]).unwrap());
        }
        seen
    }

    async fn ask(address: SocketAddr, requests: &str) -> TcpStream {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(requests.as_bytes()).await.unwrap();
        stream
    }

    /// Serves a node until it is stopped.
    async fn served(node: Node) -> (SocketAddr, CancellationToken, JoinHandle<io::Result<()>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, stop) = (listener.local_addr().unwrap(), CancellationToken::new());
        (address, stop.clone(), tokio::spawn(serve(listener, node, Arc::default(), stop)))
    }

    #[tokio::test]
    async fn a_connection_takes_little_memory_while_it_waits() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let peer = stream.local_addr().unwrap();
        let shared = ServedPort {
            port: Port::default(),
            served: Served {
                name: "test",
                router: Router::new(),
                without_tls: None,
                connections: FairLimit::new(1),
                http2: None,
                refuse: refused,
            },
            hosts: Arc::default(),
            messages: FairLimit::new(0),
            requests: FairLimit::new(0),
            unread: UnreadAnswers::new(FairLimit::new(0)),
            node: Node::in_memory().await,
            shutdown: CancellationToken::new(),
        };
        let served = connection(stream, peer, Holder::Client, 0, Arc::new(shared));
        assert!(size_of_val(&served) < 4_096, "{} bytes", size_of_val(&served));
    }

    #[tokio::test]
    async fn connections_are_kept_and_end_with_the_node() {
        let (address, stop, served) = served(Node::in_memory().await).await;

        let twice = "GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n".repeat(2);
        let mut idle = ask(address, &twice).await;
        read_until(&mut idle, "HTTP/1.1 200 OK", 2).await;
        let watch = "GET /v1/watch?watch=subtree:/ HTTP/1.1\r\nhost: x\r\n\r\n";
        let mut streaming = ask(address, watch).await;
        read_until(&mut streaming, "event: snapshot", 1).await;

        stop.cancel();
        served.await.unwrap().unwrap();
        assert_eq!(idle.read(&mut [0]).await.unwrap(), 0);
        let mut rest = Vec::new();
        streaming.read_to_end(&mut rest).await.unwrap();
        assert!(rest.ends_with(b"0\r\n\r\n"), "the stream ends properly: {}", rest.escape_ascii());
        assert!(TcpStream::connect(address).await.is_err(), "nobody listens any more");
    }

    #[tokio::test]
    async fn a_client_that_begins_with_http2_has_several_requests_on_a_connection() {
        let (address, stop, served) = served(Node::in_memory().await).await;
        let socket = TokioIo::new(TcpStream::connect(address).await.unwrap());
        let opening = hyper::client::conn::http2::handshake(TokioExecutor::new(), socket);
        let (requests, connection) = opening.await.unwrap();
        tokio::spawn(connection);
        let ask = |path: &str| {
            let request = hyper::Request::get(format!("http://{address}{path}"));
            requests.clone().send_request(request.body(Body::empty()).unwrap())
        };
        let watch = ask("/v1/watch?watch=subtree:/").await.unwrap();
        assert_eq!(ask("/healthz").await.unwrap().status(), StatusCode::OK);
        drop((watch, requests));
        stop.cancel();
        served.await.unwrap().unwrap();
    }

    /// How many messages subscribers have taken.
    fn taken(node: &Node) -> f64 {
        let found = node
            .monitoring()
            .gauges()
            .into_iter()
            .find(|(name, _)| *name == "roost_watch_messages");
        found.expect("there is such a gauge").1
    }

    #[tokio::test]
    async fn what_a_client_does_not_read_waits_as_messages_and_nowhere_else() {
        const WRITES: usize = 64;
        let node = Node::in_memory().await;
        let (address, stop, served) = served(node.clone()).await;
        let create = "POST /v1/znodes/a HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n";
        let mut writer = ask(address, create).await;
        read_until(&mut writer, "HTTP/1.1 201", 1).await;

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
        let taken = taken(&node);
        assert!(
            taken < WRITES as f64 / 2.0,
            "{taken} of {WRITES} were taken though it reads nothing"
        );

        stop.cancel();
        drop(hung);
        served.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_page_whose_name_was_pointed_here_reads_nothing() {
        let (address, stop, served) = served(Node::in_memory().await).await;
        for (headers, status) in [
            ("host: evil.example:8081\r\naccept-language: en", "403"),
            ("host: evil.example:8081\r\nuser-agent: curl/8", "200"),
            ("host: 10.0.0.7:8081\r\naccept-language: en", "200"),
        ] {
            let request =
                format!("GET /healthz HTTP/1.1\r\n{headers}\r\nconnection: close\r\n\r\n");
            let mut answer = String::new();
            ask(address, &request).await.read_to_string(&mut answer).await.unwrap();
            assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{headers}: {answer}");
            assert!(answer.contains("cross-origin-resource-policy: same-origin"), "{answer}");
        }
        stop.cancel();
        served.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn the_address_of_the_client_is_its_identity() {
        let (address, stop, served) = served(Node::in_memory().await).await;
        for (ip, status) in [("127.0.0.1", "200"), ("127.0.0.2", "403")] {
            let create = "POST /v1/znodes/a HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n";
            let body = format!(r#"{{"acl":[{{"perms":"rda","scheme":"ip","id":"{ip}"}}]}}"#);
            let length = body.len();
            let rule = format!(
                "PUT /v1/acl/a HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n{body}"
            );
            let read = "HEAD /v1/znodes/a HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
            let mut stream = ask(address, &format!("{create}{rule}{read}")).await;
            let mut answers = String::new();
            stream.read_to_string(&mut answers).await.unwrap();
            let last = answers.rsplit("HTTP/1.1 ").next().unwrap();
            assert!(last.starts_with(status), "{ip}: {answers}");
        }
        stop.cancel();
        served.await.unwrap().unwrap();
    }

    #[test]
    fn a_client_that_cannot_be_reached_has_not_left() {
        for (kind, is_so) in
            [(io::ErrorKind::TimedOut, true), (io::ErrorKind::ConnectionReset, false)]
        {
            let error = axum::Error::new(io::Error::from(kind));
            assert_eq!(is_unreachable(&error), is_so, "{kind}");
        }
    }
}
