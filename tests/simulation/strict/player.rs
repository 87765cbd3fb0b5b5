//! Plays a history on a simulated cluster, one request at a time, under the eyes of the observer.

use std::sync::Arc;

use futures::future::join_all;
use roost::http::HttpServer;
use roost::limits::CONTAINER_EMPTY_MS;
use roost::node::{Node, Request};
use roost::probe::ProbeOutcome;
use roost::types::{
    ClusterMode, CreateMode, Data, FEATURE_LEVEL_MAX, KeyRange, KeyRequest, KeyTxn, NodeId, Op,
    Reply, SessionId, ZnodePath,
};
use tokio_util::sync::CancellationToken;

use super::layouts::{Registration, ancestors};
use super::observer::{Intent, Observer, Outcome};
use super::plan::{self, Action, Provider};
use crate::ops::{create_op, set_data_op};
use crate::world::{Setup, World};

const HEARTBEAT_INTERVAL_US: u64 = 300_000;
/// The shortest retention of empty folders that a node can be configured with.
const FOLDER_RETENTION_MS: u64 = 1_000;
/// How long the cluster is watched after the last session's timeout. Removing an empty folder takes
/// its retention time and two scans, and removing an empty container takes even longer.
const AFTERMATH_MS: u64 = CONTAINER_EMPTY_MS + FOLDER_RETENTION_MS;
/// How long a request or an election may take before the run fails.
const PATIENCE_US: u64 = 60_000_000;

/// Plays the history for `seed` on a new cluster in `mode`.
pub(super) fn play(seed: u64, mode: ClusterMode) -> Outcome {
    let mut world = World::start(seed, Setup { mode, work_us: 0, ..Setup::default() });
    world.until("every node has its level and its mode", |world| {
        let mut trees = world.ids().into_iter().filter_map(|id| Some(world.node(id)?.local()));
        trees.all(|tree| tree.feature_level() == FEATURE_LEVEL_MAX && tree.mode() == mode)
    });
    for id in world.ids() {
        start_server_tasks(&world, id);
    }

    let observer = Observer::new(world.node(1).expect("the node is running").local());
    let mut player = Player { world, observer, clients: Vec::new(), heartbeat_us: 0, requests: 0 };
    for action in plan::generate(seed) {
        player.send_due_heartbeats();
        player.act(action);
    }

    player.until("every session has ended or is overdue", |player| player.observer.is_settled());
    player.wait(AFTERMATH_MS);
    player.observer.outcome
}

/// Starts the tasks that `roost serve` adds to those of a node in the default configuration.
fn start_server_tasks(world: &World, id: NodeId) {
    drop(world.spawn_on(id, |node| node.remove_abandoned_folders(FOLDER_RETENTION_MS)));
    drop(world.spawn_on(id, |node| node.run_periodic_checkups()));
    drop(world.spawn_on(id, |node| async move {
        let server = HttpServer::new(node, Arc::default(), CancellationToken::new());
        server.run_incident_recorder().await;
    }));
}

/// A provider that has started.
struct Client {
    provider: Provider,
    session: SessionId,
    /// The path of its znode, if it has registered.
    path: Option<String>,
    /// Whether it still sends heartbeats and requests.
    is_active: bool,
}

struct Player {
    world: World,
    observer: Observer,
    clients: Vec<Client>,
    /// When the next heartbeats are due.
    heartbeat_us: u64,
    /// The number of requests so far, which selects the node for the next one.
    requests: usize,
}

