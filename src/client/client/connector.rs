//! Adds TLS to connections, and tells a busy node which of them belong to a live session.
//!
//! A node serves heartbeats before new clients, but cannot see the request of a connection that
//! still waits for its handshake. Such a connection therefore offers an extra ALPN protocol.

use std::task::{Context, Poll};

use hyper::Uri;
use hyper_rustls::HttpsConnector;
use tower::Service;

use roost_net::tls::{TlsError, TlsFiles};

use super::socket::Sockets;

const SESSION_PROTOCOLS: [&str; 2] = ["http/1.1", "roost-session"];

tokio::task_local! {
    /// Whether the current request renews or closes a session. A connector only gets the URI.
    pub(super) static IS_SESSION_UPKEEP: bool;
}

type Https = HttpsConnector<Sockets>;

/// One connector type serves both plaintext and TLS, because hyper is monomorphized for each type.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    ordinary: Https,
    for_sessions: Option<Https>,
}

impl Connector {
    pub(super) fn new(connector: impl Into<Https>) -> Connector {
        Connector { ordinary: connector.into(), for_sessions: None }
    }

    pub(super) fn for_cluster(files: &TlsFiles, sockets: Sockets) -> Result<Connector, TlsError> {
        let mut config = files.load_for_cluster()?;
        let ordinary = Https::from((sockets.clone(), config.clone()));

        config.alpn_protocols = SESSION_PROTOCOLS.map(Vec::<u8>::from).into();
        Ok(Connector { ordinary, for_sessions: Some(Https::from((sockets, config))) })
    }
}

impl Service<Uri> for Connector {
    type Response = <Https as Service<Uri>>::Response;
    type Error = <Https as Service<Uri>>::Error;
    type Future = <Https as Service<Uri>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.ordinary.poll_ready(context)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let is_upkeep = IS_SESSION_UPKEEP.try_with(bool::clone).unwrap_or(false);
        self.for_sessions.as_mut().filter(|_| is_upkeep).unwrap_or(&mut self.ordinary).call(uri)
    }
}
