//! How the HTTP API reports the health checks that Consul clients register.

use serde_json::{Value, json};

use roost_core::registry::{CheckStatus, CheckedService};
use roost_core::types::{SessionId, ZnodePath};

use super::TestApi;

/// Starts a node with one instance of `web`, whose TTL check has no result yet.
async fn setup_checked_instance() -> TestApi {
    let api = TestApi::new().await;
    let check = json!({
        "id": "db", "name": "Database", "ttl_ms": 30_000, "pending": true, "failing_since_ms": 0,
    });
    let consul = json!({"id": "a", "node": "h", "checks": [check]}).to_string();
    let instance = json!({"id": "a@h", "host": "10.0.0.1", "port": 80, "metadata": {"consul.service": consul}});

    let (_, token) = api.open_session().await;
    let response = api.register(&token, "web", instance).await;
    assert!(response.status < 300, "{}", response.json());
    api
}

/// Stores a result of the check, as the Consul API would.
async fn report(api: &TestApi, status: CheckStatus, output: &str) {
    let tree = api.node.local();
    let path = ZnodePath::parse("/services/web/providers/a@h").unwrap();
    let change = |it: &mut CheckedService| it.report("db", (status, output), tree.cluster_ms());
    let (_, op) = tree.change_checks(&path, change).unwrap();
    api.node.submit_ok(SessionId::NONE, op.unwrap()).await;
}

/// Returns the first element of the array `field` in the response to `uri`.
async fn first(api: &TestApi, uri: &str, field: &str) -> Value {
    api.get(uri).await.json()[field][0].clone()
}

#[tokio::test]
async fn a_failed_check_makes_its_instance_unhealthy_in_every_response() {
    let api = setup_checked_instance().await;
    report(&api, CheckStatus::Critical, "pool exhausted").await;

    for (uri, field) in [
        ("/v1/services/web", "providers"),
        ("/v1/services/web?since=0", "upsert"),
        ("/v1/search?text=10.0.0.1", "instances"),
    ] {
        let instance = first(&api, uri, field).await;
        assert_eq!(instance["health"], "unhealthy", "{uri}");
        assert_eq!(instance["status"], "out_of_service", "{uri}");
        assert_eq!(instance["checks"][0]["name"], "Database", "{uri}");
        assert_eq!(instance["checks"][0]["output"], "pool exhausted", "{uri}");
    }

    let targets = api.get("/v1/sd/prometheus?service=web").await.json();
    assert_eq!(targets[0]["labels"]["__meta_roost_health"], "unhealthy");

    let service = first(&api, "/v1/overview", "services").await;
    assert_eq!(service["condition"], "down");
    assert_eq!((&service["unhealthy"], &service["failed"]), (&json!(1), &json!(0)));

    let incidents = api.get("/v1/incidents").await.json();
    assert_eq!(incidents["incidents"].as_array().unwrap().len(), 1, "{incidents}");
    assert_eq!(incidents["incidents"][0]["cause"], "unhealthy");
    assert_eq!(first(&api, "/v1/history", "changes").await["what"], "unhealthy");

    // A warning is not a failure, but some Consul clients no longer get the instance.
    report(&api, CheckStatus::Warning, "slow").await;
    assert_eq!(first(&api, "/v1/services/web", "providers").await["health"], "healthy");
    let service = first(&api, "/v1/overview", "services").await;
    assert_eq!((&service["condition"], &service["warning"]), (&json!("degraded"), &json!(1)));
    assert_eq!(first(&api, "/v1/history", "changes").await["what"], "recovered");
}

#[tokio::test]
async fn a_check_without_a_result_is_not_a_failure() {
    let api = setup_checked_instance().await;

    let instance = first(&api, "/v1/services/web", "providers").await;
    assert_eq!((&instance["status"], &instance["health"]), (&json!("starting"), &json!("healthy")));
    assert_eq!(instance["checks"][0]["pending"], true);
    assert_eq!(first(&api, "/v1/incidents", "incidents").await, Value::Null);
}
