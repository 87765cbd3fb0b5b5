//! Makes sure that no request with `If-None-Match: *` changes anything that exists. A write is
//! rejected unless it is listed here, so a new route cannot ignore the header by accident.

use axum::extract::Request;
use axum::http::Method;
use axum::http::header::IF_NONE_MATCH;

use roost_core::types::Code;

use super::route::RouteState;
use crate::http::ServiceError;

/// Marks a request whose [`Caller`](crate::services::Caller) may only create things.
#[derive(Clone, Copy)]
pub(super) struct CreateOnly;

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
        "/v1/cluster/ids" | "/v1/cluster/learners" | "/v1/cluster/restore" => {
            const { &[Method::POST] }
        }

        // These change no data, and rejecting a heartbeat would cost the client its session.
        "/commands/{name}" | "/v1/receipts" => const { &[Method::POST] },
        "/v1/sessions/{session}" => const { &[Method::PUT] },
        _ => &[],
    }
}

/// Returns whether a route's writes ask their caller before they change anything that exists. They
/// succeed with the header if they turn out to create something, or to change nothing, as in a dry
/// run. `template` has no namespace.
pub(crate) fn checks_changes(template: &str) -> bool {
    matches!(
        template,
        "/v1/access/blocks"
            | "/v1/access/logins"
            | "/v1/cluster/backup"
            | "/v1/deregister"
            | "/v1/drain"
            | "/v1/drains"
            | "/v1/incidents"
            | "/v1/mirrors"
            | "/v1/mode"
            | "/v1/protection/confirm"
            | "/v1/prune"
            | "/v1/services/{name}/providers/{id}/drain"
            | "/v1/sites/acceptances"
            | "/v1/sites/evacuations/{site}"
            | "/v1/sites/invitations"
            | "/v1/sites/links"
            | "/v1/undo"
    )
}

/// Fails if `request` is a write that would ignore its `If-None-Match: *`, and marks it as
/// [`CreateOnly`] if that is how its route evaluates the header.
pub(super) fn check(route: &RouteState, request: &mut Request) -> Result<(), ServiceError> {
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
    if route.checks_changes {
        request.extensions_mut().insert(CreateOnly);
        return Ok(());
    }
    Err(ServiceError::bad_arguments(
        "this request does not support If-None-Match: *, because it only changes what exists",
    ))
}
