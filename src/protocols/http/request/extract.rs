//! Axum extractors for a request's path, query, headers, session and body.

use std::borrow::Cow;
use std::convert::Infallible;
use std::str::FromStr;

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Path, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use percent_encoding::{percent_decode, percent_decode_str};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use utoipa::IntoParams;

use roost_cluster::node::FINGERPRINT_SEPARATOR;
use roost_core::limits::{BODY_BYTES_MAX, DATA_BYTES_MAX, RESTORE_BODY_BYTES_MAX};
use roost_core::types::{Data, SessionId, ZnodePath};
use roost_net::text;

use super::create_only::CreateOnly;
use super::fields::FieldError;
use super::{fields, guards, syntax};
use crate::http::HttpServer;
use crate::http::error::ServiceError;
use crate::http::watch::position::Position;
use crate::http_server::{BodyBudget, Presence, parameters, read_body};
use crate::services::auth::blocked_error;
use crate::services::auth::{Identified, authenticate_session, validate_idempotency_key};

pub(crate) use crate::http_server::SESSION;
pub(crate) use crate::services::Caller;

pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

const REASON: HeaderName = HeaderName::from_static("roost-reason");

/// Extracts the znode path that follows `/v1/<collection>` in the URL.
#[derive(Debug)]
pub(crate) struct ZnodeParam(pub(crate) ZnodePath);

impl<S: Sync> FromRequestParts<S> for ZnodeParam {
    type Rejection = ServiceError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<ZnodeParam, ServiceError> {
        Ok(ZnodeParam(ZnodePath::parse(&path_after_collection(&parts.uri)?)?))
    }
}

/// Returns the part of a URL after `/v1/<collection>`, percent-decoded and with its leading slash.
///
/// That slash may be doubled, which happens when a client appends a path from a response to
/// `/v1/<collection>/`.
pub(crate) fn path_after_collection(uri: &Uri) -> Result<Cow<'_, str>, ServiceError> {
    let url = uri.path();
    let start = url.match_indices('/').nth(2).map_or(url.len(), |(index, _)| index);
    let decoded = percent_decode_str(&url[start..]).decode_utf8();
    let path = decoded
        .map_err(|_| ServiceError::bad_arguments("the path in the URL is not valid UTF-8"))?;

    if path.starts_with("//") {
        return Ok(Cow::Owned(path[1..].to_owned()));
    }
    Ok(path)
}

/// Extracts a route's path parameters. Like axum's `Path`, but fails with a `ServiceError`.
#[derive(Debug)]
pub(crate) struct PathParam<T>(pub(crate) T);

impl<T: DeserializeOwned + Send> FromRequestParts<HttpServer> for PathParam<T> {
    type Rejection = ServiceError;

    async fn from_request_parts(
        parts: &mut Parts,
        server: &HttpServer,
    ) -> Result<PathParam<T>, ServiceError> {
        match Path::from_request_parts(parts, server).await {
            Ok(Path(value)) => Ok(PathParam(value)),
            Err(rejection) => Err(ServiceError::bad_arguments(rejection.body_text())),
        }
    }
}

impl FromRequestParts<HttpServer> for HttpServer {
    type Rejection = Infallible;

    async fn from_request_parts(
        _: &mut Parts,
        server: &HttpServer,
    ) -> Result<HttpServer, Infallible> {
        Ok(server.clone())
    }
}

/// Parses the query string with `parse`, which rejects parameters that the operation does not have.
pub(crate) fn parse_query<T>(
    uri: &Uri,
    parse: impl FnOnce(Vec<(String, String)>) -> Result<T, FieldError>,
) -> Result<T, ServiceError> {
    parse(parameters(uri)).map_err(|err| ServiceError::bad_request(format!("invalid query: {err}")))
}

/// Extracts the caller and the query parameters. For operations without parameters, `front` rejects
/// any query string.
pub(crate) struct QueryRequest<P> {
    pub(crate) server: HttpServer,
    pub(crate) caller: Caller,
    pub(crate) params: P,
}

