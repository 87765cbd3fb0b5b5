//! Tests that a batch deregistration is atomic even if nodes crash, and that it blocks the
//! instances for the requested time.

use std::time::Duration;

use roost::node::{Node, Request};
use roost::system::{TOMBSTONES, Tombstone, address_prefix};
use roost::types::{Code, CreateMode, Error, Op, Reply, SessionId, ZnodePath, Zxid};
use roost_net::testing::sample_or_full;

use crate::harness::{Cluster, LONG_SESSION_MS, Setup, in_time, until};
use crate::ops::{
    create, create_as, must_fail, must_succeed, open_session, request, session_request,
};

const INSTANCES: usize = 20;
const DATA: &[u8] = br#"{"host":"10.0.0.5","port":80}"#;

const LIST: &str = "/services/web/providers";

fn instance(index: usize) -> Op {
    create_as(&format!("{LIST}/{index}"), DATA, CreateMode::Ephemeral)
}

fn tombstone() -> ZnodePath {
    let scope = "/**".parse::<roost::policy::Pattern>().unwrap();
    Tombstone::Address { host: "10.0.0.5".to_owned(), port: None, scope }.path().unwrap()
}

/// Builds a request that removes all instances and blocks them for `block_ms`.
fn deregister(node: &Node, block_ms: u64, key: &str) -> Request {
    let tree = node.local();
    let chosen = tree.get(LIST).unwrap().children();
    let candidates =
        chosen.map(|path| (path.clone(), tree.get(path.as_str()).unwrap().stat().czxid));
    let deregister = Op::Deregister { candidates: candidates.collect() };

    let create_tombstone = create_as(tombstone().as_str(), "", CreateMode::Ttl(block_ms));
    let ops = Op::Multi(vec![create_tombstone, deregister]);
    Request { idempotency_key: Some(key.to_owned()), ..request(ops) }
}

async fn create_parents(node: &Node) {
    for parent in ["/services", "/services/web", LIST, "/roost", TOMBSTONES] {
        must_succeed(node, request(create(parent, b""))).await;
    }
}

/// Waits until no tombstone blocks the instances, and registers them all.
async fn register_all(node: &Node, session: SessionId) {
    let is_gone = || node.local().get(tombstone().as_str()).is_none().then_some(());
    until("the tombstone is removed", is_gone).await;
    for index in 0..INSTANCES {
        must_succeed(node, session_request(session, instance(index))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_deregistration_is_atomic_and_applied_once_even_if_the_leader_is_killed() {
    let cluster = Cluster::start(3, Setup { seed: 71, ..Setup::default() }).await;
    let mut first = true;
    for round in 0..sample_or_full(2, 6) {
        let leader = cluster.leader().await;
        let node = cluster.node(leader);
        let other = cluster.others(leader)[0];
        if std::mem::take(&mut first) {
            create_parents(&node).await;
        }
        let session = open_session(&node, LONG_SESSION_MS).await;
        register_all(&node, session).await;

        let key = format!("round-{round}");
        let deregistration = deregister(&node, 300, &key);
        let submitting = tokio::spawn({
            let node = node.clone();
            let deregistration = deregistration.clone();
            async move { node.submit(deregistration).await }
        });
        // Vary the timing. Sometimes the response has already arrived, which is worth testing too.
        tokio::time::sleep(Duration::from_millis(round % 4)).await;
        cluster.crash(leader, 0).await;
        let first_response = in_time("the response", submitting).await.unwrap();

        cluster.leader().await;
        let other = cluster.node(other);
        let retried = other.submit(deregistration).await.unwrap();
        let Ok(Reply::Multi(replies)) = &retried.result else { panic!("{:?}", retried.result) };
        let Some(Reply::Deregistered { paths }) = replies.last() else { panic!("{replies:?}") };
        assert_eq!(paths.len(), INSTANCES, "all of them in one transaction");
        match first_response {
            Ok(response) => assert_eq!(response, retried, "a retry gets the original response"),
            Err(err) => assert!(matches!(err, Error::OutcomeUnknown | Error::Stopping), "{err}"),
        }

        cluster.boot(leader).await;
        let tree = cluster.settled().await;
        assert_eq!(tree.get(LIST).unwrap().num_children(), 0);
        let removed_at: Zxid = tree.get(LIST).unwrap().stat().pzxid;
        assert_eq!(removed_at, retried.zxid, "all at the same zxid");
    }
}

#[tokio::test(start_paused = true)]
async fn deregistered_instance_is_blocked_on_every_node_until_its_tombstone_expires() {
    let cluster = Cluster::start(3, Setup { seed: 72, ..Setup::default() }).await;
    let node = cluster.node(1);
    create_parents(&node).await;
    let session = open_session(&node, LONG_SESSION_MS).await;
    register_all(&node, session).await;

    must_succeed(&node, deregister(&node, 2_000, "k")).await;
    let blocked_at_ms = cluster.clock.now_ms();
    assert!(tombstone().as_str().starts_with(&address_prefix("10.0.0.5", None)));
    for id in 1..=3 {
        let code = must_fail(&cluster.node(id), session_request(session, instance(0))).await;
        assert_eq!(code, Code::NoAuth, "through node {id}");
    }

    // The leader that removes the tombstone need not be the one that created it.
    let leader = cluster.leader().await;
    cluster.crash(leader, 0).await;
    cluster.leader().await;
    let node = cluster.node(cluster.others(leader)[0]);
    let gone = || node.local().get(tombstone().as_str()).is_none().then_some(());
    until("the tombstone is removed", gone).await;

    let waited_ms = cluster.clock.now_ms() - blocked_at_ms;
    assert!(waited_ms >= 1_500, "after {waited_ms} ms");
    register_all(&node, session).await;
}
