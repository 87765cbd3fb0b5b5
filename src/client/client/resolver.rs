//! Name resolution that tolerates a slow name server, and moves on to a name's next address after a
//! failure.
//!
//! If the first name server is down, every lookup takes 5 s or more. A connection does not wait
//! that long, because another endpoint may work. The lookup therefore outlives the connection that
//! has started it, and later connections use its result.
//!
//! A node that hangs still accepts connections. If one name stands for all nodes, and the name
//! server keeps their order, every new connection would otherwise go to that node again.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{io, vec};

use hyper_util::client::legacy::connect::dns::Name;
use tower::Service;

use roost_net::name_cache::{LookupResult, NameCache};

/// How long a connection waits for a lookup if its caller retries, or has other servers to try.
pub(super) const LOOKUP_PATIENCE: Duration = Duration::from_secs(1);
/// How long the result of a lookup that took longer than that is used.
const LATE_RESULT_TTL: Duration = Duration::from_secs(30);

/// The system's resolver, with the addresses rotated. Clones share their position and lookups.
#[derive(Clone, Debug)]
pub(super) struct RotatingResolver {
    names: NameCache,
    failures: Arc<AtomicUsize>,
    /// How long a connection waits for a lookup.
    pub(super) patience: Duration,
}

impl RotatingResolver {
    pub(super) fn new(patience: Duration) -> RotatingResolver {
        RotatingResolver { names: NameCache::default(), failures: Arc::default(), patience }
    }

    #[cfg(test)]
    pub(super) fn with_look_up(
        query: fn(String) -> roost_net::name_cache::NameQuery,
    ) -> RotatingResolver {
        let names = NameCache::with_name_server(query);
        RotatingResolver { names, ..RotatingResolver::new(LOOKUP_PATIENCE) }
    }

    /// Returns how often the addresses have been rotated.
    pub(super) fn generation(&self) -> usize {
        self.failures.load(Relaxed)
    }

    /// Makes new connections start with the next address, unless that has already happened since
    /// `generation`. Otherwise, concurrent failures could lead back to the same address. Returns
    /// whether the addresses were rotated.
    pub(super) fn advance(&self, generation: usize) -> bool {
        let next = generation.wrapping_add(1);
        self.failures.compare_exchange(generation, next, Relaxed, Relaxed).is_ok()
    }

    /// Returns the addresses of `name`. If the last lookup was late, it does not wait for the next.
    async fn resolve(&self, name: &str) -> LookupResult {
        let lookup = self.names.look_up(name);
        if let Some(latest) = self.names.latest(name)
            && latest.delay >= LOOKUP_PATIENCE
            && latest.resolved_at.elapsed() < LATE_RESULT_TTL
        {
            return Ok(latest.addresses);
        }
        lookup.wait().await
    }
}

/// Rotates the addresses of the preferred family. The others usually belong to the same nodes.
fn rotate(addresses: &mut [SocketAddr], steps: usize) {
    let is_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let count = addresses.iter().take_while(|addr| addr.is_ipv4() == is_ipv4).count();
    addresses[..count].rotate_left(steps % count.max(1));
}

impl Service<Name> for RotatingResolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let steps = self.failures.load(Relaxed);
        let resolver = self.clone();
        Box::pin(async move {
            let mut addresses = resolver.resolve(name.as_str()).await.map_err(io::Error::other)?;
            rotate(&mut addresses, steps);
            Ok(addresses.into_iter())
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_late_result_is_used_by_later_connections_until_it_expires() {
        const DELAY: Duration = Duration::from_secs(5);
        let resolver = RotatingResolver::with_look_up(|_| {
            Box::pin(async {
                sleep(DELAY).await;
                Ok(vec!["10.0.0.1:0".parse().unwrap()])
            })
        });
        let resolves = async || timeout(LOOKUP_PATIENCE, resolver.resolve("roost")).await.is_ok();

        assert!(!resolves().await);
        sleep(DELAY).await;
        assert!(resolves().await);

        sleep(DELAY + LATE_RESULT_TTL + LOOKUP_PATIENCE).await;
        assert!(!resolves().await);
    }

    #[test]
    fn each_failure_puts_the_next_address_of_the_preferred_family_first() {
        let first_port = |steps| {
            let mut addresses =
                ["10.0.0.1:1", "10.0.0.2:2", "[::1]:3"].map(|addr| addr.parse().unwrap());
            rotate(&mut addresses, steps);
            addresses[0].port()
        };

        assert_eq!([0, 1, 2, 3].map(first_port), [1, 2, 1, 2]);
        rotate(&mut [], 1);
    }
}
