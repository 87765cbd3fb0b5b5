//! Limits the memory that a node spends on serving reads: each protocol's parsed copy of the
//! instances, and responses from when they are built until they are sent.
//!
//! All of it can be derived from the tree again, so none of it counts toward the size of the state.
//! When it runs short, the node evicts the largest caches. A large read that still does not fit is
//! rejected. Small reads never are, so one huge service does not make the others unreadable.

use std::cmp::Reverse;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use roost_core::limits::SMALL_READ_BYTES_MAX;

use crate::blocking::in_place;

/// The memory for the node's queues, buffers and recent history.
const FIXED_MEMORY_BYTES: u64 = 128 << 20;
/// The memory for the state, its indexes and a snapshot in progress, as a multiple of its size.
const MEMORY_PER_STATE_BYTE: u64 = 2;
/// Even beside a state that is over its limit, reads get one over this number of the memory.
const SMALLEST_SHARE_DIVISOR: u64 = 8;

/// A cache whose entries can be dropped to make room for others.
pub trait EvictableCache: Send + Sync {
    /// Returns the entries that can be evicted now.
    fn eviction_candidates(&self) -> Vec<EvictionCandidate>;

    /// Drops the entry with `key`, if it still exists.
    fn evict(&self, key: usize);
}

/// An entry of an [`EvictableCache`].
#[derive(Clone, Copy, Debug)]
pub struct EvictionCandidate {
    /// Identifies the entry within its cache.
    pub key: usize,
    /// The memory that is charged for the entry.
    pub bytes: usize,
    /// The part of `bytes` that clients still refer to, which an eviction does not free at once.
    pub shared_bytes: usize,
}

/// The memory for reads on one node. Clones share the same state.
#[derive(Clone)]
pub struct ReadMemory(Arc<Inner>);

struct Inner {
    bytes_max: AtomicUsize,
    used_bytes: AtomicUsize,
    /// The lock also keeps two reservations from claiming the same room.
    caches: Mutex<Vec<Weak<dyn EvictableCache>>>,
}

/// A part of the [`ReadMemory`], which is released on drop.
pub struct MemoryCharge {
    memory: ReadMemory,
    bytes: AtomicUsize,
}

impl Default for ReadMemory {
    /// Returns a memory without a limit.
    fn default() -> ReadMemory {
        ReadMemory::new(usize::MAX)
    }
}

impl ReadMemory {
    /// Creates a memory of `bytes_max`.
    pub fn new(bytes_max: usize) -> ReadMemory {
        ReadMemory(Arc::new(Inner {
            bytes_max: AtomicUsize::new(bytes_max),
            used_bytes: AtomicUsize::new(0),
            caches: Mutex::default(),
        }))
    }

    /// Sets the limit to what a state of `state_bytes` leaves of the node's `memory_bytes`.
    pub(crate) fn resize(&self, memory_bytes: u64, state_bytes: u64) {
        let taken = FIXED_MEMORY_BYTES + state_bytes * MEMORY_PER_STATE_BYTE;
        let left = memory_bytes.saturating_sub(taken).max(memory_bytes / SMALLEST_SHARE_DIVISOR);
        self.0.bytes_max.store(usize::try_from(left).unwrap_or(usize::MAX), Relaxed);
    }

    /// Returns the limit, in bytes.
    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max.load(Relaxed)
    }

    /// Returns the total of all charges, in bytes.
    pub fn used_bytes(&self) -> usize {
        self.0.used_bytes.load(Relaxed)
    }

    /// Allows the entries of `cache` to be evicted, for as long as it exists.
    pub fn register(&self, cache: Weak<dyn EvictableCache>) {
        let mut caches = self.0.caches.lock();
        caches.retain(|cache| cache.strong_count() > 0);
        caches.push(cache);
    }

    /// Counts `bytes` that are already allocated, even if that exceeds the limit.
    pub fn charge(&self, bytes: usize) -> MemoryCharge {
        self.0.used_bytes.fetch_add(bytes, Relaxed);
        MemoryCharge { memory: self.clone(), bytes: AtomicUsize::new(bytes) }
    }

    /// Reserves `bytes` that are about to be allocated, and evicts caches if necessary. Returns
    /// `None`, and evicts nothing, if they would not fit even then.
    pub fn reserve(&self, bytes: usize) -> Option<MemoryCharge> {
        if bytes <= SMALL_READ_BYTES_MAX {
            return Some(self.charge(bytes));
        }

        let caches = self.0.caches.lock();
        let freed_at_once = |entry: &EvictionCandidate| entry.bytes - entry.shared_bytes;
        let has_room = evict_largest(&caches, self.excess_with(bytes), freed_at_once);
        has_room.then(|| self.charge(bytes))
    }

    /// Evicts caches that have grown beyond the limit. This includes entries that subscribers refer
    /// to, which would otherwise keep growing with the state.
    pub fn trim(&self) {
        if self.excess_with(0) > 0
            && let Some(caches) = self.0.caches.try_lock()
        {
            evict_largest(&caches, self.excess_with(0), |entry| entry.bytes);
        }
    }

    /// Returns by how much another `bytes` would exceed the limit.
    fn excess_with(&self, bytes: usize) -> usize {
        self.used_bytes().saturating_add(bytes).saturating_sub(self.bytes_max())
    }
}

