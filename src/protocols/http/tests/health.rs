//! Instance health, and how it affects reads, checksums and streams.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use roost_cluster::node::Node;
use roost_core::tree::Tree;
use roost_core::types::{Op, SessionId, ZnodePath};

use super::increments::{ListCopy, checksum_of, deregister, open_stream, register};
use super::{TestApi, advance_until, flush_writes, next_event};

const WEB: &str = "/services/web/providers";

async fn set_health(api: &TestApi, id: &str, works: bool) {
    set_health_at(api, &format!("{WEB}/{id}"), works).await;
}

/// Records the result of a probe, as the leader would.
pub(super) async fn set_health_at(api: &TestApi, path: &str, works: bool) {
    let path = ZnodePath::parse(path).unwrap();
    let czxid = api.node.local().get(path.as_str()).unwrap().stat().czxid;
    let term = api.node.leadership().term;
    api.node.submit_ok(SessionId::NONE, Op::SetHealth { path, czxid, works, term }).await;
}

/// Starts a node with three instances of `web`. Also returns the token of their session.
async fn setup_three_instances() -> (TestApi, String) {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    for id in ["a", "b", "c"] {
        register(&api, &token, "web", id, 1).await;
    }
    (api, token)
}

/// Returns the ID and health of each instance in `list`.
fn healths(list: &Value) -> Vec<(String, String)> {
    let text = |instance: &Value, name: &str| instance[name].as_str().unwrap().to_owned();
    let instances = list.as_array().unwrap().iter();
    instances.map(|instance| (text(instance, "id"), text(instance, "health"))).collect()
}

fn pairs(entries: &[(&str, &str)]) -> Vec<(String, String)> {
    entries.iter().map(|(id, health)| ((*id).to_owned(), (*health).to_owned())).collect()
}

#[tokio::test]
async fn health_changes_reach_reads_deltas_and_streams() {
    let (api, token) = setup_three_instances().await;
    let full = api.get("/v1/services/web").await;
    let healthy = pairs(&[("a", "healthy"), ("b", "healthy"), ("c", "healthy")]);
    assert_eq!(healths(&full.json()["providers"]), healthy);
    let tag = [("if-none-match", full.header("etag").unwrap())];
    assert_eq!(api.send("GET /v1/services/web", &tag, "").await.status, 304);

    let (mut stream, mut buffer) = open_stream(&api, json!([{"name": "web"}])).await;
    let mut copy = ListCopy::default();
    copy.apply(&next_event(&mut stream, &mut buffer).await.2);
    let since = api.get("/v1/version").await.json()["zxid"].as_u64().unwrap();
    let before = checksum_of(&api, "web").await;

    set_health(&api, "b", false).await;
    let changed = api.send("GET /v1/services/web", &tag, "").await;
    assert_eq!(changed.status, 200, "the tag has changed");
    assert_eq!(healths(&changed.json()["providers"])[1], ("b".to_owned(), "unhealthy".to_owned()));
    let delta = api.get(&format!("/v1/services/web?since={since}")).await.json();
    assert_eq!(
        (&delta["full"], healths(&delta["upsert"])),
        (&json!(false), pairs(&[("b", "unhealthy")]))
    );
    assert_eq!(delta["revision"], json!(since + 1));

    let (kind, _, update) = next_event(&mut stream, &mut buffer).await;
    assert_eq!(
        (kind.as_str(), healths(&update["upsert"])),
        ("delta", pairs(&[("b", "unhealthy")]))
    );
    copy.apply(&update);
    let after = checksum_of(&api, "web").await;
    assert_eq!((&copy.checksum(), update["sign"].as_str()), (&after, Some(after.as_str())));
    assert_ne!(before, after);

    // Updating the registration does not reset its health, and the update is still delivered.
    register(&api, &token, "web", "b", 2).await;
    let (_, _, update) = next_event(&mut stream, &mut buffer).await;
    assert_eq!(healths(&update["upsert"]), pairs(&[("b", "unhealthy")]));
    assert_eq!(update["upsert"][0]["weight"], 2);
    copy.apply(&update);
    assert_eq!(copy.checksum(), checksum_of(&api, "web").await);

    set_health(&api, "b", true).await;
    let (_, _, update) = next_event(&mut stream, &mut buffer).await;
    assert_eq!(healths(&update["upsert"]), pairs(&[("b", "healthy")]));
    copy.apply(&update);
    assert_eq!(copy.checksum(), checksum_of(&api, "web").await);

    // Deregistering clears the health record, so a new instance with the same ID starts out
    // healthy.
    set_health(&api, "b", false).await;
    copy.apply(&next_event(&mut stream, &mut buffer).await.2);
    deregister(&api, "web", "b").await;
    let (_, _, update) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((&update["remove"], &update["upsert"]), (&json!([format!("{WEB}/b")]), &json!([])));
    copy.apply(&update);
    register(&api, &token, "web", "b", 1).await;
    copy.apply(&next_event(&mut stream, &mut buffer).await.2);
    assert_eq!(healths(&api.get("/v1/services/web").await.json()["providers"]), healthy);
    assert_eq!(copy.checksum(), checksum_of(&api, "web").await);
    assert!(
        api.node.local().descendants("/roost/health").all(|(_, znode)| znode.num_children() == 0)
    );
}

