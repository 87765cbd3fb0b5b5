//! Tests continuous health probes: all nodes show the results of the leader's probes, under any
//! leader.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use roost::node::Node;
use roost::probe::{ProbeOutcome, ProbeTarget, Probed, Prober};
use roost::tree::Health;
use roost::types::{CreateMode, Op, Zxid};

use crate::harness::{Cluster, Setup, until};
use crate::ops::{
    create, create_as, delete, must_succeed, open_session, path, request, session_request,
};

const PROVIDERS: &str = "/services/web/providers";
const POLICY: &str = "/roost/policies/probe/web";

/// A prober that reports every address as healthy unless it is in `down`.
#[derive(Default)]
struct FakeProber {
    down: Mutex<BTreeSet<SocketAddr>>,
    /// If set, the other addresses refuse connections.
    refuses: AtomicBool,
    probed: Mutex<BTreeSet<SocketAddr>>,
    probes: AtomicU64,
}

impl Prober for FakeProber {
    fn allows(&self, ip: IpAddr) -> bool {
        ip != IpAddr::from([10, 0, 0, 9])
    }

    fn probe(&self, ProbeTarget { at, .. }: ProbeTarget) -> BoxFuture<'static, Probed> {
        self.probes.fetch_add(1, Ordering::Relaxed);
        let outcome = match self.down.lock().contains(&at) {
            true => ProbeOutcome::Silent,
            false if self.refuses.load(Ordering::Relaxed) => ProbeOutcome::Refuses,
            false => ProbeOutcome::Answers,
        };
        self.probed.lock().insert(at);
        async move { (outcome, String::new()) }.boxed()
    }
}

fn address(last: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, last], 80))
}

fn instance(last: u8) -> String {
    format!("{PROVIDERS}/i{last}")
}

fn health(node: &Node, last: u8) -> Option<(Health, Zxid)> {
    let at = path(&instance(last));
    let tree = node.local();
    Some(tree.health(&at, tree.get(at.as_str())?.stat().czxid))
}

/// Waits until every node reports `wanted` for an instance, and returns the zxid at which it
/// changed.
async fn wait_for_health(cluster: &Cluster, last: u8, wanted: Health) -> Zxid {
    let mut since = BTreeSet::new();
    for node in cluster.reachable() {
        let reported = || health(&node, last).filter(|(health, _)| *health == wanted);
        let what = format!("node {} shows instance {last} as {}", node.id(), wanted.name());
        since.insert(until(&what, reported).await.1);
    }
    assert_eq!(since.len(), 1, "a single transaction: {since:?}");
    since.into_iter().next().unwrap()
}

