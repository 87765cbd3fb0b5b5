//! Compresses the life of a cluster by skipping ahead on the cluster clock, and checks that the
//! same live state always takes the same space.
//!
//! Every day, all pods are replaced by pods with new addresses, preview services come and go, and
//! operators set overrides that nobody removes. Names and addresses have a fixed width, so the
//! sizes can be compared exactly. Tokio's clock is paused, so nothing depends on the speed of the
//! machine.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use roost_cluster::node::Node;
use roost_core::api::Registration;
use roost_core::tree::{SnapshotWriter, Tree};
use roost_core::types::{AclId, Op, SessionId, Silence, ZnodePath};

use super::TestApi;
use crate::services::{self, Caller};

const MINUTE_MS: u64 = 60_000;
const RETENTION_MS: u64 = 24 * 60 * MINUTE_MS;
/// A little more than a day, so that no record is exactly as old as its retention time.
const DAY_MS: u64 = RETENTION_MS + 30 * MINUTE_MS;
/// The journal's longest memory is a week.
const WARM_UP_DAYS: u64 = 9;

const SERVICES: u64 = 2;
const PODS_PER_SERVICE: u64 = 3;
const PREVIEWS_PER_DAY: u64 = 4;

/// Everything that could grow with history.
///
/// This leaves out the audit log and the tree's history for etcd watches. They do not evict by age,
/// but grow until they reach their limits, which their own tests cover.
#[derive(Debug, PartialEq, Eq)]
struct Footprint {
    znodes: usize,
    sessions: usize,
    policies: usize,
    data_bytes: u64,
    snapshot_bytes: usize,
    metric_series: usize,
    journal: Vec<(&'static str, usize, usize)>,
}

/// A registered pod.
struct Pod {
    path: ZnodePath,
    caller: Caller,
}

struct SoakedCluster {
    api: TestApi,
    pods: Vec<Pod>,
}

impl SoakedCluster {
    async fn start() -> SoakedCluster {
        let node = Node::with_commit_time(Tree::new(), None, Arc::new(Default::default)).await;
        node.spawn(node.clone().remove_abandoned_folders(RETENTION_MS));
        SoakedCluster { api: TestApi::with_node(node), pods: Vec::new() }
    }

    /// Registers a pod as Eureka, Consul and Nacos clients do. `number` is unique within the day.
    async fn register(&self, namespace: &str, service: &str, day: u64, number: u64) -> Pod {
        let host = format!("10.{}.{}.{}", 100 + day / 100, 100 + day % 100, 100 + number);
        let caller = Caller::new(vec![AclId::new("ip", &host)]);
        let registration = Registration {
            namespace: Some(namespace.to_owned()),
            service: Some(service.to_owned()),
            host,
            port: 80,
            ..Registration::default()
        };

        let path =
            services::register(&self.api.node, &caller, registration, 600_000).await.unwrap();
        Pod { path, caller }
    }

    async fn deregister(&self, pod: Pod) {
        services::remove(&self.api.node, &pod.caller, &[pod.path]).await.unwrap();
    }

    /// Expires a pod's session, as the leader does after the pod was killed.
    async fn kill(&self, pod: Pod) {
        let node = &self.api.node;
        let session = node.local().own_session(pod.path.as_str()).unwrap();
        let op = Op::Expire { session, unless_moved_from: None, why: Silence::Refused, term: None };
        node.submit_ok(SessionId::NONE, op).await;
    }

    /// Replaces all pods. The first pod of each service gets overrides, and is killed the next day.
    async fn deploy(&mut self, day: u64) {
        let old_pods = std::mem::take(&mut self.pods);
        for number in 0..SERVICES * PODS_PER_SERVICE {
            let service = format!("service-{}", number / PODS_PER_SERVICE);
            let pod = self.register("", &service, day, number).await;
            self.pods.push(pod);
        }

        for (number, pod) in (0..).zip(old_pods) {
            if number % PODS_PER_SERVICE == 0 {
                self.kill(pod).await;
            } else {
                self.deregister(pod).await;
            }
        }

        let node = &self.api.node;
        for Pod { path, caller } in self.pods.iter().step_by(PODS_PER_SERVICE as usize) {
            let status = Some(("out_of_service", "maintenance"));
            services::set_status(node, caller, path, status).await.unwrap();
            services::set_values(node, caller, path, Some(5), BTreeMap::new()).await.unwrap();
        }
    }

    /// Starts and stops services that never return. Half of them get a namespace of their own.
    async fn run_previews(&self, day: u64) {
        for number in 0..PREVIEWS_PER_DAY {
            let name = format!("preview-{day:03}-{number}");
            let namespace = if number % 2 == 0 { "" } else { name.as_str() };
            let pod = self.register(namespace, &name, day, 100 + number).await;
            self.deregister(pod).await;
        }
    }

    async fn run_day(&mut self, day: u64) -> Footprint {
        // Start at a full minute, so that the day's changes always fall into one of the totals.
        let node = self.api.node.clone();
        let wall_ms = node.wall_ms();
        node.skip_cluster_time((wall_ms + 60 * MINUTE_MS).next_multiple_of(DAY_MS) - wall_ms);

        self.deploy(day).await;
        self.run_previews(day).await;

        // The leader scans twice to remove a service, and twice more to remove its namespace.
        for _ in 0..6 {
            node.skip_cluster_time(MINUTE_MS);
            tokio::time::sleep(Duration::from_millis(600)).await;
        }
        self.footprint().await
    }

    async fn footprint(&self) -> Footprint {
        let metrics = self.api.get("/metrics").await;
        let series = metrics.text().lines().filter(|line| !line.starts_with('#'));

        let tree = self.api.node.local();
        let mut snapshot = SnapshotWriter::new(tree.without_watch_history());
        let chunks = std::iter::from_fn(|| snapshot.next_chunk());

        Footprint {
            znodes: tree.znode_count(),
            sessions: tree.session_count(),
            policies: tree.policies().iter().count(),
            data_bytes: tree.data_bytes(),
            snapshot_bytes: chunks.map(|chunk| chunk.len()).sum(),
            metric_series: series.count(),
            journal: self.api.node.monitoring().journal_sizes(),
        }
    }
}

/// Runs for two weeks. Set `ROOST_SOAK_DAYS=365` for a year.
#[tokio::test(start_paused = true)]
async fn the_same_live_state_takes_the_same_space_every_day() {
    let days = std::env::var("ROOST_SOAK_DAYS").map_or(14, |days| days.parse().unwrap());

    let mut cluster = SoakedCluster::start().await;
    for day in 0..WARM_UP_DAYS {
        cluster.run_day(day).await;
    }

    let expected = cluster.footprint().await;
    assert_eq!(expected.sessions as u64, SERVICES * PODS_PER_SERVICE);
    for day in WARM_UP_DAYS..days {
        assert_eq!(cluster.run_day(day).await, expected, "on day {day}");
    }
}
