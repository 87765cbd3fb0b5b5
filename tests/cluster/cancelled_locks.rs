//! Tests etcd's `Lock` and `Campaign` calls that are cancelled while their node is cut off.

use std::sync::Arc;
use std::time::Duration;

use roost::etcd;
use roost::node::{Consistency, Node};
use roost::types::{NodeId, Zxid};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::harness::{Cluster, Setup, keep_clock_steps_small, until};

/// The name `job` in base64.
const NAME: &str = "am9i";

const HOLDER: i64 = 1;
const WAITER: i64 = 2;

/// The JSON gateway of one node.
struct Gateway(u16);

impl Gateway {
    async fn open(cluster: &Cluster, id: NodeId) -> Gateway {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = etcd::EtcdServer::new(cluster.node(id), port, CancellationToken::new());
        tokio::spawn(etcd::serve(listener.into(), server));
        Gateway(port)
    }

    async fn call(&self, method: &str, request: Value) -> Value {
        let url = format!("http://127.0.0.1:{}/v3/{method}", self.0);
        let response = reqwest::Client::new().post(url).json(&request).send().await.unwrap();
        response.error_for_status().unwrap().json().await.unwrap()
    }
}

fn count_candidates(node: &Node) -> usize {
    node.local().get("/etcd/job").map_or(0, |folder| folder.num_children())
}

async fn wait_for_candidates(node: Node, count: usize) {
    let has_count = || (count_candidates(&node) == count).then_some(());
    until(&format!("there are {count} candidates"), has_count).await;

    // By the end of this read, a waiting call has found its predecessor.
    node.read(Consistency::Linearizable, Zxid(0)).await.unwrap();
}

/// Lets a call wait at a follower, cuts that follower off, cancels the call, and releases the lock.
/// Returns the follower, and the leader's gateway.
async fn cancel_during_cut(method: &str) -> (Arc<Cluster>, NodeId, Gateway) {
    let cluster = Cluster::start(3, Setup::default()).await;
    tokio::spawn(keep_clock_steps_small());
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    let healthy = Gateway::open(&cluster, leader).await;
    let cut_off = Gateway::open(&cluster, follower).await;

    for lease in [HOLDER, WAITER] {
        healthy.call("lease/grant", json!({"ID": lease, "TTL": 600})).await;
    }
    healthy.call(method, json!({"name": NAME, "lease": HOLDER})).await;
    tokio::select! {
        _ = cut_off.call(method, json!({"name": NAME, "lease": WAITER})) => panic!("two holders"),
        () = wait_for_candidates(cluster.node(follower), 2) => cluster.isolate(follower),
    }

    healthy.call("lease/revoke", json!({"ID": HOLDER})).await;
    (cluster, follower, healthy)
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_call_does_not_keep_the_lock() {
    for (method, cut_s) in [("lock/lock", 6), ("election/campaign", 45)] {
        let (cluster, follower, _) = cancel_during_cut(method).await;
        sleep(Duration::from_secs(cut_s)).await;

        cluster.rejoin(follower);
        wait_for_candidates(cluster.node(follower), 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_call_does_not_release_the_lock_that_its_retry_has_acquired() {
    for cut_ms in [100, 6_000] {
        let (cluster, follower, healthy) = cancel_during_cut("lock/lock").await;
        healthy.call("lock/lock", json!({"name": NAME, "lease": WAITER})).await;
        sleep(Duration::from_millis(cut_ms)).await;

        cluster.rejoin(follower);
        cluster.node(follower).wait_for_pending_writes().await;
        cluster.settled().await;
        assert_eq!(count_candidates(&cluster.node(follower)), 1, "after a cut of {cut_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_cancelled_before_its_key_is_committed_does_not_keep_the_lock() {
    let cluster = Cluster::start(3, Setup::default()).await;
    tokio::spawn(keep_clock_steps_small());
    let leader = cluster.leader().await;
    let gateway = Gateway::open(&cluster, leader).await;
    gateway.call("lease/grant", json!({"ID": WAITER, "TTL": 600})).await;
    for other in cluster.others(leader) {
        cluster.delay(leader, other, Duration::from_millis(150));
    }

    let call = gateway.call("lock/lock", json!({"name": NAME, "lease": WAITER}));
    assert!(tokio::time::timeout(Duration::from_millis(100), call).await.is_err());

    wait_for_candidates(cluster.node(leader), 1).await;
    wait_for_candidates(cluster.node(leader), 0).await;
}
