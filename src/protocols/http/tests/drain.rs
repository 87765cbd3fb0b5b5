use std::time::Duration;

use serde_json::{Value, json};

use roost_cluster::node::{Delivery, Node, Subscription, testing};
use roost_core::tree::Tree;
use roost_core::types::{ClusterMode, FEATURE_LEVEL_MAX, Op, Requirement, SessionId, ZnodePath};
use roost_core::watch::{Filter, WatchKind};
use roost_net::testing::PollDeadline;

use super::{TestApi, advance_time, advance_until};

const PATH: &str = "/services/web/providers/a";
const DRAIN: &str = "POST /v1/services/web/providers/a/drain";

async fn register(api: &TestApi, token: &str) {
    let provider = json!({"id": "a", "host": "10.0.0.1", "port": 1, "weight": 7});
    let response = api.register(token, "web", provider).await;
    assert!(response.status < 300, "{}", response.json());
}

async fn first_provider(api: &TestApi) -> Value {
    api.get("/v1/services/web").await.json()["providers"][0].clone()
}

/// Subscribes to the providers of `web`, and consumes the snapshot.
async fn subscribe(api: &TestApi) -> Subscription {
    subscribe_to(api, "/services/web/providers").await
}

async fn subscribe_to(api: &TestApi, list: &str) -> Subscription {
    let path = ZnodePath::parse(list).unwrap();
    let filter = Filter { path, kind: WatchKind::ChildrenData };
    let mut subscription = api.node.subscribe(vec![filter], None, 0).unwrap();
    let first = subscription.next(Duration::from_secs(30)).await;
    assert!(matches!(first, Some(Delivery::Snapshot { .. })));
    subscription
}

/// Returns, for each subscriber, whether it has seen the last change.
async fn seen_by(api: &TestApi) -> Vec<bool> {
    let body = api.get("/v1/services/web/subscribers").await.json();
    assert_eq!(body["subscribers"][0]["list"], "/services/web/providers", "{body}");
    let subscribers = body["subscribers"].as_array().unwrap();
    subscribers.iter().map(|subscriber| subscriber["has_seen"].as_bool().unwrap()).collect()
}

/// Returns the numbers of notified and lagging subscribers in a drain response.
fn counts(progress: &Value) -> (u64, u64) {
    assert_eq!(progress["unknown"], json!([]), "{progress}");
    (progress["notified"].as_u64().unwrap(), progress["lagging"].as_u64().unwrap())
}

