//! Collects evidence that a fault actually took effect.

use tokio::task::JoinHandle;

use super::clock::probe_health;
use super::rig::Rig;
use crate::clock::Clock;
use crate::net::LinkStats;
use crate::schedule::{End, Fault, Network};
use crate::target::Cluster;

/// If a random fault was expected to hit fewer segments than this, it may plausibly have hit none.
const EXPECTED_HITS_MIN: u64 = 5;

/// What was recorded when a fault started, to be evaluated just before it ends.
#[derive(Debug)]
pub(super) enum Evidence {
    /// It is already known whether the fault took effect.
    Known(bool),
    /// Links were cut. `held` is how much they had held back before. `probe` is a request over one
    /// of them, which must get no response. With namespaces, `dial` is a connection attempt between
    /// two nodes, which must fail.
    Cut {
        links: Vec<(End, End)>,
        held: u64,
        probe: Option<JoinHandle<Option<String>>>,
        dial: Option<JoinHandle<bool>>,
    },
    /// A link was delayed. `probe` returns the duration of a request over it, which must be at
    /// least `ms_min`. With a switch, `dial` does the same for a connection between two nodes.
    /// `delayed` is how many segments the `links` had delayed before.
    Slow {
        links: Vec<(End, End)>,
        delayed: u64,
        probe: JoinHandle<u64>,
        ms_min: u64,
        dial: Option<JoinHandle<u64>>,
    },
    /// Links are hit at random. `hits` selects the relevant counter, and `before` has the initial
    /// number of segments that were hit and that could have been hit.
    Random { links: Vec<(End, End)>, hits: fn(LinkStats) -> u64, before: (u64, u64), percent: u64 },
    /// The node must have read its fake clock.
    Clock(u8),
    /// strace must have logged an intercepted sync of the node.
    Traced(u8),
    /// A membership command, which must have completed.
    Command(JoinHandle<()>),
}

/// The conclusion from a fault's evidence.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The fault took effect.
    Seen,
    /// There is no evidence that the fault took effect.
    Unseen,
    /// The fault demonstrably did not work as intended.
    Broken(String),
}

impl Evidence {
    /// Starts collecting evidence for a link fault, which must be resolved and already in effect.
    pub(super) fn for_links(fault: &Fault, cluster: &Cluster, rig: &Rig) -> Evidence {
        let network = Network::with_faults([fault], cluster.nodes());
        let faulty: Vec<_> = network.faulty_links().collect();
        let links: Vec<_> = faulty.iter().map(|(from, to, _)| (*from, *to)).collect();

        // Pick one affected client link and one affected link between nodes to probe.
        let clients = faulty.iter().filter_map(|(from, to, link)| match (from, to) {
            (End::Site(site), End::Node(node)) => Some((cluster.client_addr(*site, *node), *link)),
            _ => None,
        });
        let client = clients.into_iter().next();
        let between = faulty.iter().find_map(|(from, to, _)| match (from, to) {
            (End::Node(from), End::Node(to)) => Some((*from, cluster.place(*to).ok()?)),
            _ => None,
        });
        let dial = between.and_then(|(from, to)| rig.dial(from, &to.host, to.peer));

        let random = |percent: &u8, hits: fn(LinkStats) -> u64| {
            let before = count_hits(&links, hits, cluster);
            let links = links.clone();
            let percent = u64::from(*percent);
            Evidence::Random { links, hits, before, percent }
        };

        match fault {
            Fault::Delay { ms, .. } => {
                let delayed = total_delayed(&links, cluster);

                // Each probe returns how long it took in milliseconds, or 0 if it failed.
                let addr = client.map(|(addr, _)| addr).unwrap_or_default();
                let probe = tokio::spawn(async move {
                    let clock = Clock::start();
                    let response = probe_health(&addr).await;
                    response.map_or(0, |_| clock.now_ms())
                });

                // Only a switch delays connection attempts between nodes.
                let dial = dial.filter(|_| rig.has_switch()).map(|mut dial| {
                    tokio::task::spawn_blocking(move || {
                        let clock = Clock::start();
                        let is_connected = dial.status().is_ok_and(|status| status.success());
                        if is_connected { clock.now_ms() } else { 0 }
                    })
                });
                Evidence::Slow { links, delayed, probe, ms_min: *ms, dial }
            }
            Fault::Loss { percent, .. } => random(percent, |tally| tally.lost),
            Fault::Slow { .. } => random(&100, |tally| tally.queued),
            Fault::Duplicate { percent, .. } => random(percent, |tally| tally.duplicated),
            Fault::Reorder { percent, .. } => random(percent, |tally| tally.reordered),
            // Small packets still pass, so there is nothing to probe.
            Fault::Mtu { .. } => {
                let held = total_held(&links, cluster);
                Evidence::Cut { links, held, probe: None, dial: None }
            }
            // All other link faults cut links.
            _ => {
                let held = total_held(&links, cluster);
                let probe =
                    client.map(|(addr, _)| tokio::spawn(async move { probe_health(&addr).await }));
                let dial = dial.map(|mut dial| {
                    tokio::task::spawn_blocking(move || {
                        dial.status().is_ok_and(|status| status.success())
                    })
                });
                Evidence::Cut { links, held, probe, dial }
            }
        }
    }

