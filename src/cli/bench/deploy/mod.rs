//! The deployment benchmark. Many providers are replaced while many consumers watch them.
//!
//! A run has three phases. Each lasts until every consumer lists exactly the providers that should
//! be running, and the servers have acknowledged a registration or heartbeat of each of them.
//!
//! 1. `start`: the old providers register and the consumers subscribe, a few at a time.
//! 2. `deploy`: each old provider stops, and its successor then starts at another address. This
//!    phase can be repeated.
//! 3. `verify`: nothing changes. This reveals sessions that were lost in the deployment. If the
//!    servers were restarted before this phase, it measures how long the clients take to return.
//!
//! Every client has its own connections, and the timeouts and retries of its protocol's library.
//! The benchmark often shares a machine with the servers, so in all protocols a consumer extracts
//! only the IDs of the instances from what it receives.

mod client;
mod curator;
mod etcd;
mod http;
mod lists;
mod logins;
mod plan;
mod progress;
mod threads;
mod zookeeper;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::io::{BufReader, stdin};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use roost_net::process;
use roost_net::threads::spawn;

use self::client::{DeployClient, ProviderControl};
use self::lists::ConsumerLists;
use self::logins::BenchLogin;
use self::plan::{BenchInstance, BenchService, Release};
use self::progress::DeployProgress;
use self::threads::ClientThreads;
use super::args::{DeployArgs, DeployProtocol};
use super::connection::BenchHost;
use super::report::format_counts;
use super::wait_for_step;
use crate::cli::output::{CliError, Output, local};

/// How many clients start at the same time before the deployment, or stop after it.
const SETUP_CLIENTS_MAX: usize = 64;
/// The open files that this process needs besides the clients' connections.
const OTHER_FILES: u32 = 100;
/// How often to check whether a phase is complete.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The state that all clients of a run share.
struct DeployRun {
    args: DeployArgs,
    /// There is at least one.
    logins: Vec<BenchLogin>,
    progress: Arc<DeployProgress>,

    /// Paces the setup and the cleanup, so that only the deployment can overload the servers.
    setup_permits: Semaphore,
    /// Cancelled when all old providers have registered.
    populated: CancellationToken,
    /// Each is cancelled when its deployment starts.
    deployments: Vec<CancellationToken>,
    /// Cancelled when the clients should leave.
    finished: CancellationToken,
}

/// Runs the benchmark, and prints a report after each phase. If it fails or is interrupted, the
/// registrations expire with their sessions.
pub(super) async fn run(
    args: DeployArgs,
    hosts: Vec<BenchHost>,
    login: Option<String>,
    output: Output,
) -> Result<(), CliError> {
    check_file_limit(&args)?;
    let run = Arc::new(DeployRun {
        logins: logins::load(&args, BenchLogin { hosts, digest: login })?,
        progress: Arc::new(DeployProgress::new(args.providers, args.deployments)),
        setup_permits: Semaphore::new(SETUP_CLIENTS_MAX),
        populated: CancellationToken::new(),
        deployments: (0..args.deployments).map(|_| CancellationToken::new()).collect(),
        finished: CancellationToken::new(),
        args,
    });

    run.progress.begin_phase(Release::INITIAL);
    let threads = ClientThreads::start()
        .map_err(|err| local(format!("cannot start the clients' threads: {err}")))?;
    let clients = spawn_clients(&run, &threads);
    measure("start", &run, output).await?;

    let mut input = BufReader::new(stdin());
    let deployments = (1..=run.args.deployments).map(|number| ("deploy", number));
    for (phase, number) in deployments.chain([("verify", run.args.deployments)]) {
        if run.args.step && !wait_for_step(&mut input).await? {
            return Err(local(format!("stdin was closed before the {phase} phase")));
        }
        run.progress.begin_phase(Release(number));
        run.deployments[number as usize - 1].cancel();
        measure(phase, &run, output).await?;
    }

    // Ignore a timeout, because the remaining sessions expire.
    run.finished.cancel();
    let _ = timeout(run.args.limit, join_all(clients)).await;
    Ok(())
}

/// Fails if this process cannot open all connections, for which the servers would be blamed.
fn check_file_limit(args: &DeployArgs) -> Result<(), CliError> {
    // An HTTP provider opens a second connection when its node is slow.
    let is_http = matches!(args.protocol, DeployProtocol::Http | DeployProtocol::OlderHttp);
    let per_provider = if is_http { 2 } else { 1 };
    let needed = args.providers * per_provider + args.consumers + OTHER_FILES;
    match process::descriptors_max() {
        Some(limit) if limit < u64::from(needed) => Err(local(format!(
            "these clients need {needed} open files, but the limit is {limit}: raise it with \
             `ulimit -n`, or use fewer clients"
        ))),
        _ => Ok(()),
    }
}

