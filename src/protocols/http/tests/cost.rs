//! No route costs more because the rest of the state is larger. `permissions.txt` has a request for
//! every operation.

use axum::Router;

use super::TestApi;
use super::permissions::rows;
use crate::http_server::testing::cost::{RequestList, check_cost};
use crate::http_server::testing::{TestResponse, send};

/// The requests that search or summarize the whole state.
const SCANNING: &[&str] = &[
    "GET /metrics",
    "GET /v1/cluster/checkup",
    "GET /v1/conflicts",
    "GET /v1/incidents",
    "GET /v1/mirrors",
    "GET /v1/search",
    "POST /v1/deregister",
    "POST /v1/incidents",
    "POST /v1/mirrors",
    "POST /v1/prune",
    "PUT /v1/mode",
    // Its pattern spans all services, and the response warns of any that it covers only in part.
    "PUT /v1/policies/disconnect/",
];

/// Opens a session, registers the instances that the table refers to, and returns the requests.
async fn list_requests(router: &Router, name: &str) -> RequestList {
    let post = async |uri: &str, headers: &[(&str, &str)], body: &'static str| {
        TestResponse::read(send(router, "10.0.0.7", &format!("POST {uri}"), headers, body).await)
            .await
    };
    post("/v1/znodes/a", &[], "").await;

    let opened = post("/v1/sessions", &[], r#"{"timeout_ms":600000}"#).await.json();
    let [session, token] = ["session", "token"].map(|field| opened[field].as_str().unwrap());
    for instance in [
        r#"{"id":"a","host":"10.0.0.8","port":80}"#,
        r#"{"id":"other","host":"10.0.0.10","port":80}"#,
    ] {
        let response =
            post("/v1/services/web/providers", &[("roost-session", token)], instance).await;
        assert_eq!(response.status, 201, "{}", response.text());
    }

    let requests = rows(session).into_iter().map(|(request, _)| {
        let text = format!("{} {} {}", request.method, request.uri, request.body);
        text.replace("ROLE", name).replace("SESSION", session)
    });
    RequestList { requests: requests.collect(), session_token: Some(token.to_owned()) }
}

#[test]
fn no_route_costs_more_in_a_larger_state() {
    check_cost(|node| TestApi::with_node(node.clone()).router, list_requests, SCANNING);
}
