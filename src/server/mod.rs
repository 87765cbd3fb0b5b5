//! Server startup and shutdown: loads the configuration, opens the listeners, starts the node, and
//! stops everything in the right order.

mod automatic;
mod check;
mod data_dir;
mod filter;
mod listeners;
mod options;
mod settings;
mod signals;
mod sites;
mod supervisor;
mod thread_limit;
mod webhook;

use std::io::{self, IsTerminal};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use roost_cluster::blocking;
use roost_cluster::file_access::{self, BACKUP_CREDENTIAL, CREDENTIAL, METRICS_CREDENTIAL};
use roost_cluster::node::{AuditFile, Node, NodeOptions, Purpose, StartError};
use roost_cluster::peer::{Net, TcpNet};
use roost_core::checkup::Certificate;
use roost_core::identity::SuperDigest;
use roost_core::limits::HTTP_DRAIN_MS_MAX;
use roost_core::types::{Member, parse_address};
use roost_net::log_queue::{self, QueuedStderr};
use roost_net::panics;
use roost_net::process;
use roost_net::threads::{PoolSizes, Threads};
use roost_net::tls::{Listener, Port, Tls, TlsFiles, TlsMode, is_server_only, names_in};
use roost_protocols::config::{Config, ConfigError};
use roost_protocols::http::{self, HttpExtras, SiteTls};
use roost_protocols::manual::Manual;

use listeners::listen;
use options::{node_options, tls_files};

#[doc(hidden)]
pub use crate::compat::server::*;
#[doc(hidden)]
pub use automatic::ReplayLog;
pub use check::{check, is_running};
#[doc(hidden)]
pub use data_dir::{DataDir, RecoveryProgress};
pub use supervisor::is_notifying;

/// The credential files in the data directory, by purpose.
const CREDENTIALS: [(Purpose, &str); 3] = [
    (Purpose::Read, CREDENTIAL),
    (Purpose::Backup, BACKUP_CREDENTIAL),
    (Purpose::Metrics, METRICS_CREDENTIAL),
];
/// The file in the data directory that holds the node's advertised addresses.
const MEMBER_FILE: &str = "member";
/// The file in the data directory with the last IP address of each member's host name.
const ADDRESS_FILE: &str = "peer-addresses";
/// How long in-flight HTTP requests may take to finish during shutdown.
const HTTP_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(HTTP_DRAIN_MS_MAX + 1_000);
/// The timeout for the whole shutdown after a fatal error.
const FATAL_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the node checks whether its advertised addresses have changed.
const HOSTS_INTERVAL: Duration = Duration::from_secs(1);
/// How often the client threads signal that they are responsive.
const CLIENT_TICK_INTERVAL: Duration = Duration::from_millis(100);
/// How often the node checks whether an essential component has stopped.
const HEALTH_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a node until SIGINT or SIGTERM, or until stdin is closed if `stop_on_stdin_eof` is set.
/// `adapt` can modify the configuration after it is loaded.
///
/// If storage fails, the node stops with an error, because it must not acknowledge any more writes.
/// A node with automatic membership also stops with an error when its id changes. Restart the
/// process in that case.
pub async fn run(
    config: &Path,
    adapt: impl FnOnce(&mut Config),
    stop_on_stdin_eof: bool,
    manual: Manual,
) -> Result<(), StartError> {
    let replay: ReplayLog =
        |_| Err("a recovery is pending: run `roost serve` once".to_owned().into());
    let outcome = run_once(config, adapt, stop_on_stdin_eof, manual, replay).await;
    log_queue::finish(|| {});

    match outcome? {
        NodeExit::Stopped => Ok(()),
        NodeExit::Restart => Err("the node's id is changing: start it again".to_owned().into()),
    }
}

/// Why a node has stopped without an error.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeExit {
    /// It was asked to stop.
    Stopped,
    /// It continues under another id when the process is restarted.
    Restart,
}

