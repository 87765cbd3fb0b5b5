use std::path::PathBuf;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{Probe, ProbeFailure};
use crate::tls::{Connector, TlsFiles};

/// How long the CA certificates are cached before they are reloaded.
const AGE_MAX: Duration = Duration::from_secs(60);

/// The TLS settings of a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeTls {
    /// The `name:port` by which the probe addresses the server. The server's certificate must
    /// contain the name.
    pub server: String,
    /// Whether to skip verification of the server's certificate.
    pub accepts_any: bool,
}

/// The CAs that a node trusts when probing.
#[derive(Debug)]
pub(super) struct TrustStore {
    /// A file of CA certificates to trust in addition to the system's.
    ca: Option<PathBuf>,

    /// The connector, and when its CAs were loaded.
    cached: Mutex<Option<(Connector, Instant)>>,
}

impl TrustStore {
    pub(super) fn new(ca: Option<PathBuf>) -> TrustStore {
        TrustStore { ca, cached: Mutex::default() }
    }

    /// Returns a TLS connector with the settings in `secure`. Fails if no CAs can be loaded.
    pub(super) async fn connector(&self, secure: &ProbeTls) -> Result<Connector, String> {
        if secure.accepts_any {
            return Connector::unverified(&TlsFiles::default()).map_err(|err| err.to_string());
        }

        let mut cached = self.cached.lock().await;
        if let Some((connector, _)) =
            cached.as_ref().filter(|(_, loaded_at)| loaded_at.elapsed() < AGE_MAX)
        {
            return Ok(connector.clone());
        }

        let ca = self.ca.clone();
        let loading = spawn_blocking(move || Connector::with_system_roots(ca.as_deref()));
        let connector = loading.await.map_err(|err| err.to_string())?;
        let connector = connector.map_err(|err| err.to_string())?;
        *cached = Some((connector.clone(), Instant::now()));
        Ok(connector)
    }
}

impl Probe {
    /// Runs the probe once over TLS. It reuses `socket` instead of opening another connection,
    /// because servers log errors for connections that close before the handshake.
    pub(super) async fn run_over_tls(
        &self,
        socket: TcpStream,
        connector: &Connector,
        server: &str,
    ) -> Result<(), ProbeFailure> {
        let protocols: &[&str] = if matches!(self, Probe::Grpc { .. }) { &["h2"] } else { &[] };
        let stream = connector.connect_with_alpn(protocols, socket, server).await;
        let stream = stream.map_err(|err| ProbeFailure::new(self, &err.to_string()))?;
        self.run_over(stream, "https", server).await
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::fs;
    use std::net::SocketAddr;
    use std::path::Path;

    use http_body_util::Full;
    use hyper::body::{Bytes, Incoming};
    use hyper::server::conn::{http1, http2};
    use hyper::service::service_fn;
    use hyper::{Request, Response};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::net::TcpListener;

    use roost_core::identity::Network;

    use super::*;
    use crate::clock::Clock;
    use crate::probe::{NetProber, ProbeOutcome, ProbeTarget, Prober};
    use crate::tls::{Authority, Files, Port, Subject, Tls, TlsMode};

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// Starts a healthy server named `web.example`, and writes its CA certificate to `dir`.
    async fn serve(dir: &Path, is_http2: bool) -> SocketAddr {
        let now_s = Clock::system().wall_ms() / 1_000;
        let root = Authority::generate(10, now_s).unwrap();
        let authority = Authority::from_pem(&root.certificate, &root.key).unwrap();
        let names = ["web.example".to_owned()];
        let issued = authority.issue_certificate(Subject::Node(&names), 5, now_s).unwrap();

        let certificate = dir.join("web.crt");
        let key = dir.join("web.key");
        fs::write(dir.join("ca.crt"), &root.certificate).unwrap();
        fs::write(&certificate, &issued.certificate).unwrap();
        fs::write(&key, &issued.key).unwrap();

        let files = Files { certificate, key, ..Files::default() };
        let port = Port::new(Some(Tls::from_files(files).unwrap()), "test", TlsMode::Required);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let service = service_fn(|_: Request<Incoming>| async {
            let serving: &[u8] = &[0, 0, 0, 0, 2, 0x08, 0x01];
            Ok::<_, Infallible>(Response::new(Full::<Bytes>::from(serving)))
        });

        tokio::spawn(async move {
            while let Ok((socket, peer)) = listener.accept().await {
                let port = port.clone();
                tokio::spawn(async move {
                    let Some(stream) = port.open(socket, peer, TIMEOUT).await else { return };
                    let io = TokioIo::new(stream);
                    // The client disconnects as soon as it has the response, so ignore errors.
                    let _ = if is_http2 {
                        let server = http2::Builder::new(TokioExecutor::new());
                        server.serve_connection(io, service).await
                    } else {
                        http1::Builder::new().serve_connection(io, service).await
                    };
                });
            }
        });
        address
    }

    #[tokio::test]
    async fn certificate_and_name_are_verified_unless_verification_is_skipped() {
        for is_http2 in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let at = serve(dir.path(), is_http2).await;
            let probe = if is_http2 {
                Probe::Grpc { addr: at.to_string(), service: String::new() }
            } else {
                Probe::Http { url: format!("http://{at}/health?full=1") }
            };
            let prober =
                |ca| NetProber::new(vec![Network::parse("127.0.0.0/8").unwrap()], false, ca);
            let trusting = prober(Some(dir.path().join("ca.crt"))).unwrap();
            let untrusting = prober(None).unwrap();
            let passes =
                async |prober: &NetProber, probe: &Probe, name: &str, accepts_any: bool| {
                    let tls =
                        Some(ProbeTls { server: format!("{name}:{}", at.port()), accepts_any });
                    let target =
                        ProbeTarget { at, probe: probe.clone(), http: None, tls, within: TIMEOUT };
                    prober.probe(target).await.0 == ProbeOutcome::Answers
                };

            assert!(passes(&trusting, &probe, "web.example", false).await, "{probe}");
            let tcp = Probe::Tcp { addr: at.to_string() };
            assert!(passes(&trusting, &tcp, "web.example", false).await);
            for probe in [&probe, &tcp] {
                assert!(!passes(&trusting, probe, "other.example", false).await, "{probe}");
                assert!(!passes(&untrusting, probe, "web.example", false).await, "{probe}");
                assert!(passes(&untrusting, probe, "other.example", true).await, "{probe}");
            }
        }
    }
}
