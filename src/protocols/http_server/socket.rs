use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::response::Response;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::{Sleep, sleep};

use roost_core::limits::HTTP_UNREAD_MS_MAX;

/// A connection's TCP socket. Writes time out if the client stops reading, and request handlers can
/// configure the socket through its `SocketHandle`.
pub(crate) struct Socket {
    /// Unlike `try_read`, this skips the extra system call after a read that did not fill the
    /// buffer.
    reader: OwnedReadHalf,
    shared: Arc<SharedSocket>,
    /// The write timeout, which runs while the client is not reading.
    write_timer: Option<Pin<Box<Sleep>>>,
}

#[derive(Debug)]
struct SharedSocket {
    writer: OwnedWriteHalf,
    /// Whether the current response has its own time limit, which disables the write timeout.
    has_own_time_limit: AtomicBool,
}

/// A response extension that disables the write timeout, because the response enforces its own
/// limit on slow clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnTimeLimit;

/// A request extension that gives handlers access to their connection's socket.
#[derive(Clone, Debug)]
pub(crate) struct SocketHandle(Weak<SharedSocket>);

impl Socket {
    pub(crate) fn new(stream: TcpStream) -> (Socket, SocketHandle) {
        let (reader, writer) = stream.into_split();
        let shared = Arc::new(SharedSocket { writer, has_own_time_limit: AtomicBool::new(false) });
        let wire = SocketHandle(Arc::downgrade(&shared));
        (Socket { reader, shared, write_timer: None }, wire)
    }
}

impl SocketHandle {
    /// Applies the write timeout for `response`, which is about to be sent. If the client does not
    /// read it, the connection is closed after [`HTTP_UNREAD_MS_MAX`], unless the response has an
    /// [`OwnTimeLimit`].
    pub(super) fn prepare_response(&self, response: &Response) {
        if let Some(socket) = self.0.upgrade() {
            let is_patient = response.extensions().get::<OwnTimeLimit>().is_some();
            socket.has_own_time_limit.store(is_patient, Ordering::Relaxed);
        }
    }

    /// Waits until the client has closed its side of the connection, even if some of its bytes are
    /// unread. Completes only on Linux.
    pub(super) async fn wait_until_closed(&self) {
        // The socket is not registered for urgent data, so only its end satisfies this interest.
        #[cfg(target_os = "linux")]
        if let Some(socket) = self.0.upgrade()
            && let Ok(ready) = socket.stream().ready(tokio::io::Interest::PRIORITY).await
            && ready.is_read_closed()
        {
            return;
        }
        std::future::pending().await
    }

    /// Sets `TCP_USER_TIMEOUT`, which closes the connection if the client does not acknowledge sent
    /// data within `timeout`. `None` restores the system's default of about 15 minutes. Has an
    /// effect only on Linux.
    pub(crate) fn set_user_timeout(&self, timeout: Option<Duration>) {
        #[cfg(target_os = "linux")]
        if let Some(socket) = self.0.upgrade()
            && let Err(error) = SockRef::from(socket.stream()).set_tcp_user_timeout(timeout)
        {
            tracing::debug!(%error, "cannot set TCP_USER_TIMEOUT");
        }
        #[cfg(not(target_os = "linux"))]
        let _ = timeout;
    }
}

impl SharedSocket {
    fn stream(&self) -> &TcpStream {
        self.writer.as_ref()
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(context, buffer)
    }
}

impl Socket {
    /// Calls `write` once the socket is writable. Fails if the client has not read for too long.
    fn poll_write_with(
        &mut self,
        context: &mut Context<'_>,
        write: impl Fn(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        loop {
            if self.shared.stream().poll_write_ready(context)?.is_pending() {
                return self.poll_write_timeout(context);
            }
            match write(self.shared.stream()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => {
                    self.write_timer = None;
                    return Poll::Ready(result);
                }
            }
        }
    }

    /// Polls the write timeout, starting it if necessary. Completes with an error when it expires.
    fn poll_write_timeout(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.shared.has_own_time_limit.load(Ordering::Relaxed) {
            return Poll::Pending;
        }

        let timeout = Duration::from_millis(HTTP_UNREAD_MS_MAX);
        let timer = self.write_timer.get_or_insert_with(|| Box::pin(sleep(timeout)));
        ready!(timer.as_mut().poll(context));
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the client is not reading the response",
        )))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_with(context, |stream| stream.try_write(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_with(context, |stream| stream.try_write_vectored(slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(SockRef::from(self.shared.stream()).shutdown(Shutdown::Write))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn writes_time_out_if_the_client_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let (mut socket, _) = Socket::new(stream);

        // Write more than the kernel's socket buffers hold.
        let sent = socket.write_all(&vec![0; 64 << 20]).await;
        assert_eq!(sent.unwrap_err().kind(), io::ErrorKind::TimedOut);
        drop(client);
    }
}
