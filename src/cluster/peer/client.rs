//! The client side: one connection per remote node for calls, plus one for each stream.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::AsyncRead;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use roost_core::limits::{
    PEER_BACKOFF_MS_MAX, PEER_BACKOFF_MS_MIN, PEER_IN_FLIGHT_MAX, PEER_PAYLOAD_BYTES_MAX,
    PEER_QUEUE_BYTES_MAX,
};
use roost_core::types::{NodeId, opaque};
use roost_net::threads::boxed;

use super::dialer::{Dialer, Routing};
use super::frame::FrameReader;
use super::handshake::{Established, NodeIdentity, initiate_handshake};
use super::message::{CallKind, Message, ONE_WAY_ID, PeerError};
use super::net::Net;
use super::outbox::{Outbox, Queue, outbox};
use super::progress::TransferProgress;
use super::stream::{self, StreamReceiver, StreamSender};

/// Checks that the remote process is the intended node, given the start (incarnation) that it
/// reported in the handshake. Fails with the reason if it is not.
pub type IdentityCheck = Arc<dyn Fn(Option<u64>) -> Result<(), String> + Send + Sync>;

/// A handle for making calls to another node.
///
/// Clones share one connection. It is opened by the first call, reopened by the next call after it
/// is lost, and closed when the last clone is dropped.
#[derive(Clone)]
pub struct Peer {
    shared: Arc<Shared>,
}

struct Shared {
    dialer: Dialer,
    link: Arc<Mutex<Link>>,
    progress: TransferProgress,

    /// Limits the number of calls in flight.
    slots: Arc<Semaphore>,
    tasks: TaskTracker,
    shutdown: CancellationToken,

    /// Closes the connection for calls when the last handle is dropped. Streams stay open.
    calls: DropGuard,
}

opaque!(Peer);

impl Peer {
    /// Creates a handle for node `to` (0 for any node) at `addr`. Does not connect until the first
    /// call.
    ///
    /// `check` verifies the remote process when a connection opens, and again for every response.
    /// Cancelling `shutdown` closes all connections.
    pub fn new(
        net: Arc<dyn Net>,
        identity: NodeIdentity,
        to: NodeId,
        addr: &str,
        check: Option<IdentityCheck>,
        shutdown: &CancellationToken,
    ) -> Peer {
        let addr = addr.to_owned();
        let dialer = Dialer { net, identity, to, addr, check, routing: Routing::Direct };
        Peer::with_dialer(dialer, shutdown)
    }

    pub(super) fn with_dialer(dialer: Dialer, shutdown: &CancellationToken) -> Peer {
        let shutdown = shutdown.child_token();
        let shared = Shared {
            dialer,
            link: Arc::default(),
            progress: TransferProgress::default(),
            slots: Arc::new(Semaphore::new(PEER_IN_FLIGHT_MAX)),
            tasks: TaskTracker::new(),
            calls: shutdown.child_token().drop_guard(),
            shutdown,
        };
        Peer { shared: Arc::new(shared) }
    }

    /// Sends a request and waits for the response, for at most `timeout` in total.
    ///
    /// `payload` may be at most `PEER_PAYLOAD_BYTES_MAX` bytes. The response is a slice of the read
    /// buffer, so copy it before storing it for long. After a failed connection attempt, calls fail
    /// with the same error during a backoff period. The remote node may still execute a call that
    /// was dropped or timed out.
    pub async fn call(
        &self,
        kind: CallKind,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let exchange = async { self.shared.send(kind, payload).await?.wait_for_response().await };
        tokio::time::timeout(timeout, exchange).await.unwrap_or(Err(PeerError::Timeout))
    }

