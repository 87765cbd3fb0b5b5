//! Tests the deregistration of an entire service by someone who has the same credentials and
//! machine as its providers. That is reported as a problem only while clients still subscribe to
//! the service.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use roost::client::{Client, WatchFilter, WatchKind};
use roost::jute::{ConnectRequest, Create, Request, WriteOp};
use roost::zk_client::Connection;
use serde_json::{Value, json};

use crate::harness::{Cluster, Node, Ports, eventually, roost};

/// The listeners, by configuration section. Each gets its own service.
const LISTENERS: [&str; 5] = ["consul", "etcd", "eureka", "nacos", "zk"];

fn port(ports: &Ports, listener: &str) -> u16 {
    let index = LISTENERS.iter().position(|name| *name == listener).unwrap();
    ports.get(10 + u16::try_from(index).unwrap())
}

/// Sends a request that must succeed.
async fn send(method: &str, url: String, body: Value) {
    let method = reqwest::Method::from_bytes(method.as_bytes()).unwrap();
    let request = reqwest::Client::new().request(method, &url);
    let request = if body.is_null() { request } else { request.json(&body) };
    let response = request.send().await.unwrap();
    assert!(response.status().is_success(), "{url}: {response:?}");
}

/// Registers an instance through each protocol, and then deregisters all of them.
async fn register_and_deregister(ports: &Ports) {
    let url_of = |listener| format!("http://127.0.0.1:{}", port(ports, listener));
    let consul = url_of("consul");
    let etcd = url_of("etcd");
    let eureka = url_of("eureka");
    let nacos = url_of("nacos");

    let service = json!({"Name": "by-consul", "ID": "c", "Address": "127.0.0.1", "Port": 1});
    send("PUT", format!("{consul}/v1/agent/service/register"), service).await;

    let encode = |text: &str| BASE64_STANDARD.encode(text);
    let key = encode("by-etcd/1");
    let value = encode(r#"{"Op":0,"Addr":"127.0.0.1:1"}"#);
    send("POST", format!("{etcd}/v3/lease/grant"), json!({"TTL": 600, "ID": 7})).await;
    let put = json!({"key": &key, "value": value, "lease": 7});
    send("POST", format!("{etcd}/v3/kv/put"), put).await;

    let instance = json!({"instance": {
        "instanceId": "e", "app": "BY-EUREKA", "hostName": "127.0.0.1", "ipAddr": "127.0.0.1",
        "port": {"$": 1, "@enabled": "true"}, "dataCenterInfo": {"name": "MyOwn"},
    }});
    send("POST", format!("{eureka}/eureka/apps/BY-EUREKA"), instance).await;

    let instance = "/nacos/v1/ns/instance?serviceName=by-nacos&ip=127.0.0.1&port=1";
    send("POST", format!("{nacos}{instance}"), Value::Null).await;

    let zk = format!("127.0.0.1:{}", port(ports, "zk"));
    let mut zk = Connection::connect(&zk, &ConnectRequest::new(60_000)).await.unwrap();
    let list = "/services/by-zk/providers";
    let instance_path = format!("{list}/z");
    let folders = ["/services", "/services/by-zk", list].map(|path| Create::open(path, b"", 0));
    let data = br#"{"host":"127.0.0.1","port":1}"#;
    for create in folders.into_iter().chain([Create::open(&instance_path, data, 1)]) {
        // Ignore the result, because the other protocols have already created `/services`.
        let _ = zk.ask(&Request::Write(WriteOp::Create(create))).await.unwrap();
    }

    send("PUT", format!("{consul}/v1/agent/service/deregister/c"), Value::Null).await;
    send("POST", format!("{etcd}/v3/kv/deleterange"), json!({ "key": key })).await;
    send("DELETE", format!("{eureka}/eureka/apps/BY-EUREKA/e"), Value::Null).await;
    send("DELETE", format!("{nacos}{instance}"), Value::Null).await;
    zk.ask(&Request::Write(WriteOp::delete(&instance_path))).await.unwrap().1.unwrap();
}

/// Subscribes to all services for as long as the task runs.
async fn subscribe_to_all(client: Client) {
    let all = |path: &str| WatchFilter { kind: WatchKind::Subtree, path: path.to_owned() };
    let mut watch = client.watch(&[all("/services"), all("/etcd")], None);
    loop {
        watch.next().await.unwrap();
    }
}

/// Returns the services that `roost doctor` reports as having no instance that gets traffic.
async fn without_traffic(cluster: &Cluster) -> Vec<String> {
    let result = roost(&cluster.endpoints(), &["--json", "doctor"]).await;
    let checkup: Value = serde_json::from_str(&result.out).unwrap_or_else(|_| panic!("{result:?}"));

    let findings = checkup["findings"].as_array().unwrap().iter();
    let found = findings.filter(|finding| finding["code"] == "no_traffic");
    let names =
        found.flat_map(|finding| finding["services"].as_array().cloned().unwrap_or_default());
    let mut names: Vec<String> = names.map(|name| name.as_str().unwrap().to_owned()).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deregistering_a_subscribed_service_raises_an_alarm_in_every_protocol() {
    let with_all = |node: &mut Node, ports: &Ports| {
        let listen = |name| format!("[{name}]\nlisten = \"127.0.0.1:{}\"\n", port(ports, name));
        node.more = LISTENERS.into_iter().map(listen).collect();
    };
    let cluster = Cluster::start_with(1..=1, with_all).await;

    let subscriber = tokio::spawn(subscribe_to_all(cluster.client_from(0)));
    register_and_deregister(&cluster.ports).await;

    let expected = LISTENERS.map(|listener| format!("by-{listener}"));
    let mut last = Vec::new();
    eventually("all services are listed", async || {
        let found = without_traffic(&cluster).await;
        if found != last {
            println!("{found:?}");
            last.clone_from(&found);
        }
        (found == expected).then_some(())
    })
    .await;

    // Once nobody subscribes to the services, they count as decommissioned.
    subscriber.abort();
    eventually("no problems remain", async || {
        without_traffic(&cluster).await.is_empty().then_some(())
    })
    .await;
}
