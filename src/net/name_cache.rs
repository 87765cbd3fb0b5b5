//! Looks up host names for clients, for the connections between nodes, and for health checks.
//!
//! A lookup occupies a thread until the name server responds, and cannot be cancelled. All callers
//! therefore share one lookup per name. It continues if they give up, and its result is kept.
//!
//! Each caller decides how long to wait, and whether an earlier result will do.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use roost_core::limits::PEER_ADDRESSES_MAX;

use crate::threads::spawn;

/// The maximum number of results that are kept. The oldest one makes room for a new one.
const RESULTS_MAX: usize = PEER_ADDRESSES_MAX;

/// The addresses of a name, with port 0, or the reason why it cannot be resolved.
pub type LookupResult = Result<Vec<SocketAddr>, String>;
/// A request to a name server.
pub type NameQuery = Pin<Box<dyn Future<Output = LookupResult> + Send>>;

/// A lookup that has been started.
#[derive(Clone)]
pub struct NameLookup {
    /// When the lookup began.
    pub started_at: Instant,
    /// The client on whose behalf the lookup was started, if any.
    pub client: Option<IpAddr>,
    result: watch::Receiver<Option<LookupResult>>,
}

impl NameLookup {
    /// Waits until the name server responds.
    pub async fn wait(mut self) -> LookupResult {
        let result = self.result.wait_for(Option::is_some).await;
        let result = result.ok().and_then(|result| result.clone());
        result.unwrap_or_else(|| Err("the lookup was cancelled".to_owned()))
    }
}

/// The result of a successful lookup.
#[derive(Clone)]
pub struct ResolvedName {
    /// The addresses, with port 0.
    pub addresses: Vec<SocketAddr>,
    /// When the name server responded.
    pub resolved_at: Instant,
    /// How long the name server took.
    pub delay: Duration,
    /// Whether a later lookup has failed.
    is_outdated: bool,
}

/// The lookups in progress, by name. Each holds a thread.
pub type PendingLookups = BTreeMap<String, NameLookup>;

/// The lookups in progress, and the latest result for each name. Clones share both.
#[derive(Clone)]
pub struct NameCache(Arc<Inner>);

struct Inner {
    query: Box<dyn Fn(String) -> NameQuery + Send + Sync>,
    pending: Mutex<PendingLookups>,
    results: Mutex<BTreeMap<String, ResolvedName>>,
    finished: Notify,
}

roost_core::opaque!(NameCache);

impl Default for NameCache {
    fn default() -> NameCache {
        NameCache::with_name_server(|host| Box::pin(query_system(host)))
    }
}

impl NameCache {
    /// Creates a cache whose lookups have threads of their own. A runtime waits for its blocking
    /// pool when it shuts down, so a lookup there could keep an application from exiting.
    pub fn detached() -> NameCache {
        NameCache::with_name_server(|host| Box::pin(query_system_detached(host)))
    }

    /// Creates a cache that calls `query` instead of the system's resolver.
    pub fn with_name_server(
        query: impl Fn(String) -> NameQuery + Send + Sync + 'static,
    ) -> NameCache {
        NameCache(Arc::new(Inner {
            query: Box::new(query),
            pending: Mutex::default(),
            results: Mutex::default(),
            finished: Notify::new(),
        }))
    }

    /// Returns the result of the last finished lookup of `host`, unless that lookup failed.
    pub fn latest(&self, host: &str) -> Option<ResolvedName> {
        self.last_success(host).filter(|name| !name.is_outdated)
    }

    /// Returns the result of the last successful lookup of `host`. Its addresses may have gone to
    /// other machines since, so the caller has to check who responds there.
    pub fn last_success(&self, host: &str) -> Option<ResolvedName> {
        self.0.results.lock().get(host).cloned()
    }

    /// Returns the lookup of `host` that is in progress, or starts one.
    pub fn look_up(&self, host: &str) -> NameLookup {
        self.join_or_start(&mut self.0.pending.lock(), host, None)
    }

