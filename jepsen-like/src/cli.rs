//! The `roost-jepsen` command line interface.

mod baseline;
mod demo;
mod options;
mod planned;
mod publish;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Args, Parser, Subcommand};
use serde::Serialize;
use tokio::signal::ctrl_c;
use tokio::signal::unix::{SignalKind, signal};

use crate::ap::{self, Form};
use crate::fault::Net;
use crate::history::load;
use crate::history::registry::TimedEvent;
use crate::report::{self, LookupReport, has_late_timers};
use crate::run::{RunResult, run};
use crate::schedule::{Scenario, Schedule, parse_ms};
use crate::sites::{self, SitesOptions, SitesResult};
use crate::target::{AccessMode, ApRegistry, Etcd, Eureka, Rnacos, Roost, System, ZooKeeper};
use crate::workload::Workload;
use baseline::{BaselineArgs, baseline};
use demo::{demo, timeline};
use options::{
    check_duration, check_faults_apply, check_support, make_schedule, parse_positive_ms,
    schedule_for, select_families, select_schedules, select_workloads,
};
use publish::{COMPARISON_FILE, publish, render, write_comparison};

/// The targets that run when `--target` is not given.
const TARGETS: [&str; 6] = ["roost", "ap-described", "ap-careful", "rnacos", "zookeeper", "etcd"];
/// Every valid target name, for error messages.
const ALL_TARGETS: &str = "roost, roost-zk, roost-tuned, roost-etcd, roost-consul, \
                           roost-automatic, roost-automatic-strict, roost-strict, \
                           roost-zk-strict, roost-etcd-strict, roost-consul-strict, \
                           roost-zk-linearizable, roost-zk-linearizable-strict, ap-described, \
                           ap-careful, rnacos, zookeeper, etcd, eureka, eureka-tuned, \
                           roost-eureka, roost-eureka-strict, roost-eureka-no-stale, \
                           roost-eureka-no-stale-strict";

/// The fault families that a schedule is generated from when `--faults` is not given.
const DEFAULT_FAMILIES: &str = "network,process";
/// The number of seeds of a published comparison when `--seeds` is not given.
const DEFAULT_SEEDS: u64 = 5;
/// The results of the runs with two sites. A comparison in the same directory includes them.
const SITES_FILE: &str = "sites.json";

