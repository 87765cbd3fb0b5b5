//! Exercises clients and operator commands during a rolling upgrade. Version 0.5.0 has other rules
//! for locks, drains and overrides, and version 0.6.0 does not know the cluster's mode. Version
//! 0.7.0 knows the mode, and version 0.8.0 also knows the blocks of clients.

use roost::types::Feature;
use serde_json::json;

use crate::etcd::{Etcd, encode};
use crate::harness::{Cluster, Node, ROOST, Shell, eventually, roost};
use crate::upgrade::{etcd_port, zk_port};
use crate::zookeeper::{EPHEMERAL, SEQUENTIAL, ZooKeeper};

/// A lock value that version 0.5.0 mistakes for an instance.
const HOLDER: &str = r#"{"host":"192.0.2.9","port":80}"#;

/// An address that no client of these tests has.
const BLOCKED: &str = "192.0.2.99";

/// Makes the node at index `leader` the leader, then uses locks, elections, instances, drains and
/// overrides through every node. Each `round` uses its own names.
pub(crate) async fn use_registry(cluster: &Cluster, round: usize, leader: usize) {
    let shell = Shell { endpoints: cluster.endpoints() };
    eventually("the chosen leader", async || {
        if cluster.leader().await == leader {
            return Some(());
        }
        shell.run(&format!("transfer --to {}", cluster.nodes[leader].id)).await;
        None
    })
    .await;

    let mut expiring = Vec::new();
    for (index, node) in cluster.nodes.iter().enumerate() {
        let name = format!("r{round}n{index}");
        let etcd = Etcd { port: etcd_port(cluster, index) };

        contend_in_etcd(&etcd, &name).await;
        steer_etcd_instances(&etcd, node, &name).await;
        write_under_lock(node, &name).await;
        expiring.push(abandon_session(cluster, node, &name).await);
    }

    // Expiry is where the versions differ most. Either may keep the session, but both must agree.
    let client = cluster.client_from(0);
    for session in expiring {
        eventually("an expired or suspect session", async || {
            let suspect = format!("/roost/suspects/{session}");
            let is_suspect = client.get(&suspect, client.reads()).await.is_ok();
            let has_ended = client
                .session(&session)
                .await
                .is_err_and(|error| error.is("no_node") || error.is("session_expired"));
            (is_suspect || has_ended).then_some(())
        })
        .await;
    }
}

/// Writes under `roost lock`, which must work whether or not the cluster supports fences.
async fn write_under_lock(node: &Node, name: &str) {
    let has_locks = node.client().lock_queue("/job").await.is_ok();

    // `roost kv` writes Consul's keys, which version 0.5.0 does not have.
    let level = node.client().cluster().await.unwrap().feature_level;
    let has_keys = level >= Feature::ConsulKeys.level();
    if has_locks && has_keys && cfg!(target_os = "linux") {
        let args = ["lock", "/job", "--ttl", "10m", "--", ROOST, "kv", "put", name, "done"];
        let output = roost(&node.endpoint(), &args).await;
        assert_eq!(output.code, 0, "{output:?}");
    }
}

/// Acquires locks and wins elections, both through etcd's services and with the recipes of client
/// libraries.
async fn contend_in_etcd(etcd: &Etcd, name: &str) {
    let lease = etcd.grant().await;
    let lock = json!({ "name": encode(&format!("{name}-lock")), "lease": lease });
    let key = etcd.call("lock/lock", lock.clone()).await["key"].clone();
    etcd.call("lock/unlock", json!({ "key": key })).await;
    etcd.call("lock/lock", lock).await;

    let election = encode(&format!("{name}-election"));
    let campaign =
        json!({ "name": election, "lease": lease, "value": encode("http://192.0.2.9:80") });
    etcd.call("election/campaign", campaign).await;

    assert!(etcd.put_if_absent(&format!("{name}-npm/{lease}"), "192.0.2.9:80", &lease).await);
    assert!(etcd.put_if_absent(&format!("{name}-jobs/job"), HOLDER, &lease).await);
    assert!(!etcd.put_if_absent(&format!("{name}-jobs/job"), HOLDER, &etcd.grant().await).await);
}

/// Registers three instances, drains the first and overrides the second.
async fn steer_etcd_instances(etcd: &Etcd, node: &Node, service: &str) {
    let shell = Shell { endpoints: node.endpoint() };
    let lease = etcd.grant().await;
    let register = async |id: u8| {
        etcd.put(&format!("{service}/{id}"), &format!("192.0.2.{id}:80"), &lease).await;
    };
    let expect_visible = async |ids: &[u8]| {
        let expected: Vec<String> = ids.iter().map(|id| format!("{service}/{id}")).collect();
        let what = format!("{expected:?} at node {}", node.id);
        eventually(&what, async || (etcd.list(service).await == expected).then_some(())).await;
    };
    for id in 1..=3 {
        register(id).await;
    }

    let drain = format!("drain /etcd/{service}/=1");
    let set_override = format!(
        "override set {service} --pattern /etcd/{service}/* --ip 192.0.2.2 --status out_of_service --reason r --force"
    );
    start_drain(&shell, &drain).await;
    shell.ok(&set_override).await;
    expect_visible(&[3]).await;

    shell.ok(&format!("{drain} --end")).await;
    shell.ok(&format!("override rm {service}")).await;
    expect_visible(&[1, 2, 3]).await;

    start_drain(&shell, &drain).await;
    shell.ok(&set_override).await;
    register(1).await;
    register(2).await;
    expect_visible(&[3]).await;
}

