//! HTTP/2 connections: detecting the protocol, and running a client's concurrent requests.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::server::conn::http2;
use hyper::service::HttpService;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use roost_cluster::fair_limit::FairLimit;
use roost_core::limits::{
    HTTP_UNSENT_BYTES_MAX, HTTP2_FRAMES_PER_BATCH_MAX, HTTP2_HEADERS_BYTES_MAX, HTTP2_PING_MS,
    HTTP2_SILENCE_MS_MAX, HTTP2_UNREAD_BYTES_MAX,
};

use super::greeting::GreetingSocket;
use super::pacing::{FrameBatch, PacedSocket};
use super::read_ahead::BodyReaders;
use super::unread::{ReadTracker, wait_until_held};
use super::wake::{PollOnWake, WakeFlag};

/// Enables HTTP/2 alongside HTTP/1.1 for a protocol. Without TLS, clients must use prior knowledge.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Http2 {
    /// The maximum number of concurrent requests on one connection. The client's library queues any
    /// further ones.
    pub(crate) requests_max: u32,
    /// Whether to offer HTTP/2 through ALPN in TLS handshakes. If not, no client switches to it
    /// automatically.
    pub(crate) offers_alpn: bool,
}

/// How many times in a row a connection and its requests are polled before the task yields to other
/// clients.
const ROUNDS_MAX: usize = 4;

/// The size of the first read from a connection. Most clients send less before they wait for a
/// response, so detecting the protocol costs no additional system call.
const FIRST_READ_BYTES: usize = 1_024;

/// The client connection preface of HTTP/2 (RFC 9113, section 3.4).
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Detects whether the client speaks HTTP/2, by reading its first bytes if `offers_http2` is set.
/// Returns a socket that replays those bytes, and the result.
pub(super) async fn detect_http2<S: AsyncRead + AsyncWrite + Send + Unpin>(
    mut socket: S,
    offers_http2: bool,
) -> io::Result<(RewindSocket<S>, bool)> {
    let mut prefix = Vec::new();
    while offers_http2 && prefix.len() < PREFACE.len() && PREFACE.starts_with(&prefix) {
        prefix.reserve(FIRST_READ_BYTES);
        if socket.read_buf(&mut prefix).await? == 0 {
            break;
        }
    }

    let is_http2 = prefix.starts_with(PREFACE);
    Ok((RewindSocket { prefix: prefix.into(), socket, advertises_vectored: !is_http2 }, is_http2))
}

/// A socket that replays the bytes that were read to detect the HTTP version.
pub(super) struct RewindSocket<S> {
    /// The bytes that remain to be replayed.
    prefix: Bytes,
    socket: S,
    /// Whether to advertise vectored writes. The socket always supports them. But if h2 sees that
    /// at startup, it makes a separate system call for every response of 256 bytes or more, instead
    /// of 1,024 bytes or more. So this is `false` for HTTP/2 until the first write.
    advertises_vectored: bool,
}

impl<S: AsyncRead + Unpin> AsyncRead for RewindSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.prefix.is_empty() {
            return Pin::new(&mut self.socket).poll_read(context, buffer);
        }
        let length = self.prefix.len().min(buffer.remaining());
        buffer.put_slice(&self.prefix.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RewindSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.advertises_vectored = true;
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.advertises_vectored
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

/// A request extension that identifies the request's HTTP/2 connection. HTTP/1.1 requests do not
/// have it.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    /// Unique among all connections to the same port.
    pub(crate) id: u64,
    /// The memory budget, in bytes, for the incoming messages of all clients of the port.
    pub(super) messages: FairLimit,
    /// Cancel this to send a GOAWAY, so that the client opens a new connection, possibly to another
    /// node. This connection closes once its requests have finished.
    pub(crate) go_away: CancellationToken,
    /// Set when the protocol's handshake starts, if it has one, and cancelled when the handshake is
    /// complete.
    pub(crate) handshake: Arc<OnceLock<CancellationToken>>,
}