impl<P: DeserializeOwned + Send> FromRequestParts<HttpServer> for QueryRequest<P> {
    type Rejection = ServiceError;

    async fn from_request_parts(
        parts: &mut Parts,
        server: &HttpServer,
    ) -> Result<QueryRequest<P>, ServiceError> {
        let params = parse_query(&parts.uri, fields::from_query)?;
        let caller = Caller::from_request_parts(parts, server).await?;
        Ok(QueryRequest { server: server.clone(), caller, params })
    }
}

/// Extracts the caller and the request body.
pub(crate) struct BodyRequest<B> {
    pub(crate) server: HttpServer,
    pub(crate) caller: Caller,
    pub(crate) body: B,
}

impl<B: DeserializeOwned> FromRequest<HttpServer> for BodyRequest<B> {
    type Rejection = ServiceError;

    async fn from_request(
        request: Request,
        server: &HttpServer,
    ) -> Result<BodyRequest<B>, ServiceError> {
        let (caller, body) = extract_caller_and_body(request, server).await?;
        Ok(BodyRequest { server: server.clone(), caller, body: deserialize_body(body)? })
    }
}

/// Extracts the caller and the body as JSON. This part does not depend on the body's type, so it is
/// kept out of the generic extractor and compiled only once.
async fn extract_caller_and_body(
    request: Request,
    server: &HttpServer,
) -> Result<(Caller, Value), ServiceError> {
    let (mut parts, body) = request.into_parts();
    let caller = Caller::from_request_parts(&mut parts, server).await?;
    Ok((caller, read_json_body(Request::from_parts(parts, body), server).await?))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct RemoveParams {
    /// The reason for the change, recorded in the audit log.
    pub(crate) reason: Option<String>,
}

/// The condition in `If-Match`, or `None` if the header is absent or `*`.
#[derive(Debug)]
pub(crate) struct IfMatch(pub(crate) Option<ExpectedTag>);

/// The ETag that a znode must have for a write to succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExpectedTag {
    pub(crate) version: i32,
    /// The rest of a [unique ETag](crate::http::answer::exact_etag).
    pub(crate) suffix: Option<u64>,
}

impl<S: Sync> FromRequestParts<S> for IfMatch {
    type Rejection = ServiceError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<IfMatch, ServiceError> {
        let text = header(&parts.headers, &header::IF_MATCH)?.filter(|text| *text != "*");
        let Some(text) = text else { return Ok(IfMatch(None)) };

        // A compressing proxy makes ETags weak, but the version inside is still exact.
        let tag = text.strip_prefix("W/").unwrap_or(text);
        let tag = tag.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(tag);
        let tag = without_content_codings(tag);

        // A unique ETag has a `-` and a suffix after the version. Skip the first character, because
        // the version may be negative.
        let (version, suffix) = match tag.get(1..).and_then(|rest| rest.find('-')) {
            Some(index) => (&tag[..=index], Some(&tag[index + 2..])),
            None => (tag, None),
        };

        let suffix = suffix.map(|suffix| u64::from_str_radix(suffix, 16)).transpose();
        let (Ok(version), Ok(suffix)) = (i32::from_str(version), suffix) else {
            let message = format!("If-Match is {text:?}: expected a version such as \"7\"");
            return Err(ServiceError::bad_arguments(message));
        };
        Ok(IfMatch(Some(ExpectedTag { version, suffix })))
    }
}

/// Removes the words that compressing proxies append to an ETag, as in `7-gzip` or `7--br`. The
/// suffix of a unique ETag is hexadecimal, and stays.
fn without_content_codings(mut tag: &str) -> &str {
    while let Some((rest, word)) = tag.rsplit_once('-')
        && word.bytes().all(|byte| byte.is_ascii_alphabetic())
        && !word.bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        tag = rest.trim_end_matches('-');
    }
    tag
}

