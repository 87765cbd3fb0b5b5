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
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use url::{Host, Url};

use roost_net::dial::alternate_families;
use roost_net::name_cache::{LookupResult, NameCache, ResolvedName};

/// How long a connection waits for a lookup if its caller retries, or has other servers to try.
pub(super) const LOOKUP_PATIENCE: Duration = Duration::from_secs(1);
/// How long the result of a lookup that took longer than that is used.
const LATE_RESULT_TTL: Duration = Duration::from_secs(30);

/// The share of a call's remaining time that a lookup gets before the name's old addresses are
/// tried, and its bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LookupShare {
    divisor: u32,
    min: Duration,
    max: Duration,
}

impl LookupShare {
    /// For a call that opens a session or writes without one. Only the name server can tell that
    /// the cluster at the old addresses has been replaced.
    pub(super) const LONG: LookupShare =
        LookupShare { divisor: 3, min: Duration::from_millis(500), max: Duration::from_secs(3) };
    /// For all other calls, which only allow for a healthy name server. A heartbeat may have to try
    /// several endpoints within a short TTL.
    pub(super) const SHORT: LookupShare = LookupShare {
        divisor: 10,
        min: Duration::from_millis(100),
        max: Duration::from_millis(300),
    };

    fn of(self, left: Duration) -> Duration {
        (left / self.divisor).clamp(self.min, self.max)
    }
}

/// The system's resolver, with the addresses rotated. Clones share their position and lookups.
#[derive(Clone, Debug)]
pub(super) struct RotatingResolver {
    names: NameCache,
    failures: Arc<AtomicUsize>,
    /// The number of connections to old addresses that were opened after only a short wait.
    early_fallbacks: Arc<AtomicUsize>,
    /// How long a connection waits for a lookup.
    pub(super) patience: Duration,
}

impl RotatingResolver {
    pub(super) fn new(patience: Duration) -> RotatingResolver {
        RotatingResolver {
            names: NameCache::detached(),
            failures: Arc::default(),
            early_fallbacks: Arc::default(),
            patience,
        }
    }

    #[cfg(test)]
    pub(super) fn with_look_up(
        query: impl Fn(String) -> roost_net::name_cache::NameQuery + Send + Sync + 'static,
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
    pub(super) async fn resolve(&self, name: &str) -> LookupResult {
        if let Ok(ip) = name.trim_matches(['[', ']']).parse() {
            return Ok(vec![SocketAddr::new(ip, 0)]);
        }

        let rotation = self.generation();
        let lookup = self.names.look_up(name);

        let addresses = match self.late_result(name, LOOKUP_PATIENCE) {
            Some(latest) => latest.addresses,
            None => lookup.wait().await?,
        };
        Ok(alternate_families(&addresses, rotation))
    }

    /// Gives the name server its time to respond before a call that ends at `deadline` falls back
    /// to earlier results. Returns `None` if that time is over, or if there are no such results.
    pub(super) async fn refresh(
        &self,
        name: &str,
        deadline: Instant,
        share: LookupShare,
    ) -> Option<LookupResult> {
        self.names.last_success(name)?;
        if self.late_result(name, share.max).is_some() {
            return None;
        }

        let rotation = self.generation();
        let lookup = self.names.look_up(name);
        let left = deadline.saturating_duration_since(lookup.started_at);
        let fall_back_at = lookup.started_at + share.of(left);

        let result = timeout_at(fall_back_at, lookup.wait()).await.ok()?;
        Some(result.map(|addresses| alternate_families(&addresses, rotation)))
    }

    /// Records that a connection has gone to an old address after a [`LookupShare::SHORT`].
    pub(super) fn record_early_fallback(&self) {
        self.early_fallbacks.fetch_add(1, Relaxed);
    }

    /// Returns how many connections have done that.
    pub(super) fn early_fallbacks(&self) -> usize {
        self.early_fallbacks.load(Relaxed)
    }

    /// Returns the result of a recent lookup that took at least `delay`.
    fn late_result(&self, name: &str, delay: Duration) -> Option<ResolvedName> {
        let latest = self.names.latest(name)?;
        (latest.delay >= delay && latest.resolved_at.elapsed() < LATE_RESULT_TTL).then_some(latest)
    }

    /// Returns the addresses that `name` had when it was last resolved, however long ago that was.
    pub(super) fn old_addresses(&self, name: &str) -> Option<Vec<SocketAddr>> {
        let last = self.names.last_success(name)?;
        Some(alternate_families(&last.addresses, self.generation()))
    }

    /// Looks up the host of `url` in the background, unless it has been resolved before.
    pub(super) fn prefetch(&self, url: &str) {
        let Ok(url) = Url::parse(url) else { return };
        if let Some(Host::Domain(name)) = url.host()
            && self.names.last_success(name).is_none()
        {
            self.names.look_up(name);
        }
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

    #[tokio::test(start_paused = true)]
    async fn a_slow_name_server_gets_a_share_of_the_call_before_earlier_results_are_used() {
        for (share, delay_ms, timeout_ms, is_refreshed) in [
            (LookupShare::LONG, 150, 200, true),
            (LookupShare::LONG, 2_900, 10_000, true),
            (LookupShare::LONG, 900, 3_000, true),
            (LookupShare::LONG, 1_100, 3_000, false),
            (LookupShare::LONG, 5_000, 60_000, false),
            (LookupShare::SHORT, 250, 5_000, true),
            (LookupShare::SHORT, 150, 1_000, false),
            (LookupShare::SHORT, 350, 60_000, false),
        ] {
            let resolver = RotatingResolver::with_look_up(move |_| {
                Box::pin(async move {
                    sleep(Duration::from_millis(delay_ms)).await;
                    Ok(vec!["10.0.0.1:0".parse().unwrap()])
                })
            });
            resolver.resolve("roost").await.unwrap();

            let deadline = Instant::now() + Duration::from_millis(timeout_ms);
            let refreshed = resolver.refresh("roost", deadline, share).await;
            assert_eq!(refreshed.is_some(), is_refreshed, "{delay_ms} of {timeout_ms} ms");
        }
    }
}
