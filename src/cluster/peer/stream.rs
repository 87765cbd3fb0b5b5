//! A bidirectional stream of frames over a dedicated connection.
//!
//! Each direction closes independently: dropping its sender sends an end message. The connection
//! stays open until both directions have closed. If a node drops both of its halves, the connection
//! lingers briefly so that the last item can arrive.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use roost_core::limits::{
    PEER_PAYLOAD_BYTES_MAX, PEER_PING_MS, PEER_QUEUE_BYTES_MAX, PEER_SILENCE_MS_MAX,
    RELAY_QUEUE_BYTES_MAX,
};
use roost_net::threads::boxed;

use super::frame::FrameReader;
use super::handshake::Established;
use super::message::{CallKind, Message, PeerError};
use super::outbox::{FrameWriter, Outbox, Queue, outbox};

/// The number of socket reads that are buffered for the receiver before backpressure reaches the
/// sender.
const BATCHES_MAX: usize = 2;

/// The sending half of a stream. Dropping it closes this direction.
pub struct StreamSender {
    outbox: Outbox,
    failure: Arc<OnceLock<PeerError>>,
    monitor: StreamMonitor,
}

impl StreamSender {
    /// Waits for capacity and queues an item of at most `PEER_PAYLOAD_BYTES_MAX` bytes. A queued
    /// item can still be lost. Cancel safe.
    ///
    /// Fails if the connection is lost or the remote side has dropped both of its halves.
    pub async fn send(&self, payload: Bytes) -> Result<(), PeerError> {
        if payload.len() > PEER_PAYLOAD_BYTES_MAX {
            return Err(PeerError::TooLarge(payload.len()));
        }

        self.monitor.0.lock().sending_since = Some(Instant::now());
        let queued = self.outbox.push(Message::Item(payload)).await;
        self.monitor.0.lock().sending_since = None;

        queued.ok_or_else(|| close_reason(&self.failure))
    }
}

/// The receiving half of a stream.
pub struct StreamReceiver {
    incoming: mpsc::Receiver<StreamEvent>,
    buffered: VecDeque<Bytes>,
    is_finished: bool,
    failure: Arc<OnceLock<PeerError>>,
    monitor: StreamMonitor,
}

/// Observes the connection of a stream while its halves are in use.
#[derive(Clone)]
pub(super) struct StreamMonitor(Arc<Mutex<Activity>>);

struct Activity {
    /// When the last frame arrived, including pings.
    last_received: Instant,
    /// Since when an item has been waiting for room in the queue.
    sending_since: Option<Instant>,
}

impl StreamMonitor {
    fn new() -> StreamMonitor {
        let activity = Activity { last_received: Instant::now(), sending_since: None };
        StreamMonitor(Arc::new(Mutex::new(activity)))
    }

    /// Returns since when the connection has made no progress in one of its directions. If only
    /// outgoing packets are lost, pings keep arriving, but the queue stops draining.
    pub(super) fn stalled_since(&self) -> Instant {
        let Activity { last_received, sending_since } = *self.0.lock();

        // The remote side closes a connection on which nothing arrives. If it is still open after
        // that timeout, the queue is waiting for a slow reader or a slow link.
        let silence_max = Duration::from_millis(PEER_SILENCE_MS_MAX);
        let blocked_since = sending_since.filter(|since| since.elapsed() < silence_max);

        blocked_since.map_or(last_received, |since| since.min(last_received))
    }
}

enum StreamEvent {
    Items(Vec<Bytes>),
    End,
}

impl StreamReceiver {
    /// Waits for the next item. Returns `None` at the end of the stream, or an error if the
    /// connection was lost first. Cancel safe.
    ///
    /// Items are slices of the read buffer, so copy them before storing them for long.
    pub async fn next(&mut self) -> Option<Result<Bytes, PeerError>> {
        while self.buffered.is_empty() && !self.is_finished {
            match self.incoming.recv().await {
                Some(StreamEvent::Items(items)) => self.buffered.extend(items),
                Some(StreamEvent::End) => self.is_finished = true,
                None => {
                    self.is_finished = true;
                    return Some(Err(close_reason(&self.failure)));
                }
            }
        }
        self.buffered.pop_front().map(Ok)
    }

    pub(super) fn monitor(&self) -> StreamMonitor {
        self.monitor.clone()
    }
}

fn close_reason(failure: &OnceLock<PeerError>) -> PeerError {
    failure.get().cloned().unwrap_or(PeerError::Unreachable("the stream is closed".to_owned()))
}

