use serde_json::{Value, json};

use roost_core::types::{CreateMode, Data, Op, SessionId, ZnodePath};

use super::{TestApi, TestResponse};

/// Registers an instance on port 80 and returns the response.
async fn register(
    api: &TestApi,
    token: &str,
    service: &str,
    id: &str,
    host: &str,
    meta: Value,
) -> TestResponse {
    let provider = json!({"id": id, "host": host, "port": 80, "metadata": meta});
    api.register(token, service, provider).await
}

async fn deregister(api: &TestApi, body: Value) -> TestResponse {
    api.post("/v1/deregister", body.to_string()).await
}

/// Returns the paths that a deregistration response lists as removed.
fn removed_paths(response: &TestResponse) -> Vec<String> {
    let paths = response.json()["removed"]
        .as_array()
        .unwrap_or_else(|| panic!("{}", response.json()))
        .clone();
    paths.iter().map(|path| path.as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn deregistering_a_host_is_atomic_and_blocks_new_registrations() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    for index in 0..200 {
        assert_eq!(
            register(&api, &token, &format!("s{index}"), "a", "10.0.0.5", json!({})).await.status,
            201
        );
    }
    assert_eq!(register(&api, &token, "s0", "b", "10.0.0.6", json!({})).await.status, 201);

    // The znode of an unmodified Dubbo provider also counts as a registration of the host. A lock
    // does not.
    let path = "/dubbo/Demo/providers/dubbo%3A%2F%2F10.0.0.5%3A20880%2FDemo%3Fside%3Dprovider";
    let dubbo = |mode| Op::Create {
        parent: ZnodePath::parse("/dubbo/Demo/providers").unwrap(),
        name: path.rsplit('/').next().unwrap().to_owned(),
        data: Some(Data::new(b"10.0.0.5")),
        acl: Vec::new(),
        mode,
    };

    for parent in ["/dubbo", "/dubbo/Demo", "/dubbo/Demo/providers"] {
        api.post(&format!("/v1/znodes{parent}"), "").await;
    }
    let session: SessionId = token.split('.').next().unwrap().parse().unwrap();
    api.node.submit_before_next_write(session, dubbo(CreateMode::Ephemeral));
    api.post("/v1/znodes/lock", "10.0.0.5").await;

    let dry_run = deregister(&api, json!({"ip": "10.0.0.5", "dry_run": true})).await;
    assert_eq!((removed_paths(&dry_run).len(), &dry_run.json()["dry_run"]), (201, &json!(true)));
    assert_eq!(api.node.local().ephemeral_count(), 202, "nothing has changed");

    let request = json!({"ip": "10.0.0.5", "block_ms": 60_000, "reason": "the host burns"});
    let key = [("idempotency-key", "k")];
    let response = api.send("POST /v1/deregister", &key, request.to_string()).await;
    assert_eq!(removed_paths(&response).len(), 201, "{}", response.json());
    assert!(removed_paths(&response).contains(&path.to_owned()));
    assert_eq!(response.json()["tombstones"], json!(["/roost/tombstones/ip=10.0.0.5@%2F**"]));

    let tree = api.node.local();
    assert_eq!(tree.ephemeral_count(), 1);
    for index in 0..200 {
        let parent = tree.get(&format!("/services/s{index}/providers")).unwrap();
        assert_eq!(
            parent.stat().pzxid.0,
            response.json()["zxid"].as_u64().unwrap(),
            "all with one zxid"
        );
    }

    let retry = api.send("POST /v1/deregister", &key, request.to_string()).await;
    assert_eq!(
        removed_paths(&retry),
        removed_paths(&response),
        "a retry gets the original response"
    );

    // The provider is still running. It cannot register again, whichever ID or protocol it uses.
    let rejected = register(&api, &token, "s1", "other", "10.0.0.5", json!({})).await;
    assert_eq!(rejected.error(), (403, "no_auth".to_owned()));
    assert!(
        rejected.json()["message"].as_str().unwrap().contains("/roost/tombstones/ip="),
        "{}",
        rejected.json()
    );

    api.node.submit_before_next_write(session, dubbo(CreateMode::Ephemeral));
    assert_eq!(
        register(&api, &token, "s1", "c", "10.0.0.6", json!({})).await.status,
        201,
        "another host"
    );
    assert!(api.node.local().get(path).is_none());

    // Deleting the tombstone lifts the block.
    let tombstone = api.get("/v1/znodes/roost/tombstones/ip=10.0.0.5@%252F**").await;
    assert!(
        tombstone.json()["data"].as_str().unwrap().contains("the host burns"),
        "{}",
        tombstone.json()
    );
    api.send("DELETE /v1/znodes/roost/tombstones/ip=10.0.0.5@%252F**", &[], "").await;
    assert_eq!(register(&api, &token, "s1", "other", "10.0.0.5", json!({})).await.status, 201);
}

#[tokio::test]
async fn an_instance_that_registers_while_the_tombstone_is_written_is_removed_too() {
    let api = TestApi::new().await;
    let (session, token) = api.open_session().await;
    assert_eq!(register(&api, &token, "web", "a", "10.0.0.5", json!({})).await.status, 201);

    let late = Op::Create {
        parent: ZnodePath::parse("/services/web/providers").unwrap(),
        name: "late".to_owned(),
        data: Some(Data::new(br#"{"host":"10.0.0.5","port":81}"#)),
        acl: Vec::new(),
        mode: CreateMode::Ephemeral,
    };
    api.node.submit_before_next_write(session.parse().unwrap(), late);

    let response = deregister(&api, json!({"ip": "10.0.0.5", "block_ms": 60_000})).await;
    assert_eq!(
        removed_paths(&response),
        ["/services/web/providers/a", "/services/web/providers/late"]
    );
}

#[tokio::test]
#[ignore = "slow: creates 20,000 registrations"]
async fn a_session_with_very_many_registrations_is_removed_by_several_requests() {
    let api = TestApi::new().await;
    let (id, token) = api.open_long_session().await;
    register(&api, &token, "web", "a", "10.0.0.5", json!({})).await;

    let create = |n: usize| Op::Create {
        parent: ZnodePath::parse("/services/web/providers").unwrap(),
        name: format!("{n}"),
        data: Some(Data::new(b"{}")),
        acl: Vec::new(),
        mode: CreateMode::Ephemeral,
    };
    for batch in 0..5 {
        let ops = (batch * 4_000..(batch + 1) * 4_000).map(create).collect();
        api.node.submit_ok(id.parse().unwrap(), Op::Multi(ops)).await;
    }

    let first = deregister(&api, json!({ "session": id })).await;
    assert_eq!(
        (removed_paths(&first).len(), &first.json()["session_closed"]),
        (16_000, &json!(false))
    );

    let last = deregister(&api, json!({ "session": id })).await;
    assert_eq!((removed_paths(&last).len(), &last.json()["session_closed"]), (4_001, &json!(true)));
}

#[tokio::test]
async fn a_busy_node_asks_for_less_frequent_heartbeats() {
    let api = TestApi::new().await;
    let (session, token) = api.open_session().await;
    let next_renew_ms = async || {
        let renewal = format!("PUT /v1/sessions/{session}?misses=4");
        let response = api.send(&renewal, &[("roost-session", &*token)], "").await;
        response.json()["next_renew_ms"].clone()
    };
    assert_eq!(next_renew_ms().await, 1_250);

    // Simulate load by taking almost all request permits.
    let permits = api.server.0.meters.requests().all_but(2);
    assert_eq!(next_renew_ms().await, 2_500, "half of the timeout");
    drop(permits);
}

#[tokio::test]
async fn a_session_with_thousands_of_ephemeral_znodes_can_be_closed() {
    let api = TestApi::new().await;
    let (session, token) = api.open_long_session().await;
    assert_eq!(api.post("/v1/znodes/many", "").await.status, 201);

    let create =
        |n: u32| json!({"op": "create", "path": format!("/many/{n}"), "mode": "ephemeral"});
    let ops: Vec<Value> = (0..9_000).map(create).collect();
    let auth = [("roost-session", &*token)];
    let created = api.send("POST /v1/multi", &auth, json!({ "ops": ops }).to_string()).await;
    assert_eq!(created.status, 200);

    let blocked = json!({"session": session, "block_ms": 1000}).to_string();
    let blocked = api.post("/v1/deregister", blocked).await;
    assert_eq!(blocked.error(), (400, "bad_arguments".to_owned()));

    let response =
        api.post("/v1/deregister", json!({ "session": session }).to_string()).await.json();
    let removed = response["removed"].as_array().unwrap().len();
    assert_eq!((removed, &response["session_closed"]), (9_000, &json!(true)));
}

#[tokio::test]
async fn deregistration_by_address_removes_and_blocks_persistent_instances() {
    let api = TestApi::new().await;
    let instance = r#"{"host":"10.0.0.5","port":80}"#;
    let create =
        async |path: &str| api.post(&format!("/v1/znodes{path}?parents=true"), instance).await;
    for path in ["/services/web/providers/a", "/config/database"] {
        assert_eq!(create(path).await.status, 201);
    }

    let block = json!({"ip": "10.0.0.5", "block_ms": 600_000});
    let response = api.post("/v1/deregister", block.to_string()).await.json();
    assert_eq!(response["removed"], json!(["/services/web/providers/a"]));
    assert_eq!(create("/services/web/providers/b").await.status, 403);
    assert_eq!(create("/config/cache").await.status, 201);

    // An empty znode must not become the instance later.
    assert_eq!(api.post("/v1/znodes/services/web/providers/c", "").await.status, 201);
    let update = api.send("PUT /v1/znodes/services/web/providers/c", &[], instance).await;
    assert_eq!(update.status, 403);
    assert!(update.text().contains("is blocked"), "{}", update.text());
}

#[tokio::test]
async fn deregistration_deletes_the_znodes_under_an_instance_unless_one_may_be_a_lock() {
    let api = TestApi::new().await;
    let list = "/v1/znodes/services/web/providers";
    for name in ["a", "a/notes/owner", "a/zone", "b", "b/zone"] {
        let instance = r#"{"host":"10.0.0.5","port":80}"#;
        assert_eq!(api.post(&format!("{list}/{name}?parents=true"), instance).await.status, 201);
    }
    let (_, token) = api.open_session().await;
    let lock = format!("POST {list}/b/lock?mode=ephemeral");
    assert_eq!(api.send(&lock, &[("roost-session", &token)], "").await.status, 201);

    let preview = api.post("/v1/deregister", r#"{"ip":"10.0.0.5","dry_run":true}"#).await.json();
    assert_eq!(preview["removed"].as_array().unwrap().len(), 2, "{preview}");

    let block = r#"{"ip":"10.0.0.5","block_ms":600000}"#;
    let partial = api.post("/v1/deregister", block).await;
    let expected = "1 of 2 registrations and set the block, but /services/web/providers/b remains";
    assert!(partial.status == 409 && partial.text().contains(expected), "{}", partial.text());
    for (name, status) in [("a", 404), ("b/lock", 200), ("b/zone", 200)] {
        assert_eq!(api.get(&format!("{list}/{name}")).await.status, status, "{name}");
    }

    api.send(&format!("DELETE {list}/b/lock"), &[], "").await;
    let complete = api.post("/v1/deregister", block).await.json();
    assert_eq!(complete["removed"], json!(["/services/web/providers/b"]));
}
