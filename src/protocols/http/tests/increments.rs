//! Incremental updates of services: deltas, versions and the multi-service stream.

use std::collections::BTreeMap;

use axum::body::BodyDataStream;
use futures::StreamExt;
use serde_json::{Value, json};

use roost_core::limits::{DATA_BYTES_MAX, LAYOUTS_MAX, MAILBOX_MESSAGES_MAX, STREAM_SERVICES_MAX};
use roost_core::registry;
use roost_core::types::{
    CompareTarget, Data, KeyCondition, KeyRange, KeyRequest, KeyTxn, Op, Relation, SessionId,
};

use super::{TestApi, next_event};

/// A client's copy of an instance list, maintained as `docs/guides/SERVICES.md` describes. Maps
/// each path to the instance's ID, `incarnation` and `modified`.
#[derive(Default)]
pub(super) struct ListCopy(BTreeMap<String, (String, u64, u64)>);

impl ListCopy {
    pub(super) fn apply(&mut self, delta: &Value) {
        if delta["full"] == true {
            self.0.clear();
        }

        for part in ["upsert", "unparsable"] {
            for instance in delta[part].as_array().unwrap() {
                let text = |name: &str| instance[name].as_str().unwrap().to_owned();
                let number = |name: &str| instance[name].as_u64().unwrap();
                let entry = (text("id"), number("incarnation"), number("modified"));
                self.0.insert(text("path"), entry);
            }
        }

        for path in delta["remove"].as_array().unwrap() {
            self.0.remove(path.as_str().unwrap());
        }
    }

    pub(super) fn checksum(&self) -> String {
        let signs = self
            .0
            .values()
            .map(|(id, created, modified)| registry::entry_checksum(id, *created, *modified));
        format!("{:016x}", signs.fold(0, u64::wrapping_add))
    }
}

pub(super) async fn register(api: &TestApi, token: &str, service: &str, id: &str, weight: u32) {
    let provider = json!({"id": id, "host": "10.0.0.1", "port": 80, "weight": weight});
    let response = api.register(token, service, provider).await;
    assert!(response.status < 300, "{}", response.json());
}

pub(super) async fn deregister(api: &TestApi, service: &str, id: &str) {
    let uri = format!("DELETE /v1/services/{service}/providers/{id}?force=true");
    assert_eq!(api.send(&uri, &[], "").await.status, 200);
}

/// Opens a stream for `services`, and returns it with an empty read buffer.
pub(super) async fn open_stream(api: &TestApi, services: Value) -> (BodyDataStream, String) {
    let body = json!({ "services": services }).to_string();
    let response = api.send_streaming("POST /v1/watch", &[], body).await;
    assert_eq!(response.status(), 200);
    (response.into_body().into_data_stream(), String::new())
}

/// Registers an instance of `web` and opens a stream for it. Returns the stream, its read buffer,
/// and a copy of the initial list.
async fn register_and_watch(api: &TestApi, token: &str) -> (BodyDataStream, String, ListCopy) {
    register(api, token, "web", "a", 1).await;
    let (mut stream, mut buffer) = open_stream(api, json!([{"name": "web"}])).await;
    let mut copy = ListCopy::default();
    copy.apply(&next_event(&mut stream, &mut buffer).await.2);
    (stream, buffer, copy)
}

pub(super) async fn checksum_of(api: &TestApi, service: &str) -> String {
    let request = json!({ "services": [service] }).to_string();
    let body = api.post("/v1/versions", request).await.json();
    body["versions"][service]["sign"].as_str().unwrap_or_else(|| panic!("{body}")).to_owned()
}

