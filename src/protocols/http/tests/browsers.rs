//! What a browser's `EventSource` needs from the API. `scripts/clients.sh browser` tests the same
//! in Chromium and Firefox.

use std::time::Duration;

use roost_cluster::node::Node;
use roost_cluster::node::testing::FEATURE_LEVEL_LIMIT;
use roost_core::types::{Feature, FeatureLevel, Member};
use roost_net::testing::PollDeadline;

use super::TestApi;
use super::event_ids::RawEvents;

const WATCH: &str = "GET /v1/children/?watch=true";
const EVENT_SOURCE: [(&str, &str); 4] = [
    ("accept", "text/event-stream"),
    ("cache-control", "no-cache"),
    ("pragma", "no-cache"),
    ("user-agent", "Mozilla/5.0"),
];

/// Creates a znode, and returns its zxid as an event ID.
async fn create(api: &TestApi, name: &str) -> String {
    api.post(&format!("/v1/znodes/{name}"), "").await.json()["zxid"].to_string()
}

#[tokio::test]
async fn a_browser_resumes_with_a_bookmark_while_its_page_sees_zxids() {
    let api = TestApi::new().await;
    let before = create(&api, "a").await;
    let mut first = RawEvents::open(&api, WATCH, &EVENT_SOURCE, "").await;
    assert_eq!(first.expect("snapshot").await, before);
    let bookmark = first.expect("bookmark").await;
    assert!(bookmark.starts_with(&format!("{before}.")), "{bookmark}");

    let after = create(&api, "b").await;
    let headers = [&EVENT_SOURCE[..], &[("last-event-id", bookmark.as_str())]].concat();
    let mut resumed = RawEvents::open(&api, WATCH, &headers, "").await;
    assert_eq!(resumed.expect("current").await, before);
    assert_eq!(resumed.expect("bookmark").await, bookmark);
    assert_eq!(resumed.expect("change").await, after);
}

#[tokio::test]
async fn a_position_in_the_url_counts_like_one_in_the_header() {
    let api = TestApi::new().await;
    let zxid = create(&api, "a").await;
    let mut first = RawEvents::open(&api, WATCH, &EVENT_SOURCE, "").await;
    first.expect("snapshot").await;
    let bookmark = first.expect("bookmark").await;

    let request = format!("{WATCH}&lastEventId={bookmark}");
    let mut resumed = RawEvents::open(&api, &request, &EVENT_SOURCE, "").await;
    assert_eq!(resumed.expect("current").await, zxid);
    assert_eq!(resumed.expect("bookmark").await, bookmark);
}

/// Lets the leader raise the feature level to `level`, and waits until it has done so.
async fn raise_level(node: &Node, level: FeatureLevel) {
    FEATURE_LEVEL_LIMIT.set(level);

    let deadline = PollDeadline::start();
    while node.local().feature_level() < level {
        deadline.check();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn an_open_stream_gets_bookmarks_once_an_upgrade_is_complete() {
    let level = Feature::DecimalBookmarks.level();
    let api = TestApi::with_node(Node::lone().await);
    let member =
        Member { node: 1, peer_addr: "1:1".into(), http_addr: "1:2".into(), zk_addr: None };

    FEATURE_LEVEL_LIMIT.set(level - 1);
    api.node.cluster().init(vec![member]).await.unwrap();
    raise_level(&api.node, level - 1).await;

    let mut events = RawEvents::open(&api, WATCH, &EVENT_SOURCE, "").await;
    events.expect("snapshot").await;
    create(&api, "a").await;
    events.expect("change").await;

    raise_level(&api.node, level).await;
    let zxid = create(&api, "b").await;
    while events.next().await.field("id") != zxid {}
    assert!(events.expect("bookmark").await.starts_with(&format!("{zxid}.")));
}

#[tokio::test]
async fn a_stream_of_whole_states_has_no_bookmarks() {
    let api = TestApi::new().await;
    let mut events = RawEvents::open(&api, "GET /v1/version/watch", &EVENT_SOURCE, "").await;
    events.expect("version").await;

    let zxid = create(&api, "a").await;
    while events.expect("version").await != zxid {}
}

#[tokio::test]
async fn a_client_that_lacks_any_header_of_a_browser_gets_no_additional_events() {
    let api = TestApi::new().await;
    let before = api.node.local().zxid().to_string();
    create(&api, "a").await;
    create(&api, "b").await;

    for index in 0..EVENT_SOURCE.len() {
        let mut headers = EVENT_SOURCE.to_vec();
        headers[index] = ("last-event-id", &before);
        let mut events = RawEvents::open(&api, WATCH, &headers, "").await;
        events.expect("change").await;
        events.expect("change").await;
    }
}
