//! Tests the Eureka API as clients see it, against an in-memory single-node cluster. The requests
//! of Java clients are modelled on the sources of spring-cloud-netflix and Netflix/eureka.

use std::io::Read;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use flate2::read::GzDecoder;
use proptest::prelude::*;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use roost_cluster::node::Node;
use roost_cluster::node::testing::{put, with_session};
use roost_core::tree::Tree;

use super::{EurekaServer, testing};
use crate::http;
use crate::http_server::testing::audited::check_audit_log;
use crate::http_server::testing::cost::check_cost_of_api;
use crate::http_server::testing::permissions::check_permissions;
use crate::http_server::testing::{TestResponse, send};

const JSON: (&str, &str) = ("accept", "application/json, application/*+json");

/// A node with both the Eureka API and the HTTP API.
struct Fixture {
    node: Node,
    eureka: Router,
    http: Router,
}

async fn call(
    router: &Router,
    request_line: &str,
    headers: &[(&str, &str)],
    body: impl Into<Body>,
) -> TestResponse {
    TestResponse::read(send(router, "127.0.0.1", request_line, headers, body).await).await
}

impl Fixture {
    async fn new() -> Fixture {
        Fixture::with_node(Node::in_memory().await)
    }

    fn with_node(node: Node) -> Fixture {
        let stop = CancellationToken::new();
        let http = http::router(http::HttpServer::new(node.clone(), Arc::default(), stop));
        Fixture { eureka: EurekaServer::new(node.clone()).router(), http, node }
    }

    async fn send(&self, request_line: &str, body: impl Into<Body>) -> TestResponse {
        call(&self.eureka, request_line, &[JSON], body).await
    }

    async fn status(&self, request_line: &str) -> u16 {
        self.send(request_line, "").await.status
    }

    async fn register(&self, instance: &Value) -> u16 {
        let url = format!("POST /eureka/apps/{}", instance["app"].as_str().unwrap());
        self.send(&url, json!({ "instance": instance }).to_string()).await.status
    }

    async fn http(&self, request_line: &str, body: Value) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = call(&self.http, request_line, &[], body).await;
        assert!(response.status < 300, "{request_line}: {}", response.text());
        response.json()
    }

    /// Returns the hash code of the list at `url`, and its instances formatted as
    /// `id action status`.
    async fn list(&self, url: &str) -> (String, Vec<String>) {
        let list = self.send(&format!("GET {url}"), "").await.json()["applications"].take();
        let apps = list["application"].as_array().unwrap().iter();
        let instances = apps.flat_map(|app| app["instance"].as_array().unwrap());

        let text = |value: &Value, name: &str| value[name].as_str().unwrap().to_owned();
        let line = |value| {
            [text(value, "instanceId"), text(value, "actionType"), text(value, "status")].join(" ")
        };
        (text(&list, "apps__hashcode"), instances.map(line).collect())
    }
}

