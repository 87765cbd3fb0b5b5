//! Tests the Nacos naming API from a client's point of view, on a single in-memory node.

mod health;
mod java;
mod statements;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::Request;
use bytes::Buf;
use futures::channel::mpsc;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use roost_cluster::fair_limit::{ClientNetwork, FairLimit};
use roost_cluster::node::Node;
use roost_core::tree::Tree;
use roost_net::testing::PollDeadline;

use super::frame::{ClientMessage, encode_message};
use super::{NacosServer, http, serve};
use crate::http as api;
use crate::http_server::testing::audited::check_audit_log;
use crate::http_server::testing::cost::check_cost_of_api;
use crate::http_server::testing::permissions::check_permissions;
use crate::http_server::testing::{TestResponse, send};

/// A node and its router for the Nacos HTTP API.
pub(super) struct NacosFixture {
    pub(super) node: Node,
    pub(super) router: Router,
}

impl NacosFixture {
    pub(super) async fn new() -> NacosFixture {
        NacosFixture::from_node(Node::in_memory().await)
    }

    fn from_node(node: Node) -> NacosFixture {
        let router = http::router(&NacosServer::new(node.clone(), CancellationToken::new()));
        NacosFixture { node, router }
    }

    /// Sends `request_line` with the parameters `fields`, in the query for a GET and as a form
    /// otherwise.
    pub(super) async fn request(
        &self,
        request_line: &str,
        fields: &[(&str, &str)],
    ) -> TestResponse {
        let escaped = |text: &str| {
            percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC)
                .to_string()
        };
        let fields = fields.iter().map(|(name, value)| format!("{name}={}", escaped(value)));
        let form = fields.collect::<Vec<_>>().join("&");

        let headers = [("content-type", "application/x-www-form-urlencoded")];
        let response = if request_line.starts_with("GET") {
            send(&self.router, "127.0.0.1", &format!("{request_line}?{form}"), &[], "").await
        } else {
            send(&self.router, "127.0.0.1", request_line, &headers, form).await
        };
        TestResponse::read(response).await
    }
}

const SHOP: [(&str, &str); 3] =
    [("serviceName", "DEFAULT_GROUP@@shop"), ("ip", "10.0.0.7"), ("port", "8080")];

#[tokio::test]
async fn heartbeat_after_a_restart_reveals_an_unauthenticated_client() {
    let before = NacosFixture::new().await;
    assert_eq!(before.request("POST /nacos/v1/ns/instance", &SHOP).await.status, 200);

    let fixture = NacosFixture::from_node(Node::with_tree(Tree::clone(&before.node.local())).await);
    let beat = fixture.request("PUT /nacos/v1/ns/instance/beat", &SHOP).await.json();
    assert_eq!(beat["code"], 10_200, "{beat}");

    let clients = fixture.node.access().anonymous_clients(None).await.all;
    let found =
        clients.iter().map(|client| (&*client.address, client.ephemerals.len(), client.is_at_risk));
    assert_eq!(found.collect::<Vec<_>>(), [("127.0.0.1", 1, true)]);
}

