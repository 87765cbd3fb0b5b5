//! Tests when a session expires and when it must not, according to the rules in `roost::session`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use roost::node::Node;
use roost::types::{Code, Error, NodeId, Op, Owner, Reply, SessionId, Zxid};

use crate::harness::{Cluster, LONG_SESSION_MS, Setup, TICK, eventually, in_time, until};
use crate::ops::{
    create_ephemeral, must_fail, must_succeed, open_session, request, session_request,
};

async fn cluster(seed: u64) -> Arc<Cluster> {
    Cluster::start(3, Setup { seed, ..Setup::default() }).await
}

/// Opens a session that owns the ephemeral znode `/<name>`.
async fn open_with_ephemeral(node: &Node, name: &str, timeout_ms: u32) -> SessionId {
    let session = open_session(node, timeout_ms).await;
    must_succeed(node, session_request(session, create_ephemeral(&format!("/{name}")))).await;
    session
}

#[tokio::test(start_paused = true)]
async fn restarted_node_reports_that_its_clients_are_unknown() {
    let cluster = cluster(61).await;
    let unknown = async |id: NodeId| {
        let ask = |node: Node| async move { node.access().anonymous_clients(None).await.unknown };
        cluster.on(id, ask).await
    };

    cluster.stop(2).await;
    cluster.boot(2).await;
    // There are no sessions yet, so no client can be unknown.
    let is_back = async || unknown(1).await.is_empty().then_some(());
    eventually("node 2 responds", is_back).await;

    open_session(&cluster.node(1), 40_000).await;
    let is_known = async || (unknown(2).await == [2]).then_some(());
    eventually("node 2 has applied the session", is_known).await;
    assert_eq!(unknown(1).await, [2]);
}

async fn wait_until_gone(node: &Node, session: SessionId) {
    let ended = || node.local().session(session).is_none().then_some(());
    until("the session has ended", ended).await;
}

