use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use roost_core::api::Done;
use roost_core::types::{Stat, Zxid};

use super::HttpResult;

/// The response header with the zxid of the state that was read, or of the write that was applied.
pub(crate) const ZXID: HeaderName = HeaderName::from_static("roost-zxid");
pub(crate) const NODE: HeaderName = HeaderName::from_static("roost-node");
pub(crate) const CLUSTER: HeaderName = HeaderName::from_static("roost-cluster");
const EXACT_ETAG: HeaderName = HeaderName::from_static("roost-etag");

pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");
pub(crate) const OCTETS: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// The number of headers that a response usually has once it is sent.
const HEADERS_EXPECTED: usize = 12;

pub(crate) fn json<T: Serialize>(status: StatusCode, value: &T) -> Response {
    // Large enough for most responses, which contain a single stat.
    let mut bytes = Vec::with_capacity(384);
    serde_json::to_writer(&mut bytes, value).expect("answers can always be encoded");

    let mut response = Response::new(Body::from(bytes));
    *response.status_mut() = status;
    response.headers_mut().reserve(HEADERS_EXPECTED);
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    response
}

/// Builds a JSON response with the `Roost-Zxid` header.
pub(crate) fn json_at<T: Serialize>(status: StatusCode, zxid: Zxid, value: &T) -> Response {
    with_zxid(zxid, json(status, value))
}

pub(crate) fn bytes_at(content_type: HeaderValue, zxid: Zxid, body: impl IntoResponse) -> Response {
    with_zxid(zxid, with_content_type(content_type, body))
}

fn with_zxid(zxid: Zxid, mut response: Response) -> Response {
    response.headers_mut().insert(ZXID, zxid_value(zxid));
    response
}

/// Returns the value of the `Roost-Zxid` header.
pub(crate) fn zxid_value(zxid: Zxid) -> HeaderValue {
    unindexed(HeaderValue::from(zxid.0))
}

/// Keeps a value that differs in nearly every response out of HTTP/2's header table. There it would
/// evict the values that do repeat, and be compared with each of its successors.
fn unindexed(mut value: HeaderValue) -> HeaderValue {
    value.set_sensitive(true);
    value
}

pub(crate) fn ok<T: Serialize>(zxid: Zxid, value: &T) -> HttpResult {
    Ok(json_at(StatusCode::OK, zxid, value))
}

/// Builds the response to a write whose only result is its zxid.
pub(crate) fn done(zxid: Zxid) -> HttpResult {
    ok(zxid, &Done { zxid: zxid.0 })
}

pub(crate) fn empty_at(status: StatusCode, zxid: Zxid) -> Response {
    with_zxid(zxid, status.into_response())
}

pub(crate) fn with_content_type(content_type: HeaderValue, body: impl IntoResponse) -> Response {
    ([(header::CONTENT_TYPE, content_type)], body).into_response()
}

/// Builds the response for a static file of the console or the manual. The content type is derived
/// from `name`, and `policy` is the Content-Security-Policy.
pub(crate) fn file(
    name: &str,
    content: impl IntoResponse,
    cache_control: &'static str,
    policy: HeaderValue,
) -> Response {
    let content_type = match name.rsplit_once('.') {
        Some((_, "html")) => "text/html; charset=utf-8",
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        Some((_, "png")) => "image/png",
        _ => "text/plain; charset=utf-8",
    };

    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static(content_type)),
        (header::CACHE_CONTROL, HeaderValue::from_static(cache_control)),
        (header::CONTENT_SECURITY_POLICY, policy),
        (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    ];
    (headers, content).into_response()
}

/// Builds a temporary redirect. `to` should be relative, because a proxy may add a prefix to the
/// path.
pub(crate) fn redirect(to: &'static str) -> Response {
    let headers = [(header::LOCATION, to), (header::VARY, "accept")];
    (StatusCode::TEMPORARY_REDIRECT, headers).into_response()
}

/// Returns an ETag that uniquely identifies the znode's data at its path, even if the znode is
/// deleted and recreated or the cluster is restored from a backup. The tag starts with the data
/// version.
pub(crate) fn exact_etag(stat: &Stat) -> String {
    format!("\"{}-{:x}\"", stat.version, etag_suffix(stat))
}

/// Returns the part of an [`exact_etag`] that follows the version.
pub(crate) fn etag_suffix(stat: &Stat) -> u64 {
    (stat.mtime_ms << 20) | (stat.mzxid.0 & 0xf_ffff)
}

/// Adds the header with the unique ETag of a znode. `ETag` itself cannot always have that form,
/// because released programs read the version from it.
pub(crate) fn with_exact_etag(mut response: Response, stat: &Stat) -> Response {
    let tag =
        HeaderValue::try_from(exact_etag(stat)).expect("digits and quotes are a header value");
    response.headers_mut().insert(EXACT_ETAG, unindexed(tag));
    response
}

/// Returns an ETag that consists of the version alone.
pub(crate) fn etag(version: i32) -> String {
    format!("\"{version}\"")
}

pub(crate) fn with_etag(mut response: Response, tag: &str) -> Response {
    let tag = HeaderValue::from_str(tag).expect("digits and quotes are a header value");
    response.headers_mut().insert(header::ETAG, tag);
    response
}
