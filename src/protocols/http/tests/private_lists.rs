//! What the consumers of a service learn of a private list that has been deleted since.

use serde_json::{Value, json};

use roost_core::system::EFFECTS;
use roost_core::tree::Tree;
use roost_core::types::Zxid;

use super::TestApi;
use super::drain::textbook_api;
use super::event_ids::RawEvents;
use super::frameworks::wait_until;

const LIST: &str = "/service/web/provider";
const INSTANCE: &str = r#"{"host":"192.0.2.1","port":80}"#;
/// The credentials `ann:secret`.
const ANN: [(&str, &str); 1] = [("authorization", "Basic YW5uOnNlY3JldA==")];
/// The credentials `super:test`.
const SUPERUSER: [(&str, &str); 1] = [("authorization", "Basic c3VwZXI6dGVzdA==")];
const SERVICES: &str = r#"{"services":[{"name":"web"}]}"#;

fn only_ann() -> Value {
    json!([{ "scheme": "auth", "id": "", "perms": "cdrwa" }])
}

/// Starts a node whose service has a public instance in another list.
async fn start() -> TestApi {
    let api = textbook_api().await;
    api.post("/v1/znodes/services/web/providers/public?parents=true", INSTANCE).await;
    api.post("/v1/znodes/service/web?parents=true", "").await;
    api
}

async fn write_as_ann(api: &TestApi, request: &str, body: Value) {
    let response = api.send(request, &ANN, body.to_string()).await;
    assert_eq!(response.status, 200, "{}", response.json());
}

async fn create_list(api: &TestApi, acl: Value) {
    let ops = json!([
        { "op": "create", "path": LIST, "acl": acl },
        { "op": "create", "path": format!("{LIST}/private"), "data": INSTANCE },
    ]);
    write_as_ann(api, "POST /v1/multi", json!({ "ops": ops })).await;
}

async fn delete_list(api: &TestApi) {
    let ops = [format!("{LIST}/private"), LIST.to_owned()];
    let ops = ops.map(|path| json!({ "op": "delete", "path": path }));
    write_as_ann(api, "POST /v1/multi", json!({ "ops": ops })).await;
}

/// Returns the data of the next `snapshot` or `delta` event.
async fn next_update(events: &mut RawEvents) -> Value {
    loop {
        let event = events.next().await;
        if matches!(event.field("event"), "snapshot" | "delta") {
            return serde_json::from_str(event.field("data")).unwrap();
        }
    }
}

/// Opens a stream, and reads its first list.
async fn subscribe(api: &TestApi, headers: &[(&str, &str)]) -> RawEvents {
    let mut events = RawEvents::open(api, "POST /v1/watch", headers, SERVICES).await;
    next_update(&mut events).await;
    events
}

fn assert_is_the_public_list(update: &Value) {
    assert_eq!(update["full"], true, "{update}");
    assert!(!update.to_string().contains("private"), "{update}");
}

#[tokio::test]
async fn only_its_readers_learn_of_the_removal_whichever_stream_reads_first() {
    for is_reader_first in [true, false] {
        let api = start().await;
        let mut reader = subscribe(&api, &ANN).await;
        let mut stranger = subscribe(&api, &[]).await;

        create_list(&api, only_ann()).await;
        next_update(&mut reader).await;
        delete_list(&api).await;

        if !is_reader_first {
            assert_is_the_public_list(&next_update(&mut stranger).await);
        }
        assert_eq!(next_update(&mut reader).await["remove"], json!([format!("{LIST}/private")]));
        if is_reader_first {
            assert_is_the_public_list(&next_update(&mut stranger).await);
        }
    }
}

#[tokio::test]
async fn a_client_that_resumes_does_not_learn_of_it() {
    let api = start().await;
    let since = api.node.local().zxid();
    create_list(&api, only_ann()).await;
    delete_list(&api).await;

    assert_is_the_public_list(&api.get(&format!("/v1/services/web?since={since}")).await.json());

    let since = since.to_string();
    let headers = [("last-event-id", since.as_str())];
    let mut events = RawEvents::open(&api, "POST /v1/watch", &headers, SERVICES).await;
    assert_is_the_public_list(&next_update(&mut events).await);
}

#[tokio::test]
async fn a_stream_drops_an_instance_whose_list_was_hidden_and_then_deleted() {
    let api = start().await;
    create_list(&api, Value::Null).await;
    let mut stranger = subscribe(&api, &[]).await;

    write_as_ann(&api, &format!("PUT /v1/acl{LIST}"), json!({ "acl": only_ann() })).await;
    delete_list(&api).await;
    assert_is_the_public_list(&next_update(&mut stranger).await);
}

