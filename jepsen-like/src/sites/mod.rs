//! Runs two linked clusters, with faults within and between them.
//!
//! Throughout a run, each site keeps replacing the instances of one service, and the other site
//! keeps reading them (`clients`). A run has two phases:
//!
//! 1. Applications hang, and one site is evacuated (`drill`, `fleet`). Then only the link is cut,
//!    until both sites have noticed and have accepted more writes.
//! 2. Each site runs an ordinary workload under its own fault schedule, while the link is cut,
//!    delayed and throttled (`link`). The workload's checkers judge each site separately.
//!
//! After each phase, the link heals and the run waits for the lists to agree. `check` then judges
//! what the sites saw of each other (`history`).

pub mod check;
mod clients;
mod drill;
mod fleet;
pub mod history;
mod link;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::check::Verdict;
use crate::clock::Clock;
use crate::fault::Net;
use crate::history::save;
use crate::run::{RunResult, Testbed};
use crate::schedule::{Family, Schedule};
use crate::target::{AccessMode, Roost};
use crate::workload::Workload;
use clients::{Recorder, SiteClient};
use fleet::Fleet;
use history::{Cut, SiteHistory};
use link::SiteLink;

/// The names of the two sites.
const NAMES: [&str; 2] = ["east", "west"];
/// The number of nodes in each site.
const NODES: u8 = 3;
/// How long to wait for the sites to reach a state. After that, the run continues, and the checkers
/// report what is missing.
const WAIT_MS_MAX: u64 = 60_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The settings of a run with two sites.
#[derive(Clone, Debug)]
pub struct SitesOptions {
    /// The path of the `roost` binary.
    pub program: PathBuf,
    /// Whether both clusters run in strict mode.
    pub is_strict: bool,
    /// The workload that runs within each site.
    pub workload: Workload,
    /// The seed of the faults and the workload.
    pub seed: u64,
    /// The duration of the second phase.
    pub duration_ms: u64,
    /// The session timeout.
    pub timeout_ms: u64,
    /// The families of the faults within each site.
    pub families: BTreeSet<Family>,
}

/// The result of a run with two sites.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SitesResult {
    /// The result of the workload in each site.
    pub within: Vec<RunResult>,
    /// The verdicts across the sites, by name.
    pub verdicts: BTreeMap<String, Verdict>,
    /// The measurements across the sites.
    pub measures: check::SitesMeasures,
}

impl SitesResult {
    /// Returns whether every guarantee definitely held, both within and across the sites.
    pub fn is_success(&self) -> bool {
        self.within.iter().all(RunResult::is_success) && self.verdicts.values().all(Verdict::is_ok)
    }
}

/// Starts two clusters, links them and runs both phases. Saves each site's schedule and histories
/// in a subdirectory of `dir`.
///
/// Fails if the clusters cannot be started or linked, or if a fault cannot be injected.
pub async fn run(options: &SitesOptions, dir: &Path) -> Result<SitesResult, String> {
    // These bring their own services and operator, which would interfere with the link.
    if matches!(options.workload, Workload::Registry | Workload::Mixed | Workload::Coordination) {
        return Err(format!("the workload {} cannot run in two sites", options.workload.name()));
    }

    let [east_dir, west_dir] = NAMES.map(|name| dir.join(name));
    let mut east = start_site(options, options.seed, &east_dir).await?;
    let mut west = start_site(options, !options.seed, &west_dir).await?;

    let outcome = run_phases(options, [&mut east, &mut west], dir).await;
    if !outcome.as_ref().is_ok_and(SitesResult::is_success) {
        east.keep_files().await;
        west.keep_files().await;
    }
    outcome
}

