//! Tests what happens to leases when the connection that kept them alive is closed.

use axum::Extension;
use serde_json::json;

use roost_cluster::node::Node;

use super::{CLIENT, base64, post_ok, router_for};
use crate::http_server::Presence;

/// Stops the heartbeats of a service's two instances in sequence. Returns whether removal
/// protection holds the second one.
async fn is_last_instance_protected(closes_connection: bool) -> bool {
    let node = Node::in_memory().await;
    let presence = Presence::default();
    let router = router_for(&node).layer(Extension(presence.clone()));
    for id in [1, 2] {
        let key = base64(&format!("service/shop/{id}"));
        let value = base64(&format!("{CLIENT}:900{id}"));
        post_ok(&router, "lease/grant", json!({"TTL": 6, "ID": id})).await;
        post_ok(&router, "kv/put", json!({"key": key, "value": value, "lease": id})).await;
    }

    for _ in 0..5 {
        node.advance_time(2_000).await;
        post_ok(&router, "lease/keepalive", json!({"ID": 2})).await;
    }
    if closes_connection {
        presence.report_disconnect(&node, CLIENT.parse().unwrap());
    }

    let key = json!({"key": base64("service/shop/2")});
    node.advance_time(3_000).await;
    assert_eq!(
        post_ok(&router, "kv/range", key.clone()).await["count"],
        "1",
        "the TTL is not shortened"
    );

    node.advance_time(6_000).await;
    post_ok(&router, "kv/range", key).await["count"] == "1"
}

#[tokio::test]
async fn removal_protection_does_not_hold_the_lease_of_a_client_that_has_disconnected() {
    assert!(is_last_instance_protected(false).await);
    assert!(!is_last_instance_protected(true).await);
}
