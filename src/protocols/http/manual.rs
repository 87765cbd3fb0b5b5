//! Serves the manual at `/docs/`. It contains no secrets, so it needs no credentials, and it loads
//! nothing from outside this node.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderValue, Uri};
use axum::response::Response;
use axum::routing::get;

use super::{HttpExtras, answer, error};
use crate::manual::Manual;

/// The Content-Security-Policy of the manual: pages may load only files from this node.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
);

pub(super) fn routes(extras: Arc<HttpExtras>) -> Router {
    let index = |extras: State<Arc<HttpExtras>>, uri: Uri| {
        serve_file(extras, Path("index".to_owned()), uri)
    };
    Router::new()
        .route("/docs", get(async || answer::redirect("docs/")))
        .route("/docs/", get(index))
        .route("/docs/{name}", get(serve_file))
        .with_state(extras)
}

/// Serves a file of the manual. Error messages refer to pages as `docs/NAME.md`, so that name works
/// too.
async fn serve_file(
    State(extras): State<Arc<HttpExtras>>,
    Path(name): Path<String>,
    uri: Uri,
) -> Response {
    let site = extras.manual.as_ref().map(Manual::site);
    let page = format!("{}.html", name.trim_end_matches(".md"));
    let found =
        site.and_then(|site| site.get_key_value(&name).or_else(|| site.get_key_value(&page)));
    let Some((name, content)) = found else { return error::not_found(uri.path()) };

    // Pages link to assets with a version in the query string, so those URLs can be cached forever.
    let cache_control =
        if uri.query().is_some() { "max-age=31536000, immutable" } else { "no-cache" };
    answer::file(name, content.clone(), cache_control, POLICY)
}

#[cfg(test)]
mod tests {
    use axum::http::header;

    use super::*;
    use crate::http::{document, error_codes};
    use crate::http_server::testing::{TestResponse, send};
    use crate::manual::Sources;

    #[tokio::test]
    async fn pages_are_served_under_each_of_their_names() {
        let sources = Sources { commands: String::new, requests: document, errors: error_codes };
        let manual = Some(Manual::new(sources));
        let router = routes(Arc::new(HttpExtras { manual, ..HttpExtras::default() }));
        let get = async |uri: &str| {
            let response = send(&router, "127.0.0.1", &format!("GET {uri}"), &[], "").await;
            let received = TestResponse::read(response).await;
            (received.status, received.headers.clone(), received.text().to_owned())
        };

        for (uri, text) in [
            ("/docs/", "<h1 id=\"roost\">roost</h1>"),
            ("/docs/SECURITY.md", "<h1 id=\"security\">Security</h1>"),
            ("/docs/SECURITY", "<h1 id=\"security\">Security</h1>"),
            (
                "/docs/REQUESTS_ZNODES.html",
                "<h2 id=\"get-v1znodespath\">GET /v1/znodes/{path}</h2>",
            ),
            ("/docs/ERRORS.html", "<h2 id=\"no_leader\">no_leader</h2>"),
        ] {
            let (status, headers, body) = get(uri).await;
            assert!(status == 200 && body.contains(text), "{uri}: {status} {body:.2000}");
            assert_eq!(headers[header::CONTENT_SECURITY_POLICY], POLICY);
            assert_eq!(headers[header::CACHE_CONTROL], "no-cache");
        }

        let (_, headers, _) = get("/docs/search.js?1a2b").await;
        assert_eq!(headers[header::CONTENT_TYPE], "text/javascript; charset=utf-8");
        assert!(headers[header::CACHE_CONTROL].to_str().unwrap().contains("immutable"));

        assert_eq!(get("/docs").await.1[header::LOCATION], "docs/");
        for missing in ["/docs/NOTHING.md", "/docs/..%2FCargo.toml"] {
            assert_eq!(get(missing).await.0, 404, "{missing}");
        }
    }
}
