//! Tests watches that need more history than their node retains.

use serde_json::json;

use roost_cluster::node::{Node, testing};
use roost_core::limits::{MAILBOX_MESSAGES_MAX, RING_BYTES_MAX};
use roost_core::tree::Tree;
use roost_core::types::{Data, KeyRequest, KeyTxn, Op, SessionId, Txn};

use super::{Watcher, base64, pair, post_ok, put, router_for, tree_with};

const SHOP: [&str; 2] = ["roost/shop/", "roost/shop0"];
const INSTANCE: &str = r#"{"host":"10.0.0.7","port":80}"#;

fn endpoint(port: u16) -> String {
    format!(r#"{{"Op":0,"Addr":"10.0.0.7:{port}","Metadata":null}}"#)
}

fn next_revision(tree: &Tree) -> i64 {
    i64::try_from(tree.zxid().next().0).unwrap()
}

fn put_op(key: &str, value: &str) -> Op {
    Op::Keys(KeyTxn::from_request(KeyRequest::Put {
        key: Data::new(key.as_bytes()),
        value: Some(Data::new(value.as_bytes())),
        lease: Some(SessionId::NONE),
        wants_former: false,
    }))
}

fn delete_znode(tree: &mut Tree, path: &str) {
    testing::apply(tree, SessionId::NONE, Op::Delete { path: testing::path(path), version: None });
}

/// Watches `range` on a node that has the state `tree` but no transaction history, as after a
/// restart.
async fn resume_after_restart(tree: Tree, range: [&'static str; 2], start: i64) -> Watcher {
    let mut watcher = Watcher::new(&router_for(&Node::with_tree(tree).await)).await;
    assert!(watcher.watch_range(range, start, false).await.created);
    watcher
}

/// Writes enough to `key` to evict all earlier transactions from the node's history.
pub(super) async fn overflow_history(node: &Node, key: &str) {
    let value = "x".repeat(1_000_000);
    // The history counts a value and its encodings, which take more than three times its size.
    for _ in 0..RING_BYTES_MAX / (3 * value.len()) {
        node.submit_ok(SessionId::NONE, put_op(key, &value)).await;
    }
}

#[tokio::test]
async fn a_slow_watcher_gets_every_event_that_the_node_retains() {
    let node = Node::in_memory().await;
    let mut watcher = Watcher::new(&router_for(&node)).await;
    assert!(watcher.watch(0, false).await.created);

    let values: Vec<String> = (0..MAILBOX_MESSAGES_MAX + 100).map(|n| n.to_string()).collect();
    for batch in values.chunks(500) {
        let requests = batch.iter().map(|value| put_op("a/1", value));
        let writes = requests.map(|op| node.submit(Txn::new(SessionId::NONE, Vec::new(), op)));
        futures::future::try_join_all(writes).await.unwrap();
    }
    put(&router_for(&node), "a/end", "").await;

    let mut received = Vec::new();
    while received.last() != Some(&pair("a/end", "")) {
        received.extend(watcher.events().await);
    }
    assert_eq!(received.len(), values.len() + 1);
}

#[tokio::test]
async fn a_slow_watcher_is_canceled_when_its_events_are_gone() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch(0, false).await.created);

    put(&router, "a/1", "lost").await;
    let last = put(&router, "a/1", "current").await;
    overflow_history(&node, "other").await;
    let canceled = watcher.next().await;
    assert!(canceled.canceled && canceled.compact_revision > last, "{canceled:?}");

    assert!(watcher.watch(canceled.compact_revision, false).await.created);
    put(&router, "a/2", "new").await;
    assert_eq!(watcher.events().await, [pair("a/2", "new")]);
}

#[tokio::test]
async fn a_watch_catches_up_with_keys_that_changed_once() {
    let earlier = [("a/1", Some("x")), ("a/2", Some("x"))];
    let missed = [("a/2", Some("y")), ("a/1", None), ("a/3", Some("z"))];
    let start = next_revision(&tree_with(&earlier));
    let router = router_for(&Node::with_tree(tree_with(&[&earlier[..], &missed].concat())).await);

    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch(start, false).await.created);
    assert_eq!(watcher.events().await, [pair("a/2", "y"), pair("a/1", "-"), pair("a/3", "z")]);
    put(&router, "a/4", "z").await;
    assert_eq!(watcher.events().await, [pair("a/4", "z")]);

    // A watch with `prev_kv` cannot resume, because the previous values are gone.
    let mut with_prev_kv = Watcher::new(&router).await;
    assert!(with_prev_kv.watch(start, true).await.created);
    assert!(with_prev_kv.next().await.compact_revision > start);
}

#[tokio::test]
async fn a_watch_that_would_miss_a_value_is_canceled() {
    let start = next_revision(&tree_with(&[]));
    for second in [Some("y"), None] {
        let tree = tree_with(&[("a/1", Some("x")), ("a/1", second)]);
        let response = resume_after_restart(tree, ["a/", "a0"], start).await.next().await;
        assert!(response.canceled && response.compact_revision > start, "{response:?}");
    }
}

#[tokio::test]
async fn a_watch_skips_replaced_registrations() {
    let start = next_revision(&tree_with(&[]));
    let [old, new] = [80, 81].map(endpoint);
    let changes = [("a/1", Some(&*old)), ("a/2", Some(&*old)), ("a/1", Some(&*new)), ("a/2", None)];

    let mut watcher = resume_after_restart(tree_with(&changes), ["a/", "a0"], start).await;
    assert_eq!(watcher.events().await, [pair("a/1", &new), pair("a/2", "-")]);
}

