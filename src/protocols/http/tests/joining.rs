//! Tests of requests that reach a node while it joins a secured cluster.

use std::time::Duration;

use futures::FutureExt;
use serde_json::{Value, json};

use roost_core::limits::{APPEND_BYTES_MAX, DATA_BYTES_MAX};
use roost_core::types::Code;

use super::TestApi;
use crate::http_server::testing::TestResponse;
use crate::http_server::testing::joining::Join;
use crate::http_server::testing::permissions::require_logins;
use crate::services::Caller;

const SUPERUSER: (&str, &str) = ("authorization", "Basic c3VwZXI6dGVzdA==");
const ANN: (&str, &str) = ("authorization", "Basic YW5uOnNlY3JldA==");
const KEY: (&str, &str) = ("idempotency-key", "first");

/// A cluster that requires logins, and a node that has begun to join it, but has no state yet.
struct StalledJoin {
    leader: TestApi,
    joining: TestApi,
    nodes: Join,
}

impl StalledJoin {
    /// The cluster has already stored its response to [`set_policy`].
    async fn start() -> StalledJoin {
        let nodes = Join::prepare().await;
        let leader = TestApi::with_node(nodes.leader.clone());
        let joining = TestApi::with_node(nodes.joining.clone());

        let grant = json!({"may": "administer", "pattern": "/**", "to": ["user:ann"]});
        for (request, body) in [
            ("PUT /v1/access/users/ann", json!({})),
            ("PUT /v1/access/grants/admin", grant),
            ("PUT /v1/access/logins", json!({"required": true})),
        ] {
            let response = leader.send(request, &[SUPERUSER], body.to_string()).await;
            assert!(response.status < 300, "{request}: {}", response.text());
        }
        assert_eq!(set_policy(&leader, &[SUPERUSER, KEY]).await.status, 200);

        nodes.stall().await;
        StalledJoin { leader, joining, nodes }
    }

    /// Starts `request`, and then lets the joining node catch up.
    async fn finish_during<T>(&self, request: impl Future<Output = T>) -> T {
        let mut request = Box::pin(request);
        assert!((&mut request).now_or_never().is_none(), "the request waits for the state");

        self.nodes.resume();
        request.await
    }
}

async fn set_policy(api: &TestApi, headers: &[(&str, &str)]) -> TestResponse {
    let policy = json!({"service": "web", "weight": 5, "reason": "a test"});
    api.send("PUT /v1/policies/overrides/web", headers, policy.to_string()).await
}

#[tokio::test]
async fn a_retry_at_a_joining_node_gets_the_stored_response() {
    let join = StalledJoin::start().await;
    let original = set_policy(&join.leader, &[SUPERUSER, KEY]).await;

    let copy = join.finish_during(set_policy(&join.joining, &[SUPERUSER, KEY])).await;
    assert_eq!((copy.status, copy.json()), (200, original.json()));
}

#[tokio::test]
async fn a_joining_node_gives_no_stored_response_to_an_anonymous_client() {
    let join = StalledJoin::start().await;

    let copy = join.finish_during(set_policy(&join.joining, &[KEY])).await;
    assert_eq!(copy.error(), (401, "auth_failed".to_owned()));
}

#[tokio::test]
async fn an_anonymous_client_cannot_write_through_a_joining_node() {
    for (uri, body) in [
        ("/v1/access/blocks", json!({"client": "192.0.2.7"})),
        ("/v1/cluster/remove", json!({"node": 2})),
        ("/v1/cluster/transfer", json!({"node": 1})),
        ("/v1/sessions", json!({"timeout_ms": 5000})),
    ] {
        let join = StalledJoin::start().await;
        let response = join.finish_during(join.joining.post(uri, body.to_string())).await;
        assert_eq!(response.error(), (401, "auth_failed".to_owned()), "{uri}");
    }
}

#[tokio::test]
async fn a_write_cannot_begin_at_an_empty_node_and_end_in_a_cluster() {
    let join = Join::prepare().await;
    require_logins(&join.leader).await;
    let empty = TestApi::with_node(join.joining.clone());

    let body = join.body_after_join(json!({"required": false}).to_string());
    let response = empty.send("PUT /v1/access/logins", &[], body).await;

    assert!(join.joining.cluster_id().is_some(), "the node reads the body before it responds");
    assert!(join.leader.local().access().are_logins_required());
    assert_eq!(response.error(), (503, "not_initialized".to_owned()));
}

/// Sends a request to an empty node, which then joins the cluster.
async fn post_before_join(join: &Join, uri: &str, body: Value) -> TestResponse {
    let empty = TestApi::with_node(join.joining.clone());
    let mut request = Box::pin(empty.post(uri, body.to_string()));
    assert!((&mut request).now_or_never().is_none(), "{uri} waits for a cluster");

    join.complete().await;
    request.await
}

