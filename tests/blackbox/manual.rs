//! Compiles the code samples in docs/guides/SDK.md, docs/guides/REGISTER.md and
//! docs/guides/LOCKS.md, and those of the released version, which must keep compiling.
//!
//! The samples in this file must match the manual exactly, apart from whitespace.

use std::error::Error;
use std::time::Duration;

use roost::sdk::{Registration, Registry, ShutdownOptions};
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{Cluster, manual_page};

type Outcome = Result<(), Box<dyn Error>>;

async fn serve() -> Outcome {
    Ok(())
}

async fn get(addr: String) -> std::io::Result<String> {
    TcpStream::connect(&addr).await.map(|_| addr)
}

#[allow(dead_code, reason = "it has to compile")]
mod provider {
    use super::serve;

    use roost::sdk::{Registration, Registry, ShutdownOptions};

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let registry = Registry::at("10.0.0.1:8081,10.0.0.2:8081")?;
        let registrar = registry.register("web", Registration::new("10.1.2.3", 9001)).await?;
        serve().await?;
        registrar.shutdown(ShutdownOptions::default()).await;
        Ok(())
    }
}

#[allow(dead_code, reason = "it has to compile")]
mod consumer {
    use super::get;

    use roost::sdk::Registry;

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let web = Registry::at("10.0.0.1:8081,10.0.0.2:8081")?.service("web");
        let answer = web.request(|instance| get(instance.addr())).await?;
        println!("{answer}");
        Ok(())
    }
}

#[allow(dead_code, reason = "it has to compile")]
mod both {
    use roost::sdk::Registry;
    use tokio::net::{TcpListener, TcpStream};

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let (registry, listener) =
            (Registry::from_env()?, TcpListener::bind("127.0.0.1:9001").await?);
        let registrar = registry.register("web", listener.local_addr()?).await?;
        let connection =
            registry.service("web").request(|web| TcpStream::connect(web.addr())).await?;
        println!("{}", connection.peer_addr()?);
        registrar.withdraw().await;
        Ok(())
    }
}

#[allow(dead_code, reason = "it has to compile")]
mod locks {
    async fn write_report(_token: u64) {}

    use roost::api::KeyStore;
    use roost::sdk::{LockOptions, Registry, ValueSource};

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let registry = Registry::from_env()?;

        // A lock. The work is cancelled if the lock may be lost.
        let lock = registry.lock("/locks/report").await?;
        tokio::select! {
            biased;
            () = lock.lost() => eprintln!("the lock may be lost"),
            () = write_report(lock.token()) => {}
        }
        lock.release().await?;

        // An election. A real leader would serve until the lock is lost.
        let options = LockOptions { value: b"10.0.0.1:5432".into(), ..LockOptions::default() };
        let leadership = registry.lock_with("/locks/db-leader", &options).await?;
        let mut leader = registry.follow(ValueSource::Holder("/locks/db-leader".into()));
        println!("the leader is {:?}", leader.next().await?.map(String::from_utf8));
        leadership.release().await?;

        // A followed value. The loop runs once now, and again after every change.
        let mut port = registry.follow(ValueSource::key(KeyStore::Consul, "app/port"));
        loop {
            println!("the port is {:?}", port.next().await?.map(String::from_utf8));
        }
    }
}

#[allow(dead_code, reason = "it has to compile")]
async fn options(near: Registry, far: Registry) -> Outcome {
    use roost::sdk::{Registrar, RegistrarOptions, ServiceProvider, SessionStore};

    let web = Registration { weight: Some(50), ..Registration::new("10.1.2.3", 9001) };
    let api = Registration::new("10.1.2.3", 9002);
    let options = RegistrarOptions {
        sessions: SessionStore::open("/var/lib/my-program".as_ref())?,
        ..Default::default()
    };
    let providers = vec![ServiceProvider::new("web", web), ServiceProvider::new("api", api)];
    let registrar = Registrar::start(&[near, far], providers, &options);
    registrar.registered(Duration::from_secs(30)).await?;

    registrar.update("web", |web| web.weight = Some(10)).await?;
    Ok(())
}

