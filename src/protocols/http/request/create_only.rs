//! Makes sure that no request with `If-None-Match: *` changes anything that exists. A write is
//! rejected unless it is listed here, so a new route cannot ignore the header by accident.

use axum::extract::Request;
use axum::http::Method;
use axum::http::header::IF_NONE_MATCH;

use roost_core::types::Code;

use super::route::RouteState;
use crate::http::ServiceError;

/// Returns the writes of a route that accept the header. `template` has no namespace.
pub(crate) fn accepting_methods(template: &str) -> &'static [Method] {
    match template {
        // The handlers of these writes evaluate the header.
        "/v1/access/grants/{name}"
        | "/v1/access/users/{name}"
        | "/v1/acl/{*path}"
        | "/v1/key"
        | "/v1/policies/{kind}/{name}"
        | "/v1/services/{name}/consumers/{id}"
        | "/v1/services/{name}/metadata/{revision}" => const { &[Method::PUT] },
        "/v1/multi"
        | "/v1/register"
        | "/v1/services/{name}/live"
        | "/v1/services/{name}/providers" => const { &[Method::POST] },
        "/v1/znodes/{*path}" => const { &[Method::POST, Method::PUT] },

        // These either create something new, or only read.
        "/v1/access/test" | "/v1/access/tokens" | "/v1/cluster/init" | "/v1/locks/{*path}"
        | "/v1/policies/test" | "/v1/preview" | "/v1/sessions" | "/v1/versions" | "/v1/watch" => {
            const { &[Method::POST] }
        }

        // These change no data, and rejecting a heartbeat would cost the client its session.
        "/v1/receipts" => const { &[Method::POST] },
        "/v1/sessions/{session}" => const { &[Method::PUT] },
        _ => &[],
    }
}

/// Fails if `request` is a write that would ignore its `If-None-Match: *`.
pub(super) fn check(route: &RouteState, request: &Request) -> Result<(), ServiceError> {
    let method = request.method();
    if method.is_safe() || route.create_only_methods.contains(method) {
        return Ok(());
    }

    let lines = request.headers().get_all(IF_NONE_MATCH).iter();
    let mut tags = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    if !tags.any(|tag| tag.trim_ascii() == b"*") {
        return Ok(());
    }

    if method == Method::DELETE {
        let message = "If-None-Match: * can never succeed, because only what exists can be deleted";
        return Err(ServiceError::with_message(Code::BadVersion, message));
    }
    Err(ServiceError::bad_arguments(
        "this request does not support If-None-Match: *, because it can change what exists",
    ))
}
