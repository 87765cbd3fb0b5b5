//! `roost top` finds clients on every node and in every protocol.

use std::net::IpAddr;

use serde_json::Value;

use crate::harness::{Cluster, Shell, eventually};
use crate::protocols::TestNode;

/// Returns the entry of the client at `address` that has authenticated as `user`.
async fn entry(shell: &Shell, address: &str, user: Option<&str>) -> Option<Value> {
    let top = shell.json("top").await;
    let mut clients = top["clients"].as_array().unwrap().iter();
    clients.find(|client| client["address"] == address && client["user"].as_str() == user).cloned()
}

fn has_path(client: &Value, path: &str) -> bool {
    client["paths"].as_array().unwrap().iter().any(|listed| listed == path)
}

#[tokio::test]
async fn a_user_is_found_through_another_node() {
    let cluster = Cluster::start_stable(3).await;
    let http = reqwest::Client::builder().no_proxy().local_address(IpAddr::from([127, 0, 0, 2]));
    let http = http.build().unwrap();

    let user = http.put(cluster.nodes[2].url("/v1/access/users/shop"));
    let user = user.header("content-type", "application/json");
    let created = user.body(r#"{"password":"a long password"}"#).send().await.unwrap();
    assert!(created.status().is_success(), "{created:?}");

    // The figures only cover ten seconds, so a slow machine has to repeat the request.
    let shell = Shell { endpoints: cluster.nodes[0].endpoint() };
    let client = eventually("the user is listed", async || {
        let read = http.get(cluster.nodes[2].url("/v1/znodes/zookeeper"));
        read.basic_auth("shop", Some("a long password")).send().await.unwrap();
        entry(&shell, "127.0.0.2", Some("shop")).await
    })
    .await;

    assert!(has_path(&client, "GET /v1/znodes/zookeeper"), "{client}");
    for field in ["requests", "work_us", "bytes"] {
        assert!(client[field].as_u64().unwrap() > 0, "{client}");
    }
}

#[tokio::test]
async fn zookeeper_writes_are_listed_with_their_size_and_session() {
    let node = TestNode::start().await;
    let mut zookeeper = node.connect().await;

    let client = eventually("the writes are listed", async || {
        // The parent is missing, so that the same write can be repeated.
        zookeeper.create_error("/jobs/one", &"x".repeat(10_000)).await;
        let client = entry(&node.shell, "127.0.0.1", None).await?;
        has_path(&client, "create in /jobs").then_some(client)
    })
    .await;

    assert!(client["stored_bytes"].as_u64().unwrap() >= 10_000, "{client}");
    assert_eq!(client["sessions"], 1);
}
