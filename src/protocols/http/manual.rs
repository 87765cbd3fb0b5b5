//! Serves the manual at `/docs/`. It contains no secrets, so it needs no credentials, and it loads
//! nothing from outside this node.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderValue, Uri};
use axum::response::{IntoResponse, Redirect, Response};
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
        .route("/docs/{folder}/{name}", get(redirect_to_file))
        .with_state(extras)
}

/// Returns the name and content of the site's file `name`. Messages refer to a page as `NAME.md`,
/// so that name works too.
fn find_file<'a>(extras: &'a HttpExtras, name: &str) -> Option<(&'a String, &'a Vec<u8>)> {
    let site = extras.manual.as_ref().map(Manual::site)?;
    let page = format!("{}.html", name.trim_end_matches(".md"));
    site.get_key_value(name).or_else(|| site.get_key_value(&page))
}

/// Serves a file of the manual.
async fn serve_file(
    State(extras): State<Arc<HttpExtras>>,
    Path(name): Path<String>,
    uri: Uri,
) -> Response {
    let Some((name, content)) = find_file(&extras, &name) else {
        return error::not_found(uri.path());
    };

    // Pages link to assets with a version in the query string, so those URLs can be cached forever.
    let cache_control =
        if uri.query().is_some() { "max-age=31536000, immutable" } else { "no-cache" };
    answer::file(name, content.clone(), cache_control, POLICY)
}

/// Redirects a path of the repository, as messages print it, to the site, which has no folders. The
/// URL is relative, so that it works behind a proxy that adds a prefix.
async fn redirect_to_file(
    State(extras): State<Arc<HttpExtras>>,
    Path((_folder, name)): Path<(String, String)>,
    uri: Uri,
) -> Response {
    match find_file(&extras, &name) {
        Some((name, _)) => Redirect::temporary(&format!("../{name}")).into_response(),
        None => error::not_found(uri.path()),
    }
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
            ("/docs/PROTECTION.md", "<h1 id=\"policies\">Policies</h1>"),
            ("/docs/MEMBERSHIP_REFERENCE.html", "<h2 id=\"zones\">Zones</h2>"),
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
        let (status, headers, _) = get("/docs/operations/CAPACITY.md").await;
        assert!(status == 307 && headers[header::LOCATION] == "../CAPACITY.html", "{headers:?}");

        for missing in ["/docs/NOTHING.md", "/docs/guides/NOTHING.md", "/docs/..%2FCargo.toml"] {
            assert_eq!(get(missing).await.0, 404, "{missing}");
        }
    }
}
