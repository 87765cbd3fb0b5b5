//! Checks guarantees 14 and 15 in a cluster that never calms down. Between its stalls, it works
//! just long enough to commit a few writes.

use std::time::Duration;

use rand::Rng;
use rand::seq::IndexedRandom;
use roost::node::{Node, Request};
use roost::raft;
use roost::types::{ClusterMode, Error, NodeId, Op, Reply, SessionId, Zxid};

use crate::ops::submit_ok;
use crate::sample;
use crate::world::{Setup, Slot, World};

const STEP_MS: u64 = 5;
/// How much of a gap between two commits counts towards the bound of guarantee 15.
const GAP_MS_MAX: u64 = 1_000;
/// What the bound allows in addition to two timeouts.
const MARGIN_MS: u64 = 3_000;
/// How long a client waits for a response before it also tries another node.
const RETRY_MS: u64 = 250;

#[derive(Clone, Copy, Debug)]
enum Stall {
    PauseFollowers,
    PauseLeader,
    PauseAll,
    LateTicks,
    CutAllLinks,
    IsolateLeader,
    CrashLeader,
    Transfer,
}

const STALLS: [Stall; 8] = [
    Stall::PauseFollowers,
    Stall::PauseLeader,
    Stall::PauseAll,
    Stall::LateTicks,
    Stall::CutAllLinks,
    Stall::IsolateLeader,
    Stall::CrashLeader,
    Stall::Transfer,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behavior {
    /// Sends no heartbeat, so its session must end within the bound.
    Dead,
    /// Sends three heartbeats per timeout, so its session must not end.
    Live,
    /// Sends its heartbeats so late that the voters may have it on their lists.
    Late,
}

struct Client {
    behavior: Behavior,
    session: SessionId,
    timeout_ms: u64,
    /// The session must exist until then, because a renewal has been confirmed.
    promised_until_ms: u64,
    next_heartbeat_ms: u64,
    /// The renewals that have no response yet, each with the time of its request.
    pending: Vec<(u64, Slot<Result<bool, Error>>)>,
}

impl Client {
    fn step(&mut self, world: &mut World) {
        let now_ms = world.now_us / 1_000;
        self.pending.retain(|(requested_ms, response)| {
            let response = response.lock().take();
            if response == Some(Ok(true)) {
                let percent = match self.behavior {
                    Behavior::Late => world.random.random_range(60..150),
                    _ => 33,
                };
                self.promised_until_ms = self.promised_until_ms.max(requested_ms + self.timeout_ms);
                self.next_heartbeat_ms = requested_ms + self.timeout_ms * percent / 100;
            }
            response.is_none()
        });

        if self.behavior == Behavior::Dead || now_ms < self.next_heartbeat_ms {
            return;
        }
        self.next_heartbeat_ms = now_ms + RETRY_MS;

        let id = *world.ids().choose(&mut world.random).unwrap();
        if world.node(id).is_some() {
            let session = self.session;
            let renew = |node: Node| async move { node.sessions().renew(session).await };
            self.pending.push((now_ms, world.spawn_on(id, renew)));
        }
    }
}

struct Cluster {
    world: World,
    /// The clients whose sessions still exist.
    clients: Vec<Client>,
    committed: Zxid,
    committed_at_ms: u64,
    /// The time since the sessions were opened, as guarantee 15 counts it.
    counted_ms: u64,
    /// The stalls so far, for the message of a failure.
    history: Vec<(Stall, u64, u64)>,
}

impl Cluster {
    fn start(seed: u64, nodes: NodeId) -> Cluster {
        let raft = raft::Options::default();
        let setup =
            Setup { nodes, mode: ClusterMode::Strict, raft, work_us: 0, ..Setup::default() };
        let mut world = World::start(seed, setup);
        world.until("all nodes are ready", |world| (1..=nodes).all(|id| world.is_ready(id)));

        let mut clients = Vec::new();
        for behavior in [Behavior::Live, Behavior::Late, Behavior::Dead] {
            for (id, timeout_ms) in [(1, 3_000), (2, 4_000), (3, 7_000)] {
                let now_ms = world.now_us / 1_000;
                let open = Op::OpenSession { timeout_ms, password: [0; 16], owner: None };
                let reply = world.run_on(id, |node| submit_ok(node, open));
                let Reply::Session { session, .. } = reply else { panic!("expected a session") };

                clients.push(Client {
                    behavior,
                    session,
                    timeout_ms: timeout_ms.into(),
                    promised_until_ms: now_ms + u64::from(timeout_ms),
                    next_heartbeat_ms: now_ms,
                    pending: Vec::new(),
                });
            }
        }

        let committed = world.node(3).unwrap().local().zxid();
        let committed_at_ms = world.now_us / 1_000;
        for id in world.ids() {
            world.spawn_on(id, keep_writing);
        }
        Cluster { world, clients, committed, committed_at_ms, counted_ms: 0, history: Vec::new() }
    }

    fn has_dead_sessions(&self) -> bool {
        self.clients.iter().any(|client| client.behavior == Behavior::Dead)
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.world.step_by(STEP_MS * 1_000);
            for client in &mut self.clients {
                client.step(&mut self.world);
            }
            self.check();
        }
    }

    fn check(&mut self) {
        let now_ms = self.world.now_us / 1_000;
        let run = (self.world.seed, &self.history);
        assert!(now_ms < self.committed_at_ms + 60_000, "no write commits: {run:?}");

        let nodes = self.world.ids().into_iter().filter_map(|id| self.world.node(id));
        let tree = nodes.map(|node| node.local()).max_by_key(|tree| tree.zxid()).unwrap();
        if tree.zxid() <= self.committed {
            return;
        }
        self.counted_ms += GAP_MS_MAX.min(now_ms - self.committed_at_ms);
        self.committed = tree.zxid();
        self.committed_at_ms = now_ms;

        for Client { behavior, session, timeout_ms, promised_until_ms, .. } in &self.clients {
            if tree.session(*session).is_none() {
                assert!(now_ms >= *promised_until_ms, "{session} has ended early: {run:?}");
                assert_ne!(*behavior, Behavior::Live, "{session} has ended: {run:?}");
            } else if *behavior == Behavior::Dead {
                let is_in_time = self.counted_ms <= 2 * timeout_ms + MARGIN_MS;
                assert!(is_in_time, "a dead session of {timeout_ms} ms lives on: {run:?}");
            }
        }
        self.clients.retain(|client| tree.session(client.session).is_some());
    }

    /// Applies `stall` for `stalled_ms`. Then lets the cluster work for `working_ms`, counted from
    /// when all nodes have applied another write.
    fn stutter(&mut self, stall: Stall, stalled_ms: u64, working_ms: u64) {
        self.history.push((stall, stalled_ms, working_ms));
        while self.world.leader().is_none() {
            self.pass(STEP_MS);
        }
        let leader = self.world.leader().unwrap();
        let all = self.world.ids();
        let followers: Vec<NodeId> = all.iter().copied().filter(|id| *id != leader).collect();

        match stall {
            Stall::PauseFollowers => self.pause(&followers, stalled_ms),
            Stall::PauseLeader => self.pause(&[leader], stalled_ms),
            Stall::PauseAll => self.pause(&all, stalled_ms),
            Stall::LateTicks => {
                for _ in 0..stalled_ms / 100 {
                    self.pause(&[leader], 150);
                    self.pass(2 * STEP_MS);
                }
                return;
            }
            Stall::CutAllLinks => self.isolate(&all, stalled_ms),
            Stall::IsolateLeader => self.isolate(&[leader], stalled_ms),
            Stall::CrashLeader => self.crash(leader, stalled_ms),
            Stall::Transfer => {
                self.world.spawn_on(leader, |node| async move { node.cluster().hand_over().await });
            }
        }

        let before = self.committed;
        while !all.iter().all(|id| self.world.node(*id).unwrap().local().zxid() > before) {
            self.pass(STEP_MS);
        }
        self.pass(working_ms);
    }

    /// Pauses the leader until the only other voter has given up on it. Then lets the next leader
    /// work for `working_ms`, counted from its first commit.
    fn pause_leader_of_two(&mut self, working_ms: u64) {
        self.history.push((Stall::PauseLeader, 1_000, working_ms));
        let leader = self.world.leader().expect("a write has just been committed");
        self.pause(&[leader], 1_000);

        let before = self.committed;
        while self.committed == before || self.world.leader().is_none() {
            self.pass(STEP_MS);
        }
        self.pass(working_ms);
    }

    fn pause(&mut self, ids: &[NodeId], ms: u64) {
        for id in ids {
            self.world.pause(*id);
        }
        self.pass(ms);
        for id in ids {
            self.world.resume(*id, true);
        }
    }

    fn isolate(&mut self, ids: &[NodeId], ms: u64) {
        self.set_cut(ids, true);
        self.pass(ms);
        self.set_cut(ids, false);
    }

    fn set_cut(&self, ids: &[NodeId], is_cut: bool) {
        for id in ids {
            for other in self.world.ids() {
                self.world.links.set_cut(*id, other, is_cut);
                self.world.links.set_cut(other, *id, is_cut);
            }
        }
    }

    fn crash(&mut self, id: NodeId, ms: u64) {
        self.world.crash(id, 0, false);
        self.pass(ms);

        self.world.boot(id);
        while self.world.node(id).is_none() {
            self.pass(STEP_MS);
        }
        self.world.spawn_on(id, keep_writing);
    }
}

