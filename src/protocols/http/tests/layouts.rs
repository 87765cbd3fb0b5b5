//! Subscribers of a service are notified of every change to its layout.

use axum::body::BodyDataStream;
use futures::StreamExt;
use serde_json::{Value, json};

use roost_core::tree::{Loader, SnapshotWriter};
use roost_net::testing::PollDeadline;

use super::health::set_health_at;
use super::increments::{ListCopy, checksum_of, open_stream};
use super::{TestApi, next_event};

const SPRING: &str = r#"{"name":"shop","id":"5c8a","address":"192.168.2.9","port":8080,"sslPort":null,"payload":{"@class":
    "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance","id":"shop","name":"shop","metadata":{
    "instance_status":"OUT_OF_SERVICE","zone":"b"}},"registrationTimeUTC":1573000000000,"serviceType":"DYNAMIC","uriSpec":
    null}"#;

/// Creates an ephemeral znode and its parents, as a framework would.
pub(super) async fn create_ephemeral(api: &TestApi, token: &str, path: &str, data: &str) {
    let escaped = path.replace('%', "%25");
    let uri = format!("POST /v1/znodes{escaped}?mode=ephemeral&parents=true");
    let response = api.send(&uri, &[("roost-session", token)], data.to_owned()).await;
    assert_eq!(response.status, 201, "{path}: {}", response.json());
}

async fn get_service(api: &TestApi, name: &str) -> Value {
    let response = api.get(&format!("/v1/services/{name}")).await;
    assert_eq!(response.status, 200, "{name}: {}", response.json());
    response.json()
}

/// Returns the warnings about a proposed policy, as one text.
async fn policy_warnings(api: &TestApi, kind: &str, policy: Value) -> String {
    let body = json!({ "kind": kind, "policy": policy }).to_string();
    let response = api.post("/v1/policies/test", body).await;
    assert_eq!(response.status, 200, "{}", response.json());
    response.json().get("warnings").map_or_else(String::new, Value::to_string)
}

#[tokio::test]
async fn a_policy_whose_pattern_is_at_the_wrong_level_gets_a_warning() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    create_ephemeral(&api, &token, "/services/web/providers/a", r#"{"host":"h","port":1}"#).await;

    for (kind, pattern, expected) in [
        ("liveness", "/services/web", Some("/services/web/providers")),
        ("liveness", "/services/web/providers/*", Some("/services/web/providers")),
        ("removal", "/services/web", Some("/services/web/providers")),
        ("folders", "/services/web/providers", Some("/services/web")),
        ("liveness", "/services/web/providers", None),
        ("liveness", "/services/future", None),
        ("folders", "/services/web/**", None),
    ] {
        let warnings =
            policy_warnings(&api, kind, json!({ "pattern": pattern, "reason": "r" })).await;
        let advice =
            warnings.split_once("must match ").map(|(_, path)| path.trim_end_matches(['"', ']']));
        assert_eq!(advice, expected, "{kind} {pattern}");
    }
}

