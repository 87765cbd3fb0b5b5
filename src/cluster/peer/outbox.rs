//! The bounded send queue of a connection, and the writer that drains it. Nothing else writes to
//! the connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use roost_core::limits::PEER_PING_MS;

use super::frame::{FRAME_HEADER_BYTES, frame_header};
use super::message::Message;

/// The approximate size in bytes of a queued message, excluding its payload.
const MESSAGE_BYTES: usize = 64;
/// A batch stops taking more messages once it reaches this many bytes.
const WRITE_BYTES: usize = 64 << 10;
/// Payloads of at least this many bytes are written directly, without being copied into the buffer.
const PAYLOAD_BYTES_COPIED_MAX: usize = 16 << 10;

/// The sending end of a connection's queue, which is bounded by bytes. The queue closes when the
/// last clone is dropped.
#[derive(Clone)]
pub(super) struct Outbox {
    messages: mpsc::UnboundedSender<Message>,
    capacity: Arc<Semaphore>,
    bytes_max: usize,
}

/// The receiving end of the queue. Dropping it makes all further pushes fail.
pub(super) struct Queue {
    messages: mpsc::UnboundedReceiver<Message>,
    capacity: Arc<Semaphore>,
    bytes_max: usize,
}

/// Creates a queue that holds at most `bytes_max` bytes.
pub(super) fn outbox(bytes_max: usize) -> (Outbox, Queue) {
    // The channel can be unbounded because the semaphore bounds it.
    let (sender, receiver) = mpsc::unbounded_channel();
    let capacity = Arc::new(Semaphore::new(bytes_max));
    (
        Outbox { messages: sender, capacity: capacity.clone(), bytes_max },
        Queue { messages: receiver, capacity, bytes_max },
    )
}

/// Returns the capacity that `message` takes up. It is capped so that any message fits into an
/// empty queue.
fn cost(message: &Message, bytes_max: usize) -> usize {
    (message.payload_bytes() + MESSAGE_BYTES).min(bytes_max)
}

impl Outbox {
    /// Waits for capacity and queues `message`. Returns `None` if the connection is closed. Cancel
    /// safe.
    pub(super) async fn push(&self, message: Message) -> Option<()> {
        let permit =
            self.capacity.acquire_many(cost(&message, self.bytes_max) as u32).await.ok()?;
        self.messages.send(message).ok()?;
        // The writer releases the capacity after it has written the message.
        permit.forget();
        Some(())
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.capacity.close();
    }
}

/// Writes frames, batching small ones into a single write.
pub(super) struct FrameWriter<W> {
    pub(super) io: W,
    buffer: BytesMut,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    pub(super) fn new(io: W) -> FrameWriter<W> {
        FrameWriter { io, buffer: BytesMut::new() }
    }

    pub(super) async fn write_body(&mut self, body: &[u8]) -> io::Result<()> {
        self.buffer.extend_from_slice(&frame_header([body, &[]]));
        self.buffer.extend_from_slice(body);
        self.flush(Bytes::new()).await
    }

    pub(super) async fn write(&mut self, message: Message) -> io::Result<()> {
        self.buffer_message(message).await?;
        self.flush(Bytes::new()).await
    }

    /// Writes the messages from `queue` until it closes, and sends pings while it is empty.
    pub(super) async fn drain(&mut self, queue: &mut Queue) -> io::Result<()> {
        loop {
            let idle = Duration::from_millis(PEER_PING_MS);
            match timeout(idle, queue.messages.recv()).await {
                Err(_) => self.write(Message::Ping).await?,
                Ok(None) => return Ok(()),
                Ok(Some(first)) => {
                    // Every call in flight holds a sender. If there are others, yield so that their
                    // responses can join this write.
                    if queue.messages.sender_strong_count() > 1 {
                        tokio::task::yield_now().await;
                    }
                    self.write_batch(first, queue).await?;
                }
            }
        }
    }

    /// Sends pings until a write fails, and returns that error.
    pub(super) async fn ping_until_error(&mut self) -> io::Error {
        loop {
            tokio::time::sleep(Duration::from_millis(PEER_PING_MS)).await;
            if let Err(err) = self.write(Message::Ping).await {
                return err;
            }
        }
    }