/// Serves a connection until the client closes it, allowing `requests_max` concurrent requests.
///
/// The connection is shut down gracefully if no request has been in progress for `idle_timeout`, or
/// when `shutdown` completes. It is dropped immediately if `reader` detects that the client has
/// stopped reading. In all of these cases the result is `None`.
///
/// h2 closes a connection that looks abusive. This is how gRPC clients stay within its limits:
///
/// | limit | why clients do not reach it |
/// |---|---|
/// | about 130 unread small `DATA` frames | they arrive in batches, which `bodies` consumes |
/// | requests cancelled before they are accepted | the limit exceeds a batch |
/// | 1,024 stream errors, such as `DATA` on a closed stream | `bodies` reads past the end of a call |
/// | 100 empty `DATA` frames that do not end a stream | even an empty message has five bytes |
pub(super) fn serve<S>(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    service: S,
    idle_timeout: Duration,
    requests_max: u32,
    reader: Arc<ReadTracker>,
    bodies: Arc<BodyReaders>,
    shutdown: impl Future<Output = ()>,
) -> impl Future<Output = Option<hyper::Result<()>>>
where
    S: HttpService<Incoming, ResBody = Body, Future: Send + 'static>,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let requests = Arc::new(Requests { bodies, ..Requests::default() });
    let socket = PacedSocket::new(GreetingSocket::new(socket), requests.batch.clone());

    let mut http = http2::Builder::new(RequestExecutor(Arc::downgrade(&requests)));
    http.timer(TokioTimer::new())
        .auto_date_header(false)
        .max_concurrent_streams(requests_max)
        // h2 may still hold one batch, undecoded, when the next one is allowed.
        .max_pending_accept_reset_streams(2 * HTTP2_FRAMES_PER_BATCH_MAX + 1)
        .max_header_list_size(HTTP2_HEADERS_BYTES_MAX)
        .initial_stream_window_size(HTTP2_UNREAD_BYTES_MAX)
        .initial_connection_window_size(HTTP2_UNREAD_BYTES_MAX)
        .max_send_buf_size(HTTP_UNSENT_BYTES_MAX)
        .keep_alive_interval(Duration::from_millis(HTTP2_PING_MS))
        .keep_alive_timeout(Duration::from_millis(HTTP2_SILENCE_MS_MAX));

    // An `async fn` would keep the space for its arguments and the builder until it returns.
    let mut connection = Box::pin(http.serve_connection(TokioIo::new(socket), service));
    async move {
        let closing = pin!(async {
            tokio::select! {
                () = reader.wait_stalled() => Close::Immediately,
                () = requests.wait_idle(idle_timeout) => Close::Gracefully,
                () = shutdown => Close::Gracefully,
            }
        });
        let close = tokio::select! {
            result = requests.serve(connection.as_mut()) => return Some(result),
            close = PollOnWake::new(closing) => close,
        };
        if close == Close::Immediately {
            return None;
        }

        // Let the requests in progress finish, for as long as the client keeps reading.
        connection.as_mut().graceful_shutdown();
        tokio::select! {
            _ = requests.serve(connection.as_mut()) => {}
            () = reader.wait_stalled() => {}
        }
        None
    }
}

/// How the node closes a connection.
#[derive(PartialEq, Eq)]
enum Close {
    Immediately,
    Gracefully,
}

/// The in-flight requests of one connection. They run in the connection's task, so responses that
/// are ready together are sent with one system call, and no request wakes another thread. A request
/// that keeps the thread busy delays only the same client's other requests.
#[derive(Default)]
struct Requests {
    /// Requests that start once the connection has read everything that has arrived.
    new: Mutex<Vec<BoxFuture<'static, ()>>>,
    running: Mutex<FuturesUnordered<BoxFuture<'static, ()>>>,
    /// When the last request finished, or `None` while any is running.
    idle_since: Mutex<Option<Instant>>,
    bodies: Arc<BodyReaders>,
    batch: FrameBatch,
}