/// Resumes the stream of the providers after `since`, without credentials.
async fn resume_providers(api: &TestApi, since: Zxid) -> RawEvents {
    let request = format!("GET /v1/services/web/subscribe?since={since}");
    RawEvents::open(api, &request, &[], "").await
}

/// Returns the data of the next event other than `progress`, which has to be a `change`.
async fn next_change(events: &mut RawEvents) -> String {
    loop {
        let event = events.next().await;
        if event.field("event") != "progress" {
            assert_eq!(event.field("event"), "change");
            return event.field("data").to_owned();
        }
    }
}

#[tokio::test]
async fn a_provider_stream_reports_a_removal_although_a_private_list_has_taken_the_name() {
    let api = start().await;
    create_list(&api, Value::Null).await;
    let since = api.node.local().zxid();
    delete_list(&api).await;
    create_list(&api, only_ann()).await;

    let event = resume_providers(&api, since).await.next().await;
    assert_eq!(event.field("event"), "change");
    let change: Value = serde_json::from_str(event.field("data")).unwrap();
    let removal = json!({ "kind": "deleted", "path": format!("{LIST}/private") });
    assert_eq!(change["changes"], json!([removal]));
}

#[tokio::test]
async fn a_provider_stream_drops_an_instance_that_was_hidden_before_its_list_was_deleted() {
    for hidden in [LIST.to_owned(), format!("{LIST}/private")] {
        let api = start().await;
        create_list(&api, Value::Null).await;
        let since = api.node.local().zxid();
        write_as_ann(&api, &format!("PUT /v1/acl{hidden}"), json!({ "acl": only_ann() })).await;
        delete_list(&api).await;

        let mut events = resume_providers(&api, since).await;
        assert_eq!(events.next().await.field("event"), "reset", "{hidden}");
        let snapshot = next_update(&mut events).await.to_string();
        assert!(snapshot.contains("public") && !snapshot.contains("private"), "{snapshot}");
    }
}

#[tokio::test]
async fn a_provider_stream_does_not_learn_of_a_list_that_was_always_private() {
    let api = start().await;
    let mut events = resume_providers(&api, api.node.local().zxid()).await;
    api.post("/v1/znodes/unrelated", "").await;
    write_as_ann(&api, "PUT /v1/acl/unrelated", json!({ "acl": only_ann() })).await;
    create_list(&api, only_ann()).await;
    delete_list(&api).await;
    api.post("/v1/znodes/services/web/providers/later", INSTANCE).await;

    let event = next_change(&mut events).await;
    assert!(event.contains("later"), "{event}");
}

#[tokio::test]
async fn a_delayed_provider_stream_does_not_get_the_override_of_a_private_successor() {
    let api = start().await;
    let (_, token) = api.open_long_session().await;
    let register = async |acl: Value| {
        let path = format!("{LIST}/private");
        let ops = json!({ "ops": [
            { "op": "create", "path": LIST, "acl": acl },
            { "op": "create", "path": path, "data": "192.0.2.2:80", "mode": "ephemeral" },
        ]});
        let headers = [ANN[0], ("roost-session", &token)];
        assert_eq!(api.send("POST /v1/multi", &headers, ops.to_string()).await.status, 200);
    };

    let mut events = resume_providers(&api, api.node.local().zxid()).await;
    register(Value::Null).await;
    delete_list(&api).await;
    register(only_ann()).await;

    let secret = json!({ "pattern": format!("{LIST}/*"), "labels": { "tenant": "secret" }, "reason": "a test" });
    write_as_ann(&api, "PUT /v1/policies/overrides/label", secret).await;
    let has_effects = |tree: &Tree| tree.get(EFFECTS).is_some_and(|it| it.children().count() > 0);
    wait_until(&api.node, "the override is applied", has_effects).await;
    assert!(api.send("GET /v1/services/web", &ANN, "").await.text().contains("secret"));

    let event = next_change(&mut events).await;
    assert!(event.contains("192.0.2.2") && !event.contains("secret"), "{event}");
}

#[tokio::test]
async fn a_dubbo_rule_still_disables_a_provider_that_has_a_private_successor() {
    const PROVIDER: &str = "/dubbo/web/providers/dubbo%3A%2F%2F192.0.2.2%3A80%2Fweb";
    const RULE: &str = "/dubbo/web/configurators/override%3A%2F%2F0.0.0.0%2Fweb%3Fdisabled%3Dtrue";

    let api = start().await;
    for path in ["/dubbo/web/providers", RULE] {
        api.post(&format!("/v1/znodes{}?parents=true", path.replace('%', "%25")), "").await;
    }

    let mut events = resume_providers(&api, api.node.local().zxid()).await;
    for op in [
        json!({ "op": "create", "path": PROVIDER }),
        json!({ "op": "delete", "path": PROVIDER }),
        json!({ "op": "create", "path": PROVIDER, "acl": only_ann() }),
    ] {
        write_as_ann(&api, "POST /v1/multi", json!({ "ops": [op] })).await;
    }

    let event = next_change(&mut events).await;
    assert!(event.contains("192.0.2.2") && event.contains("out_of_service"), "{event}");
}

