//! Tests how the registry and consumers see providers that crash, restart and leave.

use std::fs;

use nix::sys::signal::Signal;
use roost::client::model::Registration;
use roost::sdk::{Registry, Subscription, SubscriptionOptions};

use crate::harness::{Cluster, Process, UNTIL_PARENT_EXITS, create_log, eventually};

/// Starts `roost run` with a command that lives as long as it does, and waits until it is
/// registered.
async fn start_provider(cluster: &Cluster, name: &str, port: u16, timeout_ms: &str) -> Process {
    let addr = format!("127.0.0.1:{port}");
    let args = ["run", "--service", "web", "--addr", &addr, "--timeout-ms", timeout_ms, "--"];
    let log = create_log(cluster.dir.path(), name);
    let mut provider =
        Process::roost(&[&args[..], &UNTIL_PARENT_EXITS].concat(), &cluster.endpoints(), &log);
    provider.wait_for_output(&format!("registered {addr}")).await;
    provider
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_provider_that_crashes_repeatedly_is_registered_after_each_restart() {
    let cluster = Cluster::start(1).await;
    // Removal protection holds the second unresponsive registration for minutes, which must not
    // block the restart.
    for round in 1..=4 {
        start_provider(&cluster, &format!("round-{round}"), 9001, "1000").await.kill9();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_forget_the_last_provider_when_it_leaves() {
    let cluster = Cluster::start(1).await;
    let dir = cluster.dir.path();
    let template = dir.join("web.j2");
    let output = dir.join("web.conf");
    fs::write(&template, "{% for p in service('web') %}{{ p.addr }} {% endfor %}").unwrap();
    let paths = [&template, &output].map(|path| path.display().to_string());
    let args = ["render", &paths[0], "-o", &paths[1], "--wait-min", "10ms"];
    let _render = Process::roost(&args, &cluster.endpoints(), &create_log(dir, "render"));

    let registry = Registry::new("a", &cluster.endpoints_from(0)).unwrap();
    let options = SubscriptionOptions::default();
    let registries = [registry];
    let services = ["web".to_owned()];
    let subscription = Subscription::start(&registries, &services, options);
    let subscription = subscription.await.unwrap();

    let wait_until_seen = async |expected: &str| {
        eventually(&format!("that consumers see {expected:?}"), async || {
            let found = subscription.providers("web").map(|found| found.instances.clone());
            let found: String = found
                .unwrap_or_default()
                .iter()
                .map(|instance| format!("{} ", instance.addr()))
                .collect();
            let rendered = fs::read_to_string(&output).ok()?;
            (found == expected && rendered.trim() == expected.trim()).then_some(())
        })
        .await;
    };

    let mut provider = start_provider(&cluster, "keeper", 9001, "60000").await;
    wait_until_seen("127.0.0.1:9001 ").await;
    provider.signal(Signal::SIGTERM);
    provider.wait_for_exit().await;
    wait_until_seen("").await;

    let client = cluster.client_from(0);
    let session = client.open_session(60_000).await.unwrap();
    let owner = client.with_session(&session.token);
    let registration = Registration::new("127.0.0.1", 9002);
    owner.register("web", &registration).await.unwrap();
    wait_until_seen("127.0.0.1:9002 ").await;
    owner.deregister("web", "127.0.0.1:9002", false).await.unwrap();
    wait_until_seen("").await;
}
