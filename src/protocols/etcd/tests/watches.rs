//! Tests the Watch service: progress notifications, headers, filters, and how streams end.

use axum::Router;
use axum::body::BodyDataStream;
use bytes::Bytes;
use futures::StreamExt;
use serde_json::{Value, json};

use roost_cluster::node::{Node, on_behalf, testing};
use roost_core::access::LOGINS;
use roost_core::types::{Acl, Data, Op, Perms, SessionId, Txn};

use super::super::messages::{Anything, WatchCreateRequest, WatchRequest, WatchResponse};
use super::{CLIENT, Watcher, base64, pair, post_ok, put, router_for};
use crate::http_server::testing::send;

const GO_CLIENT: (&str, &str) = ("user-agent", "grpc-go/1.64.0");
const ENDPOINT: &str = r#"{"Op":0,"Addr":"10.0.0.7:80","Metadata":null}"#;

impl Watcher {
    fn send_progress_request(&self) {
        self.0.send(&WatchRequest { progress_request: Some(Anything {}), ..Default::default() });
    }

    pub(super) async fn request_progress(&mut self) -> WatchResponse {
        self.send_progress_request();
        self.next().await
    }

    async fn create(&mut self, request: WatchCreateRequest) -> WatchResponse {
        self.0.send(&WatchRequest { create_request: Some(request), ..Default::default() });
        self.next().await
    }
}

/// A watch over the JSON gateway, with custom request headers.
struct JsonWatch(BodyDataStream);

impl JsonWatch {
    async fn create(router: &Router, headers: &[(&str, &str)], request: Value) -> JsonWatch {
        let body = json!({"create_request": request}).to_string();
        let response = send(router, CLIENT, "POST /v3/watch", headers, body).await;
        let mut watch = JsonWatch(response.into_body().into_data_stream());
        assert_eq!(watch.next().await["result"]["created"], true);
        watch
    }

    async fn next(&mut self) -> Value {
        serde_json::from_slice(&self.0.next().await.unwrap().unwrap()).unwrap()
    }
}

#[tokio::test]
async fn only_a_watch_with_progress_notify_gets_empty_responses() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    let key = base64("a");
    let mut plain = JsonWatch::create(&router, &[GO_CLIENT], json!({"key": key})).await;
    let notified = json!({"key": key, "progress_notify": true});
    let mut notified = JsonWatch::create(&router, &[GO_CLIENT], notified).await;

    let (first, progress, ()) = tokio::join!(plain.next(), notified.next(), async {
        node.advance_time(61_000).await;
        put(&router, "a", "x").await;
    });
    assert_eq!(first["result"]["events"][0]["kv"]["key"], key, "{first}");
    assert_eq!(progress["result"]["events"], Value::Null, "{progress}");
}

#[tokio::test]
async fn a_progress_request_never_reaches_a_watch_that_has_not_started() {
    let router = router_for(&Node::in_memory().await);
    let mut watcher = Watcher::new(&router).await;
    watcher.send_progress_request();
    assert!(watcher.watch(0, false).await.created);
    let last = put(&router, "a/1", "x").await;
    assert_eq!(watcher.events().await, [pair("a/1", "x")]);

    assert!(watcher.watch_range(["b", ""], last + 1_000, false).await.created);
    watcher.send_progress_request();
    assert!(watcher.watch_range(["c", ""], 0, false).await.created);
    put(&router, "a/1", "y").await;
    assert_eq!(watcher.events().await, [pair("a/1", "y")]);
}

#[tokio::test]
async fn the_header_of_a_watch_does_not_run_ahead_with_another_watch() {
    let router = router_for(&Node::in_memory().await);
    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch_range(["a", ""], 0, false).await.created);
    let written = put(&router, "a", "x").await;
    put(&router, "b", "x").await;

    // The stream reads this request before it sends the event.
    assert!(watcher.watch_range(["b", ""], 0, false).await.created);
    assert_eq!(watcher.next().await.header.unwrap().revision, written);
}