#[tokio::test]
async fn a_read_with_since_returns_upserts_and_removals() {
    let api = TestApi::new().await;
    let (_, token) = api.open_long_session().await;
    for id in ["a", "b", "c"] {
        register(&api, &token, "web", id, 1).await;
    }

    let mut copy = ListCopy::default();
    let full = api.get("/v1/services/web?since=99999").await.json();
    assert_eq!((&full["full"], full["upsert"].as_array().unwrap().len()), (&json!(true), 3));
    copy.apply(&full);
    let mut since = full["to"].as_u64().unwrap();

    api.post("/v1/znodes/elsewhere", "").await;
    let read_since = async |since: u64| api.get(&format!("/v1/services/web?since={since}")).await;
    let unchanged = read_since(since).await;
    assert_eq!((unchanged.status, unchanged.body.len()), (304, 0));
    since = unchanged.header("roost-zxid").unwrap().parse().unwrap();

    register(&api, &token, "web", "a", 2).await;
    deregister(&api, "web", "b").await;
    // An instance that left and came back is reported only as an upsert.
    deregister(&api, "web", "c").await;
    register(&api, &token, "web", "c", 3).await;
    api.post("/v1/znodes/services/web/providers/odd", "?").await;

    let delta = read_since(since).await.json();
    assert_eq!((&delta["full"], &delta["from"]), (&json!(false), &json!(since)));
    assert_eq!(delta["remove"], json!(["/services/web/providers/b"]));
    assert_eq!(delta["unparsable"][0]["id"], "odd");
    let weights: Vec<_> = delta["upsert"]
        .as_array()
        .unwrap()
        .iter()
        .map(|instance| (&instance["id"], &instance["weight"]))
        .collect();
    assert_eq!(weights, [(&json!("a"), &json!(2)), (&json!("c"), &json!(3))]);
    copy.apply(&delta);
    assert_eq!((copy.checksum(), copy.0.len()), (delta["sign"].as_str().unwrap().to_owned(), 3));
    assert_eq!(copy.checksum(), checksum_of(&api, "web").await);

    // If `since` is older than the node's history, the response is the full list, unless the ETag
    // still matches.
    for _ in 0..12 {
        api.send("PUT /v1/znodes/elsewhere", &[], vec![b'x'; DATA_BYTES_MAX]).await;
    }
    let old = read_since(since).await;
    assert_eq!((&old.json()["full"], &old.json()["sign"]), (&json!(true), &delta["sign"]));
    let tag = [("if-none-match", old.header("etag").unwrap())];
    let uri = format!("GET /v1/services/web?since={since}");
    assert_eq!(api.send(&uri, &tag, "").await.status, 304);
    assert_eq!(api.get("/v1/services/none?since=1").await.status, 404);
}

