//! Injects network faults between nodes and clients, using in-process TCP proxies. This needs
//! neither root nor help from the system under test.
//!
//! All nodes reach a given node through the same address, which belongs to a proxy. The proxy asks
//! the kernel which node has connected (`owner`): the connection's source port leads to a socket
//! inode, and the inode to the process that has it open. The proxy therefore knows both ends of
//! every link. This works for any system with configurable addresses, even if the nodes replicate
//! them. Clients use one proxy per site and node. So do ZooKeeper's servers, whose connections can
//! be too short for the kernel to identify.
//!
//! A [`Link`] affects each direction independently (`proxy`):
//!
//! - *Cut*: data is held back and delivered when the link heals, as TCP retransmission would do.
//!   The endpoints see silence, not an error. A new connection is accepted, but reset unless the
//!   link heals within a second, which mimics a connect timeout.
//! - *Block*: like a cut in both directions, but only for the connections that one end has opened.
//! - *Delay, jitter*: data is delayed but stays in order. The link buffers about one TCP window.
//! - *Low bandwidth*: all connections on the link share one queue.
//! - *Loss*: a lost segment arrives 200 ms late and holds up everything behind it.
//!
//! This differs from a real network in three ways:
//!
//! - Connecting to a port without a listener succeeds and is then reset. The client cannot tell
//!   that its request was never read, and must record it as unknown. Between ZooKeeper's servers,
//!   the proxy first retries for a second, as they would.
//! - A one-way cut does not drop acknowledgements, so the sender in the working direction never
//!   stalls.
//! - Nothing is duplicated or reordered, because TCP hides that from a proxy.
//!
//! Consumers call providers through proxies too, while their link has a fault. A node that probes a
//! provider only connects, so a proxy cannot fail the probe. An [`AdvertisedPort`] does that
//! instead.
//!
//! If the nodes run in their own network namespaces, a [`Switch`] can connect them instead. It has
//! none of these limitations.

mod advertised;
mod owner;
mod ports;
mod proxy;
#[cfg(target_os = "linux")]
mod sock_diag;
#[cfg(target_os = "linux")]
mod switch;

#[cfg(not(target_os = "linux"))]
pub use crate::platform::{HOST, Switch};
pub use advertised::AdvertisedPort;
pub use ports::Ports;
pub use proxy::{Proxy, Source};
#[cfg(target_os = "linux")]
pub use switch::{HOST, Switch};

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;

use crate::clock::Clock;
use crate::schedule::{End, Link, Network};

/// An odd multiplier that spreads nearby numbers across the whole range.
const SEED_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The current state of the network, shared by all proxies and advertised ports.
#[derive(Clone, Debug)]
pub struct Links {
    state: Arc<watch::Sender<Network>>,
    rngs: Arc<Mutex<LinkRngs>>,
    tallies: Arc<Mutex<BTreeMap<(End, End), LinkStats>>>,
    /// For each bandwidth-limited link, when it will have sent everything that is queued, in µs.
    busy: Arc<Mutex<BTreeMap<(End, End), u64>>>,
    clock: Clock,
}

/// Counters of how faults have affected one link since the run started. A segment is the data from
/// one read by a proxy, or one frame on the switch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkStats {
    /// Connections and segments that were held back, and frames that were dropped, because the link
    /// was cut or they exceeded its MTU.
    pub held: u64,
    /// Segments that a proxy delayed because of a `delay` fault.
    pub delayed: u64,
    /// Segments that were lost.
    pub lost: u64,
    /// Segments that were queued because of a bandwidth limit.
    pub queued: u64,
    /// Frames that were duplicated.
    pub duplicated: u64,
    /// Frames that were delivered after a later frame.
    pub reordered: u64,
    /// Segments that arrived during a random fault or a bandwidth limit.
    pub exposed: u64,
}

/// The random number generators of the links. Each is seeded from the run's seed, the number of
/// network changes so far, and the link. So the n-th segment on a link after a change has the same
/// fate in every run of a schedule.
#[derive(Debug)]
struct LinkRngs {
    seed: u64,
    changes: u64,
    links: BTreeMap<(End, End), StdRng>,
}

impl LinkRngs {
    fn for_link(&mut self, (from, to): (End, End)) -> &mut StdRng {
        let number = |end| match end {
            End::Node(node) => u64::from(node),
            End::Site(site) => 128 | u64::from(site),
        };
        let stream_id = self.changes << 16 | number(from) << 8 | number(to);
        let seed = self.seed ^ stream_id.wrapping_mul(SEED_MULTIPLIER);
        self.links.entry((from, to)).or_insert_with(|| StdRng::seed_from_u64(seed))
    }
}

impl Default for Links {
    fn default() -> Links {
        Links::seeded(0)
    }
}

