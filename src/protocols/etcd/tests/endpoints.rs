//! Tests health checks, the variants of the JSON gateway, and prefixes without a trailing slash.

use axum::Router;
use futures::StreamExt;
use prost::Message;
use serde_json::{Value, json};

use roost_cluster::node::Node;

use super::super::messages::{HealthCheckRequest, HealthCheckResponse};
use super::{CLIENT, base64, node_with_user, post_ok, router_for, tree_with};
use crate::http_server::grpc::Parts;
use crate::http_server::testing::{TestResponse, send};

async fn get(router: &Router, path: &str) -> (u16, String) {
    let response =
        TestResponse::read(send(router, CLIENT, &format!("GET {path}"), &[], "").await).await;
    (response.status, response.text().to_owned())
}

#[tokio::test]
async fn a_node_without_a_cluster_is_alive_but_not_ready() {
    let router = router_for(&Node::lone().await);

    assert_eq!(get(&router, "/livez").await, (200, "ok\n".to_owned()));
    assert_eq!(get(&router, "/health?serializable=true").await.0, 503);
    assert_eq!(get(&router, "/readyz/linearizable_read").await.0, 503);
    assert_eq!(get(&router, "/readyz/unknown").await.0, 404);

    let (status, report) = get(&router, "/readyz").await;
    assert!(status == 503 && report.contains("[-]linearizable_read failed"), "{report}");

    let excluded = "exclude=linearizable_read&exclude=serializable_read&exclude=non_learner";
    let verbose = get(&router, &format!("/readyz?{excluded}&verbose")).await;
    assert_eq!(verbose, (200, "[+]data_corruption ok\nok\n".to_owned()));
}

#[tokio::test]
async fn the_status_of_a_node_without_a_leader_says_so() {
    for (node, is_reported) in [(Node::lone().await, true), (Node::in_memory().await, false)] {
        let status = post_ok(&router_for(&node), "maintenance/status", json!({})).await;
        let errors = status["errors"].to_string();
        assert_eq!(errors.contains("etcdserver: no leader"), is_reported, "{status}");
    }
}

#[tokio::test]
async fn the_grpc_health_check_knows_only_the_whole_server() {
    let router = router_for(&Node::in_memory().await);
    let check = async |service: &str| {
        let request = HealthCheckRequest { service: service.to_owned() }.encode_to_vec();
        let body = Parts(vec![request.into()]).into_chunks().concat();
        let headers = [("content-type", "application/grpc")];
        let method = "POST /grpc.health.v1.Health/Check";
        TestResponse::read(send(&router, CLIENT, method, &headers, body).await).await
    };

    assert_eq!(HealthCheckResponse::decode(&check("").await.body[5..]).unwrap().status, 1);
    assert_eq!(check("shop").await.headers["grpc-status"], "5");
}

#[tokio::test]
async fn one_json_body_can_renew_several_leases_under_either_prefix() {
    let router = router_for(&Node::in_memory().await);
    post_ok(&router, "lease/grant", json!({"TTL": 60, "ID": 5})).await;

    for prefix in ["v3", "v3beta"] {
        let request = format!("POST /{prefix}/lease/keepalive");
        let body = "{\"ID\":6}\n{\"ID\":5}{\"ID\":7}";
        let response = TestResponse::read(send(&router, CLIENT, &request, &[], body).await).await;

        let lines =
            response.text().lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let results = lines.map(|line| json!([line["result"]["ID"], line["result"]["TTL"]]));
        assert_eq!(Value::from_iter(results), json!([["6", null], ["5", "60"], ["7", null]]));
    }
}

#[tokio::test]
async fn a_user_of_one_directory_can_omit_the_trailing_slash_except_to_delete() {
    let keys = tree_with(&[("app", Some("x")), ("app/1", Some("x")), ("app2/1", Some("x"))]);
    let (node, token, _) = node_with_user(keys, "/etcd/app").await;
    let router = router_for(&node);
    let prefix = json!({"key": base64("app"), "range_end": base64("apq")});
    let post = async |request: &str, body: &Value| {
        send(&router, CLIENT, request, &[("token", &token)], body.to_string()).await
    };

    let found = TestResponse::read(post("POST /v3/kv/range", &prefix).await).await.json();
    assert_eq!((&found["count"], &found["kvs"][0]["key"]), (&json!("1"), &json!(base64("app/1"))));

    let watch = post("POST /v3/watch", &json!({"create_request": prefix})).await;
    let mut lines = watch.into_body().into_data_stream();
    let created = lines.next().await.unwrap().unwrap();
    let created = &serde_json::from_slice::<Value>(&created).unwrap()["result"];
    assert_eq!((&created["created"], &created["canceled"]), (&json!(true), &Value::Null));

    assert_eq!(post("POST /v3/kv/deleterange", &prefix).await.status(), 403);
}
