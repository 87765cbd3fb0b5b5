use serde_json::{Value, json};

use roost_core::policy::Kind;
use roost_net::testing::PollDeadline;

use super::{TestApi, advance_time, advance_until};
use std::time::Duration;

async fn put_policy(api: &TestApi, kind: &str, name: &str, policy: Value) -> super::TestResponse {
    api.send(&format!("PUT /v1/policies/{kind}/{name}"), &[], policy.to_string()).await
}

fn disconnect() -> Value {
    json!({"reason": "small", "pattern": "/services/web/providers", "grace_ms": 500})
}

fn disconnect_data() -> String {
    let mut policy = disconnect();
    policy["set_by"] = json!("ops");
    policy.to_string()
}

#[tokio::test]
async fn a_policy_with_a_ttl_expires() {
    let api = TestApi::new().await;
    let mut temporary = disconnect();
    temporary["ttl_s"] = json!(60);
    assert_eq!(put_policy(&api, "disconnect", "web", temporary).await.status, 200);
    let shown = api.get("/v1/policies/disconnect/web").await.json();
    let policy = &shown["policy"];
    let lifetime_ms =
        policy["expires_at_ms"].as_u64().unwrap() - policy["set_at_ms"].as_u64().unwrap();
    assert_eq!(lifetime_ms, 60_000);

    // A policy with `expires_at_ms` must be stored with a TTL, however it is written.
    let persistent = api.post("/v1/znodes/roost/policies/disconnect/x", policy.to_string()).await;
    assert_eq!(persistent.error(), (400, "bad_arguments".to_owned()));
    assert!(
        persistent.json()["message"].as_str().unwrap().contains("TTL"),
        "{}",
        persistent.json()
    );
    let ops = [("create", disconnect_data()), ("set", policy.to_string())];
    let ops = ops
        .map(|(op, data)| json!({"op": op, "path": "/roost/policies/disconnect/x", "data": data}));
    assert_eq!(api.post("/v1/multi", json!({ "ops": ops }).to_string()).await.status, 400);
    let with_ttl = "/v1/znodes/roost/policies/disconnect/x?mode=ttl&ttl_ms=60000";
    assert_eq!(api.post(with_ttl, policy.to_string()).await.status, 201);

    let exists = || api.node.local().policies().get(Kind::Disconnect, "web").is_some();
    assert!(exists());
    advance_time(Duration::from_secs(61)).await;
    let deadline = PollDeadline::start();
    while exists() {
        deadline.check();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let gone = api.get("/v1/policies/disconnect/web").await;
    assert_eq!(gone.error(), (404, "no_node".to_owned()));
}

#[tokio::test]
async fn a_global_admission_policy_affects_only_registrations_and_can_be_corrected() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let register =
        || api.register(&token, "web", json!({"id": "a", "host": "10.0.0.1", "port": 1}));
    let policy = |who: &str| json!({"reason": "r", "set_by": "ann", "pattern": "/**", "allow": [{"who": [who]}]});

    assert_eq!(put_policy(&api, "admission", "all", policy("10.0.0.0/8")).await.status, 200);
    assert_eq!(register().await.status, 403);
    let checkup = api.get("/v1/cluster/checkup").await.json();
    let mut findings = checkup["findings"].as_array().unwrap().iter();
    let rejection = findings.find(|finding| finding["code"] == "refused_clients").unwrap();
    let message = rejection["message"].as_str().unwrap();
    assert!(message.contains("127.0.0.1 (admission policy all, set by ann: "), "{message}");

    assert_eq!(api.post("/v1/znodes/config", "plain").await.status, 201);
    assert_eq!(put_policy(&api, "admission", "all", policy("anyone")).await.status, 200);
    assert_eq!(register().await.status, 201);

    // A dry run shows which live instances the policy would reject.
    let test = json!({"kind": "admission", "name": "all", "policy": policy("10.9.9.9")});
    let tested = api.post("/v1/policies/test", test.to_string()).await.json();
    assert_eq!(tested["harmed"][0]["ids"], json!(["a"]), "{tested}");
}

