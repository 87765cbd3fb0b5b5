//! An example provider. It is an HTTP server that registers itself, reports problems with its
//! registration, and drains before it stops.
//!
//! ```sh
//! cargo run --example provider -- web 127.0.0.1:9001
//! ```
//!
//! The server stops on SIGINT or SIGTERM. It responds with 421 if the `Roost-Incarnation` header
//! shows that a call was meant for another process at the same address.
//!
//! `ROOST_ENDPOINTS` holds the registry's addresses, and defaults to the cluster of `roost dev`. If
//! the registry is down, the server still starts and registers later. If `ROOST_STATE` names a
//! directory, the session is stored there, so that the next run can take over the registration
//! after a crash.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use roost::sdk::{
    Incarnations, Registrar, RegistrarOptions, Registry, ServiceProvider, SessionStore,
    ShutdownOptions,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, name, addr] = args.as_slice() else {
        return Err("usage: provider SERVICE HOST:PORT".into());
    };

    let state = std::env::var_os("ROOST_STATE").map(PathBuf::from);
    let sessions =
        state.map_or_else(|| Ok(SessionStore::default()), |dir| SessionStore::open(&dir))?;
    // Listen before registering, so that consumers never see a closed port.
    let listener = TcpListener::bind(addr).await?;
    let local = listener.local_addr()?;
    let registrar = Registrar::start(
        &[Registry::from_env()?],
        vec![ServiceProvider::new(name, local)],
        &RegistrarOptions { ttl: Duration::from_secs(5), sessions, ..RegistrarOptions::default() },
    );
    let serving = tokio::spawn(serve(
        listener,
        Own {
            name: local.to_string(),
            service: name.clone(),
            incarnations: registrar.incarnations(),
        },
    ));
    let mut states = registrar.states();
    let alarms = tokio::spawn(async move {
        while states.changed().await.is_ok() {
            println!("provider: {:?}", *states.borrow_and_update());
        }
    });

    let (mut terminate, mut interrupt) =
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    // Notify the consumers and serve the remaining calls before stopping.
    for left in registrar.shutdown(ShutdownOptions::default()).await {
        println!("provider: left {left:?}");
    }
    serving.abort();
    alarms.abort();
    Ok(())
}

/// The identity of this provider.
#[derive(Clone)]
struct Own {
    name: String,
    service: String,
    incarnations: Incarnations,
}

async fn serve(listener: TcpListener, own: Own) {
    loop {
        if let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer(stream, own.clone()));
        }
    }
}

/// Responds to one request with this provider's name, unless the request was meant for another
/// process at the same address.
async fn answer(mut stream: TcpStream, own: Own) -> std::io::Result<()> {
    let mut request = Vec::new();
    let mut buffer = [0; 1024];
    while !request.ends_with(b"\r\n\r\n") && request.len() < 8192 {
        let count = stream.read(&mut buffer).await?;
        if count == 0 {
            return Ok(());
        }
        request.extend_from_slice(&buffer[..count]);
    }
    let request = String::from_utf8_lossy(&request).to_ascii_lowercase();
    let meant = request.lines().find_map(|line| line.strip_prefix("roost-incarnation:"));
    let meant = meant.and_then(|value| value.trim().parse().ok());
    let is_foreign = meant.is_some_and(|meant| own.incarnations.refuses(&own.service, meant));
    let (status, name) = match is_foreign {
        true => ("421 Misdirected Request", "the address belongs to another process"),
        false => ("200 OK", own.name.as_str()),
    };
    let head = format!("HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nConnection: close\r\n");
    let answer = format!("{head}Content-Length: {}\r\n\r\n{name}\n", name.len() + 1);
    stream.write_all(answer.as_bytes()).await?;
    stream.shutdown().await
}