impl Requests {
    /// Drives the connection and its requests until the connection ends. If this future is dropped,
    /// a new call continues where it left off.
    async fn serve<C: Future>(&self, connection: Pin<&mut C>) -> C::Output {
        // While the task is running, a wakeup only sets this flag, which makes it loop again. A
        // real wakeup would queue it behind other tasks, and wake another thread to run those.
        let wake_flag = WakeFlag::new();
        let waker = Waker::from(wake_flag.clone());
        let mut connection = PollOnWake::new(connection);

        poll_fn(|task| {
            let mut running = self.running.lock();
            let mut rounds = 0..ROUNDS_MAX;
            while rounds.next().is_some() && wake_flag.take() {
                let context = &mut Context::from_waker(&waker);
                if let Poll::Ready(result) = connection.poll_unpin(context) {
                    return Poll::Ready(result);
                }

                self.bodies.poll(context);
                self.batch.start_next();

                running.extend(mem::take(&mut *self.new.lock()));
                while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}
            }

            // Register the task's waker only now, then check for a wakeup that was missed
            // meanwhile.
            wake_flag.register(task.waker());
            if wake_flag.is_set() {
                task.waker().wake_by_ref();
            }

            let mut idle_since = self.idle_since.lock();
            if running.is_empty() {
                idle_since.get_or_insert_with(Instant::now);
            } else {
                *idle_since = None;
            }
            Poll::Pending
        })
        .await
    }

    /// Waits until no request has been running for `timeout`.
    async fn wait_idle(&self, timeout: Duration) {
        wait_until_held(timeout, || *self.idle_since.lock()).await;
    }
}