    /// Like [`Peer::call`], but returns a future for the response as soon as the request is queued.
    /// Requests are sent in the order in which they were queued. `timeout` applies separately to
    /// queuing and to waiting for the response. It starts again whenever the connection makes
    /// progress, so that large requests get through a slow link.
    pub async fn begin(
        &self,
        kind: CallKind,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<impl Future<Output = Result<Bytes, PeerError>> + use<>, PeerError> {
        let progress = self.shared.progress.clone();
        let (bytes, queued_at) = (payload.len(), Instant::now());
        let pending = progress.unless_stalled(timeout, self.shared.send(kind, payload)).await?;

        Ok(async move {
            let response = progress.unless_stalled(timeout, pending.wait_for_response()).await;
            if response.is_ok() {
                progress.record_completion(bytes, queued_at);
            }
            response
        })
    }

    /// Like [`Peer::begin`], but asks for no response, which saves a packet and a wakeup. The
    /// caller does not learn whether the request has arrived.
    pub(crate) async fn send_one_way(&self, kind: CallKind, payload: Bytes, timeout: Duration) {
        debug_assert!(payload.len() <= PEER_PAYLOAD_BYTES_MAX, "a one-way call fits into a frame");
        let Ok(connection) = self.shared.connection() else { return };

        let message = Message::Call { kind: kind.number(), id: ONE_WAY_ID, payload };
        let _ = tokio::time::timeout(timeout, connection.outbox.push(message)).await;
    }

    /// Returns whether the connection for calls is open or being opened.
    pub(crate) fn has_connection(&self) -> bool {
        self.shared.link.lock().connection.is_some()
    }

    /// Closes the connection for calls, and discards what is queued on it. The next call opens a
    /// new one.
    pub(crate) fn disconnect(&self) {
        if let Some(connection) = &self.shared.link.lock().connection {
            connection.stop.cancel();
        }
    }

    /// Returns a handle whose connections take a relay, if a long transfer has just found the
    /// direct link down and there is another path.
    pub(crate) fn around_recent_outage(&self) -> Option<Peer> {
        let dialer = self.shared.dialer.around_recent_outage()?;
        Some(Peer::with_dialer(dialer, &self.shared.shutdown))
    }

    /// Records the outages of the direct link while the long transfer that has been opened with
    /// `receiver` is stalled. Never returns.
    pub(crate) fn watch_for_outages(
        &self,
        receiver: &StreamReceiver,
    ) -> impl Future<Output = Infallible> + use<'_> {
        self.shared.dialer.watch_for_outages(receiver.monitor())
    }

    /// Returns whether new connections take a detour.
    pub(crate) fn is_relayed(&self) -> bool {
        self.shared.dialer.route().is_some_and(|route| route.is_detour())
    }

    /// Reports that a response is late, so that a broken link is found sooner.
    pub(crate) fn check_links(&self) {
        if let Routing::Current(router) = &self.shared.dialer.routing {
            router.check_links();
        }
    }

    /// Opens a new direct connection to check whether nothing is listening at the address. A live
    /// node logs the connection, so only use this after a call has failed.
    pub async fn is_refused(&self) -> bool {
        let Dialer { net, addr, .. } = &self.shared.dialer;
        let refusals = [io::ErrorKind::ConnectionRefused, io::ErrorKind::ConnectionReset];
        net.reach(addr).await.is_err_and(|error| refusals.contains(&error.kind()))
    }

    /// Opens a new connection and returns the start (incarnation) of the node that responds.
    /// Versions before 0.4.0 report `None`.
    pub async fn probe_start(&self) -> Result<Option<u64>, PeerError> {
        Ok(self.shared.dialer.dial(None).await?.start)
    }

    /// Like [`Peer::probe_start`], but fails with `Timeout` if nothing accepts the connection
    /// within `connect_timeout`. The handshake may take longer.
    pub(crate) async fn probe_start_if_accepted(
        &self,
        connect_timeout: Duration,
    ) -> Result<Option<u64>, PeerError> {
        let dialer = &self.shared.dialer;
        let connecting = tokio::time::timeout(connect_timeout, dialer.net.connect(&dialer.addr));
        let io = connecting.await.map_err(|_| PeerError::Timeout)??;

        let opened = initiate_handshake(io, &dialer.identity, dialer.to, None).await?;
        dialer.check(opened.start)?;
        Ok(opened.start)
    }