    /// Evaluates the evidence. The fault must still be in effect.
    pub(super) async fn evaluate(self, fault: &Fault, cluster: &Cluster, rig: &mut Rig) -> Finding {
        let seen = match self {
            Evidence::Known(seen) => seen,
            Evidence::Cut { links, held: before, probe, dial } => {
                if let Some(probe) = probe
                    && probe.is_finished()
                    && let Ok(Some(response)) = probe.await
                    && !response.is_empty()
                {
                    return Finding::Broken(format!(
                        "`{fault}` did not block a response: {response:?}"
                    ));
                }

                // A connection attempt that is still pending has not got through.
                match dial {
                    Some(dial) => {
                        if dial.is_finished() && matches!(dial.await, Ok(true)) {
                            return Finding::Broken(format!(
                                "`{fault}` did not block a connection"
                            ));
                        }
                        true
                    }
                    None => total_held(&links, cluster) > before,
                }
            }
            Evidence::Slow { links, delayed, probe, ms_min, dial } => {
                // A long delay outlasts the probes, so only the proxies can confirm it.
                let mut is_late = total_delayed(&links, cluster) > delayed;
                for probe in [Some(probe), dial].into_iter().flatten() {
                    // A probe that is still pending or has failed proves nothing.
                    let took_ms = if probe.is_finished() { probe.await.unwrap_or(0) } else { 0 };
                    if (1..ms_min).contains(&took_ms) {
                        return Finding::Broken(format!("`{fault}`: a response took {took_ms} ms"));
                    }
                    is_late |= took_ms >= ms_min && took_ms > 0;
                }
                is_late
            }
            Evidence::Random { links, hits, before, percent } => {
                let (hit_count, exposed) = count_hits(&links, hits, cluster);
                let expected = (exposed - before.1) * percent / 100;

                // Having no hits is acceptable if there was too little traffic to expect any.
                hit_count > before.0 || expected < EXPECTED_HITS_MIN
            }
            Evidence::Clock(node) => rig.has_read_clock(node),
            Evidence::Traced(node) => rig.has_traced(node),
            Evidence::Command(task) => {
                let is_done = task.is_finished();
                task.abort();
                is_done
            }
        };

        if seen { Finding::Seen } else { Finding::Unseen }
    }
}

/// Returns how much `links` have held back so far, in total.
fn total_held(links: &[(End, End)], cluster: &Cluster) -> u64 {
    links.iter().map(|(from, to)| cluster.links().stats(*from, *to).held).sum()
}

/// Returns how many segments `links` have delayed so far, in total.
fn total_delayed(links: &[(End, End)], cluster: &Cluster) -> u64 {
    links.iter().map(|(from, to)| cluster.links().stats(*from, *to).delayed).sum()
}

/// Returns the number of segments on `links` that were hit, according to `hits`, and the number
/// that could have been.
fn count_hits(links: &[(End, End)], hits: fn(LinkStats) -> u64, cluster: &Cluster) -> (u64, u64) {
    let tallies = links.iter().map(|(from, to)| cluster.links().stats(*from, *to));
    tallies.fold((0, 0), |(hit_count, exposed_count), tally| {
        (hit_count + hits(tally), exposed_count + tally.exposed)
    })
}
