//! A drain follows one run of a process across sessions, and waits for consumers that connect late.

use serde_json::{Value, json};

use roost_core::tree::{Lifetime, Tree};
use roost_core::types::{Op, SessionId, ZnodePath};

use super::TestApi;
use super::frameworks::{drain, drain_past_deadline, wait_until};

const PATH: &str = "/services/web/providers/a";
const RECORD: &str = "/roost/drains/%2Fservices%2Fweb%2Fproviders%2Fa";
const DRAIN_URL: &str = "/v1/services/web/providers/a/drain";

/// Registers the instance in the session of `token`, and returns the status that consumers see.
async fn register(api: &TestApi, token: &str, run_id: &str) -> Value {
    let headers = [("roost-session", token), ("roost-run-id", run_id)];
    let body = r#"{"id":"a","host":"10.0.0.1","port":1}"#;
    let response = api.send("POST /v1/services/web/providers", &headers, body).await;
    assert!(response.status < 300, "{}", response.text());

    api.get("/v1/services/web").await.json()["providers"][0]["status"].clone()
}

/// Registers the instance in a new session, and returns that session's token.
async fn start(api: &TestApi, run_id: &str, expected_status: &str) -> String {
    let (_, token) = api.open_session().await;
    assert_eq!(register(api, &token, run_id).await, expected_status);
    token
}

async fn close(api: &TestApi, token: &str) {
    let request = format!("DELETE /v1/sessions/{}", token.split_once('.').unwrap().0);
    assert_eq!(api.send(&request, &[("roost-session", token)], "").await.status, 200);
}

fn is_kept(tree: &Tree) -> bool {
    tree.get(RECORD).unwrap().lifetime() == Lifetime::Persistent
}

#[tokio::test]
async fn a_run_stays_drained_in_every_session_until_another_run_registers() {
    let api = TestApi::new().await;
    let token = start(&api, "first", "up").await;
    assert_eq!(drain(&api, PATH, 600_000).await["caveats"], Value::Null);

    close(&api, &token).await;
    let token = start(&api, "first", "draining").await;

    // The deadline passes between two heartbeats, so the client takes it for a deregistration.
    drain_past_deadline(&api, PATH).await;
    assert_eq!(register(&api, &token, "first").await, "draining");

    close(&api, &token).await;
    wait_until(&api.node, "the record has a TTL", |tree| !is_kept(tree)).await;
    let token = start(&api, "first", "draining").await;
    wait_until(&api.node, "the record is kept again", is_kept).await;

    close(&api, &token).await;
    start(&api, "second", "up").await;
    wait_until(&api.node, "the record is gone", |tree| tree.get(RECORD).is_none()).await;
}

#[tokio::test]
async fn a_new_run_that_inherits_the_session_is_not_drained() {
    let api = TestApi::new().await;
    let token = start(&api, "first", "up").await;
    drain(&api, PATH, 600_000).await;

    assert_eq!(register(&api, &token, "second").await, "up");
    assert!(api.node.local().get(RECORD).is_none());
}

#[tokio::test]
async fn a_provider_still_waits_for_its_consumers_after_a_drain_has_removed_it() {
    let api = TestApi::new().await;
    let token = start(&api, "first", "up").await;
    let watch = r#"{"services":[{"name":"web"}]}"#;
    let _stream = api.send_streaming("POST /v1/watch", &[("roost-receipt", "7")], watch).await;
    drain_past_deadline(&api, PATH).await;
    assert_eq!(api.post(DRAIN_URL, "{}").await.status, 404, "only the provider can do that");

    let request = format!("POST {DRAIN_URL}");
    let auth = [("roost-session", token.as_str())];
    assert_eq!(api.send(&request, &auth, r#"{"wait_ms":1}"#).await.json()["lagging"], 1);

    // A process that exits leaves no record behind.
    api.send(&request, &auth, r#"{"deadline_ms":1}"#).await;
    wait_until(&api.node, "the record is gone", |tree| tree.get(RECORD).is_none()).await;
}

#[tokio::test]
async fn a_drain_waits_for_the_receipt_of_a_consumer_that_reconnects_after_its_start() {
    let api = TestApi::new().await;
    start(&api, "first", "up").await;
    let since = api.node.local().zxid().0;
    let zxid = drain(&api, PATH, 600_000).await["zxid"].clone();

    let mut streams = Vec::new();
    for (id, name) in [("7", "web"), ("8", "other")] {
        let watch = json!({"services": [{"name": name, "since": since}]}).to_string();
        streams.push(api.send_streaming("POST /v1/watch", &[("roost-receipt", id)], watch).await);
    }
    assert_eq!(api.get(DRAIN_URL).await.json()["lagging"], 1);

    api.post("/v1/receipts", json!({"id": 7, "zxid": zxid}).to_string()).await;
    let report = api.get(DRAIN_URL).await.json();
    assert_eq!((&report["notified"], &report["lagging"]), (&json!(1), &json!(0)));
}

#[tokio::test]
async fn an_undo_does_not_revive_a_dead_run() {
    let api = TestApi::new().await;
    start(&api, "first", "up").await;

    let path = ZnodePath::parse(PATH).unwrap();
    let tree = api.node.local();
    let znode = tree.get(PATH).unwrap();
    let owner = tree.session(znode.ephemeral_owner().unwrap()).unwrap().owner();
    let instances = vec![(path, znode.stat().czxid, owner)];
    let term = api.node.leadership().term;
    api.node.submit_ok(SessionId::NONE, Op::SetDead { instances, dead: true, term }).await;

    let removed = api.send("POST /v1/deregister", &[], r#"{"ip":"10.0.0.1"}"#).await.json();
    let request = json!({ "deletion": removed["zxid"] }).to_string();
    let undone = api.send("POST /v1/undo", &[], request).await;
    assert!(undone.text().contains("it was dead"), "{}", undone.text());
    assert!(api.node.local().get(PATH).is_none());
}
