//! Tests what clients learn from a rejection, and that they learn nothing more.

use serde_json::{Value, json};

use roost_cluster::node::{Node, Purpose};

use super::{TestApi, advance_time, flush_writes};

const SUPERUSER: [(&str, &str); 1] = [("authorization", "Basic c3VwZXI6dGVzdA==")];

/// Sends a write as the superuser, and returns the response body.
async fn write_as_superuser(api: &TestApi, request_line: &str, body: Value) -> Value {
    let response = api.send(request_line, &SUPERUSER, body.to_string()).await;
    assert!([200, 201].contains(&response.status), "{request_line}: {}", response.json());
    response.json()
}

/// Starts a cluster that requires authentication. Anyone may read `/open`, and ann may read the
/// service `web`. Also returns ann's `Authorization` value.
async fn locked_down() -> (TestApi, String) {
    let api = TestApi::new().await;
    for service in ["web", "pay"] {
        let provider = json!({"host": "10.0.0.9", "port": 80});
        let path = format!("POST /v1/znodes/services/{service}/providers/a?parents=true");
        write_as_superuser(&api, &path, provider).await;
    }
    write_as_superuser(&api, "POST /v1/znodes/open", json!("x")).await;

    write_as_superuser(&api, "PUT /v1/access/users/ann", json!({})).await;
    for (name, pattern, to) in [("all", "/open", "anyone"), ("ann", "/services/web/**", "user:ann")]
    {
        let grant = json!({"may": "follow", "pattern": pattern, "to": [to]});
        write_as_superuser(&api, &format!("PUT /v1/access/grants/{name}"), grant).await;
    }

    write_as_superuser(&api, "PUT /v1/access/logins", json!({"required": true})).await;
    let token = write_as_superuser(&api, "POST /v1/access/tokens", json!({"user": "ann"})).await;
    (api, format!("Bearer {}", token["token"].as_str().unwrap()))
}

#[tokio::test]
async fn a_renewal_is_not_delayed_by_password_throttling() {
    let (api, _) = locked_down().await;
    let guess = |number: u32| {
        use base64::Engine;
        let text = base64::prelude::BASE64_STANDARD.encode(format!("ann:guess {number}"));
        format!("Basic {text}")
    };

    // Each failed attempt doubles the delay of the next one.
    for number in 0..4 {
        let wrong = guess(number);
        let response = api.send("GET /v1/znodes/open", &[("authorization", &wrong)], "").await;
        assert_eq!(response.status, 401);
    }

    let opened = write_as_superuser(&api, "POST /v1/sessions", json!({"timeout_ms": 60_000})).await;
    let text = |name: &str| opened[name].as_str().unwrap();
    let renewal = format!("PUT /v1/sessions/{}", text("session"));
    let first_guess = guess(4);
    let second_guess = guess(5);
    let with_session = [("authorization", first_guess.as_str()), ("roost-session", text("token"))];
    let without_session = [("authorization", second_guess.as_str())];

    tokio::select! {
        renewed = api.send(&renewal, &with_session, "") => assert_eq!(renewed.status, 200),
        _ = api.send("GET /v1/znodes/open", &without_session, "") => panic!("the renewal waits longer"),
    }
}

