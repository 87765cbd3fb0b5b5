//! Tests how a cluster is bootstrapped, grows and shrinks, and which nodes it rejects.

use roost::node::Node;
use roost::peer::MemoryLinks;
use roost::types::{Error, Member, NodeId};

use crate::harness::{Cluster, Setup, eventually, in_time};
use crate::ops::{create, must_succeed, request};

fn setup(seed: u64) -> Setup {
    Setup { seed, ..Setup::default() }
}

/// Returns the reason for a rejection, and panics on any other outcome.
fn rejection_reason<T: std::fmt::Debug>(outcome: Result<T, Error>) -> String {
    match outcome {
        Err(Error::Refused(message)) => message,
        other => panic!("not refused: {other:?}"),
    }
}

/// Returns the voters and the learners, according to the leader.
async fn members(cluster: &Cluster) -> (Vec<NodeId>, Vec<NodeId>) {
    let leader = cluster.leader().await;
    let members = cluster.node(leader).cluster().status().await.unwrap().members;
    let (voters, learners): (Vec<_>, Vec<_>) = members.into_iter().partition(|status| status.voter);
    let ids = |members: Vec<roost::types::MemberStatus>| {
        members.into_iter().map(|status| status.member.node).collect()
    };
    (ids(voters), ids(learners))
}

/// Returns a node that has to forward a membership change to the leader.
async fn follower(cluster: &Cluster) -> Node {
    let leader = cluster.leader().await;
    cluster.reachable().into_iter().find(|node| node.id() != leader).expect("there is a follower")
}

