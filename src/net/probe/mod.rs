//! Network health probes: TCP connect, HTTP GET, and the gRPC health service.
//!
//! A [`Probe`] describes one check. The CLI and the SDK run probes directly, while a node goes
//! through a [`Prober`], which tests can replace. A node probes addresses that clients have
//! registered, so it only connects to the networks that the configuration allows. A probe by
//! [`NetProber`] never resolves a name: the node does that first, and checks the addresses.
//! Only a node's probes can use TLS. An [`HttpRequest`] is the request of a
//! Consul HTTP check.
//!
//! [`NodeFinder`] identifies the node behind an address, before that address is published to
//! clients.
//!
//! This module does not decide when to probe or what to do with the result.

mod exchange;
#[cfg(feature = "server")]
mod http;
#[cfg(feature = "server")]
mod names;
#[cfg(feature = "server")]
mod node_finder;
#[cfg(feature = "server")]
mod prober;
#[cfg(feature = "server")]
mod secure;

use std::error::Error;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::Request;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, TE};
use percent_encoding::percent_decode_str;
use url::{Position, Url};

use crate::dial;
use crate::tls::Duplex;
use exchange::read_prefix;

pub use exchange::{Body, HttpConnection, full_body};
#[cfg(feature = "server")]
pub use http::HttpRequest;
#[cfg(feature = "server")]
pub use names::HostLookup;
#[cfg(feature = "server")]
pub use node_finder::{FoundNode, NetNodeFinder, NodeFinder};
#[cfg(feature = "server")]
pub use prober::{NetProber, ProbeOutcome, ProbeTarget, Probed, Prober};
#[cfg(feature = "server")]
pub use secure::ProbeTls;

/// A health check, written as a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// `tcp://host:port`: passes if the port accepts a connection.
    Tcp {
        /// The `host:port` to connect to.
        addr: String,
    },
    /// `http://host:port/path`: passes if a GET request returns 2xx.
    Http {
        /// The URL to request.
        url: String,
    },
    /// `grpc://host:port/service`: passes if the gRPC health service reports `SERVING`.
    Grpc {
        /// The `host:port` to connect to.
        addr: String,
        /// The service to check. Empty to check the whole server.
        service: String,
    },
}

/// The reason why a probe failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeFailure {
    /// A human-readable description, which includes the probe.
    pub why: String,
    /// The OS error code, if the failure was an OS error.
    pub code: Option<i32>,
}

impl fmt::Display for ProbeFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl ProbeFailure {
    fn from_error(probe: &dyn fmt::Display, err: &(dyn Error + 'static)) -> ProbeFailure {
        let cause = root_cause(err);
        let code = cause.downcast_ref::<io::Error>().and_then(io::Error::raw_os_error);
        ProbeFailure { code, ..ProbeFailure::new(probe, &cause) }
    }

    fn new(probe: &dyn fmt::Display, reason: &dyn fmt::Display) -> ProbeFailure {
        ProbeFailure {
            why: format!("{}: {reason}", strip_credentials(&probe.to_string())),
            code: None,
        }
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Probe::Tcp { addr } => write!(f, "tcp://{addr}"),
            Probe::Http { url } => f.write_str(url),
            Probe::Grpc { addr, service } => write!(f, "grpc://{addr}/{service}"),
        }
    }
}

impl FromStr for Probe {
    type Err = String;

    fn from_str(text: &str) -> Result<Probe, String> {
        let invalid = || {
            let forms = "tcp://host:port, http://host:port/path or grpc://host:port[/service]";
            format!("{text:?} is not a valid health check: expected {forms}")
        };

        let (scheme, rest) = text.split_once("://").ok_or_else(invalid)?;
        let (addr, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_http = scheme == "http";
        let (host, port) = split_port(if is_http { host_of(text) } else { addr });
        let port = port.or(is_http.then_some("80")).and_then(|port| port.parse::<u16>().ok());
        if host.is_empty() || port.is_none_or(|port| port == 0) {
            return Err(invalid());
        }

        let addr = addr.to_owned();
        match scheme {
            "tcp" if path.is_empty() => Ok(Probe::Tcp { addr }),
            "http" => Ok(Probe::Http { url: text.to_owned() }),
            "grpc" => Ok(Probe::Grpc { addr, service: path.to_owned() }),
            _ => Err(invalid()),
        }
    }
}

impl Probe {
    /// Returns the address that the probe connects to, or `None` if it uses a host name instead of
    /// an IP address.
    pub fn address(&self) -> Option<SocketAddr> {
        self.server().parse().ok()
    }

