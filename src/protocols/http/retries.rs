//! Gives every copy of a request with an idempotency key the same response.
//!
//! The tree applies each keyed transaction once. That is not enough for a handler that decides from
//! the current state what to write or what to say, because a copy finds another state. Such a
//! request stores its response, after which [`Guard::Unanswered`] rejects the writes of all copies.
//!
//! | the request | its response is stored |
//! |---|---|
//! | makes one transaction, and reports only that result | not at all |
//! | makes one transaction, and reports more | by that transaction: [`Caller::with_response`] |
//! | makes several transactions, or none | here, if it responds with [`stored`] |
//! | is rejected because of the state | here |

use axum::body::to_bytes;
use axum::extract::{FromRequestParts, Request};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use roost_cluster::node::Node;
use roost_core::tree::Guard;
use roost_core::types::{Error, Feature, Op, SessionId, Zxid};

use super::request::context::RequestContext;
use super::request::extract::{Fingerprint, with_fingerprint};
use super::request::layer::Next;
use super::{Caller, HttpResult, HttpServer, ServiceError, answer};
use crate::services::auth::Identified;
use crate::services::stored_response::StoredResponse;

/// The prefixes of the routes that never store a response.
const EXEMPT_ROUTES: [&str; 15] = [
    // These submit their transaction in any state, so its stored result decides.
    "/v1/acl/",
    "/v1/locks/",
    "/v1/multi",
    "/v1/sessions",
    "/v1/znodes/",
    // These write nothing.
    "/v1/access/test",
    "/v1/policies/test",
    "/v1/preview",
    "/v1/receipts",
    "/v1/versions",
    "/v1/watch",
    // These ignore the key.
    "/commands",
    "/v1/cluster",
    "/v1/sites/invitations",
    // Anybody may call this one, so a rejection must not write.
    "/v1/sites/acceptances",
];

/// Returns whether the writes of the route `template` need [`respond_once`].
pub(super) fn stores_responses(template: &str) -> bool {
    // The key of a live registration resumes it.
    !template.ends_with("/live") && !EXEMPT_ROUTES.iter().any(|start| template.starts_with(start))
}

/// A response extension that marks a success to be stored.
#[derive(Clone, Copy)]
struct MustStore;

/// Like [`answer::ok`], for a response that a copy of the request could not work out again.
pub(super) fn stored<T: Serialize>(zxid: Zxid, body: &T) -> HttpResult {
    let mut response = answer::ok(zxid, body)?;
    response.extensions_mut().insert(MustStore);
    Ok(response)
}

/// The middleware that replays and stores responses.
pub(super) async fn respond_once(
    context: &RequestContext<'_>,
    request: Request,
    next: &Next,
) -> Response {
    let route = context.route;
    if !route.stores_responses || context.method.is_safe() || !context.has_idempotency_key {
        return next.run(request).await;
    }
    Box::pin(respond_to_keyed(&route.server, request, next)).await.into_response()
}

async fn respond_to_keyed(server: &HttpServer, mut request: Request, next: &Next) -> HttpResult {
    let node = server.node();

    // A request that may wait, such as a drain, has no fingerprint yet.
    if request.extensions().get::<Fingerprint>().is_none() {
        request = with_fingerprint(request, server).await?;
    }
    if !node.local().has(Feature::Guards) {
        return Ok(next.run(request).await);
    }

    let (mut parts, body) = request.into_parts();
    let mut caller = Caller::from_request_parts(&mut parts, server).await?;
    let id = caller.request_id().expect("the request has a key");
    if let Some(original) = replay(node, id) {
        return Ok(original);
    }

    let guard = Guard::Unanswered(id).entry();
    caller.authority.push(guard.clone());
    if let Some(Identified(Ok(authority))) = parts.extensions.get_mut::<Identified>() {
        authority.push(guard);
    }
    let response = next.run(Request::from_parts(parts, body)).await;

    match replay(node, id) {
        Some(original) => Ok(original),
        None if must_store(&response) => store_or_replay(node, caller, id, response).await,
        None => Ok(response),
    }
}

/// Other errors are not stored, so that a client can correct its request or its credentials.
fn must_store(response: &Response) -> bool {
    let is_final_rejection = matches!(response.status().as_u16(), 404 | 409 | 412)
        && !response.headers().contains_key(header::RETRY_AFTER);
    is_final_rejection || response.extensions().get::<MustStore>().is_some()
}

fn replay(node: &Node, id: u64) -> Option<Response> {
    let StoredResponse { status, zxid, body } = StoredResponse::find(&node.local(), id)?;
    let status = StatusCode::from_u16(status).ok()?;
    Some((status, answer::bytes_at(answer::JSON, zxid?, body)).into_response())
}

/// Stores and returns `response`, unless another copy of the request stores its own first.
async fn store_or_replay(node: &Node, caller: Caller, id: u64, response: Response) -> HttpResult {
    let (parts, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await.map_err(|_| Error::OutcomeUnknown)?;
    let zxid = parts.headers.get(answer::ZXID).and_then(|zxid| zxid.to_str().ok()?.parse().ok());
    let own = StoredResponse {
        status: parts.status.as_u16(),
        zxid: zxid.map(Zxid),
        body: String::from_utf8_lossy(&body).into_owned(),
    };

    // A failed guard concerns only this attempt. Another one may carry different guards.
    let has_code = |code| own.body.starts_with(&format!(r#"{{"code":"{code}""#));
    // Likewise, another node may have the history that this one lacks.
    let is_local = has_code("no_node") && own.body.contains("try another node");
    if has_code("key_forgotten") || has_code("lock_lost") || is_local {
        return Ok(Response::from_parts(parts, body.into()));
    }

    let storing = store(node, caller.with_stored_response(&own)).await;
    match replay(node, id) {
        Some(_) if own.is_too_large() => Ok(Response::from_parts(parts, body.into())),
        Some(first) => Ok(first),
        // A late copy could still be applied, so the client must not rely on its own response.
        None => Err(storing.err().unwrap_or_else(|| Error::OutcomeUnknown.into())),
    }
}

/// Submits a transaction that only carries the caller's response.
async fn store(node: &Node, mut caller: Caller) -> Result<(), ServiceError> {
    // If the request has written nothing, this competes with the first transaction of each copy.
    let key = caller.idempotency_key.as_deref().unwrap_or_default();
    if node.zxid_of_request(&node.local(), caller.session, key).is_none() {
        node.submit(caller.request(0, Op::NOOP)).await?;
        return Ok(());
    }

    // The outcome is decided, even if the client has lost its lock or its session since.
    caller.idempotency_key = caller.for_step("response").idempotency_key;
    caller.session = SessionId::NONE;
    caller.authority.retain(|entry| Guard::from_entry(entry).is_none());

    // Any other error would tell the client that nothing was applied.
    node.submit(caller.request(0, Op::NOOP)).await.map_err(|_| Error::OutcomeUnknown)?;
    Ok(())
}