impl IfMatch {
    /// Fails if the request has an `If-Match` version. Used by writes that cannot honour the
    /// precondition, and would otherwise overwrite data that the client meant to protect. `hint`
    /// tells the client what to do instead.
    pub(crate) fn ensure_absent(&self, hint: &str) -> Result<(), ServiceError> {
        if self.0.is_none() {
            return Ok(());
        }
        let message = format!("this request does not support If-Match: {hint}");
        Err(ServiceError::bad_arguments(message))
    }
}

/// The comma-separated ETags in `If-None-Match`, or `None` if the header is absent.
#[derive(Debug)]
pub(crate) struct IfNoneMatch(Option<String>);

impl IfNoneMatch {
    /// Returns whether the client already has the response with `tag`. Uses weak comparison (RFC
    /// 9110, 13.1.2), because a compressing proxy makes ETags weak.
    pub(crate) fn matches(&self, tag: &str) -> bool {
        let tags = self.0.as_deref().unwrap_or_default().split(',').map(str::trim);
        let mut tags = tags.map(|tag| tag.strip_prefix("W/").unwrap_or(tag));
        tags.any(|known| known == tag || known == "*")
    }

    pub(crate) fn is_present(&self) -> bool {
        self.0.is_some()
    }

    /// Like [`is_create_only`](Self::is_create_only), for the writes that have always ignored
    /// specific tags.
    pub(crate) fn has_wildcard(&self) -> bool {
        self.0.as_deref().is_some_and(|tags| tags.split(',').any(|tag| tag.trim() == "*"))
    }

    /// Returns whether the write is create-only (`If-None-Match: *`). Fails if the header lists
    /// specific tags, which writes do not support.
    pub(crate) fn is_create_only(&self) -> Result<bool, ServiceError> {
        match self.0.as_deref().map(str::trim) {
            None => Ok(false),
            Some("*") => Ok(true),
            Some(tags) => Err(ServiceError::bad_arguments(format!(
                "If-None-Match is {tags:?}: writes only support *"
            ))),
        }
    }
}

impl<S: Sync> FromRequestParts<S> for IfNoneMatch {
    type Rejection = ServiceError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<IfNoneMatch, ServiceError> {
        let mut lines = Vec::new();
        for value in parts.headers.get_all(header::IF_NONE_MATCH) {
            lines.push(value.to_str().map_err(|_| not_ascii(&header::IF_NONE_MATCH))?);
        }

        if lines.is_empty() {
            return Ok(IfNoneMatch(None));
        }
        Ok(IfNoneMatch(Some(lines.join(","))))
    }
}

/// The values of the `Accept` header. Extracting the whole `HeaderMap` instead would clone every
/// header.
#[derive(Debug)]
pub(crate) struct Accept(pub(crate) Vec<HeaderValue>);

impl<S: Sync> FromRequestParts<S> for Accept {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Accept, Infallible> {
        Ok(Accept(parts.headers.get_all(header::ACCEPT).iter().cloned().collect()))
    }
}

const LAST_EVENT_ID_PREFIX: &str = "lastEventId=";

/// Returns the query parameter `lastEventId`, until [`move_last_event_id`] has removed it.
pub(crate) fn last_event_id_parameter(uri: &Uri) -> Option<&str> {
    uri.query()?.split('&').find_map(|pair| pair.strip_prefix(LAST_EVENT_ID_PREFIX))
}

/// Turns the query parameter `lastEventId` of a read into the `Last-Event-ID` header. The polyfills
/// of `EventSource` resume in that way, and give up if the parameter is rejected.
pub(super) fn move_last_event_id(request: &mut Request) {
    let id = last_event_id_parameter(request.uri()).and_then(|id| HeaderValue::from_str(id).ok());
    let Some(id) = id.filter(|_| request.method().is_safe()) else { return };

    let pairs = request.uri().query().unwrap_or_default().split('&');
    let others: Vec<&str> = pairs.filter(|pair| !pair.starts_with(LAST_EVENT_ID_PREFIX)).collect();
    let target = format!("{}?{}", request.uri().path(), others.join("&"));
    *request.uri_mut() = Uri::try_from(target).expect("a part of a valid query is valid");
    request.headers_mut().entry(LAST_EVENT_ID).or_insert(id);
}

