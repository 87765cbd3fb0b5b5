//! Processes, ports and clusters for the tests.
//!
//! Nothing outlives a test: each process is killed by its PID when its [`Process`] is dropped.

use std::fs::{self, File, OpenOptions};
use std::net::TcpListener;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use roost::client::model::{DigestAnswer, OpenedSession};
use roost::client::{Client, Error};
use roost::types::FEATURE_LEVEL_MAX;
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

/// How long a test waits for anything that must eventually happen, before it fails.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a session that has to stay alive at first, and whose expiry a test then waits
/// for. Its client can be more than 5 s late with a heartbeat.
pub(crate) const EXPIRING_SESSION_MS: u64 = 8_000;
/// How long a node may be silent in a [stable](Cluster::start_stable) cluster before it counts as
/// down.
const STABLE_LEASE_MS: u64 = 15_000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const SECRET: &str = "a secret of the tests";

/// The path of the binary under test.
pub(crate) const ROOST: &str = env!("CARGO_BIN_EXE_roost");

/// A command for `roost run` that keeps running until its parent exits, for whatever reason.
pub(crate) const UNTIL_PARENT_EXITS: [&str; 3] = if cfg!(target_os = "linux") {
    ["sh", "-c", "exec tail --pid=$PPID -f /dev/null"]
} else {
    ["sh", "-c", "while kill -0 $PPID; do sleep 1; done"]
};

