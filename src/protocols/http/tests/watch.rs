use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use serde_json::{Value, json};

use roost_core::limits::{MAILBOX_MESSAGES_MAX, SNAPSHOT_SENT_MS_MAX};
use roost_net::testing::PollDeadline;

use super::{TestApi, advance_time, next_event};

#[tokio::test]
async fn a_polyfill_resumes_with_the_last_event_id_in_the_query() {
    let api = TestApi::new().await;
    api.post("/v1/znodes/w", "").await;
    api.post("/v1/znodes/w/a", "1").await;

    for url in ["/v1/watch?watch=children:/w", "/v1/children/w?watch=true"] {
        let response = api.send_streaming(&format!("GET {url}&lastEventId=1"), &[], "").await;
        assert_eq!(response.status(), 200, "{url}");

        let mut stream = response.into_body().into_data_stream();
        let (kind, id, _) = next_event(&mut stream, &mut String::new()).await;
        assert_eq!((kind.as_str(), id), ("change", Some(2)), "{url}");
    }
}

#[tokio::test]
async fn a_stream_sends_a_snapshot_changes_and_progress_and_resumes_exactly() {
    let api = TestApi::new().await;
    api.post("/v1/znodes/w", "").await;
    api.post("/v1/znodes/w/a", "1").await;

    let response =
        api.send_streaming("GET /v1/watch?watch=children_data:/w&watch=data:/none", &[], "").await;
    assert_eq!(response.headers()["content-type"], "text/event-stream; charset=utf-8");
    let mut stream = response.into_body().into_data_stream();
    let mut buffer = String::new();

    let (kind, id, data) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), id), ("snapshot", Some(2)));
    let znodes = &data["watches"][0]["znodes"];
    assert_eq!((&znodes[0]["path"], &znodes[0]["data"]), (&json!("/w/a"), &json!("1")));
    assert_eq!(
        (&data["watches"][0]["exists"], &data["watches"][1]["exists"]),
        (&json!(true), &json!(false))
    );

    api.send("PUT /v1/znodes/w/a", &[], "2").await;
    api.post("/v1/znodes/elsewhere", "").await;
    api.post(
        "/v1/multi",
        r#"{"ops":[{"op":"delete","path":"/w/a"},{"op":"create","path":"/w/b","data":"3"}]}"#,
    )
    .await;

    let (kind, id, data) = next_event(&mut stream, &mut buffer).await;
    assert_eq!(
        (kind.as_str(), id, &data["changes"][0]["kind"]),
        ("change", Some(3), &json!("changed"))
    );
    assert_eq!(
        (&data["changes"][0]["data"], &data["changes"][0]["stat"]["version"]),
        (&json!("2"), &json!(1))
    );

    let (_, id, multi_event) = next_event(&mut stream, &mut buffer).await;
    assert_eq!(
        (id, multi_event["changes"].as_array().unwrap().len()),
        (Some(5), 2),
        "one transaction, one event"
    );
    assert_eq!(multi_event["changes"][0], json!({"kind": "deleted", "path": "/w/a"}));

    // An idle stream reports its progress.
    tokio::time::pause();
    let (kind, id, data) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), id, data), ("progress", Some(5), json!({"zxid": 5})));

    // `Last-Event-ID` takes precedence over `since`.
    let last_event_id = [("last-event-id", "3")];
    let resumed = api
        .send_streaming("GET /v1/watch?watch=children_data:/w&since=0", &last_event_id, "")
        .await;
    let mut stream = resumed.into_body().into_data_stream();
    let mut buffer = String::new();
    assert_eq!(
        next_event(&mut stream, &mut buffer).await,
        ("change".to_owned(), Some(5), multi_event)
    );
}

#[tokio::test]
async fn a_read_with_watch_sends_the_same_events_as_a_watch_and_resumes() {
    for (url, watch, changes) in [
        ("/v1/znodes/w/a?watch=true", "data:/w/a", 3),
        ("/v1/children/w?watch=true", "children:/w", 3),
        ("/v1/children//w?watch=true&values=true", "children_data:/w", 4),
    ] {
        let api = TestApi::new().await;
        let request = format!("GET {url}");
        let read = api.send_streaming(&request, &[], "").await;
        let watched = api.send_streaming(&format!("GET /v1/watch?watch={watch}"), &[], "").await;
        assert_eq!(read.status(), 200, "{url}");

        let mut streams = [read, watched]
            .map(|response| (response.into_body().into_data_stream(), String::new()));
        for (stream, buffer) in &mut streams {
            assert_eq!(next_event(stream, buffer).await.0, "snapshot", "{url}");
        }

        api.post("/v1/znodes/w", "").await;
        api.post("/v1/znodes/w/a", "1").await;
        api.send("PUT /v1/znodes/w/a", &[], "2").await;
        api.send("DELETE /v1/znodes/w/a", &[], "").await;

        let [(read, read_buffer), (watched, watched_buffer)] = &mut streams;
        for _ in 0..changes {
            let event = next_event(read, read_buffer).await;
            assert_eq!(event.0, "change", "{url}");
            assert_eq!(event, next_event(watched, watched_buffer).await, "{url}");
        }

        let resumed = api.send_streaming(&request, &[("last-event-id", "3")], "").await;
        let mut stream = resumed.into_body().into_data_stream();
        let (_, _, data) = next_event(&mut stream, &mut String::new()).await;
        assert_eq!(data["changes"], json!([{"kind": "deleted", "path": "/w/a"}]), "{url}");
    }
}

