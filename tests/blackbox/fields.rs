//! Tests that each API exposes every instance field that its protocol supports.

use reqwest::Client;
use roost::client::model::Registration;
use serde_json::{Map, Value, json};

use crate::harness::{Cluster, Node, Ports, eventually};

/// Each API with its query, and the fields that its protocol lacks. A new field must either show up
/// in an API or be listed here.
const APIS: [(&str, &str, &[&str]); 4] = [
    ("http", "/v1/services/web", &[]),
    ("eureka", "/eureka/apps/WEB", &["weight", "group", "metadata_revision", "removed_after_ms"]),
    ("consul", "/v1/health/service/web", &["group", "metadata_revision", "removed_after_ms"]),
    (
        "nacos",
        "/nacos/v1/ns/instance/list?serviceName=web&groupName=group-7",
        &["metadata_revision", "removed_after_ms"],
    ),
];

/// Returns the ways in which an API may represent the value of `field`.
fn representations(field: &str, value: &Value) -> Vec<String> {
    let texts: &[&str] = match field {
        "weight" => &["\"weight\":700", "\"Passing\":7,", "\"weight\":7.0"],
        "status" => &["starting", "STARTING", "\"healthy\":false"],
        "metadata" => &["zone-7"],
        _ => return vec![value.to_string().trim_matches('"').to_owned()],
    };
    texts.iter().map(|text| (*text).to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_api_shows_every_field_that_its_protocol_has() {
    let with_all = |node: &mut Node, ports: &Ports| {
        let others = APIS.iter().zip(1..).skip(1);
        let listen = others.map(|((name, ..), port)| {
            format!("[{name}]\nlisten = \"127.0.0.1:{}\"\n", ports.get(port))
        });
        node.more = listen.collect();
    };
    let cluster = Cluster::start_with(1..=1, with_all).await;
    let http = cluster.nodes[0].endpoint();
    let client = Client::new();

    // Every field is listed explicitly, so that a new one must be given a value here.
    let registration = Registration {
        service: None,
        namespace: None,
        id: None,
        host: "10.1.2.3".to_owned(),
        port: 4321,
        weight: Some(700),
        metadata: [("zone".to_owned(), "zone-7".to_owned())].into(),
        status: Some("starting".to_owned()),
        takes_over: None,
        more: Map::new(),
        group: Some("group-7".to_owned()),
        metadata_revision: Some("revision-7".to_owned()),
        removed_after_ms: Some(77_777),
    };

    let opening = client.post(format!("http://{http}/v1/sessions"));
    let opened = opening.json(&json!({ "timeout_ms": 60_000 })).send().await.unwrap();
    let opened: Value = opened.json().await.unwrap();
    let registering = client.post(format!("http://{http}/v1/services/web/providers"));
    let registering = registering.header("roost-session", opened["token"].as_str().unwrap());
    let registered = registering.json(&registration).send().await.unwrap();
    assert_eq!(registered.status(), 201, "{}", registered.text().await.unwrap());

    let fields = serde_json::to_value(&registration).unwrap();
    for ((name, url, lacking), port) in APIS.into_iter().zip(1..) {
        let addr = match name {
            "http" => http.clone(),
            _ => format!("127.0.0.1:{}", cluster.ports.get(port)),
        };
        let body = eventually(name, async || {
            let request =
                client.get(format!("http://{addr}{url}")).header("accept", "application/json");
            let text = request.send().await.ok()?.text().await.ok()?;
            text.contains("10.1.2.3").then_some(text)
        });
        let body = body.await;

        for (field, value) in fields.as_object().unwrap() {
            let is_shown = representations(field, value).iter().any(|text| body.contains(text));
            let is_lacking = lacking.contains(&field.as_str());
            assert_eq!(is_shown, !is_lacking, "{name} and the field {field}: {body}");
        }
    }
}
