//! Responses in Consul's format: JSON bodies and plain-text errors.

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::Value;

use roost_core::types::{Code, Error, hash, truncate_message};

use crate::http_server::{CachedResponse, EncodedBody};
use crate::services::ServiceError;
use crate::services::error::ErrorCause::{Failed, Rejected};

/// The index that a client passes to its next blocking query.
pub(super) const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");
const CONSISTENCY: HeaderName = HeaderName::from_static("x-consul-effective-consistency");
const CACHE: HeaderName = HeaderName::from_static("x-cache");

pub(super) const JSON: &str = "application/json";

/// The retry delay to suggest when the error carries none.
const RETRY_AFTER_MS: u64 = 1_000;

/// An error response with Consul's status code and wording.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConsulError {
    pub(super) status: StatusCode,
    pub(super) text: String,
    /// The value of the `Retry-After` header, in seconds.
    pub(super) retry_after_s: Option<u64>,
}

impl ConsulError {
    pub(super) fn new(status: StatusCode, text: impl Into<String>) -> ConsulError {
        ConsulError {
            status,
            text: truncate_message(text.into()).into_owned(),
            retry_after_s: None,
        }
    }

    pub(super) fn busy() -> ConsulError {
        let message = "this node has too many concurrent requests: retry, or use another node";
        ConsulError::from(ServiceError::busy(message, RETRY_AFTER_MS))
    }

    pub(super) fn bad_request(text: impl Into<String>) -> ConsulError {
        ConsulError::new(StatusCode::BAD_REQUEST, text)
    }

    /// Creates an error with the status 500, which Consul uses when its servers reject a request.
    pub(super) fn internal(text: impl Into<String>) -> ConsulError {
        ConsulError::new(StatusCode::INTERNAL_SERVER_ERROR, text)
    }

    /// Creates the error for an unknown ID. `kind` is `service` or `check`. The wording is
    /// Consul's, because clients match on it.
    pub(super) fn unknown_id(kind: &str, id: &str) -> ConsulError {
        let text = format!(
            "Unknown {kind} ID {id:?}. Ensure that the {kind} ID is passed, not the {kind} name."
        );
        ConsulError::new(StatusCode::NOT_FOUND, text)
    }
}

impl From<ServiceError> for ConsulError {
    fn from(err: ServiceError) -> ConsulError {
        let reason = err.details();
        let status = match &reason.cause {
            Rejected(Code::NoAuth | Code::AuthFailed) => StatusCode::FORBIDDEN,
            Rejected(Code::NoNode) => StatusCode::NOT_FOUND,
            // An immediate retry would exceed the quota too, but capacity frees up as sessions end.
            Rejected(Code::QuotaExceeded) if reason.retry_after_ms.is_some() => {
                StatusCode::TOO_MANY_REQUESTS
            }
            Rejected(_) | Failed(Error::Refused(_)) => StatusCode::BAD_REQUEST,
            Failed(Error::Busy { .. }) => StatusCode::TOO_MANY_REQUESTS,
            Failed(Error::TooLarge { .. }) => StatusCode::PAYLOAD_TOO_LARGE,
            // Avoid 500, which makes some clients re-register even though their registration still
            // exists.
            Failed(_) => StatusCode::SERVICE_UNAVAILABLE,
        };

        let prefix = match &reason.cause {
            _ if status == StatusCode::FORBIDDEN => "Permission denied: ",
            Failed(Error::NoLeader) => "No cluster leader: ",
            _ => "",
        };

        let retry_after_ms = reason.retry_after_ms.unwrap_or(RETRY_AFTER_MS);
        let retry_after_s = err.is_temporary().then(|| retry_after_ms.div_ceil(1_000).max(1));
        ConsulError { status, text: prefix.to_owned() + &err.into_message(), retry_after_s }
    }
}

impl From<Error> for ConsulError {
    fn from(error: Error) -> ConsulError {
        ConsulError::from(ServiceError::from(error))
    }
}

impl IntoResponse for ConsulError {
    fn into_response(self) -> Response {
        let retry_after = self.retry_after_s.map(|s| [(header::RETRY_AFTER, HeaderValue::from(s))]);
        (self.status, retry_after, self.text).into_response()
    }
}

