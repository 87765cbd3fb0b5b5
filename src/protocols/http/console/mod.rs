//! The web console, served at `/ui/`. It uses only the documented API, with the permissions of the
//! user who is signed in.
//!
//! Its sources are the files in `web/`, starting at `web/app.js`. They are embedded in the binary
//! and need no build step. Debug builds read them from disk, so reloading the page shows an edit.

mod bundle;

use std::borrow::Cow;
use std::sync::LazyLock;

use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::response::Response;

use super::answer;
use crate::assets::{Asset, asset};
use bundle::bundle;

/// Embeds the given files, keyed by their paths under `web/`.
macro_rules! files {
    ($($path:literal)+) => { &[$(($path, asset!("src/protocols/http/console/web/" $path))),+] };
}
static FILES: &[(&str, Asset)] = files![
    "actions.js" "api.js" "app.js" "audit.js" "changes.js" "clients.js" "headline.js" "icon.svg" "incidents.js"
    "index.html" "keys.js" "lib/LICENSE" "lib/directive-helpers.js" "lib/directive.js" "lib/directives/repeat.js"
    "lib/lit-html.js" "load.js" "nodes.js" "overview.js" "parts.js" "policies.js" "rights.js" "sites.js"
    "search.js" "service.js" "services.js" "session.js" "shares.js" "span.js" "style.css" "text.js"
    "config-actions.js" "config-key.js" "config-names.js" "configuration.js" "diff.js" "syntax.js"
    "values.js" "lib/js-yaml.js" "lib/js-yaml.LICENSE"
    "timeline.js" "traffic.js" "tree.js" "undo.js"
    "editor.js" "highlight.js" "instance.js" "instance-history.js" "stored-keys.js"
    "lib/prism-code-editor/LICENSE" "lib/prism-code-editor/layout.css"
    "lib/prism-code-editor/core-Dr0o9A-8.js" "lib/prism-code-editor/patterns-DSInPV_c.js"
    "lib/prism-code-editor/shared-oTKIFAwH.js" "lib/prism-code-editor/prism/languages/json.js"
    "lib/prism-code-editor/prism/languages/yaml.js"
];

const URL_PREFIX: &str = "/ui/";
/// The placeholder in `index.html` for the versioned asset directory.
const VERSION_PLACEHOLDER: &str = "this-version";

/// The entry module. It is served bundled with all of its imports.
const ENTRY_MODULE: &str = "app.js";

/// The name of the asset directory, which includes a checksum of the files. Browsers can therefore
/// cache assets forever, and during a rolling upgrade a page never gets an asset of another
/// version.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let mut checksum = crc32fast::Hasher::new();
    for (_, file) in FILES {
        checksum.update(file.embedded);
    }
    format!("{}-{:08x}", env!("CARGO_PKG_VERSION"), checksum.finalize())
});

/// The console's Content-Security-Policy. Pages may load only files from this node, and scripts
/// injected through user data do not run.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types lit-html",
);

/// Serves a page or asset of the console. Returns `None` if the request is for something else.
pub(crate) fn serve(method: &Method, path: &str, headers: &HeaderMap) -> Option<Response> {
    if ![Method::GET, Method::HEAD].contains(method) {
        return None;
    }

    let Some(rest) = path.strip_prefix(URL_PREFIX) else {
        // Redirect `/` only for browsers. Other clients expect JSON.
        if path == "/ui" || (path == "/" && is_browser(headers)) {
            return Some(answer::redirect("ui/"));
        }
        return None;
    };

    match rest.split_once('/') {
        Some((version, name)) if version == *VERSION => serve_asset(name),
        None if !rest.contains('.') => serve_index(),
        _ => None,
    }
}

/// Serves `index.html`. The console is a single-page application, so all pages are this document.
fn serve_index() -> Option<Response> {
    let html = read_file("index.html")?;
    let html = String::from_utf8_lossy(&html).replace(VERSION_PLACEHOLDER, &VERSION);
    Some(answer::file("index.html", html.into_bytes(), "no-cache", POLICY))
}

fn serve_asset(name: &str) -> Option<Response> {
    let cache_control =
        if cfg!(debug_assertions) { "no-store" } else { "max-age=31536000, immutable" };
    let content = match name {
        ENTRY_MODULE => bundle(ENTRY_MODULE, &read_module).into_bytes(),
        name => read_file(name)?.into_owned(),
    };
    Some(answer::file(name, content, cache_control, POLICY))
}

pub(crate) fn is_browser(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(header::ACCEPT).iter();
    accepted.filter_map(|value| value.to_str().ok()).any(|value| value.contains("text/html"))
}

fn read_file(name: &str) -> Option<Cow<'static, [u8]>> {
    FILES.iter().find(|(known, _)| *known == name).map(|(_, file)| file.bytes())
}

fn read_module(name: &str) -> String {
    String::from_utf8_lossy(&read_file(name).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    fn get(path: &str, accept: &'static str) -> Option<Response> {
        let headers = HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(accept))]);
        serve(&Method::GET, path, &headers)
    }

    #[test]
    fn every_file_in_the_web_folder_is_embedded() {
        let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/http/console/web"));
        let mut folders = vec![root.to_owned()];
        let mut found = BTreeSet::new();
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    folders.push(path)
                } else {
                    let name = path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
                    assert!(found.insert(name));
                }
            }
        }

        assert_eq!(found, FILES.iter().map(|(name, _)| (*name).to_owned()).collect());
    }

    #[test]
    fn the_bundle_is_self_contained() {
        let script = bundle(ENTRY_MODULE, &read_module);
        let mut lines = script.lines();
        assert!(lines.all(|line| !line.starts_with("import") && !line.starts_with("export")));
        assert!(script.contains("const $overview_js = "));
    }

    #[test]
    fn only_browsers_are_redirected_to_the_console() {
        let redirect = get("/", "text/html,application/xhtml+xml,*/*;q=0.8").unwrap();
        assert_eq!(
            (redirect.status().as_u16(), &redirect.headers()[header::LOCATION]),
            (307, &HeaderValue::from_static("ui/"))
        );

        for accept in ["*/*", "application/json", ""] {
            assert!(get("/", accept).is_none(), "{accept:?}");
        }
        assert!(serve(&Method::POST, "/ui/", &HeaderMap::new()).is_none());
    }

    #[test]
    fn pages_and_files_are_served_and_nothing_else() {
        for page in ["/ui/", "/ui/services"] {
            let response = get(page, "*/*").unwrap();
            assert_eq!(response.headers()[header::CONTENT_TYPE], "text/html; charset=utf-8");
            assert_eq!(response.headers()[header::CONTENT_SECURITY_POLICY], POLICY);
        }

        let script = get(&format!("/ui/{}/lib/lit-html.js", *VERSION), "*/*").unwrap();
        assert_eq!(script.headers()[header::CONTENT_TYPE], "text/javascript; charset=utf-8");

        for missing in ["/ui/app.js", "/ui/0.0.1/app.js", "/ui/../Cargo.toml", "/v1", "/uis"] {
            assert!(get(missing, "text/html").is_none(), "{missing}");
        }
        let outside = format!("/ui/{}/../mod.rs", *VERSION);
        assert!(get(&outside, "*/*").is_none());
    }
}
