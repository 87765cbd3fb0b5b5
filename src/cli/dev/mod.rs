//! `roost dev`: runs a local development cluster, with one process per node.
//!
//! Each node runs this binary as `roost serve` with its own configuration, as in production. A node
//! exits when its stdin is closed, so it never outlives this command, even if the command is
//! killed.

mod args;
mod pid_file;
mod ports;
mod secure;
mod sites;

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::process::{Child, ChildStdin, Command};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

pub(crate) use args::DevArgs;
use pid_file::PidFile;
use secure::DevLogin;

use roost_client::client::model::{ClusterMode, Member, NewAddresses};
use roost_client::client::{Client, jittered};
use roost_cluster::file_access;
use roost_net::threads::boxed;
use roost_protocols::config::{Config, INTERFACES};
use roost_protocols::interface::ProtocolInfo;

use super::args::GlobalArgs;
use super::output::{CliError, local, path_error};
use super::signal::interrupted;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the cluster to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node may take to shut down before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// A node that has run for longer than this has its crash count, and so its restart backoff, reset.
const STABLE_UPTIME: Duration = Duration::from_secs(10);
/// The number of consecutive quick crashes of one node after which startup is abandoned.
const STARTUP_CRASHES_MAX: u32 = 5;
const CONFIG: &str = "node.toml";
/// The loopback address, which only local processes can reach.
const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// The offset from the HTTP ports to the peer ports. The ports for other registries' protocols lie
/// in between.
const PEER_PORT_OFFSET: u16 = 90;

/// A node of the development cluster: its directory and configuration.
#[derive(Clone, Debug)]
struct DevNode {
    dir: PathBuf,
    config: Config,
    /// The configuration sections whose listeners are disabled because another process has their
    /// port.
    closed: Vec<&'static str>,
    /// The address at which clients reach the node.
    host: IpAddr,
    /// The CA and credentials, if the cluster is secure.
    login: Option<DevLogin>,
}

impl DevNode {
    fn config_file(&self) -> PathBuf {
        self.dir.join(CONFIG)
    }

    fn log_file(&self) -> PathBuf {
        self.dir.join("log")
    }

    fn id(&self) -> u64 {
        self.config.node.id
    }

    fn member(&self) -> Member {
        Member {
            node: self.id(),
            peer_addr: self.config.peer.listen.to_string(),
            http_addr: self.advertised(self.config.http.listen).to_string(),
            zk_addr: self.address_of("zk").map(|address| address.to_string()),
        }
    }

    /// Returns the address at which clients reach the listener `listen`.
    fn advertised(&self, listen: SocketAddr) -> SocketAddr {
        SocketAddr::new(self.host, listen.port())
    }

    /// Returns a client for polling this node. It does not retry.
    fn probe(&self) -> Result<Client, CliError> {
        // Use loopback, because the advertised address may route through another machine.
        let port = self.config.http.listen.port();
        let client = Client::new(vec![format!("{}://{LOCAL}:{port}", self.scheme())])?;

        let client = match &self.login {
            Some(login) => login.configure(client)?,
            None => {
                // The user may have required authentication during an earlier run.
                let file = self.config.node.data_dir.join(file_access::CREDENTIAL);
                client.with_owner(file_access::read(&file).ok().as_slice())
            }
        };
        Ok(client.with_timeout(PROBE_TIMEOUT).impatient())
    }

    fn scheme(&self) -> &'static str {
        if self.login.is_some() { "https" } else { "http" }
    }

    fn url(&self) -> String {
        format!("{}://{}", self.scheme(), self.advertised(self.config.http.listen))
    }

    /// Returns the advertised address of another registry's protocol, if its listener is enabled.
    fn address_of(&self, interface: &str) -> Option<SocketAddr> {
        let interfaces = self.config.interfaces();
        let found = interfaces.iter().find(|candidate| candidate.about.name == interface)?;
        found
            .listen
            .filter(|_| !self.closed.contains(&interface))
            .map(|listen| self.advertised(listen))
    }
}

/// The cluster's lifecycle signals.
#[derive(Clone, Debug, Default)]
struct Phase {
    /// Cancelled once all nodes have become ready.
    ready: CancellationToken,
    /// Cancelled to shut all nodes down.
    stop: CancellationToken,
}

