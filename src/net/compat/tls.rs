//! Deprecated methods of the types in [`crate::tls`].

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream as CalledStream;

use crate::tls::{
    Authority, Connector, Duplex, Files, Greeting, Issued, Port, Subject, Tls, TlsFiles,
};

impl Connector {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `from_files`, which has a typed error")]
    pub fn new(files: &TlsFiles) -> Result<Connector, String> {
        Connector::from_files(files).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `handshake`, which has a typed error")]
    pub async fn connect(&self, socket: TcpStream, addr: &str) -> Result<Box<dyn Duplex>, String> {
        self.handshake(socket, addr).await.map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `with_own_session_cache`")]
    pub fn of_another_client(&self) -> Connector {
        self.with_own_session_cache()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `connect_with_alpn`")]
    pub async fn connect_for(
        &self,
        protocols: &[&str],
        socket: TcpStream,
        addr: &str,
    ) -> Result<Box<dyn Duplex>, String> {
        self.connect_with_alpn(protocols, socket, addr).await.map_err(|err| err.to_string())
    }
}

impl Authority {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `generate`, which has a typed error")]
    pub fn create(days: u32, now_s: u64) -> Result<Issued, String> {
        Authority::generate(days, now_s).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `from_pem`, which has a typed error")]
    pub fn read(certificate: &str, key: &str) -> Result<Authority, String> {
        Authority::from_pem(certificate, key).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `issue_certificate`, which has a typed error")]
    pub fn issue(&self, subject: Subject<'_>, days: u32, now_s: u64) -> Result<Issued, String> {
        self.issue_certificate(subject, days, now_s).map_err(|err| err.to_string())
    }
}

impl Tls {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `from_files`, which has a typed error")]
    pub fn start(files: Files) -> Result<Arc<Tls>, String> {
        Tls::from_files(files).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `connect_to_peer`")]
    pub async fn call_node(
        &self,
        addr: &str,
        socket: TcpStream,
    ) -> Result<CalledStream<TcpStream>, String> {
        self.connect_to_peer(addr, socket).await.map_err(|err| err.to_string())
    }
}

impl Port {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `detect_tls`")]
    pub async fn greet(
        &self,
        stream: &TcpStream,
        peer: SocketAddr,
        read_timeout: Duration,
    ) -> io::Result<Greeting> {
        self.detect_tls(stream, peer, read_timeout).await
    }
}