/// Like [`run`], for a caller that can restart the process and recover a cluster. The caller has to
/// write the last lines of the log, with [`log_queue::finish`].
#[doc(hidden)]
pub async fn run_once(
    config: &Path,
    adapt: impl FnOnce(&mut Config),
    stop_on_stdin_eof: bool,
    manual: Manual,
    replay: ReplayLog,
) -> Result<NodeExit, StartError> {
    log_queue::start().map_err(|err| format!("cannot start the thread for the log: {err}"))?;

    // A missing file may have appeared by the next restart, but an invalid one will not fix itself.
    let mut config = Config::from_file(config).map_err(|err| StartError {
        why: err.to_string(),
        is_final: !matches!(err, ConfigError::Unreadable(..)),
    })?;
    adapt(&mut config);

    let filter = filter::from_config(&config.log).map_err(StartError::permanent)?;
    let is_terminal = std::io::stderr().is_terminal();
    let log_layer =
        tracing_subscriber::fmt::layer().with_ansi(is_terminal).with_writer(|| QueuedStderr);
    // A subscriber is only installed already in tests, so ignore the error.
    let _ = tracing_subscriber::registry()
        .with(log_layer)
        .with(filter::to_layer_filter(filter))
        .try_init();

    panics::exit_on_panic();
    if let Err(error) = process::raise_descriptors_max() {
        tracing::warn!(%error, "cannot raise the soft limit on open files");
    }
    process::set_budget_base(config.node.limits_memory_bytes);
    let send_webhook = webhook::sender(&config.incidents.webhook).map_err(StartError::permanent)?;

    // Bind all client ports before starting the node.
    let tls = tls_files(&config).map(Tls::from_files).transpose().map_err(|err| err.to_string())?;
    if let Some(tls) = &tls
        && config.tls.follow_ca_changes
    {
        tls.follow_ca_changes();
    }
    let http_listener = listen("http", config.http.listen)?;
    let hosts: Arc<[String]> =
        config.http.origins.iter().map(|origin| origin.host().to_owned()).collect();
    let bound = listeners::bind(&config, &tls, &hosts).await?;
    let peer_addr = config.peer.listen.to_string();
    let address_file = config.node.data_dir.join(ADDRESS_FILE);
    let net = Arc::new(TcpNet::new(tls.clone(), config.peer.tls).with_address_file(address_file));

    // Give the node its own threads. When thousands of clients connect or disconnect at once, their
    // tasks queue up, and consensus must not wait behind them.
    let pools = PoolSizes::current();
    let threads = Threads::new("node", pools.node_threads).map_err(|err| err.to_string())?;
    thread_limit::check().map_err(|err| err.to_string())?;

    let listen_net = net.clone();
    let address = peer_addr.clone();
    let acceptor = run_on(&threads, async move { listen_net.listen(&address).await })
        .await
        .map_err(|err| format!("peer.listen: cannot listen on {peer_addr}: {err}"))?;

    let mut options = node_options(&config, net, acceptor);
    let is_for_nodes = config.peer.tls != TlsMode::Off;

    // The node reports the HTTP server's metrics to other nodes, but the server needs the node
    // first, so it is filled in later.
    let http_server: Arc<OnceLock<http::HttpServer>> = Arc::default();
    let gauge_source = http_server.clone();
    options.surroundings.gauges =
        Some(Arc::new(move || gauge_source.get().map_or_else(Vec::new, http::HttpServer::gauges)));
    if let Some(tls) = &tls {
        let checked_tls = tls.clone();
        options.surroundings.certificate = Some(Arc::new(move || {
            let (authority, flaws, refused_files) = checked_tls.examine(is_for_nodes);
            Certificate { authority, flaws, refused_files }
        }));
    }

    warn_if_insecure(&options);
    let started = if config.membership.is_automatic() {
        run_on(&threads, automatic::start(config.clone(), options, replay).boxed()).await?
    } else {
        Some(run_on(&threads, Node::start(options)).await?)
    };
    let Some(node) = started else { return Ok(NodeExit::Restart) };

    node.sessions().scale_admission(pools);
    let (ticked, clients) = (node.clone(), Handle::current());
    run_on(&threads, async move { ticked.spawn(tick_client_threads(ticked.clone(), clients)) })
        .await;
    let open_files_max = process::descriptors_max();
    tracing::info!(
        node = node.id(),
        http = %config.http.listen,
        peer = %peer_addr,
        open_files_max,
        client_threads = pools.client_threads,
        "the node has started"
    );

    write_credentials(&node, &config.node.data_dir);
    node.spawn(warn_if_unauthenticated(node.clone()));
    node.spawn(node.clone().run_periodic_checkups());
    if config.znodes.folder_retention_ms > 0 {
        node.spawn(node.clone().remove_abandoned_folders(config.znodes.folder_retention_ms));
    }
    let dialer = sites::Dialer { data_dir: config.node.data_dir.clone() };
    node.spawn(sites::run(node.clone(), dialer.clone()));
    let member_file = config.node.data_dir.join(MEMBER_FILE);
    node.spawn(watch_addresses(node.clone(), tls.clone(), is_for_nodes, member_file));
    if let Some(tls) = &tls {
        tls.report_refusals(node.access().handshake_rejection_recorder());
    }

    // Start serving clients.
    let closing = CancellationToken::new();
    let mut extras = HttpExtras {
        origins: config.http.origins.clone(),
        addresses: config.addresses(),
        manual: Some(manual.with_console_link("../ui/")),
        site_tls: SiteTls {
            is_enabled: tls.is_some() && config.http.tls != TlsMode::Off,
            ca: ca_file(&config),
        },
        site_dialer: Some(Box::new(dialer)),
        ..HttpExtras::default()
    };
    if let Some(tls) = tls.clone() {
        extras.gauges.push(Box::new(move || tls.gauges()));
    }
    let mut servers =
        listeners::start_serving(bound, &node, &config.common(), &closing, &mut extras);

    let port = Port::new(tls.clone(), "http", config.http.tls);
    let listener = Listener { socket: http_listener, port, hosts };
    let server = http::HttpServer::new(node.clone(), Arc::new(extras), closing.clone());
    let _ = http_server.set(server.clone());
    match send_webhook {
        Some(send) => node.spawn(server.clone().run_incident_reporter(send)),
        None => node.spawn(server.clone().run_incident_recorder()),
    }
    let mut serving = tokio::spawn(server.serve(listener));

    // Report readiness even if the node has no cluster yet, because it must be running in order to
    // be initialized.
    supervisor::notify("READY=1");
    let mut stop_request = Box::pin(signals::wait_for_shutdown(stop_on_stdin_eof, tls));
    let outcome = tokio::select! {
        reason = &mut stop_request => {
            tracing::info!(reason, "stopping");
            Ok(NodeExit::Stopped)
        }
        prepared = automatic::wait_for_restart(&node, DataDir(&config.node.data_dir)) => {
            tracing::info!("restarting, because the node's id changes");
            prepared.map(|()| NodeExit::Restart).map_err(|err| StartError::from(format!("node.data_dir: {err}")))
        }
        why = wait_for_failure(&node, &serving, &servers) => {
            Err(StartError { why: format!("the node cannot continue: {why}"), is_final: node.cluster().is_excluded() })
        }
    };

    let is_restarting = outcome == Ok(NodeExit::Restart);
    if !is_restarting {
        supervisor::notify("STOPPING=1");
    }
    let shutdown = async {
        // Hand over leadership first, while everything still works, so that in-flight requests go
        // to the next leader.
        node.cluster().hand_over().await;
        node.sessions().hand_over_deadlines().await;
        if outcome == Ok(NodeExit::Stopped) {
            node.cluster().hand_over_vote().await;
        }

        closing.cancel();
        if tokio::time::timeout(HTTP_SHUTDOWN_TIMEOUT, join(&mut serving)).await.is_err() {
            tracing::warn!("stopped before all HTTP requests had finished");
        }
        for (_, serving) in &mut servers {
            join(serving).await;
        }

        node.sessions().flush_heartbeats().await;
        node.stop().await;
    };
    match &outcome {
        Ok(_) => shutdown.await,
        // The shutdown might wait for the very component that has failed.
        Err(_) => drop(tokio::time::timeout(FATAL_SHUTDOWN_TIMEOUT, shutdown).await),
    }

    // The new process would not know about a signal that arrived during the shutdown.
    if is_restarting && stop_request.now_or_never().is_some() {
        return Ok(NodeExit::Stopped);
    }
    outcome
}

