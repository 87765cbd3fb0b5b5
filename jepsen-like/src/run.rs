//! A single run: starts a fresh cluster and runs a workload while the nemesis executes a schedule.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::check::Verdict;
use crate::check::registry::{Distribution, Measures, RunInfo};
use crate::client::TargetClient;
use crate::clock::Clock;
use crate::fault::{NemesisReport, Net, Rig, run_nemesis};
use crate::history::save;
use crate::judge;
use crate::net::Links;
use crate::porcupine;
use crate::schedule::Schedule;
use crate::target::{Cluster, NodeFiles, System, installed_path};
use crate::workload::coordination::Coordination;
use crate::workload::{
    EurekaFleet, Workload, World, lock, mixed, progress, register, registry, session, set, watch,
};

pub use crate::fault::FaultSpan;

/// How many times to poll the nodes after a run, waiting for them to converge.
const CONVERGE_ATTEMPTS: u32 = 200;
/// The interval at which timer lag is sampled.
const LAG_INTERVAL_MS: u64 = 50;
const CONVERGE_INTERVAL: Duration = Duration::from_millis(50);

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunResult {
    /// The name of the system under test.
    pub target: String,
    /// Whether the system needs a quorum to accept writes. Older results lack this.
    #[serde(default)]
    pub needs_majority: Option<bool>,
    /// The workload that the clients ran.
    pub workload: Workload,
    /// The seed of the schedule and the workload.
    pub seed: u64,
    /// The timing and size of the run. The times in `measures` use the same clock.
    pub frame: RunInfo,
    /// The injected faults and their time spans.
    pub bands: Vec<FaultSpan>,
    /// The measurements of the registry workload, or `None` for other workloads.
    pub measures: Option<Measures>,
    /// The number of client requests that got a response, definitely failed, and had an unknown
    /// outcome.
    pub requests: (usize, usize, usize),
    /// The checkers' verdicts, by name.
    pub verdicts: BTreeMap<String, Verdict>,
    /// The names of verdicts that the system does not guarantee. They are reported, but never fail
    /// the run.
    #[serde(default)]
    pub unpromised: BTreeSet<String>,
    /// Additional statistics, by name.
    #[serde(default)]
    pub figures: BTreeMap<String, f64>,
    /// How late the suite's own timers fired. A high lag means that the machine was overloaded, so
    /// the timings say little about the target.
    pub timer_lag_ms: Distribution,
    /// The name of the file with Porcupine's visualization, if the history has a violation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub visualization: Option<String>,
}

impl RunResult {
    /// Returns whether there was too little activity to draw conclusions.
    pub fn lacks_activity(&self) -> bool {
        matches!(self.verdicts.get(judge::ENOUGH), Some(Verdict::Unknown(_)))
    }

    /// Returns whether the run proves nothing, because there was too little activity or a fault had
    /// no observable effect.
    pub fn is_inconclusive(&self) -> bool {
        self.lacks_activity()
            || matches!(self.verdicts.get(judge::FAULTS_EFFECTIVE), Some(Verdict::Unknown(_)))
    }

    /// Returns how late the suite's own timers fired, at the 99th percentile.
    pub fn lag_ms(&self) -> f64 {
        self.timer_lag_ms.quantile(0.99).unwrap_or(0.0)
    }

    /// Returns by what factor the workload spaced out its calls, lookups and probes.
    pub(crate) fn slowdown(&self) -> u32 {
        match self.workload {
            Workload::Registry => registry::slowdown(self.frame.timeout_us / 1_000),
            _ => 1,
        }
    }

    /// Returns whether every guarantee of the system definitely held.
    pub fn is_success(&self) -> bool {
        let mut promised =
            self.verdicts.iter().filter(|(name, _)| !self.unpromised.contains(*name));
        promised.all(|(_, verdict)| verdict.is_ok())
    }
}

/// Runs `workload` against a fresh cluster of `system` while injecting the faults in `schedule`,
/// and saves the history in `dir`.
///
/// Fails if the system does not support the workload, the cluster does not start, or a fault cannot
/// be injected.
pub async fn run(
    system: Arc<dyn System>,
    schedule: &Schedule,
    workload: Workload,
    timeout_ms: u64,
    net: Net,
    dir: &Path,
) -> Result<RunResult, String> {
    Testbed::start(system, schedule, workload, net, dir).await?.complete(timeout_ms, dir).await
}

/// A running cluster, with everything that its faults need.
pub(crate) struct Testbed {
    // The fields are dropped in this order, so the nodes stop before their files disappear.
    cluster: Cluster,
    rig: Rig,
    files: NodeFiles,
    schedule: Schedule,
    workload: Workload,
}

