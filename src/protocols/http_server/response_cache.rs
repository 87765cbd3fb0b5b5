//! A cache for responses that many clients request at once, such as after a change that they were
//! all waiting for. Each response is built once per version of the state.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use roost_cluster::fair_limit::ClientNetwork;
use roost_cluster::node::{
    ClientMeter, EvictableCache, EvictionCandidate, MemoryCharge, Node, ReadMemory, Work,
};
use roost_core::limits::ANSWERS_BYTES_MAX;
use roost_core::types::Error;
use roost_net::panics::for_one_client;
use roost_net::process::memory_budget;

use super::turns::{BUILD_MEMORY_FACTOR, admit, run_admitted, work_for};
use crate::services::ServiceError;

/// An entry that has not been requested for this long is evicted.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The interval between sweeps for idle entries. When the cache is full, this is also the idle
/// limit.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// A response that can be cached and shared among clients.
pub(crate) trait CachedResponse: Clone + Send + 'static {
    /// Returns the size of the response in bytes.
    fn bytes(&self) -> usize;

    /// Returns how long after it was built the response may be served even if the state has
    /// changed.
    fn rest(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns whether the response is from a later version of the state than `state`, and may be
    /// served in its place.
    fn supersedes(&self, _state: u64) -> bool {
        false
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

/// What it takes to build a response.
#[derive(Clone, Copy)]
pub(crate) struct BuildCost {
    /// The number of instances or similar items to process.
    pub(crate) items: usize,
    /// The estimated peak memory, in bytes.
    pub(crate) bytes: usize,
}

struct CacheEntry<A> {
    state: u64,

    /// Until this time, the entry is served for any version of the state.
    fresh_until: Instant,
    used_at: Instant,
    response: A,
}

/// Caches the latest response to each distinct request, within a memory limit.
pub(crate) struct ResponseCache<A> {
    entries: Arc<SharedEntries<A>>,
    memory: ReadMemory,
    /// A lock for each request whose large response is being built, so that concurrent clients do
    /// not all build the same one. The number of turns bounds their number.
    build_locks: Mutex<BTreeMap<u64, Weak<BuildLock>>>,
}

type BuildLock = Mutex<()>;

struct SharedEntries<A>(Mutex<CacheEntries<A>>);

struct CacheEntries<A> {
    by_request: HashMap<u64, CacheEntry<A>>,
    bytes: usize,
    bytes_max: usize,
    /// Counts `bytes` against the node's memory for reads.
    charge: MemoryCharge,
    swept_at: Instant,
}

impl<A: CachedResponse> EvictableCache for SharedEntries<A> {
    fn eviction_candidates(&self) -> Vec<EvictionCandidate> {
        vec![EvictionCandidate { key: 0, bytes: self.0.lock().bytes, shared_bytes: 0 }]
    }

    fn evict(&self, _: usize) {
        self.0.lock().clear();
    }
}

impl<A: CachedResponse> ResponseCache<A> {
    pub(crate) fn new(memory: ReadMemory) -> ResponseCache<A> {
        let entries = CacheEntries {
            by_request: HashMap::new(),
            bytes: 0,
            bytes_max: memory_budget(ANSWERS_BYTES_MAX),
            charge: memory.charge(0),
            swept_at: Instant::now(),
        };
        let entries = Arc::new(SharedEntries(Mutex::new(entries)));
        memory.register(Arc::<SharedEntries<A>>::downgrade(&entries));
        ResponseCache { entries, memory, build_locks: Mutex::default() }
    }

    /// Returns the cached response for a key, if it is still valid.
    pub(crate) fn get(&self, (request, state): ResponseKey) -> Option<A> {
        let mut entries = self.entries.0.lock();
        let now = Instant::now();
        let entry = entries.by_request.get_mut(&request)?;
        if entry.state != state && entry.fresh_until <= now && !entry.response.supersedes(state) {
            return None;
        }

        entry.used_at = now;
        Some(entry.response.clone())
    }

    /// Builds a response with `build` once `admit` has admitted the client, and caches it. Uses the
    /// response of another client that builds it first. Fails if the node has no memory for it.
    pub(crate) async fn try_build<F: Future<Output = ()> + Send>(
        &self,
        key: ResponseKey,
        cost: BuildCost,
        admit: impl FnOnce(Work) -> F + Send,
        build: impl FnOnce() -> A,
    ) -> Result<A, ServiceError> {
        let work = work_for(cost.items, cost.bytes / BUILD_MEMORY_FACTOR);
        admit(work).await;
        if let Some(response) = self.get(key) {
            return Ok(response);
        }

        run_admitted(work, || {
            // Long work has a thread of its own, so it can block here and keep its turn. The holder
            // of the lock is always building, and never waits for a turn or for its client.
            let lock = (work == Work::Long).then(|| self.build_lock(key.0));
            let _building = lock.as_deref().map(BuildLock::lock);
            if let Some(response) = self.get(key) {
                return Ok(response);
            }

            let reserved =
                self.memory.reserve(cost.bytes).ok_or_else(ServiceError::out_of_memory)?;
            let response = build();
            drop(reserved);
            Ok(self.insert(key, response))
        })
    }

    /// Like [`ResponseCache::try_build`], for an event of a stream to a client in `network`.
    ///
    /// A stream is only polled while its client reads. The build gets a task of its own, because a
    /// client that stopped reading would otherwise keep its turn, and so block other clients.
    pub(crate) async fn build_for_stream(
        self: Arc<Self>,
        (node, network): (Node, ClientNetwork),
        key: ResponseKey,
        cost: BuildCost,
        build: Box<dyn FnOnce() -> A + Send>,
    ) -> Result<A, ServiceError> {
        let mut meter = ClientMeter::new(node.clone(), network);
        let task = tokio::spawn(for_one_client(async move {
            let building = self.try_build(key, cost, |work| admit(&node, network, work), build);
            meter.run(Box::pin(building)).await
        }));
        AbortOnDropHandle::new(task).await.map_err(|err| Error::Io(err.to_string()))?
    }

    /// Caches and returns a response that was cheap enough to build without a turn.
    pub(crate) fn insert(&self, (request, state): ResponseKey, response: A) -> A {
        self.entries.0.lock().insert(request, state, response.clone());
        response
    }

    fn build_lock(&self, request: u64) -> Arc<BuildLock> {
        let mut locks = self.build_locks.lock();
        if let Some(lock) = locks.get(&request).and_then(Weak::upgrade) {
            return lock;
        }

        let lock = Arc::default();
        locks.retain(|_, lock| lock.strong_count() > 0);
        locks.insert(request, Arc::downgrade(&lock));
        lock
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
            self.clear();
        }
        self.charge.set(self.bytes);
    }

    fn clear(&mut self) {
        self.by_request = HashMap::new();
        self.bytes = 0;
        self.charge.set(0);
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
    use std::sync::atomic::{AtomicUsize, Ordering};

    use roost_net::testing::PollDeadline;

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
        let cache = ResponseCache::new(ReadMemory::default());
        let make = async |key, text: Text| {
            let cost = BuildCost { items: text.0, bytes: text.0 };
            cache.try_build(key, cost, |_| async {}, || text).await.unwrap();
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

    #[tokio::test]
    async fn a_client_that_waits_for_its_turn_delays_nobody() {
        let cache = ResponseCache::new(ReadMemory::default());
        let cost = BuildCost { items: usize::MAX, bytes: 0 };
        let turn = tokio::sync::Notify::new();

        let mut waiting =
            Box::pin(cache.try_build((1, 1), cost, |_| turn.notified(), || Text(1, 0)));
        assert!(futures::poll!(&mut waiting).is_pending());
        let identical = cache.try_build((1, 1), cost, |_| async {}, || Text(2, 0));
        assert_eq!(identical.await.unwrap(), Text(2, 0));

        turn.notify_one();
        assert_eq!(waiting.await.unwrap(), Text(2, 0), "it is not built again");
    }

    #[tokio::test]
    async fn cached_responses_make_room_for_new_ones_unless_those_cannot_fit() {
        const MIB: usize = 1 << 20;
        let memory = ReadMemory::new(10 * MIB);
        let [first, second] = [(); 2].map(|()| ResponseCache::new(memory.clone()));
        let build = async |cache: &ResponseCache<Text>, bytes| {
            cache
                .try_build((1, 1), BuildCost { items: 1, bytes }, |_| async {}, || Text(bytes, 0))
                .await
                .is_ok()
        };

        assert!(build(&first, 6 * MIB).await);
        assert!(!build(&second, 11 * MIB).await && first.get((1, 1)).is_some());
        assert!(build(&second, 7 * MIB).await && first.get((1, 1)).is_none());
        assert_eq!(memory.used_bytes() / MIB, 7);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn readers_of_different_states_all_get_their_response() {
        const READERS: usize = 10;
        let cache = Arc::new(ResponseCache::new(ReadMemory::default()));
        let admitted = Arc::new(AtomicUsize::new(0));

        let readers = (0..READERS).map(|state| {
            let (cache, admitted) = (cache.clone(), admitted.clone());
            tokio::spawn(async move {
                let admit = |_| async {
                    let earlier = admitted.fetch_add(1, Ordering::SeqCst);
                    assert!(earlier < READERS, "a reader needed a second turn");
                };

                // The first build lasts until all other readers have arrived.
                let build = || {
                    let deadline = PollDeadline::start();
                    while admitted.load(Ordering::SeqCst) < READERS {
                        deadline.check();
                        std::thread::yield_now();
                    }
                    Text(state, 0)
                };

                let cost = BuildCost { items: usize::MAX, bytes: 0 };
                let response = cache.try_build((1, state as u64), cost, admit, build).await;
                assert_eq!(response.unwrap(), Text(state, 0));
            })
        });
        futures::future::try_join_all(readers).await.unwrap();
    }
}
