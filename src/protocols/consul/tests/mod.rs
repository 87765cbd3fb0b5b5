//! Tests the Consul API as clients see it, against an in-memory single-node cluster.

mod catalog;
mod datacenters;
mod guards;
mod hosts;
mod instances;
mod statements;
mod store;

use std::collections::BTreeMap;
use std::io::Read;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use flate2::read::GzDecoder;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use roost_cluster::node::{NewToken, Node, on_behalf, testing};
use roost_core::access::{GRANTS, LOGINS, TOKENS, USERS};
use roost_core::api::Registration;
use roost_core::limits::SESSIONS_OPENING_MAX;
use roost_core::tree::Tree;
use roost_core::types::{Acl, Op, Perms, SessionId, Txn, ZnodePath};
use roost_net::probe::{ProbeOutcome, ProbeTarget, Probed, Prober};
use roost_net::testing::PollDeadline;

use super::{ConsulServer, DATACENTER, router};
use crate::http_server::testing::audited::check_audit_log;
use crate::http_server::testing::cost::check_cost_of_api;
use crate::http_server::testing::joining::Join;
use crate::http_server::testing::permissions::check_permissions;
use crate::http_server::testing::{TestResponse, send};
use crate::services::discovery::{Selection, ServiceView};
use crate::services::registration::NewRegistration;
use crate::services::{Caller, registration};

/// A generous timeout that no test is expected to reach.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
const HOST: &str = "10.0.0.7";

/// A node with its Consul router, which tests call without a socket.
struct TestBed {
    node: Node,
    server: Arc<ConsulServer>,
    router: Router,
}

impl TestResponse {
    fn index(&self) -> u64 {
        self.headers["x-consul-index"].to_str().unwrap().parse().unwrap()
    }

    /// Returns each instance's ID, with the statuses of its checks.
    fn statuses(&self) -> Vec<(String, String)> {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let entries = self.json();
        let entries = entries.as_array().unwrap().iter();
        entries
            .map(|entry| {
                let checks = entry["Checks"].as_array().unwrap().iter();
                let checks: Vec<String> = checks.map(|check| text(&check["Status"])).collect();
                (text(&entry["Service"]["ID"]), checks.join(" "))
            })
            .collect()
    }
}

impl TestBed {
    async fn new() -> TestBed {
        // Without the box, the futures of these tests nest too deeply for the compiler.
        let node = Box::pin(Node::in_memory()).await;
        TestBed::from_node(node)
    }

    /// Starts from `tree`, with a node that uses no other thread. A test about time can then pause
    /// the clock, so that the speed of the machine has no effect.
    async fn on_paused_clock(tree: Tree) -> TestBed {
        let node = Box::pin(Node::with_commit_time(tree, None, Arc::new(Duration::default))).await;
        TestBed::from_node(node)
    }

    fn from_node(node: Node) -> TestBed {
        let server =
            ConsulServer::new(node.clone(), DATACENTER.to_owned(), CancellationToken::new());
        TestBed { node, router: router(server.clone()), server }
    }

    async fn send(&self, from: &str, request_line: &str, body: impl Into<Body>) -> TestResponse {
        TestResponse::read(send(&self.router, from, request_line, &[], body).await).await
    }

    async fn get(&self, uri: &str) -> TestResponse {
        tokio::time::timeout(TEST_TIMEOUT, self.send(HOST, &format!("GET {uri}"), ""))
            .await
            .unwrap()
    }

    async fn put(&self, uri: &str, body: Value) -> TestResponse {
        self.send(HOST, &format!("PUT {uri}"), body.to_string()).await
    }

    async fn register(&self, body: Value) {
        let response = self.put("/v1/agent/service/register", body).await;
        assert_eq!((response.status, response.text()), (200, ""));
    }

    async fn statuses(&self, uri: &str) -> Vec<(String, String)> {
        self.get(uri).await.statuses()
    }

    /// Registers an instance through another protocol.
    async fn register_via_other_protocol(&self, service: &str, host: &str, port: u16, weight: u32) {
        let metadata = [("zone", "b"), ("eureka-instance", "{}")];
        let metadata = metadata.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let registration = Registration {
            service: Some(service.to_owned()),
            host: host.to_owned(),
            port,
            weight: Some(weight),
            metadata,
            ..Registration::default()
        };

        let entry = NewRegistration::for_provider(&self.node, registration).await.unwrap();
        let mut caller = Caller::new(Vec::new());
        registration::register_in_session(&self.node, &mut caller, &entry, None, 10_000)
            .await
            .unwrap();
    }
}

fn only(id: &str, status: &str) -> Vec<(String, String)> {
    vec![(id.to_owned(), status.to_owned())]
}