/// Runs the command `drain` without waiting for consumers. A node may just have been restarted, so
/// the command may warn that its consumers are still reconnecting, but about nothing else.
async fn start_drain(shell: &Shell, drain: &str) {
    let output = shell.run(&format!("{drain} --deadline 1h --no-wait")).await;
    let is_expected = |line: &str| line.contains("consumers that are reconnecting after an outage");
    assert!(output.code == 0 && output.err.lines().all(is_expected), "{drain}: {output:?}");
}

/// Opens a short session that holds a lock and an overridden instance, and returns its id. The
/// client then disappears.
async fn abandon_session(cluster: &Cluster, node: &Node, name: &str) -> String {
    let shell = Shell { endpoints: node.endpoint() };
    let service = format!("{name}-zk");
    shell.ok(&format!("create -p /services/{service}/providers")).await;
    shell.ok(&format!("create -p /locks/{name}")).await;
    shell.ok(&format!("override set {service} --service {service} --weight 7 --reason r")).await;

    let mut client = ZooKeeper::connect(vec![zk_port(&cluster.ports, node)], 4_000).await;
    client.create_with(&format!("/services/{service}/providers/a"), HOLDER, EPHEMERAL).await;
    client.create_with(&format!("/locks/{name}/n-"), HOLDER, EPHEMERAL | SEQUENTIAL).await;
    client.session().to_string()
}

/// Checks that an upgraded node in a mixed cluster restores data, but no sequential znodes that new
/// ones would collide with.
pub(crate) async fn undo_reports_the_lost_counter(node: &Node) {
    let shell = Shell { endpoints: node.endpoint() };
    shell.ok("create -p /mixed/config blue").await;
    shell.ok("create /mixed/queue").await;
    for _ in 0..3 {
        shell.ok("create --sequential /mixed/queue/n- message").await;
    }
    shell.ok("rm /mixed/queue/n-0000000000").await;
    shell.ok("rm -r /mixed").await;

    let result = shell.run("undo /mixed").await;
    assert!(result.code == 1 && result.err.contains("every member runs roost 0.6.0"), "{result:?}");
    assert_eq!(shell.ok("get /mixed/config").await.trim(), "blue");
    assert_eq!(shell.ok("ls /mixed/queue").await, "[]\n");
}

/// Checks that an upgraded node refuses to change the mode while node 3 runs version 0.6.0.
pub(crate) async fn mode_cannot_be_changed(node: &Node) {
    let shell = Shell { endpoints: node.endpoint() };
    let result = shell.run("mode strict --reason r --yes").await;
    let names_the_cause = ["node 3", "0.6.0", "0.7.0"].iter().all(|text| result.err.contains(text));
    assert!(result.code != 0 && names_the_cause, "{result:?}");
    assert_eq!(shell.json("mode").await["mode"], "protective");
}

/// Switches to strict mode through an upgraded node, while node 3 runs version 0.7.0 or later.
pub(crate) async fn switch_to_strict_mode(node: &Node) {
    let shell = Shell { endpoints: node.endpoint() };
    assert_eq!(shell.json("mode").await["mode"], "protective");
    shell.ok("mode strict --reason r --yes").await;
}

/// Checks that an upgraded cluster is in protective mode, and can be switched to strict mode.
pub(crate) async fn mode_can_be_changed(cluster: &Cluster) {
    let shell = Shell { endpoints: cluster.endpoints() };
    assert_eq!(shell.json("mode").await["mode"], "protective");

    shell.ok("mode strict --reason r --yes").await;
    assert_all_nodes_are_strict(cluster).await;
}

/// Checks that all nodes have the same state, and report strict mode.
pub(crate) async fn assert_all_nodes_are_strict(cluster: &Cluster) {
    cluster.wait_for_agreement().await;
    for node in &cluster.nodes {
        assert_eq!(Shell { endpoints: node.endpoint() }.json("mode").await["mode"], "strict");
    }
}

/// Blocks an address through an upgraded node, while node 3 runs version 0.8.0.
pub(crate) async fn block_a_client(node: &Node) {
    let shell = Shell { endpoints: node.endpoint() };
    let result = shell.run(&format!("access block {BLOCKED} --ttl 1h --reason r")).await;
    assert_eq!(result.code, 0, "{result:?}");
}

/// Checks that every node lists the block of [`block_a_client`].
pub(crate) async fn assert_all_nodes_block_the_client(cluster: &Cluster) {
    for node in &cluster.nodes {
        let listed = Shell { endpoints: node.endpoint() }.json("access blocks").await;
        assert_eq!(listed["blocks"][0]["client"], BLOCKED, "node {}: {listed}", node.id);
    }
}

/// Creates `/service/NAME/provider/HOST:PORT`, and returns whether the cluster lists that service.
pub(crate) async fn lists_textbook_service(cluster: &Cluster, name: &str) -> bool {
    let shell = Shell { endpoints: cluster.endpoints() };
    let token = shell.ok("session open --timeout-ms 120000").await;
    let providers = format!("/service/{name}/provider");
    let address = cluster.nodes[0].endpoint();
    shell.ok(&format!("create -p {providers}")).await;
    shell.ok(&format!("create --ephemeral --session {} {providers}/{address}", token.trim())).await;

    shell.ok("services").await.split_whitespace().any(|word| word == name)
}