impl Testbed {
    /// Starts a fresh cluster of `system` that is ready for `schedule` and `workload`. `dir` is the
    /// output directory.
    pub(crate) async fn start(
        system: Arc<dyn System>,
        schedule: &Schedule,
        workload: Workload,
        net: Net,
        dir: &Path,
    ) -> Result<Testbed, String> {
        if !system.runs(workload) {
            return Err(format!(
                "{} lacks features that {} requires",
                system.name(),
                workload.name()
            ));
        }

        let system = system.configure_for(workload).unwrap_or(system);
        let kept_dir = dir.join(format!("{}-{}-nodes", system.name(), workload.name()));
        let files = NodeFiles::create(schedule.nodes, kept_dir)?;
        let links = Links::seeded(schedule.seed);
        let rig = Rig::build(schedule, system.as_ref(), files.path(), net, &links)?;

        let cluster =
            Cluster::start(system, schedule.nodes, files.path(), rig.surroundings(), links).await;
        if cluster.is_err() {
            files.keep().await;
        }
        Ok(Testbed { cluster: cluster?, rig, files, schedule: schedule.clone(), workload })
    }

    /// Runs the workload and all checks. Keeps the nodes' files unless every verdict held.
    pub(crate) async fn complete(
        mut self,
        timeout_ms: u64,
        dir: &Path,
    ) -> Result<RunResult, String> {
        let mut outcome = self.run(timeout_ms, dir).await;
        if let Ok(result) = &mut outcome {
            self.check_nodes(result).await;
        }

        if !outcome.as_ref().is_ok_and(|result| result.verdicts.values().all(Verdict::is_ok)) {
            self.keep_files().await;
        }
        outcome
    }

