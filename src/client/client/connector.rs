//! Opens connections: resolves the name, picks an address, and adds TLS.
//!
//! If a lookup fails or takes too long, the name's old addresses are tried too. They may belong to
//! someone else by now, so such a connection must first pass a [`ClusterCheck`].
//!
//! A node serves heartbeats before new clients, but cannot see the request of a connection that
//! still waits for its handshake. Such a connection therefore offers an extra ALPN protocol.

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::Uri;
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, timeout_at};
use tower::timeout::error::Elapsed;
use tower::{BoxError, Service};

use roost_net::dial::first_success;
use roost_net::tls::{TlsError, TlsFiles};

use super::cluster_check::ClusterCheck;
use super::resolver::{LookupShare, RotatingResolver};
use super::socket::{ResettableSocket, open_socket};

const SESSION_PROTOCOLS: [&str; 2] = ["http/1.1", "roost-session"];

/// What a connection needs to know about its request. hyper only passes the URI to a connector.
#[derive(Clone, Default)]
pub(super) struct ConnectionPurpose {
    /// Whether the request renews or closes a session.
    pub(super) is_session_upkeep: bool,
    /// Without this, old addresses are not used.
    pub(super) check: Option<ClusterCheck>,
}

tokio::task_local! {
    pub(super) static PURPOSE: ConnectionPurpose;
}

type Https = HttpsConnector<ResettableSocket>;
type ClientStream = MaybeHttpsStream<ResettableSocket>;
/// Adds TLS to an open socket, if the URI asks for it.
type AddTls = Arc<dyn Fn(ResettableSocket) -> Https + Send + Sync>;

/// One connector type serves both plaintext and TLS, because hyper is monomorphized for each type.
#[derive(Clone)]
pub(super) struct Connector {
    resolver: RotatingResolver,
    ordinary: AddTls,
    for_sessions: Option<AddTls>,
}

roost_core::opaque!(Connector);

impl Connector {
    pub(super) fn new(
        resolver: RotatingResolver,
        add_tls: impl Fn(ResettableSocket) -> Https + Send + Sync + 'static,
    ) -> Connector {
        Connector { resolver, ordinary: Arc::new(add_tls), for_sessions: None }
    }

    pub(super) fn for_cluster(
        files: &TlsFiles,
        resolver: RotatingResolver,
    ) -> Result<Connector, TlsError> {
        let mut config = files.load_for_cluster()?;
        let ordinary = Arc::new(config.clone());

        config.alpn_protocols = SESSION_PROTOCOLS.map(Vec::<u8>::from).into();
        let for_sessions = Arc::new(config);

        Ok(Connector {
            resolver,
            ordinary: Arc::new(move |socket| Https::from((socket, ordinary.clone()))),
            for_sessions: Some(Arc::new(move |socket| Https::from((socket, for_sessions.clone())))),
        })
    }
}

impl Service<Uri> for Connector {
    type Response = ClientStream;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<ClientStream, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let purpose = PURPOSE.try_with(ConnectionPurpose::clone).unwrap_or_default();
        let for_sessions = self.for_sessions.as_ref().filter(|_| purpose.is_session_upkeep);
        let add_tls = for_sessions.unwrap_or(&self.ordinary).clone();

        let opener = ConnectionOpener { uri, add_tls, resolver: self.resolver.clone() };
        Box::pin(opener.open(purpose.check))
    }
}

/// Opens one connection.
struct ConnectionOpener {
    uri: Uri,
    add_tls: AddTls,
    resolver: RotatingResolver,
}

impl ConnectionOpener {
    async fn open(self, check: Option<ClusterCheck>) -> Result<ClientStream, BoxError> {
        let mut lookup = pin!(self.look_up(Instant::now() + self.resolver.patience));
        let refreshed = match (&check, self.uri.host()) {
            (Some(check), Some(name)) => {
                self.resolver.refresh(name, check.deadline, check.lookup_share).await
            }
            _ => None,
        };

        let mut fallback = Box::pin(self.open_old_address(check));
        let resolved = match refreshed {
            Some(resolved) => resolved.map_err(BoxError::from),
            None => tokio::select! {
                biased;
                resolved = &mut lookup => resolved,
                opened = &mut fallback => match opened {
                    Some(stream) => return Ok(stream),
                    None => Ok(lookup.await?),
                },
            },
        };

        let addresses = match resolved {
            Ok(addresses) => addresses,
            Err(error) => return fallback.await.ok_or(error),
        };
        drop(fallback);

        let (_, socket) = self.open_any(addresses).await?;
        self.secure(socket).await
    }

    async fn look_up(&self, give_up_at: Instant) -> Result<Vec<SocketAddr>, BoxError> {
        let resolving = self.resolver.resolve(self.uri.host().unwrap_or_default());
        Ok(timeout_at(give_up_at, resolving).await.map_err(|_| Elapsed::new())??)
    }

    /// Returns a connection to one of the name's old addresses that passes `check`.
    async fn open_old_address(&self, check: Option<ClusterCheck>) -> Option<ClientStream> {
        let check = check?;
        let mut addresses = self.resolver.old_addresses(self.uri.host()?)?;
        loop {
            let (address, socket) = self.open_any(addresses.clone()).await.ok()?;
            if let Ok(mut stream) = self.secure(socket).await
                && check.passes(TokioIo::new(&mut stream)).await
            {
                if check.lookup_share == LookupShare::SHORT {
                    self.resolver.record_early_fallback();
                }
                return Some(stream);
            }
            addresses.retain(|other| *other != address);
        }
    }

    /// Returns the first TCP connection. Racing the TLS handshakes too would burden busy nodes.
    async fn open_any(
        &self,
        addresses: Vec<SocketAddr>,
    ) -> io::Result<(SocketAddr, ResettableSocket)> {
        let open = |address| async move { Ok((address, open_socket(address, &self.uri).await?)) };
        first_success(addresses, open).await
    }

    async fn secure(&self, socket: ResettableSocket) -> Result<ClientStream, BoxError> {
        (self.add_tls)(socket).call(self.uri.clone()).await
    }
}
