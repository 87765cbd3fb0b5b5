//! The middleware of every route. [`front`] and [`serve`] list its steps in order.

use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use tokio::time::Instant;

use roost_cluster::fair_limit::Permit;
use roost_core::types::Error;

use super::authenticate::authenticate;
use super::caching::{forbid_caching, restrict_reuse};
use super::context::RequestContext;
use super::extract::{move_last_event_id, parse_query, with_fingerprint};
use super::fields::from_query;
use super::layer::Next;
use super::read::NoParams;
use super::route::RouteState;
use super::{create_only, guards, login_expiry, origin};
use crate::http::answer::{CLUSTER, NODE, ZXID, zxid_value};
use crate::http::cluster::format_cluster_id;
use crate::http::error::{self, PermissionDenied};
use crate::http::watch::bookmarks::BookmarkWriter;
use crate::http::watch::events;
use crate::http::{HttpResult, HttpServer, ServiceError, console};
use crate::http_server::{BodyBudget, drain_body};
use crate::services::auth::{Identified, authentication_required_error};
use crate::services::error::ErrorCause;

/// The retry delay in ms for a request that exceeds
/// [`HTTP_REQUESTS_MAX`](roost_core::limits::HTTP_REQUESTS_MAX).
const RETRY_AFTER_MS: u64 = 100;

/// Applies CORS, serves the request, gives its response the form that all responses have, and
/// records metrics.
pub(crate) async fn front(route: &RouteState, request: Request, next: &Next) -> Response {
    let started = Instant::now();
    let context = RequestContext::new(route, &request);
    let challenge = error::bearer_only_challenge(request.headers());
    let bookmarks = BookmarkWriter::for_request(&request);

    let (page_origin, early_response) = check_origin(&route.server, &request);
    let mut response = match early_response {
        Some(response) => *response,
        None => serve(&context, request, next).await.into_response(),
    };

    if response.status() == StatusCode::METHOD_NOT_ALLOWED {
        response = error::method_not_allowed();
    }
    let status = response.status();
    if status == StatusCode::UNAUTHORIZED
        && let Some(challenge) = challenge
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    if context.is_event_source {
        // Box the future, because every request would have to carry it.
        response = Box::pin(events::retry_as_event(response)).await;
    }
    if let Some(bookmarks) = bookmarks {
        response = bookmarks.insert(response);
    }

    add_node_headers(&route.server, &mut response);
    if let Some(page_origin) = page_origin {
        origin::add_cors_headers(&mut response, page_origin);
    }
    if context.is_storable {
        restrict_reuse(response.headers_mut());
    } else {
        forbid_caching(response.headers_mut());
    }

    route.meter.method(&context.method).record(status, started.elapsed());
    response
}

/// Lets an `EventSource` retry after a `rejection` that has kept its request from reaching
/// [`front`]. Other clients get the rejection unchanged.
pub(crate) fn adapt_rejection(
    server: &HttpServer,
    request: &Request,
    rejection: Response,
) -> BoxFuture<'static, Response> {
    if !events::is_event_source(request.method(), request.headers()) {
        return ready(rejection).boxed();
    }

    let (page_origin, _) = check_origin(server, request);
    let bookmarks = BookmarkWriter::for_request(request);
    Box::pin(async move {
        let mut response = events::retry_as_event(rejection).await;
        if let Some(bookmarks) = bookmarks {
            response = bookmarks.insert(response);
        }
        if let Some(page_origin) = page_origin {
            origin::add_cors_headers(&mut response, page_origin);
        }
        response
    })
}

/// Admits and authenticates a request, and runs its handler.
async fn serve(context: &RequestContext<'_>, request: Request, next: &Next) -> HttpResult {
    // The request and its body count against the limits until the handler returns.
    let _permit = acquire_permit(context)?;
    let (mut parts, body) = request.into_parts();
    let budget = BodyBudget::new(parts.extensions.get());
    parts.extensions.insert(budget.clone());

    let login = match authenticate(context, &mut parts).await {
        Ok(login) => login,
        Err(err) => {
            // This error sends the client to another node, so it has to get through.
            if matches!(err.details().cause, ErrorCause::Failed(Error::NotInitialized)) {
                Box::pin(drain_body(body)).await;
            }
            return Err(err);
        }
    };
    let should_challenge = should_challenge(context, parts.extensions.get());

    let mut request = Request::from_parts(parts, body);
    check_query(context, &mut request)?;
    create_only::check(context.route, &mut request)?;

    // No fingerprint for streams: the idempotency key of a live registration covers whatever the
    // client registers.
    if context.has_idempotency_key && context.route.is_limited {
        request = Box::pin(with_fingerprint(request, &context.route.server)).await?;
    }

    let response = login_expiry::run(context, login, request, next).await;
    if should_challenge && response.extensions().get::<PermissionDenied>().is_some() {
        return Err(authentication_required_error());
    }
    Ok(response)
}

