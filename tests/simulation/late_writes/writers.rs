//! Clients that give up or send copies, and the invariants that their writes must keep.
//!
//! Every write creates a znode of its own. Its creation time tells when it entered the log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::Rng;
use rand::seq::IndexedRandom;
use roost::node::{Node, Request};
use roost::tree::Tree;
use roost::types::{CreateMode, NodeId, Op};
use roost_core::tree::{Guard, ResultHorizon};
use tokio::time::timeout;

use super::{pass, reconnect, request};
use crate::clients::{create_op, submit_ok};
use crate::world::{WALL_MS, World};

/// Each node gets new requests this often.
const ROUND_MS: u64 = 500;
/// How long a client waits for a response.
const PATIENCE_MS: u64 = 2_000;
/// How long after its client has left a write may enter the log.
const LATE_MS_MAX: u64 = 10_000;
/// The number of writes that a connection sends before it closes, one in each round.
const PIPELINE_LENGTH: u64 = PATIENCE_MS / ROUND_MS;

pub(super) struct Writers {
    /// The copies of keyed writes that are delayed in the network, with their arrival times in ms.
    copies: Vec<(u64, Request)>,
    rounds: u64,
}

impl Writers {
    pub(super) fn start(world: &mut World) -> Writers {
        let folders = ["/single", "/pipelined", "/jobs"];
        let ops = folders.map(|path| create_op(path, b"", CreateMode::Persistent));
        world.run_on(1, |node| submit_ok(node, Op::Multi(ops.into())));
        Writers { copies: Vec::new(), rounds: 0 }
    }

    /// Sends requests to every running node for about `ms`.
    pub(super) fn run(&mut self, world: &mut World, ms: u64) {
        for _ in 0..ms.div_ceil(ROUND_MS) {
            let mut running = world.ids();
            running.retain(|id| !world.is_paused(*id));
            for id in &running {
                self.send_requests(world, *id);
            }

            let now_ms = world.now_us / 1_000;
            for (_, copy) in self.copies.extract_if(.., |(due_ms, _)| *due_ms <= now_ms) {
                let id = *running.choose(&mut world.random).unwrap();
                submit_patiently(world, id, copy);
            }

            self.rounds += 1;
            pass(world, ROUND_MS);
        }
    }

    fn send_requests(&mut self, world: &mut World, id: NodeId) {
        let now_ms = world.now_us / 1_000;
        let name = format!("{now_ms}-{id}");

        let single = request(create_op(&format!("/single/{name}"), b"", CreateMode::Persistent));
        world.spawn_on(id, |node| async move {
            drop(timeout(Duration::from_millis(PATIENCE_MS), node.submit(single)).await);
        });

        if self.rounds.is_multiple_of(PIPELINE_LENGTH) {
            world.spawn_on(id, |node| send_pipeline(node, name.clone()));
        }

        // The node keeps waiting for this one, as it does behind a proxy that hides the client's
        // departure.
        let sent_after = world.node(id).unwrap().local().zxid();
        let job = Request {
            authority: vec![Guard::SentAfter(sent_after).entry()],
            idempotency_key: Some(name.clone()),
            ..request(create_op("/jobs/job-", name.as_bytes(), CreateMode::PersistentSequential))
        };
        let delay_ms = 250 << world.random.random_range(0..9);
        self.copies.push((now_ms + delay_ms, job.clone()));
        submit_patiently(world, id, job);
    }

    /// Lets the cluster recover, and checks the invariants.
    pub(super) fn finish(mut self, world: &mut World) {
        self.run(world, 4_000);
        for id in world.ids() {
            reconnect(world, id);
        }
        world.run_on(1, |node| submit_ok(node, Op::NOOP));
        let tree = world.node(1).unwrap().local();

        assert_nothing_is_late(&tree);
        assert_pipelines_have_no_holes(&tree);
        assert_jobs_are_unique(&tree);

        let zxid_of = |world: &World, id| world.node(id).unwrap().local().zxid();
        world.until("the nodes agree", |world| {
            (2..=3).all(|id| zxid_of(world, id) == zxid_of(world, 1))
        });
        let digests = (1..=3).map(|id| world.node(id).unwrap().local().digest().0);
        assert_eq!(digests.collect::<BTreeSet<_>>().len(), 1);
    }
}

fn submit_patiently(world: &World, id: NodeId, request: Request) {
    world.spawn_on(id, |node| async move { node.submit(request).await });
}

/// Sends writes without waiting for their responses, as a ZooKeeper client can, and disconnects.
async fn send_pipeline(node: Node, name: String) {
    let started = tokio::time::Instant::now();
    let mut channel = node.open_channel(Vec::new()).unwrap();

    for number in 0..PIPELINE_LENGTH {
        let op = create_op(&format!("/pipelined/{name}-{number}"), b"", CreateMode::Persistent);
        let has_left = started.elapsed() > Duration::from_millis(PATIENCE_MS);
        if has_left || channel.submit(Box::new(op)).is_err() {
            return;
        }
        // This sleeps in simulated time.
        tokio::time::sleep(Duration::from_millis(ROUND_MS)).await;
    }
}

fn assert_nothing_is_late(tree: &Tree) {
    for folder in ["/single", "/pipelined"] {
        let folder = tree.get(folder).unwrap();
        assert!(folder.num_children() >= 12, "too few writes have succeeded");

        for path in folder.children() {
            let sent_ms: u64 = path.name().split('-').next().unwrap().parse().unwrap();
            let logged_ms = tree.get(path.as_str()).unwrap().stat().ctime_ms - WALL_MS;
            let late_ms = logged_ms.saturating_sub(sent_ms + PATIENCE_MS);
            assert!(late_ms <= LATE_MS_MAX, "{path} landed {late_ms} ms after its client left");
        }
    }
}

fn assert_pipelines_have_no_holes(tree: &Tree) {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for path in tree.get("/pipelined").unwrap().children() {
        let (connection, number) = path.name().rsplit_once('-').unwrap();
        let count = counts.entry(connection).or_default();
        assert_eq!(number, count.to_string(), "{path} was applied without its predecessor");
        *count += 1;
    }
}

fn assert_jobs_are_unique(tree: &Tree) {
    assert!(ResultHorizon::from_tree(tree).zxid.0 > 0, "no result has been evicted");

    let mut jobs = BTreeSet::new();
    for path in tree.get("/jobs").unwrap().children() {
        let job = tree.get(path.as_str()).unwrap().bytes().unwrap();
        assert!(jobs.insert(job), "the job {} was created twice", String::from_utf8_lossy(job));
    }
}