pub(super) async fn execute(args: DevArgs, global: &GlobalArgs) -> Result<(), CliError> {
    let temporary = args.ephemeral.then(|| tempfile::Builder::new().prefix("roost-dev-").tempdir());
    let temporary = temporary.transpose().map_err(path_error("a temporary directory"))?;
    let dir = temporary.as_ref().map_or(args.dir.as_path(), tempfile::TempDir::path);

    let mut clusters = sites::prepare_all(dir, &args)?;
    for nodes in &mut clusters {
        ports::check(nodes)?;
    }

    // Look this up now, because the path is no longer known once a build replaces the file.
    let program = std::env::current_exe().map_err(path_error("the roost binary"))?;

    let phase = Phase::default();
    let mut supervisors = JoinSet::new();
    for nodes in &clusters {
        for node in nodes {
            let supervisor = supervise(program.clone(), node.clone(), nodes.clone(), phase.clone());
            supervisors.spawn(boxed(supervisor));
        }
    }

    let result = tokio::select! {
        result = bring_up(&clusters, args.strict, &phase, global) => result,
        () = interrupted() => Ok(()),
        _ = supervisors.join_next() => {
            Err(local("cannot start the cluster because a node keeps failing: see the node's log"))
        }
    };

    phase.stop.cancel();
    while supervisors.join_next().await.is_some() {}
    if let Some(temporary) = temporary {
        temporary.close().map_err(path_error("removing the temporary directory"))?;
    }
    result
}

/// Writes the configurations for a new cluster, or loads and validates those of the cluster in
/// `dir`.
fn prepare(dir: &Path, args: &DevArgs) -> Result<Vec<DevNode>, CliError> {
    let &DevArgs { nodes: count, secure: is_secure, host, .. } = args;
    fs::create_dir_all(dir).map_err(path_error(dir.display()))?;
    let dir = dir.canonicalize().map_err(path_error(dir.display()))?;
    let file = |number: u16| dir.join(number.to_string()).join(CONFIG);

    // An existing cluster keeps its secret and its ports.
    let first = file(1);
    let existing = first.exists().then(|| Config::load(&first)).transpose().map_err(local)?;
    let secret = existing
        .as_ref()
        .map_or_else(new_cluster_secret, |existing| existing.cluster.secret.clone());
    let existing_port = existing.as_ref().map(|existing| existing.http.listen.port());
    let base_port = args.base_port.or(existing_port).unwrap_or_else(|| ports::free_base(count));

    let has_tls = |existing: &Config| !existing.tls.certificate.as_os_str().is_empty();
    if existing.as_ref().is_some_and(|existing| has_tls(existing) != is_secure) {
        let (kind, how) = if is_secure { ("an open", "without") } else { ("a secure", "with") };
        let dir = dir.display();
        return Err(CliError::Usage(format!(
            "{dir} contains {kind} cluster: start it {how} --secure, or use another --dir"
        )));
    }

    let login = is_secure.then(|| secure::prepare(&dir, host)).transpose()?;

    // Only a new cluster needs the section that creates the administrator.
    let access = login.as_ref().filter(|_| existing.is_none()).map(DevLogin::access_section);
    let mut planned: Vec<Value> = (1..=count)
        .map(|number| plan_config(&dir, number, base_port, &secret, is_secure, access.as_ref()))
        .collect();

    if existing.is_none() {
        // An existing cluster keeps its behavior.
        for sections in &mut planned {
            sections["discovery"] = json!({ "serve_stale": true });
            sections["zk"]["publish_addresses"] = json!(false);
        }
    } else {
        let is_same = |(number, planned)| matches_plan(&file(number), planned);

        // A directory for node `count + 1` means that the existing cluster has more nodes.
        if !(1..).zip(&planned).all(is_same) || dir.join((count + 1).to_string()).exists() {
            return Err(CliError::Usage(format!(
                "{} contains a cluster with a different number of nodes or different ports: \
                     pass the same --nodes and --base-port as before, or use another --dir",
                dir.display()
            )));
        }
    }

    let prepare = |(number, planned): (u16, Value)| {
        let dir = dir.join(number.to_string());
        // Earlier versions left the log and the data world-readable.
        if let Some(err) = existing.as_ref().and_then(|_| file_access::restrict(&dir).err()) {
            let dir = dir.display();
            eprintln!(
                "roost: cannot restrict {dir} to its owner, so other users may read it: {err}"
            );
        }

        let file = dir.join(CONFIG);
        add_missing_sections(&file, &planned).map_err(path_error(file.display()))?;
        let mut config = Config::load(&file).map_err(local)?;
        if host.is_some() {
            config.listen_everywhere();
        }
        let host = host.unwrap_or(LOCAL);
        Ok(DevNode { dir, config, closed: Vec::new(), host, login: login.clone() })
    };

    (1..).zip(planned).map(prepare).collect()
}

