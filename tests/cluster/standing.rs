//! Tests how nodes that must no longer participate in the cluster find that out.

use std::sync::Arc;

use roost::node::{Addresses, Node};
use roost::types::{Error, NodeId};

use crate::harness::{Cluster, Setup, until};
use crate::ops::{create, must_succeed, request};

/// Starts a cluster in which every node knows that it is a member.
async fn cluster(seed: u64) -> Arc<Cluster> {
    let cluster = Cluster::start(3, Setup { seed, ..Setup::default() }).await;
    write(&cluster, 1, "/before").await;
    cluster
}

/// Runs `change` on the leader. Fails with the reason if the change is rejected.
async fn run_on_leader(
    cluster: &Cluster,
    change: impl AsyncFn(Node) -> Result<(), Error>,
) -> Result<(), String> {
    match change(cluster.node(cluster.leader().await)).await {
        Ok(()) => Ok(()),
        Err(Error::Refused(reason)) => Err(reason),
        Err(err) => panic!("{err}"),
    }
}

/// Waits until the node knows that it must stop, and returns the reason.
async fn wait_for_fatal(cluster: &Cluster, id: NodeId) -> String {
    let node = cluster.node(id);
    until("the node stops", || node.fatal()).await
}

/// Writes through one node, and waits until all running nodes have applied the write.
async fn write(cluster: &Cluster, through: NodeId, path: &str) {
    must_succeed(&cluster.node(through), request(create(path, b""))).await;
    cluster.settled().await;
}

#[tokio::test(start_paused = true)]
async fn removed_members_stop_even_if_they_missed_their_removal() {
    let cluster = cluster(171).await;
    let leader = cluster.leader().await;
    let [follower, last] = cluster.others(leader).try_into().unwrap();

    cluster.isolate(follower);
    run_on_leader(&cluster, async |node| node.cluster().remove(follower).await).await.unwrap();
    assert_eq!(cluster.node(follower).fatal(), None, "the node does not know yet");

    cluster.rejoin(follower);
    let reason = wait_for_fatal(&cluster, follower).await;
    assert!(reason.contains(&format!("node {follower} was removed from the cluster")), "{reason}");
    cluster.stop(follower).await;
    // It also refuses to start again.
    let reason = cluster.boot_expecting_failure(follower).await;
    assert!(reason.contains("was removed"), "{reason}");

    run_on_leader(&cluster, async |node| node.cluster().remove(leader).await).await.unwrap();
    assert!(wait_for_fatal(&cluster, leader).await.contains("was removed"));
    cluster.stop(leader).await;
    must_succeed(&cluster.node(last), request(create("/after", b""))).await;
    assert_eq!(cluster.node(last).fatal(), None);
}

#[tokio::test(start_paused = true)]
async fn an_id_is_never_used_twice_even_if_nothing_was_written_through_its_node() {
    let cluster = cluster(172).await;
    cluster.boot(4).await;
    let member = cluster.member(4);
    let join = async |node: Node| node.cluster().add_learner(member.clone()).await;
    run_on_leader(&cluster, &join).await.unwrap();
    run_on_leader(&cluster, async |node| node.cluster().remove(4).await).await.unwrap();

    cluster.stop(4).await;
    cluster.wipe(4);
    cluster.boot(4).await;
    let reason = run_on_leader(&cluster, &join).await.unwrap_err();
    assert!(reason.contains("was used in this cluster before"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn disk_restored_from_an_old_copy_is_rejected() {
    let cluster = cluster(173).await;
    let leader = cluster.leader().await;
    let [first, second] = cluster.others(leader).try_into().unwrap();
    let copy = cluster.copy_disk(first);
    write(&cluster, leader, "/forgotten").await;

    // Wait until the leader has seen this node's acknowledgement. The write may have committed
    // without it, because the others form a quorum.
    let written = cluster.node(leader).applied();
    until("the node acknowledges the write", || {
        let members = cluster.node(leader).cluster().local_status().members;
        let known = members.iter().find(|status| status.member.node == first)?;
        (known.matched >= written).then_some(())
    })
    .await;

    cluster.crash(first, 0).await;
    let current = cluster.copy_disk(first);
    cluster.restore(first, copy.copied());
    let reason = cluster.boot_expecting_failure(first).await;
    assert!(
        reason.contains("is an old copy") && reason.contains("has acknowledged entry"),
        "{reason}"
    );

    // Eventually, the other follower knows this too, even without that leader. It has also recorded
    // that the node has restarted since the copy was made.
    cluster.restore(first, current);
    cluster.boot(first).await;
    write(&cluster, leader, "/forgotten-too").await;
    let acknowledged = cluster.node(first).applied().unwrap();
    until("all nodes remember it", || {
        let known = cluster.node(second).cluster().acknowledged_by(first);
        (known >= Some(acknowledged)).then_some(())
    })
    .await;

    cluster.crash(first, 0).await;
    cluster.crash(leader, 0).await;
    cluster.restore(first, copy);
    let reason = cluster.boot_expecting_failure(first).await;
    assert!(reason.contains("with another copy of this data directory"), "{reason}");

    // The cluster accepts a node whose data has not been tampered with.
    cluster.boot(leader).await;
    write(&cluster, second, "/after").await;
}

#[tokio::test(start_paused = true)]
async fn member_addresses_can_be_changed_and_invalid_ones_are_rejected() {
    let cluster = cluster(174).await;
    let moved =
        Addresses { node: 3, http_addr: Some("elsewhere:2".into()), ..Addresses::default() };
    run_on_leader(&cluster, async |node| node.cluster().set_addresses(moved.clone()).await)
        .await
        .unwrap();
    let seen =
        || cluster.node(3).cluster().local_status().members[2].member.http_addr == "elsewhere:2";
    until("all nodes see it", || seen().then_some(())).await;

    for (peer, http, expected) in [
        (Some("0.0.0.0:1"), None, "other machines cannot reach"),
        (None, Some("node-3:1"), "node 3 already uses"),
        (Some("node-3:9"), None, "node 3 at node-3:9"),
        (Some("elsewhere:9"), None, "has not connected from that address"),
    ] {
        let [peer_addr, http_addr] = [peer, http].map(|addr| addr.map(str::to_owned));
        let invalid = Addresses { node: 3, peer_addr, http_addr, zk_addr: None };
        let result = run_on_leader(&cluster, async |node| {
            node.cluster().set_addresses(invalid.clone()).await
        })
        .await;
        let reason = result.unwrap_err();
        assert!(reason.contains(expected), "{reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn last_node_of_a_cluster_still_serves_its_state() {
    let cluster = cluster(174).await;
    let node = cluster.node(1);
    assert_eq!(node.stale_read_readiness(), Ok(()));
    for id in cluster.others(1) {
        cluster.stop(id).await;
    }
    until("it can only show its state", || {
        let can_only_show = node.check_ready().is_err() && node.stale_read_readiness().is_ok();
        can_only_show.then_some(())
    })
    .await;
}