#[tokio::test]
async fn admission_rules_see_the_same_instance_as_consumers() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let json = json!({"reason": "r", "pattern": "/our/{service}/{id}", "read": "json",
        "fields": {"address": "/net/addr"}});
    let name = json!({"reason": "r", "pattern": "/named/{service}/{id}", "read": "address_name"});
    assert_eq!(put_policy(&api, "layout", "our", json).await.status, 200);
    assert_eq!(put_policy(&api, "layout", "named", name).await.status, 200);

    let rule = json!({"who": ["anyone"], "host": ["peer"], "labels": {"env": "prod"}});
    let policy = json!({"reason": "r", "pattern": "/**", "allow": [rule]});
    assert_eq!(put_policy(&api, "admission", "prod", policy).await.status, 200);

    let honest = r#"{"host":"127.0.0.1","port":1,"metadata":{"env":"prod"}}"#;
    let two_addresses =
        r#"{"host":"127.0.0.1","metadata":{"env":"prod"},"net":{"addr":"10.9.9.9:80"}}"#;
    let url = "x%253A%252F%252F127.0.0.1%253A1%253Fenv%253Dprod";
    let unparsable = r#"{"host":"10.9.9.9","port":80,"x":1e999}"#;
    let roost = format!("/services/web/providers/{url}");
    for (path, data, status) in [
        ("/services/web/providers/a?", honest, 201),
        // If the data cannot be parsed as a JSON object, the instance is either at the address in
        // its name, or not listed.
        (&format!("{roost}%2526n%253D1?"), r#"["10.9.9.9",80]"#, 201),
        (&format!("{roost}%2526n%253D2?"), unparsable, 201),
        // The rules check the labels that consumers would see.
        (&format!("{roost}%2526n%253D3?"), r#"{"host":"127.0.0.1","port":1}"#, 403),
        ("/our/web/a?", two_addresses, 403),
        // The sequence number that completes the port is appended only later.
        ("/named/web/10.9.9.9:?sequential=true&", honest, 403),
    ] {
        let uri = format!("POST /v1/znodes{path}mode=ephemeral&parents=true");
        let response = api.send(&uri, &[("roost-session", &token)], data.to_owned()).await;
        assert_eq!(response.status, status, "{path}: {}", response.json());
    }

    let shown = api.get("/v1/services/web").await.json();
    let [provider] = &shown["providers"].as_array().unwrap()[..] else { panic!("{shown}") };
    assert_eq!(
        (&provider["host"], &provider["metadata"]["env"]),
        (&json!("127.0.0.1"), &json!("prod"))
    );
}

#[tokio::test]
async fn a_dry_run_reveals_nothing_that_the_caller_may_not_subscribe_to() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    api.register(&token, "pay", json!({"id": "a", "host": "10.0.0.1", "port": 1})).await;
    let url = "dubbo%253A%252F%252F10.0.0.1%253A1%252FX";
    for (path, data) in [(format!("/dubbo/X/providers/{url}"), ""), ("/our/pay/a".into(), "h:1")] {
        let uri = format!("POST /v1/znodes{path}?mode=ephemeral&parents=true");
        assert_eq!(api.send(&uri, &[("roost-session", &token)], data).await.status, 201);
    }

    let overrides = |pattern: &str| json!({"reason": "r", "pattern": pattern, "weight": 1});
    let read = json!({"reason": "r", "pattern": "/our/{service}/{id}", "read": "address_data"});
    let pay = ("overrides", overrides("/services/pay/providers/*"));
    let dubbo = ("overrides", overrides("/dubbo/X/providers/*"));
    let layout = ("layout", read);
    let dry_run = async |(kind, policy): &(&str, Value)| {
        let test = json!({"kind": kind, "policy": policy}).to_string();
        let tested = api.post("/v1/policies/test", test).await.json();
        let count = |field: &str| tested[field].as_array().map_or(0, Vec::len);
        let matches = tested["matches"].as_u64().unwrap();
        let text = tested.to_string();
        (matches, count("examples"), count("changes") + count("entries"), text.contains("10.0.0.1"))
    };

    assert_eq!(dry_run(&pay).await, (1, 1, 1, true));
    assert_eq!(dry_run(&layout).await, (1, 1, 1, false));
    let (matches, examples, changes, reveals_address) = dry_run(&dubbo).await;
    assert!((matches, examples) == (1, 1) && changes > 0 && reveals_address);

    // Deny subscriptions to all three. The dry runs must then show nothing.
    for (name, pattern) in [
        ("pay", "/services/pay/providers/*"),
        ("dubbo", "/dubbo/*/providers/**"),
        ("our", "/our/**"),
    ] {
        let rule = json!({"what": "subscribe", "who": ["10.0.0.0/8"]});
        let policy = json!({"reason": "r", "pattern": pattern, "allow": [rule]});
        assert_eq!(put_policy(&api, "admission", name, policy).await.status, 200);
    }
    for tested in [&pay, &dubbo, &layout] {
        assert_eq!(dry_run(tested).await, (0, 0, 0, false), "{tested:?}");
    }
}

