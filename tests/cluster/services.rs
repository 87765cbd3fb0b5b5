//! Tests that every node derives the same service index, which is stored in neither the log nor
//! snapshots.

use roost::node::OwningConnection;
use roost::types::Feature;

use crate::harness::{Cluster, LONG_SESSION_MS, Setup, eventually, until};
use crate::ops::{
    create, create_ephemeral, delete, must_succeed, open_session, path, request, session_request,
    set,
};

const LISTS: [&str; 4] = [
    "/services/web/providers",
    "/services/web/consumers",
    "/dubbo/web/providers",
    "/ns/red/services/web/providers",
];

#[tokio::test(flavor = "multi_thread")]
async fn every_node_has_the_same_lists_after_a_crash_and_from_a_snapshot() {
    let mut setup = Setup { seed: 91, snapshot_log_bytes: 16 << 10, ..Setup::default() };
    setup.raft.log_entries_kept = 20;
    let cluster = Cluster::start(3, setup).await;
    let node = cluster.node(1);

    for list in LISTS {
        for (index, _) in list.match_indices('/').skip(1).chain([(list.len(), "")]) {
            let ancestor = &list[..index];
            if node.local().get(ancestor).is_none() {
                must_succeed(&node, request(create(ancestor, b""))).await;
            }
        }
    }

    let kept_session = open_session(&node, LONG_SESSION_MS).await;
    let closed_session = open_session(&node, LONG_SESSION_MS).await;
    let entry = |n: usize| format!("{}/{n:03}", LISTS[n % LISTS.len()]);
    for n in 0..120 {
        let session = if n % 3 == 0 { closed_session } else { kept_session };
        must_succeed(&node, session_request(session, create_ephemeral(&entry(n)))).await;
    }

    cluster.crash(3, 0).await;
    for n in 0..120 {
        match n % 5 {
            0 => drop(must_succeed(&node, request(set(&entry(n), b"{}", None))).await),
            1 => drop(must_succeed(&node, request(delete(&entry(n)))).await),
            _ => {}
        }
    }
    let close = roost::types::Op::CloseSession { session: closed_session, unless_moved_from: None };
    must_succeed(&node, request(close)).await;

    cluster.boot(3).await;
    cluster.stop(2).await;
    cluster.boot(2).await;
    for id in 1..=3 {
        let node = cluster.node(id);
        eventually("a snapshot", async || node.cluster().status().await.ok()?.snapshot).await;
    }

    let tree = cluster.settled().await;
    assert_eq!(tree.services(), &tree.scan_services());
    let lists = tree.services().lists("", "web");
    assert_eq!(lists.len(), 4, "{lists:?}");
    let entries = |path: &str| tree.services().list(path).unwrap().entries;
    let remaining =
        |list: usize| (0..120).filter(|n| n % 4 == list && n % 5 != 1 && n % 3 != 0).count();
    for (index, list) in LISTS.into_iter().enumerate() {
        assert_eq!(entries(list), remaining(index), "{list}");
    }
    for id in 1..=3 {
        assert_eq!(cluster.node(id).local().services(), tree.services(), "node {id}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_node_knows_whether_a_connection_on_another_node_owns_an_instance() {
    let cluster = Cluster::start(3, Setup { seed: 301, ..Setup::default() }).await;
    for id in 1..=3 {
        let has_feature = || cluster.node(id).local().has(Feature::OwnersOfInstances);
        until("all nodes support the query", || has_feature().then_some(())).await;
    }

    let instance = path("/services/web/providers/a");
    let owners = cluster.node(1).instances().owners();
    let is_owned = async |node_id: u64| {
        let paths = [instance.clone(), path("/services/web/providers/b")].into();
        let owned = cluster.node(node_id).instances().owned(paths).await;
        assert!(owned.iter().all(|path| *path == instance), "{owned:?}");
        !owned.is_empty()
    };

    // Two processes own the instance, and leave in turn.
    let now_ms = cluster.node(1).now_micros() / 1_000;
    let processes = [(); 2].map(|()| OwningConnection::new(now_ms));
    for process in &processes {
        owners.update(process, [&instance].into_iter(), std::iter::empty());
    }
    for (process, expected) in processes.iter().zip([true, false]) {
        assert!(is_owned(2).await);
        owners.update(process, std::iter::empty(), [&instance].into_iter());
        for node_id in 1..=3 {
            assert_eq!(is_owned(node_id).await, expected, "queried by {node_id}");
        }
    }
}