/// Runs `task` on `threads` and returns its output.
async fn run_on<T: Send + 'static>(
    threads: &Threads,
    task: impl Future<Output = T> + Send + 'static,
) -> T {
    // A join error means a panic, which exits the process.
    threads.spawn(task).await.expect("the task has not panicked")
}

/// Periodically tells the node that the threads that serve `clients` are responsive.
///
/// This must run on other threads. Only a task that comes from outside waits behind all the work in
/// a runtime's queue, as a heartbeat may have to.
async fn tick_client_threads(node: Node, clients: Handle) {
    while clients.spawn(async { tokio::time::sleep(CLIENT_TICK_INTERVAL).await }).await.is_ok() {
        node.monitoring().record_client_tick();
    }
}

/// The name of a protocol, and the task that serves it.
type ServerTask = (&'static str, JoinHandle<()>);

/// Returns the URL at which local clients can reach the node with this `config`, and the TLS files
/// that they need.
pub fn local_endpoint(config: Config) -> Option<(String, TlsFiles)> {
    let ca = ca_file(&config);
    let Config { http, tls, .. } = config;
    let port = http.listen.port();
    if http.tls != TlsMode::Required {
        let ip = Some(http.listen.ip()).filter(|ip| !ip.is_unspecified());
        let address = SocketAddr::new(ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), port);
        return Some((format!("http://{address}"), TlsFiles::default()));
    }

    // With TLS, the host must be a name in the node's certificate.
    let names = names_in(&tls.certificate).ok()?;
    let host = names.into_iter().find(|name| !name.contains('*'))?;
    let host = if host.contains(':') { format!("[{host}]") } else { host };

    let files = if is_server_only(&tls.certificate) {
        TlsFiles { ca, ..TlsFiles::default() }
    } else {
        TlsFiles { ca, certificate: Some(tls.certificate), key: Some(tls.key) }
    };
    Some((format!("https://{host}:{port}"), files))
}

