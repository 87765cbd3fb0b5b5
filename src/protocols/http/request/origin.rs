//! Cross-origin protection and CORS. A web page must not be able to modify a cluster just because
//! the browser can reach it. Only trusted origins may do so, and only they may read responses.
//!
//! Browsers send `Origin` with every request that could modify something, and with every
//! cross-origin request. Other clients do not send it.

use std::fmt;
use std::net::IpAddr;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::Response;

use roost_core::types::Code;

use crate::http::ServiceError;

/// The origin of a web page: scheme, host and port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebOrigin {
    scheme: String,
    host: String,
    port: u16,
}

impl fmt::Display for WebOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WebOrigin { scheme, host, port } = self;
        match (scheme.as_str(), port) {
            ("http", 80) | ("https", 443) => write!(f, "{scheme}://{host}"),
            _ => write!(f, "{scheme}://{host}:{port}"),
        }
    }
}

impl WebOrigin {
    /// Parses an origin such as `https://ui.example.com` or `http://host:port`. A trailing slash is
    /// allowed.
    pub fn parse(text: &str) -> Option<WebOrigin> {
        let text = text.trim().to_ascii_lowercase();
        let (scheme, rest) = text.split_once("://")?;
        let rest = rest.strip_suffix('/').unwrap_or(rest);

        // In an IPv6 address without a port, the last colon is inside the brackets.
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()?),
            _ if scheme == "https" => (rest, 443),
            _ => (rest, 80),
        };

        let is_host_char = |c: char| c.is_ascii_alphanumeric() || "-_.:[]".contains(c);
        let is_valid = !scheme.is_empty() && !host.is_empty() && host.chars().all(is_host_char);
        is_valid.then(|| WebOrigin { scheme: scheme.to_owned(), host: host.to_owned(), port })
    }

    /// Returns the host, in lowercase.
    pub fn host(&self) -> &str {
        &self.host
    }

    fn is_local(&self) -> bool {
        self.host == "localhost" || self.ip().is_some_and(|ip| ip.to_canonical().is_loopback())
    }

    fn ip(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse().ok()
    }

    /// Returns whether the origin's host and port equal `addr` (`host:port`).
    fn matches_addr(&self, addr: &str) -> bool {
        addr.rsplit_once(':').is_some_and(|(host, port)| {
            host.eq_ignore_ascii_case(&self.host) && port.parse() == Ok(self.port)
        })
    }
}

/// Returns whether the origin `text` is trusted: it is on the local machine, is the HTTP address of
/// a member, is listed in the configuration, or is the IP address that the request was sent to.
fn is_trusted(
    text: &str,
    headers: &HeaderMap,
    configured: &[WebOrigin],
    members: impl Fn() -> Vec<String>,
) -> bool {
    let Some(origin) = WebOrigin::parse(text) else { return false };

    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    // Browsers omit the scheme's default port.
    let target = host.and_then(|host| WebOrigin::parse(&format!("{}://{host}", origin.scheme)));
    // A matching host name proves nothing: with DNS rebinding, its owner can point it at this node
    // after the page has loaded.
    let is_same_ip = origin.ip().is_some() && target.as_ref() == Some(&origin);

    origin.is_local()
        || is_same_ip
        || configured.contains(&origin)
        || members().iter().any(|addr| origin.matches_addr(addr))
}

const EXPOSED_HEADERS: HeaderValue = HeaderValue::from_static(
    "etag, retry-after, roost-age-ms, roost-cluster, roost-etag, roost-keep-alive-ms, roost-node, \
     roost-remembered-ms, roost-stale, roost-zxid, www-authenticate",
);
const ALLOWED_METHODS: HeaderValue = HeaderValue::from_static("GET, HEAD, POST, PUT, DELETE");
/// How long a browser may cache a preflight response, in seconds.
const PREFLIGHT_MAX_AGE_S: HeaderValue = HeaderValue::from_static("600");

/// Adds the CORS headers that let a page from `origin` read the response.
pub(crate) fn add_cors_headers(response: &mut Response, origin: HeaderValue) {
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED_HEADERS);
    headers.append(header::VARY, HeaderValue::from_static("origin"));
}

