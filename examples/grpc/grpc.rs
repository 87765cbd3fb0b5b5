//! An example gRPC server that registers itself, and a client that finds it through the registry.
//!
//! ```sh
//! cargo run -p roost-grpc --example grpc -- serve who 127.0.0.1:9101
//! cargo run -p roost-grpc --example grpc -- call who 20
//! ```
//!
//! The service `roost.example.Who` has one method, `Name`, which returns the server's address. The
//! `call` command above makes 20 calls, one every 100 ms, and exits with status 1 if any failed.
//! `ROOST_ENDPOINTS` holds the registry's addresses, and defaults to the cluster of `roost dev`.

mod who;

use std::error::Error;
use std::time::Duration;

use roost::sdk::{
    Discovery, Registrar, RegistrarOptions, Registry, ServiceProvider, ShutdownOptions,
    Subscription, SubscriptionOptions,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{interval, timeout};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use who::{Who, name};

/// The timeout for one call, including retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().collect();
    let args: Vec<&str> = args[1..].iter().map(String::as_str).collect();
    let registry = Registry::from_env()?;
    match args[..] {
        ["serve", service, addr] => serve(registry, service, addr).await,
        ["call", service, calls] => call(registry, service, calls.parse()?).await,
        _ => Err("usage: grpc serve SERVICE HOST:PORT | grpc call SERVICE CALLS".into()),
    }
}

async fn serve(registry: Registry, service: &str, addr: &str) -> Result<(), Box<dyn Error>> {
    // Listen before registering, so that consumers never see a closed port.
    let incoming = TcpIncoming::bind(addr.parse()?)?;
    let local = incoming.local_addr()?;
    let server = Server::builder().add_service(Who { name: local.to_string() });
    let serving = tokio::spawn(server.serve_with_incoming(incoming));
    let registrar = Registrar::start(
        &[registry],
        vec![ServiceProvider::new(service, local)],
        &RegistrarOptions { ttl: Duration::from_secs(5), ..RegistrarOptions::default() },
    );
    signal(SignalKind::terminate())?.recv().await;
    registrar.shutdown(ShutdownOptions::default()).await;
    serving.abort();
    Ok(())
}

async fn call(registry: Registry, service: &str, calls: u32) -> Result<(), Box<dyn Error>> {
    let options = SubscriptionOptions {
        discovery: Discovery::Eager { wait: Duration::from_secs(5), fail_fast: true },
        ..SubscriptionOptions::default()
    };
    let subscription = Subscription::start(&[registry], &[service.to_owned()], options).await?;
    let channel = roost_grpc::channel(&subscription, service);
    let mut pace = interval(Duration::from_millis(100));
    let mut failed = 0;
    for _ in 0..calls {
        pace.tick().await;
        match timeout(CALL_TIMEOUT, name(&channel)).await {
            Ok(Ok(name)) => println!("grpc: {name}"),
            Ok(Err(status)) => {
                failed += 1;
                println!("grpc: {status}");
            }
            Err(_) => {
                failed += 1;
                println!("grpc: no answer in time");
            }
        }
    }
    if failed > 0 {
        return Err(format!("{failed} of {calls} calls failed").into());
    }
    Ok(())
}
