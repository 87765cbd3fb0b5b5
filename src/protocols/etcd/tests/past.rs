//! Tests that old revisions reveal no value that is restricted or purged.

use axum::Router;
use serde_json::json;

use roost_cluster::node::Node;
use roost_cluster::node::testing::{create, path};
use roost_core::types::{Acl, AclId, Op, Perms, SessionId};

use super::history::toggle_drain;
use super::resume::overflow_history;
use super::{Watcher, base64, pair, post, post_ok, put, router_for};

const INSTANCE: &str = "service/shop/0";
const INSTANCE_PATH: &str = "/etcd/service/shop/=0";
const INSTANCES: [&str; 2] = ["service/shop/", "service/shop0"];

#[tokio::test]
async fn restricting_a_key_hides_its_old_revisions() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    let first = put(&router, "a/secret", "one").await;
    put(&router, "a/secret", "two").await;
    put(&router, "a/public", "x").await;

    let acl = vec![Acl { perms: Perms::ALL, id: AclId::new("ip", "10.9.9.9") }];
    let restrict = Op::SetAcl { path: path("/etcd/a/=secret"), acl, aversion: None };
    node.submit_ok(SessionId::NONE, restrict).await;

    let range = json!({"key": base64("a/secret"), "revision": first});
    let (status, response) = post(&router, "kv/range", range).await;
    assert_eq!(status, 403, "{response}");

    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch(first, true).await.created);
    assert_eq!(watcher.events().await, [pair("a/public", "x")]);
}

#[tokio::test]
async fn purged_revisions_count_as_compacted() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    let leaked = put(&router, "a/secret", "leaked").await;
    let replaced = put(&router, "a/secret", "new").await;

    let root = path("/etcd/a/=secret");
    let prefixes = vec![format!("{root}/")];
    node.submit_ok(SessionId::NONE, Op::PurgeHistory { root, prefixes }).await;

    let read = async |key: &str, revision: i64| {
        post(&router, "kv/range", json!({"key": base64(key), "revision": revision})).await
    };
    let (_, response) = read("a/secret", leaked).await;
    assert!(response["message"].as_str().unwrap().contains("compacted"), "{response}");
    assert_eq!(read("a/secret", replaced).await.1["kvs"][0]["value"], base64("new"));
    assert_eq!(read("a/other", leaked).await.0, 200);

    for (start, prev_kv) in [(leaked, false), (replaced, true)] {
        let mut watcher = Watcher::new(&router).await;
        assert!(watcher.watch(start, prev_kv).await.created);
        let response = watcher.next().await;
        assert_eq!((response.compact_revision, response.events.len()), (start + 1, 0));
    }

    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch(replaced, false).await.created);
    assert_eq!(watcher.events().await, [pair("a/secret", "new")]);
}

/// Replaces the znode of a key with one that the watcher may not read.
async fn replace_with_private_znode(node: &Node, at: &str) {
    let mut creation = create(at, "secret");
    let Op::Create { acl, .. } = &mut creation else { unreachable!() };
    acl.push(Acl { perms: Perms::ALL, id: AclId::new("ip", "10.9.9.9") });

    let deletion = Op::Delete { path: path(at), version: None };
    node.submit_ok(SessionId::NONE, Op::Multi(vec![deletion, creation])).await;
}

#[tokio::test]
async fn a_watcher_does_not_keep_a_deleted_key_that_has_a_private_successor() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    let seen = put(&router, "a/key", "one").await;
    replace_with_private_znode(&node, "/etcd/a/=key").await;
    put(&router, "a/public", "x").await;

    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch(seen + 1, false).await.created);
    assert_eq!(watcher.events().await, [pair("a/key", "-"), pair("a/public", "x")]);

    // With `prev_kv`, the deletion would contain a value that is no longer readable.
    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch(seen + 1, true).await.created);
    let response = watcher.next().await;
    assert_eq!((response.compact_revision, response.events.len()), (seen + 2, 0));

    // A watcher that has never had the key misses nothing.
    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch(seen, true).await.created);
    assert_eq!(watcher.events().await, [pair("a/public", "x")]);
}

#[tokio::test]
async fn a_watcher_learns_of_a_deletion_beyond_the_history_despite_a_private_successor() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    let seen = put(&router, "a/key", "one").await;
    replace_with_private_znode(&node, "/etcd/a/=key").await;
    overflow_history(&node, "other").await;

    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch(seen + 1, false).await.created);
    assert_eq!(watcher.events().await, [pair("a/key", "-")]);
}

/// Registers and drains an instance. Returns the revision of the drain.
async fn register_and_drain(node: &Node, router: &Router) -> i64 {
    post_ok(router, "lease/grant", json!({"ID": 5, "TTL": 600})).await;
    let value = base64(r#"{"Op":0,"Addr":"10.0.0.7:80","Metadata":null}"#);
    post_ok(router, "kv/put", json!({"key": base64(INSTANCE), "value": value, "lease": 5})).await;

    toggle_drain(node, INSTANCE).await;
    node.local().get(INSTANCE_PATH).unwrap().stat().mzxid.0.try_into().unwrap()
}

#[tokio::test]
async fn a_watcher_does_not_keep_a_drained_instance_that_has_a_private_successor() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    let drained = register_and_drain(&node, &router).await;
    replace_with_private_znode(&node, INSTANCE_PATH).await;
    put(&router, "service/shop/public", "x").await;

    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch_range(INSTANCES, drained, false).await.created);
    assert_eq!(watcher.events().await, [pair(INSTANCE, "-"), pair("service/shop/public", "x")]);
}

#[tokio::test]
async fn a_watcher_learns_of_a_drain_beyond_the_history_despite_a_private_successor() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    let drained = register_and_drain(&node, &router).await;
    overflow_history(&node, "other").await;
    replace_with_private_znode(&node, INSTANCE_PATH).await;

    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch_range(INSTANCES, drained, false).await.created);
    assert_eq!(watcher.events().await, [pair(INSTANCE, "-")]);
}