/// Returns the response to a CORS preflight request from a trusted origin, or `None` if the request
/// is not a preflight.
pub(crate) fn preflight_response(method: &Method, headers: &HeaderMap) -> Option<Response> {
    if *method != Method::OPTIONS || !headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD) {
        return None;
    }

    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let response_headers = response.headers_mut();
    response_headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, ALLOWED_METHODS);
    response_headers.insert(header::ACCESS_CONTROL_MAX_AGE, PREFLIGHT_MAX_AGE_S);
    if let Some(requested) = headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, requested.clone());
    }
    Some(response)
}

/// Returns the request's `Origin` if it is trusted. Returns `None` if there is no `Origin`, or for
/// a read from an untrusted one. Fails for any other request from an untrusted origin.
pub(crate) fn trusted_origin(
    method: &Method,
    headers: &HeaderMap,
    configured: &[WebOrigin],
    members: impl Fn() -> Vec<String>,
) -> Result<Option<HeaderValue>, ServiceError> {
    let origins = headers.get_all(header::ORIGIN).iter();
    let mut origins = origins.map(|origin| origin.to_str().unwrap_or_default());
    match origins.find(|text| !is_trusted(text, headers, configured, &members)) {
        None => Ok(headers.get(header::ORIGIN).cloned()),
        Some(_) if [Method::GET, Method::HEAD].contains(method) => Ok(None),
        Some(text) => {
            let message = format!(
                "web pages from {text:?} may not modify this cluster: to allow this, add the \
                     origin to http.origins in the configuration"
            );
            Err(ServiceError::with_message(Code::NoAuth, message))
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderMap, Method};

    use super::{WebOrigin, trusted_origin};

    fn is_allowed(method: Method, origins: &[&str]) -> bool {
        let mut headers = HeaderMap::new();
        for origin in origins {
            headers.append("origin", origin.parse().unwrap());
        }
        let listed = [WebOrigin::parse("https://UI.example.com/").unwrap()];
        let members = || vec!["roost-1:8081".to_owned(), "[fd00::1]:80".to_owned()];
        trusted_origin(&method, &headers, &listed, members).is_ok()
    }

    #[test]
    fn same_origin_is_trusted_by_ip_address_but_not_by_name() {
        let is_allowed = |host: &str, origin: &str| {
            let mut headers = HeaderMap::new();
            headers.append("host", host.parse().unwrap());
            headers.append("origin", origin.parse().unwrap());
            trusted_origin(&Method::POST, &headers, &[], Vec::new).is_ok()
        };

        assert!(is_allowed("10.0.0.7:8081", "http://10.0.0.7:8081"));
        assert!(
            is_allowed("10.0.0.7", "https://10.0.0.7")
                && is_allowed("[fd00::1]", "http://[fd00::1]")
        );
        assert!(!is_allowed("roost.example.com:8081", "http://roost.example.com:8081"));
        assert!(!is_allowed("10.0.0.7:8081", "http://10.0.0.7:9000"));
        assert!(!is_allowed("10.0.0.7:8081", "http://10.0.0.8:8081"));
    }

    #[test]
    fn only_trusted_origins_may_write() {
        for trusted in [
            "http://localhost:3000",
            "http://127.0.0.1",
            "https://[::1]:8",
            "https://ui.example.com",
            "https://ui.example.com:443",
            "http://roost-1:8081",
            "http://[fd00::1]",
        ] {
            assert!(is_allowed(Method::POST, &[trusted]), "{trusted}");
        }

        for untrusted in [
            "http://ui.example.com",
            "https://ui.example.com:8443",
            "https://example.com",
            "http://roost-1:80",
            "http://localhost.example.com",
            "null",
            "",
            "http://",
        ] {
            assert!(!is_allowed(Method::DELETE, &[untrusted]), "{untrusted}");
            assert!(!is_allowed(Method::PUT, &["http://localhost", untrusted]), "{untrusted}");
            assert!(is_allowed(Method::GET, &[untrusted]), "{untrusted}");
        }

        assert!(is_allowed(Method::POST, &[]), "other clients do not send an origin");
    }
}
