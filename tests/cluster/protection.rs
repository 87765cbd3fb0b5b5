//! Tests removal protection: under any leader, no service loses too many unresponsive providers at
//! once, and all other sessions expire on time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use roost::node::{Delivery, Node};
use roost::probe::{ProbeOutcome, ProbeTarget, Probed, Prober};
use roost::types::{CreateMode, EventKind, Op, SessionId, Silence, Zxid};
use roost::watch::{Filter, Message, WatchKind};
use tokio::task::JoinHandle;

use crate::harness::{Cluster, Setup, until};
use crate::ops::{
    create, create_as, create_ephemeral, must_fail, must_succeed, open_session, path, request,
    session_request,
};

const PROVIDERS: &str = "/services/web/providers";
const PROVIDER_COUNT: usize = 20;
/// The number of providers that must stay, because only a fifth may be removed.
const KEPT: usize = 16;
const TIMEOUT_MS: u32 = 1_500;

async fn create_parents(node: &Node) {
    for parent in [
        "/services",
        "/services/web",
        PROVIDERS,
        "/roost",
        "/roost/policies",
        "/roost/policies/removal",
    ] {
        must_succeed(node, request(create(parent, b""))).await;
    }
}

/// Opens `count` sessions and registers one provider in each.
async fn register(node: &Node, count: usize, timeout_ms: u32) -> Vec<SessionId> {
    // Register concurrently, so that the sessions also time out together.
    let registering = (0..count).map(|index| async move {
        let session = open_session(node, timeout_ms).await;
        let data = format!(r#"{{"host":"10.0.0.{index}","port":80}}"#);
        let provider = create_as(&format!("{PROVIDERS}/{session}"), &data, CreateMode::Ephemeral);
        must_succeed(node, session_request(session, provider)).await;
        session
    });
    futures::future::join_all(registering).await
}

/// Returns the `czxid` of each provider, by path.
fn providers(node: &Node) -> BTreeMap<String, Zxid> {
    let tree = node.local();
    let all = tree.get(PROVIDERS).into_iter().flat_map(|all| all.children());
    all.map(|path| (path.to_string(), tree.get(path.as_str()).unwrap().stat().czxid)).collect()
}

/// Sends heartbeats for `sessions` through every reachable node, until the returned flag is set.
fn send_heartbeats(
    cluster: &Arc<Cluster>,
    sessions: Vec<SessionId>,
) -> (Arc<AtomicBool>, JoinHandle<()>) {
    let cluster = cluster.clone();
    let stop = Arc::new(AtomicBool::new(false));
    let should_stop = stop.clone();
    let task = tokio::spawn(async move {
        while !should_stop.load(Ordering::Relaxed) {
            for node in cluster.reachable() {
                for session in &sessions {
                    node.sessions().touch(*session);
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    (stop, task)
}

async fn set_removal_policy(node: &Node, name: &str, fields: &str, mode: CreateMode) {
    let data = format!(r#"{{"set_by":"a test","reason":"it is one",{fields}}}"#);
    let policy_path = format!("/roost/policies/removal/{name}");
    must_succeed(node, request(create_as(&policy_path, &data, mode))).await;
}

async fn wait_for_suspects(node: &Node, count: usize) {
    let has_count = || (node.local().suspect_count() == count).then_some(());
    until(&format!("{count} sessions are suspect"), has_count).await;
}

/// Subscribes like a consumer until `stop` is set, and returns the smallest number of providers
/// that it ever saw.
async fn min_providers_seen(node: Node, stop: Arc<AtomicBool>) -> usize {
    let filter = Filter { path: path(PROVIDERS), kind: WatchKind::Children };
    let mut stream = node.subscribe(vec![filter], None, 0).unwrap();
    let mut known = BTreeSet::new();
    let mut fewest = usize::MAX;

    while !stop.load(Ordering::Relaxed) {
        match stream.next(Duration::from_millis(50)).await.expect("its node is running") {
            Delivery::Snapshot { tree, reset } => {
                assert!(reset.is_none(), "a reset would hide intermediate changes");
                known = tree.get(PROVIDERS).unwrap().children().cloned().collect();
            }
            Delivery::Messages { messages, .. } => {
                for (_, event) in messages.iter().flat_map(Message::events) {
                    match event.kind {
                        EventKind::Created => drop(known.insert(event.path.clone())),
                        EventKind::Deleted => drop(known.remove(&event.path)),
                        EventKind::DataChanged => {}
                    }
                    fewest = fewest.min(known.len());
                }
            }
            Delivery::Idle { .. } => {}
        }
        fewest = fewest.min(known.len());
    }
    fewest
}

#[tokio::test(start_paused = true)]
async fn sixteen_of_twenty_unresponsive_providers_are_held_across_a_failover_and_recover() {
    let cluster = Cluster::start(3, Setup { seed: 91, ..Setup::default() }).await;
    let node = cluster.node(1);
    create_parents(&node).await;
    let sessions = register(&node, PROVIDER_COUNT, TIMEOUT_MS).await;
    let (stop_heartbeats, heartbeats) = send_heartbeats(&cluster, sessions.clone());
    let first = cluster.leader().await;
    let other = cluster.node(cluster.others(first)[0]);

    // The consumer starts counting at its first snapshot, so wait until its node has caught up.
    let registered = node.local().zxid();
    let has_caught_up = || (other.local().zxid() >= registered).then_some(());
    until("the consumer's node has all registrations", has_caught_up).await;

    stop_heartbeats.store(true, Ordering::Relaxed);
    heartbeats.await.unwrap();
    let stop_consumer = Arc::new(AtomicBool::new(false));
    let consumer = tokio::spawn(min_providers_seen(other.clone(), stop_consumer.clone()));
    wait_for_suspects(&other, KEPT).await;
    assert_eq!(providers(&other).len(), KEPT);

    cluster.crash(first, 0).await;
    let second = cluster.leader().await;
    let leader = cluster.node(second);
    // The new leader gives every session its full timeout, and then also finds them unresponsive.
    let start_ms = cluster.clock.now_ms();
    let passed = || (cluster.clock.now_ms() > start_ms + 3 * u64::from(TIMEOUT_MS)).then_some(());
    until("every session's timeout has elapsed again", passed).await;
    must_succeed(&leader, request(create("/mark", b""))).await;
    assert_eq!((providers(&leader).len(), leader.local().suspect_count()), (KEPT, KEPT));

    let before = providers(&leader);
    let standing = leader.local();
    let standing = standing.protection_state(PROVIDERS, standing.cluster_ms()).unwrap();
    assert_eq!((standing.present, standing.lost), (KEPT as u64, (PROVIDER_COUNT - KEPT) as u64));

    let (stop_heartbeats, heartbeats) = send_heartbeats(&cluster, sessions.clone());
    wait_for_suspects(&leader, 0).await;
    assert_eq!(providers(&leader), before, "no instance had to register again");
    let surviving = sessions.iter().filter(|session| leader.local().session(**session).is_some());
    assert_eq!(surviving.count(), KEPT);
    stop_consumer.store(true, Ordering::Relaxed);
    assert_eq!(consumer.await.unwrap(), KEPT);

    // An operator turns protection off for a planned shutdown.
    let off = r#""pattern":"/services/**","mode":"off","expires_at_ms":1"#;
    set_removal_policy(&leader, "move", off, CreateMode::Ttl(600_000)).await;
    stop_heartbeats.store(true, Ordering::Relaxed);
    heartbeats.await.unwrap();
    until("all instances are removed", || providers(&leader).is_empty().then_some(())).await;
    assert_eq!(leader.local().suspect_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn only_expiry_of_providers_is_delayed_and_only_for_a_limited_time() {
    let cluster = Cluster::start(1, Setup { seed: 92, ..Setup::default() }).await;
    let node = cluster.node(1);
    create_parents(&node).await;

    // Providers that close their sessions are removed immediately, even if none remains.
    for session in register(&node, PROVIDER_COUNT, 60_000).await {
        must_succeed(&node, request(Op::CloseSession { session, unless_moved_from: None })).await;
    }
    assert!(providers(&node).is_empty());

    let sessions = register(&node, PROVIDER_COUNT, TIMEOUT_MS).await;
    let lock = open_session(&node, TIMEOUT_MS).await;
    must_succeed(&node, session_request(lock, create_ephemeral("/lock"))).await;

    let confirm = |session| Op::Expire {
        session,
        unless_moved_from: None,
        why: Silence::Confirmed,
        term: None,
    };
    assert_eq!(must_fail(&node, request(confirm(lock))).await, roost::types::Code::NoNode);

    wait_for_suspects(&node, KEPT).await;
    until("the lock is free", || node.local().get("/lock").is_none().then_some(())).await;
    let suspect = |session: &&SessionId| node.local().suspect(**session).is_some();
    let held: Vec<SessionId> = sessions.iter().filter(suspect).copied().collect();
    must_succeed(&node, request(confirm(held[0]))).await;
    assert_eq!((providers(&node).len(), node.local().suspect_count()), (KEPT - 1, KEPT - 1));

    // With a maximum hold time that has already passed, all holds end.
    let brief = r#""pattern":"/services/web/providers","max_hold_s":1"#;
    set_removal_policy(&node, "brief", brief, CreateMode::Persistent).await;
    until("no session is held", || providers(&node).is_empty().then_some(())).await;
    let tree = node.local();
    assert_eq!((tree.suspect_count(), tree.session_count()), (0, 0));
}

/// A prober that returns the same outcome for every address, and records the addresses.
struct FixedProber {
    outcome: Mutex<ProbeOutcome>,
    probed: Mutex<BTreeSet<SocketAddr>>,
}

impl Prober for FixedProber {
    fn allows(&self, ip: IpAddr) -> bool {
        ip != IpAddr::from([10, 0, 0, 1])
    }

    fn probe(&self, ProbeTarget { at, .. }: ProbeTarget) -> BoxFuture<'static, Probed> {
        self.probed.lock().insert(at);
        let outcome = *self.outcome.lock();
        async move { (outcome, String::new()) }.boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn unresponsive_provider_is_held_while_probes_pass_and_removed_when_they_are_refused() {
    let prober =
        FixedProber { outcome: Mutex::new(ProbeOutcome::Answers), probed: Mutex::default() };
    let prober = Arc::new(prober);
    let shared_prober = prober.clone();
    let setup = Setup {
        seed: 93,
        prober: Some(Arc::new(move |_| shared_prober.clone())),
        ..Setup::default()
    };
    let cluster = Cluster::start(1, setup).await;
    let node = cluster.node(1);
    create_parents(&node).await;
    must_succeed(&node, request(create("/roost/policies/probe", b""))).await;

    // The ratio holds no provider, so only probes can. The probe policy covers every address except
    // 10.0.0.0, and the prober denies 10.0.0.1.
    set_removal_policy(
        &node,
        "all",
        r#""pattern":"/services/*/providers","max_ratio":1"#,
        CreateMode::Persistent,
    )
    .await;
    let probe = r#"{"set_by":"a test","reason":"it is one","pattern":"/services/*/providers","probe":"tcp",
        "networks":["10.0.0.1","10.0.0.2/31","10.0.0.4/30"]}"#;
    must_succeed(
        &node,
        request(create_as("/roost/policies/probe/all", probe, CreateMode::Persistent)),
    )
    .await;

    let sessions = register(&node, 8, TIMEOUT_MS).await;
    let name = open_session(&node, TIMEOUT_MS).await;
    let named = create_as(
        &format!("{PROVIDERS}/{name}"),
        r#"{"host":"localhost","port":80}"#,
        CreateMode::Ephemeral,
    );
    must_succeed(&node, session_request(name, named)).await;

    wait_for_suspects(&node, 6).await;
    until("instances that may not be probed are removed", || {
        (providers(&node).len() == 6).then_some(())
    })
    .await;
    let is_held: Vec<bool> = sessions
        .iter()
        .map(|session| node.local().suspect(*session).is_some_and(|suspect| suspect.answers))
        .collect();
    assert_eq!(is_held, [false, false, true, true, true, true, true, true]);

    let probed: Vec<String> = prober.probed.lock().iter().map(SocketAddr::to_string).collect();
    // The configuration also permits probing 10.0.0.0, but no policy makes that result count.
    let permitted = [0, 2, 3, 4, 5, 6, 7].map(|index| format!("10.0.0.{index}:80"));
    assert_eq!(probed, permitted);

    // One provider resumes its heartbeats, so it is no longer probed or suspect.
    let (stop_heartbeats, heartbeats) = send_heartbeats(&cluster, vec![sessions[2]]);
    wait_for_suspects(&node, 5).await;
    *prober.outcome.lock() = ProbeOutcome::Refuses;
    until("the instances are removed", || (providers(&node).len() == 1).then_some(())).await;
    assert!(node.local().session(sessions[2]).is_some() && node.local().suspect_count() == 0);
    let standing = node.local();
    assert_eq!(
        standing.providers(PROVIDERS, standing.cluster_ms()).1,
        3,
        "rejected requests use no quota"
    );

    *prober.outcome.lock() = ProbeOutcome::Silent;
    stop_heartbeats.store(true, Ordering::Relaxed);
    heartbeats.await.unwrap();
    until("all instances are removed", || providers(&node).is_empty().then_some(())).await;
}
