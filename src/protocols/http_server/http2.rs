//! HTTP/2 connections, on which a client has many requests at the same time, and how they begin.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use axum::body::Body;
use bytes::{BufMut, Bytes};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::task::AtomicWaker;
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

use super::pacing::{FrameBatch, PacedSocket};
use super::read_ahead::BodyReaders;
use super::unread::{AnswerReader, has_lasted};
use crate::fair_limit::FairLimit;
use crate::limits::{
    HTTP_UNSENT_BYTES_MAX, HTTP2_FRAMES_PER_BATCH_MAX, HTTP2_HEADERS_BYTES_MAX, HTTP2_PING_MS,
    HTTP2_SILENCE_MS_MAX, HTTP2_UNREAD_BYTES_MAX,
};

/// How an interface offers HTTP/2 besides HTTP/1.1. Without TLS, its clients begin with it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Http2 {
    /// Requests that a client can have at the same time on one connection. Its library keeps further ones until there is room.
    pub(crate) requests_max: u32,
    /// Whether TLS handshakes offer it. Otherwise no client changes its version by itself.
    pub(crate) is_in_handshake: bool,
}

/// How often a connection and its requests go on without a pause. Then other clients have their turn.
const ROUNDS_MAX: usize = 4;

/// How each connection with HTTP/2 begins (RFC 9113, section 3.4).
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Waits for the first bytes if HTTP/2 is offered. Returns the connection, which repeats them, and whether the client speaks it.
pub(super) async fn examine<S: AsyncRead + AsyncWrite + Send + Unpin>(
    mut socket: S,
    offers_http2: bool,
) -> io::Result<(ExaminedSocket<S>, bool)> {
    let mut first = Vec::new();
    while offers_http2 && first.len() < PREFACE.len() && PREFACE.starts_with(&first) {
        let missing = PREFACE.len() - first.len();
        if socket.read_buf(&mut (&mut first).limit(missing)).await? == 0 {
            break;
        }
    }
    let is_http2 = first == PREFACE;
    Ok((ExaminedSocket { first: first.into(), socket, takes_pieces: !is_http2 }, is_http2))
}

/// A connection whose first bytes were read to know the version.
pub(super) struct ExaminedSocket<S> {
    /// What was read and is still to be repeated.
    first: Bytes,
    socket: S,
    /// Whether it says that it can write several pieces with one system call. It always can. But if it says so when h2 begins, h2 needs a system
    /// call for each answer of 256 bytes or more, and otherwise only for those of 1,024 bytes or more.
    takes_pieces: bool,
}

impl<S: AsyncRead + Unpin> AsyncRead for ExaminedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.first.is_empty() {
            return Pin::new(&mut self.socket).poll_read(context, buffer);
        }
        let length = self.first.len().min(buffer.remaining());
        buffer.put_slice(&self.first.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ExaminedSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.takes_pieces = true;
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.takes_pieces
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

/// The HTTP/2 connection of a request, as an extension. Requests by HTTP/1.1 have none.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    /// No other connection to the same port ever has it.
    pub(crate) id: u64,
    /// The room for the messages that all clients of the port are sending, in bytes.
    pub(super) messages: FairLimit,
    /// Cancel it to tell the client to use another connection, which may lead to another node. This one ends with its requests.
    pub(crate) leaving: CancellationToken,
    /// Set when the client begins to introduce itself, if its protocol requires that, and cancelled when it has done so.
    pub(crate) introduction: Arc<OnceLock<CancellationToken>>,
}

