//! Keeps the generated reference pages in `docs/reference/` up to date, so that they can be read in
//! the repository.
//!
//! After changing a help text, an API description, a limit or a metric, regenerate them:
//!
//! ```text
//! ROOST_UPDATE_DOCS=1 cargo test --workspace --test blackbox reference_pages
//! ```

use std::fs;
use std::path::Path;
use std::process::Command;

/// Everything after the line that starts with this marker is generated.
const MARKER: &str = "<!-- generated: ";

/// Returns the page as `roost manual` prints it, which has the generated text but no marker.
fn printed_page(name: &str) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_roost")).args(["manual", name]).output().unwrap();
    assert!(output.status.success(), "{name}: {output:?}");

    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn committed_pages_match_the_generated_text() {
    let should_update = std::env::var_os("ROOST_UPDATE_DOCS").is_some();
    let mut generated_pages = 0;
    let mut stale = Vec::new();

    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference");
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let Some(name) = path.file_name().unwrap().to_str().unwrap().strip_suffix(".md") else {
            continue;
        };

        let committed = fs::read_to_string(&path).unwrap();
        let Some((introduction, rest)) = committed.split_once(MARKER) else { continue };
        let source = rest.lines().next().unwrap();
        generated_pages += 1;

        let printed = printed_page(name);
        let generated = printed.strip_prefix(introduction).expect("the binary is up to date");
        let expected = format!("{introduction}{MARKER}{source}\n\n{}\n", generated.trim());

        if committed == expected {
            continue;
        }
        if should_update {
            fs::write(&path, expected).unwrap();
        } else {
            stale.push(name.to_owned());
        }
    }

    assert!(generated_pages > 10, "only {generated_pages} pages have the marker");
    assert!(stale.is_empty(), "{stale:?} are stale: rerun this test with ROOST_UPDATE_DOCS=1");
}
