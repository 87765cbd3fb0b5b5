use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use roost_cluster::node::Node;
use roost_core::types::AclId;
use roost_net::testing::PollDeadline;

use super::{HttpServer, TestApi, router};
use crate::http::HttpExtras;
use crate::interface::Commands;

#[tokio::test]
async fn an_overloaded_node_still_serves_monitoring_requests() {
    let api = TestApi::new().await;
    let permits = api.server.0.meters.requests().all_but(0);
    let busy = api.get("/v1/znodes/").await;
    assert_eq!((busy.error(), busy.header("retry-after")), ((429, "busy".to_owned()), Some("1")));

    for uri in ["/healthz", "/readyz", "/metrics", "/v1/cluster", "/v1/digest", "/openapi.json"] {
        assert_eq!(api.get(uri).await.status, 200, "{uri}");
    }

    let posts = ["init", "learners", "addresses", "promote", "remove", "transfer"];
    for post in posts.map(|name| format!("/v1/cluster/{name}")) {
        assert_eq!(api.post(&post, "{}").await.error().0, 429, "{post} changes it");
    }

    drop(permits);
    assert_eq!(api.get("/v1/znodes/").await.status, 200);
}

#[tokio::test]
async fn bodies_over_the_memory_budget_are_rejected_and_released() {
    let api = TestApi::new().await;
    let pool = &api.server.0.bodies;
    // Of the last bytes, one address gets a sixteenth.
    let others = pool.all_but(170);

    for body in ["x".repeat(11), "x".repeat(5)].iter().cycle().take(4) {
        let response = api.send("PUT /v1/znodes/", &[], body.clone()).await;
        if body.len() > 10 {
            assert_eq!(response.error(), (429, "busy".to_owned()));
            assert_eq!(response.header("retry-after"), Some("1"));
        } else {
            assert_eq!(response.status, 200);
        }
        assert_eq!(pool.max() - pool.taken(), 170);
    }
    drop(others);
}

