//! Tests real handshakes over real sockets, with certificates like those from `roost cert`.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, HandshakeKind, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::coop::{consume_budget, has_budget_remaining};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use roost_core::limits::{ARRIVAL_MS_MAX, TLS_HANDSHAKES_MAX};

use super::credentials::NodeCredentials;
use super::{
    Authority, Files, Greeting, Issued, Port, Stream, Subject, Tls, TlsError, TlsFiles, TlsMode,
    reason,
};
use crate::clock::Clock;
use crate::testing::PollDeadline;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A CA, and a directory with a node's TLS files.
struct Fixture {
    dir: tempfile::TempDir,
    root: Issued,
    authority: Authority,
}

impl Fixture {
    fn new() -> Fixture {
        let root = Authority::generate(10, now_s()).unwrap();
        let authority = Authority::from_pem(&root.certificate, &root.key).unwrap();
        let ground = Fixture { dir: tempfile::tempdir().unwrap(), root, authority };
        ground.renew();
        fs::write(ground.path("ca.crt"), &ground.root.certificate).unwrap();
        ground
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        Path::new(self.dir.path()).join(name)
    }

    /// Issues a new certificate for the node and writes it to its files.
    fn renew(&self) {
        let names = ["localhost".to_owned(), "127.0.0.1".to_owned()];
        let node = self.authority.issue_certificate(Subject::Node(&names), 5, now_s()).unwrap();
        fs::write(self.path("node.crt"), node.certificate).unwrap();
        fs::write(self.path("node.key"), node.key).unwrap();
    }

    /// Like `renew`, but the certificate only allows `serverAuth`.
    fn renew_for_servers_only(&self) -> Issued {
        let ca_key = rcgen::KeyPair::from_pem(&self.root.key).unwrap();
        let issuer = rcgen::Issuer::new(super::issue::ca_params(&ca_key), ca_key);
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];

        let certificate = params.signed_by(&key, &issuer).unwrap().pem();
        fs::write(self.path("node.crt"), &certificate).unwrap();
        fs::write(self.path("node.key"), key.serialize_pem()).unwrap();
        Issued { certificate, key: key.serialize_pem(), expires_s: u64::MAX }
    }

    /// Loads the files as a node that uses TLS with other nodes would.
    fn peer(&self) -> Arc<Tls> {
        Tls::from_files(Files { ca: Some(self.path("ca.crt")), ..self.files() }).unwrap()
    }

    fn files(&self) -> Files {
        Files { certificate: self.path("node.crt"), key: self.path("node.key"), ..Files::default() }
    }

    fn port(&self, files: Files, mode: TlsMode) -> Port {
        Port::new(Some(Tls::from_files(files).unwrap()), "test", mode)
    }

    /// Returns a client that trusts the CA and presents `identity`.
    fn client(&self, identity: Option<&Issued>) -> TlsConnector {
        let mut roots = RootCertStore::empty();
        roots.add(der(&self.root)).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);

        let config = match identity {
            None => builder.with_no_client_auth(),
            Some(issued) => {
                let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap();
                builder.with_client_auth_cert(vec![der(issued)], key).unwrap()
            }
        };
        Arc::new(config).into()
    }
}

fn now_s() -> u64 {
    Clock::system().wall_ms() / 1_000
}

fn der(issued: &Issued) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap()
}

/// Connects `client` to `port`, and returns the client's and the server's end after the handshake.
async fn connect(
    port: &Port,
    client: &TlsConnector,
    name: &str,
) -> (io::Result<TlsStream<TcpStream>>, Option<Stream<TcpStream>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let connecting = async {
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.connect(name, socket).await
    };
    let accepting = async {
        let (socket, peer) = listener.accept().await.unwrap();
        port.open(socket, peer, TIMEOUT).await
    };
    tokio::join!(connecting, accepting)
}

/// Returns whether `caller` can connect to the peer port of `node`.
async fn admits_peer(node: &Arc<Tls>, caller: &Tls) -> bool {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let outbound = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (inbound, peer) = listener.accept().await.unwrap();

    let port = Port::for_nodes(node.clone(), true);
    let connecting = caller.connect_to_peer("localhost:7081", outbound);
    let (connected, _) = tokio::join!(connecting, port.open(inbound, peer, TIMEOUT));
    connected.is_ok()
}