/// Chaos tests for service registries: runs CP and AP systems under the same faults, checks their
/// histories and writes a report.
#[derive(Parser)]
#[command(name = "roost-jepsen", version)]
struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Show what consistency costs and what it buys: run roost in strict mode and both AP models
    /// through the same three outages, print a table with a conclusion, and write a report.
    Demo {
        /// Output directory for the histories, the summary and the report. Created if missing.
        #[arg(long, default_value = "target/compare")]
        out: PathBuf,
        /// Path to the roost binary. Defaults to the one next to this binary.
        #[arg(long)]
        roost: Option<PathBuf>,
        /// Also run a real Eureka cluster, tuned for quick propagation, in the first round.
        #[arg(long)]
        eureka: bool,
    },
    /// Cut one zone off, and draw what each node's lookups return. This takes about a minute per
    /// target. The default targets are roost-strict and ap-careful.
    Timeline {
        /// The SVG file to write.
        file: PathBuf,
        #[command(flatten)]
        targets: TargetArgs,
        /// Output directory for the histories, the summary and the report. Created if missing.
        #[arg(long, default_value = "target/timeline")]
        out: PathBuf,
    },
    /// Run workloads against targets while injecting faults, and write a report.
    Run(RunArgs),
    /// Run the registry workload against all targets under the same schedule, and the register
    /// workload against those that guarantee linearizability. `--workload` selects other ones.
    Compare {
        #[command(flatten)]
        run: RunArgs,
        /// Run the registry workload, the coordination workload or both (`--workload`) with several
        /// seeds, and write `comparison.html`, a page with everything that others need to verify
        /// and reproduce the comparison. Takes about targets x workloads x scenarios x seeds x
        /// duration / jobs.
        #[arg(long)]
        publish: bool,
        /// Number of consecutive seeds in a published comparison, starting at `--seed`. Default: 5.
        /// More than one seed implies `--publish`.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..=100))]
        seeds: Option<u64>,
        /// Number of runs of a published comparison that may overlap. Each has its own cluster and
        /// mostly waits, but too many of them distort the results.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=32))]
        jobs: u8,
        /// Continue a published comparison that was interrupted: keep the runs that have finished
        /// in the output directory with the same schedule, versions and settings.
        #[arg(long)]
        resume: bool,
        /// With `--resume`, also repeat the runs whose timers were late in all earlier attempts.
        #[arg(long, requires = "resume")]
        repeat_late: bool,
    },
    /// Run every workload that each target supports without faults. All checks must pass, even
    /// those that a target does not guarantee under faults.
    Baseline(BaselineArgs),
    /// Run two linked roost clusters with faults within and between them, and write `sites.html`.
    /// A published comparison in the same directory gets the results as a section.
    Sites(SitesArgs),
    /// Print the fault schedule that a seed generates, or that of a scenario.
    Schedule {
        #[arg(long, default_value = "random")]
        scenario: Scenario,
        #[arg(long, default_value_t = 1)]
        seed: u64,
        #[arg(long, default_value_t = 3)]
        nodes: u8,
        #[arg(long, value_parser = parse_ms)]
        duration: Option<u64>,
        /// Comma-separated fault families, as for `run`. Default: network,process.
        #[arg(long)]
        faults: Option<String>,
        #[arg(long, value_enum, default_value = "proxies")]
        net: Net,
    },
    /// Regenerate the report of earlier runs.
    Report {
        /// The output directory of the earlier runs.
        dir: PathBuf,
    },
    /// Regenerate the tables and the chart of a published comparison from its results file. They
    /// are written next to that file, with the extensions `md` and `svg`.
    Render {
        /// The comparison's `results.jsonl`, or a copy of it.
        file: PathBuf,
    },
    /// Run one node of the AP registry.
    ApServe {
        /// The id of this node. Must be unique in the cluster.
        #[arg(long)]
        node: u8,
        /// The replication scheme. Must be the same on all nodes.
        #[arg(long, value_enum)]
        form: Form,
        /// The address to listen on, for both clients and peers.
        #[arg(long)]
        listen: SocketAddr,
        /// The address of a peer. Repeat the option for each peer.
        #[arg(long)]
        peer: Vec<String>,
        /// The address of the message bus, for the form `described`. By default, node 1 serves it
        /// from memory.
        #[arg(long)]
        bus: Option<String>,
    },
}

#[derive(Args)]
struct TargetArgs {
    /// Comma-separated targets: roost, roost-zk, roost-tuned, roost-etcd, roost-consul,
    /// roost-automatic, roost-strict, roost-zk-strict, roost-etcd-strict, roost-consul-strict,
    /// roost-automatic-strict, roost-zk-linearizable, roost-zk-linearizable-strict, ap-described,
    /// ap-careful, rnacos, zookeeper, etcd, eureka, eureka-tuned, roost-eureka,
    /// roost-eureka-strict, roost-eureka-no-stale, roost-eureka-no-stale-strict. Defaults to every
    /// installed target that supports the workload, except Eureka and the `roost-` variants.
    #[arg(long, value_delimiter = ',')]
    target: Vec<String>,
    /// Session timeout.
    #[arg(long, default_value = "3s", value_parser = parse_positive_ms)]
    timeout: u64,
    /// ZooKeeper's tickTime. Its servers consider a peer dead after four ticks.
    #[arg(long, default_value = "500ms", value_parser = parse_positive_ms)]
    zk_tick: u64,
    /// Path to the roost binary. Defaults to the one next to this binary.
    #[arg(long)]
    roost: Option<PathBuf>,
    /// Path to the r-nacos binary. Defaults to `rnacos` on the PATH.
    #[arg(long)]
    rnacos: Option<PathBuf>,
}

