//! Keys, sessions and transactions: the responses that clients branch on.

use roost_cluster::blocking::SMALL_MAX;
use roost_cluster::fair_limit::ClientNetwork;
use roost_core::identity::{ClientId, superuser};
use roost_core::limits::CONSUL_VALUE_BYTES_MAX;
use roost_core::types::{ConsulOperation, ConsulVerb, CreateMode, Data, Txn};
use roost_net::testing::PollDeadline;

use super::*;
use crate::http_server::testing::permissions::start_node_with_users;

impl TestBed {
    /// Sends a request, and returns the status and the body of the response.
    async fn call(&self, request_line: &str, body: &str) -> (u16, String) {
        let response = self.send(HOST, request_line, body.to_owned()).await;
        (response.status, response.text().to_owned())
    }

    async fn set(&self, key: &str, value: &str) {
        assert_eq!(self.call(&format!("PUT /v1/kv/{key}"), value).await, (200, "true".into()));
    }

    async fn create_session(&self, settings: Value) -> String {
        let response = self.put("/v1/session/create", settings).await;
        response.json()["ID"].as_str().unwrap().to_owned()
    }

    /// Waits until a blocking query has begun.
    pub(super) async fn wait_for_blocking_query(&self) {
        let deadline = PollDeadline::start();
        while Arc::strong_count(&self.server.blocking_queries) == 1 {
            deadline.check();
            tokio::task::yield_now().await;
        }
    }
}

#[tokio::test]
async fn a_cache_may_store_instances_but_no_keys_or_sessions() {
    let bed = TestBed::new().await;
    bed.set("db/password", "secret").await;

    for uri in ["/v1/kv/db/password?raw", "/v1/kv?recurse", "//v1/kv/db/none", "/v1/session/list"] {
        let response = bed.get(uri).await;
        assert_eq!(response.headers["cache-control"], "no-store", "{uri}");
    }
    assert!(!bed.get("/v1/health/service/web").await.headers.contains_key("cache-control"));
}

#[tokio::test]
async fn keys_are_read_in_every_form() {
    let bed = TestBed::new().await;
    assert_eq!(bed.call("GET /v1/kv?keys", "").await, (200, "[]".into()));
    let missing = bed.get("/v1/kv/app/a").await;
    assert_eq!((missing.status, missing.text()), (404, ""));
    assert!(missing.index() > 0);

    bed.set("app/a+b?flags=18446744073709551615", "<p>").await;
    bed.set("app%2Fdb//host", "").await;
    bed.set("app/db/port", "1").await;

    let found = bed.get("/v1/kv/app/a+b").await;
    let index = found.index();
    let expected = json!([{
        "Key": "app/a+b", "Value": "PHA+", "Flags": u64::MAX, "LockIndex": 0,
        "CreateIndex": index, "ModifyIndex": index,
    }]);
    assert_eq!(found.json(), expected);

    let raw = bed.get("//v1/kv//app/a+b?raw").await;
    assert_eq!(raw.text(), "<p>");
    assert_eq!(raw.headers["content-type"], "text/plain");
    assert_eq!(raw.headers["content-security-policy"], "sandbox");

    let listed = bed.get("/v1/kv/app/d?recurse=false&raw").await.json();
    assert_eq!((&listed[0]["Key"], &listed[0]["Value"]), (&json!("app/db/host"), &Value::Null));
    let names = bed.get("/v1/kv/app/?keys&recurse&seperator=/").await.json();
    assert_eq!(names, json!(["app/a+b", "app/db/"]));
    assert_eq!(bed.get("/v1//health/service//web?index=&wait=0s").await.status, 200);
    bed.node.stop().await;
}

