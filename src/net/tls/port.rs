//! Server-side TLS for a listener, which may accept TLS, plaintext or both.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::{InvalidDnsNameError, ServerName};
use rustls::server::Acceptor;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream as CalledStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, TlsConnector};
use tokio_util::task::AbortOnDropHandle;

use roost_core::limits::{TLS_HANDSHAKE_MS_MAX, TLS_HANDSHAKES_MAX};
use roost_core::types::opaque;

use super::credentials::{Files, NodeCredentials, watch_files};
use super::problems::{has_name, root_key_id};

use super::stream::Stream;
use super::tickets::with_tickets;
use super::{Duplex, HandshakeError, TlsError, reason};
use crate::log_throttle::LogThrottle;
use crate::overload::Gate;
use crate::panics::for_one_client;
use crate::threads::{PoolSizes, Threads, boxed};

/// The first byte of a TLS connection: the content type of a handshake record. No HTTP request,
/// ZooKeeper request or four-letter command starts with it.
const HANDSHAKE_RECORD: u8 = 0x16;
/// The length of a ClientHello up to and including its legacy version field: the record header, the
/// message header and the version.
const HELLO_BYTES: usize = 11;
/// The start of the request that the container image's health check sends. The image has no TLS
/// client, so the check takes the rejection of its plaintext as a sign that the node is running.
const HEALTH_CHECK: &[u8] = b"GET /healthz ";
const TLS_1_2: [u8; 2] = [3, 3];
/// A fatal `protocol_version` alert, which tells the client that its TLS version is not supported.
const PROTOCOL_VERSION_ALERT: [u8; 7] = [0x15, 3, 1, 0, 2, 2, 70];
/// How long a rejected client's connection stays open so that it can read the alert.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// The byte that a node sends to a peer once it has accepted the peer's certificate. In TLS 1.3,
/// the handshake alone does not tell the connecting side.
const ADMITTED: u8 = 1;

const PEER_PORT: &str = "peer";

const WITHOUT_TLS: &str = "the client is not using TLS, which this port requires";
const OLD_VERSION: &str = "the client does not support TLS 1.2 or 1.3";
const OTHER_NAME: &str = "this node's certificate is not valid for the name that the client uses, so the client \
         may reject it";

/// Whether a listener uses TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Plaintext only.
    Off,
    /// Both TLS and plaintext clients are accepted.
    #[default]
    Optional,
    /// Plaintext clients are rejected.
    Required,
}

/// The TLS state that all of a node's ports share: the certificates and the handshake threads.
///
/// Handshakes get their own threads because one costs about as much as a hundred requests. This
/// keeps consensus and requests running during a reconnect storm.
pub struct Tls {
    credentials: Arc<NodeCredentials>,
    threads: Threads,
    completed: AtomicU64,
    failed: AtomicU64,
    /// One log rate limiter per failure reason. The reasons are constants, so the map stays small.
    log_throttles: Mutex<HashMap<&'static str, LogThrottle>>,
    on_rejection: OnceLock<RejectionCallback>,
}

