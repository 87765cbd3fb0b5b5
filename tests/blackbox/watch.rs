//! Tests that a subscriber whose node is killed resumes on another node without missing a change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use roost::client::model::{Change, ChangeKind, Create, WatchEvent};
use roost::client::{Client, ReadOptions, WatchFilter, WatchKind};
use roost_net::testing::sample_or_full;

use crate::harness::{Cluster, eventually};

const WRITERS: u64 = 3;
/// The number of changes per writer that must arrive between two kills.
const CHANGES: u64 = 15;

/// Increments the counter at `path` until `stop` is set, so that a missed or duplicated change is
/// detectable.
async fn count(client: Client, path: String, stop: Arc<AtomicBool>) -> u64 {
    let mut value = 0;
    while !stop.load(Ordering::Relaxed) {
        value += 1;
        let data = value.to_string().into_bytes();
        client.set(&path, data, Some(value as i32 - 1)).await.unwrap();

        // Also create and delete a child in between.
        let child = format!("{path}/{value}");
        client.create(&Create { path: child.clone(), ..Create::default() }).await.unwrap();
        client.delete(&child, None).await.unwrap();
    }
    value
}

/// The state as reconstructed from the stream.
#[derive(Default)]
struct Replica {
    counters: BTreeMap<String, u64>,
    zxid: u64,
    snapshots: u64,
}

impl Replica {
    fn apply(&mut self, event: WatchEvent) {
        match event {
            WatchEvent::Snapshot(snapshot) => {
                self.snapshots += 1;
                self.zxid = snapshot.zxid;
                for znode in &snapshot.watches[0].znodes {
                    let data = znode.payload.0.clone().unwrap_or_default();
                    let value = String::from_utf8(data).unwrap().parse().unwrap_or(0);
                    self.counters.insert(znode.path.clone(), value);
                }
            }
            WatchEvent::Change(change) => self.apply_change(&change),
            WatchEvent::Progress { zxid } => {
                assert!(zxid >= self.zxid, "progress went backwards from {} to {zxid}", self.zxid);
            }
            WatchEvent::Reset(reset) => panic!("changes were skipped: {reset:?}"),
        }
    }

    fn apply_change(&mut self, change: &Change) {
        assert!(change.zxid > self.zxid, "{} comes after {}", change.zxid, self.zxid);
        self.zxid = change.zxid;
        for change in &change.changes {
            match change.kind {
                ChangeKind::Created => assert!(
                    self.counters.insert(change.path.clone(), 0).is_none(),
                    "{} is created twice",
                    change.path
                ),
                ChangeKind::Deleted => assert!(
                    self.counters.remove(&change.path).is_some(),
                    "{} was deleted but did not exist",
                    change.path
                ),
                ChangeKind::Changed => {
                    let data = change.payload.0.clone().unwrap();
                    let value = String::from_utf8(data).unwrap().parse().unwrap();
                    let before = self.counters.insert(change.path.clone(), value);
                    assert_eq!(before.map(|before| before + 1), Some(value), "{}", change.path);
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_whose_node_is_killed_resumes_elsewhere_and_misses_nothing() {
    let mut cluster = Cluster::start(3).await;
    let setup = cluster.client_from(0);
    setup.create(&Create { path: "/w".into(), ..Create::default() }).await.unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let mut writers = Vec::new();
    for writer in 0..WRITERS {
        let path = format!("/w/{writer}");
        setup.create(&Create { path: path.clone(), ..Create::default() }).await.unwrap();
        // Each writer has its own connections and endpoints, and has to survive the same kills as
        // the subscriber.
        let client = cluster.client_from(writer as usize % 3);
        writers.push(tokio::spawn(count(client, path, stop.clone())));
    }

    let subscriber = cluster.client_from(1);
    let filter = WatchFilter { kind: WatchKind::Subtree, path: "/w".into() };
    let mut watch = subscriber.watch(&[filter], None);
    let zxid = Arc::new(AtomicU64::new(0));
    let seen = zxid.clone();
    let last = Arc::new(AtomicU64::new(u64::MAX));
    let end = last.clone();
    let reading = tokio::spawn(async move {
        let mut replica = Replica::default();
        while replica.zxid < end.load(Ordering::Relaxed) {
            let event = watch.next().await.unwrap();
            replica.apply(event);
            seen.store(replica.zxid, Ordering::Relaxed);
        }
        replica
    });

    for _ in 0..sample_or_full(1, 5) {
        let goal = zxid.load(Ordering::Relaxed) + 3 * WRITERS * CHANGES;
        eventually("more changes", async || {
            let is_reached = zxid.load(Ordering::Relaxed) >= goal;
            (is_reached || reading.is_finished()).then_some(())
        })
        .await;

        let endpoint = subscriber.endpoint();
        let index_to_kill = cluster.nodes.iter().position(|node| node.url("") == endpoint).unwrap();
        cluster.nodes[index_to_kill].kill9();
        eventually("a connection to another node", async || {
            (subscriber.endpoint() != endpoint || reading.is_finished()).then_some(())
        })
        .await;

        cluster.nodes[index_to_kill].spawn();
        cluster.nodes[index_to_kill].wait_until_ready().await;
    }

    stop.store(true, Ordering::Relaxed);
    let mut counters = BTreeMap::from([("/w".to_owned(), 0)]);
    for (index, writer) in writers.into_iter().enumerate() {
        counters.insert(format!("/w/{index}"), writer.await.unwrap());
    }

    // Make one final change, which tells the reader to stop.
    let changed = setup.set("/w", b"1".to_vec(), None).await.unwrap();
    counters.insert("/w".to_owned(), 1);
    last.store(changed.zxid, Ordering::Relaxed);

    let replica = reading.await.unwrap();
    assert_eq!(replica.counters, counters);
    assert_eq!(replica.snapshots, 1, "everything after the first snapshot came as changes");
    let listing = setup.children("/w", true, false, ReadOptions::Linearizable).await.unwrap();
    assert_eq!(listing.children.len() as u64, WRITERS);
}

#[tokio::test]
async fn the_first_list_of_a_stream_has_every_registration_that_was_acknowledged_before() {
    let cluster = Cluster::start_stable(3).await;
    let http = reqwest::Client::new();
    for port in 1..=sample_or_full(10, 100) {
        let url = cluster.nodes[0].url(&format!("/v1/services/new-{port}/live"));
        let mut registration = http.post(url).body(format!("port={port}")).send().await.unwrap();
        let registered = registration.chunk().await.unwrap().expect("the first event");
        assert!(registered.starts_with(b"event: registered"), "{registered:?}");

        for node in &cluster.nodes {
            let url = node.url(&format!("/v1/services/new-{port}?watch=true"));
            let mut stream = http.get(url).send().await.unwrap();
            let mut text = String::new();
            while !text.contains("\ndata: ") || !text.ends_with("\n\n") {
                let chunk = stream.chunk().await.unwrap().expect("the first list");
                text.push_str(std::str::from_utf8(&chunk).unwrap());
            }
            assert!(text.contains(&format!("\"port\":{port}")), "node {}: {text}", node.id);
        }
    }
}