#[tokio::test]
async fn a_byte_order_mark_is_ignored_and_a_no_break_space_is_named() {
    let bed = TestBed::new().await;
    let register = "PUT /v1/agent/service/register";

    let body = "\u{feff}{\"Name\": \"web\", \"Port\": 80, \"Check\": {\"TTL\": \"10s\"}}";
    let response = bed.send(HOST, register, body).await;
    assert_eq!((response.status, response.text()), (200, ""));

    for (body, is_cause) in [
        ("{\n\u{a0}\"Name\": \"web\"}", true),
        ("{\"Name\":\u{a0}\"web\"}", true),
        ("{\"Name\": \"a\u{a0}b\",}", false),
    ] {
        let response = bed.send(HOST, register, body).await;
        assert_eq!(response.status, 400);
        assert_eq!(response.text().contains("no-break space"), is_cause, "{}", response.text());
    }
    bed.node.stop().await;
}

#[tokio::test]
async fn service_lifecycle_from_registration_to_deregistration() {
    let bed = TestBed::new().await;
    assert_eq!(bed.get("/v1/health/service/web").await.json(), json!([]));

    bed.register(json!({"Name": "web", "ID": "web-1", "Port": 80, "Tags": ["v1"], "Meta": {"zone": "a"}, "Check": {"TTL": "10s"}}))
        .await;
    assert_eq!(bed.statuses("/v1/health/service/web").await, only("web-1", "critical"));
    assert_eq!(bed.statuses("/v1/health/service/web?passing").await, []);

    assert_eq!(
        bed.put("/v1/agent/check/pass/service:web-1?note=ok", Value::Null).await.status,
        200
    );
    let response = bed.get("/v1/health/service/web?passing=1&tag=v1").await;
    assert_eq!(response.statuses(), only("web-1", "passing"));
    let service = &response.json()[0]["Service"];
    assert_eq!((&service["Address"], &service["Port"]), (&json!(HOST), &json!(80)));
    assert_eq!((&service["Tags"], &service["Meta"]), (&json!(["v1"]), &json!({"zone": "a"})));
    assert_eq!(bed.statuses("/v1/health/service/web?tag=v2").await, []);
    assert_eq!(bed.get("/v1/catalog/services").await.json(), json!({"web": ["v1"]}));
    assert_eq!(bed.get("/v1/agent/services").await.json()["web-1"]["Service"], "web");
    assert_eq!(bed.get("/v1/agent/health/service/id/web-1").await.status, 200);

    let before = bed.get("/v1/health/service/web").await.index();
    assert_eq!(bed.put("/v1/agent/check/pass/service:web-1", Value::Null).await.status, 200);
    bed.register(json!({"Name": "web", "ID": "web-1", "Port": 80, "Tags": ["v1"], "Meta": {"zone": "a"}, "Check": {"TTL": "10s"}}))
        .await;
    let after = bed.get("/v1/health/service/web").await.index();
    assert_eq!(after, before, "a no-op causes no write");

    bed.put("/v1/agent/check/fail/service:web-1?note=broken", Value::Null).await;
    assert_eq!(bed.get("/v1/agent/health/service/name/web").await.status, 503);
    assert_eq!(bed.get("/v1/health/checks/web").await.json()[0]["Output"], "broken");

    assert_eq!(bed.put("/v1/agent/service/deregister/web-1", Value::Null).await.status, 200);
    assert_eq!(bed.get("/v1/health/service/web").await.json(), json!([]));

    let again = bed.put("/v1/agent/service/deregister/web-1", Value::Null).await;
    assert_eq!(again.status, 404);
    assert!(again.text().starts_with("Unknown service ID \"web-1\""), "{}", again.text());

    let update = bed.put("/v1/agent/check/pass/service:web-1", Value::Null).await;
    assert_eq!(update.status, 404);
    assert!(update.text().starts_with("Unknown check ID \"service:web-1\""), "{}", update.text());
    bed.node.stop().await;
}

#[tokio::test]
async fn deregistration_requires_the_delete_permission_in_the_acl() {
    let bed = TestBed::new().await;
    bed.register(json!({"Name": "web", "ID": "a", "Port": 80})).await;

    for (perms, status, sessions_left) in
        [(Perms(Perms::ALL.0 & !Perms::DELETE.0), 403, 1), (Perms::ALL, 200, 0)]
    {
        let path = ZnodePath::parse("/services/web/providers").unwrap();
        let op = Op::SetAcl { path, acl: vec![Acl::everyone(perms)], aversion: None };
        bed.node.submit_ok(SessionId::NONE, op).await;

        let response = bed.put("/v1/agent/service/deregister/a", Value::Null).await;
        assert_eq!(response.status, status, "{}", response.text());
        assert_eq!(bed.node.local().session_count(), sessions_left);
    }
    bed.node.stop().await;
}

