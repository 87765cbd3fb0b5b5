//! Sends the first frames of an HTTP/2 connection in one packet.
//!
//! h2 flushes its settings before it reads anything. It then reads the client's settings, which
//! have usually arrived with the preface, and flushes again. Joining both writes saves a system
//! call and a packet for each client of a reconnect storm. `h2_assumptions` tests that h2
//! still behaves like this.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A socket that holds back what is written to it until the second flush. The client's preface must
/// have arrived, because h2 would wait for it between the two flushes.
pub(super) struct GreetingSocket<S> {
    socket: S,
    /// At most the settings and one of h2's write buffers.
    held: Vec<u8>,
    flushes_left: u8,
}

impl<S: AsyncWrite + Unpin> GreetingSocket<S> {
    pub(super) fn new(socket: S) -> GreetingSocket<S> {
        GreetingSocket { socket, held: Vec::new(), flushes_left: 2 }
    }

    /// Stops holding bytes back, and writes those that are held.
    fn poll_release(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.flushes_left = 0;
        while !self.held.is_empty() {
            let written = ready!(Pin::new(&mut self.socket).poll_write(context, &self.held))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.held = self.held[written..].to_vec();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for GreetingSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for GreetingSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.flushes_left > 0 {
            self.held.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }

        ready!(self.poll_release(context))?;
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // A plain write can be held back, and its system call is cheaper than `writev`.
        if let [bytes] = slices {
            return self.poll_write(context, bytes);
        }

        ready!(self.poll_release(context))?;
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.flushes_left > 1 {
            self.flushes_left -= 1;
            return Poll::Ready(Ok(()));
        }

        ready!(self.poll_release(context))?;
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_release(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