/// The executor through which hyper starts requests. It holds a weak reference, because each
/// request owns a clone of it.
#[derive(Clone)]
struct RequestExecutor(Weak<Requests>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for RequestExecutor {
    fn execute(&self, request: F) {
        if let Some(requests) = self.0.upgrade() {
            // Opt out of tokio's cooperative budget. Otherwise, after about a hundred responses,
            // each of the remaining requests would be polled only to return `Pending`.
            requests.new.lock().push(Box::pin(unconstrained(request)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::pending;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::response::Response;
    use http_body_util::BodyExt;
    use hyper::client::conn::http2::handshake;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioExecutor;
    use tokio::io::{AsyncWriteExt, DuplexStream, WriteHalf};
    use tokio::time::timeout;

    use roost_cluster::fair_limit::ClientNetwork;
    use roost_net::testing::PollDeadline;

    use super::*;
    use crate::http_server::unread::UnreadResponses;

    #[tokio::test(start_paused = true)]
    async fn a_pending_request_keeps_its_connection_open() {
        let requests = Arc::new(Requests::default());
        let serving = requests.clone();
        tokio::spawn(async move { serving.serve(pin!(pending::<()>())).await });
        let end = CancellationToken::new();
        RequestExecutor(Arc::downgrade(&requests)).execute(end.clone().cancelled_owned());

        let minute = Duration::from_secs(60);
        let days = Duration::from_secs(300_000);
        assert!(timeout(days, requests.wait_idle(minute)).await.is_err());

        end.cancel();
        assert!(timeout(minute * 2, requests.wait_idle(minute)).await.is_ok());
    }

    /// Counts the system calls that a socket would need.
    struct CountedWriter {
        writer: WriteHalf<DuplexStream>,
        writes: Arc<AtomicUsize>,
    }

    impl AsyncWrite for CountedWriter {
        fn poll_write(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.writes.fetch_add(1, Ordering::Relaxed);
            Pin::new(&mut self.writer).poll_write(context, bytes)
        }

        fn poll_write_vectored(
            self: Pin<&mut Self>,
            context: &mut Context<'_>,
            slices: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let slices: Vec<&[u8]> = slices.iter().map(|slice| &**slice).collect();
            self.poll_write(context, &slices.concat())
        }

        fn is_write_vectored(&self) -> bool {
            true
        }

        fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.writer).poll_flush(context)
        }

        fn poll_shutdown(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.writer).poll_shutdown(context)
        }
    }

    #[tokio::test]
    async fn responses_that_are_ready_together_are_sent_with_one_system_call() {
        const REQUESTS: usize = 8;
        // About the size of etcd's response for a small value.
        const RESPONSE_BYTES: usize = 500;

        let (client, server) = tokio::io::duplex(1 << 20);
        let (reader, writer) = tokio::io::split(server);
        let (writes, arrived): (Arc<AtomicUsize>, Arc<AtomicUsize>) = Default::default();
        let socket = tokio::io::join(reader, CountedWriter { writer, writes: writes.clone() });

        let arrival_counter = arrived.clone();
        let release = CancellationToken::new();
        let released = release.clone();
        let service = service_fn(move |_: hyper::Request<Incoming>| {
            arrival_counter.fetch_add(1, Ordering::Relaxed);
            let released = released.clone();
            async move {
                released.cancelled().await;
                Ok::<_, Infallible>(Response::new(Body::from(vec![7; RESPONSE_BYTES])))
            }
        });

        let serving = tokio::spawn(async move {
            let network = ClientNetwork::parse_lossy("10.0.0.1");
            let reader = ReadTracker::new(&UnreadResponses::new(FairLimit::new(0)), network, true);
            let (socket, _) = detect_http2(socket, true).await.unwrap();
            let idle_timeout = Duration::from_secs(60);
            serve(socket, service, idle_timeout, 100, reader, Arc::default(), pending()).await
        });

        let opening = handshake(TokioExecutor::new(), TokioIo::new(client));
        let (requests, connection) = opening.await.unwrap();
        tokio::spawn(connection);

        // Hold all requests in the handler, then release them together.
        let responses = (0..REQUESTS).map(|_| {
            let request = hyper::Request::get("http://roost/").body(Body::empty()).unwrap();
            let response = requests.clone().send_request(request);
            tokio::spawn(async move { response.await.unwrap().collect().await.unwrap().to_bytes() })
        });
        let responses: Vec<_> = responses.collect();
        let deadline = PollDeadline::start();
        while arrived.load(Ordering::Relaxed) < REQUESTS {
            deadline.check();
            tokio::task::yield_now().await;
        }

        let before = writes.load(Ordering::Relaxed);
        release.cancel();
        for response in responses {
            assert_eq!(response.await.unwrap().len(), RESPONSE_BYTES);
        }
        assert_eq!(writes.load(Ordering::Relaxed), before + 1);

        drop(requests);
        assert!(serving.await.unwrap().is_some());
    }

    #[tokio::test]
    async fn the_version_is_detected_however_the_first_bytes_arrive() {
        let http2 = [PREFACE, b"\0\0\0"].concat();
        let messages: [(&[u8], bool); 4] = [
            (&http2, true),
            (b"PROPFIND / HTTP/1.1\r\nhost: x\r\n\r\n", false),
            (b"PRI * HTTP/2.0\r\n\r\nS", false),
            (b"", false),
        ];

        for (sent, expected) in messages {
            for step in [1, 1_000] {
                let (mut client, server) = tokio::io::duplex(1_000);
                let sending = async move {
                    for chunk in sent.chunks(step) {
                        client.write_all(chunk).await.unwrap();
                        tokio::task::yield_now().await;
                    }
                };
                let receiving = async {
                    let (mut socket, is_http2) = detect_http2(server, true).await.unwrap();
                    let mut received = Vec::new();
                    socket.read_to_end(&mut received).await.unwrap();
                    (received, is_http2)
                };
                let ((), received) = tokio::join!(sending, receiving);
                assert_eq!(received, (sent.to_vec(), expected));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_settings_and_the_acknowledgement_are_sent_with_one_system_call() {
        const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        const ACKNOWLEDGEMENT: [u8; 9] = [0, 0, 0, 4, 1, 0, 0, 0, 0];

        // A client that holds back its own settings must still get those of the server.
        for settings in [&SETTINGS[..], &[]] {
            let (mut client, server) = tokio::io::duplex(1_000);
            client.write_all(&[PREFACE, settings].concat()).await.unwrap();
            let (reader, writer) = tokio::io::split(server);
            let writes = Arc::<AtomicUsize>::default();
            let socket = tokio::io::join(reader, CountedWriter { writer, writes: writes.clone() });

            let service =
                service_fn(|_: hyper::Request<Incoming>| pending::<Result<Response, Infallible>>());
            let network = ClientNetwork::parse_lossy("10.0.0.1");
            let reader = ReadTracker::new(&UnreadResponses::new(FairLimit::new(0)), network, true);
            let idle_timeout = Duration::from_secs(60);
            let serving =
                serve(socket, service, idle_timeout, 100, reader, Arc::default(), pending());
            assert!(serving.now_or_never().is_none());

            let mut received = Vec::new();
            client.read_to_end(&mut received).await.unwrap();
            assert_eq!(received[3..9], SETTINGS[3..]);
            let is_acknowledged = received.windows(9).any(|frame| frame == ACKNOWLEDGEMENT);
            assert_eq!(is_acknowledged, !settings.is_empty());
            assert_eq!(writes.load(Ordering::Relaxed), 1);
        }
    }
}
