//! Runs many seeds, and reports the ones that fail.

use std::collections::BTreeMap;
use std::thread;

use parking_lot::Mutex;

/// The result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) violations: Vec<String>,
    /// A hash of the run's events, which distinguishes runs that differ in any step.
    pub(crate) trace: u64,
    /// How often each kind of event occurred.
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// The log statements that the nodes have reached, by their place in the source.
    pub(crate) log_statements: Vec<&'static str>,
}

/// Runs `seeds` on one thread per CPU, and returns the reports, sorted by seed.
pub(crate) fn run_all(
    seeds: impl Iterator<Item = u64> + Send,
    run: fn(u64) -> Report,
) -> Vec<(u64, Report)> {
    let seeds = Mutex::new(seeds);
    let next_seed = || seeds.lock().next();
    let reports = Mutex::new(BTreeMap::new());

    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    let report = run_alone(seed, run);
                    reports.lock().insert(seed, report);
                }
            });
        }
    });
    reports.into_inner().into_iter().collect()
}

/// Runs a seed on a thread of its own, so that it inherits no thread-local state from another.
pub(crate) fn run_alone(seed: u64, run: fn(u64) -> Report) -> Report {
    let thread = thread::Builder::new().name(format!("seed {seed}")).spawn(move || run(seed));
    let panicked = |_| Report { violations: vec!["the run panicked".into()], ..Report::default() };
    thread.expect("a thread can be started").join().unwrap_or_else(panicked)
}

/// Adds up the counts of all runs.
pub(crate) fn total_counts(reports: &[(u64, Report)]) -> BTreeMap<&'static str, u64> {
    let mut totals = BTreeMap::new();
    for (name, count) in reports.iter().flat_map(|(_, report)| &report.counts) {
        *totals.entry(*name).or_default() += count;
    }
    totals
}

/// Prints each violation with the command that reproduces it, and panics if there are any.
pub(crate) fn assert_no_violations(reports: &[(u64, Report)], test: &str) {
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
