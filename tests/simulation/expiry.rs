//! Checks both bounds of a session's timeout under pauses, leader changes and partitions: it never
//! ends early, and once its client is silent, it ends in time.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use rand::Rng;
use roost::node::{Node, Request};
use roost::raft;
use roost::types::{ClusterMode, CreateMode, Error, NodeId, Op, Reply, SessionId, Zxid};

use crate::ops::{create_op, submit_ok};
use crate::world::{Setup, Slot, World};
use crate::{choose_seeds, sample};

const STEP_MS: u64 = 5;
/// The time after a disturbance that does not count towards the bound.
const RECOVERY_MS: u64 = 2_000;
/// How late a session may end if nothing disturbs it.
const LATENESS_MS: u64 = 300;

struct Client {
    session: SessionId,
    /// A zxid at which the session existed.
    opened: Zxid,
    timeout_ms: u64,
    /// The session must exist until then, because a renewal has been confirmed.
    promised_until_ms: u64,
    /// When the next heartbeat is due, or `None` once the client is silent for good.
    due_ms: Option<u64>,
    heartbeats_left: u32,
    pending: Option<Renewal>,
    /// The undisturbed time since the client stopped sending heartbeats.
    silent_ms: u64,
    ended_ms: Option<u64>,
}

struct Renewal {
    requested_ms: u64,
    id: NodeId,
    /// How often that node had been started.
    starts: u64,
    response: Slot<Result<bool, Error>>,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Transfer,
    CrashLeader,
    Crash,
    PauseLeader,
    Pause,
    IsolateLeader,
    Isolate,
    LoseQuorum,
}

const FAULTS: [Fault; 8] = {
    use Fault::{
        Crash, CrashLeader, Isolate, IsolateLeader, LoseQuorum, Pause, PauseLeader, Transfer,
    };
    [Transfer, CrashLeader, Crash, PauseLeader, Pause, IsolateLeader, Isolate, LoseQuorum]
};

struct Cluster {
    world: World,
    clients: Vec<Client>,
    is_disturbed: bool,
    calm_since_ms: u64,
}

impl Cluster {
    fn start(seed: u64, nodes: NodeId) -> Cluster {
        let raft = raft::Options::default();
        let setup =
            Setup { nodes, mode: ClusterMode::Strict, raft, work_us: 0, ..Setup::default() };
        let world = World::start(seed, setup);

        let mut cluster =
            Cluster { world, clients: Vec::new(), is_disturbed: false, calm_since_ms: 0 };
        cluster.wait_until_ready();
        cluster.pass(RECOVERY_MS);
        cluster
    }

    fn now_ms(&self) -> u64 {
        self.world.now_us / 1_000
    }

    fn leader(&self) -> NodeId {
        self.world.leader().expect("there is a leader")
    }

    fn wait_until_ready(&mut self) {
        let deadline_ms = self.now_ms() + 60_000;
        let ids = self.world.ids();
        while self.world.leader().is_none() || !ids.iter().all(|id| self.world.is_ready(*id)) {
            assert!(self.now_ms() < deadline_ms, "seed {}: no recovery", self.world.seed);
            self.pass(STEP_MS);
        }
    }