#[tokio::test]
async fn subscription_rules_apply_to_every_way_of_reading_a_service() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let register =
        |id: &str| api.register(&token, "web", json!({"id": id, "host": "127.0.0.1", "port": 1}));
    assert_eq!(register("a").await.status, 201);

    let policy = |mode: &str| {
        json!({"reason": "only the shop", "mode": mode, "pattern": "/services/web/**",
            "allow": [{"what": "subscribe", "who": ["10.0.0.0/8"]}]})
    };
    let list = "/services/web/providers";
    let metadata_uri = "/v1/services/web/metadata/r1";
    assert_eq!(api.send(&format!("PUT {metadata_uri}"), &[], "common").await.status, 201);
    let both = r#"{"services":[{"name":"other"},{"name":"web"}]}"#;
    let requests = [
        ("GET /v1/services/web".to_owned(), ""),
        ("GET /v1/services/web?since=1".to_owned(), ""),
        ("GET /v1/services/web/subscribe".to_owned(), ""),
        (format!("GET {metadata_uri}"), ""),
        ("GET /v1/services/web/subscribers".to_owned(), ""),
        ("GET /v1/sd/nginx?upstream=web".to_owned(), ""),
        ("GET /v1/sd/prometheus?service=web".to_owned(), ""),
        (format!("GET /v1/children{list}"), ""),
        (format!("GET /v1/znodes{list}/a"), ""),
        (format!("HEAD /v1/znodes{list}/a"), ""),
        (format!("GET /v1/poll?watch=children:{list}"), ""),
        (format!("GET /v1/watch?watch=data:{list}/a"), ""),
        ("GET /v1/watch?watch=subtree:/services".to_owned(), ""),
        ("POST /v1/watch".to_owned(), both),
    ];

    let versions = || api.post("/v1/versions", r#"{"services":["other","web"]}"#);
    let gauge = |name: &str| {
        let gauges = api.node.monitoring().gauges();
        gauges.iter().find(|(known, ..)| *known == name).map(|(.., value)| *value).unwrap()
    };
    let audited = |result: &str| {
        let lines = api.node.access().audit_after(0, usize::MAX);
        let is_match = |line: &&std::sync::Arc<roost_cluster::node::AuditLine>| {
            (line.op, line.result) == ("subscribe", result)
        };
        lines.iter().filter(is_match).count()
    };

    assert_eq!(put_policy(&api, "admission", "shop", policy("observe")).await.status, 200);
    for (request_line, body) in &requests {
        let response = api.send_streaming(request_line, &[], *body).await;
        assert_eq!(response.status(), 200, "observe mode allows the request: {request_line}");
    }
    // A service with two lists that the policy covers is logged once for each.
    assert!(audited("observed") >= requests.len() && audited("denied") == 0);
    assert_eq!(gauge("roost_policy_observed"), audited("observed") as f64);
    assert_eq!(gauge("roost_subscriptions"), 0.0, "the streams are closed");

    assert_eq!(put_policy(&api, "admission", "shop", policy("enforce")).await.status, 200);
    for (request_line, body) in &requests {
        let response = api.send(request_line, &[], *body).await;
        assert_eq!(response.status, 403, "{request_line}");
        if !request_line.starts_with("HEAD") {
            assert_eq!(response.json()["rule"], "shop", "{request_line}");
        }
    }
    assert_eq!(
        (audited("denied"), gauge("roost_policy_denied")),
        (requests.len(), requests.len() as f64)
    );
    assert_eq!(gauge("roost_subscriptions"), 0.0, "nothing was installed");

    // `/v1/versions` lists the denied services separately.
    let body_json = versions().await.json();
    assert!(body_json["refused"]["web"].as_str().unwrap().contains("shop"), "{body_json}");
    assert!(
        body_json["refused"].get("other").is_none() && body_json["versions"].get("web").is_none()
    );
    assert_eq!(audited("denied"), requests.len() + 1);

    // The policy does not affect other services, the list of services, or registration.
    assert_eq!(register("b").await.status, 201);
    for request_line in ["/v1/services/web2", "/v1/children/services", "/v1/services?prefix=w"] {
        assert_ne!(api.get(request_line).await.status, 403, "{request_line}");
    }
    let list_of_others =
        api.send_streaming("POST /v1/watch", &[], r#"{"services":[{"name":"other"}]}"#).await;
    assert_eq!(list_of_others.status(), 200);

    let test = |address: &str| {
        json!({"kind": "admission", "follow": {"path": list, "address": address}}).to_string()
    };
    let tested = api.post("/v1/policies/test", test("127.0.0.1")).await.json();
    assert_eq!(tested["denied"]["rule"], "shop", "{tested}");
    let tested = api.post("/v1/policies/test", test("10.0.0.1")).await.json();
    assert_eq!(tested["denied"], Value::Null, "{tested}");
}

#[tokio::test]
async fn subscription_rules_apply_before_a_service_exists() {
    let api = TestApi::new().await;
    let rule = |pattern: &str| {
        json!({"reason": "r", "pattern": pattern,
            "deny": [{"what": "subscribe", "who": ["anyone"]}]})
    };

    assert_eq!(put_policy(&api, "admission", "late", rule("/services/late/**")).await.status, 200);
    let subscribe = |name: &str| {
        let body = json!({"services": [{"name": name}]}).to_string();
        async { api.send_streaming("POST /v1/watch", &[], body).await.status() }
    };
    assert_eq!(subscribe("late").await, 403);
    let versions = api.post("/v1/versions", r#"{"services":["late"]}"#).await.json();
    assert!(versions["refused"]["late"].is_string(), "{versions}");

    // A rule for one layout does not affect a service until it has a list in that layout.
    assert_eq!(put_policy(&api, "admission", "dubbo", rule("/dubbo/**")).await.status, 200);
    assert_eq!(subscribe("web").await, 200);
    api.post("/v1/znodes/dubbo/web/providers?parents=true", "").await;
    assert_eq!(subscribe("web").await, 403);
}

#[tokio::test]
async fn an_observing_override_is_logged_once_per_instance() {
    let api = TestApi::new().await;
    let policy = json!({"reason": "r", "pattern": "/services/web/providers/*", "mode": "observe", "weight": 0});
    assert_eq!(put_policy(&api, "overrides", "calm", policy).await.status, 200);
    let (_, token) = api.open_session().await;

    let audited = || {
        let lines = api.node.access().audit_after(0, usize::MAX);
        let is_override =
            |line: &&std::sync::Arc<roost_cluster::node::AuditLine>| line.op == "override";
        let texts = lines
            .iter()
            .filter(is_override)
            .map(|line| (line.path.clone(), line.rule.clone().unwrap(), line.result));
        texts.collect::<Vec<_>>()
    };

    let line = |id: &str| (format!("/services/web/providers/{id}"), "calm".to_owned(), "observed");
    for (id, expected) in [("a", vec![line("a")]), ("b", vec![line("a"), line("b")])] {
        let provider = json!({"id": id, "host": "10.0.0.1", "port": 1, "weight": 7});
        api.register(&token, "web", provider).await;
        advance_until(&api.node, "the audit log has the entry", || audited() == expected).await;
    }
    assert_eq!(api.get("/v1/services/web").await.json()["providers"][0]["weight"], 7);
}

/// Returns a `notify` policy whose interval is so long that only the first wave runs during a test.
fn notify_policy() -> Value {
    json!({"reason": "flapping", "pattern": "/services/**", "wave_interval_ms": 60_000, "ttl_s": 600})
}

#[tokio::test]
async fn polls_that_miss_their_wave_are_notified_at_the_end_of_a_round() {
    const ROUND: Duration = Duration::from_secs(10);
    let api = TestApi::new().await;
    api.post("/v1/znodes/services/web/providers?parents=true", "").await;
    let mut brief = notify_policy();
    brief["wave_interval_ms"] = json!(1_000);
    assert_eq!(put_policy(&api, "notify", "calm", brief).await.status, 200);

    // This client's address is in the fifth of ten waves.
    let is_past = || api.node.local().cluster_ms() % 10_000 >= 5_000;
    advance_until(&api.node, "its wave has finished", is_past).await;

    let since = api.node.local().zxid().0;
    api.post("/v1/znodes/services/web/providers/a", "").await;
    let poll = format!("/v1/poll?watch=children:/services/web/providers&since={since}");
    let polled = api.get(&poll).await.json();
    assert_eq!((&polled["changes"], &polled["zxid"]), (&json!([]), &json!(since)));

    advance_time(ROUND).await;
    let polled = api.get(&poll).await.json();
    assert_eq!(polled["changes"].as_array().map(Vec::len), Some(1), "{polled}");
}

#[tokio::test]
async fn polls_wait_for_their_wave_but_urgent_changes_and_reads_do_not() {
    let api = TestApi::new().await;
    api.post("/v1/znodes/services/web/providers?parents=true", "").await;
    api.post("/v1/znodes/roost/effects?parents=true", "").await;
    assert_eq!(put_policy(&api, "notify", "calm", notify_policy()).await.status, 200);

    let since = api.node.local().zxid().0;
    api.post("/v1/znodes/services/web/providers/a", "").await;
    let poll = format!("/v1/poll?watch=children:/services/web/providers&since={since}");
    // This client's address is not in the first wave.
    let polled = api.get(&poll).await.json();
    assert_eq!((&polled["changes"], &polled["zxid"]), (&json!([]), &json!(since)));
    let listed = api.get("/v1/children/services/web/providers").await.json();
    assert_eq!(listed["children"].as_array().map(Vec::len), Some(1), "{listed}");

    let ops = json!([{"op": "create", "path": "/services/web/providers/b"},
        {"op": "create", "path": "/roost/effects/b"}]);
    api.post("/v1/multi", json!({ "ops": ops }).to_string()).await;
    let polled = api.get(&poll).await.json();
    assert_eq!(polled["changes"].as_array().map(Vec::len), Some(2), "{polled}");
}