/// Returns an instance as Spring's client registers it.
fn spring_instance(id: &str, port: u16, status: &str, dirty: u64) -> Value {
    json!({
        "instanceId": id, "app": "SHOP", "appGroupName": null, "ipAddr": "10.0.0.7", "sid": "na",
        "homePageUrl": format!("http://h1:{port}/"), "statusPageUrl": format!("http://h1:{port}/actuator/info"),
        "healthCheckUrl": format!("http://h1:{port}/actuator/health"), "secureHealthCheckUrl": null, "vipAddress": "shop",
        "secureVipAddress": "shop", "countryId": 1,
        "dataCenterInfo": {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"},
        "hostName": "h1", "status": status, "overriddenStatus": "UNKNOWN",
        "leaseInfo": {"renewalIntervalInSecs": 30, "durationInSecs": 90, "registrationTimestamp": 0,
            "lastRenewalTimestamp": 0, "evictionTimestamp": 0, "serviceUpTimestamp": 0},
        "isCoordinatingDiscoveryServer": false, "lastUpdatedTimestamp": dirty, "lastDirtyTimestamp": dirty,
        "actionType": null, "asgName": null, "port": {"$": port, "@enabled": "true"},
        "securePort": {"$": 443, "@enabled": "false"}, "metadata": {"management.port": port.to_string()},
    })
}

#[tokio::test]
async fn after_a_restart_a_heartbeat_identifies_an_unauthenticated_client() {
    let before = Fixture::new().await;
    assert_eq!(before.register(&spring_instance("a", 8080, "UP", 1_000)).await, 204);

    let fixture = Fixture::with_node(Node::with_tree(Tree::clone(&before.node.local())).await);
    let clients =
        async || fixture.http("GET /v1/access/clients", Value::Null).await["clients"].clone();
    assert_eq!(clients().await[0]["user"], "unknown user");

    let heartbeat = "PUT /eureka/apps/SHOP/a?status=UP&lastDirtyTimestamp=1000";
    assert_eq!(fixture.status(heartbeat).await, 200);
    let client = clients().await[0].clone();
    assert_ne!(client["user"], "unknown user");
    assert_eq!(client["ephemerals"], json!(["/services/shop/providers/a"]));
}

#[tokio::test]
async fn an_instance_id_can_be_a_url() {
    let fixture = Fixture::new().await;
    let instance = spring_instance("http://h1:8080", 8080, "UP", 1_000);
    assert_eq!(fixture.register(&instance).await, 204);
    assert_eq!(fixture.list("/eureka/apps").await.1, ["http://h1:8080 ADDED UP"]);

    // Not every client escapes the ID.
    assert_eq!(fixture.status("PUT /eureka/apps/SHOP/http://h1:8080").await, 200);

    for method in ["GET", "PUT", "DELETE"] {
        let request_line = format!("{method} /eureka/apps/SHOP/http:%2F%2Fh1:8080");
        assert_eq!(fixture.status(&request_line).await, 200, "{method}");
    }
    assert!(fixture.list("/eureka/apps").await.1.is_empty());
    fixture.node.stop().await;
}

#[tokio::test]
async fn a_late_registration_does_not_replace_a_newer_one() {
    let fixture = Fixture::new().await;
    let listed = async || fixture.list("/eureka/apps").await.1;

    for (status, dirty, expected) in [
        ("DOWN", 2_000, "DOWN"),
        ("UP", 1_999, "DOWN"),
        ("UP", 2_000, "UP"),
        ("DOWN", 2_001, "DOWN"),
    ] {
        assert_eq!(fixture.register(&spring_instance("a", 8080, status, dirty)).await, 204);
        assert_eq!(listed().await, [format!("a ADDED {expected}")], "{status} at {dirty}");
    }

    // Both requests are planned before either is applied.
    let newer = spring_instance("a", 8080, "STARTING", 4_000);
    let older = spring_instance("a", 8080, "UP", 3_000);
    assert_eq!(tokio::join!(fixture.register(&newer), fixture.register(&older)), (204, 204));
    assert_eq!(listed().await, ["a ADDED STARTING"]);

    // A client without timestamps always has the last word.
    let mut undated = spring_instance("a", 8080, "UP", 0);
    undated["lastDirtyTimestamp"] = Value::Null;
    assert_eq!(fixture.register(&undated).await, 204);
    assert_eq!(listed().await, ["a ADDED UP"]);
}

#[tokio::test]
async fn a_heartbeat_with_another_status_succeeds_and_can_only_complete_a_startup() {
    let fixture = Fixture::new().await;
    let heartbeat =
        async |query: &str| fixture.status(&format!("PUT /eureka/apps/SHOP/a?{query}")).await;
    let listed =
        async || fixture.send("GET /eureka/apps/SHOP/a", "").await.json()["instance"].take();

    for (stored, query, expected) in [
        ("UP", "status=DOWN&lastDirtyTimestamp=1000", "UP"),
        ("UP", "status=STARTING&lastDirtyTimestamp=1000", "UP"),
        ("DOWN", "status=UP&lastDirtyTimestamp=1000", "DOWN"),
        ("STARTING", "status=UP&lastDirtyTimestamp=1000", "UP"),
        ("STARTING", "status=UP&lastDirtyTimestamp=999", "STARTING"),
        ("STARTING", "status=UP", "STARTING"),
        ("STARTING", "overriddenstatus=UP&lastDirtyTimestamp=1000", "STARTING"),
        ("STARTING", "status=null&lastDirtyTimestamp=1000", "STARTING"),
    ] {
        assert_eq!(fixture.register(&spring_instance("a", 8080, stored, 1_000)).await, 204);
        assert_eq!(heartbeat(query).await, 200, "{stored} with {query}");
        assert_eq!(listed().await["status"], expected, "{stored} with {query}");
    }

    // The values of an operator stay in force.
    for (change, expected) in [
        ("PUT /eureka/apps/SHOP/a/status?value=STARTING", "STARTING"),
        ("PUT /eureka/apps/SHOP/a/metadata?color=red", "STARTING"),
        ("DELETE /eureka/apps/SHOP/a/status", "UP"),
    ] {
        assert_eq!(fixture.status(change).await, 200);
        assert_eq!(heartbeat("status=UP&lastDirtyTimestamp=1000").await, 200);
        assert_eq!(listed().await["status"], expected, "{change}");
    }
    assert_eq!(listed().await["metadata"]["color"], "red");
}

#[tokio::test]
async fn a_list_is_served_even_if_the_node_has_no_memory_for_its_text() {
    let (mut tree, session) = with_session();
    for port in 1..=2_000 {
        let data = json!({"host": "10.0.0.7", "port": port}).to_string();
        put(&mut tree, session, &format!("/services/shop/providers/{port}"), &data);
    }
    let fixture = Fixture::with_node(Node::with_tree(tree).await);
    assert_eq!(fixture.status("GET /eureka/apps/SHOP/1").await, 200);

    let free_bytes = 1_500_000;
    let memory = fixture.node.sessions().read_memory();
    let _others = memory.charge(memory.bytes_max() - memory.used_bytes() - free_bytes);

    let list = call(&fixture.eureka, "GET /eureka/apps", &[], "").await;
    assert_eq!(list.status, 200);
    let xml = list.text();
    assert!(xml.len() > free_bytes && xml.ends_with("</applications>"));
    assert_eq!(xml.matches("<instance>").count(), 2_000);

    let compressed = call(&fixture.eureka, "GET /eureka/apps", &[("accept-encoding", "gzip")], "");
    assert_eq!(compressed.await.status, 200);
}

#[tokio::test]
async fn a_java_client_registers_renews_reads_and_deregisters() {
    let fixture = Fixture::new().await;
    assert_eq!(
        fixture.register(&spring_instance("h1:shop:8080", 8080, "STARTING", 1_000)).await,
        204
    );
    assert_eq!(fixture.register(&spring_instance("h1:shop:8080", 8080, "UP", 2_000)).await, 204);

    let url = "/eureka/apps/SHOP/h1:shop:8080";
    assert_eq!(fixture.status(&format!("PUT {url}?status=UP&lastDirtyTimestamp=2000")).await, 200);
    // A newer timestamp means that the instance has changed and its registration was lost.
    assert_eq!(fixture.status(&format!("PUT {url}?status=UP&lastDirtyTimestamp=2001")).await, 404);
    let unknown = "PUT /eureka/apps/SHOP/other?status=UP&lastDirtyTimestamp=2000";
    assert_eq!(fixture.status(unknown).await, 404);

    let up = ("UP_1_".to_owned(), vec!["h1:shop:8080 ADDED UP".to_owned()]);
    for list in [
        "/eureka/apps/",
        "/eureka/apps",
        "/eureka/v2/apps/?regions=",
        "/eureka/apps/delta",
        "/eureka/vips/SHOP",
    ] {
        assert_eq!(fixture.list(list).await, up, "{list}");
    }

    let instance = fixture.send(&format!("GET {url}"), "").await.json();
    assert_eq!(instance["instance"]["homePageUrl"], "http://h1:8080/");
    assert_eq!(instance["instance"]["leaseInfo"]["durationInSecs"], 90);
    assert_eq!(fixture.send("GET /eureka/instances/h1:shop:8080", "").await.json(), instance);
    let app = fixture.send("GET /eureka/apps/shop", "").await.json();
    assert_eq!(app["application"]["instance"][0], instance["instance"]);

    // The HTTP API shows the same instance.
    let service = fixture.http("GET /v1/services/shop", Value::Null).await;
    let provider = &service["providers"][0];
    assert_eq!(
        (&provider["host"], &provider["port"], &provider["status"]),
        (&json!("10.0.0.7"), &json!(8080), &json!("up"))
    );
    assert_eq!(provider["metadata"]["management.port"], "8080");

    assert_eq!(fixture.register(&spring_instance("h1:shop:8080", 8080, "DOWN", 3_000)).await, 204);
    assert_eq!(fixture.list("/eureka/apps/").await.0, "DOWN_1_");
    assert_eq!(fixture.status(&format!("DELETE {url}")).await, 200);
    assert_eq!(fixture.list("/eureka/apps/").await, (String::new(), Vec::new()));
    assert_eq!(fixture.list("/eureka/apps/delta").await.1, ["h1:shop:8080 DELETED DOWN"]);
    for method in ["DELETE", "PUT", "GET"] {
        assert_eq!(fixture.status(&format!("{method} {url}")).await, 404, "{method}");
    }
    fixture.node.stop().await;
}

/// Uses the output of Netflix's own serializer, which differs from Spring's in the types of some
/// fields.
#[tokio::test]
async fn the_netflix_client_registers_and_changes_its_instance() {
    let fixture = Fixture::new().await;
    let amazon = json!({
        "instanceId": "i-7", "hostName": "ec2-1.example", "app": "BILLING", "ipAddr": "10.0.0.8", "status": "UP",
        "overriddenStatus": "UNKNOWN", "port": {"$": 7001, "@enabled": "true"}, "securePort": {"$": 7002, "@enabled": "false"},
        "countryId": 1, "dataCenterInfo": {"@class": "com.netflix.appinfo.AmazonInfo", "name": "Amazon",
            "metadata": {"instance-id": "i-7", "availability-zone": "us-east-1c", "local-ipv4": "10.0.0.8"}},
        "leaseInfo": {"renewalIntervalInSecs": 30, "durationInSecs": 90, "registrationTimestamp": 0, "lastRenewalTimestamp": 0,
            "evictionTimestamp": 0, "serviceUpTimestamp": 0},
        "metadata": {"@class": "java.util.Collections$EmptyMap"}, "homePageUrl": "http://ec2-1.example:7001/",
        "vipAddress": "billing:7001,billing", "isCoordinatingDiscoveryServer": "false",
        "lastUpdatedTimestamp": "1797730000000", "lastDirtyTimestamp": "1797730000123",
    });
    assert_eq!(fixture.register(&amazon).await, 204);

    let url = "/eureka/v2/apps/BILLING/i-7";
    for request_line in [
        format!("PUT {url}?status=UP&lastDirtyTimestamp=1797730000123&overriddenstatus=UNKNOWN"),
        format!("PUT {url}/status?value=OUT_OF_SERVICE&lastDirtyTimestamp=1797730000123"),
        format!("DELETE {url}/status?lastDirtyTimestamp=1797730000123"),
        format!("PUT {url}/metadata?zone=a"),
    ] {
        let response = fixture.send(&request_line, "").await;
        assert_eq!((response.status, response.text()), (200, ""), "{request_line}");
    }

    let mut expected = amazon;
    expected["metadata"] = json!({"zone": "a"});
    let instance = fixture.send(&format!("GET {url}"), "").await.json()["instance"].take();
    for (name, value) in expected.as_object().unwrap() {
        if !["leaseInfo", "lastUpdatedTimestamp"].contains(&name.as_str()) {
            assert_eq!(&instance[name], value, "{name}");
        }
    }
    assert_eq!(fixture.list("/eureka/v2/vips/billing").await.1, ["i-7 ADDED UP"]);
    fixture.node.stop().await;
}

#[tokio::test]
async fn a_404_has_no_body_so_that_java_clients_see_its_status() {
    let fixture = Fixture::new().await;
    for request_line in [
        "PUT /eureka/apps/SHOP/i",
        "GET /eureka/apps/SHOP/i",
        "GET /eureka/apps/SHOP",
        "GET /eureka/instances/i",
    ] {
        let response = fixture.send(request_line, "").await;
        assert_eq!((response.status, response.text()), (404, ""), "{request_line}");
        assert!(!response.headers["roost-reason"].is_empty(), "{request_line}");
    }

    let response = fixture.send("POST /eureka/apps/SHOP", "{}").await;
    assert!(
        response.status == 400 && response.text().contains("no instance"),
        "{}",
        response.text()
    );
    fixture.node.stop().await;
}

#[tokio::test]
async fn an_empty_response_has_the_content_type_that_the_client_accepts() {
    let fixture = Fixture::new().await;
    let body = json!({ "instance": spring_instance("i", 8080, "UP", 1) }).to_string();

    for (headers, content_type) in [(&[JSON][..], "application/json"), (&[], "application/xml")] {
        for (request_line, status) in [
            ("POST /eureka/apps/SHOP", 204),
            ("PUT /eureka/apps/SHOP/i", 200),
            ("PUT /eureka/apps/SHOP/i/metadata?zone=a", 200),
            ("DELETE /eureka/apps/SHOP/i", 200),
            ("PUT /eureka/apps/SHOP/i", 404),
        ] {
            let response = call(&fixture.eureka, request_line, headers, body.clone()).await;
            assert_eq!((response.status, response.text()), (status, ""), "{request_line}");
            assert_eq!(response.headers["content-type"], content_type, "{request_line}");
        }
    }
    fixture.node.stop().await;
}

#[tokio::test]
async fn deleted_instances_come_last_in_a_delta() {
    let fixture = Fixture::new().await;
    let instance_of = |app: &str, id: &str, port| {
        let mut instance = spring_instance(id, port, "UP", 1);
        instance["app"] = app.into();
        instance
    };
    for instance in [
        instance_of("A", "a1", 1),
        instance_of("B", "b1", 2),
        instance_of("B", "b2", 3),
        instance_of("C", "c1", 4),
    ] {
        assert_eq!(fixture.register(&instance).await, 204);
    }
    assert_eq!(fixture.list("/eureka/apps").await.0, "UP_4_");

    for url in ["A/a1", "B/b1"] {
        assert_eq!(fixture.status(&format!("DELETE /eureka/apps/{url}")).await, 200);
    }

    let expected = ["b2 ADDED UP", "b1 DELETED UP", "c1 ADDED UP", "a1 DELETED UP"];
    let (hash, delta) = fixture.list("/eureka/apps/delta").await;
    assert_eq!((hash.as_str(), delta), ("UP_2_", expected.map(str::to_owned).to_vec()));
    fixture.node.stop().await;
}

#[tokio::test]
async fn instances_of_all_protocols_are_in_one_list() {
    let fixture = Fixture::new().await;
    let session = fixture.http("POST /v1/sessions", json!({"timeout_ms": 30_000})).await;
    let token = session["token"].as_str().unwrap();
    let provider = json!({"host": "10.0.0.5", "port": 80, "metadata": {"zone": "a"}}).to_string();
    let headers = [("roost-session", token)];
    let response =
        call(&fixture.http, "POST /v1/services/Shop/providers", &headers, provider).await;
    assert!(response.status < 300, "{}", response.text());
    assert_eq!(fixture.register(&spring_instance("h1:shop:8080", 8080, "UP", 1)).await, 204);

    let (hash, instances) = fixture.list("/eureka/apps").await;
    assert_eq!((hash.as_str(), instances.len()), ("UP_2_", 2));
    let instance = fixture.send("GET /eureka/apps/SHOP/10.0.0.5:80", "").await.json();
    assert_eq!(
        (&instance["instance"]["vipAddress"], &instance["instance"]["metadata"]),
        (&json!("Shop"), &json!({"zone": "a"}))
    );

    // A Eureka client cannot renew or cancel it, because its session belongs to another client.
    for method in ["PUT", "DELETE"] {
        assert_eq!(fixture.status(&format!("{method} /eureka/apps/SHOP/10.0.0.5:80")).await, 404);
    }

    let xml = call(&fixture.eureka, "GET /eureka/apps/SHOP/10.0.0.5:80", &[], "").await;
    assert!(xml.text().starts_with("<instance>"), "{}", xml.text());
    assert_eq!(xml.headers["content-type"], "application/xml");
    fixture.node.stop().await;
}

#[tokio::test]
async fn containers_with_the_same_ip_address_are_told_apart_by_their_host_names() {
    let fixture = Fixture::new().await;
    for (id, host) in [("a", "h1"), ("b", "h2"), ("c", "h2")] {
        let mut instance = spring_instance(id, 8080, "UP", 1);
        instance["hostName"] = host.into();
        assert_eq!(fixture.register(&instance).await, 204);
    }

    // `b` has the same host name as `c`, so it counts as an earlier run of it.
    assert_eq!(fixture.list("/eureka/apps").await.1, ["a ADDED UP", "c ADDED UP"]);
    fixture.node.stop().await;
}

#[tokio::test]
async fn a_status_that_a_client_sets_is_an_override() {
    let fixture = Fixture::new().await;
    let instance = spring_instance("i", 8080, "UP", 1);
    assert_eq!(fixture.register(&instance).await, 204);

    let url = "/eureka/apps/SHOP/i/status";
    assert_eq!(
        fixture.status(&format!("PUT {url}?value=OUT_OF_SERVICE&lastDirtyTimestamp=1")).await,
        200
    );
    let listed = fixture.send("GET /eureka/apps/SHOP/i", "").await.json()["instance"].take();
    assert_eq!(
        (&listed["status"], &listed["overriddenStatus"]),
        (&json!("OUT_OF_SERVICE"), &json!("OUT_OF_SERVICE"))
    );
    assert_eq!(
        fixture.http("GET /v1/services/shop", Value::Null).await["providers"][0]["status"],
        "out_of_service"
    );

    assert_eq!(fixture.status(&format!("DELETE {url}?lastDirtyTimestamp=1")).await, 200);
    assert_eq!(fixture.list("/eureka/apps").await.0, "UP_1_");

    // The override ends with the registration.
    assert_eq!(fixture.status(&format!("PUT {url}?value=DOWN")).await, 200);
    assert_eq!(fixture.status("DELETE /eureka/apps/SHOP/i").await, 200);
    assert_eq!(fixture.register(&instance).await, 204);
    assert_eq!(fixture.list("/eureka/apps").await.0, "UP_1_");

    assert_eq!(fixture.status(&format!("PUT {url}?value=x")).await, 400);
    assert_eq!(fixture.status("PUT /eureka/apps/SHOP/other/status?value=DOWN").await, 404);
    fixture.node.stop().await;
}

#[tokio::test]
async fn an_instance_that_was_set_to_up_can_still_report_that_it_is_down() {
    let fixture = Fixture::new().await;
    let register = async |status: &str| {
        assert_eq!(fixture.register(&spring_instance("i", 8080, status, 1)).await, 204);
    };
    let set = async |status: &str| {
        let request_line = format!("PUT /eureka/apps/SHOP/i/status?value={status}");
        assert_eq!(fixture.status(&request_line).await, 200);
        assert_eq!(fixture.list("/eureka/apps").await.0, format!("{status}_1_"));
    };

    for earlier in ["UP", "OUT_OF_SERVICE"] {
        register("UP").await;
        set(earlier).await;
        set("UP").await;

        register("DOWN").await;
        assert_eq!(fixture.list("/eureka/apps").await.0, "DOWN_1_", "after {earlier}");
    }

    // An instance that is not up by itself needs the override.
    set("UP").await;
    fixture.node.stop().await;
}

#[tokio::test]
async fn the_hash_code_of_a_vip_counts_only_its_instances() {
    let fixture = Fixture::new().await;
    let mut other = spring_instance("j", 8081, "DOWN", 1);
    other["vipAddress"] = json!("other");
    assert_eq!(fixture.register(&other).await, 204);
    assert_eq!(fixture.register(&spring_instance("i", 8080, "UP", 1)).await, 204);

    assert_eq!(fixture.list("/eureka/vips/shop").await.0, "UP_1_");
    assert_eq!(fixture.list("/eureka/svips/none").await.0, "");
    fixture.node.stop().await;
}

#[tokio::test]
async fn a_restarting_client_does_not_clear_an_operators_status_override() {
    let fixture = Fixture::new().await;
    assert_eq!(fixture.register(&spring_instance("i", 8080, "UP", 1)).await, 204);
    let url = "/eureka/apps/SHOP/i/status";
    assert_eq!(fixture.status(&format!("PUT {url}?value=OUT_OF_SERVICE")).await, 200);

    for (dirty, own) in [(2, "STARTING"), (3, "UP")] {
        assert_eq!(fixture.register(&spring_instance("i", 8080, own, dirty)).await, 204);
        let instance = fixture.send("GET /eureka/apps/SHOP/i", "").await.json()["instance"].take();
        // The override applies immediately, without waiting for the leader to correct the status.
        assert_eq!(instance["status"], "OUT_OF_SERVICE", "the application reports {own}");
        assert_eq!(instance["lastDirtyTimestamp"], dirty.to_string());
    }

    assert_eq!(fixture.status(&format!("DELETE {url}")).await, 200);
    assert_eq!(fixture.list("/eureka/apps").await.0, "UP_1_");
    fixture.node.stop().await;
}

#[tokio::test]
async fn a_changed_registration_keeps_its_session() {
    let fixture = Fixture::new().await;
    let mut instance = spring_instance("i", 8080, "UP", 1);
    assert_eq!(fixture.register(&instance).await, 204);

    let owner_and_zxid = || {
        let tree = fixture.node.local();
        let znode = tree.get("/services/shop/providers/i").unwrap();
        (znode.ephemeral_owner().unwrap(), tree.zxid())
    };
    let (first, zxid) = owner_and_zxid();
    assert_eq!(fixture.register(&instance).await, 204);
    assert_eq!(owner_and_zxid(), (first, zxid), "an identical registration causes no write");

    instance["metadata"]["zone"] = "b".into();
    assert_eq!(fixture.register(&instance).await, 204);
    assert_eq!(owner_and_zxid().0, first);
    assert_eq!(fixture.status("PUT /eureka/apps/SHOP/i/metadata?zone=c&a+b=1").await, 200);
    let listed = fixture.send("GET /eureka/apps/SHOP/i", "").await.json()["instance"].take();
    assert_eq!(listed["metadata"], json!({"zone": "c", "a b": "1", "management.port": "8080"}));

    instance["leaseInfo"] = json!({"renewalIntervalInSecs": 10, "durationInSecs": 30});
    assert_eq!(fixture.register(&instance).await, 204);
    assert_eq!(owner_and_zxid().0, first);
    assert_eq!(fixture.node.local().session(first).unwrap().timeout_ms(), 30_000);
    let listed = fixture.send("GET /eureka/apps/SHOP/i", "").await.json()["instance"].take();
    assert_eq!(listed["leaseInfo"]["durationInSecs"], 30);
    fixture.node.stop().await;
}

#[tokio::test]
async fn a_stopped_node_responds_with_503_instead_of_404() {
    let fixture = Fixture::new().await;
    assert_eq!(fixture.register(&spring_instance("i", 8080, "UP", 1)).await, 204);
    fixture.node.stop().await;
    for request_line in ["PUT /eureka/apps/SHOP/other", "DELETE /eureka/apps/SHOP/other"] {
        assert_eq!(fixture.status(request_line).await, 503, "{request_line}");
    }
}

#[tokio::test]
async fn an_unchanged_list_is_rendered_once_and_compressed_on_request() {
    let fixture = Fixture::new().await;
    assert_eq!(fixture.register(&spring_instance("i", 8080, "UP", 1)).await, 204);
    assert_eq!(fixture.register(&spring_instance("j", 8081, "UP", 1)).await, 204);

    let plain = fixture.send("GET /eureka/apps", "").await;
    assert_eq!(plain.headers.get("content-encoding"), None);

    // An unrelated write does not change the list.
    fixture.http("POST /v1/znodes/config", json!({"data": "x"})).await;
    let headers = [JSON, ("accept-encoding", "gzip, deflate")];
    let compressed = call(&fixture.eureka, "GET /eureka/apps", &headers, "").await;
    assert_eq!(compressed.headers["content-encoding"], "gzip");

    let mut decompressed = Vec::new();
    GzDecoder::new(&compressed.body[..]).read_to_end(&mut decompressed).unwrap();
    assert_eq!(decompressed, plain.body, "the version is the same, too");
    fixture.node.stop().await;
}

#[tokio::test]
async fn clients_need_credentials_when_authentication_is_required() {
    let fixture = Fixture::new().await;
    for (user, may) in [("admin", "administer"), ("shop", "register"), ("reader", "read")] {
        fixture
            .http(&format!("PUT /v1/access/users/{user}"), json!({"password": "a long password"}))
            .await;
        let grant = json!({"may": may, "pattern": "/**", "to": [format!("user:{user}")]});
        fixture.http(&format!("PUT /v1/access/grants/{user}"), grant).await;
    }

    // Clients send the `user:password` from their URL as basic authentication.
    let basic_auth = |user: &str| {
        use base64::prelude::{BASE64_STANDARD, Engine};
        format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:a long password")))
    };
    let admin = basic_auth("admin");
    let headers = [("authorization", admin.as_str())];
    let response =
        call(&fixture.http, "PUT /v1/access/logins", &headers, r#"{"required": true}"#).await;
    assert_eq!(response.status, 200, "{}", response.text());

    let response = fixture.send("GET /eureka/apps", "").await;
    assert_eq!(response.status, 401);
    assert!(response.headers["www-authenticate"].to_str().unwrap().starts_with("Basic"));

    let body = json!({"instance": spring_instance("i", 8080, "UP", 1)}).to_string();
    for (user, request_line, status) in [
        ("reader", "POST /eureka/apps/SHOP", 403),
        ("shop", "POST /eureka/apps/SHOP", 204),
        ("reader", "PUT /eureka/apps/SHOP/i", 403),
        ("reader", "DELETE /eureka/apps/SHOP/i", 403),
        ("shop", "PUT /eureka/apps/SHOP/i/status?value=DOWN", 403),
        ("shop", "PUT /eureka/apps/SHOP/i", 200),
        ("reader", "GET /eureka/apps/SHOP/i", 200),
        ("nobody", "GET /eureka/apps/SHOP/i", 401),
        ("shop", "DELETE /eureka/apps/SHOP/i", 200),
    ] {
        let basic_auth = basic_auth(user);
        let headers = [("authorization", basic_auth.as_str()), JSON];
        let response = call(&fixture.eureka, request_line, &headers, body.clone()).await;
        assert_eq!(response.status, status, "{user}: {request_line}: {}", response.text());
    }
    fixture.node.stop().await;
}

#[tokio::test]
async fn cancelling_an_instance_does_not_close_a_session_that_holds_more() {
    let fixture = Fixture::new().await;
    let session = fixture.http("POST /v1/sessions", json!({"timeout_ms": 30_000})).await;
    let headers = [("roost-session", session["token"].as_str().unwrap())];

    // Any client that may register in this service can add such metadata to other clients'
    // registrations.
    let eureka_metadata = r#"{"hostName":"h1","dataCenter":"MyOwn"}"#;
    for (service, metadata) in
        [("shop", json!({"eureka-instance": eureka_metadata})), ("other", json!({}))]
    {
        let provider = json!({"id": "i", "host": "10.0.0.5", "port": 80, "metadata": metadata});
        let request_line = format!("POST /v1/services/{service}/providers");
        let response = call(&fixture.http, &request_line, &headers, provider.to_string()).await;
        assert!(response.status < 300, "{}", response.text());
    }

    assert_eq!(fixture.status("DELETE /eureka/apps/SHOP/i").await, 404);
    assert!(fixture.node.local().get("/services/other/providers/i").is_some());
    fixture.node.stop().await;
}

#[tokio::test]
async fn an_instance_is_cancelled_only_if_its_access_control_list_permits_it() {
    let fixture = Fixture::new().await;
    assert_eq!(fixture.register(&spring_instance("i", 8080, "UP", 1)).await, 204);

    let acl = |perms: &str| json!({"acl": [{"perms": perms, "scheme": "world", "id": "anyone"}]});
    for (perms, status, remaining) in [("cra", 403, 1), ("cdrwa", 200, 0)] {
        fixture.http("PUT /v1/acl/services/shop/providers", acl(perms)).await;
        assert_eq!(fixture.status("DELETE /eureka/apps/SHOP/i").await, status, "{perms}");
        assert_eq!(fixture.node.local().session_count(), remaining, "{perms}");
    }
    fixture.node.stop().await;
}

#[tokio::test]
async fn a_web_page_cannot_change_the_registry() {
    let fixture = Fixture::new().await;
    let body = json!({ "instance": spring_instance("i", 8080, "UP", 1) }).to_string();

    // Browsers send this kind of request without a CORS preflight.
    let page = [("origin", "http://elsewhere.example"), ("content-type", "text/plain")];
    let response = call(&fixture.eureka, "POST /eureka/apps/SHOP", &page, body).await;
    assert_eq!(response.status, 403, "{}", response.text());
    assert_eq!(fixture.status("GET /eureka/apps/SHOP/i").await, 404);
    fixture.node.stop().await;
}

fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<String>().prop_map(Value::from),
        prop::sample::select(vec!["UP", "8080", "10.0.0.7", "MyOwn", "", "/", "..", "0", "-1"])
            .prop_map(Value::from),
    ];

    leaf.prop_recursive(3, 16, 4, |inner| {
        let name = prop::sample::select(vec![
            "$",
            "@enabled",
            "@class",
            "name",
            "metadata",
            "a b",
            "instance-id",
            "durationInSecs",
        ]);
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            prop::collection::btree_map(name.prop_map(str::to_owned), inner, 0..4)
                .prop_map(|fields| Value::Object(fields.into_iter().collect())),
        ]
    })
}

