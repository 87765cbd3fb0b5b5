//! Drains as the Java frameworks see them. Their behavior is replayed from the sources of Dubbo 2.7
//! and 3.3, nacos-client, Eureka and Spring Cloud Consul.

use std::collections::BTreeMap;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::time::timeout;

use roost_client::zk_client::Connection;
use roost_cluster::node::Node;
use roost_core::jute::{ConnectRequest, Create, PathWatch, ReadOp, Request, WriteOp};
use roost_core::tree::Tree;
use roost_core::types::{CreateMode, Data, Op, Reply, SessionId, ZnodePath};

use super::subscribing::{Listeners, get, send_request, start_listeners};
use super::{TestApi, advance_time, advance_until};
use crate::nacos::tests::{Client as NacosClient, NacosTestServer};

const TIMEOUT: Duration = Duration::from_secs(30);
const INTERFACE: &str = "/dubbo/com.a.Demo";
const MAPPING: &str = "/dubbo/mapping/com.a.Demo";
const RULES_FILE: &str = "/dubbo/config/dubbo/com.a.Demo::.configurators";
const APPLICATION: &str = "/services/shop/10.0.0.5:20880";

/// The characters that Java's `URLEncoder` escapes.
const ESCAPED: AsciiSet = NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'*').remove(b'_');

fn url_path(list: &str, url: &str) -> String {
    format!("{INTERFACE}/{list}/{}", utf8_percent_encode(url, &ESCAPED))
}

/// Returns the path at which the Dubbo provider with process ID `pid` registers.
fn provider_path(pid: u32) -> String {
    let query = format!("application=shop&interface=com.a.Demo&pid={pid}&side=provider");
    url_path("providers", &format!("dubbo://10.0.0.5:20880/com.a.Demo?{query}"))
}

fn application_data() -> String {
    let payload = json!({
        "@class": "org.apache.dubbo.registry.zookeeper.ZookeeperInstance",
        "metadata": {"dubbo.metadata.revision": "r"},
    });
    json!({"name": "shop", "address": "10.0.0.5", "port": 20880, "payload": payload}).to_string()
}

async fn open_session(node: &Node) -> SessionId {
    let open = Op::OpenSession { timeout_ms: 60_000, password: [0; 16], owner: None };
    let Reply::Session { session, .. } = node.submit_ok(SessionId::NONE, open).await else {
        panic!("the session did not open");
    };
    session
}

/// Creates a znode and its parents. It is ephemeral unless `session` is `NONE`.
async fn create(node: &Node, session: SessionId, path: &str, data: &str) {
    let mode = if session.is_none() { CreateMode::Persistent } else { CreateMode::Ephemeral };
    let data = Some(Data::new(data.as_bytes()));
    let ops = node.local().create_ops(&ZnodePath::parse(path).unwrap(), data, mode);
    node.submit_ok(session, Op::Multi(ops)).await;
}

/// Registers a Dubbo 3 provider as it does by default: by interface and by application, in two
/// sessions. Returns them in that order.
async fn start_dubbo_provider(node: &Node) -> [SessionId; 2] {
    let sessions = [open_session(node).await, open_session(node).await];
    create(node, sessions[0], &provider_path(1), "").await;
    create(node, sessions[1], APPLICATION, &application_data()).await;
    create(node, SessionId::NONE, MAPPING, "shop").await;
    create(node, SessionId::NONE, &format!("{INTERFACE}/configurators"), "").await;
    sessions
}

/// Returns the parameters that the configurators give the provider's URL on `side`, as Dubbo's
/// `AbstractConfigurator` applies them for a service without a group or version.
fn configured(tree: &Tree, side: &str) -> BTreeMap<String, String> {
    let mut applied = BTreeMap::new();
    for rule in tree.get(&format!("{INTERFACE}/configurators")).unwrap().children() {
        let url = percent_decode_str(rule.name()).decode_utf8().unwrap();
        let query = url.strip_prefix("override://10.0.0.5:20880/com.a.Demo?").unwrap();
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let pairs: BTreeMap<&str, &str> = pairs.collect();

        if !pairs.contains_key("group") && pairs.get("side").is_none_or(|only| *only == side) {
            applied.extend(pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())));
        }
    }
    applied
}

/// Returns whether a consumer that discovers by interface drops the provider. A weight of 0 is not
/// enough, because most of Dubbo's load balancers can ignore it.
fn is_disabled(tree: &Tree) -> bool {
    configured(tree, "consumer").get("disabled").is_some_and(|disabled| disabled == "true")
}