#[tokio::test]
async fn a_dry_run_reveals_nothing_about_unreadable_services() {
    let (api, ann) = locked_down().await;
    let dry_run = async |kind: &str, policy: Value| {
        let mut policy = policy;
        policy["reason"] = json!("r");
        let body = json!({"kind": kind, "policy": policy}).to_string();
        let response = api.send("POST /v1/policies/test", &[("authorization", &ann)], body).await;
        let mut result = response.json();
        result.as_object_mut().unwrap().remove("zxid");
        result
    };

    let override_at = |service: &str, ip: &str| json!({"pattern": format!("/services/{service}/providers/*"), "ip": ip, "weight": 0});
    assert_eq!(
        dry_run("overrides", override_at("pay", "10.0.0.9")).await,
        dry_run("overrides", override_at("pay", "10.0.0.8")).await
    );
    assert_ne!(
        dry_run("overrides", override_at("web", "10.0.0.9")).await,
        dry_run("overrides", override_at("web", "10.0.0.8")).await
    );

    let (session, token) = {
        let opened =
            write_as_superuser(&api, "POST /v1/sessions", json!({"timeout_ms": 60_000})).await;
        let text = |name: &str| opened[name].as_str().unwrap().to_owned();
        (text("session"), text("token"))
    };
    let headers = [SUPERUSER[0], ("roost-session", token.as_str())];
    let register = async |service: &str| {
        let uri = format!("POST /v1/services/{service}/providers");
        let body = json!({"id": "b", "host": "10.0.0.7", "port": 80}).to_string();
        assert_eq!(api.send(&uri, &headers, body).await.status, 201);
    };
    let disconnect = || dry_run("disconnect", json!({"pattern": "/services/**", "grace_ms": 500}));

    register("pay").await;
    assert_eq!(disconnect().await.get("sessions"), None);
    register("web").await;
    assert_eq!(disconnect().await["sessions"][0]["session"], session);
}

#[tokio::test]
async fn guesses_of_the_superusers_password_count_on_an_open_cluster_too() {
    let api = TestApi::new().await;
    let failed_logins = || {
        let gauges = api.node.monitoring().gauges();
        gauges.iter().find(|(name, ..)| *name == "roost_logins_failed").unwrap().1
    };
    let status = async |name_and_password: &str| {
        use base64::Engine;
        let text = base64::prelude::BASE64_STANDARD.encode(name_and_password);
        let authorization = format!("Basic {text}");
        api.send("GET /v1/znodes/", &[("authorization", &authorization)], "").await.status
    };

    // On an open cluster, any name and password are just an identity for ACLs.
    assert_eq!((status("ann:a guess").await, failed_logins()), (200, 0.0));
    assert_eq!((status("super:a guess").await, failed_logins()), (200, 1.0));
    assert_eq!((status("super:test").await, failed_logins()), (200, 1.0));
}

#[tokio::test]
async fn a_long_poll_returns_before_proxies_time_out() {
    let api = TestApi::new().await;
    let zxid = api.get("/v1/version").await.json()["zxid"].clone();
    let uri = format!("/v1/poll?watch=data:/none&since={zxid}&wait_ms=60000");

    let waiting = async {
        flush_writes(&api.node).await;
        advance_time(std::time::Duration::from_secs(55)).await;
        for _ in 0..1_000 {
            flush_writes(&api.node).await;
        }
    };
    tokio::select! {
        response = api.get(&uri) => assert_eq!(response.json()["changes"], json!([])),
        () = waiting => panic!("it is still waiting"),
    }
}

#[tokio::test]
async fn an_event_source_gets_transient_errors_as_events() {
    let api = TestApi::new().await;
    api.stop.cancel();
    let browser = [("accept", "text/event-stream"), ("cache-control", "no-cache")];

    for (headers, status, kind) in [
        (&browser[..], 200, "text/event-stream; charset=utf-8"),
        (&browser[..1], 503, "application/json"),
    ] {
        let response = api.send("GET /readyz", headers, "").await;
        assert_eq!((response.status, response.header("content-type")), (status, Some(kind)));
        assert!(String::from_utf8(response.body).unwrap().contains("stopping"));
    }
}

