//! Resolves the host names in health checks, on a bounded number of threads.
//!
//! A zone whose name servers are down can hold its threads for many seconds, so neither one zone
//! nor one client gets all of them.

use std::net::IpAddr;

use futures::FutureExt;
use futures::future::BoxFuture;

use roost_core::limits::{CHECK_LOOKUPS_MAX, is_within_share};

use crate::name_cache::{NameCache, PendingLookups};

/// A lookup of a host name that has been started.
pub type HostLookup = BoxFuture<'static, Result<Vec<IpAddr>, String>>;

/// Waits until `client` may have a thread, and starts a lookup of `host`. Returns the lookup of
/// another check if there is one.
pub(super) async fn start_lookup(
    names: NameCache,
    host: String,
    client: Option<IpAddr>,
) -> HostLookup {
    let has_room = |pending: &PendingLookups| may_start(pending, &host, client);
    let lookup = names.look_up_when(&host, client, has_room).await;

    async move {
        let result = lookup.wait().await;
        result.map(|addresses| addresses.iter().map(|addr| addr.ip().to_canonical()).collect())
    }
    .boxed()
}

/// Returns whether `client` may have a thread for `host`. A zone gets less than a client, which
/// leaves room for the same client's other zones.
fn may_start(pending: &PendingLookups, host: &str, client: Option<IpAddr>) -> bool {
    let Some(free) = CHECK_LOOKUPS_MAX.checked_sub(pending.len() + 1) else { return false };
    let of_client = pending.values().filter(|lookup| lookup.client == client).count();
    let of_zone = pending.keys().filter(|name| zone_of(name) == zone_of(host)).count();

    is_within_share(of_client + 1, free, CHECK_LOOKUPS_MAX) && of_zone < free
}

/// Returns the domain that contains `host`. That is usually its zone.
fn zone_of(host: &str) -> &str {
    host.split_once('.').map_or("", |(_, zone)| zone)
}

#[cfg(test)]
mod tests {
    use futures::future::{join_all, pending};

    use super::*;

    #[tokio::test]
    async fn more_checks_than_threads_get_their_addresses() {
        let names = NameCache::default();
        let hosts = (1..=2 * CHECK_LOOKUPS_MAX).map(|number| format!("127.0.0.{number}"));
        let all = hosts.map(|host| start_lookup(names.clone(), host, None).flatten());

        for addresses in join_all(all).await {
            assert!(addresses.unwrap().iter().any(IpAddr::is_loopback));
        }
    }

    #[tokio::test]
    async fn neither_a_zone_nor_a_client_gets_all_threads() {
        let [first, second] = ["10.0.0.1", "10.0.0.2"].map(|address| address.parse().ok());
        let names = NameCache::with_name_server(|_| Box::pin(pending()));
        let try_start = |host: &str, client: Option<IpAddr>| {
            start_lookup(names.clone(), host.to_owned(), client).now_or_never().is_some()
        };

        for number in 0..100 {
            try_start(&format!("web-{number}.down.example"), first);
        }
        assert!(try_start("web.up.example", first));

        for number in 0..100 {
            try_start(&format!("web.zone-{number}.example"), first);
        }
        assert!(try_start("web.up.example", first), "joining a lookup needs no thread");
        assert!(!try_start("web.other.example", first));
        assert!(try_start("web.other.example", second));
    }
}
