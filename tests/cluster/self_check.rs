//! Tests that a running cluster notices a member that has a wrong state, or that stays unready.

use std::time::Duration;

use roost::node::Request;
use roost::tree::Tree;
use roost::types::{NodeId, Op, SessionId};
use tokio::time::sleep;

use crate::harness::{Cluster, LONG_SESSION_MS, Setup, until};

/// Returns the nodes that a checkup on the node `id` names in its finding with `code`.
async fn reported(cluster: &Cluster, id: NodeId, code: &str) -> Option<Vec<NodeId>> {
    let checkup = cluster.node(id).monitoring().checkup(Vec::new()).await.unwrap();
    checkup.findings.into_iter().find(|finding| finding.code == code).map(|finding| finding.nodes)
}

#[tokio::test(start_paused = true)]
async fn a_follower_with_another_state_is_reported_under_continuous_writes() {
    let cluster = Cluster::start(3, Setup::default()).await;
    let leader = cluster.node(cluster.leader().await);
    let faulty = leader.id() % 3 + 1;

    // This follower rejects the second session, as a bug in `apply` might.
    cluster.stop(faulty).await;
    cluster
        .boot_with(faulty, &Setup { tree: Tree::with_session_limit(1), ..Setup::default() })
        .await;
    cluster.settled().await;
    cluster.delay(leader.id(), faulty, Duration::from_millis(20));

    let request = |op| Request::new(SessionId::NONE, Vec::new(), op);
    let writer = leader.clone();
    tokio::spawn(async move { while writer.submit(request(Op::NOOP)).await.is_ok() {} });

    for expected in [None, Some(vec![faulty])] {
        let open = Op::OpenSession { timeout_ms: LONG_SESSION_MS, password: [0; 16], owner: None };
        let zxid = leader.submit(request(open)).await.unwrap().zxid;
        let has_applied = || (cluster.node(faulty).local().zxid() >= zxid).then_some(());
        until("the follower has applied the write", has_applied).await;

        for id in 1..=3 {
            assert_eq!(reported(&cluster, id, "diverged").await, expected, "on node {id}");
        }
    }

    tokio::spawn(leader.clone().run_periodic_checkups());
    until("the metric counts it", || leader.monitoring().problems().remove("diverged")).await;
    assert!(cluster.node(faulty).check_ready().is_ok(), "nothing stops by itself");
}

#[tokio::test(start_paused = true)]
async fn a_member_that_responds_but_stays_unready_is_reported() {
    let cluster = Cluster::start(3, Setup::default()).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    assert_eq!(reported(&cluster, leader, "node_unready").await, None);

    // The connections that the others open keep working.
    for other in cluster.others(follower) {
        cluster.links.set_link(&cluster.addr(follower), &cluster.addr(other), false);
    }
    // The clock is paused, so this takes no real time.
    sleep(Duration::from_secs(20)).await;

    assert_eq!(reported(&cluster, leader, "node_unready").await, Some(vec![follower]));
}