    /// Opens a stream on a dedicated connection. The stream can outlive this handle.
    pub async fn open_stream(
        &self,
        kind: CallKind,
    ) -> Result<(StreamSender, StreamReceiver), PeerError> {
        let Shared { dialer, tasks, shutdown, .. } = &*self.shared;
        let opening = shutdown.run_until_cancelled(dialer.dial(Some(kind)));
        let opened = opening.await.unwrap_or(Err(PeerError::Stopping))?;
        Ok(stream::start(kind, opened, tasks, shutdown.clone()))
    }

    /// Closes all connections and waits for their tasks to exit.
    #[cfg(test)]
    pub async fn close(&self) {
        self.shared.shutdown.cancel();
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
    }
}

/// The current connection for calls, and the reconnect backoff.
#[derive(Default)]
struct Link {
    connection: Option<Arc<Connection>>,
    /// The number of consecutive failed connection attempts.
    failures: u32,
    /// Set after a failed attempt.
    backoff: Option<Backoff>,
}

/// A pause between two connection attempts.
struct Backoff {
    until: Instant,
    /// Cancelled when there is a new route, which ends the pause early.
    rerouted: CancellationToken,
    /// The error that calls return in the meantime.
    error: PeerError,
}

impl Link {
    /// Records that the connection ended, and backs off exponentially if it never opened.
    fn on_closed(&mut self, error: &PeerError, was_open: bool, rerouted: CancellationToken) {
        self.connection = None;
        if was_open {
            self.failures = 0;
            self.backoff = None;
            return;
        }

        self.failures += 1;
        let doublings = (self.failures - 1).min(16);
        let backoff_ms = (PEER_BACKOFF_MS_MIN << doublings).min(PEER_BACKOFF_MS_MAX);
        let until = Instant::now() + Duration::from_millis(backoff_ms);
        self.backoff = Some(Backoff { until, rerouted, error: error.clone() });
    }
}

impl Shared {
    async fn send(&self, kind: CallKind, payload: Bytes) -> Result<PendingCall, PeerError> {
        if payload.len() > PEER_PAYLOAD_BYTES_MAX {
            return Err(PeerError::TooLarge(payload.len()));
        }

        let slot = self.slots.clone().acquire_owned().await.expect("nobody closes it");
        let connection = self.connection()?;
        let pending = connection.register_call(slot)?;

        let message = Message::Call { kind: kind.number(), id: pending.id, payload };
        connection.outbox.push(message).await.ok_or_else(|| connection.failure())?;
        Ok(pending)
    }

    /// Returns the current connection, or starts a new one. Calls can be queued on a connection
    /// while it is still being established.
    fn connection(&self) -> Result<Arc<Connection>, PeerError> {
        let mut link = self.link.lock();
        if let Some(connection) = &link.connection {
            return Ok(connection.clone());
        }

        if self.shutdown.is_cancelled() {
            return Err(PeerError::Stopping);
        }
        if let Some(Backoff { until, rerouted, error }) = &link.backoff
            && Instant::now() < *until
            && !rerouted.is_cancelled()
        {
            return Err(error.clone());
        }

        let (outbox, queue) = outbox(PEER_QUEUE_BYTES_MAX);
        let progress = self.progress.clone();
        let stop = self.calls.token().child_token();
        let connection = Arc::new(Connection { outbox, calls: Mutex::default(), progress, stop });
        link.connection = Some(connection.clone());

        let dialer = self.dialer.clone();
        let link = self.link.clone();
        let task = drive(dialer, link, connection.clone(), queue);
        self.tasks.spawn(boxed(task));
        Ok(connection)
    }
}