/// Waits for the end of the current phase, and prints its report. Fails if it is incomplete.
async fn measure(phase: &'static str, run: &DeployRun, output: Output) -> Result<(), CliError> {
    let DeployArgs { providers, consumers, limit, timeout_ms, .. } = run.args;
    let start = Instant::now();
    let mut current_after = None;

    let counts = loop {
        let counts = run.progress.counts(&run.args);
        if counts.live_providers == providers {
            run.populated.cancel();
        }
        if counts.current_consumers == consumers {
            current_after.get_or_insert_with(|| start.elapsed());
        } else {
            current_after = None;
        }

        // With a wrong address or wrong credentials, there is no point in waiting for the limit.
        let has_started = counts.live_providers > 0 || run.populated.is_cancelled();
        let is_hopeless = !has_started && start.elapsed().as_millis() > timeout_ms.into();
        if counts.is_complete || is_hopeless || start.elapsed() >= limit {
            break counts;
        }
        sleep(POLL_INTERVAL).await;
    };

    let report = run.progress.end_phase(phase, counts, start.elapsed(), current_after);
    output.result(&report, || report.to_text())?;
    if counts.is_complete {
        return Ok(());
    }

    let errors = format_counts(&report.errors);
    if counts.live_providers == 0 && !run.populated.is_cancelled() {
        return Err(local(format!(
            "no provider could register (errors: {errors}): check the credentials, and that \
             --endpoints lists the addresses for this --protocol"
        )));
    }
    Err(local(format!(
        "the {phase} phase did not complete within --limit: {} of {consumers} consumers have the \
         right lists, and {} of {providers} providers are live",
        counts.current_consumers, counts.live_providers
    )))
}

fn spawn_clients(run: &Arc<DeployRun>, threads: &ClientThreads) -> Vec<JoinHandle<()>> {
    let args = &run.args;
    let services = plan::services(args.providers, args.service_size);
    let mut tasks = Vec::new();

    for service in &services {
        let batch_size = (service.size * args.batch_percent).div_ceil(100);
        let batch = Arc::new(Semaphore::new(batch_size as usize));
        for slot in service.slots() {
            tasks.push(threads.spawn(slot, run_slot(run.clone(), *service, slot, batch.clone())));
        }
    }

    for number in 0..args.consumers {
        let watched = plan::subscriptions(&services, number, args.subscriptions);
        tasks.push(threads.spawn(number, run_consumer(run.clone(), number, watched)));
    }
    tasks
}

/// Runs a provider, and then its successors. `batch` limits how many providers of the service are
/// replaced at the same time.
async fn run_slot(run: Arc<DeployRun>, service: BenchService, slot: u32, batch: Arc<Semaphore>) {
    let start = |release| RunningProvider::start(&run, BenchInstance { service, slot, release });

    let permit = run.setup_permits.acquire().await;
    let mut provider = start(Release::INITIAL).await;
    drop(permit);

    for (number, deployment) in (1..).zip(&run.deployments) {
        deployment.cancelled().await;
        let _permit = batch.acquire().await;
        provider.stop().await;
        provider = start(Release(number)).await;
    }

    run.finished.cancelled().await;
    let _permit = run.setup_permits.acquire().await;
    provider.stop().await;
}

async fn run_consumer(run: Arc<DeployRun>, number: u32, services: Vec<BenchService>) {
    run.populated.cancelled().await;
    let permit = run.setup_permits.acquire().await;

    let client = DeployClient::new(run.clone(), number, number);
    let lists = ConsumerLists::new(&services, run.progress.clone());
    let subscribed = lists.subscribed.clone();
    let task = match run.args.protocol {
        DeployProtocol::Http | DeployProtocol::OlderHttp => spawn(http::consume(client, lists)),
        DeployProtocol::Zookeeper => spawn(zookeeper::consume(client, lists)),
        DeployProtocol::Curator => spawn(curator::consume(client, lists)),
        DeployProtocol::Etcd => spawn(etcd::consume(client, lists)),
    };
    subscribed.cancelled().await;
    drop(permit);

    run.finished.cancelled().await;
    task.abort();
}

struct RunningProvider {
    stopping: CancellationToken,
    task: JoinHandle<()>,
}

impl RunningProvider {
    /// Starts a provider, and waits until it is registered.
    async fn start(run: &Arc<DeployRun>, instance: BenchInstance) -> RunningProvider {
        let client = DeployClient::new(run.clone(), instance.slot, instance.service.number);
        let control = ProviderControl::new(run, instance);
        let registered = control.registered.clone();
        let stopping = control.stopping.clone();

        let task = match run.args.protocol {
            DeployProtocol::Http | DeployProtocol::OlderHttp => {
                spawn(http::provide(client, control))
            }
            DeployProtocol::Zookeeper | DeployProtocol::Curator => {
                spawn(zookeeper::provide(client, control))
            }
            DeployProtocol::Etcd => spawn(etcd::provide(client, control)),
        };
        registered.cancelled().await;
        RunningProvider { stopping, task }
    }

    /// Stops the provider, and waits until it has deregistered or has given up on that.
    async fn stop(self) {
        self.stopping.cancel();
        // The task is only cancelled when the process exits.
        let _ = self.task.await;
    }
}
