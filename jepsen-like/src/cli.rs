//! The command line.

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
use crate::fault::{Kit, Net};
use crate::history::load;
use crate::history::registry::Noted;
use crate::report::{self, About, Comparison};
use crate::run::{RunResult, run};
use crate::schedule::{Family, Schedule, parse_ms};
use crate::target::{ApRegistry, Etcd, Rnacos, Roost, System, Use, ZooKeeper};
use crate::workload::Workload;

/// What every comparison is made of unless other targets are named.
const TARGETS: [&str; 6] = ["roost", "ap-described", "ap-careful", "rnacos", "zookeeper", "etcd"];
/// All that there are.
const ALL_TARGETS: &str =
    "roost, roost-zk, roost-tuned, roost-etcd, ap-described, ap-careful, rnacos, zookeeper, etcd";

/// What schedules are drawn from unless other families are named.
const FAMILIES: &str = "network,process";
/// The same for a published comparison.
const FAMILIES_PUBLISHED: &str = "network,process,clock";

/// How often a published comparison tries a run that fails.
const ATTEMPTS: usize = 3;

/// The file that describes a published comparison, in its directory.
const COMPARISON: &str = "comparison.json";

/// Chaos for service registries: the same faults against CP and AP, checked histories, one report.
#[derive(Parser)]
#[command(name = "roost-jepsen", version)]
struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Run workloads on targets while faults happen, and report.
    Run(RunArgs),
    /// Run the registry workload on all targets under one schedule, and linearizable registers on what promises them.
    Compare {
        #[command(flatten)]
        run: RunArgs,
        /// Run only the registry workload, with several seeds, and write `comparison.html`: a page with all that others need to check and
        /// repeat the comparison. It takes about the number of targets times seeds times the duration.
        #[arg(long, conflicts_with_all = ["schedule", "workload"])]
        publish: bool,
        /// How many seeds a published comparison has, from `--seed` on.
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
        seeds: u64,
    },
    /// Print the schedule of a seed.
    Schedule {
        #[arg(long, default_value_t = 1)]
        seed: u64,
        #[arg(long, default_value_t = 3)]
        nodes: u8,
        #[arg(long, default_value = "60s", value_parser = parse_ms)]
        duration: u64,
        #[arg(long, default_value = FAMILIES)]
        faults: String,
        #[arg(long, value_enum, default_value = "proxies")]
        net: Net,
    },
    /// Draw the report of earlier runs again.
    Report {
        /// The directory of the runs.
        dir: PathBuf,
    },
    /// Run one node of the AP registry.
    ApServe {
        /// Who it is, unique among the nodes.
        #[arg(long)]
        node: u8,
        /// Which replication; the same on all nodes.
        #[arg(long, value_enum)]
        form: Form,
        /// Where clients and other nodes reach it.
        #[arg(long)]
        listen: SocketAddr,
        /// Where another node is reached; once for each.
        #[arg(long)]
        peer: Vec<String>,
    },
}

#[derive(Args)]
struct RunArgs {
    /// Names, separated by commas: roost, roost-zk, roost-tuned, roost-etcd, ap-described, ap-careful, rnacos, zookeeper, etcd. By default
    /// all that are installed and have what the workload needs, except those whose names begin with `roost-`.
    #[arg(long, value_delimiter = ',')]
    target: Vec<String>,
    /// What the clients do; several, separated by commas, one after another.
    #[arg(long, value_enum, default_value = "registry", value_delimiter = ',')]
    workload: Vec<Workload>,
    /// What schedule and workload are made from.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Length of each run.
    #[arg(long, default_value = "60s", value_parser = parse_ms)]
    duration: u64,
    /// Nodes of each cluster.
    #[arg(long, default_value_t = 3)]
    nodes: u8,
    /// Timeout of sessions.
    #[arg(long, default_value = "3s", value_parser = parse_ms)]
    timeout: u64,
    /// ZooKeeper's tickTime; its servers give each other up after four ticks.
    #[arg(long, default_value = "500ms", value_parser = parse_ms)]
    zk_tick: u64,
    /// Families of faults that the schedule is drawn from, separated by commas: network, slow, packet, process, clock,
    /// rate, fsync, full, power, damage, member; or all. The suite leaves out faults that this machine cannot make, and says so. Default:
    /// network,process; a published comparison has clock, too.
    #[arg(long)]
    faults: Option<String>,
    /// What is between the nodes.
    #[arg(long, value_enum, default_value = "proxies")]
    net: Net,
    /// A file with a schedule, instead of the one of the seed.
    #[arg(long)]
    schedule: Option<PathBuf>,
    /// Where histories, summary and report go; created when missing.
    #[arg(long, default_value = "target/jepsen")]
    out: PathBuf,
    /// The roost program; by default the one beside this program.
    #[arg(long)]
    roost: Option<PathBuf>,
    /// The program of r-nacos; by default `rnacos` on the PATH.
    #[arg(long)]
    rnacos: Option<PathBuf>,
}