    /// Returns the host and port as written. An HTTP URL may omit the port.
    pub fn server(&self) -> &str {
        match self {
            Probe::Tcp { addr } | Probe::Grpc { addr, .. } => addr,
            Probe::Http { url } => host_of(url),
        }
    }

    /// Runs the probe once. There is no timeout, so the caller must apply one.
    pub async fn run(&self) -> Result<(), ProbeFailure> {
        let server = to_ascii_authority(self.server());
        let has_port = split_port(&server).1.is_some();
        let addr = if has_port { server.clone() } else { format!("{server}:80") };
        let socket =
            dial::connect(addr).await.map_err(|err| ProbeFailure::from_error(self, &err))?;
        self.run_over(Box::new(socket), "http", &server).await
    }

    /// Runs the probe over `stream`, an open connection to `server`.
    async fn run_over(
        &self,
        stream: Box<dyn Duplex>,
        scheme: &str,
        server: &str,
    ) -> Result<(), ProbeFailure> {
        let to_failure = |err: &(dyn Error + 'static)| ProbeFailure::from_error(self, err);
        let (request, body) = match self {
            Probe::Tcp { .. } => return Ok(()),
            Probe::Http { url } => {
                let authorization = authorization_from_url(url);
                let url = Url::parse(url).map_err(|err| to_failure(&err))?;
                let mut request = Request::get(request_target(&url)).header(HOST, server);
                if let Some(authorization) = authorization {
                    request = request.header(AUTHORIZATION, authorization);
                }
                (request, Vec::new())
            }
            Probe::Grpc { service, .. } => {
                let request = Request::post(format!("{scheme}://{server}{GRPC_HEALTH_PATH}"));
                let request = request.header(CONTENT_TYPE, "application/grpc");
                (request.header(TE, "trailers"), health_request(service))
            }
        };
        let request = request.body(full_body(body)).map_err(|err| to_failure(&err))?;

        let is_grpc = matches!(self, Probe::Grpc { .. });
        let connection = HttpConnection::open(stream, is_grpc).await;
        let mut connection = connection.map_err(|err| to_failure(&err))?;
        let response = connection.send(request).await.map_err(|err| to_failure(&err))?;

        if !is_grpc {
            return match response.status() {
                status if status.is_success() => Ok(()),
                status => Err(ProbeFailure::new(self, &status)),
            };
        }

        // A call that fails without a message carries its status in the headers instead of the
        // trailers.
        if let Some(code) = response.headers().get("grpc-status").filter(|code| *code != "0") {
            let reason = format!("gRPC status {}", code.to_str().unwrap_or("?"));
            return Err(ProbeFailure::new(self, &reason));
        }
        if is_serving(&read_prefix(response.into_body(), SERVING_BYTES).await) {
            Ok(())
        } else {
            Err(ProbeFailure::new(self, &"the health service does not report SERVING"))
        }
    }
}

/// Returns the host and port of `url`, exactly as written.
fn host_of(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    authority.rsplit_once('@').map_or(authority, |(_, host)| host)
}

/// Splits `server` into host and port. The host may be an IPv6 address in brackets.
fn split_port(server: &str) -> (&str, Option<&str>) {
    match server.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (server, None),
    }
}

/// Converts `server` (`host:port`) to the ASCII form that DNS and HTTP require. This affects
/// internationalized names such as `bücher.example`.
fn to_ascii_authority(server: &str) -> String {
    match Url::parse(&format!("http://{server}")) {
        Ok(url) if !server.is_ascii() => url[Position::BeforeHost..Position::AfterPort].to_owned(),
        _ => server.to_owned(),
    }
}

/// Returns `url` with its credentials removed, for use in messages.
pub fn strip_credentials(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |index| index + 3));
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let host_start = rest[..end].rfind('@').map_or(0, |index| index + 1);
    format!("{scheme}{}", &rest[host_start..])
}

/// Returns the `Authorization` header value for the credentials in a URL such as
/// `http://NAME:PASSWORD@host:port`.
pub fn authorization_from_url(url: &str) -> Option<String> {
    let url = Url::parse(url).ok()?;
    let credentials = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    let credentials: Vec<u8> = percent_decode_str(&credentials).collect();
    (credentials != b":").then(|| format!("Basic {}", BASE64_STANDARD.encode(credentials)))
}

/// Returns the path and query of `url`.
fn request_target(url: &Url) -> &str {
    &url[Position::BeforePath..Position::AfterQuery]
}

/// Describes the root cause of `err`. The outer errors would only repeat the URL.
pub fn describe(err: &(dyn Error + 'static)) -> String {
    root_cause(err).to_string()
}

fn root_cause<'a>(err: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    let mut cause = err;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause
}

