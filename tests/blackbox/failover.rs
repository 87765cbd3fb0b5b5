//! Tests killing the leader with SIGKILL. Clients of the other nodes see a pause but never an
//! error, and each of their writes is applied exactly once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use reqwest::{Response, StatusCode};
use roost::client::ReadOptions;
use roost::client::model::Create;
use roost_net::testing::sample_or_full;
use serde_json::Value;
use tokio::task::JoinHandle;

use crate::harness::{Cluster, eventually, from_env};

const CLIENTS_PER_NODE: usize = 4;
/// How many steps each client must complete before and after each kill.
const STEPS: u64 = 5;

/// A client that never retries. Any unsuccessful response fails the test.
struct Counter {
    http: reqwest::Client,
    name: String,
    /// The version of the client's znode, which is also its value.
    count: u64,
    /// The paths of the sequential znodes that the client has created.
    created: Vec<String>,
    acked: Arc<AtomicU64>,
}

impl Counter {
    async fn run(mut self, node: String, stop: Arc<AtomicBool>) -> Counter {
        while !stop.load(Ordering::Relaxed) {
            self.step(&node).await;
            self.acked.fetch_add(1, Ordering::Relaxed);
        }
        self
    }

    async fn step(&mut self, node: &str) {
        // A conditional write succeeds only once. Applying it twice would fail with `bad_version`.
        let request = self.http.put(format!("{node}/v1/znodes/failover/{}", self.name));
        let request = request.header("If-Match", format!("\"{}\"", self.count));
        let response = request.body((self.count + 1).to_string()).send().await.unwrap();
        self.count += 1;
        let etag = response.headers()["etag"].to_str().unwrap().to_owned();
        expect_status(response, StatusCode::OK).await;
        assert_eq!(etag, format!("\"{}\"", self.count), "{}", self.name);

        // Sending a create twice with the same idempotency key creates one znode.
        let key = format!("{}-{}", self.name, self.count);
        let url = format!("{node}/v1/znodes/failover/seq/{}-?sequential=true", self.name);
        let send = async || {
            let request = self.http.post(&url).header("Idempotency-Key", &key);
            let body = expect_status(request.send().await.unwrap(), StatusCode::CREATED).await;
            body["path"].as_str().unwrap().to_owned()
        };
        let first = send().await;
        let second = send().await;
        assert_eq!(first, second);
        self.created.push(first);

        // Without a key, only the node itself resends the write, and must not apply it twice.
        let url = format!("{node}/v1/znodes/failover/seq/{}-bare-?sequential=true", self.name);
        let body =
            expect_status(self.http.post(&url).send().await.unwrap(), StatusCode::CREATED).await;
        self.created.push(body["path"].as_str().unwrap().to_owned());
    }
}