#[tokio::test]
async fn hiding_a_key_that_is_not_an_instance_does_not_reset_a_provider_stream() {
    let api = start().await;
    let key = "/etcd/service/web/=config";
    assert_eq!(api.post(&format!("/v1/znodes{key}?parents=true"), "a setting").await.status, 201);

    let mut events = resume_providers(&api, api.node.local().zxid()).await;
    write_as_ann(&api, &format!("PUT /v1/acl{key}"), json!({ "acl": only_ann() })).await;
    api.post("/v1/znodes/services/web/providers/later", INSTANCE).await;

    let event = next_change(&mut events).await;
    assert!(event.contains("later"), "{event}");
}

async fn write_as_superuser(api: &TestApi, request: &str, body: Value) {
    let response = api.send(request, &SUPERUSER, body.to_string()).await;
    assert!(response.status < 300, "{request}: {}", response.json());
}

/// Lets anyone follow the paths below `/{folder}`, with a grant of the same name.
async fn grant_folder(api: &TestApi, folder: &str) {
    let grant = json!({ "may": "follow", "pattern": format!("/{folder}/**"), "to": ["anyone"] });
    write_as_superuser(api, &format!("PUT /v1/access/grants/{folder}"), grant).await;
}

/// Like [`start`], but without credentials, a client may follow only the native layout.
async fn start_secured() -> TestApi {
    let api = start().await;
    grant_folder(&api, "services").await;
    write_as_superuser(&api, "PUT /v1/access/logins", json!({ "required": true })).await;
    api
}

/// Creates and deletes a list with one instance. `between` runs while it exists.
async fn with_temporary_list(api: &TestApi, between: impl AsyncFnOnce()) {
    let instance = format!("{LIST}/a");
    let ops = json!([
        { "op": "create", "path": LIST },
        { "op": "create", "path": instance, "data": INSTANCE },
    ]);
    write_as_superuser(api, "POST /v1/multi", json!({ "ops": ops })).await;

    between().await;

    let ops = [&instance, LIST].map(|path| json!({ "op": "delete", "path": path }));
    write_as_superuser(api, "POST /v1/multi", json!({ "ops": ops })).await;
}

#[tokio::test]
async fn a_new_user_does_not_reset_a_provider_stream_that_never_had_the_grant() {
    let api = start_secured().await;
    let mut events = resume_providers(&api, api.node.local().zxid()).await;

    write_as_superuser(&api, "PUT /v1/access/users/bob", json!({})).await;
    with_temporary_list(&api, async || {}).await;
    let create = "POST /v1/znodes/services/web/providers/later";
    write_as_superuser(&api, create, json!({ "host": "192.0.2.3", "port": 80 })).await;

    let event = next_change(&mut events).await;
    assert!(event.contains("later"), "{event}");
}

#[tokio::test]
async fn a_provider_stream_that_has_lost_its_grant_drops_the_instances_of_a_deleted_list() {
    let api = start_secured().await;
    grant_folder(&api, "service").await;
    let mut events = resume_providers(&api, api.node.local().zxid()).await;

    with_temporary_list(&api, async || {
        assert!(next_change(&mut events).await.contains(LIST));
        assert!(api.send("DELETE /v1/access/grants/service", &SUPERUSER, "").await.status < 300);
    })
    .await;
    assert_eq!(events.next().await.field("event"), "reset");
}