#[tokio::test]
async fn a_drain_reports_progress_and_removes_the_provider_at_its_deadline() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let auth = [("roost-session", token.as_str())];
    register(&api, &token).await;
    let mut active = subscribe(&api).await;
    let stalled = subscribe(&api).await;

    let request = r#"{"deadline_ms":600000,"wait":"none","reason":"a restart"}"#;
    assert_eq!(seen_by(&api).await, [true, true]);
    let drained = api.send(DRAIN, &auth, request).await.json();
    assert_eq!(counts(&drained), (0, 2), "{drained}");
    let shown = first_provider(&api).await;
    assert_eq!((&shown["status"], &shown["weight"]), (&json!("draining"), &json!(0)));

    let delivery = active.next(Duration::from_secs(30)).await;
    assert!(matches!(delivery, Some(Delivery::Messages { .. })));
    assert_eq!(seen_by(&api).await, [true, false]);
    let progress = || api.get("/v1/services/web/providers/a/drain");
    let seen = progress().await.json();
    assert_eq!((counts(&seen), &seen["zxid"]), ((1, 1), &drained["zxid"]));

    // A stalled subscriber does not delay the response beyond `wait_ms`.
    let again = api.send(DRAIN, &auth, r#"{"deadline_ms":600000,"wait_ms":100}"#).await.json();
    assert_eq!(counts(&again), (1, 1));
    assert!(again["zxid"].as_u64() > drained["zxid"].as_u64(), "a different deadline: {again}");

    // Registering again does not cancel the drain.
    register(&api, &token).await;
    let audit = api.get("/v1/audit").await.json();
    assert!(audit.to_string().contains("a restart"), "{audit}");
    assert!(
        !audit.to_string().contains("super"),
        "an identity lent by the node is not logged as the client's: {audit}"
    );

    // Shorten the deadline, and keep the session alive until it passes.
    let sooner = api.send(DRAIN, &auth, r#"{"deadline_ms":1000,"wait":"none"}"#).await;
    assert_eq!(sooner.status, 200);
    drop(stalled);
    let deadline = PollDeadline::start();
    while api.node.local().get(PATH).is_some() {
        deadline.check();
        api.send("GET /v1/services/web", &auth, "").await;
        advance_time(Duration::from_millis(100)).await;
    }
    assert_eq!(progress().await.error(), (404, "no_node".to_owned()));
    assert_eq!(api.node.local().get("/roost/drains").unwrap().num_children(), 0);

    register(&api, &token).await;
    let reregistered = first_provider(&api).await;
    assert_eq!(
        (&reregistered["status"], &reregistered["weight"]),
        (&json!("up"), &json!(7)),
        "it is a different instance"
    );
}

#[tokio::test]
async fn a_heartbeat_tells_the_provider_that_it_is_draining() {
    let api = TestApi::new().await;
    let (session, token) = api.open_session().await;
    let auth = [("roost-session", token.as_str())];
    register(&api, &token).await;
    let heartbeat = format!("PUT /v1/sessions/{session}");
    assert_eq!(api.send(&heartbeat, &auth, "").await.json()["draining"], Value::Null);

    api.send(DRAIN, &auth, r#"{"deadline_ms":600000,"wait":"none"}"#).await;
    assert_eq!(api.send(&heartbeat, &auth, "").await.json()["draining"], 1);
}

#[tokio::test]
async fn a_drain_does_not_affect_a_new_incarnation_with_the_same_id() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let auth = [("roost-session", token.as_str())];
    register(&api, &token).await;

    api.send(DRAIN, &auth, r#"{"deadline_ms":1000,"wait":"none"}"#).await;
    api.send("DELETE /v1/services/web/providers/a", &auth, "").await;
    register(&api, &token).await;

    let deadline = PollDeadline::start();
    while api.node.local().get("/roost/drains").unwrap().num_children() > 0 {
        deadline.check();
        advance_time(Duration::from_millis(100)).await;
    }
    let reregistered = first_provider(&api).await;
    assert_eq!((&reregistered["status"], &reregistered["weight"]), (&json!("up"), &json!(7)));
}

#[tokio::test]
async fn a_draining_dubbo_provider_has_a_configurator_until_it_is_removed() {
    let api = TestApi::new().await;
    let path = "/dubbo/Demo/providers/dubbo%3A%2F%2F10.0.0.1%3A20880%2FDemo";
    let url = format!("/v1/znodes{}?parents=true", path.replace('%', "%25"));
    assert_eq!(api.post(&url, "").await.status, 201);

    let drain = json!({"instance": path, "deadline_ms": 1000, "wait": "none"}).to_string();
    assert_eq!(api.post("/v1/drain", drain).await.status, 200);
    let configurators = |api: &TestApi| {
        let tree = api.node.local();
        let names = tree.get("/dubbo/Demo/configurators").unwrap().children();
        names.map(|path| path.name().to_owned()).collect::<Vec<_>>()
    };
    let names = configurators(&api);
    assert!(names.len() == 1 && names[0].contains("weight%3D0"), "{names:?}");

    let deadline = PollDeadline::start();
    while !configurators(&api).is_empty() {
        deadline.check();
        advance_time(Duration::from_millis(100)).await;
    }
    assert!(api.node.local().get(path).is_none());
    assert_eq!(api.node.local().get("/roost/effects").unwrap().num_children(), 0);
}

/// Since Dubbo 2.7, a drained provider registers again under a modified URL.
#[tokio::test]
async fn the_drain_of_a_dubbo_provider_can_be_seen_changed_and_ended_at_its_new_path() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let auth = [("roost-session", token.as_str())];
    let provider = "/dubbo/com.a.Demo/providers/dubbo%3A%2F%2F10.0.0.5%3A20880%2Fcom.a.Demo";
    let [old, new] = ["", "%3Fweight%3D0"].map(|change| format!("{provider}{change}"));
    let [old_url, new_url] = [&old, &new].map(|path| path.replace('%', "%25"));

    let register = async |url: &str| {
        let create = format!("POST /v1/znodes{url}?mode=ephemeral&parents=true");
        assert_eq!(api.send(&create, &auth, "").await.status, 201);
    };
    let drain = |path: &str, deadline_ms: u64| {
        json!({"instance": path, "deadline_ms": deadline_ms, "wait": "none"}).to_string()
    };
    let drains = || api.node.local().get("/roost/drains").unwrap().num_children();
    let deregister = async |url: &str| {
        assert_eq!(api.send(&format!("DELETE /v1/znodes{url}"), &auth, "").await.status, 200);
    };

    register(&old_url).await;
    assert_eq!(api.send("POST /v1/drain", &auth, drain(&old, 60_000)).await.status, 200);
    deregister(&old_url).await;
    register(&new_url).await;
    for url in [&old_url, &new_url] {
        let progress = api.get(&format!("/v1/drain?instance={url}&wait_ms=60000")).await.json();
        assert_eq!((&progress["path"], &progress["lagging"]), (&json!(old), &json!(0)));
    }

    assert_eq!(api.send("POST /v1/drain", &auth, drain(&new, 600_000)).await.status, 200);
    assert_eq!(drains(), 1, "only the second deadline counts");

    deregister(&new_url).await;
    register(&old_url).await;
    let end = format!("DELETE /v1/drains?instance={old_url}");
    assert_eq!(api.send(&end, &auth, "").await.status, 200);
    assert_eq!(drains(), 0);
}

#[tokio::test]
async fn an_instance_whose_folder_is_gone_is_not_draining() {
    let api = TestApi::new().await;
    let response = api.send("DELETE /v1/drains?instance=/services/web/providers/a", &[], "").await;
    assert_eq!(response.status, 404, "{}", response.json());
}

#[tokio::test]
async fn drains_and_subscribers_work_in_a_namespace() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let auth = [("roost-session", token.as_str())];
    let list = "/ns/red/dubbo/com.a.Demo/providers";
    let dubbo = format!("{list}/dubbo%3A%2F%2F10.0.0.5%3A20880%2Fcom.a.Demo");
    let escaped = dubbo.replace('%', "%25");
    let create = format!("POST /v1/znodes{escaped}?mode=ephemeral&parents=true");
    assert_eq!(api.send(&create, &auth, "").await.status, 201);

    let _subscription = subscribe_to(&api, list).await;
    let reply = api.get("/v1/services/com.a.Demo/subscribers?namespace=red").await.json();
    let subscribers = reply["subscribers"].as_array().unwrap();
    assert_eq!(
        (subscribers.len(), &subscribers[0]["list"], &subscribers[0]["has_seen"]),
        (1, &json!(list), &json!(true))
    );
    let elsewhere = api.get("/v1/services/com.a.Demo/subscribers").await;
    assert_eq!(elsewhere.error(), (404, "no_node".to_owned()));

    let request = json!({"instance": dubbo, "wait": "none"}).to_string();
    assert_eq!(api.send("POST /v1/drain", &auth, request).await.status, 200);
    let shown = api.get("/v1/ns/red/services/com.a.Demo").await.json();
    assert_eq!(shown["providers"][0]["weight"], 0, "{shown}");

    let body = json!({"id": "a", "host": "10.0.0.1", "port": 1}).to_string();
    assert_eq!(api.send("POST /v1/ns/red/services/web/providers", &auth, body).await.status, 201);
    let drain = "/v1/ns/red/services/web/providers/a/drain";
    assert_eq!(api.get(drain).await.error(), (404, "no_node".to_owned()));
    let request = r#"{"wait":"none"}"#;
    assert_eq!(api.send(&format!("POST {drain}"), &auth, request).await.status, 200);
    assert_eq!(api.get(drain).await.json()["path"], "/ns/red/services/web/providers/a");
    let shown = api.get("/v1/ns/red/services/web").await.json();
    assert_eq!(shown["providers"][0]["status"], "draining", "{shown}");
}

