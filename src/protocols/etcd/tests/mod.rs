//! Tests the etcd API as clients see it, against an in-memory node.

mod candidates;
mod disconnects;
mod endpoints;
mod history;
mod joining;
mod past;
mod resume;
mod services;
mod tokens;
mod watches;

use axum::Router;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use roost_cluster::node::{NewToken, Node, on_behalf, testing};
use roost_core::access::{GRANTS, LOGINS, TOKENS, USERS};
use roost_core::tree::Tree;
use roost_core::types::{Data, KeyRequest, KeyTxn, Op, SessionId, Txn};
use roost_net::testing::PollDeadline;

use super::messages::{
    Anything, Event, LeaseRequest, LeaseResponse, WatchCancelRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use super::{EtcdServer, router};
use crate::http_server::testing::audited::check_audit_log;
use crate::http_server::testing::cost::check_cost_of_api;
use crate::http_server::testing::permissions::check_permissions;
use crate::http_server::testing::{Call, TestResponse, send};
use crate::services::{Caller, admin};

const CLIENT: &str = "10.0.0.7";

fn router_for(node: &Node) -> Router {
    router(&EtcdServer::new(node.clone(), 2379, CancellationToken::new()))
}

fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Sends a JSON request. Returns the HTTP status and the response body.
async fn post(router: &Router, path: &str, request: Value) -> (u16, Value) {
    let request_line = format!("POST /v3/{path}");
    let response =
        TestResponse::read(send(router, CLIENT, &request_line, &[], request.to_string()).await)
            .await;
    (response.status, response.json())
}

/// Sends a JSON request that must succeed, and returns the response body.
async fn post_ok(router: &Router, path: &str, request: Value) -> Value {
    let (status, response) = post(router, path, request).await;
    assert_eq!(status, 200, "{path}: {response}");
    response
}

/// Puts a key, and returns the revision.
async fn put(router: &Router, key: &str, value: &str) -> i64 {
    let response =
        post_ok(router, "kv/put", json!({"key": base64(key), "value": base64(value)})).await;
    response["header"]["revision"].as_str().unwrap().parse().unwrap()
}

#[tokio::test]
async fn keys_are_deleted_with_their_lease() {
    let router = router_for(&Node::in_memory().await);
    let shortest = post_ok(&router, "lease/grant", json!({"TTL": 1})).await;
    assert_eq!(shortest["TTL"], "2");

    let granted = post_ok(&router, "lease/grant", json!({"TTL": 600, "ID": "77"})).await;
    assert_eq!((&granted["ID"], &granted["TTL"]), (&json!("77"), &json!("600")));

    let key = base64("service/shop/1");
    let absent = json!({"key": key, "target": "CREATE", "result": "EQUAL"});
    let put = json!({"request_put": {"key": key, "value": base64("a"), "lease": 77}});
    let read = json!({"requestRange": {"key": key}});
    let txn = json!({"compare": [absent], "success": [put], "failure": [read]});
    let first = post_ok(&router, "kv/txn", txn.clone()).await;
    assert_eq!(first["succeeded"], true);
    let revision = &first["header"]["revision"];
    assert_eq!(first["responses"][0]["response_put"]["header"]["revision"], *revision);

    let second = post_ok(&router, "kv/txn", txn).await;
    let stored = json!({"key": key, "value": base64("a"), "lease": "77", "version": "1",
        "create_revision": revision, "mod_revision": revision});
    assert_eq!(second["responses"][0]["response_range"]["kvs"], json!([stored]));
    let ttl = post_ok(&router, "lease/timetolive", json!({"ID": 77, "keys": true})).await;
    assert_eq!((&ttl["keys"], &ttl["grantedTTL"]), (&json!([key]), &json!("600")));

    post_ok(&router, "lease/revoke", json!({"ID": 77})).await;
    let remaining =
        post_ok(&router, "kv/range", json!({"key": base64("\0"), "range_end": base64("\0")}));
    assert_eq!(remaining.await["count"], Value::Null);
    let ttl = post_ok(&router, "lease/timetolive", json!({"ID": 77})).await;
    assert_eq!(ttl["TTL"], "-1");
}

#[tokio::test]
async fn lease_id_can_be_any_positive_number() {
    let router = router_for(&Node::in_memory().await);
    for id in [1, 1 << 56, i64::MAX] {
        let granted = post_ok(&router, "lease/grant", json!({"TTL": 60, "ID": id})).await;
        assert_eq!(granted["ID"], id.to_string());

        let key = base64(&id.to_string());
        post_ok(&router, "kv/put", json!({"key": key, "lease": id})).await;
        let same = json!([{"key": key, "target": "LEASE", "lease": id}]);
        assert_eq!(post_ok(&router, "kv/txn", json!({"compare": same})).await["succeeded"], true);
        let ttl = post_ok(&router, "lease/timetolive", json!({"ID": id, "keys": true})).await;
        assert_eq!(ttl["keys"], json!([key]));
    }

    let (status, error) = post(&router, "lease/grant", json!({"TTL": 60, "ID": -1})).await;
    assert!(status == 400 && error["message"].as_str().unwrap().contains("negative"));
}

#[tokio::test]
async fn errors_have_the_messages_that_clients_compare() {
    let router = router_for(&Node::in_memory().await);
    let key = base64("a");
    let put = |extra: Value| {
        let mut request = json!({"key": key});
        request.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        request
    };
    let op = json!({"request_put": {"key": key}});

    for (path, request, status, code, message) in [
        ("kv/put", json!({}), 400, 3, "key is not provided"),
        ("kv/put", put(json!({"ignore_value": true})), 400, 3, "key not found"),
        ("kv/put", put(json!({"ignore_value": true, "value": key})), 400, 3, "value is provided"),
        ("kv/put", put(json!({"ignore_lease": true, "lease": 1})), 400, 3, "lease is provided"),
        ("kv/put", put(json!({"lease": 9})), 404, 5, "requested lease not found"),
        ("kv/range", put(json!({"sort_order": 7})), 400, 3, "invalid sort option"),
        (
            "kv/range",
            put(json!({"revision": 1_000_000})),
            400,
            11,
            "mvcc: required revision is a future revision",
        ),
        (
            "kv/compaction",
            json!({"revision": 1_000_000}),
            400,
            11,
            "mvcc: required revision is a future revision",
        ),
        ("kv/txn", json!({"success": [op, op]}), 400, 3, "duplicate key given in txn request"),
        ("kv/txn", json!({"success": vec![op; 129]}), 400, 3, "too many operations in txn request"),
        ("lease/revoke", json!({"ID": 9}), 404, 5, "requested lease not found"),
        ("lease/grant", json!({"TTL": 10_000_000_000_i64}), 400, 11, "too large lease TTL"),
        (
            "auth/authenticate",
            json!({"name": "a", "password": "b"}),
            400,
            9,
            "authentication is not enabled",
        ),
    ] {
        let message = format!("etcdserver: {message}");
        let expected = json!({"code": code, "message": message, "error": message});
        assert_eq!(post(&router, path, request.clone()).await, (status, expected), "{request}");
    }

    post_ok(&router, "lease/grant", json!({"TTL": 60, "ID": 5})).await;
    let again = post(&router, "lease/grant", json!({"TTL": 60, "ID": 5})).await;
    assert_eq!(again.1["message"], "etcdserver: lease already exists");
}

#[tokio::test]
async fn transaction_can_read_several_keys_at_a_past_revision() {
    let router = router_for(&Node::in_memory().await);
    put(&router, "a", "1").await;
    let revision = put(&router, "b", "1").await;
    put(&router, "a", "2").await;

    let read = |key: &str| json!({"request_range": {"key": base64(key), "revision": revision}});
    let both = json!({"success": [read("a"), read("b")]});
    let responses = post_ok(&router, "kv/txn", both).await["responses"].clone();
    let value = |index: usize| responses[index]["response_range"]["kvs"][0]["value"].clone();
    assert_eq!([value(0), value(1)], [base64("1"), base64("1")]);

    // A past revision cannot be combined with writes, comparisons or nesting.
    let write = json!({"request_put": {"key": base64("a")}});
    let condition = json!({"key": base64("a"), "target": "CREATE"});
    for request in [
        json!({"success": [read("a"), write]}),
        json!({"success": [write, read("a")]}),
        json!({"compare": [condition], "success": [read("a")]}),
        json!({"success": [{"request_txn": {"failure": [read("a")]}}]}),
    ] {
        let (status, error) = post(&router, "kv/txn", request).await;
        let message = error["message"].as_str().unwrap();
        assert!(
            status == 400 && message.contains("a transaction that specifies a revision"),
            "{error}"
        );
    }
}

/// A client's watch stream.
struct Watcher(Call);

impl Watcher {
    async fn new(router: &Router) -> Watcher {
        Watcher(Call::new(router, CLIENT, "/etcdserverpb.Watch/Watch").await)
    }

    /// Watches all keys with the prefix `a/`.
    async fn watch(&mut self, start_revision: i64, prev_kv: bool) -> WatchResponse {
        self.watch_range(["a/", "a0"], start_revision, prev_kv).await
    }

    async fn watch_range(
        &mut self,
        range: [&'static str; 2],
        start_revision: i64,
        prev_kv: bool,
    ) -> WatchResponse {
        let [key, range_end] = range.map(Bytes::from);
        let create_request = Some(WatchCreateRequest {
            key,
            range_end,
            start_revision,
            prev_kv,
            ..WatchCreateRequest::default()
        });
        self.0.send(&WatchRequest { create_request, ..WatchRequest::default() });
        self.next().await
    }

    async fn next(&mut self) -> WatchResponse {
        self.0.next().await.unwrap()
    }

    /// Returns the events of the next response: each key with its value, or with `-` if it was
    /// deleted.
    async fn events(&mut self) -> Vec<(String, String)> {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let event = |Event { r#type, kv, .. }: Event| {
            let kv = kv.unwrap();
            (text(&kv.key), if r#type == 1 { "-".to_owned() } else { text(&kv.value) })
        };
        self.next().await.events.into_iter().map(event).collect()
    }
}

fn pair(key: &str, value: &str) -> (String, String) {
    (key.to_owned(), value.to_owned())
}

#[tokio::test]
async fn a_watch_gets_each_change_in_its_range() {
    let router = router_for(&Node::in_memory().await);
    let first = put(&router, "a/1", "x").await;
    let mut watcher = Watcher::new(&router).await;
    let created = watcher.watch(first, true).await;
    assert_eq!((created.created, created.watch_id, created.canceled), (true, 0, false));
    assert_eq!(watcher.events().await, [pair("a/1", "x")]);

    put(&router, "b", "other").await;
    put(&router, "a/1", "y").await;
    let changed = watcher.next().await.events.remove(0);
    assert_eq!(changed.prev_kv.unwrap().value, "x");

    post_ok(&router, "kv/deleterange", json!({"key": base64("a/1")})).await;
    assert_eq!(watcher.events().await, [pair("a/1", "-")]);

    let last = put(&router, "c", "").await;
    let progress_request = Some(Anything {});
    watcher.0.send(&WatchRequest { progress_request, ..WatchRequest::default() });
    let progress = watcher.next().await;
    assert_eq!((progress.watch_id, progress.events.len()), (-1, 0));
    assert!(progress.header.unwrap().revision >= last);

    let cancel_request = Some(WatchCancelRequest { watch_id: 0 });
    watcher.0.send(&WatchRequest { cancel_request, ..WatchRequest::default() });
    assert!(watcher.next().await.canceled);
    assert_eq!(watcher.watch(0, false).await.watch_id, 1);
    put(&router, "a/2", "z").await;
    assert_eq!(watcher.events().await, [pair("a/2", "z")]);
}

#[tokio::test]
async fn empty_range_is_reported_before_a_duplicate_watch_id() {
    let router = router_for(&Node::in_memory().await);
    let mut watcher = Watcher::new(&router).await;
    let mut reasons = Vec::new();
    for (watch_id, range_end) in [(1, ""), (1, ""), (1, "a")] {
        let key = Bytes::from("a");
        let range_end = Bytes::from(range_end);
        let create = WatchCreateRequest { watch_id, key, range_end, ..Default::default() };
        watcher.0.send(&WatchRequest { create_request: Some(create), ..Default::default() });
        reasons.push(watcher.next().await.cancel_reason);
    }

    let duplicate = "mvcc: duplicate watch ID provided on the WatchStream";
    assert_eq!(reasons, ["", duplicate, "mvcc: watcher range is empty"]);
}

#[tokio::test]
async fn prev_kv_is_the_value_before_the_transaction() {
    let router = router_for(&Node::in_memory().await);
    let start = put(&router, "a/1", "x").await + 1;
    let key = base64("a/1");
    let put = json!({"request_put": {"key": key, "value": base64("y")}});
    let delete = json!({"request_delete_range": {"key": key}});
    let nested = [put, delete].map(|request| json!({"request_txn": {"success": [request]}}));
    post_ok(&router, "kv/txn", json!({"success": nested})).await;

    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch(start, true).await.created);
    let events = watcher.next().await.events.into_iter();
    let previous: Vec<_> =
        events.map(|event| (event.r#type, event.prev_kv.unwrap().value)).collect();
    assert_eq!(previous, [(0, Bytes::from("x")), (1, Bytes::from("x"))]);
}

#[tokio::test]
async fn ranges_of_any_kind_can_be_watched() {
    let router = router_for(&Node::in_memory().await);
    let first = put(&router, "b/user/1", "x").await;
    for range in [["\0", "\0"], ["b/us", "b/ut"], ["b/user/1", ""], ["a", "\0"], ["b/a", "c"]] {
        let mut watcher = Watcher::new(&router).await;
        assert!(watcher.watch_range(range, first, false).await.created);
        assert_eq!(watcher.events().await, [pair("b/user/1", "x")], "{range:?}");
    }
}

/// Returns a tree to which `changes` have been applied in order. A value of `None` deletes the key.
fn tree_with(changes: &[(&str, Option<&str>)]) -> Tree {
    let mut tree = Tree::new().with_all_features();
    for (key, value) in changes {
        let key = Data::new(key.as_bytes());
        let request = match value {
            Some(value) => KeyRequest::Put {
                key,
                value: Some(Data::new(value.as_bytes())),
                lease: Some(SessionId::NONE),
                wants_former: false,
            },
            None => KeyRequest::Delete {
                range: roost_core::types::KeyRange::single(key),
                wants_former: false,
            },
        };
        testing::apply(&mut tree, SessionId::NONE, Op::Keys(KeyTxn::from_request(request)));
    }
    tree
}

#[tokio::test]
async fn keep_alive_stream_renews_each_lease_independently() {
    let router = router_for(&Node::in_memory().await);
    post_ok(&router, "lease/grant", json!({"TTL": 60, "ID": 5})).await;

    let mut call = Call::new(&router, CLIENT, "/etcdserverpb.Lease/LeaseKeepAlive").await;
    let mut ttls = Vec::new();
    for id in [5, 6] {
        call.send(&LeaseRequest { ID: id });
        let response: LeaseResponse = call.next().await.unwrap();
        ttls.push((response.ID, response.TTL));
    }
    assert_eq!(ttls, [(5, 60), (6, 0)]);
}

#[tokio::test]
async fn member_list_has_addresses_that_the_client_can_reach() {
    let router = router_for(&Node::in_memory().await);
    // The test node's host is `1`, so `1:2379` is its own address.
    for (host, expected) in [("1:2379", "http://1:2379"), ("proxy:80", "http://proxy:80")] {
        let request_line = "POST /v3/cluster/member/list";
        let response = send(&router, CLIENT, request_line, &[("host", host)], "{}").await;
        let response = TestResponse::read(response).await.json();
        assert_eq!(response["members"][0]["clientURLs"], json!([expected]));
        assert_eq!(response["members"][0]["name"], "roost-1");
    }
}

#[tokio::test]
async fn only_a_standalone_range_may_return_a_large_response() {
    let router = router_for(&Node::in_memory().await);
    let value = "x".repeat(1_000_000);
    for key in ["a", "b", "c", "d", "e"] {
        put(&router, key, &value).await;
    }

    let all = json!({"key": base64("\0"), "range_end": base64("\0")});
    assert_eq!(post_ok(&router, "kv/range", all.clone()).await["count"], "5");

    let range = json!({"request_range": all});
    let (status, error) = post(&router, "kv/txn", json!({"success": [range, range]})).await;
    assert_eq!((status, &error["message"]), (400, &json!("etcdserver: request is too large")));
}

/// Grants the lease `id`, and puts `key` with it.
fn put_with_new_lease(tree: &mut Tree, id: u64, key: &str) {
    let lease = SessionId(id);
    let key = Data::new(key.as_bytes());
    let value = Some(Data::new(b""));
    let put = KeyRequest::Put { key, value, lease: Some(lease), wants_former: false };
    let grant = Op::Grant { lease, timeout_ms: 60_000, password: [7; 16] };
    for op in [grant, Op::Keys(KeyTxn::from_request(put))] {
        testing::apply(tree, SessionId::NONE, op);
    }
}

#[tokio::test]
async fn lease_from_a_backup_is_revoked_on_keep_alive() {
    let mut tree = tree_with(&[]);
    put_with_new_lease(&mut tree, 5, "a");
    let router = router_for(&Node::with_tree(tree.restored(1 << 50, || [9; 16])).await);

    // The client may have acquired a lock after the backup, so its lease must not survive.
    let mut call = Call::new(&router, CLIENT, "/etcdserverpb.Lease/LeaseKeepAlive").await;
    call.send(&LeaseRequest { ID: 5 });
    let response: LeaseResponse = call.next().await.unwrap();
    assert_eq!((response.ID, response.TTL), (5, 0));
}

#[tokio::test]
async fn holder_keeps_its_lock_if_a_repeated_lock_call_is_cancelled() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    post_ok(&router, "lease/grant", json!({"TTL": 60, "ID": 5})).await;
    let lock = json!({"name": base64("job"), "lease": 5});
    let key = post_ok(&router, "lock/lock", lock.clone()).await["key"].clone();

    // Cancel the second call as soon as its transaction has been applied.
    let mut zxids = node.watching().zxids();
    zxids.next().await;
    tokio::select! {
        biased;
        _ = post(&router, "lock/lock", lock) => {}
        _ = zxids.next() => {}
    }

    // Any cleanup after the cancellation has finished before the second write.
    put(&router, "other", "1").await;
    put(&router, "other", "2").await;
    assert_eq!(post_ok(&router, "kv/range", json!({"key": key})).await["count"], "1");
}

/// Starts a node that requires authentication, with a user who may register under the path
/// `prefix`. Returns the node, the user's token, and the path of the token's znode.
async fn node_with_user(mut tree: Tree, prefix: &str) -> (Node, String, String) {
    let NewToken { id, token, hash } = Node::in_memory().await.access().new_token();
    let record = format!("{TOKENS}/{id}");
    let grant = json!({"may": "register", "pattern": format!("{prefix}/**"), "to": ["user:ann"]});
    for (path, data) in [
        (&format!("{USERS}/ann"), json!({})),
        (&format!("{GRANTS}/ann"), grant),
        (&record, json!({"user": "ann", "hash": hash})),
        (&LOGINS.to_owned(), json!({"required": true})),
    ] {
        testing::put(&mut tree, SessionId::NONE, path, &data.to_string());
    }

    let node = Node::with_tree(tree).await;
    let deadline = PollDeadline::start();
    while !node.local().access().are_logins_required() {
        deadline.check();
        tokio::task::yield_now().await;
    }
    (node, token, record)
}

#[tokio::test]
async fn a_client_revokes_only_leases_whose_keys_it_may_delete() {
    let mut tree = tree_with(&[]);
    put_with_new_lease(&mut tree, 5, "a/1");
    put_with_new_lease(&mut tree, 6, "b/1");
    let (node, token, _) = node_with_user(tree, "/etcd/a").await;
    let router = router_for(&node);

    for (id, status) in [(5, 200), (6, 403)] {
        let lease = json!({"ID": id}).to_string();
        let request_line = "POST /v3/lease/revoke";
        let response = TestResponse::read(
            send(&router, CLIENT, request_line, &[("token", &token)], lease).await,
        )
        .await;
        assert_eq!(response.status, status, "{}", response.text());
    }
}

#[tokio::test]
async fn watch_with_an_expired_token_closes_with_a_resumable_error() {
    let (node, token, record) = node_with_user(tree_with(&[]), "/etcd/a").await;
    let watch = json!({"create_request": {"key": base64("a/1")}}).to_string();
    let headers = [("token", &*token)];
    let stream = send(&router_for(&node), CLIENT, "POST /v3/watch", &headers, watch).await;

    let expire = Op::Delete { path: testing::path(&record), version: None };
    let expire = Txn::new(SessionId::NONE, vec![on_behalf()], expire);
    node.submit(expire).await.unwrap().result.unwrap();

    let last = TestResponse::read(stream).await.json();
    assert_eq!(last["error"]["code"], 14, "Go clients give up on any other code: {last}");
}

#[tokio::test]
async fn keys_deleted_by_another_client_can_be_restored() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    post_ok(&router, "lease/grant", json!({"TTL": 60, "ID": 5})).await;
    for (key, lease) in [("service/shop/1", 5), ("service/shop/2", 5), ("config/a", 0)] {
        post_ok(&router, "kv/put", json!({"key": base64(key), "lease": lease})).await;
    }

    // A provider that deletes its own key leaves nothing to restore.
    post_ok(&router, "kv/deleterange", json!({"key": base64("service/shop/2")})).await;
    assert!(node.monitoring().deletions().0.is_empty());

    let all = json!({"key": base64("\0"), "range_end": base64("\0")});
    let request_line = "POST /v3/kv/deleterange";
    let deleted =
        TestResponse::read(send(&router, "10.0.0.8", request_line, &[], all.to_string()).await)
            .await;
    assert_eq!(deleted.json()["deleted"], "2");

    let deletion = node.monitoring().deletions().0.remove(0);
    let request = admin::RestoreRequest {
        znodes: deletion.znodes().cloned().collect(),
        deletion: Some(deletion),
        ..admin::RestoreRequest::default()
    };
    let restored = admin::restore(&node, &Caller::new(vec![on_behalf()]), request).await.unwrap();
    assert_eq!((restored.restored.len(), restored.refused.len()), (2, 0));

    let kvs = post_ok(&router, "kv/range", all).await["kvs"].clone();
    let lease = |index: usize| (kvs[index]["key"].clone(), kvs[index]["lease"].clone());
    assert_eq!(lease(0), (json!(base64("config/a")), Value::Null));
    assert_eq!(lease(1), (json!(base64("service/shop/1")), json!("5")));
}

#[tokio::test]
async fn every_operation_requires_a_permission_and_leaks_nothing() {
    let source = [
        include_str!("../kv.rs"),
        include_str!("../lease.rs"),
        include_str!("../candidates.rs"),
        include_str!("../cluster.rs"),
        include_str!("../login.rs"),
        include_str!("../mod.rs"),
    ];
    let operations = source.concat().matches("\"/v3/").count();
    check_permissions("etcd", operations, router_for).await;
}

#[test]
fn no_operation_costs_more_in_a_larger_state() {
    check_cost_of_api("etcd", router_for, &[]);
}

#[tokio::test]
async fn every_operation_that_changes_something_is_audited() {
    check_audit_log("etcd", router_for).await;
}

#[tokio::test]
async fn remaining_ttl_counts_from_the_last_renewal() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    post_ok(&router, "lease/grant", json!({"TTL": 60, "ID": 5})).await;

    let mut remaining = Vec::new();
    for renews in [false, true] {
        node.advance_time(20_000).await;
        if renews {
            post_ok(&router, "lease/keepalive", json!({"ID": 5})).await;
        }
        let response = post_ok(&router, "lease/timetolive", json!({"ID": 5})).await;
        remaining.push(response["TTL"].as_str().unwrap().parse::<u64>().unwrap());
    }
    assert!(remaining[0] <= 40 && remaining[1] > 55, "{remaining:?}");
}

/// Returns a tree with a notify policy for `/etcd/a/**`, which spreads out notifications according
/// to `terms`.
fn tree_with_notify_policy(terms: &str) -> Tree {
    let mut tree = tree_with(&[]);
    let policy = format!(
        r#"{{"set_by":"ann","reason":"calm","set_at_ms":1,"pattern":"/etcd/a/**",{terms}}}"#
    );
    testing::put(&mut tree, SessionId::NONE, "/roost/policies/notify/calm", &policy);
    tree
}

#[tokio::test]
async fn notify_policy_does_not_lose_prev_kv() {
    let tree = tree_with_notify_policy(r#""ratio_permille":500,"wave_interval_ms":100"#);
    let router = router_for(&Node::with_tree(tree).await);
    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch_range(["a/1", ""], 0, true).await.created);

    for value in ["1", "2", "3", "4"] {
        put(&router, "a/1", value).await;
    }

    let mut previous = Vec::new();
    while previous.len() < 4 {
        let response = watcher.next().await;
        assert!(!response.canceled, "{response:?}");
        let values =
            response.events.into_iter().map(|event| event.prev_kv.unwrap_or_default().value);
        previous.extend(values);
    }
    assert_eq!(previous, ["", "1", "2", "3"]);
}

#[tokio::test]
async fn progress_request_does_not_wait_for_a_cancelled_watch() {
    let router =
        router_for(&Node::with_tree(tree_with_notify_policy(r#""wave_interval_ms":30000"#)).await);
    let mut watcher = Watcher::new(&router).await;
    watcher.watch_range(["a/1", ""], 0, false).await;
    watcher.watch_range(["b", ""], 0, false).await;

    // At least the second change is delayed until its wave.
    put(&router, "a/1", "x").await;
    put(&router, "a/1", "y").await;
    let progress_request = Some(Anything {});
    watcher.0.send(&WatchRequest { progress_request, ..WatchRequest::default() });
    put(&router, "b", "z").await;
    while watcher.next().await.watch_id != 1 {}

    let cancel_request = Some(WatchCancelRequest { watch_id: 0 });
    watcher.0.send(&WatchRequest { cancel_request, ..WatchRequest::default() });
    while watcher.next().await.watch_id != -1 {}
}
