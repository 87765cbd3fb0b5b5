//! Basic checks on who may send a request, and parsing of the `Authorization` header.

use axum::http::header::{AUTHORIZATION, ORIGIN};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use roost_core::identity::{Credentials, decode_credentials};
use roost_core::types::Code;
use roost_net::process::ConnectionClass;

use crate::services::ServiceError;

/// Rejects requests that only the native API accepts: those on connections reserved for operators,
/// and writes from web pages.
pub(crate) fn check_client(parts: &Parts) -> Result<(), ServiceError> {
    if parts.extensions.get() == Some(&ConnectionClass::Operator) {
        let message = "this node cannot accept more clients: retry, or use another node";
        return Err(ServiceError::busy(message, 1_000));
    }

    // Only browsers send `Origin`.
    if ![Method::GET, Method::HEAD].contains(&parts.method) && parts.headers.contains_key(ORIGIN) {
        return Err(ServiceError::with_message(
            Code::NoAuth,
            "web pages may not modify the registry",
        ));
    }
    Ok(())
}

/// Returns the credentials in the `Authorization` header, if it is present. Fails if it is
/// malformed.
pub(crate) fn authorization(headers: &HeaderMap) -> Result<Option<Credentials>, ServiceError> {
    let Some(value) = headers.get(AUTHORIZATION) else { return Ok(None) };
    match value.to_str().ok().and_then(parse_credentials) {
        Some(credentials) => Ok(Some(credentials)),
        None => Err(ServiceError::with_message(
            Code::AuthFailed,
            "malformed Authorization header: expected `Basic` with base64-encoded \
                 name:password, or `Bearer` with a token",
        )),
    }
}

/// Parses the value of an `Authorization` header. The scheme is case-insensitive (RFC 7235).
fn parse_credentials(value: &str) -> Option<Credentials> {
    let (scheme, rest) = value.trim().split_once(' ')?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") && !rest.is_empty() {
        return Some(Credentials::Token(rest.to_owned()));
    }

    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let bytes = BASE64_STANDARD.decode(rest).ok()?;
    let text = decode_credentials(&bytes).into_owned();
    text.contains(':').then_some(Credentials::Password(text))
}

#[cfg(test)]
mod tests {
    use super::{Credentials, parse_credentials};

    #[test]
    fn credentials_are_a_password_or_a_token() {
        let password = Some(Credentials::Password("super:test".to_owned()));
        for value in ["Basic c3VwZXI6dGVzdA==", "basic  c3VwZXI6dGVzdA== "] {
            assert_eq!(parse_credentials(value), password, "{value:?}");
        }
        assert_eq!(parse_credentials("bearer abc"), Some(Credentials::Token("abc".to_owned())));

        // Some clients encode credentials in ISO 8859-1.
        let latin = parse_credentials("Basic bfxsbGVyOng=");
        assert_eq!(latin, Some(Credentials::Password("müller:x".to_owned())));

        // No scheme, an unsupported scheme, invalid base64, no colon, and an empty token.
        for value in ["", "Digest c3VwZXI6dGVzdA==", "Basic !", "Basic c3VwZXI=", "Bearer "] {
            assert_eq!(parse_credentials(value), None, "{value:?}");
        }
    }
}
