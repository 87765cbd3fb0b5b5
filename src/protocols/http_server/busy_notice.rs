//! Tells a waiting client that the node is busy rather than hung, so that it sends no copy of its
//! request. The notice is the interim response `102 Processing`.
//!
//! Many clients and proxies mistake that for the final response. A client therefore asks for it in
//! the `Keep-Alive` header, which such proxies remove. They are often set up to forward
//! `Connection`.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::http::{HeaderName, Request, Version};
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;

use roost_cluster::node::Node;

const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
const NOTICE_OPTION: &str = "roost-processing";
const NOTICE: &[u8] = b"HTTP/1.1 102 Processing\r\n\r\n";
/// The time between two notices. The libraries normally tolerate at least 2 s of silence.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn wants_notices<B>(request: &Request<B>) -> bool {
    let values = request.headers().get_all(KEEP_ALIVE).iter();
    let mut options = values.filter_map(|value| value.to_str().ok()).flat_map(|it| it.split(','));
    request.version() == Version::HTTP_11
        && options.any(|option| option.trim().eq_ignore_ascii_case(NOTICE_OPTION))
}

/// Passes notices from a connection's requests to its socket, because hyper cannot send them.
#[derive(Clone, Default)]
pub(super) struct BusyNotices {
    is_due: Arc<AtomicBool>,
}

impl BusyNotices {
    pub(super) fn attach<S>(self, socket: S) -> NoticeSocket<S> {
        NoticeSocket { socket, notices: self, unsent: &[] }
    }

    /// Runs `handler`, and sends notices for as long as load explains its delay.
    pub(super) async fn send_during<T>(self, mut handler: BoxFuture<'static, T>, node: Node) -> T {
        loop {
            let zxid = node.local().zxid();
            if let Ok(response) = timeout(NOTICE_INTERVAL, &mut handler).await {
                self.is_due.store(false, Relaxed);
                return response;
            }

            // A node that applies nothing may have lost its leader or its disk. It stays silent, so
            // that the client tries another one.
            let is_working = node.local().zxid() > zxid;
            self.is_due.store(is_working && node.sessions().is_in_storm(), Relaxed);
        }
    }
}

/// A socket that writes the notices between hyper's responses.
///
/// hyper flushes its socket each time that it has polled a handler, but only once it has written
/// all of the previous response.
pub(super) struct NoticeSocket<S> {
    socket: S,
    notices: BusyNotices,
    /// The rest of the current notice, which must precede any other output.
    unsent: &'static [u8],
}

impl<S: AsyncWrite + Unpin> NoticeSocket<S> {
    fn poll_finish_notice(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unsent = &self.unsent[written..],
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for NoticeSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for NoticeSocket<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_finish_notice(context))?;
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unsent.is_empty() && self.notices.is_due.swap(false, Relaxed) {
            self.unsent = NOTICE;
        }
        ready!(self.poll_finish_notice(context))?;
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use roost_core::types::{Op, SessionId, Txn};

    use super::*;

    #[test]
    fn only_a_client_that_asks_gets_notices() {
        let wants = |options: &str, version| {
            let request = Request::delete("/").version(version).header(KEEP_ALIVE, options);
            wants_notices(&request.body(()).unwrap())
        };

        assert!(wants("timeout=5, Roost-Processing", Version::HTTP_11));
        assert!(!wants("timeout=5", Version::HTTP_11));
        assert!(!wants("roost-processing", Version::HTTP_10));
    }

    #[tokio::test]
    async fn only_a_node_that_is_busy_and_applies_writes_sends_a_notice() {
        for (is_busy, is_working) in [(true, true), (true, false), (false, true)] {
            let node = Node::in_memory().await;
            let open = Op::OpenSession { timeout_ms: 600_000, password: [0; 16], owner: None };
            let write = || node.submit(Txn::new(SessionId::NONE, Vec::new(), open.clone()));
            write().await.unwrap();

            let notices = BusyNotices::default();
            let handler = std::future::pending::<()>().boxed();
            let mut request = notices.clone().send_during(handler, node.clone()).boxed();
            if !is_working {
                node.stop().await;
            }
            assert!(request.as_mut().now_or_never().is_none());
            if is_working {
                write().await.unwrap();
            }

            tokio::time::pause();
            tokio::time::sleep(2 * NOTICE_INTERVAL).await;
            if is_busy {
                node.sessions().record_storm();
            }
            assert!(request.as_mut().now_or_never().is_none());
            tokio::time::resume();

            assert_eq!(notices.is_due.load(Relaxed), is_busy && is_working);
        }
    }

    #[tokio::test]
    async fn a_response_waits_for_the_rest_of_a_notice() {
        let (server, mut client) = duplex(8);
        let mut socket = BusyNotices::default().attach(server);
        socket.notices.is_due.store(true, Relaxed);
        assert!(socket.flush().now_or_never().is_none());

        let mut received = Vec::new();
        let respond = async move { socket.write_all(b"response").await };
        tokio::try_join!(respond, client.read_to_end(&mut received)).unwrap();
        assert_eq!(received, [NOTICE, b"response"].concat());
    }
}
