//! Tests that the leader applies overrides to the tree and later removes their effects, even across
//! leader changes.

use std::sync::Arc;

use roost::node::Node;
use roost::tree::Tree;
use roost::types::{CreateMode, Op};

use crate::harness::{Cluster, Setup, until};
use crate::ops::{create, create_as, must_succeed, open_session, request, session_request};

const POLICY: &str =
    r#"{"set_by":"a test","reason":"it is slow","pattern":"/dubbo/*/providers/*","weight":0}"#;
const PROVIDER: &str = "dubbo%3A%2F%2F10.0.0.5%3A20880%2Fcom.a.Demo%3Fside%3Dprovider";

/// Starts three nodes and creates the parent znodes for providers and policies. Also returns
/// node 1.
async fn start_with_parents(seed: u64) -> (Arc<Cluster>, Node) {
    let cluster = Cluster::start(3, Setup { seed, ..Setup::default() }).await;
    let node = cluster.node(1);
    for parent in [
        "/dubbo",
        "/dubbo/com.a.Demo",
        "/dubbo/com.a.Demo/providers",
        "/roost",
        "/roost/policies",
        "/roost/policies/overrides",
    ] {
        must_succeed(&node, request(create(parent, b""))).await;
    }
    (cluster, node)
}

fn configurator_count(tree: &Arc<Tree>) -> usize {
    tree.get("/dubbo/com.a.Demo/configurators").map_or(0, |znode| znode.num_children())
}

#[tokio::test(start_paused = true)]
async fn override_applies_and_expires_with_its_effects_across_a_leader_change() {
    let (cluster, node) = start_with_parents(73).await;
    let session = open_session(&node, 60_000).await;
    let provider = format!("/dubbo/com.a.Demo/providers/{PROVIDER}");
    must_succeed(&node, session_request(session, create_as(&provider, "", CreateMode::Ephemeral)))
        .await;
    let first = cluster.leader().await;
    let second = cluster.others(first)[0];

    // The TTL is long enough to kill a leader in the meantime.
    let policy = "/roost/policies/overrides/slow";
    must_succeed(&node, request(create_as(policy, POLICY, CreateMode::Ttl(8_000)))).await;
    let other = cluster.node(second);
    until("consumers see the override", || (configurator_count(&other.local()) == 1).then_some(()))
        .await;

    cluster.crash(first, 0).await;
    cluster.leader().await;
    until("the override has expired", || other.local().get(policy).is_none().then_some(())).await;
    until("the override's effects are removed", || {
        (configurator_count(&other.local()) == 0).then_some(())
    })
    .await;

    let tree = other.local();
    assert_eq!(tree.get("/roost/effects").unwrap().num_children(), 0);
    assert!(tree.get(&provider).is_some());
}

#[tokio::test(start_paused = true)]
async fn dubbo_provider_with_weight_0_gets_no_traffic_after_a_restart() {
    let (_cluster, node) = start_with_parents(74).await;
    let provider = format!("/dubbo/com.a.Demo/providers/{PROVIDER}");
    let register = || create_as(&provider, "", CreateMode::Ephemeral);
    let mut session = open_session(&node, 60_000).await;
    must_succeed(&node, session_request(session, register())).await;

    let policy = "/roost/policies/overrides/slow";
    must_succeed(&node, request(create_as(policy, POLICY, CreateMode::Persistent))).await;
    until("consumers see the override", || (configurator_count(&node.local()) == 1).then_some(()))
        .await;
    let tree = node.local();
    let first = tree.get("/dubbo/com.a.Demo/configurators").unwrap().children().next().unwrap();
    let created_zxid = tree.get(first.as_str()).unwrap().stat().czxid;

    for _ in 0..3 {
        must_succeed(&node, request(Op::CloseSession { session, unless_moved_from: None })).await;
        session = open_session(&node, 60_000).await;
        must_succeed(&node, session_request(session, register())).await;
    }

    // Once another provider's override has appeared, the leader must have processed the restarts.
    let another = provider.replace("20880", "20881");
    must_succeed(&node, session_request(session, create_as(&another, "", CreateMode::Ephemeral)))
        .await;
    until("both configurators exist", || (configurator_count(&node.local()) == 2).then_some(()))
        .await;

    let current_zxid = node.local().get(first.as_str()).map(|znode| znode.stat().czxid);
    assert_eq!(current_zxid, Some(created_zxid), "consumers saw it without interruption");
    assert!(node.local().get(&provider).is_some());
}
