//! Namespace isolation. A client without access to a namespace must not be able to list or count
//! its content with any request. The test takes the operations from the OpenAPI document, so it
//! fails for a new one until somebody adds a case for it.

use axum::body::to_bytes;
use serde_json::{Value, json};

use roost_core::identity::superuser;

use super::health::set_health_at;
use super::protection::{wait_for_suspects, with_unresponsive_providers};
use super::requests::{Request, lines, operations};
use super::{TestApi, advance_until, next_event};

/// The credentials of the owners of namespaces `a` and `b`, and of the registry's operator: `a:a`,
/// `b:b` and `ops:ops`.
const A: (&str, &str) = ("authorization", "Basic YTph");
const B: (&str, &str) = ("authorization", "Basic Yjpi");
const OPS: (&str, &str) = ("authorization", "Basic b3BzOm9wcw==");
/// Strings that nobody outside namespace `b` may see.
const SECRETS: [&str; 4] = ["hidden-service", "hidden-instance", "hidden-data", "10.66.66.66"];
const SERVICE: &str = "/ns/b/services/hidden-service";
const INSTANCE: &str = "/ns/b/services/hidden-service/providers/hidden-instance";

/// Operations that concern the cluster and its nodes, rather than paths in the tree.
const CLUSTER_OPERATIONS: [&str; 28] = [
    "post /commands/{name}",
    "delete /v1/access/blocks",
    "get /v1/access/blocks",
    "post /v1/access/blocks",
    "delete /v1/access/grants/{name}",
    "delete /v1/access/tokens/{id}",
    "delete /v1/access/users/{name}",
    "get /v1/access",
    "get /v1/access/clients",
    "post /v1/access/test",
    "post /v1/access/tokens",
    "put /v1/access/grants/{name}",
    "put /v1/access/logins",
    "put /v1/access/users/{name}",
    "post /v1/cluster/addresses",
    "get /v1/cluster/discovery",
    "post /v1/cluster/ids",
    "post /v1/cluster/init",
    "post /v1/cluster/learners",
    "post /v1/cluster/promote",
    "post /v1/cluster/remove",
    "post /v1/cluster/restore",
    "post /v1/cluster/transfer",
    "post /v1/sites/invitations",
    "post /v1/sites/links",
    "delete /v1/sites/links/{site}",
    "put /v1/sites/evacuations/{site}",
    "delete /v1/sites/evacuations/{site}",
];

/// A node with two namespaces, and a session for each owner.
struct TwoNamespaces {
    api: TestApi,

    /// The token of `a`'s session.
    a: String,

    /// The ID and token of `b`'s session.
    b: (String, String),
}

fn provider(id: &str, host: &str, label: &str) -> String {
    json!({"id": id, "host": host, "port": 80, "metadata": {"k": label}}).to_string()
}

/// Sets up two namespaces, each protected only by the ACL of its own znode. The system znodes under
/// `/roost` are restricted to the operator.
async fn setup() -> TwoNamespaces {
    let api = TestApi::new().await;
    let owner_only = r#"{"acl":[{"perms":"cdrwa","scheme":"auth","id":""}]}"#;
    for (path, credentials) in [("roost", OPS), ("ns/a", A), ("ns/b", B)] {
        let created = api.post(&format!("/v1/znodes/{path}?parents=true"), "").await;
        assert_eq!(created.status, 201, "{path}");
        assert_eq!(
            api.send(&format!("PUT /v1/acl/{path}"), &[credentials], owner_only).await.status,
            200
        );
    }

    let ((_, a), b) = (api.open_session().await, api.open_session().await);
    let (_, rival) = api.open_session().await;

    // Fill namespace `b` with one of everything that could leak.
    let as_b = [B, ("roost-session", b.1.as_str())];
    let uri = "/v1/ns/b/services/hidden-service";
    let hidden = provider("hidden-instance", "10.66.66.66", "hidden-data");
    let post = format!("POST {uri}/providers");
    let rivals = [B, ("roost-session", rival.as_str())];
    // Another session registers the same address, to create a conflict.
    let other = provider("hidden-instance-too", "10.66.66.66", "hidden-data");
    assert_eq!(api.send(&post, &as_b, hidden).await.status, 201);
    assert_eq!(api.send(&post, &rivals, other).await.status, 201);

    let consumer = format!("PUT {uri}/consumers/hidden-instance");
    assert_eq!(api.send(&consumer, &as_b, "{}").await.status, 201);
    let metadata = "PUT /v1/services/hidden-service/metadata/r1?namespace=b";
    assert_eq!(api.send(metadata, &as_b, "hidden-data").await.status, 201);
    let entry = "PUT /v1/key?store=nacos&namespace=b&key=G/hidden-instance";
    assert_eq!(api.send(entry, &as_b, "hidden-data").await.status, 200);
    set_health_at(&api, INSTANCE, false).await;
    let drain =
        json!({"deadline_ms": 600_000, "wait": "none", "reason": "hidden-data"}).to_string();
    let drained = api.send(&format!("{post}/hidden-instance-too/drain"), &as_b, drain).await;
    assert_eq!(drained.status, 200, "{}", drained.json());

    let as_a = [A, ("roost-session", a.as_str())];
    let visible = provider("instance", "10.0.0.1", "data");
    assert_eq!(api.send("POST /v1/ns/a/services/web/providers", &as_a, visible).await.status, 201);
    TwoNamespaces { api, a, b }
}

