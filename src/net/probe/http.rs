//! HTTP health checks that send the same requests as a Consul agent. This matters because
//! applications and their web servers route by host and headers.
//!
//! See Consul's `agent/checks/check.go`, and Go's `net/http`, which adds some headers and follows
//! redirects.

use std::error::Error;
use std::io::Read;

use flate2::read::GzDecoder;
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    ACCEPT, ACCEPT_ENCODING, CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, HOST, HeaderName,
    HeaderValue, LOCATION, REFERER, TRAILER, TRANSFER_ENCODING, USER_AGENT,
};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use tokio::net::TcpStream;
use url::Url;

use super::exchange::{Body, HttpConnection, full_body, read_prefix};
use super::prober::{ProbeOutcome, Probed};
use super::secure::{ProbeTls, TrustStore};
use super::{ProbeFailure, host_of, request_target, to_ascii_authority};
use crate::tls::Duplex;

const REDIRECTS_MAX: usize = 10;
/// The maximum number of bytes read from the body of an error response.
const RESPONSE_BYTES_MAX: usize = 4 << 10;
/// Headers that are derived from the connection and the body, and not copied from the check
/// definition.
const RESERVED_HEADERS: [HeaderName; 4] = [HOST, CONTENT_LENGTH, TRANSFER_ENCODING, TRAILER];

/// The request of an HTTP check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpRequest {
    /// The URL that the client registered, without credentials. The probe connects to the address
    /// of its target, but sends this URL's host in the request.
    pub url: String,
    /// The HTTP method. Empty means GET.
    pub method: String,
    /// Additional request headers.
    pub headers: Vec<(String, String)>,
    /// The request body.
    pub body: String,
    /// Whether to follow redirects. They must stay on the same host.
    pub follows: bool,
}

/// One request of a check: either the initial request or one that follows a redirect.
struct Call {
    method: Method,
    url: Url,
    /// The value of the `Host` header, as the client wrote it.
    host: String,
    headers: HeaderMap,
    body: Bytes,
}

impl HttpRequest {
    /// Sends the request over `socket`, using TLS if `tls` is set. Each redirect is followed over a
    /// new connection.
    pub(super) async fn send(
        &self,
        socket: TcpStream,
        tls: Option<ProbeTls>,
        trust: &TrustStore,
    ) -> Result<Probed, ProbeFailure> {
        let from_error = |err: &(dyn Error + 'static)| ProbeFailure::from_error(&self.url, err);
        let from_reason = |reason: String| ProbeFailure::new(&self.url, &reason);
        let mut addr = socket.peer_addr().map_err(|err| from_error(&err))?;
        let mut call = self.initial_call().map_err(from_reason)?;
        let mut socket = socket;
        let mut secure = tls.clone();

        for _ in 0..=REDIRECTS_MAX {
            let stream: Box<dyn Duplex> = match &secure {
                None => Box::new(socket),
                Some(secure) => {
                    let connector = trust.connector(secure).await.map_err(from_reason)?;
                    let stream = connector.handshake(socket, &secure.server).await;
                    stream.map_err(|err| from_reason(err.to_string()))?
                }
            };

            let connection = HttpConnection::open(stream, false).await;
            let mut connection = connection.map_err(|err| from_error(&err))?;
            let response = connection.send(call.request()).await.map_err(|err| from_error(&err))?;

            let next = if self.follows { call.follow_redirect(&response) } else { None };
            let Some(next) = next else {
                return Ok(self.evaluate_response(&call.method, response).await);
            };
            let next = next.map_err(from_reason)?;

            // Reconnect to the same IP address. A redirect can only change the port and scheme.
            let port = next.url.port_or_known_default();
            if port != call.url.port_or_known_default() {
                addr.set_port(port.unwrap_or_default());
            }
            let accepts_any = tls.as_ref().is_some_and(|tls| tls.accepts_any);
            let server = format!("{}:{}", next.url.host_str().unwrap_or_default(), addr.port());
            secure = (next.url.scheme() == "https").then_some(ProbeTls { server, accepts_any });
            socket = TcpStream::connect(addr).await.map_err(|err| from_error(&err))?;
            call = next;
        }
        Err(from_reason(format!("stopped after {REDIRECTS_MAX} redirects")))
    }

    /// Builds the initial request.
    fn initial_call(&self) -> Result<Call, String> {
        let url = Url::parse(&self.url).map_err(|err| err.to_string())?;
        let method = if self.method.is_empty() { "GET" } else { &self.method };
        let method = Method::from_bytes(method.as_bytes()).map_err(|err| err.to_string())?;

        let mut host = to_ascii_authority(host_of(&self.url));
        let mut headers = HeaderMap::new();
        for (name, value) in &self.headers {
            let name = HeaderName::from_bytes(name.as_bytes()).map_err(|err| err.to_string())?;
            let bytes = HeaderValue::from_bytes(value.as_bytes()).map_err(|err| err.to_string())?;
            if name == HOST {
                host.clone_from(value);
            }
            headers.append(name, bytes);
        }

        let defaults = [(USER_AGENT, "Consul Health Check"), (ACCEPT, "text/plain, text/*, */*")];
        for (name, value) in defaults {
            headers.entry(name).or_insert(HeaderValue::from_static(value));
        }
        for name in RESERVED_HEADERS {
            headers.remove(name);
        }

        Ok(Call { method, url, host, headers, body: Bytes::from(self.body.clone()) })
    }

    /// Maps `response` to a probe outcome. Unless the check passed, the output includes the
    /// response body.
    async fn evaluate_response(&self, method: &Method, response: Response<Incoming>) -> Probed {
        let status = response.status();
        if status.is_success() {
            return (ProbeOutcome::Answers, String::new());
        }

        let output = read_output(response).await;
        let outcome = match status {
            StatusCode::TOO_MANY_REQUESTS => ProbeOutcome::Warns,
            _ => ProbeOutcome::Silent,
        };
        (outcome, format!("HTTP {method} {}: {status} Output: {output}", self.url))
    }
}

impl Call {
    fn request(&self) -> Request<Body> {
        let mut request = Request::new(full_body(self.body.clone()));
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = request_target(&self.url).parse().unwrap_or_default();
        *request.headers_mut() = self.all_headers();
        request
    }

