//! One change costs the same in a small service and in a large one. Cost is measured in znode
//! lookups, on the single thread that runs both the node and the request.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::json;

use roost_cluster::node::Node;
use roost_cluster::node::testing::{create, path, put, with_session};
use roost_core::tree::looked_up;
use roost_core::types::{Op, SessionId};
use roost_core::watch::ServiceName;

use super::TestApi;
use crate::services::admin::drain_warning;
use crate::services::incidents::{Fleet, OverviewCache};

fn instance_path(n: usize) -> String {
    format!("/services/web/providers/i{n}")
}

fn instance_data(n: usize) -> String {
    json!({"host": format!("10.0.{}.{}", n / 250, n % 250), "port": 80}).to_string()
}

async fn node_with_instances(count: usize) -> Node {
    let (mut tree, _) = with_session();
    for n in 0..count {
        put(&mut tree, SessionId::NONE, &instance_path(n), &instance_data(n));
    }
    Node::with_tree(tree).await
}

async fn register(node: &Node, n: usize) {
    node.submit_ok(SessionId::NONE, create(&instance_path(n), &instance_data(n))).await;
}

#[tokio::test]
async fn a_delta_reads_only_the_changed_registrations() {
    let node = node_with_instances(1_000).await;
    let api = TestApi::with_node(node.clone());
    let since = node.local().zxid();
    register(&node, 1_000).await;

    // A stale read does not wait, so no other task's lookups are counted.
    let uri = format!("/v1/services/web?since={since}&consistency=stale");
    let before = looked_up::total();
    let delta = api.get(&uri).await.json();
    let lookups = looked_up::total() - before;

    assert_eq!((&delta["full"], &delta["upsert"][0]["id"]), (&json!(false), &json!("i1000")));
    assert!(lookups < 200, "{lookups} lookups");
}

#[tokio::test]
async fn resuming_examines_no_change_of_another_service() {
    let node = node_with_instances(1).await;
    let since = node.local().zxid();
    for n in 1..=5 {
        node.submit_ok(SessionId::NONE, create(&format!("/services/other{n}"), "")).await;
        register(&node, n).await;
    }

    let found =
        node.watching().service_events_since(&[ServiceName::new("", "web")], since, |_| true);
    let paths = Vec::from_iter(found.unwrap().iter().map(|change| change.path.to_string()));
    assert_eq!(paths, Vec::from_iter((1..=5).map(instance_path)));
}

#[tokio::test]
async fn the_health_of_a_service_costs_the_same_at_any_size() {
    let mut costs = Vec::new();
    for count in [70, 700] {
        let node = node_with_instances(count).await;
        let cache = OverviewCache::new(node.clone());
        let count_up = || {
            let tree = node.local();
            let fleet = Fleet::new(&node, &tree, &[], &cache);
            fleet.services[0].overview.as_ref().unwrap().instances.up
        };

        assert_eq!(count_up(), count as u64);
        register(&node, count).await;
        let (up, lookups) = looked_up::during(count_up);
        assert_eq!(up, count as u64 + 1);
        costs.push(lookups);
    }
    assert_eq!(costs[0], costs[1]);
}

#[tokio::test]
async fn an_updated_overview_equals_a_fresh_one() {
    let node = node_with_instances(70).await;
    let cache = OverviewCache::new(node.clone());
    let mut rng = StdRng::seed_from_u64(5);
    let mut states = vec![node.local()];

    for step in 0..100 {
        // These registrations often share an address.
        let target = instance_path(rng.random_range(100..106));
        let status = ["up", "starting", "out_of_service"][rng.random_range(0..3)];
        let metadata =
            json!({"version": format!("v{}", step % 3), "zone": format!("z{}", step % 2)});
        let host = format!("10.1.0.{}", rng.random_range(0..3));
        let data = json!({"host": host, "port": 80, "status": status, "metadata": metadata});

        let czxid = node.local().get(&target).map(|znode| znode.stat().czxid);
        let op = match czxid {
            None => create(&target, &data.to_string()),
            Some(czxid) if rng.random_bool(0.5) => {
                let term = node.leadership().term;
                Op::SetHealth { path: path(&target), czxid, works: rng.random(), term }
            }
            Some(_) => Op::Delete { path: path(&target), version: None },
        };
        node.submit_ok(SessionId::NONE, op).await;
        states.push(node.local());

        // A reader may also have an earlier state than the one before it.
        let tree = &states[states.len() - 1 - rng.random_range(0..states.len().min(3))];
        let overview = |cache: &OverviewCache| {
            Fleet::new(&node, tree, &[], cache).services[0].overview.clone()
        };
        assert_eq!(overview(&cache), overview(&OverviewCache::new(node.clone())), "step {step}");
    }
}

#[tokio::test]
async fn empty_folders_add_nothing_to_the_cost_of_finding_incidents() {
    let mut costs = Vec::new();
    for folders in [0, 100] {
        let (mut tree, _) = with_session();
        put(&mut tree, SessionId::NONE, &instance_path(0), &instance_data(0));
        for n in 0..folders {
            put(&mut tree, SessionId::NONE, &format!("/dubbo/a.Service{n}/providers"), "");
        }

        let node = Node::with_tree(tree).await;
        let cache = OverviewCache::new(node.clone());
        let tree = node.local();
        let (services, lookups) =
            looked_up::during(|| Fleet::new(&node, &tree, &[], &cache).services.len());
        assert_eq!(services, 1);
        costs.push(lookups);
    }
    assert_eq!(costs[0], costs[1]);
}

#[tokio::test]
async fn the_warning_of_a_drain_costs_the_same_at_any_size() {
    let mut costs = Vec::new();
    for count in [70, 700] {
        let api = TestApi::with_node(node_with_instances(count).await);
        let cache = OverviewCache::new(api.node.clone());
        let drain = async |n: usize| {
            let uri = format!("/v1/services/web/providers/i{n}/drain");
            let report = api.post(&uri, r#"{"deadline_ms":600000,"wait":"none"}"#).await.json();
            let (tree, path) = (api.node.local(), path(&instance_path(n)));
            let (warning, lookups) = looked_up::during(|| drain_warning(&tree, &cache, &path));

            assert_eq!(report["warning"], json!(warning));
            assert_eq!(warning.is_some(), n + 1 == count, "instance {n} of {count}");
            lookups
        };

        drain(0).await;
        costs.push(drain(1).await);
        for n in (2..count).filter(|_| count < 100) {
            drain(n).await;
        }
    }
    assert_eq!(costs[0], costs[1]);
}