/// Keeps `session` alive through any node that responds, as a client would, until `stop` is set.
/// Returns the number of renewals.
async fn keep_alive(cluster: Arc<Cluster>, session: SessionId, stop: Arc<AtomicBool>) -> u64 {
    let mut renewed = 0;
    let mut attempt = 0;

    while !stop.load(Ordering::Relaxed) {
        let nodes = cluster.reachable();
        attempt += 1;
        let node = nodes[attempt % nodes.len()].clone();
        match tokio::time::timeout(Duration::from_millis(400), node.sessions().renew(session)).await
        {
            Ok(Ok(true)) => renewed += 1,
            Ok(Ok(false)) => panic!("{session} expired although its client kept renewing it"),
            // The node is stopping or has no leader, so try the next one.
            Ok(Err(Error::Stopping | Error::NoLeader)) | Err(_) => {}
            Ok(Err(err)) => panic!("{session}: {err}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    renewed
}

#[tokio::test(start_paused = true)]
async fn rule_1_never_early_renewed_sessions_outlive_leader_changes_and_a_partition() {
    const TIMEOUT_MS: u32 = 4_000;
    let cluster = cluster(31).await;
    let stop = Arc::new(AtomicBool::new(false));
    let mut keepers = Vec::new();
    for index in 0..12 {
        let node = cluster.node(index % 3 + 1);
        let session = open_with_ephemeral(&node, &format!("kept-{index}"), TIMEOUT_MS).await;
        let keeping = keep_alive(cluster.clone(), session, stop.clone());
        keepers.push((session, tokio::spawn(keeping)));
    }

    for round in 0..4 {
        let leader = cluster.leader().await;
        let follower = cluster.others(leader)[0];
        match round {
            0 | 2 => {
                cluster.crash(leader, 0).await;
                cluster.leader().await;
                cluster.boot(leader).await;
            }
            1 => {
                cluster.isolate(follower);
                // This tests the timeout, so it really has to elapse.
                tokio::time::sleep(Duration::from_millis(u64::from(TIMEOUT_MS) + 500)).await;
                cluster.rejoin(follower);
            }
            _ => {
                cluster.isolate(leader);
                cluster.leader().await;
                cluster.rejoin(leader);
            }
        }
        cluster.settled().await;
    }

    stop.store(true, Ordering::Relaxed);
    for (session, keeper) in keepers {
        let renewed = in_time("a keep-alive task finishes", keeper).await.unwrap();
        assert!(renewed > 0, "{session} was never renewed");
    }
    let tree = cluster.settled().await;
    assert_eq!((tree.session_count(), tree.ephemeral_count()), (12, 12));
}

#[tokio::test(start_paused = true)]
async fn rule_1_never_early_a_leader_without_quorum_confirms_no_renewal() {
    let cluster = cluster(39).await;
    let old = cluster.leader().await;
    let session = open_with_ephemeral(&cluster.node(old), "promised", 1_000).await;
    cluster.settled().await;

    cluster.isolate(old);
    let node = cluster.node(old);
    let renewing = tokio::spawn(async move { node.sessions().renew(session).await });
    let new = cluster.leader().await;
    wait_until_gone(&cluster.node(new), session).await;

    // If the renewal had succeeded, the client would now believe in an expired session.
    assert_eq!(in_time("the renewal", renewing).await.unwrap(), Err(Error::NoLeader));

    cluster.rejoin(old);
    cluster.settled().await;
    let node = cluster.node(old);
    let renewing = async {
        loop {
            match node.sessions().renew(session).await {
                // The node catches up before its next round trip with the leader completes.
                Err(Error::NoLeader) => tokio::time::sleep(TICK).await,
                outcome => return outcome,
            }
        }
    };
    assert_eq!(in_time("the next renewal", renewing).await, Ok(false));
}

#[tokio::test(start_paused = true)]
async fn rule_2_a_silent_session_ends_before_one_that_is_due_some_ticks_later_and_not_early() {
    let cluster = cluster(32).await;
    let node = cluster.node(1);
    let sentinel_ms = 900 + 4 * TICK.as_millis() as u32;
    for attempt in 0..3 {
        let opened_ms = cluster.clock.now_ms();
        let names = (format!("silent-{attempt}"), format!("sentinel-{attempt}"));
        let (silent, sentinel) = futures::join!(
            open_with_ephemeral(&node, &names.0, 900),
            open_with_ephemeral(&node, &names.1, sentinel_ms),
        );

        wait_until_gone(&node, sentinel).await;
        assert!(cluster.clock.now_ms() - opened_ms >= u64::from(sentinel_ms), "early");
        let tree = node.local();
        assert!(tree.session(silent).is_none(), "late: {silent} is due 4 ticks before {sentinel}");
        assert_eq!(tree.ephemeral_count(), 0, "an ephemeral outlives its session");
    }
}

/// Waits until `session` expires, and asserts that it got its full timeout counting from
/// `from_ms`.
async fn assert_full_timeout_from(
    cluster: &Cluster,
    node: &Node,
    session: SessionId,
    timeout_ms: u32,
    from_ms: u64,
) {
    wait_until_gone(node, session).await;
    let lived_ms = cluster.clock.now_ms() - from_ms;
    assert!(
        lived_ms >= timeout_ms.into(),
        "{session} ended {lived_ms} ms after its timeout restarted"
    );
}

/// Opens a session and lets half of its timeout pass.
async fn open_half_expired(node: &Node, timeout_ms: u32) -> SessionId {
    let session = open_session(node, timeout_ms).await;
    tokio::time::sleep(Duration::from_millis(u64::from(timeout_ms) / 2)).await;
    session
}

#[tokio::test(start_paused = true)]
async fn rule_3_after_a_leader_change_a_session_that_is_on_time_has_its_full_timeout_again() {
    const TIMEOUT_MS: u32 = 3_000;
    let cluster = cluster(33).await;
    let leader = cluster.leader().await;
    let node = cluster.node(cluster.others(leader)[0]);
    let session = open_half_expired(&node, TIMEOUT_MS).await;
    assert_eq!(node.sessions().renew(session).await, Ok(true));

    let changed_ms = cluster.clock.now_ms();
    cluster.crash(leader, 0).await;
    assert_full_timeout_from(&cluster, &node, session, TIMEOUT_MS, changed_ms).await;

    let next = cluster.node(cluster.leader().await);
    let restarts =
        next.monitoring().gauges().into_iter().find(|(name, ..)| *name == "roost_session_restarts");
    assert!(restarts.is_some_and(|(.., times)| times >= 1.0), "{restarts:?}");
}

#[tokio::test(start_paused = true)]
async fn a_session_that_was_heard_from_by_a_stopping_node_has_its_full_timeout() {
    const TIMEOUT_MS: u32 = 3_000;
    let cluster = cluster(34).await;
    let leader = cluster.leader().await;
    let stopping = cluster.others(leader)[0];
    let node = cluster.node(stopping);
    let session = open_half_expired(&node, TIMEOUT_MS).await;

    let heard_ms = cluster.clock.now_ms();
    node.sessions().touch_soon(session, &[]);
    cluster.stop(stopping).await;
    let node = cluster.node(leader);
    assert_full_timeout_from(&cluster, &node, session, TIMEOUT_MS, heard_ms).await;
}

#[tokio::test(start_paused = true)]
async fn rule_5_without_a_quorum_nothing_expires_and_then_a_session_that_was_on_time_starts_over() {
    const TIMEOUT_MS: u32 = 2_000;
    let cluster = cluster(35).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    let session = open_half_expired(&node, TIMEOUT_MS).await;
    assert_eq!(node.sessions().renew(session).await, Ok(true));

    for id in 1..=3 {
        cluster.isolate(id);
    }
    // This tests the timeout, so it really has to elapse.
    tokio::time::sleep(Duration::from_millis(u64::from(TIMEOUT_MS) + 500)).await;

    let returned_ms = cluster.clock.now_ms();
    for id in 1..=3 {
        assert!(cluster.node(id).local().session(session).is_some(), "expired without a quorum");
        cluster.rejoin(id);
    }
    assert_full_timeout_from(&cluster, &node, session, TIMEOUT_MS, returned_ms).await;
}

#[tokio::test(start_paused = true)]
async fn isolated_leader_expires_no_session() {
    const TIMEOUT_MS: u32 = 1_000;
    let cluster = cluster(36).await;
    let old = cluster.leader().await;
    let session = open_with_ephemeral(&cluster.node(old), "silent", TIMEOUT_MS).await;
    cluster.settled().await;

    cluster.isolate(old);
    let new = cluster.leader().await;
    wait_until_gone(&cluster.node(new), session).await;
    let kept = cluster.node(old).local();
    assert!(kept.session(session).is_some() && kept.get("/silent").is_some());

    cluster.rejoin(old);
    wait_until_gone(&cluster.node(old), session).await;
    assert!(cluster.settled().await.get("/silent").is_none());
}

#[tokio::test(start_paused = true)]
async fn a_node_reports_the_end_of_a_session_only_after_it_has_deleted_the_znodes() {
    let cluster = cluster(37).await;
    let leader = cluster.leader().await;
    let far = cluster.others(leader)[0];
    let near = cluster.others(leader)[1];
    cluster.delay(leader, far, Duration::from_millis(12));
    for round in 0..12 {
        let name = format!("mine-{round}");
        let session = open_with_ephemeral(&cluster.node(far), &name, 30_000).await;
        let renewing = tokio::spawn({
            let node = cluster.node(far);
            async move {
                while node.sessions().renew(session).await.unwrap() {}
                let tree = node.local();
                assert!(tree.session(session).is_none(), "the session still exists");
                assert!(tree.get(&format!("/{name}")).is_none(), "its znode still exists");
            }
        });

        let close = Op::CloseSession { session, unless_moved_from: None };
        must_succeed(&cluster.node(near), request(close)).await;
        in_time("the response that the session has ended", renewing).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_session_cannot_be_closed_by_its_former_owner() {
    let cluster = cluster(38).await;
    let owner = |node: NodeId| Some(Owner { node, generation: 1 });
    let node = cluster.node(1);
    let password = node.sessions().new_password();
    let open = Op::OpenSession { timeout_ms: LONG_SESSION_MS, password, owner: owner(1) };
    let (_, Reply::Session { session, .. }) = must_succeed(&node, request(open)).await else {
        panic!()
    };
    let attach =
        Op::AttachSession { session, password, owner: owner(2), timeout_ms: LONG_SESSION_MS };
    must_succeed(&cluster.node(2), request(attach)).await;

    let close = |seen| Op::CloseSession { session, unless_moved_from: Some(seen) };
    assert_eq!(must_fail(&node, request(close(owner(1)))).await, Code::SessionMoved);
    assert!(cluster.settled().await.session(session).is_some());

    let mut late = session_request(session, create_ephemeral("/late"));
    late.owner = owner(1);
    assert_eq!(must_fail(&node, late).await, Code::SessionMoved);
    let (zxid, _) = must_succeed(&node, request(close(owner(2)))).await;
    assert!(zxid > Zxid(0) && cluster.settled().await.session(session).is_none());
}
