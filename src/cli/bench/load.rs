use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use indicatif::ProgressBar;
use rand::Rng;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, sleep_until};

use roost_client::client::{Client, ReadOptions, jittered};

use super::args::{LoadArgs, PausesArgs};
use super::report::{Report, Tally, cpu_time};
use super::workspace::Workspace;
use crate::cli::output::{CliError, items};

/// The delay between requests of a client that only measures latency.
const PROBE_INTERVAL: Duration = Duration::from_millis(2);
/// How often the nodes' metrics are polled.
const METRICS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The state shared between the clients.
struct Load {
    workspace: Workspace,
    keys: u32,
    data: Vec<u8>,
    reads: ReadOptions,
    /// The end of the warmup. Requests that start earlier are not counted.
    measured_from: Instant,
    is_over: AtomicBool,
    /// Whether any node is currently writing a snapshot.
    is_snapshotting: AtomicBool,
    done: AtomicU64,
}

/// The latencies of requests outside snapshots, and of requests that started or ended during one.
type Latencies = [Tally; 2];

impl Load {
    /// Creates a load whose measurement starts after `warmup`.
    fn new(
        workspace: &Workspace,
        (keys, data): (u32, Vec<u8>),
        reads: ReadOptions,
        warmup: Duration,
    ) -> Arc<Load> {
        Arc::new(Load {
            workspace: workspace.clone(),
            keys,
            data,
            reads,
            measured_from: Instant::now() + warmup,
            is_over: AtomicBool::new(false),
            is_snapshotting: AtomicBool::new(false),
            done: AtomicU64::new(0),
        })
    }

    /// Sends requests one at a time, `pause` apart, until the load is over.
    async fn drive(
        self: Arc<Load>,
        client: Client,
        read_percent: u8,
        pause: Duration,
    ) -> Latencies {
        let mut latencies = Latencies::default();
        let mut failures = 0;
        while !self.is_over.load(Ordering::Relaxed) {
            let key = self.workspace.key(rand::rng().random_range(0..self.keys));
            let is_read = rand::rng().random_range(0..100) < read_percent;
            let was_snapshotting = self.is_snapshotting.load(Ordering::Relaxed);
            let started = Instant::now();

            let result = if is_read {
                client.get(&key, self.reads).await.map(drop)
            } else {
                client.set(&key, self.data.clone(), None).await.map(drop)
            };
            let latency = started.elapsed();

            if started >= self.measured_from {
                let during_snapshot =
                    was_snapshotting || self.is_snapshotting.load(Ordering::Relaxed);
                let tally = &mut latencies[usize::from(during_snapshot)];
                match &result {
                    Ok(()) => tally.record_success(latency, self.measured_from.elapsed()),
                    Err(error) => tally.record_failure(error.code()),
                }
                self.done.fetch_add(u64::from(result.is_ok()), Ordering::Relaxed);
            }

            // Back off if the node did not respond at all.
            let got_response = result.as_ref().err().is_none_or(|error| error.status().is_some());
            failures = if got_response { 0 } else { failures + 1 };
            let wait = if got_response { pause } else { jittered(failures) };
            if !wait.is_zero() {
                sleep(wait).await;
            }
        }
        latencies
    }

    /// Displays the request rate until the measurement ends. Returns the CPU time that this process
    /// used in the meantime.
    async fn show_progress(&self, duration: Duration, bar: &ProgressBar) -> Duration {
        sleep_until(self.measured_from).await;
        let cpu_before = cpu_time();

        let mut ticks = interval(Duration::from_millis(500));
        while self.measured_from.elapsed() < duration {
            tokio::select! {
                _ = ticks.tick() => {}
                () = sleep_until(self.measured_from + duration) => {}
            }
            let elapsed = self.measured_from.elapsed();
            let rate = self.done.load(Ordering::Relaxed) as f64 / elapsed.as_secs_f64().max(0.001);
            bar.set_position(elapsed.as_secs());
            bar.set_message(format!("s, {rate:.0} ops/s"));
        }

        bar.finish_and_clear();
        cpu_time().saturating_sub(cpu_before)
    }

