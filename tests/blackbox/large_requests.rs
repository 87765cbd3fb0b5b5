//! Sends concurrent transactions of the largest size to a node with 512 MiB, as JSON.

use futures::future::join_all;
use reqwest::{Client, Method};
use serde_json::{Value, json};

use crate::harness::Cluster;

/// Sends `count` copies of a request at once, and returns their status codes.
async fn send_concurrently(count: usize, method: Method, url: &str, body: &Value) -> Vec<u16> {
    let client = Client::new();
    let body = body.to_string();

    let requests = (0..count).map(async |_| {
        let request = client.request(method.clone(), url).body(body.clone());
        let response = request.send().await.expect("the node is still running");
        let status = response.status().as_u16();
        response.bytes().await.unwrap();
        status
    });
    join_all(requests).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: parses a million operations"]
async fn concurrent_large_transactions_do_not_exhaust_a_small_node() {
    let cluster = Cluster::start_with(1..=1, |node, ports| {
        node.memory = Some(512 << 20);
        for (section, port) in [("etcd", ports.get(20)), ("consul", ports.get(21))] {
            node.more += &format!("[{section}]\nlisten = \"127.0.0.1:{port}\"\n");
        }
    })
    .await;
    let node = &cluster.nodes[0];
    let url = |port, path| format!("http://127.0.0.1:{}{path}", cluster.ports.get(port));

    // Each request is parsed in full and then rejected, so that a slow machine has no write that
    // could time out.
    let multi = json!({"ops": vec![json!({"op": "set", "path": "relative"}); 96_000]});
    let etcd = json!({"success": vec![json!({"request_put": {"key": "YQ=="}}); 49_000]});
    let consul = json!(vec![json!({"KV": {"": 0}}); 60_000]);
    for (method, url, body, expected) in [
        (Method::POST, node.url("/v1/multi"), multi, 400),
        (Method::POST, url(20, "/v3/kv/txn"), etcd, 400),
        (Method::PUT, url(21, "/v1/txn"), consul, 413),
    ] {
        let statuses = send_concurrently(8, method, &url, &body).await;
        assert!(statuses.contains(&expected), "{url}: {statuses:?}");
    }
}
