//! Why a request has failed, and how long the library waits before it tries the next node.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use hyper::StatusCode;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use roost_client::client::Refusal;

use super::connection::RESPONSE_TIMEOUT;
use crate::cli::bench::connection::{CLIENT_TIMEOUT, CONNECTION_LOST, error_code};
use crate::cli::bench::deploy::client::DeployClient;

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The longest pause that a node can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);
/// How long a new client waits in the queue of a busy node.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
/// By default, a silent attempt gets this share of the remaining time, within these bounds.
const STAGGER_FRACTION: f64 = 0.4;
const STAGGER_MIN: Duration = Duration::from_millis(500);
const STAGGER_MAX: Duration = Duration::from_secs(2);
/// How many attempts of one call can be open. One more replaces the second oldest.
const OPEN_ATTEMPTS_MAX: usize = 3;

/// The error code for an event stream that the node has ended in an orderly way.
pub(super) const STREAM_ENDED: &str = "stream_ended";

pub(super) struct RequestFailure {
    pub(super) code: String,
    /// The status of the response, if the node has rejected the request.
    pub(super) status: Option<StatusCode>,
    pub(super) retry_after: Option<Duration>,
}

impl RequestFailure {
    pub(super) fn new(code: impl Into<String>) -> RequestFailure {
        RequestFailure { code: code.into(), status: None, retry_after: None }
    }

    pub(super) fn from_response(status: StatusCode, body: &[u8]) -> RequestFailure {
        let refusal = serde_json::from_slice::<Refusal>(body).ok();
        let retry_after_ms = refusal.and_then(|refusal| refusal.retry_after_ms);
        RequestFailure {
            code: error_code(status, body),
            status: Some(status),
            retry_after: retry_after_ms.map(Duration::from_millis),
        }
    }

    pub(super) fn is_timeout(&self) -> bool {
        self.code == CLIENT_TIMEOUT
    }

    /// Returns whether repeating a request of the same session is pointless.
    pub(super) fn is_final(&self) -> bool {
        !self.is_temporary() || self.status == Some(StatusCode::GONE)
    }

    pub(super) fn is_temporary(&self) -> bool {
        self.retry_after.is_some()
            || self.status.is_none_or(|status| matches!(status.as_u16(), 408 | 410 | 429 | 500..))
    }
}

impl From<hyper::Error> for RequestFailure {
    fn from(_: hyper::Error) -> RequestFailure {
        RequestFailure::new(CONNECTION_LOST)
    }
}

impl From<serde_json::Error> for RequestFailure {
    fn from(_: serde_json::Error) -> RequestFailure {
        RequestFailure::new("bad_response")
    }
}

/// The pauses between the attempts to open an event stream.
pub(super) struct StreamBackoff {
    pause: Duration,
    /// The time over which the clients of a stopping node spread their return.
    spread: Duration,
    /// Whether the current attempt has received an event.
    is_accepted: bool,
    /// How many attempts in a row have timed out, or `None` once any has received an event.
    initial_timeouts: Option<usize>,
}

impl StreamBackoff {
    /// Creates the backoff for a stream that may be silent for `silence`.
    pub(super) fn new(silence: Duration) -> StreamBackoff {
        StreamBackoff {
            pause: PAUSE_MIN,
            spread: PAUSE_MAX.min(silence / 4),
            is_accepted: false,
            initial_timeouts: Some(0),
        }
    }

    /// Returns how long the next node may take to respond. Once as many nodes have been silent as
    /// can hang in a working cluster, a new client takes them for busy.
    pub(super) fn response_timeout(&self, client: &DeployClient) -> Duration {
        let minority = client.host_count() / 2;
        let is_busy = minority > 0 && self.initial_timeouts.is_some_and(|count| count >= minority);
        if is_busy && !client.is_older_library() { BUSY_TIMEOUT } else { RESPONSE_TIMEOUT }
    }

    pub(super) fn record_event(&mut self) {
        self.initial_timeouts = None;
        self.is_accepted = true;
        self.pause = PAUSE_MIN;
    }

    pub(super) async fn wait(&mut self, failure: &RequestFailure) {
        if let Some(count) = &mut self.initial_timeouts {
            *count = if failure.is_timeout() { *count + 1 } else { 0 };
        }

        let advised = failure.retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
        let jitter: f64 = rand::random();

        if std::mem::take(&mut self.is_accepted) && advised.is_zero() {
            let spread = if failure.code == STREAM_ENDED { self.spread } else { self.spread / 4 };
            sleep(spread.mul_f64(jitter)).await;
        } else {
            let pause = self.pause.mul_f64(0.5 + jitter / 2.0);
            sleep(pause.max(advised.mul_f64(1.0 + jitter / 2.0))).await;
            self.pause = PAUSE_MAX.min(self.pause * 2);
        }
    }
}

/// Repeats a request until a node handles it or `limit` has passed. Another attempt starts on the
/// next node whenever one has failed, or the latest has been silent for too long.
pub(super) async fn call_staggered<T, F: Future<Output = Result<T, RequestFailure>>>(
    client: &DeployClient,
    limit: Duration,
    stagger: Option<Duration>,
    attempt: impl Fn() -> F,
) -> Option<Result<T, RequestFailure>> {
    let deadline = Instant::now() + limit;
    let silence = || {
        let left = deadline.saturating_duration_since(Instant::now());
        stagger.unwrap_or(left.mul_f64(STAGGER_FRACTION).clamp(STAGGER_MIN, STAGGER_MAX))
    };
    let after_stagger = || Instant::now() + silence().mul_f64(rand::random_range(1.0..1.2));

    let mut pause = PAUSE_MIN;
    let mut open = vec![Box::pin(attempt())];
    let mut next_at = after_stagger();

    loop {
        while !open.is_empty() {
            let finished = poll_fn(|context| {
                for (index, attempt) in open.iter_mut().enumerate() {
                    if let Poll::Ready(result) = attempt.as_mut().poll(context) {
                        return Poll::Ready((result, index));
                    }
                }
                Poll::Pending
            });
            let Ok((result, index)) = timeout_at(next_at.min(deadline), finished).await else {
                break;
            };
            drop(open.remove(index));

            let failure = match result {
                Err(failure) if !failure.is_final() => failure,
                result => return Some(result),
            };
            let is_busy = failure.status == Some(StatusCode::TOO_MANY_REQUESTS);
            let advised = failure
                .retry_after
                .filter(|_| is_busy)
                .unwrap_or_default()
                .min(limit.mul_f64(STAGGER_FRACTION));
            next_at = Instant::now() + pause.max(advised).mul_f64(rand::random_range(1.0..1.5));
            pause = silence().min(pause * 2).min(PAUSE_MAX);
        }

        sleep_until(next_at.min(deadline)).await;
        if Instant::now() >= deadline {
            return None;
        }

        if open.len() == OPEN_ATTEMPTS_MAX {
            drop(open.remove(1));
        }
        client.rotate();
        open.push(Box::pin(attempt()));
        next_at = after_stagger();
    }
}
