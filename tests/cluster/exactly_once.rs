//! Tests that writes accepted by a node are applied exactly once and in order, under any leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use roost::node::{Consistency, Node};
use roost::types::{Error, NodeId, Op, Reply, Zxid};
use roost_net::testing::sample_or_full;

use crate::harness::{Cluster, Setup, eventually, in_time, until};
use crate::ops::{Pipeline, create, create_sequential, must_succeed, request, set, stat_of};

/// The number of writes that a writer keeps in flight.
const WINDOW: usize = 32;

/// The state shared by all writers of one round.
#[derive(Default)]
struct Progress {
    acks: AtomicU64,
    should_stop: AtomicBool,
}

/// Identifies a write by its kind and the counter version that it belongs to.
#[derive(Clone, Copy, Debug)]
enum WriteTag {
    Count(i32),
    Append(i32),
}

/// The results of one writer's round.
struct WriterResult {
    /// The counter's version after the last acknowledged write.
    version: i32,
    /// The names of the acknowledged sequential znodes, keyed by their data.
    appended: BTreeMap<String, String>,
    /// Set if the writer's node died: the highest version that writes with an unknown outcome may
    /// have reached.
    died: Option<i32>,
}

fn counter(id: NodeId) -> String {
    format!("/counter-{id}")
}

/// Returns the op that increments the counter from `version`. It only succeeds if every earlier
/// increment was applied exactly once.
fn increment(id: NodeId, version: i32) -> Op {
    set(&counter(id), (version + 1).to_string().as_bytes(), Some(version))
}

/// Writes through `node` until told to stop.
async fn write(node: Node, from: i32, progress: Arc<Progress>) -> WriterResult {
    let id = node.id();
    let mut pipeline = Pipeline::new(node.clone());
    let mut next = from;
    let mut written = WriterResult { version: from, appended: BTreeMap::new(), died: None };
    let mut last_zxid = Zxid(0);
    let mut is_stopped = false;

    loop {
        is_stopped |= progress.should_stop.load(Ordering::Relaxed) || written.died.is_some();
        while !is_stopped && pipeline.len() < WINDOW {
            let accepted = pipeline.submit(WriteTag::Count(next), request(increment(id, next)));
            let appended = match accepted {
                Ok(()) => {
                    let data = format!("{id}:{next}");
                    next += 1;
                    let append = request(create_sequential("/log/", data.as_bytes()));
                    pipeline.submit(WriteTag::Append(next - 1), append)
                }
                rejected => rejected,
            };
            match appended {
                Ok(()) => {}
                // A node that has had no leader for several leases rejects writes without executing
                // them. The former leader stays isolated for as long as its round takes.
                Err(Error::NoLeader) => break,
                Err(err) => {
                    assert_eq!(err, Error::Stopping, "node {id}");
                    is_stopped = true;
                }
            }
        }

        let Some((tag, outcome)) = pipeline.next().await else {
            if is_stopped {
                return written;
            }

            let can_continue =
                || progress.should_stop.load(Ordering::Relaxed) || !node.cluster().is_isolated();
            until("the node has a leader again", || can_continue().then_some(())).await;
            continue;
        };
        let response = match outcome {
            Ok(response) => response,
            Err(Error::OutcomeUnknown) => {
                written.died = Some(next);
                continue;
            }
            Err(err) => panic!("node {id}, {tag:?}: {err}"),
        };

        assert!(
            written.died.is_none(),
            "node {id}, {tag:?}: succeeded after an earlier write failed"
        );
        assert!(response.zxid > last_zxid, "node {id}, {tag:?}: out of order");
        assert!(
            node.local().zxid() >= response.zxid,
            "node {id}, {tag:?}: responded before applying"
        );
        last_zxid = response.zxid;
        progress.acks.fetch_add(1, Ordering::Relaxed);

        let reply =
            response.result.unwrap_or_else(|failure| panic!("node {id}, {tag:?}: {failure:?}"));
        match tag {
            WriteTag::Count(version) => {
                assert_eq!(stat_of(&reply).version, version + 1, "node {id}");
                written.version = version + 1;
            }
            WriteTag::Append(version) => {
                let Reply::Created { path, .. } = reply else { panic!("{reply:?}") };
                let previous =
                    written.appended.insert(format!("{id}:{version}"), path.name().to_owned());
                assert_eq!(previous, None);
            }
        }
    }
}

/// The expected state, accumulated over all rounds.
#[derive(Default)]
struct Expected {
    versions: BTreeMap<NodeId, i32>,
    appended: BTreeMap<String, String>,
    /// The appends whose outcome is unknown.
    maybe_appended: BTreeSet<String>,
}

