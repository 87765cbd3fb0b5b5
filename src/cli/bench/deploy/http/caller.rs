//! The library's retry loop, which every request goes through.
//!
//! A silent attempt stays open while a few others start on the next nodes. The first response wins,
//! and its connection is kept.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::http::request::Builder;
use hyper::{Response, StatusCode};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::connection::{Connection, LatestNotice, RESPONSE_TIMEOUT};
use super::older;
use super::retry::{PAUSE_MAX, PAUSE_MIN, RETRY_AFTER_MAX, RequestFailure};
use crate::cli::bench::connection::{CLIENT_TIMEOUT, within};
use crate::cli::bench::deploy::client::DeployClient;
use crate::cli::bench::deploy::progress::ClientActivity;

/// The limit of a call that has none.
pub(super) const UNLIMITED: Duration = Duration::from_secs(86_400);
/// The shortest stagger. It also applies while the latest attempt has no connection.
const STAGGER_MIN: Duration = Duration::from_millis(500);
/// The longest stagger once so many nodes are silent that they must be busy.
const BUSY_STAGGER_MAX: Duration = Duration::from_secs(10);
/// How many attempts of one call can be open. One more replaces the second oldest.
const OPEN_ATTEMPTS_MAX: usize = 3;
/// What a new TLS connection of an existing session offers, so that the node serves it first.
const SESSION_PROTOCOLS: &[&str] = &["http/1.1", "roost-session"];

/// How long an attempt may be silent before the next one starts.
#[derive(Clone, Copy)]
pub(super) struct CallStagger {
    /// The share of the call's remaining time.
    pub(super) fraction: f64,
    pub(super) max: Duration,
    /// Whether all nodes have to be silent to count as busy, rather than a majority.
    pub(super) tries_all_nodes: bool,
}

impl CallStagger {
    pub(super) const DEFAULT: CallStagger =
        CallStagger { fraction: 0.4, max: Duration::from_secs(2), tries_all_nodes: false };

    pub(super) fn fixed(max: Duration) -> CallStagger {
        CallStagger { fraction: 1.0, max, tries_all_nodes: false }
    }

    fn usual(self, left: Duration) -> Duration {
        left.mul_f64(self.fraction).max(STAGGER_MIN).min(self.max)
    }

    /// Returns the stagger while `silent` of `nodes` have a connection but do not respond.
    fn with_silent_nodes(self, left: Duration, silent: usize, nodes: usize) -> Duration {
        let needed = if self.tries_all_nodes { nodes } else { nodes / 2 + 1 };
        if nodes >= 3 && silent >= needed.min(OPEN_ATTEMPTS_MAX) {
            return self.usual(left).max(BUSY_STAGGER_MAX.min(left / 2));
        }
        self.usual(left)
    }
}

/// A request that is safe to repeat.
pub(super) struct LibraryCall<'a> {
    pub(super) activity: ClientActivity,
    pub(super) request: &'a (dyn Fn() -> Builder + Sync),
    pub(super) body: &'a str,
    pub(super) limit: Duration,
    pub(super) stagger: CallStagger,
}

/// A response whose body is still to be read from its connection.
pub(super) type OpenResponse = (Connection, Response<Incoming>);

struct OpenAttempt<'a> {
    response: BoxFuture<'a, Result<OpenResponse, RequestFailure>>,
    is_connected: Arc<AtomicBool>,
}

impl OpenAttempt<'_> {
    fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }
}

/// Sends the requests of one client. It records the failures that it retries, and returns the last.
pub(super) struct LibraryCaller<'a> {
    pub(super) client: &'a DeployClient,
    idle: Mutex<Option<Connection>>,
    /// Held while a heartbeat is in flight, so that the deregistration can wait for its connection.
    heartbeat: tokio::sync::Mutex<()>,
    is_closing: AtomicBool,
}

