//! Turns the options of `run` and `compare` into schedules and workloads. An option is either
//! honoured or rejected, before any cluster starts.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use super::{RunArgs, TargetArgs};
use crate::fault::{Kit, Net};
use crate::schedule::{Family, Fault, Party, Scenario, Schedule, Step, parse_ms};
use crate::target::{Placement, System};
use crate::workload::Workload;

const DEFAULT_SEED: u64 = 1;
const CLOCK_FAMILIES: [Family; 2] = [Family::Clock, Family::Rate];

/// Parses the comma-separated fault families in `names`. Families that this machine does not
/// support are dropped with a warning.
pub(super) fn select_families(
    names: &str,
    seed: u64,
    net: Net,
) -> Result<BTreeSet<Family>, String> {
    let mut families: BTreeSet<Family> = match names {
        "all" => Family::ALL.into(),
        names => names.split(',').map(str::parse).collect::<Result<_, _>>()?,
    };

    // Clock jumps and clock rates cannot be combined in one run, so the seed picks one.
    if families.contains(&Family::Clock) && families.contains(&Family::Rate) {
        let family = if seed.is_multiple_of(2) { Family::Rate } else { Family::Clock };
        eprintln!("SKIPPED: {family} faults: a run cannot combine clock and rate");
        families.remove(&family);
    }

    for (family, reason) in Kit::detect(&families, net).unsupported() {
        eprintln!("SKIPPED: cannot inject {family} faults: {reason}");
        families.remove(family);
    }

    Ok(families)
}

/// Returns the schedule of a named scenario, or generates a random one from `families`.
pub(super) fn make_schedule(
    scenario: Scenario,
    seed: u64,
    nodes: u8,
    duration_ms: Option<u64>,
    families: &BTreeSet<Family>,
) -> Result<Schedule, String> {
    let duration_ms = duration_ms.unwrap_or(scenario.default_duration_ms());
    check_size(nodes, duration_ms)?;

    if scenario != Scenario::Random {
        if nodes != Scenario::NODES {
            return Err(format!(
                "--nodes: the scenario {scenario} needs {} nodes",
                Scenario::NODES
            ));
        }
        return Ok(scenario.schedule(seed, duration_ms));
    }

    let schedule = Schedule::generate(seed, nodes, duration_ms, families);
    let reason = if nodes == 1 { "has only one node" } else { "is too short" };
    for family in families.difference(&schedule.used_families()) {
        eprintln!("SKIPPED: {family} faults: the run with seed {seed} {reason}");
    }
    Ok(schedule)
}

fn check_size(nodes: u8, duration_ms: u64) -> Result<(), String> {
    if !(1..=9).contains(&nodes) {
        return Err("--nodes: expected 1 to 9".into());
    }
    check_duration(duration_ms)
}

pub(super) fn check_duration(duration_ms: u64) -> Result<(), String> {
    if duration_ms < 1_000 {
        return Err("the duration of a run must be at least 1s".into());
    }
    Ok(())
}

/// Parses the time of an option that makes no sense as 0, such as a timeout.
pub(super) fn parse_positive_ms(word: &str) -> Result<u64, String> {
    match parse_ms(word)? {
        0 => Err("expected more than 0s".into()),
        ms => Ok(ms),
    }
}

/// Fails if `--faults` is given although no schedule is generated from it.
pub(super) fn check_faults_apply(faults: Option<&str>, is_random: bool) -> Result<(), String> {
    if faults.is_some() && !is_random {
        return Err("--faults applies only to the scenario random: a schedule file and a named \
                    scenario have their own faults"
            .into());
    }
    Ok(())
}

/// Returns the schedule of each scenario for `seeds` consecutive seeds, ordered by seed.
pub(super) fn select_schedules(
    args: &RunArgs,
    seeds: u64,
    default_families: &str,
) -> Result<Vec<Schedule>, String> {
    let seeds_from = |first: u64| (0..seeds).map(move |offset| first.wrapping_add(offset));

    if let Some(path) = &args.schedule {
        check_faults_apply(args.faults.as_deref(), false)?;
        let file = read_schedule(path, args).map_err(|err| format!("{}: {err}", path.display()))?;
        return Ok(seeds_from(file.seed).map(|seed| Schedule { seed, ..file.clone() }).collect());
    }

    let mut scenarios = BTreeSet::new();
    for name in args.scenario.split(',') {
        if name == "all" {
            scenarios.extend(Scenario::ALL);
        } else {
            scenarios.insert(name.parse::<Scenario>()?);
        }
    }
    check_faults_apply(args.faults.as_deref(), scenarios.contains(&Scenario::Random))?;

    if scenarios.contains(&Scenario::HostHang) {
        for workload in args.workload.iter().filter(|it| **it != Workload::Registry) {
            eprintln!(
                "SKIPPED: host-hang has no providers to hang in the workload {}",
                workload.name()
            );
        }
    }

    let first_seed = args.seed.unwrap_or(DEFAULT_SEED);
    let nodes = args.nodes.unwrap_or(Scenario::NODES);
    let faults = args.faults.as_deref().unwrap_or(default_families);
    let families = select_families(faults, first_seed, args.net)?;

    let mut schedules = Vec::new();
    for seed in seeds_from(first_seed) {
        for scenario in &scenarios {
            let schedule = make_schedule(*scenario, seed, nodes, args.duration, &families)?;
            if let Err(reason) = check_net(&schedule, args.net) {
                eprintln!("SKIPPED between the nodes: {reason}");
            }
            schedules.push(schedule);
        }
    }
    Ok(schedules)
}

