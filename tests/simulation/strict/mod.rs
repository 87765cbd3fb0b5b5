//! The promise of strict mode, checked on random histories: no ephemeral znode outlives its
//! session's timeout by more than `docs/guides/GUARANTEES.md` allows, and no znode changes without
//! a request.
//!
//! Providers register in every layout, hang, close their ports and compete for paths, while leaders
//! fail. The nodes run the background tasks of a server. The history depends only on the seed, so
//! protective mode can be given the same one, and must then break the promise.

#[path = "../../differential/layouts.rs"]
#[allow(dead_code)]
mod layouts;
mod observer;
mod plan;
mod player;

use std::collections::BTreeSet;
use std::ops::Range;

use roost::types::ClusterMode;

use crate::choose_seeds;
use crate::search::{Report, assert_no_violations, run_all};
use observer::Breach;
use player::play;

#[test]
fn strict_mode_expires_on_time_and_changes_nothing_on_its_own() {
    // These runs take longer, so use only the first sixth of the seeds. Two cover every layout.
    let Range { start, end } = choose_seeds();
    let seeds = start..start + (end - start).div_ceil(6);
    let reports = run_all(seeds, |seed| {
        let outcome = play(seed, ClusterMode::Strict);
        let violations = outcome.breaches.into_iter().map(|(_, description)| description);
        Report { violations: violations.collect(), counts: outcome.counts, ..Report::default() }
    });
    assert_no_violations(&reports, "strict_mode");

    // A run in which nothing happens proves nothing.
    for (seed, report) in &reports {
        println!("seed {seed}: {:?}", report.counts);
        for name in ["requested change", "expired znode"] {
            assert!(report.counts.get(name) >= Some(&5), "seed {seed}: too few of: {name}");
        }
    }
}

#[test]
#[ignore = "slow: needs two long histories to see every kind of breach"]
fn protective_mode_breaks_the_promise_of_strict_mode_in_every_way() {
    let mut seen = BTreeSet::new();
    for seed in 1..=2 {
        let outcome = play(seed, ClusterMode::Protective);
        let kinds: BTreeSet<Breach> = outcome.breaches.iter().map(|(kind, _)| *kind).collect();

        println!("seed {seed}: {kinds:?}");
        assert!(kinds.contains(&Breach::Late) && kinds.contains(&Breach::Created), "seed {seed}");
        seen.extend(kinds);
    }

    // These are removal protection, its records and those of probes, the hiding of etcd keys, the
    // removal of empty folders, and takeovers. No mode may expire a session early.
    let expected =
        [Breach::Late, Breach::Created, Breach::Modified, Breach::Deleted, Breach::TakenOver];
    assert_eq!(seen, expected.into());
}