    /// Like [`Self::look_up`], but waits with a new lookup until `may_start` allows it.
    pub async fn look_up_when(
        &self,
        host: &str,
        client: Option<IpAddr>,
        may_start: impl Fn(&PendingLookups) -> bool,
    ) -> NameLookup {
        loop {
            let finished = self.0.finished.notified();
            {
                let mut pending = self.0.pending.lock();
                if pending.contains_key(host) || may_start(&pending) {
                    return self.join_or_start(&mut pending, host, client);
                }
            }
            finished.await;
        }
    }

    fn join_or_start(
        &self,
        pending: &mut PendingLookups,
        host: &str,
        client: Option<IpAddr>,
    ) -> NameLookup {
        // The task of a lookup ends early if its runtime shuts down.
        pending.retain(|_, lookup| lookup.result.has_changed().is_ok());
        if let Some(lookup) = pending.get(host) {
            return lookup.clone();
        }

        let (sender, result) = watch::channel(None);
        let started_at = Instant::now();
        let lookup = NameLookup { started_at, client, result };
        pending.insert(host.to_owned(), lookup.clone());

        let inner = self.0.clone();
        let host = host.to_owned();
        spawn(async move {
            let result = (inner.query)(host.clone()).await;
            inner.record(&host, &result, started_at.elapsed());

            inner.pending.lock().remove(&host);
            inner.finished.notify_waiters();
            sender.send_replace(Some(result));
        });
        lookup
    }
}

impl Inner {
    fn record(&self, host: &str, result: &LookupResult, delay: Duration) {
        let mut results = self.results.lock();
        let Ok(addresses) = result.clone() else {
            if let Some(name) = results.get_mut(host) {
                name.is_outdated = true;
            }
            return;
        };

        results.remove(host);
        if results.len() >= RESULTS_MAX {
            let oldest = results.iter().min_by_key(|(_, name)| name.resolved_at);
            let oldest = oldest.map(|(host, _)| host.clone()).unwrap_or_default();
            results.remove(&oldest);
        }

        let name =
            ResolvedName { addresses, resolved_at: Instant::now(), delay, is_outdated: false };
        results.insert(host.to_owned(), name);
    }
}

async fn query_system(host: String) -> LookupResult {
    let addresses = lookup_host((host, 0)).await.map_err(|err| err.to_string())?;
    Ok(addresses.collect())
}

async fn query_system_detached(host: String) -> LookupResult {
    let (sender, result) = oneshot::channel();
    thread::Builder::new()
        .name("roost lookup".to_owned())
        .spawn(move || drop(sender.send((host, 0).to_socket_addrs())))
        .map_err(|err| err.to_string())?;

    let addresses = result.await.map_err(|err| err.to_string())?;
    Ok(addresses.map_err(|err| err.to_string())?.collect())
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::*;

    fn cache() -> NameCache {
        NameCache::with_name_server(|_| {
            Box::pin(async {
                tokio::time::sleep(Duration::from_secs(5)).await;
                Ok(vec![SocketAddr::from(([127, 0, 0, 1], 0))])
            })
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_cache_forgets_its_oldest_result() {
        let cache = cache();
        for number in (0..=RESULTS_MAX).rev() {
            cache.look_up(&format!("web-{number}")).wait().await.unwrap();
        }

        assert!(cache.latest(&format!("web-{RESULTS_MAX}")).is_none());
        assert_eq!(cache.0.results.lock().len(), RESULTS_MAX);
        assert!(cache.0.pending.lock().is_empty());
    }

    #[test]
    fn a_lookup_starts_again_after_its_runtime_has_shut_down() {
        let runtime =
            || Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let cache = cache();

        runtime().block_on(async { drop(cache.look_up("web")) });
        let result = runtime().block_on(async { cache.look_up("web").wait().await });
        assert!(result.is_ok(), "{result:?}");
    }
}