/// Evicts entries until their total `size` is at least `needed`. Returns `false`, and evicts
/// nothing, if there are too few.
///
/// The largest entries go first, which spares the clients of ordinary services.
fn evict_largest(
    caches: &[Weak<dyn EvictableCache>],
    mut needed: usize,
    size: fn(&EvictionCandidate) -> usize,
) -> bool {
    if needed == 0 {
        return true;
    }

    // Freeing a large cache takes long enough to delay this thread's other clients.
    in_place(|| {
        let mut entries = Vec::new();
        for cache in caches.iter().filter_map(Weak::upgrade) {
            let candidates = cache.eviction_candidates().into_iter();
            entries.extend(candidates.map(|entry| (size(&entry), entry.key, cache.clone())));
        }
        if entries.iter().map(|(bytes, ..)| bytes).sum::<usize>() < needed {
            return false;
        }

        entries.sort_by_key(|(bytes, ..)| Reverse(*bytes));
        for (bytes, key, cache) in entries {
            cache.evict(key);
            needed = needed.saturating_sub(bytes);
            if needed == 0 {
                break;
            }
        }
        true
    })
}

impl MemoryCharge {
    /// Returns the size of the charge.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Changes the size of the charge, even if that exceeds the limit.
    pub fn set(&self, bytes: usize) {
        let used_bytes = &self.memory.0.used_bytes;
        let before = self.bytes.swap(bytes, Relaxed);
        if bytes >= before {
            used_bytes.fetch_add(bytes - before, Relaxed);
        } else {
            used_bytes.fetch_sub(before - bytes, Relaxed);
        }
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// A cache whose entries are keyed by their size in MiB.
    struct Sizes(Mutex<Vec<Arc<MemoryCharge>>>);

    impl Sizes {
        fn register(memory: &ReadMemory, sizes: &[usize]) -> Arc<Sizes> {
            let charges = sizes.iter().map(|size| Arc::new(memory.charge(size * MIB)));
            let cache = Arc::new(Sizes(Mutex::new(charges.collect())));
            memory.register(Arc::<Sizes>::downgrade(&cache));
            cache
        }

        fn keys(&self) -> Vec<usize> {
            self.eviction_candidates().iter().map(|entry| entry.key).collect()
        }
    }

    impl EvictableCache for Sizes {
        fn eviction_candidates(&self) -> Vec<EvictionCandidate> {
            let describe = |charge: &Arc<MemoryCharge>| {
                let bytes = charge.bytes();
                let shared_bytes = if Arc::strong_count(charge) > 1 { bytes } else { 0 };
                EvictionCandidate { key: bytes / MIB, bytes, shared_bytes }
            };
            self.0.lock().iter().map(describe).collect()
        }

        fn evict(&self, key: usize) {
            self.0.lock().retain(|charge| charge.bytes() != key * MIB);
        }
    }

    #[test]
    fn a_reservation_evicts_the_largest_entries_and_only_if_that_makes_room() {
        let memory = ReadMemory::new(100 * MIB);
        let first = Sizes::register(&memory, &[10, 40]);
        let second = Sizes::register(&memory, &[30, 5]);
        let _in_use = first.0.lock()[1].clone();

        assert!(memory.reserve(61 * MIB).is_none());
        assert_eq!((first.keys(), second.keys()), (vec![10, 40], vec![30, 5]));

        let reserved = memory.reserve(55 * MIB).unwrap();
        assert_eq!((first.keys(), second.keys()), (vec![40], vec![5]));
        assert_eq!(memory.used_bytes(), 100 * MIB);

        assert!(memory.reserve(SMALL_READ_BYTES_MAX).is_some(), "a small read always fits");
        drop(reserved);
        assert_eq!(memory.used_bytes(), 45 * MIB);
    }

    #[test]
    fn an_entry_that_outgrows_the_limit_is_evicted_even_while_it_is_in_use() {
        let memory = ReadMemory::new(100 * MIB);
        let cache = Sizes::register(&memory, &[10, 40]);
        let in_use = cache.0.lock()[1].clone();

        memory.trim();
        assert_eq!(cache.keys(), [10, 40]);

        in_use.set(95 * MIB);
        memory.trim();
        assert_eq!(cache.keys(), [10]);
    }

    #[test]
    fn the_limit_is_what_the_state_leaves() {
        let memory = ReadMemory::default();
        for (state, expected) in [(0, 384), (60, 264), (500, 64)] {
            memory.resize(512 << 20, state << 20);
            assert_eq!(memory.bytes_max(), expected * MIB);
        }
    }
}
