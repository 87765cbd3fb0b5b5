//! Tests of calls that reach a node before it has its cluster's state.

use futures::FutureExt;
use serde_json::{Value, json};

use roost_cluster::node::Consistency;
use roost_core::types::Zxid;

use super::{CLIENT, post, post_ok, router_for};
use crate::etcd::messages::{LeaseRequest, LeaseResponse};
use crate::http_server::testing::joining::Join;
use crate::http_server::testing::permissions::require_logins;
use crate::http_server::testing::{Call, TestResponse, send};

/// Begins a call at an empty node, and finishes it once that node has joined a secured cluster.
async fn call_during_join(path: &str, has_token: bool) -> TestResponse {
    call_with_body_during_join(path, json!({}), has_token).await
}

async fn call_with_body_during_join(path: &str, body: Value, has_token: bool) -> TestResponse {
    let join = Join::prepare().await;
    let users = require_logins(&join.leader).await;
    let headers = Vec::from_iter(has_token.then_some(("authorization", users[1].token.as_str())));

    let router = router_for(&join.joining);
    let body = join.body_after_join(body.to_string());
    let request_line = format!("POST /v3/{path}");
    TestResponse::read(send(&router, CLIENT, &request_line, &headers, body).await).await
}

#[tokio::test]
async fn an_isolated_joining_node_only_reports_its_status() {
    let join = Join::prepare().await;
    join.stall().await;
    join.joining.cluster().wait_until_isolated().await;
    let router = router_for(&join.joining);

    for path in ["maintenance/status", "maintenance/alarm", "cluster/member/list"] {
        post_ok(&router, path, json!({})).await;
    }

    // The client would continue without a token if it heard that authentication is not enabled.
    let login = json!({"name": "ann", "password": "secret"});
    assert_eq!(post(&router, "auth/authenticate", login).await.0, 503);
    assert_eq!(post(&router, "lease/leases", json!({})).await.0, 503);
}

#[tokio::test]
async fn a_lease_stream_from_before_the_join_needs_a_login() {
    let anonymous = call_during_join("lease/keepalive", false).await.json();
    assert_eq!(anonymous["error"]["message"], "etcdserver: user name is empty");

    let authenticated = call_during_join("lease/keepalive", true).await.json();
    assert!(authenticated["result"].is_object(), "{authenticated}");
}

#[tokio::test]
async fn a_renewal_waits_for_an_empty_node_to_join_and_is_then_authenticated() {
    for is_secured in [false, true] {
        let join = Join::prepare().await;
        post_ok(&router_for(&join.leader), "lease/grant", json!({"TTL": 600, "ID": 5})).await;
        if is_secured {
            require_logins(&join.leader).await;
        }

        let router = router_for(&join.joining);
        let mut renewal = Box::pin(post(&router, "lease/keepalive", json!({"ID": 5})));
        assert!((&mut renewal).now_or_never().is_none(), "the renewal waits for a cluster");
        join.complete().await;

        let (_, response) = renewal.await;
        if is_secured {
            assert_eq!(response["error"]["message"], "etcdserver: user name is empty");
        } else {
            assert_eq!(response["result"]["TTL"], "600", "{response}");
        }
    }
}

#[tokio::test]
async fn a_lease_stream_that_an_open_cluster_has_admitted_outlasts_required_logins() {
    let join = Join::prepare().await;
    post_ok(&router_for(&join.leader), "lease/grant", json!({"TTL": 600, "ID": 5})).await;
    let router = router_for(&join.joining);
    let mut call = Call::new(&router, CLIENT, "/etcdserverpb.Lease/LeaseKeepAlive").await;
    let mut renew = async || {
        call.send(&LeaseRequest { ID: 5 });
        call.next::<LeaseResponse>().await.map(|response| response.TTL)
    };

    join.complete().await;
    assert_eq!(renew().await, Some(600));

    require_logins(&join.leader).await;
    join.joining.read(Consistency::Linearizable, Zxid(0)).await.unwrap();
    assert_eq!(renew().await, Some(600));
}

#[tokio::test]
async fn a_watch_stream_from_before_the_join_reveals_no_revision() {
    let response =
        call_with_body_during_join("watch", json!({"progress_request": {}}), false).await;
    assert_eq!(response.json()["error"]["message"], "etcdserver: server stopped");
}

#[tokio::test]
async fn a_call_from_before_the_join_needs_a_login() {
    for path in [
        "lease/timetolive",
        "lease/leases",
        "cluster/member/list",
        "maintenance/status",
        "maintenance/defragment",
    ] {
        let anonymous = call_during_join(path, false).await;
        assert_eq!(anonymous.json()["message"], "etcdserver: user name is empty", "{path}");

        let authenticated = call_during_join(path, true).await;
        assert_eq!(authenticated.status, 200, "{path}: {}", authenticated.text());
    }
}

#[tokio::test]
async fn a_linearizable_member_list_waits_for_the_join() {
    let join = Join::prepare().await;
    let users = require_logins(&join.leader).await;
    join.stall().await;

    let router = router_for(&join.joining);
    let headers = [("authorization", users[1].token.as_str())];
    let body = json!({"linearizable": true}).to_string();
    let mut call = Box::pin(send(&router, CLIENT, "POST /v3/cluster/member/list", &headers, body));
    assert!(futures::poll!(&mut call).is_pending());

    join.resume();
    let response = TestResponse::read(call.await).await;
    assert_eq!(response.status, 200, "{}", response.text());
    assert_eq!(response.json()["members"].as_array().unwrap().len(), 2);
}
