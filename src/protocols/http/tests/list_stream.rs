use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use roost_cluster::node::Node;
use roost_core::tree::Tree;
use roost_net::testing::PollDeadline;

use super::{TestApi, TestResponse};
use crate::http::services::list_stream::LIST_INTERVAL;

/// Reads the events of a list stream.
struct ListReader {
    stream: axum::body::BodyDataStream,
    buffer: String,
}

impl ListReader {
    async fn open(api: &TestApi, uri: &str, headers: &[(&str, &str)]) -> ListReader {
        let response = api.send_streaming(&format!("GET {uri}"), headers, "").await;
        assert_eq!(response.headers()["content-type"], "text/event-stream; charset=utf-8");
        ListReader { stream: response.into_body().into_data_stream(), buffer: String::new() }
    }

    /// Returns the raw text of the next event that has data, without the `retry` field.
    async fn next(&mut self) -> String {
        let deadline = PollDeadline::start();
        loop {
            deadline.check();
            if let Some((event, rest)) = self.buffer.split_once("\n\n") {
                let event = event.trim_start_matches("retry: 500\n").to_owned();
                self.buffer = rest.to_owned();
                if event.contains("data: ") {
                    return event;
                }
                continue;
            }

            let chunk = futures::StreamExt::next(&mut self.stream).await;
            let chunk = chunk.expect("the stream continues").unwrap();
            self.buffer.push_str(std::str::from_utf8(&chunk).unwrap());
        }
    }

    async fn list(&mut self) -> Value {
        let event = self.next().await;
        let (data, id) = event.split_once('\n').unwrap();
        let list: Value = serde_json::from_str(data.strip_prefix("data: ").unwrap()).unwrap();
        assert_eq!(id, format!("id: {}", list["zxid"]));
        list
    }
}

fn ids(list: &Value) -> Vec<&str> {
    list["providers"]
        .as_array()
        .unwrap()
        .iter()
        .map(|provider| provider["id"].as_str().unwrap())
        .collect()
}

#[tokio::test]
async fn the_full_list_is_sent_initially_and_after_every_change() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let accept = [("accept", "text/html;q=0.5, text/event-stream")];
    let mut lists = ListReader::open(&api, "/v1/services/web", &accept).await;
    assert_eq!(ids(&lists.list().await), [""; 0], "the stream may start before the service exists");

    let instance = |id: &str| json!({"id": id, "host": "h", "port": 1});
    assert_eq!(api.register(&token, "web", instance("a")).await.status, 201);
    assert_eq!(ids(&lists.list().await), ["a"]);
    assert_eq!(api.register(&token, "other", instance("x")).await.status, 201);
    assert_eq!(api.register(&token, "web", instance("b")).await.status, 201);
    let list = lists.list().await;
    assert_eq!(list, api.get("/v1/services/web").await.json(), "same format as a plain response");

    // A client that reads late gets only the latest list.
    for port in 2..9 {
        let provider = json!({"id": "b", "host": "h", "port": port});
        assert_eq!(api.register(&token, "web", provider).await.status, 200);
    }
    let deregister = "DELETE /v1/services/web/providers/a";
    assert_eq!(api.send(deregister, &[("roost-session", &token)], "").await.status, 200);
    let latest = lists.list().await;
    assert_eq!((ids(&latest), &latest["providers"][0]["port"]), (vec!["b"], &json!(8)));

    tokio::time::pause();
    // Wait for less than the session timeout.
    let more = tokio::time::timeout(Duration::from_secs(3), lists.next()).await;
    assert!(more.is_err(), "no more events are expected: {more:?}");

    // This client was subscribed to another cluster, which had a higher zxid.
    let later = [("last-event-id", "1000000")];
    let mut resumed = ListReader::open(&api, "/v1/services/web?watch=true", &later).await;
    assert_eq!(ids(&resumed.list().await), ["b"]);

    let mut quiet = ListReader::open(&api, "/v1/services/none?watch=true", &[]).await;
    assert_eq!(ids(&quiet.list().await), [""; 0]);
    assert!(quiet.next().await.contains("event: progress"), "a heartbeat");
}

