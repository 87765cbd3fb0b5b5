//! Writes with `If-None-Match: *`.

use serde_json::json;

use super::TestApi;

const CREATE_ONLY: (&str, &str) = ("if-none-match", "*");

#[tokio::test]
async fn a_create_only_write_succeeds_once_and_then_changes_nothing() {
    let api = TestApi::new().await;
    let (_, token) = api.open_long_session().await;
    let headers = [CREATE_ONLY, ("roost-session", token.as_str())];

    // Each body is sent with 1, and then with 2 in place of the `#`.
    for (request, body) in [
        ("PUT /v1/key?store=consul&key=a", "#"),
        ("PUT /v1/key?store=etcd&key=a", "#"),
        ("PUT /v1/key?store=nacos&key=group/a", "#"),
        ("PUT /v1/key?store=nacos&key=group/b&format=json", "#"),
        ("PUT /v1/access/users/ann", r#"{"groups":["g#"]}"#),
        ("PUT /v1/access/grants/g", r#"{"may":"read","pattern":"/#","to":["user:ann"]}"#),
        ("POST /v1/access/blocks", r#"{"client":"192.0.2.1","ttl_s":#00,"reason":"test"}"#),
        ("POST /v1/register", r#"{"providers":[{"service":"web","id":"a","host":"h","port":#}]}"#),
        ("POST /v1/ns/test/services/web/providers", r#"{"id":"a","host":"h","port":#}"#),
    ] {
        let first = api.send(request, &headers, body.replace('#', "1")).await;
        assert!(matches!(first.status, 200 | 201), "{request}: {}", first.json());

        let before = last_modified(&api);
        let second = api.send(request, &headers, body.replace('#', "2")).await;
        assert_eq!(second.error(), (412, "bad_version".to_owned()), "{request}");
        assert_eq!(last_modified(&api), before, "{request}");
    }
}

#[tokio::test]
async fn a_write_that_cannot_only_create_is_rejected() {
    let api = TestApi::new().await;
    let creation = r#"{"ops":[{"op":"create","path":"/a"}]}"#;
    assert_eq!(api.send("POST /v1/multi", &[CREATE_ONLY], creation).await.status, 200);
    assert_eq!(api.send("POST /v1/znodes/b", &[CREATE_ONLY], "").await.status, 201);
    assert_eq!(api.send("PUT /v1/key?store=etcd&key=k", &[], "1").await.status, 200);

    let before = api.node.local().zxid();
    for (request, body, status) in [
        ("DELETE /v1/znodes/a", "", 412),
        ("DELETE /v1/key?store=etcd&key=k", "", 412),
        ("DELETE /v1/keys?store=etcd&prefix=k", "", 412),
        ("POST /v1/multi", r#"{"ops":[{"op":"set","path":"/a","data":"x"}]}"#, 412),
        ("POST /v1/multi", r#"{"ops":[{"op":"delete","path":"/a"}]}"#, 412),
        ("PUT /v1/key?store=etcd&key=k&revision=3", "2", 400),
        ("PUT /v1/mode", r#"{"mode":"strict","reason":"test"}"#, 412),
        ("POST /v1/purge?path=/a", "", 400),
    ] {
        let response = api.send_streaming(request, &[CREATE_ONLY], body).await;
        assert_eq!(response.status(), status, "{request} {body}");
    }
    assert_eq!(api.node.local().zxid(), before);
}

#[tokio::test]
async fn a_command_or_a_dry_run_succeeds_but_no_instance_is_changed() {
    let api = TestApi::new().await;
    let (_, token) = api.open_long_session().await;
    let headers = [CREATE_ONLY, ("roost-session", token.as_str())];
    let instance = r#"{"id":"a","host":"h","port":1}"#;
    assert_eq!(api.send("POST /v1/services/web/providers", &headers, instance).await.status, 201);

    let before = last_modified(&api);
    let path = "/services/web/providers/a";
    for (request, mut body, status) in [
        ("POST /commands/stat_reset", json!({}), 200),
        ("PUT /v1/mode", json!({"mode": "strict", "dry_run": true}), 200),
        ("POST /v1/prune", json!({"dry_run": true}), 200),
        ("POST /v1/drains", json!({"instances": [path], "dry_run": true}), 200),
        ("POST /v1/drains", json!({"instances": [path]}), 412),
        ("POST /v1/drain", json!({"instance": path}), 412),
        ("POST /v1/services/web/providers/a/drain", json!({}), 412),
        ("POST /v1/deregister", json!({"instance": path, "dry_run": true}), 200),
        ("POST /v1/deregister", json!({"instance": path}), 412),
    ] {
        body["reason"] = json!("test");
        let response = api.send(request, &headers, body.to_string()).await;
        assert_eq!(response.status, status, "{request} {body}: {}", response.json());
    }
    assert_eq!(last_modified(&api), before);
    assert!(api.node.local().get(path).is_some());
}

#[tokio::test]
async fn a_deletion_can_be_undone_with_the_header() {
    let api = TestApi::new().await;
    assert_eq!(api.send("POST /v1/znodes/a", &[], "1").await.status, 201);
    let deleted = api.send("DELETE /v1/znodes/a", &[], "").await.json();

    let undo = json!({"deletion": deleted["zxid"], "reason": "test"}).to_string();
    let response = api.send("POST /v1/undo", &[CREATE_ONLY], undo).await;
    assert_eq!(response.json()["restored"], json!(["/a"]), "{}", response.json());
}

#[tokio::test]
async fn a_live_registration_can_be_create_only() {
    let api = TestApi::new().await;
    for status in [200, 412] {
        let request = "POST /v1/services/web/live?host=10.0.0.1&port=80";
        assert_eq!(api.send_streaming(request, &[CREATE_ONLY], "").await.status(), status);
    }
}

#[tokio::test]
async fn a_key_ignores_specific_tags() {
    let api = TestApi::new().await;
    let headers = [("if-none-match", "\"3\"")];
    assert_eq!(api.send("PUT /v1/key?store=etcd&key=k", &headers, "1").await.status, 200);
}

#[tokio::test]
async fn a_heartbeat_ignores_the_header() {
    let api = TestApi::new().await;
    let (session, token) = api.open_long_session().await;

    let headers = [CREATE_ONLY, ("roost-session", token.as_str())];
    assert_eq!(api.send(&format!("PUT /v1/sessions/{session}"), &headers, "").await.status, 200);
}

/// Returns the zxid of the last change to the data of any znode.
fn last_modified(api: &TestApi) -> Option<u64> {
    api.node.local().descendants("/").map(|(_, znode)| znode.stat().mzxid.0).max()
}