    /// Stops the nodes, and copies their logs and data to the output directory.
    pub(crate) async fn keep_files(&mut self) {
        for node in 1..=self.schedule.nodes {
            self.cluster.kill(node);
        }
        self.files.keep().await;
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Runs the workload while injecting the faults, saves the history in `dir`, and checks it.
    pub(crate) async fn run(&mut self, timeout_ms: u64, dir: &Path) -> Result<RunResult, String> {
        let Testbed { cluster, rig, schedule, workload, .. } = self;
        let workload = *workload;
        let system = Arc::clone(cluster.system());
        let history = dir.join(format!("{}-{}.jsonl", system.name(), workload.name()));

        system.settle(cluster.places()).await?;
        let mut fleet = None;
        if system.has_eureka_clients() {
            let log = history.with_extension("clients.log");
            fleet = Some(EurekaFleet::start(cluster.places(), timeout_ms, &log).await?);
        }

        let clock = Clock::start();
        let world = World::new(cluster, clock, schedule.seed, schedule.duration_ms, timeout_ms)
            .with_steps(&schedule.steps)
            .with_fleet(fleet);
        let mut result = RunResult {
            target: system.name(),
            needs_majority: Some(system.needs_majority()),
            workload,
            seed: schedule.seed,
            frame: RunInfo {
                start_us: 0,
                warm_us: schedule.duration_ms / 10 * 1_000,
                // Filled in once the nemesis has finished.
                healed_us: 0,
                end_us: schedule.duration_ms * 1_000,
                timeout_us: timeout_ms * 1_000,
                consumers: registry::consumer_count(schedule.nodes),
                nodes: schedule.nodes,
                scenario: schedule.scenario,
            },
            bands: Vec::new(),
            measures: None,
            requests: (0, 0, 0),
            verdicts: BTreeMap::new(),
            unpromised: system.unpromised().iter().map(|name| (*name).to_owned()).collect(),
            figures: BTreeMap::new(),
            timer_lag_ms: Distribution::default(),
            visualization: None,
        };

        let lag = tokio::spawn(measure_timer_lag(clock, schedule.duration_ms));
        let observers = cluster.observers()?;
        let endpoints = mixed::Endpoints::new(cluster);
        let nemesis = run_nemesis(cluster, rig, schedule, clock);
        run_workload(&world, observers, endpoints, nemesis, &history, &mut result).await?;
        result.timer_lag_ms = lag.await.map_err(|err| format!("a task failed: {err}"))?;
        Ok(result)
    }

    /// Adds the verdicts on whether the nodes are still running and have the same state.
    pub(crate) async fn check_nodes(&mut self, result: &mut RunResult) {
        let exited = self.cluster.exited_nodes();
        let exited = exited
            .iter()
            .map(|(node, reason)| format!("node {node} exited unexpectedly: {reason}"));
        result
            .verdicts
            .insert("nodes keep running".into(), Verdict::from_violations(exited.collect()));

        if let Some(verdict) = check_convergence(&self.cluster).await {
            result.verdicts.insert("nodes agree".into(), verdict);
        }
    }
}

/// Measures how late this process's timers fire, until `end_ms`.
async fn measure_timer_lag(clock: Clock, end_ms: u64) -> Distribution {
    let mut lags = Vec::new();
    let mut due_ms = clock.now_ms();
    while due_ms + LAG_INTERVAL_MS < end_ms {
        due_ms = clock.now_ms() + LAG_INTERVAL_MS;
        clock.sleep_until_ms(due_ms).await;
        lags.push(clock.now_us() as f64 / 1e3 - due_ms as f64);
    }
    Distribution::new(lags)
}

/// Runs the workload's clients concurrently with `nemesis`, saves the history to the file
/// `history`, and checks it.
async fn run_workload(
    world: &World,
    observers: Vec<Arc<dyn TargetClient>>,
    endpoints: Result<mixed::Endpoints, String>,
    nemesis: impl Future<Output = Result<NemesisReport, String>>,
    history: &Path,
    result: &mut RunResult,
) -> Result<(), String> {
    let with_path = |err: std::io::Error| format!("{}: {err}", history.display());

    match result.workload {
        Workload::Registry => {
            let forbids_stale_lookups = world.system.forbids_stale_lookups();
            let clients = registry::run(world, result.frame, observers);
            let (events, faults) = tokio::join!(clients, nemesis);
            let events = events?;
            judge::faults(faults?, result);

            // This takes long enough to make the timers of overlapping runs late.
            let (path, mut judged) = (history.to_owned(), result.clone());
            let judging = tokio::task::spawn_blocking(move || {
                save(&path, &events)?;
                judge::registry(&events, &mut judged);
                if forbids_stale_lookups {
                    judge::fresh_lookups(&mut judged);
                }
                Ok(judged)
            });
            let judged = judging.await.map_err(|err| format!("a task failed: {err}"))?;
            *result = judged.map_err(with_path)?;
        }
        Workload::Coordination => {
            let workload = Coordination::set_up(world).await?;
            let (clients, faults) = tokio::join!(workload.run(), nemesis);
            clients?;
            judge::faults(faults?, result);

            let recorded = workload.finish(&observers).await;
            save(history, std::slice::from_ref(&recorded)).map_err(with_path)?;
            judge::coordination(&recorded, result);
        }
        Workload::Register | Workload::Multi | Workload::Monotonic => {
            let mix = match result.workload {
                Workload::Multi => register::Mix::Multi,
                Workload::Monotonic => register::Mix::Monotonic,
                _ => register::Mix::All,
            };
            let (recorded, faults) = tokio::join!(register::run(world, mix), nemesis);
            let recorded = recorded?;
            judge::faults(faults?, result);
            save(history, &recorded.history).map_err(with_path)?;
            judge::register(&recorded, result);

            let program = installed_path(porcupine::PROGRAM);
            if program.is_file() {
                porcupine::cross_check(&program, history, result).await?;
            }
        }
        Workload::Set => {
            let (recorded, faults) = tokio::join!(set::run(world), nemesis);
            let recorded = recorded?;
            judge::faults(faults?, result);
            save(history, std::slice::from_ref(&recorded)).map_err(with_path)?;
            judge::set(&recorded, result);
        }
        Workload::Lock => {
            let (recorded, faults) = tokio::join!(lock::run(world), nemesis);
            let recorded = recorded?;
            judge::faults(faults?, result);
            save(history, &recorded.held).map_err(with_path)?;
            judge::lock(&recorded, result);
        }
        Workload::Session => {
            let (recorded, faults) = tokio::join!(session::run(world), nemesis);
            let recorded = recorded?;
            judge::faults(faults?, result);
            save(history, &recorded.lives).map_err(with_path)?;
            judge::session(&recorded, result);
        }
        Workload::Watch => {
            let (recorded, faults) = tokio::join!(watch::run(world), nemesis);
            let recorded = recorded?;
            judge::faults(faults?, result);
            save(history, std::slice::from_ref(&recorded)).map_err(with_path)?;
            judge::watch(&recorded, result);
        }
        Workload::Mixed => {
            let (recorded, faults) = tokio::join!(mixed::run(world, endpoints?), nemesis);
            let recorded = recorded?;
            judge::faults(faults?, result);
            save(history, std::slice::from_ref(&recorded)).map_err(with_path)?;
            judge::mixed(&recorded, result);
        }
        Workload::Progress => {
            let (recorded, faults) = tokio::join!(progress::run(world), nemesis);
            let recorded = recorded?;
            judge::faults(faults?, result);
            save(history, &recorded.writes).map_err(with_path)?;
            save(&history.with_extension("nodes.jsonl"), &recorded.samples).map_err(with_path)?;
            judge::progress(&recorded, result);
        }
    }
    Ok(())
}

/// Waits until all nodes report the same zxid, then compares their state digests. Returns `None` if
/// the system does not expose digests.
async fn check_convergence(cluster: &Cluster) -> Option<Verdict> {
    for _ in 0..CONVERGE_ATTEMPTS {
        let digests = cluster.system().digests(cluster.places()).await?;
        let zxids: BTreeSet<u64> = digests.iter().map(|(zxid, _)| *zxid).collect();
        if digests.len() == cluster.places().len() && zxids.len() == 1 {
            let distinct: BTreeSet<&String> = digests.iter().map(|(_, digest)| digest).collect();
            return Some(match distinct.len() {
                1 => Verdict::Ok,
                _ => {
                    Verdict::from_violations(vec![format!("the nodes' states differ: {digests:?}")])
                }
            });
        }
        sleep(CONVERGE_INTERVAL).await;
    }

    Some(Verdict::Unknown("timed out waiting for the nodes to reach the same zxid".into()))
}