#[tokio::test]
async fn a_provider_stream_that_has_lost_its_grant_drops_a_key_that_is_no_longer_an_instance() {
    let api = start_secured().await;
    grant_folder(&api, "etcd").await;
    write_as_superuser(&api, "POST /v1/znodes/etcd/service/web?parents=true", json!({})).await;

    let session = api.send("POST /v1/sessions", &SUPERUSER, r#"{"timeout_ms":600000}"#).await;
    let session = session.json();
    let owner = [SUPERUSER[0], ("roost-session", session["token"].as_str().unwrap())];
    let key = "/v1/znodes/etcd/service/web/=a";
    let create = format!("POST {key}?mode=ephemeral");
    assert_eq!(api.send(&create, &owner, r#"{"Addr":"192.0.2.2:80"}"#).await.status, 201);
    let since = api.node.local().zxid();

    assert!(api.send("DELETE /v1/access/grants/etcd", &SUPERUSER, "").await.status < 300);
    assert_eq!(api.send(&format!("PUT {key}"), &owner, "off").await.status, 200);
    assert_eq!(resume_providers(&api, since).await.next().await.field("event"), "reset");
}

#[tokio::test]
async fn a_resumed_provider_stream_drops_a_former_instance_that_is_hidden_before_it_catches_up() {
    let api = start().await;
    let (_, token) = api.open_long_session().await;
    let owner = [("roost-session", token.as_str())];
    let key = "/etcd/service/web/=a";
    let create = format!("POST /v1/znodes{key}?mode=ephemeral&parents=true");
    assert_eq!(api.send(&create, &owner, r#"{"Addr":"192.0.2.2:80"}"#).await.status, 201);

    let since = api.node.local().zxid();
    assert_eq!(api.send(&format!("PUT /v1/znodes{key}"), &owner, "off").await.status, 200);
    let mut events = resume_providers(&api, since).await;

    write_as_ann(&api, &format!("PUT /v1/acl{key}"), json!({ "acl": only_ann() })).await;
    assert_eq!(events.next().await.field("event"), "reset");
}

/// Registers an instance at `path`, and returns the zxid at which a consumer has seen it.
async fn register_at(api: &TestApi, path: &str, data: &'static str) -> Zxid {
    let (_, token) = api.open_long_session().await;
    let create = format!("POST /v1/znodes{path}?mode=ephemeral&parents=true");
    assert_eq!(api.send(&create, &[("roost-session", &token)], data).await.status, 201);
    api.node.local().zxid()
}

async fn replace_with_private_znode(api: &TestApi, path: &str) {
    let ops = json!([
        { "op": "delete", "path": path },
        { "op": "create", "path": path, "data": "secret", "acl": only_ann() },
    ]);
    write_as_ann(api, "POST /v1/multi", json!({ "ops": ops })).await;
}

#[tokio::test]
async fn a_resumed_poll_drops_a_drained_provider_that_has_a_private_successor() {
    let api = start().await;
    let path = format!("{LIST}/192.0.2.1:80");
    let since = register_at(&api, &path, INSTANCE).await;

    let drain = json!({ "instance": path, "deadline_ms": 600_000, "wait": "none" });
    write_as_ann(&api, "POST /v1/drain", drain).await;
    replace_with_private_znode(&api, &path).await;

    let polled = api.get(&format!("/v1/poll?watch=subtree:{LIST}&since={since}")).await.json();
    assert_eq!(polled["changes"][0]["changes"], json!([{ "kind": "deleted", "path": path }]));
    assert_eq!(polled["changes"].as_array().unwrap().len(), 1, "{polled}");
}

#[tokio::test]
async fn a_resumed_provider_stream_drops_a_former_instance_that_has_a_private_successor() {
    for (path, data) in [
        ("/etcd/service/web/=a", r#"{"Addr":"192.0.2.2:80"}"#),
        ("/service/web/provider/a", INSTANCE),
    ] {
        let api = start().await;
        let since = register_at(&api, path, data).await;

        assert_eq!(api.send(&format!("PUT /v1/znodes{path}"), &[], "off").await.status, 200);
        replace_with_private_znode(&api, path).await;

        let event = resume_providers(&api, since).await.next().await;
        assert_eq!(event.field("event"), "change", "{path}");
        let change: Value = serde_json::from_str(event.field("data")).unwrap();
        assert_eq!(change["changes"], json!([{ "kind": "deleted", "path": path }]));
    }
}

#[tokio::test]
async fn a_private_successor_does_not_reset_a_stream_that_gets_the_deletion() {
    let api = start().await;
    let path = format!("{LIST}/a");
    let since = register_at(&api, &path, INSTANCE).await;

    let moved = r#"{"host":"192.0.2.1","port":81}"#;
    assert_eq!(api.send(&format!("PUT /v1/znodes{path}"), &[], moved).await.status, 200);
    replace_with_private_znode(&api, &path).await;

    let change = next_change(&mut resume_providers(&api, since).await).await;
    let change: Value = serde_json::from_str(&change).unwrap();
    assert_eq!(change["changes"], json!([{ "kind": "deleted", "path": path }]));
}

#[tokio::test]
async fn a_provider_stream_notices_a_grant_that_it_has_had_only_within_one_delivery() {
    let api = start_secured().await;
    let mut events = resume_providers(&api, api.node.local().zxid()).await;

    // This fills the delivery's first chunk, so the list's event is encoded later.
    let large = json!({ "host": "192.0.2.3", "port": 80, "padding": "x".repeat(70_000) });
    write_as_superuser(&api, "POST /v1/znodes/services/web/providers/large", large).await;

    with_temporary_list(&api, async || {
        assert!(next_change(&mut events).await.contains("large"));
        grant_folder(&api, "service").await;
        assert!(next_change(&mut events).await.contains(LIST));
        assert!(api.send("DELETE /v1/access/grants/service", &SUPERUSER, "").await.status < 300);
    })
    .await;
    assert_eq!(events.next().await.field("event"), "reset");
}