/// Builds the configuration of node `number`.
fn plan_config(
    dir: &Path,
    number: u16,
    base_port: u16,
    secret: &str,
    is_secure: bool,
    access: Option<&Value>,
) -> Value {
    let listen = |port: u16, has_tls: bool| {
        let mut section = json!({ "listen": format!("127.0.0.1:{}", port + number - 1) });
        if is_secure && has_tls {
            section["tls"] = json!("required");
        }
        section
    };

    let mut sections = json!({
        "node": { "id": number, "data_dir": dir.join(number.to_string()).join("data") },
        "http": listen(base_port, true),
        "peer": listen(base_port + PEER_PORT_OFFSET, true),
        // Only probe local processes.
        "probe": { "networks": ["127.0.0.0/8"] },
        "cluster": { "secret": secret },
    });

    for about in INTERFACES {
        sections[about.name] = listen(base_port + about.dev_offset, about.has_tls);
    }

    if is_secure {
        sections["tls"] = secure::tls_section(dir);
    }
    if let Some(access) = access {
        sections["access"] = access.clone();
    }
    sections
}

/// Generates the secret with which the nodes of a new cluster authenticate each other.
pub(super) fn new_cluster_secret() -> String {
    format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>())
}

/// Returns whether `file` configures the `planned` node. Only compares the settings that identify a
/// node, so the user may edit the rest.
fn matches_plan(file: &Path, planned: &Value) -> bool {
    // Ignore the peer port, which was different in earlier versions.
    let identity = |Config { node, http, cluster, .. }: Config| {
        (node.id, node.data_dir, http.listen, cluster.secret)
    };
    let planned = toml::to_string(planned).ok().and_then(|text| Config::parse(&text).ok());
    planned.is_some() && planned.map(identity) == Config::load(file).ok().map(identity)
}

/// Appends the sections that a configuration file lacks, for example because an earlier version
/// wrote it. Preserves the user's edits.
fn add_missing_sections(file: &Path, planned: &Value) -> std::io::Result<()> {
    let mut text = if file.exists() { roost_net::text::read(file)? } else { String::new() };
    let existing: HashMap<String, IgnoredAny> =
        toml::from_str(&text).map_err(std::io::Error::other)?;
    let mut missing = planned.as_object().cloned().unwrap_or_default();
    missing.retain(|section, _| !existing.contains_key(section));
    if missing.is_empty() {
        return Ok(());
    }

    if !text.is_empty() {
        text.push('\n');
    }
    text += &toml::to_string(&missing).map_err(std::io::Error::other)?;
    fs::create_dir_all(file.parent().unwrap_or(file))?;
    // The file contains the cluster secret, so keep it private.
    file_access::write(file, text.trim_end())
}

