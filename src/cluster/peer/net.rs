//! The transport abstraction: TCP in production, in-memory in tests and simulations.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use roost_core::limits::{PEER_CONNECT_MS_MAX, PEER_CONNECTIONS_MAX, PEER_HANDSHAKE_MS_MAX};
use roost_core::types::parse_address;
use roost_net::dial;
use roost_net::process::ConnectionClass;
use roost_net::tls::{Duplex, Port, Tls, TlsMode};

use super::resolver::Resolver;
use crate::fair_limit::{ClientNetwork, FairLimit};

/// How long to keep using plaintext with a node after a failed TLS handshake, before trying TLS
/// again.
const TLS_RETRY_INTERVAL: Duration = Duration::from_secs(10);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(PEER_HANDSHAKE_MS_MAX);

/// A transport for connections between nodes.
pub trait Net: Send + Sync + 'static {
    /// Connects to `addr`. Takes at most `PEER_CONNECT_MS_MAX`.
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>>;

    /// Checks whether a process is listening at `addr`. Takes at most `PEER_CONNECT_MS_MAX`.
    fn reach(&self, addr: &str) -> BoxFuture<'static, io::Result<()>> {
        self.connect(addr).map(|connected| connected.map(drop)).boxed()
    }

    /// Resolves `host` to its IP addresses.
    fn resolve(&self, host: &str) -> BoxFuture<'static, Vec<IpAddr>> {
        std::future::ready(host.parse().into_iter().collect()).boxed()
    }

    /// Returns a transport that connects to `ip` whatever a host name resolves to, but still
    /// verifies certificates against the name. Returns `None` if the transport has no host names.
    fn pinned_to(&self, _ip: IpAddr) -> Option<Arc<dyn Net>> {
        None
    }

    /// Records that the expected node has responded on the latest connection to `addr`.
    fn confirm_address(&self, _addr: &str) {}

    /// Secures a tunnel to the node at `addr` like a direct connection.
    fn secure_tunnel(
        &self,
        _addr: &str,
        tunnel: Box<dyn Duplex>,
    ) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        std::future::ready(Ok(tunnel)).boxed()
    }

    /// Performs the other side of [`Net::secure_tunnel`].
    fn accept_tunnel(
        &self,
        tunnel: Box<dyn Duplex>,
    ) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        std::future::ready(Ok(tunnel)).boxed()
    }

    /// Listens on `addr` until the acceptor is dropped.
    fn listen(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>>;
}

/// A listener for connections from other nodes.
pub trait Acceptor: Send + 'static {
    /// Waits for the next connection and returns it with the remote address. Cancel safe.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, String)>>;

    /// Returns the bound address. If port 0 was requested, this has the port that the OS chose.
    fn addr(&self) -> String;
}

/// The TCP transport, with or without TLS. Addresses are `host:port`, and are resolved again for
/// every connection. While the name server fails, the last address that worked is used.
///
/// When TLS is optional, plaintext connections are accepted, and outgoing connections fall back to
/// plaintext if the TLS handshake fails. This allows TLS to be enabled with a rolling restart.
#[derive(Clone, Default)]
pub struct TcpNet {
    tls: Option<Arc<Tls>>,
    is_tls_required: bool,
    /// See [`Net::pinned_to`].
    pinned_ip: Option<IpAddr>,
    resolver: Arc<Resolver>,
    /// When the TLS handshake last failed, by address. Bounded by the number of addresses in the
    /// cluster.
    plaintext_since: Arc<Mutex<HashMap<String, Instant>>>,
}

impl TcpNet {
    /// Creates the transport. `tls` holds the node's certificates, if it has any.
    pub fn new(tls: Option<Arc<Tls>>, mode: TlsMode) -> TcpNet {
        let tls = tls.filter(|_| mode != TlsMode::Off);
        TcpNet { tls, is_tls_required: mode == TlsMode::Required, ..TcpNet::default() }
    }

    /// Keeps the last addresses that worked in `file`, so that a restarted node finds the other
    /// members without a name server.
    pub fn with_address_file(self, file: PathBuf) -> TcpNet {
        TcpNet { resolver: Arc::new(Resolver::new(Some(file))), ..self }
    }

    /// Connects to `addr`, with TLS if possible.
    async fn open_connection(&self, addr: &str) -> io::Result<Box<dyn Duplex>> {
        let targets = match (self.pinned_ip, parse_address(addr)) {
            (Some(ip), Some((_, Some(port)))) => vec![SocketAddr::new(ip, port)],
            _ => self.resolver.resolve(addr).await?,
        };

        let socket = dial(&targets).await?;
        let target = socket.peer_addr()?;
        self.resolver.record_connection(addr, target);

        match self.start_tls(addr, Box::new(socket)).await? {
            Some(stream) => Ok(stream),
            None => Ok(Box::new(dial(&[target]).await?)),
        }
    }

