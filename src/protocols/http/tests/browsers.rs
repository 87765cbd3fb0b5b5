//! What browsers need from the API. `scripts/clients.sh browser` tests the same in Chromium.

use axum::body::BodyDataStream;
use futures::StreamExt;

use super::TestApi;

const WATCH: &str = "GET /v1/children/?watch=true";
const EVENT_SOURCE: [(&str, &str); 4] = [
    ("accept", "text/event-stream"),
    ("cache-control", "no-cache"),
    ("pragma", "no-cache"),
    ("user-agent", "Mozilla/5.0"),
];

async fn open(api: &TestApi, request: &str, headers: &[(&str, &str)]) -> BodyDataStream {
    api.send_streaming(request, headers, "").await.into_body().into_data_stream()
}

/// Checks the names of the first events of `stream`, and returns the ID of the last of them.
/// An ID without an event goes by the name `bookmark`.
async fn expect_events(stream: &mut BodyDataStream, names: &[&str]) -> Option<u64> {
    let mut buffer = String::new();
    let mut last_id = None;
    let mut names = names.iter();

    while names.len() > 0 {
        let Some((text, rest)) = buffer.split_once("\n\n") else {
            let chunk = stream.next().await.expect("the stream continues").unwrap();
            buffer.push_str(std::str::from_utf8(&chunk).unwrap());
            continue;
        };

        let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
        if field("event: ").or(field("id: ")).is_some() {
            assert_eq!(field("event: ").unwrap_or("bookmark"), *names.next().unwrap());
            assert_eq!(field("event: ").is_some(), field("data: ").is_some(), "{text}");
            last_id = field("id: ").map(|id| id.parse().unwrap());
        }
        buffer = rest.to_owned();
    }

    assert_eq!(buffer, "");
    last_id
}

#[tokio::test]
async fn no_response_of_the_api_may_be_stored() {
    let api = TestApi::new().await;
    let document = api.get("/openapi.json").await.json();

    let templates = document["paths"].as_object().unwrap().keys().map(String::as_str);
    for template in templates.chain(["/v1/znodes/", "/v1/unknown"]) {
        let request = format!("GET {}", template.replace(['{', '}'], ""));
        let response = api.send_streaming(&request, &[], "").await;
        assert_eq!(response.headers()["cache-control"], "no-store", "{request}");
    }
}

#[tokio::test]
async fn a_bookmark_resumes_a_stream_like_its_zxid() {
    let api = TestApi::new().await;
    let mut first = open(&api, WATCH, &EVENT_SOURCE).await;
    let bookmark = expect_events(&mut first, &["snapshot", "bookmark"]).await.unwrap().to_string();
    let zxid = api.post("/v1/znodes/a", "").await.json()["zxid"].as_u64();

    let headers = [&EVENT_SOURCE[..], &[("last-event-id", bookmark.as_str())]].concat();
    let mut resumed = open(&api, WATCH, &headers).await;
    expect_events(&mut resumed, &["current", "change", "bookmark"]).await;

    for parameter in ["since", "lastEventId"] {
        let request = format!("GET /v1/watch?watch=children:/&{parameter}={bookmark}");
        assert_eq!(expect_events(&mut open(&api, &request, &[]).await, &["change"]).await, zxid);
    }
}

#[tokio::test]
async fn a_bookmark_that_was_rounded_to_a_javascript_number_is_not_decoded() {
    let api = TestApi::new().await;
    let mut first = open(&api, WATCH, &EVENT_SOURCE).await;
    let bookmark = expect_events(&mut first, &["snapshot", "bookmark"]).await.unwrap();

    let rounded = bookmark / 1_000 * 1_000;
    assert_eq!(crate::http::watch::bookmarks::position(&api.node, rounded), Some(rounded));
}

#[tokio::test]
async fn a_client_that_lacks_any_header_of_a_browser_gets_no_additional_events() {
    let api = TestApi::new().await;
    let before = api.node.local().zxid().to_string();
    api.post("/v1/znodes/a", "").await;

    for index in 0..EVENT_SOURCE.len() {
        let mut headers = EVENT_SOURCE.to_vec();
        headers[index] = ("last-event-id", &before);
        expect_events(&mut open(&api, WATCH, &headers).await, &["change"]).await;
    }
}
