//! A cache for responses that many clients request at once, such as after a change that they were
//! all waiting for. Each response is built once per version of the state.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use roost_cluster::blocking::{SMALL_MAX, work_on};
use roost_core::limits::ANSWERS_BYTES_MAX;
use roost_net::process::memory_budget;

/// An entry that has not been requested for this long is evicted.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The interval between sweeps for idle entries. When the cache is full, this is also the idle
/// limit.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// A response that can be cached and shared among clients.
pub(crate) trait CachedResponse: Clone {
    /// Returns the size of the response in bytes.
    fn bytes(&self) -> usize;

    /// Returns how long after it was built the response may be served even if the state has
    /// changed.
    fn rest(&self) -> Duration {
        Duration::ZERO
    }
}

impl CachedResponse for Bytes {
    fn bytes(&self) -> usize {
        self.len()
    }
}

/// Identifies a response: a hash of the request, covering everything that the response depends on
/// except the state, and the version of the state.
pub(crate) type ResponseKey = (u64, u64);

struct CacheEntry<A> {
    state: u64,

    /// Until this time, the entry is served for any version of the state.
    fresh_until: Instant,
    used_at: Instant,
    response: A,
}

/// Caches the latest response to each distinct request, within a memory limit.
pub(crate) struct ResponseCache<A> {
    entries: Mutex<CacheEntries<A>>,
    /// Held while a large response is built, so that concurrent clients do not all build the same
    /// one.
    build_lock: tokio::sync::Mutex<()>,
}

struct CacheEntries<A> {
    by_request: HashMap<u64, CacheEntry<A>>,
    bytes: usize,
    bytes_max: usize,
    swept_at: Instant,
}

impl<A: CachedResponse> Default for ResponseCache<A> {
    fn default() -> ResponseCache<A> {
        let entries = CacheEntries {
            by_request: HashMap::new(),
            bytes: 0,
            bytes_max: memory_budget(ANSWERS_BYTES_MAX),
            swept_at: Instant::now(),
        };
        ResponseCache { entries: Mutex::new(entries), build_lock: tokio::sync::Mutex::default() }
    }
}

impl<A: CachedResponse> ResponseCache<A> {
    /// Returns the cached response for a key, if it is still valid.
    pub(crate) fn get(&self, (request, state): ResponseKey) -> Option<A> {
        let mut entries = self.entries.lock();
        let now = Instant::now();
        let entry = entries.by_request.get_mut(&request)?;
        if entry.state != state && entry.fresh_until <= now {
            return None;
        }

        entry.used_at = now;
        Some(entry.response.clone())
    }

    /// Builds a response with `build`, and caches it. `instances` estimates the work. Large
    /// responses are built one at a time, and the cache is checked again first.
    pub(crate) async fn build(
        &self,
        (request, state): ResponseKey,
        instances: usize,
        build: impl FnOnce() -> A,
    ) -> A {
        let mut guard = None;
        if instances > SMALL_MAX {
            guard = Some(self.build_lock.lock().await);
            if let Some(response) = self.get((request, state)) {
                return response;
            }
        }

        let response = work_on(instances, build);
        drop(guard);
        self.entries.lock().insert(request, state, response.clone());
        response
    }
}

impl<A: CachedResponse> CacheEntries<A> {
    fn insert(&mut self, request: u64, state: u64, response: A) {
        let now = Instant::now();
        self.bytes += entry_size(&response);
        let entry =
            CacheEntry { state, fresh_until: now + response.rest(), used_at: now, response };
        if let Some(replaced) = self.by_request.insert(request, entry) {
            self.bytes -= entry_size(&replaced.response);
        }

        // Evict idle entries, more aggressively if the cache is full.
        if self.is_full() || self.swept_at.elapsed() >= SWEEP_INTERVAL {
            let idle_max = if self.is_full() { SWEEP_INTERVAL } else { IDLE_MAX };
            self.by_request.retain(|_, entry| entry.used_at.elapsed() < idle_max);
            self.bytes = self.by_request.values().map(|entry| entry_size(&entry.response)).sum();
            self.swept_at = now;
        }

        // If that was not enough, start over.
        if self.is_full() {
            self.by_request = HashMap::new();
            self.bytes = 0;
        }
    }

    fn is_full(&self) -> bool {
        self.bytes > self.bytes_max
    }
}

fn entry_size<A: CachedResponse>(response: &A) -> usize {
    response.bytes() + size_of::<CacheEntry<A>>()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake response: its size, and for how many seconds it may be served after the state
    /// changes.
    #[derive(Clone, Debug, PartialEq)]
    struct Text(usize, u64);

    impl CachedResponse for Text {
        fn bytes(&self) -> usize {
            self.0
        }

        fn rest(&self) -> Duration {
            Duration::from_secs(self.1)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn responses_are_cached_per_state_until_idle_or_full() {
        let cache = ResponseCache::default();
        let make = async |key, text: Text| {
            let instances = text.0;
            cache.build(key, instances, || text).await;
        };

        assert_eq!(cache.get((1, 1)), None);
        make((1, 1), Text(7, 0)).await;
        make((2, 1), Text(8_000, 2)).await;
        assert_eq!((cache.get((1, 1)), cache.get((1, 2))), (Some(Text(7, 0)), None));
        assert_eq!(cache.get((2, 2)), Some(Text(8_000, 2)), "it rests");

        tokio::time::advance(IDLE_MAX / 2).await;
        assert!(cache.get((2, 1)).is_some() && cache.get((2, 2)).is_none());

        tokio::time::advance(IDLE_MAX / 2).await;
        make((3, 1), Text(ANSWERS_BYTES_MAX / 2, 0)).await;
        let cached = || [1, 2, 3, 4].map(|request| cache.get((request, 1)).is_some());
        assert_eq!(cached(), [false, true, true, false], "the first entry was not requested");

        tokio::time::advance(SWEEP_INTERVAL).await;
        make((4, 1), Text(ANSWERS_BYTES_MAX / 2, 0)).await;
        assert_eq!(cached(), [false, false, false, true], "not all entries fit");
    }
}
