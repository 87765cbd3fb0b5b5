//! A connection that pipelines the requests of several tasks.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::JoinHandle;

use roost_core::jute::{Request, WatcherEvent};
use roost_net::threads::spawn;

use super::connection::{Connection, Message, ZkReply};

/// The maximum number of requests in flight on one connection. Further requests wait.
const REQUESTS_MAX: usize = 1_000;
/// The maximum number of undelivered events. The connection is closed if it is exceeded.
const EVENTS_MAX: usize = 200_000;

/// A request, and the channel for its reply.
type PendingRequest = (Request, oneshot::Sender<ZkReply>);

/// A connection that several tasks can use concurrently. Dropping it closes the connection, but the
/// session stays alive until it times out.
pub struct SharedConnection {
    requests: mpsc::Sender<PendingRequest>,
    events: Mutex<mpsc::Receiver<WatcherEvent>>,
    /// The reason why the connection was closed.
    close_reason: Arc<OnceLock<String>>,
    task: JoinHandle<()>,
}

impl Drop for SharedConnection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl SharedConnection {
    /// Wraps `connection` for shared use. If `keep_alive` is set, it sends pings to keep the
    /// session alive, and closes the connection if the server is unresponsive for two thirds of the
    /// session timeout.
    pub fn new(connection: Connection, keep_alive: bool) -> SharedConnection {
        let (questions, requests_rx) = mpsc::channel(REQUESTS_MAX);
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let ended = Arc::new(OnceLock::new());
        let close_reason = Arc::clone(&ended);
        let waiting = VecDeque::new();
        let mut exchange =
            Driver { connection, requests: requests_rx, in_flight: waiting, events: sender };

        let task = spawn(async move {
            let Err(error) = exchange.run(keep_alive).await;
            // Set the reason before the senders are dropped, so that every waiting caller sees it.
            let _ = close_reason.set(match error.kind() {
                ErrorKind::UnexpectedEof => "the server closed the connection".to_owned(),
                _ => error.to_string(),
            });
        });

        SharedConnection { requests: questions, events: events.into(), close_reason: ended, task }
    }

    /// Returns whether the connection is still usable.
    pub fn is_open(&self) -> bool {
        self.close_reason.get().is_none()
    }

    /// Closes the connection. Pending requests fail with `reason`.
    pub fn close(&self, reason: &str) {
        let _ = self.close_reason.set(reason.to_owned());
        self.task.abort();
    }

    /// Pipelines `requests` in order and returns their replies. If the connection closes, fails
    /// with the reason.
    pub async fn ask_all(&self, requests: Vec<Request>) -> Result<Vec<ZkReply>, String> {
        let mut receivers = Vec::with_capacity(requests.len());
        for request in requests {
            let (reply, receiver) = oneshot::channel();
            self.requests.send((request, reply)).await.map_err(|_| self.error_message())?;
            receivers.push(receiver);
        }

        let mut replies = Vec::with_capacity(receivers.len());
        for reply in receivers {
            replies.push(reply.await.map_err(|_| self.error_message())?);
        }
        Ok(replies)
    }

    /// Waits for the next watch event. If the connection closes, fails with the reason.
    pub async fn event(&self) -> Result<WatcherEvent, String> {
        self.events.lock().await.recv().await.ok_or_else(|| self.error_message())
    }

    /// Returns the next watch event if one has already arrived.
    pub async fn try_event(&self) -> Option<WatcherEvent> {
        self.events.lock().await.try_recv().ok()
    }

    fn error_message(&self) -> String {
        self.close_reason.get().cloned().unwrap_or_else(|| "the connection was closed".to_owned())
    }
}

/// The background task that drives a shared connection.
struct Driver {
    connection: Connection,
    requests: mpsc::Receiver<PendingRequest>,
    /// The xid and reply channel of each request in flight, in the order sent.
    in_flight: VecDeque<(i32, oneshot::Sender<ZkReply>)>,
    events: mpsc::Sender<WatcherEvent>,
}

impl Driver {
    /// Sends requests and dispatches messages until the connection fails.
    async fn run(&mut self, keep_alive: bool) -> io::Result<Infallible> {
        let timeout_ms = u64::try_from(self.connection.session.timeout_ms).unwrap_or(0).max(1);
        let read_timeout = Duration::from_millis(timeout_ms) * 2 / 3;
        let mut pings = tokio::time::interval(read_timeout / 3);

        loop {
            tokio::select! {
                biased;
                // Check for requests first, so that requests that are made together are sent
                // together.
                Some((request, reply)) = self.requests.recv(), if self.in_flight.len() < REQUESTS_MAX => {
                    self.in_flight.push_back((self.connection.push(&request), reply));
                }
                message = self.connection.next() => self.dispatch(message?)?,
                _ = pings.tick(), if keep_alive => {
                    if self.connection.last_received_at.elapsed() > read_timeout {
                        let reason = format!("no response for {} s", read_timeout.as_secs_f64());
                        return Err(io::Error::new(ErrorKind::TimedOut, reason));
                    }
                    self.connection.push(&Request::Ping);
                }
            }
        }
    }

    fn dispatch(&mut self, message: Message) -> io::Result<()> {
        match message {
            Message::Event { event, .. } => self
                .events
                .try_send(event)
                .map_err(|_| io::Error::other("too many pending changes to keep in memory")),
            Message::Reply { xid, zxid, result } => {
                let index = self.in_flight.iter().position(|(request_xid, _)| *request_xid == xid);
                if let Some((_, reply)) = index.and_then(|index| self.in_flight.remove(index)) {
                    // The caller may have stopped waiting.
                    let _ = reply.send((zxid, result));
                }
                Ok(())
            }
        }
    }
}
