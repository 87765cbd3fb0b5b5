//! Tests `roost run --check` and `roost render`, which integrate applications that know nothing
//! about roost.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::Signal;
use roost::client::Client;
use roost::client::model::Registration;
use tokio::net::TcpListener;

use crate::harness::{Cluster, Process, Shell, create_log, eventually, roost};

async fn provider_count(client: &Client, service: &str) -> usize {
    client.service(service).await.map_or(0, |service| service.providers.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_without_a_check_is_registered_with_a_warning_if_its_port_is_closed() {
    let cluster = Cluster::start(1).await;
    let addr = format!("127.0.0.1:{}", cluster.ports.get(10));

    let args = ["run", "--service", "web", "--addr", &addr, "--", "sleep", "600"];
    let mut process =
        Process::roost(&args, &cluster.endpoints(), &create_log(cluster.dir.path(), "run"));

    process.wait_for_output("add --check tcp").await;
    assert_eq!(provider_count(&cluster.client_from(0), "web").await, 1);
    process.signal(Signal::SIGTERM);
    process.wait_for_exit().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_is_registered_only_while_its_check_passes() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let port = cluster.ports.get(10);
    let addr = format!("127.0.0.1:{port}");
    let in_namespace = client.in_namespace("red");

    let args = [
        "run",
        "--service",
        "web",
        "--namespace",
        "red",
        "--addr",
        &addr,
        "--check",
        "tcp",
        "--check-interval",
        "50ms",
        "--check-fail",
        "2/2",
        "--",
        "sleep",
        "600",
    ];

    let mut process =
        Process::roost(&args, &cluster.endpoints(), &create_log(cluster.dir.path(), "run"));
    process.wait_for_output("health check failed").await;
    assert_eq!(provider_count(&in_namespace, "web").await, 0, "nothing is listening yet");

    for round in 1..=2 {
        let listener = TcpListener::bind(&addr).await.unwrap();
        eventually("the instance is registered", async || {
            (provider_count(&in_namespace, "web").await == 1).then_some(())
        })
        .await;
        assert_eq!(
            provider_count(&client, "web").await,
            0,
            "the instance is visible only in its namespace"
        );
        drop(listener);
        eventually("its end", async || {
            (provider_count(&in_namespace, "web").await == 0).then_some(())
        })
        .await;
        assert!(process.try_wait().is_none(), "the command itself keeps running, round {round}");
    }

    process.signal(Signal::SIGTERM);
    assert_eq!(process.wait_for_exit().await.code(), Some(128 + 15));
    assert!(client.sessions().await.unwrap().sessions.is_empty());

    let invalid = roost(
        "",
        &["run", "--service", "a", "--addr", "a:1", "--check", "udp://a:1", "--", "true"],
    )
    .await;
    assert!(invalid.code == 2 && invalid.err.contains("tcp://host:port"), "{invalid:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_is_deregistered_before_it_gets_sigterm() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let dir = cluster.dir.path();
    let got_signal = dir.join("asked");
    let may_exit = dir.join("end");

    // The server records the signal but keeps running, as if it were finishing its requests.
    let server = format!(
        "trap 'touch {}' TERM; while [ ! -e {} ]; do sleep 0.05; done",
        got_signal.display(),
        may_exit.display()
    );
    let args = ["run", "--service", "web", "--addr", "a:1", "--", "sh", "-c", &server];
    let mut process = Process::roost(&args, &cluster.endpoints(), &create_log(dir, "run"));
    eventually("the instance is registered", async || {
        (provider_count(&client, "web").await == 1).then_some(())
    })
    .await;

    process.signal(Signal::SIGTERM);
    eventually("the signal is received", async || got_signal.exists().then_some(())).await;
    assert_eq!(provider_count(&client, "web").await, 0);
    assert!(process.try_wait().is_none());

    fs::write(may_exit, "").unwrap();
    assert_eq!(process.wait_for_exit().await.code(), Some(0));
}

/// A `roost render` of the service `web` that batches changes for an hour, and whose command blocks
/// until the test releases it.
pub(crate) struct HeldRender {
    _process: Process,
    output: PathBuf,
    release: PathBuf,
}

impl HeldRender {
    /// Starts rendering, and waits until the file lists the instance `id`.
    pub(crate) async fn start(cluster: &Cluster, id: &str) -> HeldRender {
        let dir = cluster.dir.path();
        let template = dir.join("web.j2");
        let output = dir.join("web.conf");
        let release = dir.join("release");
        fs::write(&template, "{% for p in service('web') %}{{ p.id }}{% endfor %}").unwrap();

        // The command does not block while the file lists an instance.
        let [template, file, gate] = [&template, &output, &release].map(|it| it.to_str().unwrap());
        let exec = format!(
            "until [ -s {file} ] || [ -e {gate} ]; do kill -0 $PPID || exit; sleep 0.05; done"
        );
        let args = ["render", template, "-o", file, "--wait-min", "1h", "--exec", &exec];
        let process = Process::roost(&args, &cluster.endpoints(), &create_log(dir, "render"));

        let render = HeldRender { _process: process, output, release };
        render.wait_for_file(id).await;
        render
    }

    pub(crate) async fn wait_for_file(&self, expected: &str) {
        let read = async || fs::read_to_string(&self.output).ok().filter(|text| text == expected);
        eventually(&format!("the file contains {expected:?}"), read).await;
    }

    pub(crate) fn release(&self) {
        fs::write(&self.release, "").unwrap();
    }
}

/// Waits until the drain of the instance `a` of `web` has `lagging` consumers, and returns how many
/// have been notified.
pub(crate) async fn wait_for_lagging(client: &Client, lagging: u64) -> u64 {
    eventually(&format!("{lagging} consumers are lagging"), async || {
        let progress = client.drain_progress("/services/web/providers/a", Duration::ZERO).await;
        let progress = progress.ok().filter(|progress| progress.unknown.is_empty())?;
        (progress.lagging == lagging).then_some(progress.notified)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn render_counts_as_notified_of_a_drain_only_when_its_command_has_finished() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let shell = Shell { endpoints: cluster.endpoints() };
    shell.ok(r#"create --parents /services/web/providers/a '{"host":"10.0.0.1","port":80}'"#).await;
    let render = HeldRender::start(&cluster, "a").await;

    shell.run("drain --service web a --force --no-wait --deadline 1h").await;
    render.wait_for_file("").await;
    assert_eq!(wait_for_lagging(&client, 1).await, 0);

    render.release();
    assert_eq!(wait_for_lagging(&client, 0).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_warns_if_a_consumer_has_not_confirmed_it_by_the_deadline() {
    let cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };
    shell.ok(r#"create --parents /services/web/providers/a '{"host":"10.0.0.1","port":80}'"#).await;
    let _render = HeldRender::start(&cluster, "a").await;

    let result = shell.run("drain --service web a --force --deadline 1s").await;
    assert_eq!(result.code, 0, "{result:?}");
    assert!(result.err.contains("not every consumer has confirmed the drain"), "{result:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_gets_its_signal_after_the_drain_or_after_a_second_signal() {
    for is_repeated in [false, true] {
        let cluster = Cluster::start(1).await;
        let client = cluster.client_from(0);
        let args =
            ["run", "--service", "web", "--id", "a", "--addr", "a:1", "--timeout-ms", "600000"];
        let drain = ["--drain-timeout", "1h", "--drain-grace", "1ms", "--", "sleep", "600"];
        let log = create_log(cluster.dir.path(), "run");
        let mut process = Process::roost(&[&args[..], &drain].concat(), &cluster.endpoints(), &log);
        process.wait_for_output("registered a").await;
        let render = HeldRender::start(&cluster, "a").await;

        process.signal(Signal::SIGTERM);
        render.wait_for_file("").await;
        wait_for_lagging(&client, 1).await;
        assert!(process.try_wait().is_none(), "{}", process.output());

        if is_repeated {
            process.signal(Signal::SIGTERM);
        } else {
            render.release();
        }
        assert_eq!(process.wait_for_exit().await.code(), Some(128 + 15));
        let has_warned = is_repeated && process.output().contains("exiting without waiting");
        assert!(has_warned || provider_count(&client, "web").await == 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_lasts_until_a_restart_and_a_second_signal_does_not_wait_for_a_hung_registry() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let shell = Shell { endpoints: cluster.endpoints() };
    let addr = format!("127.0.0.1:{}", cluster.ports.get(10));
    let check_addr = format!("127.0.0.1:{}", cluster.ports.get(11));
    let line = format!(
        "run --service web --id a --addr {addr} --check tcp://{check_addr} --check-interval 50ms \
         --check-fail 2/2 -- sleep 600"
    );
    let args: Vec<&str> = line.split(' ').collect();

    let application = TcpListener::bind(&addr).await.unwrap();
    let listener = TcpListener::bind(&check_addr).await.unwrap();
    let log = create_log(cluster.dir.path(), "run");
    let mut process = Process::roost(&args, &cluster.endpoints(), &log);
    process.wait_for_output("registered a").await;
    assert_eq!(shell.run("drain --service web a --force --deadline 1h").await.code, 0);

    drop(listener);
    process.wait_for_output("deregistered a").await;
    let listener = TcpListener::bind(&check_addr).await.unwrap();
    let listed = async || client.service("web").await.ok()?.providers.pop();
    assert_eq!(eventually("the instance is back", listed).await.status, "draining");

    // This time the application's own port closes too, as it does in a restart.
    drop((application, listener));
    let is_gone = async || (provider_count(&client, "web").await == 0).then_some(());
    eventually("the instance is deregistered", is_gone).await;
    let _application = TcpListener::bind(&addr).await.unwrap();
    let _listener = TcpListener::bind(&check_addr).await.unwrap();
    assert_eq!(eventually("the instance is back", listed).await.status, "up");

    // Two signals of the same kind could be merged into one.
    cluster.nodes[0].process().signal(Signal::SIGSTOP);
    process.signal(Signal::SIGTERM);
    process.signal(Signal::SIGINT);
    process.wait_for_exit().await;
    assert!(process.output().contains("exiting without waiting"), "{}", process.output());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_does_not_report_success_while_consumers_may_be_reconnecting() {
    let mut cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };
    shell.ok(r#"create --parents /services/web/providers/a '{"host":"10.0.0.1","port":80}'"#).await;
    cluster.nodes[0].kill9();
    cluster.nodes[0].spawn();
    cluster.wait_until_all_ready().await;

    let result = shell.run("drain --service web a --force --deadline 100ms").await;
    assert!(result.err.contains("reconnecting after an outage of node 1"), "{result:?}");
    assert!(result.err.contains("not every consumer has confirmed the drain"), "{result:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_of_changes_runs_the_command_at_most_twice_and_renders_the_final_state() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let dir = cluster.dir.path().to_owned();
    let template = dir.join("web.j2");
    let output = dir.join("web.conf");
    let count = dir.join("count");
    fs::write(&template, "{% for p in service('web') %}\n{{ p.addr }}\n{% endfor %}\n").unwrap();

    let session = client.open_session(60_000).await.unwrap();
    let owner = client.with_session(&session.token).in_namespace("red");
    let registration_at = |port| Registration {
        host: "10.0.0.1".to_owned(),
        port,
        id: Some("one".to_owned()),
        ..Default::default()
    };
    owner.register("web", &registration_at(1)).await.unwrap();

    let path = |path: &std::path::Path| path.display().to_string();
    let exec = format!("echo executed >> {}", path(&count));
    // The quiet period is longer than any gap between two changes, even on a busy machine.
    let args = [
        "render",
        &path(&template),
        "-o",
        &path(&output),
        "--namespace",
        "red",
        "--exec",
        &exec,
        "--wait-min",
        "2s",
        "--wait-max",
        "50s",
        "--cache",
        &path(&dir.join("cache")),
    ];

    let mut process = Process::roost(&args, &cluster.endpoints(), &create_log(&dir, "render"));
    eventually("the file is written", async || {
        fs::read_to_string(&output).ok().filter(|text| text == "10.0.0.1:1\n")
    })
    .await;
    eventually("the command has run", async || fs::read_to_string(&count).ok()).await;

    for port in 2..=100 {
        owner.register("web", &registration_at(port)).await.unwrap();
    }
    eventually("the last state", async || {
        fs::read_to_string(&output).ok().filter(|text| text == "10.0.0.1:100\n")
    })
    .await;
    eventually("the command has run", async || {
        (fs::read_to_string(&count).unwrap().lines().count() > 1).then_some(())
    })
    .await;

    process.signal(Signal::SIGINT);
    assert!(process.wait_for_exit().await.success());
    let executed = fs::read_to_string(&count).unwrap().lines().count();
    assert!((2..=3).contains(&executed), "{executed} executions, including the first");

    // While the registry is down, the file is rendered from the cache. Without a cache, rendering
    // fails.
    cluster.nodes[0].kill9();
    fs::remove_file(&output).unwrap();
    let mut once = vec![
        "render",
        args[1],
        "-o",
        args[3],
        "--namespace",
        "red",
        "--once",
        "--timeout",
        "300ms",
    ];

    let result = roost(&cluster.endpoints(), &once).await;
    result.assert_one_line_error(3, &["services have not been loaded"]);
    once.extend(["--cache", args[13]]);
    assert_eq!(roost(&cluster.endpoints(), &once).await.code, 0);
    assert_eq!(fs::read_to_string(&output).unwrap(), "10.0.0.1:100\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_failed_is_executed_again_until_it_succeeds() {
    let cluster = Cluster::start(1).await;
    let dir = cluster.dir.path();
    let template = dir.join("t.j2");
    let output = dir.join("out");
    let count = dir.join("count");
    fs::write(&template, "{% for p in service('web') %}\n{{ p.addr }}\n{% endfor %}\n").unwrap();

    let register = Registration::new("10.0.0.1", 80);
    let session = cluster.client_from(0).open_session(60_000).await.unwrap();
    let owner = cluster.client_from(0).with_session(&session.token);
    owner.register("web", &register).await.unwrap();

    let executions = || fs::read_to_string(&count).unwrap_or_default().lines().count();
    let reload = format!("echo x >> {0}; test $(wc -l < {0}) -ge 2", count.display());
    let template = template.display().to_string();
    let file = output.display().to_string();
    let args = ["render", &template, "-o", &file, "--wait-min", "10ms", "--exec", &reload];
    let mut process = Process::roost(&args, &cluster.endpoints(), &create_log(dir, "render"));
    eventually("the command has run twice", async || (executions() == 2).then_some(())).await;
    assert_eq!(fs::read_to_string(&output).unwrap(), "10.0.0.1:80\n");

    process.signal(Signal::SIGINT);
    assert!(process.wait_for_exit().await.success());
    assert_eq!(executions(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_run_repeats_a_command_that_failed() {
    let cluster = Cluster::start(1).await;
    let dir = cluster.dir.path();
    let template = dir.join("t.j2");
    let count = dir.join("count");
    fs::write(&template, "text").unwrap();

    let reload = format!("echo x >> {0}; test $(wc -l < {0}) -ge 2", count.display());
    let template = template.display().to_string();
    let file = dir.join("out").display().to_string();
    let args = ["render", &template, "-o", &file, "--once", "--exec", &reload];
    for (code, executions) in [(1, 1), (0, 2), (0, 2)] {
        assert_eq!(roost(&cluster.endpoints(), &args).await.code, code);
        assert_eq!(fs::read_to_string(&count).unwrap().lines().count(), executions);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_template_with_all_services_picks_up_new_ones() {
    let cluster = Cluster::start(1).await;
    let dir = cluster.dir.path();
    let template = dir.join("t.j2");
    let output = dir.join("out");
    let all = "{% for name in services() %}{{ name }}={{ service(name)[0].addr }} {% endfor %}";
    fs::write(&template, all).unwrap();

    let session = cluster.client_from(0).open_session(60_000).await.unwrap();
    let owner = cluster.client_from(0).with_session(&session.token);
    owner.register("a", &Registration::new("10.0.0.1", 80)).await.unwrap();

    let template = template.display().to_string();
    let file = output.display().to_string();
    let args = ["render", &template, "-o", &file, "--wait-min", "10ms"];
    let _process = Process::roost(&args, &cluster.endpoints(), &create_log(dir, "render"));
    let wait_for_output = async |expected: &str| {
        let text = || fs::read_to_string(&output).ok();
        eventually(expected, async || text().filter(|text| text == expected)).await;
    };

    wait_for_output("a=10.0.0.1:80 ").await;
    owner.register("b", &Registration::new("10.0.0.2", 80)).await.unwrap();
    wait_for_output("a=10.0.0.1:80 b=10.0.0.2:80 ").await;
    owner.deregister("a", "10.0.0.1:80", false).await.unwrap();
    wait_for_output("b=10.0.0.2:80 ").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_template_is_rejected_with_its_line_number() {
    let dir = tempfile::tempdir().unwrap();
    let template = dir.path().join("bad.j2");
    fs::write(&template, "line one\n{% for %}\n").unwrap();
    let template = template.display().to_string();
    let output = dir.path().join("out").display().to_string();

    let result = roost("127.0.0.1:1", &["render", &template, "-o", &output, "--once"]).await;
    assert!(result.code == 1 && result.err.contains("bad.j2:2"), "{result:?}");
    assert!(!std::path::Path::new(&output).exists());
}
