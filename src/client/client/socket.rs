//! TCP connections from which an abandoned write can be retracted.
//!
//! After an ordinary close, the kernel keeps retransmitting whatever has not been acknowledged. A
//! write that has failed during a partition would thus arrive afterwards, and could undo a newer
//! one. Resetting the connection discards those bytes.

use std::future::{Ready, poll_fn, ready};
use std::io::{self, IoSlice};
use std::iter::{Once, once};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::Uri;
use hyper::http::Extensions;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::ResponseFuture;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::{
    CaptureConnection, Connected, Connection, HttpConnector,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tower::Service;

/// The timeout for the connect. Nodes are nearby, so a longer wait means that the machine is down.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The TCP keepalive interval. Without keepalives, calls that have no timeout, such as a restore,
/// would wait forever for a dead machine.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// The number of unanswered keepalives after which the connection is closed.
const KEEPALIVES_MAX: u32 = 3;

/// Holds a connection until it is reset.
type SocketSlot = Mutex<Option<TokioIo<TcpStream>>>;

/// Connects to `address`, at the port of `uri`.
pub(super) async fn open_socket(address: SocketAddr, uri: &Uri) -> io::Result<ResettableSocket> {
    let mut sockets = HttpConnector::new_with_resolver(ChosenAddress(address));
    sockets.enforce_http(false);
    sockets.set_nodelay(true);
    sockets.set_connect_timeout(Some(CONNECT_TIMEOUT));

    sockets.set_keepalive(Some(KEEPALIVE));
    sockets.set_keepalive_interval(Some(KEEPALIVE));
    sockets.set_keepalive_retries(Some(KEEPALIVES_MAX));
    // Apply the same limit to unacknowledged data, which keepalives do not cover.
    #[cfg(target_os = "linux")]
    sockets.set_tcp_user_timeout(Some(KEEPALIVE * KEEPALIVES_MAX));

    let stream = sockets.call(uri.clone()).await.map_err(io::Error::other)?;
    Ok(ResettableSocket(Arc::new(Mutex::new(Some(stream)))))
}

/// A resolver that returns the same address for every name.
#[derive(Clone)]
struct ChosenAddress(SocketAddr);

impl Service<Name> for ChosenAddress {
    type Response = Once<SocketAddr>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Name) -> Self::Future {
        ready(Ok(once(self.0)))
    }
}

/// A connection that a request can take away from hyper, which would first flush its buffers.
pub(super) struct ResettableSocket(Arc<SocketSlot>);

impl ResettableSocket {
    fn poll<T>(
        &self,
        poll: impl FnOnce(Pin<&mut TokioIo<TcpStream>>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match self.0.lock().as_mut() {
            Some(stream) => poll(Pin::new(stream)),
            None => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
        }
    }
}

/// hyper-rustls only adds TLS to a connector, so an open socket acts as one that returns itself.
impl Service<Uri> for ResettableSocket {
    type Response = ResettableSocket;
    type Error = io::Error;
    type Future = Ready<io::Result<ResettableSocket>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(Ok(ResettableSocket(self.0.clone())))
    }
}

impl Connection for ResettableSocket {
    fn connected(&self) -> Connected {
        Connected::new().extra(Arc::downgrade(&self.0))
    }
}

impl Read for ResettableSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_read(context, buffer))
    }
}

impl Write for ResettableSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll(|stream| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(|stream| stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_shutdown(context))
    }
}

/// A write that has no response yet. Dropping it resets its connection.
pub(super) struct RetractableWrite {
    sending: ResponseFuture,
    /// `None` once the connection may serve other requests.
    connection: Option<CaptureConnection>,
}

impl RetractableWrite {
    pub(super) fn new(sending: ResponseFuture, connection: CaptureConnection) -> RetractableWrite {
        RetractableWrite { sending, connection: Some(connection) }
    }

    pub(super) async fn response(mut self) -> <ResponseFuture as Future>::Output {
        let response = poll_fn(|context| {
            let polled = Pin::new(&mut self.sending).poll(context);
            // This cannot wait until the write is dropped, because the process may be killed.
            self.set_resets_on_close(!matches!(polled, Poll::Ready(Ok(_))));
            polled
        })
        .await?;

        self.connection = None;
        Ok(response)
    }

    /// Returns the write's connection, if it has got one.
    fn socket(&self) -> Option<Arc<SocketSlot>> {
        let mut extras = Extensions::new();
        self.connection.as_ref()?.connection_metadata().as_ref()?.get_extras(&mut extras);
        extras.get::<Weak<SocketSlot>>()?.upgrade()
    }

    #[allow(deprecated, reason = "only a positive linger time blocks the thread")]
    fn set_resets_on_close(&self, resets: bool) {
        let Some(socket) = self.socket() else { return };
        if let Some(stream) = socket.lock().as_ref() {
            // This only fails for a connection that is broken already.
            let _ = stream.inner().set_linger(resets.then_some(Duration::ZERO));
        }
    }
}

impl Drop for RetractableWrite {
    fn drop(&mut self) {
        // If the response has just arrived, the pool would take the connection back.
        let Some(connection) = &self.connection else { return };
        if let Some(connected) = connection.connection_metadata().as_ref() {
            connected.poison();
        }

        self.set_resets_on_close(true);
        if let Some(socket) = self.socket() {
            *socket.lock() = None;
        }
    }
}
