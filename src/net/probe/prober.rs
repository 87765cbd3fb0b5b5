use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use nix::errno::Errno;
use tokio::net::TcpStream;
use tokio::time::timeout;

use roost_core::identity::Network;

use super::http::HttpRequest;
use super::names::{HostLookup, start_lookup};
use super::secure::{ProbeTls, TrustStore};
use super::{Probe, ProbeFailure};
use crate::name_cache::NameCache;
use crate::process::ConnectionClass;

/// The outcome of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// The target is healthy.
    Answers,
    /// The target works, but reports a warning.
    Warns,
    /// The host refused the connection, so nothing is listening on the port.
    Refuses,
    /// The target timed out or reported a failure.
    Silent,
    /// Inconclusive, because this node was unable to run the probe. It comes with a reason only if
    /// an operator has to fix the cause, and without one if the node merely lacked capacity.
    Unasked,
}

/// The outcome of a probe, and a human-readable reason if it did not pass.
pub type Probed = (ProbeOutcome, String);

/// A probe for a node to run, with its address and options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeTarget {
    /// The address to connect to.
    pub at: SocketAddr,
    /// The probe to run against the address.
    pub probe: Probe,
    /// The request that an HTTP probe sends. `None` for a plain GET.
    pub http: Option<HttpRequest>,
    /// The TLS settings. `None` for plaintext.
    pub tls: Option<ProbeTls>,
    /// The timeout for the whole probe.
    pub within: Duration,
}

/// Runs probes on behalf of a node.
pub trait Prober: Send + Sync + 'static {
    /// Returns whether this node may probe `ip`.
    fn allows(&self, ip: IpAddr) -> bool;

    /// Returns whether this node may probe clients at the addresses that they connect from.
    fn asks_clients(&self) -> bool {
        false
    }

    /// Returns whether the given network may contain an address that this node is allowed to probe.
    fn allows_some(&self, _network: Network) -> bool {
        true
    }

    /// Returns the addresses of the host name `host`, or why it has none. The caller must check
    /// which of them are allowed.
    fn resolve(&self, _host: &str) -> BoxFuture<'static, Result<Vec<IpAddr>, String>> {
        std::future::ready(Err("this node does not resolve host names".to_owned())).boxed()
    }

    /// Waits until this node has the capacity to [resolve](Self::resolve) `host` for a check that
    /// `client` has registered, and starts the lookup.
    fn start_lookup(&self, host: &str, _client: Option<IpAddr>) -> BoxFuture<'static, HostLookup> {
        std::future::ready(self.resolve(host)).boxed()
    }

    /// Probes `target`. The caller must have checked that its address is allowed.
    fn probe(&self, target: ProbeTarget) -> BoxFuture<'static, Probed>;
}

/// A `Prober` that is restricted to the configured networks. Without this restriction, any client
/// that can register could make a node connect to an arbitrary address.
#[derive(Clone, Debug)]
pub struct NetProber {
    networks: Vec<Network>,
    /// Whether clients may be probed at the addresses that they connect from.
    probes_clients: bool,
    trust: Arc<TrustStore>,
    names: NameCache,
}

impl NetProber {
    /// Creates a prober for `networks` and, if `asks_clients` is set, for clients at their own
    /// addresses. Returns `None` if it would not be allowed to probe anything.
    ///
    /// TLS probes trust the CAs in the file `ca` in addition to the system's.
    pub fn new(
        networks: Vec<Network>,
        asks_clients: bool,
        ca: Option<PathBuf>,
    ) -> Option<NetProber> {
        let trust = Arc::new(TrustStore::new(ca));
        let is_useful = asks_clients || !networks.is_empty();
        let names = NameCache::default();
        is_useful.then_some(NetProber { networks, probes_clients: asks_clients, trust, names })
    }
}

impl Prober for NetProber {
    fn allows(&self, ip: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(ip))
    }

    fn asks_clients(&self) -> bool {
        self.probes_clients
    }

    fn allows_some(&self, network: Network) -> bool {
        self.networks.iter().any(|allowed| allowed.overlaps(network))
    }

    fn resolve(&self, host: &str) -> BoxFuture<'static, Result<Vec<IpAddr>, String>> {
        self.start_lookup(host, None).flatten().boxed()
    }

    fn start_lookup(&self, host: &str, client: Option<IpAddr>) -> BoxFuture<'static, HostLookup> {
        start_lookup(self.names.clone(), host.to_owned(), client).boxed()
    }

    fn probe(&self, target: ProbeTarget) -> BoxFuture<'static, Probed> {
        let ProbeTarget { at, probe, http, tls, within } = target;
        let trust = self.trust.clone();
        let name = http.as_ref().map_or_else(|| probe.to_string(), |request| request.url.clone());
        let timeout_message = format!("{name}: no answer within {} ms", within.as_millis());

        let probing = async move {
            let socket = match TcpStream::connect(at).await {
                // The last file descriptors are reserved for storage.
                Ok(socket) if !ConnectionClass::Peer.may_keep(&socket) => {
                    return (ProbeOutcome::Unasked, String::new());
                }
                Ok(socket) => socket,
                Err(err) => {
                    return failed(
                        outcome_for_os_error(err.raw_os_error()),
                        format!("{name}: {err}"),
                    );
                }
            };

            if let Some(request) = http {
                return request
                    .send(socket, tls, &trust)
                    .await
                    .unwrap_or_else(failure_after_connect);
            }

            let result = match &tls {
                Some(secure) => match trust.connector(secure).await {
                    Ok(connector) => probe.run_over_tls(socket, &connector, &secure.server).await,
                    Err(why) => {
                        tracing::debug!(why, "cannot verify the certificates of probed servers");
                        return (ProbeOutcome::Unasked, why);
                    }
                },
                None => probe.run_over(Box::new(socket), "http", probe.server()).await,
            };
            match result {
                Ok(()) => (ProbeOutcome::Answers, String::new()),
                Err(failure) => failure_after_connect(failure),
            }
        };

        timeout(within, probing)
            .map(|probed| probed.unwrap_or((ProbeOutcome::Silent, timeout_message)))
            .boxed()
    }
}

