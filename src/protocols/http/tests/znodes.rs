use std::time::Duration;

use serde_json::{Value, json};

use roost_core::limits::{DATA_BYTES_MAX, REASON_BYTES_MAX};
use roost_core::types::{CreateMode, Feature, Op, SessionId, ZnodePath};
use roost_net::testing::PollDeadline;

use super::{TestApi, advance_time};

#[tokio::test]
async fn data_and_reasons_have_a_limit() {
    let api = TestApi::new().await;
    let large = api.post("/v1/znodes/a", vec![b'x'; DATA_BYTES_MAX + 1]).await;
    assert_eq!(large.error(), (413, "too_large".to_owned()));

    let reason = "x".repeat(REASON_BYTES_MAX + 1);
    let long = format!("DELETE /v1/policies/disconnect/web?reason={reason}");
    assert_eq!(api.send(&long, &[], "").await.error(), (400, "bad_arguments".to_owned()));
}

#[tokio::test]
async fn creating_missing_parents_tolerates_a_concurrent_create() {
    let api = TestApi::new().await;
    assert_eq!(api.post("/v1/znodes/a/b/c", "").await.error(), (404, "no_node".to_owned()));
    assert_eq!(api.post("/v1/znodes/a/b/c?parents=true", "").await.status, 201);

    let concurrent_create = |parent: &str, name: &str| Op::Create {
        parent: ZnodePath::parse(parent).unwrap(),
        name: name.to_owned(),
        data: None,
        acl: Vec::new(),
        mode: CreateMode::Persistent,
    };
    api.node.submit_before_next_write(SessionId::NONE, concurrent_create("/", "x"));
    let key = [("idempotency-key", "k")];
    let first = api.send("POST /v1/znodes/x/y/z?parents=true", &key, "mine").await;
    assert_eq!(first.status, 201);

    let retry = api.send("POST /v1/znodes/x/y/z?parents=true", &key, "mine").await;
    assert_eq!(
        (retry.status, retry.json()),
        (201, first.json()),
        "a retry gets the original response"
    );

    let exists = api.post("/v1/znodes/x/y/z?parents=true", "").await;
    assert_eq!(exists.error(), (409, "node_exists".to_owned()));
    assert_eq!(exists.json()["multi_index"], Value::Null);
}

#[tokio::test]
async fn an_idempotency_key_cannot_be_reused_for_a_different_request() {
    let api = TestApi::new().await;
    assert!(api.node.cluster().wait_for_feature(Feature::KeysWithPrints).await);
    api.post("/v1/znodes/a", "").await;

    let key = [("idempotency-key", "k")];
    let first = api.send("PUT /v1/znodes/a", &key, "one").await;
    assert_eq!((first.status, &first.json()["stat"]["version"]), (200, &json!(1)));
    assert_eq!(api.send("PUT /v1/znodes/a", &key, "one").await.json(), first.json());

    for (request, body) in [("PUT /v1/znodes/a", "two"), ("PUT /v1/znodes/b", "one")] {
        let rejected = api.send(request, &key, body).await;
        assert_eq!(rejected.error(), (400, "bad_arguments".to_owned()));
        assert!(rejected.json()["message"].as_str().unwrap().contains("another request"));
    }
    assert_eq!(api.get("/v1/znodes/a").await.json()["data"], "one");
}

#[tokio::test]
async fn a_stale_read_reports_its_age_and_a_read_ahead_of_the_node_times_out() {
    let api = TestApi::new().await;
    let stale = api.get("/v1/znodes/?consistency=stale").await;
    assert!(stale.header("roost-age-ms").unwrap().parse::<u64>().is_ok());
    assert_eq!(api.get("/v1/znodes/").await.header("roost-age-ms"), None);

    tokio::time::pause();
    let ahead = api.get("/v1/znodes/?consistency=sequential&min_zxid=9").await;
    assert_eq!(
        (ahead.error(), ahead.header("retry-after")),
        ((503, "timeout".to_owned()), Some("1"))
    );
}

#[tokio::test]
async fn a_ttl_znode_expires_after_its_ttl_and_before_one_with_a_longer_ttl() {
    let api = TestApi::new().await;
    assert_eq!(api.post("/v1/znodes/lease?mode=ttl&ttl_ms=1000", "").await.status, 201);
    let created_ms = api.node.local().cluster_ms();

    // On this node, both the expiry check interval and the tick are 100 ms.
    assert_eq!(api.post("/v1/znodes/later?mode=ttl&ttl_ms=1400", "").await.status, 201);

    let deadline = PollDeadline::start();
    loop {
        deadline.check();
        let tree = api.node.local();
        if tree.get("/lease").is_none() {
            let lived_ms = tree.cluster_ms() - created_ms;
            assert!(lived_ms >= 1000, "gone after {lived_ms} ms");
            break;
        }

        assert!(tree.get("/later").is_some(), "it outlives one that is due four intervals later");
        advance_time(Duration::from_millis(50)).await;
    }
}
