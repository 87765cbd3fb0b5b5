//! Limits a resource that clients share, such as connections or memory, so that no address, and no
//! small group of addresses, can exhaust it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;

use roost_core::limits::{ADDRESS_SHARE, is_within_share};

pub use roost_core::identity::ClientNetwork;

/// A pool of units of a shared resource. Clones refer to the same pool.
#[derive(Clone, Debug)]
pub struct FairLimit(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    max: AtomicUsize,
    /// The number of units in use. Only modified while `by_network` is locked.
    taken: AtomicUsize,
    by_network: Mutex<HashMap<ClientNetwork, usize>>,
}

impl Inner {
    fn add(
        &self,
        by_network: &mut HashMap<ClientNetwork, usize>,
        network: ClientNetwork,
        units: usize,
    ) {
        // An empty permit would never remove its entry.
        if units == 0 {
            return;
        }

        self.taken.fetch_add(units, Relaxed);
        *by_network.entry(network).or_default() += units;
    }
}

/// The units held by one client. They are released on drop.
#[derive(Debug)]
pub struct Permit {
    limit: FairLimit,
    network: ClientNetwork,
    units: usize,
}

impl FairLimit {
    /// Creates a pool of `max` free units.
    pub fn new(max: usize) -> FairLimit {
        let (taken, by_network) = Default::default();
        FairLimit(Arc::new(Inner { max: AtomicUsize::new(max), taken, by_network }))
    }

    /// Changes the size of the pool. Clients keep the units that they already hold.
    pub fn resize(&self, max: usize) {
        self.0.max.store(max, Relaxed);
    }

    /// Returns the size of the pool.
    pub fn max(&self) -> usize {
        self.0.max.load(Relaxed)
    }

    /// Returns the most units that one address can hold when no other address holds any.
    pub fn share_max(&self) -> usize {
        self.max() / (ADDRESS_SHARE + 1) * ADDRESS_SHARE
    }

    /// Returns the number of units in use.
    pub fn taken(&self) -> usize {
        self.0.taken.load(Relaxed)
    }

    /// Returns the number of units that the clients in `network` hold.
    pub fn held_by(&self, network: ClientNetwork) -> usize {
        self.0.by_network.lock().get(&network).map_or(0, |held| *held)
    }

    /// Takes all but `left` units, to simulate many other addresses filling the pool.
    #[cfg(any(test, feature = "testing"))]
    pub fn all_but(&self, left: usize) -> Permit {
        let network = ClientNetwork::parse_lossy("192.0.2.1");
        let units = self.max() - left;
        let mut by_network = self.0.by_network.lock();
        assert_eq!(self.0.taken.swap(units, Relaxed), 0, "none is taken");
        by_network.insert(network, units);
        Permit { limit: self.clone(), network, units }
    }

    /// Acquires `units` for a client. Returns `None` if too few are free, or if the client's
    /// address would exceed its fair share.
    pub fn take(&self, network: ClientNetwork, units: usize) -> Option<Permit> {
        let mut permit = self.empty_permit(network);
        permit.grow(units).then_some(permit)
    }

    /// Acquires one unit if any is free, whatever the client's address already holds. This is for
    /// work that the other requests from that address must not crowd out, such as a heartbeat.
    pub fn take_beyond_share(&self, network: ClientNetwork) -> Option<Permit> {
        let mut permit = self.empty_permit(network);
        permit.set(1);
        (self.taken() <= self.max()).then_some(permit)
    }

    /// Returns a permit that holds no units yet and can grow later.
    pub fn empty_permit(&self, network: ClientNetwork) -> Permit {
        Permit { limit: self.clone(), network, units: 0 }
    }
}

impl Permit {
    /// Returns the number of units that this permit holds.
    pub fn units(&self) -> usize {
        self.units
    }

    /// Acquires `units` more. Returns `false`, and changes nothing, if they are not available.
    pub fn grow(&mut self, units: usize) -> bool {
        let mut by_network = self.limit.0.by_network.lock();
        let fits = self.fits(&by_network, units);
        if fits {
            self.limit.0.add(&mut by_network, self.network, units);
            drop(by_network);
            self.units += units;
        }
        fits
    }