    /// Opens a session at the leader, whose client sends this many `heartbeats` and then stops.
    fn open(&mut self, timeout_ms: u32, heartbeats: u32) {
        let now_ms = self.now_ms();
        let open = Op::OpenSession { timeout_ms, password: [0; 16], owner: None };
        let leader = self.leader();
        let reply = self.world.run_on(leader, |node| submit_ok(node, open));
        let Reply::Session { session, .. } = reply else { panic!("expected a session") };

        self.clients.push(Client {
            session,
            opened: self.world.node(leader).unwrap().local().zxid(),
            timeout_ms: timeout_ms.into(),
            promised_until_ms: now_ms + u64::from(timeout_ms),
            due_ms: (heartbeats > 0).then_some(now_ms),
            heartbeats_left: heartbeats,
            pending: None,
            silent_ms: 0,
            ended_ms: None,
        });
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.world.step_by(STEP_MS * 1_000);
            for index in 0..self.clients.len() {
                if self.clients[index].ended_ms.is_none() {
                    self.send_heartbeat(index);
                    self.check(index);
                }
            }
        }
    }

    fn send_heartbeat(&mut self, index: usize) {
        let now_ms = self.now_ms();
        let world = &mut self.world;
        let client = &mut self.clients[index];

        if let Some(Renewal { requested_ms, id, starts, response }) = &client.pending {
            let is_lost = !world.is_up(*id) || world.starts(*id) != *starts;
            let response = response.lock().take();
            if response == Some(Ok(true)) {
                client.promised_until_ms = requested_ms + client.timeout_ms;
                client.heartbeats_left = client.heartbeats_left.saturating_sub(1);

                // Late heartbeats are the ones that an outdated list could override. A client only
                // stops in a calm moment, when no earlier attempt is held up somewhere.
                let pause_ms = client.timeout_ms * world.random.random_range(30..98) / 100;
                let goes_on = client.heartbeats_left > 0 || self.is_disturbed;
                client.due_ms = goes_on.then_some(requested_ms + pause_ms);
            } else if response.is_some() || is_lost {
                client.due_ms = Some(now_ms + 100);
            } else {
                return;
            }
            client.pending = None;
        }

        if client.due_ms.is_some_and(|due_ms| now_ms >= due_ms) {
            let id = world.random.random_range(1..=world.ids().len() as NodeId);
            let session = client.session;
            let renew = |node: Node| async move { node.sessions().renew(session).await };
            if world.node(id).is_some() && !world.is_paused(id) {
                let response = world.spawn_on(id, renew);
                client.pending =
                    Some(Renewal { requested_ms: now_ms, id, starts: world.starts(id), response });
            }
        }
    }

    fn check(&mut self, index: usize) {
        let now_ms = self.now_ms();
        let seed = self.world.seed;
        let client = &mut self.clients[index];
        let session = client.session;

        let nodes = self.world.ids().into_iter().filter_map(|id| self.world.node(id));
        let mut trees = nodes.map(|node| node.local());
        if trees.any(|tree| tree.zxid() >= client.opened && tree.session(session).is_none()) {
            let early_ms = client.promised_until_ms.saturating_sub(now_ms);
            assert_eq!(early_ms, 0, "seed {seed}: {session} has ended early");
            client.ended_ms = Some(now_ms);
        }

        let is_calm = !self.is_disturbed && now_ms >= self.calm_since_ms + RECOVERY_MS;
        if client.due_ms.is_none() && is_calm {
            client.silent_ms += STEP_MS;
        }
        assert!(client.silent_ms <= 2 * client.timeout_ms, "seed {seed}: {session} lives on");
    }

    /// Injects `fault`, repairs it after `ms`, and waits until the cluster has recovered.
    fn disturb(&mut self, fault: Fault, ms: u64) {
        let ids = self.world.ids();
        let leader = self.leader();
        let step = self.world.random.random_range(0..ids.len() as NodeId - 1);
        let follower = (leader + step) % ids.len() as NodeId + 1;
        let isolate = |world: &World, id: NodeId, is_cut| {
            for other in &ids {
                world.links.set_cut(id, *other, is_cut);
                world.links.set_cut(*other, id, is_cut);
            }
        };

        let victims = match fault {
            Fault::Transfer => Vec::new(),
            Fault::CrashLeader | Fault::PauseLeader | Fault::IsolateLeader => vec![leader],
            Fault::Crash | Fault::Pause | Fault::Isolate => vec![follower],
            Fault::LoseQuorum => ids.clone(),
        };

        self.is_disturbed = true;
        for id in victims.iter().copied() {
            match fault {
                Fault::Crash | Fault::CrashLeader => self.world.crash(id, 0, false),
                Fault::Pause | Fault::PauseLeader => self.world.pause(id),
                _ => isolate(&self.world, id, true),
            }
        }
        if victims.is_empty() {
            self.world.spawn_on(leader, |node| async move { node.cluster().hand_over().await });
        }

        self.pass(ms);
        for id in victims {
            match fault {
                Fault::Crash | Fault::CrashLeader => self.world.boot(id),
                Fault::Pause | Fault::PauseLeader => self.world.resume(id, true),
                _ => isolate(&self.world, id, false),
            }
        }

        // Let a node that was away find out who leads now.
        self.pass(300);
        self.wait_until_ready();
        self.is_disturbed = false;
        self.calm_since_ms = self.now_ms();
    }

    /// Repeats `fault` every `interval_ms` until the first session ends, and returns how long that
    /// took.
    fn lifetime_under(&mut self, fault: Fault, ms: u64, interval_ms: u64) -> u64 {
        let started_ms = self.now_ms();
        for round in 1..=30 {
            self.disturb(fault, ms);
            self.pass((started_ms + round * interval_ms).saturating_sub(self.now_ms()));
            if let Some(ended_ms) = self.clients[0].ended_ms {
                return ended_ms - started_ms;
            }
        }
        panic!("{fault:?} keeps a dead session alive")
    }
}