/// Serves a connection until its client closes it. If no request has been in progress for `patience`, or `ending` is ready, the client is
/// told to use another connection, and this one ends with its requests. It ends at once if its client, the `reader`, hangs. Then this returns
/// `None`. The client can have `requests_max` requests at the same time.
///
/// h2 closes a connection that looks abusive. This is how gRPC clients stay within its limits:
///
/// | limit | why clients do not reach it |
/// |---|---|
/// | about 130 unread small `DATA` frames | they arrive in batches, which `bodies` consumes |
/// | requests cancelled before they are accepted | the limit exceeds a batch |
/// | 1,024 stream errors, such as `DATA` on a closed stream | `bodies` reads past the end of a call |
/// | 100 empty `DATA` frames that do not end a stream | even an empty message has five bytes |
pub(super) async fn serve<S>(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    service: S,
    patience: Duration,
    requests_max: u32,
    reader: &AnswerReader,
    bodies: Arc<BodyReaders>,
    ending: impl Future<Output = ()>,
) -> Option<hyper::Result<()>>
where
    S: HttpService<Incoming, ResBody = Body, Future: Send + 'static>,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let requests = Arc::new(Requests { bodies, ..Requests::default() });
    let socket = PacedSocket::new(socket, requests.batch.clone());

    let mut http = http2::Builder::new(RequestStarter(Arc::downgrade(&requests)));
    http.timer(TokioTimer::new())
        .max_concurrent_streams(requests_max)
        // h2 may still hold one batch, undecoded, when the next one is allowed.
        .max_pending_accept_reset_streams(2 * HTTP2_FRAMES_PER_BATCH_MAX + 1)
        .max_header_list_size(HTTP2_HEADERS_BYTES_MAX)
        .initial_stream_window_size(HTTP2_UNREAD_BYTES_MAX)
        .initial_connection_window_size(HTTP2_UNREAD_BYTES_MAX)
        .max_send_buf_size(HTTP_UNSENT_BYTES_MAX)
        .keep_alive_interval(Duration::from_millis(HTTP2_PING_MS))
        .keep_alive_timeout(Duration::from_millis(HTTP2_SILENCE_MS_MAX));
    let connection = http.serve_connection(TokioIo::new(socket), service);
    tokio::pin!(connection);
    tokio::select! {
        result = requests.serve(connection.as_mut()) => return Some(result),
        () = reader.hangs() => return None,
        () = requests.have_ended(patience) => {}
        () = ending => {}
    }
    connection.as_mut().graceful_shutdown();
    tokio::select! {
        _ = requests.serve(connection) => {}
        () = reader.hangs() => {}
    }
    None
}

/// The requests of a connection that are in progress. They run in its task: answers that are ready together are sent with one system call, and
/// no request wakes another thread. While one of them keeps the thread busy, only the others of this client wait.
#[derive(Default)]
struct Requests {
    /// They begin when the connection has read all that has arrived.
    new: Mutex<Vec<BoxFuture<'static, ()>>>,
    running: Mutex<FuturesUnordered<BoxFuture<'static, ()>>>,
    /// Since when there has been none. `None` while there is one.
    idle_since: Mutex<Option<Instant>>,
    bodies: Arc<BodyReaders>,
    batch: FrameBatch,
}

impl Requests {
    /// Serves the connection until it ends. Another call continues after this one was cancelled.
    async fn serve<C: Future>(&self, mut connection: Pin<&mut C>) -> C::Output {
        let bell = Arc::new(Bell { is_rung: true.into(), task: AtomicWaker::new() });
        let waker = Waker::from(bell.clone());
        poll_fn(|task| {
            let mut running = self.running.lock();
            let mut rounds = 0..ROUNDS_MAX;
            while rounds.next().is_some() && bell.is_rung.swap(false, Ordering::SeqCst) {
                let context = &mut Context::from_waker(&waker);
                if let Poll::Ready(result) = connection.as_mut().poll(context) {
                    return Poll::Ready(result);
                }

                self.bodies.poll(context);
                self.batch.start_next();

                running.extend(mem::take(&mut *self.new.lock()));
                while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}
            }
            bell.task.register(task.waker());
            if bell.is_rung.load(Ordering::SeqCst) {
                task.waker().wake_by_ref();
            }
            let mut idle_since = self.idle_since.lock();
            *idle_since = match running.is_empty() {
                true => idle_since.or_else(|| Some(Instant::now())),
                false => None,
            };
            Poll::Pending
        })
        .await
    }

    /// Waits until there has been none for so long.
    async fn have_ended(&self, patience: Duration) {
        has_lasted(patience, || *self.idle_since.lock()).await;
    }
}

