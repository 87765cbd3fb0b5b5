//! The headers `Roost-Keep-Alive-Ms` and `Roost-Cluster`.

use std::time::Duration;

use futures::StreamExt;
use serde_json::json;

use super::{TestApi, next_event};

const SERVICES: &str = r#"{"services":[{"name":"web"}]}"#;
const STREAMS: [(&str, &str); 7] = [
    ("GET /v1/watch?watch=subtree:/services", ""),
    ("GET /v1/services/web/subscribe", ""),
    ("POST /v1/watch", SERVICES),
    ("GET /v1/services/web?watch=true", ""),
    ("GET /v1/version/watch", ""),
    ("GET /v1/znodes/services?watch=true", ""),
    ("GET /v1/children/services?watch=true", ""),
];

#[tokio::test]
async fn only_a_client_that_asks_for_them_gets_frequent_keep_alives() {
    let api = TestApi::new().await;
    for (request, body) in STREAMS {
        // The number of keep-alives in 4.2 s of simulated time.
        for (requested, granted, expected) in
            [(None, None, 0), (Some("1"), Some("500"), 8), (Some("99999"), Some("10000"), 0)]
        {
            let headers = Vec::from_iter(requested.map(|ms| ("roost-keep-alive-ms", ms)));
            let response = api.send_streaming(request, &headers, body).await;
            let confirmed = response.headers().get("roost-keep-alive-ms");
            assert_eq!(confirmed.map(|ms| ms.to_str().unwrap()), granted, "{request}");

            tokio::time::pause();
            let chunks = response.into_body().into_data_stream();
            // The clock is paused, so this takes no real time.
            let chunks = chunks.take_until(tokio::time::sleep(Duration::from_millis(4_200)));
            let chunks: Vec<_> = chunks.map(Result::unwrap).collect().await;
            tokio::time::resume();

            // The streams that send a `retry` field start with a comment.
            let has_retry = !["POST /v1/watch", "GET /v1/version/watch"].contains(&request);
            let expected = expected + usize::from(has_retry);
            let keep_alives = chunks.iter().filter(|chunk| **chunk == ":\n\n").count();
            assert_eq!(keep_alives, expected, "{request} with {requested:?}");
        }

        let invalid = api.send(request, &[("roost-keep-alive-ms", "1s")], body).await;
        assert_eq!(invalid.error(), (400, "bad_arguments".to_owned()));
    }
}

#[tokio::test]
async fn a_position_from_another_cluster_causes_a_reset() {
    let api = TestApi::new().await;
    let instance = json!({"host": "127.0.0.1", "port": 80}).to_string();
    let created = api.post("/v1/znodes/services/web/providers/a?parents=true", instance).await;
    let zxid = created.json()["zxid"].to_string();
    let own = api.get("/v1/cluster").await.json()["cluster_id"].as_str().unwrap().to_owned();
    assert_eq!(created.headers["roost-cluster"], own.as_str(), "every response has it");

    for (cluster, expected) in [(own.as_str(), &["progress"][..]), ("0123", &["reset", "snapshot"])]
    {
        let headers =
            [("last-event-id", &*zxid), ("roost-cluster", cluster), ("roost-keep-alive-ms", "500")];
        for (request, body) in &STREAMS[..3] {
            let response = api.send_streaming(request, &headers, *body).await;
            assert_eq!(response.headers()["roost-cluster"], own.as_str());

            let mut stream = response.into_body().into_data_stream();
            let mut buffer = String::new();
            for kind in expected {
                assert_eq!(next_event(&mut stream, &mut buffer).await.0, *kind, "{request}");
            }
        }

        let poll = format!("GET /v1/poll?watch=subtree:/services&since={zxid}");
        assert_eq!(api.send(&poll, &headers, "").await.json()["reset"], cluster != own);
        let delta = api.send(&format!("GET /v1/services/web?since={zxid}"), &headers, "").await;
        assert_eq!(delta.status, if cluster == own { 304 } else { 200 });
    }
}
