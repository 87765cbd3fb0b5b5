//! Deterministic simulation of whole clusters on a single thread.
//!
//! The network, the disks and the clocks are all driven by a seed. The same seed produces the same
//! run, step by step, so every violation can be reproduced.
//!
//! In a run, clients read, write, append, keep sessions alive and subscribe. Meanwhile, nodes crash
//! with or without losing their unsynced writes, pause, are partitioned or copied, and their wall
//! clocks jump. `check` contains the properties that every run must satisfy. In the `mixed`
//! workload, sessions hold locks and instances while an operator intervenes. `strict` checks that
//! strict mode changes nothing on its own. `automatic` covers nodes that join and are replaced.
//! `partitions` enumerates the ways in which links between nodes can break, and nodes can hang.
//! `safeguards` checks that the reactions to such faults do no harm. `expiry` checks the bounds of
//! session timeouts, and `stutter` does so while the stalls never end.
//!
//! `late_writes` has faults of minutes, and checks that an old request never undoes a newer one.
//!
//! By default, a test runs only its first seeds or cases. `ROOST_FULL=1` runs all of them.
//! `ROOST_SIM_SEEDS=10000 cargo test --test simulation no_seed` runs more seeds, and
//! `ROOST_SIM_FROM=5000` sets the first one. `ROOST_SIM_SEED=17` runs only that seed and prints
//! what happened.
//!
//! The simulation cannot find bugs that involve sled, the kernel, real TCP or multiple threads. The
//! tests that start real processes cover those.

mod automatic;
mod check;
mod clients;
mod copies;
mod expiry;
mod failover;
mod faults;
mod fresh_reads;
mod late_writes;
mod mixed;
mod net;
mod partitions;
mod run;
mod safeguards;
mod scenarios;
mod slow_network;
mod strict;
mod stutter;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use roost_net::testing::sample_or_full;

use run::{Report, run, run_mixed};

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

/// Prints each violation with the command that reproduces it, and panics if there are any.
fn assert_no_violations(reports: &[(u64, Report)], test: &str) {
    let mut failed = Vec::new();
    for (seed, report) in reports.iter().filter(|(_, report)| !report.violations.is_empty()) {
        println!("seed {seed}: ROOST_SIM_SEED={seed} cargo test --test simulation {test}");
        for violation in &report.violations {
            println!("    {violation}");
        }
        failed.push(seed);
    }

    assert!(failed.is_empty(), "out of {} seeds, these failed: {failed:?}", reports.len());
}

/// Runs `seeds` on one thread per CPU and returns the reports, sorted by seed. Starts no further
/// seeds after a violation.
fn run_all(seeds: Range<u64>, run: fn(u64) -> Report) -> Vec<(u64, Report)> {
    let next = AtomicU64::new(seeds.start);
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let work = || {
        let mut reports = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return reports;
            }

            let report = run(seed);
            if !report.violations.is_empty() {
                next.store(seeds.end, Ordering::Relaxed);
            }
            reports.push((seed, report));
        }
    };

    let mut reports: Vec<(u64, Report)> = thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().expect("a run does not panic"))
            .collect()
    });

    reports.sort_by_key(|(seed, _)| *seed);
    reports
}

#[test]
fn no_seed_violates_an_invariant() {
    let reports = run_all(choose_seeds(), run);

    let sum =
        |field: fn(&Report) -> u64| reports.iter().map(|(_, report)| field(report)).sum::<u64>();
    println!(
        "{} seeds, {} simulated s: {} faults, {} elections, {} acknowledged writes, {} reads ({} values compared), {} changes received",
        reports.len(),
        sum(|r| r.simulated_ms) / 1_000,
        sum(|r| r.faults),
        sum(|r| r.terms as u64),
        sum(|r| r.acknowledged),
        sum(|r| r.reads),
        sum(|r| r.reads_checked),
        sum(|r| r.changes_received),
    );
    assert_no_violations(&reports, "no_seed");

    // A run in which nothing happens proves nothing.
    let count = reports.len() as u64;
    assert!(sum(|r| r.acknowledged) >= 50 * count, "too few writes");
    assert!(sum(|r| r.reads_checked) >= 50 * count, "too few reads");
    assert!(sum(|r| r.faults) >= 5 * count, "too few faults");
}

#[test]
fn registry_features_never_weaken_a_lock() {
    // These runs take longer, so use only the first third of the seeds. Keep two, because the
    // faults of a single run can leave no time for some of the commands.
    let Range { start, end } = choose_seeds();
    let reports = run_all(start..end.min(start + (end - start).div_ceil(3).max(2)), run_mixed);

    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for (name, count) in reports.iter().flat_map(|(_, report)| &report.counts) {
        *counts.entry(name).or_default() += count;
    }
    println!("{} seeds: {counts:?}", reports.len());
    assert_no_violations(&reports, "registry_features");

    // A run in which nothing happens proves nothing.
    for name in mixed::COMMANDS.into_iter().chain(["grant", "steering step", "recovery"]) {
        let count = counts.get(name).copied().unwrap_or(0);
        assert!(count >= reports.len() as u64, "{name} happened only {count} times");
    }
}

#[test]
#[ignore = "slow: runs the mixed workload twice"]
fn a_seed_gives_the_same_mixed_run_again() {
    assert_eq!(run_mixed(3), run_mixed(3));
}

#[test]
fn a_seed_gives_the_same_run_again() {
    let mut traces = BTreeSet::new();
    for seed in sample([3, 14]) {
        let report = run(seed);
        assert_eq!(report, run(seed));
        assert!(traces.insert(report.trace), "seed {seed} repeats the run of another seed");
    }
}
