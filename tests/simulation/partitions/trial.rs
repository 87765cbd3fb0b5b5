//! A cluster with the default timing and a few clients, whose links can be broken.

use std::time::Duration;

use roost::node::{Node, Request};
use roost::raft;
use roost::types::{BrokenLink, ClusterMode, Error, NodeId, Op, Reply, SessionId};

use super::topology::{Role, STALE_ROLE, Topology};
use crate::ops::submit_ok;
use crate::world::{Setup, Slot, World};

/// The guarantee: how long writes may fail after links break.
pub(super) const RECOVERY_MS: u64 = 3_000;
/// The shortest timeout with which a session is guaranteed to survive.
const SESSION_TIMEOUT_MS: u32 = 3_000;
/// How often clients act.
const POLL_MS: u64 = 10;
/// The length of a step, and therefore the latency of a link. There are hundreds of trials, so it
/// is longer than in other simulations.
const STEP_MS: u64 = 5;
/// The pause between two writes through one node.
const WRITE_PAUSE: Duration = Duration::from_millis(250);

/// A client that knows all nodes. Like ZooKeeper and etcd clients, it sends three heartbeats
/// per timeout, and only moves to the next node after an error.
struct SessionClient {
    session: SessionId,
    role: Role,
    due_ms: u64,
    pending: Option<Slot<Result<bool, Error>>>,
}

/// Keeps writing through one node.
#[derive(Default)]
struct Writer {
    pending: Option<Slot<bool>>,
    /// When a write last succeeded, and the longest time between two such moments.
    succeeded_ms: u64,
    gap_ms_max: u64,
}

pub(super) struct Trial {
    pub(super) world: World,
    /// The node in each role.
    pub(super) nodes: Vec<NodeId>,
    sessions: Vec<SessionClient>,
    writers: Vec<Writer>,
}

impl Trial {
    /// Starts a cluster. The seed also decides which follower gets which role.
    pub(super) fn start(seed: u64, voters: usize) -> Trial {
        let setup = Setup {
            nodes: voters as NodeId,
            mode: ClusterMode::Strict,
            raft: raft::Options { log_entries_kept: 20, ..raft::Options::default() },
            work_us: 0,
            ..Setup::default()
        };
        let mut world = World::start(seed, setup);
        world
            .until("all nodes are ready", |world| world.ids().iter().all(|id| world.is_ready(*id)));

        let leader = world.leader().expect("there is a leader");
        let mut nodes: Vec<NodeId> = world.ids().into_iter().filter(|id| *id != leader).collect();
        nodes.rotate_left(seed as usize % (voters - 1));
        nodes.insert(0, leader);

        let mut sessions = Vec::new();
        for (role, id) in nodes.iter().enumerate() {
            let timeout_ms = SESSION_TIMEOUT_MS;
            let open = Op::OpenSession { timeout_ms, password: [0; 16], owner: None };
            let Reply::Session { session, .. } = world.run_on(*id, |node| submit_ok(node, open))
            else {
                panic!("expected a session")
            };
            sessions.push(SessionClient { session, role, due_ms: 0, pending: None });
        }

        let writers = nodes.iter().map(|_| Writer::default()).collect();
        let mut trial = Trial { world, nodes, sessions, writers };

        // Let the links break at any point between two heartbeats.
        trial.pass(300 + seed * 170 % 1_000);
        trial.restart_gaps();
        trial
    }

    /// Breaks the links of `topology`.
    pub(super) fn break_links(&mut self, topology: &Topology) {
        if topology.has_stale_log {
            self.write_without(self.nodes[STALE_ROLE]);
        }
        topology.apply(&self.world.links, &self.nodes, true);
        self.restart_gaps();
    }