impl Links {
    /// Creates healthy links. `seed` determines the random effects of later faults.
    pub fn seeded(seed: u64) -> Links {
        let rngs = LinkRngs { seed, changes: 0, links: BTreeMap::new() };
        let state = Arc::new(watch::Sender::new(Network::default()));
        let tallies = Arc::default();
        let busy = Arc::default();
        let clock = Clock::start();
        Links { state, rngs: Arc::new(Mutex::new(rngs)), tallies, busy, clock }
    }

    /// Switches to a new network state, resetting the random number generators and the bandwidth
    /// queues.
    pub fn set(&self, network: Network) {
        let mut rngs = self.rngs.lock().unwrap_or_else(PoisonError::into_inner);
        rngs.changes += 1;
        rngs.links.clear();
        self.busy.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.state.send_replace(network);
    }

    /// Draws a random number from `range` for the next segment on a link.
    fn draw(&self, ends: (End, End), range: RangeInclusive<u64>) -> u64 {
        self.rngs.lock().unwrap_or_else(PoisonError::into_inner).for_link(ends).random_range(range)
    }

    /// Queues `bytes` on a bandwidth-limited link, and returns how long it takes until they are
    /// sent. Returns `None` and drops them if that is longer than `wait_us_max`.
    fn enqueue(
        &self,
        ends: (End, End),
        now_us: u64,
        (bytes, kb_per_second): (usize, u32),
        wait_us_max: u64,
    ) -> Option<u64> {
        let mut busy = self.busy.lock().unwrap_or_else(PoisonError::into_inner);
        let busy_until_us = busy.entry(ends).or_default();

        let takes_us = bytes as u64 * 1_000 / u64::from(kb_per_second.max(1));
        let until_us = now_us.max(*busy_until_us) + takes_us;
        let wait_us = until_us - now_us;
        if wait_us > wait_us_max {
            return None;
        }

        *busy_until_us = until_us;
        Some(wait_us)
    }

    /// Returns a receiver for the current network state and its changes.
    pub fn watch(&self) -> watch::Receiver<Network> {
        self.state.subscribe()
    }

    /// Returns whether the links between `a` and `b` have no fault in either direction.
    pub(crate) fn is_healthy(&self, a: End, b: End) -> bool {
        let network = self.state.borrow();
        [network.link(a, b), network.link(b, a)] == [Link::default(); 2]
    }

    /// Returns the fault counters of the link from `from` to `to`.
    pub fn stats(&self, from: End, to: End) -> LinkStats {
        let tallies = self.tallies.lock().unwrap_or_else(PoisonError::into_inner);
        tallies.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Counts one message as held back on each cut link from `from` to another node. This is for
    /// traffic that is simulated, and therefore passes no proxy.
    pub(crate) fn count_simulated_broadcast(&self, from: u8) {
        for (source, to, link) in self.state.borrow().faulty_links() {
            let is_between_nodes = source == End::Node(from) && matches!(to, End::Node(_));
            if is_between_nodes && (link.is_cut || link.is_blocked) {
                self.update_stats((source, to), |stats| stats.held += 1);
            }
        }
    }

    fn update_stats(&self, ends: (End, End), change: impl FnOnce(&mut LinkStats)) {
        change(
            self.tallies.lock().unwrap_or_else(PoisonError::into_inner).entry(ends).or_default(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::Links;
    use crate::schedule::{End, Network};

    #[test]
    fn a_bandwidth_limited_link_sends_queued_data_in_order() {
        let links = Links::default();
        let forward = (End::Node(1), End::Node(2));
        let backward = (End::Node(2), End::Node(1));
        let queue = |ends, now_us| links.enqueue(ends, now_us, (500, 10), 100_000);

        assert_eq!(queue(forward, 0), Some(50_000));
        assert_eq!(queue(forward, 20_000), Some(80_000));
        assert_eq!(queue(forward, 20_000), None, "it would wait too long");
        assert_eq!(queue(forward, 50_000), Some(100_000), "dropped data does not delay later data");
        assert_eq!(queue(backward, 20_000), Some(50_000));
        assert_eq!(queue(forward, 900_000), Some(50_000), "it was idle");

        links.set(Network::default());
        assert_eq!(queue(forward, 900_000), Some(50_000), "that was another state");
    }

    #[test]
    fn random_effects_depend_on_the_seed_the_change_count_and_the_link() {
        let drawn = |seed, changes: u32, ends| {
            let links = Links::seeded(seed);
            for _ in 0..changes {
                links.set(Network::default());
            }
            (0..8).map(|_| links.draw(ends, 0..=u64::MAX)).collect::<Vec<_>>()
        };

        let link = (End::Node(1), End::Site(2));
        let expected = drawn(7, 3, link);
        assert_eq!(expected, drawn(7, 3, link));

        for other in [
            drawn(8, 3, link),
            drawn(7, 4, link),
            drawn(7, 3, (End::Site(2), End::Node(1))),
            drawn(7, 3, (End::Node(1), End::Node(2))),
        ] {
            assert_ne!(expected, other);
        }
    }
}
