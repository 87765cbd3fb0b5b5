//! Undo and restore must not weaken locks and queues, and must report what they skip.

use crate::etcd::NO_LEASE;
use crate::harness::{Cluster, Shell, eventually};
use crate::protocols::TestNode;
use crate::zookeeper::{EPHEMERAL, SEQUENTIAL, ZooKeeper};

/// Lock data that looks like an instance, because a lock holder often stores its address.
const HOLDER: &str = r#"{"host":"10.0.0.5","port":80}"#;

/// Joins the queue of the lock `/app/lock`, and returns the new znode.
async fn contend(client: &mut ZooKeeper) -> String {
    client.create_with("/app/lock/n-", HOLDER, EPHEMERAL | SEQUENTIAL).await
}

/// Acquires and releases the lock `count` times.
async fn use_lock(client: &mut ZooKeeper, count: usize) {
    for _ in 0..count {
        let znode = contend(client).await;
        assert!(client.delete(&znode).await);
    }
}

/// Returns a node, a client that holds a heavily used lock, and the client's lock znode.
async fn hold_lock() -> (TestNode, ZooKeeper, String) {
    let node = TestNode::start().await;
    node.shell.ok("create -p /app/lock").await;

    let mut holder = node.connect().await;
    use_lock(&mut holder, 5).await;
    let held = contend(&mut holder).await;
    (node, holder, held)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_an_undo_new_contenders_queue_behind_the_holder() {
    let (node, mut holder, held) = hold_lock().await;
    let mut waiter = node.connect().await;
    let waiting = contend(&mut waiter).await;

    node.shell.ok("rm -r /app").await;
    let report = node.shell.ok("undo /app").await;

    assert!(node.exists(&held).await, "{report}");
    assert!(report.contains(&format!("cannot restore {waiting}: it was waiting")), "{report}");
    assert!(contend(&mut waiter).await > waiting);

    // Repeating the undo must not bring the lock back after its release.
    assert!(holder.delete(&held).await);
    let first = node.shell.json("undo").await["deletions"][0]["deletion"].to_string();
    node.shell.ok("rm -r /app").await;
    node.shell.ok(&format!("undo {first}")).await;
    assert!(!node.exists(&held).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_does_not_bring_back_a_lock_that_was_released() {
    let (node, mut holder, held) = hold_lock().await;

    node.shell.ok("rm -r /app").await;
    assert!(!holder.delete(&held).await);
    let report = node.shell.ok("undo /app").await;

    assert!(!node.exists(&held).await);
    assert!(report.contains(&format!("cannot restore {held}")), "{report}");
    assert_eq!(contend(&mut holder).await, "/app/lock/n-0000000006");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_raises_the_counter_of_a_recreated_folder_and_never_lowers_it() {
    let (node, mut holder, held) = hold_lock().await;
    node.shell.ok("rm -r /app").await;
    let deletion = node.shell.json("undo").await["deletions"][0]["deletion"].to_string();

    node.shell.ok("create -p /app/lock").await;
    let new_holder = contend(&mut node.connect().await).await;
    let report = node.shell.ok("undo /app").await;

    assert!(report.contains("restored the sequence counter of /app/lock\n"), "{report}");
    assert!(node.exists(&new_holder).await && !node.exists(&held).await);
    assert_eq!(contend(&mut holder).await, "/app/lock/n-0000000006");

    node.shell.ok(&format!("undo {deletion}")).await;
    assert_eq!(contend(&mut holder).await, "/app/lock/n-0000000007");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_restores_a_queue_with_its_counter() {
    let mut cluster = Cluster::start(3).await;
    let shell = Shell { endpoints: cluster.nodes[0].endpoint() };
    shell.ok("create /queue").await;
    for _ in 0..3 {
        shell.ok("create --sequential /queue/n- message").await;
    }
    shell.ok("rm /queue/n-0000000002").await;
    shell.ok("rm -r /queue").await;

    // The deletion can still be undone through a node that has restarted since.
    cluster.nodes[0].stop().await;
    cluster.nodes[0].spawn();
    cluster.nodes[0].wait_until_ready().await;
    eventually("the deletion", async || shell.ok("undo").await.contains("/queue").then_some(()))
        .await;
    shell.ok("undo /queue").await;

    assert_eq!(shell.ok("ls /queue").await, "[n-0000000000, n-0000000001]\n");
    assert_eq!(shell.ok("create --sequential /queue/n- x").await, "Created /queue/n-0000000003\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_brings_back_data_and_counters_but_no_lock() {
    let (node, mut holder, held) = hold_lock().await;
    node.shell.ok("create /app/config blue").await;
    holder.create_with("/app/leader", HOLDER, EPHEMERAL).await;

    // This candidate looks exactly like a go-zero instance, except for the condition.
    let lease = node.etcd.grant().await;
    assert!(node.etcd.put_if_absent(&format!("election/{lease}"), "10.0.0.5:80", &lease).await);
    node.etcd.put("election/term", "7", NO_LEASE).await;
    let backup = node.back_up().await;

    assert!(holder.delete(&held).await);
    use_lock(&mut holder, 4).await;
    node.shell.ok("rm -r /app").await;
    node.etcd.delete_directory("election").await;
    let outcome = node.shell.run(&format!("restore {backup} --path / --force")).await;

    assert_eq!(outcome.code, 0, "{outcome:?}");
    assert_eq!(node.shell.ok("get /app/config").await.trim(), "blue");
    assert_eq!(node.etcd.list("election").await, ["election/term"]);
    for lock in [held.as_str(), "/app/leader", &format!("/etcd/election/={lease}")] {
        assert!(!node.exists(lock).await, "{lock}");
        assert!(outcome.out.contains(&format!("cannot restore {lock}")), "{outcome:?}");
    }

    // The counter had advanced since the backup.
    assert_eq!(contend(&mut holder).await, "/app/lock/n-0000000010");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_does_not_overwrite_the_value_of_a_lock() {
    let node = TestNode::start().await;
    node.shell.ok("create -p /app/leader nobody").await;
    let backup = node.back_up().await;

    node.shell.ok("rm /app/leader").await;
    let mut holder = node.connect().await;
    holder.create_with("/app/leader", HOLDER, EPHEMERAL).await;
    let outcome =
        node.shell.run(&format!("restore {backup} --path /app --overwrite --force")).await;

    assert!(outcome.code == 0 && outcome.out.contains("cannot restore /app/leader"), "{outcome:?}");
    assert_eq!(node.shell.ok("get /app/leader").await.trim(), HOLDER);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undoing_the_deletion_of_an_etcd_prefix_returns_all_data_and_instances() {
    let node = TestNode::start().await;
    let etcd = &node.etcd;
    let lease = etcd.grant().await;
    for key in ["app/colour", "app/day-1766500000", "app/jobs/0000000001"] {
        etcd.put(key, "data", NO_LEASE).await;
    }
    etcd.put("app/shop/1", "10.0.0.5:80", &lease).await;
    let keys = etcd.list("app").await;
    assert!(etcd.put_if_absent("app/shop/2", "10.0.0.5:80", &lease).await);

    etcd.delete_directory("app").await;
    let report = node.shell.ok("undo /etcd/app").await;

    assert_eq!(etcd.list("app").await, keys);
    assert!(report.contains("cannot restore /etcd/app/shop/=2: it has a lease"), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_restores_more_data_than_fits_into_one_transaction() {
    let node = TestNode::start().await;
    let value = "x".repeat(1_000_000);
    for index in 0..8 {
        node.etcd.put(&format!("large/{index}"), &value, NO_LEASE).await;
    }

    node.etcd.delete_directory("large").await;
    let undone = node.shell.json("undo /etcd/large").await;

    assert_eq!(undone["restored"].as_array().unwrap().len(), 8, "{undone}");
}
