//! Simulated clients, driven by a seed.
//!
//! Each client has at most one request in flight, sends its requests through varying nodes, and
//! reports what it observes to the checker.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use roost::node::{Consistency, Node, Request, TxnResult};
use roost::tree::Tree;
use roost::types::{
    CreateMode, Data, Error, KeyRequest, KeyTxn, NodeId, Op, Reply, SessionId, ZnodePath, Zxid,
};

use crate::check::{Checker, ObservedZnode};
use crate::world::{Slot, World};

/// The znodes that clients overwrite repeatedly. The last two are etcd keys.
pub(crate) const KEYS: [&str; 4] = ["/k/0", "/k/1", "/etcd/=2", "/etcd/=3"];

/// The workload that a client runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Treats znodes as registers: reads, writes and deletes single znodes, and writes a pair of
    /// them atomically.
    Register,
    /// Appends to a list with an idempotency key, and retries until it learns the result.
    Append,
    /// Opens one session after another, each with an ephemeral znode, and sends their heartbeats.
    Session,
}

/// The result of a request.
enum Outcome {
    Wrote(Result<TxnResult, Error>),
    Read(Result<Arc<Tree>, Error>),
    Renewed(Result<bool, Error>),
}

/// What the client needs to remember about a request in order to check its result.
#[derive(Clone)]
enum Operation {
    /// A write of the data to each of the paths. A delete has no paths.
    Write(Vec<String>, Vec<u8>),

    /// A read, with the highest zxid that the client had seen before it.
    Read(Consistency, Zxid),

    /// An append of the payload.
    Append(Vec<u8>),

    /// Opens a session with the timeout in µs.
    Open(u64),
    Ephemeral(SessionId, String),

    /// Creates a TTL znode at the path, with the TTL in µs.
    Ttl(String, u64),

    /// A heartbeat for a session, with its timeout in µs.
    Renew(SessionId, u64),
    Close,
}

/// A request in flight.
struct Pending {
    node: NodeId,

    /// How often the node had been started when the request was sent.
    incarnation: u64,
    call_us: u64,
    operation: Operation,
    slot: Slot<Outcome>,
}

struct Session {
    id: SessionId,

    /// The zxid at which the session was opened.
    opened: u64,
    timeout_us: u64,
    renew_at_us: u64,
    has_ephemeral: bool,
    /// The number of heartbeats left before the client closes or abandons the session.
    renewals: u32,
}

/// A simulated client.
pub(crate) struct Client {
    name: usize,
    role: Role,
    random: StdRng,

    /// The node that gets most of the client's requests.
    home: NodeId,

    /// The earliest time for the next request.
    next_request_us: u64,

    /// A counter that makes payloads and paths unique.
    sequence: u64,
    /// The payload of an append whose result is still unknown, and the time of the first attempt.
    unconfirmed_append: Option<(Vec<u8>, u64)>,

    /// The highest zxid that the client has seen.
    last_zxid: Zxid,
    session: Option<Session>,
    pending: Option<Pending>,
}

fn request(op: Op) -> Request {
    Request::new(SessionId::NONE, Vec::new(), op)
}

fn path(text: &str) -> ZnodePath {
    ZnodePath::parse(text).expect("the paths here are valid")
}

/// Returns the op that creates the znode at the path `text`.
pub(crate) fn create_op(text: &str, data: &[u8], mode: CreateMode) -> Op {
    let (parent, name) = ZnodePath::parse_sequential(text).expect("the paths here are valid");
    Op::Create { parent, name, data: Some(Data::new(data)), acl: Vec::new(), mode }
}

/// Submits `op` and returns its reply. Panics if the write fails.
pub(crate) async fn submit_ok(node: Node, op: Op) -> Reply {
    let description = format!("{op:?}");
    let response =
        node.submit(request(op)).await.unwrap_or_else(|err| panic!("{description}: {err}"));
    response.result.unwrap_or_else(|failure| panic!("{description}: {failure:?}"))
}