#[derive(Args)]
struct RunArgs {
    #[command(flatten)]
    targets: TargetArgs,
    /// Comma-separated workloads, which run in sequence. Default: registry, and for `compare` with
    /// one seed also register.
    #[arg(long, value_enum, value_delimiter = ',')]
    workload: Vec<Workload>,
    /// The random seed for the fault schedule and the workload. Default: 1.
    #[arg(long)]
    seed: Option<u64>,
    /// The scenario: zone-cut, broken-link, quorum-loss, registry-unreachable, host-hang,
    /// mass-reconnect, random, no-faults or one-crash. A published comparison accepts a
    /// comma-separated list, in which all stands for every scenario except the last two.
    #[arg(long, default_value = "random", conflicts_with = "schedule")]
    scenario: String,
    /// Duration of each run. Default: 60s, or 100s for a named scenario, whose outage takes 60% of
    /// the run.
    #[arg(long, value_parser = parse_ms)]
    duration: Option<u64>,
    /// Number of nodes in each cluster. Default: 3.
    #[arg(long)]
    nodes: Option<u8>,
    /// Comma-separated fault families to generate the schedule from: network, slow, packet,
    /// process, clock, rate, fsync, full, power, damage, member; or all. Families that this machine
    /// does not support are skipped with a warning. Default: network,process, plus clock for a
    /// published comparison.
    #[arg(long)]
    faults: Option<String>,
    /// How the nodes are connected, which determines how network faults are injected.
    #[arg(long, value_enum, default_value = "proxies")]
    net: Net,
    /// Read the schedule from this file instead of generating it from the seed. `--seed`, `--nodes`
    /// and `--duration` override its first line. jepsen-like/EXTENDING.md describes the language.
    #[arg(long)]
    schedule: Option<PathBuf>,
    /// Output directory for the histories, the summary and the report. Created if missing.
    #[arg(long, default_value = "target/jepsen")]
    out: PathBuf,
}

#[derive(Args)]
struct SitesArgs {
    /// Comma-separated workloads to run within each site, in sequence. Any except registry,
    /// coordination and mixed.
    #[arg(long, value_enum, default_value = "register,lock,session", value_delimiter = ',')]
    workload: Vec<Workload>,
    /// Run both clusters in strict mode instead of protective mode.
    #[arg(long)]
    strict: bool,
    /// The random seed for the faults and the workload.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Duration of each workload. An evacuation and a cut of the link precede it.
    #[arg(long, default_value = "60s", value_parser = parse_ms)]
    duration: u64,
    /// Session timeout.
    #[arg(long, default_value = "3s", value_parser = parse_positive_ms)]
    timeout: u64,
    /// Comma-separated families of the faults within each site, as for `run`.
    #[arg(long, default_value = DEFAULT_FAMILIES)]
    faults: String,
    /// Output directory for the histories, the summary and the report. Created if missing.
    #[arg(long, default_value = "target/jepsen")]
    out: PathBuf,
    /// Path to the roost binary. Defaults to the one next to this binary.
    #[arg(long)]
    roost: Option<PathBuf>,
}

/// Runs the command line. Exits with status 0 if all guarantees held, 1 if one was violated or
/// could not be checked, and 2 if the suite could not run.
pub fn main() -> ExitCode {
    let command = Command::parse();
    if !cfg!(target_os = "linux") {
        eprintln!("roost-jepsen: the chaos suite needs Linux to inject its faults");
        return ExitCode::from(2);
    }

    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(execute_until_signal(command)),
        Err(err) => Err(format!("cannot start: {err}")),
    };

    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(reason) => {
            eprintln!("roost-jepsen: {reason}");
            ExitCode::from(2)
        }
    }
}

/// Executes `command`, aborting on SIGTERM or Ctrl-C. Aborting drops the cluster, which kills its
/// nodes just like the end of a run.
async fn execute_until_signal(command: Command) -> Result<bool, String> {
    let mut sigterm = signal(SignalKind::terminate()).map_err(|err| err.to_string())?;
    tokio::select! {
        outcome = execute(command) => outcome,
        _ = sigterm.recv() => Err("interrupted".into()),
        _ = ctrl_c() => Err("interrupted".into()),
    }
}

