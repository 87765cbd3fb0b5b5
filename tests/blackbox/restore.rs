//! Tests `roost restore` with clients that were connected before the restore.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use roost::client::model::{Create, Registration, WatchEvent};
use roost::client::{Client, WatchFilter, WatchKind};
use roost::sdk::{Registrar, RegistrarOptions, Registry, ServiceProvider};
use roost::types::SessionId;
use roost_net::testing::PollDeadline;
use tokio::sync::watch;
use tokio::time::interval;

use crate::harness::{Cluster, Node, eventually, roost};
use crate::zookeeper::ZooKeeper;

/// Configures the superuser `super` with the password `test`.
const SUPER: &str = "[access]\nsuper_digest = \"super:D/InIHSb7yEEbrWz8b9l71RjZJU=\"\n";
/// A session timeout that is longer than any of these tests, so that no session expires.
const TIMEOUT_MS: u32 = 300_000;
/// The interval between heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(50);
const PAY: &str = "com.shop.Pay";

fn with_zookeeper(node: &mut Node, port: u16) {
    node.more = format!("{SUPER}[zk]\nlisten = \"127.0.0.1:{port}\"\n");
}

/// Starts a cluster whose nodes also serve ZooKeeper clients. Returns it with their ZooKeeper
/// ports.
async fn cluster_of(count: u64) -> (Cluster, Vec<u16>) {
    let port = |id: u64, ports: &crate::harness::Ports| ports.get(10 + u16::try_from(id).unwrap());
    let cluster = Cluster::start_with(1..=count, |node, ports| {
        with_zookeeper(node, port(node.id, ports));
    });
    let cluster = cluster.await;
    let servers = (1..=count).map(|id| port(id, &cluster.ports)).collect();
    (cluster, servers)
}

async fn back_up(cluster: &Cluster, name: &str) -> String {
    let file = cluster.dir.path().join(name).display().to_string();
    let output = roost(&cluster.endpoints(), &["--auth=super:test", "backup", &file]).await;
    assert_eq!(output.code, 0, "{output:?}");
    file
}

/// Kills all nodes, and starts new ones with empty disks at the same addresses.
async fn replace_nodes(cluster: &mut Cluster) {
    for node in &mut cluster.nodes {
        node.kill9();
        fs::remove_dir_all(node.data_dir()).unwrap();
    }

    for node in &mut cluster.nodes {
        node.spawn();
    }
    for node in &mut cluster.nodes {
        node.wait_until_up().await;
    }
}

/// Keeps a provider registered in an HTTP session, as the manual describes: whenever the session
/// expires, it registers again. Returns a receiver for the current session id.
fn provide_http(client: Client, port: u16) -> watch::Receiver<String> {
    let (session_sender, session) = watch::channel(String::new());
    tokio::spawn(async move {
        let registration =
            Registration { host: "10.0.0.2".into(), port, ..Registration::default() };
        let mut ticks = interval(HEARTBEAT_INTERVAL);
        loop {
            let Ok(opened) = client.open_session(u64::from(TIMEOUT_MS)).await else { continue };
            let session_client = client.with_session(&opened.token);
            if session_client.register("api", &registration).await.is_err() {
                continue;
            }
            session_sender.send_replace(opened.session);

            loop {
                match client.renew_session(&opened.token).await {
                    Err(error) if error.is("session_expired") => break,
                    _ => {
                        ticks.tick().await;
                    }
                }
            }
        }
    });
    session
}

/// Keeps a Dubbo provider registered like a ZooKeeper client would. Returns a receiver for the
/// current session id.
async fn provide_zookeeper(servers: Vec<u16>, port: u16) -> watch::Receiver<SessionId> {
    let (session_sender, session) = watch::channel(SessionId::NONE);
    let mut client = ZooKeeper::connect(servers, TIMEOUT_MS as i32).await;
    client.may_expire = true;
    let url = format!("dubbo%3A%2F%2F10.0.0.3%3A{port}%2F{PAY}%3Fside%3Dprovider");
    let path = format!("/dubbo/{PAY}/providers/{url}");

    tokio::spawn(async move {
        let mut ticks = interval(HEARTBEAT_INTERVAL);
        loop {
            if client.session() != *session_sender.borrow() {
                client.create(&path, true).await;
                session_sender.send_replace(client.session());
            }
            client.version("/").await;
            ticks.tick().await;
        }
    });
    session
}

