//! What the simulated clients of all protocols have in common.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use roost_net::tls::Duplex;

use super::DeployRun;
use super::plan::BenchInstance;
use super::progress::{ClientActivity, DeployProgress};
use crate::cli::bench::args::DeployProtocol;
use crate::cli::bench::connection::{self, BenchHost, connection_lost};
use crate::cli::bench::reconnect::BACKOFF_MAX;

/// How long a provider keeps running after its drain, for the calls that are on their way.
pub(super) const DRAIN_GRACE: Duration = Duration::from_secs(1);
/// The error code for a connection that this process had no file descriptor for.
const OUT_OF_FILES: &str = "client_out_of_files";

/// One provider or consumer, and the server that it uses.
pub(super) struct DeployClient {
    run: Arc<DeployRun>,
    hosts: Vec<BenchHost>,
    /// Selects the current server, modulo their number. Heartbeats and a drain use it concurrently.
    rotation: AtomicUsize,
    source_address: u32,
    login_index: usize,
}

impl DeployClient {
    /// Creates a client. `number` determines its first server and its source address, and `user`
    /// its login.
    pub(super) fn new(run: Arc<DeployRun>, number: u32, user: u32) -> DeployClient {
        let login_index = user as usize % run.logins.len();
        DeployClient {
            hosts: BenchHost::clone_for_new_client(&run.logins[login_index].hosts),
            rotation: AtomicUsize::new(number as usize),
            source_address: number % run.args.source_addresses,
            login_index,
            run,
        }
    }

    pub(super) fn progress(&self) -> &DeployProgress {
        &self.run.progress
    }

    pub(super) fn login(&self) -> Option<&str> {
        self.run.logins[self.login_index].digest.as_deref()
    }

    /// Returns whether each service belongs to the user of its providers.
    pub(super) fn has_owners(&self) -> bool {
        self.run.args.logins.is_some()
    }

    pub(super) fn session_timeout(&self) -> Duration {
        Duration::from_millis(self.run.args.timeout_ms.into())
    }

    /// Returns whether an HTTP client behaves like version 0.9.0 of the library.
    pub(super) fn is_older_library(&self) -> bool {
        self.run.args.protocol == DeployProtocol::OlderHttp
    }

    pub(super) fn host_count(&self) -> usize {
        self.hosts.len()
    }

    pub(super) fn host_index(&self) -> usize {
        self.rotation.load(Ordering::Relaxed) % self.hosts.len()
    }

    pub(super) fn host(&self) -> &BenchHost {
        self.host_at(self.host_index())
    }

    pub(super) fn host_at(&self, host_index: usize) -> &BenchHost {
        &self.hosts[host_index]
    }

    /// Moves on to the next server.
    pub(super) fn rotate(&self) {
        self.rotation.fetch_add(1, Ordering::Relaxed);
    }

    /// Makes the server with `host_index` the current one again.
    pub(super) fn return_to(&self, host_index: usize) {
        self.rotation.store(host_index, Ordering::Relaxed);
    }

    /// Records a failure, and moves on to the next server after a random delay.
    pub(super) async fn fail_over(&self, activity: ClientActivity, code: &str) {
        self.progress().record_failure(activity, code);
        self.rotate();
        sleep(BACKOFF_MAX.mul_f64(rand::random())).await;
    }

    pub(super) async fn dial(&self, protocols: &[&str]) -> Result<Box<dyn Duplex>, String> {
        let socket = self.connect(self.host_index()).await?;
        connection::secure(socket, self.host(), protocols).await.map_err(connection_lost)
    }

    pub(super) async fn connect(&self, host_index: usize) -> Result<TcpStream, String> {
        self.progress().record_connection();
        connection::connect(self.host_at(host_index), self.source_address).await.map_err(|err| {
            match err.raw_os_error().map(Errno::from_raw) {
                Some(Errno::EMFILE) => OUT_OF_FILES.to_owned(),
                _ => connection_lost(err),
            }
        })
    }

    /// Runs `step`, and records its latency or its error code.
    pub(super) async fn measure<T>(
        &self,
        activity: ClientActivity,
        step: impl Future<Output = Result<T, String>>,
    ) -> Option<T> {
        let start = Instant::now();
        let result = step.await;
        match &result {
            Ok(_) => self.progress().record_latency(activity, start.elapsed()),
            Err(code) => self.progress().record_failure(activity, code),
        }
        result.ok()
    }
}

/// Tells a provider what to do, and takes its reports.
pub(super) struct ProviderControl {
    pub(super) instance: BenchInstance,
    pub(super) should_drain: bool,
    /// Cancelled when the provider should stop.
    pub(super) stopping: CancellationToken,
    /// Cancelled when the provider has registered for the first time.
    pub(super) registered: CancellationToken,
    started_at: Instant,
    /// When the provider was registered, or sent the last heartbeat that has been acknowledged.
    renewed_at: Mutex<Instant>,
    session_timeout: Duration,
    progress: Arc<DeployProgress>,
}

impl ProviderControl {
    pub(super) fn new(run: &DeployRun, instance: BenchInstance) -> ProviderControl {
        ProviderControl {
            instance,
            should_drain: run.args.drain && instance.release.0 < run.args.deployments,
            stopping: CancellationToken::new(),
            registered: CancellationToken::new(),
            started_at: Instant::now(),
            renewed_at: Mutex::new(Instant::now()),
            session_timeout: Duration::from_millis(run.args.timeout_ms.into()),
            progress: run.progress.clone(),
        }
    }

    /// Reports that the provider has registered, or has resumed its registration.
    pub(super) fn report_registration(&self) {
        if !self.registered.is_cancelled() {
            self.progress.record_latency(ClientActivity::Registration, self.started_at.elapsed());
            self.registered.cancel();
            *self.renewed_at.lock() = Instant::now();
        }
        self.progress.record_live(self.instance);
    }

    pub(super) fn report_heartbeat(&self, sent_at: Instant) {
        self.progress.record_latency(ClientActivity::Heartbeat, sent_at.elapsed());
        self.progress.record_live(self.instance);
        *self.renewed_at.lock() = sent_at;
    }

    /// Returns whether a session timeout has passed since the last acknowledged renewal.
    pub(super) fn may_have_expired(&self) -> bool {
        self.renewed_at.lock().elapsed() >= self.session_timeout
    }

    /// Reports that the provider exits although no server has confirmed its deregistration.
    pub(super) fn report_unconfirmed_stop(&self) {
        let expires_at = *self.renewed_at.lock() + self.session_timeout;
        self.progress.record_unconfirmed_stop(self.instance, expires_at);
    }
}