proptest! {
    #[test]
    fn a_registration_can_be_read_in_both_formats(
        changes in prop::collection::vec((0_usize..40, any_json()), 0..4),
        url in "/eureka/(v2/)?(apps|vips)[ -~]{0,12}",
    ) {
        let body = json!({ "instance": mutated_instance(changes) });
        testing::check(format!("{url}\n{body}").as_bytes());
    }
}

/// Returns a Spring instance in which `changes` replace some fields, selected by index.
fn mutated_instance(changes: Vec<(usize, Value)>) -> Value {
    let mut instance = spring_instance("i", 8080, "UP", 1);
    let names: Vec<String> = instance.as_object().unwrap().keys().cloned().collect();
    for (index, value) in changes {
        instance[&names[index % names.len()]] = value;
    }
    instance
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Whatever a client sends, the node responds without a server error, and the lists stay
    /// readable in both formats.
    #[test]
    fn no_request_harms_others(
        changes in prop::collection::vec((0_usize..40, any_json()), 0..4),
        id in prop::collection::vec(prop::char::range(' ', '~'), 0..12),
        raw in prop::collection::vec(any::<u8>(), 0..64),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let fixture = Fixture::new().await;
            let body = json!({ "instance": mutated_instance(changes) }).to_string();
            let id: String = id.into_iter().collect();
            let id = percent_encoding::utf8_percent_encode(&id, percent_encoding::NON_ALPHANUMERIC).to_string();

            for (request_line, body) in [
                ("POST /eureka/apps/SHOP".to_owned(), body.into_bytes()),
                ("POST /eureka/apps/SHOP".to_owned(), raw),
                (format!("PUT /eureka/apps/{id}/{id}?{id}&lastDirtyTimestamp={id}"), Vec::new()),
                (format!("PUT /eureka/apps/SHOP/i/metadata?{id}={id}"), Vec::new()),
                (format!("PUT /eureka/apps/SHOP/{id}/status?value={id}"), Vec::new()),
                (format!("DELETE /eureka/apps/SHOP/{id}"), Vec::new()),
                (format!("GET /eureka/vips/{id}"), Vec::new()),
            ] {
                let response = fixture.send(&request_line, body).await;
                assert!(response.status < 500, "{request_line}: {} {}", response.status, response.text());
            }

            fixture.list("/eureka/apps").await;
            let xml = call(&fixture.eureka, "GET /eureka/apps", &[], "").await;
            roxmltree::Document::parse(xml.text()).unwrap_or_else(|err| panic!("{err}: {}", xml.text()));
            fixture.node.stop().await;
        });
    }
}

#[tokio::test]
async fn each_operation_needs_a_permission_and_reveals_nothing_without_it() {
    let (source, _) = include_str!("request.rs").split_once("#[cfg(test)]").unwrap();
    let operations = source.matches(" EurekaOperation::").count();
    let router = |node: &Node| EurekaServer::new(node.clone()).router();
    check_permissions("eureka", operations, router).await;
}

#[test]
fn no_operation_costs_more_in_a_larger_state() {
    check_cost_of_api("eureka", |node| EurekaServer::new(node.clone()).router(), &[]);
}

#[tokio::test]
async fn every_operation_that_changes_something_is_audited() {
    check_audit_log("eureka", |node| EurekaServer::new(node.clone()).router()).await;
}