#[tokio::test]
async fn load_balancer_lists_omit_unhealthy_instances_unless_all_are() {
    let (api, _) = setup_three_instances().await;
    let listed = async |query: &str| {
        let response = api.get(&format!("/v1/services/web{query}")).await.json();
        healths(&response["providers"]).into_iter().map(|(id, _)| id).collect::<Vec<_>>()
    };
    let servers = async || {
        let response = api.get("/v1/sd/nginx?upstream=web").await;
        String::from_utf8(response.body).unwrap().matches("server ").count()
    };

    set_health(&api, "a", false).await;
    set_health(&api, "c", false).await;
    assert_eq!(listed("").await, ["a", "b", "c"]);
    assert_eq!(listed("?healthy_only=true").await, ["b"]);
    // All three have the same address, but nginx gets one line per listed instance.
    assert_eq!(servers().await, 1);

    let targets = api.get("/v1/sd/prometheus?service=web").await.json();
    let health = &targets[0]["labels"]["__meta_roost_health"];
    assert_eq!((targets.as_array().unwrap().len(), health), (3, &json!("unhealthy")));
    let metrics = String::from_utf8(api.get("/metrics").await.body).unwrap();
    assert!(metrics.lines().any(|line| line == "roost_unhealthy_instances 2.0"), "{metrics}");

    set_health(&api, "b", false).await;
    assert_eq!((listed("?healthy_only=true").await.len(), servers().await), (3, 3));

    let both = api.get("/v1/services/web?healthy_only=true&since=1").await;
    assert_eq!(both.error(), (400, "bad_arguments".to_owned()));
}

#[tokio::test]
async fn a_held_instance_is_suspect_until_its_next_heartbeat() {
    let api = TestApi::new().await;
    let mut tokens = Vec::new();
    for port in 1..=5 {
        let (session, token) = api.open_session().await;
        let provider = json!({"id": format!("p{port}"), "host": "10.0.0.5", "port": port});
        let response = api.register(&token, "web", provider).await;
        assert_eq!(response.status, 201);
        tokens.push((session, token));
    }

    let since = api.get("/v1/version").await.json()["zxid"].as_u64().unwrap();
    let before = api.get("/v1/services/web").await.json();

    // All sessions time out, but removal protection holds two of them.
    advance_until(&api.node, "two sessions are held", || api.node.local().suspect_count() == 2)
        .await;
    let held = api.get("/v1/services/web").await.json();
    let all = healths(&held["providers"]);
    assert!(all.len() == 2 && all.iter().all(|(_, health)| health == "suspect"), "{all:?}");
    assert_ne!(held["sign"], before["sign"]);
    let delta = api.get(&format!("/v1/services/web?since={since}")).await.json();
    assert_eq!((&delta["full"], healths(&delta["upsert"])), (&json!(false), all.clone()));
    let listed = api.get("/v1/services/web?healthy_only=true").await.json();
    assert_eq!(healths(&listed["providers"]), all, "they are likely to be alive");

    let (session, token) = tokens
        .iter()
        .find(|(session, _)| held["providers"][0]["session"] == json!(session))
        .unwrap();
    let renew = format!("PUT /v1/sessions/{session}");
    let auth = [("roost-session", token.as_str())];
    assert_eq!(api.send(&renew, &auth, "").await.status, 200);
    advance_until(&api.node, "one session resumes heartbeats", || {
        api.node.local().suspect_count() == 1
    })
    .await;
    flush_writes(&api.node).await;

    let now = healths(&api.get("/v1/services/web").await.json()["providers"]);
    let id = &all[0].0;
    assert_eq!(now.iter().find(|(instance_id, _)| instance_id == id).unwrap().1, "healthy");
}