/// The connection task: connects, then reads and writes until the connection fails or is
/// stopped.
async fn drive(
    dialer: Dialer,
    link: Arc<Mutex<Link>>,
    connection: Arc<Connection>,
    mut queue: Queue,
) {
    let mut was_open = false;
    let run = async {
        let Established { mut reader, mut writer, start, abandoned } = dialer.dial(None).await?;
        was_open = true;

        let read = connection.read_responses(&mut reader, || dialer.check(start));
        let write = async { Ok(writer.drain(&mut queue).await?) };
        let rerouted = async {
            abandoned.cancelled().await;
            connection.progress.wait_for_large_calls().await;
        };
        tokio::select! {
            biased;
            () = rerouted => Err(PeerError::rerouted()),
            result = async { tokio::try_join!(read, write) } => result,
        }
    };

    let error = match connection.stop.run_until_cancelled(run).await {
        None => PeerError::Stopping,
        Some(Err(error)) => error,
        Some(Ok(_)) => PeerError::closed(),
    };
    tracing::debug!(node = dialer.to, addr = dialer.addr, %error, "the connection to another node was closed");

    // Clear the link before failing the calls, so that a caller can retry immediately.
    let rerouted = dialer.route().unwrap_or_default().replaced;
    link.lock().on_closed(&error, was_open, rerouted);
    connection.fail(error);
}

struct Connection {
    outbox: Outbox,
    calls: Mutex<Calls>,
    progress: TransferProgress,
    /// Cancelling it closes the connection.
    stop: CancellationToken,
}

#[derive(Default)]
struct Calls {
    last_id: u64,
    /// An ordered map, because a lost connection wakes all callers and simulations must be
    /// deterministic.
    waiting: BTreeMap<u64, oneshot::Sender<Result<Bytes, PeerError>>>,
    /// Why the connection was lost. Once this is set, `waiting` stays empty.
    failure: Option<PeerError>,
}

/// A call that is waiting for its response. Dropping it abandons the call.
struct PendingCall {
    connection: Arc<Connection>,
    id: u64,
    response: oneshot::Receiver<Result<Bytes, PeerError>>,
    _slot: OwnedSemaphorePermit,
}

impl PendingCall {
    async fn wait_for_response(mut self) -> Result<Bytes, PeerError> {
        (&mut self.response).await.unwrap_or_else(|_| Err(self.connection.failure()))
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        self.connection.calls.lock().waiting.remove(&self.id);
    }
}

impl Connection {
    /// Assigns an id to a new call and registers it. Fails if the connection is already lost.
    fn register_call(
        self: &Arc<Self>,
        slot: OwnedSemaphorePermit,
    ) -> Result<PendingCall, PeerError> {
        let mut calls = self.calls.lock();
        if let Some(failure) = &calls.failure {
            return Err(failure.clone());
        }

        calls.last_id += 1;
        let id = calls.last_id;
        let (sender, answer) = oneshot::channel();
        calls.waiting.insert(id, sender);
        Ok(PendingCall { connection: self.clone(), id, response: answer, _slot: slot })
    }

    fn fail(&self, error: PeerError) {
        let mut calls = self.calls.lock();
        calls.failure = Some(error);
        // Dropping the senders wakes every pending call.
        calls.waiting.clear();
    }

    fn failure(&self) -> PeerError {
        let failure = self.calls.lock().failure.clone();
        failure.unwrap_or_else(PeerError::closed)
    }

    /// Delivers responses to their callers until the connection fails.
    async fn read_responses<R: AsyncRead + Unpin>(
        &self,
        reader: &mut FrameReader<R>,
        check: impl Fn() -> Result<(), PeerError>,
    ) -> Result<(), PeerError> {
        loop {
            let message = Message::decode(reader.next().await?);
            check()?;

            let (id, result) = match message {
                Some(Message::Response { id, payload }) => (id, Ok(payload)),
                Some(Message::Failure { id, reason }) => (id, Err(PeerError::Failed(reason))),
                Some(Message::Ping) => continue,
                _ => return Err(PeerError::unexpected_message()),
            };

            self.progress.record(id);

            // The caller may have timed out or been dropped.
            if let Some(waiting) = self.calls.lock().waiting.remove(&id) {
                waiting.send(result).ok();
            }
        }
    }
}