#[tokio::test]
async fn cluster_requests_validate_their_arguments() {
    let api = TestApi::new().await;
    let shown = api.get("/v1/cluster").await.json();
    let id = shown["cluster_id"].as_str().unwrap();
    assert!(id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{id}");
    assert_eq!((&shown["leader"], &shown["members"][0]["role"]), (&json!(1), &json!("voter")));
    let digest = api.get("/v1/digest").await.json();
    assert_eq!((&digest["digest"], &digest["applied"]), (&shown["digest"], &shown["applied"]));

    let member = |node: u64| json!({"node": node, "peer_addr": "a:1", "http_addr": "a:2"});
    let init =
        |members: Value| api.post("/v1/cluster/init", json!({ "members": members }).to_string());
    assert_eq!(init(json!([member(1), member(2)])).await.error(), (409, "refused".to_owned()));
    assert_eq!(init(json!([member(2)])).await.error(), (400, "bad_arguments".to_owned()));
    assert_eq!(
        init(json!([member(1), member(1)])).await.error(),
        (400, "bad_arguments".to_owned())
    );

    let unreachable = api.post("/v1/cluster/learners", member(4).to_string()).await;
    assert_eq!(unreachable.error(), (409, "refused".to_owned()));
    assert!(
        unreachable.json()["message"].as_str().unwrap().contains("a:1"),
        "{}",
        unreachable.json()
    );
    let rejected = (409, "refused".to_owned());
    assert_eq!(api.post("/v1/cluster/promote", r#"{"node":4}"#).await.error(), rejected);
    assert_eq!(api.post("/v1/cluster/transfer", r#"{"node":4}"#).await.error(), rejected);
    // A mistyped ID must not look like success.
    assert_eq!(api.post("/v1/cluster/remove", r#"{"node":4}"#).await.error(), rejected);
    let unknown_node = r#"{"node":4,"http_addr":"a:3"}"#;
    assert_eq!(api.post("/v1/cluster/addresses", unknown_node).await.error(), rejected);

    let moved = api.post("/v1/cluster/addresses", r#"{"node":1,"zk_addr":"a:3"}"#).await;
    assert_eq!(moved.status, 200, "{}", moved.json());
    let member = &api.get("/v1/cluster").await.json()["members"][0];
    assert_eq!((&member["zk_addr"], &member["http_addr"]), (&json!("a:3"), &json!("1:2")));

    for action in ["addresses", "promote", "remove", "transfer"] {
        let invalid = api.post(&format!("/v1/cluster/{action}"), r#"{"node":0}"#).await;
        assert_eq!(invalid.error(), (400, "bad_arguments".to_owned()), "{action}");
    }
}

#[tokio::test]
async fn a_node_reports_not_initialized_until_init() {
    let api = TestApi::with_node(Node::lone().await);
    let lists = ["GET /v1/sd/nginx?upstream=web", "GET /v1/services?consistency=stale"];
    for request_line in [lists[0], lists[1], "GET /v1/znodes/", "POST /v1/znodes/a"] {
        let response = api.send(request_line, &[], "").await;
        assert_eq!(response.error(), (503, "not_initialized".to_owned()), "{request_line}");
    }
    assert_eq!(api.get("/readyz").await.error(), (503, "not_ready".to_owned()));
    assert_eq!(api.get("/v1/cluster").await.json()["cluster_id"], Value::Null);

    // The node cannot know whether a token is valid. It must not claim otherwise, or the client
    // would give up.
    let token = [("authorization", "Bearer roost_0123456789abcdef_x")];
    let read = api.send("GET /v1/znodes/", &token, "").await;
    assert_eq!(read.error(), (503, "not_initialized".to_owned()));
    assert_eq!(api.send("GET /v1/cluster", &token, "").await.status, 200);

    let member = json!({"node": 1, "peer_addr": "1:1", "http_addr": "1:2"});
    let init = api.post("/v1/cluster/init", json!({ "members": [member] }).to_string()).await;
    assert_eq!(init.status, 200);
    assert_eq!(
        api.post("/v1/znodes/a", "").await.status,
        201,
        "the request waits for the election"
    );
    assert_eq!(api.get("/readyz").await.status, 200);
}

#[tokio::test]
async fn requests_are_counted_by_route() {
    let api = TestApi::new().await;
    api.get("/v1/znodes/a/b").await;
    api.get("/v1/znodes/").await;

    let cluster = api.get("/v1/cluster").await.json()["cluster_id"].clone();
    let page = String::from_utf8(api.get("/metrics").await.body).unwrap();
    for line in [
        r#"roost_http_requests_total{route="/v1/znodes/{path}",method="GET",status="4xx"} 1"#,
        r#"roost_http_requests_total{route="/v1/znodes/{path}",method="GET",status="2xx"} 1"#,
        "roost_zxid 0.0",
        &format!("roost_cluster_info{{cluster_id={cluster},role=\"voter\"}} 1.0"),
    ] {
        assert!(page.lines().any(|shown| shown == line), "{line} is not in\n{page}");
    }
}

#[tokio::test]
async fn the_members_and_their_zookeeper_addresses_are_shown_in_the_tree() {
    let api = TestApi::with_node(Node::lone().await);
    let member = json!({"node": 1, "peer_addr": "1:1", "http_addr": "1:2", "zk_addr": "1:3"});
    let init = api.post("/v1/cluster/init", json!({ "members": [member] }).to_string()).await;
    assert_eq!(init.status, 200);

    let data = || api.node.local().get("/zookeeper/config").unwrap().data().cloned();
    let deadline = PollDeadline::start();
    while data().is_none_or(|data| data.is_empty()) {
        deadline.check();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let shown = api.get("/v1/znodes/zookeeper/config").await.json();
    let version = shown["stat"]["mzxid"].as_u64().unwrap();
    let expected = format!("server.1=1:1:2:participant;1:3\nversion={version:x}");
    assert_eq!(shown["data"], expected);
    assert_eq!(api.get("/v1/cluster").await.json()["members"][0]["zk_addr"], "1:3");

    let set = api.send("PUT /v1/znodes/zookeeper/config", &[], "x").await;
    assert_eq!(set.error(), (403, "no_auth".to_owned()));

    // The superuser may write the znode, but the node restores its content.
    let root = [("authorization", "Basic c3VwZXI6dGVzdA==")];
    assert_eq!(api.send("PUT /v1/znodes/zookeeper/config", &root, "x").await.status, 200);
    let deadline = PollDeadline::start();
    while data().is_some_and(|data| &data[..] == b"x") {
        deadline.check();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let again = api.get("/v1/znodes/zookeeper/config").await.json();
    assert!(again["data"].as_str().unwrap().starts_with("server.1=1:1:2:participant;1:3\n"));
}

#[tokio::test]
async fn hard_quotas_reject_writes_and_soft_quotas_are_reported() {
    let api = TestApi::new().await;
    let limits = "count=1,bytes=-1=;byteHardLimit=-1;countHardLimit=2";
    api.post("/v1/znodes/zookeeper/quota/a/zookeeper_limits?parents=true", limits).await;

    for (path, status) in [("/v1/znodes/a", 201), ("/v1/znodes/a/b", 201), ("/v1/znodes/a/c", 403)]
    {
        let response = api.post(path, "").await;
        assert_eq!(response.status, status, "{path}");
        if status == 403 {
            assert_eq!(response.json()["zk_code"], -125);
        }
    }

    let page = String::from_utf8(api.get("/metrics").await.body).unwrap();
    for line in ["roost_quotas 1.0", "roost_quotas_exceeded 1.0"] {
        assert!(page.lines().any(|shown| shown == line), "{line} is not in\n{page}");
    }
}

#[tokio::test]
async fn cors_allows_only_trusted_origins() {
    let api = TestApi::new().await;
    let preflight_headers = |origin: &'static str| {
        [
            ("origin", origin),
            ("access-control-request-method", "PUT"),
            ("access-control-request-headers", "content-type,roost-session"),
        ]
    };

    let trusted = preflight_headers("http://localhost:3000");
    let allowed = api.send("OPTIONS /v1/znodes/a", &trusted, "").await;
    assert_eq!(allowed.status, 204);
    assert_eq!(allowed.header("access-control-allow-origin"), Some("http://localhost:3000"));
    assert_eq!(allowed.header("access-control-allow-headers"), Some("content-type,roost-session"));
    assert!(allowed.header("access-control-allow-methods").unwrap().contains("PUT"));
    let read = api.send("GET /v1/cluster", &trusted[..1], "").await;
    assert_eq!(read.header("access-control-allow-origin"), Some("http://localhost:3000"));

    let untrusted = preflight_headers("https://example.com");
    assert_eq!(api.send("OPTIONS /v1/znodes/a", &untrusted, "").await.status, 403);
    let unread = api.send("GET /v1/cluster", &untrusted[..1], "").await;
    assert_eq!((unread.status, unread.header("access-control-allow-origin")), (200, None));

    let plain = api.send("OPTIONS /v1/znodes/a", &[], "").await;
    assert_eq!(plain.status, 405, "it is not a CORS preflight request");
}

/// A fake AdminServer with a single command.
struct OneCommand;

impl Commands for OneCommand {
    fn command(&self, _: &str, _: &[AclId]) -> Value {
        json!({ "commands": self.commands() })
    }

    fn is_change(&self, _: &str) -> bool {
        false
    }

    fn commands(&self) -> Vec<&'static str> {
        vec!["ruok"]
    }
}

#[tokio::test]
async fn admin_commands_are_links_for_browsers_and_json_for_others() {
    let node = Node::in_memory().await;
    let stop = CancellationToken::new();
    let extras = HttpExtras { commands: Some(Box::new(OneCommand)), ..HttpExtras::default() };
    let server = HttpServer::new(node.clone(), Arc::new(extras), stop.clone());
    let api = TestApi { router: router(server.clone()), node, server, stop };

    let page = api.send("GET /commands", &[("accept", "text/html,*/*;q=0.8")], "").await;
    assert_eq!((page.status, page.header("content-type")), (200, Some("text/html; charset=utf-8")));
    let text = String::from_utf8(page.body).unwrap();
    assert!(text.contains("<a href=\"/commands/ruok\">ruok</a>"), "{text}");
    assert_eq!(api.get("/commands").await.json()["commands"], json!(["ruok"]));
}

#[tokio::test]
async fn the_only_voter_refuses_its_own_restart() {
    let api = TestApi::new().await;
    let response = api.get("/v1/cluster/restart-check").await;

    assert_eq!(response.status, 409);
    assert!(response.json()["message"].as_str().unwrap().contains("0 of 1 voters would remain"));
}

#[tokio::test]
async fn a_large_multi_waits_for_memory_and_is_not_applied_without_room_for_its_response() {
    let api = TestApi::new().await;
    let multi = |count| json!({"ops": vec![json!({"op": "set", "path": "/"}); count]}).to_string();
    let version = || api.node.local().get("/").unwrap().stat().version;

    // Writes are applied in order, so the small multi can only win if the large one waits.
    let reserve = || api.node.sessions().try_reserve_request_memory(64 << 10);
    let others: Vec<_> = std::iter::from_fn(reserve).collect();
    let mut large = Box::pin(api.post("/v1/multi", multi(200)));
    assert!(futures::poll!(&mut large).is_pending());
    assert_eq!(api.post("/v1/multi", multi(1)).await.status, 200);
    assert_eq!(version(), 1);

    drop(others);
    assert_eq!(large.await.status, 200);

    let _unread = api.node.sessions().unread_responses().all_but(0);
    assert_eq!(api.post("/v1/multi", multi(200)).await.status, 429);
    assert_eq!(version(), 201);
}