#[tokio::test]
async fn an_idle_watch_gets_every_recent_event_although_its_revision_is_old() {
    let start = next_revision(&tree_with(&[("a/1", Some("0"))]));
    let router =
        router_for(&Node::with_tree(tree_with(&[("a/1", Some("0")), ("other", Some(""))])).await);
    put(&router, "a/1", "1").await;
    put(&router, "a/1", "2").await;

    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch(start, true).await.created);
    let events = watcher.next().await.events;
    let values: Vec<_> = events
        .into_iter()
        .map(|event| [event.prev_kv.unwrap().value, event.kv.unwrap().value])
        .collect();
    assert_eq!(values, [["0", "1"], ["1", "2"]]);
}

#[tokio::test]
async fn retained_events_do_not_mask_the_changes_before_them() {
    let value = endpoint(80);
    let earlier = [("a/1", Some(&*value))];
    let missed = [("a/1", None), ("a/2", Some("x"))];
    let start = next_revision(&tree_with(&earlier));
    let router = router_for(&Node::with_tree(tree_with(&[&earlier[..], &missed].concat())).await);
    put(&router, "a/1", &value).await;
    post_ok(&router, "kv/deleterange", json!({"key": base64("a/1")})).await;
    put(&router, "a/2", "y").await;

    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch(start, false).await.created);
    let expected = [("a/1", "-"), ("a/2", "x"), ("a/1", &value), ("a/1", "-"), ("a/2", "y")];
    assert_eq!(watcher.events().await, expected.map(|(key, value)| pair(key, value)));
}

#[tokio::test]
async fn a_service_watch_catches_up_after_a_restart() {
    let mut tree = tree_with(&[]);
    testing::put(&mut tree, SessionId::NONE, "/services/shop/providers/old", INSTANCE);
    let start = next_revision(&tree);
    delete_znode(&mut tree, "/services/shop/providers/old");
    testing::put(&mut tree, SessionId::NONE, "/services/shop/providers/new", INSTANCE);

    let expected = [
        pair("roost/shop/services/shop/providers/old", "-"),
        pair("roost/shop/services/shop/providers/new", &endpoint(80)),
    ];
    assert_eq!(resume_after_restart(tree, SHOP, start).await.events().await, expected);
}

#[tokio::test]
async fn a_service_watch_learns_of_the_last_instance_of_a_layout() {
    // The remaining instance list is unchanged, so nothing in the state reveals the removal.
    let value = endpoint(81);
    for replacement in [None, Some("not a registration")] {
        let mut tree = tree_with(&[("service/shop/1", Some(&value))]);
        testing::put(&mut tree, SessionId::NONE, "/services/shop/providers/a", INSTANCE);
        let start = next_revision(&tree);
        match replacement {
            Some(value) => {
                testing::apply(&mut tree, SessionId::NONE, put_op("service/shop/1", value));
            }
            None => delete_znode(&mut tree, "/etcd/service/shop/=1"),
        }

        let events = resume_after_restart(tree, SHOP, start).await.events().await;
        assert_eq!(events[0], pair("roost/shop/etcd/service/shop/=1", "-"));
    }
}

#[tokio::test]
async fn a_service_watch_learns_of_instances_whose_layout_was_removed() {
    let policy = "/roost/policies/layout/own";
    let layout = json!({"set_by": "ann", "reason": "a test", "set_at_ms": 1,
        "pattern": "/own/{service}/{id}", "read": "address_data"});
    let mut tree = tree_with(&[]);
    testing::put(&mut tree, SessionId::NONE, policy, &layout.to_string());
    testing::put(&mut tree, SessionId::NONE, "/own/shop/1", "10.0.0.7:80");
    let start = next_revision(&tree);
    delete_znode(&mut tree, policy);

    let events = resume_after_restart(tree, SHOP, start).await.events().await;
    assert_eq!(events, [pair("roost/shop/own/shop/1", "-")]);
}

#[tokio::test]
async fn a_service_watch_learns_of_an_application_that_no_longer_offers_the_service() {
    let mut tree = tree_with(&[]);
    testing::put(&mut tree, SessionId::NONE, "/dubbo/mapping/shop", "app");
    let instance = r#"{"name":"app","id":"1","address":"10.0.0.7","port":80}"#;
    testing::put(&mut tree, SessionId::NONE, "/services/app/1", instance);
    let start = next_revision(&tree);
    delete_znode(&mut tree, "/dubbo/mapping/shop");

    let events = resume_after_restart(tree, SHOP, start).await.events().await;
    assert_eq!(events, [pair("roost/shop/services/app/1", "-")]);
}

#[tokio::test]
async fn a_watch_on_a_service_without_instances_survives_a_restart() {
    let start = next_revision(&tree_with(&[]));
    let node = Node::with_tree(tree_with(&[("other", Some(""))])).await;
    let mut watcher = Watcher::new(&router_for(&node)).await;
    assert!(watcher.watch_range(SHOP, start, false).await.created);
    assert_eq!(watcher.request_progress().await.watch_id, -1);

    node.submit_ok(SessionId::NONE, put_op("service/shop/1", &endpoint(80))).await;
    assert_eq!(watcher.events().await, [pair("roost/shop/etcd/service/shop/=1", &endpoint(80))]);
}
