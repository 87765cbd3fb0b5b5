//! A large service is served from a cache, and without holding all of its labels in memory. Neither
//! changes what clients get.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use roost_cluster::node::Node;
use roost_cluster::node::testing::{create, path, put};
use roost_core::limits::PARSED_LABELS_BYTES_MAX;
use roost_core::system::Effect;
use roost_core::tree::{Tree, looked_up};
use roost_core::types::{Acl, AclId, Data, Op, Perms, SessionId};

use super::super::services::json::service_body;
use super::{TestApi, next_event};
use crate::services::discovery::{Selection, ServiceView};

const INSTANCES: usize = 200;
const LIST: &str = "/v1/services/web?consistency=stale";

fn instance_path(number: usize) -> String {
    format!("/services/web/providers/i{number:03}")
}

fn tree_with(labels: impl Fn(usize) -> Value) -> Tree {
    let mut tree = Tree::new();
    for number in 0..INSTANCES {
        let data = json!({ "host": "10.0.0.1", "port": number + 1, "metadata": labels(number) });
        put(&mut tree, SessionId::NONE, &instance_path(number), &data.to_string());
    }
    tree
}

/// Encodes the service without the cache.
fn fresh_list(tree: &Tree) -> Value {
    let service = ServiceView::new(tree, &[], Selection::new("", "web")).unwrap();
    serde_json::to_value(service_body(&service, false, tree.zxid().0)).unwrap()
}

#[tokio::test]
async fn an_unchanged_service_is_not_read_again() {
    let api = TestApi::with_node(Node::with_tree(tree_with(|_| json!({}))).await);
    api.get(LIST).await;
    api.node.submit_ok(SessionId::NONE, create("/unrelated", "")).await;

    // A stale read does not wait, so no other task's lookups are counted.
    let before = looked_up::total();
    let response = api.get(LIST).await;
    let lookups = looked_up::total() - before;

    assert_eq!(response.json(), fresh_list(&api.node.local()));
    assert!(response.header("etag").is_some());
    assert!(lookups < INSTANCES as u64 / 2, "{lookups} lookups");
}

#[tokio::test(start_paused = true)]
async fn the_cached_list_follows_every_kind_of_change() {
    let node = Node::with_commit_time(tree_with(|_| json!({})), None, Arc::new(Default::default));
    let api = TestApi::with_node(node.await);
    let first = path(&instance_path(0));
    let czxid = api.node.local().get(first.as_str()).unwrap().stat().czxid;
    let data = Some(Data::new(br#"{"host":"10.0.0.2","port":80}"#));
    let acl = vec![Acl { perms: Perms::ALL, id: AclId::new("ip", "10.9.9.9") }];

    let mut previous = api.get(LIST).await.json();
    for op in [
        Op::SetData { path: first.clone(), data, version: None },
        Op::SetHealth { path: first, czxid, works: false, term: api.node.leadership().term },
        Op::SetAcl { path: path(&instance_path(1)), acl, aversion: None },
        Op::Delete { path: path(&instance_path(2)), version: None },
        Op::Multi(vec![
            create("/services/web/consumers", ""),
            create("/services/web/consumers/c", "{}"),
        ]),
        create("/services/web/consumers/d", "{}"),
    ] {
        api.node.submit_ok(SessionId::NONE, op.clone()).await;
        let tree = api.node.local();
        let list = api.get(LIST).await.json();

        assert_eq!(list, fresh_list(&tree), "{op:?}");
        previous["zxid"] = list["zxid"].clone();
        assert_ne!(list, previous, "{op:?}");
        previous = list;
    }

    let filtered = api.get(&format!("{LIST}&label=zone=a")).await.json();
    assert_eq!(filtered["providers"], json!([]));
}

#[test]
fn an_effect_record_changes_the_version_of_a_service() {
    let mut tree = tree_with(|_| json!({}));
    let version =
        |tree: &Tree| ServiceView::new(tree, &[], Selection::new("", "web")).unwrap().version();

    let before = version(&tree);
    let record = Effect::record_path(&path(&instance_path(0))).unwrap();
    put(&mut tree, SessionId::NONE, record.as_str(), "{}");
    assert_ne!(version(&tree), before);
}

#[tokio::test]
async fn labels_that_do_not_fit_in_memory_together_are_still_served() {
    let padding = "x".repeat(PARSED_LABELS_BYTES_MAX / INSTANCES * 5 / 4);
    let labels = |number: usize| json!({ "version": number.to_string(), "padding": padding });
    let tree = tree_with(labels);

    let held: Vec<BTreeMap<String, String>> = {
        let service = ServiceView::new(&tree, &[], Selection::new("", "web")).unwrap();
        service.instances().all.into_iter().map(|(main, _)| main.instance.metadata).collect()
    };
    let held_bytes: usize = held.iter().flat_map(BTreeMap::values).map(String::len).sum();
    assert!(held_bytes <= PARSED_LABELS_BYTES_MAX, "{held_bytes} bytes");

    let api = TestApi::with_node(Node::with_tree(tree).await);
    let last = INSTANCES - 1;
    for (uri, pointer) in [
        (LIST, format!("/providers/{last}/metadata/version")),
        ("/v1/services/web?since=0", format!("/upsert/{last}/metadata/version")),
        ("/v1/sd/prometheus?service=web", format!("/{last}/labels/__meta_roost_metadata_version")),
    ] {
        let list = api.get(uri).await.json();
        assert_eq!(list.pointer(&pointer), Some(&json!(last.to_string())), "{uri}");
    }
}

#[tokio::test]
async fn subscribers_share_their_first_list_but_not_its_position() {
    let api = TestApi::with_node(Node::with_tree(tree_with(|_| json!({}))).await);
    let first_list = async || {
        let body = r#"{"services":[{"name":"web"}]}"#;
        let response = api.send_streaming("POST /v1/watch?consistency=stale", &[], body).await;
        let mut stream = response.into_body().into_data_stream();
        next_event(&mut stream, &mut String::new()).await.2
    };

    let mut expected = first_list().await;
    assert_eq!(expected["upsert"].as_array().unwrap().len(), INSTANCES);
    api.node.submit_ok(SessionId::NONE, create("/unrelated", "")).await;

    let before = looked_up::total();
    expected["to"] = json!(api.node.local().zxid().0);
    assert_eq!(first_list().await, expected);
    let lookups = looked_up::total() - before;
    assert!(lookups < INSTANCES as u64 / 2, "{lookups} lookups");

    let delete = Op::Delete { path: path(&instance_path(0)), version: None };
    api.node.submit_ok(SessionId::NONE, delete).await;
    assert_eq!(first_list().await["upsert"].as_array().unwrap().len(), INSTANCES - 1);
}