/// Returns the op that sets the data of the znode at the path `text`.
pub(crate) fn set_data_op(text: &str, data: &[u8], version: Option<i32>) -> Op {
    Op::SetData { path: path(text), data: Some(Data::new(data)), version }
}

/// Returns the op that overwrites a znode: an etcd put if the path is an etcd key, and `SetData`
/// otherwise.
fn put_op(text: &str, data: &[u8]) -> Op {
    let Some(key) = path(text).key() else { return set_data_op(text, data, None) };
    let value = Some(Data::new(data));
    let lease = Some(SessionId::NONE);
    Op::Keys(KeyTxn::from_request(KeyRequest::Put { key, value, lease, wants_former: false }))
}

/// Returns the data and version of the znode at `path`.
fn data_and_version(tree: &Tree, path: &str) -> Option<(Vec<u8>, i32)> {
    let znode = tree.get(path)?;
    Some((znode.data().map(|data| data.to_vec()).unwrap_or_default(), znode.stat().version))
}

impl Client {
    pub(crate) fn new(seed: u64, name: usize, role: Role, home: NodeId) -> Client {
        Client {
            name,
            role,
            random: StdRng::seed_from_u64(seed ^ (name as u64 + 1) << 32),
            home,
            next_request_us: 0,
            sequence: 0,
            unconfirmed_append: None,
            last_zxid: Zxid(0),
            session: None,
            pending: None,
        }
    }

    /// Handles the result of the pending request, or sends the next request. If `may_start` is
    /// false, the client only finishes what it has already begun.
    pub(crate) fn step(&mut self, world: &World, checker: &mut Checker, may_start: bool) {
        if let Some(pending) = self.pending.take() {
            let outcome = pending.slot.lock().take();
            let is_node_alive =
                world.is_up(pending.node) && world.starts(pending.node) == pending.incarnation;
            match outcome {
                Some(outcome) => self.handle_outcome(world.now_us, pending, outcome, checker),
                None if is_node_alive => self.pending = Some(pending),
                None => self.delay_next_request(world.now_us),
            }
        } else if world.now_us >= self.next_request_us
            && (may_start || self.unconfirmed_append.is_some())
        {
            self.send_request(world, checker);
        }
    }