/// A callback that receives the address of a rejected client and the reason.
type RejectionCallback = Box<dyn Fn(IpAddr, &'static str) + Send + Sync>;

opaque!(Tls);

impl Tls {
    /// Loads the files, and starts reloading them whenever they change. Fails if a file is missing
    /// or invalid.
    pub fn from_files(files: Files) -> Result<Arc<Tls>, TlsError> {
        let credentials = Arc::new(NodeCredentials::load(files)?);
        let threads = Threads::new("tls", PoolSizes::current().tls_threads)?;
        threads.spawn(boxed(watch_files(Arc::downgrade(&credentials))));

        Ok(Arc::new(Tls {
            credentials,
            threads,
            completed: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            log_throttles: Mutex::default(),
            on_rejection: OnceLock::new(),
        }))
    }

    /// Returns the names and values of the TLS metrics.
    pub fn gauges(&self) -> Vec<(&'static str, f64)> {
        let count = |counter: &AtomicU64| counter.load(Relaxed) as f64;
        vec![
            ("roost_tls_handshakes", count(&self.completed)),
            ("roost_tls_handshakes_failed", count(&self.failed)),
            ("roost_tls_certificate_expires_seconds", self.credentials.expires_s() as f64),
            (
                "roost_tls_files_unusable",
                f64::from(u8::from(self.credentials.reload_error.lock().is_some())),
            ),
        ]
    }

    /// Sets the host names by which clients and other nodes reach this node. A new certificate must
    /// keep them.
    pub fn set_hosts(&self, hosts: Vec<String>) {
        *self.credentials.hosts.lock() = hosts;
    }

    /// Allows the certificate that is now in the files to be loaded even if it is from a different
    /// CA than the current one. Its validity period and names are still checked.
    pub fn confirm_authority(&self) {
        self.credentials.is_confirmed.store(true, Relaxed);
    }

    /// From now on, loads a certificate from a different CA if the new CA file contains that CA.
    pub fn follow_ca_changes(&self) {
        self.credentials.follows_ca_changes.store(true, Relaxed);
    }

    /// Installs a callback that is invoked for every rejected client, but not for clients that
    /// merely disconnect.
    pub fn report_refusals(&self, report: impl Fn(IpAddr, &'static str) + Send + Sync + 'static) {
        let _ = self.on_rejection.set(Box::new(report));
    }

    /// Inspects the certificate for a checkup. Returns the id of its CA, the reasons why clients or
    /// other nodes would reject it, and the reason why the current files are not in use, if any.
    /// `is_for_nodes` is whether it also secures connections between nodes.
    pub fn examine(&self, is_for_nodes: bool) -> (String, Vec<String>, Option<String>) {
        let authority = root_key_id(&self.credentials.current().chain);
        let refusal = self.credentials.reload_error.lock().clone();
        (authority, self.credentials.flaws(is_for_nodes), refusal)
    }

    /// Performs the client side of the handshake with the peer at `addr`, and waits for the peer to
    /// accept this node's certificate.
    pub async fn connect_to_peer(
        &self,
        addr: &str,
        socket: TcpStream,
    ) -> Result<CalledStream<TcpStream>, HandshakeError> {
        self.connect_to_peer_over(addr, socket).await
    }

    /// Like [`Tls::connect_to_peer`], over any transport.
    pub async fn connect_to_peer_over<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        addr: &str,
        socket: S,
    ) -> Result<CalledStream<S>, HandshakeError> {
        let loaded = self.credentials.current();
        let (_, config) = loaded.nodes.as_ref().ok_or(HandshakeError::MissingCa)?;
        let connector = TlsConnector::from(config.clone());
        let name = server_name(addr)?;

        let handshake = async {
            let mut stream = connector.connect(name, socket).await?;
            stream.read_u8().await?;
            Ok(stream)
        };
        handshake.await.map_err(|err: io::Error| match reason::for_client(&err) {
            Some(_) => HandshakeError::Failed(err),
            None => HandshakeError::PlaintextPeer(err),
        })
    }

    /// Logs the rejection of a client, and reports it to the callback.
    fn record_rejection(
        &self,
        port: &'static str,
        peer: SocketAddr,
        name: Option<&str>,
        why: &'static str,
    ) {
        self.log(port, peer, name, why);
        let should_report = port != PEER_PORT && !reason::is_disconnect(why);
        if should_report && let Some(report) = self.on_rejection.get() {
            report(peer.ip().to_canonical(), why);
        }
    }

    /// Logs a TLS problem with a client. Each reason is rate-limited separately.
    fn log(&self, port: &'static str, peer: SocketAddr, name: Option<&str>, why: &'static str) {
        let now_ms = self.credentials.clock.now_ms();
        let clients = self.log_throttles.lock().entry(why).or_default().record(now_ms);
        if let Some(clients) = clients {
            tracing::warn!(port, clients, %peer, name, why, "TLS handshake with a client failed");
        }
    }

    /// Performs the server side of the handshake. On failure, logs the reason and returns `None`.
    async fn accept<S>(
        self: &Arc<Tls>,
        secured: &PortTls,
        peer: SocketAddr,
        stream: S,
    ) -> Option<Box<TlsStream<S>>>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let PortTls { name: port, ref gate, protocols, .. } = *secured;
        let loaded = self.credentials.current();
        let is_node = gate.is_none();
        let mut config = match &loaded.nodes {
            Some((peer_config, _)) if is_node => peer_config.clone(),
            _ => loaded.server.clone(),
        };
        if !protocols.is_empty() {
            Arc::make_mut(&mut config).alpn_protocols =
                protocols.iter().map(|protocol| protocol.to_vec()).collect();
        }

        let limit = Duration::from_millis(TLS_HANDSHAKE_MS_MAX);
        // Read the ClientHello first, so that a client that sends nothing does not occupy the gate.
        let start = timeout(limit, LazyConfigAcceptor::new(Acceptor::default(), stream)).await;
        let mut start = match start.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(start) => start,
            Err(error) => {
                self.failed.fetch_add(1, Relaxed);
                self.record_rejection(port, peer, None, reason::for_server(&error));
                return None;
            }
        };

        // SNI only carries host names, so clients that connect by IP address send no name.
        let name = start.client_hello().server_name().map(str::to_owned);
        let is_name_mismatch =
            name.as_ref().is_some_and(|name| !has_name(loaded.certificate(), name));
        if let Some(tickets) = self.credentials.tickets.as_ref().filter(|_| !is_node) {
            Arc::make_mut(&mut config).ticketer =
                tickets.for_client(&start.client_hello(), loaded.trust);
        }

        let turn = match gate {
            // There are only a few peers, and they must not queue behind clients.
            None => None,
            Some(gate) => {
                tokio::select! {
                    // Check for a disconnect first, so that no work is started for a client that
                    // has left. A client that is still there sends nothing until it gets the
                    // ServerHello.
                    biased;
                    _ = start.io.read_u8() => return None,
                    turn = gate.turn_with_timeout() => Some(turn.ok()?),
                }
            }
        };

        let handshake_task = for_one_client(async move {
            // Release the turn now, because from here on the duration depends on the client.
            drop(turn);

            // Box the future. Otherwise, each enclosing future would reserve space for two copies
            // of it, and all of that is moved to another thread.
            let accepting = Box::pin(async {
                let mut stream = with_tickets(handshake(start, config)).await?;
                if is_node {
                    stream.write_u8(ADMITTED).await?;
                    stream.flush().await?;
                }
                Ok(stream)
            });
            let result = timeout(limit, accepting).await;
            result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        });

        let result = if is_node {
            handshake_task.await
        } else {
            // A join error means a panic, which has already been logged.
            AbortOnDropHandle::new(self.threads.spawn(handshake_task)).await.ok()?
        };

        match result {
            Ok(stream) => {
                self.completed.fetch_add(1, Relaxed);
                if is_name_mismatch {
                    self.log(port, peer, name.as_deref(), OTHER_NAME);
                }
                Some(Box::new(stream))
            }
            Err(error) => {
                self.failed.fetch_add(1, Relaxed);
                let why = if is_name_mismatch { OTHER_NAME } else { reason::for_server(&error) };
                self.record_rejection(port, peer, name.as_deref(), why);
                None
            }
        }
    }
}