#[tokio::test(start_paused = true)]
async fn member_joins_as_a_learner_becomes_a_voter_leads_and_leaves() {
    let cluster = Cluster::start(3, setup(81)).await;
    must_succeed(&cluster.node(1), request(create("/before", b""))).await;
    let fourth = cluster.boot(4).await;
    assert_eq!(fourth.submit(request(create("/x", b""))).await, Err(Error::NotInitialized));

    let member = cluster.member(4);
    follower(&cluster).await.cluster().add_learner(member).await.unwrap();
    assert_eq!(members(&cluster).await, (vec![1, 2, 3], vec![4]));
    cluster
        .node(1)
        .cluster()
        .add_learner(cluster.member(4))
        .await
        .expect("repeating it is harmless");

    let elsewhere =
        cluster.node(1).cluster().add_learner(Member { node: 4, ..cluster.member(5) }).await;
    assert!(rejection_reason(elsewhere).contains("node 4 is already a member"));
    must_succeed(&fourth, request(create("/through-the-learner", b""))).await;

    follower(&cluster).await.cluster().promote(4).await.unwrap();
    assert_eq!(members(&cluster).await, (vec![1, 2, 3, 4], vec![]));
    assert!(
        rejection_reason(cluster.node(1).cluster().promote(9).await)
            .contains("add it as a learner first")
    );

    follower(&cluster).await.cluster().transfer(4).await.unwrap();
    assert_eq!(cluster.leader().await, 4);
    assert!(rejection_reason(cluster.node(1).cluster().transfer(9).await).contains("not a voter"));

    follower(&cluster).await.cluster().remove(1).await.unwrap();
    cluster.stop(1).await;
    assert_eq!(members(&cluster).await, (vec![2, 3, 4], vec![]));
    follower(&cluster).await.cluster().remove(4).await.unwrap();
    cluster.stop(4).await;
    assert_eq!(members(&cluster).await, (vec![2, 3], vec![]));

    must_succeed(&cluster.node(2), request(create("/after", b""))).await;
    let tree = cluster.settled().await;
    for path in ["/before", "/through-the-learner", "/after"] {
        assert!(tree.get(path).is_some(), "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_is_initialized_once_and_rejects_members_of_another() {
    let links = MemoryLinks::default();
    let one = Cluster::empty(links.clone(), Setup { name: "one", ..setup(82) });
    let two = Cluster::empty(links, Setup { name: "two", ..setup(82) });
    one.boot(1).await;
    two.boot(2).await;
    two.boot(3).await;

    let without_itself = one.node(1).cluster().init(vec![two.member(2)]).await;
    assert!(rejection_reason(without_itself).contains("must be one of the members"));
    let id = one.init([1]).await.unwrap();
    one.leader().await;
    assert!(rejection_reason(one.init([1]).await).contains("already belongs to a running cluster"));

    let foreign = vec![two.member(2), one.member(1)];
    let message =
        rejection_reason(two.on(2, |node| async move { node.cluster().init(foreign).await }).await);
    assert!(message.contains(&format!("{id:032x}")), "{message}");
    two.init([2, 3]).await.expect("a partial initialisation is completed");
    two.leader().await;

    let invited = two.member(2);
    let message = rejection_reason(
        one.on(1, |node| async move { node.cluster().add_learner(invited).await }).await,
    );
    assert!(message.contains("belongs to cluster"), "{message}");

    must_succeed(&one.node(1), request(create("/one", b""))).await;
    assert!(two.settled().await.get("/one").is_none());
}

#[tokio::test(start_paused = true)]
async fn node_with_a_different_secret_is_rejected_with_the_reason() {
    let cluster = Cluster::start(1, setup(83)).await;
    let other = Setup { secret: b"a quite different secret", ..setup(83) };
    cluster.boot_with(2, &other).await;

    let member = cluster.member(2);
    let message = rejection_reason(
        cluster.on(1, |node| async move { node.cluster().add_learner(member).await }).await,
    );
    assert!(message.contains("secret"), "{message}");
    assert_eq!(members(&cluster).await, (vec![1], vec![]));
    assert_eq!(cluster.node(2).cluster_id(), None);
}

/// Isolates one follower. Returns the leader, the other follower, and the isolated node.
async fn isolate_one_follower(cluster: &Cluster) -> (NodeId, NodeId, NodeId) {
    let leader = cluster.leader().await;
    let other = leader % 3 + 1;
    let isolated = (leader + 1) % 3 + 1;
    cluster.isolate(isolated);
    (leader, other, isolated)
}

#[tokio::test(start_paused = true)]
async fn change_that_would_lose_quorum_is_rejected_and_writes_continue() {
    let cluster = Cluster::start(3, setup(84)).await;
    let (leader, other, isolated) = isolate_one_follower(&cluster).await;
    let unresponsive = format!("node {isolated} is not responding");

    for live in [leader, other] {
        let message = rejection_reason(cluster.node(other).cluster().remove(live).await);
        assert!(
            message.contains("without a quorum") && message.contains(&unresponsive),
            "{message}"
        );
        must_succeed(&cluster.node(other), request(create(&format!("/without-{live}"), b""))).await;
    }

    assert_eq!(members(&cluster).await.0.len(), 3);
    cluster
        .node(other)
        .cluster()
        .remove(isolated)
        .await
        .expect("the node that is down can be removed");
    must_succeed(&cluster.node(other), request(create("/after", b""))).await;
    let status = eventually("the status shows no obstacle", async || {
        let status = cluster.node(other).cluster().status().await.ok();
        status.filter(|status| status.obstacle.is_none())
    })
    .await;
    assert_eq!(status.members.len(), 2);

    let leader = cluster.leader().await;
    cluster
        .node(leader)
        .cluster()
        .remove(leader)
        .await
        .expect("a leader transfers leadership before it is removed");
    assert_eq!(members(&cluster).await.0.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_transfer_that_cannot_succeed_changes_nothing_and_names_the_leader() {
    let cluster = Cluster::start(3, setup(85)).await;
    let (leader, other, isolated) = isolate_one_follower(&cluster).await;
    let term = cluster.node(leader).leadership().term;

    cluster.node(leader).cluster().transfer(leader).await.expect("the node is already the leader");
    cluster.node(other).cluster().transfer(leader).await.expect("the node is already the leader");
    for (target, text) in [(isolated, "is not responding"), (9, "not a voter")] {
        let message = rejection_reason(cluster.node(other).cluster().transfer(target).await);
        assert!(
            message.contains(text)
                && message.contains(&format!("node {leader} is still the leader")),
            "{message}"
        );
    }

    must_succeed(&cluster.node(leader), request(create("/after", b""))).await;
    let leadership = cluster.node(leader).leadership();
    assert_eq!((leadership.leader, leadership.term), (Some(leader), term), "there was no election");
}

#[tokio::test(start_paused = true)]
async fn promotion_waits_for_catch_up_and_completes_without_its_caller() {
    let cluster = Cluster::start(3, setup(86)).await;
    cluster.boot(4).await;
    let node = cluster.node(cluster.leader().await);
    node.cluster().add_learner(cluster.member(4)).await.unwrap();

    cluster.deafen(4);
    // Write an entry that the learner does not receive.
    must_succeed(&node, request(create("/meanwhile", b""))).await;

    let promotion =
        tokio::time::timeout(std::time::Duration::from_millis(200), node.cluster().promote(4))
            .await;
    assert!(promotion.is_err(), "promoted to voter although it receives nothing: {promotion:?}");
    assert_eq!(members(&cluster).await, (vec![1, 2, 3], vec![4]));

    cluster.rejoin(4);
    eventually("the change continues without its caller", async || {
        (members(&cluster).await.0.len() == 4).then_some(())
    })
    .await;
    in_time("a write", must_succeed(&node, request(create("/after", b"")))).await;
}