fn waiting_requests() -> [(&'static str, Value); 3] {
    [
        ("/v1/access/blocks", json!({"client": "192.0.2.7"})),
        ("/v1/prune", json!({})),
        ("/v1/sites/invitations", json!({"site": "west", "as": "east"})),
    ]
}

#[tokio::test]
async fn a_request_that_waits_at_an_empty_node_succeeds_in_an_open_cluster() {
    for (uri, body) in waiting_requests() {
        let response = post_before_join(&Join::prepare().await, uri, body).await;
        assert_eq!(response.status, 200, "{uri}: {}", response.text());
    }
}

#[tokio::test]
async fn a_request_that_waits_at_an_empty_node_needs_a_login_in_a_secured_cluster() {
    let link = ("/v1/sites/links", json!({"token": "unread"}));
    for (uri, body) in waiting_requests().into_iter().chain([link]) {
        let join = Join::prepare().await;
        require_logins(&join.leader).await;

        let response = post_before_join(&join, uri, body).await;
        assert_eq!(response.error(), (401, "auth_failed".to_owned()), "{uri}");
    }
}

#[tokio::test]
async fn a_request_that_waits_at_an_empty_node_can_log_in_with_a_password() {
    let join = Join::prepare().await;
    let leader = TestApi::with_node(join.leader.clone());
    let user = json!({"password": "a long password"}).to_string();
    assert!(leader.send("PUT /v1/access/users/ann", &[], user).await.status < 300);

    // The log takes more than one message, so the node has only a part of the state for a while.
    for index in 0..=APPEND_BYTES_MAX / DATA_BYTES_MAX {
        let uri = format!("/v1/znodes/large-{index}");
        assert_eq!(leader.post(&uri, "x".repeat(DATA_BYTES_MAX)).await.status, 201);
    }
    join.set_delay(Duration::from_millis(50));

    let empty = TestApi::with_node(join.joining.clone());
    let login = [("authorization", "Basic YW5uOmEgbG9uZyBwYXNzd29yZA==")];
    let request = empty.send("POST /v1/prune", &login, "{}");
    let (response, ()) = tokio::join!(biased; request, join.complete());
    assert_eq!(response.status, 200, "{}", response.text());
}

#[tokio::test(start_paused = true)]
async fn a_request_does_not_wait_forever_at_an_empty_node() {
    let join = Join::prepare().await;
    let response = TestApi::with_node(join.joining.clone()).post("/v1/prune", "{}").await;
    assert_eq!(response.error(), (503, "not_initialized".to_owned()));
}

#[tokio::test]
async fn an_anonymous_client_cannot_read_through_a_joining_node() {
    for request in ["GET /v1/access", "HEAD /v1/access"] {
        let join = StalledJoin::start().await;
        let response = join.finish_during(join.joining.send(request, &[], "")).await;
        assert_eq!(response.status, 401, "{request}");
    }
}

#[tokio::test]
async fn a_joining_node_admits_no_anonymous_client_of_another_protocol() {
    let join = StalledJoin::start().await;
    let node = &join.joining.node;

    let lenient = Caller::authenticate(node, None, None);
    let strict = Caller::authenticate_strictly(node, None, None);
    let callers = join.finish_during(futures::future::join(lenient, strict)).await;
    for caller in [callers.0, callers.1] {
        assert!(caller.unwrap_err().has_code(Code::AuthFailed));
    }
}

#[tokio::test]
async fn a_joining_node_reports_its_status_at_once() {
    let join = StalledJoin::start().await;

    let caller = Caller::authenticate_for_status(&join.joining.node, None, None).now_or_never();
    assert!(caller.expect("it does not wait").is_ok());
    assert_eq!(join.joining.get("/v1/cluster").await.status, 200);
}

#[tokio::test]
async fn a_joining_node_sends_a_client_with_a_password_away_at_once() {
    let join = StalledJoin::start().await;

    let response = set_policy(&join.joining, &[ANN, KEY]).now_or_never().expect("it does not wait");
    assert_eq!(response.error(), (503, "no_leader".to_owned()));
}

#[tokio::test]
async fn a_joining_node_that_is_isolated_sends_a_client_away_at_once() {
    let join = StalledJoin::start().await;
    join.joining.node.cluster().wait_until_isolated().await;

    let response = set_policy(&join.joining, &[KEY]).now_or_never().expect("it does not wait");
    assert_eq!(response.error(), (503, "no_leader".to_owned()));
}
