//! Limits how many small frames h2 reads before the requests of its connection get to run.
//!
//! h2 reads everything that the socket has before it hands out a single request or chunk. It closes
//! the connection if about 130 small `DATA` frames, or too many cancelled requests, pile up
//! meanwhile. Well-behaved clients exceed both limits whenever they send a burst or the node
//! pauses. [`PacedSocket`] therefore delivers such frames in batches, and the connection's task
//! consumes each batch before it allows the next one. The rest of a burst waits in the kernel.
//! `h2_assumptions` tests that h2 still has these limits.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use roost_core::limits::HTTP2_FRAMES_PER_BATCH_MAX;

use super::http2::PREFACE;

// The frame format is defined in RFC 9113, sections 4.1 and 6.
const FRAME_HEADER_BYTES: usize = 9;
const DATA: u8 = 0;
const RST_STREAM: u8 = 3;
const END_STREAM: u8 = 1;

/// h2 charges its budget for `DATA` frames with less than 256 bytes of data. Padding can add as
/// many bytes again.
pub(super) const SMALL_FRAME_BYTES: usize = 512;

/// The number of paced frames that h2 has received in the current batch. Clones share it.
#[derive(Clone, Default)]
pub(super) struct FrameBatch(Arc<AtomicUsize>);

impl FrameBatch {
    /// Allows another batch, because the frames of the previous one have been consumed.
    pub(super) fn start_next(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    fn add_frame(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn is_full(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= HTTP2_FRAMES_PER_BATCH_MAX
    }
}

/// Finds the frame boundaries in the bytes that a client sends. h2 validates the frames.
struct FrameScanner {
    /// The bytes that remain before the next frame header.
    skip: usize,
    header: [u8; FRAME_HEADER_BYTES],
    header_len: usize,
}

impl FrameScanner {
    /// Scans `bytes` until `batch` is full, and returns how many of them h2 may read.
    fn scan(&mut self, bytes: &[u8], batch: &FrameBatch) -> usize {
        let mut rest = bytes;
        while !rest.is_empty() && !batch.is_full() {
            // Skip what is left of the preface or of the previous frame's payload.
            if self.skip > 0 {
                let skipped = self.skip.min(rest.len());
                self.skip -= skipped;
                rest.advance(skipped);
                continue;
            }

            // A frame header may be split across reads, so collect it until it is complete.
            let copied = (FRAME_HEADER_BYTES - self.header_len).min(rest.len());
            rest.copy_to_slice(&mut self.header[self.header_len..][..copied]);
            self.header_len += copied;
            if self.header_len < FRAME_HEADER_BYTES {
                break;
            }

            // The header starts with the length of the payload, as a 24-bit integer.
            let [high, middle, low, kind, flags, ..] = self.header;
            self.header_len = 0;
            self.skip = u32::from_be_bytes([0, high, middle, low]) as usize;

            // Count only the frames that make h2 close the connection when they pile up.
            let is_small_data =
                kind == DATA && flags & END_STREAM == 0 && self.skip < SMALL_FRAME_BYTES;
            if is_small_data || kind == RST_STREAM {
                batch.add_frame();
            }
        }
        bytes.len() - rest.len()
    }
}

/// An HTTP/2 socket that is not readable while its [`FrameBatch`] is full.
pub(super) struct PacedSocket<S> {
    socket: S,
    batch: FrameBatch,
    scanner: FrameScanner,
    /// The part of the last read that did not fit into its batch.
    deferred: Bytes,
}

impl<S> PacedSocket<S> {
    /// Wraps a socket whose next bytes are the connection preface.
    pub(super) fn new(socket: S, batch: FrameBatch) -> PacedSocket<S> {
        let scanner =
            FrameScanner { skip: PREFACE.len(), header: [0; FRAME_HEADER_BYTES], header_len: 0 };
        PacedSocket { socket, batch, scanner, deferred: Bytes::new() }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PacedSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let PacedSocket { socket, batch, scanner, deferred } = self.get_mut();
        if batch.is_full() {
            // The task starts the next batch before it polls the connection again.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        // Deliver the bytes that did not fit into an earlier batch before reading more.
        if !deferred.is_empty() {
            let available = deferred.len().min(buffer.remaining());
            let allowed = scanner.scan(&deferred[..available], batch);
            buffer.put_slice(&deferred.split_to(allowed));
            return Poll::Ready(Ok(()));
        }

        let start = buffer.filled().len();
        ready!(Pin::new(socket).poll_read(context, buffer))?;

        // Hold back everything that arrived after the batch became full.
        let end = start + scanner.scan(&buffer.filled()[start..], batch);
        *deferred = Bytes::copy_from_slice(&buffer.filled()[end..]);
        buffer.set_filled(end);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PacedSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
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
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
