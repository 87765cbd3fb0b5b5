//! A primary that assigns shards to workers. Start several copies: one leads, and the others wait.
//!
//! ```sh
//! cargo run --example shards
//! ```

use std::convert::Infallible;
use std::time::Duration;

use roost::api::Create;
use roost::client::{Error, ReadOptions};
use roost::sdk::{LockOptions, Registry};
use tokio::time::{sleep, timeout};

const SHARDS: usize = 4;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let registry = Registry::from_env()?;
    loop {
        let Err(error) = lead(&registry).await;
        let is_unavailable = matches!(error, Error::Unreachable(_) | Error::Timeout(_))
            || matches!(error.status(), Some(429 | 500..));
        if !error.is("lock_lost") && !is_unavailable {
            return Err(error);
        }

        println!("running for election again: {error}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Waits for the lock, and then assigns shards until that fails. Returning releases the lock.
async fn lead(registry: &Registry) -> Result<Infallible, Error> {
    let options = LockOptions { ttl: Duration::from_secs(5), ..LockOptions::default() };
    let lock = registry.lock_with("/shards/primary", &options).await?;
    println!("primary with token {}", lock.token());

    // The cluster applies this client's writes only while the lock is held.
    let client = lock.client();
    for path in ["/shards/workers", "/shards/assignment"] {
        let create = Create { path: path.into(), parents: true, ..Create::default() };
        if let Err(error) = client.create(&create).await
            && !error.is("node_exists")
        {
            return Err(error);
        }
    }

    loop {
        let workers = client.children("/shards/workers", false, false, ReadOptions::Linearizable);
        let workers = workers.await?.children;
        let owners: Vec<_> = workers.iter().cycle().take(SHARDS).map(|it| &it.name).collect();

        let assignment = serde_json::json!({ "token": lock.token(), "owners": owners });
        client.set("/shards/assignment", assignment.to_string().into(), None).await?;
        let _ = timeout(Duration::from_millis(500), lock.lost()).await;
    }
}
