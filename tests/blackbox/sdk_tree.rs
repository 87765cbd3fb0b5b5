//! Tests the Rust SDK's sessions and followed children, and runs the Rust programs of
//! docs/guides/TEXTBOOK.md as processes.

use std::env;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::timeout;

use roost::api::Create;
use roost::sdk::{ChildChange, Registration, Registry};

use crate::harness::{Cluster, Process, WAIT_TIMEOUT, create_log, eventually};

/// The variable that makes the test binary run one of the textbook's programs.
const ROLE: &str = "ROOST_TEXTBOOK_ROLE";
const PROVIDERS: &str = "/service/orders/provider";

mod programs {
    use std::time::Duration;

    use roost::client::Error;
    use roost::sdk::Registry;

    pub(super) async fn provider() -> Result<(), Error> {
        let registry = Registry::from_env()?;
        loop {
            if let Err(error) = provide(&registry).await {
                eprintln!("{error}");
                // The cluster is down, or an earlier session still owns the znode.
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }

    async fn provide(registry: &Registry) -> Result<(), Error> {
        let session = registry.session(Duration::from_secs(10)).await?;
        let details = r#"{"host":"127.0.0.1","port":9000}"#;
        session.create_ephemeral("/service/orders/provider/a", details).await?;
        session.lost().await;
        session.close().await
    }

    pub(super) async fn consumer() -> Result<(), Error> {
        let mut providers = Registry::from_env()?.follow_children("/service/orders/provider");
        loop {
            providers.next().await?;
            println!("providers: {:?}", providers.children().keys());
        }
    }
}

/// Starts this test binary again, as the program `role`.
fn start(cluster: &Cluster, role: &str, endpoints: &str) -> Process {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--ignored", "--nocapture", "sdk_tree::the_textbook_programs"]);
    command.env(ROLE, role).env("ROOST_ENDPOINTS", endpoints);
    Process::spawn(command, &create_log(cluster.dir.path(), role))
}

/// Waits until `consumer` has printed as many lists as `expected` has, and compares them.
async fn expect_lists(consumer: &Process, expected: &[&str]) {
    let lists = eventually("the consumer's next list", async || {
        let output = consumer.output();
        let lists = output.split("providers: ").skip(1).map(|list| list.trim().replace('"', ""));
        let lists: Vec<String> = lists.collect();
        (lists.len() >= expected.len()).then_some(lists)
    })
    .await;
    assert_eq!(lists, expected);
}

#[tokio::test]
#[ignore = "slow: waits for sessions to expire"]
async fn the_textbook_programs_survive_a_killed_leader_a_frozen_node_and_an_expired_session() {
    match env::var(ROLE).as_deref() {
        Ok("provider") => return programs::provider().await.unwrap(),
        Ok(_) => return programs::consumer().await.unwrap(),
        Err(_) => {}
    }

    for fault in [Signal::SIGKILL, Signal::SIGSTOP] {
        let mut cluster = Cluster::configure(1..=3, |_, _| {});
        cluster.bootstrap_with(&["--strict"]).await;
        let leader = cluster.leader().await;
        let victim = if fault == Signal::SIGKILL { leader } else { (leader + 1) % 3 };
        let client = cluster.client_from((victim + 1) % 3);

        // Both programs only know the node that is going to fail.
        let endpoint = cluster.nodes[victim].endpoint();
        let consumer = start(&cluster, "consumer", &endpoint);
        expect_lists(&consumer, &["[]"]).await;
        let provider = start(&cluster, "provider", &endpoint);
        expect_lists(&consumer, &["[]", "[a]"]).await;

        // A session that starts after the fault expires later than the provider's would.
        cluster.nodes[victim].process().signal(fault);
        let silent = client.open_session(11_000).await.unwrap();
        let mode = roost::api::Mode::Ephemeral;
        let create = Create { path: format!("{PROVIDERS}/b"), mode, ..Create::default() };
        client.with_session(&silent.token).create(&create).await.unwrap();
        expect_lists(&consumer, &["[]", "[a]", "[a, b]", "[a]"]).await;

        if fault == Signal::SIGKILL {
            provider.signal(Signal::SIGSTOP);
            expect_lists(&consumer, &["[]", "[a]", "[a, b]", "[a]", "[]"]).await;
            provider.signal(Signal::SIGCONT);
            expect_lists(&consumer, &["[]", "[a]", "[a, b]", "[a]", "[]", "[a]"]).await;
        }
    }
}

#[tokio::test]
async fn a_follower_gets_each_change_to_the_znode_of_a_session() {
    let cluster = Cluster::start(1).await;
    let registry = Registry::at(&cluster.endpoints()).unwrap();
    let mut workers = registry.follow_children("/workers");
    assert_eq!(workers.next().await, Ok(Vec::new()));

    let session = registry.session(Duration::from_secs(600)).await.unwrap();
    session.create_ephemeral("/workers/a", "idle").await.unwrap();
    registry.tree().set("/workers", b"not a child".into(), None).await.unwrap();
    registry.tree().set("/workers/a", b"busy".into(), Some(0)).await.unwrap();
    assert!(session.is_alive());
    drop(session);

    let mut changes = Vec::new();
    for _ in 0..3 {
        changes.extend(timeout(WAIT_TIMEOUT, workers.next()).await.unwrap().unwrap());
    }
    let [ChildChange::Created(idle), ChildChange::Changed(busy), ChildChange::Deleted(gone)] =
        &changes[..]
    else {
        panic!("{changes:?}");
    };
    assert_eq!(idle.name, "a");
    assert_eq!(idle.data, b"idle");
    assert_eq!(busy.data, b"busy");
    assert_eq!(gone, busy);
    assert!(workers.children().is_empty());
}

#[tokio::test]
async fn a_pool_reports_when_its_instances_change() {
    let cluster = Cluster::start(1).await;
    let registry = Registry::at(&cluster.endpoints()).unwrap();
    let web = registry.service("web");

    let port = cluster.nodes[0].http;
    let registrar = registry.register("web", Registration::new("127.0.0.1", port)).await.unwrap();
    let instances = timeout(WAIT_TIMEOUT, web.changed(&[])).await.unwrap();
    assert_eq!(instances[0].addr(), format!("127.0.0.1:{port}"));

    registrar.update("web", |web| web.weight = Some(0)).await.unwrap();
    assert!(timeout(WAIT_TIMEOUT, web.changed(&instances)).await.unwrap().is_empty());
}
