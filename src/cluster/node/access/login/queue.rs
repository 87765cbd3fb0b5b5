//! Schedules password verification. The node computes only a few slow hashes at a time (one on a
//! small machine), and client addresses take turns:
//!
//! ```text
//! slot: one per address, user and password ─▶ one attempt per address ─▶ a few per node
//! ```
//!
//! Each arrow is a FIFO lock. An attempt therefore waits for at most one hash per other address, no
//! matter how many attempts those addresses have queued. Clients that send the same name and
//! password from one address share a slot: the first one computes the hash, and the others reuse
//! its result.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Mutex as Line, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

use roost_core::limits::{
    LOGINS_CLIENTS_PER_ADDRESS_MAX, LOGINS_WAITING_MAX, LOGINS_WAITING_PER_ADDRESS_MAX,
    LOGINS_WAITING_PER_USER_MAX,
};

use super::LoginSource;
use super::memory::CacheKey;

type Key = (LoginSource, CacheKey);

pub(super) struct Queue {
    /// One permit is held for each slow hash that is being computed.
    hashes: Arc<Semaphore>,
    waiting: Mutex<Waiting>,
}

impl Default for Queue {
    fn default() -> Queue {
        Queue { hashes: Arc::new(Semaphore::new(1)), waiting: Mutex::default() }
    }
}

#[derive(Default)]
struct Waiting {
    slots: BTreeMap<Key, WaitLine>,
    addresses: BTreeMap<String, WaitLine>,
}

/// The lock and the reference counts of one slot or one address.
#[derive(Default)]
struct WaitLine {
    line: Arc<Line<()>>,
    clients: usize,
    /// For an address, the number of slots that it occupies.
    slots: usize,
}

/// A slot in the queue, which is released on drop.
pub(super) struct QueueSlot {
    queue: Arc<Queue>,
    key: Key,
    /// The lock shared by attempts with the same address, user and password.
    same_credentials: Arc<Line<()>>,
    /// The lock shared by all attempts from this address.
    address: Arc<Line<()>>,
}

/// A permit to compute a slow hash, which is released on drop.
pub(super) struct Turn {
    _node: OwnedSemaphorePermit,
    _address: Option<OwnedMutexGuard<()>>,
}

impl Queue {
    /// Reserves a slot for verifying `password`, or returns `None` if too many attempts are
    /// waiting.
    pub(super) fn enter(
        self: &Arc<Queue>,
        source: &LoginSource,
        password: CacheKey,
    ) -> Option<QueueSlot> {
        let key = (source.clone(), password);
        let mut waiting = self.waiting.lock();
        let Waiting { slots, addresses } = &mut *waiting;

        let address = addresses.get(&source.address);

        // Attempts with the same address, user and password share a slot.
        let is_new = !slots.contains_key(&key);
        if address.is_some_and(|address| address.clients >= LOGINS_CLIENTS_PER_ADDRESS_MAX) {
            return None;
        }
        if is_new {
            // This range covers every password for this address and user.
            let user_slots =
                slots.range((source.clone(), [0; 32])..=(source.clone(), [u8::MAX; 32]));
            if user_slots.count() >= LOGINS_WAITING_PER_USER_MAX
                || address.map_or(0, |address| address.slots) >= LOGINS_WAITING_PER_ADDRESS_MAX
                || slots.len() >= LOGINS_WAITING_MAX
            {
                return None;
            }
        }

        let address = addresses.entry(source.address.clone()).or_default();
        address.clients += 1;
        address.slots += usize::from(is_new);
        let slot = slots.entry(key.clone()).or_default();
        slot.clients += 1;
        let same = slot.line.clone();
        let address = address.line.clone();
        Some(QueueSlot { queue: self.clone(), key, same_credentials: same, address })
    }

    #[cfg(test)]
    pub(super) fn waiting(&self) -> usize {
        self.waiting.lock().slots.len()
    }

    /// Waits for a turn to compute a hash outside of an authentication attempt.
    pub(super) async fn turn(&self) -> Turn {
        let permit = self.hashes.clone().acquire_owned().await;
        Turn { _node: permit.expect("the semaphore is never closed"), _address: None }
    }

    /// Lets `count` more hashes run concurrently.
    pub(super) fn add_turns(&self, count: usize) {
        self.hashes.add_permits(count);
    }
}

impl QueueSlot {
    /// Waits until the earlier clients that share this slot have finished.
    pub(super) async fn wait_until_first(&self) -> OwnedMutexGuard<()> {
        self.same_credentials.clone().lock_owned().await
    }

    /// Waits for the address's turn, and then for the node's.
    pub(super) async fn turn(&self) -> Turn {
        let address = self.address.clone().lock_owned().await;
        Turn { _address: Some(address), ..self.queue.turn().await }
    }
}

impl Drop for QueueSlot {
    fn drop(&mut self) {
        let mut waiting = self.queue.waiting.lock();
        let Waiting { slots, addresses } = &mut *waiting;
        let is_slot_freed = leave(slots, &self.key);
        let address = &self.key.0.address;
        if let Some(address) = addresses.get_mut(address) {
            address.slots -= usize::from(is_slot_freed);
        }
        leave(addresses, address);
    }
}

/// Removes one client from the line at `key`, and drops the line once it is empty. Returns whether
/// that was the last client.
fn leave<K: Ord>(lines: &mut BTreeMap<K, WaitLine>, key: &K) -> bool {
    let Some(line) = lines.get_mut(key) else { return false };
    line.clients -= 1;
    let is_last = line.clients == 0;
    if is_last {
        lines.remove(key);
    }
    is_last
}