/// Reads a page in `docs/`, such as `guides/SDK`. Embedding it would recompile the tests after
/// every edit.
pub(crate) fn manual_page(name: &str) -> String {
    fs::read_to_string(format!("{}/docs/{name}.md", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// Polls `probe` until it returns a value. Panics with `what` on timeout.
pub(crate) async fn eventually<T>(what: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(value) = probe().await {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting for: {what}");
        // Poll again shortly. The loop ends as soon as the condition holds.
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs `request` in a new session that nobody renews, and returns that session.
///
/// It starts over only if the machine is so slow that the session has rightly expired first.
pub(crate) async fn in_silent_session<T>(
    client: &Client,
    timeout_ms: u64,
    request: impl AsyncFn(Client) -> Result<T, Error>,
) -> OpenedSession {
    eventually("a session lives long enough for one request", async || {
        let deadline = Instant::now() + Duration::from_millis(timeout_ms);
        let session = client.open_session(timeout_ms).await.unwrap();

        match request(client.with_session(&session.token)).await {
            Ok(_) => Some(session),
            Err(error) if error.is("session_expired") && Instant::now() >= deadline => None,
            Err(error) => panic!("{error}"),
        }
    })
    .await
}

/// Parses the environment variable `name` as a number, or returns `default` if it is not set.
pub(crate) fn from_env(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Returns the number of client threads of each node. Many threads expose races that a small
/// machine's default of two would hide.
pub(crate) fn client_threads() -> u64 {
    from_env("ROOST_THREADS", 16)
}

/// Returns the seed for a test, which is `ROOST_SEED` or else 1, and prints it.
pub(crate) fn seed() -> u64 {
    let seed = from_env("ROOST_SEED", 1);
    println!("ROOST_SEED={seed}");
    seed
}

/// A block of ports that no other test uses, in this process or any other.
///
/// The ports lie below the system's ephemeral range, so an outgoing connection cannot take one
/// while its node is down.
pub(crate) struct Ports {
    base: u16,
    _lock: TcpListener,
}

impl Ports {
    const BLOCK: u16 = 100;
    const FIRST: u16 = 12_000;
    /// Nacos clients also use the port that is this much higher than the configured one, so each
    /// group of blocks is followed by a gap of the same size.
    const GROUP: u16 = 1_000;
    const GROUPS: u16 = 8;

    pub(crate) fn reserve() -> Ports {
        for _ in 0..1_000 {
            let group = Ports::FIRST + 2 * Ports::GROUP * rand::random_range(0..Ports::GROUPS);
            let base = group + Ports::BLOCK * rand::random_range(0..Ports::GROUP / Ports::BLOCK);

            // Binding the first port of a block locks the block.
            let Ok(lock) = TcpListener::bind(("127.0.0.1", base)) else { continue };
            let is_free = |offset| TcpListener::bind(("127.0.0.1", base + offset)).is_ok();
            if (1..Ports::BLOCK).all(is_free) {
                return Ports { base, _lock: lock };
            }
        }
        panic!("no free ports");
    }

    /// Returns one of the block's 99 usable ports.
    pub(crate) fn get(&self, index: u16) -> u16 {
        assert!(index + 1 < Ports::BLOCK);
        self.base + 1 + index
    }
}

/// A child process that logs to a file and is killed when it is dropped.
pub(crate) struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts `roost` with `args`.
    pub(crate) fn roost(args: &[&str], endpoints: &str, log: &Path) -> Process {
        let mut command = Command::new(ROOST);
        command.args(args).env("ROOST_ENDPOINTS", endpoints);
        Process::spawn(command, log)
    }

    pub(crate) fn spawn(mut command: Command, log: &Path) -> Process {
        let file = OpenOptions::new().create(true).append(true).open(log).unwrap();
        let output = file.try_clone().unwrap();
        command.stdin(Stdio::null()).stdout(output).stderr(file).env_remove("RUST_LOG");
        if !command.get_envs().any(|(name, _)| name == "ROOST_THREADS") {
            command.env("ROOST_THREADS", client_threads().to_string());
        }
        Process { child: command.spawn().unwrap(), log: log.to_owned() }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        send(self.pid(), signal);
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill9(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Returns the exit status if the process has exited.
    pub(crate) fn try_wait(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// Waits for the process to exit on its own.
    pub(crate) async fn wait_for_exit(&mut self) -> ExitStatus {
        let what = format!("the end of process {}", self.pid());
        eventually(&what, async || self.try_wait()).await
    }

    pub(crate) fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Waits until the output contains `text`. Panics if the process exits first.
    pub(crate) async fn wait_for_output(&mut self, text: &str) {
        eventually(&format!("{text:?} in {}", self.log.display()), async || {
            let is_found = self.output().contains(text);
            assert!(is_found || self.try_wait().is_none(), "the process exited: {}", self.output());
            is_found.then_some(())
        })
        .await;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();

        if std::thread::panicking() {
            let output = fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<&str> = output.lines().collect();
            let tail = &lines[lines.len().saturating_sub(30)..];
            eprintln!("--- the end of {}:\n{}", self.log.display(), tail.join("\n"));
        }
    }
}

/// Sends a signal to a process that belongs to this test.
pub(crate) fn send(pid: u32, signal: Signal) {
    kill(Pid::from_raw(i32::try_from(pid).unwrap()), signal).unwrap();
}

/// Returns whether a process is running. A zombie does not count.
pub(crate) fn is_running(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The state follows the process name, which is in parentheses.
    stat.rsplit(") ").next().is_some_and(|rest| !rest.is_empty() && !rest.starts_with(['Z', 'X']))
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl CommandOutput {
    /// Asserts that the command exited with `code`, printed nothing to stdout, and printed a single
    /// error line that contains all `texts`.
    #[track_caller]
    pub(crate) fn assert_one_line_error(&self, code: i32, texts: &[&str]) {
        let lines = self.err.lines().count();
        assert!(self.code == code && lines == 1 && self.out.is_empty(), "{self:?}");
        assert!(self.err.starts_with("roost: ") || self.err.starts_with('{'), "{self:?}");
        for text in texts {
            assert!(self.err.contains(text), "{text:?} is missing: {self:?}");
        }
    }
}

/// Runs `roost` with `args` to completion.
pub(crate) async fn roost(endpoints: &str, args: &[&str]) -> CommandOutput {
    roost_with(endpoints, &[], args).await
}

/// Like `roost`, with additional environment variables.
pub(crate) async fn roost_with(
    endpoints: &str,
    env: &[(&str, &str)],
    args: &[&str],
) -> CommandOutput {
    let mut command = tokio::process::Command::new(ROOST);
    command.args(args).env("ROOST_ENDPOINTS", endpoints).env_remove("RUST_LOG");
    command.envs(env.iter().copied());
    command.stdin(Stdio::null()).kill_on_drop(true);

    let output = tokio::time::timeout(WAIT_TIMEOUT, command.output());
    let output = output.await.unwrap_or_else(|_| panic!("{args:?} did not exit")).unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    CommandOutput {
        code: output.status.code().unwrap(),
        out: text(output.stdout),
        err: text(output.stderr),
    }
}

/// Runs `roost` command lines. Words are separated by spaces, and a word in single quotes can
/// contain spaces.
pub(crate) struct Shell {
    pub(crate) endpoints: String,
}

impl Shell {
    pub(crate) async fn run(&self, line: &str) -> CommandOutput {
        let words = shlex::split(line).expect("quotes are balanced");
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        roost(&self.endpoints, &words).await
    }

    /// Runs a command that must succeed, and returns its stdout.
    pub(crate) async fn ok(&self, line: &str) -> String {
        let output = self.run(line).await;

        // Tests grant permissions before they create what the grants are for.
        let is_quiet = output.err.lines().all(|warning| warning.contains("\" matches no "));
        assert!(output.code == 0 && is_quiet, "{line}: {output:?}");
        output.out
    }

    /// Runs a command that must succeed with `--json`, and parses the single line that it prints.
    pub(crate) async fn json(&self, line: &str) -> Value {
        let out = self.ok(&format!("--json {line}")).await;
        assert_eq!(out.lines().count(), 1, "{line}: {out}");
        serde_json::from_str(&out).unwrap()
    }

    /// Runs a command that must fail with exit status `code` and a single error line that contains
    /// all `texts`.
    pub(crate) async fn fails(&self, code: i32, line: &str, texts: &[&str]) {
        let output = self.run(line).await;
        println!("{line}");
        output.assert_one_line_error(code, texts);
    }
}

/// A node's configuration, and its process while it is running.
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) dir: PathBuf,
    pub(crate) http: u16,
    pub(crate) peer: u16,
    pub(crate) secret: String,
    /// Additional keys for the `[node]` section.
    pub(crate) node_keys: String,
    /// Additional keys for the `[http]` section.
    pub(crate) http_keys: String,
    /// Additional keys for the `[peer]` section.
    pub(crate) peer_keys: String,
    /// Replaces the default of `raft.election_ms_max`.
    pub(crate) lease_ms: Option<u64>,
    /// Additional configuration sections.
    pub(crate) more: String,
    /// The hard limit on open files, if any. The soft limit is set to half of it.
    pub(crate) open_files: Option<u64>,
    /// The limit on the process's data segment, in bytes, if any.
    pub(crate) memory: Option<u64>,
    /// The directory of the cgroup in which the process runs, if any.
    pub(crate) cgroup: Option<PathBuf>,
    pub(crate) process: Option<Process>,
}

impl Node {
    /// Configures a node with a directory under `dir` and two of `ports`, without starting it.
    pub(crate) fn new(id: u64, dir: &Path, ports: &Ports) -> Node {
        let index = u16::try_from(id).unwrap() * 2 - 2;
        Node {
            id,
            dir: dir.join(id.to_string()),
            http: ports.get(index),
            peer: ports.get(index + 1),
            secret: SECRET.into(),
            node_keys: String::new(),
            http_keys: String::new(),
            peer_keys: String::new(),
            lease_ms: None,
            more: String::new(),
            open_files: None,
            memory: None,
            cgroup: None,
            process: None,
        }
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub(crate) fn config(&self) -> String {
        let Node { id, http, peer, secret, node_keys, http_keys, peer_keys, more, .. } = self;
        let data_dir = self.data_dir();
        // A node with automatic membership has no id in its configuration.
        let id = if *id == 0 { String::new() } else { format!("id = {id}\n") };
        let raft = self.lease_ms.map(|lease_ms| format!("[raft]\nelection_ms_max = {lease_ms}\n"));
        let more = raft.unwrap_or_default() + more;
        format!(
            "[node]\n{id}data_dir = {data_dir:?}\n{node_keys}\
             [http]\nlisten = \"127.0.0.1:{http}\"\n{http_keys}\
             [peer]\nlisten = \"127.0.0.1:{peer}\"\n{peer_keys}[cluster]\nsecret = {secret:?}\n{more}"
        )
    }

    /// Writes `text` as the node's configuration file and returns its path.
    pub(crate) fn write_config(&self, text: &str) -> String {
        fs::create_dir_all(&self.dir).unwrap();
        let file = self.dir.join("node.toml");
        fs::write(&file, text).unwrap();
        file.display().to_string()
    }

    /// Starts the node without waiting for it.
    pub(crate) fn spawn(&mut self) {
        let config = self.write_config(&self.config());
        let args = ["serve", "--config", &config];
        let log = self.dir.join("log");

        let mut limits = Vec::new();
        if let Some(limit) = self.open_files {
            limits.extend([format!("ulimit -Sn {}", limit / 2), format!("ulimit -Hn {limit}")]);
        }
        if let Some(limit) = self.memory {
            limits.push(format!("ulimit -d {}", limit >> 10));
        }
        if let Some(dir) = &self.cgroup {
            limits.push(format!("echo $$ > '{}/cgroup.procs'", dir.display()));
        }

        self.process = Some(if limits.is_empty() {
            Process::roost(&args, "", &log)
        } else {
            let mut shell = Command::new("sh");
            let limits = limits.iter().map(|limit| format!("{limit} && "));
            let limited = limits.collect::<String>() + "exec \"$0\" \"$@\"";
            // Thread stacks count toward the memory limit, so do not let the machine decide how
            // many there are.
            shell.args(["-c", &limited, ROOST]).args(args).arg("--threads=2");
            Process::spawn(shell, &log)
        });
    }

    /// Runs the node with `config` to completion, for tests that expect it not to start.
    pub(crate) async fn run_expecting_failure(&self, config: &str) -> CommandOutput {
        let config = self.write_config(config);
        roost("", &["serve", "--config", &config]).await
    }

    pub(crate) fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the node is running")
    }

    pub(crate) fn kill9(&mut self) {
        self.process().kill9();
        self.process = None;
    }

    /// Stops the node gracefully with SIGTERM, and asserts that it exits successfully.
    pub(crate) async fn stop(&mut self) {
        self.process().signal(Signal::SIGTERM);
        let status = self.process().wait_for_exit().await;
        assert!(status.success(), "{status}: {}", self.process().output());
        self.process = None;
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.http)
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.endpoint())
    }

    pub(crate) fn client(&self) -> Client {
        Client::new(vec![self.endpoint()]).unwrap()
    }

    /// Waits until the node responds to requests.
    pub(crate) async fn wait_until_up(&mut self) {
        let probe = self.client().impatient();
        eventually("the node responds", async || {
            let ended = self.process().try_wait();
            assert!(ended.is_none(), "node {} exited: {ended:?}", self.id);
            probe.digest().await.ok()
        })
        .await;
    }

    /// Waits until the node is ready to serve clients.
    pub(crate) async fn wait_until_ready(&mut self) {
        let probe = self.client().impatient();
        eventually("the node is ready", async || {
            let ended = self.process().try_wait();
            assert!(ended.is_none(), "node {} exited: {ended:?}", self.id);
            probe.ready().await.ok()
        })
        .await;
    }
}

/// A cluster of processes on the local machine.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) dir: TempDir,
    pub(crate) ports: Ports,
}

impl Cluster {
    /// Starts a new cluster of `count` voters, and waits until all are ready.
    pub(crate) async fn start(count: u64) -> Cluster {
        Cluster::start_with_ids(1..=count).await
    }

    /// Like `start`, for a test in which no node is cut off or paused. The nodes wait so long for
    /// each other that a busy machine causes no election.
    pub(crate) async fn start_stable(count: u64) -> Cluster {
        Cluster::start_with(1..=count, |node, _| node.lease_ms = Some(STABLE_LEASE_MS)).await
    }

    /// Starts a new cluster of voters with the given `ids`.
    pub(crate) async fn start_with_ids(ids: RangeInclusive<u64>) -> Cluster {
        Cluster::start_with(ids, |_, _| {}).await
    }

    /// Like `start_with_ids`, but calls `change` on each node before it starts.
    pub(crate) async fn start_with(
        ids: RangeInclusive<u64>,
        change: impl Fn(&mut Node, &Ports),
    ) -> Cluster {
        let mut cluster = Cluster::configure(ids, change);
        cluster.bootstrap().await;

        // The leader raises the feature level on its own. Wait for that write, so that it cannot
        // land between two states that a test compares.
        eventually("the feature level is active", async || {
            let state = cluster.client_from(0).cluster().await.ok()?;
            (state.feature_level == FEATURE_LEVEL_MAX).then_some(())
        })
        .await;
        cluster
    }

    /// Configures the nodes with the given `ids` and calls `change` on each, without starting them.
    pub(crate) fn configure(
        ids: RangeInclusive<u64>,
        change: impl Fn(&mut Node, &Ports),
    ) -> Cluster {
        let dir = tempfile::tempdir().unwrap();
        let ports = Ports::reserve();
        let mut nodes: Vec<Node> = ids.map(|id| Node::new(id, dir.path(), &ports)).collect();
        for node in &mut nodes {
            change(node, &ports);
        }
        Cluster { nodes, dir, ports }
    }

    /// Starts the nodes, initializes a new cluster with them as voters, and waits until all are
    /// ready.
    pub(crate) async fn bootstrap(&mut self) {
        self.bootstrap_with(&[]).await;
    }

    /// Like `bootstrap`, but passes `flags` to `roost init`.
    pub(crate) async fn bootstrap_with(&mut self, flags: &[&str]) {
        for node in &mut self.nodes {
            node.spawn();
        }
        for node in &mut self.nodes {
            node.wait_until_up().await;
        }

        let members: Vec<String> = self
            .nodes
            .iter()
            .map(|node| format!("--member={}=127.0.0.1:{},{}", node.id, node.peer, node.endpoint()))
            .collect();
        let mut args = vec!["init"];
        args.extend(flags);
        args.extend(members.iter().map(String::as_str));
        let output = roost(&self.nodes[0].endpoint(), &args).await;
        assert_eq!(output.code, 0, "{output:?}");

        self.wait_until_all_ready().await;
    }

    pub(crate) async fn wait_until_all_ready(&mut self) {
        for node in &mut self.nodes {
            node.wait_until_ready().await;
        }
    }

    /// Returns all endpoints, starting with that of the node at index `first`.
    pub(crate) fn endpoints_from(&self, first: usize) -> Vec<String> {
        let count = self.nodes.len();
        (0..count).map(|index| self.nodes[(first + index) % count].endpoint()).collect()
    }

    /// Returns all endpoints in the format of the command line.
    pub(crate) fn endpoints(&self) -> String {
        self.endpoints_from(0).join(",")
    }

    /// Returns a client for all nodes that tries the node at index `first` first.
    pub(crate) fn client_from(&self, first: usize) -> Client {
        Client::new(self.endpoints_from(first)).unwrap()
    }

    /// Returns the index of the running node that reports itself as the leader.
    pub(crate) async fn leader(&self) -> usize {
        eventually("a leader", async || {
            for (index, node) in self.nodes.iter().enumerate() {
                if node.process.is_some()
                    && let Ok(cluster) = node.client().impatient().cluster().await
                    && cluster.leader == Some(node.id)
                {
                    return Some(index);
                }
            }
            None
        })
        .await
    }

    /// Waits until all nodes are at the same zxid, asserts that their digests are equal, and
    /// returns that state.
    pub(crate) async fn wait_for_agreement(&self) -> DigestAnswer {
        eventually("all nodes reach the same zxid", async || {
            let mut states = Vec::new();
            for node in &self.nodes {
                states.push(node.client().digest().await.ok()?);
            }

            let first = states[0].clone();
            if states.iter().any(|state| state.zxid != first.zxid) {
                return None;
            }

            let is_same = |state: &DigestAnswer| state.digest == first.digest;
            assert!(states.iter().all(is_same), "the nodes disagree: {states:?}");
            Some(first)
        })
        .await
    }
}

/// Creates an empty log file in `dir` for a process's output, and returns its path.
pub(crate) fn create_log(dir: &Path, name: &str) -> PathBuf {
    let path = dir.join(name);
    File::create(&path).unwrap();
    path
}