async fn run_phases(
    options: &SitesOptions,
    [east, west]: [&mut Testbed; 2],
    dir: &Path,
) -> Result<SitesResult, String> {
    let [east_dir, west_dir] = NAMES.map(|name| dir.join(name));
    let link = SiteLink::start([east.cluster(), west.cluster()]).await?;

    let east_client = SiteClient::new(NAMES[0], east.cluster())?;
    let west_client = SiteClient::new(NAMES[1], west.cluster())?;
    clients::set_up([&east_client, &west_client], &link).await?;

    let mut fleet = Fleet::start([east_client.clone(), west_client.clone()]).await?;
    fleet.evacuate().await?;

    let clock = Clock::start();
    let recorders = [Recorder::new(NAMES[0], clock), Recorder::new(NAMES[1], clock)];
    let mut tasks = JoinSet::new();
    tasks.spawn(clients::write(east_client.clone(), recorders[0].clone()));
    tasks.spawn(clients::write(west_client.clone(), recorders[1].clone()));
    tasks.spawn(clients::observe(west_client, recorders[0].clone()));
    tasks.spawn(clients::observe(east_client, recorders[1].clone()));
    wait_until(&recorders, |history| check::has_caught_up(history, 0)).await;

    link.cut()?;
    let from_us = clock.now_us();
    let long_cut = wait_until(&recorders, |history| check::is_long_cut(history, from_us));
    fleet.observe_during(long_cut).await;
    heal(&link, &recorders, Cut { from_us, until_us: clock.now_us(), is_alone: true }).await?;

    let lists = fleet.resume().await?;
    let path = dir.join(format!("drill-{}.jsonl", options.workload.name()));
    save(&path, &lists).map_err(|err| format!("{}: {err}", path.display()))?;

    let (east_result, west_result, last_cut) = tokio::join!(
        east.run(options.timeout_ms, &east_dir),
        west.run(options.timeout_ms, &west_dir),
        link.disturb(options.seed, options.duration_ms, clock),
    );
    let mut within = vec![east_result?, west_result?];
    let cut = Cut { from_us: last_cut?, until_us: clock.now_us(), is_alone: false };
    heal(&link, &recorders, cut).await?;

    // The nodes can only be compared once the writes across the sites have stopped.
    tasks.shutdown().await;
    for ((result, site), name) in within.iter_mut().zip([east, west]).zip(NAMES) {
        site.check_nodes(result).await;
        result.target = name.to_owned();
    }

    let histories = recorders.map(|recorder| recorder.with(|history| history.clone()));
    let path = dir.join(format!("across-{}.jsonl", options.workload.name()));
    save(&path, &histories).map_err(|err| format!("{}: {err}", path.display()))?;

    let mut verdicts = check::verdicts(&histories);
    verdicts.insert(drill::LIVE.to_owned(), drill::check(&lists));
    Ok(SitesResult { within, verdicts, measures: check::measure(&histories) })
}

/// Starts one site's cluster, and saves the schedule that `seed` generates for it in `dir`.
async fn start_site(options: &SitesOptions, seed: u64, dir: &Path) -> Result<Testbed, String> {
    let schedule = Schedule::generate(seed, NODES, options.duration_ms, &options.families);
    let with_path = |err: std::io::Error| format!("{}: {err}", dir.display());
    std::fs::create_dir_all(dir).map_err(with_path)?;
    std::fs::write(dir.join("schedule.txt"), schedule.to_string()).map_err(with_path)?;

    let workload = options.workload;
    let program = options.program.clone();
    let is_strict = options.is_strict;
    let system =
        Roost { program, access: AccessMode::Http, is_strict, is_automatic: false, workload };
    Testbed::start(Arc::new(system), &schedule, workload, Net::Proxies, dir).await
}

/// Ends `cut`, and waits until each site lists what the other one had registered by then.
async fn heal(link: &SiteLink, recorders: &[Recorder; 2], cut: Cut) -> Result<(), String> {
    link.heal()?;
    for recorder in recorders {
        recorder.with(|history| history.cuts.push(cut));
    }

    wait_until(recorders, |history| check::has_caught_up(history, cut.until_us)).await;
    Ok(())
}

/// Waits until `condition` holds for both histories, or for [`WAIT_MS_MAX`].
async fn wait_until(recorders: &[Recorder; 2], condition: impl Fn(&SiteHistory) -> bool) {
    let clock = Clock::start();
    let holds = |recorder: &Recorder| recorder.with(|history| condition(history));
    while !recorders.iter().all(holds) && clock.now_ms() < WAIT_MS_MAX {
        sleep(POLL_INTERVAL).await;
    }
}