/// Runs the command. Exit codes: 0 all promises were kept, 1 one was broken or could not be judged, 2 it did not run.
pub fn main() -> ExitCode {
    let command = Command::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(obey_until_told(command)),
        Err(err) => Err(format!("cannot start: {err}")),
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(why) => {
            eprintln!("roost-jepsen: {why}");
            ExitCode::from(2)
        }
    }
}

/// Carries out a command until SIGTERM. Then it kills its nodes, as at the end of a run.
async fn obey_until_told(command: Command) -> Result<bool, String> {
    let mut told = signal(SignalKind::terminate()).map_err(|err| err.to_string())?;
    tokio::select! {
        outcome = obey(command) => outcome,
        _ = told.recv() => Err("told to stop".into()),
        _ = ctrl_c() => Err("interrupted".into()),
    }
}

async fn obey(command: Command) -> Result<bool, String> {
    match command.verb {
        Verb::Run(args) => run_all(&args, &args.workload).await,
        Verb::Compare { run, publish: true, seeds } => publish(&run, seeds).await,
        Verb::Compare { run, .. } => run_all(&run, &[Workload::Registry, Workload::Register]).await,
        Verb::Schedule { seed, nodes, duration, faults, net } => {
            let families = families(&faults, seed, net)?;
            print!("{}", Schedule::generate(seed, nodes, duration, &families));
            Ok(true)
        }
        Verb::Report { dir } => {
            if dir.join(COMPARISON).is_file() {
                return publish_again(&dir);
            }
            let results = load_results(&dir)?;
            draw(&dir, &results)?;
            Ok(results.iter().all(RunResult::is_good))
        }
        Verb::ApServe { node, form, listen, peer } => {
            ap::serve(ap::Options { node, form, listen, peers: peer }).await.map(|()| true)
        }
    }
}

/// Returns the families that were named and can be made here, and says which cannot.
fn families(named: &str, seed: u64, net: Net) -> Result<BTreeSet<Family>, String> {
    let mut families: BTreeSet<Family> = match named {
        "all" => Family::ALL.into(),
        named => named.split(',').map(str::parse).collect::<Result<_, _>>()?,
    };
    // A run has one or the other: the seed decides.
    if families.contains(&Family::Clock) && families.contains(&Family::Rate) {
        families.remove(if seed.is_multiple_of(2) { &Family::Rate } else { &Family::Clock });
    }
    for (family, why) in Kit::find(&families, net).lacking() {
        eprintln!("SKIPPED: no faults of the family {family}: {why}");
        families.remove(family);
    }
    Ok(families)
}

fn schedule(args: &RunArgs) -> Result<Schedule, String> {
    let Some(path) = &args.schedule else {
        if !(1..=9).contains(&args.nodes) {
            return Err("--nodes: expected 1 to 9".into());
        }
        let faults = args.faults.as_deref().unwrap_or(FAMILIES);
        let families = families(faults, args.seed, args.net)?;
        return Ok(Schedule::generate(args.seed, args.nodes, args.duration, &families));
    };
    let text = std::fs::read_to_string(path).map_err(|err| format!("{}: {err}", path.display()))?;
    text.parse().map_err(|why| format!("{}: {why}", path.display()))
}

