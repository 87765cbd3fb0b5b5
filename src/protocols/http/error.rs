use std::borrow::Cow;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use utoipa::ToSchema;

use roost_core::tree::Tree;
use roost_core::types::{Code, Error, Failure, ZnodePath};

use super::answer::{self, ZXID};
use crate::manual::ErrorCode;
use crate::services::error::ErrorCause::{Failed, Rejected};
use crate::services::error::ErrorDetails;
use crate::services::write;

pub(crate) use crate::services::ServiceError;

/// The body of an error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Error)]
pub(crate) struct ErrorBody {
    /// A stable, machine-readable error code. `docs/reference/ERRORS.md` lists all codes.
    #[schema(value_type = String, example = "no_node")]
    pub(crate) code: &'static str,
    /// A one-sentence explanation.
    #[schema(value_type = String)]
    pub(crate) message: Cow<'static, str>,
    /// The equivalent ZooKeeper error code, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) zk_code: Option<i32>,
    /// How long to wait before retrying, in ms. Omitted if retrying cannot help.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retry_after_ms: Option<u64>,
    /// The rule that denied the request, as `policy/rule`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rule: Option<String>,
    /// The zero-based index of the failed op in a multi, or of the failed item in a batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) multi_index: Option<u32>,
}

/// The `WWW-Authenticate` challenge for Basic authentication (RFC 7617).
const BASIC_CHALLENGE: HeaderValue =
    HeaderValue::from_static("Basic realm=\"roost\", charset=\"UTF-8\"");

const TOKEN_CHALLENGE: HeaderValue = HeaderValue::from_static("Bearer realm=\"roost\"");
const INVALID_TOKEN_CHALLENGE: HeaderValue =
    HeaderValue::from_static("Bearer realm=\"roost\", error=\"invalid_token\"");

/// A response extension that marks a denial which other credentials could overcome.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PermissionDenied;

/// Returns the Bearer challenge if it should be the only one offered. That applies to a client that
/// sent a token, and to a script in a web page that prompts for credentials itself: a `Basic`
/// challenge would make the browser open its own dialog.
pub(crate) fn bearer_only_challenge(headers: &HeaderMap) -> Option<HeaderValue> {
    let scheme = headers.get(header::AUTHORIZATION).and_then(|value| value.as_bytes().get(..7));
    let has_token = scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"bearer "));
    let is_script = headers.contains_key("x-requested-with");

    if is_script {
        Some(TOKEN_CHALLENGE)
    } else if has_token {
        Some(INVALID_TOKEN_CHALLENGE)
    } else {
        None
    }
}

/// The default retry delay in ms, used when the node has no better estimate.
const RETRY_AFTER_MS: u64 = 200;

pub(crate) fn not_found(path: &str) -> Response {
    let path: String = path.chars().take(200).collect();
    let hint = match path.as_str() {
        "/" => "open /ui/ in a browser, or see",
        _ if path.ends_with('/') => "remove the trailing slash, or see",
        _ => "see",
    };
    let message = format!("unknown route {path}: {hint} /openapi.json for a list of all routes");
    answer::json(StatusCode::NOT_FOUND, &ErrorBody::new("not_found", message))
}

pub(crate) fn method_not_allowed() -> Response {
    let message = "method not allowed for this URL: the Allow header lists the supported methods";
    let body = ErrorBody::new("method_not_allowed", message);
    answer::json(StatusCode::METHOD_NOT_ALLOWED, &body)
}

impl ServiceError {
    /// Converts `NodeExists` into the failed precondition of a create-only write
    /// (`If-None-Match: *`). Other errors are returned unchanged.
    pub(crate) fn for_create_only(self, path: &ZnodePath) -> ServiceError {
        if !self.has_code(Code::NodeExists) {
            return self;
        }

        let message =
            format!("{path} already exists, and If-None-Match: * only allows creating it");
        let err = ServiceError::with_message(Code::BadVersion, message);
        match self.details().zxid {
            Some(zxid) => err.with_zxid(zxid),
            None => err,
        }
    }
}

/// Returns the callback that turns a rejected write into its final error, or into `None` if the
/// write should be planned again. `create_only` means that the write must not replace an existing
/// znode at `path`.
pub(crate) fn settle(
    create_only: bool,
    path: &ZnodePath,
) -> impl Fn(&Failure, &Tree) -> Option<ServiceError> + '_ {
    move |failure, tree| match failure.code {
        Code::NodeExists if create_only && tree.get(path.as_str()).is_some() => {
            Some(ServiceError::from_code(Code::NodeExists).for_create_only(path))
        }
        _ => write::settle_put(failure, tree),
    }
}

impl ErrorBody {
    fn new(code: &'static str, message: impl Into<Cow<'static, str>>) -> ErrorBody {
        ErrorBody {
            code,
            message: message.into(),
            zk_code: None,
            retry_after_ms: None,
            rule: None,
            multi_index: None,
        }
    }
}