/// Returns the file with the certificate authority that issued the node's certificate, if known.
fn ca_file(config: &Config) -> Option<PathBuf> {
    let tls = &config.tls;
    let sibling = tls.certificate.with_file_name("ca.crt");
    let ca = if tls.ca.as_os_str().is_empty() { sibling } else { tls.ca.clone() };
    Some(ca).filter(|ca| ca.exists())
}

/// Waits for `task` unless it has already finished. A join error means a panic, which exits the
/// process.
async fn join<T>(task: &mut JoinHandle<T>) {
    if !task.is_finished() {
        drop(task.await);
    }
}

/// Warns about insecure settings, which must not stop an existing cluster from running. Also
/// tightens the permissions of files that older versions left readable by others.
fn warn_if_insecure(options: &NodeOptions) {
    if let Some(weakness) = options.secret.weakness() {
        tracing::warn!(
            "cluster.{weakness}, so anyone who can reach the peer port can join the cluster: \
                 replace it with the output of `openssl rand -hex 32` (see docs/operations/SECURITY.md)"
        );
    }

    if options.super_digest.as_ref().is_some_and(SuperDigest::has_example_password) {
        tracing::warn!(
            "access.super_digest uses an example password, so anyone can become the \
                 superuser: set a different password on all nodes"
        );
    }

    // A pod does not own the root of its volume, and shares the volume with no other user.
    if let Some(dir) = options.storage.directory()
        && let Err(err) = restrict_data(dir, options.audit.as_ref())
        && options.surroundings.kubernetes_namespace.is_none()
    {
        tracing::warn!(dir = %dir.display(), %err, "other users can read the data: run `chmod -R go= DIR` as the owner of this directory");
    }
}

