//! Tests subscriptions on a node that loses its quorum.

use std::time::Duration;

use axum::body::BodyDataStream;
use futures::StreamExt;
use serde_json::Value;
use tokio::time::timeout;

use roost_cluster::node::Node;
use roost_cluster::peer::MemoryLinks;
use roost_core::types::{ClusterMode, Member};

use super::{TestApi, TestResponse, next_event};

const DEADLINE: Duration = Duration::from_secs(60);
const POLL: &str = "/v1/poll?watch=children:/";
const SERVICES: &str = r#"{"services":[{"name":"web"}]}"#;
/// Every kind of stream. Each URL ends where another parameter can follow.
const STREAMS: [&str; 8] = [
    "GET /v1/watch?watch=children:/&",
    "POST /v1/watch?",
    "GET /v1/services/web?watch=true&",
    "GET /v1/services/web/subscribe?",
    "GET /v1/ns/red/services/web/subscribe?",
    "GET /v1/version/watch?",
    "GET /v1/znodes/?watch=true&",
    "GET /v1/children/?watch=true&",
];

/// Two voters, so that neither has a quorum without the other. The API is that of a follower.
struct Pair {
    api: TestApi,
    leader: TestApi,
    links: MemoryLinks,
}

impl Pair {
    async fn start(mode: ClusterMode) -> Pair {
        let links = MemoryLinks::default();
        let mut nodes = [Node::lone_at(&links, 1).await, Node::lone_at(&links, 2).await];
        let members = [1, 2].map(|node| Member {
            node,
            peer_addr: format!("{node}:1"),
            http_addr: format!("{node}:2"),
            zk_addr: None,
        });
        nodes[0].cluster().init_with_mode(members.to_vec(), mode).await.unwrap();

        nodes.sort_by_key(Node::is_leading);
        let [api, leader] = nodes.map(TestApi::with_node);
        assert_eq!(api.post("/v1/znodes/first", "").await.status, 201);
        Pair { api, leader, links }
    }

    /// Cuts or restores the link. The clock is paused during the partition, when nothing is
    /// written, so that a slow machine cannot reorder the events that follow from it.
    fn set_connected(&self, is_connected: bool) {
        if is_connected {
            tokio::time::resume();
        } else {
            tokio::time::pause();
        }
        self.links.set_link("1:1", "2:1", is_connected);
        self.links.set_link("2:1", "1:1", is_connected);
    }

    async fn request(&self, stream: &str, query: &str) -> axum::response::Response {
        let body = if stream.starts_with("POST") { SERVICES } else { "" };
        self.api.send_streaming(&format!("{stream}{query}"), &[], body).await
    }

    /// Opens every kind of stream, and checks whether its header marks it as stale.
    async fn open_all(&self, query: &str, is_stale: bool) -> Vec<Events> {
        let mut all = Vec::new();
        for stream in STREAMS {
            let response = self.request(stream, query).await;
            assert_eq!(response.status(), 200, "{stream}{query}");
            assert_eq!(response.headers().contains_key("roost-stale"), is_stale, "{stream}{query}");
            let body = response.into_body().into_data_stream();
            all.push(Events { body, buffer: String::new() });
        }
        all
    }

    async fn assert_unavailable(&self, query: &str) {
        for stream in STREAMS.into_iter().chain([format!("GET {POLL}&").as_str()]) {
            assert_eq!(self.request(stream, query).await.status(), 503, "{stream}{query}");
        }
    }

    /// Checks that no subscription continues from a zxid that the node has not reached.
    async fn assert_rejects_later_positions(&self, query: &str) {
        let later = (self.api.node.local().zxid().0 + 2).to_string();
        let poll = self.api.get(&format!("{POLL}&since={later}&{query}")).await;
        assert_eq!(poll.error(), (503, "no_leader".to_owned()), "{query}");

        for stream in STREAMS {
            let body = if stream.starts_with("POST") { SERVICES } else { "" };
            let request = format!("{stream}{query}");
            let headers = [("last-event-id", later.as_str())];
            let response = self.api.send_streaming(&request, &headers, body).await;

            // Released clients give up on these streams after a 503.
            let watches_znodes =
                ["children", "znodes", "subscribe"].iter().any(|word| stream.contains(word));
            if watches_znodes && query.is_empty() {
                let events = TestResponse::read(response).await;
                assert_eq!(events.text().matches("event: ").count(), 1, "{request}");
                assert!(events.text().contains("event: stale") && !events.text().contains("id: "));

                let accepts_since = !stream.contains("watch=true");
                if accepts_since {
                    assert_eq!(self.request(stream, &format!("since={later}")).await.status(), 503);
                }
            } else {
                assert_eq!(response.status(), 503, "{request}");
            }
        }
    }

    async fn stop(self) {
        self.api.node.stop().await;
        self.leader.node.stop().await;
    }
}

struct Events {
    body: BodyDataStream,
    buffer: String,
}

impl Events {
    /// Skips to the next event called `name`, and returns its data.
    async fn skip_to(&mut self, name: &str) -> Value {
        let skipping = async {
            loop {
                let (kind, _, data) = next_event(&mut self.body, &mut self.buffer).await;
                if kind == name {
                    return data;
                }
            }
        };
        timeout(DEADLINE, skipping).await.unwrap_or_else(|_| panic!("no {name} event"))
    }