async fn expect_status(response: Response, status: StatusCode) -> Value {
    let found = response.status();
    let url = response.url().clone();
    let text = response.text().await.unwrap();
    assert_eq!(found, status, "{url}: {text}");
    serde_json::from_str(&text).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_the_leader_under_load_is_a_pause_without_an_error_and_every_write_is_applied_once()
{
    let failovers = from_env("ROOST_FAILOVERS", sample_or_full(1, 10));
    let mut cluster = Cluster::start(3).await;

    let setup = cluster.client_from(0);
    let mut counters = Vec::new();
    let path = "/failover/seq".to_owned();
    setup.create(&Create { path, parents: true, ..Create::default() }).await.unwrap();
    for index in 0..2 * CLIENTS_PER_NODE {
        let name = format!("c{index}");
        let path = format!("/failover/{name}");
        setup.create(&Create { path, ..Create::default() }).await.unwrap();
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        counters.push(Counter { http, name, count: 0, created: vec![], acked: Default::default() });
    }

    let mut done = 0;
    while done < failovers {
        let leader = cluster.leader().await;
        let (killed, after) = fail_over(&mut cluster, leader, counters).await;
        counters = after;
        done += u64::from(killed);
        cluster.nodes[leader].spawn();
        cluster.nodes[leader].wait_until_ready().await;
    }

    verify(&cluster, &counters).await;
    let acked: u64 = counters.iter().map(|counter| counter.acked.load(Ordering::Relaxed)).sum();
    println!("{done} failovers, {} writes, each done once", 3 * acked);
}

#[tokio::test]
async fn a_leader_transfers_leadership_before_it_stops() {
    // With these timeouts, the followers do not campaign on their own while the leader is running,
    // and the leader waits for its successor however slow the machine is.
    let mut cluster = Cluster::start_with(1..=3, |node, _| {
        node.more = "[raft]\nelection_ms_min = 30000\nelection_ms_max = 60000\n".to_owned();
    })
    .await;
    let leader = cluster.leader().await;
    let node = &mut cluster.nodes[leader];
    let before = node.client().cluster().await.unwrap();

    node.stop().await;
    let log = std::fs::read_to_string(node.dir.join("log")).unwrap();
    let transfer = log.lines().find(|line| line.contains("transferring leadership before"));
    let transfer = transfer.unwrap_or_else(|| panic!("there was no transfer: {log}"));
    assert!(!log.contains("was not transferred"), "the node stopped as the leader: {log}");

    // The successor that it chose has won the only election.
    let successor = &cluster.nodes[cluster.leader().await];
    assert!(transfer.contains(&format!("to={}", successor.id)), "{transfer}");
    assert_eq!(successor.client().cluster().await.unwrap().term, before.term + 1);
}

/// Kills the node `victim` while `counters` write to the other nodes. Returns whether it was still
/// the leader, and the counters.
async fn fail_over(
    cluster: &mut Cluster,
    victim: usize,
    counters: Vec<Counter>,
) -> (bool, Vec<Counter>) {
    let stop = Arc::new(AtomicBool::new(false));
    let acked: Vec<_> = counters.iter().map(|counter| counter.acked.clone()).collect();
    let mut tasks = Vec::new();
    for (index, counter) in counters.into_iter().enumerate() {
        let node = &cluster.nodes[(victim + 1 + index % 2) % 3];
        tasks.push(tokio::spawn(counter.run(node.url(""), stop.clone())));
    }

    wait_for_progress(&acked, &tasks).await;
    let before = cluster.nodes[victim].client().cluster().await.unwrap();
    cluster.nodes[victim].kill9();
    wait_for_progress(&acked, &tasks).await;

    stop.store(true, Ordering::Relaxed);
    let mut counters = Vec::new();
    for task in tasks {
        counters.push(task.await.unwrap());
    }
    (before.leader == Some(before.node), counters)
}

/// Waits until each client has completed `STEPS` more steps.
async fn wait_for_progress(acked: &[Arc<AtomicU64>], tasks: &[JoinHandle<Counter>]) {
    let current = |acked: &AtomicU64| acked.load(Ordering::Relaxed);
    let goals: Vec<u64> = acked.iter().map(|acked| current(acked) + STEPS).collect();
    eventually("every client makes progress", async || {
        let mut goals = acked.iter().zip(&goals);
        // A task that has finished hit an error, which awaiting the task will show.
        let is_reached = goals.all(|(acked, goal)| current(acked) >= *goal);
        (is_reached || tasks.iter().any(JoinHandle::is_finished)).then_some(())
    })
    .await;
}

async fn verify(cluster: &Cluster, counters: &[Counter]) {
    cluster.wait_for_agreement().await;
    let client = cluster.client_from(0);

    for counter in counters {
        let path = format!("/failover/{}", counter.name);
        let znode = client.get(&path, ReadOptions::Linearizable).await.unwrap();
        assert_eq!(znode.stat.version as u64, counter.count, "{}", counter.name);
    }

    let created: BTreeSet<_> =
        counters.iter().flat_map(|counter| &counter.created).cloned().collect();
    let count: usize = counters.iter().map(|counter| counter.created.len()).sum();
    assert_eq!(created.len(), count, "a path was assigned twice");

    let found = client.children("/failover/seq", false, false, ReadOptions::Linearizable).await;
    let found: BTreeSet<_> = found
        .unwrap()
        .children
        .into_iter()
        .map(|child| format!("/failover/seq/{}", child.name))
        .collect();
    assert_eq!(found, created);
}
