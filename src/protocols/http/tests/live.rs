use std::time::Duration;

use futures::StreamExt;
use serde_json::{Value, json};

use roost_core::types::{Op, SessionId, ZnodePath, Zxid};

use super::{TestApi, advance_time, advance_until, next_event};

/// The open response of a live registration.
struct LiveStream {
    stream: axum::body::BodyDataStream,
    buffer: String,
}

impl LiveStream {
    async fn open(api: &TestApi, uri: &str, headers: &[(&str, &str)], body: &str) -> LiveStream {
        let response = api.send_streaming(&format!("POST {uri}"), headers, body.to_owned()).await;
        assert_eq!(response.status(), 200);
        LiveStream { stream: response.into_body().into_data_stream(), buffer: String::new() }
    }

    async fn next(&mut self) -> (String, Value) {
        let (kind, _, data) = next_event(&mut self.stream, &mut self.buffer).await;
        (kind, data)
    }

    async fn expect_registered(&mut self) -> Value {
        let (kind, data) = self.next().await;
        assert_eq!(kind, "registered", "{data}");
        data
    }
}

fn session_id(registered: &Value) -> SessionId {
    registered["session"].as_str().unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_registration_lasts_while_the_request_is_open_plus_the_timeout() {
    let api = TestApi::new().await;
    let mut live =
        LiveStream::open(&api, "/v1/services/web/live?timeout_ms=15000", &[], "port=9001").await;
    let registered = live.expect_registered().await;
    assert_eq!(
        (&registered["id"], &registered["timeout_ms"]),
        (&json!("127.0.0.1:9001"), &json!(15_000))
    );
    let provider = api.get("/v1/services/web").await.json()["providers"][0].clone();
    assert_eq!((&provider["host"], &provider["port"]), (&json!("127.0.0.1"), &json!(9001)));

    tokio::time::pause();
    for _ in 0..12 {
        // Heartbeats are a quarter of the timeout apart.
        assert_eq!(live.next().await.0, "alive");
    }
    tokio::time::resume();
    let session = session_id(&registered);
    assert!(api.node.local().session(session).is_some());

    drop(live);
    advance_time(Duration::from_millis(3_000)).await;
    assert!(
        api.node.local().session(session).is_some(),
        "the session survives a broken connection"
    );
    advance_until(&api.node, "the session has expired", || {
        api.node.local().session(session).is_none()
    })
    .await;
}

#[tokio::test]
async fn the_response_ends_with_the_registration_if_the_client_sends_the_heartbeats() {
    let api = TestApi::new().await;
    let uri = "/v1/services/web/live?timeout_ms=60000";
    let request = format!("POST {uri}");
    let headers = [("roost-heartbeats", "client")];

    let response = api.send_streaming(&request, &headers, "port=9001".to_owned()).await;
    assert_eq!(response.headers()["roost-heartbeats"], "client");
    let stream = response.into_body().into_data_stream();
    let mut first = LiveStream { stream, buffer: String::new() };
    let registered = first.expect_registered().await;
    assert!(first.stream.next().await.is_none());

    // The next run of the provider still waits for the first one.
    let mut second = LiveStream::open(&api, uri, &headers, "port=9001").await;
    assert_eq!(second.next().await.0, "waiting");
    let close = format!("DELETE /v1/sessions/{}", session_id(&registered));
    let token = [("roost-session", registered["token"].as_str().unwrap())];
    assert_eq!(api.send(&close, &token, "").await.json()["removed"], 1);
    second.expect_registered().await;
    assert!(second.stream.next().await.is_none());

    let misspelt = api.send(&request, &[("roost-heartbeats", "me")], "port=9002").await;
    assert_eq!(misspelt.error(), (400, "bad_arguments".to_owned()));
}

#[tokio::test]
async fn a_request_with_the_token_resumes_without_a_write() {
    let api = TestApi::new().await;
    let uri = "/v1/ns/red/services/web/live";
    let body = r#"{"port": "9001", "host": "h", "metadata": {"a": "b"}}"#;
    let first = LiveStream::open(&api, uri, &[], body).await.expect_registered().await;
    let token = first["token"].as_str().unwrap();
    let auth = [("roost-session", token)];

    let before = api.node.local().zxid();
    let mut again = LiveStream::open(&api, uri, &auth, body).await;
    assert_eq!(again.expect_registered().await["incarnation"], first["incarnation"]);
    assert_eq!(api.node.local().zxid(), before);

    // If the fields differ, the registration is updated.
    let other = LiveStream::open(&api, uri, &auth, "port=9001&host=h&weight=7")
        .await
        .expect_registered()
        .await;
    assert_eq!(other["incarnation"], first["incarnation"]);
    let shown = api.get("/v1/ns/red/services/web").await.json();
    assert_eq!(
        (&shown["providers"][0]["weight"], &shown["providers"][1]),
        (&json!(7), &Value::Null)
    );

    let close = format!("DELETE /v1/sessions/{}", first["session"].as_str().unwrap());
    assert_eq!(api.send(&close, &auth, "").await.json()["removed"], 1);
    let (kind, data) = again.next().await;
    assert_eq!((kind.as_str(), &data["code"]), ("ended", &json!("deregistered")));
    let late = api.send(&format!("POST {uri}"), &auth, body).await;
    assert_eq!(late.error(), (410, "session_expired".to_owned()));
}

#[tokio::test]
async fn a_request_with_the_same_key_resumes_without_a_write() {
    let api = TestApi::new().await;
    let uri = "/v1/services/web/live?timeout_ms=15000";
    let body = "port=9001";
    let keyed = [("idempotency-key", "a random text")];
    let first = LiveStream::open(&api, uri, &keyed, body).await.expect_registered().await;

    let before = api.node.local().zxid();
    let again = LiveStream::open(&api, uri, &keyed, body).await.expect_registered().await;
    assert_eq!((&again["token"], &again["incarnation"]), (&first["token"], &first["incarnation"]));
    assert_eq!(api.node.local().zxid(), before);

    let changed =
        LiveStream::open(&api, uri, &keyed, "port=9001&weight=7").await.expect_registered().await;
    assert_eq!(changed["incarnation"], first["incarnation"]);
    assert_eq!(api.get("/v1/services/web").await.json()["providers"][0]["weight"], 7);

    let first = session_id(&first);
    advance_until(&api.node, "the session has expired", || {
        api.node.local().session(first).is_none()
    })
    .await;
    let fresh = LiveStream::open(&api, uri, &keyed, body).await.expect_registered().await;
    assert_ne!(session_id(&fresh), first, "the client was too late, so it registers again");
}

#[tokio::test]
async fn a_request_waits_until_the_previous_runs_session_expires() {
    let api = TestApi::new().await;
    let uri = "/v1/services/web/live?timeout_ms=15000";
    let mut dead = LiveStream::open(&api, uri, &[], "port=9001").await;
    let before = session_id(&dead.expect_registered().await);

    let mut live = LiveStream::open(&api, uri, &[], "port=9001").await;
    let (kind, data) = live.next().await;
    assert_eq!((kind.as_str(), &data["code"]), ("waiting", &json!("node_exists")));
    assert_eq!(data["id"], "127.0.0.1:9001");
    assert!(data["message"].as_str().unwrap().contains(&before.to_string()), "{data}");

    drop(dead);
    advance_until(&api.node, "the session has expired", || {
        api.node.local().session(before).is_none()
    })
    .await;
    assert_ne!(session_id(&live.expect_registered().await), before);

    // A new registration immediately replaces one that removal protection is holding.
    let api = super::protection::with_unresponsive_providers(9).await;
    super::protection::wait_for_suspects(&api, 3).await;
    let held = api.get("/v1/services/web").await.json()["providers"][0].clone();
    let id = held["id"].as_str().unwrap();
    let port = &held["port"];
    let again = format!("id={id}&host=10.0.0.5&port={port}");
    LiveStream::open(&api, "/v1/services/web/live", &[], &again).await.expect_registered().await;
}

#[tokio::test]
async fn clients_behind_a_proxy_are_registered_at_their_own_addresses() {
    let api = TestApi::new().await;
    for host in ["127.0.0.5", "127.0.0.6"] {
        let headers = [("roost-local-address", host), ("via", "1.1 balancer")];
        let mut live = LiveStream::open(&api, "/v1/services/web/live", &headers, "port=1").await;
        assert_eq!(live.expect_registered().await["host"], host);
    }
}

#[tokio::test]
async fn the_doctor_names_live_processes_that_register_the_same_address() {
    let api = TestApi::new().await;
    let uri = "/v1/services/web/live";
    let mut first = LiveStream::open(&api, uri, &[], "port=9001").await;
    let owner = session_id(&first.expect_registered().await);
    let headers = [("roost-local-address", "127.0.0.6")];
    let mut second = LiveStream::open(&api, uri, &headers, "port=9001").await;

    let checkup = api.get("/v1/cluster/checkup").await.json().to_string();
    assert!(!checkup.contains("address_conflict"), "it may be a mere restart: {checkup}");

    tokio::time::pause();
    for _ in 0..12 {
        assert_eq!(first.next().await.0, "alive");
        assert_eq!(second.next().await.0, "waiting");
    }
    tokio::time::resume();

    let checkup = api.get("/v1/cluster/checkup").await.json().to_string();
    let expected = format!("127.0.0.1:9001 (held by session {owner}; a process at 127.0.0.6 ");
    assert!(checkup.contains(&expected), "{checkup}");
    assert!(!checkup.contains("refused_clients"), "{checkup}");
}

#[tokio::test]
async fn a_request_stops_waiting_once_the_previous_run_is_marked_dead() {
    let api = TestApi::new().await;
    let uri = "/v1/services/web/live?timeout_ms=60000";
    let mut dead = LiveStream::open(&api, uri, &[], "port=9001").await;
    let registered = dead.expect_registered().await;
    let mut live = LiveStream::open(&api, uri, &[], "port=9001").await;
    assert_eq!(live.next().await.0, "waiting");

    let node = &api.node;
    let owner = node.local().session(session_id(&registered)).unwrap().owner();
    let path = ZnodePath::parse(registered["path"].as_str().unwrap()).unwrap();
    let instances = vec![(path, Zxid(registered["incarnation"].as_u64().unwrap()), owner)];

    // The new process listens on the port before it registers, so probes report it as dead and then
    // as alive again.
    for dead in [true, false] {
        let instances = instances.clone();
        let term = node.leadership().term;
        node.submit_ok(SessionId::NONE, Op::SetDead { instances, dead, term }).await;
    }
    assert_ne!(session_id(&live.expect_registered().await), session_id(&registered));
    assert!(node.local().session(session_id(&registered)).is_some());
}

#[tokio::test]
async fn a_request_registers_again_if_its_session_has_expired() {
    let api = TestApi::new().await;
    for (service, headers) in [("web", &[][..]), ("api", &[("idempotency-key", "k")][..])] {
        let uri = format!("/v1/services/{service}/live?timeout_ms=15000");
        let mut live = LiveStream::open(&api, &uri, headers, "port=9001").await;
        let first = session_id(&live.expect_registered().await);

        // If the client does not read, no heartbeats are sent, and its session is not renewed.
        advance_until(&api.node, "the session has expired", || {
            api.node.local().session(first).is_none()
        })
        .await;
        assert_ne!(session_id(&live.expect_registered().await), first);

        let path = format!("/v1/services/{service}/providers/127.0.0.1:9001?force=true");
        assert_eq!(api.send(&format!("DELETE {path}"), &[], "").await.status, 200);
        assert_eq!(live.next().await.0, "ended");
    }
}

#[tokio::test]
async fn a_drain_survives_the_client_resuming_its_registration() {
    let api = TestApi::new().await;
    let mut live = LiveStream::open(&api, "/v1/services/web/live", &[], "port=1&host=h&id=i").await;
    let registered = live.expect_registered().await;
    let drain = "/v1/services/web/providers/i/drain";
    let drained = api.post(drain, r#"{"deadline_ms":60000,"wait":"none"}"#).await.json();
    assert_eq!(
        (&drained["notified"], &drained["lagging"]),
        (&json!(0), &json!(0)),
        "it has no subscribers"
    );

    let before = api.node.local().zxid();
    let auth = [("roost-session", registered["token"].as_str().unwrap())];
    LiveStream::open(&api, "/v1/services/web/live", &auth, "port=1&host=h&id=i")
        .await
        .expect_registered()
        .await;
    assert_eq!(api.node.local().zxid(), before);
    let shown = api.get("/v1/services/web").await.json();
    assert_eq!(shown["providers"][0]["status"], "draining");
}

#[tokio::test]
async fn the_end_of_a_registration_has_a_reason() {
    let api = TestApi::new().await;
    let delete = "DELETE /v1/services/web/providers/i?force=true";
    let mut live = LiveStream::open(&api, "/v1/services/web/live", &[], "port=1&id=i").await;
    let registered = live.expect_registered().await;
    assert_eq!(api.send(delete, &[], "").await.status, 200);
    let (kind, data) = live.next().await;
    assert_eq!((kind.as_str(), &data["code"]), ("ended", &json!("deregistered")));

    let mut live = LiveStream::open(&api, "/v1/services/web/live", &[], "port=1&id=i").await;
    let token = live.expect_registered().await["token"].as_str().unwrap().to_owned();
    let takeover = format!("port=1&id=i&takes_over={token}");
    let mut successor = LiveStream::open(&api, "/v1/services/web/live", &[], &takeover).await;
    assert_ne!(session_id(&successor.expect_registered().await), session_id(&registered));
    let (kind, data) = live.next().await;
    assert_eq!((kind.as_str(), &data["code"]), ("ended", &json!("replaced")));

    api.stop.cancel();
    let (kind, data) = successor.next().await;
    assert_eq!((kind.as_str(), &data["code"]), ("problem", &json!("stopping")));
}

#[tokio::test]
async fn a_denied_client_learns_nothing_about_existing_registrations() {
    let api = TestApi::new().await;
    let mut live = LiveStream::open(&api, "/v1/services/web/live", &[], "port=1").await;
    live.expect_registered().await;
    let acl = r#"{"acl":[{"perms":"r","scheme":"world","id":"anyone"}]}"#;
    assert_eq!(api.send("PUT /v1/acl/services/web/providers", &[], acl).await.status, 200);

    let rejected = api.post("/v1/services/web/live", "port=1").await;
    assert_eq!(rejected.error(), (403, "no_auth".to_owned()));
    let (_, token) = api.open_session().await;
    let rejected = api.register(&token, "web", json!({"host": "127.0.0.1", "port": 1})).await;
    assert_eq!(rejected.error(), (403, "no_auth".to_owned()));
}

#[tokio::test]
async fn a_rejected_request_leaves_no_session_behind() {
    let api = TestApi::new().await;
    let mut live = LiveStream::open(&api, "/v1/services/web/live", &[], "port=1").await;
    live.expect_registered().await;
    let session_count = || api.node.local().sessions_after(SessionId::NONE).count();
    assert_eq!(session_count(), 1);

    for (query, body, expected) in [
        ("", "port=1&id=127.0.0.1:1&host=other", (409, "node_exists")),
        ("", "", (400, "bad_request")),
        ("", "port=0", (400, "bad_arguments")),
        ("", "port=http", (400, "bad_arguments")),
        ("?port=2", "prot=3", (400, "bad_request")),
    ] {
        let response = api.post(&format!("/v1/services/web/live{query}"), body).await;
        let (status, code) = response.error();
        assert_eq!((status, code.as_str()), expected, "{body}");
        assert_eq!(session_count(), 1, "{body}");
    }

    let full = TestApi::with_node(roost_cluster::node::Node::with_session_limit(0).await);
    let rejected = full.post("/v1/services/web/live", "port=1").await;
    assert_eq!(rejected.error(), (429, "quota_exceeded".to_owned()));
}