#[tokio::test(start_paused = true)]
async fn probe_results_are_shown_by_every_node_and_survive_a_leader_change() {
    let prober_state = Arc::new(FakeProber::default());
    let shared_prober = prober_state.clone();
    let setup = Setup {
        seed: 96,
        prober: Some(Arc::new(move |_| shared_prober.clone())),
        ..Setup::default()
    };
    let cluster = Cluster::start(3, setup).await;
    let node = cluster.node(1);

    for parent in ["/services", "/services/web", PROVIDERS, "/roost", "/roost/policies"] {
        must_succeed(&node, request(create(parent, b""))).await;
    }
    must_succeed(&node, request(create("/roost/policies/probe", b""))).await;
    let policy = r#"{"set_by":"a test","reason":"it is one","pattern":"/services/*/providers","probe":"tcp",
        "on":"continuous","interval_ms":200,"timeout_ms":100,"rise":2,"fall":2,"networks":["10.0.0.0/8"]}"#;
    must_succeed(&node, request(create(POLICY, policy.as_bytes()))).await;

    let session = open_session(&node, 600_000).await;
    for last in [1, 2, 9] {
        let data = format!(r#"{{"host":"10.0.0.{last}","port":80}}"#);
        let op = create_as(&instance(last), &data, CreateMode::Ephemeral);
        must_succeed(&node, session_request(session, op)).await;
    }

    let both = BTreeSet::from([address(1), address(2)]);
    until("the permitted addresses are probed", || {
        (*prober_state.probed.lock() == both).then_some(())
    })
    .await;
    assert_eq!(health(&node, 1), Some((Health::Healthy, Zxid(0))), "no health change is recorded");

    prober_state.down.lock().insert(address(1));
    let since = wait_for_health(&cluster, 1, Health::Unhealthy).await;
    let first = cluster.leader().await;
    cluster.crash(first, 0).await;
    let second = cluster.leader().await;

    // Let the new leader probe both instances several times. It should have nothing to change.
    let before = prober_state.probes.load(Ordering::Relaxed);
    let has_probed = || (prober_state.probes.load(Ordering::Relaxed) >= before + 8).then_some(());
    until("a probe is sent", has_probed).await;
    let leader = cluster.node(second);
    must_succeed(&leader, request(create("/mark", b""))).await;
    assert_eq!(health(&leader, 1), Some((Health::Unhealthy, since)));
    assert_eq!(health(&leader, 2), Some((Health::Healthy, Zxid(0))));

    prober_state.down.lock().clear();
    assert!(wait_for_health(&cluster, 1, Health::Healthy).await > since);

    // Once probing stops, no instance stays unhealthy.
    prober_state.down.lock().insert(address(2));
    wait_for_health(&cluster, 2, Health::Unhealthy).await;
    must_succeed(&leader, request(delete(POLICY))).await;
    wait_for_health(&cluster, 2, Health::Healthy).await;

    must_succeed(&leader, request(Op::CloseSession { session, unless_moved_from: None })).await;
    let tree = leader.local();
    let records = tree
        .descendants("/roost/health")
        .filter(|(_, znode)| znode.data().is_some_and(|data| !data.is_empty()));
    assert_eq!(records.count(), 0, "the records are removed with the instances");
}

#[tokio::test(start_paused = true)]
async fn results_from_an_old_term_are_ignored_and_a_leader_without_a_prober_reverts_results() {
    let cluster = Cluster::start(1, Setup { seed: 97, ..Setup::default() }).await;
    let node = cluster.node(1);
    must_succeed(&node, request(create("/i", br#"{"host":"10.0.0.1","port":80}"#))).await;
    let czxid = node.local().get("/i").unwrap().stat().czxid;
    let term = node.leadership().term;
    let set_unhealthy = |term| Op::SetHealth { path: path("/i"), czxid, works: false, term };

    must_succeed(&node, request(set_unhealthy(term - 1))).await;
    assert_eq!(node.local().health(&path("/i"), czxid), Default::default());

    // Pretend that the leader was allowed to probe in this term.
    must_succeed(&node, request(set_unhealthy(term))).await;
    let is_reverted = || {
        let (health, since) = node.local().health(&path("/i"), czxid);
        (health == Health::Healthy && since > czxid).then_some(())
    };
    until("instances that are no longer probed are healthy", is_reverted).await;
}

#[tokio::test(start_paused = true)]
async fn new_leader_immediately_detects_providers_that_died_with_the_old_one() {
    let probers: [Arc<FakeProber>; 3] = Default::default();
    let node_probers = probers.clone();
    let prober_of = move |node| -> Arc<dyn Prober> { node_probers[node as usize - 1].clone() };
    let setup = Setup { seed: 99, prober: Some(Arc::new(prober_of)), ..Setup::default() };
    let cluster = Cluster::start(3, setup).await;
    let node = cluster.node(1);

    for parent in ["/services", "/services/web", PROVIDERS] {
        must_succeed(&node, request(create(parent, b""))).await;
    }
    let session = open_session(&node, 60_000).await;
    let data = r#"{"host":"10.0.0.1","port":80}"#;
    must_succeed(
        &node,
        session_request(session, create_as(&instance(1), data, CreateMode::Ephemeral)),
    )
    .await;

    let is_known =
        || probers.iter().all(|prober_state| !prober_state.probed.lock().is_empty()).then_some(());
    until("every node has reached the application", is_known).await;

    for prober in &probers {
        prober.refuses.store(true, Ordering::Relaxed);
    }
    cluster.crash(cluster.leader().await, 0).await;
    wait_for_health(&cluster, 1, Health::Gone).await;
}