impl<'a> LibraryCaller<'a> {
    pub(super) fn new(client: &'a DeployClient) -> LibraryCaller<'a> {
        LibraryCaller {
            client,
            idle: Mutex::default(),
            heartbeat: tokio::sync::Mutex::default(),
            is_closing: AtomicBool::new(false),
        }
    }

    pub(super) fn keep(&self, connection: Connection) {
        self.client.return_to(connection.host_index);
        *self.idle.lock() = Some(connection);
    }

    pub(super) fn take_idle(&self) -> Option<Connection> {
        self.idle.lock().take()
    }

    /// From now on, only the deregistration starts attempts. Other calls keep their oldest one.
    pub(super) fn begin_closing(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    /// Returns the body of the first response, and keeps its connection.
    pub(super) async fn fetch(&self, call: &LibraryCall<'_>) -> Result<Bytes, RequestFailure> {
        if self.client.is_older_library() {
            return older::fetch(self, call).boxed().await;
        }

        let _in_flight = match call.activity {
            ClientActivity::Heartbeat => Some(self.heartbeat.lock().await),
            _ => None,
        };
        let (mut connection, response) = self.race(call).await?;
        let body = connection.read_all(response.into_body(), call.limit).await?;
        self.keep(connection);
        Ok(body)
    }

    /// Returns the first response to a request for an event stream.
    pub(super) async fn open(
        &self,
        call: &LibraryCall<'_>,
    ) -> Result<OpenResponse, RequestFailure> {
        if self.client.is_older_library() {
            return older::open(self.client, call).boxed().await;
        }
        self.race(call).await
    }

    async fn race(&self, call: &LibraryCall<'_>) -> Result<OpenResponse, RequestFailure> {
        let deadline = Instant::now() + call.limit;
        let is_obsolete = || self.is_closing() && call.activity != ClientActivity::Deregistration;
        let notice = LatestNotice::default();
        let mut open = vec![self.start(call, deadline, &notice, true)];
        // When the latest attempt started, until its stagger has been chosen.
        let mut started_at = Some(Instant::now());
        let first_check = STAGGER_MIN.min(call.stagger.max);
        let mut wake_at = Instant::now() + first_check;
        let mut pause = PAUSE_MIN;

        loop {
            let finished = poll_fn(|context| {
                if is_obsolete() {
                    open.truncate(1);
                }
                for (index, attempt) in open.iter_mut().enumerate() {
                    if let Poll::Ready(result) = attempt.response.poll_unpin(context) {
                        return Poll::Ready((index, result));
                    }
                }
                Poll::Pending
            });
            let finished = timeout_at(wake_at.min(deadline), finished).await;
            let now = Instant::now();

            match finished {
                Ok((_, Ok(response))) => {
                    self.client.return_to(response.0.host_index);
                    return Ok(response);
                }
                Ok((_, Err(failure))) if failure.is_final() || is_obsolete() => {
                    return Err(failure);
                }
                _ if now >= deadline => return Err(RequestFailure::new(CLIENT_TIMEOUT)),
                Ok((index, Err(failure))) => {
                    self.client.progress().record_failure(call.activity, &failure.code);
                    open.remove(index);

                    let delay = pause.max(advised_pause(&failure, call.limit));
                    wake_at = now + delay.mul_f64(rand::random_range(1.0..1.5));
                    started_at = None;
                    pause = call.stagger.usual(deadline - now).min(pause * 2).min(PAUSE_MAX);
                    continue;
                }
                Err(_) => {}
            }

            if is_obsolete() {
                wake_at = deadline;
            } else if let Some(start) = started_at.take()
                && open.last().is_some_and(OpenAttempt::is_connected)
            {
                let silent = open.iter().filter(|attempt| attempt.is_connected()).count();
                let nodes = self.client.host_count();
                let stagger = call.stagger.with_silent_nodes(deadline - start, silent, nodes);
                wake_at = start + stagger.mul_f64(rand::random_range(1.0..1.2));
            } else if let Some(noticed_at) = notice.take().filter(|_| !open.is_empty()) {
                let stagger = call.stagger.usual(deadline - noticed_at);
                wake_at = noticed_at + stagger.mul_f64(rand::random_range(1.0..1.2));
            } else {
                if !open.is_empty() {
                    self.client.progress().record_copy();
                }
                if open.len() == OPEN_ATTEMPTS_MAX {
                    open.remove(1);
                }

                self.client.rotate();
                open.push(self.start(call, deadline, &notice, false));
                started_at = Some(now);
                wake_at = now + first_check;
            }
        }
    }

    /// Starts an attempt at the current node. Only the first one may use the idle connection.
    fn start<'b>(
        &'b self,
        call: &'b LibraryCall<'b>,
        deadline: Instant,
        notice: &'b LatestNotice,
        is_first: bool,
    ) -> OpenAttempt<'b> {
        let host_index = self.client.host_index();
        let is_connected = Arc::new(AtomicBool::new(false));
        let flag = is_connected.clone();

        let response = async move {
            if is_first && call.activity == ClientActivity::Deregistration {
                drop(self.heartbeat.lock().await);
            }
            if is_first && let Some(connection) = self.take_idle() {
                flag.store(true, Ordering::Relaxed);
                match self.send(call, connection, deadline, notice).await {
                    // The node may have closed the connection while it was idle.
                    Err(failure) if failure.status.is_none() && !failure.is_timeout() => {}
                    result => return result,
                }
            }

            // A handshake takes much memory, and most attempts need none.
            let connection = self.connect(call.activity, host_index, &flag).boxed().await?;
            notice.record();
            self.send(call, connection, deadline, notice).await
        };
        OpenAttempt { response: response.boxed(), is_connected }
    }

    async fn connect(
        &self,
        activity: ClientActivity,
        host_index: usize,
        is_connected: &AtomicBool,
    ) -> Result<Connection, RequestFailure> {
        let socket = within(RESPONSE_TIMEOUT, self.client.connect(host_index)).await;
        let socket = socket.map_err(RequestFailure::new)?;
        is_connected.store(true, Ordering::Relaxed);

        let protocols = match activity {
            ClientActivity::Heartbeat | ClientActivity::Deregistration => SESSION_PROTOCOLS,
            _ => &[],
        };
        Connection::over(socket, self.client, host_index, protocols).await
    }

    async fn send(
        &self,
        call: &LibraryCall<'_>,
        mut connection: Connection,
        deadline: Instant,
        notice: &LatestNotice,
    ) -> Result<OpenResponse, RequestFailure> {
        // When this process is busy, it notices a deadline late. The library would have exited.
        if Instant::now() >= deadline {
            return Err(RequestFailure::new(CLIENT_TIMEOUT));
        }

        let request = (call.request)().header("keep-alive", "roost-processing");
        let request = request.extension(notice.clone());
        match connection.send(request, call.body.to_owned(), UNLIMITED).await {
            Ok(response) => Ok((connection, response)),
            Err(failure) => {
                if failure.is_gone() {
                    self.keep(connection);
                }
                Err(failure)
            }
        }
    }
}

/// Returns the pause that a node has asked for. Only a busy node's advice applies to the others.
fn advised_pause(failure: &RequestFailure, limit: Duration) -> Duration {
    let is_busy = failure.status == Some(StatusCode::TOO_MANY_REQUESTS);
    let advised = failure.retry_after.filter(|_| is_busy).unwrap_or_default();
    advised.min(RETRY_AFTER_MAX).min(limit.mul_f64(CallStagger::DEFAULT.fraction))
}