/// Wakes the task of a connection. While that serves, it is only told to go on: it would wait behind other tasks, and wake another thread for
/// them.
struct Bell {
    is_rung: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Bell {
    fn wake(self: Arc<Bell>) {
        self.is_rung.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

/// Begins requests. It does not own them, because each of them has a clone of it.
#[derive(Clone)]
struct RequestStarter(Weak<Requests>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for RequestStarter {
    fn execute(&self, request: F) {
        if let Some(requests) = self.0.upgrade() {
            // Otherwise, after about a hundred answers, tokio would let the task find the others not ready, one by one.
            requests.new.lock().push(Box::pin(unconstrained(request)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::pending;
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;

    use axum::response::Response;
    use http_body_util::BodyExt;
    use hyper::client::conn::http2::handshake;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioExecutor;
    use tokio::io::{AsyncWriteExt, DuplexStream, WriteHalf};
    use tokio::time::timeout;

    use super::*;
    use crate::fair_limit::ClientNetwork;
    use crate::http_server::unread::UnreadAnswers;

    #[tokio::test(start_paused = true)]
    async fn a_silent_request_keeps_its_connection_open() {
        let requests = Arc::new(Requests::default());
        let serving = requests.clone();
        tokio::spawn(async move { serving.serve(pin!(pending::<()>())).await });
        let end = CancellationToken::new();
        RequestStarter(Arc::downgrade(&requests)).execute(end.clone().cancelled_owned());
        let (minute, days) = (Duration::from_secs(60), Duration::from_secs(300_000));
        assert!(timeout(days, requests.have_ended(minute)).await.is_err());
        end.cancel();
        assert!(timeout(minute * 2, requests.have_ended(minute)).await.is_ok());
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
            pieces: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let pieces: Vec<&[u8]> = pieces.iter().map(|piece| &**piece).collect();
            self.poll_write(context, &pieces.concat())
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
    async fn answers_that_are_ready_together_are_sent_with_one_system_call() {
        const REQUESTS: usize = 8;
        // As etcd returns a small value.
        const ANSWER_BYTES: usize = 500;
        let (client, server) = tokio::io::duplex(1 << 20);
        let (reader, writer) = tokio::io::split(server);
        let (writes, arrived): (Arc<AtomicUsize>, Arc<AtomicUsize>) = Default::default();
        let socket = tokio::io::join(reader, CountedWriter { writer, writes: writes.clone() });
        let (noted, go_on) = (arrived.clone(), CancellationToken::new());
        let released = go_on.clone();
        let service = service_fn(move |_: hyper::Request<Incoming>| {
            noted.fetch_add(1, Ordering::Relaxed);
            let released = released.clone();
            async move {
                released.cancelled().await;
                Ok::<_, Infallible>(Response::new(Body::from(vec![7; ANSWER_BYTES])))
            }
        });
        let serving = tokio::spawn(async move {
            let site = ClientNetwork::named("10.0.0.1");
            let reader = AnswerReader::new(&UnreadAnswers::new(FairLimit::new(0)), site, true);
            let (socket, _) = examine(socket, true).await.unwrap();
            let idle_timeout = Duration::from_secs(60);
            serve(socket, service, idle_timeout, 100, &reader, Arc::default(), pending()).await
        });
        let opening = handshake(TokioExecutor::new(), TokioIo::new(client));
        let (requests, connection) = opening.await.unwrap();
        tokio::spawn(connection);
        let answers = (0..REQUESTS).map(|_| {
            let request = hyper::Request::get("http://roost/").body(Body::empty()).unwrap();
            let answer = requests.clone().send_request(request);
            tokio::spawn(async move { answer.await.unwrap().collect().await.unwrap().to_bytes() })
        });
        let answers: Vec<_> = answers.collect();
        while arrived.load(Ordering::Relaxed) < REQUESTS {
            tokio::task::yield_now().await;
        }
        let before = writes.load(Ordering::Relaxed);
        go_on.cancel();
        for answer in answers {
            assert_eq!(answer.await.unwrap().len(), ANSWER_BYTES);
        }
        assert_eq!(writes.load(Ordering::Relaxed), before + 1);
        drop(requests);
        assert!(serving.await.unwrap().is_some());
    }

    #[tokio::test]
    async fn the_first_bytes_tell_the_version_however_they_arrive() {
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
                    for piece in sent.chunks(step) {
                        client.write_all(piece).await.unwrap();
                        tokio::task::yield_now().await;
                    }
                };
                let receiving = async {
                    let (mut begun, is_http2) = examine(server, true).await.unwrap();
                    let mut received = Vec::new();
                    begun.read_to_end(&mut received).await.unwrap();
                    (received, is_http2)
                };
                let ((), received) = tokio::join!(sending, receiving);
                assert_eq!(received, (sent.to_vec(), expected));
            }
        }
    }
}