#[tokio::test]
async fn versions_show_which_services_have_changed() {
    let api = TestApi::new().await;
    let (_, token) = api.open_long_session().await;
    register(&api, &token, "web", "a", 1).await;

    let response = api.send_streaming("GET /v1/version/watch", &[], "").await;
    let mut stream = response.into_body().into_data_stream();
    let mut buffer = String::new();
    let (_, id, data) = next_event(&mut stream, &mut buffer).await;
    let before = api.get("/v1/version").await.json()["zxid"].as_u64();
    assert_eq!((id, data["zxid"].as_u64()), (before, before));

    let sign = checksum_of(&api, "web").await;
    register(&api, &token, "api", "a", 1).await;
    let (_, id, _) = next_event(&mut stream, &mut buffer).await;
    assert!(id > before, "{id:?} {before:?}");
    assert_eq!(checksum_of(&api, "web").await, sign, "the other service has not changed");

    let request = json!({"services": ["web", "none"], "layout": "roost"}).to_string();
    let body = api.post("/v1/versions", request).await.json();
    assert_eq!(body["versions"]["web"]["sign"], json!(sign));
    assert!(body["versions"].get("none").is_none(), "{body}");

    let private_acl = r#"{"acl":[{"perms":"cdrwa","scheme":"digest","id":"u:h"}]}"#;
    api.send("PUT /v1/acl/services/web/providers", &[], private_acl).await;
    // An unreadable service is listed under `refused`, without its version. It does not affect the
    // others.
    let body = api.post("/v1/versions", r#"{"services":["api","web"]}"#).await.json();
    let reason = body["refused"]["web"].as_str().unwrap();
    assert!(reason.contains("its access control list"), "{reason}");
    assert!(body["versions"].get("web").is_none() && body["versions"]["api"]["sign"].is_string());

    let many: Vec<String> = (0..1025).map(|n| n.to_string()).collect();
    let rejected = api.post("/v1/versions", json!({"services": many}).to_string()).await;
    assert_eq!(rejected.error(), (400, "bad_arguments".to_owned()));
}

#[tokio::test]
async fn many_streams_of_a_flapping_instance_cost_a_fiftieth_of_whole_lists() {
    const INSTANCES: usize = 1_000;
    const FLAPS: usize = 60;
    const STREAMS: usize = 10;
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;

    let provider = |n: usize| {
        json!({"service": "web", "id": format!("i{n:04}"), "host": "10.0.0.1", "port": n + 1,
        "metadata": {"zone": "a", "release": "2026-11-30"}})
    };
    let request =
        json!({"providers": (0..INSTANCES).map(provider).collect::<Vec<_>>()}).to_string();
    assert_eq!(
        api.send("POST /v1/register", &[("roost-session", &token)], request).await.status,
        200
    );
    let list_bytes = api.get("/v1/services/web").await.body.len();

    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        let (mut stream, mut buffer) = open_stream(&api, json!([{"name": "web"}])).await;
        let (kind, _, data) = next_event(&mut stream, &mut buffer).await;
        assert_eq!(
            (kind.as_str(), data["upsert"].as_array().unwrap().len()),
            ("snapshot", INSTANCES)
        );
        let mut copy = ListCopy::default();
        copy.apply(&data);
        streams.push((stream, buffer, copy));
    }

    let mut delta_bytes = 0;
    let mut checksum = String::new();
    for flap in 0..FLAPS {
        match flap % 2 {
            0 => deregister(&api, "web", "i0500").await,
            _ => register(&api, &token, "web", "i0500", 100).await,
        }
        checksum = checksum_of(&api, "web").await;
        for (stream, buffer, copy) in &mut streams {
            let (kind, id, data) = next_event(stream, buffer).await;
            assert_eq!((kind.as_str(), &data["sign"]), ("delta", &json!(checksum)));
            // Add the size of an event's framing: its field names, ID and terminator.
            delta_bytes += data.to_string().len() + 40 + id.map_or(0, |id| id.to_string().len());
            copy.apply(&data);
        }
    }

    for (_, _, copy) in &streams {
        assert_eq!((copy.checksum(), copy.0.len()), (checksum.clone(), INSTANCES));
    }
    let full_list_bytes = list_bytes * FLAPS * STREAMS;
    println!(
        "{delta_bytes} bytes of deltas, {full_list_bytes} of lists: {:.3} %",
        delta_bytes as f64 * 100.0 / full_list_bytes as f64
    );
    assert!(delta_bytes * 50 <= full_list_bytes, "{delta_bytes} of {full_list_bytes}");
}

#[tokio::test]
async fn a_stream_can_watch_the_maximum_number_of_services() {
    let api = TestApi::new().await;
    let (_, token) = api.open_long_session().await;
    let names: Vec<String> = (0..STREAM_SERVICES_MAX).map(|n| format!("s{n}")).collect();
    let request: Vec<_> = names.iter().map(|name| json!({ "name": name })).collect();

    // Each custom layout adds another path to watch for every service.
    for n in 0..LAYOUTS_MAX {
        let pattern = format!("/own{n}/{{service}}/{{id}}");
        let policy = json!({"reason": "r", "pattern": pattern, "read": "address_data"}).to_string();
        let set = api.send(&format!("PUT /v1/policies/layout/l{n}"), &[], policy).await;
        assert_eq!(set.status, 200, "{}", set.json());
    }

    drop(open_stream(&api, json!(request)).await);
    for name in &names {
        register(&api, &token, name, "a", 1).await;
    }
    drop(open_stream(&api, json!(request)).await);
}

