use std::error::Error;
use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderValue};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use roost_client::client::Refusal;
use roost_net::tls::{Connector, Duplex};

/// The error code for a connection that failed or was closed.
pub(super) const CONNECTION_LOST: &str = "connection_lost";
/// The error code for a client that gave up waiting.
pub(super) const CLIENT_TIMEOUT: &str = "client_timeout";

/// The first of the addresses from which clients connect to local servers.
const FIRST_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);

/// An endpoint, with its TLS connector and request headers.
#[derive(Clone, Debug)]
pub(super) struct BenchHost {
    /// The address as `host:port`.
    address: String,
    tls: Option<Connector>,
    /// The headers that every request carries.
    pub(super) headers: HeaderMap,
}

impl BenchHost {
    /// Creates a host from an endpoint's URL. `tls` is used if the scheme is https, and
    /// `authorization` is the value of the `Authorization` header.
    pub(super) fn new(
        endpoint: &str,
        tls: Option<&Connector>,
        authorization: Option<HeaderValue>,
    ) -> BenchHost {
        let (scheme, rest) = endpoint.split_once("://").unwrap_or(("http", endpoint));
        let address = rest.split('/').next().unwrap_or(rest);
        let address = address.rsplit('@').next().unwrap_or(address).to_owned();

        let host_header =
            HeaderValue::from_str(&address).expect("the client has checked the endpoint");
        let authorization = authorization.map(|authorization| (AUTHORIZATION, authorization));
        let headers = [(HOST, host_header)].into_iter().chain(authorization).collect();
        BenchHost { address, tls: tls.filter(|_| scheme == "https").cloned(), headers }
    }

    /// Copies `hosts` for another client. Each client has its own TLS session cache, so it only
    /// resumes its own sessions.
    pub(super) fn clone_for_new_client(hosts: &[BenchHost]) -> Vec<BenchHost> {
        let mut hosts = hosts.to_vec();
        let tls =
            hosts.iter().find_map(|host| host.tls.as_ref().map(Connector::with_own_session_cache));
        for host in hosts.iter_mut().filter(|host| host.tls.is_some()) {
            host.tls.clone_from(&tls);
        }
        hosts
    }
}

impl fmt::Display for BenchHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

/// Connects to `host`. If the endpoint uses TLS, offers `protocols` through ALPN.
pub(super) async fn dial(
    host: &BenchHost,
    source: u32,
    protocols: &[&str],
) -> io::Result<Box<dyn Duplex>> {
    secure(connect(host, source).await?, host, protocols).await
}

/// Opens a TCP connection to `host`.
///
/// Servers limit each client address, so a connection to a local server comes from the loopback
/// address with the number `source`.
pub(super) async fn connect(host: &BenchHost, source: u32) -> io::Result<TcpStream> {
    let stream = match host.address.parse::<SocketAddrV4>() {
        Ok(server) if server.ip().is_loopback() => {
            let socket = TcpSocket::new_v4()?;
            socket.bind((Ipv4Addr::from_bits(FIRST_SOURCE.to_bits() + source), 0).into())?;
            socket.connect(server.into()).await?
        }
        _ => TcpStream::connect(&host.address).await?,
    };

    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Performs the TLS handshake, if `host` uses TLS.
pub(super) async fn secure(
    stream: TcpStream,
    host: &BenchHost,
    protocols: &[&str],
) -> io::Result<Box<dyn Duplex>> {
    let Some(tls) = &host.tls else { return Ok(Box::new(stream)) };
    tls.connect_with_alpn(protocols, stream, &host.address).await.map_err(io::Error::other)
}

/// Runs `step`, and fails with an error code if it takes too long.
pub(super) async fn within<T>(
    limit: Duration,
    step: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    timeout(limit, step).await.unwrap_or_else(|_| Err(CLIENT_TIMEOUT.to_owned()))
}

/// Returns the error code for any failure of a connection.
pub(super) fn connection_lost(_: impl Error) -> String {
    CONNECTION_LOST.to_owned()
}

/// Returns the error code of a failed response, or `http_STATUS` if the body has none.
pub(super) fn error_code(status: StatusCode, body: &[u8]) -> String {
    match serde_json::from_slice::<Refusal>(body) {
        Ok(refusal) => refusal.code,
        Err(_) => format!("http_{}", status.as_u16()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_counted_by_its_code_or_else_its_status() {
        assert_eq!(error_code(StatusCode::CONFLICT, br#"{"code":"busy","message":""}"#), "busy");
        assert_eq!(error_code(StatusCode::BAD_GATEWAY, b"<html>"), "http_502");
    }

    #[test]
    fn the_host_excludes_scheme_credentials_and_path() {
        let host = |endpoint| BenchHost::new(endpoint, None, None).to_string();
        assert_eq!(host("http://ann:secret@127.0.0.1:8081/x"), "127.0.0.1:8081");
        assert_eq!(host("https://[::1]:80"), "[::1]:80");
    }
}
