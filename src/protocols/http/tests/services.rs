use serde_json::json;

use roost_core::types::{CreateMode, Data, Op, SessionId, ZnodePath};

use super::TestApi;

#[tokio::test]
async fn a_restarted_provider_takes_over_its_registration_with_its_previous_session_token() {
    let api = TestApi::new().await;
    let ((old, old_token), (new, new_token)) = (api.open_session().await, api.open_session().await);
    let (_, stranger) = api.open_session().await;

    let uri = "POST /v1/services/web/providers";
    let register = async |token: &str, takes_over: Option<&str>| {
        let body = json!({"id": "i", "host": "h", "port": 1, "takes_over": takes_over});
        api.send(uri, &[("roost-session", token)], body.to_string()).await
    };
    let owner =
        async || api.get("/v1/services/web").await.json()["providers"][0]["session"].clone();

    assert_eq!(register(&old_token, None).await.status, 201);

    // A takeover needs the valid token of the session that owns the registration.
    let forged = format!("{old}.{}", "0".repeat(32));
    for (token, expected_error) in [
        (None, (409, "node_exists")),
        (Some(forged.as_str()), (401, "auth_failed")),
        (Some(stranger.as_str()), (409, "node_exists")),
    ] {
        let (status, code) = register(&new_token, token).await.error();
        assert_eq!((status, code.as_str()), expected_error);
        assert_eq!(owner().await, old, "nothing has changed");
    }

    let before = api.node.local().zxid();
    assert_eq!(register(&new_token, Some(&old_token)).await.status, 201);
    assert_eq!(owner().await, new);
    assert_eq!(api.node.local().zxid().0, before.0 + 1, "the replacement is atomic");
    assert_eq!(
        register(&new_token, Some(&old_token)).await.status,
        200,
        "it now has its own registration"
    );

    // The old session no longer owns the registration, so closing it removes nothing.
    let close = format!("DELETE /v1/sessions/{old}");
    assert_eq!(api.send(&close, &[("roost-session", &old_token)], "").await.status, 200);
    assert_eq!(owner().await, new);

    // If the previous session has already been closed, there is nothing to take over and the
    // registration simply succeeds.
    let close = format!("DELETE /v1/sessions/{new}");
    assert_eq!(api.send(&close, &[("roost-session", &new_token)], "").await.status, 200);
    assert_eq!(register(&stranger, Some(&new_token)).await.status, 201);

    // Batch registration works the same way, with a separate token for each provider.
    let (_, last_token) = api.open_session().await;
    let provider = |token: &str| json!({"service": "web", "id": "i", "host": "h", "port": 1, "takes_over": token});
    let send = async |token: &str| {
        let body = json!({"providers": [provider(token)]}).to_string();
        api.send("POST /v1/register", &[("roost-session", last_token.as_str())], body).await
    };
    assert_eq!(send(&new_token).await.error(), (409, "node_exists".to_owned()));
    assert_eq!(send(&stranger).await.json()["providers"][0]["created"], true);
}

#[tokio::test]
async fn a_registration_succeeds_despite_concurrent_writes() {
    let api = TestApi::new().await;
    let (session, token) = api.open_session().await;
    let auth = [("roost-session", token.as_str()), ("idempotency-key", "r")];
    let create = |parent: &str, name: &str, mode| Op::Create {
        parent: ZnodePath::parse(parent).unwrap(),
        name: name.to_owned(),
        data: Some(Data::new(b"{}")),
        acl: Vec::new(),
        mode,
    };

    // Another client creates a missing parent just before the registration is committed.
    api.node
        .submit_before_next_write(SessionId::NONE, create("/", "services", CreateMode::Persistent));
    let uri = "POST /v1/services/web/providers";
    let body = r#"{"id":"i","host":"h","port":1}"#;
    let first = api.send(uri, &auth, body).await;
    assert_eq!(first.status, 201);

    let retry = api.send(uri, &auth, body).await;
    assert_eq!(
        (retry.status, retry.json()),
        (201, first.json()),
        "a retry gets the original response"
    );

    let other_service = r#"{"service":"other","id":"i","host":"h","port":1}"#;
    assert_eq!(
        api.send(uri, &auth[..1], other_service).await.error(),
        (400, "bad_arguments".to_owned())
    );

    // Between planning and commit, another request of the same session deletes the znode that the
    // registration is about to replace.
    let session: SessionId = session.parse().unwrap();
    let path = ZnodePath::parse("/services/web/providers/i").unwrap();
    api.node.submit_before_next_write(session, Op::Delete { path: path.clone(), version: None });
    assert_eq!(api.send(uri, &auth[..1], body).await.status, 201);

    // The same, but the other request modifies the znode.
    api.node.submit_before_next_write(session, Op::SetData { path, data: None, version: None });
    assert_eq!(api.send(uri, &auth[..1], body).await.status, 200);
}