    /// Waits until every node has taken `wanted` snapshots. Returns the total across all nodes.
    async fn wait_for_snapshots(&self, wanted: u32, bar: &ProgressBar) -> Result<u32, CliError> {
        // The last snapshot index and the number of snapshots seen, by node.
        let mut seen: HashMap<u64, (u64, u32)> = HashMap::new();
        loop {
            let response: Value = self.workspace.client.ask("/v1/cluster/nodes", &[]).await?;
            let mut is_building = false;
            for node in items(&response["nodes"]).filter(|node| node["problem"].is_null()) {
                let metric = |name: &str| node["metrics"][name].as_f64().unwrap_or_default() as u64;
                let index = metric("roost_raft_snapshot_index");
                let id = node["node"].as_u64().unwrap_or_default();
                let (known, count) = seen.entry(id).or_insert((index, 0));
                *count += u32::from(*known != index);
                *known = index;
                is_building |= metric("roost_snapshot_building") > 0;
            }
            self.is_snapshotting.store(is_building, Ordering::Relaxed);

            let least = seen.values().map(|(_, count)| *count).min().unwrap_or_default();
            bar.set_position(u64::from(least));
            if least >= wanted {
                bar.finish_and_clear();
                return Ok(seen.values().map(|(_, count)| count).sum());
            }
            sleep(METRICS_POLL_INTERVAL).await;
        }
    }
}

/// Runs and measures a workload in which `read_percent` of the requests are reads.
pub(super) async fn run(
    args: &LoadArgs,
    (name, read_percent, reads): (&'static str, u8, ReadOptions),
    workspace: &Workspace,
    bar: impl Fn(u64) -> ProgressBar,
) -> Result<Report, CliError> {
    let data = vec![b'x'; args.size as usize];
    workspace.fill(args.keys, &data, &|_| ()).await?;

    let load = Load::new(workspace, (args.keys, data), reads, args.warmup);
    let mut clients = JoinSet::new();
    for index in 0..args.clients as usize {
        let client = workspace.client_at(index)?.impatient();
        clients.spawn(load.clone().drive(client, read_percent, Duration::ZERO));
    }

    let cpu = load.show_progress(args.duration, &bar(args.duration.as_secs().max(1))).await;
    load.is_over.store(true, Ordering::Relaxed);

    let mut total = Tally::default();
    for tally in clients.join_all().await.iter().flatten() {
        total.merge(tally);
    }
    let mut report = Report::new(name, total.count(), args.duration, cpu);
    report.ops_slowest_second = total.slowest_second(args.duration);
    report.add(name, &total);
    Ok(report)
}

/// Fills a large tree and writes to it until every node has taken several snapshots. Compares the
/// latencies that a few low-rate probe clients see during snapshots with those at other times.
pub(super) async fn pauses(
    args: &PausesArgs,
    workspace: &Workspace,
    bar: impl Fn(u64) -> ProgressBar,
) -> Result<Report, CliError> {
    let data = vec![b'x'; args.size as usize];
    let filling = bar(u64::from(args.znodes));
    workspace.fill(args.znodes, &data, &|done| filling.set_position(u64::from(done))).await?;
    filling.finish_and_clear();

    let load = Load::new(workspace, (args.znodes, data), ReadOptions::Linearizable, Duration::ZERO);
    let cpu_before = cpu_time();
    let mut writers = JoinSet::new();
    let mut probes = JoinSet::new();
    for index in 0..args.clients as usize {
        let client = workspace.client_at(index)?.impatient();
        writers.spawn(load.clone().drive(client, 0, Duration::ZERO));
    }

    // Probe each endpoint with one writer and one reader.
    for index in 0..workspace.client.endpoints().len() {
        for read_percent in [0, 100] {
            let client = workspace.client_at(index)?.impatient();
            let probe = load.clone().drive(client, read_percent, PROBE_INTERVAL);
            probes.spawn(async move { (read_percent, probe.await) });
        }
    }

    let snapshots = load.wait_for_snapshots(args.snapshots, &bar(u64::from(args.snapshots))).await;
    load.is_over.store(true, Ordering::Relaxed);

    // The first row is for writes and the second for reads. Flattened, they are in the order of
    // `names` below.
    let mut rows = <[Latencies; 2]>::default();
    for (read_percent, latencies) in probes.join_all().await {
        let row = &mut rows[usize::from(read_percent > 0)];
        for (sum, tally) in row.iter_mut().zip(&latencies) {
            sum.merge(tally);
        }
    }

    let written = writers.join_all().await.iter().flatten().map(Tally::count).sum();
    let elapsed = load.measured_from.elapsed();
    let cpu = cpu_time().saturating_sub(cpu_before);
    let mut report = Report::new("pauses", written, elapsed, cpu);
    report.snapshots = Some(snapshots?);
    let names = ["write, no snapshot", "write, snapshot", "read, no snapshot", "read, snapshot"];
    for (name, row) in names.into_iter().zip(rows.iter().flatten()) {
        report.add(name, row);
    }
    Ok(report)
}
