//! TCP connections from which an abandoned write can be retracted.
//!
//! After an ordinary close, the kernel keeps retransmitting whatever has not been acknowledged. A
//! write that has failed during a partition would thus arrive afterwards, and could undo a newer
//! one. Resetting the connection discards those bytes.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::Uri;
use hyper::http::Extensions;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::ResponseFuture;
use hyper_util::client::legacy::connect::{
    CaptureConnection, Connected, Connection, HttpConnector,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tower::Service;
use tower::timeout::Timeout;

use super::resolver::RotatingResolver;

type TcpConnector = HttpConnector<Timeout<RotatingResolver>>;
/// Holds a connection until it is reset.
type SocketSlot = Mutex<Option<TokioIo<TcpStream>>>;

/// Opens connections.
#[derive(Clone, Debug)]
pub(super) struct Sockets(pub(super) TcpConnector);

impl Service<Uri> for Sockets {
    type Response = ResettableSocket;
    type Error = <TcpConnector as Service<Uri>>::Error;
    type Future = Pin<Box<dyn Future<Output = Result<ResettableSocket, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.0.call(uri);
        Box::pin(async move { Ok(ResettableSocket(Arc::new(Mutex::new(Some(connecting.await?))))) })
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