#[tokio::test]
async fn client_with_heartbeats_is_registered_and_listed_by_every_api_version() {
    let fixture = NacosFixture::new().await;
    let beat = async |fields: &[(&str, &str)]| {
        let response = fixture.request("PUT /nacos/v1/ns/instance/beat", fields).await;
        assert_eq!(response.status, 200, "{}", response.text());
        (
            response.json()["code"].as_u64().unwrap(),
            response.json()["clientBeatInterval"].as_u64().unwrap(),
        )
    };

    assert_eq!(beat(&SHOP).await, (20_404, 5_000), "the instance has to register");
    let response = fixture
        .request("POST /nacos/v1/ns/instance", &[&SHOP[..], &[("weight", "2")]].concat())
        .await;
    assert_eq!((response.status, response.text()), (200, "ok"));
    assert_eq!(beat(&SHOP).await.0, 10_200);

    let listed = fixture.request("GET /nacos/v1/ns/instance/list", &SHOP[..1]).await.json();
    assert_eq!(
        (&listed["name"], &listed["groupName"]),
        (&json!("DEFAULT_GROUP@@shop"), &json!("DEFAULT_GROUP"))
    );
    assert!(listed["lastRefTime"].as_u64().unwrap() > 1_600_000_000_000, "{listed}");
    let host = json!({
        "instanceId": "10.0.0.7#8080#DEFAULT#DEFAULT_GROUP@@shop", "ip": "10.0.0.7", "port": 8080, "weight": 2.0,
        "healthy": true, "enabled": true, "ephemeral": true, "clusterName": "DEFAULT",
        "serviceName": "DEFAULT_GROUP@@shop", "metadata": {},
    });
    assert_eq!(listed["hosts"], json!([host]));

    let v2 =
        fixture.request("GET /nacos/v2/ns/instance/list", &[("serviceName", "shop")]).await.json();
    assert_eq!((&v2["code"], &v2["data"]["hosts"]), (&json!(0), &json!([host])));
    let v3 = fixture
        .request("GET /nacos/v3/client/ns/instance/list", &[("serviceName", "shop")])
        .await
        .json();
    assert_eq!(v3["data"], json!([host]));

    let names = [("pageNo", "1"), ("pageSize", "10")];
    let services = fixture.request("GET /nacos/v1/ns/service/list", &names).await.json();
    assert_eq!(services, json!({"count": 1, "doms": ["shop"]}));

    let response = fixture.request("DELETE /nacos/v1/ns/instance", &SHOP).await;
    assert_eq!((response.status, response.text()), (200, "ok"));
    let v3 = [("serviceName", "shop"), ("ip", "10.0.0.7"), ("port", "8080"), ("heartBeat", "True")];
    let unknown = fixture.request("POST /nacos/v3/client/ns/instance", &v3).await.json();
    assert_eq!(unknown["code"], 21_003);

    // A full heartbeat also registers the instance.
    let full = json!({
        "cluster": "HZ", "ip": "10.0.0.7", "port": 8080, "weight": 1.0, "scheduled": false,
        "metadata": {"preserved.heart.beat.interval": "1000"}, "serviceName": "RED@@shop",
    })
    .to_string();
    let full = [("serviceName", "RED@@shop"), ("beat", &*full), ("namespaceId", "dev")];
    assert_eq!(beat(&full).await, (10_200, 1_000));

    let other_namespace = [("serviceName", "shop"), ("groupName", "RED"), ("namespaceId", "dev")];
    let listed = fixture.request("GET /nacos/v1/ns/instance/list", &other_namespace).await.json();
    assert_eq!(listed["hosts"][0]["clusterName"], "HZ");

    // PHP clients encode booleans as numbers, which Nacos reads as `false`.
    let other_namespace = [&other_namespace[..], &[("healthyOnly", "1")]].concat();
    assert_eq!(
        fixture.request("GET /nacos/v1/ns/instance/list", &other_namespace).await.status,
        200
    );
    assert!(
        fixture.node.local().get("/ns/dev/services/shop/providers/10.0.0.7#8080#HZ#RED").is_some()
    );
    fixture.node.stop().await;
}

#[tokio::test]
async fn nacos_and_native_apis_show_the_same_instances() {
    let fixture = NacosFixture::new().await;
    let api = api::router(api::HttpServer::new(
        fixture.node.clone(),
        Arc::default(),
        CancellationToken::new(),
    ));
    let call_api = async |request_line: &str, headers: &[(&str, &str)], body: Value| {
        let response = TestResponse::read(
            send(&api, "127.0.0.1", request_line, headers, body.to_string()).await,
        )
        .await;
        assert!(response.status < 300, "{request_line}: {}", response.text());
        response.json()
    };

    let session = call_api("POST /v1/sessions", &[], json!({"timeout_ms": 30_000})).await;
    let headers = [("roost-session", session["token"].as_str().unwrap())];
    let provider = json!({"host": "10.0.0.5", "port": 80, "group": "RED", "weight": 50, "metadata": {"nacos.cluster": "HZ"}});
    call_api("POST /v1/services/shop/providers", &headers, provider).await;

    let listed = async |group: &str| {
        let fields = [("serviceName", "shop"), ("groupName", group)];
        fixture.request("GET /nacos/v1/ns/instance/list", &fields).await.json()["hosts"].take()
    };
    let hosts = listed("RED").await;
    assert_eq!((&hosts[0]["weight"], &hosts[0]["clusterName"]), (&json!(0.5), &json!("HZ")));
    assert_eq!((&hosts[0]["metadata"], listed("").await), (&json!({}), json!([])));

    for (enabled, status, count) in [("false", "out_of_service", 0), ("true", "up", 1)] {
        let fields = [&SHOP[..], &[("enabled", enabled)]].concat();
        assert_eq!(fixture.request("POST /nacos/v1/ns/instance", &fields).await.status, 200);
        let shop = call_api("GET /v1/services/shop", &[], json!({})).await;
        let nacos_instance =
            shop["providers"].as_array().unwrap().iter().find(|entry| entry["host"] == "10.0.0.7");
        assert_eq!(nacos_instance.unwrap()["status"], status, "{shop}");
        assert_eq!(listed("").await.as_array().unwrap().len(), count);
    }
    fixture.node.stop().await;
}

