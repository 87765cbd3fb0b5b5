use std::time::Duration;

use serde_json::json;

use roost_cluster::node::Node;
use roost_net::testing::PollDeadline;

use super::{TestApi, advance_time};

#[tokio::test]
async fn only_requests_with_a_valid_token_keep_a_session_alive() {
    let api = TestApi::new().await;
    let ((mine, token), (other, _)) = (api.open_session().await, api.open_session().await);
    let exists = |id: &str| api.node.local().session(id.parse().unwrap()).is_some();
    let forged = format!("{other}.{}", "0".repeat(32));

    for _ in 0..2 {
        advance_time(Duration::from_secs(3)).await;
        let auth = [("roost-session", token.as_str())];
        assert_eq!(api.send("GET /v1/znodes/", &auth, "").await.status, 200);

        let auth = [("roost-session", forged.as_str())];
        let rejected_status = api.send("GET /v1/znodes/", &auth, "").await.status;
        assert!(rejected_status == 401 || rejected_status == 410, "{rejected_status}");
    }

    let deadline = PollDeadline::start();
    while exists(&other) {
        deadline.check();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(exists(&mine));

    advance_time(Duration::from_secs(6)).await;
    let deadline = PollDeadline::start();
    while exists(&mine) {
        deadline.check();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn at_the_session_limit_new_sessions_are_rejected_until_one_closes() {
    let api = TestApi::with_node(Node::with_session_limit(1).await);
    let (id, token) = api.open_session().await;
    let open = async || api.post("/v1/sessions", r#"{"timeout_ms":5000}"#).await;
    assert_eq!(open().await.error(), (429, "quota_exceeded".to_owned()));

    let auth = [("roost-session", token.as_str())];
    assert_eq!(api.send(&format!("DELETE /v1/sessions/{id}"), &auth, "").await.status, 200);
    assert_eq!(open().await.status, 201);
}

/// Creates a session that owns an instance and a lock, and returns its ID.
async fn create_session_with_lock(api: &TestApi) -> String {
    let (session, token) = api.open_session().await;
    let instance = json!({"id": "a", "host": "10.0.0.5", "port": 80});
    assert_eq!(api.register(&token, "web", instance).await.status, 201);

    let lock = "POST /v1/znodes/locks/a?mode=ephemeral&parents=true";
    assert_eq!(api.send(lock, &[("roost-session", &token)], "").await.status, 201);
    session
}

#[tokio::test]
async fn closing_a_session_requires_permission_to_delete_all_its_znodes() {
    let api = TestApi::new().await;
    let session = create_session_with_lock(&api).await;
    let body = json!({ "session": session }).to_string();
    let dry_run = json!({ "session": session, "dry_run": true }).to_string();
    let assert_rejected = async |headers: &[(&str, &str)]| {
        for body in [&body, &dry_run] {
            let response = api.send("POST /v1/deregister", headers, body.clone()).await;
            assert_eq!(response.error(), (403, "no_auth".to_owned()), "{}", response.text());
        }
        assert_eq!(api.node.local().ephemeral_count(), 2, "nothing was removed");
    };

    // The ACL of `/locks` does not allow deleting the lock.
    let acl = |perms: &str| {
        json!({"acl": [{"perms": perms, "scheme": "world", "id": "anyone"}]}).to_string()
    };
    assert_eq!(api.send("PUT /v1/acl/locks", &[], acl("cra")).await.status, 200);
    assert_rejected(&[]).await;
    assert_eq!(api.send("PUT /v1/acl/locks", &[], acl("cdrwa")).await.status, 200);

    // The grants of `ops` do not cover the lock, while those of `all` do.
    let mut credentials = Vec::new();
    for (user, may, patterns) in [
        ("ops", "operate", &["/", "/services/**"][..]),
        ("all", "operate", &["/", "/services/**", "/locks/**"]),
        ("admin", "administer", &["/**"]),
    ] {
        api.send(&format!("PUT /v1/access/users/{user}"), &[], "{}").await;
        for (index, pattern) in patterns.iter().enumerate() {
            let grant = json!({"may": may, "pattern": pattern, "to": [format!("user:{user}")]});
            let uri = format!("PUT /v1/access/grants/{user}{index}");
            assert_eq!(api.send(&uri, &[], grant.to_string()).await.status, 200);
        }

        let token = api.post("/v1/access/tokens", json!({ "user": user }).to_string()).await;
        credentials.push(format!("Bearer {}", token.json()["token"].as_str().unwrap()));
    }
    let [ops, all, admin] = [0, 1, 2].map(|i| [("authorization", credentials[i].as_str())]);

    let required = r#"{"required":true}"#;
    assert_eq!(api.send("PUT /v1/access/logins", &admin, required).await.status, 200);

    assert_rejected(&ops).await;
    let closed = api.send("POST /v1/deregister", &all, body.clone()).await;
    assert_eq!((closed.status, &closed.json()["session_closed"]), (200, &json!(true)));
    assert_eq!(api.node.local().session_count(), 0);
}
