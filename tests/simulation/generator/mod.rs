//! The main search. One seed chooses the whole world, and every checker judges every run.
//!
//! `plan` derives the cluster, its limits, the faults and the clients from the seed. The `clients`
//! send bytes through the real HTTP and ZooKeeper connection code, and report what they see to the
//! `checkers`. `run` steps all of them, and finally waits for the cluster to come to rest.

mod checkers;
mod clients;
mod instances;
mod moments;
mod plan;
mod run;
mod script;
mod slow_member;
mod users;

use std::collections::BTreeMap;

use roost::clock::Clock;

use crate::search::{Report, assert_no_violations, run_all, run_alone, total_counts};
use crate::{choose_seeds, env_number, sample};
use moments::Moment;
use run::run;

/// Runs that together have many kinds of consumers, and most of the dangerous moments.
const QUICK_SEEDS: &[u64] = &[23, 12, 27, 30];

/// The seeds that have found a fault in roost.
const SEEDS_THAT_FAILED: &[u64] = &[
    // The length of a frame was damaged, and pings kept its connection open.
    10,
    // The log reported a failure for the pointer to a new snapshot, which was then deleted.
    118,
    // A node did not notice that a client had left, because it had pipelined more requests.
    1270,
    // A notification could not be sent, and the `closeSession` in the socket was never read.
    100_015,
    // Each of many leader changes added up to two ticks to the life of a dead session.
    112_022,
    // The last valid provider left an invalid one behind, and Curator consumers were not told.
    900_012,
    // A resumed stream interpreted old changes by a layout that had been deleted since.
    620_640_978,
    // A dead session outlasted its bound, because leaders stalled right after their election.
    418_273_695,
    // The leader purged its log during each snapshot, so a slow member never caught up.
    8,
    // The leader never purged its log while a member that could not keep up was reading it.
    20,
    // A link broke every snapshot but passed its probes, so no snapshot took a detour.
    32,
    // A single outage moved a snapshot to a narrow relay for good.
    56,
    // A snapshot left its relay for a link that was known to flap.
    320,
    // A drain did not wait for a Curator consumer whose notification a wave was holding back.
    602_518_831,
    602_518_918,
    // A stream judged the removal of an instance by the ACL of its list's successor.
    602_518_840,
    // A snapshot stayed on a narrow relay, because the probes noticed a repair too late.
    602_518_904,
    602_519_096,
    // Not a fault in roost: the simulated link to a distant node carried less than the writes.
    602_519_095,
    // A poll kept a drained provider, because a private znode had taken its place.
    815_300_210,
    // A node that was still joining dropped the guard of a write, which was applied twice.
    815_300_387,
    // Not a fault in roost: a leader was cut off before a returning voter had heard from it, which
    // lets the count of a silent session start over.
    815_300_459,
];

/// A search of this many seeds must have every dangerous moment.
const SEARCH_SEEDS_MIN: usize = 50;

#[test]
fn no_seed_violates_an_invariant() {
    let seeds = choose_seeds();
    let is_one_seed = env_number("ROOST_SIM_SEED").is_some();

    let reports = if let Some(seconds) = env_number("ROOST_SIM_SECONDS") {
        let clock = Clock::system();
        run_all((seeds.start..).take_while(|_| clock.now_ms() < seconds * 1_000), run)
    } else if is_one_seed || env_number("ROOST_SIM_SEEDS").is_some() {
        run_all(seeds, run)
    } else {
        run_all(sample(QUICK_SEEDS.iter().chain(SEEDS_THAT_FAILED).copied()), run)
    };

    print_summary(&reports);
    assert_no_violations(&reports, "no_seed");

    // A search in which nothing happens proves nothing.
    let counts = total_counts(&reports);
    for name in ["acknowledged write", "compared value", "request that had to be served"] {
        let count = counts.get(name).copied().unwrap_or(0);
        assert!(is_one_seed || count >= reports.len() as u64, "too few of: {name}");
    }

    if reports.len() >= SEARCH_SEEDS_MIN {
        let mut missing = Vec::from_iter(Moment::ALL.iter().map(|moment| moment.name()));
        missing.retain(|name| !counts.contains_key(name));
        assert!(missing.is_empty(), "no run had these dangerous moments: {missing:#?}");
    }
}

fn print_summary(reports: &[(u64, Report)]) {
    println!("{} seeds:", reports.len());
    let mut counts = total_counts(reports);
    let moments = Moment::ALL.iter().map(|moment| moment.name());
    let moments = Vec::from_iter(moments.map(|name| (name, counts.remove(name).unwrap_or(0))));
    for (name, count) in counts {
        println!("{count:>10}  {name}");
    }

    println!("The dangerous moments, and the number of runs that had them:");
    for (name, count) in moments {
        let runs = reports.iter().filter(|(_, report)| report.counts.contains_key(name)).count();
        println!("{count:>10} {runs:>6}  {name}");
    }

    let mut runs_by_statement: BTreeMap<&str, usize> = BTreeMap::new();
    for statement in reports.iter().flat_map(|(_, report)| &report.log_statements) {
        *runs_by_statement.entry(statement).or_default() += 1;
    }
    println!("The nodes have reached {} log statements.", runs_by_statement.len());

    runs_by_statement.retain(|_, runs| *runs * 20 <= reports.len());
    println!("{} of them were reached in at most 5 % of the runs:", runs_by_statement.len());
    for (statement, runs) in runs_by_statement {
        println!("{runs:>10}  {}", statement.trim_start_matches("event "));
    }
}

#[test]
fn a_seed_gives_the_same_run_again() {
    for seed in sample(QUICK_SEEDS.iter().rev().copied()) {
        assert_eq!(run_alone(seed, run), run_alone(seed, run), "seed {seed}");
    }
}