#[tokio::test]
async fn one_port_serves_clients_with_and_without_tls() {
    let fixture = Fixture::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for (mode, greeting) in [
        (TlsMode::Off, Greeting::Plain),
        (TlsMode::Optional, Greeting::Plain),
        (TlsMode::Required, Greeting::Refused),
    ] {
        let port = fixture.port(fixture.files(), mode);
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(b"GET").await.unwrap();

        let (mut socket, peer) = listener.accept().await.unwrap();
        assert_eq!(port.detect_tls(&socket, peer, TIMEOUT).await.unwrap(), greeting, "{mode:?}");
        let mut prefix = [0; 3];
        socket.read_exact(&mut prefix).await.unwrap();
        assert_eq!(&prefix, b"GET", "the greeting consumes no bytes");

        if mode != TlsMode::Off {
            let (client_end, server_end) = connect(&port, &fixture.client(None), "localhost").await;
            assert!(matches!(server_end, Some(Stream::Secure(_))) && client_end.is_ok());
        }
    }
}

#[test]
fn key_that_does_not_match_the_certificate_is_rejected() {
    let fixture = Fixture::new();
    fs::write(fixture.path("node.key"), &fixture.root.key).unwrap();
    let err = NodeCredentials::load(fixture.files()).err().unwrap();
    let TlsError::Setting { key: "tls.key", cause } = &err else { panic!("{err}") };
    assert!(matches!(**cause, TlsError::KeyMismatch { .. }), "{err}");

    let err = err.to_string();
    assert!(
        err.starts_with("tls.key: ") && err.contains("does not match the certificate"),
        "{err}"
    );
}

#[tokio::test]
async fn changed_files_are_reloaded_without_closing_connections() {
    let fixture = Fixture::new();
    let port = fixture.port(fixture.files(), TlsMode::Optional);
    let client = fixture.client(None);
    let (client_end, server_end) = connect(&port, &client, "localhost").await;
    let mut client_end = client_end.unwrap();
    let mut server_end = server_end.unwrap();
    let peer_certificate = |stream: &TlsStream<TcpStream>| {
        stream.get_ref().1.peer_certificates().unwrap()[0].clone().into_owned()
    };
    let before = peer_certificate(&client_end);

    fixture.renew();
    let loaded = async {
        while peer_certificate(&connect(&port, &client, "localhost").await.0.unwrap()) == before {}
    };
    tokio::time::timeout(TIMEOUT, loaded).await.expect("the new certificate is in use");

    server_end.write_all(b"still here").await.unwrap();
    server_end.flush().await.unwrap();
    let mut text = [0; 10];
    client_end.read_exact(&mut text).await.unwrap();
    assert_eq!(&text, b"still here");
}

#[tokio::test]
async fn certificate_from_another_ca_is_loaded_once_an_operator_confirms_it() {
    let fixture = Fixture::new();
    let other = Fixture::new();
    let tls = Tls::from_files(fixture.files()).unwrap();
    let port = Port::new(Some(tls.clone()), "test", TlsMode::Optional);
    for name in ["node.crt", "node.key"] {
        fs::copy(other.path(name), fixture.path(name)).unwrap();
    }

    let is_rejected = || tls.examine(false).2.is_some_and(|err| err.contains("a different CA"));
    let rejected = async {
        while !is_rejected() {
            connect(&port, &fixture.client(None), "localhost")
                .await
                .0
                .expect("the previous certificate is still in use");
        }
    };
    tokio::time::timeout(TIMEOUT, rejected).await.expect("the new certificate is rejected");
    connect(&port, &fixture.client(None), "localhost")
        .await
        .0
        .expect("the previous certificate is still in use");

    tls.confirm_authority();
    let loaded =
        async { while connect(&port, &other.client(None), "localhost").await.0.is_err() {} };
    tokio::time::timeout(TIMEOUT, loaded).await.expect("the new certificate is in use");
}

#[tokio::test]
async fn a_node_that_follows_ca_changes_loads_a_certificate_together_with_its_ca() {
    let fixture = Fixture::new();
    let other = Fixture::new();
    let tls = fixture.peer();
    tls.follow_ca_changes();
    let port = Port::new(Some(tls.clone()), "test", TlsMode::Optional);

    for name in ["node.crt", "node.key"] {
        fs::copy(other.path(name), fixture.path(name)).unwrap();
    }
    let rejected = async {
        while !tls.examine(true).2.is_some_and(|err| err.contains("not in tls.ca")) {
            connect(&port, &fixture.client(None), "localhost").await.0.unwrap();
        }
    };
    tokio::time::timeout(TIMEOUT, rejected).await.expect("the certificate alone is rejected");

    fs::copy(other.path("ca.crt"), fixture.path("ca.crt")).unwrap();
    let restarted = fixture.peer();
    let admitted = async { while !admits_peer(&tls, &restarted).await {} };
    tokio::time::timeout(TIMEOUT, admitted).await.expect("a restarted node is admitted");
}