/// Executes `command` and returns whether all guarantees held.
async fn execute(command: Command) -> Result<bool, String> {
    match command.verb {
        Verb::Demo { out, roost, eureka } => demo(roost.as_deref(), eureka, &out).await,
        Verb::Timeline { file, targets, out } => timeline(&file, targets, &out).await,
        Verb::Run(args) => run_all(&args, &[Workload::Registry]).await,
        Verb::Compare { run, publish: is_published, seeds, jobs, resume, repeat_late } => {
            if is_published || seeds.is_some_and(|seeds| seeds > 1) {
                let seeds = seeds.unwrap_or(DEFAULT_SEEDS);
                return publish(&run, seeds, jobs, resume, repeat_late).await;
            }
            if jobs > 1 || resume {
                return Err("--jobs and --resume require --publish, or several --seeds".into());
            }
            run_all(&run, &[Workload::Registry, Workload::Register]).await
        }
        Verb::Baseline(args) => baseline(&args).await,
        Verb::Sites(args) => run_sites(&args).await,
        Verb::Schedule { scenario, seed, nodes, duration, faults, net } => {
            check_faults_apply(faults.as_deref(), scenario == Scenario::Random)?;
            let families =
                select_families(faults.as_deref().unwrap_or(DEFAULT_FAMILIES), seed, net)?;
            print!("{}", make_schedule(scenario, seed, nodes, duration, &families)?);
            Ok(true)
        }
        Verb::Report { dir } => {
            if dir.join(COMPARISON_FILE).is_file() {
                return write_comparison(&dir);
            }

            let results = load_results(&dir)?;
            write_report(&dir, &results)?;
            Ok(results.iter().all(RunResult::is_success))
        }
        Verb::Render { file } => render(&file).map(|()| true),
        Verb::ApServe { node, form, listen, peer, bus } => {
            let options = ap::Options { node, form, listen, peers: peer };
            ap::serve_with_bus(options, bus).await.map(|()| true)
        }
    }
}

fn current_exe() -> Result<PathBuf, String> {
    std::env::current_exe().map_err(|err| format!("cannot find the path of this binary: {err}"))
}

/// Returns the roost binary: the `given` one, or else the one next to this binary.
fn find_roost(given: Option<&Path>) -> Result<PathBuf, String> {
    let program = match given {
        Some(path) => path.to_owned(),
        None => current_exe()?.with_file_name("roost"),
    };

    if !program.is_file() {
        let path = program.display();
        return Err(match given {
            Some(_) => format!("--roost: {path} does not exist"),
            None => format!(
                "{path} does not exist: build it with `cargo build{}`, or specify another binary \
                 with --roost",
                profile_flag(&program)
            ),
        });
    }
    Ok(program)
}

/// Returns the argument, with a leading space, that makes Cargo build into the directory of
/// `binary`.
fn profile_flag(binary: &Path) -> String {
    let dir = binary.parent().and_then(Path::file_name).and_then(|name| name.to_str());
    match dir {
        Some("release") => " --release".into(),
        Some("dist") => " --profile dist".into(),
        _ => String::new(),
    }
}

/// Returns the target called `name`. Fails if it is unknown or not installed.
fn find_system(name: &str, args: &TargetArgs) -> Result<Arc<dyn System>, String> {
    let current_exe = current_exe()?;
    let ap =
        |form| Ok(Arc::new(ApRegistry { program: current_exe.clone(), form }) as Arc<dyn System>);
    let roost = |access| {
        let program = find_roost(args.roost.as_deref())?;
        let is_strict = name.ends_with("-strict");
        let is_automatic = name.starts_with("roost-automatic");
        let system =
            Roost { program, access, is_strict, is_automatic, workload: Workload::Registry };
        Ok(Arc::new(system) as Arc<dyn System>)
    };

    match name {
        "ap-described" => ap(Form::Described),
        "ap-careful" => ap(Form::Careful),
        "roost" | "roost-strict" => roost(AccessMode::Http),
        "roost-zk" | "roost-zk-strict" => roost(AccessMode::Zk),
        "roost-zk-linearizable" | "roost-zk-linearizable-strict" => {
            roost(AccessMode::LinearizableZk)
        }
        "roost-etcd" | "roost-etcd-strict" => roost(AccessMode::Etcd),
        "roost-consul" | "roost-consul-strict" => roost(AccessMode::Consul),
        "roost-automatic" | "roost-automatic-strict" => roost(AccessMode::Http),
        "roost-tuned" => roost(AccessMode::Tuned),
        "roost-eureka" | "roost-eureka-strict" => {
            Eureka::check_usable(args.timeout)?;
            roost(AccessMode::Eureka)
        }
        "roost-eureka-no-stale" | "roost-eureka-no-stale-strict" => {
            Eureka::check_usable(args.timeout)?;
            roost(AccessMode::NoStaleEureka)
        }
        "eureka" | "eureka-tuned" => {
            Eureka::check_usable(args.timeout)?;
            Ok(Arc::new(Eureka { is_tuned: name == "eureka-tuned", timeout_ms: args.timeout }))
        }
        "rnacos" => {
            Ok(Arc::new(Rnacos::find(args.rnacos.as_deref())?.with_session_timeout(args.timeout)))
        }
        "zookeeper" => match ZooKeeper::missing() {
            Some(reason) => Err(reason),
            None => Ok(Arc::new(ZooKeeper { tick_ms: args.zk_tick })),
        },
        "etcd" => match Etcd::missing() {
            Some(reason) => Err(reason),
            None => Ok(Arc::new(Etcd)),
        },
        _ => Err(format!("unknown target {name:?}: expected one or more of {ALL_TARGETS}")),
    }
}

