use std::fmt;

use serde::{Deserialize, Serialize};

/// An error response from the cluster: the HTTP status and the JSON body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The HTTP status. It is not part of the JSON body.
    #[serde(skip)]
    pub status: u16,
    /// A stable, machine-readable error code in snake_case.
    pub code: String,
    /// A human-readable description of the error.
    pub message: String,
    /// The equivalent ZooKeeper error number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zk_code: Option<i32>,
    /// How long to wait before retrying, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// The zero-based index of the op that failed in a multi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub multi_index: Option<u32>,
}

/// An error returned by a client call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The cluster rejected the request.
    Refused(Refusal),
    /// No endpoint accepted the request in time, so it had no effect. The message names the last
    /// endpoint tried.
    Unreachable(String),
    /// The request was sent, but no node responded in time. A write may have been applied.
    Timeout(String),
    /// The response did not come from a server that implements this API.
    BadAnswer(String),
    /// The call was not attempted, because an endpoint or an argument is invalid.
    Invalid(String),
}

impl Error {
    /// Returns a stable error code: either the cluster's code, or one of `unreachable`,
    /// `client_timeout`, `bad_answer` and `invalid`.
    pub fn code(&self) -> &str {
        match self {
            Error::Refused(refusal) => &refusal.code,
            Error::Unreachable(_) => "unreachable",
            Error::Timeout(_) => "client_timeout",
            Error::BadAnswer(_) => "bad_answer",
            Error::Invalid(_) => "invalid",
        }
    }

    /// Returns the HTTP status, if the cluster rejected the request.
    pub fn status(&self) -> Option<u16> {
        match self {
            Error::Refused(refusal) => Some(refusal.status),
            _ => None,
        }
    }

    /// Returns the retry delay that the cluster requested, in ms, or 0 if there is none.
    pub fn retry_after_ms(&self) -> u64 {
        match self {
            Error::Refused(refusal) => refusal.retry_after_ms.unwrap_or(0),
            _ => 0,
        }
    }

    /// Returns the human-readable description, without the code.
    pub fn message(&self) -> &str {
        match self {
            Error::Refused(refusal) => &refusal.message,
            Error::Unreachable(text)
            | Error::Timeout(text)
            | Error::BadAnswer(text)
            | Error::Invalid(text) => text,
        }
    }

    /// Returns whether a write that has failed with this error may have been applied.
    pub(super) fn is_outcome_unknown(&self) -> bool {
        matches!(self, Error::Timeout(_)) || self.is("outcome_unknown")
    }

    /// Returns the error for a subscription that could not start. It has no outcome to be unsure
    /// about.
    pub(crate) fn for_subscription(self) -> Error {
        match self {
            Error::Timeout(reason) => Error::Unreachable(reason),
            error => error,
        }
    }

    /// Returns whether repeating the call may help.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Error::Refused(refusal) => refusal.status >= 500 || refusal.status == 429,
            Error::Invalid(_) => false,
            _ => true,
        }
    }

    /// Returns whether the cluster rejected the request with `code`.
    pub fn is(&self, code: &str) -> bool {
        matches!(self, Error::Refused(refusal) if refusal.code == code)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code(), self.message())
    }
}

impl std::error::Error for Error {}
