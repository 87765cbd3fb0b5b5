use std::time::Duration;

use hyper::Method;
use hyper::body::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;

/// The minimum time an attempt gets before the client fails over to another endpoint.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Whether a request may be retried when it is unknown if it was executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryPolicy {
    /// Safe to retry, because it changes nothing.
    Read,
    /// Safe to retry, because it has an idempotency key.
    KeyedWrite,
    /// Must not be retried.
    Never,
}

/// A request that is not yet bound to an endpoint.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) method: Method,
    /// The percent-encoded path, including the leading `/v1`.
    pub(super) path: String,
    /// The percent-encoded query string, including the leading `?`. May be empty.
    pub(super) query: String,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: Bytes,
    pub(super) retry_policy: RetryPolicy,
    /// How long the request asks the cluster to block before responding.
    pub(super) wait: Duration,
    /// Whether the call starts a subscription, which keeps trying although connections are refused.
    pub(super) is_subscription: bool,
    /// Whether the call replaces the lost connection of a stream.
    pub(super) is_reconnect: bool,
}

impl Call {
    pub(super) fn read(path: impl Into<String>) -> Call {
        Call::new(Method::GET, path, RetryPolicy::Read)
    }

    pub(super) fn write(method: Method, path: impl Into<String>) -> Call {
        Call::new(method, path, RetryPolicy::KeyedWrite)
    }

    pub(super) fn new(method: Method, path: impl Into<String>, repeat: RetryPolicy) -> Call {
        let path = path.into();
        let query = String::new();
        let headers = Vec::new();
        let body = Bytes::new();
        let call = Call {
            method,
            path,
            query,
            headers,
            body,
            retry_policy: repeat,
            wait: Duration::ZERO,
            is_subscription: false,
            is_reconnect: false,
        };
        let key =
            (repeat == RetryPolicy::KeyedWrite).then(|| format!("{:032x}", rand::random::<u128>()));
        call.header("Idempotency-Key", key)
    }

    /// Adds the header `name` if `value` is set.
    pub(super) fn header(mut self, name: &'static str, value: Option<impl ToString>) -> Call {
        self.headers.extend(value.map(|value| (name, value.to_string())));
        self
    }

    /// Makes the request conditional on the znode having `version`.
    pub(super) fn if_match(self, version: Option<i32>) -> Call {
        self.header("If-Match", version.map(|version| format!("\"{version}\"")))
    }

    /// Returns how much of the remaining time, `left`, one attempt may use when there are other
    /// endpoints to try: the requested blocking time plus half of the rest.
    pub(super) fn attempt_timeout(&self, left: Duration) -> Duration {
        let spare = left.saturating_sub(self.wait);
        left.min(self.wait + ATTEMPT_TIMEOUT_MIN.max(spare / 2))
    }

    pub(super) fn json(self, body: &impl Serialize) -> Call {
        let body = serde_json::to_vec(body).expect("the client's own types are JSON");
        Call { body: body.into(), ..self.header("Content-Type", Some("application/json")) }
    }

    /// Adds the query parameter `name` if `value` is set.
    pub(super) fn param(self, name: &str, value: Option<impl ToString>) -> Call {
        match value {
            Some(value) => self.encoded_param(name, &encode_path(&value.to_string())),
            None => self,
        }
    }

    /// Adds a query parameter whose `value` is already percent-encoded.
    pub(super) fn encoded_param(mut self, name: &str, value: &str) -> Call {
        let has_query = !self.query.is_empty() || self.path.contains('?');
        let separator = if has_query { '&' } else { '?' };
        self.query += &format!("{separator}{name}={value}");
        self
    }

    /// Returns whether the call could undo a newer one if it were applied late or twice. Session
    /// IDs are never reused, so a session's calls cannot, and a late close is even useful.
    pub(super) fn can_undo_newer(&self) -> bool {
        self.method != Method::GET && !self.path.starts_with("/v1/sessions")
    }

    /// Returns whether the call renews or closes a session.
    pub(super) fn is_session_upkeep(&self) -> bool {
        self.method != Method::GET && self.path.starts_with("/v1/sessions/")
    }

    /// Returns whether the client's fences apply to the call. A former holder must still be able to
    /// release what it has, and membership changes are not transactions.
    pub(super) fn takes_fences(&self) -> bool {
        let exempt = ["/v1/sessions", "/v1/locks/", "/v1/cluster/"];
        self.retry_policy != RetryPolicy::Read
            && !exempt.iter().any(|prefix| self.path.starts_with(prefix))
    }
}

const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

/// Percent-encodes a path for use in a URL. Letters, digits, `-._~` and `/` are left as they are.
pub fn encode_path(path: &str) -> String {
    utf8_percent_encode(path, ENCODED).to_string()
}

/// Percent-encodes `name` as a single path segment, so slashes are encoded too.
pub fn encode_element(name: &str) -> String {
    encode_path(name).replace('/', "%2F")
}
