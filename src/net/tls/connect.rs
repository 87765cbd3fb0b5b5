//! Outbound TLS connections.

use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::Resumption;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use roost_core::types::opaque;

use super::port::server_name;
use super::trust::system_and_file_roots;
use super::unverified::NoCertVerifier;
use super::{Duplex, HandshakeError, TlsError, TlsFiles, reason};

/// The client configuration for outbound TLS connections. Cheap to clone.
#[derive(Clone)]
pub struct Connector(TlsConnector);

opaque!(Connector);

impl Connector {
    /// Creates a connector from `files`.
    pub fn from_files(files: &TlsFiles) -> Result<Connector, TlsError> {
        files.load().map(Connector::from_config)
    }

    /// Creates a connector that trusts the system's CAs and those in the file `ca`. Fails if there
    /// are no CAs at all.
    pub(crate) fn with_system_roots(ca: Option<&Path>) -> Result<Connector, TlsError> {
        let mut config = TlsFiles::default().configure(Some(system_and_file_roots(ca)?))?;
        // A resumed session would skip verification, although the certificate may have expired
        // since.
        config.resumption = Resumption::disabled();
        Ok(Connector::from_config(config))
    }

    /// Creates a connector that accepts any server certificate, and presents the client certificate
    /// in `identity`.
    pub(crate) fn unverified(identity: &TlsFiles) -> Result<Connector, TlsError> {
        let mut config = identity.configure(None)?;
        let verifier = NoCertVerifier(config.crypto_provider().clone());
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
        Ok(Connector::from_config(config))
    }

    /// Returns a connector with the same settings and its own session cache, as a separate client
    /// would have.
    pub fn with_own_session_cache(&self) -> Connector {
        let mut config = ClientConfig::clone(self.0.config());
        // This is enough for one server.
        config.resumption = Resumption::in_memory_sessions(1);
        Connector::from_config(config)
    }

    fn from_config(config: ClientConfig) -> Connector {
        Connector(TlsConnector::from(Arc::new(config)))
    }

    /// Performs the TLS handshake over `socket`, which is connected to `addr`.
    pub async fn handshake(
        &self,
        socket: TcpStream,
        addr: &str,
    ) -> Result<Box<dyn Duplex>, HandshakeError> {
        self.connect_with_alpn(&[], socket, addr).await
    }

    /// Like `handshake`, but offers `protocols`, such as `h2`, through ALPN.
    pub async fn connect_with_alpn(
        &self,
        protocols: &[&str],
        socket: TcpStream,
        addr: &str,
    ) -> Result<Box<dyn Duplex>, HandshakeError> {
        let name = server_name(addr)?;
        let protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();

        match self.0.with_alpn(protocols).connect(name, socket).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(err) if reason::is_plaintext(&err) => Err(HandshakeError::PlaintextPort),
            Err(err) => Err(HandshakeError::Failed(err)),
        }
    }
}