    /// Performs the TLS handshake with `addr` if TLS is in use. Returns `None` if it has failed,
    /// and the next connection should be plaintext.
    async fn start_tls(
        &self,
        addr: &str,
        stream: Box<dyn Duplex>,
    ) -> io::Result<Option<Box<dyn Duplex>>> {
        let was_plain = self
            .plaintext_since
            .lock()
            .get(addr)
            .is_some_and(|since| since.elapsed() < TLS_RETRY_INTERVAL);
        let Some(tls) = self.tls.as_ref().filter(|_| self.is_tls_required || !was_plain) else {
            return Ok(Some(stream));
        };

        // A timeout is an error. It does not show that the node lacks TLS, so there is no fallback.
        let why = match timeout(HANDSHAKE_TIMEOUT, tls.connect_to_peer_over(addr, stream)).await? {
            Ok(stream) => return Ok(Some(Box::new(stream))),
            Err(err) => err.to_string(),
        };

        if self.is_tls_required {
            // Do not keep the original error kind, which callers would take to mean that nothing is
            // listening.
            return Err(io::Error::other(format!("TLS with {addr} failed: {why}")));
        }

        tracing::warn!(addr, why, "connecting to another node without TLS");
        let mut plain = self.plaintext_since.lock();
        plain.retain(|_, since| since.elapsed() < TLS_RETRY_INTERVAL);
        plain.insert(addr.to_owned(), Instant::now());
        Ok(None)
    }

    /// Returns the settings for accepting other nodes.
    fn port(&self) -> Port {
        let for_nodes = |tls| Port::for_nodes(tls, self.is_tls_required);
        self.tls.clone().map_or_else(Port::default, for_nodes)
    }
}

impl Net for TcpNet {
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let net = self.clone();
        let addr = addr.to_owned();
        async move { net.open_connection(&addr).await }.boxed()
    }

    fn reach(&self, addr: &str) -> BoxFuture<'static, io::Result<()>> {
        let resolver = self.resolver.clone();
        let addr = addr.to_owned();
        // A refusal at an earlier address would not show that the node is gone.
        async move { dial(&resolver.resolve_afresh(&addr).await?).await.map(drop) }.boxed()
    }

    fn resolve(&self, host: &str) -> BoxFuture<'static, Vec<IpAddr>> {
        let host = host.to_owned();
        let resolver = self.resolver.clone();
        async move {
            let addresses = resolver.resolve_host(&host).await.into_iter().flatten();
            addresses.map(|address| address.ip().to_canonical()).collect()
        }
        .boxed()
    }

    fn pinned_to(&self, ip: IpAddr) -> Option<Arc<dyn Net>> {
        Some(Arc::new(TcpNet { pinned_ip: Some(ip), ..self.clone() }))
    }

    fn confirm_address(&self, addr: &str) {
        self.resolver.record_handshake(addr);
    }

    fn secure_tunnel(
        &self,
        addr: &str,
        tunnel: Box<dyn Duplex>,
    ) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let net = self.clone();
        let addr = addr.to_owned();
        async move {
            let secured = net.start_tls(&addr, tunnel).await?;
            secured.ok_or_else(|| io::Error::other(format!("TLS with {addr} failed")))
        }
        .boxed()
    }

    fn accept_tunnel(
        &self,
        tunnel: Box<dyn Duplex>,
    ) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let port = self.port();
        async move {
            let opened = port.open_relayed(tunnel, HANDSHAKE_TIMEOUT).await;
            opened.ok_or_else(|| io::Error::other("the TLS handshake failed"))
        }
        .boxed()
    }

    fn listen(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        let addr = addr.to_owned();
        let port = self.port();
        async move {
            let listener = TcpListener::bind(addr).await?;
            let addr = listener.local_addr()?.to_string();
            let handshakes = JoinSet::new();
            let limit = FairLimit::new(PEER_CONNECTIONS_MAX);
            Ok(Box::new(TcpAcceptor { listener, addr, port, handshakes, limit })
                as Box<dyn Acceptor>)
        }
        .boxed()
    }
}

async fn dial(targets: &[SocketAddr]) -> io::Result<TcpStream> {
    let connect_timeout = Duration::from_millis(PEER_CONNECT_MS_MAX);
    let stream = timeout(connect_timeout, dial::connect(targets)).await??;
    // Frames are already batched, so Nagle's algorithm would only add latency.
    stream.set_nodelay(true)?;
    Ok(stream)
}

struct TcpAcceptor {
    listener: TcpListener,
    addr: String,
    port: Port,
    /// Connections whose TLS handshake is in progress, at most [`PEER_CONNECTIONS_MAX`].
    handshakes: JoinSet<Option<(Box<dyn Duplex>, String)>>,
    limit: FairLimit,
}