#[test]
fn the_pause_of_a_follower_does_not_extend_the_sessions_of_other_nodes() {
    let mut cluster = Cluster::start(1, 3);
    let follower = cluster.leader() % 3 + 1;
    cluster.world.pause(follower);
    cluster.pass(30_000);

    cluster.open(3_000, 0);
    cluster.pass(1_500);
    cluster.world.resume(follower, true);
    cluster.pass(1_500 + LATENESS_MS);
    assert!(cluster.clients[0].ended_ms.is_some());
}

#[test]
fn a_lock_holder_gets_no_reply_while_the_leader_does_not_confirm_its_heartbeats() {
    let mut cluster = Cluster::start(3, 3);
    cluster.open(3_000, 0);
    let session = cluster.clients.remove(0).session;
    let follower = cluster.leader() % 3 + 1;

    let lock = Request::new(session, Vec::new(), create_op("/lock", b"", CreateMode::Ephemeral));
    let response = cluster.world.run_on(follower, |node| async move { node.submit(lock).await });
    response.unwrap().result.unwrap();

    // The client sends a request every 100 ms. This records when it could have had a reply.
    let replied_ms = Arc::new(AtomicU64::new(0));
    let recorded_ms = replied_ms.clone();
    cluster.world.spawn_on(follower, |node| async move {
        let mut heartbeats = node.sessions().track_heartbeats(session, 3_000, node.now_micros());
        for elapsed_ms in (0..).step_by(100) {
            heartbeats.touch();
            if heartbeats.may_send() {
                recorded_ms.store(elapsed_ms, Relaxed);
            }
            // This sleeps in simulated time.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });

    cluster.pass(5_000);
    assert!(replied_ms.load(Relaxed) >= 4_800);

    // The client trusts a reply for 2 s, and the session expires 3 s after the cut.
    for other in cluster.world.ids() {
        cluster.world.links.set_cut(follower, other, true);
    }
    cluster.pass(3_000);
    assert!(replied_ms.load(Relaxed) <= 5_900, "{replied_ms:?}");
}

#[test]
fn a_transfer_hands_over_the_deadlines() {
    for (seed, interval_ms) in sample([(1, 4_000), (2, 1_000)]) {
        let mut cluster = Cluster::start(seed, 3);
        cluster.open(8_000, 0);

        let lifetime_ms = cluster.lifetime_under(Fault::Transfer, 0, interval_ms);
        let transfers = lifetime_ms.div_ceil(interval_ms);
        assert!(lifetime_ms <= 8_000 + transfers * LATENESS_MS, "{lifetime_ms} ms");
    }
}

#[test]
fn a_session_that_is_on_time_gets_its_full_timeout_after_a_failure() {
    for (seed, fault) in
        sample((1..).zip([Fault::CrashLeader, Fault::IsolateLeader, Fault::LoseQuorum]))
    {
        let mut cluster = Cluster::start(seed, 3);
        cluster.open(12_000, 0);
        cluster.pass(5_000);

        assert!(cluster.lifetime_under(fault, 2_000, 20_000) >= 12_000, "{fault:?}");
    }
}

#[test]
fn failures_that_repeat_within_the_timeout_do_not_keep_a_dead_session_alive() {
    for (seed, fault) in sample((1..).zip(FAULTS)) {
        let mut cluster = Cluster::start(seed, 3);
        cluster.open(12_000, 0);

        // The bound is checked at every step.
        assert!(cluster.lifetime_under(fault, 1_500, 6_000) >= 12_000 - STEP_MS * 10, "{fault:?}");
    }
}

#[test]
fn a_session_ends_neither_early_nor_late_under_random_faults() {
    // These runs take longer, so use only the first third of the seeds.
    let Range { start, end } = choose_seeds();
    for seed in start..start + (end - start).div_ceil(3) {
        let mut cluster = Cluster::start(seed, if seed % 4 == 0 { 5 } else { 3 });
        for _ in 0..15 {
            for _ in 0..3 {
                let random = &mut cluster.world.random;
                let timeout_ms = random.random_range(3_000..10_000);
                let heartbeats = random.random_range(0..6);
                cluster.open(timeout_ms, heartbeats);
            }

            let random = &mut cluster.world.random;
            let fault = FAULTS[random.random_range(0..FAULTS.len())];
            let [fault_ms, calm_ms] = [3_000, 5_000].map(|max_ms| random.random_range(0..max_ms));
            cluster.disturb(fault, fault_ms);
            cluster.pass(calm_ms);
        }

        let ended = cluster.clients.iter().filter(|client| client.ended_ms.is_some()).count();
        assert!(ended >= 20, "seed {seed}: only {ended} sessions have ended");
    }
}
