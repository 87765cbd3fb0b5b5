//! Resolves the host names in health checks, on a bounded number of threads.
//!
//! A lookup occupies a thread until the name server responds, and cannot be cancelled. It therefore
//! outlives a check that times out, and the next check of the same name waits for its result.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::sync::Semaphore;

use roost_core::limits::CHECK_LOOKUPS_MAX;

/// The addresses of a name, or the reason why it cannot be resolved.
type Resolved = Result<Vec<IpAddr>, String>;
type PendingLookup = Shared<BoxFuture<'static, Resolved>>;

#[derive(Debug)]
pub(super) struct NameLookups {
    /// The lookups in progress, by name. Each holds one of the `threads`.
    pending: Mutex<BTreeMap<String, PendingLookup>>,
    threads: Arc<Semaphore>,
}

impl Default for NameLookups {
    fn default() -> NameLookups {
        let threads = Arc::new(Semaphore::new(CHECK_LOOKUPS_MAX));
        NameLookups { pending: Mutex::default(), threads }
    }
}

impl NameLookups {
    pub(super) fn resolve(self: &Arc<Self>, host: &str) -> impl Future<Output = Resolved> + use<> {
        let lookups = self.clone();
        let host = host.to_owned();
        async move {
            let pending = lookups.pending.lock().get(&host).cloned();
            match pending {
                Some(lookup) => lookup.await,
                None => lookups.start(host).await?.await,
            }
        }
    }

    /// Waits for a free thread, and starts a lookup unless another check has done so meanwhile.
    async fn start(self: Arc<Self>, host: String) -> Result<PendingLookup, String> {
        let permit = self.threads.clone().acquire_owned().await.map_err(|err| err.to_string())?;
        let lookups = self.clone();

        let mut pending = self.pending.lock();
        let lookup = pending.entry(host.clone()).or_insert_with(|| {
            let task = tokio::spawn(async move {
                let found = lookup_host((host.as_str(), 0)).await.map_err(|err| err.to_string());
                let found = found.map(|all| all.map(|addr| addr.ip().to_canonical()).collect());
                lookups.pending.lock().remove(&host);
                drop(permit);
                found
            });
            task.map(|result| result.unwrap_or_else(|err| Err(err.to_string()))).boxed().shared()
        });
        Ok(lookup.clone())
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn more_checks_than_threads_get_their_addresses() {
        let lookups = Arc::new(NameLookups::default());
        let all = (0..2 * CHECK_LOOKUPS_MAX).map(|_| lookups.resolve("localhost"));

        for addresses in join_all(all).await {
            assert!(addresses.unwrap().iter().any(IpAddr::is_loopback));
        }
        assert!(lookups.pending.lock().is_empty());
        assert_eq!(lookups.threads.available_permits(), CHECK_LOOKUPS_MAX);
    }
}