    /// Commits a write that `stale` never receives.
    fn write_without(&mut self, stale: NodeId) {
        let leader = self.nodes[0];
        self.world.links.set_cut(leader, stale, true);
        self.world.run_on(leader, |node| submit_ok(node, Op::NOOP));
        self.world.links.break_connections(leader, stale, false);
        self.world.links.set_cut(leader, stale, false);
    }

    fn now_ms(&self) -> u64 {
        self.world.now_us / 1_000
    }

    /// Forgets how long writes have failed so far.
    pub(super) fn restart_gaps(&mut self) {
        let now_ms = self.now_ms();
        for writer in &mut self.writers {
            writer.succeeded_ms = now_ms;
            writer.gap_ms_max = 0;
        }
    }

    /// Returns the longest time without a successful write through the node in `role`.
    pub(super) fn write_gap_ms(&self, role: Role) -> u64 {
        let writer = &self.writers[role];
        writer.gap_ms_max.max(self.now_ms() - writer.succeeded_ms)
    }

    /// Returns the sessions that any node has expired.
    pub(super) fn lost_sessions(&self) -> Vec<SessionId> {
        let running: Vec<Node> = self.nodes.iter().filter_map(|id| self.world.node(*id)).collect();
        let is_lost = |session: &SessionId| {
            running.iter().any(|node| node.local().session(*session).is_none())
        };
        self.sessions.iter().map(|client| client.session).filter(is_lost).collect()
    }

    /// Returns the links that the node in `role` reports as broken.
    pub(super) fn broken_links(&mut self, role: Role) -> Vec<BrokenLink> {
        self.world.run_on(self.nodes[role], |node| async move { node.cluster().broken_links() })
    }

    /// Returns the term of each running node.
    pub(super) fn terms(&self) -> Vec<Option<u64>> {
        let term = |id: &NodeId| Some(self.world.node(*id)?.leadership().term);
        self.nodes.iter().map(term).collect()
    }

    /// Advances the world by `ms` while the clients run.
    pub(super) fn pass(&mut self, ms: u64) {
        for _ in 0..ms / POLL_MS {
            self.send_heartbeats();
            self.send_writes();
            for _ in 0..POLL_MS / STEP_MS {
                self.world.step_by(STEP_MS * 1_000);
            }
        }
    }

    fn send_heartbeats(&mut self) {
        let now_ms = self.now_ms();
        for client in &mut self.sessions {
            if self.world.node(self.nodes[client.role]).is_none() {
                client.pending = None;
                client.role = (client.role + 1) % self.nodes.len();
                continue;
            }

            if let Some(pending) = &client.pending {
                let Some(result) = pending.lock().take() else { continue };
                client.pending = None;
                if result.is_err() {
                    client.role = (client.role + 1) % self.nodes.len();
                    client.due_ms = now_ms;
                }
            } else if now_ms >= client.due_ms {
                client.due_ms = now_ms + u64::from(SESSION_TIMEOUT_MS / 3);
                let session = client.session;
                let renew = |node: Node| async move { node.sessions().renew(session).await };
                client.pending = Some(self.world.spawn_on(self.nodes[client.role], renew));
            }
        }
    }

    fn send_writes(&mut self) {
        let now_ms = self.now_ms();
        for (writer, id) in self.writers.iter_mut().zip(&self.nodes) {
            if self.world.node(*id).is_none() {
                writer.pending = None;
                continue;
            }

            if let Some(pending) = &writer.pending {
                let Some(has_succeeded) = pending.lock().take() else { continue };
                if has_succeeded {
                    writer.gap_ms_max = writer.gap_ms_max.max(now_ms - writer.succeeded_ms);
                    writer.succeeded_ms = now_ms;
                }
            }

            let write = |node: Node| async move {
                // This sleeps in simulated time.
                tokio::time::sleep(WRITE_PAUSE).await;
                node.submit(Request::new(SessionId::NONE, Vec::new(), Op::NOOP)).await.is_ok()
            };
            writer.pending = Some(self.world.spawn_on(*id, write));
        }
    }
}