    /// Returns all request headers, in the order in which Go writes them.
    fn all_headers(&self) -> HeaderMap {
        let mut all = HeaderMap::new();
        let host = HeaderValue::from_str(&self.host);
        all.insert(HOST, host.unwrap_or(HeaderValue::from_static("")));
        all.extend(self.headers.get(USER_AGENT).map(|value| (USER_AGENT, value.clone())));
        let has_length = [Method::POST, Method::PUT, Method::PATCH].contains(&self.method);
        if has_length || !self.body.is_empty() {
            all.insert(CONTENT_LENGTH, HeaderValue::from(self.body.len()));
        }

        let mut others: Vec<(&HeaderName, &HeaderValue)> = self.headers.iter().collect();
        others.retain(|(name, _)| **name != USER_AGENT);
        others.sort_by_key(|(name, _)| name.as_str());
        for (name, value) in others {
            all.append(name.clone(), value.clone());
        }

        if self.method != Method::HEAD && !self.headers.contains_key(ACCEPT_ENCODING) {
            all.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        all.insert(CONNECTION, HeaderValue::from_static("close"));
        all
    }

    /// Returns the request that follows `response`, if it is a redirect. Fails if the redirect
    /// leads to another host, which the registry must not contact.
    fn follow_redirect(&self, response: &Response<Incoming>) -> Option<Result<Call, String>> {
        let keeps_method = match response.status().as_u16() {
            301..=303 => matches!(self.method, Method::GET | Method::HEAD),
            307 | 308 => true,
            _ => return None,
        };

        let location = response.headers().get(LOCATION)?.to_str().ok()?;
        let url = match self.url.join(location) {
            Ok(url) if url.host_str() == self.url.host_str() => url,
            Ok(url) => return Some(Err(format!("it redirects to another host: {url}"))),
            Err(err) => return Some(Err(format!("it redirects to {location:?}: {err}"))),
        };

        let is_absolute = location.contains("://");
        let host = if is_absolute { host_of(location) } else { &self.host }.to_owned();
        let mut headers = self.headers.clone();
        if let Ok(from) = HeaderValue::from_str(self.url.as_str()) {
            headers.insert(REFERER, from);
        }

        let (method, body) = if keeps_method {
            (self.method.clone(), self.body.clone())
        } else {
            (Method::GET, Bytes::new())
        };
        Some(Ok(Call { method, url, host, headers, body }))
    }
}

/// Reads the start of the response body as text, decompressing it if necessary.
async fn read_output(response: Response<Incoming>) -> String {
    let is_gzip =
        response.headers().get(CONTENT_ENCODING).is_some_and(|encoding| encoding == "gzip");
    let mut bytes = read_prefix(response.into_body(), RESPONSE_BYTES_MAX).await;
    if is_gzip {
        let mut decoded = Vec::new();
        // The input may be truncated, so ignore errors and use whatever was decoded.
        let _ =
            GzDecoder::new(&bytes[..]).take(RESPONSE_BYTES_MAX as u64).read_to_end(&mut decoded);
        bytes = decoded;
    }

    bytes.truncate(RESPONSE_BYTES_MAX);
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use roost_core::identity::Network;

    use super::*;
    use crate::probe::{NetProber, Probe, ProbeTarget, Prober};
    use crate::testing::ReservedPort;

    /// Probes a server that sends `responses`, one per connection. Returns the probe result and the
    /// requests that the server received.
    async fn send(request: HttpRequest, responses: &[&str]) -> (Probed, Vec<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let responses: Vec<String> =
            responses.iter().map(|response| (*response).to_owned()).collect();
        let server = tokio::spawn(async move {
            let mut requests = Vec::new();
            for response in responses {
                let (mut stream, _) = listener.accept().await.unwrap();
                let is_complete = |text: &str| {
                    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((text, ""));
                    head != text && (body.len() == 4 || !head.contains("Content-Length: 4"))
                };
                let mut received = String::new();
                while !is_complete(&received) {
                    let mut chunk = [0; 1024];
                    let count = stream.read(&mut chunk).await.unwrap();
                    received.push_str(std::str::from_utf8(&chunk[..count]).unwrap());
                }
                stream.write_all(response.as_bytes()).await.unwrap();
                requests.push(received);
            }
            requests
        });

        let prober =
            NetProber::new(vec![Network::parse("127.0.0.0/8").unwrap()], false, None).unwrap();
        let probe = Probe::Http { url: format!("http://{addr}/") };
        let within = Duration::from_secs(20);
        let target = ProbeTarget { at: addr, probe, http: Some(request), tls: None, within };
        (prober.probe(target).await, server.await.unwrap())
    }

    fn get(url: &str) -> HttpRequest {
        let (method, headers, body) = Default::default();
        HttpRequest { url: url.to_owned(), method, headers, body, follows: true }
    }

    const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

    #[tokio::test]
    async fn request_matches_that_of_a_consul_agent() {
        let (probed, received) = send(get("http://localhost:8080/health?full=1"), &[OK]).await;
        assert_eq!(probed, (ProbeOutcome::Answers, String::new()));
        assert_eq!(
            received[0],
            "GET /health?full=1 HTTP/1.1\r\nHost: localhost:8080\r\nUser-Agent: Consul Health Check\r\n\
             Accept: text/plain, text/*, */*\r\nAccept-Encoding: gzip\r\nConnection: close\r\n\r\n"
        );

        let headers =
            [("X-Token", "a"), ("Host", "shop.example"), ("accept", "*/*"), ("X-Token", "b")];
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        let post = HttpRequest {
            method: "POST".to_owned(),
            headers,
            body: "ping".to_owned(),
            ..get("http://localhost")
        };
        let (_, received) = send(post, &[OK]).await;
        assert_eq!(
            received[0],
            "POST / HTTP/1.1\r\nHost: shop.example\r\nUser-Agent: Consul Health Check\r\nContent-Length: 4\r\n\
             Accept: */*\r\nX-Token: a\r\nX-Token: b\r\nAccept-Encoding: gzip\r\nConnection: close\r\n\r\nping"
        );
    }

    #[tokio::test]
    async fn status_is_interpreted_like_a_consul_agent() {
        let url = "http://localhost:8080/health";
        for (response, outcome, output) in [
            ("204 No Content", ProbeOutcome::Answers, ""),
            (
                "429 Too Many Requests",
                ProbeOutcome::Warns,
                "HTTP GET http://localhost:8080/health: 429 Too Many Requests Output: slow",
            ),
            (
                "503 Service Unavailable",
                ProbeOutcome::Silent,
                "HTTP GET http://localhost:8080/health: 503 Service Unavailable Output: slow",
            ),
        ] {
            let body = if outcome == ProbeOutcome::Answers { "" } else { "slow" };
            let length = body.len();
            let response = format!("HTTP/1.1 {response}\r\nContent-Length: {length}\r\n\r\n{body}");
            assert_eq!(send(get(url), &[&response]).await.0, (outcome, output.to_owned()));
        }
    }

    #[tokio::test]
    async fn a_redirect_is_followed_within_the_host() {
        let redirect_to = |location: &str| {
            format!("HTTP/1.1 301 Moved\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n")
        };
        let (probed, received) =
            send(get("http://localhost/a?b"), &[&redirect_to("/a/"), OK]).await;
        assert_eq!(probed.0, ProbeOutcome::Answers, "{probed:?}");
        assert!(received[1].starts_with("GET /a/ HTTP/1.1\r\nHost: localhost\r\n"), "{received:?}");
        assert!(received[1].contains("\r\nReferer: http://localhost/a?b\r\n"), "{received:?}");

        let closed = ReservedPort::reserve();
        let port = closed.addr().port();
        let (probed, _) =
            send(get("http://localhost/a"), &[&redirect_to("http://elsewhere.example/")]).await;
        assert!(
            probed.0 == ProbeOutcome::Silent && probed.1.contains("another host"),
            "{probed:?}"
        );

        let (probed, _) =
            send(get("http://localhost/a"), &[&redirect_to(&format!("http://localhost:{port}/b"))])
                .await;
        assert_eq!(probed.0, ProbeOutcome::Silent, "nothing is listening there: {probed:?}");

        let no_redirects = HttpRequest { follows: false, ..get("http://localhost/a") };
        let (probed, _) = send(no_redirects, &[&redirect_to("/b")]).await;
        assert!(probed.1.contains("301"), "{probed:?}");
    }
}
