//! Tests what happens to leases when the connection that kept them alive is closed.

use axum::Extension;
use serde_json::json;

use roost_cluster::node::Node;

use super::{CLIENT, base64, done, served};
use crate::http_server::Presence;

/// Stops the heartbeats of a service's two instances, one after the other. Returns whether removal
/// protection holds the second one.
async fn is_last_instance_protected(closes_connection: bool) -> bool {
    let node = Node::in_memory().await;
    let presence = Presence::default();
    let router = served(&node).layer(Extension(presence.clone()));
    for id in [1, 2] {
        let key = base64(&format!("service/shop/{id}"));
        let value = base64(&format!("{CLIENT}:900{id}"));
        done(&router, "lease/grant", json!({"TTL": 6, "ID": id})).await;
        done(&router, "kv/put", json!({"key": key, "value": value, "lease": id})).await;
    }

    for _ in 0..5 {
        node.pass(2_000).await;
        done(&router, "lease/keepalive", json!({"ID": 2})).await;
    }
    if closes_connection {
        presence.end(&node, CLIENT.parse().unwrap());
    }

    let key = json!({"key": base64("service/shop/2")});
    node.pass(3_000).await;
    assert_eq!(
        done(&router, "kv/range", key.clone()).await["count"],
        "1",
        "the TTL is not shortened"
    );

    node.pass(6_000).await;
    done(&router, "kv/range", key).await["count"] == "1"
}

#[tokio::test]
async fn removal_protection_does_not_hold_the_lease_of_a_client_that_has_disconnected() {
    assert!(is_last_instance_protected(false).await);
    assert!(!is_last_instance_protected(true).await);
}
