//! Registered values, check results and operator overrides do not overwrite each other.

use super::*;

/// Registers the service and check as Vault does, both at startup, when it is still sealed, and
/// whenever it becomes active or standby.
async fn register_vault(bed: &TestBed, status: &str) {
    let service = json!({"ID": "vault:10.0.0.7:8200", "Name": "vault", "Tags": ["standby"], "Port": 8200, "Address": "10.0.0.7"});
    bed.register(service).await;
    let check = json!({
        "ID": "vault:10.0.0.7:8200:vault-sealed-check", "Name": "Vault Sealed Status", "ServiceID": "vault:10.0.0.7:8200",
        "Notes": "Vault service is healthy when Vault is in an unsealed status", "TTL": "2.5s", "Status": status,
    });
    assert_eq!(bed.put("/v1/agent/check/register", check).await.status, 200);
}

#[tokio::test]
async fn reregistration_keeps_the_status_of_a_check() {
    let bed = TestBed::new().await;
    let checks = async || {
        let checks = bed.get("/v1/health/checks/vault").await.json();
        let text = |check: &Value| {
            ["CheckID", "Status"].map(|field| check[field].as_str().unwrap()).join(" ")
        };
        checks.as_array().unwrap().iter().map(text).collect::<Vec<_>>()
    };
    let expected = |status: &str| [format!("vault:10.0.0.7:8200:vault-sealed-check {status}")];
    let report = async |status: &str| {
        let uri = format!("/v1/agent/check/{status}/vault:10.0.0.7:8200:vault-sealed-check");
        assert_eq!(bed.put(&uri, Value::Null).await.status, 200);
    };

    register_vault(&bed, "critical").await;
    assert_eq!(checks().await, expected("critical"));
    report("pass").await;
    assert_eq!(checks().await, expected("passing"));

    for status in ["critical", "passing"] {
        register_vault(&bed, status).await;
        assert_eq!(checks().await, expected("passing"), "it was registered again as {status}");
    }

    report("fail").await;
    for status in ["passing", "critical"] {
        register_vault(&bed, status).await;
        assert_eq!(checks().await, expected("critical"), "it was registered again as {status}");
    }

    report("pass").await;
    assert_eq!(checks().await, expected("passing"));

    let provider = "/services/vault/providers/vault:10.0.0.7:8200@10.0.0.7";
    let data = bed.node.local().registered(&ZnodePath::parse(provider).unwrap()).unwrap();
    assert_eq!(data["status"], "up", "for clients of other protocols");
    bed.node.stop().await;
}

#[tokio::test]
async fn maintenance_mode_survives_updates_by_the_provider() {
    let bed = TestBed::new().await;
    let web = |weight: u32| json!({"Name": "web", "ID": "a", "Port": 80, "Weights": {"Passing": weight}, "Check": {"TTL": "1m"}});
    bed.register(web(1)).await;
    let maintain = async |enable: bool| {
        let uri = format!("/v1/agent/service/maintenance/a?enable={enable}&reason=disk");
        assert_eq!(bed.put(&uri, Value::Null).await.status, 200);
    };

    maintain(true).await;
    let check = json!({"CheckID": "more", "Name": "more", "ServiceID": "a", "TTL": "1m"});
    for (uri, body) in [
        ("check/pass/service:a", Value::Null),
        ("check/register", check),
        ("check/pass/more", Value::Null),
        ("check/deregister/more", Value::Null),
        ("service/register", web(2)),
    ] {
        assert_eq!(bed.put(&format!("/v1/agent/{uri}"), body).await.status, 200, "{uri}");
        // Read immediately, before the leader could have restored the override.
        let checks = bed.get("/v1/health/checks/web").await.json();
        let mut ids = checks.as_array().unwrap().iter().map(|check| &check["CheckID"]);
        assert!(ids.any(|id| id == "_service_maintenance:a"), "{uri}: {checks}");
    }

    maintain(false).await;
    let response = bed.get("/v1/health/service/web?passing").await;
    assert_eq!(response.statuses(), only("a", "passing"));
    assert_eq!(response.json()[0]["Service"]["Weights"]["Passing"], 2);
    bed.node.stop().await;
}

#[tokio::test]
async fn tags_can_be_overridden_by_an_operator() {
    let bed = TestBed::new().await;
    bed.register(json!({"Name": "web", "ID": "a", "Port": 80, "Tags": ["v1"]})).await;

    let policy =
        r#"{"set_by":"a","reason":"b","pattern":"/services/web/**","labels":{"tags":"v2,blue"}}"#;
    for path in ["/roost", "/roost/policies", "/roost/policies/overrides"] {
        bed.node.submit_ok(SessionId::NONE, testing::create(path, "")).await;
    }
    let op = testing::create("/roost/policies/overrides/tags", policy);
    bed.node.submit_ok(SessionId::NONE, op).await;

    // The override may not be applied yet, in which case a blocking query waits for it.
    let index = bed.get("/v1/health/service/web").await.index();
    let mut response = bed.get("/v1/health/service/web").await;
    if response.json()[0]["Service"]["Tags"] == json!(["v1"]) {
        response = bed.get(&format!("/v1/health/service/web?index={index}&wait=20s")).await;
    }
    assert_eq!(response.json()[0]["Service"]["Tags"], json!(["v2", "blue"]));
    bed.node.stop().await;
}

#[tokio::test]
async fn weights_keep_their_ratio_from_the_registry() {
    let bed = TestBed::new().await;
    let weights = async || {
        let body = bed.get("/v1/health/service/web").await.json();
        let entries = body.as_array().unwrap().iter();
        let weight = |entry: &Value| entry["Service"]["Weights"]["Passing"].as_u64().unwrap();
        entries.map(weight).collect::<Vec<_>>()
    };

    bed.register_via_other_protocol("web", "10.0.0.1", 80, 100).await;
    bed.register_via_other_protocol("web", "10.0.0.2", 80, 300).await;
    assert_eq!(weights().await, [1, 3]);

    bed.register_via_other_protocol("web", "10.0.0.3", 80, 5).await;
    assert_eq!(weights().await, [20, 60, 1], "a canary");
    bed.node.stop().await;
}