    /// Returns whether the client could acquire one more unit right now.
    pub fn has_capacity(&self) -> bool {
        // Fast path without the lock: if the total is below the share of a single address, no
        // address can have reached its share.
        self.limit.taken() < self.limit.share_max() || self.fits(&self.limit.0.by_network.lock(), 1)
    }

    /// Returns whether the client may acquire `units` more.
    fn fits(&self, by_network: &HashMap<ClientNetwork, usize>, units: usize) -> bool {
        let held = by_network.get(&self.network).map_or(0, |held| *held).saturating_add(units);
        let free = self.limit.max().checked_sub(self.limit.taken().saturating_add(units));
        free.is_some_and(|free| is_within_share(held, free, self.limit.max()))
    }

    /// Releases some of the permit's units.
    pub fn shrink(&mut self, units: usize) {
        self.units -= units;
        drop(Permit { limit: self.limit.clone(), network: self.network, units });
    }

    /// Resizes the permit to exactly `units`, even if that overcommits the pool. No client can then
    /// acquire more until enough units are released.
    pub fn set(&mut self, units: usize) {
        match units.checked_sub(self.units) {
            Some(0) => {}
            Some(more) => {
                self.limit.0.add(&mut self.limit.0.by_network.lock(), self.network, more);
                self.units = units;
            }
            None => self.shrink(self.units - units),
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        // Every gRPC call drops two permits, which are usually empty.
        if self.units == 0 {
            return;
        }

        let mut by_network = self.limit.0.by_network.lock();
        self.limit.0.taken.fetch_sub(self.units, Relaxed);

        if let Some(held) = by_network.get_mut(&self.network) {
            *held -= self.units;
            if *held == 0 {
                by_network.remove(&self.network);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(limit: &FairLimit, address: &str) -> Vec<Permit> {
        std::iter::from_fn(|| limit.take(ClientNetwork::parse_lossy(address), 1)).collect()
    }

    #[test]
    fn an_address_gets_at_most_three_quarters_and_leaves_capacity_for_others() {
        let limit = FairLimit::new(1_024);
        let first = take_all(&limit, "10.0.0.1");
        let second = take_all(&limit, "10.0.0.2");
        assert_eq!((first.len(), second.len()), (768, 192));
        assert!(limit.take(ClientNetwork::parse_lossy("10.0.0.3"), 40).is_some());

        drop(first);
        assert_eq!(limit.taken(), 192);
        assert!(limit.take(ClientNetwork::parse_lossy("10.0.0.2"), 500).is_some());

        drop(second);
        assert!(limit.0.by_network.lock().is_empty());
        let all = limit.take(ClientNetwork::parse_lossy("10.0.0.2"), limit.share_max());
        assert!(all.is_some_and(|mut all| !all.grow(1)));
    }

    #[test]
    fn many_leaking_addresses_leave_a_reserve_for_those_that_hold_little() {
        let limit = FairLimit::new(65_536);
        let leaked: Vec<_> =
            (1..=20).map(|host| take_all(&limit, &format!("10.0.0.{host}"))).collect();

        assert!(take_all(&limit, "10.0.1.1").len() >= 4);

        // The reserve takes nothing from the first four.
        let first: Vec<usize> = leaked.iter().take(4).map(Vec::len).collect();
        assert_eq!(first, [49_152, 12_288, 3_072, 768]);
    }

    #[test]
    fn a_permit_grows_while_there_is_capacity() {
        let limit = FairLimit::new(100);
        let mut permit = limit.take(ClientNetwork::parse_lossy("10.0.0.1"), 70).unwrap();
        assert!(permit.grow(5) && !permit.grow(1));
        assert_eq!(limit.taken(), 75);

        permit.shrink(20);
        assert_eq!(limit.taken(), 55);

        drop(permit);
        assert_eq!(limit.taken(), 0);
    }

    #[test]
    fn an_overcommitted_pool_has_no_capacity_for_any_client() {
        let limit = FairLimit::new(100);
        let [mut first, second] = ["10.0.0.1", "10.0.0.2"]
            .map(|address| limit.empty_permit(ClientNetwork::parse_lossy(address)));

        first.set(75);
        assert!(!first.has_capacity() && second.has_capacity());

        first.set(200);
        assert!(!first.has_capacity() && !second.has_capacity());

        first.set(7);
        assert!(first.has_capacity() && second.has_capacity());
        assert_eq!(limit.taken(), 7);
    }
}