    async fn assert_ends_as_stale(&mut self) {
        assert!(self.skip_to("stale").await["age_ms"].is_u64());
        assert!(self.body.next().await.is_none(), "the stream ends");
    }
}

#[tokio::test]
async fn without_a_quorum_strict_mode_serves_only_subscribers_that_ask_for_stale() {
    let pair = Pair::start(ClusterMode::Strict).await;
    let ending = pair.open_all("", false).await;
    let mut staying = pair.open_all("consistency=stale", false).await;
    let since = pair.api.get(POLL).await.json()["zxid"].clone();
    let waiting = format!("{POLL}&since={since}&wait_ms=60000");

    let (poll, ()) = tokio::join!(pair.api.get(&waiting), async { pair.set_connected(false) });
    assert_eq!(poll.error(), (503, "no_leader".to_owned()));
    for mut events in ending {
        events.assert_ends_as_stale().await;
    }

    for query in ["", "consistency=linearizable", "consistency=sequential"] {
        pair.assert_unavailable(query).await;
    }
    pair.assert_rejects_later_positions("consistency=stale").await;
    let poll = pair.api.get(&format!("{POLL}&consistency=stale")).await.json();
    assert_eq!(poll["stale"], true);

    // These streams even outlast the node's isolation, which ends all others.
    staying.extend(pair.open_all("consistency=stale", true).await);
    timeout(DEADLINE, pair.api.node.cluster().wait_until_isolated()).await.unwrap();
    for events in &mut staying {
        events.skip_to("stale").await;
    }
    pair.set_connected(true);
    for events in &mut staying {
        events.skip_to("current").await;
    }

    pair.open_all("", false).await;
    pair.stop().await;
}

#[tokio::test]
async fn without_a_quorum_protective_mode_marks_subscriptions_as_stale() {
    let pair = Pair::start(ClusterMode::Protective).await;
    let marked = pair.open_all("", false).await;
    let ending = pair.open_all("consistency=linearizable", false).await;
    assert_eq!(pair.api.get(POLL).await.json().get("stale"), None);

    pair.set_connected(false);
    for mut events in ending {
        events.assert_ends_as_stale().await;
    }
    for mut events in marked {
        events.skip_to("stale").await;
    }

    // The mark precedes the snapshot.
    for mut events in pair.open_all("", true).await {
        let (kind, id, data) = next_event(&mut events.body, &mut events.buffer).await;
        assert_eq!((kind.as_str(), id), ("stale", None));
        assert!(data["age_ms"].is_u64(), "{data}");
        assert!(events.body.next().await.is_some(), "the snapshot follows");
    }
    let poll = pair.api.get(POLL).await;
    assert!(poll.header("roost-stale").is_some() && poll.header("roost-age-ms").is_some());
    let poll = poll.json();
    assert_eq!(poll["stale"], true);
    assert!(poll["age_ms"].is_u64() && poll["snapshot"].is_object(), "{poll}");

    // A client that arrives from another node does not have to wait out its poll to be told. The
    // clock is paused, so this does not depend on the machine's speed.
    timeout(DEADLINE, pair.api.node.cluster().wait_until_isolated()).await.unwrap();
    let waiting = format!("{POLL}&since={}&wait_ms=60000", poll["zxid"]);
    let told = timeout(Duration::from_secs(3), pair.api.get(&waiting)).await.unwrap();
    assert_eq!(told.json()["stale"], true, "{}", told.text());
    assert_eq!(pair.api.get("/v1/mode?consistency=stale").await.json()["mode"], "protective");

    pair.assert_unavailable("consistency=linearizable").await;
    pair.assert_rejects_later_positions("").await;
    pair.set_connected(true);
    pair.stop().await;
}

#[tokio::test]
async fn the_first_snapshot_on_a_follower_has_every_acknowledged_write() {
    let pair = Pair::start(ClusterMode::Protective).await;

    // The follower hears of each commit only after the leader has acknowledged it.
    let [from, to] = [&pair.leader, &pair.api].map(|api| format!("{}:1", api.node.id()));
    pair.links.set_delay(&from, &to, Duration::from_millis(20));

    for (index, stream) in STREAMS.into_iter().enumerate() {
        let created = pair.leader.post(&format!("/v1/znodes/{index}"), "").await;
        let response = pair.request(stream, "").await;
        let started_at: u64 = response.headers()["roost-zxid"].to_str().unwrap().parse().unwrap();
        assert!(started_at >= created.json()["zxid"].as_u64().unwrap(), "{stream}");
    }

    pair.leader.post("/v1/znodes/last", "").await;
    assert!(pair.api.get(POLL).await.text().contains("/last"));
    pair.stop().await;
}

#[tokio::test]
async fn a_delta_from_a_zxid_that_the_node_has_not_reached_is_never_a_304() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    api.register(&token, "web", serde_json::json!({"host": "h", "port": 1})).await;
    let first = api.get("/v1/services/web?since=0").await;
    let etag = [("if-none-match", first.header("etag").unwrap())];

    assert_eq!(api.send("GET /v1/services/web?since=0", &etag, "").await.status, 304);
    let later = api.send("GET /v1/services/web?since=999&consistency=stale", &etag, "").await;
    assert_eq!((later.status, &later.json()["full"]), (200, &Value::Bool(true)));
}
