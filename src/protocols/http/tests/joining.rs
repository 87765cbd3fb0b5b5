//! Tests of writes with an idempotency key that reach a node while it joins a secured cluster.

use std::time::Duration;

use futures::FutureExt;
use serde_json::json;

use roost_cluster::node::Node;
use roost_cluster::peer::MemoryLinks;
use roost_core::types::{Member, NodeId};
use roost_net::testing::PollDeadline;

use super::TestApi;
use crate::http_server::testing::TestResponse;

const SUPERUSER: (&str, &str) = ("authorization", "Basic c3VwZXI6dGVzdA==");
const ANN: (&str, &str) = ("authorization", "Basic YW5uOnNlY3JldA==");
const KEY: (&str, &str) = ("idempotency-key", "first");

/// A cluster that requires logins, and a node that has begun to join it, but has no state yet.
struct StalledJoin {
    leader: TestApi,
    joining: TestApi,
    links: MemoryLinks,
}

impl StalledJoin {
    /// The cluster has already stored its response to [`set_policy`].
    async fn start() -> StalledJoin {
        let links = MemoryLinks::default();
        let leader = TestApi::with_node(Node::lone_at(&links, 1).await);
        let joining = TestApi::with_node(Node::lone_at(&links, 2).await);
        leader.node.cluster().init(vec![member(1)]).await.unwrap();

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

        let node = leader.node.clone();
        tokio::spawn(async move { node.cluster().add_learner(member(2)).await });
        let deadline = PollDeadline::start();
        while joining.node.cluster_id().is_none() {
            deadline.check();
            tokio::task::yield_now().await;
        }

        let join = StalledJoin { leader, joining, links };
        join.set_delay(Duration::from_secs(3_600));
        join
    }

    fn set_delay(&self, delay: Duration) {
        self.links.set_delay("1:1", "2:1", delay);
        self.links.set_delay("2:1", "1:1", delay);
    }

    /// Sends a copy of the stored request to the joining node, and then lets that node catch up.
    async fn send_copy(&self, headers: &[(&str, &str)]) -> TestResponse {
        let mut request = set_policy(&self.joining, headers).boxed_local();
        assert!((&mut request).now_or_never().is_none(), "the request waits for the state");

        self.set_delay(Duration::ZERO);
        request.await
    }
}

fn member(node: NodeId) -> Member {
    Member { node, peer_addr: format!("{node}:1"), http_addr: format!("{node}:2"), zk_addr: None }
}

async fn set_policy(api: &TestApi, headers: &[(&str, &str)]) -> TestResponse {
    let policy = json!({"service": "web", "weight": 5, "reason": "a test"});
    api.send("PUT /v1/policies/overrides/web", headers, policy.to_string()).await
}

#[tokio::test]
async fn a_retry_at_a_joining_node_gets_the_stored_response() {
    let join = StalledJoin::start().await;
    let original = set_policy(&join.leader, &[SUPERUSER, KEY]).await;

    let copy = join.send_copy(&[SUPERUSER, KEY]).await;
    assert_eq!((copy.status, copy.json()), (200, original.json()));
}

#[tokio::test]
async fn a_joining_node_gives_no_stored_response_to_an_anonymous_client() {
    let join = StalledJoin::start().await;

    let copy = join.send_copy(&[KEY]).await;
    assert_eq!(copy.error(), (401, "auth_failed".to_owned()));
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