/// The `Last-Event-ID` header: the zxid of the last event that the client received before
/// reconnecting.
#[derive(Debug)]
pub(crate) struct LastEventId(pub(crate) Option<u64>);

impl FromRequestParts<HttpServer> for LastEventId {
    type Rejection = ServiceError;

    async fn from_request_parts(
        parts: &mut Parts,
        server: &HttpServer,
    ) -> Result<LastEventId, ServiceError> {
        let Some(text) = header(&parts.headers, &LAST_EVENT_ID)?.filter(|text| !text.is_empty())
        else {
            return Ok(LastEventId(None));
        };

        let position = Position::parse(text).ok_or_else(|| {
            ServiceError::bad_arguments(format!("Last-Event-ID is {text:?}: expected a zxid"))
        })?;
        Ok(LastEventId(position.resume_zxid(server.node())))
    }
}

pub(crate) fn header<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> Result<Option<&'a str>, ServiceError> {
    headers.get(name).map(|value| value.to_str().map_err(|_| not_ascii(name))).transpose()
}

fn not_ascii(name: &HeaderName) -> ServiceError {
    ServiceError::bad_arguments(format!(
        "the {name} header may only contain visible ASCII characters"
    ))
}

impl FromRequestParts<HttpServer> for Caller {
    type Rejection = ServiceError;

    async fn from_request_parts(
        parts: &mut Parts,
        server: &HttpServer,
    ) -> Result<Caller, ServiceError> {
        let identified = parts.extensions.get::<Identified>();
        let authority = identified.map_or(Ok(&[][..]), Identified::authority)?.to_vec();

        // Bind the idempotency key to this particular request.
        let key = header(&parts.headers, &IDEMPOTENCY_KEY)?;
        let key = key.map(|key| validate_idempotency_key(key, "Idempotency-Key")).transpose()?;
        let idempotency_key = key.map(|key| match parts.extensions.get() {
            Some(Fingerprint(fingerprint)) => format!("{key}{FINGERPRINT_SEPARATOR}{fingerprint}"),
            None => key,
        });

        let session = match header(&parts.headers, &SESSION)? {
            None => SessionId::NONE,
            Some(text) => authenticate_session(server.node(), text, "Roost-Session").await?,
        };
        if !session.is_none() {
            if server.node().access().is_session_blocked(session) {
                return Err(blocked_error());
            }
            server.node().access().record_client(session, &authority);
            if let Some(presence) = parts.extensions.get::<Presence>() {
                presence.record_request(session, server.node().now_micros());
            }
        }

        let reason = parts.headers.get(REASON).filter(|_| !parts.method.is_safe());
        let reason = reason.map(|reason| percent_decode(reason.as_bytes()).decode_utf8_lossy());
        let is_create_only = parts.extensions.get::<CreateOnly>().is_some();
        let caller = Caller { session, idempotency_key, is_create_only, ..Caller::new(authority) };
        let mut caller = caller.with_reason(reason.as_deref())?;

        guards::attach(server.node(), parts, &mut caller).await?;
        Ok(caller)
    }
}

/// Extracts the request body, unparsed, as znode data.
#[derive(Debug)]
pub(crate) struct RawData(pub(crate) Data);

impl FromRequest<HttpServer> for RawData {
    type Rejection = ServiceError;

    async fn from_request(request: Request, server: &HttpServer) -> Result<RawData, ServiceError> {
        let bytes =
            read_body(request, &server.0.bodies, "the data size in bytes", DATA_BYTES_MAX).await?;
        Ok(RawData(Data::new(&bytes)))
    }
}

/// Extracts the request body as JSON, or as a form if the content type says so.
#[derive(Debug)]
pub(crate) struct Json<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequest<HttpServer> for Json<T> {
    type Rejection = ServiceError;