fn provide_sdk(cluster: &Cluster, port: u16) -> Registrar {
    let registry = Registry::new("a", &cluster.endpoints_from(0)).unwrap();
    let registration = Registration { host: "10.0.0.1".into(), port, ..Registration::default() };
    let service = ServiceProvider { name: "web".to_owned(), registration };
    Registrar::start(&[registry], vec![service], &RegistrarOptions::default())
}

/// Returns the ports of each service's providers.
async fn provider_ports(client: &Client) -> Option<BTreeMap<String, BTreeSet<u16>>> {
    let mut all = BTreeMap::new();
    for name in ["web", "api", PAY] {
        let providers = client.service(name).await.ok()?.providers;
        assert!(providers.len() <= 2, "{name} has a duplicate instance: {providers:?}");
        all.insert(name.to_owned(), providers.iter().map(|provider| provider.port).collect());
    }
    Some(all)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restores a cluster under load"]
async fn all_providers_come_back_by_themselves_after_a_restore_to_new_nodes() {
    let (mut cluster, servers) = cluster_of(3).await;
    let client = cluster.client_from(0);
    let mut parent = String::new();
    for name in ["dubbo", PAY, "providers"] {
        parent += &format!("/{name}");
        client.create(&Create { path: parent.clone(), ..Create::default() }).await.unwrap();
    }

    let filter = WatchFilter { kind: WatchKind::Children, path: "/services".to_owned() };
    let mut stream = client.watch(&[filter], None);
    assert!(matches!(stream.next().await, Ok(WatchEvent::Snapshot(_))));

    // Start three providers before the backup, and three after it.
    let early = (
        provide_sdk(&cluster, 1),
        provide_http(client.clone(), 1),
        provide_zookeeper(servers.clone(), 1).await,
    );

    let expected_ports = |ports: &[u16]| {
        let ports: BTreeSet<u16> = ports.iter().copied().collect();
        ["web", "api", PAY].map(|name| (name.to_owned(), ports.clone())).into()
    };
    let wait_for_ports = async |ports: &[u16]| {
        let expected = expected_ports(ports);
        eventually("all instances are listed", async || {
            (provider_ports(&client).await? == expected).then_some(())
        })
        .await;
    };
    wait_for_ports(&[1]).await;

    let file = back_up(&cluster, "backup").await;
    let late = (
        provide_sdk(&cluster, 2),
        provide_http(client.clone(), 2),
        provide_zookeeper(servers, 2).await,
    );
    wait_for_ports(&[1, 2]).await;
    let sessions = (early.2.borrow().to_owned(), late.2.borrow().to_owned());
    let before = client.digest().await.unwrap().zxid;

    replace_nodes(&mut cluster).await;
    let output = roost(&cluster.endpoints(), &["restore", &file]).await;
    assert!(output.code == 0 && output.out.contains("accepts writes"), "{output:?}");
    assert!(output.err.contains("Writes made after the backup are lost"), "{output:?}");

    wait_for_ports(&[1, 2]).await;
    cluster.wait_until_all_ready().await;
    assert!(cluster.wait_for_agreement().await.zxid > before + 1_000_000_000);
    assert!(late.2.borrow().to_owned() != sessions.1, "its session is not in the backup");

    // The watch recovers with a snapshot from the restored cluster.
    let deadline = PollDeadline::start();
    loop {
        deadline.check();
        match stream.next().await {
            Ok(WatchEvent::Snapshot(snapshot)) if snapshot.zxid > before + 1_000_000_000 => break,
            _ => {}
        }
    }

    drop(early.0);
    drop(late.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_zookeeper_client_keeps_its_session_only_if_it_has_seen_nothing_newer() {
    let (mut cluster, servers) = cluster_of(1).await;
    let connect = async |path: &str| {
        let mut client = ZooKeeper::connect(servers.clone(), TIMEOUT_MS as i32).await;
        client.create(path, true).await;
        let session = client.session();
        (client, session)
    };

    let (mut current, kept) = connect("/kept").await;
    let (mut ahead, lost) = connect("/lost").await;

    let file = back_up(&cluster, "backup").await;
    ahead.create("/newer", false).await;
    replace_nodes(&mut cluster).await;
    assert_eq!(roost(&cluster.endpoints(), &["restore", &file]).await.code, 0);

    let client = cluster.client_from(0);
    let owner = async |path: &str| {
        let found = client.get(path, Default::default()).await.ok()?;
        found.stat.ephemeral_owner
    };
    assert_eq!(
        owner("/lost").await,
        Some(lost.to_string()),
        "the znode exists until its client reconnects"
    );

    ahead.may_expire = true;
    ahead.version("/").await;
    assert!(ahead.session() != lost);
    assert_eq!(owner("/lost").await, None, "the znode is deleted before the client is notified");

    // This client panics if its session has expired.
    current.version("/kept").await;
    assert_eq!((current.session(), owner("/kept").await), (kept, Some(kept.to_string())));

    // The restored cluster is an ordinary one, which survives a restart.
    let before = cluster.wait_for_agreement().await;
    cluster.nodes[0].stop().await;
    cluster.nodes[0].spawn();
    cluster.wait_until_all_ready().await;
    assert_eq!(cluster.wait_for_agreement().await.digest, before.digest);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_restore_changes_nothing_and_the_next_attempt_works() {
    let (mut cluster, _) = cluster_of(1).await;
    let client = cluster.client_from(0);
    let opened = client.open_session(u64::from(TIMEOUT_MS)).await.unwrap();
    let mut data = Vec::new();
    data.resize_with(200_000, rand::random);
    client.create(&Create { path: "/a".into(), data, ..Create::default() }).await.unwrap();

    let endpoint = cluster.endpoints();
    let path_of = |name: &str| cluster.dir.path().join(name).display().to_string();
    let file = path_of("backup");
    let saved = roost(&endpoint, &["--auth=super:test", "backup", "--plain", &file]).await;
    assert!(saved.code == 0 && saved.out.contains("secrets omitted"), "{saved:?}");

    let rejected = roost(&endpoint, &["restore", &file]).await;
    rejected.assert_one_line_error(
        1,
        &["which has data: restore a backup on new nodes", "new nodes with empty data directories"],
    );

    let intact = fs::read(&file).unwrap();
    let mut damaged = intact.clone();
    damaged[100_000] ^= 1;
    let newer = [b"roost-b\x63", &intact[8..]].concat();
    for (name, bytes) in [
        ("cut", &intact[..intact.len() - 1]),
        ("damaged", &damaged),
        ("newer", &newer),
        ("letter", b"Dear Ann"),
    ] {
        fs::write(path_of(name), bytes).unwrap();
    }
    let paths = ["cut", "damaged", "newer", "letter", "none"].map(path_of);
    let dir = path_of("");

    replace_nodes(&mut cluster).await;
    let expected =
        ["is truncated", "damaged after", "later version", "not a roost backup", "No such file"];
    for (path, expected) in paths.iter().zip(expected) {
        let output = roost(&endpoint, &["restore", path]).await;
        let last = output.err.lines().last().unwrap_or_default();
        assert!(
            output.code == 1 && last.contains(expected) && last.contains(path.as_str()),
            "{output:?}"
        );
    }

    let other = ["restore", "--member=7=127.0.0.1:1,127.0.0.1:2", &file];
    let output = roost(&endpoint, &other).await;
    assert!(output.code == 1 && output.err.contains("this is node 1"), "{output:?}");
    assert_eq!(
        client.cluster().await.unwrap().last_log,
        None,
        "{dir}: the node has not written any log entries"
    );

    let output = roost(&endpoint, &["restore", "--json", "--bump-zxid=1000000", &file]).await;
    assert!(output.code == 0 && output.err.contains("secrets omitted"), "{output:?}");
    let restored: serde_json::Value = serde_json::from_str(&output.out).unwrap();
    assert!((1_000_001..1_001_000).contains(&restored["zxid"].as_u64().unwrap()), "{restored}");
    assert_eq!(client.get("/a", Default::default()).await.unwrap().stat.data_length, 200_000);

    // The backup has no secrets, so no client knows that session's password any more.
    assert!(client.session(&opened.session).await.is_ok());
    assert!(client.renew_session(&opened.token).await.unwrap_err().is("session_expired"));
}
