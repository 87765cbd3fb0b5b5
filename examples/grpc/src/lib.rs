//! A tonic channel that tracks the providers of a service in the registry.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use roost::sdk::{Registry, Subscription, SubscriptionOptions};
//!
//! let registry = Registry::new("main", &["10.0.0.1:8080".to_owned()])?;
//! let services = ["greeter".to_owned()];
//! let subscription =
//!     Subscription::start(&[registry], &services, SubscriptionOptions::default()).await?;
//! let channel = roost_grpc::channel(&subscription, "greeter");
//! // let mut client = GreeterClient::new(channel);
//! # Ok(())
//! # }
//! ```
//!
//! The channel picks a provider at random for each call, and ignores weights other than 0. A
//! crashed provider keeps receiving calls until its session expires. Those calls fail with
//! `Unavailable` and can be retried. Calls wait while there are no providers, so set a timeout.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use roost::sdk::{Instance, LookupError, Subscription};
use tokio::sync::mpsc::Sender;
use tonic::transport::channel::Change;
use tonic::transport::{Channel, Endpoint};

/// The timeout for connecting to a provider.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of endpoint changes that can be queued for the channel.
const CHANGES_MAX: usize = 16;

/// Returns a channel that load-balances across the callable providers of `service`, and stays up to
/// date until its last clone is dropped. Must be called within a tokio runtime.
pub fn channel(subscription: &Subscription, service: &str) -> Channel {
    subscription.want(service);
    let (channel, changes) = Channel::balance_channel(CHANGES_MAX);
    tokio::spawn(resolve(subscription.clone(), service.to_owned(), changes));
    channel
}

/// Forwards changes of the instance list to the channel. While the list is unknown, the channel
/// keeps its current endpoints.
async fn resolve(
    subscription: Subscription,
    service: String,
    changes: Sender<Change<String, Endpoint>>,
) {
    let mut news = subscription.changes();
    let mut known = BTreeMap::new();
    loop {
        news.mark_unchanged();
        let callable = match subscription.providers(&service) {
            Ok(providers) => Some(providers.callable()),
            Err(LookupError::NoKnownProviders { .. }) => None,
            Err(_) => Some(Vec::new()),
        };
        for change in callable.into_iter().flat_map(|now| differences(&mut known, &now)) {
            if changes.send(change).await.is_err() {
                return;
            }
        }
        tokio::select! {
            _ = news.changed() => {}
            // The channel has been dropped.
            () = changes.closed() => return,
        }
    }
}

/// Returns the changes that turn `known` (incarnations by address) into the list `now`, and updates
/// `known`. A new process at the same address gets a new connection.
fn differences(
    known: &mut BTreeMap<String, u64>,
    now: &[Arc<Instance>],
) -> Vec<Change<String, Endpoint>> {
    let now: BTreeMap<String, u64> =
        now.iter().map(|instance| (instance.addr(), instance.incarnation)).collect();
    let gone = known.keys().filter(|addr| !now.contains_key(*addr));
    let mut changes: Vec<_> = gone.map(|addr| Change::Remove(addr.clone())).collect();
    for (addr, incarnation) in &now {
        // Skip instances whose host is not valid in a URL.
        if known.get(addr) != Some(incarnation)
            && let Ok(endpoint) = Endpoint::from_shared(format!("http://{addr}"))
        {
            let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
            changes.push(Change::Insert(addr.clone(), endpoint));
        }
    }
    *known = now;
    changes
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use roost::sdk::Instance;
    use tonic::transport::channel::Change;

    use super::differences;

    fn at(host: &str, incarnation: u64) -> Arc<Instance> {
        Arc::new(Instance { incarnation, ..Instance::fixed(host, 80) })
    }

    #[test]
    fn the_channel_is_told_who_came_who_went_and_who_is_another_at_the_same_address() {
        let mut known = BTreeMap::new();
        let mut told = |now: &[Arc<Instance>]| -> Vec<String> {
            let one = |change| match change {
                Change::Insert(addr, _) => format!("+{addr}"),
                Change::Remove(addr) => format!("-{addr}"),
            };
            differences(&mut known, now).into_iter().map(one).collect()
        };
        assert_eq!(told(&[at("a", 1), at("b", 1), at("not a host", 1)]), ["+a:80", "+b:80"]);
        assert_eq!(told(&[at("b", 1), at("::1", 2)]), ["-a:80", "-not a host:80", "+[::1]:80"]);
        assert_eq!(told(&[at("b", 3), at("::1", 2)]), ["+b:80"]);
        assert!(told(&[at("::1", 2), at("b", 3)]).is_empty());
        assert_eq!(told(&[]), ["-[::1]:80", "-b:80"]);
    }
}
