//! Tests snapshots and log purges under load, and nodes that start with no data.

use std::sync::Arc;

use roost::types::{Code, Error, Failure, NodeId, Reply, Zxid};

use crate::harness::{Cluster, Setup, eventually, until};
use crate::load;
use crate::ops::{Pipeline, create, must_succeed, request, set};

/// Waits until the node has taken a snapshot and purged the log that it covers. Returns the last
/// purged index.
async fn wait_for_purge(cluster: &Cluster, id: NodeId) -> u64 {
    let node = cluster.node(id);
    eventually("the log is purged", async || {
        let status = node.cluster().status().await.ok()?;
        status.purged.filter(|purged| *purged > 0 && status.snapshot >= Some(*purged))
    })
    .await
}

async fn cluster(seed: u64) -> Arc<Cluster> {
    let mut setup = Setup { seed, snapshot_log_bytes: 128 << 10, ..Setup::default() };
    setup.raft.log_entries_kept = 50;
    Cluster::start(3, setup).await
}

/// Snapshots are triggered by bytes. A slow node batches many writes into each entry, so a purge
/// that waited for a number of entries would come too late.
#[tokio::test(flavor = "multi_thread")]
async fn every_snapshot_lets_the_log_be_purged_even_if_it_has_few_entries() {
    let mut setup = Setup { seed: 74, snapshot_log_bytes: 64 << 10, ..Setup::default() };
    setup.raft.log_entries_kept = 10;
    let cluster = Cluster::start(1, setup).await;
    let node = cluster.node(1);

    must_succeed(&node, request(create("/filler", b""))).await;
    for _ in 0..40 {
        must_succeed(&node, request(set("/filler", &[7; 20_000], None))).await;
    }
    wait_for_purge(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: writes 12,000 changes while a node is replaced"]
async fn wiped_node_stays_out_and_its_replacement_joins_by_snapshot_under_load() {
    let cluster = cluster(71).await;
    load::prepare(&cluster.node(1)).await;
    let (load, writers) = load::start(&cluster, 1..=2, 71);
    for id in 1..=3 {
        wait_for_purge(&cluster, id).await;
    }

    cluster.crash(3, 0).await;
    cluster.wipe(3);
    let wiped = cluster.boot(3).await;
    let before = load.events.load(std::sync::atomic::Ordering::Relaxed);
    load.reach(before + 5_000).await;
    assert_eq!(
        (wiped.cluster_id(), wiped.local().zxid()),
        (None, Zxid(0)),
        "the wiped node was readmitted"
    );
    assert_eq!(wiped.check_ready(), Err(roost::node::ReadinessError::NotInitialized));

    let result = cluster.node(1).cluster().add_learner(cluster.member(3)).await;
    assert!(matches!(result, Err(Error::Refused(_))), "{result:?}");
    let Err(Error::Refused(reason)) = cluster.init([3, 1, 2]).await else {
        panic!("a second cluster")
    };
    assert!(reason.contains("still have the data of its former cluster"), "{reason}");

    // The members still send messages over their old connections. None may reach the node's Raft
    // instance, which has forgotten its votes.
    let before = load.events.load(std::sync::atomic::Ordering::Relaxed);
    load.reach(before + 5_000).await;
    assert_eq!(wiped.cluster().local_status().term, 0, "the wiped node has participated");
    for id in 1..=2 {
        assert_eq!(cluster.node(id).fatal(), None);
    }
    cluster.stop(3).await;

    let fresh = cluster.boot(4).await;
    let member = cluster.member(4);
    cluster.node(1).cluster().add_learner(member).await.unwrap();
    cluster.node(1).cluster().promote(4).await.unwrap();
    cluster.node(1).cluster().remove(3).await.unwrap();

    let before = load.events.load(std::sync::atomic::Ordering::Relaxed);
    load.reach(before + 2_000).await;
    load::finish(&load, writers).await;

    let tree = cluster.settled().await;
    assert_eq!(fresh.local().digest(), tree.digest());
    assert!(
        fresh.cluster().status().await.unwrap().snapshot.is_some(),
        "the node did not catch up from a snapshot"
    );

    cluster.stop(4).await;
    cluster.boot(4).await;
    assert_eq!(cluster.settled().await.digest(), tree.digest(), "after a restart from a snapshot");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs under load until each node has purged its log"]
async fn membership_received_in_a_snapshot_is_kept_in_later_snapshots() {
    let cluster = cluster(73).await;
    load::prepare(&cluster.node(1)).await;

    // While node 3 is down, node 4 joins, and the others purge that change from their logs.
    cluster.crash(3, 0).await;
    cluster.boot(4).await;
    let member = cluster.member(4);
    cluster.node(1).cluster().add_learner(member).await.unwrap();
    let joined = cluster.node(1).cluster().local_status().last_log;
    let (load, writers) = load::start(&cluster, 1..=2, 73);
    for id in [1, 2] {
        let node = cluster.node(id);
        let is_gone = async || (node.cluster().local_status().purged > joined).then_some(());
        eventually("the log entry of the change is purged", is_gone).await;
    }

    let late = cluster.boot(3).await;
    let installed =
        async || late.cluster().local_status().snapshot.filter(|index| Some(*index) > joined);
    let installed = eventually("a snapshot is installed", installed).await;
    let has_purged =
        async || late.cluster().local_status().purged.filter(|purged| *purged > installed);
    eventually("the node takes its own snapshot and purges the log", has_purged).await;
    load::finish(&load, writers).await;
    cluster.settled().await;

    // Restart node 3 alone, so that no other node can tell it the members.
    for id in 1..=4 {
        cluster.crash(id, 0).await;
    }
    let alone = cluster.boot(3).await;
    let members = alone.cluster().local_status().members.into_iter();
    let members: Vec<(NodeId, bool)> =
        members.map(|status| (status.member.node, status.voter)).collect();
    assert_eq!(members, [(1, true), (2, true), (3, true), (4, false)]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: writes 12,000 changes while nodes crash"]
async fn nodes_that_are_killed_under_load_come_back_from_snapshots_and_agree() {
    let cluster = cluster(72).await;
    load::prepare(&cluster.node(1)).await;
    let (load, writers) = load::start(&cluster, 1..=3, 72);

    for round in 0..4 {
        for id in 1..=3 {
            wait_for_purge(&cluster, id).await;
        }
        let leader = cluster.leader().await;
        let victim = if round % 2 == 0 { leader } else { cluster.others(leader)[0] };
        cluster.crash(victim, round).await;
        let before = load.events.load(std::sync::atomic::Ordering::Relaxed);
        load.reach(before + 3_000).await;
        cluster.boot(victim).await;
    }

    load::finish(&load, writers).await;
    let tree = cluster.settled().await;
    println!("{} znodes at zxid {}", tree.znode_count(), tree.zxid());

    // Crash all nodes at once. Every acknowledged write must survive.
    for id in 1..=3 {
        cluster.crash(id, 0).await;
    }
    for id in 1..=3 {
        cluster.boot(id).await;
    }

    let recovered = eventually("all acknowledged writes are recovered", async || {
        let recovered = cluster.settled().await;
        (recovered.zxid() >= tree.zxid()).then_some(recovered)
    })
    .await;
    assert_eq!(recovered.digest(), tree.digest());
}

/// The outcome that a client may expect for a write through a node that then installs a snapshot.
#[derive(Debug)]
enum Expected {
    Created,
    Refused,
    Unknown,
    CreatedOrUnknown,
}

#[tokio::test(start_paused = true)]
async fn writes_pending_during_a_snapshot_install_are_resolved_by_key_unknown_or_resent() {
    let mut setup = Setup { seed: 73, snapshot_log_bytes: 64 << 10, ..Setup::default() };
    setup.raft.log_entries_kept = 10;
    let cluster = Cluster::start(3, setup).await;
    let leader = cluster.leader().await;
    let behind = cluster.others(leader)[0];
    must_succeed(&cluster.node(leader), request(create("/filler", b""))).await;
    cluster.settled().await;

    let mut writes = Pipeline::new(cluster.node(behind));
    let mut write = |expected: Expected, path: &str, key: Option<&str>| {
        let mut request = request(create(path, b""));
        request.idempotency_key = key.map(str::to_owned);
        writes.submit((expected, path.to_owned()), request).unwrap();
    };

    // These writes reach the log, but the node does not receive their entries.
    cluster.deafen(behind);
    for index in 0..20 {
        write(Expected::Created, &format!("/keyed-{index}"), Some(&format!("key {index}")));
        write(Expected::Unknown, &format!("/bare-{index}"), None);
    }
    write(Expected::Refused, "/filler", Some("a refusal"));
    write(Expected::Unknown, "/last", None);
    let leader_node = cluster.node(leader);
    until("the writes are applied elsewhere", || leader_node.local().get("/last").cloned()).await;
    let missed = leader_node.cluster().local_status().applied;

    // These writes never leave the node. After it reconnects, they may reach the leader early
    // enough to be included in the snapshot, in which case the outcome of those without a key is
    // also unknown.
    cluster.isolate(behind);
    for index in 0..20 {
        let key = format!("later {index}");
        match index % 2 {
            0 => write(Expected::Created, &format!("/later-{index}"), Some(&key)),
            _ => write(Expected::CreatedOrUnknown, &format!("/later-{index}"), None),
        }
    }

    eventually("the log entries that the node needs are purged", async || {
        for _ in 0..20 {
            must_succeed(&leader_node, request(set("/filler", &[7; 20_000], None))).await;
        }
        let purged = cluster
            .reachable()
            .into_iter()
            .map(|node| async move { node.cluster().status().await.ok()?.purged });
        let purged = futures::future::join_all(purged).await;
        purged.into_iter().all(|purged| purged > missed).then_some(())
    })
    .await;

    cluster.rejoin(behind);
    while let Some(((expected, path), outcome)) = writes.next().await {
        let is_expected = match (&expected, &outcome) {
            (Expected::Created | Expected::CreatedOrUnknown, Ok(response)) => {
                matches!(response.result, Ok(Reply::Created { .. }))
            }
            (Expected::Refused, Ok(response)) => {
                matches!(response.result, Err(Failure { code: Code::NodeExists, .. }))
            }
            (Expected::Unknown | Expected::CreatedOrUnknown, Err(Error::OutcomeUnknown)) => true,
            _ => false,
        };
        assert!(is_expected, "{path}: {expected:?}, but: {outcome:?}");
    }

    let tree = cluster.settled().await;
    let root = tree.get("/").unwrap();
    assert_eq!(root.children().filter(|path| path.name().contains('-')).count(), 60);
}