#[tokio::test]
async fn a_server_only_certificate_identifies_a_peer_but_not_a_client() {
    let fixture = Fixture::new();
    assert!(!super::is_server_only(&fixture.path("node.crt")));
    let issued = fixture.renew_for_servers_only();
    assert!(super::is_server_only(&fixture.path("node.crt")));

    let tls = fixture.peer();
    assert!(admits_peer(&tls, &fixture.peer()).await);

    let port = Port::new(Some(tls.clone()), "test", TlsMode::Required);
    assert!(connect(&port, &fixture.client(Some(&issued)), "localhost").await.1.is_none());

    let foreign = Fixture::new();
    foreign.renew_for_servers_only();
    fs::copy(fixture.path("ca.crt"), foreign.path("ca.crt")).unwrap();
    assert!(!admits_peer(&tls, &foreign.peer()).await);
}

#[tokio::test]
async fn a_self_signed_client_certificate_is_accepted_while_it_is_trusted_and_valid() {
    let self_signed = |adjust: fn(&mut rcgen::CertificateParams)| {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = super::issue::ca_params(&key);
        adjust(&mut params);
        let certificate = params.self_signed(&key).unwrap().pem();
        Issued { certificate, key: key.serialize_pem(), expires_s: u64::MAX }
    };
    let trusted = self_signed(|_| {});
    let unknown = self_signed(|_| {});
    let expired = self_signed(|params| params.not_after = rcgen::date_time_ymd(2001, 1, 1));
    let for_servers = self_signed(|params| {
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    });

    let fixture = Fixture::new();
    let bundle = [&fixture.root, &trusted, &expired, &for_servers];
    fs::write(fixture.path("ca.crt"), bundle.map(|issued| &*issued.certificate).concat()).unwrap();
    let port = Port::new(Some(fixture.peer()), "test", TlsMode::Required);

    let mut accepted = Vec::new();
    for issued in [&trusted, &unknown, &expired, &for_servers] {
        accepted.push(connect(&port, &fixture.client(Some(issued)), "localhost").await.1.is_some());
    }
    assert_eq!(accepted, [true, false, false, false]);
}

#[tokio::test]
async fn rejected_clients_are_reported_but_disconnects_are_not() {
    let fixture = Fixture::new();
    let tls = Tls::from_files(fixture.files()).unwrap();
    let port = Port::new(Some(tls.clone()), "test", TlsMode::Optional);
    let (sender, mut reported) = tokio::sync::mpsc::unbounded_channel();
    tls.report_refusals(move |address, message| {
        sender.send((address.to_string(), message)).unwrap()
    });

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut leaving = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    // Send only the start of a TLS record header.
    leaving.write_all(&[0x16, 3, 1, 0]).await.unwrap();
    drop(leaving);
    let (socket, peer) = listener.accept().await.unwrap();
    assert!(port.open(socket, peer, TIMEOUT).await.is_none());

    let other_ca = Fixture::new();
    assert!(connect(&port, &other_ca.client(None), "localhost").await.1.is_none());
    let (address, message) = reported.recv().await.unwrap();
    assert_eq!(address, "127.0.0.1");
    assert!(message.contains("does not trust the CA"), "{message}");
}

#[tokio::test]
async fn queued_handshake_is_abandoned_when_the_client_disconnects() {
    let fixture = Fixture::new();
    let port = fixture.port(fixture.files(), TlsMode::Optional);
    let gate = port.gate().unwrap();
    let mut turns = Vec::new();
    for _ in 0..TLS_HANDSHAKES_MAX {
        turns.push(gate.turn().await);
    }

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    let client = fixture.client(None);
    let mut connecting = Box::pin(client.connect(name, socket));
    let (socket, peer) = listener.accept().await.unwrap();
    let mut accepting = Box::pin(port.open(socket, peer, TIMEOUT));

    let deadline = PollDeadline::start();
    while gate.load().waiting == 0 {
        deadline.check();
        assert!(futures::poll!(connecting.as_mut()).is_pending());
        assert!(futures::poll!(accepting.as_mut()).is_pending());
        tokio::task::yield_now().await;
    }

    drop(connecting);
    let noticed = tokio::time::timeout(Duration::from_millis(ARRIVAL_MS_MAX / 2), accepting).await;
    assert!(noticed.expect("it stops waiting").is_none());
}