#[tokio::test]
async fn a_lagging_stream_gets_one_reset_and_full_lists() {
    let api = TestApi::new().await;
    let (_, token) = api.open_long_session().await;
    register(&api, &token, "web", "a", 1).await;

    let services = json!([{"name": "web"}, {"name": "later"}]);
    let (mut stream, mut buffer) = open_stream(&api, services).await;
    let (kind, id, _) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), id), ("snapshot", None), "there is more to come from this state");
    let (kind, id, data) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), &data["upsert"]), ("snapshot", &json!([])));
    assert!(id.is_some());

    register(&api, &token, "later", "l", 1).await;
    let (kind, _, data) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), &data["upsert"][0]["id"]), ("delta", &json!("l")));

    // Overflow the subscription's mailbox.
    let path = "PUT /v1/znodes/services/web/providers/a";
    let data = |n: usize| json!({"host": "h", "port": 1, "weight": n}).to_string();
    let puts = (0..=MAILBOX_MESSAGES_MAX).map(|n| api.send(path, &[], data(n)));
    for put in futures::future::join_all(puts).await {
        assert_eq!(put.status, 200);
    }

    let (kind, _, data) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), &data["reason"]), ("reset", &json!("skipped")));
    let mut copies = BTreeMap::new();
    for _ in 0..2 {
        let (kind, _, data) = next_event(&mut stream, &mut buffer).await;
        assert_eq!(kind, "snapshot");
        let mut copy = ListCopy::default();
        copy.apply(&data);
        copies.insert(data["service"].as_str().unwrap().to_owned(), copy.checksum());
    }
    assert_eq!(copies["web"], checksum_of(&api, "web").await);

    register(&api, &token, "web", "b", 1).await;
    assert_eq!(
        next_event(&mut stream, &mut buffer).await.0,
        "delta",
        "the stream continues after one reset"
    );

    // A client that resumes gets a delta, or nothing if the service is unchanged. A zxid from the
    // future causes a reset.
    let zxid = api.get("/v1/version").await.json()["zxid"].as_u64().unwrap();
    deregister(&api, "web", "b").await;
    let again = json!([{"name": "web", "since": zxid}, {"name": "later", "since": zxid}]);
    let (mut stream, mut buffer) = open_stream(&api, again).await;
    let (kind, id, data) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), &data["remove"]), ("delta", &json!(["/services/web/providers/b"])));
    assert_eq!(id, None);
    let (kind, id, _) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), id), ("progress", Some(zxid + 1)));

    let (mut stream, mut buffer) =
        open_stream(&api, json!([{"name": "web", "since": 99_999}])).await;
    let (kind, _, data) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), &data["reason"]), ("reset", &json!("not_reached")));
    assert_eq!(next_event(&mut stream, &mut buffer).await.0, "snapshot");
}

#[tokio::test]
async fn a_lost_delta_is_detected_by_the_next_checksum() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let (mut stream, mut buffer, mut copy) = register_and_watch(&api, &token).await;

    register(&api, &token, "web", "lost", 1).await;
    drop(next_event(&mut stream, &mut buffer).await);
    register(&api, &token, "web", "c", 1).await;
    let (_, _, data) = next_event(&mut stream, &mut buffer).await;
    copy.apply(&data);
    assert_ne!(json!(copy.checksum()), data["sign"], "the copy has missed a change");
    assert_ne!(copy.checksum(), checksum_of(&api, "web").await);

    let whole = api.get("/v1/services/web?since=18446744073709551615").await.json();
    copy.apply(&whole);
    assert_eq!(copy.checksum(), checksum_of(&api, "web").await);
}

#[tokio::test]
async fn a_resumed_stream_waits_for_its_wave() {
    let api = TestApi::new().await;
    api.post("/v1/znodes/roost/effects?parents=true", "").await;
    // Register without a session, which would expire when the test advances the clock.
    let list = "/v1/znodes/services/web/providers";
    let data = r#"{"host":"10.0.0.1","port":80}"#;
    api.post(&format!("{list}/a?parents=true"), data).await;

    // The interval is so long that only the first wave runs during the test. This client's address
    // belongs to a later wave.
    let slow_waves =
        r#"{"reason":"r","pattern":"/services/**","wave_interval_ms":60000,"ttl_s":600}"#;
    assert_eq!(api.send("PUT /v1/policies/notify/calm", &[], slow_waves).await.status, 200);

    let since = api.node.local().zxid().0;
    assert_eq!(api.post(&format!("{list}/b"), data).await.status, 201);
    let known = json!({"name": "web", "since": since});
    let (mut both, mut buffer) = open_stream(&api, json!([known, {"name": "other"}])).await;
    let (kind, _, data) = next_event(&mut both, &mut buffer).await;
    assert_eq!(
        (kind.as_str(), &data["service"]),
        ("delta", &json!("web")),
        "one service is requested again"
    );

    let (mut stream, mut buffer) = open_stream(&api, json!([known])).await;
    tokio::time::pause();
    let keep_alive = stream.next().await.unwrap().unwrap();
    tokio::time::resume();
    assert_eq!(&keep_alive[..], b":\n\n", "the position is unchanged");

    // A change that comes with an effect is urgent, and does not wait for the wave.
    let ops = json!([{"op": "create", "path": "/services/web/providers/c"},
        {"op": "create", "path": "/roost/effects/c"}]);
    assert_eq!(api.post("/v1/multi", json!({ "ops": ops }).to_string()).await.status, 200);
    let (kind, id, data) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), id), ("delta", Some(api.node.local().zxid().0)), "an urgent change");
    assert_eq!((&data["full"], data["upsert"].as_array().unwrap().len()), (&json!(false), 1));
}