impl TwoNamespaces {
    /// Sends a request with the given credentials and session. Returns the status, and the body or,
    /// for a stream, its first event.
    async fn request(
        &self,
        credentials: (&str, &str),
        token: &str,
        request_line: &str,
        body: &str,
    ) -> (u16, String) {
        let headers = [credentials, ("roost-session", token)];
        let response = self.api.send_streaming(request_line, &headers, body.to_owned()).await;
        let status = response.status().as_u16();

        let kind = response.headers().get("content-type").map(|kind| kind.to_str().unwrap());
        if kind.is_some_and(|kind| kind.starts_with("text/event-stream")) {
            let mut stream = response.into_body().into_data_stream();
            let (kind, _, data) = next_event(&mut stream, &mut String::new()).await;
            return (status, format!("{kind} {data}"));
        }

        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }
}

/// Returns the secrets that appear in `response`, but not in `request`.
fn revealed(request: &str, response: &str) -> Vec<&'static str> {
    let is_revealed = |secret: &&str| response.contains(*secret) && !request.contains(*secret);
    SECRETS.into_iter().filter(is_revealed).collect()
}

#[tokio::test]
async fn no_operation_leaks_a_foreign_namespace() {
    let two = setup().await;
    let (session, b) = &two.b;
    let override_of_b =
        json!({"reason": "hidden-data", "pattern": "/ns/b/**", "ip": "10.66.66.66", "weight": 1});
    let set = "PUT /v1/policies/overrides/of-b";
    let set = two.api.send(set, &[OPS], override_of_b.to_string()).await;
    assert_eq!(set.status, 200, "{}", set.json());
    let has_effect = || {
        two.api.node.local().get("/roost/effects").is_some_and(|effects| effects.num_children() > 0)
    };
    advance_until(&two.api.node, "the override takes effect", has_effect).await;

    let document = two.api.get("/openapi.json").await.json();
    let row = |line: &str| {
        let (status, request) = line.split_once(' ').unwrap();
        (status.parse::<u16>().unwrap(), Request::parse(&request.replace("SESSION", session)))
    };
    let rows: Vec<_> = lines(include_str!("namespaces.txt")).map(row).collect();
    let covered = rows.iter().map(|(_, request)| request.operation(&document));
    let covered = covered.chain(CLUSTER_OPERATIONS.map(str::to_owned)).collect();
    assert_eq!(operations(&document), covered, "operations and rows match one to one");

    for (status, Request { method, uri, body, .. }) in rows {
        let (actual_status, response) =
            two.request(A, &two.a, &format!("{method} {uri}"), &body).await;
        let sent = format!("{uri} {body}");
        assert_eq!(actual_status, status, "{method} {sent}: {response}");
        assert_eq!(revealed(&sent, &response), [""; 0], "{method} {sent}: {response}");
    }

    let counts = async |credentials, token: &str| {
        let list = two.request(credentials, token, "GET /v1/ns/b/services", "").await.1;
        let services: Value = serde_json::from_str(&list).unwrap();
        let children =
            two.request(credentials, token, "GET /v1/children/ns?stats=true", "").await.1;
        let children: Value = serde_json::from_str(&children).unwrap();
        let below = children["children"][1]["stat"]["num_children"].clone();
        (services["services"].as_array().unwrap().len(), below)
    };
    assert_eq!(counts(A, &two.a).await, (0, Value::Null));
    assert_eq!(counts(B, b).await, (1, json!(2)));

    // Check that the secrets are really there, by reading them as their owner.
    for uri in [
        "/v1/ns/b/services".to_owned(),
        "/v1/ns/b/services/hidden-service".to_owned(),
        "/v1/conflicts?namespace=b".to_owned(),
        "/v1/sd/prometheus?service=hidden-service&namespace=b".to_owned(),
        "/v1/overrides".to_owned(),
        "/v1/poll?watch=subtree:/".to_owned(),
        format!("/v1/sessions/{session}"),
    ] {
        let (status, response) = two.request(B, b, &format!("GET {uri}"), "").await;
        assert_eq!(status, 200, "{uri}: {response}");
        assert_ne!(revealed(&uri, &response), [""; 0], "{uri}: {response}");
    }
}

