//! Measures the CPU cost of a TLS handshake on an otherwise idle server.
//!
//! ```sh
//! cargo run --profile dist -p roost-net --features server --example handshakes
//! ```
//!
//! Both client and server use plain rustls. Connections are made one at a time, and each exchanges
//! one byte so that the client also receives the server's session tickets.

use std::error::Error;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use roost_net::clock::Clock;
use roost_net::tls::{Authority, Subject};
use rustls::client::Resumption;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, Stream,
};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const CONNECTIONS: u32 = 5_000;
const HOST: &str = "localhost";
const DAYS: u32 = 1;

fn main() -> Outcome<()> {
    let (server, client) = configurations()?;
    for (name, resumption) in [
        ("full handshake", Resumption::disabled()),
        ("resumed session", Resumption::in_memory_sessions(1)),
    ] {
        let mut client = client.clone();
        client.resumption = resumption;
        let cost = measure(server.clone(), Arc::new(client))?;
        println!("{name}: {} µs of processor time in the server", cost.as_micros());
    }
    Ok(())
}

/// Returns the configurations of a server and of a client that trusts it.
fn configurations() -> Outcome<(Arc<ServerConfig>, ClientConfig)> {
    let now_s = Clock::system().wall_ms() / 1_000;
    let authority = Authority::generate(DAYS, now_s)?;
    let issued = Authority::from_pem(&authority.certificate, &authority.key)?.issue_certificate(
        Subject::Node(&[HOST.to_owned()]),
        DAYS,
        now_s,
    )?;

    let certificate = CertificateDer::from_pem_slice(issued.certificate.as_bytes())?;
    let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes())?;
    let provider = Arc::new(default_provider());
    let server = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)?;

    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.certificate.as_bytes())?)?;
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok((Arc::new(server), client))
}

/// Returns the server's average CPU time per connection.
fn measure(server: Arc<ServerConfig>, client: Arc<ClientConfig>) -> Outcome<Duration> {
    let listener = TcpListener::bind((HOST, 0))?;
    let address = listener.local_addr()?;
    let serving = thread::spawn(move || serve(&listener, &server));
    for _ in 0..CONNECTIONS {
        connect(address, client.clone())?;
    }
    serving.join().expect("the server does not panic")
}

fn serve(listener: &TcpListener, config: &Arc<ServerConfig>) -> Outcome<Duration> {
    let start = thread_time()?;
    for _ in 0..CONNECTIONS {
        let (mut socket, _) = listener.accept()?;
        let mut connection = ServerConnection::new(config.clone())?;
        let mut stream = Stream::new(&mut connection, &mut socket);
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        stream.write_all(&byte)?;
    }
    Ok((thread_time()? - start) / CONNECTIONS)
}

fn connect(address: SocketAddr, config: Arc<ClientConfig>) -> Outcome<()> {
    let mut socket = TcpStream::connect(address)?;
    let mut connection = ClientConnection::new(config, ServerName::try_from(HOST)?)?;
    let mut stream = Stream::new(&mut connection, &mut socket);
    stream.write_all(&[1])?;
    stream.read_exact(&mut [0])?;
    Ok(())
}

/// Returns the CPU time that this thread has used so far.
fn thread_time() -> Outcome<Duration> {
    Ok(Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?))
}