#[tokio::test]
async fn client_authenticates_once_or_sends_its_password_each_time() {
    let fixture = NacosFixture::new().await;
    let api = api::router(api::HttpServer::new(
        fixture.node.clone(),
        Arc::default(),
        CancellationToken::new(),
    ));

    let password = ("password", "a long password");
    let open =
        fixture.request("POST /nacos/v1/auth/users/login", &[("username", "shop"), password]).await;
    let token = open.json()["accessToken"].as_str().unwrap().to_owned();
    let fields = [&SHOP[..], &[("accessToken", token.as_str())]].concat();
    assert_eq!(
        fixture.request("POST /nacos/v1/ns/instance", &fields).await.status,
        200,
        "no authentication is required"
    );

    let put = async |resource: &str, body: Value| {
        let admin = ("authorization", "Basic YWRtaW46YSBsb25nIHBhc3N3b3Jk");
        let path = format!("PUT /v1/access/{resource}");
        let response = send(&api, "127.0.0.1", &path, &[admin], body.to_string()).await;
        let response = TestResponse::read(response).await;
        assert_eq!(response.status, 200, "{resource}: {}", response.text());
    };
    for (user, permission) in [("admin", "administer"), ("shop", "register")] {
        put(&format!("users/{user}"), json!({"password": "a long password"})).await;
        let grant = json!({"may": permission, "pattern": "/**", "to": [format!("user:{user}")]});
        put(&format!("grants/{user}"), grant).await;
    }
    put("logins", json!({"required": true})).await;

    let wrong = [("username", "shop"), ("password", "wrong")];
    for rejected in [&wrong[..], &[("accessToken", "none")], &[]] {
        let fields = [&SHOP[..], rejected].concat();
        assert_eq!(
            fixture.request("POST /nacos/v1/ns/instance", &fields).await.status,
            403,
            "{rejected:?}"
        );
    }
    assert_eq!(fixture.request("POST /nacos/v1/auth/users/login", &wrong).await.status, 403);

    let login = [("username", "shop"), password];
    let response = fixture.request("POST /nacos/v3/auth/user/login", &login).await.json();
    assert_eq!((&response["tokenTtl"], &response["username"]), (&json!(18_000), &json!("shop")));
    let token = [("accessToken", response["accessToken"].as_str().unwrap())];
    for accepted in [&login[..], &token] {
        let fields = [&SHOP[..], accepted].concat();
        assert_eq!(
            fixture.request("PUT /nacos/v1/ns/instance/beat", &fields).await.json()["code"],
            10_200
        );
    }

    // This user may not set the status, so the weight is not changed either.
    let disabling = [&SHOP[..], &login, &[("enabled", "false"), ("weight", "2")]].concat();
    assert_eq!(fixture.request("PUT /nacos/v1/ns/instance", &disabling).await.status, 403);
    let listing = [&SHOP[..1], &login].concat();
    let listed = fixture.request("GET /nacos/v1/ns/instance/list", &listing).await.json();
    assert_eq!(listed["hosts"][0]["weight"], 1.0, "{listed}");

    // A provider may enable its own registration, as it could by registering again.
    let enabling = [&SHOP[..], &login, &[("enabled", "true"), ("weight", "5")]].concat();
    assert_eq!(fixture.request("POST /nacos/v1/ns/instance", &disabling).await.status, 200);
    assert_eq!(fixture.request("PUT /nacos/v1/ns/instance", &enabling).await.status, 200);
    let listed = fixture.request("GET /nacos/v1/ns/instance/list", &listing).await.json();
    assert_eq!(listed["hosts"][0]["weight"], 5.0, "{listed}");
    fixture.node.stop().await;
}

