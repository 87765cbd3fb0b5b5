//! The network between the two sites, and its faults.

use std::net::SocketAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::sleep;

use super::NODES;
use crate::clock::Clock;
use crate::net::{Links, Proxy, Source};
use crate::schedule::{Fault, Network};
use crate::target::Cluster;

// In these faults, `c1` is the importing site, and the nodes are those of the exporting site.
const HEALTHY: &str = "delay c1 30ms jitter 1ms";
const CUT: &str = "partition c1 | n1 n2 n3";
const FAULTS: [&str; 8] = [
    HEALTHY,
    HEALTHY,
    CUT,
    "partition c1 | n1 n2",
    "one-way n1 -> c1",
    "delay c1 300ms jitter 300ms",
    "loss c1 30%",
    "slow c1 2kB/s",
];

/// The proxies through which each site reaches the nodes of the other one.
pub(super) struct SiteLink {
    /// For each site, the state of the connections that lead to it.
    links: [Links; 2],
    /// For each site, the proxies in front of its nodes.
    proxies: [Vec<Proxy>; 2],
}

impl SiteLink {
    /// Starts a healthy link between `clusters`, with a round trip of 60 ms.
    pub(super) async fn start(clusters: [&Cluster; 2]) -> Result<SiteLink, String> {
        let links = [Links::seeded(0), Links::seeded(1)];
        let mut proxies = [Vec::new(), Vec::new()];
        for (site, cluster) in clusters.into_iter().enumerate() {
            for place in cluster.places() {
                let addr = SocketAddr::from((place.host, place.http));
                let proxy = Proxy::start(&links[site], Source::Site(1), place.node, addr).await;
                proxies[site].push(proxy.map_err(|err| format!("cannot start a proxy: {err}"))?);
            }
        }

        let link = SiteLink { links, proxies };
        link.heal()?;
        Ok(link)
    }

    /// Returns the addresses at which the other site reaches the site with the index `site`.
    pub(super) fn addresses(&self, site: usize) -> Vec<String> {
        self.proxies[site].iter().map(|proxy| proxy.addr().to_string()).collect()
    }

    /// Cuts the link in both directions.
    pub(super) fn cut(&self) -> Result<(), String> {
        self.set([CUT, CUT])
    }

    /// Removes all faults from the link.
    pub(super) fn heal(&self) -> Result<(), String> {
        self.set([HEALTHY, HEALTHY])
    }

    /// Injects random faults for three quarters of `duration_ms`, independently for each direction.
    /// Then cuts the link, and returns the time of that cut.
    pub(super) async fn disturb(
        &self,
        seed: u64,
        duration_ms: u64,
        clock: Clock,
    ) -> Result<u64, String> {
        let mut random = StdRng::seed_from_u64(seed);
        let mut remaining_ms = duration_ms / 4 * 3;
        while remaining_ms > 0 {
            let faults = [(); 2].map(|()| FAULTS[random.random_range(0..FAULTS.len())]);
            self.set(faults)?;

            let for_ms = random.random_range(1_000..=8_000_u64).min(remaining_ms);
            sleep(Duration::from_millis(for_ms)).await;
            remaining_ms -= for_ms;
        }

        self.cut()?;
        Ok(clock.now_us())
    }

    fn set(&self, faults: [&str; 2]) -> Result<(), String> {
        for (links, fault) in self.links.iter().zip(faults) {
            links.set(Network::with_faults([&fault.parse::<Fault>()?], NODES));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{FAULTS, Fault, NODES, Network};

    #[test]
    fn every_fault_affects_the_link() {
        for text in FAULTS {
            let fault: Fault = text.parse().unwrap();
            assert_ne!(Network::with_faults([&fault], NODES), Network::default(), "{text}");
        }
    }
}