/// Initializes each cluster if it is new, waits until every node is ready, and prints the summary.
/// After that it never returns.
async fn bring_up(
    clusters: &[Vec<DevNode>],
    is_strict: bool,
    phase: &Phase,
    global: &GlobalArgs,
) -> Result<(), CliError> {
    let started = Instant::now();
    let mode = if is_strict { ClusterMode::Strict } else { ClusterMode::Protective };
    let ready = async {
        for nodes in clusters {
            initialize(nodes, mode).await?;
            for node in nodes {
                let probe = node.probe()?;
                while probe.ready().await.is_err() && !is_removed(node, nodes).await {
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
        Ok::<(), CliError>(())
    };

    match timeout(READY_TIMEOUT, ready).await {
        Ok(result) => result?,
        Err(_) => {
            let logs: Vec<_> = clusters
                .iter()
                .flatten()
                .map(|node| node.log_file().display().to_string())
                .collect();
            let secs = READY_TIMEOUT.as_secs();
            return Err(local(format!(
                "the cluster is not ready after {secs} s: see {}",
                logs.join(", ")
            )));
        }
    }

    // Cancelling this token tells the supervisors that the cluster is ready.
    phase.ready.cancel();
    for nodes in clusters {
        update_addresses(nodes).await?;
        if is_strict {
            require_strict(nodes).await?;
        }
    }

    if let [nodes] = clusters {
        let (value, text) = summary(nodes, started.elapsed());
        super::Output { json: global.json }.result(&value, || text)?;
    } else {
        sites::link_all(clusters).await?;
        let summaries = clusters.iter().map(|nodes| summary(nodes, started.elapsed()).0);
        sites::announce(clusters, summaries.collect(), global)?;
    }
    std::future::pending().await
}

/// Fails if `nodes` are an existing cluster in protective mode. Starting it anyway would give the
/// user the opposite of what they asked for.
async fn require_strict(nodes: &[DevNode]) -> Result<(), CliError> {
    let first = nodes[0].probe()?.with_timeout(READY_TIMEOUT);
    if first.mode().await?.mode.is_strict() {
        return Ok(());
    }

    let dir = nodes[0].dir.parent().unwrap_or(&nodes[0].dir).display();
    Err(CliError::Usage(format!(
        "{dir} contains a cluster in protective mode: start it without --strict and run `roost \
         mode strict`, or use another --dir"
    )))
}

/// Forms a cluster in `mode` from `nodes`, unless they already are one.
async fn initialize(nodes: &[DevNode], mode: ClusterMode) -> Result<(), CliError> {
    let members: Vec<Member> = nodes.iter().map(DevNode::member).collect();
    let first = nodes[0].probe()?;
    let is_new = loop {
        match first.cluster().await {
            // An interrupted init leaves a cluster id without members. Repeating the init completes
            // it.
            Ok(cluster) => break cluster.cluster_id.is_none() || cluster.members.is_empty(),
            Err(error) if error.is("not_initialized") => break true,
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    };
    if !is_new {
        return Ok(());
    }

    // Wait until all nodes are listening, because the init fails for good if one of them is
    // unreachable.
    for node in nodes {
        let probe = node.probe()?;
        while matches!(probe.digest().await, Err(roost_client::client::Error::Unreachable(_))) {
            sleep(POLL_INTERVAL).await;
        }
    }

    first.with_timeout(READY_TIMEOUT).init_cluster_with_mode(&members, mode).await?;
    Ok(())
}

/// Updates the members' client addresses if the listeners or `--host` differ from the previous run.
async fn update_addresses(nodes: &[DevNode]) -> Result<(), CliError> {
    let first = nodes[0].probe()?.with_timeout(READY_TIMEOUT);
    let known = first.cluster().await?.members;

    for node in nodes {
        let Member { node, http_addr, zk_addr, .. } = node.member();
        let has_changed =
            |known: &Member| (&known.http_addr, &known.zk_addr) != (&http_addr, &zk_addr);
        if known.iter().any(|known| known.member.node == node && has_changed(&known.member)) {
            let http_addr = Some(http_addr);
            let zk_addr = Some(zk_addr.unwrap_or_default());
            first
                .set_addresses(&NewAddresses { node, peer_addr: None, http_addr, zk_addr })
                .await?;
        }
    }
    Ok(())
}

/// Describes the cluster's endpoints and some commands to try, as JSON and as text.
fn summary(nodes: &[DevNode], elapsed: Duration) -> (Value, String) {
    let endpoints: Vec<String> = nodes.iter().map(DevNode::url).collect();
    let login = nodes.iter().find_map(|node| node.login.as_ref());
    let interfaces: Vec<(&ProtocolInfo, String)> = INTERFACES
        .iter()
        .map(|about| {
            let open = nodes.iter().filter_map(|node| node.address_of(about.name));
            (*about, (about.addresses)(nodes[0].scheme(), &open.collect::<Vec<_>>()))
        })
        .collect();

    let mut value = json!({ "endpoints": endpoints, "ready_ms": elapsed.as_millis() as u64 });
    for (about, addresses) in &interfaces {
        value[about.name] = addresses.as_str().into();
    }

    let mut exports = String::new();
    if let Some(DevLogin { ca, auth }) = login {
        let ca = ca.display().to_string();
        let quoted = shlex::try_quote(&ca).map_or_else(|_| ca.clone(), |text| text.into_owned());
        exports = format!("  export ROOST_CA={quoted}\n  export ROOST_AUTH={auth}\n");
        value["ca"] = ca.into();
        value["auth"] = auth.as_str().into();
    }

    let text = {
        let mut text =
            format!("{} nodes are ready after {} ms\n", nodes.len(), elapsed.as_millis());
        for (node, endpoint) in nodes.iter().zip(&endpoints) {
            text +=
                &format!("  node {}  {endpoint}  log {}\n", node.id(), node.log_file().display());
        }
        text += &format!("Web console: {}/\n", endpoints[0]);
        let endpoints = endpoints.join(",");
        text += &format!(
            "Try, in another terminal:\n  export ROOST_ENDPOINTS={endpoints}\n{exports}  roost status\n  \
             roost watch orders &\n  \
             roost run --service orders --addr 127.0.0.1:9001 -- sleep 60\n"
        );
        for (about, addresses) in interfaces.iter().filter(|(_, addresses)| !addresses.is_empty()) {
            text += &format!("{} {addresses}\n", about.invitation);
        }
        text + "Press Ctrl-C to stop the cluster.\n"
    };

    super::warn_if_unoptimized();
    (value, text)
}

/// Returns whether the other nodes form a cluster that no longer includes `node`.
async fn is_removed(node: &DevNode, nodes: &[DevNode]) -> bool {
    for other in nodes.iter().filter(|other| other.id() != node.id()) {
        let Ok(probe) = other.probe() else { continue };
        if let Ok(cluster) = probe.cluster().await
            && cluster.leader.is_some()
        {
            return !cluster.members.iter().any(|status| status.member.node == node.id());
        }
    }
    false
}

/// Restarts `node` whenever it exits, until shutdown. A node that was removed from the cluster
/// stays stopped.
///
/// Only returns early if the node keeps crashing before the cluster has become ready.
async fn supervise(program: PathBuf, node: DevNode, nodes: Vec<DevNode>, phase: Phase) {
    let id = node.id();
    let mut crashes = 0;
    while !phase.stop.is_cancelled() {
        let started = Instant::now();
        let reason = match spawn_node(&program, &node) {
            Err(err) => format!("failed to start: {err}"),
            Ok((mut child, stdin)) => {
                let _pid_file = child.id().map(|pid| PidFile::create(&node.dir, pid));
                let status = tokio::select! {
                    status = child.wait() => status,
                    () = phase.stop.cancelled() => return stop_node(child, stdin, id).await,
                };
                status.map_or_else(|err| err.to_string(), |status| format!("exited ({status})"))
            }
        };

        if !phase.stop.is_cancelled() && is_removed(&node, &nodes).await {
            eprintln!("roost: node {id} was removed from the cluster and will not be restarted");

            // Wait for the shutdown, because an early return would be taken for a failed start.
            return phase.stop.cancelled().await;
        }

        // Count consecutive crashes. A node that had been running stably starts a new count.
        crashes = if started.elapsed() > STABLE_UPTIME { 1 } else { crashes + 1 };
        let log = node.log_file().display().to_string();
        if crashes >= STARTUP_CRASHES_MAX && !phase.ready.is_cancelled() {
            eprintln!("roost: node {id} {reason}, {crashes} times in a row: see {log}");
            return;
        }

        let wait = jittered(crashes);
        let ms = wait.as_millis();
        eprintln!("roost: node {id} {reason}; restarting it in {ms} ms, see {log}");
        tokio::select! {
            () = sleep(wait) => {}
            () = phase.stop.cancelled() => {}
        }
    }
}

fn spawn_node(program: &Path, node: &DevNode) -> std::io::Result<(Child, ChildStdin)> {
    let log: File = OpenOptions::new().create(true).append(true).open(node.log_file())?;
    let mut child = Command::new(program)
        .arg("serve")
        .arg("--config")
        .arg(node.config_file())
        .arg("--stop-on-stdin-eof")
        .args(node.closed.iter().map(|section| format!("--closed={section}")))
        .args(node.config.http.listen.ip().is_unspecified().then_some("--everywhere"))
        .stdin(Stdio::piped())
        .stdout(log.try_clone()?)
        .stderr(log)
        // Keep the terminal's Ctrl-C away from the nodes. This process stops them in an orderly
        // way.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;

    // Take stdin, because waiting for the child would otherwise close it and stop the node.
    let stdin = child.stdin.take().ok_or_else(|| std::io::Error::other("no stdin"))?;
    Ok((child, stdin))
}

/// Asks a node to exit by closing its stdin, and kills it if it does not.
async fn stop_node(mut child: Child, stdin: ChildStdin, id: u64) {
    drop(stdin);
    if timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
        eprintln!(
            "roost: node {id} did not stop within {} s and was killed",
            STOP_TIMEOUT.as_secs()
        );
        // An error means that it has just exited.
        let _ = child.kill().await;
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::{Config, DevArgs, fs, prepare};

    /// Returns the arguments for `nodes` nodes whose ports start at `base_port`.
    pub(in super::super) fn args(nodes: u16, base_port: u16) -> DevArgs {
        let base_port = Some(base_port);
        DevArgs {
            ephemeral: false,
            nodes,
            sites: 1,
            base_port,
            host: None,
            secure: false,
            strict: false,
            dir: "".into(),
        }
    }

    #[test]
    fn a_directory_keeps_its_secret_and_rejects_a_different_layout() {
        let dir = tempfile::tempdir().unwrap();
        let nodes = prepare(dir.path(), &args(3, 8081)).unwrap();
        let config = Config::load(&nodes[2].config_file()).unwrap();
        assert_eq!(
            (config.node.id, config.http.listen.port(), config.peer.listen.port()),
            (3, 8083, 8173)
        );
        assert_eq!(config.cluster.secret.len(), 64);

        let written = fs::read_to_string(nodes[1].config_file()).unwrap();
        let again = prepare(dir.path(), &args(3, 8081)).unwrap();
        assert_eq!(again[0].config.cluster.secret, config.cluster.secret);
        assert_eq!(fs::read_to_string(nodes[1].config_file()).unwrap(), written);

        // Simulate a user-edited file from a version without the other registries' protocols.
        let mut older: toml::Table = toml::from_str(&written).unwrap();
        older.retain(|section, _| ["node", "http", "peer", "cluster"].contains(&section));
        let changed = toml::to_string(&older).unwrap() + "[znodes]\ncheck_interval_ms = 500";
        fs::write(nodes[1].config_file(), &changed).unwrap();
        let again = prepare(dir.path(), &args(3, 8081)).unwrap();
        assert_eq!(again[1].member(), nodes[1].member());
        assert_eq!(again[1].address_of("consul"), nodes[1].address_of("consul"));
        assert_eq!(again[1].config.probe.networks, nodes[1].config.probe.networks);
        assert!(fs::read_to_string(again[1].config_file()).unwrap().starts_with(&changed));

        for (count, base_port) in [(2, 8081), (4, 8081), (3, 9081)] {
            let failure = prepare(dir.path(), &args(count, base_port)).unwrap_err();
            assert_eq!(failure.exit_code(), 2, "{count} {base_port}");
        }
    }

    #[test]
    fn a_configuration_file_can_be_in_utf16() {
        let text = "\u{feff}[node]\r\nid = 7\r\ndata_dir = \"d\"\r\n\
                    [http]\r\nlisten = \"127.0.0.1:8081\"\r\n\
                    [peer]\r\nlisten = \"127.0.0.1:7081\"\r\n\
                    [cluster]\r\nsecret = \"0123456789abcdef\"\r\n";
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();

        assert_eq!(Config::load(file.path()).unwrap().node.id, 7);
        super::add_missing_sections(file.path(), &serde_json::json!({"node": {}})).unwrap();
    }
}