#[tokio::test]
async fn a_stream_of_lists_obeys_the_same_filters_and_rules_as_a_plain_read() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    for (id, group) in [("a", "red"), ("b", "blue")] {
        let provider = json!({"id": id, "host": "h", "port": 1, "group": group});
        assert_eq!(api.register(&token, "web", provider).await.status, 201);
    }

    let mut red = ListReader::open(&api, "/v1/services/web?watch=true&group=red", &[]).await;
    assert_eq!(ids(&red.list().await), ["a"]);

    let mut healthy =
        ListReader::open(&api, "/v1/services/web?watch=true&healthy_only=true", &[]).await;
    assert_eq!(ids(&healthy.list().await), ["a", "b"]);
    super::health::set_health_at(&api, "/services/web/providers/b", false).await;
    assert_eq!(ids(&healthy.list().await), ["a"]);

    // Generated clients accept both types, and get plain JSON.
    let generated = [("accept", "application/json, text/event-stream")];
    let plain = api.send("GET /v1/services/web", &generated, "").await;
    assert_eq!(plain.header("content-type"), Some("application/json"));

    let error_of = |response: TestResponse| response.error();
    let since = api.get("/v1/services/web?watch=true&since=1").await;
    assert_eq!(error_of(since), (400, "bad_arguments".to_owned()));
    let layout = api.get("/v1/services/web?watch=true&layout=none").await;
    assert_eq!(error_of(layout), (400, "bad_arguments".to_owned()));

    // Revoking read access rejects new streams, and ends open ones.
    let rules = r#"{"acl":[{"perms":"cdwa","scheme":"world","id":"anyone"}]}"#;
    let acl = "PUT /v1/acl/services/web/providers";
    assert_eq!(api.send(acl, &[], rules).await.status, 200);
    let denied = api.get("/v1/services/web?watch=true").await;
    assert_eq!(error_of(denied), (403, "no_auth".to_owned()));
    let end = red.next().await;
    assert!(end.starts_with("event: error\n") && end.contains("no_auth"), "{end}");
}

#[tokio::test]
async fn an_invalid_service_name_is_rejected_immediately() {
    let api = TestApi::new().await;
    for (namespace, name) in [("", "a\0b"), ("", ""), ("", ".."), ("a/b", "web")] {
        let services = json!([{"name": "web"}, {"name": name, "namespace": namespace}]);
        let body = json!({ "services": services }).to_string();
        let response = api.send_streaming("POST /v1/watch", &[], body).await;
        assert_eq!(response.status(), 400, "{namespace:?} {name:?}");
        assert_eq!(TestResponse::read(response).await.error().1, "bad_arguments");
    }

    let lists = api.send_streaming("GET /v1/services/a%00b?watch=true", &[], "").await;
    assert_eq!(lists.status(), 400);
}

#[tokio::test(start_paused = true)]
async fn a_burst_is_coalesced_and_a_drain_waits_for_its_list() {
    let tree = Tree::new().with_all_features();
    let api =
        TestApi::with_node(Node::with_commit_time(tree, None, Arc::new(Duration::default)).await);
    let (_, token) = api.open_session().await;
    let register = async |id: &str, port: u16| {
        let response =
            api.register(&token, "web", json!({"id": id, "host": "h", "port": port})).await;
        assert_eq!(response.status, 201);
    };
    let mut lists = ListReader::open(&api, "/v1/services/web?watch=true", &[]).await;
    lists.list().await;

    // The first change goes out at once.
    let started = Instant::now();
    register("a", 1).await;
    assert_eq!(ids(&lists.list().await), ["a"]);
    assert!(started.elapsed() < LIST_INTERVAL);

    register("b", 2).await;
    let drain = "/v1/services/web/providers/a/drain";
    api.post(drain, r#"{"deadline_ms":600000,"wait":"none"}"#).await;
    let list = lists.list().await;
    assert!(started.elapsed() >= LIST_INTERVAL);
    assert_eq!((ids(&list), &list["providers"][0]["status"]), (vec!["a", "b"], &json!("draining")));

    // The server polls a stream again once it has sent the list.
    assert_eq!(api.get(drain).await.json()["lagging"], 1);
    assert!(futures::poll!(Box::pin(lists.next())).is_pending());
    assert_eq!(api.get(drain).await.json()["lagging"], 0);
}
