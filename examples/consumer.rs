//! An example consumer. It calls a service over HTTP, load-balances by weight, and retries on other
//! instances.
//!
//! ```sh
//! cargo run --example consumer -- web 20
//! ```
//!
//! This makes 20 calls, one every 100 ms. Without a number, it runs forever. A second number sets
//! another interval, in ms. It exits with status 1 if any call failed.
//!
//! `ROOST_ENDPOINTS` holds the registry's addresses, and defaults to the cluster of `roost dev`.
//! With `static://127.0.0.1:9001` instead of a service name, no registry is needed. If
//! `ROOST_CACHE` names a directory, the instance list is cached there, so that the consumer can
//! start while the registry is down.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::StatusCode;
use roost::sdk::{
    Discovery, PoolOptions, Registry, RequestError, ServicePool, Subscription, SubscriptionOptions,
};
use tokio::time::interval;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().collect();
    let service = args.get(1).ok_or("usage: consumer SERVICE [CALLS [INTERVAL_MS]]")?;
    let calls: u64 = args.get(2).map_or(Ok(u64::MAX), |text| text.parse())?;
    let interval_ms: u64 = args.get(3).map_or(Ok(100), |text| text.parse())?;

    let pool = if service.starts_with("static://") {
        ServicePool::fixed(service, PoolOptions::default())?
    } else {
        let options = SubscriptionOptions {
            cache_dir: std::env::var_os("ROOST_CACHE").map(PathBuf::from),
            discovery: Discovery::Eager { wait: Duration::from_secs(5), fail_fast: true },
            ..SubscriptionOptions::default()
        };
        let registries = [Registry::from_env()?];
        let subscription =
            Subscription::start(&registries, std::slice::from_ref(service), options).await?;
        if subscription.providers(service).is_ok_and(|providers| providers.is_stale) {
            println!("consumer: the registry is unavailable, so the list may be outdated");
        }
        ServicePool::new(&subscription, service, PoolOptions::default())
    };
    let pool = pool.with_timeout(Duration::from_secs(2));

    let http = reqwest::Client::builder().no_proxy().build()?;
    let mut pace = interval(Duration::from_millis(interval_ms.max(1)));
    let mut failed = 0;
    for _ in 0..calls {
        pace.tick().await;
        let called = pool.request(|picked| {
            // If another process has taken over the address, this header makes it reject the call.
            let request = http
                .get(format!("http://{}/", picked.addr()))
                .header("Roost-Incarnation", picked.instance.incarnation);
            async move {
                match request.send().await {
                    // The request had no effect, so it is safe to try another instance.
                    Ok(response) if response.status() == StatusCode::MISDIRECTED_REQUEST => {
                        Err("the address belongs to another process".to_owned())
                    }
                    Ok(response) => response.text().await.map_err(|err| err.to_string()),
                    Err(err) => Err(err.to_string()),
                }
            }
        });
        match called.await {
            Ok(answer) => println!("consumer: {}", answer.trim_end()),
            Err(RequestError::NoInstance(why)) => {
                failed += 1;
                println!("consumer: no instance to call: {why}");
            }
            Err(why) => {
                failed += 1;
                println!("consumer: {why}");
            }
        }
    }
    if failed > 0 {
        return Err(format!("{failed} of {calls} calls failed").into());
    }
    Ok(())
}