fn status_for_code(code: Code) -> StatusCode {
    match code {
        Code::RuntimeInconsistency
        | Code::MarshallingError
        | Code::Unimplemented
        | Code::BadArguments
        | Code::InvalidAcl
        | Code::NoChildrenForEphemerals => StatusCode::BAD_REQUEST,
        Code::AuthFailed => StatusCode::UNAUTHORIZED,
        // Not 429, because a retry would exceed the quota as well.
        Code::NoAuth | Code::QuotaExceeded => StatusCode::FORBIDDEN,
        Code::NoNode => StatusCode::NOT_FOUND,
        Code::NodeExists | Code::NotEmpty | Code::SessionMoved => StatusCode::CONFLICT,
        Code::SessionExpired => StatusCode::GONE,
        Code::BadVersion => StatusCode::PRECONDITION_FAILED,
    }
}

fn status_for_error(error: &Error) -> StatusCode {
    match error {
        Error::Busy { .. } => StatusCode::TOO_MANY_REQUESTS,
        Error::NoLeader | Error::Timeout(_) | Error::NotInitialized | Error::Stopping => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        Error::Refused(_) => StatusCode::CONFLICT,
        Error::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
        // These are converted to a `Code`, which determines their status.
        Error::Invalid { .. }
        | Error::Forbidden { .. }
        | Error::NotPermitted { .. }
        | Error::NoSpace(_) => StatusCode::BAD_REQUEST,
        Error::OutcomeUnknown | Error::Io(_) => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Returns every error code of the HTTP API, for the manual.
pub fn codes() -> Vec<ErrorCode> {
    let entry = |status, name, number, meaning| ErrorCode { status, name, number, meaning };
    let tree_codes = Code::ALL.map(|code| {
        entry(status_for_code(code).as_u16(), code.name(), Some(code.number()), code.to_string())
    });

    let busy_meaning =
        "the node has reached the limit given in the message, and the request had no effect";
    let node_codes = [
        (Error::Busy { what: "", retry_after_ms: 0 }, busy_meaning.to_owned()),
        (Error::NoLeader, Error::NoLeader.to_string()),
        (Error::Timeout(""), "a read timed out: retry".to_owned()),
        (Error::NotInitialized, Error::NotInitialized.to_string()),
        (Error::Stopping, "the node is shutting down: use another node".to_owned()),
        (
            Error::Refused(String::new()),
            "the request was rejected: the message explains what to change first".to_owned(),
        ),
        (
            Error::TooLarge { what: "", limit: 0 },
            "the request exceeds the limit given in the message".to_owned(),
        ),
        (Error::OutcomeUnknown, Error::OutcomeUnknown.to_string()),
        (Error::Io(String::new()), "the node's storage failed: see the node's log".to_owned()),
    ];
    let node_codes = node_codes.map(|(error, meaning)| {
        entry(status_for_error(&error).as_u16(), error.name(), None, meaning)
    });

    let http_codes = [
        (
            400,
            "bad_request",
            "the request is malformed: the message explains what is wrong and where",
        ),
        (404, "not_found", "the route does not exist"),
        (
            405,
            "method_not_allowed",
            "the URL does not support this method: the `Allow` header lists the supported methods",
        ),
        (
            409,
            "key_forgotten",
            "this attempt was not applied, but the cluster no longer knows whether an earlier one was",
        ),
        (409, "lock_lost", "the write was not applied, because its `fence` does not hold the lock"),
        (
            503,
            "not_ready",
            "the node is not ready (only from `/readyz`): the message gives the reason",
        ),
    ];
    let http_codes =
        http_codes.map(|(status, name, meaning)| entry(status, name, None, meaning.to_owned()));

    tree_codes.into_iter().chain(node_codes).chain(http_codes).collect()
}

fn status_and_body(err: ServiceError) -> (StatusCode, ErrorBody) {
    let ErrorDetails { cause, name: code, message, rule, multi_index, retry_after_ms, .. } =
        err.into_details();
    let status = match &cause {
        // Most quotas also reject a retry, but this one frees up as sessions end.
        Rejected(Code::QuotaExceeded) if retry_after_ms.is_some() => StatusCode::TOO_MANY_REQUESTS,
        Rejected(tree_code) => status_for_code(*tree_code),
        Failed(error) => status_for_error(error),
    };

    // A malformed request has its own error name, and no ZooKeeper code.
    let zk_code = match cause {
        Rejected(tree_code) if tree_code.name() == code => Some(tree_code.number()),
        _ => None,
    };

    let is_transient =
        matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
    let retry_after_ms = retry_after_ms.or(is_transient.then_some(RETRY_AFTER_MS));
    (status, ErrorBody { code, message, zk_code, retry_after_ms, rule, multi_index })
}

impl IntoResponse for ServiceError {
    fn into_response(self) -> Response {
        let ErrorDetails { zxid, remembered_ms, .. } = *self.details();
        let (status, body) = status_and_body(self);
        let mut response = answer::json(status, &body);

        if let Some(ms) = body.retry_after_ms {
            // `Retry-After` is in whole seconds. Round up, so that clients do not retry too early.
            response
                .headers_mut()
                .insert(header::RETRY_AFTER, HeaderValue::from(ms.div_ceil(1000)));
        }
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, BASIC_CHALLENGE);
            response.headers_mut().append(header::WWW_AUTHENTICATE, TOKEN_CHALLENGE);
        }
        if body.code == Code::NoAuth.name() && body.rule.is_none() {
            response.extensions_mut().insert(PermissionDenied);
        }
        if let Some(zxid) = zxid {
            response.headers_mut().insert(ZXID, answer::zxid_value(zxid));
        }
        if let Some(ms) = remembered_ms {
            response.headers_mut().insert("roost-remembered-ms", HeaderValue::from(ms));
        }

        response
    }
}

