//! Tests `roost run`, which keeps an unmodified process registered while it runs.

use std::fs;
use std::path::Path;

use nix::sys::signal::Signal;
use roost::client::Client;
use roost::client::model::Provider;
use tokio::signal::unix::SignalKind;

use crate::harness::{
    Cluster, EXPIRING_SESSION_MS, Process, create_log, eventually, is_running, roost, send,
};

/// A process that is not a child of the test. It is killed on drop.
struct OrphanProcess(u32);

impl Drop for OrphanProcess {
    fn drop(&mut self) {
        if is_running(self.0) {
            send(self.0, Signal::SIGKILL);
        }
    }
}

/// Starts `roost run` with a shell script, which writes its process id to `NAME.pid`.
fn run(cluster: &Cluster, name: &str, args: &[&str], script: &str) -> Process {
    let timeout_ms = EXPIRING_SESSION_MS.to_string();
    let args = [&["--timeout-ms", &timeout_ms], args].concat();
    run_with(cluster, name, &args, script)
}

fn run_with(cluster: &Cluster, name: &str, args: &[&str], script: &str) -> Process {
    let dir = cluster.dir.path();
    let script = format!("echo $$ > {0}.new; mv {0}.new {0}; {script}", pid_file(dir, name));
    let mut all = vec!["run", "--service", "web"];
    all.extend(args);
    all.extend(["--", "sh", "-c", &script]);
    Process::roost(&all, &cluster.endpoints(), &create_log(dir, &format!("{name}.log")))
}

fn pid_file(dir: &Path, name: &str) -> String {
    dir.join(format!("{name}.pid")).display().to_string()
}

async fn pid(cluster: &Cluster, name: &str) -> u32 {
    let file = pid_file(cluster.dir.path(), name);
    let text = eventually("the command", async || fs::read_to_string(&file).ok()).await;
    text.trim().parse().unwrap()
}

