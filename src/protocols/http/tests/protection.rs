use serde_json::{Value, json};

use super::{TestApi, TestResponse, advance_until};

const WEB: &str = "/services/web/providers";

/// Starts a node with `count` providers of one service, none of which sends heartbeats.
pub(super) async fn with_unresponsive_providers(count: u16) -> TestApi {
    let api = TestApi::new().await;
    for port in 1..=count {
        let (_, token) = api.open_session().await;
        let provider = json!({"id": format!("p{port}"), "host": "10.0.0.5", "port": port});
        let response = api.register(&token, "web", provider).await;
        assert_eq!(response.status, 201, "{}", response.json());
    }
    api
}

/// Advances the clock until `count` sessions are suspect.
pub(super) async fn wait_for_suspects(api: &TestApi, count: usize) {
    let condition = || api.node.local().suspect_count() == count;
    advance_until(&api.node, "the sessions are held", condition).await;
}

async fn confirm(api: &TestApi, body: Value) -> TestResponse {
    api.post("/v1/protection/confirm", body.to_string()).await
}

#[tokio::test]
async fn held_sessions_are_listed_and_closed_on_confirmation() {
    let api = with_unresponsive_providers(9).await;
    wait_for_suspects(&api, 3).await;

    let shown = api.get("/v1/protection").await.json();
    let expected = json!([{
        "service": WEB, "policy": "default-services", "mode": "enforce",
        "present": 3, "lost": 6, "budget": 6,
    }]);
    assert_eq!(shown["services"], expected);
    let all = shown["suspects"].as_array().unwrap();
    assert_eq!((all.len(), &all[0]["services"], &all[0]["node"]), (3, &json!([WEB]), &json!(1)));
    assert_eq!(
        (&all[0]["policy"], &all[0]["answers"]),
        (&json!("default-services"), &json!(false))
    );
    assert!(all[0]["left_ms"].as_u64().unwrap() > 500_000, "{}", all[0]);

    let page = api.get("/v1/protection?limit=2").await.json();
    let rest = format!("/v1/protection?after={}", page["next"].as_str().unwrap());
    assert_eq!(api.get(&rest).await.json()["suspects"], json!([all[2]]));

    let metrics = api.get("/metrics").await;
    let page = String::from_utf8(metrics.body).unwrap();
    for line in ["roost_suspect_sessions 3.0", "roost_sessions_expired_silent 6.0"] {
        assert!(page.lines().any(|shown| shown == line), "{line} is not in\n{page}");
    }

    for (body, error) in [
        (json!({"reason": "r"}), (400, "bad_arguments")),
        (json!({"all": true, "service": WEB, "reason": "r"}), (400, "bad_arguments")),
        (json!({"all": true, "reason": " "}), (400, "bad_arguments")),
        (json!({"session": "x", "reason": "r"}), (400, "bad_arguments")),
        (json!({"session": "0x0100000000000099", "reason": "r"}), (404, "no_node")),
    ] {
        let (status, code) = error;
        assert_eq!(confirm(&api, body).await.error(), (status, code.to_owned()));
    }

    let first = all[0]["session"].as_str().unwrap();
    let confirmed = confirm(&api, json!({"session": first, "reason": "it burns"})).await.json();
    assert_eq!((&confirmed["ended"], &confirmed["more"]), (&json!([first]), &json!(false)));
    let audit = api.get("/v1/audit").await.json();
    let line = audit["lines"].as_array().unwrap().last().unwrap();
    assert_eq!(line["path"], format!("/roost/suspects/{first}"), "{line}");
    assert_eq!((&line["reason"], &line["set_by"]), (&json!("it burns"), &json!("ip:127.0.0.1")));

    let other = confirm(&api, json!({"service": "/services/other", "reason": "r"})).await.json();
    assert_eq!(other["ended"], json!([]));

    // Confirming needs permission to delete the registrations.
    let acl = json!({"acl": [{"perms": "cr", "scheme": "world", "id": "anyone"}]}).to_string();
    assert_eq!(api.send(&format!("PUT /v1/acl{WEB}"), &[], acl).await.status, 200);
    let denied = confirm(&api, json!({"service": WEB, "reason": "r"})).await;
    assert_eq!(denied.error(), (403, "no_auth".to_owned()));
    assert_eq!(api.node.local().suspect_count(), 2);

    let superuser = [("authorization", "Basic c3VwZXI6dGVzdA==")];
    let all = json!({"all": true, "reason": "the hall is closed"}).to_string();
    let confirmed = api.send("POST /v1/protection/confirm", &superuser, all).await.json();
    assert_eq!(confirmed["ended"].as_array().unwrap().len(), 2);
    assert_eq!(api.node.local().session_count(), 0);
}

#[tokio::test]
async fn confirmation_spares_a_session_that_resumed_heartbeats() {
    let api = with_unresponsive_providers(9).await;
    wait_for_suspects(&api, 3).await;
    let shown = api.get("/v1/protection").await.json();
    let resumed = shown["suspects"][0]["session"].as_str().unwrap().to_owned();
    let session = resumed.parse().unwrap();
    assert_eq!(api.node.sessions().renew(session).await, Ok(true));

    // Unless the leader has just checked, the session is still recorded as suspect.
    let confirmed =
        confirm(&api, json!({"all": true, "reason": "the hall is closed"})).await.json();
    assert_eq!(confirmed["ended"].as_array().unwrap().len(), 2, "{confirmed}");
    assert!(api.node.local().session(session).is_some());
}