/// Turns a connection into a stream. The connection's task runs until the stream closes or
/// `shutdown` is cancelled.
pub(super) fn start(
    kind: CallKind,
    opened: Established,
    tasks: &TaskTracker,
    shutdown: CancellationToken,
) -> (StreamSender, StreamReceiver) {
    // A tunnel's user has a queue of its own. Large ones on every hop would only cost memory. The
    // sender of a snapshot counts what it has queued as sent, so that must not be much.
    let is_short = matches!(kind, CallKind::Relay | CallKind::Callback | CallKind::Snapshot);
    let (outbox, queue) =
        outbox(if is_short { RELAY_QUEUE_BYTES_MAX } else { PEER_QUEUE_BYTES_MAX });
    let (events, incoming) = mpsc::channel(BATCHES_MAX);
    let failure = Arc::new(OnceLock::new());
    let monitor = StreamMonitor::new();

    let sender = StreamSender { outbox, failure: failure.clone(), monitor: monitor.clone() };
    let receiver = StreamReceiver {
        incoming,
        buffered: VecDeque::new(),
        is_finished: false,
        failure: failure.clone(),
        monitor: monitor.clone(),
    };

    tasks.spawn(boxed(async move {
        // Keep both channel ends alive until `failure` is set. The stream's halves read it as soon
        // as they see a channel close.
        let mut queue = queue;
        let events = events;
        let abandoned = opened.abandoned.clone();

        // A snapshot would have to start over, and is itself what delays the probes of a slow link.
        // If its route is really broken, the silence closes the connection.
        let follows_route = kind != CallKind::Snapshot;
        let error = tokio::select! {
            biased;
            () = shutdown.cancelled() => Some(PeerError::Stopping),
            () = abandoned.cancelled(), if follows_route => Some(PeerError::rerouted()),
            result = run(opened, &mut queue, &events, &monitor) => result.err(),
        };
        if let Some(error) = error {
            failure.get_or_init(|| error);
        }
    }));
    (sender, receiver)
}

async fn run(
    opened: Established,
    queue: &mut Queue,
    events: &mpsc::Sender<StreamEvent>,
    monitor: &StreamMonitor,
) -> Result<(), PeerError> {
    let Established { mut reader, mut writer, .. } = opened;
    let ended = CancellationToken::new();
    let reading = read(&mut reader, events, &ended, monitor);
    tokio::try_join!(reading, write(&mut writer, queue, events, &ended))?;
    Ok(())
}

/// Delivers incoming items, cancels `ended` at the end message, and returns once the remote side
/// closes the connection.
async fn read<R: AsyncRead + Unpin>(
    reader: &mut FrameReader<R>,
    events: &mpsc::Sender<StreamEvent>,
    ended: &CancellationToken,
    monitor: &StreamMonitor,
) -> Result<(), PeerError> {
    loop {
        let mut body = match reader.next().await {
            Err(err) if err.kind() == io::ErrorKind::UnexpectedEof && ended.is_cancelled() => {
                return Ok(());
            }
            body => Some(body?),
        };
        monitor.0.lock().last_received = Instant::now();

        // Collect every frame that is already buffered into one batch.
        let mut items = Vec::new();
        while let Some(frame) = body {
            match Message::decode(frame) {
                Some(Message::Item(item)) if !ended.is_cancelled() => items.push(item),
                Some(Message::End) if !ended.is_cancelled() => ended.cancel(),
                Some(Message::Ping) => {}
                _ => return Err(PeerError::unexpected_message()),
            }
            body = reader.next_buffered()?;
        }

        // Sending fails if the receiver was dropped, in which case the items are discarded.
        let has_ended = ended.is_cancelled();
        if !items.is_empty() {
            events.send(StreamEvent::Items(items)).await.ok();
        }
        if has_ended {
            events.send(StreamEvent::End).await.ok();
        }
    }
}

/// Writes all items and the end message, then closes the connection once the other direction has
/// ended too.
async fn write<W: AsyncWrite + Unpin>(
    writer: &mut FrameWriter<W>,
    queue: &mut Queue,
    events: &mpsc::Sender<StreamEvent>,
    ended: &CancellationToken,
) -> Result<(), PeerError> {
    writer.drain(queue).await?;
    writer.write(Message::End).await?;

    // If the receiver is dropped too, linger briefly so that the last item arrives.
    let abandoned = async {
        events.closed().await;
        tokio::time::sleep(Duration::from_millis(PEER_PING_MS)).await;
    };
    tokio::select! {
        biased;
        () = ended.cancelled() => Ok(writer.shutdown().await?),
        err = writer.ping_until_error() => Err(err.into()),
        () = abandoned => Err(PeerError::Unreachable("both halves of the stream were dropped".to_owned())),
    }
}