async fn provider(client: &Client, id: &str) -> Option<Provider> {
    let service = client.service("web").await.ok()?;
    service.providers.into_iter().find(|provider| provider.id == id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_is_registered_while_it_runs_and_its_exit_status_is_passed_on() {
    let cluster = Cluster::start_stable(3).await;
    let client = cluster.client_from(0);

    let log = create_log(cluster.dir.path(), "watch.log");
    let mut watch = Process::roost(&["watch", "/services/web"], &cluster.endpoints(), &log);

    // The instance is listed with the given address, metadata and weight.
    let args = ["--addr", "127.0.0.1:9001", "--meta", "zone=a", "--meta", "v=1=2", "--weight", "7"];
    let mut stopped = run(&cluster, "stopped", &args, "exec sleep 600");
    let found = eventually("the instance is registered", async || {
        provider(&client, "127.0.0.1:9001").await
    })
    .await;
    assert_eq!((found.host.as_str(), found.port, found.weight), ("127.0.0.1", 9001, 7));
    let metadata: Vec<_> = found.metadata.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    assert_eq!(metadata, [("v", "1=2"), ("zone", "a")]);
    let listed = roost(&cluster.endpoints(), &["service", "get", "web"]).await;
    assert!(listed.out.contains("127.0.0.1:9001") && listed.out.contains("zone=a"), "{listed:?}");

    watch.wait_for_output("+ /services/web/providers/127.0.0.1:9001 {").await;

    // SIGTERM is forwarded, and the command is deregistered as soon as it exits.
    let command = pid(&cluster, "stopped").await;
    stopped.signal(Signal::SIGTERM);
    assert_eq!(stopped.wait_for_exit().await.code(), Some(128 + 15));
    assert!(!is_running(command));
    assert!(
        provider(&client, "127.0.0.1:9001").await.is_none(),
        "the instance was deregistered on exit"
    );
    watch.wait_for_output("- /services/web/providers/127.0.0.1:9001\n").await;
    wait_for_no_sessions(&client).await;

    // The command decides how to handle a signal and which status to exit with.
    let trap = "trap 'exit 42' TERM; while kill -0 $PPID; do sleep 0.1; done";
    let args = ["--addr", "127.0.0.1:9002", "--json"];
    let mut trapping = run(&cluster, "trapping", &args, trap);
    trapping
        .wait_for_output(r#"{"event":"registered","id":"127.0.0.1:9002","service":"web"}"#)
        .await;
    eventually("the instance is registered", async || provider(&client, "127.0.0.1:9002").await)
        .await;
    trapping.signal(Signal::SIGTERM);
    assert_eq!(trapping.wait_for_exit().await.code(), Some(42));
    assert!(provider(&client, "127.0.0.1:9002").await.is_none());

    // If the tests run under `nohup`, a handler keeps the command from inheriting that.
    let _hangups = tokio::signal::unix::signal(SignalKind::hangup()).unwrap();

    // The signals that container runtimes and supervisors use also reach the command.
    let trap =
        "for s in HUP QUIT USR1 USR2 WINCH PWR; do trap \"echo got $s\" $s; done; trap 'exit 3' TERM
        while kill -0 $PPID; do sleep 0.1; done";
    let mut signalled = run(&cluster, "told", &["--addr", "127.0.0.1:9004"], trap);
    eventually("the instance is registered", async || provider(&client, "127.0.0.1:9004").await)
        .await;
    for (signal, name) in [
        (Signal::SIGHUP, "HUP"),
        (Signal::SIGQUIT, "QUIT"),
        (Signal::SIGUSR1, "USR1"),
        (Signal::SIGUSR2, "USR2"),
        (Signal::SIGWINCH, "WINCH"),
        #[cfg(target_os = "linux")]
        (Signal::SIGPWR, "PWR"),
    ] {
        signalled.signal(signal);
        signalled.wait_for_output(&format!("got {name}\n")).await;
    }
    signalled.signal(Signal::SIGTERM);
    assert_eq!(signalled.wait_for_exit().await.code(), Some(3));

    // Check the exit status of a command that exits by itself, and of one that cannot start.
    let mut short = run(&cluster, "short", &["--addr", "127.0.0.1:9003"], "exit 7");
    assert_eq!(short.wait_for_exit().await.code(), Some(7));
    let args = ["run", "--service", "web", "--addr", "h:1", "--", "/no/such/program"];
    let output = roost(&cluster.endpoints(), &args).await;
    output.assert_one_line_error(127, &["roost: ", "/no/such/program"]);
    let output = roost(&cluster.endpoints(), &[&["--json"], &args[..]].concat()).await;
    output.assert_one_line_error(127, &[r#"{"code":"local""#, "/no/such/program"]);
    assert!(provider(&client, "127.0.0.1:9003").await.is_none());
    wait_for_no_sessions(&client).await;
}

/// Waits until there are no sessions. A session whose opening was not confirmed in time lingers
/// until its timeout.
async fn wait_for_no_sessions(client: &Client) {
    let is_empty = async || client.sessions().await.unwrap().sessions.is_empty().then_some(());
    eventually("no session remains", is_empty).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_roost_run_expires_the_instance_and_killing_the_command_deregisters_it() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let mut wrapper = run(&cluster, "kept", &["--addr", "127.0.0.1:9001"], "exec sleep 600");
    let mut other = run(&cluster, "other", &["--addr", "127.0.0.1:9002"], "exec sleep 600");
    for id in ["127.0.0.1:9001", "127.0.0.1:9002"] {
        eventually("the instance is registered", async || provider(&client, id).await).await;
    }

    let command = OrphanProcess(pid(&cluster, "kept").await);
    wrapper.kill9();
    eventually("its session times out", async || {
        provider(&client, "127.0.0.1:9001").await.is_none().then_some(())
    })
    .await;
    assert!(is_running(command.0), "the command itself keeps running");
    assert!(
        provider(&client, "127.0.0.1:9002").await.is_some(),
        "the other instance is still registered"
    );

    send(pid(&cluster, "other").await, Signal::SIGKILL);
    assert_eq!(other.wait_for_exit().await.code(), Some(128 + 9));
    assert!(provider(&client, "127.0.0.1:9002").await.is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_keeps_running_through_a_registry_outage() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let mut wrapper = run(&cluster, "early", &["--addr", "127.0.0.1:9001"], "exec sleep 600");
    let before = eventually("it", async || provider(&client, "127.0.0.1:9001").await).await;

    cluster.nodes[0].kill9();
    wrapper.wait_for_output("cannot keep the command registered").await;

    // After the restart, remove the registration by hand, so that it has to register again.
    cluster.nodes[0].spawn();
    cluster.nodes[0].wait_until_ready().await;
    let session = before.session.clone().unwrap();
    let deregister = ["service", "deregister", "web", "127.0.0.1:9001", "--force"];
    assert_eq!(roost(&cluster.endpoints(), &deregister).await.code, 0);
    assert!(wrapper.try_wait().is_none());
    assert!(client.session(&session).await.is_ok(), "sessions survive a restart");

    wrapper.signal(Signal::SIGINT);
    wrapper.wait_for_exit().await;
    assert!(client.sessions().await.unwrap().sessions.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_command_takes_over_its_registration() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let dir = cluster.dir.path().join("state").display().to_string();
    // Nothing expires during this test, so the second run must neither wait for the first session
    // nor hit a conflict.
    let args = ["--addr", "127.0.0.1:9001", "--timeout-ms", "600000", "--state-dir", &dir];
    let mut first = run_with(&cluster, "first", &args, "exec sleep 600");
    first.wait_for_output("registered 127.0.0.1:9001").await;
    let before = provider(&client, "127.0.0.1:9001").await.unwrap();

    let _command = OrphanProcess(pid(&cluster, "first").await);
    first.kill9();
    let mut second = run_with(&cluster, "second", &args, "exec sleep 600");
    second.wait_for_output("registered 127.0.0.1:9001").await;
    assert!(!second.output().contains("failed"), "{}", second.output());
    let after = provider(&client, "127.0.0.1:9001").await.unwrap();
    assert!(after.session != before.session && after.czxid > before.czxid);

    second.signal(Signal::SIGTERM);
    second.wait_for_exit().await;
    assert!(provider(&client, "127.0.0.1:9001").await.is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exit_if_cannot_register_terminates_the_command() {
    let dir = tempfile::tempdir().unwrap();
    let script = "trap 'echo told to end; exit 0' TERM; while kill -0 $PPID; do sleep 0.1; done";
    let args = ["run", "--service", "web", "--addr", "127.0.0.1:9001"];
    // The shell has to set its trap before the limit is reached.
    let args = [&args[..], &["--exit-if-cannot-register", "8s", "--", "sh", "-c", script]].concat();

    // Nothing listens on port 1 of this loopback address.
    let mut wrapper =
        Process::roost(&args, "127.255.255.254:1", &create_log(dir.path(), "keeper.log"));
    assert_eq!(wrapper.wait_for_exit().await.code(), Some(1), "{}", wrapper.output());
    let expected =
        "terminated the command because it could not be registered within 8000 ms: unreachable";
    assert!(wrapper.output().contains(expected), "{}", wrapper.output());
    assert!(wrapper.output().contains("told to end"), "{}", wrapper.output());
}
