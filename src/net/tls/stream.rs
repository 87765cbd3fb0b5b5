//! An accepted connection, which is either TLS or plaintext.

use std::future::pending;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest, ReadBuf, Ready};
use tokio::net::TcpStream;
use tokio::task::coop::cooperative;
use tokio_rustls::server::TlsStream;

use super::subject::subjects;

/// A connection that a port has accepted.
#[derive(Debug)]
pub enum Stream<S> {
    /// A plaintext connection.
    Plain(S),
    /// A TLS connection.
    Secure(Box<TlsStream<S>>),
}

impl<S> Stream<S> {
    /// Returns the names by which ACLs and grants can refer to the subject of the client's
    /// certificate, with the current format first. Empty if the client sent no certificate.
    pub fn subjects(&self) -> Vec<String> {
        let certificates = match self {
            Stream::Plain(_) => None,
            Stream::Secure(stream) => stream.get_ref().1.peer_certificates(),
        };
        certificates.and_then(|chain| chain.first()).map_or_else(Vec::new, |leaf| subjects(leaf))
    }
}

impl Stream<TcpStream> {
    /// Waits until the connection is ready for `interest`, and flushes buffered TLS data in the
    /// meantime. As with a socket, the readiness may be spurious.
    ///
    /// Unlike [`TcpStream::ready`], this yields if the task has used up its cooperative budget.
    /// Without budget, reads and flushes fail with `WouldBlock` while the socket stays ready, so a
    /// loop that never yielded would spin forever.
    pub async fn ready(&mut self, interest: Option<Interest>) -> io::Result<Ready> {
        let stream = match self {
            Stream::Plain(stream) => {
                return match interest {
                    Some(interest) => cooperative(stream.ready(interest)).await,
                    None => pending().await,
                };
            }
            Stream::Secure(stream) => stream,
        };

        let (reads, writes) = interest.map_or((false, false), |wanted_interest| {
            (wanted_interest.is_readable(), wanted_interest.is_writable())
        });
        loop {
            let (socket, session) = stream.get_ref();
            if reads && !session.wants_read() {
                // Decrypted data is already waiting in the TLS buffer.
                return Ok(Ready::READABLE);
            }

            let has_unsent = session.wants_write();
            let wanted = match interest {
                Some(interest) if has_unsent => interest | Interest::WRITABLE,
                Some(interest) => interest,
                None if has_unsent => Interest::WRITABLE,
                None => return pending().await,
            };

            let ready = cooperative(socket.ready(wanted)).await?;
            if has_unsent && ready.is_writable() {
                // Flush only what the socket accepts right now, without waiting.
                stream.flush().now_or_never().transpose()?;
            }
            if reads && ready.is_readable() || writes && ready.is_writable() {
                return Ok(ready);
            }
        }
    }

    /// Waits until the connection may be readable.
    pub async fn readable(&mut self) -> io::Result<()> {
        self.ready(Some(Interest::READABLE)).await.map(drop)
    }

    /// Reads whatever data is available, without waiting. Fails with `WouldBlock` if there is none.
    pub fn try_read_buf(&mut self, buffer: &mut bytes::BytesMut) -> io::Result<usize> {
        self.read_buf(buffer).now_or_never().unwrap_or(Err(io::ErrorKind::WouldBlock.into()))
    }

    /// Writes as much as possible without waiting. Fails with `WouldBlock` if nothing can be
    /// written.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(stream) => stream.try_write(bytes),
            Stream::Secure(stream) => {
                stream.write(bytes).now_or_never().unwrap_or(Err(io::ErrorKind::WouldBlock.into()))
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Stream::Secure(stream) => match Pin::new(stream).poll_read(context, buffer) {
                // Many clients close the socket without sending `close_notify`. Treat that as a
                // normal EOF: both HTTP and ZooKeeper messages carry their length, so truncation is
                // still detected.
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    Poll::Ready(Ok(()))
                }
                result => result,
            },
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream<S> {
    fn writer(&mut self) -> Pin<&mut (dyn AsyncWrite + Unpin + '_)> {
        match self {
            Stream::Plain(stream) => Pin::new(stream),
            Stream::Secure(stream) => Pin::new(stream),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Stream::Plain(stream) => stream.is_write_vectored(),
            Stream::Secure(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_shutdown(context)
    }
}