#[tokio::test]
async fn an_unchanged_service_returns_304() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    create_ephemeral(&api, &token, "/services/web/providers/a", r#"{"host":"h","port":1}"#).await;
    let first = api.get("/v1/services/web").await;
    let tag = first.header("etag").unwrap().to_owned();
    let get_if_changed =
        async || api.send("GET /v1/services/web", &[("if-none-match", &tag)], "").await;

    api.post("/v1/znodes/elsewhere", "").await;
    let same = get_if_changed().await;
    assert_eq!((same.status, same.body.len(), same.header("etag")), (304, 0, Some(tag.as_str())));

    // A new consumer changes the ETag, but not the checksum of the instances.
    create_ephemeral(&api, &token, "/services/web/consumers/c", "{}").await;
    let changed = get_if_changed().await;
    assert_eq!((changed.status, &changed.json()["sign"]), (200, &first.json()["sign"]));

    api.send("PUT /v1/znodes/services/web/providers/a", &[], r#"{"host":"h","port":2}"#).await;
    let changed = get_if_changed().await.json();
    assert_ne!(changed["sign"], first.json()["sign"]);
    assert_eq!(changed["providers"][0]["port"], 2);
}

const MESH: &str = "/mesh/{namespace}/{group}/{service}/nodes/n-{id}";

fn mesh() -> Value {
    json!({"reason": "our own", "pattern": MESH, "read": "json",
        "fields": {"address": "/net/addr", "status": "state", "metadata": "tags"}})
}

/// Asserts that the service index matches the znodes and layouts, and that both survive a snapshot
/// round trip.
fn assert_index_consistent(api: &TestApi) {
    let tree = api.node.local();
    assert_eq!(tree.scan_services(), *tree.services());

    let mut writer = SnapshotWriter::new((*tree).clone());
    let mut loader = Loader::default();
    while let Some(chunk) = writer.next_chunk() {
        loader.feed(&chunk).unwrap();
    }
    let loaded = loader.into_tree().unwrap();
    assert_eq!((loaded.layouts(), loaded.services()), (tree.layouts(), tree.services()));
}

/// Reads a stream to its end, and asserts that it has no further instance events.
async fn assert_stream_ends(mut stream: BodyDataStream) {
    while let Some(chunk) = stream.next().await {
        let text = String::from_utf8_lossy(&chunk.unwrap()).into_owned();
        assert!(!text.contains("delta") && !text.contains("snapshot"), "{text}");
    }
}

#[tokio::test]
async fn subscribers_see_every_change_of_a_services_layout() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    create_ephemeral(&api, &token, "/mesh/pay/a", "10.0.0.5:80").await;
    create_ephemeral(&api, &token, "/services/pay/providers/b", r#"{"host":"h","port":1}"#).await;
    create_ephemeral(&api, &token, "/services/web/providers/w", r#"{"host":"h","port":2}"#).await;

    let (mut web, mut web_buffer) = open_stream(&api, json!([{"name": "web"}])).await;
    assert_eq!(next_event(&mut web, &mut web_buffer).await.0, "snapshot");

    let layout = |name: &str, read: &str| {
        let policy = json!({"reason": "r", "pattern": "/mesh/{service}/{id}", "read": read});
        (format!("PUT /v1/policies/layout/{name}"), policy.to_string())
    };
    let delete = |name: &str| (format!("DELETE /v1/policies/layout/{name}"), String::new());
    let mut addresses = Vec::new();
    for (uri, body) in [
        layout("mesh", "json"),
        layout("mesh", "address_data"),
        // If two layouts match the same list, the first by name wins, regardless of age.
        layout("a", "json"),
        delete("a"),
        delete("mesh"),
    ] {
        set_health_at(&api, "/mesh/pay/a", addresses.len() % 2 == 0).await;
        assert_index_consistent(&api);

        // Record the state that a polling client and a streaming client have.
        let full = api.get("/v1/services/pay?since=99999").await;
        let mut polled = ListCopy::default();
        let mut streamed = ListCopy::default();
        polled.apply(&full.json());
        let since = full.json()["to"].as_u64().unwrap();
        let tag = api.get("/v1/services/pay").await.header("etag").unwrap().to_owned();
        let (mut stream, mut buffer) =
            open_stream(&api, json!([{"name": "pay", "since": since}])).await;
        assert_eq!(next_event(&mut stream, &mut buffer).await.0, "progress");
        let before = checksum_of(&api, "pay").await;

        assert_eq!(api.send(&uri, &[], body).await.status, 200, "{uri}");
        assert_index_consistent(&api);
        let sign = checksum_of(&api, "pay").await;
        assert_ne!(sign, before, "{uri}");
        let shown = api.send("GET /v1/services/pay", &[("if-none-match", &tag)], "").await;
        assert_eq!(shown.status, 200, "{uri}");
        let providers = shown.json()["providers"].as_array().unwrap().clone();
        addresses.push(
            providers.iter().map(|provider| provider["host"].to_string()).collect::<String>(),
        );

        let polled_now = api.get(&format!("/v1/services/pay?since={since}")).await.json();
        polled.apply(&polled_now);
        assert_eq!(polled.checksum(), sign, "{uri}: {polled_now}");

        assert_stream_ends(stream).await;
        let (mut stream, mut buffer) =
            open_stream(&api, json!([{"name": "pay", "since": since}])).await;
        let (_, _, update) = next_event(&mut stream, &mut buffer).await;
        streamed.apply(&update);
        assert_eq!(streamed.checksum(), sign, "{uri}: {update}");
        assert_eq!(update["upsert"].as_array().unwrap().len(), providers.len());
    }

    let both = r#""10.0.0.5""h""#;
    let native_only = r#""h""#;
    assert_eq!(addresses, [native_only, both, native_only, both, native_only]);

    // Streams that the change does not affect stay open.
    create_ephemeral(&api, &token, "/services/web/providers/x", r#"{"host":"h","port":3}"#).await;
    let mut update = next_event(&mut web, &mut web_buffer).await;
    let deadline = PollDeadline::start();
    while update.0 == "progress" {
        deadline.check();
        update = next_event(&mut web, &mut web_buffer).await;
    }
    assert_eq!((update.0.as_str(), &update.2["upsert"][0]["id"]), ("delta", &json!("x")));
}

/// Returns how many providers in `list` removal protection counts.
fn protected_count(api: &TestApi, list: &str) -> u64 {
    api.node.local().providers(list, 0).0
}

#[tokio::test]
async fn a_custom_layout_can_be_tested_set_replaced_and_removed() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let entry = json!({"net": {"addr": "10.0.0.5:80"}, "state": "UP", "tags": {"zone": "b"}});
    let list = "/mesh/red/g/pay/nodes";
    create_ephemeral(&api, &token, &format!("{list}/n-1"), &entry.to_string()).await;
    create_ephemeral(&api, &token, &format!("{list}/n-2"), "10.0.0.6:80").await;
    create_ephemeral(&api, &token, &format!("{list}/leader"), &entry.to_string()).await;

    let other = json!({"path": "/mesh/red/g/pay/n-3", "data": "x"});
    let test = json!({"kind": "layout", "policy": mesh(), "write": other}).to_string();
    let tested = api.post("/v1/policies/test", test).await.json();
    let entries = tested["entries"].as_array().unwrap();
    let by_id = |id: &str| {
        entries.iter().find(|item| item["path"].as_str().unwrap().ends_with(id)).unwrap()
    };
    assert_eq!(
        (&by_id("n-1")["address"], &by_id("n-1")["group"]),
        (&json!("10.0.0.5:80"), &json!("g"))
    );
    assert_eq!(
        (&by_id("n-1")["service"], &by_id("n-1")["namespace"]),
        (&json!("pay"), &json!("red"))
    );
    for (id, word) in [("n-2", "JSON"), ("n-3", "path"), ("leader", "path")] {
        assert!(by_id(id)["reason"].as_str().unwrap().contains(word), "{tested}");
    }
    assert_eq!(
        api.get("/v1/services/pay?namespace=red").await.status,
        404,
        "a dry run changes nothing"
    );

    let url = "/v1/policies/layout/mesh";
    assert_eq!(protected_count(&api, list), 0);
    assert_eq!(api.send(&format!("PUT {url}"), &[], mesh().to_string()).await.status, 200);
    assert_index_consistent(&api);
    assert_eq!(protected_count(&api, list), 1, "listed instances are protected");

    let pay = async || api.get("/v1/services/pay?namespace=red").await;
    let shown = pay().await.json();
    let [provider] = &shown["providers"].as_array().unwrap()[..] else { panic!("{shown}") };
    assert_eq!((&provider["host"], &provider["port"]), (&json!("10.0.0.5"), &json!(80)));
    assert_eq!((&provider["layout"], &provider["status"]), (&json!("mesh"), &json!("up")));
    assert_eq!((&provider["group"], &provider["metadata"]["zone"]), (&json!("g"), &json!("b")));
    assert_eq!(shown["unparsable"][0]["path"], format!("{list}/n-2"));
    let listed = api.get("/v1/services?namespace=red&layout=mesh&group=g").await.json();
    assert_eq!(listed["services"][0]["name"], "pay", "{listed}");
    assert_eq!(listed["services"][0]["layouts"], json!(["mesh"]));

    // Subscribers are notified of instances in the custom layout.
    let body = json!({"services": [{"name": "pay", "namespace": "red"}]}).to_string();
    let mut stream =
        api.send_streaming("POST /v1/watch", &[], body).await.into_body().into_data_stream();
    let mut buffer = String::new();
    assert_eq!(next_event(&mut stream, &mut buffer).await.0, "snapshot");
    create_ephemeral(&api, &token, &format!("{list}/n-3"), &entry.to_string()).await;
    let (kind, _, delta) = next_event(&mut stream, &mut buffer).await;
    let upsert = &delta["upsert"][0];
    assert_eq!(
        (kind.as_str(), &upsert["id"], &upsert["layout"]),
        ("delta", &json!("n-3"), &json!("mesh"))
    );
    assert_eq!(delta["sign"], pay().await.json()["sign"]);
    assert_index_consistent(&api);

    // A new pattern replaces the old one, and removing the policy removes the service.
    let mut moved = mesh();
    moved["pattern"] = json!("/mesh/*/*/{service}/{id}/n-{id}");
    assert_eq!(api.send(&format!("PUT {url}"), &[], moved.to_string()).await.status, 400);
    moved["pattern"] = json!("/mesh/*/{service}/*/nodes/{id}");
    assert_eq!(api.send(&format!("PUT {url}"), &[], moved.to_string()).await.status, 200);
    assert_index_consistent(&api);
    assert_eq!(pay().await.status, 404);
    assert_eq!(get_service(&api, "g").await["providers"].as_array().unwrap().len(), 3);
    assert_eq!(protected_count(&api, list), 3);

    assert_eq!(api.send(&format!("DELETE {url}"), &[], "").await.status, 200);
    assert_index_consistent(&api);
    assert_eq!(protected_count(&api, list), 0);
    assert_eq!(api.get("/v1/services/g").await.status, 404);
    assert_eq!(api.get(&format!("/v1/children{list}")).await.status, 200, "the znodes stay");
}

#[tokio::test]
async fn an_interface_has_the_instances_of_the_applications_that_its_mapping_names() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let mapping = "/v1/znodes/dubbo/mapping/org.Pay";
    assert_eq!(api.post(&format!("{mapping}?parents=true"), "shop").await.status, 201);
    let pay = async |query: &str| api.get(&format!("/v1/services/org.Pay{query}")).await;
    assert_eq!(pay("").await.json()["providers"], json!([]), "no instance provides it yet");

    let dubbo_instance = |port: u16| {
        let payload = json!({"metadata": {"dubbo.metadata.revision": "r1"}});
        json!({"address": "10.0.0.5", "port": port, "payload": payload}).to_string()
    };
    create_ephemeral(&api, &token, "/services/shop/10.0.0.5:20880", &dubbo_instance(20880)).await;
    create_ephemeral(&api, &token, "/services/shop/5c8a", SPRING).await;
    create_ephemeral(&api, &token, "/services/till/10.0.0.5:20881", &dubbo_instance(20881)).await;

    let ports = |shown: &Value| -> Vec<Value> {
        shown["providers"]
            .as_array()
            .unwrap()
            .iter()
            .map(|provider| provider["port"].clone())
            .collect()
    };
    let shown = pay("").await.json();
    assert_eq!(ports(&shown), [20880], "non-Dubbo instances do not provide it");
    assert_eq!(shown["providers"][0]["layout"], "dubbo_application");
    let listed = api.get("/v1/services?prefix=org.Pay").await.json();
    assert_eq!(listed["services"][0]["layouts"], json!(["curator"]), "{listed}");

    // An instance that also registers by interface is listed once, with both origins.
    let url = "dubbo%3A%2F%2F10.0.0.5%3A20880%2Forg.Pay%3Fweight%3D7";
    create_ephemeral(&api, &token, &format!("/dubbo/org.Pay/providers/{url}"), "").await;
    let both = pay("").await.json();
    let merged = &both["providers"][0];
    assert_eq!((ports(&both).len(), &merged["layout"]), (1, &json!("dubbo")));
    assert_eq!(merged["origins"][0]["path"], "/services/shop/10.0.0.5:20880");

    // When the mapping changes, a polling client gets the full list, and streams end so that their
    // clients reconnect.
    let since = api.node.local().zxid().0;
    let body = r#"{"services":[{"name":"org.Pay"}]}"#;
    let mut stream =
        api.send_streaming("POST /v1/watch", &[], body).await.into_body().into_data_stream();
    let mut buffer = String::new();
    let (_, _, snapshot) = next_event(&mut stream, &mut buffer).await;
    assert_eq!(snapshot["upsert"].as_array().unwrap().len(), 3, "{snapshot}");
    assert_eq!(snapshot["sign"], both["sign"]);
    assert_eq!(pay(&format!("?since={since}")).await.status, 304);

    assert_eq!(api.send(&format!("PUT {mapping}"), &[], "shop,till").await.status, 200);
    assert_stream_ends(stream).await;
    let delta = pay(&format!("?since={since}")).await.json();
    assert_eq!((&delta["full"], delta["upsert"].as_array().unwrap().len()), (&json!(true), 4));
    assert_eq!(ports(&pay("").await.json()), [20881, 20880], "sorted by id");
    assert_index_consistent(&api);

    let since = api.node.local().zxid().0;
    let known = json!([{"name": "org.Pay", "since": since}]);
    let (mut stream, mut buffer) = open_stream(&api, known.clone()).await;
    assert_eq!(next_event(&mut stream, &mut buffer).await.0, "progress");
    assert_eq!(api.send("DELETE /v1/znodes/dubbo/mapping/org.Pay", &[], "").await.status, 200);
    assert_eq!(ports(&pay("").await.json()), [20880]);
    assert_stream_ends(stream).await;

    let delta = pay(&format!("?since={since}")).await.json();
    let (mut stream, mut buffer) = open_stream(&api, known).await;
    let (kind, _, update) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), &update), ("snapshot", &delta), "no applications remain");
    assert_eq!((&delta["full"], delta["upsert"].as_array().unwrap().len()), (&json!(true), 1));
}
