//! Tests fenced writes, and copies whose original has been forgotten.

use std::sync::Arc;
use std::time::Duration;

use roost_cluster::node::Node;
use roost_core::tree::{Tree, limit_stored_results};
use roost_core::types::{Op, SessionId, ZnodePath};

use super::{TestApi, TestResponse};

const LOCK: &str = "/v1/locks/locks/db";

/// Joins the lock's queue in a new session. Returns its fence, and the op that takes it away.
async fn join_queue(api: &TestApi) -> (String, Op) {
    let opened = api.post("/v1/sessions", r#"{"timeout_ms":600000}"#).await.json();
    let session = [("roost-session", opened["token"].as_str().unwrap())];
    api.send(&format!("POST {LOCK}?wait_ms=0&keep_place=true"), &session, "").await;

    let lock = api.get(LOCK).await.json();
    let own = lock["waiters"].as_array().unwrap().last().unwrap_or(&lock["holder"]);
    let path = ZnodePath::parse(own["znode"].as_str().unwrap()).unwrap();
    (format!("fence={}%3A/locks/db", own["token"]), Op::Delete { path, version: None })
}

fn assert_lock_lost(response: &TestResponse) {
    assert_eq!(response.error(), (409, "lock_lost".to_owned()));
}

#[tokio::test]
async fn a_fenced_write_is_applied_only_while_its_token_holds_the_lock() {
    let node = Node::in_memory().await;
    let api = TestApi::with_node(node.clone());

    for (line, body) in [
        ("POST /v1/znodes/a/b?parents=true&", ""),
        ("PUT /v1/znodes/a/b?", "x"),
        ("POST /v1/multi?", r#"{"ops":[{"op":"delete","path":"/a/b"}]}"#),
        ("DELETE /v1/znodes/a?", ""),
        ("PUT /v1/key?store=consul&key=k&", "x"),
        ("PUT /v1/key?store=etcd&key=k&", "x"),
    ] {
        let (first, depose_first) = join_queue(&api).await;
        let (second, depose_second) = join_queue(&api).await;
        assert_lock_lost(&api.send(&format!("{line}{second}"), &[], body).await);

        // The lock is lost while the first write is on its way, and before the next one is sent.
        node.submit_before_next_write(SessionId::NONE, depose_first);
        for _ in 0..2 {
            assert_lock_lost(&api.send(&format!("{line}{first}"), &[], body).await);
        }
        assert_lock_lost(&api.send(&format!("{line}{second}&{first}"), &[], body).await);

        let key = [("idempotency-key", second.as_str())];
        let original = api.send(&format!("{line}{second}"), &key, body).await;
        assert!(original.status < 300, "{line}: {}", original.json());

        node.submit_ok(SessionId::NONE, depose_second).await;
        let copy = api.send(&format!("{line}{second}"), &key, body).await;
        assert_eq!((copy.status, copy.json()), (original.status, original.json()), "{line}");
    }
}

#[tokio::test]
async fn a_fence_is_never_ignored() {
    let api = TestApi::new().await;
    let too_many = "fence=1:/a&".repeat(9);
    for query in ["fence", "fence=", "fence=7", "fence=:/a", "fence=7:a", "f%65nce=7:/a", &too_many]
    {
        assert_eq!(api.post(&format!("/v1/znodes/a?{query}"), "").await.status, 400, "{query}");
    }
    assert_eq!(api.get("/v1/znodes/?fence=7:/a").await.status, 400);
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_rejected_once_its_original_may_be_forgotten() {
    limit_stored_results(2);
    let node = Node::with_commit_time(Tree::new(), None, Arc::new(|| Duration::ZERO)).await;
    let api = TestApi::with_node(node);
    let add_job = async |key: &str, sent_after: Option<&str>| {
        let mut headers = vec![("idempotency-key", key)];
        headers.extend(sent_after.map(|zxid| ("roost-sent-after", zxid)));
        api.send("POST /v1/znodes/job-?sequential=true", &headers, "").await
    };

    assert_eq!(add_job("a", Some("0")).await.status, 201);
    tokio::time::sleep(Duration::from_secs(5)).await;
    add_job("b", Some("0")).await;
    let original = add_job("c", Some("0")).await;
    assert_eq!(add_job("c", Some("0")).await.json(), original.json());

    let rejected = add_job("a", Some("0")).await;
    assert_eq!(rejected.error(), (409, "key_forgotten".to_owned()));
    let header = |name: &str| rejected.headers[name].to_str().unwrap();
    assert_eq!(header("roost-remembered-ms").parse::<u64>().unwrap() / 1_000, 5);

    // A new write continues from the rejection's zxid, and a released client is never rejected.
    assert_eq!(add_job("d", Some(header("roost-zxid"))).await.status, 201);
    assert_eq!(add_job("e", None).await.status, 201);
}

#[tokio::test]
async fn a_missing_record_of_a_deletion_is_not_final_for_the_key() {
    let api = TestApi::new().await;
    let created = api.post("/v1/znodes/a", "").await.json();
    let body = format!(r#"{{"deletion":{}}}"#, created["zxid"].as_u64().unwrap() + 1);
    let undo = async || api.send("POST /v1/undo", &[("idempotency-key", "k")], body.clone()).await;

    assert_eq!(undo().await.status, 404);
    api.send("DELETE /v1/znodes/a", &[], "").await;
    assert_eq!(undo().await.status, 200);
}