    /// Returns whether the client has no pending request and no append to retry.
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_none() && self.unconfirmed_append.is_none()
    }

    /// Delays the next request by a random time.
    fn delay_next_request(&mut self, now_us: u64) {
        self.next_request_us = now_us + self.random.random_range(0..30_000);
    }

    /// Sends the next request, usually to the home node. If the chosen node is down or paused,
    /// picks a new home node instead.
    fn send_request(&mut self, world: &World, checker: &mut Checker) {
        let ids = world.ids();
        let node = match self.random.random_range(0..5) {
            0 => ids[self.random.random_range(0..ids.len())],
            _ => self.home,
        };

        let Some(handle) = world.node(node).filter(|_| !world.is_paused(node)) else {
            self.home = ids[self.random.random_range(0..ids.len())];
            return self.delay_next_request(world.now_us);
        };

        let Some((operation, work)) = self.next_request(world, &handle, checker) else {
            return self.delay_next_request(world.now_us);
        };
        let slot = world.spawn_on(node, |_| work);
        let start = world.starts(node);
        self.pending =
            Some(Pending { node, incarnation: start, call_us: world.now_us, operation, slot });
    }

    /// Chooses the next request for the client's role. Returns `None` if there is nothing to do
    /// yet.
    fn next_request(
        &mut self,
        world: &World,
        node: &Node,
        checker: &mut Checker,
    ) -> Option<(Operation, BoxFuture<'static, Outcome>)> {
        match self.role {
            Role::Register => Some(self.next_register_request(node)),
            Role::Append => {
                let (payload, _) = self.unconfirmed_append.get_or_insert_with(|| {
                    self.sequence += 1;
                    (format!("{}-{}", self.name, self.sequence).into_bytes(), world.now_us)
                });
                let payload = payload.clone();
                checker.record_append(&payload, None);

                let op = create_op("/q/x-", &payload, CreateMode::PersistentSequential);
                let key = Some(String::from_utf8_lossy(&payload).into_owned());
                let request = Request { idempotency_key: key, ..request(op) };
                Some((Operation::Append(payload), write(node, request)))
            }
            Role::Session => self.next_session_request(world.now_us, node, checker),
        }
    }

    fn next_register_request(&mut self, node: &Node) -> (Operation, BoxFuture<'static, Outcome>) {
        self.sequence += 1;
        let data = format!("{}-{}", self.name, self.sequence).into_bytes();
        let key = KEYS[self.random.random_range(0..KEYS.len())];
        let version = node.local().get(key).map(|znode| znode.stat().version);
        let operation = Operation::Write(vec![key.to_owned()], data.clone());

        match self.random.random_range(0..100) {
            0..25 => (operation, write(node, request(put_op(key, &data)))),
            25..35 => (operation, write(node, request(set_data_op(key, &data, version)))),
            35..40 => {
                (operation, write(node, request(create_op(key, &data, CreateMode::Persistent))))
            }
            40..44 => {
                let op = Op::Delete { path: path(key), version };
                (Operation::Write(Vec::new(), data), write(node, request(op)))
            }
            44..54 => {
                let both = ["/m/a", "/m/b"];
                let mut ops: Vec<Op> =
                    both.iter().map(|path| set_data_op(path, &data, None)).collect();
                if self.random.random_range(0..2) == 0 {
                    // If this check fails, neither znode of the pair may be written.
                    ops.push(Op::Check { path: path(key), version });
                }
                let operation = Operation::Write(both.map(str::to_owned).to_vec(), data);
                (operation, write(node, request(Op::Multi(ops))))
            }
            54..57 => {
                let ttl_ms = self.random.random_range(300..1_500);
                let path = format!("/t/{}-{}", self.name, self.sequence);
                let op = create_op(&path, &data, CreateMode::Ttl(ttl_ms));
                (Operation::Ttl(path, ttl_ms * 1_000), write(node, request(op)))
            }
            _ => {
                let consistency = match self.random.random_range(0..10) {
                    0..7 => Consistency::Linearizable,
                    7..9 => Consistency::Sequential,
                    _ => Consistency::Stale,
                };
                let node = node.clone();
                let seen = self.last_zxid;
                let work = async move {
                    Outcome::Read(node.read(consistency, seen).await.map(|view| view.tree))
                };
                (Operation::Read(consistency, seen), work.boxed())
            }
        }
    }

    fn next_session_request(
        &mut self,
        now_us: u64,
        node: &Node,
        checker: &mut Checker,
    ) -> Option<(Operation, BoxFuture<'static, Outcome>)> {
        let Some(session) = &mut self.session else {
            let timeout_ms = self.random.random_range(400..2_500);
            let password = node.sessions().new_password();
            let op = match self.random.random_range(0..3) {
                0 => Op::Grant { lease: SessionId::NONE, timeout_ms, password },
                _ => Op::OpenSession { timeout_ms, password, owner: None },
            };
            return Some((
                Operation::Open(u64::from(timeout_ms) * 1_000),
                write(node, request(op)),
            ));
        };

        let id = session.id;
        if !session.has_ephemeral {
            session.has_ephemeral = true;
            self.sequence += 1;
            let path = format!("/e/{}-{}", self.name, self.sequence);
            let op = create_op(&path, b"", CreateMode::Ephemeral);
            return Some((
                Operation::Ephemeral(id, path),
                write(node, Request { session: id, ..request(op) }),
            ));
        }

        if now_us < session.renew_at_us {
            return None;
        }

        if session.renewals == 0 {
            self.session = None;

            // Abandon half of the sessions, so that they expire, and close the others.
            if self.random.random_range(0..2) == 0 {
                return None;
            }
            checker.record_close_request(id);
            let op = Op::CloseSession { session: id, unless_moved_from: None };
            return Some((Operation::Close, write(node, request(op))));
        }

        session.renewals -= 1;
        session.renew_at_us = now_us + session.timeout_us / 3;
        let node = node.clone();
        let timeout_us = session.timeout_us;
        let work = async move { Outcome::Renewed(node.sessions().renew(id).await) };
        Some((Operation::Renew(id, timeout_us), work.boxed()))
    }

    /// Reports the result of a request to the checker.
    fn handle_outcome(
        &mut self,
        now_us: u64,
        pending: Pending,
        outcome: Outcome,
        checker: &mut Checker,
    ) {
        self.delay_next_request(now_us);

        let Pending { call_us, operation, .. } = pending;
        match (operation, outcome) {
            (operation, Outcome::Wrote(Ok(response))) => {
                self.handle_write(now_us, call_us, operation, response, checker)
            }
            (Operation::Read(consistency, min_zxid), Outcome::Read(Ok(tree))) => {
                let zxid = tree.zxid();
                let is_linearizable = consistency == Consistency::Linearizable;
                checker.record_completion("a read", call_us, now_us, zxid.0, is_linearizable);
                if consistency != Consistency::Stale && zxid < min_zxid {
                    checker
                        .violations
                        .push(format!("a read at {zxid} of one that had seen {min_zxid}"));
                }

                self.last_zxid = self.last_zxid.max(zxid);
                let paths = KEYS.into_iter().chain(["/m/a", "/m/b"]);
                let seen: Vec<ObservedZnode> =
                    paths.map(|path| (path.to_owned(), data_and_version(&tree, path))).collect();
                checker.record_read(zxid.0, seen);
            }
            (Operation::Renew(session, timeout_us), Outcome::Renewed(Ok(is_alive))) => {
                checker.record(("renewed", now_us, session, is_alive));
                match (is_alive, &self.session) {
                    (true, Some(held)) => {
                        checker.record_promise(session, held.opened, call_us + timeout_us)
                    }
                    _ => self.session = None,
                }
            }
            _ => checker.record(("nothing", now_us, self.name)),
        }
    }

    fn handle_write(
        &mut self,
        now_us: u64,
        call_us: u64,
        operation: Operation,
        response: TxnResult,
        checker: &mut Checker,
    ) {
        let zxid = response.zxid.0;

        // A retried append returns the result of its first attempt, so it counts as having started
        // then.
        let began_us = match (&operation, self.unconfirmed_append.take()) {
            (Operation::Append(_), Some((_, first_us))) => first_us,
            _ => call_us,
        };
        checker.record_completion("a write", began_us, now_us, zxid, true);
        self.last_zxid = self.last_zxid.max(response.zxid);

        let Ok(reply) = response.result else { return };
        match (operation, reply) {
            (Operation::Write(paths, data), _) => {
                for path in &paths {
                    checker.record_write(zxid, path, &data);
                }
            }
            (Operation::Append(payload), Reply::Created { path, .. }) => {
                checker.record_append(&payload, Some(path.to_string()));
                checker.record_write(zxid, path.as_str(), &payload);
            }
            (Operation::Open(timeout_us), Reply::Session { session, .. }) => {
                checker.record_promise(session, zxid, call_us + timeout_us);
                self.session = Some(Session {
                    id: session,
                    opened: zxid,
                    timeout_us,
                    renew_at_us: now_us + timeout_us / 3,
                    has_ephemeral: false,
                    renewals: self.random.random_range(0..12),
                });
            }
            (Operation::Ephemeral(session, path), _) => {
                checker.track_znode(path, zxid, Ok(session))
            }
            (Operation::Ttl(path, ttl_us), _) => {
                checker.track_znode(path, zxid, Err(call_us + ttl_us))
            }
            _ => {}
        }
    }
}

fn write(node: &Node, request: Request) -> BoxFuture<'static, Outcome> {
    let node = node.clone();
    async move { Outcome::Wrote(node.submit(request).await) }.boxed()
}