impl Expected {
    /// Adds a writer's results. If its node died, the counter shows how many more writes were
    /// applied.
    async fn add(&mut self, cluster: &Cluster, id: NodeId, written: WriterResult) {
        self.appended.extend(written.appended);
        let mut version = written.version;
        if let Some(submitted) = written.died {
            // The node rejects reads until it has found a leader again.
            let node = cluster.node(id);
            let read = async || node.read(Consistency::Linearizable, Zxid(0)).await.ok();
            let view = eventually("the restarted node has a leader", read).await;
            version = view.tree.get(&counter(id)).unwrap().stat().version;
            let possible = written.version..=submitted;
            assert!(possible.contains(&version), "node {id}: {version}, not in {possible:?}");
            for step in written.version - 1..version {
                self.maybe_appended.insert(format!("{id}:{step}"));
            }
        }

        self.versions.insert(id, version);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_write_is_applied_once_and_in_order_across_leader_failures() {
    let cluster = Cluster::start(3, Setup { seed: 11, ..Setup::default() }).await;
    let mut truth = Expected::default();
    must_succeed(&cluster.node(1), request(create("/log", b""))).await;
    for id in 1..=3 {
        must_succeed(&cluster.node(1), request(create(&counter(id), b"0"))).await;
        truth.versions.insert(id, 0);
    }

    for round in 0..sample_or_full(2, 20) {
        let leader = cluster.leader().await;
        let progress = Arc::new(Progress::default());
        let acks = |wanted: u64| {
            let progress = progress.clone();
            async move {
                let before = progress.acks.load(Ordering::Relaxed);
                let enough = || {
                    let acks = progress.acks.load(Ordering::Relaxed) - before;
                    (acks >= wanted).then_some(())
                };
                until("enough writes are acknowledged", enough).await;
            }
        };

        let mut writers = BTreeMap::new();
        for id in 1..=3 {
            let writing = write(cluster.node(id), truth.versions[&id], progress.clone());
            writers.insert(id, tokio::spawn(writing));
        }
        acks(100).await;

        let is_killed = round % 2 == 0;
        if is_killed {
            cluster.crash(leader, round % 3).await
        } else {
            cluster.isolate(leader)
        }

        let successor = cluster.leader().await;
        assert_ne!(successor, leader, "another node is the leader");
        acks(200).await;
        if is_killed {
            // A start replays the whole log. If the writers continued meanwhile, each start would
            // make the next one several times as long.
            progress.should_stop.store(true, Ordering::Relaxed);
            drop(cluster.boot(leader).await)
        } else {
            cluster.rejoin(leader)
        }

        progress.should_stop.store(true, Ordering::Relaxed);
        for (id, writer) in writers {
            let written = in_time("a writer finishes", writer).await.unwrap();
            let may_die = is_killed && id == leader;
            assert!(may_die || written.died.is_none(), "round {round}: node {id} lost writes");
            truth.add(&cluster, id, written).await;
        }
    }

    check(&cluster, &truth).await;
}

async fn check(cluster: &Cluster, truth: &Expected) {
    let tree = cluster.settled().await;
    for (id, version) in &truth.versions {
        let znode = tree.get(&counter(*id)).unwrap();
        assert_eq!(znode.stat().version, *version, "counter of node {id}");
        assert_eq!(&znode.data().unwrap()[..], version.to_string().as_bytes());
    }

    let mut found = BTreeMap::new();
    for child in tree.get("/log").unwrap().children() {
        let data = tree.get(child.as_str()).unwrap().data().unwrap().to_vec();
        let data = String::from_utf8(data).unwrap();
        let previous = found.insert(data.clone(), child.name().to_owned());
        assert_eq!(previous, None, "{data} was appended twice");
    }

    for (data, name) in &truth.appended {
        assert_eq!(found.remove(data).as_ref(), Some(name), "{data} is acknowledged");
    }
    found.retain(|data, _| !truth.maybe_appended.contains(data));
    assert_eq!(found, BTreeMap::new(), "appended although never submitted, or rejected");
    println!("{} writes acknowledged", truth.versions.values().sum::<i32>());
}

#[tokio::test(flavor = "multi_thread")]
async fn one_idempotency_key_used_through_all_nodes_at_once_is_applied_once() {
    let cluster = Cluster::start(3, Setup { seed: 12, ..Setup::default() }).await;
    must_succeed(&cluster.node(1), request(create("/keys", b""))).await;

    const KEYS: usize = 60;
    for key in 0..KEYS {
        let attempts = (1..=3).map(|id| {
            let node = cluster.node(id);
            let mut request = request(create_sequential("/keys/", id.to_string().as_bytes()));
            request.idempotency_key = Some(format!("key {key}"));
            async move { node.submit(request).await.unwrap() }
        });
        if key % 20 == 10 {
            let leader = cluster.leader().await;
            let attempts = futures::future::join_all(attempts);
            let cut = async {
                cluster.isolate(leader);
                cluster.leader().await;
                cluster.rejoin(leader);
            };
            let (responses, ()) = futures::join!(attempts, cut);
            assert!(responses.iter().all(|response| *response == responses[0]), "{responses:?}");
        } else {
            let responses = futures::future::join_all(attempts).await;
            assert!(responses.iter().all(|response| *response == responses[0]), "{responses:?}");
            assert!(responses[0].result.is_ok());
        }
    }

    let tree = cluster.settled().await;
    assert_eq!(tree.get("/keys").unwrap().num_children(), KEYS);
}

#[tokio::test(start_paused = true)]
async fn links_slower_than_the_heartbeat_delay_writes_but_do_not_block_them() {
    let cluster = Cluster::start(3, Setup { seed: 28, ..Setup::default() }).await;
    let heartbeat_ms = Setup::default().raft.heartbeat_ms;
    for (one, other) in [(1, 2), (1, 3), (2, 3)] {
        cluster.delay(one, other, Duration::from_millis(heartbeat_ms * 4 / 5));
    }

    let node = cluster.node(1);
    must_succeed(&node, request(create(&counter(1), b"0"))).await;
    for version in 0..5 {
        let (_, reply) = must_succeed(&node, request(increment(1, version))).await;
        assert_eq!(stat_of(&reply).version, version + 1);
    }
    cluster.settled().await;
}
