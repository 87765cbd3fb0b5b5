//! A rolling upgrade: nodes of the released version are replaced one by one, under load over both protocols.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use roost::client::model::{Create, Member, Mode, Registration};
use roost::client::{Client, ReadOptions};
use roost::sdk::{Registrar, RegistrarOptions, Registry, ServiceProvider};
use roost::types::FEATURE_LEVEL_MAX;
use tempfile::TempDir;
use tokio::sync::RwLock;
use tokio::task::JoinHandle;

use crate::harness::{Cluster, Node, Ports, ROOST, eventually, roost};
use crate::mistakes::watch_losses;
use crate::mixed_versions::{undo_reports_the_lost_counter, use_registry};
use crate::released::{program, start};
use crate::zookeeper::ZooKeeper;

/// Writes that each client must have done before and after each change.
const STEPS: u64 = 5;
const SESSION_TIMEOUT_MS: u64 = 60_000;
/// How long a call may take, retries included: a node stops, another is elected.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a provider may be silent.
const PROVIDER_TTL: Duration = Duration::from_secs(20);

/// What all clients share.
#[derive(Default)]
struct Load {
    /// Held for reading by each step, so that the nodes can be compared in peace.
    gate: RwLock<()>,
    stop: AtomicBool,
}

/// A client at work, which ends with the number of its writes, or panics at the first error.
struct Worker {
    path: String,
    done: Arc<AtomicU64>,
    task: JoinHandle<u64>,
}

impl Worker {
    /// Sets a znode again and again, each time on the condition that the last time counted once.
    fn http(client: Client, load: Arc<Load>, path: String) -> Worker {
        let done = Arc::new(AtomicU64::new(0));
        let (acked, own) = (done.clone(), path.clone());
        let task = tokio::spawn(async move {
            let create = Create { path: own.clone(), ..Create::default() };
            client.create(&create).await.unwrap();
            let session = client.open_session(SESSION_TIMEOUT_MS).await.unwrap();
            let bound = client.with_session(&session.token);
            let path = format!("{own}-lives");
            let ephemeral = Create { path, mode: Mode::Ephemeral, ..Create::default() };
            bound.create(&ephemeral).await.unwrap();
            while !load.stop.load(Ordering::Relaxed) {
                let _pass = load.gate.read().await;
                let version = acked.load(Ordering::Relaxed);
                let expected = Some(i32::try_from(version).unwrap());
                let set = client.set(&own, version.to_string().into_bytes(), expected).await;
                set.unwrap();
                client.renew_session(&session.token).await.unwrap();
                acked.fetch_add(1, Ordering::Relaxed);
            }
            acked.load(Ordering::Relaxed)
        });
        Worker { path, done, task }
    }

    /// The same as a client of ZooKeeper, which reconnects and then looks whether its last write was done.
    fn zookeeper(servers: Vec<u16>, load: Arc<Load>, path: String) -> Worker {
        let done = Arc::new(AtomicU64::new(0));
        let (acked, own) = (done.clone(), path.clone());
        let task = tokio::spawn(async move {
            let mut client = ZooKeeper::connect(servers, SESSION_TIMEOUT_MS as i32).await;
            client.create(&own, false).await;
            client.create(&format!("{own}-lives"), true).await;
            while !load.stop.load(Ordering::Relaxed) {
                let _pass = load.gate.read().await;
                let version = acked.load(Ordering::Relaxed);
                client.set(&own, i32::try_from(version).unwrap()).await;
                acked.fetch_add(1, Ordering::Relaxed);
            }
            acked.load(Ordering::Relaxed)
        });
        Worker { path, done, task }
    }
}

/// Waits until each client has got on by some steps.
async fn progress(workers: &[Worker]) {
    let done = |worker: &Worker| worker.done.load(Ordering::Relaxed);
    let goals: Vec<u64> = workers.iter().map(|worker| done(worker) + STEPS).collect();
    eventually("progress of every client", async || {
        for worker in workers {
            assert!(!worker.task.is_finished(), "the client of {} has met an error", worker.path);
        }
        workers.iter().zip(&goals).all(|(worker, goal)| done(worker) >= *goal).then_some(())
    })
    .await;
}

