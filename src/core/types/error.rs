use std::borrow::Cow;
use std::fmt;

use crate::limits::MESSAGE_BYTES_MAX;

/// A request that failed for a reason outside the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// A limit was reached. The request had no effect and can be retried.
    Busy {
        /// The name of the queue or resource that is full.
        what: &'static str,
        /// How long the client should wait before it retries.
        retry_after_ms: u64,
    },
    /// No leader was reachable before the timeout. The request had no effect.
    NoLeader,
    /// The request may or may not have been applied.
    OutcomeUnknown,
    /// The named read timed out.
    Timeout(&'static str),
    /// The request was rejected. The message explains what to change.
    Refused(String),
    /// The request is invalid and had no effect.
    Invalid {
        /// A human-readable explanation.
        why: String,
        /// The zero-based index of the invalid op, if the request is a multi.
        multi_index: Option<u32>,
    },
    /// A policy denied the request, which had no effect.
    Forbidden {
        /// The policy and its rule, as `policy/rule`.
        rule: String,
        /// A human-readable explanation.
        why: String,
        /// The zero-based index of the denied op, if the request is a multi.
        multi_index: Option<u32>,
    },
    /// The client lacks a permission. The request had no effect.
    NotPermitted {
        /// A human-readable message that names the missing permission.
        why: String,
        /// The zero-based index of the denied op, if the request is a multi.
        multi_index: Option<u32>,
    },
    /// A part of the request exceeds its size limit.
    TooLarge {
        /// The part that is too large.
        what: &'static str,
        /// The limit, in the unit that `what` implies.
        limit: u64,
    },
    /// The node is not a member of a cluster yet.
    NotInitialized,
    /// The node is shutting down.
    Stopping,
    /// Local storage or a socket failed. The message says what failed and how to fix it.
    Io(String),
    /// The cluster has no space for the write, which had no effect. The message names the limit.
    NoSpace(String),
}

impl Error {
    /// Returns the stable snake_case name that identifies the error in JSON responses.
    pub fn name(&self) -> &'static str {
        match self {
            Error::Busy { .. } => "busy",
            Error::NoLeader => "no_leader",
            Error::OutcomeUnknown => "outcome_unknown",
            Error::Timeout(_) => "timeout",
            Error::Refused(_) => "refused",
            Error::Invalid { .. } => "bad_arguments",
            Error::Forbidden { .. } | Error::NotPermitted { .. } => "no_auth",
            Error::TooLarge { .. } => "too_large",
            Error::NotInitialized => "not_initialized",
            Error::Stopping => "stopping",
            Error::Io(_) => "io",
            Error::NoSpace(_) => "quota_exceeded",
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Busy { what, retry_after_ms } => {
                write!(f, "{what} is full: retry in {retry_after_ms} ms")
            }
            Error::NoLeader => f.write_str(
                "this node cannot reach a leader, so the request was not applied: retry, or \
                     see `roost status`",
            ),
            Error::OutcomeUnknown => {
                f.write_str("the request may or may not have been applied: check before you retry")
            }
            Error::Timeout(what) => write!(f, "{what} timed out: retry"),
            Error::Refused(why) | Error::Invalid { why, .. } | Error::NotPermitted { why, .. } => {
                f.write_str(why)
            }
            Error::Forbidden { rule, why, .. } => {
                write!(f, "the policy {rule} denies this request: {why}")
            }
            Error::TooLarge { what, limit } => {
                write!(f, "{what} is too large: the limit is {limit}")
            }
            Error::NotInitialized => f.write_str(
                "this node belongs to no cluster: check `roost status` before you run `roost \
                     init`, `roost restore` or `roost join`",
            ),
            Error::Stopping => f.write_str("the node is stopping"),
            Error::Io(what) | Error::NoSpace(what) => f.write_str(what),
        }
    }
}

impl std::error::Error for Error {}

/// Cuts out the middle of `message` if it is longer than [`MESSAGE_BYTES_MAX`].
///
/// A message only gets that long by quoting a large value, so the useful parts are at both ends.
pub fn truncate_message<'a>(message: impl Into<Cow<'a, str>>) -> Cow<'a, str> {
    let message = message.into();
    if message.len() <= MESSAGE_BYTES_MAX {
        return message;
    }

    // Leave space for the marker that replaces the middle.
    let kept = MESSAGE_BYTES_MAX / 2 - 20;
    let is_boundary = |index: &usize| message.is_char_boundary(*index);
    let begin = (0..=kept).rev().find(is_boundary).unwrap_or(0);
    let end = (message.len() - kept..).find(is_boundary).unwrap_or(message.len());

    format!("{} [{} more bytes] {}", &message[..begin], end - begin, &message[end..]).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_message_keeps_both_ends() {
        assert_eq!(truncate_message("name is \"a\""), "name is \"a\"");

        for value in ["x".repeat(4 << 20), "\u{e9}\u{20ac}".repeat(1 << 20)] {
            let short = truncate_message(format!("name is {value:?}: expected a number"));
            assert!(short.len() <= MESSAGE_BYTES_MAX, "{}", short.len());
            assert!(short.starts_with("name is \"") && short.ends_with("\": expected a number"));
            assert!(short.contains(" more bytes] "), "{short}");
        }
    }
}