#[tokio::test]
async fn a_stream_shows_what_its_reader_may_read() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let (mut stream, mut buffer, mut copy) = register_and_watch(&api, &token).await;

    let root = [("authorization", "Basic c3VwZXI6dGVzdA==")];
    let private_acl = r#"{"acl":[{"perms":"cdrwa","scheme":"digest","id":"u:h"}]}"#;
    assert_eq!(
        api.send("PUT /v1/acl/services/web/providers/a", &root, private_acl).await.status,
        200
    );
    let data = r#"{"host":"secret","port":1}"#;
    let put = api.send("PUT /v1/znodes/services/web/providers/a", &root, data).await;
    assert_eq!(put.status, 200);

    assert_eq!(next_event(&mut stream, &mut buffer).await.0, "reset");
    let (_, _, data) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((&data["upsert"], &data["unparsable"][0]["id"]), (&json!([]), &json!("a")));
    assert!(!data.to_string().contains("secret"), "{data}");
    copy.apply(&data);

    let whole = api.get("/v1/services/web?since=99999").await.json();
    assert_eq!(
        (&whole["unparsable"][0]["id"], copy.checksum()),
        (&json!("a"), whole["sign"].as_str().unwrap().to_owned())
    );

    // Once the list itself is unreadable, a new request gets an error instead of an empty list.
    api.send("PUT /v1/acl/services/web/providers", &[], private_acl).await;
    let request = json!({"services": [{"name": "web"}]}).to_string();
    assert_eq!(api.post("/v1/watch", request).await.error(), (403, "no_auth".to_owned()));

    for invalid in [vec![json!({"name": "a"}); 201], vec![json!({"name": ""})]] {
        let invalid = json!({ "services": invalid }).to_string();
        assert_eq!(api.post("/v1/watch", invalid).await.error(), (400, "bad_arguments".to_owned()));
    }
}

#[tokio::test]
async fn the_instances_of_a_deleted_service_have_left() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let (mut stream, mut buffer, mut copy) = register_and_watch(&api, &token).await;

    let paths = ["/services/web/providers/a", "/services/web/providers", "/services/web"];
    let ops = paths.map(|path| json!({"op": "delete", "path": path}));
    let done = api.post("/v1/multi", json!({ "ops": ops }).to_string()).await;
    assert_eq!(done.status, 200, "{}", done.text());

    let (kind, _, data) = next_event(&mut stream, &mut buffer).await;
    // This must be a delta. Clients keep instances that are missing from a snapshot, because those
    // may only be partitioned.
    assert_eq!((kind.as_str(), &data["remove"]), ("delta", &json!([paths[0]])));
    copy.apply(&data);
    assert_eq!((&data["silent"], &data["sign"]), (&json!([]), &json!(copy.checksum())));

    register(&api, &token, "web", "b", 1).await;
    let (kind, _, data) = next_event(&mut stream, &mut buffer).await;
    copy.apply(&data);
    assert_eq!((kind.as_str(), &data["sign"]), ("delta", &json!(copy.checksum())));
}

