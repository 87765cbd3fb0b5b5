//! Runs each of the leader's tasks while commits are stalled. The clock is paused, so the waits
//! cost no real time.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::sleep;

use roost_core::policy::{Kind, policy_path};
use roost_core::registry::{CheckedService, Health, HealthCheck, Instance};
use roost_core::system::Suspect;
use roost_core::tree::Tree;
use roost_core::types::{CreateMode, Data, Reply};
use roost_net::probe::{ProbeOutcome, ProbeTarget, Probed, Prober};

use super::*;
use crate::node::DrainRequest;
use crate::node::instances::health::liveness_checks::LivenessCheck;
use crate::node::testing::path;

const STALL: Duration = Duration::from_secs(30);
/// A session timeout that no test reaches.
const LONG_TIMEOUT_MS: u32 = 600_000;

/// A prober for which all ports are open until `is_down` is set.
#[derive(Default)]
struct SwitchedProber {
    is_down: AtomicBool,
}

impl Prober for SwitchedProber {
    fn allows(&self, _: IpAddr) -> bool {
        true
    }

    fn probe(&self, _: ProbeTarget) -> BoxFuture<'static, Probed> {
        let is_down = self.is_down.load(Relaxed);
        let outcome = if is_down { ProbeOutcome::Refuses } else { ProbeOutcome::Answers };
        std::future::ready((outcome, String::new())).boxed()
    }
}

/// A leader whose disk can stall.
struct SlowLeader {
    node: Node,
    prober: Arc<SwitchedProber>,
    stalls_next_commit: Arc<AtomicBool>,
}

impl SlowLeader {
    async fn start() -> SlowLeader {
        let prober = Arc::new(SwitchedProber::default());
        let stalls_next_commit = Arc::new(AtomicBool::new(false));
        let stalls = stalls_next_commit.clone();
        let commit_time = move || if stalls.swap(false, Relaxed) { STALL } else { Duration::ZERO };

        let node_prober: Arc<dyn Prober> = prober.clone();
        let node =
            Node::with_commit_time(Tree::new(), Some(node_prober), Arc::new(commit_time)).await;
        SlowLeader { node, prober, stalls_next_commit }
    }

    async fn open_session(&self, timeout_ms: u32) -> SessionId {
        let open = Op::OpenSession { timeout_ms, password: [0; 16], owner: None };
        match self.node.submit_ok(SessionId::NONE, open).await {
            Reply::Session { session, .. } => session,
            other => panic!("{other:?}"),
        }
    }

    /// Creates a znode and its parents, bypassing ACLs.
    async fn create(&self, session: SessionId, at: &str, data: &[u8], mode: CreateMode) {
        let ops = self.node.local().create_ops(&path(at), Some(Data::new(data)), mode);
        let request = Txn::new(session, vec![superuser()], Op::Multi(ops));
        self.node.submit(request).await.unwrap().result.unwrap();
    }

    /// Registers an instance of `web` in a session of its own.
    async fn register(&self, id: &str, instance: &Instance) -> (ZnodePath, SessionId) {
        let session = self.open_session(LONG_TIMEOUT_MS).await;
        let at = format!("/services/web/providers/{id}");
        let data = instance.to_data(Default::default());
        self.create(session, &at, &data, CreateMode::Ephemeral).await;
        (path(&at), session)
    }

    fn health(&self, instance: &ZnodePath) -> Health {
        let tree = self.node.local();
        tree.health(instance, tree.get(instance.as_str()).unwrap().stat().czxid).0
    }

    /// Stalls the next commit, and checks that the leader proposes something early in the stall and
    /// nothing later. Returns the number of proposals once they have been applied.
    async fn stall(&self) -> usize {
        let pending = || self.node.inner.applier.outbox.len();
        self.stalls_next_commit.store(true, Relaxed);

        sleep(STALL / 3).await;
        let proposals = pending();
        assert!(proposals > 0, "the leader has nothing to do");
        sleep(STALL / 2).await;
        assert_eq!(pending(), proposals, "the leader has repeated a proposal");

        self.node.wait_for_pending_writes().await;
        proposals
    }
}

fn instance(port: u16) -> Instance {
    Instance::new("roost", "10.0.0.7", port).unwrap()
}