pub(super) async fn drain(api: &TestApi, path: &str, deadline_ms: u64) -> Value {
    let body = json!({"instance": path, "deadline_ms": deadline_ms, "wait": "none"});
    let response = api.post("/v1/drain", body.to_string()).await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

pub(super) async fn wait_until(node: &Node, what: &str, condition: impl Fn(&Tree) -> bool) {
    let mut zxids = node.watching().zxids();
    let waiting = async {
        while !condition(&node.local()) {
            zxids.next().await.expect("the node is running");
        }
    };
    timeout(TIMEOUT, waiting).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

/// Drains the instance at `path`, and waits until the deadline has removed it.
pub(super) async fn drain_past_deadline(api: &TestApi, path: &str) {
    drain(api, path, 1).await;
    wait_until(&api.node, "the instance is removed", |tree| tree.get(path).is_none()).await;
}

#[tokio::test]
async fn a_dubbo_provider_stays_disabled_for_its_consumers_until_it_exits() {
    for (index, path) in [provider_path(1).as_str(), APPLICATION].into_iter().enumerate() {
        let api = TestApi::new().await;
        let session = start_dubbo_provider(&api.node).await[index];

        drain_past_deadline(&api, path).await;
        let tree = api.node.local();
        assert!(is_disabled(&tree) && tree.get(RULES_FILE).is_some(), "{path}");
        assert_eq!(configured(&tree, "provider"), BTreeMap::new(), "it would register again");
        assert_eq!(roost_core::overrides::plan(&tree), [], "the rules stay: {path}");

        let close = Op::CloseSession { session, unless_moved_from: None };
        api.node.submit_ok(session, close).await;
        wait_until(&api.node, "the rules are gone", |tree| {
            !is_disabled(tree) && tree.get("/roost/drains").unwrap().num_children() == 0
        })
        .await;
    }
}

#[tokio::test]
async fn draining_both_registrations_of_a_dubbo_provider_only_adds_rules() {
    let api = TestApi::new().await;
    start_dubbo_provider(&api.node).await;
    drain(&api, &provider_path(1), 600_000).await;
    let tree = api.node.local();
    let rules = tree.get(&format!("{INTERFACE}/configurators")).unwrap();
    let first_rule = rules.children().next().unwrap().to_string();

    drain(&api, APPLICATION, 600_000).await;
    let is_settled = |tree: &Tree| roost_core::overrides::plan(tree).is_empty();
    wait_until(&api.node, "the rules have settled", is_settled).await;
    assert!(api.node.local().get(&first_rule).is_some(), "each change delays consumers by 5 s");
}

#[tokio::test]
async fn a_dubbo_provider_that_restarts_after_a_crash_is_not_drained() {
    let api = TestApi::new().await;
    let [crashed, _] = start_dubbo_provider(&api.node).await;
    drain(&api, &provider_path(1), 600_000).await;
    assert!(is_disabled(&api.node.local()));

    create(&api.node, open_session(&api.node).await, &provider_path(2), "").await;
    wait_until(&api.node, "the rule is gone", |tree| !is_disabled(tree)).await;
    assert!(api.node.local().session(crashed).is_some());
}

/// After a reconnection, Dubbo registers its application again, but not its interfaces.
#[tokio::test]
async fn ending_the_drain_of_a_dubbo_application_removes_the_rules_of_its_removed_interfaces() {
    let api = TestApi::new().await;
    let [_, session] = start_dubbo_provider(&api.node).await;
    let neighbor = provider_path(2).replace("20880", "20881");
    create(&api.node, open_session(&api.node).await, &neighbor, "").await;
    for path in [provider_path(1).as_str(), APPLICATION, &neighbor] {
        drain_past_deadline(&api, path).await;
    }

    create(&api.node, session, APPLICATION, &application_data()).await;
    let response = api.send(&format!("DELETE /v1/drains?instance={APPLICATION}"), &[], "").await;
    assert_eq!(response.status, 200, "{}", response.text());

    wait_until(&api.node, "only the neighbor has a rule", |tree| {
        let rules = tree.get(RULES_FILE).and_then(|znode| znode.bytes()).unwrap_or_default();
        let rules = String::from_utf8_lossy(rules);
        rules.contains(":20881") && !rules.contains(":20880")
    })
    .await;
}

async fn set_canary_weight(api: &TestApi, pattern: &str) {
    let canary = json!({"pattern": pattern, "weight": 5, "reason": "a canary"});
    let response = api.send("PUT /v1/policies/overrides/canary", &[], canary.to_string()).await;
    assert!(response.status < 300, "{}", response.text());
}

/// Connects a Dubbo 3 consumer with the URL parameters `query`. It watches the children of `lists`,
/// and the data of `znodes`.
async fn start_dubbo_consumer(
    ports: &Listeners,
    query: &str,
    lists: &[&str],
    znodes: &[&str],
) -> Connection {
    let hello = ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout_ms: 30_000,
        session: SessionId::NONE,
        password: None,
        read_only: None,
    };
    let mut client = Connection::connect(ports.zk, &hello).await.unwrap();

    let url = format!("consumer://10.0.0.9/com.a.Demo?application=till&release=3.3.1{query}");
    let ephemeral = Create::open(&url_path("consumers", &url), b"", 1);
    client.ask(&Request::Write(WriteOp::Create(ephemeral))).await.unwrap().1.unwrap();

    let watch = |path: &str| PathWatch { path: path.to_owned(), watch: true };
    for list in lists {
        let read = ReadOp::GetChildren(watch(&format!("{INTERFACE}/{list}")));
        client.ask(&Request::Read(read)).await.unwrap().1.unwrap();
    }
    for path in znodes {
        // This sets a watch even if the znode does not exist.
        drop(client.ask(&Request::Exists(watch(path))).await.unwrap());
    }
    client
}

#[tokio::test]
async fn a_dubbo_consumer_that_a_drain_cannot_reach_is_not_reported_as_notified() {
    type Names = &'static [&'static str];

    let both: Names = &["providers", "configurators"];
    let cases: [(_, Names, Names, _); 7] = [
        ("", both, &[MAPPING, RULES_FILE], None),
        ("", both, &[MAPPING], Some("use-as-config-center=true")),
        ("&provided-by=shop", both, &[], Some("use-as-config-center=true")),
        ("&loadbalance=adaptive", both, &[MAPPING, RULES_FILE], Some("loadbalance=random")),
        // These consumers discover by interface.
        ("&loadbalance=adaptive", both, &[RULES_FILE], None),
        ("", both, &[], None),
        ("", &["providers"], &[], Some("roost deregister")),
    ];

    for (query, lists, znodes, advice) in cases {
        let ports = start_listeners(Node::in_memory().await).await;
        let node = &ports.api.node;
        start_dubbo_provider(node).await;
        create(node, SessionId::NONE, &format!("{INTERFACE}/consumers"), "").await;
        let _consumer = start_dubbo_consumer(&ports, query, lists, znodes).await;

        let report = drain(&ports.api, &provider_path(1), 600_000).await;
        assert_eq!(report["delay"]["remaining_ms"], 10_000, "{report}");
        let unreachable = &report["unreachable"][0];
        match advice {
            None => assert_eq!(*unreachable, Value::Null, "{query} {znodes:?}"),
            Some(advice) => {
                assert!(unreachable["message"].as_str().unwrap().contains(advice), "{report}");
                assert!(unreachable["consumer"].as_str().unwrap().starts_with("till"), "{report}");
                assert_eq!(report["notified"], 0);
            }
        }
        ports.api.stop.cancel();
    }
}

