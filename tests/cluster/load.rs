//! A random write load: creates, sets, deletes, multis, and sessions that open and close with their
//! ephemeral znodes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use roost::node::{Node, Request};
use roost::types::{Error, NodeId, Op, Reply, SessionId};

use crate::harness::{Cluster, until};
use crate::ops::{
    Pipeline, create, create_ephemeral, delete, must_succeed, request, session_request, set,
};

/// The number of directories under `/w`, and of names that are reused in each.
pub(crate) const DIRECTORIES: u32 = 6;
const NAMES: u32 = 10;
/// The number of writes that a writer keeps in flight.
const WINDOW: usize = 128;
/// The number of sessions that a writer keeps open.
const SESSIONS: usize = 6;

/// The state shared by all writers.
#[derive(Default)]
pub(crate) struct Load {
    /// The number of acknowledged znode changes.
    pub(crate) events: AtomicU64,
    /// Set to stop the writers.
    pub(crate) should_stop: AtomicBool,
}

impl Load {
    /// Waits until a total of `events` changes have been acknowledged.
    pub(crate) async fn reach(&self, events: u64) {
        let mut seen = 0;
        while seen < events {
            let more = || Some(self.events.load(Ordering::Relaxed)).filter(|now| *now > seen);
            seen = until("more data is written", more).await;
        }
    }
}

/// Creates the directories that the writers use.
pub(crate) async fn prepare(node: &Node) {
    must_succeed(node, request(create("/w", b""))).await;
    for directory in 0..DIRECTORIES {
        must_succeed(node, request(create(&format!("/w/{directory}"), b""))).await;
    }
}

/// Starts one writer for each node in `ids`. A writer whose node is down waits for it to come back.
pub(crate) fn start(
    cluster: &Arc<Cluster>,
    ids: impl IntoIterator<Item = NodeId>,
    seed: u64,
) -> (Arc<Load>, Vec<tokio::task::JoinHandle<()>>) {
    let load = Arc::new(Load::default());
    let writer = |id| {
        let writer = Writer {
            random: StdRng::seed_from_u64(seed << 8 | id),
            name: format!("n{id}"),
            name_counter: 0,
            sessions: VecDeque::new(),
        };
        tokio::spawn(writer.run(cluster.clone(), id, load.clone()))
    };
    let writers = ids.into_iter().map(writer).collect();
    (load, writers)
}

struct Writer {
    random: StdRng,
    name: String,

    /// A counter for generating unique names.
    name_counter: u64,
    sessions: VecDeque<SessionId>,
}

impl Writer {
    async fn run(mut self, cluster: Arc<Cluster>, id: NodeId, load: Arc<Load>) {
        while !load.should_stop.load(Ordering::Relaxed) {
            let ready = || cluster.running(id);
            let mut pipeline = Pipeline::new(until("the writer's node is running", ready).await);
            let mut alive = true;
            loop {
                alive &= !load.should_stop.load(Ordering::Relaxed);
                while alive && pipeline.len() < WINDOW {
                    let next = self.next_request();
                    alive = pipeline.submit((), next).is_ok();
                }

                match pipeline.next().await {
                    Some(((), Ok(response))) => {
                        if let Ok(reply) = &response.result {
                            load.events.fetch_add(self.handle_reply(reply), Ordering::Relaxed);
                        }
                    }
                    Some(((), Err(Error::OutcomeUnknown))) => alive = false,
                    Some(((), Err(err))) => panic!("node {id}: {err}"),
                    None => break,
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Records any session that `reply` opened, and returns how many znodes it changed.
    fn handle_reply(&mut self, reply: &Reply) -> u64 {
        match reply {
            Reply::Created { .. } | Reply::Deleted | Reply::DataSet { .. } => 1,
            Reply::Multi(replies) => replies.iter().map(|reply| self.handle_reply(reply)).sum(),
            Reply::Removed { znodes } => u64::from(*znodes),
            Reply::Session { session, .. } => {
                self.sessions.push_back(*session);
                0
            }
            _ => 0,
        }
    }

    fn directory(&mut self) -> String {
        format!("/w/{}", self.random.random_range(0..DIRECTORIES))
    }

    fn path(&mut self) -> String {
        let directory = self.directory();
        format!("{directory}/{}", self.random.random_range(0..NAMES))
    }

    fn next_request(&mut self) -> Request {
        let path = self.path();
        let data = self.random.random::<u32>().to_string();
        match self.random.random_range(0..100) {
            0..45 => request(set(&path, data.as_bytes(), None)),
            45..65 => request(create(&path, data.as_bytes())),
            65..77 => request(delete(&path)),
            77..90 => request(self.multi(&data)),
            90..93 if self.sessions.len() < SESSIONS => {
                request(Op::OpenSession { timeout_ms: 3_600_000, password: [7; 16], owner: None })
            }
            90..98 => {
                self.name_counter += 1;
                let path = format!("{}/e-{}-{}", self.directory(), self.name, self.name_counter);
                match self.sessions.back() {
                    Some(session) => session_request(*session, create_ephemeral(&path)),
                    None => request(set(&path, b"", None)),
                }
            }
            _ => match self.sessions.pop_front() {
                Some(session) => request(Op::CloseSession { session, unless_moved_from: None }),
                None => request(set(&path, data.as_bytes(), None)),
            },
        }
    }

    /// Returns a multi with several changes, one of which undoes another.
    fn multi(&mut self, data: &str) -> Op {
        self.name_counter += 1;
        let directory = self.directory();
        let fresh = format!("{directory}/m-{}-{}", self.name, self.name_counter);
        Op::Multi(vec![
            set(&directory, data.as_bytes(), None),
            create(&fresh, data.as_bytes()),
            set(&fresh, b"again", Some(0)),
            delete(&fresh),
        ])
    }
}

/// Stops the writers and waits for them.
pub(crate) async fn finish(load: &Load, writers: Vec<tokio::task::JoinHandle<()>>) {
    load.should_stop.store(true, Ordering::Relaxed);
    for writer in writers {
        crate::harness::in_time("a writer finishes", writer).await.unwrap();
    }
}