#[tokio::test]
async fn unsupported_requests_and_missing_parameters_are_named_in_the_error() {
    let fixture = NacosFixture::new().await;
    for (request_line, fields, status, expected) in [
        ("GET /nacos/v1/cs/history", &SHOP[..], 501, "does not support this Nacos request"),
        (
            "PUT /nacos/v1/ns/operator/switches",
            &SHOP[..],
            501,
            "does not support this Nacos request",
        ),
        ("GET /nacos/v1/ns/instance/list", &[][..], 400, "serviceName is missing"),
        ("POST /nacos/v1/ns/instance", &SHOP[..2], 400, "port"),
        ("GET /index.html", &[][..], 404, "unknown URL"),
    ] {
        let response = fixture.request(request_line, fields).await;
        assert_eq!(response.status, status, "{request_line}: {}", response.text());
        assert!(response.text().contains(expected), "{request_line}: {}", response.text());
    }
    fixture.node.stop().await;
}

/// A node that serves Nacos clients on real sockets.
pub(crate) struct NacosTestServer {
    pub(super) server: NacosServer,
    pub(crate) http_address: SocketAddr,
    address: SocketAddr,
    serving: JoinHandle<std::io::Result<()>>,
}

impl NacosTestServer {
    pub(crate) fn start(node: Node) -> NacosTestServer {
        let [http, grpc] = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let address = grpc.local_addr().unwrap();
        let http_address = http.local_addr().unwrap();
        let [http, grpc] = [http, grpc].map(|listener| {
            listener.set_nonblocking(true).unwrap();
            TcpListener::from_std(listener).unwrap().into()
        });

        let server = NacosServer::new(node, CancellationToken::new());
        let serving = tokio::spawn(serve(http, grpc, server.clone()));
        NacosTestServer { server, http_address, address, serving }
    }

    pub(crate) async fn connect(&self) -> Client {
        let socket = TokioIo::new(TcpStream::connect(self.address).await.unwrap());
        let (requests, connection) = http2::handshake(TokioExecutor::new(), socket).await.unwrap();
        tokio::spawn(connection);
        Client { requests, stream_tx: mpsc::unbounded().0, stream_rx: None }
    }

    /// Closes the connection of a client that has opened its stream, and waits until the node has
    /// noticed.
    async fn disconnect(&self, client: Client) {
        let clients = &self.server.0.clients;
        let connected = clients.len();

        drop(client);
        let deadline = PollDeadline::start();
        while clients.len() == connected {
            deadline.check();
            tokio::task::yield_now().await;
        }
    }

    pub(super) async fn stop(self) {
        self.server.0.stop.cancel();
        self.serving.await.unwrap().unwrap();
        self.server.node().stop().await;
    }
}

/// A client for the Nacos gRPC API.
pub(crate) struct Client {
    requests: http2::SendRequest<Body>,
    /// The sending half of its bidirectional stream.
    stream_tx: mpsc::UnboundedSender<Result<Bytes, std::io::Error>>,
    stream_rx: Option<Incoming>,
}

fn encode_frame(kind: &str, fields: &Value) -> Bytes {
    encode_message(kind, fields.to_string()).into_chunks().concat().into()
}

fn decode_frame(mut framed: Bytes) -> (String, Value) {
    framed.advance(5);
    let message =
        ClientMessage::decode(framed, ClientNetwork::parse_lossy(""), &FairLimit::new(1 << 30))
            .unwrap();
    (message.kind, message.fields.into())
}

impl Client {
    fn call(&mut self, method: &str, body: Body) -> impl Future<Output = Incoming> + use<> {
        let request = Request::post(format!("http://roost/{method}"));
        let request = request.header("content-type", "application/grpc").body(body).unwrap();
        let response = self.requests.send_request(request);
        async { response.await.unwrap().into_body() }
    }

    pub(crate) async fn request(&mut self, kind: &str, fields: Value) -> (String, Value) {
        let body = self.call("Request/request", Body::from(encode_frame(kind, &fields))).await;
        decode_frame(body.collect().await.unwrap().to_bytes())
    }