#[tokio::test]
async fn a_drain_waits_for_the_cache_of_spring_cloud_and_reports_what_is_left() {
    let api = TestApi::new().await;
    let class = "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance";
    let payload = json!({"@class": class, "metadata": {}});
    let instance =
        json!({"name": "shop", "id": "a", "address": "10.0.0.5", "port": 80, "payload": payload});
    let path = "/services/shop/a";
    create(&api.node, open_session(&api.node).await, path, &instance.to_string()).await;

    let short = json!({"instance": path, "deadline_ms": 600_000, "wait_ms": 50});
    let report = api.post("/v1/drain", short.to_string()).await.json();
    assert_eq!(report["delay"]["cause"], "the cache of Spring Cloud LoadBalancer");
    assert!((34_950..=35_000).contains(&report["delay"]["remaining_ms"].as_u64().unwrap()));

    let uri = format!("/v1/drain?instance={path}&wait_ms=50000");
    let (report, ()) = tokio::join!(api.get(&uri), advance_time(Duration::from_secs(36)));
    assert_eq!((report.status, &report.json()["delay"]), (200, &Value::Null));
}

/// Returns the path of the first instance of `service`.
pub(super) fn first_instance(node: &Node, service: &str) -> String {
    let tree = node.local();
    let list = tree.get(&format!("/services/{service}/providers")).unwrap();
    list.children().next().unwrap().to_string()
}