/// Returns the host part of `host:port`, which the server's certificate must contain.
pub(super) fn server_name(addr: &str) -> Result<ServerName<'static>, InvalidDnsNameError> {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host).trim_matches(['[', ']']);
    ServerName::try_from(host.to_owned())
}

async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    start: StartHandshake<S>,
    config: Arc<ServerConfig>,
) -> io::Result<TlsStream<S>> {
    match start.into_stream(config).into_fallible().await {
        Ok(stream) => Ok(stream),
        Err((error, mut socket)) => {
            // The client may still be sending. Closing the socket now would make the kernel reset
            // the connection, and the alert could be lost.
            let linger = async {
                socket.shutdown().await?;
                tokio::io::copy(&mut socket, &mut tokio::io::sink()).await
            };
            let _ = timeout(LINGER_TIMEOUT, linger).await;
            Err(error)
        }
    }
}

/// The TLS settings of one listener. The default is plaintext only. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Port(Option<PortTls>);

#[derive(Clone, Debug)]
struct PortTls {
    tls: Arc<Tls>,
    /// The port's name in log messages.
    name: &'static str,
    /// Limits concurrent client handshakes. `None` on the peer port, where only other nodes connect
    /// and mutual TLS is required.
    gate: Option<Gate>,
    is_required: bool,
    /// The protocols offered through ALPN. If there are none, HTTP clients use HTTP/1.1.
    protocols: &'static [&'static [u8]],
}

/// How a client started its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Greeting {
    /// In plaintext.
    Plain,
    /// With a TLS handshake.
    Secure,
    /// In plaintext, although this port requires TLS.
    Refused,
}

impl Port {
    /// Creates the settings for a client port. `name` identifies it in log messages.
    pub fn new(tls: Option<Arc<Tls>>, name: &'static str, mode: TlsMode) -> Port {
        let tls = tls.filter(|_| mode != TlsMode::Off);
        let is_required = mode == TlsMode::Required;
        Port(tls.map(|tls| {
            let limit = TLS_HANDSHAKES_MAX * PoolSizes::current().tls_threads;
            let gate = Gate::new("TLS", tls.credentials.clock.clone(), limit);
            PortTls { tls, name, gate: Some(gate), is_required, protocols: &[] }
        }))
    }

