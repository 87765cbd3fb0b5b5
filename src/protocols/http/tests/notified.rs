//! A drain counts every consumer, whichever protocol it uses, and operators can see each of them.

use std::time::Duration;

use futures::StreamExt;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use roost_client::sdk::{self, Registry, SubscriptionOptions};
use roost_client::zk_client::Connection;
use roost_cluster::node::Node;
use roost_core::jute::{ConnectRequest, PathWatch, ReadOp, Request};
use roost_core::policy::Pattern;
use roost_core::types::SessionId;

use super::subscribing::{Listeners, get, open_session, send_request, start_listeners};
use crate::http_server::testing::send;
use crate::nacos::tests as nacos;
use crate::xds::tests as xds;

const LIST: &str = "/services/shop/providers";
const INSTANCE: &str = "/services/shop/providers/a";
const TIMEOUT: Duration = Duration::from_secs(30);

/// The kinds of clients that consume the service, and whether a drain has to notify each.
const CLIENTS: [(&str, bool); 11] = [
    ("HTTP, a stream of changes", true),
    ("HTTP, a stream of lists", true),
    ("HTTP, a poll", true),
    ("the SDK", true),
    ("ZooKeeper, watches", true),
    ("Consul, a query for the service", true),
    ("Consul, a query for all services", true),
    ("Nacos, gRPC", true),
    ("xDS, a stream", true),
    // These clients poll, so no node knows about them between requests. Their next response
    // reflects the drain.
    ("DNS", false),
    ("Eureka", false),
];