    async fn from_request(request: Request, server: &HttpServer) -> Result<Json<T>, ServiceError> {
        deserialize_body(read_json_body(request, server).await?).map(Json)
    }
}

const FORM: &str = "application/x-www-form-urlencoded";

/// Returns the size limit for the body of a request to `path`. A restore must be able to bring back
/// the largest znode that a ZooKeeper client can write.
fn body_bytes_max(path: &str) -> usize {
    if path == "/v1/undo" { RESTORE_BODY_BYTES_MAX } else { BODY_BYTES_MAX }
}

async fn read_json_body(request: Request, server: &HttpServer) -> Result<Value, ServiceError> {
    let content_type = request
        .headers()
        .get(header::CONTENT_TYPE)
        .and_then(|content_type| content_type.to_str().ok());
    let is_form = content_type
        .is_some_and(|content_type| content_type.trim().to_ascii_lowercase().starts_with(FORM));

    let bytes_max = body_bytes_max(request.uri().path());
    let budget = request.extensions().get::<BodyBudget>().cloned();
    let bytes = read_body(request, &server.0.bodies, "the body size in bytes", bytes_max).await?;

    if let Some(budget) = &budget {
        budget.reserve_json(server.node(), &bytes).await?;
    }
    parse_body(&bytes, is_form)
}

pub(crate) fn deserialize_body<T: DeserializeOwned>(body: Value) -> Result<T, ServiceError> {
    fields::from_value(body).map_err(|err| ServiceError::bad_request(err.to_string()))
}

/// Parses a request body into a JSON value. curl labels JSON as a form by default, so a form that
/// looks like JSON is parsed as JSON.
pub(crate) fn parse_body(bytes: &[u8], is_form: bool) -> Result<Value, ServiceError> {
    let text = text::strip_bom(bytes)
        .ok_or_else(|| ServiceError::bad_request("the body is neither UTF-8 nor UTF-16"))?;
    let text = text.trim_ascii();

    // Recognize common mistakes by their first characters, to give a helpful error.
    let value = if text.is_empty() {
        Ok(Value::Object(Map::new()))
    } else if text.starts_with(b"--") {
        Err("multipart/form-data is not supported: send JSON, or a form as application/x-www-form-urlencoded (curl -d)".to_owned())
    } else if b"/#`'<@".contains(&text[0]) {
        let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
        Err(format!(
            "expected JSON or a form, got {}: remove any comments, Markdown code fences or \
                 surrounding quotes",
            fields::quoted(String::from_utf8_lossy(line).trim_end())
        ))
    } else if is_form && !b"{[\"".contains(&text[0]) {
        let text = std::str::from_utf8(text).map_err(|_| "not valid UTF-8".to_owned());
        text.and_then(syntax::parse_form)
    } else {
        syntax::parse_json(text)
    };

    value.map_err(|reason| ServiceError::bad_request(format!("invalid body: {reason}")))
}

/// Distinguishes requests that a client sends with the same idempotency key.
#[derive(Clone, Debug)]
pub(crate) struct Fingerprint(pub(crate) String);