#[tokio::test]
async fn two_hosts_that_register_the_same_id_are_two_instances() {
    let bed = TestBed::new().await;
    let redis = json!({"Name": "redis", "Port": 6379}).to_string();
    for host in [HOST, "10.0.0.8"] {
        let request_line = "PUT /v1/agent/service/register";
        assert_eq!(bed.send(host, request_line, redis.clone()).await.status, 200);
    }

    let entries = bed.get("/v1/catalog/service/redis").await.json();
    let nodes: Vec<&Value> =
        entries.as_array().unwrap().iter().map(|entry| &entry["Node"]).collect();
    assert_eq!(nodes, [HOST, "10.0.0.8"]);

    let request_line = "PUT /v1/agent/service/deregister/redis";
    assert_eq!(bed.send("10.0.0.8", request_line, "").await.status, 200);
    assert_eq!(
        bed.send("10.0.0.8", request_line, "").await.status,
        404,
        "the other host's instance remains"
    );
    assert_eq!(bed.get("/v1/catalog/service/redis").await.json()[0]["Node"], HOST);
    bed.node.stop().await;
}

#[tokio::test]
async fn blocking_query_returns_only_when_its_result_changes() {
    let bed = TestBed::new().await;
    bed.register(json!({"Name": "web", "ID": "a", "Port": 80, "Tags": ["v1"]})).await;
    let first = bed.get("/v1/health/service/web?tag=v1").await;
    let index = first.index();
    assert!(index > 0);

    let uri = format!("/v1/health/service/web?tag=v1&index={index}&wait=20s");
    let waiting = bed.get(&uri);
    let changing = async {
        bed.register(json!({"Name": "other", "ID": "o", "Port": 80})).await;
        bed.register(json!({"Name": "web", "ID": "b", "Port": 81, "Tags": ["v2"]})).await;
        bed.register(json!({"Name": "web", "ID": "c", "Port": 82, "Tags": ["v1"]})).await;
    };
    let (second, ()) = tokio::join!(waiting, changing);
    assert_eq!(second.statuses().len(), 2, "{}", second.text());
    assert!(second.index() > index);

    // If nothing changes, the query times out with the same index.
    let uri = format!("/v1/health/service/web?tag=v1&index={}&wait=10ms", second.index());
    let third = bed.get(&uri).await;
    assert_eq!((third.index(), third.text()), (second.index(), second.text()));

    let services = bed.get("/v1/catalog/services").await;
    let uri = format!("/v1/catalog/services?index={}&wait=20s", services.index());
    let changing = bed.register(json!({"Name": "third", "ID": "t", "Port": 80}));
    let (services, ()) = tokio::join!(bed.get(&uri), changing);
    assert_eq!(services.json()["third"], json!([]));

    // Instances join and leave an existing service. The names and tags stay the same, but the index
    // must grow so that clients re-read the service.
    let mut index = services.index();
    let fourth = json!({"Name": "third", "ID": "u", "Port": 83}).to_string();
    for (uri, body) in [("service/register", fourth), ("service/deregister/t", String::new())] {
        let waiting = format!("/v1/catalog/services?index={index}&wait=20s");
        let request_line = format!("PUT /v1/agent/{uri}");
        let (response, changed) =
            tokio::join!(bed.get(&waiting), bed.send(HOST, &request_line, body));
        assert_eq!((changed.status, response.json()), (200, services.json()), "{uri}");
        // A timeout would have returned the same index.
        assert!(response.index() > index, "{uri}");
        index = response.index();
    }

    let tagged = bed.get("/v1/catalog/services?filter=v1+in+ServiceTags").await;
    assert_eq!(tagged.json(), json!({"web": ["v1"]}));
    bed.node.stop().await;
}

#[tokio::test]
async fn instances_have_the_same_fields_in_all_protocols() {
    let bed = TestBed::new().await;
    bed.register_via_other_protocol("web", "10.0.0.9", 90, 100).await;
    let listed = &bed.get("/v1/catalog/service/web").await.json()[0];
    assert_eq!((&listed["ServiceID"], &listed["ServicePort"]), (&json!("10.0.0.9:90"), &json!(90)));
    assert_eq!(
        (&listed["Address"], &listed["ServiceMeta"]),
        (&json!("10.0.0.9"), &json!({"zone": "b"}))
    );

    bed.register(json!({"Name": "web", "ID": "c", "Port": 80, "Weights": {"Passing": 3}, "Meta": {"zone": "a"}})).await;
    let tree = bed.node.local();
    let selection = Selection { service: "web".to_owned(), ..Selection::default() };
    let view = ServiceView::new(&tree, &[], selection).unwrap();
    let instances = view.instances().all;
    let (consul, _) =
        instances.iter().find(|(entry, _)| entry.path.name() == "c@10.0.0.7").unwrap();
    assert_eq!((consul.instance.addr().as_str(), consul.instance.weight), ("10.0.0.7:80", 300));
    assert_eq!(consul.instance.metadata["zone"], "a");
    bed.node.stop().await;
}