    pub(super) async fn shutdown(&mut self) -> io::Result<()> {
        self.io.shutdown().await
    }

    /// Writes `first` together with the messages already queued behind it, then releases their
    /// capacity.
    async fn write_batch(&mut self, first: Message, queue: &mut Queue) -> io::Result<()> {
        let mut spent = 0;
        let mut next = Some(first);
        while let Some(message) = next {
            spent += cost(&message, queue.bytes_max);
            self.buffer_message(message).await?;
            if self.buffer.len() >= WRITE_BYTES {
                break;
            }
            next = queue.messages.try_recv().ok();
        }

        self.flush(Bytes::new()).await?;
        queue.capacity.add_permits(spent);
        Ok(())
    }

    /// Appends a message to the buffer. A large payload is instead written immediately, together
    /// with the buffer.
    async fn buffer_message(&mut self, message: Message) -> io::Result<()> {
        // Reserve space for the frame header, which depends on the encoded message.
        let start = self.buffer.len();
        self.buffer.put_bytes(0, FRAME_HEADER_BYTES);
        let payload = message.encode_header(&mut self.buffer);
        let (_, frame) = self.buffer.split_at_mut(start);
        let (header, fields) = frame.split_at_mut(FRAME_HEADER_BYTES);
        header.copy_from_slice(&frame_header([fields, &payload]));

        if payload.len() < PAYLOAD_BYTES_COPIED_MAX {
            self.buffer.extend_from_slice(&payload);
            return Ok(());
        }
        self.flush(payload).await
    }

    /// Writes the buffer followed by `payload` in a single vectored write, because each system call
    /// may wake up the remote node.
    async fn flush(&mut self, payload: Bytes) -> io::Result<()> {
        self.io.write_all_buf(&mut self.buffer.chunk().chain(payload)).await?;
        self.buffer.clear();
        self.io.flush().await
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::task::{Context, Poll};

    use super::*;

    /// A sink that counts its writes and accepts all bytes.
    #[derive(Clone, Default)]
    struct WriteCounter(Arc<AtomicUsize>);

    impl AsyncWrite for WriteCounter {
        fn poll_write(
            self: Pin<&mut Self>,
            context: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
        }

        fn poll_write_vectored(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            parts: &[io::IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            self.0.fetch_add(1, Relaxed);
            Poll::Ready(Ok(parts.iter().map(|part| part.len()).sum()))
        }

        fn is_write_vectored(&self) -> bool {
            true
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn a_large_payload_shares_a_write_with_earlier_messages() {
        let writes = WriteCounter::default();
        let (outbox, mut queue) = outbox(1 << 20);
        outbox.push(Message::Item(Bytes::from("small"))).await.unwrap();
        let large = Bytes::from(vec![0; PAYLOAD_BYTES_COPIED_MAX]);
        outbox.push(Message::Item(large)).await.unwrap();
        drop(outbox);

        FrameWriter::new(writes.clone()).drain(&mut queue).await.unwrap();
        assert_eq!(writes.0.load(Relaxed), 1);
    }

    #[tokio::test]
    async fn a_response_is_batched_only_while_other_calls_are_in_flight() {
        let writes = WriteCounter::default();
        let (outbox, mut queue) = outbox(1 << 20);
        let mut writer = FrameWriter::new(writes.clone());
        let mut writing = std::pin::pin!(writer.drain(&mut queue));
        let response = |id| Message::Response { id, payload: Bytes::new() };
        let first = outbox.clone();
        let second = outbox.clone();

        first.push(response(1)).await.unwrap();
        assert!(futures::poll!(writing.as_mut()).is_pending());
        assert_eq!(writes.0.load(Relaxed), 0);
        second.push(response(2)).await.unwrap();
        drop((first, second));
        assert!(futures::poll!(writing.as_mut()).is_pending());
        assert_eq!(writes.0.load(Relaxed), 1);

        outbox.push(response(3)).await.unwrap();
        assert!(futures::poll!(writing.as_mut()).is_pending());
        assert_eq!(writes.0.load(Relaxed), 2);
    }
}