#[tokio::test]
async fn health_changes_reach_streams_after_a_private_list_is_replaced_by_a_public_one() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    register(&api, &token, "web", "a", 1).await;
    set_health(&api, "a", false).await;

    // The folder of the health records outlives the list, and keeps its access control list.
    let write_only = r#"{"acl":[{"perms":"cdwa","scheme":"world","id":"anyone"}]}"#;
    assert_eq!(api.send(&format!("PUT /v1/acl{WEB}"), &[], write_only).await.status, 200);
    for znode in [&format!("{WEB}/a"), WEB] {
        let path = ZnodePath::parse(znode).unwrap();
        api.node.submit_ok(SessionId::NONE, Op::Delete { path, version: None }).await;
    }

    register(&api, &token, "web", "b", 1).await;
    let (mut stream, mut buffer) = open_stream(&api, json!([{"name": "web"}])).await;
    next_event(&mut stream, &mut buffer).await;

    set_health(&api, "b", false).await;
    let (kind, _, update) = next_event(&mut stream, &mut buffer).await;
    assert_eq!(kind, "delta");
    assert_eq!(healths(&update["upsert"]), pairs(&[("b", "unhealthy")]));
}

#[tokio::test]
async fn clients_cannot_write_health_records() {
    let (api, _) = setup_three_instances().await;
    set_health(&api, "a", false).await;
    let record = "/roost/health/%252Fservices%252Fweb%252Fproviders/a";
    let shown = api.get(&format!("/v1/znodes{record}")).await;
    assert_eq!(shown.status, 200);

    let superuser = [("authorization", "Basic c3VwZXI6dGVzdA==")];
    for (method, path) in [
        ("PUT /v1/znodes", record),
        ("DELETE /v1/znodes", record),
        ("POST /v1/znodes", "/roost/health/%252Fservices%252Fweb%252Fproviders/z"),
        ("POST /v1/znodes", "/roost/health/x"),
    ] {
        for headers in [&[][..], &superuser[..]] {
            let response = api.send(&format!("{method}{path}"), headers, "{}").await;
            assert_eq!(response.error(), (400, "bad_arguments".to_owned()), "{method}{path}");
        }
    }

    // A client that may not read a list cannot learn its instances from the health records.
    let private_acl = r#"{"acl":[{"perms":"cdrwa","scheme":"digest","id":"u:h"}]}"#;
    assert_eq!(api.send(&format!("PUT /v1/acl{WEB}"), &[], private_acl).await.status, 200);
    let folder = "/v1/znodes/roost/health/%252Fservices%252Fweb%252Fproviders";
    assert_eq!(api.get(folder).await.status, 403);
}

#[tokio::test(start_paused = true)]
async fn a_degraded_node_is_ready_and_names_its_stage() {
    let commit_s = Arc::new(AtomicU64::new(0));
    let disk = commit_s.clone();
    let commit_time = Arc::new(move || Duration::from_secs(disk.load(Ordering::Relaxed)));
    let api = TestApi::with_node(Node::with_commit_time(Tree::new(), None, commit_time).await);
    assert_eq!(api.get("/readyz").await.json().get("stuck"), None);

    commit_s.store(3_600, Ordering::Relaxed);
    assert!(api.post("/v1/znodes/a", "").await.status >= 500, "the write times out");

    let ready = api.get("/readyz").await;
    assert!(ready.status == 200 && ready.text().contains("stuck syncing"), "{}", ready.text());
}