impl Player {
    fn act(&mut self, action: Action) {
        match action {
            Action::Start(provider) => self.start(provider),
            Action::Hang(indexes, outcome) => {
                for client in &mut self.clients[indexes] {
                    client.is_active = false;
                    self.world.ports.set(client.provider.address, outcome);
                }
            }
            Action::ClosePort(index) => {
                // Any connection from the host that closes prompts a probe.
                let address = self.clients[index].provider.address;
                self.world.ports.set(address, ProbeOutcome::Refuses);
                let session = self.clients[index].session;
                self.call(move |node| async move {
                    node.sessions().on_connection_closed(address.ip(), session);
                });
            }
            Action::Disable(index) => {
                let Some((session, path)) = self.registration_of(index) else { return };
                let data = self.clients[index].provider.registration.disabled_data.clone();
                let op = put_op(&path, &data, session);
                let op = op.unwrap_or_else(|| set_data_op(&path, data.as_bytes(), None));
                self.write(session, op, Intent::Write { path, data });
            }
            Action::Deregister(index) => {
                let Some((session, path)) = self.registration_of(index) else { return };
                self.write(session, delete_op(&path), Intent::Delete { path });
            }
            Action::CloseSession(index) => {
                let session = self.clients[index].session;
                self.clients[index].is_active = false;
                let op = Op::CloseSession { session, unless_moved_from: None };
                self.write(SessionId::NONE, op, Intent::Close(session));
            }
            Action::FailLeader => self.fail_leader(),
            Action::Wait { ms } => self.wait(ms),
        }
    }

    /// Returns the session and the path of a provider that is active and has registered.
    fn registration_of(&self, index: usize) -> Option<(SessionId, String)> {
        let client = &self.clients[index];
        Some((client.session, client.path.clone().filter(|_| client.is_active)?))
    }

    fn start(&mut self, provider: Provider) {
        self.world.ports.set(provider.address, ProbeOutcome::Answers);

        let (timeout_ms, password) = (provider.timeout_ms, [0; 16]);
        let open = if parse(&provider.registration.path).key().is_some() {
            Op::Grant { lease: SessionId::NONE, timeout_ms, password }
        } else {
            Op::OpenSession { timeout_ms, password, owner: None }
        };
        let sent_us = self.world.now_us;
        let Some(Reply::Session { session, .. }) =
            self.write(SessionId::NONE, open, Intent::Nothing)
        else {
            panic!("the cluster has refused to open a session");
        };
        self.observer.record_heartbeat(session, timeout_ms, sent_us);

        let path = self.register(session, &provider.registration);
        self.clients.push(Client { provider, session, path, is_active: true });
    }

    /// Registers an instance. Returns its path, or `None` if the path is taken.
    fn register(&mut self, session: SessionId, registration: &Registration) -> Option<String> {
        let Registration { list, path, data, is_sequential, .. } = registration.clone();
        if let Some(put) = put_op(&path, &data, session) {
            self.write(session, put, Intent::Write { path: path.clone(), data });
            return Some(path);
        }

        // Create the folders as a registration over HTTP does, which makes them removable.
        let creates = self.observer.tree.create_missing_list_ops([&parse(&list)]);
        if !creates.is_empty() {
            let folders = ancestors(&path).map(str::to_owned).collect();
            self.write(SessionId::NONE, Op::Multi(creates), Intent::Folders(folders));
        }

        let mode =
            if is_sequential { CreateMode::EphemeralSequential } else { CreateMode::Ephemeral };
        let create = create_op(&path, data.as_bytes(), mode);
        match self.write(session, create, Intent::Create { path, data })? {
            Reply::Created { path, .. } => Some(path.to_string()),
            other => panic!("a create returned {other:?}"),
        }
    }

    fn fail_leader(&mut self) {
        let old = self.world.leader().expect("there is a leader");
        self.observer.is_leaderless = true;
        self.world.crash(old, 0, false);

        // A leader has taken over once it can commit a write.
        self.until("another node is the leader", |player| player.world.leader().is_some());
        self.write(SessionId::NONE, Op::NOOP, Intent::Nothing);
        self.observer.record_new_leader();

        self.world.boot(old);
        self.until("the node has started", |player| player.world.node(old).is_some());
        start_server_tasks(&self.world, old);
        self.until("the node has caught up", |player| {
            let node = player.world.node(old).expect("the node is running");
            node.local().zxid() == player.observer.tree.zxid()
        });
    }