#[tokio::test]
async fn protection_can_only_be_turned_off_temporarily() {
    let api = with_unresponsive_providers(3).await;
    let off = json!({"reason": "we move", "pattern": "/services/**", "mode": "off"});
    let put = "PUT /v1/policies/removal/move";
    let rejected = api.send(put, &[], off.to_string()).await;
    assert_eq!(rejected.error(), (400, "bad_arguments".to_owned()));
    assert!(rejected.json()["message"].as_str().unwrap().starts_with("ttl_s"));

    // Writing the policy's znode directly also requires a TTL.
    api.post("/v1/znodes/roost/policies/removal?parents=true", "").await;
    let mut raw = off.clone();
    (raw["set_by"], raw["expires_at_ms"]) = (json!("a"), json!(1));
    let znode = "/v1/znodes/roost/policies/removal/move";
    assert_eq!(api.post(znode, raw.to_string()).await.error().0, 400);
    let ttl = format!("{znode}?mode=ttl&ttl_ms=60000");
    assert_eq!(api.post(&ttl, raw.to_string()).await.status, 201);
    let deleted = api.send(&format!("DELETE {znode}"), &[], "").await;
    assert_eq!(deleted.status, 200);

    let mut temporary = off;
    temporary["ttl_s"] = json!(600);
    assert_eq!(api.send(put, &[], temporary.to_string()).await.status, 200);
    let all_expired = || {
        assert_eq!(api.node.local().suspect_count(), 0);
        api.node.local().session_count() == 0
    };
    advance_until(&api.node, "all have expired", all_expired).await;
}

#[tokio::test]
async fn clients_cannot_write_protection_records() {
    let api = with_unresponsive_providers(3).await;
    wait_for_suspects(&api, 1).await;
    assert_eq!(api.post("/v1/znodes/roost/losses?parents=true", "").await.status, 409);
    for forged in ["/roost/suspects/0x0100000000000007", "/roost/losses/x", "/roost/losses/x/1"] {
        let response = api.post(&format!("/v1/znodes{forged}?parents=true"), "{}").await;
        assert_eq!(response.error(), (400, "bad_arguments".to_owned()), "{forged}");
    }

    let shown = api.get("/v1/protection").await.json();
    let session = shown["suspects"][0]["session"].as_str().unwrap();
    let record = format!("/v1/znodes/roost/suspects/{session}");
    assert_eq!(api.send(&format!("PUT {record}"), &[], "{}").await.error().0, 400);
}

#[tokio::test]
async fn a_dry_run_shows_the_protection_state_of_services() {
    let api = with_unresponsive_providers(10).await;
    let policy = json!({"reason": "r", "pattern": "/services/*/providers", "max_ratio": 0.5});
    let test = json!({"kind": "removal", "name": "half", "policy": policy});
    let tested = api.post("/v1/policies/test", test.to_string()).await.json();
    let expected = json!([{
        "service": WEB, "policy": "half", "mode": "enforce", "present": 10, "lost": 0, "budget": 5,
    }]);
    assert_eq!(tested["services"], expected);

    let built_in = api.get("/v1/policies/removal/default-services").await.json();
    assert_eq!(
        (&built_in["built_in"], &built_in["policy"]["pattern"]),
        (&json!(true), &json!("/services/*/providers"))
    );
    let kept = api.send("DELETE /v1/policies/removal/default-services", &[], "").await;
    assert_eq!(kept.error(), (409, "refused".to_owned()));
}

#[tokio::test]
async fn a_restarted_provider_replaces_only_its_own_unresponsive_registration() {
    let api = with_unresponsive_providers(9).await;
    wait_for_suspects(&api, 3).await;
    let shown = api.get("/v1/services/web").await.json();
    let silent = &shown["providers"][0];
    let registration = |port: &Value| json!({"id": silent["id"], "host": "10.0.0.5", "port": port});
    let (_, token) = api.open_session().await;

    let rejected = api.register(&token, "web", registration(&json!(9_999))).await;
    assert_eq!(rejected.error(), (409, "node_exists".to_owned()), "it is a different process");
    assert_eq!(rejected.json()["retry_after_ms"], 1_000);

    let again = api.register(&token, "web", registration(&silent["port"])).await;
    assert_eq!(again.status, 201, "{}", again.json());
    let shown = api.get("/v1/services/web").await.json();
    assert_eq!(shown["providers"].as_array().unwrap().len(), 3);
    assert_eq!(shown["providers"][0]["incarnation"], again.json()["incarnation"]);

    let (_, other) = api.open_session().await;
    let rejected = api.register(&other, "web", registration(&silent["port"])).await;
    assert_eq!(rejected.error(), (409, "node_exists".to_owned()), "it is still sending heartbeats");
    assert!(rejected.json()["message"].as_str().unwrap().contains("takes_over"));
}

#[tokio::test]
async fn a_delta_distinguishes_expired_from_deregistered_instances() {
    let api = with_unresponsive_providers(1).await;
    let (_, token) = api.open_session().await;
    api.register(&token, "web", json!({"id": "p2", "host": "10.0.0.5", "port": 2})).await;
    let since = api.node.local().zxid();
    let leave = "DELETE /v1/services/web/providers/p2";
    assert_eq!(api.send(leave, &[("roost-session", &token)], "").await.status, 200);

    let is_gone = || api.node.local().get(&format!("{WEB}/p1")).is_none();
    advance_until(&api.node, "the instance without heartbeats has expired", is_gone).await;
    let delta = api.get(&format!("/v1/services/web?since={since}")).await.json();
    let paths = ["p1", "p2"].map(|id| format!("{WEB}/{id}"));
    assert_eq!((&delta["remove"], &delta["silent"]), (&json!(paths), &json!(paths[..1])));
}