/// Returns the targets given by `--target`, or by default all installed ones.
fn select_systems(args: &TargetArgs) -> Result<Vec<Arc<dyn System>>, String> {
    if !args.target.is_empty() {
        // Two runs of one target would write to the same files.
        let mut seen = BTreeSet::new();
        let names = args.target.iter().filter(|name| seen.insert(*name));
        return names.map(|name| find_system(name, args)).collect();
    }

    let is_optional = |name: &str| match name {
        "rnacos" => args.rnacos.is_none(),
        name => matches!(name, "zookeeper" | "etcd"),
    };
    let mut systems = Vec::new();
    for name in TARGETS {
        match find_system(name, args) {
            Ok(system) => systems.push(system),
            Err(reason) if is_optional(name) => println!("skipping {name}: {reason}"),
            Err(reason) => return Err(reason),
        }
    }

    Ok(systems)
}

/// Runs the selected workloads, or else the `defaults`, against the selected targets and writes the
/// report. Returns whether all guarantees held.
async fn run_all(args: &RunArgs, defaults: &[Workload]) -> Result<bool, String> {
    let Ok([schedule]) = <[Schedule; 1]>::try_from(select_schedules(args, 1, DEFAULT_FAMILIES)?)
    else {
        return Err("--scenario: several scenarios require `compare --publish`".into());
    };
    let systems = select_systems(&args.targets)?;
    let defaults = if schedule.stops_providers() { &[Workload::Registry] } else { defaults };
    let workloads = select_workloads(&args.workload, defaults, &systems, &args.targets)?;
    for system in systems.iter().filter(|system| workloads.iter().any(|it| system.runs(*it))) {
        check_support(args, std::slice::from_ref(&schedule), system.as_ref())?;
    }

    let with_path = |err: std::io::Error| format!("{}: {err}", args.out.display());
    std::fs::create_dir_all(&args.out).map_err(with_path)?;
    std::fs::write(args.out.join("schedule.txt"), schedule.to_string()).map_err(with_path)?;
    println!("{schedule}");

    let mut results = Vec::new();
    for workload in workloads {
        for system in &systems {
            if !system.runs(*workload) {
                println!("skipping {}: it does not support {}", system.name(), workload.name());
                continue;
            }

            println!("{} with the workload {} …", system.name(), workload.name());
            let result = run(
                Arc::clone(system),
                &schedule_for(system.as_ref(), &schedule),
                *workload,
                args.targets.timeout,
                args.net,
                &args.out,
            )
            .await?;
            print_result(&result);
            results.push(result);
        }
    }

    print_lookups(&results);
    write_file(&args.out.join("summary.json"), &to_json(&results)?)?;
    write_report(&args.out, &results)?;
    print_failures(&results);
    Ok(results.iter().all(RunResult::is_success))
}