pub(crate) fn zk_port(ports: &Ports, node: &Node) -> u16 {
    ports.get(10 + u16::try_from(node.id).unwrap())
}

pub(crate) fn etcd_port(cluster: &Cluster, place: usize) -> u16 {
    cluster.ports.get(20 + u16::try_from(place).unwrap())
}

pub(crate) fn run(cluster: &mut Cluster, place: usize, program: &Path) {
    let port = zk_port(&cluster.ports, &cluster.nodes[place]);
    let mut more = format!("[zk]\nlisten = \"127.0.0.1:{port}\"\n");
    if program == Path::new(ROOST) || program.iter().any(|part| part == "eed0aaf") {
        // Earlier versions do not know it.
        more += &format!("[etcd]\nlisten = \"127.0.0.1:{}\"\n", etcd_port(cluster, place));
    }
    start(&mut cluster.nodes[place], program, &more);
}

/// Puts a key as a client of etcd. Returns the status and the answer.
async fn put_key(cluster: &Cluster, place: usize) -> (u16, String) {
    let url = format!("http://127.0.0.1:{}/v3/kv/put", etcd_port(cluster, place));
    let answer = reqwest::Client::new().post(url).body(r#"{"key":"YQ=="}"#).send().await.unwrap();
    (answer.status().as_u16(), answer.text().await.unwrap())
}

fn member(cluster: &Cluster, node: &Node) -> Member {
    Member {
        node: node.id,
        peer_addr: format!("127.0.0.1:{}", node.peer),
        http_addr: node.endpoint(),
        zk_addr: Some(format!("127.0.0.1:{}", zk_port(&cluster.ports, node))),
    }
}

/// Starts three nodes with a program as a cluster.
pub(crate) async fn cluster_of(program: &Path) -> Cluster {
    let (dir, ports): (TempDir, Ports) = (tempfile::tempdir().unwrap(), Ports::reserve());
    let nodes = (1..=3).map(|id| Node::new(id, dir.path(), &ports)).collect();
    let mut cluster = Cluster { nodes, dir, ports };
    for place in 0..3 {
        run(&mut cluster, place, program);
        cluster.nodes[place].up().await;
    }
    let members: Vec<Member> = cluster.nodes.iter().map(|node| member(&cluster, node)).collect();
    cluster.nodes[0].client().init_cluster(&members).await.unwrap();
    cluster.all_ready().await;
    cluster
}

/// Replaces a node's program under load, and compares all nodes then.
async fn replace(
    cluster: &mut Cluster,
    place: usize,
    program: &Path,
    load: &Load,
    workers: &[Worker],
) {
    progress(workers).await;
    cluster.nodes[place].stop().await;
    progress(workers).await;
    run(cluster, place, program);
    cluster.nodes[place].ready().await;
    progress(workers).await;
    let _in_peace = load.gate.write().await;
    cluster.agree().await;
}

/// Starts clients of both protocols, each of which begins with another node.
fn work(cluster: &Cluster, load: &Arc<Load>, count: usize) -> Vec<Worker> {
    let start = |first: usize| {
        let client = cluster.client_from(first).with_timeout(CALL_TIMEOUT);
        let mut servers: Vec<u16> =
            cluster.nodes.iter().map(|node| zk_port(&cluster.ports, node)).collect();
        servers.rotate_left(first);
        [
            Worker::http(client, load.clone(), format!("/up/http-{first}")),
            Worker::zookeeper(servers, load.clone(), format!("/up/zk-{first}")),
        ]
    };
    (0..count).flat_map(start).collect()
}

/// Waits until all nodes apply the rules of this feature level, and know that all members have it.
async fn raised(cluster: &Cluster, level: u32) {
    eventually("the feature level on every node", async || {
        for node in &cluster.nodes {
            let status = node.client().cluster().await.ok()?;
            let all_tell = status.members.iter().all(|one| one.feature_level == Some(level));
            (status.feature_level == level && all_tell).then_some(())?;
        }
        Some(())
    })
    .await;
}

/// Ends the clients, and checks that each write was done once and that no session was lost.
async fn finish(client: &Client, load: &Load, workers: Vec<Worker>) {
    progress(&workers).await;
    load.stop.store(true, Ordering::Relaxed);
    for worker in workers {
        let count = worker.task.await.unwrap();
        let znode = client.get(&worker.path, ReadOptions::Linearizable).await.unwrap();
        assert_eq!(znode.stat.version as u64, count, "{}", worker.path);
        let lives = format!("{}-lives", worker.path);
        client.get(&lives, ReadOptions::Linearizable).await.expect("its session lives");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_upgrade_is_no_error_to_clients_and_raises_the_feature_level_at_its_end() {
    let Some(released) = program("c0e616a") else { return };
    let (released, current) = (released.as_path(), Path::new(ROOST));
    let mut cluster = cluster_of(released).await;
    let setup = cluster.client_from(0);
    setup.create(&Create { path: "/up".into(), ..Create::default() }).await.unwrap();
    let load = Arc::new(Load::default());
    let workers = work(&cluster, &load, 3);

    replace(&mut cluster, 0, current, &load, &workers).await;
    there_is_no_way_back(&mut cluster, released, current).await;
    replace(&mut cluster, 1, current, &load, &workers).await;
    let status = cluster.nodes[0].client().cluster().await.unwrap();
    assert_eq!(status.feature_level, 0, "a member runs the released version: {status:?}");
    replace(&mut cluster, 2, current, &load, &workers).await;
    raised(&cluster, FEATURE_LEVEL_MAX).await;
    finish(&setup, &load, workers).await;
    cluster.agree().await;
    a_node_that_does_not_know_the_level_cannot_join(&cluster, released).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_of_0_5_and_later_agree_on_locks_drains_and_overrides() {
    let Some(released) = program("eed0aaf") else { return };
    let mut cluster = cluster_of(&released).await;
    raised(&cluster, 4).await;
    let client = cluster.client_from(0).with_timeout(CALL_TIMEOUT);
    client.create(&Create { path: "/up".into(), ..Create::default() }).await.unwrap();
    let load = Arc::new(Load::default());
    let workers = work(&cluster, &load, 1);

    // Each round leaves a drain, an override and held locks behind for the next one. Nodes are
    // upgraded from the first, so both versions lead while the cluster is mixed.
    for (round, (upgraded, leader)) in
        [(None, 0), (Some(0), 0), (None, 2), (Some(1), 2), (None, 1)].into_iter().enumerate()
    {
        if let Some(place) = upgraded {
            replace(&mut cluster, place, Path::new(ROOST), &load, &workers).await;
        }

        let _paused = load.gate.write().await;
        use_registry(&cluster, round, leader).await;
        cluster.agree().await;
        assert_eq!(client.cluster().await.unwrap().feature_level, 4);
    }
    undo_reports_the_lost_counter(&cluster.nodes[0]).await;

    replace(&mut cluster, 2, Path::new(ROOST), &load, &workers).await;
    raised(&cluster, FEATURE_LEVEL_MAX).await;
    finish(&client, &load, workers).await;
    use_registry(&cluster, 5, 0).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_from_0_4_costs_no_provider() {
    an_upgrade_costs_no_provider("fbeb49c", 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_from_0_3_costs_no_provider() {
    an_upgrade_costs_no_provider("4e27f13", 2).await;
}

/// Upgrades a cluster from a released version that has this feature level.
async fn an_upgrade_costs_no_provider(release: &str, level: u32) {
    let Some(released) = program(release) else { return };
    let mut cluster = cluster_of(&released).await;
    raised(&cluster, level).await;
    let client = cluster.client_from(0).with_timeout(CALL_TIMEOUT);
    client.create(&Create { path: "/up".into(), ..Create::default() }).await.unwrap();
    let registry = Registry::new("a", &cluster.endpoints_from(1)).unwrap();
    let registration = Registration { host: "10.0.0.1".into(), port: 9001, ..Default::default() };
    let service = ServiceProvider { name: "web".to_owned(), registration };
    let options = RegistrarOptions { ttl: PROVIDER_TTL, ..RegistrarOptions::default() };
    let provider = Registrar::start(&[registry], vec![service], &options);
    provider.registered(CALL_TIMEOUT).await.unwrap();
    let lost = watch_losses(client.clone());
    let load = Arc::new(Load::default());
    let workers = work(&cluster, &load, 1);
    let consul = cluster.ports.get(30);
    cluster.nodes[0].more = format!("[consul]\nlisten = \"127.0.0.1:{consul}\"\n");
    for place in 0..3 {
        let status = cluster.nodes[place].client().cluster().await.unwrap();
        assert_eq!(status.feature_level, level, "a member runs {release}: {status:?}");
        replace(&mut cluster, place, Path::new(ROOST), &load, &workers).await;
        if place == 0 {
            let (status, refused) = put_key(&cluster, place).await;
            let names_it = refused.contains("roost 0.5.0 on every member: node 2 runs 0.");
            assert!(status == 503 && names_it, "{status}: {refused}");
            nodes_of_both_versions_show_the_same_checks(&cluster, consul).await;
            let _in_peace = load.gate.write().await;
            cluster.agree().await;
        }
    }
    raised(&cluster, FEATURE_LEVEL_MAX).await;
    assert_eq!(put_key(&cluster, 0).await.0, 200);
    finish(&client, &load, workers).await;
    cluster.agree().await;
    assert_eq!(client.service("web").await.unwrap().providers.len(), 1);
    assert_eq!(*lost.lock(), [""; 0], "a living provider has disappeared");
}

/// A program reports its check to the Consul interface of a new node, and all nodes say whether its instance gets traffic.
async fn nodes_of_both_versions_show_the_same_checks(cluster: &Cluster, consul: u16) {
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let definition = r#"{"Name":"pay","Port":80,"Check":{"TTL":"10m"}}"#;
    for (path, body, status) in [
        ("service/register", definition, "starting"),
        ("check/fail/service:pay", "", "out_of_service"),
        ("check/pass/service:pay", "", "up"),
        ("check/fail/service:pay", "", "out_of_service"),
    ] {
        let url = format!("http://127.0.0.1:{consul}/v1/agent/{path}");
        let answer = http.put(url).body(body).send().await.unwrap();
        assert!(answer.status().is_success(), "{path}: {:?}", answer.text().await);
        eventually(&format!("{status} on every node"), async || {
            for node in &cluster.nodes {
                let service = node.client().service("pay").await.ok()?;
                (service.providers.first()?.status == status).then_some(())?;
            }
            Some(())
        })
        .await;
    }
}

/// The released program refuses the directory by name and leaves it as it is.
async fn there_is_no_way_back(cluster: &mut Cluster, released: &Path, current: &Path) {
    cluster.nodes[0].stop().await;
    let before = dumped(&cluster.nodes[0]).await;
    run(cluster, 0, released);
    let status = cluster.nodes[0].process().exit().await;
    let output = cluster.nodes[0].process().output();
    assert_eq!(status.code(), Some(1), "{output}");
    let last = output.lines().last().unwrap_or_default();
    assert!(last.contains("has format 5") && last.contains("run the newer version"), "{output}");
    assert_eq!(dumped(&cluster.nodes[0]).await, before);
    run(cluster, 0, current);
    cluster.nodes[0].ready().await;
}

async fn dumped(node: &Node) -> String {
    let ran = roost("", &["dump", &node.data_dir().display().to_string()]).await;
    assert_eq!(ran.code, 0, "{}", ran.err);
    ran.out
}

async fn a_node_that_does_not_know_the_level_cannot_join(cluster: &Cluster, released: &Path) {
    let mut old = Node::new(4, cluster.dir.path(), &cluster.ports);
    start(&mut old, released, "");
    old.up().await;
    let refused = cluster.client_from(0).add_learner(&member(cluster, &old)).await.unwrap_err();
    let why = refused.to_string();
    assert!(why.contains("node 4") && why.contains("run roost 0.6.0 or later"), "{why}");
    let status = old.client().impatient().cluster().await.unwrap();
    assert_eq!(status.cluster_id, None, "it was not asked to belong");
}