const TEXTBOOK_LIST: &str = "/service/web/provider";

/// Starts a cluster that has the textbook layout.
pub(super) async fn textbook_api() -> TestApi {
    let mut tree = Tree::new();
    let level = Requirement::for_level(FEATURE_LEVEL_MAX).unwrap();
    let initialize = Op::Initialize { level, mode: ClusterMode::Strict };
    testing::apply(&mut tree, SessionId::NONE, initialize);
    TestApi::with_node(Node::with_tree(tree).await)
}

/// Registers a provider with a sequential name in a new session. Returns its path and the token.
async fn register_sequential(api: &TestApi, address: &'static str) -> (String, String) {
    let session = api.post("/v1/sessions", r#"{"timeout_ms":600000}"#).await.json();
    let token = session["token"].as_str().unwrap().to_owned();

    let create =
        format!("POST /v1/znodes{TEXTBOOK_LIST}/s-?mode=ephemeral&sequential=true&parents=true");
    let created = api.send(&create, &[("roost-session", &token)], address).await;
    assert_eq!(created.status, 201, "{}", created.text());
    (created.json()["path"].as_str().unwrap().to_owned(), token)
}

#[tokio::test]
async fn a_drain_does_not_count_a_stream_that_keeps_seeing_the_provider() {
    let api = textbook_api().await;
    let (provider, _) = register_sequential(&api, "10.0.0.1:80").await;
    let (_, token) = register_sequential(&api, "10.0.0.2:80").await;

    let watch = format!("GET /v1/watch?watch=children:{TEXTBOOK_LIST}");
    let _candidate = api.send_streaming(&watch, &[("roost-session", &token)], "").await;
    let _consumer = api.send_streaming(&watch, &[], "").await;

    let drain = json!({"instance": provider, "deadline_ms": 600_000, "wait": "none"});
    let report = api.post("/v1/drain", drain.to_string()).await.json();
    let count = |name: &str| report[name].as_u64().unwrap();
    assert_eq!(count("notified") + count("lagging"), 1, "{report}");
}

#[tokio::test]
async fn a_drained_provider_that_erases_its_address_stays_hidden_and_is_removed() {
    let api = textbook_api().await;
    let (provider, token) = register_sequential(&api, "10.0.0.1:80").await;
    let drain = json!({"instance": provider, "deadline_ms": 3_000, "wait": "none"});
    assert_eq!(api.post("/v1/drain", drain.to_string()).await.status, 200);

    let update = format!("PUT /v1/znodes{provider}");
    assert_eq!(api.send(&update, &[("roost-session", &token)], "stopping").await.status, 200);
    let list = api.get(&format!("/v1/children{TEXTBOOK_LIST}")).await.json();
    assert_eq!(list["children"], json!([]));

    let is_removed = || api.node.local().get(&provider).is_none();
    advance_until(&api.node, "the deadline removes the provider", is_removed).await;
}

#[tokio::test]
async fn an_instance_with_a_child_stays_drained_after_the_deadline() {
    let api = TestApi::new().await;
    let provider = "/services/web/providers/a";
    api.post(&format!("/v1/znodes{provider}?parents=true"), r#"{"host":"h","port":80}"#).await;
    api.post(&format!("/v1/znodes{provider}/notes"), "").await;

    let drain = json!({"instance": provider, "deadline_ms": 1_000, "wait": "none"});
    assert_eq!(api.post("/v1/drain", drain.to_string()).await.status, 200);
    let has_passed = || api.node.local().reapable(u64::MAX / 2, 0, 9).is_empty();
    advance_until(&api.node, "the deadline passes", has_passed).await;

    let service = api.get("/v1/services/web").await.json();
    assert_eq!(service["providers"][0]["status"], "draining", "{service}");
}

#[tokio::test]
async fn a_listing_counts_only_the_textbook_providers_that_it_contains() {
    let api = textbook_api().await;
    let (provider, _) = register_sequential(&api, "10.0.0.1:80").await;
    let (_, token) = register_sequential(&api, "10.0.0.2:80").await;
    let drain = json!({"instance": provider, "deadline_ms": 600_000, "wait": "none"});
    assert_eq!(api.post("/v1/drain", drain.to_string()).await.status, 200);

    let candidate = [("roost-session", token.as_str())];
    for (query, headers, count) in [("", &[][..], 1), ("?stats=true", &[], 2), ("", &candidate, 2)]
    {
        let request = format!("GET /v1/children{TEXTBOOK_LIST}{query}");
        let list = api.send(&request, headers, "").await.json();
        assert_eq!(list["children"].as_array().unwrap().len(), count, "{list}");
        assert_eq!(list["stat"]["num_children"], count, "{list}");
    }
}