fn system(name: &str, args: &RunArgs) -> Result<Arc<dyn System>, String> {
    let own = std::env::current_exe().map_err(|err| format!("where is this program? {err}"))?;
    let ap = |form| Ok(Arc::new(ApRegistry { program: own.clone(), form }) as Arc<dyn System>);
    match name {
        "ap-described" => ap(Form::Described),
        "ap-careful" => ap(Form::Careful),
        "roost" | "roost-zk" | "roost-tuned" | "roost-etcd" => {
            let program = args.roost.clone().unwrap_or_else(|| own.with_file_name("roost"));
            if !program.is_file() {
                let path = program.display();
                return Err(format!(
                    "{path} is not there: build it with `cargo build`, or say --roost"
                ));
            }
            let used = match name {
                "roost" => Use::Http,
                "roost-zk" => Use::Zk,
                "roost-tuned" => Use::Tuned,
                _ => Use::Etcd,
            };
            Ok(Arc::new(Roost { program, used, workload: Workload::Registry }))
        }
        "rnacos" => Ok(Arc::new(Rnacos::find(args.rnacos.as_deref())?)),
        "zookeeper" => match ZooKeeper::missing() {
            Some(why) => Err(why),
            None => Ok(Arc::new(ZooKeeper { tick_ms: args.zk_tick })),
        },
        "etcd" => match Etcd::missing() {
            Some(why) => Err(why),
            None => Ok(Arc::new(Etcd)),
        },
        _ => Err(format!("{name:?} is no target: expected some of {ALL_TARGETS}")),
    }
}

/// Returns the named targets. If there are none, returns all installed ones.
fn systems(args: &RunArgs) -> Result<Vec<Arc<dyn System>>, String> {
    if !args.target.is_empty() {
        return args.target.iter().map(|name| system(name, args)).collect();
    }
    let is_rival = |name: &str| matches!(name, "rnacos" | "zookeeper" | "etcd");
    let mut systems = Vec::new();
    for name in TARGETS {
        match system(name, args) {
            Ok(system) => systems.push(system),
            Err(why) if is_rival(name) => println!("{name} is left out: {why}"),
            Err(why) => return Err(why),
        }
    }
    Ok(systems)
}

async fn run_all(args: &RunArgs, workloads: &[Workload]) -> Result<bool, String> {
    let schedule = schedule(args)?;
    let systems = systems(args)?;
    let failed = |err: std::io::Error| format!("{}: {err}", args.out.display());
    std::fs::create_dir_all(&args.out).map_err(failed)?;
    std::fs::write(args.out.join("schedule.txt"), schedule.to_string()).map_err(failed)?;
    println!("{schedule}");
    let mut results = Vec::new();
    for workload in workloads {
        for system in &systems {
            if (workloads.len() > 1 || args.target.is_empty()) && !system.runs(*workload) {
                continue;
            }
            println!("{} with the workload {} …", system.name(), workload.name());
            let result =
                run(Arc::clone(system), &schedule, *workload, args.timeout, args.net, &args.out)
                    .await?;
            say(&result);
            results.push(result);
        }
    }
    write(&args.out.join("summary.json"), &json(&results)?)?;
    draw(&args.out, &results)?;
    Ok(results.iter().all(RunResult::is_good))
}

/// Runs the registry workload with several seeds, and writes the page about it.
async fn publish(args: &RunArgs, seeds: u64) -> Result<bool, String> {
    if !(1..=9).contains(&args.nodes) {
        return Err("--nodes: expected 1 to 9".into());
    }
    let systems = systems(args)?;
    let faults = args.faults.as_deref().unwrap_or(FAMILIES_PUBLISHED);
    let families = families(faults, args.seed, args.net)?;
    let mut about = Comparison {
        command: command_line(),
        machine: machine(),
        systems: systems.iter().map(|system| about(system.as_ref())).collect(),
        ..Comparison::default()
    };
    let mut is_good = true;
    for seed in args.seed..args.seed + seeds {
        let schedule = Schedule::generate(seed, args.nodes, args.duration, &families);
        println!("{schedule}");
        let dir = args.out.join(format!("seed-{seed}"));
        std::fs::create_dir_all(&dir).map_err(|err| format!("{}: {err}", dir.display()))?;
        write(&dir.join("schedule.txt"), &schedule.to_string())?;
        let mut results = Vec::new();
        for system in &systems {
            println!("{} with seed {seed} …", system.name());
            let schedule = match system.heeds_clocks() {
                true => schedule.clone(),
                false => schedule.without(&[Family::Clock, Family::Rate]),
            };
            let name = system.name();
            // Some systems do not always start. If one never does, the other runs are still valid.
            for _ in 0..ATTEMPTS {
                let (system, workload) = (Arc::clone(system), Workload::Registry);
                match run(system, &schedule, workload, args.timeout, args.net, &dir).await {
                    Ok(result) => {
                        say(&result);
                        results.push(result);
                        break;
                    }
                    Err(why) => {
                        println!("  the run failed: {why}");
                        about.failed.push(format!("{name} with seed {seed}: {why}"));
                    }
                }
            }
        }
        is_good &= results.len() == systems.len() && results.iter().all(RunResult::is_good);
        write(&dir.join("summary.json"), &json(&results)?)?;
        about.schedules.push(schedule.to_string());
        // If the suite is stopped, there is a page about the seeds so far.
        write(&args.out.join(COMPARISON), &json(&about)?)?;
        publish_again(&args.out)?;
    }
    Ok(is_good)
}