#[tokio::test]
async fn an_etcd_key_that_stops_being_a_registration_has_left() {
    let api = TestApi::new().await;
    let lease = SessionId::from_lease(7);
    let grant = Op::Grant { lease, timeout_ms: 600_000, password: [1; 16] };
    api.node.submit_ok(SessionId::NONE, grant).await;

    let put = async |key: &str, value: &str| {
        let (key, value) = (Data::new(key.as_bytes()), Some(Data::new(value.as_bytes())));
        let put = KeyRequest::Put { key, value, lease: Some(lease), wants_former: false };
        api.node.submit_ok(SessionId::NONE, Op::Keys(KeyTxn::from_request(put))).await;
    };
    put("web/a", r#"{"Addr":"10.0.0.1:80"}"#).await;
    put("web/b", r#"{"Addr":"10.0.0.2:80"}"#).await;

    let (mut stream, mut buffer) = open_stream(&api, json!([{"name": "web"}])).await;
    let snapshot = next_event(&mut stream, &mut buffer).await.2;
    let since = &snapshot["to"];

    // Consumers must not learn the name of a key that never was a registration.
    put("web/secret", "first").await;
    put("web/secret", "second").await;
    put("web/b", "retired").await;
    let expected = json!([snapshot["upsert"][1]["path"]]);

    assert_eq!(next_event(&mut stream, &mut buffer).await.2["remove"], expected);

    let polled = api.get(&format!("/v1/services/web?since={since}")).await.json();
    assert_eq!(polled["remove"], expected);

    let (mut resumed, mut buffer) =
        open_stream(&api, json!([{"name": "web", "since": since}])).await;
    assert_eq!(next_event(&mut resumed, &mut buffer).await.2["remove"], expected);
}

#[tokio::test]
async fn an_etcd_key_that_is_taken_over_as_a_lock_has_left() {
    let api = TestApi::new().await;
    let key = Data::new(b"web/7587848943239472");
    let put_with_new_lease = async |number: i64, conditions: Vec<KeyCondition>| {
        let lease = SessionId::from_lease(number);
        let grant = Op::Grant { lease, timeout_ms: 600_000, password: [1; 16] };
        api.node.submit_ok(SessionId::NONE, grant).await;

        let (key, value) = (key.clone(), Some(Data::new(b"10.0.0.1:80")));
        let put = KeyRequest::Put { key, value, lease: Some(lease), wants_former: false };
        let txn = KeyTxn { conditions, ..KeyTxn::from_request(put) };
        api.node.submit_ok(SessionId::NONE, Op::Keys(txn)).await;
    };

    // Another instance keeps the service in existence.
    let (_, token) = api.open_long_session().await;
    register(&api, &token, "web", "a", 1).await;
    put_with_new_lease(7, Vec::new()).await;
    let before = api.get("/v1/services/web?since=99999").await.json();

    // A bare address that is written conditionally is taken for the holder of a lock.
    let range = KeyRange::single(key.clone());
    let exists =
        KeyCondition { range, relation: Relation::Greater, than: CompareTarget::Modified(0) };
    put_with_new_lease(8, vec![exists]).await;

    let delta = api.get(&format!("/v1/services/web?since={}", before["to"])).await.json();
    assert_eq!(delta["remove"], json!(["/etcd/web/=7587848943239472"]));
}

#[tokio::test]
async fn an_admission_policy_interrupts_only_the_service_that_it_denies() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    register(&api, &token, "web", "a", 1).await;
    let (mut stream, mut buffer) =
        open_stream(&api, json!([{"name": "web"}, {"name": "api"}])).await;
    let mut expect = async |expected: &[(&str, &str)]| {
        for expected in expected {
            let (kind, _, data) = next_event(&mut stream, &mut buffer).await;
            assert_eq!((kind.as_str(), data["service"].as_str().unwrap_or_default()), *expected);
        }
    };
    expect(&[("snapshot", "web"), ("snapshot", "api")]).await;

    let policy = json!({
        "pattern": "/services/web/**", "reason": "r",
        "deny": [{"what": "subscribe", "who": ["anyone"]}],
    });
    let set = api.send("PUT /v1/policies/admission/closed", &[], policy.to_string()).await;
    assert!(set.status < 300, "{}", set.text());
    expect(&[("reset", ""), ("error", "web"), ("snapshot", "api")]).await;

    let request = json!({"services": [{"name": "web"}]}).to_string();
    assert_eq!(api.post("/v1/watch", request).await.error(), (403, "no_auth".to_owned()));

    assert_eq!(
        api.send("DELETE /v1/policies/admission/closed?reason=r", &[], "").await.status,
        200
    );
    expect(&[("reset", ""), ("snapshot", "web"), ("snapshot", "api")]).await;
}
