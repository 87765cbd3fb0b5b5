//! Tests rolling upgrades: nodes of a released version are replaced one by one, under load from
//! both HTTP and ZooKeeper clients.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use roost::client::model::{Create, Member, Mode, Registration};
use roost::client::{Client, ReadOptions};
use roost::sdk::{Registrar, RegistrarOptions, Registry, ServiceProvider};
use roost::types::FEATURE_LEVEL_MAX;
use tokio::sync::RwLock;
use tokio::task::JoinHandle;

use crate::harness::{Cluster, Node, Ports, ROOST, Shell, eventually, roost};
use crate::mistakes::watch_losses;
use crate::mixed_versions::{
    assert_all_nodes_are_strict, assert_all_nodes_block_the_client, block_a_client,
    lists_textbook_service, mode_can_be_changed, mode_cannot_be_changed, switch_to_strict_mode,
    undo_reports_the_lost_counter, use_registry,
};
use crate::released::{program, start};
use crate::versions::Release;
use crate::zookeeper::ZooKeeper;

/// The number of writes that each client must complete before and after each change.
const STEPS: u64 = 5;
const SESSION_TIMEOUT_MS: u64 = 60_000;
/// The timeout for a call, including retries. It covers a node stopping and a new election.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a provider may go without a heartbeat.
const PROVIDER_TTL: Duration = Duration::from_secs(20);

/// The releases that have no etcd listener.
const WITHOUT_ETCD: [&str; 4] = ["c0e616a", "d0b1f91", "4e27f13", "fbeb49c"];

/// The state shared by all clients.
#[derive(Default)]
struct Load {
    /// Every write holds this for reading, so taking it for writing pauses the load while the nodes
    /// are compared.
    gate: RwLock<()>,
    stop: AtomicBool,
}

/// A client that writes continuously. Its task returns the number of writes, or panics at the first
/// error.
struct Worker {
    path: String,
    acked: Arc<AtomicU64>,
    task: JoinHandle<u64>,
}

impl Worker {
    /// Starts an HTTP client that repeatedly sets a znode. Each write is conditional on the
    /// previous one having been applied exactly once.
    fn http(client: Client, load: Arc<Load>, path: String) -> Worker {
        let done = Arc::new(AtomicU64::new(0));
        let acked = done.clone();
        let znode_path = path.clone();
        let task = tokio::spawn(async move {
            let create = Create { path: znode_path.clone(), ..Create::default() };
            client.create(&create).await.unwrap();

            let session = client.open_session(SESSION_TIMEOUT_MS).await.unwrap();
            let in_session = client.with_session(&session.token);
            let path = format!("{znode_path}-lives");
            let ephemeral = Create { path, mode: Mode::Ephemeral, ..Create::default() };
            in_session.create(&ephemeral).await.unwrap();

            while !load.stop.load(Ordering::Relaxed) {
                let _running = load.gate.read().await;
                let version = acked.load(Ordering::Relaxed);
                let expected = Some(i32::try_from(version).unwrap());
                let set = client.set(&znode_path, version.to_string().into_bytes(), expected).await;
                set.unwrap();
                client.renew_session(&session.token).await.unwrap();
                acked.fetch_add(1, Ordering::Relaxed);
            }
            acked.load(Ordering::Relaxed)
        });
        Worker { path, acked: done, task }
    }

    /// Starts the same workload as a ZooKeeper client, which reconnects and then checks whether its
    /// last write was applied.
    fn zookeeper(servers: Vec<u16>, load: Arc<Load>, path: String) -> Worker {
        let done = Arc::new(AtomicU64::new(0));
        let acked = done.clone();
        let znode_path = path.clone();
        let task = tokio::spawn(async move {
            let mut client = ZooKeeper::connect(servers, SESSION_TIMEOUT_MS as i32).await;
            client.create(&znode_path, false).await;
            client.create(&format!("{znode_path}-lives"), true).await;

            while !load.stop.load(Ordering::Relaxed) {
                let _running = load.gate.read().await;
                let version = acked.load(Ordering::Relaxed);
                client.set(&znode_path, i32::try_from(version).unwrap()).await;
                acked.fetch_add(1, Ordering::Relaxed);
            }
            acked.load(Ordering::Relaxed)
        });
        Worker { path, acked: done, task }
    }
}

/// Waits until every client has completed `STEPS` more writes.
async fn wait_for_progress(workers: &[Worker]) {
    let done = |worker: &Worker| worker.acked.load(Ordering::Relaxed);
    let goals: Vec<u64> = workers.iter().map(|worker| done(worker) + STEPS).collect();
    eventually("every client makes progress", async || {
        for worker in workers {
            assert!(!worker.task.is_finished(), "the client for {} hit an error", worker.path);
        }
        workers.iter().zip(&goals).all(|(worker, goal)| done(worker) >= *goal).then_some(())
    })
    .await;
}