#[tokio::test]
async fn a_read_with_watch_rejects_what_only_an_ordinary_read_accepts() {
    let api = TestApi::new().await;
    for (request, last_event_id) in [
        ("GET /v1/znodes/?raw=true", ""),
        ("GET /v1/children/?limit=1", ""),
        ("GET /v1/children/?after=a", ""),
        ("GET /v1/children/?values=true", "yesterday"),
    ] {
        let headers = [("last-event-id", last_event_id)];
        assert_eq!(api.send(request, &headers, "").await.status, 200, "{request}");

        let watched = api.send_streaming(&format!("{request}&watch=true"), &headers, "").await;
        assert_eq!(watched.status(), 400, "{request}");
    }
}

#[tokio::test]
async fn a_watch_of_children_alone_carries_no_data() {
    let api = TestApi::new().await;
    api.post("/v1/znodes/w", "").await;
    api.post("/v1/znodes/w/a", "1").await;

    let poll = api.get("/v1/poll?watch=children:/w").await.json();
    let child = &poll["snapshot"]["watches"][0]["znodes"][0];
    assert!(child.get("data").is_none() && child["stat"]["data_length"] == 1, "{child}");

    let with_data =
        api.send_streaming("GET /v1/watch?watch=children_data:/w&since=1", &[], "").await;
    let without_data = api.get("/v1/poll?watch=children:/w&since=1").await.json();
    let change = &without_data["changes"][0]["changes"][0];
    assert!(change.get("data").is_none() && change["stat"]["version"] == 0, "{change}");

    let mut stream = with_data.into_body().into_data_stream();
    let mut buffer = String::new();
    let (_, _, data) = next_event(&mut stream, &mut buffer).await;
    assert_eq!(data["changes"][0]["data"], "1", "both come from a single encoding of the change");
}

#[tokio::test]
async fn a_stream_that_lost_changes_sends_a_reset_and_a_new_snapshot() {
    let api = TestApi::new().await;
    let response = api.send_streaming("GET /v1/watch?watch=data:/", &[], "").await;
    let mut stream = response.into_body().into_data_stream();
    let mut buffer = String::new();
    assert_eq!(next_event(&mut stream, &mut buffer).await.0, "snapshot");

    // Overflow the subscriber's mailbox.
    let puts = (0..=MAILBOX_MESSAGES_MAX).map(|_| api.send("PUT /v1/znodes/", &[], "x"));
    for put in futures::future::join_all(puts).await {
        assert_eq!(put.status, 200);
    }

    let (kind, id, data) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), id, &data["reason"]), ("reset", None, &json!("skipped")));
    let (kind, id, _) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), id), ("snapshot", Some(1 + MAILBOX_MESSAGES_MAX as u64)));
}

#[tokio::test]
async fn a_stream_from_a_zxid_that_the_cluster_never_reached_is_reset() {
    let api = TestApi::new().await;
    api.post("/v1/znodes/w", "1").await;

    let response = api.send_streaming("GET /v1/watch?watch=data:/w&since=2", &[], "").await;
    let mut stream = response.into_body().into_data_stream();
    let mut buffer = String::new();
    let (kind, id, data) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), id, &data["reason"]), ("reset", None, &json!("not_reached")));
    assert_eq!(next_event(&mut stream, &mut buffer).await.1, Some(1));

    api.send("PUT /v1/znodes/w", &[], "2").await;
    let (kind, id, _) = next_event(&mut stream, &mut buffer).await;
    assert_eq!((kind.as_str(), id), ("change", Some(2)), "the stream continues from there");

    let poll = api.get("/v1/poll?watch=data:/w&since=18446744073709551615").await.json();
    assert_eq!((&poll["reset"], &poll["snapshot"]["zxid"]), (&json!(true), &json!(2)));
    let known = api.get("/v1/poll?watch=data:/w&since=2").await.json();
    assert_eq!(known["reset"], false, "the latest zxid is not ahead of the cluster");
}