#[tokio::test]
async fn blocking_queries_share_a_large_list_until_it_changes() {
    let bed = TestBed::new().await;
    bed.set("app/large", &"x".repeat(400_000)).await;

    // All of these bodies stay alive, so only a shared one has the same address twice.
    let query = async || {
        let response = send(&bed.router, HOST, "GET /v1/kv/app/?recurse&index=1", &[], "").await;
        axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap()
    };
    let (first, second) = (query().await, query().await);
    assert!(first.len() > 400_000);
    assert_eq!(first.as_ptr(), second.as_ptr());

    bed.set("app/new", "1").await;
    let entries: Value = serde_json::from_slice(&query().await).unwrap();
    assert_eq!(entries[1]["Key"], "app/new");
    bed.node.stop().await;
}

#[tokio::test]
async fn only_large_reads_wait_for_a_turn() {
    let bed = TestBed::new().await;
    for folder in 0..=SMALL_MAX / 100 {
        let set = |key| json!({"KV": {"Verb": "set", "Key": format!("many/{folder}/{key}")}});
        assert_eq!(bed.put("/v1/txn", (0..100).map(set).collect()).await.status, 200);
    }
    bed.set("large/a", &"x".repeat(CONSUL_VALUE_BYTES_MAX)).await;

    // Stale reads wait for nothing else.
    for uri in ["/v1/kv/many/?recurse&stale", "/v1/kv/large/?recurse&stale"] {
        let take_turn = || bed.node.sessions().work_turn(ClientId::User("other".into()));
        let turns = [take_turn().await, take_turn().await];

        let mut large = Box::pin(bed.get(uri));
        assert!(futures::poll!(&mut large).is_pending(), "{uri}");
        assert_eq!(bed.get("/v1/kv/many/0/?recurse").await.status, 200);
        assert!(futures::poll!(&mut large).is_pending(), "{uri}");

        drop(turns);
        assert_eq!(large.await.status, 200);
    }
    bed.node.stop().await;
}