pub(crate) fn zk_port(ports: &Ports, node: &Node) -> u16 {
    ports.get(10 + u16::try_from(node.id).unwrap())
}

pub(crate) fn etcd_port(cluster: &Cluster, index: usize) -> u16 {
    cluster.ports.get(20 + u16::try_from(index).unwrap())
}

/// Starts the node at `index` with the binary `program`, and enables the listeners that it
/// supports.
pub(crate) fn run(cluster: &mut Cluster, index: usize, program: &Path) {
    let port = zk_port(&cluster.ports, &cluster.nodes[index]);
    let mut more = format!("[zk]\nlisten = \"127.0.0.1:{port}\"\n");
    if !program.iter().any(|part| WITHOUT_ETCD.iter().any(|release| part == *release)) {
        more += &format!("[etcd]\nlisten = \"127.0.0.1:{}\"\n", etcd_port(cluster, index));
    }
    start(&mut cluster.nodes[index], program, &more);
}

/// Puts a key through the etcd API, and returns the response's status and body.
async fn put_key(cluster: &Cluster, index: usize) -> (u16, String) {
    let url = format!("http://127.0.0.1:{}/v3/kv/put", etcd_port(cluster, index));
    let response = reqwest::Client::new().post(url).body(r#"{"key":"YQ=="}"#).send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

fn member(cluster: &Cluster, node: &Node) -> Member {
    Member {
        node: node.id,
        peer_addr: format!("127.0.0.1:{}", node.peer),
        http_addr: node.endpoint(),
        zk_addr: Some(format!("127.0.0.1:{}", zk_port(&cluster.ports, node))),
    }
}

/// Starts a three-node cluster that runs the binary `program`.
pub(crate) async fn start_cluster_with(program: &Path) -> Cluster {
    start_mixed_cluster([program; 3], "").await
}

/// Starts a cluster with one node for each of `programs`, and adds `config` to their configuration.
async fn start_mixed_cluster(programs: [&Path; 3], config: &str) -> Cluster {
    let mut cluster = Cluster::configure(1..=3, |node, _| node.more = config.to_owned());
    for (index, program) in programs.into_iter().enumerate() {
        run(&mut cluster, index, program);
        cluster.nodes[index].wait_until_up().await;
    }

    let members: Vec<Member> = cluster.nodes.iter().map(|node| member(&cluster, node)).collect();
    cluster.nodes[0].client().init_cluster(&members).await.unwrap();
    cluster.wait_until_all_ready().await;
    cluster
}

/// Restarts one node with the binary `program` under load, and then checks that all nodes agree.
async fn replace(
    cluster: &mut Cluster,
    index: usize,
    program: &Path,
    load: &Load,
    workers: &[Worker],
) {
    wait_for_progress(workers).await;
    cluster.nodes[index].stop().await;
    wait_for_progress(workers).await;
    run(cluster, index, program);
    cluster.nodes[index].wait_until_ready().await;
    wait_for_progress(workers).await;

    let _paused = load.gate.write().await;
    cluster.wait_for_agreement().await;
}

/// Starts `count` clients for each protocol, each connecting to a different node first.
fn start_workers(cluster: &Cluster, load: &Arc<Load>, count: usize) -> Vec<Worker> {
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

/// Waits until every node applies the rules of the feature level `level`, and knows that all
/// members support it.
pub(crate) async fn wait_for_feature_level(cluster: &Cluster, level: u32) {
    eventually("the feature level on every node", async || {
        for node in &cluster.nodes {
            let status = node.client().cluster().await.ok()?;
            let all_support =
                status.members.iter().all(|member| member.feature_level == Some(level));
            if status.feature_level != level || !all_support {
                return None;
            }
        }
        Some(())
    })
    .await;
}

/// Stops the clients, and checks that every write was applied exactly once and that no session was
/// lost.
async fn finish(client: &Client, load: &Load, workers: Vec<Worker>) {
    wait_for_progress(&workers).await;
    load.stop.store(true, Ordering::Relaxed);

    for worker in workers {
        let count = worker.task.await.unwrap();
        let znode = client.get(&worker.path, ReadOptions::Linearizable).await.unwrap();
        assert_eq!(znode.stat.version as u64, count, "{}", worker.path);
        let ephemeral = format!("{}-lives", worker.path);
        client
            .get(&ephemeral, ReadOptions::Linearizable)
            .await
            .expect("its session is still alive");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn an_upgrade_from_the_older_release_0_1_causes_no_errors_and_raises_the_feature_level() {
    let released = program("c0e616a");
    let released = released.as_path();
    let current = Path::new(ROOST);
    let mut cluster = start_cluster_with(released).await;
    let setup = cluster.client_from(0);
    setup.create(&Create { path: "/up".into(), ..Create::default() }).await.unwrap();
    let load = Arc::new(Load::default());
    let workers = start_workers(&cluster, &load, 3);

    replace(&mut cluster, 0, current, &load, &workers).await;
    assert_downgrade_is_refused(&mut cluster, released, current).await;
    replace(&mut cluster, 1, current, &load, &workers).await;
    let status = cluster.nodes[0].client().cluster().await.unwrap();
    assert_eq!(status.feature_level, 0, "a member runs the released version: {status:?}");

    replace(&mut cluster, 2, current, &load, &workers).await;
    wait_for_feature_level(&cluster, FEATURE_LEVEL_MAX).await;
    finish(&setup, &load, workers).await;
    cluster.wait_for_agreement().await;
    assert_old_node_cannot_join(&cluster, released).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn an_upgrade_from_the_latest_release_keeps_the_mode_and_the_blocks() {
    let release = Release::latest();
    upgrade_with_a_mode_and_a_block(release.commit, release.level).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn an_upgrade_from_the_older_release_0_12_keeps_the_mode_and_the_blocks() {
    upgrade_with_a_mode_and_a_block("4d65958", 11).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn an_upgrade_from_the_older_release_0_11_keeps_the_mode_and_the_blocks() {
    upgrade_with_a_mode_and_a_block("e4cd17c", 10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn an_upgrade_from_the_older_release_0_10_keeps_the_mode_and_the_blocks() {
    upgrade_with_a_mode_and_a_block("295d881", 9).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn an_upgrade_from_the_older_release_0_9_keeps_the_mode_and_the_blocks() {
    upgrade_with_a_mode_and_a_block("1331344", 8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn an_upgrade_from_the_older_release_0_8_keeps_the_mode_and_the_blocks() {
    upgrade_with_a_mode_and_a_block("3a080c1", 7).await;
}

/// Upgrades a cluster from `release`, which has the feature level `level`. Changes the mode and
/// blocks a client while both versions are running.
async fn upgrade_with_a_mode_and_a_block(release: &str, level: u32) {
    let cluster = upgrade_while_using_the_registry(release, level, async |node: &Node| {
        switch_to_strict_mode(node).await;
        block_a_client(node).await;
    })
    .await;
    assert_all_nodes_are_strict(&cluster).await;
    assert!(lists_textbook_service(&cluster, "after").await);
    assert_all_nodes_block_the_client(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn an_upgrade_from_the_older_release_0_7_keeps_the_mode() {
    let cluster = upgrade_while_using_the_registry("1a5b38c", 6, switch_to_strict_mode).await;
    assert_all_nodes_are_strict(&cluster).await;
    assert!(lists_textbook_service(&cluster, "after").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn an_unfinished_upgrade_from_the_older_release_0_7_can_be_reverted() {
    revert_unfinished_upgrade("1a5b38c", 6).await;
}

/// Upgrades one node from `release`, which has the feature level `level`, and downgrades it again.
async fn revert_unfinished_upgrade(release: &str, level: u32) {
    let released = program(release);
    let mut cluster = start_cluster_with(&released).await;
    wait_for_feature_level(&cluster, level).await;

    // The feature level does not rise, so the release must still accept an upgraded data directory.
    for (round, program) in [Path::new(ROOST), &released].into_iter().enumerate() {
        cluster.nodes[0].stop().await;
        run(&mut cluster, 0, program);
        cluster.nodes[0].wait_until_ready().await;

        use_registry(&cluster, round, 0).await;
        cluster.wait_for_agreement().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn an_upgrade_from_the_older_release_0_6_changes_nothing_until_the_mode_is_changed() {
    let cluster = upgrade_while_using_the_registry("6962eff", 5, mode_cannot_be_changed).await;
    assert_old_node_cannot_join(&cluster, &program("6962eff")).await;

    assert!(!lists_textbook_service(&cluster, "before").await);
    mode_can_be_changed(&cluster).await;
    assert!(!lists_textbook_service(&cluster, "after").await);
    assert!(lists_textbook_service(&Cluster::start(1).await, "new").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn a_strict_cluster_cannot_be_created_with_a_member_of_the_older_release_0_6() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let mut nodes = [1, 2].map(|id| Node::new(id, dir.path(), &ports));
    start(&mut nodes[0], Path::new(ROOST), "");
    start(&mut nodes[1], &program("6962eff"), "");

    let mut init = "init --strict".to_owned();
    for node in &mut nodes {
        node.wait_until_up().await;
        init += &format!(" --member={}=127.0.0.1:{},{}", node.id, node.peer, node.endpoint());
    }

    // The old node does not know the mode, and must not create a cluster without it either.
    for receiver in &nodes {
        let result = Shell { endpoints: receiver.endpoint() }.run(&init).await;
        assert_ne!(result.code, 0, "{result:?}");
        if receiver.id == 1 {
            assert!(result.err.contains("node 2") && result.err.contains("0.7.0"), "{result:?}");
        }

        for node in &nodes {
            let status = node.client().impatient().cluster().await.unwrap();
            assert_eq!(status.cluster_id, None, "node {} after {result:?}", node.id);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn nodes_of_the_older_release_0_5_and_later_agree_on_locks_drains_and_overrides() {
    upgrade_while_using_the_registry("eed0aaf", 4, undo_reports_the_lost_counter).await;
}

/// Upgrades a cluster from `release`, which has the feature level `level`, and checks that both
/// versions agree on locks, drains and overrides. Calls `while_mixed` with an upgraded node when
/// only node 3 still runs the release.
async fn upgrade_while_using_the_registry(
    release: &str,
    level: u32,
    while_mixed: impl AsyncFnOnce(&Node),
) -> Cluster {
    let mut cluster = start_cluster_with(&program(release)).await;
    wait_for_feature_level(&cluster, level).await;
    let client = cluster.client_from(0).with_timeout(CALL_TIMEOUT);
    client.create(&Create { path: "/up".into(), ..Create::default() }).await.unwrap();
    let load = Arc::new(Load::default());
    let workers = start_workers(&cluster, &load, 1);

    // Each round leaves a drain, an override and held locks behind for the next one. Nodes are
    // upgraded from the first, so both versions lead while the cluster is mixed.
    for (round, (upgraded, leader)) in
        [(None, 0), (Some(0), 0), (None, 2), (Some(1), 2), (None, 1)].into_iter().enumerate()
    {
        if let Some(index) = upgraded {
            replace(&mut cluster, index, Path::new(ROOST), &load, &workers).await;
        }

        use_registry(&cluster, round, leader).await;

        // Paused workers send no heartbeats, so pause them only while the nodes are compared.
        let _paused = load.gate.write().await;
        cluster.wait_for_agreement().await;
        assert_eq!(client.cluster().await.unwrap().feature_level, level);
    }
    while_mixed(&cluster.nodes[0]).await;
    let paused = load.gate.write().await;
    cluster.wait_for_agreement().await;
    drop(paused);

    replace(&mut cluster, 2, Path::new(ROOST), &load, &workers).await;
    wait_for_feature_level(&cluster, FEATURE_LEVEL_MAX).await;
    finish(&client, &load, workers).await;
    use_registry(&cluster, 5, 0).await;
    cluster.wait_for_agreement().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn an_upgrade_from_the_older_release_0_4_costs_no_provider() {
    an_upgrade_costs_no_provider("fbeb49c", 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn an_upgrade_from_the_older_release_0_3_costs_no_provider() {
    an_upgrade_costs_no_provider("4e27f13", 2).await;
}

/// Upgrades a cluster from `release`, which has the feature level `level`, and checks that no
/// provider is lost.
async fn an_upgrade_costs_no_provider(release: &str, level: u32) {
    let released = program(release);
    let mut cluster = start_cluster_with(&released).await;
    wait_for_feature_level(&cluster, level).await;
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
    let workers = start_workers(&cluster, &load, 1);
    let consul = cluster.ports.get(30);
    cluster.nodes[0].more = format!("[consul]\nlisten = \"127.0.0.1:{consul}\"\n");

    for index in 0..3 {
        let status = cluster.nodes[index].client().cluster().await.unwrap();
        assert_eq!(status.feature_level, level, "a member runs {release}: {status:?}");
        replace(&mut cluster, index, Path::new(ROOST), &load, &workers).await;
        if index == 0 {
            let (status, body) = put_key(&cluster, index).await;
            let names_old_node = body.contains("roost 0.5.0 on every member: node 2 runs 0.");
            assert!(status == 503 && names_old_node, "{status}: {body}");
            nodes_of_both_versions_show_the_same_checks(&cluster, consul).await;
            let _paused = load.gate.write().await;
            cluster.wait_for_agreement().await;
        }
    }

    wait_for_feature_level(&cluster, FEATURE_LEVEL_MAX).await;
    assert_eq!(put_key(&cluster, 0).await.0, 200);
    finish(&client, &load, workers).await;
    cluster.wait_for_agreement().await;
    assert_eq!(client.service("web").await.unwrap().providers.len(), 1);
    assert_eq!(*lost.lock(), [""; 0], "a live instance has disappeared");
}

/// Reports a check through the Consul API of an upgraded node, and checks that all nodes agree on
/// the instance's status.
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
        let response = http.put(url).body(body).send().await.unwrap();
        assert!(response.status().is_success(), "{path}: {:?}", response.text().await);

        eventually(&format!("{status} on every node"), async || {
            for node in &cluster.nodes {
                let service = node.client().service("pay").await.ok()?;
                if service.providers.first()?.status != status {
                    return None;
                }
            }
            Some(())
        })
        .await;
    }
}

/// Checks that the released binary refuses an upgraded data directory and leaves it unchanged.
async fn assert_downgrade_is_refused(cluster: &mut Cluster, released: &Path, current: &Path) {
    cluster.nodes[0].stop().await;
    let before = dump(&cluster.nodes[0]).await;

    run(cluster, 0, released);
    let status = cluster.nodes[0].process().wait_for_exit().await;
    let output = cluster.nodes[0].process().output();
    assert_eq!(status.code(), Some(1), "{output}");
    let last = output.lines().last().unwrap_or_default();
    assert!(last.contains("has format 5") && last.contains("run the newer version"), "{output}");
    assert_eq!(dump(&cluster.nodes[0]).await, before);

    run(cluster, 0, current);
    cluster.nodes[0].wait_until_ready().await;
}

async fn dump(node: &Node) -> String {
    let outcome = roost("", &["dump", &node.data_dir().display().to_string()]).await;
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    outcome.out
}

async fn assert_old_node_cannot_join(cluster: &Cluster, released: &Path) {
    let mut old = Node::new(4, cluster.dir.path(), &cluster.ports);
    start(&mut old, released, "");
    old.wait_until_up().await;

    let err = cluster.client_from(0).add_learner(&member(cluster, &old)).await.unwrap_err();
    let message = err.to_string();
    assert!(
        message.contains("node 4") && message.contains("run roost 0.14.0 or later"),
        "{message}"
    );
    let status = old.client().impatient().cluster().await.unwrap();
    assert_eq!(status.cluster_id, None, "the node was not asked to join");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn this_version_and_the_latest_release_exchange_votes_transfers_and_snapshots() {
    let released = program(Release::latest().commit);
    lead_another_version(Path::new(ROOST), &released).await;
    lead_another_version(&released, Path::new(ROOST)).await;
}

/// Lets node 1, which runs `leader`, take over from and lead two nodes that run `follower`.
async fn lead_another_version(leader: &Path, follower: &Path) {
    // The long lease keeps a busy machine from causing elections.
    let config =
        "[raft]\nelection_ms_max = 10000\nsnapshot_log_bytes = 1048576\nlog_entries_kept = 0\n";
    let mut cluster = start_mixed_cluster([leader, follower, follower], config).await;
    let client = cluster.client_from(0).with_timeout(CALL_TIMEOUT);
    client.create(&Create { path: "/up".into(), ..Create::default() }).await.unwrap();
    let load = Arc::new(Load::default());
    let workers = start_workers(&cluster, &load, 2);

    client.transfer_leader(3).await.unwrap();
    wait_for_progress(&workers).await;

    // From here on, every quorum consists of one node of each version. Node 1 campaigns first,
    // and the pause ensures that its log is long enough.
    let paused = load.gate.write().await;
    cluster.wait_for_agreement().await;
    cluster.nodes[2].kill9();
    drop(paused);
    wait_for_progress(&workers).await;

    // A leader votes during its own lease only if it recognizes the request as a transfer.
    for successor in [2, 1] {
        client.transfer_leader(successor).await.unwrap();
        wait_for_progress(&workers).await;
    }

    let missed = cluster.nodes[0].client().cluster().await.unwrap().last_log;
    eventually("the leader has purged entries that node 3 lacks", async || {
        client.set("/up", vec![b'x'; 200_000], None).await.unwrap();
        let status = cluster.nodes[0].client().cluster().await.unwrap();
        (status.purged > missed).then_some(())
    })
    .await;
    run(&mut cluster, 2, follower);
    cluster.nodes[2].wait_until_ready().await;
    assert_eq!(cluster.leader().await, 0, "node 1 has sent the snapshot");

    finish(&client, &load, workers).await;
    cluster.wait_for_agreement().await;
}
