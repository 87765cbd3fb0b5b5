//! The retry policy: decides whether a failed attempt may be retried, and which error to report for
//! the call.

use hyper::{Response, StatusCode};

use super::call::RetryPolicy;
use super::error::{Error, Refusal};
use super::transport::SLOW_LOOKUP;

/// The number of rounds after which a call gives up if no endpoint has accepted a connection.
const ROUNDS_UNCONNECTED_MAX: u32 = 4;

/// The outcome of an unsuccessful attempt at one endpoint.
pub(super) struct FailedAttempt {
    pub(super) error: Error,
    /// Whether a retry is safe and could succeed.
    pub(super) is_retryable: bool,
}

/// The combined outcome of one pass through all endpoints.
#[derive(Default)]
pub(super) struct Round {
    /// The most informative error so far.
    error: Option<Error>,
    /// Whether the write may have been applied, in this round or an earlier one. If so, `error` is
    /// the error that reports the unknown outcome.
    is_outcome_unknown: bool,
    /// The longest retry delay that an endpoint has requested.
    pub(super) retry_after_ms: u64,
    /// Whether some endpoint is not part of a cluster yet.
    is_uninitialized: bool,
    /// Whether any endpoint, other than an uninitialized one, has accepted a connection.
    is_connected: bool,
    /// Whether that was so in an earlier round. The address is then right, and a refused connection
    /// may only mean that a node or a load balancer is restarting.
    was_connected: bool,
    /// Whether some node has rejected the request.
    has_rejection: bool,
    /// Whether the lookup of some endpoint's name is still in progress.
    has_slow_lookup: bool,
    /// Whether that was so in the previous round.
    pub(super) had_slow_lookup: bool,
}

impl Round {
    /// Starts the next round. An unknown outcome carries over, because later errors cannot prove
    /// that the write was not applied.
    pub(super) fn next(self) -> Round {
        let Round { error, is_outcome_unknown: is_unknown, is_connected, was_connected, .. } = self;
        Round {
            error: error.filter(|_| is_unknown),
            is_outcome_unknown: is_unknown,
            was_connected: was_connected || is_connected,
            had_slow_lookup: self.has_slow_lookup,
            ..Round::default()
        }
    }

    /// Records the error of a failed attempt.
    pub(super) fn record_failure(&mut self, repeat: RetryPolicy, error: Error) {
        self.retry_after_ms = self.retry_after_ms.max(error.retry_after_ms());
        if error.is("not_initialized") {
            self.is_uninitialized = true;
        } else if !matches!(error, Error::Unreachable(_)) {
            self.is_connected = true;
        }

        self.has_rejection |= matches!(error, Error::Refused(_));
        self.has_slow_lookup |= error.message().ends_with(SLOW_LOOKUP);

        let is_unknown = repeat == RetryPolicy::KeyedWrite && error.is_outcome_unknown();

        // An error from a node is more informative than a timeout, and a timeout is more
        // informative than a refused connection.
        let weight = |error: &Error| match error {
            Error::Unreachable(_) => 0,
            Error::Timeout(_) => 1,
            _ => 2,
        };
        let is_more_informative =
            self.error.as_ref().is_none_or(|known| weight(&error) >= weight(known));
        if is_unknown || is_more_informative && !self.is_outcome_unknown {
            self.error = Some(error);
        }
        self.is_outcome_unknown |= is_unknown;
    }

    /// Returns whether no endpoint has responded, but one may once its name has been resolved.
    pub(super) fn awaits_lookup(&self) -> bool {
        self.has_slow_lookup && !self.is_connected
    }

    /// Returns whether retrying is pointless after `round` rounds.
    pub(super) fn should_give_up(&self, round: u32, is_subscription: bool) -> bool {
        let seems_absent =
            !is_subscription && !self.was_connected && round >= ROUNDS_UNCONNECTED_MAX;
        !self.is_connected && (self.is_uninitialized || seems_absent)
    }

    /// Returns whether the round has only met broken connections, and no node has responded.
    pub(super) fn is_unanswered(&self) -> bool {
        self.is_connected && !self.has_rejection
    }

    pub(super) fn into_error(self) -> Error {
        self.error.expect("a round has at least one endpoint")
    }
}

/// What the headers of a response say about it.
#[derive(Clone, Copy)]
pub(super) struct ResponseHead {
    pub(super) status: StatusCode,
    /// Whether the response has `Roost-Node`. Every release sends it with the API's 404 and 5xx
    /// responses.
    names_node: bool,
    pub(super) zxid: Option<u64>,
    /// For `key_forgotten`, how far back the cluster's stored results reach.
    pub(super) remembered_ms: Option<u64>,
}

impl ResponseHead {
    pub(super) fn new<B>(response: &Response<B>) -> ResponseHead {
        let headers = response.headers();
        let number = |name: &str| headers.get(name)?.to_str().ok()?.parse::<u64>().ok();
        ResponseHead {
            status: response.status(),
            names_node: headers.contains_key("roost-node"),
            zxid: number("roost-zxid"),
            remembered_ms: number("roost-remembered-ms"),
        }
    }
}

/// Classifies an error response as retryable or not.
pub(super) fn classify_error_response(
    endpoint: &str,
    repeat: RetryPolicy,
    ResponseHead { status, names_node, .. }: ResponseHead,
    body: &[u8],
) -> FailedAttempt {
    let error = parse_error_response(endpoint, status, body);

    // A gateway may remove the header, but it does not invent roost's own fields.
    let has_own_fields = matches!(&error, Error::Refused(refusal)
        if refusal.zk_code.is_some() || refusal.retry_after_ms.is_some());
    if !names_node && !has_own_fields && matches!(status.as_u16(), 404 | 500..) {
        let error = Error::Timeout(format!(
            "{endpoint} returned {status}, which did not come from a roost node: check that this \
             is the HTTP port of a node, or a load balancer that can reach one"
        ));
        let was_not_forwarded = matches!(status.as_u16(), 404 | 503);
        let is_retryable = was_not_forwarded || repeat != RetryPolicy::Never;
        return FailedAttempt { error, is_retryable };
    }

    let can_repeat = match status.as_u16() {
        503 => true,
        429 => error.is("busy"),
        500 => error.is("outcome_unknown") && repeat != RetryPolicy::Never,
        _ => false,
    };
    FailedAttempt { error, is_retryable: can_repeat }
}

/// Converts an error response into an `Error`.
fn parse_error_response(endpoint: &str, status: StatusCode, body: &[u8]) -> Error {
    match serde_json::from_slice::<Refusal>(body) {
        Ok(refusal) => Error::Refused(Refusal { status: status.as_u16(), ..refusal }),
        Err(_) => Error::BadAnswer(format!(
            "{endpoint} returned {status} with a body that is not roost's JSON: check that \
                 this is the HTTP port of a node"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_connections_end_a_call_early_only_if_it_has_never_connected() {
        let refused = || Error::Unreachable("connection refused".to_owned());
        let broken = Error::Timeout("502 Bad Gateway".to_owned());

        for (first_error, gives_up) in [(refused(), true), (broken, false)] {
            let mut round = Round::default();
            round.record_failure(RetryPolicy::Read, first_error);
            for _ in 1..ROUNDS_UNCONNECTED_MAX {
                round = round.next();
                round.record_failure(RetryPolicy::Read, refused());
            }
            assert_eq!(round.should_give_up(ROUNDS_UNCONNECTED_MAX, false), gives_up);
        }
    }
}