#[tokio::test]
async fn errors_have_the_status_and_wording_that_clients_expect() {
    let bed = TestBed::new().await;
    let too_large = "x".repeat(CONSUL_VALUE_BYTES_MAX + 1);
    let too_many = json!(vec![json!({"KV": {"Verb": "get", "Key": "a"}}); 129]).to_string();
    let deepest_key = format!("PUT /v1/kv/{}k", "d/".repeat(63));
    let too_deep = "d/".repeat(64) + "k";
    let too_deep_key = format!("PUT /v1/kv/{too_deep}");
    let too_deep_txn = json!([{"KV": {"Verb": "set", "Key": too_deep}}]).to_string();
    let long_key = format!("PUT /v1/kv/{}", "x".repeat(5_000));

    for (request_line, body, status, expected) in [
        ("PUT /v1/kv/", "", 400, "Missing key name"),
        (long_key.as_str(), "", 400, "the limit is 4096"),
        (deepest_key.as_str(), "", 200, "true"),
        (too_deep_key.as_str(), "", 400, "65 segments, the limit is 64"),
        ("PUT /v1/txn", too_deep_txn.as_str(), 409, "65 segments, the limit is 64"),
        ("PUT /v1/kv/a?cas=0&acquire=s", "", 400, "Conflicting flags"),
        ("PUT /v1/kv/a?flags=-1", "", 400, "flags"),
        ("PUT /v1/kv/a?cas=7", "", 200, "false"),
        ("DELETE /v1/kv/a?cas=7", "", 200, "true"),
        ("PUT /v1/kv/a?acquire=s", "", 500, "invalid session"),
        ("PUT /v1/kv/a?release=s", "", 200, "false"),
        ("PUT /v1/kv/a", too_large.as_str(), 413, "is too large"),
        ("PUT /v1/session/create", r#"{"TTL":"25h"}"#, 500, "Invalid Session TTL"),
        ("PUT /v1/session/create", r#"{"Checks":["service:web"]}"#, 500, "Missing check"),
        ("PUT /v1/session/create", r#"{"Node":"elsewhere"}"#, 500, "elsewhere"),
        ("PUT /v1/session/renew/a/..", "", 404, "not found"),
        ("PUT /v1/session/destroy/s", "", 200, "true"),
        ("GET /v1/session/info/s", "", 200, "[]"),
        ("PUT /v1/txn", r#"[{"Node":{}}]"#, 400, "only KV"),
        ("PUT /v1/txn", r#"[{"KV":{"Verb":"x","Key":"a"}}]"#, 409, "unknown KV verb"),
        ("PUT /v1/txn", r#"[{"KV":{"Verb":"set"}}]"#, 409, "Must provide key"),
        ("PUT /v1/txn", r#"[{"KV":{"Verb":"get","Key":"a"}}]"#, 409, "doesn't exist"),
        ("PUT /v1/txn", r#"[{"KV":{"Verb":"lock","Key":"a"}}]"#, 409, "missing session"),
        ("PUT /v1/txn", too_many.as_str(), 413, "is too large"),
    ] {
        let response = bed.call(request_line, body).await;
        assert!(
            response.0 == status && response.1.contains(expected),
            "{request_line}: {response:?}"
        );
    }
    bed.node.stop().await;
}

#[tokio::test]
async fn a_session_lives_for_twice_its_ttl_and_guards_a_transaction() {
    let bed = TestBed::new().await;
    let settings =
        json!({"ttl": "3600.0s", "lockdelay": "0.001s", "checks": [], "behavior": "delete"});
    let id = bed.create_session(settings).await;
    let (lease, _) = bed.node.local().consul_session(&id).unwrap();
    assert_eq!(bed.node.local().session(lease).unwrap().timeout_ms(), 7_200_000);

    let renewed = bed.put(&format!("/v1/session/renew/{id}"), Value::Null).await.json();
    let fields = ["TTL", "LockDelay", "NodeChecks", "Node"].map(|name| renewed[0][name].clone());
    assert_eq!(json!(fields), json!(["3600.0s", 1_000_000, [], HOST]));
    assert_eq!(bed.get(&format!("/v1/session/node/{HOST}")).await.json(), renewed);

    bed.set(&format!("lock?acquire={id}"), "").await;
    let guarded = json!([
        {"KV": {"Verb": "check-session", "Key": "lock", "Session": id}},
        {"KV": {"Verb": "set", "Key": "data", "Value": "MQ=="}},
    ]);
    let written = bed.put("/v1/txn", guarded.clone()).await.json();
    assert_eq!(written["Results"][1]["KV"]["ModifyIndex"], bed.get("/v1/kv/data").await.index());

    bed.put(&format!("/v1/session/destroy/{id}"), Value::Null).await;
    let rejected = bed.put("/v1/txn", guarded).await;
    assert_eq!((rejected.status, &rejected.json()["Errors"][0]["OpIndex"]), (409, &json!(0)));
    bed.node.stop().await;
}

#[tokio::test]
async fn a_blocking_query_returns_only_when_its_result_changes() {
    let bed = TestBed::new().await;
    let id = bed.create_session(json!({})).await;
    bed.set(&format!("config/app.yml?acquire={id}"), "1").await;
    let index = bed.get("/v1/kv/config/app?recurse").await.index();

    // A neighbour raises the prefix's index, but the client must not notice.
    bed.set("config/other", "1").await;
    let unchanged = bed.get(&format!("/v1/kv/config/app?recurse&index={index}&wait=1ms")).await;
    assert_eq!(unchanged.index(), index);

    let uri = format!("/v1/kv/config/app.yml?index={index}");
    let ending = async {
        bed.wait_for_blocking_query().await;
        bed.put(&format!("/v1/session/destroy/{id}"), Value::Null).await;
    };
    let (released, ()) = tokio::join!(bed.get(&uri), ending);
    assert!(released.index() > index && released.json()[0].get("Session").is_none());
    bed.node.stop().await;
}

#[tokio::test]
async fn an_empty_prefix_has_the_index_of_the_whole_store() {
    let bed = TestBed::new().await;
    bed.set("config/shop/color", "red").await;
    let index = bed.get("/v1/kv/config/shop,dev/?recurse").await.index();

    let uri = format!("/v1/kv/config/shop,dev/?recurse&index={index}");
    let change = async {
        bed.wait_for_blocking_query().await;
        bed.set("config/shop/color", "blue").await;
    };
    let (woken, ()) = tokio::join!(bed.get(&uri), change);
    let latest = bed.get("/v1/kv/config/shop/color").await.index();
    assert_eq!((woken.status, woken.index()), (404, latest));

    // Spring Cloud Consul keeps sending its first index for as long as it gets 404.
    assert_eq!(bed.get(&uri).await.index(), latest);
    assert_eq!(bed.get(&format!("/v1/kv/missing?index={index}")).await.index(), latest);
    bed.node.stop().await;
}

#[tokio::test]
async fn temporary_failures_are_500_and_writes_cannot_crowd_out_renewals() {
    let bed = TestBed::new().await;
    let id = bed.create_session(json!({"TTL": "1h"})).await;

    let network = ClientNetwork::parse_lossy(HOST);
    let permits: Vec<_> = std::iter::from_fn(|| bed.server.writes.take(network, 1)).collect();
    for request_line in ["PUT /v1/kv/a", "DELETE /v1/kv/a", "PUT /v1/txn", "PUT /v1/session/create"]
    {
        assert_eq!(bed.call(request_line, "").await.0, 500, "{request_line}");
    }
    assert_eq!(bed.call("PUT /v1/agent/service/register", "").await.0, 429);
    assert_eq!(bed.call(&format!("PUT /v1/session/renew/{id}"), "").await.0, 200);

    drop(permits);
    bed.node.stop().await;
}

#[tokio::test]
async fn a_list_has_only_the_keys_that_the_client_may_read() {
    let (node, _) = Box::pin(start_node_with_users()).await;
    let bed = TestBed::from_node(node);
    let keys = ["traefik/a", "traefik-secret", "vault/b"].map(|key| ConsulOperation {
        key: key.to_owned(),
        verb: ConsulVerb::Set { value: Data::new(b"1"), flags: 0 },
    });

    let credential = bed.node.access().new_token();
    let grant = json!({"may": "write", "pattern": "/consul/kv/traefik/**", "to": ["user:proxy"]});
    let records = [
        (format!("{USERS}/proxy"), json!({})),
        (format!("{GRANTS}/proxy"), grant),
        (format!("{TOKENS}/{}", credential.id), json!({"user": "proxy", "hash": credential.hash})),
    ];
    let records = records.map(|(path, data)| {
        let data = Some(Data::new(data.to_string().as_bytes()));
        bed.node.local().create_op(&testing::path(&path), data, CreateMode::Persistent)
    });
    for op in records.into_iter().chain([Op::ConsulKeys(keys.into())]) {
        let request = Txn::new(SessionId::NONE, vec![superuser()], op);
        bed.node.submit(request).await.unwrap().result.unwrap();
    }

    for (request_line, status, expected) in [
        ("GET /v1/kv/traefik?keys", 200, r#"["traefik/a"]"#),
        ("GET /v1/kv/vault/b?", 403, "Permission denied"),
        ("GET /v1/kv/vault/?keys", 403, "Permission denied"),
        ("PUT /v1/kv/vault/empty?", 403, "Permission denied"),
        ("DELETE /v1/kv/traefik?recurse", 403, "Permission denied"),
        ("DELETE /v1/kv/traefik/?recurse", 200, "true"),
    ] {
        let response = bed.call(&format!("{request_line}&token={}", credential.token), "").await;
        assert!(
            response.0 == status && response.1.contains(expected),
            "{request_line}: {response:?}"
        );
    }
    bed.node.stop().await;
}