#[tokio::test]
async fn streams_and_polls_end_when_the_node_stops() {
    let api = TestApi::new().await;
    let response = api.send_streaming("GET /v1/watch?watch=subtree:/", &[], "").await;
    let mut stream = response.into_body().into_data_stream();
    let mut buffer = String::new();
    assert_eq!(next_event(&mut stream, &mut buffer).await.0, "snapshot");
    assert!(stream.next().now_or_never().is_none(), "a snapshot is not followed by an empty event");

    api.stop.cancel();
    assert!(stream.next().await.is_none());
    let poll = api.get("/v1/poll?watch=data:/&since=0&wait_ms=60000").await;
    assert_eq!(poll.error(), (503, "stopping".to_owned()));
    assert_eq!(api.get("/readyz").await.error(), (503, "stopping".to_owned()));
}

#[tokio::test]
async fn a_poll_returns_after_a_change_or_when_its_wait_expires() {
    let api = TestApi::new().await;

    tokio::time::pause();
    let quiet = api.get("/v1/poll?watch=data:/p&since=0&wait_ms=60000").await.json();
    tokio::time::resume();
    assert_eq!(quiet, json!({"zxid": 0, "reset": false, "changes": []}));

    let waiting = api.get("/v1/poll?watch=data:/p&since=0&wait_ms=60000");
    let (changed, _) = tokio::join!(waiting, api.post("/v1/znodes/p", "x"));
    let changed = changed.json();
    assert_eq!(
        (&changed["zxid"], &changed["changes"][0]["changes"][0]["data"]),
        (&json!(1), &json!("x"))
    );
}

#[tokio::test]
async fn a_malformed_watch_is_rejected() {
    let api = TestApi::new().await;
    for (query, code) in [
        ("", "bad_arguments"),
        ("watch=/a", "bad_arguments"),
        ("watch=all:/a", "bad_arguments"),
        ("watch=data:a", "bad_arguments"),
        ("watch=data:/a&since=x", "bad_request"),
        ("watch=data:/a&filter=1", "bad_request"),
    ] {
        assert_eq!(
            api.get(&format!("/v1/watch?{query}")).await.error(),
            (400, code.to_owned()),
            "{query}"
        );
    }

    let long = api.get("/v1/poll?watch=data:/a&wait_ms=60001").await;
    assert_eq!(long.error(), (400, "bad_arguments".to_owned()));
}

/// Creates `/big` with 500 children of 1000 bytes.
async fn create_big(api: &TestApi) {
    api.post("/v1/znodes/big", "").await;
    let data = "x".repeat(1000);
    let create = |n: usize| json!({"op": "create", "path": format!("/big/{n:04}"), "data": data});
    let body = json!({"ops": (0..500).map(create).collect::<Vec<_>>()}).to_string();
    assert_eq!(api.post("/v1/multi", body).await.status, 200);
}

#[tokio::test]
async fn a_client_that_does_not_read_its_snapshot_cannot_pin_the_tree_forever() {
    let api = TestApi::new().await;
    create_big(&api).await;

    // Read only the beginning of each snapshot.
    let mut streams = Vec::new();
    for request in ["GET /v1/watch?watch=subtree:/big", "GET /v1/poll?watch=subtree:/big"] {
        let mut stream = api.send_streaming(request, &[], "").await.into_body().into_data_stream();
        let deadline = PollDeadline::start();
        while !stream.next().await.unwrap().unwrap().windows(7).any(|window| window == b"watches") {
            deadline.check();
        }
        streams.push(stream);
    }

    // After this write, only the unsent snapshots still refer to the old tree.
    let old_tree = Arc::downgrade(&api.node.local());
    api.send("PUT /v1/znodes/big", &[], "later").await;

    advance_time(Duration::from_millis(SNAPSHOT_SENT_MS_MAX - 1_000)).await;
    for stream in &mut streams {
        assert!(stream.next().await.unwrap().is_ok(), "a slow reader is allowed");
    }
    assert!(old_tree.upgrade().is_some());

    // At the deadline, the tree is released and the streams are cut off.
    advance_time(Duration::from_millis(1_001)).await;
    assert!(old_tree.upgrade().is_none(), "the old state is still retained");
    for mut stream in streams {
        let end = stream.next().await;
        assert!(end.is_none_or(|chunk| chunk.is_err()), "a truncated response looks complete");
    }
}

#[tokio::test]
async fn a_large_snapshot_arrives_complete_in_several_chunks() {
    let api = TestApi::new().await;
    create_big(&api).await;

    let response =
        api.send_streaming("GET /v1/poll?watch=subtree:/big&watch=children:/big", &[], "").await;
    let chunks: Vec<_> =
        response.into_body().into_data_stream().map(Result::unwrap).collect().await;
    assert!(chunks.len() > 5, "{} pieces", chunks.len());

    let body: Value = serde_json::from_slice(&chunks.concat()).unwrap();
    let count =
        |watch: usize| body["snapshot"]["watches"][watch]["znodes"].as_array().unwrap().len();
    assert_eq!((count(0), count(1)), (501, 500));
}