/// The path of `grpc.health.v1.Health/Check`. Its messages are small enough to encode and decode by
/// hand.
const GRPC_HEALTH_PATH: &str = "/grpc.health.v1.Health/Check";

/// Encodes a gRPC frame that contains a `HealthCheckRequest` for `service`.
fn health_request(service: &str) -> Vec<u8> {
    let mut message = Vec::new();
    if !service.is_empty() {
        // Field 1, length-delimited. The length is a varint.
        message.push(0x0A);
        let mut length = service.len();
        while length >= 0x80 {
            message.push((length as u8 & 0x7F) | 0x80);
            length >>= 7;
        }
        message.push(length as u8);
        message.extend_from_slice(service.as_bytes());
    }

    // The frame header: a flag for "not compressed", then the length.
    let mut frame = vec![0];
    frame.extend_from_slice(&(message.len() as u32).to_be_bytes());
    frame.extend_from_slice(&message);
    frame
}

/// The number of frame bytes needed to evaluate a `HealthCheckResponse`.
const SERVING_BYTES: usize = 7;

/// Returns whether `body` is a `HealthCheckResponse` frame whose status (field 1) is `SERVING` (1).
fn is_serving(body: &[u8]) -> bool {
    body.len() >= SERVING_BYTES && body[0] == 0 && body[5..].starts_with(&[0x08, 0x01])
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::{
        Probe, ProbeFailure, authorization_from_url, health_request, is_serving, strip_credentials,
        to_ascii_authority,
    };

    #[test]
    fn url_credentials_are_extracted_and_stripped() {
        for (url, authorization, shown) in [
            ("http://ann:p%41@a:1", Some("Basic YW5uOnBB"), "http://a:1"),
            ("https://a:1", None, "https://a:1"),
            ("http://a:1/b@c", None, "http://a:1/b@c"),
        ] {
            assert_eq!(authorization_from_url(url).as_deref(), authorization, "{url}");
            assert_eq!(strip_credentials(url), shown);
        }
    }

    #[test]
    fn names_are_looked_up_in_ascii() {
        assert_eq!(to_ascii_authority("bücher.example:8080"), "xn--bcher-kva.example:8080");
        for same in ["App.web.1:80", "[::1]", "10.0.0.7:80"] {
            assert_eq!(to_ascii_authority(same), same);
        }
    }

    #[tokio::test]
    async fn http_probe_sends_the_credentials_in_its_url() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            String::from_utf8(request).unwrap()
        });

        let probe: Probe = format!("http://ann:p%41@{addr}/health").parse().unwrap();
        assert_eq!(probe.run().await, Ok(()));
        let expected = format!("Host: {addr}\r\nAuthorization: Basic YW5uOnBB\r\n");
        assert!(server.await.unwrap().contains(&expected));

        let failure = ProbeFailure::new(&probe, &"broken");
        assert_eq!(failure.why, format!("http://{addr}/health: broken"));
    }

    #[test]
    fn probe_url_needs_a_known_scheme_and_an_address() {
        for good in [
            "tcp://a:1",
            "tcp://[::1]:80",
            "http://a/health",
            "http://[::1]/",
            "http://ann:secret@a/",
            "http://a:8080/",
            "grpc://a:1/",
            "grpc://a:1/x.Y",
        ] {
            assert_eq!(good.parse::<Probe>().unwrap().to_string(), good);
        }

        for bad in [
            "",
            "a:1",
            "tcp://a",
            "tcp://:1",
            "tcp://a:0",
            "tcp://a:1/x",
            "https://a",
            "udp://a:1",
            "grpc://a",
        ] {
            assert!(bad.parse::<Probe>().is_err(), "{bad}");
        }
    }

    #[test]
    fn health_messages_match_the_grpc_encoding() {
        assert_eq!(health_request(""), [0, 0, 0, 0, 0]);
        assert_eq!(health_request("ab"), [0, 0, 0, 0, 4, 0x0A, 2, b'a', b'b']);
        assert_eq!(health_request(&"s".repeat(300))[..8], [0, 0, 0, 1, 47, 0x0A, 0xAC, 0x02]);

        assert!(is_serving(&[0, 0, 0, 0, 2, 0x08, 0x01]));
        for body in
            [&[][..], &[0, 0, 0, 0, 0], &[0, 0, 0, 0, 2, 0x08, 0x02], &[1, 0, 0, 0, 2, 0x08, 0x01]]
        {
            assert!(!is_serving(body));
        }
    }
}