#[tokio::test]
async fn client_with_a_certificate_never_resumes_a_session() {
    let fixture = Fixture::new();
    let files = Files { ca: Some(fixture.path("ca.crt")), ..fixture.files() };
    let port = fixture.port(files, TlsMode::Optional);
    let ann = fixture.authority.issue_certificate(Subject::Client("ann"), 5, now_s()).unwrap();
    let client = fixture.client(Some(&ann));

    for _ in 0..2 {
        let (client_end, server_end) = connect(&port, &client, "localhost").await;
        let mut client_end = client_end.unwrap();
        let mut server_end = server_end.unwrap();
        assert_eq!(client_end.get_ref().1.handshake_kind(), Some(HandshakeKind::Full));
        // Any session tickets would arrive along with this byte.
        server_end.write_all(b"x").await.unwrap();
        server_end.flush().await.unwrap();
        client_end.read_u8().await.unwrap();
    }
}

#[tokio::test]
async fn session_resumes_on_any_node_of_the_cluster_and_nowhere_else() {
    let fixture = Fixture::new();
    let port = |shared: &str, ca| {
        let files = Files { ca, shared: Some(shared.to_owned()), ..fixture.files() };
        fixture.port(files, TlsMode::Optional)
    };
    let ca = || Some(fixture.path("ca.crt"));
    let first = port("secret", ca());
    let other = port("secret", ca());
    let other_cluster = port("another secret", ca());
    let no_client_ca = port("secret", None);
    let files = TlsFiles { ca: Some(fixture.path("ca.crt")), ..TlsFiles::default() };
    let client: TlsConnector = Arc::new(files.load_for_cluster().unwrap()).into();

    for (port, name, kind) in [
        (&first, "localhost", HandshakeKind::Full),
        (&other, "localhost", HandshakeKind::Resumed),
        (&first, "LocalHost", HandshakeKind::Resumed),
        // A session is tied to its host name. Clients send no name when they connect by address.
        (&first, "127.0.0.1", HandshakeKind::Full),
        (&other, "127.0.0.1", HandshakeKind::Resumed),
        (&other_cluster, "localhost", HandshakeKind::Full),
        (&no_client_ca, "localhost", HandshakeKind::Full),
        // This node requests a client certificate, and the previous one did not.
        (&first, "localhost", HandshakeKind::Full),
    ] {
        let (client_end, server_end) = connect(port, &client, name).await;
        let mut client_end = client_end.unwrap();
        let mut server_end = server_end.unwrap();
        assert_eq!(client_end.get_ref().1.handshake_kind(), Some(kind), "{name}");
        // The tickets arrive before this byte.
        server_end.write_all(b"x").await.unwrap();
        server_end.flush().await.unwrap();
        assert_eq!(client_end.read_u8().await.unwrap(), b'x');
    }

    // The client has tickets, but does not trust this node's new CA.
    let replaced = Fixture::new();
    let files = Files { ca: ca(), shared: Some("secret".to_owned()), ..replaced.files() };
    let (result, _) = connect(&fixture.port(files, TlsMode::Optional), &client, "localhost").await;
    let message = reason::for_client(&result.unwrap_err()).unwrap();
    assert!(message.contains("unknown authority"), "{message}");
}

#[tokio::test]
async fn handshake_failures_are_explained() {
    let fixture = Fixture::new();
    let port = fixture.port(fixture.files(), TlsMode::Optional);
    let explain = |error: io::Error| reason::for_client(&error).unwrap();
    let (error, server_end) = connect(&port, &fixture.client(None), "roost-9").await;
    let text = explain(error.unwrap_err());
    assert!(text.contains("not valid for roost-9, only for localhost, 127.0.0.1"), "{text}");
    assert!(server_end.is_none());

    let (error, _) = connect(&port, &Fixture::new().client(None), "localhost").await;
    assert!(explain(error.unwrap_err()).contains("unknown authority"));

    // A self-signed CA certificate, as `openssl req -x509` creates.
    let self_signed = Fixture::new();
    fs::write(self_signed.path("node.crt"), &self_signed.root.certificate).unwrap();
    fs::write(self_signed.path("node.key"), &self_signed.root.key).unwrap();
    let self_signed_port = self_signed.port(self_signed.files(), TlsMode::Optional);
    let (error, _) = connect(&self_signed_port, &self_signed.client(None), "localhost").await;
    let text = explain(error.unwrap_err());
    assert!(text.contains("CA:TRUE") && text.contains("roost cert"), "{text}");

    let files = Files {
        ca: Some(fixture.path("ca.crt")),
        client_certificate_required: true,
        ..fixture.files()
    };
    let port = fixture.port(files, TlsMode::Optional);

    let ann = fixture.authority.issue_certificate(Subject::Client("ann"), 1, now_s()).unwrap();
    let expired =
        fixture.authority.issue_certificate(Subject::Client("ann"), 1, now_s() - 200_000).unwrap();
    let foreign = {
        let other = Fixture::new();
        other.authority.issue_certificate(Subject::Client("ann"), 1, now_s()).unwrap()
    };
    for (identity, expected_error) in [
        (Some(&ann), None),
        (None, Some("requires a client certificate")),
        (Some(&expired), Some("has expired")),
        (Some(&foreign), Some("CA that issued the client certificate")),
    ] {
        let (client_end, server_end) = connect(&port, &fixture.client(identity), "localhost").await;
        assert_eq!(server_end.is_some(), expected_error.is_none(), "{expected_error:?}");
        if let Some(expected_error) = expected_error {
            // In TLS 1.3, the client finishes its handshake before the server verifies its
            // certificate.
            let text = explain(client_end.unwrap().read_u8().await.unwrap_err());
            assert!(text.contains(expected_error), "{text}");
        }
    }
}