#[allow(dead_code, reason = "it has to compile")]
async fn lists(registry: Registry) -> Outcome {
    use roost::sdk::{Discovery, PoolOptions, ServicePool, Subscription, SubscriptionOptions};

    let options = SubscriptionOptions {
        cache_dir: Some("/var/cache/my-program".into()),
        discovery: Discovery::Eager { wait: Duration::from_secs(5), fail_fast: true },
        ..Default::default()
    };
    let services = ["web".to_owned(), "api".to_owned()];
    let subscription = Subscription::start(&[registry], &services, options).await?;
    let web = ServicePool::new(&subscription, "web", PoolOptions::default());
    let answer = web.with_attempts(1).request(|instance| get(instance.addr())).await?;
    drop(answer);
    Ok(())
}

/// The samples from the manual of version 0.1.0, plus the other APIs that its example programs use.
#[allow(dead_code, deprecated, clippy::cloned_ref_to_slice_refs, reason = "it has to compile")]
async fn released() -> Outcome {
    use roost::client::model::Registration;
    use roost::sdk::{CallError, Discovery, PoolOptions, ServicePool};
    use roost::sdk::{Registrar, RegistrarOptions, Service, Subscription, SubscriptionOptions};

    let registry = Registry::new("main", &["10.0.0.1:8080".to_owned()])?;
    let registration = Registration { host: "10.1.2.3".into(), port: 9001, ..Default::default() };
    let registrar = Registrar::start(
        &[registry.clone()],
        vec![Service { name: "web".into(), registration }],
        &RegistrarOptions::default(),
    );
    registrar.registered(Duration::from_secs(10)).await?;
    registrar.shutdown(ShutdownOptions::default()).await;

    let options = SubscriptionOptions {
        cache_dir: Some("/var/cache/my-program".into()),
        discovery: Discovery::Eager { wait: Duration::from_secs(5), fail_fast: true },
        ..Default::default()
    };
    let subscription = Subscription::start(&[registry], &["web".to_owned()], options).await?;
    let pool = ServicePool::new(&subscription, "web", PoolOptions::default());
    match pool.call(3, |picked| get(picked.addr())).await {
        Ok(answer) => println!("{answer}"),
        Err(CallError::Nobody(why)) => println!("{why}"),
        Err(CallError::Failed(why)) => println!("{why}"),
    }
    Ok(())
}

/// Strips whitespace and comment markers from `text`, so that code can be compared regardless of
/// formatting.
fn normalize(text: &str) -> String {
    let lines = text.lines().map(|line| line.trim_start_matches(['/', '!', ' ']));
    lines.flat_map(str::chars).filter(|c| !c.is_whitespace()).collect()
}

#[test]
fn the_code_of_the_manual_compiles() {
    let manual = ["guides/SDK", "guides/REGISTER", "guides/LOCKS", "guides/TEXTBOOK"]
        .map(manual_page)
        .concat();
    let compiled = normalize(include_str!("manual.rs")) + &normalize(include_str!("sdk_tree.rs"));
    let compiled = compiled + &normalize(include_str!("../../examples/grpc/src/lib.rs"));

    let blocks: Vec<&str> = manual.split("```rust\n").skip(1).collect();
    assert!(blocks.len() > 4);
    for block in blocks {
        let code = block.split("```").next().unwrap();
        for part in code.split("\n\n") {
            assert!(
                compiled.contains(&normalize(part)),
                "tests/blackbox/manual.rs lacks this:\n{part}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_few_lines_register_a_service_change_it_and_call_it() {
    let cluster = Cluster::start(1).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let registry = Registry::at(&cluster.endpoints()).unwrap();
    let registrar = registry.register("web", addr).await.unwrap();

    let web = registry.service("web");
    assert_eq!(web.request(|instance| get(instance.addr())).await.unwrap(), addr.to_string());

    registrar.update("web", |web| web.weight = Some(7)).await.unwrap();
    let client = cluster.client_from(0);
    assert_eq!(client.service("web").await.unwrap().providers[0].weight, 7);

    // A registration that no registry would ever accept is rejected immediately instead of being
    // retried.
    let err = registry.register("w/eb/..", Registration::new("", 0)).await.unwrap_err();
    assert_eq!(err.code(), "bad_arguments", "{err}");

    registrar
        .shutdown(ShutdownOptions { drain: Duration::from_secs(9), grace: Duration::ZERO })
        .await;
    assert!(client.service("web").await.unwrap().providers.is_empty());
}