#[tokio::test]
async fn spring_cloud_consul_does_not_find_a_draining_instance() {
    let ports = start_listeners(Node::in_memory().await).await;
    let body =
        json!({"Name": "shop", "Address": "10.0.0.7", "Port": 80, "Meta": {"secure": "false"}});
    send_request(ports.consul, "PUT /v1/agent/service/register", &body.to_string()).await;

    // By default, `ConsulDiscoveryClient` does not ask for `passing`, and ignores the checks.
    let is_found = async |uri: &str| get(ports.consul, uri).await.contains("10.0.0.7");
    assert!(is_found("/v1/health/service/shop").await);

    let report = drain(&ports.api, &first_instance(&ports.api.node, "shop"), 600_000).await;
    assert_eq!(report["delay"]["remaining_ms"], 35_000, "{report}");
    // The cache outlasts the default deadline, so calls would fail if the process stopped by then.
    assert!(!report["caveats"][0].as_str().unwrap().contains("stop it before"), "{report}");

    assert!(!is_found("/v1/health/service/shop").await);
    assert!(!is_found("/v1/catalog/service/shop").await);
    let critical = get(ports.consul, "/v1/health/state/critical").await;
    assert!(critical.contains(r#""ServiceName":"shop""#), "{critical}");
    ports.api.stop.cancel();
}

#[tokio::test]
async fn a_consul_client_can_deregister_after_its_drain_has_removed_it() {
    let ports = start_listeners(Node::in_memory().await).await;
    let body = json!({"Name": "shop", "Address": "10.0.0.7", "Port": 80});
    send_request(ports.consul, "PUT /v1/agent/service/register", &body.to_string()).await;
    drain_past_deadline(&ports.api, &first_instance(&ports.api.node, "shop")).await;

    for (id, status) in [("shop", "HTTP/1.1 200"), ("other", "HTTP/1.1 404")] {
        let line = format!("PUT /v1/agent/service/deregister/{id}");
        let response = send_request(ports.consul, &line, "").await;
        assert!(response.starts_with(status), "{id}: {response}");
    }
    ports.api.stop.cancel();
}

#[tokio::test]
async fn a_drain_takes_a_service_down_only_if_it_removes_the_last_instance() {
    for (steps, down) in [(["drain", "deregister"], 0), (["deregister", "drain"], 1)] {
        let ports = start_listeners(Node::in_memory().await).await;
        for (id, port) in [("a", 80), ("b", 81)] {
            let body = json!({"Name": "shop", "ID": id, "Address": "127.0.0.1", "Port": port});
            send_request(ports.consul, "PUT /v1/agent/service/register", &body.to_string()).await;
        }

        let drained = first_instance(&ports.api.node, "shop");
        for step in steps {
            if step == "drain" {
                drain_past_deadline(&ports.api, &drained).await;
            } else {
                send_request(ports.consul, "PUT /v1/agent/service/deregister/b", "").await;
            }
        }
        let are_gone = || ports.api.node.monitoring().departures().len() == 2;
        advance_until(&ports.api.node, "both instances are gone", are_gone).await;

        let incidents = ports.api.get("/v1/incidents").await.json();
        assert_eq!(incidents["totals"]["down"], down, "{steps:?}: {incidents}");
        ports.api.stop.cancel();
    }
}

#[tokio::test]
async fn a_eureka_client_stays_drained_until_it_restarts() {
    let ports = start_listeners(Node::in_memory().await).await;
    let Listeners { api, eureka, .. } = &ports;
    let body = json!({"instance": {
        "app": "SHOP", "instanceId": "i", "hostName": "h1", "ipAddr": "10.0.0.7", "status": "UP",
        "port": {"$": 80, "@enabled": "true"}, "dataCenterInfo": {"name": "MyOwn"},
        "metadata": {"management.port": "80"},
    }});
    let register =
        async || send_request(*eureka, "POST /eureka/apps/SHOP", &body.to_string()).await;
    let heartbeat = async || send_request(*eureka, "PUT /eureka/apps/SHOP/i", "").await;

    register().await;
    let path = first_instance(&api.node, "shop");
    assert_eq!(drain(api, &path, 600_000).await["delay"]["remaining_ms"], 65_000);
    drain_past_deadline(api, &path).await;
    assert!(heartbeat().await.starts_with("HTTP/1.1 200"));

    // The process restarts after the deadline.
    register().await;
    assert!(get(*eureka, "/eureka/apps/SHOP").await.contains("<status>UP</status>"));

    // The process restarts before the deadline.
    let report = drain(api, &path, 600_000).await;
    assert!(report["caveats"][0].as_str().unwrap().contains("ends if it registers again"));
    register().await;
    assert!(get(*eureka, "/eureka/apps/SHOP").await.contains("<status>UP</status>"));

    // The Java client also registers when its health changes, but reveals when it started.
    let now_ms = api.node.wall_ms();
    let is_up_after_registering = async |started_ms: u64, changed_ms: u64| {
        let mut body = body.clone();
        body["instance"]["lastUpdatedTimestamp"] = started_ms.into();
        body["instance"]["lastDirtyTimestamp"] = changed_ms.into();
        send_request(*eureka, "POST /eureka/apps/SHOP", &body.to_string()).await;
        get(*eureka, "/eureka/apps/SHOP").await.contains("<status>UP</status>")
    };
    assert!(is_up_after_registering(now_ms + 1, now_ms + 2).await);
    assert_eq!(drain(api, &path, 600_000).await["caveats"], Value::Null);
    assert!(!is_up_after_registering(now_ms + 1, now_ms + 3).await);

    drain_past_deadline(api, &path).await;
    assert!(heartbeat().await.starts_with("HTTP/1.1 200"));
    assert!(!is_up_after_registering(now_ms + 1, now_ms + 4).await);
    assert!(is_up_after_registering(now_ms + 5, now_ms + 6).await);
    api.stop.cancel();
}

/// Connects a Nacos 2 client, and registers an instance of `service` with `metadata`.
async fn start_nacos_provider(
    server: &NacosTestServer,
    service: &str,
    metadata: Value,
) -> NacosClient {
    let mut client = server.connect().await;
    client.set_up().await;

    let instance = json!({"ip": "10.0.0.7", "port": 80, "metadata": metadata});
    let request = json!({"serviceName": service, "type": "registerInstance", "instance": instance});
    assert_eq!(client.request("InstanceRequest", request).await.1["resultCode"], 200);
    client
}

async fn nacos_hosts(client: &mut NacosClient, service: &str) -> Vec<Value> {
    let (_, found) = client.request("ServiceQueryRequest", json!({"serviceName": service})).await;
    found["serviceInfo"]["hosts"].as_array().unwrap().clone()
}

#[tokio::test]
async fn a_nacos_client_stays_drained_when_it_reconnects_but_not_when_it_restarts() {
    let api = TestApi::new().await;
    let server = NacosTestServer::start(api.node.clone());
    let first = start_nacos_provider(&server, "shop", json!({})).await;
    let path = first_instance(&api.node, "shop");
    let session = api.node.local().own_session(&path).unwrap();
    drain_past_deadline(&api, &path).await;

    // The client opens another connection before it closes the first, and repeats its registration.
    let mut second = start_nacos_provider(&server, "shop", json!({})).await;
    assert_eq!(api.node.local().own_session(&path), Some(session));
    assert_eq!(nacos_hosts(&mut second, "shop").await.len(), 0);

    drop((first, second));
    wait_until(&api.node, "the session ends", |tree| tree.session(session).is_none()).await;
    let mut restarted = start_nacos_provider(&server, "shop", json!({})).await;
    assert_eq!(nacos_hosts(&mut restarted, "shop").await.len(), 1);
}

#[tokio::test]
async fn a_nacos_http_client_stays_drained_until_it_restarts() {
    let api = TestApi::new().await;
    let server = NacosTestServer::start(api.node.clone());
    let send = async |line: &str| {
        let response = send_request(server.http_address, line, "").await;
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        response
    };
    let is_listed =
        async || send("GET /nacos/v1/ns/instance/list?serviceName=shop").await.contains("10.0.0.7");
    let register = "POST /nacos/v1/ns/instance?serviceName=shop&ip=10.0.0.7&port=80";
    let beat = utf8_percent_encode(r#"{"ip":"10.0.0.7","port":80}"#, &ESCAPED);
    let full_beat = format!("PUT /nacos/v1/ns/instance/beat?serviceName=shop&beat={beat}");

    // If a beat has registered the instance, any later one may come from a new process.
    send(&full_beat).await;
    let path = first_instance(&api.node, "shop");
    drain_past_deadline(&api, &path).await;
    send(&full_beat).await;
    assert!(is_listed().await);

    send(register).await;
    let report = drain(&api, &path, 600_000).await;
    assert!(report["caveats"][0].as_str().unwrap().starts_with("Nacos HTTP clients poll"));
    send(&full_beat).await;
    assert!(!is_listed().await);
    send(register).await;
    assert!(is_listed().await);

    drain_past_deadline(&api, &path).await;
    send(&full_beat).await;
    assert!(!is_listed().await);

    // The Python client registers with a cluster that its beats do not mention.
    send(&register.replace("POST", "DELETE")).await;
    let register = format!("{register}&clusterName=None");
    send(&register).await;
    drain_past_deadline(&api, &first_instance(&api.node, "shop")).await;
    send(&full_beat).await;
    assert!(!is_listed().await);
    send(&register).await;
    assert!(is_listed().await);
}

#[tokio::test]
async fn a_drain_finds_a_consul_instance_by_its_service_id_unless_that_is_ambiguous() {
    let ports = start_listeners(Node::in_memory().await).await;
    let Listeners { api, consul, .. } = &ports;
    let body = json!({"Name": "shop", "ID": "shop-1", "Address": "10.0.0.7", "Port": 80});
    send_request(*consul, "PUT /v1/agent/service/register", &body.to_string()).await;
    let path = first_instance(&api.node, "shop");
    let drain_id =
        async |id: &str| api.post(&format!("/v1/services/shop/providers/{id}/drain"), "{}").await;

    assert_eq!(drain_id("shop").await.status, 404);
    assert_eq!(drain_id("shop-1").await.json()["path"], path);

    let data = api.node.local().registered(&ZnodePath::parse(&path).unwrap()).unwrap().to_string();
    let session = open_session(&api.node).await;
    let other = "/services/shop/providers/shop-1@192.0.2.1";
    create(&api.node, session, other, &data.replace("127.0.0.1", "192.0.2.1")).await;
    let response = drain_id("shop-1").await;
    assert!(response.status == 400 && response.text().contains("shop-1@192.0.2.1"));
    api.stop.cancel();
}

#[tokio::test]
async fn dubbo_on_nacos_finds_an_overridden_weight_in_the_metadata() {
    let api = TestApi::new().await;
    let server = NacosTestServer::start(api.node.clone());
    let metadata = json!({"side": "provider", "interface": "com.a.Demo", "weight": "200"});
    let mut client = start_nacos_provider(&server, "demo", metadata).await;
    assert_eq!(nacos_hosts(&mut client, "demo").await[0]["metadata"]["weight"], "200");

    set_canary_weight(&api, "/services/demo/providers/*").await;

    let path = ZnodePath::parse(&first_instance(&api.node, "demo")).unwrap();
    wait_until(&api.node, "the override applies", |tree| !tree.patched(&path).shown.is_empty())
        .await;
    assert_eq!(nacos_hosts(&mut client, "demo").await[0]["metadata"]["weight"], "5");
}

#[tokio::test]
async fn dubbo_consumers_on_nacos_are_unreachable_until_the_application_is_drained_too() {
    let api = TestApi::new().await;
    let server = NacosTestServer::start(api.node.clone());
    let metadata = json!({"side": "provider", "interface": "com.a.Demo", "application": "shop"});
    let _interface = start_nacos_provider(&server, "demo", metadata).await;
    let mut client =
        start_nacos_provider(&server, "shop", json!({"dubbo.metadata.revision": "r"})).await;
    let subscribe = json!({"serviceName": "shop", "subscribe": true});
    assert_eq!(client.request("SubscribeServiceRequest", subscribe).await.1["resultCode"], 200);

    let [interface, application] = ["demo", "shop"].map(|name| first_instance(&api.node, name));
    let report = drain(&api, &interface, 600_000).await;
    assert!(report["unreachable"][0]["message"].as_str().unwrap().contains("--ip"), "{report}");

    assert_eq!(drain(&api, &application, 600_000).await["delay"]["remaining_ms"], 10_000);
    assert_eq!(drain(&api, &interface, 600_000).await["unreachable"], Value::Null);
}