#[tokio::test]
async fn old_tls_version_gets_a_protocol_version_alert() {
    let fixture = Fixture::new();
    let port = fixture.port(fixture.files(), TlsMode::Optional);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();

    // A TLS 1.1 ClientHello: version, random bytes, no session, one cipher suite, no compression.
    let hello = [&[3, 2][..], &[7; 32], &[0, 0, 2, 0, 0x2F, 1, 0]].concat();
    let length = u8::try_from(hello.len()).unwrap();
    let headers = [0x16, 3, 1, 0, length + 4, 1, 0, 0, length];
    client.write_all(&[&headers[..], &hello].concat()).await.unwrap();

    let (socket, peer) = listener.accept().await.unwrap();
    assert!(port.open(socket, peer, TIMEOUT).await.is_none());
    let mut alert = [0; 7];
    client.read_exact(&mut alert).await.unwrap();
    assert_eq!((alert[0], alert[6]), (0x15, 70), "protocol_version: {alert:?}");
}

#[tokio::test]
async fn a_task_without_cooperative_budget_can_still_read() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let mut server_end = Stream::Plain(listener.accept().await.unwrap().0);
    client.write_all(b"hello").await.unwrap();
    server_end.readable().await.unwrap();

    // A new task can start like this, because it inherits the budget of the task that spawned it.
    while has_budget_remaining() {
        consume_budget().await;
    }

    let mut received = BytesMut::with_capacity(5);
    server_end.readable().await.unwrap();
    assert_eq!(server_end.try_read_buf(&mut received).unwrap(), 5);
}

#[tokio::test]
async fn buffered_tls_data_is_flushed_while_waiting_for_readiness() {
    const BYTES: usize = 3 << 20;
    let fixture = Fixture::new();
    let port = fixture.port(fixture.files(), TlsMode::Optional);
    let (client_end, server_end) = connect(&port, &fixture.client(None), "localhost").await;
    let mut client_end = client_end.unwrap();
    let mut server_end = server_end.unwrap();

    let data: Vec<u8> = (0..BYTES).map(|index| (index % 251) as u8).collect();
    let sending = async {
        let mut sent = 0;
        while sent < BYTES {
            server_end.ready(Some(Interest::WRITABLE)).await.unwrap();
            match server_end.try_write(&data[sent..]) {
                Ok(count) => sent += count,
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
            }
        }

        // From here on, only waiting for the client flushes what is still buffered.
        server_end.readable().await.unwrap();

        let mut response = BytesMut::with_capacity(2);
        while response.len() < 5 {
            server_end.readable().await.unwrap();
            match server_end.try_read_buf(&mut response) {
                Ok(count) => assert!(count > 0),
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
            }
            response.reserve(2);
        }
        assert!(b"got it".starts_with(&response), "{response:?}");
        server_end
    };

    let receiving = async {
        let mut received = vec![0; BYTES];
        client_end.read_exact(&mut received).await.unwrap();
        assert!(received == data);
        client_end.write_all(b"got it").await.unwrap();
        client_end.flush().await.unwrap();
        drop(client_end);
    };

    let (mut server_end, ()) = tokio::join!(sending, receiving);

    // The client closed its socket without `close_notify`, which must read as a normal EOF.
    let mut rest = Vec::new();
    server_end.read_to_end(&mut rest).await.unwrap();
}
