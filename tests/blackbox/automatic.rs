//! Tests of automatic membership: forming a cluster, replacing nodes, and the loss of most disks.

use std::fs;

use crate::harness::{Cluster, CommandOutput, Node, Shell, eventually};

/// Turns on automatic membership in the configuration of all nodes.
fn make_automatic(cluster: &mut Cluster) {
    let join: Vec<String> =
        cluster.nodes.iter().map(|node| format!("127.0.0.1:{}", node.peer)).collect();
    for node in &mut cluster.nodes {
        node.id = 0;
        node.more = format!("[membership]\njoin = {join:?}\npromote_after_ms = 0\n");
    }
}

fn configure() -> (Cluster, Shell) {
    let mut cluster = Cluster::configure(1..=3, |_, _| {});
    make_automatic(&mut cluster);
    let shell = Shell { endpoints: cluster.endpoints() };
    (cluster, shell)
}

async fn init(cluster: &Cluster, flags: &str) -> CommandOutput {
    let record = cluster.dir.path().join("record");
    let shell = Shell { endpoints: cluster.endpoints() };
    shell.run(&format!("init --strict --wait --record {} {flags}", record.display())).await
}

/// Starts a cluster of three nodes, which all have the znode `/kept`.
async fn start() -> (Cluster, Shell) {
    let (mut cluster, shell) = configure();
    cluster.nodes.iter_mut().for_each(Node::spawn);
    let created = init(&cluster, "").await;
    assert_eq!(created.out, "initialized, voters: 1, 2, 3\n", "{created:?}");
    assert!(!created.err.contains("protective mode"), "{created:?}");

    cluster.wait_until_all_ready().await;
    shell.ok("create /kept value").await;
    cluster.wait_for_agreement().await;
    (cluster, shell)
}

fn lose_disks(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::kill9);
    for node in nodes {
        fs::remove_dir_all(node.data_dir()).unwrap();
        node.spawn();
    }
}

/// Waits until every node is a voter, there are no other members, and all have `/kept`. Returns the
/// ids of the nodes.
async fn wait_until_healed(cluster: &Cluster) -> Vec<u64> {
    let mut ids = Vec::new();
    for node in &cluster.nodes {
        let id = eventually("the node is one of three voters", async || {
            let status = node.client().impatient().cluster().await.ok()?;
            let roles = status.members.iter().map(|member| member.role.as_str());
            (status.accepts_writes == Some(true) && roles.eq(["voter"; 3])).then_some(status.node)
        });
        ids.push(id.await);
    }

    cluster.wait_for_agreement().await;
    assert_eq!(Shell { endpoints: cluster.endpoints() }.ok("get /kept").await.trim(), "value");
    ids
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_creates_nothing_while_a_node_is_silent() {
    let (mut cluster, _) = configure();
    for node in &mut cluster.nodes[..2] {
        node.spawn();
        node.wait_until_up().await;
    }

    let output = init(&cluster, "--nodes 2 --timeout 3s").await;
    assert!(output.code == 3 && output.err.contains("no response from"), "{output:?}");
    assert!(!cluster.dir.path().join("record").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_disk_or_was_removed_becomes_a_voter_again() {
    let (mut cluster, shell) = start().await;
    lose_disks(&mut cluster.nodes[..1]);
    let ids = wait_until_healed(&cluster).await;
    assert!(ids[0] > 3 && ids[1..] == [2, 3], "{ids:?}");
    assert_eq!(init(&cluster, "").await.out, "the cluster exists already\n");

    let second = Shell { endpoints: cluster.nodes[1].endpoint() };
    let audit = second.ok("audit").await;
    assert!(audit.contains("demote_member") && audit.contains("taken over"), "{audit}");

    cluster.nodes[2].stop().await;
    assert_eq!(shell.run("leave --node 3 --force").await.code, 0);
    cluster.nodes[2].spawn();
    assert!(wait_until_healed(&cluster).await[2] > ids[0]);
    assert!(cluster.nodes[2].data_dir().join("previous/raft").is_dir());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for nodes that never return"]
async fn a_survivor_recovers_the_cluster_only_on_request() {
    let (mut cluster, shell) = start().await;
    let recover = format!("recover --config {}", cluster.nodes[2].dir.join("node.toml").display());
    shell.fails(1, &recover, &["--force"]).await;
    let recover = format!("{recover} --force");
    let refused = shell.run(&recover).await;
    assert!(refused.code == 1 && refused.err.contains("there is a leader"), "{refused:?}");

    for is_stopped in [false, true] {
        let survivor = cluster.nodes[2].client().impatient();
        let before = survivor.cluster().await.unwrap().cluster_id;
        lose_disks(&mut cluster.nodes[..2]);
        eventually("the survivor asks for a recovery", async || {
            survivor.cluster().await.ok()?.obstacle.filter(|text| text.contains("roost recover"))
        })
        .await;

        if is_stopped {
            cluster.nodes[2].kill9();
        }
        let recovered = shell.run(&recover).await;
        assert_eq!(recovered.code, 0, "{recovered:?}");
        if is_stopped {
            cluster.nodes[2].spawn();
        }

        wait_until_healed(&cluster).await;
        assert_ne!(cluster.nodes[2].client().cluster().await.unwrap().cluster_id, before);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_the_loss_of_all_disks_only_a_restore_creates_a_cluster() {
    let (mut cluster, shell) = start().await;
    let file = cluster.dir.path().join("backup").display().to_string();
    cluster.nodes[0].stop().await;
    shell.ok(&format!("backup --offline {} {file}", cluster.nodes[0].data_dir().display())).await;
    cluster.nodes[0].spawn();
    let early = shell.run(&format!("restore --wait {file}")).await;
    assert!(early.code == 1 && early.err.contains("has data"), "{early:?}");

    lose_disks(&mut cluster.nodes);
    let refused = init(&cluster, "").await;
    assert!(refused.code == 1 && refused.err.contains("roost restore --wait"), "{refused:?}");

    let record = cluster.dir.path().join("another-record");
    let restore = format!("restore --wait --record {} {file}", record.display());
    let restored = shell.run(&restore).await;
    assert_eq!(restored.code, 0, "{restored:?}");
    assert_eq!(wait_until_healed(&cluster).await, [1, 2, 3]);
    assert!(record.exists());
    assert!(shell.ok(&restore).await.contains("nothing was restored"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_fixed_ids_keeps_them_and_continues_beyond_255() {
    let mut cluster = Cluster::start_with(1..=3, |node, _| node.id += 252).await;
    Shell { endpoints: cluster.endpoints() }.ok("create /kept value").await;
    make_automatic(&mut cluster);
    for node in &mut cluster.nodes {
        node.stop().await;
        node.spawn();
        node.wait_until_ready().await;
    }

    lose_disks(&mut cluster.nodes[..1]);
    let ids = wait_until_healed(&cluster).await;
    assert!(ids[0] > 255 && ids[1..] == [254, 255], "{ids:?}");

    // The new node can write and lead, and a snapshot with its writes can be loaded.
    let shell = Shell { endpoints: cluster.nodes[0].endpoint() };
    shell.ok("create /later value").await;
    shell.ok(&format!("transfer --to {}", ids[0])).await;
    cluster.nodes[0].stop().await;
    let file = cluster.dir.path().join("backup").display().to_string();
    shell.ok(&format!("backup --offline {} {file}", cluster.nodes[0].data_dir().display())).await;
    shell.ok(&format!("backup verify {file}")).await;
}