    /// Lets time pass, in which the active providers keep sending heartbeats.
    fn wait(&mut self, ms: u64) {
        let until_us = self.world.now_us + ms * 1_000;
        while self.world.now_us < until_us {
            self.send_due_heartbeats();
            self.step();
        }
    }

    fn send_due_heartbeats(&mut self) {
        let sent_us = self.world.now_us;
        if sent_us < self.heartbeat_us {
            return;
        }
        self.heartbeat_us = sent_us + HEARTBEAT_INTERVAL_US;

        let active = self.clients.iter().filter(|client| client.is_active);
        let sessions: Vec<SessionId> = active.map(|client| client.session).collect();
        let renewals = self.call(|node| async move {
            join_all(sessions.iter().map(|session| node.sessions().renew(*session))).await
        });

        let active = self.clients.iter_mut().filter(|client| client.is_active);
        for (client, renewal) in active.zip(renewals) {
            client.is_active = renewal.expect("there is a leader");
            if client.is_active {
                self.observer.record_heartbeat(client.session, client.provider.timeout_ms, sent_us);
            }
        }
    }

    /// Submits `op`, and returns its reply unless the tree rejects it.
    fn write(&mut self, session: SessionId, op: Op, intent: Intent) -> Option<Reply> {
        // etcd requests name their lease in the operation instead.
        let session = if matches!(op, Op::Keys(_)) { SessionId::NONE } else { session };
        let request = Request::new(session, Vec::new(), op);

        self.observer.intent = intent;
        let response = self.call(|node| async move { node.submit(request).await });
        self.observer.intent = Intent::Nothing;
        response.expect("there is a leader").result.ok()
    }

    /// Runs `work` on the next of the running nodes, and returns its output.
    fn call<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &mut self,
        work: impl FnOnce(Node) -> F,
    ) -> T {
        let nodes = self.world.ids().into_iter().filter(|id| self.world.node(*id).is_some());
        let nodes: Vec<NodeId> = nodes.collect();
        self.requests += 1;
        let slot = self.world.spawn_on(nodes[self.requests % nodes.len()], work);
        self.until("the node has responded", |_| slot.lock().is_some());
        slot.lock().take().expect("the output is available")
    }

    fn until(&mut self, what: &str, condition: impl Fn(&Player) -> bool) {
        let deadline_us = self.world.now_us + PATIENCE_US;
        while !condition(self) {
            assert!(self.world.now_us < deadline_us, "timed out waiting until {what}");
            self.step();
        }
    }

    fn step(&mut self) {
        self.world.step();

        let nodes = self.world.ids().into_iter().filter_map(|id| self.world.node(id));
        let trees = nodes.map(|node| {
            assert_eq!(node.fatal(), None, "node {} has stopped by itself", node.id());
            node.local()
        });
        let newest = trees.max_by_key(|tree| tree.zxid()).expect("a node is running");
        self.observer.observe(self.world.now_us, newest);
    }
}

fn parse(path: &str) -> ZnodePath {
    ZnodePath::parse(path).expect("the path is valid")
}

/// Returns the operation that puts an etcd key, or `None` if `path` is not that of a key.
fn put_op(path: &str, value: &str, lease: SessionId) -> Option<Op> {
    let (key, value) = (parse(path).key()?, Some(Data::new(value.as_bytes())));
    let put = KeyRequest::Put { key, value, lease: Some(lease), wants_former: false };
    Some(Op::Keys(KeyTxn::from_request(put)))
}

/// Returns the operation that deletes an instance in its own protocol.
fn delete_op(path: &str) -> Op {
    let path = parse(path);
    let Some(key) = path.key() else { return Op::Delete { path, version: None } };

    let delete = KeyRequest::Delete { range: KeyRange::single(key), wants_former: false };
    Op::Keys(KeyTxn::from_request(delete))
}