async fn keep_writing(node: Node) {
    loop {
        // The checks only need some of the writes to succeed.
        let _ = node.submit(Request::new(SessionId::NONE, Vec::new(), Op::NOOP)).await;
        // This sleeps in simulated time.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[test]
fn no_repeated_stall_keeps_a_dead_session_or_ends_a_live_one() {
    for (seed, stall) in sample((1..).zip(STALLS)) {
        let mut cluster = Cluster::start(seed, 3);
        while cluster.has_dead_sessions() {
            cluster.stutter(stall, 1_200, 300);
        }
    }
}

#[test]
fn a_leader_that_is_paused_while_it_waits_for_a_missing_voter_keeps_no_dead_session() {
    for (seed, brief_ms) in sample((1..).zip([50, 0, 20, 80, 120, 200])) {
        let mut cluster = Cluster::start(seed, 3);
        let leader = cluster.world.leader().unwrap();
        cluster.set_cut(&[leader % 3 + 1], true);

        // A new leader waits 100 ms for all voters to say which sessions are overdue.
        for working_ms in [400, brief_ms].into_iter().cycle() {
            if !cluster.has_dead_sessions() {
                break;
            }
            cluster.pause_leader_of_two(working_ms);
        }
    }
}

#[test]
fn a_heartbeat_counts_although_a_node_without_a_leader_has_rejected_it() {
    let mut cluster = Cluster::start(1, 3);
    cluster.clients.truncate(1);
    cluster.clients[0].next_heartbeat_ms = u64::MAX;
    let session = cluster.clients[0].session;
    let all = cluster.world.ids();

    for _ in 0..4 {
        cluster.set_cut(&all, true);
        cluster.pass(5_000);
        let renew = |node: Node| async move { node.sessions().renew(session).await };
        assert_eq!(cluster.world.run_on(1, renew), Err(Error::NoLeader));
        cluster.stutter(Stall::CutAllLinks, 0, 1_500);
    }
}

#[test]
fn a_live_client_survives_long_outages_in_quick_succession() {
    for (seed, stall) in sample((1..).zip([Stall::CutAllLinks, Stall::PauseAll])) {
        let mut cluster = Cluster::start(seed, 3);
        cluster.pass(900);

        // The clients are backing off, and miss the moment between the two outages.
        for client in &mut cluster.clients {
            client.next_heartbeat_ms = u64::MAX;
            client.pending.clear();
        }
        cluster.stutter(stall, 10_000, 300);
        cluster.stutter(stall, 10_000, 1_000);

        for client in &mut cluster.clients {
            client.next_heartbeat_ms = 0;
        }
        cluster.pass(3_000);
    }
}