/// Runs each workload in two linked sites and writes their page. Returns whether all guarantees
/// held.
async fn run_sites(args: &SitesArgs) -> Result<bool, String> {
    check_duration(args.duration)?;

    let mut results = Vec::new();
    for workload in &args.workload {
        let options = SitesOptions {
            program: find_roost(args.roost.as_deref())?,
            is_strict: args.strict,
            workload: *workload,
            seed: args.seed,
            duration_ms: args.duration,
            timeout_ms: args.timeout,
            families: select_families(&args.faults, args.seed, Net::Proxies)?,
        };

        println!("two sites with the workload {} …", workload.name());
        let result = sites::run(&options, &args.out).await?;
        print_sites_result(&result);
        results.push(result);
    }

    write_file(&args.out.join(SITES_FILE), &to_json(&results)?)?;
    let page = args.out.join("sites.html");
    write_file(&page, &report::sites_page(&results))?;
    println!("report: {}", page.display());

    if args.out.join(COMPARISON_FILE).is_file() {
        write_comparison(&args.out)?;
    }
    Ok(results.iter().all(SitesResult::is_success))
}

fn to_json(value: &impl Serialize) -> Result<String, String> {
    serde_json::to_string_pretty(value).map_err(|err| err.to_string())
}

fn write_file(path: &Path, text: &str) -> Result<(), String> {
    std::fs::write(path, text).map_err(|err| format!("{}: {err}", path.display()))
}

fn print_result(result: &RunResult) {
    let (answered, failed, unknown) = result.requests;
    println!("  requests: {answered} answered, {failed} failed, {unknown} unknown");
    if let Some(measures) = &result.measures {
        println!(
            "  calls: {}, of which {} failed on the first attempt and {} after retries; lost at the end: {:?}",
            measures.calls, measures.failed_first, measures.failed_all, measures.lost
        );
    }

    for (name, figure) in &result.figures {
        println!("  {name}: {figure}");
    }
    for (name, verdict) in &result.verdicts {
        let remark = if result.unpromised.contains(name) { " (not guaranteed)" } else { "" };
        println!("  {name}{remark}: {verdict:?}");
    }
}

/// Repeats the verdicts that make the command fail, because they have long scrolled out of view.
fn print_failures(results: &[RunResult]) {
    for run in results.iter().filter(|run| !run.is_success()) {
        println!("FAILED: {} ({}) with seed {}", run.target, run.workload.name(), run.seed);
        for (name, verdict) in &run.verdicts {
            if !verdict.is_ok() && !run.unpromised.contains(name) {
                println!("  {name}: {verdict:?}");
            }
        }

        if has_late_timers(run) {
            let lag_ms = run.lag_ms();
            println!("  the machine was overloaded: timers fired {lag_ms:.0} ms late (p99)");
        }
    }
}

fn print_lookups(results: &[RunResult]) {
    if let Some(lookups) = LookupReport::new(results) {
        println!("\n{}", lookups.to_text());
    }
}

fn print_sites_result(result: &SitesResult) {
    for site in &result.within {
        println!("within {}:", site.target);
        print_result(site);
    }

    println!("across the sites:");
    for (name, verdict) in &result.verdicts {
        println!("  {name}: {verdict:?}");
    }
    for sentence in report::describe_sites(result) {
        println!("  {sentence}");
    }
}

fn load_results(dir: &Path) -> Result<Vec<RunResult>, String> {
    let path = dir.join("summary.json");
    let text =
        std::fs::read_to_string(&path).map_err(|err| format!("{}: {err}", path.display()))?;
    let mut results: Vec<RunResult> =
        serde_json::from_str(&text).map_err(|err| format!("{}: {err}", path.display()))?;

    // Recompute the measures from the history, so that old runs benefit from improved analysis.
    for result in results.iter_mut().filter(|result| result.workload == Workload::Registry) {
        let history = dir.join(format!("{}-registry.jsonl", result.target));
        let events: Vec<TimedEvent> = load(&history).map_err(|err| err.to_string())?;
        result.measures =
            Some(crate::check::registry::measure(&events, &result.frame, &result.bands));
    }
    Ok(results)
}

fn write_report(dir: &Path, results: &[RunResult]) -> Result<(), String> {
    let path = dir.join("report.html");
    std::fs::write(&path, report::html(results))
        .map_err(|err| format!("{}: {err}", path.display()))?;
    println!("report: {}", path.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::profile_flag;

    #[test]
    fn the_advice_to_build_roost_names_the_profile_of_the_suite() {
        for (dir, flag) in [("debug", ""), ("release", " --release"), ("dist", " --profile dist")] {
            assert_eq!(profile_flag(&Path::new("target").join(dir).join("roost")), flag);
        }
    }
}