/// Returns the result of a probe that failed after it had connected.
fn failure_after_connect(failure: ProbeFailure) -> Probed {
    tracing::debug!(%failure, "a probe has failed");
    let outcome = match outcome_for_os_error(failure.code) {
        // The port accepted a connection a moment ago, so the provider is not dead.
        ProbeOutcome::Refuses => ProbeOutcome::Silent,
        outcome => outcome,
    };
    failed(outcome, failure.why)
}

/// Returns the result of a probe that an error has ended. A lack of capacity is given no reason.
fn failed(outcome: ProbeOutcome, reason: String) -> Probed {
    (outcome, if outcome == ProbeOutcome::Unasked { String::new() } else { reason })
}

/// Maps an OS error code, if there is one, to what it implies about the target.
fn outcome_for_os_error(code: Option<i32>) -> ProbeOutcome {
    match code.map(Errno::from_raw) {
        Some(Errno::ECONNREFUSED) => ProbeOutcome::Refuses,
        // This node is out of descriptors, ports or memory, or its network is down. That says
        // nothing about the target.
        Some(
            Errno::EMFILE
            | Errno::ENFILE
            | Errno::ENOBUFS
            | Errno::ENOMEM
            | Errno::EAGAIN
            | Errno::EADDRNOTAVAIL
            | Errno::ENETDOWN,
        ) => ProbeOutcome::Unasked,
        _ => ProbeOutcome::Silent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::ReservedPort;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn outcome_distinguishes_healthy_failing_and_closed_ports() {
        let prober =
            NetProber::new(vec![Network::parse("127.0.0.0/8").unwrap()], false, None).unwrap();
        assert!(prober.allows("127.0.0.9".parse().unwrap()));
        assert!(!prober.allows("10.0.0.1".parse().unwrap()));
        let allows_some = |network| prober.allows_some(Network::parse(network).unwrap());
        assert!(allows_some("0.0.0.0/0") && allows_some("127.0.0.9") && !allows_some("10.0.0.0/8"));

        let port = ReservedPort::reserve();
        let listener = port.listen().await;
        let at = port.addr();
        let tcp = Probe::Tcp { addr: at.to_string() };
        let http = Probe::Http { url: format!("http://{at}/health") };
        let server = tokio::spawn(async move {
            let mut statuses = ["200 OK", "503 No"].into_iter().peekable();
            while statuses.peek().is_some() {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = [0; 1024];
                // A TCP probe connects without sending anything.
                if stream.read(&mut request).await.is_ok_and(|count| count > 0) {
                    let status = statuses.next().unwrap();
                    let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
                    stream.write_all(response.as_bytes()).await.unwrap();
                }
            }
        });

        let target = |probe: &Probe| {
            let probe = probe.clone();
            ProbeTarget { at, probe, http: None, tls: None, within: TIMEOUT }
        };
        let healthy = (ProbeOutcome::Answers, String::new());
        assert_eq!(prober.probe(target(&tcp)).await, healthy);
        assert_eq!(prober.probe(target(&http)).await, healthy);
        let (outcome, reason) = prober.probe(target(&http)).await;
        assert!(outcome == ProbeOutcome::Silent && reason.contains("503"), "{outcome:?}: {reason}");

        server.await.unwrap();
        let (outcome, reason) = prober.probe(target(&tcp)).await;
        assert!(
            outcome == ProbeOutcome::Refuses && reason.contains("refused"),
            "{outcome:?}: {reason}"
        );

        assert!(NetProber::new(Vec::new(), false, None).is_none());
    }

    #[test]
    fn local_resource_errors_are_inconclusive() {
        for (code, outcome) in [
            (Errno::EMFILE, ProbeOutcome::Unasked),
            (Errno::ENFILE, ProbeOutcome::Unasked),
            (Errno::ENOBUFS, ProbeOutcome::Unasked),
            (Errno::EADDRNOTAVAIL, ProbeOutcome::Unasked),
            (Errno::ECONNREFUSED, ProbeOutcome::Refuses),
            (Errno::EHOSTUNREACH, ProbeOutcome::Silent),
            (Errno::ECONNRESET, ProbeOutcome::Silent),
        ] {
            assert_eq!(outcome_for_os_error(Some(code as i32)), outcome, "{code}");
        }
        assert_eq!(outcome_for_os_error(None), ProbeOutcome::Silent);
    }

    #[tokio::test]
    async fn os_error_code_is_preserved_for_every_probe_kind() {
        let closed = ReservedPort::reserve();
        let addr = closed.addr();

        for probe in [format!("tcp://{addr}"), format!("http://{addr}/"), format!("grpc://{addr}")]
        {
            let failure = probe.parse::<Probe>().unwrap().run().await.unwrap_err();
            assert_eq!(failure.code, Some(Errno::ECONNREFUSED as i32), "{probe}: {failure}");
        }
    }
}