/// Reads a schedule file. The command line overrides the values in its first line.
fn read_schedule(path: &Path, args: &RunArgs) -> Result<Schedule, String> {
    let text = std::fs::read_to_string(path).map_err(|err| err.to_string())?;
    let mut schedule: Schedule = text.parse()?;
    schedule.seed = args.seed.unwrap_or(schedule.seed);
    schedule.nodes = args.nodes.unwrap_or(schedule.nodes);
    schedule.duration_ms = args.duration.unwrap_or(schedule.duration_ms);

    check_size(schedule.nodes, schedule.duration_ms)?;
    schedule.validate()?;
    check_net(&schedule, args.net)?;

    // Nothing is measured after the run, so a longer fault would only delay the report.
    for step in &mut schedule.steps {
        step.for_ms = step.for_ms.min(schedule.duration_ms - step.at_ms);
    }

    if schedule.stops_providers() && args.workload.iter().any(|it| *it != Workload::Registry) {
        return Err("only the registry workload has providers to crash or hang".into());
    }
    Ok(schedule)
}

/// Fails if `net` would apply a step only to the links of the clients.
fn check_net(schedule: &Schedule, net: Net) -> Result<(), String> {
    let slows_nodes = |step: &&Step| match &step.fault {
        Fault::Delay { parties, .. } | Fault::Slow { parties, .. } => {
            parties.iter().any(|party| matches!(party, Party::Node(_)))
        }
        _ => false,
    };

    match schedule.steps.iter().find(slows_nodes) {
        Some(step) if net == Net::Namespaces => {
            Err(format!("`{step}` requires --net proxies or --net switch"))
        }
        _ => Ok(()),
    }
}

/// Fails if `system` does not support a fault of `schedules`. Generated clock faults are skipped
/// instead, because a comparison has them by default.
pub(super) fn check_support(
    args: &RunArgs,
    schedules: &[Schedule],
    system: &dyn System,
) -> Result<(), String> {
    for schedule in schedules {
        Kit::check_system(schedule, system, &Placement::new(&args.out, 1))?;
    }

    let mut steps = schedules.iter().flat_map(|schedule| &schedule.steps);
    if !system.heeds_clocks()
        && let Some(step) = steps.find(|step| CLOCK_FAMILIES.contains(&step.fault.family()))
    {
        let reason = format!("the suite cannot change the clock of {}", system.name());
        if args.schedule.is_some() {
            return Err(format!("`{step}`: {reason}"));
        }
        eprintln!("SKIPPED: {} faults: {reason}", step.fault.family());
    }
    Ok(())
}

/// Returns `schedule` without the faults that [`check_support`] has reported as skipped.
pub(super) fn schedule_for(system: &dyn System, schedule: &Schedule) -> Schedule {
    if system.heeds_clocks() { schedule.clone() } else { schedule.without(&CLOCK_FAMILIES) }
}

/// Returns the `given` workloads, or else the `defaults`. Each target runs those that it supports.
/// Fails if a workload or a target that the user has named would never run.
pub(super) fn select_workloads<'a>(
    given: &'a [Workload],
    defaults: &'a [Workload],
    systems: &[Arc<dyn System>],
    targets: &TargetArgs,
) -> Result<&'a [Workload], String> {
    if let Some(unused) = given.iter().find(|it| !systems.iter().any(|system| system.runs(**it))) {
        return Err(format!("--workload: none of the targets supports {}", unused.name()));
    }

    let workloads = if given.is_empty() { defaults } else { given };
    if !targets.target.is_empty()
        && let Some(idle) = systems.iter().find(|it| !workloads.iter().any(|load| it.runs(*load)))
    {
        let names: Vec<&str> = workloads.iter().map(|workload| workload.name()).collect();
        return Err(format!("--target: {} does not support {}", idle.name(), names.join(" or ")));
    }
    Ok(workloads)
}
