//! Tests that no call fails during a rolling restart of all providers of a service under load.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use roost::client::model::Registration;
use roost::sdk::{
    Discovery, PoolOptions, Registrar, RegistrarOptions, Registry, ServicePool, ServiceProvider,
    ShutdownOptions, Subscription, SubscriptionOptions,
};
use roost_net::testing::ReservedPort;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use crate::harness::{Cluster, eventually};

const TIMEOUT: Duration = Duration::from_secs(60);
/// How long a provider takes to open its port.
const STARTUP: Duration = Duration::from_secs(1);
const PROVIDERS: usize = 3;
const CONSUMERS: usize = 4;

/// A provider that responds to every connection until it is stopped, and refuses connections after
/// that.
struct Provider {
    registrar: Registrar,
    serving: JoinHandle<()>,
    served: Arc<AtomicU64>,
}

impl Provider {
    async fn start(registry: &Registry, reserved: &ReservedPort) -> Provider {
        // Like a real server, this one needs time to start.
        tokio::time::sleep(STARTUP).await;
        let listener = reserved.listen().await;
        let port = reserved.addr().port();
        let served = Arc::new(AtomicU64::new(0));
        let counter = served.clone();
        let serving = tokio::spawn(async move {
            loop {
                let Ok((mut caller, _)) = listener.accept().await else { continue };
                if caller.write_all(b"!").await.is_ok() {
                    counter.fetch_add(1, Ordering::Relaxed);
                }
            }
        });

        let registration =
            Registration { host: "127.0.0.1".to_owned(), port, ..Registration::default() };
        let service = ServiceProvider { name: "web".to_owned(), registration };
        let registry = std::slice::from_ref(registry);
        let registrar = Registrar::start(registry, vec![service], &RegistrarOptions::default());
        registrar.registered(TIMEOUT).await.unwrap();
        Provider { registrar, serving, served }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_call_fails_while_providers_are_drained_in_a_rolling_restart() {
    let cluster = Cluster::start_stable(3).await;
    let registry = Registry::new("a", &cluster.endpoints_from(0)).unwrap();
    let ports = [(); 2 * PROVIDERS].map(|()| ReservedPort::reserve());
    let mut providers = Vec::new();
    for port in &ports[..PROVIDERS] {
        providers.push(Provider::start(&registry, port).await);
    }

    let done = Arc::new(AtomicBool::new(false));
    let mut consumers = Vec::new();
    for index in 0..CONSUMERS {
        // Each consumer subscribes through a different node.
        let registry = Registry::new("a", &cluster.endpoints_from(index % 3)).unwrap();
        let options = SubscriptionOptions {
            discovery: Discovery::Eager { wait: TIMEOUT, fail_fast: true },
            ..SubscriptionOptions::default()
        };
        let subscription =
            Subscription::start(&[registry], &["web".to_owned()], options).await.unwrap();

        let done = done.clone();
        consumers.push(tokio::spawn(async move {
            let pool = ServicePool::new(&subscription, "web", PoolOptions::default());
            let pool = pool.with_attempts(1).with_timeout(TIMEOUT);
            let mut calls = 0u64;
            let mut failed = Vec::new();
            while !done.load(Ordering::Relaxed) {
                let called = pool.request(|picked| async move {
                    let mut stream = TcpStream::connect(picked.addr()).await?;
                    stream.read_u8().await
                });
                calls += 1;
                if let Err(err) = called.await {
                    failed.push(format!("{err:?}"));
                }
                // Pause, so that the machine does not run out of ephemeral ports.
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            (calls, failed)
        }));
    }

    // The grace period is much longer than a call, so calls that have already picked a provider
    // finish in time.
    let options = ShutdownOptions { drain: TIMEOUT, grace: Duration::from_secs(2) };
    for port in &ports[PROVIDERS..] {
        let fresh = Provider::start(&registry, port).await;
        eventually("the new instance receives requests", async || {
            (fresh.served.load(Ordering::Relaxed) > 0).then_some(())
        })
        .await;

        let old = providers.remove(0);
        let outcomes = old.registrar.shutdown(options).await;
        let [(service, drained)] = &outcomes[0].drained[..] else { panic!("{outcomes:?}") };
        assert_eq!(service, "web");
        assert!(drained.notified >= CONSUMERS as u64 && drained.lagging == 0, "{drained:?}");
        old.serving.abort();
        providers.push(fresh);
    }

    done.store(true, Ordering::Relaxed);
    for consumer in consumers {
        let (calls, failed) = consumer.await.unwrap();
        assert!(calls > 0 && failed.is_empty(), "{} of {calls}: {failed:?}", failed.len());
    }
}