#[tokio::test]
async fn a_stream_ends_so_that_its_client_can_authenticate() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    let mut watch = JsonWatch::create(&router, &[], json!({"key": base64("a")})).await;
    put(&router, "a", "x").await;

    let require = node.local().put_ops(&testing::path(LOGINS), Data::new(br#"{"required":true}"#));
    let require = Txn::new(SessionId::NONE, vec![on_behalf()], Op::Multi(require));
    node.submit(require).await.unwrap().result.unwrap();
    let ended = watch.next().await;
    assert_eq!(ended["error"]["code"], 14, "clients resume only after Unavailable: {ended}");
}

#[tokio::test]
async fn a_watch_is_cancelled_when_a_key_is_hidden_or_a_policy_denies_it() {
    let node = Node::in_memory().await;
    let router = router_for(&node);
    put(&router, "a/1", "x").await;
    let range = json!({"key": base64("a/"), "range_end": base64("a0")});

    let mut watch = JsonWatch::create(&router, &[], range.clone()).await;
    let acl = vec![Acl::everyone(Perms::ADMIN)];
    let hide = Op::SetAcl { path: testing::path("/etcd/a/=1"), acl, aversion: None };
    node.submit_ok(SessionId::NONE, hide).await;
    let cancelled = watch.next().await;
    assert!(cancelled["result"]["compact_revision"].is_string(), "{cancelled}");

    let mut watch = JsonWatch::create(&router, &[], range).await;
    let policy = json!({
        "set_by": "test", "reason": "test", "pattern": "/etcd/a/**",
        "deny": [{"what": "subscribe", "who": ["anyone"]}],
    });
    let policy = Data::new(policy.to_string().as_bytes());
    let deny = node.local().put_ops(&testing::path("/roost/policies/admission/closed"), policy);
    node.submit_ok(SessionId::NONE, Op::Multi(deny)).await;
    let cancelled = watch.next().await;
    assert!(cancelled.to_string().contains("permission denied"), "{cancelled}");
}

#[tokio::test]
async fn a_transaction_that_writes_nothing_keeps_the_revision() {
    let router = router_for(&Node::in_memory().await);
    let key = base64("barrier");
    let hold = json!({
        "compare": [{"key": key, "target": "VERSION", "result": "EQUAL"}],
        "success": [{"request_put": {"key": key}}],
        "failure": [{"request_range": {"key": key}}],
    });
    let first = post_ok(&router, "kv/txn", hold.clone()).await;
    let second = post_ok(&router, "kv/txn", hold).await;

    assert_eq!((&first["succeeded"], &second["succeeded"]), (&json!(true), &Value::Null));
    assert_eq!(second["responses"][0]["response_range"]["count"], "1");
    assert_eq!(second["header"]["revision"], first["header"]["revision"]);
}

#[tokio::test]
async fn the_events_of_a_service_agree_with_its_range_and_obey_the_request() {
    let router = router_for(&Node::in_memory().await);
    let key = Bytes::from("roost/shop/");
    let range_end = Bytes::from("roost/shop0");
    let mut watcher = Watcher::new(&router).await;
    assert!(watcher.watch_range(["roost/shop/", "roost/shop0"], 0, true).await.created);
    let mut deletions = Watcher::new(&router).await;
    let no_puts = WatchCreateRequest { key, range_end, filters: vec![0], ..Default::default() };
    assert!(deletions.create(no_puts).await.created);

    let registered = put(&router, "service/shop/1", ENDPOINT).await;
    put(&router, "other", "").await;
    let created = watcher.next().await.events.remove(0).kv.unwrap();
    let range = json!({"key": base64("roost/shop/"), "range_end": base64("roost/shop0")});
    let listed = post_ok(&router, "kv/range", range).await;
    assert_eq!(created.mod_revision, registered);
    assert_eq!(listed["kvs"][0]["mod_revision"], registered.to_string());
    assert_eq!(deletions.request_progress().await.watch_id, -1);

    post_ok(&router, "kv/deleterange", json!({"key": base64("service/shop/1")})).await;
    assert_eq!(watcher.next().await.events.remove(0).prev_kv, Some(created));
    assert_eq!(deletions.events().await, [pair("roost/shop/etcd/service/shop/=1", "-")]);
}