#[tokio::test]
async fn a_registration_that_another_session_took_over_is_not_deregistered() {
    let api = TestApi::new().await;
    let ((mine, token), (theirs, _)) = (api.open_session().await, api.open_session().await);
    let (mine, theirs): (SessionId, SessionId) = (mine.parse().unwrap(), theirs.parse().unwrap());
    let auth = [("roost-session", token.as_str())];
    let path = ZnodePath::parse("/services/web/providers/i").unwrap();
    let body = r#"{"id":"i","host":"h","port":1}"#;
    let batch = r#"{"providers":[{"service":"web","id":"i"}]}"#;

    for (request, request_body) in
        [("DELETE /v1/services/web/providers/i", ""), ("POST /v1/deregister", batch)]
    {
        api.send("POST /v1/services/web/providers", &auth, body).await;

        // While the deregistration is in flight, the session deletes its registration and the other
        // session creates one with the same ID.
        let give_up = Op::Delete { path: path.clone(), version: None };
        api.node.submit_before_next_write(mine, give_up);
        api.node.submit_before_next_write(
            theirs,
            Op::Create {
                parent: path.parent().unwrap(),
                name: "i".to_owned(),
                data: None,
                acl: Vec::new(),
                mode: CreateMode::Ephemeral,
            },
        );

        let response = api.send(request, &auth, request_body).await;
        assert_eq!(response.error(), (403, "no_auth".to_owned()), "{request}");
        let owner = api.node.local().get(path.as_str()).unwrap().ephemeral_owner();
        assert_eq!(owner, Some(theirs));

        let force = "DELETE /v1/services/web/providers/i?force=true";
        assert_eq!(api.send(force, &[], "").await.status, 200);
    }
}

#[tokio::test]
async fn a_registration_that_another_session_took_over_is_not_overwritten() {
    let api = TestApi::new().await;
    let ((mine, token), (theirs, _)) = (api.open_session().await, api.open_session().await);
    let (mine, theirs): (SessionId, SessionId) = (mine.parse().unwrap(), theirs.parse().unwrap());
    let auth = [("roost-session", token.as_str())];
    let path = ZnodePath::parse("/services/web/providers/i").unwrap();
    let single = r#"{"id":"i","host":"h","port":1}"#;
    let batch = r#"{"providers":[{"service":"web","id":"i","host":"h","port":1}]}"#;

    for (request, body) in
        [("POST /v1/services/web/providers", single), ("POST /v1/register", batch)]
    {
        assert_eq!(api.send("POST /v1/services/web/providers", &auth, single).await.status, 201);

        // While the registration is in flight, the session deletes its znode and the other session
        // creates one at the same path. The new znode has the same version as the old one.
        api.node.submit_before_next_write(mine, Op::Delete { path: path.clone(), version: None });
        let parent = path.parent().unwrap();
        let name = "i".to_owned();
        let data = Some(Data::new(b"theirs"));
        let mode = CreateMode::Ephemeral;
        api.node.submit_before_next_write(
            theirs,
            Op::Create { parent, name, data, acl: Vec::new(), mode },
        );

        let response = api.send(request, &auth, body).await;
        assert_eq!(response.error(), (409, "node_exists".to_owned()), "{request}");

        let tree = api.node.local();
        let znode = tree.get(path.as_str()).unwrap();
        assert_eq!(
            (znode.ephemeral_owner(), &znode.data().unwrap()[..]),
            (Some(theirs), &b"theirs"[..])
        );

        let force = "DELETE /v1/services/web/providers/i?force=true";
        assert_eq!(api.send(force, &[], "").await.status, 200);
    }
}