/// Watches this node's advertised addresses. On every change, passes them to TLS and writes them to
/// `file` for [`check()`].
async fn watch_addresses(node: Node, tls: Option<Arc<Tls>>, is_for_nodes: bool, file: PathBuf) {
    let mut last_seen = None;
    loop {
        let mut members =
            node.cluster().local_status().members.into_iter().map(|status| status.member);
        let own = members.find(|member| member.node == node.id());
        if let Some(member) = own.filter(|member| last_seen.as_ref() != Some(member)) {
            if let Some(tls) = &tls {
                tls.set_hosts(advertised_hosts(&member, is_for_nodes));
            }
            let text = serde_json::to_string(&member).expect("its fields are plain");
            if let Err(err) = blocking::in_place(|| file_access::write(&file, &text)) {
                tracing::warn!(%err, "cannot write the addresses of this node to the data directory");
            }
            last_seen = Some(member);
        }

        tokio::time::sleep(HOSTS_INTERVAL).await;
    }
}

/// Returns the host names by which clients reach `member`. With `is_for_nodes`, also includes the
/// one that other nodes use.
fn advertised_hosts(member: &Member, is_for_nodes: bool) -> Vec<String> {
    let peer = is_for_nodes.then_some(&member.peer_addr);
    let addresses = [Some(&member.http_addr), member.zk_addr.as_ref(), peer].into_iter().flatten();
    let mut hosts: Vec<String> =
        addresses.filter_map(|address| Some(parse_address(address)?.0)).collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

/// Waits until the node has the current state, then warns if the cluster does not require
/// authentication.
async fn warn_if_unauthenticated(node: Node) {
    while node.check_ready().is_err() || node.access().founder().is_some() {
        tokio::time::sleep(HEALTH_INTERVAL).await;
    }
    if !node.local().access().are_logins_required() {
        tracing::warn!(
            "authentication is not required, so anyone who can reach this node has full \
                 access: see docs/operations/SECURITY.md"
        );
    }
}

/// Writes one credential per purpose to the data directory, for use by anyone who can read it.
fn write_credentials(node: &Node, dir: &Path) {
    for (purpose, name) in CREDENTIALS {
        if let Some(credential) = node.access().credential_for(purpose)
            && let Err(err) = file_access::write(&dir.join(name), &credential)
        {
            tracing::warn!(%err, name, "cannot write a credential to the data directory");
        }
    }
}

/// Restricts the node's files to their owner. The data directory itself may predate the node.
fn restrict_data(dir: &Path, audit: Option<&AuditFile>) -> io::Result<()> {
    let audits = audit.map_or(Vec::new(), AuditFile::existing);
    let stores = ["raft", "snap", "history"].map(|name| dir.join(name));
    let files = stores.into_iter().chain(audits.iter().cloned());
    let outcome = files.map(|path| file_access::restrict(&path)).fold(Ok(()), io::Result::and);
    outcome.and(file_access::restrict_own(dir, |name| {
        ["raft", "snap", "history", "acknowledged", ADDRESS_FILE, MEMBER_FILE].contains(&name)
            || CREDENTIALS.iter().any(|(_, credential)| *credential == name)
            || audits.contains(&dir.join(name))
    }))
}

/// Waits until the node hits a fatal error, and returns the reason.
async fn wait_for_failure<T>(node: &Node, http: &JoinHandle<T>, servers: &[ServerTask]) -> String {
    loop {
        tokio::time::sleep(HEALTH_INTERVAL).await;

        // Keep running if data files have disappeared, because a restart would only hide what
        // happened.
        if let Some(reason) = node.fatal()
            && node.monitoring().missing_file().is_none()
            && node.cluster().pending_restart().is_none()
        {
            return reason;
        }

        if http.is_finished() {
            return "the HTTP server exited unexpectedly".to_owned();
        }
        if let Some((name, _)) = servers.iter().find(|(_, serving)| serving.is_finished()) {
            return format!("the {name} server exited unexpectedly");
        }
    }
}