#[cfg(test)]
impl ServiceError {
    pub(crate) fn parts(&self) -> (u16, ErrorBody) {
        let (status, body) = status_and_body(self.clone());
        (status.as_u16(), body)
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use roost_core::types::{Code, Error, Failure, Zxid};

    use super::ServiceError;

    #[test]
    fn every_code_of_the_tree_has_the_documented_status() {
        for (status, codes) in [
            (
                400,
                &[
                    Code::BadArguments,
                    Code::InvalidAcl,
                    Code::NoChildrenForEphemerals,
                    Code::MarshallingError,
                    Code::Unimplemented,
                    Code::RuntimeInconsistency,
                ][..],
            ),
            (401, &[Code::AuthFailed]),
            (403, &[Code::NoAuth, Code::QuotaExceeded]),
            (404, &[Code::NoNode]),
            (409, &[Code::NodeExists, Code::NotEmpty, Code::SessionMoved]),
            (410, &[Code::SessionExpired]),
            (412, &[Code::BadVersion]),
        ] {
            for code in codes {
                assert!(super::codes().iter().any(|known| known.name == code.name()), "{code:?}");
                let err = ServiceError::from_code(*code);
                let (actual_status, body) = err.parts();
                assert_eq!(
                    (actual_status, body.code, body.zk_code),
                    (status, code.name(), Some(code.number()))
                );
            }
        }
    }

    #[test]
    fn every_operational_error_has_the_documented_status() {
        for (status, error) in [
            (429, Error::Busy { what: "the outbox", retry_after_ms: 50 }),
            (503, Error::NoLeader),
            (503, Error::Timeout("the read")),
            (503, Error::NotInitialized),
            (503, Error::Stopping),
            (500, Error::OutcomeUnknown),
            (500, Error::Io("the log".into())),
            (409, Error::Refused("no".into())),
            (413, Error::TooLarge { what: "the data", limit: 1 }),
        ] {
            let name = error.name();
            let err = ServiceError::from(error);
            let (actual_status, body) = err.parts();
            assert_eq!((actual_status, body.code, body.zk_code), (status, name, None));
        }
    }

    #[test]
    fn bad_request_and_not_ready_have_their_own_codes() {
        for (status, name, err) in [
            (400, "bad_request", ServiceError::bad_request("this is no JSON")),
            (503, "not_ready", ServiceError::not_ready("there is no leader".to_owned())),
        ] {
            let (actual_status, body) = err.parts();
            assert_eq!((actual_status, body.code, body.zk_code), (status, name, None));
        }
    }

    #[test]
    fn retry_after_is_rounded_up_to_whole_seconds() {
        for (error, seconds) in [
            (Error::Busy { what: "x", retry_after_ms: 50 }, Some("1")),
            (Error::Busy { what: "x", retry_after_ms: 1001 }, Some("2")),
            (Error::NoLeader, Some("1")),
            (Error::OutcomeUnknown, None),
        ] {
            let response = ServiceError::from(error).into_response();
            let header = response.headers().get("retry-after").map(|value| value.to_str().unwrap());
            assert_eq!(header, seconds);
        }

        let quota = ServiceError::from_code(Code::QuotaExceeded);
        assert!(!quota.clone().into_response().headers().contains_key("retry-after"));
        let full = quota.into_session_limit().into_response();
        assert!(full.status() == 429 && full.headers().contains_key("retry-after"));
    }

    #[test]
    fn only_authentication_failures_carry_challenges() {
        let response = ServiceError::from_code(Code::AuthFailed).into_response();
        let schemes = response.headers().get_all("www-authenticate").into_iter();
        let schemes = schemes.map(|value| value.to_str().unwrap().split(' ').next().unwrap());
        assert_eq!(schemes.collect::<Vec<_>>(), ["Basic", "Bearer"]);

        let response = ServiceError::from_code(Code::NoAuth).into_response();
        assert!(!response.headers().contains_key("www-authenticate"));
    }

    #[test]
    fn a_rejected_multi_reports_the_op_and_the_zxid() {
        let failure = Failure { code: Code::NoNode, multi_index: Some(2) };
        let err = ServiceError::from_failure(&failure, Zxid(9));
        assert_eq!(
            serde_json::to_string(&err.parts().1).unwrap(),
            r#"{"code":"no_node","message":"no such znode","zk_code":-101,"multi_index":2}"#
        );
        assert_eq!(err.into_response().headers()["roost-zxid"], "9");
    }
}