#[tokio::test(start_paused = true)]
async fn each_session_is_expired_once() {
    let leader = SlowLeader::start().await;
    for _ in 0..22 {
        leader.open_session(2_000).await;
    }

    assert_eq!(leader.stall().await, 22);
    assert_eq!(leader.node.local().session_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn each_death_is_proposed_once() {
    let leader = SlowLeader::start().await;
    let mut instances = Vec::new();
    for port in 1..=22 {
        instances.push(leader.register(&port.to_string(), &instance(port)).await);
    }

    // A refused connection only counts if the port has accepted one before.
    sleep(Duration::from_secs(2)).await;
    leader.prober.is_down.store(true, Relaxed);
    let checks = instances.iter().map(|(_, session)| LivenessCheck::Session(*session));
    leader.node.inner.instances.liveness_checks.request(checks);

    assert!(leader.stall().await <= 22);
    assert!(instances.iter().all(|(path, _)| leader.health(path) == Health::Gone));
}

#[tokio::test(start_paused = true)]
async fn a_change_of_health_is_proposed_once() {
    let leader = SlowLeader::start().await;
    leader.prober.is_down.store(true, Relaxed);
    let (path, _) = leader.register("a", &instance(80)).await;

    let policy = br#"{"set_by":"a","reason":"b","pattern":"/services/**","probe":"tcp",
        "networks":["10.0.0.0/8"],"on":"continuous","interval_ms":1000}"#;
    let at = policy_path(Kind::Probe, "all");
    leader.create(SessionId::NONE, &at, policy, CreateMode::Persistent).await;

    assert_eq!(leader.stall().await, 1);
    assert_eq!(leader.health(&path), Health::Unhealthy);
}

#[tokio::test(start_paused = true)]
async fn the_result_of_a_check_is_proposed_once() {
    let leader = SlowLeader::start().await;
    leader.prober.is_down.store(true, Relaxed);

    let probe = Some("tcp://10.0.0.7:80".to_owned());
    let id = "tcp".to_owned();
    let check = HealthCheck { id, probe, interval_ms: 1_000, ..HealthCheck::default() };
    let service = CheckedService { id: "a".to_owned(), checks: vec![check], ..Default::default() };
    let mut checked = instance(80);
    service.store(&mut checked.metadata);
    leader.register("a@10.0.0.7", &checked).await;

    // The result of the check, and possibly the health of the instance.
    assert!(leader.stall().await <= 2);
}

#[tokio::test(start_paused = true)]
async fn due_znodes_and_drains_are_proposed_once() {
    let leader = SlowLeader::start().await;
    let (path, session) = leader.register("a", &instance(80)).await;
    let drain = DrainRequest {
        path: path.clone(),
        session,
        authority: Vec::new(),
        deadline_ms: 2_000,
        set_by: "a".to_owned(),
        reason: "b".to_owned(),
    };
    leader.node.instances().drain(&drain).await.unwrap().unwrap();
    leader.create(SessionId::NONE, "/ttl", b"", CreateMode::Ttl(2_000)).await;

    assert!(leader.stall().await <= 2);
    sleep(Duration::from_secs(1)).await;
    let tree = leader.node.local();
    assert!(tree.get(path.as_str()).is_none() && tree.get("/ttl").is_none());
}

#[tokio::test(start_paused = true)]
async fn the_record_of_a_former_suspect_is_removed_once() {
    let leader = SlowLeader::start().await;
    let record = Suspect::record_path(SessionId(77));
    leader.create(SessionId::NONE, record.as_str(), b"", CreateMode::Persistent).await;

    // While there is a suspect, the leader also writes its clock.
    assert_eq!(leader.stall().await, 2);
    assert_eq!(leader.node.local().suspect_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_orphaned_override_is_removed_once() {
    let leader = SlowLeader::start().await;
    let at = policy_path(Kind::Overrides, "%2Fa");
    let policy = br#"{"set_by":"a","reason":"b","pattern":"/a","weight":0}"#;
    leader.create(SessionId::NONE, &at, policy, CreateMode::Persistent).await;

    assert_eq!(leader.stall().await, 1);
    assert!(leader.node.local().get(&at).is_none());
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_service_is_removed_once() {
    let leader = SlowLeader::start().await;
    let node = &leader.node;
    node.spawn(node.clone().remove_abandoned_folders(1_000));
    let ops = node.local().create_missing_list_ops([&path("/services/web/providers")]);
    node.submit_ok(SessionId::NONE, Op::Multi(ops)).await;

    assert_eq!(leader.stall().await, 1);
    assert!(node.local().get("/services/web").is_none());
}

#[tokio::test(start_paused = true)]
async fn a_proposal_does_not_change_a_znode_that_was_recreated() {
    let leader = SlowLeader::start().await;
    let node = &leader.node;
    let delete = Op::Delete { path: path("/a"), version: Some(0) };
    leader.create(SessionId::NONE, "/a", b"", CreateMode::Persistent).await;

    let proposer = Proposer::new(node, Concern::Folders).unwrap();
    node.submit_ok(SessionId::NONE, delete.clone()).await;
    leader.create(SessionId::NONE, "/a", b"", CreateMode::Persistent).await;
    proposer.propose(delete);

    node.wait_for_pending_writes().await;
    assert!(node.local().get("/a").is_some());
}

#[test]
fn a_concern_is_pending_until_its_last_proposal_is_applied() {
    let mut proposals = PendingProposals::default();
    proposals.insert(&Concern::Overrides, 2);
    proposals.insert(&Concern::Members, 3);
    proposals.insert(&Concern::Overrides, 4);

    proposals.remove_applied(3);
    assert!(proposals.end_seqs.keys().eq([&Concern::Overrides]));
    proposals.remove_applied(4);
    assert!(proposals.end_seqs.is_empty() && proposals.queue.is_empty());
}