#[tokio::test]
async fn a_watch_on_the_root_gets_no_events_from_a_foreign_namespace() {
    let two = setup().await;
    let since = two.api.get("/v1/version").await.json()["zxid"].as_u64().unwrap();

    // Make many kinds of changes in namespace `b`.
    let (_, b) = &two.b;
    let uri = "/v1/ns/b/services/hidden-service/providers";
    let updated = provider("hidden-instance", "10.66.66.66", "hidden-data-2");
    assert_eq!(two.request(B, b, &format!("POST {uri}"), &updated).await.0, 200);
    let new = provider("new", "10.66.66.66", "hidden-data");
    assert_eq!(two.request(B, b, &format!("POST {uri}"), &new).await.0, 201);
    assert_eq!(two.request(B, b, "POST /v1/ns/b/services/other/providers", &new).await.0, 201);
    set_health_at(&two.api, INSTANCE, true).await;
    assert_eq!(
        two.request(B, b, &format!("POST {uri}/new/drain"), r#"{"wait":"none"}"#).await.0,
        200
    );

    let removal =
        json!({"instance": format!("{SERVICE}/providers/new"), "block_ms": 1_000}).to_string();
    let rejected = two.request(B, b, "POST /v1/deregister", &removal).await;
    assert_eq!(
        rejected.0, 403,
        "a namespaced user may not write outside the namespace: {}",
        rejected.1
    );
    let by_ops = two.request(OPS, b, "POST /v1/deregister", &removal).await;
    assert_eq!(by_ops.0, 403, "neither may operators in the namespace: {}", by_ops.1);
    assert_eq!(two.request(B, b, &format!("DELETE {uri}/hidden-instance"), "").await.0, 200);

    for kind in ["subtree:/", "subtree:/ns", "children:/ns"] {
        let poll = format!("GET /v1/poll?watch={kind}&since={since}");
        let (status, response) = two.request(A, &two.a, &poll, "").await;
        assert_eq!((status, revealed("", &response)), (200, vec![]), "{response}");
        let polled: Value = serde_json::from_str(&response).unwrap();
        assert_eq!(
            polled["changes"],
            json!([]),
            "{kind}: does not even reveal that something changed"
        );
        let seen = two.request(B, b, &poll, "").await.1;
        assert!(kind == "children:/ns" || !revealed("", &seen).is_empty(), "{kind}: {seen}");
    }
}

#[tokio::test]
async fn protection_status_omits_unreadable_services() {
    let api = with_unresponsive_providers(9).await;
    wait_for_suspects(&api, 3).await;
    let counts = async |headers: &[(&str, &str)]| {
        let body = api.send("GET /v1/protection", headers, "").await.json();
        let services = body["suspects"].as_array().unwrap().iter();
        let services: usize =
            services.map(|suspect| suspect["services"].as_array().unwrap().len()).sum();
        (
            body["suspects"].as_array().unwrap().len(),
            services,
            body["services"].as_array().unwrap().len(),
        )
    };

    assert_eq!(counts(&[]).await, (3, 3, 1));
    let owner_only = r#"{"acl":[{"perms":"cdrwa","scheme":"auth","id":""}]}"#;
    api.send("PUT /v1/acl/services/web/providers", &[B], owner_only).await;
    assert_eq!(counts(&[A]).await, (3, 0, 0));
    assert_eq!(counts(&[B]).await, (3, 3, 1));
}

#[tokio::test]
async fn an_exhausted_quota_affects_only_its_own_namespace() {
    let two = setup().await;
    let used = two.api.node.local().count_discoverable("/ns/b", &[superuser()]) + 1;
    let limits = format!("count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit={}", used + 1);
    two.api.post("/v1/znodes/zookeeper/quota/ns/b/zookeeper_limits?parents=true", limits).await;

    let (_, b) = &two.b;
    let register = async |credentials, token: &str, name: &str, id: &str| {
        let headers = [credentials, ("roost-session", token)];
        let uri = format!("POST /v1/ns/{name}/services/hidden-service/providers");
        two.api.send(&uri, &headers, provider(id, "10.0.0.2", "x")).await
    };

    assert_eq!(register(B, b, "b", "sixth").await.status, 201);
    let rejected = register(B, b, "b", "seventh").await;
    assert_eq!(rejected.error(), (403, "quota_exceeded".to_owned()));
    assert_eq!(rejected.json()["zk_code"], -125);
    assert_eq!(rejected.header("retry-after"), None, "a retry would be refused, too");

    for id in 0..10 {
        assert_eq!(register(A, &two.a, "a", &id.to_string()).await.status, 201);
    }

    let deregister = "DELETE /v1/ns/b/services/hidden-service/providers/sixth";
    assert_eq!(two.request(B, b, deregister, "").await.0, 200);
    assert_eq!(register(B, b, "b", "seventh").await.status, 201);
}