#[tokio::test]
async fn each_credential_in_a_data_directory_serves_one_purpose() {
    let (api, _) = locked_down().await;
    let with_hash = json!({"password": "a long password", "sasl": true});
    write_as_superuser(&api, "PUT /v1/access/users/ann", with_hash).await;
    let rows = [
        // The expected status for the read, backup and metrics credentials.
        ("GET /v1/access", [200, 403, 403]),
        ("GET /v1/znodes/services", [200, 403, 403]),
        ("GET /v1/cluster/backup?plain=true", [200, 200, 403]),
        ("GET /v1/cluster/backup", [403, 200, 403]),
        ("POST /v1/cluster/backup", [403, 200, 403]),
        ("GET /metrics", [200, 403, 200]),
        ("POST /v1/znodes/mine", [403, 403, 403]),
        // The hash in this record would be enough to authenticate.
        ("GET /v1/znodes/roost/access/users/ann", [403, 403, 403]),
    ];

    for (index, purpose) in Purpose::ALL.into_iter().enumerate() {
        let token = format!("Bearer {}", api.node.access().credential_for(purpose).unwrap());
        for (request_line, statuses) in &rows {
            let response =
                api.send(request_line, &[("authorization", &token)], r#"{"zxid": 1}"#).await;
            assert_eq!(response.status, statuses[index], "{purpose:?}: {request_line}");
        }
        let wrong = format!("{token}0");
        let wrong = [("authorization", wrong.as_str())];
        assert_eq!(api.send("GET /metrics", &wrong, "").await.status, 401);
    }

    // A watch reveals no more than a read.
    let read = format!("Bearer {}", api.node.access().credential_for(Purpose::Read).unwrap());
    let watched = "GET /v1/poll?watch=subtree:/roost";
    let response = api.send(watched, &[("authorization", &read)], "").await;
    assert_eq!(response.status, 200);
    assert!(!response.text().contains("access/users"), "{}", response.text());

    // On a node's machine, `roost` sends both credentials. Earlier versions send only the first.
    let found = [Purpose::Read, Purpose::Backup]
        .map(|purpose_of_file| api.node.access().credential_for(purpose_of_file).unwrap());
    let both = [("roost-owner", found[0].as_str()), ("roost-owner", found[1].as_str())];
    for request_line in ["GET /v1/access", "GET /v1/cluster/backup", "POST /v1/cluster/backup"] {
        assert_eq!(
            api.send(request_line, &both, r#"{"zxid": 1}"#).await.status,
            200,
            "{request_line}"
        );
    }
}

#[tokio::test]
async fn cluster_probes_and_renewals_are_not_reported_as_rejected_clients() {
    let api = TestApi::new().await;
    let (session, token) = api.open_session().await;
    let superuser = [("authorization", "Basic c3VwZXI6dGVzdA==")];
    let required = api.send("PUT /v1/access/logins", &superuser, r#"{"required":true}"#).await;
    assert_eq!(required.status, 200, "{}", required.json());

    let is_reported = async || {
        let checkup = api.send("GET /v1/cluster/checkup", &superuser, "").await.json();
        let findings = checkup["findings"].as_array().unwrap();
        findings.iter().any(|finding| finding["code"] == "refused_clients")
    };

    assert_eq!(api.get("/v1/cluster").await.status, 401);
    let renewal = format!("PUT /v1/sessions/{session}");
    assert_eq!(api.send(&renewal, &[("roost-session", &*token)], "").await.status, 200);
    assert!(!is_reported().await);

    assert_eq!(api.get("/v1/services").await.status, 401);
    assert!(is_reported().await);
}

#[tokio::test]
async fn invalid_query_parameters_are_rejected_even_without_a_quorum() {
    // The node is in no cluster, so it cannot serve any read.
    let api = TestApi::with_node(Node::lone().await);
    assert_eq!(api.get("/v1/services").await.status, 503);

    for uri in [
        "/v1/children/?limit=0",
        "/v1/overrides?below=x",
        "/v1/overview?after=x",
        "/v1/policies?kind=x",
        "/v1/policies/x/y",
        "/v1/protection?limit=0",
        "/v1/search?text=",
        "/v1/search/znodes?text=x&below=x",
        "/v1/services?label=x",
        "/v1/sessions?after=x",
        "/v1/sessions/x",
    ] {
        assert_eq!(api.get(uri).await.error(), (400, "bad_arguments".to_owned()), "{uri}");
    }
}