/// Checks a request from a web page. Returns the page's origin if it may read the response, and
/// the response itself if the request is rejected or is only a preflight.
fn check_origin(
    server: &HttpServer,
    request: &Request,
) -> (Option<HeaderValue>, Option<Box<Response>>) {
    let members = || {
        let members = server.node().cluster().local_status().members;
        members.into_iter().map(|status| status.member.http_addr).collect()
    };
    let origins = &server.0.extras.origins;

    match origin::trusted_origin(request.method(), request.headers(), origins, members) {
        Ok(None) => (None, None),
        Ok(trusted) => {
            (trusted, origin::preflight_response(request.method(), request.headers()).map(Box::new))
        }
        Err(err) => (None, Some(Box::new(err.into_response()))),
    }
}

/// Counts the request among the concurrent ones, if its route is limited. Operators and heartbeats
/// may exceed the share of their address, but not the node's limit.
fn acquire_permit(context: &RequestContext<'_>) -> Result<Option<Permit>, ServiceError> {
    let route = context.route;
    let busy = |message| ServiceError::busy(message, RETRY_AFTER_MS);
    if context.is_reserved_connection && !route.is_operator_route {
        return Err(busy("this node cannot accept more clients: retry, or use another node"));
    }
    if !route.is_limited {
        return Ok(None);
    }

    let requests = route.server.0.meters.requests();
    let permit = if route.is_operator_route || context.keeps_session {
        requests.take_beyond_share(context.network)
    } else {
        requests.take(context.network, 1)
    };
    let message = "this node has too many concurrent requests: retry, or use another node";
    permit.map(Some).ok_or_else(|| busy(message))
}

/// Returns whether the client should get a 401 challenge instead of a 403 if it lacks a permission,
/// because it is anonymous and authenticating could help.
///
/// Clients that register or subscribe should not: they interpret 401 as the loss of their session,
/// whereas after a 403 they continue with their other services.
fn should_challenge(context: &RequestContext<'_>, identified: Option<&Identified>) -> bool {
    let is_post_stream = !context.route.is_limited && context.method == Method::POST;
    if is_post_stream || context.has_session {
        return false;
    }

    let tree = context.node().local();
    let authority = identified.and_then(|identified| identified.authority().ok());
    tree.access().are_logins_required()
        && authority.is_some_and(|authority| !tree.access().is_authenticated(authority))
}

/// Takes the parameters that all routes accept out of the query. Fails if one of them is invalid,
/// or if others remain although the operation has none.
fn check_query(context: &RequestContext<'_>, request: &mut Request) -> Result<(), ServiceError> {
    if request.uri().query().is_none() {
        return Ok(());
    }

    move_last_event_id(request);
    guards::take_fences(request)?;
    if context.route.without_query.contains(&context.method) {
        parse_query(request.uri(), from_query::<NoParams>)?;
    }
    Ok(())
}

/// The fallback handler for requests that match no API route. Serves the console's pages, and 404
/// for anything else.
pub(crate) async fn fallback(server: HttpServer, request: Request) -> Response {
    let path = request.uri().path();
    let page = console::serve(request.method(), path, request.headers());
    let mut response = page.unwrap_or_else(|| error::not_found(path));
    forbid_caching(response.headers_mut());
    add_node_headers(&server, &mut response);
    response
}

/// Adds `Roost-Node` and `Roost-Cluster`, and `Roost-Zxid` unless the handler has set it.
fn add_node_headers(server: &HttpServer, response: &mut Response) {
    let headers = response.headers_mut();
    headers.insert(NODE, server.0.node_header.clone());
    if let Some(cluster) = cluster_header(server) {
        headers.insert(CLUSTER, cluster.clone());
    }
    if !headers.contains_key(ZXID) {
        headers.insert(ZXID, zxid_value(server.node().local().zxid()));
    }
}

fn cluster_header(server: &HttpServer) -> Option<&HeaderValue> {
    let cached = &server.0.cluster_header;
    cached.get().or_else(|| {
        let id = HeaderValue::try_from(format_cluster_id(server.node().cluster_id()?)).ok()?;
        Some(cached.get_or_init(|| id))
    })
}