impl TcpAcceptor {
    /// Starts the TLS handshake of an accepted socket in the background.
    fn start_handshake(&mut self, socket: TcpStream, remote: SocketAddr) -> io::Result<()> {
        if !ConnectionClass::Peer.may_keep(&socket) {
            let reason = "too few file descriptors are left: raise the hard limit on open files";
            return Err(io::Error::other(reason));
        }

        socket.set_nodelay(true)?;
        let port = self.port.clone();
        // Over the limit: drop the socket, which closes the connection.
        let Some(permit) = self.limit.take(ClientNetwork::from_ip(remote.ip()), 1) else {
            return Ok(());
        };

        self.handshakes.spawn(async move {
            let _permit = permit;
            let stream = port.open(socket, remote, HANDSHAKE_TIMEOUT).await?;
            Some((Box::new(stream) as Box<dyn Duplex>, remote.to_string()))
        });
        Ok(())
    }
}

impl Acceptor for TcpAcceptor {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, String)>> {
        async move {
            loop {
                let has_capacity = self.handshakes.len() < PEER_CONNECTIONS_MAX;
                tokio::select! {
                    biased;
                    Some(opened) = self.handshakes.join_next() => {
                        if let Ok(Some(connection)) = opened {
                            return Ok(connection);
                        }
                    }
                    accepted = self.listener.accept(), if has_capacity => {
                        let (socket, remote) = accepted?;
                        self.start_handshake(socket, remote)?;
                    }
                }
            }
        }
        .boxed()
    }

    fn addr(&self) -> String {
        self.addr.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use roost_net::clock::Clock;
    use roost_net::tls::{Authority, Files, Subject};

    use super::*;

    /// Returns a TLS configuration with a certificate for `host`, issued by the CA in `dir`.
    /// Creates the CA if necessary.
    fn tls(dir: &Path, host: &str) -> Arc<Tls> {
        let now_s = Clock::system().wall_ms() / 1_000;
        let path = |name: &str| dir.join(name);
        if !path("ca.crt").exists() {
            let root = Authority::generate(1, now_s).unwrap();
            fs::write(path("ca.crt"), root.certificate).unwrap();
            fs::write(path("ca.key"), root.key).unwrap();
        }

        let read = |name| fs::read_to_string(path(name)).unwrap();
        let authority = Authority::from_pem(&read("ca.crt"), &read("ca.key")).unwrap();
        let node =
            authority.issue_certificate(Subject::Node(&[host.to_owned()]), 1, now_s).unwrap();
        let certificate = path(&format!("{host}.crt"));
        let key = path(&format!("{host}.key"));
        fs::write(&certificate, node.certificate).unwrap();
        fs::write(&key, node.key).unwrap();

        let ca = Some(path("ca.crt"));
        Tls::from_files(Files { certificate, key, ca, ..Files::default() }).unwrap()
    }

    /// Sends a greeting from `caller` to `listener`. Fails with the reason if there is no response.
    async fn greet(caller: &dyn Net, listener: &dyn Net) -> Result<(), String> {
        let mut acceptor = listener.listen("127.0.0.1:0").await.unwrap();
        let addr = acceptor.addr();
        let server = tokio::spawn(async move {
            while let Ok((mut io, _)) = acceptor.accept().await {
                let mut text = [0; 5];
                if io.read_exact(&mut text).await.is_ok() && &text == b"hello" {
                    io.write_u8(1).await.unwrap();
                    io.flush().await.unwrap();
                }
            }
        });

        let exchange = async {
            let mut io = caller.connect(&addr).await?;
            io.write_all(b"hello").await?;
            io.flush().await?;
            io.read_u8().await
        };

        let result = exchange.await;
        server.abort();
        result.map(drop).map_err(|err| err.to_string())
    }

    #[tokio::test]
    async fn plaintext_and_tls_nodes_interoperate_unless_tls_is_required() {
        let [ours, theirs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let here = tls(ours.path(), "127.0.0.1");
        let elsewhere = tls(ours.path(), "roost-1");
        let untrusted = tls(theirs.path(), "127.0.0.1");
        let optional = |tls: &Arc<Tls>| TcpNet::new(Some(tls.clone()), TlsMode::Optional);
        let required = |tls: &Arc<Tls>| TcpNet::new(Some(tls.clone()), TlsMode::Required);

        for result in [
            greet(&required(&here), &required(&here)).await,
            greet(&required(&here), &optional(&here)).await,
            greet(&optional(&here), &required(&here)).await,
            greet(&optional(&here), &TcpNet::default()).await,
            greet(&TcpNet::default(), &optional(&here)).await,
            // Nodes that do not trust each other connect without TLS.
            greet(&optional(&untrusted), &optional(&here)).await,
        ] {
            assert_eq!(result, Ok(()));
        }

        assert!(greet(&TcpNet::default(), &required(&here)).await.is_err());
        for (listener, reason) in [
            (None, "is not using TLS"),
            (Some(&elsewhere), "not valid for 127.0.0.1, only for roost-1"),
            (Some(&untrusted), "unknown authority"),
        ] {
            let listener = listener.map_or_else(TcpNet::default, required);
            let message = greet(&required(&here), &listener).await.unwrap_err();
            assert!(message.contains(reason), "{message}");
        }
    }
}
