//! Which responses browsers and proxies may store.

use super::TestApi;

const LISTS: [&str; 7] = [
    "/v1/ns/{namespace}/services",
    "/v1/ns/{namespace}/services/{name}",
    "/v1/sd/nginx",
    "/v1/sd/prometheus",
    "/v1/services",
    "/v1/services/{name}",
    "/v1/services/{name}/metadata/{revision}",
];

/// Returns the routes whose responses to a read with `headers` have no `no-store`.
async fn storable_routes(headers: &[(&str, &str)]) -> Vec<String> {
    let api = TestApi::new().await;
    let document = api.get("/openapi.json").await.json();

    let mut storable = Vec::new();
    let templates = document["paths"].as_object().unwrap().keys().map(String::as_str);
    for template in templates.chain(["/v1/znodes/", "/v1/unknown"]) {
        let request = format!("GET {}", template.replace(['{', '}'], ""));
        let response = api.send_streaming(&request, headers, "").await;
        match response.headers().get("cache-control") {
            Some(value) => assert!(value.as_bytes().starts_with(b"no-store"), "{request}"),
            None => storable.push(template.to_owned()),
        }
    }

    storable.sort();
    storable
}

#[tokio::test]
async fn a_browser_may_store_nothing() {
    assert_eq!(storable_routes(&[("user-agent", "Mozilla/5.0")]).await, [""; 0]);
}

#[tokio::test]
async fn a_proxy_may_store_only_lists() {
    assert_eq!(storable_routes(&[]).await, LISTS);
    assert_eq!(storable_routes(&[("authorization", "Basic YTpi")]).await, LISTS);
}

#[tokio::test]
async fn a_stored_list_is_not_for_browsers_or_other_users() {
    let response = TestApi::new().await.get("/v1/services").await;
    assert_eq!(response.header("vary"), Some("accept, authorization, origin, user-agent"));
}

#[tokio::test]
async fn a_proxy_may_not_store_a_list_that_has_to_be_linearizable() {
    let response = TestApi::new().await.get("/v1/services?consistency=linearizable").await;
    assert_eq!(response.header("cache-control"), Some("no-store"));
}

#[tokio::test]
async fn a_proxy_may_neither_store_nor_compress_a_stream() {
    let api = TestApi::new().await;
    for request in ["GET /v1/services/web?watch=true", "GET /v1/children/?watch=true"] {
        let response = api.send_streaming(request, &[], "").await;
        assert_eq!(response.headers()["cache-control"], "no-store, no-transform", "{request}");
    }
}