    /// Opens the bidirectional stream and sends `setup` as its first message.
    async fn open_stream(&mut self, setup: &Value) {
        let (sender, receiver) = mpsc::unbounded();
        self.stream_tx = sender;
        self.send_on_stream("ConnectionSetupRequest", setup);
        let body = self.call("BiRequestStream/requestBiStream", Body::from_stream(receiver)).await;
        self.stream_rx = Some(body);
    }

    fn send_on_stream(&self, kind: &str, fields: &Value) {
        self.stream_tx.unbounded_send(Ok(encode_frame(kind, fields))).unwrap();
    }

    pub(crate) async fn set_up(&mut self) {
        self.open_stream(&json!({"clientVersion": "Nacos-Java-Client:v3.0.0", "labels": {}})).await;
        // This request may overtake the setup message.
        assert_eq!(self.request("HealthCheckRequest", json!({})).await.0, "HealthCheckResponse");
    }

    pub(crate) async fn next_push(&mut self) -> (String, Value) {
        let frame = self.stream_rx.as_mut().unwrap().frame().await.unwrap().unwrap();
        decode_frame(frame.into_data().unwrap())
    }
}

#[tokio::test]
async fn grpc_client_registers_subscribes_and_is_notified() {
    let server = NacosTestServer::start(Node::in_memory().await);
    let node = server.server.node().clone();
    let mut client = server.connect().await;
    let (kind, checked) = client.request("ServerCheckRequest", json!({"requestId": "7"})).await;
    assert_eq!((&*kind, &checked["requestId"]), ("ServerCheckResponse", &json!("7")));
    assert_eq!(checked["supportAbilityNegotiation"], false);

    let service =
        json!({"namespace": "public", "serviceName": "shop", "groupName": "DEFAULT_GROUP"});
    let with = |extra: Value| {
        let mut fields = service.clone();
        fields.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        fields
    };
    let (kind, unknown) = client.request("ServiceQueryRequest", service.clone()).await;
    assert_eq!((&*kind, &unknown["errorCode"]), ("ErrorResponse", &json!(301)));

    client.set_up().await;
    let subscribe = with(json!({"subscribe": true, "clusters": ""}));
    let (kind, subscribed) = client.request("SubscribeServiceRequest", subscribe).await;
    assert_eq!(
        (&*kind, &subscribed["serviceInfo"]["hosts"]),
        ("SubscribeServiceResponse", &json!([]))
    );
    let mut latest = subscribed["serviceInfo"]["lastRefTime"].as_u64().unwrap();

    // Python clients ignore the response, and so do Java clients after a reconnect, so the list is
    // also pushed.
    let (kind, first) = client.next_push().await;
    assert_eq!((&*kind, &first["serviceInfo"]["hosts"]), ("NotifySubscriberRequest", &json!([])));

    let mut other = server.connect().await;
    other.set_up().await;
    for port in [8080, 8081] {
        // Each registration replaces the previous one.
        let instance = json!({"ip": "10.0.0.7", "port": port, "metadata": {"zone": "a"}});
        let register = with(json!({"type": "registerInstance", "instance": instance}));
        let (kind, registered) = other.request("InstanceRequest", register).await;
        assert_eq!(
            (&*kind, &registered["resultCode"]),
            ("InstanceResponse", &json!(200)),
            "{registered}"
        );

        loop {
            let (kind, push) = client.next_push().await;
            assert_eq!(
                (&*kind, &push["serviceInfo"]["name"]),
                ("NotifySubscriberRequest", &json!("shop"))
            );
            // Some clients reject a message that lacks either of these fields.
            assert_eq!(
                (&push["headers"], &push["serviceInfo"]["allIPs"]),
                (&json!({}), &json!(false))
            );
            let time = push["serviceInfo"]["lastRefTime"].as_u64().unwrap();
            assert!(time > latest, "{time} after {latest}");
            latest = time;
            let hosts = push["serviceInfo"]["hosts"].as_array().unwrap().clone();
            if hosts.len() == 1 && hosts[0]["port"] == port {
                break;
            }
        }
    }

    for (request, expected) in [
        (("ConfigFuzzyWatchRequest", json!({})), ("ErrorResponse", 302)),
        (
            ("InstanceRequest", with(json!({"type": "registerInstance", "instance": {}}))),
            ("InstanceResponse", 400),
        ),
    ] {
        let (kind, rejected) = other.request(request.0, request.1).await;
        assert_eq!((&*kind, rejected["errorCode"].as_u64().unwrap()), expected, "{rejected}");
    }

    // A client's registrations survive for a while after its connection closes.
    server.disconnect(other).await;
    let path = "/services/shop/providers/10.0.0.7#8081#DEFAULT#DEFAULT_GROUP";
    let session = node.local().get(path).unwrap().ephemeral_owner().unwrap();
    let mut reconnected = server.connect().await;
    reconnected.set_up().await;

    let batch = json!([{"ip": "10.0.0.7", "port": 8081, "metadata": {"zone": "a"}}, {"ip": "10.0.0.8", "port": 80}]);
    let batch = with(json!({"type": "batchRegisterInstance", "instances": batch}));
    assert_eq!(reconnected.request("BatchInstanceRequest", batch).await.0, "BatchInstanceResponse");
    assert_eq!(node.local().get(path).unwrap().ephemeral_owner(), Some(session));
    assert_eq!(node.local().session_count(), 2);

    let names = with(json!({"pageNo": 1, "pageSize": 10}));
    let (_, names) = reconnected.request("ServiceListRequest", names).await;
    assert_eq!((&names["count"], &names["serviceNames"]), (&json!(1), &json!(["shop"])));

    let deregister =
        with(json!({"type": "deregisterInstance", "instance": {"ip": "10.0.0.7", "port": 8081}}));
    assert_eq!(reconnected.request("InstanceRequest", deregister).await.1["resultCode"], 200);
    assert_eq!(node.local().session_count(), 1, "the rest of the batch remains");

    server.stop().await;
}