/// A query result, with the index at which it was read.
#[derive(Clone, Debug)]
pub(super) struct IndexedBody {
    pub(super) index: u64,
    /// A hash of the queried data, which changes only when that data does.
    pub(super) content_hash: u64,
    pub(super) body: EncodedBody,
}

impl CachedResponse for IndexedBody {
    fn bytes(&self) -> usize {
        self.body.len()
    }
}

/// The staleness information that is sent in the `X-Consul-*` headers.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueryMeta {
    pub(super) has_leader: bool,
    pub(super) age_ms: u64,
    pub(super) consistency: &'static str,
}

impl QueryMeta {
    /// Returns the `X-Consul-*` headers for a result at `index`.
    pub(super) fn headers(self, index: u64) -> [(HeaderName, HeaderValue); 4] {
        let leader = if self.has_leader { "true" } else { "false" };
        [
            (KNOWN_LEADER, HeaderValue::from_static(leader)),
            (LAST_CONTACT, HeaderValue::from(self.age_ms)),
            (CONSISTENCY, HeaderValue::from_static(self.consistency)),
            // Clients treat index 0 as a server bug.
            (INDEX, HeaderValue::from(index.max(1))),
        ]
    }

    /// Returns the headers with which a Consul agent serves a result from its cache.
    pub(super) fn cache_headers(self) -> [(HeaderName, HeaderValue); 2] {
        [
            (CACHE, HeaderValue::from_static("HIT")),
            (header::AGE, HeaderValue::from(self.age_ms / 1_000)),
        ]
    }
}

impl IndexedBody {
    /// Compresses the JSON `text` if the client accepts gzip. `content_hash` defaults to the hash
    /// of the text.
    pub(super) fn new(
        index: u64,
        content_hash: Option<u64>,
        text: String,
        accepts_gzip: bool,
    ) -> IndexedBody {
        let content_hash = content_hash.unwrap_or_else(|| hash(&text));
        IndexedBody { index, content_hash, body: EncodedBody::new(text, accepts_gzip) }
    }

    pub(super) fn to_response(&self, meta: QueryMeta) -> Response {
        (meta.headers(self.index), self.body.to_response(JSON)).into_response()
    }
}

/// Builds an uncompressed JSON response without index headers.
pub(super) fn json(body: &Value) -> Response {
    EncodedBody::new(body.to_string(), false).to_response(JSON)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_code_tells_clients_whether_to_reregister() {
        for (cause, status, expected) in [
            (ServiceError::from(Error::NoLeader), 503, "No cluster leader"),
            (ServiceError::from(Error::OutcomeUnknown), 503, "may or may not have been applied"),
            (ServiceError::from_code(Code::NoAuth), 403, "Permission denied"),
            (ServiceError::from_code(Code::AuthFailed), 403, "Permission denied"),
            (ServiceError::bad_arguments("port is 0"), 400, "port is 0"),
            (ServiceError::busy("the node is busy", 100), 429, "busy"),
        ] {
            let err = ConsulError::from(cause);
            assert_eq!(err.status.as_u16(), status, "{err:?}");
            assert!(err.text.contains(expected), "{err:?}");
            assert_eq!(err.retry_after_s.is_some(), [429, 503].contains(&status), "{err:?}");
        }

        assert_eq!(
            ConsulError::unknown_id("check", "x").text,
            "Unknown check ID \"x\". Ensure that the check ID is passed, not the check name."
        );
    }

    #[test]
    fn index_is_never_zero() {
        let body = IndexedBody::new(0, None, "null".to_owned(), true);
        let meta = QueryMeta { has_leader: true, age_ms: 3, consistency: "leader" };
        let headers = body.to_response(meta).headers().clone();

        let value = |name: &str| headers[name].to_str().unwrap().to_owned();
        assert_eq!(
            (value("x-consul-index"), value("x-consul-knownleader")),
            ("1".into(), "true".into())
        );
        assert_eq!(
            (value("x-consul-lastcontact"), value("content-type")),
            ("3".into(), "application/json".into())
        );
    }
}