/// Writes the page about a comparison from its files. Returns whether all promises were kept.
fn publish_again(dir: &Path) -> Result<bool, String> {
    let path = dir.join(COMPARISON);
    let failed = |why: String| format!("{}: {why}", path.display());
    let text = std::fs::read_to_string(&path).map_err(|err| failed(err.to_string()))?;
    let about: Comparison = serde_json::from_str(&text).map_err(|err| failed(err.to_string()))?;
    let mut results = Vec::new();
    for schedule in &about.schedules {
        let schedule: Schedule = schedule.parse().map_err(failed)?;
        results.extend(load_results(&dir.join(format!("seed-{}", schedule.seed)))?);
    }
    let page = dir.join("comparison.html");
    write(&page, &report::comparison(&about, &results))?;
    println!("comparison: {}", page.display());
    let runs = about.systems.len() * about.schedules.len();
    Ok(results.len() == runs && results.iter().all(RunResult::is_good))
}

fn about(system: &dyn System) -> About {
    About {
        name: system.name(),
        version: system.version(),
        settings: system.settings(),
        needs_majority: system.needs_majority(),
    }
}

/// Returns the command that runs the same again in a clone of the repository.
fn command_line() -> String {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    format!(
        "cargo build --release && cargo run --release -p roost-jepsen -- {}",
        arguments.join(" ")
    )
}

fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    format!("All of them ran on one machine with {cores} cores.")
}

fn json(value: &impl Serialize) -> Result<String, String> {
    serde_json::to_string_pretty(value).map_err(|err| err.to_string())
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    std::fs::write(path, text).map_err(|err| format!("{}: {err}", path.display()))
}

fn say(result: &RunResult) {
    let (answered, failed, unknown) = result.requests;
    println!("  requests: {answered} answered, {failed} failed, {unknown} unknown");
    if let Some(measures) = &result.measures {
        println!(
            "  calls: {}, of which {} failed at first and {} for good; lost at the end: {:?}",
            measures.calls, measures.failed_first, measures.failed_all, measures.lost
        );
    }
    for (name, figure) in &result.figures {
        println!("  {name}: {figure}");
    }
    for (name, verdict) in &result.verdicts {
        let remark = if result.unpromised.contains(name) { " (not promised)" } else { "" };
        println!("  {name}{remark}: {verdict:?}");
    }
}

fn load_results(dir: &Path) -> Result<Vec<RunResult>, String> {
    let path = dir.join("summary.json");
    let text =
        std::fs::read_to_string(&path).map_err(|err| format!("{}: {err}", path.display()))?;
    let mut results: Vec<RunResult> =
        serde_json::from_str(&text).map_err(|err| format!("{}: {err}", path.display()))?;
    // Measures are made again from what happened, so that a better measure serves old runs too.
    for result in results.iter_mut().filter(|result| result.workload == Workload::Registry) {
        let history = dir.join(format!("{}-registry.jsonl", result.target));
        let events: Vec<Noted> = load(&history).map_err(|err| err.to_string())?;
        result.measures = Some(crate::check::registry::measure(&events, &result.frame));
    }
    Ok(results)
}

fn draw(dir: &Path, results: &[RunResult]) -> Result<(), String> {
    let path = dir.join("report.html");
    std::fs::write(&path, report::html(results))
        .map_err(|err| format!("{}: {err}", path.display()))?;
    println!("report: {}", path.display());
    Ok(())
}
