//! Deterministic simulation of whole clusters on a single thread.
//!
//! The network, the disks and the clocks are all driven by a seed. The same seed produces the same
//! run, step by step, so every violation can be reproduced.
//!
//! `generator` is the main search: its seed chooses the cluster, the faults and the clients, and
//! all checkers judge every run. The other modules cover what it does not. In the `mixed`
//! workload, sessions hold locks and instances while an operator intervenes. `strict` checks that
//! strict mode changes nothing on its own. `automatic` covers nodes that join and are replaced.
//! `partitions` enumerates the ways in which links between nodes can break, and nodes can hang.
//! `safeguards` checks that the reactions to such faults do no harm. `expiry` checks the bounds of
//! session timeouts, and `stutter` does so while the stalls never end.
//!
//! `late_writes` checks which writes a node still sends after a long outage.
//!
//! By default, a test runs only its first seeds or cases. `ROOST_FULL=1` runs all of them.
//! `ROOST_SIM_SEED=17` runs only that seed, and `scripts/simulate.sh` searches new ones.
//!
//! The simulation cannot find bugs that involve sled, the kernel, real TCP or multiple threads. The
//! tests that start real processes cover those.

mod automatic;
mod check;
mod copies;
mod executor;
mod expiry;
mod failover;
mod faults;
mod fresh_reads;
mod generator;
mod late_writes;
mod mixed;
mod net;
mod observer;
mod ops;
mod partitions;
mod regressions;
mod safeguards;
mod scenarios;
mod search;
mod slow_network;
mod sockets;
mod strict;
mod stutter;
mod timeline;
mod world;

use std::ops::Range;

use roost_net::testing::sample_or_full;

/// The number of seeds at full size.
const SEEDS: u64 = 12;

/// Returns all `cases` at full size, and otherwise only the first.
fn sample<T>(cases: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    cases.into_iter().take(sample_or_full(1, usize::MAX))
}

/// Reads a number from the environment variable `variable`, if it is set.
fn env_number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable}={text} is not a number")))
}

/// Returns the seeds that the environment variables select.
fn choose_seeds() -> Range<u64> {
    match (env_number("ROOST_SIM_SEED"), env_number("ROOST_SIM_FROM").unwrap_or(1)) {
        (Some(seed), _) => seed..seed + 1,
        (None, from) => {
            from..from + env_number("ROOST_SIM_SEEDS").unwrap_or(sample_or_full(2, SEEDS))
        }
    }
}
