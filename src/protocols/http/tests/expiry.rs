use axum::body::BodyDataStream;
use futures::StreamExt;
use serde_json::json;

use roost_net::testing::PollDeadline;

use super::TestApi;

/// Every streaming route that reports changes to the service `web`.
const STREAMS: [&str; 6] = [
    "GET /v1/children/services/web/providers?watch=true",
    "GET /v1/watch?watch=subtree:/services/web",
    "GET /v1/services/web/subscribe",
    "GET /v1/services/web?watch=true",
    "GET /v1/version/watch",
    "POST /v1/watch",
];

/// Opens a stream, and returns it after its first event.
async fn open_stream(
    api: &TestApi,
    request_line: &str,
    credentials: &[(&str, &str)],
) -> BodyDataStream {
    let body =
        if request_line.starts_with("POST") { r#"{"services":[{"name":"web"}]}"# } else { "" };
    let response = api.send_streaming(request_line, credentials, body).await;
    assert_eq!(response.status(), 200, "{request_line}");

    let mut stream = response.into_body().into_data_stream();
    let deadline = PollDeadline::start();
    while !stream.next().await.unwrap().unwrap().windows(5).any(|bytes| bytes == b"data:") {
        deadline.check();
    }
    stream
}

/// Changes the service by registering the instance `id` as the superuser.
async fn change_service(api: &TestApi, id: &str) {
    let superuser = [("authorization", "Basic c3VwZXI6dGVzdA==")];
    let uri = format!("POST /v1/znodes/services/web/providers/{id}?parents=true");
    let provider = json!({"host": "10.0.0.1", "port": 80}).to_string();
    assert_eq!(api.send(&uri, &superuser, provider).await.status, 201);
}

/// Opens every stream with a new token, calls `action` with the token's ID, and changes the
/// service. Returns the streams that still deliver the change.
async fn live_streams_after(
    api: &TestApi,
    id: &str,
    action: impl AsyncFnOnce(&str),
) -> Vec<&'static str> {
    let token = api.post("/v1/access/tokens", json!({ "user": "ann" }).to_string()).await.json();
    let bearer = format!("Bearer {}", token["token"].as_str().unwrap());
    let mut streams = Vec::new();
    for request_line in STREAMS {
        streams.push((
            request_line,
            open_stream(api, request_line, &[("authorization", &bearer)]).await,
        ));
    }

    action(token["id"].as_str().unwrap()).await;
    change_service(api, id).await;

    let mut live = Vec::new();
    for (request_line, mut stream) in streams {
        if stream.next().await.is_some() {
            live.push(request_line);
        }
    }
    live
}

#[tokio::test]
async fn every_stream_ends_with_its_token_and_with_its_user() {
    let api = TestApi::new().await;
    change_service(&api, "first").await;
    let create_ann =
        async || assert_eq!(api.send("PUT /v1/access/users/ann", &[], "{}").await.status, 200);
    let remove = async |resource: String| {
        let uri = format!("DELETE /v1/access/{resource}?reason=r");
        assert_eq!(api.send(&uri, &[], "").await.status, 200);
    };

    create_ann().await;
    assert_eq!(live_streams_after(&api, "a", async |_| {}).await, STREAMS);
    let revoked = live_streams_after(&api, "b", async |id| remove(format!("tokens/{id}")).await);
    assert_eq!(revoked.await, [""; 0]);

    // A new user with the same name is a different user.
    let replaced = live_streams_after(&api, "c", async |_| {
        remove("users/ann".to_owned()).await;
        create_ann().await;
    });
    assert_eq!(replaced.await, [""; 0]);
}

#[tokio::test]
async fn anonymous_streams_end_when_authentication_becomes_mandatory() {
    let api = TestApi::new().await;
    change_service(&api, "first").await;
    let mut streams = Vec::new();
    for request_line in STREAMS {
        streams.push((request_line, open_stream(&api, request_line, &[]).await));
    }

    let superuser = [("authorization", "Basic c3VwZXI6dGVzdA==")];
    let required = api.send("PUT /v1/access/logins", &superuser, r#"{"required":true}"#).await;
    assert_eq!(required.status, 200);
    change_service(&api, "a").await;

    for (request_line, mut stream) in streams {
        let deadline = PollDeadline::start();
        while let Some(chunk) = stream.next().await {
            deadline.check();
            let chunk = String::from_utf8(chunk.unwrap().to_vec()).unwrap();
            assert!(!chunk.contains("10.0.0.1"), "{request_line}: {chunk}");
        }
    }
}
