//! Runs the mixed workload under short faults that overlap.

use std::ops::Range;

use super::Workload;
use super::operator::COMMANDS;
use crate::check::Checker;
use crate::choose_seeds;
use crate::faults::{Conditions, Faults, Kind, Schedule, Target};
use crate::observer::Observer;
use crate::search::{Report, assert_no_violations, run_all, total_counts};
use crate::world::{Setup, World};

/// How long faults are injected.
const FAULTS_US: u64 = 8_000_000;
/// The time that the cluster and the clients have to finish after the faults.
const RECOVERY_US: u64 = 40_000_000;

fn schedule() -> Schedule {
    Schedule {
        kinds: vec![
            Kind::Crash,
            Kind::PowerFailure,
            Kind::Pause,
            Kind::Suspension,
            Kind::Isolation,
            Kind::OutgoingCut,
            Kind::IncomingCut,
            Kind::Reset,
            Kind::Latency,
            Kind::PacketLoss,
            Kind::ClockJump,
        ],
        targets: vec![Target::Leader, Target::AnyNode],
        length_ms: 50..=2_500,
        gap_ms: 50..=1_200,
        overlaps: true,
        strength: 1..=100,
    }
}

fn run(seed: u64) -> Report {
    let nodes = if seed.is_multiple_of(4) { 5 } else { 3 };
    let mut observer = Observer::new();
    let mut checker = Checker::default();
    let mut world = World::start(seed, Setup { nodes, ..Setup::default() });

    let healed_us = world.now_us + FAULTS_US;
    let mut workload = Workload::start(&mut world, healed_us);
    let mut faults = Faults::new(seed, schedule(), world.now_us + 300_000);

    while checker.violations.is_empty() {
        if world.now_us == healed_us {
            faults.stop();
        }
        // Observe first, because a fault can crash the only node that has applied a write, after it
        // has acknowledged that write.
        world.step();
        observer.step(&world, &mut checker);
        faults.step(&mut world, &mut Conditions::default());
        workload.step(&world, &observer.latest);

        if workload.is_done(world.now_us, &observer.latest) && observer.straggler(&world).is_none()
        {
            checker.finish(&observer.latest);
            break;
        }
        if world.now_us > healed_us + RECOVERY_US {
            checker.violation(format!("no recovery: {:?}", observer.straggler(&world)));
        }
    }

    let counts = workload.judge(&mut checker);
    Report { counts, trace: checker.trace(), violations: checker.violations, ..Report::default() }
}

#[test]
fn registry_features_never_weaken_a_lock() {
    // These runs take longer, so use only the first third of the seeds. Keep two, because the
    // faults of a single run can leave no time for some of the commands.
    let Range { start, end } = choose_seeds();
    let reports = run_all(start..end.min(start + (end - start).div_ceil(3).max(2)), run);

    let counts = total_counts(&reports);
    println!("{} seeds: {counts:?}", reports.len());
    assert_no_violations(&reports, "registry_features");

    // A run in which nothing happens proves nothing.
    for name in COMMANDS.into_iter().chain(["grant", "steering step", "recovery"]) {
        let count = counts.get(name).copied().unwrap_or(0);
        assert!(count >= reports.len() as u64, "{name} happened only {count} times");
    }
}

#[test]
#[ignore = "slow: runs the mixed workload"]
fn a_release_is_observed_although_the_leader_crashes_as_it_acknowledges_it() {
    assert_eq!(run(815_300_192).violations, Vec::<String>::new());
}

#[test]
#[ignore = "slow: runs the mixed workload twice"]
fn a_seed_gives_the_same_mixed_run_again() {
    assert_eq!(run(3), run(3));
}
