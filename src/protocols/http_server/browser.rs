//! Stops web pages from reading a cluster just because the browser can reach it. This applies to
//! all HTTP ports.
//!
//! In a DNS rebinding attack, the owner of a host name points it at a node after the browser has
//! loaded a page from that name. The browser then treats the node as the page's own origin.
//! Browsers may therefore use only IP addresses, the names of members, configured names, and names
//! that no outsider can register. Other clients may use any name. With TLS, the certificate proves
//! the name.

use std::net::IpAddr;

use axum::body::Body;
use axum::http::header::{
    ACCEPT_ENCODING, ACCEPT_LANGUAGE, CONTENT_TYPE, HOST, HeaderName, HeaderValue, ORIGIN,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;

const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// Domain suffixes that do not exist in the public DNS.
const PRIVATE_SUFFIXES: [&str; 6] = ["localhost", "local", "internal", "svc", "test", "home.arpa"];

/// Returns whether a request was sent by a browser over plain HTTP.
///
/// Browsers always send `Accept-Language`: scripts can change it, but not remove it. They send
/// `Sec-Fetch-Mode` and offer brotli only over TLS, including TLS to a proxy. Node.js and Deno also
/// send `Accept-Language`, but Node.js adds `Sec-Fetch-Mode`, and Deno offers brotli.
fn is_plaintext_browser(headers: &HeaderMap) -> bool {
    let encodings = headers.get_all(ACCEPT_ENCODING).iter();
    headers.contains_key(ACCEPT_LANGUAGE)
        && !headers.contains_key(SEC_FETCH_MODE)
        && !encodings.filter_map(|value| value.to_str().ok()).any(|value| value.contains("br"))
}

/// Returns the host part of `host:port`.
pub(crate) fn strip_port(address: &str) -> &str {
    match address.rsplit_once(':') {
        // In an IPv6 address without a port, the last colon is inside the brackets.
        Some((host, port)) if !port.ends_with(']') => host,
        _ => address,
    }
}

/// Returns whether no outsider can control what `host` resolves to.
fn is_private(host: &str) -> bool {
    let host = host.trim_end_matches('.');
    let is_ip = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let has_suffix =
        |suffix: &&str| host.strip_suffix(*suffix).is_some_and(|rest| rest.ends_with('.'));
    is_ip || !host.contains('.') || PRIVATE_SUFFIXES.iter().any(has_suffix)
}

/// Returns a 403 response if a plaintext request may be the result of DNS rebinding. `is_known`
/// tells whether a host name is trusted.
pub(super) fn reject_rebinding(
    headers: &HeaderMap,
    is_known: impl FnOnce(&str) -> bool,
) -> Option<Response> {
    if !is_plaintext_browser(headers) {
        return None;
    }
    let host = headers.get(HOST)?.to_str().ok()?.to_ascii_lowercase();

    // A cross-origin page cannot read the response anyway, unless CORS allows it.
    let origin = headers.get(ORIGIN).and_then(|origin| origin.to_str().ok());
    let is_cross_origin = origin.is_some_and(|origin| {
        origin.split_once("://").is_none_or(|(_, authority)| authority != host)
    });
    let name = strip_port(&host);
    if is_cross_origin || is_private(name) || is_known(name) {
        return None;
    }

    let message = format!(
        "browsers may not access this node as {name}, to prevent DNS rebinding attacks: use \
             the node's IP address or https, or add http://{host} to http.origins in the node's \
             configuration\n"
    );
    let mut response = Response::new(Body::from(message));
    *response.status_mut() = StatusCode::FORBIDDEN;
    let content_type = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    Some(response)
}

/// Adds the headers that stop other sites from embedding the response as a script or an image.
pub(super) fn add_security_headers(response: &mut Response) {
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_rejected(headers: &[(&'static str, &str)]) -> bool {
        let headers = headers.iter().map(|(name, value)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        });
        reject_rebinding(&headers.collect(), |name| name == "ui.example.com").is_some()
    }

    #[test]
    fn only_browsers_without_tls_need_a_known_name() {
        let host = ("host", "evil.example:8081");
        let languages = ("accept-language", "*");
        let encodings = ("accept-encoding", "gzip, deflate");
        assert!(is_rejected(&[host, languages, encodings]));
        assert!(is_rejected(&[host, languages, ("origin", "http://evil.example:8081")]));

        for other in [
            // curl and most libraries.
            &[host, encodings][..],
            // Node.js.
            &[host, languages, encodings, ("sec-fetch-mode", "cors")],
            // Deno.
            &[host, languages, ("accept-encoding", "gzip,br")],
            // A browser behind a TLS proxy.
            &[host, ("accept-language", "de"), ("sec-fetch-mode", "navigate")],
            // A cross-origin page, which needs CORS to read the response.
            &[host, languages, ("origin", "https://ui.example.com")],
            &[languages],
        ] {
            assert!(!is_rejected(other), "{other:?}");
        }
    }

    #[test]
    fn configured_and_private_names_are_trusted() {
        for (host, expected) in [
            ("10.0.0.7:8081", false),
            ("[fd00::1]:8081", false),
            ("[::1]", false),
            ("localhost:8081", false),
            ("roost-1", false),
            ("roost.default.svc:8081", false),
            ("roost.default.svc.cluster.local", false),
            ("UI.example.com:8081", false),
            ("roost.example.com:8081", true),
            ("10.0.0.7.example.com", true),
            ("evil-local.x-local:80", true),
            ("evil.mylocal:80", true),
        ] {
            assert_eq!(
                is_rejected(&[("host", host), ("accept-language", "en")]),
                expected,
                "{host}"
            );
        }
    }
}