/// Attaches the `Fingerprint` of a request that has an idempotency key: a hash of the method, path,
/// query and body.
pub(crate) async fn with_fingerprint(
    request: Request,
    server: &HttpServer,
) -> Result<Request, ServiceError> {
    let bytes_max = body_bytes_max(request.uri().path());
    let (mut parts, body) = request.into_parts();
    // The handler charges the memory budget when it reads the body again.
    let mut request = Request::new(body);
    request.extensions_mut().insert(BodyBudget::new(parts.extensions.get()));
    let bytes = read_body(request, &server.0.bodies, "the body size in bytes", bytes_max).await?;

    let mut hash = Sha256::new();
    // Leave out the host, because a client may retry its request on another node.
    let target = parts.uri.path_and_query().map_or("/", |target| target.as_str());
    hash.update(format!("{} {target}\n", parts.method));
    hash.update(&bytes);
    let fingerprint = hash.finalize().iter().take(8).map(|byte| format!("{byte:02x}")).collect();

    parts.extensions.insert(Fingerprint(fingerprint));
    Ok(Request::from_parts(parts, Body::from(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse<T: DeserializeOwned>(bytes: &[u8], is_form: bool) -> Result<T, ServiceError> {
        deserialize_body(parse_body(bytes, is_form)?)
    }

    async fn extract<T: FromRequestParts<(), Rejection = ServiceError>>(
        request: axum::http::request::Builder,
    ) -> Result<T, ServiceError> {
        let (mut parts, ()) = request.body(()).unwrap().into_parts();
        T::from_request_parts(&mut parts, &()).await
    }

    fn get(uri: &str) -> axum::http::request::Builder {
        axum::http::Request::builder().uri(uri)
    }

    #[tokio::test]
    async fn the_rest_of_the_url_is_a_znode_path_percent_decoded() {
        for (uri, path) in [
            ("/v1/znodes/", "/"),
            ("/v1/znodes/services/web", "/services/web"),
            ("/v1/children/a%20b/%C3%A9", "/a b/é"),
            ("/v1/acl/a%2Fb", "/a/b"),
            ("/v1/locks//locks/a", "/locks/a"),
            ("/v1/znodes/%2Fa%2Fb", "/a/b"),
            ("/v1/children//", "/"),
        ] {
            assert_eq!(extract::<ZnodeParam>(get(uri)).await.unwrap().0.as_str(), path);
        }

        for uri in [
            "/v1/znodes/a/",
            "/v1/znodes/a//b",
            "/v1/znodes///a",
            "/v1/znodes/a/..",
            "/v1/znodes/%FF",
            "/v1/znodes/%00",
        ] {
            let err = extract::<ZnodeParam>(get(uri)).await.unwrap_err();
            assert_eq!((err.parts().0, err.parts().1.code), (400, "bad_arguments"), "{uri}");
        }

        assert_eq!(
            path_after_collection(&Uri::from_static("/v1/znodes/tasks/")).unwrap(),
            "/tasks/"
        );
    }

    #[test]
    fn an_unknown_query_parameter_is_named_in_the_error() {
        #[derive(Debug, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Wanted {
            limit: Option<usize>,
        }
        let read = |uri: &str| parse_query(&uri.parse().unwrap(), fields::from_query::<Wanted>);
        assert_eq!(read("/x?limit=3").unwrap().limit, Some(3));

        for (uri, word) in
            [("/x?limt=3", "limt"), ("/x?limit=many", "limit"), ("/x?limit=1&limit=2", "limit")]
        {
            let (status, body) = read(uri).unwrap_err().parts();
            assert_eq!((status, body.code), (400, "bad_request"));
            assert!(body.message.contains(word), "{}", body.message);
        }
    }

    #[tokio::test]
    async fn if_match_takes_a_version_and_rejects_anything_else() {
        for (value, version) in [
            ("\"7\"", Some(7)),
            ("W/\"7\"", Some(7)),
            ("7", Some(7)),
            ("\"-3\"", Some(-3)),
            ("\"7-1a2b\"", Some(7)),
            ("\"-3-1a2b\"", Some(-3)),
            ("*", None),
        ] {
            let if_match = extract::<IfMatch>(get("/x").header("if-match", value)).await.unwrap();
            assert_eq!(if_match.0.map(|tag| tag.version), version, "{value}");
        }

        assert_eq!(extract::<IfMatch>(get("/x")).await.unwrap().0, None);
        for value in ["\"x\"", "W/", "\"7", "", "99999999999", "7-", "7-1x", "-gzip"] {
            let err = extract::<IfMatch>(get("/x").header("if-match", value)).await.unwrap_err();
            assert_eq!(err.parts().1.code, "bad_arguments", "{value}");
        }
    }

    #[tokio::test]
    async fn if_match_ignores_the_content_coding_that_a_proxy_has_appended() {
        for (value, version, suffix) in [
            (r#""0-gzip""#, 0, None),
            (r#""-3-zstd""#, -3, None),
            (r#"W/"7--gzip""#, 7, None),
            (r#""7-1a2b-br""#, 7, Some(0x1a2b)),
            (r#""7-abcd-deflate""#, 7, Some(0xabcd)),
        ] {
            let if_match = extract::<IfMatch>(get("/x").header("if-match", value)).await.unwrap();
            assert_eq!(if_match.0, Some(ExpectedTag { version, suffix }), "{value}");
        }
    }

    #[tokio::test]
    async fn if_none_match_compares_weakly_and_makes_writes_create_only() {
        let header = |value: &str| get("/x").header("if-none-match", value);
        for (value, expected) in [
            (r#""a""#, true),
            (r#"W/"a""#, true),
            (r#""b", W/"a""#, true),
            ("*", true),
            (r#""b""#, false),
            ("a", false),
        ] {
            let tags = extract::<IfNoneMatch>(header(value)).await.unwrap();
            assert_eq!(tags.matches(r#""a""#), expected, "{value}");
        }

        let two = header(r#""b""#).header("if-none-match", r#""a""#);
        assert!(extract::<IfNoneMatch>(two).await.unwrap().matches(r#""a""#));

        let none = extract::<IfNoneMatch>(get("/x")).await.unwrap();
        assert!(!none.matches(r#""a""#) && !none.is_create_only().unwrap());

        assert!(extract::<IfNoneMatch>(header("*")).await.unwrap().is_create_only().unwrap());
        let tag = extract::<IfNoneMatch>(header(r#""7""#)).await.unwrap();
        assert_eq!(tag.is_create_only().unwrap_err().parts().1.code, "bad_arguments");
    }

    #[test]
    fn malformed_json_error_has_the_position() {
        let err = parse::<Vec<u8>>(b"[1,\n x]", false).unwrap_err();
        assert_eq!(err.parts().1.code, "bad_request");
        assert!(err.parts().1.message.contains("line 2 column 2"), "{}", err.parts().1.message);
    }

    #[test]
    fn bodies_are_parsed_in_all_common_encodings() {
        type Fields = std::collections::BTreeMap<String, String>;
        let utf16 = |unit: fn(u16) -> [u8; 2]| {
            "\u{feff}{\"a\":\"é\"}".encode_utf16().flat_map(unit).collect::<Vec<u8>>()
        };

        for (body, is_form) in [
            ("{\"a\":\"é\"}".into(), false),
            ("\u{feff}{\"a\":\"é\"}".into(), false),
            (" {\"a\":\"é\"}\r\n".into(), true),
            (utf16(u16::to_le_bytes), false),
            (utf16(u16::to_be_bytes), false),
            ("a=%C3%A9".into(), true),
        ] {
            let fields: Fields = parse(&body, is_form).unwrap();
            assert_eq!(fields["a"], "é", "{body:?}");
        }

        assert!(parse::<Fields>(b"", true).unwrap().is_empty());
        for invalid in [&b"a=b"[..], b"\xff\xfe\x00\xd8", b"{\"a\":\"\xe9\"}"] {
            assert_eq!(parse::<Fields>(invalid, false).unwrap_err().parts().1.code, "bad_request");
        }

        for prefix in ["// web", "# web", "/* web */", "```json", "'"] {
            for is_form in [false, true] {
                let body = format!("{prefix}\r\n{{\"a\":\"b\"}}");
                let message = parse::<Fields>(body.as_bytes(), is_form).unwrap_err().into_message();
                let expected = format!("expected JSON or a form, got \"{prefix}\": remove");
                assert!(message.contains(&expected), "{message}");
            }
        }

        let multipart = b"--x\r\nContent-Disposition: form-data; name=\"a\"\r\n\r\nb\r\n--x--\r\n";
        let message = parse::<Fields>(multipart, false).unwrap_err().into_message();
        assert!(message.contains("curl -d"), "{message}");
    }
}