    /// Also offers HTTP/2 through ALPN.
    pub fn with_http2(mut self) -> Port {
        if let Some(secured) = &mut self.0 {
            secured.protocols = &[b"h2", b"http/1.1"];
        }
        self
    }

    /// Returns the gate that limits client handshakes, if the port supports TLS.
    pub fn gate(&self) -> Option<Gate> {
        self.0.as_ref()?.gate.clone()
    }

    /// Creates the settings for the port that other nodes connect to.
    pub fn for_nodes(tls: Arc<Tls>, is_required: bool) -> Port {
        Port(Some(PortTls { tls, name: PEER_PORT, gate: None, is_required, protocols: &[] }))
    }

    /// Peeks at the client's first bytes to detect TLS, waiting up to `read_timeout` for them.
    /// Returns immediately if the port has no TLS.
    pub async fn detect_tls(
        &self,
        stream: &TcpStream,
        peer: SocketAddr,
        read_timeout: Duration,
    ) -> io::Result<Greeting> {
        let Some(PortTls { tls, name, is_required, .. }) = &self.0 else {
            return Ok(Greeting::Plain);
        };

        let mut prefix = [0; HEALTH_CHECK.len()];
        let count = timeout(read_timeout, stream.peek(&mut prefix)).await??;
        if count > 0 && prefix[0] == HANDSHAKE_RECORD {
            if count >= HELLO_BYTES && prefix[HELLO_BYTES - 2..HELLO_BYTES] < TLS_1_2[..] {
                // Reject old TLS versions here, because rustls would only report a generic
                // handshake failure.
                tls.record_rejection(name, peer, None, OLD_VERSION);
                let _ = stream.try_read(&mut [0; 1_024]);
                let _ = stream.try_write(&PROTOCOL_VERSION_ALERT);
                return Err(io::Error::new(io::ErrorKind::Unsupported, OLD_VERSION));
            }
            return Ok(Greeting::Secure);
        }

        if *is_required && count > 0 {
            // A load balancer that sends the same request really is misconfigured.
            let is_own_health_check =
                prefix == HEALTH_CHECK && peer.ip().to_canonical().is_loopback();
            if !is_own_health_check {
                tls.record_rejection(name, peer, None, WITHOUT_TLS);
            }
            return Ok(Greeting::Refused);
        }
        Ok(Greeting::Plain)
    }

    /// Performs the handshake with a client that has started TLS. On failure, logs the reason and
    /// returns `None`.
    pub async fn secure<S>(&self, stream: S, peer: SocketAddr) -> Option<Stream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let secured = self.0.as_ref()?;
        // Box the future. Otherwise, every connection, even a plaintext one, would hold about 20 KB
        // of handshake state for its whole life.
        Box::pin(secured.tls.accept(secured, peer, stream)).await.map(Stream::Secure)
    }

    /// Detects TLS, and performs the handshake if necessary. Returns `None` if the client is
    /// rejected or sends nothing within `read_timeout`.
    pub async fn open(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        read_timeout: Duration,
    ) -> Option<Stream<TcpStream>> {
        match self.detect_tls(&stream, peer, read_timeout).await.ok()? {
            Greeting::Plain => Some(Stream::Plain(stream)),
            Greeting::Secure => self.secure(stream, peer).await,
            Greeting::Refused => None,
        }
    }

    /// Like [`Port::open`], for a connection that another node has relayed. The caller's address is
    /// unknown, so a rejection is logged with an unspecified one.
    pub async fn open_relayed(
        &self,
        stream: Box<dyn Duplex>,
        read_timeout: Duration,
    ) -> Option<Box<dyn Duplex>> {
        let Some(PortTls { tls, name, is_required, .. }) = &self.0 else { return Some(stream) };
        let peer = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));

        let mut stream = BufReader::new(stream);
        let first_byte = *timeout(read_timeout, stream.fill_buf()).await.ok()?.ok()?.first()?;
        if first_byte == HANDSHAKE_RECORD {
            return Some(Box::new(self.secure(stream, peer).await?));
        }

        if *is_required {
            tls.record_rejection(name, peer, None, WITHOUT_TLS);
            return None;
        }
        Some(Box::new(stream))
    }
}

/// A listening socket and its settings.
#[derive(Debug)]
pub struct Listener {
    /// The listening socket.
    pub socket: TcpListener,
    /// The TLS settings for its connections.
    pub port: Port,
    /// The host names that browsers may use over plaintext, in addition to those of the cluster
    /// members.
    pub hosts: Arc<[String]>,
}

impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Listener {
        Listener { socket, port: Port::default(), hosts: Arc::default() }
    }
}
