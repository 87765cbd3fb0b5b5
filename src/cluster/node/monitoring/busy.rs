//! Detects clients that repeat the same read in a tight loop. Requests are sampled, so that most of
//! them cost almost nothing.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use roost_core::checkup::BusyClient;

use crate::node::NodeMonitoring;

/// On average, one in this many requests is counted.
const SAMPLE_RATIO: u64 = 16;
/// The number of counters. A request that makes up more than `1 / COUNTERS` of the samples is
/// guaranteed to be tracked.
const COUNTERS: usize = 64;
/// The length of a counting window, in milliseconds.
const WINDOW_MS: u64 = 60_000;
/// The rate, per second, at which a repeated request gets its client reported.
const BUSY_PER_S: u64 = 100;

/// The length to which the description of a request is truncated.
const SHOWN_CHARS: usize = 200;

/// A client's address and the description of its request.
type Key = (String, String);

#[derive(Default)]
pub(crate) struct RequestSampler {
    count: AtomicU64,
    window: Mutex<Window>,
}

#[derive(Default)]
struct Window {
    since_ms: u64,
    counts: HashMap<Key, u64>,
    /// The busy clients of the previous window.
    busy: Vec<BusyClient>,
}

impl Window {
    /// Starts a new window if the current one has ended.
    fn roll(&mut self, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(self.since_ms);
        if elapsed_ms < WINDOW_MS {
            return;
        }

        let busy = self.counts.drain().filter_map(|((address, request), count)| {
            let per_s = count * SAMPLE_RATIO * 1_000 / elapsed_ms;
            (per_s >= BUSY_PER_S).then_some(BusyClient { address, request, per_s })
        });
        self.busy = busy.collect();
        self.busy.sort_by(|a, b| (b.per_s, &a.address).cmp(&(a.per_s, &b.address)));
        self.since_ms = now_ms;
    }

    /// Counts a request with the Misra-Gries algorithm: if no counter is free, all counters are
    /// decremented.
    fn count(&mut self, key: Key) {
        if let Some(count) = self.counts.get_mut(&key) {
            *count += 1;
        } else if self.counts.len() < COUNTERS {
            self.counts.insert(key, 1);
        } else {
            self.counts.retain(|_, count| {
                *count -= 1;
                *count > 0
            });
        }
    }
}

impl RequestSampler {
    fn record(
        &self,
        now_ms: impl FnOnce() -> u64,
        address: &str,
        request: impl FnOnce() -> String,
    ) {
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        // Fibonacci hashing spreads the samples evenly, regardless of the order in which clients
        // send requests.
        if number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >= u64::MAX / SAMPLE_RATIO {
            return;
        }

        let request: String = request().chars().take(SHOWN_CHARS).collect();
        let mut window = self.window.lock();
        window.roll(now_ms());
        window.count((address.to_owned(), request));
    }

    fn latest(&self, now_ms: u64) -> Vec<BusyClient> {
        let mut window = self.window.lock();
        window.roll(now_ms);
        window.busy.clone()
    }
}

impl NodeMonitoring<'_> {
    /// Records a read by the client at `address`. `request` produces a human-readable description,
    /// and is called only if the read is sampled.
    pub fn record_request(self, address: &str, request: impl FnOnce() -> String) {
        self.node.inner.monitoring.requests.record(|| self.node.now_ms(), address, request);
    }

    /// Returns the clients that repeated a request at a high rate during the last minute, busiest
    /// first.
    pub(crate) fn busy_clients(self) -> Vec<BusyClient> {
        self.node.inner.monitoring.requests.latest(self.node.now_ms())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_in_a_tight_loop_is_found_among_thousands_of_others() {
        let requests = RequestSampler::default();
        // One client sends 500 requests per second, and all others together send as many.
        for n in 0..60_000u64 {
            let now_ms = WINDOW_MS + n;
            let (address, request) = match n % 2 {
                0 => ("10.0.0.5".to_owned(), "GET /v1/services/web".to_owned()),
                _ => (format!("10.0.1.{}", n % 199), format!("GET /v1/services/{}", n % 997)),
            };
            requests.record(|| now_ms, &address, || request);
        }

        let found = requests.latest(2 * WINDOW_MS);
        let [busy] = &found[..] else { panic!("{found:?}") };
        assert_eq!((&*busy.address, &*busy.request), ("10.0.0.5", "GET /v1/services/web"));
        assert!((400..600).contains(&busy.per_s), "{busy:?}");
        assert_eq!(requests.latest(3 * WINDOW_MS), [], "it has stopped");
    }
}
