//! Why a request has failed, and how long the library waits before it tries the next node.

use std::time::Duration;

use hyper::StatusCode;
use tokio::time::sleep;

use roost_client::client::Refusal;

use crate::cli::bench::connection::{CLIENT_TIMEOUT, CONNECTION_LOST, error_code};

pub(super) const PAUSE_MIN: Duration = Duration::from_millis(50);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The longest pause that a node can ask for.
pub(super) const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);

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
        !self.is_temporary() || self.is_gone()
    }

    /// Returns whether the request's session has ended.
    pub(super) fn is_gone(&self) -> bool {
        self.status == Some(StatusCode::GONE)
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
}

impl StreamBackoff {
    /// Creates the backoff for a stream that may be silent for `silence`.
    pub(super) fn new(silence: Duration) -> StreamBackoff {
        StreamBackoff { pause: PAUSE_MIN, spread: PAUSE_MAX.min(silence / 4), is_accepted: false }
    }

    pub(super) fn record_event(&mut self) {
        self.is_accepted = true;
        self.pause = PAUSE_MIN;
    }

    pub(super) async fn wait(&mut self, failure: &RequestFailure) {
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
