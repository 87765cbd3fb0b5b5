//! Moves the request bodies of gRPC calls out of h2 as soon as they arrive.
//!
//! A handler stops reading while it waits for the leader, or for its client to read responses. The
//! client keeps sending, one frame per message, and h2 closes the whole connection once it holds
//! about 130 small frames. So each call has a reader that joins the frames in one buffer, whether
//! or not the handler is running. The buffers count towards the port's memory for gRPC messages.

use std::fmt;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, Incoming};
use parking_lot::Mutex;
use tokio::task::coop::unconstrained;
use tokio::time::timeout;

use roost_cluster::fair_limit::Permit;
use roost_core::limits::{GRPC_DISCARD_MS_MAX, GRPC_READ_AHEAD_BYTES_MAX};

/// A call's buffer is not charged to its client up to this size, which is a fraction of what any
/// call takes. Heartbeats and acknowledgements therefore never lock the shared budget.
const UNCHARGED_BYTES_MAX: usize = 256;

/// Adjusts `memory` for a buffer of `bytes`. Returns `false` if the budget does not allow that.
pub(super) fn charge_buffer(memory: &mut Permit, bytes: usize) -> bool {
    let charged = if bytes > UNCHARGED_BYTES_MAX { bytes } else { 0 };
    if charged > memory.units() {
        return memory.grow(charged - memory.units());
    }

    memory.set(charged);
    true
}

/// The reason why a call's body could not be read to the end.
#[derive(Debug)]
pub(super) enum ReadAheadError {
    OutOfMemory,
    Transport(hyper::Error),
}

impl fmt::Display for ReadAheadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadAheadError::OutOfMemory => {
                f.write_str("the memory limit for gRPC messages has been reached")
            }
            ReadAheadError::Transport(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for ReadAheadError {}

/// The readers of the calls on one connection. They run in the connection's task.
#[derive(Default)]
pub(super) struct BodyReaders(Mutex<FuturesUnordered<BoxFuture<'static, ()>>>);

impl BodyReaders {
    /// Starts reading `body` into `memory`, and returns the body that the handler reads instead.
    pub(super) fn start(&self, mut body: Incoming, memory: Permit) -> Body {
        let mut buffer = BodyBuffer {
            bytes: BytesMut::new(),
            memory,
            end: None,
            is_abandoned: false,
            handler: None,
            reader: None,
        };

        // Most unary requests have already arrived in full, and need no reader.
        let is_complete =
            buffer.fill(&mut body, &mut Context::from_waker(Waker::noop())).is_ready();
        let buffer = Arc::new(Mutex::new(buffer));
        if !is_complete {
            self.0.lock().push(Box::pin(unconstrained(read(body, buffer.clone()))));
        }
        Body::new(BufferedBody(buffer))
    }

    /// Consumes the frames that h2 has received.
    pub(super) fn poll(&self, context: &mut Context<'_>) {
        let mut readers = self.0.lock();
        while let Poll::Ready(Some(())) = readers.poll_next_unpin(context) {}
    }
}

async fn read(mut body: Incoming, buffer: Arc<Mutex<BodyBuffer>>) {
    poll_fn(|context| buffer.lock().fill(&mut body, context)).await;
    drop(buffer);

    // The call may have ended in the middle of a burst. h2 would treat the frames that are still in
    // flight as abuse if nobody read them. Clients close the stream when they see the status.
    if !body.is_end_stream() {
        let discard = async { while let Some(Ok(_)) = body.frame().await {} };
        let _ = timeout(Duration::from_millis(GRPC_DISCARD_MS_MAX), discard).await;
    }
}

/// The part of a body that has arrived, but that the handler has not taken yet.
struct BodyBuffer {
    bytes: BytesMut,
    memory: Permit,
    /// Set when nothing follows `bytes`.
    end: Option<Result<(), ReadAheadError>>,
    /// Whether the handler has dropped the body.
    is_abandoned: bool,
    handler: Option<Waker>,
    reader: Option<Waker>,
}

impl BodyBuffer {
    /// Appends what `body` has received. Ready when there is nothing more to append.
    fn fill(&mut self, body: &mut Incoming, context: &mut Context<'_>) -> Poll<()> {
        self.reader = Some(context.waker().clone());

        while self.end.is_none() && !self.is_abandoned {
            if self.bytes.len() >= GRPC_READ_AHEAD_BYTES_MAX {
                return Poll::Pending;
            }

            match ready!(Pin::new(&mut *body).poll_frame(context)) {
                Some(Ok(frame)) => self.append(&frame.into_data().unwrap_or_default()),
                Some(Err(error)) => self.end = Some(Err(ReadAheadError::Transport(error))),
                None => self.end = Some(Ok(())),
            }
            if let Some(handler) = self.handler.take() {
                handler.wake();
            }
        }
        Poll::Ready(())
    }

    fn append(&mut self, chunk: &[u8]) {
        if charge_buffer(&mut self.memory, self.bytes.len() + chunk.len()) {
            self.bytes.extend_from_slice(chunk);
        } else {
            self.take();
            self.end = Some(Err(ReadAheadError::OutOfMemory));
        }
    }

    fn take(&mut self) -> Bytes {
        self.memory.set(0);
        mem::take(&mut self.bytes).freeze()
    }

    fn wake_reader(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

/// The handler's end of a [`BodyBuffer`].
struct BufferedBody(Arc<Mutex<BodyBuffer>>);

impl HttpBody for BufferedBody {
    type Data = Bytes;
    type Error = ReadAheadError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ReadAheadError>>> {
        let mut buffer = self.0.lock();
        if buffer.bytes.len() >= GRPC_READ_AHEAD_BYTES_MAX {
            buffer.wake_reader();
        }
        if !buffer.bytes.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(buffer.take()))));
        }

        let Some(end) = &mut buffer.end else {
            buffer.handler = Some(context.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(mem::replace(end, Ok(())).err().map(Err))
    }
}

impl Drop for BufferedBody {
    fn drop(&mut self) {
        let mut buffer = self.0.lock();
        buffer.is_abandoned = true;
        buffer.wake_reader();
    }
}
