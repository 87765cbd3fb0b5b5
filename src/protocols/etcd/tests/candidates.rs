//! Tests the Election service, in which the server runs the election recipe.

use axum::Router;
use bytes::Bytes;
use serde_json::{Value, json};

use roost_cluster::node::Node;

use super::super::messages::{LeaderRequest, LeaderResponse};
use super::{CLIENT, base64, post_ok, router_for};
use crate::http_server::testing::{Call, TestResponse, send};

/// Campaigns with `lease` and wins. Returns the leader key.
async fn campaign(router: &Router, lease: i64, value: &str) -> Value {
    let campaign = json!({"name": base64("job"), "lease": lease, "value": base64(value)});
    post_ok(router, "election/campaign", campaign).await["leader"].clone()
}

async fn proclaim(router: &Router, leader: &Value, value: &str) {
    post_ok(router, "election/proclaim", json!({"leader": leader, "value": base64(value)})).await;
}

async fn leader(router: &Router) -> Value {
    post_ok(router, "election/leader", json!({"name": base64("job")})).await["kv"].clone()
}

/// Starts a node, grants leases with the given `ids`, and returns its router.
async fn with_leases(ids: &[i64]) -> Router {
    let router = router_for(&Node::in_memory().await);
    for id in ids {
        post_ok(&router, "lease/grant", json!({"TTL": 60, "ID": id})).await;
    }
    router
}

#[tokio::test]
async fn a_repeated_campaign_updates_the_key_only_if_the_value_changes() {
    let router = with_leases(&[5]).await;
    let mut versions = Vec::new();
    for value in ["a", "a", "b"] {
        let won = campaign(&router, 5, value).await;
        let leader = leader(&router).await;
        assert_eq!(leader["create_revision"], won["rev"]);
        versions.push(leader["version"].clone());
    }

    assert_eq!(versions, ["1", "1", "2"]);
}

#[tokio::test]
async fn a_proclaim_without_a_lease_keeps_the_leaders_lease() {
    let router = with_leases(&[5]).await;
    let mut leader_key = campaign(&router, 5, "a").await;
    leader_key.as_object_mut().unwrap().remove("lease");

    proclaim(&router, &leader_key, "b").await;
    let leader = leader(&router).await;
    assert_eq!((&leader["value"], &leader["lease"]), (&json!(base64("b")), &json!("5")));
}

/// Returns the next value that `observer` receives.
async fn next_value(observer: &mut Call) -> Bytes {
    let response: LeaderResponse = observer.next().await.unwrap();
    response.kv.unwrap().value
}

#[tokio::test]
async fn an_observer_receives_every_value() {
    let router = with_leases(&[5, 6]).await;
    let mut observer = Call::new(&router, CLIENT, "/v3electionpb.Election/Observe").await;
    observer.send(&LeaderRequest { name: Bytes::from("job") });

    let mut received = Vec::new();
    for (lease, first, more) in [(5, "a", ["b", "c"]), (6, "d", ["e", "f"])] {
        let leader_key = campaign(&router, lease, first).await;
        received.push(next_value(&mut observer).await);
        for value in more {
            proclaim(&router, &leader_key, value).await;
        }
        for _ in more {
            received.push(next_value(&mut observer).await);
        }
        post_ok(&router, "election/resign", json!({"leader": leader_key})).await;
    }

    assert_eq!(received, ["a", "b", "c", "d", "e", "f"]);
}

#[tokio::test]
async fn a_call_ends_at_its_deadline_even_if_the_client_cannot_cancel_it() {
    let router = with_leases(&[5, 6]).await;
    campaign(&router, 5, "a").await;

    let rival = json!({"name": base64("job"), "lease": 6}).to_string();
    let deadline = [("grpc-timeout", "50m")];
    let response = send(&router, CLIENT, "POST /v3/election/campaign", &deadline, rival).await;
    assert_eq!(TestResponse::read(response).await.json()["message"], "context deadline exceeded");
}