#[tokio::test]
async fn maintenance_mode_is_an_override() {
    let bed = TestBed::new().await;
    bed.register(json!({"Name": "web", "ID": "a", "Port": 80})).await;
    let uri = "/v1/agent/service/maintenance/a";
    assert_eq!(bed.put(&format!("{uri}?enable=true&reason=disk"), Value::Null).await.status, 200);

    let checks = bed.get("/v1/health/checks/web").await.json();
    assert_eq!(
        (&checks[0]["CheckID"], &checks[0]["Status"]),
        (&json!("_service_maintenance:a"), &json!("critical"))
    );
    assert_eq!(checks[0]["Notes"], "disk");

    let tree = bed.node.local();
    let selection = Selection { service: "web".to_owned(), ..Selection::default() };
    let view = ServiceView::new(&tree, &[], selection).unwrap();
    assert_eq!(view.instances().all[0].0.instance.status, "out_of_service");

    assert_eq!(bed.put(&format!("{uri}?enable=false"), Value::Null).await.status, 200);
    assert_eq!(bed.statuses("/v1/health/service/web?passing").await, only("a", "passing"));
    assert_eq!(bed.put(uri, Value::Null).await.status, 400);

    // Maintenance mode ends when the instance is deregistered.
    assert_eq!(bed.put(&format!("{uri}?enable=true"), Value::Null).await.status, 200);
    assert_eq!(bed.put("/v1/agent/service/deregister/a", Value::Null).await.status, 200);
    bed.register(json!({"Name": "web", "ID": "a", "Port": 80})).await;
    assert_eq!(bed.statuses("/v1/health/service/web?passing").await, only("a", "passing"));
    bed.node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn instance_is_removed_only_after_being_critical_for_the_configured_time() {
    let bed = TestBed::on_paused_clock(Tree::new()).await;
    sleep(Duration::from_secs(5)).await;
    let check = json!({"TTL": "2s", "Status": "passing", "DeregisterCriticalServiceAfter": "1m"});
    bed.register(json!({"Name": "web", "ID": "a", "Port": 80, "Check": check})).await;
    bed.register(json!({"Name": "plain", "ID": "p", "Port": 80})).await;

    sleep(Duration::from_secs(5)).await;
    assert_eq!(bed.statuses("/v1/health/service/web").await, only("a", "critical"));

    // The provider comes back.
    assert_eq!(bed.put("/v1/agent/check/pass/service:a", Value::Null).await.status, 200);
    assert_eq!(bed.statuses("/v1/health/service/web").await, only("a", "passing"));

    sleep(Duration::from_secs(30)).await;
    assert_eq!(bed.statuses("/v1/health/service/web").await, only("a", "critical"));
    sleep(Duration::from_secs(50)).await;
    assert_eq!(bed.statuses("/v1/health/service/web").await, []);

    sleep(Duration::from_secs(70)).await;
    assert_eq!(
        bed.statuses("/v1/health/service/plain").await,
        only("p", "passing"),
        "it has no check"
    );
    bed.node.stop().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: advances the clock by several minutes, in small steps"]
async fn critical_time_does_not_include_the_idle_time_before_it() {
    let service = |check| json!({"Name": "web", "ID": "a", "Port": 80, "Check": check});
    let passing = json!({"TTL": "2s", "Status": "passing", "DeregisterCriticalServiceAfter": "1m"});
    let critical = json!({"TTL": "2s", "DeregisterCriticalServiceAfter": "1m"});
    let added = json!({"Name": "db", "ServiceID": "a", "TTL": "2s", "DeregisterCriticalServiceAfter": "1m"});

    for (registered, uri, body) in [
        (Some(service(passing.clone())), "/v1/agent/check/fail/service:a", Value::Null),
        (Some(service(passing)), "/v1/agent/check/register", added),
        (None, "/v1/agent/service/register", service(critical)),
    ] {
        let bed = TestBed::on_paused_clock(Tree::new()).await;
        sleep(Duration::from_secs(5)).await;
        if let Some(service) = registered {
            bed.register(service).await;
        }

        // An hour passes without a write, and then a check becomes critical.
        bed.node.skip_cluster_time(3_600_000);
        assert_eq!(bed.put(uri, body).await.status, 200, "{uri}");

        sleep(Duration::from_secs(30)).await;
        assert_eq!(bed.statuses("/v1/health/service/web").await.len(), 1, "{uri}");
        sleep(Duration::from_secs(40)).await;
        assert_eq!(bed.statuses("/v1/health/service/web").await, [], "{uri}");
        bed.node.stop().await;
    }
}

#[tokio::test]
async fn service_names_ignore_case() {
    let bed = TestBed::new().await;
    let waiting = bed.get("/v1/health/service/payservice?index=1&wait=20s");
    let changing = bed.register(json!({"Name": "PayService", "ID": "a", "Port": 80}));
    let (response, ()) = tokio::join!(waiting, changing);
    assert_eq!(
        response.statuses(),
        only("a", "passing"),
        "a client that waits for another spelling"
    );

    bed.register(json!({"Name": "payservice", "ID": "b", "Port": 81})).await;
    for name in ["PayService", "payservice", "PAYSERVICE"] {
        let response = bed.get(&format!("/v1/catalog/service/{name}")).await.json();
        let names: Vec<&Value> =
            response.as_array().unwrap().iter().map(|entry| &entry["ServiceName"]).collect();
        assert_eq!(names, ["PayService", "payservice"], "{name}");
    }

    let all = bed.get("/v1/catalog/services").await.json();
    assert_eq!(all, json!({"PayService": [], "payservice": []}));
    assert_eq!(bed.get("/v1/agent/health/service/name/payService").await.status, 200);
    bed.node.stop().await;
}

#[tokio::test]
async fn node_ids_distinguish_instances_with_the_same_service_id() {
    let bed = TestBed::new().await;
    let shop = json!({"Name": "shop", "ID": "shop-8080", "Port": 8080}).to_string();
    for host in [HOST, "10.0.0.8"] {
        let request_line = "PUT /v1/agent/service/register";
        assert_eq!(bed.send(host, request_line, shop.clone()).await.status, 200);
    }

    let health = bed.get("/v1/health/service/shop").await.json();
    let catalog = bed.get("/v1/catalog/service/shop").await.json();
    let ids = [0, 1].map(|index| health[index]["Node"]["ID"].as_str().unwrap().to_owned());
    assert!(ids[0] != ids[1] && ids.iter().all(|id| id.len() == 36), "{ids:?}");
    assert_eq!(ids, [0, 1].map(|index| catalog[index]["ID"].as_str().unwrap().to_owned()));
    assert_eq!(bed.get("/v1/agent/self").await.json()["Config"]["NodeID"], ids[0]);
    assert_eq!(bed.get("/v1/catalog/nodes").await.json()[1]["ID"], ids[1]);
    bed.node.stop().await;
}

#[tokio::test]
async fn instances_of_other_protocols_have_a_passing_check() {
    let bed = TestBed::new().await;
    bed.register_via_other_protocol("web", "10.0.0.9", 90, 100).await;
    let passing = "/v1/health/service/web?filter=Checks.Status+==+passing";
    assert_eq!(bed.statuses(passing).await, only("10.0.0.9:90", "passing"));

    // This is how Fabio finds the instances to route to.
    let check = &bed.get("/v1/health/state/any").await.json()[0];
    assert_eq!((&check["ServiceID"], &check["Node"]), (&json!("10.0.0.9:90"), &json!("10.0.0.9")));
    assert_eq!(check["CheckID"], "service:10.0.0.9:90");
    assert_eq!(bed.get("/v1/health/state/critical").await.json(), json!([]));
    assert_eq!(bed.get("/v1/agent/services").await.json(), json!({}), "no client can change it");
    bed.node.stop().await;
}

#[tokio::test]
async fn ids_need_not_be_escaped() {
    let bed = TestBed::new().await;
    let check = json!({"TTL": "10s"});
    bed.register(json!({"Name": "web", "ID": "web/1 a", "Port": 80, "Check": check})).await;

    for id in ["web/1%20a", "web%2F1%20a"] {
        let report = format!("/v1/agent/check/pass/service:{id}");
        assert_eq!(bed.put(&report, Value::Null).await.status, 200, "{id}");
        for uri in ["service", "health/service/id"] {
            assert_eq!(bed.get(&format!("/v1/agent/{uri}/{id}")).await.status, 200, "{uri}/{id}");
        }
    }

    let uri = "/v1/agent/service/maintenance/web/1%20a?enable=true";
    assert_eq!(bed.put(uri, Value::Null).await.status, 200);
    assert_eq!(bed.put("/v1/agent/service/deregister/web/1%20a", Value::Null).await.status, 200);
    assert_eq!(bed.get("/v1/catalog/services").await.json(), json!({}));
    bed.node.stop().await;
}

#[tokio::test]
async fn large_responses_are_compressed_if_the_client_accepts_gzip() {
    let bed = TestBed::new().await;
    for port in 1..20 {
        bed.register(json!({"Name": "web", "ID": format!("web-{port}"), "Port": port})).await;
    }

    let plain = bed.get("/v1/health/service/web").await;
    assert!(plain.headers.get("content-encoding").is_none());

    let accepts = [("accept-encoding", "deflate, gzip;q=1.0")];
    let request_line = "GET /v1/health/service/web";
    let compressed =
        TestResponse::read(send(&bed.router, HOST, request_line, &accepts, "").await).await;
    assert_eq!(compressed.headers["content-encoding"], "gzip");
    assert_eq!(compressed.headers["vary"], "accept-encoding");
    assert!(compressed.body.len() * 4 < plain.body.len());

    let mut text = String::new();
    GzDecoder::new(&compressed.body[..]).read_to_string(&mut text).unwrap();
    assert_eq!(text, plain.text());
    bed.node.stop().await;
}

#[tokio::test]
async fn burst_of_registrations_succeeds() {
    // More instances than can open sessions concurrently, so the last ones have to queue.
    const INSTANCES: usize = SESSIONS_OPENING_MAX + 20;
    let bed = TestBed::new().await;
    let register = |port: usize| {
        let body = json!({"Name": "web", "ID": format!("web-{port}"), "Port": port});
        bed.put("/v1/agent/service/register", body)
    };

    let responses = join_all((1..=INSTANCES).map(register)).await;
    assert_eq!(responses.iter().filter(|response| response.status == 200).count(), INSTANCES);
    let listed = bed.get("/v1/catalog/service/web").await.json();
    assert_eq!(listed.as_array().unwrap().len(), INSTANCES);
    bed.node.stop().await;
}

#[tokio::test]
async fn blocked_registrations_do_not_block_ttl_updates() {
    let bed = TestBed::new().await;
    bed.register(json!({"Name": "web", "ID": "a", "Port": 80, "Check": {"TTL": "10s"}})).await;

    let _waiting = bed.server.writes.all_but(0);
    assert_eq!(bed.put("/v1/agent/check/pass/service:a", Value::Null).await.status, 200);
    let rejected = bed.put("/v1/agent/service/register", json!({"Name": "b", "Port": 81})).await;
    assert_eq!(rejected.status, 429);
    assert_eq!(rejected.headers["retry-after"], "1");
    bed.node.stop().await;
}

/// A prober that fails for the given ports, each with its reason.
#[derive(Default)]
struct FakeProber(Mutex<BTreeMap<u16, String>>);

impl Prober for FakeProber {
    fn allows(&self, _: IpAddr) -> bool {
        true
    }

    fn probe(&self, target: ProbeTarget) -> BoxFuture<'static, Probed> {
        let reason = self.0.lock().get(&target.at.port()).cloned();
        let result = reason.map_or((ProbeOutcome::Answers, String::new()), |reason| {
            (ProbeOutcome::Silent, reason)
        });
        async move { result }.boxed()
    }
}

#[tokio::test]
async fn each_check_has_its_own_status_and_output() {
    let broken = Arc::new(FakeProber::default());
    broken.0.lock().insert(81, "500".to_owned());
    let bed = TestBed::from_node(Node::with_prober(Tree::new(), Some(broken.clone())).await);
    let http = json!({"CheckID": "page", "HTTP": "http://10.0.0.7:81/", "Interval": "1s"});
    let tcp = json!({"CheckID": "port", "TCP": "10.0.0.7:80", "Interval": "1s"});
    let web = json!({"Name": "web", "ID": "a", "Port": 80, "Checks": [http, tcp]});
    let ttl = json!({"CheckID": "own", "TTL": "1m", "Status": "passing"});
    let mixed = json!({"Name": "mixed", "ID": "m", "Port": 82, "Checks": [ttl, http, tcp]});
    bed.register(web.clone()).await;

    let checks = async |name: &str| {
        let checks = bed.get(&format!("/v1/health/checks/{name}")).await.json();
        let fields = ["CheckID", "Status", "Output"];
        let text = |check: &Value| fields.map(|field| check[field].as_str().unwrap()).join(" ");
        checks.as_array().unwrap().iter().map(text).collect::<Vec<_>>()
    };

    bed.node.advance_time(3_000).await;
    assert_eq!(checks("web").await, ["page critical 500", "port passing "]);
    assert_eq!(bed.get("/v1/health/service/web?passing").await.json(), json!([]));

    broken.0.lock().clear();
    bed.node.advance_time(3_000).await;
    assert_eq!(checks("web").await, ["page passing ", "port passing "]);
    assert_eq!(bed.statuses("/v1/health/service/web?passing").await, only("a", "passing passing"));

    broken.0.lock().insert(80, "refused".to_owned());
    bed.register(mixed).await;
    bed.node.advance_time(3_000).await;
    assert_eq!(checks("web").await, ["page passing ", "port critical refused"]);
    assert_eq!(checks("mixed").await, ["own passing ", "page passing ", "port critical refused"]);

    let before = bed.get("/v1/health/service/web").await.index();
    bed.register(web).await;
    assert_eq!(bed.get("/v1/health/service/web").await.index(), before, "nothing has changed");
    bed.node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removal_protection_holds_unresponsive_instances_for_a_limited_time() {
    let mut tree = Tree::new();
    let policy = r#"{"set_by":"a","reason":"b","pattern":"/services/*/providers","max_hold_s":10}"#;
    testing::put(&mut tree, SessionId::NONE, "/roost/policies/removal/short", policy);
    let bed = TestBed::on_paused_clock(tree).await;
    sleep(Duration::from_secs(5)).await;

    for (port, id) in (80..).zip(["a", "b", "c"]) {
        let check = json!({"TTL": "2s", "Status": "passing"});
        bed.register(json!({"Name": "web", "ID": id, "Port": port, "Check": check})).await;
        // Let the first instance's failure be recorded before the others time out. One of the three
        // is then held.
        sleep(Duration::from_millis(if id == "a" { 1_000 } else { 0 })).await;
    }

    let critical = async || {
        let statuses = bed.statuses("/v1/health/service/web").await;
        statuses.iter().filter(|(_, status)| status == "critical").count()
    };
    sleep(Duration::from_secs(5)).await;
    assert_eq!(critical().await, 2);
    sleep(Duration::from_secs(20)).await;
    assert_eq!(critical().await, 3);
    bed.node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn instance_that_keeps_reporting_failures_is_deregistered() {
    let bed = TestBed::on_paused_clock(Tree::new()).await;
    sleep(Duration::from_secs(5)).await;
    let check = json!({"TTL": "2s", "Status": "passing", "DeregisterCriticalServiceAfter": "1m"});
    bed.register(json!({"Name": "web", "ID": "a", "Port": 80, "Check": check})).await;

    for _ in 0..5 {
        assert_eq!(bed.put("/v1/agent/check/fail/service:a", Value::Null).await.status, 200);
        sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(bed.statuses("/v1/health/service/web").await, only("a", "critical"));

    bed.put("/v1/agent/check/fail/service:a", Value::Null).await;
    sleep(Duration::from_secs(20)).await;
    assert_eq!(bed.statuses("/v1/health/service/web").await, []);
    bed.node.stop().await;
}

#[tokio::test]
async fn users_on_one_host_can_use_the_same_ids_independently() {
    let tokens = Node::in_memory().await;
    let mut tree = Tree::new();
    let users = ["ann", "bob"].map(|user| (user, tokens.access().new_token()));
    for (user, NewToken { id, hash, .. }) in &users {
        let pattern = format!("/services/{user}/**");
        let grant = json!({"may": "register", "pattern": pattern, "to": [format!("user:{user}")]});
        for (path, data) in [
            (format!("{USERS}/{user}"), json!({})),
            (format!("{GRANTS}/{user}"), grant),
            (format!("{TOKENS}/{id}"), json!({ "user": user, "hash": hash })),
        ] {
            testing::put(&mut tree, SessionId::NONE, &path, &data.to_string());
        }
        testing::put(&mut tree, SessionId::NONE, &format!("/services/{user}/providers"), "");
    }
    testing::put(&mut tree, SessionId::NONE, LOGINS, r#"{"required":true}"#);

    let node = Node::with_tree(tree).await;
    let deadline = PollDeadline::start();
    while !node.local().access().are_logins_required() {
        deadline.check();
        tokio::task::yield_now().await;
    }
    let bed = TestBed::from_node(node);

    for (user, NewToken { token, .. }) in &users {
        let app = json!({"Name": user, "ID": "app", "Port": 80, "Check": {"TTL": "10s"}});
        for (uri, body) in [("service/register", app), ("check/pass/service:app", Value::Null)] {
            let response = bed.put(&format!("/v1/agent/{uri}?token={token}"), body).await;
            assert_eq!(response.status, 200, "{user}: {uri}: {}", response.text());
        }
    }

    for (user, NewToken { token, .. }) in &users {
        let uri = format!("/v1/health/service/{user}?token={token}");
        assert_eq!(bed.statuses(&uri).await, only("app", "passing"), "{user}");
    }
    bed.node.stop().await;
    tokens.stop().await;
}

#[tokio::test]
async fn blocking_query_fails_after_its_token_is_revoked() {
    let NewToken { id, token, hash } = Node::in_memory().await.access().new_token();
    let mut tree = Tree::new();
    let grant = r#"{"may":"follow","pattern":"/services/**","to":["user:ann"]}"#;
    let record = json!({ "user": "ann", "hash": hash }).to_string();
    let token_path = format!("{TOKENS}/{id}");
    for (path, data) in [
        (format!("{USERS}/ann"), "{}"),
        (format!("{GRANTS}/ann"), grant),
        (token_path.clone(), &record),
        ("/services/web/providers".to_owned(), ""),
        (LOGINS.to_owned(), r#"{"required":true}"#),
    ] {
        testing::put(&mut tree, SessionId::NONE, &path, data);
    }

    let node = Node::with_tree(tree).await;
    let deadline = PollDeadline::start();
    while !node.local().access().are_logins_required() {
        deadline.check();
        tokio::task::yield_now().await;
    }
    let bed = TestBed::from_node(node);

    let first = bed.get(&format!("/v1/health/service/web?token={token}")).await;
    assert_eq!(first.status, 200, "{}", first.text());

    let wait = format!("GET /v1/health/service/web?token={token}&index={}&wait=10m", first.index());
    let revoking = async {
        let revoke = Op::Delete { path: ZnodePath::parse(&token_path).unwrap(), version: None };
        // Revoke the token, then make a change that wakes the query.
        for op in [
            revoke,
            testing::create("/services/web/providers/a", r#"{"host":"10.0.0.1","port":80}"#),
        ] {
            let request = Txn::new(SessionId::NONE, vec![on_behalf()], op);
            bed.node.submit(request).await.unwrap().result.unwrap();
        }
    };
    let (rejected, ()) = tokio::join!(bed.send(HOST, &wait, ""), revoking);
    assert_eq!(rejected.status, 403, "{}", rejected.text());
}

#[tokio::test]
async fn springs_health_indicator_needs_no_token_and_sees_no_service() {
    let mut tree = Tree::new();
    let instance = r#"{"host":"10.0.0.1","port":80}"#;
    testing::put(&mut tree, SessionId::NONE, "/services/web/providers/a", instance);
    testing::put(&mut tree, SessionId::NONE, LOGINS, r#"{"required":true}"#);

    let node = Node::with_tree(tree).await;
    let deadline = PollDeadline::start();
    while !node.local().access().are_logins_required() {
        deadline.check();
        tokio::task::yield_now().await;
    }
    let bed = TestBed::from_node(node);

    assert_eq!(bed.get("/v1/status/leader").await.status, 200);
    assert_eq!(bed.get("/v1/catalog/services").await.json(), json!({}));
    for path in ["catalog/services?index=1", "catalog/services?token=wrong", "health/service/web"] {
        let response = bed.send(HOST, &format!("GET /v1/{path}"), "").await;
        assert_eq!(response.status, 403, "{path}");
    }
}

#[tokio::test]
async fn ttl_update_after_a_restart_identifies_an_anonymous_client() {
    let before = TestBed::new().await;
    let check = json!({"CheckID": "ttl", "TTL": "30s"});
    before.register(json!({"Name": "web", "ID": "a", "Port": 80, "Check": check})).await;
    let pass = async |bed: &TestBed| bed.put("/v1/agent/check/pass/ttl", Value::Null).await.status;
    assert_eq!(pass(&before).await, 200);

    let bed = TestBed::from_node(Node::with_tree(Tree::clone(&before.node.local())).await);
    assert_eq!(pass(&bed).await, 200);

    let clients = bed.node.access().anonymous_clients(None).await.all;
    let summary =
        clients.iter().map(|client| (&*client.address, client.ephemerals.len(), client.is_at_risk));
    assert_eq!(summary.collect::<Vec<_>>(), [(HOST, 1, true)]);
}

#[tokio::test(start_paused = true)]
async fn list_of_events_is_empty_and_blocks() {
    let bed = TestBed::on_paused_clock(Tree::new()).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(bed.put("/v1/event/fire/deploy", Value::Null).await.status, 501);

    let list = bed.get("/v1/event/list").await;
    assert_eq!(list.json(), json!([]));

    let started = tokio::time::Instant::now();
    let next = bed.get(&format!("/v1/event/list?index={}&wait=5s", list.index())).await;
    assert_eq!((next.json(), next.index()), (json!([]), list.index()));
    assert!(started.elapsed() >= Duration::from_secs(5));
    bed.node.stop().await;
}

#[tokio::test]
async fn every_operation_requires_a_permission_and_leaks_nothing() {
    let source: String = include_str!("../mod.rs").split_whitespace().collect();
    let operations = source.matches(".route(\"/v1/").count();
    check_permissions("consul", operations, |node| TestBed::from_node(node.clone()).router).await;
}

#[test]
fn no_operation_costs_more_in_a_larger_state() {
    check_cost_of_api("consul", |node| TestBed::from_node(node.clone()).router, &[]);
}

#[tokio::test]
async fn every_operation_that_changes_something_is_audited() {
    check_audit_log("consul", |node| TestBed::from_node(node.clone()).router).await;
}

#[tokio::test]
async fn an_isolated_joining_node_only_reports_its_status() {
    let join = Join::prepare().await;
    join.stall().await;
    join.joining.cluster().wait_until_isolated().await;
    let bed = TestBed::from_node(join.joining.clone());

    for route in ["agent/host", "agent/self", "agent/version", "status/leader", "status/peers"] {
        assert_eq!(bed.get(&format!("/v1/{route}")).await.status, 200, "{route}");
    }
    assert_eq!(bed.get("/v1/agent/services").await.status, 503);
}

#[tokio::test]
async fn a_write_waits_at_a_joining_node_that_is_isolated() {
    let join = Join::prepare().await;
    join.stall().await;
    join.joining.cluster().wait_until_isolated().await;
    let bed = TestBed::from_node(join.joining.clone());

    let mut write = Box::pin(bed.send(HOST, "PUT /v1/kv/a", "1"));
    assert!((&mut write).now_or_never().is_none(), "the write waits for the state");
}