/// A client that runs until this handle is dropped.
struct Running(JoinHandle<()>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn run(client: impl Future<Output = ()> + Send + 'static) -> Running {
    Running(tokio::spawn(client))
}

/// Starts the client `name` from `CLIENTS`, which subscribes to the service.
async fn start_client(ports: &Listeners, name: &str) -> Running {
    let Listeners { api, consul, eureka, dns, zk } = ports;
    let zxid = api.node.local().zxid();

    let stream = async |request_line: &str, body: String| {
        let mut chunks =
            api.send_streaming(request_line, &[], body).await.into_body().into_data_stream();
        run(async move { while chunks.next().await.is_some() {} })
    };
    let query = async |path: &str| {
        let first = get(*consul, path).await.to_lowercase();
        let index = first.split_once("x-consul-index: ").unwrap().1.lines().next().unwrap();
        let uri = format!("{path}?index={index}&wait=50s");
        let consul = *consul;
        run(async move { drop(get(consul, &uri).await) })
    };

    match name {
        "HTTP, a stream of changes" => {
            stream("POST /v1/watch", json!({"services": [{"name": "shop"}]}).to_string()).await
        }
        "HTTP, a stream of lists" => {
            stream("GET /v1/services/shop?watch=true", String::new()).await
        }
        "HTTP, a poll" => {
            let uri = format!("/v1/poll?watch=children_data:{LIST}&since={zxid}&wait_ms=60000");
            let router = api.router.clone();
            let request_line = format!("GET {uri}");
            run(async move {
                let response = send(&router, "127.0.0.1", &request_line, &[], "");
                assert_eq!(response.await.status(), 200);
            })
        }
        "the SDK" => {
            let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = socket.local_addr().unwrap().to_string();
            tokio::spawn(api.server.clone().serve(socket));
            run(async move {
                let registry = Registry::new("test", &[address]).unwrap();
                let services = ["shop".to_owned()];
                let options = SubscriptionOptions::default();
                let _subscription =
                    sdk::Subscription::start(&[registry], &services, options).await.unwrap();
                std::future::pending().await
            })
        }
        "ZooKeeper, watches" => {
            let hello = ConnectRequest {
                protocol_version: 0,
                last_zxid_seen: 0,
                timeout_ms: 30_000,
                session: SessionId::NONE,
                password: None,
                read_only: None,
            };
            let mut client = Connection::connect(*zk, &hello).await.unwrap();
            let watch = |path: &str| PathWatch { path: path.to_owned(), watch: true };
            for read in [ReadOp::GetChildren(watch(LIST)), ReadOp::GetData(watch(INSTANCE))] {
                let (_, response) = client.ask(&Request::Read(read)).await.unwrap();
                response.unwrap();
            }
            run(async move { while client.next().await.is_ok() {} })
        }
        "Consul, a query for the service" => query("/v1/health/service/shop").await,
        "Consul, a query for all services" => query("/v1/catalog/services").await,
        "Nacos, gRPC" => {
            let served = nacos::NacosTestServer::start(api.node.clone());
            let mut client = served.connect().await;
            client.set_up().await;
            let subscribe = json!({"serviceName": "shop", "subscribe": true});
            assert_eq!(
                client.request("SubscribeServiceRequest", subscribe).await.0,
                "SubscribeServiceResponse"
            );
            run(async move {
                loop {
                    client.next_push().await;
                }
            })
        }
        "xDS, a stream" => {
            let client = xds::Client::new(&xds::test_router(&api.node), "10.0.0.7").await;
            client.subscribe("shop");
            run(client.read())
        }
        "DNS" => {
            super::subscribing::count_dns_addresses(*dns, "shop").await;
            run(async {})
        }
        _ => {
            get(*eureka, "/eureka/apps").await;
            run(async {})
        }
    }
}

/// Returns the number of subscribers as operators see it, and as `notify` policies count it.
async fn subscriber_counts(ports: &Listeners) -> (usize, usize) {
    let found = ports.api.get("/v1/services/shop/subscribers").await.json();
    let (connections, streams) =
        ports.api.node.watching().listeners(&"/services/shop/**".parse::<Pattern>().unwrap());
    (found["subscribers"].as_array().unwrap().len(), connections + streams)
}

#[tokio::test]
async fn maintenance_by_consul_hides_an_instance_from_the_clients_of_all_protocols() {
    let ports = start_listeners(Node::in_memory().await).await;
    let Listeners { consul, eureka, api, .. } = &ports;
    let served = nacos::NacosTestServer::start(api.node.clone());
    let mut client = served.connect().await;
    client.set_up().await;

    // One provider registers through three protocols.
    let body = json!({"Name": "shop", "ID": "shop-1", "Address": "10.0.0.7", "Port": 8080});
    let response = send_request(*consul, "PUT /v1/agent/service/register", &body.to_string()).await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");

    let body = json!({"instance": {
        "app": "SHOP", "instanceId": "i", "hostName": "h1", "ipAddr": "10.0.0.7", "status": "UP",
        "port": {"$": 8080, "@enabled": "true"}, "dataCenterInfo": {"name": "MyOwn"},
    }});
    let response = send_request(*eureka, "POST /eureka/apps/SHOP", &body.to_string()).await;
    assert!(response.starts_with("HTTP/1.1 204"), "{response}");

    let instance = json!({"ip": "10.0.0.7", "port": 8080});
    let request = json!({"serviceName": "shop", "type": "registerInstance", "instance": instance});
    assert_eq!(client.request("InstanceRequest", request).await.1["resultCode"], 200);

    for (enable, status, count) in [(false, "UP", 1), (true, "OUT_OF_SERVICE", 0), (false, "UP", 1)]
    {
        let uri = format!("PUT /v1/agent/service/maintenance/shop-1?enable={enable}");
        let response = send_request(*consul, &uri, "").await;
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");

        let wait_until_shown = async {
            loop {
                let app = get(*eureka, "/eureka/apps/SHOP").await;
                let request = json!({"serviceName": "shop"});
                let (_, found) = client.request("ServiceQueryRequest", request).await;
                let hosts = found["serviceInfo"]["hosts"].as_array().unwrap().len();
                if app.contains(&format!("<status>{status}</status>")) && hosts == count {
                    return;
                }
            }
        };
        let is_shown = tokio::time::timeout(TIMEOUT, wait_until_shown).await.is_ok();
        assert!(is_shown, "{status}");
    }
    ports.api.stop.cancel();
}

#[tokio::test]
async fn a_drain_counts_every_consumer() {
    for (name, is_notified) in CLIENTS {
        let ports = start_listeners(Node::in_memory().await).await;
        let [_, token] = open_session(&ports.api).await;
        let instance = json!({"id": "a", "host": "10.0.0.1", "port": 80});
        assert_eq!(ports.api.register(&token, "shop", instance).await.status, 201);
        let _client = start_client(&ports, name).await;

        let wait_for_subscriber = async {
            while subscriber_counts(&ports).await
                != (usize::from(is_notified), usize::from(is_notified))
            {
                tokio::task::yield_now().await;
            }
        };
        let is_seen = tokio::time::timeout(TIMEOUT, wait_for_subscriber).await.is_ok();
        assert!(is_seen, "{name}: {:?}", subscriber_counts(&ports).await);

        let drain = format!("POST {}/drain", INSTANCE.replacen("/services", "/v1/services", 1));
        let body = r#"{"deadline_ms":600000,"wait_ms":30000}"#;
        let drained = ports.api.send(&drain, &[("roost-session", &token)], body).await.json();
        let counts = (&drained["notified"], &drained["lagging"]);
        assert_eq!(counts, (&json!(u64::from(is_notified)), &json!(0)), "{name}");
        let has_caveat = drained["caveats"].to_string().contains("clients poll this service");
        assert_eq!(has_caveat, !is_notified, "{name}");

        ports.api.stop.cancel();
        ports.api.node.stop().await;
    }
}