#[tokio::test]
async fn list_timestamps_do_not_run_ahead_of_the_state() {
    let server = NacosTestServer::start(Node::in_memory().await);
    let mut client = server.connect().await;
    client.set_up().await;

    let mut latest_ms = 0;
    for number in 0..20 {
        let fields = json!({"serviceName": format!("s{number}"), "subscribe": true});
        let (_, subscribed) = client.request("SubscribeServiceRequest", fields).await;
        latest_ms = subscribed["serviceInfo"]["lastRefTime"].as_u64().unwrap();
    }

    // The client gets each list twice: once as a response and once as a push.
    let state_ms = super::time::timestamp_ms(&server.server.node().local());
    assert!(latest_ms <= state_ms + 2, "{latest_ms} after {state_ms}");
    server.stop().await;
}

#[tokio::test]
async fn node_without_memory_for_large_messages_still_serves_small_ones() {
    let server = NacosTestServer::start(Node::in_memory().await);
    let mut client = server.connect().await;
    client.set_up().await;

    let kind = "ServiceQueryRequest";
    let messages = &server.server.0.messages;
    // Parsed objects take much more memory than their JSON text.
    let large = json!({"serviceName": "shop", "more": vec![json!({}); 100]});

    let reservation = messages.all_but(0);
    let rejected = client.call("Request/request", Body::from(encode_frame(kind, &large))).await;
    assert!(rejected.collect().await.unwrap().to_bytes().is_empty(), "unexpected response body");
    let small = client.request(kind, json!({"serviceName": "shop"})).await;
    assert_eq!(small.0, "QueryServiceResponse");

    drop(reservation);
    assert_eq!(client.request(kind, large).await.0, "QueryServiceResponse");
    assert_eq!(messages.taken(), 0, "the request has completed");
    server.stop().await;
}

#[tokio::test]
async fn each_operation_needs_a_permission_and_reveals_nothing_without_it() {
    let source = concat!(include_str!("../http.rs"), include_str!("../config/http.rs"));
    let count_routes = |method| source.matches(&format!("(\"{method}\", ")).count();
    let operations: usize = ["GET", "POST", "PUT", "DELETE"].map(count_routes).iter().sum();
    // Version 3 sends heartbeats as registrations, which have their own row in the table.
    check_permissions("nacos", operations + 1, |node| NacosFixture::from_node(node.clone()).router)
        .await;
}

#[test]
fn no_operation_costs_more_in_a_larger_state() {
    check_cost_of_api("nacos", |node| NacosFixture::from_node(node.clone()).router, &[]);
}

#[tokio::test]
async fn every_operation_that_changes_something_is_audited() {
    check_audit_log("nacos", |node| NacosFixture::from_node(node.clone()).router).await;
}
