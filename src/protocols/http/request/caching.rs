//! Decides which responses a cache may store.
//!
//! A proxy may keep lists of instances, so that it can serve them during an outage. Any other
//! response can contain a secret. A browser may keep nothing: it reuses responses unasked when the
//! user navigates back, and an ETag does not cover all fields of its response.

use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, USER_AGENT, VARY};
use axum::http::{HeaderMap, HeaderValue};

use super::route::RouteState;
use crate::http_server::parameters;

/// Returns whether a route serves lists of instances. `template` has no namespace.
///
/// The children of a znode do not count: they can be secrets, or the queue of a lock.
pub(crate) fn serves_lists(template: &str) -> bool {
    matches!(
        template,
        "/v1/services"
            | "/v1/services/{name}"
            | "/v1/services/{name}/metadata/{revision}"
            | "/v1/sd/nginx"
            | "/v1/sd/prometheus"
    )
}

/// Returns whether a proxy may store the response to `request`.
pub(super) fn is_storable(route: &RouteState, request: &Request) -> bool {
    let demands_latest = || {
        parameters(request.uri()).iter().any(|(name, value)| {
            name == "consistency" && value.trim().eq_ignore_ascii_case("linearizable")
        })
    };

    route.serves_lists
        && request.method().is_safe()
        && !is_browser(request.headers())
        && !demands_latest()
}

/// Returns whether the client calls itself Mozilla, as all browsers do.
pub(crate) fn is_browser(headers: &HeaderMap) -> bool {
    headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
}

/// Stops browsers and proxies from storing a response, unless it has a `Cache-Control` of its own.
pub(super) fn forbid_caching(headers: &mut HeaderMap) {
    headers.entry(CACHE_CONTROL).or_insert(const { HeaderValue::from_static("no-store") });
}

/// Keeps a proxy from passing a stored response to a browser, or to another user.
pub(super) fn restrict_reuse(headers: &mut HeaderMap) {
    // This replaces the header that CORS has added, because nginx 1.22 only reads one of them.
    headers.insert(
        VARY,
        const { HeaderValue::from_static("accept, authorization, origin, user-agent") },
    );
}
